//! The result that `query/ahead.rs` has read ahead for one part of a query, until that part's turn.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use crate::replication::reads::catalog::Known;
use crate::rows::ahead::{Ahead, Planned};
use crate::rows::row::ShortRow;
use crate::store::{Page, Version};

/// The result that was read ahead for one part, if any. The parts with single keys of one table share a result.
#[derive(Clone, Default)]
pub(super) struct PartAhead(Option<Rc<TableAhead>>);

struct TableAhead {
    known: Arc<Known>,
    /// The stored version of each single row.
    versions: BTreeMap<ShortRow, Option<Version>>,
    /// The first page of a scan, until the scan takes it.
    page: Cell<Option<Page>>,
}

impl PartAhead {
    pub fn new(known: Arc<Known>, planned: Planned, ahead: Ahead) -> PartAhead {
        if let Some(len) = ahead.longest_value() {
            known.note_value(len);
        }
        let mut found = TableAhead { known, versions: BTreeMap::new(), page: Cell::new(None) };
        match (planned, ahead) {
            (Planned::Rows(_, rows), Ahead::Rows(versions)) => found.versions.extend(rows.into_iter().zip(versions)),
            (_, Ahead::Scan(page)) => found.page.set(Some(page)),
            (Planned::Scan(..), Ahead::Rows(_)) => unreachable!("a scan returns a page"),
        }
        PartAhead(Some(Rc::new(found)))
    }

    /// The result, unless the table's kind has changed since it was read.
    fn of(&self, known: &Known) -> Option<&TableAhead> {
        self.0.as_deref().filter(|found| found.known.table == known.table)
    }

    /// A copy of the stored version of a key, if the key was read ahead.
    pub fn version_of(&self, known: &Known, key: &[u8]) -> Option<Option<Version>> {
        self.of(known)?.versions.get(&known.table.short_row(key).ok()?).cloned()
    }

    /// Takes the first page of the part's scan.
    pub fn take_page(&self, known: &Known) -> Option<Page> {
        self.of(known)?.page.take()
    }
}
