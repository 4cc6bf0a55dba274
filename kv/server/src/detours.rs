//! Decides whether a client is sent to another table server when a store fails its request here. That move is a
//! *detour*.
//!
//! This server cannot know whether another server reaches the store, so the client has to try. A client that comes back
//! has found no better server. For a while this server then keeps the client, which gets the store's failures as
//! replies.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A client that was sent to another server is not sent away again for this long. Each such move ends all open
/// transactions of the client, including transactions that need no store.
const STAY: Duration = Duration::from_secs(15);

/// Remembers which clients were lately sent to another table server.
#[derive(Default)]
pub(crate) struct Detours {
    /// The time at which each client was last sent away, by session ID. A client keeps its session ID when it
    /// reconnects.
    sent_at: HashMap<u64, Instant>,
}

impl Detours {
    /// Returns true, and records the time, if the client with this session is to be sent to another server now. Returns
    /// false if the client was sent away less than [`STAY`] ago.
    pub fn begin(&mut self, session: u64, now: Instant) -> bool {
        let is_due = self.sent_at.get(&session).is_none_or(|sent| now >= *sent + STAY);
        if is_due {
            self.sent_at.insert(session, now);
        }
        is_due
    }

    /// Whether the client with this session was lately sent to another server.
    pub fn has_sent(&self, session: u64) -> bool {
        self.sent_at.contains_key(&session)
    }

    pub fn forget_old(&mut self, now: Instant) {
        self.sent_at.retain(|_, sent| now < *sent + STAY);
    }
}
