//! Atomic batches: the writes are recorded in the sequencer's log, then applied to the stores.
//!
//! The order is the reverse of an ordinary commit in [`crate::direct::commit`]: the decision comes first, so stores
//! receive only writes that will commit. A batch has one *part* for each store that it writes to, and commits once all
//! parts are durable in their stores.
//!
//! If the client dies in between, any other client can finish the batch with [`replay`]. Such a client is called an
//! *applier*. It *leases* pending batches from the sequencer, and may write their parts only until the lease ends.
//! Applying a part is idempotent, because it puts the same values under the same version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use seriatim_core::{BATCH_LEASE_MS_MAX, BatchPart, CommitError, Status, StoreName, WritePointer};
use seriatim_wire::{BatchInfo, Writes, put_write};

use crate::counter::rows::is_of_a_table;
use crate::error::Error;
use crate::identity::guard::Guarded;
use crate::identity::shards::{Shards, placement};
use crate::identity::{Identity, StoreIdentity};
use crate::lock;
use crate::read::Buffer;
use crate::sequencer::registry::Entries;
use crate::sequencer::{CommitFailure, Coordinator};
use crate::store::{DynStore, ROWS_PER_DEADLINE_CHECK, StoreError, Write};
use crate::tx::finish::{End, Open, changes_of, refused, settle};
use crate::tx::options::RunOptions;
use crate::tx::touched::Touched;

/// The result of one pass over pending atomic batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Replayed {
    /// The number of batches that this pass, or another client at the same time, has completed and so committed.
    pub committed: u64,
    /// The number of batches of which this pass wrote some parts, but which still lack a part. This database does not
    /// have the store of the missing part, or has skipped that store.
    pub partly: u64,
    /// The number of batches that a store failed to write. The sequencer offers them again later. A batch does not
    /// count here merely because its store was skipped.
    pub failed: u64,
}

/// The start of an address row, the pseudo-row by which a part of a batch names its database. No row of a table starts
/// with these bytes, because they are not UTF-8.
const ADDRESS: &[u8] = b"\xfedatabase";
/// How long a client may write the parts of a batch, counted from before the request that put the batch into the
/// sequencer's log or leased it from there.
const LEASE: Duration = Duration::from_millis(BATCH_LEASE_MS_MAX);
/// A store call that takes at least this long to fail makes [`replay`] skip the store for a while.
const SLOW: Duration = Duration::from_secs(1);
/// A store that failed slowly is skipped for this many times as long as the failed call took. So the store delays the
/// other stores for at most a tenth of the time.
const BACKOFF_FACTOR: u32 = 10;
/// The mask that reports every part of a batch as applied. The sequencer expects one bit for each part.
const ALL_PARTS: u64 = u64::MAX;

