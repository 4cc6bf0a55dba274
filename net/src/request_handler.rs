//! The request handler: decides requests, and holds each reply until its decision is durable.
//!
//! Queries and ordinary begins are answered at once. Any other reply is held until the ticket that the engine's `decide`
//! names for it is published. Tickets mostly increase in the order of decisions, so the held replies form a queue; a
//! reply about an earlier event waits behind those queued before it.
//!
//! A *refused* commit is a logged, final decision, such as a conflict. A *denied* request changes nothing and is not logged.
//! The metrics count a commit that the sequencer denies among the refused ones.
//!
//! In a cluster, a request or its reply also waits until the leader is confirmed (`request_handler/confirmation.rs`).
//!
//! Workers have handlers too. They run the parts that need only a [`LogView`].

mod admin;
mod any_request;
mod begins;
mod commits;
mod confirmation;
mod feeds;
mod held;
mod images;
mod injected_bugs;
mod listing;
mod log_view;
mod origin;
mod orphans;
mod overload;
mod pending;
mod sliced;
mod turn;

pub(crate) use any_request::AnyRequest;
pub(crate) use confirmation::{Confirmation, NO_ROUND};
pub(crate) use held::Cost;
pub(crate) use log_view::LogView;
pub(crate) use origin::Origin;
pub(crate) use pending::PendingReply;
pub(crate) use sliced::Step;
pub(crate) use turn::{Senders, Taken, Turn};

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::{BeginOptions, CommitList, Full, Owner, SnapshotId, Ticket, WritePointer, Writer};
use seriatim_engine::driver::decide::{self, Answer, Due};
use seriatim_engine::driver::{GroupCommit, LEASE_MAX, Monitor, QueueCounts, Queues, SlowCommits};
use seriatim_engine::{Counts, Now};
use seriatim_wal::Storage;
use seriatim_wire::{
    Alarms, BatchRequest, Checkpoints, ErrorCode, ErrorReply, FLAG_CHAINED, Frame, HelloLimits, HelloReply, Op,
    Pointers, Queue, Request, State, reply,
};

use crate::monitoring::saturation::SaturationCounts;
use crate::transport::connection::Connection;
use crate::transport::network::ConnectionId;
use commits::Decider;
use held::{Held, HeldReply};
use listing::UnpublishedBegins;
use overload::{BeginQueue, Uncredited};

/// The event loop's handler.
pub(crate) type RequestHandler<S> = Handler<GroupCommit<S>>;

/// The stage between the connections and the group commit.
pub(crate) struct Handler<L> {
    pub group_commit: L,
    pub counts: Arc<Counts>,
    /// Begin requests answered in this turn.
    pub begins: u64,
    run: Run,
    pub confirmation: Confirmation,
    /// The limit for [`Self::waiting_bytes`].
    waiting_bytes_max: usize,
    pub decider: Decider,
    /// Working memory, reused across requests.
    commits: CommitList,
    pub lease_max: Duration,
    pub queue_counts: Arc<QueueCounts>,
    pub saturation: Arc<SaturationCounts>,
    slow_commits: SlowCommits,
    pub monitor: Monitor,
    /// Outlives a run, so that a reader can tell a new image from the one that it was reading.
    last_image: u64,
}

/// The requests under way. They end with their run.
#[derive(Default)]
struct Run {
    held: Held,
    begin_queue: BeginQueue,
    queues: Queues<WaitingBegin>,
    fences: Vec<admin::FenceWaiter>,
    follows: feeds::Follows,
    images: images::Images,
    sliced: sliced::Sliced,
    unpublished: UnpublishedBegins,
}

/// The request of a begin that is decided later.
#[derive(Clone, Copy)]
pub(crate) struct WaitingBegin {
    pub connection: ConnectionId,
    pub id: u64,
    options: BeginOptions,
    writer: Writer,
    count: u32,
    base: Option<SnapshotId>,
    owner: Owner,
}

/// What a handler owes to connections that move to another thread.
pub(crate) struct Replies {
    held: Held,
    uncredited: Vec<VecDeque<Uncredited>>,
    /// From a worker, all its unpublished begins: the search for orphans must find those of the connections.
    unpublished: UnpublishedBegins,
}

impl<L> Handler<L> {
    pub fn new(group_commit: L, counts: Arc<Counts>, waiting_bytes_max: usize) -> Handler<L> {
        Handler {
            group_commit,
            counts,
            begins: 0,
            run: Run::default(),
            confirmation: Confirmation::default(),
            waiting_bytes_max,
            decider: Decider::default(),
            commits: CommitList::default(),
            lease_max: LEASE_MAX,
            queue_counts: Arc::default(),
            saturation: Arc::default(),
            slow_commits: SlowCommits::default(),
            monitor: Monitor::default(),
            last_image: 0,
        }
    }

