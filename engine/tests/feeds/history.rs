//! The history of a feed: what it serves, what it survives, and what the leader concludes from it.

use seriatim_wal::{HistoryFiles, MemoryHistory};

use super::*;

const DAY_MS: u64 = 24 * 3_600_000;

fn limited(bytes_max: u64) -> FeedSettings {
    let mut settings = FeedSettings::default();
    settings.history.bytes_max = bytes_max;
    settings
}

fn release_of_store(to: u64, replicas: u32, confirmed: u32) -> FeedRequest {
    FeedRequest::Release(Release { feed: FEED, holder: name("store"), to: at(to), replicas, confirmed, map: 0 })
}

/// The bytes of the entry with this number.
fn entry(csn: u64, len: usize) -> Vec<u8> {
    (0..len).map(|at| (csn as usize * 31 + at) as u8).collect()
}

impl Node {
    fn with_history(settings: FeedSettings) -> Node {
        let disk = MemoryStorage::new();
        disk.set_history(MemoryHistory::default());
        let mut node = Node::start(disk, options(), settings, FakeClock::default());
        node.ask(create()).unwrap();
        node
    }

    fn files(&self) -> MemoryHistory {
        self.disk.memory_history().unwrap()
    }

    fn file_names(&self) -> Vec<String> {
        self.files().list().unwrap().into_iter().map(|(name, _)| name).filter(|name| name != "settings").collect()
    }

    fn stored_bytes(&self) -> u64 {
        self.files().list().unwrap().iter().map(|(_, bytes)| bytes).sum()
    }

    /// Commits entries, each of which the store releases and the writer then stores. Returns the last one.
    fn write_released(&mut self, count: u64, len: usize) -> u64 {
        for _ in 0..count {
            let csn = self.write(&entry(self.log.published().csn().0 + 1, len)).unwrap();
            self.ask(release("store", at(csn))).unwrap();
            self.pass_ms(250);
        }
        self.log.published().csn().0
    }

    /// The numbers of all entries after a position, whose bytes are checked.
    fn read_after(&mut self, mut csn: u64) -> Result<Vec<u64>, FeedError> {
        let mut numbers = Vec::new();
        loop {
            let page = self.follow(Follow { bytes_max: 3_000, ..after(at(csn)) })?;
            for piece in &page.pieces {
                assert_eq!(piece.bytes, entry(piece.csn.0, piece.bytes.len()));
                numbers.push(piece.csn.0);
            }
            csn = page.complete_to.0;
            if csn >= page.last.0 {
                return Ok(numbers);
            }
        }
    }

    fn history(&mut self) -> HistoryInfo {
        let Ok(FeedReply::History(history)) = self.ask(FeedRequest::History(FEED)) else { panic!("no history") };
        history
    }

    fn kind_of(&self, holder: &str) -> HolderKind {
        self.info().holders.iter().find(|it| it.name == name(holder)).unwrap().kind
    }
}

fn before(start: u64) -> FeedError {
    FeedError::BeforeTail { start: at(start) }
}

#[test]
fn follow_gets_the_entries_that_the_tail_has_dropped() {
    let mut node = Node::with_history(FeedSettings::default());
    node.write_released(20, 500);
    // One entry is released but not written yet, and one is only in the tail.
    node.write(&entry(21, 500)).unwrap();
    node.ask(release("store", at(21))).unwrap();
    node.write(&entry(22, 500)).unwrap();

    assert_eq!((node.history().start.0, node.info().start.0, node.info().bytes), (0, 21, size(500)));
    for from in 0..22 {
        assert_eq!(node.read_after(from), Ok(Vec::from_iter(from + 1..=22)));
    }
    assert_eq!(node.follow(after(at(22))).unwrap().start.0, 0);
}

#[test]
fn default_for_a_small_volume_cuts_no_larger_history() {
    let mut fitted = FeedSettings::default();
    fitted.fitted_history_bytes = 50_000;
    for (earlier_entries, keeps_all) in [(20, true), (2, false)] {
        let mut node = Node::with_history(FeedSettings::default());
        node.write_released(earlier_entries, 5_000);
        for _ in 0..2 {
            let disk = node.disk.fork();
            disk.set_history(node.files());
            node = Node::start(disk, node.options, fitted, node.clock);
            node.write_released(20, 5_000);
            assert_eq!(node.history().start.0 == 0, keeps_all, "after {earlier_entries} entries");
        }
    }
}

