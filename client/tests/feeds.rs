//! Commits with writes and requests about feeds, against a scripted server.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crate::support::*;
use seriatim_client::{AnyAnswer, Cause, Client, ClientOptions, Error, Outcome, ProtocolError};
use seriatim_core::feed::*;
use seriatim_core::{
    ChangeId, ChangeSet, CommitError, CommitNumber, Full, InvalidCause, Status, StoreName, WritePointer,
};
use seriatim_kit::{ALWAYS, FeedCall, ScriptedServer, Verdict, wait_until};
use seriatim_wire::feed::{self, Call, FeedOp};
use seriatim_wire::{ErrorCode, ErrorReply, Op, reply};

const FEED: FeedId = FeedId(9);
const SHORTLY: Duration = Duration::from_millis(30);
const WRITES: FeedWrites<'_> = FeedWrites { feed: FEED, staged: 0, bytes: b"writes" };

fn begin(client: &Client) -> WritePointer {
    client.begin(DEFERRED).unwrap().leave_open()
}

fn commit(client: &Client, writes: &[u8]) -> Result<CommitNumber, Error> {
    client.commit_with_writes(begin(client), &changes(), FEED, writes)
}

/// The index and the bytes of each piece that has arrived, to be staged or with a commit.
fn pieces(server: &ScriptedServer) -> Vec<(u32, Vec<u8>)> {
    server.feed_requests(|call| match call {
        Call::Commit(mut items) => items.next().map(|(_, writes)| (writes.staged, writes.bytes.to_vec())),
        Call::Request(FeedRequest::Stage { index, bytes, .. }) => Some((index, bytes)),
        _ => None,
    })
}

fn follow(wait_ms: u32) -> FeedRequest {
    let after = Some(FeedPosition { timeline: Timeline(9), csn: CommitNumber(0) });
    FeedRequest::Follow(Follow { feed: FEED, after, skip: 0, needs: None, wait_ms, bytes_max: 1 << 20 })
}

/// The wait of each follow that has arrived.
fn waits(server: &ScriptedServer) -> Vec<u32> {
    server.feed_requests(|call| if let Call::Request(FeedRequest::Follow(it)) = call { Some(it.wait_ms) } else { None })
}

/// A page with this many entries.
fn page(entries: u64) -> FeedReply {
    let (last, tx) = (CommitNumber(entries), WritePointer(1));
    let piece =
        |csn| FeedPiece { csn: CommitNumber(csn), tx, at_ms: 0, label: None, index: 0, count: 1, bytes: vec![] };
    let pieces = (1..=entries).map(piece).collect();
    FeedReply::Page(FeedPage { timeline: Timeline(9), start: CommitNumber(0), last, complete_to: last, pieces })
}

fn answer(call: &mut FeedCall<'_>, entries: u64) -> Verdict {
    feed::reply(call.out, call.id, &Ok(page(entries)));
    Verdict::Done
}

fn tail_full() -> FeedError {
    FeedError::TailFull { cause: TailCause::Store(StoreName::new("bern").unwrap()), bytes_max: 1 }
}

#[test]
fn commits_share_a_frame_and_each_has_its_outcome() {
    let (server, client) = connected();
    let (contended, transactions) = (changes(), [(); 3].map(|()| begin(&client)));
    let mut bulk = client.bulk_connection().unwrap();
    for (tx, changes) in transactions.into_iter().zip([&contended, &contended, &changes()]) {
        bulk.session().commit_with_writes(tx, changes, &WRITES).unwrap();
    }
    bulk.session().begin_chained(DEFERRED, None, 1).unwrap();
    let (_, AnyAnswer::CommittedWithWrites(outcomes)) = bulk.next_any_answer().unwrap() else { panic!() };
    let outcomes: Vec<_> = outcomes.collect();
    assert!(matches!(outcomes[..], [Ok(_), Err(FeedError::Commit(CommitError::Conflict { .. })), Ok(_)]));
    assert_eq!(bulk.session().greatest_commit(), CommitNumber(2));
    let (_, seriatim_client::Answer::Begun(Ok(begun))) = bulk.next_answer().unwrap() else { panic!() };
    assert_eq!((begun.snapshot.csn, pieces(&server).len()), (CommitNumber(2), 1));
}

#[test]
fn concurrent_tasks_get_their_own_outcomes() {
    let (server, client, runtime) = connected_async();
    let tasks = (0..200).map(|_| begin(client.blocking())).collect::<Vec<_>>().into_iter().map(|tx| {
        let client = client.clone();
        runtime.spawn(async move { (tx, client.commit_with_writes(tx, &changes(), FEED, b"w").await.unwrap()) })
    });
    for task in tasks.collect::<Vec<_>>() {
        let (tx, csn) = runtime.block_on(task).unwrap();
        assert_eq!(server.sequencer.status(tx), Status::Committed(csn));
    }
}

#[test]
fn resent_commit_carries_its_writes() {
    for verdict in [Verdict::Close, Verdict::ServeAndClose, Verdict::Error(ErrorCode::ShuttingDown)] {
        let (server, client) = connected();
        server.script_feed(FeedOp::Commit, 1, move |_| verdict);
        assert_eq!(commit(&client, b"writes").unwrap(), CommitNumber(1));
        assert_eq!((pieces(&server), server.count(Op::Commit)), (vec![(0, b"writes".to_vec()); 2], 0));
    }
}

