//! The work on one *step*: a request of a transaction, with some writes and then one action, such as a read or the
//! commit. A single read, which has a snapshot in place of a transaction, is a step too.
//!
//! The same code runs in the server's loop and in the batches of worker threads. It goes as far as its thread may wait,
//! and then names the work queue (lane) in which the step goes on. A read is always tried from memory first.

use seriatim_core::WritePointer;
use seriatim_kv::Error;
use seriatim_kv::hosted::{Held, Host, Lookup, Misses, Patience, ReadContext, Recalled, SingleRead};
use seriatim_wire::tables::jobs::{JobAction, JobStep};
use seriatim_wire::tables::replies::{Found, Reply, ResultWriter};
use seriatim_wire::tables::{Action, Part, Step};

use crate::job::{Request, Work};
use crate::lanes::Lane;
use crate::rights::Limited;
use crate::{consume, failure};

/// A read is not answered at once while its connection has this many bytes of replies to send. The read is queued, and
/// then waits until its client has taken enough replies.
pub(crate) const UNSENT_BYTES_MAX: usize = 2 << 20;

/// The pointer in the reply to a read without a transaction. The protocol has no reply without a pointer, and no
/// sequencer issues this one.
const NO_TRANSACTION: WritePointer = WritePointer(1);

/// How far the work on a step has come.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    /// The reply has been written.
    Answered,
    /// The step goes on in the work queue that [`Work::lane`] names.
    Queued,
    /// The step is a commit, its writes are in the transaction, and this thread has to commit the transaction now.
    MayCommit,
}

/// The result of a step's action, as far as this thread could do the action.
enum Outcome {
    /// The reply has been written. `has_more` says whether it leaves keys or entries for a further request.
    Answered {
        has_more: bool,
    },
    GoesOn(Lane),
    MayCommit,
}

/// Works on one step.
pub(crate) struct Stepper<'a, 'h> {
    pub host: &'h Host,
    pub request: &'a Request<'h>,
    /// The work queue from which this thread has taken the request. `None` in the server's loop.
    pub lane: Option<Lane>,
    pub context: &'a mut ReadContext,
    /// The buffer to which the reply is appended.
    pub out: &'a mut Vec<u8>,
}

