//! Where requests are decided and replies wait: between the connections and the log.
//!
//! Begins and questions are answered at once. Every answer that ends or changes a transaction, refusals included, names
//! the ticket of its event and waits here until that is published. Tickets mostly grow as requests are decided, so what waits
//! is a queue; an answer about an older end waits behind those before it.

mod admin;
mod injected_bugs;
mod listing;
mod sliced;

pub(crate) use sliced::Step;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::{
    Advice, BeginError, Begun, ChangeId, ChangeSet, Changes, Checkpointing, CommitError, CommitNumber, Decision, End,
    Full, InvalidCause, Owner, Scratch, SnapshotId, Status, Submission, Ticket, WritePointer,
};
use seriatim_wal::Storage;
use seriatim_wire::{
    Alarms, BatchRequest, BeginRequest, Block, Checkpoints, CommitItem, CommitItems, ErrorCode, ErrorReply, Op,
    Pointers, Request, State, reply,
};

use crate::clock::Now;
use crate::group_commit::GroupCommit;
use crate::group_commit::batches::Said;
use crate::monitoring::counts::Counts;
use crate::monitoring::hot_spot::HotSpot;
use crate::monitoring::large_sets::LargeSets;
use crate::monitoring::log_limiter::LogLimiter;
use crate::transport::connection::Connection;
use crate::transport::network::ConnectionId;

/// A commit that takes longer is worth a line in the log: 1 s.
const SLOW_COMMIT: Duration = Duration::from_secs(1);

/// So many bytes of commits in one frame are little: 4 KiB.
const LITTLE: usize = 4 << 10;

/// The desk; see the head of this file.
pub(crate) struct RequestHandler<S: Storage> {
    pub group_commit: GroupCommit<S>,
    pub counts: Arc<Counts>,
    /// Requests to begin that this turn has answered.
    pub begins: u64,
    waiting: VecDeque<Waiting>,
    /// Bytes of change ids of the commits that wait, and how many there may be.
    pub waiting_bytes: usize,
    waiting_bytes_max: usize,
    /// Working memory, kept from request to request.
    scratch: Scratch,
    commits: Vec<Asked>,
    /// Nobody waits for the answer to the request that is decided next.
    pub is_patient: bool,
    fences: Vec<admin::Waiter>,
    large_sets: LargeSets,
    sliced: sliced::Sliced,
    unpublished: listing::UnpublishedBegins,
    slow_commits: LogLimiter,
    hot_spot: HotSpot,
    images: Vec<admin::HeldImage>,
    last_image: u64,
}

/// One commit of a frame.
struct Asked {
    tx: WritePointer,
    changes: ChangeSet,
    checked: Option<u64>,
    checkpoints: u32,
}

impl Asked {
    #[inline]
    fn of(item: CommitItem<'_>) -> Asked {
        Asked { tx: item.tx, changes: item.change_set(), checked: item.checked, checkpoints: item.checkpoints }
    }

    fn submission(&self) -> Submission<'_> {
        let changes = self.checked.map_or(Changes::Given(&self.changes), Changes::Checked);
        Submission { changes, checkpoints: self.checkpoints }
    }
}

/// A reply that waits for its ticket.
struct Waiting {
    ticket: Ticket,
    connection: ConnectionId,
    reply: LateReply,
    /// Of the change ids that the disk has to take for it.
    bytes: usize,
    /// When the request was read, if it was a commit.
    committed_at: Option<Duration>,
}

/// What is still to be written of a reply that waits.
enum LateReply {
    /// Nothing: these are its bytes.
    Ready(Vec<u8>),
    /// Outcomes, of which some are in the published state only then.
    Commit(u64, Vec<CommitAnswer>),
    /// Whether the request changed each transaction.
    Bools(Op, u64, Vec<bool>),
    /// Statuses likewise.
    Statuses(Op, u64, Vec<Answer<Status>>),
    /// What checks came to, likewise.
    Checks(u64, Vec<Answer<Result<(), CommitError>>>),
    /// Further pointers, of which some were given before.
    Checkpoints(u64, Vec<CheckpointAnswer>),
    /// What is said of a batch.
    Batch(u64, Said),
}