#[test]
fn full_tail_decides_nothing_unless_a_commit_is_in_doubt() {
    let (server, client) = connected();
    server.script_feed(FeedOp::Commit, 1, |call| call.refuse(tail_full()));
    let error = commit(&client, b"w").unwrap_err();
    assert!(matches!(&error, Error::Feed(refusal) if *refusal == tail_full()), "{error:?}");
    assert!(error.is_retryable() && error.outcome() == Outcome::Undecided);
    assert_eq!(server.sequencer.last_status(), Status::Open);

    server.script_feed(FeedOp::Commit, 1, |_| Verdict::Close);
    server.script_feed(FeedOp::Commit, 1, |call| call.refuse(tail_full()));
    let error = commit(&client, b"w").unwrap_err();
    assert!(matches!(error, Error::NotCommitted { ended: Status::Invalid(InvalidCause::Settled), .. }), "{error:?}");
}

#[test]
fn overload_is_that_of_a_plain_commit() {
    for (op, bytes) in [(FeedOp::Commit, 1), (FeedOp::Request, PIECE_BYTES_MAX + 1)] {
        let (server, client) = connected();
        server.script_feed(op, 3, |_| Verdict::Overloaded(Full::EventRing));
        let error = commit(&client, &vec![0; bytes]).unwrap_err();
        assert!(matches!(error, Error::Commit(CommitError::Overloaded(Full::EventRing))), "{error:?}");
        client.set_retry_overloads(true);
        assert_eq!(commit(&client, &vec![0; bytes]).unwrap(), CommitNumber(1));
    }
}

#[test]
fn large_writes_are_staged_over_a_lost_connection() {
    let (server, client) = connected();
    server.script_feed(FeedOp::Request, 1, |_| Verdict::ServeAndClose);
    let writes = [vec![1; PIECE_BYTES_MAX], vec![2; PIECE_BYTES_MAX], vec![3; PIECE_BYTES_MAX]];
    commit(&client, &writes.concat()).unwrap();
    assert!(pieces(&server) == [0, 0, 1, 2].map(|index| (index, writes[index as usize].clone())));
}

#[test]
fn pieces_fit_the_frames_and_the_log_of_the_server() {
    let server = ScriptedServer::tcp();
    server.greeting().limits.body_bytes = 1000;
    let (client, writes) = (connect(&server), [7; 2500]);
    commit(&client, &writes).unwrap();
    let sizes = |from| pieces(&server)[from..].iter().map(|(_, bytes)| bytes.len()).collect::<Vec<_>>();
    assert!(matches!(sizes(0)[..], [a @ ..1000, b, c] if a == b && a + b + c == 2500));

    let refusal = FeedError::OverLimit { what: FeedLimit::PieceBytes, value: 500, max: 200 };
    server.script_feed(FeedOp::Commit, 1, move |call| call.refuse(refusal.clone()));
    commit(&client, &writes[..500]).unwrap();
    assert_eq!(sizes(3), [500, 200, 200, 100]);

    let error = commit(&client, &vec![0; 128 * 1000]).unwrap_err();
    assert!(matches!(error, Error::Feed(FeedError::OverLimit { what: FeedLimit::Pieces, max: 128, .. })), "{error:?}");
    assert_eq!(sizes(7), [0; 0]);

    let (full, keys) = (sizes(0)[0], (0..50).map(|key| ChangeId::of(&[key])));
    let many = ChangeSet { writes: keys.collect(), ..ChangeSet::default() };
    client.commit_with_writes(begin(&client), &many, FEED, &writes[..2 * full]).unwrap();
    assert!(matches!(sizes(7)[..], [a, b, c] if a == full && b + c == full), "the change set cuts only the last piece");
}

#[test]
fn smaller_pieces_go_on_after_those_that_are_staged() {
    let (server, client) = connected();
    let too_large = |max| FeedError::OverLimit { what: FeedLimit::PieceBytes, value: 1000, max };
    // The commit has less room than a piece, because of its change IDs.
    server.script_feed(FeedOp::Request, 1, move |call| call.refuse(too_large(400_000)));
    server.script_feed(FeedOp::Commit, 1, move |call| call.refuse(too_large(300_000)));
    let writes: Vec<u8> = (0..1_150_000).map(|place| (place % 251) as u8).collect();
    commit(&client, &writes).unwrap();
    let sent = pieces(&server);
    let sizes: Vec<_> = sent.iter().map(|(index, bytes)| (*index, bytes.len())).collect();
    assert_eq!(sizes, [(0, PIECE_BYTES_MAX), (0, 400_000), (1, 400_000), (2, 350_000), (2, 300_000), (3, 50_000)]);
    assert!([1, 2, 4, 5].map(|place| &sent[place].1[..]).concat() == writes);
}

