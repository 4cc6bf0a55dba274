//! Fuzzes the table protocol: a message is rejected, or survives encoding. Memory follows its size, and nothing may panic.
//!
//! An input is a stream of frames: each request, and then its reply.
#![no_main]

use std::num::NonZeroU64;

use libfuzzer_sys::fuzz_target;
use seriatim_core::{CommitNumber, WritePointer};
use seriatim_fuzz::{begin_with, check_written, within};
use seriatim_wire::tables::jobs::{
    FailedPage, Fate, GivenUpJob, JobAction, JobStep, Policy, Report, Take, TakenJob, WorkerAction, WorkerAnswer,
    WorkerCall,
};
use seriatim_wire::tables::replies::{Commit, Effect, Followed, Found, Reply};
use seriatim_wire::tables::{
    Action, Begin, Call, Claim, Consume, Failure, FailureKind, Filter, Fingerprint, Follow, FollowAction, Keys, Manage,
    ManageAction, Part, PartResult, Range, Selection, Selector, Step, TableOp, Target, Timing, Watch, Write, Writes,
};
use seriatim_wire::{Frame, Frames};

/// A step may arrive with either of two operations, so `op` need not be the request's own.
fn encode(op: TableOp, request: &Call<'_>, id: u64) -> Vec<u8> {
    let mut out = Vec::new();
    let mut frame = op.request(&mut out, id);
    request.put(frame.body());
    frame.finish();
    out
}

fn extended_seeds() -> Vec<Vec<u8>> {
    let tx = WritePointer(7);
    let mut bytes = Vec::new();
    Write::put_timed("t", b"k", b"v", Timing::ExpiresAfter(NonZeroU64::MIN), &mut bytes);
    Write::put_timed("q", b"1000000000-0", b"job", Timing::DueAfter(9), &mut bytes);
    let step = |action| {
        Call::Transaction(Step { target: Target::Open(tx), action, writes: Writes(&bytes), is_extended: true })
    };
    let follow = |filter, action| Call::Follow(Follow { holder: "h", cursor: b"", filter: Some(filter), action });
    let answer = |answer| Reply::Transaction(Ok((tx, answer)));
    let followed = |answer| Reply::Follow(b"c", Ok(("p", answer)));
    let range = Range { table: "t", prefix: b"a", start: b"", excludes_start: false, end: None, limit: 0 };
    let selection = Selection { range, is_reverse: true, cursor: "AAAA" };
    let parts =
        vec![Part::Values(Keys { table: "t", keys: vec![b"a"] }), Part::Entries(selection), Part::Delete(selection)];
    let results = vec![
        PartResult::Values(vec![None]),
        PartResult::Entries(vec![(vec![1], vec![2])], String::new()),
        PartResult::Count(3, "BBBB".into()),
    ];
    let selectors = vec![Selector::Prefix("t", b"a"), Selector::Tuple("t", b"\x14"), Selector::Topic("m")];
    let filter = Filter { accepts_drops: true, skips_copy: false, accepts_pieces: true, selectors };
    let commit = Commit { position: "p".into(), tx, at_ms: 1, label: "l", writes: Vec::new(), effect: None };
    let create = ManageAction::Create { is_counters: false, time_to_live_ms: Some(9) };
    let on_queue = |action| step(Action::Job(JobStep { queue: "q", action }));
    let given_up = GivenUpJob { id: "7-0".into(), attempts: 1, failed_at_ms: 2, error: "why".into(), payload: vec![3] };
    let repeated = Failure::new(FailureKind::Repeated(vec![1]), "why");
    let all = [
        (step(Action::Query(parts)), answer(Found::Parts(results))),
        (
            step(Action::Claim(Claim { key: b"k", fingerprint: Some(Fingerprint::Run(7)), result: b"r" })),
            Reply::Transaction(Err(repeated)),
        ),
        (step(Action::Manage(Manage { table: "t", action: create })), answer(Found::Managed(true))),
        (on_queue(JobAction::Cancel("7-0")), answer(Found::JobFound(true))),
        (
            on_queue(JobAction::Failed { cursor: b"c", limit: NonZeroU64::MIN }),
            answer(Found::FailedJobs(FailedPage { cursor: vec![1], jobs: vec![given_up] })),
        ),
        (step(Action::Commit), answer(Found::CommittedAt(CommitNumber(3), "p".into(), vec![-1, 7]))),
        (
            follow(filter.clone(), FollowAction::Poll(5)),
            followed(Followed::Commits(vec![Commit { effect: Some(Effect::Dropped("t")), ..commit.clone() }])),
        ),
        (
            follow(
                filter,
                FollowAction::Consume(Consume {
                    begin: Begin::default(),
                    wait_ms: 5,
                    batch: 2,
                    rebuilt: vec!["rebuilt"],
                }),
            ),
            followed(Followed::Work(Some(tx), vec![Commit { effect: Some(Effect::Copy), ..commit }])),
        ),
        (
            follow(Filter::default(), FollowAction::Watch(Watch { table: "t", key: b"k", seen: None, wait_ms: 5 })),
            followed(Followed::Value(Some(b"v"))),
        ),
    ];
    let pairs = all.iter().map(|(request, reply)| {
        let mut out = encode(request.op(), request, 1);
        let mut frame = request.op().reply(&mut out, 1);
        reply.put(frame.body());
        frame.finish();
        out
    });
    pairs.collect()
}

