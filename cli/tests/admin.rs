//! The admin port of a real server: metrics, health probes and access control.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use crate::common::{Served, commit, run};
use serde_json::Value;
use seriatim_core::{BeginOptions, ChangeId, ChangeSet};
use seriatim_kit::until;
use seriatim_kv::Table;

fn get(served: &Served, path: &str) -> (String, String) {
    served.http(&format!("GET {path}"), &["Host: localhost", "Accept: application/openmetrics-text"])
}

/// The samples of a page of metrics: names with their labels, and their values.
fn samples(page: &str) -> BTreeMap<&str, f64> {
    let samples = page.lines().filter(|line| !line.starts_with('#'));
    samples.map(|line| line.rsplit_once(' ').unwrap()).map(|(name, value)| (name, value.parse().unwrap())).collect()
}

#[test]
fn metrics_count_transactions_and_groups() {
    let served = Served::start(&[]);
    let client = served.connect();
    let begin = || client.begin(BeginOptions::default()).unwrap();
    let changes = ChangeSet::of_writes([&b"k"[..]]);
    let (first, second, third, open) = (begin(), begin(), begin(), begin());
    first.commit(&changes).unwrap();
    let refused = second.commit(&changes);
    assert!(refused.unwrap_err().to_string().contains("conflict"));
    third.abort().unwrap();
    let invalid = begin();
    assert!(client.invalidate(invalid.write_pointer()).unwrap());

    let started = Instant::now();
    loop {
        let (head, page) = get(&served, "/metrics");
        assert!(head.starts_with("HTTP/1.1 200 OK"), "{head}");
        assert!(head.contains("application/openmetrics-text; version=1.0.0; charset=utf-8"), "{head}");
        assert!(page.ends_with("# EOF\n"), "{page}");
        let samples = samples(&page);
        let of = |name: &str| *samples.get(name).unwrap_or_else(|| panic!("{name} is missing in {page}"));
        assert_eq!(of("seriatim_begun_transactions_total"), 5.0);
        assert_eq!(of("seriatim_refused_commits_total{reason=\"conflict\"}"), 1.0);
        assert_eq!(of("seriatim_refused_commits_total{reason=\"too_old\"}"), 0.0);
        assert_eq!(of("seriatim_aborted_transactions_total"), 1.0);
        // The acknowledged requests were in synced groups.
        let groups = of("seriatim_group_records_count");
        assert!(groups >= 2.0 && groups <= of("seriatim_group_records_sum"), "{page}");
        assert_eq!(of("seriatim_group_sync_seconds_count"), of("seriatim_group_sync_seconds_bucket{le=\"+Inf\"}"));
        assert!(of("seriatim_group_sync_seconds_sum") > 0.0 && of("seriatim_group_sync_seconds_sum") < 60.0);
        assert!(of("seriatim_group_payload_bytes_sum") >= of("seriatim_group_records_sum"));
        // Periodic maintenance updates these metrics. The refused transaction stays open until it has rolled back.
        let looked_up = ["committed_transactions_total", "open_transactions", "invalid_transactions", "connections"];
        if looked_up.map(|name| of(&format!("seriatim_{name}"))) == [1.0, 2.0, 1.0, 1.0] {
            assert!(of("seriatim_log_written_bytes_total") >= 4096.0);
            assert_eq!((of("seriatim_log_segments"), of("seriatim_log_shortage")), (1.0, 0.0));
            break;
        }
        assert!(started.elapsed() < Duration::from_secs(10), "{page}");
    }
    open.abort().unwrap();
}

