//! Transactions whose writes are recorded with their commit, and applied afterwards.
//!
//! The order is the other way round than in `finish.rs`: the commit comes first, and nothing is in a store before it is sure to
//! stay. Who dies in between loses nothing: the writes lie in the sequencer's log, and whoever replays applies them. Every write
//! may be put again, as it is the same one under the same version.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use seriatim_core::{BATCH_LEASE_MS_MAX, BatchPart, CommitError, Status, StoreName, WritePointer};
use seriatim_wire::{BatchInfo, Writes, put_write};

use crate::coordinator::{CommitFailure, Coordinator};
use crate::db::RunOptions;
use crate::error::Error;
use crate::finish::{AT_ONCE, End, Open, changes_of, refused, settle};
use crate::read::Buffer;
use crate::shards::Shards;
use crate::store::{DynStore, StoreError, Write};
use crate::tx::Touched;

/// What a pass over recorded batches came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Replayed {
    /// Batches that are committed by it, or by others at the same time.
    pub committed: u64,
    /// Those that still lack a part: this database has not its store, or left it alone.
    pub partly: u64,
    /// Those that a store did not take. They come again after a while. What it was not asked to take, because it had just kept
    /// everybody waiting, is not among them.
    pub failed: u64,
}

/// For so long somebody may write who has a batch to himself.
const LEASE: Duration = Duration::from_millis(BATCH_LEASE_MS_MAX);
/// A store that takes so long to fail does not answer at all, and is left alone for so many times as long. A tenth of the time is
/// the most that it costs those who do answer.
const SLOW: Duration = Duration::from_secs(1);
const RESTS: u32 = 10;

/// Commits the buffer with its writes, and writes it to the stores.
pub(crate) fn record(
    mut open: Open<'_>,
    shards: &Shards,
    touched: Touched,
    options: &RunOptions,
) -> Result<End, Error> {
    open.check_process()?;
    if !shards.are_named() {
        return Err(Error::Unnamed);
    }
    let Touched { writes, marks, reads } = touched;
    if options.if_available {
        check_available(shards, &writes)?;
    }
    let (tx, coordinator) = (open.tx(), open.coordinator());
    let changes = changes_of(&writes, marks, &reads)?;
    let by_store = by_store(shards, &writes);
    let asked = Instant::now();
    let recorded = match coordinator.record(tx, changes, parts_of(&by_store)) {
        Ok(()) => Status::Recorded,
        // Somebody else recorded other writes. Ours would become visible when those commit.
        Err(CommitFailure::Refused(refusal @ CommitError::NotInProgress { ended: Status::Recorded, .. })) => {
            open.has_ended();
            return Err(refusal.into());
        }
        Err(CommitFailure::Refused(CommitError::NotInProgress { ended, .. })) => ended,
        // Nothing was written, so dropping aborts.
        Err(CommitFailure::Refused(refusal)) => return Err(refused(refusal, &writes, &reads)),
        Err(CommitFailure::Transport(transport)) => return Err(Error::Transport(transport)),
        Err(CommitFailure::Unknown(_)) => settle(&mut open, &options.retry)?,
    };
    match recorded {
        Status::Recorded => open.has_ended(),
        Status::Committed(csn) => {
            open.has_ended();
            return Ok(End { csn: Some(csn), settled: true, pending: false });
        }
        Status::Invalid(cause) => return Err(Error::Invalidated { tx, cause }),
        Status::Refused => return Err(Error::RefusalLost { tx }),
        Status::Aborted => return Err(Error::AbortedByOther { tx }),
        Status::Open | Status::Deciding | Status::Forgotten => return Err(Error::Unknown { tx, source: None }),
    }
    // From here on it commits, whatever goes wrong. What is not written now others will write.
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

/// Asks every store that is written to for something, before anything is recorded.
fn check_available(shards: &Shards, writes: &Buffer) -> Result<(), Error> {
    let mut asked = BTreeMap::new();
    for row in writes.keys() {
        let (name, store) = shards.of(row);
        asked.entry(name).or_insert_with(|| store.versions(row, WritePointer(0), 1).is_ok());
    }
    let stores: Vec<String> = asked.iter().filter(|(_, is_up)| !**is_up).map(|(name, _)| name.to_string()).collect();
    if stores.is_empty() { Ok(()) } else { Err(Error::StoresDown { stores }) }
}

/// The writes by the store that they go to.
fn by_store<'w>(shards: &'w Shards, writes: &'w Buffer) -> BTreeMap<&'w StoreName, Vec<Write<'w>>> {
    let mut by_store: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (row, value) in writes {
        by_store.entry(shards.of(row).0).or_default().push((&row[..], value.as_deref()));
    }
    by_store
}

fn parts_of(by_store: &BTreeMap<&StoreName, Vec<Write<'_>>>) -> Vec<BatchPart> {
    let part = |(store, rows): (&&StoreName, &Vec<Write<'_>>)| {
        let mut writes = Vec::new();
        rows.iter().for_each(|(row, value)| put_write(&mut writes, row, *value));
        BatchPart { store: (*store).clone(), writes: writes.into() }
    };
    by_store.iter().map(part).collect()
}

