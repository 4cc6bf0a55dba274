//! Makes work wait before it has a snapshot, while the server has more than it can do.
//!
//! A begin is cheap, but its commit is not. A saturated server that answered every begin would only lengthen the queue of
//! commits, whose snapshots grow old there, so that more of them conflict. So once requests have waited long for their thread,
//! which is then *late*, each begin needs *credit*:
//!
//! | event | credit |
//! |---|---|
//! | a transaction begins | one less |
//! | a transaction ends | one more; less in a late turn, which shortens the queue of commits |
//! | the thread is idle | a little, and more the longer it has not been late |
//!
//! The number of open transactions is not limited: slow transactions leave the thread idle, and so earn credit for others.
//! Idle time earns little at first, because a client that cannot keep up leaves the thread idle too, and must not get more.
//! A begin without credit waits, and the connections that have begun least come first. Beyond the bounds below it is refused.
//! A connection may begin one single transaction in each turn without credit, so that no debt of others stops a lone caller.
//! That begin adds no debt either. Many lone callers would otherwise use up all that they earn, and starve the waiting begins.
//! Begins need no credit again once the thread has not been late for a second.
//!
//! The event loop and each worker have their own credit. A waiting begin has no pointer, and nothing is logged, as for a
//! chained begin (`begins.rs`).

use std::collections::VecDeque;
use std::time::Duration;

use rustc_hash::FxHashMap;

use seriatim_engine::Now;

use super::{Handler, WaitingBegin};
use crate::fair_queue::{FairQueue, Usage};
use crate::transport::connection::{Connection, Connections};
use crate::transport::network::ConnectionId;

/// A turn is late if it reads from a connection that has waited this long. Ordinary bursts stay below it.
const LATE_AFTER: Duration = Duration::from_millis(5);
/// The most credit that is saved up, and the most that light connections may owe.
const CREDIT_MAX: f64 = 4_096.0;
/// An end in a late turn loses the share of its credit that the wait is of this time, but at most half.
const NO_CREDIT_AT: Duration = Duration::from_millis(32);
/// The idle time that earns one credit, right after a late turn.
const IDLE_PER_CREDIT: Duration = Duration::from_micros(8);
/// Idle time earns twice as much after each such period without a late turn, up to this many times.
const DOUBLES_EVERY: Duration = Duration::from_millis(50);
const DOUBLINGS_MAX: u32 = 5;
/// A connection begins without credit as long as that takes it no further than this beyond its share.
const LIGHT_LEAD: u64 = 16;
/// How long begins need credit after a late turn.
const RATIONED_FOR: Duration = Duration::from_secs(1);
/// The wait of a connection's oldest begin from which its further begins are refused.
const WAIT_MAX: Duration = Duration::from_millis(200);
/// A begin that has waited this long is refused itself. Clients take a server that is silent for 5 s for dead.
const REFUSED_AFTER: Duration = Duration::from_secs(2);
/// The most begin requests that wait, of one connection. A reply that comes late is costly for both sides, because its snapshot
/// differs much from the base that the request has named. Thousands of such replies would prolong the overload.
const CONNECTION_WAITING_MAX: usize = 16;
/// The same for all connections together.
const WAITING_MAX: usize = 1 << 16;
/// The shortest sleep for credit.
const SLEEP_MIN: Duration = Duration::from_micros(100);

/// What a thread has seen since its last turn.
#[derive(Clone, Copy)]
struct Load {
    /// The transactions that it has ended.
    ended: u64,
    /// How long it has waited for work.
    idle: Duration,
    /// How long requests have waited for it.
    waited: Duration,
}

/// A begin, and when it began to wait.
pub(super) type Uncredited = (Duration, WaitingBegin);

/// Whether a begin goes on, waits for credit, or is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Begins,
    Waits,
    Refused,
}

