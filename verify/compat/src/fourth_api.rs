//! The names, methods, fields and variants that the fourth release exports. Written by `pin-api.sh`.
#![allow(unused, clippy::all)]
#![cfg_attr(rustfmt, rustfmt::skip)]
const _: () = { use seriatim_core::{Admitted, Advice, Applied, ApplyError, BATCH_LEASE_MS_MAX, BOOKMARKS_MAX, Batch, BatchPart, Begun, BlockRange, BulkCommitted, BulkEnds, CHANGE_IDS_MAX,
    CHANGE_IDS_WARN, ChangeId, ChangeIds, ChangeSet, Changes, Checkpointing, ChunkWords, CleanBound, CommitList, CommitNumber, Decided, Decision, Effect, EncodedRecord, End, FeedChange, FeedCounts,
    FeedRecord, Feeds, HOT_IDS_MAX, HistoryBlock, HistoryChange, HistoryRecord, HolderChange, HotId, IN_MEMORY_SUFFIX, ImageError, InvalidSet, InvalidTransaction, LABELS_MAX, LABEL_BYTES_MAX, LabelId,
    LabelRetention, LargeCommit, Limits, LimitsError, LoggedEntry, OUTCOMES_MAX_DEFAULT, OpenView, Outcomes, Owner, POINTERS_PER_MS, PointerSet, PrefetchedCommits, Priority, Published, Publisher,
    RESERVED_IDS_MAX, Recorded, RecordedBatch, RecoveredConflicts, RegisteredStore, Resume, STORES_MAX, STORE_NAME_BYTES_MAX, Scratch, Sequencer, SequencerTime, SliceAssembler, SliceRecord, Snapshot,
    SnapshotId, StartSample, StillWriting, StoreName, StoreNameError, StoreRefusal, Stores, Submission, TABLES_PREFIX, Terms, Ticket, TransactionView, UNREGISTERED_PARTICIPANTS, Unregistered,
    ViewGuard, Visibility, WRITES_WITHOUT_DEADLINE_MS, WritePointer, Writer, chunk_start, event, feed, resume, resume_with, text, tuple}; let _ = |it: Admitted| match it { Admitted {begun:_,
    awaited:_} => {} }; let _ = |it: Advice| match it { Advice::Passes {digest:_} | Advice::Fails {0:_} | Advice::Refused {error:_, ticket:_} | Advice::Ending {ticket:_} | Advice::Unknown {} => {} };
    let _ = |it: Applied| match it { Applied::Nothing {} | Applied::Ended {tx:_, snapshot:_} | Applied::Recorded {0:_} | Applied::Window {0:_} | Applied::Reset {0:_} => {} }; let _ = |it: ApplyError|
    match it { ApplyError::NotOpen {event:_, tx:_} | ApplyError::Repeated {0:_} | ApplyError::Backwards {old_end:_, new_start:_} => {} }; let _ = |it: Batch| match it { Batch {changes:_, parts:_,
    at_ms:_} => {} }; let _ = (Batch::bytes, Batch::cost, Batch::has_same_writes, Batch::all_parts,); let _ = |it: BatchPart| match it { BatchPart {store:_, writes:_} => {} }; let _ = |it: Begun|
    match it { Begun {first:_, count:_, snapshot:_, deadline:_, ticket:_} => {} }; let _ = |it: BlockRange| match it { BlockRange {after:_, last:_, index:_, count:_} => {} }; let _ =
    (BlockRange::ends_entry,); let _ = |it: BulkCommitted| match it { BulkCommitted {first:_, count:_, ticket:_} => {} }; let _ = (BulkCommitted::numbers,); let _ = (BulkEnds::kind,
    BulkEnds::feed_record, BulkEnds::iter, BulkEnds::events,); let _ = |it: Checkpointing| match it { Checkpointing::Taken {pointer:_, ticket:_} | Checkpointing::Repeated {} | Checkpointing::Refused
    {error:_, ticket:_} | Checkpointing::Denied {0:_} | Checkpointing::Ending {ticket:_} | Checkpointing::Unknown {} => {} }; let _ = |it: Decided| match it { Decided::One {0:_} | Decided::Bulk {0:_}
    => {} }; let _ = (Decided::commits,); let _ = |it: Decision| match it { Decision::Committed {csn:_, ticket:_} | Decision::Refused {error:_, ticket:_} | Decision::Denied {0:_} | Decision::Ending
    {ticket:_} | Decision::Unknown {} => {} }; let _ = |it: Effect| match it { Effect::Ended {0:_} | Effect::Applied {0:_} => {} }; let _ = |it: EncodedRecord| match it { EncodedRecord {kind:_,
    payload:_} => {} }; let _ = |it: End| match it { End::Ended {status:_, ticket:_} | End::Ending {ticket:_} | End::Unknown {} | End::Denied {0:_} => {} }; let _ = |it: FeedChange| match it {
    FeedChange::Create {0:_} | FeedChange::Remove {} | FeedChange::Holder {0:_, 1:_} | FeedChange::Remap {0:_} => {} }; let _ = |it: FeedCounts| match it { FeedCounts {entries:_, bytes:_, releases:_,
    dropped_consumers:_, unconfirmed_releases:_, ..} => {} }; let _ = |it: FeedRecord| match it { FeedRecord::Entries {feed:_, entries:_} | FeedRecord::Piece {feed:_, tx:_, index:_, bytes:_} |
    FeedRecord::Change {feed:_, change:_} => {} }; let _ = (FeedRecord::has_kind, FeedRecord::encode, FeedRecord::decode,); let _ = (Feeds::ids, Feeds::history_mode, Feeds::relies_on_history,
    Feeds::stores, Feeds::shared_with, Feeds::timeline, Feeds::resolve, Feeds::size, Feeds::fills, Feeds::is_empty, Feeds::has_forked, Feeds::list, Feeds::replicas, Feeds::is_due, Feeds::follow,
    Feeds::answer_if_unchanged,); let _ = |it: HistoryBlock| match it { HistoryBlock {range:_, payload:_} => {} }; let _ = (HistoryBlock::pieces, HistoryBlock::up_to,); let _ = |it: HistoryChange|
    match it { HistoryChange::Mode {0:_} | HistoryChange::DropConsumer {holder:_, released:_} | HistoryChange::GiveUpReplicas {holder:_, replicated:_, replicas:_} | _ => {} }; let _ = |it:
    HistoryRecord| match it { HistoryRecord {feed:_, change:_} => {} }; let _ = (HistoryRecord::has_kind, HistoryRecord::encode, HistoryRecord::decode,); let _ = |it: HolderChange| match it {
    HolderChange::Hold {from:_, limits:_} | HolderChange::Release {to:_, replicas:_, confirmed:_, map:_} | HolderChange::Remove {} | HolderChange::SetReplicas {0:_} => {} }; let _ = |it: ImageError|
    match it { ImageError::Version {0:_} | ImageError::Malformed {0:_} | ImageError::TooLong {0:_} => {} }; let _ = |it: InvalidTransaction| match it { InvalidTransaction {kind:_, cause:_,
    writes_until:_} => {} }; let _ = (LabelId::NONE,); let _ = |it: LabelRetention| match it { LabelRetention::Off {} | LabelRetention::Active {} | LabelRetention::Committed {} => {} }; let _ = |it:
    Limits| match it { Limits {open_max:_, conflict_index_bytes:_, large_pages:_, event_ring_slots:_, winners:_, short_timeout_ms:_, short_timeout_ms_max:_, long_timeout_ms:_, change_ids_max:_,
    change_ids_warn:_, pending_ids_max:_, batch_bytes_max:_, batch_bytes_warn:_, batches_bytes_max:_, labels:_, block_max:_} => {} }; let _ = (Limits::check, Limits::index_bytes,
    Limits::table_bytes,); let _ = |it: LimitsError| match it { LimitsError::OutOfRange {name:_, value:_, min:_, max:_} | LimitsError::NotPowerOfTwo {name:_, value:_} | LimitsError::Contradiction
    {lesser:_, value:_, greater:_, max:_} | _ => {} }; let _ = |it: LoggedEntry| match it { LoggedEntry {tx:_, label:_, staged:_, bytes:_} => {} }; let _ = |it: OpenView| match it { OpenView {tx:_,
    owner:_, label:_, checkpoints:_, kind:_, deferred:_, detached:_, deadline:_, snapshot:_, status:_} => {} }; let _ = (Outcomes::new, Outcomes::committed, Outcomes::aborted, Outcomes::get,
    Outcomes::is_empty, Outcomes::len, Outcomes::clear,); let _ = |it: Owner| match it { Owner {session:_, label:_} => {} }; let _ = |it: Priority| match it { Priority {queue:_, age_ms:_, lease_ms:_,
    reserved:_, ..} => {} }; let _ = (Priority::new,); let _ = (Published::save_image, Published::load_image, Published::batch, Published::batch_with, Published::batches_after, Published::batches_len,
    Published::batches_aside, Published::batches_bytes, Published::first_applied_after, Published::feeds, Published::has_used_feeds, Published::has_used_history, Published::apply_history_record,
    Published::feed_counts, Published::set_commit_time, Published::keep_feed_answers, Published::take_feed_answers, Published::fork_feeds, Published::supersede_timeline,
    Published::doubt_later_records, Published::unregistered, Published::admits, Published::has_registered_writers, Published::release_events, Published::tephra_events, Published::open_from,
    Published::open_pointers_from, Published::pointers_in_progress, Published::start_recording, Published::record_all_from_now, Published::stop_recording, Published::take_recorded,
    Published::take_all_recorded, Published::start_samples, Published::terms, Published::earlier_terms, Published::timeout_events, Published::remote_begins_until, Published::remote_begins_events,
    Published::has_short_holds, Published::short_holds_event, Published::learn_from, Published::new, Published::apply, Published::set_time, Published::next_snapshot, Published::differs_from,
    Published::stopped_cleanly, Published::status, Published::invalid_before, Published::invalid_transaction, Published::may_truncate, Published::invalid_after, Published::invalid,
    Published::invalid_len, Published::first_writing_after, Published::stores, Published::iter_open, Published::open, Published::open_len, Published::open_transaction, Published::checkpoints,
    Published::outcomes, Published::outcomes_len, Published::read_pointer, Published::csn, Published::window_end, Published::boot, Published::time, Published::first_free,); let _ =
    (Publisher::start_admission, Publisher::sample_plain_begins, Publisher::close_plain_begins, Publisher::take_long_timeout, Publisher::resume_feeds, Publisher::set_feed_limits,
    Publisher::change_feed, Publisher::change_history, Publisher::free_feed_space, Publisher::sequencer, Publisher::tick, Publisher::take_ticks, Publisher::push, Publisher::take_decided,
    Publisher::drained_to, Publisher::next_ticket, Publisher::publish, Publisher::batch_snapshots, Publisher::retire_snapshots, Publisher::settled_floor, Publisher::set_window_end,
    Publisher::window_end, Publisher::next_pointer, Publisher::forget, Publisher::forget_range, Publisher::refuse_long, Publisher::reset,); let _ = |it: Recorded| match it { Recorded::Block {0:_, 1:_}
    | Recorded::Removed {0:_} | _ => {} }; let _ = |it: RecordedBatch| match it { RecordedBatch {batch:_, version:_, snapshot:_, applied:_, is_aside:_, ..} => {} }; let _ = (RecoveredConflicts::new,
    RecoveredConflicts::raise_floor, RecoveredConflicts::skip_to, RecoveredConflicts::reclaim, RecoveredConflicts::rewind, RecoveredConflicts::take_memory, RecoveredConflicts::remember_sliced,
    RecoveredConflicts::catch_up,); let _ = |it: Resume| match it { Resume {next:_, window_end:_, csn:_, index_floor:_, snapshot:_, open:_, batches:_} => {} }; let _ = |it: Scratch| match it { Scratch
    {commits:_, ..} => {} }; let _ = (Scratch::new,); let _ = (Sequencer::prefetch, Sequencer::admit, Sequencer::record, Sequencer::commit_recorded, Sequencer::discard_recorded, Sequencer::begin_bulk,
    Sequencer::tick, Sequencer::timestamps, Sequencer::commit_bulk, Sequencer::commit_plain, Sequencer::abort_bulk, Sequencer::has_feeds, Sequencer::has_feed, Sequencer::stage,
    Sequencer::checked_changes, Sequencer::can_commit_slice, Sequencer::limits, Sequencer::snapshot, Sequencer::label_id, Sequencer::labels_are_full, Sequencer::label, Sequencer::hot_ids,
    Sequencer::current_hot_ids, Sequencer::pending_len, Sequencer::can_commit, Sequencer::checkpoint, Sequencer::abort, Sequencer::invalidate, Sequencer::settle, Sequencer::look, Sequencer::view,
    Sequencer::open_len, Sequencer::next_ticket, Sequencer::decided_csn,); let _ = (SliceAssembler::take,); let _ = |it: SliceRecord| match it { SliceRecord::Slice {tx:_, offset:_, ids:_} |
    SliceRecord::Commit {tx:_, len:_} => {} }; let _ = (SliceRecord::KIND_SLICE, SliceRecord::KIND_COMMIT, SliceRecord::has_kind, SliceRecord::encode_slice, SliceRecord::encode_commit,
    SliceRecord::decode, SliceRecord::published_event,); let _ = |it: StartSample| match it { StartSample {time:_, settled:_} => {} }; let _ = (StartSample::adding_event,
    StartSample::removing_event,); let _ = |it: StillWriting| match it { StillWriting {tx:_, kept:_} => {} }; let _ = (Stores::len, Stores::is_empty, Stores::get, Stores::bookmarks,
    Stores::bookmarks_of, Stores::iter, Stores::cleaned_to,); let _ = |it: Terms| match it { Terms {timeout_ms:_, snapshot_age_ms:_, write_delay_ms:_} => {} }; let _ = (Terms::max,); let _ = |it:
    Ticket| match it { Ticket {0:_} => {} }; let _ = (TransactionView::new, TransactionView::all_visible, TransactionView::with_guard, TransactionView::with_visibility,
    TransactionView::with_checkpoint, TransactionView::id, TransactionView::write_pointer, TransactionView::checkpoints, TransactionView::pointers, TransactionView::snapshot,
    TransactionView::visibility, TransactionView::is_checkpoint, TransactionView::is_own, TransactionView::is_visible, TransactionView::version_max, TransactionView::settled,
    TransactionView::prune_upper_bound,); let _ = |it: Unregistered| match it { Unregistered::Plain {} | Unregistered::Tephra {} => {} }; let _ = (Unregistered::ALL, Unregistered::name,
    Unregistered::named,); let _ = |it: Visibility| match it { Visibility::Snapshot {} | Visibility::SnapshotExcludeCurrent {} | Visibility::SnapshotAll {} => {} }; let _ =
    (Visibility::shows_all_own,); let _ = |it: Writer| match it { Writer::Plain {} | Writer::Registered {} | Writer::Tephra {} | Writer::Unknown {} => {} }; };