/// What one checkpoint is answered.
enum CheckpointAnswer {
    Now(Answer<Result<WritePointer, CommitError>>),
    /// It was given before: the transaction's further pointer with this number.
    Repeated(WritePointer, u32),
}

type CommitAnswer = Answer<Result<CommitNumber, CommitError>>;

/// One answer of many.
enum Answer<T> {
    /// Known when the request was decided.
    Known(T),
    /// To be asked of the published state when the reply leaves: what is decided by then and not durable is no answer.
    Asked(WritePointer),
}

/// The latest ticket among the answers of one frame.
#[derive(Clone, Copy, Default)]
struct Latest(Option<Ticket>);

impl Latest {
    fn note(&mut self, ticket: Ticket) {
        self.0 = self.0.max(Some(ticket));
    }
}

impl<S: Storage> RequestHandler<S> {
    pub fn new(group_commit: GroupCommit<S>, counts: Arc<Counts>, waiting_bytes_max: usize) -> RequestHandler<S> {
        RequestHandler {
            group_commit,
            counts,
            begins: 0,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            waiting_bytes_max,
            scratch: Scratch::default(),
            commits: Vec::new(),
            is_patient: false,
            fences: Vec::new(),
            large_sets: LargeSets::default(),
            sliced: Default::default(),
            unpublished: Default::default(),
            slow_commits: LogLimiter::default(),
            hot_spot: HotSpot::default(),
            images: Vec::new(),
            last_image: 0,
        }
    }

    /// Decides a request of a connection that has said hello, and answers it or lets the answer wait.
    pub fn decide(&mut self, connection: &mut Connection, id: u64, request: Request<'_>, now: Now) {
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
        if changes && self.group_commit.has_no_room() {
            return self.refuse_for_space(connection, id);
        }
        match request {
            Request::Hello(_) => unreachable!("the pipeline answers hellos"),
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
                let mut latest = Latest::default();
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
            // This server is one of its own.
            Request::Members | Request::ChangeMembers(_) => unreachable!("the pipeline knows the members"),
        }
    }

    fn refuse_for_space(&self, connection: &mut Connection, id: u64) {
        if let Some(error) = self.group_commit.log().segment_failure() {
            let message = format!("the log cannot make another segment: {error}; nothing was done");
            let reply = ErrorReply::new(ErrorCode::Overloaded, &message).with_numbers(Full::Disk as u64, 0);
            return reply.encode(&mut connection.output, id);
        }
        let message = "the log has no room for another segment; nothing was done";
        ErrorReply::new(ErrorCode::DiskFull, message).encode(&mut connection.output, id);
    }

    /// Decides a request that is answered item by item, or a slice of one. An error stands for the whole request: to end a
    /// transaction twice is as good as once.
    fn decide_list(&mut self, id: u64, request: Request<'_>, now: Now, latest: &mut Latest) -> Result<LateReply, Full> {
        fn each<T>(pointers: Pointers<'_>, one: impl FnMut(WritePointer) -> Result<T, Full>) -> Result<Vec<T>, Full> {
            pointers.iter().map(one).collect()
        }
        Ok(match request {
            Request::Commit(items) => LateReply::Commit(id, self.commit_items(items, now, latest)),
            Request::CanCommit(items) => {
                LateReply::Checks(id, items.map(|item| self.can_commit(&item, now, latest)).collect())
            }
            Request::Abort(all) => LateReply::Statuses(Op::Abort, id, each(all, |tx| self.abort(tx, latest))?),
            Request::Settle(all) => LateReply::Statuses(Op::Settle, id, each(all, |tx| self.settle(tx, latest))?),
            Request::Status(all) => {
                LateReply::Statuses(Op::Status, id, each(all, |tx| Ok(Answer::Known(self.group_commit.status(tx))))?)
            }
            Request::Invalidate(all) => {
                LateReply::Bools(Op::Invalidate, id, each(all, |tx| self.invalidate(tx, latest))?)
            }
            Request::Truncate(all) => LateReply::Bools(Op::Truncate, id, each(all, |tx| self.truncate(tx, latest))?),
            _ => unreachable!("only lists are passed"),
        })
    }

