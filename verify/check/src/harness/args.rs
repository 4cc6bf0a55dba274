//! Flags that several checks share, and the bugs that `--inject-bug` accepts.

use seriatim_console::output::{OutputArgs, parse_id};
use seriatim_kv::Mismatch;
use seriatim_kv::replication::LoggedBug;
use seriatim_kv::testing::{INJECTED_BUG, OVERLOOKED};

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
    /// Commits are visible before they are durable. For `check shards --no-batches --storage lossy`
    EarlyVisible,
    /// Open transactions are aborted as soon as their connection closes. For `check shards`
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
    /// A database takes stores that were all wiped for new ones. For `check mistakes`
    WipeUnchecked,
    /// A database accepts a table as another kind. For `check mistakes`
    TableKindUnchecked,
    /// A promoted replica claims the position of its killed primary, so that nothing repairs its loss. For `check logged`
    /// with --store redis or --store postgres
    ReplicaClaimsPosition,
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
    /// A read of a table does not wait for the commits of its snapshot. For `check bank`, `check anomalies` and
    /// `check mistakes`
    SnapshotNotAwaited,
    /// A read of a table accepts a store that lacks commits. For `check kills --embedded` and `check mistakes`
    PositionUnchecked,
    /// A commit with a bound is not checked against the adds of other table servers. For `check ledger`
    BasisOmitted,
    /// A bound does not count the adds that share its sync. For `check ledger`
    RoundAddsUncounted,
    /// A payment is refused because of adds that have not committed. For `check ledger`
    RefusalCountsRound,
    /// An insert takes its key for absent. For `check ledger`
    InsertUntested,
    /// The numbers of appends follow the order of begins. For `check ledger`
    AppendByOwnPointer,
}

/// Arguments of the internal command with which a check gives a table server a bug.
#[derive(Clone, Debug, clap::Args)]
pub struct WithBugArgs {
    #[arg(value_enum)]
    bug: InjectedBug,
    /// The subcommand and its arguments.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
    command: Vec<String>,
}

impl WithBugArgs {
    /// Gives the bug to this process, and returns the command line that it is to run.
    ///
    /// # Errors
    /// Unless the parent process runs this program too, as a check does. A check gives its servers scratch data, whereas a bug in
    /// any other server would damage real rows.
    pub fn inject(self) -> Result<impl Iterator<Item = String>, &'static str> {
        let parent = std::fs::read_link(format!("/proc/{}/exe", std::os::unix::process::parent_id()));
        if !matches!((parent, std::env::current_exe()), (Ok(parent), Ok(own)) if parent == own) {
            return Err("only a check may give a table server a bug: run `seriatim check ledger --inject-bug BUG`");
        }
        self.bug.inject_into_databases();
        Ok(["seriatim".to_owned()].into_iter().chain(self.command))
    }
}

impl InjectedBug {
    /// The flag that passes the bug on to a child process.
    pub fn flag(self) -> String {
        format!("--inject-bug={}", value_name(self))
    }

    /// If this is a bug of the tables, gives it to the databases that this process opens from now on.
    pub fn inject_into_databases(self) {
        if let Some(bug) = self.in_database() {
            INJECTED_BUG.get_or_init(|| bug);
        }
        if let Some(overlooked) = self.overlooked() {
            OVERLOOKED.get_or_init(|| overlooked);
        }
    }

    /// The mismatches that the bug lets pass.
    fn overlooked(self) -> Option<fn(&Mismatch) -> bool> {
        match self {
            InjectedBug::WipeUnchecked => Some(|found| matches!(found, Mismatch::Missing { .. })),
            InjectedBug::TableKindUnchecked => Some(|found| matches!(found, Mismatch::TableKind { .. })),
            _ => None,
        }
    }

    /// The switch in `seriatim-kv` that this is, if any.
    pub fn in_database(self) -> Option<LoggedBug> {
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
            InjectedBug::BasisOmitted => LoggedBug::BasisOmitted,
            InjectedBug::RoundAddsUncounted => LoggedBug::RoundAddsUncounted,
            InjectedBug::RefusalCountsRound => LoggedBug::RefusalCountsRound,
            InjectedBug::InsertUntested => LoggedBug::InsertUntested,
            InjectedBug::AppendByOwnPointer => LoggedBug::AppendByOwnPointer,
            _ => return None,
        })
    }

    pub fn is_in_server(self) -> bool {
        let is_in_check = matches!(self, InjectedBug::AddOverlooksWrite | InjectedBug::ReplicaClaimsPosition);
        !is_in_check && self.overlooked().is_none() && self.in_database().is_none()
    }
}

/// The name of a value on the command line.
pub fn value_name(value: impl clap::ValueEnum) -> String {
    value.to_possible_value().expect("no value is skipped").get_name().to_owned()
}
