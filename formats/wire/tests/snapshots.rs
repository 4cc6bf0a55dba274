//! Snapshot encoding: round trips from any base, and encoded sizes.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::common::{NOW_MS, pointer};
use seriatim_types::*;
use seriatim_wire::*;

fn encoded(new: &Snapshot, base: Option<&Snapshot>) -> Vec<u8> {
    let mut out = Vec::new();
    encode_snapshot(&mut out, new, base);
    out
}

fn assert_same(read: &Snapshot, sent: &Snapshot, context: &str) {
    assert_eq!((read.id, read.read_pointer, read.csn), (sent.id, sent.read_pointer, sent.csn), "{context}");
    assert_eq!((&read.in_progress, &read.invalid), (&sent.in_progress, &sent.invalid), "{context}");
    assert_eq!(read.digest(), sent.digest(), "{context}");
}

/// Changes a snapshot as a busy sequencer would.
fn step(random: &mut fastrand::Rng, at: &Snapshot) -> Snapshot {
    let mut next = at.clone();
    next.id.number += 1 + random.u64(..3);
    for _ in 0..random.u64(..20) {
        let n = random.u64(..100_000) * [1, 1_000][random.usize(..2)];
        match random.u64(..3) {
            0 => {
                next.in_progress.insert(pointer(n));
            }
            1 => next.in_progress.insert_range(pointer(n).0, pointer(n + random.u64(..600)).0),
            _ => {
                let some: Vec<WritePointer> =
                    next.in_progress.iter().skip(n as usize % 50).step_by(3).take(90).collect();
                for pointer in some {
                    next.in_progress.remove(pointer);
                }
            }
        }
    }
    while next.in_progress.len() > 5_000 {
        let some: Vec<WritePointer> = next.in_progress.iter().step_by(2).collect();
        for pointer in some {
            next.in_progress.remove(pointer);
        }
    }
    next.csn.0 += random.u64(..100);
    next.read_pointer = pointer(random.u64(..200_000_000));
    if random.u64(..4) == 0 {
        let invalid = Arc::make_mut(&mut next.invalid);
        invalid.version += 1;
        invalid.pointers.insert(pointer(random.u64(..50_000_000)));
        if random.u64(..3) == 0 {
            let first = invalid.intervals.last().map_or(5, |(_, end)| *end) + random.u64(..5);
            invalid.intervals.push((first, first + 1 + random.u64(..1_000_000)));
        }
        if random.u64(..5) == 0 {
            invalid.intervals.clear();
        }
    }
    next
}

#[test]
fn deltas_and_full_snapshots_round_trip() {
    for seed in 0..25 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut recent = vec![Snapshot { id: SnapshotId { boot: 9, number: 1 }, ..Snapshot::default() }];
        for number in 0..100 {
            let next = step(&mut random, recent.last().unwrap());
            recent.push(next);
            let new = recent.last().unwrap();
            let base = &recent[random.usize(..recent.len())];
            let context = format!("seed {seed} step {number}");
            let bytes = encoded(new, Some(base));
            assert_same(&decode_snapshot(&bytes, Some(base)).expect(&context), new, &context);
            let bytes = encoded(new, None);
            assert!(SnapshotBytes(&bytes).is_whole());
            assert_same(&decode_snapshot(&bytes, None).expect(&context), new, &context);
            // The receiver passes the base that it requested; a full snapshot ignores it.
            assert_same(&decode_snapshot(&bytes, Some(base)).expect(&context), new, &context);
        }
    }
}

#[test]
fn unusable_base_gets_a_full_snapshot() {
    let new = crate::common::snapshot(10);
    let other_boot = Snapshot { id: SnapshotId { boot: 78, number: 9 }, ..new.clone() };
    let newer = crate::common::snapshot(11);
    let none = Snapshot { id: SnapshotId { boot: 77, number: 0 }, ..Snapshot::default() };
    for base in [&other_boot, &newer, &none] {
        assert!(SnapshotBytes(&encoded(&new, Some(base))).is_whole(), "{:?}", base.id);
    }
}

#[test]
fn full_snapshot_includes_an_invalid_set_of_version_0() {
    let mut new = crate::common::snapshot(1);
    Arc::make_mut(&mut new.invalid).version = 0;
    assert_same(&decode_snapshot(&encoded(&new, None), None).unwrap(), &new, "version 0");
}

#[test]
fn delta_against_the_wrong_base_is_rejected() {
    let (one, two) = (crate::common::snapshot(1), crate::common::snapshot(2));
    let mut three = crate::common::snapshot(3);
    three.in_progress.remove(pointer(4_000));
    let delta = encoded(&three, Some(&one));
    let wrong = |have| Err(DecodeError::WrongBase { new: 3, named: 1, have });
    assert_eq!(decode_snapshot(&delta, Some(&two)).map(|s| s.id), wrong(Some(2)));
    assert_eq!(decode_snapshot(&delta, None).map(|s| s.id), wrong(None));
    let unchanged = encoded(&two, Some(&two));
    assert_eq!(
        SnapshotBytes(&unchanged).decode(Some(&Arc::new(one))).map(|s| s.id),
        Err(DecodeError::WrongBase { new: 2, named: 2, have: Some(1) })
    );
}

