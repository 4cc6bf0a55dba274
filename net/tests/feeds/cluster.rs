//! Feeds in a cluster: leader changes, state transfer, and histories.

use seriatim_wal::{HistoryFiles, MemoryHistory};

use super::short_bound::{LAG_MAX, await_bound};
use super::*;
use crate::common::cluster::Cluster;

impl Cluster {
    fn feed(&mut self, request: FeedRequest) -> Result<FeedReply, FeedError> {
        let client = self.leader().connect(1);
        let id = self.leader().send_feed(client, request);
        self.pass_ms(30);
        self.leader().feed_reply(client, id).expect("a reply")
    }

    fn write(&mut self, tx: WritePointer, writes: FeedWrites<'_>) -> Outcome {
        let client = self.leader().connect(1);
        let id = self.leader().send_writes(client, tx, &[], writes);
        self.pass_ms(30);
        self.leader().outcomes(client, id).expect("a reply").remove(0)
    }

    fn entries_after(&mut self, csn: u64) -> Vec<Vec<u8>> {
        let Ok(FeedReply::Page(page)) = self.feed(FeedRequest::Follow(after(csn))) else { panic!("no page") };
        page.pieces.into_iter().map(|piece| piece.bytes).collect()
    }
}

#[test]
fn election_keeps_entries_and_drops_unreplicated_ones() {
    let mut cluster = Cluster::of_three();
    cluster.feed(create()).unwrap();
    let [first, lost, staging] = [(); 3].map(|()| cluster.begin());
    cluster.write(first, writes(b"one")).unwrap();
    cluster.feed(stage(staging, 0, b"two")).unwrap();
    let at_follower = cluster.members[1].connect(1);
    let redirected = cluster.members[1].send_feed(at_follower, FeedRequest::Follow(after(0)));
    let (client, old) = (cluster.leader().connect(1), cluster.id(0));
    let waiting = cluster.leader().send_feed(client, FeedRequest::Follow(Follow { wait_ms: 60_000, ..after(1) }));
    cluster.links.lock().unwrap().cut(old);
    cluster.leader().send_writes(client, lost, &[], writes(b"lost"));
    cluster.pass_ms(3_000);
    assert_eq!(cluster.members[1].error(at_follower, redirected), Some(ErrorCode::NotLeader));
    assert!(cluster.members[0].is_closed(client) && !cluster.members[0].has_reply(client, waiting));

    assert_eq!(cluster.write(staging, FeedWrites { staged: 1, ..writes(b"end") }), Ok(CommitNumber(2)));
    cluster.links.lock().unwrap().cut_off = None;
    cluster.pass_ms(500);
    cluster.transfer_to(0);
    assert_eq!(cluster.entries_after(0), [b"one", b"two", b"end"]);
}

#[test]
fn lagging_voter_holds_the_short_bound_for_the_snapshot_age() {
    let mut cluster = Cluster::with_leader_lease();
    let absent = cluster.id(2);
    let client = cluster.leader().connect(2);
    for comes_back in [true, false] {
        cluster.links.lock().unwrap().cut(absent);
        let tx = cluster.begin();
        cluster.commit(tx, &change_set(&["a"])).unwrap();
        // The entry of this begin tells the followers that the commit is on a majority.
        let later = cluster.begin();
        cluster.commit(later, &change_set(&["b"])).unwrap();
        cluster.pass_ms(LAG_MAX.as_millis() as u64);
        assert!(cluster.leader().highest_short_bound(client) < tx);
        if comes_back {
            cluster.links.lock().unwrap().cut_off = None;
            cluster.pass_ms(1_000);
        } else {
            for _ in 0..60_000 / 20 {
                for member in &mut cluster.members {
                    member.clock_only(Duration::from_millis(20));
                }
            }
        }
        await_bound(tx, || cluster.leader().short_bound(client));
    }
}

