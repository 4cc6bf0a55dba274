//! The history of a feed: its past entries on the sequencer's disk, which outlast the tail in memory.

use super::HolderLimits;
use crate::pointer::CommitNumber;
use crate::store::StoreName;

impl HolderLimits {
    /// No limit in either field: the consumer may lag for as long as the history lasts.
    pub const NONE: HolderLimits = HolderLimits { age_ms: u64::MAX, bytes: u64::MAX };
    /// What stands for [`HolderLimits::NONE`] in a feed without a history: 1 hour and 64 MiB.
    pub const WITHOUT_HISTORY: HolderLimits = HolderLimits { age_ms: 3_600_000, bytes: 64 << 20 };

    /// These limits in a feed without a history, whose consumers keep their entries in memory.
    pub fn without_history(self) -> HolderLimits {
        self.with_replaced(HolderLimits::NONE, HolderLimits::WITHOUT_HISTORY)
    }

    /// The limits that a consumer gets when its feed gains a history: a field that had only the default has no limit any more.
    pub fn with_history(self) -> HolderLimits {
        self.with_replaced(HolderLimits::WITHOUT_HISTORY, HolderLimits::NONE)
    }

    fn with_replaced(self, old: HolderLimits, new: HolderLimits) -> HolderLimits {
        HolderLimits {
            age_ms: if self.age_ms == old.age_ms { new.age_ms } else { self.age_ms },
            bytes: if self.bytes == old.bytes { new.bytes } else { self.bytes },
        }
    }
}

/// How far the rules for a feed's holders rely on its history.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum HistoryMode {
    /// Not at all. Consumers hold the tail, and a store releases only what all its replicas have.
    #[default]
    Off = 0,
    /// Consumers and the replicas of stores may fall behind the tail, into the history.
    On = 1,
    /// Consumers may, but a store still releases only what all its replicas have.
    StrictReplicas = 2,
}

impl HistoryMode {
    /// The mode with this number in the log and on the wire.
    pub fn from_u8(number: u8) -> Option<HistoryMode> {
        [HistoryMode::Off, HistoryMode::On, HistoryMode::StrictReplicas].into_iter().find(|mode| *mode as u8 == number)
    }

    /// Its name in reports.
    pub fn name(self) -> &'static str {
        match self {
            HistoryMode::Off => "off",
            HistoryMode::On => "on",
            HistoryMode::StrictReplicas => "strict-replicas",
        }
    }
}

/// The history of a feed, as the sequencer that answers has it. Each member of a cluster keeps its own.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct HistoryInfo {
    /// How far the feed relies on it.
    pub mode: HistoryMode,
    /// History and tail together have every entry after this one.
    pub start: CommitNumber,
    /// The size of the feed's files.
    pub bytes: u64,
    /// The limit for the files of all feeds; 0 if this sequencer keeps no history.
    pub bytes_max: u64,
    /// The age of the oldest entry, in ms for which the sequencer has run.
    pub age_ms: u64,
    /// The age at which entries expire.
    pub age_ms_max: u64,
    /// A file is damaged, or cannot be written.
    pub is_damaged: bool,
    /// The history lacks entries that a holder may need, or has given way to a full disk.
    pub is_incomplete: bool,
    /// The feed's stores, by name.
    pub stores: Vec<StoreHistory>,
}

/// What a store needs of the history.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct StoreHistory {
    /// The store.
    pub name: StoreName,
    /// All its replicas have confirmed the entries up to this number.
    pub replicated: CommitNumber,
    /// The position that it has reached, while it is being repaired after falling back.
    pub repaired_to: Option<CommitNumber>,
    /// The history has passed one of its replicas within the last hour.
    pub has_given_up_replicas: bool,
}

impl StoreHistory {
    /// A store that needs no repair, and has given up no replica.
    pub fn new(name: StoreName, replicated: CommitNumber) -> StoreHistory {
        StoreHistory { name, replicated, repaired_to: None, has_given_up_replicas: false }
    }
}
