//! The types with which a caller asks for a rebuild, and learns of its plan, its progress and its result.

use std::ops::ControlFlow;

use seriatim_core::feed::{FeedId, FeedPosition};
use seriatim_core::text::quote;
use seriatim_core::{CommitNumber, StoreName};

use crate::error::Error;
use crate::error::Mismatch;
use crate::replication::setup::source::BackupSource;
use crate::rows::lost::LostKeys;
use crate::rows::row::Table;
use crate::store::{BoxError, StoreError};

/// What a rebuild may use and do.
#[derive(Default)]
pub struct Request<'a> {
    /// A backup of the database, up to its newest moment.
    pub backup: Option<&'a mut dyn BackupSource>,
    /// Whether to rebuild from what exists, even if commits are missing.
    pub accepts_loss: bool,
    /// Whether no operator has asked for this rebuild. It then leaves an empty store and an older copy alone.
    pub is_unattended: bool,
    /// The number of the database's partitions, in case no store, no backup and no record of the sequencer tells it.
    pub partitions: Option<usize>,
}

/// What is lost, and what it can be rebuilt from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The ID of the database.
    pub database: u64,
    /// The number of the database's partitions. Each has an equal share of every table's keys.
    pub partitions: usize,
    /// The last commit in the feed.
    pub last: CommitNumber,
    /// The stores that have partitions but no manifest. They were wiped, or their addresses are wrong.
    pub empty_stores: Vec<StoreName>,
    /// The stores that did not answer, each with its error. Nothing is known of their partitions.
    pub unreachable: Vec<(StoreName, String)>,
    /// The lost partitions.
    pub lost: Vec<LostPartition>,
    /// The ranges in which damage to the embedded store's files has cost rows.
    pub damaged: Vec<LostKeys>,
    /// Whether commits are missing that may have written some of those rows.
    pub may_lack_damaged_rows: bool,
    /// What no source has for the lost partitions. `None` if their rebuild loses nothing.
    pub gap: Option<Gap>,
}

impl Plan {
    /// Whether there is nothing to rebuild.
    pub fn is_whole(&self) -> bool {
        self.lost.is_empty() && self.empty_stores.is_empty() && self.damaged.is_empty()
    }
}

/// The databases of one sequencer that the names of their stores cannot tell apart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namesakes {
    /// The database that the caller's stores hold.
    pub own: FeedId,
    /// The other databases.
    pub others: Vec<FeedId>,
}

/// One lost partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostPartition {
    /// The partition's number.
    pub partition: u16,
    /// The store that should have the partition.
    pub store: StoreName,
    /// What the store has instead.
    pub damage: Damage,
    /// The rows to which the entries of the history are applied.
    pub base: Base,
}

/// How a partition is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    /// The store lacks the partition or a part of it.
    Missing,
    /// The store has a draft of the partition, which a rebuild is filling or has left.
    Unfinished,
    /// The store has the partition as of this commit, and the history starts later.
    Behind(CommitNumber),
}

/// The rows from which the rebuild of a partition starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Base {
    /// No rows.
    Empty,
    /// The backup, which has the commits up to this one.
    Backup(CommitNumber),
    /// The store's own older copy, which has the commits up to this one.
    OlderCopy(CommitNumber),
}

/// The commits that the lost partitions will lack: those after the [`Base`] of each, and up to `up_to`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The history has every commit after this one.
    pub up_to: CommitNumber,
    /// About when the backup ends, in ms since the Unix epoch. `None` without a backup.
    pub backup_until_ms: Option<u64>,
    /// About when the first commit in the history was made. `None` if the history has no commit.
    pub history_from_ms: Option<u64>,
    /// Whether the database may have had rows before its first commit, from a restore or a migration.
    pub may_lack_first_rows: bool,
    /// The consumers by which backups follow the feed. Such a backup probably has the missing commits.
    pub following_backups: Vec<StoreName>,
    /// The database's tables. `None` if no intact partition is left to tell them.
    pub tables: Option<Vec<Table>>,
}

/// What a rebuild is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// It looks at the stores, or searches the backup or the history for damage.
    #[default]
    Checking,
    /// It watches whether another rebuild is filling the partitions.
    Watching,
    /// It waits for the end of transactions and snapshots that are older than the base.
    Waiting,
    /// It loads the backup.
    Backup,
    /// It loads the sequencer's history.
    History,
}

/// The progress of the current attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// What the rebuild is doing.
    pub stage: Stage,
    /// The rows that were read from the backup's copy, for whichever partition.
    pub rows: u64,
    /// The entries that were read from the backup and the history.
    pub entries: u64,
    /// The last commit that was loaded.
    pub position: CommitNumber,
    /// The last commit to load.
    pub goal: CommitNumber,
}

/// How a rebuild has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Outcome {
    /// No store that answers lacks a partition any more.
    Done,
    /// The plan has a gap, and the request does not accept a loss.
    Incomplete,
    /// The rebuild is unattended, and has found an empty store or an older copy.
    NeedsOperator,
    /// The progress function has stopped the rebuild.
    #[default]
    Stopped,
}

/// The result of a rebuild.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rebuilt {
    /// How the rebuild has ended.
    pub outcome: Outcome,
    /// The plan that the rebuild has carried out, or has stopped at.
    pub plan: Plan,
    /// The empty stores that have got the database's manifest.
    pub joined: Vec<StoreName>,
    /// Whether this rebuild has put a partition or a damaged range into service. Another rebuild may have come first.
    pub has_filled: bool,
    /// The counts of the last attempt.
    pub progress: Progress,
    /// Whether the rebuilt rows may differ from those that the database had, so that the feed has got a notice of that.
    pub has_changed_rows: bool,
    /// The tables that had a time to live which no source has any more. Their values do not expire now.
    pub without_time_to_live: Vec<String>,
    /// The stores that have a replica which has not confirmed the rebuilt partitions.
    pub unconfirmed: Vec<StoreName>,
}

