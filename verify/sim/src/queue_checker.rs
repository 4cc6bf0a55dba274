//! Checks queued begins after each turn of a server, by their traffic and by the status of their transactions.
//!
//! Times are the server's own, so pauses and drifting clocks need no allowance. An event is only known to lie between the
//! ends of two turns, and each check takes the end that is in the server's favour.

use std::collections::BTreeMap;
use std::time::Duration;

use rustc_hash::FxHashMap;
use seriatim_core::{ChangeId, CommitNumber, Snapshot, Status, WritePointer};
use seriatim_net::{Clock, Pipeline};
use seriatim_wal::Storage;
use seriatim_wire::Queue;

use crate::injected_bugs::SimHooks;
use crate::invariants;
use crate::network::SimNetwork;
use crate::probes::{ExtraProbe, Probes};
use crate::reply_monitor::QueueTraffic;
use crate::violation::{CheckResult, ensure};

/// The lease that the protocol promises.
const LEASE: Duration = Duration::from_millis(250);
/// The shortest waiting time of a begin with priority.
const PRIORITY_WAIT_MS_MIN: u32 = 10;

/// The checker of one machine.
#[derive(Default)]
pub(crate) struct QueueChecker {
    /// In the order in which they were read.
    waiters: Vec<Waiter>,
    queues: BTreeMap<ChangeId, Served>,
    /// The commit that a transaction's snapshot must include, until its client has the reply.
    must_see: FxHashMap<WritePointer, CommitNumber>,
    /// A begin of this run had a priority. It may overtake others and hold them up, so only waiting times are checked.
    has_priorities: bool,
    turn: u64,
    /// The times of the turn before and of this one.
    before: Duration,
    now: Duration,
}

/// A queued begin that has no reply yet.
#[derive(Debug)]
struct Waiter {
    connection: u64,
    request: u64,
    queue: Queue,
    read_in: u64,
    /// It is not overdue before this time.
    patient_until: Duration,
    /// The first turn after which it was in its queue, and that turn's time. Other requests may have delayed it.
    joined: Option<(u64, Duration)>,
    /// After the last turn, no transaction could hold the lease.
    was_due: bool,
}

/// The transactions that a queue has begun.
#[derive(Default)]
struct Served {
    /// Those that may hold the lease, each with its latest end. A waiter that was overdue may have begun without one.
    leases: Vec<(WritePointer, Duration)>,
    /// The last one that certainly had the lease.
    holder: Option<Holder>,
}

struct Holder {
    tx: WritePointer,
    /// The earliest end of its lease.
    until: Duration,
    /// Its commit waits for the disk, which prolongs the lease.
    is_deciding: bool,
}

impl Waiter {
    fn arrived_before(&self, other: &Waiter) -> bool {
        let is_earlier = match self.connection == other.connection {
            true => self.request < other.request,
            false => self.joined.is_some_and(|(turn, _)| turn < other.read_in),
        };
        self.queue.id == other.queue.id && is_earlier
    }
}

impl QueueChecker {
    /// Forgets the queues, as the server does at the end of a run.
    pub fn end_run(&mut self) {
        *self = QueueChecker { must_see: std::mem::take(&mut self.must_see), ..QueueChecker::default() };
    }

    /// Checks the snapshot that a client got with a transaction.
    pub fn check_snapshot(&mut self, tx: WritePointer, snapshot: &Snapshot) -> CheckResult {
        let Some(csn) = self.must_see.remove(&tx) else { return Ok(()) };
        ensure(csn <= snapshot.csn, invariants::QUEUE_SEES, || {
            format!("{tx} began on commit {}, but its predecessor is commit {csn}", snapshot.csn)
        })
    }

