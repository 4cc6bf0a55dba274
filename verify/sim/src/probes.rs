//! Coverage probes: counters of rare states, all of which a long campaign must reach.

use std::fmt;

macro_rules! probes {
    ($($table:ident { $($name:ident: $text:literal,)* })*) => {
        /// A rare state.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Probe {
            $($(#[doc = $text] $name,)*)*
        }

        $(const $table: &[(Probe, &str)] = &[$((Probe::$name, $text),)*];)*
    };
}

probes! { OF_A_SERVER {
    TornTailCut: "a torn tail was cut",
    UntoldTailKept: "an unacknowledged write was complete and was kept",
    CrashInWrite: "a crash between a write and its sync",
    CrashIdle: "a crash with no write in flight",
    RecoveredFromImage: "recovery from an image",
    CleanStart: "a start after a clean stop",
    WriteFailed: "a write failed and ended the server",
    CachedOnly: "a failed sync left a group only in the page cache",
    CacheLost: "such a group was lost from the page cache",
    LastGroupCopied: "a start wrote the last group again",
    SeveralGroupsInFlight: "a group was written while an earlier one was in flight",
    WriteOvertaken: "a write completed before an earlier one",
    SeveralGroupsCopied: "a start wrote several groups again",
    CopyFailed: "a start failed while it wrote the last group again",
    OverwriteRefused: "a write found a copy-on-write disk full",
    ReserveUsed: "a write took space of the released reserve",
    DamageRefused: "a damaged log was refused",
    DiskFull: "a request was refused for a full disk",
    DiskFullPassed: "the server recovered from a full disk without a restart",
    FirstGroupRefused: "a start was refused for a full disk",
    SegmentRolled: "the log rolled over to a new segment",
    SegmentRecycled: "a segment was recycled",
    ClosingGroup: "a closing group was written",
    GroupOverlapped: "a group was filled while another was written",
    WindowOverloaded: "a begin was refused because the pointer window was exhausted",
    TableFull: "a begin was refused for a full table",
    LongRefused: "a LONG begin was refused because of too many invalid transactions",
    GroupFull: "a group came near its size limit",
    RangeRefused: "a range read conflicted with a write in the range",
    RingFull: "a request was refused for a full ring",
    Stalled: "a begin was answered while the disk stalled",
    TooOld: "a commit was refused as too old",
    Conflict: "a commit was refused for a conflict",
    WinnerForgotten: "a conflict could not name its winner",
    RetrySawWinner: "a retry began on a snapshot that holds the winner",
    WholeSnapshot: "a full snapshot was sent although the client had a base",
    SnapshotDelta: "a snapshot was sent as a delta",
    DigestChecked: "a delta was verified by a digest",
    Expired: "an open transaction expired",
    ExpiredAtCommit: "a commit came after its deadline",
    SurvivorExpired: "a transaction expired after surviving a restart",
    Survived: "an open transaction survived a restart",
    CommittedAfterRestart: "a transaction began before a restart and committed after it",
    Unaccounted: "a crash lost track of a pointer that a client had",
    GraceInvalidated: "a grace period ended and invalidated a transaction",
    GraceAborted: "a grace period ended and aborted a deferred transaction",
    BackInGrace: "a client reconnected within its grace period",
    RepeatedCommitted: "a repeated commit found its transaction committed",
    RepeatedRefused: "a repeated commit found its transaction ended without a commit",
    SettledOpen: "an in-doubt commit was settled as failed",
    SettledCommitted: "an in-doubt commit was settled as committed",
    SettledDeciding: "an in-doubt commit was settled while it was being decided",
    LateCommitRefused: "a commit came late, after its transaction had ended",
    OldBytesLate: "bytes of an old connection arrived after the new one's",
    InvalidCleaned: "an invalid transaction was rolled back cleanly",
    InvalidTruncated: "an invalid transaction was truncated",
    OutcomeForgotten: "an outcome was forgotten",
    LongCommitted: "a LONG transaction committed",
    LongAborted: "a LONG transaction was aborted and became invalid",
    WroteLate: "a deferred transaction wrote after its commit",
    Checkpointed: "a transaction with checkpoints committed",
    Miscounted: "a commit gave a wrong number of checkpoints",
    CommittedChecked: "a two-step commit referred to its checked change set",
    NeedChanges: "a checked change set was gone and was sent again",
    SerializableRefused: "a serializable transaction had a read conflict",
    ClockSlewed: "the wall clock stepped and was slewed",
    ClockBehind: "a start with a clock behind the log",
    SlowReader: "a client did not read and the server had to wait",
    PartialRead: "a request arrived in pieces",
    GarbageCollected: "garbage was collected",
    ImageSaved: "an image was saved",
    LateWrite: "a killed process left a write in flight",
    ImagePassedOver: "a damaged image was skipped",
    OnlyImageDamaged: "a start was refused because the only image was damaged",
    Noise: "a connection sent garbage",
    TooManyConnections: "a connection was refused at the connection limit",
    FencePassed: "a fence passed",
    FenceTimedOut: "a fence timed out",
    BlockBegun: "several transactions began at once",
    WriteSkew: "write skew zeroed both keys of a pair",
    SkewAllowed: "a history was not serializable but was allowed",
    Held: "a commit was refused for a change ID that a batch holds",
    LeftRecorded: "a client abandoned its atomic batch",
    AppliedByOthers: "another applier took over a batch",
    AppliedLate: "a batch was written again after it had committed",
    LabelNamed: "a conflict named its winner's label",
    TimeOver: "a client reached its deadline before finishing its writes",
    WroteAfterDeadline: "a write reached its store after its transaction became invalid",
    CleanedInvalid: "a store removed versions of invalid transactions",
    LeftUncleaned: "a store was cleaned without an acknowledgement",
    StoreAcknowledged: "a store acknowledged a clean bound",
    BoundUnknown: "an acknowledgement was refused for a bound from before a restart",
    StoreUnknown: "an acknowledgement was refused for a store that had been removed",
    Pruned: "cleaned transactions were pruned",
    UnaccountedNamed: "a client tried to truncate a pointer that a crash had left unaccounted",
    PrunedUnaccounted: "pointers that a crash had left unaccounted were cleaned and pruned",
    TruncatedBefore: "an operator truncated cleaned transactions",
    SpareRemoved: "a store was removed and no longer delayed pruning",
    ImageTaken: "an image was downloaded",
    Reset: "a reset dropped all open and invalid transactions",
    Night: "more than a day passed at once",
    ServerFrozen: "the server was paused",
}
OF_A_CLUSTER {
    Deposed: "a leader was deposed",
    TwoLead: "two members considered themselves leader",
    LongWithoutLeader: "there was no leader for more than 5 s",
    OpenAtTakeover: "a transaction was open when a leader took over",
    CommittedUnderNext: "a transaction began under one leader and committed under another",
    SlicedCommit: "a commit was logged in slices",
    AcknowledgedByNext: "such a commit was acknowledged",
    CommitRepeatedElsewhere: "a commit was repeated on another member",
    RepeatedCommit: "a repeated commit found its transaction committed",
    SettledElsewhere: "an in-doubt commit was settled by another leader: committed",
    SettledLost: "an in-doubt commit was settled by another leader: lost",
    Redirected: "a client was redirected to the leader",
    NobodyLeads: "a client asked a member that knew no leader",
    AskedWhoLeads: "a leader asked the members to confirm it",
    StateSent: "a state transfer was sent",
    StateLost: "a state transfer was lost",
    StateSentAgain: "a state transfer was repeated",
    Doubled: "a message was duplicated",
    RestartInPromise: "a member restarted before its lease promise expired",
    AllCrashed: "all members crashed at once",
    AllDown: "no member was up",
    LeaderCrashed: "a leader crashed",
    Torn: "a member crashed and tore a write",
    WholeUntold: "a member crashed after a complete but unacknowledged write",
    MemberFailed: "a write failed and ended a member",
    LeaderSlept: "a leader paused in the middle of a turn",
    LeaderSleptLong: "a leader paused for longer than any lease promise",
    LeaderFrozen: "a leader paused together with its clocks",
    LeaderStalled: "the disk of a leader stalled",
    LeaderFull: "the disk of a leader was full",
    DiskFullSaid: "a client received a disk-full error",
    NoRoomToStart: "a disk fault prevented a member from starting",
    OneAway: "a member was cut off",
    Halves: "the members were partitioned into two sides",
    Usurped: "a leader was cut off from members and writers, but not from readers",
    OneIsNotHeard: "a member could receive but not send",
    OneHearsNobody: "a member could send but not receive",
    TwoApart: "only the link between two members failed",
    Hidden: "a member was unreachable for clients",
    Added: "a learner was added",
    Promoted: "a learner was promoted",
    Removed: "a member was removed",
    LeaderRemoved: "a leader was asked to remove itself",
    Transferred: "leadership was transferred",
    NotCaughtUp: "a learner was too far behind to be promoted",
    NoMajority: "a removal was refused because no majority would remain",
    ChangeTimedOut: "a membership change timed out",
    ChangeRefused: "a membership change was refused",
    DirectoryLost: "a data directory was lost",
    Stopped: "a member shut down gracefully",
    BeginRefused: "a leader had no capacity for a begin",
    ConflictSaid: "a commit was refused for a conflict",
    TooOldSaid: "a commit was refused as too old",
    ExpiredSaid: "a commit came after its deadline",
    TimedOut: "a client timed out and tried another member",
    ManyCommits: "there were more than 200 commits",
} }

/// Further rare states. [`Probe`] is exhaustive, and so has no variants for them.
#[derive(Clone, Copy)]
pub(crate) enum ExtraProbe {
    FollowedCommit,
    LeaseExpired,
    WaitedOut,
    AddsPassed,
    Folded,
    StillQueued,
    LostToReservation,
    BatchUnderNext,
    CheckpointsUnderNext,
    AddUnderNext,
}

/// In the order of [`ExtraProbe`].
const EXTRA: [&str; 10] = [
    "a queued begin waited for its predecessor's commit",
    "a queued begin waited for a lease to expire",
    "a queued begin reached its waiting time",
    "concurrent adds to a counter committed",
    "adds to a counter were folded",
    "a begin with priority had to queue again",
    "a commit was refused for a reservation",
    "a batch was recorded in one run and committed in a later one",
    "a transaction with checkpoints began in one run and committed in a later one",
    "an add began in one run and committed in a later one",
];

/// Declares the rare states of one kind of run, and the table of their descriptions.
macro_rules! probes_of_kind {
    ($(#[$about:meta])* $kind:ident, $table:ident; $($name:ident: $text:literal,)*) => {
        $(#[$about])*
        #[derive(Clone, Copy)]
        pub(crate) enum $kind {
            $($name,)*
        }

        const $table: &[&str] = &[$($text,)*];
    };
}

probes_of_kind! {
    /// The rare states of a job queue.
    JobProbe, JOBS;
    LeaseLost: "a lease lost a conflict",
    GapScanned: "a small head scanned a further gap",
    ScanAheadOfFeed: "a scan saw commits that the board had not got from the feed",
    FeedLost: "a server lost its place in the feed",
    ReportsPostponed: "large payloads left reports to the next transaction",
    OutlastedLease: "a worker kept its job beyond its first lease",
    TakenOver: "a job was taken from a worker that was still alive",
    SavedLate: "a worker saved a job that another attempt had taken over",
    FinishedInVain: "a worker finished a job that another worker had saved",
    StaleReport: "a failure or a release came after its attempt had ended",
    SameKey: "a pause ended with the lease",
    SuspectLeased: "a suspect was leased",
    NeighbourSaved: "a job was saved after a fatal job had killed its worker",
    FatalGivenUp: "a fatal job was given up",
    TimedOut: "a hanging job reached its time limit",
    Released: "a worker that was stopped released its job",
    CancelledRunning: "a running job was cancelled",
    CancelledUnrecorded: "a job without a record was cancelled",
    Retried: "a job that was given up was retried",
    EmptiedRunning: "a queue was emptied while a job ran",
    RecordSwept: "the sweep removed a record",
    SweepLost: "the sweep lost a conflict",
}

probes_of_kind! {
    /// The rare states of a logged database. Those from `Forked` on need a restore.
    LoggedProbe, LOGGED;
    CrashFellBack: "a crash took a partition back",
    FailoverFellBack: "a failover took a partition back",
    DeposedRead: "a deposed primary answered a read",
    ReplicasAbsent: "a release was refused for absent replicas",
    StepAhead: "a step was refused because its partition was behind",
    StepRepeated: "a step came after later ones",
    StepWithinEntry: "a step ended within an entry",
    PageWithinEntry: "a follow went on within an entry",
    ConsumedInPieces: "a consumer joined the pieces of an entry",
    ConsumerDropped: "a consumer was dropped",
    BeforeTail: "a position was before the tail",
    ReadBeforeTail: "a snapshot from before the tail was read",
    TailFull: "writes were refused for a full tail",
    Folded: "a fold of a logged counter committed",
    Expired: "a read skipped an expired value",
    ScannedInReverse: "a reverse scan returned several keys",
    RangeDeleted: "a range delete of several keys committed",
    ConditionHeld: "a commit with a condition took place",
    StaleBasis: "the basis of a bound was stale",
    Cleared: "a table was emptied or dropped",
    ClearedAcrossRuns: "a drop began under one server run or leader, and ended under a later one",
    LostToClearing: "a commit was refused because its table was cleared",
    ReadEndedGeneration: "an older snapshot read the rows of a cleared table",
    ClearedRowsBack: "a crash or a failover brought rows of a cleared table back",
    PastOwnDeadline: "a read skipped a value that was past its own deadline",
    Reaped: "the reaper deleted an expired value",
    ReapedAcrossRuns: "the reaper began under one server run or leader, and ended under a later one",
    ReaperLostToWriter: "the reaper lost a conflict to a writer",
    ReapedRowsBack: "a crash or a failover brought back a value that the reaper had deleted",
    InsertBesideScan: "a serializable scan committed after a write under another prefix",
    InsertBeyondStop: "a serializable scan committed after a write into the part of its range that it had not covered",
    PhantomOfAnyWriter: "a serializable scan lost to a write that was not serializable",
    IdsForgotten: "a Db validated a commit because the conflict index had forgotten",
    RowsForgotten: "a Db validated a commit because the sequencer lacked the rows for its ranges",
    LostInValidation: "a Db found a conflict in the feed",
    CommittedAfterValidation: "a commit succeeded after its validation",
    ScannedAcrossRuns: "a serializable scan began under one server run or leader, and ended under a later one",
    DbDied: "a Db died and started afresh",
    StoresChanged: "a store was added or removed",
    MoverKilled: "a mover was killed within a move",
    DraftRead: "a read reached a copy that was dropped",
    ReleaseFenced: "a release was refused for its map",
    ReadFromHistory: "a page came from the history",
    ReplicasLeftBehind: "a release passed without all replicas",
    RepairReported: "a store that had lost released entries was repaired",
    StoreFull: "a full store refused a step",
    Overwritten: "a step overwrote rows",
    AddsLeftOut: "a step left out adds for a later fold",
    ReadOverwritten: "a read was refused because its values may have been overwritten",
    RemovedAhead: "a store removed rows for an entry that it lacked",
    ReplicaReplaced: "a replica was replaced by a new one",
    OldCopyPutBack: "an old copy of a store was put back",
    ReplicasGivenUp: "the history passed a replica",
    RefusedBeforeHistory: "a partition was refused because it was before the history",
    HistoryDamaged: "a damaged history was reported",
    Forked: "a position was beyond a fork",
    ConsumerTold: "a consumer was told of a restore by its holder",
    RestoredWithinRecord: "a restore point lay among the commits of one entries record",
    PositionRewound: "a partition went back to a fork",
    StepOfOtherTimeline: "a step was refused for its timeline",
    RefusedAfterRestore: "a partition was refused because it was cleaned beyond a restore",
    CopyAdopted: "a mover found a partition that a restore had misplaced",
    WentOn: "a database went on after a restore",
}

/// The states of a server that cluster runs must reach too, which shows that their clients make every kind of call.
const ALSO_OF_A_CLUSTER: &[Probe] = {
    use Probe::*;
    &[
        Unaccounted,
        SurvivorExpired,
        GraceInvalidated,
        LongCommitted,
        Checkpointed,
        CommittedChecked,
        NeedChanges,
        SerializableRefused,
        GarbageCollected,
        FencePassed,
        SkewAllowed,
        Held,
        AppliedByOthers,
        AppliedLate,
        CleanedInvalid,
        BoundUnknown,
        Pruned,
        PrunedUnaccounted,
        TruncatedBefore,
        ImageTaken,
        Reset,
    ]
};

/// The number of times each rare state was reached.
#[derive(Clone, PartialEq, Eq)]
pub struct Probes {
    counts: [u64; OF_A_SERVER.len() + OF_A_CLUSTER.len()],
    table: &'static [(Probe, &'static str)],
    /// Requests that workers decided. [`Probe`] is exhaustive, and so has no variant for them.
    pub(crate) worker_requests: u64,
    extra: [u64; EXTRA.len()],
    logged: [u64; LOGGED.len()],
    /// `Some` for the runs of a job queue, which reach no other states.
    jobs: Option<[u64; JOBS.len()]>,
}

impl Default for Probes {
    fn default() -> Probes {
        Probes {
            counts: [0; OF_A_SERVER.len() + OF_A_CLUSTER.len()],
            table: OF_A_SERVER,
            worker_requests: 0,
            extra: [0; EXTRA.len()],
            logged: [0; LOGGED.len()],
            jobs: None,
        }
    }
}

impl Probes {
    /// Empty counters for a cluster run.
    pub(crate) fn of_cluster() -> Probes {
        Probes { table: OF_A_CLUSTER, ..Probes::default() }
    }

    /// Counts one occurrence.
    pub fn hit(&mut self, probe: Probe) {
        self.counts[probe as usize] += 1;
    }

    pub(crate) fn hit_if(&mut self, condition: bool, probe: Probe) {
        self.counts[probe as usize] += u64::from(condition);
    }

    pub(crate) fn hit_extra(&mut self, probe: ExtraProbe, condition: bool) {
        self.extra[probe as usize] += u64::from(condition);
    }

    pub(crate) fn hit_logged(&mut self, probe: LoggedProbe, condition: bool) {
        self.logged[probe as usize] += u64::from(condition);
    }

    pub(crate) fn hit_job(&mut self, probe: JobProbe, condition: bool) {
        self.jobs.get_or_insert([0; JOBS.len()])[probe as usize] += u64::from(condition);
    }

    /// Counts several occurrences.
    pub(crate) fn add(&mut self, probe: Probe, times: u64) {
        self.counts[probe as usize] += times;
    }

    /// The number of occurrences.
    pub fn count(&self, probe: Probe) -> u64 {
        self.counts[probe as usize]
    }

    /// Adds another run's counts.
    pub fn join(&mut self, other: &Probes) {
        self.counts.iter_mut().zip(&other.counts).for_each(|(ours, theirs)| *ours += theirs);
        self.extra.iter_mut().zip(&other.extra).for_each(|(ours, theirs)| *ours += theirs);
        self.logged.iter_mut().zip(&other.logged).for_each(|(ours, theirs)| *ours += theirs);
        if let Some(theirs) = other.jobs {
            self.jobs.get_or_insert([0; JOBS.len()]).iter_mut().zip(theirs).for_each(|(ours, theirs)| *ours += theirs);
        }
        self.table = other.table;
        self.worker_requests += other.worker_requests;
    }

    /// Descriptions of the states that were never reached.
    pub fn missed(&self) -> Vec<&'static str> {
        self.all().into_iter().filter(|(count, _)| *count == 0).map(|(_, text)| text).collect()
    }

    /// The same for the states of logged databases, which only [`Campaign::run_logged`](crate::Campaign::run_logged) must reach.
    pub fn missed_logged(&self) -> Vec<&'static str> {
        self.of_logged().filter(|(count, _)| *count == 0).map(|(_, text)| text).collect()
    }

    fn of_logged(&self) -> impl Iterator<Item = (u64, &'static str)> {
        let count = if self.table == OF_A_CLUSTER { LoggedProbe::Forked as usize } else { LOGGED.len() };
        self.logged.into_iter().zip(LOGGED.iter().copied()).take(count)
    }

    fn all(&self) -> Vec<(u64, &'static str)> {
        if let Some(jobs) = self.jobs {
            return jobs.into_iter().zip(JOBS.iter().copied()).collect();
        }
        let shared =
            OF_A_SERVER.iter().filter(|(probe, _)| self.table == OF_A_CLUSTER && ALSO_OF_A_CLUSTER.contains(probe));
        let probes = self.table.iter().chain(shared).map(|(probe, text)| (self.count(*probe), *text));
        probes
            .chain([(self.worker_requests, "a worker decided a request")])
            .chain(self.extra.into_iter().zip(EXTRA))
            .collect()
    }
}

impl fmt::Display for Probes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let logged = self.of_logged().filter(|_| self.jobs.is_none());
        self.all().into_iter().chain(logged).try_for_each(|(count, text)| writeln!(f, "{count:>12}  {text}"))
    }
}
