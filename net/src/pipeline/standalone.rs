//! Stubs that replace `leadership.rs` in builds without the feature `cluster`.

use seriatim_engine::{Clock, Failure};
use seriatim_wal::Storage;
use seriatim_wire::{Members, MembersChange, MembersRefusal, reply};

use super::Pipeline;
use crate::request_handler::AnyRequest;
use crate::transport::connection::Connection;
use crate::transport::network::Network;

pub(super) struct Leadership;

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    pub(super) fn step_cluster(&mut self) -> Result<(), Failure> {
        Ok(())
    }

    pub(super) fn note_reads(&mut self) {}

    pub(super) fn answer_confirmed(&mut self) {}

    pub(super) fn request_round(&mut self) {}

    pub(super) fn send_group_and_round(&mut self) {}

    pub(super) fn awaits_members(&self) -> bool {
        false
    }

    pub(super) fn is_serving(&self) -> bool {
        true
    }

    pub(super) fn redirect_to_leader(&mut self, _: &mut Connection, _: u64, _: &AnyRequest<'_>) -> bool {
        false
    }

    pub(super) fn members(&self) -> Members {
        Members::default()
    }

    pub(super) fn obstacle_to_catching_up(&self) -> Option<String> {
        None
    }

    pub(super) fn update_cluster_metrics(&mut self) {}

    pub(super) fn change_members(&mut self, connection: &mut Connection, id: u64, _: &MembersChange<'_>) {
        reply::change_members(&mut connection.output, id, Err(MembersRefusal::NoCluster));
    }

    pub(super) fn leave_cluster(&mut self) -> Result<(), Failure> {
        Ok(())
    }
}
