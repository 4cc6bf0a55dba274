//! Idempotency keys, with which a request that is repeated by any process takes effect once.
//!
//! A transaction *claims* a key by reading and writing the key's row in an internal table. The row commits with the
//! transaction's effects, or not at all. Two concurrent claims write the same row, so the second loses a conflict, and
//! its next attempt finds the row.
//!
//! A claim travels with the writes of its transaction, and so takes no request of its own. The snapshot of a [spare](super::spare)
//! may lack a claim that has been acknowledged. So a spare reads nothing, and its rows must be absent as conditions, which the commit
//! tests before all others. If one fails, the transaction loses a conflict, and the client sends its writes in a new transaction.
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

use std::sync::LazyLock;
use std::time::Duration;

use seriatim_wire::tables::{
    Action, Claim, Expected, Fingerprint, IDEMPOTENCY_KEY_BYTES_MAX, Keys, Part, PartResult, RESULT_BYTES_MAX, Step,
    Write,
};

use super::{Held, Misses, Patience, ReadContext, Recalled};
use crate::error::Error;
use crate::rows::internal::IDEMPOTENCY;
use crate::rows::row::Table;
use crate::store::StoreError;

/// How long a claimed key is remembered.
const LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

static CLAIMS: LazyLock<Table> = LazyLock::new(|| Table::new(IDEMPOTENCY).with_time_to_live(LIFETIME));

/// What the thread that makes a claim may do to read the key's rows.
pub enum Lookup<'a> {
    /// It may wait for the stores.
    Stores,
    /// It has only the rows that were fetched for the request, and notes those that it lacks.
    Memory(&'a mut Misses, &'a mut ReadContext),
}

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
    /// Makes the claims among the writes of a request, which may be repeated. The inner error says what a claim needs beyond
    /// `lookup`.
    ///
    /// A claim records an idempotency key with its result in the transaction. If an earlier transaction has committed the key,
    /// the call fails with [`Error::AlreadyCommitted`], or for another request with [`Error::IdempotencyKeyReused`].
    #[inline(never)]
    pub fn claim_all(
        &mut self,
        owner: KeyOwner<'_>,
        step: &Step<'_>,
        mut lookup: Lookup<'_>,
    ) -> Result<Result<(), Recalled>, Error> {
        let commits_spare = self.is_spare && matches!(step.action, Action::Commit);
        let of_writes = step.writes.iter().filter_map(|write| match write {
            Write::Claim(key, fingerprint, result) => Some(Claim { key, fingerprint: Some(fingerprint), result }),
            _ => None,
        });
        let of_action = if let Action::Claim(claim) = step.action { Some(claim) } else { None };
        for claim in of_writes.chain(of_action) {
            if let Err(unanswered) = self.claim(owner, claim, commits_spare, &mut lookup)? {
                return Ok(Err(unanswered));
            }
        }
        Ok(Ok(()))
    }

    fn claim(
        &mut self,
        owner: KeyOwner<'_>,
        claim: Claim<'_>,
        commits_spare: bool,
        lookup: &mut Lookup<'_>,
    ) -> Result<Result<(), Recalled>, Error> {
        check_sizes(claim)?;
        let patience = if matches!(lookup, Lookup::Stores) { Patience::Full } else { Patience::None };
        let Some(known) = self.internal_table_within(&CLAIMS, patience)? else { return Ok(Err(Recalled::NeedsThread)) };
        let table = &self.tx.resolve(&known.table)?.into_owned();
        let details = Details { owner: owner.name.into(), fingerprint: claim.fingerprint };
        // Requests share a call to a store only for a table whose values are known to be small.
        known.note_value(claim.result.len().max(details.encode().len()));
        // The claim goes into the last of these rows that no other owner has.
        let mut rows = vec![result_row(owner.name, claim.key)];
        if !owner.is_limited && !owner.name.is_empty() {
            rows.push(result_row("", claim.key));
        }
        let last = rows.last().expect("there is a row");
        let claimed = if let Some(own) = self.own_claim(table, &rows)? {
            own
        } else if commits_spare {
            rows.iter().try_for_each(|row| self.tx.expect(table, row, Expected::Absent))?;
            last
        } else if let Lookup::Memory(misses, context) = lookup {
            let read = [Part::Values(Keys { table: IDEMPOTENCY, keys: rows.iter().map(Vec::as_slice).collect() })];
            match self.query_from_memory(&read, misses, context)?.as_deref() {
                Ok([PartResult::Values(values)])
                    if values.len() == rows.len() && values.iter().all(Option::is_none) =>
                {
                    last
                }
                Ok(_) => return Ok(Err(Recalled::NeedsThread)),
                Err(unanswered) => return Ok(Err(*unanswered)),
            }
        } else {
            self.free_row(table, &rows, &details)?
        };
        self.tx.put(table, &details_row(claimed), &details.encode())?;
        self.tx.put(table, claimed, claim.result).map(Ok)
    }

    /// The row among `rows` that this transaction has claimed before.
    fn own_claim<'r>(&self, table: &Table, rows: &'r [Vec<u8>]) -> Result<Option<&'r Vec<u8>>, Error> {
        for row in rows {
            if self.tx.writes().contains(&table.row(row)?) {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// The last of `rows` that has no claim. Fails if one has a claim of the same owner. May wait for a store.
    fn free_row<'r>(&mut self, table: &Table, rows: &'r [Vec<u8>], details: &Details) -> Result<&'r Vec<u8>, Error> {
        let mut free = &rows[0];
        for (row, stored) in rows.iter().zip(self.tx.get_many(table, rows)?) {
            let Some(result) = stored else {
                free = row;
                continue;
            };
            let earlier = self.stored_details(table, row)?;
            if earlier.may_have_owner_of(details) {
                return Err(match (earlier.fingerprint, details.fingerprint) {
                    (Some(earlier), Some(present)) if !earlier.matches(present) => Error::IdempotencyKeyReused,
                    _ => Error::AlreadyCommitted { result },
                });
            }
            // A concurrent repetition may find the common row expired, and claim that row. This write makes the two
            // conflict, even under snapshot isolation.
            self.tx.put(table, &details_row(row), &earlier.encode())?;
        }
        Ok(free)
    }

    fn stored_details(&self, table: &Table, result_row: &[u8]) -> Result<Details, Error> {
        let Some(bytes) = self.tx.get(table, &details_row(result_row))? else { return Ok(Details::default()) };
        Details::decode(&bytes).ok_or_else(|| StoreError::Corrupt { what: "idempotency key", bytes }.into())
    }
}

fn check_sizes(Claim { key, result, .. }: Claim<'_>) -> Result<(), Error> {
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
    Ok(())
}

fn result_row(owner: &str, key: &[u8]) -> Vec<u8> {
    [owner.as_bytes(), b"\0", key].concat()
}

fn details_row(result_row: &[u8]) -> Vec<u8> {
    [b"\xff", result_row].concat()
}