#[test]
fn history_keeps_time_label_and_pieces_of_an_entry() {
    let mut node = Node::with_history(FeedSettings::default());
    node.write(b"before").unwrap();
    let tx = node.begin_as("import");
    node.ask(stage(tx, 0, b"one")).unwrap();
    node.ask(stage(tx, 1, b"two")).unwrap();
    node.commit(tx, &keys([]), writes(2, b"three")).unwrap();
    node.write(b"after").unwrap();
    let follows =
        [(0, 0, 1), (0, 0, u32::MAX), (1, 0, 1), (1, 1, 1), (1, 2, 1), (1, 2, u32::MAX), (1, 3, 1), (0, 1, 1)];
    let follows = follows.map(|(csn, skip, bytes_max)| Follow { skip, bytes_max, ..after(at(csn)) });
    let from_tail = follows.map(|follow| node.follow(follow));

    node.ask(release("store", at(3))).unwrap();
    assert_eq!(follows.map(|follow| node.follow(follow)), from_tail, "from the queue");
    node.pass_ms(250);
    assert_eq!(follows.map(|follow| node.follow(follow)), from_tail, "from a file");
}

#[test]
fn history_is_whole_after_a_power_cut_at_any_point() {
    let mut node = Node::with_history(limited(1 << 20));
    let mut random = fastrand::Rng::with_seed(1);
    for round in 0..30 {
        let last = node.write_released(random.u64(1..6), 5_000);
        if round % 3 == 0 {
            node.save_image();
        }
        let files = node.files().after_power_cut(|most| random.usize(..=most));
        node.disk.set_history(files.clone());
        let disk = node.disk.fork();
        disk.set_history(files);
        node = Node::start(disk, node.options, node.settings, node.clock);
        assert_eq!(node.read_after(0), Ok(Vec::from_iter(1..=last)), "round {round}");
        assert!(!node.history().is_damaged);
    }
}

#[test]
fn history_stays_within_its_size() {
    let mut node = Node::with_history(limited(50_000));
    let last = node.write_released(200, 1_000);
    let start = node.history().start.0;
    assert!((45_000..=50_100).contains(&node.stored_bytes()), "{}", node.stored_bytes());
    assert_eq!(node.read_after(start), Ok(Vec::from_iter(start + 1..=last)));
    assert_eq!(node.read_after(start - 1), Err(before(start)));
}

#[test]
fn entries_expire_by_running_time_and_not_in_a_pause() {
    let mut node = Node::with_history(FeedSettings::default());
    node.write_released(3, 100);
    node.save_image();
    node.options.accept_clock = true;
    node.clock.0.set(node.clock.0.get() + 8 * DAY_MS);
    let mut node = node.crash();
    node.pass_ms(250);
    assert_eq!(node.read_after(0), Ok(vec![1, 2, 3]));

    (0..70).for_each(|_| node.pass_ms(DAY_MS / 24));
    assert_eq!(node.read_after(0), Ok(vec![1, 2, 3]));
    (0..3).for_each(|_| node.pass_ms(DAY_MS / 24));
    assert_eq!((node.read_after(0), node.file_names()), (Err(before(3)), vec![]));
    node.write_released(1, 100);
    assert_eq!(node.read_after(3), Ok(vec![4]));
}

#[test]
fn expired_entries_do_not_come_back_from_the_log() {
    let mut node = Node::with_history(FeedSettings::default());
    node.write_released(3, 100);
    (0..76).for_each(|_| node.pass_ms(DAY_MS / 24));
    node.begin_as("a record after the expiry");
    node.pass_ms(250);
    node.log.finish_image();
    assert_eq!(node.crash().read_after(0), Err(before(3)));
}

#[test]
fn consumer_keeps_no_entry_in_the_tail_beyond_the_history() {
    let mut node = Node::with_history(FeedSettings::default());
    node.ask(hold("gone", None, None)).unwrap();
    node.write_released(3, 100);
    (0..70).for_each(|_| node.pass_ms(DAY_MS / 24));
    assert_eq!((node.info().start.0, node.kind_of("gone")), (0, HolderKind::Consumer(HolderLimits::NONE)));
    (0..6).for_each(|_| node.pass_ms(DAY_MS / 24));
    assert_eq!((node.read_after(0), node.kind_of("gone")), (Err(before(3)), HolderKind::Dropped));
}

