//! A leader has a majority confirm its lead: what waits for that, and which messages it takes.

use std::time::Duration;

use seriatim_core::feed::FeedRequest;
use seriatim_core::{CommitNumber, WritePointer};
use seriatim_net::ConnectionId;
use seriatim_wire::{ErrorCode, Op, feed, request};

use crate::common::cluster::Cluster;
use crate::common::harness::Harness;
use crate::common::{BEGIN, SHORT, change_set, read_begun};

/// The tags of messages, and the place of a core message's round; see `engine/quorum/src/raft/message.rs`.
const CORE: u8 = 1;
const ASKS: u8 = 3;
const ROUND: std::ops::Range<usize> = 2..10;

/// Appends a request about a transaction, with a request ID.
type Ask = fn(&mut Vec<u8>, u64, WritePointer);

/// The requests whose answers a later leader can make wrong.
const ASKS_FOR_STATE: [(&str, Ask); 10] = [
    ("begin", |out, id, _| request::begin(out, id, &BEGIN)),
    ("chained begin", |out, id, _| request::chained_begin(out, id, &BEGIN)),
    ("snapshot", |out, id, _| request::snapshot(out, id, None)),
    ("timestamps", |out, id, _| request::timestamps(out, id, 1)),
    ("status", |out, id, tx| request::pointers(out, Op::Status, id, [tx])),
    ("settle", |out, id, tx| request::pointers(out, Op::Settle, id, [tx])),
    ("abort", |out, id, tx| request::pointers(out, Op::Abort, id, [tx])),
    ("invalidate", |out, id, tx| request::pointers(out, Op::Invalidate, id, [tx])),
    ("commit", |out, id, tx| request::commit(out, id, [(tx, &change_set(&["a"]))])),
    ("feeds", |out, id, _| feed::request(out, id, &FeedRequest::List(None))),
];

impl Cluster {
    /// Three members with no message under way, and with no heartbeat due for a while.
    fn at_rest(workers: usize) -> Cluster {
        let mut cluster = Cluster::of_three();
        let tx = cluster.begin();
        cluster.commit(tx, &change_set(&["first"])).unwrap();
        cluster.leader().pipeline.add_workers(workers);
        cluster.pass_to_a_heartbeat();
        cluster
    }

    fn pass_to_a_heartbeat(&mut self) {
        while self.sent_tags().is_empty() {
            self.pass_ms(2);
            self.members[0].clock_only(Duration::from_millis(1));
        }
        (0..2).for_each(|_| self.exchange());
    }

    /// A connection to the first member, which is lent if that member has a worker.
    fn client(&mut self) -> ConnectionId {
        let client = self.members[0].connect(1);
        self.members[0].query(client, |out, id| request::ping(out, id, b""), |_| ());
        client
    }

    /// The first member reads its requests and sends its messages. No time passes.
    fn turn_first(&mut self) {
        turn_all_threads(&mut self.members[0]);
    }

    /// The others answer the first member, which then has a turn. No time passes.
    fn exchange(&mut self) {
        self.members[1..].iter_mut().for_each(Harness::turn);
        self.turn_first();
    }

    /// The tags of the first member's messages that are under way.
    fn sent_tags(&self) -> Vec<u8> {
        let links = self.links.lock().unwrap();
        links.messages.iter().filter(|(from, ..)| *from == self.id(0)).map(|(.., message)| message[1]).collect()
    }

    /// Pauses the first member together with its clock, while a successor commits. No message reaches it afterwards.
    fn commit_at_a_successor(&mut self) -> WritePointer {
        let paused = self.members.remove(0);
        self.links.lock().unwrap().cut(paused.pipeline.member_id().unwrap());
        self.pass_ms(3_000);
        let tx = self.begin();
        self.commit(tx, &change_set(&["a"])).unwrap();
        self.members.insert(0, paused);
        tx
    }
}

fn turn_all_threads(member: &mut Harness) {
    member.turn_worker(0);
    member.turn();
    member.turn_worker(0);
}

