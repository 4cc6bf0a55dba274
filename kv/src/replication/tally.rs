//! The running totals of a *round*, in which the conditions of several transactions are tested in order at one snapshot.
//!
//! A bound sees the stored total plus the adds of the members that have passed before, and the member's basis names the last of
//! those. A member that breaks a bound only because of such adds is not refused, since those may never commit.

use rustc_hash::FxHashMap;
use seriatim_core::WritePointer;
use seriatim_core::feed::validation::{LINKS_MAX, Link};
use seriatim_wire::tables::FailedCondition;

use super::Hooks;
use crate::commit::conditions::{KeyCondition, Test};
use crate::error::Error;
use crate::rows::Buffer;
use crate::rows::counter::{self, rows::counter_of};
use crate::rows::row::{ShortRow, change_id};

/// The adds of the members that have passed so far, for each counter that has a bound in the round.
pub struct Tally(FxHashMap<ShortRow, Added>);

#[derive(Clone, Copy, Default)]
struct Added {
    sum: i128,
    last: Option<WritePointer>,
}

/// Why a member does not commit in this round.
pub enum Objection {
    /// The condition does not hold at the round's snapshot.
    Refused(Box<FailedCondition>),
    /// The condition fails only because of earlier members. The snapshot of the next round shows whether they have committed.
    DependsOnOthers,
}

impl Tally {
    /// Starts a round in which the counters with these rows have bounds.
    pub fn new<'r>(bounded: impl Iterator<Item = &'r [u8]>) -> Tally {
        // Collecting from a list allocates the table once.
        let bounded = Vec::from_iter(bounded);
        Tally(bounded.into_iter().map(|row| (ShortRow::from(row), Added::default())).collect())
    }

    /// Tests a condition of the next member. `stored` is the key's value at the round's snapshot.
    pub(crate) fn test(
        &self,
        condition: &KeyCondition,
        stored: Option<&[u8]>,
        hooks: Hooks,
    ) -> Result<Option<Objection>, Error> {
        let stored = stored.filter(|_| !matches!(condition.test, Test::Insert) || hooks.tests_inserts());
        let by_others = if condition.is_bound() { self.0[&condition.row].sum } else { 0 };
        if condition.failure(stored, hooks.counted_in_round(by_others))?.is_none() {
            return Ok(None);
        }
        let without_others = condition.failure(stored, hooks.counted_in_refusal(by_others))?;
        Ok(Some(without_others.map_or(Objection::DependsOnOthers, Objection::Refused)))
    }

    /// Enters the adds of the member `tx`, which has a bound and has passed, and returns its link for each. An add without a bound
    /// needs a link too, because the bound of a later member may count it.
    pub(crate) fn enter(&mut self, tx: WritePointer, writes: &Buffer, hooks: Hooks) -> Result<Vec<Link>, Error> {
        let mut links = Vec::new();
        for (row, value) in writes.iter() {
            let Some(counter) = counter_of(row) else { continue };
            let Some(Added { sum, last }) = self.0.get_mut(&counter) else { continue };
            *sum += i128::from(counter::amount(value)?);
            links.push(Link { id: change_id(&counter).adds(), after: last.replace(tx) });
        }
        assert!((1..=LINKS_MAX).contains(&links.len()), "a small transaction with a bound has a few adds");
        Ok(hooks.links(links))
    }
}
