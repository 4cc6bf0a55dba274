//! Begins the replacement of one store by several empty stores.
//!
//! Adding the new stores one by one would move some partitions twice. Instead all of them join at once, without a
//! partition, and the removal of the old store then gives each partition to its final store. The map that results is
//! one that interrupted additions could have left too, so movers and programs need no further rule.

use std::ops::ControlFlow;

use seriatim_core::StoreName;

use super::change::{MoveError, Moved, PartitionMove, StoreChange};
use super::map::Map;
use super::mover::{Halt, Mover};
use crate::error::Error;
use crate::replication::io::Io;
use crate::replication::setup::join;
use crate::replication::{ATTEMPTS_MAX, Replicator, unsteady};

/// The replacement of the store `leaving` by the stores `joining`.
#[derive(Clone, Copy)]
pub(crate) struct Handover<'a> {
    pub leaving: &'a StoreName,
    pub joining: &'a [StoreName],
}

impl Handover<'_> {
    /// The map with which the handover begins. `None` if it has begun already, or the old store has left.
    fn first_map(&self, map: &Map) -> Result<Option<Map>, Error> {
        if !map.stores.contains(self.leaving) || self.joining.iter().all(|store| map.stores.contains(store)) {
            return Ok(None);
        }
        let mut begun = Map { change: Some(StoreChange::Remove(self.leaving.clone())), moving: None, ..map.clone() };
        begun.stores.extend(self.joining.iter().cloned());
        let remaining_stores = begun.stores.len() - 1;
        if remaining_stores > map.places.len() {
            return Err(MoveError::TooFewPartitions(map.places.len()).into());
        }
        Ok(Some(begun))
    }

    /// The moves of partitions that are left. Changes nothing.
    pub async fn plan(&self, db: &Replicator, io: &impl Io) -> Result<Vec<PartitionMove>, Error> {
        let (_, map) = db.learn_map(io).await?;
        let begun = self.first_map(&map)?;
        Ok(begun.as_ref().unwrap_or(&*map).plan(&StoreChange::Remove(self.leaving.clone())))
    }

    /// Makes the new stores members of the database, unless they are. The removal of the old store has to follow.
    pub async fn begin(&self, db: &Replicator, io: &impl Io) -> Result<(), Error> {
        let mut go_on = |_: &Moved| ControlFlow::Continue(());
        let mover = Mover::new(db, io, Moved::default(), &mut go_on);
        for _ in 0..ATTEMPTS_MAX {
            let (_, map) = db.learn_map(io).await?;
            let Some(begun) = self.first_map(&map)? else { return Ok(()) };
            for store in begun.stores.difference(&map.stores) {
                join(io, db, &map, store).await?;
            }
            match mover.remap(begun, None).await {
                Ok(()) => return Ok(()),
                Err(Halt::Failed(error)) => return Err(error),
                Err(Halt::Setback | Halt::Stopped) => {}
            }
        }
        Err(unsteady())
    }
}
