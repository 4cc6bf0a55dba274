//! Reported outcomes stay correct when connections, replies and servers are lost.

use std::time::Duration;

use crate::support::*;
use seriatim_client::{Cause, Client, ClientOptions, Error, Outcome, ProtocolError, Tx};
use seriatim_core::*;
use seriatim_kit::{ALWAYS, ScriptedServer, Verdict, poll, wait_until};
use seriatim_wire::*;

/// A server, and a transaction whose commit will meet this verdict.
fn about_to_commit(times: u32, verdict: Verdict) -> (ScriptedServer, Tx) {
    let (server, client) = connected();
    server.on(Op::Commit, times, verdict);
    (server, client.begin(SHORT).unwrap())
}

/// A server, and a client whose calls time out soon.
fn hasty() -> (ScriptedServer, Client) {
    connected_with(ClientOptions { request_timeout: Duration::from_millis(100), ..ClientOptions::default() })
}

#[test]
fn lost_commit_reply_resolves_as_committed() {
    let (server, tx) = about_to_commit(1, Verdict::ServeAndClose);
    assert_eq!(tx.commit(&changes()).unwrap(), CommitNumber(1));
    assert_eq!(server.sequencer.status(tx.id()), Status::Committed(CommitNumber(1)));
    let hellos = server.requests(|request| if let Request::Hello(it) = request { Some(it.session) } else { None });
    assert!(hellos.len() == 2 && hellos[0] == hellos[1], "the same session comes back: {hellos:?}");
}

#[test]
fn lost_commit_request_is_resent() {
    let (server, tx) = about_to_commit(3, Verdict::Close);
    assert_eq!(tx.commit(&changes()).unwrap(), CommitNumber(1));
    assert_eq!(server.count(Op::Hello), 4);
}

#[test]
fn lost_refusal_resolves_as_not_committed() {
    for ended in [Status::Refused, Status::Aborted, Status::Invalid(InvalidCause::Disconnected)] {
        let (server, tx) = about_to_commit(1, Verdict::Close);
        server.sequencer.another_ends(tx.id(), ended);
        let error = tx.commit(&changes()).unwrap_err();
        assert!(matches!(error, Error::NotCommitted { ended: how, .. } if how == ended), "{error:?}");
        assert!(error.outcome() == Outcome::NotCommitted && error.is_retryable());
    }
}

#[test]
fn inconclusive_resend_is_settled() {
    // The resent commit meets an overload. The first may still arrive, so the client has to settle.
    let (server, tx) = about_to_commit(1, Verdict::Close);
    server.on(Op::Commit, ALWAYS, Verdict::Overloaded(Full::EventRing));
    let error = tx.commit(&changes()).unwrap_err();
    let settled = Status::Invalid(InvalidCause::Settled);
    assert!(matches!(error, Error::NotCommitted { ended, .. } if ended == settled), "{error:?}");
    assert_eq!(server.sequencer.status(tx.id()), settled);
    assert_eq!(server.count(Op::Settle), 1);
}

#[test]
fn commit_timed_out_in_queue_may_still_succeed() {
    let server = ScriptedServer::tcp();
    let tx = connect(&server).begin(SHORT).unwrap().leave_open();
    let hasty = ClientOptions { request_timeout: Duration::ZERO, ..ClientOptions::default() };
    let error = connect_with(&server, hasty).commit(tx, &changes()).unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "{error:?}");
    wait_until("the commit arrives", || server.sequencer.status(tx) == Status::Committed(CommitNumber(1)));
}

#[test]
fn first_commit_under_overload_is_undecided() {
    let (server, tx) = about_to_commit(ALWAYS, Verdict::Overloaded(Full::EventRing));
    let error = tx.commit(&changes()).unwrap_err();
    assert!(error.outcome() == Outcome::Undecided && error.is_retryable());
    assert_eq!(server.count(Op::Settle), 0);
}

