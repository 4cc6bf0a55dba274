//! `seriatim tables init` and `verify`, and the commands on a database that has lost a part.

use seriatim_kit::postgres;
use seriatim_kv::FollowOptions;

use super::*;

/// A database in the stores of `bank.toml`, and the flags that name it.
pub fn bank(site: &Site, served: &Served) -> (Db, String) {
    site.list("bank.toml", "redis", BANK);
    let at = format!("--stores bank.toml --addr {}", served.address);
    assert_eq!(site.run(&format!("init {at}")).ok()["changed"], true);
    (site.db(BANK, served), at)
}

/// The distinct states of each store's partitions, or its problem.
fn states(report: &Value) -> Vec<String> {
    let of_store = |store: &Value| {
        let mut states: Vec<_> =
            store["partitions"].as_array().unwrap().iter().map(|it| it["state"].as_str().unwrap()).collect();
        states.dedup();
        store["problem"].as_str().map_or(states.join(", "), |problem| format!("problem: {problem}"))
    };
    report["stores"].as_array().unwrap().iter().map(of_store).collect()
}

/// Copies the store in Redis database 0 into another database.
pub fn copy_first_store(site: &Site, to: &str) {
    let script = "for _, key in ipairs(redis.call('KEYS', '*')) do redis.call('COPY', key, key, 'DB', ARGV[1]) end";
    site.redis.run(&["EVAL", script, "0", to]).unwrap();
}

#[test]
fn init_is_repeatable_and_keeps_the_database_of_a_program() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (db, at) = bank(&site, &served);
    write(&db, 1);
    let again = site.run(&format!("init {at} --partitions 4"));
    again.fails(0, "--partitions 4 has no effect");
    let again = again.ok();
    assert_eq!((&again["changed"], &again["partitions"]), (&false.into(), &16.into()));
    assert_eq!(served.json(&["feed", "ls"]).1["feeds"][0]["feed"], again["feed"]);
    assert_eq!(contents(&db).len(), 8 + 2 + 12);

    let shop = site.db(&[("oslo", 2)], &served);
    write(&shop, 1);
    site.list("shop.toml", "redis", &[("oslo", 2)]);
    let at = format!("--stores shop.toml --addr {}", served.address);
    assert_eq!(site.run(&format!("init {at}")).ok()["changed"], false);
    site.run(&format!("verify {at}")).ok();
    assert_eq!(contents(&shop), contents(&db));
    assert_eq!(served.json(&["feed", "ls"]).1["feeds"].as_array().unwrap().len(), 2);
}

