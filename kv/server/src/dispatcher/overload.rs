//! Makes transactions wait before they have a snapshot, while the server has more than it can do.
//!
//! A begin is cheaper than a commit. A saturated server that began every transaction would only lengthen its queue of commits,
//! whose snapshots grow old there, so that more of them conflict. So while the lanes have a backlog, the begins of busy
//! connections wait here. The connections then take turns, and a begin beyond the bounds is told to come again.
//!
//! A sequencer has no queue in which it could count its backlog, and uses credit instead (`net/src/request_handler/overload.rs`).

use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use seriatim_net::ConnectionId;
use seriatim_net::port::Port;
use seriatim_wire::tables::Failure;

use super::{Dispatcher, PENDING_MAX};
use crate::failure::again;
use crate::job::{Job, Request, Work};
use crate::lanes::Lane;

/// Begins wait while this many requests wait for a thread: two full batches.
const BACKLOG_MAX: usize = 512;
/// Whatever the backlog, a connection may have this many unanswered requests besides its waiting begins.
const LIGHT_PENDING: usize = 16;
/// The wait of the next begin from which the server counts as overloaded.
const OVERLOADED_AFTER: Duration = Duration::from_millis(50);
/// The wait of a connection's oldest begin from which its further begins are refused.
const WAIT_MAX: Duration = Duration::from_millis(200);
/// A begin that has waited this long is refused itself.
const REFUSED_AFTER: Duration = Duration::from_secs(2);
/// The most waiting begins of a connection. The rest of its limit stays for the requests of its open transactions.
const CONNECTION_WAITING_MAX: usize = PENDING_MAX / 2;
const SATURATED: &str = "the table server is saturated";

/// The begins that wait for the backlog to shrink.
#[derive(Default)]
pub(super) struct WaitingBegins<'h> {
    by_connection: FxHashMap<ConnectionId, VecDeque<Box<Job<'h>>>>,
    /// Those connections, the next one first.
    order: VecDeque<ConnectionId>,
}

impl<'h> WaitingBegins<'h> {
    fn push(&mut self, job: Box<Job<'h>>) {
        let connection = job.request.connection;
        let begins = self.by_connection.entry(connection).or_insert_with(|| {
            self.order.push_back(connection);
            VecDeque::new()
        });
        begins.push_back(job);
    }

    fn pop(&mut self) -> Option<Box<Job<'h>>> {
        let connection = self.order.pop_front()?;
        let Entry::Occupied(mut begins) = self.by_connection.entry(connection) else {
            unreachable!("a connection in the order has begins")
        };
        let job = begins.get_mut().pop_front();
        if begins.get().is_empty() {
            _ = begins.remove()
        } else {
            self.order.push_back(connection)
        }
        job
    }

    /// Removes the first `count` begins of each connection.
    #[expect(clippy::vec_box, reason = "the jobs stay in their boxes")]
    fn take_from_each(&mut self, count: impl Fn(ConnectionId, &VecDeque<Box<Job<'h>>>) -> usize) -> Vec<Box<Job<'h>>> {
        let mut taken = Vec::new();
        self.by_connection.retain(|connection, begins| {
            taken.extend(begins.drain(..count(*connection, begins)));
            !begins.is_empty()
        });
        self.order.retain(|connection| self.by_connection.contains_key(connection));
        taken
    }
}

impl<'h> Dispatcher<'h> {
    /// Refuses a new transaction if its connection has too many waiting already, or has had one waiting for too long.
    pub(super) fn check_waiting_begins(&self, request: &Request<'_>) -> Result<(), Failure> {
        match self.waiting_begins.by_connection.get(&request.connection) {
            Some(begins) if begins.len() >= CONNECTION_WAITING_MAX => Err(again(SATURATED)),
            Some(begins) if request.arrived > begins[0].request.arrived + WAIT_MAX => Err(again(SATURATED)),
            _ => Ok(()),
        }
    }

    /// Queues a new request in its lane, or has it wait if it begins a transaction and the server is saturated.
    pub(super) fn push_new(&mut self, job: Box<Job<'h>>) {
        let Work { start, is_single, lane, .. } = &job.work;
        let may_wait = start.is_some() && !is_single && *lane == Lane::Begin;
        let waits = may_wait
            && self.pending > BACKLOG_MAX
            && self.clients[&job.request.connection].pending > LIGHT_PENDING
            && (!self.waiting_begins.order.is_empty() || self.lanes.backlog(job.request.arrived) >= BACKLOG_MAX);
        if waits { self.waiting_begins.push(job) } else { self.push(job) }
    }

    /// Whether more begins arrive than the server can take, and not only a burst of them.
    #[inline]
    pub fn is_overloaded(&self) -> bool {
        let WaitingBegins { by_connection, order } = &self.waiting_begins;
        order.front().is_some_and(|next| by_connection[next][0].request.arrived.elapsed() >= OVERLOADED_AFTER)
    }

    /// Moves waiting begins into their lane, as far as the backlog has shrunk.
    #[inline]
    pub(super) fn release_begins(&mut self, now: Instant) {
        if self.waiting_begins.order.is_empty() {
            return;
        }
        // Light connections alone may keep up the backlog, and must not starve a busier connection.
        let clients = &self.clients;
        let mut released = self.waiting_begins.take_from_each(|connection, begins| {
            let pending = clients.get(&connection).map_or(0, |client| client.pending.saturating_sub(begins.len()));
            LIGHT_PENDING.saturating_sub(pending).min(begins.len())
        });
        let room = BACKLOG_MAX.saturating_sub(self.lanes.backlog(now) + released.len());
        released.extend(std::iter::from_fn(|| self.waiting_begins.pop()).take(room));
        for job in released {
            self.counts.begin_wait.note(now.saturating_duration_since(job.request.arrived).as_micros() as u64);
            self.push(job);
        }
    }

    pub(super) fn refuse_overdue_begins(&mut self, now: Instant, port: &mut Port) {
        let is_overdue = |job: &Job<'_>| now >= job.request.arrived + REFUSED_AFTER;
        for mut job in self.waiting_begins.take_from_each(|_, begins| begins.partition_point(|job| is_overdue(job))) {
            self.counts.begin_wait.note(REFUSED_AFTER.as_micros() as u64);
            job.request.fail(again(SATURATED), &mut job.work.reply);
            self.reply(job, port);
        }
    }
}
