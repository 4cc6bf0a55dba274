//! `seriatim tables salvage`: the rows of a database whose sequencer is lost.

use serde_json::json;

use super::logged::bank;
use super::moves::last;
use super::*;

/// Restores the backup `salvaged`, and returns the contents.
fn restored(site: &Site) -> BTreeMap<(String, Vec<u8>), Vec<u8>> {
    site.run("restore salvaged --to restored").ok();
    contents(&Db::open(site.path("restored")).unwrap())
}

#[test]
fn stores_of_a_lost_sequencer_become_a_database() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (db, _) = bank(&site, &served);
    (1..=3).for_each(|round| write(&db, round));
    let expected = contents(&db);
    db.catch_up().unwrap();
    drop((db, served));

    let new = Served::start(&STEADY);
    site.run(&format!("status --stores bank.toml --addr {}", new.address)).prints(3, "seriatim tables salvage");
    site.run("salvage --stores bank.toml --to salvaged").prints(3, r#""written":false"#);
    assert!(!site.path("salvaged").exists());
    let report = site.run("salvage --stores bank.toml --to salvaged --accept-loss").ok();
    assert_eq!((&report["whole_to"], &report["missing"]), (&report["reached"], &json!([])));
    assert_eq!(restored(&site), expected);
}

#[test]
fn partial_commits_and_lost_partitions_are_named() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (db, _) = bank(&site, &served);
    write(&db, 1);
    let older = contents(&db);
    db.catch_up().unwrap();
    super::logged::copy_first_store(&site, "2");
    write(&db, 2);
    let newer = contents(&db);
    db.catch_up().unwrap();
    drop((db, served));

    site.list("rome.toml", "redis", &[("empty", 3), ("rome", 1)]);
    let report = site.run("salvage --stores rome.toml --dry-run").ok();
    assert_eq!(report["missing"], json!([0, 2, 4, 6, 8, 10, 12, 14]));
    site.list("all.toml", "redis", &[("bern", 0), ("old", 2), ("rome", 1)]);
    let report = site.run("salvage --stores all.toml --dry-run").ok();
    assert_eq!(report["whole_to"], report["reached"], "the most advanced copy of each partition counts");

    site.list("torn.toml", "redis", &[("bern", 2), ("rome", 1)]);
    let salvage = "salvage --stores torn.toml --to salvaged --accept-loss";
    site.run(salvage).prints(3, r#""written":false"#);
    let report = site.run(&format!("{salvage} --accept-partial-commits")).ok();
    assert!(report["whole_to"].as_u64() < report["reached"].as_u64());
    let found = restored(&site);
    assert!(found != older && found != newer);
    assert!(found.iter().all(|(key, value)| [&older, &newer].iter().any(|state| state.get(key) == Some(value))));
}

#[test]
fn embedded_store_without_its_log_becomes_a_database() {
    let site = Site::start();
    site.run("init --data bank").ok();
    let db = Db::open(site.path("bank")).unwrap();
    (1..=3).for_each(|round| write(&db, round));
    let expected = contents(&db);
    db.catch_up().unwrap();
    drop(db);
    std::fs::remove_dir_all(site.path("bank/log")).unwrap();
    site.run("export --data bank").fails(1, "seriatim tables salvage");
    site.run("salvage --data bank --to salvaged --accept-loss").ok();
    assert_eq!(restored(&site), expected);
}

#[test]
fn database_that_has_half_moved_to_stores_is_salvaged_whole() {
    let site = Site::start();
    site.run("init --data bank --partitions 2").ok();
    let db = Db::open(site.path("bank")).unwrap();
    write(&db, 1);
    let expected = contents(&db);
    drop(db);
    site.list("bank.toml", "redis", &BANK[..1]);
    let mut serve = command("tables serve --data bank --conflict-index-mb 4");
    let served = Served::tables(serve.current_dir(&site.directory));
    last(site.run(&format!("move-to-stores --stores bank.toml --addr {}", served.address)));
    // Going back half of the way leaves a partition in the embedded store, as an unfinished move does.
    last(served.run("tables add-store store -o json"));
    served.stop();
    // Such a directory also outlasts the loss of its other half.
    std::fs::remove_dir_all(site.path("bank/store")).unwrap();
    last(site.run("rebuild --data bank"));
    Db::open(site.path("bank")).unwrap().catch_up().unwrap();

    std::fs::remove_dir_all(site.path("bank/log")).unwrap();
    let report = site.run("salvage --data bank --to salvaged --accept-loss").ok();
    assert_eq!(report["missing"], json!([]));
    assert_ne!(report["kept"][0]["store"], report["kept"][1]["store"]);
    assert_eq!(restored(&site), expected);
}

#[test]
fn journal_of_a_finished_restore_costs_no_later_commit() {
    let site = Site::start();
    site.run("init --data original --partitions 1").ok();
    site.run("backup --data original --to backup --keep 1d").prints(0, "");
    site.run("restore backup --to bank").ok();
    // A kill just before the end of the restore leaves the journal.
    std::fs::write(site.path("bank/restoring"), "").unwrap();
    let db = Db::open(site.path("bank")).unwrap();
    write(&db, 1);
    let expected = contents(&db);
    db.catch_up().unwrap();
    drop(db);
    std::fs::remove_dir_all(site.path("bank/log")).unwrap();
    site.run("restore backup --to bank").fails(1, "is not empty");
    site.run("salvage --data bank --to salvaged --accept-loss").ok();
    assert_eq!(restored(&site), expected);
}