impl<'h> Stepper<'_, 'h> {
    /// Works on a step whose `work` has a transaction or the snapshot of a single read.
    pub fn advance(mut self, step: &Step<'_>, work: &mut Work<'h>) -> Progress {
        let outcome = if work.single.is_some() { self.read_alone(step, work) } else { self.transact(step, work) };
        match outcome {
            Ok(Outcome::Answered { has_more }) => {
                // A transaction for a single read ends with its reply, unless the client has to ask for the rest of the
                // result.
                work.stays_open = has_more || !step.target.is_once();
                if !work.stays_open {
                    work.run = None;
                }
                Progress::Answered
            }
            Ok(Outcome::GoesOn(lane)) => {
                work.lane = lane;
                Progress::Queued
            }
            Ok(Outcome::MayCommit) => {
                debug_assert!(self.lane.is_some(), "the server's loop would wait for the sequencer");
                Progress::MayCommit
            }
            Err(error) => {
                fail(self.host, self.request, work, &error, self.out);
                Progress::Answered
            }
        }
    }

    fn patience(&self) -> Patience {
        match self.lane {
            None => Patience::None,
            Some(Lane::Alone | Lane::Store(_) | Lane::LargeScan) => Patience::Full,
            Some(_) => Patience::Little,
        }
    }

    /// Whether this thread may make calls to the stores for this request alone.
    fn may_read_stores(&self) -> bool {
        matches!(self.lane, Some(Lane::Store(_) | Lane::LargeScan))
    }

    /// Passes on a request that scans these tables.
    fn to_store_lane<'t>(&self, held: &Held<'_>, tables: impl IntoIterator<Item = &'t str>) -> Outcome {
        let is_large = tables.into_iter().any(|table| held.may_have_large_values(table));
        Outcome::GoesOn(if is_large && !self.host.has_external_stores() { Lane::LargeScan } else { Lane::Store(None) })
    }

    /// Adds a request's writes to its transaction, unless an earlier call has, and then does its action.
    fn transact(&mut self, step: &Step<'_>, work: &mut Work<'h>) -> Result<Outcome, Error> {
        let Work { held, has_written, misses, only_begins, .. } = work;
        let held: &mut Held<'h> = held.as_mut().expect("the caller has checked");
        if held.needs_preparation() && !held.prepare_reads_at_once() {
            return Ok(Outcome::GoesOn(Lane::Begin));
        }
        let tx = held.tx();
        if !*has_written
            && step.is_extended
            && let Some(waiting) = self.claim(step, held, misses)?
        {
            return Ok(waiting);
        }
        if !*has_written && !held.write(step.writes, self.patience())? {
            return Ok(Outcome::GoesOn(Lane::Alone));
        }
        *has_written = true;
        held.check_spare(step, *only_begins)?;
        let found = match &step.action {
            Action::Commit if held.joins_round() => return Ok(Outcome::GoesOn(Lane::Decide)),
            Action::Commit if self.patience() == Patience::Full => return Ok(Outcome::MayCommit),
            Action::Commit if held.can_share_commit() && !held.has_conditions() => {
                return Ok(Outcome::GoesOn(Lane::Commit));
            }
            Action::Commit => return Ok(Outcome::GoesOn(Lane::Alone)),
            Action::Get(keys) if self.may_read_stores() => held.get(keys)?,
            Action::Count(keys) if self.may_read_stores() => held.count(keys)?,
            Action::Scan(range) if self.may_read_stores() => held.scan(range)?,
            Action::Get(keys) => {
                let recalled =
                    self.recall(tx, |context, result| held.get_from_memory(keys, misses, context, result))?;
                return Ok(recalled.unwrap_or_else(|| {
                    *misses = Misses::default();
                    Outcome::GoesOn(Lane::Store(held.only_store(keys)))
                }));
            }
            Action::Count(keys) => match held.count_from_memory(keys, self.context)? {
                Ok(numbers) => Found::Counters(numbers),
                Err(Recalled::Busy) => return Ok(Outcome::GoesOn(Lane::Begin)),
                Err(_) => return Ok(Outcome::GoesOn(Lane::Store(held.only_store(keys)))),
            },
            Action::Scan(range) => {
                let recalled = self.recall(tx, |context, result| held.scan_from_memory(range, context, result))?;
                return Ok(recalled.unwrap_or_else(|| self.to_store_lane(held, [range.table])));
            }
            Action::Query(parts) => return self.query(held, parts, misses),
            Action::Manage(_) | Action::Job(_) => return self.change(step, held, misses),
            Action::Write | Action::Claim(_) | Action::Abort | Action::Settle => Found::Nothing,
        };
        Ok(self.answer(step, tx, found))
    }

    /// Makes the claims of a request, which come before its other writes. Returns where the request goes on if they need a store.
    #[inline(never)]
    fn claim(&mut self, step: &Step<'_>, held: &mut Held<'h>, misses: &mut Misses) -> Result<Option<Outcome>, Error> {
        let lookup = if self.may_read_stores() { Lookup::Stores } else { Lookup::Memory(misses, self.context) };
        let unanswered = held.claim_all(self.request.owner_of_keys(), step, lookup)?.err();
        Ok(unanswered.map(|unanswered| next_lane(unanswered, misses).unwrap_or(Outcome::GoesOn(Lane::Store(None)))))
    }

    /// Answers a query, from memory if it can.
    #[inline(never)]
    fn query(&mut self, held: &mut Held<'h>, parts: &[Part<'_>], misses: &mut Misses) -> Result<Outcome, Error> {
        let mut has_more = false;
        let results = if self.may_read_stores() {
            let results = held.query(parts)?;
            let finished = parts.iter().zip(&results).filter(|(part, result)| part.is_finished_by(result));
            has_more = finished.count() < parts.len();
            results
        } else if self.lane.is_none() && self.out.len() >= UNSENT_BYTES_MAX {
            return Ok(Outcome::GoesOn(Lane::Begin));
        } else {
            match held.query_from_memory(parts, misses, self.context)? {
                Ok(results) => results,
                Err(unanswered) => {
                    let next = next_lane(unanswered, misses);
                    return Ok(next.unwrap_or_else(|| self.to_store_lane(held, parts.iter().map(Part::table))));
                }
            }
        };
        self.request.answer(&Reply::Transaction(Ok((held.tx(), Found::Parts(results)))), self.out);
        Ok(Outcome::Answered { has_more })
    }

    /// Does a change of a whole table, or an action on a queue. Each may need a store, but the finish of a job is first tried
    /// from memory.
    #[inline(never)]
    fn change(&mut self, step: &Step<'_>, held: &mut Held<'h>, misses: &mut Misses) -> Result<Outcome, Error> {
        let found = match &step.action {
            Action::Job(JobStep { queue, action: JobAction::Finish(receipt) }) if !self.may_read_stores() => {
                if let Err(unanswered) = held.finish_from_memory(queue, receipt, misses, self.context)? {
                    return Ok(next_lane(unanswered, misses).unwrap_or(Outcome::GoesOn(Lane::Store(None))));
                }
                Found::JobFound(true)
            }
            _ if !self.may_read_stores() => return Ok(Outcome::GoesOn(Lane::Store(None))),
            Action::Manage(manage) => Found::Managed(held.manage(manage)?),
            Action::Job(on_queue) => held.act_on_queue(on_queue)?,
            _ => unreachable!("the caller does all other actions"),
        };
        Ok(self.answer(step, held.tx(), found))
    }

    /// Works on a read that has a snapshot but no transaction. If the read turns out to need a transaction, it starts
    /// again with a begin.
    fn read_alone(&mut self, step: &Step<'_>, work: &mut Work<'h>) -> Result<Outcome, Error> {
        let Work { single, misses, .. } = work;
        let read: &SingleRead<'h> = single.as_ref().expect("the caller has checked");
        let outcome = match &step.action {
            Action::Get(keys) => {
                self.recall(NO_TRANSACTION, |context, result| read.get_from_memory(keys, misses, context, result))?
            }
            Action::Count(keys) if self.may_read_stores() => {
                read.count(keys)?.map(|found| self.answer(step, NO_TRANSACTION, found))
            }
            Action::Count(keys) => Some(match read.count_from_memory(keys, self.context)? {
                Ok(numbers) => self.answer(step, NO_TRANSACTION, Found::Counters(numbers)),
                Err(Recalled::Busy) => Outcome::GoesOn(Lane::Begin),
                Err(_) => Outcome::GoesOn(Lane::Store(read.only_store(keys))),
            }),
            _ => None,
        };
        Ok(outcome.unwrap_or_else(|| {
            work.is_single = false;
            work.single = None;
            work.misses = Misses::default();
            Outcome::GoesOn(Lane::Begin)
        }))
    }

    /// Lets `read` write its result from memory straight into the reply, and takes the reply back if the result is not
    /// complete. Returns `None` if the read needs a thread of its own.
    fn recall(
        &mut self,
        tx: WritePointer,
        read: impl FnOnce(&mut ReadContext, &mut ResultWriter<'_>) -> Result<Recalled, Error>,
    ) -> Result<Option<Outcome>, Error> {
        let start = self.out.len();
        self.out.reserve(64);
        let mut frame = self.request.op.reply(self.out, self.request.id);
        let recalled = read(self.context, &mut ResultWriter::new(frame.body(), tx));
        frame.finish();
        if !matches!(recalled, Ok(Recalled::Answered { .. })) {
            self.out.truncate(start);
        }
        Ok(match recalled? {
            Recalled::Answered { has_more } => {
                self.request.note_latency();
                Some(Outcome::Answered { has_more })
            }
            Recalled::Missing { store } => Some(Outcome::GoesOn(Lane::Fetch(store))),
            Recalled::Busy => Some(Outcome::GoesOn(Lane::Begin)),
            Recalled::NeedsThread => None,
        })
    }

    fn answer(&mut self, step: &Step<'_>, tx: WritePointer, found: Found) -> Outcome {
        let has_more = match (&step.action, &found) {
            (Action::Get(asked), Found::Values(values)) => values.len() < asked.keys.len(),
            (Action::Count(asked), Found::Counters(counters)) => counters.len() < asked.keys.len(),
            (_, Found::Page(_, may_have_more)) => *may_have_more,
            _ => false,
        };
        self.request.answer(&Reply::Transaction(Ok((tx, found))), self.out);
        Outcome::Answered { has_more }
    }
}

