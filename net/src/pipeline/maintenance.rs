//! Maintenance: the pointer window, deadlines, expired sessions, metrics and slow connections.

use std::time::Duration;

use seriatim_engine::Clock;
use seriatim_wal::Storage;

use super::{Pipeline, TURN_MAX};
use crate::transport::network::Network;

/// Interval at which all connections are checked, including idle ones.
const CHECK_ALL_EVERY: Duration = Duration::from_millis(500);

/// When the periodic work last ran.
pub(crate) struct Schedule {
    maintained_at: Duration,
    checked_all_at: Duration,
}

impl Schedule {
    pub fn new(now: Duration) -> Schedule {
        Schedule { maintained_at: now, checked_all_at: now }
    }

    pub fn is_due(&self, now: Duration) -> bool {
        now - self.maintained_at >= TURN_MAX
    }

    /// Notes a run. Returns true if it must check all connections too.
    pub fn start(&mut self, now: Duration) -> bool {
        self.maintained_at = now;
        let checks_all = now - self.checked_all_at >= CHECK_ALL_EVERY;
        if checks_all {
            self.checked_all_at = now;
        }
        checks_all
    }
}

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    pub(super) fn maintain(&mut self) {
        let now = self.clock.now();
        self.handler.group_commit.maintain(now);
        let is_due = self.maintenance.is_due(now.monotonic);
        if is_due {
            self.sessions.start_search(now.sequencer);
        }
        let ended =
            self.sessions.search(|after, gone| self.handler.end_orphans(after, |session| gone.contains(&session)));
        ended.into_iter().for_each(|session| self.handler.group_commit.set_transient(session, false));
        if !is_due {
            return;
        }
        self.close_unauthorized();
        self.syncs.check_stall(&self.handler.group_commit, &self.handler.counts, now.monotonic);
        // Before the run is counted, which is what a probe waits for.
        self.reports.catch_up.set(self.obstacle_to_catching_up());
        self.handler.maintain(now);
        if let Some(gateway) = &mut self.tephra {
            self.connections.schedule(gateway.deferred.drain(..));
            gateway.maintain(self.handler.group_commit.core(), &self.handler.counts, now);
        }
        self.handler.counts.connections.set(self.connections_len() as u64);
        self.update_cluster_metrics();
        if self.maintenance.start(now.monotonic) {
            self.buffers.check_connections(&mut self.connections, &mut self.admission.rejections, now.monotonic);
            for connection in self.connections.values_mut() {
                connection.last_snapshot.release_if_outdated(self.handler.group_commit.snapshot());
            }
        }
    }
}
