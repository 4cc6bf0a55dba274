//! Turns the sequencer's decisions into answers, and says which ticket each waits for. That is the durability guarantee:
//! no answer reveals a decision that a crash can undo. A server holds the reply, and an embedded sequencer blocks.
//!
//! | outcome | waits for | answer |
//! |---|---|---|
//! | committed, refused, ended, checkpoint taken | its event | known |
//! | denied, or a check without a conflict | nothing | known |
//! | a check that meets a conflict | all decisions so far | known |
//! | another request is ending the transaction | that event | looked up |
//! | repeated checkpoint; settling a refused commit | all decisions so far | looked up |
//! | not open, and the end is published | nothing | known |
//! | not open, and the end may be unpublished | all decisions so far | looked up |
//! | writes that their feed does not take | all decisions so far; nothing for an overload | known |
//!
//! Batches, feeds and admin operations are decided by the group commit, and return a [`Due`] too.

use std::sync::Arc;

use seriatim_core::feed::FeedError;
use seriatim_core::{
    Advice, BulkCommitted, Checkpointing, CommitError, CommitList, CommitNumber, Decision, End, Full, InvalidCause,
    Published, Scratch, Sequencer, SequencerTime, Status, Ticket, WritePointer,
};

/// The decided state and the progress of the log, as a deciding thread knows them.
pub trait Progress {
    /// The decided state.
    fn core(&self) -> &Arc<Sequencer>;

    /// The status of a transaction that is not in the table; `Deciding` if it must be looked up later.
    fn status(&self, tx: WritePointer) -> Status;

    /// Tickets below this one are released.
    fn released_to(&self) -> u64;

    /// Whether the rest of a list of commits is denied. A server checks only once, before a request.
    fn has_run_out_of_space(&self) -> bool {
        false
    }

    /// Whether an answer that waits for this ticket may be given.
    fn is_released(&self, ticket: Ticket) -> bool {
        ticket.0 < self.released_to()
    }
}

/// An answer, and when it may be given.
#[must_use]
pub struct Due<T> {
    /// The event that must be published first.
    pub ticket: Option<Ticket>,
    /// The answer.
    pub answer: T,
}

impl<T> Due<T> {
    /// An answer that waits for nothing.
    pub fn now(answer: T) -> Due<T> {
        Due { ticket: None, answer }
    }

    /// An answer that waits for an event, if there is one.
    pub fn after(ticket: impl Into<Option<Ticket>>, answer: T) -> Due<T> {
        Due { ticket: ticket.into(), answer }
    }

    /// An answer that waits for every decision so far.
    pub(crate) fn after_all(log: &impl Progress, answer: T) -> Due<T> {
        let next = log.core().next_ticket().0;
        Due { ticket: (next > log.released_to()).then(|| Ticket(next - 1)), answer }
    }

    /// Another form of the answer, which is due at the same time.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Due<U> {
        Due { ticket: self.ticket, answer: convert(self.answer) }
    }

    /// Makes this answer wait for a part of it too, and returns the part.
    pub fn absorb<U>(&mut self, part: Due<U>) -> U {
        self.ticket = self.ticket.max(part.ticket);
        part.answer
    }
}

impl<T> FromIterator<Due<T>> for Due<Vec<T>> {
    fn from_iter<I: IntoIterator<Item = Due<T>>>(parts: I) -> Due<Vec<T>> {
        let mut due = Due::now(());
        let answers = parts.into_iter().map(|part| due.absorb(part)).collect();
        due.map(|()| answers)
    }
}

/// The answer about one transaction.
#[derive(PartialEq, Eq, Debug)]
pub enum Answer<T> {
    /// Known when the request was decided.
    Known(T),
    /// Read from the published state when it is due. The decided state could reveal a decision that is not durable.
    Lookup(WritePointer),
}

impl<T> Answer<T> {
    /// The final answer. `look_up` is [`Published::status`], [`not_in_progress`] or [`checkpoint_pointer`].
    pub fn resolve(self, look_up: impl FnOnce(WritePointer) -> T) -> T {
        match self {
            Answer::Known(known) => known,
            Answer::Lookup(tx) => look_up(tx),
        }
    }
}

