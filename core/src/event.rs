//! Events: the logged state changes and their encoding.
//!
//! The event ring, the log and replay all have the same order. Each event is one log record: its [`EventKind`] is the
//! record's kind, and [`Event::encode`] writes the payload. The log interprets neither.
//!
//! Numbers are LEB128 varints. A pointer is a zigzag varint relative to the previous pointer in the same group
//! ([`PointerContext`]), since the events of a group are close in time. Change IDs are 8 bytes, little-endian.

use std::sync::Arc;

use crate::batch::Batch;
use crate::change_set::{ChangeId, ChangeIds};
pub use crate::encoding::{EventError, IdBytes, put_varint, take_varint};
use crate::encoding::{put_name, take_byte, take_name};
use crate::pointer::{CommitNumber, SequencerTime, WritePointer};
use crate::store::StoreName;
use crate::transaction::{InvalidCause, Kind};

/// The record kinds of log version 1. The numbers never change; 18 and 19 belong to
/// [`SliceRecord`](crate::SliceRecord), 20 to 28 to [`FeedRecord`](crate::FeedRecord), and 29 to 31 to
/// [`HistoryRecord`](crate::HistoryRecord).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[repr(u8)]
pub enum EventKind {
    /// Transactions began.
    Begin = 1,
    /// A transaction committed; its commit number is its place among the log's commits.
    Commit = 2,
    /// A commit was refused; the transaction may only abort or become invalid.
    Refused = 3,
    /// A transaction was rolled back.
    Aborted = 4,
    /// A transaction ended without a clean rollback.
    Invalidated = 5,
    /// Pointers that never became transactions: timestamps and unused blocks.
    Finished = 6,
    /// The pointer counter jumped to the clock.
    Tick = 7,
    /// The pointer window was extended.
    Window = 8,
    /// A transaction took a further write pointer.
    Checkpoint = 9,
    /// An invalid transaction was removed from the invalid set.
    Truncate = 10,
    /// All invalid transactions below a pointer were removed from the invalid set.
    TruncateBefore = 11,
    /// An operator dropped all open and invalid transactions.
    Reset = 12,
    /// A process began to serve.
    Start = 13,
    /// A process stopped cleanly, and every pointer it issued is accounted for.
    Stop = 14,
    /// A store registered to report its cleanup progress.
    StoreRegistered = 15,
    /// A store removed the versions of invalid transactions up to a pointer.
    StoreCleaned = 16,
    /// A store was unregistered.
    StoreRemoved = 17,
    /// A cluster member's local Raft state: term and vote.
    RaftVote = 32,
    /// An entry of the Raft log, which holds a group of events.
    RaftEntry = 33,
    /// A transaction was recorded with its writes: it will commit when they are applied.
    BatchRecorded = 48,
    /// Parts of a batch are applied, durably.
    BatchApplied = 49,
    /// A batch was quarantined or released from quarantine.
    BatchAside = 50,
}

