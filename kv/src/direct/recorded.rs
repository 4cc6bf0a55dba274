//! Atomic batches: the writes are recorded in the sequencer's log, then applied to the stores.
//!
//! The order is the reverse of [`crate::tx::finish`]: the decision comes first, so stores receive only writes that will
//! commit. If the client dies in between, any applier can finish the batch from the log. Applying is idempotent,
//! because it puts the same values under the same version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use seriatim_core::{BATCH_LEASE_MS_MAX, BatchPart, CommitError, Status, StoreName, WritePointer};
use seriatim_wire::{BatchInfo, Writes, put_write};

use crate::counter::rows::is_of_a_table;
use crate::error::Error;
use crate::identity::guard::Guarded;
use crate::identity::shards::{Shards, placement};
use crate::identity::{Identity, StoreIdentity};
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
    /// Batches that this pass, or a concurrent applier, committed.
    pub committed: u64,
    /// Batches that still lack a part, because this database does not have its store or skipped it.
    pub partly: u64,
    /// Batches that a store failed to write. They are offered again later. Batches of a skipped store do not count.
    pub failed: u64,
}

/// The start of an address row. No table's name starts with it, as it is not UTF-8.
const ADDRESS: &[u8] = b"\xfedatabase";
/// How long an applier may write after it requested a lease.
const LEASE: Duration = Duration::from_millis(BATCH_LEASE_MS_MAX);
/// A store that takes `SLOW` or longer to fail is skipped for `BACKOFF_FACTOR` times as long. So it delays the other
/// stores for at most a tenth of the time.
const SLOW: Duration = Duration::from_secs(1);
const BACKOFF_FACTOR: u32 = 10;

/// Records the buffer as an atomic batch, then applies it.
pub(crate) fn record(
    mut open: Open<'_>,
    shards: &Shards,
    touched: Touched,
    options: &RunOptions,
) -> Result<End, Error> {
    if !shards.are_named() {
        return Err(Error::Unnamed);
    }
    let Touched { writes, marks, reads, .. } = touched;
    if options.if_available {
        check_available(shards, &writes)?;
    }
    let (tx, coordinator) = (open.tx(), open.coordinator());
    let changes = changes_of(&writes, marks, &reads)?;
    let by_store = by_store(shards, &writes);
    let asked = Instant::now();
    let recorded = match coordinator.record(tx, changes, parts_of(&by_store, shards.establish()?)) {
        Ok(()) => Status::Recorded,
        // Another client recorded different writes. Ours would become visible when those commit.
        Err(CommitFailure::Refused(refusal @ CommitError::NotInProgress { ended: Status::Recorded, .. })) => {
            open.set_ended();
            return Err(refusal.into());
        }
        Err(CommitFailure::Refused(CommitError::NotInProgress { ended, .. })) => ended,
        // Nothing was written, so dropping aborts.
        Err(CommitFailure::Refused(refusal)) => return Err(refused(refusal, &writes, &reads)),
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
    // The batch will now commit despite any failure. Other appliers write what is missing.
    let put = |(name, rows): (&&StoreName, &Vec<Write<'_>>)| {
        shards.named(name).is_some_and(|store| matches!(put_in_time(store, tx, rows, asked), Ok(true)))
    };
    let is_applied = by_store.iter().all(put) && shards.flush().is_ok();
    let csn = match is_applied.then(|| coordinator.batch_applied(tx, u64::MAX)) {
        Some(Ok(Status::Committed(csn))) => Some(csn),
        _ => None,
    };
    Ok(End { csn, settled: false, pending: csn.is_none() })
}

/// Probes every affected store with a read.
fn check_available(shards: &Shards, writes: &Buffer) -> Result<(), Error> {
    let mut asked = BTreeMap::new();
    for row in writes.keys() {
        let store = shards.of(row);
        asked.entry(&store.name).or_insert_with(|| store.versions(row, WritePointer(0), 1).is_ok());
    }
    let stores: Vec<String> = asked.iter().filter(|(_, is_up)| !**is_up).map(|(name, _)| name.to_string()).collect();
    if stores.is_empty() { Ok(()) } else { Err(Error::StoresDown { stores }) }
}

/// The writes by the store that they go to.
fn by_store<'w>(shards: &'w Shards, writes: &'w Buffer) -> BTreeMap<&'w StoreName, Vec<Write<'w>>> {
    let mut by_store: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (row, value) in writes {
        by_store.entry(&shards.of(row).name).or_default().push((&row[..], value.as_deref()));
    }
    by_store
}

