//! Checks of the counter with adds. They go by commit numbers, whereas the store goes by pointers.

use seriatim_core::Snapshot;

use crate::invariants;
use crate::job::Job;
use crate::knobs::JobKind;
use crate::probes::ExtraProbe;
use crate::store::{ADDS, PLAIN};
use crate::violation::{CheckResult, ensure};
use crate::world::World;

impl World {
    /// A read must return the newest plain write in its snapshot plus the adds that committed after it.
    pub fn check_sum(&self, snapshot: &Snapshot, found: i64) -> CheckResult {
        let csn = snapshot.csn.0;
        let expected = self.reference.sum(PLAIN, csn);
        ensure(found == expected, invariants::COUNTER, || {
            format!("the counter at commit {csn} reads {found} instead of {expected}")
        })
    }

    /// Of the changes between a job's snapshot and its commit, only a blind add may have missed any, and only adds.
    pub fn check_counter_commit(&mut self, client: usize, worker: usize, csn: u64) -> CheckResult {
        let Some(Job { kind: kind @ (JobKind::Add | JobKind::Set), snapshot: Some(snapshot), reading, .. }) =
            &self.clients[client].workers[worker].job
        else {
            return Ok(());
        };
        let begun = snapshot.csn.0;
        let missed =
            |key: usize| self.reference.history[key].iter().rfind(|write| begun < write.csn && write.csn < csn);
        let is_blind = *kind == JobKind::Add && reading.keys.is_empty();
        self.probes.hit_extra(ExtraProbe::AddsPassed, is_blind && missed(ADDS).is_some());
        let rival = missed(PLAIN).or(missed(ADDS).filter(|_| !is_blind));
        ensure(rival.is_none(), invariants::COUNTER, || {
            format!("commit {csn} ({kind:?}) began on {begun} and changed the counter over {rival:?}")
        })
    }
}
