//! A ZooKeeper that is unreachable, hangs, restarts or ends the session.

use std::time::{Duration, Instant};

use zookeeper_client::CreateMode;

use crate::relay::{Mode, Relay};
use crate::support::{Chroot, ELECTION, Member, REGISTRY, connect, record, wait_until};
use crate::zookeeper::ZooKeeper;

/// The promised second, with a margin for a busy machine. A session lasts five times as long.
const STOP_LIMIT: Duration = Duration::from_secs(2);

fn time_to_stop(member: Member) -> Duration {
    let started = Instant::now();
    drop(member);
    started.elapsed()
}

#[test]
fn nodes_are_created_again_after_the_session_expires() {
    let Some(zk) = Chroot::new() else { return };
    let relay = Relay::start(Mode::Forward(zk.address));
    let _leader = Member::leader(zk.settings_via(relay.address, "a.example"));
    let owner = |directory| Some(zk.read(zk.children(directory).first()?)?.1.ephemeral_owner);
    let expired = owner(REGISTRY).unwrap();
    relay.expire_session();
    wait_until("a new session has a node", || owner(REGISTRY).is_some_and(|session| session != expired));
    assert_eq!(owner(ELECTION), owner(REGISTRY));
    assert_eq!(zk.announced(), ["a.example"]);
}

#[test]
fn the_session_moves_on_from_a_frozen_server() {
    let Some(zk) = Chroot::new() else { return };
    let relays = [Mode::Forward(zk.address), Mode::Refuse].map(Relay::start);
    let mut settings = zk.settings_via(relays[1].address, "a.example");
    settings.quorum = format!("{},{}", relays[0].address, settings.quorum);
    let leader = Member::leader(settings);
    let nodes = zk.children(ELECTION);
    relays[1].set(Mode::Forward(zk.address));
    relays[0].set(Mode::Hang);
    leader.set_leader(false);
    wait_until("the node is gone", || zk.announced().is_empty());
    leader.set_leader(true);
    wait_until("it is announced again", || zk.announced() == ["a.example"]);
    assert_eq!(zk.children(ELECTION), nodes, "it keeps its place in the election");
}

#[test]
fn the_announcement_outlasts_a_restart_of_zookeeper() {
    let Some(mut server) = ZooKeeper::start() else { return };
    let mut zk = Chroot::on(&server);
    let relay = Relay::start(Mode::Forward(server.address));
    let leader = Member::leader(zk.settings_via(relay.address, "a.example"));
    relay.set(Mode::Refuse);
    server.restart();
    zk.client = connect(server.address);
    leader.wait_until_announced(false);

    relay.set(Mode::Forward(server.address));
    leader.wait_until_announced(true);
    assert_eq!(zk.announced(), ["a.example"]);
    leader.set_leader(false);
    wait_until("the node is gone", || zk.announced().is_empty());
}

#[test]
fn a_start_without_zookeeper_checks_for_rivals_later() {
    let Some(zk) = Chroot::new() else { return };
    let rival = zk.create(&format!("{REGISTRY}/other"), record("java.example"), CreateMode::Ephemeral);
    let relay = Relay::start(Mode::Refuse);
    let leader = Member::start(zk.settings_via(relay.address, "a.example"), true).unwrap();
    assert!(!leader.announcer.is_announced());

    relay.set(Mode::Forward(zk.address));
    wait_until("the rival is found", || leader.announcer.rival().is_some());
    assert_eq!(zk.read(REGISTRY).unwrap().1.cversion, 1, "only the rival has ever had a node");
    zk.delete(&rival);
    leader.wait_until_announced(true);
}

#[test]
fn a_hanging_quorum_delays_start_and_stop_only_briefly() {
    let Some(zk) = Chroot::new() else { return };
    let mut settings = zk.settings("a.example");
    // Trying each of these takes 10 s.
    settings.quorum = Vec::from_iter((0..10).map(|_| Relay::start(Mode::Hang).address.to_string())).join(",");
    let started = Instant::now();
    let leader = Member::start(settings, true).unwrap();
    assert!(started.elapsed() < Duration::from_secs(5));
    assert!(!leader.announcer.is_announced());
    assert!(time_to_stop(leader) < STOP_LIMIT);
}

#[test]
fn a_stop_does_not_wait_for_a_hanging_session() {
    let Some(zk) = Chroot::new() else { return };
    let relay = Relay::start(Mode::Forward(zk.address));
    let leader = Member::leader(zk.settings_via(relay.address, "a.example"));
    relay.set(Mode::Hang);
    assert!(time_to_stop(leader) < STOP_LIMIT);
    assert_eq!(zk.announced(), ["a.example"], "the node lasts as long as its session");
}
