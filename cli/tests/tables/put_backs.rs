//! `tables put-back` from the sequencer's history, without a backup.

use std::time::Duration;

use serde_json::Value;
use seriatim_kit::wait_until;
use seriatim_kv::{Db, Table};
use seriatim_net::{Clock, SystemClock};

use crate::common::rows::{contents, write};
use crate::common::shop::{DAY_MS, Shop, commit, end};
use crate::common::{Ended, Served, command};

const ALL_TABLES: &str = "--table visits --table accounts --table sessions --table visits";

/// A shop with the database `old`, whose history lacks the rows that `fill` writes.
fn shop_with_old_rows(fill: impl FnOnce(&Db)) -> Shop {
    let shop = Shop::new();
    fill(&shop.open("shop"));
    shop.run("backup --data shop --to without-entries -o json").ok();
    shop.run("restore without-entries --to old -o json").ok();
    shop
}

fn put_all(db: &Db, table: &Table, keys: &str, value: &str) -> u64 {
    commit(db, |tx| keys.split(' ').try_for_each(|key| tx.put(table, key.as_bytes(), value.as_bytes())))
}

fn delete_all(db: &Db, table: &Table, keys: &str) -> u64 {
    commit(db, |tx| keys.split(' ').try_for_each(|key| tx.delete(table, key.as_bytes())))
}

fn scan(served: &Served, table: &str) -> String {
    served.run(&format!("tables scan {table}")).out().replace('\t', "=").replace('\n', " ")
}

