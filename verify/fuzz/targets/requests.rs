//! Fuzzes request decoding: a request is rejected or fully decoded. Only batches and requests about feeds may
//! allocate, in proportion to their size. Nothing may panic.
//!
//! An input is a connection's byte stream.
#![no_main]

use libfuzzer_sys::fuzz_target;
use seriatim_core::{ChangeSet, Changes, Submission};
use seriatim_fuzz::{begin_with, check_written, within};
use seriatim_wire::feed::{self, Call, FeedOp};
use seriatim_wire::{CommitItem, Frame, FrameBuffer, Frames, Op, Queue, Request, request, samples};

/// Maximum body size in this target.
const BODY_MAX: u32 = 1 << 20;

/// Memory that reading a request may take.
fn memory_for(frame: &Frame<'_>) -> usize {
    match Op::from_u8(frame.op) {
        // These requests own a change set or a list of stores.
        Some(Op::Record | Op::LeaseBatches) => 4 * frame.body.len() + (4 << 10),
        // A name of one byte takes an allocation.
        None if frame.op == FeedOp::Request as u8 => 64 * frame.body.len(),
        _ => 0,
    }
}

fn submission<'c>(item: &CommitItem<'_>, changes: &'c ChangeSet) -> Submission<'c> {
    Submission {
        changes: item.checked.map_or(Changes::Given(changes), Changes::Checked),
        checkpoints: item.checkpoints,
    }
}

/// Reads a request about feeds and writes it again.
fn written_call(frame: &Frame<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    match Call::decode(frame).expect("it was read") {
        Call::Commit(items) => {
            let items: Vec<_> = items.map(|(item, writes)| (item, item.change_set(), writes)).collect();
            let items = items.iter().map(|(item, changes, writes)| (item.tx, submission(item, changes), *writes));
            feed::commit(&mut out, frame.id, items);
        }
        Call::Request(asked) => feed::request(&mut out, frame.id, &asked),
        other => panic!("{other:?} is not fuzzed"),
    }
    out
}

fn seeds() -> Vec<Vec<u8>> {
    let (first, random) = (samples::pointer(0), &mut fastrand::Rng::with_seed(1));
    [samples::requests(first, random), samples::feeds::request_frames(first, random)].concat()
}

/// Iterates over all items of a request without copying them.
fn walk(request: &Request<'_>) {
    let (promised, found) = match request {
        Request::Commit(items) | Request::CanCommit(items) => (items.len(), items.clone().count()),
        Request::Checkpoint(items) => (items.len(), items.clone().count()),
        _ => (0, 0),
    };
    assert_eq!(found, promised);
}

/// Reads a request and writes it again.
fn written(frame: &Frame<'_>) -> Vec<u8> {
    let (mut bytes, id) = (Vec::new(), frame.id);
    let out = &mut bytes;
    let op = Op::from_u8(frame.op).expect("it was read");
    match Request::decode(frame).expect("it was read") {
        Request::Hello(hello) => hello.encode(out, id),
        Request::Begin(begin) => match (Queue::of(frame), Queue::priority_of(frame)) {
            (Some(queue), Some(priority)) => request::priority_begin(out, id, queue.wait_ms, &priority, &begin),
            (Some(queue), None) => request::queued_begin(out, id, queue, &begin),
            (None, _) => request::begin(out, id, &begin),
        },
        Request::Commit(items) => {
            let items: Vec<_> = items.map(|item| (item, item.change_set())).collect();
            request::commit(out, id, items.iter().map(|(item, changes)| (item.tx, submission(item, changes))));
        }
        Request::CanCommit(items) => {
            let items: Vec<_> = items.map(|item| (item.tx, item.change_set())).collect();
            request::can_commit(out, id, items.iter().map(|(tx, changes)| (*tx, changes)));
        }
        Request::Abort(named)
        | Request::Invalidate(named)
        | Request::Status(named)
        | Request::Settle(named)
        | Request::Truncate(named) => request::pointers(out, op, id, named.iter()),
        Request::Snapshot { base } => request::snapshot(out, id, base),
        Request::Timestamps { count } => request::timestamps(out, id, count),
        Request::State => request::state(out, id),
        Request::HotIds => request::hot_ids(out, id),
        Request::Members => request::members(out, id),
        Request::ChangeMembers(change) => request::change_members(out, id, &change),
        Request::List(list) => request::list(out, id, &list),
        Request::Reset { store } => request::reset(out, id, store),
        Request::Ping(bytes) => request::ping(out, id, bytes),
        Request::Checkpoint(items) => request::checkpoint(out, id, items),
        Request::TruncateBefore { bound } => request::truncate_before(out, id, bound),
        Request::Fence { timeout_ms } => request::fence(out, id, timeout_ms),
        Request::Image(page) => request::image(out, id, page),
        Request::Store(asked) => request::store(out, id, asked),
        Request::Batch(asked) => request::batch(out, id, &asked),
    }
    bytes
}

fuzz_target!(
    init: begin_with("requests", &seeds()),
    |input: &[u8]| {
        // Memory use follows the bytes received, not the length in a header.
        let mut buffer = FrameBuffer::new(BODY_MAX);
        within(4 * input.len() + (64 << 10), || {
            input.chunks(1_000).for_each(|piece| buffer.extend(piece));
            buffer.room();
        });
        let mut frames = Frames::new(input, BODY_MAX);
        while let Ok(Some(frame)) = frames.next() {
            assert_eq!(buffer.next_frame().ok().flatten(), Some(frame));
            match within(memory_for(&frame), || Request::decode(&frame).inspect(walk)) {
                // A hello of another version is only partly decoded.
                Ok(Request::Hello(hello)) if hello.choose_version().is_none() => {}
                Ok(_) => check_written(&frame, written),
                Err(_) if within(memory_for(&frame), || Call::decode(&frame).is_ok()) => {
                    check_written(&frame, written_call);
                }
                Err(_) => {}
            }
        }
        assert!(!matches!(buffer.next_frame(), Ok(Some(_))));
    }
);