/// Where an action goes on that memory was not enough for. `None` if it needs a thread of its own, which reads anew.
fn next_lane(unanswered: Recalled, misses: &mut Misses) -> Option<Outcome> {
    match unanswered {
        Recalled::Busy => Some(Outcome::GoesOn(Lane::Begin)),
        Recalled::Missing { store } => Some(Outcome::GoesOn(Lane::Fetch(store))),
        _ => {
            *misses = Misses::default();
            None
        }
    }
}

/// Appends the reply to a step that has failed with `error` to `out`. If the client may retry, the failure is added to
/// the transaction's history of conflicts, for the next attempt, and the reply says whether that attempt should start
/// without a pause.
pub(crate) fn fail(host: &Host, request: &Request<'_>, work: &mut Work<'_>, error: &Error, out: &mut Vec<u8>) {
    let mut failure = consume::failure_after_error(host, work.run.as_deref(), error);
    let limited = request.limited();
    // The attempt after a forgotten run starts like a first attempt, outside every queue.
    if !failure.is_retryable || limited.is_some_and(|limited| !limited.may_queue_after(error)) {
        work.run = None;
    }
    host.note_error(error);
    work.store_failure = failure::for_another_server(host, error);
    failure.is_at_once = match &mut work.run {
        Some(run) => host.note_failure(&mut run.attempts, error, limited.is_none_or(Limited::may_reserve_reads)),
        None => false,
    };
    // No user waits for a consumer's transaction, and a consumer should outlast the failover of a store.
    if failure::is_store_unreachable(error) && work.held.as_ref().is_some_and(|held| held.is_of_consumer()) {
        failure = failure.retry_after(failure::STORE_PAUSE_MS);
    }
    request.fail(failure, out);
}
