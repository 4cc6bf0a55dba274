//! `seriatim tables import` and `export`.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use serde_json::json;
use seriatim_kit::postgres;

use super::*;

/// Every row of every table, with the table's kind.
fn everything(db: &Db) -> Vec<(Table, Vec<u8>, Vec<u8>)> {
    let (view, mut all) = (db.snapshot().unwrap(), Vec::new());
    for table in db.tables().unwrap() {
        all.extend(view.scan(&table, ..).unwrap().map(Result::unwrap).map(|it| (table.clone(), it.key, it.value)));
    }
    all
}

/// The rows of a table as `key=value`.
fn rows(db: &Db, table: &str) -> Vec<String> {
    let of_table = everything(db).into_iter().filter(|(found, ..)| found.name() == table);
    of_table
        .map(|(_, key, value)| [key, value].map(|it| it.escape_ascii().to_string().replace("\\\"", "'")).join("="))
        .collect()
}

/// New, unchanged, overwritten and kept rows.
fn counts(report: &Value) -> [u64; 4] {
    ["new", "unchanged", "overwritten", "kept"].map(|name| report[name].as_u64().unwrap())
}

fn numbered(count: usize, value_bytes: usize) -> String {
    (0..count).fold("key,value\n".to_owned(), |text, key| text + &format!("{key},{key:0value_bytes$}\n"))
}

#[test]
fn export_then_import_gives_equal_tables_for_any_bytes() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let db = site.db(BANK, &served);
    site.list("bank.toml", "redis", BANK);
    (1..=2).for_each(|round| write(&db, round));
    let texts = ["", " ", "a,\"b\"", "\r", "x\r\n", "\u{feff}é\u{9b}", "\u{a0}", "\0", "null", "key"];
    let filled = db.run(|tx| {
        for (table, text) in ["", " ", "a\0\n", "table"].into_iter().flat_map(|table| texts.map(|text| (table, text))) {
            tx.put(&Table::new(table), text.as_bytes(), text.as_bytes())?;
        }
        tx.put(&Table::new("ages").with_time_to_live(Duration::MAX), b"\xff", &Vec::from_iter(0..=255))?;
        tx.add(&tables()[2], b"least", i64::MIN)
    });
    filled.unwrap();
    let (all, at) = (everything(&db), format!("--stores bank.toml --addr {}", served.address));
    assert_eq!(site.run(&format!("export {at} --to none.csv --dry-run")).ok()["rows"], all.len());
    assert!(!site.path("none.csv").exists());
    // Each copy is made from the one before.
    let mut from = at;
    for (data, file) in [("one", "all.csv"), ("two", "all.jsonl"), ("three", "all.csv --hex")] {
        site.run(&format!("export {from} --to {file}")).ok();
        from = format!("--data {data}");
        site.run(&format!("init {from}")).ok();
        let report = site.run(&format!("import {} {from}", file.trim_end_matches(" --hex"))).ok();
        assert_eq!(report["compared"]["equal"], all.len());
        assert_eq!(everything(&Db::open(site.path(data)).unwrap()), all, "{file}");
    }
    let in_redis = site.db(&[("oslo", 2)], &served);
    in_redis.init_logged().unwrap();
    let oslo = format!("--store oslo={} --addr {}", site.address("redis", 2), served.address);
    site.run(&format!("import all.jsonl {oslo}")).ok();
    assert_eq!(everything(&in_redis), all);
    assert_eq!(site.run(&format!("import {} {oslo} --table own", site.address("redis", 2))).ok()["rows"], 0);
    let piped = site.run("export --data one --table visits");
    piped.prints(0, r#"{"table":"visits","kind":"counters","key":"least","value":"-9223372036854775808"}"#);
    assert_eq!(piped.errors.parse::<Value>().unwrap()["rows"], 13);
    let line = format!("tables import - --data {} --table copy -o json", site.path("two").display());
    assert_eq!(counts(&crate::common::feed(&line, &piped.stdout).ok()), [13, 0, 0, 0]);
    assert_eq!(counts(&crate::common::feed(&line, &piped.stdout).ok()), [0, 13, 0, 0]);
    site.run("import all.jsonl --data two --table mixed").fails(1, "several tables");
    site.run("export --data one --table visit").fails(1, "no table \"visit\"");
    site.run("import all.jsonl --data two --kind plain").fails(1, "--kind would change all");
    site.run("export --data one --to all.jsonl").ok();
    for text in ["[bank]", "table,seats\n", r#"{"tables":[]}"#, r#"{"table":"7","seats":4}"#] {
        fs::write(site.path("mine"), text).unwrap();
        site.run("export --data one --to mine").fails(1, "is no earlier export");
    }
    let (reader, closed) = std::io::pipe().unwrap();
    drop(reader);
    let cut = command("tables export --data one").current_dir(&site.directory).stdout(closed).spawn();
    Ended::of(cut.unwrap()).fails(1, "the export is incomplete");
}

