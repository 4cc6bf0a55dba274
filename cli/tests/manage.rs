//! Commands for operators against a real server: images, fences, labels, stores, invalid transactions. Exit
//! codes, text and JSON.

mod output;
mod uncleaned;

use std::io::Write;
use std::process::{Command, Output, Stdio};

use crate::common::Served;
use serde_json::Value;
use seriatim_core::{BeginOptions, ChangeSet, CommitError, Status, WritePointer};

fn changes(key: &str) -> ChangeSet {
    ChangeSet::of_writes([key.as_bytes()])
}

/// Feeds an image to `image show -`.
fn show(image: &[u8], arguments: &[&str]) -> (i32, Output) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim"));
    command.args(["image", "show", "-"]).args(arguments);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let _ = child.stdin.take().unwrap().write_all(image);
    let output = child.wait_with_output().unwrap();
    (output.status.code().unwrap(), output)
}

#[test]
fn image_is_dumped_and_shown_unless_damaged() {
    let served = Served::start(&[]);
    let client = served.connect();
    let (committed, invalid) =
        (client.begin(BeginOptions::default()).unwrap(), client.begin(BeginOptions::default()).unwrap());
    let pointer = committed.write_pointer();
    committed.commit(&changes("k")).unwrap();
    assert!(client.invalidate(invalid.write_pointer()).unwrap());

    let (code, output) = served.ask(&["image", "dump", "-"]);
    let image = output.stdout;
    assert_eq!(code, 0);
    let (code, output) = show(&image, &["-o", "json"]);
    let shown: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(code, 0);
    assert_eq!([&shown["commits"], &shown["open"], &shown["invalid"]], [1, 0, 1]);
    assert!(shown["read_pointer"].as_u64().unwrap() >= pointer.0);

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("image");
    let file = file.to_str().unwrap();
    assert_eq!(served.ask(&["image", "dump", file]).0, 0);
    assert_eq!(show(&std::fs::read(file).unwrap(), &[]).0, 0);
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1, "nothing half written is left");
    let long = directory.path().join("i".repeat(255));
    assert_eq!(served.ask(&["image", "dump", long.to_str().unwrap()]).0, 0);
    let link = directory.path().join("link");
    std::os::unix::fs::symlink(&long, &link).unwrap();
    assert_eq!(served.ask(&["image", "dump", link.to_str().unwrap()]).0, 0);
    assert!(link.is_symlink(), "it is written where the link points to");
    for device in ["/dev/full", "/dev/null"] {
        assert_eq!(served.ask(&["image", "dump", device]).0, i32::from(device == "/dev/full"));
        assert!(!std::fs::metadata(device).unwrap().is_file(), "a device is written to, not replaced");
    }
    let (code, output) = served.ask(&["image", "dump", "/nowhere/at/all"]);
    assert_eq!((code, String::from_utf8_lossy(&output.stderr).contains("/nowhere/at/all")), (1, true));

    for cut in [0, 7, 64, image.len() - 1] {
        let (code, output) = show(&image[..cut], &[]);
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(code, 1, "{error}");
        assert!(error.contains("not an image file") || error.contains("damaged"), "{error}");
    }
}

#[test]
fn fence_counts_open_transactions() {
    let served = Served::start(&["--dev"]);
    let client = served.connect();
    let tx = client.begin(BeginOptions::default()).unwrap();
    let (code, report) = served.json(&["fence", "--wait-secs", "0"]);
    assert_eq!((code, &report["passed"], &report["open"]), (1, &false.into(), &1.into()));
    tx.commit(&changes("k")).unwrap();
    let (code, report) = served.json(&["fence"]);
    assert_eq!((code, &report["passed"]), (0, &true.into()));
}

