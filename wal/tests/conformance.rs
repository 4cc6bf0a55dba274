//! Conformance tests, run for every storage, I/O engine and sync method.

use std::path::Path;
use std::time::Duration;

use crate::common::{Random, Writer, payload, records, seed, small, stamp};
use seriatim_wal::{
    AppendError, DiskOptions, DiskStorage, Engine, FileName, ForeignReason, Log, Lsn, MemoryStorage, OpenError,
    Options, SequencerId, Storage, SubmitError, SyncMode,
};

/// A directory that can be reopened.
enum Medium {
    Memory(MemoryStorage),
    Disk(tempfile::TempDir, fn(&Path) -> DiskStorage),
}

impl Medium {
    fn storage(&self) -> Box<dyn Storage> {
        match self {
            Medium::Memory(storage) => Box::new(storage.clone()),
            Medium::Disk(directory, open) => Box::new(open(directory.path())),
        }
    }
}

fn on_disk(open: fn(&Path) -> DiskStorage) -> Medium {
    Medium::Disk(tempfile::tempdir().unwrap(), open)
}

fn disk(path: &Path, engine: Engine, sync: SyncMode) -> DiskStorage {
    DiskStorage::new(path, DiskOptions { engine, sync })
}

macro_rules! suite {
    ($($name:ident: $medium:expr;)*) => { $(
        mod $name {
            use super::*;
            cases!($medium;
                new_directory_keeps_its_sequencer_id
                durable_records_are_recovered
                drop_loses_only_the_open_group
                records_fill_one_group_while_the_other_is_in_flight
                records_are_recovered_across_segments
                an_image_replaces_the_log_before_it
                damaged_image_falls_back_to_the_previous_one
                fallback_image_keeps_its_segments
                recovered_groups_stay_readable_during_writes
                stale_term_is_refused
                a_full_group_and_a_too_large_record_are_refused
                multi_megabyte_group_is_recovered
                a_second_opener_is_refused
                wrong_sequencer_id_is_refused
                closing_group_is_written_once
                restarts_do_not_waste_disk_space
                write_survives_the_exit_of_its_submitting_thread
                wake_fd_signals_writes_and_jobs
                random_steps_match_a_plain_list
            );
        }
    )* };
}

macro_rules! cases {
    ($medium:expr; $($case:ident)*) => { $(
        #[test]
        fn $case() {
            super::$case(&$medium);
        }
    )* };
}

suite! {
    memory: Medium::Memory(MemoryStorage::new());
    disk: on_disk(|path| DiskStorage::new(path, DiskOptions::default()));
    growing_disk: on_disk(|path| DiskStorage::growing(path, DiskOptions::default()));
    auto_direct: on_disk(|path| disk(path, Engine::Auto, SyncMode::Direct));
    auto_buffered: on_disk(|path| disk(path, Engine::Auto, SyncMode::Buffered));
    thread_direct: on_disk(|path| disk(path, Engine::Thread, SyncMode::Direct));
    thread_buffered: on_disk(|path| disk(path, Engine::Thread, SyncMode::Buffered));
    lossy: on_disk(|path| DiskStorage::lossy(path, Duration::from_micros(200)));
}

fn new_directory_keeps_its_sequencer_id(medium: &Medium) {
    let (writer, recovered) = Writer::open(medium.storage(), small());
    let store = writer.log.store();
    assert_eq!((recovered.durable, recovered.last_stamp, recovered.groups().count()), (Lsn::ZERO, None, 0));
    drop((writer, recovered));
    let (writer, recovered) = Writer::open(medium.storage(), Options { store: Some(store), ..small() });
    assert_eq!((writer.log.store(), recovered.store), (store, store));
}

fn durable_records_are_recovered(medium: &Medium) {
    let (mut writer, _) = Writer::open(medium.storage(), small());
    for (number, bytes) in [0, 1, 127, 128, 4096 - 152 - 2, 4096 - 152 - 1, 5000, 11_000].into_iter().enumerate() {
        writer.append(number as u8, &payload(number as u64, bytes)).unwrap();
        if number % 3 == 2 {
            writer.flush();
        }
    }
    writer.flush();
    let (digest, stamp, taken) = (writer.log.digest(), writer.stamp(), writer.end());
    let (writer, recovered) = Writer::open(medium.storage(), small());
    assert_eq!(records(&recovered), taken);
    assert_eq!(writer.log.digest(), digest);
    assert_eq!(recovered.last_stamp, Some(stamp));
    assert_eq!(recovered.cut, None);
}

