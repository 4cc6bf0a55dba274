//! The begins and commits of one turn of the event loop or of a worker, which are collected and then decided together.
//!
//! Up to 64 commits take one reservation, and so do up to 64 begin requests with equal options, whichever connections
//! sent them. A commit that meets a conflict or a claimed bucket is decided alone, as are begins that cannot all
//! succeed.
//!
//! The collected commits are decided before the collected begins. Each connection's requests are still decided in the
//! order sent, by two rules: the collected requests are decided before a commit that follows a begin of the same
//! connection, and before every request that is not collected. Between connections, the requests of one turn have no
//! order, because none of them has been answered.

use seriatim_core::{BeginError, ChangeId, CommitList, Full, Kind, Owner, Status, WritePointer};
use seriatim_engine::Now;
use seriatim_engine::driver::decide::{self, Answer, Commits, Due};
use seriatim_wire::feed::FeedOp;
use seriatim_wire::{Block, CommitItem, FLAG_CHAINED, FLAG_QUEUED, Frame, Op, Pointers, Request, Role, reply};

use super::begins::refusal_after_wait;
use super::commits::commit_cost;
use super::overload::Verdict;
use super::{AnyRequest, Handler, LogView, Origin, PendingReply, WaitingBegin};
use crate::transport::connection::{Connection, Connections};
use crate::transport::network::ConnectionId;

/// Commits, or begin requests, from which the collected ones are decided.
const TURN_MAX: usize = 64;
/// The most begin requests that leave the queue for credit at once.
const CREDITED_PER_TURN: usize = 4 * TURN_MAX;
/// Excluded pointers from which a snapshot counts as large.
const LARGE_SNAPSHOT: u64 = 1 << 14;

/// The requests that are collected and not decided yet.
#[derive(Default)]
pub(crate) struct Turn {
    frames: Vec<CommitFrame>,
    commits: CommitList,
    /// The size of the change IDs and writes of all `frames`.
    bytes: usize,
    /// Each with whether it is chained.
    begins: Vec<(WaitingBegin, bool)>,
    /// Working memory for the begins.
    due: Vec<WaitingBegin>,
    shares: Vec<(u32, Owner)>,
    /// Snapshots are large. Begins are decided one by one, so that each reply counts against its connection's limit.
    has_large_snapshots: bool,
    /// See [`Slicing::large_ids`](crate::Slicing::large_ids).
    large_ids: usize,
}

struct CommitFrame {
    connection: ConnectionId,
    id: u64,
    flags: u8,
    has_writes: bool,
    /// The index after its last commit in the list.
    end: usize,
    /// The size of its change IDs and writes.
    bytes: usize,
}

/// What became of a frame that was offered to a turn.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Taken {
    Yes,
    /// Offer it again after [`Handler::decide_turn`].
    Later,
    /// Only the event loop can answer it.
    No,
}

/// The connections that have sent a turn's requests.
pub(crate) struct Senders<'c> {
    pub all: &'c mut Connections,
    /// The connection whose frames are being decided, if the event loop has taken it out of `all` for that.
    pub current: Option<&'c mut Connection>,
}

impl<'c> Senders<'c> {
    pub fn of(all: &'c mut Connections) -> Senders<'c> {
        Senders { all, current: None }
    }

    fn get(&mut self, id: ConnectionId) -> &mut Connection {
        match self.current.as_deref_mut() {
            Some(current) if current.id == id => current,
            _ => self.all.get_mut(&id).map(Box::as_mut).expect("a connection leaves together with its requests"),
        }
    }
}

impl Turn {
    /// Notes how many pointers the newest snapshot excludes, and from how many change IDs a request is sliced.
    pub fn set_sizes(&mut self, excluded: u64, large_ids: usize) {
        self.has_large_snapshots = excluded > LARGE_SNAPSHOT;
        self.large_ids = large_ids;
    }

    /// The operations that a turn collects.
    pub fn collects(op: u8) -> bool {
        op == Op::Begin as u8 || op == Op::Commit as u8 || op == FeedOp::Commit as u8
    }

    /// The operations that workers answer.
    pub fn takes(op: u8) -> bool {
        const DECIDED_ALONE: [Op; 5] = [Op::CanCommit, Op::Abort, Op::Timestamps, Op::Snapshot, Op::Ping];
        Turn::collects(op) || DECIDED_ALONE.iter().any(|alone| *alone as u8 == op)
    }

    #[cfg(feature = "cluster")]
    pub fn commits_len(&self) -> usize {
        self.frames.last().map_or(0, |frame| frame.end)
    }