/// One state change. `Ids` is [`ChangeIds`] in a new event and [`IdBytes`] in a decoded one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event<Ids = ChangeIds> {
    /// `count` transactions with consecutive pointers began on one snapshot.
    Begin(Begin),
    /// See [`EventKind::Commit`].
    Commit {
        /// The transaction.
        tx: WritePointer,
        /// Its writes and marks, which later commits are checked against.
        stored: Ids,
    },
    /// See [`EventKind::Refused`].
    Refused {
        /// The transaction.
        tx: WritePointer,
    },
    /// See [`EventKind::Aborted`].
    Aborted {
        /// The transaction; an open or refused one, or an invalid SHORT whose client did roll back.
        tx: WritePointer,
    },
    /// See [`EventKind::Invalidated`].
    Invalidated {
        /// The transaction.
        tx: WritePointer,
        /// The reason.
        cause: InvalidCause,
    },
    /// See [`EventKind::Finished`].
    Finished {
        /// The first pointer of the block.
        first: WritePointer,
        /// Number of pointers.
        count: u64,
    },
    /// See [`EventKind::Tick`]. Every pointer from the start of the range that `old_end` ends was issued; none
    /// between `old_end` and `new_start` ever will be.
    Tick {
        /// The pointer that would have come next.
        old_end: WritePointer,
        /// The pointer that comes next.
        new_start: WritePointer,
    },
    /// See [`EventKind::Window`].
    Window {
        /// The first pointer that may not be issued.
        end: WritePointer,
    },
    /// See [`EventKind::Checkpoint`].
    Checkpoint {
        /// The transaction.
        tx: WritePointer,
        /// Its new pointer.
        pointer: WritePointer,
    },
    /// See [`EventKind::Truncate`].
    Truncate {
        /// The transaction; nothing happens to one that a crash left unaccounted.
        tx: WritePointer,
    },
    /// See [`EventKind::TruncateBefore`].
    TruncateBefore {
        /// The first pointer that is kept.
        bound: WritePointer,
    },
    /// See [`EventKind::Reset`]. Transactions below `floor` are refused from here on.
    Reset {
        /// The pointer that would have come next.
        floor: WritePointer,
    },
    /// See [`EventKind::Start`]. Pointers that the previous process left unaccounted are excluded from here on.
    Start {
        /// ID of this run; snapshots are numbered within it.
        boot: u64,
        /// The first pointer this run may issue.
        first: WritePointer,
        /// Sequencer time at the start. Surviving transactions get at least 5 s from here.
        time: SequencerTime,
    },
    /// See [`EventKind::Stop`].
    Stop {
        /// The pointer that would have come next.
        next: WritePointer,
    },
    /// See [`EventKind::StoreRegistered`]. Registering again changes nothing.
    StoreRegistered {
        /// Its name.
        name: StoreName,
        /// Wall time, in ms since the Unix epoch.
        at_ms: u64,
    },
    /// See [`EventKind::StoreCleaned`]. Transactions that all stores have cleaned leave the invalid set.
    StoreCleaned {
        /// Its name.
        name: StoreName,
        /// The pointer; a lower one than before changes nothing.
        bound: WritePointer,
        /// Wall time, in ms since the Unix epoch.
        at_ms: u64,
    },
    /// See [`EventKind::StoreRemoved`].
    StoreRemoved {
        /// Its name.
        name: StoreName,
    },
    /// See [`EventKind::BatchRecorded`]. The batch ends with a commit, or becomes invalid if an operator discards it.
    BatchRecorded {
        /// The transaction.
        tx: WritePointer,
        /// The version of its writes: the transaction's own pointer, or one taken for this batch.
        version: WritePointer,
        /// Its writes.
        batch: Arc<Batch>,
    },
    /// See [`EventKind::BatchApplied`].
    BatchApplied {
        /// The transaction.
        tx: WritePointer,
        /// One bit for each part, the lowest for the first.
        parts: u64,
    },
    /// See [`EventKind::BatchAside`].
    BatchAside {
        /// The transaction.
        tx: WritePointer,
        /// True if the batch enters quarantine, false if it leaves.
        is_aside: bool,
    },
}

/// Transactions with consecutive pointers that began together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Begin {
    /// The first one's pointer.
    pub first: WritePointer,
    /// Number of transactions.
    pub count: u32,
    /// SHORT or LONG.
    pub kind: Kind,
    /// No write reaches a store before the commit is decided.
    pub deferred: bool,
    /// Stays open when its client disconnects.
    pub detached: bool,
    /// On sequencer time; [`SequencerTime::NEVER`] for a LONG without one.
    pub deadline: SequencerTime,
    /// Commit number of the snapshot they began on.
    pub snapshot: CommitNumber,
    /// Greatest version settled for that snapshot. The visibility bound may not pass it while they are open.
    pub settled: WritePointer,
}

