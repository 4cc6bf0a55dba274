//! Sliced requests, decided one step at a time: lists of many items, and commits and checks of large change sets.
//!
//! Small items are decided a few at a time by the code for short requests. A large commit goes through these phases:
//!
//! ```text
//!  copy ──▶ check ──▶ log slices ──▶ commit ──▶ reply waits for its group
//!                                      └──▶ store in the conflict index
//! ```

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::event::IdBytes;
use seriatim_core::feed::FeedWrites;
use seriatim_core::{Advice, ChangeSet, Full, LargeCommit, Sequencer, WritePointer};
use seriatim_engine::Now;
use seriatim_engine::driver::decide::{self, Decided, Due};
use seriatim_wal::Storage;
use seriatim_wire::feed::{self, FeedOp};
use seriatim_wire::{CommitItem, Frame, Op};

use super::{AnyRequest, Cost, Origin, PendingReply, RequestHandler};
use crate::transport::connection::Connection;
use crate::transport::network::ConnectionId;

/// Bytes of a change ID or a pointer in a request.
const WORD_BYTES: usize = 8;
/// Without other clients a group takes this many times as many IDs, which saves syncs.
const ALONE_FACTOR: usize = 4;
/// An ID is copied this many times as fast as it is checked.
const COPY_FACTOR: usize = 8;

/// The result of one step of long work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    More,
    /// The next step needs the log to advance.
    WaitsForLog,
    Done,
}

/// The state of sliced requests.
#[derive(Default)]
pub(super) struct Sliced {
    request: Option<LongRequest>,
    /// A decided commit whose IDs are still entering the conflict index. It outlives its connection.
    storing: Option<LargeCommit<Arc<ChangeSet>>>,
    /// Transactions whose large set passed a check: their commit is a short frame, and long work.
    checked: Vec<WritePointer>,
}

struct LongRequest {
    connection: ConnectionId,
    started: Duration,
    /// Bytes of the body whose items are answered.
    done: usize,
    answers: Option<Due<PendingReply>>,
    /// The next item, if it is large and begun.
    item: Option<(WritePointer, Phase)>,
}

enum Phase {
    Copying(ChangeSet),
    /// A check before a commit, with the number of IDs that have passed.
    Advising(Arc<ChangeSet>, usize),
    Committing(LargeCommit<Arc<ChangeSet>>),
}

impl Sliced {
    pub fn forget_ended(&mut self, core: &Sequencer) {
        self.checked.retain(|tx| core.look(*tx).is_some());
    }
}

impl LongRequest {
    fn answer(&mut self, answers: Due<PendingReply>, bytes: usize) {
        self.done += bytes;
        match &mut self.answers {
            Some(all) => {
                let more = all.absorb(answers);
                all.answer.extend(more);
            }
            None => self.answers = Some(answers),
        }
    }
}

impl<S: Storage> RequestHandler<S> {
    /// Whether a request is decided by [`Self::step_sliced`].
    pub fn is_sliced(&self, frame: &Frame<'_>) -> bool {
        if frame.body.len() > WORD_BYTES * self.group_commit.slicing().large_ids {
            let lists = [Op::CanCommit, Op::Abort, Op::Invalidate, Op::Settle, Op::Status, Op::Truncate];
            return is_commit(frame) || lists.iter().any(|op| *op as u8 == frame.op);
        }
        !self.run.sliced.checked.is_empty() && is_commit(frame) && items(frame).any(|(item, ..)| self.is_large(&item))
    }

    fn is_large(&self, item: &CommitItem<'_>) -> bool {
        item.ids_len() > self.group_commit.slicing().large_ids
            || (item.checked.is_some() && self.run.sliced.checked.contains(&item.tx))
    }

    /// Whether a large commit is still being stored.
    pub fn is_storing(&self) -> bool {
        self.run.sliced.storing.is_some()
    }

    /// Stores the next IDs of that commit in the conflict index.
    pub fn step_storing(&mut self) {
        self.run.sliced.storing.take_if(|commit| commit.store(self.group_commit.slicing().step_ids));
    }

