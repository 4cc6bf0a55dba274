//! A doorbell: lets a thread sleep without missing news, and spares the others a system call while it is awake.
//!
//! ```text
//!  the owner:   clear ─▶ look for news ─▶ may_sleep? ─▶ sleep
//!  the others:  make news ─▶ ring? ─▶ wake the owner
//! ```
//!
//! All operations update one word, so they have one order. A ring before `clear` passes its news on to the look (pair
//! A). One before `may_sleep` prevents the sleep. A later one finds the owner asleep.
//!
//! | field | written by | read by | pair |
//! |---|---|---|---|
//! | the word | any thread | any thread | A: Release in `ring`, Acquire in `clear` |

use crate::sync::{Ordering, SharedWord};

const AWAKE: u64 = 0;
const RUNG: u64 = 1;
const ASLEEP: u64 = 2;

/// The wake-up state of one thread, its owner. Sleeping and waking are up to the callers; a wake-up that precedes the
/// sleep must end it, as that of an eventfd does.
#[derive(Debug)]
pub struct Doorbell(SharedWord);

impl Default for Doorbell {
    fn default() -> Doorbell {
        Doorbell(SharedWord::new(AWAKE))
    }
}

impl Doorbell {
    /// Announces news. True if the caller must wake the owner.
    #[must_use]
    pub fn ring(&self) -> bool {
        self.0.update().swap(RUNG, Ordering::Release) == ASLEEP
    }

    /// Called by the owner before it looks for news.
    pub fn clear(&self) {
        self.0.update().swap(AWAKE, Ordering::Acquire);
    }

    /// Called by the owner before it sleeps. False if there may be news that it has not seen.
    #[must_use]
    pub fn may_sleep(&self) -> bool {
        self.0.update().compare_exchange(AWAKE, ASLEEP, Ordering::Relaxed, Ordering::Relaxed) != Err(RUNG)
    }
}