    pub fn check_turn<C: Clock, S: Storage>(
        &mut self,
        pipeline: &mut Pipeline<SimNetwork, C, S, SimHooks>,
        probes: &mut Probes,
    ) -> CheckResult {
        let (now, waiting) = pipeline.inspect_queues();
        (self.turn, self.before, self.now) = (self.turn + 1, self.now, now);
        let waiting: Vec<_> = waiting.iter().map(|(connection, request)| (connection.0, *request)).collect();
        waiting.iter().for_each(|(connection, request)| pipeline.network().excuse(*connection, *request));
        let mut begun = self.take_traffic(pipeline.network().take_queue_traffic());
        let status = |tx| pipeline.inspect_status(tx).0;
        // A transaction that was refused has given up its lease, even while its abort waits for the disk.
        let first_end = |tx| match pipeline.inspect_status(tx) {
            (Status::Deciding, ended @ (Status::Refused | Status::Invalid(_))) => ended,
            (status, _) => status,
        };
        // Pointers increase, so they give the order within a turn.
        begun.sort_by_key(|(tx, _)| std::cmp::Reverse(*tx));
        while let Some((tx, waiter)) = begun.pop() {
            if now < waiter.patient_until && !self.has_priorities {
                let mut others = self.waiters.iter().chain(begun.iter().map(|(_, other)| other));
                let passed = others.find(|other| other.arrived_before(&waiter));
                ensure(passed.is_none(), invariants::QUEUE_ORDER, || format!("{waiter:?} overtook {passed:?}"))?;
                self.pass_lease(tx, &waiter, first_end, probes)?;
            } else {
                probes.hit_extra(ExtraProbe::WaitedOut, waiter.joined.is_some() && !self.has_priorities);
            }
            self.queues.entry(waiter.queue.id).or_default().leases.push((tx, now + LEASE));
            self.waiters
                .iter_mut()
                .filter(|other| other.queue.id == waiter.queue.id)
                .for_each(|other| other.was_due = false);
        }
        for Served { leases, holder } in self.queues.values_mut() {
            leases.retain(|(tx, until)| match status(*tx) {
                Status::Open | Status::Recorded => now < *until,
                status => status == Status::Deciding,
            });
            if let Some(holder) = holder {
                holder.is_deciding =
                    (holder.is_deciding || now < holder.until) && status(holder.tx) == Status::Deciding;
            }
        }
        self.check_waiters(&waiting)
    }

    /// Returns the begins that got a transaction.
    fn take_traffic(&mut self, traffic: Vec<(u64, QueueTraffic)>) -> Vec<(WritePointer, Waiter)> {
        let mut begun = Vec::new();
        for (connection, traffic) in traffic {
            match traffic {
                QueueTraffic::Read(request, queue) => self.waiters.push(Waiter {
                    connection,
                    request,
                    queue,
                    read_in: self.turn,
                    patient_until: self.before + Duration::from_millis(queue.wait_ms.into()),
                    joined: None,
                    was_due: false,
                }),
                QueueTraffic::Answered(request, tx) => {
                    let is_it = |waiter: &mut Waiter| (waiter.connection, waiter.request) == (connection, request);
                    begun.extend(self.waiters.extract_if(.., is_it).filter_map(|waiter| Some((tx?, waiter))));
                }
                QueueTraffic::Priority => self.has_priorities = true,
                QueueTraffic::Ended => self.waiters.retain(|waiter| waiter.connection != connection),
            }
        }
        begun
    }

    /// A waiter that is not overdue may begin only after the lease of its predecessor.
    fn pass_lease(
        &mut self,
        tx: WritePointer,
        waiter: &Waiter,
        status: impl Fn(WritePointer) -> Status,
        probes: &mut Probes,
    ) -> CheckResult {
        let next = Holder { tx, until: self.before + LEASE, is_deciding: false };
        let Some(last) = self.queues.entry(waiter.queue.id).or_default().holder.replace(next) else { return Ok(()) };
        let (status, has_waited) = (status(last.tx), waiter.joined.is_some());
        let is_running = matches!(status, Status::Open | Status::Recorded | Status::Deciding);
        if self.now >= last.until && !last.is_deciding {
            probes.hit_extra(ExtraProbe::LeaseExpired, has_waited && is_running);
            return Ok(());
        }
        if let Status::Committed(csn) = status {
            probes.hit_extra(ExtraProbe::FollowedCommit, has_waited);
            self.must_see.insert(tx, csn);
        }
        // A batch that has just been recorded is open again, and its lease may be over.
        let may_be_over = status == Status::Recorded && self.now >= last.until;
        ensure(!is_running || may_be_over, invariants::QUEUE_ORDER, || {
            format!("{tx} began during the lease of {}, which is {status:?}", last.tx)
        })
    }

    fn check_waiters(&mut self, waiting: &[(u64, u64)]) -> CheckResult {
        for waiter in &mut self.waiters {
            if !waiting.contains(&(waiter.connection, waiter.request)) {
                ensure(waiter.joined.is_none(), invariants::QUEUE_ANSWERS, || {
                    format!("{waiter:?} left its queue without a reply")
                })?;
                continue;
            }
            let (_, joined_at) = *waiter.joined.get_or_insert((self.turn, self.now));
            let wait_ms = waiter.queue.wait_ms.max(if self.has_priorities { PRIORITY_WAIT_MS_MIN } else { 0 });
            let wait = Duration::from_millis(wait_ms.into());
            ensure(self.before <= joined_at + wait, invariants::QUEUE_PROMPT, || {
                format!("{waiter:?} has exceeded its waiting time at {:?}", self.now)
            })?;
            let is_due = self.queues.get(&waiter.queue.id).is_none_or(|served| served.leases.is_empty());
            ensure(!(is_due && waiter.was_due) || self.has_priorities, invariants::QUEUE_PROMPT, || {
                format!("{waiter:?} still waits at {:?}, a turn after the last lease ended", self.now)
            })?;
            waiter.was_due = is_due;
        }
        Ok(())
    }
}