#[test]
fn hot_change_ids_are_listed_and_matched_to_keys() {
    let served = Served::start(&[]);
    let none = serde_json::json!({ "change_ids": [] });
    assert_eq!(served.json(&["tx", "conflicts"]), (0, none));
    let client = served.connect();
    let purse = Table::new("purses").change_id(b"anna").unwrap();
    let changes = ChangeSet { writes: [ChangeId::of(b"k"), purse].into_iter().collect(), ..ChangeSet::default() };
    let begin = || client.begin(BeginOptions::default()).unwrap();
    let (winner, losers) = (client.begin_as(BeginOptions::default(), "billing").unwrap(), [begin(), begin(), begin()]);
    winner.commit(&changes).unwrap();
    for (loser, id) in losers.into_iter().zip([purse, ChangeId::of(b"k"), purse]) {
        loser.commit(&ChangeSet { writes: [id].into_iter().collect(), ..ChangeSet::default() }).unwrap_err();
    }

    let (head, body) = get(&served, "/conflicts");
    assert!(head.starts_with("HTTP/1.1 200 ") && head.contains("application/json"), "{head}");
    let told: Value = serde_json::from_str(&body).unwrap();
    let row = |id: ChangeId, conflicts: u64| {
        let id = format!("{:#018x}", id.0);
        serde_json::json!({ "change_id": id, "conflicts": conflicts, "overestimate": 0, "label": "billing" })
    };
    assert_eq!(told, serde_json::json!({ "change_ids": [row(purse, 2), row(ChangeId::of(b"k"), 1)] }));
    assert_eq!(served.json(&["tx", "conflicts"]), (0, told));
    assert!(served.run("tx conflicts").prints(0, "use adds").contains("use the key's queue"));

    let keys = |arguments: &[&str]| {
        let (_, told) = served.json(&[&["tx", "conflicts", "--key", "k", "--key", "anna"], arguments].concat());
        [0, 1].map(|row| told["change_ids"][row]["key"].as_str().map(str::to_owned))
    };
    assert_eq!(keys(&[]), [None, Some("k".to_owned())]);
    assert_eq!(keys(&["--table", "purses"]), [Some("anna".to_owned()), None]);
    assert_eq!(keys(&["--max", "0"]), [Some("k".to_owned()), None]);
}

#[test]
fn metrics_page_lists_exactly_the_exported_metrics() {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/metrics.md")).unwrap();
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `seriatim_"));
    let mut listed: Vec<(String, String)> = rows
        .map(|row| {
            let cells: Vec<&str> = row.split('|').map(str::trim).collect();
            (format!("seriatim_{}", cells[0].trim_end_matches('`')), cells[1].to_owned())
        })
        .collect();
    let (_, told) = get(&Served::start(&["--tephra", "127.0.0.1:0"]), "/metrics");
    let (_, of_tables) = get(&Served::tables(&mut crate::common::command("tables serve --dev")), "/metrics");
    let mut told: Vec<(String, String)> = told
        .lines()
        .chain(of_tables.lines())
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '))
        .map(|(name, kind)| (name.to_owned(), kind.to_owned()))
        .collect();
    listed.sort();
    told.sort();
    told.dedup();
    assert_eq!(listed, told, "docs/metrics.md and /metrics differ");
}

#[test]
fn bad_or_stalled_http_requests_block_no_others() {
    let served = Served::start(&[]);
    let mut silent: Vec<TcpStream> = Vec::new();
    for _ in 0..8 {
        let mut stream = TcpStream::connect(served.admin.as_ref().unwrap()).unwrap();
        stream.write_all(b"GET /met").unwrap();
        silent.push(stream);
    }
    let (head, body) = get(&served, "/healthz");
    assert!(head.starts_with("HTTP/1.1 200 ") && body == "ok\n", "{head} {body}");
    assert!(get(&served, "/nothing").0.starts_with("HTTP/1.1 404 "));
    assert!(get(&served, "/metrics/more").0.starts_with("HTTP/1.1 404 "));
    assert!(get(&served, "/metrics?name=x").0.starts_with("HTTP/1.1 200 "));
    let (head, _) = served.http("POST /metrics", &["Host: localhost", "Content-Length: 0"]);
    assert!(head.starts_with("HTTP/1.1 405 ") && head.to_lowercase().contains("allow: get"), "{head}");
    for garbage in ["no http at all\r\n\r\n".to_owned(), format!("GET /{} HTTP/1.1\r\n\r\n", "x".repeat(100_000))] {
        let mut stream = TcpStream::connect(served.admin.as_ref().unwrap()).unwrap();
        // The server may hang up before it has read all of it.
        let _ = stream.write_all(garbage.as_bytes());
        let mut reply = Vec::new();
        let _ = stream.read_to_end(&mut reply);
        assert!(!reply.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&reply));
    }
    let client = served.connect();
    client.begin(BeginOptions::default()).unwrap().abort().unwrap();
}

