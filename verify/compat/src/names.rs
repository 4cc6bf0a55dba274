//! The names that the first release exports, and the uses of renamed ones that a type alias would not allow.
#![allow(unused_imports)]

const _: () = {
    use seriatim_core::{
        Advice, Applied, ApplyError, BATCH_LEASE_MS_MAX, BATCH_PARTS_MAX, Batch, BatchPart, Begun, CHANGE_IDS_MAX,
        CHANGE_IDS_WARN, CHECKPOINTS_MAX, ChangeId, ChangeIds, ChangeSet, Changes, Checkpointing, ChunkWords,
        CleanBound, CommitNumber, Decision, End, HOT_IDS_MAX, History, HotId, ImageError, InvalidSet,
        InvalidTransaction, LABEL_BYTES_MAX, LABELS_MAX, LabelId, LabelRetention, Limits, LimitsError,
        OUTCOMES_MAX_DEFAULT, OpenView, Owner, POINTERS_PER_MS, PointerSet, Published, Publisher, RecordedBatch,
        RegisteredStore, Resume, STORE_NAME_BYTES_MAX, STORES_MAX, Scratch, Sequencer, SequencerTime, Snapshot,
        SnapshotId, StillWriting, StoreName, StoreNameError, StoreRefusal, Stores, Submission, Ticket, TransactionView,
        Turn, Visibility, WRITES_WITHOUT_DEADLINE_MS, WritePointer, all_parts, chunk_start, resume, resume_with, *,
    };
};
const _: () = {
    use seriatim_core::event::{Begin, Event, EventError, EventKind, IdBytes, PointerContext, put_varint, take_varint};
};
const _: () = {
    use seriatim_wal::{
        AppendError, ArchiveError, Archived, ArchivedImage, BLOCK_BYTES, BadImage, BadOption, Buffer, Content, Cut,
        Digest, DiskOptions, DiskStorage, Engine, FORMAT_VERSION, Fault, FileBytes, FileName, Files, Finished,
        ForeignReason, FoundImage, GROUP_HEADER_BYTES, Group, GroupHeader, Image, ImageFailed, ImageFile,
        ImageFileError, Inspection, Job, Listing, LockError, Log, LooseGroup, Lsn, MemoryStorage, OpenError, Options,
        Poisoned, RECORD_BYTES_MAX, Record, Records, Recovered, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, SaveError,
        SegmentFile, SegmentGroups, SegmentState, SegmentWrite, Source, Stamp, Stats, Storage, StoreId, Stretch,
        SubmitError, Submitted, Successor, SyncMode, Wait, archive,
    };
};
const _: () = {
    use seriatim_quorum::{
        AbortEffect, CommitError, Divergence, NoReason, Outcome, Prepared, Quorum, QuorumCommit, QuorumMember,
        ReplicatedLog, Solo, Tail, Token, Vote,
    };
};
const _: () = {
    use seriatim_quorum::raft::{
        Change, ChangeRefusal, Forgetful, FoundError, KIND_ENTRY, KIND_VOTE, LEASE, Malformed, Member, MemberId,
        MemberRecord, MemberStatus, Members, Memory, PROMISE, Raft, RaftOptions, RaftPlant, Reach, Standing,
        Standpoint, TICK, state_of,
    };
};
const _: () = {
    use seriatim_wire::{
        Alarm, Alarms, BLOCK_MAX_DEFAULT, BODY_BYTES_MAX, BatchAct, BatchLine, BatchReply, BatchRequest, BeginRequest,
        Block, Bools, Checkpoints, CleanBound, CleanHolder, CommitItem, CommitItems, DecodeError, ErrorCode,
        ErrorReply, FLAG_MORE, FLAG_PATIENT, Fenced, Frame, FrameBuffer, FrameWriter, Frames, HEADER_BYTES,
        HELLO_BYTES_MAX, Hello, HelloLimits, HelloReply, IMAGE_PAGE_BYTES_MAX, ImagePage, ImageRequest, ListKind,
        ListRequest, Listed, Listing, MAGIC, MEMBER_TEXT_BYTES_MAX, MEMBERS_MAX, MemberLine, MemberRole, Members,
        MembersChange, MembersRefusal, Op, Outcomes, PartLine, Pointers, PruneReport, RecordRequest, Recorded, Reply,
        Request, Results, Role, SnapshotBytes, State, Statuses, StoreId, StoreRefusal, StoreReply, StoreRequest,
        Truncated, VERSION, Writes, commit_item_bytes, decode_snapshot, encode_snapshot, is_member_address,
        put_checkpoint_item, put_commit_item, put_write,
    };
};
const _: () = {
    use seriatim_wire::reply::{
        Block, Reply, batch, begin, begin_encoded, begin_refused, bools, can_commit, change_members, checkpoint,
        commit, error, fence, hot_ids, image, list, members, ping, reset, snapshot, snapshot_encoded, state, statuses,
        store, timestamps, truncate_before,
    };
};
const _: () = {
    use seriatim_wire::request::{
        BeginRequest, Request, batch, begin, can_commit, change_members, checkpoint, commit, fence, hot_ids, image,
        list, members, patient_with_body, ping, pointers, reset, snapshot, state, store, timestamps, truncate_before,
        with_body,
    };
};
const _: () = {
    use seriatim_net::{
        Admin, AdminThread, BATCH_GRACE_MS, BatchPlant, Birth, Clock, ClusterOptions, ConnectionId, Count, Counts,
        Embedded, EmbeddedError, EmbeddedStatistics, Failure, Gate, Histogram, Honest, Identity, IdentityError,
        MemberId, Network, NetworkEvent, Now, OUTPUT_BYTES_MAX, Options, PeerFault, PeerOptions, PeerPort, PeerRefusal,
        PeerSecret, PeerSockets, PeerTls, Peers, Pipeline, Plant, Planted, REFUSALS, ReadOutcome, RecoveryReport,
        ReplayError, START_AHEAD_MS_MAX, STEP_MS_MAX, SavedState, SavedStateError, Server, ServerLimits, ServerOptions,
        Sockets, StartError, Started, Stop, StorageKind, StoreError, Survivor, SystemClock, Times, TokenFault, Tokens,
        TokensError, Until, WINDOW_IDLE_MS, WINDOW_MS, force_new,
    };
};
const _: () = {
    use seriatim_client::{
        Access, Address, Addresses, Answer, AnswerPlace, AsyncClient, AsyncPipeline, AsyncTx, Begun, BoxError,
        BulkConnection, Cause, Cell, Client, ClientOptions, Clock, CommitForm, Committed, Conflict, ConflictKey,
        ConflictLevel, ContextError, Error, Executed, Failure, GaveUp, KEY_BYTES_MAX_DEFAULT, KeyedChanges, Outcome,
        Page, Panic, Participant, Pipeline, Pipelined, ProtocolError, ReadSnapshot, RecordedBatch, Retries, RetryOn,
        RetryPolicy, Rollback, SETTLE_FOR_DEFAULT, ServerError, Session, Standing, StartOptions, Step, SystemClock,
        Tls, TlsError, Token, TransactionContext, TransactionExecutor, TransactionService, Tx, Writes,
    };
};
const _: () = {
    use seriatim_kv::{
        AnyStore, BeginFailure, Begun, BoxError, Checkpoint, Cleaned, CommitFailure, Coordinator, Db, Done, Durability,
        EmbeddedService, Entry, Error, FjallStore, Isolation, KEY_BYTES_MAX, KeyRange, MemoryStore, Outcome, Page,
        PageLimits, PostgresStore, RedisStore, Replayed, RetryPolicy, Row, RowVersion, RunOptions, SNAPSHOT_AGE_MAX,
        Scan, Store, StoreError, StoreFailure, StoreName, TABLE_BYTES_MAX, TX_BYTES_MAX, Table, TransportError, Tx,
        VALUE_BYTES_MAX, Version, Versions, View, Write, core,
    };
};
const _: () = {
    use seriatim_kv::store::{
        AnyStore, Durability, Page, PageLimits, Row, RowVersion, Store, StoreError, Version, Versions, Write,
    };
};
const _: () = {
    use seriatim_kv::store::fjall::FjallStore;
};
const _: () = {
    use seriatim_kv::store::memory::MemoryStore;
};
const _: () = {
    use seriatim_kv::store::postgres::PostgresStore;
};
const _: () = {
    use seriatim_kv::store::redis::RedisStore;
};
const _: () = {
    use seriatim_history::{
        Anomaly, COUNT_MAX, History, Interval, Isolation, Kind, LINE_BYTES_MAX, Member, Order, Outcome, Overwrite,
        Read, ReadError, Report, Row, RowError, SnapshotPoint,
    };
};
const _: () = {
    use seriatim_perf::{
        Arrival, EmbeddedTarget, Error, Failed, Kind, Latency, Load, LoadError, Machine, Moment, Phase, Report,
        RunInfo, Second, ServerInfo, Sweep, Target, Transport, WholeRun, drive_embedded, drive_server,
    };
};
const _: () = {
    use seriatim_perf::bars::{Bar, Bound, Outcome, Sizes, Spread, bars, measure, write_table};
};
const _: () = {
    use seriatim_perf::situations::{Measured, measure_situations};
};
const _: () = {
    use seriatim_perf::yardstick::cold_read::{ColdRead, files_of, make_cold, read};
};
const _: () = {
    use seriatim_perf::yardstick::echo::{EchoLoad, EchoServer, Echoed, FRAME_BYTES_MIN, echo};
};
const _: () = {
    use seriatim_perf::yardstick::sync_write::{BLOCK_BYTES, Engine, SyncFile, SyncPath, Synced, WRITE_BYTES_MAX};
};
const _: () = {
    use seriatim_perf::yardstick::table::Table;
};

