//! Reports the result of each round to the log and to the [`Announcer`](crate::Announcer).

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::Rival;

/// The pause between two log messages about a lasting condition.
const REMINDER: Duration = Duration::from_secs(60);

/// The state of ZooKeeper's nodes after a round.
#[derive(Clone, Default)]
pub(crate) struct Findings {
    pub is_announced: bool,
    pub rival: Option<Rival>,
    /// The host of a server that waits in the election, and the path of the guard.
    pub waiting: Option<(String, String)>,
    /// The path of a node that clients cannot parse.
    pub malformed: Option<String>,
}

/// The latest findings. The worker writes them, and the announcer reads them.
#[derive(Clone, Default)]
pub(crate) struct Latest(Arc<Mutex<Findings>>);

impl Latest {
    pub fn with<T>(&self, access: impl FnOnce(&mut Findings) -> T) -> T {
        access(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[derive(Default)]
pub(crate) struct Reporter {
    quorum: String,
    latest: Latest,
    failure: LogLimiter,
    rival: LogLimiter,
    waiting: LogLimiter,
    malformed: LogLimiter,
    /// Whether a failure has been logged, and its end has not.
    owes_recovery: bool,
}

impl Reporter {
    pub fn new(quorum: String, latest: Latest) -> Reporter {
        Reporter { quorum, latest, ..Reporter::default() }
    }

    pub fn succeeded(&mut self, findings: Findings) {
        let (quorum, now) = (&self.quorum, Instant::now());
        let before = self.latest.with(|latest| std::mem::replace(latest, findings.clone()));
        if std::mem::take(&mut self.owes_recovery) {
            tracing::info!(%quorum, "ZooKeeper answers again");
        }
        match (before.is_announced, findings.is_announced) {
            (false, true) => tracing::info!(%quorum, "this server is announced to Tephra clients"),
            (true, false) => tracing::info!(%quorum, "this server is no longer announced to Tephra clients"),
            _ => {}
        }
        if let Some(rival) = findings.rival.map(|rival| rival.to_string())
            && self.rival.allows(&rival, now)
        {
            tracing::error!("this server is not announced, since two sequencers would destroy the data: {rival}");
        }
        if let Some((host, guard)) = findings.waiting
            && self.waiting.allows(&host, now)
        {
            tracing::warn!(
                %host,
                %guard,
                "another transaction server waits to become the leader: stop it. Until then a persistent node, the \
                 guard, keeps it waiting, even while this server is down. To hand over to it, stop this sequencer and \
                 delete the guard"
            );
        }
        if let Some(node) = findings.malformed
            && self.malformed.allows(&node, now)
        {
            tracing::warn!(%node, "a ZooKeeper node holds no address, and may hide this server from clients: delete it");
        }
    }

    /// Reports a round that did not finish. A known rival stays known.
    pub fn failed(&mut self, error: &str) {
        self.latest.with(|latest| latest.is_announced = false);
        if self.failure.allows(error, Instant::now()) {
            self.owes_recovery = true;
            tracing::warn!(
                quorum = %self.quorum,
                %error,
                "cannot update ZooKeeper, so new Tephra clients may not find this server: check that ZooKeeper runs, is \
                 reachable and lets anyone write /discoverable and /tx.service. This server keeps serving and retrying"
            );
        }
    }
}

/// Allows one log message for each [`REMINDER`], and one whenever the subject changes.
#[derive(Default)]
struct LogLimiter(Option<(String, Instant)>);

impl LogLimiter {
    fn allows(&mut self, subject: &str, now: Instant) -> bool {
        let is_due = self.0.as_ref().is_none_or(|(last, logged)| last != subject || now >= *logged + REMINDER);
        if is_due {
            self.0 = Some((subject.to_owned(), now));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_repeats_after_a_minute_or_a_change() {
        let (mut limiter, start) = (LogLimiter::default(), Instant::now());
        let allowed = [("a", 0), ("a", 59), ("a", 60), ("a", 61), ("b", 62)]
            .map(|(subject, seconds)| limiter.allows(subject, start + Duration::from_secs(seconds)));
        assert_eq!(allowed, [true, false, true, false, true]);
    }
}
