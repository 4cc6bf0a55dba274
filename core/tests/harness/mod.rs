//! The harness for unit tests, integration tests, loom models and benchmarks of `core`.
//!
//! It stands in for the log: events are encoded, decoded and applied as in a server, and count as durable at once. Users
//! outside this directory include the file with `#[path]`, which keeps it out of the shipped library.
#![allow(dead_code, reason = "each user needs only a part")]

use std::sync::Arc;

use seriatim_core::event::{Begin, Event, PointerContext};
use seriatim_core::*;

/// The sequencer time of tests and benchmarks, unless they choose another.
pub const NOW: SequencerTime = SequencerTime(100);

/// The publisher's side of a sequencer.
pub struct Harness {
    pub publisher: Publisher,
    pub published: Published,
    /// Number of transaction ends that were published.
    pub ends: usize,
    /// Kind and end offset of each record of the current group. Reused, as is `payload`, so benchmarks time no allocation.
    records: Vec<(u8, usize)>,
    payload: Vec<u8>,
}

/// A sequencer on an empty log, with the pointer window `[first, window_end)`.
pub fn harness(limits: Limits, first: u64, window_end: u64) -> (Arc<Sequencer>, Harness) {
    Harness::resume(limits, started(16, NOW, first, window_end), WritePointer(first))
}

/// The published state after the first start, with the pointer window `[first, window_end)`.
pub fn started(outcomes_max: usize, time: SequencerTime, first: u64, window_end: u64) -> Published {
    let mut published = Published::new(outcomes_max);
    start(&mut published, time, WritePointer(first), WritePointer(window_end));
    published
}

fn start(published: &mut Published, time: SequencerTime, first: WritePointer, window_end: WritePointer) {
    apply(published, Event::Start { boot: published.boot() + 1, first, time });
    apply(published, Event::Window { end: window_end });
}

/// Applies an event as if it were read from the log.
pub fn try_apply(published: &mut Published, event: Event) -> Result<Applied, ApplyError> {
    let mut bytes = Vec::new();
    event.encode(&mut PointerContext::default(), &mut bytes);
    published.apply(&Event::decode(event.kind() as u8, &bytes, &mut PointerContext::default()).expect("event decodes"))
}

/// As [`try_apply`], for an event that must be accepted.
#[track_caller]
pub fn apply(published: &mut Published, event: Event) -> Applied {
    try_apply(published, event).expect("event was rejected")
}

/// The record of `count` SHORT transactions that begin on the empty snapshot.
pub fn begin_record(first: u64, count: u32) -> Begin {
    Begin {
        first: WritePointer(first),
        count,
        kind: Kind::Short,
        deferred: false,
        detached: false,
        deadline: SequencerTime(30_000),
        snapshot: CommitNumber(0),
        settled: WritePointer(0),
    }
}

/// An open SHORT transaction on the empty snapshot.
pub fn open_transaction(tx: u64, deadline: u64) -> OpenTransaction {
    OpenTransaction {
        tx: WritePointer(tx),
        kind: Kind::Short,
        deferred: false,
        detached: false,
        refused: false,
        checkpoints: 0,
        deadline: SequencerTime(deadline),
        snapshot: CommitNumber(0),
        settled: WritePointer(0),
    }
}

impl Harness {
    /// Starts a sequencer from a published state, with an empty conflict index.
    pub fn resume(limits: Limits, mut published: Published, next: WritePointer) -> (Arc<Sequencer>, Harness) {
        let from = Resume {
            next,
            window_end: published.window_end(),
            csn: published.csn(),
            index_floor: published.csn(),
            snapshot: published.next_snapshot(),
            open: published.open().copied().collect(),
            batches: published.batches_after(WritePointer(0)).map(|(tx, batch)| (tx, batch.batch.clone())).collect(),
        };
        let (sequencer, mut publisher) = resume(limits, from);
        if !published.feeds().is_empty() {
            publisher.resume_feeds(&published);
        }
        (sequencer, Harness { publisher, published, ends: 0, records: Vec::new(), payload: Vec::new() })
    }

    /// The sequencer after a crash that loses all unpublished events, with a window of `window` pointers.
    pub fn restart(&self, now: SequencerTime, window: u64) -> (Arc<Sequencer>, Harness) {
        let (mut published, first) = (self.published.clone(), self.published.first_free());
        start(&mut published, now, first, WritePointer(first.0 + window));
        Harness::resume(self.publisher.sequencer().limits().clone(), published, first)
    }

    /// Applies an event that bypasses the ring.
    pub fn apply(&mut self, event: Event) {
        self.ends += update_decided(&mut self.publisher, apply(&mut self.published, event));
    }

    /// Empties at most `max` slots of the ring, passes each to `visit`, and applies their events as one group.
    pub fn apply_group(&mut self, max: usize, visit: impl FnMut(Ticket, &Decided)) {
        self.try_apply_group(max, visit).expect("event was rejected");
    }

