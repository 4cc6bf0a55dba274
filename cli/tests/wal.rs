//! Inspection of an offline data directory: segments, groups, records and images. Damage is reported with file and
//! offset, and nothing is modified.

use std::collections::BTreeMap;
use std::path::Path;

use crate::common::{Ended, Served, command, commit, run};
use serde_json::Value;
use seriatim_core::BeginOptions;
use seriatim_wal::GROUP_HEADER_BYTES;

/// Commits in each test directory.
const COMMITS: u64 = 20;

/// The JSON values on the lines of the output.
fn json(arguments: &[&str]) -> (i32, Vec<Value>) {
    let ended = Ended::after(command("").args(arguments).args(["-o", "json"]));
    (ended.code, ended.out().lines().map(|line| serde_json::from_str(line).unwrap()).collect())
}

/// A server with some commits and an invalid transaction.
fn served() -> Served {
    let served = Served::start(&[]);
    let client = served.connect();
    for number in 0..COMMITS {
        commit(&client, number.to_le_bytes());
    }
    let invalid = client.begin(BeginOptions::default()).unwrap();
    assert!(client.invalidate(invalid.write_pointer()).unwrap());
    served
}

fn content(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    let files = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    files.map(|path| (path.display().to_string(), std::fs::read(path).unwrap())).collect()
}

#[test]
fn inspection_shows_the_log_and_changes_nothing() {
    let served = served();
    let path = served.data();
    let data = path.to_str().unwrap();
    assert!(run(&format!("wal ls {data}")).fails(1, "in use by a server").contains("copy"));
    let _directory = served.kill();

    let before = content(&path);
    let (code, listed) = json(&["wal", "ls", data]);
    let segments = listed[0]["segments"].as_array().unwrap();
    assert_eq!((code, &segments[0]["state"], &segments[0]["first"]), (0, &"used".into(), &1.into()));
    assert!(segments.iter().skip(1).all(|segment| segment["state"] == "ready"), "{segments:?}");

    let (code, groups) = json(&["wal", "inspect", data, "--records"]);
    assert_eq!(code, 0);
    let events: Vec<&Value> = groups.iter().flat_map(|group| group["events"].as_array().unwrap()).collect();
    let count = |what: &str| events.iter().filter(|event| event["event"] == what).count() as u64;
    assert_eq!((count("commit"), count("invalidated"), count("start")), (COMMITS, 1, 1));
    assert!(events.iter().zip(1u64..).all(|(event, record)| event["record"] == record), "{events:?}");
    assert_eq!(groups.last().unwrap()["commits"], COMMITS);
    assert_eq!(segments[0]["last"], events.len() as u64);

    let (code, last) = json(&["wal", "tail", data, "-n", "3"]);
    assert_eq!(code, 0);
    assert!(last.iter().eq(&events[events.len() - 3..].iter().map(|event| (*event).clone()).collect::<Vec<_>>()));
    assert_eq!(json(&["wal", "inspect", data, "--limit", "2"]).1.len(), 2);
    assert_eq!(json(&["wal", "inspect", data, "--segment", "99"]).0, 1);

    let (code, verified) = json(&["wal", "verify", data]);
    let (verified, state) = (&verified[0], &verified[0]["state"]);
    assert_eq!((code, &verified["ok"], &state["commits"]), (0, &true.into(), &COMMITS.into()));
    assert_eq!([&state["open"], &state["invalid"]], [0, 1]);

    let image = path.parent().unwrap().join("dumped");
    let image = image.to_str().unwrap();
    assert_eq!(run(&format!("image dump {image} --data {data}")).code, 0);
    let (code, shown) = json(&["image", "show", image]);
    assert_eq!((code, &shown[0]["commits"], &shown[0]["invalid"]), (0, &COMMITS.into(), &1.into()));
    assert_eq!(json(&["image", "verify", image]).0, 0);
    assert_eq!(json(&["image", "ls", data]).1[0], Value::Array(Vec::new()));
    assert!(content(&path) == before, "inspection is read-only");
}

#[test]
fn damage_is_named_by_file_and_offset() {
    let served = served();
    let path = served.data();
    let data = path.to_str().unwrap().to_owned();
    let _directory = served.kill();
    let (_, groups) = json(&["wal", "inspect", &data]);
    // A pause in the commits leaves a closing group, which has no record to damage.
    let damaged = (3..).find(|index| groups[*index]["records"] != 0).unwrap();
    let offset = groups[damaged]["offset"].as_u64().unwrap();
    let segment = path.join("segment-00000000000000000001");
    let mut file = std::fs::read(&segment).unwrap();
    file[offset as usize + GROUP_HEADER_BYTES] ^= 1;
    std::fs::write(&segment, file).unwrap();
    let (code, verified) = json(&["wal", "verify", &data]);
    let refusal = verified[0]["refusals"][0].as_str().unwrap();
    assert_eq!((code, &verified[0]["ok"]), (3, &false.into()));
    assert!(refusal.contains("segment-00000000000000000001"), "{refusal}");
    assert!(refusal.contains(&format!("byte {offset}")) && refusal.contains("restore"), "{refusal}");
    // The intact groups before the damage can still be inspected.
    assert_eq!(json(&["wal", "inspect", &data]).1.len(), damaged);
    run(&format!("wal tail {data}")).fails(1, "is damaged at byte");
}

#[test]
fn empty_directory_and_invalid_image_are_reported() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_str().unwrap();
    for command in ["ls", "verify", "tail", "inspect"] {
        run(&format!("wal {command} {path}")).fails(1, "not a data directory");
    }
    std::fs::write(directory.path().join("image"), b"not one").unwrap();
    let (code, verified) = json(&["image", "verify", directory.path().join("image").to_str().unwrap()]);
    assert_eq!((code, &verified[0][0]["whole"]), (3, &false.into()));
}
