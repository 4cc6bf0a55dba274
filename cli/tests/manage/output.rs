//! Rules for the output of every command: ids as strings, escaped text, broken streams, exit codes.

use std::fs::{self, File};
use std::process::Stdio;

use serde_json::{Value, json};
use seriatim_client::Writes;
use seriatim_core::{BeginOptions, ChangeSet, Status, StoreName};

use crate::common::{Ended, Served, changes, command, commit, run};

/// Text with a colour code, C1, a bidi override and a forged line.
const NAME: &str = "東京\u{1b}[31m\u{9b}\u{202e}\nFAKE";
const LARGE: &str = "18446744073709551557";

fn http(served: &Served, request: &str) -> Value {
    let (head, body) = served.http(request, &["Host: localhost", "x-seriatim: 1"]);
    assert!(head.starts_with("HTTP/1.1 200"), "{request}: {head}{body}");
    body.parse().unwrap()
}

fn is_large(value: &Value) -> bool {
    value.as_u64() > Some(1 << 53) || value.as_array().is_some_and(|items| items.iter().any(is_large))
}

fn as_strings(value: &Value) -> Value {
    match value {
        Value::Number(number) => number.to_string().into(),
        Value::Array(items) => items.iter().map(as_strings).collect(),
        other => other.clone(),
    }
}

fn assert_id_strings(value: &Value, source: &str) {
    value.as_array().into_iter().flatten().for_each(|item| assert_id_strings(item, source));
    for (key, field) in value.as_object().into_iter().flatten() {
        let string = value.get(format!("{key}_str"));
        if is_large(field) || string.is_some() {
            assert_eq!(string, Some(&as_strings(field)), "{source}: {key} in {value}");
        }
        assert_id_strings(field, source);
    }
}

fn assert_escaped(text: &str, source: &str) {
    assert!(!text.contains(['\u{1b}', '\u{9b}', '\u{202e}']) && !text.contains("\nFAKE"), "{source}: {text:?}");
    assert_eq!(text.contains("FAKE"), text.contains("東京"), "{source}: {text:?}");
}

fn check_json(line: &str) {
    let ended = run(&format!("{line} -o json"));
    assert!(!ended.out().is_empty() && !ended.out().contains(['\u{9b}', '\u{202e}']), "{line}: {ended:?}");
    ended.out().lines().for_each(|value| assert_id_strings(&serde_json::from_str(value).unwrap(), line));
}

/// Checks both formats, and returns the text.
fn check(line: &str) -> String {
    check_json(line);
    let ended = run(line);
    assert_escaped(&format!("{}{}", ended.out(), ended.errors), line);
    ended.out().to_owned()
}

