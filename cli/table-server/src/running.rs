//! A running table server, through whose port a command reaches both the sequencer and the stores.

use std::error::Error;
use std::path::Path;

use seriatim_console::output::chain;
use seriatim_console::target::TargetArgs;
use seriatim_kv::running::RunningServer;
use seriatim_kv::store::fjall;
use seriatim_net::StartError;

/// Connects to the table server at `--addr`.
pub fn connect(target: &TargetArgs) -> Result<RunningServer, Box<dyn Error>> {
    // The tables come first, because their errors advise on a table server, and those of the other call on a sequencer.
    let tables = target.open_tables()?;
    Ok(RunningServer { tables, sequencer: target.connect()? })
}

/// If the embedded database in `data` could not be opened because another process has it open, says how to go through
/// that process. Any other error is returned as it is.
pub fn advise_if_locked(error: Box<dyn Error>, data: &Path) -> Box<dyn Error> {
    let Some(seriatim_kv::Error::Open { source, .. }) = error.downcast_ref() else { return error };
    let is_log_locked = matches!(source.downcast_ref(), Some(StartError::Open(seriatim_wal::OpenError::Locked { .. })));
    let is_store_locked = matches!(source.downcast_ref(), Some(fjall::OpenError::Locked { .. }));
    if !is_log_locked && !is_store_locked {
        return error;
    }
    format!(
        "{}. If a table server has {} open, go through that server: leave the directory out of the command, as in \
         `seriatim tables status` or `seriatim tables status --addr HOST:PORT`",
        chain(error.as_ref()),
        data.display()
    )
    .into()
}
