//! Concurrent callers of one client, against a healthy server.

use std::collections::BTreeSet;
use std::sync::Barrier;
use std::time::Duration;

use crate::support::*;
use seriatim_client::{Answer, BulkConnection, Client, ClientOptions, Error, Outcome};
use seriatim_core::*;
use seriatim_kit::{ScriptedServer, Verdict, wait_until};
use seriatim_wire::*;

#[test]
fn client_is_send_and_sync() {
    fn shared<T: Send + Sync + 'static>() {}
    shared::<Client>();
    shared::<seriatim_client::Tx>();
    shared::<Error>();
}

#[test]
fn every_call_gets_its_own_answer() {
    for server in [ScriptedServer::tcp(), ScriptedServer::unix()] {
        let client = connect(&server);
        let one = client.begin(SHORT).unwrap();
        let two = client.begin(SHORT).unwrap();
        assert!(one.id() < two.id());
        assert!(one.is_visible(one.id()) && !one.is_visible(two.id()) && !two.is_visible(one.id()));
        assert_eq!(client.status(one.id()).unwrap(), Status::Open);
        assert_eq!(one.commit(&changes()).unwrap(), CommitNumber(1));
        assert_eq!(client.status(one.id()).unwrap(), Status::Committed(CommitNumber(1)));
        assert!(client.snapshot().unwrap().is_visible(one.id()).unwrap());
        assert_eq!(client.snapshot().unwrap().csn(), CommitNumber(1));
        assert_eq!(two.abort().unwrap(), Status::Aborted);
        let three = client.begin(SHORT).unwrap();
        assert!(three.invalidate().unwrap() && !client.invalidate(three.id()).unwrap());
        let four = client.begin(SHORT).unwrap().leave_open();
        assert_eq!(client.settle(four).unwrap(), Status::Invalid(InvalidCause::Settled));
        let block = client.timestamps(10).unwrap();
        assert!(block.count == 10 && block.first > four);
        assert_eq!(client.state().unwrap().csn, CommitNumber(1));
        let page = client.list(ListRequest { kind: ListKind::Open, after: WritePointer(0), max: 10 }).unwrap();
        assert!(!page.more && page.entries.is_empty());
        client.ping().unwrap();
        let again = one.commit(&changes()).unwrap_err();
        assert_eq!(again.outcome(), Outcome::Committed(CommitNumber(1)));
        assert!(client.reset(SequencerId(7)).unwrap() > block.first);
    }
}

#[test]
fn acknowledged_commit_is_visible_to_later_begin() {
    let (_server, client) = connected();
    for _ in 0..50 {
        let tx = client.begin(SHORT).unwrap();
        let pointer = tx.write_pointer();
        std::thread::scope(|scope| {
            // Another thread keeps frames open and in flight.
            scope.spawn(|| (0..5).for_each(|_| drop(client.begin(SHORT).unwrap())));
            tx.commit(&changes()).unwrap();
            assert!(client.begin(SHORT).unwrap().is_visible(pointer));
        });
    }
}

#[test]
fn calls_during_a_write_share_the_next_frame() {
    const CALLERS: usize = 12;
    let server = ScriptedServer::unix();
    let client = connect(&server);
    let slow = client.begin(SHORT).unwrap();
    let ready: Vec<_> = (0..3).map(|_| client.begin(SHORT).unwrap()).collect();
    // The server does not read, and the change set exceeds the socket buffer, so the writer blocks.
    server.pause();
    let many = ChangeSet { reads: (0..1 << 18).map(ChangeId).collect(), ..ChangeSet::default() };
    std::thread::scope(|scope| {
        scope.spawn(|| slow.commit(&many).unwrap());
        wait_until("the long commit is under way", || client.in_flight() == 1);
        // One of these may still find the writer's role free or get into the long one's write; the rest cannot.
        let begins: Vec<_> = (0..CALLERS).map(|_| scope.spawn(|| client.begin(SHORT).unwrap())).collect();
        let commits: Vec<_> = ready.iter().map(|tx| scope.spawn(|| tx.commit(&changes()).unwrap())).collect();
        wait_until("all are waiting", || client.in_flight() == 1 + CALLERS + ready.len());
        server.resume();
        let pointers: BTreeSet<WritePointer> =
            begins.into_iter().map(|begin| begin.join().unwrap().leave_open()).collect();
        let numbers: BTreeSet<CommitNumber> = commits.into_iter().map(|commit| commit.join().unwrap()).collect();
        assert_eq!((pointers.len(), numbers.len()), (CALLERS, ready.len()), "no two callers got the same answer");
    });
    let (begins, commits) = (begin_sizes(&server), commit_sizes(&server));
    assert_eq!(begins[4..].iter().sum::<usize>(), CALLERS);
    assert!(begins[4..].len() <= 2, "begins came in frames of {:?}", &begins[4..]);
    assert!(commits.len() <= 3, "commits came in frames of {commits:?}");
}

