//! Leader discovery and failover, against members that fail, step down or hang.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::support::{SHORT, changes};
use seriatim_client::{Address, AsyncClient, Cause, Client, ClientOptions, Error, Outcome};
use seriatim_core::*;
use seriatim_kit::{ALWAYS, Call, ScriptedServer, Verdict, wait_until};
use seriatim_wire::*;

const NO_LEADER: usize = usize::MAX;

/// Members that share one sequencer.
struct Cluster {
    members: [ScriptedServer; 3],
    leader: Arc<AtomicUsize>,
}

/// The script of the member at the index `me`. It leaves to the sequencer what a leader decides.
fn as_member(me: usize, leader: usize, addresses: &[String], call: &mut Call<'_>) -> Verdict {
    match call.op {
        Op::Hello | Op::Ping | Op::State => Verdict::Serve,
        Op::Members => {
            let line = |(id, client): (u64, &String)| MemberInfo { id, client: client.clone(), ..Default::default() };
            let (me, leader, lines) = (me as u64 + 1, leader.wrapping_add(1) as u64, (1..).zip(addresses).map(line));
            reply::members(call.out, call.id, &Members { me, leader, lines: lines.collect(), ..Members::default() });
            Verdict::Done
        }
        _ if me == leader => Verdict::Serve,
        _ => {
            let redirect = ErrorReply::new(ErrorCode::NotLeader, addresses.get(leader).map_or("", String::as_str));
            reply::error(call.out, call.id, &redirect);
            Verdict::Close
        }
    }
}

impl Cluster {
    /// Three members, of which this one leads.
    fn led_by(leader: usize) -> Cluster {
        let (first, leader) = (ScriptedServer::tcp(), Arc::new(AtomicUsize::new(leader)));
        let [second, third] = [(); 2].map(|()| ScriptedServer::over(Arc::clone(&first.sequencer)));
        let members = [first, second, third];
        for (me, member) in members.iter().enumerate() {
            let (leader, addresses) = (Arc::clone(&leader), members.each_ref().map(|it| it.address().to_owned()));
            member.script_all(move |call| as_member(me, leader.load(Ordering::SeqCst), &addresses, call));
        }
        Cluster { members, leader }
    }

    /// Starts a new leader on the replicated state.
    fn lead(&self, leader: usize) {
        self.members[leader].sequencer.restart();
        self.leader.store(leader, Ordering::SeqCst);
    }

    fn addresses(&self) -> Vec<Address> {
        self.members.iter().map(|member| member.address().into()).collect()
    }

    fn connect(&self, options: ClientOptions) -> Client {
        Client::connect(self.addresses(), options).unwrap()
    }

    fn hellos(&self) -> [usize; 3] {
        self.members.each_ref().map(|member| member.count(Op::Hello))
    }
}

#[test]
fn follower_redirects_to_the_leader() {
    let cluster = Cluster::led_by(2);
    // One address is enough, and a redirect does not count as a failed attempt.
    let options = ClientOptions { attempts_max: 1, ..ClientOptions::default() };
    let client = Client::connect(cluster.members[0].address(), options).unwrap();
    let tx = client.begin(SHORT).unwrap();
    assert_eq!(tx.commit(&changes()).unwrap(), CommitNumber(1));
    assert_eq!(client.reset(SequencerId(7)).unwrap(), WritePointer(tx.id().0 + 1));
    assert_eq!(cluster.hellos(), [1, 0, 1]);
    // A new connection goes straight to the leader. One that has all addresses finds it.
    assert_eq!(*client.bulk_connection().unwrap().address(), cluster.addresses()[2]);
    assert_eq!(cluster.hellos(), [1, 0, 2]);
    let bulk = seriatim_client::BulkConnection::connect(cluster.addresses(), &ClientOptions::default()).unwrap();
    assert_eq!(*bulk.address(), cluster.addresses()[2]);
}

#[test]
fn call_without_leader_waits_and_tries_all_members() {
    let cluster = Cluster::led_by(NO_LEADER);
    let client = cluster.connect(ClientOptions { attempts_max: 1, ..ClientOptions::default() });
    std::thread::scope(|scope| {
        let begun = scope.spawn(|| client.begin(SHORT).map(|tx| tx.commit(&changes())));
        wait_until("every member was asked", || cluster.members.iter().all(|member| member.count(Op::Begin) > 0));
        cluster.lead(1);
        assert_eq!(begun.join().unwrap().unwrap().unwrap(), CommitNumber(1));
    });
}

#[test]
fn timeout_without_leader_names_the_cause() {
    let cluster = Cluster::led_by(NO_LEADER);
    let client =
        cluster.connect(ClientOptions { request_timeout: Duration::from_millis(60), ..ClientOptions::default() });
    let is_said = |error: Error| match error {
        Error::Connect { cause: Cause::Server(said), addresses } => {
            assert_eq!(said.to_string(), "the cluster has no leader: a majority of its members must be up");
            cluster.addresses().iter().all(|address| addresses.to_string().contains(&address.to_string()))
        }
        _ => false,
    };
    // A request may be in flight at the deadline, which gives a plain timeout.
    wait_until("it is said", || is_said(client.begin(SHORT).unwrap_err()));
}