impl<Ids> Event<Ids> {
    /// The record kind of this event.
    pub fn kind(&self) -> EventKind {
        match self {
            Event::Begin(_) => EventKind::Begin,
            Event::Commit { .. } => EventKind::Commit,
            Event::Refused { .. } => EventKind::Refused,
            Event::Aborted { .. } => EventKind::Aborted,
            Event::Invalidated { .. } => EventKind::Invalidated,
            Event::Finished { .. } => EventKind::Finished,
            Event::Tick { .. } => EventKind::Tick,
            Event::Window { .. } => EventKind::Window,
            Event::Checkpoint { .. } => EventKind::Checkpoint,
            Event::Truncate { .. } => EventKind::Truncate,
            Event::TruncateBefore { .. } => EventKind::TruncateBefore,
            Event::Reset { .. } => EventKind::Reset,
            Event::Start { .. } => EventKind::Start,
            Event::Stop { .. } => EventKind::Stop,
            Event::StoreRegistered { .. } => EventKind::StoreRegistered,
            Event::StoreCleaned { .. } => EventKind::StoreCleaned,
            Event::StoreRemoved { .. } => EventKind::StoreRemoved,
            Event::BatchRecorded { .. } => EventKind::BatchRecorded,
            Event::BatchApplied { .. } => EventKind::BatchApplied,
            Event::BatchAside { .. } => EventKind::BatchAside,
        }
    }
}

/// The base for delta-encoding the next pointer of a group. Each group starts with a fresh context.
#[derive(Clone, Copy, Debug, Default)]
pub struct PointerContext(u64);

impl PointerContext {
    #[inline]
    pub(crate) fn put(&mut self, out: &mut Vec<u8>, pointer: WritePointer) {
        let distance = pointer.0.wrapping_sub(self.0) as i64;
        put_varint(out, ((distance << 1) ^ (distance >> 63)) as u64);
        self.0 = pointer.0;
    }

    /// Appends the payload of a commit, or of an abort if there are no IDs.
    #[inline]
    pub fn put_end(&mut self, out: &mut Vec<u8>, tx: WritePointer, stored: &[ChangeId]) {
        self.put(out, tx);
        out.extend(stored.iter().flat_map(|id| id.0.to_le_bytes()));
    }

    /// The transaction of a well-formed commit or abort. Any other record leaves the context as it is.
    #[inline(always)]
    pub(crate) fn take_end(&mut self, kind: u8, mut payload: &[u8]) -> Option<u64> {
        let is_commit = kind == EventKind::Commit as u8;
        if !is_commit && kind != EventKind::Aborted as u8 {
            return None;
        }
        let tx = PointerContext(self.0).take(&mut payload).ok()?;
        let extra_bytes = if is_commit { payload.len() % size_of::<ChangeId>() } else { payload.len() };
        if extra_bytes > 0 {
            return None;
        }
        self.0 = tx.0;
        Some(tx.0)
    }

    #[inline(always)]
    pub(crate) fn take(&mut self, bytes: &mut &[u8]) -> Result<WritePointer, EventError> {
        let zigzag = take_varint(bytes)?;
        let distance = (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64);
        self.0 = self.0.wrapping_add(distance as u64);
        // Sums of pointers and counts stay within 64 bits from here on.
        if self.0 > WritePointer::MAX.0 { Err(EventError::OutOfRange) } else { Ok(WritePointer(self.0)) }
    }
}

/// Takes a pointer, or the end of a range of them, that is encoded without a context.
pub(crate) fn take_pointer(bytes: &mut &[u8]) -> Result<WritePointer, EventError> {
    let pointer = WritePointer(take_varint(bytes)?);
    if pointer > WritePointer::MAX { Err(EventError::OutOfRange) } else { Ok(pointer) }
}

const FLAG_LONG: u8 = 1;
const FLAG_DEFERRED: u8 = 2;
const FLAG_DETACHED: u8 = 4;
const FLAG_DEADLINE: u8 = 8;

