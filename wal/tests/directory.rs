//! Data directory handling: unrelated files, temporary files, and the format's golden files.

use std::fs;
use std::path::{Path, PathBuf};

use crate::common::{Writer, disk, names, payload, records, small};
use seriatim_wal::{FileName, ForeignReason, Log, Lsn, MemoryStorage, OpenError, Options, SequencerId};

#[test]
fn missing_directory_is_created() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("a").join("b");
    let (mut writer, _) = Writer::open(disk(&directory), small());
    writer.commit(1, b"x");
    writer.restart(disk(&directory), small());
}

#[test]
fn unrelated_directory_is_refused_and_unchanged() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("thesis.txt"), "years of work").unwrap();
    let refused = Log::open(disk(directory.path()), small()).err().unwrap();
    let OpenError::Foreign { file, reason: ForeignReason::NoIdentity } = &refused else { panic!("{refused}") };
    assert!(file.ends_with("thesis.txt"), "{file}");
    assert_eq!(names(directory.path()), ["thesis.txt"]);
}

#[test]
fn regular_file_as_directory_is_named_in_the_error() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let refused = Log::open(disk(file.path()), small()).err().unwrap();
    assert!(matches!(refused, OpenError::Io { .. }), "{refused}");
    assert!(refused.to_string().contains(&file.path().display().to_string()), "{refused}");
}

#[test]
fn lost_and_found_and_extra_files_are_allowed() {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("lost+found")).unwrap();
    drop(Writer::open(disk(directory.path()), small()));
    fs::write(directory.path().join("notes"), "of an operator").unwrap();
    fs::write(directory.path().join("segment-1"), "almost one of ours").unwrap();
    drop(Writer::open(disk(directory.path()), small()));
    assert!(names(directory.path()).contains(&"segment-1".to_string()));
}

#[test]
fn temporary_files_are_removed_at_open() {
    let directory = tempfile::tempdir().unwrap();
    // The very first start may have ended while it wrote the identity.
    fs::write(directory.path().join("identity.tmp"), "half").unwrap();
    drop(Writer::open(disk(directory.path()), small()));
    let leftovers = ["segment-00000000000000000099.tmp", "image-00000000000000000007.tmp", "probe.tmp"];
    for name in leftovers {
        fs::write(directory.path().join(name), "half").unwrap();
    }
    fs::write(directory.path().join("mine.tmp"), "whole").unwrap();
    drop(Writer::open(disk(directory.path()), small()));
    let names = names(directory.path());
    assert!(leftovers.iter().all(|name| !names.contains(&(*name).to_string())), "{names:?}");
    assert!(names.contains(&"mine.tmp".to_string()));
}

#[test]
fn segments_of_another_length_are_read_and_not_written() {
    let directory = tempfile::tempdir().unwrap();
    let (mut writer, _) = Writer::open(disk(directory.path()), small());
    writer.fill(20, 6000);
    let taken = writer.end();
    let larger = Options { segment_bytes: 256 << 10, group_bytes_max: 200 << 10, ..Options::default() };
    let mut writer = Writer::reopen(disk(directory.path()), larger.clone(), &taken);
    writer.commit(1, &payload(7, 200_000));
    let mut writer = writer.restart(disk(directory.path()), small());
    writer.commit(1, &payload(8, 10_000));
    writer.restart(disk(directory.path()), larger);
}

#[test]
fn panic_in_an_image_writer_fails_only_that_image() {
    let directory = tempfile::tempdir().unwrap();
    let (mut writer, _) = Writer::open(disk(directory.path()), small());
    writer.commit(1, b"x");
    writer.log.save_image(Lsn(1), Box::new(|_| panic!("an image that cannot be drawn"))).unwrap();
    let failed = loop {
        if let Some(saved) = writer.log.image_saved() {
            break saved.unwrap_err();
        }
        std::thread::yield_now();
    };
    assert!(failed.source.to_string().contains("panicked"), "{failed:?}");
    writer.fill(40, 6000);
    writer.save_image(b"drawn".to_vec());
}

