//! Garbage collection of a store: removes versions of invalid transactions, and old versions that no reader needs.
//!
//! The order matters:
//!
//! 1. Read the bounds, then take a snapshot. It lists every invalid transaction up to the clean bound, and no client
//!    can still write under a pointer up to that bound.
//! 2. Note the visibility bound in each store, so that a sequencer that is restored to an earlier point refuses it.
//! 3. Remove versions. Remove a tombstone only after the removal of the versions below it is durable, and an add only
//!    after its fold is.
//! 4. Flush, and note the clean bound in each store, so that a copy that still has the versions is refused.
//! 5. Report to the sequencer. Snapshots stop excluding what every registered store has cleaned, so a
//!    version that came back after a power failure would look committed.
//!
//! A pass may be interrupted, repeated, or run by several clients at once: it removes nothing that a reader needs, and
//! removals are idempotent.

use std::ops::ControlFlow;
use std::time::Instant;

use seriatim_core::{CleanBound, Snapshot, StoreName, Unregistered, WritePointer};

use crate::counter::rows::key_row;
use crate::db::cleaned::{Cleaned, register_alias};
use crate::error::Error;
use crate::identity::records::Field;
use crate::identity::shards::Shards;
use crate::read::row::Table;
use crate::read::source::Stores;
use crate::read::{Lifetime, Reader, ready};
use crate::store::{DynStore, PageLimits, RowVersion, StoreError, Version};

/// Rows read at once, and versions of each.
const PAGE: PageLimits = PageLimits { rows: 256, versions: 16 };
/// Pending removals are sent when this many have accumulated.
const CHUNK_LEN: usize = 1024;
/// Sorts after every row, because rows start with UTF-8.
const END: [u8; 1] = [0xff];

/// One pass; see [`Db::clean_pass`](crate::Db::clean_pass). It also reports under `alias`.
pub(crate) fn clean(
    store: &Shards,
    alias: Option<&StoreName>,
    expiring: &[Table],
    progress: &mut dyn FnMut(&Cleaned) -> ControlFlow<()>,
) -> Result<Cleaned, Error> {
    let coordinator = store.sequencer();
    let registration = &store.establish()?.registration;
    store.all().iter().try_for_each(|shard| shard.verify().map(drop))?;
    alias.into_iter().try_for_each(|alias| register_alias(coordinator, alias))?;
    // The bounds stop at the newest ended transaction. Ending a new one moves them past the latest invalid
    // transactions.
    let newest = store.new_pointer()?;
    let bounds = coordinator.clean_bound().map_err(Error::Transport)?;
    let (taken, snapshot) = (Instant::now(), coordinator.snapshot().map_err(Error::Transport)?);
    store.admit(&snapshot, taken)?;
    expiring.iter().try_for_each(|table| store.check_kind(table, &snapshot).map(drop))?;
    for shard in store.all() {
        shard.stamp(newest, coordinator)?;
        shard.note(Field::Collected, bounds.visible)?;
    }

    let cleaned = Cleaned { bounds, ..Cleaned::default() };
    let mut pass = Pass { store, snapshot: &snapshot, expiring, cleaned, folded: None, must_flush: false };
    let mut next = Some(Vec::new());
    while let Some(start) = next {
        store.keep_following()?;
        next = pass.clean_page(&start)?;
        if progress(&pass.cleaned).is_break() && next.is_some() {
            return Ok(Cleaned { bounds: CleanBound::default(), ..pass.cleaned });
        }
    }
    store.flush()?;
    for shard in store.all() {
        shard.note(Field::Cleaned, bounds.clean)?;
        shard.stamp(newest, coordinator)?;
    }
    if let Some(registry) = coordinator.registry_access().filter(|_| store.owns_sequencer) {
        // What an earlier release or an early crash has left invalid can be in no other store.
        registry.0.try_remove(&StoreName::new(Unregistered::Plain.name()).expect("a short name"));
    }
    alias.into_iter().chain([registration]).try_for_each(|name| coordinator.store_cleaned(name, bounds.clean))?;
    Ok(pass.cleaned)
}

struct Pass<'a> {
    store: &'a dyn DynStore,
    snapshot: &'a Snapshot,
    expiring: &'a [Table],
    cleaned: Cleaned,
    /// The row of the last counter that was folded, and the pointer up to which its adds are obsolete.
    folded: Option<(Vec<u8>, WritePointer)>,
    /// A version to remove lies below what may be another pass's fold. Unlike a commit, that need not be durable yet.
    must_flush: bool,
}