const _: () = { use seriatim_core::event::{Begin, Event, EventError, EventKind, IdBytes, PointerContext, put_varint, take_varint}; let _ = |it: Begin| match it { Begin {first:_, count:_, kind:_,
    deferred:_, detached:_, deadline:_, snapshot:_, settled:_} => {} }; let _ = |it: EventKind| match it { EventKind::Begin {} | EventKind::Commit {} | EventKind::Refused {} | EventKind::Aborted {} |
    EventKind::Invalidated {} | EventKind::Finished {} | EventKind::Tick {} | EventKind::Window {} | EventKind::Checkpoint {} | EventKind::Truncate {} | EventKind::TruncateBefore {} | EventKind::Reset
    {} | EventKind::Start {} | EventKind::Stop {} | EventKind::StoreRegistered {} | EventKind::StoreCleaned {} | EventKind::StoreRemoved {} | EventKind::RaftVote {} | EventKind::RaftEntry {} |
    EventKind::BatchRecorded {} | EventKind::BatchApplied {} | EventKind::BatchAside {} => {} }; let _ = (PointerContext::put_end,); };
const _: () = { use seriatim_core::feed::{FEEDS_MAX, FeedError, FeedId, FeedInfo, FeedLimit, FeedMap, FeedPage, FeedPiece, FeedPosition, FeedPositionError, FeedReply, FeedRequest, FeedWrites, Follow,
    HOLDERS_MAX, HistoryInfo, HistoryMode, HolderInfo, HolderKind, HolderLimits, MAP_BYTES_MAX, PIECES_MAX, PIECE_BYTES_MAX, PIECE_OVERHEAD_BYTES, Release, Remap, StoreHistory, TAILS_BYTES_MAX,
    TAIL_BYTES_MAX, TailCause, Timeline}; let _ = |it: FeedError| match it { FeedError::UnknownFeed {0:_} | FeedError::UnknownHolder {0:_} | FeedError::WrongKind {0:_} | FeedError::Dropped {holder:_,
    start:_} | FeedError::BeforeTail {start:_} | FeedError::Ahead {end:_} | FeedError::Forked {at:_, settled:_} | FeedError::Restored {holder:_, at:_} | FeedError::UnknownTimeline {0:_} |
    FeedError::TailFull {cause:_, bytes_max:_} | FeedError::ReplicasAbsent {holder:_, confirmed:_, replicas:_} | FeedError::MapChanged {} | FeedError::Pieces {tx:_, staged:_, named:_} |
    FeedError::OtherPiece {tx:_, index:_} | FeedError::OverLimit {what:_, value:_, max:_} | FeedError::Unsupported {} | FeedError::Overloaded {0:_} | FeedError::Commit {0:_} | _ => {} }; let _ = |it:
    FeedId| match it { FeedId {0:_} => {} }; let _ = |it: FeedInfo| match it { FeedInfo {feed:_, timeline:_, start:_, last:_, bytes:_, bytes_max:_, holders:_, map:_} => {} }; let _ =
    (FeedInfo::staged_bytes,); let _ = |it: FeedLimit| match it { FeedLimit::PieceBytes {} | FeedLimit::Pieces {} | FeedLimit::EntryBytes {} | FeedLimit::Feeds {} | FeedLimit::Holders {} |
    FeedLimit::HolderAge {} | FeedLimit::HolderBytes {} | FeedLimit::Follows {} | FeedLimit::MapBytes {} | _ => {} }; let _ = |it: FeedMap| match it { FeedMap {id:_, bytes:_} => {} }; let _ = |it:
    FeedPage| match it { FeedPage {timeline:_, start:_, last:_, complete_to:_, pieces:_} => {} }; let _ = |it: FeedPiece| match it { FeedPiece {csn:_, tx:_, at_ms:_, label:_, index:_, count:_,
    bytes:_} => {} }; let _ = |it: FeedPosition| match it { FeedPosition {timeline:_, csn:_} => {} }; let _ = |it: FeedPositionError| match it { FeedPositionError {} => {} }; let _ = |it: FeedReply|
    match it { FeedReply::Done {} | FeedReply::Feeds {0:_} | FeedReply::Page {0:_} | FeedReply::Held {0:_} | FeedReply::History {0:_} | FeedReply::ShortBound {0:_} | _ => {} }; let _ = |it:
    FeedRequest| match it { FeedRequest::Create {feed:_, stores:_} | FeedRequest::Remove {0:_} | FeedRequest::List {0:_} | FeedRequest::Follow {0:_} | FeedRequest::Stage {tx:_, feed:_, index:_,
    bytes:_} | FeedRequest::Hold {feed:_, holder:_, from:_, limits:_} | FeedRequest::Release {0:_} | FeedRequest::RemoveHolder {feed:_, holder:_} | FeedRequest::SetReplicas {feed:_, holder:_,
    replicas:_} | FeedRequest::Remap {0:_, 1:_} | FeedRequest::History {0:_} | FeedRequest::Repair {feed:_, holder:_, at:_} | FeedRequest::ShortBound {} | FeedRequest::HoldShortBound {hold:_, at:_} |
    _ => {} }; let _ = |it: FeedWrites| match it { FeedWrites {feed:_, staged:_, bytes:_} => {} }; let _ = (FeedWrites::next_piece,); let _ = |it: Follow| match it { Follow {feed:_, after:_, skip:_,
    needs:_, wait_ms:_, bytes_max:_} => {} }; let _ = |it: HistoryInfo| match it { HistoryInfo {mode:_, start:_, bytes:_, bytes_max:_, age_ms:_, age_ms_max:_, is_damaged:_, is_incomplete:_, stores:_,
    ..} => {} }; let _ = |it: HistoryMode| match it { HistoryMode::Off {} | HistoryMode::On {} | HistoryMode::StrictReplicas {} | _ => {} }; let _ = (HistoryMode::from_u8, HistoryMode::name,); let _ =
    |it: HolderInfo| match it { HolderInfo {name:_, kind:_, released:_, bytes:_, oldest_ms:_, absent_replicas:_} => {} }; let _ = |it: HolderKind| match it { HolderKind::Store {replicas:_} |
    HolderKind::Consumer {0:_} | HolderKind::Dropped {} => {} }; let _ = |it: HolderLimits| match it { HolderLimits {age_ms:_, bytes:_} => {} }; let _ = (HolderLimits::NONE,
    HolderLimits::WITHOUT_HISTORY, HolderLimits::without_history, HolderLimits::with_history,); let _ = |it: Release| match it { Release {feed:_, holder:_, to:_, replicas:_, confirmed:_, map:_} => {}
    }; let _ = |it: Remap| match it { Remap {replaces:_, map:_, stores:_, gains:_} => {} }; let _ = |it: StoreHistory| match it { StoreHistory {name:_, replicated:_, repaired_to:_,
    has_given_up_replicas:_, ..} => {} }; let _ = (StoreHistory::new,); let _ = |it: TailCause| match it { TailCause::Store {0:_} | TailCause::Staged {} | TailCause::OtherFeed {0:_} => {} }; let _ =
    |it: Timeline| match it { Timeline {0:_} => {} }; let _ = (Timeline::BOOT_BITS,); };
const _: () = { use seriatim_core::text::{conflict_winner, escape, invalid_reason, key_as_tuple, needs_escape, quote, quote_key, with_causes};  };
const _: () = { use seriatim_core::tuple::{BigInt, Element, NESTING_MAX, Pack, PackElement, Tuple, TupleError, Unpack, UnpackElement, Uuid, pack, range, unpack}; let _ = (BigInt::is_negative,
    BigInt::magnitude,); let _ = |it: Element| match it { Element::Null {} | Element::Bytes {0:_} | Element::Text {0:_} | Element::Tuple {0:_} | Element::Int {0:_} | Element::BigInt {0:_} |
    Element::Float32 {0:_} | Element::Float64 {0:_} | Element::Bool {0:_} | Element::Uuid {0:_} | _ => {} }; let _ = (Tuple::new, Tuple::into_elements,); let _ = |it: TupleError| match it {
    TupleError::Malformed {offset:_, problem:_} | TupleError::TooDeep {} | TupleError::Length {expected:_, found:_} | TupleError::WrongType {expected:_, found:_} | TupleError::Syntax {column:_,
    expected:_} | _ => {} }; let _ = |it: Uuid| match it { Uuid {0:_} => {} }; };