/// Releases without a history have kept such a consumer's entries in the tail, however long its limit was.
#[test]
fn consumer_with_a_longer_limit_of_its_own_outlasts_the_history() {
    let mut node = Node::with_history(FeedSettings::default());
    let week = HolderLimits { age_ms: 7 * DAY_MS, ..HolderLimits::NONE };
    node.write_released(2, 100);
    node.ask(hold("weekly", Some(at(0)), Some(week))).unwrap();
    (0..5 * 24).for_each(|_| node.pass_ms(DAY_MS / 24));
    node.save_image();
    let mut node = node.crash();
    (0..24).for_each(|_| node.pass_ms(DAY_MS / 24));
    assert_eq!((node.read_after(0), node.kind_of("weekly")), (Ok(vec![1, 2]), HolderKind::Consumer(week)));
    (0..30).for_each(|_| node.pass_ms(DAY_MS / 24));
    assert_eq!((node.file_names(), node.kind_of("weekly")), (vec![], HolderKind::Dropped));
}

#[test]
fn shorter_history_keeps_the_entries_within_a_consumers_limit() {
    let mut node = Node::with_history(FeedSettings::default());
    let day = HolderLimits { age_ms: DAY_MS, ..HolderLimits::NONE };
    node.write_released(2, 100);
    node.ask(hold("daily", Some(at(0)), Some(day))).unwrap();
    (0..5).for_each(|_| node.pass_ms(DAY_MS / 24));
    let mut one_hour = FeedSettings::default();
    one_hour.history.age_ms_max = DAY_MS / 24;
    node.log.set_feed_settings(one_hour).unwrap();
    // An image makes the writer look for expired files at once.
    node.save_image();
    node.pass_ms(250);
    assert_eq!((node.read_after(0), node.kind_of("daily")), (Ok(vec![1, 2]), HolderKind::Consumer(day)));
}

/// An embedded sequencer has run with the default settings by the time that it gets its own.
#[test]
fn entries_in_the_tail_age_by_settings_that_came_later() {
    let mut node = Node::with_history(FeedSettings::default());
    node.ask(hold("gone", None, None)).unwrap();
    node.pass_ms(250);
    let mut one_minute = FeedSettings::default();
    one_minute.history.age_ms_max = 60_000;
    node.log.set_feed_settings(one_minute).unwrap();
    node.write_released(1, 100);
    (0..70).for_each(|_| node.pass_ms(1_000));
    assert_eq!((node.read_after(0), node.kind_of("gone")), (Err(before(1)), HolderKind::Dropped));
}

#[test]
fn full_disk_drops_no_consumer_whose_entries_the_tail_has() {
    let mut node = Node::with_history(FeedSettings::default());
    node.ask(hold("away", None, None)).unwrap();
    node.files().set_capacity_bytes(Some(2_000));
    node.write_released(5, 1_000);
    node.save_image();
    (0..4).for_each(|_| node.pass_ms(250));
    assert_eq!((node.file_names(), node.kind_of("away")), (vec![], HolderKind::Consumer(HolderLimits::NONE)));
    assert_eq!(node.read_after(0), Ok(vec![1, 2, 3, 4, 5]));
}

#[test]
fn read_only_history_loses_nothing_on_a_full_disk() {
    let mut node = Node::with_history(FeedSettings::default());
    node.ask(hold("away", None, None)).unwrap();
    node.write_released(5, 1_000);
    node.save_image();

    let disk = node.disk.fork();
    let files = disk.memory_history().unwrap().list().unwrap();
    disk.memory_history().unwrap().set_capacity_bytes(Some(node.stored_bytes()));
    let mut node = Node::start(disk, Options { read_only_history: true, ..options() }, node.settings, node.clock);
    let last = node.write_released(2, 1_000);
    node.save_image();
    assert_eq!(node.files().list().unwrap(), files);
    assert_eq!(node.history().mode, HistoryMode::On);

    node.files().set_capacity_bytes(None);
    node.options.read_only_history = false;
    let mut node = node.crash();
    node.pass_ms(250);
    assert_eq!(node.kind_of("away"), HolderKind::Consumer(HolderLimits::NONE));
    // Without the consumer's hold, only the history has the entries.
    node.ask(release("away", at(last))).unwrap();
    assert_eq!((node.history().start.0, node.history().is_damaged), (0, false));
    assert_eq!(node.read_after(0), Ok(Vec::from_iter(1..=last)));
}