    /// The same handler with another log, and the log that it had. An embedded sequencer only lends its log.
    pub fn replace_log<M>(self, group_commit: M) -> (Handler<M>, L) {
        let handler = Handler {
            group_commit,
            counts: self.counts,
            begins: self.begins,
            run: self.run,
            confirmation: self.confirmation,
            waiting_bytes_max: self.waiting_bytes_max,
            decider: self.decider,
            commits: self.commits,
            lease_max: self.lease_max,
            queue_counts: self.queue_counts,
            saturation: self.saturation,
            slow_commits: self.slow_commits,
            monitor: self.monitor,
            last_image: self.last_image,
        };
        (handler, self.group_commit)
    }

    /// The begins that wait because the server is saturated.
    pub fn begin_queue(&self) -> &BeginQueue {
        &self.run.begin_queue
    }

    /// Whether any reply or chained begin waits for the log, or anything for a round.
    pub fn is_waiting(&self) -> bool {
        !self.run.held.is_empty() || self.confirmation.has_paused()
    }
}

impl<L: LogView> Handler<L> {
    /// Bytes of chained begins, and of the change IDs and writes in commits whose replies are held.
    pub fn waiting_bytes(&self) -> usize {
        self.run.held.bytes()
    }

    /// Whether the waiting bytes and this many others exceed the limit.
    pub fn is_over_limit(&self, other_bytes: usize) -> bool {
        self.waiting_bytes() + other_bytes > self.waiting_bytes_max
    }

    /// The ticket of the last held reply.
    pub fn last_awaited(&self) -> Option<Ticket> {
        self.run.held.last_ticket()
    }

    /// Writes a reply now, or holds it until it is due.
    fn answer(&mut self, origin: Origin<'_>, due: Due<PendingReply>) {
        self.answer_with_cost(origin, due, Cost::default());
    }

    pub fn answer_with_cost(&mut self, origin: Origin<'_>, due: Due<PendingReply>, cost: Cost) {
        self.run.held.answer((&mut self.group_commit, &mut self.confirmation), origin, due, cost);
    }

    /// Calls `deliver` for each reply whose ticket is released, with its connection and a function that encodes it.
    pub fn release_held(&mut self, now: Now, deliver: &mut impl FnMut(ConnectionId, &mut dyn FnMut(&mut Vec<u8>))) {
        while let Some(HeldReply { connection, reply, cost, .. }) =
            self.run.held.next_reply(&self.group_commit, &self.confirmation)
        {
            if let Some(at) = cost.received_at {
                self.note_commit_time(now.monotonic.saturating_sub(at), now);
            }
            let mut reply = Some(reply);
            deliver(connection, &mut |output| {
                reply.take().into_iter().for_each(|reply| reply.write(&self.group_commit, output));
            });
        }
    }

    fn note_commit_time(&mut self, took: Duration, now: Now) {
        self.counts.commit_time.note(took.as_micros() as u64);
        self.slow_commits.note(took, now.monotonic);
    }

    /// See [`Held::may_lend`].
    pub fn may_lend(&self, connection: &Connection) -> bool {
        self.run.held.may_lend(connection, self.run.begin_queue.len_of(connection.id))
    }

    /// Removes the held replies and waiting begins of the connections that move.
    pub fn take_replies(&mut self, moves: impl Fn(ConnectionId) -> bool) -> Replies {
        let unpublished = if L::HAS_PUBLISHED { Default::default() } else { std::mem::take(&mut self.run.unpublished) };
        self.confirmation.forget(&moves);
        Replies {
            held: self.run.held.split_off(&moves),
            uncredited: self.run.begin_queue.split_off(moves),
            unpublished,
        }
    }

    /// Takes over from [`Self::take_replies`].
    pub fn put_replies(&mut self, replies: Replies) {
        self.run.unpublished.merge(replies.unpublished, self.group_commit.released_to());
        self.run.begin_queue.merge(replies.uncredited);
        self.run.held.merge(replies.held, &mut self.group_commit, &mut self.confirmation);
    }
}

impl<S: Storage> RequestHandler<S> {
    /// Decides a request of an authenticated connection, and writes its reply or holds it.
    pub fn decide_any(&mut self, connection: &mut Connection, frame: &Frame<'_>, request: AnyRequest<'_>, now: Now) {
        let origin = Origin::of(connection, frame);
        match request {
            AnyRequest::Plain(request) => self.decide(origin.connection, frame, request, now),
            AnyRequest::CommitWithWrites(_) if self.group_commit.is_out_of_space() => self.deny_for_space(origin),
            AnyRequest::CommitWithWrites(items) => self.commit_with_writes(origin, items, now),
            AnyRequest::Feed(request) => self.feed(origin, request, now),
        }
    }