const _: () = { use seriatim_wal::{AppendError, ArchiveError, Archived, ArchivedImage, BLOCK_BYTES, BadImage, BadOption, Buffer, Content, Cut, DetachedGroup, Digest, DiskOptions, DiskSpace,
    DiskStorage, Engine, FORMAT_VERSION, Fault, FileBytes, FileName, Files, Finished, ForeignReason, FoundImage, GROUP_HEADER_BYTES, Group, GroupHeader, HISTORY_DIRECTORY, HistoryFiles, Image,
    ImageFailed, ImageFile, ImageFileError, Inspection, Job, Listing, LockError, Log, LogRange, Lsn, MemoryHistory, MemoryStorage, NETWORK_MARKER, OpenError, Options, Poisoned, RECORD_BYTES_MAX,
    Record, RecordBuffer, Records, Recovered, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, SaveError, SegmentFile, SegmentGroups, SegmentState, SegmentWrite, SequencerId, Source, Stamp, Stats, Storage,
    SubmitError, Submitted, Successor, SyncMode, Wait, archive, create_directory, create_private_file, is_empty_history}; let _ = |it: AppendError| match it { AppendError::Full {bytes:_, bytes_max:_}
    | AppendError::DiskFull {0:_} | AppendError::NoSegment {0:_} | AppendError::TooLarge {bytes:_, bytes_max:_} | AppendError::Poisoned {0:_} | _ => {} }; let _ = |it: ArchiveError| match it {
    ArchiveError::Open {0:_} | ArchiveError::Itself {directory:_} | ArchiveError::Busy {archive:_} | ArchiveError::Served {archive:_} | ArchiveError::OtherDirectory {archive:_} | ArchiveError::Outrun
    {directory:_} | _ => {} }; let _ = |it: Archived| match it { Archived {segments:_, images:_, bytes:_, bad_images:_} => {} }; let _ = |it: ArchivedImage| match it { ArchivedImage {covers:_,
    created_ms:_, bytes:_} => {} }; let _ = |it: BadImage| match it { BadImage {file:_, covers:_} => {} }; let _ = |it: BadOption| match it { BadOption {setting:_, value:_, from:_, to:_, ..} => {} };
    let _ = (Buffer::new, Buffer::index,); let _ = |it: Cut| match it { Cut {file:_, offset:_, records:_, fault:_} => {} }; let _ = (DetachedGroup::records, DetachedGroup::payload_bytes,
    DetachedGroup::bytes_with, DetachedGroup::push, DetachedGroup::push_all, DetachedGroup::seal,); let _ = |it: Digest| match it { Digest {0:_} => {} }; let _ = |it: DiskOptions| match it {
    DiskOptions {engine:_, sync:_} => {} }; let _ = |it: DiskSpace| match it { DiskSpace {free_bytes:_, total_bytes:_} => {} }; let _ = |it: Engine| match it { Engine::Auto {} | Engine::Uring {} |
    Engine::Thread {} => {} }; let _ = |it: Fault| match it { Fault::EndOfFile {} | Fault::NoHeader {} | Fault::HeaderChecksum {} | Fault::OtherUse {} | Fault::Version {0:_} | Fault::Misplaced
    {block:_} | Fault::OutOfOrder {expected:_, found:_} | Fault::Chain {} | Fault::Length {payload_bytes:_} | Fault::Digest {} | Fault::Records {} | Fault::SegmentHeader {} | Fault::SegmentChain
    {previous:_, previous_end:_} | _ => {} }; let _ = |it: FileName| match it { FileName::Identity {} | FileName::Segment {0:_} | FileName::Image {0:_} => {} }; let _ = (FileName::parse,); let _ =
    |it: Finished| match it { Finished::Prepared {segment:_, result:_} | Finished::Saved {file:_, result:_} | Finished::Untidy {file:_, error:_} => {} }; let _ = |it: ForeignReason| match it {
    ForeignReason::NoIdentity {} | ForeignReason::NoStore {} | ForeignReason::OtherStore {found:_, expected:_} | ForeignReason::Misnamed {segment:_} | ForeignReason::OtherFile {} => {} }; let _ = |it:
    FoundImage| match it { FoundImage {covers:_, path:_, bytes:_, checked:_} => {} }; let _ = (Group::of_verified, Group::of_loose, Group::header, Group::stamp, Group::records, Group::payload,); let _
    = |it: GroupHeader| match it { GroupHeader {segment:_, block:_, stamp:_, first:_, records:_, payload_bytes:_, previous:_, digest:_} => {} }; let _ = (GroupHeader::store_of_loose,
    GroupHeader::of_loose, GroupHeader::next, GroupHeader::last, GroupHeader::padded_bytes,); let _ = |it: Image| match it { Image {covers:_, ..} => {} }; let _ = (Image::file, Image::bytes,); let _ =
    |it: ImageFailed| match it { ImageFailed {covers:_, source:_} => {} }; let _ = |it: ImageFile| match it { ImageFile {store:_, covers:_, token:_, created_ms:_, content:_} => {} }; let _ =
    (ImageFile::load, ImageFile::read, ImageFile::write,); let _ = |it: ImageFileError| match it { ImageFileError::NotAnImage {} | ImageFileError::Damaged {} | ImageFileError::Misplaced {} |
    ImageFileError::Version {0:_} => {} }; let _ = (Inspection::store, Inspection::others, Inspection::segments, Inspection::groups, Inspection::images, Inspection::recover, Inspection::check_all,
    Inspection::was_served, Inspection::stretches, Inspection::image, Inspection::faults,); let _ = |it: Job| match it { Job::Prepare {segment:_, bytes:_, source:_, is_urgent:_, again:_} | Job::Seal
    {segment:_, bytes:_} | Job::Remove {0:_} | Job::Save {file:_, content:_} => {} }; let _ = |it: Listing| match it { Listing {files:_, others:_} => {} }; let _ = |it: LockError| match it {
    LockError::Held {directory:_} | LockError::Occupied {file:_} | LockError::Io {action:_, path:_, source:_} => {} }; let _ = |it: LogRange| match it { LogRange {first:_, last:_, begun_ms:_,
    last_stamp:_, images:_, bytes:_, ..} => {} }; let _ = (LogRange::segments,); let _ = |it: Lsn| match it { Lsn {0:_} => {} }; let _ = (Lsn::ZERO, Lsn::plus,); let _ =
    (MemoryHistory::set_capacity_bytes, MemoryHistory::set_write_error, MemoryHistory::set_unreadable, MemoryHistory::use_threads, MemoryHistory::damage,); let _ = (MemoryStorage::new,
    MemoryStorage::with_seed, MemoryStorage::set_capacity_bytes, MemoryStorage::assume_page_cache, MemoryStorage::set_initial_segment_bytes, MemoryStorage::set_prepare_error,
    MemoryStorage::set_history, MemoryStorage::memory_history, MemoryStorage::used_bytes, MemoryStorage::file, MemoryStorage::set_file, MemoryStorage::fork,); let _ = |it: OpenError| match it {
    OpenError::Option {0:_} | OpenError::Locked {directory:_} | OpenError::Foreign {file:_, reason:_} | OpenError::Newer {file:_, found:_, known:_} | OpenError::Corrupt {file:_, offset:_, fault:_,
    successor:_} | OpenError::BadIdentity {file:_} | OpenError::Missing {directory:_, first:_, last:_} | OpenError::Io {action:_, file:_, source:_} | _ => {} }; let _ = |it: Options| match it {
    Options {segment_bytes:_, group_bytes_max:_, segments_ahead:_, images_kept:_, store:_, created_ms:_, ..} => {} }; let _ = |it: Poisoned| match it { Poisoned {segment:_, offset:_, error:_} => {} };
    let _ = |it: Record| match it { Record {lsn:_, kind:_, payload:_} => {} }; let _ = (RecordBuffer::clear, RecordBuffer::push, RecordBuffer::records, RecordBuffer::bytes,); let _ = |it: Recovered|
    match it { Recovered {store:_, image:_, bad_images:_, cut:_, durable:_, last_stamp:_, ..} => {} }; let _ = (Recovered::latest_time_ms, Recovered::groups,); let _ = |it: SaveError| match it {
    SaveError::Busy {} | SaveError::NotDurable {covers:_, durable:_} | SaveError::NotNewer {newest:_} | SaveError::Poisoned {0:_} | _ => {} }; let _ = |it: SegmentFile| match it { SegmentFile
    {segment:_, bytes:_, state:_} => {} }; let _ = |it: SegmentGroups| match it { SegmentGroups {end:_, ..} => {} }; let _ = (SegmentGroups::iter,); let _ = |it: SegmentState| match it {
    SegmentState::Ready {} | SegmentState::Used {first:_, token:_, created_ms:_, previous:_, previous_end:_} | SegmentState::Unreadable {} | SegmentState::Foreign {} => {} }; let _ = |it:
    SegmentWrite| match it { SegmentWrite {segment:_, offset:_, buffer:_, range:_} => {} }; let _ = |it: SequencerId| match it { SequencerId {0:_} => {} }; let _ = |it: Source| match it { Source::New
    {} | Source::Recycle {0:_} | Source::Existing {} => {} }; let _ = |it: Stamp| match it { Stamp {token:_, first_csn:_, commits:_, commit_time_ms:_, sequencer_time_ms:_} => {} }; let _ = |it: Stats|
    match it { Stats {groups:_, closing_groups:_, records:_, payload_bytes:_, written_bytes:_, segments_used:_, segments_ready:_, segment_shortage:_, images_saved:_, untidy_files:_} => {} }; let _ =
    |it: SubmitError| match it { SubmitError::OldToken {token:_, newest:_} | SubmitError::Poisoned {0:_} | _ => {} }; let _ = |it: Submitted| match it { Submitted {first:_, last:_, bytes:_} => {} };
    let _ = |it: Successor| match it { Successor {file:_, offset:_} => {} }; let _ = |it: SyncMode| match it { SyncMode::Probe {} | SyncMode::Direct {} | SyncMode::Buffered {} => {} }; let _ = |it:
    Wait| match it { Wait::No {} | Wait::Yes {} => {} }; };
const _: () = { use seriatim_quorum::{AbortEffect, Activity, CommitError, Divergence, NoReason, Outcome, Prepared, Quorum, QuorumCommit, QuorumMember, ReplicatedLog, STALLED_AFTER, Solo,
    StallDetector, Tail, Term, Vote, raft}; let _ = |it: AbortEffect| match it { AbortEffect::Discarded {0:_} | AbortEffect::IgnoredUnseen {} | AbortEffect::IgnoredStale {} | AbortEffect::TooLate {}
    => {} }; let _ = |it: Activity| match it { Activity {completed:_, is_pending:_} => {} }; let _ = |it: CommitError| match it { CommitError::NotPrepared {} | CommitError::Differs {asked:_,
    prepared:_} | CommitError::Poisoned {0:_} | CommitError::Diverged {0:_} | _ => {} }; let _ = |it: Divergence| match it { Divergence {0:_} => {} }; let _ = |it: NoReason| match it {
    NoReason::StaleToken {token:_, current:_} | NoReason::Fault {0:_} | NoReason::Counter {expected:_, found:_} | NoReason::Time {last:_, found:_} | NoReason::Chain {} | _ => {} }; let _ = |it:
    Outcome| match it { Outcome::Pending {} | Outcome::Committed {} | Outcome::Unknown {} => {} }; let _ = |it: Prepared| match it { Prepared {token:_, commit_time_ms:_, digest:_} => {} }; let _ =
    (StallDetector::sample, StallDetector::pending_for, StallDetector::latency, StallDetector::is_stalled, StallDetector::is_idle,); let _ = |it: Tail| match it { Tail {next:_, digest:_,
    commit_time_ms:_} => {} }; let _ = (Tail::after, Tail::check, Tail::vote,); let _ = |it: Term| match it { Term {0:_} => {} }; let _ = |it: Vote| match it { Vote::Yes {} | Vote::No {0:_} => {} };
    };
const _: () = { use seriatim_quorum::raft::{Change, ChangeRefusal, Forgetful, FoundError, KIND_ENTRY, KIND_VOTE, LARGE_STATE_BYTES, LEASE, Malformed, Member, MemberId, MemberRecord, MemberStatus,
    Members, Memory, NotCaughtUp, PROMISE, Raft, RaftBug, RaftOptions, Reach, SharedGroup, Standing, Standpoint, TICK, state_of}; let _ = |it: Change| match it { Change::Add {0:_} | Change::Promote
    {0:_} | Change::Remove {0:_} => {} }; let _ = |it: ChangeRefusal| match it { ChangeRefusal::NotLeader {} | ChangeRefusal::UnderWay {} | ChangeRefusal::NotFound {0:_} | ChangeRefusal::NotCaughtUp
    {0:_, 1:_} | ChangeRefusal::LastVoter {0:_} | ChangeRefusal::AddressTaken {0:_} | _ => {} }; let _ = |it: Forgetful| match it { Forgetful {} => {} }; let _ = |it: FoundError| match it {
    FoundError::Removed {} | FoundError::Append {0:_} | FoundError::Submit {0:_} | FoundError::Poisoned {0:_} | FoundError::Save {0:_} | FoundError::Image {0:_} | _ => {} }; let _ = |it: Malformed|
    match it { Malformed {} => {} }; let _ = |it: Member| match it { Member {id:_, peers:_, clients:_, rack:_, votes:_} => {} }; let _ = |it: MemberRecord| match it { MemberRecord::Vote {member:_,
    term:_, vote:_, commit:_} | MemberRecord::Entry {index:_, term:_, change:_, group:_} => {} }; let _ = (MemberRecord::read,); let _ = |it: MemberStatus| match it { MemberStatus {member:_,
    matched:_, heard:_} => {} }; let _ = (Members::founder, Members::iter, Members::get, Members::voters,); let _ = (Memory::of_image, Memory::take, Memory::member,); let _ = |it: NotCaughtUp| match
    it { NotCaughtUp::NoMember {} | NotCaughtUp::Learner {} | NotCaughtUp::NoLeader {} | NotCaughtUp::Behind {} | _ => {} }; let _ = |it: RaftBug| match it { RaftBug::AnswerBeforeSync {} |
    RaftBug::VoteForgotten {} | RaftBug::ServeWhenChosen {} | RaftBug::NoPromiseAfterStart {} | RaftBug::PromiseBroken {} | RaftBug::LeaseTooLong {} | RaftBug::LeaseFromAnswer {} |
    RaftBug::LeaseKeptOnTransfer {} | RaftBug::LeaseByOne {} | RaftBug::StateNotSaved {} | RaftBug::LastEntryForgotten {} | RaftBug::LearnersCount {} => {} }; let _ = |it: RaftOptions| match it {
    RaftOptions {two_racks:_, ..} => {} }; let _ = |it: Reach| match it { Reach::Committed {} | Reach::Everything {} => {} }; let _ = (SharedGroup::group,); let _ = |it: Standing| match it {
    Standing::Follows {0:_} | Standing::Elected {} | Standing::Leads {0:_} => {} }; let _ = (Standpoint::member, Standpoint::members, Standpoint::last,); };
