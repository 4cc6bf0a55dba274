//! Hot keys: the keys that this process's transactions write, and over which they have lately lost a conflict. A
//! transaction whose first read is of a hot key waits in that key's queue at the sequencer, instead of running into the
//! same conflict.
//!
//! The first read does not show whether the transaction will write the key, so queueing is a *guess*. A reader in the
//! queue would hold up all others for nothing. So a key is hot only while about four in five of its known users write it.

use std::panic::Location;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use seriatim_core::ChangeId;

/// How long a key counts as hot after a conflict. Transactions that wait in the key's queue have no conflicts, which
/// hides whether the key is still contended. So after this time they try again without the queue, unless a table server
/// sees them wait for each other.
const HOT_FOR: Duration = Duration::from_secs(1);
/// At most this many keys are remembered. When the limit is reached, all of them are forgotten.
const KEYS_MAX: usize = 1024;
/// Only this many keys of a first read are compared with the hot keys.
const FIRST_KEYS_MAX: usize = 64;
/// How often a caller tries to lock the hot keys before it goes on without them. The caller must not block, because a
/// forked process may have inherited the mutex locked by a thread that does not exist there.
const LOCK_ATTEMPTS: usize = 100;
/// A writer raises a key's score by 1, and a reader lowers the score by this much.
const READER_WEIGHT: i8 = 4;
/// The limits of a score. Two readers in a row end the queueing, and 17 writers in a row bring it back.
const SCORE_MAX: i8 = 2 * READER_WEIGHT;
const SCORE_MIN: i8 = -4 * READER_WEIGHT;

/// The place in a program that runs a transaction. A key is hot only for the place whose transactions lost conflicts
/// over it, so that a transaction elsewhere, which may only read the key, does not have to queue.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum CallSite {
    /// The source location of a call of [`Db::run`](crate::Db::run) in this process.
    Local(&'static Location<'static>),
    /// The number by which the client of a table server identifies its transaction function.
    Remote(u64),
}

/// The record of one key at one call site.
struct Contended {
    last_conflict: Instant,
    /// The key is hot while this is above 0.
    score: i8,
}

impl Contended {
    fn is_recent(&self) -> bool {
        self.last_conflict.elapsed() < HOT_FOR
    }

    fn note_user(&mut self, is_writer: bool) {
        self.score = (self.score + if is_writer { 1 } else { -READER_WEIGHT }).clamp(SCORE_MIN, SCORE_MAX);
    }
}

type Keys = FxHashMap<(CallSite, ChangeId), Contended>;

#[derive(Default)]
pub(crate) struct HotKeys {
    keys: Mutex<Keys>,
    /// True if `keys` may have an entry. While it is false, transactions need not take the lock. It is only a hint, so
    /// relaxed ordering is enough.
    has_any: AtomicBool,
}

/// The guess that a first attempt will write a hot key. Dropping it counts the attempt as a writer or a reader of the key.
pub(crate) struct Guess {
    hot_keys: Arc<HotKeys>,
    site: CallSite,
    pub id: ChangeId,
    /// Whether the attempt writes the key, which is false until it commits. `None` if the attempt must not count.
    pub is_right: Option<bool>,
}

impl Guess {
    /// Whether the key is still hot. Readers may have shown otherwise while the attempt was waiting.
    pub fn still_holds(&self) -> bool {
        let keys = self.hot_keys.lock();
        keys.is_none_or(|keys| keys.get(&(self.site, self.id)).is_none_or(|key| key.score > 0))
    }

    /// Keeps the key hot as a conflict would, because the attempt has found others in the key's queue.
    pub fn note_contention(&self) {
        if let Some(mut keys) = self.hot_keys.lock()
            && let Some(key) = keys.get_mut(&(self.site, self.id))
        {
            key.last_conflict = Instant::now();
        }
    }
}

impl Drop for Guess {
    fn drop(&mut self) {
        let (Some(is_writer), Some(mut keys)) = (self.is_right, self.hot_keys.lock()) else { return };
        if let Some(key) = keys.get_mut(&(self.site, self.id)) {
            key.note_user(is_writer);
        }
    }
}

impl HotKeys {
    /// Notes that a transaction of `site` has just lost a conflict over the key with this change ID.
    pub fn lost(&self, site: CallSite, id: ChangeId, is_writer: bool) {
        let Some(mut keys) = self.lock() else { return };
        if keys.len() >= KEYS_MAX {
            keys.clear();
        }
        let last_conflict = Instant::now();
        let key = keys.entry((site, id)).or_insert(Contended { last_conflict, score: 0 });
        key.last_conflict = last_conflict;
        key.note_user(is_writer);
        self.has_any.store(true, Ordering::Relaxed);
    }

    /// Finds the first of these change IDs whose key is hot for `site`. The iterator is not advanced while no key has had
    /// a recent conflict.
    #[inline]
    pub fn guess(self: &Arc<Self>, site: CallSite, ids: impl Iterator<Item = ChangeId>) -> Option<Guess> {
        if !self.has_any.load(Ordering::Relaxed) {
            return None;
        }
        let id = self.find(site, &Vec::from_iter(ids.take(FIRST_KEYS_MAX)))?;
        Some(Guess { hot_keys: Arc::clone(self), site, id, is_right: Some(false) })
    }

    fn find(&self, site: CallSite, ids: &[ChangeId]) -> Option<ChangeId> {
        let mut keys = self.lock()?;
        for id in ids {
            match keys.get(&(site, *id)) {
                Some(key) if !key.is_recent() => {
                    keys.retain(|_, key| key.is_recent());
                    self.has_any.store(!keys.is_empty(), Ordering::Relaxed);
                }
                Some(key) if key.score > 0 => return Some(*id),
                _ => {}
            }
        }
        None
    }

    fn lock(&self) -> Option<MutexGuard<'_, Keys>> {
        for _ in 0..LOCK_ATTEMPTS {
            match self.keys.try_lock() {
                Ok(keys) => return Some(keys),
                Err(_) => std::thread::yield_now(),
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_stays_hot_while_its_users_wait_for_each_other() {
        let (hot_keys, site, id) = (Arc::new(HotKeys::default()), CallSite::Remote(1), ChangeId(7));
        let guess = || hot_keys.guess(site, [id].into_iter());
        let let_time_pass = || hot_keys.lock().unwrap().values_mut().for_each(|key| key.last_conflict -= HOT_FOR);
        hot_keys.lost(site, id, true);
        let waiting = Guess { is_right: None, hot_keys: Arc::clone(&hot_keys), site, id };
        let_time_pass();
        waiting.note_contention();
        guess().expect("the key is hot").is_right = None;
        let_time_pass();
        assert!(guess().is_none());
    }
}
