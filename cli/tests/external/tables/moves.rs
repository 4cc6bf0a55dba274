//! `seriatim tables add-store` and `remove-store`.

use std::sync::atomic::{AtomicU32, Ordering};

use seriatim_kit::wait_until;

use super::logged::bank;
use super::*;

const ALL: List<'_> = &[("bern", 0), ("oslo", 2), ("rome", 1)];

fn shares(site: &Site, at: &str) -> Vec<usize> {
    let report = site.run(&format!("verify {at}")).ok();
    report["stores"].as_array().unwrap().iter().map(|store| store["partitions"].as_array().unwrap().len()).collect()
}

/// The last object of a command that has succeeded.
pub fn last(ended: Ended) -> Value {
    serde_json::from_str(ended.prints(0, r#""done":true"#).lines().last().unwrap()).unwrap()
}

#[test]
fn store_is_added_and_removed_while_a_program_follows() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (lacking, at) = bank(&site, &served);
    let db = Db::from_stores_file(site.path("bank.toml"), Durability::Sync, served.connect()).unwrap();
    write(&db, 1);
    // A cached scan would need no store.
    lacking.set_cache_bytes(0);
    let before = contents(&lacking);
    site.run(&format!("add-store oslo {at}")).fails(1, "add it to the stores file");
    site.run(&format!("remove-store oslo {at}")).fails(1, "is not a part of the database");
    site.list("bank.toml", "redis", ALL);
    assert_eq!(site.run(&format!("add-store oslo {at} --dry-run")).ok()["moves"].as_array().unwrap().len(), 5);
    let text = command(&format!("tables add-store oslo {at} --dry-run")).current_dir(&site.directory).spawn();
    Ended::of(text.unwrap()).prints(0, "FIRST let every program reach store");
    assert_eq!(site.run(&format!("init {at}")).ok()["changed"], false);
    assert_eq!((shares(&site, &at), site.is_empty(2)), (vec![8, 8], true));

    let both = [(); 2].map(|()| site.spawn(&format!("add-store oslo {at}")));
    assert!(both.map(Ended::of).map(last).iter().any(|report| report["keys_compared"].as_u64() > Some(0)));
    assert_eq!((shares(&site, &at), contents(&db)), (vec![5, 5, 6], before));
    let error = lacking.run(|tx| tx.scan(&tables()[0], ..)?.collect::<Result<Vec<_>, _>>()).unwrap_err();
    assert!(error.to_string().contains(r#"store "oslo", which is not listed"#), "{error}");

    assert_eq!(last(site.run(&format!("remove-store bern {at}")))["moved"], 5);
    assert_eq!(last(site.run(&format!("remove-store bern {at}")))["moved"], 0);
    let status = site.run(&format!("status {at}")).ok();
    assert_eq!([0, 1].map(|at| status["stores"][at]["member"].as_bool()), [Some(false), Some(true)]);
    write(&db, 2);
    site.list("bank.toml", "redis", &ALL[1..]);
    site.run(&format!("backup {at} --to copy")).ok();
    site.list("bank.toml", "redis", &[("oslo", 3), ("rome", 4)]);
    site.run("restore copy --stores bank.toml --to restored").ok();
    let restored = super::backups::serve_restored(&site);
    assert_eq!(contents(&site.db(&[("oslo", 3), ("rome", 4)], &restored)), contents(&db));
}

#[test]
fn dry_run_of_a_move_finds_a_lost_partition() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (_, at) = bank(&site, &served);
    site.list("bank.toml", "redis", ALL);
    site.redis.run(&["EVAL", "redis.call('DEL', redis.call('KEYS', '*:index.0')[1])", "0"]).unwrap();
    site.run(&format!("add-store oslo {at} --dry-run")).fails(3, "partition");
}

#[test]
fn killed_move_leaves_the_database_whole_and_goes_on() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (_, at) = bank(&site, &served);
    let (db, model) = (site.db(ALL, &served), Db::in_memory().unwrap());
    site.list("bank.toml", "redis", ALL);
    site.list("proxied.toml", "proxy", ALL);
    // The requests that the command may still send before it hangs.
    let left = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&left);
    site.proxy(move || {
        if counted.fetch_sub(1, Ordering::SeqCst) == 1 {
            wait_until("the kill", || counted.load(Ordering::SeqCst) > 0);
        }
    });
    for (round, requests) in [(1, 70), (2, 95), (3, 120)] {
        [&db, &model].into_iter().for_each(|db| write(db, round));
        left.store(requests, Ordering::SeqCst);
        let mut mover = site.spawn(&format!("add-store oslo --stores proxied.toml --addr {}", served.address));
        wait_until("the last request", || left.load(Ordering::SeqCst) == 0);
        mover.kill().and_then(|()| mover.wait()).unwrap();
        left.store(u32::MAX, Ordering::SeqCst);
        assert_eq!(contents(&db), contents(&model));
    }
    assert_eq!(site.run(&format!("verify {at}")).ok()["unfinished"], r#"add-store "oslo""#);
    last(site.run(&format!("add-store oslo {at}")));
    assert_eq!((shares(&site, &at), contents(&db)), (vec![5, 5, 6], contents(&model)));
    assert_eq!(served.json(&["feed", "ls"]).1["feeds"][0]["holders"].as_array().unwrap().len(), 3);
}
