//! An embedded database on a small volume, which is a tmpfs that only the server's process sees.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use seriatim_client::tables::{FollowOptions, Job, Selection, Tables, WorkOptions};
use seriatim_core::StoreName;
use seriatim_kit::{Signal, wait_until};

use crate::common::observed::Observed;
use crate::common::{Ended, command};

const VALUE_BYTES: usize = 50_000;
const ROWS_PER_COMMIT: u32 = 10;

/// Runs a command with a volume of this size at `volume` in the directory `home`.
fn on_volume(home: &Path, mebibytes: u32, inner: Command) -> Command {
    fs::create_dir_all(home.join("volume")).unwrap();
    let script = format!("mount -t tmpfs -o size={mebibytes}m tmpfs volume && exec \"$@\"");
    let mut outer = Command::new("unshare");
    outer.args(["--map-root-user", "--mount", "sh", "-c", &script, "sh"]).current_dir(home);
    outer.arg(inner.get_program()).args(inner.get_args()).stderr(Stdio::piped());
    outer
}

fn serve(home: &Path) -> Observed {
    Observed::start_by(home, "--data volume/data", |serve| on_volume(home, 64, serve))
}

/// A file of another program on the server's volume.
fn neighbour_of(server: &Observed) -> PathBuf {
    PathBuf::from(format!("/proc/{}/cwd/volume/neighbour", server.process.id()))
}

/// Lets another program take the free space, and half of the reserve.
fn fill_into_reserve(server: &Observed) {
    let mut neighbour = File::options().create(true).append(true).open(neighbour_of(server)).unwrap();
    loop {
        let free_bytes = rustix::fs::fstatvfs(&neighbour).map(|it| it.f_bavail * it.f_frsize).unwrap();
        if free_bytes < 4 << 20 {
            return;
        }
        io::copy(&mut io::Read::take(io::repeat(0), 1 << 20), &mut neighbour).ok();
    }
}

fn put_rows(tables: &Tables, commit: u32, value: &[u8]) -> Result<(), seriatim_client::Error> {
    let rows = commit * ROWS_PER_COMMIT..(commit + 1) * ROWS_PER_COMMIT;
    tables.run(|tx| rows.clone().try_for_each(|row| tx.put("t", row.to_be_bytes(), value)))
}

/// Deletes all rows but every fourth, so that no file of the store becomes empty, and waits until new rows are taken.
fn assert_deletes_make_room(server: &Observed, tables: &Tables, rows: u32) {
    wait_until("that is an alarm", || server.has_alarm("volume_full") && server.has_alarm("volume_nearly_full"));
    let refusal = tables.put("t", "new", "row").unwrap_err().to_string();
    assert!(refusal.contains("is full") && refusal.contains("delete rows"), "{refusal}");
    fs::write(server.home.join("rows.jsonl"), r#"{"table":"t","key":"imported","value":"row"}"#).unwrap();
    server.run(&format!("tables import rows.jsonl --addr {}", server.address)).fails(1, "is full");
    assert_eq!(tables.get("t", 1_u32.to_be_bytes()).unwrap().map(|value| value.len()), Some(VALUE_BYTES));
    tables
        .run(|tx| (0..rows).filter(|row| row % 4 != 0).try_for_each(|row| tx.delete("t", row.to_be_bytes())))
        .unwrap();
    wait_until("new rows are taken", || tables.put("t", "new", "row").is_ok());
    for row in 0..rows {
        assert_eq!(tables.get("t", row.to_be_bytes()).unwrap().is_some(), row % 4 == 0, "{row}");
    }
}

#[test]
fn store_that_fills_its_volume_takes_deletes() {
    let home = tempfile::tempdir().unwrap();
    let server = serve(home.path());
    let tables = server.open(None);
    let commits = (0..200).take_while(|commit| put_rows(&tables, *commit, &[1; VALUE_BYTES]).is_ok()).count() as u32;
    assert!((60..128).contains(&commits), "64 MiB have taken {commits} commits of 0.5 MB");
    // The log and the history may still give a little back.
    fill_into_reserve(&server);
    assert_deletes_make_room(&server, &tables, commits * ROWS_PER_COMMIT);
}

#[test]
fn volume_that_another_program_fills_keeps_room_for_deletes() {
    let home = tempfile::tempdir().unwrap();
    let server = serve(home.path());
    let tables = server.open(None);
    (0..48).for_each(|commit| put_rows(&tables, commit, &[1; VALUE_BYTES]).unwrap());
    let mut neighbour = File::create(neighbour_of(&server)).unwrap();
    // A running server gives space back during this copy, which would take that space too.
    server.process.signal(Signal::STOP).unwrap();
    assert_eq!(io::copy(&mut io::repeat(0), &mut neighbour).unwrap_err().kind(), io::ErrorKind::StorageFull);
    server.process.signal(Signal::CONT).unwrap();
    wait_until("the history and the ballast have made room", || server.metrics()["seriatim_volume_free_bytes"] > 0.0);
    let fill = |bytes| io::copy(&mut io::Read::take(io::repeat(0), bytes), &mut &neighbour).ok();
    wait_until("the history is gone", || {
        fill((server.metrics()["seriatim_volume_free_bytes"] as u64).saturating_sub(4 << 20));
        server.json("/status", None)["sequencer"]["feeds"][0]["history_bytes"] == 0
    });
    // The last files of the history may have gone after the last fill.
    fill_into_reserve(&server);
    assert_deletes_make_room(&server, &tables, 48 * ROWS_PER_COMMIT);
}

#[test]
fn log_fits_into_the_space_that_another_program_leaves() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start_by(home.path(), "--data volume/data", |serve| on_volume(home.path(), 256, serve));
    let tables = server.open(None);
    tables.put("t", "kept", "row").unwrap();
    fill_into_reserve(&server);
    // Each commit takes 4 KiB of the log, so these commits take three times the free space.
    for key in 0..3_000_u32 {
        tables.delete("t", key.to_be_bytes()).unwrap();
    }
    assert_eq!(tables.keys(&Selection::table("t")).unwrap(), [b"kept"]);
}

