//! `seriatim feed`, on a database.

use std::fs::File;
use std::io::{BufRead, BufReader};

use serde_json::json;
use seriatim_core::feed::HolderLimits;
use seriatim_kv::FollowOptions;

use super::logged::bank;
use super::*;

fn follow(site: &Site, line: &str) -> Command {
    let mut command = command(&format!("feed follow {line}"));
    command.current_dir(&site.directory);
    command
}

/// The lines of a follow to the end of the feed, into a file.
fn to_end(site: &Site, line: &str) -> Vec<Value> {
    let file = site.path("lines");
    Ended::after(follow(site, &format!("{line} --once")).stdout(File::create(&file).unwrap())).prints(0, "");
    std::fs::read_to_string(file).unwrap().lines().map(|line| line.parse().unwrap()).collect()
}

/// The first value that each transaction puts.
fn values(lines: &[Value]) -> Vec<&str> {
    lines.iter().filter_map(|line| line["changes"][0]["value"].as_str()).collect()
}

fn put(db: &Db, value: &str) {
    db.run(|tx| tx.put(&Table::new("accounts"), b"alice", value.as_bytes())).unwrap();
}

fn holder(served: &Served, name: &str) -> Value {
    let list = served.json(&["feed", "ls"]).1;
    list["feeds"][0]["holders"].as_array().unwrap().iter().find(|it| it["name"] == name).cloned().unwrap_or_default()
}

#[test]
fn follow_prints_whole_transactions_and_exact_bytes() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (db, at) = bank(&site, &served);
    let at = format!("{at} --holder audit");
    to_end(&site, &at);
    let [accounts, _, visits] = &tables();
    db.run(|tx| {
        tx.put(accounts, "é\n".as_bytes(), b"\xff\x00")?;
        tx.delete(accounts, b"\xfe")?;
        tx.add(visits, b"home", i64::MIN + 1)?;
        tx.emit("mail", b"sent")
    })
    .unwrap();
    let lines = to_end(&site, &format!("{at} --manual-ack"));
    let [first, line, last] = &lines[..] else { panic!("{lines:?}") };
    let changes = json!([
        { "table": "accounts", "op": "put", "key": "é\n", "value_hex": "ff00" },
        { "table": "accounts", "op": "delete", "key_hex": "fe" },
        { "table": "visits", "op": "add", "key": "home", "amount": i64::MIN + 1, "amount_str": "-9223372036854775807" },
    ]);
    assert_eq!((&line["changes"], &line["messages"]), (&changes, &json!([{ "topic": "mail", "payload": "sent" }])));
    assert_eq!((&first["type"], &last["position"]), (&json!("progress"), &line["position"]));
    assert_eq!(line["tx_str"], line["tx"].to_string());
    assert_eq!(to_end(&site, &format!("{at} --hex"))[1]["messages"][0]["payload_hex"], "73656e74");
    assert_eq!(to_end(&site, &at).len(), 2, "the holder has moved on");
}

#[test]
fn closed_pipe_and_kill_lose_nothing() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (db, at) = bank(&site, &served);
    let at = format!("{at} --holder audit");
    to_end(&site, &at);
    put(&db, "1");
    db.catch_up().unwrap();
    let start = || {
        let mut child = follow(&site, &format!("{at} --progress-secs 1")).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        (child, lines.map(|line| line.unwrap().parse::<Value>().unwrap()))
    };
    // As `head` does: the reader takes the line out of the pipe, and exits.
    let (child, lines) = start();
    assert_eq!(values(&lines.take(2).collect::<Vec<_>>()), ["1"]);
    Ended::of(child).prints(0, "");

    // One that stays has the line acknowledged, but not the next, which it leaves in the pipe.
    let (mut child, mut lines) = start();
    let first = lines.find(|line| line["type"] == "transaction").unwrap();
    assert_eq!(lines.next().unwrap()["type"], "progress");
    put(&db, "2");
    until("the line is acknowledged", || (holder(&served, "audit")["released"] == first["position"]).then_some(()));
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!((values(&[first]), values(&to_end(&site, &at))), (vec!["1"], vec!["2"]));
}