#[test]
fn hold_on_the_short_bound_outlasts_an_election() {
    let mut cluster = Cluster::with_leader_lease();
    let seen = cluster.begin();
    cluster.commit(seen, &change_set(&["a"])).unwrap();
    cluster.feed(FeedRequest::HoldShortBound { hold: 7, at: Some(seen) }).unwrap();
    cluster.transfer_to(1);
    for _ in 0..3 {
        let unseen = cluster.begin();
        cluster.commit(unseen, &change_set(&["a"])).unwrap();
    }
    cluster.pass_ms(LAG_MAX.as_millis() as u64);
    let client = cluster.leader().connect(2);
    assert!(cluster.leader().highest_short_bound(client) <= seen);
}

#[test]
fn leader_that_cannot_confirm_itself_answers_no_follow() {
    let mut cluster = Cluster::of_three();
    cluster.feed(create()).unwrap();
    let (client, leader) = (cluster.leader().connect(1), cluster.id(0));
    cluster.links.lock().unwrap().cut(leader);
    let id = cluster.leader().send_feed(client, FeedRequest::Follow(after(0)));
    cluster.pass_ms(200);
    assert!(cluster.members[0].leads() && !cluster.members[0].has_reply(client, id));
}

#[test]
fn member_that_gets_an_image_can_serve_the_feed() {
    let mut cluster = Cluster::of_three();
    let absent = cluster.id(2);
    cluster.links.lock().unwrap().cut(absent);
    cluster.feed(create()).unwrap();
    for bytes in [b"1", b"2", b"3"] {
        let tx = cluster.begin();
        cluster.write(tx, writes(bytes)).unwrap();
    }
    cluster.feed(release(1, 0, 0)).unwrap();
    cluster.pass_ms(300);
    // After a restart from an image, a member no longer has the records before it.
    for place in 0..2 {
        cluster.members[place].pipeline.save_image_now();
        cluster.pass_ms(100);
        let machine = cluster.members.remove(place).machine.clone();
        cluster.members.insert(place, machine.start_member(&cluster.links));
    }
    cluster.pass_ms(3_000);
    let (_, applied) = cluster.members[2].pipeline.inspect_member().unwrap().0.positions();
    assert!(cluster.leader().pipeline.inspect_member().unwrap().0.entry(applied + 2).is_none());
    cluster.links.lock().unwrap().cut_off = None;
    cluster.pass_ms(1_000);
    cluster.transfer_to(2);
    assert_eq!(cluster.entries_after(1), [b"2", b"3"]);
    assert_eq!(cluster.feed(FeedRequest::Follow(after(0))), Err(FeedError::BeforeTail { start: at(1) }));
}

#[test]
fn first_feed_needs_only_a_majority() {
    let mut cluster = Cluster::with_histories(&Default::default());
    let absent = cluster.id(2);
    cluster.links.lock().unwrap().cut(absent);
    cluster.feed(create()).unwrap();
    cluster.pass_ms(600);
    assert_eq!(cluster.history().mode, HistoryMode::On);
}

#[test]
fn leader_commits_writes_and_confirms_a_chained_begin() {
    let mut cluster = Cluster::of_three();
    cluster.feed(create()).unwrap();
    let client = cluster.leader().connect(1);
    let begin = |cluster: &mut Cluster| {
        let id = cluster.leader().send(client, |out, id| request::begin(out, id, &BEGIN));
        cluster.pass_ms(30);
        cluster.leader().reply(client, id, read_begun).unwrap().unwrap().0
    };
    let [first, loser, large, cut_off] = [(); 4].map(|()| begin(&mut cluster));
    cluster.feed(stage(large, 0, b"two")).unwrap();
    let leader = cluster.leader();
    let committed = leader.send_writes(client, first, &["a"], writes(b"one"));
    let chained = leader.send(client, |out, id| request::chained_begin(out, id, &BEGIN));
    let lost = leader.send_writes(client, loser, &["a"], writes(b"lost"));
    let sliced = leader.send(client, |out, id| {
        feed::commit(out, id, [(large, &large_set(), FeedWrites { staged: 1, ..writes(b"end") })]);
    });
    cluster.pass_ms(400);
    let outcomes = [committed, lost, sliced].map(|id| cluster.leader().outcomes(client, id).unwrap().remove(0));
    assert!(
        matches!(
            outcomes,
            [Ok(CommitNumber(1)), Err(FeedError::Commit(CommitError::Conflict { .. })), Ok(CommitNumber(2))]
        ),
        "{outcomes:?}"
    );
    assert!(cluster.leader().reply(client, chained, read_begun).unwrap().unwrap().1.is_visible(first));
    assert_eq!(cluster.entries_after(0), [b"one", b"two", b"end"]);

    let leader = cluster.id(0);
    cluster.links.lock().unwrap().cut(leader);
    let commit = cluster.leader().send_writes(client, cut_off, &[], writes(b"alone"));
    let chained = cluster.leader().send(client, |out, id| request::chained_begin(out, id, &BEGIN));
    cluster.pass_ms(200);
    assert!(cluster.members[0].leads());
    assert_eq!([commit, chained].map(|id| cluster.members[0].has_reply(client, id)), [false; 2]);
}