    /// The same for events that replay may reject.
    pub fn try_apply_group(&mut self, max: usize, mut visit: impl FnMut(Ticket, &Decided)) -> Result<(), String> {
        let Harness { publisher, published, ends, records, payload } = self;
        records.clear();
        payload.clear();
        let mut context = PointerContext::default();
        publisher.drain_decided(max, |ticket, decided| {
            match &decided {
                Decided::One(event) => {
                    event.encode(&mut context, payload);
                    records.push((event.kind() as u8, payload.len()));
                }
                Decided::Bulk(bulk) => {
                    if let Some(record) = bulk.feed_record() {
                        payload.extend_from_slice(&record.payload);
                        records.push((record.kind, payload.len()));
                    }
                    for (tx, stored) in bulk.iter() {
                        context.put_end(payload, tx, stored);
                        records.push((bulk.kind() as u8, payload.len()));
                    }
                }
            }
            visit(ticket, &decided);
        });
        let mut start = 0;
        let records = records.iter().map(|(kind, end)| (*kind, &payload[std::mem::replace(&mut start, *end)..*end]));
        let applied = published.apply_records::<Box<dyn std::error::Error>>(records, &mut |effect| match effect {
            Effect::Ended(pointers) => {
                *ends += (pointers.end - pointers.start) as usize;
                publisher.forget_range(pointers);
            }
            Effect::Applied(applied) => *ends += update_decided(publisher, applied),
        });
        applied.map_err(|error| format!("{error:?}"))?;
        publisher.free_feed_space(published, publisher.drained_to());
        Ok(())
    }

    /// Makes the applied events visible to new transactions.
    pub fn publish_snapshot(&mut self) {
        self.publisher.publish(self.published.next_snapshot());
    }

    /// Publishes at most `max` events and returns them.
    pub fn publish_some(&mut self, max: usize) -> Vec<(Ticket, Event)> {
        let mut events = Vec::new();
        self.apply_group(max, |ticket, decided| decided.clone().for_each(|event| events.push((ticket, event))));
        if !events.is_empty() {
            self.publish_snapshot();
        }
        events
    }

    /// Publishes all events in the ring and returns them.
    pub fn publish(&mut self) -> Vec<(Ticket, Event)> {
        self.publish_some(usize::MAX)
    }

    /// Advances the pointer counter to the clock and applies the tick.
    pub fn tick(&mut self, now_ms: u64) {
        if let Some(tick) = self.publisher.tick(now_ms) {
            self.apply(tick);
        }
    }
}

/// Updates the decided state for a published event. Returns the number of transaction ends, 0 or 1.
#[inline]
fn update_decided(publisher: &mut Publisher, applied: Applied) -> usize {
    match applied {
        Applied::Recorded(tx) | Applied::Ended { tx, .. } => publisher.forget(tx),
        Applied::Window(end) => publisher.set_window_end(end),
        Applied::Nothing | Applied::Reset(_) => {}
    }
    usize::from(matches!(applied, Applied::Ended { .. }))
}

/// Begins one SHORT transaction.
pub fn begin(sequencer: &Sequencer) -> Begun {
    sequencer.begin(NOW, &BeginOptions::default(), 1, 0).expect("no limit is reached")
}

/// A change set with these IDs.
pub fn change_set(writes: &[u64], reads: &[u64], marks: &[u64]) -> ChangeSet {
    let [writes, reads, marks] = [writes, reads, marks].map(|ids| ids.iter().copied().map(ChangeId).collect());
    ChangeSet { writes, reads, marks }
}

/// A change set of writes.
pub fn writes(ids: &[u64]) -> ChangeSet {
    change_set(ids, &[], &[])
}

/// Commits a change set of writes.
pub fn commit(sequencer: &Sequencer, tx: WritePointer, ids: &[u64]) -> Decision {
    sequencer.commit(NOW, tx, &writes(ids), &mut Scratch::new())
}

/// Overhead of a checked change set, in IDs; see [`Limits::pending_ids_max`].
pub const SET_COST: usize = 36;

/// Checks a change set of writes, which must pass, and returns whether the sequencer kept it.
pub fn check_keeps(sequencer: &Sequencer, tx: WritePointer, ids: &[u64]) -> bool {
    match sequencer.can_commit(NOW, tx, &writes(ids), &mut Scratch::new()) {
        Advice::Passes { digest } => sequencer.checked_changes(tx, digest).is_some(),
        other => panic!("check of {tx} failed: {other:?}"),
    }
}

/// A seeded random number generator.
pub struct Random(fastrand::Rng);

impl Random {
    pub fn new(seed: u64) -> Random {
        Random(fastrand::Rng::with_seed(seed))
    }

    /// A number below `bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.u64(..bound)
    }

    /// True with probability `1 / times`.
    pub fn one_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }
}
