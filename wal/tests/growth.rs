//! Logs that start small: segment growth, replacement of a short segment, and the deferred probe.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use crate::common::{Random, Writer, payload, seed, small};
use crate::faults::{Faults, Faulty};
use seriatim_wal::{
    AppendError, DiskOptions, DiskStorage, Engine, FileName, Files, Log, MemoryStorage, OpenError, Options,
    RECORD_BYTES_MAX, Storage,
};

fn memory() -> MemoryStorage {
    let storage = MemoryStorage::new();
    storage.assume_page_cache();
    storage
}

fn growing(storage: &MemoryStorage) -> Box<dyn Storage> {
    Faulty::boxed(storage, &Arc::new(Faults::growing()))
}

fn segment_kib(storage: &MemoryStorage) -> Vec<u64> {
    let files = storage.clone().list().unwrap().files;
    files.iter().filter(|(file, _)| matches!(file, FileName::Segment(_))).map(|(_, bytes)| bytes >> 10).collect()
}

#[test]
fn new_log_allocates_under_1_mb_and_takes_the_largest_record() {
    let directory = tempfile::tempdir().unwrap();
    let open = || DiskStorage::growing(&directory, DiskOptions::default());
    let mut writer = Writer::reopen(open(), Options::default(), &[]);
    writer.fill(1, 100);
    while writer.log.stats().segments_ready < Options::default().segments_ahead {
        writer.settle();
        std::thread::yield_now();
    }
    let files = std::fs::read_dir(&directory).unwrap();
    let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().blocks() * 512).sum();
    assert!(bytes < 1_000_000, "{bytes} bytes");
    writer.commit(1, &vec![7; RECORD_BYTES_MAX]);
    writer.restart(open(), Options::default());
}

#[test]
fn segments_grow_with_use_up_to_the_configured_length() {
    let storage = memory();
    let mut writer = Writer::reopen(growing(&storage), small(), &[]);
    writer.fill(30, 100);
    assert_eq!(segment_kib(&storage), [8, 8, 16, 16, 24, 48, 64, 64, 64]);
}

#[test]
fn large_group_on_a_full_disk_waits_for_space() {
    let storage = memory();
    let mut writer = Writer::reopen(growing(&storage), small(), &[]);
    writer.fill(1, 100);
    storage.set_capacity_bytes(storage.used_bytes());
    writer.append(1, &payload(1, 10_000)).unwrap();
    for _ in 0..3 {
        assert_eq!(writer.log.submit(&writer.stamp()).unwrap(), None);
        writer.settle();
        assert!(matches!(writer.append(1, b"x"), Err(AppendError::DiskFull(_))));
    }
    Writer::reopen(growing(&storage.fork()), small(), &writer.taken[..1]);
    storage.set_capacity_bytes(u64::MAX);
    writer.flush();
    assert!(writer.log.shortage().is_none());
    Writer::reopen(growing(&storage.fork()), small(), &writer.taken);
}

/// The owner of a log learns of a full disk only later, and may have accepted any amount of work by then.
#[test]
fn work_that_a_full_disk_stops_leaves_room_for_a_start() {
    for (groups_before, bytes) in [(1, 100), (7, 100), (7, 5_000), (12, 9_000)] {
        let storage = memory();
        let mut writer = Writer::reopen(growing(&storage), small(), &[]);
        writer.fill(groups_before, bytes);
        storage.set_capacity_bytes(storage.used_bytes());
        while writer.append(1, &payload(1, bytes)).is_ok() && writer.log.submit(&writer.stamp()).unwrap().is_some() {
            writer.settle();
        }
        let left = storage.fork();
        left.set_capacity_bytes(left.used_bytes());
        Writer::reopen(growing(&left), small(), &writer.taken[..writer.log.durable().0 as usize]);
    }
}

