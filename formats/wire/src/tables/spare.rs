//! The *spare* that a commit asks for: a transaction that is begun in advance, for the client's next commit.
//!
//! Both frames have [`FLAG_CHAINED`]. The spare's begin precedes the request's usual body, and its pointer follows the reply's.

use seriatim_types::WritePointer;

use super::{Begin, Call};
use crate::bytes::{Reader, put_u64};
use crate::error::DecodeError;
use crate::frame::{FLAG_CHAINED, Frame, FrameWriter};

/// Appends the request of a commit that asks for a spare with this begin.
pub fn put_request(out: &mut Vec<u8>, id: u64, spare: &Begin<'_>, commit: &Call<'_>) {
    let mut frame = commit.op().request(out, id).with_flags(FLAG_CHAINED);
    spare.put(frame.body());
    commit.put(frame.body());
    frame.finish();
}

/// Splits a request into the begin of a spare, if it asks for one, and the usual request. The caller must check that the usual request
/// is a commit.
///
/// # Errors
/// If the begin is invalid.
#[inline]
pub fn split_request<'a>(frame: &Frame<'a>) -> Result<(Option<Begin<'a>>, Frame<'a>), DecodeError> {
    if frame.flags & FLAG_CHAINED == 0 {
        return Ok((None, *frame));
    }
    let mut reader = Reader(frame.body);
    let begin = Begin::take(&mut reader)?;
    if begin.is_once {
        return Err(DecodeError::UnknownFlags { what: "begin of a spare", flags: 2 });
    }
    Ok((Some(begin), Frame { flags: frame.flags & !FLAG_CHAINED, body: reader.rest(), ..*frame }))
}

/// Adds a spare to the reply of a commit, which must be the only frame in `reply`.
pub fn add_to_reply(reply: &mut Vec<u8>, spare: WritePointer) {
    let mut frame = FrameWriter::reopen(reply).with_flags(FLAG_CHAINED);
    put_u64(frame.body(), spare.0);
    frame.finish();
}

/// Splits the body of a reply with [`FLAG_CHAINED`] into the usual body and the spare.
///
/// # Errors
/// If the body does not end with a pointer.
pub fn split_reply(body: &[u8]) -> Result<(&[u8], WritePointer), DecodeError> {
    let (usual, end) = body.split_at(body.len().saturating_sub(size_of::<u64>()));
    match Reader(end).pointer()? {
        WritePointer(0) => Err(DecodeError::OutOfRange { what: "the pointer of a spare", value: 0 }),
        spare => Ok((usual, spare)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::Frames;
    use crate::tables::{Action, Step, TableOp, Target, Writes};

    fn only_frame(bytes: &[u8]) -> Frame<'_> {
        let mut frames = Frames::new(bytes, 1 << 10);
        let frame = frames.next().unwrap().unwrap();
        assert_eq!(frames.taken(), bytes.len());
        frame
    }

    #[test]
    fn request_has_the_begin_before_the_commit() {
        let commit = Call::Transaction(Step::new(Target::Open(WritePointer(7)), Writes::default(), Action::Commit));
        let request_of = |begin: Begin<'_>| {
            let mut out = Vec::new();
            put_request(&mut out, 1, &begin, &commit);
            out
        };
        let begin = Begin { is_serializable: true, label: "a", ..Begin::default() };
        let request = request_of(begin);
        assert_eq!(only_frame(&request).body, b"\x01\0\0\0\x01a\x07\0\0\0\0\0\0\0\x04");
        let (spare, usual) = split_request(&only_frame(&request)).unwrap();
        assert_eq!((spare, Call::decode(&usual).unwrap()), (Some(begin), commit.clone()));
        assert!(split_request(&only_frame(&request_of(Begin { is_once: true, ..begin }))).is_err());
    }

    #[test]
    fn reply_ends_with_the_pointer() {
        let mut reply = Vec::new();
        let mut frame = TableOp::Transaction.reply(&mut reply, 1);
        frame.body().push(9);
        frame.finish();
        add_to_reply(&mut reply, WritePointer(5));
        let Frame { flags, body, .. } = only_frame(&reply);
        assert_eq!((flags, split_reply(body).unwrap()), (FLAG_CHAINED, (&[9][..], WritePointer(5))));
        assert!(split_reply(&[1; 7]).is_err() && split_reply(&[0; 9]).is_err());
    }
}
