//! Limits of the decided state. Every queue and table has one.

use crate::change_set::{CHANGE_IDS_MAX, CHANGE_IDS_WARN};
use crate::label_id::LabelRetention;
use crate::pointer::SequencerTime;
use crate::transaction::{
    BeginError, BeginOptions, Kind, LONG_TIMEOUT_MS_DEFAULT, SHORT_TIMEOUT_MS_DEFAULT, SHORT_TIMEOUT_MS_MAX,
};

/// Limits of the decided state. Tables reserve their address space at startup and take memory as they are used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of open transactions, including those whose end is not published yet. Default 2^20; at most 2^28.
    /// Each takes 88 bytes.
    pub open_max: u32,
    /// Bytes of the conflict index, rounded down to a power of two. Default 256 MiB: it remembers the last 16 million
    /// written change IDs. At least 64 bytes, at most 256 GiB.
    pub conflict_index_bytes: usize,
    /// Use huge pages for the conflict index where available (Linux, 2 MiB on x86-64), which cuts the time to decide a
    /// commit by a third. The whole index is then allocated at startup, which takes 0.05 to 0.6 s, instead of on first
    /// use. Default false; `seriatim serve` sets it.
    pub large_pages: bool,
    /// State changes that may wait for the log; a power of two. Default 2^16, each 128 bytes; 2 to 2^24.
    pub event_ring_slots: u32,
    /// Number of recent commits for which a conflict can name the winning transaction; a power of two. Default 2^20,
    /// each 12 bytes; 1 to 2^28.
    pub winners: u32,
    /// Deadline of a SHORT transaction that asks for none. Default 30 s.
    pub short_timeout_ms: u64,
    /// Longest deadline that a SHORT transaction may ask for. Default 24 h.
    pub short_timeout_ms_max: u64,
    /// Deadline of a LONG transaction that asks for none. Default 24 h; 0 = no deadline.
    pub long_timeout_ms: u64,
    /// Change IDs in one change set. Default 2^20.
    pub change_ids_max: usize,
    /// Number of change IDs from which a change set causes a warning. Default 2^16.
    pub change_ids_warn: usize,
    /// Maximum number of change IDs in all checked sets of two-step commits, with an overhead of 36 for each set.
    /// Default 2^24, 128 MiB. A set over the limit is not kept, and the client must send it again with the commit.
    pub pending_ids_max: usize,
    /// Bytes of one batch, its writes and its IDs. Default 1 MiB; at most 7 MiB, which a group of the log holds.
    pub batch_bytes_max: usize,
    /// Size from which a batch causes a warning. Default 64 KiB.
    pub batch_bytes_warn: usize,
    /// Bytes of all batches that are recorded and not applied yet; they are in memory, in the log and in its images. Default
    /// 256 MiB.
    pub batches_bytes_max: usize,
    /// How long labels are kept. Default: with open transactions and the last commits.
    pub labels: LabelRetention,
    /// Pointers that may be taken in one block, for a begin or for timestamps. Default 2^20.
    pub block_max: u32,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            open_max: 1 << 20,
            conflict_index_bytes: 256 << 20,
            large_pages: false,
            event_ring_slots: 1 << 16,
            winners: 1 << 20,
            short_timeout_ms: SHORT_TIMEOUT_MS_DEFAULT,
            short_timeout_ms_max: SHORT_TIMEOUT_MS_MAX,
            long_timeout_ms: LONG_TIMEOUT_MS_DEFAULT,
            change_ids_max: CHANGE_IDS_MAX,
            change_ids_warn: CHANGE_IDS_WARN,
            pending_ids_max: 1 << 24,
            batch_bytes_max: 1 << 20,
            batch_bytes_warn: 64 << 10,
            batches_bytes_max: 256 << 20,
            labels: LabelRetention::default(),
            block_max: 1 << 20,
        }
    }
}

/// An invalid combination or value of [`Limits`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LimitsError {
    /// A limit is outside its allowed range.
    #[error("{name} = {value} is not between {min} and {max}")]
    OutOfRange {
        /// The field of [`Limits`].
        name: &'static str,
        /// The configured value.
        value: u64,
        /// The minimum.
        min: u64,
        /// The maximum.
        max: u64,
    },
    /// A limit must be a power of two and is not.
    #[error("{name} = {value} is not a power of two")]
    NotPowerOfTwo {
        /// The field of [`Limits`].
        name: &'static str,
        /// The configured value.
        value: u64,
    },
    /// A limit exceeds another limit that bounds it.
    #[error("{lesser} = {value} is greater than {greater} = {max}")]
    Contradiction {
        /// The field of [`Limits`] that is too great.
        lesser: &'static str,
        /// The value of `lesser`.
        value: u64,
        /// The field of [`Limits`] that bounds it.
        greater: &'static str,
        /// The value of `greater`.
        max: u64,
    },
}