/// The credit, and the begins that wait for it.
#[derive(Default)]
pub(crate) struct BeginQueue {
    /// The last late turn; `None` while begins need no credit.
    late_at: Option<Duration>,
    credit: f64,
    idle_per_credit: Duration,
    /// The waiting begins of each connection in `order`.
    waiting: FxHashMap<ConnectionId, VecDeque<Uncredited>>,
    order: FairQueue,
    len: usize,
    /// The last connection that has begun without credit in this turn. A turn decides the requests of a connection together.
    last_uncredited: Option<ConnectionId>,
    /// No waiting begin has waited for [`REFUSED_AFTER`] before this time.
    overdue_at: Duration,
    /// A begin is overdue and there is no credit, so all waiting begins are refused.
    refuses_all: bool,
}

impl BeginQueue {
    /// Whether begins need credit.
    #[inline]
    pub fn is_rationed(&self) -> bool {
        self.late_at.is_some()
    }

    /// The number of begin requests that wait.
    pub fn len(&self) -> usize {
        self.len
    }

    /// The number of those that a connection has.
    pub(super) fn len_of(&self, id: ConnectionId) -> usize {
        self.waiting.get(&id).map_or(0, VecDeque::len)
    }

    /// Removes the begins of the connections that move to another thread.
    pub(super) fn split_off(&mut self, moves: impl Fn(ConnectionId) -> bool) -> Vec<VecDeque<Uncredited>> {
        self.order.retain(|id| !moves(id));
        let moved: Vec<_> = self.waiting.extract_if(|id, _| moves(*id)).map(|(_, begins)| begins).collect();
        self.len -= moved.iter().map(VecDeque::len).sum::<usize>();
        moved
    }

    /// Takes over from [`Self::split_off`].
    pub(super) fn merge(&mut self, moved: Vec<VecDeque<Uncredited>>) {
        for begins in moved {
            let (since, WaitingBegin { connection, .. }) = begins[0];
            if !self.is_rationed() {
                (self.late_at, self.credit) = (Some(since), CREDIT_MAX);
            }
            self.overdue_at = self.overdue_at.min(since + REFUSED_AFTER);
            self.len += begins.len();
            self.order.push(connection, Usage::default());
            self.waiting.insert(connection, begins);
        }
    }

    fn observe(&mut self, load: Load, now: Duration) {
        if !self.is_rationed() {
            self.credit = CREDIT_MAX;
        }
        self.last_uncredited = None;
        let mut ended = load.ended as f64;
        if load.waited >= LATE_AFTER {
            self.late_at = Some(now);
            ended *= 1.0 - load.waited.div_duration_f64(NO_CREDIT_AT).min(0.5);
        }
        let calm = self.late_at.map_or(Duration::ZERO, |at| now.saturating_sub(at));
        self.idle_per_credit =
            IDLE_PER_CREDIT / (1 << (calm.div_duration_f64(DOUBLES_EVERY) as u32).min(DOUBLINGS_MAX));
        // One more in every turn keeps the queue moving, whatever else keeps the server busy.
        let earned = ended + load.idle.div_duration_f64(self.idle_per_credit) + 1.0;
        self.credit = (self.credit + earned).min(CREDIT_MAX);
        self.late_at.take_if(|_| calm >= RATIONED_FOR && self.len == 0);
    }

