//! The event loop's time.

use std::time::Duration;

use seriatim_engine::driver::Anchor;
use seriatim_engine::{Clock, Now, Times};

/// A clock made steady by [`Times`], and the reading by which the current turn decides.
pub(crate) struct LoopClock<C> {
    source: C,
    times: Times,
    now: Now,
    started: Duration,
}

impl<C: Clock> LoopClock<C> {
    pub fn new(source: C, mut times: Times) -> LoopClock<C> {
        let now = times.look(&source);
        LoopClock { source, times, now, started: now.monotonic }
    }

    pub fn source(&self) -> &C {
        &self.source
    }

    /// The time of the current turn.
    pub fn now(&self) -> Now {
        self.now
    }

    pub fn uptime(&self) -> Duration {
        self.now.monotonic - self.started
    }

    /// The time of the current turn, for workers.
    pub fn anchor(&self) -> Anchor {
        self.times.anchor(self.now)
    }

    /// Moves the time of the turn to the present.
    pub fn advance(&mut self) -> Now {
        self.now = self.look();
        self.now
    }

    /// The present. The time of the turn stays.
    pub fn look(&mut self) -> Now {
        self.times.look(&self.source)
    }

    /// As [`Self::look`], and cheaper.
    pub fn monotonic(&mut self) -> Duration {
        self.times.monotonic(&self.source)
    }

    /// See [`Times::leapt`].
    #[cfg(feature = "cluster")]
    pub fn leapt(&self) -> bool {
        self.times.leapt()
    }

    /// The steady times, to compare with those of other members and to steer by them.
    #[cfg(feature = "cluster")]
    pub fn times(&mut self) -> &mut Times {
        &mut self.times
    }

    /// Advances, with sequencer time continuing from the given value.
    #[cfg(feature = "cluster")]
    pub fn go_on_from(&mut self, sequencer: seriatim_core::SequencerTime) -> Now {
        self.times.go_on_from(sequencer);
        self.advance()
    }
}