/// Runs `seriatim tables` in a directory.
fn run_in(directory: &tempfile::TempDir, line: &str) -> Ended {
    Ended::after(command(&format!("tables {line}")).current_dir(directory))
}

#[test]
fn csv_export_has_no_formula_and_no_control_character() {
    let home = tempfile::tempdir().unwrap();
    let active =
        ["=1+1", "@SUM(1)", "-2+3", "+1", " =1", "a;=1", "a\n=1", "\tx", "\u{1b}[31m", "a\rb", "\u{9b}", "\u{202e}"];
    let db = Db::open(home.path().join("old")).unwrap();
    let filled = db.run(|tx| {
        active.iter().try_for_each(|text| tx.put(&Table::new(text), text.as_bytes(), text.as_bytes()))?;
        tx.put(&Table::new("t"), b"a=b", b"-1.5")
    });
    filled.unwrap();
    let all = everything(&db);
    drop(db);
    run_in(&home, "export --data old --to all.csv").prints(0, "13 rows");
    let text = fs::read_to_string(home.path().join("all.csv")).unwrap();
    let is_hex = |line: &&str| line.split(',').all(|cell| cell.is_empty() || cell.starts_with("0x"));
    assert_eq!(Vec::from_iter(text.lines().skip(1).filter(|line| !is_hex(line))), ["t,,a=b,,-1.5,,"]);
    run_in(&home, "init --data new").prints(0, "");
    run_in(&home, "import all.csv --data new").prints(0, "13 new");
    assert_eq!(everything(&Db::open(home.path().join("new")).unwrap()), all);

    // Earlier releases wrote such cells as they are.
    let earlier = "table,kind,key,key_hex,value,value_hex\ne,,'=1,,=1+1,\ne,,Total,,\"a\r\",\n";
    fs::write(home.path().join("earlier.csv"), earlier).unwrap();
    assert_eq!(run_in(&home, "import earlier.csv --data new -o json").ok()["notes"], json!([]));
    assert_eq!(rows(&Db::open(home.path().join("new")).unwrap(), "e"), [r"\'=1==1+1", r"Total=a\r"]);
}

#[test]
fn table_without_rows_keeps_its_kind_in_a_move() {
    let home = tempfile::tempdir().unwrap();
    let db = Db::open(home.path().join("old")).unwrap();
    db.run(|tx| tx.put(&tables()[0], b"", b"")).unwrap();
    tables()[1..].iter().for_each(|table| db.alter_table(table).unwrap());
    let (all, kinds) = (everything(&db), db.tables().unwrap());
    drop(db);
    for format in ["csv", "jsonl"] {
        run_in(&home, &format!("export --data old --to all.{format}")).prints(0, "exported 1 rows");
        run_in(&home, &format!("init --data {format}")).prints(0, "");
        let import = |flags: &str| run_in(&home, &format!("import all.{format} --data {format} {flags}"));
        let open = || Db::open(home.path().join(format)).unwrap();
        import("--dry-run").prints(0, "table \"sessions\" (ttl=24h): 0 rows");
        assert_eq!(open().tables().unwrap(), []);
        import("").prints(0, "1 new");
        assert_eq!(everything(&open()), all);
        assert_eq!(open().tables().unwrap(), kinds);
        import("--table copy").prints(0, "1 new");
    }
    for _ in 0..2 {
        run_in(&home, "export --data old --table sessions --to one.jsonl").prints(0, "exported 0 rows");
    }
    run_in(&home, "import one.jsonl --data csv --table accounts").fails(1, "is of kind plain, not ttl=24h");
}

