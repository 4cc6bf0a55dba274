//! Applies the atomic batches that arrive after a direct database was converted to a logged one.
//!
//! An atomic batch is a commit whose writes the sequencer records, for any client to apply to the stores later. A
//! program can record writes without asking any store, and so without learning of the conversion. A batch can therefore
//! arrive at any time afterwards.
//!
//! An ordinary transaction commits the batch's writes to the feed, and then the batch is reported as applied. Until
//! that report the batch still holds its keys at the sequencer, so the transaction cannot declare those keys for
//! conflict detection. It declares only an extra row that marks the batch as committed, the *receipt*. If several
//! clients apply the same batch, the receipt lets only one of them commit.

use std::ops::Range;
use std::time::Instant;

use seriatim_core::{BeginOptions, ChangeSet, Status, StoreName, WritePointer};

use super::Driver;
use crate::counter::rows::{self, Kind, key_row};
use crate::direct::recorded::{Replayed, address_row, read};
use crate::error::Error;
use crate::identity::shards::Shards;
use crate::logged;
use crate::logged::generations::{clearing_id, tables_of};
use crate::read::catalog::rows_of;
use crate::read::row::{Table, row_in_generation};
use crate::read::{Buffer, NO_WRITES, Reader, ready};
use crate::sequencer::{TransportError, WritesFailure};
use crate::store::Write;
use crate::tx::finish::Open;

/// The name of the table that has a row for each batch that was committed.
pub(super) const RECEIPTS: &str = "seriatim.batches";

impl Driver {
    /// Leases the pending atomic batches for this database from the sequencer, commits their writes, and reports each
    /// batch as applied or failed. [`replay`](crate::direct::recorded::replay) does this for a direct database.
    pub fn replay(&self, shards: &Shards) -> Result<Replayed, Error> {
        let sequencer = self.sequencer();
        let mut replayed = Replayed::default();
        let identity = &self.last().core.manifest().identity;
        if !shards.are_named() {
            return Ok(replayed);
        }
        // A batch from an earlier version of Seriatim does not name its database. Only a database that was converted
        // from a direct one takes such a batch, because a new database may merely have stores of the same names.
        let was_converted = shards.was_converted(identity)?;
        // A single row, the receipt, records that a batch is committed, so all its parts must be committed together.
        // The lease therefore names all stores with which the database was created, including stores that were removed
        // since. A database with a single store uses the name that the program has given it, which may be any name.
        let founders = if identity.shards.len() == 1 && shards.all().len() == 1 {
            shards.names()
        } else {
            identity.shards.clone()
        };
        let names: Vec<_> = founders.iter().map(StoreName::as_str).collect();
        let own_address = address_row(identity);
        for batch in sequencer.lease_batches(&names).map_err(Error::Transport)? {
            let mut writes = Vec::new();
            // Bit `n` is set if part `n` of the batch is for this database.
            let mut own_parts = 0;
            let mut is_unreadable = false;
            for (number, part) in batch.parts.iter().enumerate().filter(|(_, part)| founders.contains(&part.store)) {
                let Some(encoded) = part.writes.as_deref() else { continue };
                let Some((address, rows)) = read(encoded) else {
                    is_unreadable = true;
                    continue;
                };
                let is_for_this_database = address.map_or(was_converted, |address| address == own_address);
                if is_for_this_database {
                    writes.extend(rows);
                    own_parts |= 1 << number;
                }
            }
            let mut has_failed = is_unreadable;
            if !is_unreadable
                && own_parts != 0
                && let Err(error) = self.commit_batch(batch.tx, &writes)
            {
                warn(&error);
                has_failed = true;
            }
            if has_failed {
                replayed.failed += 1;
                sequencer.batch_failed(batch.tx, is_unreadable).map_err(Error::Transport)?;
                continue;
            }
            match sequencer.batch_applied(batch.tx, own_parts).map_err(Error::Transport)? {
                Status::Committed(_) => replayed.committed += 1,
                _ if own_parts != 0 => replayed.partly += 1,
                _ => {}
            }
        }
        // The batches are committed even if the stores fail to take their writes now, so such a failure is only logged.
        if replayed.committed > 0
            && let Err(error) = self.catch_up()
        {
            self.process().io.report(None, &error);
        }
        Ok(replayed)
    }

    /// Commits the writes of a batch together with a receipt row for the batch. Does nothing if the receipt exists,
    /// because the batch has then been committed before.
    fn commit_batch(&self, batch: WritePointer, rows: &[Write<'_>]) -> Result<(), Error> {
        let options = BeginOptions { deferred: true, ..BeginOptions::default() };
        let (mut open, snapshot) = Open::begin(self.sequencer(), options)?;
        let receipts = Table::new(RECEIPTS);
        self.admit(&snapshot, Instant::now())?;
        let reader = Reader { source: self.view(&snapshot), snapshot: &snapshot };
        let key = batch.0.to_be_bytes();
        if ready(reader.get(&receipts, &key, &NO_WRITES))?.is_some() {
            return Ok(());
        }
        // The row of an add to a counter contains the write pointer of its transaction, so each add gets a new row with
        // the pointer of this transaction.
        let row_to_write = |row: &[u8]| match key_row(row) {
            Some(counter) => rows::of(&counter, open.tx(), Kind::Add),
            None => row.to_vec(),
        };
        let recorded: Buffer = rows.iter().map(|(row, value)| (row_to_write(row), value.map(<[u8]>::to_vec))).collect();
        let receipt = receipts.row(&key)?;
        let mut changes = ChangeSet::of_writes([&receipt[..]]);
        // The program that has recorded the batch knows no generations.
        let mut writes = Buffer::new();
        let mut written_tables = Vec::new();
        for table in tables_of(recorded.rows()) {
            let generation = self.generation(table.name(), &snapshot)?;
            changes.reads.push(clearing_id(&table, open.tx()));
            written_tables.push(table.in_generation(generation));
            let Range { start, end } = rows_of(&table)?;
            for (row, value) in recorded.range(&start, &end) {
                writes.insert(&row_in_generation(row, generation), value);
            }
        }
        self.check_owners(&written_tables, &writes, &snapshot)?;
        self.check_rows(&writes, &mut changes)?;
        writes.insert(&receipt, Some(&[]));
        let entry = logged::encode(&writes, &self.tables(&snapshot)?, &[]);
        // A commit in doubt is treated as a failure. The next attempt at the batch finds the receipt row if this commit
        // has succeeded, and then does not commit the writes again.
        match self.sequencer().commit_with_writes(open.tx(), changes, self.feed(), &entry) {
            Ok(_) => open.set_ended(),
            Err(WritesFailure::Feed(refusal)) => return Err(refusal.into()),
            Err(failure) => return Err(Error::Transport(TransportError::new(failure, true))),
        }
        Ok(())
    }
}

fn warn(error: &Error) {
    tracing::warn!("cannot apply an atomic batch to the logged database: {}", error.to_string().escape_debug());
}