impl Limits {
    /// Validates the limits.
    ///
    /// # Errors
    /// If a limit is out of range, or two limits contradict each other.
    pub fn check(&self) -> Result<(), LimitsError> {
        let within = [
            ("open_max", u64::from(self.open_max), 1, 1 << 28),
            ("conflict_index_bytes", self.conflict_index_bytes as u64, 64, 256 << 30),
            ("event_ring_slots", u64::from(self.event_ring_slots), 2, 1 << 24),
            ("winners", u64::from(self.winners), 1, 1 << 28),
            ("short_timeout_ms", self.short_timeout_ms, 1, u64::MAX),
            ("block_max", u64::from(self.block_max), 1, 1 << 28),
            ("change_ids_max", self.change_ids_max as u64, 0, u64::from(u32::MAX)),
            ("batch_bytes_max", self.batch_bytes_max as u64, 0, 7 << 20),
        ];
        for (name, value, min, max) in within {
            if !(min..=max).contains(&value) {
                return Err(LimitsError::OutOfRange { name, value, min, max });
            }
        }
        for (name, value) in [("event_ring_slots", self.event_ring_slots), ("winners", self.winners)] {
            if !value.is_power_of_two() {
                return Err(LimitsError::NotPowerOfTwo { name, value: u64::from(value) });
            }
        }
        let ordered = [
            ("short_timeout_ms", self.short_timeout_ms, "short_timeout_ms_max", self.short_timeout_ms_max),
            ("change_ids_warn", self.change_ids_warn as u64, "change_ids_max", self.change_ids_max as u64),
            ("batch_bytes_warn", self.batch_bytes_warn as u64, "batch_bytes_max", self.batch_bytes_max as u64),
            ("batch_bytes_max", self.batch_bytes_max as u64, "batches_bytes_max", self.batches_bytes_max as u64),
        ];
        match ordered.into_iter().find(|(_, value, _, max)| value > max) {
            Some((lesser, value, greater, max)) => Err(LimitsError::Contradiction { lesser, value, greater, max }),
            None => Ok(()),
        }
    }

    /// Bytes of address space that a sequencer reserves for its conflict index.
    pub fn index_bytes(&self) -> usize {
        1 << self.conflict_index_bytes.max(1).ilog2()
    }

    /// Bytes of address space that it reserves besides: for open transactions, events and recent commits.
    pub fn table_bytes(&self) -> usize {
        // The table has two entries of 44.5 bytes for each transaction, rounded up to a power of two.
        let open = 89 * (self.open_max as usize).next_power_of_two();
        open + 128 * self.event_ring_slots as usize + 12 * self.winners as usize
    }

    /// When a transaction that begins now with these options expires.
    pub(crate) fn deadline(&self, now: SequencerTime, options: &BeginOptions) -> Result<SequencerTime, BeginError> {
        let after_ms = match (options.kind, options.timeout_ms) {
            (Kind::Short, None) => self.short_timeout_ms,
            (Kind::Short, Some(0)) => return Err(BeginError::TimeoutNotPositive),
            (Kind::Short, Some(asked_ms)) if asked_ms > self.short_timeout_ms_max => {
                return Err(BeginError::TimeoutTooLong { asked_ms, max_ms: self.short_timeout_ms_max });
            }
            (Kind::Long, None) => self.long_timeout_ms,
            (_, Some(asked_ms)) => asked_ms,
        };
        Ok(if after_ms == 0 { SequencerTime::NEVER } else { now.plus_ms(after_ms) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_errors_name_the_limit() {
        let limits = Limits::default();
        assert_eq!(limits.check(), Ok(()));
        let wrong = Limits { short_timeout_ms: limits.short_timeout_ms_max + 1, ..limits.clone() };
        assert!(matches!(wrong.check(), Err(LimitsError::Contradiction { lesser: "short_timeout_ms", .. })));
        let wrong = Limits { event_ring_slots: 3, ..limits.clone() };
        assert_eq!(wrong.check(), Err(LimitsError::NotPowerOfTwo { name: "event_ring_slots", value: 3 }));
        let wrong = Limits { open_max: 0, ..limits };
        assert!(matches!(wrong.check(), Err(LimitsError::OutOfRange { name: "open_max", .. })));
    }

    #[test]
    fn deadline_follows_kind_and_requested_timeout() {
        let limits = Limits::default();
        let now = SequencerTime(1_000);
        let prefetch_next =
            |kind, timeout_ms| limits.deadline(now, &BeginOptions { kind, timeout_ms, ..BeginOptions::default() });
        assert_eq!(prefetch_next(Kind::Short, None), Ok(now.plus_ms(30_000)));
        assert_eq!(prefetch_next(Kind::Short, Some(7)), Ok(now.plus_ms(7)));
        assert_eq!(prefetch_next(Kind::Short, Some(0)), Err(BeginError::TimeoutNotPositive));
        let max_ms = limits.short_timeout_ms_max;
        assert_eq!(prefetch_next(Kind::Short, Some(max_ms)), Ok(now.plus_ms(max_ms)));
        let asked_ms = max_ms + 1;
        assert_eq!(prefetch_next(Kind::Short, Some(asked_ms)), Err(BeginError::TimeoutTooLong { asked_ms, max_ms }));
        assert_eq!(prefetch_next(Kind::Long, None), Ok(now.plus_ms(24 * 3_600_000)));
        assert_eq!(prefetch_next(Kind::Long, Some(0)), Ok(SequencerTime::NEVER));
        assert_eq!(prefetch_next(Kind::Long, Some(u64::MAX)), Ok(SequencerTime::NEVER));
    }
}
