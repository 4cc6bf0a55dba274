//! `tables create`, `empty` and `drop`, and what the other commands make of such tables.

use serde_json::json;
use seriatim_client::tables::{Committed, ConsumeOptions, FeedFilter, Tables, Tx};
use seriatim_client::{ClientOptions, Error};
use seriatim_kit::postgres;

use super::logged::bank;
use super::*;

/// The name and the kind of each table.
fn listed(db: &Db) -> Vec<String> {
    db.tables().unwrap().iter().map(|table| format!("{} {}", table.name(), table.kind())).collect()
}

#[test]
fn commands_change_the_tables_of_a_running_server() {
    let home = tempfile::tempdir().unwrap();
    let served = Served::tables(command("tables serve --data shop --conflict-index-mb 4").current_dir(&home));
    let changes = |line: &str| served.run(&format!("tables {line} -o json")).ok()["changed"] == true;
    let start = served.run("feed follow --once").out().lines().next().map(str::to_owned).unwrap();
    let start: Value = serde_json::from_str(&start).unwrap();

    assert!(changes("create visits --kind counters") && !changes("create visits --kind counters"));
    served.run("tables create visits").fails(1, "drop it first");
    served.run("tables create codes --kind ttl=0s").fails(1, "at least 1 ms");
    served.run("tables create seriatim.mine").fails(1, "is reserved");
    assert!(changes("put visits home 5"));
    served.run("tables empty visits").fails(1, "Confirm with --yes");
    served.run("tables drop visits --dry-run").prints(0, "would be dropped");
    served.run("tables drop typo --dry-run").prints(0, "there is no table");
    served.run("tables get visits home").prints(0, "5");

    assert!(changes("empty visits --yes") && changes("put visits shop 6"));
    assert_eq!(served.run("tables scan visits").out(), "shop\t6\n");
    assert!(changes("drop visits --yes") && !changes("drop visits --yes"));
    assert_eq!(served.run("tables ls -o json").ok()["tables"], json!([]));
    assert!(changes("put visits home text"));
    assert_eq!(served.run("tables scan visits").out(), "home\ttext\n");

    let printed = served.run(&format!("feed follow --once --from {}", start["position"].as_str().unwrap()));
    let lines = printed.out().lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let changes = Vec::from_iter(lines.filter_map(|line| line["changes"].get(0).cloned()));
    assert_eq!(Vec::from_iter(changes.iter().map(|change| &change["op"])), ["put", "empty", "put", "drop", "put"]);
    assert_eq!(changes[3], json!({ "table": "visits", "op": "drop" }));
}

#[test]
fn backup_has_the_moments_before_and_after_a_drop() {
    let site = Site::start();
    let open = |name: &str| Db::open(site.path(name)).unwrap();
    site.run("init --data shop").ok();
    let db = open("shop");
    write(&db, 1);
    // The backup's copy has a table whose old rows are still in the store.
    db.empty_table("visits").unwrap();
    write(&db, 2);
    drop(db);
    site.run("backup --data shop --to backup").ok();
    let db = open("shop");
    write(&db, 3);
    let (moment, before) = (db.follow(Default::default()).unwrap().position(), (contents(&db), listed(&db)));
    drop(db);
    site.run("drop accounts --data shop --yes").ok();
    site.run("empty visits --data shop --yes").ok();
    let db = open("shop");
    db.run(|tx| tx.add(&tables()[2], &[1], 1)).unwrap();
    let after = (contents(&db), listed(&db));
    assert_eq!((after.0.keys().filter(|(table, _)| table != "sessions").count(), after.1.len()), (1, 2));
    drop(db);
    site.run("backup --data shop --to backup").ok();

    site.run(&format!("restore backup --at {moment} --to before")).ok();
    site.run("restore backup --to after").ok();
    site.run("export --data shop --to rows.jsonl").ok();
    site.run("init --data imported").ok();
    site.run("import rows.jsonl --data imported").ok();
    site.run(&format!(
        "put-back --backup backup --at {moment} --table accounts --table visits --overwrite --data shop"
    ))
    .ok();
    for (name, expected) in [("before", &before), ("after", &after), ("imported", &after), ("shop", &before)] {
        let db = open(name);
        assert_eq!((contents(&db), listed(&db)), *expected, "{name}");
    }
}

