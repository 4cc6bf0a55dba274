//! A table server whose embedded store has a damaged block, and the commands that bring the block's rows back.

use std::fs;
use std::ops::ControlFlow;
use std::path::Path;

use seriatim_backup::Location;
use seriatim_database::rebuild::{open_backup, refuse_if_outrun};
use seriatim_kit::wait_until;
use seriatim_kv::Db;
use seriatim_kv::backup::HOLDER_PREFIX;
use seriatim_kv::rebuild::{self, Outcome, Request};

use crate::common::observed::Observed;
use crate::common::{Ended, command};

const ROWS: usize = 500;

fn key_of(number: usize) -> String {
    format!("{number:03}")
}

fn value_of(number: usize) -> String {
    format!("value-{number:03}-").repeat(40)
}

fn run(home: &Path, line: &str) -> Ended {
    Ended::after(command(&format!("tables {line}")).current_dir(home))
}

/// Creates a database in the folder `data`, and flips a bit in the stored value of the row 250.
fn create_damaged(home: &Path, before_damage: impl FnOnce()) {
    let db = Db::open(home.join("data")).unwrap();
    db.init_logged().unwrap();
    let table = db.table("t");
    db.run(|tx| (0..ROWS).try_for_each(|row| tx.put(&table, key_of(row).as_bytes(), value_of(row).as_bytes())))
        .unwrap();
    db.catch_up().unwrap();
    drop(db);
    before_damage();
    let mut damaged = 0;
    for path in home.join("data/store/keyspaces/1/tables").read_dir().unwrap().map(|entry| entry.unwrap().path()) {
        let mut bytes = fs::read(&path).unwrap();
        if let Some(offset) = bytes.windows(9).position(|bytes| bytes == b"value-250") {
            bytes[offset] ^= 1;
            fs::write(path, bytes).unwrap();
            damaged += 1;
        }
    }
    assert_eq!(damaged, 1);
}