#[test]
fn begins_with_different_options_do_not_share() {
    let (server, client) = connected();
    let options = [
        BeginOptions::default(),
        BeginOptions { deferred: true, ..SHORT },
        BeginOptions { kind: Kind::Long, timeout_ms: Some(0), detached: true, ..SHORT },
    ];
    let transactions: Vec<_> = options.iter().map(|options| client.begin(*options).unwrap()).collect();
    assert!(transactions.iter().map(|tx| tx.options()).eq(options));
    let sent = server.requests(|request| if let Request::Begin(begin) = request { Some(begin.options) } else { None });
    assert_eq!(sent, options);
    let error = transactions[2].commit(&changes()).unwrap_err();
    assert!(matches!(error, Error::Commit(CommitError::LongWithChanges { .. })));
    assert_eq!(error.outcome(), Outcome::Undecided);
    transactions[2].commit(&ChangeSet::default()).unwrap();
}

#[test]
fn concurrent_callers_each_get_their_own_outcome() {
    const CALLERS: usize = 16;
    const EACH: usize = 150;
    for server in [ScriptedServer::tcp(), ScriptedServer::unix()] {
        let client = connect(&server);
        let start = Barrier::new(CALLERS);
        let results: Vec<(WritePointer, CommitNumber)> = std::thread::scope(|scope| {
            let callers: Vec<_> = (0..CALLERS)
                .map(|caller| {
                    let (client, start) = (client.clone(), &start);
                    scope.spawn(move || {
                        start.wait();
                        (0..EACH)
                            .filter_map(|round| {
                                let tx = client.begin(SHORT).unwrap();
                                if (caller + round) % 5 == 0 {
                                    assert_eq!(tx.abort().unwrap(), Status::Aborted);
                                    return None;
                                }
                                Some((tx.write_pointer(), tx.commit(&changes()).unwrap()))
                            })
                            .collect::<Vec<_>>()
                    })
                })
                .collect();
            callers.into_iter().flat_map(|caller| caller.join().unwrap()).collect()
        });
        assert_eq!(results.len(), CALLERS * EACH * 4 / 5);
        for (pointer, csn) in results {
            assert_eq!(server.sequencer.status(pointer), Status::Committed(csn));
        }
        assert_eq!(client.in_flight(), 0);
        assert!(server.sequencer.snapshot().in_progress.is_empty());
    }
}

/// With few callers there is often no sleeper to take over a role; with more, the woken ones leave their work to each
/// other; and many yield before they sleep. A missed handover would show as a timeout.
#[test]
fn callers_never_miss_a_role_handover() {
    let many = 16 * std::thread::available_parallelism().unwrap().get().min(32);
    for callers in [2, 3, 4, 8, many] {
        let server = ScriptedServer::unix();
        let options = ClientOptions { request_timeout: Duration::from_secs(10), ..ClientOptions::default() };
        let client = connect_with(&server, options);
        std::thread::scope(|scope| {
            for caller in 0..callers {
                let client = &client;
                scope.spawn(move || {
                    for round in 0..(12_000 / callers).min(1_500) {
                        match (round + caller) % 4 {
                            0 => drop(client.begin(SHORT).unwrap()),
                            1 => client.ping().unwrap(),
                            2 => assert_eq!(client.status(WritePointer(1)).unwrap(), Status::Forgotten),
                            _ => {
                                client.begin(SHORT).unwrap().commit(&changes()).unwrap();
                            }
                        }
                    }
                });
            }
        });
        assert!(client.flush(Duration::from_secs(10)));
        assert_eq!(server.connections(), 1);
    }
}

#[test]
fn timeout_of_one_call_does_not_affect_others() {
    let options = ClientOptions { request_timeout: Duration::from_millis(200), ..ClientOptions::default() };
    let (server, client) = connected_with(options);
    server.on(Op::Status, 1, Verdict::Done);
    std::thread::scope(|scope| {
        let lost = scope.spawn(|| client.status(WritePointer(1)));
        // Answers keep coming meanwhile, so the connection is not taken for dead.
        while !lost.is_finished() {
            client.ping().unwrap();
        }
        let error = lost.join().unwrap().unwrap_err();
        assert!(matches!(error, Error::TimedOut { sent: true, .. }), "{error:?}");
    });
    client.ping().unwrap();
    assert_eq!(server.connections(), 1);
}

#[test]
fn calls_over_the_limit_fail_with_queue_full() {
    let (server, client) = connected_with(ClientOptions { calls_max: 2, ..ClientOptions::default() });
    server.pause();
    std::thread::scope(|scope| {
        let waiting = [scope.spawn(|| client.ping()), scope.spawn(|| client.ping())];
        wait_until("two wait", || client.in_flight() == 2);
        assert!(matches!(client.begin(SHORT), Err(Error::QueueFull { max: 2 })));
        server.resume();
        waiting.into_iter().for_each(|caller| caller.join().unwrap().unwrap());
    });
    client.ping().unwrap();
}

