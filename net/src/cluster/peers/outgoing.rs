//! The outgoing connection to a member. It reconnects in rounds over the member's socket addresses, and after the handshake it is
//! only written to.

use std::io::{self, Read};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Registry, Token};
use seriatim_finding::{Candidate, Candidates};

use super::channel::Channel;
use super::fault::{PeerFault, PeerRefusal};
use super::handshake::{self, CHALLENGE_BYTES, Hello, MemberId, MemberIdentity, PeerSecret, VERDICT_BYTES};
use super::options::PeerOptions;
use super::outbox::Outbox;

/// Initial reconnect delay: 20 ms. It doubles with each round.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Maximum reconnect delay: 500 ms. A connection that lasted longer resets the backoff.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Time limit for connect and handshake: 2 s. After that a new attempt is quicker than a TCP retransmission.
const DIAL_MAX: Duration = Duration::from_secs(2);
/// The same for one of several addresses, until a turn has run out: 1 s.
const SHORT_DIAL_MAX: Duration = Duration::from_secs(1);
/// Maximum bytes written to one member per turn: 1 MiB.
const SENT_AT_ONCE: usize = 1 << 20;

/// Connection state and send queue for one member.
pub(super) struct Outgoing {
    pub member: MemberId,
    /// `host:port`.
    pub address: String,
    state: State,
    outbox: Outbox,
    pause: Duration,
    candidates: Candidates<(), PeerFault>,
    /// The socket address of the last connection, which goes first.
    preferred: Option<SocketAddr>,
    /// A turn ran out in the last round.
    is_slow: bool,
    /// The last log message about a failed round.
    logged: String,
    created: Instant,
    /// Whether to prove the decoded form of the secret. Changes after each round in which the secret is refused.
    proves_decoded: bool,
    /// Why there is no connection, once that is known.
    pub fault: Option<PeerFault>,
}

enum State {
    /// Waiting to reconnect at this time.
    Backoff(Instant),
    /// Between two turns of a round, or waiting for the first lookup.
    Searching,
    Dialled {
        socket: SocketAddr,
        channel: Channel,
        since: Instant,
        /// `None` once the handshake has succeeded.
        pending: Option<PendingHandshake>,
    },
}

struct PendingHandshake {
    /// Hello and challenge, which both proofs cover.
    transcript: Vec<u8>,
    has_proven: bool,
}

impl Outgoing {
    pub fn new(member: MemberId, address: &str) -> Outgoing {
        let mut candidates = Candidates::default();
        candidates.add((), Some(address));
        Outgoing {
            member,
            address: address.to_owned(),
            state: State::Backoff(Instant::now()),
            outbox: Outbox::default(),
            pause: PAUSE_MIN,
            candidates,
            preferred: None,
            is_slow: false,
            logged: String::new(),
            created: Instant::now(),
            proves_decoded: false,
            fault: None,
        }
    }

    pub fn is_connected(&self) -> bool {
        matches!(self.state, State::Dialled { pending: None, .. })
    }

    pub fn channel(&mut self) -> Option<&mut Channel> {
        match &mut self.state {
            State::Dialled { channel, .. } => Some(channel),
            _ => None,
        }
    }

    /// Connects to the next of the member's socket addresses, if one is due.
    pub fn dial(
        &mut self,
        from: MemberIdentity,
        options: &PeerOptions,
        (token, registry): (Token, &Registry),
        now: Instant,
    ) {
        if matches!(self.state, State::Backoff(until) if until <= now) {
            self.candidates.start_round();
            self.state = State::Searching;
        }
        while matches!(self.state, State::Searching) {
            let next = self.candidates.next(|candidate| (candidate.socket == self.preferred).into());
            let Some(socket) = next.and_then(|candidate| candidate.socket) else { return self.end_round(now) };
            let wrap = |stream| options.dialled(stream, &self.address);
            match TcpStream::connect(socket).and_then(|stream| Channel::open(stream, token, registry, wrap)) {
                Ok(mut channel) => {
                    let transcript = Hello { from, to: self.member }.encode();
                    channel.out.extend_from_slice(&transcript);
                    let pending = Some(PendingHandshake { transcript, has_proven: false });
                    self.state = State::Dialled { socket, channel, since: now, pending };
                }
                Err(error) => self.end_turn(socket, error.into()),
            }
        }
    }

    /// Queues a message and starts writing. Returns false if the message is certainly lost.
    pub fn send(&mut self, message: Vec<u8>) -> bool {
        let is_taken = self.is_connected() && self.outbox.put(message);
        // One write only: the rest of an image in transit can wait for the next turn.
        if is_taken && let Err(error) = self.flush(1) {
            // The message may have been sent in spite of the error.
            self.fail(error.into(), Instant::now());
        }
        is_taken
    }

