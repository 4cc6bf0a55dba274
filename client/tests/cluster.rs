//! Leader discovery and failover, against members that fail, step down or hang.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use crate::fake::{Fake, Hook, Seen, Sequencer, Verdict};
use seriatim_client::{Address, AsyncClient, Cause, Client, ClientOptions, Error, Outcome};
use seriatim_core::*;
use seriatim_kit::wait_until;
use seriatim_wire::*;

const SHORT: BeginOptions = BeginOptions { kind: Kind::Short, timeout_ms: None, deferred: false, detached: false };
const NO_LEADER: usize = usize::MAX;

fn changes() -> ChangeSet {
    ChangeSet::of_writes([b"k".as_slice()])
}

/// State that all members share.
struct Shared {
    /// The replicated state.
    state: Mutex<Sequencer>,
    leader: AtomicUsize,
    addresses: OnceLock<Vec<String>>,
    /// Overrides the leader's handling of requests.
    script: Mutex<Option<Hook>>,
}

impl Shared {
    fn serve(&self, me: usize, request: &Request<'_>, id: u64, out: &mut Vec<u8>) -> Verdict {
        let leads = self.leader.load(Ordering::SeqCst) == me;
        match request {
            Request::Hello(_) | Request::Ping(_) | Request::State => return Verdict::Serve,
            Request::Members => {
                reply::members(out, id, &self.members(me));
                return Verdict::Done;
            }
            _ if !leads => {
                reply::error(out, id, &ErrorReply::new(ErrorCode::NotLeader, self.address_of_leader()));
                return Verdict::Close;
            }
            _ => {}
        }
        let mut state = self.state.lock().unwrap();
        let mut script = self.script.lock().unwrap();
        match script.as_mut().map_or(Verdict::Serve, |script| script(&mut state, request, id, out)) {
            Verdict::Serve => {
                state.serve(request.clone(), id, out);
                Verdict::Done
            }
            verdict => verdict,
        }
    }

    fn address_of_leader(&self) -> &str {
        let addresses = self.addresses.get().expect("all have started");
        addresses.get(self.leader.load(Ordering::SeqCst)).map_or("", String::as_str)
    }

    fn members(&self, me: usize) -> Members {
        let line = |(n, client): (usize, &String)| MemberInfo {
            id: n as u64 + 1,
            client: client.clone(),
            ..MemberInfo::default()
        };
        let lines = self.addresses.get().expect("all have started").iter().enumerate().map(line).collect();
        let leader = self.leader.load(Ordering::SeqCst).wrapping_add(1) as u64;
        Members { me: me as u64 + 1, leader, lines, ..Members::default() }
    }
}

struct Cluster {
    members: Vec<Fake>,
    shared: Arc<Shared>,
}

impl Cluster {
    /// Three members, of which this one leads.
    fn led_by(leader: usize) -> Cluster {
        let shared = Arc::new(Shared {
            state: Mutex::new(Sequencer::new()),
            leader: AtomicUsize::new(leader),
            addresses: OnceLock::new(),
            script: Mutex::default(),
        });
        let member = |me| {
            let shared = Arc::clone(&shared);
            Fake::with(move |_, request, id, out| shared.serve(me, request, id, out))
        };
        let members: Vec<Fake> = (0..3).map(member).collect();
        shared.addresses.set(members.iter().map(|member| member.address().to_string()).collect()).unwrap();
        Cluster { members, shared }
    }

    /// Starts a new leader on the replicated state.
    fn lead(&self, leader: usize) {
        let boot = 0xb007 + leader as u64;
        self.shared.state.lock().unwrap().start_again(boot);
        self.members[leader].sequencer.lock().unwrap().hello.boot = boot;
        self.shared.leader.store(leader, Ordering::SeqCst);
    }