#[test]
fn forgotten_outcome_stays_unknown() {
    let (server, tx) = about_to_commit(1, Verdict::Close);
    server.sequencer.another_ends(tx.id(), Status::Forgotten);
    let error = tx.commit(&changes()).unwrap_err();
    assert!(matches!(error, Error::Unknown { cause: Cause::Forgotten, .. }), "{error:?}");
    assert!(error.outcome() == Outcome::Unknown && !error.is_retryable());
}

#[test]
fn commit_to_dead_server_is_unknown_only_if_sent() {
    let (server, client) = connected_with(ClientOptions { attempts_max: 3, ..ClientOptions::default() });
    server.on(Op::Commit, 1, Verdict::Close);
    let (one, two) = (client.begin(SHORT).unwrap(), client.begin(SHORT).unwrap());
    // Gone for good, once the commit has been read.
    let down = std::thread::scope(|scope| {
        let stopped = scope.spawn(|| {
            wait_until("the commit has been read", || server.count(Op::Commit) > 0);
            server.stop();
        });
        // The resend races with the shutdown. Both results are correct.
        let outcome = one.commit(&changes());
        stopped.join().unwrap();
        outcome
    });
    match down {
        Err(error) => assert!(matches!(error, Error::Unknown { .. }) && !error.is_retryable(), "{error:?}"),
        Ok(csn) => assert_eq!(server.sequencer.status(one.id()), Status::Committed(csn)),
    }
    let lost = client.ping().unwrap_err();
    assert!(matches!(lost, Error::Connect { .. } | Error::Lost(_)), "{lost:?}");
    let error = two.commit(&changes()).unwrap_err();
    assert!(matches!(error, Error::Connect { .. }), "{error:?}");
    assert!(error.outcome() == Outcome::Undecided && error.is_retryable());
}

#[test]
fn waiting_callers_share_a_connect_failure() {
    let (server, client) = connected_with(ClientOptions { attempts_max: 4, ..ClientOptions::default() });
    server.stop();
    std::thread::scope(|scope| {
        let callers: Vec<_> = (0..12).map(|_| scope.spawn(|| client.begin(SHORT))).collect();
        for caller in callers {
            let error = caller.join().unwrap().unwrap_err();
            assert!(matches!(error, Error::Connect { .. } | Error::Lost(_)) && error.is_retryable(), "{error:?}");
        }
    });
}

#[test]
fn request_is_resent_after_shutdown_reply() {
    for code in [ErrorCode::ShuttingDown, ErrorCode::LogFailed] {
        let (server, client) = connected();
        server.on(Op::Begin, 2, Verdict::Error(code));
        let tx = client.begin(SHORT).unwrap();
        assert_eq!(tx.commit(&changes()).unwrap(), CommitNumber(1));
        assert_eq!(server.count(Op::Hello), 3, "{code:?}");
    }
}

#[test]
fn commits_happen_once_under_random_disconnects() {
    for seed in 1..=6u64 {
        println!("seed {seed}");
        let server = lossy(seed, 23, 0);
        let options = ClientOptions { attempts_max: 1_000, ..ClientOptions::default() };
        let client = connect_with(&server, options);
        let commit_forty = || {
            for _ in 0..40 {
                let tx = client.begin(SHORT).unwrap();
                let csn = tx.commit(&changes()).unwrap_or_else(|error| panic!("seed {seed}: {error:?}"));
                assert_eq!(server.sequencer.status(tx.id()), Status::Committed(csn), "seed {seed}");
            }
        };
        std::thread::scope(|scope| (0..8).for_each(|_| drop(scope.spawn(commit_forty))));
        assert_eq!(server.sequencer.snapshot().csn, CommitNumber(8 * 40), "seed {seed}: one commit each");
    }
}

#[test]
fn silent_server_times_out_and_client_reconnects() {
    let (server, client) = hasty();
    server.on(Op::Status, 1, Verdict::Done);
    let error = client.status(WritePointer(1)).unwrap_err();
    assert!(matches!(error, Error::TimedOut { sent: true, .. }) && error.is_retryable(), "{error:?}");
    assert_eq!(client.status(WritePointer(1)).unwrap(), Status::Forgotten);
    assert_eq!(server.count(Op::Hello), 2);
}

