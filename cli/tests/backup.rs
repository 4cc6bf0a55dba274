//! Online backup and restore. A restored directory has every commit acknowledged before the restore point and no later
//! one, and never reuses a write pointer.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::common::{Ended, Served, changes, command, commit, run};
use serde_json::Value;
use seriatim_core::event::{Begin, Event, PointerContext};
use seriatim_core::feed::{FeedId, FeedRequest};
use seriatim_core::{
    BeginOptions, ChangeId, CommitNumber, InvalidCause, Kind, Published, SequencerTime, Status, WritePointer,
};
use seriatim_kit::Signal;
use seriatim_net::{Clock, SystemClock};
use seriatim_wal::{DiskOptions, DiskStorage, Log, Options, Stamp};

fn backup(arguments: &[&str]) -> Ended {
    Ended::after(command("backup").args(arguments).args(["-o", "json"]))
}

/// Temporary paths for a restored data directory and for an archive.
fn places() -> (tempfile::TempDir, String, tempfile::TempDir, String) {
    let [restored, archive] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (data, to) = (restored.path().join("data"), archive.path().join("archive"));
    (restored, data.to_str().unwrap().to_owned(), archive, to.to_str().unwrap().to_owned())
}

#[test]
fn backup_under_load_keeps_commits_and_reuses_no_pointer() {
    let (restored, data, _archive, archive) = places();
    let served = Served::start(&[]);
    let source = served.data();
    let source = source.to_str().unwrap();
    let (committed, has_ended) = (Mutex::new(Vec::new()), AtomicBool::new(false));
    let mut before = 0;
    std::thread::scope(|scope| {
        for worker in 0..3 {
            let (served, committed, has_ended) = (&served, &committed, &has_ended);
            scope.spawn(move || {
                let client = served.connect();
                for number in 0.. {
                    if has_ended.load(Ordering::Relaxed) {
                        break;
                    }
                    let pointer = commit(&client, format!("{worker} {number}"));
                    committed.lock().unwrap().push(pointer);
                }
            });
        }
        for round in 1..=3 {
            while committed.lock().unwrap().len() < round * 50 {
                std::thread::yield_now();
            }
            before = committed.lock().unwrap().len();
            backup(&["create", "--data", source, "--to", &archive]).ok();
        }
        // Commit more after the last backup.
        let further = committed.lock().unwrap().len() + 50;
        while committed.lock().unwrap().len() < further {
            std::thread::yield_now();
        }
        has_ended.store(true, Ordering::Relaxed);
    });
    let open = served.connect().begin(BeginOptions::default()).unwrap().leave_open();
    let _lost = served.kill();
    let committed = committed.into_inner().unwrap();

    let report = backup(&["restore", &archive, "--to", &data]).ok();
    assert!(report["commits"].as_u64().unwrap() >= before as u64, "{report}");
    let served = Served::start_in(restored, &[]);
    let client = served.connect();
    let tx = client.begin(BeginOptions::default()).unwrap();
    let greatest = committed.iter().chain([&open]).max().unwrap();
    assert!(tx.write_pointer() > *greatest, "{} came again", tx.write_pointer());
    let mut lost = 0;
    for (place, pointer) in committed.iter().enumerate() {
        let status = client.status(*pointer).unwrap();
        let is_committed = matches!(status, Status::Committed(_));
        assert!(is_committed || (place >= before && matches!(status, Status::Invalid(_))), "{place}: {status:?}");
        assert_eq!(tx.is_visible(*pointer), is_committed, "{pointer} is {status:?}");
        lost += usize::from(!is_committed);
    }
    assert!(lost > 0, "some commits came after the last backup");
    tx.commit(&changes("0 0")).unwrap();
    let later = client.begin(BeginOptions::default()).unwrap();
    let is_seen = |pointer: &&WritePointer| later.is_visible(**pointer);
    assert_eq!(committed.iter().filter(is_seen).count(), committed.len() - lost, "lost commits stay invisible");
    assert!(!later.is_visible(open));

    // The restored directory has diverged from the archive.
    backup(&["create", "--data", served.data().to_str().unwrap(), "--to", &archive])
        .fails(1, "another data directory with this sequencer ID");
}

