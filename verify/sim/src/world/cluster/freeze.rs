//! A leader that is paused together with its clocks, like a virtual machine.
//!
//! The pause begins when the leader has just sent a round, and outlasts an election. Readers stay with that leader, and writers
//! go to its successor. The members' messages arrive later than the readers' requests, as when they are sent again after the
//! pause. So the leader wakes with no sign that time has passed, and with an old round that is about to be confirmed.

use std::ops::Range;

use crate::probes::Probe;
use crate::world::{Phase, World};

/// Length of the pause.
const PAUSE_US: (u64, u64) = (1_200_000, 2_500_000);
/// For how long after the pause the members' messages are still late.
const LAG_US: (u64, u64) = (1_000, 50_000);

/// The freeze that is planned, and the last one.
#[derive(Default)]
pub(super) struct Freeze {
    planned: Option<usize>,
    /// The node, and the time in which messages to it are delayed by the length of that time.
    last: Option<(usize, Range<u64>)>,
}

impl Freeze {
    /// The additional delay of a message that is sent to a node at this time.
    pub fn delay_us(&self, node: usize, at_us: u64) -> u64 {
        let late = self.last.as_ref().filter(|(frozen, late)| *frozen == node && late.contains(&at_us));
        late.map_or(0, |(_, late)| late.end - late.start)
    }
}

impl World {
    /// Has a node freeze after the next round that it sends. A lease assumes that this never happens.
    pub fn plan_freeze(&mut self, node: usize) {
        let has_lease = self.knobs.options.cluster.as_ref().is_some_and(|cluster| cluster.leader_lease);
        self.cluster.freeze.planned = (!has_lease).then_some(node);
    }

    /// Freezes a node that has sent a round at `from_us`, if that is planned.
    pub(super) fn freeze_if_planned(&mut self, node: usize, from_us: u64) {
        if self.cluster.freeze.planned.take_if(|planned| *planned == node).is_none() || self.phase != Phase::Safety {
            return;
        }
        let to_us = from_us + self.rng.u64(PAUSE_US.0..PAUSE_US.1);
        self.note("frozen", &[("node", node as u64), ("until", to_us)]);
        self.probes.hit(Probe::LeaderFrozen);
        self.cluster.freeze.last = Some((node, from_us..to_us + self.rng.u64(LAG_US.0..LAG_US.1)));
        self.nodes[node].clock.stop_during(from_us..to_us);
        self.leave_leader_with_readers(node, to_us);
        self.pause_server(node, None, to_us);
        self.disturbances.extend_to(to_us);
    }
}
