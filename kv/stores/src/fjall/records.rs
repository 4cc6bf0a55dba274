//! Reads the *records* of a store, such as its manifest and the headers of its partitions, without opening the store.
//!
//! They decide whether a store is refused, which must leave it unchanged. Opening the tree would delete files, so the
//! tables are read one by one.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use lsm_tree::Slice;

use super::decode;
use super::journal::Journal;
use super::keys::header_keys;
use super::manifest::{Manifest, table_path};
use super::new_table::to_io;
use super::table_file::open_alone;
use crate::partitions::Header;
use crate::{RESERVED, StoreError};

/// The newest stored value of each record's key. `None` means that the key is removed.
pub(super) struct Records(BTreeMap<Vec<u8>, Option<Vec<u8>>>);

impl Records {
    /// The records that the store will have once it is open. Fails if a file that may have some is damaged.
    pub fn read(keyspace: &Path, journals: &[Journal]) -> io::Result<Records> {
        let damaged = || io::Error::from(io::ErrorKind::InvalidData);
        let mut values = BTreeMap::new();
        let mut flushed_to = 0;
        // The manifest lists the tables from new to old, and a table has the newest entry of a key first.
        for listed in Manifest::read_current(keyspace)?.ok_or_else(damaged)?.tables() {
            let table = open_alone(table_path(keyspace, listed.id())).ok_or_else(damaged)?;
            flushed_to = flushed_to.max(table.get_highest_seqno() + listed.number_offset() + 1);
            if table.metadata.key_range.max().as_slice() < &RESERVED[..] {
                continue;
            }
            for entry in table.range(Slice::from(&RESERVED[..])..) {
                let entry = entry.map_err(to_io)?;
                let value = (!entry.is_tombstone()).then(|| entry.value.to_vec());
                values.entry(entry.key.user_key.to_vec()).or_insert(value);
            }
        }
        for (key, change) in journals.iter().flat_map(|journal| &journal.reserved) {
            if change.sequence_number >= flushed_to {
                values.insert(key.clone(), change.value.clone());
            }
        }
        Ok(Records(values))
    }

    pub fn has(&self, key: &[u8]) -> bool {
        self.0.get(key).is_some_and(Option::is_some)
    }

    pub fn headers(&self) -> Result<Vec<Header>, StoreError> {
        self.0.range(header_keys()).filter_map(|(_, value)| value.as_deref()).map(decode_header).collect()
    }
}

/// Decodes the stored value of a partition's header.
pub(super) fn decode_header(value: &[u8]) -> Result<Header, StoreError> {
    Header::decode(&decode(value)?.unwrap_or_default())
}