#[test]
fn restore_to_a_commit_excludes_later_commits() {
    let (restored, data, _archive, archive) = places();
    let served = Served::start(&[]);
    let client = served.connect();
    let early = client.begin(BeginOptions::default()).unwrap();
    let commit = |key: u8| commit(&client, [key]);
    let mut committed: Vec<WritePointer> = (0..10).map(commit).collect();
    // Open at the restore point, committed after it.
    committed.push(early.write_pointer());
    early.commit(&changes([99])).unwrap();
    committed.extend((20..25).map(commit));
    drop(client);
    // Stop cleanly, so that the log accounts for every pointer.
    let source = served.data();
    served.signal(Signal::TERM);
    seriatim_kit::wait_until("it has stopped", || run(&format!("wal ls {}", source.display())).code == 0);
    backup(&["create", "--data", source.to_str().unwrap(), "--to", &archive]).ok();

    let dry = backup(&["restore", &archive, "--to", &data, "--until", "commit:10", "--dry-run"]).ok();
    assert_eq!((&dry["commits"], &dry["written"], &dry["were_open"]), (&10.into(), &false.into(), &1.into()));
    assert!(!Path::new(&data).exists(), "a dry run writes nothing");
    backup(&["restore", &archive, "--to", &data, "--until", "commit:17"]).fails(1, "(commit 16)");
    backup(&["restore", &archive, "--to", &data, "--until", "2 days ago"])
        .fails(1, "does not cover that restore point");
    let early = backup(&["restore", &archive, "--to", &data, "--until", "commit:10"]).ok();
    backup(&["restore", &archive, "--to", &data]).fails(1, "is not empty");

    // A restore to the end of the log excludes later pointers too, despite the clean stop.
    let (whole, whole_data, _, _) = places();
    backup(&["restore", &archive, "--to", &whole_data, "--until", "now"]).fails(1, "before that restore point");
    let time_in =
        |file| std::fs::read_to_string(Path::new(&archive).join(file)).unwrap().trim().parse::<u64>().unwrap();
    let after_slow_copy = (time_in("copied-at") + 8_000).to_string();
    let copied = std::fs::read(Path::new(&archive).join("copied-at")).unwrap();
    std::fs::write(Path::new(&archive).join("copied-at"), &after_slow_copy).unwrap();
    backup(&["restore", &archive, "--to", &whole_data, "--until", &after_slow_copy])
        .fails(1, "before that restore point");
    std::fs::write(Path::new(&archive).join("copied-at"), copied).unwrap();
    let late = backup(&["restore", &archive, "--to", &whole_data, "--until", &time_in("begun-at").to_string()]).ok();
    let end_of = |report: &Value| report["excluded"][1].as_u64().unwrap();
    assert!(end_of(&late) > end_of(&early), "the first of two may have been served");
    for (directory, commits, report) in [(restored, 10, early), (whole, committed.len(), late)] {
        let served = Served::start_in(directory, &[]);
        let client = served.connect();
        let tx = client.begin(BeginOptions::default()).unwrap();
        assert!(committed.iter().all(|pointer| *pointer < tx.write_pointer()));
        for (place, pointer) in committed.iter().enumerate() {
            let status = client.status(*pointer).unwrap();
            assert_eq!(matches!(status, Status::Committed(_)), place < commits, "{place}: {status:?}");
            assert_eq!(tx.is_visible(*pointer), place < commits, "{place}");
        }
        // The pointers after the restore point are unaccounted for.
        let [first, end] = [0, 1].map(|place| report["excluded"][place].as_u64().unwrap());
        for pointer in [first, end - 1] {
            assert_eq!(client.status(WritePointer(pointer)).unwrap(), Status::Invalid(InvalidCause::Unaccounted));
        }
        assert!(tx.write_pointer().0 >= end);
    }
}