#[test]
fn history_gives_way_before_the_disk_is_full() {
    let mut node = Node::with_history(FeedSettings::default());
    node.files().set_capacity_bytes(Some(40_000));
    let last = node.write_released(100, 1_000);
    assert!(node.stored_bytes() <= 30_000 && node.history().is_incomplete);

    node.files().set_capacity_bytes(None);
    let (start, last) = (node.history().start.0, node.write_released(5, 1_000).max(last));
    assert_eq!(node.read_after(start), Ok(Vec::from_iter(start + 1..=last)));
}

#[test]
fn recording_without_files_keeps_only_the_tail_beyond_its_limit() {
    let mut node = Node::with_history(FeedSettings::default());
    node.ask(hold("away", None, None)).unwrap();
    node.write_released(3, 300_000);
    node.write(&entry(4, 300_000)).unwrap();
    let kept_with = |known: &[FeedId], bytes_max| {
        let mut published = node.log.published().clone();
        published.start_recording(known.iter().map(|feed| (*feed, CommitNumber(0))).collect());
        assert!(published.move_laggards_to_history(0));
        published.limit_recorded(bytes_max);
        let last_of = |recorded| if let Recorded::Block(_, block) = recorded { block.range.last.0 } else { 0 };
        Vec::from_iter(published.take_all_recorded().into_iter().map(last_of))
    };
    assert_eq!(kept_with(&[], 2_000_000), [1, 2, 3, 4]);
    assert_eq!(kept_with(&[], 1_000_000), [4]);
    assert_eq!(kept_with(&[FEED], 1_000_000), [1, 2, 3, 4]);
}

#[test]
fn damage_to_any_byte_is_reported_or_harmless() {
    let mut whole = Node::with_history(limited(24 * 300));
    let last = whole.write_released(6, 100);
    whole.save_image();
    let files = whole.files().list().unwrap();
    for (file, offset) in files.iter().flat_map(|(name, bytes)| (0..*bytes).step_by(11).map(move |at| (name, at))) {
        let disk = whole.disk.fork();
        disk.memory_history().unwrap().damage(file, offset);
        let clock = FakeClock(whole.clock.0.clone());
        let mut node = Node::start(disk, options(), whole.settings, clock);
        // `read_after` checks the bytes that are served.
        match node.read_after(0) {
            Ok(numbers) => assert_eq!(numbers, Vec::from_iter(1..=last)),
            Err(error) => {
                let history = node.history();
                assert_eq!((error, history.is_damaged), (before(history.start.0), true), "{file} at {offset}");
                assert_eq!(node.read_after(history.start.0), Ok(Vec::from_iter(history.start.0 + 1..=last)));
            }
        }
    }
}

#[test]
fn missing_file_shortens_the_history_and_is_reported() {
    let mut node = Node::with_history(limited(24 * 100));
    node.write_released(5, 100);
    node.save_image();
    node.files().remove(&node.file_names()[2]).unwrap();
    node.files().sync_names().unwrap();
    let mut node = node.crash();
    assert_eq!((node.read_after(0), node.read_after(3)), (Err(before(3)), Ok(vec![4, 5])));
    assert!(node.history().is_damaged);
}

#[test]
fn file_that_one_start_cannot_read_serves_at_the_next() {
    for unreadable in 0..3 {
        let mut node = Node::with_history(limited(24 * 100));
        node.write_released(3, 100);
        node.save_image();
        let file = node.file_names().remove(unreadable);
        node.files().set_unreadable(Some(&file));
        let mut node = node.crash();
        node.write_released(2, 100);
        assert!(node.read_after(0).is_err(), "file {unreadable}");

        node.save_image();
        node.files().set_unreadable(None);
        assert_eq!(node.crash().read_after(0), Ok(vec![1, 2, 3, 4, 5]), "file {unreadable}");
    }
}