fn check_server_and_its_files(arguments: &[&str]) {
    let served = Served::start(arguments);
    let client = served.connect();
    let begin =
        || client.begin_as(BeginOptions { timeout_ms: Some(300_000), ..BeginOptions::default() }, NAME).unwrap();
    let (open, invalid, winner, loser) = (begin().leave_open(), begin().leave_open(), begin(), begin());
    winner.commit(&changes("k")).unwrap();
    assert_escaped(&loser.commit(&changes("k")).unwrap_err().to_string(), "a conflict");
    let keys: Vec<_> = (0..500).map(u32::to_le_bytes).collect();
    begin().commit(&ChangeSet::of_writes(keys.iter().map(|key| &key[..]))).unwrap();
    client.checkpoint(open, 1).unwrap();
    client.register_store(&StoreName::new(NAME).unwrap()).unwrap();
    let mut writes = Writes::new();
    writes.put(NAME, NAME.as_bytes(), NAME.as_bytes());
    let (batch, bound) = (client.record(&writes).unwrap().tx, client.clean_bound().unwrap().clean);
    for request in
        ["GET /status", "GET /transactions", "GET /conflicts", &format!("POST /transactions/{invalid}/invalidate")]
    {
        assert_id_strings(&http(&served, request), request);
    }
    let at = format!("--addr {}", served.address);
    let with_names = format!(
        "status; tx ls; tx show {open}; tx conflicts; invalid blocked; invalid truncate {invalid} {open} --dry-run; store ls; \
         store register {NAME}; store ack {NAME} {bound} --yes; store remove {NAME} --dry-run; batch ls; batch show {batch}; \
         batch retry --store {NAME}"
    );
    for line in with_names.split("; ") {
        assert!(check(&format!("{line} {at}")).contains("東京"), "{line}");
    }
    let others = format!(
        "cluster status; ts get; invalid ls; invalid size; store clean-bound; fence --wait-secs 0; batch quarantine {batch}; \
         batch discard {batch} --yes; tx invalidate {open} --yes; invalid truncate {open} --yes --force; \
         invalid truncate --before now-1h --yes --force; bench tx --connections 1 --count 2 --seed {LARGE} --keys {open}"
    );
    others.split("; ").for_each(|line| drop(check(&format!("{line} {at}"))));
    let directory = served.kill();
    let root = directory.path().display();
    assert_eq!(run(&format!("image dump {root}/image --data {root}/data")).code, 0);
    let offline = format!(
        "wal ls {root}/data; wal tail {root}/data -n 99; image ls {root}/data; image show {root}/image; image verify {root}/image; \
         backup create --data {root}/data --to {root}/archive; backup verify {root}/archive; \
         backup restore {root}/archive --to {root}/new"
    );
    offline.split("; ").for_each(|line| drop(check(line)));
    let records = check(&format!("wal inspect {root}/data --records"));
    assert!(records.contains("東京") && records.lines().all(|line| line.len() < 4_000), "{records}");
    for (name, verdict) in [("data", "would start"), ("new", "would start"), ("archive", "backup archive")] {
        let text = check(&format!("wal verify {root}/{name}"));
        assert!(text.contains(verdict), "{name}: {text}");
    }
}

#[test]
fn server_output_has_id_strings_and_is_escaped() {
    check_server_and_its_files(&[]);
}

#[test]
fn member_output_has_id_strings_and_is_escaped() {
    check_server_and_its_files(&["--cluster-init", "--peers", "127.0.0.1:0", "--rack", NAME]);
}

#[test]
fn reports_have_id_strings_and_are_escaped() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let line = format!("check history {}", file.path().display());
    let row = json!({ "tx": LARGE, "label": NAME, "outcome": "committed", "reads": [{ "key": NAME, "writer": "7" }] });
    fs::write(&file, row.to_string()).unwrap();
    assert!(check(&line).contains(LARGE));
    fs::write(&file, json!({ NAME: 1 }).to_string()).unwrap();
    let error = run(&line).fails(1, "");
    assert_eq!(error.lines().count(), 1, "{error}");
    assert_escaped(&error, &line);
    assert_escaped(&run(&format!("image show {}{NAME}", file.path().display())).errors, "a file name");
    check("ts encode now");
    check_json(&format!("check storm --rounds 1 --seed \"{LARGE}\""));
}

#[test]
fn quoted_ids_are_accepted_and_rounded_ones_refused() {
    for line in
        ["tx show", "tx ls --after", "batch show", "invalid truncate", "store ack a", "cluster remove", "ts decode"]
    {
        assert_eq!(run(&format!("parse {line} \"1796079087692000001\"")).code, 0, "{line}");
        for rounded in ["1.8e18", "1.796079087692e+18"] {
            assert!(run(&format!("parse {line} {rounded}")).fails(2, "rounded").contains("tx_str"), "{line}");
        }
    }
    let served = Served::start(&["--dev"]);
    let client = served.connect();
    let open = [(); 3].map(|()| client.begin(BeginOptions::default()).unwrap().leave_open());
    let second = served.json(&["tx", "ls"]).1["transactions"][1]["tx_str"].to_string();
    assert_eq!(served.ask(&["tx", "invalidate", &second, "--yes"]).code, 0);
    assert_eq!(open.map(|tx| client.status(tx).unwrap() == Status::Open), [true, false, true]);
}