/// The address may lead to a new leader by then, whose grace period is only 7 s.
#[test]
fn idle_transaction_leaves_its_only_server_if_that_is_silent() {
    let (server, client) = connected();
    let _open = client.begin(SHORT).unwrap();
    server.on(Op::Ping, ALWAYS, Verdict::Done);
    let is_back = || (server.count(Op::Hello) > 1).then_some(());
    assert!(poll(Duration::from_secs(20), Duration::from_millis(20), is_back).is_some());
}

#[test]
fn longer_silence_max_keeps_the_only_server() {
    let silence_max = Duration::from_millis(1_001);
    let (server, client) = connected_with(ClientOptions { silence_max, ..ClientOptions::default() });
    let tx = client.begin(SHORT).unwrap();
    server.on(Op::Ping, ALWAYS, Verdict::Done);
    let is_back = || (server.count(Op::Hello) > 1).then_some(());
    assert!(poll(Duration::from_secs(6), Duration::from_millis(20), is_back).is_none());
    assert_eq!(tx.commit(&ChangeSet::default()).unwrap(), CommitNumber(1));
}

#[test]
fn timed_out_commit_is_unknown() {
    let (server, client) = hasty();
    server.on(Op::Commit, 1, Verdict::Done);
    let tx = client.begin(SHORT).unwrap();
    let error = tx.commit(&changes()).unwrap_err();
    assert!(matches!(error, Error::Unknown { cause: Cause::Silent, .. }), "{error:?}");
    assert_eq!(client.settle(tx.id()).unwrap(), Status::Invalid(InvalidCause::Settled));
}

#[test]
fn other_sequencer_id_is_refused() {
    let server = ScriptedServer::tcp();
    let other = ClientOptions { store: Some(SequencerId(8)), ..ClientOptions::default() };
    match Client::connect(server.address(), other).unwrap_err() {
        Error::Connect { cause: Cause::Server(error), .. } => assert_eq!(error.code, ErrorCode::WrongStore),
        error => panic!("{error:?}"),
    }
    let client = connect(&server);
    let tx = client.begin(SHORT).unwrap();
    // The same address, another data directory.
    server.greeting().sequencer_id = SequencerId(9);
    server.on(Op::Commit, 1, Verdict::Close);
    let error = tx.commit(&changes()).unwrap_err();
    assert!(matches!(error, Error::Unknown { .. }), "{error:?}");
    let error = client.begin(SHORT).unwrap_err();
    assert!(matches!(error, Error::Connect { cause: Cause::Server(_), .. }) && !error.is_retryable(), "{error:?}");
}

#[test]
fn begin_on_a_wrong_delta_is_aborted_and_repeated() {
    let (server, client) = connected();
    let first = client.begin(SHORT).unwrap().leave_open();
    server.script(Op::Begin, 1, |call| {
        // A difference from a snapshot that this client never had.
        let begun = call.sequencer.begin(SHORT, 1, None).unwrap();
        let later = |by| SnapshotId { number: begun.snapshot.id.number + by, ..begun.snapshot.id };
        let [base, new] = [1_000, 1_001].map(|by| Snapshot { id: later(by), ..Snapshot::clone(&begun.snapshot) });
        reply::begin(call.out, call.id, Block { first: begun.first, count: 1 }, &new, Some(&base));
        Verdict::Done
    });
    let second = client.begin(SHORT).unwrap().leave_open();
    assert_eq!(second.0, first.0 + 2);
    assert!(client.flush(Duration::from_secs(30)));
    assert_eq!(server.sequencer.status(WritePointer(first.0 + 1)), Status::Aborted);
    assert_eq!(server.count(Op::Hello), 1);
    let bases =
        server.requests(|request| if let Request::Begin(it) = request { Some(it.base.is_some()) } else { None });
    assert_eq!(bases, [false, true, false]);
}