#[test]
fn embedded_database_is_created_verified_and_cleaned() {
    let directory = tempfile::tempdir().unwrap();
    let run = |line: &str| Ended::after(command(&format!("{line} -o json")).current_dir(&directory));
    assert_eq!(run("tables init --data bank --partitions 3").ok()["partitions"], 3);
    run("tables init --data .").fails(1, "not empty");
    run("tables init --data new/missing/../..").fails(1, "not empty");
    run("tables init --data new --partitions 2000").fails(2, "--partitions");
    assert!(!directory.path().join("new").exists());
    let start = run("feed follow --data bank --holder audit --once").prints(0, "progress");
    write(&Db::open(directory.path().join("bank")).unwrap(), 1);
    assert_eq!(run("tables init --data bank").ok()["changed"], false);
    for command in ["status", "verify"] {
        assert_eq!(run(&format!("tables {command} --data bank")).ok()["ok"], true);
    }
    run("tables clean --data bank --once").prints(0, r#""done":true"#);
    let lines = run("feed follow --data bank --holder audit --once").prints(0, r#""table":"visits""#);
    assert_eq!(lines.lines().next(), start.lines().next());
}

#[test]
fn embedded_consumer_is_listed_acknowledged_and_removed() {
    let directory = tempfile::tempdir().unwrap();
    let run = |line: &str| Ended::after(command(&format!("{line} --data bank -o json")).current_dir(&directory));
    let feed = || run("feed ls").ok()["feeds"][0].clone();
    run("feed ls").fails(1, "no embedded database");
    run("tables init").ok();
    run("feed follow --holder store --once").fails(1, "is the name of a store");
    run("feed follow --holder= --once").fails(2, "a holder's name");
    run("feed follow --holder audit --once").prints(0, "progress");
    write(&Db::open(directory.path().join("bank")).unwrap(), 1);
    let before = feed();
    assert_ne!(before["holders"][0]["released"], before["end"]);
    let end = before["end"].as_str().unwrap();
    let mark_of_another_run = !u32::from_str_radix(&end[..8], 16).unwrap();
    run(&format!("feed ack audit {mark_of_another_run:08x}{}", &end[8..])).fails(1, "not in the history");
    run(&format!("feed ack audit {}", before["end"].as_str().unwrap())).ok();
    assert_eq!(feed()["holders"][0]["released"], before["end"]);
    run("feed remove-consumer audit --yes").ok();
    assert_eq!(feed()["holders"][0]["name"], "store");
}

#[test]
fn missing_log_is_named_and_not_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let run = |line: &str| Ended::after(command(&format!("tables {line} --data bank")).current_dir(&directory));
    let [bank, log, saved] = ["bank", "bank/log", "saved"].map(|name| directory.path().join(name));
    run("init").prints(0, "created");
    write(&Db::open(&bank).unwrap(), 1);
    let before = contents(&Db::open(&bank).unwrap());
    std::fs::rename(&log, &saved).unwrap();
    for line in ["verify", "status", "init", "clean --once"] {
        let ended = run(line);
        assert!(!log.exists(), "{line}");
        ended.fails(1, "log is missing or empty");
    }
    std::fs::rename(&saved, &log).unwrap();
    run("verify").prints(0, "no rows were read");
    assert_eq!(contents(&Db::open(&bank).unwrap()), before);
}

#[test]
fn long_key_stops_a_restore_only_while_it_has_a_value() {
    let server = start_postgres("fsync=on");
    let home = tempfile::tempdir().unwrap();
    let address = postgres::address(&server, postgres::USER);
    std::fs::write(home.path().join("bank.toml"), format!("rome = {address:?}\n")).unwrap();
    let run = |line: &str| Ended::after(command(&format!("tables {line}")).current_dir(&home));
    let change = |write: &dyn Fn(&Db)| {
        write(&Db::open(home.path().join("shop")).unwrap());
        run("backup --data shop --to backup").prints(0, "");
    };
    let (dropped, kept, counts) = (Table::new("dropped"), Table::new("kept"), Table::new("counts").with_adds());
    let long_key = [b'k'; 5_000];
    run("init --data shop").prints(0, "");
    change(&|db| db.run(|tx| tx.put(&dropped, &long_key, b"").and(tx.put(&kept, b"short", b"v"))).unwrap());
    change(&|db| db.run(|tx| tx.put(&kept, &long_key, b"").and(tx.add(&counts, &long_key, 1))).unwrap());
    change(&|db| assert!(db.drop_table("dropped").unwrap()));
    change(&|db| db.run(|tx| tx.delete(&counts, &long_key)).unwrap());
    run("restore backup --stores bank.toml --to data").fails(1, "of table \"kept\" is too long for these stores");

    change(&|db| db.run(|tx| tx.delete(&kept, &long_key)).unwrap());
    run("restore backup --stores bank.toml --to data").prints(0, "restored");
    let served = Served::tables(command("tables serve --stores bank.toml --data data").current_dir(&home));
    assert_eq!(served.run("tables scan kept").out(), "short\tv\n");
}

#[test]
fn wiped_postgres_table_is_named_and_restored() {
    let server = start_postgres("fsync=on");
    let directory = tempfile::tempdir().unwrap();
    let sql = |statement| postgres::query(&server, statement);
    let address = postgres::address(&server, postgres::USER);
    std::fs::write(directory.path().join("bank.toml"), format!("rome = {address:?}\n")).unwrap();
    let run = |line: &str| Ended::after(command(&format!("tables {line} --stores bank.toml")).current_dir(&directory));
    let open = |served: &Served| {
        let store = AnyStore::connect(&address, Durability::Sync).unwrap();
        Db::sharded([(StoreName::new("rome").unwrap(), store)], served.connect())
    };
    let served = Served::start(&STEADY);
    let ask = |line: &str| run(&format!("{line} --addr {}", served.address));
    let has_table = || sql("SELECT to_regclass('seriatim_versions') IS NOT NULL").unwrap() == "t";
    ask("verify").fails(1, "hold no database");
    ask("status").prints(0, "no identity record");
    ask("clean --once").fails(1, "hold no database");
    assert!(!has_table());

    ask("init").prints(0, "created");
    write(&open(&served), 1);
    let before = contents(&open(&served));
    ask("backup --to backup").prints(0, "");
    for wipe in ["DROP TABLE seriatim_versions", "TRUNCATE seriatim_versions"] {
        sql(wipe).unwrap();
        for line in ["verify", "status"] {
            ask(line).prints(3, "was wiped");
        }
        ask("init").fails(3, "was wiped");
        run("restore backup --to data --dry-run").prints(0, "would restore");
        assert_eq!(has_table(), wipe.starts_with("TRUNCATE"));
        run("restore backup --to data").prints(0, "restored");
        let restored = tempfile::tempdir().unwrap();
        std::fs::rename(directory.path().join("data"), restored.path().join("data")).unwrap();
        assert_eq!(contents(&open(&Served::start_in(restored, &STEADY))), before);
    }
}

#[test]
fn replica_that_does_not_confirm_is_shown_with_the_remedy() {
    let site = Site::start();
    let served = Served::start(&[&STEADY[..], &["--feed-strict-replicas"]].concat());
    let (db, at) = bank(&site, &served);
    served.run("feed set-replicas rome 1 --yes").prints(0, "");
    write(&db, 1);
    let (refusal, remedy) = (db.catch_up().unwrap_err().to_string(), r#"`seriatim feed set-replicas "rome" 0`"#);
    drop(db);
    let list = served.run("feed ls").prints(0, r#"store "rome" (1 replica, 1 NOT CONFIRMING)"#);
    assert!(list.contains(remedy) && list.contains("of at most 256 MiB"), "{list}");
    assert!(refusal.contains("set-replicas"), "{refusal}");
    let report = site.run(&format!("verify {at}")).ok();
    assert!(report["warning"].as_str().unwrap().contains(remedy), "{report}");
    assert_eq!([0, 1].map(|store| report["feed"]["holders"][store]["absent_replicas"].as_u64()), [Some(0), Some(1)]);
    served.run("feed set-replicas rome 0 --yes").prints(0, "");
    assert!(site.run(&format!("verify {at}")).ok()["warning"].is_null());
}

#[test]
fn verify_names_the_store_that_needs_an_operator() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (db, at) = bank(&site, &served);
    write(&db, 1);
    db.catch_up().unwrap();
    drop(db);
    let verify = |at: &str, code| {
        let ended = site.run(&format!("verify {at}"));
        ended.prints(code, "{");
        states(&ended.json())
    };
    assert_eq!(verify(&at, 0), ["current", "current"]);

    let lost = format!("bern = {:?}\nrome = {:?}\n", site.address("redis", 0), site.address("absent", 1));
    std::fs::write(site.path("lost.toml"), lost).unwrap();
    let found = verify(&at.replace("bank", "lost"), 3);
    assert!(found[0] == "current" && found[1].starts_with("problem: store rome"), "{found:?}");

    // The stores change places, so that both are whole and neither is right.
    site.redis.run(&["SWAPDB", "0", "1"]).unwrap();
    site.run(&format!("verify {at}")).prints(3, r#""ok":false"#);
    site.redis.run(&["SWAPDB", "0", "1"]).unwrap();

    let other = Served::start(&STEADY);
    site.run(&format!("verify --stores bank.toml --addr {}", other.address)).prints(3, r#""ok":false"#);

    site.redis.run(&["FLUSHDB"]).unwrap();
    let found = verify(&at, 3);
    assert!(found[0].starts_with("problem") && found[1] == "current", "{found:?}");
}

#[test]
fn verify_tells_an_older_store_from_an_older_sequencer() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (db, _) = bank(&site, &served);
    copy_first_store(&site, "4");
    let (older, directory) = (tempfile::tempdir().unwrap(), served.kill());
    assert!(
        Command::new("cp").arg("-r").arg(directory.path().join("data")).arg(older.path()).status().unwrap().success()
    );
    drop(db);
    let served = Served::start_in(directory, &STEADY);
    let db = site.db(BANK, &served);
    write(&db, 1);
    db.catch_up().unwrap();
    let verify = |served: &Served| site.run(&format!("verify --stores bank.toml --addr {}", served.address));
    let ahead = verify(&Served::start_in(older, &STEADY));
    ahead.prints(3, "the sequencer is an older copy");
    assert_eq!(states(&ahead.json()), ["ahead", "ahead"]);
    drop(db);
    site.redis.run(&["SWAPDB", "0", "4"]).unwrap();
    assert_eq!(states(&verify(&served).ok()), ["behind", "current"], "the history has what the store lacks");
    let late = verify(&Served::start_in(served.kill(), &WITHOUT_HISTORY));
    late.prints(3, "promote a newer replica");
    assert_eq!(states(&late.json()), ["before the tail", "current"]);
}

#[test]
fn verify_finds_partitions_that_are_behind_missing_or_foreign() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (db, at) = bank(&site, &served);
    let verify = |code, advice| {
        let ended = site.run(&format!("verify {at}"));
        ended.prints(code, advice);
        ended.json()
    };
    // The consumer keeps the tail, so the copy can catch up.
    db.follow(FollowOptions { holder: StoreName::new("audit").ok(), ..FollowOptions::default() }).unwrap();
    copy_first_store(&site, "4");
    write(&db, 1);
    db.catch_up().unwrap();
    let before = contents(&db);
    drop(db);
    site.redis.run(&["SWAPDB", "0", "4"]).unwrap();
    assert_eq!(states(&verify(0, "reads are right")), ["behind", "current"]);
    site.run(&format!("clean {at} --once")).prints(0, r#""done":true"#);
    let report = verify(0, r#""ok":true"#);
    assert_eq!(states(&report), ["current", "current"]);
    assert_eq!(contents(&site.db(BANK, &served)), before);

    let first = &report["stores"][0]["partitions"][0]["partition"];
    let key = |name| format!("seriatim:{{{first}}}:{name}");
    site.redis.run(&["DEL", &key("newest.0")]).unwrap();
    assert_eq!(states(&verify(3, "its rows are gone")), ["missing, current", "current"]);

    // Another database has a partition of the same number, on a timeline of its own.
    site.list("shop.toml", "redis", &[("bern", 2), ("rome", 3)]);
    site.run(&format!("init {}", at.replace("bank", "shop"))).ok();
    let copy = "redis.call('SELECT', 2) redis.call('COPY', ARGV[1], ARGV[1], 'DB', 0, 'REPLACE')";
    for name in ["head", "newest.0", "index.0", "older.0"] {
        site.redis.run(&["EVAL", copy, "0", &key(name)]).unwrap();
    }
    assert_eq!(states(&verify(3, "of another database")), ["on another timeline, current", "current"]);
}

#[test]
fn verify_warns_of_a_filling_tail_and_clean_releases_it() {
    let site = Site::start();
    let served = Served::start(&["--conflict-index-mb", "4", "--feed-tail-mb", "2", "--feed-strict-replicas"]);
    let (db, at) = bank(&site, &served);
    // The store has no replica, so it can release nothing.
    served.run("feed set-replicas bern 1 --yes").prints(0, "has 1 replica\n");
    db.run(|tx| tx.put(&Table::new("files"), b"large", &vec![7; 1_200_000])).unwrap();
    drop(db);
    let warning = || site.run(&format!("verify {at}")).ok()["warning"].as_str().map(str::to_owned);
    assert!(warning().unwrap().starts_with(r#"store "bern" holds 57 %"#));
    served.run("feed set-replicas bern 0 --yes").prints(0, "0 replicas");
    site.run(&format!("clean {at} --once")).prints(0, r#""done":true"#);
    assert_eq!((warning(), &served.json(&["feed", "ls"]).1["feeds"][0]["bytes"]), (None, &0.into()));
}

#[test]
fn status_names_feed_and_tables_and_clean_keeps_the_rows() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (db, at) = bank(&site, &served);
    (1..4).for_each(|round| write(&db, round));
    let (before, status) = (contents(&db), site.run(&format!("status {at}")).ok());
    assert_eq!(status["feed"], served.json(&["feed", "ls"]).1["feeds"][0]["feed"]);
    assert_eq!(
        status["tables"],
        serde_json::json!(
            db.tables()
                .unwrap()
                .iter()
                .map(|it| serde_json::json!({ "name": it.name(), "kind": it.kind() }))
                .collect::<Vec<_>>()
        )
    );
    site.run(&format!("clean {at} --once")).prints(0, r#""done":true"#);
    assert_eq!(contents(&db), before);
}

#[test]
fn commands_that_change_no_rows_begin_no_history() {
    let home = tempfile::tempdir().unwrap();
    let served = Served::tables(command("tables serve --data bank --feed-history-mb 0").current_dir(&home));
    served.run("tables put t k v").prints(0, "committed");
    served.stop();
    // Without the stored settings, a command that writes would begin a history with the defaults.
    let history = home.path().join("bank/log/history");
    std::fs::remove_dir_all(&history).unwrap();

    let run = |line: &str| Ended::after(command(&format!("{line} --data bank")).current_dir(&home));
    for line in [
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
