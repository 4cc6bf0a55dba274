//! Checks that no wrong clock makes the time in the log jump ahead, which would expire values and drop consumers early.
//!
//! The check is a ceiling that rises with true time, as fast as the fastest monotonic clock. Wall clocks raise it only when a
//! server has to learn from them how long it was down, and in a cluster only as far as a majority of them has come.

use seriatim_net::STEP_MS_MAX;
use seriatim_quorum::raft::Standing;

use crate::clock::EPOCH_MS;
use crate::invariants;
use crate::knobs::CLOCK_RATES;
use crate::violation::{CheckResult, ensure};
use crate::world::World;
use crate::world::node::Node;

/// Milliseconds by which slewing may speed up one second, with a margin.
const SLEW_RATE: u64 = 12;

/// The ceiling of logged time.
#[derive(Default)]
pub(crate) struct TimeCeiling {
    /// The ceiling at virtual time 0, in ms since the Unix epoch.
    base_ms: i64,
    /// The last term whose election was allowed for.
    term: u64,
}

impl TimeCeiling {
    /// Allows for a difference between two clocks that is small enough to be followed at once.
    pub fn allow_small_step(&mut self) {
        self.base_ms += STEP_MS_MAX as i64;
    }
}

impl World {
    /// How far the ceiling has risen by this virtual time.
    fn ceiling_rise_ms(&self, at_us: u64) -> i64 {
        let rate = if self.knobs.is_cluster() { CLOCK_RATES.1 } else { 1_000 };
        (at_us * (rate + SLEW_RATE) / 1_000_000) as i64
    }

    /// Raises the ceiling to a wall clock that is this far ahead of true time.
    fn believe_clock(&mut self, offset_ms: i64) {
        let clock_ms = EPOCH_MS + (self.now() / 1_000) as i64 + offset_ms;
        let base_ms = clock_ms + STEP_MS_MAX as i64 - self.ceiling_rise_ms(self.now());
        self.time_ceiling.base_ms = self.time_ceiling.base_ms.max(base_ms);
    }

    /// Notes whether a member has the time of a leader. `has_mark`: it has published the mark of its current term.
    pub fn watch_time_of(&mut self, index: usize, has_mark: bool) {
        let Some((raft, ..)) = self.nodes[index].inspect() else { return };
        let (standing, term) = (raft.standing(), raft.term().0);
        let offset_of = |id| self.nodes.iter().find(|node| node.id == id).map(|node| node.greatest_offset_ms);
        let is_elected = !matches!(standing, Standing::Follows(_));
        if is_elected && !self.nodes[index].has_logged_time {
            // A voter whose directory is lost may have been on any machine.
            let of_any = self.nodes.iter().map(|node| node.greatest_offset_ms).max().unwrap_or(0);
            let mut offsets: Vec<i64> = raft.members().voters().map(|id| offset_of(id).unwrap_or(of_any)).collect();
            offsets.sort_unstable_by(|a, b| b.cmp(a));
            self.believe_clock(offsets.get(offsets.len() / 2).copied().unwrap_or(of_any));
        }
        if is_elected && term > self.time_ceiling.term {
            self.time_ceiling.term = term;
            self.time_ceiling.allow_small_step();
        }
        self.nodes[index].has_logged_time |= has_mark && standing != Standing::Follows(None);
    }

    /// The time of a durable group must be below the ceiling.
    pub fn check_logged_time(&mut self, logged_ms: u64) -> CheckResult {
        if !self.knobs.is_cluster() && self.nodes[0].server.is_none() {
            // A start or a restore wrote the group.
            self.believe_clock(self.clock.stepped_ms());
        }
        let now_us = self.nodes.iter().map(Node::time_us).fold(self.now(), u64::max);
        let early_ms = logged_ms as i64 - self.time_ceiling.base_ms - self.ceiling_rise_ms(now_us);
        ensure(early_ms <= 0, invariants::STEADY_TIME, || {
            format!("logged time has jumped ahead by {early_ms} ms or more")
        })
    }
}
