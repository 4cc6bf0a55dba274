//! The reads of a caller, which are compared with the model.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use seriatim_core::{Snapshot, WritePointer};
use seriatim_kv::replication::{self, Buffer, Gathered, Io, Merged, Reader, Replicator, Wanted};
use seriatim_kv::store::partitions::Order;
use seriatim_kv::{Begun, Entry, Error, Table, transfer};

use super::io::SimIo;
use crate::logged::tables::*;
use crate::probes::LoggedProbe;
use crate::recorder::Observed;
use crate::store::Key;
use crate::violation::{CheckResult, Violation};
use crate::world::World;
use crate::world::checker::logged::Expected;

/// The reads of one snapshot.
pub(super) struct View<'a> {
    pub io: &'a SimIo,
    db: &'a Replicator,
    pub snapshot: Arc<Snapshot>,
    pub expected: Rc<Expected>,
    observed: Observed,
    /// Whether the program looks up the generations of tables, and scans in reverse.
    has_extended_calls: bool,
}

impl<'a> View<'a> {
    /// Takes a snapshot, with a transaction if there is a label.
    pub async fn take(
        io: &'a SimIo,
        db: &'a Replicator,
        label: Option<&'static str>,
    ) -> Result<Option<View<'a>>, Violation> {
        let asked_us = io.now().as_micros() as u64;
        let taken = match label {
            Some(_) => io.begin_as(label).await.map(|Begun { tx, snapshot }| (Some(tx), snapshot)),
            None => io.take_snapshot().await.map(|snapshot| (None, snapshot)),
        };
        let Some((tx, snapshot)) = io.judge(taken).await? else { return Ok(None) };
        let observed = Observed::new(&snapshot, false, (asked_us, io.now().as_micros() as u64));
        let (shared, begun) = (snapshot.clone(), observed.clone());
        let expect = move |world: &mut World| {
            tx.into_iter().for_each(|tx| world.recorder.begun(tx, begun.clone()));
            (Rc::new(world.expect(&shared, tx, asked_us)), world.logged().knobs.has_extended_calls)
        };
        let (expected, has_extended_calls) = io.world.with(expect).await;
        Ok(Some(View { io, db, expected, snapshot, observed, has_extended_calls }))
    }

    fn reader(&self) -> Reader<'_, Merged<'_, SimIo>> {
        let source = self.db.view(self.io, &self.snapshot).held_by(self.expected.tx).opening_envelopes();
        Reader { source: source.timeless(self.expected.tx.is_none()), snapshot: &self.snapshot }
    }

    async fn resolve(&self, table: &Table) -> Result<Table, Error> {
        if self.has_extended_calls { self.db.resolve(self.io, &self.snapshot, table).await } else { Ok(table.clone()) }
    }

    /// Checks what was read of some keys. Returns their numbers, or `None` if the read failed or its snapshot had expired.
    async fn check(&mut self, keys: Vec<Key>, read: Result<Vec<Entry>, Error>) -> Result<Option<Vec<i64>>, Violation> {
        let expected = self.expected.clone();
        if matches!(read, Err(Error::SnapshotUndone)) && keys.iter().any(|key| EXPIRING.contains(key)) {
            let time = if expected.tx.is_some() { self.snapshot.read_pointer } else { self.snapshot.settled() };
            if self.io.world.with(move |world| world.has_expired_beyond(time)).await {
                return Ok(None);
            }
        }
        if matches!(read, Err(Error::SnapshotTooOld { .. })) {
            return self.io.world.with(move |world| world.check_too_old(&expected)).await.map(|()| None);
        }
        let Some(entries) = self.io.judge_since(Some(expected.forks), read).await? else { return Ok(None) };
        let checked = self.io.world.with(move |world| world.check_entries(&expected, &keys, &entries)).await?;
        Ok(checked.map(|Observed { reads, sums, .. }| {
            let values = reads.iter().map(|(key, _)| self.expected.value(*key)).collect();
            self.observed.reads.extend(reads);
            self.observed.sums.extend(sums);
            values
        }))
    }

    /// Reads keys, one by one or as a batch.
    pub async fn get(&mut self, keys: Vec<Key>, is_batch: bool) -> Result<Option<Vec<i64>>, Violation> {
        let owned: Vec<_> = keys.iter().map(|key| (table_of(*key), key_bytes(*key))).collect();
        let read = async {
            let (reader, mut entries) = (self.reader(), Vec::new());
            for some in owned.chunk_by(|one, other| is_batch && one.0 == other.0) {
                let table = &self.resolve(&some[0].0).await?;
                let keys = Vec::from_iter(some.iter().map(|(_, key)| key));
                match is_batch {
                    true if let Some(found) = self.gather(table, &keys).await? => entries.extend(found),
                    true => entries.extend(reader.get_many(table, &keys, &Buffer::new()).await?.into_iter().flatten()),
                    false => entries.extend(reader.get(table, keys[0], &Buffer::new()).await?),
                }
            }
            Ok(entries)
        };
        let read = read.await;
        self.check(keys, read).await
    }

    /// For every other snapshot, reads keys as a table server reads the misses of its cache. Returns `None` if the keys
    /// have to be read in the ordinary way.
    async fn gather(&self, table: &Table, keys: &[impl AsRef<[u8]>]) -> Result<Option<Vec<Entry>>, Error> {
        let has_envelopes = *table == table_of(SESSIONS.start);
        if table.is_counters() || has_envelopes || self.snapshot.csn.0.is_multiple_of(2) {
            return Ok(None);
        }
        let rows = keys.iter().map(|key| replication::row(table, key.as_ref())).collect::<Result<Vec<_>, _>>()?;
        let wanted = Vec::from_iter(rows.iter().map(|row| Wanted { snapshot: &self.snapshot, table, row }));
        let mut entries = Vec::new();
        for (key, gathered) in keys.iter().zip(self.db.gather(self.io, &wanted).await?) {
            let Gathered::Found(version) = gathered else { return Ok(None) };
            // The table server applies the transaction's time to what it has gathered.
            let now = self.expected.tx.map(|tx| transfer::expiry_time(&self.snapshot, tx)).zip(table.time_to_live());
            let has_expired =
                |version: WritePointer| now.is_some_and(|(now, life)| version.0 + (life.as_nanos() as u64) < now.0);
            if let Some(seriatim_kv::Version { pointer, value: Some(value) }) = version
                && !has_expired(pointer)
            {
                entries.push(Entry { key: key.as_ref().to_vec(), value, version: Some(pointer) });
            }
        }
        Ok(Some(entries))
    }

    /// Scans a part of a table, and returns the keys that it has found in ascending order, or `None` if it has failed.
    pub async fn scan(&mut self, keys: Range<Key>) -> Result<Option<Vec<Key>>, Violation> {
        let is_reverse = self.has_extended_calls && (self.snapshot.csn.0 + keys.start as u64).is_multiple_of(2);
        let order = if is_reverse { Order::Descending } else { Order::Ascending };
        let (own, bounds) = (Buffer::new(), scan_bounds(&keys));
        let read = async {
            let table = self.resolve(&table_of(keys.start)).await?;
            let (mut scan, mut entries) = (self.reader().range(&table, bounds, &own)?.in_order(order), Vec::new());
            while let Some(entry) = scan.advance().await? {
                entries.push(entry);
            }
            Ok(entries)
        };
        let read = read.await;
        let found = Vec::from_iter(order.arrange(read.iter().flatten()).map(|entry: &Entry| key_number(&entry.key)));
        if is_reverse && found.len() > 1 {
            self.io.world.with(|world| world.probes.hit_logged(LoggedProbe::ScannedInReverse, true)).await;
        }
        let expected_keys = order.arrange(Vec::from_iter(readable(keys)).into_iter()).collect();
        Ok(self.check(expected_keys, read).await?.map(|_| found))
    }

    /// Ends a transaction that has only read.
    pub async fn end(&self) -> CheckResult {
        self.record().await;
        self.io.judge(self.io.abort(self.expected.tx.expect("it has a label")).await).await.map(drop)
    }

    /// Hands the reads to the history checker, unless a restore has replaced the history since the snapshot.
    pub async fn record(&self) {
        let (expected, observed) = (self.expected.clone(), self.observed.clone());
        self.io
            .world
            .with(move |world| match expected.tx {
                _ if expected.forks != world.reference.feed.forks.len() => {}
                Some(tx) => world.recorder.begun(tx, observed),
                None => world.recorder.reader(observed),
            })
            .await;
    }
}
