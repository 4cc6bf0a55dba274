//! Feeds in a server: commits with writes on every path, roles, limits, alarms and restarts.

#[cfg(feature = "cluster")]
mod cluster;
mod follows;
mod rest;
mod short_bound;

use std::time::Duration;

use seriatim_core::feed::*;
use seriatim_core::{ChangeSet, Changes, CommitError, CommitNumber, Status, StoreName, Submission, WritePointer};
use seriatim_net::{Authenticator, ConnectionId, FeedSettings, Tokens};
use seriatim_wire::feed::{self, FeedOp, Outcomes};
use seriatim_wire::{AlarmInfo, ErrorCode, Hello, ImageRequest, Op, Reply, Role, request};

use crate::common::harness::{Harness, Machine};
use crate::common::{BEGIN, change_set, large_set, read_begun};
use crate::workers::{begin_on_worker, decide_and_reply, lent, with_worker};

const FEED: FeedId = FeedId(0xfeed);
/// Turns within which a sliced commit is read, decided and logged.
const TURNS: usize = 40;

type Outcome = Result<CommitNumber, FeedError>;

fn name(text: &str) -> StoreName {
    StoreName::new(text).unwrap()
}

fn at(csn: u64) -> FeedPosition {
    FeedPosition { timeline: Timeline(FEED.0), csn: CommitNumber(csn) }
}

fn writes(bytes: &[u8]) -> FeedWrites<'_> {
    FeedWrites { feed: FEED, staged: 0, bytes }
}

fn create() -> FeedRequest {
    FeedRequest::Create { feed: FEED, stores: vec![name("bern")] }
}

fn after(csn: u64) -> Follow {
    Follow { feed: FEED, after: Some(at(csn)), skip: 0, needs: None, wait_ms: 0, bytes_max: u32::MAX }
}

fn release(csn: u64, replicas: u32, confirmed: u32) -> FeedRequest {
    FeedRequest::Release(Release { feed: FEED, holder: name("bern"), to: at(csn), replicas, confirmed, map: 0 })
}

fn stage(tx: WritePointer, index: u32, bytes: &[u8]) -> FeedRequest {
    FeedRequest::Stage { tx, feed: FEED, index, bytes: bytes.to_vec() }
}

/// A machine whose log takes pieces of the greatest size.
fn machine() -> Machine {
    let mut machine = Machine::new();
    machine.options.limits.conflict_index_bytes = 8 << 20;
    (machine.options.log.segment_bytes, machine.options.log.group_bytes_max) = (8 << 20, 2 << 20);
    machine
}

/// A server with the feed, and a client.
fn start(machine: &Machine) -> (Harness, ConnectionId) {
    let (mut server, client) = machine.start_connected();
    server.feed(client, create()).unwrap();
    (server, client)
}

/// The commit number and the bytes of each piece.
fn content(page: &FeedPage) -> Vec<(u64, &[u8])> {
    page.pieces.iter().map(|piece| (piece.csn.0, &piece.bytes[..])).collect()
}

impl Harness {
    fn send_feed(&mut self, client: ConnectionId, request: FeedRequest) -> u64 {
        self.send(client, |out, id| feed::request(out, id, &request))
    }

    fn feed_reply(&mut self, client: ConnectionId, id: u64) -> Option<Result<FeedReply, FeedError>> {
        self.frame(client, id, |frame| {
            assert_eq!(FeedOp::of_reply(frame.op), Some(FeedOp::Request), "{:?}", Reply::decode(&frame));
            feed::decode_reply(frame.body).unwrap()
        })
    }

    fn feed(&mut self, client: ConnectionId, request: FeedRequest) -> Result<FeedReply, FeedError> {
        let id = self.send_feed(client, request);
        self.settle_down();
        self.feed_reply(client, id).expect("a reply")
    }

    fn page(&mut self, client: ConnectionId, id: u64) -> Option<FeedPage> {
        self.feed_reply(client, id).map(|reply| match reply {
            Ok(FeedReply::Page(page)) => page,
            other => panic!("{other:?}"),
        })
    }

    fn follow(&mut self, client: ConnectionId, follow: Follow) -> FeedPage {
        let id = self.send_feed(client, FeedRequest::Follow(follow));
        self.turn();
        self.page(client, id).expect("it waits for nothing")
    }

