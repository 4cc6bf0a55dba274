//! Mutual authentication of two members, by challenge and response.
//!
//! ```text
//! caller                                                             called
//!   │ hello:     "SRTP", versions, sequencer ID, from, to, 32 random bytes ▶│
//!   │◀ challenge: "SRTC", versions, 32 random bytes                         │
//!   │ proof:     HMAC-SHA256(secret, "caller", hello, challenge)           ▶│
//!   │◀ verdict:   0, HMAC-SHA256(secret, "called", hello, challenge)        │
//!   │             or a code that says why not, and 32 zeros                 │
//! ```
//!
//! Numbers are little-endian. Hello and challenge have the same layout in all versions. A member without a secret uses
//! an empty key. The accepting member reveals neither its proof nor its identity before the caller is authenticated.
//! The secret is never sent, but an eavesdropper can test guesses against a proof, so it must be random.

use std::fmt;
use std::sync::Arc;

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

use seriatim_engine::driver::random;

use super::fault::{PeerFault, PeerRefusal};

const CALLS: [u8; 4] = *b"SRTP";
const ANSWERS: [u8; 4] = *b"SRTC";
/// The range of protocol versions that this member speaks. A version also stands for the kinds of records that a member can replay.
pub(super) const VERSION_OLDEST: u16 = 4;
const VERSION_NEWEST: u16 = 4;
const RANDOM_BYTES: usize = 32;

/// Size of a hello. No more is read from a new connection before the challenge is sent.
pub(super) const HELLO_BYTES: usize = 4 + 4 + 16 + 8 + 8 + RANDOM_BYTES;
pub(super) const CHALLENGE_BYTES: usize = 4 + 4 + RANDOM_BYTES;
pub(super) const PROOF_BYTES: usize = 32;
pub(super) const VERDICT_BYTES: usize = 1 + PROOF_BYTES;

/// The shared secret that authenticates cluster members to each other.
#[derive(Clone)]
pub struct PeerSecret {
    key: Arc<[u8]>,
    /// The same secret without byte-order mark, UTF-16 and CRLF, if that differs. Another member's file may have another
    /// encoding, so both forms are accepted and tried.
    decoded: Option<Arc<PeerSecret>>,
}

impl PeerSecret {
    /// Minimum length, against brute-force search: 16 bytes.
    pub const BYTES_MIN: usize = 16;

    /// Creates a secret from the content of a file, trimming white space. Returns `None` if it is too short.
    pub fn new(text: &[u8]) -> Option<PeerSecret> {
        let exact =
            |key: &[u8]| (key.len() >= PeerSecret::BYTES_MIN).then(|| PeerSecret { key: key.into(), decoded: None });
        let mut secret = exact(text.trim_ascii())?;
        let decoded = seriatim_files::text::decode(text).ok().map(|text| exact(text.as_bytes().trim_ascii()));
        if matches!(decoded, Some(None)) {
            tracing::warn!("the cluster secret reaches 16 bytes only through its encoding: choose a longer one");
        }
        let decoded = decoded.flatten();
        secret.decoded = decoded.filter(|decoded| decoded.key != secret.key).map(Arc::new);
        Some(secret)
    }

    /// A token with which members can use each other's ports for clients. It reveals nothing about the secret. Not a
    /// stable API.
    #[doc(hidden)]
    pub fn member_token(&self) -> String {
        // Members whose files have different encodings must arrive at the same token.
        let plain = self.decoded().unwrap_or(self);
        let token = sum(Some(plain), b"client", &[]).finalize().into_bytes();
        token.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    pub(super) fn decoded(&self) -> Option<&PeerSecret> {
        self.decoded.as_deref()
    }
}

/// Never prints the secret.
impl fmt::Debug for PeerSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerSecret(…)")
    }
}

/// ID of a cluster member, chosen at random when its data directory was created. Never 0.
pub type MemberId = u64;

/// A member's sequencer ID and member ID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct MemberIdentity {
    pub sequencer_id: u128,
    pub member: MemberId,
}

/// The caller's first message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Hello {
    pub from: MemberIdentity,
    pub to: MemberId,
}

impl Hello {
    pub fn encode(&self) -> Vec<u8> {
        let Hello { from: MemberIdentity { sequencer_id, member }, to } = *self;
        let mut out = opening(CALLS);
        out.extend_from_slice(&sequencer_id.to_le_bytes());
        out.extend_from_slice(&member.to_le_bytes());
        out.extend_from_slice(&to.to_le_bytes());
        out.extend_from_slice(&random::<RANDOM_BYTES>());
        out
    }

    /// Reads [`HELLO_BYTES`].
    pub fn decode(mut bytes: &[u8]) -> Result<Hello, PeerFault> {
        check_opening(&mut bytes, CALLS)?;
        let sequencer_id = u128::from_le_bytes(take(&mut bytes));
        let member = u64::from_le_bytes(take(&mut bytes));
        Ok(Hello { from: MemberIdentity { sequencer_id, member }, to: u64::from_le_bytes(take(&mut bytes)) })
    }
}

pub(super) fn challenge() -> Vec<u8> {
    let mut out = opening(ANSWERS);
    out.extend_from_slice(&random::<RANDOM_BYTES>());
    out
}

/// Validates a challenge of [`CHALLENGE_BYTES`].
pub(super) fn check_challenge(mut bytes: &[u8]) -> Result<(), PeerFault> {
    check_opening(&mut bytes, ANSWERS)
}

