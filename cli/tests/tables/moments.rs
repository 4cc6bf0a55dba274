//! `tables restore`, `tables export --backup` and `tables put-back`, with a backup that has many moments.

use std::fs;
use std::time::Duration;

use serde_json::Value;
use seriatim_core::WritePointer;
use seriatim_core::feed::FeedError;
use seriatim_kit::wait_until;
use seriatim_kv::{Error, FollowOptions, StoreName, Table};
use seriatim_net::{Clock, SystemClock};

use crate::common::Ended;
use crate::common::rows::{contents, write};
use crate::common::shop::{DAY_MS, HOUR_MS, Shop, assert_deadlines, commit, end};

fn count(report: &Value, group: &str) -> u64 {
    report[group]["count"].as_u64().unwrap()
}

#[test]
fn restore_gives_a_moment_as_a_database_of_its_own() {
    let shop = Shop::new();
    let db = shop.open("shop");
    write(&db, 1);
    write(&db, 2);
    let (moment, earlier) = (end(&db), contents(&db));
    write(&db, 3);
    let (last, latest) = (end(&db), contents(&db));
    drop(db);
    shop.back_up();

    assert_eq!(shop.run("restore backup --to restored --dry-run -o json").ok()["written"], false);
    assert!(!shop.path("restored").exists());
    let report = shop.run(&format!("restore backup --at before:{last} --to restored -o json")).ok();
    // A backup's positions have no mark of a run.
    assert_eq!(report["position"].as_str().unwrap()[8..], moment.to_string()[8..]);
    shop.run("restore backup --to restored").fails(1, "is not empty");

    // A kill before the last step leaves the journal, and no identity file.
    fs::write(shop.path("restored/restoring"), "").unwrap();
    fs::remove_file(shop.path("restored/log/identity")).unwrap();
    shop.run("serve --data restored --listen 127.0.0.1:0").fails(1, "has not finished");
    shop.run(&format!("restore backup --at {moment} --to restored -o json")).ok();

    let restored = shop.open("restored");
    assert_eq!(contents(&restored), earlier);
    let first_poll = |options| restored.follow(options).and_then(|mut follower| follower.poll(Duration::ZERO));
    let by_position = first_poll(FollowOptions { after: Some(moment), ..Default::default() });
    assert!(matches!(by_position, Err(Error::Feed(FeedError::UnknownTimeline(_)))), "{by_position:?}");
    let by_name = first_poll(FollowOptions { holder: StoreName::new("mailer").ok(), ..Default::default() });
    assert!(matches!(by_name, Err(Error::Feed(FeedError::Restored { .. }))), "{by_name:?}");
    write(&restored, 3);
    assert_eq!(contents(&restored), latest);
    drop(restored);

    let put_back = format!("put-back --backup backup --at {moment} --table accounts --data restored -o json");
    shop.run(&put_back).fails(1, "another database");
    assert_eq!(count(&shop.run(&format!("{put_back} --other-database")).ok(), "put_back"), 4);

    let files = fs::read_dir(shop.path("backup")).unwrap().map(|file| file.unwrap().path());
    let entries = files.max_by_key(|file| (file.to_string_lossy().contains("entries"), file.metadata().unwrap().len()));
    let entries = entries.unwrap();
    fs::write(&entries, &fs::read(&entries).unwrap()[..100]).unwrap();
    shop.run("restore backup --to second").fails(1, "is damaged");
    shop.run("restore backup --dry-run").fails(3, "is damaged");
    assert!(!shop.path("second").exists());
}

#[test]
fn restored_pointers_pass_both_the_backup_and_the_clock() {
    const YEAR_MS: u64 = 365 * 24 * 3_600_000;
    let now_ms = SystemClock::default().wall_ms();
    let orders = Table::new("orders");
    for backup_ms in [now_ms - YEAR_MS, now_ms + YEAR_MS] {
        let shop = Shop::dated(backup_ms);
        let written = shop.open("shop").run(|tx| tx.put(&orders, b"k", b"v").map(|()| tx.write_pointer())).unwrap();
        assert!(written.ms_since_epoch().abs_diff(backup_ms) < YEAR_MS / 2);
        shop.back_up();
        shop.run("restore backup --to restored -o json").ok();
        let read = shop.open("restored").run(|tx| Ok((tx.write_pointer(), tx.get(&orders, b"k")?)));
        let (pointer, value) = read.unwrap();
        assert_eq!(value.as_deref(), Some(&b"v"[..]));
        assert!(pointer > written.max(WritePointer::at_ms(now_ms)), "{pointer} after {written}");
    }
}