#[test]
fn import_refuses_a_total_and_takes_the_flags_it_names() {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("in.csv"), "Visits\n\npage;visits\nhome;1.200\nabout; 7,00\nTotal;1.207\n").unwrap();
    run_in(&home, "init --data db").prints(0, "");
    let import = |flags: &str| {
        run_in(&home, &format!("import in.csv --data db --table t --key page --value visits --kind counters {flags}"))
    };
    import("").fails(1, "--decimal-mark comma");
    import("--decimal-mark comma").fails(1, "line 6 (\"Total\") looks like a total");
    import("--decimal-mark comma --keep-totals --dry-run").prints(0, "3 rows");
    import("--decimal-mark comma --skip-footer 1").prints(0, "imported 2 rows");
    run_in(&home, "export --data db --format csv").prints(0, "t,counters,about,,7,\nt,counters,home,,1200,\n");

    // A number of JSON has a decimal point, whatever the strings beside it have.
    fs::write(home.path().join("in.jsonl"), "{\"k\":\"a\",\"v\":5.000}\n{\"k\":\"b\",\"v\":\"5.000\"}\n").unwrap();
    run_in(&home, "import in.jsonl --data db --table u --key k --value v --kind counters --decimal-mark comma")
        .prints(0, "");
    run_in(&home, "export --data db --table u --format csv").prints(0, "u,counters,a,,5,\nu,counters,b,,5000,\n");
}