    /// Advances the handshake or writes queued messages, if the socket is ready.
    pub fn drive(&mut self, secret: Option<&PeerSecret>, now: Instant) {
        let State::Dialled { socket, channel, since, pending } = &mut self.state else { return };
        let limit = if self.candidates.are_several() && !self.is_slow { SHORT_DIAL_MAX } else { DIAL_MAX };
        let is_late = pending.is_some() && now.saturating_duration_since(*since) > limit;
        if !std::mem::take(&mut channel.is_ready) && !is_late {
            return;
        }
        let secret = secret.and_then(PeerSecret::decoded).filter(|_| self.proves_decoded).or(secret);
        let result = match pending {
            Some(pending) => pending.advance(channel, secret),
            None => check_open(channel).map(|()| true),
        };
        match result {
            Ok(true) => {
                if pending.take().is_some() {
                    tracing::info!("connected to member {} at {}", self.member, self.address);
                    (self.fault, self.preferred, self.is_slow) = (None, Some(*socket), false);
                    self.logged.clear();
                }
                if let Err(error) = self.flush(SENT_AT_ONCE) {
                    self.fail(error.into(), now);
                }
            }
            Ok(false) if is_late => self.fail(PeerFault::Broken(io::ErrorKind::TimedOut), now),
            Ok(false) => {}
            Err(fault) => self.fail(fault, now),
        }
    }

    /// Writes until the socket is full, the queue is empty or `share` bytes are written. In the last case the channel
    /// stays ready.
    fn flush(&mut self, share: usize) -> io::Result<()> {
        let State::Dialled { channel, .. } = &mut self.state else { return Ok(()) };
        let mut total = 0;
        while channel.flush()? {
            self.outbox.fill(&mut channel.out);
            if channel.out.is_empty() {
                break;
            }
            if total >= share {
                channel.is_ready = true;
                break;
            }
            total += channel.out.len();
        }
        Ok(())
    }

    /// Drops the socket and its queue. A round goes on after a failed turn; a new one follows a lost connection.
    fn fail(&mut self, fault: PeerFault, now: Instant) {
        let State::Dialled { socket, since, ref pending, .. } = self.state else { return };
        if pending.is_some() {
            return self.end_turn(socket, fault);
        }
        if now.saturating_duration_since(since) > PAUSE_MAX {
            self.pause = PAUSE_MIN;
        }
        self.outbox = Outbox::default();
        self.back_off(fault.to_string(), now);
        self.fault = Some(fault);
    }

    fn end_turn(&mut self, socket: SocketAddr, fault: PeerFault) {
        self.candidates.failed(Candidate { address: (), socket: Some(socket) }, fault.clone());
        (self.fault, self.state) = (Some(fault), State::Searching);
    }

    /// Ends the round, unless the first lookup is still running.
    fn end_round(&mut self, now: Instant) {
        let (mut lines, mut is_secret_refused) = (Vec::new(), false);
        self.is_slow = false;
        for (candidate, fault) in self.candidates.report() {
            let Some(fault) = fault else {
                if self.logged.is_empty() && now.saturating_duration_since(self.created) >= DIAL_MAX {
                    self.logged = "its name has no answer yet".to_owned();
                    tracing::warn!("no connection to member {} at {}: {}", self.member, self.address, self.logged);
                }
                return;
            };
            self.is_slow |= *fault == PeerFault::Broken(io::ErrorKind::TimedOut);
            is_secret_refused |= *fault == PeerFault::Refused(PeerRefusal::Secret);
            lines.push(match candidate.socket {
                None => self.fault.insert(PeerFault::Unresolved).to_string(),
                Some(socket) if socket.to_string() == self.address => fault.to_string(),
                Some(socket) => format!("{socket}: {fault}"),
            });
        }
        self.proves_decoded ^= is_secret_refused;
        // A name service may rotate its answer.
        lines.sort();
        self.back_off(lines.join("; "), now);
    }

    /// Logs the reason if it has changed, and schedules the next round after 50 to 100 % of the pause.
    fn back_off(&mut self, why: String, now: Instant) {
        if why != self.logged {
            tracing::warn!("no connection to member {} at {}: {why}", self.member, self.address);
            self.logged = why;
        }
        let [jitter] = seriatim_engine::driver::random();
        self.state = State::Backoff(now + self.pause - self.pause * u32::from(jitter) / 512);
        self.pause = (2 * self.pause).min(PAUSE_MAX);
    }
}

impl PendingHandshake {
    /// Returns true once the other member has accepted.
    fn advance(&mut self, channel: &mut Channel, secret: Option<&PeerSecret>) -> Result<bool, PeerFault> {
        channel.flush()?;
        if !self.has_proven {
            let Some(challenge) = channel.read_handshake(CHALLENGE_BYTES)? else { return Ok(false) };
            handshake::check_challenge(&challenge)?;
            self.transcript.extend_from_slice(&challenge);
            channel.out.extend_from_slice(&handshake::proof(secret, &self.transcript));
            channel.flush()?;
            self.has_proven = true;
        }
        let Some(verdict) = channel.read_handshake(VERDICT_BYTES)? else { return Ok(false) };
        handshake::check_verdict(secret, &self.transcript, &verdict)?;
        Ok(true)
    }
}

/// Detects a closed connection. The other member sends nothing after the handshake.
fn check_open(channel: &mut Channel) -> Result<(), PeerFault> {
    match channel.read(&mut [0]) {
        Ok(0) => Err(PeerFault::Broken(io::ErrorKind::UnexpectedEof)),
        Ok(_) => Err(PeerFault::Foreign),
        Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
