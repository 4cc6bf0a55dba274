//! The *spares* that commits ask for: transactions that begin in the batch of a commit, for the client's next commit.
//!
//! A spare passes the begins that wait for the backlog to shrink (`overload.rs`). So an overloaded server declines spares, and their
//! callers then take turns with all others.

use std::iter;

use seriatim_wire::tables::{Begin, spare};

use super::{Dispatcher, has_long_timeout};
use crate::job::{ClientRun, Request, Spare, Work};
use crate::monitoring::transactions::Origin;

impl<'h> Dispatcher<'h> {
    /// Has the batch of a commit begin a spare, unless the server declines.
    pub(super) fn admit_spare(&self, request: &Request<'_>, begin: &Begin<'_>, work: &mut Work<'h>) {
        if work.held.is_some() && !has_long_timeout(begin) && !self.is_overloaded() && self.check_open(request).is_ok()
        {
            work.spare = Spare::Wanted(self.start_of(request, begin));
        }
    }

    /// Gives a spare that has begun to the connection of its commit, and adds the spare to the reply.
    #[inline]
    pub(super) fn hand_out_spare(&mut self, request: &Request<'_>, work: &mut Work<'h>) {
        let Spare::Begun(held, label) = std::mem::take(&mut work.spare) else { return };
        let Some(client) = self.clients.get(&request.connection) else { return self.abort_later(held) };
        spare::add_to_reply(&mut work.reply, held.tx());
        let run = ClientRun::without_retries(self.host.run(client.session, iter::empty()), None);
        self.keep_open(request.connection, held, Some(Box::new(run)), Origin::new(request.arrived, label));
    }
}
