//! The identity file: the sequencer ID and format version of a directory.

use std::fmt;

use crate::field::{is_sealed, put_u16, put_u64, put_u128, seal, u16_at, u64_at, u128_at};

/// The version of every format in `FORMAT.md`.
pub const FORMAT_VERSION: u16 = 1;

/// The permanent identity of a sequencer, chosen at random when its directory is created. Every header includes it, so
/// files of another sequencer are always detected.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct SequencerId(pub u128);

impl fmt::Display for SequencerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for SequencerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sequencer:{self}")
    }
}

const MAGIC: [u8; 8] = *b"SERIATIM";
const BYTES: usize = 64;

/// The content of the identity file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Identity {
    pub store: SequencerId,
    /// Wall clock, informational.
    pub created_ms: u64,
}

/// The reason why a header is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Unreadable {
    /// Wrong magic number.
    NotOurs,
    /// Unknown format version.
    Version(u16),
    /// Wrong checksum, length or field value.
    Damaged,
}

impl Identity {
    pub(crate) fn encode(&self) -> [u8; BYTES] {
        let mut bytes = [0; BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        put_u16(&mut bytes, 8, FORMAT_VERSION);
        put_u128(&mut bytes, 16, self.store.0);
        put_u64(&mut bytes, 32, self.created_ms);
        seal(&mut bytes);
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Identity, Unreadable> {
        let header = bytes.first_chunk::<BYTES>().ok_or(Unreadable::NotOurs)?;
        check_header(header, MAGIC)?;
        if bytes.len() != BYTES {
            return Err(Unreadable::Damaged);
        }
        Ok(Identity { store: SequencerId(u128_at(header, 16)), created_ms: u64_at(header, 32) })
    }

    /// The identity for a damaged file with these bytes. An archive compares the time of creation, so that time is kept.
    pub(crate) fn replacing(damaged: &[u8], store: SequencerId) -> Identity {
        Identity { store, created_ms: damaged.first_chunk::<BYTES>().map_or(0, |header| u64_at(header, 32)) }
    }
}

/// Checks the fields common to all headers: magic, version and trailing checksum. Their positions are the same in all
/// versions, so damage is never mistaken for a newer version.
pub(crate) fn check_header(header: &[u8], magic: [u8; 8]) -> Result<(), Unreadable> {
    if header[..8] != magic {
        return Err(Unreadable::NotOurs);
    }
    if !is_sealed(header) {
        return Err(Unreadable::Damaged);
    }
    match u16_at(header, 8) {
        FORMAT_VERSION => Ok(()),
        other => Err(Unreadable::Version(other)),
    }
}

/// Identifies one generation of a segment file. A header with another origin is stale or from another sequencer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Origin {
    pub store: SequencerId,
    pub segment: u64,
    /// Random for each generation, so that old groups in a recycled file are never mistaken for current ones.
    pub salt: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_round_trips_and_detects_changes() {
        let identity = Identity { store: SequencerId(0x1234), created_ms: 1_700_000_000_000 };
        let bytes = identity.encode();
        assert_eq!(Identity::decode(&bytes), Ok(identity));
        assert_eq!(Identity::decode(&bytes[..40]), Err(Unreadable::NotOurs));
        for bit in 0..BYTES * 8 {
            let mut changed = bytes;
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(Identity::decode(&changed).is_err(), "bit {bit}");
        }
        let mut newer = bytes;
        newer[8] = 2;
        assert_eq!(Identity::decode(&newer), Err(Unreadable::Damaged));
        seal(&mut newer);
        assert_eq!(Identity::decode(&newer), Err(Unreadable::Version(2)));
    }
}
