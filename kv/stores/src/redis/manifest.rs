//! The manifest of a store, and the recognition of data in an older format.
//!
//! The manifest is a field of a hash, and begins with a *notice*: a record with the format's number, and the *stage* of
//! the store's creation. A store has an older format if that field begins in any other way, or if the key of the hash
//! holds a sorted set.

use redis::{Value, cmd};
use seriatim_wire::put_write;

use super::RedisStore;
use super::keys::ROWS;
use super::session::{Call, Checks, Session, code};
use crate::StoreError;
use crate::connections::Request;
use crate::partitions::{CREATE, FORMAT_NOTICE, OldFormat, Partition};

/// The name of the field with the manifest.
pub(super) const FIELD: &str = "manifest";

/// The stage of a store that is in service. The manifest follows this notice.
const DONE: &str = "done";
/// The stage of a store that is being created in a cluster. No manifest follows this notice.
pub(super) const PLANNED: &str = "planned";

/// The text that the key `newest` of a partition may hold in place of a header. Such a key has no rows.
const EMPTIED: &[u8] = b"upgraded by `seriatim tables upgrade`: this program needs a newer release ";

pub(super) fn notice(stage: &str) -> Vec<u8> {
    let mut bytes = FORMAT_NOTICE.to_vec();
    put_write(&mut bytes, b"stage", Some(stage.as_bytes()));
    bytes
}

/// The content of the field for this manifest.
pub(super) fn encode(manifest: &[u8]) -> Vec<u8> {
    [&notice(DONE), manifest].concat()
}

/// The manifest in the content of the field. `None` if the store has no manifest yet.
pub(super) fn decode(action: &'static str, field: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
    match field.strip_prefix(notice(DONE).as_slice()) {
        Some(manifest) => Ok(Some(manifest.to_vec())),
        None if field == notice(PLANNED) => Ok(None),
        None => Err(OldFormat::refusal(action)),
    }
}

impl RedisStore {
    /// Reads the manifest. Fails if the store has an older format.
    pub(super) fn read_manifest(&self, action: &'static str) -> Result<Option<Vec<u8>>, StoreError> {
        if self.has_sorted_rows(action)? {
            return Err(OldFormat::refusal(action));
        }
        let get = cmd("HGET").arg(self.keys().manifest()).arg(FIELD).clone();
        let call = Call::command(self.keys().manifest_slot(), get);
        let field: Option<Vec<u8>> = self.servers.run(action, Request::Read, &[call])?.remove(0);
        field.map_or(Ok(None), |field| decode(action, &field))
    }

    /// Whether the manifest's key holds a sorted set. The user of such a store may lack the right to run `HGET`, and
    /// any user may lack `TYPE`, so this asks for the set's first member.
    fn has_sorted_rows(&self, action: &'static str) -> Result<bool, StoreError> {
        let Some(primary) = self.servers.single_primary().filter(|_| self.keys().has_rows()) else { return Ok(false) };
        let first_member = [cmd("ZRANGEBYLEX").arg(ROWS).arg("-").arg("+").arg("LIMIT").arg(0).arg(1).clone()];
        primary.ask(action, Request::Read, |session| {
            let replies = session.exchange(Request::Read, Checks::Role, &first_member)?;
            if code(&replies[0]) == Some("WRONGTYPE") {
                return Ok(false);
            }
            Ok(!Session::answers::<Vec<Value>>(Request::Read, replies)?[0].is_empty())
        })
    }

    /// Fails if the store has an older format, even if it has lost its manifest and only these partitions show that.
    pub(super) fn refuse_old_format(&self, partitions: &[Partition]) -> Result<(), StoreError> {
        if self.read_manifest(CREATE)?.is_some() {
            return Ok(());
        }
        let get_old_header = |&partition: &Partition| {
            let mut get = cmd("HGET");
            self.keys().add(&mut get, partition, "newest").arg("");
            Call::command(self.keys().slot(partition), get)
        };
        let calls = Vec::from_iter(partitions.iter().map(get_old_header));
        let headers: Vec<Option<Vec<u8>>> = self.servers.run(CREATE, Request::Read, &calls)?;
        if headers.iter().flatten().any(|header| header != EMPTIED) { Err(OldFormat::refusal(CREATE)) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_manifest_behind_the_notice_is_accepted() {
        assert_eq!(encode(b"manifest"), b"\x06format\x022\x05stage\x05donemanifest");
        assert_eq!(decode(CREATE, &encode(b"manifest")).unwrap().unwrap(), b"manifest");
        assert_eq!(decode(CREATE, &notice(PLANNED)).unwrap(), None);
        for field in [b"manifest".to_vec(), [&notice("fenced")[..], b"manifest"].concat()] {
            assert!(decode(CREATE, &field).unwrap_err().is_old_format());
        }
    }
}
