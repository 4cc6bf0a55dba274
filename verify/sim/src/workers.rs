//! Several deciding threads: the seed chooses how many workers a server has, and when each takes a turn.
//!
//! Turns are atomic here. The loom models of `core` cover the interleavings within them.

use seriatim_net::{Clock, Pipeline};
use seriatim_wal::Storage;

use crate::hot_keys::HotKeyBug;
use crate::injected_bugs::SimHooks;
use crate::network::SimNetwork;
use crate::probes::Probes;
use crate::run_options::RunOptions;

/// The scheduler of a node's workers.
pub(crate) struct Workers {
    pub count: usize,
    rng: fastrand::Rng,
}

impl Workers {
    /// Half of the runs have none. Nor have those with an injected bug, which workers would bypass.
    pub fn draw(seed: u64, options: &RunOptions) -> Workers {
        let mut rng = fastrand::Rng::with_seed(!seed);
        let count =
            if options.plant.is_none() && !HotKeyBug::any_is_injected() && rng.bool() { rng.usize(1..=3) } else { 0 };
        Workers { count, rng }
    }

    /// Runs some turns of workers, in any order. Returns true if a thread of the server still has something to do.
    pub fn run<C: Clock, S: Storage>(
        &mut self,
        pipeline: &mut Pipeline<SimNetwork, C, S, SimHooks>,
        probes: &mut Probes,
    ) -> bool {
        if pipeline.lent() == 0 {
            return false;
        }
        let mut order: Vec<_> = (0..self.count).collect();
        self.rng.shuffle(&mut order);
        let (mut is_due, before) = (false, pipeline.worker_requests().get());
        for index in order {
            is_due |= self.rng.u8(..4) == 0 || pipeline.turn_worker(index);
        }
        probes.worker_requests += pipeline.worker_requests().get() - before;
        is_due
    }
}