    /// As [`Self::decide_any`], for a request that is not about feeds.
    pub fn decide(&mut self, connection: &mut Connection, frame: &Frame<'_>, request: Request<'_>, now: Now) {
        let changes = matches!(
            request,
            Request::Begin(_)
                | Request::Commit(_)
                | Request::Abort(_)
                | Request::Invalidate(_)
                | Request::Settle(_)
                | Request::Timestamps { .. }
                | Request::Reset { .. }
                | Request::Checkpoint(_)
                | Request::Truncate(_)
                | Request::TruncateBefore { .. }
        ) || matches!(request, Request::Store(request) if request.changes())
            || matches!(request, Request::Batch(BatchRequest::Manage { .. }));
        let (origin, id) = (Origin::of(connection, frame), frame.id);
        if changes && self.group_commit.is_out_of_space() {
            return self.deny_for_space(origin);
        }
        let output = &mut origin.connection.output;
        let due = match request {
            Request::Hello(_) | Request::State | Request::Members | Request::ChangeMembers(_) => {
                unreachable!("the pipeline answers requests about the connection, the server and the cluster")
            }
            Request::Begin(request) if frame.flags & FLAG_CHAINED != 0 => return self.chain(origin, &request, now),
            Request::Begin(request) if let Some(queue) = Queue::of(frame) => {
                return self.enqueue(origin, &request, (queue, Queue::priority_of(frame)), now);
            }
            Request::Begin(request) => {
                let begun = self.begin(&origin, &request, now);
                return self.answer_begin(origin.connection, id, request.base, begun);
            }
            Request::Commit(items) => return self.commit(origin, items, now),
            Request::Snapshot { base } => {
                let (last, newest) = (&mut origin.connection.last_snapshot, self.group_commit.snapshot());
                let encode = |base: Option<&_>| reply::snapshot(output, id, newest, base);
                return self.group_commit.send_snapshot(last, base, newest, encode);
            }
            Request::Timestamps { count } => return self.timestamps(output, id, count),
            Request::List(list) => return self.list(output, id, &list, now),
            Request::Ping(bytes) => return reply::ping(output, id, bytes),
            Request::HotIds => return reply::hot_ids(output, id, &self.group_commit.core().hot_ids(now.wall_ms)),
            Request::Fence { timeout_ms } => return self.fence(origin, timeout_ms, now),
            Request::Image(request) => {
                return self.run.images.read(origin, &request, &mut self.last_image, &self.group_commit, now);
            }
            Request::Batch(request) => return self.batch(origin, request, now),
            Request::Reset { store } if store.0 != self.group_commit.sequencer_id().0 => {
                let message = "reset refused: this server has a different sequencer ID";
                return origin.deny(ErrorReply::new(ErrorCode::WrongStore, message));
            }
            Request::Reset { .. } => self.reset(id),
            Request::Abort(_)
            | Request::Invalidate(_)
            | Request::Settle(_)
            | Request::Status(_)
            | Request::CanCommit(_)
            | Request::Truncate(_) => self.decide_list(id, request, now),
            Request::Checkpoint(items) => Ok(self.checkpoint(id, items, now)),
            Request::TruncateBefore { bound } => self.truncate_before(id, bound),
            Request::Store(request) => self.store(&origin, request, now),
        };
        self.answer_or_deny(origin, due);
    }

    fn answer_or_deny(&mut self, origin: Origin<'_>, due: Result<Due<PendingReply>, Full>) {
        match due {
            Ok(due) => self.answer(origin, due),
            Err(full) => origin.overloaded(full),
        }
    }

    fn deny_for_space(&self, origin: Origin<'_>) {
        if let Some(error) = self.group_commit.log().segment_failure() {
            let message = format!("cannot create a log segment: {error}; nothing was done");
            return origin.deny(ErrorReply::new(ErrorCode::Overloaded, &message).with_numbers(Full::Disk as u64, 0));
        }
        let message = "no disk space for another log segment; nothing was done: remove other files from the volume of \
                       the data directory, or enlarge that volume";
        origin.deny(ErrorReply::new(ErrorCode::DiskFull, message));
    }