#[test]
fn labels_follow_the_retention_setting() {
    for (retention, listed, named) in [("committed", true, true), ("active", true, false), ("off", false, false)] {
        let served = Served::start(&["--dev", "--labels", retention]);
        let client = served.connect();
        let winner = client.begin_as(BeginOptions::default(), "billing").unwrap();
        let loser = client.begin(BeginOptions::default()).unwrap();
        let (_, list) = served.json(&["tx", "ls"]);
        let label = &list["transactions"][0]["label"];
        assert_eq!(label.as_str(), listed.then_some("billing"), "{retention}");
        winner.commit(&changes("k")).unwrap();
        match loser.commit(&changes("k")).unwrap_err() {
            seriatim_client::Error::Commit(CommitError::Conflict { label, .. }) => {
                assert_eq!(label.as_deref(), named.then_some("billing"), "{retention}");
            }
            other => panic!("{other}"),
        }
    }
}

#[test]
fn store_can_be_registered_acknowledged_and_removed() {
    let served = Served::start(&["--write-delay-secs", "0"]);
    let client = served.connect();
    let (code, output) = served.ask(&["store", "ls"]);
    assert_eq!(code, 0);
    assert!(String::from_utf8_lossy(&output.stdout).contains("no store is registered"), "{output:?}");
    for changed in [true, false] {
        let (code, report) = served.json(&["store", "register", "purses"]);
        assert_eq!((code, &report["changed"]), (0, &changed.into()));
    }
    let invalid = client.begin(BeginOptions { timeout_ms: Some(1), ..BeginOptions::default() }).unwrap().leave_open();
    while !matches!(client.status(invalid).unwrap(), Status::Invalid(_)) {
        std::thread::yield_now();
    }
    client.begin(BeginOptions::default()).unwrap().commit(&changes("k")).unwrap();
    let (code, bounds) = served.json(&["store", "clean-bound"]);
    let bound = bounds["clean_bound"].as_u64().unwrap();
    assert!(code == 0 && bound > invalid.0, "{bounds}");
    let (code, blocked) = served.json(&["invalid", "blocked"]);
    assert_eq!((code, &blocked["slowest"], &blocked["invalid"]), (0, &"purses".into(), &1.into()));
    assert_eq!((&blocked["holder"]["what"], &blocked["stores"][0]["bound"]), (&"nothing".into(), &0.into()));
    let (code, output) = served.ask(&["store", "ack", "purses", &(bound + 1).to_string(), "--yes"]);
    assert_eq!(code, 1);
    assert!(String::from_utf8_lossy(&output.stderr).contains("was not issued"), "{output:?}");
    let ack = ["store", "ack", "purses", &bound.to_string()];
    assert_eq!(served.ask(&ack).0, 1, "--yes is required");
    assert_eq!(served.json(&[&ack[..], &["--dry-run"]].concat()).1["done"], false);
    assert_eq!(client.state().unwrap().invalid, 1);
    let (code, report) = served.json(&[&ack[..], &["--yes"]].concat());
    assert_eq!((code, &report["bound"], &report["invalid"]), (0, &bound.into(), &0.into()));
    let (code, output) = served.ask(&["store", "remove", "purses"]);
    assert_eq!(code, 1, "{output:?}");
    let (code, report) = served.json(&["store", "remove", "purses", "--yes"]);
    assert_eq!((code, &report["changed"]), (0, &true.into()));
    assert_eq!(served.json(&["store", "ls"]).1["stores"], Value::Array(Vec::new()));
    assert_eq!(served.ask(&["store", "register", &"x".repeat(65)]).0, 2);
}

