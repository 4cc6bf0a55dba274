//! Loom models of the decided state. Loom runs the shipped code through every interleaving up to a preemption bound,
//! and with every value that the memory model allows a load to return. Each model states an invariant and the outcomes
//! that must occur, so a model that explores nothing fails too. Two injected bugs and the mutants of `core/mutants.sh`
//! show that the models can detect errors.
//!
//! Run by `cargo loom`; nothing of this is compiled otherwise.
#![cfg(loom)]

#[path = "loom/capacity.rs"]
mod capacity;
#[path = "loom/feeds.rs"]
mod feeds;
mod harness;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use harness::{Harness, NOW, begin, commit, writes};
use loom::thread;
use seriatim_core::event::Event;
use seriatim_core::*;

const FIRST: u64 = 999_997;

/// The outcome of one execution, or the violated invariant. An execution must not panic: loom's objects do not survive
/// unwinding.
type Seen = Result<&'static str, String>;

/// Explores a model and counts each outcome.
fn explore(preemptions: usize, run: impl Fn() -> Seen + Sync + Send + 'static) -> BTreeMap<Seen, usize> {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(preemptions);
    builder.max_branches = 20_000;
    let seen = Arc::new(Mutex::new(BTreeMap::new()));
    builder.check({
        let seen = seen.clone();
        move || {
            let outcome = run();
            *seen.lock().unwrap().entry(outcome).or_default() += 1;
        }
    });
    let seen = seen.lock().unwrap().clone();
    println!("{} interleavings: {seen:?}", seen.values().sum::<usize>());
    seen
}

/// Asserts that exactly these outcomes occur.
fn model(preemptions: usize, outcomes: &[&'static str], run: impl Fn() -> Seen + Sync + Send + 'static) {
    // Stop at the first violation in a mutant (core/mutants.sh), which may have too many interleavings to finish.
    let is_mutant = std::env::var_os("MUTANT").is_some();
    let run = move || {
        let outcome = run();
        if let Err(fault) = &outcome
            && is_mutant
        {
            println!("fault: {fault}");
            std::process::exit(1);
        }
        outcome
    };
    let seen: Vec<Seen> = explore(preemptions, run).into_keys().collect();
    let expected: Vec<Seen> = outcomes.iter().map(|outcome| Ok(*outcome)).collect();
    assert_eq!(seen, expected);
}

/// Asserts that the model fails, and only for this reason.
fn model_fails(preemptions: usize, reason: &str, run: impl Fn() -> Seen + Sync + Send + 'static) {
    let seen = explore(preemptions, run);
    let faults: Vec<&String> = seen.keys().filter_map(|outcome| outcome.as_ref().err()).collect();
    assert!(!faults.is_empty(), "the model did not find the fault");
    assert!(faults.iter().all(|fault| fault.contains(reason)), "found for another reason: {faults:?}");
}

fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise()) }
}

fn limits() -> Limits {
    Limits { open_max: 4, conflict_index_bytes: 64, event_ring_slots: 8, winners: 4, ..Limits::default() }
}

/// Pointers start just below the first millisecond, so that a tick jumps over few of them.
fn harness(limits: Limits) -> (Arc<Sequencer>, Harness) {
    harness::harness(limits, FIRST, 3_000_000)
}

/// Runs `work` on another thread.
fn spawn<T: Send + 'static>(
    sequencer: &Arc<Sequencer>,
    work: impl FnOnce(&Sequencer) -> T + Send + 'static,
) -> thread::JoinHandle<T> {
    let sequencer = sequencer.clone();
    // The unoptimised frames of a bulk overflow loom's default stack of 32 KiB.
    thread::Builder::new().stack_size(1 << 16).spawn(move || work(&sequencer)).unwrap()
}

/// Fails if a pointer other than those in `handed_out` is in progress.
fn only_in_progress(harness: &mut Harness, handed_out: &[u64]) -> Result<(), String> {
    let snapshot = harness.published.next_snapshot();
    match snapshot.in_progress.iter().find(|pointer| !handed_out.contains(&pointer.0)) {
        Some(phantom) => Err(format!("phantom {phantom} in progress")),
        None => Ok(()),
    }
}

fn every_number_has_its_commit(harness: &Harness) -> Result<(), String> {
    let (published, decided) = (harness.published.csn(), harness.publisher.sequencer().decided_csn());
    ensure(published == decided, || format!("{decided} commits were decided and {published} published"))
}

