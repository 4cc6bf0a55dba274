//! Decides whether a value has expired for a reader.
//!
//! A value ends at its own deadline (`envelope.rs`), or when its table's time to live has passed since its
//! put, whichever is earlier. Times are write pointers, which follow the sequencer's clock and never go back. Each
//! reader of a database has one fixed time, that of its begin. So its reads are repeatable, and it sees all or
//! none of the values that one commit has written with one time to live.
//!
//! - A transaction's time is its write pointer. On a full disk, a table server's transaction has the [`machine_time`].
//! - A view has no pointer. It finds out its time when it first meets a value that can expire ([`ViewClock`]).
//! - A table server's single read leaves such a value to a transaction.
//!
//! A crash or a failover makes pointers skip ahead of the clock, so every such time is corrected by [`expiry_time`].
//!
//! No reader's time is below the settled pointer of its snapshot, and garbage collection goes by a bound that is at most
//! that pointer. So the stores remove only what every reader takes for expired. The merged view leaves out the values
//! that have expired at the settled pointer, and the reader then applies its own time.

use std::sync::OnceLock;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use seriatim_core::{BeginOptions, POINTERS_PER_MS, Snapshot, WritePointer};

use super::envelope::{self, HEADER_BYTES};
use super::row::{Table, pointers_in};
use super::{Entry, Reader, Source};
use crate::error::Error;
use crate::sequencer::{BeginFailure, Coordinator};
use crate::store::Version;

/// What a reader does with the envelopes in which values carry their deadlines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Envelopes {
    /// The reader returns each value as it is stored. A backup copies the envelopes.
    Ignored,
    /// The reader leaves out the values whose deadline has passed, and takes the others out of their envelopes.
    Opened,
    /// The reader leaves out the values whose deadline has passed, and its caller opens the other envelopes.
    Kept,
}

/// The longest interval that a crash leaves: 50 s, which is the longest window and the pause between its renewals. A restore
/// leaves at least a minute.
const CRASH_INTERVAL_MAX: u64 = 50_000 * POINTERS_PER_MS;
/// Pointers that wait for the clock advance only by their use, which in that time takes fewer than this many.
const USED_WHILE_WAITING_MAX: u64 = 20 * POINTERS_PER_MS;

/// The time that has certainly passed when the sequencer issues `pointer`, as far as `snapshot` shows.
///
/// After a crash or a failover, pointers go on from the end of the lost window, and wait there for the clock. Meanwhile the
/// present lies somewhere in the skipped interval, so values expire by the interval's start: late is safe, and early is not.
/// The result never decreases as `pointer` grows, and so orders readers as their pointers do.
#[inline]
pub fn expiry_time(snapshot: &Snapshot, pointer: WritePointer) -> WritePointer {
    let mut time = pointer.0;
    // A further crash during the wait skips on from there, so the intervals are followed backwards.
    for &(first, end) in snapshot.invalid.intervals.iter().rev() {
        // Before a restore, the stores may have removed values by any time in the interval, so that time must not go back.
        if time >= end.saturating_add(USED_WHILE_WAITING_MAX) || end - first > CRASH_INTERVAL_MAX {
            break;
        }
        time = time.min(first);
    }
    WritePointer(time)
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
        let opened = if is_in_envelope { envelope::open(stored) } else { envelope::open(&[]) };
        let start = WritePointer(version.0.saturating_add(opened.delay));
        if let Some(deadline) = table.deadline_of(start, opened.deadline) {
            let has_expired_at = |pointer| deadline < expiry_time(self.snapshot, pointer);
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use seriatim_core::InvalidSet;

    use super::*;

    #[test]
    fn time_stands_until_the_clock_has_passed_skipped_pointers() {
        let time_ms = |intervals_ms: &[(u64, u64)], pointer_ms| {
            let pointers = |(first, end): &(u64, u64)| (first * POINTERS_PER_MS, end * POINTERS_PER_MS);
            let invalid =
                InvalidSet { intervals: intervals_ms.iter().map(pointers).collect(), ..InvalidSet::default() };
            let snapshot = Snapshot { invalid: Arc::new(invalid), ..Snapshot::default() };
            expiry_time(&snapshot, WritePointer::at_ms(pointer_ms)).ms_since_epoch()
        };
        let pointers_ms = [500, 2_000, 3_001, 3_020, 5_001, 5_020];
        assert_eq!(pointers_ms.map(|ms| time_ms(&[(1_000, 3_000)], ms)), [500, 1_000, 1_000, 3_020, 5_001, 5_020]);
        let twice = [(1_000, 3_000), (3_001, 5_000)];
        assert_eq!(pointers_ms.map(|ms| time_ms(&twice, ms)), [500, 1_000, 1_000, 1_000, 1_000, 5_020]);
        assert_eq!(time_ms(&[(1_000, 900_000)], 900_000), 900_000, "a restore does not turn the time back");
    }
}
