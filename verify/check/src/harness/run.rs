//! What every run of a check has: a seed, a directory for its files, and an early end after SIGINT or SIGTERM.

use std::error::Error;
use std::fmt::Display;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::Serialize;
use seriatim_console::output::{Outcome, chain, note};
use seriatim_kit::{TIMEOUT, poll};
use signal_hook::consts::{SIGINT, SIGTERM};

use super::args::{CommonArgs, InjectedBug};
use super::report::print_report;
use crate::error::{CheckError, doing};

const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Lines of each server's log that are printed when a check cannot complete.
const LOG_LINES: usize = 30;

/// A run of a check, or a part of it with its own directory.
#[derive(Clone)]
pub struct Run {
    pub directory: PathBuf,
    pub seed: u64,
    pub bug: Option<InjectedBug>,
    interrupted: Arc<AtomicBool>,
}

/// Runs `check` as [`in_directory`] does, and prints its report.
pub fn run_and_print<R: Serialize + Display>(
    name: &str,
    directory: Option<&Path>,
    args: &CommonArgs,
    check: impl FnOnce(&Run) -> Result<R, CheckError>,
    has_failed: fn(&R) -> bool,
) -> Outcome {
    print_report(args.output, in_directory(name, directory, args, check, has_failed), has_failed)
}

/// Runs `check` in the `given` directory, which must be empty, or in a temporary one with `name` in its prefix. That one is
/// kept after an error, or after a failure without an injected bug.
pub fn in_directory<R>(
    name: &str,
    given: Option<&Path>,
    args: &CommonArgs,
    check: impl FnOnce(&Run) -> Result<R, CheckError>,
    has_failed: fn(&R) -> bool,
) -> Result<R, CheckError> {
    let (interrupted, seed, bug) = (Arc::new(AtomicBool::new(false)), args.seed.choose(), args.inject_bug);
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, interrupted.clone()).map_err(doing("catch signals"))?;
    }
    // At once, so that it is known even if the run ends without a report.
    note!("seed {seed}");
    let check = |run: &Run| {
        let result = check(run);
        if result.as_ref().is_err_and(CheckError::may_be_in_server_log) {
            print_log_ends(&run.directory);
        }
        result
    };
    if let Some(given) = given {
        fs::create_dir_all(given).map_err(doing("create the directory"))?;
        if fs::read_dir(given).map_err(doing("read the directory"))?.next().is_some() {
            return Err(CheckError::DirectoryInUse(given.into()));
        }
        // Child processes need an absolute path.
        let directory = given.canonicalize().map_err(doing("find the directory"))?;
        return check(&Run { directory, seed, bug, interrupted });
    }
    let temporary = tempfile::Builder::new().prefix(&format!("seriatim-{name}-")).tempdir();
    let temporary = temporary.map_err(doing("create a temporary directory"))?;
    let result = check(&Run { directory: temporary.path().into(), seed, bug, interrupted });
    let should_keep = match &result {
        Ok(report) => has_failed(report) && bug.is_none(),
        Err(error) => !matches!(error, CheckError::Interrupted),
    };
    if should_keep && fs::read_dir(&temporary).is_ok_and(|mut files| files.next().is_some()) {
        note!("the files of this run are kept in {}", temporary.keep().display());
    }
    result
}

/// Prints the end of each server's log below `directory`, because the files of a run in CI do not outlast that run.
fn print_log_ends(directory: &Path) {
    let path = directory.join("server.log");
    if let Ok(log) = fs::read(&path) {
        let log = String::from_utf8_lossy(&log);
        note!("the end of {}:", path.display());
        for line in log.lines().skip(log.lines().count().saturating_sub(LOG_LINES)) {
            note!("  {line}");
        }
    }
    let Ok(entries) = fs::read_dir(directory) else { return };
    let mut parts: Vec<_> = entries.flatten().map(|entry| entry.path()).filter(|path| path.is_dir()).collect();
    parts.sort();
    for part in parts {
        print_log_ends(&part);
    }
}

impl Run {
    /// The same run in a new subdirectory.
    pub fn part(&self, name: &str) -> Result<Run, CheckError> {
        let directory = self.directory.join(name);
        fs::create_dir(&directory).map_err(doing("create a directory"))?;
        Ok(Run { directory, ..self.clone() })
    }

    /// A generator that starts from the seed.
    pub fn random(&self) -> fastrand::Rng {
        fastrand::Rng::with_seed(self.seed)
    }

    /// Fails after SIGINT or SIGTERM.
    pub fn check_interrupted(&self) -> Result<(), CheckError> {
        if self.interrupted.load(Ordering::Relaxed) { Err(CheckError::Interrupted) } else { Ok(()) }
    }

    /// Polls `condition` every `pause` at most, and returns whether it held in time. Fails early if interrupted.
    pub fn holds_within(
        &self,
        timeout: Duration,
        pause: Duration,
        mut condition: impl FnMut() -> Result<bool, CheckError>,
    ) -> Result<bool, CheckError> {
        let probe =
            || Some(self.check_interrupted().and_then(|()| condition())).filter(|holds| !matches!(holds, Ok(false)));
        poll(timeout, pause, probe).unwrap_or(Ok(false))
    }

    /// Polls until `condition` holds. On timeout, fails with the message `on_timeout`.
    pub fn wait_until(&self, on_timeout: &'static str, condition: impl Fn() -> bool) -> Result<(), CheckError> {
        let holds = self.holds_within(TIMEOUT, POLL_INTERVAL, || Ok(condition()))?;
        if holds { Ok(()) } else { Err(CheckError::Inconclusive(on_timeout)) }
    }

    /// Repeats `probe` until it succeeds. On timeout, fails with the message `on_timeout` and the probe's last error.
    pub fn wait_until_ok<T, E: Error>(
        &self,
        on_timeout: &'static str,
        probe: impl Fn() -> Result<T, E>,
    ) -> Result<(), CheckError> {
        let mut last_error = None;
        self.holds_within(TIMEOUT, POLL_INTERVAL, || {
            last_error = probe().err();
            Ok(last_error.is_none())
        })?;
        last_error.map_or(Ok(()), |error| Err(CheckError::ProbeFailed { what: on_timeout, last: chain(&error) }))
    }

    /// Sleeps for `time`; fails early if interrupted.
    pub fn wait(&self, time: Duration) -> Result<(), CheckError> {
        self.holds_within(time, Duration::from_millis(10), || Ok(false)).map(drop)
    }
}
