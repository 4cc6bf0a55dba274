//! Feeds: the writes that commits carry, kept in commit order until every holder has released them.
//!
//! A feed has an *entry* for each commit that names it. Its *tail* is the recent entries, which are in memory on every member. Its
//! *history* is the older ones on disk. The sequencer decodes an entry's bytes only to check a commit's ranges.

mod history;
#[doc(hidden)]
pub mod rows;
#[doc(hidden)]
pub mod validation;

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

pub use self::history::{HistoryInfo, HistoryMode, StoreHistory};
use crate::pointer::{CommitNumber, WritePointer};
use crate::store::StoreName;
use crate::transaction::{CommitError, Full};

/// The maximum size of a piece: 1 MiB. Larger writes are staged, logged and followed in several.
pub const PIECE_BYTES_MAX: usize = 1 << 20;
/// What a piece counts besides its bytes, in every size: about its memory in the sequencer.
pub const PIECE_OVERHEAD_BYTES: usize = 64;
/// The maximum number of pieces in an entry.
pub const PIECES_MAX: u32 = 128;
/// The maximum number of feeds in a sequencer.
pub const FEEDS_MAX: usize = 256;
/// The maximum number of holders of a feed.
pub const HOLDERS_MAX: usize = 256;
/// The maximum size of a feed's map: 32 KiB.
pub const MAP_BYTES_MAX: usize = 32 << 10;
/// The maximum size of the tails of all feeds, with what consumers hold and with staged pieces: 1 GiB. An image of any state then
/// fits into a message between members.
pub const TAILS_BYTES_MAX: u64 = 1 << 30;
/// The greatest setting for one feed's tail, and for a consumer: 512 MiB. A feed takes no more than it leaves free for the others.
pub const TAIL_BYTES_MAX: u64 = TAILS_BYTES_MAX / 2;

/// A feed's identity: a random number that its creator chooses.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct FeedId(pub u64);

/// One history of a feed, within which a commit number has one meaning. The first has the number of its feed. A restore, a
/// forced recovery or a copy of the data directory reuses commit numbers, and so starts another, with a random number.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub struct Timeline(pub u64);

impl Timeline {
    /// The bits of a boot token that tell whether two runs of a sequencer are on the same timelines. Once there is a feed, each
    /// run takes them from the run before. Only a restore, a forced recovery or a copy of the data directory draws new ones.
    pub const BOOT_BITS: u64 = u64::MAX << 32;
}

/// A place in a feed: after every entry up to a commit number. Its text is `TIMELINE:NUMBER`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub struct FeedPosition {
    /// The timeline that the number belongs to.
    pub timeline: Timeline,
    /// The commit number.
    pub csn: CommitNumber,
}

impl fmt::Display for FeedId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Display for FeedPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.timeline, self.csn.0)
    }
}

/// A text that is not a [`FeedPosition`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a position is a timeline of 16 hexadecimal digits, a colon and a commit number")]
pub struct FeedPositionError;

impl FromStr for FeedPosition {
    type Err = FeedPositionError;

    fn from_str(text: &str) -> Result<FeedPosition, FeedPositionError> {
        let (timeline, csn) = text.split_once(':').filter(|(hex, _)| hex.len() == 16).ok_or(FeedPositionError)?;
        let timeline = Timeline(u64::from_str_radix(timeline, 16).map_err(|_| FeedPositionError)?);
        Ok(FeedPosition { timeline, csn: CommitNumber(csn.parse().map_err(|_| FeedPositionError)?) })
    }
}

/// The writes that a commit carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FeedWrites<'a> {
    /// The feed that gets the entry.
    pub feed: FeedId,
    /// The number of pieces that were [staged](FeedRequest::Stage) before; usually 0.
    pub staged: u32,
    /// The last piece.
    pub bytes: &'a [u8],
}