/// The answer to a commit, a check or a checkpoint.
pub type Outcome<T> = Answer<Result<T, CommitError>>;

/// Looks up the answer to a commit or a check.
pub fn not_in_progress<T>(published: &Published, tx: WritePointer) -> Result<T, CommitError> {
    Err(CommitError::NotInProgress { tx, ended: published.status(tx) })
}

/// Looks up the answer to a checkpoint: the pointer that it took before, if its transaction is still open.
pub fn checkpoint_pointer(published: &Published, tx: WritePointer, number: u32) -> Result<WritePointer, CommitError> {
    let index = number.checked_sub(1).filter(|_| published.open_transaction(tx).is_some());
    let pointer = index.and_then(|index| published.checkpoints(tx).get(index as usize).copied());
    pointer.map_or_else(|| not_in_progress(published, tx), Ok)
}

/// The answer to a commit that was decided singly.
#[inline]
pub fn committed(log: &impl Progress, tx: WritePointer, decision: Decision) -> Due<Outcome<CommitNumber>> {
    match decision {
        Decision::Committed { csn, ticket } => Due::after(ticket, Answer::Known(Ok(csn))),
        Decision::Refused { error, ticket } => Due::after(ticket, Answer::Known(Err(error))),
        Decision::Denied(error) => Due::now(Answer::Known(Err(error))),
        Decision::Ending { ticket } => Due::after(ticket, Answer::Lookup(tx)),
        Decision::Unknown => not_open(log, tx, |ended| Err(CommitError::NotInProgress { tx, ended })),
    }
}

/// The answer to a check.
pub fn checked(log: &impl Progress, tx: WritePointer, advice: Advice) -> Due<Outcome<()>> {
    match advice {
        Advice::Passes { .. } => Due::now(Answer::Known(Ok(()))),
        // The winner is published first, so that a retry starts from a snapshot that holds it.
        Advice::Fails(error @ CommitError::Conflict { .. }) => Due::after_all(log, Answer::Known(Err(error))),
        Advice::Fails(error) => Due::now(Answer::Known(Err(error))),
        Advice::Refused { error, ticket } => Due::after(ticket, Answer::Known(Err(error))),
        Advice::Ending { ticket } => Due::after(ticket, Answer::Lookup(tx)),
        Advice::Unknown => not_open(log, tx, |ended| Err(CommitError::NotInProgress { tx, ended })),
    }
}

/// Takes a transaction's checkpoint with this number.
pub fn checkpoint(
    log: &impl Progress,
    now: SequencerTime,
    tx: WritePointer,
    number: u32,
) -> Due<Outcome<WritePointer>> {
    match log.core().checkpoint(now, tx, number) {
        Checkpointing::Taken { pointer, ticket } => Due::after(ticket, Answer::Known(Ok(pointer))),
        Checkpointing::Repeated => Due::after_all(log, Answer::Lookup(tx)),
        Checkpointing::Refused { error, ticket } => Due::after(ticket, Answer::Known(Err(error))),
        Checkpointing::Denied(error) => Due::now(Answer::Known(Err(error))),
        Checkpointing::Ending { ticket } => Due::after(ticket, Answer::Lookup(tx)),
        Checkpointing::Unknown => not_open(log, tx, |ended| Err(CommitError::NotInProgress { tx, ended })),
    }
}

/// Aborts a transaction. The answer is known if this call ended it. `None` if it is not in the table, and needs the
/// group commit's `abort_absent`.
pub fn abort(core: &Sequencer, tx: WritePointer) -> Result<Option<Due<Answer<Status>>>, Full> {
    ended(tx, core.abort(tx))
}

/// Aborts as many of the first transactions as can be decided together, and returns their number.
pub fn abort_bulk(core: &Sequencer, all: &[WritePointer]) -> Option<Due<usize>> {
    core.abort_bulk(all).map(|(count, ticket)| Due::after(ticket, count))
}

