//! A ZooKeeper that is unreachable, hangs, restarts or ends the session.

use std::net::TcpStream;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use seriatim_kit::{Fault, Link, Proxy, Unit, Way, wait_until};
use zookeeper_client::CreateMode;

use crate::support::{Chroot, ELECTION, Member, REGISTRY, connect, faulty, record};
use crate::zookeeper::ZooKeeper;

/// The promised second, with a margin for a busy machine. A session lasts five times as long.
const STOP_LIMIT: Duration = Duration::from_secs(2);
/// ZooKeeper's request to end the session: length, request number and operation.
const CLOSE_SESSION: [i32; 3] = [8, i32::MAX, -11];

fn time_to_stop(member: Member) -> Duration {
    let started = Instant::now();
    drop(member);
    started.elapsed()
}

#[test]
fn nodes_are_created_again_after_the_session_expires() {
    let zk = Chroot::new();
    let relay = Proxy::to(zk.address).unwrap();
    let _leader = Member::leader(zk.settings_via(relay.address(), "a.example"));
    let owner = |directory| Some(zk.read(zk.children(directory).first()?)?.1.ephemeral_owner);
    let expired = owner(REGISTRY).unwrap();
    // The client learns of this as of an expiry, but 10 s sooner.
    relay.links().pop().unwrap().send(Way::Request, &CLOSE_SESSION.map(i32::to_be_bytes).concat()).unwrap();
    wait_until("a new session has a node", || owner(REGISTRY).is_some_and(|session| session != expired));
    assert_eq!(owner(ELECTION), owner(REGISTRY));
    assert_eq!(zk.announced(), ["a.example"]);
}

#[test]
fn the_session_moves_on_from_a_frozen_server() {
    let zk = Chroot::new();
    let relays = [Fault::None, Fault::Cut].map(|fault| faulty(zk.address, fault));
    let mut settings = zk.settings_via(relays[1].address(), "a.example");
    settings.quorum = format!("{},{}", relays[0].address(), settings.quorum);
    let leader = Member::leader(settings);
    let nodes = zk.children(ELECTION);
    relays[1].fault(Fault::None);
    relays[0].fault(Fault::Hang);
    leader.set_leader(false);
    wait_until("the node is gone", || zk.announced().is_empty());
    leader.set_leader(true);
    wait_until("it is announced again", || zk.announced() == ["a.example"]);
    assert_eq!(zk.children(ELECTION), nodes, "it keeps its place in the election");
}

#[test]
fn the_announcement_outlasts_a_restart_of_zookeeper() {
    let mut server = ZooKeeper::start();
    let mut zk = Chroot::on(&server);
    let address = Arc::new(Mutex::new(server.address));
    let current = Arc::clone(&address);
    let relay =
        Proxy::routing(Unit::Bytes, move || Ok((TcpStream::connect(*current.lock().unwrap())?, Link::send))).unwrap();
    let leader = Member::leader(zk.settings_via(relay.address(), "a.example"));
    relay.fault(Fault::Cut);
    server.restart();
    zk.client = connect(server.address);
    leader.wait_until_announced(false);

    *address.lock().unwrap() = server.address;
    relay.fault(Fault::None);
    leader.wait_until_announced(true);
    assert_eq!(zk.announced(), ["a.example"]);
    leader.set_leader(false);
    wait_until("the node is gone", || zk.announced().is_empty());
}

#[test]
fn a_start_without_zookeeper_checks_for_rivals_later() {
    let zk = Chroot::new();
    let rival = zk.create(&format!("{REGISTRY}/other"), record("java.example"), CreateMode::Ephemeral);
    let relay = faulty(zk.address, Fault::Cut);
    let leader = Member::start(zk.settings_via(relay.address(), "a.example"), true).unwrap();
    assert!(!leader.announcer.is_announced());

    relay.fault(Fault::None);
    wait_until("the rival is found", || leader.announcer.rival().is_some());
    assert_eq!(zk.read(REGISTRY).unwrap().1.cversion, 1, "only the rival has ever had a node");
    zk.delete(&rival);
    leader.wait_until_announced(true);
}

#[test]
fn a_hanging_quorum_delays_start_and_stop_only_briefly() {
    let zk = Chroot::new();
    let mut settings = zk.settings("a.example");
    // Trying each of these takes 10 s.
    settings.quorum = Vec::from_iter((0..10).map(|_| faulty(zk.address, Fault::Hang).address().to_string())).join(",");
    let started = Instant::now();
    let leader = Member::start(settings, true).unwrap();
    assert!(started.elapsed() < Duration::from_secs(5));
    assert!(!leader.announcer.is_announced());
    assert!(time_to_stop(leader) < STOP_LIMIT);
}

#[test]
fn a_stop_does_not_wait_for_a_hanging_session() {
    let zk = Chroot::new();
    let relay = Proxy::to(zk.address).unwrap();
    let leader = Member::leader(zk.settings_via(relay.address(), "a.example"));
    relay.fault(Fault::Hang);
    assert!(time_to_stop(leader) < STOP_LIMIT);
    assert_eq!(zk.announced(), ["a.example"], "the node lasts as long as its session");
}