impl Event<ChangeIds> {
    /// Appends the event's payload to `out`.
    pub fn encode(&self, context: &mut PointerContext, out: &mut Vec<u8>) {
        match self {
            Event::Begin(begin) => begin.encode(context, out),
            Event::Commit { tx, stored } => context.put_end(out, *tx, stored),
            Event::Refused { tx } | Event::Aborted { tx } | Event::Truncate { tx } => context.put(out, *tx),
            Event::Checkpoint { tx, pointer } => {
                context.put(out, *tx);
                context.put(out, *pointer);
            }
            Event::Invalidated { tx, cause } => {
                context.put(out, *tx);
                out.push(*cause as u8);
            }
            Event::Finished { first, count } => {
                context.put(out, *first);
                put_varint(out, *count);
            }
            Event::Tick { old_end, new_start } => {
                context.put(out, *old_end);
                context.put(out, *new_start);
            }
            Event::Window { end: pointer }
            | Event::TruncateBefore { bound: pointer }
            | Event::Reset { floor: pointer }
            | Event::Stop { next: pointer } => context.put(out, *pointer),
            Event::Start { boot, first, time } => {
                out.extend_from_slice(&boot.to_le_bytes());
                context.put(out, *first);
                put_varint(out, time.0);
            }
            Event::StoreRegistered { name, at_ms } => {
                put_name(out, name);
                put_varint(out, *at_ms);
            }
            Event::StoreCleaned { name, bound, at_ms } => {
                put_name(out, name);
                context.put(out, *bound);
                put_varint(out, *at_ms);
            }
            Event::StoreRemoved { name } => put_name(out, name),
            Event::BatchRecorded { tx, version, batch } => {
                context.put(out, *tx);
                context.put(out, *version);
                batch.encode(out);
            }
            Event::BatchApplied { tx, parts } => {
                context.put(out, *tx);
                put_varint(out, *parts);
            }
            Event::BatchAside { tx, is_aside } => {
                context.put(out, *tx);
                out.push(u8::from(*is_aside));
            }
        }
    }
}

impl Begin {
    fn encode(&self, context: &mut PointerContext, out: &mut Vec<u8>) {
        let has_deadline = self.deadline != SequencerTime::NEVER;
        let flags = [
            (self.kind == Kind::Long, FLAG_LONG),
            (self.deferred, FLAG_DEFERRED),
            (self.detached, FLAG_DETACHED),
            (has_deadline, FLAG_DEADLINE),
        ];
        out.push(flags.iter().filter(|(set, _)| *set).map(|(_, flag)| flag).sum());
        context.put(out, self.first);
        put_varint(out, u64::from(self.count));
        if has_deadline {
            put_varint(out, self.deadline.0);
        }
        put_varint(out, self.snapshot.0);
        // Settled versions lie below the pointer, so this distance is never negative.
        put_varint(out, self.first.0.wrapping_sub(self.settled.0));
        // The next event most likely refers to the last pointer of the block.
        context.0 = self.first.0.wrapping_add(u64::from(self.count)).wrapping_sub(1);
    }

    fn decode(context: &mut PointerContext, bytes: &mut &[u8]) -> Result<Begin, EventError> {
        let flags = take_byte(bytes)?;
        if flags & !(FLAG_LONG | FLAG_DEFERRED | FLAG_DETACHED | FLAG_DEADLINE) != 0 {
            return Err(EventError::UnknownFlags(flags));
        }
        let first = context.take(bytes)?;
        let count = u32::try_from(take_varint(bytes)?).map_err(|_| EventError::OutOfRange)?;
        let deadline =
            if flags & FLAG_DEADLINE != 0 { SequencerTime(take_varint(bytes)?) } else { SequencerTime::NEVER };
        let snapshot = CommitNumber(take_varint(bytes)?);
        let settled = WritePointer(first.0.checked_sub(take_varint(bytes)?).ok_or(EventError::OutOfRange)?);
        context.0 = first.0.wrapping_add(u64::from(count)).wrapping_sub(1);
        Ok(Begin {
            first,
            count,
            kind: if flags & FLAG_LONG != 0 { Kind::Long } else { Kind::Short },
            deferred: flags & FLAG_DEFERRED != 0,
            detached: flags & FLAG_DETACHED != 0,
            deadline,
            snapshot,
            settled,
        })
    }
}

