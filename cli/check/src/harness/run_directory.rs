//! The directory for the files of a run.

use std::fs;
use std::path::{Path, PathBuf};

use crate::error::{CheckError, doing};
use seriatim_console::output::note;

pub enum RunDirectory {
    /// Named by the user, and always kept.
    Given(PathBuf),
    /// Removed in the end, unless it is kept.
    Temporary(tempfile::TempDir),
}

impl RunDirectory {
    /// Uses `given`, which must be empty, or creates a temporary directory with `name` in its prefix.
    pub fn prepare(given: Option<&Path>, name: &str) -> Result<RunDirectory, CheckError> {
        let Some(given) = given else {
            let temporary = tempfile::Builder::new().prefix(&format!("seriatim-{name}-")).tempdir();
            return temporary.map(RunDirectory::Temporary).map_err(doing("create a temporary directory"));
        };
        fs::create_dir_all(given).map_err(doing("create the directory"))?;
        if fs::read_dir(given).map_err(doing("read the directory"))?.next().is_some() {
            return Err(CheckError::DirectoryInUse(given.to_path_buf()));
        }
        // Child processes need an absolute path.
        given.canonicalize().map(RunDirectory::Given).map_err(doing("find the directory"))
    }

    pub fn path(&self) -> &Path {
        match self {
            RunDirectory::Given(path) => path,
            RunDirectory::Temporary(directory) => directory.path(),
        }
    }

    fn keep(self) {
        if let RunDirectory::Temporary(directory) = self {
            note!("the files of this run are kept in {}", directory.keep().display());
        }
    }

    /// Keeps the directory after an error, or after a failure without an injected bug.
    pub fn keep_on_failure<T>(
        self,
        result: &Result<T, CheckError>,
        has_failed: impl FnOnce(&T) -> bool,
        has_injected_bug: bool,
    ) {
        let should_keep = match result {
            Ok(report) => has_failed(report) && !has_injected_bug,
            Err(CheckError::Interrupted) => false,
            Err(_) => true,
        };
        if should_keep {
            self.keep();
        }
    }
}