fn begin_against_publish(begin: fn(&Sequencer) -> Begun) -> impl Fn() -> Seen {
    move || {
        let (sequencer, mut harness) = harness(limits());
        let beginner = spawn(&sequencer, begin);
        sequencer.timestamps(1).unwrap();
        harness.publish();
        let begun = beginner.join().unwrap();
        let (write, read) = (begun.first, begun.snapshot.read_pointer);
        ensure(write > read, || format!("write pointer {write} is not above its read pointer {read}"))?;
        Ok(if read.0 == 0 { "began on the older snapshot" } else { "began on the newer snapshot" })
    }
}

/// Never: a transaction whose write pointer is at or below the read pointer of its own snapshot.
#[test]
fn a_write_pointer_is_above_its_read_pointer() {
    let outcomes = ["began on the newer snapshot", "began on the older snapshot"];
    model(2, &outcomes, begin_against_publish(begin));
}

#[test]
fn injected_pointer_before_snapshot_is_found() {
    let faulty = |sequencer: &Sequencer| sequencer.begin_add_before_load(NOW, &BeginOptions::default(), 1, 0).unwrap();
    model_fails(2, "is not above its read pointer", begin_against_publish(faulty));
}

/// Never: a plain begin that is answered at once, although the log says that plain begins ended below its pointer.
#[test]
fn plain_begin_is_covered_by_the_log_or_waits() {
    model(2, &["is covered", "waits"], || {
        let (sequencer, mut harness) = harness(Limits { event_ring_slots: 16, ..limits() });
        let terms = harness.published.terms_events(harness.published.boot(), Terms::default(), 0);
        terms.into_iter().for_each(|event| harness.apply(event));
        harness.publisher.start_admission(&harness.published);
        let admit = |sequencer: &Sequencer| {
            sequencer.admit(NOW, &BeginOptions::default(), Writer::Plain, &[(1, Owner::from(0))]).unwrap()
        };
        admit(&sequencer);
        let beginner = spawn(&sequencer, admit);
        harness.publisher.sample_plain_begins(0);
        harness.publisher.close_plain_begins(0).unwrap();
        let admitted = beginner.join().unwrap();
        harness.publish();
        let (tx, covered) = (admitted.begun.first, harness.published.unregistered(Unregistered::Plain).unwrap());
        ensure(covered.contains(&tx), || format!("the log does not allow for the plain begin {tx}"))?;
        Ok(if admitted.awaited.is_some() { "waits" } else { "is covered" })
    });
}

/// Begins and commits a transaction, and returns its pointer.
fn begin_and_commit(sequencer: &Sequencer) -> WritePointer {
    let begun = begin(sequencer);
    assert!(matches!(commit(sequencer, begun.first, &[]), Decision::Committed { csn: CommitNumber(1), .. }));
    begun.first
}

/// Never: a finished pointer beyond the logged ranges, which would put pointers in progress that were never issued.
#[test]
fn tick_puts_no_skipped_pointer_in_progress() {
    model(3, &["began after the tick", "began before the tick"], || {
        let (sequencer, mut harness) = harness(limits());
        let client = thread::spawn(move || begin_and_commit(&sequencer));
        harness.tick(1);
        harness.publish();
        only_in_progress(&mut harness, &[FIRST, 1_000_000])?;
        let tx = client.join().unwrap();
        harness.publish();
        only_in_progress(&mut harness, &[])?;
        ensure(harness.published.read_pointer() == tx, || format!("{tx} committed and is not visible"))?;
        Ok(if tx.0 == FIRST { "began before the tick" } else { "began after the tick" })
    });
}

/// The same for a tick on another thread, whose jump the publisher takes after each drain.
#[test]
fn workers_tick_is_logged_before_its_pointers() {
    model(3, &["began after the tick", "began before the tick"], || {
        let (sequencer, mut harness) = harness(limits());
        let ticker = spawn(&sequencer, |sequencer| sequencer.tick(1));
        let publish = |harness: &mut Harness| {
            let mut events = Vec::new();
            harness.publisher.drain(usize::MAX, |_, event| events.push(event));
            let ticks = harness.publisher.take_ticks();
            ticks.into_iter().chain(events).try_for_each(|event| {
                harness::try_apply(&mut harness.published, event).map(drop).map_err(|error| error.to_string())
            })?;
            only_in_progress(harness, &[FIRST, 1_000_000])
        };
        let tx = begin_and_commit(&sequencer);
        let early = publish(&mut harness);
        ticker.join().unwrap();
        early.and_then(|()| publish(&mut harness))?;
        Ok(if tx.0 == FIRST { "began before the tick" } else { "began after the tick" })
    });
}