/// Leaves the database without a history of its rows.
fn drop_history(home: &Path) {
    let server = Observed::start(home, "--data data --feed-history-mb 0");
    server.open(None).put("other", "key", "value").unwrap();
    wait_until("the history is gone", || server.json("/status", None)["sequencer"]["feeds"][0]["history_bytes"] == 0);
    // Until the log has the new mode, a command on the stopped database counts on a history.
    let listing = || server.run(&format!("feed ls -o json --addr {}", server.address)).prints(0, "");
    wait_until("the history is turned off", || listing().contains(r#""mode":"off""#));
}

/// Makes a commit that the tail keeps only for consumers.
fn commit_and_release(home: &Path) {
    let db = Db::open(home.join("data")).unwrap();
    let table = db.table("other");
    db.run(|tx| tx.put(&table, b"key", b"newer")).unwrap();
    db.catch_up().unwrap();
}

#[test]
fn server_repairs_a_block_from_its_history() {
    let home = tempfile::tempdir().unwrap();
    create_damaged(home.path(), || ());
    let server = Observed::start(home.path(), "--data data");
    let tables = server.open(None);
    assert_eq!(tables.get("t", key_of(250)).unwrap(), Some(value_of(250).into_bytes()));
    wait_until("the repair has ended", || !server.lines_with("repaired the damaged rows").is_empty());
    wait_until("the damage is an alarm", || server.has_alarm("store_damaged"));
    drop(server);
    assert_eq!(run(home.path(), "export --data data").out().lines().count(), ROWS);
    run(home.path(), "verify --data data").prints(0, "");
}

#[test]
fn block_without_a_source_is_named_and_costs_only_its_rows() {
    let home = tempfile::tempdir().unwrap();
    create_damaged(home.path(), || drop_history(home.path()));
    let server = Observed::start(home.path(), "--data data --feed-history-mb 0");
    let tables = server.open(None);
    let error = tables.get("t", key_of(250)).unwrap_err().to_string();
    assert!(error.contains("has cost rows from key \"24") && error.contains("tables rebuild"), "{error}");
    let mut lost = 0;
    for row in 0..ROWS {
        match tables.get("t", key_of(row)) {
            Ok(value) => assert_eq!(value, Some(value_of(row).into_bytes())),
            Err(_) => lost += 1,
        }
    }
    assert!((1..=10).contains(&lost), "a block has 10 rows, and {lost} are lost");
    tables.put("t", key_of(250), "again").unwrap();
    wait_until("the range is in the metrics", || server.metrics()["seriatim_tables_damaged_ranges"] == 1.0);
    run(home.path(), &format!("verify --addr {}", server.address)).prints(3, "has cost rows from key");
    for reader in ["export", "backup --to backup"] {
        run(home.path(), &format!("{reader} --addr {}", server.address)).fails(1, "has cost rows from key");
    }
    run(home.path(), &format!("rebuild --addr {}", server.address)).prints(3, "--accept-loss");
    drop(server);

    run(home.path(), "verify --data data").prints(3, "has cost rows from key");
    run(home.path(), "rebuild --data data").prints(3, "--accept-loss");
    run(home.path(), "rebuild --data data --accept-loss").prints(0, "consumers of the feed are told");
    assert_eq!(run(home.path(), "export --data data --table t").out().lines().count(), ROWS - lost + 1);
}

#[test]
fn command_repairs_a_block_from_a_backup() {
    let home = tempfile::tempdir().unwrap();
    create_damaged(home.path(), || {
        drop_history(home.path());
        run(home.path(), "backup --data data --to backup").prints(0, "");
    });
    run(home.path(), "export --data data").fails(1, "tables rebuild");
    run(home.path(), "rebuild --data data --backup backup").prints(0, "no commit was lost");
    assert_eq!(run(home.path(), "export --data data --table t").out().lines().count(), ROWS);
}

#[test]
fn command_repairs_a_block_while_the_server_runs() {
    let home = tempfile::tempdir().unwrap();
    create_damaged(home.path(), || {
        drop_history(home.path());
        run(home.path(), "backup --data data --to backup").prints(0, "");
    });
    let server = Observed::start(home.path(), "--data data");
    let tables = server.open(None);
    tables.get("t", key_of(250)).unwrap_err();
    run(home.path(), &format!("rebuild --addr {} --backup backup", server.address)).prints(0, "no commit was lost");
    for row in 0..ROWS {
        assert_eq!(tables.get("t", key_of(row)).unwrap(), Some(value_of(row).into_bytes()));
    }
}

#[test]
fn server_names_a_lost_range_that_stops_its_first_backup() {
    let home = tempfile::tempdir().unwrap();
    create_damaged(home.path(), || drop_history(home.path()));
    let server = Observed::start(home.path(), "--data data --feed-history-mb 0 --backup-to backup");
    server.open(None).get("t", key_of(250)).unwrap_err();
    wait_until("the log names the way out", || !server.lines_with("with --backup or --accept-loss").is_empty());
    run(home.path(), &format!("rebuild --addr {} --accept-loss", server.address)).prints(0, "");
}

#[test]
fn first_backup_that_meets_damage_leaves_no_holder() {
    let home = tempfile::tempdir().unwrap();
    create_damaged(home.path(), || ());
    run(home.path(), "backup --data data --to backup").fails(1, "tables rebuild");
    let holders = Db::open(home.path().join("data")).unwrap().feed_report().unwrap().feed.holders;
    assert!(!holders.iter().any(|holder| holder.name.as_str().starts_with(HOLDER_PREFIX)), "{holders:?}");
}

#[test]
fn backup_that_grows_during_a_repair_is_not_called_incomplete() {
    let home = tempfile::tempdir().unwrap();
    let location = Location::Directory(home.path().join("backup"));
    let mut outdated = None;
    create_damaged(home.path(), || {
        drop_history(home.path());
        for _ in 0..2 {
            commit_and_release(home.path());
            run(home.path(), "backup --data data --to backup --keep 1d").prints(0, "");
            outdated.get_or_insert_with(|| open_backup(&location).unwrap());
        }
    });
    let db = Db::open(home.path().join("data")).unwrap();
    rebuild::verify_files(&db).unwrap();
    let repair_from = |mut source| {
        let request = Request { backup: Some(&mut source), ..Request::default() };
        let rebuilt = rebuild::run(&db, request, &mut |_| ControlFlow::Continue(())).unwrap();
        refuse_if_outrun(&location, &source, &rebuilt).map(|()| rebuilt.outcome).map_err(|error| error.to_string())
    };
    assert!(repair_from(outdated.unwrap()).unwrap_err().contains("pause the writes"));
    assert_eq!(repair_from(open_backup(&location).unwrap()), Ok(Outcome::Done));
}

#[test]
fn command_accepts_a_loss_beside_a_backup_with_a_gap() {
    let home = tempfile::tempdir().unwrap();
    create_damaged(home.path(), || {
        drop_history(home.path());
        run(home.path(), "backup --data data --to backup").prints(0, "");
        let server = Observed::start(home.path(), "--data data --feed-history-mb 0");
        let listing = server.run(&format!("feed ls --addr {}", server.address)).prints(0, "");
        let holder = listing.split('"').find(|word| word.starts_with("seriatim-backup/")).unwrap();
        server.run(&format!("feed remove-consumer {holder} --yes --addr {}", server.address)).prints(0, "");
        drop(server);
        commit_and_release(home.path());
    });
    run(home.path(), "rebuild --data data --backup backup").prints(3, "--accept-loss");
    run(home.path(), "rebuild --data data --backup backup --accept-loss").prints(0, "consumers of the feed are told");
    assert_eq!(run(home.path(), "export --data data --table t").out().lines().count(), ROWS);
}
