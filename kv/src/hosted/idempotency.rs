//! Idempotency keys, with which a request that is repeated by any process takes effect once.
//!
//! A transaction *claims* a key by reading and writing the key's row in an internal table. The row commits with the
//! transaction's effects, or not at all. Two concurrent claims write the same row, so the second loses a conflict, and
//! its next attempt finds the row.
//!
//! ```text
//! owner · 00 · key       → result
//! FF · owner · 00 · key  → fingerprint, as on the wire; absent if the claim had none
//! ```
//!
//! The owner is the name of the client's token, and empty for a server without tokens. A name is UTF-8 without a zero byte,
//! so no two rows share a key.

use std::time::Duration;

use seriatim_wire::tables::extended::{Claim, Fingerprint, IDEMPOTENCY_KEY_BYTES_MAX, RESULT_BYTES_MAX};

use super::Held;
use crate::error::Error;
use crate::read::internal::IDEMPOTENCY;
use crate::read::row::Table;
use crate::store::StoreError;

/// How long a claimed key is remembered.
const LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

/// The set of idempotency keys that a client uses. Applications choose their keys independently of each other, so each
/// token's name has a set of its own.
#[derive(Clone, Copy)]
pub struct KeyOwner<'a> {
    /// The name of the client's token, or empty if the server has no tokens.
    pub name: &'a str,
    /// Whether the keys that are stored without an owner count too. They may be the client's own, from before the server had
    /// tokens. A limited token must not see their results.
    pub sees_unowned: bool,
}

impl Held<'_> {
    /// Records an idempotency key with its result in the transaction. If an earlier transaction has committed the key, the
    /// call fails with [`Error::AlreadyCommitted`], or for another request with [`Error::IdempotencyKeyReused`]. May wait for
    /// a store.
    pub fn claim(&mut self, owner: KeyOwner<'_>, claim: &Claim<'_>) -> Result<(), Error> {
        let Claim { key, fingerprint, result } = *claim;
        if key.is_empty() || key.len() > IDEMPOTENCY_KEY_BYTES_MAX {
            let len = key.len();
            return Err(Error::argument(format!(
                "an idempotency key must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes, not {len}: use a UUID or a hash"
            )));
        } else if result.len() > RESULT_BYTES_MAX {
            let len = result.len();
            return Err(Error::argument(format!(
                "a result of {len} bytes is over the limit of {RESULT_BYTES_MAX}: put it into a table, and set its key \
                 as the result"
            )));
        }
        let table = &self.internal_table(Table::new(IDEMPOTENCY).with_time_to_live(LIFETIME))?.table;
        let mut rows = vec![result_row(owner.name, key)];
        if owner.sees_unowned && !owner.name.is_empty() {
            rows.push(result_row("", key));
        }
        for (row, stored) in rows.iter().zip(self.tx.get_many(table, &rows)?) {
            let Some(result) = stored else { continue };
            // An entry without a version is this transaction's own earlier claim.
            if self.tx.entry(table, row)?.is_some_and(|entry| entry.version.is_none()) {
                break;
            }
            return Err(match (self.stored_fingerprint(table, row)?, fingerprint) {
                (Some(earlier), Some(present)) if !earlier.matches(present) => Error::IdempotencyKeyReused,
                _ => Error::AlreadyCommitted { result },
            });
        }
        if let Some(fingerprint) = fingerprint {
            let mut encoded = Vec::new();
            fingerprint.put(&mut encoded);
            self.tx.put(table, &fingerprint_row(&rows[0]), &encoded)?;
        }
        self.tx.put(table, &rows[0], result)
    }

    fn stored_fingerprint(&self, table: &Table, result_row: &[u8]) -> Result<Option<Fingerprint>, Error> {
        let Some(bytes) = self.tx.get(table, &fingerprint_row(result_row))? else { return Ok(None) };
        match Fingerprint::decode(&bytes) {
            Ok(fingerprint) => Ok(Some(fingerprint)),
            Err(_) => Err(StoreError::Corrupt { what: "fingerprint of an idempotency key", bytes }.into()),
        }
    }
}

fn result_row(owner: &str, key: &[u8]) -> Vec<u8> {
    [owner.as_bytes(), b"\0", key].concat()
}

fn fingerprint_row(result_row: &[u8]) -> Vec<u8> {
    [b"\xff", result_row].concat()
}