/// Commits a transaction as an atomic batch: records its writes in the sequencer's log, and then writes them to the
/// stores. Once the batch is recorded, a failure is no error, and the result says that the batch is pending.
pub(crate) fn record(
    mut open: Open<'_>,
    shards: &Shards,
    touched: &Touched,
    options: &RunOptions,
) -> Result<End, Error> {
    if !shards.are_named() {
        return Err(Error::Unnamed);
    }
    let Touched { writes, marks, reads, .. } = touched;
    if options.if_available {
        check_available(shards, writes)?;
    }
    let tx = open.tx();
    let coordinator = open.coordinator();
    let changes = changes_of(writes, marks, reads)?;
    let by_store = by_store(shards, writes);
    let asked = Instant::now();
    let recorded = match coordinator.record(tx, changes, parts_of(&by_store, shards.establish()?)) {
        Ok(()) => Status::Recorded,
        // Another client has put different writes for this transaction into the sequencer's log. This client must not
        // write to the stores, or its writes would become visible when the other client's batch commits.
        Err(CommitFailure::Refused(refusal @ CommitError::NotInProgress { ended: Status::Recorded, .. })) => {
            open.set_ended();
            return Err(refusal.into());
        }
        Err(CommitFailure::Refused(CommitError::NotInProgress { ended, .. })) => ended,
        // No store has been written to yet, so no rollback is needed. Dropping `open` aborts the transaction.
        Err(CommitFailure::Refused(refusal)) => return Err(refused(refusal, writes, reads)),
        Err(CommitFailure::Transport(transport)) => return Err(Error::Transport(transport)),
        Err(CommitFailure::Unknown(_)) => settle(&mut open, &options.retry)?,
    };
    match recorded {
        Status::Recorded => open.set_ended(),
        Status::Committed(csn) => {
            open.set_ended();
            return Ok(End { csn: Some(csn), settled: true, pending: false });
        }
        Status::Invalid(cause) => return Err(Error::Invalidated { tx, cause }),
        Status::Refused => return Err(Error::RefusalLost { tx }),
        Status::Aborted => return Err(Error::AbortedByOther { tx }),
        Status::Open | Status::Deciding | Status::Forgotten => return Err(Error::Unknown { tx, source: None }),
    }
    // The batch is in the sequencer's log, and will commit despite any failure from here on. If this client does not
    // write all parts, other clients write the missing parts in `replay`.
    let pending = End { csn: None, settled: false, pending: true };
    for (name, rows) in &by_store {
        let Some(store) = shards.named(name) else { return Ok(pending) };
        if !matches!(put_in_time(store, tx, rows, asked), Ok(true)) {
            return Ok(pending);
        }
    }
    if shards.flush().is_err() {
        return Ok(pending);
    }
    match coordinator.batch_applied(tx, ALL_PARTS) {
        Ok(Status::Committed(csn)) => Ok(End { csn: Some(csn), settled: false, pending: false }),
        _ => Ok(pending),
    }
}

/// Reads one row from each store that `writes` go to, and fails with [`Error::StoresDown`] if any of these stores does
/// not answer.
fn check_available(shards: &Shards, writes: &Buffer) -> Result<(), Error> {
    let mut asked = BTreeMap::new();
    for row in writes.rows() {
        let store = shards.of(row);
        asked.entry(&store.name).or_insert_with(|| store.versions(row, WritePointer(0), 1).is_ok());
    }
    let stores: Vec<String> = asked.iter().filter(|(_, is_up)| !**is_up).map(|(name, _)| name.to_string()).collect();
    if stores.is_empty() { Ok(()) } else { Err(Error::StoresDown { stores }) }
}

/// Groups a transaction's writes by the name of the store that each write goes to.
fn by_store<'w>(shards: &'w Shards, writes: &'w Buffer) -> BTreeMap<&'w StoreName, Vec<Write<'w>>> {
    let mut by_store: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (row, value) in writes.iter() {
        by_store.entry(&shards.of(row).name).or_default().push((row, value));
    }
    by_store
}

/// Builds the address row of a database: a pseudo-row that belongs to no table, and by which a part of a batch names
/// its database. The name of the part's store is not enough, since the stores of two databases may have the same names.
/// A client of an earlier release stores the row as a tombstone, which the next cleaning pass removes.
pub(crate) fn address_row(identity: &Identity) -> Vec<u8> {
    [ADDRESS, &identity.database.to_be_bytes()].concat()
}

/// If a part of a batch is addressed to the database with the ID `from`, readdresses the part to the database with the
/// ID `to`. A restore needs this, because the restored database has a new ID.
pub(crate) fn readdress(part: &mut BatchPart, from: u64, to: u64) {
    let [from, to] = [from, to].map(|database| {
        let mut write = Vec::new();
        put_write(&mut write, &[ADDRESS, &database.to_be_bytes()].concat(), None);
        write
    });
    if part.writes.starts_with(&from) {
        part.writes[..to.len()].copy_from_slice(&to);
    }
}