impl Cluster {
    /// Commits an entry of several pieces, and releases it.
    fn write_released(&mut self, pieces: &[&[u8]]) -> u64 {
        let (tx, (last, staged)) = (self.begin(), pieces.split_last().unwrap());
        for (piece, index) in staged.iter().zip(0..) {
            self.feed(stage(tx, index, piece)).unwrap();
        }
        let csn = self.write(tx, FeedWrites { staged: staged.len() as u32, ..writes(last) }).unwrap().0;
        self.feed(release(csn, 0, 0)).unwrap();
        csn
    }

    fn history(&mut self) -> HistoryInfo {
        let Ok(FeedReply::History(history)) = self.feed(FeedRequest::History(FEED)) else { panic!("no history") };
        history
    }

    /// The length and the first byte of every piece.
    fn whole_history(&mut self) -> Vec<(usize, u8)> {
        let (mut all, mut follow) = (Vec::new(), after(0));
        loop {
            let Ok(FeedReply::Page(page)) = self.feed(FeedRequest::Follow(follow)) else { panic!("no page") };
            all.extend(page.pieces.iter().map(|piece| (piece.bytes.len(), piece.bytes[0])));
            let Some(last) = page.pieces.last() else { return all };
            follow = Follow { skip: (last.index + 1) % last.count, ..after(page.complete_to.0) };
        }
    }
}

#[test]
fn member_that_got_an_image_fetches_the_history() {
    let mut cluster = Cluster::with_histories(&Default::default());
    cluster.feed(create()).unwrap();
    cluster.write_released(&[b"first"]);
    let absent = cluster.id(2);
    cluster.links.lock().unwrap().cut(absent);
    // More than the leader keeps of its log for a member, and entries that take several replies.
    for round in 0..12 {
        let piece = vec![round; 1_000_000];
        cluster.write_released(&[&piece[..]; 6]);
        cluster.write_released(&[b"small"]);
    }
    let expected = cluster.whole_history();
    assert_eq!(expected.len(), 85);

    cluster.links.lock().unwrap().cut_off = None;
    cluster.pass_ms(600);
    cluster.transfer_to(2);
    assert!(cluster.history().start > CommitNumber(0), "the member knows that it lacks entries");
    cluster.pass_ms(5_000);
    assert_eq!(cluster.whole_history(), expected);
}

#[test]
fn member_replaces_a_damaged_file_from_the_others() {
    let folders: [MemoryHistory; 3] = Default::default();
    let mut cluster = Cluster::with_histories(&folders);
    cluster.feed(create()).unwrap();
    [b"a", b"b", b"c"].into_iter().for_each(|bytes| _ = cluster.write_released(&[bytes]));
    cluster.pass_ms(600);
    let (damaged, _) = folders[0].list().unwrap().remove(0);
    folders[0].damage(&damaged, 50);
    assert_eq!(cluster.feed(FeedRequest::Follow(after(0))), Err(FeedError::BeforeTail { start: at(1) }));

    cluster.pass_ms(1_500);
    cluster.write_released(&[b"d"]);
    assert_eq!(cluster.whole_history(), [(1, b'a'), (1, b'b'), (1, b'c'), (1, b'd')]);
    assert!(folders[0].list().unwrap().iter().all(|(name, _)| *name != damaged));
}