#[test]
fn unanswered_piece_leaves_no_doubt_and_a_commit_does() {
    for (op, verdict, outcome) in [
        (FeedOp::Request, Verdict::Done, Outcome::Undecided),
        (FeedOp::Request, Verdict::Close, Outcome::Undecided),
        (FeedOp::Commit, Verdict::Done, Outcome::Unknown),
    ] {
        let (server, client) = connected();
        server.script_feed(op, ALWAYS, move |_| verdict);
        let (tx, writes) = (begin(&client), vec![0; if op == FeedOp::Request { PIECE_BYTES_MAX + 1 } else { 1 }]);
        let error = client.with_request_timeout(5 * SHORTLY).commit_with_writes(tx, &changes(), FEED, &writes);
        assert_eq!(error.unwrap_err().outcome(), outcome);
    }
}

#[test]
fn short_bound_is_returned() {
    let (new, client) = connected();
    new.script_feed(FeedOp::Request, 1, |call| {
        feed::reply(call.out, call.id, &Ok(FeedReply::ShortBound(WritePointer(7))));
        Verdict::Done
    });
    assert_eq!(client.short_bound().unwrap(), WritePointer(7));
}

#[test]
fn follow_goes_on_at_the_new_leader() {
    let (old, client) = connected();
    let new = ScriptedServer::over(Arc::clone(&old.sequencer));
    let address = new.address().to_owned();
    old.script_feed(FeedOp::Request, 1, |_| Verdict::Close);
    old.script_feed(FeedOp::Request, ALWAYS, move |call| {
        reply::error(call.out, call.id, &ErrorReply::new(ErrorCode::NotLeader, &address));
        Verdict::Close
    });
    new.script_feed(FeedOp::Request, 1, |call| answer(call, 1));
    assert_eq!(client.feed(&follow(10_000)).unwrap(), page(1));
}

#[test]
fn waiting_follow_delays_no_other_call() {
    let ((server, client), waiting) = (connected(), Arc::new(Mutex::new(None)));
    let noted = Arc::clone(&waiting);
    server.script_feed(FeedOp::Request, 1, move |call| {
        *noted.lock().unwrap() = Some(call.id);
        Verdict::Done
    });
    thread::scope(|scope| {
        let follower = scope.spawn(|| client.feed(&follow(10_000)));
        wait_until("the follow waits", || waits(&server).len() == 1);
        commit(&client, b"w").unwrap();
        assert!(!follower.is_finished());
        server.script(Op::Ping, 1, move |call| {
            feed::reply(call.out, waiting.lock().unwrap().unwrap(), &Ok(page(1)));
            Verdict::Serve
        });
        client.ping().unwrap();
        assert_eq!(follower.join().unwrap().unwrap(), page(1));
    });
    assert_eq!(server.connections(), 1);
}

#[test]
fn long_follow_waits_in_rounds_within_the_timeouts() {
    let (server, client) =
        connected_with(ClientOptions { request_timeout: Duration::from_secs(40), ..Default::default() });
    server.script_feed(FeedOp::Request, 5, |call| answer(call, 0));
    server.script_feed(FeedOp::Request, 1, |call| answer(call, 1));
    assert_eq!(client.with_request_timeout(Duration::MAX).feed(&follow(50_000)).unwrap(), page(0));
    client.set_reply_timeout(Some(Duration::from_secs(16)));
    assert_eq!(client.feed(&follow(u32::MAX)).unwrap(), page(1));
    assert_eq!(waits(&server), [20_000, 20_000, 10_000, 8_000, 8_000, 8_000]);
}

#[test]
fn unanswered_follow_ends_at_its_deadline_or_a_close() {
    let (server, client, runtime) = connected_async();
    server.script_feed(FeedOp::Request, ALWAYS, |_| Verdict::Done);
    let error = runtime.block_on(client.with_request_timeout(SHORTLY).feed(&follow(u32::MAX))).unwrap_err();
    assert!(matches!(error, Error::TimedOut { after, .. } if after < 2 * SHORTLY), "{error:?}");
    let following = client.clone();
    let follower = runtime.spawn(async move { following.feed(&follow(u32::MAX)).await });
    wait_until("the follow waits", || waits(&server).len() == 2);
    client.blocking().close();
    assert!(matches!(runtime.block_on(follower).unwrap(), Err(Error::Lost(Cause::ClientClosed))));
}

#[test]
fn reply_of_the_wrong_kind_or_count_is_a_protocol_error() {
    let (server, client) = connected();
    server.script_feed(FeedOp::Commit, 1, |call| answer(call, 0));
    server.script_feed(FeedOp::Commit, 1, |call| {
        feed::commit_reply(call.out, call.id, [1, 2].map(|csn| Ok(CommitNumber(csn))));
        Verdict::Done
    });
    let error = || {
        let mut bulk = client.bulk_connection().unwrap();
        bulk.session().commit_with_writes(begin(&client), &changes(), &WRITES).unwrap();
        let Err(Error::Lost(Cause::Protocol(error))) = bulk.next_answer() else { panic!() };
        error
    };
    let errors = [error(), error(), error()];
    use ProtocolError::*;
    assert!(matches!(errors, [WrongFeedReply { .. }, WrongCount { .. }, NotPlain { .. }]), "{errors:?}");
}