/// True if the sequencer answers that its registry of stores no longer has an entry for a database. `address` is the
/// pseudo-row by which a part of a batch names that database. The result is false if the sequencer cannot be asked.
fn is_unregistered(sequencer: &dyn Coordinator, address: &[u8]) -> bool {
    let id: String = address[ADDRESS.len()..].iter().map(|byte| format!("{byte:02x}")).collect();
    let is_of_database = |name: &StoreName| name.as_str().starts_with(&format!("tables/{id}/"));
    let Ok(Some(entries)) = Entries::of(sequencer) else { return false };
    !entries.names().any(is_of_database)
}

/// Encodes the writes as the parts of a batch, one part for each store. Each part starts with the row that names the
/// database.
fn parts_of(by_store: &BTreeMap<&StoreName, Vec<Write<'_>>>, identity: &Identity) -> Vec<BatchPart> {
    let part = |(store, rows): (&&StoreName, &Vec<Write<'_>>)| {
        let mut writes = Vec::new();
        put_write(&mut writes, &address_row(identity), None);
        for (row, value) in rows {
            put_write(&mut writes, row, *value);
        }
        BatchPart { store: (*store).clone(), writes: writes.into() }
    };
    by_store.iter().map(part).collect()
}

/// Writes the rows of a batch to a store, in chunks, for as long as the lease on the batch lasts. `asked` is a time
/// before the lease was requested. Returns false if the lease expired before all rows were written.
fn put_in_time(
    store: &dyn DynStore,
    version: WritePointer,
    rows: &[Write<'_>],
    asked: Instant,
) -> Result<bool, StoreError> {
    for rows in rows.chunks(ROWS_PER_DEADLINE_CHECK) {
        if asked.elapsed() >= LEASE {
            return Ok(false);
        }
        store.put_all(version, rows)?;
    }
    Ok(true)
}

/// The stores that [`replay`] skips for a while, because a call to them took long to fail.
#[derive(Default)]
pub(crate) struct StoreBackoff {
    skipped_until: Mutex<BTreeMap<StoreName, Instant>>,
}

impl StoreBackoff {
    fn is_skipped(&self, store: &StoreName) -> bool {
        lock(&self.skipped_until).get(store).is_some_and(|until| Instant::now() < *until)
    }

    fn skip_for(&self, store: &StoreName, time: Duration) {
        lock(&self.skipped_until).insert(store.clone(), Instant::now() + time);
    }
}

/// The result of applying one part of a batch, which holds the batch's writes to one store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PartResult {
    Written,
    /// The store failed, the lease expired during the writes, or the part's database was removed from the sequencer's
    /// registry.
    Failed,
    /// The part is left to a later pass or another client, which is no failure of the batch. The store is being
    /// skipped, does not match the sequencer or belongs to another database, or the lease had already expired.
    Untried,
    /// The part cannot be decoded, or has a row that does not belong into its store. No client can ever apply it.
    Unreadable,
}

/// A part of a batch that a pass has dealt with.
struct TriedPart {
    /// The position of the part within its batch.
    number: usize,
    result: PartResult,
}

/// The state of one call of [`replay`]. It makes the calls to the stores, and logs a warning at each store's first
/// failure.
struct Pass<'s> {
    sequencer: &'s dyn Coordinator,
    backoff: &'s StoreBackoff,
    /// The stores about which this pass has logged a warning.
    warned: BTreeSet<&'s StoreName>,
    /// For each store that the pass has used, the result of comparing its identity record with the sequencer. `Ok` has
    /// the store's identity record, if the store has a record. `Err` has the result that all parts for that store get.
    records: BTreeMap<&'s StoreName, Result<Option<StoreIdentity>, PartResult>>,
    /// The first error from comparing a store's identity record with the sequencer, other than a failure of the store.
    /// [`replay`] returns this error after it has written to the other stores.
    mismatch: Option<Error>,
}