/// The names and sizes of the files with entries, oldest first.
fn files_in(folder: &MemoryHistory) -> Vec<(String, u64)> {
    let mut files = folder.list().unwrap();
    files.retain(|(name, _)| name != "settings");
    files.sort();
    files
}

/// The size of a history in which each of [`ENTRIES`] fills a file.
const SMALL_HISTORY_BYTES: u64 = 24_000;
/// The length of each entry, and the byte that it repeats.
const ENTRIES: [(usize, u8); 4] = [(1_000, b'a'), (1_000, b'b'), (1_000, b'c'), (1_000, b'd')];

impl Cluster {
    fn limit_history(&mut self, place: usize, bytes_max: u64) {
        let mut settings = FeedSettings::default();
        settings.history.bytes_max = bytes_max;
        self.members[place].pipeline.set_feed_settings(settings).unwrap();
    }

    /// Creates the feed, and waits until the files have [`ENTRIES`].
    fn fill_history(&mut self) {
        self.feed(create()).unwrap();
        for (len, byte) in ENTRIES {
            let entry = vec![byte; len];
            self.write_released(&[&entry[..]]);
        }
        self.pass_ms(600);
    }

    /// Damages the first entry in the leader's folder, and lets the leader find that.
    fn damage_first_entry(&mut self, folder: &MemoryHistory) {
        folder.damage(&files_in(folder)[0].0, 50);
        assert_eq!(self.feed(FeedRequest::Follow(after(0))), Err(FeedError::BeforeTail { start: at(1) }));
    }
}

#[test]
fn member_fetches_from_files_with_other_boundaries() {
    let folders: [MemoryHistory; 3] = Default::default();
    let mut cluster = Cluster::with_histories(&folders);
    (1..3).for_each(|place| cluster.limit_history(place, SMALL_HISTORY_BYTES));
    cluster.fill_history();
    assert_eq!(folders.each_ref().map(|folder| files_in(folder).len()), [1, 4, 4]);

    // The others' file that ends where the damaged one does lacks the damaged entry.
    cluster.damage_first_entry(&folders[0]);
    cluster.pass_ms(1_500);
    assert_eq!(cluster.history().start, CommitNumber(0));
    assert_eq!(cluster.whole_history(), ENTRIES);
}

#[test]
fn member_at_its_size_limit_replaces_a_damaged_file() {
    let folders: [MemoryHistory; 3] = Default::default();
    let mut cluster = Cluster::with_histories(&folders);
    (0..3).for_each(|place| cluster.limit_history(place, SMALL_HISTORY_BYTES));
    cluster.fill_history();
    // Nothing has to expire, but there is no room for a further file.
    let stored_bytes = || files_in(&folders[0]).iter().map(|(_, bytes)| bytes).sum::<u64>();
    let bytes_max = stored_bytes() + 50;
    cluster.limit_history(0, bytes_max);

    cluster.damage_first_entry(&folders[0]);
    cluster.pass_ms(1_500);
    assert_eq!(cluster.history().start, CommitNumber(0));
    assert_eq!(cluster.whole_history(), ENTRIES);
    assert!(stored_bytes() <= bytes_max);
}

#[test]
fn idle_cluster_writes_nothing_and_keeps_its_time() {
    let mut cluster = Cluster::of_three();
    cluster.feed(create()).unwrap();
    let before = cluster.begin();
    cluster.write(before, writes(b"one")).unwrap();
    cluster.pass_ms(8_000);
    let client = cluster.leader().connect(1);
    let lsn = cluster.leader().lsn(client);
    cluster.pass_ms(22_000);
    assert_eq!(cluster.leader().lsn(client), lsn);

    let old = cluster.id(0);
    cluster.links.lock().unwrap().cut(old);
    cluster.pass_ms(20_000);
    let client = cluster.leader().connect(1);
    let begin = cluster.leader().send_begin(client, Default::default(), 1);
    cluster.pass_ms(30);
    let went_ms = cluster.leader().begun(client, begin).unwrap().ms_since_epoch() - before.ms_since_epoch();
    assert!((50_000..51_000).contains(&went_ms), "{went_ms} ms");
}
