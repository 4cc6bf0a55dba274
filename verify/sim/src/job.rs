//! Randomly generated work: the keys, the kind of transaction or admin operation, and its intended outcome.

use std::sync::Arc;

use seriatim_core::{BeginOptions, ChangeId, ChangeSet, Kind, Snapshot, WritePointer};
use seriatim_wire::{ListKind, Queue, StoreRequest};

use crate::client::Call;
use crate::hot_keys::{HotKeyBug, draw_queue};
use crate::knobs::{JobKind, Knobs, pick};
use crate::recorder::Observed;
use crate::reference::{Reference, Write};
use crate::store::{ACCOUNTS, BATCHED, BULK, COUNTERS, KEYS, Key, LATE, PAIRS, REGISTERS, SKEWS, SPARE, STORES};
use crate::store::{ADDS, PLAIN, Version, change_id, range_id};

/// Number of extra change IDs in a wide change set.
const WIDE_IDS: u64 = 450;

/// One unit of work and its progress.
#[derive(Clone)]
pub(crate) struct Job {
    pub kind: JobKind,
    pub options: BeginOptions,
    /// The queue in which its begin waits.
    pub queue: Option<Queue>,
    pub is_serializable: bool,
    pub in_two_steps: bool,
    /// Commit as an atomic batch.
    pub is_batch: bool,
    /// The batch that the worker is applying.
    pub batch: Option<LeasedBatch>,
    /// The first commit request claims one checkpoint too many, which the server must detect.
    pub miscounts: bool,
    /// Pad the change set with `WIDE_IDS` change IDs.
    is_wide: bool,
    /// A serializable register job reads all registers as one range.
    reads_range: bool,
    pub ending: Ending,
    pub wanted_checkpoints: u32,
    /// The transaction to query, and whether to settle it.
    queries: Option<(WritePointer, bool)>,
    timestamps: u64,
    /// Number of transactions to begin in one request.
    begins: u32,
    fence_ms: u64,
    inspects: Inspection,
    pub label: Option<&'static str>,
    /// The keys to clean, the store to acknowledge for, and the action on the empty store.
    pub cleans: std::ops::Range<Key>,
    pub store_name: Option<&'static str>,
    spare: Spare,
    /// The clean bound.
    pub clean: WritePointer,
    pub stage: Stage,
    pub tx: Option<WritePointer>,
    /// The pointers of the transaction's checkpoints.
    pub checkpoints: Vec<WritePointer>,
    pub snapshot: Option<Arc<Snapshot>>,
    /// Expiry of a snapshot without a transaction.
    pub reads_to_us: u64,
    /// Deadline for writes. After it, the server may consider the transaction ended.
    pub writes_to_us: u64,
    /// The history row of a reader without a transaction.
    pub observed: Observed,
    pub reads: Vec<Key>,
    pub values: Vec<i64>,
    /// The adds that a read of the counter found in its first step.
    pub adds: Vec<Version>,
    pub writes: Vec<(Key, i64)>,
    pub written: Vec<Write>,
    pub changes: ChangeSet,
    /// A commit was sent and its reply was lost.
    pub in_doubt: bool,
    /// This job is the final read, after all other work.
    pub is_final: bool,
}

/// The writes of an atomic batch, as held by an applier.
#[derive(Clone, Debug)]
pub(crate) struct LeasedBatch {
    pub tx: WritePointer,
    pub writes: Vec<Write>,
    pub parts: u64,
    /// End of the lease. The applier writes nothing after it.
    pub until_us: u64,
}

/// The intended end of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    Commit,
    Abort,
    Invalidate,
    /// The worker leaves the transaction open.
    Abandon,
}

/// The subject of an operator's query.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Inspection {
    Counters,
    Open,
    Invalid,
}

/// An operator's action on the empty store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Spare {
    Register,
    Acknowledge,
    Remove,
}

