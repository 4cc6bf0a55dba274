//! Builds the commit of a caller's transaction, tells the model what the commit must do, and sends it.

use std::cell::{Cell, RefCell};

use seriatim_core::feed::FeedError;
use seriatim_core::{ChangeSet, CommitError, CommitNumber, Snapshot, WritePointer};
use seriatim_kv::Error;
use seriatim_kv::replication::{
    self, Asked, Buffer, Change, Clearing, Judgement, Objection, Passed, Prepared, Replicator, Tally, Transaction,
};

use super::io::SimIo;
use crate::logged::bugs::LoggedBug;
use crate::logged::tables::*;
use crate::logged::work::Work;
use crate::probes::LoggedProbe;
use crate::reference::Intent;
use crate::store::{Key, Version, Write, change_id};

/// A transaction that has chosen its writes.
pub(super) struct Commit<'a> {
    pub io: &'a SimIo,
    pub db: &'a Replicator,
    pub snapshot: &'a Snapshot,
    pub tx: WritePointer,
    pub work: Work,
    /// Keys of one table in ascending order, each with its value or amount.
    pub writes: &'a [(Key, i64)],
    pub intent: Intent,
    /// Set if the transaction has a condition.
    pub judged: Option<Judged<'a>>,
}

/// The condition of a member of a round.
pub(super) struct Judged<'a> {
    pub tally: &'a RefCell<Tally>,
    /// A key of the written table.
    pub key: Key,
    pub asked: Asked<'a>,
    pub judgement: Judgement<'a>,
    /// Gets the numbers if the condition holds.
    pub passed: &'a Cell<Option<Passed>>,
}

pub(super) enum Sent {
    Committed(CommitNumber),
    /// The transaction's condition has kept it from being sent. It is still open.
    Objected(Objection),
    /// The transaction was to empty or drop a table, and has found no such table. It is still open.
    NoSuchTable,
}