impl FeedWrites<'_> {
    /// If the bytes are more than `piece_bytes`, returns the request that stages the next piece, and the writes that are then left.
    ///
    /// # Errors
    /// [`FeedError::OverLimit`] if pieces of that size would be more than [`PIECES_MAX`].
    pub fn next_piece(self, tx: WritePointer, piece_bytes: usize) -> Result<Option<(FeedRequest, Self)>, FeedError> {
        let (FeedWrites { feed, staged, bytes }, piece_bytes) = (self, piece_bytes.clamp(1, PIECE_BYTES_MAX));
        if bytes.len() <= piece_bytes {
            return Ok(None);
        }
        let (value, max) = (u64::from(staged) + bytes.len().div_ceil(piece_bytes) as u64, PIECES_MAX.into());
        if value > max {
            return Err(FeedError::OverLimit { what: FeedLimit::Pieces, value, max });
        }
        let (piece, bytes) = bytes.split_at(piece_bytes);
        let stage = FeedRequest::Stage { tx, feed, index: staged, bytes: piece.to_vec() };
        Ok(Some((stage, FeedWrites { feed, staged: staged + 1, bytes })))
    }
}

/// A piece of an entry. Most entries have one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeedPiece {
    /// The entry's commit number.
    pub csn: CommitNumber,
    /// Its transaction.
    pub tx: WritePointer,
    /// When it was logged, in ms since the Unix epoch.
    pub at_ms: u64,
    /// The transaction's label.
    pub label: Option<Arc<str>>,
    /// The index of this piece, from 0.
    pub index: u32,
    /// The number of pieces in the entry.
    pub count: u32,
    /// The bytes.
    pub bytes: Vec<u8>,
}

/// Asks for the published entries after a position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Follow {
    /// The feed.
    pub feed: FeedId,
    /// The position. `None` asks for the end of the feed, and for no entries.
    pub after: Option<FeedPosition>,
    /// The pieces of the first entry that the caller has already.
    pub skip: u32,
    /// The reply is due once this commit is published, whatever its feed. Without one, once there is an entry.
    pub needs: Option<CommitNumber>,
    /// The time after which the reply is due regardless.
    pub wait_ms: u32,
    /// The limit of the reply's size. A larger piece travels alone.
    pub bytes_max: u32,
}

/// The reply to a [`Follow`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeedPage {
    /// The current timeline, to which the numbers belong.
    pub timeline: Timeline,
    /// History and tail together have every entry after this one. 0 if none was dropped.
    pub start: CommitNumber,
    /// The feed's newest entry; 0 if it never had one.
    pub last: CommitNumber,
    /// The caller now has every whole entry up to this number. It may be that of another feed's commit, or of a plain one.
    pub complete_to: CommitNumber,
    /// The pieces, in order. The last entry may go on in the next page.
    pub pieces: Vec<FeedPiece>,
}

/// How far a consumer may lag before its holder is dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HolderLimits {
    /// The age of its oldest entry.
    pub age_ms: u64,
    /// The size of its entries, other than the largest.
    pub bytes: u64,
}

/// What a holder stands for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HolderKind {
    /// A store, which is never dropped. When the tail is full, commits with writes wait for it.
    Store {
        /// The number of its replicas. It falls only when an operator lowers it, or when the history passes the absent ones. All
        /// must confirm a release, unless the feed's [mode](HistoryMode) is `On`.
        replicas: u32,
    },
    /// A consumer, which never delays a commit.
    Consumer(HolderLimits),
    /// A consumer that has exceeded its limits, or whose entries neither tail nor history keeps. It holds nothing.
    Dropped,
}

/// A holder of a feed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HolderInfo {
    /// Its name.
    pub name: StoreName,
    /// Its kind.
    pub kind: HolderKind,
    /// It has released the entries up to this number.
    pub released: CommitNumber,
    /// The size of the entries that it holds. For those in the history it is an estimate, and so is their time.
    pub bytes: u64,
    /// The time of the oldest one, in ms since the Unix epoch; 0 if it holds none.
    pub oldest_ms: u64,
    /// The replicas of a store that did not confirm its last release. A sequencer knows only the releases of its current run.
    pub absent_replicas: u32,
}

/// The state of a feed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FeedInfo {
    /// Its identity.
    pub feed: FeedId,
    /// Its current timeline.
    pub timeline: Timeline,
    /// The tail has every entry after this one. The [history](HistoryInfo::start) may reach further back.
    pub start: CommitNumber,
    /// As [`FeedPage::last`].
    pub last: CommitNumber,
    /// The size of the tail, and of the staged pieces.
    pub bytes: u64,
    /// The size that a store and staged pieces may take before commits with writes are refused. It falls below the sequencer's
    /// setting while other feeds take much of [`TAILS_BYTES_MAX`].
    pub bytes_max: u64,
    /// Its holders, by name.
    pub holders: Vec<HolderInfo>,
    /// Its map.
    pub map: FeedMap,
}

