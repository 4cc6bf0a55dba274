//! Commands for operators against a real server: images, fences, labels, stores, invalid transactions. Exit
//! codes, text and JSON.

mod output;
mod uncleaned;

use crate::common::{Served, changes, commit, feed, run};
use serde_json::Value;
use seriatim_core::{BeginOptions, CommitError, Status, WritePointer};

#[test]
fn image_is_dumped_and_shown_unless_damaged() {
    let served = Served::start(&[]);
    let client = served.connect();
    let (committed, invalid) =
        (client.begin(BeginOptions::default()).unwrap(), client.begin(BeginOptions::default()).unwrap());
    let pointer = committed.write_pointer();
    committed.commit(&changes("k")).unwrap();
    assert!(client.invalidate(invalid.write_pointer()).unwrap());

    let dumped = served.run("image dump -");
    assert_eq!(dumped.code, 0);
    let (image, shown) = (&dumped.stdout, feed("image show - -o json", &dumped.stdout).ok());
    assert_eq!([&shown["commits"], &shown["open"], &shown["invalid"]], [1, 0, 1]);
    assert!(shown["read_pointer"].as_u64().unwrap() >= pointer.0);

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("image");
    let file = file.to_str().unwrap();
    assert_eq!(served.ask(&["image", "dump", file]).code, 0);
    assert_eq!(feed("image show -", &std::fs::read(file).unwrap()).code, 0);
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1, "nothing half written is left");
    let long = directory.path().join("i".repeat(255));
    assert_eq!(served.ask(&["image", "dump", long.to_str().unwrap()]).code, 0);
    let link = directory.path().join("link");
    std::os::unix::fs::symlink(&long, &link).unwrap();
    assert_eq!(served.ask(&["image", "dump", link.to_str().unwrap()]).code, 0);
    assert!(link.is_symlink(), "it is written where the link points to");
    for device in ["/dev/full", "/dev/null"] {
        assert_eq!(served.ask(&["image", "dump", device]).code, i32::from(device == "/dev/full"));
        assert!(!std::fs::metadata(device).unwrap().is_file(), "a device is written to, not replaced");
    }
    served.run("image dump /nowhere/at/all").fails(1, "/nowhere/at/all");

    for cut in [0, 7, 64, image.len() - 1] {
        let error = feed("image show -", &image[..cut]).fails(1, "");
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
    let client = served.connect().with_registered_stores();
    served.run("store ls").prints(0, "no store is registered");
    for changed in [true, false] {
        let (code, report) = served.json(&["store", "register", "purses"]);
        assert_eq!((code, &report["changed"]), (0, &changed.into()));
    }
    let invalid = client.begin(BeginOptions { timeout_ms: Some(1), ..BeginOptions::default() }).unwrap().leave_open();
    while !matches!(client.status(invalid).unwrap(), Status::Invalid(_)) {
        std::thread::yield_now();
    }
    commit(&client, "k");
    let (code, bounds) = served.json(&["store", "clean-bound"]);
    let bound = bounds["clean_bound"].as_u64().unwrap();
    assert!(code == 0 && bound > invalid.0, "{bounds}");
    let (code, blocked) = served.json(&["invalid", "blocked"]);
    assert_eq!((code, &blocked["slowest"], &blocked["invalid"]), (0, &"purses".into(), &1.into()));
    assert_eq!((&blocked["holder"]["what"], &blocked["stores"][0]["bound"]), (&"nothing".into(), &0.into()));
    served.run(&format!("store ack purses {} --yes", bound + 1)).fails(1, "was not issued");
    let ack = ["store", "ack", "purses", &bound.to_string()];
    assert_eq!(served.ask(&ack).code, 1, "--yes is required");
    assert_eq!(served.json(&[&ack[..], &["--dry-run"]].concat()).1["done"], false);
    assert_eq!(client.state().unwrap().invalid, 1);
    let (code, report) = served.json(&[&ack[..], &["--yes"]].concat());
    assert_eq!((code, &report["bound"], &report["invalid"]), (0, &bound.into(), &0.into()));
    assert_eq!(served.run("store remove purses").code, 1);
    let (code, report) = served.json(&["store", "remove", "purses", "--yes"]);
    assert_eq!((code, &report["changed"]), (0, &true.into()));
    assert_eq!(served.json(&["store", "ls"]).1["stores"], Value::Array(Vec::new()));
    assert_eq!(served.ask(&["store", "register", &"x".repeat(65)]).code, 2);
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
    commit(&client, "k");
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
    assert!(served.run("invalid truncate --before 0").out().contains("from before 1970-01-01T00:00:00Z"));
    served.ask(&[&before[..], &["--yes"]].concat()).fails(1, "is open");
    open.commit(&changes("j")).unwrap();
    assert_eq!(served.json(&["invalid", "truncate", "--before", "now-7d", "--yes"]).1["forgotten"], 0);
    assert_eq!(served.json(&[&before[..], &["--yes"]].concat()).1["forgotten"], 1);
    assert_eq!(left(), 0);
    for wrong in ["now-1w", "1796079087692000000"] {
        assert_eq!(served.ask(&["invalid", "truncate", "--before", wrong, "--yes"]).code, 2);
    }
    assert_eq!(served.ask(&["invalid", "truncate", "--yes"]).code, 2, "a selection is required");
}

