//! Scans, which read a range page by page, and their entries.

use std::any::type_name;
use std::collections::VecDeque;
use std::fmt;
use std::iter::FusedIterator;
use std::str::FromStr;

use seriatim_types::tuple::{self, Pack, Unpack};
use seriatim_wire::tables::extended::Timing;
use seriatim_wire::tables::extended::{self, Answer, Extension, Part, PartResult};
use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{Action, ITEMS_MAX, Write, Writes};

use crate::connection::table_calls::other_reply;
use crate::error::Error;
use crate::tables::attempt::{Attempt, State};
use crate::tables::selection::Selection;

const FIRST_PAGE_ENTRIES: usize = 128;

/// A key and its value. Its conversions fail with [`Error::WrongType`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Vec<u8>,
    /// The value. That of a counter is a big-endian `i64`.
    pub value: Vec<u8>,
}

impl Entry {
    /// The key, parsed from UTF-8 text.
    pub fn key_as<T: FromStr>(&self) -> Result<T, Error> {
        parse(&self.key, &self.key)
    }

    /// The key as a [tuple](crate::tuple). It fails with [`Error::Tuple`].
    pub fn key_tuple<T: Unpack>(&self) -> Result<T, Error> {
        Ok(tuple::unpack(&self.key)?)
    }

    /// The value, parsed from UTF-8 text.
    pub fn value_as<T: FromStr>(&self) -> Result<T, Error> {
        parse(&self.key, &self.value)
    }

    /// The number, in a table of counters.
    pub fn counter(&self) -> Result<i64, Error> {
        let number = self.value[..].try_into().map(i64::from_be_bytes);
        number.map_err(|_| Error::WrongType { key: self.key.clone(), expected: "a counter" })
    }
}

pub(super) fn parse<T: FromStr>(key: &[u8], text: &[u8]) -> Result<T, Error> {
    let parsed = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    parsed.ok_or_else(|| Error::WrongType { key: key.to_vec(), expected: type_name::<T>() })
}

/// The entries of a range of keys. Each step shows the transaction's writes so far. After an error it ends.
#[must_use = "a scan reads nothing until it is iterated"]
pub struct Scan<'a> {
    attempt: &'a Attempt,
    /// The keys that the scan has not passed yet.
    ahead: Selection,
    left: usize,
    page: Page,
    /// The bytes of the transaction's writes, and the number of its deleted ranges, that the page takes into account.
    seen_write_bytes: usize,
    seen_range_deletes: u64,
}

#[derive(Default)]
struct Page {
    entries: VecDeque<(Vec<u8>, Vec<u8>)>,
    asked: usize,
    is_last: bool,
}

impl<'a> Scan<'a> {
    pub(super) fn new(attempt: &'a Attempt, table: &str) -> Self {
        let (page, seen_write_bytes, seen_range_deletes) = Default::default();
        Scan { attempt, ahead: Selection::table(table), left: usize::MAX, page, seen_write_bytes, seen_range_deletes }
    }

    /// Only the keys that start with these bytes. For tuples, use [`Scan::tuple_prefix`].
    pub fn prefix(self, prefix: impl AsRef<[u8]>) -> Self {
        Scan { ahead: self.ahead.prefix(prefix), page: Page::default(), ..self }
    }

    /// Only the keys that are [tuples](crate::tuple) and start with these elements.
    pub fn tuple_prefix(self, prefix: impl Pack) -> Self {
        Scan { ahead: self.ahead.tuple_prefix(prefix), page: Page::default(), ..self }
    }

    /// Only this key and the greater ones, in either order.
    pub fn start(self, key: impl AsRef<[u8]>) -> Self {
        Scan { ahead: self.ahead.start(key), page: Page::default(), ..self }
    }

    /// Only the keys that are less than this one, in either order.
    pub fn end(self, key: impl AsRef<[u8]>) -> Self {
        Scan { ahead: self.ahead.end(key), page: Page::default(), ..self }
    }

    /// In descending order.
    pub fn reverse(self) -> Self {
        Scan { ahead: self.ahead.reverse(), page: Page::default(), ..self }
    }

    /// At most `count` entries. Unlike `take`, it keeps the server from reading more.
    pub fn limit(self, count: usize) -> Self {
        Scan { left: count, ..self }
    }

    fn is_ahead(&self, write: Write<'_>) -> bool {
        match write {
            Write::Put(table, key, _)
            | Write::Delete(table, key)
            | Write::Add(table, key, _)
            | Write::Set(table, key, _) => self.ahead.contains(table, key),
            Write::Emit(..) => false,
        }
    }

    /// Whether the transaction may have changed a key of the page since the last step.
    fn is_page_outdated(&self, state: &State) -> bool {
        let changes_page = |(write, timing): (Write<'_>, _)| match timing {
            // The server chooses the key of a job.
            Some(Timing::DueAfter(_)) => write.table() == Some(self.ahead.table_name()),
            _ => self.is_ahead(write),
        };
        state.range_deletes != self.seen_range_deletes
            || Writes(&state.writes[self.seen_write_bytes..]).with_timings().any(changes_page)
    }

    fn fetch_page(&self, state: &mut State) -> Result<Page, Error> {
        self.ahead.check_for_read()?;
        let asked = (4 * self.page.asked).clamp(FIRST_PAGE_ENTRIES, ITEMS_MAX);
        let range = self.ahead.range(asked.min(self.left));
        if !self.ahead.is_reverse {
            let Found::Page(entries, has_more) = state.act(Action::Scan(range))? else { other_reply() };
            return Ok(Page { entries: entries.into(), asked, is_last: !has_more });
        }
        let part = Part::Entries(extended::Selection { range, is_reverse: true, cursor: "" });
        let query = Extension::Query(vec![Part::limit_mark(range.table), part]);
        let Answer::Parts(mut results) = state.act_extended(&query)? else { other_reply() };
        let Some(PartResult::Entries(entries, cursor)) = results.pop() else { other_reply() };
        Ok(Page { entries: entries.into(), asked, is_last: cursor.is_empty() })
    }

    fn advance(&mut self) -> Result<Option<Entry>, Error> {
        let mut state = self.attempt.lock()?;
        if self.page.asked > 0 && self.is_page_outdated(&state) {
            self.page = Page::default();
        }
        self.seen_write_bytes = state.writes.len();
        self.seen_range_deletes = state.range_deletes;
        if self.page.entries.is_empty() && !self.page.is_last {
            self.page = self.fetch_page(&mut state)?;
        }
        let Some((key, value)) = self.page.entries.pop_front() else { return Ok(None) };
        self.ahead.pass(&key);
        Ok(Some(Entry { key, value }))
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<Entry, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let left = self.left.checked_sub(1)?;
        let next = self.advance().transpose();
        self.left = if matches!(next, Some(Ok(_))) { left } else { 0 };
        next
    }
}

impl FusedIterator for Scan<'_> {}

impl fmt::Debug for Scan<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scan").field("table", &self.ahead.table_name()).finish_non_exhaustive()
    }
}
