//! Log sequence numbers.

use std::fmt;

/// A log sequence number. Records are numbered 1, 2, 3 … without gaps over the life of a log.
///
/// An LSN is not a file offset, so it is independent of grouping, padding and segments. Three positions matter, and
/// `released ≤ durable ≤ appended` always holds:
///
/// - *appended*: the last record in the open group, only in memory ([`crate::Log::appended`]);
/// - *durable*: the last record whose group was written and synced ([`crate::Log::durable`]);
/// - *released*: the last record that was acknowledged or made visible. The caller tracks it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Lsn(pub u64);

impl Lsn {
    /// Before the first record.
    pub const ZERO: Lsn = Lsn(0);

    /// Values from here on are invalid: reaching them would take a century at a billion records per second.
    pub(crate) const MAX: Lsn = Lsn(1 << 62);

    /// The position `records` further on.
    pub fn plus(self, records: u64) -> Lsn {
        Lsn(self.0 + records)
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "lsn:{}", self.0)
    }
}
