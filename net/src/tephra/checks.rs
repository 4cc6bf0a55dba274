//! The last check of each transaction, until it ends. The sequencer keeps the change IDs; this keeps their digest.

use std::time::Duration;

use rustc_hash::FxHashMap;
use seriatim_core::{ChangeId, WritePointer};
use seriatim_tephra::{Keys, printable};

/// Bytes of keys that are kept to name a conflict: 4 KiB for each transaction, and 64 MiB in all.
const KEY_BYTES_EACH: usize = 4 << 10;
const KEY_BYTES_MAX: usize = 64 << 20;
/// Interval at which the checks of expired transactions are dropped.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct Check {
    /// `None` if the check failed, after which the transaction must not commit.
    pub digest: Option<u64>,
    /// A prefix of the encoded keys.
    keys: Box<[u8]>,
}

impl Check {
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        Keys::of_prefix(&self.keys)
    }
}

#[derive(Default)]
pub(crate) struct Checks {
    last: FxHashMap<WritePointer, Check>,
    key_bytes: usize,
    swept_at: Duration,
}

impl Checks {
    pub fn insert(&mut self, tx: WritePointer, digest: Option<u64>, keys: Keys<'_>) {
        self.remove(tx);
        let keys = keys.prefix(KEY_BYTES_EACH.min(KEY_BYTES_MAX - self.key_bytes));
        self.key_bytes += keys.len();
        self.last.insert(tx, Check { digest, keys: keys.into() });
    }

    pub fn get(&self, tx: WritePointer) -> Option<&Check> {
        self.last.get(&tx)
    }

    pub fn remove(&mut self, tx: WritePointer) {
        self.key_bytes -= self.last.remove(&tx).map_or(0, |check| check.keys.len());
    }

    pub fn sweep(&mut self, now: Duration, is_open: impl Fn(WritePointer) -> bool) {
        if now - self.swept_at >= SWEEP_EVERY {
            self.swept_at = now;
            self.key_bytes -=
                self.last.extract_if(|tx, _| !is_open(*tx)).map(|(_, check)| check.keys.len()).sum::<usize>();
        }
    }
}

/// The text of the key that has this change ID.
pub(crate) fn key_named<'k>(mut keys: impl Iterator<Item = &'k [u8]>, change_id: u64) -> Option<String> {
    keys.find(|key| ChangeId::of(key).0 == change_id).map(|key| printable(&key[..key.len().min(KEY_BYTES_EACH)]))
}
