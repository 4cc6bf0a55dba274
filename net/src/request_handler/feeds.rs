//! Requests about feeds other than commits, and the follows that wait.
//!
//! A follow reads only the published state, so it waits in a list of its own and delays no other reply. The list is checked in
//! the turn that publishes. In a cluster, the leader is confirmed before the follow enters the list: a later page of the same
//! run only has more, and the end of the run drops the list.
//!
//! One entry can wake thousands of follows. So a page is built only while there is space for it: in its connection's output, in
//! the total of unread replies, and in the share of this pass. The others stay in the list, oldest first.
//!
//! A follow from before the tail stays in the list too, while a thread reads its page from the history and encodes the reply.

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use seriatim_core::Full;
use seriatim_core::feed::{FeedError, FeedLimit, FeedReply, FeedRequest, Follow};
use seriatim_engine::Now;
use seriatim_engine::driver::{GroupCommit, HistoryRead};
use seriatim_wal::Storage;
use seriatim_wire::feed::{self, FOLLOW_WAIT_MS_MAX, PAGE_BYTES_MAX};

use super::{Cost, Origin, PendingReply, RequestHandler};
use crate::transport::connection::{Connection, OUTPUT_BYTES_MAX};
use crate::transport::network::ConnectionId;
use crate::transport::table::ConnectionTable;

/// Follows that may wait on one connection, and in the server.
const CONNECTION_FOLLOWS_MAX: usize = 64;
const FOLLOWS_MAX: usize = 4096;
/// Bytes of pages after which the other clients get a turn: 4 MiB, about 2 ms.
const SHARE_BYTES: usize = 4 << 20;
/// Pages that are read from the history at once.
const READS_MAX: usize = 4;
/// The pause between two looks at them.
const READ_CHECK_EVERY: Duration = Duration::from_millis(1);

/// The follows that wait.
#[derive(Default)]
pub(super) struct Follows {
    waiting: Vec<Waiter>,
    /// The released tickets at the last pass. Nothing but time makes a follow due while they stay the same.
    checked_to: Option<u64>,
    /// The time of the next pass, at the latest.
    next_at: Option<Duration>,
    /// Bytes of the pages since the last pass began.
    sent_bytes: usize,
    /// Each read of the history holds a clone while it runs, also after its connection has ended.
    reads: Arc<()>,
}

struct Waiter {
    connection: ConnectionId,
    id: u64,
    follow: Follow,
    until: Duration,
    /// The thread that builds its reply from the history.
    reading: Option<JoinHandle<Vec<u8>>>,
}

impl Waiter {
    fn is_due<S: Storage>(&self, log: &GroupCommit<S>, now: Now) -> bool {
        self.until <= now.monotonic || log.is_follow_due(&self.follow)
    }

    /// Writes the reply, and returns its size. `None` while the reply waits for a read of the history.
    fn answer<S: Storage>(&mut self, log: &GroupCommit<S>, output: &mut Vec<u8>, reads: &Arc<()>) -> Option<usize> {
        let before = output.len();
        if self.reading.is_some() {
            let thread = self.reading.take_if(|thread| thread.is_finished())?;
            output.extend(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
            return Some(output.len() - before);
        }
        let reply = match log.follow_from_memory(&self.follow) {
            Ok(reply) => reply,
            Err(read) if !read.blocks() => read.run().map(FeedReply::Page),
            Err(_) if Arc::strong_count(reads) > READS_MAX => return None,
            Err(read) => match start_reading(read, self.id, Arc::clone(reads)) {
                Ok(thread) => {
                    self.reading = Some(thread);
                    return None;
                }
                Err(_) => Err(Full::EventRing.into()),
            },
        };
        feed::reply(output, self.id, &reply);
        Some(output.len() - before)
    }
}

fn start_reading(read: Box<HistoryRead>, id: u64, counted: Arc<()>) -> std::io::Result<JoinHandle<Vec<u8>>> {
    thread::Builder::new().name("history".to_owned()).spawn(move || {
        let mut reply = Vec::new();
        feed::reply(&mut reply, id, &read.run().map(FeedReply::Page));
        drop(counted);
        reply
    })
}

impl Follows {
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Drops the follows of a connection.
    pub fn cancel(&mut self, connection: &mut Connection) {
        if std::mem::take(&mut connection.follows) > 0 {
            connection.waiting -= self.waiting.extract_if(.., |waiter| waiter.connection == connection.id).count();
        }
    }

