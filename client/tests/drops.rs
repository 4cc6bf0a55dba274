//! Aborts and invalidations of dropped transactions.

use std::time::Duration;

use crate::support::*;
use seriatim_core::*;
use seriatim_wire::Op;

const LONG: Duration = Duration::from_secs(30);

#[test]
fn drop_aborts_only_if_nothing_was_written() {
    let (server, client) = connected();
    let end = |options: BeginOptions, dirty: bool| {
        let tx = client.begin(options).unwrap();
        let id = tx.id();
        if dirty {
            tx.write_pointer();
        }
        drop(tx);
        assert!(client.flush(LONG));
        server.sequencer.status(id)
    };
    assert_eq!(end(SHORT, false), Status::Aborted);
    assert_eq!(end(SHORT, true), ASKED);
    assert_eq!(end(DEFERRED, false), Status::Aborted);
    assert_eq!(end(DEFERRED, true), Status::Aborted);
}

#[test]
fn drop_of_ended_transaction_sends_nothing() {
    let (server, client) = connected();
    let committed = client.begin(SHORT).unwrap();
    committed.write_pointer();
    committed.commit(&changes()).unwrap();
    let aborted = client.begin(SHORT).unwrap();
    aborted.abort().unwrap();
    let invalidated = client.begin(SHORT).unwrap();
    invalidated.invalidate().unwrap();
    let left = client.begin(SHORT).unwrap();
    server.take_reads();
    let open = left.leave_open();
    drop((committed, aborted, invalidated));
    assert!(client.flush(LONG));
    client.ping().unwrap();
    assert_eq!(server.take_reads(), [[(Op::Ping, 0)]]);
    assert_eq!(server.sequencer.status(open), Status::Open);
}

#[test]
fn drop_after_refusal_invalidates() {
    let (server, client) = connected();
    let tx = client.begin(SHORT).unwrap();
    let id = tx.write_pointer();
    let changes = changes();
    server.sequencer.another_commits(&changes, None);
    tx.commit(&changes).unwrap_err();
    drop(tx);
    assert!(client.flush(LONG));
    assert_eq!(server.sequencer.status(id), ASKED);
}

#[test]
fn drop_during_panic_ends_the_transaction() {
    let (server, client) = connected();
    let unwound = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        let tx = client.begin(SHORT).unwrap();
        tx.write_pointer();
        std::panic::resume_unwind(Box::new("the caller's own"));
    }));
    assert!(unwound.is_err());
    assert!(client.flush(LONG));
    assert_eq!(server.sequencer.last_status(), ASKED);
}

#[test]
fn drops_do_not_block_and_share_frames() {
    let (server, client) = connected();
    let mut transactions: Vec<_> = (0..100).map(|_| client.begin(SHORT).unwrap()).collect();
    let ids: Vec<_> = transactions.iter().map(|tx| tx.write_pointer()).collect();
    server.pause();
    // The first end may leave alone; the others wait for its answer.
    drop(transactions.pop());
    drop(transactions);
    assert!(!client.flush(Duration::from_millis(1)));
    server.resume();
    assert!(client.flush(LONG));
    assert!(ids.iter().all(|id| server.sequencer.status(*id) == ASKED));
    let frames = server.count(Op::Invalidate);
    assert!(frames <= 3, "100 ends came in {frames} frames");
}

#[test]
fn transaction_can_outlive_its_client() {
    let (server, client) = connected();
    let tx = client.begin(DEFERRED).unwrap();
    let id = tx.id();
    drop(client);
    drop(tx);
    seriatim_kit::wait_until("the end has arrived", || server.sequencer.status(id) == Status::Aborted);
}
