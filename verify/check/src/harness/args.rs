//! Flags that several checks share, and the bugs that `--inject-bug` accepts.

use seriatim_console::output::{OutputArgs, parse_id};
use seriatim_kv::logged::LoggedBug;
use seriatim_kv::testing::INJECTED_BUG;
use seriatim_kv::{Db, Mismatch};

use crate::error::{CheckError, running};

/// Flags of every check that can run against a server with an injected bug.
#[derive(Clone, Debug, clap::Args)]
pub struct CommonArgs {
    /// Run with this known bug; the check must then fail
    #[arg(long, value_enum, value_name = "BUG")]
    pub inject_bug: Option<InjectedBug>,
    #[command(flatten)]
    pub seed: SeedArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// The `--direct` flag.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct KindArgs {
    /// Check a direct database instead of a logged database
    #[arg(long)]
    direct: bool,
}

impl KindArgs {
    /// The kind of database for a run with this bug.
    pub fn choose(self, bug: Option<InjectedBug>) -> DatabaseKind {
        let is_direct = self.direct || bug.is_some_and(InjectedBug::implies_direct);
        if is_direct { DatabaseKind::Direct } else { DatabaseKind::Logged }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseKind {
    Logged,
    Direct,
}

impl DatabaseKind {
    pub fn is_logged(self) -> bool {
        self == DatabaseKind::Logged
    }

    /// Creates the database unless it exists. The first write creates a direct database by itself.
    pub fn create(self, db: &Db) -> Result<(), CheckError> {
        if self.is_logged() {
            db.init_logged().map_err(running("create the database"))?;
        }
        Ok(())
    }

    /// The flag that passes the kind on to a child process.
    pub fn flag(self) -> Option<String> {
        (!self.is_logged()).then(|| "--direct".into())
    }
}

/// The `--seed` flag.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct SeedArgs {
    /// Seed for all random choices. Default: a random seed
    #[arg(long, value_name = "N", value_parser = parse_id)]
    seed: Option<u64>,
}

impl SeedArgs {
    /// The given seed, or a new random one.
    pub fn choose(self) -> u64 {
        self.seed.unwrap_or_else(|| fastrand::u64(..))
    }
}

/// Bugs that a server, or the client of a check, can be started with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum InjectedBug {
    /// Commits are not checked for conflicts
    LostUpdate,
    /// Commits are visible before they are durable. Use with --storage lossy; implies --direct
    EarlyVisible,
    /// Open transactions are aborted as soon as their connection closes. For `check bank`; implies --direct
    AbortOnDisconnect,
    /// The end of a transaction is acknowledged before it is durable. Use with --storage lossy
    AckBeforeSync,
    /// A repeated commit is reported as aborted, whatever its outcome. For `check once`
    RepeatDenied,
    /// Timestamps are taken directly from the clock. For `check pointers`
    ClockTimestamps,
    /// A cluster member acknowledges log entries before it syncs them. Use with --storage lossy
    AnswerBeforeSync,
    /// A restarted cluster member loses the last log entry that it acknowledged. For `check cluster`
    LastEntryForgotten,
    /// An atomic batch is visible before it is fully applied. For `check shards`
    HalfBatch,
    /// An applier writes an atomic batch over newer versions. For `check shards`
    ReplayOlder,
    /// Stores remove versions that supersede a batch while an applier may still write it. For `check shards`
    LateApplier,
    /// An add is not checked against plain writes of its counter. For `check hot`
    AddOverlooksWrite,
    /// A cleaner leaves an add out of its fold. For `check hot`
    FoldDropsAdd,
    /// The queue of a hot key is never passed on to its next transaction. For `check hot`
    LeaseOutlivesHolder,
    /// A database accepts another sequencer. For `check mistakes`; implies --direct
    SequencerUnchecked,
    /// A database accepts another list of shards. For `check mistakes`; implies --direct
    ShardsUnchecked,
    /// A database accepts a store that has lost its identity record. For `check mistakes`; implies --direct
    WipeUnchecked,
    /// A database accepts an older copy of a store. For `check mistakes`; implies --direct
    OldStoreUnchecked,
    /// A database accepts an older copy of the sequencer. For `check mistakes`; implies --direct
    OldSequencerUnchecked,
    /// A database accepts a sequencer that was restored to before the last cleaning. For `check mistakes`; implies --direct
    RestoreUnchecked,
    /// A database accepts a sequencer that has not registered it. For `check mistakes`; implies --direct
    RegistrationUnchecked,
    /// A database accepts a table as another kind. For `check mistakes`
    TableKindUnchecked,
    /// A reverse scan skips the row between two of its pages. For `check logged --extended-calls`
    ReversePageSkipsRow,
    /// A range delete counts the last key of its range, but leaves that key. For `check logged --extended-calls`
    RangeDeleteSparesLast,
    /// Emptying or dropping a table does not conflict with its writers. For `check logged --extended-calls`
    ClearingUnmarked,
    /// A transaction judges expiry by its snapshot, and not by its own begin. For `check logged --extended-calls`
    ExpiryBySnapshot,
    /// A serializable transaction that finds a key expired does not conflict with the key's earlier readers. For `check logged
    /// --extended-calls`; the race is rare, so use --secs 60
    ExpiryUnmarked,
    /// A serializable scan overlooks inserts into its range. For `check logged --extended-calls`
    ScanUnnoted,
    /// A serializable scan that stops early conflicts with writes into its whole range. For `check logged --extended-calls`
    StoppedScanCoversAll,
    /// A read of a logged database does not wait for the commits of its snapshot. For `check bank`, `check anomalies` and
    /// `check mistakes`
    SnapshotNotAwaited,
    /// A read of a logged database accepts a store that lacks commits. For `check kills --embedded` and `check mistakes`
    PositionUnchecked,
}