#[test]
fn import_resolves_nothing_silently_and_checks_first() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let import = |text: &str, flags: &str| {
        fs::write(site.path("in.csv"), format!("key,value\n{text}")).unwrap();
        site.run(&format!("import in.csv --stores bank.toml --addr {} --table {flags}", served.address))
    };
    site.list("bank.toml", "redis", BANK);
    import("a,1\n", "t").fails(1, "seriatim tables init");
    let (db, _) = logged::bank(&site, &served);
    import("a,1\nb,2\na,3\n", "t").fails(1, r#"in.csv repeats 1 key, "a" in table "t" (lines 2 and 4)"#);
    import(&format!("a,1\n{},2\n", "k".repeat(20_000)), "t").fails(1, "in.csv: line 3, column 1 (\"key\"): a key of");
    import("a, 1\n", "t").fails(1, "line 2, column 2 (\"value\"): \" 1\" has spaces around it");
    import("a,1\nb,1.5\n", "n --kind counters").fails(1, "line 3, column 2 (\"value\"): \"1.5\" is no counter");
    assert_eq!(counts(&import("a,1\n", "t --dry-run").ok()), [1, 0, 0, 0]);
    assert_eq!(everything(&db), []);

    assert_eq!(import("a,1\nb,2\na,3\n", "t --duplicates first").ok()["duplicates"]["count"], 1);
    import("a,1\nb,2\na,3\nc,4\n", "t --duplicates last").fails(1, r#"other values for 1 key, "a""#);
    assert_eq!(rows(&db, "t"), ["a=1", "b=2"]);
    assert_eq!(counts(&import("a,3\nb,2\nc,4\n", "t --existing keep").ok()), [1, 1, 0, 1]);
    assert_eq!(rows(&db, "t"), ["a=1", "b=2", "c=4"]);
    let report = import("a,3\nc,4\n", "t --existing overwrite").ok();
    assert_eq!(counts(&report), [0, 1, 1, 0]);
    assert_eq!(report["compared"]["only_in_tables"], json!({"count": 1, "examples": [r#""b" in table "t""#]}));
    assert_eq!(rows(&db, "t"), ["a=3", "b=2", "c=4"]);

    let counters = Table::new("n").with_adds();
    db.run(|tx| tx.add(&counters, b"a", 5)).unwrap();
    import("a,7\n", "n --kind ttl=7d").fails(1, "is of kind counters, not ttl=168h");
    assert_eq!(counts(&import("a,7\n", "n --existing overwrite").ok()), [0, 0, 1, 0]);
    assert_eq!(db.snapshot().unwrap().counter(&counters, b"a").unwrap(), 7);
    fs::write(site.path("plain.jsonl"), r#"{"table":"n","key":"b","value":"1"}"#).unwrap();
    let plain = format!("import plain.jsonl --stores bank.toml --addr {}", served.address);
    site.run(&plain).fails(1, "is of kind counters, not plain");
}

#[test]
fn import_waits_for_a_full_tail_and_survives_a_kill() {
    let site = Site::start();
    let served = Served::start(&["--conflict-index-mb", "4", "--feed-tail-mb", "2", "--feed-strict-replicas"]);
    let (db, at) = logged::bank(&site, &served);
    // The store has no replica, so it can release nothing.
    served.run("feed set-replicas bern 1 --yes").prints(0, "has 1 replica\n");
    fs::write(site.path("in.csv"), numbered(300, 10_000)).unwrap();
    let line = format!("import in.csv --table t {at}");
    let mut both = [site.spawn(&line), site.spawn(&line.replace("table t", "table u"))];
    for child in &mut both {
        let mut lines = BufReader::new(child.stderr.as_mut().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap().contains("the import is held up")));
    }
    let [mut killed, waiting] = both;
    killed.kill().and_then(|()| killed.wait()).unwrap();
    served.run("feed set-replicas bern 0 --yes").prints(0, "0 replicas");
    assert_eq!(counts(&Ended::of(waiting).ok()), [300, 0, 0, 0]);
    let written = rows(&db, "t").len() as u64;
    assert_eq!(counts(&site.run(&line).ok()), [300 - written, written, 0, 0]);
    assert!(written < 300 && rows(&db, "t") == rows(&db, "u"));
}

#[test]
fn import_finds_changes_on_both_sides_afterwards() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (db, at) = logged::bank(&site, &served);
    site.list("bank.toml", "proxy", BANK);
    let (file, is_done, table) = (site.path("in.csv"), std::sync::Mutex::new(false), Table::new("t"));
    let table = table.with_time_to_live(Duration::from_secs(3_600));
    fs::write(&file, "key,value\na,1\nb,2\nc,3\n").unwrap();
    site.proxy(move || {
        let mut is_done = is_done.lock().unwrap();
        if !*is_done && db.snapshot().is_ok_and(|view| view.get(&table, b"a").is_ok_and(|it| it.is_some())) {
            db.run(|tx| tx.delete(&table, b"a").and_then(|()| tx.put(&table, b"b", b"0"))).unwrap();
            fs::write(&file, "key,value\na,1\nb,2\nd,4\n").unwrap();
            *is_done = true;
        }
    });
    let ended = site.run(&format!("import in.csv --table t --kind ttl=1h --existing keep {at}"));
    ended.prints(3, r#""ok":false"#);
    let found =
        ["missing", "different", "changed_in_source"].map(|what| ended.json()["compared"][what]["count"].clone());
    assert_eq!(found, [1, 1, 2]);
}

#[test]
fn kept_value_that_expires_excuses_no_other_difference() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (db, at) = logged::bank(&site, &served);
    site.list("bank.toml", "proxy", BANK);
    let (plain, expiring) = (Table::new("p"), Table::new("e").with_time_to_live(Duration::from_secs(3_600)));
    db.run(|tx| tx.put(&expiring, b"k", b"kept")).unwrap();
    fs::write(site.path("in.csv"), "table,kind,key,value\ne,ttl=1h,k,1\np,,k,1\n").unwrap();
    site.proxy(move || {
        if db.snapshot().and_then(|view| view.get(&plain, b"k")).is_ok_and(|it| it.as_deref() == Some(b"1")) {
            db.run(|tx| tx.delete(&expiring, b"k").and_then(|()| tx.put(&plain, b"k", b"0"))).unwrap();
        }
    });
    site.run(&format!("import in.csv --existing keep {at}")).prints(3, r#""ok":false"#);
}

#[test]
fn export_outlasts_cleaning_and_appears_only_when_complete() {
    let site = Site::start();
    let served = Served::start(&QUICK);
    let db = site.db(BANK, &served);
    (1..=2).for_each(|round| write(&db, round));
    let at = format!("--stores bank.toml --addr {}", served.address);
    site.list("bank.toml", "redis", BANK);
    let before = site.run(&format!("export {at}")).prints(0, "accounts");

    let (partial, is_released) = (site.path("out.partial"), Arc::new(AtomicBool::new(false)));
    let (seen, released) = (partial.clone(), Arc::clone(&is_released));
    site.proxy(move || {
        // Within the timeout of a store.
        let give_up = Instant::now() + Duration::from_secs(3);
        let goes_on = || !seen.exists() || released.load(Ordering::SeqCst) || Instant::now() > give_up;
        until("the request may go on", || goes_on().then_some(()));
    });
    site.list("bank.toml", "proxy", BANK);
    let export = site.spawn(&format!("export {at} --to out"));
    until("the export has its snapshot", || partial.exists().then_some(()));
    write(&db, 3);
    // Folds of counters are commits too, so the number of this commit is not known in advance.
    let (later, written) = (db.snapshot().unwrap().snapshot().csn.0, Instant::now());
    until("a pass has begun after the snapshot age", || {
        let is_late = written.elapsed() > Duration::from_millis(2_500);
        db.clean_pass(&mut |_| std::ops::ControlFlow::Continue(())).unwrap();
        is_late.then_some(())
    });
    assert!(!site.path("out").exists());
    is_released.store(true, Ordering::SeqCst);
    assert!(Ended::of(export).ok()["commit"].as_u64().unwrap() < later);
    assert_eq!(fs::read_to_string(site.path("out")).unwrap(), before);

    fs::write(&partial, "left by a kill\n".repeat(1000)).unwrap();
    site.run(&format!("import out.partial {at}")).fails(2, "an export that was cut off");
    assert!(site.run(&format!("export {at} --to out")).ok()["commit"].as_u64().unwrap() >= later);
    assert!(!partial.exists() && !fs::read_to_string(site.path("out")).unwrap().contains("kill"));
}

#[test]
fn export_keeps_no_file_if_a_second_read_differs() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let db = site.db(&BANK[..1], &served);
    db.run(|tx| tx.put(&Table::new("t"), b"k", b"right")).unwrap();
    db.catch_up().unwrap();
    drop(db);
    // Redis database 2 becomes a copy of the store with another value.
    logged::copy_first_store(&site, "2");
    let falsify = "redis.call('SELECT', 2) for _, key in ipairs(redis.call('KEYS', '*:newest.*')) do \
        for _, field in ipairs(redis.call('HKEYS', key)) do \
        redis.call('HSET', key, field, (string.gsub(redis.call('HGET', key, field), 'right', 'wrong'))) end end";
    site.redis.run(&["EVAL", falsify, "0"]).unwrap();
    let (partial, socket, swap) = (site.path("out.partial"), site.path("redis"), Once::new());
    site.proxy(move || {
        if partial.metadata().is_ok_and(|file| file.len() > 0) {
            swap.call_once(|| {
                let mut redis = UnixStream::connect(&socket).unwrap();
                redis.write_all(b"SWAPDB 0 2\r\n").and_then(|()| redis.read_exact(&mut [0])).unwrap();
            });
        }
    });
    site.list("bank.toml", "proxy", &BANK[..1]);
    site.run(&format!("export --stores bank.toml --to out --addr {}", served.address)).prints(3, r#""ok":false"#);
    assert!(!site.path("out").exists() && !site.path("out.partial").exists());
}

#[test]
fn import_reads_the_redis_that_holds_the_store() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (db, at) = logged::bank(&site, &served);
    let script = "local call = redis.call
        call('SET', 'u[1]:a', string.char(255, 0)) call('HSET', 'u[1]:b', 'name', 'Bo', 'age', '7')
        call('SET', 'u[1]:c', 'soon', 'EX', 999) call('RPUSH', 'u[1]:d', 'x') call('SET', 'u1:e', 'other')
        for field = 1, 1500 do call('HSET', 'wide', field, field) end";
    site.redis.run(&["EVAL", &script.replace('\n', " "), "0"]).unwrap();
    let import = |flags: &str| site.run(&format!("import {} {at} --table {flags}", site.address("redis", 0)));
    let refusal = import("u --strip-prefix u[1]:").fails(1, r#"a time to live for 1 key, "u[1]:c""#);
    assert!(refusal.contains(r#"the type list for 1 key, "u[1]:d""#), "{refusal}");
    let skipped = &import("u --strip-prefix u[1]: --skip-other-types --expiring-keys skip").ok()["skipped"];
    assert_eq!([&skipped["time to live"]["count"], &skipped["type list"]["count"]], [1, 1]);
    assert_eq!(rows(&db, "u"), [r"a=\xff\x00", "b={'age':'7','name':'Bo'}"]);
    import("x --match u* --strip-prefix u[").fails(1, r#"key "u1:e": it does not start with"#);
    import("names --match *:b --value name").ok();
    assert_eq!(rows(&db, "names"), ["u[1]:b=Bo"]);

    let report = import("all --field-separator / --skip-other-types --expiring-keys import").ok();
    assert_eq!((&report["rows"], report["skipped"].as_object().unwrap().len()), (&1505.into(), 2));
    assert!(report["skipped"]["a store's own"]["count"].as_u64() > Some(0));
    assert_eq!(rows(&db, "all")[..3], ["u1:e=other", r"u[1]:a=\xff\x00", "u[1]:b/age=7"]);
    let expiring = site.redis.run(&["HEXPIRE", "u[1]:b", "999", "FIELDS", "1", "age"]);
    expiring.expect("this test needs HEXPIRE: install Valkey 9 or Redis 7.4, and name it in SERIATIM_REDIS_SERVER");
    import("some --match *:b").fails(1, r#"a time to live for 1 key, "u[1]:b""#);
    import("some --match *:b --expiring-keys skip").ok();
    assert_eq!(rows(&db, "some"), ["u[1]:b={'name':'Bo'}"]);
    site.redis.run(&["SET", "wide/7", "7"]).unwrap();
    import("x --match wide* --field-separator /").fails(1, r#"repeats 1 key, "wide/7""#);
}

#[test]
fn key_that_expires_during_an_import_is_no_change() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (db, at) = logged::bank(&site, &served);
    site.list("bank.toml", "proxy", BANK);
    site.redis.run(&["SET", "session", "1", "EX", "999"]).unwrap();
    let (source, socket) = (site.address("redis", 0), site.path("redis"));
    site.proxy(move || {
        if db.snapshot().is_ok_and(|view| view.get(&Table::new("t"), b"session").is_ok_and(|it| it.is_some())) {
            let mut redis = UnixStream::connect(&socket).unwrap();
            redis.write_all(b"DEL session\r\n").and_then(|()| redis.read_exact(&mut [0])).unwrap();
        }
    });
    site.run(&format!("import {source} {at} --table t --match session --expiring-keys import")).ok();
    assert_eq!(site.redis.ask(&["EXISTS", "session"]).unwrap(), "0");
}

#[test]
fn import_reads_a_postgres_query() {
    let server = start_postgres("fsync=off");
    let directory = tempfile::tempdir().unwrap();
    let run = |line: &str, more: &[&str]| Ended::after(command(line).args(more).current_dir(&directory));
    run("tables init --data db", &[]).prints(0, "created");
    fs::write(directory.path().join("address"), postgres::address(&server, postgres::USER) + "\n").unwrap();
    let query = r#"SELECT * FROM (VALUES ('a', 9007199254740993, 1.10, true, '\xff'::bytea, '{"x":1}'::json),
        ('a', 2, 'NaN', NULL, '', NULL)) AS t(shop, id, price, sold, photo, more);"#;
    let import = |flags: &str| {
        run(&format!("tables import --address-file address --data db -o json --table {flags}"), &["--query", query])
    };
    import("x --key shop").fails(1, "(rows 1 and 2)");
    import("x --key id --value sold").fails(1, "row 2, column 4 (\"sold\"): a key or a value cannot be NULL");
    import("photos --key id --value photo").ok();
    assert_eq!(
        import("rows --key shop --key id").ok()["compared"]["changed_in_source"],
        json!({"count": 0, "examples": []})
    );
    let db = Db::open(directory.path().join("db")).unwrap();
    assert_eq!(rows(&db, "photos"), ["2=", r"9007199254740993=\xff"]);
    let expected = [
        "a:2={'shop':'a','id':2,'price':'NaN','sold':null,'photo_hex':'','more':null}",
        "a:9007199254740993={'shop':'a','id':9007199254740993,'price':1.10,'sold':true,'photo_hex':'ff','more':{'x':1}}",
    ];
    assert_eq!(rows(&db, "rows"), expected);
}
