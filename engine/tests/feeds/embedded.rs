//! Feeds of an embedded sequencer, with several threads.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{scope, yield_now};

use seriatim_engine::{Embedded, EmbeddedError, SystemClock};
use seriatim_wal::{Stall, Stallable, Wait};

use super::*;

/// Long enough that a test hangs if it depends on the timeout.
const FOR_EVER_MS: u32 = u32::MAX;

fn with_feed(embedded: Embedded) -> Embedded {
    embedded.feed(create()).unwrap();
    embedded
}

fn begin(embedded: &Embedded) -> WritePointer {
    embedded.begin_registered(&BeginOptions::default(), None, None).unwrap().first
}

fn follow(embedded: &Embedded, follow: Follow) -> FeedPage {
    let FeedReply::Page(page) = embedded.feed(FeedRequest::Follow(follow)).unwrap() else { panic!("no page") };
    page
}

#[test]
fn threads_fill_the_tail_exactly_to_its_limit() {
    let embedded = with_feed(Embedded::in_memory(&options()).unwrap());
    embedded.set_feed_settings(tail_of(1_000 * size(8))).unwrap();
    let fill = |count| {
        let (mut committed, changes) = (Vec::new(), keys([]));
        loop {
            let all: Vec<_> = (0..count).map(|_| begin(&embedded)).map(|tx| (tx, tx.0.to_le_bytes())).collect();
            let commits = all.iter().map(|(tx, bytes)| (*tx, &changes, writes(0, bytes)));
            for outcome in embedded.commit_many_with_writes(commits, &mut Scratch::new()).unwrap() {
                match outcome {
                    Ok(csn) => committed.push(csn),
                    Err(FeedError::TailFull { .. }) => return committed,
                    Err(other) => panic!("{other}"),
                }
            }
        }
    };
    let mut committed = scope(|scope| {
        [1, 1, 7, 70].map(|count| scope.spawn(move || fill(count))).map(|thread| thread.join().unwrap()).concat()
    });
    committed.sort();
    let page = follow(&embedded, after(at(0)));
    assert!(page.pieces.iter().map(|piece| piece.csn).eq(committed));
    assert!(page.pieces.iter().all(|piece| piece.bytes == piece.tx.0.to_le_bytes()));
    assert_eq!(page.pieces.len(), 1_000);
}

#[test]
fn entry_of_a_lone_caller_is_not_dated_before_its_call() {
    let logged = Embedded::over(Box::new(MemoryStorage::new()), &options()).unwrap().0;
    for embedded in [Embedded::in_memory(&options()).unwrap(), logged].map(with_feed) {
        let (clock, mut called) = (SystemClock::default(), Vec::new());
        for _ in 0..2_000 {
            let tx = begin(&embedded);
            called.push(clock.wall_ms());
            embedded.commit_with_writes(tx, &keys([]), &writes(0, b"x")).unwrap();
        }
        let pieces = follow(&embedded, after(at(0))).pieces;
        let early = pieces.iter().zip(called).filter(|(piece, called)| piece.at_ms < *called).count();
        assert_eq!((pieces.len(), early), (2_000, 0));
    }
}

#[test]
fn waiting_follow_gets_each_entry_and_a_removal() {
    let embedded = with_feed(Embedded::in_memory(&options()).unwrap());
    let (sender, receiver) = mpsc::channel();
    scope(|scope| {
        scope.spawn(|| {
            let mut waiting = Follow { wait_ms: FOR_EVER_MS, ..after(at(0)) };
            while let Ok(FeedReply::Page(page)) = embedded.feed(FeedRequest::Follow(waiting)) {
                waiting.after = Some(at(page.complete_to.0));
                sender.send(page.pieces.iter().map(|piece| piece.csn).collect::<Vec<_>>()).unwrap();
            }
        });
        for _ in 0..200 {
            embedded.commit(begin(&embedded), &keys([])).unwrap();
            let csn = embedded.commit_with_writes(begin(&embedded), &keys([]), &writes(0, b"x")).unwrap();
            assert_eq!(receiver.recv().unwrap(), [csn]);
        }
        assert_eq!(follow(&embedded, Follow { wait_ms: 1, ..after(at(400)) }).pieces, []);
        embedded.feed(FeedRequest::Remove(FEED)).unwrap();
    });
}

#[test]
fn follow_is_answered_while_a_commit_waits_for_the_disk() {
    let (is_stalled, (stalls, has_stalled)) = (Arc::new(AtomicBool::new(false)), mpsc::sync_channel(1));
    let flag = is_stalled.clone();
    let storage = Stallable::new(MemoryStorage::new(), move |stall, wait| {
        let hangs = stall == Stall::Writes && flag.load(Ordering::SeqCst);
        if hangs && wait == Wait::Yes {
            let _ = stalls.try_send(());
            yield_now();
        }
        hangs
    });
    let embedded = with_feed(Embedded::over(Box::new(storage.blocking(true)), &options()).unwrap().0);
    let [first, second] = [begin(&embedded), begin(&embedded)];
    embedded.commit_with_writes(first, &keys([]), &writes(0, b"durable")).unwrap();
    is_stalled.store(true, Ordering::SeqCst);
    scope(|scope| {
        scope.spawn(|| embedded.commit_with_writes(second, &keys([]), &writes(0, b"not yet")).unwrap());
        has_stalled.recv().unwrap();
        assert_eq!(contents(&follow(&embedded, after(at(0)))), [(1, &b"durable"[..])]);
        is_stalled.store(false, Ordering::SeqCst);
    });
}

#[test]
fn large_and_checked_commits_carry_writes_over_a_restart() {
    let disk = MemoryStorage::new();
    let embedded = with_feed(Embedded::over(Box::new(disk.clone()), &options()).unwrap().0);
    let ([large, checked], changes) = ([begin(&embedded), begin(&embedded)], keys([u64::MAX]));
    embedded.can_commit(checked, &changes).unwrap();
    let by_digest = Submission { changes: Changes::Checked(changes.digest()), checkpoints: 0 };
    let denied = embedded.commit_with_writes(checked, by_digest, &writes(1, b"checked"));
    assert!(matches!(denied, Err(EmbeddedError::Refused(FeedError::Pieces { .. }))));
    embedded.commit_with_writes(checked, by_digest, &writes(0, b"checked")).unwrap();
    embedded.feed(stage(large, 0, b"staged")).unwrap();
    embedded.commit_with_writes(large, &keys(0..20_000), &writes(1, b"large")).unwrap();
    drop(embedded);
    let embedded = Embedded::over(Box::new(disk), &options()).unwrap().0;
    assert_eq!(contents(&follow(&embedded, after(at(0)))), [(1, &b"checked"[..]), (2, b"staged"), (2, b"large")]);
}