/// A feed's record of which store holds which rows. The sequencer does not decode it. A new feed has the default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FeedMap {
    /// A random number, which no other map of the feed has had.
    pub id: u64,
    /// The bytes.
    pub bytes: Vec<u8>,
}

/// A change of a feed's map and of its stores, in one step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Remap {
    /// The ID of the map that the feed must have.
    pub replaces: u64,
    /// The new map.
    pub map: FeedMap,
    /// All stores from now on. A new one has released as much as the furthest of the others.
    pub stores: Vec<StoreName>,
    /// One of them that gains rows, and their position. It holds the entries after that again, which must be in the tail.
    pub gains: Option<(StoreName, FeedPosition)>,
}

impl FeedInfo {
    /// The size of the pieces that open transactions have staged.
    pub fn staged_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.holders.iter().map(|holder| holder.bytes).max().unwrap_or(0))
    }
}

/// What mainly keeps a feed from taking more writes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
pub enum TailCause {
    /// The store that lags most.
    #[error("store {0} has not released it")]
    Store(StoreName),
    /// Pieces that other transactions have staged.
    #[error("open transactions have staged their writes in it")]
    Staged,
    /// The fullest of the feeds that have lowered the limit.
    #[error("feed {0} takes the space that all feeds share")]
    OtherFeed(FeedId),
}

/// A release of entries by one holder.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Release {
    /// The feed.
    pub feed: FeedId,
    /// The holder.
    pub holder: StoreName,
    /// The position up to which it needs no entry. A lower one than before changes nothing.
    pub to: FeedPosition,
    /// The replicas that a store has now. A greater number than the recorded one replaces it.
    pub replicas: u32,
    /// Those of them that have the position durably.
    pub confirmed: u32,
    /// The ID of the map by which a store knows its rows. It is ignored for a consumer.
    pub map: u64,
}

/// A request about feeds. Each can be repeated after a lost reply, and a change is answered once it is durable.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum FeedRequest {
    /// Creates a feed that these stores hold, unless it exists. Answered with [`FeedReply::Feeds`].
    Create {
        /// The feed.
        feed: FeedId,
        /// The stores.
        stores: Vec<StoreName>,
    },
    /// Removes a feed with its tail. Needs the admin role.
    Remove(FeedId),
    /// Lists all feeds, or one. Answered with [`FeedReply::Feeds`].
    List(Option<FeedId>),
    /// Answered with [`FeedReply::Page`].
    Follow(Follow),
    /// Logs a piece of an open transaction's writes, for its commit. The piece never changes, and goes if the transaction ends
    /// otherwise.
    Stage {
        /// The transaction.
        tx: WritePointer,
        /// The feed.
        feed: FeedId,
        /// The number of pieces before this one.
        index: u32,
        /// The piece.
        bytes: Vec<u8>,
    },
    /// Registers a consumer, or changes its limits. Answered with [`FeedReply::Held`].
    Hold {
        /// The feed.
        feed: FeedId,
        /// The consumer.
        holder: StoreName,
        /// Where a new holder starts; by default at the end of the feed. One that was dropped needs a position.
        /// Without one the consumer relies on its holder, and so may be answered with [`FeedError::Restored`].
        from: Option<FeedPosition>,
        /// Its limits; by default the sequencer's, which are also the greatest.
        limits: Option<HolderLimits>,
    },
    /// Releases entries.
    Release(Release),
    /// Removes a consumer's holder.
    RemoveHolder {
        /// The feed.
        feed: FeedId,
        /// The consumer.
        holder: StoreName,
    },
    /// Sets the recorded number of a store's replicas. Needs the admin role.
    SetReplicas {
        /// The feed.
        feed: FeedId,
        /// The store.
        holder: StoreName,
        /// The number.
        replicas: u32,
    },
    /// Replaces a feed's map and its stores. Needs the admin role.
    Remap(FeedId, Box<Remap>),
    /// Describes a feed's history. Answered with [`FeedReply::History`].
    History(FeedId),
    /// Reports that a store has fallen back behind what it had released, and how far its repair has come. For the next minute the
    /// history then keeps the entries after that position beyond its limits. Answered with [`FeedReply::Held`], and not logged.
    Repair {
        /// The feed.
        feed: FeedId,
        /// The store.
        holder: StoreName,
        /// The lowest position of its partitions.
        at: FeedPosition,
    },
    /// Asks how far stores may overwrite rows. Answered with [`FeedReply::ShortBound`], and not logged.
    ShortBound,
    /// Keeps the short bound from passing a snapshot that is read without a transaction, or ends such a hold. A hold
    /// lapses after the snapshot age, and outlasts a restart or an election of a server. Answered with
    /// [`FeedReply::ShortBound`], which is above `at` if the hold came too late.
    HoldShortBound {
        /// A random number that names the hold.
        hold: u64,
        /// The snapshot's settled pointer. `None` ends the hold.
        at: Option<WritePointer>,
    },
}

