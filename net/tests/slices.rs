//! Large change sets and long lists are processed in slices, with small requests in between.

use std::time::Duration;

use seriatim_core::{
    BeginOptions, ChangeSet, Changes, CommitError, CommitNumber, InvalidCause, SliceRecord, Status, Submission,
    WritePointer,
};
use seriatim_net::{ConnectionId, Embedded};
use seriatim_wal::Log;
use seriatim_wire::{ListKind, ListRequest, Op, Reply, request};

use crate::common::harness::{Harness, Machine};
use crate::common::{change_set, expecting, large_set};

/// Turns within which a large commit is read, decided, logged and stored.
const TURNS: usize = 24;

fn machine() -> Machine {
    let mut machine = Machine::new();
    machine.options.limits.conflict_index_bytes = 8 << 20;
    machine.options.limits.open_max = 1 << 16;
    machine
}

/// A server with a connection, and three durable open transactions.
fn start(machine: &Machine) -> (Harness, ConnectionId, [WritePointer; 3]) {
    let mut server = machine.start();
    let client = server.connect(1);
    let open = [(); 3].map(|()| server.begin(client).0);
    server.settle_down();
    (server, client, open)
}

fn winner(outcome: &Result<CommitNumber, CommitError>) -> Option<WritePointer> {
    if let Err(CommitError::Conflict { winner, .. }) = outcome { *winner } else { None }
}

fn sliced_commits(machine: &Machine) -> usize {
    let (_, found) = Log::open(machine.disk.clone(), machine.options.log.clone()).unwrap();
    assert!(found.groups().all(|group| group.header().payload_bytes < 256 << 10));
    found.groups().flat_map(|group| group.records()).filter(|record| record.kind == SliceRecord::KIND_COMMIT).count()
}

#[test]
fn small_commit_at_any_slice_has_one_winner_at_once() {
    let (changes, mut large_won) = (large_set(), Vec::new());
    for (turn, key) in (0..TURNS).flat_map(|turn| [(turn, "large 0"), (turn, "large 79999")]) {
        let (mut server, client, [large, small, _]) = start(&machine());
        let other = server.connect(2);
        let large_id = server.send_submission(client, large, &changes);
        server.turns(turn);
        let small_id = server.send_commit(other, small, &[key]);
        server.turn();
        let of_small = server.outcome(other, small_id).expect("an answer within its turn");
        server.turns(TURNS);
        let of_large = server.outcome(client, large_id).unwrap();
        match of_large {
            Ok(_) => assert_eq!(winner(&of_small), Some(large), "turn {turn}: {of_small:?}"),
            Err(_) => assert_eq!((of_small, winner(&of_large)), (Ok(CommitNumber(1)), Some(small)), "turn {turn}"),
        }
        large_won.push(of_large.is_ok());
    }
    assert!(large_won.is_sorted() && !large_won[20] && large_won.contains(&true), "{large_won:?}");
}

#[test]
fn crash_or_image_at_any_slice_loses_no_conflict() {
    let (changes, mut committed, mut too_old) = (large_set(), 0, 0);
    for (turn, saves_image) in (0..TURNS).flat_map(|turn| [(turn, false), (turn, true)]) {
        let machine = machine();
        let (mut server, client, [large, small, _]) = start(&machine);
        let id = server.send_submission(client, large, &changes);
        server.turns(turn);
        if saves_image {
            server.pipeline.save_image_now();
            server.turns(TURNS);
        }
        let is_committed = server.outcome(client, id).is_some();
        committed += usize::from(is_committed && !saves_image);
        drop(server);
        if !is_committed {
            // The slices of the first attempt are still in the log.
            let (mut server, client, _) = start(&machine);
            let id = server.send_submission(client, large, &changes);
            server.turns(TURNS);
            assert_eq!(server.outcome(client, id), Some(Ok(CommitNumber(1))), "turn {turn}");
        }
        let (mut server, client, _) = start(&machine);
        match server.commit(client, small, &["large 0"]) {
            Err(CommitError::TooOld { .. }) if saves_image => too_old += 1,
            outcome => assert_eq!(winner(&outcome), Some(large), "turn {turn}: {outcome:?}"),
        }
    }
    assert!(0 < committed && committed < too_old, "some images lie between slices: {committed}, {too_old}");
}

