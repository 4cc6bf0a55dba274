//! Leader discovery: selects the server for the next connect, and the pause before it.
//!
//! A member that is not the leader replies with the leader's address if it knows it, and the client follows that
//! redirect at once. After any other failure the client tries the next address. It pauses only while there is no
//! leader, after repeated redirects, or after trying every address. An election takes about a second.

use std::time::{Duration, Instant};

use seriatim_wire::is_member_address;

use crate::config::address::{Address, Addresses};
use crate::config::options::ClientOptions;
use crate::connection::handshake::{Opened, open};
use crate::error::Cause;
use crate::util::backoff::{growing, pause, random};

/// The first and the longest pause while there is no leader.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The number of pauses between doublings. Most elections end within a second, and the client should notice quickly.
const PAUSES_PER_DOUBLING: u32 = 10;

/// The maximum number of consecutive redirects without a pause. During a failover, members may briefly redirect to each
/// other.
const IMMEDIATE_REDIRECTS_MAX: u32 = 2;

/// The maximum number of addresses learned from redirects.
const LEARNED_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct Route {
    /// The configured addresses, then the learned ones.
    known: Vec<Address>,
    given: usize,
    /// Index of the current server, unless there is a redirect.
    at: usize,
    /// The target of a redirect. It joins `known` once it has answered.
    redirect: Option<Address>,
    /// Connection failures, redirects among them, and pauses since the last reply.
    failures: u32,
    redirects: u32,
    pauses: u32,
}

impl Route {
    pub fn new(addresses: Addresses) -> Route {
        let known: Vec<Address> = addresses.into();
        Route { given: known.len(), known, at: 0, redirect: None, failures: 0, redirects: 0, pauses: 0 }
    }

    pub fn current(&self) -> &Address {
        self.redirect.as_ref().unwrap_or(&self.known[self.at])
    }

    /// All known addresses, the current server first.
    pub fn addresses(&self) -> Addresses {
        let (before, from) = self.known.split_at(self.at);
        let redirect = self.redirect.iter().filter(|redirect| !self.known.contains(redirect));
        redirect.chain(from).chain(before).cloned().collect::<Vec<_>>().into()
    }

    /// The number of known addresses.
    pub fn count(&self) -> usize {
        self.known.len()
    }

    /// True if there is another server to try.
    pub fn has_others(&self) -> bool {
        self.known.len() > 1 || self.redirect.is_some()
    }

    /// Records a normal reply from the current server.
    pub fn answered(&mut self) {
        if self.failures == 0 {
            return;
        }
        (self.failures, self.redirects, self.pauses) = (0, 0, 0);
        if let Some(redirect) = self.redirect.take() {
            self.at = self.known.iter().position(|known| *known == redirect).unwrap_or_else(|| {
                if self.known.len() == self.given + LEARNED_MAX {
                    self.known.remove(self.given);
                }
                self.known.push(redirect);
                self.known.len() - 1
            });
        }
    }

    /// Selects the next server after a connection failure. Returns the pause before connecting.
    pub fn advance(&mut self, cause: &Cause, random: u64) -> Duration {
        self.failures = self.failures.saturating_add(1);
        let leader = cause.leader();
        if let Some(leader) = leader.filter(|leader| is_member_address(leader)) {
            self.redirect = Some(leader.into());
            self.redirects = self.redirects.saturating_add(1);
            if self.redirects <= IMMEDIATE_REDIRECTS_MAX {
                return Duration::ZERO;
            }
        } else {
            self.redirect = None;
            self.at = (self.at + 1) % self.known.len();
            if leader.is_none() {
                if self.known.len() == 1 {
                    return pause(self.failures, random);
                }
                if !(self.failures as usize).is_multiple_of(self.known.len()) {
                    return Duration::ZERO;
                }
            }
        }
        self.pauses = self.pauses.saturating_add(1);
        growing(PAUSE_MIN, PAUSE_MAX, (self.pauses - 1) / PAUSES_PER_DOUBLING, random)
    }

