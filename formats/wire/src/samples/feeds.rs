//! Sample messages about feeds.

use seriatim_types::feed::*;
use seriatim_types::{ChangeSet, Changes, CommitNumber, Full, StoreName, Submission, WritePointer};

use super::{NOW_MS, change_set, pointer};
use crate::feed;

/// The feed that the samples name.
pub const FEED: FeedId = FeedId(0xfeed << 40);
const AT: FeedPosition = FeedPosition { timeline: Timeline(FEED.0), csn: CommitNumber(300) };
const LIMITS: HolderLimits = HolderLimits { age_ms: 3_600_000, bytes: 64 << 20 };

fn name(text: &str) -> StoreName {
    StoreName::new(text).expect("a short name")
}

fn map() -> FeedMap {
    FeedMap { id: u64::MAX, bytes: b"a map".to_vec() }
}

fn history() -> HistoryInfo {
    let mut repaired = StoreHistory::new(name("bern"), CommitNumber(280));
    repaired.repaired_to = Some(CommitNumber(200));
    repaired.has_given_up_replicas = true;
    let mut history = HistoryInfo::default();
    history.mode = HistoryMode::StrictReplicas;
    history.start = CommitNumber(100);
    (history.bytes, history.bytes_max) = (700, 4 << 30);
    (history.age_ms, history.age_ms_max) = (5_000, 259_200_000);
    history.is_damaged = true;
    history.stores = vec![repaired, StoreHistory::new(name("rome"), AT.csn)];
    history
}

fn framed(build: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    build(&mut out);
    out
}

/// Every kind of request, with and without its optional fields.
pub fn requests(tx: WritePointer) -> Vec<FeedRequest> {
    let feed = FEED;
    let follow = Follow { feed, after: None, skip: 0, needs: None, wait_ms: 0, bytes_max: u32::MAX };
    let remap = Remap { replaces: 0, map: map(), stores: vec![name("bern"), name("rome")], gains: None };
    vec![
        FeedRequest::Create { feed, stores: vec![name("bern"), name("süd")] },
        FeedRequest::List(None),
        FeedRequest::List(Some(feed)),
        FeedRequest::Follow(follow),
        FeedRequest::Follow(Follow { after: Some(AT), skip: 3, needs: Some(CommitNumber(301)), wait_ms: 20, ..follow }),
        FeedRequest::Stage { tx, feed, index: 0, bytes: b"a piece".to_vec() },
        FeedRequest::Hold { feed, holder: name("search"), from: None, limits: None },
        FeedRequest::Hold { feed, holder: name("search"), from: Some(AT), limits: Some(LIMITS) },
        FeedRequest::Release(Release { feed, holder: name("bern"), to: AT, replicas: 2, confirmed: 1, map: 0 }),
        FeedRequest::RemoveHolder { feed, holder: name("search") },
        FeedRequest::SetReplicas { feed, holder: name("bern"), replicas: 300 },
        FeedRequest::Remap(feed, Box::new(remap.clone())),
        FeedRequest::Remap(feed, Box::new(Remap { gains: Some((name("rome"), AT)), ..remap })),
        FeedRequest::History(feed),
        FeedRequest::Repair { feed, holder: name("bern"), at: AT },
        FeedRequest::ShortBound,
        FeedRequest::HoldShortBound { hold: 7, at: Some(tx) },
        FeedRequest::HoldShortBound { hold: 7, at: None },
        FeedRequest::Remove(feed),
    ]
}

/// Every kind of refusal.
pub fn errors() -> Vec<FeedError> {
    use FeedLimit::*;
    let mut errors = vec![
        FeedError::UnknownFeed(FEED),
        FeedError::UnknownHolder(name("search")),
        FeedError::WrongKind(name("bern")),
        FeedError::Dropped { holder: name("search"), start: AT },
        FeedError::BeforeTail { start: AT },
        FeedError::Ahead { end: AT },
        FeedError::Forked { at: AT, settled: pointer(4) },
        FeedError::Restored { holder: name("search"), at: AT },
        FeedError::UnknownTimeline(Timeline(u64::MAX)),
        FeedError::TailFull { cause: TailCause::Store(name("bern")), bytes_max: 256 << 20 },
        FeedError::TailFull { cause: TailCause::Staged, bytes_max: 1 },
        FeedError::TailFull { cause: TailCause::OtherFeed(FEED), bytes_max: 32 },
        FeedError::ReplicasAbsent { holder: name("bern"), confirmed: 1, replicas: 2 },
        FeedError::Pieces { tx: pointer(4), staged: 2, named: u32::MAX },
        FeedError::NeedsValidation { needs_ids: true },
        FeedError::MalformedValidation,
        FeedError::StaleBasis { change_id: u64::MAX, csn: CommitNumber(300) },
        FeedError::OtherPiece { tx: pointer(4), index: 126 },
        FeedError::MapChanged,
        FeedError::Unsupported,
        FeedError::Overloaded(Full::EventRing),
    ];
    let limits = [PieceBytes, Pieces, EntryBytes, Feeds, Holders, HolderAge, HolderBytes, Follows, MapBytes];
    errors.extend(limits.map(|what| FeedError::OverLimit { what, value: 1 << 40, max: 128 }));
    errors.extend(super::outcomes().into_iter().filter_map(Result::err).map(FeedError::Commit));
    errors
}

