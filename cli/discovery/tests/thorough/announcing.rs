//! The nodes of one sequencer, as leadership comes and goes.

use futures::executor::block_on;
use serde_json::Value;
use seriatim_kit::wait_until;
use zookeeper_client::{Acl, Acls, AuthId, CreateMode, Permission};

use crate::support::{Chroot, ELECTION, Member, REGISTRY, SEQUENCER, SEQUENCER_AS_UUID, record};

#[test]
fn a_leader_has_an_open_ephemeral_node_until_it_stops() {
    let zk = Chroot::new();
    let leader = Member::leader(zk.settings("a.example"));
    let [node] = &zk.children(REGISTRY)[..] else { panic!("expected one node") };
    let (data, stat) = zk.read(node).unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&data).unwrap(), record("a.example"));
    assert_ne!(stat.ephemeral_owner, 0);
    assert_eq!(block_on(zk.client.get_acl(&zk.absolute(node))).unwrap().0, *Acls::anyone_all());

    drop(leader);
    assert!(zk.children(REGISTRY).is_empty() && zk.children(ELECTION).is_empty());
    assert_eq!(zk.read(REGISTRY).unwrap().1.ephemeral_owner, 0);
}

#[test]
fn the_announcement_follows_leadership() {
    let zk = Chroot::new();
    let member = Member::start(zk.settings("a.example"), false).unwrap();
    assert!(zk.announced().is_empty());
    for is_leader in [true, false, true] {
        member.set_leader(is_leader);
        member.wait_until_announced(is_leader);
        assert_eq!(zk.announced().len(), usize::from(is_leader));
    }
}

#[test]
fn every_member_has_an_election_node_in_tephras_form() {
    let zk = Chroot::new();
    let _members = [Member::leader(zk.settings("a.example")), Member::start(zk.settings("b.example"), false).unwrap()];
    let expected = ["0000000000", "0000000001"].map(|number| format!("{ELECTION}/{SEQUENCER_AS_UUID}-{number}"));
    wait_until("both members take part", || zk.children(ELECTION) == expected);
    assert_eq!(expected.map(|node| zk.read(&node).unwrap().0), [b"a.example", b"b.example"]);
}

#[test]
fn deleted_nodes_are_created_again() {
    let zk = Chroot::new();
    let _leader = Member::leader(zk.settings("a.example"));
    for directory in [REGISTRY, ELECTION] {
        zk.delete(&zk.children(directory)[0]);
    }
    wait_until("both nodes are back", || zk.children(REGISTRY).len() == 1 && zk.children(ELECTION).len() == 1);
    assert_eq!(zk.announced(), ["a.example"]);
}

#[test]
fn only_a_leader_deletes_the_nodes_of_predecessors() {
    let zk = Chroot::new();
    for host in ["a.example", "b.example"] {
        zk.create(&format!("{REGISTRY}/{SEQUENCER}-"), record(host), CreateMode::EphemeralSequential);
        zk.create(&format!("{ELECTION}/{SEQUENCER_AS_UUID}-"), host, CreateMode::EphemeralSequential);
    }
    let predecessors = zk.children(REGISTRY);
    let member = Member::start(zk.settings("a.example"), false).unwrap();
    assert_eq!(zk.children(REGISTRY), predecessors);

    member.set_leader(true);
    member.wait_until_announced(true);
    assert_eq!(zk.announced(), ["a.example"]);
    assert!(predecessors.iter().all(|node| zk.read(node).is_none()));
}

#[test]
fn two_leaders_converge_when_either_steps_down() {
    let zk = Chroot::new();
    let hosts = ["a.example", "b.example"];
    for deposed in [0, 1] {
        let members = hosts.map(|host| Member::leader(zk.settings(host)));
        wait_until("the first leader has taken the node back", || {
            assert!(!zk.children(REGISTRY).is_empty(), "clients must always find a node");
            zk.announced().iter().any(|host| host == hosts[0])
        });
        members[deposed].set_leader(false);
        members[deposed].wait_until_announced(false);
        wait_until("only the real leader is announced", || zk.announced() == [hosts[1 - deposed]]);
        assert!(members.iter().all(|member| member.announcer.rival().is_none()));
    }
}

#[test]
fn a_deposed_leader_withdraws_if_the_election_is_unreadable() {
    let zk = Chroot::new();
    let leader = Member::leader(zk.settings("a.example"));
    let write_only = [Acl::new(Permission::WRITE, AuthId::anyone())];
    block_on(zk.client.set_acl(&zk.absolute(ELECTION), &write_only, None)).unwrap();
    leader.wait_until_announced(false);
    assert_eq!(zk.announced(), ["a.example"], "a failed check is no reason to withdraw");
    leader.set_leader(false);
    wait_until("the node is gone", || zk.announced().is_empty());
}
