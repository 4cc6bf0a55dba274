//! Rare states that a simulation is worthless without: each is counted, and a long run must have met them all.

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
    UntoldTailKept: "a write that nobody was told of was whole and was kept",
    CrashInWrite: "a crash between a write and its sync",
    CrashIdle: "a crash with nothing under way",
    RecoveredFromImage: "recovery from an image",
    CleanStart: "a start after a clean stop",
    WriteFailed: "a write failed and ended the server",
    CachedOnly: "a failed sync left a group in the page cache alone",
    CacheLost: "such a group was lost from the page cache",
    LastGroupCopied: "a start wrote the last group again",
    CopyFailed: "a start failed while it wrote the last group again",
    OverwriteRefused: "a write found a copy-on-write disk full",
    ReserveUsed: "a write took space of the released reserve",
    DamageRefused: "a damaged log was refused",
    DiskFull: "a request was refused for a full disk",
    DiskFullPassed: "a full disk passed without a restart",
    FirstGroupRefused: "a start was refused for a full disk",
    SegmentRolled: "the log went on in a further segment",
    SegmentRecycled: "a segment was recycled",
    ClosingGroup: "a closing group was written",
    GroupOverlapped: "a group was filled while another was written",
    WindowOverloaded: "a begin was refused for a used-up window",
    TableFull: "a begin was refused for a full table",
    LongRefused: "a LONG begin was refused for too much that is invalid",
    GroupFull: "a group came near its bound",
    RangeRefused: "a reader of a range was refused for what was written in it",
    RingFull: "a request was refused for a full ring",
    Stalled: "a begin was answered while the disk stalled",
    TooOld: "a commit was refused as too old",
    Conflict: "a commit was refused for a conflict",
    WinnerForgotten: "a conflict could not name its winner",
    RetrySawWinner: "a retry began on a snapshot that holds the winner",
    WholeSnapshot: "a snapshot came whole though its reader had one",
    SnapshotDelta: "a snapshot came as a difference",
    DigestChecked: "a difference passed a digest",
    Expired: "an open transaction expired",
    ExpiredAtCommit: "a commit came after its deadline",
    SurvivorExpired: "a survivor of a restart expired",
    Survived: "an open transaction survived a restart",
    CommittedAfterRestart: "a transaction committed in another run than it began in",
    Unaccounted: "a crash lost track of a pointer that a client had",
    GraceInvalidated: "the grace ended a session: invalid",
    GraceAborted: "the grace ended a session: deferred, aborted",
    BackInGrace: "a client came back within its grace",
    RepeatedCommitted: "a repeated commit was told that it had committed",
    RepeatedRefused: "a repeated commit was told that it had ended otherwise",
    SettledOpen: "a doubt was settled and the transaction became invalid",
    SettledCommitted: "a doubt was settled and the transaction had committed",
    SettledDeciding: "a doubt was settled while the commit was being decided",
    LateCommitRefused: "a commit came late, after its transaction had ended",
    OldBytesLate: "bytes of an old connection arrived after the new one's",
    InvalidCleaned: "an invalid transaction was rolled back cleanly",
    InvalidTruncated: "an invalid transaction was truncated",
    OutcomeForgotten: "an outcome was forgotten",
    LongCommitted: "a LONG transaction committed",
    LongAborted: "a LONG transaction was aborted and became invalid",
    WroteLate: "a deferred transaction wrote after its commit",
    Checkpointed: "a transaction with checkpoints committed",
    Miscounted: "a commit named another number of checkpoints than there are",
    CommittedChecked: "a commit in two steps named its checked set",
    NeedChanges: "a checked set was gone and was brought along",
    SerializableRefused: "a serializable transaction was refused for what it read",
    ClockSlewed: "the wall clock stepped and was slewed",
    ClockBehind: "a start with a clock behind the log",
    ClockAheadRefused: "a start was refused for a clock far ahead",
    SlowReader: "a client did not read and the server had to wait",
    PartialRead: "a request arrived in pieces",
    GarbageCollected: "garbage was collected",
    ImageSaved: "an image was saved",
    LateWrite: "a killed process left a write under way",
    ImagePassedOver: "a damaged image was passed over",
    OnlyImageDamaged: "a start was refused for the damage of its only image",
    Noise: "somebody spoke nonsense",
    TooManyConnections: "a connection was refused for too many",
    FencePassed: "a fence passed",
    FenceTimedOut: "a fence timed out",
    BlockBegun: "several transactions began at once",
    WriteSkew: "two that were not serializable both used up a pair",
    SkewAllowed: "a history that no serial order explains, and that is allowed",
    Held: "a commit was refused for what a batch holds",
    LeftRecorded: "a client recorded its writes and went away",
    AppliedByOthers: "a batch was applied by somebody else",
    AppliedLate: "a batch was written again after it had committed",
    LabelNamed: "a conflict named its winner's label",
    TimeOver: "a client's time was over before it had written everything",
    WroteAfterDeadline: "a write reached its store after its client's time was over",
    CleanedInvalid: "a store took out versions of what is invalid",
    LeftUncleaned: "a store was cleaned and its client went away without a word",
    StoreAcknowledged: "a store acknowledged what it had cleaned",
    BoundUnknown: "an acknowledgement was refused for what the run before had said",
    StoreUnknown: "an acknowledgement was refused for a store that had been removed",
    Pruned: "cleaned transactions were forgotten",
    UnaccountedNamed: "somebody asked to forget what a crash had left unaccounted, by name",
    PrunedUnaccounted: "what a crash had left unaccounted was cleaned and forgotten",
    TruncatedBefore: "an operator had cleaned transactions forgotten",
    SpareRemoved: "a store was removed, and did not hold others back any more",
    ImageTaken: "an image was taken over the wire",
    Reset: "everything open and invalid was dropped by a reset",
    Night: "more than a day passed at once",
    ServerFrozen: "the server got no processor for a while",
}
OF_A_CLUSTER {
    Deposed: "a leader was deposed",
    TwoLead: "two members thought that they led",
    LongWithoutLeader: "nobody led for more than 5 s",
    OpenAtTakeover: "a transaction was open when a leader took over",
    CommittedUnderNext: "a transaction committed under another leader than it began under",
    SlicedCommit: "a commit was logged in slices",
    AcknowledgedByNext: "its client was told so by that one",
    CommitRepeatedElsewhere: "a commit was asked for again of another member",
    RepeatedCommit: "a repeated commit was told that it had committed",
    SettledElsewhere: "a doubt was settled by another leader: committed",
    SettledLost: "a doubt was settled by another leader: lost",
    Redirected: "a client was sent to the leader",
    NobodyLeads: "a client asked a member that knew no leader",
    AskedWhoLeads: "a leader without a lease asked the members",
    StateSent: "a member was sent the state",
    StateLost: "the state was lost on its way",
    StateSentAgain: "the state was sent again",
    Doubled: "a message came twice",
    RestartInPromise: "a member was back before its promise was over",
    AllCrashed: "all members crashed at once",
    AllDown: "no member was up",
    LeaderCrashed: "a leader crashed",
    Torn: "a member crashed and tore a write",
    WholeUntold: "a member crashed after a write that nobody was told of",
    MemberFailed: "a write failed and ended a member",
    LeaderSlept: "a leader stood still in the middle of a turn",
    LeaderSleptLong: "a leader stood still for longer than any promise",
    LeaderStalled: "the disk of a leader stalled",
    LeaderFull: "the disk of a leader was full",
    DiskFullSaid: "a client was told that the disk is full",
    NoRoomToStart: "a member did not start for its disk's sake",
    OneAway: "a member was cut off",
    Halves: "the members were parted",
    Usurped: "a leader lost the others and the clients that write, but not those that read",
    OneIsNotHeard: "nobody heard a member that heard all",
    OneHearsNobody: "a member heard nobody and was heard by all",
    TwoApart: "two members did not hear each other, and all others heard both",
    Hidden: "clients did not reach a member",
    Added: "a member was taken in",
    Promoted: "a member was given its vote",
    Removed: "a member was taken out",
    LeaderRemoved: "a leader was asked to take itself out",
    Transferred: "the lead was handed over",
    NotCaughtUp: "a member lacked too much to vote",
    NoMajority: "a member was not taken out, as those left are no majority",
    ChangeTimedOut: "a change of the members took too long",
    ChangeRefused: "a change of the members was refused",
    DirectoryLost: "a directory was lost for good",
    Stopped: "a member was stopped as it should be",
    BeginRefused: "a leader had no room for a begin",
    ConflictSaid: "a commit was refused for a conflict",
    TooOldSaid: "a commit was refused as too old",
    ExpiredSaid: "a commit came after its deadline",
    TimedOut: "a client gave up and asked elsewhere",
    ManyCommits: "there were more than 200 commits",
} }

