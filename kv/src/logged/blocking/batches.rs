//! Atomic batches of a database that was direct. A program records a blind write without asking any store, so one can arrive at any time
//! after the conversion.
//!
//! A transaction commits the batch's writes to the feed, and then the batch is reported as applied. Until then the batch holds their keys,
//! so that transaction declares only a row of its own: a receipt, which lets one of all appliers commit.

use seriatim_core::{BeginOptions, ChangeSet, Status, StoreName, WritePointer};

use super::Driver;
use crate::counter::rows::{self, Kind, key_row};
use crate::direct::recorded::{Replayed, address_row, read};
use crate::error::Error;
use crate::identity::shards::Shards;
use crate::logged;
use crate::read::row::Table;
use crate::read::{Buffer, NO_WRITES, Reader, ready};
use crate::sequencer::WritesFailure;
use crate::store::Write;
use crate::tx::finish::Open;

impl Driver {
    /// As [`replay`](crate::direct::recorded::replay).
    pub fn replay(&self, shards: &Shards) -> Result<Replayed, Error> {
        let (sequencer, mut replayed) = (self.sequencer(), Replayed::default());
        let identity = &self.last().core.manifest().identity;
        if !shards.are_named() {
            return Ok(replayed);
        }
        // The batches of earlier releases name no database, and must not go to a new one whose stores have the same names.
        let was_converted = shards.was_converted(identity)?;
        // A batch has one receipt, so its lease must have all parts, also those for stores that have left. An only store has any name.
        let founders = if identity.shards.len() == 1 && shards.all().len() == 1 {
            shards.names()
        } else {
            identity.shards.clone()
        };
        let (names, own) = (founders.iter().map(StoreName::as_str), address_row(identity));
        for batch in sequencer.lease_batches(&names.collect::<Vec<_>>()).map_err(Error::Transport)? {
            let (mut writes, mut applied, mut is_unreadable) = (Vec::new(), 0, false);
            for (number, part) in batch.parts.iter().enumerate().filter(|(_, part)| founders.contains(&part.store)) {
                match part.writes.as_deref().map(read) {
                    Some(Some((address, rows))) if address.map_or(was_converted, |address| address == own) => {
                        writes.extend(rows);
                        applied |= 1 << number;
                    }
                    Some(None) => is_unreadable = true,
                    _ => {}
                }
            }
            if is_unreadable || applied != 0 && self.commit_batch(batch.tx, &writes).inspect_err(warn).is_err() {
                replayed.failed += 1;
                sequencer.batch_failed(batch.tx, is_unreadable).map_err(Error::Transport)?;
                continue;
            }
            match sequencer.batch_applied(batch.tx, applied).map_err(Error::Transport)? {
                Status::Committed(_) => replayed.committed += 1,
                _ => replayed.partly += u64::from(applied != 0),
            }
        }
        if replayed.committed > 0 {
            // The commits stand, whatever the stores do.
            self.catch_up().unwrap_or_else(|error| self.process().io.report(None, &error));
        }
        Ok(replayed)
    }

    fn commit_batch(&self, batch: WritePointer, rows: &[Write<'_>]) -> Result<(), Error> {
        let options = BeginOptions { deferred: true, ..BeginOptions::default() };
        let ((mut open, snapshot), receipts) =
            (Open::begin(self.sequencer(), options)?, Table::new("seriatim.batches"));
        self.admit(&snapshot, std::time::Instant::now())?;
        let (reader, key) = (Reader { source: self.view(&snapshot), snapshot: &snapshot }, batch.0.to_be_bytes());
        if ready(reader.get(&receipts, &key, &NO_WRITES))?.is_some() {
            return Ok(());
        }
        let own =
            |row: &[u8]| key_row(row).map_or_else(|| row.to_vec(), |counter| rows::of(&counter, open.tx(), Kind::Add));
        let mut writes: Buffer = rows.iter().map(|(row, value)| (own(row), value.map(<[u8]>::to_vec))).collect();
        let receipt = receipts.row(&key)?;
        let mut changes = ChangeSet::of_writes([&receipt[..]]);
        self.check_rows(&writes, &mut changes)?;
        writes.insert(receipt, Some(Vec::new()));
        let entry = logged::encode(&writes, &self.tables(&snapshot)?, &[]);
        // After a commit in doubt, the next attempt looks for the receipt.
        match self.sequencer().commit_with_writes(open.tx(), changes, self.feed(), &entry) {
            Ok(_) => open.set_ended(),
            Err(WritesFailure::Feed(refusal)) => return Err(refusal.into()),
            Err(failure) => return Err(Error::Transport(crate::sequencer::TransportError::new(failure, true))),
        }
        Ok(())
    }
}

fn warn(error: &Error) {
    tracing::warn!("cannot apply an atomic batch to the logged database: {}", error.to_string().escape_debug());
}