const _: () = { use seriatim_wire::{Alarm, AlarmInfo, Alarms, BLOCK_MAX_DEFAULT, BODY_BYTES_MAX, BatchAction, BatchInfo, BatchReply, BatchRequest, BeginRequest, Block, Bools, Checkpoints, CleanBound,
    CleanHolder, CommitItem, CommitItems, DecodeError, ErrorCode, ErrorReply, FLAG_CHAINED, FLAG_DEFER_SYNC, FLAG_MORE, FLAG_PRIORITY, FLAG_QUEUED, FLAG_REGISTERED, FLAG_REGISTRY, Features, Fenced,
    Frame, FrameBuffer, FrameWriter, Frames, HEADER_BYTES, HELLO_BYTES_MAX, Hello, HelloLimits, HelloReply, IMAGE_PAGE_BYTES_MAX, ImagePage, ImageRequest, ListKind, ListRequest, Listing, MAGIC,
    MEMBERS_MAX, MEMBER_TEXT_BYTES_MAX, MemberInfo, MemberRole, Members, MembersChange, MembersRefusal, Op, Outcomes, PartInfo, Pointers, PruneReport, Queue, RecordRequest, Recorded, Reply, Request,
    Results, Role, SequencerId, SnapshotBytes, State, Statuses, StoreRefusal, StoreReply, StoreRequest, TransactionInfo, Truncated, VERSION, Writes, commit_item_bytes, decode_snapshot,
    encode_snapshot, feed, is_member_address, put_checkpoint_item, put_commit_item, put_write, reply, request, samples, tables}; let _ = |it: Alarm| match it { Alarm::DiskFull {} | Alarm::NoQuorum {}
    | Alarm::CertificateExpired {} | Alarm::CertificateExpires {} | Alarm::Panicked {} | Alarm::OldTransaction {} | Alarm::BatchesQuarantined {} => {} }; let _ = (Alarm::ALL, Alarm::name, Alarm::what,
    Alarm::next_step,); let _ = (AlarmInfo::DISK_STALLED, AlarmInfo::REPLICATION_STALLED, AlarmInfo::DISK_FAILING, AlarmInfo::TEPHRA_INVALID_LIST, AlarmInfo::STORE_NOT_CLEANED,
    AlarmInfo::CLEANING_HELD_BACK, AlarmInfo::INVALID_PILE_UP, AlarmInfo::TAIL_FULL, AlarmInfo::TAIL_HALF_FULL, AlarmInfo::REPLICAS_ABSENT, AlarmInfo::CONSUMER_DROPPED, AlarmInfo::REPLICA_GIVEN_UP,
    AlarmInfo::HISTORY_DAMAGED, AlarmInfo::HISTORY_INCOMPLETE, AlarmInfo::STORE_LOST, AlarmInfo::BACKUP_OLD, AlarmInfo::OF_TABLES, AlarmInfo::all, AlarmInfo::name, AlarmInfo::what,
    AlarmInfo::next_step,); let _ = |it: Alarms| match it { Alarms {0:_} => {} }; let _ = (Alarms::with, Alarms::has, Alarms::set, Alarms::contains, Alarms::active, Alarms::iter,); let _ = |it:
    BatchAction| match it { BatchAction::SetAside {} | BatchAction::Retry {} | BatchAction::Discard {} => {} }; let _ = |it: BatchInfo| match it { BatchInfo {tx:_, version:_, at_ms:_, failed:_,
    applied:_, is_aside:_, parts:_} => {} }; let _ = |it: BatchReply| match it { BatchReply::Recorded {0:_} | BatchReply::Leased {0:_} | BatchReply::Applied {0:_} | BatchReply::Failed {0:_} |
    BatchReply::Listed {0:_} | BatchReply::Managed {0:_} => {} }; let _ = (BatchReply::op,); let _ = |it: BatchRequest| match it { BatchRequest::Record {0:_} | BatchRequest::Lease {stores:_, max:_,
    lease_ms:_} | BatchRequest::Applied {tx:_, parts:_} | BatchRequest::Failed {tx:_, unreadable:_} | BatchRequest::List {after:_, max:_, with_writes:_} | BatchRequest::Manage {tx:_, act:_} => {} };
    let _ = (BatchRequest::op, BatchRequest::check, BatchRequest::recorded_bytes,); let _ = |it: BeginRequest| match it { BeginRequest {options:_, count:_, base:_, label:_} => {} }; let _ = |it:
    Block| match it { Block {first:_, count:_} => {} }; let _ = (Block::iter,); let _ = (Bools::iter, Bools::len, Bools::is_empty,); let _ = |it: CleanHolder| match it { CleanHolder::Nothing {} |
    CleanHolder::Open {0:_} | CleanHolder::Deciding {0:_} | CleanHolder::Recorded {0:_} | CleanHolder::Applying {tx:_, remaining_ms:_} | CleanHolder::Writing {tx:_, kind:_, cause:_, remaining_ms:_} =>
    {} }; let _ = |it: CommitItem| match it { CommitItem {tx:_, checkpoints:_, checked:_, writes:_, reads:_, marks:_} => {} }; let _ = (CommitItem::first_of, CommitItem::ids_len,
    CommitItem::change_set,); let _ = (CommitItems::bytes, CommitItems::list_into, CommitItems::append_to,); let _ = |it: DecodeError| match it { DecodeError::FrameTooLarge {len:_, max:_} |
    DecodeError::UnknownOp {0:_} | DecodeError::UnknownFlags {what:_, flags:_} | DecodeError::UnknownNumber {what:_, code:_} | DecodeError::TooShort {} | DecodeError::TooLong {extra:_} |
    DecodeError::OutOfRange {what:_, value:_} | DecodeError::CountTooLarge {what:_, value:_} | DecodeError::TooMany {what:_, max:_} | DecodeError::NotText {what:_} | DecodeError::BadMagic {0:_} |
    DecodeError::WrongBase {new:_, named:_, have:_} | DecodeError::DigestMismatch {number:_, computed:_, sent:_} | _ => {} }; let _ = (DecodeError::code, DecodeError::numbers,); let _ = |it:
    ErrorCode| match it { ErrorCode::FrameTooLarge {} | ErrorCode::UnknownOp {} | ErrorCode::BadVersion {} | ErrorCode::NotHello {} | ErrorCode::Malformed {} | ErrorCode::LimitExceeded {} |
    ErrorCode::Overloaded {} | ErrorCode::DiskFull {} | ErrorCode::ShuttingDown {} | ErrorCode::WrongStore {} | ErrorCode::NotLeader {} | ErrorCode::Unauthorized {} | ErrorCode::LogFailed {} |
    ErrorCode::TooManyConnections {} | ErrorCode::SlowReader {} | ErrorCode::StillQueued {} | ErrorCode::Other {0:_} | _ => {} }; let _ = (ErrorCode::to_u16, ErrorCode::from_u16, ErrorCode::closes,
    ErrorCode::is_retryable,); let _ = |it: ErrorReply| match it { ErrorReply {code:_, closes:_, asked:_, limit:_, message:_} => {} }; let _ = (ErrorReply::new, ErrorReply::with_numbers,
    ErrorReply::encode,); let _ = |it: Features| match it { Features {0:_} => {} }; let _ = (Features::CHAINED_BEGIN, Features::QUEUED_BEGIN, Features::BOOKMARKS, Features::REGISTERED_BEGIN,
    Features::PRIORITY, Features::FEEDS, Features::TABLES, Features::HISTORY, Features::SHORT_BOUND, Features::VIA_TABLES, Features::ALL, Features::contains, Features::of_hello_reply,); let _ = |it:
    Fenced| match it { Fenced::Passed {} | Fenced::TimedOut {0:_} => {} }; let _ = |it: Frame| match it { Frame {op:_, flags:_, id:_, body:_} => {} }; let _ = (FrameBuffer::new, FrameBuffer::allow,
    FrameBuffer::len, FrameBuffer::is_empty, FrameBuffer::bytes, FrameBuffer::capacity, FrameBuffer::extend, FrameBuffer::room, FrameBuffer::filled, FrameBuffer::next_frame, FrameBuffer::frames,
    FrameBuffer::announced, FrameBuffer::consume, FrameBuffer::release,); let _ = (FrameWriter::request, FrameWriter::feed_request, FrameWriter::patient, FrameWriter::reply, FrameWriter::body,
    FrameWriter::finish,); let _ = (Frames::new, Frames::allow, Frames::taken, Frames::next,); let _ = |it: Hello| match it { Hello {version_min:_, version_max:_, session:_, store:_, label:_,
    credentials:_} => {} }; let _ = (Hello::new, Hello::choose_version, Hello::encode, Hello::encode_for_sequencer, Hello::asks_for_sequencer, Hello::encode_for_token_names,
    Hello::asks_for_token_names,); let _ = |it: HelloLimits| match it { HelloLimits {body_bytes:_, change_ids:_, block:_, snapshot_age_ms:_, grace_ms:_} => {} }; let _ = |it: HelloReply| match it {
    HelloReply {version:_, store:_, boot:_, server_time_ms:_, limits:_} => {} }; let _ = (HelloReply::encode, HelloReply::encode_with,); let _ = |it: ImagePage| match it { ImagePage {number:_,
    total:_, bytes:_} => {} }; let _ = |it: ImageRequest| match it { ImageRequest {number:_, offset:_} => {} }; let _ = |it: ListKind| match it { ListKind::Open {} | ListKind::Invalid {} => {} }; let
    _ = |it: ListRequest| match it { ListRequest {kind:_, after:_, max:_} => {} }; let _ = |it: Listing| match it { Listing {more:_, ..} => {} }; let _ = |it: MemberInfo| match it { MemberInfo {id:_,
    peer:_, client:_, rack:_, role:_, matched:_, heard_ms:_} => {} }; let _ = |it: MemberRole| match it { MemberRole::Voter {} | MemberRole::Learner {} => {} }; let _ = (MemberRole::name,); let _ =
    |it: Members| match it { Members {me:_, leader:_, token:_, committed:_, applied:_, lines:_} => {} }; let _ = (Members::leading,); let _ = |it: MembersChange| match it { MembersChange::Add {id:_,
    peer:_, client:_, rack:_} | MembersChange::Promote {id:_} | MembersChange::Remove {id:_} | MembersChange::Transfer {id:_} => {} }; let _ = (MembersChange::id, MembersChange::check,); let _ = |it:
    MembersRefusal| match it { MembersRefusal::NoCluster {} | MembersRefusal::NotFound {} | MembersRefusal::AlreadyThere {} | MembersRefusal::ChangeUnderWay {} | MembersRefusal::NotCaughtUp {behind:_}
    | MembersRefusal::LastVoter {} | MembersRefusal::NoMajority {voters:_, heard:_} | MembersRefusal::NotVoter {} | MembersRefusal::NoSuchAddress {} | MembersRefusal::TimedOut {} => {} }; let _ = |it:
    Op| match it { Op::Hello {} | Op::Begin {} | Op::Commit {} | Op::Abort {} | Op::Invalidate {} | Op::Status {} | Op::Settle {} | Op::Snapshot {} | Op::Timestamps {} | Op::State {} | Op::List {} |
    Op::Reset {} | Op::Ping {} | Op::CanCommit {} | Op::Checkpoint {} | Op::Truncate {} | Op::TruncateBefore {} | Op::Fence {} | Op::Image {} | Op::RegisterStore {} | Op::RemoveStore {} |
    Op::CleanBound {} | Op::StoreCleaned {} | Op::Pruning {} | Op::HotIds {} | Op::Members {} | Op::ChangeMembers {} | Op::Record {} | Op::LeaseBatches {} | Op::BatchApplied {} | Op::BatchFailed {} |
    Op::ListBatches {} | Op::ManageBatch {} => {} }; let _ = (Op::REPLY, Op::ERROR, Op::from_u8,); let _ = |it: PartInfo| match it { PartInfo {store:_, bytes:_, writes:_} => {} }; let _ =
    (Pointers::len, Pointers::is_empty, Pointers::iter,); let _ = |it: PruneReport| match it { PruneReport {bounds:_, invalid:_, holder:_, stores:_} => {} }; let _ = (PruneReport::slowest,); let _ =
    |it: Queue| match it { Queue {id:_, wait_ms:_} => {} }; let _ = (Queue::of, Queue::priority_of,); let _ = |it: RecordRequest| match it { RecordRequest {tx:_, blind:_, checkpoints:_, changes:_,
    parts:_} => {} }; let _ = |it: Recorded| match it { Recorded {version:_, lease_ms:_} => {} }; let _ = |it: Reply| match it { Reply::Hello {0:_} | Reply::Begin {0:_} | Reply::Commit {0:_} |
    Reply::Abort {0:_} | Reply::Invalidate {0:_} | Reply::Status {0:_} | Reply::Settle {0:_} | Reply::Snapshot {0:_} | Reply::Timestamps {0:_} | Reply::State {0:_} | Reply::List {0:_} | Reply::Reset
    {floor:_} | Reply::Ping {0:_} | Reply::CanCommit {0:_} | Reply::Checkpoint {0:_} | Reply::Truncate {0:_} | Reply::TruncateBefore {0:_} | Reply::Fence {0:_} | Reply::Image {0:_} | Reply::Store
    {0:_} | Reply::HotIds {0:_} | Reply::Members {0:_} | Reply::ChangeMembers {0:_} | Reply::Batch {0:_} | Reply::Error {0:_} => {} }; let _ = (Reply::decode, Reply::decode_body,); let _ = |it:
    Request| match it { Request::Hello {0:_} | Request::Begin {0:_} | Request::Commit {0:_} | Request::Abort {0:_} | Request::Invalidate {0:_} | Request::Status {0:_} | Request::Settle {0:_} |
    Request::Snapshot {base:_} | Request::Timestamps {count:_} | Request::State {} | Request::List {0:_} | Request::Reset {store:_} | Request::Ping {0:_} | Request::CanCommit {0:_} |
    Request::Checkpoint {0:_} | Request::Truncate {0:_} | Request::TruncateBefore {bound:_} | Request::Fence {timeout_ms:_} | Request::Image {0:_} | Request::Store {0:_} | Request::HotIds {} |
    Request::Members {} | Request::ChangeMembers {0:_} | Request::Batch {0:_} => {} }; let _ = (Request::decode,); let _ = |it: Role| match it { Role::Client {} | Role::Admin {} => {} }; let _ =
    (Role::ALL, Role::number, Role::from_number, Role::name,); let _ = |it: SequencerId| match it { SequencerId {0:_} => {} }; let _ = |it: SnapshotBytes| match it { SnapshotBytes {0:_} => {} }; let _
    = (SnapshotBytes::is_unchanged, SnapshotBytes::is_whole, SnapshotBytes::decode, SnapshotBytes::decode_beside,); let _ = |it: State| match it { State {store:_, boot:_, uptime_ms:_,
    server_time_ms:_, sequencer_time_ms:_, snapshot:_, read_pointer:_, csn:_, next_pointer:_, window_end:_, visibility_bound:_, open:_, invalid:_, excluded:_, outcomes:_, connections:_, durable_lsn:_,
    alarms:_, durable:_, storage:_, version:_} => {} }; let _ = |it: StoreReply| match it { StoreReply::Registered {0:_} | StoreReply::Removed {0:_} | StoreReply::CleanBound {0:_} |
    StoreReply::Cleaned {0:_} | StoreReply::Pruning {0:_} => {} }; let _ = (StoreReply::op,); let _ = |it: StoreRequest| match it { StoreRequest::Register {name:_} | StoreRequest::Remove {name:_} |
    StoreRequest::CleanBound {} | StoreRequest::Cleaned {name:_, bound:_} | StoreRequest::Pruning {} => {} }; let _ = (StoreRequest::op, StoreRequest::changes,); let _ = |it: TransactionInfo| match it
    { TransactionInfo {tx:_, count:_, status:_, kind:_, deferred:_, detached:_, remaining_ms:_, session:_, snapshot:_, checkpoints:_, label:_} => {} }; let _ = |it: Truncated| match it {
    Truncated::Done {0:_} | Truncated::InProgress {0:_} => {} }; let _ = (Writes::new,); };
const _: () = { use seriatim_wire::feed::{Call, CommitItems, FOLLOW_WAIT_MS_MAX, FeedOp, Outcomes, PAGE_BYTES_MAX, commit, commit_item_bytes, commit_reply, decode_reply, put_commit_item, put_request,
    reply, request, with_body}; let _ = |it: Call| match it { Call::Commit {0:_} | Call::Request {0:_} | _ => {} }; let _ = (Call::decode,); let _ = (CommitItems::first_of, CommitItems::bytes,
    CommitItems::append_to,); let _ = |it: FeedOp| match it { FeedOp::Commit {} | FeedOp::Request {} | _ => {} }; let _ = (FeedOp::from_u8, FeedOp::of_reply,); };
const _: () = { use seriatim_wire::reply::{Block, CommitWriter, Reply, batch, begin, begin_encoded, begin_refused, bools, can_commit, change_members, checkpoint, commit, error, fence, hot_ids, image,
    list, members, ping, reset, snapshot, snapshot_encoded, state, statuses, store, timestamps, truncate_before}; let _ = (CommitWriter::with_writes, CommitWriter::push_feed_error, CommitWriter::new,
    CommitWriter::push, CommitWriter::push_committed, CommitWriter::finish,); };
