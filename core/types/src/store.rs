//! The names of stores and bookmarks, and what the sequencer's registry says about them.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use crate::pointer::WritePointer;

/// The store that a client library registers before a participant writes to a store without a name. No cleaner advances it.
pub const UNREGISTERED_PARTICIPANTS: &str = "unregistered participants";
/// The longest name of a store: 64 bytes.
pub const STORE_NAME_BYTES_MAX: usize = 64;
/// Stores that may be registered: 1024.
pub const STORES_MAX: usize = 1024;
/// Bookmarks that clients may create: 4096.
pub const BOOKMARKS_MAX: usize = 4096;
/// The start of the names under which the databases of `seriatim-kv` register themselves.
pub const TABLES_PREFIX: &str = "tables/";
/// The end of such a name if the database lives in its client's memory. The role client may remove it.
pub const IN_MEMORY_SUFFIX: &str = "@memory";
/// The start of the bookmarks that the sequencer keeps for itself.
pub const OWN_PREFIX: &str = "\0server/";
/// The start of the bookmark that a restore leaves.
pub const RESTORED_PREFIX: &str = "\0restored/";

/// The name of a registered store: 1 to 64 bytes of UTF-8.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct StoreName(Arc<str>);

/// A store name that is empty or too long.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a store name must have 1 to {STORE_NAME_BYTES_MAX} bytes, not {bytes}")]
pub struct StoreNameError {
    /// Its length in bytes.
    pub bytes: usize,
}

impl StoreName {
    /// Validates a name.
    ///
    /// # Errors
    /// If it is empty or too long.
    pub fn new(name: &str) -> Result<StoreName, StoreNameError> {
        match name.len() {
            1..=STORE_NAME_BYTES_MAX => Ok(StoreName(name.into())),
            bytes => Err(StoreNameError { bytes }),
        }
    }

    /// The name of a bookmark. Registering it creates the bookmark at 0, and reporting it as cleaned raises it.
    ///
    /// # Errors
    /// If the text has more than 63 bytes.
    pub fn bookmark(text: &str) -> Result<StoreName, StoreNameError> {
        StoreName::new(&format!("\0{text}"))
    }

    /// The text of a bookmark's name; `None` for a store.
    pub fn bookmark_text(&self) -> Option<&str> {
        self.0.strip_prefix('\0')
    }

    /// The bookmark of a restore that excluded the pointers below `end`.
    pub fn restore_bookmark(end: WritePointer) -> StoreName {
        StoreName(format!("{RESTORED_PREFIX}{}", end.0).into())
    }

    /// Whether this is a bookmark that the sequencer keeps for itself. Clients neither see nor change those.
    pub fn is_reserved(&self) -> bool {
        self.0.starts_with(OWN_PREFIX)
    }

    /// The name under which only the sequencer's run `boot` raises this bookmark. Any other run refuses the report.
    ///
    /// # Errors
    /// If the name has more than 47 bytes.
    pub fn in_run(&self, boot: u64) -> Result<StoreName, StoreNameError> {
        StoreName::new(&format!("{}\0{boot:016x}", self.0))
    }

    /// The bookmark and the run in a name from [`StoreName::in_run`].
    pub fn split_run(&self) -> Option<(StoreName, u64)> {
        let (text, boot) = self.bookmark_text()?.split_once('\0')?;
        Some((StoreName::bookmark(text).ok()?, u64::from_str_radix(boot, 16).ok()?))
    }

    /// The bookmark which says that this store stands for no plain writer. It enters the log before the store.
    pub fn alias_bookmark(&self) -> StoreName {
        StoreName(format!("\0alias/{:016x}", xxh3_64(self.0.as_bytes())).into())
    }

    /// Its text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

pub fn own_bookmark(text: &str) -> StoreName {
    StoreName(format!("{OWN_PREFIX}{text}").into())
}

impl fmt::Display for StoreName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl Borrow<str> for StoreName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

/// The cleanup progress of a registered store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RegisteredStore {
    /// It holds no version of a transaction that is invalid and at or below this pointer.
    pub bound: WritePointer,
    /// When it registered, in ms since the Unix epoch.
    pub registered_ms: u64,
    /// When it last acknowledged a bound, in ms since the Unix epoch; 0 = never.
    pub acknowledged_ms: u64,
}

/// How far a store may clean.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CleanBound {
    /// The clean bound: no client can still write under a pointer up to here. A store may permanently remove any
    /// version up to here that is invalid in a snapshot taken *after* this reply.
    pub clean: WritePointer,
    /// The visibility bound: among a key's versions up to here, readers need only the newest one that is not invalid in
    /// such a snapshot.
    pub visible: WritePointer,
}

/// The reason why a store's request was refused. Nothing has changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StoreRefusal {
    /// It is not registered, or no longer. Register, clean from the start, and acknowledge then.
    #[error("the store is not registered")]
    Unknown,
    /// This run of the sequencer has not issued such a high clean bound. Request the bound and clean again.
    #[error("clean bound {bound} was not issued since the server started; the highest issued is {greatest}")]
    NotHandedOut {
        /// The acknowledged bound.
        bound: WritePointer,
        /// The highest bound issued.
        greatest: WritePointer,
    },
    /// The limit of registered stores is reached.
    #[error("{max} stores are registered, which is the limit")]
    TooMany {
        /// The limit.
        max: u64,
    },
}

impl StoreRefusal {
    /// The refusal at [`STORES_MAX`] stores.
    pub const FULL: StoreRefusal = StoreRefusal::TooMany { max: STORES_MAX as u64 };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_or_long_store_name_is_rejected() {
        assert_eq!(StoreName::new(""), Err(StoreNameError { bytes: 0 }));
        assert_eq!(StoreName::new(&"ß".repeat(32)).unwrap().as_str().len(), 64);
        assert_eq!(StoreName::new(&"x".repeat(65)), Err(StoreNameError { bytes: 65 }));
    }
}