impl<'s> Pass<'s> {
    /// Writes one part of a batch to its store, without flushing. `asked` is a time before the batch was leased. A
    /// client that replays batches may have only some of a database's stores, so each store is compared with the
    /// sequencer separately, and gets no write if they do not match.
    fn apply(&mut self, store: &'s Guarded, version: WritePointer, writes: &[u8], asked: Instant) -> PartResult {
        let Some((address, rows)) = read(writes) else { return PartResult::Unreadable };
        if !self.records.contains_key(&store.name) {
            let checked = self.check(store);
            self.records.insert(&store.name, checked);
        }
        let record = match &self.records[&store.name] {
            Ok(record) => record.as_ref(),
            Err(result) => return *result,
        };
        if let Some(address) = address
            && record.is_none_or(|record| address_row(&record.identity) != address)
        {
            if self.warned.insert(&store.name) {
                tracing::warn!("{}", warning(&store.name, &"it is for a store of that name in another database"));
            }
            // If the part's database was removed from the sequencer's registry, no client can apply the part. Reporting
            // failures makes the sequencer quarantine the batch, so that an operator sees it.
            return if is_unregistered(self.sequencer, address) { PartResult::Failed } else { PartResult::Untried };
        }
        let has_misplaced_row = |record: &StoreIdentity| {
            rows.iter().any(|(row, _)| placement(row) % record.identity.shards.len() as u64 != record.place as u64)
        };
        if record.is_some_and(has_misplaced_row) {
            PartResult::Unreadable
        } else if asked.elapsed() >= LEASE {
            PartResult::Untried
        } else {
            self.call_store(&store.name, || put_in_time(store, version, &rows, asked))
        }
    }

    /// Returns the store's identity record if it has one. Fails if the store is down or being skipped, belongs to
    /// another sequencer, or if either is an older copy. The error is the result that all parts for this store get.
    fn check(&mut self, store: &'s Guarded) -> Result<Option<StoreIdentity>, PartResult> {
        let mut verified = None;
        let call_result = self.call_store(&store.name, || match store.verify() {
            Err(Error::Store(error)) => Err(error),
            answer => {
                verified = Some(answer);
                Ok(true)
            }
        });
        match verified {
            Some(Ok(record)) => Ok(record),
            Some(Err(error)) => {
                self.mismatch.get_or_insert(error);
                Err(PartResult::Untried)
            }
            // The store is being skipped, or has failed.
            None => Err(call_result),
        }
    }

    /// Makes a call to a store, unless the store is being skipped. `call` returns whether it has completed its work. If
    /// the call takes long to fail, the store is skipped for a while.
    fn call_store(&mut self, store: &'s StoreName, call: impl FnOnce() -> Result<bool, StoreError>) -> PartResult {
        if self.backoff.is_skipped(store) {
            return PartResult::Untried;
        }
        let started = Instant::now();
        let error = match call() {
            Ok(true) => return PartResult::Written,
            Ok(false) => return PartResult::Failed,
            Err(error) => error,
        };
        let took = started.elapsed();
        if took >= SLOW {
            self.backoff.skip_for(store, took * BACKOFF_FACTOR);
        }
        if self.warned.insert(store) {
            tracing::warn!("{}", warning(store, &error));
        }
        PartResult::Failed
    }
}

/// Formats the warning that a batch could not be applied to a store. The text is escaped, because the store's name and
/// its server's reply may contain line breaks and terminal escapes.
fn warning(store: &StoreName, error: &dyn std::fmt::Display) -> String {
    format!("cannot apply an atomic batch to store {store}: {error}").escape_debug().to_string()
}