#[test]
fn overwrites_never_fill_a_small_volume() {
    let home = tempfile::tempdir().unwrap();
    let server = serve(home.path());
    let tables = server.open(None);
    // Without the pauses that the server makes, the old versions would fill the volume by the 80th commit.
    for commit in 0..100 {
        put_rows(&tables, commit % 24, &[commit as u8; VALUE_BYTES]).unwrap();
    }
    assert_eq!(tables.get("t", 0_u32.to_be_bytes()).unwrap(), Some(vec![96; VALUE_BYTES]));
    assert_eq!(server.lines_with("the alarm tail_"), [""; 0], "the store has kept up");
}

#[test]
fn reader_that_is_away_keeps_no_more_than_the_tail() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start_by(home.path(), "--data volume/data", |serve| on_volume(home.path(), 256, serve));
    let tables = server.open(None);
    let holder = Some(StoreName::new("away").unwrap());
    let mut follower = tables.follow(FollowOptions { holder, ..FollowOptions::default() }).unwrap();
    (0..32).for_each(|commit| put_rows(&tables, 0, &[commit; VALUE_BYTES]).unwrap());
    wait_until("the history has the commits, and the tail at most a 32nd of the volume", || {
        let feed = &server.json("/status", None)["sequencer"]["feeds"][0];
        feed["history_bytes"].as_u64() > Some(14 << 20) && feed["tail_bytes"].as_u64().unwrap() <= 8 << 20
    });
    let mut commits = 0;
    wait_until("the reader has all commits", || {
        commits += follower.poll(Duration::ZERO).unwrap().len();
        commits == 32
    });
}

#[test]
fn transaction_may_exceed_the_tail_of_a_small_volume() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start_by(home.path(), "--data volume/data", |serve| on_volume(home.path(), 128, serve));
    let tables = server.open(None);
    for key in ["first", "second"] {
        tables.put("t", key, vec![7; 6 << 20]).unwrap();
    }
    tables.put("t", "small", "row").unwrap();
    assert!(tables.get("t", "second").unwrap() == Some(vec![7; 6 << 20]));
}