#[test]
fn an_unchanged_snapshot_is_the_base_itself() {
    let base = Arc::new(crate::common::snapshot(2));
    let bytes = encoded(&base, Some(&base));
    assert!(SnapshotBytes(&bytes).is_unchanged() && bytes.len() == 2);
    assert!(Arc::ptr_eq(&SnapshotBytes(&bytes).decode(Some(&base)).unwrap(), &base));
}

#[test]
fn a_digest_that_does_not_match_is_an_error() {
    let mut forged = crate::common::snapshot(1);
    forged.in_progress.remove(pointer(4_000));
    // The reader's base has the right number and the wrong content: only a digest can tell.
    let new = crate::common::snapshot(64);
    let delta = encoded(&new, Some(&crate::common::snapshot(1)));
    assert!(decode_snapshot(&delta, Some(&crate::common::snapshot(1))).is_ok());
    let error = decode_snapshot(&delta, Some(&forged)).unwrap_err();
    assert!(matches!(error, DecodeError::DigestMismatch { number: 64, .. }), "{error}");
}

#[test]
fn at_least_every_64th_difference_carries_a_digest() {
    for stride in [1, 3, 64, 65, 1_000] {
        let mut without = 0;
        let mut base = crate::common::snapshot(1);
        for _ in 0..200 {
            let new = crate::common::snapshot(base.id.number + stride);
            let mut forged = base.clone();
            forged.in_progress.insert(pointer(0));
            match decode_snapshot(&encoded(&new, Some(&base)), Some(&forged)) {
                Ok(_) => without += 1,
                Err(DecodeError::DigestMismatch { .. }) => without = 0,
                Err(other) => panic!("{other}"),
            }
            assert!(without < 64, "stride {stride}");
            base = new;
        }
    }
}

/// 100 000 transactions a second, 1 000 open, ended in random order; sixteen connections that begin 64 at a time.
#[test]
fn begin_reply_takes_at_most_64_bytes_busy_and_32_idle() {
    const CONNECTIONS: usize = 16;
    const FRAME: u64 = 64;
    let mut random = fastrand::Rng::with_seed(3);
    let mut invalid = InvalidSet { version: 1, ..InvalidSet::default() };
    for _ in 0..100_000 {
        invalid.pointers.insert(WritePointer(pointer(0).0 - random.u64(..86_400_000 * POINTERS_PER_MS)));
    }
    let mut newest = Snapshot {
        id: SnapshotId { boot: u64::MAX, number: 1_000_000 },
        csn: CommitNumber(1_000_000_000),
        invalid: Arc::new(invalid),
        ..Snapshot::default()
    };
    let mut bases: VecDeque<Snapshot> = VecDeque::new();
    let mut open: Vec<WritePointer> = Vec::new();
    let (mut next, mut clock_us) = (pointer(0), 0u64);
    let (mut bytes, mut begins) = (0usize, 0u64);
    for turn in 0..2_000 {
        clock_us += FRAME * 10; // 100 000 a second
        next = next.max(WritePointer::at_ms(NOW_MS + clock_us / 1_000));
        let base = if bases.len() == CONNECTIONS { bases.pop_front() } else { None };
        let mut reply = Vec::new();
        reply::begin(&mut reply, 1, Block { first: next, count: FRAME }, &newest, base.as_ref());
        if turn >= 100 {
            (bytes, begins) = (bytes + reply.len() - HEADER_BYTES, begins + FRAME);
        }
        bases.push_back(newest.clone());
        for _ in 0..FRAME {
            open.push(next);
            newest.in_progress.insert(next);
            next.0 += 1;
        }
        while open.len() > 1_000 {
            let ended = open.swap_remove(random.usize(..open.len()));
            newest.in_progress.remove(ended);
            newest.read_pointer = newest.read_pointer.max(ended);
            newest.csn.0 += 1;
        }
        newest.id.number += 1;
    }
    let busy = bytes as f64 / begins as f64;
    let mut quiet = Vec::new();
    reply::begin(&mut quiet, 1, Block { first: next, count: 1 }, &newest, Some(&newest));
    let quiet = quiet.len() - HEADER_BYTES;
    let whole = encoded(&newest, None).len();
    println!("bytes per begin: busy {busy:.1}, quiet {quiet}; a full snapshot with 100 000 invalid {whole}");
    assert!(busy <= 64.0 && quiet <= 32, "busy {busy:.1}, quiet {quiet}");
    assert!(whole < 8 * 100_000, "a full snapshot of {whole} bytes is no better than a list");
}