#[test]
fn injected_tick_on_another_thread_is_found() {
    model_fails(2, "phantom", || {
        let (sequencer, mut harness) = harness(limits());
        let written = Arc::new(loom::sync::Mutex::new(None));
        let ticker = thread::spawn({
            let (sequencer, written) = (sequencer.clone(), written.clone());
            move || {
                let tick = sequencer.tick_apart(1);
                *written.lock().unwrap() = tick;
            }
        });
        let client = thread::spawn(move || begin_and_commit(&sequencer));
        if let Some(tick) = written.lock().unwrap().take() {
            harness.apply(tick);
        }
        harness.publish();
        let found = only_in_progress(&mut harness, &[FIRST, 1_000_000]);
        ticker.join().unwrap();
        client.join().unwrap();
        found.map(|()| "no phantom")
    });
}

fn against_commit(end: fn(&Sequencer, WritePointer) -> End) -> impl Fn() -> Seen {
    move || {
        let (sequencer, mut harness) = harness(limits());
        let tx = begin(&sequencer).first;
        let committer = spawn(&sequencer, move |sequencer| commit(sequencer, tx, &[7]));
        let ended = end(&sequencer, tx);
        let decision = committer.join().unwrap();
        let (seen, ticket, winner) = match (decision, ended) {
            (Decision::Committed { ticket, .. }, End::Ending { ticket: seen }) => (seen, ticket, "the commit"),
            (Decision::Ending { ticket: seen }, End::Ended { ticket, .. }) => (seen, ticket, "the other end"),
            both => return Err(format!("two ends or none: {both:?}")),
        };
        ensure(seen == ticket, || format!("the loser was told {seen:?} of {ticket:?}"))?;
        harness.publish();
        ensure(harness.ends == 1, || format!("ends: {:?}", harness.ends))?;
        every_number_has_its_commit(&harness)?;
        ensure(sequencer.open_len() == 0, || "an entry is left".into())?;
        Ok(winner)
    }
}

/// Never: two ends, no end, or a commit number without its commit.
#[test]
fn commit_and_expiry_have_one_winner() {
    let expire = |sequencer: &Sequencer, tx| sequencer.invalidate(tx, InvalidCause::Expired);
    model(3, &["the commit", "the other end"], against_commit(expire));
}

#[test]
fn commit_and_abort_have_one_winner() {
    model(3, &["the commit", "the other end"], against_commit(|sequencer, tx| sequencer.abort(tx)));
}

/// Races a checkpoint against `end`, which returns true if it ended the transaction.
fn against_checkpoint(end: fn(&Sequencer, WritePointer) -> bool) -> impl Fn() -> Seen {
    move || {
        let (sequencer, mut harness) = harness(limits());
        let tx = begin(&sequencer).first;
        let taker = spawn(&sequencer, move |sequencer| sequencer.checkpoint(NOW, tx, 1));
        let ended = end(&sequencer, tx);
        let taken = taker.join().unwrap();
        // Panics if the checkpoint follows the end.
        harness.publish();
        if !ended {
            ensure(matches!(taken, Checkpointing::Taken { .. }), || format!("neither: {taken:?}"))?;
            ensure(matches!(sequencer.abort(tx), End::Ended { .. }), || "it has not ended".into())?;
            harness.publish();
        }
        only_in_progress(&mut harness, &[])?;
        ensure(sequencer.open_len() == 0, || "an entry is left".into())?;
        match taken {
            Checkpointing::Taken { .. } if ended => Ok("the checkpoint, then the end"),
            Checkpointing::Taken { .. } => Ok("the checkpoint, and the end was refused"),
            Checkpointing::Ending { .. } => Ok("the end"),
            other => Err(format!("{other:?}")),
        }
    }
}

/// Never: a checkpoint in the log behind the end of its transaction, or one that stays in progress after it.
#[test]
fn checkpoint_and_abort_have_one_order() {
    let end = |sequencer: &Sequencer, tx| matches!(sequencer.abort(tx), End::Ended { .. });
    model(3, &["the checkpoint, then the end", "the end"], against_checkpoint(end));
}