    fn send_writes(&mut self, client: ConnectionId, tx: WritePointer, keys: &[&str], writes: FeedWrites<'_>) -> u64 {
        self.send(client, |out, id| feed::commit(out, id, [(tx, &change_set(keys), writes)]))
    }

    fn outcomes(&mut self, client: ConnectionId, id: u64) -> Option<Vec<Outcome>> {
        self.frame(client, id, |frame| {
            assert_eq!(FeedOp::of_reply(frame.op), Some(FeedOp::Commit), "{:?}", Reply::decode(&frame));
            Outcomes::decode(frame.body).unwrap().collect()
        })
    }

    fn commit_writes(&mut self, client: ConnectionId, tx: WritePointer, writes: FeedWrites<'_>) -> Outcome {
        let id = self.send_writes(client, tx, &[], writes);
        self.turns(TURNS);
        self.outcomes(client, id).expect("a reply").remove(0)
    }

    /// Begins a transaction, and commits it with these bytes.
    fn write(&mut self, client: ConnectionId, bytes: &[u8]) -> Outcome {
        let (tx, _) = self.begin(client);
        self.commit_writes(client, tx, writes(bytes))
    }

    /// The active alarms, once they have been sampled again.
    fn alarms(&mut self, client: ConnectionId) -> Vec<AlarmInfo> {
        self.pass(Duration::from_millis(1_100));
        self.state(client).alarms.active().collect()
    }
}

#[test]
fn lone_commit_with_writes_takes_one_sync() {
    let (mut server, client) = start(&machine());
    let syncs = |server: &Harness| server.pipeline.counts().sync_time.buckets().map(|(_, count)| count).sum::<u64>();
    let before = syncs(&server);
    for csn in 1..=20 {
        assert_eq!(server.write(client, b"a row"), Ok(CommitNumber(csn)));
        assert_eq!(syncs(&server), before + csn);
    }
}

#[test]
fn writes_are_hidden_until_durable_and_a_chained_begin_waits() {
    let (mut server, client) = start(&machine());
    let (tx, _) = server.begin(client);
    server.stall_disk(true);
    let commit = server.send_writes(client, tx, &["a"], writes(b"one"));
    let begin = server.send(client, |out, id| request::chained_begin(out, id, &BEGIN));
    server.settle_down();
    assert!(!server.has_reply(client, commit) && !server.has_reply(client, begin));
    assert_eq!(server.follow(client, after(0)).pieces, []);
    server.stall_disk(false);
    server.turn();
    assert_eq!(server.outcomes(client, commit).unwrap(), [Ok(CommitNumber(1))]);
    assert!(server.reply(client, begin, read_begun).unwrap().unwrap().1.is_visible(tx));
    assert_eq!(content(&server.follow(client, after(0))), [(1, &b"one"[..])]);
}

#[test]
fn writes_of_many_connections_share_one_reservation() {
    let mut machine = machine();
    // The ring would refuse half of the commits if each took a slot.
    machine.options.limits.event_ring_slots = 16;
    let (mut server, reader) = start(&machine);
    let mut open = Vec::new();
    for number in 1..=32u8 {
        let client = server.connect(100 + u64::from(number));
        open.push((client, server.begin(client).0, number));
    }
    let mut sent = Vec::new();
    for (client, tx, number) in open {
        sent.push((client, server.send_writes(client, tx, &[], writes(&[number])), number));
    }
    server.settle_down();
    let page = server.follow(reader, after(0));
    let entries = content(&page);
    assert_eq!(entries.len(), sent.len());
    for ((client, commit, number), entry) in sent.into_iter().zip(entries) {
        assert_eq!(server.outcomes(client, commit).unwrap(), [Ok(CommitNumber(number.into()))]);
        assert_eq!(entry, (u64::from(number), &[number][..]));
    }
}