#[test]
fn second_reply_to_a_request_is_ignored() {
    let (server, client) = connected();
    server.script(Op::Commit, ALWAYS, |call| {
        let start = call.out.len();
        call.serve();
        call.out.extend_from_within(start..);
        Verdict::Done
    });
    let numbers = [(); 3].map(|()| client.begin(SHORT).unwrap().commit(&changes()).unwrap().0);
    assert_eq!((numbers, server.count(Op::Hello)), ([1, 2, 3], 1));
}

#[test]
fn snapshots_that_never_match_give_a_protocol_error() {
    let (server, client) = connected();
    server.script(Op::Begin, ALWAYS, |call| {
        call.serve();
        // The last byte of the digest.
        *call.out.last_mut().unwrap() ^= 1;
        Verdict::Done
    });
    let error = client.begin(SHORT).unwrap_err();
    assert!(matches!(error, Error::Lost(Cause::Protocol(ProtocolError::Decode(_)))), "{error:?}");
    assert!(client.flush(Duration::from_secs(30)) && server.sequencer.unended().is_empty());
}

#[test]
fn overloads_are_retried_on_request() {
    let (server, client) = connected();
    server.on(Op::Begin, 1, Verdict::Overloaded(Full::EventRing));
    server.on(Op::Commit, 1, Verdict::Overloaded(Full::EventRing));
    client.set_retry_overloads(true);
    assert_eq!(client.begin(SHORT).unwrap().commit(&changes()).unwrap(), CommitNumber(1));
    assert_eq!(server.requests(|_| Some(())).len(), 5, "a hello, two begins and two commits");
}

#[test]
fn lasting_overload_is_reported_by_the_deadline() {
    let server = ScriptedServer::tcp();
    server.on(Op::Begin, ALWAYS, Verdict::Overloaded(Full::Disk));
    // A full disk asks for a pause of 1 s, which leaves no time for a second attempt.
    let client = connect(&server).with_request_timeout(Duration::from_secs(2));
    client.set_retry_overloads(true);
    assert!(matches!(client.begin(SHORT), Err(Error::Begin(BeginError::Overloaded(Full::Disk)))));
}

#[test]
fn ended_transaction_is_retryable_only_after_a_mishap() {
    let [expired, asked] = [InvalidCause::Expired, InvalidCause::Asked].map(Status::Invalid);
    let statuses = [expired, asked, Status::Committed(CommitNumber(1)), Status::Forgotten];
    let errors = statuses.map(|ended| Error::Commit(CommitError::NotInProgress { tx: WritePointer(1), ended }));
    assert_eq!(errors.map(|error| error.is_retryable()), [true, false, false, false]);
}

#[test]
fn dropped_transaction_is_ended_after_reconnect() {
    let (server, client) = connected();
    server.on(Op::Invalidate, 2, Verdict::Close);
    let tx = client.begin(SHORT).unwrap();
    let id = tx.write_pointer();
    drop(tx);
    assert!(client.flush(Duration::from_secs(30)));
    assert_eq!(server.sequencer.status(id), Status::Invalid(InvalidCause::Asked));
}

#[test]
fn decreasing_pointer_is_rejected() {
    let (server, client) = connected();
    let first = client.begin(SHORT).unwrap().leave_open();
    client.timestamps(100).unwrap();
    // The server has lost its last second, and starts again.
    server.script(Op::Begin, 2, move |call| {
        let snapshot = Snapshot { id: call.sequencer.snapshot().id, ..Snapshot::default() };
        reply::begin(call.out, call.id, Block { first: WritePointer(first.0 + 1), count: 1 }, &snapshot, None);
        Verdict::Done
    });
    server.restart();
    for _ in 0..2 {
        match client.begin(SHORT).unwrap_err() {
            Error::Lost(Cause::Protocol(ProtocolError::PointerWentBack { pointer, greatest })) => {
                assert!(pointer <= greatest && greatest == WritePointer(first.0 + 100));
            }
            error => panic!("{error:?}"),
        }
    }
    client.begin(SHORT).unwrap().commit(&changes()).unwrap();
}