/// The log of a resting sequencer does not show that the sequencer's clock is ahead of the restoring machine's.
#[test]
fn restore_goes_beyond_the_clock_of_the_last_copy() {
    let (_, _, _archive, archive) = places();
    let served = Served::start(&[]);
    commit(&served.connect(), [1]);
    let before_ms = SystemClock::default().wall_ms();
    backup(&["create", "--data", served.data().to_str().unwrap(), "--to", &archive]).ok();
    let file = Path::new(&archive).join("copied-at");
    let copied_ms: u64 = std::fs::read_to_string(&file).unwrap().trim().parse().unwrap();
    assert!((before_ms..=SystemClock::default().wall_ms()).contains(&copied_ms));

    let skipped_minutes = |lead_ms: u64, age_ms: u64| {
        std::fs::write(&file, (copied_ms + lead_ms - age_ms).to_string()).unwrap();
        let changed = std::time::UNIX_EPOCH + std::time::Duration::from_millis(copied_ms - age_ms);
        std::fs::File::open(&file).unwrap().set_modified(changed).unwrap();
        // Each restore would otherwise begin above the last one.
        drop(std::fs::remove_file(Path::new(&archive).join("restores.jsonl")));
        let (_restored, data, _, _) = places();
        let report = backup(&["restore", &archive, "--to", &data]).ok();
        (WritePointer(report["excluded"][1].as_u64().unwrap()).ms_since_epoch() - before_ms + 10_000) / 60_000
    };
    assert_eq!(skipped_minutes(0, 0), 1);
    assert_eq!(skipped_minutes(0, 24 * 3_600_000), 1, "an earlier release has added to the archive since");
    assert_eq!(skipped_minutes(120_000, 0), 3);
    // No rest is longer than three minutes, so a clock that is far ahead does not make all values expire.
    assert_eq!(skipped_minutes(24 * 3_600_000, 0), 4);

    std::fs::write(&file, "damaged").unwrap();
    let (_restored, data, _, _) = places();
    let notes = backup(&["restore", &archive, "--to", &data]).ok()["notes"].to_string();
    assert!(notes.contains("copied-at"), "{notes}");
}