/// The row by which a part names its database, since the shards of two databases may have the same names. It is no table's. An
/// applier of an earlier release stores it as a tombstone, which the next cleaning removes.
pub(crate) fn address_row(identity: &Identity) -> Vec<u8> {
    [ADDRESS, &identity.database.to_be_bytes()].concat()
}

/// Makes a part for the database `from` one for the database `to`.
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

/// Whether the database of an address row is known to be no longer registered.
fn is_unregistered(sequencer: &dyn Coordinator, address: &[u8]) -> bool {
    let id: String = address[ADDRESS.len()..].iter().map(|byte| format!("{byte:02x}")).collect();
    let is_its = |name: &StoreName| name.as_str().starts_with(&format!("tables/{id}/"));
    Entries::of(sequencer).is_ok_and(|entries| entries.is_some_and(|entries| !entries.names().any(is_its)))
}

fn parts_of(by_store: &BTreeMap<&StoreName, Vec<Write<'_>>>, identity: &Identity) -> Vec<BatchPart> {
    let part = |(store, rows): (&&StoreName, &Vec<Write<'_>>)| {
        let mut writes = Vec::new();
        put_write(&mut writes, &address_row(identity), None);
        rows.iter().for_each(|(row, value)| put_write(&mut writes, row, *value));
        BatchPart { store: (*store).clone(), writes: writes.into() }
    };
    by_store.iter().map(part).collect()
}

/// Writes rows while the lease lasts. Returns false if it expired first.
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

/// Stores that failed slowly, and the time until which each is skipped.
#[derive(Default)]
pub(crate) struct StoreBackoff(Mutex<BTreeMap<StoreName, Instant>>);

impl StoreBackoff {
    fn has(&self, store: &StoreName) -> bool {
        self.stores().get(store).is_some_and(|until| Instant::now() < *until)
    }

    fn stores(&self) -> MutexGuard<'_, BTreeMap<StoreName, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The result of applying one part of a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Written,
    Failed,
    /// The store was skipped, or the lease expired. This is no failure of the batch.
    Untried,
    Unreadable,
}

/// Makes the store calls of one pass, and logs each store's first failure.
struct Pass<'s> {
    sequencer: &'s dyn Coordinator,
    backoff: &'s StoreBackoff,
    logged: BTreeSet<&'s StoreName>,
    /// For each store that has been checked: its record if it has one, or the result for all its parts.
    records: BTreeMap<&'s StoreName, Result<Option<StoreIdentity>, Part>>,
    mismatch: Option<Error>,
}

impl<'s> Pass<'s> {
    /// Writes one part. An applier may have only some of a database's stores, so each is checked alone.
    fn apply(&mut self, store: &'s Guarded, version: WritePointer, writes: &[u8], asked: Instant) -> Part {
        let Some((address, rows)) = read(writes) else { return Part::Unreadable };
        if !self.records.contains_key(&store.name) {
            let checked = self.check(store);
            self.records.insert(&store.name, checked);
        }
        let record = match &self.records[&store.name] {
            Ok(record) => record.as_ref(),
            Err(part) => return *part,
        };
        let is_misplaced = |record: &StoreIdentity| {
            rows.iter().any(|(row, _)| placement(row) % record.identity.shards.len() as u64 != record.place as u64)
        };
        if address.is_some() && address != record.map(|record| address_row(&record.identity)).as_deref() {
            if self.logged.insert(&store.name) {
                tracing::warn!("{}", warning(&store.name, &"it is for a store of that name in another database"));
            }
            // Failures lead to quarantine, where an operator sees a batch that no applier can take.
            if address.is_some_and(|address| is_unregistered(self.sequencer, address)) {
                Part::Failed
            } else {
                Part::Untried
            }
        } else if record.is_some_and(is_misplaced) {
            Part::Unreadable
        } else if asked.elapsed() >= LEASE {
            Part::Untried
        } else {
            self.ask(&store.name, || put_in_time(store, version, &rows, asked))
        }
    }

