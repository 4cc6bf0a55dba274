//! The conditions of a transaction: what keys must hold at its commit. Nothing here does I/O.
//!
//! A condition sees the transaction's earlier writes. So the call that makes it looks at the write buffer, and keeps only what
//! remains to be asked of the stored value. Later writes of the transaction then do not matter to the condition.

use seriatim_core::feed::validation::Basis;
use seriatim_wire::tables::{Bounds, Condition, FOUND_BYTES_MAX, FailedCondition};
use smallvec::SmallVec;

use super::numbers::{Append, Numbering, Undecided};
use crate::error::Error;
use crate::rows::counter;
use crate::rows::row::{ShortRow, Table};

/// All conditions of one transaction, in the order of their calls.
#[derive(Default)]
pub(crate) struct Conditions {
    pub list: SmallVec<KeyCondition, 2>,
    /// Whether the transaction has also read, and so depends on its own snapshot.
    pub has_read: bool,
    /// The totals with which the bounds were last found to hold, until the commit takes them to the sequencer.
    pub basis: Basis,
    /// Set once a round has entered the transaction's numbers.
    pub undecided: Option<Undecided>,
    /// How many numbers the transaction leaves out before its appends to each table.
    pub skipped_numbers: i64,
}

impl Conditions {
    /// The conditions that lead to a number, in the order of their calls.
    pub fn numberings(&self) -> impl Iterator<Item = &Numbering> {
        self.list.iter().filter_map(|condition| condition.numbering.as_deref())
    }

    /// Gives the appends greater numbers from now on. The step doubles, so that a long run of taken keys needs few tries.
    pub fn skip_numbers(&mut self) {
        self.skipped_numbers = self.skipped_numbers.saturating_mul(2).saturating_add(1);
    }

    /// The appends, in the order of their calls.
    pub fn appends_mut(&mut self) -> impl Iterator<Item = &mut Append> {
        self.list.iter_mut().filter_map(|condition| condition.numbering.as_mut()?.append.as_mut())
    }
}

/// A condition on one key.
pub(crate) struct KeyCondition {
    /// The table, in the generation that the transaction sees.
    pub table: Table,
    pub row: ShortRow,
    pub test: Test,
    /// Set if the transaction needs the total that this bound finds.
    pub numbering: Option<Box<Numbering>>,
}

/// What a condition asks of the stored value of its key.
pub(crate) enum Test {
    /// As `Absent`, for a key that the transaction then puts.
    Insert,
    Absent,
    Present,
    Value(Vec<u8>),
    /// The stored total plus `earlier` and `amount` is within the bounds. `earlier` is the sum of the transaction's earlier adds.
    Within {
        earlier: i64,
        amount: i64,
        bounds: Bounds,
    },
    /// The transaction's own writes have broken the condition, whatever is stored.
    Broken(Box<FailedCondition>),
    /// The transaction's own writes have fulfilled the condition. It is kept only for its number.
    Fulfilled,
}

impl KeyCondition {
    /// The bytes that count towards the size limit of the transaction.
    pub fn bytes(&self) -> usize {
        self.row.len()
            + self.append().map_or(0, |append| append.prefix.len() + append.stored.len())
            + match &self.test {
                Test::Value(expected) => expected.len(),
                Test::Broken(failed) => failed.found.as_ref().map_or(0, Vec::len),
                _ => 0,
            }
    }

    /// The put whose key ends with this condition's number.
    pub fn append(&self) -> Option<&Append> {
        self.numbering.as_ref()?.append.as_ref()
    }

    /// Whether the result depends on the stored value.
    pub fn needs_value(&self) -> bool {
        !matches!(self.test, Test::Broken(_) | Test::Fulfilled)
    }

    /// Whether this is the floor or the ceiling of an add.
    pub fn is_bound(&self) -> bool {
        matches!(self.test, Test::Within { .. })
    }

    /// Returns the failure if the condition does not hold. `stored` is the key's value, and `added` the sum that other
    /// transactions add to that value before this one. A bound that holds leaves its total in `numbering`.
    pub fn failure(&self, stored: Option<&[u8]>, added: i128) -> Result<Option<Box<FailedCondition>>, Error> {
        let condition = match (&self.test, stored) {
            (Test::Broken(failed), _) => return Ok(Some(failed.clone())),
            (Test::Within { earlier, amount, bounds }, _) => {
                let before = counter::decode(&self.row, stored)?.unwrap_or(0) + added + i128::from(*earlier);
                return self.failure_of_bounds(before, *amount, *bounds, stored.is_some() || before != 0);
            }
            (Test::Insert, Some(_)) => Condition::Insert,
            (Test::Absent, Some(_)) => Condition::Absent,
            (Test::Present, None) => Condition::Present,
            (Test::Value(expected), _) if stored != Some(expected) => Condition::Value,
            _ => return Ok(None),
        };
        self.failed(condition, stored.is_some(), stored).map(Some)
    }

    fn failure_of_bounds(
        &self,
        before: i128,
        amount: i64,
        bounds: Bounds,
        exists: bool,
    ) -> Result<Option<Box<FailedCondition>>, Error> {
        let condition = match before + i128::from(amount) {
            total if total < bounds.floor.into() => Condition::Floor,
            total if total > bounds.ceiling.into() => Condition::Ceiling,
            total => {
                if let Some(numbering) = &self.numbering {
                    numbering.total.set(Some(total.try_into().expect("it is between two numbers of 64 bits")));
                }
                return Ok(None);
            }
        };
        let found = i64::try_from(before).ok().filter(|_| exists).map(i64::to_be_bytes);
        self.failed(condition, exists, found.as_ref().map(|number| &number[..])).map(Some)
    }

    /// The report of a failure at this key.
    pub fn failed(
        &self,
        condition: Condition,
        exists: bool,
        found: Option<&[u8]>,
    ) -> Result<Box<FailedCondition>, Error> {
        // The stored form of a sum beyond 64 bits would mean nothing to an application.
        let is_shown = |value: &&[u8]| match self.table.is_counters() {
            true => value.len() == size_of::<i64>(),
            false => value.len() <= FOUND_BYTES_MAX,
        };
        Ok(Box::new(FailedCondition {
            condition,
            table: self.table.name().to_owned(),
            key: self.table.key(&self.row)?,
            exists,
            found: found.filter(is_shown).map(<[u8]>::to_vec),
        }))
    }
}
