//! Logs in real files that are long enough to be read ahead and fetched in parts.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::common::{Records, Writer, disk, payload};
use seriatim_wal::{Fault, FileName, Log, OpenError, Options};

const SEGMENT_BYTES: u64 = 8 << 20;
/// The padded length of every group. Groups straddle the 2 MiB parts that recovery fetches.
const GROUP_BYTES: u64 = 700 << 10;

fn options() -> Options {
    Options { segment_bytes: SEGMENT_BYTES, ..Options::default() }
}

fn segment(directory: &TempDir, number: u64) -> PathBuf {
    directory.path().join(FileName::Segment(number).to_string())
}

fn offset_of_group(index: u64) -> u64 {
    4096 + index * GROUP_BYTES
}

/// Eleven groups in segment 1, and nine in segment 2.
fn long_log() -> (TempDir, Records) {
    let directory = tempfile::tempdir().unwrap();
    let (mut writer, _) = Writer::open(disk(directory.path()), options());
    writer.fill(20, GROUP_BYTES as usize - 1000);
    (directory, writer.taken)
}

fn overwrite(file: &Path, offset: u64, bytes: &[u8]) {
    File::options().write(true).open(file).unwrap().write_all_at(bytes, offset).unwrap();
}

/// The error of opening, which must leave the directory as it was.
fn refusal(directory: &TempDir) -> OpenError {
    let files = || -> BTreeMap<_, _> {
        let paths = fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().path());
        paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
    };
    let before = files();
    let error = Log::open(disk(directory.path()), options()).err().expect("a refusal");
    assert!(files() == before, "the directory changed");
    error
}

#[test]
fn long_log_is_recovered_over_restarts() {
    let (directory, mut taken) = long_log();
    for run in 0..3 {
        let mut writer = Writer::reopen(disk(directory.path()), options(), &taken);
        writer.commit(2, &payload(run, 3 << 20));
        taken = writer.taken;
    }
}

#[test]
fn group_far_behind_the_apparent_end_is_found() {
    let (directory, _) = long_log();
    overwrite(&segment(&directory, 2), offset_of_group(1), &vec![0; 7 * GROUP_BYTES as usize]);
    let error = refusal(&directory);
    let OpenError::Corrupt { offset, successor: Some(successor), .. } = &error else { panic!("{error}") };
    assert_eq!((*offset, successor.offset), (offset_of_group(1), offset_of_group(8)));
}

#[test]
fn damage_in_a_later_part_of_a_sealed_segment_is_found() {
    let (directory, _) = long_log();
    overwrite(&segment(&directory, 1), 6 << 20, b"damage");
    let error = refusal(&directory);
    let OpenError::Corrupt { offset, fault, .. } = &error else { panic!("{error}") };
    assert_eq!((*offset, *fault), (offset_of_group(8), Fault::Digest));
}
