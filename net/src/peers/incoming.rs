//! Those who call this member: strangers until they have said hello, and then only ever read from.

use std::io;
use std::time::{Duration, Instant};

use seriatim_wire::FrameBuffer;

use super::channel::Channel;
use super::fault::{PeerFault, PeerRefusal};
use super::frame::{self, BrokenFrame, Frame, Kind};
use super::handshake::{self, HELLO_BYTES, Hello, MemberId, PROOF_BYTES, PeerSecret, Place};
use super::outbox::MESSAGE_BYTES_MAX;

/// How long a hello may take: 5 s.
const HELLO_MAX: Duration = Duration::from_secs(5);
/// Bytes that are read of one member in one go: 1 MiB. Then it is somebody else's turn.
const RECEIVED_AT_ONCE: usize = 1 << 20;

/// Somebody who has not proven to be a member. No more than a hello and a proof is read of him.
pub(super) struct Stranger {
    pub channel: Channel,
    until: Instant,
    /// What he said of himself; and, with the challenge, what he has to prove.
    hello: Option<(Hello, Vec<u8>)>,
}

impl Stranger {
    pub fn new(channel: Channel, now: Instant) -> Stranger {
        Stranger { channel, until: now + HELLO_MAX, hello: None }
    }

    pub fn is_late(&self, now: Instant) -> bool {
        self.until <= now
    }

    /// The member that he has proven to be; `None` until he has said all.
    pub fn greet(
        &mut self,
        here: Option<Place>,
        secret: Option<&PeerSecret>,
        has_room: impl FnOnce(MemberId) -> bool,
    ) -> Result<Option<MemberId>, PeerFault> {
        if !std::mem::take(&mut self.channel.is_ready) {
            return Ok(None);
        }
        self.channel.flush()?;
        if self.hello.is_none() {
            let Some(mut said) = self.channel.words(HELLO_BYTES)? else { return Ok(None) };
            let hello = Hello::decode(&said);
            if hello != Err(PeerFault::Foreign) {
                // It names the versions that are spoken here.
                let challenge = handshake::challenge();
                self.channel.out.extend_from_slice(&challenge);
                self.channel.flush()?;
                said.extend_from_slice(&challenge);
            }
            self.hello = Some((hello?, said));
        }
        let Some((hello, said)) = &self.hello else { return Ok(None) };
        let Some(proof) = self.channel.words(PROOF_BYTES)? else { return Ok(None) };
        let Hello { from: Place { store, member }, to } = *hello;
        let decoded = secret.and_then(PeerSecret::decoded);
        let secret = decoded.filter(|decoded| handshake::is_proof(Some(decoded), said, &proof)).or(secret);
        let refusal = match here {
            _ if !handshake::is_proof(secret, said, &proof) => Some(PeerRefusal::Secret),
            None => Some(PeerRefusal::Unready),
            Some(here) if store != here.store => Some(PeerRefusal::Store),
            Some(here) if to != here.member || member == here.member || member == 0 => Some(PeerRefusal::Member),
            Some(_) if !has_room(member) => Some(PeerRefusal::Crowded),
            Some(_) => None,
        };
        self.channel.out.extend_from_slice(&handshake::verdict(secret, said, refusal));
        self.channel.flush()?;
        refusal.map_or(Ok(Some(member)), |refusal| Err(PeerFault::Refused(refusal)))
    }
}

/// A member that calls.
pub(super) struct Caller {
    pub member: MemberId,
    pub channel: Channel,
    input: FrameBuffer,
    /// What has come of a long message. Its length is not announced, so memory is taken for what is there.
    long: Vec<u8>,
}

/// Why a caller is not listened to any longer.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallerFault {
    #[error(transparent)]
    Socket(#[from] io::Error),
    #[error(transparent)]
    Frame(#[from] BrokenFrame),
    #[error("a message of more than {MESSAGE_BYTES_MAX} bytes")]
    Endless,
}

impl Caller {
    pub fn new(member: MemberId, mut channel: Channel) -> Caller {
        // What came behind the proof has had its event.
        channel.is_ready = true;
        Caller { member, channel, input: FrameBuffer::new(0), long: Vec::new() }
    }

    /// Hands out the messages that have come, up to its share: then it stays ready.
    pub fn read(&mut self, each: &mut dyn FnMut(MemberId, Vec<u8>)) -> Result<(), CallerFault> {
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
                    _ if self.long.len() + payload.len() > MESSAGE_BYTES_MAX => return Err(CallerFault::Endless),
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