fn drop_loses_only_the_open_group(medium: &Medium) {
    let (mut writer, _) = Writer::open(medium.storage(), small());
    writer.commit(1, b"durable");
    let durable = writer.taken.clone();
    writer.append(1, b"in memory").unwrap();
    assert_eq!((writer.log.durable(), writer.log.appended()), (Lsn(1), Lsn(2)));
    drop(writer);
    let mut writer = Writer::reopen(medium.storage(), small(), &durable);
    writer.commit(2, b"after");
    writer.restart(medium.storage(), small());
}

fn records_fill_one_group_while_the_other_is_in_flight(medium: &Medium) {
    let (mut writer, _) = Writer::open(medium.storage(), small());
    for turn in 0..50u64 {
        writer.append(1, &payload(turn, 100)).unwrap();
        let stamp = writer.stamp();
        if writer.log.submit(&stamp).unwrap().is_some() {
            assert!(writer.log.is_in_flight());
            assert_eq!(writer.log.submit(&stamp).unwrap(), None);
            assert_eq!(writer.log.open_len(), 0);
        }
        writer.append(2, &payload(turn, 200)).unwrap();
        assert_eq!(writer.log.submit(&stamp).unwrap(), None, "two groups in flight");
        writer.settle();
    }
    writer.flush();
    assert!(writer.groups <= 51);
    writer.restart(medium.storage(), small());
}

fn records_are_recovered_across_segments(medium: &Medium) {
    let (mut writer, _) = Writer::open(medium.storage(), small());
    for number in 0..60 {
        writer.append(3, &payload(number, 6000)).unwrap();
        writer.commit(4, &payload(number, 9));
    }
    assert!(writer.log.stats().segments_used >= 8, "{:?}", writer.log.stats());
    let mut writer = writer.restart(medium.storage(), small());
    writer.append(5, b"more").unwrap();
    writer.close();
    writer.restart(medium.storage(), small());
}

fn an_image_replaces_the_log_before_it(medium: &Medium) {
    let (mut writer, _) = Writer::open(medium.storage(), small());
    let mut used_max = 0;
    for number in 0..200 {
        writer.commit(3, &payload(number, 6000));
        if number % 20 == 19 {
            writer.save_image(format!("state {number}").into_bytes());
        }
        used_max = used_max.max(writer.log.stats().segments_used);
    }
    assert!(used_max <= 10, "{used_max} segments in use at once");
    let taken = writer.end();
    let (writer, recovered) = Writer::open(medium.storage(), small());
    let image = recovered.image.as_ref().unwrap();
    assert_eq!((image.covers, image.bytes()), (Lsn(200), &b"state 199"[..]));
    assert_eq!(recovered.groups().count(), 0);
    drop((writer, recovered));
    let mut writer = Writer::reopen(medium.storage(), small(), &taken);
    writer.fill(30, 6000);
    writer.restart(medium.storage(), small());
}

fn damaged_image_falls_back_to_the_previous_one(medium: &Medium) {
    let (mut writer, _) = Writer::open(medium.storage(), Options { images_kept: 2, ..small() });
    for number in 0..40 {
        writer.commit(3, &payload(number, 6000));
        if number % 10 == 9 {
            writer.save_image(payload(number, 10_000));
        }
    }
    let taken = writer.end();
    medium.storage().create(FileName::Image(40), b"SERIAIMG, and then the pen broke").unwrap();
    let (writer, recovered) = Writer::open(medium.storage(), small());
    assert_eq!(recovered.bad_images.len(), 1);
    assert_eq!(recovered.bad_images[0].covers, Lsn(40));
    let image = recovered.image.as_ref().unwrap();
    assert_eq!((image.covers, image.bytes()), (Lsn(30), &payload(29, 10_000)[..]));
    assert_eq!(records(&recovered), taken[30..]);
    drop((writer, recovered));
    let mut writer = Writer::reopen(medium.storage(), small(), &taken);
    writer.save_image(b"again".to_vec());
    drop(writer);
    let (_, recovered) = Writer::open(medium.storage(), small());
    assert_eq!(recovered.image.unwrap().covers, Lsn(40));
}

fn fallback_image_keeps_its_segments(medium: &Medium) {
    let options = Options { images_kept: 2, segments_ahead: 1, ..small() };
    let mut taken = Vec::new();
    // After one image, and again after several.
    for images in [1, 3] {
        let mut writer = Writer::reopen(medium.storage(), options.clone(), &taken);
        let mut covers = 0;
        for _ in 0..images {
            writer.fill(29, 6000);
            covers = writer.log.durable().0;
            writer.save_image(b"state".to_vec());
        }
        // Overwrite the recycled segments.
        writer.fill(29, 6000);
        taken = writer.end();
        medium.storage().create(FileName::Image(covers), b"damaged").unwrap();
        Writer::reopen(medium.storage(), options.clone(), &taken);
    }
}

