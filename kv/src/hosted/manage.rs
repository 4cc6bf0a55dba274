//! A remote client's request to create, empty or drop a table. `tx/manage.rs` does the work.

use std::time::Duration;

use seriatim_wire::tables::{Manage, ManageAction};

use super::Held;
use crate::error::Error;
use crate::replication::Clearing;
use crate::tx::manage::manageable;

impl Held<'_> {
    /// Makes the transaction create, empty or drop a table. Returns whether a create has made the table, or an empty or
    /// a drop has found it. Fails if the transaction has other writes. May wait for the stores.
    pub fn manage(&mut self, manage: &Manage<'_>) -> Result<bool, Error> {
        if self.is_managing || self.tx.has_writes() {
            return Err(not_alone());
        }
        self.is_managing = true;
        match manage.action {
            ManageAction::Create { is_counters, time_to_live_ms } => {
                let mut table = manageable(manage.table)?;
                if is_counters {
                    table = table.with_adds();
                }
                if let Some(time_ms) = time_to_live_ms {
                    table = table.with_time_to_live(Duration::from_millis(time_ms));
                }
                self.tx.create_table(&table)
            }
            ManageAction::Empty => self.tx.clear_table(manage.table, Clearing::Empty),
            ManageAction::Drop => self.tx.clear_table(manage.table, Clearing::Drop),
        }
    }

    /// Fails if the transaction creates, empties or drops a table. Call it before any other write.
    #[inline]
    pub(super) fn check_not_managing(&self) -> Result<(), Error> {
        if self.is_managing { Err(not_alone()) } else { Ok(()) }
    }
}

#[cold]
fn not_alone() -> Error {
    let message = "a transaction that creates, empties or drops a table can do nothing else: use separate transactions";
    Error::argument(message.to_owned())
}