const _: () = { use seriatim_wire::request::{BeginRequest, Queue, Request, batch, begin, can_commit, chained_begin, change_members, checkpoint, commit, fence, hot_ids, image, list, members,
    patient_with_body, ping, pointers, priority_begin, queued_begin, registered, registry, reset, snapshot, state, store, timestamps, truncate_before, with_body};  };
const _: () = { use seriatim_wire::samples::{NOW_MS, batch_replies, change_set, feeds, hot_ids, listed, members, members_changed, members_changes, outcomes, pointer, replies, requests, snapshot,
    state, statuses, store_replies};  };
const _: () = { use seriatim_wire::samples::feeds::{FEED, errors, outcomes, replies, reply_frames, request_frames, requests};  };
const _: () = { use seriatim_wire::tables::{Action, Begin, Call, Conflict, Failure, FailureKind, FeedReason, Follow, FollowAction, ITEMS_MAX, Keys, PAGE_BYTES, Range, SpareKeys, Step, TableOp, Target,
    Write, Writes, extended, replies}; let _ = |it: Action| match it { Action::Write {} | Action::Get {0:_} | Action::Count {0:_} | Action::Scan {0:_} | Action::Commit {} | Action::Abort {} |
    Action::Settle {} => {} }; let _ = |it: Begin| match it { Begin {is_serializable:_, is_once:_, timeout_ms:_, run:_, site:_, label:_} => {} }; let _ = |it: Call| match it { Call::Transaction {0:_}
    | Call::Follow {0:_} | Call::Tables {} => {} }; let _ = (Call::decode, Call::decode_reusing, Call::op, Call::put,); let _ = |it: Conflict| match it { Conflict {table:_, key:_, is_range:_,
    winner:_, csn:_, label:_} => {} }; let _ = |it: Failure| match it { Failure {kind:_, is_retryable:_, is_at_once:_, pause_ms:_, message:_} => {} }; let _ = (Failure::retry_after, Failure::put,);
    let _ = |it: FailureKind| match it { FailureKind::Again {} | FailureKind::Conflict {0:_} | FailureKind::Lost {} | FailureKind::Invalid {} | FailureKind::Unavailable {} | FailureKind::Store {} |
    FailureKind::Unknown {} | FailureKind::Feed {0:_, 1:_} | FailureKind::Forbidden {} | FailureKind::Unsupported {} | FailureKind::Repeated {0:_} | _ => {} }; let _ = (FailureKind::code,); let _ =
    |it: FeedReason| match it { FeedReason::Gone {} | FeedReason::Restored {} | FeedReason::Other {} | FeedReason::Cleared {} | _ => {} }; let _ = |it: Follow| match it { Follow {holder:_, cursor:_,
    action:_} => {} }; let _ = |it: FollowAction| match it { FollowAction::Open {0:_} | FollowAction::Poll {0:_} | FollowAction::Acknowledge {0:_} | FollowAction::FirstCopy {0:_} |
    FollowAction::Remove {} => {} }; let _ = |it: Keys| match it { Keys {table:_, keys:_} => {} }; let _ = |it: Range| match it { Range {table:_, prefix:_, start:_, excludes_start:_, end:_, limit:_}
    => {} }; let _ = (SpareKeys::reclaim,); let _ = |it: Step| match it { Step {target:_, writes:_, action:_} => {} }; let _ = |it: TableOp| match it { TableOp::Transaction {} | TableOp::Follow {} |
    TableOp::Tables {} | TableOp::Store {} | TableOp::Overview {} | TableOp::ExtendedTransaction {} | TableOp::ExtendedFollow {} | _ => {} }; let _ = (TableOp::from_u8, TableOp::is_extended,
    TableOp::request, TableOp::reply,); let _ = |it: Target| match it { Target::New {0:_} | Target::Open {0:_} => {} }; let _ = (Target::is_once,); let _ = |it: Write| match it { Write::Put {0:_, 1:_,
    2:_} | Write::Delete {0:_, 1:_} | Write::Add {0:_, 1:_, 2:_} | Write::Set {0:_, 1:_, 2:_} | Write::Emit {0:_, 1:_} => {} }; let _ = (Write::table, Write::put, Write::put_timed,); let _ = |it:
    Writes| match it { Writes {0:_} => {} }; let _ = (Writes::iter, Writes::with_timings,); };
const _: () = { use seriatim_wire::tables::extended::{Answer, Claim, Consume, Effect, EncodedItems, ExtendedCall, ExtendedReply, Extension, Filter, FollowAnswer, IDEMPOTENCY_KEY_BYTES_MAX, Lease,
    Leased, Manage, ManageAction, PARTS_MAX, Part, PartResult, QueuedJob, RESULT_BYTES_MAX, SELECTORS_MAX, Selection, Selector, Timing, Watch}; let _ = |it: Answer| match it { Answer::Plain {0:_} |
    Answer::Committed {0:_, 1:_} | Answer::Parts {0:_} | Answer::Managed {0:_} | Answer::Leased {0:_} | _ => {} }; let _ = |it: Claim| match it { Claim {key:_, result:_} => {} }; let _ = |it: Consume|
    match it { Consume {begin:_, batch:_, rebuilt:_} => {} }; let _ = |it: Effect| match it { Effect::Writes {} | Effect::Emptied {0:_} | Effect::Dropped {0:_} | Effect::Copy {} | _ => {} }; let _ =
    (EncodedItems::reserve, EncodedItems::push, EncodedItems::count, EncodedItems::last_key,); let _ = |it: ExtendedCall| match it { ExtendedCall {call:_, extension:_} => {} }; let _ =
    (ExtendedCall::decode, ExtendedCall::op, ExtendedCall::put,); let _ = |it: ExtendedReply| match it { ExtendedReply::Transaction {0:_} | ExtendedReply::Follow {0:_, 1:_} => {} }; let _ =
    (ExtendedReply::put, ExtendedReply::decode,); let _ = |it: Extension| match it { Extension::None {} | Extension::Query {0:_} | Extension::Claim {0:_} | Extension::Manage {0:_} | Extension::Lease
    {0:_} | Extension::Filter {0:_} | Extension::Consume {0:_, 1:_} | Extension::Watch {0:_} | _ => {} }; let _ = (Extension::writes, Extension::filter,); let _ = |it: Filter| match it { Filter
    {accepts_drops:_, skips_copy:_, selectors:_} => {} }; let _ = (Filter::selects_table, Filter::selects_key, Filter::selects_topic, Filter::put,); let _ = |it: FollowAnswer| match it {
    FollowAnswer::Nothing {} | FollowAnswer::Commits {0:_} | FollowAnswer::Copy {0:_} | FollowAnswer::Work {0:_, 1:_} | FollowAnswer::Value {0:_} | _ => {} }; let _ = |it: Lease| match it { Lease
    {queue:_, lease_ms:_, attempts_max:_} => {} }; let _ = (Lease::failed_table,); let _ = |it: Leased| match it { Leased::Nothing {} | Leased::Job {0:_} | Leased::GivenUp {0:_} => {} }; let _ = |it:
    Manage| match it { Manage {table:_, action:_} => {} }; let _ = |it: ManageAction| match it { ManageAction::Create {is_counters:_, time_to_live_ms:_} | ManageAction::Empty {} | ManageAction::Drop
    {} => {} }; let _ = |it: Part| match it { Part::Values {0:_} | Part::Counters {0:_} | Part::Entries {0:_} | Part::Keys {0:_} | Part::Size {0:_} | Part::Delete {0:_} => {} }; let _ = (Part::table,
    Part::key_count, Part::is_finished_by,); let _ = |it: PartResult| match it { PartResult::Values {0:_} | PartResult::Counters {0:_} | PartResult::Entries {0:_, 1:_} | PartResult::Keys {0:_, 1:_} |
    PartResult::Count {0:_, 1:_} | PartResult::Encoded {0:_, 1:_} => {} }; let _ = (PartResult::count, PartResult::cursor,); let _ = |it: QueuedJob| match it { QueuedJob {key:_, id:_, attempts:_,
    payload:_} => {} }; let _ = |it: Selection| match it { Selection {range:_, is_reverse:_, cursor:_} => {} }; let _ = |it: Selector| match it { Selector::Prefix {0:_, 1:_} | Selector::Tuple {0:_,
    1:_} | Selector::Topic {0:_} => {} }; let _ = (Selector::table,); let _ = |it: Timing| match it { Timing::ExpiresAfter {0:_} | Timing::DueAfter {0:_} => {} }; let _ = |it: Watch| match it { Watch
    {table:_, key:_, seen:_} => {} }; };
const _: () = { use seriatim_wire::tables::replies::{Commit, Followed, Found, Reply, ResultWriter, TableInfo}; let _ = |it: Commit| match it { Commit {position:_, tx:_, at_ms:_, label:_, writes:_} =>
    {} }; let _ = (Commit::add_token, Commit::position_and_token,); let _ = |it: Followed| match it { Followed::Nothing {} | Followed::Commits {0:_} | Followed::Copy {0:_} => {} }; let _ = |it: Found|
    match it { Found::Nothing {} | Found::Values {0:_} | Found::Counters {0:_} | Found::Page {0:_, 1:_} | Found::Committed {0:_} => {} }; let _ = |it: Reply| match it { Reply::Transaction {0:_} |
    Reply::Follow {0:_, 1:_} | Reply::Tables {0:_} => {} }; let _ = (Reply::put, Reply::decode,); let _ = (ResultWriter::new, ResultWriter::bytes, ResultWriter::reserve_entries, ResultWriter::value,
    ResultWriter::begin_page, ResultWriter::entry, ResultWriter::end_page,); let _ = |it: TableInfo| match it { TableInfo {name:_, is_counters:_, time_to_live_ms:_} => {} }; };
