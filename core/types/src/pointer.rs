//! The basic numeric types: write pointers, commit numbers and sequencer time.

use std::fmt;

/// How many write pointers share one millisecond of the clock.
pub const POINTERS_PER_MS: u64 = 1_000_000;

/// A version that a transaction stamps on its writes, and that transaction's identity.
///
/// `ms_since_epoch * 1_000_000 + n`: strictly increasing, never reused, readable as a start time, and sufficient until
/// the year 2262. Zero is never issued.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct WritePointer(pub u64);

impl WritePointer {
    /// The greatest pointer that fits the arithmetic of versioned stores, which often have signed versions.
    pub const MAX: WritePointer = WritePointer(i64::MAX as u64);

    /// The first pointer of a millisecond since the Unix epoch, saturating at [`WritePointer::MAX`].
    #[inline]
    pub fn at_ms(ms_since_epoch: u64) -> WritePointer {
        WritePointer(ms_since_epoch.saturating_mul(POINTERS_PER_MS).min(Self::MAX.0))
    }

    /// The time encoded in this pointer, in ms since the Unix epoch.
    #[inline]
    pub fn ms_since_epoch(self) -> u64 {
        self.0 / POINTERS_PER_MS
    }

    /// The expiry time of a transaction with this pointer and timeout, in ms since the Unix epoch; saturating.
    ///
    /// An estimate for display: a pointer only approximates its begin time, and deadlines are measured in
    /// [`SequencerTime`], which stops while no server runs.
    pub fn expiration_ms(self, timeout_ms: u64) -> u64 {
        self.ms_since_epoch().saturating_add(timeout_ms)
    }
}

impl fmt::Display for WritePointer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for WritePointer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "wp:{}", self.0)
    }
}

/// Place of a commit in the order of commit decisions: 1, 2, 3 … without holes.
///
/// A snapshot holds exactly the commits up to its own number, so snapshots are prefixes and no two disagree.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct CommitNumber(pub u64);

impl fmt::Display for CommitNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for CommitNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "csn:{}", self.0)
    }
}

/// Milliseconds of a clock that advances only while a process serves.
///
/// Deadlines are measured on it, so neither downtime nor a step of the wall clock ends a transaction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct SequencerTime(pub u64);

impl SequencerTime {
    /// A time that never comes: the deadline of a transaction that has none.
    pub const NEVER: SequencerTime = SequencerTime(u64::MAX);

    /// Adds milliseconds, saturating at [`SequencerTime::NEVER`].
    #[inline]
    pub fn plus_ms(self, ms: u64) -> SequencerTime {
        SequencerTime(self.0.saturating_add(ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pointer_encodes_its_start_time() {
        let pointer = WritePointer(WritePointer::at_ms(1_700_000_000_123).0 + 999_999);
        assert_eq!(pointer.ms_since_epoch(), 1_700_000_000_123);
        assert_eq!(WritePointer::at_ms(u64::MAX), WritePointer::MAX);
    }

    #[test]
    fn expiration_adds_the_timeout_and_saturates() {
        let pointer = WritePointer(WritePointer::at_ms(1_700_000_000_123).0 + 999_999);
        assert_eq!(pointer.expiration_ms(30_000), 1_700_000_030_123);
        assert_eq!(pointer.expiration_ms(0), pointer.ms_since_epoch());
        // One day, the default for a LONG transaction.
        assert_eq!(WritePointer::at_ms(1_000).expiration_ms(86_400_000), 86_401_000);
        assert_eq!(WritePointer::MAX.expiration_ms(u64::MAX), u64::MAX);
    }
}
