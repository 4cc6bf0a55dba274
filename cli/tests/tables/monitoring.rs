//! The metrics, alarms, log lines and reports of `seriatim tables serve`, and `seriatim top` against it.

use std::fs;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use seriatim_client::Error;
use seriatim_client::tables::{Committed, ConsumeOptions, FeedFilter, FollowOptions, RunOptions, Tx};
use seriatim_kit::{TIMEOUT, until, wait_until};
use seriatim_kv::StoreName;
use seriatim_net::Tokens;
use seriatim_wire::Role;

use crate::common::http;
use crate::common::observed::{Observed, assert_has_whole_sequencer};

/// A name with markup, a terminal's escape, a line end and a bidi control.
const EVIL: &str = "<b>\u{1b}[2J\n\u{202e}x";

#[test]
fn embedded_sequencer_has_all_metrics_and_routes_of_serve() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start(home.path(), "--feed-consumer-secs 1");
    assert_has_whole_sequencer(&server);

    let db = server.open(None);
    let mailer = || FollowOptions { holder: Some(StoreName::new("mailer").unwrap()), ..FollowOptions::default() };
    drop(db.follow(mailer()).unwrap());
    let place_order = || db.run(|tx| tx.emit("orders", "placed")).unwrap();
    place_order();
    wait_until("the consumer lags", || {
        let details = server.json("/details", None);
        let consumer = &details["consumers"][0];
        consumer["lag_ms"].as_u64() > Some(1000) || consumer["dropped"] == true
    });
    // The sequencer checks the consumers' limits at each commit.
    place_order();
    wait_until("the consumer is dropped", || server.has_alarm("consumer_dropped"));
    wait_until("the log names it", || !server.lines_with("mailer").is_empty());
    wait_until("the details show it", || server.json("/details", None)["consumers"][0]["dropped"] == true);
    assert!(server.run(&format!("status --addr {}", server.address)).out().contains("consumer of a feed was dropped"));
    let refusal = db.follow(mailer()).and_then(|mut follower| follower.poll(Duration::ZERO)).unwrap_err().to_string();
    assert!(refusal.contains("remove its holder, and make a first copy"), "{refusal}");
    db.remove_holder(&mailer().holder.unwrap()).unwrap();
    db.follow(mailer()).unwrap().first_copy().unwrap();
}

#[test]
fn tables_are_counted_without_deleted_rows() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start(home.path(), "--dev");
    let db = server.open(None);
    let fill = |tx: &seriatim_client::tables::Tx| {
        (0..300u16).try_for_each(|key| tx.put("plain", key.to_be_bytes(), "value"))?;
        (0..300u16).try_for_each(|key| tx.add("visits", key.to_be_bytes(), 1))
    };
    db.run(fill).unwrap();
    db.run(fill).unwrap();
    db.run(|tx| ["plain", "visits"].into_iter().try_for_each(|table| tx.delete(table, [0u8, 7]))).unwrap();
    let tables = until("both tables are measured", || {
        let tables = server.json("/details", None)["tables"].take();
        tables[1]["rows"].is_u64().then_some(tables).filter(|tables| tables[0]["rows"].is_u64())
    });
    let (head, _) = http(&server.admin, "GET /details", &["X-Forwarded-For: 192.0.2.1"]);
    assert!(head.contains("403"), "without tokens, the clients of a proxy are no admins: {head}");
    let size = |table: &Value| json!([table["name"], table["rows"], table["bytes"], table["accuracy"]]);
    assert_eq!(size(&tables[0]), json!(["plain", 299, 299 * 7, "counted"]));
    assert_eq!(size(&tables[1]), json!(["visits", 299, 299 * 10, "counted"]));
}

