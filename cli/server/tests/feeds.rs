//! The settings of feeds, and what the admin port says of them.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use serde_json::{Value, json};
use seriatim_client::{Client, ClientOptions, Error};
use seriatim_core::feed::{FeedError, FeedId, FeedRequest, PIECE_OVERHEAD_BYTES, TailCause};
use seriatim_core::{BeginOptions, ChangeSet, StoreName};

fn get(address: &str, path: &str) -> String {
    let (mut stream, mut reply) = (TcpStream::connect(address).unwrap(), String::new());
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes()).unwrap();
    stream.read_to_string(&mut reply).unwrap();
    reply.split_once("\r\n\r\n").unwrap().1.to_owned()
}

#[test]
fn feed_alarms_name_their_holder() {
    let (directory, mut command) = (tempfile::tempdir().unwrap(), Command::new(env!("CARGO_BIN_EXE_seriatim-server")));
    command.args(["serve", "--dev", "--listen", "127.0.0.1:0", "--feed-tail-mb", "2", "--feed-consumer-mb", "1"]);
    let (_server, ports) = seriatim_kit::serve(&mut command, &directory.path().join("ports")).unwrap();
    let (client, admin) = (Client::connect(&ports.client, ClientOptions::default()).unwrap(), ports.admin.unwrap());
    let (feed, [store, consumer]) = (FeedId(7), ["bern", "search"].map(|name| StoreName::new(name).unwrap()));
    client.feed(&FeedRequest::Create { feed, stores: vec![store.clone()] }).unwrap();
    client.feed(&FeedRequest::Hold { feed, holder: consumer, from: None, limits: None }).unwrap();
    let writes = vec![0; (512 << 10) - PIECE_OVERHEAD_BYTES];
    let commit = || {
        let tx = client.begin(BeginOptions::default()).unwrap().leave_open();
        client.commit_with_writes(tx, &ChangeSet::default(), feed, &writes)
    };
    (0..4).for_each(|_| _ = commit().unwrap());
    let full = FeedError::TailFull { cause: TailCause::Store(store), bytes_max: 2 << 20 };
    assert!(matches!(commit(), Err(Error::Feed(refusal)) if refusal == full));

    let status = seriatim_kit::until("the alarms are raised", || {
        let status: Value = serde_json::from_str(&get(&admin, "/status")).unwrap();
        (status["alarms"].as_array().unwrap().len() == 3).then_some(status)
    });
    let holders = status["feeds"][0]["holders"].as_array().unwrap().iter();
    let causes: Value = holders.map(|holder| json!([holder["name"], holder["kind"], holder["alarms"]])).collect();
    let expected =
        json!([["bern", "store", ["tail_full", "tail_half_full"]], ["search", "dropped", ["consumer_dropped"]]]);
    assert_eq!(causes, expected);
    let metrics = get(&admin, "/metrics");
    let samples =
        ["s 1", "_entries_total 4", "_tail_bytes 2097152", "_tail_used_ratio 1.0", "_dropped_consumers_total 1"];
    for sample in samples {
        assert!(metrics.contains(&format!("\nseriatim_feed{sample}\n")), "{sample}: {metrics}");
    }
}

#[test]
fn size_beyond_half_of_all_tails_is_refused() {
    for flag in ["--feed-tail-mb", "--feed-consumer-mb"] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim-server"));
        let output = command.args(["serve", "--dev", "--listen", "127.0.0.1:0", flag, "513"]).output().unwrap();
        let message = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && message.contains(flag) && message.contains("512"), "{message}");
    }
}
