//! Decides the conditions of transactions against the newest state.
//!
//! A transaction may be much older than its commit, so its conditions are read in a new transaction, the *judge*, which writes
//! nothing. The judge's snapshot has only durable commits, and all that were acknowledged before this commit was asked for.
//!
//! - **A refusal** is judged on that snapshot alone. So it was true at a moment within the call, and no crash takes it back.
//! - **A commit** must still meet its conditions at its place in the order of commits. The key of an insert or an expect is in
//!   its change set, so it loses a conflict if the key has changed since its own snapshot. A bound is kept in one of two ways.
//!   [`alone`] declares a read of the counter, which conflicts with every other add. `decide/round.rs` gives each commit of a batch a
//!   [basis](seriatim_core::feed::validation::Basis) instead, so that many adds to one counter share a sync.
//! - **A transaction that has read**, and ends without a commit, has nobody to check its reads. Its conditions must then have the
//!   same result at its own snapshot, which is its place in the serial order. Otherwise it loses a conflict.
//!
//! | file | job |
//! |---|---|
//! | `decide/stored.rs` | reads the keys of many conditions with shared calls to the stores, and tests the values |
//! | `decide/round.rs` | decides and commits a batch |

pub(crate) mod round;
mod stored;

use seriatim_core::{Snapshot, WritePointer};
use seriatim_wire::tables::{Condition, FailedCondition};

use self::stored::{Committer, Judge};
use crate::commit::conditions::{Conditions, KeyCondition, Test};
use crate::commit::expiry_marks::ExpiryMarks;
use crate::commit::touched::Touched;
use crate::driver::finish::Open;
use crate::driver::hot_keys::CallSite;
use crate::error::Error;
use crate::rows::internal::IDEMPOTENCY;
use crate::sequencer::DEFERRED;
use crate::tx::attempt::Beginning;
use crate::tx::contest::Contest;

/// The call site of all judges. Those of clients' functions are random numbers.
const JUDGES: CallSite = CallSite::Remote(1);

/// The options with which a judge begins beside the transaction of `beginning`.
fn of_judge<'a>(beginning: Beginning<'a, '_>) -> Beginning<'a, 'static> {
    let Beginning { backend, driver, .. } = beginning;
    Beginning { backend, driver, options: DEFERRED, timeout_ms: None, label: None }
}

/// Fails unless the conditions of one transaction hold. Afterwards `touched` commits like that of any other transaction.
#[inline(never)]
pub(crate) fn alone(
    beginning: Beginning<'_, '_>,
    open: &Open<'_>,
    snapshot: &Snapshot,
    touched: &mut Touched,
) -> Result<(), Error> {
    open.check_process()?;
    open.check_deadline()?;
    touched.declare_bounds_as_reads();
    let (started, _ends_the_judge) = of_judge(beginning).begin(&mut Contest::new(JUDGES, None), None)?;
    let judge = Judge::new(beginning.driver, &started.snapshot, started.lifetime());
    let conditions = touched.conditions.as_ref().expect("the caller has checked");
    let marks = ExpiryMarks::default();
    judge.check_tables(open.tx(), &conditions.list)?;
    if let Some(failed) = judge.first_failure(&conditions.list, Some(Committer { tx: open.tx(), marks: &marks }))? {
        return Err(judge.refusal((open.tx(), snapshot), conditions, failed));
    } else if touched.is_empty() {
        judge.check_own_snapshot((open.tx(), snapshot), conditions, None)?;
    }
    marks.add_to(touched);
    while judge.first_failure(&touched.appended_keys(judge.pointer())?, None)?.is_some() {
        touched.conditions.as_mut().expect("it has appends").skip_numbers();
    }
    touched.enter_numbers(open.tx(), judge.pointer())?;
    touched.conditions = None;
    Ok(())
}

impl Judge<'_> {
    /// The error of a transaction whose first condition that does not hold here is `failed`.
    fn refusal(&self, own: (WritePointer, &Snapshot), conditions: &Conditions, failed: Box<FailedCondition>) -> Error {
        // The next attempt reads whose claim this is, and its result.
        if failed.table == IDEMPOTENCY {
            return self.conflict(own.0, failed.table, failed.key);
        }
        self.check_own_snapshot(own, conditions, Some(&failed)).err().unwrap_or(Error::ConditionFailed(failed))
    }

    /// Fails with a conflict if a transaction has read, and its conditions have another result at its own snapshot than they
    /// have here, where `failed` is the first that does not hold.
    fn check_own_snapshot(
        &self,
        (tx, snapshot): (WritePointer, &Snapshot),
        conditions: &Conditions,
        failed: Option<&FailedCondition>,
    ) -> Result<(), Error> {
        if !conditions.has_read || snapshot.csn == self.snapshot.csn {
            return Ok(());
        }
        let earlier = self.at(snapshot).first_failure(&conditions.list, None)?;
        let differing = match (failed, earlier.as_deref()) {
            (None, None) => return Ok(()),
            (Some(now), Some(then))
                if (now.condition, &now.table, &now.key) == (then.condition, &then.table, &then.key) =>
            {
                return Ok(());
            }
            (Some(differing), _) | (None, Some(differing)) => differing,
        };
        Err(self.conflict(tx, differing.table.clone(), differing.key.clone()))
    }

    /// The error of a transaction that has lost this key to a commit which the judge sees.
    fn conflict(&self, tx: WritePointer, table: String, key: Vec<u8>) -> Error {
        Error::Conflict { tx, table, key, csn: self.snapshot.csn, winner: None, label: None }
    }
}

/// The conditions in the order in which a failure is looked for. Bounds come last, so that a repeated payment is told that its ID
/// exists, and not that the first one has left too little.
fn by_precedence(conditions: &[KeyCondition]) -> impl Iterator<Item = &KeyCondition> {
    let is_bound = |condition: &&KeyCondition| match &condition.test {
        Test::Broken(failed) => matches!(failed.condition, Condition::Floor | Condition::Ceiling),
        _ => condition.is_bound(),
    };
    conditions.iter().filter(move |condition| !is_bound(condition)).chain(conditions.iter().filter(is_bound))
}