#[test]
fn names_are_for_admins_and_stay_text() {
    let home = tempfile::tempdir().unwrap();
    let lines = [Tokens::line(Role::Admin, "boss", "boss-secret"), Tokens::line(Role::Client, "shop", "shop-secret")];
    fs::write(home.path().join("tokens"), lines.join("\n")).unwrap();
    fs::write(home.path().join("boss.token"), "boss-secret").unwrap();
    fs::write(home.path().join("shop.token"), "shop-secret").unwrap();
    let server = Observed::start(home.path(), "--dev --tokens tokens --slow-transaction-ms 1 --log-format text");
    let (boss, shop) = (Some("boss-secret"), Some("shop-secret"));
    let db = server.open(shop);
    let _follower = db.follow(FollowOptions { holder: Some(StoreName::new("mailer").unwrap()), after: None }).unwrap();
    let lost = db.run_with(RunOptions { attempts_max: 1, ..RunOptions::default() }, |tx| -> Result<(), Error> {
        tx.get(EVIL, b"key\xff")?;
        db.independent().with_label("winner").run(|other| other.put(EVIL, b"key\xff", "1"))?;
        tx.put(EVIL, b"key\xff", "2")
    });
    assert!(lost.is_err());
    let _stuck = db.with_label(&format!("stuck{EVIL}")).snapshot_for(10 * TIMEOUT).unwrap();

    let line = until("the slow transaction is logged", || server.lines_with("stuck").pop());
    assert!(line.contains("slow transaction") && line.contains("shop") && line.contains("[2J"), "{line}");
    assert!(line.contains("label=\"stuck"), "without quotes, a label could pass for further fields: {line}");
    let details = until("the details are complete", || {
        let details = server.json("/details", boss);
        let oldest = &details["open_transactions"][0];
        let is_older = oldest["age_ms"].as_u64() > Some(500) && oldest["label"] == format!("stuck{EVIL}");
        let is_complete = details["tables"][0]["rows"] == 1 && details["consumers"][0]["name"] == "mailer";
        (is_older && is_complete).then_some(details)
    });
    assert_eq!(server.lines_with("stuck").len(), 1, "a transaction is logged once, however often it is seen");
    let (stuck, hot) = (&details["open_transactions"][0], &details["contended_keys"][0]);
    assert_eq!(json!([stuck["token"], stuck["waits_for"]]), json!(["shop", "client"]));
    assert_eq!(json!([hot["table"], hot["key"], hot["conflicts"]]), json!([EVIL, r#""key\xff""#, 1]));

    wait_until("the sequencer lists the consumer", || server.ask("GET /status", boss).1.contains("mailer"));
    let invalidate = format!("POST /transactions/{}/invalidate", stuck["tx"].as_str().unwrap());
    for token in [None, shop, Some("wrong")] {
        assert_eq!([server.ask("GET /details", token).0, server.ask(&invalidate, token).0], [401, 401]);
        for path in ["/status", "/metrics", "/transactions", "/conflicts"] {
            let (code, body) = server.ask(&format!("GET {path}"), token);
            let shown = ["[2J", "stuck", "winner", "mailer", "shop"].map(|name| body.contains(name));
            assert_eq!((code, shown), (200, [false; 5]), "{path}: {body}");
        }
    }
    let (head, _) =
        http(&server.admin, "GET /details", &["Host: rebound.example", "authorization: Bearer boss-secret"]);
    assert!(head.contains("421"), "{head}");

    let top = |flags: String| server.run(&format!("top --samples 1 --every-secs 0.1 {flags}"));
    let (at_admin, at_client) = (format!("--admin {}", server.admin), format!("--addr {}", server.address));
    let outputs = [
        top(format!("{at_admin} --token-file boss.token")).prints(0, "stuck"),
        top(format!("{at_client} --token-file boss.token")).prints(0, "stuck"),
        server.ask("GET /details", boss).1,
        server.ask("GET /transactions", boss).1,
        line,
    ];
    for text in outputs {
        assert!(text.contains("[2J") && !text.trim_end().contains(['\u{1b}', '\n', '\u{202e}']), "{text:?}");
    }
    assert!(!top(at_admin).prints(0, "no backup yet").contains("stuck"));
    top(format!("{at_client} --token-file shop.token")).fails(1, "admin");
    assert_eq!(server.ask(&invalidate, boss).0, 200);
    wait_until("the invalidated transaction is shown as ended", || {
        let details = server.json("/details", boss);
        let has_it = |list: &str| details[list].as_array().unwrap().iter().any(|listed| listed["tx"] == stuck["tx"]);
        !has_it("open_transactions") && has_it("ended_slow_transactions")
    });
}

#[test]
fn waiting_or_returning_consumer_raises_no_false_alarm() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start(home.path(), "--data log --slow-transaction-ms 1000 --feed-consumer-secs 1");
    let db = server.open(None);
    let consume = |idle| {
        let (name, options) = (StoreName::new("indexer").unwrap(), ConsumeOptions::default().until_idle(idle));
        db.consume(&name, &FeedFilter::new().table("t"), options, |_: &Tx, _: &Committed| Ok::<(), Error>(())).unwrap();
    };
    consume(Duration::from_millis(1_500));
    // A busy machine may make a real transaction slow, but that one has an ID.
    let details = server.json("/details", None);
    let slow = details["ended_slow_transactions"].as_array().unwrap();
    assert!(slow.iter().all(|listed| !listed["tx"].is_null()), "{slow:?}");

    wait_until("the consumer is dropped", || db.put("t", "k", "v").is_ok() && server.has_alarm("consumer_dropped"));
    wait_until("the alarm has ended", || {
        consume(Duration::ZERO);
        !server.has_alarm("consumer_dropped")
    });
}

#[test]
fn idle_server_stops_writing_and_keeps_the_time() {
    let home = tempfile::tempdir().unwrap();
    let now_ms = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let assert_begins_since = |before_ms: u64, server: &Observed| {
        let tx =
            server.open(None).run_with(RunOptions::default(), |tx| tx.put("t", "key", "value")).unwrap().tx.unwrap();
        assert!((before_ms..=now_ms()).contains(&tx.ms_since_epoch()), "{tx} at {before_ms}");
    };
    let await_rest = |server: &Observed| {
        let mut unchanged = ((0.0, 0), now_ms());
        wait_until("nothing was written for as long as a window lasts", || {
            let window_ms = server.json("/status", None)["sequencer"]["gauges"]["window_left_ms"].as_u64().unwrap();
            let state = (server.metrics()["seriatim_log_written_bytes_total"], window_ms);
            if state != unchanged.0 {
                unchanged = (state, now_ms());
            }
            window_ms > 0 && now_ms() > unchanged.1 + window_ms
        });
    };
    let server = Observed::start(home.path(), "");
    await_rest(&server);
    assert_begins_since(now_ms(), &server);
    await_rest(&server);
    // The kill skips no pointer of the future, so no value expires early.
    drop(server);
    // The pointers of a sequencer that is awake follow the clock in steps of milliseconds, from its start on.
    let restarted_ms = now_ms();
    assert_begins_since(restarted_ms, &Observed::start(home.path(), ""));
}