/// Never: a commit that does not know of a checkpoint that was taken before it.
#[test]
fn a_commit_counts_the_checkpoints_before_it() {
    let end = |sequencer: &Sequencer, tx| matches!(commit(sequencer, tx, &[7]), Decision::Committed { .. });
    model(3, &["the checkpoint, and the end was refused", "the end"], against_checkpoint(end));
}

/// Never: a commit of a set that another check has replaced, or a checked set that outlives its transaction.
#[test]
fn two_step_commit_takes_the_set_with_its_digest() {
    model(3, &["committed what it named", "was asked for its changes"], || {
        let (sequencer, mut harness) = harness(limits());
        let (tx, rival) = (begin(&sequencer).first, begin(&sequencer).first);
        let check =
            move |sequencer: &Sequencer, ids: &[u64]| sequencer.can_commit(NOW, tx, &writes(ids), &mut Scratch::new());
        assert!(matches!(check(&sequencer, &[1]), Advice::Passes { .. }));
        let other = spawn(&sequencer, move |sequencer| check(sequencer, &[2]));
        let named = Submission { changes: Changes::Checked(writes(&[1]).digest()), checkpoints: 0 };
        let decision = sequencer.commit(NOW, tx, named, &mut Scratch::new());
        let advice = other.join().unwrap();
        harness.publish();
        match (decision, advice) {
            (Decision::Committed { .. }, Advice::Passes { .. } | Advice::Ending { .. } | Advice::Unknown) => {
                ensure(sequencer.pending_len() == 0, || "a set was left behind".into())?;
                let free = commit(&sequencer, rival, &[2]);
                ensure(matches!(free, Decision::Committed { .. }), || format!("took what it did not name: {free:?}"))?;
                Ok("committed what it named")
            }
            (Decision::Denied(CommitError::NeedChanges { .. }), Advice::Passes { .. }) => {
                ensure(sequencer.pending_len() == 1, || "the second set is gone".into())?;
                Ok("was asked for its changes")
            }
            both => Err(format!("{both:?}")),
        }
    });
}

/// Two transactions on one snapshot commit these IDs at the same time; exactly one of them wins.
fn two_commits(before: &[u64], first: &'static [u64], second: &'static [u64]) -> Seen {
    let (sequencer, mut harness) = harness(limits());
    for id in before {
        let tx = begin(&sequencer).first;
        assert!(matches!(commit(&sequencer, tx, &[*id]), Decision::Committed { .. }));
        harness.publish();
    }
    let (a, b) = (begin(&sequencer).first, begin(&sequencer).first);
    harness.publish();
    let other = spawn(&sequencer, move |sequencer| commit(sequencer, b, second));
    let first = commit(&sequencer, a, first);
    let second = other.join().unwrap();
    harness.publish();
    every_number_has_its_commit(&harness)?;
    let named = |decision: &Decision| match decision {
        Decision::Refused { error: CommitError::Conflict { winner, .. }, .. } => *winner,
        _ => None,
    };
    match (first, second) {
        (Decision::Committed { .. }, lost) if named(&lost) == Some(a) => Ok("the first"),
        (lost, Decision::Committed { .. }) if named(&lost) == Some(b) => Ok("the second"),
        both => Err(format!("not one winner, or not named: {both:?}")),
    }
}

/// Never: two commits of one ID on one snapshot, or none.
#[test]
fn commits_with_a_common_id_have_one_winner() {
    model(3, &["the first", "the second"], || two_commits(&[], &[1, 2], &[2, 3]));
}

/// Never: a commit that passes a reservation, and that the holder's snapshot misses.
#[test]
fn a_reservation_refuses_or_awaits_a_commit() {
    model(3, &["awaited", "refused"], || {
        let (sequencer, mut harness) = harness(limits());
        let tx = begin(&sequencer).first;
        harness.publish();
        let writer = spawn(&sequencer, move |sequencer| commit(sequencer, tx, &[1]));
        let mut reservation = sequencer.reserve(vec![ChangeId(1)], 0);
        match (reservation.is_ready(), writer.join().unwrap()) {
            (false, Decision::Committed { .. }) => Ok("awaited"),
            (true, Decision::Refused { .. }) => Ok("refused"),
            both => Err(format!("{both:?}")),
        }
    });
}

