//! Incoming connections from other members. After the handshake they are only read.

use std::io;
use std::time::{Duration, Instant};

use seriatim_wire::FrameBuffer;

use super::channel::Channel;
use super::fault::{PeerFault, PeerRefusal};
use super::frame::{self, BrokenFrame, Frame, Kind};
use super::handshake::{self, HELLO_BYTES, Hello, MemberId, MemberIdentity, PROOF_BYTES, PeerSecret};
use super::outbox::MESSAGE_BYTES_MAX;

/// Time limit of the handshake: 5 s.
const HELLO_MAX: Duration = Duration::from_secs(5);
/// Maximum bytes read from one member per turn: 1 MiB.
const RECEIVED_AT_ONCE: usize = 1 << 20;

/// A connection in its handshake. Only a hello and a proof are read from it.
pub(super) struct Unauthenticated {
    pub channel: Channel,
    until: Instant,
    /// Its hello, and the transcript of hello and challenge that its proof must cover.
    hello: Option<(Hello, Vec<u8>)>,
}

impl Unauthenticated {
    pub fn new(channel: Channel, now: Instant) -> Unauthenticated {
        Unauthenticated { channel, until: now + HELLO_MAX, hello: None }
    }

    pub fn is_late(&self, now: Instant) -> bool {
        self.until <= now
    }

    /// Advances the handshake. Returns the member's ID once it is authenticated.
    pub fn authenticate(
        &mut self,
        here: Option<MemberIdentity>,
        secret: Option<&PeerSecret>,
        has_capacity: impl FnOnce(MemberId) -> bool,
    ) -> Result<Option<MemberId>, PeerFault> {
        if !std::mem::take(&mut self.channel.is_ready) {
            return Ok(None);
        }
        self.channel.flush()?;
        if self.hello.is_none() {
            let Some(mut transcript) = self.channel.read_handshake(HELLO_BYTES)? else { return Ok(None) };
            let hello = Hello::decode(&transcript);
            if hello != Err(PeerFault::Foreign) {
                // Sent on a version mismatch too, because it lists the supported versions.
                let challenge = handshake::challenge();
                self.channel.out.extend_from_slice(&challenge);
                self.channel.flush()?;
                transcript.extend_from_slice(&challenge);
            }
            self.hello = Some((hello?, transcript));
        }
        let Some((hello, transcript)) = &self.hello else { return Ok(None) };
        let Some(proof) = self.channel.read_handshake(PROOF_BYTES)? else { return Ok(None) };
        let Hello { from: MemberIdentity { sequencer_id, member }, to } = *hello;
        let decoded = secret.and_then(PeerSecret::decoded);
        let secret = decoded.filter(|decoded| handshake::is_proof(Some(decoded), transcript, &proof)).or(secret);
        let refusal = match here {
            _ if !handshake::is_proof(secret, transcript, &proof) => Some(PeerRefusal::Secret),
            None => Some(PeerRefusal::Unready),
            Some(here) if sequencer_id != here.sequencer_id => Some(PeerRefusal::Store),
            Some(here) if to != here.member || member == here.member || member == 0 => Some(PeerRefusal::Member),
            Some(_) if !has_capacity(member) => Some(PeerRefusal::Crowded),
            Some(_) => None,
        };
        self.channel.out.extend_from_slice(&handshake::verdict(secret, transcript, refusal));
        self.channel.flush()?;
        refusal.map_or(Ok(Some(member)), |refusal| Err(PeerFault::Refused(refusal)))
    }
}

/// An authenticated incoming connection.
pub(super) struct Incoming {
    pub member: MemberId,
    pub channel: Channel,
    input: FrameBuffer,
    /// The received pieces of a long message. No length is announced, so memory grows only with the data received.
    long: Vec<u8>,
}

/// Why an incoming connection was closed.
#[derive(Debug, thiserror::Error)]
pub(super) enum IncomingFault {
    #[error(transparent)]
    Socket(#[from] io::Error),
    #[error(transparent)]
    Frame(#[from] BrokenFrame),
    #[error("a message of more than {MESSAGE_BYTES_MAX} bytes")]
    TooLong,
}

impl Incoming {
    pub fn new(member: MemberId, mut channel: Channel) -> Incoming {
        // Data that arrived with the proof raises no further event.
        channel.is_ready = true;
        Incoming { member, channel, input: FrameBuffer::new(0), long: Vec::new() }
    }

    /// Passes received messages to `each`. At the per-turn limit it stops and leaves the channel ready.
    pub fn read(&mut self, each: &mut dyn FnMut(MemberId, Vec<u8>)) -> Result<(), IncomingFault> {
        let mut total = 0;
        while self.channel.is_ready && total < RECEIVED_AT_ONCE {
            match self.input.read_from(&mut self.channel) {
                Ok(0) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                Ok(count) => total += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.channel.is_ready = false,
                Err(error) => return Err(error.into()),
            }
            while let Some(frame) = frame::first(self.input.bytes())? {
                let (Frame { kind, payload }, taken) = (frame, frame.len());
                match kind {
                    Kind::Whole => each(self.member, payload.to_vec()),
                    _ if self.long.len() + payload.len() > MESSAGE_BYTES_MAX => return Err(IncomingFault::TooLong),
                    Kind::Piece => self.long.extend_from_slice(payload),
                    Kind::Last => {
                        self.long.extend_from_slice(payload);
                        each(self.member, std::mem::take(&mut self.long));
                    }
                }
                self.input.consume(taken);
            }
        }
        Ok(())
    }
}