    fn script(&self, script: impl FnMut(&mut Sequencer, &Request<'_>, u64, &mut Vec<u8>) -> Verdict + Send + 'static) {
        *self.shared.script.lock().unwrap() = Some(Box::new(script));
    }

    fn addresses(&self) -> Vec<Address> {
        self.members.iter().map(Fake::address).collect()
    }

    fn connect(&self, options: ClientOptions) -> Client {
        Client::connect(self.addresses(), options).unwrap()
    }

    fn hellos(&self) -> [usize; 3] {
        [0, 1, 2].map(|n| self.members[n].seen().iter().filter(|seen| matches!(seen, Seen::Hello { .. })).count())
    }

    fn has_seen(&self, member: usize, what: fn(&Seen) -> bool) -> bool {
        self.members[member].seen().iter().any(what)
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
    assert_eq!(client.reset(SequencerId(7)).unwrap(), cluster.shared.state.lock().unwrap().next);
    assert_eq!(cluster.hellos(), [1, 0, 1]);
    // A new connection goes straight to the leader. One that has all addresses finds it.
    assert_eq!(*client.bulk_connection().unwrap().address(), cluster.members[2].address());
    assert_eq!(cluster.hellos(), [1, 0, 2]);
    let bulk = seriatim_client::BulkConnection::connect(cluster.addresses(), &ClientOptions::default()).unwrap();
    assert_eq!(*bulk.address(), cluster.members[2].address());
}

#[test]
fn call_without_leader_waits_and_tries_all_members() {
    let cluster = Cluster::led_by(NO_LEADER);
    let client = cluster.connect(ClientOptions { attempts_max: 1, ..ClientOptions::default() });
    std::thread::scope(|scope| {
        let begun = scope.spawn(|| client.begin(SHORT).map(|tx| tx.commit(&changes())));
        let was_asked = |member| cluster.has_seen(member, |seen| matches!(seen, Seen::Begin { .. }));
        wait_until("every member was asked", || (0..3).all(was_asked));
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
        let mut commits = 0;
        cluster.script(move |state, request, id, out| match request {
            Request::Commit(items) => {
                commits += 1;
                match (commits, before_death) {
                    (1, Some(Status::Committed(_))) => assert!(items.clone().all(|item| state.commit(item.tx).is_ok())),
                    (1, Some(ended)) => state.status.extend(items.clone().map(|item| (item.tx, ended))),
                    (1, None) => {}
                    // The new leader is overloaded, so the client has to settle.
                    (2, Some(Status::Committed(_))) => {
                        reply::commit(out, id, [Err(CommitError::Overloaded(Full::EventRing))]);
                    }
                    _ => return Verdict::Serve,
                }
                Verdict::Done
            }
            _ => Verdict::Serve,
        });
        let outcome = std::thread::scope(|scope| {
            let committed = scope.spawn(|| tx.commit(&changes()));
            wait_until("the commit arrives", || cluster.has_seen(0, |seen| matches!(seen, Seen::Commit(_))));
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
        let was_settled = (1..3).any(|member| cluster.has_seen(member, |seen| matches!(seen, Seen::Settle(_))));
        assert_eq!(was_settled, matches!(before_death, Some(Status::Committed(_))));
    }
}

#[test]
fn deposed_leaders_commit_is_resolved_by_successor() {
    let cluster = Cluster::led_by(0);
    let client = cluster.connect(ClientOptions::default());
    let tx = client.begin(SHORT).unwrap();
    let (leader, next) = (Arc::clone(&cluster.shared), cluster.members[1].address().to_string());
    cluster.script(move |state, request, _, out| match request {
        Request::Commit(items) if leader.leader.swap(1, Ordering::SeqCst) == 0 => {
            assert!(items.clone().all(|item| state.commit(item.tx).is_ok()));
            reply::error(out, 0, &ErrorReply::new(ErrorCode::NotLeader, &next));
            Verdict::Close
        }
        _ => Verdict::Serve,
    });
    assert_eq!(tx.commit(&changes()).unwrap(), CommitNumber(1));
    assert_eq!(cluster.hellos(), [1, 1, 0]);
    // Break the reference cycle.
    *cluster.shared.script.lock().unwrap() = None;
}

#[test]
fn connect_error_lists_all_members() {
    let cluster = Cluster::led_by(0);
    let client = cluster.connect(ClientOptions { attempts_max: 1, ..ClientOptions::default() });
    cluster.members.iter().for_each(Fake::stop);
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
        member.sequencer.lock().unwrap().hello.store = SequencerId(8);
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
        cluster.members[0].close_gate();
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
    cluster.script(|_, request, _, _| if let Request::Commit(_) = request { Verdict::Done } else { Verdict::Serve });
    let error = tx.commit(&changes()).unwrap_err();
    assert!(matches!(error, Error::Unknown { cause: Cause::Silent, .. }), "{error:?}");
    assert!(cluster.has_seen(0, |seen| *seen == Seen::Other), "it was asked whether it is there");
    assert_eq!(cluster.hellos(), [1, 0, 0]);
}

#[test]
fn any_member_lists_and_leader_changes_members() {
    let cluster = Cluster::led_by(1);
    let client = cluster.connect(ClientOptions::default());
    let members = client.members().unwrap();
    let leader = members.leading().unwrap();
    assert_eq!((members.me, leader.id, leader.client.as_str()), (1, 2, &*cluster.members[1].address().to_string()));
    cluster.script(|_, request, id, out| {
        let Request::ChangeMembers(change) = request else { return Verdict::Serve };
        let refused = Err(MembersRefusal::NotCaughtUp { behind: 5 });
        reply::change_members(out, id, if change.id() == 3 { Ok(()) } else { refused });
        Verdict::Done
    });
    client.change_members(MembersChange::Transfer { id: 3 }).unwrap();
    let refused = |id| client.change_members(MembersChange::Promote { id }).unwrap_err();
    assert!(matches!(refused(4), Error::Members(MembersRefusal::NotCaughtUp { behind: 5 })));
    assert!(matches!(refused(0), Error::Members(MembersRefusal::NoSuchAddress)));
}