/// Writes rows until the lease is over; false if that was too soon.
fn put_in_time(
    store: &dyn DynStore,
    version: WritePointer,
    rows: &[Write<'_>],
    asked: Instant,
) -> Result<bool, StoreError> {
    for rows in rows.chunks(AT_ONCE) {
        if asked.elapsed() >= LEASE {
            return Ok(false);
        }
        store.put_all(version, rows)?;
    }
    Ok(true)
}

/// Stores that kept everybody waiting before they failed, and until when each is left alone.
#[derive(Default)]
pub(crate) struct Resting(Mutex<BTreeMap<StoreName, Instant>>);

impl Resting {
    fn has(&self, store: &StoreName) -> bool {
        self.stores().get(store).is_some_and(|until| Instant::now() < *until)
    }

    fn stores(&self) -> MutexGuard<'_, BTreeMap<StoreName, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What became of a part of a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Written,
    Failed,
    /// Its store rests, or the time was over. That says nothing about the batch.
    Untried,
    Unreadable,
}

/// Asks stores in a pass over batches, and says why one fails, once.
struct Pass<'s> {
    resting: &'s Resting,
    blamed: BTreeSet<&'s StoreName>,
}

impl<'s> Pass<'s> {
    fn ask(&mut self, store: &'s StoreName, ask: impl FnOnce() -> Result<bool, StoreError>) -> Part {
        if self.resting.has(store) {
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
            self.resting.stores().insert(store.clone(), Instant::now() + took * RESTS);
        }
        if self.blamed.insert(store) {
            tracing::warn!("{}", warning(store, &error));
        }
        Part::Failed
    }
}

/// The name and the server's reply may contain line breaks and terminal escapes.
fn warning(store: &StoreName, error: &StoreError) -> String {
    let why = error.source().map_or(String::new(), |why| format!(": {why}"));
    format!("store {store} does not take a recorded batch: {error}{why}").escape_debug().to_string()
}

/// Applies batches that others have recorded, as many as come at once.
pub(crate) fn replay(shards: &Shards, coordinator: &dyn Coordinator, resting: &Resting) -> Result<Replayed, Error> {
    if !shards.are_named() {
        return Err(Error::Unnamed);
    }
    let asked = Instant::now();
    let names: Vec<&str> =
        shards.iter().map(|(name, _)| name).filter(|name| !resting.has(name)).map(StoreName::as_str).collect();
    if names.is_empty() {
        return Ok(Replayed::default());
    }
    let batches = coordinator.lease_batches(&names).map_err(Error::Transport)?;
    let mut tried: Vec<(&BatchInfo, Vec<(usize, Part)>)> = Vec::new();
    let mut pass = Pass { resting, blamed: BTreeSet::new() };
    for batch in &batches {
        let parts = batch.parts.iter().enumerate().filter_map(|(number, part)| {
            let (writes, store) = (part.writes.as_ref()?, shards.named(&part.store)?);
            let became = match read(writes) {
                None => Part::Unreadable,
                Some(_) if asked.elapsed() >= LEASE => Part::Untried,
                Some(rows) => pass.ask(&part.store, || put_in_time(store, batch.version, &rows, asked)),
            };
            Some((number, became))
        });
        tried.push((batch, parts.collect()));
    }
    // One flush for all that a store has taken. If it fails there, it fails for its own parts alone.
    let mut flushed = BTreeMap::new();
    for (batch, parts) in &mut tried {
        for (number, became) in parts.iter_mut().filter(|(_, became)| *became == Part::Written) {
            let name = &batch.parts[*number].store;
            let store = shards.named(name).expect("it has taken the part");
            *became = *flushed.entry(name).or_insert_with(|| pass.ask(name, || store.flush().map(|()| true)));
        }
    }
    let mut replayed = Replayed::default();
    for (batch, parts) in tried {
        let are = |asked: Part| parts.iter().filter(move |(_, became)| *became == asked);
        let applied = are(Part::Written).fold(0, |bits, (number, _)| bits | 1 << number);
        let is_unreadable = are(Part::Unreadable).next().is_some();
        let has_failed = is_unreadable || are(Part::Failed).next().is_some();
        // None of them gives it back: nobody has failed, and another one may reach its store.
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
    Ok(replayed)
}

/// Rows and values. Whoever recorded them may have written to a key twice: the last one counts.
fn read(writes: &[u8]) -> Option<Vec<Write<'_>>> {
    Some(Writes::new(writes).ok()?.collect::<BTreeMap<_, _>>().into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_escapes_store_name_and_error() {
        let error = StoreError::Refused { action: "put", source: "\x1b[2J\r".into() };
        let line = warning(&StoreName::new("a\nb").unwrap(), &error);
        assert!(line.starts_with(r"store a\nb ") && line.ends_with(r"\u{1b}[2J\r"), "{line:?}");
    }
}
