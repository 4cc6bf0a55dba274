//! The state of one transaction: its buffered writes, its requests and its first failure.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use seriatim_types::{CommitNumber, WritePointer};
use seriatim_wire::BODY_BYTES_MAX;
use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{Action, Begin, FailureKind, ITEMS_MAX, Keys, PAGE_BYTES, Step, Target, Write, Writes};

use crate::connection::handle::Handle;
use crate::connection::spares::{Plan, SpareOptions};
use crate::connection::table_calls::{self, other_reply};
use crate::error::Error;
use crate::util::clock::{Deadline, finite};
use crate::util::fork::Creator;
use crate::util::mutex::lock;

const NAME_BYTES_MAX: usize = 255;
const KEY_BYTES_MAX: usize = 16 << 10;
const WRITES_BYTES_MAX: usize = 64 << 20;
/// More than a request takes beside its keys and writes.
const OVERHEAD_BYTES: usize = 512;

/// A transaction. Dropping it aborts it.
pub(super) struct Attempt {
    creator: Creator,
    state: Mutex<State>,
}

pub(super) struct State {
    connection: Handle,
    begin: Begin<'static>,
    label: Option<Arc<str>>,
    /// Set while the server may have it.
    tx: Option<WritePointer>,
    failure: Option<Error>,
    /// The bytes that a request has for keys and writes.
    capacity: usize,
    /// All writes, encoded. Those that were sent stay, for the scans that have yet to look at them.
    pub writes: Vec<u8>,
    sent: usize,
    /// The ends of the unsent groups of writes that fill a request, and the number of writes after the last.
    full: VecDeque<usize>,
    count: usize,
}

impl Attempt {
    /// It begins with its first request, unless it has `tx` already.
    pub fn new(connection: &Handle, begin: Begin<'static>, label: Option<Arc<str>>, tx: Option<WritePointer>) -> Self {
        let body_bytes = connection.link().hello().limits.body_bytes.min(BODY_BYTES_MAX) as usize;
        let (connection, capacity) = (connection.clone(), body_bytes.saturating_sub(OVERHEAD_BYTES));
        let (failure, writes, sent, full, count) = Default::default();
        let state = State { connection, begin, label, tx, failure, capacity, writes, sent, full, count };
        Attempt { creator: Creator::default(), state: Mutex::new(state) }
    }

    /// Starts a call, unless the transaction has failed.
    pub fn lock(&self) -> Result<MutexGuard<'_, State>, Error> {
        if self.creator.is_other_process() {
            let tx = self.state.try_lock().ok().and_then(|state| state.tx);
            return Err(Error::Forked { tx: tx.unwrap_or_default() });
        }
        // The caller's code never runs under this lock.
        let state = lock(&self.state);
        state.failure.clone().map_or(Ok(state), Err)
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if !self.creator.is_other_process() {
            self.state.get_mut().unwrap_or_else(PoisonError::into_inner).abort();
        }
    }
}

impl State {
    pub fn write(&mut self, write: Write<'_>) -> Result<(), Error> {
        let (name, key, value) = match write {
            Write::Put(table, key, value) => (table, key, value),
            Write::Delete(table, key) | Write::Add(table, key, _) | Write::Set(table, key, _) => (table, key, &[][..]),
            Write::Emit(topic, payload) => (topic, &[][..], payload),
        };
        check_keys(name, &[key])?;
        let (start, bytes) = (self.writes.len(), name.len() + key.len() + value.len());
        check_size("a write", bytes, self.capacity)?;
        check_size("a transaction", start + bytes, WRITES_BYTES_MAX)?;
        self.writes.reserve(bytes + OVERHEAD_BYTES);
        write.put(&mut self.writes);
        if self.count == ITEMS_MAX || (self.count > 0 && self.is_last_group_too_large()) {
            self.end_group(start);
        }
        self.count += 1;
        Ok(())
    }

    /// The most bytes of several writes in a request, and also of several keys.
    fn page_bytes(&self) -> usize {
        PAGE_BYTES.min(self.capacity / 2)
    }

    fn is_last_group_too_large(&self) -> bool {
        self.writes.len() - self.full.back().unwrap_or(&self.sent) > self.page_bytes()
    }

    fn end_group(&mut self, end: usize) {
        self.full.push_back(end);
        self.count = 0;
    }