    fn batch(&mut self, connection: &mut Connection, id: u64, request: BatchRequest<'_>, now: Now) {
        let bytes = request.recorded_bytes();
        if bytes > 0 && self.waiting_bytes > self.waiting_bytes_max {
            return overloaded(connection, id, Full::EventRing);
        }
        match self.group_commit.batch(request, now, &mut self.scratch) {
            Ok((said, ticket)) => self.answer_to(connection, Latest(ticket), LateReply::Batch(id, said), (bytes, None)),
            Err(full) => overloaded(connection, id, full),
        }
    }

    fn begin(&self, connection: &Connection, request: &BeginRequest<'_>, now: Now) -> Result<Begun, BeginError> {
        let core = self.group_commit.core();
        let label = request.label.map_or(connection.label, |label| core.label_id(label));
        let owner = Owner { session: connection.session, label };
        // The request's bytes were read before this: the snapshot that the begin loads is not older than they are.
        core.begin(now.sequencer, &request.options, request.count, owner)
    }

    /// Replies at once. The snapshot is sent as a delta if the client's `base` is still kept.
    fn answer_begin(
        &mut self,
        connection: &mut Connection,
        id: u64,
        base: Option<SnapshotId>,
        begun: Result<Begun, BeginError>,
    ) {
        self.begins += 1;
        match begun {
            Ok(begun) => {
                connection.has_begun = true;
                self.unpublished.push(&begun, self.group_commit.released_to());
                self.counts.begun.add(u64::from(begun.count));
                let block = Block { first: begun.first, count: u64::from(begun.count) };
                let base = base.and_then(|base| self.group_commit.recent(base));
                reply::begin(&mut connection.output, id, block, &begun.snapshot, base.map(AsRef::as_ref));
            }
            Err(error) => {
                self.counts.begins_refused.add(1);
                reply::begin_refused(&mut connection.output, id, &error);
            }
        }
    }

    /// Refuses a begin of more transactions than a request can hold.
    pub fn refuse_block(&self, connection: &mut Connection, id: u64, asked: u64) {
        let max = self.group_commit.core().limits().block_max.into();
        self.counts.begins_refused.add(1);
        reply::begin_refused(&mut connection.output, id, &BeginError::BlockSize { asked, max });
    }

    fn timestamps(&mut self, connection: &mut Connection, id: u64, count: u64) {
        let max = u64::from(self.group_commit.core().limits().block_max);
        let block = match u32::try_from(count) {
            Ok(count) => self.group_commit.core().timestamps(count),
            Err(_) => Err(BeginError::BlockSize { asked: count, max }),
        };
        let block = block.map(|(first, _)| Block { first, count });
        self.counts.timestamps.add(block.as_ref().map_or(0, |block| block.count));
        reply::timestamps(&mut connection.output, id, &block);
    }

    fn commit(&mut self, connection: &mut Connection, id: u64, items: CommitItems<'_>, now: Now) {
        // Who asks for little finds room for longer.
        let room = if items.bytes() <= LITTLE { 2 * self.waiting_bytes_max } else { self.waiting_bytes_max };
        if self.waiting_bytes > room {
            return overloaded(connection, id, Full::EventRing);
        }
        let mut latest = Latest::default();
        let outcomes = self.commit_items(items, now, &mut latest);
        let bytes = self.commits.iter().map(|commit| size_of::<ChangeId>() * commit.changes.len()).sum();
        let asks = outcomes.iter().any(|outcome| matches!(outcome, Answer::Asked(_)));
        let late = if asks { LateReply::Commit(id, outcomes) } else { LateReply::Ready(commit_bytes(id, outcomes)) };
        self.answer_to(connection, latest, late, (bytes, Some(now.monotonic)));
    }

