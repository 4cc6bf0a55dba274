//! Scans, which read a range page by page, and their entries.
//!
//! A scan fails at a row that its transaction has written since the scan was created. With the new row, a loop that moves
//! rows ahead would handle them again. With the old row, the loop would overwrite its own update.

use std::any::type_name;
use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::iter::FusedIterator;
use std::str::FromStr;

use seriatim_types::text::quote;
use seriatim_types::tuple::{self, Pack, Unpack};
use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{
    self as wire, Action, Failure, FailureKind, ITEMS_MAX, Part, PartResult, Timing, Write, Writes,
};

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

/// The entries of a range of keys. After an error it ends.
///
/// It shows the writes that its transaction has made before, and skips the keys that are deleted meanwhile. If it reaches a
/// key that was written meanwhile, it fails with [`FailureKind::Invalid`], and so does the transaction. So collect the entries
/// before a loop that writes ahead.
#[must_use = "a scan reads nothing until it is iterated"]
pub struct Scan<'a> {
    attempt: &'a Attempt,
    /// The keys that the scan has not passed yet.
    ahead: Selection,
    left: usize,
    page: Page,
    /// The transaction's changes that precede the scan, and those that the scan has looked at.
    created_after: Changes,
    seen: Changes,
    /// The keys ahead that were written since the scan was created.
    written_ahead: BTreeSet<Vec<u8>>,
}

/// How far a transaction has got with each kind of change.
#[derive(Clone, Copy, Default)]
struct Changes {
    write_bytes: usize,
    range_deletes: u64,
    retried_jobs: usize,
}

impl Changes {
    fn of(state: &State) -> Changes {
        Changes {
            write_bytes: state.writes.len(),
            range_deletes: state.range_deletes,
            retried_jobs: state.retried_queues.len(),
        }
    }
}

#[derive(Default)]
struct Page {
    entries: VecDeque<(Vec<u8>, Vec<u8>)>,
    asked: usize,
    is_last: bool,
}

impl<'a> Scan<'a> {
    pub(super) fn new(attempt: &'a Attempt, table: &str) -> Self {
        // If the transaction has failed, the first step reports that.
        let seen = attempt.lock().map(|state| Changes::of(&state)).unwrap_or_default();
        let (page, written_ahead) = Default::default();
        Scan {
            attempt,
            ahead: Selection::table(table),
            left: usize::MAX,
            page,
            created_after: seen,
            seen,
            written_ahead,
        }
    }

    /// The scan of another range, to which the earlier steps say nothing.
    fn with(self, change: impl FnOnce(Selection) -> Selection) -> Self {
        Scan { ahead: change(self.ahead), page: Page::default(), seen: self.created_after, ..self }
    }

    /// Only the keys that start with these bytes. For tuples, use [`Scan::tuple_prefix`].
    pub fn prefix(self, prefix: impl AsRef<[u8]>) -> Self {
        self.with(|ahead| ahead.prefix(prefix))
    }

    /// Only the keys that are [tuples](crate::tuple) and start with these elements.
    pub fn tuple_prefix(self, prefix: impl Pack) -> Self {
        self.with(|ahead| ahead.tuple_prefix(prefix))
    }

    /// Only this key and the greater ones, in either order.
    pub fn start(self, key: impl AsRef<[u8]>) -> Self {
        self.with(|ahead| ahead.start(key))
    }

    /// Only the keys that are less than this one, in either order.
    pub fn end(self, key: impl AsRef<[u8]>) -> Self {
        self.with(|ahead| ahead.end(key))
    }

    /// In descending order.
    pub fn reverse(self) -> Self {
        self.with(Selection::reverse)
    }

    /// At most `count` entries. Unlike `take`, it keeps the server from reading more.
    pub fn limit(self, count: usize) -> Self {
        Scan { left: count, ..self }
    }

    /// Looks at the transaction's changes since the last step. Returns whether they include a new job in the table, whose
    /// key the server chooses, and which may therefore lie anywhere.
    fn note_changes(&mut self, state: &State) -> bool {
        let table = self.ahead.table_name();
        let mut has_new_job = state.retried_queues[self.seen.retried_jobs..].iter().any(|queue| queue == table);
        let mut is_page_outdated = state.range_deletes != self.seen.range_deletes;
        for (write, timing) in Writes(&state.writes[self.seen.write_bytes..]).with_timings() {
            match write {
                _ if matches!(timing, Some(Timing::DueAfter(_))) => has_new_job |= write.table() == Some(table),
                Write::Put(name, key, _)
                | Write::Add(name, key, _)
                | Write::Set(name, key, _)
                | Write::Insert(name, key, _)
                | Write::AddWithin(name, key, ..)
                | Write::AddAndGet(name, key, ..)
                    if self.ahead.contains(name, key) =>
                {
                    self.written_ahead.insert(key.to_vec());
                    is_page_outdated = true;
                }
                Write::Delete(name, key) => is_page_outdated |= self.ahead.contains(name, key),
                _ => {}
            }
        }
        self.seen = Changes::of(state);
        if is_page_outdated {
            self.page = Page::default();
        }
        has_new_job
    }

    /// The loop has done only a part of its work, so the transaction must not commit even if the function drops the error.
    #[cold]
    fn refuse(&self, state: &mut State, problem: &str) -> Error {
        let table = quote(self.ahead.table_name());
        let message =
            format!("the scan of table {table} {problem}: read the scan's entries into a list before the loop writes");
        state.give_up(Failure::new(FailureKind::Invalid, message))
    }

    fn fetch_page(&self, state: &mut State) -> Result<Page, Error> {
        self.ahead.check()?;
        let asked = (4 * self.page.asked).clamp(FIRST_PAGE_ENTRIES, ITEMS_MAX);
        let range = self.ahead.range(asked.min(self.left));
        if !self.ahead.is_reverse {
            let Found::Page(entries, has_more) = state.act(Action::Scan(range))? else { other_reply() };
            return Ok(Page { entries: entries.into(), asked, is_last: !has_more });
        }
        let part = Part::Entries(wire::Selection { range, is_reverse: true, cursor: "" });
        let query = Action::Query(vec![Part::limit_mark(range.table), part]);
        let Found::Parts(mut results) = state.act(query)? else { other_reply() };
        let Some(PartResult::Entries(entries, cursor)) = results.pop() else { other_reply() };
        Ok(Page { entries: entries.into(), asked, is_last: cursor.is_empty() })
    }

    fn advance(&mut self) -> Result<Option<Entry>, Error> {
        let mut state = self.attempt.lock()?;
        if self.note_changes(&state) {
            return Err(self.refuse(&mut state, "may reach a job that its transaction added after the scan began"));
        }
        if self.page.entries.is_empty() && !self.page.is_last {
            self.page = self.fetch_page(&mut state)?;
        }
        let Some((key, value)) = self.page.entries.pop_front() else { return Ok(None) };
        if self.written_ahead.contains(&key) {
            return Err(self.refuse(&mut state, "has reached a row that its transaction wrote after the scan began"));
        }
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
