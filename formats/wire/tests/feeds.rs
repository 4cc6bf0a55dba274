//! Messages about feeds round-trip, and malformed ones are rejected.

use seriatim_types::feed::*;
use seriatim_types::{CommitNumber, STORES_MAX, StoreName};
use seriatim_wire::feed::{self, Call, FeedOp, Outcomes};
use seriatim_wire::samples::feeds::{self as samples, FEED};
use seriatim_wire::{DecodeError, FLAG_CHAINED, Frame, HEADER_BYTES, Reply, Request, reply};

use crate::common::{change_set, frame, outcomes, pointer, written};

#[test]
fn requests_round_trip_and_have_one_length() {
    for request in samples::requests(pointer(1)) {
        let bytes = written(|out| feed::request(out, 1, &request));
        let whole = frame(&bytes);
        assert!(matches!(Call::decode(&whole), Ok(Call::Request(read)) if read == request), "{request:?}");
        assert_eq!(Request::decode(&whole).err(), Some(DecodeError::UnknownOp(FeedOp::Request as u8)));
        for end in 0..whole.body.len() {
            assert!(Call::decode(&Frame { body: &whole.body[..end], ..whole }).is_err(), "{request:?} cut at {end}");
        }
        let longer = [whole.body, &[0]].concat();
        assert_eq!(Call::decode(&Frame { body: &longer, ..whole }).err(), Some(DecodeError::TooLong { extra: 1 }));
        assert!(matches!(Call::decode(&Frame { flags: FLAG_CHAINED, ..whole }), Err(DecodeError::UnknownFlags { .. })));
    }
}

#[test]
fn replies_and_refusals_round_trip() {
    for said in samples::replies() {
        let bytes = written(|out| feed::reply(out, 1, &said));
        let frame = frame(&bytes);
        assert_eq!((FeedOp::of_reply(frame.op), FeedOp::from_u8(frame.op)), (Some(FeedOp::Request), None));
        assert_eq!(Reply::decode(&frame).err(), Some(DecodeError::UnknownOp(frame.op)));
        assert_eq!(feed::decode_reply(frame.body), Ok(said));
    }
    let bytes = written(|out| feed::commit_reply(out, 1, samples::outcomes()));
    let read = Outcomes::decode(frame(&bytes).body).unwrap();
    assert_eq!((read.len(), read.collect()), (samples::outcomes().len(), samples::outcomes()));
}

#[test]
fn ordinary_outcomes_have_the_encoding_of_a_plain_commit() {
    let plain = written(|out| reply::commit(out, 1, outcomes()));
    let with_writes = written(|out| feed::commit_reply(out, 1, outcomes().into_iter().map(|one| Ok(one?))));
    assert_eq!(plain[HEADER_BYTES..], with_writes[HEADER_BYTES..]);
}

#[test]
fn commits_round_trip_and_one_bad_item_rejects_all() {
    let (mut random, bytes) = (fastrand::Rng::with_seed(7), [9; 300]);
    let writes = |n: u64| FeedWrites { feed: FeedId(n % 3), staged: n as u32 % 2, bytes: &bytes[..10 * n as usize] };
    let items: Vec<_> = (0..30).map(|n| (pointer(n), change_set(&mut random), writes(n))).collect();
    let sent = written(|out| feed::commit(out, 1, items.iter().map(|(tx, set, writes)| (*tx, set, *writes))));
    let whole = frame(&sent);
    assert!(whole.body.len() <= items.iter().map(|(_, set, writes)| feed::commit_item_bytes(set, writes)).sum());
    let Ok(Call::Commit(read)) = Call::decode(&whole) else { panic!("not a commit") };
    assert_eq!(read.len(), items.len());
    assert!(read.map(|(item, writes)| (item.tx, item.change_set(), writes)).eq(items));
    let cut = Frame { body: &whole.body[..whole.body.len() - 1], ..whole };
    assert_eq!(Call::decode(&cut).err(), Some(DecodeError::TooShort));
}

#[test]
fn counts_out_of_range_are_rejected() {
    let stores = vec![StoreName::new("a").unwrap(); STORES_MAX + 1];
    let bytes = written(|out| feed::request(out, 1, &FeedRequest::Create { feed: FEED, stores }));
    assert!(matches!(Call::decode(&frame(&bytes)), Err(DecodeError::OutOfRange { what: "number of stores", .. })));

    let csn = CommitNumber(1);
    let piece = FeedPiece { csn, tx: pointer(1), at_ms: 0, label: None, index: 2, count: 2, bytes: Vec::new() };
    let page = FeedPage { timeline: Timeline(1), start: csn, last: csn, complete_to: csn, pieces: vec![piece] };
    let bytes = written(|out| feed::reply(out, 1, &Ok(FeedReply::Page(page))));
    let refused = DecodeError::OutOfRange { what: "index of a piece", value: 2 };
    assert_eq!(feed::decode_reply(frame(&bytes).body), Err(refused));
}
