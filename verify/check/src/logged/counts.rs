//! What the failovers of `check logged` have done.

use serde::Serialize;

/// Counts of failovers. Field names are stable JSON keys.
#[derive(Clone, Copy, Default, Serialize)]
pub struct Failovers {
    /// Replicas that were promoted while they lagged.
    pub promotions: u64,
    /// Promotions beside a primary that still ran. Their losses are not counted.
    pub deposed: u64,
    /// Promotions after which the store lacked a balance that the killed primary had.
    #[serde(rename = "promotions_with_loss")]
    pub with_loss: u64,
    /// The number of such balances.
    pub rows_lost: u64,
    /// Hash slots with a partition that moved to another primary.
    pub slots_migrated: u64,
    /// Promotions while partitions were moving to an added store, and those in that store.
    #[serde(rename = "promotions_during_move")]
    pub during_move: u64,
    #[serde(rename = "promotions_in_added_store")]
    pub in_added_store: u64,
}

impl Failovers {
    pub fn note_loss(&mut self, rows: usize) {
        (self.with_loss, self.rows_lost) = (self.with_loss + u64::from(rows > 0), self.rows_lost + rows as u64);
    }
}
