//! The calls of Tephra's clients: their frames, and what each needs of the event loop.

use seriatim_engine::Now;
use seriatim_tephra::{Call, DecodeError, Envelope, FrameError, Message, Reply, next_frame};
use seriatim_wal::Storage;
use seriatim_wire::{FrameBuffer, Op};

use super::{Gateway, decisions};
use crate::request_handler::RequestHandler;
use crate::transport::connection::Connection;

/// Passes the complete frames of a connection to `decide`, until it returns a reason to leave one for later. After an error
/// it must end the connection. Returns the bytes consumed, and that reason.
pub(crate) fn take_frames<P>(
    connection: &mut Connection,
    bytes_max: u32,
    mut decide: impl FnMut(&mut Connection, Result<&[u8], FrameError>) -> Option<P>,
) -> (usize, Option<P>) {
    // Frames are decoded in place, so the buffer is moved out of the connection meanwhile.
    let mut input = std::mem::replace(&mut connection.input, FrameBuffer::new(0));
    let (mut rest, mut pause) = (input.bytes(), None);
    while pause.is_none() && connection.may_read() {
        match next_frame(rest, bytes_max) {
            Ok(None) => break,
            Ok(Some((frame, after))) => {
                pause = decide(connection, Ok(frame));
                rest = if pause.is_none() { after } else { rest };
            }
            Err(error) => pause = decide(connection, Err(error)),
        }
    }
    let taken = input.len() - rest.len();
    input.consume(taken);
    connection.input = input;
    (taken, pause)
}

/// A call that is not decided yet.
pub(crate) struct TephraCall<'f> {
    envelope: Envelope,
    call: Call<'f>,
}

impl<'f> TephraCall<'f> {
    /// `None` if the method or its arguments are wrong; `output` then has the reply.
    ///
    /// # Errors
    /// If the frame is no Thrift call at all.
    pub fn decode(frame: &'f [u8], output: &mut Vec<u8>) -> Result<Option<TephraCall<'f>>, DecodeError> {
        let message = Message::decode(frame)?;
        let call = message.call().inspect_err(|error| message.refuse(output, *error));
        Ok(call.ok().map(|(envelope, call)| TephraCall { envelope, call }))
    }

    /// The native request that needs the same proof of leadership.
    pub fn native_op(&self) -> Op {
        match self.call {
            // Their replies wait for the disk, and the leader is confirmed meanwhile.
            Call::Start(_) | Call::Commit(_) | Call::Abort(_) | Call::Invalidate(_) => Op::Commit,
            _ => Op::CanCommit,
        }
    }

    /// Whether it visits all open or invalid transactions.
    pub fn is_scan(&self) -> bool {
        matches!(self.call, Call::Snapshot | Call::TruncateBefore(_))
    }

    /// Whether no worker may decide meanwhile.
    pub fn needs_one_thread(&self) -> bool {
        matches!(self.call, Call::Reset | Call::TruncateBefore(_))
    }

    pub fn refuse_as_follower(self, output: &mut Vec<u8>) {
        let why = "this server is not the leader: clients find the leader through ZooKeeper";
        self.envelope.reply(output, if self.call == Call::Status { Reply::Status(false) } else { Reply::Failed(why) });
    }

    /// Returns false if the call is deferred until the next maintenance. `unsent` is the size of all unread replies.
    pub fn decide<S: Storage>(
        self,
        gateway: &mut Gateway,
        handler: &mut RequestHandler<S>,
        connection: &mut Connection,
        unsent: usize,
        now: Now,
    ) -> bool {
        let is_decided = decisions::decide(gateway, handler, connection, (self.envelope, self.call), unsent, now);
        match is_decided {
            true => gateway.counts.calls[self.envelope.method as usize].add(1),
            false => gateway.deferred.push(connection.id),
        }
        is_decided
    }
}