#[test]
fn each_item_of_a_frame_gets_its_own_outcome() {
    let (mut server, client) = start(&machine());
    let all = server.begin_many(client, 5);
    let sets = [["a"], ["b"], ["a"], ["c"], ["d"]].map(|keys| change_set(&keys));
    let unknown = FeedWrites { feed: FeedId(9), ..writes(b"4") };
    let carried = [writes(b"1"), writes(b"2"), writes(b"lost"), unknown, writes(b"")];
    let id = server.send(client, |out, id| feed::commit(out, id, (0..5).map(|n| (all[n], &sets[n], carried[n]))));
    server.settle_down();
    let mut outcomes = server.outcomes(client, id).unwrap();
    assert!(matches!(outcomes.remove(2), Err(FeedError::Commit(CommitError::Conflict { .. }))));
    let [one, two, three] = [1, 2, 3].map(|csn| Ok(CommitNumber(csn)));
    assert_eq!(outcomes, [one, two, Err(FeedError::UnknownFeed(FeedId(9))), three]);
    assert_eq!(server.pipeline.counts().refused.each_ref().map(|count| count.get()), [1, 0, 0, 0, 1]);

    assert_eq!(server.commit_writes(client, all[3], writes(b"4")), Ok(CommitNumber(4)), "it stayed open");
    let repeated = CommitError::NotInProgress { tx: all[0], ended: Status::Committed(CommitNumber(1)) };
    assert_eq!(server.commit_writes(client, all[0], writes(b"1")), Err(repeated.into()));
    assert_eq!(content(&server.follow(client, after(0))), [(1, &b"1"[..]), (2, b"2"), (3, b""), (4, b"4")]);
}

#[test]
fn large_sets_and_long_frames_commit_in_slices() {
    let (mut server, client) = start(&machine());
    let (all, large, none) = (server.begin_many(client, 1_002), large_set(), ChangeSet::default());
    let bytes = |n: usize| vec![n as u8; if n == 7 { PIECE_BYTES_MAX } else { 300 }];
    let carried: Vec<_> = (0..1_001).map(bytes).collect();
    // A denial in the last step of a large set, and then the same set again.
    let unknown = (all[500], &large, FeedWrites { feed: FeedId(9), ..writes(b"") });
    let item = |n: usize| (all[n], if n == 500 { &large } else { &none }, writes(&carried[n]));
    let items = std::iter::once(unknown).chain((0..1_001).map(item));
    let id = server.send(client, |out, id| feed::commit(out, id, items));
    let begin = server.send(client, |out, id| request::chained_begin(out, id, &BEGIN));
    server.turns(4 * TURNS);
    let mut outcomes = server.outcomes(client, id).unwrap();
    assert_eq!(outcomes.remove(0), Err(FeedError::UnknownFeed(FeedId(9))));
    assert!(outcomes.into_iter().eq((1..=1_001).map(|csn| Ok(CommitNumber(csn)))));
    assert_eq!(server.reply(client, begin, read_begun).unwrap().unwrap().1.csn, CommitNumber(1_001));

    let (mut server, client) = server.restart();
    assert!(server.follow(client, after(0)).pieces.into_iter().map(|piece| piece.bytes).eq(carried));
    assert!(matches!(server.commit(client, all[1_001], &["large 79999"]), Err(CommitError::Conflict { .. })));
}

#[test]
fn checked_set_commits_with_writes_by_its_digest() {
    for changes in [change_set(&["a"]), large_set()] {
        let (mut server, client) = start(&machine());
        let (tx, _) = server.begin(client);
        server.send(client, |out, id| request::can_commit(out, id, [(tx, &changes)]));
        server.turns(TURNS);
        let checked = Submission { changes: Changes::Checked(changes.digest()), checkpoints: 0 };
        let id = server.send(client, |out, id| feed::commit(out, id, [(tx, checked, writes(b"row"))]));
        server.turns(TURNS);
        assert_eq!(server.outcomes(client, id).unwrap(), [Ok(CommitNumber(1))]);
        assert_eq!(content(&server.follow(client, after(0))), [(1, &b"row"[..])]);
    }
}

#[test]
fn pipelined_pieces_and_their_commit_keep_their_order() {
    let (mut server, client) = start(&machine());
    let (tx, _) = server.begin(client);
    let pieces = [vec![1; PIECE_BYTES_MAX], vec![2; 10], vec![3; PIECE_BYTES_MAX]];
    let staged = [0, 1].map(|index| server.send_feed(client, stage(tx, index, &pieces[index as usize])));
    let commits = [1, 2].map(|staged| server.send_writes(client, tx, &[], FeedWrites { staged, ..writes(&pieces[2]) }));
    // It names the transaction of a queued frame, and so must not overtake that.
    let late = server.send_feed(client, stage(tx, 2, b"late"));
    server.pass(Duration::from_secs(2));
    assert_eq!(staged.map(|id| server.feed_reply(client, id).unwrap()), [Ok(FeedReply::Done), Ok(FeedReply::Done)]);
    assert_eq!(server.outcomes(client, commits[0]).unwrap(), [Err(FeedError::Pieces { tx, staged: 2, named: 1 })]);
    assert_eq!(server.outcomes(client, commits[1]).unwrap(), [Ok(CommitNumber(1))]);
    assert!(matches!(server.feed_reply(client, late), Some(Err(FeedError::Commit(CommitError::NotInProgress { .. })))));
    assert!(server.follow(client, after(0)).pieces.into_iter().map(|piece| piece.bytes).eq(pieces));
}

