//! The flags that say when a table server warns of a slow transaction or of an old backup.

use std::time::Duration;

use clap::Args;
use seriatim_tables::Thresholds;

#[derive(Args)]
pub struct MonitoringArgs {
    /// Log a line for each transaction that has been open for this many milliseconds; 0 turns that off
    #[arg(long, value_name = "MS", default_value_t = 5000)]
    slow_transaction_ms: u32,
    /// Raise an alarm when the last backup is this many seconds old; 0 turns that off. Unless this is set, the limit is
    /// 26 h, and a database that has never had a backup raises no alarm
    #[arg(long, value_name = "S")]
    backup_alarm_secs: Option<u32>,
}

impl MonitoringArgs {
    pub fn thresholds(&self) -> Thresholds {
        let unless_zero = |time: Duration| Some(time).filter(|time| !time.is_zero());
        let mut thresholds = Thresholds::default();
        thresholds.slow_transaction = unless_zero(Duration::from_millis(self.slow_transaction_ms.into()));
        if let Some(secs) = self.backup_alarm_secs {
            thresholds.backup_age = unless_zero(Duration::from_secs(secs.into()));
            thresholds.expects_backup = true;
        }
        thresholds
    }
}
