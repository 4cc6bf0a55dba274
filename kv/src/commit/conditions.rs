//! The conditions of a transaction: what keys must hold at its commit. Nothing here does I/O.
//!
//! A condition sees the transaction's earlier writes. So the call that makes it looks at the write buffer, and keeps only what
//! remains to be asked of the stored value. Later writes of the transaction then do not matter to the condition.

use seriatim_core::feed::validation::Basis;
use seriatim_wire::tables::{Bounds, Condition, FOUND_BYTES_MAX, FailedCondition};

use crate::error::Error;
use crate::rows::counter;
use crate::rows::row::Table;

/// All conditions of one transaction, in the order of their calls.
#[derive(Default)]
pub(crate) struct Conditions {
    pub list: Vec<KeyCondition>,
    /// Whether the transaction has also read, and so depends on its own snapshot.
    pub has_read: bool,
    /// The totals with which the bounds were last found to hold, until the commit takes them to the sequencer.
    pub basis: Basis,
}

/// A condition on one key.
pub(crate) struct KeyCondition {
    /// The table, in the generation that the transaction sees.
    pub table: Table,
    pub row: Vec<u8>,
    pub test: Test,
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
}

impl KeyCondition {
    /// The bytes that count towards the size limit of the transaction.
    pub fn bytes(&self) -> usize {
        self.row.len()
            + match &self.test {
                Test::Value(expected) => expected.len(),
                Test::Broken(failed) => failed.found.as_ref().map_or(0, Vec::len),
                _ => 0,
            }
    }

    /// Whether this is the floor or the ceiling of an add.
    pub fn is_bound(&self) -> bool {
        matches!(self.test, Test::Within { .. })
    }

    /// Returns the failure if the condition does not hold. `stored` is the key's value, and `added` the sum that other
    /// transactions add to that value before this one.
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
            _ => return Ok(None),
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