#[test]
fn late_piece_of_an_earlier_attempt_stays_out_of_the_entry() {
    let (mut server, client) = start(&machine());
    let ((tx, _), abandoned) = (server.begin(client), server.connect(1));
    server.feed(client, stage(tx, 0, b"new")).unwrap();
    let late = server.feed(abandoned, stage(tx, 0, b"old"));
    assert_eq!(server.commit_writes(client, tx, FeedWrites { staged: 1, ..writes(b"end") }), Ok(CommitNumber(1)));
    assert_eq!(content(&server.follow(client, after(0))), [(1, &b"new"[..]), (1, b"end")]);
    assert_eq!(late, Err(FeedError::OtherPiece { tx, index: 0 }));
}

#[test]
fn worker_commits_writes_beside_plain_commits() {
    let mut server = with_worker(&machine());
    let follower = server.connect(3);
    server.feed(follower, create()).unwrap();
    let waiting = server.send_feed(follower, FeedRequest::Follow(Follow { wait_ms: 60_000, ..after(0) }));
    server.snapshot(follower);
    assert_eq!(server.pipeline.lent(), 0, "a connection stays with its follows");

    let client = lent(&mut server, 1);
    let all = [(); 4].map(|()| begin_on_worker(&mut server, client));
    let first = server.send_writes(client, all[0], &["a"], writes(b"one"));
    let plain = server.send_commit(client, all[1], &["b"]);
    let denied = server.send_writes(client, all[2], &["c"], FeedWrites { staged: 1, ..writes(b"lost") });
    let last = server.send_writes(client, all[3], &["d"], writes(b"three"));
    let begin = server.send(client, |out, id| request::chained_begin(out, id, &BEGIN));
    decide_and_reply(&mut server);
    assert_eq!((server.pipeline.lent(), server.pipeline.worker_requests().get()), (1, 9));
    assert_eq!(server.outcome(client, plain), Some(Ok(CommitNumber(2))));
    let refusal = Err(FeedError::Pieces { tx: all[2], staged: 0, named: 1 });
    let outcomes = [first, denied, last].map(|id| server.outcomes(client, id).unwrap().remove(0));
    assert_eq!(outcomes, [Ok(CommitNumber(1)), refusal, Ok(CommitNumber(3))]);
    assert_eq!(server.reply(client, begin, read_begun).unwrap().unwrap().1.csn, CommitNumber(3));
    assert_eq!(content(&server.page(follower, waiting).unwrap()), [(1, &b"one"[..]), (3, b"three")]);

    let released = server.send_feed(client, release(3, 0, 0));
    decide_and_reply(&mut server);
    assert_eq!(server.feed_reply(client, released), Some(Ok(FeedReply::Done)), "the event loop takes over");
}

#[test]
fn crash_keeps_acknowledged_entries_and_releases() {
    for saves_image in [false, true] {
        let (mut server, client) = start(&machine());
        [b"1", b"2", b"3"].into_iter().for_each(|bytes| _ = server.write(client, bytes).unwrap());
        assert_eq!(server.feed(client, release(1, 0, 0)), Ok(FeedReply::Done));
        if saves_image {
            server.pipeline.save_image_now();
            server.stop();
        }
        let (mut server, client) = server.restart();
        assert_eq!(content(&server.follow(client, after(1))), [(2, &b"2"[..]), (3, b"3")]);
        assert_eq!(server.feed(client, FeedRequest::Follow(after(0))), Err(FeedError::BeforeTail { start: at(1) }));
        assert_eq!(server.write(client, b"4"), Ok(CommitNumber(4)));
    }
}