    /// The options for one connect that may take at most `time`.
    pub fn attempt(&self, options: &ClientOptions, time: Duration) -> ClientOptions {
        let mut own = ClientOptions { connect_timeout: options.connect_timeout.min(time), ..options.clone() };
        if self.has_others() {
            own.connect_timeout = own.connect_timeout.min(options.silence_max);
            // This becomes the socket's write timeout.
            own.request_timeout = own.request_timeout.min(2 * options.silence_max);
        }
        own
    }

    /// Tries each server once and connects to the first that answers. With `wants_leader`, waits for a leader until the
    /// connect timeout.
    pub fn open(&mut self, options: &ClientOptions, wants_leader: bool) -> Result<Opened, Cause> {
        let deadline = Instant::now() + options.connect_timeout;
        let mut refused = 0;
        loop {
            let own = self.attempt(options, options.connect_timeout);
            let cause = match open(self.current(), &own, None, wants_leader) {
                Ok(opened) => return Ok(opened),
                Err(cause) => cause,
            };
            refused += usize::from(cause.leader().is_none());
            let pause = self.advance(&cause, random());
            let is_late = cause.leader().is_some() && Instant::now() + pause >= deadline;
            if !cause.is_transient() || refused >= self.known.len() || is_late {
                return Err(cause);
            }
            std::thread::sleep(pause);
        }
    }
}

#[cfg(test)]
mod tests {
    use seriatim_wire::{ErrorCode, ErrorReply};

    use super::*;

    fn led_by(leader: &str) -> Cause {
        Cause::Server(ErrorReply::new(ErrorCode::NotLeader, leader).into())
    }

    #[test]
    fn failures_rotate_servers_and_pause_after_each_round() {
        let mut route = Route::new("a:1,b:1,c:1".into());
        let ways: Vec<_> = (0..6)
            .map(|_| {
                let pause = route.advance(&Cause::Closed, u64::MAX);
                (route.current().to_string(), pause.as_millis())
            })
            .collect();
        assert_eq!(
            ways,
            [("b", 0), ("c", 0), ("a", 50), ("b", 0), ("c", 0), ("a", 50)].map(|(a, p)| (format!("{a}:1"), p))
        );
        route.advance(&Cause::Closed, 0);
        route.answered();
        assert_eq!((route.current(), route.addresses().to_string()), (&"b:1".into(), "b:1,c:1,a:1".to_owned()));
    }

    #[test]
    fn pauses_without_leader_grow_to_half_a_second() {
        let mut route = Route::new("a:1,b:1".into());
        let pauses: Vec<_> = (0..60).map(|_| route.advance(&led_by(""), u64::MAX).as_millis()).collect();
        assert_eq!(pauses.chunks(10).map(|alike| alike[9]).collect::<Vec<_>>(), [50, 100, 200, 400, 500, 500]);
    }

    #[test]
    fn redirect_is_followed_at_once_and_kept_after_reply() {
        let mut route = Route::new("a:1,b:1".into());
        assert_eq!(route.advance(&led_by("c:1"), 0), Duration::ZERO);
        assert_eq!(*route.current(), "c:1".into());
        // The redirect fails, so the rotation continues.
        route.advance(&Cause::Closed, 0);
        assert_eq!((route.current(), route.count()), (&"b:1".into(), 2));
        for n in 0..2 * LEARNED_MAX {
            route.advance(&led_by(&format!("x{n}:1")), 0);
            route.answered();
        }
        assert_eq!((route.current(), route.count()), (&"x15:1".into(), 2 + LEARNED_MAX));
        assert!(route.addresses().to_string().ends_with("a:1,b:1,x8:1,x9:1,x10:1,x11:1,x12:1,x13:1,x14:1"));
    }

    #[test]
    fn redirect_loop_is_paced() {
        let mut route = Route::new("a:1,b:1".into());
        let pauses: Vec<_> =
            ["b:1", "a:1", "b:1", "a:1"].map(|to| route.advance(&led_by(to), u64::MAX).as_millis()).into();
        assert_eq!(pauses, [0, 0, 50, 50]);
        // An invalid redirect is ignored.
        route.advance(&led_by("nonsense"), 0);
        assert_eq!(*route.current(), "b:1".into());
    }
}
