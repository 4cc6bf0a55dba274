//! The request handler: decides requests, and holds each reply until its decision is durable.
//!
//! Queries and ordinary begins are answered at once. A reply that ends or changes a transaction, including a refusal, carries
//! the ticket of its event and is held until that ticket is published. Tickets mostly increase in the order of
//! decisions, so the held replies form a queue; a reply about an earlier event waits behind those queued before it.
//!
//! A *refused* commit is a logged, final decision, such as a conflict. A *denied* request changes nothing and is not logged.
//! The metrics count a commit that the sequencer denies among the refused ones.
//!
//! Workers have handlers too. They run the parts that need only a [`LogView`].

mod admin;
mod begins;
mod commits;
mod held;
mod images;
mod injected_bugs;
mod listing;
mod log_view;
mod orphans;
mod sliced;
mod tephra;
mod turn;

pub(crate) use held::Replies;
pub(crate) use log_view::LogView;
pub(crate) use sliced::Step;
pub(crate) use turn::{Taken, Turn};

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::{
    Advice, Checkpointing, CommitError, CommitList, End, Full, InvalidCause, Scratch, Status, Ticket, WritePointer,
    Writer,
};
use seriatim_engine::driver::{
    BatchAnswer, CleaningMonitor, Entrant, GroupCommit, LEASE_MAX, LargeSets, LogLimiter, QueueCounts, Queues,
};
use seriatim_engine::{Counts, Now};
use seriatim_wal::Storage;
use seriatim_wire::{
    Alarms, BatchRequest, Checkpoints, CommitItem, ErrorCode, ErrorReply, FLAG_CHAINED, FLAG_DEFER_SYNC,
    FLAG_REGISTERED, FLAG_REGISTRY, Frame, Op, Pointers, Queue, Request, State, reply,
};

use crate::monitoring::hot_spot::HotSpot;
use crate::transport::connection::Connection;
use crate::transport::network::ConnectionId;
use begins::WaitingBegin;
use commits::CommitAnswers;

/// The event loop's handler.
pub(crate) type RequestHandler<S> = Handler<GroupCommit<S>>;

/// The stage between the connections and the group commit.
pub(crate) struct Handler<L> {
    pub group_commit: L,
    pub counts: Arc<Counts>,
    /// Begin requests answered in this turn.
    pub begins: u64,
    held: VecDeque<HeldReply>,
    chained: VecDeque<(Ticket, WaitingBegin)>,
    /// Bytes of chained begins and of the change IDs in commits whose replies are held, and the limit for them.
    waiting_bytes: usize,
    waiting_bytes_max: usize,
    /// Working memory, reused across requests.
    scratch: Scratch,
    commits: CommitList,
    /// The next request has `FLAG_DEFER_SYNC`: its reply triggers no log write.
    defers_sync: bool,
    /// The next request has `FLAG_CHAINED`.
    is_chained: bool,
    /// The next request has `FLAG_REGISTRY`.
    wants_registry: bool,
    /// What the flags of the next begin say of its stores.
    writer: Writer,
    /// The queue that the next request names.
    queue: Option<Entrant>,
    pub lease_max: Duration,
    queues: Queues<WaitingBegin>,
    pub queue_counts: Arc<QueueCounts>,
    fences: Vec<admin::FenceWaiter>,
    large_sets: LargeSets,
    sliced: sliced::Sliced,
    unpublished: listing::UnpublishedBegins,
    slow_commits: LogLimiter,
    hot_spot: HotSpot,
    pub cleaning: CleaningMonitor,
    images: Vec<images::HeldImage>,
    last_image: u64,
}

/// A reply that waits for its ticket.
struct HeldReply {
    ticket: Ticket,
    connection: ConnectionId,
    reply: PendingReply,
    /// Bytes of change IDs that must reach the disk first.
    bytes: usize,
    /// When the request was read, if it was a commit.
    received_at: Option<Duration>,
}