/// The step at which a worker resumes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// Read the key at this index, or finish reading.
    Read(usize),
    /// Write the key at this index, or finish writing.
    Write(usize),
    /// Clean the store from this key on, or finish cleaning.
    Clean(Key),
    /// Apply an atomic batch.
    Apply,
    /// Retry a call.
    Again(Call),
}

impl Job {
    pub fn draw(rng: &mut fastrand::Rng, knobs: &Knobs, reference: &Reference) -> Job {
        let kind = pick(rng, &knobs.jobs);
        let mut job = Job::new(kind);
        match kind {
            JobKind::Transfer => {
                let from = rng.usize(ACCOUNTS);
                let to = ACCOUNTS.start + (from + rng.usize(1..ACCOUNTS.len())) % ACCOUNTS.len();
                job.reads = vec![from, to];
            }
            JobKind::Count => job.reads = vec![rng.usize(COUNTERS)],
            JobKind::Register => job.reads = (0..rng.usize(..3)).map(|_| rng.usize(REGISTERS)).collect(),
            JobKind::Pair => job.reads = some_pair(rng, PAIRS),
            JobKind::Skew => job.reads = some_pair(rng, SKEWS),
            JobKind::Late => job.reads = vec![rng.usize(LATE)],
            JobKind::Batch => job.reads = some_pair(rng, BATCHED),
            JobKind::Add | JobKind::Set if rng.u8(..4) > 0 => {}
            JobKind::Add | JobKind::Set | JobKind::Sum => job.reads = vec![ADDS, PLAIN],
            JobKind::Bulk | JobKind::Dump | JobKind::Reset | JobKind::Apply => {}
            JobKind::Clean => {
                let (name, keys) = STORES[rng.usize(..STORES.len())].clone();
                (job.store_name, job.cleans) = (Some(name), keys);
            }
            JobKind::Truncate => job.cleans = 0..KEYS,
            JobKind::Spare => {
                job.store_name = Some(SPARE);
                job.spare = [Spare::Register, Spare::Acknowledge, Spare::Acknowledge, Spare::Remove][rng.usize(..4)];
            }
            JobKind::Read => job.reads = ACCOUNTS.collect(),
            JobKind::Fence => job.fence_ms = rng.u64(1..2_000),
            JobKind::Inspect => {
                job.inspects = [Inspection::Counters, Inspection::Open, Inspection::Invalid][rng.usize(..3)];
            }
            JobKind::Timestamps => job.timestamps = rng.u64(1..20),
            JobKind::Query => {
                // Settling another client's transaction is allowed, and ends it.
                job.queries = Some((some_transaction(rng, reference), rng.u8(..5) == 0));
            }
        }
        job.is_batch = kind == JobKind::Batch && rng.u8(..4) > 0;
        job.options = BeginOptions {
            kind: if kind == JobKind::Bulk { Kind::Long } else { Kind::Short },
            timeout_ms: (rng.u8(..3) > 0).then(|| rng.u64(knobs.timeout_ms.0..=knobs.timeout_ms.1)),
            deferred: kind == JobKind::Late || job.is_batch,
            detached: rng.u8(..8) == 0,
        };
        job.is_serializable = kind == JobKind::Pair || (kind != JobKind::Skew && rng.u8(..4) == 0);
        job.label = rng.bool().then(|| kind.label());
        job.miscounts = rng.u8(..32) == 0;
        job.reads_range = rng.u8(..3) == 0;
        job.is_wide = rng.u8(..knobs.wide_one_in) == 0;
        job.in_two_steps = kind != JobKind::Bulk && !job.is_batch && rng.u8(..6) == 0;
        job.wanted_checkpoints = if !job.is_batch && rng.u8(..6) == 0 { rng.u32(1..3) } else { 0 };
        job.begins = if rng.u8(..12) == 0 { rng.u32(2..4) } else { 1 };
        job.ending = match rng.u8(..32) {
            0..2 => Ending::Abort,
            2 => Ending::Invalidate,
            3 => Ending::Abandon,
            _ => Ending::Commit,
        };
        if knobs.has_queues && job.first_call() == Call::Begin(1) && rng.u8(..3) == 0 {
            // A queue is only advice, so any job may wait in the counter's, which makes it long.
            let key = job.reads.last().copied().filter(|_| rng.bool()).unwrap_or(PLAIN);
            job.queue = Some(draw_queue(rng, key));
            // The checker takes the time of the reply for that of the begin, so it must not wait for the disk.
            let usual_ms = knobs.options.limits.short_timeout_ms;
            job.options.timeout_ms = Some(job.options.timeout_ms.map_or(usual_ms, |ms| ms.min(usual_ms)));
        }
        job
    }

