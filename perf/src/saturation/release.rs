//! The programs of one checkout, which `perf/clients/build-release` builds.

use std::path::{Path, PathBuf};
use std::process::Command;

use seriatim_load::error::Error;

use super::Options;
use crate::peers::child::{self, failed};

const BUILD: &str = "perf/clients/build-release";

/// The directory with the programs `seriatim`, `tasks` and `goroutines`.
pub(super) struct Release(PathBuf);

impl Release {
    pub fn of(checkout: &Path, options: &Options) -> Result<Release, Error> {
        let script = options.source.join(BUILD);
        if !script.exists() {
            return Err(failed(BUILD, "it is missing; name a checkout of the source with --source"));
        }
        if options.builds {
            child::run(BUILD, Command::new(script).arg(checkout))?;
        }
        let programs = checkout.join("target/programs");
        let missing = |error| failed(BUILD, format!("{}: {error}; leave out --no-build", programs.display()));
        programs.canonicalize().map(Release).map_err(missing)
    }

    /// A command for one of its programs.
    pub fn command(&self, program: &str) -> Command {
        child::command(self.0.join(program))
    }
}
