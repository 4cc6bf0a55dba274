//! Reported outcomes stay correct when connections, replies and servers are lost.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::fake::{Fake, Seen, Sequencer, Verdict};
use seriatim_client::{Cause, Client, ClientOptions, Error, Outcome, ProtocolError};
use seriatim_core::*;
use seriatim_kit::wait_until;
use seriatim_wire::*;

const SHORT: BeginOptions = BeginOptions { kind: Kind::Short, timeout_ms: None, deferred: false, detached: false };

fn changes() -> ChangeSet {
    ChangeSet::of_writes([b"k".as_slice()])
}

fn connect(fake: &Fake) -> Client {
    Client::connect(fake.address(), ClientOptions::default()).unwrap()
}

/// Does `what` with the first `times` requests that `of` picks.
fn first(
    times: u32,
    of: fn(&Request<'_>) -> bool,
    mut what: impl FnMut(&mut Sequencer, &Request<'_>) -> Verdict + Send + 'static,
) -> impl FnMut(&mut Sequencer, &Request<'_>, u64, &mut Vec<u8>) -> Verdict + Send + 'static {
    let left = AtomicU32::new(times);
    move |sequencer, request, _, _| {
        if of(request) && left.load(Ordering::SeqCst) > 0 {
            left.fetch_sub(1, Ordering::SeqCst);
            return what(sequencer, request);
        }
        Verdict::Serve
    }
}

fn is_commit(request: &Request<'_>) -> bool {
    matches!(request, Request::Commit(_))
}

fn hellos(fake: &Fake) -> Vec<u64> {
    fake.seen().iter().filter_map(|s| if let Seen::Hello { session } = s { Some(*session) } else { None }).collect()
}

#[test]
fn lost_commit_reply_resolves_as_committed() {
    let fake = Fake::with(first(1, is_commit, |_, _| Verdict::ServeAndClose));
    let client = connect(&fake);
    let tx = client.begin(SHORT).unwrap();
    assert_eq!(tx.commit(&changes()).unwrap(), CommitNumber(1));
    assert_eq!(fake.status_of(tx.id()), Status::Committed(CommitNumber(1)));
    let hellos = hellos(&fake);
    assert!(hellos.len() == 2 && hellos[0] == hellos[1], "the same session comes back: {hellos:?}");
}

#[test]
fn lost_commit_request_is_resent() {
    let fake = Fake::with(first(3, is_commit, |_, _| Verdict::Close));
    let client = connect(&fake);
    let tx = client.begin(SHORT).unwrap();
    assert_eq!(tx.commit(&changes()).unwrap(), CommitNumber(1));
    assert_eq!(hellos(&fake).len(), 4);
}

#[test]
fn lost_refusal_resolves_as_not_committed() {
    for ended in [Status::Refused, Status::Aborted, Status::Invalid(InvalidCause::Disconnected)] {
        let fake = Fake::with(first(1, is_commit, move |sequencer, request| {
            let Request::Commit(items) = request else { unreachable!() };
            sequencer.status.extend(items.clone().map(|item| (item.tx, ended)));
            Verdict::Close
        }));
        let client = connect(&fake);
        let tx = client.begin(SHORT).unwrap();
        let error = tx.commit(&changes()).unwrap_err();
        assert!(matches!(error, Error::NotCommitted { ended: how, .. } if how == ended), "{error:?}");
        assert!(error.outcome() == Outcome::NotCommitted && error.is_retryable());
    }
}

#[test]
fn inconclusive_resend_is_settled() {
    // The resent commit meets an overload. The first may still arrive, so the client has to settle.
    let commits = AtomicU32::new(0);
    let fake = Fake::with(move |_, request, id, out| match request {
        Request::Commit(_) if commits.fetch_add(1, Ordering::SeqCst) == 0 => Verdict::Close,
        Request::Commit(_) => {
            reply::commit(out, id, [Err(CommitError::Overloaded(Full::EventRing))]);
            Verdict::Done
        }
        _ => Verdict::Serve,
    });
    let client = connect(&fake);
    let tx = client.begin(SHORT).unwrap();
    let error = tx.commit(&changes()).unwrap_err();
    let settled = Status::Invalid(InvalidCause::Settled);
    assert!(matches!(error, Error::NotCommitted { ended, .. } if ended == settled), "{error:?}");
    assert_eq!(fake.status_of(tx.id()), settled);
    assert!(fake.seen().contains(&Seen::Settle(vec![tx.id()])));
}

#[test]
fn commit_timed_out_in_queue_may_still_succeed() {
    let fake = Fake::tcp();
    let tx = connect(&fake).begin(SHORT).unwrap().leave_open();
    let hasty = ClientOptions { request_timeout: Duration::ZERO, ..ClientOptions::default() };
    let error = Client::connect(fake.address(), hasty).unwrap().commit(tx, &changes()).unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "{error:?}");
    wait_until("the commit arrives", || fake.status_of(tx) == Status::Committed(CommitNumber(1)));
}

#[test]
fn first_commit_under_overload_is_undecided() {
    let fake = Fake::with(|_, request, id, out| match request {
        Request::Commit(_) => {
            reply::commit(out, id, [Err(CommitError::Overloaded(Full::EventRing))]);
            Verdict::Done
        }
        _ => Verdict::Serve,
    });
    let client = connect(&fake);
    let tx = client.begin(SHORT).unwrap();
    let error = tx.commit(&changes()).unwrap_err();
    assert!(error.outcome() == Outcome::Undecided && error.is_retryable());
    assert!(!fake.seen().iter().any(|s| matches!(s, Seen::Settle(_))));
}

#[test]
fn forgotten_outcome_stays_unknown() {
    let fake = Fake::with(first(1, is_commit, |sequencer, _| {
        sequencer.status.clear();
        Verdict::Close
    }));
    let client = connect(&fake);
    let tx = client.begin(SHORT).unwrap();
    let error = tx.commit(&changes()).unwrap_err();
    assert!(matches!(error, Error::Unknown { cause: Cause::Forgotten, .. }), "{error:?}");
    assert!(error.outcome() == Outcome::Unknown && !error.is_retryable());
}

#[test]
fn commit_to_dead_server_is_unknown_only_if_sent() {
    let fake = Fake::with(first(1, is_commit, |_, _| Verdict::Close));
    let options = ClientOptions { attempts_max: 3, ..ClientOptions::default() };
    let client = Client::connect(fake.address(), options).unwrap();
    let (one, two) = (client.begin(SHORT).unwrap(), client.begin(SHORT).unwrap());
    // Gone for good, once the commit has been read.
    let down = std::thread::scope(|scope| {
        let stopped = scope.spawn(|| {
            wait_until("the commit has been read", || fake.seen().iter().any(|s| matches!(s, Seen::Commit(_))));
            fake.stop();
        });
        // The resend races with the shutdown. Both results are correct.
        let outcome = one.commit(&changes());
        stopped.join().unwrap();
        outcome
    });
    match down {
        Err(error) => assert!(matches!(error, Error::Unknown { .. }) && !error.is_retryable(), "{error:?}"),
        Ok(csn) => assert_eq!(fake.status_of(one.id()), Status::Committed(csn)),
    }
    let lost = client.ping().unwrap_err();
    assert!(matches!(lost, Error::Connect { .. } | Error::Lost(_)), "{lost:?}");
    let error = two.commit(&changes()).unwrap_err();
    assert!(matches!(error, Error::Connect { .. }), "{error:?}");
    assert!(error.outcome() == Outcome::Undecided && error.is_retryable());
}

#[test]
fn waiting_callers_share_a_connect_failure() {
    let fake = Fake::tcp();
    let client =
        Client::connect(fake.address(), ClientOptions { attempts_max: 4, ..ClientOptions::default() }).unwrap();
    fake.stop();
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
        let left = AtomicU32::new(2);
        let fake = Fake::with(move |_, request, id, out| {
            let picked = matches!(request, Request::Begin(_) | Request::Commit(_));
            if picked && left.load(Ordering::SeqCst) > 0 {
                left.fetch_sub(1, Ordering::SeqCst);
                reply::error(out, id, &ErrorReply::new(code, "restarting"));
                return Verdict::Done;
            }
            Verdict::Serve
        });
        let client = connect(&fake);
        let tx = client.begin(SHORT).unwrap();
        assert_eq!(tx.commit(&changes()).unwrap(), CommitNumber(1));
        assert_eq!(hellos(&fake).len(), 3, "{code:?}");
    }
}

#[test]
fn commits_happen_once_under_random_disconnects() {
    for seed in 1..=6u64 {
        println!("seed {seed}");
        let mut random = seed;
        let fake = Fake::with(move |_, request, _, _| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            match (request, (random >> 33) % 23) {
                (Request::Hello(_), _) => Verdict::Serve,
                (_, 0) => Verdict::Close,
                (_, 1) => Verdict::ServeAndClose,
                _ => Verdict::Serve,
            }
        });
        let options = ClientOptions { attempts_max: 1_000, ..ClientOptions::default() };
        let client = Client::connect(fake.address(), options).unwrap();
        let committed: u64 = std::thread::scope(|scope| {
            let callers: Vec<_> = (0..8)
                .map(|_| {
                    scope.spawn(|| {
                        let mut committed = 0;
                        for _ in 0..40 {
                            let tx = client.begin(SHORT).unwrap();
                            let csn = tx.commit(&changes()).unwrap_or_else(|error| panic!("seed {seed}: {error:?}"));
                            assert_eq!(fake.status_of(tx.id()), Status::Committed(csn), "seed {seed}");
                            committed += 1;
                        }
                        committed
                    })
                })
                .collect();
            callers.into_iter().map(|caller| caller.join().unwrap()).sum()
        });
        assert_eq!(
            fake.sequencer.lock().unwrap().snapshot.csn,
            CommitNumber(committed),
            "seed {seed}: one commit each"
        );
    }
}

