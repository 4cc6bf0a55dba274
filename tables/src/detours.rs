//! Sends a client to another table server when a store fails its request here.
//!
//! The server cannot know whether another one reaches the store, so the client has to try. One that comes back has found no better
//! server. For a while it is then served as well as possible, and gets the store's failures.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// For so long a client is not sent away again. Each detour ends its open transactions, also those that need no store.
const STAY: Duration = Duration::from_secs(15);

/// When each session was last sent away. A client keeps its session when it reconnects.
#[derive(Default)]
pub(crate) struct Detours(HashMap<u64, Instant>);

impl Detours {
    /// Returns true if the session is to be sent away now.
    pub fn begin(&mut self, session: u64, now: Instant) -> bool {
        let is_due = self.0.get(&session).is_none_or(|sent| now >= *sent + STAY);
        if is_due {
            self.0.insert(session, now);
        }
        is_due
    }

    pub fn forget_old(&mut self, now: Instant) {
        self.0.retain(|_, sent| now < *sent + STAY);
    }
}
