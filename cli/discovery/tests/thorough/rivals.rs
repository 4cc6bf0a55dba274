//! Other transaction servers, and nodes that an operator wrote.

use seriatim_discovery::{Error, Rival, Settings};
use seriatim_kit::wait_until;
use zookeeper_client::CreateMode;

use crate::support::{Chroot, ELECTION, Member, REGISTRY, SEQUENCER_AS_UUID, record};

/// Enters the election as a Tephra server does.
fn add_tephra_server(zk: &Chroot) -> String {
    let prefix = format!("{ELECTION}/00000000-1111-4222-8333-444444444444-");
    zk.create(&prefix, "java.example", CreateMode::EphemeralSequential)
}

fn refusal(settings: Settings) -> Rival {
    match Member::start(settings, true).map(drop) {
        Err(Error::Rival(rival)) => rival,
        other => panic!("expected a rival, got {other:?}"),
    }
}

#[test]
fn another_address_refuses_the_start() {
    let zk = Chroot::new();
    let node = zk.absolute(&zk.create(&format!("{REGISTRY}/other"), record("java.example"), CreateMode::Ephemeral));
    let other_port = Settings { port: 15166, ..zk.settings("java.example") };
    for settings in [zk.settings("a.example"), other_port] {
        let rival = refusal(settings);
        assert_eq!(rival, Rival::Announced { node: node.clone(), address: "java.example:15165".into() });
        assert!(rival.to_string().contains(&node) && rival.to_string().contains("stop that server"));
    }
    assert_eq!(zk.announced(), ["java.example"]);
    assert!(zk.children(ELECTION).is_empty());
}

#[test]
fn an_elected_tephra_server_refuses_the_start() {
    let zk = Chroot::new();
    let node = add_tephra_server(&zk);
    let expected = Rival::Elected { node: zk.absolute(&node), host: "java.example".into() };
    assert_eq!(refusal(zk.settings("a.example")), expected);
    assert_eq!(zk.children(ELECTION), [node]);
    assert!(zk.read(REGISTRY).is_none(), "the server was never announced");
}

#[test]
fn a_follower_of_another_sequencer_refuses_the_start() {
    let zk = Chroot::new();
    let _other = Member::start(Settings { sequencer: "f".repeat(32), ..zk.settings("b.example") }, false).unwrap();
    assert!(matches!(refusal(zk.settings("a.example")), Rival::Elected { host, .. } if host == "b.example"));
}

#[test]
fn nodes_with_our_address_or_none_are_left_alone() {
    let zk = Chroot::new();
    let nodes = [
        zk.create(&format!("{REGISTRY}/by-hand"), record("A.example"), CreateMode::Persistent),
        zk.create(&format!("{REGISTRY}/malformed"), "{", CreateMode::Persistent),
    ];
    drop(Member::leader(zk.settings("a.example")));
    assert_eq!(zk.children(REGISTRY), nodes);
}

#[test]
fn a_later_rival_suspends_the_announcement() {
    let zk = Chroot::new();
    let leader = Member::leader(zk.settings("a.example"));
    let node = zk.create(&format!("{REGISTRY}/other"), record("java.example"), CreateMode::Ephemeral);
    leader.wait_until_announced(false);
    assert_eq!(zk.announced(), ["java.example"]);
    assert!(matches!(leader.announcer.rival(), Some(Rival::Announced { .. })));

    zk.delete(&node);
    leader.wait_until_announced(true);
    assert_eq!(leader.announcer.rival(), None);
}

#[test]
fn a_waiting_tephra_server_stays_behind_across_a_restart() {
    let zk = Chroot::new();
    let leader = Member::leader(zk.settings("a.example"));
    let announcement = zk.children(REGISTRY);
    let tephra = add_tephra_server(&zk);
    let guard = format!("{ELECTION}/{SEQUENCER_AS_UUID}--000000001");
    wait_until("the guard exists", || zk.read(&guard).is_some());
    assert_eq!(zk.children(REGISTRY), announcement);

    drop(leader);
    assert_eq!(zk.children(ELECTION), [tephra.clone(), guard.clone()]);
    let _leader = Member::leader(zk.settings("a.example"));
    assert!(zk.read(&guard).is_some());

    zk.delete(&tephra);
    wait_until("the guard is gone", || zk.read(&guard).is_none());
}