/// The content of a reply, to be encoded when it is sent.
enum PendingReply {
    /// Already encoded.
    Ready(Vec<u8>),
    /// Commit outcomes, some of which are looked up in the published state.
    Commit(u64, Vec<CommitAnswers>),
    /// Whether the request changed each transaction.
    Bools(Op, u64, Vec<bool>),
    /// Statuses, some of which are looked up.
    Statuses(Op, u64, Vec<Answer<Status>>),
    /// Results of `CanCommit` checks, some of which are looked up.
    Checks(u64, Vec<Answer<Result<(), CommitError>>>),
    /// Checkpoint pointers, some of which were issued before.
    Checkpoints(u64, Vec<CheckpointAnswer>),
    Batch(u64, BatchAnswer),
    Tephra(seriatim_tephra::Envelope, Box<tephra::TephraReply>),
}

enum CheckpointAnswer {
    Now(Answer<Result<WritePointer, CommitError>>),
    /// A repeated request: the pointer of the transaction's checkpoint with this number is looked up.
    Repeated(WritePointer, u32),
}

/// The answer to one item of a request.
enum Answer<T> {
    /// Known when the request was decided.
    Known(T),
    /// Read from the published state when the reply is sent. The decided state could reveal a decision that is not
    /// durable.
    Lookup(WritePointer),
}

/// The latest ticket among the answers of one frame.
#[derive(Clone, Copy, Default)]
struct LatestTicket(Option<Ticket>);

impl LatestTicket {
    fn note(&mut self, ticket: Ticket) {
        self.0 = self.0.max(Some(ticket));
    }
}

impl<L: LogView> Handler<L> {
    pub fn new(group_commit: L, counts: Arc<Counts>, waiting_bytes_max: usize) -> Handler<L> {
        Handler {
            group_commit,
            counts,
            begins: 0,
            held: VecDeque::new(),
            chained: VecDeque::new(),
            waiting_bytes: 0,
            waiting_bytes_max,
            scratch: Scratch::default(),
            commits: CommitList::default(),
            defers_sync: false,
            is_chained: false,
            wants_registry: false,
            writer: Writer::Plain,
            queue: None,
            lease_max: LEASE_MAX,
            queues: Queues::default(),
            queue_counts: Arc::default(),
            fences: Vec::new(),
            large_sets: LargeSets::default(),
            sliced: Default::default(),
            unpublished: Default::default(),
            slow_commits: LogLimiter::default(),
            hot_spot: HotSpot::default(),
            cleaning: CleaningMonitor::default(),
            images: Vec::new(),
            last_image: 0,
        }
    }

    /// Bytes of held replies and chained begins.
    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Takes the flags of the frame that is decided next.
    fn set_flags(&mut self, flags: u8) {
        (self.defers_sync, self.is_chained) = (flags & FLAG_DEFER_SYNC != 0, flags & FLAG_CHAINED != 0);
        self.wants_registry = flags & FLAG_REGISTRY != 0;
        self.writer = if flags & FLAG_REGISTERED != 0 { Writer::Registered } else { Writer::Plain };
    }

    /// As [`Self::set_flags`], for a frame that may be a queued begin.
    fn set_frame(&mut self, frame: &Frame<'_>) {
        self.set_flags(frame.flags);
        self.queue = Queue::of(frame).map(|Queue { id, wait_ms }| {
            Entrant::new(id, Duration::from_millis(wait_ms.into()), Queue::priority_of(frame), self.lease_max)
        });
    }

    /// The error for a transaction that is not open.
    fn not_open<T>(&self, tx: WritePointer, latest: &mut LatestTicket) -> Answer<Result<T, CommitError>> {
        match self.status_not_open(tx, latest) {
            Answer::Lookup(tx) => Answer::Lookup(tx),
            Answer::Known(ended) => Answer::Known(Err(CommitError::NotInProgress { tx, ended })),
        }
    }

    /// The status of a transaction that is not open.
    fn status_not_open(&self, tx: WritePointer, latest: &mut LatestTicket) -> Answer<Status> {
        match self.group_commit.status(tx) {
            // A reset that is not published yet has dropped it.
            Status::Open | Status::Refused | Status::Deciding => {
                self.wait_for_all(latest);
                Answer::Lookup(tx)
            }
            ended => Answer::Known(ended),
        }
    }

    /// Makes the reply wait until every decision so far is published.
    fn wait_for_all(&self, latest: &mut LatestTicket) {
        self.group_commit.last_ticket().into_iter().for_each(|ticket| latest.note(ticket));
    }

