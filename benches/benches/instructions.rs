//! Instruction counts of the hot paths under valgrind, each for a turn of 64 transactions. Counts do not depend on
//! machine load, and a benchmark fails if it exceeds its limit.
//!
//! The baselines were measured with Rust 1.95 and glibc 2.36 on x86-64. If a change makes a path more expensive, raise
//! its baseline and give the reason. If it makes a path cheaper, lower the baseline to keep the gain.
#![allow(missing_docs, reason = "the macros make modules")]

use std::hint::black_box;

use gungraun::prelude::*;
use gungraun::{Callgrind, EventKind};
use seriatim_benches::{Harness, TURN, change_sets, options};
use seriatim_core::{ChangeSet, CommitList, CommitNumber, Decision, WritePointer};
use seriatim_wal::{Log, MemoryStorage, Options, Stamp};
use seriatim_wire::{BODY_BYTES_MAX, BeginRequest, Block, Frames, Reply, Request, reply, request};

/// A limit of 10% above this baseline.
fn counted(instructions: u64) -> LibraryBenchmarkConfig {
    let mut callgrind = Callgrind::default();
    callgrind.hard_limits([(EventKind::Ir, instructions + instructions / 10)]);
    LibraryBenchmarkConfig::default().tool(callgrind).clone()
}

/// A warmed-up harness with one turn of open transactions and their change sets.
struct Turn {
    harness: Harness,
    open: Vec<WritePointer>,
    sets: Vec<ChangeSet>,
}

fn turn(ids: usize) -> Turn {
    let mut harness = Harness::small();
    for round in 0..3 {
        let open = harness.begin_all(TURN);
        for (tx, set) in open.iter().zip(change_sets(1_000 + round, TURN, ids)) {
            commits(&mut harness, *tx, &set);
        }
        harness.publish();
    }
    Turn { open: harness.begin_all(TURN), sets: change_sets(2_000, TURN, ids), harness }
}

fn commits(harness: &mut Harness, tx: WritePointer, set: &ChangeSet) {
    assert!(matches!(harness.commit(tx, set), Decision::Committed { .. }));
}

fn decided(ids: usize) -> Turn {
    let Turn { mut harness, open, sets } = turn(ids);
    for (tx, set) in open.iter().zip(&sets) {
        commits(&mut harness, *tx, set);
    }
    Turn { harness, open, sets }
}

/// One turn of decided commits, in a steady state of 10 000 open transactions that end in random order.
fn decided_of_many_open(rounds: usize) -> Turn {
    let (mut harness, mut rng) = (Harness::small(), fastrand::Rng::with_seed(5));
    let set = ChangeSet::default();
    let mut many: Vec<WritePointer> = (0..100).flat_map(|_| harness.begin_all(100)).collect();
    let mut open = Vec::new();
    for round in 0..=rounds {
        open = harness.begin_all(TURN);
        for tx in &mut open {
            let place = rng.usize(..many.len());
            std::mem::swap(tx, &mut many[place]);
            commits(&mut harness, *tx, &set);
        }
        if round < rounds {
            harness.publish();
        }
    }
    Turn { harness, open, sets: Vec::new() }
}

#[library_benchmark]
#[bench::one_by_one(args = (0), setup = turn, config = counted(27_975))]
fn begin(turn: Turn) -> Turn {
    for _ in 0..TURN {
        black_box(turn.harness.begin());
    }
    turn
}

#[library_benchmark]
#[bench::of_64(args = (0), setup = turn, config = counted(2_448))]
fn begin_block(turn: Turn) -> Turn {
    black_box(turn.harness.begin_block(TURN as u32));
    turn
}

#[library_benchmark]
#[bench::without_ids(args = (0), setup = turn, config = counted(40_144))]
#[bench::of_4_ids(args = (4), setup = turn, config = counted(91_116))]
#[bench::of_64_ids(args = (64), setup = turn, config = counted(906_539))]
fn commit(mut turn: Turn) -> Turn {
    for (tx, set) in turn.open.iter().zip(&turn.sets) {
        commits(&mut turn.harness, *tx, set);
    }
    turn
}

/// A warmed-up harness with one block of open transactions, as a pipelining client has.
fn block(ids: usize) -> Turn {
    let Turn { mut harness, open, sets } = turn(ids);
    harness.commit_all(&open, &sets);
    harness.publish();
    let first = harness.begin_block(TURN as u32);
    let open = (first.0..first.0 + TURN as u64).map(WritePointer).collect();
    Turn { harness, open, sets: change_sets(3_000, TURN, ids) }
}

fn decided_in_bulk(ids: usize) -> Turn {
    let mut turn = block(ids);
    turn.harness.commit_all(&turn.open, &turn.sets);
    turn
}

#[library_benchmark]
#[bench::of_4_ids(args = (4), setup = block, config = counted(64_876))]
fn commit_in_bulk(mut turn: Turn) -> Turn {
    assert_eq!(turn.harness.commit_all(&turn.open, &turn.sets), TURN);
    turn
}

