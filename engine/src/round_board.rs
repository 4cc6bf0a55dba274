//! Lets a leader's other threads share the rounds that confirm its lead (`engine/quorum/src/raft/rounds.rs`).
//!
//! ```text
//!  a worker:        read ─▶ next_round ─▶ want ┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄┄▶ confirmed ─▶ answer
//!  the event loop:                          └─▶ wanted ─▶ start ─▶ post ─▶ send ┄┄▶ post ─┘
//! ```
//!
//! | field | written by | read by | pair |
//! |---|---|---|---|
//! | `next` | the event loop, before it sends the round that it has started | workers, after their read | ordered by the sockets |
//! | `wanted` | workers, before they wake the event loop | the event loop | ordered by the wake-up |
//! | `confirmed` | the event loop, before it rings the workers' bells | workers, after they clear their bells | ordered by the bell |
//!
//! A request that depends on a later leader arrives after the answers to every round that a majority will still confirm. Those
//! answers follow the `post` of their round, so that request's worker loads a later round from `next`.

use crate::sync::{AtomicU64, Ordering};

/// The numbers of rounds, as the event loop and its workers exchange them.
#[derive(Default)]
pub struct RoundBoard {
    next: AtomicU64,
    wanted: AtomicU64,
    confirmed: AtomicU64,
    /// The last round for which the workers were rung. Only the event loop uses it.
    rung_for: AtomicU64,
}

impl RoundBoard {
    /// For a worker: the first round that is sent after this call.
    pub fn next_round(&self) -> u64 {
        self.next.load(Ordering::Acquire)
    }

    /// For a worker: the last round that a majority has answered.
    pub fn confirmed(&self) -> u64 {
        self.confirmed.load(Ordering::Acquire)
    }

    /// For a worker: asks for a round. True for the first worker that does, which must wake the event loop.
    #[must_use]
    pub fn want(&self, round: u64) -> bool {
        self.wanted.fetch_max(round, Ordering::AcqRel) < round
    }

    /// For the event loop: the last round that a worker has asked for.
    pub fn wanted(&self) -> u64 {
        self.wanted.load(Ordering::Acquire)
    }

    /// For the event loop, before each send to other members. True if it must ring the workers' bells.
    #[must_use]
    pub fn post(&self, next: u64, confirmed: u64) -> bool {
        for (word, value) in [(&self.next, next), (&self.confirmed, confirmed)] {
            // Most turns change neither, and then leave the workers' cache line alone.
            if word.load(Ordering::Relaxed) != value {
                word.store(value, Ordering::Release);
            }
        }
        let awaited = confirmed.min(self.wanted());
        let is_news = awaited > self.rung_for.load(Ordering::Relaxed);
        if is_news {
            self.rung_for.store(awaited, Ordering::Relaxed);
        }
        is_news
    }
}