/// Leases pending atomic batches from the sequencer, writes their parts to those stores that this database has, and
/// reports the results to the sequencer. Batches with a write pointer above `up_to` are handed back untouched.
pub(crate) fn replay(
    shards: &Shards,
    coordinator: &dyn Coordinator,
    backoff: &StoreBackoff,
    up_to: WritePointer,
) -> Result<Replayed, Error> {
    if !shards.are_named() {
        return Err(Error::Unnamed);
    }
    let asked = Instant::now();
    let names: Vec<&str> = shards
        .all()
        .iter()
        .map(|shard| &shard.name)
        .filter(|name| !backoff.is_skipped(name))
        .map(StoreName::as_str)
        .collect();
    if names.is_empty() {
        return Ok(Replayed::default());
    }
    let batches = coordinator.lease_batches(&names).map_err(Error::Transport)?;
    let mut tried: Vec<(&BatchInfo, Vec<TriedPart>)> = Vec::new();
    let mut pass =
        Pass { sequencer: coordinator, backoff, warned: BTreeSet::new(), records: BTreeMap::new(), mismatch: None };
    for batch in &batches {
        let mut parts = Vec::new();
        for (number, part) in batch.parts.iter().enumerate() {
            if batch.tx <= up_to
                && let Some(writes) = &part.writes
                && let Some(store) = shards.named(&part.store)
            {
                let result = pass.apply(store, batch.version, writes, asked);
                parts.push(TriedPart { number, result });
            }
        }
        tried.push((batch, parts));
    }
    // Each store that was written to is flushed once. If a flush fails, only the parts for that store count as failed.
    let mut flushed = BTreeMap::new();
    for (batch, parts) in &mut tried {
        for part in parts.iter_mut().filter(|part| part.result == PartResult::Written) {
            let name = &batch.parts[part.number].store;
            let store = shards.named(name).expect("the part was written to this store");
            let flush = || store.flush().map(|()| true);
            part.result = *flushed.entry(name).or_insert_with(|| pass.call_store(name, flush));
        }
    }
    let mut replayed = Replayed::default();
    for (batch, parts) in tried {
        let written = parts.iter().filter(|part| part.result == PartResult::Written);
        let applied: u64 = written.fold(0, |mask, part| mask | 1 << part.number);
        let is_unreadable = parts.iter().any(|part| part.result == PartResult::Unreadable);
        let has_failed = is_unreadable || parts.iter().any(|part| part.result == PartResult::Failed);
        // `applied` has one bit for each durable part. Reporting an empty mask hands the batch back without counting a
        // failure, so that a client that can reach the batch's stores may lease it.
        if applied != 0 || !has_failed {
            match coordinator.batch_applied(batch.tx, applied).map_err(Error::Transport)? {
                Status::Committed(_) => replayed.committed += 1,
                _ if applied != 0 && !has_failed => replayed.partly += 1,
                _ => {}
            }
        }
        if has_failed {
            replayed.failed += 1;
            coordinator.batch_failed(batch.tx, is_unreadable).map_err(Error::Transport)?;
        }
    }
    pass.mismatch.map_or(Ok(replayed), Err)
}

/// Decodes a part of a batch. Returns the address row, which names the part's database, if the part has one, and the
/// writes. If a row occurs twice, the last write wins. Returns `None` if the part is malformed, or has a row that
/// belongs to no table, since no client would ever read that row.
pub(crate) fn read(writes: &[u8]) -> Option<(Option<&[u8]>, Vec<Write<'_>>)> {
    let mut rows: Vec<_> = Writes::new(writes).ok()?.collect::<BTreeMap<_, _>>().into_iter().collect();
    let address = rows.pop_if(|(row, _)| row.starts_with(ADDRESS)).map(|(row, _)| row);
    rows.iter().all(|(row, _)| is_of_a_table(row)).then_some((address, rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_escapes_store_name_and_error() {
        let error = StoreError::Refused { action: "put", source: "\x1b[2J\r".into() };
        let line = warning(&StoreName::new("a\nb").unwrap(), &error);
        assert!(
            line.starts_with(r"cannot apply an atomic batch to store a\nb: ") && line.ends_with(r"\u{1b}[2J\r"),
            "{line:?}"
        );
    }
}
