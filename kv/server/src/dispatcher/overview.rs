//! Takes an admin's request for the server's overview, which `seriatim top` sends.
//!
//! The admin port has the same reports, but is not encrypted. This request lets a remote admin read them over TLS.

use std::sync::Arc;

use seriatim_net::{ConnectionId, Grant};
use seriatim_wire::tables::{Call, Failure, FailureKind, TableOp};
use seriatim_wire::{DecodeError, Frame, Role};

use super::{Dispatcher, Sender};
use crate::job::{Job, Work};
use crate::lanes::Lane;
use crate::rights::RightsCheck;

impl Dispatcher<'_> {
    /// Takes a request whose operation is none of an application's.
    #[cold]
    pub(super) fn take_operators_request(
        &mut self,
        connection: ConnectionId,
        role: Role,
        grant: Option<&Arc<Grant>>,
        frame: &Frame<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        match TableOp::from_u8(frame.op) {
            Some(TableOp::Store) => self.take_piece(connection, role, grant, frame, out),
            Some(TableOp::Overview) => {
                self.queue_overview(connection, role, frame.id, out);
                Ok(())
            }
            _ => Err(DecodeError::UnknownOp(frame.op)),
        }
    }

    /// Queues the request for a thread, or else writes its failure to `out`.
    fn queue_overview(&mut self, connection: ConnectionId, role: Role, id: u64, out: &mut Vec<u8>) {
        // Only an admin gets any further, and an admin's rights are not limited.
        let sender = Sender { connection, role, grant: None };
        let time = self.counts.time_of(&Call::Tables);
        // The request counts no memory, because an operator must be able to look at a server whose memory is used up.
        let request = self.new_request(sender, id, TableOp::Overview, time);
        if !request.is_admin(RightsCheck::Overview) {
            let why = "only an admin may see the overview of a table server: use a token with that role";
            return request.fail(Failure::new(FailureKind::Forbidden, why), out);
        }
        if let Err(failure) = self.check_pending(&request) {
            return request.fail(failure, out);
        }
        let work = Work { lane: Lane::Other, ..Work::default() };
        self.count_pending(&request, &work);
        self.push(Box::new(Job { request, work }));
    }
}
