//! The files of a table server's embedded store, as an operator's command sees them. An import so stops at a full volume
//! like any other writer, and a rebuild finds and repairs damaged rows.

use std::sync::Mutex;

use super::Route;
use crate::lock;
use crate::store::StoreError;
use crate::store::calls::{Operation, Space};
use crate::store::partitions::{Crowding, FileDamage, Header, LocalFiles, LostRange, Partition, Put, READ, Volume};

const REPAIR: &str = "repair its rows";

pub(super) struct RemoteFiles {
    route: Route,
    /// The server's last answers.
    crowding: Mutex<Crowding>,
    lost: Mutex<Vec<LostRange>>,
}

impl RemoteFiles {
    /// Returns `None` for an external store.
    pub fn find(route: &Route) -> Result<Option<RemoteFiles>, StoreError> {
        match route.call(Operation::Space, &[]) {
            Ok(Ok(Space { crowding, .. })) => {
                Ok(Some(RemoteFiles { route: route.clone(), crowding: Mutex::new(crowding), lost: Mutex::default() }))
            }
            Err(source) => Err(StoreError::refused("connect", source)),
            Ok(Err(_)) => Ok(None),
        }
    }

    fn learn_losses(&self) -> Result<(), StoreError> {
        let lost = self.route.ask(Operation::LostRanges, READ, &[])?;
        *lock(&self.lost) = lost;
        Ok(())
    }
}

/// Where a method cannot fail, the caller's next call to the server meets the same failure.
impl LocalFiles for RemoteFiles {
    fn volume(&self) -> Option<Volume> {
        let Space { volume, crowding } = self.route.ask(Operation::Space, READ, &[]).ok()?;
        *lock(&self.crowding) = crowding;
        volume
    }

    /// This takes a round trip, which the large commits of a command can afford.
    fn full_volume(&self) -> Option<Volume> {
        self.volume().filter(|volume| volume.is_full())
    }

    fn crowding(&self) -> Crowding {
        *lock(&self.crowding)
    }

    fn damage(&self) -> FileDamage {
        drop(self.learn_losses());
        FileDamage { found_at: None, lost: lock(&self.lost).clone() }
    }

    /// The server reads its files in the background. Reading them at full speed would hold its compactions up.
    fn verify(&self) -> Result<(), StoreError> {
        self.learn_losses()
    }

    fn may_have_lost(&self, partition: Partition, row: &[u8]) -> bool {
        let covers = |range: &LostRange| {
            range.first.as_deref().is_none_or(|first| first <= row)
                && range.last.as_deref().is_none_or(|last| row <= last)
        };
        let is_in_range = lock(&self.lost).iter().any(covers);
        is_in_range && self.route.ask(Operation::MayHaveLost, READ, &[&partition, &row]).unwrap_or(true)
    }

    fn restore(&self, partition: Partition, header: Header, versions: &[Put<'_>]) -> Result<bool, StoreError> {
        self.route.change(Operation::Restore, REPAIR, &[&partition, &header, &versions])
    }

    fn remove_unrestored(&self, loss: u64) -> Result<(), StoreError> {
        self.route.change(Operation::RemoveUnrestored, REPAIR, &[&loss])
    }

    fn end_loss(&self, loss: u64) -> Result<(), StoreError> {
        self.route.change(Operation::EndLoss, REPAIR, &[&loss])
    }
}