    /// Decides whether a begin goes on now, and keeps it if it waits.
    pub(super) fn offer(&mut self, connection: &mut Connection, begin: WaitingBegin, now: Duration) -> Verdict {
        let oldest = self.waiting.get(&connection.id).and_then(VecDeque::front).map(|(since, _)| *since);
        let is_light = self.order.lead(connection.begun) + u64::from(begin.count) <= LIGHT_LEAD;
        if self.credit > 0.0 && self.len == 0 {
            self.charge(connection, &begin);
            return Verdict::Begins;
        }
        let is_single_of_turn = begin.count == 1 && self.last_uncredited != Some(connection.id);
        if oldest.is_none() && (is_light || is_single_of_turn) {
            self.last_uncredited = Some(connection.id);
            // A connection that keeps beginning without credit soon stops being light.
            self.order.charge_contended(&mut connection.begun, begin.count.into());
            if !is_single_of_turn {
                self.credit = self.credit.min((self.credit - f64::from(begin.count)).max(-CREDIT_MAX));
            }
            return Verdict::Begins;
        }
        let is_full = self.len >= WAITING_MAX || self.len_of(connection.id) >= CONNECTION_WAITING_MAX;
        if is_full || oldest.is_some_and(|since| now.saturating_sub(since) > WAIT_MAX) {
            return Verdict::Refused;
        }
        if oldest.is_none() {
            self.order.push(connection.id, connection.begun);
        }
        self.waiting.entry(connection.id).or_default().push_back((now, begin));
        self.len += 1;
        connection.waiting += 1;
        Verdict::Waits
    }

    /// Removes the next begin if there is credit, or if it `needs_none`. Also returns its wait, and whether it goes on.
    pub(super) fn pop(
        &mut self,
        connections: &mut Connections,
        needs_none: bool,
        now: Duration,
    ) -> Option<(WaitingBegin, Duration, Verdict)> {
        self.refuses_all = self.len > 0 && (self.refuses_all || (self.credit <= 0.0 && self.has_overdue(now)));
        while self.credit > 0.0 || needs_none || self.refuses_all {
            let id = self.order.pop()?;
            let begins = self.waiting.get_mut(&id).expect("a connection in the order has begins");
            // The event loop closes a broken connection without waiting for its begins.
            let Some(connection) = connections.get_mut(&id) else {
                self.len -= begins.len();
                self.waiting.remove(&id);
                continue;
            };
            let (since, begin) = begins.pop_front().expect("a connection in the order has begins");
            let has_more = !begins.is_empty();
            self.len -= 1;
            connection.waiting -= 1;
            let waited = now.saturating_sub(since);
            let verdict = if waited < REFUSED_AFTER && !self.refuses_all { Verdict::Begins } else { Verdict::Refused };
            if verdict == Verdict::Begins {
                self.charge(connection, &begin);
            }
            match has_more {
                true => self.order.push(id, connection.begun),
                false => _ = self.waiting.remove(&id),
            }
            self.refuses_all &= self.len > 0;
            return Some((begin, waited, verdict));
        }
        None
    }

    fn has_overdue(&mut self, now: Duration) -> bool {
        if now >= self.overdue_at {
            let oldest = self.waiting.values().map(|begins| begins[0].0).min();
            self.overdue_at = oldest.unwrap_or(now) + REFUSED_AFTER;
        }
        now >= self.overdue_at
    }

    fn charge(&mut self, connection: &mut Connection, begin: &WaitingBegin) {
        self.order.charge(&mut connection.begun, begin.count.into());
        self.credit -= f64::from(begin.count);
    }

    /// The idle time after which a waiting begin has credit.
    pub fn due_in(&self) -> Option<Duration> {
        if self.len == 0 {
            return None;
        }
        // Credit comes faster as time passes.
        let sleep = (self.credit <= 0.0 && !self.refuses_all)
            .then(|| self.idle_per_credit.mul_f64(-self.credit).clamp(SLEEP_MIN, DOUBLES_EVERY));
        Some(sleep.unwrap_or_default())
    }
}

impl<L> Handler<L> {
    /// Updates the credit, once in a turn. The thread has been `idle` before the turn, and requests have `waited` for it.
    #[inline]
    pub fn note_load(&mut self, idle: Duration, waited: Duration, now: Now) {
        let ended = std::mem::take(&mut self.decider.ended);
        if waited >= LATE_AFTER || self.run.begin_queue.is_rationed() {
            self.run.begin_queue.observe(Load { ended, idle, waited }, now.monotonic);
        }
    }
}