const _: () = { use seriatim_net::{Admin, AdminThread, Authenticator, BATCH_GRACE_MS, BatchBug, BugHooks, CleaningAlarms, Clock, ClusterOptions, ClusterStart, ConnectionId, Count, Counts, Embedded,
    EmbeddedError, EmbeddedStatistics, Failure, FeedSettings, Grant, Histogram, HistorySettings, Identity, IdentityError, InjectedBug, LineError, MemberId, NamePattern, Network, NetworkEvent, NoBugs,
    Now, OUTPUT_BYTES_MAX, Options, PeerFault, PeerOptions, PeerPort, PeerRefusal, PeerSecret, PeerSockets, PeerTls, Peers, Pipeline, REFUSALS, ReadOutcome, RecoveredMember, RecoveryReport,
    ReplayError, Right, Rights, RightsError, START_AHEAD_MS_MAX, STEP_MS_MAX, SavedState, SavedStateError, Server, ServerLimits, ServerOptions, Sockets, StartError, Started, Stop, StorageKind,
    StoreReportError, SystemClock, TephraOptions, Times, TokenFault, Tokens, TokensError, Until, WINDOW_IDLE_MS, WINDOW_MS, force_new}; let _ = (Admin::listen, Admin::with_dropped_log_lines,
    Admin::check, Admin::address, Admin::serve,); let _ = (Authenticator::new, Authenticator::replace,); let _ = |it: CleaningAlarms| match it { CleaningAlarms {after:_, invalid_max:_, ..} => {} };
    let _ = |it: ClusterOptions| match it { ClusterOptions {birth:_, peers:_, clients:_, rack:_, two_racks:_, strict:_, ..} => {} }; let _ = |it: ClusterStart| match it { ClusterStart::None {} |
    ClusterStart::Founder {} | ClusterStart::Joiner {} => {} }; let _ = |it: ConnectionId| match it { ConnectionId {0:_} => {} }; let _ = (Count::get,); let _ = |it: Counts| match it { Counts
    {begun:_, begins_refused:_, timestamps:_, aborted:_, refused:_, begin_time:_, commit_time:_, group_records:_, group_bytes:_, group_wait:_, sync_time:_, keeps:_, commits:_, open:_, invalid:_,
    excluded:_, checked_sets:_, batches:_, batches_aside:_, outcomes:_, connections:_, log_written_bytes:_, log_segments:_, log_shortage:_, images:_, leads:_, token:_, voters:_, voters_heard:_,
    leaderless_ms:_, oldest_ms:_, window_left_ms:_, conflict_index_bytes:_, open_transactions_bytes:_, batches_bytes:_, waiting_commits_bytes:_, alarms:_, certificate_until_s:_, panicked_ms:_} => {}
    }; let _ = (Counts::memory,); let _ = (Embedded::truncate, Embedded::truncate_before, Embedded::register_store, Embedded::remove_store, Embedded::clean_bound, Embedded::short_bound,
    Embedded::store_cleaned, Embedded::batch, Embedded::pruning, Embedded::registry, Embedded::sequencer_id, Embedded::track_bookmark, Embedded::snapshot_age_max, Embedded::fence,
    Embedded::dump_image, Embedded::statistics, Embedded::hot_ids, Embedded::storage, Embedded::feed, Embedded::set_feed_settings, Embedded::begin_queued, Embedded::begin_with_priority,
    Embedded::in_memory, Embedded::over, Embedded::begin, Embedded::begin_many, Embedded::begin_as, Embedded::begin_registered, Embedded::can_commit, Embedded::checkpoint, Embedded::abort,
    Embedded::invalidate, Embedded::settle, Embedded::abandon, Embedded::check_process, Embedded::status, Embedded::snapshot, Embedded::timestamps,); let _ = |it: EmbeddedStatistics| match it {
    EmbeddedStatistics {begun:_, commits:_, refused:_, aborted:_, invalidated:_, expired:_, open:_, invalid:_, excluded:_, checked_sets:_, outcomes:_, groups:_, group_records:_, group_bytes:_,
    log_written_bytes:_, sync_time:_, ..} => {} }; let _ = |it: Failure| match it { Failure::Poisoned {0:_} | Failure::Replay {0:_} | Failure::Unreplayable {0:_} | Failure::Quorum {0:_} |
    Failure::Image {} | Failure::Panicked {} | Failure::Poll {0:_} | Failure::Memory {0:_} | Failure::Forked {} | Failure::InvalidArgument {0:_} | Failure::DiskFull {} | _ => {} }; let _ = |it:
    FeedSettings| match it { FeedSettings {tail_bytes_max:_, consumer:_, history:_, short_age_ms:_, ..} => {} }; let _ = |it: Grant| match it { Grant {name:_, rights:_, ..} => {} }; let _ =
    (Grant::allows,); let _ = (Histogram::sum, Histogram::buckets,); let _ = |it: HistorySettings| match it { HistorySettings {age_ms_max:_, bytes_max:_, strict_replicas:_, ..} => {} }; let _ =
    (Identity::read, Identity::read_again,); let _ = |it: IdentityError| match it { IdentityError::Pem {file:_, source:_} | IdentityError::Pair {certificate:_, source:_} => {} }; let _ = |it:
    LineError| match it { LineError::Token {0:_} | LineError::Rights {line:_, fault:_} | _ => {} }; let _ = (NamePattern::exactly,); let _ = |it: NetworkEvent| match it { NetworkEvent::Opened {0:_} |
    NetworkEvent::Readable {0:_} | NetworkEvent::Writable {0:_} => {} }; let _ = |it: Now| match it { Now {wall_ms:_, sequencer:_, monotonic:_} => {} }; let _ = |it: Options| match it { Options
    {limits:_, outcomes_max:_, invalid_max:_, snapshot_age_ms:_, write_delay_ms:_, replay_bytes_s:_, log:_, accept_clock:_, cluster:_, certificate_until_s:_, panicked_ms:_, on_replay:_, ..} => {} };
    let _ = |it: PeerFault| match it { PeerFault::Unresolved {} | PeerFault::Broken {0:_} | PeerFault::Tls {0:_} | PeerFault::Foreign {} | PeerFault::Version {first:_, last:_} | PeerFault::Refused
    {0:_} => {} }; let _ = |it: PeerOptions| match it { PeerOptions {secret:_, tls:_} => {} }; let _ = (PeerOptions::is_guarded,); let _ = |it: PeerPort| match it { PeerPort {listen:_, options:_,
    contacts:_} => {} }; let _ = |it: PeerRefusal| match it { PeerRefusal::Secret {} | PeerRefusal::Unready {} | PeerRefusal::Store {} | PeerRefusal::Member {} | PeerRefusal::Crowded {} => {} }; let _
    = (PeerSecret::BYTES_MIN, PeerSecret::new,); let _ = (PeerSockets::listen, PeerSockets::local_addr, PeerSockets::introduce, PeerSockets::is_connected, PeerSockets::fault,); let _ =
    (PeerTls::new,); let _ = |it: ReadOutcome| match it { ReadOutcome::Drained {} | ReadOutcome::More {} | ReadOutcome::Closed {} => {} }; let _ = |it: RecoveredMember| match it { RecoveredMember
    {member:_, members:_, commits:_, doubtful:_} => {} }; let _ = |it: RecoveryReport| match it { RecoveryReport {new_store:_, image:_, commits:_, open:_, clean:_, notes:_} => {} }; let _ = |it:
    ReplayError| match it { ReplayError::Event {0:_} | ReplayError::Apply {0:_} => {} }; let _ = |it: Right| match it { Right::Read {} | Right::Write {} | Right::Topics {} | Right::Emit {} |
    Right::Consumers {} | _ => {} }; let _ = (Right::ALL, Right::word,); let _ = (Rights::is_empty, Rights::allow_any, Rights::allow,); let _ = |it: RightsError| match it { RightsError::NoRight {} |
    RightsError::Missing {} | RightsError::NotLimited {} | RightsError::EmptyName {} | RightsError::InnerStar {} | RightsError::Encoding {} | RightsError::Unencoded {} | _ => {} }; let _ = |it:
    SavedState| match it { SavedState {store:_, lsn:_, written_ms:_, token:_, published:_} => {} }; let _ = (SavedState::replay_until, SavedState::is_of_member, SavedState::read, SavedState::write,);
    let _ = |it: SavedStateError| match it { SavedStateError::File {0:_} | SavedStateError::Content {0:_} | SavedStateError::Member {0:_} => {} }; let _ = (Server::start, Server::start_with_tephra,
    Server::start_over, Server::member, Server::address, Server::tephra_address, Server::set_cleaning_alarms, Server::set_feed_settings, Server::report, Server::is_durable, Server::write_path,
    Server::counts, Server::store, Server::hot_ids, Server::stop_handle, Server::set_threads, Server::disable_busy_poll, Server::set_reservation_max, Server::threads, Server::worker_requests,
    Server::run,); let _ = |it: ServerLimits| match it { ServerLimits {body_bytes_max:_, connections_max:_, grace_ms:_, waiting_bytes_max:_, hello_within:_} => {} }; let _ = |it: ServerOptions| match
    it { ServerOptions {listen:_, trust_network:_, identity:_, gate:_, unix:_, storage:_, pipeline:_, limits:_, peers:_, plant:_, ..} => {} }; let _ = (ServerOptions::new, ServerOptions::check,); let
    _ = (Sockets::listen, Sockets::spin_for, Sockets::encrypt, Sockets::local_addr,); let _ = |it: StartError| match it { StartError::Open {0:_} | StartError::Replay {lsn:_, source:_} |
    StartError::Image {covers:_, source:_} | StartError::ClockAhead {ahead_days:_} | StartError::IsMember {} | StartError::NoMember {} | StartError::HasState {} | StartError::Forgetful {0:_} |
    StartError::Malformed {0:_} | StartError::Found {0:_} | StartError::Limits {0:_} | StartError::Memory {index_mib:_, tables_mib:_, source:_} | StartError::FirstGroup {needed_bytes:_, source:_} |
    StartError::FirstSubmit {0:_} | StartError::Log {0:_} | StartError::RestoreImage {0:_} | StartError::RestoredImage {0:_} | StartError::NotLoopback {address:_} | StartError::PeersNotLoopback
    {address:_} | StartError::TephraNotLoopback {address:_} | StartError::AdminNotLoopback {address:_} | StartError::Rejected {0:_} | StartError::Thread {source:_} | StartError::Listen {address:_,
    source:_} | _ => {} }; let _ = (Stop::stop, Stop::is_asked,); let _ = |it: StorageKind| match it { StorageKind::Disk {0:_} | StorageKind::Memory {} | StorageKind::Lossy {0:_} => {} }; let _ = |it:
    StoreReportError| match it { StoreReportError::Refused {0:_} | StoreReportError::Overloaded {0:_} => {} }; let _ = |it: TephraOptions| match it { TephraOptions {listen:_, timeout_ms:_,
    allow_admin:_, ..} => {} }; let _ = (TephraOptions::new, TephraOptions::check,); let _ = (Times::leapt, Times::go_on_from,); let _ = |it: TokenFault| match it { TokenFault::Shape {} |
    TokenFault::Role {} | TokenFault::Name {} | TokenFault::Hash {} | TokenFault::Twice {0:_} | TokenFault::Empty {} => {} }; let _ = (Tokens::none, Tokens::parse, Tokens::read, Tokens::line,
    Tokens::limited_line, Tokens::len, Tokens::is_empty,); let _ = |it: TokensError| match it { TokensError {line:_, fault:_} => {} }; let _ = |it: Until| match it { Until::End {} | Until::Time {0:_}
    | Until::Commit {0:_} => {} }; let _ = (Until::goes_on,); };
