//! `seriatim tephra`, and the settings of `serve --tephra`. `verify/compat/tephra` tests both against Tephra's own code.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use crate::common::Served;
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

fn run(directory: &Path, arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_seriatim")).args(arguments).current_dir(directory).output().unwrap()
}

fn refusal(output: Output) -> String {
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn import_hides_uncommitted_versions_and_export_returns_them() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("last"), last_snapshot().encode()).unwrap();
    assert!(run(directory.path(), &["tephra", "import", "last", "--data", "data"]).status.success());
    let served = Served::start_in(directory, &[]);
    let client = served.connect();
    let open = client.begin(BeginOptions { detached: true, ..BeginOptions::default() }).unwrap();
    let visible: Vec<u64> = (1..=7).filter(|offset| open.is_visible(pointer(*offset))).collect();
    assert_eq!(visible, [1, 2, 4, 6]);
    let committed = client.begin(BeginOptions::default()).unwrap();
    let last = committed.write_pointer();
    committed.commit(&Default::default()).unwrap();

    let live = SnapshotFile::decode(&served.ask(&["tephra", "snapshot"]).1.stdout).unwrap();
    assert_eq!(live.invalid, [3, 5, 7].map(pointer));
    // The first entry keeps all versions, since readers of the previous server are not known yet.
    let in_progress: Vec<_> = live.in_progress.iter().map(|open| open.pointer).collect();
    assert_eq!(in_progress, [WritePointer(1), open.write_pointer()]);

    let directory = served.kill();
    let back = ["tephra", "snapshot", "--data", "data", "--dir", "out"];
    let output =
        until("the lock is free", || Some(run(directory.path(), &back)).filter(|output| output.status.success()));
    let path = directory.path().join(String::from_utf8(output.stdout).unwrap().trim());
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
        let said = refusal(run(directory.path(), &["tephra", "import", &name, "--data", "data"]));
        assert!(said.contains(expected), "{said}");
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
        let serve = ["serve", "--dev", "--listen", "127.0.0.1:0"].into_iter().chain(arguments.split(' '));
        let said = refusal(run(directory.path(), &serve.collect::<Vec<_>>()));
        assert!(said.contains(expected), "{said}");
    }
}

#[test]
fn restored_directory_is_refused_until_its_mark_is_deleted() {
    let served = Served::start(&[]);
    let directory = tempfile::tempdir().unwrap();
    let run = |line: &str| run(directory.path(), &line.split(' ').collect::<Vec<_>>());
    assert!(run(&format!("backup create --data {} --to archive", served.data().display())).status.success());
    assert!(run("backup restore archive --to data").status.success());
    for line in ["serve --data data --listen 127.0.0.1:0 --tephra 127.0.0.1:0", "tephra snapshot --data data"] {
        assert!(refusal(run(line)).contains("then delete data/restored"));
    }
    fs::remove_file(directory.path().join("data/restored")).unwrap();
    Served::start_in(directory, &["--tephra", "127.0.0.1:0"]).connect().ping().unwrap();
}
