//! The throw-away server of `--temporary`, which a test starts as its child process.
//!
//! The server removes only a directory that it has created itself, under a new random name. It reads no settings from
//! the environment or from a file, and its flag conflicts with every flag that names a database.
//!
//! The test holds the other end of the server's standard input. The kernel closes that end however the test ends, so
//! no server is left behind. Only a server that is killed or panics leaves its directory.

use std::fs::Permissions;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::thread;

use seriatim_console::logs;
use seriatim_console::output::Outcome;
use seriatim_server::entry;

use super::flags::TableServerArgs;
use super::lifecycle::Lifecycle;
use super::started::Started;

/// Serves a new database in a new directory, and removes the directory afterwards.
pub fn run(args: &mut TableServerArgs) -> Outcome {
    entry::log_in_background()?;
    // The log goes into the output of somebody's tests.
    logs::start("warn", args.log_format);
    let owner_only = Permissions::from_mode(0o700);
    let directory = tempfile::Builder::new()
        .prefix("seriatim-temporary-")
        .permissions(owner_only)
        .tempdir()
        .map_err(|error| format!("create a temporary directory: {error}; set TMPDIR to a writable directory"))?;
    args.data = directory.path().to_owned();
    let code = super::serve(args)?;
    directory.close().map_err(|error| format!("remove the temporary database: {error}; remove it by hand"))?;
    Ok(code)
}

/// Stops the server once its standard input has ended.
pub fn stop_at_end_of_input(lifecycle: Lifecycle) -> io::Result<()> {
    thread::Builder::new().name("stdin".to_owned()).spawn(move || {
        // Input that cannot be read has ended too.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        lifecycle.stop_tables_once_started();
    })?;
    Ok(())
}

/// The start message, which a program reads: the address of the tables, and then that of an admin port.
pub fn write_address(started: &Started, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "{}", started.address)?;
    started.admin.map_or(Ok(()), |admin| writeln!(out, "{admin}"))
}
