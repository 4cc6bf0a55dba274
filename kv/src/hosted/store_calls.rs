//! Answers the calls with which an operator's command uses the stores of a table server. `store/calls.rs` has their
//! bytes.

use seriatim_core::StoreName;
use seriatim_core::text::with_causes;

use super::Host;
use crate::error::Error;
use crate::identity::Mismatch;
use crate::store::StoreError;
use crate::store::calls::answer::{StoreCall, fail, succeed};
use crate::store::calls::encoding::{Encode, Input, Unreadable};
use crate::store::calls::{Accepted, Description, FORMAT, Offer, Operation};

impl Host {
    /// Makes a call for an operator's command, and appends the answer to `out`. The call may wait for a store, and a
    /// long wait ends once `is_stopping` returns true. The caller must have checked that the client is an admin.
    /// `token_name` is the name of that admin's token.
    ///
    /// # Errors
    /// If `call` is not a call of this release. No store was called then, and `out` is unchanged.
    pub fn call_store(
        &self,
        call: &[u8],
        token_name: Option<&str>,
        is_stopping: &dyn Fn() -> bool,
        out: &mut Vec<u8>,
    ) -> Result<(), Unreadable> {
        let mut input = Input(call.strip_prefix(&[FORMAT]).ok_or(Unreadable)?);
        let operation: Operation = input.take()?;
        let driver = self.driver();
        match operation {
            Operation::ListStores => driver.store_names().map_err(|error| with_causes(&error)).encode_to(out),
            Operation::TokenName => token_name.encode_to(out),
            Operation::KeepAddresses => self.keep_addresses(&input.take_last()?).encode_to(out),
            // A command that accepts a loss would give up the rows that this server is about to bring back.
            Operation::Restore | Operation::RemoveUnrestored | Operation::EndLoss
                if self.db.shards().losses.is_healing_expected() =>
            {
                let source = "the table server is repairing them itself: try again once its log tells the result";
                fail(StoreError::refused("repair its rows", source), out);
            }
            _ => {
                let name: StoreName = input.take()?;
                match driver.store_named(&name) {
                    Ok(store) => StoreCall { operation, arguments: input, is_stopping }.answer(store.driver(), out)?,
                    Err(error) if operation == Operation::Describe && lacks_address(&error) => {
                        succeed(None::<Description>, out);
                    }
                    Err(error) => fail(error, out),
                }
            }
        }
        Ok(())
    }

    #[cfg(feature = "_servers")]
    fn keep_addresses(&self, offer: &Offer) -> Result<Accepted, String> {
        crate::admin::moved_stores::keep(&self.db, offer).map_err(|error| with_causes(error.as_ref()))
    }

    #[cfg(not(feature = "_servers"))]
    fn keep_addresses(&self, _: &Offer) -> Result<Accepted, String> {
        Err("the table server has no driver for external stores: build it with the feature `redis` or `postgres`"
            .into())
    }
}

/// Whether the server could not connect to a store because it knows no store of that name.
fn lacks_address(error: &StoreError) -> bool {
    let StoreError::Refused { source, .. } = error else { return false };
    matches!(source.downcast_ref::<Error>().and_then(Error::mismatch), Some(Mismatch::Unlisted { .. }))
}