#[test]
fn expired_snapshot_refuses_reads() {
    let server = ScriptedServer::tcp();
    server.greeting().limits.snapshot_age_ms = 0;
    let snapshot = connect(&server).snapshot().unwrap();
    wait_until("its time is over", || snapshot.get().is_err());
    let error = snapshot.is_visible(WritePointer(1)).unwrap_err();
    assert!(matches!(error, Error::SnapshotTooOld { max: Duration::ZERO, .. }) && error.is_retryable());
}

#[test]
fn refusal_reaches_only_its_caller() {
    let (_server, client) = connected();
    let ([winner, loser], changes) = ([(); 2].map(|()| client.begin(SHORT).unwrap()), changes());
    winner.commit(&changes).unwrap();
    let (error, id) = (loser.commit(&changes).unwrap_err(), changes.writes[0].0);
    assert!(matches!(error, Error::Commit(CommitError::Conflict { change_id, .. }) if change_id == id), "{error:?}");
    assert!(error.is_retryable() && error.outcome() == Outcome::NotCommitted);
    assert_eq!(loser.abort().unwrap(), Status::Aborted);
}

#[test]
fn rejected_request_keeps_the_connection() {
    let (server, client) = connected();
    server.script(Op::List, 1, |call| {
        reply::error(call.out, call.id, &ErrorReply { asked: 11, ..ErrorReply::new(ErrorCode::UnknownOp, "op 11") });
        Verdict::Done
    });
    server.on(Op::Begin, 1, Verdict::Overloaded(Full::OpenTransactions));
    let list = ListRequest { kind: ListKind::Open, after: WritePointer(0), max: 1 };
    match client.list(list).unwrap_err() {
        Error::Server(error) => assert_eq!((error.code, error.asked), (ErrorCode::UnknownOp, 11)),
        other => panic!("{other:?}"),
    }
    let error = client.begin(SHORT).unwrap_err();
    assert!(matches!(error, Error::Begin(BeginError::Overloaded(Full::OpenTransactions))) && error.is_retryable());
    client.ping().unwrap();
    assert_eq!(server.connections(), 1);
}

#[test]
fn bulk_connection_keeps_many_requests_in_flight() {
    let server = ScriptedServer::unix();
    let mut bulk = BulkConnection::connect(server.address(), &ClientOptions::default()).unwrap();
    let mut committed = 0;
    for _ in 0..4 {
        bulk.session().begin(BeginOptions::default(), 64);
        bulk.send().unwrap();
    }
    while committed < 4 * 64 {
        let mut begun_block = None;
        match bulk.next_answer().unwrap() {
            (_, Answer::Begun(Ok(begun))) => begun_block = Some(begun.block),
            (_, Answer::Committed(outcomes)) => {
                committed += outcomes.inspect(|outcome| assert!(outcome.is_ok())).count()
            }
            other => panic!("{other:?}"),
        }
        for tx in begun_block.into_iter().flat_map(Block::iter) {
            bulk.session().commit(tx, &changes()).unwrap();
        }
    }
    assert!(bulk.take_answer().unwrap().is_none());
    let frames = server.count(Op::Commit);
    assert!(frames <= 4, "256 commits came in {frames} frames");
    let client = connect(&server);
    let other = client.bulk_connection().unwrap();
    assert_eq!(other.hello().store, client.hello().store);
}

#[test]
fn pipeline_shares_frames_and_returns_each_outcome() {
    let (server, client) = connected();
    let long = BeginOptions { kind: Kind::Long, ..SHORT };
    let mut begins = client.pipeline();
    (0..30).for_each(|_| begins.begin(SHORT));
    begins.begin(long);
    let begun: Vec<_> = begins.send().begun.into_iter().map(Result::unwrap).collect();
    assert!(begun.windows(2).take(29).all(|pair| pair[0].id() < pair[1].id()));
    let ended = begun[3].abort().unwrap();
    let (changes, mut commits) = ([(); 31].map(|()| changes()), client.pipeline());
    begun.iter().zip(&changes).for_each(|(tx, changes)| commits.commit(tx, changes));
    commits.begin(long);
    let outcomes = commits.send();
    assert_eq!(outcomes.begun.len(), 1);
    for (at, (tx, outcome)) in begun.iter().zip(outcomes.committed).enumerate() {
        match outcome {
            Ok(csn) => assert_eq!(server.sequencer.status(tx.id()), Status::Committed(csn)),
            Err(Error::Commit(CommitError::NotInProgress { ended: how, .. })) => assert_eq!((at, how), (3, ended)),
            // Refused here, and never sent.
            Err(error) => assert!(at == 30 && matches!(error, Error::Commit(CommitError::LongWithChanges { .. }))),
        }
    }
    assert!(begin_sizes(&server).contains(&30) && commit_sizes(&server).contains(&30));
    assert!(client.pipeline().send().begun.is_empty());
}
