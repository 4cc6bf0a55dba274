//! Randomly generated work: the keys, the kind of transaction or admin operation, and its intended outcome.

use std::sync::Arc;

use seriatim_core::{BeginOptions, ChangeId, ChangeSet, Kind, Priority, Snapshot, WritePointer};
use seriatim_wire::{ListKind, Queue, StoreRequest};

use crate::call::Call;
use crate::hot_keys::HotKeyBug;
use crate::knobs::{JobKind, Knobs};
use crate::recorder::Observed;
use crate::reference::Reference;
use crate::store::{ACCOUNTS, BATCHED, BULK, COUNTERS, KEYS, Key, LATE, PAIRS, REGISTERS, SKEWS, SPARE, STORES};
use crate::store::{ADDS, PLAIN, Version, Write, change_id, range_id};

/// Number of extra change IDs in a wide change set.
const WIDE_IDS: u64 = 450;

/// The jobs that a client runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Jobs of every kind.
    Writer,
    /// Mostly queries, so that it does not block on a leader that has lost its quorum.
    Reader,
    /// Changes of a cluster's members.
    Operator,
    /// Plain transactions after the faults, which show whether a cluster with a stalled disk serves.
    Prober,
    /// Plain transactions at the end of a run, until one with a pointer above this one has committed.
    Finisher(u64),
    /// No jobs of its own: the calls of a logged database's tasks.
    Db,
}

/// One unit of work and its progress.
pub(crate) struct Job {
    pub kind: JobKind,
    pub first_call: Call,
    pub options: BeginOptions,
    /// The queue in which its begin waits.
    pub queue: Option<Queue>,
    pub priority: Option<Priority>,
    /// Its reservation is certainly in force until this time.
    pub reserved_to_us: u64,
    pub label: Option<&'static str>,
    pub plan: Plan,
    pub stage: Stage,
    pub tx: Option<WritePointer>,
    /// The pointers of the transaction's checkpoints.
    pub checkpoints: Vec<WritePointer>,
    pub snapshot: Option<Arc<Snapshot>>,
    pub reading: Reading,
    /// Deadline for writes. After it, the server may consider the transaction ended.
    pub writes_to_us: u64,
    pub writes: Vec<(Key, i64)>,
    pub written: Vec<Write>,
    pub changes: ChangeSet,
    /// A commit was sent and its reply was lost.
    pub in_doubt: bool,
    /// The batch that the worker is applying.
    pub batch: Option<LeasedBatch>,
    pub cleaning: Cleaning,
}

/// How a transaction is to run and end.
#[derive(Default)]
pub(crate) struct Plan {
    pub is_serializable: bool,
    pub in_two_steps: bool,
    /// Commit as an atomic batch.
    pub is_batch: bool,
    /// The first commit request claims one checkpoint too many, which the server must detect.
    pub miscounts: bool,
    /// Pad the change set with `WIDE_IDS` change IDs.
    is_wide: bool,
    /// A serializable register job reads all registers as one range.
    reads_range: bool,
    pub ending: Ending,
    pub wanted_checkpoints: u32,
}

/// The keys that a job reads, and what it has found.
#[derive(Default)]
pub(crate) struct Reading {
    pub keys: Vec<Key>,
    pub values: Vec<i64>,
    /// The adds that a read of the counter found in its first step.
    pub adds: Vec<Version>,
    /// Expiry of a snapshot without a transaction.
    pub until_us: u64,
    /// The history row of a reader without a transaction.
    pub observed: Observed,
    /// This is the final read, after all other work.
    pub is_final: bool,
}

