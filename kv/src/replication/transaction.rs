//! The writes of a transaction, for a driver that cannot block and so cannot use [`Tx`](crate::Tx).
//!
//! The simulator builds its commits here. Every decision about a commit's rows and conflicts is made by the code that
//! `Tx` calls too: `prepared.rs`, `generations/clearing.rs`, `commit/scanned.rs` and `tally.rs`. This file has none of the limits
//! and savepoints of `Tx`, and does not compare a table with its stored kind.

use seriatim_core::feed::validation::Basis;
use seriatim_core::{CommitNumber, Snapshot, WritePointer};
use seriatim_wire::tables::Bounds;

use super::expiry::{INDEX, has_indexed_time_to_live};
use super::prepared::Prepared;
use super::tally::{Objection, Tally};
use super::{Clearing, Io, Reader, Replicator, add_row};
use crate::commit::conditions::{KeyCondition, Test};
use crate::commit::numbers::Numbering;
use crate::commit::touched::Touched;
use crate::error::Error;
use crate::rows::envelope;
use crate::rows::key_range::KeyRange;
use crate::rows::row::Table;
use crate::store::partitions::Order;

/// What a condition asks of its key.
#[derive(Clone, Copy, Debug)]
pub enum Asked<'a> {
    /// The key is absent, and the transaction puts it.
    Insert,
    /// The key has this value, or is absent.
    Expect(Option<&'a [u8]>),
    /// The transaction's add does not take the counter below 0.
    AtLeastZero {
        /// That of the add.
        amount: i64,
    },
}

/// What the judge of a round has read.
#[derive(Clone, Copy)]
pub struct Judgement<'a> {
    /// The judge's transaction.
    pub judge: WritePointer,
    /// The last commit in the judge's snapshot.
    pub read_at: CommitNumber,
    /// The value of the condition's key in that snapshot.
    pub stored: Option<&'a [u8]>,
}

/// The numbers of a condition that holds.
#[derive(Clone, Copy, Debug)]
pub struct Passed {
    /// The counter after the transaction's add.
    pub total: Option<i64>,
    /// The pointer from which the number of an append would count.
    pub append_base: WritePointer,
}

/// Collects the writes and the scanned ranges of one transaction. Each table must have the generation that
/// [`Replicator::resolve`] returns for the transaction's snapshot, and each key may be written once.
pub struct Transaction<'a, I> {
    db: &'a Replicator,
    io: &'a I,
    tx: WritePointer,
    snapshot: &'a Snapshot,
    has_deadlines: bool,
    touched: Touched,
    basis: Basis,
}

impl<'a, I: Io> Transaction<'a, I> {
    /// Starts collecting for the open transaction `tx`.
    pub fn new(db: &'a Replicator, io: &'a I, tx: WritePointer, snapshot: &'a Snapshot) -> Self {
        Transaction { db, io, tx, snapshot, has_deadlines: false, touched: Touched::default(), basis: Basis::default() }
    }

    /// Makes the commit conflict with concurrent writes into a scanned range of a table without counters. If the scan has
    /// stopped early, `last` is the last key that it has returned.
    pub fn note_scan(
        &mut self,
        table: &Table,
        range: &impl KeyRange,
        last: Option<(&[u8], Order)>,
    ) -> Result<(), Error> {
        if !self.db.hooks().notes_scans() {
            return Ok(());
        }
        let note = self.touched.reads.scans.add(table, range)?;
        self.db.hooks().start_scan(&note);
        match last {
            Some((key, order)) if self.db.hooks().notes_stopped_scans() => note.reach(key, order),
            Some(_) => {}
            None => note.end(),
        }
        Ok(())
    }

    /// Sets the value of a key. `deadline` is the last time at which the value is alive.
    pub fn put(
        &mut self,
        table: &Table,
        key: &[u8],
        value: &[u8],
        deadline: Option<WritePointer>,
    ) -> Result<(), Error> {
        self.has_deadlines |= deadline.is_some();
        self.write(table, key, Some(&envelope::seal(value, deadline)))
    }

