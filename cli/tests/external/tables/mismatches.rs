//! `seriatim tables status` and `attach`.

use super::*;

fn registered(served: &Served) -> Vec<String> {
    served.connect().pruning().unwrap().stores.iter().map(|(name, _)| name.to_string()).collect()
}

#[test]
fn status_shows_records_and_kinds_and_writes_nothing() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    let status = |stores: List<'_>| {
        site.list("bank.toml", "redis", stores);
        site.run(&format!("status --stores bank.toml --addr {}", served.address))
    };
    assert!(status(BANK).ok()["stores"][0]["record"].is_null());
    assert!(registered(&served).is_empty());
    write(&site.db(BANK, &served), 1);
    let shown = status(BANK).ok();
    let record = &shown["stores"][1]["record"];
    assert_eq!((&record["shard"], &record["sequencer_id"]), (&"rome".into(), &shown["sequencer_id"]));
    assert_eq!(registered(&served), [record["registration"].as_str().unwrap()]);
    assert_eq!(shown["tables"][2], serde_json::json!({ "name": "visits", "kind": "with adds" }));
    status(&[("bern", 1), ("rome", 0)]).prints(3, "list all its shards under their names");
    status(&[("bern", 0)]).prints(3, "list all its shards under their names");
    status(&[("bern", 0), ("rome", 2)]).prints(3, "has no identity record");
}

#[test]
fn empty_stores_are_neither_cleaned_nor_backed_up() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    site.list("bank.toml", "redis", BANK);
    for command in ["clean --once", "backup --to copy"] {
        site.run(&format!("{command} --stores bank.toml --addr {}", served.address)).fails(1, "hold no database");
    }
    assert!(registered(&served).is_empty());
}

#[test]
fn attach_overrides_a_mismatch_only_when_confirmed() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    write(&site.db(BANK, &served), 1);
    let (before, original) = (contents(&site.db(BANK, &served)), registered(&served));
    let run = |line: &str, served: &Served| site.run(&format!("{line} --stores bank.toml --addr {}", served.address));
    site.list("bank.toml", "redis", BANK);
    assert_eq!(run("attach --yes", &served).ok()["changed"], false);

    // The second store is given up.
    site.list("bank.toml", "redis", &BANK[..1]);
    run("attach", &served).fails(1, "Confirm with --yes");
    let would = run("attach --dry-run --remove-replaced", &served).ok()["would"].to_string();
    assert!(["may be visible", "but is listed as", &original[0]].iter().all(|text| would.contains(text)), "{would}");
    run("clean --once", &served).fails(3, "but is listed as");
    let attached = run("attach --yes --remove-replaced", &served).ok();
    assert_eq!(attached["replaced"], serde_json::json!(original));
    assert_eq!(registered(&served), [attached["registration"].as_str().unwrap()]);
    let left = contents(&site.db(&BANK[..1], &served));
    assert!(!left.is_empty() && left.len() < before.len() && left.iter().all(|(key, value)| before[key] == *value));

    let another = Served::start(&QUICK);
    run("status", &another).prints(3, "belongs to sequencer");
    run("attach --yes", &another).ok();
    assert_eq!(contents(&site.db(&BANK[..1], &another)), left);
    run("status", &served).prints(3, "belongs to sequencer");
}

#[test]
fn status_cuts_nothing_off_a_damaged_embedded_store() {
    let site = Site::start();
    let (mark, journal) = (site.path("bank/store/synced"), site.path("bank/store/0.jnl"));
    let db = Db::open(site.path("bank")).unwrap();
    let stale_mark = std::fs::read(&mark).unwrap();
    write(&db, 1);
    drop(db);
    // As after a power cut, only the log knows how much of the journal was synced.
    std::fs::write(&mark, stale_mark).unwrap();
    let mut damaged = std::fs::read(&journal).unwrap();
    damaged[512..1024].fill(0);
    std::fs::write(&journal, &damaged).unwrap();
    site.run("status --data bank").fails(1, "is damaged at byte");
    assert!(std::fs::read(&journal).unwrap() == damaged);
}

#[test]
fn embedded_store_is_attached_to_a_new_log() {
    let site = Site::start();
    let open = || Db::open(site.path("bank"));
    write(&open().unwrap(), 1);
    let before = contents(&open().unwrap());
    std::fs::remove_dir_all(site.path("bank/log")).unwrap();
    site.run("status --data bank").fails(1, "log is missing or empty");
    site.run("attach --data bank --dry-run").prints(0, "attached to a new log");
    assert!(!site.path("bank/log").exists());
    site.run("attach --data bank --yes").ok();
    assert_eq!(contents(&open().unwrap()), before);
}
