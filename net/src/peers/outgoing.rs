//! The way to another member: dialled again and again, and only ever written to.

use std::io::{self, Read};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Registry, Token};

use super::channel::Channel;
use super::fault::{PeerFault, PeerRefusal};
use super::handshake::{self, CHALLENGE_BYTES, Hello, MemberId, PeerSecret, Place, VERDICT_BYTES};
use super::options::PeerOptions;
use super::outbox::Outbox;

/// How long it rests before it dials again: at first 20 ms, then twice as long each time,
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// up to 500 ms. A connection that held longer than that begins anew.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// What dialling and hello may take: 2 s. A packet that is lost meanwhile is sent again sooner by a new call.
const DIAL_MAX: Duration = Duration::from_secs(2);
/// Bytes that are written in a turn: 1 MiB. Then it is somebody else's.
const SENT_AT_ONCE: usize = 1 << 20;

/// See the head of this file.
pub(super) struct Link {
    pub member: MemberId,
    /// `host:port`.
    pub address: String,
    state: State,
    outbox: Outbox,
    pause: Duration,
    /// Calls so far: a name with several addresses is tried at each in turn.
    calls: usize,
    /// Whether to prove the decoded form of the secret. Changes whenever the secret is refused.
    proves_decoded: bool,
    /// Why there is no connection, once that is known.
    pub fault: Option<PeerFault>,
    /// The newest version that the member spoke when it was last connected; 0 before that.
    pub version: u16,
}

enum State {
    /// To be dialled then.
    Resting(Instant),
    /// Its name is being looked up.
    Resolving,
    Dialled {
        channel: Channel,
        since: Instant,
        /// Until the other one has said yes.
        greeting: Option<Greeting>,
    },
}

struct Greeting {
    /// Hello and challenge, which both sides prove.
    said: Vec<u8>,
    has_proven: bool,
    version: u16,
}

impl Link {
    pub fn new(member: MemberId, address: &str) -> Link {
        Link {
            member,
            address: address.to_owned(),
            state: State::Resting(Instant::now()),
            outbox: Outbox::default(),
            pause: PAUSE_MIN,
            calls: 0,
            proves_decoded: false,
            fault: None,
            version: 0,
        }
    }

    pub fn is_due(&self, now: Instant) -> bool {
        matches!(self.state, State::Resting(until) if until <= now)
    }

    pub fn is_resolving(&self) -> bool {
        matches!(self.state, State::Resolving)
    }

    pub fn is_connected(&self) -> bool {
        matches!(self.state, State::Dialled { greeting: None, .. })
    }

    pub fn channel(&mut self) -> Option<&mut Channel> {
        match &mut self.state {
            State::Dialled { channel, .. } => Some(channel),
            _ => None,
        }
    }

    /// Its name is being looked up; [`Link::dial`] follows.
    pub fn resolve(&mut self) {
        self.state = State::Resolving;
    }

    /// Calls the member at one of its addresses.
    pub fn dial(
        &mut self,
        addresses: &[SocketAddr],
        from: Place,
        options: &PeerOptions,
        (token, registry): (Token, &Registry),
        now: Instant,
    ) {
        let Some(address) = addresses.get(self.calls % addresses.len().max(1)) else {
            return self.fail(PeerFault::Unresolved, now);
        };
        self.calls += 1;
        let wrap = |socket| options.dialled(socket, &self.address);
        match TcpStream::connect(*address).and_then(|socket| Channel::open(socket, token, registry, wrap)) {
            Ok(mut channel) => {
                let said = Hello { from, to: self.member }.encode();
                channel.out.extend_from_slice(&said);
                let greeting = Some(Greeting { said, has_proven: false, version: 0 });
                self.state = State::Dialled { channel, since: now, greeting };
            }
            Err(error) => self.fail(error.into(), now),
        }
    }

    /// Sends a message as far as the socket takes it; false if it is lost for certain.
    pub fn send(&mut self, message: Vec<u8>) -> bool {
        let is_taken = self.is_connected() && self.outbox.put(message);
        // One round: an image that is on its way may have its turn later.
        if is_taken && let Err(error) = self.flush(1) {
            // It may have left all the same.
            self.fail(error.into(), Instant::now());
        }
        is_taken
    }

    /// Does what its socket is ready for.
    pub fn tend(&mut self, secret: Option<&PeerSecret>, now: Instant) {
        let State::Dialled { channel, since, greeting } = &mut self.state else { return };
        let is_late = greeting.is_some() && now.saturating_duration_since(*since) > DIAL_MAX;
        if !std::mem::take(&mut channel.is_ready) && !is_late {
            return;
        }
        let secret = secret.and_then(PeerSecret::decoded).filter(|_| self.proves_decoded).or(secret);
        let tended = match greeting {
            Some(greeting) => greeting.advance(channel, secret),
            None => hear_nothing(channel).map(|()| true),
        };
        match tended {
            Ok(true) => {
                if let Some(greeting) = greeting.take() {
                    self.version = greeting.version;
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

    /// Writes until the socket is full, nothing is left, or so many bytes have gone: then it stays ready.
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

    /// Lets go of the connection and all that waited for it, says why if that is new, and rests.
    fn fail(&mut self, fault: PeerFault, now: Instant) {
        if self.fault.as_ref() != Some(&fault) {
            tracing::warn!("no connection to member {} at {}: {fault}", self.member, self.address);
        }
        self.proves_decoded ^= fault == PeerFault::Refused(PeerRefusal::Secret);
        self.fault = Some(fault);
        if let State::Dialled { since, greeting: None, .. } = &self.state
            && now.saturating_duration_since(*since) > PAUSE_MAX
        {
            self.pause = PAUSE_MIN;
        }
        self.outbox = Outbox::default();
        self.state = State::Resting(now + self.pause);
        self.pause = (2 * self.pause).min(PAUSE_MAX);
    }
}

impl Greeting {
    /// True once the other one has said yes.
    fn advance(&mut self, channel: &mut Channel, secret: Option<&PeerSecret>) -> Result<bool, PeerFault> {
        channel.flush()?;
        if !self.has_proven {
            let Some(challenge) = channel.words(CHALLENGE_BYTES)? else { return Ok(false) };
            self.version = handshake::check_challenge(&challenge)?;
            self.said.extend_from_slice(&challenge);
            channel.out.extend_from_slice(&handshake::proof(secret, &self.said));
            channel.flush()?;
            self.has_proven = true;
        }
        let Some(verdict) = channel.words(VERDICT_BYTES)? else { return Ok(false) };
        handshake::hear_verdict(secret, &self.said, &verdict)?;
        Ok(true)
    }
}

/// The called one says nothing more; but its end has to be heard.
fn hear_nothing(channel: &mut Channel) -> Result<(), PeerFault> {
    match channel.read(&mut [0]) {
        Ok(0) => Err(PeerFault::Broken(io::ErrorKind::UnexpectedEof)),
        Ok(_) => Err(PeerFault::Foreign),
        Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
