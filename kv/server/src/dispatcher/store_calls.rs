//! Takes the calls that an operator's command makes to the database's stores, and queues each for a thread.
//!
//! A long call arrives in pieces. They wait with their connection, and count against the server's limit on memory as a
//! request does. A failure of any piece drops the earlier ones, so that calls which wait for memory hold none.

use std::sync::Arc;

use seriatim_net::{ConnectionId, Grant};
use seriatim_wire::tables::store_calls::{StorePiece, begin_answer};
use seriatim_wire::tables::{Call, Failure, FailureKind, TableOp};
use seriatim_wire::{DecodeError, Frame, Role};

use super::{Client, Dispatcher, Sender};
use crate::failure::{again, invalid};
use crate::job::{Job, Request, Work};
use crate::lanes::Lane;
use crate::rights::RightsCheck;

/// The memory that is counted for a call of which this many bytes have arrived.
fn memory_of_call(bytes: usize) -> usize {
    size_of::<Job<'_>>() + bytes
}

impl Client<'_> {
    /// The memory that is counted for the calls whose last piece has not arrived.
    pub(super) fn memory_of_unfinished_calls(&self) -> usize {
        self.unfinished_calls.values().map(|call| memory_of_call(call.len())).sum()
    }
}

impl<'h> Dispatcher<'h> {
    /// Queues the call that the piece in `frame` completes. Any other piece is kept, and gets its reply in `out`.
    #[cold]
    pub(super) fn take_piece(
        &mut self,
        connection: ConnectionId,
        role: Role,
        grant: Option<&Arc<Grant>>,
        frame: &Frame<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        let piece = StorePiece::decode(frame)?;
        let time = self.counts.time_of(&Call::Tables);
        let mut request = self.new_request(Sender { connection, role, grant }, frame.id, TableOp::Store, time);
        match self.join_piece(&mut request, &piece) {
            Ok(call) if piece.is_last => {
                let work = Work { lane: Lane::StoreCall, ..Work::default() };
                self.count_pending(&request, &work);
                self.push(Box::new(Job { request: Request { body: call, ..request }, work }));
            }
            Ok(call) => {
                self.add_bytes(connection, request.bytes);
                self.client(connection).unfinished_calls.insert(piece.call, call);
                let mut reply = TableOp::Store.reply(out, frame.id);
                begin_answer(reply.body());
                reply.finish();
            }
            Err(failure) => request.fail(failure, out),
        }
        Ok(())
    }

    /// Takes the earlier pieces of a call from their connection, and returns them with `piece` at their end. Sets
    /// `request.bytes` to the memory of them all, which is not counted as used yet.
    fn join_piece(&mut self, request: &mut Request<'h>, piece: &StorePiece<'_>) -> Result<Vec<u8>, Failure> {
        let connection = request.connection;
        if !request.is_admin(RightsCheck::StoreCall) {
            let why = "only an admin may use the stores of a table server: use a token with that role";
            return Err(Failure::new(FailureKind::Forbidden, why));
        }
        let earlier = self.client(connection).unfinished_calls.remove(&piece.call);
        if let Some(earlier) = &earlier {
            self.subtract_bytes(connection, memory_of_call(earlier.len()));
        }
        let mut call = earlier.unwrap_or_default();
        if call.len() as u64 != piece.offset {
            return Err(again("the earlier pieces of the call went over another connection"));
        }
        self.check_pending(request)?;
        request.bytes = memory_of_call(call.len() + piece.bytes.len());
        match self.check_memory(request, 0) {
            Ok(()) => {}
            Err(failure) if failure.kind == FailureKind::Invalid => {
                return Err(invalid(
                    "the call to the store is too large for the table server's memory: give the server more with \
                     `seriatim tables serve --buffer-mb MB`",
                ));
            }
            Err(in_use) => return Err(again(in_use)),
        }
        call.extend_from_slice(piece.bytes);
        Ok(call)
    }
}