    /// Decides a request that is answered item by item, or a slice of one. An error fails the whole request, which is
    /// safe to retry because ending a transaction is idempotent.
    fn decide_list(&mut self, id: u64, request: Request<'_>, now: Now) -> Result<Due<PendingReply>, Full> {
        fn each<T>(
            all: Pointers<'_>,
            one: impl FnMut(WritePointer) -> Result<Due<T>, Full>,
        ) -> Result<Due<Vec<T>>, Full> {
            all.iter().map(one).collect()
        }
        let statuses = |op| move |all| PendingReply::Statuses(op, id, all);
        let bools = |op| move |all| PendingReply::Bools(op, id, all);
        let log = &self.group_commit;
        Ok(match request {
            Request::Commit(items) => self.commit_items(id, items, now).0,
            Request::CanCommit(items) => self.check_items(id, items, now),
            Request::Abort(all) => self.abort_items(all)?.map(statuses(Op::Abort)),
            Request::Settle(all) => each(all, |tx| decide::settle(log, tx))?.map(statuses(Op::Settle)),
            Request::Status(all) => {
                each(all, |tx| Ok(Due::now(Answer::Known(log.status(tx)))))?.map(statuses(Op::Status))
            }
            Request::Invalidate(all) => each(all, |tx| decide::invalidate(log.core(), tx))?.map(bools(Op::Invalidate)),
            Request::Truncate(all) => each(all, |tx| self.group_commit.truncate(tx))?.map(bools(Op::Truncate)),
            _ => unreachable!("only lists are passed"),
        })
    }

    fn batch(&mut self, origin: Origin<'_>, request: BatchRequest<'_>, now: Now) {
        let bytes = request.recorded_bytes();
        if bytes > 0 && self.is_over_limit(0) {
            return origin.overloaded(Full::EventRing);
        }
        match self.group_commit.batch(request, now, self.decider.scratch()) {
            Ok(due) => {
                let due = due.map(|answer| PendingReply::Batch(origin.id, answer));
                self.answer_with_cost(origin, due, Cost { bytes, received_at: None });
            }
            Err(full) => origin.overloaded(full),
        }
    }

    fn checkpoint(&self, id: u64, items: Checkpoints<'_>, now: Now) -> Due<PendingReply> {
        let take =
            |(tx, number)| decide::checkpoint(&self.group_commit, now.sequencer, tx, number).map(|one| (one, number));
        items.map(take).collect::<Due<_>>().map(|all| PendingReply::Checkpoints(id, all))
    }

    /// The reply to an accepted hello, from a server with these limits of its own.
    pub fn hello_reply(&self, version: u16, body_bytes: u32, grace_ms: u64, now: Now) -> HelloReply {
        let limits = self.group_commit.core().limits();
        HelloReply {
            version,
            store: seriatim_wire::SequencerId(self.group_commit.sequencer_id().0),
            boot: self.group_commit.published().boot(),
            server_time_ms: now.wall_ms,
            limits: HelloLimits {
                body_bytes,
                change_ids: limits.change_ids_max as u32,
                block: limits.block_max,
                snapshot_age_ms: self.group_commit.snapshot_age_ms(),
                grace_ms: grace_ms as u32,
            },
        }
    }

    /// The server's state. The pipeline adds the uptime and the number of connections.
    pub fn state(&mut self, now: Now) -> State {
        let visibility_bound = self.group_commit.visibility_bound(now);
        let (group_commit, published) = (&self.group_commit, self.group_commit.published());
        let snapshot = group_commit.snapshot();
        State {
            store: seriatim_wire::SequencerId(group_commit.sequencer_id().0),
            boot: published.boot(),
            server_time_ms: now.wall_ms,
            sequencer_time_ms: now.sequencer.0,
            snapshot: snapshot.id.number,
            read_pointer: published.read_pointer(),
            csn: published.csn(),
            next_pointer: group_commit.next_pointer(),
            window_end: published.window_end(),
            visibility_bound,
            open: group_commit.core().open_len(),
            invalid: published.invalid().len(),
            excluded: snapshot.excluded_len(),
            outcomes: published.outcomes_len() as u64,
            durable_lsn: group_commit.log().durable().0,
            alarms: Alarms(self.counts.alarms.get()),
            durable: group_commit.log().is_durable(),
            storage: group_commit.log().write_path(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ..State::default()
        }
    }

    /// Drops the requests of the previous run.
    #[cfg(feature = "cluster")]
    pub fn begin_run(&mut self) {
        (self.run, self.confirmation) = Default::default();
        self.queue_counts.waiting.set(0);
    }

    /// As [`Handler::release_held`], and also the replies of fences and images.
    pub fn release(&mut self, now: Now, mut deliver: impl FnMut(ConnectionId, &mut dyn FnMut(&mut Vec<u8>))) {
        self.release_held(now, &mut deliver);
        self.release_fences(now, &mut deliver);
        self.run.images.release(now, &mut deliver);
    }

    /// Time until [`Self::release`] is due for an image.
    pub fn images_due_in(&self) -> Option<Duration> {
        self.run.images.due_in()
    }
}