#[test]
fn abort_and_invalidate_need_yes_and_fail_after_commit() {
    let served = Served::start(&["--dev"]);
    let client = served.connect();
    let open = client.begin(BeginOptions::default()).unwrap().leave_open();
    let end = |verb: &str, tx: WritePointer, word: &str| served.json(&["tx", verb, &tx.to_string(), word]);
    for verb in ["abort", "invalidate"] {
        served.run(&format!("tx {verb} {open}")).fails(1, "--yes");
        let (code, told) = end(verb, open, "--dry-run");
        assert_eq!((code, &told["done"], client.status(open).unwrap()), (0, &false.into(), Status::Open));
    }
    for (verb, status) in [("invalidate", "invalid"), ("abort", "aborted")] {
        let (code, told) = end(verb, open, "--yes");
        assert_eq!((code, &told["status"]), (0, &status.into()));
    }

    let tx = commit(&client, "k");
    for (verb, word) in [("abort", "--yes"), ("invalidate", "--yes"), ("abort", "--dry-run")] {
        let (code, told) = end(verb, tx, word);
        assert_eq!((code, &told["status"]), (1, &"committed".into()), "{verb} {word}");
    }
    assert!(served.run(&format!("tx abort {tx} --yes")).out().starts_with("nothing was done: "));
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
        let ended = served.ask(wrong);
        assert_eq!((ended.code, ended.out(), ended.errors.is_empty()), (2, "", false), "{wrong:?}");
    }
}

#[test]
fn standalone_server_is_found_but_refuses_member_changes() {
    let served = Served::start(&["--dev"]);
    let (code, members) = served.json(&["cluster", "status"]);
    assert_eq!((code, &members["told_by"], &members["leader"]), (0, &0.into(), &Value::Null));
    served.run("cluster add 2 --peer b:7602 --client b:7600").fails(1, "not a cluster member");
    served.run("cluster promote 0").fails(1, "IDs start at 1");
    served.run("cluster remove 1").fails(1, "--yes");
    served.run("cluster remove 1 --yes").fails(1, "not a cluster member");

    // No server listens at the first address.
    let among = format!("127.0.0.1:1,{}", served.address);
    assert_eq!(run(&format!("status -o json --addr {among}")).ok()["address"], *served.address);
    run(&format!("bench tx --secs 0.1 --warmup-secs 0 --addr {among}")).prints(0, "");
    run("status --addr 127.0.0.1:1,127.0.0.1:2").fails(1, "127.0.0.1:1,127.0.0.1:2");
}

#[test]
fn timestamps_are_issued_decoded_and_encoded() {
    let served = Served::start(&["--dev"]);
    let (code, taken) = served.json(&["ts", "get", "-n", "3"]);
    assert_eq!((code, taken["count"].as_u64()), (0, Some(3)));
    let decoded = run("ts decode 1790000000123000042").prints(0, "");
    assert_eq!(decoded, "1790000000123000042  2026-09-21T14:13:20.123Z, number 42 of its millisecond\n");
    assert!(run("ts encode 1790000000123").out().starts_with("1790000000123000000  "));
}

#[test]
fn check_perf_tests_the_data_disk_and_fails_on_tmpfs() {
    let report = run("check perf --secs 1 -o table --data /dev/shm/seriatim-data").prints(3, "");
    let first = report.lines().next().unwrap_or_default();
    assert!(report.ends_with("FAIL\n"), "{report}");
    assert!(first.starts_with("FAILED  file system") && first.contains("put --data on a disk"), "{report}");

    // The verdict depends on the disk's speed, so both are accepted.
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let data = directory.path().join("data");
    let (code, report) = crate::common::report("check perf --secs 1", &["--data", data.to_str().unwrap()]);
    assert_eq!(code, if report["failed"] == true { 3 } else { 0 });
    let (file_system, syncs) = (&report["findings"][0], report["syncs"].as_u64());
    assert!(file_system["passed"] == true && syncs > Some(0) && report["sync_p50_us"].as_u64() > Some(0), "{report}");
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0, "nothing is left");
}
