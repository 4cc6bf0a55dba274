//! The codec against frames that Tephra's own classes wrote, and against damaged ones.

use seriatim_core::{Kind, WritePointer};
use seriatim_tephra::{
    Call, DecodeError, Envelope, FrameError, Keys, Message, Method, PointerList, REPLY_BYTES_MAX, Reply, Start,
    Transaction, announced, next_frame, printable,
};

use crate::unhex;

const CALLS: [&str; 8] = ["status", "start", "start-negative", "check", "commit", "abort", "invalidate", "truncate"];

fn w(offset: i64) -> WritePointer {
    WritePointer(1_790_000_000_000_000_000_u64.strict_add_signed(offset))
}

fn golden(name: &str) -> Vec<u8> {
    unhex(include_str!("frames.txt").lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')).unwrap())
}

fn decode(message: &[u8]) -> Result<(Envelope, Call<'_>), DecodeError> {
    Message::decode(message)?.call()
}

/// A call's message, without the frame.
fn message(name: &str, arguments: &str) -> Vec<u8> {
    let length = (name.len() as u32).to_be_bytes();
    [&[0x80, 1, 0, 1], &length, name.as_bytes(), &[0, 0, 0, 1], &unhex(&arguments.replace(' ', ""))].concat()
}

fn encode(method: Method, reply: Reply<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    Envelope { method, sequence: 1 }.reply(&mut out, reply);
    out
}

#[test]
fn golden_calls_decode() {
    let start = |timeout_s| Call::Start(Start { kind: Kind::Short, client: Some(b"c1"), timeout_s });
    let one: PointerList = [w(7)].into_iter().collect();
    for (name, method, call) in [
        ("status", Method::Status, Call::Status),
        ("start", Method::StartShortClientId, start(None)),
        ("start-negative", Method::StartShortWithClientIdAndTimeOut, start(Some(-1))),
        ("commit", Method::CommitOrThrow, Call::Commit(w(7))),
        ("abort", Method::AbortTx, Call::Abort(w(7))),
        ("invalidate", Method::InvalidateTx, Call::Invalidate(w(7))),
        ("truncate", Method::TruncateInvalidTx, Call::Truncate(one.as_pointers())),
    ] {
        assert_eq!(decode(&golden(name)[4..]), Ok((Envelope { method, sequence: 1 }, call)), "{name}");
    }
    let check = golden("check");
    let Ok((_, Call::CanCommit(tx, keys))) = decode(&check[4..]) else { panic!() };
    assert_eq!((tx, keys.len(), keys.iter().collect()), (w(7), 2, vec![b"k1".as_slice(), b"k2"]));
    assert!(Keys::of_prefix(keys.prefix(11)).eq([b"k1"]), "a key that is cut off is left out");
}

#[test]
fn golden_replies_encode() {
    let [invalid, shared, newer]: [PointerList; 3] = [-9, 1, 5].map(|offset| [w(offset)].into_iter().collect());
    let transaction = Transaction {
        read_pointer: w(3),
        invalid: invalid.as_pointers(),
        in_progress: [shared.as_pointers(), newer.as_pointers()],
        first_short: w(1),
        ..Transaction::new(w(7), Kind::Short)
    };
    let key = printable(b"k\0");
    let conflict = Reply::Conflict { tx: w(7), key: Some(&key), client: None };
    for (name, method, reply) in [
        ("status-reply", Method::Status, Reply::Status(true)),
        ("start-reply", Method::StartShortClientId, Reply::Transaction(&transaction)),
        ("start-negative-reply", Method::StartShortWithClientIdAndTimeOut, Reply::IllegalArgument("bad")),
        ("check-reply", Method::CanCommitOrThrow, Reply::Done),
        ("check-conflict", Method::CanCommitOrThrow, conflict),
        ("commit-reply", Method::CommitOrThrow, Reply::Done),
        ("commit-gone", Method::CommitOrThrow, Reply::NotInProgress("gone")),
        ("old-commit-false", Method::CommitTx, conflict),
        ("invalidate-reply", Method::InvalidateTx, Reply::Changed(true)),
        ("size-reply", Method::InvalidTxSize, Reply::Count(3)),
    ] {
        assert_eq!(encode(method, reply), golden(name), "{name}");
    }
    let (unknown, mut out) = (message("nope", "00"), Vec::new());
    let unknown = Message::decode(&unknown).unwrap();
    unknown.refuse(&mut out, unknown.call().unwrap_err());
    assert_eq!(out, golden("unknown-reply"));
}

#[test]
fn frame_is_returned_only_when_complete() {
    let frame = golden("status");
    for cut in 0..frame.len() {
        assert_eq!(next_frame(&frame[..cut], 19), Ok(None));
        assert_eq!(announced(&frame[..cut]), (cut >= 4).then_some(23));
    }
    assert_eq!(next_frame(&[&frame[..], b"x"].concat(), 19), Ok(Some((&frame[4..], b"x".as_slice()))));
    assert_eq!(next_frame(&frame[..4], 18), Err(FrameError { bytes: 19, max: 18 }));
}

#[test]
fn old_header_and_unknown_fields_are_accepted() {
    assert_eq!(decode(&unhex("00000006737461747573010000000900")).unwrap().0.sequence, 9);
    // A map of string to struct, a list of doubles and a byte come before the argument.
    let unknown = "0d0005 0b0c 00000001 0000000161 02000101 00  0f0006 04 00000001 0000000000000000  030007 01";
    let call = message("invalidateTx", &format!("{unknown} 0a0001 0000000000000005 00"));
    assert_eq!(decode(&call).unwrap().1, Call::Invalidate(WritePointer(5)));
}

#[test]
fn malformed_calls_get_typed_errors() {
    for (name, arguments, error) in [
        ("invalidateTx", "00", DecodeError::Missing("transaction ID")),
        ("invalidateTx", "080001 00000005 00", DecodeError::Missing("transaction ID")),
        ("abortTx", "0c0001 00 00", DecodeError::Missing("transaction ID")),
        ("canCommitOrThrow", "0a0001 0000000000000005 00", DecodeError::Missing("change set")),
        ("truncateInvalidTx", "0e0001 0a 7fffffff 00", DecodeError::Truncated),
        ("truncateInvalidTx", "0e0001 0a ffffffff 00", DecodeError::NegativeLength),
        ("truncateInvalidTx", "0e0001 08 00000001 00000005 00", DecodeError::Type(8)),
        ("status", "0f0001 00 7fffffff 00", DecodeError::Type(0)),
        ("status", &"0c0001".repeat(100_000), DecodeError::TooDeep),
    ] {
        assert_eq!(decode(&message(name, arguments)), Err(error), "{name} {:.40}", arguments);
    }
    assert_eq!(decode(&golden("status-reply")[4..]), Err(DecodeError::NotACall));
}

#[test]
fn cut_calls_fail_and_mutated_ones_do_not_panic() {
    let (mut rng, mut accepted) = (fastrand::Rng::with_seed(1), 0);
    for call in CALLS.map(golden) {
        assert!((4..call.len()).all(|cut| decode(&call[4..cut]).is_err()));
        for _ in 0..5_000 {
            let mut mutated = call[4..].to_vec();
            let at = rng.usize(..mutated.len());
            mutated[at] = rng.u8(..);
            accepted += usize::from(decode(&mutated).is_ok());
        }
    }
    assert!((1_000..39_000).contains(&accepted), "{accepted}");
}

#[test]
fn reply_that_no_client_reads_becomes_an_exception() {
    let fits = REPLY_BYTES_MAX - (encode(Method::GetSnapshot, Reply::Snapshot(&[])).len() - 4);
    assert_eq!(encode(Method::GetSnapshot, Reply::Snapshot(&vec![0; fits])).len(), 4 + REPLY_BYTES_MAX);
    let exception = encode(Method::GetSnapshot, Reply::Snapshot(&vec![0; fits + 1]));
    assert_eq!((exception[7], announced(&exception)), (3, Some(exception.len())));
    assert!(String::from_utf8_lossy(&exception).contains("truncate invalid transactions"));
}

#[test]
fn keys_are_shown_as_tephra_shows_them() {
    assert_eq!(printable(b"a b~\\\x00\x7f\xab"), r"a b~\x5C\x00\x7F\xAB");
}
