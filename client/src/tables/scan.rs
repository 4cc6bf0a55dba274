//! Scans, which read a range page by page, and their entries.

use std::any::type_name;
use std::collections::VecDeque;
use std::fmt;
use std::iter::FusedIterator;
use std::str::FromStr;

use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{Action, ITEMS_MAX, Range, Write, Writes};

use crate::connection::table_calls::other_reply;
use crate::error::Error;
use crate::tables::attempt::{Attempt, check_keys};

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

/// The entries of a range of keys, ascending. Each step shows the transaction's writes so far. After an error it ends.
#[must_use = "a scan reads nothing until it is iterated"]
pub struct Scan<'a> {
    attempt: &'a Attempt,
    table: String,
    prefix: Vec<u8>,
    /// After the first step it is the last key, and excluded.
    start: Vec<u8>,
    excludes_start: bool,
    end: Option<Vec<u8>>,
    left: usize,
    page: Page,
    /// The bytes of the transaction's writes that the page takes into account.
    seen: usize,
}

#[derive(Default)]
struct Page {
    entries: VecDeque<(Vec<u8>, Vec<u8>)>,
    asked: usize,
    is_last: bool,
}

impl<'a> Scan<'a> {
    pub(super) fn new(attempt: &'a Attempt, table: &str) -> Self {
        let (prefix, start, excludes_start, end, page, seen) = Default::default();
        Scan { attempt, table: table.to_owned(), prefix, start, excludes_start, end, left: usize::MAX, page, seen }
    }

    /// Only the keys with this prefix.
    pub fn prefix(self, prefix: impl AsRef<[u8]>) -> Self {
        Scan { prefix: prefix.as_ref().to_vec(), page: Page::default(), ..self }
    }

    /// Only this key and those after it.
    pub fn start(self, key: impl AsRef<[u8]>) -> Self {
        Scan { start: key.as_ref().to_vec(), excludes_start: false, page: Page::default(), ..self }
    }

    /// Only the keys before this one.
    pub fn end(self, key: impl AsRef<[u8]>) -> Self {
        Scan { end: Some(key.as_ref().to_vec()), page: Page::default(), ..self }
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
            | Write::Set(table, key, _) => {
                let is_in_range = key.starts_with(&self.prefix) && self.end.as_deref().is_none_or(|end| key < end);
                table == self.table && *key > *self.start && is_in_range
            }
            Write::Emit(..) => false,
        }
    }

    fn advance(&mut self) -> Result<Option<Entry>, Error> {
        let mut state = self.attempt.lock()?;
        if self.page.asked > 0 && Writes(&state.writes[self.seen..]).iter().any(|write| self.is_ahead(write)) {
            self.page = Page::default();
        }
        self.seen = state.writes.len();
        if self.page.entries.is_empty() && !self.page.is_last {
            let Scan { ref table, ref prefix, ref start, excludes_start, .. } = *self;
            let (end, asked) = (self.end.as_deref(), (4 * self.page.asked).clamp(FIRST_PAGE_ENTRIES, ITEMS_MAX));
            check_keys(table, &[prefix, start, end.unwrap_or_default()])?;
            let range = Range { table, prefix, start, excludes_start, end, limit: asked.min(self.left) as u64 };
            let Found::Page(entries, has_more) = state.act(Action::Scan(range))? else { other_reply() };
            self.page = Page { entries: entries.into(), asked, is_last: !has_more };
        }
        let Some((key, value)) = self.page.entries.pop_front() else { return Ok(None) };
        self.start.clone_from(&key);
        self.excludes_start = true;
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
        f.debug_struct("Scan").field("table", &self.table).finish_non_exhaustive()
    }
}