/// Commits in bulk as far as possible, and the rest singly. Returns which transactions committed.
fn commit_in_bulk(sequencer: &Sequencer, commits: &[(WritePointer, &[u64])]) -> Vec<bool> {
    let (mut list, mut committed) = (CommitList::default(), Vec::new());
    commits.iter().for_each(|(tx, ids)| list.push(*tx, (&writes(ids)).into()));
    while let Some((tx, ids)) = commits.get(committed.len()) {
        match sequencer.commit_bulk(NOW, &mut list, committed.len(), &mut Scratch::new()) {
            Some(bulk) => committed.extend(bulk.numbers().map(|_| true)),
            None => committed.push(matches!(commit(sequencer, *tx, ids), Decision::Committed { .. })),
        }
    }
    committed
}

/// Never: a commit in a bulk and another of its ID on one snapshot, or a commit number without its commit.
#[test]
fn bulk_and_single_commit_have_one_winner() {
    model(3, &["the bulk", "the single commit"], || {
        let (sequencer, mut harness) = harness(Limits { conflict_index_bytes: 128, ..limits() });
        let [a, b, rival] = [(); 3].map(|()| begin(&sequencer).first);
        harness.publish();
        let other =
            spawn(&sequencer, move |sequencer| matches!(commit(sequencer, rival, &[3]), Decision::Committed { .. }));
        let bulk = commit_in_bulk(&sequencer, &[(a, &[2]), (b, &[3])]);
        let single = other.join().unwrap();
        harness.publish();
        every_number_has_its_commit(&harness)?;
        match (&bulk[..], single) {
            ([true, true], false) => Ok("the bulk"),
            ([true, false], true) => Ok("the single commit"),
            both => Err(format!("not one winner: {both:?}")),
        }
    });
}

/// Never: a plain commit and a small or a sliced one of its ID on one snapshot.
#[test]
fn plain_commit_and_a_rival_have_one_winner() {
    for is_sliced in [false, true] {
        model(3, &["the plain commit", "the rival"], move || {
            let (sequencer, _harness) = harness(limits());
            let [plain, rival] = [(); 2].map(|()| begin(&sequencer).first);
            let other = spawn(&sequencer, move |sequencer| {
                sequencer.commit_plain(NOW, plain, &writes(&[7]), &mut Scratch::new())
            });
            let decision = match is_sliced {
                true => sequencer.start_large(NOW, rival, 0, writes(&[7]), 0).map(|mut large| large.commit(NOW)),
                false => Ok(commit(&sequencer, rival, &[7])),
            };
            match (other.join().unwrap(), decision) {
                (Some(_), Ok(Decision::Refused { .. })) => Ok("the plain commit"),
                (None, Ok(Decision::Committed { .. })) => Ok("the rival"),
                both => Err(format!("two winners or none: {both:?}")),
            }
        });
    }
}

/// Begins for two owners with one reservation, and returns the first pointer.
fn begin_turn(sequencer: &Sequencer, owners: [u64; 2]) -> Result<Begun, String> {
    let begun = sequencer.begin_bulk(NOW, &BeginOptions::default(), &owners.map(|owner| (1, owner.into()))).unwrap();
    ensure(begun.first > begun.snapshot.read_pointer, || format!("{} is not above its read pointer", begun.first))?;
    Ok(begun)
}

/// Never: two turns that share a pointer or mix up owners, or one whose snapshot is newer than its pointers.
#[test]
fn turns_side_by_side_begin_apart() {
    model(2, &["began on the newer snapshot", "began on the older snapshot"], || {
        let (sequencer, mut harness) = harness(limits());
        let other = spawn(&sequencer, |sequencer| begin_turn(sequencer, [3, 4]));
        let (mine, _) = sequencer.timestamps(2).unwrap();
        harness.publish();
        let theirs = other.join().unwrap()?;
        ensure(mine.0.abs_diff(theirs.first.0) == 2, || "the blocks overlap".to_owned())?;
        let owners = [0, 1].map(|offset| sequencer.view(WritePointer(theirs.first.0 + offset)).map(|open| open.owner));
        ensure(owners == [Some(3), Some(4)], || format!("the owners are {owners:?}"))?;
        let is_older = theirs.snapshot.read_pointer.0 == 0;
        Ok(if is_older { "began on the older snapshot" } else { "began on the newer snapshot" })
    });
}