#[test]
fn only_frames_about_a_large_commit_wait_behind_it() {
    let (mut server, client, [large, small, _]) = start(&machine());
    let large_id = server.send_submission(client, large, &large_set());
    let small_id = server.send_commit(client, small, &["a"]);
    let settle_id = server.send_pointers(client, Op::Settle, large);
    server.shut(client);
    server.turns(TURNS);
    assert_eq!(
        [small_id, large_id].map(|id| server.outcome(client, id)),
        [1, 2].map(|csn| Some(Ok(CommitNumber(csn))))
    );
    assert!(server.has_reply(client, settle_id) && server.is_closed(client));
}

#[test]
fn pings_and_shorter_requests_overtake_queued_ones() {
    let (mut server, client, [first, second, shorter]) = start(&machine());
    let other = server.connect(2);
    let marks = |len| ChangeSet { marks: large_set().writes[..len].into(), ..ChangeSet::default() };
    server.stall_disk(true);
    let long = [first, second].map(|tx| server.send_submission(client, tx, &marks(80_000)));
    server.send_pointers(client, Op::Settle, second);
    let ping = server.send(client, |out, id| request::ping(out, id, &[]));
    server.turns(TURNS);
    assert!(server.has_reply(client, ping));
    let short = server.send_submission(other, shorter, &marks(20_000));
    server.turns(TURNS);
    server.stall_disk(false);
    server.turns(3 * TURNS);
    let outcomes = [(client, long[0]), (other, short), (client, long[1])].map(|(from, id)| server.outcome(from, id));
    assert_eq!(outcomes, [1, 2, 3].map(|csn| Some(Ok(CommitNumber(csn)))));
}

#[test]
fn connection_with_a_full_queue_is_resumed() {
    let (mut server, client, [large, ..]) = start(&machine());
    server.stall_disk(true);
    server.send_submission(client, large, &large_set());
    let behind: Vec<_> = (0..300).map(|_| server.send_pointers(client, Op::Status, large)).collect();
    server.turns(400);
    server.stall_disk(false);
    server.turns(400);
    assert!(behind.iter().all(|id| server.has_reply(client, *id)));
}

#[test]
fn stop_finishes_the_long_request_under_way() {
    let machine = machine();
    let (mut server, client, [large, ..]) = start(&machine);
    let id = server.send_submission(client, large, &large_set());
    server.turns(8);
    assert!(!server.has_reply(client, id));
    server.pipeline.stop().unwrap();
    drop(server);
    assert_eq!(sliced_commits(&machine), 1);
}

#[test]
fn settling_a_large_commit_under_way_refuses_it() {
    let (mut server, client, [large, next, _]) = start(&machine());
    let other = server.connect(1);
    server.stall_disk(true);
    let id = server.send_submission(client, large, &large_set());
    server.turns(TURNS);
    assert_ne!(server.waits(), Some(Duration::ZERO), "no busy wait for the disk");
    server.send_pointers(other, Op::Settle, large);
    server.stall_disk(false);
    let next_id = server.send_submission(other, next, &large_set());
    server.turns(2 * TURNS);
    let ended = Status::Invalid(InvalidCause::Settled);
    assert_eq!(server.outcome(client, id), Some(Err(CommitError::NotInProgress { tx: large, ended })));
    assert_eq!(server.outcome(other, next_id), Some(Ok(CommitNumber(1))));
}