#[test]
fn feed_is_shown_by_size_and_restored_on_a_new_timeline() {
    let (restored, data, _archive, archive) = places();
    let (served, feed) = (Served::start(&[]), FeedId(0xab));
    let client = served.connect();
    client.feed(&FeedRequest::Create { feed, stores: vec![seriatim_core::StoreName::new("store").unwrap()] }).unwrap();
    for key in 0..3 {
        let tx = client.begin(BeginOptions::default()).unwrap();
        client.commit_with_writes(tx.write_pointer(), &changes([key]), feed, b"secret").unwrap();
    }
    let (source, _directory) = (served.data(), served.kill());
    let records = run(&format!("wal inspect {} --records", source.display())).prints(0, "feed-create");
    assert_eq!(records.matches(r#"feed="00000000000000ab" bytes=6 "#).count(), 3, "{records}");
    assert!(!records.contains("secret") && !records.contains("unreadable"), "{records}");

    backup(&["create", "--data", source.to_str().unwrap(), "--to", &archive]).ok();
    backup(&["restore", &archive, "--to", &data, "--until", "commit:2"]).ok();
    let image = restored.path().join("image");
    assert_eq!(run(&format!("image dump {} --data {data}", image.display())).code, 0);
    let shown = run(&format!("image show {}", image.display())).prints(0, "feed 00000000000000ab: 140 bytes after ");
    assert!(shown.contains(":2, 1 holders") && !shown.contains("00000000000000ab:2"), "{shown}");
}

#[test]
fn member_backup_restores_as_a_standalone_server() {
    let (restored, data, _archive, archive) = places();
    let served = Served::start(&["--cluster-init", "--peers", "127.0.0.1:0", "--admin", "off"]);
    let client = served.connect();
    let committed: Vec<WritePointer> = (0..20).map(|key| commit(&client, [key])).collect();
    backup(&["create", "--data", served.data().to_str().unwrap(), "--to", &archive]).ok();
    let _lost = served.kill();
    assert_eq!(backup(&["verify", &archive]).ok()["ok"], true);
    backup(&["restore", &archive, "--to", &data, "--until", "1 day ago"]).fails(1, "does not cover that restore point");
    backup(&["restore", &archive, "--to", &data, "--until", "commit:12"]).ok();
    let served = Served::start_in(restored, &[]);
    for (place, pointer) in committed.iter().enumerate() {
        let status = client_status(&served, pointer.0);
        assert_eq!(matches!(status, Status::Committed(_)), place < 12, "{place}: {status:?}");
    }
    let next = served.connect().begin(BeginOptions::default()).unwrap();
    assert!(committed.iter().all(|pointer| *pointer < next.write_pointer()));
}

/// A log of one commit each second, with small segments, written without a server.
struct TestLog {
    log: Log<DiskStorage>,
    published: Published,
    next: u64,
}

const BEGUN_MS: u64 = 1_797_000_000_000;

impl TestLog {
    fn new(directory: &Path) -> TestLog {
        let options = Options { segment_bytes: 64 << 10, ..Options::default() };
        let (log, _) = Log::open(DiskStorage::new(directory, DiskOptions::default()), options).unwrap();
        let first = WritePointer::at_ms(BEGUN_MS);
        let mut test_log = TestLog { log, published: Published::new(1_000), next: first.0 };
        let end = WritePointer::at_ms(BEGUN_MS + 60_000);
        test_log.write(&[Event::Start { boot: 1, first, time: SequencerTime(1) }, Event::Window { end }]);
        test_log
    }

    fn write(&mut self, events: &[Event]) {
        let before = self.published.csn().0;
        let (mut writing, mut reading) = (PointerContext::default(), PointerContext::default());
        for event in events {
            let (kind, mut payload) = (event.kind() as u8, Vec::new());
            event.encode(&mut writing, &mut payload);
            self.log.append(kind, &payload).unwrap();
            self.published.apply(&Event::decode(kind, &payload, &mut reading).unwrap()).unwrap();
        }
        let commits = self.published.csn().0;
        let commit_time_ms = BEGUN_MS + commits * 1_000;
        let stamp = Stamp { first_csn: before + 1, commits, commit_time_ms, ..Stamp::default() };
        while self.log.submit(&stamp).unwrap().is_none() {
            self.log.wait().unwrap();
        }
        while self.log.is_in_flight() {
            self.log.wait().unwrap();
        }
    }

    /// Twenty commits over some segments, and an image.
    fn work(&mut self) {
        for _ in 0..20 {
            let tx = WritePointer(self.next);
            self.next += 1;
            let begin = Begin {
                first: tx,
                count: 1,
                kind: Kind::Short,
                deferred: false,
                detached: false,
                deadline: SequencerTime(30_000),
                snapshot: CommitNumber(0),
                settled: WritePointer(0),
            };
            let stored = (0..1_000).map(ChangeId).collect();
            self.write(&[Event::Begin(begin), Event::Commit { tx, stored }]);
        }
        let image = self.published.save_image();
        self.log.save_image(self.log.durable(), Box::new(move |out| out.write_all(&image))).unwrap();
        self.log.wait_for_image().unwrap();
    }
}

fn first_segment(directory: impl Into<PathBuf>) -> PathBuf {
    directory.into().join("segment-00000000000000000001")
}

#[test]
fn archive_keeps_recycled_segments_and_reports_gaps() {
    let (restored, data, directory, archive) = places();
    let source = directory.path().join("source");
    let mut test_log = TestLog::new(&source);
    let create = || backup(&["create", "--data", source.to_str().unwrap(), "--to", &archive]).ok();
    for _ in 0..5 {
        test_log.work();
        create();
    }
    while first_segment(&source).exists() {
        test_log.work();
        create();
    }
    let commits = test_log.published.csn().0;
    let listed = backup(&["ls", &archive]).ok();
    let part = &listed["parts"][0];
    assert_eq!((listed["parts"].as_array().unwrap().len(), &part["from"]["commit"]), (1, &0.into()), "{listed}");
    assert_eq!(part["to"]["commit"], commits);
    for commit in [1, 20, 33, commits] {
        let moments = [format!("commit:{commit}"), (BEGUN_MS + commit * 1_000 + 999).to_string()];
        for until in &moments {
            let dry = backup(&["restore", &archive, "--to", &data, "--until", until, "--dry-run"]).ok();
            assert_eq!(dry["commits"], commit, "until {until}");
            assert_eq!(dry["as_of_ms"], BEGUN_MS + commit * 1_000, "until {until}");
        }
    }
    backup(&["restore", &archive, "--to", &data, "--until", "commit:33"]).ok();
    let served = Served::start_in(restored, &[]);
    let second = client_status(&served, WritePointer::at_ms(BEGUN_MS).0 + 32);
    assert_eq!(second, Status::Committed(CommitNumber(33)));
    assert!(matches!(client_status(&served, WritePointer::at_ms(BEGUN_MS).0 + 33), Status::Invalid(_)));

    // Backups pause until the server has recycled uncopied segments.
    let last = std::fs::read_dir(&source).unwrap().map(|entry| entry.unwrap().path());
    let last = last.filter(|path| path.to_str().unwrap().contains("segment-")).max().unwrap();
    while last.exists() {
        test_log.work();
    }
    test_log.work();
    let parts = create()["parts"].clone();
    assert_eq!(parts.as_array().unwrap().len(), 2, "{parts}");
    let (gap, after) = (parts[0]["to"]["commit"].as_u64().unwrap() + 1, parts[1]["from"]["commit"].as_u64().unwrap());
    assert!(after > gap, "{parts}");
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data").to_str().unwrap().to_owned();
    for until in [format!("commit:{gap}"), (BEGUN_MS + gap * 1_000 + 1).to_string()] {
        backup(&["restore", &archive, "--to", &data, "--until", &until]).fails(1, &format!("(commit {after})"));
    }
    let dry = backup(&["restore", &archive, "--to", &data, "--until", &format!("commit:{after}"), "--dry-run"]).ok();
    assert_eq!(dry["commits"], after);
}

fn client_status(served: &Served, pointer: u64) -> Status {
    served.connect().status(WritePointer(pointer)).unwrap()
}

#[test]
fn damaged_or_foreign_archive_is_reported() {
    let (_restored, data, directory, archive) = places();
    let [source, other] = ["source", "other"].map(|name| directory.path().join(name));
    for directory in [&source, &other] {
        TestLog::new(directory).work();
    }
    backup(&["create", "--data", source.to_str().unwrap(), "--to", &archive]).ok();
    assert_eq!(backup(&["verify", &archive]).ok()["ok"], true);
    backup(&["create", "--data", other.to_str().unwrap(), "--to", &archive]).fails(1, "belongs to sequencer");

    let segment = first_segment(&archive);
    let mut bytes = std::fs::read(&segment).unwrap();
    // Damage the third group. The first takes one block, the next ones two each.
    bytes[4096 * 5 + 300] ^= 1;
    std::fs::write(&segment, bytes).unwrap();
    let (code, verified) = crate::common::report("backup verify", &[&archive]);
    let damage = &verified["damaged"][0];
    assert_eq!((code, &damage["offset"]), (3, &(4096 * 4).into()), "{verified}");
    assert_eq!(damage["file"], segment.to_str().unwrap());
    backup(&["restore", &archive, "--to", &data]).fails(1, "--accept-loss");
    // A restore works from an image after the damage, or from the log before it.
    for (until, commits) in [("now", 20), ("commit:1", 1)] {
        let dry = backup(&["restore", &archive, "--to", &data, "--until", until, "--accept-loss", "--dry-run"]).ok();
        assert_eq!(dry["commits"], commits);
    }
    backup(&["restore", &archive, "--to", &data, "--until", "commit:5", "--accept-loss"])
        .fails(1, "segment-00000000000000000001 is damaged at byte 16384");
    backup(&["ls", directory.path().to_str().unwrap()]).fails(1, "identity");
}

#[test]
fn restore_across_a_gap_is_refused() {
    let (_restored, data, _archive, archive) = places();
    // Each start begins a new segment.
    let mut directory = None;
    for key in 0..3 {
        let served = match directory.take() {
            Some(directory) => Served::start_in(directory, &[]),
            None => Served::start(&[]),
        };
        let client = served.connect();
        commit(&client, [key]);
        // The next start moves the last group to its new segment, so the commit must not be in the last group.
        let last = client.begin(BeginOptions::default()).unwrap();
        client.settle(last.write_pointer()).unwrap();
        drop((last, client));
        if key == 2 {
            backup(&["create", "--data", served.data().to_str().unwrap(), "--to", &archive]).ok();
        }
        directory = Some(served.kill());
    }
    assert_eq!(backup(&["restore", &archive, "--to", &data, "--dry-run"]).ok()["commits"], 3);
    std::fs::remove_file(Path::new(&archive).join("segment-00000000000000000002")).unwrap();
    backup(&["restore", &archive, "--to", &data]).fails(1, "does not cover that restore point");
    assert!(!Path::new(&data).exists());
    let dry = backup(&["restore", &archive, "--to", &data, "--until", "commit:1", "--accept-loss", "--dry-run"]).ok();
    assert_eq!(dry["commits"], 1);
    assert_eq!(backup(&["ls", &archive]).ok()["parts"].as_array().unwrap().len(), 2);
    assert_eq!(backup(&["verify", &archive]).code, 3);
}

#[test]
fn archive_that_has_lost_its_end_is_refused_until_refilled() {
    let (_restored, data, directory, archive) = places();
    let source = directory.path().join("source");
    TestLog::new(&source).work();
    // Without the image, only the recorded end shows the loss.
    let image = format!("image-{:020}", 42);
    std::fs::remove_file(source.join(image)).unwrap();
    let create = || backup(&["create", "--data", source.to_str().unwrap(), "--to", &archive]).ok();
    let newest = Path::new(&archive).join("segment-00000000000000000003");
    let overwrite = |file: &Path, change: fn(&mut Vec<u8>)| {
        let mut bytes = std::fs::read(file).unwrap();
        change(&mut bytes);
        std::fs::write(file, bytes).unwrap();
    };
    let losses: [(&dyn Fn(), u64); 5] = [
        (&|| std::fs::remove_file(&newest).unwrap(), 14),
        (&|| overwrite(&newest, |bytes| bytes[30] ^= 1), 14),
        (&|| overwrite(&newest, |bytes| bytes.truncate(3 * 4096)), 15),
        (&|| overwrite(&Path::new(&archive).join("end"), |bytes| bytes[0] ^= 1), 20),
        (&|| std::fs::remove_file(Path::new(&archive).join("end")).unwrap(), 20),
    ];
    for (lose, commits) in losses {
        create();
        assert_eq!(backup(&["restore", &archive, "--to", &data, "--dry-run"]).ok()["commits"], 20);
        lose();
        assert_eq!(["verify", "ls"].map(|command| backup(&[command, &archive]).code), [3, 3]);
        backup(&["restore", &archive, "--to", &data]).fails(1, "--accept-loss");
        let accepted = backup(&["restore", &archive, "--to", &data, "--accept-loss", "--dry-run"]).ok();
        assert_eq!(accepted["commits"], commits);
    }
    backup(&["create", "--data", source.to_str().unwrap(), "--to", source.join("new/archive").to_str().unwrap()])
        .fails(1, "is inside the data directory");
}

#[test]
fn archive_and_data_directory_are_not_mistaken_for_each_other() {
    let (_restored, data, _archives, archive) = places();
    let served = Served::start(&[]);
    commit(&served.connect(), [1]);
    let (source, _directory) = (served.data(), served.kill());
    let source = source.to_str().unwrap();
    backup(&["create", "--data", source, "--to", &archive]).ok();
    run(&format!("serve --data {archive} --listen 127.0.0.1:0 --admin off")).fails(1, "is cut short");
    run(&format!("wal accept-loss {archive} --yes")).fails(1, "seriatim backup restore");
    backup(&["verify", &archive]).ok();
    for command in [&["verify", source][..], &["ls", source], &["restore", source, "--to", &data]] {
        backup(command).fails(1, "wal verify");
    }
    backup(&["ls", "/nowhere"]).fails(1, "there is no directory");
}

fn cut_newest_segment(data: &Path, bytes: u64) {
    let listed = run(&format!("wal ls {} -o json", data.display())).ok();
    let newest = listed["segments"].as_array().unwrap().iter().rfind(|segment| segment["state"] == "used").unwrap();
    let file = data.join(format!("segment-{:020}", newest["segment"].as_u64().unwrap()));
    std::fs::File::options().write(true).open(file).unwrap().set_len(bytes).unwrap();
}

#[test]
fn cut_log_is_served_only_after_each_loss_was_accepted() {
    let (_, _, _archives, archive) = places();
    let mut served = Served::start(&[]);
    for _ in 0..2 {
        let client = served.connect();
        let [.., lost] = [0, 1, 2, 3, 4].map(|key| commit(&client, [key]));
        let (data, directory) = (served.data(), served.kill());
        cut_newest_segment(&data, 3 * 4096);
        let data = data.to_str().unwrap();
        let remedy = format!("wal accept-loss {data} --yes");
        let serve = || run(&format!("serve --data {data} --listen 127.0.0.1:0 --admin off")).fails(1, &remedy);
        serve();
        run(&format!("wal verify {data}")).prints(3, &remedy);
        backup(&["create", "--data", data, "--to", &archive]).fails(1, "is cut short");
        run(&format!("wal accept-loss {data}")).fails(1, "nothing was done");
        serve();

        run(&remedy).prints(0, "given up");
        run(&remedy).prints(0, "shows no loss");
        served = Served::start_in(directory, &[]);
        assert!(matches!(client_status(&served, lost.0), Status::Invalid(_)));
    }
}

#[test]
fn log_that_is_behind_its_history_fails_the_verification() {
    let home = tempfile::tempdir().unwrap();
    let [data, copy] = ["data", "copy"].map(|name| home.path().join(name));
    let put = || {
        let db = seriatim_kv::Db::open(&data).unwrap();
        db.run(|tx| tx.put(&db.table("t"), b"key", b"value")).unwrap();
    };
    let copy_over = |part: &str| {
        let mut cp = std::process::Command::new("cp");
        assert!(cp.arg("-aT").args([&data, &copy].map(|root| root.join(part))).status().unwrap().success());
    };
    let verify = || run(&format!("wal verify {}", copy.join("log").display()));
    run(&format!("tables init --data {}", data.display())).prints(0, "created");
    put();
    copy_over("");
    verify().prints(0, "would start");
    put();
    copy_over("log/history");
    verify().prints(3, "the folder `history` has commit");
}

#[test]
fn missing_identity_is_written_again_as_the_error_says() {
    let served = Served::start(&[]);
    let tx = commit(&served.connect(), [1]);
    let (data, directory) = (served.data(), served.kill());
    std::fs::remove_file(data.join("identity")).unwrap();
    run(&format!("serve --data {} --listen 127.0.0.1:0 --admin off", data.display())).fails(1, "create the empty file");
    std::fs::write(data.join("identity"), "").unwrap();
    let served = Served::start_in(directory, &[]);
    assert!(matches!(client_status(&served, tx.0), Status::Committed(_)));
}

#[test]
fn repair_of_the_identity_is_reported() {
    let home = tempfile::tempdir().unwrap();
    run(&format!("tables init --data {}", home.path().display())).prints(0, "created");
    std::fs::write(home.path().join("log/identity"), "").unwrap();
    let read = command("tables").args(["export", "--data"]).arg(home.path()).output().unwrap();
    assert!(
        read.status.success() && String::from_utf8_lossy(&read.stderr).contains("identity was damaged"),
        "{read:?}"
    );
}

#[test]
fn only_voter_with_a_cut_log_starts_after_a_forced_recovery() {
    let flags = ["--cluster-init", "--peers", "127.0.0.1:0", "--admin", "off"];
    let served = Served::start(&flags);
    let client = served.connect();
    for key in 0..5 {
        commit(&client, [key]);
    }
    let (data, directory) = (served.data(), served.kill());
    cut_newest_segment(&data, 4 * 4096);
    let data = data.display();
    run(&format!("serve --data {data} --listen 127.0.0.1:0 {}", flags.join(" "))).fails(1, "seriatim cluster recover");
    run(&format!("wal accept-loss {data} --yes")).fails(1, "belongs to a member");
    run(&format!("cluster recover --data {data} --force-new --yes")).prints(0, "the only member");
    commit(&Served::start_in(directory, &flags).connect(), [9]);
}
