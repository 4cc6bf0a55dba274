//! `seriatim tables upgrade`. `kv`'s tests stop it after each call, and `verify/compat` upgrades the data of a release.

use seriatim_kit::wait_until;
use seriatim_kv::{FjallStore, RedisStore, Store};

use super::moves::last;
use super::*;

#[test]
fn upgrade_needs_confirmation_and_finishes_a_fenced_store() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    site.list("bank.toml", "redis", BANK);
    let run = |line: &str| site.run(&format!("{line} --stores bank.toml --addr {}", served.address));
    let layouts = || [0, 1].map(|at: usize| run("status").json()["stores"][at]["layout"].as_u64().unwrap());
    run("upgrade --yes").fails(1, "the database is not logged");
    run("init --layout 1 --partitions 4").ok();
    let db = site.db(BANK, &served);
    (1..=2).for_each(|round| write(&db, round));
    db.catch_up().unwrap();
    let expected = contents(&db);

    run("upgrade").fails(1, "Confirm with --yes");
    let plan = run("upgrade --dry-run").ok();
    assert!(plan["stores"][0]["versions"].as_u64() > Some(0));
    assert!(plan["warnings"][0].as_str().unwrap().contains("earlier releases stop working"), "{plan}");
    assert_eq!(layouts(), [1, 1]);

    let rome = RedisStore::connect(&site.address("redis", 1), Durability::Sync).unwrap();
    rome.partitions().unwrap().upgradable().unwrap().fence(&[0, 1, 2, 3]).unwrap();
    run("status").prints(3, r#""upgrading":true"#);
    run("remove-store bern").fails(1, "it is being upgraded");
    let bern = RedisStore::connect(&site.address("redis", 0), Durability::Sync).unwrap();
    bern.partitions().unwrap().upgradable().unwrap().fence(&[0, 1, 2, 3]).unwrap();
    let serve = format!("tables serve --stores bank.toml --addr {}", served.address);
    let tables = Served::tables(command(&serve).current_dir(&site.directory));
    let readiness = || tables.http("GET /readyz", &[]).1;
    wait_until("it is not ready", || readiness().contains("it is being upgraded"));
    assert_eq!(last(run("upgrade --yes"))["upgraded"], serde_json::json!(["bern", "rome"]));
    assert_eq!(layouts(), [2, 2]);
    wait_until("it is ready", || readiness() == "ok\n");
    assert_eq!(contents(&site.db(BANK, &served)), expected);
    assert_eq!(last(run("upgrade --yes"))["changed"], false);
    assert_eq!(run("upgrade --dry-run").ok()["warnings"], serde_json::json!([]));

    write(&db, 3);
    db.catch_up().unwrap();
    assert_eq!(contents(&site.db(BANK, &served)), contents(&db));
}

#[test]
fn half_upgraded_directory_is_not_served() {
    let home = tempfile::tempdir().unwrap();
    let in_home = |line: &str| {
        let mut command = command(&format!("tables {line} --data bank"));
        command.current_dir(&home);
        command
    };
    let run = |line: &str| Ended::after(&mut in_home(line));
    run("init --layout 1 --partitions 2").prints(0, "created");
    let store = FjallStore::open(home.path().join("bank/store"), Durability::Sync).unwrap();
    store.partitions().unwrap().upgradable().unwrap().fence(&[0, 1]).unwrap();
    drop(store);

    run("serve --listen 127.0.0.1:0 --admin off").fails(1, "`seriatim tables upgrade --data bank --yes`");
    run("upgrade --dry-run").prints(0, "earlier releases stop working");
    run("upgrade --yes").prints(0, "to layout 2");
    Served::tables(&mut in_home("serve")).run("tables put t k v").prints(0, "committed");
}

/// Release `d59a2388` refuses a log in which a history has begun.
#[test]
fn commands_that_change_no_rows_begin_no_history() {
    let home = tempfile::tempdir().unwrap();
    let served = Served::tables(command("tables serve --data bank --feed-history-mb 0").current_dir(&home));
    served.run("tables put t k v").prints(0, "committed");
    served.stop();
    // Without the stored settings, the directory is like one of a release that has no history.
    let history = home.path().join("bank/log/history");
    std::fs::remove_dir_all(&history).unwrap();

    let run = |line: &str| Ended::after(command(&format!("{line} --data bank")).current_dir(&home));
    for line in [
        "tables upgrade --dry-run",
        "tables status",
        "tables verify",
        "tables export --to rows.jsonl",
        "tables import rows.jsonl --dry-run",
        "feed follow --once",
    ] {
        run(line).prints(0, "");
        assert!(!history.exists(), "{line}");
    }
    run("feed ls").prints(0, "history: none");
}
