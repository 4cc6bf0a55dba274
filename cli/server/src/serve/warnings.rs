//! Warnings about settings that do not do what they seem to. None is an error: one settings file may serve several modes.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};

/// Settings that only a server with a data directory uses.
pub const DISK_ONLY: [&str; 4] = ["data", "accept-clock", "feed-history-secs", "feed-history-mb"];
/// Settings that only a cluster member uses.
pub const MEMBER_ONLY: [&str; 8] =
    ["peers", "advertise", "rack", "two-racks", "leader-lease", "strict-begins", "cluster-secret", "cluster-ca"];

/// The names of the settings that a flag, the environment or the file has set.
pub struct Given(Vec<String>);

impl Given {
    /// Whether `setting` is set, even to its default.
    pub fn has(&self, setting: &str) -> bool {
        self.0.iter().any(|given| given == setting)
    }

    /// Warns about each of `settings` that is set.
    pub fn warn_ignored(&self, settings: &[impl AsRef<str>], why: &str) {
        let is_listed = |given: &str| settings.iter().any(|setting| setting.as_ref() == given);
        for setting in self.0.iter().filter(|given| is_listed(given)) {
            tracing::warn!("--{setting} is ignored: {why}");
        }
    }
}

impl FromArgMatches for Given {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Given, clap::Error> {
        let given = matches.ids().filter(|id| matches.value_source(id.as_str()) == Some(ValueSource::CommandLine));
        Ok(Given(given.map(|id| id.as_str().replace('_', "-")).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Given::from_arg_matches(matches).map(|given| *self = given)
    }
}

impl Args for Given {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

/// Warns about a data directory that is open to other users, or lies in a directory named `~`.
pub fn check_directory(directory: &Path) {
    let name = directory.display();
    if directory.metadata().is_ok_and(|found| found.mode() & 0o077 != 0) {
        tracing::warn!("other users have access to the data directory {name}: restrict it with chmod 700");
    }
    if directory.starts_with("~") {
        tracing::warn!("~ is not expanded, because ./{name} exists: the server uses that directory");
    }
}