#[test]
fn admin_port_can_be_off_and_bad_addresses_fail() {
    assert_eq!(Served::start(&["--admin", "off"]).admin, None);

    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let serve = |admin: &str| run(&format!("serve --dev --listen 127.0.0.1:0 --admin {admin}"));
    assert!(serve(&address).fails(1, &address).contains("--admin off"));
    serve("0.0.0.0:0").fails(1, "0.0.0.0:0 can be reached from other machines");
    serve("nowhere").fails(2, "\"off\"");
}

fn json(served: &Served, path: &str) -> Value {
    let (head, body) = get(served, path);
    assert!(head.starts_with("HTTP/1.1 200 "), "{path}: {head} {body}");
    serde_json::from_str(&body).unwrap()
}

/// Requests the abort of a transaction, with these headers.
fn end(served: &Served, tx: &str, headers: &[&str]) -> (String, String) {
    served.http(&format!("POST /transactions/{tx}/abort"), &[headers, &["Content-Length: 0"]].concat())
}

#[test]
fn admin_port_lists_and_ends_transactions_if_permitted() {
    let served = Served::start(&[]);
    let client = served.connect();
    let open = client.begin_as(BeginOptions::default(), "billing").unwrap();
    let told = json(&served, "/transactions");
    let (row, tx) = (&told["transactions"][0], open.write_pointer().0.to_string());
    assert_eq!((row["tx"].as_str(), row["label"].as_str()), (Some(tx.as_str()), Some("billing")), "{told}");
    assert!(row.get("session").is_none(), "a session ID gives access to its transactions: {told}");

    let refused = |headers: &[&str], status: &str| {
        let (head, body) = end(&served, &tx, headers);
        assert!(head.starts_with(&format!("HTTP/1.1 {status} ")), "{headers:?}: {head} {body}");
    };
    // A foreign web page can send the first request, and with DNS rebinding the second.
    refused(&["Host: 127.0.0.1:7601"], "403");
    refused(&["Host: evil.example", "x-seriatim: 1"], "421");
    let (head, body) = end(&served, &tx, &["Host: 127.0.0.1:7601", "x-seriatim: 1"]);
    assert!(head.starts_with("HTTP/1.1 200 ") && body.contains("invalid"), "{head} {body}");
    refused(&["Host: 127.0.0.1:7601", "x-seriatim: 1"], "200");
    assert!(open.commit(&ChangeSet::default()).is_err());
    let tx = commit(&client, "k").to_string();
    let (head, body) = end(&served, &tx, &["Host: localhost", "x-seriatim: 1"]);
    assert!(head.starts_with("HTTP/1.1 409 ") && body.contains("committed already"), "{head} {body}");
    assert!(end(&served, "none", &["Host: localhost", "x-seriatim: 1"]).0.starts_with("HTTP/1.1 400 "));
}

#[test]
fn abort_over_http_requires_an_admin_token() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("tokens");
    let line = |role, name, token| seriatim_net::Tokens::line(role, name, token);
    let tokens = [line(seriatim_wire::Role::Admin, "me", "boss"), line(seriatim_wire::Role::Client, "you", "guest")];
    let limited = line(seriatim_wire::Role::Client, "it", "limited").replacen("client", "limited", 1) + " write=*";
    std::fs::write(&file, format!("{}\n{limited}", tokens.join("\n"))).unwrap();
    let served = Served::start(&["--tokens", file.to_str().unwrap()]);
    let options = seriatim_client::ClientOptions { token: Some("guest".into()), ..Default::default() };
    let client = seriatim_client::Client::connect(served.address.as_str(), options).unwrap();
    let open = client.begin(BeginOptions::default()).unwrap();
    let tx = open.write_pointer().0.to_string();
    assert_eq!(json(&served, "/status")["asks_for_tokens"], true);
    assert_eq!(json(&served, "/transactions")["transactions"][0]["tx"], tx.as_str());
    let asked = |token: &str| {
        let bearer = format!("Authorization: Bearer {token}");
        end(&served, &tx, &["Host: localhost", "x-seriatim: 1", &bearer]).0
    };
    for (token, status) in [("", "401"), ("wrong", "401"), ("guest", "401"), ("limited", "401"), ("boss", "200")] {
        let head = asked(token);
        assert!(head.starts_with(&format!("HTTP/1.1 {status} ")), "{token}: {head}");
    }
}