    fn check(&mut self, store: &'s Guarded) -> Result<Option<StoreIdentity>, Part> {
        let mut checked = None;
        let part = self.ask(&store.name, || match store.verify() {
            Err(Error::Store(error)) => Err(error),
            other => Ok(checked.replace(other).is_none()),
        });
        checked.ok_or(part)?.map_err(|error| {
            self.mismatch.get_or_insert(error);
            Part::Untried
        })
    }

    fn ask(&mut self, store: &'s StoreName, ask: impl FnOnce() -> Result<bool, StoreError>) -> Part {
        if self.backoff.has(store) {
            return Part::Untried;
        }
        let asked = Instant::now();
        let error = match ask() {
            Ok(true) => return Part::Written,
            Ok(false) => return Part::Failed,
            Err(error) => error,
        };
        let took = asked.elapsed();
        if took >= SLOW {
            self.backoff.stores().insert(store.clone(), Instant::now() + took * BACKOFF_FACTOR);
        }
        if self.logged.insert(store) {
            tracing::warn!("{}", warning(store, &error));
        }
        Part::Failed
    }
}

/// The name and the server's reply may contain line breaks and terminal escapes.
fn warning(store: &StoreName, error: &dyn std::fmt::Display) -> String {
    format!("cannot apply an atomic batch to store {store}: {error}").escape_debug().to_string()
}

/// Leases pending batches, and applies those up to a pointer.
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
    let names: Vec<&str> =
        shards.all().iter().map(|shard| &shard.name).filter(|name| !backoff.has(name)).map(StoreName::as_str).collect();
    if names.is_empty() {
        return Ok(Replayed::default());
    }
    let batches = coordinator.lease_batches(&names).map_err(Error::Transport)?;
    let mut tried: Vec<(&BatchInfo, Vec<(usize, Part)>)> = Vec::new();
    let mut pass =
        Pass { sequencer: coordinator, backoff, logged: BTreeSet::new(), records: BTreeMap::new(), mismatch: None };
    for batch in &batches {
        let parts = batch.parts.iter().enumerate().filter(|_| batch.tx <= up_to).filter_map(|(number, part)| {
            let (writes, store) = (part.writes.as_ref()?, shards.named(&part.store)?);
            Some((number, pass.apply(store, batch.version, writes, asked)))
        });
        tried.push((batch, parts.collect()));
    }
    // Flush each store once. A failed flush fails only that store's parts.
    let mut flushed = BTreeMap::new();
    for (batch, parts) in &mut tried {
        for (number, result) in parts.iter_mut().filter(|(_, result)| *result == Part::Written) {
            let name = &batch.parts[*number].store;
            let store = shards.named(name).expect("the part was written to this store");
            *result = *flushed.entry(name).or_insert_with(|| pass.ask(name, || store.flush().map(|()| true)));
        }
    }
    let mut replayed = Replayed::default();
    for (batch, parts) in tried {
        let are = |asked: Part| parts.iter().filter(move |(_, result)| *result == asked);
        let applied = are(Part::Written).fold(0, |bits, (number, _)| bits | 1 << number);
        let is_unreadable = are(Part::Unreadable).next().is_some();
        let has_failed = is_unreadable || are(Part::Failed).next().is_some();
        // An empty mask returns the batch without a failure, for an applier that can reach its store.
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

/// Decodes a part into its address row, if it has one, and its rows. If a row occurs twice, the last write wins. `None` if a key is
/// no row of a table: no client would ever read it.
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
