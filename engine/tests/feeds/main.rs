//! Feeds through the group commit, whose groups the tests publish by hand, and through the embedded sequencer.

mod embedded;
mod history;
mod model;
mod recovery;
mod requests;

use std::cell::Cell;
use std::time::Duration;

use seriatim_core::feed::*;
use seriatim_core::*;
use seriatim_engine::driver::decide::{CommitAnswers, Commits, Due, not_in_progress};
use seriatim_engine::driver::{FeedAnswer, GroupCommit, recover};
use seriatim_engine::{Clock, FeedSettings, Now, Options, Times};
use seriatim_wal::MemoryStorage;

const FEED: FeedId = FeedId(7);
const START_MS: u64 = 1_700_000_000_000;

type Reply = Result<FeedReply, FeedError>;

/// The time since [`START_MS`].
#[derive(Default)]
struct FakeClock(Cell<u64>);

impl Clock for FakeClock {
    fn wall_ms(&self) -> u64 {
        START_MS + self.0.get()
    }

    fn monotonic(&self) -> Duration {
        Duration::from_millis(self.0.get())
    }
}

/// A standalone sequencer that replays each record before it writes it.
struct Node {
    log: GroupCommit<MemoryStorage>,
    disk: MemoryStorage,
    options: Options,
    settings: FeedSettings,
    clock: FakeClock,
    times: Times,
}

fn options() -> Options {
    let limits = Limits {
        open_max: 1024,
        conflict_index_bytes: 1 << 20,
        event_ring_slots: 1024,
        winners: 64,
        large_pages: false,
        ..Limits::default()
    };
    let log = seriatim_wal::Options { segment_bytes: 2 << 20, ..Default::default() };
    Options { limits, log, outcomes_max: 1024, ..Options::default() }
}

fn tail_of(bytes: u64) -> FeedSettings {
    let mut settings = FeedSettings::default();
    settings.tail_bytes_max = bytes;
    settings
}

/// The size of a piece of this length.
fn size(len: usize) -> u64 {
    (len + PIECE_OVERHEAD_BYTES) as u64
}

fn name(text: &str) -> StoreName {
    StoreName::new(text).unwrap()
}

/// A position on the first timeline.
fn at(csn: u64) -> FeedPosition {
    FeedPosition { timeline: Timeline(FEED.0), csn: CommitNumber(csn) }
}

fn create() -> FeedRequest {
    FeedRequest::Create { feed: FEED, stores: vec![name("store")] }
}

fn release(holder: &str, to: FeedPosition) -> FeedRequest {
    FeedRequest::Release(Release { feed: FEED, holder: name(holder), to, replicas: 0, confirmed: 0, map: 0 })
}

fn hold(holder: &str, from: Option<FeedPosition>, limits: Option<HolderLimits>) -> FeedRequest {
    FeedRequest::Hold { feed: FEED, holder: name(holder), from, limits }
}

fn stage(tx: WritePointer, index: u32, bytes: &[u8]) -> FeedRequest {
    FeedRequest::Stage { tx, feed: FEED, index, bytes: bytes.to_vec() }
}

fn after(position: FeedPosition) -> Follow {
    Follow { feed: FEED, after: Some(position), skip: 0, needs: None, wait_ms: 0, bytes_max: u32::MAX }
}

fn writes(staged: u32, bytes: &[u8]) -> FeedWrites<'_> {
    FeedWrites { feed: FEED, staged, bytes }
}

fn keys(ids: impl IntoIterator<Item = u64>) -> ChangeSet {
    let id = |id: u64| ChangeId::of(&id.to_le_bytes());
    ChangeSet { writes: ids.into_iter().map(id).collect(), ..ChangeSet::default() }
}

/// The commit number and the bytes of each piece.
fn contents(page: &FeedPage) -> Vec<(u64, &[u8])> {
    page.pieces.iter().map(|piece| (piece.csn.0, &piece.bytes[..])).collect()
}

impl Node {
    fn start(disk: MemoryStorage, options: Options, settings: FeedSettings, clock: FakeClock) -> Node {
        let mut ready = recover(disk.clone(), &options, &clock, true).unwrap();
        let times = ready.take_report_and_times().1;
        let mut log = GroupCommit::new(ready, &options, 1);
        log.set_feed_settings(settings).unwrap();
        Node { log, disk, options, settings, clock, times }
    }

    fn without_feed(options: Options, settings: FeedSettings) -> Node {
        Node::start(MemoryStorage::new(), options, settings, FakeClock::default())
    }