/// Writes the log whose bytes are kept in `golden/v1`.
fn golden_run() -> MemoryStorage {
    let storage = MemoryStorage::with_seed(1);
    let options = Options { store: Some(SequencerId(0x5e71_a71e)), created_ms: 1_700_000_000_000, ..small() };
    let (mut writer, _) = Writer::open(storage.clone(), options.clone());
    for number in 0..3u64 {
        writer.append(number as u8, &payload(number, 100 << (2 * number))).unwrap();
        writer.commit(200, b"");
    }
    writer.close();
    writer.save_image(payload(77, 500));
    let mut writer = writer.restart(storage.clone(), options);
    writer.token = 2;
    writer.append(32, b"after the image").unwrap();
    writer.close();
    storage
}

fn golden() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/v1")
}

const GOLDEN_FILES: [FileName; 4] =
    [FileName::Identity, FileName::Segment(1), FileName::Segment(2), FileName::Image(6)];

/// Without the zeros at its end, in whole blocks.
fn without_zeros(mut file: Vec<u8>) -> Vec<u8> {
    let end = file.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let end = if file.len() >= 1 << 16 { end.next_multiple_of(4096) } else { file.len() };
    file.truncate(end);
    file
}

/// `SERIATIM_BLESS=1` rewrites the golden files. Use it only for a new format version, with a new directory.
#[test]
fn version_1_output_matches_the_golden_files() {
    let storage = golden_run();
    for name in GOLDEN_FILES {
        let written = without_zeros(storage.file(name).unwrap());
        let path = golden().join(name.to_string());
        if std::env::var_os("SERIATIM_BLESS").is_some() {
            fs::create_dir_all(golden()).unwrap();
            fs::write(&path, &written).unwrap();
        }
        let kept = fs::read(&path).unwrap();
        // The golden segments do not give their length, and so have another checksum too.
        let is_segment = matches!(name, FileName::Segment(_));
        assert!(!is_segment || written[116..120] == (64u32 << 10).to_le_bytes());
        let is_compared = |at: &usize| !is_segment || !matches!(at, 116..120 | 124..128);
        let differs =
            (0..kept.len().max(written.len())).filter(is_compared).find(|at| kept.get(*at) != written.get(*at));
        assert_eq!(differs, None, "the byte at which {name} differs");
    }
}

#[test]
fn version_1_golden_files_are_recovered() {
    let directory = tempfile::tempdir().unwrap();
    for name in GOLDEN_FILES {
        fs::copy(golden().join(name.to_string()), directory.path().join(name.to_string())).unwrap();
    }
    assert!(matches!(Log::open(disk(directory.path()), small()), Err(OpenError::Cut { .. })), "the zeros are left out");
    let last = fs::File::options().write(true).open(directory.path().join(FileName::Segment(2).to_string()));
    last.unwrap().set_len(64 << 10).unwrap();
    let (writer, recovered) = Writer::open(disk(directory.path()), small());
    assert_eq!(recovered.store, SequencerId(0x5e71_a71e));
    assert_eq!(recovered.image.as_ref().unwrap().bytes(), payload(77, 500));
    assert_eq!(records(&recovered), [(32, b"after the image".to_vec())]);
    assert_eq!((recovered.durable, recovered.last_stamp.unwrap().token), (Lsn(7), 2));
    assert_eq!(recovered.cut, None);
    assert_eq!(writer.log.digest().to_string().len(), 32);
    drop((writer, recovered));
    fs::remove_file(directory.path().join(FileName::Image(6).to_string())).unwrap();
    let (_, recovered) = Writer::open(disk(directory.path()), small());
    let sizes: Vec<_> = records(&recovered).iter().map(|(kind, payload)| (*kind, payload.len())).collect();
    assert_eq!(sizes, [(0, 100), (200, 0), (1, 400), (200, 0), (2, 1600), (200, 0), (32, 15)]);
}

#[test]
fn deleting_files_does_not_release_the_lock() {
    let directory = tempfile::tempdir().unwrap();
    let (writer, _) = Writer::open(disk(directory.path()), small());
    for entry in std::fs::read_dir(directory.path()).unwrap() {
        let path = entry.unwrap().path();
        if !path.to_string_lossy().contains("segment") {
            std::fs::remove_file(path).unwrap();
        }
    }
    let refused = Log::open(disk(directory.path()), small()).err();
    assert!(matches!(refused, Some(OpenError::Foreign { .. } | OpenError::Locked { .. })), "{refused:?}");
    drop(writer);
}
