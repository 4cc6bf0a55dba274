//! The reasons for which an upgrade of the stores refuses to begin, or does not end.

use seriatim_core::StoreName;
use seriatim_core::text::quote;

use crate::logged::moves::change::StoreChange;

/// The reason why [`Db::upgrade_stores`](crate::Db::upgrade_stores) did not complete. The database has lost no data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UpgradeError {
    /// A store is being added or removed, or that was interrupted.
    #[error("`seriatim tables {0}` has not ended: wait for it or repeat it, and then run the upgrade again")]
    Moving(StoreChange),
    /// A store seems to lack the space for the new copy of its rows. That store is still in service.
    #[error(
        "store {} has {free_bytes} bytes free, and its upgrade needs about {needed_bytes}: make room",
        quote(store.as_str())
    )]
    NoRoom {
        /// The store.
        store: StoreName,
        /// An estimate of the bytes that the upgrade needs.
        needed_bytes: u64,
        /// The bytes that the store has free.
        free_bytes: u64,
    },
    /// A partition is no longer as this upgrade left it, because another upgrade has taken over, or the store has lost
    /// writes in a failover.
    #[error(
        "another upgrade has taken over store {}, or the store has lost its newest writes: repeat the upgrade",
        quote(store.as_str())
    )]
    Interrupted {
        /// The store.
        store: StoreName,
    },
    /// The new copy of a partition does not equal the original. The original was kept, and the store is out of service.
    #[error(
        "the new copy of partition {partition} in store {} differs from the original, which was kept: check that no \
         other program changes the store, and repeat the upgrade",
        quote(store.as_str())
    )]
    Differs {
        /// The store.
        store: StoreName,
        /// The partition.
        partition: u16,
    },
}