#[test]
fn client_role_owns_its_writes_and_cannot_weaken_a_feed() {
    let mut server = machine().start();
    let lines = [Role::Client, Role::Admin].map(|role| Tokens::line(role, role.name(), role.name()) + "\n");
    server.pipeline.ask_for_tokens(Authenticator::new(Tokens::parse(&lines.concat()).unwrap()));
    let [owner, other, admin] = [(1, "client"), (2, "client"), (3, "admin")].map(|(session, token)| {
        let (client, hello) = (server.open(), Hello { credentials: token.as_bytes(), ..Hello::new(session) });
        server.query(client, |out, id| hello.encode(out, id), |_| client)
    });
    let (tx, _) = server.begin(owner);
    let remove = |holder| FeedRequest::RemoveHolder { feed: FEED, holder: name(holder) };
    let hold = FeedRequest::Hold { feed: FEED, holder: name("search"), from: None, limits: None };
    let follow = FeedRequest::Follow(after(0));
    for allowed in
        [create(), FeedRequest::List(None), follow, stage(tx, 0, b"x"), hold, release(0, 1, 1), remove("search")]
    {
        assert!(server.feed(owner, allowed.clone()).is_ok(), "{allowed:?}");
    }
    assert!(server.feed(owner, FeedRequest::ShortBound).is_ok());
    assert_eq!(server.feed(owner, remove("bern")), Err(FeedError::WrongKind(name("bern"))));

    let remap =
        Remap { replaces: 0, map: FeedMap { id: 1, bytes: Vec::new() }, stores: vec![name("bern")], gains: None };
    let for_admins = [
        FeedRequest::SetReplicas { feed: FEED, holder: name("bern"), replicas: 0 },
        FeedRequest::Remap(FEED, Box::new(remap)),
        FeedRequest::Remove(FEED),
    ];
    let mut denied = vec![server.send_feed(other, stage(tx, 1, b"y")), server.send_writes(other, tx, &[], writes(b""))];
    denied.push(server.send_writes(other, tx, &[], writes(&[0; 200 << 10])));
    denied.extend(for_admins.clone().map(|request| server.send_feed(other, request)));
    server.turns(TURNS);
    assert!(denied.into_iter().all(|id| server.error(other, id) == Some(ErrorCode::Unauthorized)));
    assert_eq!(server.commit_writes(owner, tx, FeedWrites { staged: 1, ..writes(b"z") }), Ok(CommitNumber(1)));
    for request in for_admins {
        assert_eq!(server.feed(admin, request), Ok(FeedReply::Done));
    }
}

#[test]
fn full_tail_refuses_only_writes_and_raises_alarms() {
    let (mut server, client) = start(&machine());
    let mut settings = FeedSettings::default();
    (settings.tail_bytes_max, settings.consumer.bytes) = (10_000, 1_000);
    server.pipeline.set_feed_settings(settings).unwrap();
    server.feed(client, FeedRequest::Hold { feed: FEED, holder: name("search"), from: None, limits: None }).unwrap();
    let bytes = vec![0; 2_000 - PIECE_OVERHEAD_BYTES];
    let [full, half, dropped] = [AlarmInfo::TAIL_FULL, AlarmInfo::TAIL_HALF_FULL, AlarmInfo::CONSUMER_DROPPED];
    for alarms in [&[][..], &[dropped], &[half, dropped], &[half, dropped], &[full, half, dropped]] {
        server.write(client, &bytes).unwrap();
        assert_eq!(server.alarms(client), alarms);
    }
    let (tx, _) = server.begin(client);
    let refusal = FeedError::TailFull { cause: TailCause::Store(name("bern")), bytes_max: 10_000 };
    assert_eq!(server.commit_writes(client, tx, writes(&bytes)), Err(refusal));
    server.finish(client, &["plain"]);

    server.feed(client, FeedRequest::RemoveHolder { feed: FEED, holder: name("search") }).unwrap();
    assert!(matches!(server.feed(client, release(5, 2, 1)), Err(FeedError::ReplicasAbsent { .. })));
    assert_eq!(server.alarms(client), [full, half], "a replica may be restarting");
    server.pass(Duration::from_secs(9));
    assert_eq!(server.alarms(client), [full, half, AlarmInfo::REPLICAS_ABSENT]);
    server.feed(client, release(5, 2, 2)).unwrap();
    assert_eq!(server.commit_writes(client, tx, writes(&bytes)), Ok(CommitNumber(7)));
    assert_eq!(server.alarms(client), []);
}

