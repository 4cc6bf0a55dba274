//! How a backup is kept.

use std::time::Duration;

use crate::location::Location;
use crate::retention::Age;

/// The default of `--backup-lag` and of `--lag`.
pub const LAG_DEFAULT: &str = "2s";

#[derive(Clone)]
pub struct Settings {
    pub location: Location,
    /// `None` prunes nothing.
    pub keep: Option<Age>,
    /// The time within which a commit is to be in a backup that is kept up to date.
    pub lag_max: Duration,
    /// The time after which a copy fails.
    pub copy_time_max: Option<Duration>,
    /// Whether to take a copy although none is due.
    pub wants_copy: bool,
    /// Whether the database replaces the copy of itself that has written the backup so far.
    pub takes_over: bool,
}

impl Settings {
    /// Settings that prune nothing.
    pub fn of(location: &Location) -> Settings {
        Settings {
            location: location.clone(),
            keep: None,
            lag_max: LAG_DEFAULT.parse::<Age>().expect("the default is an age").duration(),
            copy_time_max: None,
            wants_copy: false,
            takes_over: false,
        }
    }

    /// The time from one round to the next while there are commits. The other half of the lag is for the round itself.
    pub fn round_every(&self) -> Duration {
        self.lag_max / 2
    }
}