#[test]
fn commits_after_a_clock_that_was_ahead_cost_no_copies() {
    let shop = Shop::dated(SystemClock::default().wall_ms() + DAY_MS);
    for round in 1..=3 {
        write(&shop.open("shop"), round);
        let report = shop.run("backup --data shop --to backup -o json").ok();
        assert_eq!(report["copy"], Value::Null, "{report}");
    }
    let report = shop.run("restore backup --to restored -o json").ok();
    assert!(report["as_of_ms"].as_u64().unwrap() < SystemClock::default().wall_ms() + DAY_MS / 2, "{report}");
    assert_eq!(contents(&shop.open("restored")), contents(&shop.open("shop")));
}

#[test]
fn files_have_real_deadlines_after_a_clock_that_was_ahead() {
    let now_ms = SystemClock::default().wall_ms();
    let in_an_hour = now_ms + 3_600_000;
    let shop = Shop::dated(now_ms + DAY_MS);
    commit(&shop.open("shop"), |tx| tx.put_expiring(&Table::new("codes"), b"put", b"v", Duration::from_secs(3_600)));
    let rows = format!("table,key,value,expires_ms\ncodes,imported,v,{in_an_hour}\ncodes,expired,v,1\n");
    fs::write(shop.path("rows.csv"), rows).unwrap();
    shop.run("import rows.csv --data shop").prints(0, "1 rows have expired already");
    shop.back_up();
    for source in ["--data shop", "--backup backup"] {
        assert_deadlines(shop.run(&format!("export {source}")), &[in_an_hour; 2]);
    }
}

#[test]
fn salvage_reports_that_times_to_live_have_lost_time() {
    for lead_ms in [0, DAY_MS] {
        let shop = Shop::dated(SystemClock::default().wall_ms() + lead_ms);
        commit(&shop.open("shop"), |tx| tx.put_expiring(&Table::new("codes"), b"k", b"v", Duration::from_secs(3_600)));
        fs::remove_dir_all(shop.path("shop/log")).unwrap();
        assert_eq!(shop.run("salvage --data shop --dry-run -o json").ok()["minutes_ahead"], Value::Null);
        let salvage = shop.run("salvage --data shop --to remains --accept-loss");
        assert_eq!(salvage.prints(0, "wrote a backup").contains("tables empty"), lead_ms > 0);
        shop.run("restore remains --to restored -o json").ok();
        shop.serve("restored").run("tables empty codes --yes").prints(0, "emptied");
    }
}

#[test]
fn export_asks_for_the_clock_after_a_distrusted_pause() {
    let now_ms = SystemClock::default().wall_ms();
    let shop = Shop::dated(now_ms - 400 * DAY_MS);
    commit(&shop.open("shop"), |tx| tx.put_expiring(&Table::new("codes"), b"k", b"v", Duration::from_secs(3_600)));
    shop.run("export --data shop").fails(1, "--clock machine");
    assert_deadlines(shop.run("export --data shop --clock machine"), &[now_ms + HOUR_MS]);
}

