//! Backups to any moment, as `tables backup` and `tables serve --backup-to` keep them, and `tables backups`.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use seriatim_kit::{Process, Signal, wait_until};

use crate::common::observed::Observed;
use crate::common::{Ended, Served, command};

fn tables(home: &Path, line: &str) -> Command {
    let mut command = command(&format!("tables {line}"));
    command.current_dir(home);
    command
}

fn run(home: &Path, line: &str) -> Ended {
    Ended::after(&mut tables(home, line))
}

fn serve(home: &Path, flags: &str) -> Served {
    Served::tables(&mut tables(home, &format!("serve --conflict-index-mb 4 {flags}")))
}

fn put(served: &Served, value: &str) {
    served.run(&format!("tables put t k {value}")).prints(0, "committed");
}

fn ranges(home: &Path) -> Vec<Value> {
    run(home, "backups backup -o json").json()["ranges"].as_array().cloned().unwrap_or_default()
}

#[track_caller]
fn assert_has(home: &Path, moment: &str, value: &str) {
    run(home, &format!("export --backup backup --at {moment}")).prints(0, value);
}

#[test]
fn command_copies_once_and_then_appends() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let served = serve(home, "--data data");
    let backup = format!("backup --to backup --addr {}", served.address);
    put(&served, "first");
    run(home, &format!("{backup} --dry-run")).prints(0, "would copy");
    assert!(!home.join("backup").exists());
    let first = run(home, &format!("{backup} -o json")).ok();
    assert_eq!(first["copy"]["reason"], "first");
    let has_holder = || served.run("feed ls -o json").ok().to_string().contains("seriatim-backup/");
    assert!(!has_holder());
    put(&served, "second");
    let second = run(home, &format!("{backup} --keep 7d -o json")).ok();
    assert_eq!((&second["copy"], &second["entries"]), (&Value::Null, &1.into()));
    assert!(has_holder());
    assert_has(home, first["restorable"]["to"].as_str().unwrap(), "first");

    let mut follower = Process::spawn(&mut tables(home, &format!("{backup} --follow"))).unwrap();
    put(&served, "third");
    wait_until("the follower has the commit", || ranges(home)[0]["to"] != second["restorable"]["to"]);
    run(home, &format!("{backup} --follow")).fails(1, "another process is writing");
    put(&served, "fourth");
    run(home, &backup).prints(0, "has brought it up to date");
    assert_has(home, "end", "fourth");
    follower.signal(Signal::TERM).unwrap();
    assert!(follower.wait().unwrap().success());

    run(home, "backups backup --verify").prints(0, "all checksums are right");
    let name = run(home, "backups backup -o json").ok()["copies"][0]["file"].as_str().unwrap().to_owned();
    let copy = home.join("backup").join(&name);
    fs::write(&copy, vec![0; fs::read(&copy).unwrap().len()]).unwrap();
    run(home, "backups backup --verify").prints(3, &format!("damaged: {name}"));
    run(home, &format!("{backup} --new-copy")).prints(0, "it was asked for");
    assert_has(home, "end", "fourth");

    run(home, &format!("{backup} --keep 7")).fails(2, "such as 7d");
    run(home, &format!("backup --to data --addr {}", served.address)).fails(1, "is not empty");
    run(home, &format!("backup --to data/backup --addr {}", served.address)).fails(1, "inside the data directory");
    run(home, "backups data").fails(1, "has no backup.json");
}

#[test]
fn server_keeps_its_backup_through_restores() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    fs::write(home.join("other"), "").unwrap();
    run(home, "serve --data data --backup-to . --listen 127.0.0.1:0").fails(1, "backup-to: . is not empty");
    run(home, "serve --data data --backup-to other --listen 127.0.0.1:0").fails(1, "other is a file");
    run(home, "serve --data data --backup-to data/backup --listen 127.0.0.1:0").fails(1, "inside the data directory");
    let served = serve(home, "--data data --backup-to backup");
    wait_until("the first copy is there", || !ranges(home).is_empty());
    put(&served, "first");
    served.stop();
    assert_has(home, "end", "first");

    // A copy of the directory goes on from an earlier point, on another timeline.
    assert!(Command::new("cp").args(["-a", "data", "older"]).current_dir(home).status().unwrap().success());
    let served = serve(home, "--data data --backup-to backup");
    put(&served, "undone");
    served.stop();
    let copy = Observed::start(home, "--data older --backup-to backup");
    wait_until("the copy is refused", || copy.has_alarm("backup_failing"));
    assert!(!copy.lines_with("--take-over").is_empty() && ranges(home).len() == 1);
    run(home, &format!("backup --to backup --take-over --addr {}", copy.address)).prints(0, "on another timeline");
    wait_until("the server goes on", || !copy.has_alarm("backup_failing"));
    drop(copy);
    run(home, "backup --data data --to backup").fails(1, "another copy of this data directory");
    let served = serve(home, "--data older --backup-to backup");
    put(&served, "second");
    served.stop();
    let listed = ranges(home);
    assert_eq!(listed[1]["after"], "branch");
    assert_has(home, listed[0]["to"].as_str().unwrap(), "undone");
    assert_has(home, "end", "second");
    run(home, "export --backup backup --at commit:2").fails(1, "more than once");

    run(home, "restore backup --to restored").prints(0, "");
    run(home, "backup --data restored --to backup").fails(1, "is a restored copy");
    let served = serve(home, "--data restored --backup-to backup");
    put(&served, "third");
    fs::rename(home.join("backup"), home.join("old")).unwrap();
    wait_until("the restored database has a backup", || ranges(home).len() == 1);
    served.stop();
    assert_has(home, "end", "third");
}

#[test]
fn no_database_is_created_beside_an_unfinished_backup() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    serve(home, "--data data").stop();
    run(home, "backup --data data --to backup").prints(0, "");
    // Only the first step is left, which has announced the copy.
    for file in fs::read_dir(home.join("backup")).unwrap().map(Result::unwrap) {
        if !file.file_name().to_string_lossy().contains("-000000000001") {
            fs::remove_file(file.path()).unwrap();
        }
    }
    run(home, "serve --data unmounted --backup-to backup --listen 127.0.0.1:0").fails(1, "has begun a backup");
    serve(home, "--data unmounted --backup-to another").stop();
}

#[test]
fn backup_of_a_lost_database_names_the_restore() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let served = serve(home, "--data data");
    put(&served, "kept");
    served.stop();
    run(home, "backup --data data --to backup").prints(0, "");
    fs::remove_dir_all(home.join("data")).unwrap();
    let restore = "`seriatim tables restore backup --to DIR --replace`";
    run(home, "serve --data data --backup-to backup --listen 127.0.0.1:0").fails(1, restore);
    run(home, "restore backup --to data --dry-run").prints(0, "no damage found");
    serve(home, "--data data").stop();

    run(home, "backup --data data --to backup --take-over").fails(1, restore);
    run(home, "restore backup --to restored").prints(0, "");
    run(home, "export --data restored").prints(0, "kept");
}