/// Invalidates a transaction. The answer is whether this call ended it.
pub fn invalidate(core: &Sequencer, tx: WritePointer) -> Result<Due<bool>, Full> {
    let due = ended(tx, core.invalidate(tx, InvalidCause::Asked))?;
    Ok(due.map_or(Due::now(false), |due| due.map(|answer| matches!(answer, Answer::Known(_)))))
}

/// Settles a transaction that is in doubt.
pub fn settle(log: &impl Progress, tx: WritePointer) -> Result<Due<Answer<Status>>, Full> {
    Ok(match log.core().settle(tx) {
        // Its commit was refused, which is final, and its client may still roll back.
        None => Due::after_all(log, Answer::Lookup(tx)),
        Some(end) => ended(tx, end)?.unwrap_or_else(|| not_open(log, tx, |status| status)),
    })
}

/// The answer to an attempt to end a transaction; `None` if it is not in the table.
fn ended(tx: WritePointer, end: End) -> Result<Option<Due<Answer<Status>>>, Full> {
    match end {
        End::Ended { status, ticket } => Ok(Some(Due::after(ticket, Answer::Known(status)))),
        End::Ending { ticket } => Ok(Some(Due::after(ticket, Answer::Lookup(tx)))),
        End::Unknown => Ok(None),
        End::Denied(CommitError::Overloaded(full)) => Err(full),
        End::Denied(error) => panic!("an end was denied for a reason other than overload: {error}"),
    }
}

/// The answer about a transaction that is not in the table.
#[cold]
pub(crate) fn not_open<T>(log: &impl Progress, tx: WritePointer, answer: impl FnOnce(Status) -> T) -> Due<Answer<T>> {
    match log.status(tx) {
        // A reset that is not published yet has dropped it, or this thread cannot tell.
        Status::Open | Status::Refused | Status::Deciding => Due::after_all(log, Answer::Lookup(tx)),
        ended => Due::now(Answer::Known(answer(ended))),
    }
}

/// The answers to consecutive commits of a list.
pub enum CommitAnswers {
    /// All of them have committed.
    Bulk(BulkCommitted),
    /// One that was decided singly.
    One(Outcome<CommitNumber>),
    /// One whose writes were not taken. Its transaction is still open.
    Denied(Box<FeedError>),
}

/// The result of a commit that was decided singly, with or without writes.
pub trait Decided {
    /// Its answer.
    fn answer(self, log: &impl Progress, tx: WritePointer) -> Due<CommitAnswers>;
}

impl Decided for Decision {
    #[inline]
    fn answer(self, log: &impl Progress, tx: WritePointer) -> Due<CommitAnswers> {
        committed(log, tx, self).map(CommitAnswers::One)
    }
}

impl Decided for Result<Decision, FeedError> {
    #[inline]
    fn answer(self, log: &impl Progress, tx: WritePointer) -> Due<CommitAnswers> {
        match self {
            Ok(decision) => decision.answer(log, tx),
            Err(error) => refusal_of_feed(log, error).map(|error| CommitAnswers::Denied(Box::new(error))),
        }
    }
}

/// A refusal by the decided state of feeds, which may reveal a removal or a piece that is not durable.
#[cold]
pub(crate) fn refusal_of_feed(log: &impl Progress, error: FeedError) -> Due<FeedError> {
    match error {
        FeedError::TailFull { .. } | FeedError::Overloaded(_) => Due::now(error),
        _ => Due::after_all(log, error),
    }
}

/// Decides a list of commits in order: in bulk as far as possible, and the others singly.
pub struct Commits<'a> {
    list: &'a mut CommitList,
    now: SequencerTime,
    answered: usize,
    /// The part of the last bulk that belongs to later requests.
    rest: Option<BulkCommitted>,
}