    fn commit_items(&mut self, items: CommitItems<'_>, now: Now, latest: &mut Latest) -> Vec<CommitAnswer> {
        let mut commits = std::mem::take(&mut self.commits);
        commits.clear();
        commits.extend(items.map(Asked::of));
        let core = self.group_commit.core().clone();
        let mut outcomes = Vec::with_capacity(commits.len());
        for (tx, submission) in core.turn(commits.iter().map(|commit| (commit.tx, commit.submission()))) {
            if let Changes::Given(changes) = submission.changes {
                self.large_sets.note(core.limits(), now.monotonic, tx, changes.len());
            }
            let decision = core.commit(now.sequencer, tx, submission, &mut self.scratch);
            outcomes.push(self.commit_answer(tx, decision, latest));
        }
        self.commits = commits;
        outcomes
    }

    #[inline]
    fn commit_answer(&self, tx: WritePointer, decision: Decision, latest: &mut Latest) -> CommitAnswer {
        if let Decision::Refused { error, .. } | Decision::Denied(error) = &decision {
            self.counts.refuse(error);
        }
        match decision {
            Decision::Committed { csn, ticket } => {
                latest.note(ticket);
                Answer::Known(Ok(csn))
            }
            Decision::Refused { error, ticket } => {
                latest.note(ticket);
                Answer::Known(Err(error))
            }
            Decision::Denied(error) => Answer::Known(Err(error)),
            Decision::Ending { ticket } => {
                latest.note(ticket);
                Answer::Asked(tx)
            }
            Decision::Unknown => self.not_open(tx, latest),
        }
    }

    /// What is answered about a transaction that is not open.
    fn not_open<T>(&self, tx: WritePointer, latest: &mut Latest) -> Answer<Result<T, CommitError>> {
        match self.status_not_open(tx, latest) {
            Answer::Asked(tx) => Answer::Asked(tx),
            Answer::Known(ended) => Answer::Known(Err(CommitError::NotInProgress { tx, ended })),
        }
    }

    /// Where a transaction stands that is not open.
    fn status_not_open(&self, tx: WritePointer, latest: &mut Latest) -> Answer<Status> {
        match self.group_commit.status(tx) {
            // A reset has dropped it and is not published yet.
            Status::Open | Status::Refused | Status::Deciding => {
                self.wait_for_all(latest);
                Answer::Asked(tx)
            }
            ended => Answer::Known(ended),
        }
    }

    /// The answer waits until all that is decided is published.
    fn wait_for_all(&self, latest: &mut Latest) {
        self.group_commit.last_ticket().into_iter().for_each(|ticket| latest.note(ticket));
    }

    fn can_commit(&mut self, item: &CommitItem<'_>, now: Now, latest: &mut Latest) -> Answer<Result<(), CommitError>> {
        let (core, changes) = (self.group_commit.core(), item.change_set());
        self.large_sets.note(core.limits(), now.monotonic, item.tx, changes.len());
        let advice = core.can_commit(now.sequencer, item.tx, &changes, &mut self.scratch);
        self.check_answer(item.tx, advice, latest)
    }