#[test]
fn failed_writes_are_repeated_and_stop_no_commit() {
    let mut node = Node::with_history(FeedSettings::default());
    node.write_released(2, 100);
    node.files().set_write_error(Some(5));
    node.write_released(2, 100);
    assert_eq!((node.read_after(0), node.history().is_damaged), (Ok(vec![1, 2, 3, 4]), true));

    node.files().set_write_error(None);
    node.save_image();
    let mut node = node.crash();
    assert_eq!((node.read_after(0), node.history().is_damaged), (Ok(vec![1, 2, 3, 4]), false));
}

#[test]
fn log_behind_its_history_starts_only_with_an_accepted_loss() {
    let mut node = Node::with_history(FeedSettings::default());
    node.write(&entry(1, 100)).unwrap();
    let older = node.disk.fork();
    node.write(b"undone").unwrap();
    node.save_image();
    older.set_history(node.files());

    let refused = recover(older.clone(), &node.options, &node.clock, true).err().unwrap().to_string();
    assert!(refused.contains("has commit 2, but the log ends at commit 1"), "{refused}");
    assert_eq!(seriatim_engine::accept_loss(older.clone(), &node.options, |_| true).unwrap().commits, 1);

    let mut node = Node::start(older, node.options, node.settings, node.clock);
    let on_new_timeline = |csn| FeedPosition { timeline: node.info().timeline, csn: CommitNumber(csn) };
    let [kept, last] = [1, 2].map(on_new_timeline);
    node.write(b"new").unwrap();
    node.ask(release("store", last)).unwrap();
    node.save_image();
    let mut node = node.crash();
    assert_eq!(node.follow(after(at(2))), Err(FeedError::Ahead { end: kept }));
    assert_eq!(contents(&node.follow(after(at(1))).unwrap()), [(2, &b"new"[..])]);
}

#[test]
fn turning_the_history_off_deletes_it_and_lasts() {
    let mut node = Node::with_history(FeedSettings::default());
    node.write_released(2, 100);
    node.ask(hold("far", Some(at(0)), None)).unwrap();
    node.log.set_feed_settings(limited(0)).unwrap();
    node.pass_ms(250);
    assert_eq!((node.file_names(), node.read_after(0)), (vec![], Err(before(2))));
    assert_eq!((node.history().mode, node.kind_of("far")), (HistoryMode::Off, HolderKind::Dropped));
    node.ask(hold("near", None, None)).unwrap();
    assert_eq!(node.kind_of("near"), HolderKind::Consumer(HolderLimits::WITHOUT_HISTORY));

    // A command that opens the directory names no settings.
    let disk = node.disk.fork();
    let mut ready = recover(disk.clone(), &node.options, &node.clock, true).unwrap();
    let times = ready.take_report_and_times().1;
    let mut node = Node { log: GroupCommit::new(ready, &node.options, 1), disk, times, ..node };
    node.ask(FeedRequest::RemoveHolder { feed: FEED, holder: name("near") }).unwrap();
    node.write_released(1, 100);
    assert_eq!((node.file_names(), node.history().bytes_max), (vec![], 0));
}

#[test]
fn feed_that_gains_a_history_lifts_the_default_limits() {
    let mut node = Node::with_history(limited(0));
    let own = HolderLimits { age_ms: 5_000, bytes: 1_000 };
    node.ask(hold("plain", None, None)).unwrap();
    node.ask(hold("own", None, Some(own))).unwrap();
    node.write(&entry(1, 100)).unwrap();
    node.log.set_feed_settings(FeedSettings::default()).unwrap();
    node.pass_ms(250);
    assert_eq!(["plain", "own"].map(|it| node.kind_of(it)), [HolderLimits::NONE, own].map(HolderKind::Consumer));

    ["plain", "own", "store"].into_iter().for_each(|holder| drop(node.ask(release(holder, at(1)))));
    assert_eq!((node.info().bytes, node.read_after(0)), (0, Ok(vec![1])), "the history began with the tail");
}