    fn can_commit(
        &mut self,
        item: &CommitItem<'_>,
        now: Now,
        latest: &mut LatestTicket,
    ) -> Answer<Result<(), CommitError>> {
        let (core, changes) = (self.group_commit.core(), item.change_set());
        self.large_sets.note(core.limits(), now.monotonic, item.tx, changes.len());
        let advice = core.can_commit(now.sequencer, item.tx, &changes, &mut self.scratch);
        self.check_answer(item.tx, advice, latest)
    }

    fn check_answer(
        &self,
        tx: WritePointer,
        advice: Advice,
        latest: &mut LatestTicket,
    ) -> Answer<Result<(), CommitError>> {
        match advice {
            Advice::Passes { .. } => Answer::Known(Ok(())),
            Advice::Fails(error) => {
                if matches!(error, CommitError::Conflict { .. }) {
                    // The winner is published first, so that a retry starts from a snapshot that holds it.
                    self.wait_for_all(latest);
                }
                Answer::Known(Err(error))
            }
            Advice::Refused { error, ticket } => {
                latest.note(ticket);
                Answer::Known(Err(error))
            }
            Advice::Ending { ticket } => {
                latest.note(ticket);
                Answer::Lookup(tx)
            }
            Advice::Unknown => self.not_open(tx, latest),
        }
    }
}

impl<S: Storage> RequestHandler<S> {
    /// Decides a request of an authenticated connection, and writes its reply or holds it.
    pub fn decide(&mut self, connection: &mut Connection, frame: &Frame<'_>, request: Request<'_>, now: Now) {
        self.set_frame(frame);
        self.decide_request(connection, frame.id, request, now);
    }

    fn decide_request(&mut self, connection: &mut Connection, id: u64, request: Request<'_>, now: Now) {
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
        if changes && self.group_commit.is_out_of_space() {
            return self.deny_for_space(connection, id);
        }
        match request {
            Request::Hello(_) => unreachable!("the pipeline answers hellos"),
            Request::Begin(request) if self.is_chained => self.chain(connection, id, &request, now),
            Request::Begin(request) if let Some(queue) = self.queue.take() => {
                self.enqueue(connection, id, &request, queue, now)
            }
            Request::Begin(request) => {
                let begun = self.begin(connection, &request, now);
                self.answer_begin(connection, id, request.base, begun);
            }
            Request::Commit(items) => self.commit(connection, id, items, now),
            Request::Abort(_)
            | Request::Invalidate(_)
            | Request::Settle(_)
            | Request::Status(_)
            | Request::CanCommit(_)
            | Request::Truncate(_) => {
                let mut latest = LatestTicket::default();
                match self.decide_list(id, request, now, &mut latest) {
                    Ok(reply) => self.answer(connection, latest, reply),
                    Err(full) => overloaded(connection, id, full),
                }
            }
            Request::Snapshot { base } => {
                let base = base.and_then(|base| self.group_commit.recent(base));
                reply::snapshot(&mut connection.output, id, self.group_commit.snapshot(), base.map(AsRef::as_ref));
            }
            Request::Timestamps { count } => self.timestamps(connection, id, count),
            Request::State => {
                let state = self.state(now);
                reply::state(&mut connection.output, id, &state);
            }
            Request::List(list) => self.list(connection, id, &list, now),
            Request::Reset { store } => self.reset(connection, id, store.0),
            Request::Ping(bytes) => reply::ping(&mut connection.output, id, bytes),
            Request::Checkpoint(items) => self.checkpoint(connection, id, items, now),
            Request::TruncateBefore { bound } => self.truncate_before(connection, id, bound),
            Request::Fence { timeout_ms } => self.fence(connection, id, timeout_ms, now),
            Request::Image(request) => self.image(connection, id, &request, now),
            Request::Store(request) => self.store(connection, id, request, now),
            Request::Batch(request) => self.batch(connection, id, request, now),
            Request::HotIds => {
                let hot = self.group_commit.core().hot_ids(now.wall_ms);
                reply::hot_ids(&mut connection.output, id, &hot);
            }
            Request::Members | Request::ChangeMembers(_) => unreachable!("the pipeline knows the members"),
        }
    }