/// The caller's proof that it knows the secret; `transcript` is its hello and the challenge.
pub(super) fn proof(secret: Option<&PeerSecret>, transcript: &[u8]) -> [u8; PROOF_BYTES] {
    sum(secret, b"caller", transcript).finalize().into_bytes().into()
}

pub(super) fn is_proof(secret: Option<&PeerSecret>, transcript: &[u8], proof: &[u8]) -> bool {
    sum(secret, b"caller", transcript).verify_slice(proof).is_ok()
}

pub(super) fn verdict(
    secret: Option<&PeerSecret>,
    transcript: &[u8],
    refusal: Option<PeerRefusal>,
) -> [u8; VERDICT_BYTES] {
    let mut verdict = [0; VERDICT_BYTES];
    match refusal {
        Some(refusal) => verdict[0] = refusal.code(),
        None => verdict[1..].copy_from_slice(&sum(secret, b"called", transcript).finalize().into_bytes()),
    }
    verdict
}

/// Verifies the accepting member's verdict.
pub(super) fn check_verdict(secret: Option<&PeerSecret>, transcript: &[u8], verdict: &[u8]) -> Result<(), PeerFault> {
    if verdict[0] == 0 {
        return sum(secret, b"called", transcript).verify_slice(&verdict[1..]).map_err(|_| PeerFault::Foreign);
    }
    let refusal = PeerRefusal::ALL.into_iter().find(|refusal| refusal.code() == verdict[0]);
    Err(refusal.map_or(PeerFault::Foreign, PeerFault::Refused))
}

fn sum(secret: Option<&PeerSecret>, side: &[u8; 6], transcript: &[u8]) -> Hmac<Sha256> {
    let key = secret.map_or(&[][..], |secret| &secret.key);
    let mut sum = Hmac::<Sha256>::new_from_slice(key).expect("a key of any length will do");
    sum.update(side);
    sum.update(transcript);
    sum
}

fn opening(magic: [u8; 4]) -> Vec<u8> {
    let mut out = magic.to_vec();
    [VERSION_OLDEST, VERSION_NEWEST].into_iter().for_each(|version| out.extend_from_slice(&version.to_le_bytes()));
    out
}

fn check_opening(bytes: &mut &[u8], magic: [u8; 4]) -> Result<(), PeerFault> {
    if take(bytes) != magic {
        return Err(PeerFault::Foreign);
    }
    let [first, last] = [u16::from_le_bytes(take(bytes)), u16::from_le_bytes(take(bytes))];
    if first > VERSION_NEWEST || last < VERSION_OLDEST {
        return Err(PeerFault::Version { first, last });
    }
    Ok(())
}

fn take<const COUNT: usize>(bytes: &mut &[u8]) -> [u8; COUNT] {
    let (taken, rest) = bytes.split_first_chunk().expect("the whole handshake message was read");
    *bytes = rest;
    *taken
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handshake_messages_round_trip_and_check_versions() {
        let hello = Hello { from: MemberIdentity { sequencer_id: 7 << 100, member: 1 }, to: 2 };
        let bytes = hello.encode();
        assert_eq!((bytes.len(), Hello::decode(&bytes)), (HELLO_BYTES, Ok(hello)));
        let challenge = challenge();
        assert_eq!((challenge.len(), check_challenge(&challenge)), (CHALLENGE_BYTES, Ok(())));
        let of = |first, last| [&ANSWERS[..], &[first, 0, last, 0]].concat();
        assert_eq!([of(1, 4), of(4, 9)].map(|overlapping| check_challenge(&overlapping)), [Ok(()), Ok(())]);
        assert_eq!(check_challenge(&bytes), Err(PeerFault::Foreign), "a socket that has reached itself");
        assert_eq!(check_challenge(&of(5, 9)), Err(PeerFault::Version { first: 5, last: 9 }));
        assert_eq!(check_challenge(&of(1, 3)), Err(PeerFault::Version { first: 1, last: 3 }));
    }

    #[test]
    fn proofs_need_the_secret_and_cannot_be_reflected() {
        let secret = PeerSecret::new(b"a secret of this cluster\n");
        let other = PeerSecret::new(b"a secret of another cluster");
        let (transcript, heard) = (b"hello and challenge", b"hello and another one");
        let proof = proof(secret.as_ref(), transcript);
        assert!(is_proof(secret.as_ref(), transcript, &proof));
        assert!(!is_proof(secret.as_ref(), heard, &proof));
        assert!(!is_proof(other.as_ref(), transcript, &proof) && !is_proof(None, transcript, &proof));
        let yes = verdict(secret.as_ref(), transcript, None);
        assert_eq!(check_verdict(secret.as_ref(), transcript, &yes), Ok(()));
        assert_eq!(check_verdict(other.as_ref(), transcript, &yes), Err(PeerFault::Foreign));
        let repeated = [&[0][..], &proof].concat();
        assert_eq!(check_verdict(secret.as_ref(), transcript, &repeated), Err(PeerFault::Foreign));
        for refusal in PeerRefusal::ALL {
            let no = verdict(secret.as_ref(), transcript, Some(refusal));
            assert_eq!(check_verdict(None, transcript, &no), Err(PeerFault::Refused(refusal)));
        }
        assert!(PeerSecret::new(b" too short     ").is_none());
        assert_eq!(format!("{secret:?}"), "Some(PeerSecret(…))");
    }
}