    /// Deletes a key.
    pub fn delete(&mut self, table: &Table, key: &[u8]) -> Result<(), Error> {
        self.write(table, key, table.is_counters().then_some(&[]))
    }

    /// Adds to a counter.
    pub fn add(&mut self, table: &Table, key: &[u8], amount: i64) -> Result<(), Error> {
        self.buffer(table, &add_row(table, key, self.tx)?, Some(&amount.to_be_bytes()));
        Ok(())
    }

    /// Decides the transaction's only condition, which is on `key`, as the next member of a round.
    pub fn decide(
        &mut self,
        tally: &mut Tally,
        (table, key, asked): (&Table, &[u8], Asked<'_>),
        judgement: Judgement<'_>,
    ) -> Result<Result<Passed, Objection>, Error> {
        let (row, hooks) = (table.short_row(key)?, self.db.hooks());
        let (test, numbering) = match asked {
            Asked::Insert => (Test::Insert, None),
            Asked::Expect(value) => (value.map_or(Test::Absent, |value| Test::Value(value.to_vec())), None),
            Asked::AtLeastZero { amount } => {
                let bounds = Bounds { floor: 0, ceiling: i64::MAX };
                (Test::Within { earlier: 0, amount, bounds }, Some(Numbering::new(None)))
            }
        };
        if matches!(asked, Asked::Expect(_)) && hooks.declares_expects() {
            self.touched.reads.note_expected(&row)?;
        }
        let condition = KeyCondition { table: table.clone(), row, test, numbering };
        if let Some(objection) = tally.test(&condition, judgement.stored, hooks)? {
            return Ok(Err(objection));
        }
        if condition.is_bound() {
            self.basis =
                Basis { read_at: judgement.read_at, links: tally.enter(self.tx, &self.touched.writes, hooks)? };
        }
        let total = condition.numbering.and_then(|numbering| numbering.total.get());
        Ok(Ok(Passed { total, append_base: hooks.append_base(judgement.judge, self.tx) }))
    }

    /// Adds a message for the feed's consumers.
    pub fn emit(&mut self, topic: &str, payload: &[u8]) {
        self.touched.messages.push((topic.to_owned(), payload.to_vec()));
    }

    /// Makes the commit empty or drop a table, and returns true. Returns false if there is no such table. The
    /// transaction must do nothing else.
    pub async fn clear(&mut self, table: &Table, clearing: Clearing) -> Result<bool, Error> {
        debug_assert!(self.touched.writes.is_empty(), "the clearing of a table would drop other writes");
        let source = self.db.view(self.io, self.snapshot).held_by(Some(self.tx)).opening_envelopes();
        let reader = Reader { source, snapshot: self.snapshot };
        let planned = self.db.plan_clearing(self.io, reader, &table.without_kind(), clearing).await?;
        let Some(commit) = planned else { return Ok(false) };
        self.touched.writes = commit.writes;
        self.touched.marks = commit.marks;
        Ok(true)
    }

    /// Returns the contents of the commit.
    pub async fn prepare(self) -> Result<Prepared, Error> {
        let Transaction { db, io, tx, snapshot, has_deadlines, mut touched, basis } = self;
        let may_expire = has_deadlines || touched.tables.iter().any(has_indexed_time_to_live);
        if may_expire {
            touched.tables.push(INDEX.clone());
        }
        let mut new_kinds = Vec::new();
        for table in &touched.tables {
            if db.kind(io, snapshot, table).await?.is_none() {
                new_kinds.push(table.clone());
            }
        }
        let mut prepared = Prepared::new(tx, &mut touched, &new_kinds)?;
        prepared.set_basis(basis);
        Ok(prepared)
    }

    fn write(&mut self, table: &Table, key: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
        let row = table.row(key)?;
        if table.is_counters() {
            self.touched.reads.check_adds(&row)?;
        }
        self.buffer(table, &row, value);
        Ok(())
    }

    fn buffer(&mut self, table: &Table, row: &[u8], value: Option<&[u8]>) {
        if !self.touched.tables.contains(table) {
            self.touched.tables.push(table.clone());
        }
        self.touched.writes.insert(row, value);
    }
}