    /// The job that checks the final state.
    pub fn final_read() -> Job {
        Job { reads: ACCOUNTS.collect(), is_final: true, ..Job::new(JobKind::Read) }
    }

    /// The job that applies leftover batches.
    pub fn last_batches() -> Job {
        Job::new(JobKind::Apply)
    }

    fn new(kind: JobKind) -> Job {
        Job {
            kind,
            options: BeginOptions::default(),
            queue: None,
            is_serializable: false,
            in_two_steps: false,
            is_batch: false,
            batch: None,
            miscounts: false,
            is_wide: false,
            reads_range: false,
            ending: Ending::Commit,
            wanted_checkpoints: 0,
            queries: None,
            timestamps: 1,
            begins: 1,
            fence_ms: 0,
            inspects: Inspection::Counters,
            label: None,
            cleans: 0..0,
            store_name: None,
            spare: Spare::Register,
            clean: WritePointer(0),
            stage: Stage::Read(0),
            tx: None,
            checkpoints: Vec::new(),
            snapshot: None,
            reads_to_us: 0,
            writes_to_us: 0,
            observed: Observed::default(),
            reads: Vec::new(),
            values: Vec::new(),
            adds: Vec::new(),
            writes: Vec::new(),
            written: Vec::new(),
            changes: ChangeSet::default(),
            in_doubt: false,
            is_final: false,
        }
    }

    /// True if the job maintains stores and runs no transaction.
    pub fn is_maintenance(&self) -> bool {
        matches!(self.kind, JobKind::Clean | JobKind::Truncate | JobKind::Spare)
    }

    pub fn first_call(&self) -> Call {
        match (self.kind, self.queries) {
            (JobKind::Read, _) => Call::Snapshot,
            (JobKind::Timestamps, _) => Call::Timestamps(self.timestamps),
            (_, Some((tx, true))) => Call::Settle(tx),
            (_, Some((tx, false))) => Call::Status(tx),
            (JobKind::Fence, _) => Call::Fence(self.fence_ms),
            (JobKind::Inspect, _) => match self.inspects {
                Inspection::Counters => Call::State,
                Inspection::Open => Call::List(ListKind::Open),
                Inspection::Invalid => Call::List(ListKind::Invalid),
            },
            (JobKind::Spare, _) if self.spare == Spare::Register => Call::Store(StoreRequest::Register { name: SPARE }),
            (JobKind::Spare, _) if self.spare == Spare::Remove => Call::Store(StoreRequest::Remove { name: SPARE }),
            (JobKind::Clean | JobKind::Truncate | JobKind::Spare, _) => {
                Call::Store(StoreRequest::Register { name: STORES[0].0 })
            }
            (JobKind::Dump, _) => Call::Image,
            (JobKind::Apply, _) => Call::Lease,
            (JobKind::Reset, _) => Call::Reset,
            _ => Call::Begin(self.begins),
        }
    }