#[test]
fn labels_are_shown_only_to_an_admin_on_loopback() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let (admin, client) = (seriatim_wire::Role::Admin, seriatim_wire::Role::Client);
    let tokens = [seriatim_net::Tokens::line(admin, "me", "boss"), seriatim_net::Tokens::line(client, "you", "guest")];
    std::fs::write(&file, tokens.join("\n")).unwrap();
    let served = Served::start(&["--dev", "--tokens", file.path().to_str().unwrap()]);
    let options =
        seriatim_client::ClientOptions { token: Some("guest".into()), label: "payroll".into(), ..Default::default() };
    let client = seriatim_client::Client::connect(served.address.as_str(), options).unwrap();
    let [winner, loser, _open] = [(); 3].map(|()| client.begin(BeginOptions::default()).unwrap());
    winner.commit(&ChangeSet::of_writes([&b"k"[..]])).unwrap();
    loser.commit(&ChangeSet::of_writes([&b"k"[..]])).unwrap_err();
    for route in ["GET /transactions", "GET /conflicts"] {
        let shows_label = |headers: &[&str]| served.http(route, headers).1.contains("payroll");
        until("an admin sees the label", || shows_label(&["Authorization: Bearer boss"]).then_some(()));
        assert!(!shows_label(&[]) && !shows_label(&["Authorization: Bearer guest"]), "{route}");
    }
    assert_eq!(json(&served, "/status")["access"], "needs_token");
}

#[test]
fn readyz_write_probe_commits_and_is_measured() {
    let served = Served::start(&[]);
    for path in ["/caughtupz", "/readyz", "/readyz?write=1", "/readyz?write=1"] {
        assert_eq!(get(&served, path).1, "ok\n");
    }
    let told = json(&served, "/status");
    assert_eq!((&told["alarms"], &told["cluster"]), (&serde_json::json!([]), &Value::Null));
    let measured = |name: &str| {
        let buckets = told["histograms"][name]["buckets"].as_array().unwrap();
        buckets.iter().map(|bucket| bucket[1].as_u64().unwrap()).sum::<u64>()
    };
    assert_eq!([measured("begin_us"), measured("commit_us")], [2, 2], "{told}");
    assert!(get(&served, "/").1.contains("/page.js"));
}

#[test]
fn metrics_default_to_the_prometheus_text_format() {
    let served = Served::start(&[]);
    let (head, page) = served.http("GET /metrics", &["Host: localhost"]);
    assert!(head.contains("text/plain; version=0.0.4"), "{head}");
    assert!(page.contains("# TYPE seriatim_begun_transactions_total counter\n") && !page.contains("# EOF"), "{page}");
}

#[test]
fn non_loopback_admin_port_is_read_only() {
    let mut served = Served::start(&["--admin", "0.0.0.0:0", "--trust-network"]);
    let open = served.connect().begin(BeginOptions::default()).unwrap().leave_open();
    served.admin = served.admin.take().map(|admin| admin.replace("0.0.0.0", "127.0.0.1"));
    let (head, body) = end(&served, &open.0.to_string(), &["Host: db.example", "x-seriatim: 1"]);
    assert!(head.starts_with("HTTP/1.1 403 "), "{head} {body}");
    assert!(served.http("GET /status", &["Host: db.example"]).0.starts_with("HTTP/1.1 200 "));
}