// Imported variants, exhaustive matches and tuple constructors.
const _: () = {
    use seriatim_client::Standing::{Aborted, Active, Committed};
    use seriatim_net::Birth::{self, Founder, Joiner};
    use seriatim_net::Planted::LostUpdate;
    use seriatim_wire::BatchAct::{Discard, Retry, SetAside};

    let (Birth::None | Founder | Joiner) = Founder;
    let (SetAside | Retry | Discard) = Retry;
    let _ = (seriatim_wire::StoreId(1), seriatim_wal::StoreId(1), seriatim_quorum::Token(1));
};

#[expect(dead_code, reason = "it only has to compile")]
struct EveryHook;

impl seriatim_net::Plant for EveryHook {
    fn lost_update() -> bool {
        false
    }
    fn early_visible() -> bool {
        false
    }
    fn abort_on_disconnect() -> bool {
        false
    }
    fn reads_unchecked() -> bool {
        false
    }
    fn bound_by_pointers() -> bool {
        false
    }
    fn clean_early() -> bool {
        false
    }
    fn cleaned_beyond() -> bool {
        false
    }
    fn extra_pointers() -> u32 {
        0
    }
    fn begun(begun: seriatim_core::Begun) -> seriatim_core::Begun {
        begun
    }
    fn begin_waits() -> bool {
        false
    }
    fn wrong_base() -> bool {
        false
    }
    fn return_ignored() -> bool {
        false
    }
    fn refusal_seen_early() -> bool {
        false
    }
    fn reset_seen_early() -> bool {
        false
    }
    fn unlogged_refusal() -> bool {
        false
    }
    fn unlogged_checkpoint() -> bool {
        false
    }
    fn ack_before_sync() -> bool {
        false
    }
    fn repeat_denied() -> bool {
        false
    }
    fn clock_timestamps() -> bool {
        false
    }
    fn late_visible() -> bool {
        false
    }
    fn settle_looks() -> bool {
        false
    }
    fn forgotten_outcome() -> bool {
        false
    }
    fn expiry_early() -> bool {
        false
    }
    fn expiry_during_commit() -> bool {
        false
    }
    fn window_left_over() -> bool {
        false
    }
    fn window_reused() -> bool {
        false
    }
    fn unaccounted_visible() -> bool {
        false
    }
    fn stop_hangs() -> bool {
        false
    }
    fn history_forgotten() -> bool {
        false
    }
    fn image_without_floor() -> bool {
        false
    }
    fn mark_not_awaited() -> bool {
        false
    }
    fn answers_kept() -> bool {
        false
    }
    fn old_look() -> bool {
        false
    }
    fn lease_ignored() -> bool {
        false
    }
    fn follower_answers() -> bool {
        false
    }
}