const _: () = { use seriatim_client::{Access, Address, Addresses, Answer, AnswerPlace, AnyAnswer, AsyncClient, AsyncPipeline, AsyncTx, BeginOptions, Begun, BoxError, BulkConnection, Cause, Cell,
    Chained, ChangeId, ChangeSet, Client, ClientOptions, Clock, CommitForm, CommitNumber, Committed, Conflict, ConflictKey, ConflictLevel, ContextError, Error, ExecuteError, Executed, Failure,
    Isolation, KEY_BYTES_MAX_DEFAULT, KeyedChanges, Outcome, Page, Panic, Participant, Pipeline, Pipelined, ProtocolError, ReadSnapshot, RecordedBatch, Retries, RetryOn, RetryPolicy, Rollback,
    SETTLE_FOR_DEFAULT, ServerError, Session, StartOptions, Step, StoreName, SystemClock, Tls, TlsError, Token, TransactionContext, TransactionExecutor, TransactionService, TransactionState,
    TransactionView, Tx, WritePointer, Writes, feed, tables, testing, tuple}; let _ = |it: Access| match it { Access::Written {} | Access::Read {} => {} }; let _ = |it: Address| match it {
    Address::Tcp {0:_} | Address::Unix {0:_} => {} }; let _ = |it: Answer| match it { Answer::Hello {0:_} | Answer::Begun {0:_} | Answer::Committed {0:_} | Answer::Aborted {0:_} | Answer::Invalidated
    {0:_} | Answer::Status {0:_} | Answer::Settled {0:_} | Answer::Snapshot {0:_} | Answer::Timestamps {0:_} | Answer::State {0:_} | Answer::HotIds {0:_} | Answer::Members {0:_} | Answer::Batch {0:_}
    | Answer::MembersChanged {0:_} | Answer::List {0:_} | Answer::Reset {0:_} | Answer::Checked {0:_} | Answer::Checkpoints {0:_} | Answer::Truncated {0:_} | Answer::TruncatedBefore {0:_} |
    Answer::Fenced {0:_} | Answer::Image {0:_} | Answer::Store {0:_} | Answer::Pong {0:_} | Answer::Error {0:_} => {} }; let _ = |it: AnswerPlace| match it { AnswerPlace {request:_, index:_} => {} };
    let _ = |it: AnyAnswer| match it { AnyAnswer::Plain {0:_} | AnyAnswer::CommittedWithWrites {0:_} | AnyAnswer::Feed {0:_} | _ => {} }; let _ = (AsyncClient::sharing, AsyncClient::blocking,
    AsyncClient::with_request_timeout, AsyncClient::close, AsyncClient::hello, AsyncClient::begin, AsyncClient::begin_as, AsyncClient::begin_queued, AsyncClient::feed, AsyncClient::can_commit,
    AsyncClient::checkpoint, AsyncClient::abort, AsyncClient::invalidate, AsyncClient::status, AsyncClient::settle, AsyncClient::snapshot, AsyncClient::timestamps, AsyncClient::timestamp,
    AsyncClient::pipeline,); let _ = (AsyncPipeline::begin, AsyncPipeline::commit, AsyncPipeline::send,); let _ = (AsyncTx::write_pointer, AsyncTx::id, AsyncTx::snapshot, AsyncTx::options,
    AsyncTx::set_request_timeout, AsyncTx::sees, AsyncTx::is_visible, AsyncTx::checkpoint_pointers, AsyncTx::checkpoint, AsyncTx::can_commit, AsyncTx::commit, AsyncTx::commit_and_begin,
    AsyncTx::check_reads, AsyncTx::abort, AsyncTx::invalidate, AsyncTx::leave_open,); let _ = |it: Begun| match it { Begun {block:_, snapshot:_} => {} }; let _ = (BulkConnection::address,
    BulkConnection::hello, BulkConnection::session, BulkConnection::send, BulkConnection::next_answer, BulkConnection::next_any_answer, BulkConnection::take_answer, BulkConnection::take_any_answer,);
    let _ = |it: Cause| match it { Cause::Io {0:_} | Cause::Closed {} | Cause::Server {0:_} | Cause::Protocol {0:_} | Cause::Silent {} | Cause::OtherStore {} | Cause::Forgotten {} | Cause::Forked {} |
    Cause::ClientClosed {} | Cause::NotSequencer {} | Cause::NotTableServer {} | Cause::Pending {0:_} | _ => {} }; let _ = |it: Cell| match it { Cell {table:_, row:_, family:_, qualifier:_} => {} };
    let _ = (Cell::of_key,); let _ = (Client::record, Client::record_as, Client::batch_applied, Client::batch_failed, Client::lease_batches, Client::list_batches, Client::manage_batch,
    Client::is_via_tables, Client::with_request_timeout, Client::with_registered_stores, Client::set_request_timeout, Client::set_reply_timeout, Client::set_retry_overloads, Client::close,
    Client::hello, Client::address, Client::socket_address, Client::in_flight, Client::begin, Client::begin_as, Client::begin_queued, Client::has_queues, Client::snapshot, Client::timestamps,
    Client::timestamp, Client::commit_checked, Client::can_commit, Client::checkpoint, Client::truncate, Client::truncate_before, Client::fence, Client::dump_image, Client::abort, Client::invalidate,
    Client::status, Client::settle, Client::state, Client::hot_ids, Client::members, Client::change_members, Client::list, Client::reset, Client::ping, Client::pipeline, Client::bulk_connection,
    Client::flush, Client::feed, Client::short_bound, Client::register_store, Client::remove_store, Client::clean_bound, Client::store_cleaned, Client::pruning, Client::registry,); let _ = |it:
    ClientOptions| match it { ClientOptions {connect_timeout:_, request_timeout:_, attempts_max:_, silence_max:_, calls_max:_, session:_, store:_, label:_, token:_, tls:_} => {} }; let _ = |it:
    CommitForm| match it { CommitForm::TwoSteps {} | CommitForm::OneStep {} => {} }; let _ = |it: Committed| match it { Committed {tx:_, csn:_, settled:_} => {} }; let _ = |it: Conflict| match it {
    Conflict {tx:_, step:_, change_id:_, key:_, csn:_, winner:_, label:_} => {} }; let _ = |it: ConflictKey| match it { ConflictKey {participant:_, key:_, access:_} => {} }; let _ = |it:
    ConflictLevel| match it { ConflictLevel::Row {} | ConflictLevel::Column {} | ConflictLevel::None {} => {} }; let _ = (ConflictLevel::key,); let _ = (ContextError::tx, ContextError::state,
    ContextError::failure, ContextError::suppressed, ContextError::conflict, ContextError::is_conflict, ContextError::is_retryable, ContextError::retry_after, ContextError::ended_without_commit,
    ContextError::resume_panic, ContextError::standing, ContextError::has_come_to_nothing,); let _ = |it: Error| match it { Error::Begin {0:_} | Error::Commit {0:_} | Error::NotCommitted {tx:_,
    ended:_} | Error::Unknown {tx:_, cause:_} | Error::Server {0:_} | Error::Connect {addresses:_, cause:_} | Error::Lost {0:_} | Error::TimedOut {after:_, sent:_} | Error::QueueFull {max:_} |
    Error::KeysTooLarge {bytes:_, max:_} | Error::SnapshotTooOld {age:_, max:_} | Error::Store {0:_} | Error::Feed {0:_} | Error::Members {0:_} | Error::Service {0:_} | Error::Write {0:_} |
    Error::ImageGone {read:_} | Error::OtherWrites {tx:_} | Error::Forked {tx:_} | Error::InvalidArgument {0:_} | Error::NextBegin {tx:_, csn:_, cause:_} | Error::Table {0:_} | Error::TooLarge
    {what:_, bytes:_, max:_} | Error::WrongType {key:_, expected:_} | Error::Tuple {0:_} | Error::InvalidCall {0:_} | Error::Deadline {after:_, attempts:_, last:_} | _ => {} }; let _ =
    (Error::is_retryable, Error::is_untrusted, Error::is_invalid_address, Error::retry_after, Error::table_conflict, Error::already_committed, Error::run_limit, Error::outcome,); let _ = |it:
    ExecuteError| match it { ExecuteError {attempts:_, last:_} => {} }; let _ = |it: Failure| match it { Failure::Active {tx:_} | Failure::NotActive {} | Failure::Caller {0:_} | Failure::Conflict
    {0:_} | Failure::Sequencer {step:_, source:_} | Failure::Participant {name:_, step:_, source:_} | Failure::Dirty {name:_} | Failure::Unknown {tx:_, source:_} | Failure::EndedByOther {tx:_,
    ended:_} | Failure::StaleCheckpoint {pointer:_, newest:_} | _ => {} }; let _ = (Failure::panic,); let _ = (KeyedChanges::new, KeyedChanges::with_key_bytes_max, KeyedChanges::write,
    KeyedChanges::write_id, KeyedChanges::add, KeyedChanges::check_adds, KeyedChanges::read, KeyedChanges::mark, KeyedChanges::wants_reads, KeyedChanges::to_change_set, KeyedChanges::key_of,); let _ =
    |it: Outcome| match it { Outcome::Undecided {} | Outcome::NotCommitted {} | Outcome::Committed {0:_} | Outcome::Unknown {} => {} }; let _ = |it: Page| match it { Page {more:_, entries:_} => {} };
    let _ = (Panic::message, Panic::resume,); let _ = (Pipeline::begin, Pipeline::commit, Pipeline::send,); let _ = |it: ProtocolError| match it { ProtocolError::Decode {0:_} |
    ProtocolError::UnknownRequest {id:_, op:_} | ProtocolError::WrongReply {id:_, asked:_, op:_} | ProtocolError::WrongFeedReply {id:_, op:_} | ProtocolError::WrongTableReply {id:_, op:_} |
    ProtocolError::Position {0:_} | ProtocolError::NotPlain {id:_} | ProtocolError::WrongCount {id:_, asked:_, got:_} | ProtocolError::PointerBelowSnapshot {pointer:_, read_pointer:_} |
    ProtocolError::PointerWentBack {pointer:_, greatest:_} | ProtocolError::SnapshotWentBack {csn:_, known:_} | ProtocolError::BrokenParts {id:_} | _ => {} }; let _ = (ReadSnapshot::new,
    ReadSnapshot::get, ReadSnapshot::is_visible, ReadSnapshot::is_invalid, ReadSnapshot::csn, ReadSnapshot::age, ReadSnapshot::time_left,); let _ = |it: RecordedBatch| match it { RecordedBatch {tx:_,
    version:_, lease_ms:_, committed:_, ..} => {} }; let _ = (RecordedBatch::all_parts,); let _ = |it: Retries| match it { Retries {retries_max:_, pause_first:_, pause_max:_, on:_} => {} }; let _ =
    (Retries::none, Retries::fixed, Retries::exponential, Retries::on_retryable,); let _ = |it: RetryOn| match it { RetryOn::Conflicts {} | RetryOn::Retryable {} => {} }; let _ = |it: Rollback| match
    it { Rollback::Clean {} | Rollback::Dirty {} => {} }; let _ = |it: ServerError| match it { ServerError {code:_, asked:_, limit:_, message:_} => {} }; let _ = (ServerError::missing_role,); let _ =
    (Session::feed, Session::new, Session::current_snapshot, Session::set_current_snapshot, Session::greatest_pointer, Session::set_greatest_pointer, Session::greatest_commit,
    Session::set_greatest_commit, Session::limits, Session::features, Session::in_flight, Session::set_stores_registered, Session::begin, Session::begin_as, Session::begin_chained,
    Session::begin_queued, Session::begin_with_priority, Session::can_commit, Session::checkpoint, Session::abort, Session::abort_patiently, Session::invalidate, Session::status, Session::settle,
    Session::snapshot, Session::timestamps, Session::state, Session::hot_ids, Session::members, Session::change_members, Session::batch, Session::list, Session::reset, Session::truncate,
    Session::truncate_before, Session::fence, Session::image, Session::store, Session::registry, Session::ping, Session::has_output, Session::is_unsent, Session::take_output, Session::receive,
    Session::incoming, Session::has_answer, Session::next_answer, Session::next_any_answer,); let _ = |it: StartOptions| match it { StartOptions {kind:_, timeout_ms:_, detached:_, label:_,
    isolation:_, visibility:_, form:_, key_bytes_max:_} => {} }; let _ = |it: Step| match it { Step::Begin {} | Step::Start {} | Step::Update {} | Step::Checkpoint {} | Step::Changes {} |
    Step::CanCommit {} | Step::Flush {} | Step::Commit {} | Step::Settle {} | Step::AfterCommit {} | Step::Rollback {} | Step::Abort {} | Step::Invalidate {} | Step::Name {} => {} }; let _ = |it:
    SystemClock| match it { SystemClock {} => {} }; let _ = (Tls::trusting, Tls::expecting, Tls::session,); let _ = |it: TlsError| match it { TlsError::Pem {0:_} | TlsError::Certificate {0:_} | _ =>
    {} }; let _ = (Token::bytes,); let _ = (TransactionContext::with_clock, TransactionContext::with_settle_for, TransactionContext::current, TransactionContext::add, TransactionContext::remove,
    TransactionContext::start, TransactionContext::start_queued, TransactionContext::checkpoint, TransactionContext::set_visibility, TransactionContext::finish, TransactionContext::abort,); let _ =
    (TransactionExecutor::with_options, TransactionExecutor::with_clock, TransactionExecutor::with_settle_for,); let _ = |it: TransactionState| match it { TransactionState::None {} |
    TransactionState::Active {} | TransactionState::Committed {0:_} | TransactionState::Aborted {} | TransactionState::Invalidated {} | TransactionState::Unfinished {} | TransactionState::Unknown {}
    => {} }; let _ = (Tx::commit_with, Tx::commit_and_begin, Tx::write_pointer, Tx::checkpoint, Tx::checkpoint_pointers, Tx::id, Tx::set_request_timeout, Tx::snapshot, Tx::options, Tx::sees,
    Tx::check_reads, Tx::is_visible, Tx::can_commit, Tx::commit, Tx::abort, Tx::invalidate, Tx::leave_open,); let _ = (Writes::new, Writes::put, Writes::delete, Writes::append_encoded,
    Writes::changes_mut, Writes::parts,); };
const _: () = { use seriatim_client::feed::{FEEDS_MAX, FeedError, FeedId, FeedInfo, FeedLimit, FeedMap, FeedPage, FeedPiece, FeedPosition, FeedPositionError, FeedReply, FeedRequest, FeedWrites,
    Follow, HOLDERS_MAX, HistoryInfo, HistoryMode, HolderInfo, HolderKind, HolderLimits, MAP_BYTES_MAX, PIECES_MAX, PIECE_BYTES_MAX, PIECE_OVERHEAD_BYTES, Release, Remap, StoreHistory,
    TAILS_BYTES_MAX, TAIL_BYTES_MAX, TailCause, Timeline};  };
const _: () = { use seriatim_client::tables::{AttemptOutcome, AttemptReport, Change, ChangeKind, Cleared, Committed, Conflict, ConsumeOptions, Done, Entry, Failure, FailureKind, FeedFilter,
    FeedPosition, FeedReason, FollowOptions, Follower, Job, Message, Page, Read, Reads, Receipt, RunLimit, RunOptions, Scan, Selection, TableInfo, TableKind, Tables, Tx, View, WorkOptions}; let _ =
    |it: AttemptOutcome| match it { AttemptOutcome::Committed {} | AttemptOutcome::ReadOnly {} | AttemptOutcome::Failed {0:_} | AttemptOutcome::FunctionFailed {} | _ => {} }; let _ = |it:
    AttemptReport| match it { AttemptReport {label:_, number:_, tx:_, started:_, duration:_, outcome:_, will_retry:_, ..} => {} }; let _ = |it: Change| match it { Change {table:_, key:_, kind:_} => {}
    }; let _ = |it: ChangeKind| match it { ChangeKind::Put {0:_} | ChangeKind::Delete {} | ChangeKind::Add {0:_} => {} }; let _ = |it: Cleared| match it { Cleared {table:_, is_dropped:_, ..} => {} };
    let _ = |it: Committed| match it { Committed {position:_, tx:_, at_ms:_, label:_, token_name:_, changes:_, messages:_, cleared:_, is_copy:_, ..} => {} }; let _ = (ConsumeOptions::without_copy,
    ConsumeOptions::until_idle, ConsumeOptions::batch, ConsumeOptions::transactions,); let _ = |it: Entry| match it { Entry {key:_, value:_} => {} }; let _ = (Entry::counter,); let _ =
    (FeedFilter::new, FeedFilter::everything, FeedFilter::table, FeedFilter::topic, FeedFilter::with_drops,); let _ = |it: FollowOptions| match it { FollowOptions {holder:_, after:_} => {} }; let _ =
    (Follower::poll, Follower::commits, Follower::position, Follower::acknowledge, Follower::first_copy, Follower::first_copy_for,); let _ = |it: Job| match it { Job {id:_, payload:_, attempt:_, ..}
    => {} }; let _ = |it: Message| match it { Message {topic:_, payload:_} => {} }; let _ = |it: Page| match it { Page {entries:_, cursor:_, ..} => {} }; let _ = |it: RunLimit| match it {
    RunLimit::Attempts {} | RunLimit::Deadline {} | RunLimit::ClientTimeout {} | RunLimit::TransactionTimeout {} | _ => {} }; let _ = |it: RunOptions| match it { RunOptions {isolation:_, timeout:_,
    attempts_max:_} => {} }; let _ = (Scan::reverse, Scan::limit,); let _ = (Selection::table, Selection::limit, Selection::reverse,); let _ = |it: TableKind| match it { TableKind::Plain {} |
    TableKind::Counters {} | TableKind::Expiring {0:_} | _ => {} }; let _ = (Tables::with_label, Tables::with_request_timeout, Tables::with_deadline, Tables::independent, Tables::set_reply_timeout,
    Tables::close, Tables::snapshot, Tables::snapshot_for, Tables::tables, Tables::settle, Tables::follow, Tables::follow_filtered, Tables::remove_holder, Tables::scan, Tables::keys, Tables::count,
    Tables::page, Tables::create_table, Tables::empty_table, Tables::drop_table,); let _ = (Tx::delete_range,); let _ = (View::scan, View::keys, View::count, View::page,); let _ = (WorkOptions::lease,
    WorkOptions::attempts, WorkOptions::until_idle, WorkOptions::transactions,); };