#[test]
fn consumer_resumes_at_its_position_or_is_too_late() {
    let site = Site::start();
    let served = Served::start(&WITHOUT_HISTORY);
    let (db, at) = bank(&site, &served);
    let held = format!("{at} --holder audit --manual-ack");
    to_end(&site, &held);
    ["1", "2", "3"].iter().for_each(|value| put(&db, value));
    db.catch_up().unwrap();
    let lines = to_end(&site, &held);
    let position = |at: usize| lines[at]["position"].as_str().unwrap();
    assert_eq!(values(&to_end(&site, &format!("{at} --from {}", position(1)))), ["2", "3"]);
    assert_eq!(values(&to_end(&site, &format!("{held} --from {}", position(1)))), ["2", "3"]);
    assert_eq!(holder(&served, "audit")["released"], position(1));
    served.run(&format!("feed ack bern {}", position(2))).fails(1, "no consumer");
    served.run(&format!("feed ack audit {}", position(2))).prints(0, "holds no entry");
    assert_eq!(values(&to_end(&site, &held)), ["3"]);

    for (from, why) in [(position(1), "before the tail"), ("0000000000000001:1", "timeline")] {
        let late = Ended::after(&mut follow(&site, &format!("{at} --from {from}")));
        assert!(late.fails(3, why).contains("copy the tables") && late.stdout.is_empty());
    }
    Ended::after(&mut follow(&site, &format!("{at} --from 7"))).fails(2, "a position is");

    let limits = Some(HolderLimits { age_ms: 60_000, bytes: 1 });
    db.follow(FollowOptions { holder: StoreName::new("slow").ok(), after: None, limits }).unwrap();
    ["4", "5"].iter().for_each(|value| put(&db, value));
    served.run("feed ls").prints(0, "consumer \"slow\": dropped");
    Ended::after(&mut follow(&site, &format!("{at} --holder slow"))).fails(3, "was dropped");
}

#[test]
fn holders_and_feeds_are_changed_only_with_yes() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    served.run("feed ls").prints(0, "no feed");
    let (db, at) = bank(&site, &served);
    to_end(&site, &format!("{at} --holder audit"));
    served.run("feed ls").prints(0, "consumer \"audit\" (at most 3 d");
    let feed = served.json(&["feed", "ls"]).1["feeds"][0]["feed"].as_str().unwrap().to_owned();
    served.run("status").prints(0, &format!("feed           {feed}: "));
    for line in ["remove-consumer audit", "set-replicas bern 2", &format!("remove {feed}")] {
        served.run(&format!("feed {line}")).fails(1, "Confirm with --yes");
        served.run(&format!("feed {line} --dry-run")).prints(0, "would");
    }
    assert_eq!(
        (&holder(&served, "audit")["kind"], &holder(&served, "bern")["replicas"]),
        (&json!("consumer"), &json!(0))
    );
    served.run("feed remove-consumer bern --yes").fails(1, "no consumer");
    served.run("feed set-replicas audit 1 --yes").fails(1, "no store");
    served.run("feed remove-consumer audit --yes -o json").ok();

    site.list("shop.toml", "redis", &[("bern", 2)]);
    site.run(&format!("init --stores shop.toml --addr {}", served.address)).ok();
    served.run("feed set-replicas bern 2 --yes").fails(1, "--feed");
    served.run(&format!("feed set-replicas bern 2 --feed {feed} --yes -o json")).ok();
    let list = served.run("feed ls").prints(0, "store \"bern\" (2 replicas)");
    assert!(!list.contains("audit"), "{list}");

    served.run(&format!("feed remove {feed} --yes -o json")).ok();
    served.run(&format!("feed remove {feed} --yes")).fails(1, "no feed");
    assert!(db.run(|tx| tx.put(&Table::new("accounts"), b"alice", b"1")).is_err());
}