#[test]
fn image_with_a_large_tail_is_encoded_by_a_thread() {
    let (mut server, client) = start(&machine());
    let tx = server.begin(client).0;
    for index in 0..4 {
        let id = server.send_feed(client, stage(tx, index, &vec![0; PIECE_BYTES_MAX]));
        server.turns(TURNS);
        assert_eq!(server.feed_reply(client, id), Some(Ok(FeedReply::Done)));
    }
    let image = server.send(client, |out, id| request::image(out, id, ImageRequest { number: 0, offset: 0 }));
    let ping = server.send(client, |out, id| request::ping(out, id, &[]));
    assert_eq!(server.first_answered(client), ping);
    while !server.has_reply(client, image) {
        server.turn();
    }
    let total = server.reply(client, image, |reply| if let Reply::Image(page) = reply { page.total } else { 0 });
    assert!(total > Some(4 << 20), "{total:?}");
}

#[test]
fn writes_that_wait_for_a_stalled_disk_are_bounded() {
    let mut machine = machine();
    machine.limits.waiting_bytes_max = 100 << 10;
    let (mut server, client) = start(&machine);
    let (all, bytes) = (server.begin_many(client, 4), [0; 60 << 10]);
    server.stall_disk(true);
    let taken =
        [server.send_writes(client, all[0], &[], writes(&bytes)), server.send_feed(client, stage(all[1], 0, &bytes))];
    let denied =
        [server.send_writes(client, all[2], &[], writes(&bytes)), server.send_feed(client, stage(all[3], 0, &bytes))];
    server.turns(TURNS);
    assert_eq!(denied.map(|id| server.error(client, id)), [Some(ErrorCode::Overloaded); 2]);
    server.stall_disk(false);
    server.settle_down();
    assert_eq!(server.outcomes(client, taken[0]).unwrap(), [Ok(CommitNumber(1))]);
    assert_eq!(server.feed_reply(client, taken[1]), Some(Ok(FeedReply::Done)));
}

#[test]
fn bad_input_gets_a_typed_error_and_changes_nothing() {
    let (mut server, client) = start(&machine());
    let ((tx, _), none) = (server.begin(client), ChangeSet::default());
    let too_large = server.commit_writes(client, tx, writes(&vec![0; PIECE_BYTES_MAX + 1]));
    assert!(matches!(too_large, Err(FeedError::OverLimit { what: FeedLimit::PieceBytes, .. })), "{too_large:?}");
    assert_eq!(server.feed(client, FeedRequest::Follow(after(5))), Err(FeedError::Ahead { end: at(0) }));

    let mut cut = Vec::new();
    (0..2).for_each(|_| feed::put_commit_item(&mut cut, tx, &none, &writes(b"row")));
    cut.pop();
    for (op, body) in [(FeedOp::Commit, &cut[..]), (FeedOp::Request, &[]), (FeedOp::Request, &[99])] {
        let sender = server.connect(7);
        let id = server.send(sender, |out, id| feed::with_body(out, op, id, body));
        server.turn();
        assert_eq!((server.error(sender, id), server.is_closed(sender)), (Some(ErrorCode::Malformed), true));
    }
    let without_hello = server.open();
    let id = server.send_feed(without_hello, FeedRequest::Remove(FEED));
    server.turn();
    assert_eq!(server.error(without_hello, id), Some(ErrorCode::NotHello));
    assert_eq!(server.status_by(client, Op::Status, tx), Status::Open);
    assert_eq!(server.follow(client, after(0)).last, CommitNumber(0));
}

/// Values expire by write pointers.
#[test]
fn pointers_keep_their_pace_after_a_clock_that_was_ahead() {
    const DAY_MS: i64 = 24 * 3_600_000;
    let machine = machine();
    machine.clock.step_wall_ms(DAY_MS);
    let (mut server, client) = start(&machine);
    server.begin(client);
    server.stop();
    drop(server);
    machine.clock.step_wall_ms(-DAY_MS);
    let (mut server, client) = machine.start_connected();
    server.pass(Duration::from_secs(1));
    let before = server.begin(client).0;
    server.pass(Duration::from_secs(100));
    let went_ms = server.begin(client).0.ms_since_epoch() - before.ms_since_epoch();
    assert!((98_900..=99_100).contains(&went_ms), "{went_ms} ms");
}
