//! Untrusted input is decoded or rejected, never causes a panic, and takes memory only in proportion to its size.

use crate::common::{frame, pointer, snapshot};
use seriatim_wire::feed::{Call, FeedOp};
use seriatim_wire::*;

fn requests() -> Vec<Vec<u8>> {
    [crate::common::requests(), samples::feeds::request_frames(pointer(0), &mut fastrand::Rng::with_seed(1))].concat()
}

fn replies() -> Vec<Vec<u8>> {
    [crate::common::replies(), samples::feeds::reply_frames()].concat()
}

/// Checks that a list has as many items as it promises, and returns that number.
fn walk(items: impl ExactSizeIterator) -> usize {
    let promised = items.len();
    assert_eq!(items.count(), promised);
    promised
}

/// Reads everything that can be read of a request, as a server would.
fn use_request(frame: &Frame<'_>) -> Result<usize, DecodeError> {
    if FeedOp::from_u8(frame.op).is_some() {
        return Call::decode(frame).map(|call| if let Call::Commit(items) = call { walk(items) } else { 0 });
    }
    Ok(match Request::decode(frame)? {
        Request::Commit(items) => {
            let promised = items.len();
            let walked = items.map(|item| item.change_set().len() + 1).collect::<Vec<_>>();
            assert_eq!(walked.len(), promised);
            walked.iter().sum()
        }
        Request::Abort(p) | Request::Invalidate(p) | Request::Status(p) | Request::Settle(p) => p.iter().count(),
        Request::Hello(hello) => hello.label.len() + usize::from(hello.choose_version().is_some()),
        _ => 0,
    })
}

/// Reads everything that can be read of a reply, as a client would.
fn use_reply(frame: &Frame<'_>) -> Result<usize, DecodeError> {
    match FeedOp::of_reply(frame.op) {
        Some(FeedOp::Commit) => return feed::Outcomes::decode(frame.body).map(walk),
        Some(_) => return feed::decode_reply(frame.body).map(|_| 0),
        None => {}
    }
    let base = snapshot(1);
    Ok(match Reply::decode(frame)? {
        Reply::Begin(Ok((block, bytes))) => {
            let snapshot = decode_snapshot(bytes.0, Some(&base))?;
            snapshot.excluded_len() as usize + usize::from(snapshot.is_visible(block.first))
        }
        Reply::Snapshot(bytes) => decode_snapshot(bytes.0, Some(&base))?.in_progress.iter().count(),
        Reply::Commit(outcomes) => walk(outcomes),
        Reply::Abort(statuses) | Reply::Status(statuses) | Reply::Settle(statuses) => walk(statuses),
        Reply::List(listing) => walk(listing),
        Reply::HotIds(hot) => hot.len(),
        Reply::Members(members) => members.lines.len(),
        Reply::Error(error) => error.message.len(),
        _ => 0,
    })
}

fn use_both(frame: &Frame<'_>) -> (bool, bool) {
    (use_request(frame).is_ok(), use_reply(frame).is_ok())
}

#[test]
fn valid_frames_decode() {
    for bytes in requests() {
        assert!(use_request(&frame(&bytes)).is_ok(), "{bytes:02x?}");
        assert!(use_reply(&frame(&bytes)).is_err(), "a request taken for a reply: {bytes:02x?}");
    }
    for bytes in replies() {
        let read = use_reply(&frame(&bytes));
        let other_base = matches!(read, Err(DecodeError::WrongBase { new: 70, named: 70, have: Some(1) }));
        assert!(read.is_ok() || other_base, "{read:?} {bytes:02x?}");
        assert!(use_request(&frame(&bytes)).is_err(), "a reply taken for a request: {bytes:02x?}");
    }
}

#[test]
fn random_bytes_never_panic() {
    let ops: Vec<u8> = (0..=36).chain(0x80..=0xa4).chain([0xff]).collect();
    let mut read = 0;
    for seed in 0..60_000u64 {
        let mut random = fastrand::Rng::with_seed(seed);
        let len = [0, 1, 3, 8, 17, 40, 120][random.usize(..7)];
        // Small numbers get further than random ones: they are plausible counts, flags and forms.
        let most = if random.bool() { u8::MAX } else { 4 };
        let body: Vec<u8> = (0..len).map(|_| random.u8(..=most)).collect();
        let frame = Frame { op: ops[random.usize(..ops.len())], flags: 0, id: seed, body: &body };
        let outcome = std::panic::catch_unwind(|| use_both(&frame));
        let (request, reply) = outcome.unwrap_or_else(|_| panic!("seed {seed}: {frame:?}"));
        read += usize::from(request || reply);
    }
    assert!(read > 5_000, "only {read} frames were read: the test reaches nothing");
}