/// The reply to a [`FeedRequest`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum FeedReply {
    /// The change is durable.
    Done,
    /// Feeds, by their IDs.
    Feeds(Vec<FeedInfo>),
    /// Entries.
    Page(FeedPage),
    /// The position that the holder has released.
    Held(FeedPosition),
    /// The history of a feed.
    History(HistoryInfo),
    /// The *short bound*, which is the same for all feeds. Every open transaction, and every snapshot that was
    /// requested in the last second, sees all commits up to this write pointer. It is never below the visibility bound,
    /// and starts at 0 after a restart or an election.
    ShortBound(WritePointer),
}

/// Why a request about a feed was refused. It changed nothing, except that a release records more replicas, and
/// that [`FeedError::Restored`] leaves the holder registered.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FeedError {
    /// There is no such feed.
    #[error("the sequencer has no feed {0}")]
    UnknownFeed(FeedId),
    /// There is no such holder.
    #[error("the feed has no holder {0}")]
    UnknownHolder(StoreName),
    /// The request is for a consumer and names a store, or the reverse.
    #[error("holder {0} is of the wrong kind for this request")]
    WrongKind(StoreName),
    /// The consumer exceeded its limits.
    #[error(
        "holder {holder} was dropped, so it neither keeps entries nor tells of a restore; the feed now starts after {start}"
    )]
    Dropped {
        /// The consumer.
        holder: StoreName,
        /// The start of the history, or of the tail if there is no history.
        start: FeedPosition,
    },
    /// Entries after the position are gone.
    #[error("the position is before the tail and the history of the feed, which start after {start}")]
    BeforeTail {
        /// The start of the history, or of the tail if there is no history.
        start: FeedPosition,
    },
    /// The position is beyond the last commit, or beyond what a copy of the data directory had when it was first started.
    #[error("the position is ahead of the feed, whose entries of that timeline end at {end}")]
    Ahead {
        /// The last commit, or else the last entry of that copy, in the current timeline.
        end: FeedPosition,
    },
    /// The position is in a part of an earlier timeline that a restore or a forced recovery has undone.
    #[error("the sequencer went back to an earlier point: the feed goes on from {at}")]
    Forked {
        /// The last entry that both timelines share, in the current one.
        at: FeedPosition,
        /// Every transaction up to this pointer had ended by then.
        settled: WritePointer,
    },
    /// A consumer relies on its holder, which a restore or a forced recovery has taken back, or may have forgotten. This is the
    /// answer until the holder releases a position on the current timeline.
    #[error(
        "the feed was restored: unless {holder} is a new consumer, it may have seen entries that were undone, or missed some; its holder is at {at}"
    )]
    Restored {
        /// The consumer.
        holder: StoreName,
        /// The position that the holder has released. For a name that the feed did not know, it was the end of the feed.
        at: FeedPosition,
    },
    /// The position is of another feed or sequencer.
    #[error("timeline {0} is not in the history of this feed")]
    UnknownTimeline(Timeline),
    /// The tail has no space for the writes. The transaction stays open, and may try again.
    #[error("the feed's tail is at its limit of {bytes_max} bytes, because {cause}")]
    TailFull {
        /// What fills it.
        cause: TailCause,
        /// The limit, as [`FeedInfo::bytes_max`].
        bytes_max: u64,
    },
    /// Too few replicas confirmed a release.
    #[error(
        "only {confirmed} of the {replicas} replicas of store {holder} confirmed its position: start the others, or run \
         `seriatim feed set-replicas` if one is gone for good"
    )]
    ReplicasAbsent {
        /// The store.
        holder: StoreName,
        /// Those that confirmed.
        confirmed: u32,
        /// The recorded number.
        replicas: u32,
    },
    /// The request relies on a map that the feed no longer has.
    #[error("the feed's map of its stores has changed: try again")]
    MapChanged,
    /// A piece does not follow those that are staged.
    #[error("transaction {tx} has {staged} staged pieces, and the request expects {named}")]
    Pieces {
        /// The transaction.
        tx: WritePointer,
        /// The number that the sequencer has.
        staged: u32,
        /// The number in the request.
        named: u32,
    },
    /// Other bytes are staged under the index of a piece.
    #[error("transaction {tx} has staged other bytes as piece {index}: commit the same writes, or begin again")]
    OtherPiece {
        /// The transaction.
        tx: WritePointer,
        /// The index.
        index: u32,
    },
    /// The sequencer has forgotten commits since the snapshot of a validating commit. The transaction stays open. Its client
    /// validates the transaction against the published entries, and sends the commit again.
    #[error(
        "the sequencer no longer has all commits since the transaction's snapshot, and its client has not validated it"
    )]
    NeedsValidation {
        /// Whether the client has to validate the commit's change IDs. Otherwise it has to validate only the ranges.
        needs_ids: bool,
    },
    /// The ranges of a validating commit are malformed, out of order or over their limits.
    #[error("the ranges of the commit are malformed, out of order, or over their limits")]
    MalformedValidation,
    /// The [basis](validation::Basis) of a commit is not the newest state. The transaction stays open. Its client reads the
    /// counters anew, and sends the commit again.
    #[error("another commit has added to a counter since this commit's client has read it: read it again")]
    StaleBasis {
        /// The change ID of the first link that does not hold.
        change_id: u64,
        /// A snapshot has to include this commit to show the change. It is 0 if the link's transaction has not committed.
        csn: CommitNumber,
    },
    /// A size or a count is over its limit.
    #[error("{what} is {value}, over the limit of {max}{}", what.remedy())]
    OverLimit {
        /// What was counted.
        what: FeedLimit,
        /// The count.
        value: u64,
        /// The limit.
        max: u64,
    },
    /// The sequencer cannot serve this request about feeds.
    #[error(
        "the sequencer or a member of its cluster does not support feeds: upgrade all members, and start any that is down"
    )]
    Unsupported,
    /// The sequencer is at another limit. The request may be repeated.
    #[error("the sequencer is overloaded: {0}")]
    Overloaded(#[from] Full),
    /// The transaction cannot commit, for a reason that an ordinary commit can have too.
    #[error(transparent)]
    Commit(#[from] CommitError),
}

/// A limit of [`FeedError::OverLimit`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FeedLimit {
    /// [`PIECE_BYTES_MAX`].
    #[error("the size of a piece")]
    PieceBytes = 1,
    /// [`PIECES_MAX`].
    #[error("the number of pieces")]
    Pieces = 2,
    /// An entry could not fit into an empty tail.
    #[error("the size of the writes")]
    EntryBytes = 3,
    /// [`FEEDS_MAX`].
    #[error("the number of feeds")]
    Feeds = 4,
    /// [`HOLDERS_MAX`].
    #[error("the number of holders")]
    Holders = 5,
    /// The sequencer's limit of a consumer's age.
    #[error("the holder's age limit in ms")]
    HolderAge = 6,
    /// The sequencer's limit of a consumer's size.
    #[error("the holder's size limit in bytes")]
    HolderBytes = 7,
    /// Follows that wait at once.
    #[error("the number of waiting follows")]
    Follows = 8,
    /// [`MAP_BYTES_MAX`].
    #[error("the size of the map")]
    MapBytes = 9,
}

impl FeedLimit {
    /// The end of the error message, for a limit whose way out is not obvious.
    fn remedy(self) -> &'static str {
        match self {
            FeedLimit::Holders => {
                ": remove the consumers that are no longer used. Dropped ones count too, and `seriatim feed ls` lists them \
                 all; for an embedded database, stop its server and add `--data DIR`"
            }
            _ => "",
        }
    }
}
