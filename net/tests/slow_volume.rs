//! When a server, or an embedded sequencer, writes its groups to a volume that is slow.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use seriatim_core::{BeginOptions, CommitError, CommitNumber, Status, WritePointer};
use seriatim_kit::{poll, until};
use seriatim_net::{ConnectionId, Embedded, EmbeddedError};
use seriatim_wal::{MemoryStorage, Pace, Stall, Stallable};

use crate::common::harness::{Harness, Machine};
use crate::common::{change_set, small};

const US: fn(u64) -> Duration = Duration::from_micros;

/// A server on a volume whose writes take 2.4 ms, and open transactions whose begins are durable.
fn start(writes_max: usize) -> (Harness, ConnectionId, Vec<WritePointer>) {
    let machine = Machine::new();
    machine.disk.set_pace(Pace::of_slow_volume(US(2_400), writes_max));
    let (mut server, client) = machine.start_connected();
    let open = server.begin_many(client, 8);
    server.settle_down();
    server.pass(Duration::from_millis(100));
    (server, client, open)
}

fn groups(server: &Harness) -> u64 {
    server.pipeline.counts().group_wait.buckets().map(|(_, count)| count).sum()
}

#[test]
fn commits_get_writes_of_their_own_a_share_of_a_write_apart() {
    let (mut server, client, open) = start(3);
    let before = groups(&server);
    server.stall_disk(true);
    let mut commits = Vec::new();
    for (tx, started) in open.iter().zip([1, 2, 3, 3]) {
        commits.push(server.send_commit(client, *tx, &[]));
        server.turns(2);
        if commits.len() == 2 {
            assert_eq!((groups(&server) - before, server.waits()), (1, Some(US(800))));
        }
        server.clock_only(if commits.len() == 1 { US(0) } else { US(800) });
        assert_eq!(groups(&server) - before, started);
    }
    assert!(commits.iter().all(|id| !server.has_reply(client, *id)));

    server.stall_disk(false);
    server.turns(2);
    let numbers: Vec<_> = commits.iter().map(|id| server.outcome(client, *id).unwrap().unwrap().0).collect();
    assert_eq!(numbers, [1, 2, 3, 4]);
}

#[test]
fn commit_does_not_wait_for_a_write_that_nobody_waits_for() {
    let (mut server, client, _) = start(2);
    let before = groups(&server);
    server.stall_disk(true);
    let (tx, _) = server.begin(client);
    server.clock_only(Duration::from_millis(10));
    assert_eq!(groups(&server) - before, 1, "the begin is in flight");
    server.send_commit(client, tx, &[]);
    server.turn();
    assert_eq!(groups(&server) - before, 2);
}

#[test]
fn volume_with_one_write_waits_for_the_answered_callers() {
    let (mut server, client, open) = start(1);
    open[..3].iter().for_each(|tx| _ = server.send_commit(client, *tx, &[]));
    server.turn();
    let early = [open[3], open[4]].map(|tx| server.send_commit(client, tx, &[]));
    server.turns(2);
    assert_eq!((early.map(|id| server.has_reply(client, id)), server.waits()), ([false; 2], Some(US(800))));
    let last = server.send_commit(client, open[5], &[]);
    server.turn();
    assert_eq!([early[0], early[1], last].map(|id| server.has_reply(client, id)), [true; 3]);
}

/// The start after such a stop would write a segment of version 3, which release d8ee047b refuses.
#[cfg(feature = "cluster")]
#[test]
fn follower_does_not_stop_with_overlapping_groups() {
    let mut cluster = crate::common::cluster::Cluster::of_three();
    let open = [cluster.begin(), cluster.begin()];
    cluster.members[2].machine.disk.set_pace(Pace::of_slow_volume(US(2_400), 3));
    cluster.members[2].stall_disk(true);
    for tx in open {
        cluster.commit(tx, &change_set(&[&tx.to_string()])).unwrap();
    }
    let follower = &mut cluster.members[2];
    follower.stall_disk(false);
    follower.turns(3);
    assert!(!follower.pipeline.leave().unwrap());
    follower.settle_down();
    assert!(follower.pipeline.leave().unwrap());
}

/// An embedded sequencer on a slow volume whose writes hang or fail on demand.
struct SlowEmbedded {
    embedded: Embedded,
    disk: MemoryStorage,
    hangs: Arc<AtomicBool>,
    fails: Arc<AtomicBool>,
}

type Outcome = Result<(WritePointer, CommitNumber), EmbeddedError<CommitError>>;

impl SlowEmbedded {
    fn start() -> SlowEmbedded {
        let (disk, [hangs, fails]) = (MemoryStorage::new(), [(); 2].map(|()| Arc::new(AtomicBool::new(false))));
        disk.set_pace(Pace::of_slow_volume(US(2_400), 4));
        let (is_hanging, is_failing) = (hangs.clone(), fails.clone());
        let storage = Stallable::new(disk.clone(), move |part, _| {
            thread::yield_now();
            part == Stall::Writes && is_hanging.load(Ordering::SeqCst)
        });
        let storage = storage.on_poll(move |poll| match poll() {
            Some(_) if is_failing.load(Ordering::SeqCst) => Some(Err(std::io::Error::other("injected"))),
            written => written,
        });
        let (embedded, _) = Embedded::over(Box::new(storage), &small()).unwrap();
        embedded.reports().unwrap();
        SlowEmbedded { embedded, disk, hangs, fails }
    }

    /// Commits on two threads, one after the other, while writes hang. If each has started a write, calls `then` before the hang
    /// ends, and returns the outcomes.
    fn overlap_two_commits(&self, then: impl FnOnce()) -> Option<[Outcome; 2]> {
        let groups = || self.embedded.counts().group_wait.buckets().map(|(_, count)| count).sum::<u64>();
        let open = [(); 2].map(|()| self.embedded.begin(&BeginOptions::default()).unwrap().first);
        self.embedded.publish_decided().unwrap();
        self.hangs.store(true, Ordering::SeqCst);
        thread::scope(|scope| {
            let mut have_started = true;
            let callers = open.map(|tx| {
                let before = groups();
                let caller = scope.spawn(move || Ok((tx, self.embedded.commit(tx, &change_set(&[&tx.to_string()]))?)));
                have_started &= poll(US(50_000), US(100), || (groups() > before).then_some(())).is_some();
                caller
            });
            let has_returned_early = callers.iter().any(|caller| caller.is_finished());
            have_started.then(then);
            self.hangs.store(false, Ordering::SeqCst);
            assert!(!(have_started && has_returned_early), "a commit is not durable yet");
            let outcomes = callers.map(|caller| caller.join().unwrap());
            have_started.then_some(outcomes)
        })
    }
}

/// The first commits that meet each other show the sequencer that overlapping pays.
#[test]
fn embedded_commit_gets_a_write_beside_one_in_flight() {
    let slow = SlowEmbedded::start();
    let outcomes = until("two writes are in flight", || slow.overlap_two_commits(|| ()));
    drop(slow.embedded);
    let (embedded, _) = Embedded::over(Box::new(slow.disk), &small()).unwrap();
    for (tx, csn) in outcomes.map(Result::unwrap) {
        assert_eq!(embedded.status(tx), Status::Committed(csn));
    }
}

#[test]
fn failed_write_reaches_embedded_callers_of_all_groups() {
    let slow = SlowEmbedded::start();
    let fail = || slow.fails.store(true, Ordering::SeqCst);
    let outcomes = until("two writes are in flight", || slow.overlap_two_commits(fail));
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Err(EmbeddedError::Failed(_)))), "{outcomes:?}");
}
