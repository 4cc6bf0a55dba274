//! Lets the processes of a check share one store of a database, without Redis or PostgreSQL.
//!
//! The calls are those that an operator's command sends to a table server. The check carries their bytes.

use std::sync::Arc;

use seriatim_client::tables;
use seriatim_core::StoreName;

use crate::BoxError;
use crate::store::calls::FORMAT;
use crate::store::calls::answer::StoreCall;
use crate::store::calls::encoding::{Input, Unreadable};
use crate::store::partitions::Store;
use crate::store::remote::{Carrier, RemoteStore};
use crate::store::{AnyStore, StoreError};

struct Relay<F>(F);

impl<F: Fn(&[u8]) -> Result<Vec<u8>, BoxError> + Send + Sync> Carrier for Relay<F> {
    fn carry(&self, call: tables::StoreCall<'_>) -> Result<Vec<u8>, BoxError> {
        self.0(call.bytes)
    }
}

/// Connects to a store in another process. `send` must take each call to [`answer`], and return the answer.
///
/// # Errors
/// If the first call fails.
pub fn connect(
    send: impl Fn(&[u8]) -> Result<Vec<u8>, BoxError> + Send + Sync + 'static,
) -> Result<AnyStore, StoreError> {
    let name = StoreName::new("store").expect("a short name");
    let found = RemoteStore::find_through(Arc::new(Relay(send)), &name)?;
    found.ok_or_else(|| StoreError::refused("connect", Unreadable))
}

/// Makes a call to `store`, and returns the bytes of the result or of the store's error.
///
/// # Errors
/// If `call` does not come from [`connect`].
pub fn answer(store: &impl Store, call: &[u8]) -> Result<Vec<u8>, BoxError> {
    let mut input = Input(call.strip_prefix(&[FORMAT]).ok_or(Unreadable)?);
    let operation = input.take()?;
    let _only_store: StoreName = input.take()?;
    let mut answer = Vec::new();
    StoreCall { operation, arguments: input, is_stopping: &|| false }.answer(store, &mut answer)?;
    Ok(answer)
}