#[test]
fn commit_that_would_fill_the_volume_is_refused_in_time() {
    let home = tempfile::tempdir().unwrap();
    let server = serve(home.path());
    let tables = server.open(None);
    let put_values =
        |rows: u32| tables.run(|tx| (0..rows).try_for_each(|row| tx.put("t", row.to_be_bytes(), [7; 1 << 20])));
    let refusal = put_values(24).unwrap_err().to_string();
    assert!(refusal.contains("MiB that this commit needs"), "{refusal}");
    put_values(2).unwrap();
}

#[test]
fn workers_drain_a_queue_on_a_full_volume() {
    let home = tempfile::tempdir().unwrap();
    let server = serve(home.path());
    let tables = server.open(None);
    (0..3).for_each(|job| tables.enqueue("queue", [job]).unwrap());
    fill_into_reserve(&server);
    wait_until("new jobs are refused", || tables.put("t", "new", "row").is_err());
    let mut done = Vec::<u8>::new();
    let perform = |job: &Job| {
        done.extend(&job.payload);
        Ok::<_, seriatim_client::Error>(())
    };
    tables.work("queue", WorkOptions::default().until_idle(Duration::ZERO), perform, |_, ()| Ok(())).unwrap();
    done.sort_unstable();
    assert_eq!(done, [0_u8, 1, 2]);
}

#[test]
fn lease_of_a_job_that_does_not_fit_waits_for_space() {
    let home = tempfile::tempdir().unwrap();
    let server = serve(home.path());
    let tables = server.open(None);
    tables.enqueue("queue", vec![7; 3 << 20]).unwrap();
    wait_until("the history is gone", || {
        fill_into_reserve(&server);
        server.json("/status", None)["sequencer"]["feeds"][0]["history_bytes"] == 0
    });
    fill_into_reserve(&server);
    let worker = thread::spawn(move || {
        let mut sizes = Vec::new();
        let perform = |job: &Job| {
            sizes.push(job.payload.len());
            Ok::<_, seriatim_client::Error>(())
        };
        tables.work("queue", WorkOptions::default().until_idle(Duration::ZERO), perform, |_, ()| Ok(())).unwrap();
        sizes
    });
    wait_until("the lease is refused", || !server.lines_with("MiB that this commit needs").is_empty());
    fs::remove_file(neighbour_of(&server)).unwrap();
    assert_eq!(worker.join().unwrap(), [3 << 20]);
}

#[test]
fn volume_that_is_too_small_is_refused_with_the_size_needed() {
    let home = tempfile::tempdir().unwrap();
    for (server, needed) in [("tables serve", "needs 64 MiB"), ("serve", "needs 128 MiB")] {
        let serve = command(&format!("{server} --data volume/data --listen 127.0.0.1:0"));
        Ended::after(&mut on_volume(home.path(), 32, serve)).fails(1, needed);
    }
}

#[test]
fn backup_on_a_full_volume_is_pruned_and_goes_on() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start_by(home.path(), "--data data", |serve| on_volume(home.path(), 1, serve));
    let tables = server.open(None);
    let run = |line: &str| {
        let (inner, mut beside) = (command(&format!("tables {line}")), Command::new("nsenter"));
        beside.args([
            "--user",
            "--mount",
            "--wd",
            "--preserve-credentials",
            "--target",
            &server.process.id().to_string(),
        ]);
        beside.arg(inner.get_program()).args(inner.get_args());
        Ended::after(beside.stdout(Stdio::piped()).stderr(Stdio::piped()))
    };
    let back_up = |flags: &str| run(&format!("backup --to volume/backup --addr {} {flags}", server.address));
    tables.put("t", "large", Vec::from_iter(std::iter::repeat_with(|| fastrand::u8(..)).take(VALUE_BYTES))).unwrap();
    (0..4).for_each(|_| drop(back_up("--keep 7d --new-copy").prints(0, "")));
    io::copy(&mut io::repeat(0), &mut File::create(neighbour_of(&server)).unwrap()).unwrap_err();
    tables.put("t", "later", "row").unwrap();
    back_up("--keep 7d").fails(1, "keep the backup for less long");

    wait_until("the older copies have expired", || back_up("--keep 1s").code == 0);
    run("backups volume/backup --verify").prints(0, "all checksums are right");
    run("export --backup volume/backup --table t --key later --temp-dir .").prints(0, r#""value":"row""#);
}