#[test]
fn consumer_far_behind_leaves_memory_and_is_not_dropped() {
    let mut node = Node::with_history(FeedSettings::default());
    node.ask(hold("away", None, None)).unwrap();
    node.write_released(1, 100);
    node.pass_ms(DAY_MS / 12);
    let last = node.write_released(70, 1_000_000);
    let info = node.info();
    assert_eq!((info.bytes, node.kind_of("away")), (0, HolderKind::Consumer(HolderLimits::NONE)));
    assert!((70_000_000..70_100_000).contains(&info.holders[0].bytes), "{info:?}");

    node.save_image();
    let mut node = node.crash();
    assert_eq!(node.ask(hold("away", None, None)), Ok(FeedReply::Held(at(0))));
    assert_eq!(node.follow(Follow { bytes_max: 1, ..after(at(0)) }).unwrap().pieces[0].bytes, entry(1, 100));
    node.ask(release("away", at(5))).unwrap();
    assert_eq!(node.ask(hold("away", None, None)), Ok(FeedReply::Held(at(5))));
    node.ask(release("away", at(last))).unwrap();
    node.write_released(1, 100);
    assert_eq!(node.info().bytes, size(100), "once it has caught up, the tail keeps its entries again");
}

#[test]
fn consumer_is_dropped_when_the_history_passes_it() {
    let mut node = Node::with_history(limited(50_000));
    node.write_released(10, 1_000);
    assert_eq!(node.ask(hold("away", Some(at(2)), None)), Ok(FeedReply::Held(at(2))));
    node.write_released(20, 1_000);
    assert_eq!(node.kind_of("away"), HolderKind::Consumer(HolderLimits::NONE));

    node.write_released(30, 1_000);
    let start = at(node.history().start.0);
    assert_eq!(node.ask(hold("away", None, None)), Err(FeedError::Dropped { holder: name("away"), start }));
    assert_eq!(node.ask(hold("away", Some(at(2)), None)), Err(FeedError::BeforeTail { start }));
    assert_eq!(node.ask(hold("away", Some(start), None)), Ok(FeedReply::Held(start)));
}

#[test]
fn consumer_behind_the_tail_keeps_its_own_limits() {
    let mut node = Node::with_history(FeedSettings::default());
    node.write_released(2, 100);
    node.ask(hold("brief", Some(at(0)), Some(HolderLimits { age_ms: 10_000, ..HolderLimits::NONE }))).unwrap();
    node.pass_ms(9_000);
    assert_ne!(node.kind_of("brief"), HolderKind::Dropped);
    node.pass_ms(2_000);
    assert_eq!(node.kind_of("brief"), HolderKind::Dropped);
}

#[test]
fn damage_drops_no_consumer() {
    let mut node = Node::with_history(FeedSettings::default());
    node.write_released(3, 100);
    node.ask(hold("away", Some(at(0)), None)).unwrap();
    node.files().damage(&node.file_names()[0], 60);
    assert_eq!(node.read_after(0), Err(before(1)));
    node.pass_ms(1_000);
    assert_eq!((node.kind_of("away"), node.history().is_incomplete), (HolderKind::Consumer(HolderLimits::NONE), true));
}

#[test]
fn absent_replica_holds_no_tail_and_is_given_up_at_last() {
    let mut node = Node::with_history(limited(50_000));
    node.write(&entry(1, 1_000)).unwrap();
    node.ask(release_of_store(1, 2, 2)).unwrap();
    let write = |node: &mut Node, count| {
        for _ in 0..count {
            let csn = node.write(&[0; 1_000]).unwrap();
            assert_eq!(node.ask(release_of_store(csn, 1, 1)), Ok(FeedReply::Done));
            node.pass_ms(250);
        }
    };
    write(&mut node, 10);
    node.save_image();
    let mut node = node.crash();
    let status = node.log.feed_statuses().remove(0);
    assert_eq!((status.info.bytes, status.history.stores[0].replicated.0, status.replicas_at_risk), (0, 1, vec![]));

    write(&mut node, 20);
    let status = node.log.feed_statuses().remove(0);
    assert_eq!((status.replicas_at_risk, status.history.stores[0].has_given_up_replicas), (vec![name("store")], false));

    write(&mut node, 30);
    let status = node.log.feed_statuses().remove(0);
    assert_eq!((status.replicas_at_risk, status.history.stores[0].has_given_up_replicas), (vec![], true));
    assert_eq!(node.kind_of("store"), HolderKind::Store { replicas: 1 });
}

