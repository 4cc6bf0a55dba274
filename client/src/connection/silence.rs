//! How long the server of a connection has been silent, from which the link tells a dead connection from a slow one.

use std::time::{Duration, Instant};

/// The shortest read timeout. A socket takes zero for none.
const READ_TIME_MIN: Duration = Duration::from_millis(1);

/// The silence after which a client with open transactions pings its only sequencer, and after which it gives the ping up. That
/// address may lead to a new leader by then, whose grace period is running. It applies only to a lasting session.
pub(crate) const LONE_SILENCE_MAX: Duration = Duration::from_secs(2);

/// The clocks of one link, guarded by its lock.
#[derive(Debug)]
pub(crate) struct Silence {
    last_received: Instant,
    /// When the first call was made that was cancelled since the server last sent anything.
    cancelled_at: Option<Instant>,
    /// With several servers or a reply timeout: since when the server has been silent while a reply is due.
    silent_since: Instant,
    /// As `silent_since`, but the link's own pings and their replies do not restart it.
    unanswered_since: Instant,
    /// True after the silent server was pinged.
    is_probed: bool,
}

/// What a silence calls for, if there are other servers to turn to.
pub(crate) enum Probe {
    Wait,
    Ping,
    /// The ping was not answered either.
    Disconnect,
}

impl Silence {
    pub fn new(now: Instant) -> Silence {
        Silence { last_received: now, cancelled_at: None, silent_since: now, unanswered_since: now, is_probed: false }
    }

    pub fn last_received(&self) -> Instant {
        self.last_received
    }

    /// Starts the wait for a reply anew.
    pub fn restart(&mut self, now: Instant) {
        (self.silent_since, self.unanswered_since, self.is_probed) = (now, now, false);
    }

    /// Notes a new connection's handshake.
    pub fn connected(&mut self, now: Instant) {
        (self.last_received, self.cancelled_at) = (now, None);
    }

    /// Notes bytes from the server. The reply to a probe shows that it lives, but not that it serves.
    pub fn received(&mut self, now: Instant, has_only_pongs: bool) {
        (self.last_received, self.cancelled_at) = (now, None);
        if self.is_probed && has_only_pongs {
            (self.silent_since, self.is_probed) = (now, false);
        } else {
            self.restart(now);
        }
    }

    /// Notes that a caller has left a call that it made at this time.
    pub fn cancelled(&mut self, asked: Instant) {
        if self.last_received < asked {
            self.cancelled_at.get_or_insert(asked);
        }
    }

    /// True if a cancelled call would have timed out by now.
    pub fn outlasts_cancelled(&self, request_timeout: Duration) -> bool {
        self.cancelled_at.is_some_and(|asked| asked.elapsed() >= request_timeout)
    }

    /// True if the server has sent nothing but replies to probes for this long.
    pub fn outlasts(&self, reply_timeout: Duration) -> bool {
        self.unanswered_since.elapsed() >= reply_timeout
    }

    /// The time until one of these limits needs a check. The clocks run only while a reply is due.
    pub fn next_check(
        &self,
        is_reply_due: bool,
        silence_max: Option<Duration>,
        reply_timeout: Option<Duration>,
    ) -> Option<Duration> {
        let waited = |since: Instant| if is_reply_due { since.elapsed() } else { Duration::ZERO };
        let left = |limit: Option<Duration>, since| Some(limit?.saturating_sub(waited(since)).max(READ_TIME_MIN));
        left(silence_max, self.silent_since).into_iter().chain(left(reply_timeout, self.unanswered_since)).min()
    }

    /// Call it while a reply is due. The caller must send the ping that it asks for.
    pub fn probe(&mut self, silence_max: Duration) -> Probe {
        if self.silent_since.elapsed() < silence_max {
            return Probe::Wait;
        }
        if self.is_probed {
            return Probe::Disconnect;
        }
        (self.silent_since, self.is_probed) = (Instant::now(), true);
        Probe::Ping
    }
}
