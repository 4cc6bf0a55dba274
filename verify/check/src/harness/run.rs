//! What every run of a check has: a seed, a directory for its files, and an early end after SIGINT or SIGTERM.

use std::fmt::Display;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::Serialize;
use seriatim_console::output::{Outcome, note};
use seriatim_kit::{TIMEOUT, poll};
use signal_hook::consts::{SIGINT, SIGTERM};

use super::args::{CommonArgs, InjectedBug};
use super::report::print_report;
use crate::error::{CheckError, doing};

const POLL_INTERVAL: Duration = Duration::from_millis(1);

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

    /// Sleeps for `time`; fails early if interrupted.
    pub fn wait(&self, time: Duration) -> Result<(), CheckError> {
        self.holds_within(time, Duration::from_millis(10), || Ok(false)).map(drop)
    }
}