/// Recovery would miss the damage if the log had skipped the short segments and left them in place.
#[test]
fn lost_first_block_of_a_replaced_segment_is_detected() {
    let storage = memory();
    let mut writer = Writer::reopen(growing(&storage), small(), &[]);
    for bytes in [100, 10_000, 100] {
        writer.fill(1, bytes);
    }
    let name = FileName::Segment(writer.log.durable_group().unwrap().header().segment);
    drop(writer);
    let mut file = storage.file(name).unwrap();
    file[..4096].fill(0);
    storage.set_file(name, Some(file));
    assert!(matches!(Log::open(growing(&storage), small()), Err(OpenError::Corrupt { .. })));
}

#[test]
fn crash_at_any_step_reopens_with_fixed_or_growing_segments() {
    let mut random = Random(seed());
    let (storage, mut taken) = (memory(), Vec::new());
    let check = |writer: &Writer| {
        let durable = &writer.taken[..writer.log.durable().0 as usize];
        Writer::reopen(growing(&storage.fork()), small(), durable);
        Writer::reopen(storage.fork(), small(), durable);
    };
    for run in 0..12 {
        let opened = if run == 5 { Box::new(storage.clone()) } else { growing(&storage) };
        let mut writer = Writer::reopen(opened, small(), &taken);
        for _ in 0..=random.below(5) {
            writer.append(1, &payload(run, 1000 << random.below(6))).unwrap();
            while writer.log.durable() < writer.log.appended() {
                writer.log.submit(&writer.stamp()).unwrap();
                check(&writer);
                writer.settle();
                check(&writer);
            }
        }
        writer.save_image(b"state".to_vec());
        taken = writer.taken;
    }
}

#[test]
fn deferred_probe_loses_no_record_even_if_it_fails() {
    for (engine, fails) in [(Engine::Auto, false), (Engine::Thread, false), (Engine::Auto, true)] {
        let directory = tempfile::tempdir().unwrap();
        let probe = directory.path().join("probe.tmp");
        let open = || DiskStorage::growing(&directory, DiskOptions { engine, ..DiskOptions::default() });
        let mut writer = Writer::reopen(open(), Options::default(), &[]);
        if fails {
            std::fs::create_dir(&probe).unwrap();
        }
        while writer.log.write_path().ends_with("(not probed yet)") {
            writer.fill(1, 10);
        }
        let path = writer.log.write_path();
        assert!(writer.groups >= 32 && path.contains(if fails { "(not probed: " } else { "(probed: " }), "{path}");
        writer.fill(5, 5000);
        drop(writer.log);
        assert_eq!(std::fs::remove_dir(&probe).is_ok(), fails);

        // This run is closed just after its probe has started.
        let mut writer = Writer::reopen(open(), Options::default(), &writer.taken);
        writer.fill(32, 10);
        drop(writer);
        assert!(!probe.exists());
    }
}

#[test]
fn recovery_keeps_unused_segment_space_out_of_memory() {
    let directory = tempfile::tempdir().unwrap();
    let options = Options { segment_bytes: 16 << 20, segments_ahead: 1, ..Options::default() };
    let open = || DiskStorage::lossy(&directory, std::time::Duration::ZERO);
    Writer::reopen(open(), options.clone(), &[]).fill(1, 100);
    let _opened = Writer::open(open(), options);
    let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
    let (_, mapping) = maps.split_once(directory.path().file_name().unwrap().to_str().unwrap()).unwrap();
    let kib: u64 = mapping.split_whitespace().skip_while(|word| *word != "Rss:").nth(1).unwrap().parse().unwrap();
    assert!(kib <= 4096, "{kib} KiB resident");
}

#[test]
fn log_reopens_with_less_free_space_than_one_segment() {
    let storage = memory();
    storage.set_initial_segment_bytes(256 << 10);
    let mut taken = Vec::new();
    // The prepared segments last for two of these starts.
    for _ in 0..6 {
        let mut writer = Writer::reopen(storage.clone(), Options::default(), &taken);
        writer.fill(1, 100);
        taken = writer.taken;
        storage.set_capacity_bytes(storage.used_bytes() + (100 << 10));
    }
    assert_eq!(taken.len(), 6);
}