/// The keys to clean, the store to acknowledge for, and the clean bound.
#[derive(Default)]
pub(crate) struct Cleaning {
    pub keys: std::ops::Range<Key>,
    pub store_name: Option<&'static str>,
    pub bound: WritePointer,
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
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) enum Ending {
    #[default]
    Commit,
    Abort,
    Invalidate,
    /// The worker leaves the transaction open.
    Abandon,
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
    pub fn draw(kind: JobKind, rng: &mut fastrand::Rng, knobs: &Knobs, reference: &Reference) -> Job {
        let mut job = Job::new(kind, first_call(kind, rng, reference));
        job.reading.keys = keys_to_read(kind, rng);
        match kind {
            JobKind::Clean => {
                let (name, keys) = STORES[rng.usize(..STORES.len())].clone();
                (job.cleaning.store_name, job.cleaning.keys) = (Some(name), keys);
            }
            JobKind::Truncate => job.cleaning.keys = 0..KEYS,
            _ => {}
        }
        let (is_batch, work) = (kind == JobKind::Batch && rng.u8(..4) > 0, &knobs.work);
        job.options = BeginOptions {
            kind: if kind == JobKind::Bulk { Kind::Long } else { Kind::Short },
            timeout_ms: (rng.u8(..3) > 0).then(|| rng.u64(work.timeout_ms.0..=work.timeout_ms.1)),
            deferred: kind == JobKind::Late || is_batch,
            detached: rng.u8(..8) == 0,
        };
        job.label = rng.bool().then(|| kind.label());
        job.plan = Plan {
            is_serializable: kind == JobKind::Pair || (kind != JobKind::Skew && rng.u8(..4) == 0),
            in_two_steps: kind != JobKind::Bulk && !is_batch && rng.u8(..6) == 0,
            is_batch,
            miscounts: rng.u8(..32) == 0,
            // In slices, each ID takes a group.
            is_wide: !knobs.slices_commits && rng.u8(..work.wide_one_in) == 0,
            reads_range: rng.u8(..3) == 0,
            ending: match rng.u8(..32) {
                0..2 => Ending::Abort,
                2 => Ending::Invalidate,
                3 => Ending::Abandon,
                _ => Ending::Commit,
            },
            wanted_checkpoints: if !is_batch && rng.u8(..6) == 0 { rng.u32(1..3) } else { 0 },
        };
        if work.has_queues && job.first_call == Call::Begin(1) && rng.u8(..3) == 0 {
            // A queue is only advice, so any job may wait in the counter's, which makes it long.
            let key = job.reading.keys.last().copied().filter(|_| rng.bool()).unwrap_or(PLAIN);
            job.queue = Some(draw_queue(rng, key));
            if work.has_priorities && rng.bool() {
                let keys = job.reading.keys.iter().filter(|_| rng.u8(..4) > 0);
                let mut priority = Priority::new(change_id(key));
                priority.reserved = keys.map(|key| change_id(*key)).collect();
                priority.is_reader = rng.u8(..3) == 0;
                priority.reserved_reads = rng.usize(..=priority.reserved.len());
                (priority.age_ms, priority.lease_ms) = (rng.u32(..500), rng.u32(..600));
                job.priority = Some(priority);
                // Some have to queue again.
                job.queue.iter_mut().for_each(|queue| queue.wait_ms >>= rng.u32(..8));
            }
            // The checker takes the time of the reply for that of the begin, so it must not wait for the disk.
            let usual_ms = knobs.options.limits.short_timeout_ms;
            job.options.timeout_ms = Some(job.options.timeout_ms.map_or(usual_ms, |ms| ms.min(usual_ms)));
        }
        job
    }

    /// The job that checks the final state.
    pub fn final_read() -> Job {
        let reading = Reading { keys: ACCOUNTS.collect(), is_final: true, ..Reading::default() };
        Job { reading, ..Job::new(JobKind::Read, Call::Snapshot) }
    }

    /// A plain transaction with enough time to commit on slow disks.
    pub fn patient_write() -> Job {
        let options = BeginOptions { timeout_ms: Some(30_000), ..BeginOptions::default() };
        Job { options, ..Job::new(JobKind::Register, Call::Begin(1)) }
    }

    pub fn new(kind: JobKind, first_call: Call) -> Job {
        Job {
            kind,
            first_call,
            options: BeginOptions::default(),
            queue: None,
            priority: None,
            reserved_to_us: 0,
            label: None,
            plan: Plan::default(),
            stage: Stage::Read(0),
            tx: None,
            checkpoints: Vec::new(),
            snapshot: None,
            reading: Reading::default(),
            writes_to_us: 0,
            writes: Vec::new(),
            written: Vec::new(),
            changes: ChangeSet::default(),
            in_doubt: false,
            batch: None,
            cleaning: Cleaning::default(),
        }
    }

    /// True if the job maintains stores and runs no transaction.
    pub fn is_maintenance(&self) -> bool {
        matches!(self.kind, JobKind::Clean | JobKind::Truncate | JobKind::Spare)
    }

    /// Chooses the writes from the values read.
    pub fn plan_writes(&mut self, rng: &mut fastrand::Rng) {
        let Reading { keys, values, .. } = &self.reading;
        self.writes = match self.kind {
            JobKind::Transfer => {
                let amount = rng.i64(1..20);
                vec![(keys[0], values[0] - amount), (keys[1], values[1] + amount)]
            }
            JobKind::Count | JobKind::Late => vec![(keys[0], values[0] + 1)],
            JobKind::Batch => keys.iter().zip(values).map(|(key, value)| (*key, value + 1)).collect(),
            JobKind::Register => some_of(rng, REGISTERS),
            JobKind::Bulk => some_of(rng, BULK),
            JobKind::Pair | JobKind::Skew => {
                let mine = rng.usize(..2);
                let value = if values[mine] > 0 && values[1 - mine] > 0 { 0 } else { 1 };
                vec![(keys[mine], value)]
            }
            JobKind::Add => vec![(ADDS, rng.i64(-1 << 20..1 << 20))],
            JobKind::Set => vec![(PLAIN, rng.i64(0..1 << 40))],
            _ => Vec::new(),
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
        if self.plan.is_serializable {
            self.changes.reads = self.reading.keys.iter().map(|key| change_id(*key)).collect();
        }
        if self.kind == JobKind::Register {
            self.changes.marks.push(range_id());
            if self.plan.is_serializable && self.plan.reads_range {
                self.changes.reads.push(range_id());
            }
        } else if self.plan.is_wide {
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
            _ if self.plan.is_serializable => self.changes.reads.push(id),
            _ => return,
        }
        if self.kind == JobKind::Set || !self.reading.keys.is_empty() {
            self.changes.check_adds(id);
        }
    }
}

fn first_call(kind: JobKind, rng: &mut fastrand::Rng, reference: &Reference) -> Call {
    match kind {
        JobKind::Read => Call::Snapshot,
        JobKind::Timestamps => Call::Timestamps(rng.u64(1..20)),
        // Settling another client's transaction is allowed, and ends it.
        JobKind::Query if rng.u8(..5) == 0 => Call::Settle(some_transaction(rng, reference)),
        JobKind::Query => Call::Status(some_transaction(rng, reference)),
        JobKind::Fence => Call::Fence(rng.u64(1..2_000)),
        JobKind::Inspect => [Call::State, Call::List(ListKind::Open), Call::List(ListKind::Invalid)][rng.usize(..3)],
        JobKind::Spare if rng.u8(..4) == 0 => Call::Store(StoreRequest::Register { name: SPARE }),
        JobKind::Spare if rng.u8(..3) == 0 => Call::Store(StoreRequest::Remove { name: SPARE }),
        JobKind::Clean | JobKind::Truncate | JobKind::Spare => {
            Call::Store(StoreRequest::Register { name: STORES[0].0 })
        }
        JobKind::Dump => Call::Image,
        JobKind::Apply => Call::Lease,
        JobKind::Reset => Call::Reset,
        _ => Call::Begin(if rng.u8(..12) == 0 { rng.u32(2..4) } else { 1 }),
    }
}

fn keys_to_read(kind: JobKind, rng: &mut fastrand::Rng) -> Vec<Key> {
    match kind {
        JobKind::Transfer => {
            let from = rng.usize(ACCOUNTS);
            vec![from, ACCOUNTS.start + (from + rng.usize(1..ACCOUNTS.len())) % ACCOUNTS.len()]
        }
        JobKind::Count => vec![rng.usize(COUNTERS)],
        JobKind::Register => (0..rng.usize(..3)).map(|_| rng.usize(REGISTERS)).collect(),
        JobKind::Pair => some_pair(rng, PAIRS),
        JobKind::Skew => some_pair(rng, SKEWS),
        JobKind::Late => vec![rng.usize(LATE)],
        JobKind::Batch => some_pair(rng, BATCHED),
        JobKind::Add | JobKind::Set if rng.u8(..4) > 0 => Vec::new(),
        JobKind::Add | JobKind::Set | JobKind::Sum => vec![ADDS, PLAIN],
        JobKind::Read => ACCOUNTS.collect(),
        _ => Vec::new(),
    }
}

/// The queue of a key. The waiting time is often short, so that some waiters do not get their turn.
fn draw_queue(rng: &mut fastrand::Rng, key: Key) -> Queue {
    Queue { id: change_id(key), wait_ms: if rng.u8(..4) == 0 { rng.u32(..300) } else { rng.u32(300..=5_000) } }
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