#[test]
fn invalid_transactions_are_listed_and_truncated_with_yes() {
    let served = Served::start(&[]);
    let client = served.connect();
    let open = client.begin_as(BeginOptions::default(), "nightly").unwrap();
    let invalid: Vec<String> = (0..4)
        .map(|_| {
            let tx = client.begin(BeginOptions::default()).unwrap().leave_open();
            assert!(client.invalidate(tx).unwrap());
            tx.to_string()
        })
        .collect();
    let (code, size) = served.json(&["invalid", "size"]);
    assert_eq!((code, &size["invalid"], &size["excluded"]), (0, &4.into(), &4.into()));
    let (_, list) = served.json(&["invalid", "ls", "--max", "3"]);
    assert_eq!((list["transactions"].as_array().unwrap().len(), &list["more"]), (3, &true.into()));
    client.begin(BeginOptions::default()).unwrap().commit(&changes("k")).unwrap();
    let (_, blocked) = served.json(&["invalid", "blocked"]);
    assert_eq!((&blocked["holder"]["what"], &blocked["holder"]["label"]), (&"open".into(), &"nightly".into()));
    let left = || served.json(&["invalid", "size"]).1["invalid"].as_u64().unwrap();

    let (code, report) = served.json(&["invalid", "truncate", &invalid[0]]);
    assert_eq!((code, &report["done"], left()), (1, &false.into(), 4));
    let named = [&invalid[0], &invalid[1]].map(String::as_str);
    let (code, report) = served.json(&[&["invalid", "truncate", "--yes"], &named[..]].concat());
    assert_eq!((code, &report["forgotten"], left()), (0, &2.into(), 2));
    let (code, report) = served.json(&["invalid", "truncate", &invalid[1], &invalid[2], "--yes"]);
    assert_eq!((code, &report["left"][0].to_string(), left()), (1, &invalid[1], 1));

    let before = ["invalid", "truncate", "--before", "now+1h"];
    assert_eq!(served.json(&before).1["forgotten"], 1);
    let said = served.ask(&["invalid", "truncate", "--before", "0"]).1.stdout;
    assert!(String::from_utf8_lossy(&said).contains("from before 1970-01-01T00:00:00Z"), "{said:?}");
    let (code, output) = served.ask(&[&before[..], &["--yes"]].concat());
    assert!(code == 1 && String::from_utf8_lossy(&output.stderr).contains("is open"), "{output:?}");
    open.commit(&changes("j")).unwrap();
    assert_eq!(served.json(&["invalid", "truncate", "--before", "now-7d", "--yes"]).1["forgotten"], 0);
    assert_eq!(served.json(&[&before[..], &["--yes"]].concat()).1["forgotten"], 1);
    assert_eq!(left(), 0);
    for wrong in ["now-1w", "1796079087692000000"] {
        assert_eq!(served.ask(&["invalid", "truncate", "--before", wrong, "--yes"]).0, 2);
    }
    assert_eq!(served.ask(&["invalid", "truncate", "--yes"]).0, 2, "a selection is required");
}

#[test]
fn abort_and_invalidate_need_yes_and_fail_after_commit() {
    let served = Served::start(&["--dev"]);
    let client = served.connect();
    let begin = || client.begin(BeginOptions::default()).unwrap();
    let open = begin().leave_open();
    let end = |verb: &str, tx: WritePointer, word: &str| {
        let (code, output) = served.ask(&["tx", verb, &tx.to_string(), "-o", "json", word]);
        (code, serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default())
    };
    for verb in ["abort", "invalidate"] {
        let (code, output) = served.ask(&["tx", verb, &open.to_string()]);
        assert!(code == 1 && String::from_utf8_lossy(&output.stderr).contains("--yes"), "{output:?}");
        let (code, told) = end(verb, open, "--dry-run");
        assert_eq!((code, &told["done"], client.status(open).unwrap()), (0, &false.into(), Status::Open));
    }
    for (verb, status) in [("invalidate", "invalid"), ("abort", "aborted")] {
        let (code, told) = end(verb, open, "--yes");
        assert_eq!((code, &told["status"]), (0, &status.into()));
    }

    let committed = begin();
    let tx = committed.write_pointer();
    committed.commit(&changes("k")).unwrap();
    for (verb, word) in [("abort", "--yes"), ("invalidate", "--yes"), ("abort", "--dry-run")] {
        let (code, told) = end(verb, tx, word);
        assert_eq!((code, &told["status"]), (1, &"committed".into()), "{verb} {word}");
    }
    let (_, output) = served.ask(&["tx", "abort", &tx.to_string(), "--yes"]);
    assert!(String::from_utf8_lossy(&output.stdout).starts_with("nothing was done: "), "{output:?}");
}