#[test]
fn silent_server_times_out_and_client_reconnects() {
    let fake = Fake::with(first(1, |request| matches!(request, Request::Status(_)), |_, _| Verdict::Done));
    let options = ClientOptions { request_timeout: Duration::from_millis(100), ..ClientOptions::default() };
    let client = Client::connect(fake.address(), options).unwrap();
    let error = client.status(WritePointer(1)).unwrap_err();
    assert!(matches!(error, Error::TimedOut { sent: true, .. }) && error.is_retryable(), "{error:?}");
    assert_eq!(client.status(WritePointer(1)).unwrap(), Status::Forgotten);
    assert_eq!(hellos(&fake).len(), 2);
}

#[test]
fn timed_out_commit_is_unknown() {
    let fake = Fake::with(first(1, is_commit, |_, _| Verdict::Done));
    let options = ClientOptions { request_timeout: Duration::from_millis(100), ..ClientOptions::default() };
    let client = Client::connect(fake.address(), options).unwrap();
    let tx = client.begin(SHORT).unwrap();
    let error = tx.commit(&changes()).unwrap_err();
    assert!(matches!(error, Error::Unknown { cause: Cause::Silent, .. }), "{error:?}");
    assert_eq!(client.settle(tx.id()).unwrap(), Status::Invalid(InvalidCause::Settled));
}