fn recovered_groups_stay_readable_during_writes(medium: &Medium) {
    let options = Options { images_kept: 1, segments_ahead: 1, ..small() };
    let (mut writer, _) = Writer::open(medium.storage(), options.clone());
    writer.fill(30, 6000);
    let taken = writer.end();
    let (mut writer, recovered) = Writer::open(medium.storage(), options.clone());
    writer.taken = taken.clone();
    for number in 30..90 {
        writer.commit(3, &payload(number, 6000));
        if number % 20 == 9 {
            writer.save_image(b"state".to_vec());
        }
    }
    assert_eq!(records(&recovered), taken, "what was recovered changed");
    let before = writer.log.stats().segments_used;
    drop(recovered);
    writer.settle();
    assert!(writer.log.stats().segments_used < before, "obsolete segments are released");
    writer.restart(medium.storage(), options);
}

fn stale_term_is_refused(medium: &Medium) {
    let (mut writer, _) = Writer::open(medium.storage(), small());
    writer.token = 7;
    writer.commit(1, b"x");
    writer.append(1, b"y").unwrap();
    let refused = writer.log.submit(&stamp(6, 2)).unwrap_err();
    assert!(matches!(refused, SubmitError::OldToken { token: 6, newest: 7 }));
    writer.flush();
    let mut writer = writer.restart(medium.storage(), small());
    writer.append(1, b"z").unwrap();
    assert!(matches!(writer.log.submit(&stamp(6, 3)), Err(SubmitError::OldToken { token: 6, newest: 7 })));
}

fn a_full_group_and_a_too_large_record_are_refused(medium: &Medium) {
    let (mut writer, _) = Writer::open(medium.storage(), small());
    let limit = match writer.append(1, &[0; 70_000]).unwrap_err() {
        AppendError::TooLarge { bytes: 70_000, bytes_max } => bytes_max,
        other => panic!("{other}"),
    };
    // The first record of a group may be larger than the group's bound.
    writer.append(1, &payload(1, limit)).unwrap();
    assert!(matches!(writer.append(1, b""), Err(AppendError::Full { .. })));
    writer.flush();
    let mut bytes = 0;
    let full = loop {
        match writer.append(2, &payload(bytes, 1000)) {
            Ok(_) => bytes += 1003,
            Err(error) => break error,
        }
    };
    assert!(matches!(full, AppendError::Full { bytes: 16_048, bytes_max: 16_384 }), "{full}");
    writer.flush();
    writer.restart(medium.storage(), small());
}

fn multi_megabyte_group_is_recovered(medium: &Medium) {
    let options = Options { segment_bytes: 4 << 20, segments_ahead: 1, ..Options::default() };
    let (mut writer, _) = Writer::open(medium.storage(), options.clone());
    for number in 0..3 {
        writer.commit(1, &payload(number, 100));
        writer.commit(2, &payload(number, 3 << 20));
    }
    writer.restart(medium.storage(), options);
}

fn a_second_opener_is_refused(medium: &Medium) {
    let (writer, _) = Writer::open(medium.storage(), small());
    let refused = Log::open(medium.storage(), small()).err().unwrap();
    assert!(matches!(refused, OpenError::Locked { .. }), "{refused}");
    drop(writer);
    Writer::open(medium.storage(), small());
}

fn wrong_sequencer_id_is_refused(medium: &Medium) {
    drop(Writer::open(medium.storage(), small()));
    let other = Options { store: Some(SequencerId(1)), ..small() };
    let refused = Log::open(medium.storage(), other).err().unwrap();
    assert!(matches!(refused, OpenError::Foreign { reason: ForeignReason::OtherStore { expected: 1, .. }, .. }));
}

fn closing_group_is_written_once(medium: &Medium) {
    let (mut writer, _) = Writer::open(medium.storage(), small());
    let stamp = writer.stamp();
    assert_eq!(writer.log.close_group(&stamp).unwrap(), None, "nothing to close");
    writer.append(1, b"x").unwrap();
    assert_eq!(writer.log.close_group(&stamp).unwrap(), None, "a group is open");
    writer.flush();
    assert!(writer.log.wants_closing());
    assert!(writer.log.close_group(&stamp).unwrap().is_some());
    writer.settle();
    assert_eq!(writer.log.close_group(&stamp).unwrap(), None, "closed");
    let stats = writer.log.stats();
    assert_eq!((stats.groups, stats.closing_groups, stats.records), (1, 1, 1));
    let taken = writer.end();
    let (_, recovered) = Writer::open(medium.storage(), small());
    assert_eq!(recovered.groups().count(), 2);
    assert_eq!(records(&recovered), taken);
}