#[test]
fn invalid_arguments_are_usage_errors() {
    let served = Served::start(&["--dev"]);
    for wrong in [
        &["invalid"][..],
        &["invalid", "truncate"],
        &["invalid", "truncate", "seven"],
        &["invalid", "truncate", "0"],
        &["invalid", "truncate", "7", "--before", "now"],
        &["invalid", "truncate", "--before", "now 6h"],
        &["invalid", "truncate", "--before", "now/1d"],
        &["tx", "conflicts", "--table", "purses"],
        &["tx", "conflicts", "--key", "anna", "--table", &"x".repeat(256)],
        &["store", "register", ""],
        &["store", "ack", "data"],
        &["image", "dump"],
        &["fence", "--wait-secs", "-1"],
    ] {
        let (code, output) = served.ask(wrong);
        assert_eq!((code, output.stdout.len()), (2, 0), "{wrong:?}");
        assert!(!output.stderr.is_empty(), "{wrong:?}");
    }
}

#[test]
fn standalone_server_is_found_but_refuses_member_changes() {
    let served = Served::start(&["--dev"]);
    let (code, members) = served.json(&["cluster", "status"]);
    assert_eq!((code, &members["told_by"], &members["leader"]), (0, &0.into(), &Value::Null));
    let add = ["cluster", "add", "2", "--peer", "b:7602", "--client", "b:7600"];
    for (arguments, says) in [
        (&add[..], "not a cluster member"),
        (&["cluster", "promote", "0"], "IDs start at 1"),
        (&["cluster", "remove", "1"], "--yes"),
        (&["cluster", "remove", "1", "--yes"], "not a cluster member"),
    ] {
        let (code, output) = served.ask(arguments);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(code == 1 && error.contains(says), "{arguments:?}: {error}");
    }

    // No server listens at the first address.
    let seriatim = |arguments: &[&str]| Command::new(env!("CARGO_BIN_EXE_seriatim")).args(arguments).output().unwrap();
    let among = format!("127.0.0.1:1,{}", served.address);
    let output = seriatim(&["status", "-o", "json", "--addr", &among]);
    let status: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(status["address"], *served.address);
    let output = seriatim(&["bench", "tx", "--secs", "0.1", "--warmup-secs", "0", "--addr", &among]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let output = seriatim(&["status", "--addr", "127.0.0.1:1,127.0.0.1:2"]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("127.0.0.1:1,127.0.0.1:2"), "{error}");
}

#[test]
fn timestamps_are_issued_decoded_and_encoded() {
    let served = Served::start(&["--dev"]);
    let (code, taken) = served.json(&["ts", "get", "-n", "3"]);
    assert_eq!((code, taken["count"].as_u64()), (0, Some(3)));
    let said = |arguments: &[&str]| {
        let output = Command::new(env!("CARGO_BIN_EXE_seriatim")).args(arguments).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let decoded = said(&["ts", "decode", "1790000000123000042"]);
    assert_eq!(decoded, "1790000000123000042  2026-09-21T14:13:20.123Z, number 42 of its millisecond\n");
    assert!(said(&["ts", "encode", "1790000000123"]).starts_with("1790000000123000000  "));
}

#[test]
fn check_perf_tests_the_data_disk_and_fails_on_tmpfs() {
    let check = |data: &std::path::Path, output: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim"));
        let output = command.args(["check", "perf", "--secs", "1", "-o", output, "--data"]).arg(data).output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    };
    let (code, report) = check("/dev/shm/seriatim-data".as_ref(), "table");
    let first = report.lines().next().unwrap_or_default();
    assert!(code == 3 && report.ends_with("FAIL\n"), "{report}");
    assert!(first.starts_with("FAILED  file system") && first.contains("put --data on a disk"), "{report}");

    // The verdict depends on the disk's speed, so both are accepted.
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (code, report) = check(&directory.path().join("data"), "json");
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(code, if report["failed"] == true { 3 } else { 0 });
    let (file_system, syncs) = (&report["findings"][0], report["syncs"].as_u64());
    assert!(file_system["passed"] == true && syncs > Some(0) && report["sync_p50_us"].as_u64() > Some(0), "{report}");
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0, "nothing is left");
}
