//! Fuzzes the decoders of Tephra's calls and snapshot files. A call allocates nothing, and nothing may panic.
//!
//! An input is both a connection's byte stream and a file.
#![no_main]

use libfuzzer_sys::fuzz_target;
use seriatim_fuzz::{begin_with, within};
use seriatim_tephra::{Call, Message, Reply, SnapshotFile, announced, next_frame};

fn seeds() -> Vec<Vec<u8>> {
    let frames = include_str!("../../../formats/tephra/tests/frames.txt")
        .lines()
        .skip(1)
        .filter_map(|line| line.split(' ').nth(1));
    let file = "08d00f101804060e000414904e120002180018904e12040000021402046162000002160202630000";
    let bytes =
        |hex: &str| (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect();
    frames.chain([file]).map(bytes).collect()
}

fn answer(message: Message<'_>) {
    let mut out = Vec::new();
    match within(0, || message.call()) {
        Ok((envelope, Call::Checkpoint(transaction))) => envelope.reply(&mut out, Reply::Transaction(&transaction)),
        Ok((envelope, call)) => {
            if let Call::CanCommit(_, keys) = call {
                assert_eq!(keys.iter().count(), keys.len());
            }
            envelope.reply(&mut out, Reply::Done);
        }
        Err(error) => message.refuse(&mut out, error),
    }
    assert_eq!(announced(&out), Some(out.len()));
}

fuzz_target!(
    init: begin_with("tephra", &seeds()),
    |input: &[u8]| {
        let mut rest = input;
        while let Ok(Some((frame, after))) = next_frame(rest, 1 << 20) {
            Message::decode(frame).into_iter().for_each(answer);
            rest = after;
        }
        if let Ok(file) = within(64 * input.len() + 1024, || SnapshotFile::decode(input)) {
            assert_eq!(SnapshotFile::decode(&file.encode()).as_ref(), Ok(&file));
            let snapshot = file.to_published().next_snapshot();
            assert!(file.excluded().all(|pointer| !snapshot.is_visible(pointer)));
        }
    }
);
