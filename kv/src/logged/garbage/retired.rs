//! Makes the adds that are left in a former table of counters harmless.
//!
//! A table may stop having counters once a fold or a put covers each of its adds, but the rows of the adds stay for a
//! while. A delete then writes an ordinary tombstone, and a value may expire. Collection can remove that cover before
//! the add: in a sweep, while folds fail, or if the add's record is due later.
//!
//! So a change of the kind raises the table's [horizon](crate::counter::horizon) above the covered adds. Readers and
//! folds then ignore these adds, and the running totals of them, even if the table gets counters again. The horizon is
//! raised twice: before the new kind is stored, because the change may be interrupted, and again once no transaction
//! uses the old kind.
//!
//! An add that commits while the kind changes makes the change fail. If the change is interrupted before it has put the
//! old kind back, that add stays above the horizon, and is folded although its table has no counters (`fold.rs`). A
//! former table of counters without any horizon gets no folds. An earlier release has changed its kind, and its old
//! adds may have lost their covers.
//!
//! The horizon follows the covers in the feed, so a snapshot or a restore that has the horizon has the covers too.

use seriatim_core::Snapshot;

use super::deleted::commit_horizon;
use super::fold::abort_unless_committed;
use crate::counter::horizon::Horizon;
use crate::error::Error;
use crate::logged::io::Io;
use crate::logged::{ATTEMPTS_MAX, Logged, unsteady};
use crate::read::row::Table;

/// Raises a table's horizon to the settled pointer of `earlier`. Since that snapshot was taken, the caller must have
/// found every add of the table covered.
pub(crate) async fn retire_adds(db: &Logged, io: &impl Io, table: &Table, earlier: &Snapshot) -> Result<(), Error> {
    let pointer = earlier.settled();
    for _ in 0..ATTEMPTS_MAX {
        let begun = io.begin().await?;
        // A sequencer that has restarted may have been restored, and may have lost the covers.
        let committed = if begun.snapshot.id.boot == earlier.id.boot {
            commit_horizon(db, io, &begun, table, pointer).await
        } else {
            Err(unsteady())
        };
        abort_unless_committed(io, begun.tx, committed).await?;
        // A collector's commit of a lower horizon may have won a conflict.
        let snapshot = io.snapshot().await?;
        if Horizon::read(db.reader(io, &snapshot), table.prefix()).await?.pointer >= pointer {
            return Ok(());
        }
    }
    Err(unsteady())
}