#[test]
fn other_sequencer_id_is_refused() {
    let fake = Fake::tcp();
    let other = ClientOptions { store: Some(SequencerId(8)), ..ClientOptions::default() };
    match Client::connect(fake.address(), other).unwrap_err() {
        Error::Connect { cause: Cause::Server(error), .. } => assert_eq!(error.code, ErrorCode::WrongStore),
        error => panic!("{error:?}"),
    }
    let client = connect(&fake);
    let tx = client.begin(SHORT).unwrap();
    {
        // The same address, another data directory.
        let mut sequencer = fake.sequencer.lock().unwrap();
        sequencer.hello.store = SequencerId(9);
        sequencer.hook(Box::new(first(1, is_commit, |_, _| Verdict::Close)));
    }
    let error = tx.commit(&changes()).unwrap_err();
    assert!(matches!(error, Error::Unknown { .. }), "{error:?}");
    let error = client.begin(SHORT).unwrap_err();
    assert!(matches!(error, Error::Connect { cause: Cause::Server(_), .. }) && !error.is_retryable(), "{error:?}");
}

#[test]
fn begin_on_a_wrong_delta_is_aborted_and_repeated() {
    let forged = AtomicU32::new(0);
    let fake = Fake::with(move |sequencer, request, id, out| match request {
        Request::Begin(begin) if begin.base.is_some() && forged.fetch_add(1, Ordering::SeqCst) == 0 => {
            // A difference from a snapshot that this client never had.
            let mut base = Snapshot::clone(&sequencer.snapshot);
            base.id.number += 1_000;
            let mut new = base.clone();
            new.id.number += 1;
            let block = sequencer.begin(1);
            reply::begin(out, id, block, &new, Some(&base));
            Verdict::Done
        }
        _ => Verdict::Serve,
    });
    let client = connect(&fake);
    let [first, second] = [(); 2].map(|()| client.begin(SHORT).unwrap().leave_open());
    assert_eq!(second.0, first.0 + 2);
    assert!(client.flush(Duration::from_secs(30)));
    assert_eq!(fake.status_of(WritePointer(first.0 + 1)), Status::Aborted);
    assert_eq!(hellos(&fake).len(), 1);
    let bases: Vec<_> = fake
        .seen()
        .iter()
        .filter_map(|s| if let Seen::Begin { base, .. } = s { Some(base.is_some()) } else { None })
        .collect();
    assert_eq!(bases, [false, true, false]);
}

