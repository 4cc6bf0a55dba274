//! The flags that say when a table server warns of a slow transaction or of an old backup, and what its metrics show.

use std::time::Duration;

use clap::Args;
use seriatim_tables::Thresholds;

/// A server that keeps a backup up to date is never more than seconds behind, once its first copy is complete.
const CONTINUOUS_BACKUP_AGE_MAX: Duration = Duration::from_secs(3600);

#[derive(Args)]
pub struct MonitoringArgs {
    /// Log a line for each transaction that has been open for this many milliseconds; 0 turns that off
    #[arg(long, value_name = "MS", default_value_t = 5000)]
    slow_transaction_ms: u32,
    /// Raise an alarm when the last backup is this many seconds old; 0 turns that off. Default: 1 h with --backup-to.
    /// Otherwise 26 h, and no alarm for a database that has never had a backup
    #[arg(long, value_name = "S")]
    backup_alarm_secs: Option<u32>,
    /// Name the job queues in /metrics for every reader, such as a Prometheus on another machine. Otherwise only admins
    /// get the names, and others get the figures of all queues together
    #[arg(long)]
    pub public_queue_names: bool,
}

impl MonitoringArgs {
    /// `takes_backups` says whether the server itself keeps a backup up to date.
    pub fn thresholds(&self, takes_backups: bool) -> Thresholds {
        let unless_zero = |time: Duration| Some(time).filter(|time| !time.is_zero());
        let mut thresholds = Thresholds::default();
        thresholds.slow_transaction = unless_zero(Duration::from_millis(self.slow_transaction_ms.into()));
        let given_age = self.backup_alarm_secs.map(|secs| Duration::from_secs(secs.into()));
        if let Some(age) = given_age.or(takes_backups.then_some(CONTINUOUS_BACKUP_AGE_MAX)) {
            thresholds.backup_age = unless_zero(age);
            thresholds.expects_backup = true;
        }
        thresholds
    }
}