#[test]
fn closed_or_full_streams_cause_no_panic() {
    let served = Served::start(&["--dev"]);
    let at = format!("--addr {}", served.address);
    let closed = || Stdio::from(std::io::pipe().unwrap().1);
    let full = || Stdio::from(File::options().write(true).open("/dev/full").unwrap());
    for (line, codes) in [
        (format!("status {at}"), [0, 1]),
        (format!("top --every-secs 0.1 {at}"), [0, 1]),
        (format!("batch show 1 {at}"), [1, 1]),
        ("config default".to_owned(), [0, 1]),
        ("check kills --storage memory".to_owned(), [2, 2]),
    ] {
        let code =
            |stream: &dyn Fn() -> Stdio| command(&line).stdout(stream()).stderr(stream()).status().unwrap().code();
        assert_eq!([code(&closed), code(&full)], codes.map(Some), "{line}");
    }
    Ended::after(command("ts encode now").stdout(full())).fails(1, "standard output");
}

#[test]
fn top_works_on_the_client_port_with_tls_and_a_token() {
    let made = run("token new --role client --name top -o json").ok();
    let tokens = tempfile::NamedTempFile::new().unwrap();
    fs::write(&tokens, made["line"].as_str().unwrap()).unwrap();
    let (certificate, key) = ("tests/certificates/first.pem", "tests/certificates/key.pem");
    let tokens = tokens.path().to_str().unwrap();
    let served = Served::start(&["--dev", "--tokens", tokens, "--tls-cert", certificate, "--tls-key", key]);
    let top = "top --samples 2 --every-secs 0.1";
    let mut by_addr = command(&format!("{top} --addr {} --tls-ca {certificate}", served.address));
    let text = Ended::after(by_addr.env("SERIATIM_TOKEN", made["token"].as_str().unwrap())).prints(0, "");
    assert_eq!(text.matches("commits/s  open 0  invalid 0  connections 1").count(), 2, "{text}");
    run(&format!("{top} --admin {}", served.admin.as_ref().unwrap())).prints(0, "sync p99");
}

/// Whether the generator falls behind depends on the machine; at this rate it nearly always does.
#[test]
fn bench_exits_with_3_exactly_if_a_run_is_not_valid() {
    let served = Served::start(&["--dev"]);
    for load in ["tso", "sweep --load tso"] {
        let ended = served.run(&format!("bench {load} --connections 1 --rate 5000000 --secs 0.1 --warmup-secs 0"));
        println!("{load}: exit code {}", ended.code);
        ended.prints(if ended.out().contains("NOT VALID") { 3 } else { 0 }, "");
    }
}

#[test]
fn top_ends_after_its_samples() {
    let served = Served::start(&["--dev"]);
    assert_eq!(served.run("top --samples 2 --every-secs 0.1").prints(0, "").lines().count(), 2);
}

/// Whether an object at any depth of `value` has this key.
fn has_key(value: &Value, key: &str) -> bool {
    let fields = value.as_object().into_iter().flat_map(|fields| fields.values());
    let mut children = value.as_array().into_iter().flatten().chain(fields);
    value.get(key).is_some() || children.any(|child| has_key(child, key))
}

#[test]
fn json_has_the_sequencer_id_and_the_term() {
    let expect = |line: String, key: &str| {
        let out = run(&format!("{line} -o json")).prints(0, "");
        assert!(out.lines().any(|value| has_key(&value.parse().unwrap(), key)), "{line}: {out}");
    };
    let (id, term) = ("sequencer_id", "term");
    let served = Served::start(&["--cluster-init", "--peers", "127.0.0.1:0"]);
    for _ in 0..2 {
        commit(&served.connect(), "k");
    }
    for (line, key) in [("status", id), ("status", term), ("cluster status", term)] {
        expect(format!("{line} --addr {}", served.address), key);
    }
    let directory = served.kill();
    let root = directory.path().to_str().unwrap();
    assert_eq!(run(&format!("image dump {root}/image --data {root}/data")).code, 0);
    for (line, key) in [
        ("wal ls ROOT/data", id),
        ("wal ls ROOT/data", term),
        ("wal inspect ROOT/data --records", term),
        ("wal tail ROOT/data", term),
        ("wal verify ROOT/data", id),
        ("image show ROOT/image", id),
        ("backup create --data ROOT/data --to ROOT/archive", id),
        ("backup restore ROOT/archive --to ROOT/new --dry-run", id),
    ] {
        expect(line.replace("ROOT", root), key);
    }
}
