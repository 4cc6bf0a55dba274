//! Hidden flags that inject disk faults, for checks and tests.

use std::path::PathBuf;
use std::time::Duration;

use seriatim_wal::{Stallable, Storage, Wait};

/// How often a blocking call checks whether the hang is over.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(clap::Args)]
pub struct DiskFaultArgs {
    /// Let the disk hang while this file exists
    #[arg(long, value_name = "FILE", hide = true)]
    hang_file: Option<PathBuf>,
    /// Complete each write in the turn that submits it, as happens by chance on a busy machine
    #[arg(long, hide = true)]
    blocking_writes: bool,
}

impl DiskFaultArgs {
    /// Wraps the storage, if a fault is asked for.
    pub fn wrap(&self, storage: Box<dyn Storage>) -> Box<dyn Storage> {
        if self.hang_file.is_none() && !self.blocking_writes {
            return storage;
        }
        let file = self.hang_file.clone();
        let storage = Stallable::new(storage, move |_, wait| {
            let hangs = file.as_ref().is_some_and(|file| file.exists());
            if hangs && wait == Wait::Yes {
                std::thread::sleep(POLL_INTERVAL);
            }
            hangs
        });
        Box::new(storage.blocking(self.blocking_writes))
    }
}
