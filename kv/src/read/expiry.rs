//! Decides whether a value has expired for a reader.
//!
//! A value ends at its own deadline (`envelope.rs`), or when its table's time to live has passed since the begin of its
//! writer, whichever is earlier. Times are write pointers, which follow the sequencer's clock and never go back. Each
//! reader of a logged database has one fixed time, that of its begin. So its reads are repeatable, and it sees all or
//! none of the values that one commit has written with one time to live.
//!
//! - A transaction's time is its write pointer. On a full disk, a table server's transaction has the [`machine_time`].
//! - A view has no pointer. It finds out its time when it first meets a value that can expire ([`ViewClock`]).
//! - A table server's single read leaves such a value to a transaction.
//!
//! No reader's time is below the settled pointer of its snapshot, and garbage collection goes by a bound that is at most
//! that pointer. So the stores remove only what every reader takes for expired. The merged view leaves out the values
//! that have expired at the settled pointer, and the reader then applies its own time. A direct database goes by the
//! settled pointer alone.

use std::sync::OnceLock;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use seriatim_core::{BeginOptions, Snapshot, WritePointer};

use super::envelope::{self, HEADER_BYTES};
use super::row::{Table, pointers_in};
use super::{Entry, Reader, Source};
use crate::error::Error;
use crate::sequencer::{BeginFailure, Coordinator};
use crate::store::Version;

/// What a reader does with the envelopes in which values carry their deadlines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Envelopes {
    /// The reader returns each value as it is stored. A direct database has no envelopes, and a backup copies them.
    Ignored,
    /// The reader leaves out the values whose deadline has passed, and takes the others out of their envelopes.
    Opened,
    /// The reader leaves out the values whose deadline has passed, and its caller opens the other envelopes.
    Kept,
}

/// The present by this machine's clock, for a reader that cannot get a pointer from the sequencer.
pub(crate) fn machine_time() -> WritePointer {
    WritePointer(pointers_in(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()))
}

/// The time at which a view was taken, by the sequencer's clock.
pub(crate) struct ViewClock {
    /// A time before the view's snapshot was requested.
    taken: Instant,
    now: OnceLock<WritePointer>,
}

impl ViewClock {
    pub fn taken_at(taken: Instant) -> ViewClock {
        ViewClock { taken, now: OnceLock::new() }
    }

    /// A clock that shows this time, and never asks the sequencer.
    pub fn stopped_at(now: WritePointer) -> ViewClock {
        ViewClock { taken: Instant::now(), now: now.into() }
    }

    /// The view's time. The first call begins and aborts a transaction, and subtracts the view's age from its pointer.
    /// Without that correction, a value would seem to have expired that was alive in the snapshot and renewed in time.
    ///
    /// A program that may only read, or whose sequencer has no room for a begin, uses its own machine's clock.
    pub fn now(&self, sequencer: &dyn Coordinator, snapshot: &Snapshot) -> Result<WritePointer, Error> {
        if let Some(now) = self.now.get() {
            return Ok(*now);
        }
        let age = self.taken.elapsed();
        let present = match sequencer.begin(BeginOptions { deferred: true, ..BeginOptions::default() }) {
            Ok(begun) => {
                sequencer.abandon(begun.tx);
                begun.tx.0
            }
            Err(BeginFailure::Transport(lost)) if lost.transient => return Err(Error::Transport(lost)),
            Err(_) => machine_time().0,
        };
        let at_begin = WritePointer(present.saturating_sub(pointers_in(age)));
        Ok(*self.now.get_or_init(|| at_begin.max(snapshot.read_pointer)))
    }
}

impl<S: Source> Reader<'_, S> {
    /// The entry of a key whose visible version this is. `None` if the key is absent, or has expired for this reader.
    #[inline]
    pub(crate) fn entry_of(&self, table: &Table, key: &[u8], found: Option<Version>) -> Result<Option<Entry>, Error> {
        let Some(Version { pointer, value: Some(mut value) }) = found else { return Ok(None) };
        if !self.unwrap_if_alive(table, key, pointer, &mut value)? {
            return Ok(None);
        }
        Ok(Some(Entry { key: key.to_vec(), value, version: Some(pointer) }))
    }

    /// Turns a stored value into the application's value. Returns false if the value has expired for this reader.
    #[inline(always)]
    pub(crate) fn unwrap_if_alive(
        &self,
        table: &Table,
        key: &[u8],
        version: WritePointer,
        stored: &mut Vec<u8>,
    ) -> Result<bool, Error> {
        if table.expires() || envelope::is_envelope(stored) {
            self.judge(table, key, version, stored)
        } else {
            Ok(true)
        }
    }

    /// Does the work of [`Reader::unwrap_if_alive`] for a value that may be able to expire.
    #[inline(never)]
    fn judge(&self, table: &Table, key: &[u8], version: WritePointer, stored: &mut Vec<u8>) -> Result<bool, Error> {
        let envelopes = self.source.envelopes();
        let is_in_envelope = envelopes != Envelopes::Ignored && envelope::is_envelope(stored);
        let deadline = if is_in_envelope { envelope::open(stored).deadline } else { None };
        if let Some(deadline) = table.deadline_of(version, deadline) {
            let has_expired_at = |time| deadline < time;
            if has_expired_at(self.snapshot.settled()) {
                return Ok(false);
            }
            if self.source.now()?.is_some_and(has_expired_at) {
                self.source.note_expired(table, key)?;
                return Ok(false);
            }
            self.source.note_alive(table, key, deadline)?;
        }
        if is_in_envelope && envelopes == Envelopes::Opened {
            stored.drain(..HEADER_BYTES);
        }
        Ok(true)
    }

    /// The application's value for a write in the reading transaction's own buffer. Such a value never expires for that
    /// transaction.
    #[inline]
    pub(crate) fn own_value(&self, buffered: &[u8]) -> Vec<u8> {
        match self.source.envelopes() {
            Envelopes::Opened => envelope::open(buffered).value.to_vec(),
            Envelopes::Ignored | Envelopes::Kept => buffered.to_vec(),
        }
    }
}