/// Lets a disk hang under a commit at `leader`, and expects each server to report its alarm until the hang ends.
fn expect_stall(leader: &Served, hang: &std::path::Path, expected: &[(&Served, &str, &str)]) {
    let client = leader.connect();
    let tx = client.begin(BeginOptions::default()).unwrap();
    std::fs::write(hang, "").unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| tx.commit(&ChangeSet::of_writes([&b"k"[..]])).unwrap());
        for (served, alarm, reason) in expected {
            let (head, _) = until(reason, || Some(get(served, "/readyz")).filter(|(_, body)| body.contains(reason)));
            assert!(head.starts_with("HTTP/1.1 503"), "{head}");
            assert!(get(served, "/metrics").1.contains(&format!("seriatim_alarm{{name=\"{alarm}\"}} 1")));
            assert!(get(served, "/status").1.contains(alarm));
            let caught_up = get(served, "/caughtupz").1;
            assert!(caught_up.contains(if *alarm == "disk_stalled" { reason } else { "ok\n" }), "{caught_up}");
            assert_eq!(get(served, "/healthz").1, "ok\n", "a restart would not help");
        }
        assert_eq!(leader.json(&["status"]).1["alarms"][0]["name"], expected[0].1);
        std::fs::remove_file(hang).unwrap();
    });
    until("ready again", || (get(leader, "/readyz").1 == "ok\n").then_some(()));
}

#[test]
fn readyz_is_503_while_the_disk_hangs() {
    let directory = tempfile::tempdir().unwrap();
    let (hang, log) = (directory.path().join("hang"), directory.path().join("log"));
    let stderr = std::fs::File::create(&log).unwrap().into();
    let served = Served::start_with_stderr(directory, &["--dev", "--hang-file", hang.to_str().unwrap()], stderr);
    expect_stall(&served, &hang, &[(&served, "disk_stalled", "the disk hangs")]);
    for words in ["the disk hangs", "the stall is over"] {
        until(words, || std::fs::read_to_string(&log).unwrap().contains(words).then_some(()));
    }
}

#[test]
fn leader_and_follower_report_a_hang_that_blocks_commits() {
    let directory = tempfile::tempdir().unwrap();
    let hang = directory.path().join("hang");
    let start = |more: &[&str]| Served::start(&[&["--dev", "--peers", "127.0.0.1:0"], more].concat());
    let first = start(&["--cluster-init"]);
    let second = start(&["--join", &first.address, "--hang-file", hang.to_str().unwrap()]);
    until("two voters", || get(&second, "/metrics").1.contains("seriatim_voters 2").then_some(()));
    let expected = [(&first, "replication_stalled", "replication hangs"), (&second, "disk_stalled", "the disk hangs")];
    expect_stall(&first, &hang, &expected);
}

#[test]
fn caughtupz_is_200_only_on_voters_with_a_leader() {
    let start = |more: &[&str]| Served::start(&[&["--dev", "--peers", "127.0.0.1:0"], more].concat());
    let leader = start(&["--cluster-init"]);
    let [follower, learner] =
        [&[][..], &["--learner"]].map(|more| start(&[&["--join", &leader.address], more].concat()));
    let answers = |served: &Served, status: &str, why: &str| {
        let (head, _) = until(why, || Some(get(served, "/caughtupz")).filter(|(_, body)| body.contains(why)));
        assert!(head.starts_with(&format!("HTTP/1.1 {status} ")), "{head}");
    };
    answers(&follower, "200", "ok\n");
    answers(&leader, "200", "ok\n");
    answers(&learner, "503", "is a learner");
    assert!([&leader, &follower].iter().any(|served| get(served, "/readyz").0.starts_with("HTTP/1.1 503 ")));
    drop(leader);
    answers(&follower, "503", "has no leader");
}

#[test]
fn conflict_with_an_add_is_matched_with_its_key() {
    let served = Served::start(&[]);
    let (client, id) = (served.connect(), ChangeId::of(b"n"));
    let [adder, reader] = [(); 2].map(|()| client.begin(BeginOptions::default()).unwrap());
    let mut changes = ChangeSet::default();
    changes.add(id);
    adder.commit(&changes).unwrap();
    changes.check_adds(id);
    reader.commit(&changes).unwrap_err();
    let row = &served.json(&["tx", "conflicts", "--key", "n"]).1["change_ids"][0];
    assert_eq!((row["key"].as_str(), row["adds"].as_bool()), (Some("n"), Some(true)));
}