fn encode_worker(request: &WorkerCall<'_>, id: u64) -> Vec<u8> {
    let mut out = Vec::new();
    let mut frame = TableOp::Worker.request(&mut out, id);
    request.put(frame.body());
    frame.finish();
    out
}

fn worker_seeds() -> Vec<Vec<u8>> {
    let policy = Policy { lease_ms: NonZeroU64::MIN, attempts_max: 3, first_pause_ms: 5 };
    let job = TakenJob { receipt: vec![1], id: "7-0".into(), attempt: 1, payload: vec![2] };
    let all = [
        (WorkerAction::Take(Take { worker: 1, process: 2, policy, wait_ms: 9 }), WorkerAnswer::Taken(Some(job))),
        (WorkerAction::Report(b"r", Report::Fail(policy, "why")), WorkerAnswer::Failed(Fate::RunsAgain(4))),
    ];
    let pairs = all.into_iter().map(|(action, answer)| {
        let mut out = encode_worker(&WorkerCall { queue: "q", action }, 1);
        let mut frame = TableOp::Worker.reply(&mut out, 1);
        WorkerAnswer::put_reply(&Ok(answer), frame.body());
        frame.finish();
        out
    });
    pairs.collect()
}

/// Checks the request of a job queue's worker, and the reply in the next frame.
fn check_worker(frame: &Frame<'_>, frames: &mut Frames<'_>) {
    let Ok(request) = within(0, || WorkerCall::decode(frame)) else { return };
    check_written(frame, |frame| encode_worker(&WorkerCall::decode(frame).expect("it was read"), frame.id));
    if let Ok(Some(next)) = frames.next()
        && let Ok(reply) = within(128 * next.body.len(), || WorkerAnswer::decode_reply(&request, next.body))
    {
        let mut body = Vec::new();
        WorkerAnswer::put_reply(&reply, &mut body);
        assert_eq!(WorkerAnswer::decode_reply(&request, &body), Ok(reply));
    }
}

fn seeds() -> Vec<Vec<u8>> {
    let writes = vec![Write::Put("t", b"k", b"v"), Write::Add("c", b"k", -1), Write::Emit("topic", b"p")];
    let (tx, new, mut bytes) = (WritePointer(7), Target::New(Begin::default()), Vec::new());
    writes.iter().for_each(|write| write.put(&mut bytes));
    let step = |target, action| Call::Transaction(Step::new(target, Writes(&bytes), action));
    let range = Range { table: "t", prefix: b"a", start: b"", excludes_start: true, end: Some(b"z"), limit: 9 };
    let commit = Commit { position: "p".into(), tx, at_ms: 1, label: "l", writes, effect: None };
    let found = |found| Reply::Transaction(Ok((tx, found)));
    let all = [
        (
            step(new, Action::Get(Keys { table: "t", keys: vec![b"a", b"b"] })),
            found(Found::Values(vec![None, Some(vec![1])])),
        ),
        (step(new, Action::Scan(range)), found(Found::Page(vec![(vec![1], vec![2])], true))),
        (step(Target::Open(tx), Action::Commit), Reply::Transaction(Err(Failure::new(FailureKind::Lost, "why")))),
        (
            Call::Follow(Follow::new("h", b"c", FollowAction::Poll(5))),
            Reply::Follow(b"c", Ok(("p", Followed::Commits(vec![commit])))),
        ),
        (Call::Tables, Reply::Tables(Ok(Vec::new()))),
    ];
    let pairs = all.iter().map(|(call, reply)| {
        let mut out = encode(call.op(), call, 1);
        let mut frame = call.op().reply(&mut out, 1);
        reply.put(frame.body());
        frame.finish();
        out
    });
    pairs.collect()
}

fuzz_target!(
    init: begin_with("tables", &[seeds(), extended_seeds(), worker_seeds()].concat()),
    |input: &[u8]| {
        let mut frames = Frames::new(input, 1 << 20);
        while let Ok(Some(frame)) = frames.next() {
            if frame.op == TableOp::Worker as u8 {
                check_worker(&frame, &mut frames);
            }
            let Some(op) = TableOp::from_u8(frame.op) else { continue };
            let factor = if op.is_extended() { 128 } else { 64 };
            let Ok(call) = within(factor * frame.body.len(), || Call::decode(&frame)) else { continue };
            check_written(&frame, |frame| encode(op, &Call::decode(frame).expect("it was read"), frame.id));
            if let Ok(Some(next)) = frames.next()
                && let Ok(reply) = within(128 * next.body.len(), || Reply::decode(&call, next.body))
            {
                let mut body = Vec::new();
                reply.put(&mut body);
                assert_eq!(Reply::decode(&call, &body), Ok(reply));
            }
        }
    }
);
