//! The calls that an operator's command makes to the stores of a table server, as bytes. Not a stable API.
//!
//! The command has an ordinary `Db`, whose stores are those of `remote.rs`. Each call to such a store travels to the
//! table server, which makes the same call to its own store. So the command needs neither the stores' addresses nor
//! their passwords, and can use an embedded store that the server has locked.
//!
//! ```text
//! call   = FORMAT · operation · [store's name] · arguments
//! answer = result, or error
//! ```
//!
//! The arguments and the result are those of the method that the [`Operation`] is named after.
//!
//! | file in `calls/` | job |
//! |---|---|
//! | `encoding.rs` | the bytes of each type |
//! | `errors.rs` | the bytes of a store's error, which keep the causes that callers act on |
//! | `answer.rs` | makes a call to a store, in the table server |

pub mod answer;
pub mod encoding;
mod errors;

use seriatim_core::StoreName;

use super::Location;
use super::partitions::{Confirmation, Crowding, Volume};

/// The first byte of each call. Command and server must agree on it, so it changes with the bytes of any call.
pub const FORMAT: u8 = 3;

/// What a call asks for. All but the first two and `TokenName` concern one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// The names of the database's stores.
    ListStores,
    /// Tells an embedded database the addresses of external stores, in an [`Offer`]. The result is an [`Accepted`].
    KeepAddresses,
    /// The store's [`Description`], or `None` if the server has no address for it.
    Describe,
    Manifest,
    CheckCreation,
    Create,
    Add,
    /// The result may answer only the first reads, but at least one.
    Read,
    ScanPartitions,
    Apply,
    ReplaceHeader,
    /// The result is a [`Confirmed`].
    Confirm,
    Risk,
    Reconnect,
    ReclaimSpace,
    /// The name of the caller's token. The result is `None` if the server has no tokens.
    TokenName,
    /// The [`Space`] on the volume of an embedded store. Any other store refuses this and all further operations.
    Space,
    /// The ranges that damage has cost.
    LostRanges,
    MayHaveLost,
    Restore,
    RemoveUnrestored,
    EndLoss,
}

impl Operation {
    /// All operations, in the order of their numbers.
    const ALL: [Operation; 22] = [
        Operation::ListStores,
        Operation::KeepAddresses,
        Operation::Describe,
        Operation::Manifest,
        Operation::CheckCreation,
        Operation::Create,
        Operation::Add,
        Operation::Read,
        Operation::ScanPartitions,
        Operation::Apply,
        Operation::ReplaceHeader,
        Operation::Confirm,
        Operation::Risk,
        Operation::Reconnect,
        Operation::ReclaimSpace,
        Operation::TokenName,
        Operation::Space,
        Operation::LostRanges,
        Operation::MayHaveLost,
        Operation::Restore,
        Operation::RemoveUnrestored,
        Operation::EndLoss,
    ];
}

/// The facts about a store that a `Db` asks for without expecting a failure.
#[derive(Clone, Debug)]
pub struct Description {
    pub row_bytes_max: usize,
    pub location: Location,
    pub syncs_slowly: bool,
}

/// A confirmation, with the store's explanation if a replica has not confirmed.
pub struct Confirmed {
    pub confirmation: Confirmation,
    pub why_unconfirmed: Option<String>,
}

/// The state of an embedded store's volume.
pub struct Space {
    pub volume: Option<Volume>,
    pub crowding: Crowding,
}

/// The external stores to which an embedded database is to move.
pub struct Offer {
    pub stores: Vec<NamedAddress>,
    /// Whether the stores may lose acknowledged writes in a power failure.
    pub is_volatile: bool,
    /// Whether the server only checks the stores.
    pub is_dry_run: bool,
}

/// The server's answer to an [`Offer`] that it can take.
pub struct Accepted {
    /// The name of the embedded store.
    pub embedded: StoreName,
    /// The longest row that all of the offered stores can hold.
    pub row_bytes_max: usize,
}

/// A store of an [`Offer`]. The address may contain a password.
pub struct NamedAddress {
    pub name: StoreName,
    pub address: String,
}