#[test]
fn corrupted_frames_never_panic() {
    let frames: Vec<Vec<u8>> = requests().into_iter().chain(replies()).collect();
    for seed in 0..120_000u64 {
        let mut random = fastrand::Rng::with_seed(seed ^ 0x5eed_0000_0000);
        let good = &frames[random.usize(..frames.len())];
        let mut bytes = good.clone();
        for _ in 0..=random.u64(..3) {
            let at = random.usize(..bytes.len());
            match random.u64(..5) {
                0 => bytes[at] ^= 1 << random.u64(..8),
                1 => bytes[at] = [0, 1, 0x7f, 0x80, 0xff][random.usize(..5)],
                2 => bytes.truncate(at.max(HEADER_BYTES)),
                3 => bytes.insert(at, random.u8(..)),
                _ => {
                    let end = (at + 10).min(bytes.len());
                    bytes[at..end].fill(0xff);
                }
            }
        }
        let body = &bytes[HEADER_BYTES..];
        let frame = Frame { op: bytes[4], flags: 0, id: seed, body };
        let outcome = std::panic::catch_unwind(|| {
            let _ = use_both(&frame);
            // The header may be broken as well; the splitter must come to an end with any.
            let mut buffer = FrameBuffer::new(1 << 16);
            buffer.extend(&bytes);
            while let Ok(Some(frame)) = buffer.next_frame() {
                let _ = use_both(&frame);
            }
        });
        assert!(outcome.is_ok(), "seed {seed}: {bytes:02x?}");
    }
}

#[test]
fn truncated_request_is_rejected_or_has_fewer_items() {
    for bytes in requests() {
        let whole = use_request(&frame(&bytes)).unwrap();
        for end in HEADER_BYTES..bytes.len() {
            let cut = Frame { body: &bytes[HEADER_BYTES..end], ..frame(&bytes) };
            if let Ok(items) = use_request(&cut) {
                let ends = [Op::Commit, Op::Abort, Op::Invalidate, Op::Status, Op::Settle, Op::Truncate];
                let others = [Op::CanCommit, Op::Checkpoint, Op::Ping, Op::LeaseBatches];
                let mut lists = ends.iter().chain(&others).map(|op| *op as u8).chain([FeedOp::Commit as u8]);
                assert!(lists.any(|op| op == cut.op) && items <= whole, "{cut:?}");
            }
        }
    }
}

/// Callers may subtract the overestimate from the count without overflow.
#[test]
fn overestimate_above_the_count_is_rejected() {
    let mut body = vec![7; 8];
    body.extend([4, 5, 0]);
    let refused = DecodeError::OutOfRange { what: "overestimate of conflicts", value: 5 };
    assert_eq!(Reply::decode_body(Op::HotIds as u8 | Op::REPLY, &body).err(), Some(refused));
    body[8] = 5;
    assert!(
        matches!(Reply::decode_body(Op::HotIds as u8 | Op::REPLY, &body), Ok(Reply::HotIds(hot)) if hot.len() == 1)
    );
}

#[test]
fn oversized_counts_allocate_nothing() {
    // A commit that claims 2^60 writes and a snapshot that claims 2^60 intervals are rejected as truncated.
    let mut commit = vec![0; 9];
    commit.extend([0xff; 8]);
    commit.push(0x0f);
    assert_eq!(
        Request::decode(&Frame { op: Op::Commit as u8, flags: 0, id: 1, body: &commit }).err(),
        Some(DecodeError::TooShort)
    );
    let mut whole = vec![2];
    whole.extend([1; 8]); // boot
    whole.extend([1, 6, 0, 0, 0, 0, 0]); // number, flags, read pointer, csn, chunks, version, chunks
    whole.extend([0xff; 8]);
    whole.push(0x0f);
    assert_eq!(decode_snapshot(&whole, None).err(), Some(DecodeError::TooShort));
}