/// How often each state was met.
#[derive(Clone, PartialEq, Eq)]
pub struct Probes {
    counts: [u64; OF_A_SERVER.len() + OF_A_CLUSTER.len()],
    table: &'static [(Probe, &'static str)],
}

impl Default for Probes {
    fn default() -> Probes {
        Probes { counts: [0; OF_A_SERVER.len() + OF_A_CLUSTER.len()], table: OF_A_SERVER }
    }
}

impl Probes {
    /// Those of a cluster.
    pub(crate) fn of_cluster() -> Probes {
        Probes { table: OF_A_CLUSTER, ..Probes::default() }
    }

    /// The state was met.
    pub fn hit(&mut self, probe: Probe) {
        self.counts[probe as usize] += 1;
    }

    /// The state was met, if that is so.
    pub(crate) fn hit_if(&mut self, is_so: bool, probe: Probe) {
        self.counts[probe as usize] += u64::from(is_so);
    }

    /// It was met so many times.
    pub(crate) fn add(&mut self, probe: Probe, times: u64) {
        self.counts[probe as usize] += times;
    }

    /// How often it was met.
    pub fn count(&self, probe: Probe) -> u64 {
        self.counts[probe as usize]
    }

    /// Adds another run's counts.
    pub fn join(&mut self, other: &Probes) {
        self.counts.iter_mut().zip(&other.counts).for_each(|(ours, theirs)| *ours += theirs);
        self.table = other.table;
    }

    /// What was never met.
    pub fn missed(&self) -> Vec<&'static str> {
        self.table.iter().filter(|(probe, _)| self.count(*probe) == 0).map(|(_, text)| *text).collect()
    }
}

impl fmt::Display for Probes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.table.iter().try_for_each(|(probe, text)| writeln!(f, "{:>12}  {text}", self.count(*probe)))
    }
}