impl<'a> Event<IdBytes<'a>> {
    /// Reads the payload of a record.
    ///
    /// # Errors
    /// If the kind is unknown, or the payload does not match it exactly. The log's checksum covers the bytes, so the
    /// cause is a newer writer or a bug, never a torn write.
    pub fn decode(
        kind: u8,
        mut bytes: &'a [u8],
        context: &mut PointerContext,
    ) -> Result<Event<IdBytes<'a>>, EventError> {
        let rest = &mut bytes;
        let event = match kind {
            1 => Event::Begin(Begin::decode(context, rest)?),
            2 => {
                let tx = context.take(rest)?;
                let (ids, tail) = rest.as_chunks::<8>();
                *rest = tail;
                Event::Commit { tx, stored: IdBytes::new(ids) }
            }
            3 => Event::Refused { tx: context.take(rest)? },
            4 => Event::Aborted { tx: context.take(rest)? },
            5 => {
                let tx = context.take(rest)?;
                let cause = InvalidCause::from_u8(take_byte(rest)?).ok_or(EventError::OutOfRange)?;
                Event::Invalidated { tx, cause }
            }
            6 => {
                let (first, count) = (context.take(rest)?, take_varint(rest)?);
                if count > WritePointer::MAX.0 - first.0 {
                    return Err(EventError::OutOfRange);
                }
                Event::Finished { first, count }
            }
            7 => Event::Tick { old_end: context.take(rest)?, new_start: context.take(rest)? },
            8 => Event::Window { end: context.take(rest)? },
            9 => {
                let (tx, pointer) = (context.take(rest)?, context.take(rest)?);
                if pointer <= tx {
                    return Err(EventError::OutOfRange);
                }
                Event::Checkpoint { tx, pointer }
            }
            10 => Event::Truncate { tx: context.take(rest)? },
            11 => Event::TruncateBefore { bound: context.take(rest)? },
            12 => Event::Reset { floor: context.take(rest)? },
            13 => {
                let boot = rest.split_first_chunk::<8>().ok_or(EventError::TooShort)?;
                *rest = boot.1;
                Event::Start {
                    boot: u64::from_le_bytes(*boot.0),
                    first: context.take(rest)?,
                    time: SequencerTime(take_varint(rest)?),
                }
            }
            14 => Event::Stop { next: context.take(rest)? },
            15 => Event::StoreRegistered { name: take_name(rest)?, at_ms: take_varint(rest)? },
            16 => {
                let (name, bound) = (take_name(rest)?, context.take(rest)?);
                Event::StoreCleaned { name, bound, at_ms: take_varint(rest)? }
            }
            17 => Event::StoreRemoved { name: take_name(rest)? },
            48 => {
                let (tx, version) = (context.take(rest)?, context.take(rest)?);
                if version < tx {
                    return Err(EventError::OutOfRange);
                }
                Event::BatchRecorded { tx, version, batch: Arc::new(Batch::decode(rest)?) }
            }
            49 => Event::BatchApplied { tx: context.take(rest)?, parts: take_varint(rest)? },
            50 => {
                let tx = context.take(rest)?;
                match take_byte(rest)? {
                    code @ 0..=1 => Event::BatchAside { tx, is_aside: code == 1 },
                    _ => return Err(EventError::OutOfRange),
                }
            }
            unknown => return Err(EventError::UnknownKind(unknown)),
        };
        if rest.is_empty() { Ok(event) } else { Err(EventError::TooLong) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::BatchPart;
    use crate::change_set::ChangeSet;

    fn examples() -> Vec<Event> {
        let wp = |n: u64| WritePointer(1_700_000_000_000 * 1_000_000 + n);
        let name = StoreName::new("orders").unwrap();
        let begin = Begin {
            first: wp(5),
            count: 64,
            kind: Kind::Short,
            deferred: true,
            detached: false,
            deadline: SequencerTime(30_123),
            snapshot: CommitNumber(1_000_000),
            settled: wp(3),
        };
        vec![
            Event::Window { end: wp(2_000_000_000) },
            Event::Start { boot: 0x0123_4567_89ab_cdef, first: wp(0), time: SequencerTime(77) },
            Event::Tick { old_end: wp(0), new_start: wp(5) },
            Event::Begin(begin),
            Event::Begin(Begin {
                first: wp(70),
                count: 1,
                kind: Kind::Long,
                deadline: SequencerTime::NEVER,
                detached: true,
                ..begin
            }),
            Event::Commit { tx: wp(68), stored: [ChangeId(1), ChangeId(u64::MAX), ChangeId(3), ChangeId(4)].into() },
            Event::Commit { tx: wp(5), stored: ChangeIds::new() },
            Event::Refused { tx: wp(6) },
            Event::Aborted { tx: wp(6) },
            Event::Invalidated { tx: wp(7), cause: InvalidCause::Expired },
            Event::Finished { first: wp(71), count: 1 << 20 },
            Event::Checkpoint { tx: wp(70), pointer: wp(90) },
            Event::Truncate { tx: wp(7) },
            Event::TruncateBefore { bound: wp(8) },
            Event::Reset { floor: wp(1 << 21) },
            Event::Stop { next: wp(1 << 21) },
            Event::StoreRegistered { name: name.clone(), at_ms: 1_700_000_000_000 },
            Event::StoreCleaned { name: name.clone(), bound: wp(6), at_ms: 1_700_000_000_001 },
            Event::StoreRemoved { name: name.clone() },
            Event::BatchRecorded { tx: wp(70), version: wp(91), batch: Arc::new(batch(name)) },
            Event::BatchApplied { tx: wp(70), parts: u64::MAX },
            Event::BatchAside { tx: wp(70), is_aside: true },
        ]
    }

    fn batch(store: StoreName) -> Batch {
        let changes = ChangeSet { writes: [ChangeId(1)].into(), reads: [ChangeId(2)].into(), marks: ChangeIds::new() };
        Batch {
            changes,
            parts: vec![BatchPart { store, writes: b"a = 1".as_slice().into() }],
            at_ms: 1_700_000_000_002,
        }
    }

    #[test]
    fn every_event_round_trips() {
        let (mut writing, mut reading) = (PointerContext::default(), PointerContext::default());
        for event in examples() {
            let mut bytes = Vec::new();
            event.encode(&mut writing, &mut bytes);
            let read = Event::decode(event.kind() as u8, &bytes, &mut reading).unwrap();
            // The two have different types, because a decoded commit borrows its IDs.
            match read {
                Event::Commit { tx, stored } => {
                    assert_eq!(Event::Commit { tx, stored: stored.iter().collect() }, event)
                }
                other => assert_eq!(format!("{other:?}"), format!("{event:?}")),
            }
        }
    }

    #[test]
    fn four_writes_cost_at_most_48_log_bytes() {
        let mut context = PointerContext::default();
        let mut bytes = Vec::new();
        examples()[3].encode(&mut context, &mut bytes);
        let begin = bytes.len() + 2;
        bytes.clear();
        examples()[5].encode(&mut context, &mut bytes);
        let commit = bytes.len() + 2;
        assert!(begin / 64 + commit <= 8 * 4 + 16, "begin of 64: {begin} bytes, commit: {commit} bytes");
    }

    #[test]
    fn truncated_extended_or_unknown_payload_is_rejected() {
        for event in examples() {
            let mut bytes = Vec::new();
            event.encode(&mut PointerContext::default(), &mut bytes);
            let kind = event.kind() as u8;
            for cut in 0..bytes.len() {
                let cut = Event::decode(kind, &bytes[..cut], &mut PointerContext::default());
                assert!(cut.is_err() || matches!(cut, Ok(Event::Commit { .. })), "{event:?}");
            }
            bytes.push(0);
            assert!(Event::decode(kind, &bytes, &mut PointerContext::default()).is_err(), "{event:?}");
        }
        assert_eq!(Event::decode(200, &[], &mut PointerContext::default()), Err(EventError::UnknownKind(200)));
    }
}
