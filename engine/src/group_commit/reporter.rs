//! The group commit's messages for operators, and their rate limits.

use std::io;
use std::time::Duration;

use seriatim_core::{CommitNumber, LABELS_MAX, Published, Publisher, Sequencer, Snapshot, WritePointer};
use seriatim_wal::{Log, Storage};

use crate::clock::Now;
use crate::monitoring::log_limiter::LogLimiter;

/// How often statistics are logged, if anything has changed: 10 s.
const STATISTICS_EVERY: Duration = Duration::from_secs(10);
/// Minimum interval between warnings about large batches: 10 s.
const LARGE_WARNING_EVERY: Duration = Duration::from_secs(10);

/// The messages that were logged last.
#[derive(Default)]
pub(super) struct Reporter {
    expired: LogLimiter,
    /// The kind of disk space shortage that was logged last, while it lasts.
    logged_shortage: Option<io::ErrorKind>,
    /// No warning about a large batch is logged before this time.
    batches_silent_until: Duration,
    statistics: Statistics,
}

/// The values at the last statistics line.
#[derive(Default)]
struct Statistics {
    logged_at: Option<Duration>,
    csn: CommitNumber,
    next: WritePointer,
    /// The run whose label table was full, by its boot ID.
    full_of_labels: Option<u64>,
    /// A truncation ahead of a store was logged in this period.
    warned_of_truncation: bool,
}

impl Reporter {
    pub fn warn_of_expiry(&mut self, core: &Sequencer, tx: WritePointer, now: Now) {
        let Some(others) = self.expired.happened(now.monotonic) else { return };
        // The transaction stays in the table until its end is published.
        let label = core.view(tx).and_then(|open| core.label(open.label));
        let (tx, label) = (tx.0, label.as_deref().unwrap_or("-"));
        warn!(tx, tx_str = %tx, label, others, "a transaction timed out and is now invalid");
    }

    pub fn warn_of_large_batch(&mut self, tx: WritePointer, bytes: usize, now: Now) {
        if now.monotonic >= self.batches_silent_until {
            self.batches_silent_until = now.monotonic + LARGE_WARNING_EVERY;
            warn!("batch {tx} takes {bytes} bytes, which are in memory until it is applied");
        }
    }

    /// Logs the start of a shortage, a change of its cause, and its end.
    pub fn log_shortage<S: Storage>(&mut self, log: &Log<S>, shortage: Option<&io::Error>) {
        let kind = shortage.map(io::Error::kind);
        match (shortage, std::mem::replace(&mut self.logged_shortage, kind)) {
            (_, logged) if logged == kind => {}
            (Some(error), _) if log.segment_failure().is_some() => {
                error!(alarm = "disk_failing", "cannot create a log segment, refusing new work: {error}")
            }
            (Some(error), _) => {
                error!("no disk space for another log segment, refusing new work: {error}")
            }
            (None, _) => warn!("the log has disk space again"),
        }
    }

    /// Logs a truncation while a store is registered, at most once in each period of statistics. A transaction that every store
    /// has cleaned is forgotten already, so the slowest store has not cleaned the truncated one.
    pub fn warn_of_uncleaned_store(&mut self, published: &Published) {
        if !self.statistics.warned_of_truncation
            && let Some((name, _)) = published.stores().iter().min_by_key(|(_, store)| store.bound)
        {
            warn!(store = name.as_str(), "invalid transactions were truncated before a store had cleaned them");
            self.statistics.warned_of_truncation = true;
        }
    }

    /// Logs a statistics line every ten seconds, if there was any activity.
    pub fn log_statistics<S: Storage>(
        &mut self,
        published: &Published,
        publisher: &Publisher,
        snapshot: &Snapshot,
        log: &Log<S>,
        now: Now,
    ) {
        let since = match self.statistics.logged_at {
            Some(at) if now.monotonic.saturating_sub(at) < STATISTICS_EVERY => return,
            at => at,
        };
        let (core, csn, next) = (publisher.sequencer(), published.csn(), publisher.next_pointer());
        let full_of_labels = core.labels_are_full().then(|| published.boot());
        let logged =
            Statistics { logged_at: Some(now.monotonic), csn, next, full_of_labels, warned_of_truncation: false };
        let before = std::mem::replace(&mut self.statistics, logged);
        if full_of_labels.is_some() && full_of_labels != before.full_of_labels {
            warn!(
                "the limit of {LABELS_MAX} different labels is reached: new labels are dropped until the next start. \
                 Use a label for the purpose of a transaction, not for a unique ID"
            );
        }
        // The first call, at the start, only takes a sample.
        let Some(since) = since.filter(|_| (csn, next) != (before.csn, before.next)) else { return };
        let passed = now.monotonic.saturating_sub(since);
        info!(
            "statistics: {} commits, {:.0}/s; open {}, invalid {}, excluded {}, checked sets {}, outcomes {}; \
             next pointer {next}, read pointer {}, record {}",
            csn,
            (csn.0 - before.csn.0) as f64 / passed.as_secs_f64(),
            core.open_len(),
            published.invalid().len(),
            snapshot.excluded_len(),
            core.pending_len(),
            published.outcomes_len(),
            published.read_pointer(),
            log.durable(),
        );
    }
}