/// Never: two turns that both win an ID on one snapshot, or that lose a commit number.
#[test]
fn turns_side_by_side_have_one_winner() {
    model(2, &["the first turn", "the second turn"], || {
        let (sequencer, mut harness) = harness(Limits { conflict_index_bytes: 256, ..limits() });
        let [a, c] = [begin_turn(&sequencer, [1, 2])?.first, begin_turn(&sequencer, [3, 4])?.first];
        harness.publish();
        let other =
            spawn(&sequencer, move |sequencer| commit_in_bulk(sequencer, &[(c, &[3]), (WritePointer(c.0 + 1), &[1])]));
        let mine = commit_in_bulk(&sequencer, &[(a, &[1]), (WritePointer(a.0 + 1), &[2])]);
        let theirs = other.join().unwrap();
        harness.publish();
        every_number_has_its_commit(&harness)?;
        match (&mine[..], &theirs[..]) {
            ([true, true], [true, false]) => Ok("the first turn"),
            ([false, true], [true, true]) => Ok("the second turn"),
            both => Err(format!("not one winner: {both:?}")),
        }
    });
}

/// Never: a fence that sees a pointer as taken, and then a next ticket that is not above that begin's.
#[test]
fn a_taken_pointer_has_its_ticket() {
    model(2, &["not taken yet", "taken"], || {
        let (sequencer, harness) = harness(limits());
        let fence = thread::spawn(move || (harness.publisher.next_pointer(), harness.publisher.next_ticket(), harness));
        let (_, theirs) = sequencer.timestamps(1).unwrap();
        let (pointer, ticket, _harness) = fence.join().unwrap();
        ensure(pointer.0 == FIRST || ticket > theirs, || "a pointer without its ticket".to_owned())?;
        Ok(if pointer.0 == FIRST { "not taken yet" } else { "taken" })
    });
}

/// Never: a commit that is refused for a conflict, and a settle that invalidates its transaction.
#[test]
fn settle_and_refusal_have_one_order() {
    model(2, &["refused", "settled"], || {
        let (sequencer, _harness) = harness(limits());
        let [winner, tx] = [(); 2].map(|()| begin(&sequencer).first);
        assert!(matches!(commit(&sequencer, winner, &[1]), Decision::Committed { .. }));
        let other = spawn(&sequencer, move |sequencer| commit(sequencer, tx, &[1]));
        match (sequencer.settle(tx), other.join().unwrap()) {
            (None, Decision::Refused { .. }) => Ok("refused"),
            (Some(End::Ended { .. }), Decision::Ending { .. }) => Ok("settled"),
            both => Err(format!("no serial order gives {both:?}")),
        }
    });
}

/// Never: a thread that sleeps on news that it has not seen, and that nobody wakes.
#[test]
fn doorbell_loses_no_news() {
    use loom::sync::atomic::{AtomicBool, Ordering::Relaxed};
    model(3, &["seen", "stays awake", "woken"], || {
        let shared = Arc::new((Doorbell::default(), AtomicBool::new(false)));
        let other = thread::spawn({
            let shared = shared.clone();
            move || {
                shared.1.store(true, Relaxed);
                shared.0.ring()
            }
        });
        let (bell, news) = &*shared;
        bell.clear();
        let (has_seen, sleeps) = (news.load(Relaxed), bell.may_sleep());
        match (has_seen, sleeps, other.join().unwrap()) {
            (true, ..) => Ok("seen"),
            (_, false, _) => Ok("stays awake"),
            (.., true) => Ok("woken"),
            _ => Err("a lost wake-up".to_owned()),
        }
    });
}

/// Never: a transaction that a bulk commits and another aborts, or that neither ends.
#[test]
fn bulk_commit_and_bulk_abort_have_one_winner() {
    model(3, &["the abort", "the commit"], || {
        let (sequencer, mut harness) = harness(Limits { conflict_index_bytes: 128, ..limits() });
        let [a, contested, b] = [(); 3].map(|()| begin(&sequencer).first);
        harness.publish();
        let other = spawn(&sequencer, move |sequencer| sequencer.abort_bulk(&[b, contested]).map(|(count, _)| count));
        let committed = commit_in_bulk(&sequencer, &[(a, &[2]), (contested, &[3])]);
        let aborted = other.join().unwrap();
        harness.publish();
        every_number_has_its_commit(&harness)?;
        ensure(harness.ends == 3 && sequencer.open_len() == 0, || format!("{} ends", harness.ends))?;
        match (&committed[..], aborted) {
            ([true, true], Some(1)) => Ok("the commit"),
            ([true, false], Some(2)) => Ok("the abort"),
            both => Err(format!("two ends or none: {both:?}")),
        }
    });
}

