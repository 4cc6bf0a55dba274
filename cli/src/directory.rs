//! Read-only access to an offline data directory, for `wal`, `image` and `backup`.

use std::error::Error;
use std::path::{Path, PathBuf};

use clap::Args;
use seriatim_console::output::OutputArgs;
use seriatim_wal::{Inspection, OpenError};

#[derive(Args)]
pub struct DirectoryArgs {
    /// Data directory of a stopped server, or a copy
    #[arg(value_name = "DIR")]
    pub data: PathBuf,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Fails if the directory does not exist.
pub fn require_directory(directory: &Path) -> Result<(), Box<dyn Error>> {
    match directory.is_dir() {
        true => Ok(()),
        false => Err(format!("there is no directory {}", directory.display()).into()),
    }
}

/// Opens a data directory read-only.
pub fn open_directory(directory: &Path) -> Result<Inspection, Box<dyn Error>> {
    require_directory(directory)?;
    Inspection::open(directory).map_err(|error| match error {
        OpenError::Locked { directory } => {
            format!("{directory} is in use by a server: stop it, or inspect a copy of the directory").into()
        }
        error => error.into(),
    })
}