impl Pass<'_> {
    /// Cleans one page of rows from `start`. Returns the start of the next page.
    fn clean_page(&mut self, start: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let CleanBound { clean, visible } = self.cleaned.bounds;
        let at_most = clean.max(visible);
        let page = self.store.scan(start, &END, at_most, PAGE)?;
        let (mut removals, mut tombstones, mut adds, mut has_folded) = (Vec::new(), Vec::new(), Vec::new(), false);
        for row in page.rows {
            self.cleaned.rows += 1;
            if let (Some(counter), [add]) = (key_row(&row.row), &row.versions.newest[..])
                && add.pointer <= visible
                && self.snapshot.is_visible(add.pointer)
            {
                has_folded |= self.fold(counter)?;
                if self.folded.as_ref().is_some_and(|(_, up_to)| add.pointer <= *up_to) {
                    self.cleaned.outdated += 1;
                    adds.push((row.row, add.pointer));
                }
                continue;
            }
            let (mut versions, mut is_covered, mut may_be_folded) = (row.versions, false, false);
            let table = self.expiring.iter().find(|table| table.holds(&row.row));
            let oldest_unexpired = table.map_or(WritePointer(0), |table| table.oldest_unexpired(visible));
            loop {
                for version in &versions.newest {
                    match self.classify(version, oldest_unexpired, &mut is_covered) {
                        Verdict::Keep => {
                            may_be_folded = version.value.as_ref().is_some_and(|value| value.len() == size_of::<i64>())
                        }
                        Verdict::Remove => {
                            self.must_flush |= is_covered && may_be_folded;
                            removals.push((row.row.clone(), version.pointer));
                        }
                        Verdict::RemoveLast => tombstones.push((row.row.clone(), version.pointer)),
                    }
                }
                let oldest = versions.newest.last().map_or(0, |version| version.pointer.0);
                if removals.len() >= CHUNK_LEN {
                    self.remove(&mut removals)?;
                }
                if !versions.more || oldest == 0 {
                    break;
                }
                versions = self.store.versions_page(&row.row, WritePointer(oldest - 1), PAGE.versions)?;
            }
        }
        self.remove(&mut removals)?;
        if !tombstones.is_empty() || has_folded {
            self.store.flush()?;
        }
        tombstones.append(&mut adds);
        if !tombstones.is_empty() {
            self.remove(&mut tombstones)?;
        }
        Ok(page.next)
    }

    /// Folds the counter with this row, and returns true, unless that was just done.
    fn fold(&mut self, counter: Vec<u8>) -> Result<bool, Error> {
        if self.folded.as_ref().is_some_and(|(last, _)| *last == counter) {
            return Ok(false);
        }
        let source = Stores::direct(self.store, Lifetime::unlimited());
        let folded = ready(Reader { source, snapshot: self.snapshot }.fold(&counter, self.cleaned.bounds.visible))?;
        if let Some(value) = &folded.value {
            self.store.put_all(folded.pointer, &[(&counter, Some(value))])?;
        }
        self.folded = Some((counter, folded.pointer));
        Ok(true)
    }

    fn remove(&mut self, versions: &mut Vec<(Vec<u8>, WritePointer)>) -> Result<(), StoreError> {
        if std::mem::take(&mut self.must_flush) {
            self.store.flush()?;
        }
        let all: Vec<RowVersion<'_>> = versions.iter().map(|(row, version)| (&row[..], *version)).collect();
        self.store.remove_all(&all)?;
        versions.clear();
        Ok(())
    }

    /// Decides whether to keep a version. `is_covered` is true once the row has a newer committed version at or below
    /// the visibility bound, which hides this one from all readers.
    fn classify(&mut self, version: &Version, oldest_unexpired: WritePointer, is_covered: &mut bool) -> Verdict {
        let CleanBound { clean, visible } = self.cleaned.bounds;
        if self.snapshot.invalid.contains(version.pointer) {
            if version.pointer > clean {
                return Verdict::Keep;
            }
            self.cleaned.invalid += 1;
            return Verdict::Remove;
        }
        if version.pointer > visible {
            return Verdict::Keep;
        }
        // All versions below an expired one are expired too, so removing it uncovers nothing.
        if std::mem::replace(is_covered, true) || version.pointer < oldest_unexpired {
            self.cleaned.outdated += 1;
            return Verdict::Remove;
        }
        if version.value.is_some() {
            return Verdict::Keep;
        }
        self.cleaned.outdated += 1;
        Verdict::RemoveLast
    }
}

enum Verdict {
    Keep,
    Remove,
    /// A tombstone: it is removed after the versions that it hides.
    RemoveLast,
}