    fn start<S: Storage>(&mut self, log: &mut GroupCommit<S>, origin: Origin<'_>, follow: Follow, now: Now) {
        let Origin { connection, id, .. } = origin;
        let until = now.monotonic + Duration::from_millis(follow.wait_ms.min(FOLLOW_WAIT_MS_MAX).into());
        let follow = Follow { bytes_max: follow.bytes_max.min(PAGE_BYTES_MAX), ..follow };
        let mut waiter = Waiter { connection: connection.id, id, follow, until, reading: None };
        let counts = [(connection.follows, CONNECTION_FOLLOWS_MAX), (self.len(), FOLLOWS_MAX)];
        let reached = counts.into_iter().find(|(count, max)| count >= max).map(|(_, max)| max as u64);
        let is_due = waiter.is_due(log, now);
        if is_due
            && (self.sent_bytes < SHARE_BYTES || reached.is_some())
            && let Some(bytes) = waiter.answer(log, &mut connection.output, &self.reads)
        {
            self.sent_bytes += bytes;
        } else if let Some(max) = reached {
            let error = FeedError::OverLimit { what: FeedLimit::Follows, value: max + 1, max };
            feed::reply(&mut connection.output, id, &Err(error));
        } else {
            connection.waiting += 1;
            connection.follows += 1;
            self.check_at(if is_due { now.monotonic } else { until });
            self.waiting.push(waiter);
        }
    }

    fn check_at(&mut self, at: Duration) {
        self.next_at = Some(self.next_at.map_or(at, |earlier| earlier.min(at)));
    }

    fn pass<S: Storage>(&mut self, log: &mut GroupCommit<S>, all: &mut ConnectionTable, has_space: bool, now: Now) {
        (self.checked_to, self.next_at) = (Some(log.released_to()), None);
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.retain_mut(|waiter| {
            if !waiter.is_due(log, now) {
                self.check_at(waiter.until);
                return true;
            }
            let connection = all.get_mut(waiter.connection).expect("a connection cancels its follows when it ends");
            if !has_space || connection.unsent() > OUTPUT_BYTES_MAX {
                // The write that makes space is followed by another pass.
                self.checked_to = None;
                return true;
            }
            if self.sent_bytes >= SHARE_BYTES {
                self.check_at(now.monotonic);
                return true;
            }
            let Some(bytes) = waiter.answer(log, &mut connection.output, &self.reads) else {
                self.check_at(now.monotonic + READ_CHECK_EVERY);
                return true;
            };
            connection.waiting -= 1;
            connection.follows -= 1;
            self.sent_bytes += bytes;
            all.touch(waiter.connection);
            false
        });
        self.waiting = waiting;
    }
}

impl<S: Storage> RequestHandler<S> {
    pub(super) fn feed(&mut self, origin: Origin<'_>, request: FeedRequest, now: Now) {
        let bytes = match &request {
            FeedRequest::Follow(follow) => return self.run.follows.start(&mut self.group_commit, origin, *follow, now),
            FeedRequest::Stage { .. } if self.is_over_limit(0) => return origin.overloaded(Full::EventRing),
            FeedRequest::Stage { bytes, .. } => bytes.len(),
            _ => 0,
        };
        let id = origin.id;
        let due = self.group_commit.feed(request, now).map(|answer| {
            PendingReply::Later(Box::new(move |published, output| feed::reply(output, id, &answer.resolve(published))))
        });
        self.answer_with_cost(origin, due, Cost { bytes, received_at: None });
    }

    /// Answers the follows that are due. `has_space`: the unread replies of all connections are within their limit.
    #[inline]
    pub fn release_follows(&mut self, connections: &mut ConnectionTable, has_space: bool, now: Now) {
        let (follows, log) = (&mut self.run.follows, &mut self.group_commit);
        follows.sent_bytes = 0;
        let is_timed = follows.next_at.is_some_and(|at| at <= now.monotonic);
        if is_timed || (follows.len() > 0 && follows.checked_to != Some(log.released_to())) {
            follows.pass(log, connections, has_space, now);
        }
    }

    /// Time until [`Self::release_follows`] is due without a publish.
    pub fn follows_due_in(&self, now: Duration) -> Option<Duration> {
        self.run.follows.next_at.map(|at| at.saturating_sub(now))
    }
}
