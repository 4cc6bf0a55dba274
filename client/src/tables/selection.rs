//! A range of a table's keys, as the calls for ranges take it.

use seriatim_types::tuple::{self, Pack};

use seriatim_wire::tables::Range;

use crate::error::Error;
use crate::tables::attempt::KEY_BYTES_MAX;
use crate::tables::attempt::check_keys;

/// Some keys of a table, and their order: `Selection::table("comments").tuple_prefix(("article", 7)).reverse().limit(20)`.
///
/// The start and the end are whole keys. A call refuses a selection in which they do not begin with the prefix.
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

    pub(super) fn check(&self) -> Result<(), Error> {
        let [prefix, start, end] =
            [&self.prefix, &self.start, &self.end].map(|bound| bound.as_deref().unwrap_or_default());
        check_keys(&self.table, &[prefix, start, end])?;
        // The caller has probably taken the bound for relative to the prefix, and would get none or all of the prefix's keys.
        // An empty start is the same as no start.
        if (!start.is_empty() && !start.starts_with(prefix)) || (self.end.is_some() && !end.starts_with(prefix)) {
            return Err(Error::InvalidCall(
                "the start or the end of the range lacks its prefix: give whole keys, or leave the prefix out",
            ));
        }
        Ok(())
    }

    /// An empty prefix or start, as from an empty form field, must not stand for a whole table.
    pub(super) fn check_for_delete(&self) -> Result<(), Error> {
        let problem = match &self.prefix {
            Some(prefix) if prefix.is_empty() => {
                "the prefix of delete_range is empty: to delete every key, use Tables::empty_table"
            }
            None if self.start.as_ref().is_none_or(Vec::is_empty) && self.end.is_none() => {
                "delete_range needs a prefix, an end or a start that is not empty: to delete every key, use \
                 Tables::empty_table"
            }
            _ => return self.check(),
        };
        Err(Error::InvalidCall(problem))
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