/// Every kind of outcome of a commit with writes.
pub fn outcomes() -> Vec<Result<CommitNumber, FeedError>> {
    let committed = |numbers: [u64; 3]| numbers.map(|csn| Ok(CommitNumber(csn)));
    committed([900, 901, 7]).into_iter().chain(errors().into_iter().map(Err)).chain(committed([8, 9, 11])).collect()
}

/// Every kind of reply, refusals included.
pub fn replies() -> Vec<Result<FeedReply, FeedError>> {
    let piece = |csn, label: Option<&str>, index, count| FeedPiece {
        csn: CommitNumber(csn),
        tx: pointer(1_000 - csn),
        at_ms: NOW_MS + csn,
        label: label.map(Into::into),
        index,
        count,
        bytes: vec![7; index as usize * 100],
    };
    let pieces = vec![piece(301, None, 0, 1), piece(305, Some("etl"), 0, 3), piece(305, Some("etl"), 1, 3)];
    let (timeline, start, last) = (AT.timeline, AT.csn, CommitNumber(309));
    let page = FeedPage { timeline, start, last, complete_to: CommitNumber(304), pieces };
    let holders = [HolderKind::Store { replicas: 2 }, HolderKind::Consumer(LIMITS), HolderKind::Dropped].map(|kind| {
        HolderInfo { name: name("bern"), kind, released: start, bytes: 700, oldest_ms: NOW_MS, absent_replicas: 1 }
    });
    let info = FeedInfo {
        feed: FEED,
        timeline,
        start,
        last,
        bytes: 700,
        bytes_max: 1 << 28,
        holders: holders.into(),
        map: map(),
    };
    let replies = [
        FeedReply::Done,
        FeedReply::Feeds(Vec::new()),
        FeedReply::Feeds(vec![info.clone(), FeedInfo { holders: Vec::new(), ..info }]),
        FeedReply::Page(FeedPage { pieces: Vec::new(), ..page.clone() }),
        FeedReply::Page(page),
        FeedReply::Held(AT),
        FeedReply::History(HistoryInfo::default()),
        FeedReply::History(history()),
        FeedReply::ShortBound(pointer(4)),
    ];
    replies.into_iter().map(Ok).chain(errors().into_iter().map(Err)).collect()
}

/// [`requests`] and a commit with writes, each a whole frame. They name the pointers from `first` on.
pub fn request_frames(first: WritePointer, random: &mut fastrand::Rng) -> Vec<Vec<u8>> {
    let sets: Vec<ChangeSet> = (0..6).map(|_| change_set(random)).collect();
    let items = sets.iter().zip(0u32..).map(|(set, n)| {
        let changes = if n == 4 { Changes::Checked(set.digest()) } else { Changes::Given(set) };
        let writes = FeedWrites { feed: FEED, staged: n / 5, bytes: &b"writes"[n as usize..] };
        (WritePointer(first.0 + u64::from(n)), Submission { changes, checkpoints: n / 4 }, writes)
    });
    let mut frames: Vec<_> = requests(first).iter().map(|one| framed(|out| feed::request(out, 19, one))).collect();
    frames.insert(1, framed(|out| feed::commit(out, 20, items)));
    frames
}

/// [`replies`] and [`outcomes`], each a whole frame.
pub fn reply_frames() -> Vec<Vec<u8>> {
    let mut frames: Vec<_> = replies().iter().map(|one| framed(|out| feed::reply(out, 19, one))).collect();
    frames.push(framed(|out| feed::commit_reply(out, 20, outcomes())));
    frames
}
