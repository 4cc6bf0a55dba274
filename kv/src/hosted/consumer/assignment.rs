//! Follows the work of one transaction of a consumer, and tells the consumer's pace (`pace.rs`) what became of that work.
//!
//! An assignment belongs to the transaction's [`Run`], which outlasts the commit. The table server drops the run when the
//! transaction ends in any way, and before it takes the client's next request.
//!
//! A client that stops its function at the limit of writes sends only an abort. So work that can shrink comes with a
//! *ticket*, which such a client sends back with its next request, to any table server.
//!
//! ```text
//! ticket = time left in ms · place · commits · rows · items of the piece · splittable commit or 0, in decimal with spaces
//! ```

use std::cell::Cell;
use std::time::{Duration, Instant};

use seriatim_core::feed::FeedError;
use seriatim_core::{CommitError, CommitNumber};

use super::pace::{Cause, Cost, SharedPace, Unit};
use crate::error::Error;
use crate::hosted::{Held, Run};

/// Work that a consumer has got, until its transaction ends.
pub(in crate::hosted) struct Assignment {
    pace: SharedPace,
    unit: Unit,
    round: u64,
    handed_out: Instant,
    deadline: Instant,
    /// The memory of the transaction without the function's effects.
    own_bytes: usize,
    /// Set once the client has asked for the commit.
    cost: Option<Cost>,
    failure: Cell<Option<Cause>>,
}

impl Assignment {
    pub(super) fn new(pace: SharedPace, unit: Unit, round: u64, held: &Held<'_>) -> Assignment {
        Assignment {
            pace,
            unit,
            round,
            handed_out: Instant::now(),
            deadline: held.deadline(),
            own_bytes: held.bytes(),
            cost: None,
            failure: Cell::new(None),
        }
    }

    fn time_max(&self) -> Duration {
        self.deadline.saturating_duration_since(self.handed_out)
    }

    /// `None` if the work cannot shrink.
    pub(super) fn ticket(&self) -> Option<String> {
        // The client aborts when this time is over. The margin makes that abort come after the deadline, even if the
        // client's clock is a little fast.
        let left_ms = (self.time_max() + self.time_max() / 64).as_millis() + 2;
        let Unit { place, commits, rows, of_piece, splittable } = self.unit;
        let splittable = splittable.unwrap_or_default().0;
        self.unit.can_shrink().then(|| format!("{left_ms} {place} {commits} {rows} {of_piece} {splittable}"))
    }

    #[cold]
    pub(in crate::hosted) fn note_commit(&mut self, held: &Held<'_>) {
        let bytes = held.bytes().saturating_sub(self.own_bytes);
        self.cost = Some(Cost { time: self.handed_out.elapsed(), time_max: self.time_max(), bytes });
    }
}

impl Drop for Assignment {
    fn drop(&mut self) {
        let cause = match (self.failure.get(), self.cost) {
            (None, Some(cost)) => return self.pace.lock().note_commit(self.unit, cost),
            (None | Some(Cause::Unfinished), _) if Instant::now() >= self.deadline => Cause::TooSlow,
            (cause, _) => cause.unwrap_or(Cause::Unfinished),
        };
        self.pace.lock().note_failure(self.unit, self.round, cause);
    }
}

/// The work that a ticket describes. `None` for any other bytes.
pub(super) fn unit_of(ticket: &[u8]) -> Option<Unit> {
    let numbers: Result<Vec<u64>, _> = str::from_utf8(ticket).ok()?.split(' ').map(str::parse).collect();
    let [_, place, commits, rows, of_piece, splittable] = numbers.ok()?[..] else { return None };
    Some(Unit {
        place,
        commits: commits.try_into().ok()?,
        rows: rows.try_into().ok()?,
        of_piece: of_piece.try_into().ok()?,
        splittable: (splittable != 0).then_some(CommitNumber(splittable)),
    })
}

impl Run {
    /// Notes that the transaction is over a limit of size. Returns true if it is that of a consumer whose next work will
    /// be smaller, so that another attempt may succeed.
    pub fn shrinks_as_too_large(&self) -> bool {
        let Some(assignment) = &self.assignment else { return false };
        assignment.failure.set(Some(Cause::TooLarge));
        assignment.unit.can_shrink()
    }

    /// Notes the error that has ended the transaction. Returns true only where [`Run::shrinks_as_too_large`] does.
    pub fn shrinks_after(&self, error: &Error) -> bool {
        let Some(assignment) = &self.assignment else { return false };
        let cause = match error {
            Error::TransactionTooLarge { .. }
            | Error::RangeTooLarge { .. }
            | Error::Refused(CommitError::ChangeSetTooLarge { .. })
            | Error::Feed(FeedError::OverLimit { .. }) => return self.shrinks_as_too_large(),
            Error::Conflict { .. } | Error::RangeConflict { .. } => Cause::Conflict,
            _ => Cause::Unfinished,
        };
        assignment.failure.set(Some(cause));
        false
    }
}
