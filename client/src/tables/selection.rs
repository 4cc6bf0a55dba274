//! A range of a table's keys, as the calls for ranges take it.

use std::collections::BTreeSet;
use std::sync::Mutex;

use seriatim_types::text::quote;
use seriatim_types::tuple::{self, Pack};

use seriatim_wire::tables::Range;

use crate::error::Error;
use crate::tables::attempt::KEY_BYTES_MAX;
use crate::tables::attempt::check_keys;
use crate::util::warning::warn;

const WARNED_TABLES_MAX: usize = 1000;

/// Some keys of a table, and their order: `Selection::table("comments").tuple_prefix(("article", 7)).reverse().limit(20)`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Selection {
    table: String,
    prefix: Option<Vec<u8>>,
    /// The end of the keys that have the tuple prefix.
    tuple_end: Option<Vec<u8>>,
    start: Option<Vec<u8>>,
    /// Set by a scan, whose start is the last key that it has returned.
    excludes_start: bool,
    end: Option<Vec<u8>>,
    pub(super) limit: Option<usize>,
    pub(super) is_reverse: bool,
}

impl Selection {
    /// All keys of a table, ascending.
    pub fn table(name: &str) -> Selection {
        let (prefix, tuple_end, start, excludes_start, end, limit, is_reverse) = Default::default();
        Selection { table: name.to_owned(), prefix, tuple_end, start, excludes_start, end, limit, is_reverse }
    }

    /// Only the keys that start with these bytes. For tuples, use [`Selection::tuple_prefix`].
    pub fn prefix(self, prefix: impl AsRef<[u8]>) -> Selection {
        Selection { prefix: Some(prefix.as_ref().to_vec()), tuple_end: None, ..self }
    }

    /// Only the keys that are [tuples](crate::tuple) and start with these elements.
    pub fn tuple_prefix(self, prefix: impl Pack) -> Selection {
        let keys = tuple::range(prefix);
        // No key goes on after a prefix of the greatest length, and the end would be too long for a request.
        let tuple_end = (keys.start.len() < KEY_BYTES_MAX).then_some(keys.end);
        Selection { prefix: Some(keys.start), tuple_end, ..self }
    }

    /// Only this key and the greater ones, in either order.
    pub fn start(self, key: impl AsRef<[u8]>) -> Selection {
        Selection { start: Some(key.as_ref().to_vec()), excludes_start: false, ..self }
    }

    /// Only the keys that are less than this one, in either order.
    pub fn end(self, key: impl AsRef<[u8]>) -> Selection {
        Selection { end: Some(key.as_ref().to_vec()), ..self }
    }

    /// Only the first `count` keys, in the selection's order.
    pub fn limit(self, count: usize) -> Selection {
        Selection { limit: Some(count), ..self }
    }

    /// In descending order.
    pub fn reverse(self) -> Selection {
        Selection { is_reverse: true, ..self }
    }

    pub(super) fn table_name(&self) -> &str {
        &self.table
    }

    /// Whether the caller has given a prefix, a start or an end, even an empty one.
    pub(super) fn has_bounds(&self) -> bool {
        self.prefix.is_some() || self.start.is_some() || self.end.is_some()
    }

    /// Whether the start or the end does not begin with the prefix, as if it were relative to the prefix. An empty start is
    /// the same as no start.
    pub(super) fn has_bound_outside_prefix(&self) -> bool {
        let prefix = self.prefix.as_deref().unwrap_or_default();
        let start = self.start.iter().filter(|start| !start.is_empty());
        start.chain(&self.end).any(|bound| !bound.starts_with(prefix))
    }

    /// Checks the selection of a read. A bound outside the prefix gets only a warning, once for each table, because a program
    /// may intersect a prefix with a wider range on purpose.
    pub(super) fn check_for_read(&self) -> Result<(), Error> {
        static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
        self.check_sizes()?;
        let is_new = |tables: &mut BTreeSet<_>| tables.len() < WARNED_TABLES_MAX && tables.insert(self.table.clone());
        // In a forked process the lock may be held for ever. A warning that is left out comes with the next such read.
        if self.has_bound_outside_prefix() && WARNED.try_lock().is_ok_and(|mut tables| is_new(&mut tables)) {
            warn(format_args!(
                "the start or the end of a range in table {} lacks its prefix, and so excludes none or all of the \
                 prefix's keys: give whole keys, or leave the prefix out",
                quote(&self.table)
            ));
        }
        Ok(())
    }

    /// The range on the wire, where a `limit` of 0 stands for all keys.
    pub(super) fn range(&self, limit: usize) -> Range<'_> {
        Range {
            table: &self.table,
            prefix: self.prefix.as_deref().unwrap_or_default(),
            start: self.start.as_deref().unwrap_or_default(),
            excludes_start: self.excludes_start,
            end: self.end.as_deref().into_iter().chain(self.tuple_end.as_deref()).min(),
            limit: limit as u64,
        }
    }

    pub(super) fn check_sizes(&self) -> Result<(), Error> {
        let bounds = [&self.prefix, &self.start, &self.end].map(|bound| bound.as_deref().unwrap_or_default());
        check_keys(&self.table, &bounds)
    }

    pub(super) fn contains(&self, table: &str, key: &[u8]) -> bool {
        let Range { prefix, start, excludes_start, end, .. } = self.range(0);
        let is_after_start = if excludes_start { key > start } else { key >= start };
        table == self.table && key.starts_with(prefix) && is_after_start && end.is_none_or(|end| key < end)
    }

    /// Leaves out this key and those before it, in the selection's order.
    pub(super) fn pass(&mut self, key: &[u8]) {
        self.excludes_start |= !self.is_reverse;
        let bound = if self.is_reverse { &mut self.end } else { &mut self.start };
        key.clone_into(bound.get_or_insert_default());
    }
}