#[test]
fn strict_rule_refuses_a_release_without_all_replicas() {
    let mut settings = FeedSettings::default();
    settings.history.strict_replicas = true;
    let mut node = Node::with_history(settings);
    node.write(b"entry").unwrap();
    let refusal = FeedError::ReplicasAbsent { holder: name("store"), confirmed: 0, replicas: 1 };
    assert_eq!(node.ask(release_of_store(1, 1, 0)), Err(refusal));

    node.log.set_feed_settings(FeedSettings::default()).unwrap();
    assert_eq!(node.ask(release_of_store(1, 1, 0)), Ok(FeedReply::Done));
}

#[test]
fn move_still_learns_that_replicas_are_absent() {
    let mut node = Node::with_history(FeedSettings::default());
    node.write(b"entry").unwrap();
    let refusal = FeedError::ReplicasAbsent { holder: name("store"), confirmed: 0, replicas: 1 };
    assert_eq!(node.ask(release_of_store(0, 1, 0)), Err(refusal));
}

#[test]
fn replay_refuses_a_remap_that_a_fitted_tail_has_refused() {
    let mut fitted = tail_of(10_000);
    fitted.entry_bytes_max = 1 << 20;
    let mut node = Node::with_history(fitted);
    let remap = |replaces, id, from| {
        let (map, gains) = (FeedMap { id, bytes: Vec::new() }, Some((name("store"), at(from))));
        FeedRequest::Remap(FEED, Box::new(Remap { replaces, map, stores: vec![name("store")], gains }))
    };
    node.ask(hold("mover", None, None)).unwrap();
    let last = node.write_released(20, 1_000);
    let _unpublished = node.send(hold("other", None, None));
    node.ask(remap(0, 5, 1)).unwrap_err();
    node.publish();
    assert_eq!(node.ask(remap(0, 5, 1)), Err(before(last)));
    assert_eq!(node.ask(remap(0, 6, last)), Ok(FeedReply::Done));
    assert_eq!(node.crash().info().map.id, 6);
}

#[test]
fn store_in_repair_keeps_its_entries_from_expiring() {
    let mut node = Node::with_history(limited(50_000));
    let released = node.write_released(30, 1_000);
    let repair = |to| FeedRequest::Repair { feed: FEED, holder: name("store"), at: at(to) };
    assert_eq!(node.ask(repair(3)), Ok(FeedReply::Held(at(released))));
    let last = node.write_released(60, 1_000);
    assert_eq!(node.read_after(3), Ok(Vec::from_iter(4..=last)));
    assert_eq!(node.history().stores[0].repaired_to, Some(CommitNumber(3)));

    node.ask(repair(last)).unwrap();
    node.pass_ms(250);
    assert!(node.stored_bytes() <= 50_100 && node.history().stores[0].repaired_to.is_none());
}

#[test]
fn removed_feed_leaves_no_file_and_no_entry_to_its_successor() {
    let mut node = Node::with_history(FeedSettings::default());
    node.write_released(2, 100);
    node.ask(FeedRequest::Remove(FEED)).unwrap();
    node.pass_ms(250);
    assert_eq!(node.file_names(), Vec::<String>::new());

    node.ask(create()).unwrap();
    node.write_released(1, 100);
    assert_eq!(node.crash().read_after(0), Ok(vec![3]));
}

#[test]
fn replay_refuses_a_remap_whose_only_holder_was_dropped() {
    let mut fitted = tail_of(10_000);
    fitted.entry_bytes_max = 1 << 20;
    let mut node = Node::with_history(fitted);
    node.ask(hold("laggard", None, None)).unwrap();
    let last = node.write_released(20, 1_000);
    node.ask(hold("limited", None, Some(HolderLimits { bytes: size(1_000), ..HolderLimits::NONE }))).unwrap();
    node.write_released(2, 1_000);
    // This commit drops the limited consumer, and is not published yet.
    let tx = node.begin();
    let _unpublished = node.decide(tx, &keys([]), writes(0, &[0; 1_000]));
    let (map, gains) = (FeedMap { id: 5, bytes: Vec::new() }, Some((name("store"), at(last))));
    let remap = Remap { replaces: 0, map, stores: vec![name("store")], gains };
    node.ask(FeedRequest::Remap(FEED, Box::new(remap))).unwrap_err();
    node.publish();
    assert_eq!(node.kind_of("limited"), HolderKind::Dropped);
    assert_eq!(node.crash().info().map.id, 0);
}