#[test]
fn consumer_keeps_its_table_and_rebuilds_it_after_a_salvage() {
    let home = tempfile::tempdir().unwrap();
    let in_home = |line: &str| Ended::after(command(line).current_dir(&home));
    let serve = |data: &str| {
        let line = format!("tables serve --data {data} --conflict-index-mb 4");
        Served::tables(command(&line).current_dir(&home))
    };
    let index_all = |served: &Served, value: &str| {
        let tables = Tables::open(served.address.as_str(), ClientOptions::default()).unwrap();
        let options = ConsumeOptions::default().rebuilds(["index"]).until_idle(Duration::ZERO);
        let index = |tx: &Tx, commit: &Committed| -> Result<(), Error> {
            commit.changes.iter().try_for_each(|change| tx.put("index", &change.key, value))
        };
        let name = StoreName::new("indexer").unwrap();
        tables.consume(&name, &FeedFilter::new().table("source"), options, index).unwrap();
    };
    let served = serve("shop");
    served.run("tables put source k v").prints(0, "committed");
    index_all(&served, "first");
    served.stop();
    in_home("tables backup --data shop --to backup").prints(0, "");
    in_home("tables restore backup --to restored").prints(0, "");
    in_home("tables restore backup --to lost").prints(0, "");
    std::fs::remove_dir_all(home.path().join("lost/log")).unwrap();
    in_home("tables salvage --data lost --to remains --accept-loss").prints(0, "");
    in_home("tables restore remains --to salvaged").prints(0, "");
    let rows = home.path().join("rows.csv");
    std::fs::write(&rows, "key,value\nforeign,v\n").unwrap();
    for (data, expected) in [("shop", "k\tfirst\n"), ("restored", "k\tfirst\n"), ("salvaged", "k\trebuilt\n")] {
        let served = serve(data);
        served.run("tables put index foreign v").fails(1, "effects of consumer");
        served
            .run(&format!("tables import {} --table index --dry-run", rows.display()))
            .fails(1, "effects of consumer");
        index_all(&served, "rebuilt");
        assert_eq!(served.run("tables scan index").out(), expected);
        served.run("feed remove-consumer indexer@consumer --yes").prints(0, "seriatim tables remove-consumer");
        served.run("tables remove-consumer indexer").fails(1, "Confirm with --yes");
        served.run("tables remove-consumer typo --yes").prints(0, "there is no consumer");
        served.run("tables remove-consumer indexer@consumer --yes").prints(0, "removed consumer");
        served.run("tables put index foreign v").prints(0, "committed");
        served.run("tables empty index --yes").prints(0, "emptied");
        index_all(&served, "by a new consumer");
        assert_eq!(served.run("tables scan index").out(), "k\tby a new consumer\n");
    }
}

#[test]
fn removing_a_consumer_keeps_a_follower_of_the_same_name() {
    let home = tempfile::tempdir().unwrap();
    let served = Served::tables(command("tables serve --data shop --conflict-index-mb 4").current_dir(&home));
    let tables = Tables::open(served.address.as_str(), ClientOptions::default()).unwrap();
    let name = StoreName::new("mailer").unwrap();
    let options = ConsumeOptions::default().until_idle(Duration::ZERO);
    tables.consume(&name, &FeedFilter::everything(), options, |_: &Tx, _: &Committed| Ok::<(), Error>(())).unwrap();
    served.stop();
    let position = || {
        let db = Db::open(home.path().join("shop")).unwrap();
        db.run(|tx| tx.put(&Table::new("orders"), b"k", b"v")).unwrap();
        db.follow(seriatim_kv::FollowOptions { holder: Some(name.clone()), ..Default::default() }).unwrap().position()
    };
    let before = position();
    Ended::after(command("tables remove-consumer mailer --yes --data shop").current_dir(&home)).prints(0, "removed");
    assert_eq!(position(), before);
}

