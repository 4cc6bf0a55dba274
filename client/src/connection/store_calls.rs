//! Calls to the stores of a table server, for an operator's commands. The calls and their answers are opaque bytes.
//!
//! A long call goes in pieces, which the server keeps until the last arrives. The server forgets the pieces at any
//! failure, so every further attempt starts with the first piece.

use std::time::{Duration, Instant};

use seriatim_wire::BODY_BYTES_MAX;
use seriatim_wire::tables::FailureKind;
use seriatim_wire::tables::store_calls::{StorePiece, decode_answer};

use crate::connection::call::{Call, Done, Failure};
use crate::connection::call_retry::error_of;
use crate::connection::link::Link;
use crate::error::{Cause, Error};
use crate::util::clock::Deadline;
use crate::util::random::random;

/// The server copies each piece while its other clients wait, so pieces are smaller than a frame may be.
const PIECE_BYTES_MAX: usize = 4 << 20;

/// A call to a store of a table server. Not a stable API.
#[derive(Clone, Copy, Debug)]
pub struct StoreCall<'a> {
    /// The encoded call.
    pub bytes: &'a [u8],
    /// Whether the call may be sent again although the server may have made it.
    pub is_repeatable: bool,
    /// The time that the store may take. A server that has died is noticed much earlier, by pings.
    pub timeout: Duration,
}

/// An attempt that has brought no answer.
struct Unanswered {
    error: Error,
    /// Whether the server may have made the call.
    may_have_acted: bool,
}

/// Makes a call, and returns its answer. After a lost connection it tries to connect again for the time `patience`.
pub(crate) fn ask(link: &Link, call: StoreCall<'_>, patience: Duration) -> Result<Vec<u8>, Error> {
    let deadline = Deadline::after(call.timeout);
    let mut first_loss: Option<Instant> = None;
    loop {
        let Unanswered { error, may_have_acted } = match send_pieces(link, call.bytes, deadline) {
            Ok(answer) => return Ok(answer),
            Err(unanswered) => unanswered,
        };
        let pause = match &error {
            _ if may_have_acted && !call.is_repeatable => None,
            Error::Table(failure) if failure.kind == FailureKind::Again => {
                Some(Duration::from_millis(failure.pause_ms.max(1)))
            }
            Error::Server(refusal) if !refusal.code.closes() => None,
            // The link pauses between its connects.
            Error::Server(_) | Error::Lost(_) | Error::Connect { .. } if error.is_retryable() => {
                let lost_for = first_loss.get_or_insert_with(Instant::now).elapsed();
                (lost_for < patience).then_some(Duration::ZERO)
            }
            _ => None,
        };
        match pause {
            Some(pause) if pause < deadline.at.saturating_duration_since(Instant::now()) => std::thread::sleep(pause),
            _ => return Err(error),
        }
    }
}

/// Makes one attempt at a call.
fn send_pieces(link: &Link, bytes: &[u8], deadline: Deadline) -> Result<Vec<u8>, Unanswered> {
    let body_bytes = link.hello().limits.body_bytes.min(BODY_BYTES_MAX) as usize;
    let piece_bytes = body_bytes.saturating_sub(StorePiece::HEAD_BYTES_MAX).clamp(1, PIECE_BYTES_MAX);
    let call = random();
    let mut offset = 0;
    loop {
        let end = bytes.len().min(offset + piece_bytes);
        let piece = StorePiece { call, offset: offset as u64, is_last: end == bytes.len(), bytes: &bytes[offset..end] };
        let answer = send(link, &piece, deadline)?;
        if piece.is_last {
            return Ok(answer);
        }
        offset = end;
    }
}

fn send(link: &Link, piece: &StorePiece<'_>, deadline: Deadline) -> Result<Vec<u8>, Unanswered> {
    let (error, may_have_arrived) = match link.call(Call::StorePiece(piece), deadline) {
        Ok(Done::Table(_, body)) => match decode_answer(&body) {
            Ok(Ok(answer)) => return Ok(answer.to_vec()),
            Ok(Err(failure)) => (Error::Table(failure), false),
            Err(malformed) => {
                let cause = Cause::Protocol(malformed.into());
                link.disconnect(cause.clone());
                (Error::Lost(cause), true)
            }
        },
        Ok(done) => (done.unexpected(), true),
        Err(failure) => {
            let is_sent = matches!(failure, Failure::Lost { sent: true, .. } | Failure::TimedOut { sent: true });
            (error_of(link, failure, deadline), is_sent)
        }
    };
    Err(Unanswered { error, may_have_acted: may_have_arrived && piece.is_last })
}
