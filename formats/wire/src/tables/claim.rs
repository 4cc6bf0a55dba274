//! The claim of an idempotency key, with the fingerprint that tells a repeated request from another one.

use seriatim_types::ChangeId;

use crate::bytes::{Reader, put_blob, put_u64};
use crate::error::DecodeError;

/// The longest idempotency key.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;
/// The longest result that is kept with an idempotency key.
pub const RESULT_BYTES_MAX: usize = 64 << 10;

pub(super) const CLAIM: u8 = 8;
pub(super) const CLAIM_WITH_FINGERPRINT: u8 = 15;

/// The claim of an idempotency key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Claim<'a> {
    /// The idempotency key.
    pub key: &'a [u8],
    /// The request that the key is claimed for. A claim without a fingerprint repeats any request.
    pub fingerprint: Option<Fingerprint>,
    /// The bytes that a later claim of the key gets in its failure.
    pub result: &'a [u8],
}

/// What a client knows about the request that an idempotency key stands for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fingerprint {
    /// A function of the program, which has not described its request.
    AnyRun,
    /// A function of the program, with the hash of the program's description of the request.
    Run(u64),
    /// A single write, with the hash of its encoding.
    Write(u64),
}

impl Fingerprint {
    /// The fingerprint of a function whose request the program describes with these bytes.
    pub fn of_run(request: &[u8]) -> Fingerprint {
        Fingerprint::Run(ChangeId::of(request).0)
    }

    /// The fingerprint of a single write with this encoding. An enqueue is encoded without its job's ID.
    pub fn of_write(encoded: &[u8]) -> Fingerprint {
        Fingerprint::Write(ChangeId::of(encoded).0)
    }

    /// Whether both fingerprints can belong to the same request.
    pub fn matches(self, other: Fingerprint) -> bool {
        use Fingerprint::{AnyRun, Run};
        self == other || matches!((self, other), (AnyRun, Run(_)) | (Run(_), AnyRun))
    }

    /// Appends the fingerprint to a body.
    pub fn put(self, body: &mut Vec<u8>) {
        let (kind, hash) = match self {
            Fingerprint::AnyRun => (0, 0),
            Fingerprint::Run(hash) => (1, hash),
            Fingerprint::Write(hash) => (2, hash),
        };
        body.push(kind);
        put_u64(body, hash);
    }

    /// Decodes the bytes that [`Fingerprint::put`] has written.
    ///
    /// # Errors
    /// If they are anything else.
    pub fn decode(bytes: &[u8]) -> Result<Fingerprint, DecodeError> {
        let mut reader = Reader(bytes);
        let fingerprint = Fingerprint::take(&mut reader)?;
        reader.finish()?;
        Ok(fingerprint)
    }

    pub(super) fn take(reader: &mut Reader<'_>) -> Result<Fingerprint, DecodeError> {
        match (reader.u8()?, reader.u64()?) {
            (0, 0) => Ok(Fingerprint::AnyRun),
            (0, value) => Err(DecodeError::OutOfRange { what: "hash of a run without a fingerprint", value }),
            (1, hash) => Ok(Fingerprint::Run(hash)),
            (2, hash) => Ok(Fingerprint::Write(hash)),
            (code, _) => Err(DecodeError::UnknownNumber { what: "kind of request", code: code.into() }),
        }
    }
}

impl<'a> Claim<'a> {
    pub(super) fn take(code: u8, reader: &mut Reader<'a>) -> Result<Claim<'a>, DecodeError> {
        let key = reader.blob()?;
        let fingerprint = if code == CLAIM_WITH_FINGERPRINT { Some(Fingerprint::take(reader)?) } else { None };
        Ok(Claim { key, fingerprint, result: reader.blob()? })
    }

    /// Appends the action with its code.
    pub(super) fn put(&self, body: &mut Vec<u8>) {
        body.push(if self.fingerprint.is_some() { CLAIM_WITH_FINGERPRINT } else { CLAIM });
        put_blob(body, self.key);
        if let Some(fingerprint) = self.fingerprint {
            fingerprint.put(body);
        }
        put_blob(body, self.result);
    }
}