    /// One step of a valid request for which [`Self::is_sliced`] held. The caller passes the same frame until it is
    /// done or abandoned, and only while no commit is being stored.
    pub fn step_sliced(&mut self, connection: &mut Connection, frame: &Frame<'_>, now: Now, is_alone: bool) -> Step {
        let origin = Origin::of(connection, frame);
        let writes = frame.op != Op::Status as u8 && frame.op != Op::CanCommit as u8;
        let is_commit = is_commit(frame);
        let mut request = match self.run.sliced.request.take() {
            Some(request) => request,
            None if writes && self.group_commit.is_out_of_space() => {
                self.deny_for_space(origin);
                return Step::Done;
            }
            None if is_commit && self.is_over_limit(0) => {
                origin.overloaded(Full::EventRing);
                return Step::Done;
            }
            None => {
                let (connection, started) = (origin.connection.id, now.monotonic);
                LongRequest { connection, started, done: 0, answers: None, item: None }
            }
        };
        let step = match self.step_request(&mut request, frame, now, is_alone) {
            Ok(step) => step,
            Err(full) => {
                origin.overloaded(full);
                return Step::Done;
            }
        };
        if request.done < frame.body.len() {
            self.run.sliced.request = Some(request);
            return step;
        }
        let cost = is_commit.then_some(Cost { bytes: frame.body.len(), received_at: Some(request.started) });
        self.answer_with_cost(origin, request.answers.expect("a long request has items"), cost.unwrap_or_default());
        Step::Done
    }

    fn step_request(
        &mut self,
        request: &mut LongRequest,
        frame: &Frame<'_>,
        now: Now,
        is_alone: bool,
    ) -> Result<Step, Full> {
        let rest = Frame { body: &frame.body[request.done..], ..*frame };
        let step_bytes = WORD_BYTES * self.group_commit.slicing().step_ids;
        let mut bytes = step_bytes.min(rest.body.len());
        if is_commit(frame) || frame.op == Op::CanCommit as u8 {
            bytes = 0;
            let mut small = items(&rest).take_while(|(item, ..)| request.item.is_none() && !self.is_large(item));
            while let Some((.., length)) = small.next().filter(|_| bytes < step_bytes) {
                bytes += length;
            }
        }
        if bytes == 0 {
            return Ok(self.step_large_item(request, &rest, now, is_alone));
        }
        let answers = match AnyRequest::decode(&Frame { body: &rest.body[..bytes], ..rest }) {
            Ok(AnyRequest::Plain(slice)) => self.decide_list(frame.id, slice, now)?,
            Ok(AnyRequest::CommitWithWrites(slice)) => self.commit_items_with_writes(frame.id, slice, now),
            _ => unreachable!("items of a valid list"),
        };
        request.answer(answers, bytes);
        // Otherwise many slices would collect in one group, which is published whole.
        request
            .answers
            .iter()
            .filter_map(|all| all.ticket)
            .for_each(|ticket| self.group_commit.request_sync_to(ticket));
        Ok(Step::More)
    }