/// The reason why a rebuild has failed.
#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    /// The sequencer or a store has failed, or they do not belong together.
    #[error(transparent)]
    Database(#[from] Error),
    /// The backup cannot be read.
    #[error(transparent)]
    Backup(BoxError),
    /// All stores are empty, and the sequencer has no database with these stores.
    #[error(
        "the stores are empty, and the sequencer has no database with stores of these names: correct the stores \
         file and --addr. `seriatim feed ls` lists the stores of each database"
    )]
    NoDatabase,
    /// All stores are empty, and several databases of the sequencer have stores of these names.
    #[error(
        "the stores are empty, and {0} databases of the sequencer have stores of these names: pass --backup with a \
         backup of the right one, or use the address that the store had"
    )]
    SeveralDatabases(usize),
    /// All stores are empty, and nothing tells the number of partitions.
    #[error(
        "the stores are empty, and the sequencer does not know into how many partitions the database is divided: pass \
         --backup, or else --partitions with the number that `seriatim tables init` was given, which is 16 by default; \
         first stop all programs that use the database, because with another number they would miss rows"
    )]
    UnknownPartitions,
    /// The request names another number of partitions than the database has.
    #[error("the database has {0} partitions: leave --partitions out")]
    OtherPartitions(usize),
    /// The request's number of partitions contradicts the partitions that the stores still have.
    #[error(
        "the rows that are left in the stores were divided into another number of partitions, probably {at_least}, or \
         more if the last partitions are lost: correct --partitions"
    )]
    UnfittingPartitions {
        /// One more than the number of the last partition that is left.
        at_least: usize,
    },
    /// The backup is of another database.
    #[error("the backup is of database {backup:016x}, but this is database {database:016x}: use a backup of this one")]
    OtherDatabase {
        /// The database of the backup.
        backup: u64,
        /// The database that is being rebuilt.
        database: u64,
    },
    /// The backup's copy has commits that the sequencer does not have.
    #[error(
        "the backup's copy at {0} has commits that the sequencer has undone or never had: use a backup from before the \
         sequencer was restored, or the right sequencer"
    )]
    OtherTimeline(FeedPosition),
    /// A loss would be accepted in vain, because another store has the partition.
    #[error(
        "store {} has a whole copy of partition {partition}, so nothing has to be lost: repeat the last `seriatim \
         tables add-store` or `remove-store`",
        quote(store.as_str())
    )]
    Elsewhere {
        /// The store with the copy.
        store: StoreName,
        /// The partition.
        partition: u16,
    },
    /// A loss cannot be accepted while a store is down, because the rebuild needs its table kinds.
    #[error("store {} does not answer: start it, or correct its address, before you accept a loss", quote(.0.as_str()))]
    StoreDown(StoreName),
}

impl From<StoreError> for RebuildError {
    fn from(error: StoreError) -> RebuildError {
        RebuildError::Database(error.into())
    }
}

/// The reason why a stage of a rebuild did not reach its end.
pub(super) enum Halt {
    /// A failover, another rebuild, a move or the expiry of the history has outdated the plan.
    Setback,
    /// The progress function has asked to stop.
    Stopped,
    Failed(RebuildError),
}

impl From<RebuildError> for Halt {
    fn from(error: RebuildError) -> Halt {
        Halt::Failed(error)
    }
}

impl From<Error> for Halt {
    /// A draft that has lost a step, or was taken over, is reported as a missing partition.
    fn from(error: Error) -> Halt {
        match error.mismatch() {
            Some(Mismatch::PartitionMissing { .. }) => Halt::Setback,
            _ => Halt::Failed(error.into()),
        }
    }
}

impl From<StoreError> for Halt {
    fn from(error: StoreError) -> Halt {
        Error::from(error).into()
    }
}

/// The error with which a callback ends the reading of a backup, because the caller has asked to stop.
#[derive(Debug, thiserror::Error)]
#[error("the rebuild was stopped: repeat it")]
pub(super) struct Stopped;

/// The state that lasts through all attempts of one rebuild.
pub(super) struct Tracker<'a> {
    pub rebuilt: Rebuilt,
    /// How often the rebuild has had to make a new plan.
    pub setbacks: u32,
    progress: &'a mut dyn FnMut(&Progress) -> ControlFlow<()>,
}

impl<'a> Tracker<'a> {
    pub fn new(progress: &'a mut dyn FnMut(&Progress) -> ControlFlow<()>) -> Tracker<'a> {
        Tracker { rebuilt: Rebuilt::default(), setbacks: 0, progress }
    }

    /// Calls the caller's progress function, and fails with [`Halt::Stopped`] if that function asks to stop.
    pub fn report(&mut self, stage: Stage) -> Result<(), Halt> {
        self.rebuilt.progress.stage = stage;
        if (self.progress)(&self.rebuilt.progress).is_break() { Err(Halt::Stopped) } else { Ok(()) }
    }

    /// Like [`Tracker::report`], for a callback that the reader of a backup calls.
    pub fn report_in_backup(&mut self, stage: Stage) -> Result<(), BoxError> {
        self.report(stage).map_err(|_| Stopped.into())
    }
}