    /// With the feed, which one store holds.
    fn new(options: Options, settings: FeedSettings) -> Node {
        let mut node = Node::without_feed(options, settings);
        node.ask(create()).unwrap();
        node
    }

    /// The sequencer after a crash, which loses what is not published.
    fn crash(self) -> Node {
        Node::start(self.disk.fork(), self.options, self.settings, self.clock)
    }

    fn now(&mut self) -> Now {
        self.times.look(&self.clock)
    }

    fn pass_ms(&mut self, ms: u64) {
        self.clock.0.set(self.clock.0.get() + ms);
        let now = self.now();
        self.log.maintain(now);
        self.publish();
    }

    /// Publishes every decision.
    fn publish(&mut self) {
        self.log.drain_blocking(&mut || self.times.look(&self.clock)).unwrap();
    }

    fn save_image(&mut self) {
        self.log.start_image();
        self.log.finish_image();
    }

    fn begin_as(&mut self, label: &str) -> WritePointer {
        let (now, core) = (self.now().sequencer, self.log.core());
        let owner = Owner { session: 0, label: core.label_id(label) };
        core.admit(now, &BeginOptions::default(), Writer::Registered, &[(1, owner)]).unwrap().begun.first
    }

    fn begin(&mut self) -> WritePointer {
        self.begin_as("")
    }

    fn send(&mut self, request: FeedRequest) -> Due<FeedAnswer> {
        let now = self.now();
        self.log.feed(request, now)
    }

    fn answer(&mut self, due: Due<FeedAnswer>) -> Reply {
        if let Some(ticket) = due.ticket {
            self.publish();
            assert!(self.log.is_released(ticket));
        }
        due.answer.resolve(self.log.published())
    }

    fn ask(&mut self, request: FeedRequest) -> Reply {
        let due = self.send(request);
        self.answer(due)
    }

    /// Decides the commits of a list as a server does, without publishing them.
    fn decide_list(&mut self, list: &mut CommitList) -> Due<Vec<CommitAnswers>> {
        let (now, log, len, mut answers) = (self.now().sequencer, &self.log, list.len(), Vec::new());
        let singly = |list: &CommitList, index, scratch: &mut Scratch| {
            let (tx, changes) = list.get(index).unwrap();
            Ok::<_, ()>(match list.writes(index) {
                Some(writes) => (tx, log.core().commit_with_writes(now, tx, &changes, &writes, scratch)),
                None => (tx, Ok(log.core().commit(now, tx, &changes, scratch))),
            })
        };
        let due = Commits::new(list, now).decide_to(len, log, &mut Scratch::new(), singly, |next| answers.push(next));
        due.unwrap().map(|()| answers)
    }

    /// The outcomes of published commits.
    fn outcomes(&self, answers: Vec<CommitAnswers>) -> Vec<Result<u64, FeedError>> {
        let outcomes = answers.into_iter().flat_map(|answers| match answers {
            CommitAnswers::Bulk(bulk) => bulk.numbers().map(Ok).collect(),
            CommitAnswers::One(one) => {
                vec![one.resolve(|tx| not_in_progress(self.log.published(), tx)).map_err(FeedError::from)]
            }
            CommitAnswers::Denied(error) => vec![Err(*error)],
        });
        outcomes.map(|outcome| outcome.map(|csn| csn.0)).collect()
    }

    fn decide(&mut self, tx: WritePointer, changes: &ChangeSet, writes: FeedWrites<'_>) -> Due<Vec<CommitAnswers>> {
        let mut list = CommitList::default();
        list.push(tx, changes.into());
        list.attach(&writes);
        self.decide_list(&mut list)
    }

    fn commit(&mut self, tx: WritePointer, changes: &ChangeSet, writes: FeedWrites<'_>) -> Result<u64, FeedError> {
        let due = self.decide(tx, changes, writes);
        self.publish();
        self.outcomes(due.answer).remove(0)
    }

    /// Commits a new transaction that writes these bytes.
    fn write(&mut self, bytes: &[u8]) -> Result<u64, FeedError> {
        let tx = self.begin();
        self.commit(tx, &keys([]), writes(0, bytes))
    }

    fn follow(&mut self, follow: Follow) -> Result<FeedPage, FeedError> {
        let FeedReply::Page(page) = self.ask(FeedRequest::Follow(follow))? else { panic!("no page") };
        Ok(page)
    }

    fn info(&self) -> FeedInfo {
        self.log.feed_statuses().remove(0).info
    }
}
