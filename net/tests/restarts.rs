//! The log stays bounded over many short runs of a server.

use seriatim_core::CommitNumber;
use seriatim_wal::Files;

use crate::common::harness::{Harness, Machine};

/// Each run commits once and crashes. No run writes enough for an image by itself.
fn assert_bounded(machine: &Machine, start: impl Fn() -> Harness) {
    for run in 1..=100 {
        let mut server = start();
        server.settle_down();
        let client = server.connect(1);
        let (tx, _) = server.begin(client);
        assert_eq!(server.commit(client, tx, &["a"]), Ok(CommitNumber(run)));
        assert!(run - server.report.image.unwrap_or(0) <= 20, "run {run} replays from {:?}", server.report.image);
        let files = machine.disk.clone().list().unwrap().files.len();
        assert!(files <= 45, "{files} files in run {run}");
    }
}

#[test]
fn often_restarted_server_saves_images() {
    let machine = Machine::new();
    assert_bounded(&machine, || machine.start());
}

#[cfg(feature = "cluster")]
#[test]
fn often_restarted_member_saves_images() {
    let machine = Machine::of_member(seriatim_net::ClusterStart::Founder);
    assert_bounded(&machine, || machine.start_member(&Default::default()));
}