const _: () = { use seriatim_client::testing::{TemporaryTables}; let _ = (TemporaryTables::start, TemporaryTables::address,); };
const _: () = { use seriatim_client::tuple::{BigInt, Element, NESTING_MAX, Pack, PackElement, Tuple, TupleError, Unpack, UnpackElement, Uuid, pack, range, unpack};  };
const _: () = { use seriatim_kv::{AnyStore, BeginFailure, Begun, BoxError, Change, ChangeKind, Checkpoint, Cleaned, Cleared, CommitFailure, Committed, Coordinator, Db, Done, Durability,
    EmbeddedService, Entry, Error, FeedFailure, FeedPosition, FeedReport, FeedSettings, FjallStore, FollowOptions, Follower, HistorySettings, Identity, Isolation, KEY_BYTES_MAX, KeyRange, Location,
    MemoryStore, Message, Mismatch, MoveError, Moved, Outcome, Page, PageLimits, PartitionMove, PartitionReport, PartitionState, PostgresStore, Progress, RedisStore, Registry, Replayed, RetryPolicy,
    Row, RowVersion, RunOptions, SNAPSHOT_AGE_MAX, Scan, Stock, Store, StoreChange, StoreError, StoreFailure, StoreIdentity, StoreName, StoreReport, TABLE_BYTES_MAX, TOPIC_BYTES_MAX, TX_BYTES_MAX,
    Table, TransportError, Tx, UpgradeError, VALUE_BYTES_MAX, Version, Versions, View, Write, WritesFailure, core, store, tuple}; let _ = (AnyStore::is_empty, AnyStore::connect,); let _ = |it:
    BeginFailure| match it { BeginFailure::Refused {0:_} | BeginFailure::Transport {0:_} => {} }; let _ = |it: Begun| match it { Begun {tx:_, snapshot:_} => {} }; let _ = |it: Cleaned| match it {
    Cleaned {bounds:_, rows:_, invalid:_, outdated:_} => {} }; let _ = |it: CommitFailure| match it { CommitFailure::Refused {0:_} | CommitFailure::Unknown {0:_} | CommitFailure::Transport {0:_} => {}
    }; let _ = (Db::last_backup_ms, Db::add_store, Db::remove_store, Db::change_stores, Db::plan_stores, Db::upgrade_stores, Db::create_table, Db::empty_table, Db::drop_table, Db::in_memory,
    Db::set_feed_settings, Db::init_logged, Db::init_logged_with, Db::init_logged_in_first_layout, Db::is_logged, Db::independent, Db::set_cache_bytes, Db::table, Db::snapshot, Db::catch_up,
    Db::feed_report, Db::clean, Db::clean_with, Db::clean_pass, Db::clean_in_background, Db::replay, Db::verify, Db::examine, Db::identities, Db::attach, Db::detach, Db::tables, Db::alter_table,
    Db::remove_consumer, Db::has_consumer, Db::follow, Db::remove_holder,); let _ = |it: Durability| match it { Durability::Sync {} | Durability::Process {} => {} }; let _ = (EmbeddedService::new,
    EmbeddedService::sequencer,); let _ = |it: Entry| match it { Entry {key:_, value:_, version:_} => {} }; let _ = |it: Error| match it { Error::Conflict {tx:_, table:_, key:_, csn:_, winner:_,
    label:_} | Error::RangeConflict {tx:_, table:_, prefix:_, csn:_, winner:_, label:_} | Error::DropConflict {tx:_, table:_} | Error::TableExists {table:_, stored:_, wanted:_} | Error::Refused {0:_}
    | Error::RefusalLost {tx:_} | Error::Invalidated {tx:_, cause:_} | Error::Unnamed {} | Error::NotLogged {action:_} | Error::NeedsUpgrade {action:_} | Error::Argument {message:_} |
    Error::AlreadyCommitted {result:_} | Error::TableCleared {table:_, is_dropped:_, position:_} | Error::NotDirect {action:_} | Error::CannotBeLogged {store:_} | Error::TopicTooLong {len:_, max:_} |
    Error::TableTooLong {len:_, max:_} | Error::TableReserved {table:_} | Error::NoCheckpoint {} | Error::StoresDown {stores:_} | Error::AbortedByOther {tx:_} | Error::Open {directory:_, source:_} |
    Error::Begin {0:_} | Error::Transport {0:_} | Error::Unknown {tx:_, source:_} | Error::Store {0:_} | Error::Mismatch {0:_} | Error::UnfoldedAdds {table:_} | Error::VersionsAhead {version:_,
    ahead:_} | Error::TableInUse {table:_, tx:_} | Error::StoreRefused {0:_} | Error::Feed {0:_} | Error::SnapshotUndone {} | Error::Partitions {count:_, max:_} | Error::Move {0:_} | Error::Upgrade
    {0:_} | Error::KeyTooLong {table:_, len:_, max:_} | Error::ValueTooLong {len:_, max:_} | Error::NoAdds {table:_} | Error::AddsWithTimeToLive {table:_} | Error::NotACounter {table:_, key:_, len:_}
    | Error::TransactionTooLarge {bytes:_, max:_} | Error::RangeTooLarge {table:_, room:_, ..} | Error::SnapshotTooOld {age_ms:_, max_ms:_} | Error::Closure {0:_} | Error::RetriesExhausted
    {attempts:_, last:_} | _ => {} }; let _ = (Error::is_retryable, Error::mismatch, Error::retry_after, Error::outcome, Error::is_conflict,); let _ = |it: FeedFailure| match it { FeedFailure::Refused
    {0:_} | FeedFailure::Transport {0:_} => {} }; let _ = |it: Identity| match it { Identity {database:_, sequencer:_, shards:_, registration:_, feed:_, ..} => {} }; let _ = (Identity::bookmark,); let
    _ = |it: Location| match it { Location::Unknown {} | Location::Memory {is_shared:_} | Location::At {0:_} | _ => {} }; let _ = (MemoryStore::new, MemoryStore::version_count,); let _ = |it:
    Mismatch| match it { Mismatch::Sequencer {store:_, stored:_, found:_} | Mismatch::Database {store:_, stored:_, expected:_} | Mismatch::ListedTwice {store:_, other:_} | Mismatch::Shards {store:_,
    stored_name:_, stored:_, listed:_} | Mismatch::Missing {store:_, registration:_} | Mismatch::Logged {store:_} | Mismatch::Converting {} | Mismatch::Wiped {store:_} | Mismatch::Direct {store:_} |
    Mismatch::Unregistered {registration:_} | Mismatch::StoreBehind {store:_, stored:_, expected:_} | Mismatch::SequencerBehind {store:_, stored:_, found:_} | Mismatch::CleanedBeyondRestore {store:_,
    collected:_, restored:_} | Mismatch::Incomplete {store:_} | Mismatch::Format {store:_, format:_, supported:_} | Mismatch::Placement {store:_, listed:_} | Mismatch::UnknownVersions {store:_,
    version:_, found:_} | Mismatch::NoFeed {feed:_} | Mismatch::Unlisted {store:_} | Mismatch::PartitionMissing {store:_, partition:_} | Mismatch::PartitionBehind {store:_, partition:_, position:_,
    start:_} | Mismatch::PartitionAhead {store:_, partition:_, position:_, last:_} | Mismatch::PartitionTimeline {store:_, partition:_, timeline:_} | Mismatch::TableKind {stored:_, used:_} |
    Mismatch::Shares {key:_, stored:_, used:_} | _ => {} }; let _ = |it: Outcome| match it { Outcome::NotCommitted {} | Outcome::Unknown {} => {} }; let _ = |it: Page| match it { Page {rows:_, next:_}
    => {} }; let _ = |it: PageLimits| match it { PageLimits {rows:_, versions:_} => {} }; let _ = (PostgresStore::connect,); let _ = |it: Progress| match it { Progress {stamp:_, confirmed:_,
    cleaned:_, collected:_, ..} => {} }; let _ = (RedisStore::connect,); let _ = |it: Replayed| match it { Replayed {committed:_, partly:_, failed:_} => {} }; let _ = |it: RetryPolicy| match it {
    RetryPolicy {attempts_max:_, pause_first:_, pause_max:_, settle_for:_} => {} }; let _ = (RetryPolicy::once,); let _ = |it: Row| match it { Row {row:_, versions:_} => {} }; let _ = |it: RunOptions|
    match it { RunOptions {isolation:_, timeout_ms:_, retry:_, recorded:_, if_available:_} => {} }; let _ = (Stock::new, Stock::add, Stock::take, Stock::count, Stock::count_in,); let _ = |it:
    StoreError| match it { StoreError::Refused {action:_, source:_} | StoreError::Doubtful {action:_, source:_} | StoreError::Corrupt {what:_, bytes:_} | _ => {} }; let _ = (StoreError::is_definite,
    StoreError::is_upgrading,); let _ = |it: StoreFailure| match it { StoreFailure::Refused {0:_} | StoreFailure::Transport {0:_} => {} }; let _ = |it: StoreIdentity| match it { StoreIdentity
    {identity:_, place:_, is_complete:_, progress:_, ..} => {} }; let _ = (Table::change_id, Table::new, Table::with_time_to_live, Table::with_adds, Table::kind, Table::is_counters,
    Table::time_to_live, Table::name, Table::key_of,); let _ = |it: TransportError| match it { TransportError {source:_, transient:_} => {} }; let _ = (Tx::put_expiring, Tx::write_pointer,
    Tx::snapshot, Tx::get, Tx::entry, Tx::counter, Tx::put, Tx::add, Tx::delete, Tx::emit, Tx::checkpoint, Tx::roll_back_to,); let _ = |it: UpgradeError| match it { UpgradeError::Moving {0:_} |
    UpgradeError::NoRoom {store:_, needed_bytes:_, free_bytes:_} | UpgradeError::Interrupted {store:_} | UpgradeError::Differs {store:_, partition:_} | _ => {} }; let _ = |it: Version| match it {
    Version {pointer:_, value:_} => {} }; let _ = |it: Versions| match it { Versions {newest:_, more:_} => {} }; let _ = (View::snapshot, View::get, View::entry, View::counter,); let _ = |it:
    WritesFailure| match it { WritesFailure::Commit {0:_} | WritesFailure::Feed {0:_} => {} }; };
const _: () = { use seriatim_kv::store::{AnyStore, Durability, Location, Page, PageLimits, RequiredVersionMissing, Row, RowVersion, Store, StoreError, Version, Versions, Write, fjall, memory,
    postgres, redis}; let _ = |it: RequiredVersionMissing| match it { RequiredVersionMissing {} => {} }; };
const _: () = { use seriatim_kv::store::fjall::{CACHE_BYTES_DEFAULT, FjallStore, OpenError}; let _ = |it: OpenError| match it { OpenError::Damaged {file:_, offset:_, reason:_} | OpenError::Missing
    {file:_, evidence:_} | OpenError::LogBehind {directory:_, log:_, store:_} | OpenError::Locked {directory:_} | OpenError::Io {action:_, file:_, source:_} | _ => {} }; };
const _: () = { use seriatim_kv::store::memory::{MemoryStore};  };
const _: () = { use seriatim_kv::store::postgres::{PostgresStore};  };
const _: () = { use seriatim_kv::store::redis::{RedisStore};  };
const _: () = { use seriatim_kv::tuple::{BigInt, Element, NESTING_MAX, Pack, PackElement, Tuple, TupleError, Unpack, UnpackElement, Uuid, pack, range, unpack};  };
const _: () = { use seriatim_history::{Anomaly, COUNT_MAX, CounterRow, CounterUse, Expiry, FullRow, History, Interval, Isolation, KeyRange, Kind, LINE_BYTES_MAX, Member, Order, Outcome, Overwrite,
    RangeDelete, Read, ReadError, Report, Row, RowError, Scan, SnapshotPoint}; let _ = |it: Anomaly| match it { Anomaly {kind:_, members:_, keys:_, why:_} => {} }; let _ = |it: CounterRow| match it {
    CounterRow {row:_, counters:_} => {} }; let _ = |it: CounterUse| match it { CounterUse {key:_, read:_, set:_, add:_} => {} }; let _ = |it: Expiry| match it { Expiry {key:_, deadline:_} => {} };
    let _ = |it: FullRow| match it { FullRow {row:_, counters:_, scans:_, range_deletes:_, clears:_, expiries:_, ..} => {} }; let _ = (History::new, History::len, History::is_empty, History::push,
    History::push_with_counters, History::push_full, History::judge, History::check,); let _ = |it: Interval| match it { Interval {sent:_, answered:_} => {} }; let _ = |it: Isolation| match it {
    Isolation::Snapshot {} | Isolation::Serializable {} => {} }; let _ = |it: KeyRange| match it { KeyRange {from:_, to:_} => {} }; let _ = |it: Kind| match it { Kind::DuplicatePointer {} |
    Kind::DuplicateCsn {} | Kind::BadNumbers {} | Kind::UnwrittenRead {} | Kind::AbortedRead {} | Kind::IntermediateRead {} | Kind::DirtyRead {} | Kind::StaleRead {} | Kind::BothCommitted {} |
    Kind::PointerOrder {} | Kind::StaleSnapshot {} | Kind::EarlySnapshot {} | Kind::SnapshotBack {} | Kind::PointerBack {} | Kind::CommitBack {} | Kind::WriteCycle {} | Kind::CircularFlow {} |
    Kind::LostUpdate {} | Kind::ReadSkew {} | Kind::LongFork {} | Kind::WriteSkew {} => {} }; let _ = (Kind::ALL, Kind::name,); let _ = |it: Member| match it { Member {row:_, tx:_, label:_} => {} };
    let _ = |it: Order| match it { Order::CommitNumbers {} | Order::WritePointers {} => {} }; let _ = |it: Outcome| match it { Outcome::Committed {} | Outcome::Aborted {} | Outcome::Invalid {} |
    Outcome::Refused {} | Outcome::Unknown {} => {} }; let _ = |it: Overwrite| match it { Overwrite {key:_, writer:_} => {} }; let _ = |it: RangeDelete| match it { RangeDelete {range:_, count:_} => {}
    }; let _ = |it: Read| match it { Read {key:_, writer:_, seq:_} => {} }; let _ = |it: ReadError| match it { ReadError::Io {line:_, source:_} | ReadError::LineTooLong {line:_} | ReadError::Malformed
    {line:_, source:_} | ReadError::Refused {line:_, source:_} | _ => {} }; let _ = |it: Report| match it { Report {failed:_, transactions:_, committed:_, unknown:_, unknown_read:_, reads:_, writes:_,
    keys:_, order:_, on_snapshots:_, write_skews_allowed:_, counts:_, anomalies:_} => {} }; let _ = |it: Row| match it { Row {tx:_, session:_, label:_, isolation:_, begin:_, snapshot:_, reads:_,
    writes:_, deletes:_, overwrites:_, outcome:_, csn:_, end:_} => {} }; let _ = |it: RowError| match it { RowError::WriterWithoutPointer {} | RowError::NumberWithoutCommit {csn:_} |
    RowError::Backwards {what:_, sent:_, answered:_} | RowError::BadSequence {key:_, seq:_} | RowError::OverwriteWithoutWrite {key:_} | RowError::RepeatedCounter {key:_} | RowError::EntryWithoutWriter
    {key:_} | RowError::ExpiryWithoutWrite {key:_} | RowError::ClearWithOtherWork {} | RowError::Full {what:_} | _ => {} }; let _ = |it: Scan| match it { Scan {range:_, reverse:_, limited:_,
    entries:_} => {} }; let _ = |it: SnapshotPoint| match it { SnapshotPoint {read_pointer:_, csn:_} => {} }; };
