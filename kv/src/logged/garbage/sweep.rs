//! A sweep: a pass over all rows, which counts what it removes. It also finds what no garbage record lists, such as values that were
//! written before their table had a time to live.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use seriatim_core::{CleanBound, WritePointer};

use super::collect::Basis;
use crate::counter::rows::key_row;
use crate::db::cleaned::Cleaned;
use crate::error::Error;
use crate::logged::io::Io;
use crate::logged::{Logged, unsteady};
use crate::store::partitions::{Partition, Position, Query, Reach, Removal};
use crate::store::{PageLimits, Row};

/// Rows read at once, and versions of each.
const PAGE: PageLimits = PageLimits { rows: 256, versions: 16 };
/// Versions of one row that a further call reads.
const VERSIONS_MORE: usize = 1024;

impl Logged {
    /// Removes all that is obsolete, and reports the clean bound. `progress` is called after each page of rows, and can stop it.
    pub async fn sweep(
        &self,
        io: &impl Io,
        progress: &mut dyn FnMut(&Cleaned) -> ControlFlow<()>,
    ) -> Result<Cleaned, Error> {
        // The bounds stop at the newest ended transaction. Ending a new one moves them past the latest invalid ones.
        io.abort(io.begin().await?.tx).await?;
        let (basis, end) = (self.basis(io).await?, self.refresh(io).await?);
        self.learn_map(io).await?;
        let (stores, from) = (self.members().into_iter(), Position { csn: end.csn, writes: 0 });
        let mut cleaned = Cleaned { bounds: basis.bounds, ..Cleaned::default() };
        for store in stores.clone() {
            cleaned.invalid += self.apply_with_room(io, store, end, &basis).await?.undone;
        }
        let last = self.manifest.places.len() as Partition - 1;
        for partition in 0..=last {
            let mut next = Some(Vec::new());
            while let Some(start) = next {
                next = self.sweep_page(io, &basis, (partition, from), start, &mut cleaned).await?;
                if progress(&cleaned).is_break() && (next.is_some() || partition < last) {
                    return Ok(Cleaned { bounds: CleanBound::default(), ..cleaned });
                }
            }
        }
        for store in stores.clone() {
            cleaned.outdated += self.collect_store(io, store, &basis, true).await?.outdated;
        }
        // The folds of this pass may be due already.
        let (later, folded) = (self.basis(io).await?, self.refresh(io).await?);
        for store in stores.filter(|_| folded != end) {
            self.apply_store(io, store, folded, None).await?;
            cleaned.outdated += self.collect_store(io, store, &later, false).await?.outdated;
        }
        io.report_cleaned(&self.manifest.identity.registration, basis.bounds.clean).await.map(|()| cleaned)
    }

    /// Cleans one page of a partition that has reached `from`. Returns the start of the next page.
    async fn sweep_page(
        &self,
        io: &impl Io,
        basis: &Basis,
        (partition, from): (Partition, Position),
        start: Vec<u8>,
        cleaned: &mut Cleaned,
    ) -> Result<Option<Vec<u8>>, Error> {
        let visible = basis.bounds.visible;
        // Rows of tables start with UTF-8.
        let query = Query::Range {
            start,
            end: vec![0xff],
            at_most: basis.bounds.clean.max(visible),
            limits: PAGE,
            share: None,
        };
        let answer = self.read_one(io, partition, query).await?;
        if !basis.accepts(answer.header, from) {
            return Err(unsteady());
        }
        let (mut removals, mut counters, mut bound) = (Vec::new(), BTreeSet::new(), WritePointer(0));
        for Row { row, versions } in &answer.page.rows {
            cleaned.rows += 1;
            if let Some(counter) = key_row(row) {
                counters.extend(versions.newest.iter().any(|add| add.pointer <= visible).then_some(counter));
                continue;
            }
            // The newest version behind the bound, whether it is a tombstone, and the number of those below it.
            let (mut newest, mut hidden, mut older) = (None, 0, None);
            loop {
                let page = older.as_ref().unwrap_or(versions);
                for version in page.newest.iter().filter(|version| version.pointer <= visible) {
                    hidden += u64::from(newest.is_some());
                    newest.get_or_insert((version.pointer, version.value.is_none()));
                }
                let Some(oldest) = page.newest.last().filter(|oldest| page.more && oldest.pointer.0 > 0) else { break };
                let at_most = visible.min(WritePointer(oldest.pointer.0 - 1));
                let query = Query::Row { row: row.clone(), at_most, limit: VERSIONS_MORE };
                let mut answer = self.read_one(io, partition, query).await?;
                if !basis.accepts(answer.header, from) {
                    return Err(unsteady());
                }
                older = Some(answer.page.rows.pop().map(|found| found.versions).unwrap_or_default());
            }
            let Some((version, is_tombstone)) = newest else { continue };
            let kind = basis.kinds.iter().find(|kind| kind.table.holds(row));
            let has_expired =
                kind.is_some_and(|kind| basis.may_expire_by(kind) && version < kind.table.oldest_unexpired(visible));
            if hidden > 0 || is_tombstone || has_expired {
                removals.push(Removal { row, version, reach: if has_expired { Reach::UpTo } else { Reach::Hidden } });
                bound = bound.max(if has_expired { visible } else { version });
                cleaned.outdated += hidden + u64::from(is_tombstone || has_expired);
            }
        }
        if !removals.is_empty() {
            io.apply(self.store_of(partition), &[basis.step(partition, from, removals, bound)]).await?;
        }
        self.fold(io, &counters, visible).await?;
        Ok(answer.page.next)
    }
}
