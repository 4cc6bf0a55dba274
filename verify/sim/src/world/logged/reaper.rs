//! Runs the production reaper, and tells the model of its deletes.

use std::rc::Rc;
use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_kv::Error;
use seriatim_kv::replication::{Change, Io, Reaper, Replicator};

use super::consumer::changes_of_tables;
use super::io::SimIo;
use crate::logged::tables::{DELETED, key_number};
use crate::reference::Intent;
use crate::store::{Version, Write};
use crate::violation::{CheckResult, Violation};
use crate::world::World;
use crate::world::tasks::Handle;

/// The longest pause of a reaper. No commit wakes a simulated reaper, so it has to look for new reminders by itself.
const PAUSE_MAX: Duration = Duration::from_millis(400);

/// The reaper of a `Db`.
pub(super) async fn reap(world: Handle, client: usize, db: Rc<Replicator>) -> CheckResult {
    let io = SimIo::new(world, client).await;
    let mut reaper = Reaper::default();
    loop {
        let until_due = take_turn(&io, &db, &mut reaper).await?;
        io.pause(until_due.unwrap_or(PAUSE_MAX).min(PAUSE_MAX)).await;
        io.rest().await;
    }
}

/// Returns the time until the reaper has work again. `None` if the turn has failed, or if there is no reminder.
pub(super) async fn take_turn(io: &SimIo, db: &Replicator, reaper: &mut Reaper) -> Result<Option<Duration>, Violation> {
    let forks = io.world.with(|world| world.reference.feed.forks.len()).await;
    let turn = reaper.take_turn(db, io).await;
    // After a restore, a `Db` may refuse to read values that can expire until the sequencer's time has caught up.
    if matches!(turn, Err(Error::SnapshotUndone)) && forks > 0 {
        return Ok(None);
    }
    Ok(io.judge_since(Some(forks), turn).await?.flatten())
}

impl World {
    /// Notes the entry of a commit that the database makes by itself, and returns its writes for the model. Only the
    /// reaper's entries change an application's keys.
    pub(super) fn note_internal_entry(&mut self, tx: WritePointer, entry: &[u8]) -> Vec<Write> {
        let changes = changes_of_tables(entry).expect("the database has encoded the entry");
        let as_write = |change: &Change| match change {
            Change::Delete { key, .. } => {
                Write { key: key_number(key), version: Version { pointer: tx, value: DELETED } }
            }
            other => panic!("the database commits {other:?} by itself"),
        };
        let deletes = Vec::from_iter(changes.iter().map(as_write));
        if !deletes.is_empty() {
            self.reference.tables.intents.insert(tx, Intent { is_reaper: true, ..Intent::default() });
            self.logged().changes.insert(tx, changes);
        }
        deletes
    }
}
