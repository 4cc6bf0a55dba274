//! The outgoing connection to a member. It reconnects with backoff, and after the handshake it is only written to.

use std::io::{self, Read};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Registry, Token};

use super::channel::Channel;
use super::fault::{PeerFault, PeerRefusal};
use super::handshake::{self, CHALLENGE_BYTES, Hello, MemberId, MemberIdentity, PeerSecret, VERDICT_BYTES};
use super::options::PeerOptions;
use super::outbox::Outbox;

/// Initial reconnect delay: 20 ms. It doubles with each failure.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Maximum reconnect delay: 500 ms. A connection that lasted longer resets the backoff.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// Time limit for connect and handshake: 2 s. After that a new attempt is quicker than a TCP retransmission.
const DIAL_MAX: Duration = Duration::from_secs(2);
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
    /// Connection attempts so far, to rotate through the addresses of a host name.
    attempts: usize,
    /// Whether to prove the decoded form of the secret. Changes whenever the secret is refused.
    proves_decoded: bool,
    /// Why there is no connection, once that is known.
    pub fault: Option<PeerFault>,
    /// The newest version that the member supported when it was last connected; 0 before that.
    pub version: u16,
}

enum State {
    /// Waiting to reconnect at this time.
    Backoff(Instant),
    /// Its name is being looked up.
    Resolving,
    Dialled {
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
    version: u16,
}

impl Outgoing {
    pub fn new(member: MemberId, address: &str) -> Outgoing {
        Outgoing {
            member,
            address: address.to_owned(),
            state: State::Backoff(Instant::now()),
            outbox: Outbox::default(),
            pause: PAUSE_MIN,
            attempts: 0,
            proves_decoded: false,
            fault: None,
            version: 0,
        }
    }

    pub fn is_due(&self, now: Instant) -> bool {
        matches!(self.state, State::Backoff(until) if until <= now)
    }

    pub fn is_resolving(&self) -> bool {
        matches!(self.state, State::Resolving)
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

    /// Its name is being looked up; [`Outgoing::dial`] follows.
    pub fn resolve(&mut self) {
        self.state = State::Resolving;
    }

    /// Connects to the next of the member's addresses.
    pub fn dial(
        &mut self,
        addresses: &[SocketAddr],
        from: MemberIdentity,
        options: &PeerOptions,
        (token, registry): (Token, &Registry),
        now: Instant,
    ) {
        let Some(address) = addresses.get(self.attempts % addresses.len().max(1)) else {
            return self.fail(PeerFault::Unresolved, now);
        };
        self.attempts += 1;
        let wrap = |socket| options.dialled(socket, &self.address);
        match TcpStream::connect(*address).and_then(|socket| Channel::open(socket, token, registry, wrap)) {
            Ok(mut channel) => {
                let transcript = Hello { from, to: self.member }.encode();
                channel.out.extend_from_slice(&transcript);
                let pending = Some(PendingHandshake { transcript, has_proven: false, version: 0 });
                self.state = State::Dialled { channel, since: now, pending };
            }
            Err(error) => self.fail(error.into(), now),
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
        let State::Dialled { channel, since, pending } = &mut self.state else { return };
        let is_late = pending.is_some() && now.saturating_duration_since(*since) > DIAL_MAX;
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
                if let Some(pending) = pending.take() {
                    self.version = pending.version;
                    tracing::info!("connected to member {} at {}", self.member, self.address);
                    self.fault = None;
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

    /// Drops the connection and its queue, logs the fault if it has changed, and schedules a reconnect.
    fn fail(&mut self, fault: PeerFault, now: Instant) {
        if self.fault.as_ref() != Some(&fault) {
            tracing::warn!("no connection to member {} at {}: {fault}", self.member, self.address);
        }
        self.proves_decoded ^= fault == PeerFault::Refused(PeerRefusal::Secret);
        self.fault = Some(fault);
        if let State::Dialled { since, pending: None, .. } = &self.state
            && now.saturating_duration_since(*since) > PAUSE_MAX
        {
            self.pause = PAUSE_MIN;
        }
        self.outbox = Outbox::default();
        self.state = State::Backoff(now + self.pause);
        self.pause = (2 * self.pause).min(PAUSE_MAX);
    }
}

impl PendingHandshake {
    /// Returns true once the other member has accepted.
    fn advance(&mut self, channel: &mut Channel, secret: Option<&PeerSecret>) -> Result<bool, PeerFault> {
        channel.flush()?;
        if !self.has_proven {
            let Some(challenge) = channel.read_handshake(CHALLENGE_BYTES)? else { return Ok(false) };
            self.version = handshake::check_challenge(&challenge)?;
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