    pub fn is_empty(&self) -> bool {
        self.frames.is_empty() && self.begins.is_empty()
    }

    fn is_full(&self) -> bool {
        let begins_max = if self.has_large_snapshots { 1 } else { TURN_MAX };
        self.commits.len().max(self.frames.len()) >= TURN_MAX || self.begins.len() >= begins_max
    }

    /// Whether the collected requests must be decided before this request can be collected.
    pub fn must_precede(&self, sender: ConnectionId, request: &AnyRequest<'_>) -> bool {
        let is_commit = matches!(request, AnyRequest::Plain(Request::Commit(_)) | AnyRequest::CommitWithWrites(_));
        // The frames of one connection are collected one after the other, so only the last begin can be the sender's.
        let follows_begin = self.begins.last().is_some_and(|(begin, _)| begin.connection == sender);
        self.is_full() || (is_commit && follows_begin)
    }

    /// Adds a frame of commits, unless one of them cannot go into a list. `append` returns the size of what it appends.
    fn add_commits(
        &mut self,
        origin: &Origin<'_>,
        has_writes: bool,
        append: impl FnOnce(&mut CommitList) -> usize,
    ) -> bool {
        let start = self.commits.len();
        let bytes = append(&mut self.commits);
        if self.commits.has_placeholder(start) {
            self.commits.truncate(start);
            return false;
        }
        let (connection, id, flags) = (origin.connection.id, origin.id, origin.flags);
        self.frames.push(CommitFrame { connection, id, flags, has_writes, end: self.commits.len(), bytes });
        self.bytes += bytes;
        true
    }
}

impl<L: LogView> Handler<L> {
    /// Decodes a frame that can meet no error, limit or queue before it is decided. `None` for any other frame, which
    /// needs the event loop's admission.
    #[inline]
    pub fn decode_ordinary<'f>(
        &self,
        turn: &Turn,
        connection: &Connection,
        frame: &Frame<'f>,
    ) -> Option<AnyRequest<'f>> {
        let is_small = frame.body.len() <= size_of::<ChangeId>() * turn.large_ids;
        // A begin adds no waiting bytes, and must not pass the begins that wait for credit.
        let has_room = !self.is_over_limit(turn.bytes) || frame.op == Op::Begin as u8;
        if frame.flags & FLAG_QUEUED != 0 || !is_small || !has_room {
            return None;
        }
        AnyRequest::decode(frame).ok().filter(|request| self.is_own(connection, request))
    }

    /// Adds a request from [`Self::decode_ordinary`] to the turn, which must not [precede](Turn::must_precede) it.
    /// Returns false, and adds nothing, unless the request is a begin or has only commits that can join a bulk.
    #[inline]
    pub fn collect(&self, turn: &mut Turn, origin: &Origin<'_>, request: &AnyRequest<'_>) -> bool {
        match request {
            AnyRequest::Plain(Request::Begin(request)) => {
                turn.begins.push((self.waiting_begin(origin, request), origin.has(FLAG_CHAINED)));
                true
            }
            AnyRequest::Plain(Request::Commit(items)) => {
                turn.add_commits(origin, false, |list| size_of::<ChangeId>() * items.append_to(list))
            }
            AnyRequest::CommitWithWrites(items) => turn.add_commits(origin, true, |list| items.append_to(list)),
            _ => false,
        }
    }

    /// For a worker: collects a frame, or decides it if it is neither a begin nor a plain commit.
    pub fn offer(&mut self, turn: &mut Turn, connection: &mut Connection, frame: &Frame<'_>, now: Now) -> Taken {
        if !Turn::takes(frame.op) {
            return Taken::No;
        }
        let Some(request) = self.decode_ordinary(turn, connection, frame) else { return Taken::No };
        if turn.must_precede(connection.id, &request) {
            return Taken::Later;
        }
        let origin = Origin::of(connection, frame);
        if self.collect(turn, &origin, &request) {
            return Taken::Yes;
        }
        match request {
            _ if !turn.is_empty() => return Taken::Later,
            AnyRequest::CommitWithWrites(items)
                if !self.names_large_set(items.clone().map(|(item, _)| item), turn.large_ids) =>
            {
                self.commit_with_writes(origin, items, now)
            }
            AnyRequest::Plain(request) => return self.decide_alone(origin, request, turn.large_ids, now),
            _ => return Taken::No,
        }
        Taken::Yes
    }

    /// Decides a request that a turn does not collect.
    fn decide_alone(&mut self, origin: Origin<'_>, request: Request<'_>, large_ids: usize, now: Now) -> Taken {
        let (id, output) = (origin.id, &mut origin.connection.output);
        match request {
            Request::Commit(items) if self.names_large_set(items.clone(), large_ids) => return Taken::No,
            Request::Commit(items) => self.commit(origin, items, now),
            Request::CanCommit(items) => {
                let due = self.check_items(id, items, now);
                self.answer(origin, due);
            }
            Request::Abort(all) => return self.abort_plain(origin, all),
            Request::Timestamps { count } => {
                self.group_commit.core().tick(now.wall_ms);
                self.timestamps(output, id, count);
            }
            Request::Snapshot { base } => {
                let log = &self.group_commit;
                let newest = log.core().snapshot();
                let last = &mut origin.connection.last_snapshot;
                log.send_snapshot(last, base, &newest, |base| reply::snapshot(output, id, &newest, base));
            }
            Request::Ping(bytes) => reply::ping(output, id, bytes),
            _ => return Taken::No,
        }
        Taken::Yes
    }

    /// Whether the connection may certainly send this request. A pointer that is not in the table may be another
    /// session's a moment later.
    fn is_own(&self, connection: &Connection, request: &AnyRequest<'_>) -> bool {
        let core = self.group_commit.core();
        let is_doubtful = |tx| core.view(tx).is_none_or(|open| ![0, connection.session].contains(&open.owner));
        connection.credentials.role == Role::Admin || !request.names_any(is_doubtful)
    }

    /// Whether a commit names a checked set that must be decided in slices.
    fn names_large_set<'a>(&self, items: impl Iterator<Item = CommitItem<'a>>, large_ids: usize) -> bool {
        let mut sets = items.filter_map(|item| self.group_commit.core().checked_changes(item.tx, item.checked?));
        sets.any(|set| set.len() > large_ids)
    }

    /// Aborts open SHORT transactions. If another end comes in between, the event loop decides the frame again, which is
    /// idempotent.
    fn abort_plain(&mut self, origin: Origin<'_>, all: Pointers<'_>) -> Taken {
        let core = self.group_commit.core();
        let is_plain =
            |tx| core.view(tx).is_some_and(|open| open.kind == Kind::Short && open.status != Status::Deciding);
        if !all.iter().all(is_plain) {
            return Taken::No;
        }
        let (mut due, mut statuses) = (Due::now(()), Vec::with_capacity(all.len()));
        for tx in all.iter() {
            let Ok(Some(ended @ Due { answer: Answer::Known(_), .. })) = decide::abort(core, tx) else {
                return Taken::No;
            };
            self.counts.aborted.add(1);
            self.decider.ended += 1;
            statuses.push(due.absorb(ended));
        }
        let due = due.map(|()| PendingReply::Statuses(Op::Abort, origin.id, statuses));
        self.answer(origin, due);
        Taken::Yes
    }

    /// Decides the collected requests, and writes or holds their replies.
    pub fn decide_turn(&mut self, turn: &mut Turn, senders: &mut Senders<'_>, now: Now) {
        self.commit_turn(turn, senders, now);
        for (begin, is_chained) in turn.begins.drain(..) {
            let connection = senders.get(begin.connection);
            if !is_chained {
                turn.due.push(begin);
            } else if let Some(begin) = self.defer(connection, begin) {
                self.admit_waited(&mut turn.due, connection, begin);
            }
        }
        self.begin_with_credit(turn, senders, now);
    }

    /// Decides the chained begins whose commits are released, and the begins that have got credit. Passes their connections to `touch`.
    pub fn begin_released(
        &mut self,
        turn: &mut Turn,
        connections: &mut Connections,
        now: Now,
        mut touch: impl FnMut(ConnectionId),
    ) {
        while let Some(begin) = self.next_chained() {
            // The event loop closes a broken connection without waiting for its chained begins.
            let Some(connection) = connections.get_mut(&begin.connection) else { continue };
            connection.waiting -= 1;
            connection.chained -= 1;
            touch(connection.id);
            self.admit_waited(&mut turn.due, connection, begin);
            if turn.has_large_snapshots || turn.due.len() == TURN_MAX {
                self.begin_with_credit(turn, &mut Senders::of(connections), now);
            }
        }
        self.begin_with_credit(turn, &mut Senders::of(connections), now);
        if self.run.begin_queue.len() > 0 {
            self.begin_credited(turn, connections, now, touch);
        }
    }

    /// Decides a turn's share of the begins that have waited for credit, and passes their connections to `touch`.
    fn begin_credited(
        &mut self,
        turn: &mut Turn,
        connections: &mut Connections,
        now: Now,
        mut touch: impl FnMut(ConnectionId),
    ) {
        for _ in 0..CREDITED_PER_TURN {
            let Some((begin, waited, verdict)) = self.run.begin_queue.pop(connections, false, now.monotonic) else {
                break;
            };
            self.saturation.begin_wait.note(waited.as_micros() as u64);
            touch(begin.connection);
            let connection = connections.get_mut(&begin.connection).expect("the queue has found the connection");
            match verdict {
                Verdict::Refused => self.refuse_as_saturated(connection, &begin),
                _ => self.admit_waited(&mut turn.due, connection, begin),
            }
            if turn.has_large_snapshots || turn.due.len() == TURN_MAX {
                self.begin_turn(turn, &mut Senders::of(connections), now);
            }
        }
        self.begin_turn(turn, &mut Senders::of(connections), now);
    }

    /// Decides the due begins, except those that have to wait for credit or are refused (`overload.rs`).
    #[inline]
    fn begin_with_credit(&mut self, turn: &mut Turn, senders: &mut Senders<'_>, now: Now) {
        if self.run.begin_queue.is_rationed() {
            turn.due.retain(|begin| {
                let connection = senders.get(begin.connection);
                let verdict = self.run.begin_queue.offer(connection, *begin, now.monotonic);
                if verdict == Verdict::Refused {
                    self.refuse_as_saturated(connection, begin);
                }
                verdict == Verdict::Begins
            });
        }
        self.begin_turn(turn, senders, now);
    }

    fn refuse_as_saturated(&mut self, connection: &mut Connection, begin: &WaitingBegin) {
        self.answer_begin(connection, begin.id, None, Err(BeginError::Overloaded(Full::OpenTransactions)));
    }

    fn admit_waited(&mut self, due: &mut Vec<WaitingBegin>, connection: &mut Connection, begin: WaitingBegin) {
        match refusal_after_wait(connection) {
            None => due.push(begin),
            Some(full) => self.answer_begin(connection, begin.id, None, Err(BeginError::Overloaded(full))),
        }
    }

    fn commit_turn(&mut self, turn: &mut Turn, senders: &mut Senders<'_>, now: Now) {
        let mut commits = Commits::new(&mut turn.commits, now.sequencer);
        for CommitFrame { connection, id, flags, has_writes, end, bytes } in turn.frames.drain(..) {
            let log = &self.group_commit;
            let due = self.decider.commit((log, &self.counts, now), (&mut commits, end), |list, index, scratch| {
                let (tx, changes) = list.get(index).expect("a turn has no placeholders");
                let decision = match list.writes(index) {
                    None => Ok(log.core().commit(now.sequencer, tx, &changes, scratch)),
                    Some(writes) => log.core().commit_with_writes(now.sequencer, tx, &changes, &writes, scratch),
                };
                (tx, changes.len(), decision)
            });
            let origin = Origin { connection: senders.get(connection), id, flags };
            let due = due.map(|answers| PendingReply::of_commits(has_writes, id, answers));
            self.answer_with_cost(origin, due, commit_cost(bytes, now));
        }
        turn.commits.clear();
        turn.bytes = 0;
    }

    fn begin_turn(&mut self, turn: &mut Turn, senders: &mut Senders<'_>, now: Now) {
        let Turn { due, shares, .. } = turn;
        if !due.is_empty() {
            self.group_commit.tick(now);
        }
        for alike in due.chunk_by(|one, next| (one.options, one.writer) == (next.options, next.writer)) {
            shares.clear();
            shares.extend(alike.iter().map(|begin| (begin.count, begin.owner)));
            let Ok(admitted) =
                self.group_commit.core().admit(now.sequencer, &alike[0].options, alike[0].writer, shares)
            else {
                for begin in alike {
                    let begun = self.admit_waiting(begin, now);
                    self.answer_begin(senders.get(begin.connection), begin.id, begin.base, begun);
                }
                continue;
            };
            self.note_begun(&admitted.begun);
            let mut first = admitted.begun.first;
            for begin in alike {
                let block = Block { first, count: begin.count.into() };
                first = WritePointer(first.0 + block.count);
                self.write_begin(senders.get(begin.connection), begin.id, block, &admitted, begin.base);
            }
        }
        due.clear();
    }
}