/// Never: two entries for one ID, because two commits each evicted a different entry.
#[test]
fn inserts_into_a_full_bucket_have_one_winner() {
    model(3, &["the first", "the second"], || two_commits(&[1, 2, 3, 4], &[5], &[5]));
}

/// Never: an event that is lost, doubled, torn or out of order, in a ring that wraps.
#[test]
fn a_slot_has_one_owner() {
    model(2, &["three events", "two events"], || {
        let (sequencer, mut harness) = harness(Limits { event_ring_slots: 2, ..limits() });
        let take = |sequencer: &Sequencer, count| {
            let taken = sequencer.timestamps(count).ok()?;
            Some((taken.1, taken.0, u64::from(count)))
        };
        let takers = [1, 2].map(|count| spawn(&sequencer, move |sequencer| take(sequencer, count)));
        let mut drained = Vec::new();
        let drain = |harness: &mut Harness, drained: &mut Vec<_>| {
            harness.publisher.drain(usize::MAX, |ticket, event| {
                if let Event::Finished { first, count } = event {
                    drained.push((ticket, first, count));
                }
            });
        };
        let mut returned = Vec::from_iter(take(&sequencer, 4));
        drain(&mut harness, &mut drained);
        returned.extend(takers.into_iter().filter_map(|taker| taker.join().unwrap()));
        drain(&mut harness, &mut drained);
        returned.sort();
        ensure(drained == returned, || format!("drained {drained:?} of {returned:?}"))?;
        ensure(returned.iter().map(|(ticket, ..)| ticket.0).eq(0..returned.len() as u64), || {
            format!("a hole in {returned:?}")
        })?;
        Ok(["no event", "one event", "two events", "three events"][returned.len()])
    });
}

/// Never: a late abort that hits a new transaction in a reused table entry.
#[test]
fn late_abort_ignores_a_reused_entry() {
    model(3, &["ending", "unknown"], || {
        let (sequencer, mut harness) = harness(Limits { open_max: 1, ..limits() });
        let tx = begin(&sequencer).first;
        assert!(matches!(commit(&sequencer, tx, &[]), Decision::Committed { .. }));
        // The pointer after the next one falls on the same entry.
        sequencer.timestamps(1).unwrap();
        let late = spawn(&sequencer, move |sequencer| sequencer.abort(tx));
        harness.publish();
        let next = begin(&sequencer).first;
        let late = late.join().unwrap();
        let status = sequencer.look(next);
        ensure(status == Some(Status::Open), || format!("the next one is {status:?}"))?;
        match late {
            End::Unknown => Ok("unknown"),
            End::Ending { ticket: Ticket(1) } => Ok("ending"),
            other => Err(format!("a late end was told {other:?}")),
        }
    });
}

/// Never: a visibility bound above the settled version of an unpublished begin.
#[test]
fn floor_stays_below_unpublished_begins() {
    let outcomes = [
        "began on the newer snapshot, the floor moved",
        "began on the newer snapshot, the floor stayed",
        "began on the older snapshot and is published, the floor moved",
        "began on the older snapshot, the floor stayed",
    ];
    model(2, &outcomes, || {
        let (sequencer, mut harness) = harness(limits());
        harness.publisher.batch_snapshots();
        let beginner = spawn(&sequencer, begin);
        sequencer.timestamps(1).unwrap();
        let published = harness.publish().last().map(|(ticket, _)| *ticket);
        let floor = harness.publisher.settled_floor(published);
        let begun = beginner.join().unwrap();
        let settled = begun.snapshot.settled();
        let is_published = published.is_some_and(|published| begun.ticket <= published);
        match (settled.0 == 0, floor.0 > 0) {
            (false, true) => Ok("began on the newer snapshot, the floor moved"),
            (false, false) => Ok("began on the newer snapshot, the floor stayed"),
            (true, true) if is_published => Ok("began on the older snapshot and is published, the floor moved"),
            (true, true) => Err(format!("the floor {floor} passed a begin on its way at {settled}")),
            (true, false) => Ok("began on the older snapshot, the floor stayed"),
        }
    });
}