#[test]
fn second_reply_to_a_request_is_ignored() {
    let fake = Fake::with(|sequencer, request, id, out| {
        if let Request::Commit(_) = request {
            let start = out.len();
            sequencer.serve(request.clone(), id, out);
            out.extend_from_within(start..);
            return Verdict::Done;
        }
        Verdict::Serve
    });
    let client = connect(&fake);
    let numbers = [(); 3].map(|()| client.begin(SHORT).unwrap().commit(&changes()).unwrap().0);
    assert_eq!((numbers, hellos(&fake).len()), ([1, 2, 3], 1));
}

#[test]
fn snapshots_that_never_match_give_a_protocol_error() {
    let fake = Fake::with(|sequencer, request, id, out| {
        let Request::Begin(_) = request else { return Verdict::Serve };
        sequencer.serve(request.clone(), id, out);
        // The last byte of the digest.
        *out.last_mut().unwrap() ^= 1;
        Verdict::Done
    });
    let client = connect(&fake);
    let error = client.begin(SHORT).unwrap_err();
    assert!(matches!(error, Error::Lost(Cause::Protocol(ProtocolError::Decode(_)))), "{error:?}");
    assert!(client.flush(Duration::from_secs(30)) && fake.open_transactions() == 0);
}

#[test]
fn overloads_are_retried_on_request() {
    let mut requests = 0;
    let fake = Fake::with(move |_, request, id, out| {
        requests += 1;
        match request {
            Request::Begin(_) if requests % 2 == 0 => {
                reply::begin_refused(out, id, &BeginError::Overloaded(Full::EventRing))
            }
            Request::Commit(_) if requests % 2 == 0 => {
                reply::commit(out, id, [Err(CommitError::Overloaded(Full::EventRing))])
            }
            _ => return Verdict::Serve,
        }
        Verdict::Done
    });
    let client = connect(&fake);
    client.set_retry_overloads(true);
    assert_eq!(client.begin(SHORT).unwrap().commit(&changes()).unwrap(), CommitNumber(1));
    assert_eq!(fake.seen().len(), 5, "a hello, two begins and two commits");
}

#[test]
fn lasting_overload_is_reported_by_the_deadline() {
    let fake = Fake::with(|_, request, id, out| {
        let Request::Begin(_) = request else { return Verdict::Serve };
        reply::begin_refused(out, id, &BeginError::Overloaded(Full::Disk));
        Verdict::Done
    });
    // A full disk asks for a pause of 1 s, which leaves no time for a second attempt.
    let client = connect(&fake).with_request_timeout(Duration::from_secs(2));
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
    let fake = Fake::with(first(2, |request| matches!(request, Request::Invalidate(_)), |_, _| Verdict::Close));
    let client = connect(&fake);
    let tx = client.begin(SHORT).unwrap();
    let id = tx.write_pointer();
    drop(tx);
    assert!(client.flush(Duration::from_secs(30)));
    assert_eq!(fake.status_of(id), Status::Invalid(InvalidCause::Asked));
}

#[test]
fn decreasing_pointer_is_rejected() {
    let fake = Fake::tcp();
    let client = connect(&fake);
    let first = client.begin(SHORT).unwrap().leave_open();
    client.timestamps(100).unwrap();
    {
        // The server has lost its last second, and starts again.
        let mut sequencer = fake.sequencer.lock().unwrap();
        sequencer.next = WritePointer(first.0 + 1);
    }
    fake.restart();
    for _ in 0..2 {
        match client.begin(SHORT).unwrap_err() {
            Error::Lost(Cause::Protocol(ProtocolError::PointerWentBack { pointer, greatest })) => {
                assert!(pointer <= greatest && greatest == WritePointer(first.0 + 100));
            }
            error => panic!("{error:?}"),
        }
    }
    fake.sequencer.lock().unwrap().next = WritePointer(first.0 + 1_000);
    client.begin(SHORT).unwrap().commit(&changes()).unwrap();
}
