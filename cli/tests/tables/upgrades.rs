//! `seriatim tables upgrade`. `kv`'s tests stop it after each call, and `verify/compat` upgrades the data of a release.

use seriatim_kv::{RedisStore, Store};

use super::moves::last;
use super::*;

#[test]
fn upgrade_needs_confirmation_and_finishes_a_fenced_store() {
    let Some(site) = Site::start() else { return };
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
    assert!(run("upgrade --dry-run").ok()["stores"][0]["versions"].as_u64() > Some(0));
    assert_eq!(layouts(), [1, 1]);

    let rome = RedisStore::connect(&site.address("redis", 1), Durability::Sync).unwrap();
    rome.partitions().unwrap().upgradable().unwrap().fence(&[0, 1, 2, 3]).unwrap();
    run("status").prints(3, r#""upgrading":true"#);
    run("remove-store bern").fails(1, "it is being upgraded");
    assert_eq!(last(run("upgrade --yes"))["upgraded"], serde_json::json!(["bern", "rome"]));
    assert_eq!(layouts(), [2, 2]);
    assert_eq!(contents(&site.db(BANK, &served)), expected);
    assert_eq!(last(run("upgrade --yes"))["changed"], false);

    write(&db, 3);
    db.catch_up().unwrap();
    assert_eq!(contents(&site.db(BANK, &served)), contents(&db));
}