#[test]
fn oversized_snapshot_spans_several_frames() {
    let mut random = fastrand::Rng::with_seed(11);
    let mut invalid = InvalidSet { version: 1, ..InvalidSet::default() };
    let mut at = pointer(0).0;
    for _ in 0..600_000 {
        at += 256 + random.u64(..512);
        let mut words = [0; 4];
        // One bit in each byte: as long as any chunk can be, and quick to count.
        words.fill_with(|| 0x0101_0101_0101_0101 << random.u64(..8));
        invalid.pointers.put_chunk(at >> 8, words);
    }
    let new = Snapshot { id: SnapshotId { boot: 1, number: 1 }, invalid: Arc::new(invalid), ..Snapshot::default() };
    let mut out = Vec::new();
    reply::snapshot(&mut out, 5, &new, None);
    let mut frames = Frames::new(&out, BODY_BYTES_MAX);
    let (mut body, mut parts, mut more) = (Vec::new(), 0, true);
    while let Some(frame) = frames.next().unwrap() {
        assert!(more, "a part after the last");
        more = frame.flags & FLAG_MORE != 0;
        body.extend_from_slice(frame.body);
        parts += 1;
    }
    assert_eq!((parts, more, frames.taken()), (2, false, out.len()));
    let Ok(Reply::Snapshot(bytes)) = Reply::decode_body(Op::Snapshot as u8 | Op::REPLY, &body) else {
        panic!("no snapshot")
    };
    assert_same(&decode_snapshot(bytes.0, None).unwrap(), &new, "in parts");
}

/// Size of a full snapshot with a million invalid transactions, consecutive or a millisecond apart.
#[test]
fn an_invalid_transaction_takes_few_bytes_on_the_wire() {
    const TRANSACTIONS: u64 = 1_000_000;
    for (distance, hundredths_max) in [(1, 14), (POINTERS_PER_MS, 301)] {
        let first = 1_790_000_000_000 * POINTERS_PER_MS;
        let pointers: PointerSet = (0..TRANSACTIONS).map(|n| WritePointer(first + n * distance)).collect();
        let invalid = Arc::new(InvalidSet { version: 1, pointers, intervals: Vec::new() });
        let read_pointer = WritePointer(first + TRANSACTIONS * distance);
        let whole = Snapshot { id: SnapshotId { boot: 1, number: 1 }, read_pointer, invalid, ..Snapshot::default() };
        let mut bytes = Vec::new();
        encode_snapshot(&mut bytes, &whole, None);
        let hundredths = bytes.len() as u64 * 100 / TRANSACTIONS;
        println!("{distance} apart: {hundredths} hundredths of a byte");
        assert!(hundredths <= hundredths_max, "{distance} apart: {hundredths} hundredths of a byte");
        let read = decode_snapshot(&bytes, None).unwrap();
        assert_eq!((read.invalid.len(), read.digest()), (TRANSACTIONS, whole.digest()));
    }
}

#[test]
fn known_invalid_set_of_the_same_version_is_shared() {
    let snapshot = |boot, number, version, invalid: std::ops::Range<u64>| {
        let invalid = InvalidSet { version, pointers: invalid.map(WritePointer).collect(), intervals: Vec::new() };
        Arc::new(Snapshot { id: SnapshotId { boot, number }, invalid: Arc::new(invalid), ..Snapshot::default() })
    };
    let (base, new, mut bytes) = (snapshot(1, 1, 1, 1..900), snapshot(1, 70, 2, 600..900), Vec::new());
    encode_snapshot(&mut bytes, &new, Some(&base));
    for (known, is_shared) in
        [(snapshot(1, 2, 2, 600..900), true), (snapshot(2, 2, 2, 5..6), false), (base.clone(), false)]
    {
        let decoded = SnapshotBytes(&bytes).decode_beside(Some(&base), Some(&known)).unwrap();
        assert_eq!((&decoded.invalid, Arc::ptr_eq(&decoded.invalid, &known.invalid)), (&new.invalid, is_shared));
    }
}

#[test]
fn snapshot_after_a_large_truncation_is_sent_whole() {
    let snapshot = |number, from: u64| {
        let pointers = (from..100_000).map(WritePointer).collect();
        let invalid = Arc::new(InvalidSet { version: number, pointers, intervals: Vec::new() });
        Snapshot { id: SnapshotId { boot: 1, number }, invalid, ..Snapshot::default() }
    };
    let is_whole = |from| SnapshotBytes(&encoded(&snapshot(2, from), Some(&snapshot(1, 1)))).is_whole();
    assert_eq!([50_000, 99_000].map(is_whole), [false, true]);
}
