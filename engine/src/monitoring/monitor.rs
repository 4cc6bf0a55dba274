//! The periodic sample of a sequencer, which updates its metrics and alarms and logs its warnings.
//!
//! The thread that owns the group commit takes the sample: the event loop of a server, or the maintenance thread of an
//! embedded sequencer. A new metric or alarm belongs here, so that both kinds of sequencer get it.

use std::sync::Arc;

use seriatim_wal::Storage;

use crate::clock::Now;
use crate::group_commit::GroupCommit;
use crate::monitoring::alarms;
use crate::monitoring::cleaning::{CleaningAlarms, CleaningMonitor, SharedCleaning};
use crate::monitoring::counts::Counts;
use crate::monitoring::feeds::{FeedMonitor, SharedFeedReport};
use crate::monitoring::hot_spot::HotSpot;
use crate::queues::QueueCounts;

/// Everything that a sequencer reports about itself. Any thread may read it, without waiting for the sequencer.
#[derive(Clone)]
pub struct SequencerReports {
    /// The metrics and the active alarms.
    pub counts: Arc<Counts>,
    /// The metrics of the queues for hot keys.
    pub queues: Arc<QueueCounts>,
    /// The latest sample of cleaning.
    pub cleaning: SharedCleaning,
    /// The latest sample of the feeds.
    pub feeds: SharedFeedReport,
}

/// What one sample needs to know of the earlier samples.
#[derive(Default)]
pub struct Monitor {
    cleaning: CleaningMonitor,
    feeds: FeedMonitor,
    hot_spot: HotSpot,
}

impl Monitor {
    /// Sets the thresholds of the alarms about cleaning.
    pub fn set_cleaning_alarms(&mut self, thresholds: CleaningAlarms) {
        self.cleaning.thresholds = thresholds;
    }

    /// The results of this monitor's samples, together with the sequencer's counters.
    pub fn reports(&self, counts: Arc<Counts>, queues: Arc<QueueCounts>) -> SequencerReports {
        SequencerReports { counts, queues, cleaning: self.cleaning.report.clone(), feeds: self.feeds.report.clone() }
    }

    /// Updates the gauges and the alarms. The parts that cost more than a few loads run at most once a second.
    pub fn sample<S: Storage>(
        &mut self,
        group_commit: &mut GroupCommit<S>,
        waiting_follows: usize,
        counts: &Counts,
        now: Now,
    ) {
        group_commit.count(counts, now);
        self.cleaning.update(group_commit, counts, now);
        self.feeds.update(group_commit, waiting_follows, counts, now);
        alarms::update(counts, now);
        let core = group_commit.core();
        self.hot_spot.sample(counts, now, || core.hot_ids(now.wall_ms).into_iter().next());
    }
}