/// Only one store has the drop. The rows of the other store must not come back, least of all as the new kind.
#[test]
fn salvage_leaves_out_the_rows_of_a_dropped_table() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (db, _) = bank(&site, &served);
    write(&db, 1);
    db.empty_table("sessions").unwrap();
    write(&db, 2);
    db.catch_up().unwrap();
    super::logged::copy_first_store(&site, "2");
    assert!(db.empty_table("visits").unwrap() && db.drop_table("accounts").unwrap());
    let expected = (contents(&db), listed(&db));
    db.catch_up().unwrap();
    drop((db, served));

    site.list("torn.toml", "redis", &[("bern", 2), ("rome", 1)]);
    site.run("salvage --stores torn.toml --to salvaged --accept-loss --accept-partial-commits").ok();
    site.run("restore salvaged --to restored").ok();
    let restored = Db::open(site.path("restored")).unwrap();
    assert_eq!((contents(&restored), listed(&restored)), expected);
}

#[test]
fn salvaged_values_of_an_emptied_table_are_deleted_on_expiry() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (db, _) = bank(&site, &served);
    let codes = db.table("codes");
    db.run(|tx| tx.put(&codes, b"old", b"")).unwrap();
    db.empty_table("codes").unwrap();
    let reminders_of = |db: &Db| {
        let reminders = db
            .snapshot()
            .unwrap()
            .scan(&db.table("seriatim.expiry"), ..)
            .unwrap()
            .map(Result::unwrap)
            .collect::<Vec<_>>();
        reminders.into_iter().filter(|reminder| reminder.value.windows(5).any(|bytes| bytes == b"codes")).count()
    };
    db.run(|tx| tx.put_expiring(&codes, b"key", b"", std::time::Duration::from_secs(3_600))).unwrap();
    db.catch_up().unwrap();
    drop((db, served));

    site.list("all.toml", "redis", &[("bern", 0), ("rome", 1)]);
    site.run("salvage --stores all.toml --to salvaged --accept-loss --accept-partial-commits").ok();
    site.run("restore salvaged --to restored").ok();
    let restored = Db::open(site.path("restored")).unwrap();
    restored.clean(&seriatim_kv::StoreName::new("test").unwrap()).unwrap();
    // One reminder is the salvaged one, which names a generation that the restored table does not have.
    assert_eq!(reminders_of(&restored), 2);
}

#[test]
fn import_refuses_the_tables_of_the_database_itself() {
    let home = tempfile::tempdir().unwrap();
    let run = |line: &str| Ended::after(command(&format!("tables {line} --data shop")).current_dir(&home));
    Db::open(home.path().join("shop")).unwrap().init_logged().unwrap();
    std::fs::write(home.path().join("rows.csv"), "table,key,value\nseriatim.consumers,k,v\n").unwrap();
    run("import rows.csv").fails(1, "choose another name");
    run("import rows.csv --table consumers").prints(0, "consumers");
}

#[test]
fn put_back_names_a_way_out_for_a_key_that_no_longer_fits() {
    let server = start_postgres("fsync=on");
    let home = tempfile::tempdir().unwrap();
    let address = postgres::address(&server, postgres::USER);
    std::fs::write(home.path().join("stores.toml"), format!("rome = {address:?}\n")).unwrap();
    let served = Served::start(&STEADY);
    let in_home = |line: &str| Ended::after(command(&format!("tables {line}")).current_dir(&home));
    let run = |line: &str| in_home(&format!("{line} --stores stores.toml --addr {}", served.address));
    run("init").prints(0, "created");
    let store = AnyStore::connect(&address, Durability::Sync).unwrap();
    let db = Db::sharded([(StoreName::new("rome").unwrap(), store)], served.connect());
    let put = |length| db.run_with(Default::default(), |tx| tx.put(&Table::new("t"), &vec![b'k'; length], b"v"));
    let Err(seriatim_kv::Error::KeyTooLong { max, .. }) = put(3_000) else { panic!("PostgreSQL takes the key") };
    let moment = put(max).unwrap().csn.unwrap().0;
    run("backup --to backup --keep 1d").prints(0, "");
    db.empty_table("t").unwrap();

    run(&format!("put-back --backup backup --at commit:{moment} --table t --dry-run")).fails(1, "export --backup");
    in_home("export --backup backup --to rows.jsonl").prints(0, "1 rows");
    run("import rows.jsonl --dry-run").fails(1, "shorter key");
    run("import rows.jsonl --table u").prints(0, "");
    assert!(db.run(|tx| tx.get(&Table::new("u"), &vec![b'k'; max])).unwrap().is_some());
}