fn restarts_do_not_waste_disk_space(medium: &Medium) {
    let mut taken = Vec::new();
    for start in 0..20u64 {
        let mut writer = Writer::reopen(medium.storage(), small(), &taken);
        writer.append(1, &start.to_le_bytes()).unwrap();
        writer.close();
        taken.clone_from(&writer.taken);
    }
    // Dropping the storage has finished its cleanup jobs.
    let mut storage = medium.storage();
    storage.lock().unwrap();
    let bytes: u64 = storage.list().unwrap().files.iter().map(|(_, bytes)| bytes).sum();
    assert!(bytes <= 20 * 3 * 4096 + 3 * (64 << 10), "{bytes} bytes");
}

/// In an embedded sequencer, any thread may submit a group and leave it to another.
fn write_survives_the_exit_of_its_submitting_thread(medium: &Medium) {
    let (mut writer, _) = Writer::open(medium.storage(), small());
    for number in 0..20 {
        writer.append(1, &payload(number, 100)).unwrap();
        let stamp = writer.stamp();
        std::thread::scope(|scope| scope.spawn(|| writer.log.submit(&stamp)).join()).unwrap().unwrap();
        writer.flush();
    }
    writer.restart(medium.storage(), small());
}

fn wake_fd_signals_writes_and_jobs(medium: &Medium) {
    use rustix::event::{PollFd, PollFlags, poll};
    let (mut writer, _) = Writer::open(medium.storage(), small());
    let tell = |log: &Log<Box<dyn Storage>>| {
        let Some(fd) = log.wake_fd() else { return };
        let limit = rustix::event::Timespec { tv_sec: 60, tv_nsec: 0 };
        // The kernel may interrupt the poll to finish a write.
        let told = loop {
            match poll(&mut [PollFd::new(&fd, PollFlags::IN)], Some(&limit)) {
                Err(rustix::io::Errno::INTR) => {}
                answer => break answer.unwrap(),
            }
        };
        assert_eq!(told, 1, "no wakeup within a minute");
    };
    for number in 0..50 {
        writer.append(1, &payload(number, 6000)).unwrap();
        let stamp = writer.stamp();
        let mut submitted = writer.log.submit(&stamp).unwrap().is_some();
        let durable = loop {
            tell(&writer.log);
            if let Some(group) = writer.log.poll().unwrap() {
                break group.header().last();
            }
            submitted = submitted || writer.log.submit(&stamp).unwrap().is_some();
        };
        assert!(submitted);
        assert_eq!(durable, writer.log.appended());
        if number == 25 {
            writer.log.save_image(durable, Box::new(|out| out.write_all(b"state"))).unwrap();
            while writer.log.image_saved().is_none() {
                tell(&writer.log);
            }
        }
    }
}

fn random_steps_match_a_plain_list(medium: &Medium) {
    let seed = seed();
    let mut random = Random(seed);
    let mut writer = Writer::open(medium.storage(), small()).0;
    for step in 0..600 {
        match random.below(20) {
            0 => {
                let durable = writer.log.durable().0 as usize;
                let in_flight = writer.log.is_in_flight();
                let mut taken = writer.end();
                let (reopened, recovered) = Writer::open(medium.storage(), small());
                let kept = recovered.durable.0 as usize;
                assert!(kept == durable || (in_flight && kept > durable), "seed {seed}, step {step}");
                taken.truncate(kept);
                drop((reopened, recovered));
                writer = Writer::reopen(medium.storage(), small(), &taken);
            }
            1 if writer.log.durable() > Lsn::ZERO => {
                let covers = writer.log.durable();
                let _ = writer.log.save_image(covers, Box::new(move |out| out.write_all(&covers.0.to_le_bytes())));
            }
            2..5 => writer.settle(),
            5..8 => _ = writer.log.submit(&writer.stamp()).unwrap(),
            8 => _ = writer.log.close_group(&writer.stamp()).unwrap(),
            _ => {
                let limit = 1 << random.below(14);
                let bytes = random.below(limit) as usize;
                match writer.append(random.below(256) as u8, &payload(random.next(), bytes)) {
                    Ok(_) | Err(AppendError::Full { .. }) => {}
                    Err(other) => panic!("seed {seed}, step {step}: {other}"),
                }
            }
        }
    }
    writer.close();
}