#[test]
fn checked_large_set_commits_in_slices_among_small_items() {
    let (machine, changes, [a, common]) = (machine(), large_set(), ["a", "large 7"].map(|key| change_set(&[key])));
    let (mut server, client, [before, large, after]) = start(&machine);
    server.send(client, |out, id| request::can_commit(out, id, [(large, &changes)]));
    let checked = Submission { changes: Changes::Checked(changes.digest()), checkpoints: 0 };
    let items = [(before, (&a).into()), (large, checked), (after, (&common).into())];
    let id = server.send(client, |out, id| request::commit(out, id, items));
    server.turns(2 * TURNS);
    let outcomes = server.reply(client, id, expecting!(Reply::Commit(outcomes) => outcomes.collect::<Vec<_>>()));
    let outcomes = outcomes.unwrap();
    assert_eq!((&outcomes[..2], winner(&outcomes[2])), (&[Ok(CommitNumber(1)), Ok(CommitNumber(2))][..], Some(large)));
    drop(server);
    assert_eq!(sliced_commits(&machine), 1);
}

#[test]
fn embedded_large_commit_is_logged_in_slices() {
    let (machine, changes) = (machine(), large_set());
    let open = || Embedded::over(Box::new(machine.disk.clone()), &machine.options).unwrap().0;
    let embedded = open();
    let begin = || embedded.begin(&BeginOptions::default()).unwrap().first;
    let (one_step, loser) = (begin(), begin());
    embedded.commit(one_step, &changes).unwrap();
    assert!(embedded.can_commit(loser, &changes).is_err() && embedded.commit(loser, &changes).is_err());
    let (two_steps, survivor) = (begin(), begin());
    embedded.can_commit(two_steps, &changes).unwrap();
    embedded.commit(two_steps, Submission { changes: Changes::Checked(changes.digest()), checkpoints: 0 }).unwrap();
    drop(embedded);
    assert_eq!(sliced_commits(&machine), 2);
    let outcomes = open().commit_many([(survivor, &change_set(&["large 0"]))], &mut Default::default()).unwrap();
    assert_eq!(winner(&outcomes[0]), Some(two_steps));
}

#[test]
fn many_transactions_end_over_several_turns() {
    for cause in ["abort", "deadline", "disconnect"] {
        let machine = machine();
        let mut server = machine.start();
        let (client, observer) = (server.connect(1), server.connect(2));
        let all = server.begin_many(client, 40_000);
        server.settle_down();
        match cause {
            "abort" => _ = server.send(client, |out, id| request::pointers(out, Op::Abort, id, all)),
            "deadline" => machine.clock.pass(Duration::from_secs(31)),
            _ => {
                server.disconnect(client);
                server.turn();
                machine.clock.pass(Duration::from_secs(6));
            }
        }
        let mut open = vec![40_000];
        for _ in 0..TURNS {
            machine.clock.pass(Duration::from_millis(10));
            open.push(server.state(observer).open);
        }
        assert!(open.array_windows().all(|[before, after]| before - after < 20_000), "{cause}: {open:?}");
        assert_eq!(open.last(), Some(&0), "{cause}");
    }
}

#[test]
fn pages_list_published_and_unpublished_begins_in_order() {
    let machine = machine();
    let mut server = machine.start();
    let (client, mut open) = (server.connect(1), Vec::new());
    for round in 0..9 {
        // Three rounds each: behind an end, published with no end after them, not published.
        server.stall_disk(round >= 6);
        open.extend(server.begin_many(client, 300));
        if round < 3 {
            server.commit(client, open.remove(open.len() - 100), &[]).unwrap();
        }
        server.settle_down();
    }
    let (mut listed, mut has_more) = (Vec::new(), true);
    while has_more {
        let page = ListRequest { kind: ListKind::Open, after: listed.last().copied().unwrap_or_default(), max: 23 };
        let id = server.send(client, |out, id| request::list(out, id, &page));
        server.turn();
        let more = server.reply(client, id, |reply| {
            let Reply::List(page) = reply else { panic!("{reply:?}") };
            listed.extend(page.clone().map(|entry| entry.tx));
            page.more
        });
        has_more = more.unwrap();
    }
    assert_eq!(listed, open);
}
