//! `seriatim tephra`, and the settings of `serve --tephra`. `verify/tephra` tests both against Tephra's own code.

use std::fs;
use std::path::Path;

use crate::common::{Ended, Served, command, commit};
use seriatim_core::{BeginOptions, WritePointer};
use seriatim_kit::until;
use seriatim_tephra::{InProgress, InProgressKind, SnapshotFile};

const TIME_MS: i64 = 1_700_000_000_000;

fn pointer(offset: u64) -> WritePointer {
    WritePointer(WritePointer::at_ms(TIME_MS as u64).0 + offset)
}

/// Transaction 3 is invalid, and 5 is open with the checkpoint 7.
fn last_snapshot() -> SnapshotFile {
    let (kind, checkpoints) = (InProgressKind::Short, vec![pointer(7)]);
    SnapshotFile {
        time_ms: TIME_MS,
        read_pointer: pointer(6),
        write_pointer: pointer(7),
        invalid: vec![pointer(3)],
        in_progress: vec![InProgress { pointer: pointer(5), expires_ms: TIME_MS, settled: 0, kind, checkpoints }],
    }
}

fn run(directory: &Path, line: &str) -> Ended {
    Ended::after(command(line).current_dir(directory))
}

#[test]
fn import_hides_uncommitted_versions_and_export_returns_them() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("last"), last_snapshot().encode()).unwrap();
    run(directory.path(), "tephra import last --data data").prints(0, "");
    let served = Served::start_in(directory, &[]);
    let client = served.connect();
    let open = client.begin(BeginOptions { detached: true, ..BeginOptions::default() }).unwrap();
    let visible: Vec<u64> = (1..=7).filter(|offset| open.is_visible(pointer(*offset))).collect();
    assert_eq!(visible, [1, 2, 4, 6]);
    let last = commit(&client, "k");

    let live = SnapshotFile::decode(&served.ask(&["tephra", "snapshot"]).stdout).unwrap();
    assert_eq!(live.invalid, [3, 5, 7].map(pointer));
    // The first entry keeps all versions, since readers of the previous server are not known yet.
    let in_progress: Vec<_> = live.in_progress.iter().map(|open| open.pointer).collect();
    assert_eq!(in_progress, [WritePointer(1), open.write_pointer()]);

    let directory = served.kill();
    let back = || Some(run(directory.path(), "tephra snapshot --data data --dir out")).filter(|ended| ended.code == 0);
    let path = directory.path().join(until("the lock is free", back).out().trim());
    let file = SnapshotFile::decode(&fs::read(&path).unwrap()).unwrap();
    assert!(path.ends_with(format!("snapshot.{}", file.time_ms)));
    assert_eq!(fs::read_dir(directory.path().join("out")).unwrap().count(), 1);
    assert_eq!(
        (file.invalid, file.in_progress),
        (vec![pointer(3), pointer(5), pointer(7), open.write_pointer()], vec![])
    );
    assert!(file.read_pointer == last && file.write_pointer >= last);
}

#[test]
fn import_refuses_what_would_expose_uncommitted_writes() {
    let (name, whole) = (format!("snapshot.{TIME_MS}"), last_snapshot().encode());
    let future = SnapshotFile { write_pointer: WritePointer::MAX, ..last_snapshot() }.encode();
    for (content, beside, expected) in [
        (&whole[..], format!("txlog.{TIME_MS}"), "stop it cleanly"),
        (&whole, format!("snapshot.{}", TIME_MS + 1), "is a newer snapshot"),
        (&whole, format!("txlog.{TIME_MS}.gz"), "stop it cleanly"),
        (&whole, "data/file".to_owned(), "is not empty"),
        (&whole[..whole.len() - 1], format!("txlog.{}", TIME_MS - 1), "cut off"),
        (b"PK\x03\x04", "other".to_owned(), "not a Tephra snapshot"),
        (&future, "other".to_owned(), "ahead of the clock"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("data")).unwrap();
        fs::write(directory.path().join(&name), content).unwrap();
        fs::write(directory.path().join(&beside), b"x").unwrap();
        run(directory.path(), &format!("tephra import {name} --data data")).fails(1, expected);
        assert_eq!(fs::read_dir(directory.path().join("data")).unwrap().count(), usize::from(beside == "data/file"));
    }
}

#[test]
fn unsafe_or_malformed_settings_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    for (arguments, expected) in [
        ("--tephra 0.0.0.0:0", "--trust-network"),
        ("--tephra 0.0.0.0:0 --trust-network --tephra-zookeeper 127.0.0.1:1", "--tephra-host"),
        ("--tephra 127.0.0.1:0 --tephra-zookeeper http://zookeeper", "HOST:PORT"),
    ] {
        run(directory.path(), &format!("serve --dev --listen 127.0.0.1:0 {arguments}")).fails(1, expected);
    }
}

#[test]
fn restored_directory_is_refused_until_its_mark_is_deleted() {
    let served = Served::start(&[]);
    let directory = tempfile::tempdir().unwrap();
    let run = |line: &str| run(directory.path(), line);
    run(&format!("backup create --data {} --to archive", served.data().display())).prints(0, "");
    run("backup restore archive --to data").prints(0, "");
    for line in ["serve --data data --listen 127.0.0.1:0 --tephra 127.0.0.1:0", "tephra snapshot --data data"] {
        run(line).fails(1, "then delete data/restored");
    }
    fs::remove_file(directory.path().join("data/restored")).unwrap();
    Served::start_in(directory, &["--tephra", "127.0.0.1:0"]).connect().ping().unwrap();
}