    fn deny_for_space(&self, connection: &mut Connection, id: u64) {
        if let Some(error) = self.group_commit.log().segment_failure() {
            let message = format!("cannot create a log segment: {error}; nothing was done");
            let reply = ErrorReply::new(ErrorCode::Overloaded, &message).with_numbers(Full::Disk as u64, 0);
            return reply.encode(&mut connection.output, id);
        }
        let message = "no disk space for another log segment; nothing was done";
        ErrorReply::new(ErrorCode::DiskFull, message).encode(&mut connection.output, id);
    }

    /// Decides a request that is answered item by item, or a slice of one. An error fails the whole request, which is
    /// safe to retry because ending a transaction is idempotent.
    fn decide_list(
        &mut self,
        id: u64,
        request: Request<'_>,
        now: Now,
        latest: &mut LatestTicket,
    ) -> Result<PendingReply, Full> {
        fn each<T>(pointers: Pointers<'_>, one: impl FnMut(WritePointer) -> Result<T, Full>) -> Result<Vec<T>, Full> {
            pointers.iter().map(one).collect()
        }
        Ok(match request {
            Request::Commit(items) => PendingReply::Commit(id, self.commit_items(items, now, latest).0),
            Request::CanCommit(items) => {
                PendingReply::Checks(id, items.map(|item| self.can_commit(&item, now, latest)).collect())
            }
            Request::Abort(all) => PendingReply::Statuses(Op::Abort, id, self.abort_items(all, latest)?),
            Request::Settle(all) => PendingReply::Statuses(Op::Settle, id, each(all, |tx| self.settle(tx, latest))?),
            Request::Status(all) => {
                PendingReply::Statuses(Op::Status, id, each(all, |tx| Ok(Answer::Known(self.group_commit.status(tx))))?)
            }
            Request::Invalidate(all) => {
                PendingReply::Bools(Op::Invalidate, id, each(all, |tx| self.invalidate(tx, latest))?)
            }
            Request::Truncate(all) => PendingReply::Bools(Op::Truncate, id, each(all, |tx| self.truncate(tx, latest))?),
            _ => unreachable!("only lists are passed"),
        })
    }

    fn batch(&mut self, connection: &mut Connection, id: u64, request: BatchRequest<'_>, now: Now) {
        let bytes = request.recorded_bytes();
        if bytes > 0 && self.waiting_bytes > self.waiting_bytes_max {
            return overloaded(connection, id, Full::EventRing);
        }
        match self.group_commit.batch(request, now, &mut self.scratch) {
            Ok((answer, ticket)) => {
                self.answer_with_cost(connection, LatestTicket(ticket), PendingReply::Batch(id, answer), (bytes, None))
            }
            Err(full) => overloaded(connection, id, full),
        }
    }

    fn checkpoint(&mut self, connection: &mut Connection, id: u64, items: Checkpoints<'_>, now: Now) {
        let core = self.group_commit.core().clone();
        let mut latest = LatestTicket::default();
        let mut answers = Vec::with_capacity(items.len());
        for (tx, number) in items {
            let answer = match core.checkpoint(now.sequencer, tx, number) {
                Checkpointing::Taken { pointer, ticket } => {
                    latest.note(ticket);
                    Answer::Known(Ok(pointer))
                }
                Checkpointing::Repeated => {
                    self.wait_for_all(&mut latest);
                    answers.push(CheckpointAnswer::Repeated(tx, number));
                    continue;
                }
                Checkpointing::Refused { error, ticket } => {
                    latest.note(ticket);
                    Answer::Known(Err(error))
                }
                Checkpointing::Denied(error) => Answer::Known(Err(error)),
                Checkpointing::Ending { ticket } => {
                    latest.note(ticket);
                    Answer::Lookup(tx)
                }
                Checkpointing::Unknown => self.not_open(tx, &mut latest),
            };
            answers.push(CheckpointAnswer::Now(answer));
        }
        self.answer(connection, latest, PendingReply::Checkpoints(id, answers));
    }

    fn abort(&mut self, tx: WritePointer, latest: &mut LatestTicket) -> Result<Answer<Status>, Full> {
        let end = self.group_commit.core().abort(tx);
        if matches!(end, End::Ended { .. }) {
            self.counts.aborted.add(1);
        }
        match end {
            End::Unknown => match self.group_commit.abort_invalid(tx) {
                Some(ticket) => {
                    latest.note(ticket?);
                    Ok(Answer::Known(Status::Aborted))
                }
                None => Ok(self.status_not_open(tx, latest)),
            },
            end => end_answer(end, tx, latest),
        }
    }

