//! Fuzzes the table protocol: a message is rejected, or survives encoding. Memory follows its size, and nothing may panic.
//!
//! An input is a stream of frames: each request, and then its reply.
#![no_main]

use libfuzzer_sys::fuzz_target;
use seriatim_core::WritePointer;
use seriatim_fuzz::{begin_with, check_written, within};
use seriatim_wire::Frames;
use seriatim_wire::tables::replies::{Commit, Followed, Found, Reply};
use seriatim_wire::tables::{
    Action, Begin, Call, Failure, FailureKind, Follow, FollowAction, Keys, Range, Step, Target, Write, Writes,
};

fn encode(call: &Call<'_>, id: u64) -> Vec<u8> {
    let mut out = Vec::new();
    let mut frame = call.op().request(&mut out, id);
    call.put(frame.body());
    frame.finish();
    out
}

fn seeds() -> Vec<Vec<u8>> {
    let writes = vec![Write::Put("t", b"k", b"v"), Write::Add("c", b"k", -1), Write::Emit("topic", b"p")];
    let (tx, new, mut bytes) = (WritePointer(7), Target::New(Begin::default()), Vec::new());
    writes.iter().for_each(|write| write.put(&mut bytes));
    let step = |target, action| Call::Transaction(Step { target, action, writes: Writes(&bytes) });
    let range = Range { table: "t", prefix: b"a", start: b"", excludes_start: true, end: Some(b"z"), limit: 9 };
    let commit = Commit { position: "p".into(), tx, at_ms: 1, label: "l", writes };
    let found = |found| Reply::Transaction(Ok((tx, found)));
    let all = [
        (
            step(new, Action::Get(Keys { table: "t", keys: vec![b"a", b"b"] })),
            found(Found::Values(vec![None, Some(vec![1])])),
        ),
        (step(new, Action::Scan(range)), found(Found::Page(vec![(vec![1], vec![2])], true))),
        (step(Target::Open(tx), Action::Commit), Reply::Transaction(Err(Failure::new(FailureKind::Lost, "why")))),
        (
            Call::Follow(Follow { holder: "h", cursor: b"c", action: FollowAction::Poll(5) }),
            Reply::Follow(b"c", Ok(("p", Followed::Commits(vec![commit])))),
        ),
        (Call::Tables, Reply::Tables(Ok(Vec::new()))),
    ];
    let pairs = all.iter().map(|(call, reply)| {
        let mut out = encode(call, 1);
        let mut frame = call.op().reply(&mut out, 1);
        reply.put(frame.body());
        frame.finish();
        out
    });
    pairs.collect()
}

fuzz_target!(
    init: begin_with("tables", &seeds()),
    |input: &[u8]| {
        let mut frames = Frames::new(input, 1 << 20);
        while let Ok(Some(frame)) = frames.next() {
            let Ok(call) = within(64 * frame.body.len(), || Call::decode(&frame)) else { continue };
            check_written(&frame, |frame| encode(&Call::decode(frame).expect("it was read"), frame.id));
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