    pub fn get_many(&mut self, table: &str, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, Error> {
        check_keys(table, keys)?;
        let (mut values, deadline) = (Vec::new(), self.connection.deadline());
        while values.len() < keys.len() {
            let (rest, mut bytes) = (&keys[values.len()..], 0);
            let fitting = rest.iter().take(ITEMS_MAX).take_while(|key| {
                bytes += key.len() + 3;
                bytes <= self.page_bytes()
            });
            let count = fitting.count().max(1);
            // All requests must read the same snapshot.
            self.begin.is_once &= count == keys.len();
            match self.act_until(Action::Get(Keys { table, keys: rest[..count].to_vec() }), deadline)? {
                Found::Values(first) if values.is_empty() => values = first,
                Found::Values(more) => values.extend(more),
                _ => other_reply(),
            }
        }
        self.tx.take_if(|_| self.begin.is_once);
        Ok(values)
    }

    /// `None`, and nothing is sent, if it has no writes.
    pub fn commit(&mut self, is_retry: bool) -> Result<Option<(WritePointer, CommitNumber)>, Error> {
        if self.writes.is_empty() {
            return Ok(None);
        }
        let deadline = self.connection.deadline();
        let is_one_request = self.tx.is_none() && self.full.is_empty() && !self.is_last_group_too_large();
        match SpareOptions::of(&self.begin, self.label.as_ref()) {
            // A retry needs a begin of its own, which the server puts into the queue of a hot key.
            Some(options) if is_one_request && !is_retry => self.commit_only_writes(options, deadline),
            _ => self.send_commit(None, deadline),
        }
    }

    /// Commits a transaction that has made no request, in a spare if there is one.
    fn commit_only_writes(
        &mut self,
        options: SpareOptions,
        deadline: Deadline,
    ) -> Result<Option<(WritePointer, CommitNumber)>, Error> {
        let Plan { spare, wants_next } = self.connection.link().lock().waiters.spares.take(&options, Instant::now());
        self.tx = spare;
        let mut result = self.send_commit(wants_next.then_some(&options), deadline);
        // A commit in doubt is `Error::Unknown`. So this spare has certainly not committed, and its age may be the only
        // reason.
        let has_missed = spare.is_some() && matches!(result, Err(Error::Table(_)));
        if has_missed {
            self.connection.link().lock().waiters.spares.note_miss();
            self.failure = None;
            result = self.send_commit(None, deadline);
        }
        if result.is_ok() {
            let used_spare = spare.is_some() && !has_missed;
            self.connection.link().lock().waiters.spares.note_commit(options, used_spare, Instant::now());
        }
        result
    }

    /// Sends the remaining writes and the commit, and beside it the begin of a spare with the options `next`.
    fn send_commit(
        &mut self,
        next: Option<&SpareOptions>,
        deadline: Deadline,
    ) -> Result<Option<(WritePointer, CommitNumber)>, Error> {
        if self.tx.is_none() {
            self.act_until(Action::Write, deadline)?;
        }
        if let Some(options) = next {
            self.connection.link().ask_for_spare(options);
        }
        let Found::Committed(csn) = self.act_until(Action::Commit, deadline)? else { other_reply() };
        Ok(self.tx.take().map(|tx| (tx, csn)).filter(|_| csn.0 != 0))
    }

    /// Does an action, after the writes so far.
    pub fn act(&mut self, action: Action<'_>) -> Result<Found, Error> {
        self.act_until(action, self.connection.deadline())
    }

    fn act_until(&mut self, action: Action<'_>, deadline: Deadline) -> Result<Found, Error> {
        // One large write may leave no space for keys.
        if self.is_last_group_too_large() && !matches!(action, Action::Write | Action::Commit) {
            self.end_group(self.writes.len());
        }
        while let Some(end) = self.full.pop_front() {
            self.step(end, Action::Write, deadline)?;
        }
        self.count = 0;
        self.step(self.writes.len(), action, deadline)
    }

    /// Makes one request, with the writes up to `end`.
    fn step(&mut self, end: usize, action: Action<'_>, deadline: Deadline) -> Result<Found, Error> {
        let begin = Begin { label: self.label.as_deref().unwrap_or_default(), ..self.begin };
        let (target, writes) = (self.tx.map_or(Target::New(begin), Target::Open), Writes(&self.writes[self.sent..end]));
        let result = table_calls::step(self.connection.link(), Step { target, writes, action }, deadline);
        let (tx, found) = result.inspect_err(|error| {
            self.tx.take_if(|_| matches!(error, Error::Table(failure) if failure.kind != FailureKind::Again));
            self.abort();
            self.failure = Some(error.clone());
        })?;
        (self.tx, self.sent) = (Some(tx), end);
        Ok(found)
    }

    fn abort(&mut self) {
        if let Some(tx) = self.tx.take() {
            table_calls::abort(self.connection.link(), tx);
        }
    }
}

pub(super) fn check_keys(name: &str, keys: &[&[u8]]) -> Result<(), Error> {
    check_size("a table name or topic", name.len(), NAME_BYTES_MAX)?;
    keys.iter().try_for_each(|key| check_size("a key", key.len(), KEY_BYTES_MAX))
}

fn check_size(what: &'static str, bytes: usize, max: usize) -> Result<(), Error> {
    if bytes <= max { Ok(()) } else { Err(Error::TooLarge { what, bytes, max }) }
}

/// A timeout on the wire, where 0 stands for the default.
pub(super) fn timeout_ms(timeout: Option<Duration>) -> u64 {
    timeout.map_or(0, |time| finite(time).as_millis().max(1) as u64)
}