    fn settle(&self, tx: WritePointer, latest: &mut LatestTicket) -> Result<Answer<Status>, Full> {
        match self.group_commit.core().settle(tx) {
            None => {
                self.wait_for_all(latest);
                Ok(Answer::Lookup(tx))
            }
            Some(End::Unknown) => Ok(self.status_not_open(tx, latest)),
            Some(end) => end_answer(end, tx, latest),
        }
    }

    /// True if this request ended the transaction.
    fn invalidate(&self, tx: WritePointer, latest: &mut LatestTicket) -> Result<bool, Full> {
        let end = self.group_commit.core().invalidate(tx, InvalidCause::Asked);
        end_answer(end, tx, latest).map(|answer| matches!(answer, Answer::Known(_)))
    }

    fn reset(&mut self, connection: &mut Connection, id: u64, sequencer_id: u128) {
        if sequencer_id != self.group_commit.sequencer_id().0 {
            let message = "reset refused: this server has a different sequencer ID";
            return ErrorReply::new(ErrorCode::WrongStore, message).encode(&mut connection.output, id);
        }
        match self.group_commit.reset() {
            Ok((floor, ticket)) => {
                let mut bytes = Vec::new();
                reply::reset(&mut bytes, id, floor);
                self.answer(connection, LatestTicket(Some(ticket)), PendingReply::Ready(bytes));
            }
            Err(full) => overloaded(connection, id, full),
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

    /// Drops the held replies, waiting begins, fences and images of the previous run.
    #[cfg(feature = "cluster")]
    pub fn begin_run(&mut self) {
        self.held.clear();
        self.chained.clear();
        self.queues = Queues::default();
        self.queue_counts.waiting.set(0);
        self.waiting_bytes = 0;
        self.fences.clear();
        self.images.clear();
        self.unpublished = Default::default();
    }

    /// As [`Handler::release_held`], and also the replies of fences and images.
    pub fn release(&mut self, now: Now, mut deliver: impl FnMut(ConnectionId, &mut dyn FnMut(&mut Vec<u8>))) {
        self.release_held(now, &mut deliver);
        self.release_fences(now, &mut deliver);
        self.release_images(now, &mut deliver);
    }
}

fn resolve<T>(answer: Answer<Result<T, CommitError>>, group_commit: &impl LogView) -> Result<T, CommitError> {
    match answer {
        Answer::Known(known) => known,
        Answer::Lookup(tx) => Err(CommitError::NotInProgress { tx, ended: group_commit.published().status(tx) }),
    }
}

/// The answer for an attempt to end a transaction in the table.
fn end_answer(end: End, tx: WritePointer, latest: &mut LatestTicket) -> Result<Answer<Status>, Full> {
    match end {
        End::Ended { status, ticket } => {
            latest.note(ticket);
            Ok(Answer::Known(status))
        }
        End::Ending { ticket } => {
            latest.note(ticket);
            Ok(Answer::Lookup(tx))
        }
        End::Unknown => Ok(Answer::Lookup(tx)),
        End::Denied(error) => Err(full_of(error)),
    }
}

fn full_of(error: CommitError) -> Full {
    match error {
        CommitError::Overloaded(full) => full,
        error => panic!("an end was denied for a reason other than overload: {error}"),
    }
}

fn overloaded(connection: &mut Connection, id: u64, full: Full) {
    let message = full.to_string();
    let reply = ErrorReply::new(ErrorCode::Overloaded, &message).with_numbers(full as u64, 0);
    reply.encode(&mut connection.output, id);
}

/// Whether a request names a transaction for which `matches` holds.
pub(crate) fn names_any(request: &Request<'_>, mut matches: impl FnMut(WritePointer) -> bool) -> bool {
    match request {
        Request::Commit(items) | Request::CanCommit(items) => items.clone().any(|item| matches(item.tx)),
        Request::Checkpoint(items) => items.clone().any(|(tx, _)| matches(tx)),
        Request::Abort(all)
        | Request::Invalidate(all)
        | Request::Settle(all)
        | Request::Status(all)
        | Request::Truncate(all) => all.iter().any(matches),
        Request::Batch(BatchRequest::Record(record)) => matches(record.tx),
        _ => false,
    }
}
