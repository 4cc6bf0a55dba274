//! The commit protocol of a direct database: write to the stores, commit, and roll back on failure.
//!
//! Each request to the sequencer asserts something about the contents of the stores, so the order matters:
//!
//! 1. Put every write into its store, as a version under the transaction's write pointer, and flush. A durable commit
//!    must never lack its writes.
//! 2. Commit, with a single request to the sequencer.
//! 3. If the sequencer refuses the commit, remove the versions, flush, and only then abort. Snapshots do not exclude an
//!    aborted transaction, so versions that came back after a power failure would be visible.
//! 4. If any version may remain in a store or arrive there later, invalidate the transaction instead of aborting it.
//!    Snapshots keep excluding an invalid transaction until its versions have been cleaned.
//! 5. If the commit gets no reply, settle it: ask the sequencer until the outcome is known. Never guess the outcome.
//!
//! This file makes the calls to the stores. [`crate::tx::finish`] interprets the sequencer's answer, and sends the
//! abort or the invalidation, as it does for a logged database.

use crate::error::Error;
use crate::identity::shards::Shards;
use crate::read::Buffer;
use crate::store::{DynStore, ROWS_PER_DEADLINE_CHECK, RowVersion, StoreError, Write};
use crate::tx::finish::{End, Open, changes_of, conclude};
use crate::tx::retry::RetryPolicy;
use crate::tx::touched::Touched;

/// Whether a put that a transaction has sent to a store can still take effect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Puts {
    /// Every put has either been done or never will be, so removing the versions undoes the transaction for good.
    Final,
    /// A put failed in a way that leaves its outcome open, such as a timeout. Its versions may reach the store after
    /// the rollback.
    MayArriveLater,
}

/// The reason why a transaction's writes did not all become durable in the stores.
struct WriteFailure {
    error: Error,
    puts: Puts,
}

/// Writes a transaction's buffer to the stores, and then commits the transaction. If a write fails or the transaction
/// does not commit, the written versions are removed again.
pub(crate) fn finish(
    mut open: Open<'_>,
    store: &Shards,
    touched: &Touched,
    policy: &RetryPolicy,
) -> Result<End, Error> {
    let Touched { writes, marks, reads, .. } = touched;
    let changes = changes_of(writes, marks, reads)?;
    if let Err(failure) = write(&mut open, store, writes) {
        roll_back(open, store, writes, failure.puts);
        return Err(failure.error);
    }
    let answer = open.coordinator().commit(open.tx(), changes);
    conclude(open, answer, writes, reads, policy, |open| roll_back(open, store, writes, Puts::Final))
}

/// Puts the buffered writes into their stores, as versions under the transaction's write pointer, and flushes the
/// stores.
fn write(open: &mut Open<'_>, store: &Shards, writes: &Buffer) -> Result<(), WriteFailure> {
    let put_failed = |error: StoreError| {
        let puts = if error.is_final() { Puts::Final } else { Puts::MayArriveLater };
        WriteFailure { error: error.into(), puts }
    };
    let writes: Vec<Write<'_>> = writes.iter().collect();
    store.by_store(
        &writes,
        |(row, _)| row,
        |shard, shard_writes| {
            for chunk in shard_writes.chunks(ROWS_PER_DEADLINE_CHECK) {
                // A transaction becomes invalid at its deadline, and the sequencer forgets it some time later. A
                // version that was written after that would look committed.
                open.check_deadline().map_err(|error| WriteFailure { error, puts: Puts::Final })?;
                open.set_perhaps_written();
                shard.put_all(open.tx(), chunk).map_err(put_failed)?;
            }
            Ok(())
        },
    )?;
    store.flush().map_err(|error| WriteFailure { error: error.into(), puts: Puts::Final })
}

/// Removes every version that the transaction may have written, and ends the transaction by dropping `open`. The drop
/// aborts the transaction if the versions are certainly gone, and otherwise invalidates it.
fn roll_back(mut open: Open<'_>, store: &dyn DynStore, writes: &Buffer, puts: Puts) {
    if open.has_nothing_written() {
        return;
    }
    let versions: Vec<RowVersion<'_>> = writes.rows().map(|row| (row, open.tx())).collect();
    let removed = store.remove_all(&versions).and_then(|()| store.flush());
    if removed.is_ok() && puts == Puts::Final {
        open.set_nothing_written();
    }
}