impl<'a> Commits<'a> {
    /// Starts at the first commit. Those beyond the end of the list are decided singly.
    #[inline]
    pub fn new(list: &'a mut CommitList, now: SequencerTime) -> Commits<'a> {
        Commits { list, now, answered: 0, rest: None }
    }

    /// The index of the next commit.
    #[inline]
    pub fn position(&self) -> usize {
        self.answered
    }

    /// Decides the commits of the next request, which ends before the index `end`, and passes their answers to `push`.
    /// `singly` decides the commit at an index.
    #[inline]
    pub fn decide_to<D: Decided, E>(
        &mut self,
        end: usize,
        log: &impl Progress,
        scratch: &mut Scratch,
        mut singly: impl FnMut(&CommitList, usize, &mut Scratch) -> Result<(WritePointer, D), E>,
        mut push: impl FnMut(CommitAnswers),
    ) -> Result<Due<()>, E> {
        let mut due = Due::now(());
        while self.answered < end {
            if self.rest.is_none() && log.has_run_out_of_space() {
                push(CommitAnswers::One(Answer::Known(Err(CommitError::Overloaded(Full::Disk)))));
                self.answered += 1;
            } else if let Some(bulk) =
                self.rest.take().or_else(|| log.core().commit_bulk(self.now, self.list, self.answered, scratch))
            {
                let count = bulk.count.min(end - self.answered);
                if count < bulk.count {
                    let first = CommitNumber(bulk.first.0 + count as u64);
                    self.rest = Some(BulkCommitted { first, count: bulk.count - count, ..bulk });
                }
                push(due.absorb(Due::after(bulk.ticket, CommitAnswers::Bulk(BulkCommitted { count, ..bulk }))));
                self.answered += count;
            } else {
                let (tx, decision) = singly(self.list, self.answered, scratch)?;
                push(due.absorb(decision.answer(log, tx)));
                self.answered += 1;
            }
        }
        Ok(due)
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::{BeginOptions, ChangeSet, Owner, Writer};
    use seriatim_wal::MemoryStorage;

    use super::*;
    use crate::clock::SystemClock;
    use crate::group_commit::GroupCommit;
    use crate::options::Options;
    use crate::recovery::recover;

    #[test]
    fn no_answer_is_due_before_what_it_reveals() {
        let (options, clock) = (Options::default(), SystemClock::default());
        let mut ready = recover(MemoryStorage::new(), &options, &clock, false).unwrap();
        let now = ready.take_report_and_times().1.look(&clock).sequencer;
        let mut log = GroupCommit::new(ready, &options, 1);
        let core = log.core().clone();
        let begun = core.admit(now, &BeginOptions::default(), Writer::Registered, &[(3, Owner::default())]).unwrap();
        let [winner, loser, open] = [0, 1, 2].map(|place| WritePointer(begun.begun.first.0 + place));
        let changes = ChangeSet::of_writes([b"key".as_slice()]);
        let commit = |tx| committed(&log, tx, core.commit(now, tx, &changes, &mut Scratch::default())).ticket;
        let check = |tx| checked(&log, tx, core.can_commit(now, tx, &changes, &mut Scratch::default())).ticket;
        let last = || Some(Ticket(core.next_ticket().0 - 1));

        assert_eq!(check(winner), None);
        let won = commit(winner);
        assert_eq!(won, last());
        assert_eq!(check(loser), won, "a retry must see the winner");
        let refused = commit(loser);
        assert_eq!(refused, last());
        let taken = checkpoint(&log, now, open, 1).ticket;
        assert_eq!(taken, last());
        assert!(won < refused && refused < taken);
        for (tx, ticket) in [(winner, won), (loser, refused)] {
            assert_eq!([commit(tx), check(tx), checkpoint(&log, now, tx, 1).ticket], [ticket; 3]);
        }
        let ends = [settle(&log, winner).unwrap(), abort(&core, winner).unwrap().unwrap()];
        assert!(ends.iter().all(|due| due.ticket == won && due.answer == Answer::Lookup(winner)));
        assert_eq!(invalidate(&core, winner).unwrap().ticket, won);
        assert_eq!([settle(&log, loser).unwrap().ticket, checkpoint(&log, now, open, 1).ticket], [taken; 2]);

        let reset = log.reset().unwrap().ticket;
        assert_eq!(reset, last());
        let ends = [settle(&log, open).unwrap(), log.abort_absent(open).unwrap()];
        assert!(ends.iter().all(|due| due.ticket == reset && due.answer == Answer::Lookup(open)));
    }
}