    /// One step of the first item of `rest`.
    fn step_large_item(&mut self, request: &mut LongRequest, rest: &Frame<'_>, now: Now, is_alone: bool) -> Step {
        let (item, writes, bytes) = items(rest).next().expect("an item of a valid request");
        let (core, tx, slicing) = (self.group_commit.core().clone(), item.tx, self.group_commit.slicing());
        let start = |changes, seed| {
            let mut commit = core.start_large(now.sequencer, tx, item.checkpoints, changes, seed).map_err(Ok)?;
            if let Some(writes) = &writes {
                commit.expect_writes(writes);
            }
            Ok(Phase::Committing(commit))
        };
        let mut step = Step::More;
        let next = match (request.item.take().map(|(_, phase)| phase), item.checked) {
            (None, None) => {
                self.decider.note_size(&core, now, tx, item.ids_len());
                Ok(Phase::Copying(ChangeSet::default()))
            }
            (None, Some(digest)) => match core.checked_changes(tx, digest) {
                Some(changes) => start(changes, self.group_commit.random()),
                None => {
                    // The code for short requests reports why there is no such set.
                    self.run.sliced.checked.retain(|checked| *checked != tx);
                    return Step::More;
                }
            },
            (Some(Phase::Copying(mut changes)), _) if changes.len() < item.ids_len() => {
                copy_more(&item, &mut changes, COPY_FACTOR * slicing.step_ids);
                Ok(Phase::Copying(changes))
            }
            (Some(Phase::Copying(changes)), _) if rest.op == Op::CanCommit as u8 => {
                Ok(Phase::Advising(Arc::new(changes), 0))
            }
            (Some(Phase::Copying(changes)), _) => start(Arc::new(changes), self.group_commit.random()),
            (Some(Phase::Advising(changes, mut done)), _) => {
                if let Some(advice) = core.can_commit_slice(now.sequencer, tx, &changes, &mut done, slicing.step_ids) {
                    if matches!(advice, Advice::Passes { digest } if core.checked_changes(tx, digest).is_some())
                        && !self.run.sliced.checked.contains(&tx)
                    {
                        self.run.sliced.checked.push(tx);
                    }
                    let answer = decide::checked(&self.group_commit, tx, advice);
                    request.answer(answer.map(|one| PendingReply::Checks(rest.id, vec![one])), bytes);
                    return Step::More;
                }
                Ok(Phase::Advising(changes, done))
            }
            (Some(Phase::Committing(mut commit)), _) => {
                let group_ids = slicing.group_ids * if is_alone { ALONE_FACTOR } else { 1 };
                let log = &mut self.group_commit;
                if !commit.check(slicing.step_ids) {
                    Ok(Phase::Committing(commit))
                } else if let Some(decision) = match &writes {
                    None => log.advance_large(tx, &mut commit, group_ids, now.sequencer).map(Ok),
                    Some(writes) => log.advance_large_with_writes(tx, &mut commit, writes, group_ids, now.sequencer),
                } {
                    self.run.sliced.storing = Some(commit);
                    Err(decision)
                } else {
                    step = Step::WaitsForLog;
                    Ok(Phase::Committing(commit))
                }
            }
        };
        match next {
            Ok(phase) => request.item = Some((tx, phase)),
            Err(decision) => {
                self.counts.note_feed_decision(&decision);
                let answer = decision.answer(&self.group_commit, tx);
                request.answer(answer.map(|one| PendingReply::of_commits(writes.is_some(), rest.id, vec![one])), bytes);
            }
        }
        step
    }

    /// Drops the request in progress if it belongs to this connection.
    pub fn abandon_sliced(&mut self, connection: ConnectionId) {
        let request = self.run.sliced.request.take_if(|request| request.connection == connection);
        if let Some((tx, _)) = request.and_then(|request| request.item) {
            self.group_commit.forget_slices(tx);
        }
    }

    /// The run ends: completes the conflict index, and drops every reference to the sequencer.
    #[cfg(feature = "cluster")]
    pub fn end_sliced(&mut self) {
        self.run.sliced = Sliced::default();
    }
}

fn is_commit(frame: &Frame<'_>) -> bool {
    frame.op == Op::Commit as u8 || frame.op == FeedOp::Commit as u8
}

/// The items of a commit or check, each with its writes and its length in bytes.
fn items<'a>(frame: &Frame<'a>) -> impl Iterator<Item = (CommitItem<'a>, Option<FeedWrites<'a>>, usize)> + use<'a> {
    let (has_writes, mut body) = (frame.op == FeedOp::Commit as u8, frame.body);
    std::iter::from_fn(move || {
        let first = match has_writes {
            true => feed::CommitItems::first_of(body).map(|(item, writes, length)| (item, Some(writes), length)),
            false => CommitItem::first_of(body).map(|(item, length)| (item, None, length)),
        };
        first.inspect(|(.., length)| body = &body[*length..])
    })
}

/// Copies at most `ids_max` further IDs of each list.
fn copy_more(item: &CommitItem<'_>, changes: &mut ChangeSet, ids_max: usize) {
    let ChangeSet { writes, reads, marks } = changes;
    for (to, from) in [(writes, item.writes), (reads, item.reads), (marks, item.marks)] {
        let rest = &from.bytes()[to.len()..];
        to.reserve_exact(rest.len());
        to.extend(IdBytes::new(&rest[..rest.len().min(ids_max)]).iter());
    }
}