    fn check_answer(&self, tx: WritePointer, advice: Advice, latest: &mut Latest) -> Answer<Result<(), CommitError>> {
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
                Answer::Asked(tx)
            }
            Advice::Unknown => self.not_open(tx, latest),
        }
    }

    fn checkpoint(&mut self, connection: &mut Connection, id: u64, items: Checkpoints<'_>, now: Now) {
        let core = self.group_commit.core().clone();
        let mut latest = Latest::default();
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
                    Answer::Asked(tx)
                }
                Checkpointing::Unknown => self.not_open(tx, &mut latest),
            };
            answers.push(CheckpointAnswer::Now(answer));
        }
        self.answer(connection, latest, LateReply::Checkpoints(id, answers));
    }

    fn abort(&mut self, tx: WritePointer, latest: &mut Latest) -> Result<Answer<Status>, Full> {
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
            end => known(end, tx, latest),
        }
    }

    fn settle(&self, tx: WritePointer, latest: &mut Latest) -> Result<Answer<Status>, Full> {
        if self.group_commit.core().look(tx) == Some(Status::Refused) {
            // Refused for good, and its client may still roll it back: that is an answer, and no doubt.
            self.wait_for_all(latest);
            return Ok(Answer::Asked(tx));
        }
        match self.group_commit.core().invalidate(tx, InvalidCause::Settled) {
            End::Unknown => Ok(self.status_not_open(tx, latest)),
            end => known(end, tx, latest),
        }
    }

    /// True if this request ended the transaction.
    fn invalidate(&self, tx: WritePointer, latest: &mut Latest) -> Result<bool, Full> {
        let end = self.group_commit.core().invalidate(tx, InvalidCause::Asked);
        known(end, tx, latest).map(|answer| matches!(answer, Answer::Known(_)))
    }

    fn reset(&mut self, connection: &mut Connection, id: u64, store: u128) {
        if store != self.group_commit.store().0 {
            let message = "this is another store than the one to be reset";
            return ErrorReply::new(ErrorCode::WrongStore, message).encode(&mut connection.output, id);
        }
        match self.group_commit.reset() {
            Ok((floor, ticket)) => {
                let mut bytes = Vec::new();
                reply::reset(&mut bytes, id, floor);
                self.answer(connection, Latest(Some(ticket)), LateReply::Ready(bytes));
            }
            Err(full) => overloaded(connection, id, full),
        }
    }

    /// The counters; what the desk does not know of is left for the pipeline.
    pub fn state(&mut self, now: Now) -> State {
        let visibility_bound = self.group_commit.visibility_bound(now);
        let (group_commit, published) = (&self.group_commit, self.group_commit.published());
        let snapshot = group_commit.snapshot();
        State {
            store: seriatim_wire::SequencerId(group_commit.store().0),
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

    /// Sends a reply now, or lets it wait for its ticket.
    fn answer(&mut self, connection: &mut Connection, latest: Latest, reply: LateReply) {
        self.answer_to(connection, latest, reply, (0, None));
    }

    /// As [`RequestHandler::answer`], where the disk has so many bytes of change ids to take first; and when it was read, if the request was a
    /// commit.
    fn answer_to(
        &mut self,
        connection: &mut Connection,
        latest: Latest,
        reply: LateReply,
        (bytes, committed_at): (usize, Option<Duration>),
    ) {
        match latest.0.filter(|ticket| !self.group_commit.is_released(*ticket)) {
            None => reply.write(&self.group_commit, &mut connection.output),
            Some(ticket) => {
                if !self.is_patient {
                    // An older ticket than the last one (of an end that somebody else asked for) waits behind that.
                    let last = self.waiting.back().map_or(ticket, |last| last.ticket.max(ticket));
                    self.group_commit.hasten_to(last);
                }
                connection.waiting += 1;
                self.waiting_bytes += bytes;
                self.waiting.push_back(Waiting { ticket, connection: connection.id, reply, bytes, committed_at });
            }
        }
    }

    /// Another run begins. Nobody waits for anything of the one before.
    #[cfg(feature = "cluster")]
    pub fn begin_run(&mut self) {
        self.waiting.clear();
        self.waiting_bytes = 0;
        self.fences.clear();
        self.images.clear();
        self.unpublished = Default::default();
    }

    /// What the last reply that waits is waiting for.
    pub fn last_awaited(&self) -> Option<Ticket> {
        self.waiting.back().map(|last| last.ticket)
    }

    /// Hands out the replies whose tickets are released: to whom, and what writes it.
    pub fn release(&mut self, now: Now, mut deliver: impl FnMut(ConnectionId, &mut dyn FnMut(&mut Vec<u8>))) {
        while self.waiting.front().is_some_and(|first| self.group_commit.is_released(first.ticket)) {
            let Waiting { connection, reply, bytes, committed_at, .. } =
                self.waiting.pop_front().expect("the front was just looked at");
            self.waiting_bytes -= bytes;
            if let Some(at) = committed_at {
                let took = now.monotonic.saturating_sub(at);
                self.counts.commit_time.note(took.as_micros() as u64);
                self.note_slow_commit(took, now);
            }
            let mut reply = Some(reply);
            deliver(connection, &mut |output| {
                reply.take().into_iter().for_each(|reply| reply.write(&self.group_commit, output));
            });
        }
        self.release_fences(now, &mut deliver);
    }

    fn note_slow_commit(&mut self, took: Duration, now: Now) {
        if took >= SLOW_COMMIT
            && let Some(others) = self.slow_commits.happened(now.monotonic)
        {
            let ms = took.as_millis() as u64;
            tracing::warn!(ms, others, "a commit took long: see the times of syncs, and who else uses the disk");
        }
    }
}

impl LateReply {
    /// Adds the answers to the next slice of the same request.
    fn extend(&mut self, next: LateReply) {
        match (self, next) {
            (LateReply::Commit(_, all), LateReply::Commit(_, more)) => all.extend(more),
            (LateReply::Checks(_, all), LateReply::Checks(_, more)) => all.extend(more),
            (LateReply::Statuses(.., all), LateReply::Statuses(.., more)) => all.extend(more),
            (LateReply::Bools(.., all), LateReply::Bools(.., more)) => all.extend(more),
            _ => unreachable!("slices of one request have one kind of answer"),
        }
    }

    fn write<S: Storage>(self, group_commit: &GroupCommit<S>, output: &mut Vec<u8>) {
        match self {
            LateReply::Ready(bytes) => output.extend_from_slice(&bytes),
            LateReply::Commit(id, outcomes) => {
                reply::commit(output, id, outcomes.into_iter().map(|outcome| known_by_now(outcome, group_commit)));
            }
            LateReply::Statuses(op, id, statuses) => {
                let statuses = statuses.into_iter().map(|status| match status {
                    Answer::Known(status) => status,
                    Answer::Asked(tx) => group_commit.published().status(tx),
                });
                reply::statuses(output, op, id, statuses);
            }
            LateReply::Bools(op, id, bools) => reply::bools(output, op, id, bools),
            LateReply::Checks(id, checks) => {
                reply::can_commit(output, id, checks.into_iter().map(|check| known_by_now(check, group_commit)));
            }
            LateReply::Checkpoints(id, answers) => {
                let answers = answers.into_iter().map(|answer| match answer {
                    CheckpointAnswer::Now(answer) => known_by_now(answer, group_commit),
                    CheckpointAnswer::Repeated(tx, number) => group_commit.given_before(tx, number),
                });
                reply::checkpoint(output, id, answers);
            }
            LateReply::Batch(id, said) => reply::batch(output, id, &said.by(group_commit.published())),
        }
    }
}

fn known_by_now<T, S: Storage>(
    answer: Answer<Result<T, CommitError>>,
    group_commit: &GroupCommit<S>,
) -> Result<T, CommitError> {
    match answer {
        Answer::Known(known) => known,
        Answer::Asked(tx) => Err(CommitError::NotInProgress { tx, ended: group_commit.published().status(tx) }),
    }
}

fn commit_bytes(id: u64, outcomes: Vec<CommitAnswer>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(32 + 4 * outcomes.len());
    let outcomes = outcomes.into_iter().map(|outcome| match outcome {
        Answer::Known(outcome) => outcome,
        Answer::Asked(_) => unreachable!("frames that ask are written when they leave"),
    });
    reply::commit(&mut bytes, id, outcomes);
    bytes
}

/// What an end that the table knows answers.
fn known(end: End, tx: WritePointer, latest: &mut Latest) -> Result<Answer<Status>, Full> {
    match end {
        End::Ended { status, ticket } => {
            latest.note(ticket);
            Ok(Answer::Known(status))
        }
        End::Ending { ticket } => {
            latest.note(ticket);
            Ok(Answer::Asked(tx))
        }
        End::Unknown => Ok(Answer::Asked(tx)),
        End::Denied(error) => Err(full_of(error)),
    }
}

fn full_of(error: CommitError) -> Full {
    match error {
        CommitError::Overloaded(full) => full,
        error => panic!("an end was denied for another reason than room: {error}"),
    }
}

fn overloaded(connection: &mut Connection, id: u64, full: Full) {
    let message = full.to_string();
    let reply = ErrorReply::new(ErrorCode::Overloaded, &message).with_numbers(full as u64, 0);
    reply.encode(&mut connection.output, id);
}