    /// Chooses the writes from the values read.
    pub fn plan_writes(&mut self, rng: &mut fastrand::Rng) {
        let values = &self.values;
        self.writes = match self.kind {
            JobKind::Transfer => {
                let amount = rng.i64(1..20);
                vec![(self.reads[0], values[0] - amount), (self.reads[1], values[1] + amount)]
            }
            JobKind::Count | JobKind::Late => vec![(self.reads[0], values[0] + 1)],
            JobKind::Batch => self.reads.iter().zip(values).map(|(key, value)| (*key, value + 1)).collect(),
            JobKind::Register => some_of(rng, REGISTERS),
            JobKind::Bulk => some_of(rng, BULK),
            JobKind::Pair | JobKind::Skew => {
                let mine = rng.usize(..2);
                let value = if values[mine] > 0 && values[1 - mine] > 0 { 0 } else { 1 };
                vec![(self.reads[mine], value)]
            }
            JobKind::Add => vec![(ADDS, rng.i64(-1 << 20..1 << 20))],
            JobKind::Set => vec![(PLAIN, rng.i64(0..1 << 40))],
            JobKind::Read
            | JobKind::Sum
            | JobKind::Timestamps
            | JobKind::Query
            | JobKind::Fence
            | JobKind::Inspect
            | JobKind::Clean
            | JobKind::Truncate
            | JobKind::Spare
            | JobKind::Apply
            | JobKind::Dump
            | JobKind::Reset => Vec::new(),
        };
    }

    /// Builds the change set for the commit.
    pub fn gather_changes(&mut self) {
        if self.options.kind == Kind::Long {
            return;
        }
        if matches!(self.kind, JobKind::Add | JobKind::Set | JobKind::Sum) {
            return self.gather_counter_changes();
        }
        self.changes.writes = self.written.iter().map(|write| change_id(write.key)).collect();
        if self.is_serializable {
            self.changes.reads = self.reads.iter().map(|key| change_id(*key)).collect();
        }
        if self.kind == JobKind::Register {
            self.changes.marks.push(range_id());
            if self.is_serializable && self.reads_range {
                self.changes.reads.push(range_id());
            }
        } else if self.is_wide {
            // Unique change IDs, to fill groups, segments and buckets.
            let first = self.tx.map_or(0, |tx| tx.0 << 9);
            self.changes.marks.extend((0..WIDE_IDS).map(|index| ChangeId::of(&(first + index).to_le_bytes())));
        }
    }

    fn gather_counter_changes(&mut self) {
        let id = change_id(PLAIN);
        match self.kind {
            JobKind::Add if HotKeyBug::AddOverlooksWrite.is_injected() => self.changes.marks.push(id.adds()),
            JobKind::Add => self.changes.add(id),
            JobKind::Set => self.changes.writes.push(id),
            _ if self.is_serializable => self.changes.reads.push(id),
            _ => return,
        }
        if self.kind == JobKind::Set || !self.reads.is_empty() {
            self.changes.check_adds(id);
        }
    }
}

/// A random pair among these keys.
fn some_pair(rng: &mut fastrand::Rng, keys: std::ops::Range<Key>) -> Vec<Key> {
    let first = keys.start + 2 * rng.usize(..keys.len() / 2);
    vec![first, first + 1]
}

/// A random transaction: recent, of any age, or nonexistent.
fn some_transaction(rng: &mut fastrand::Rng, reference: &Reference) -> WritePointer {
    let (recent, all) = (&reference.recent, &reference.transactions);
    if rng.bool() {
        return recent.get(rng.usize(..recent.len().max(1))).copied().unwrap_or(WritePointer(1));
    }
    let (first, last) = (all.keys().next().map_or(1, |tx| tx.0), all.keys().next_back().map_or(1, |tx| tx.0));
    let from = WritePointer(rng.u64(first..=last));
    all.range(from..).next().map_or(from, |(tx, _)| *tx)
}

/// One to three distinct keys with random values.
fn some_of(rng: &mut fastrand::Rng, keys: std::ops::Range<Key>) -> Vec<(Key, i64)> {
    let first = rng.usize(keys.clone());
    let count = rng.usize(1..=3.min(keys.len()));
    (0..count).map(|index| (keys.start + (first - keys.start + index) % keys.len(), rng.i64(1..1 << 40))).collect()
}
