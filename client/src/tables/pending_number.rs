//! The total of an add, or the number of an append, until its transaction has committed.

use std::sync::{Arc, OnceLock};

/// A number that its transaction gets at the commit. Return it from the closure of [`run`](crate::tables::Tables::run), and read it afterwards.
#[derive(Clone, Debug)]
pub struct PendingNumber(Arc<OnceLock<i64>>);

impl PendingNumber {
    pub(super) fn new() -> PendingNumber {
        PendingNumber(Arc::default())
    }

    pub(super) fn set(&self, number: i64) {
        self.0.set(number).expect("a transaction commits once");
    }

    /// The number. `None` unless the attempt that has asked for it has committed.
    pub fn get(&self) -> Option<i64> {
        self.0.get().copied()
    }
}
