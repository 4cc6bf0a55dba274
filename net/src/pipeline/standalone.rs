//! A pipeline without others to agree with: what `leadership.rs` does in a cluster, and need not be done here.

use seriatim_wal::Storage;
use seriatim_wire::{Frame, Members, MembersChange, MembersRefusal, Request, reply};

use super::Pipeline;
use crate::clock::Clock;
use crate::failure::Failure;
use crate::transport::connection::Connection;
use crate::transport::network::{ConnectionId, Network};

/// Nobody.
pub(super) struct Agreement;

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    pub(super) fn agree(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    pub(super) fn tell_members(&mut self) {}

    pub(super) fn is_in_doubt(&mut self, _: &mut Connection, _: &Frame<'_>) -> bool {
        false
    }

    pub(super) fn wait_in_doubt(&mut self, _: ConnectionId) {}

    pub(super) fn is_for_leader(&mut self, _: &mut Connection, _: u64, _: &Request<'_>) -> bool {
        false
    }

    pub(super) fn members(&mut self) -> Members {
        Members::default()
    }

    pub(super) fn count_members(&mut self) {}

    pub(super) fn change_members(&mut self, connection: &mut Connection, id: u64, _: &MembersChange<'_>) {
        reply::change_members(&mut connection.output, id, Err(MembersRefusal::NoCluster));
    }

    pub(super) fn leave_cluster(&mut self) -> Result<(), Failure> {
        Ok(())
    }
}