impl InjectedBug {
    /// The mismatches that a bug lets pass. Some mistakes meet several guards.
    pub fn overlooked(self) -> Option<fn(&Mismatch) -> bool> {
        use Mismatch::*;
        Some(match self {
            InjectedBug::SequencerUnchecked => {
                |found| matches!(found, Sequencer { .. } | Unregistered { .. } | SequencerBehind { .. })
            }
            InjectedBug::ShardsUnchecked => |found| matches!(found, Shards { .. }),
            InjectedBug::WipeUnchecked => |found| matches!(found, Missing { .. }),
            InjectedBug::OldStoreUnchecked => |found| matches!(found, StoreBehind { .. }),
            InjectedBug::OldSequencerUnchecked => |found| matches!(found, SequencerBehind { .. }),
            InjectedBug::RestoreUnchecked => |found| matches!(found, CleanedBeyondRestore { .. }),
            InjectedBug::RegistrationUnchecked => |found| matches!(found, Unregistered { .. } | SequencerBehind { .. }),
            InjectedBug::TableKindUnchecked => |found| matches!(found, TableKind { .. }),
            _ => return None,
        })
    }

    /// Whether the bug can be shown only with a direct database.
    fn implies_direct(self) -> bool {
        match self {
            // A logged database writes to no store before the commit, so an abort leaves nothing behind.
            InjectedBug::AbortOnDisconnect => true,
            // A server with this bug cannot answer the request that creates a feed.
            InjectedBug::EarlyVisible => true,
            // Of the guards that a bug can turn off, a logged database shares only this guard.
            InjectedBug::TableKindUnchecked => false,
            _ => self.overlooked().is_some(),
        }
    }

    /// The flag that passes the bug on to a child process.
    pub fn flag(self) -> String {
        format!("--inject-bug={}", value_name(self))
    }

    /// If this is a bug of logged databases, gives it to those that this process opens from now on.
    pub fn inject_into_logged_databases(self) {
        if let Some(bug) = self.in_logged_database() {
            INJECTED_BUG.get_or_init(|| bug);
        }
    }

    /// The bug of a logged database that this is, if any.
    pub fn in_logged_database(self) -> Option<LoggedBug> {
        Some(match self {
            InjectedBug::ReversePageSkipsRow => LoggedBug::ReversePageSkipsRow,
            InjectedBug::RangeDeleteSparesLast => LoggedBug::RangeDeleteSparesLast,
            InjectedBug::ClearingUnmarked => LoggedBug::ClearingUnmarked,
            InjectedBug::ExpiryBySnapshot => LoggedBug::ExpiryBySnapshot,
            InjectedBug::ExpiryUnmarked => LoggedBug::ExpiryUnmarked,
            InjectedBug::ScanUnnoted => LoggedBug::ScanUnnoted,
            InjectedBug::StoppedScanCoversAll => LoggedBug::StoppedScanCoversAll,
            InjectedBug::SnapshotNotAwaited => LoggedBug::SnapshotNotAwaited,
            InjectedBug::PositionUnchecked => LoggedBug::PositionUnchecked,
            InjectedBug::FoldDropsAdd => LoggedBug::FoldDropsAdd,
            _ => return None,
        })
    }

    pub fn is_in_server(self) -> bool {
        self != InjectedBug::AddOverlooksWrite && self.overlooked().is_none() && self.in_logged_database().is_none()
    }
}

/// The name of a value on the command line.
pub fn value_name(value: impl clap::ValueEnum) -> String {
    value.to_possible_value().expect("no value is skipped").get_name().to_owned()
}