#[test]
fn commit_in_flight_is_resolved_after_failover() {
    let unaccounted = Status::Invalid(InvalidCause::Unaccounted);
    for before_death in [Some(Status::Committed(CommitNumber(1))), None, Some(unaccounted)] {
        let cluster = Cluster::led_by(0);
        let client = cluster.connect(ClientOptions::default());
        let tx = client.begin(SHORT).unwrap();
        let (id, has_committed) = (tx.id(), matches!(before_death, Some(Status::Committed(_))));
        cluster.members[0].script(Op::Commit, 1, move |call| {
            before_death.inspect(|ended| call.sequencer.another_ends(id, *ended));
            Verdict::Done
        });
        // The new leader is overloaded, so the client has to settle.
        cluster.members[1].on(Op::Commit, has_committed.into(), Verdict::Overloaded(Full::EventRing));
        let outcome = std::thread::scope(|scope| {
            let committed = scope.spawn(|| tx.commit(&changes()));
            wait_until("the commit arrives", || cluster.members[0].count(Op::Commit) > 0);
            cluster.members[0].stop();
            cluster.lead(1);
            committed.join().unwrap()
        });
        match outcome {
            Err(Error::NotCommitted { ended, .. }) => {
                assert_eq!((ended, before_death), (unaccounted, Some(unaccounted)))
            }
            outcome => assert_eq!(outcome.unwrap(), CommitNumber(1), "{before_death:?}"),
        }
        assert_eq!(cluster.members.iter().any(|member| member.count(Op::Settle) > 0), has_committed);
    }
}

#[test]
fn deposed_leaders_commit_is_resolved_by_successor() {
    let cluster = Cluster::led_by(0);
    let client = cluster.connect(ClientOptions::default());
    let tx = client.begin(SHORT).unwrap();
    let (leader, next) = (Arc::clone(&cluster.leader), cluster.members[1].address().to_owned());
    cluster.members[0].script(Op::Commit, 1, move |call| {
        leader.store(1, Ordering::SeqCst);
        reply::error(call.out, 0, &ErrorReply::new(ErrorCode::NotLeader, &next));
        Verdict::ServeAndClose
    });
    assert_eq!(tx.commit(&changes()).unwrap(), CommitNumber(1));
    assert_eq!(cluster.hellos(), [1, 1, 0]);
}

#[test]
fn connect_error_lists_all_members() {
    let cluster = Cluster::led_by(0);
    let client = cluster.connect(ClientOptions { attempts_max: 1, ..ClientOptions::default() });
    cluster.members.iter().for_each(ScriptedServer::stop);
    let gone =
        [client.begin(SHORT).unwrap_err(), Client::connect(cluster.addresses(), ClientOptions::default()).unwrap_err()];
    for error in gone {
        assert!(error.is_retryable() && error.outcome() == Outcome::Undecided, "{error:?}");
        let text = error.to_string();
        assert!(cluster.addresses().iter().all(|address| text.contains(&address.to_string())), "{text}");
    }
}

#[test]
fn call_fails_once_every_member_refuses() {
    let cluster = Cluster::led_by(0);
    let client = cluster.connect(ClientOptions::default());
    for member in &cluster.members {
        member.greeting().sequencer_id = SequencerId(8);
    }
    cluster.members[0].restart();
    let error = client.begin(SHORT).unwrap_err();
    assert!(!error.is_retryable(), "{error:?}");
    assert!(matches!(error, Error::Connect { cause: Cause::Server(said), .. } if said.code == ErrorCode::WrongStore));
}

/// A machine that is gone closes no connection.
#[test]
fn silent_leader_causes_failover() {
    let options = ClientOptions { silence_max: Duration::from_millis(50), ..ClientOptions::default() };
    let fall_silent = |cluster: &Cluster| {
        cluster.members[0].pause();
        cluster.lead(1);
    };
    let cluster = Cluster::led_by(0);
    let client = cluster.connect(options.clone());
    fall_silent(&cluster);
    assert_eq!(client.begin(SHORT).unwrap().commit(&changes()).unwrap(), CommitNumber(1));

    let cluster = Cluster::led_by(0);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = AsyncClient::connect(cluster.addresses(), options).await.unwrap();
        client.begin(SHORT).await.unwrap().commit(&changes()).await.unwrap();
        fall_silent(&cluster);
        assert_eq!(client.begin(SHORT).await.unwrap().commit(&changes()).await.unwrap(), CommitNumber(2));
    });
}

#[test]
fn slow_leader_that_answers_pings_is_kept() {
    let cluster = Cluster::led_by(0);
    let (silence_max, request_timeout) = (Duration::from_millis(250), Duration::from_millis(900));
    let client = cluster.connect(ClientOptions { silence_max, request_timeout, ..ClientOptions::default() });
    let tx = client.begin(SHORT).unwrap();
    cluster.members[0].on(Op::Commit, ALWAYS, Verdict::Done);
    let error = tx.commit(&changes()).unwrap_err();
    assert!(matches!(error, Error::Unknown { cause: Cause::Silent, .. }), "{error:?}");
    assert!(cluster.members[0].count(Op::Ping) > 0, "it was asked whether it is there");
    assert_eq!(cluster.hellos(), [1, 0, 0]);
}

#[test]
fn any_member_lists_and_leader_changes_members() {
    let cluster = Cluster::led_by(1);
    let client = cluster.connect(ClientOptions::default());
    let members = client.members().unwrap();
    let leader = members.leading().unwrap();
    assert_eq!((members.me, leader.id, leader.client.as_str()), (1, 2, cluster.members[1].address()));
    cluster.members[1].script_all(|call| {
        let Request::ChangeMembers(change) = &call.request else { return Verdict::Serve };
        let refused = Err(MembersRefusal::NotCaughtUp { behind: 5 });
        reply::change_members(call.out, call.id, if change.id() == 3 { Ok(()) } else { refused });
        Verdict::Done
    });
    client.change_members(MembersChange::Transfer { id: 3 }).unwrap();
    let refused = |id| client.change_members(MembersChange::Promote { id }).unwrap_err();
    assert!(matches!(refused(4), Error::Members(MembersRefusal::NotCaughtUp { behind: 5 })));
    assert!(matches!(refused(0), Error::Members(MembersRefusal::NoSuchAddress)));
}