/// Never: a missed conflict because a concurrent commit evicted the ID.
#[test]
fn eviction_hides_no_conflict() {
    model(3, &["conflict", "too old"], || {
        let (sequencer, mut harness) = harness(limits());
        let old = begin(&sequencer).first;
        for id in [1, 2, 3, 4] {
            let tx = begin(&sequencer).first;
            assert!(matches!(commit(&sequencer, tx, &[id]), Decision::Committed { .. }));
            harness.publish();
        }
        let evicting = begin(&sequencer).first;
        let evictor = spawn(&sequencer, move |sequencer| commit(sequencer, evicting, &[9]));
        let decision = commit(&sequencer, old, &[1]);
        let evicted = evictor.join().unwrap();
        ensure(matches!(evicted, Decision::Committed { .. }), || format!("the evicting one: {evicted:?}"))?;
        match decision {
            Decision::Refused { error: CommitError::Conflict { .. }, .. } => Ok("conflict"),
            Decision::Refused { error: CommitError::TooOld { .. }, .. } => Ok("too old"),
            other => Err(format!("an update was lost: {other:?}")),
        }
    });
}

/// Never: an index entry from a refused commit, which would cause false conflicts.
#[test]
fn a_refused_commit_leaves_no_trace() {
    model(3, &["free"], || {
        let (sequencer, mut harness) = harness(limits());
        let (old, other) = (begin(&sequencer).first, begin(&sequencer).first);
        let winner = begin(&sequencer).first;
        assert!(matches!(commit(&sequencer, winner, &[1]), Decision::Committed { .. }));
        harness.publish();
        // 5 comes first, and passes; 1 does not.
        let loser = spawn(&sequencer, move |sequencer| commit(sequencer, old, &[5, 1]));
        let free = commit(&sequencer, other, &[5]);
        let lost = loser.join().unwrap();
        let is_conflict = matches!(lost, Decision::Refused { error: CommitError::Conflict { .. }, .. });
        ensure(is_conflict, || format!("the loser: {lost:?}"))?;
        harness.publish();
        every_number_has_its_commit(&harness)?;
        match free {
            Decision::Committed { csn: CommitNumber(2), .. } => Ok("free"),
            other => Err(format!("false conflict: {other:?}")),
        }
    });
}

/// Never: truncation of an invalid transaction that is not yet settled for an unpublished begin.
#[test]
fn truncation_waits_for_unpublished_begins() {
    model(2, &["began after it was forgotten", "began before, and is published", "began before, and it stays"], || {
        let (sequencer, mut harness) = harness(limits());
        let lost = begin(&sequencer).first;
        assert!(matches!(sequencer.invalidate(lost, InvalidCause::Asked), End::Ended { .. }));
        let beginner = spawn(&sequencer, begin);
        sequencer.timestamps(1).unwrap();
        let published = harness.publish().last().map(|(ticket, _)| *ticket);
        // As in the server, both open transactions and unpublished begins hold the bound back.
        let floor = harness.publisher.settled_floor(published);
        let open = harness.published.open().map(|open| open.settled).min().unwrap_or(floor);
        let bound = WritePointer(floor.min(open).0 + 1);
        harness.apply(Event::TruncateBefore { bound });
        let begun = beginner.join().unwrap();
        let is_forgotten = harness.published.invalid_len() == 0;
        let knew = lost <= begun.snapshot.settled();
        let is_published = published.is_some_and(|published| begun.ticket <= published);
        match (is_forgotten, knew) {
            (true, true) => Ok("began after it was forgotten"),
            (false, _) if is_published => Ok("began before, and is published"),
            (false, _) => Ok("began before, and it stays"),
            (true, false) => {
                Err(format!("{lost} was forgotten under a begin that reads up to {}", begun.snapshot.settled()))
            }
        }
    });
}

/// Never: a commit in slices and a small one both write an ID, wherever the small one falls between check, commit and store.
#[test]
fn sliced_and_small_commit_have_one_winner() {
    model(3, &["the sliced commit", "the small commit"], || {
        let (sequencer, _harness) = harness(limits());
        let (sliced, small) = (begin(&sequencer).first, begin(&sequencer).first);
        let other = spawn(&sequencer, move |sequencer| commit(sequencer, small, &[7]));
        let decision = sequencer.start_large(NOW, sliced, 0, writes(&[7]), 0).map(|mut large| large.commit(NOW));
        match (decision, other.join().unwrap()) {
            (Ok(Decision::Committed { .. }), Decision::Refused { .. }) => Ok("the sliced commit"),
            (Ok(Decision::Refused { .. }), Decision::Committed { .. }) => Ok("the small commit"),
            both => Err(format!("two winners or none: {both:?}")),
        }
    });
}