#[test]
fn paused_leader_answers_nothing_after_its_replacement() {
    for workers in [0, 1] {
        let mut cluster = Cluster::at_rest(workers);
        let clients = ASKS_FOR_STATE.map(|_| cluster.client());
        assert_eq!(cluster.members[0].pipeline.lent(), workers * clients.len());
        let tx = cluster.commit_at_a_successor();
        let asked =
            Vec::from_iter(clients.into_iter().zip(ASKS_FOR_STATE).map(|(client, (name, ask))| {
                (name, client, cluster.members[0].send(client, |out, id| ask(out, id, tx)))
            }));
        (0..5).for_each(|_| cluster.turn_first());
        let answered = asked.iter().filter(|(_, client, id)| cluster.members[0].has_reply(*client, *id));
        assert_eq!(Vec::from_iter(answered.map(|(name, ..)| *name)), [""; 0], "{workers} workers");

        cluster.links.lock().unwrap().cut_off = None;
        cluster.pass_ms(200);
        for (name, client, id) in asked {
            assert!(!cluster.members[0].has_reply(client, id), "{name}");
            assert_eq!(cluster.members[0].error(client, 0), Some(ErrorCode::NotLeader), "{name}");
        }
    }
}

#[test]
fn idle_leader_answers_all_after_one_message_and_no_sync() {
    for workers in [0, 1] {
        let mut cluster = Cluster::at_rest(workers);
        cluster.members.iter().for_each(|member| member.stall_disk(true));
        // A worker knows no outcomes, and has an unknown transaction looked up after the next group.
        for (name, ask) in ASKS_FOR_STATE.into_iter().filter(|(name, _)| workers == 0 || *name != "commit") {
            let clients = [(); 3].map(|()| cluster.client());
            let ids = clients.map(|client| cluster.members[0].send(client, |out, id| ask(out, id, WritePointer(1))));
            cluster.turn_first();
            assert_eq!(cluster.sent_tags(), [ASKS], "{name}, {workers} workers");
            cluster.exchange();
            let is_answered = |place: usize| cluster.members[0].has_reply(clients[place], ids[place]);
            assert!((0..3).all(is_answered), "{name}, {workers} workers");
        }
    }
}

#[test]
fn request_does_not_join_a_round_that_is_under_way() {
    for workers in [0, 1] {
        let mut cluster = Cluster::at_rest(workers);
        let [early, late] = [(); 2].map(|()| cluster.client());
        let first = cluster.members[0].send_begin(early, SHORT, 1);
        cluster.turn_first();
        let second = cluster.members[0].send_begin(late, SHORT, 1);
        // The second request of a connection is no older than its read.
        let third = cluster.members[0].send_begin(early, SHORT, 1);
        cluster.turn_first();
        assert_eq!(cluster.sent_tags(), [ASKS; 2], "the second round does not wait for the first");
        let second_round = cluster.links.lock().unwrap().messages.pop().unwrap();
        cluster.members[1..].iter_mut().for_each(Harness::turn);
        cluster.turn_first();
        let asked = [(early, first), (late, second), (early, third)];
        assert_eq!(asked.map(|(client, id)| cluster.members[0].has_reply(client, id)), [true, false, false]);
        cluster.turn_first();
        let third_round = std::mem::take(&mut cluster.links.lock().unwrap().messages);
        for (round, expected) in [(vec![second_round], [true, true, false]), (third_round, [true; 3])] {
            cluster.links.lock().unwrap().messages = round;
            cluster.exchange();
            cluster.turn_first();
            assert_eq!(asked.map(|(client, id)| cluster.members[0].has_reply(client, id)), expected);
        }
        let leader = &mut cluster.members[0];
        assert_eq!(
            (leader.pipeline.lent(), leader.pipeline.worker_requests().get()),
            (2 * workers, 3 * workers as u64)
        );
    }
}

