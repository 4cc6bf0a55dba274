//! Idempotency keys, with which a request that is repeated by any process takes effect once.
//!
//! A transaction *claims* a key by reading and writing the key's row in an internal table. The row commits with the
//! transaction's effects, or not at all. Two concurrent claims write the same row, so the second loses a conflict, and
//! its next attempt finds the row.
//!
//! Applications choose their keys independently of each other, so a key belongs to its *owner*, the name of the client's token.
//! The first full token that claims a key gets the *common* row, which is also the row of a server without tokens. A limited
//! token, and a full token that finds another owner there, get a row under their name. A second row has the claim's details.
//!
//! ```text
//! name or nothing · 00 · key       → result
//! FF · name or nothing · 00 · key  → owner · 00 · [fingerprint, as on the wire]
//! ```
//!
//! A name is UTF-8 without a zero byte, so no two rows share a key. A result without details repeats every request.

use std::time::Duration;

use seriatim_wire::tables::{Claim, Fingerprint, IDEMPOTENCY_KEY_BYTES_MAX, RESULT_BYTES_MAX};

use super::Held;
use crate::error::Error;
use crate::rows::internal::IDEMPOTENCY;
use crate::rows::row::Table;
use crate::store::StoreError;

/// How long a claimed key is remembered.
const LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

/// The client that claims an idempotency key.
#[derive(Clone, Copy)]
pub struct KeyOwner<'a> {
    /// The name of the client's token, or empty if the server has no tokens.
    pub name: &'a str,
    /// Whether the token is limited. Such a token must not see the results in the common rows.
    pub is_limited: bool,
}

/// For whom and for which request a key was claimed.
#[derive(Default)]
struct Details {
    owner: Vec<u8>,
    fingerprint: Option<Fingerprint>,
}

impl Details {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = [&self.owner[..], b"\0"].concat();
        if let Some(fingerprint) = self.fingerprint {
            fingerprint.put(&mut bytes);
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Details> {
        let end_of_owner = bytes.iter().position(|&byte| byte == 0)?;
        let fingerprint = match &bytes[end_of_owner + 1..] {
            [] => None,
            encoded => Some(Fingerprint::decode(encoded).ok()?),
        };
        Some(Details { owner: bytes[..end_of_owner].to_vec(), fingerprint })
    }

    /// A claim without an owner may come from any application, as before the server had tokens.
    fn may_have_owner_of(&self, other: &Details) -> bool {
        self.owner == other.owner || self.owner.is_empty() || other.owner.is_empty()
    }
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
        let details = Details { owner: owner.name.into(), fingerprint };
        // The claim goes into the last of these rows that no other owner has.
        let mut rows = vec![result_row(owner.name, key)];
        if !owner.is_limited && !owner.name.is_empty() {
            rows.push(result_row("", key));
        }
        let mut claimed = &rows[0];
        for (row, stored) in rows.iter().zip(self.tx.get_many(table, &rows)?) {
            let Some(result) = stored else {
                claimed = row;
                continue;
            };
            // An entry without a version is this transaction's own earlier claim.
            if self.tx.entry(table, row)?.is_some_and(|entry| entry.version.is_none()) {
                claimed = row;
                break;
            }
            let earlier = self.stored_details(table, row)?;
            if earlier.may_have_owner_of(&details) {
                return Err(match (earlier.fingerprint, fingerprint) {
                    (Some(earlier), Some(present)) if !earlier.matches(present) => Error::IdempotencyKeyReused,
                    _ => Error::AlreadyCommitted { result },
                });
            }
            // A concurrent repetition may find the common row expired, and claim that row. This write makes the two
            // conflict, even under snapshot isolation.
            self.tx.put(table, &details_row(row), &earlier.encode())?;
        }
        self.tx.put(table, &details_row(claimed), &details.encode())?;
        self.tx.put(table, claimed, result)
    }

    fn stored_details(&self, table: &Table, result_row: &[u8]) -> Result<Details, Error> {
        let Some(bytes) = self.tx.get(table, &details_row(result_row))? else { return Ok(Details::default()) };
        Details::decode(&bytes).ok_or_else(|| StoreError::Corrupt { what: "idempotency key", bytes }.into())
    }
}

fn result_row(owner: &str, key: &[u8]) -> Vec<u8> {
    [owner.as_bytes(), b"\0", key].concat()
}

fn details_row(result_row: &[u8]) -> Vec<u8> {
    [b"\xff", result_row].concat()
}