// Events to bytes, bytes to events, events into the published state, and the next snapshot.
#[library_benchmark]
#[bench::commits_of_4_ids(args = (4), setup = decided, config = counted(85_873))]
#[bench::a_bulk_of_4_ids(args = (4), setup = decided_in_bulk, config = counted(16_559))]
#[bench::ends_in_random_order(args = (500), setup = decided_of_many_open, config = counted(131_623))]
fn publish(mut turn: Turn) -> Turn {
    turn.harness.publish();
    turn
}

fn log(records: usize) -> (Log<MemoryStorage>, usize) {
    let (mut log, _) = Log::open(MemoryStorage::new(), Options::default()).expect("an in-memory log opens");
    append_and_submit(&mut log, records);
    (log, records)
}

fn append_and_submit(log: &mut Log<MemoryStorage>, records: usize) {
    for _ in 0..records {
        log.append(1, &[0x5a; 36]).expect("it fits");
    }
    log.submit(&Stamp::default()).expect("nothing is in flight");
    log.poll().expect("memory does not fail").expect("in-memory writes finish at once");
}

#[library_benchmark]
#[bench::of_64(args = (TURN), setup = log, config = counted(12_874))]
fn group((mut log, records): (Log<MemoryStorage>, usize)) -> Log<MemoryStorage> {
    append_and_submit(&mut log, records);
    log
}

/// The requests of one turn: a begin of 64 transactions and their commits.
struct Sent {
    sets: Vec<ChangeSet>,
    bytes: Vec<u8>,
    list: CommitList,
}

fn to_send() -> Sent {
    let mut sent = Sent { sets: change_sets(6, TURN, 4), bytes: Vec::new(), list: CommitList::default() };
    write_requests(&mut sent);
    sent
}

fn write_requests(sent: &mut Sent) {
    sent.bytes.clear();
    let begin = BeginRequest { options: options(), count: TURN as u32, base: None, label: None };
    request::begin(&mut sent.bytes, 1, &begin);
    let items = sent.sets.iter().enumerate().map(|(index, set)| (WritePointer(1_000_000 + index as u64), set));
    request::commit(&mut sent.bytes, 2, items);
}

#[library_benchmark]
#[bench::a_begin_and_64_commits(setup = to_send, config = counted(9_328))]
fn write_request(mut sent: Sent) -> Sent {
    write_requests(&mut sent);
    sent
}

#[library_benchmark]
#[bench::a_begin_and_64_commits(setup = to_send, config = counted(11_371))]
fn read_request(mut sent: Sent) -> Sent {
    let mut frames = Frames::new(&sent.bytes, BODY_BYTES_MAX);
    while let Some(frame) = frames.next().expect("whole frames") {
        match Request::decode(&frame).expect("reads back") {
            Request::Commit(items) => {
                black_box(items.list_into(&mut sent.list));
            }
            request => {
                black_box(request);
            }
        }
    }
    sent
}

/// The replies of one turn: a snapshot delta and 64 outcomes.
fn to_answer() -> (Turn, Vec<u8>) {
    let mut answered = (turn(0), Vec::new());
    answered.0.harness.publish();
    write_replies(&mut answered);
    answered
}

fn write_replies((turn, bytes): &mut (Turn, Vec<u8>)) {
    bytes.clear();
    let snapshot = turn.harness.sequencer.snapshot();
    let block = Block { first: turn.open[0], count: TURN as u64 };
    reply::begin(bytes, 1, block, &snapshot, Some(&snapshot));
    let mut outcomes = reply::CommitWriter::new(bytes, 2);
    outcomes.push_committed(CommitNumber(5_000), TURN);
    outcomes.finish();
}

#[library_benchmark]
#[bench::a_begin_and_64_outcomes(setup = to_answer, config = counted(608))]
fn write_reply(mut answered: (Turn, Vec<u8>)) -> (Turn, Vec<u8>) {
    write_replies(&mut answered);
    answered
}

#[library_benchmark]
#[bench::a_begin_and_64_outcomes(setup = to_answer, config = counted(3_656))]
fn read_reply(answered: (Turn, Vec<u8>)) -> (Turn, Vec<u8>) {
    let mut frames = Frames::new(&answered.1, BODY_BYTES_MAX);
    while let Some(frame) = frames.next().expect("whole frames") {
        match Reply::decode(&frame).expect("reads back") {
            Reply::Commit(outcomes) => outcomes.for_each(|outcome| {
                let _ = black_box(outcome);
            }),
            reply => {
                black_box(reply);
            }
        }
    }
    answered
}

library_benchmark_group!(
    name = hot_paths,
    benchmarks = [
        begin,
        begin_block,
        commit,
        commit_in_bulk,
        publish,
        group,
        write_request,
        read_request,
        write_reply,
        read_reply
    ]
);

main!(library_benchmark_groups = hot_paths);