#[test]
fn commit_confirms_its_chained_begin_without_a_round() {
    for workers in [0, 1] {
        let mut cluster = Cluster::at_rest(workers);
        let tx = cluster.begin();
        cluster.pass_to_a_heartbeat();
        let client = cluster.client();
        let commit = cluster.members[0].send_commit(client, tx, &["a"]);
        let begin = cluster.members[0].send(client, |out, id| request::chained_begin(out, id, &BEGIN));
        let next_round = |cluster: &Cluster| cluster.members[0].pipeline.inspect_member().unwrap().0.next_round();
        let before = next_round(&cluster);
        cluster.turn_first();
        (0..2).for_each(|_| cluster.exchange());
        assert_eq!(cluster.members[0].outcome(client, commit), Some(Ok(CommitNumber(2))));
        assert!(cluster.members[0].reply(client, begin, read_begun).unwrap().unwrap().1.is_visible(tx));
        assert_eq!(next_round(&cluster), before);
    }
}

#[test]
fn round_rides_on_a_group_and_is_repeated_if_ignored() {
    for is_ignored in [false, true] {
        let mut cluster = Cluster::at_rest(0);
        let tx = cluster.begin();
        cluster.pass_to_a_heartbeat();
        cluster.members.iter().for_each(|member| member.stall_disk(true));
        let [writer, reader] = [(); 2].map(|()| cluster.client());
        cluster.members[0].send_commit(writer, tx, &["a"]);
        let begin = cluster.members[0].send_begin(reader, SHORT, 1);
        cluster.turn_first();
        assert_eq!(cluster.sent_tags(), [CORE; 2]);
        if is_ignored {
            cluster.links.lock().unwrap().messages.iter_mut().for_each(|(.., message)| message[ROUND].fill(0));
            (0..2).for_each(|_| cluster.exchange());
            assert_eq!(cluster.members[0].waits(), Some(Duration::from_millis(1)));
            cluster.members[0].clock_only(Duration::from_millis(1));
            assert_eq!(cluster.sent_tags(), [ASKS; 2]);
        }
        assert!(!cluster.members[0].has_reply(reader, begin));
        cluster.exchange();
        assert!(cluster.members[0].has_reply(reader, begin));
    }
}

#[test]
fn round_leaves_before_many_commits_are_decided() {
    let mut cluster = Cluster::at_rest(0);
    let open = [(); 64].map(|()| cluster.begin());
    cluster.pass_ms(50);
    cluster.pass_to_a_heartbeat();
    let [writer, reader] = [(); 2].map(|()| cluster.client());
    let changes = change_set(&[]);
    cluster.members[0].send(writer, |out, id| request::commit(out, id, open.map(|tx| (tx, &changes))));
    cluster.members[0].send_begin(reader, SHORT, 1);
    cluster.turn_first();
    assert_eq!(cluster.sent_tags(), [ASKS, CORE, CORE]);
}

#[test]
fn silent_follower_delays_one_round_by_a_millisecond() {
    let mut cluster = Cluster::at_rest(0);
    let client = cluster.client();
    let first = cluster.members[0].send_begin(client, SHORT, 1);
    cluster.turn_first();
    let (_, asked, _) = cluster.links.lock().unwrap().messages[0];
    cluster.links.lock().unwrap().cut(asked);
    cluster.members[0].clock_only(Duration::from_millis(1));
    cluster.exchange();
    let second = cluster.members[0].send_begin(client, SHORT, 1);
    cluster.turn_first();
    cluster.exchange();
    assert_eq!([first, second].map(|id| cluster.members[0].has_reply(client, id)), [true; 2]);
}

#[test]
fn leader_with_a_lease_asks_only_after_its_end() {
    let mut cluster = Cluster::with_leader_lease();
    let (client, leader) = (cluster.client(), cluster.id(0));
    cluster.links.lock().unwrap().cut(leader);
    cluster.members[0].begin(client);
    cluster.members[0].clock_only(Duration::from_millis(400));
    let late = cluster.members[0].send_begin(client, SHORT, 1);
    cluster.turn_first();
    assert!(!cluster.members[0].has_reply(client, late));
    cluster.links.lock().unwrap().cut_off = None;
    cluster.pass_ms(200);
    assert!(cluster.members[0].begun(client, late).is_some());
}