/// The report of a command that has found the history incomplete.
#[track_caller]
fn incomplete(ended: Ended) -> Value {
    ended.prints(3, r#""ok":false"#);
    ended.json()
}

/// The keys of a group of the report.
fn keys(report: &Value, group: &str) -> String {
    let names = report[group]["examples"].as_array().unwrap().iter();
    Vec::from_iter(names.map(|name| name.as_str().unwrap().split('"').nth(1).unwrap())).join(" ")
}

#[test]
fn history_since_the_creation_gives_the_exact_moment() {
    let shop = Shop::new();
    shop.run("init --data new -o json").ok();
    let db = shop.open("new");
    write(&db, 1);
    // The entry of this commit has several pieces.
    put_all(&db, &Table::new("accounts"), "a b c", &"x".repeat(500_000));
    write(&db, 2);
    let (moment, earlier) = (end(&db), contents(&db));
    write(&db, 3);
    db.drop_table("visits").unwrap();
    db.empty_table("sessions").unwrap();
    write(&db, 4);
    drop(db);

    let put_back = |flags: &str| shop.run(&format!("put-back --data new {ALL_TABLES} -o json {flags}"));
    assert_eq!(put_back(&format!("--at {moment} --dry-run")).ok()["has_all_rows"], true);
    put_back(&format!("--at {moment} --overwrite --delete-newer")).ok();
    assert!(contents(&shop.open("new")) == earlier);
    put_back("--at commit:999").fails(1, "the history ends at");
    put_back("--at now+1h").fails(1, "in the future");
    put_back("--at 0123456789abcdef:1").fails(1, "--backup");
    put_back("--at end --table orders").fails(1, "there is no table");
}

#[test]
fn short_history_writes_only_what_it_proves() {
    let (orders, visits) = (Table::new("orders"), Table::new("visits").with_adds());
    let shop = shop_with_old_rows(|db| {
        put_all(db, &orders, "back changed lost quiet reborn replaced", "oldest");
        commit(db, |tx| ["added", "busy", "set"].iter().try_for_each(|key| tx.add(&visits, key.as_bytes(), 100)));
    });
    let db = shop.open("old");
    put_all(&db, &orders, "back changed", "then");
    delete_all(&db, &orders, "reborn");
    commit(&db, |tx| tx.put(&visits, b"set", &5_i64.to_be_bytes()));
    let moment =
        commit(&db, |tx| ["added", "busy", "set"].iter().try_for_each(|key| tx.add(&visits, key.as_bytes(), 2)));
    delete_all(&db, &orders, "back lost");
    put_all(&db, &orders, "changed new reborn replaced", "now");
    delete_all(&db, &visits, "added set");
    drop(db);

    let served = shop.serve("old");
    let put_back = |flags: &str| served.run(&format!("tables put-back --at commit:{moment} --table orders {flags}"));
    put_back("--dry-run").prints(3, "--backup");
    put_back("--table typo").fails(1, "no write to table");
    put_back("--key quiet").prints(0, "none of them is missing");
    let report = incomplete(put_back("--table visits -o json"));
    assert_eq!([keys(&report, "put_back"), keys(&report, "unknown")], ["back set", "lost added"]);
    assert_eq!(scan(&served, "visits"), "busy=102 set=7 ");

    let report = incomplete(put_back("--table visits --overwrite --delete-newer -o json"));
    assert_eq!([keys(&report, "deleted"), keys(&report, "unknown")], ["reborn", "lost new replaced added"]);
    assert_eq!(scan(&served, "orders"), "back=then changed=then new=now quiet=oldest replaced=now ");
    assert_eq!(scan(&served, "visits"), "busy=102 set=7 ");
}

#[test]
fn short_history_follows_emptied_and_dropped_tables() {
    let [emptied, dropped, refilled] = ["emptied", "dropped", "refilled"].map(Table::new);
    let hour = Duration::from_secs(3_600);
    let [codes, sessions] = ["codes", "sessions"].map(|name| Table::new(name).with_time_to_live(hour));
    let all = [&emptied, &dropped, &refilled, &codes, &sessions];
    let shop = shop_with_old_rows(|db| {
        for table in all {
            put_all(db, table, "gone", "oldest");
            db.empty_table(table.name()).unwrap();
            put_all(db, table, "old", "oldest");
        }
    });
    let db = shop.open("old");
    db.empty_table("refilled").unwrap();
    let moment = all.map(|table| put_all(&db, table, "recent", "then"))[all.len() - 1];
    for name in ["emptied", "refilled", "codes"] {
        db.empty_table(name).unwrap();
    }
    for name in ["dropped", "sessions"] {
        db.drop_table(name).unwrap();
    }
    put_all(&db, &refilled, "new", "now");
    drop(db);

    let served = shop.serve("old");
    let put_back = |flags: &str| served.run(&format!("tables put-back --at commit:{moment} --table {flags}"));
    put_back("refilled --overwrite --delete-newer -o json").ok();
    assert_eq!(scan(&served, "refilled"), "recent=then ");
    for table in ["emptied", "dropped", "codes"] {
        put_back(table).prints(3, "has emptied or dropped it");
        assert_eq!(scan(&served, table), "recent=then ");
        put_back(&format!("{table} --key recent -o json")).ok();
        assert_eq!(keys(&incomplete(put_back(&format!("{table} --key old -o json"))), "unknown"), "old");
    }
    put_back("sessions").fails(1, "which time to live");
}

#[test]
fn history_brings_no_expired_value_back() {
    let codes = Table::new("codes");
    let shop = shop_with_old_rows(|db| _ = put_all(db, &codes, "old", "oldest"));
    let db = shop.open("old");
    let moment = commit(&db, |tx| {
        tx.put_expiring(&codes, b"brief", b"then", Duration::from_millis(300))?;
        tx.put_expiring(&codes, b"long", b"then", Duration::from_secs(3_600))
    });
    delete_all(&db, &codes, "long");
    wait_until("the value has expired", || db.run(|tx| tx.get(&codes, b"brief")).unwrap().is_none());
    drop(db);
    let report = shop.run(&format!("put-back --data old --at commit:{moment} --table codes -o json")).ok();
    assert_eq!(keys(&report, "put_back"), "long");
    shop.run("export --data old --key long").prints(0, "expires_ms");
}

#[test]
fn time_is_placed_only_within_a_history_with_right_dates() {
    let shop = Shop::new();
    let serve = |flags: &str| {
        Served::tables(command(&format!("tables serve --conflict-index-mb 4 {flags}")).current_dir(&shop.home))
    };
    let served = serve("--data new");
    served.run("tables put orders first then").prints(0, "committed");
    let dated = served.run("tables put-back --at end --table orders -o json").ok()["as_of_ms"].as_u64().unwrap();
    wait_until("the clock has passed the commit", || SystemClock::default().wall_ms() > dated + 100);
    served.run("tables delete orders first").prints(0, "committed");
    served.run(&format!("tables put-back --at {dated} --table orders -o json")).ok();
    assert_eq!(scan(&served, "orders"), "first=then ");

    let served = serve("--data without --feed-history-mb 0");
    served.run("tables put orders first then").prints(0, "committed");
    served.run("tables delete orders first").prints(0, "committed");
    served.stop();
    let served = serve("--data without --feed-history-mb 0");
    for moment in ["commit:1", "now-1h"] {
        served.run(&format!("tables put-back --at {moment} --table orders")).fails(1, "--backup");
    }

    let ahead = Shop::dated(SystemClock::default().wall_ms() + DAY_MS);
    put_all(&ahead.open("shop"), &Table::new("orders"), "first", "then");
    ahead.run("put-back --data shop --at now --table orders").fails(1, "cannot be trusted");
}