impl Commit<'_> {
    pub async fn send(&self) -> Result<Sent, Error> {
        let Commit { io, db, tx, .. } = *self;
        let has_extended_calls = io.world.with(|world| world.logged().knobs.has_extended_calls).await;
        let built = if has_extended_calls { self.build().await? } else { Ok(self.build_by_hand()?) };
        let mut prepared = match built {
            Ok(prepared) => prepared,
            Err(unsent) => return Ok(unsent),
        };
        if self.work == Work::DeleteRange && LoggedBug::RangeDeleteUnchecked.is_injected() {
            prepared.changes.writes.truncate(1);
        }
        let (told, intent) = (self.changes_for_consumers(), self.intent.clone());
        io.world.with(move |world| world.logged().changes.insert(tx, told)).await;
        io.world.with(move |world| world.reference.tables.intents.insert(tx, intent)).await;
        let written: Vec<_> =
            self.writes.iter().map(|&(key, value)| Write { key, version: Version { pointer: tx, value } }).collect();
        let (mut has_made_room, mut has_validated) = (false, false);
        let csn = loop {
            let attempt = async {
                let (last, mut buffer) = (db.stage(io, tx, &prepared.entry).await?, Vec::new());
                let last =
                    if has_extended_calls { last.with_validation(prepared.validation(), &mut buffer) } else { last };
                io.commit_as(tx, &prepared.changes, written.clone(), last).await
            };
            match attempt.await {
                Err(Error::Feed(FeedError::TailFull { .. })) if !has_made_room => {
                    db.shorten_tail(io).await?;
                    has_made_room = true;
                }
                Err(Error::Feed(FeedError::NeedsValidation { needs_ids })) => {
                    if let Some(refusal) = db.validate(io, (tx, self.snapshot), &mut prepared, needs_ids).await? {
                        let is_conflict = matches!(refusal, CommitError::Conflict { .. });
                        io.world
                            .with(move |world| world.probes.hit_logged(LoggedProbe::LostInValidation, is_conflict))
                            .await;
                        return Err(refusal.into());
                    }
                    has_validated = true;
                }
                Err(Error::Refused(too_old @ CommitError::TooOld { .. })) if has_extended_calls => {
                    panic!("the sequencer did not leave a validating commit to its client: {too_old}")
                }
                outcome => break outcome?,
            }
        };
        io.world.with(move |world| world.probes.hit_logged(LoggedProbe::CommittedAfterValidation, has_validated)).await;
        db.note_commit(self.snapshot, tx, csn, &prepared.entry);
        Ok(Sent::Committed(csn))
    }

    /// The topic and the payload of the transaction's message.
    fn message(&self) -> Option<(String, Vec<u8>)> {
        (self.work == Work::Put).then(|| ("put".to_owned(), self.tx.0.to_be_bytes().to_vec()))
    }

    /// Has the product build the change set and the entry. The inner error says why there is nothing to send.
    async fn build(&self) -> Result<Result<Prepared, Sent>, Error> {
        let Commit { io, db, snapshot, tx, writes, ref intent, .. } = *self;
        let mut transaction = Transaction::new(db, io, tx, snapshot);
        let table = &db.resolve(io, snapshot, &table_of(writes[0].0)).await?;
        if let Some(clearing) = intent.clearing {
            if !transaction.clear(table, clearing).await? {
                return Ok(Err(Sent::NoSuchTable));
            }
            return transaction.prepare().await.map(Ok);
        }
        if !intent.scanned.is_empty() {
            let scanned_table = db.resolve(io, snapshot, &table_of(intent.scanned.start)).await?;
            let stop = intent.stop.map(|(last, order)| (key_bytes(last), order));
            let stop = stop.as_ref().map(|(last, order)| (&last[..], *order));
            transaction.note_scan(&scanned_table, &scan_bounds(&intent.asked), stop)?;
        }
        for &(number, amount) in writes {
            let key = &key_bytes(number);
            match value_bytes(number, amount) {
                _ if is_adds(number) => transaction.add(table, key, amount)?,
                Some(value) => transaction.put(table, key, &value, intent.deadline)?,
                None => transaction.delete(table, key)?,
            }
        }
        if let Some(Judged { tally, key, asked, judgement, passed }) = self.judged {
            match transaction.decide(&mut tally.borrow_mut(), (table, &key_bytes(key), asked), judgement)? {
                Ok(numbers) => passed.set(Some(numbers)),
                Err(objection) => return Ok(Err(Sent::Objected(objection))),
            }
        }
        if let Some((topic, payload)) = self.message() {
            transaction.emit(&topic, &payload);
        }
        transaction.prepare().await.map(Ok)
    }

    /// Builds a change set and an entry without the conflicts of drops, and without reminders.
    fn build_by_hand(&self) -> Result<Prepared, Error> {
        let table = table_of(self.writes[0].0);
        let (mut buffer, mut changes) = (Buffer::new(), ChangeSet::default());
        for &(number, amount) in self.writes {
            let key = key_bytes(number);
            let row = if is_adds(number) {
                replication::add_row(&table, &key, self.tx)?
            } else {
                replication::row(&table, &key)?
            };
            // A deleted counter gets an empty value in place of a tombstone.
            let stored = value_bytes(number, amount).or_else(|| table.is_counters().then(Vec::new));
            buffer.insert(&row, stored.as_deref());
            match is_adds(number) {
                true => changes.add(change_id(number - 1)),
                false => changes.writes.push(change_id(number)),
            }
            if table.is_counters() && !is_adds(number) {
                changes.check_adds(change_id(number));
            }
        }
        Ok(Prepared::of(changes, replication::encode(&buffer, &[table], self.message().as_slice())))
    }

    fn changes_for_consumers(&self) -> Vec<Change> {
        let table = table_of(self.writes[0].0).name().to_owned();
        if let Some(clearing) = self.intent.clearing {
            return vec![Change::Cleared { table, is_dropped: clearing == Clearing::Drop }];
        }
        let of_write = |&(number, amount): &(Key, i64)| {
            let (table, key) = (table.clone(), key_bytes(number));
            match value_bytes(number, amount) {
                _ if is_adds(number) => Change::Add { table, key, amount },
                Some(value) => Change::Put { table, key, value },
                None => Change::Delete { table, key },
            }
        };
        let message = self.message().map(|(topic, bytes)| Change::Message { topic, bytes });
        self.writes.iter().map(of_write).chain(message).collect()
    }
}