#[test]
fn import_takes_a_null_deadline_and_refuses_microseconds() {
    let shop = Shop::new();
    fs::write(shop.path("null.jsonl"), r#"{"table":"codes","key":"k","value":"v","expires_ms":null}"#).unwrap();
    shop.run("import null.jsonl --data shop -o json").ok();
    assert_eq!(shop.open("shop").run(|tx| tx.get(&Table::new("codes"), b"k")).unwrap(), Some(b"v".to_vec()));
    fs::write(shop.path("micros.csv"), "table,key,value,expires_ms\ncodes,a,v,1800000000000000\n").unwrap();
    shop.run("import micros.csv --data shop").fails(1, "write whole milliseconds");
}

#[test]
fn export_and_put_back_judge_expiry_then_and_now() {
    let shop = Shop::new();
    let db = shop.open("shop");
    let sessions = Table::new("sessions").with_time_to_live(Duration::from_secs(2));
    let visits = Table::new("visits").with_adds();
    commit(&db, |tx| [&b"home"[..], b"help", b"\xff"].into_iter().try_for_each(|key| tx.add(&visits, key, 5)));
    let moment = commit(&db, |tx| tx.put(&sessions, b"f81d", b"alice").and_then(|()| tx.add(&visits, b"home", 2)));
    commit(&db, |tx| tx.add(&visits, b"home", 100));
    wait_until("the session has expired", || db.run(|tx| tx.get(&sessions, b"f81d")).unwrap().is_none());
    drop(db);
    shop.back_up();
    // The directory of a killed command.
    fs::create_dir_all(shop.path("temp/seriatim-unpacked-killed/rows")).unwrap();

    let export = |flags: &str| shop.run(&format!("export --backup backup --at commit:{moment} --format csv {flags}"));
    let rows = |ended: Ended| Vec::from_iter(ended.prints(0, "table,").lines().skip(1).map(str::to_owned));
    let then = rows(export("--key f81d --key home"));
    assert!(
        then[0].starts_with("sessions,ttl=2s,f81d,,alice,,,,1") && then[1] == "visits,counters,home,,7,,,,",
        "{then:?}"
    );
    shop.run(&format!("export --backup backup --at commit:{moment} --table sessions --to then.csv"))
        .prints(0, "1 rows");
    shop.open("other").init_logged().unwrap();
    shop.run("import then.csv --data other").prints(0, "1 rows have expired already");
    assert_eq!(shop.open("other").run(|tx| tx.get(&sessions, b"f81d")).unwrap(), None);
    assert_eq!(rows(export("--table visits --prefix-hex ff")), ["visits,counters,,0xff,5,"]);
    export("--table orders").fails(1, "there is no table");
    shop.run(&format!("export --data shop --at commit:{moment}")).fails(1, "give --backup");
    let live = shop.run("export --data shop --format csv --prefix h");
    assert_eq!(rows(live), ["visits,counters,help,,5,", "visits,counters,home,,107,"]);

    let report =
        shop.run(&format!("put-back --backup backup --at commit:{moment} --table sessions --data shop -o json")).ok();
    assert_eq!((count(&report, "put_back"), count(&report, "expired")), (0, 1));
    assert_eq!(fs::read_dir(shop.path("temp")).unwrap().count(), 0);
}

#[test]
fn put_back_makes_no_expiring_value_permanent() {
    let shop = Shop::new();
    let db = shop.open("shop");
    let sessions = Table::new("sessions").with_time_to_live(Duration::from_secs(3_600));
    let moment = commit(&db, |tx| tx.put(&sessions, b"f81d", b"alice"));
    db.drop_table("sessions").unwrap();
    db.create_table(&Table::new("sessions")).unwrap();
    commit(&db, |tx| tx.put(&Table::new("sessions"), b"after the drop", b""));
    drop(db);
    shop.back_up();
    let put_back =
        || shop.run(&format!("put-back --backup backup --at commit:{moment} --table sessions --data shop -o json"));
    put_back().fails(1, "create it with its earlier kind");
    shop.run(&format!("put-back --at commit:{moment} --table sessions --prefix= --data shop")).fails(1, "empty prefix");
    shop.run("drop sessions --yes --data shop -o json").ok();
    shop.run("create sessions --kind ttl=1h --data shop -o json").ok();
    assert_eq!(count(&put_back().ok(), "put_back"), 1);
}

#[test]
fn export_has_the_ends_of_values_and_the_exact_sums() {
    let shop = Shop::new();
    let db = shop.open("shop");
    let (sessions, visits) =
        (Table::new("sessions").with_time_to_live(Duration::from_secs(3_600)), Table::new("visits").with_adds());
    commit(&db, |tx| tx.put(&sessions, b"f81d", b"alice").and_then(|()| tx.add(&visits, b"home", i64::MAX)));
    commit(&db, |tx| tx.add(&visits, b"home", i64::MAX));
    drop(db);
    shop.back_up();
    shop.run("restore backup --to restored -o json").ok();
    shop.run("export --data restored --table visits").prints(0, r#""value":"18446744073709551614""#);

    let export = |data: &str| shop.run(&format!("export --data {data} --table sessions")).prints(0, "expires_ms");
    fs::write(shop.path("sessions.jsonl"), export("shop")).unwrap();
    shop.open("copy").init_logged().unwrap();
    shop.run("import sessions.jsonl --data copy").prints(0, "1 new");
    for data in ["shop", "copy"] {
        shop.run(&format!("import sessions.jsonl --data {data}")).prints(0, "0 new");
    }
    assert_eq!(export("copy"), export("shop"));
}

#[test]
fn keys_keep_their_deadlines_through_every_transfer() {
    let shop = Shop::new();
    let db = shop.open("shop");
    let codes = Table::new("codes");
    let moment = commit(&db, |tx| {
        tx.put_expiring(&codes, b"brief", b"1", Duration::from_secs(2))?;
        tx.put_expiring(&codes, b"long", b"2", Duration::from_secs(3_600))?;
        tx.put(&codes, b"plain", b"3")
    });
    wait_until("the value has expired", || db.run(|tx| tx.get(&codes, b"brief")).unwrap().is_none());
    drop(db);
    let export = |flags: &str| shop.run(&format!("export {flags}")).prints(0, "plain");
    let exported = export("--data shop");
    let lines = Vec::from_iter(exported.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));
    let in_an_hour = SystemClock::default().wall_ms() + 3_600_000;
    assert!(lines[0]["expires_ms"].as_u64().unwrap().abs_diff(in_an_hour) < 600_000, "{exported}");
    assert_eq!((lines.len(), &lines[0]["value"], &lines[1]["expires_ms"]), (2, &"2".into(), &Value::Null));

    commit(&shop.open("shop"), |tx| tx.delete(&codes, b"long"));
    shop.back_up();
    shop.run(&format!("put-back --backup backup --at commit:{moment} --table codes --data shop -o json")).ok();
    assert_eq!(export("--data shop"), exported);

    for file in ["then.jsonl", "then.csv"] {
        shop.run(&format!("export --backup backup --at commit:{moment} --to {file}")).prints(0, "exported 3 rows");
        shop.open(&format!("{file}.db")).init_logged().unwrap();
        shop.run(&format!("import {file} --data {file}.db")).prints(0, "1 rows have expired already");
        assert_eq!(export(&format!("--data {file}.db")), exported);
    }

    // The restored database deletes the value that has expired since the moment.
    shop.run(&format!("restore backup --at commit:{moment} --to restored -o json")).ok();
    assert_eq!(export("--data restored"), exported);
    let restored = shop.open("restored");
    let mut follower = restored.follow(FollowOptions::default()).unwrap();
    restored.clean(&StoreName::new("test").unwrap()).unwrap();
    let deletes = follower.poll(Duration::ZERO).unwrap();
    assert_eq!((deletes[0].label.as_deref(), &deletes[0].changes[0].key[..]), (Some("seriatim.expiry"), &b"brief"[..]));
}

#[test]
fn put_back_undoes_a_delete_and_keeps_later_work() {
    let shop = Shop::new();
    let db = shop.open("shop");
    let (orders, visits) = (Table::new("orders"), Table::new("visits").with_adds());
    let moment = commit(&db, |tx| {
        ["a1", "a2", "a3", "b1"].into_iter().try_for_each(|key| tx.put(&orders, key.as_bytes(), b"old"))?;
        ["help", "home"].into_iter().try_for_each(|key| tx.add(&visits, key.as_bytes(), 5))
    });
    commit(&db, |tx| {
        ["a1", "b1"].into_iter().try_for_each(|key| tx.delete(&orders, key.as_bytes()))?;
        ["help", "home"].into_iter().try_for_each(|key| tx.delete(&visits, key.as_bytes()))
    });
    commit(&db, |tx| {
        ["a2", "a4", "b2"].into_iter().try_for_each(|key| tx.put(&orders, key.as_bytes(), b"new"))?;
        tx.add(&visits, b"home", 1)
    });
    drop(db);

    // The backup ends before the moment, so the command has to bring it up to date.
    let served = shop.serve("shop");
    let put_back = |flags: &str| {
        let address = &served.address;
        shop.run(&format!("put-back --backup backup --at commit:{moment} --addr {address} -o json {flags}")).ok()
    };
    let scan = |table: &str| served.run(&format!("tables scan {table}")).out().replace('\t', "=").replace('\n', " ");
    let planned = put_back("--table orders --overwrite --delete-newer --dry-run");
    assert_eq!(["put_back", "overwritten", "deleted"].map(|group| count(&planned, group)), [2, 1, 2]);
    assert_eq!(scan("orders"), "a2=new a3=old a4=new b2=new ");

    let mistyped = format!("put-back --backup backup --at end --addr {} --table orders --key a9", served.address);
    shop.run(&mistyped).prints(0, "has none of the selected rows");
    shop.run(&mistyped.replace("a9", "a3")).prints(0, "choose an earlier moment");

    for absent in [3, 0] {
        let report = put_back("--table orders --table visits");
        assert_eq!(["put_back", "kept"].map(|group| count(&report, group)), [absent, 2]);
        assert_eq!(scan("orders"), "a1=old a2=new a3=old a4=new b1=old b2=new ");
        assert_eq!(scan("visits"), "help=5 home=1 ");
    }
    put_back("--table orders --prefix a --overwrite --delete-newer");
    assert_eq!(scan("orders"), "a1=old a2=old a3=old b1=old b2=new ");
}
