//! Cost of encoding and decoding the requests and replies of 64 transactions.

use std::hint::black_box;

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use seriatim_benches::{Harness, TURN, change_sets, options};
use seriatim_core::{CommitNumber, WritePointer};
use seriatim_wire::{BODY_BYTES_MAX, BeginRequest, Block, CommitItem, Frames, Reply, Request, reply, request};

fn begin_request() -> BeginRequest<'static> {
    BeginRequest { options: options(), count: TURN as u32, base: None, label: None }
}

fn requests(c: &mut Criterion) {
    let mut group = c.benchmark_group("frames/request");
    group.throughput(Throughput::Elements(TURN as u64));
    let sets = change_sets(6, TURN, 4);
    let items = || sets.iter().enumerate().map(|(index, set)| (WritePointer(1_000_000 + index as u64), set));
    let mut out = Vec::new();
    group.bench_function("write a begin of 64", |b| {
        b.iter(|| {
            out.clear();
            request::begin(black_box(&mut out), 7, &begin_request());
        })
    });
    let begin = out.clone();
    group.bench_function("write 64 commits of 4 ids", |b| {
        b.iter(|| {
            out.clear();
            request::commit(black_box(&mut out), 7, items());
        })
    });
    let commits = out.clone();
    let ids = |item: CommitItem<'_>| item.change_set().writes.len();
    group.bench_function("read a begin of 64", |b| {
        b.iter(|| matches!(read_request(black_box(&begin)), Request::Begin(begin) if begin.count == TURN as u32))
    });
    group.bench_function("read 64 commits of 4 ids", |b| {
        b.iter(|| match read_request(black_box(&commits)) {
            Request::Commit(items) => items.map(ids).sum::<usize>(),
            _ => panic!("another request came back"),
        })
    });
    group.finish();
}

fn replies(c: &mut Criterion) {
    let mut group = c.benchmark_group("frames/reply");
    group.throughput(Throughput::Elements(TURN as u64));
    let mut harness = Harness::small();
    let old = harness.sequencer.snapshot();
    let open = harness.begin_all(TURN);
    harness.publish();
    let new = harness.sequencer.snapshot();
    let block = Block { first: open[0], count: TURN as u64 };
    let mut out = Vec::new();
    group.bench_function("write a begin of 64, with a difference", |b| {
        b.iter(|| {
            out.clear();
            reply::begin(black_box(&mut out), 7, block, &new, Some(&old));
        })
    });
    let begin = out.clone();
    let outcomes = || (0..TURN as u64).map(|index| Ok(CommitNumber(5_000 + index)));
    group.bench_function("write 64 outcomes", |b| {
        b.iter(|| {
            out.clear();
            reply::commit(black_box(&mut out), 7, outcomes());
        })
    });
    let commits = out.clone();
    group.bench_function("read a begin of 64, with a difference", |b| {
        b.iter(|| matches!(read_reply(black_box(&begin)), Reply::Begin { .. }))
    });
    group.bench_function("read 64 outcomes", |b| {
        b.iter(|| match read_reply(black_box(&commits)) {
            Reply::Commit(outcomes) => outcomes.filter(Result::is_ok).count(),
            _ => panic!("another reply came back"),
        })
    });
    group.finish();
}

fn read_request(bytes: &[u8]) -> Request<'_> {
    let frame = Frames::new(bytes, BODY_BYTES_MAX).next().expect("a frame").expect("a whole one");
    Request::decode(&frame).expect("reads back")
}

fn read_reply(bytes: &[u8]) -> Reply<'_> {
    let frame = Frames::new(bytes, BODY_BYTES_MAX).next().expect("a frame").expect("a whole one");
    Reply::decode(&frame).expect("reads back")
}

criterion_group!(benches, requests, replies);
criterion_main!(benches);
