//! Settings that do not do what they seem to. One that would have no effect is refused, because its operator relies on it.

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};

/// Settings that only a server with a data directory uses.
const DISK_ONLY: [&str; 4] = ["data", "accept-clock", "feed-history-secs", "feed-history-mb"];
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

    /// Fails if one of `settings` is set. `why` ends with the way out.
    ///
    /// # Errors
    /// With all of them that are set.
    pub fn refuse_ignored(&self, settings: &[impl AsRef<str>], why: &str) -> Result<(), Ignored> {
        let set = settings.iter().map(AsRef::as_ref).filter(|setting| self.has(setting));
        let flags = Vec::from_iter(set.map(|setting| format!("--{setting}")));
        if flags.is_empty() { Ok(()) } else { Err(Ignored { flags, why: why.to_owned() }) }
    }

    /// Fails if a setting is set that only a server with a data directory uses.
    ///
    /// # Errors
    /// As [`Given::refuse_ignored`].
    pub fn refuse_of_disk(&self) -> Result<(), Ignored> {
        self.refuse_ignored(
            &DISK_ONLY,
            "with --dev or --storage memory nothing is written to disk; leave out one of the two",
        )
    }

    /// Fails if a setting of a cluster's member is set, other than those that this standalone server `uses` too.
    ///
    /// # Errors
    /// As [`Given::refuse_ignored`].
    pub fn refuse_of_member(&self, uses: &[&str]) -> Result<(), Ignored> {
        let unused = Vec::from_iter(MEMBER_ONLY.into_iter().filter(|setting| !uses.contains(setting)));
        self.refuse_ignored(
            &unused,
            "this server is in no cluster; leave that out, or add --join or, for a new cluster, --cluster-init",
        )
    }
}

/// Settings that are given, and would have no effect.
#[derive(Debug)]
pub struct Ignored {
    /// The settings, as flags.
    pub flags: Vec<String>,
    why: String,
}

impl fmt::Display for Ignored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} would be ignored: {}", self.flags.join(", "), self.why)
    }
}

impl std::error::Error for Ignored {}

/// False only if there is certainly no log in `directory`, so that it cannot be a member's.
pub fn may_have_log(directory: &Path) -> bool {
    directory.join("identity").try_exists().unwrap_or(true)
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
