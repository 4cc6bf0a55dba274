//! Servers under a shell that stops them and removes their files, however this process ends.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::fs::chown;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread;

use crate::process::open_log;

const NOBODY: u32 = 65_534;

/// Shell commands that run in a new directory.
pub struct Script<'a> {
    /// Runs once, before the first start.
    pub prepare: &'a str,
    /// Runs the server in the foreground.
    pub serve: &'a str,
    /// The name of the signal that stops the server.
    pub stop: &'a str,
    /// `$1`, `$2` and so on.
    pub arguments: &'a [&'a Path],
    /// Whether the server refuses to run as root, so that root has to run it as `nobody`.
    pub refuses_root: bool,
}

/// A server and its directory, across restarts.
pub struct Supervised {
    directory: PathBuf,
    shell: Child,
    /// The shell's input. A line names a signal and restarts the server; the end stops it.
    orders: UnixStream,
}

impl Supervised {
    /// Starts the script, and does not wait for the server. Its output goes to `log`, by default `log` in its directory.
    pub fn start(script: &Script<'_>, log: Option<&Path>) -> io::Result<Supervised> {
        Supervised::start_in(&std::env::temp_dir(), script, log)
    }

    /// As [`Supervised::start`], with the server's directory in `parent`.
    pub(crate) fn start_in(parent: &Path, script: &Script<'_>, log: Option<&Path>) -> io::Result<Supervised> {
        let Script { prepare, serve, stop, arguments, refuses_root } = *script;
        let text = format!(
            r#"{prepare}
            while {serve} & read -r signal; do kill -"$signal" $!; wait; echo >&0; done
            kill -{stop} $!; wait; exec <&-; rm -rf "$0""#
        );
        let (directory, (orders, input)) = (tempfile::tempdir_in(parent)?.keep(), UnixStream::pair()?);
        let log = open_log(log.unwrap_or(&directory.join("log")))?;
        let mut command = Command::new("sh");
        command.args(["-c", &text]).arg(&directory).args(arguments).current_dir(&directory);
        command.stdin(OwnedFd::from(input)).stdout(log.try_clone()?).stderr(log);
        if refuses_root && rustix::process::geteuid().is_root() {
            chown(&directory, Some(NOBODY), Some(NOBODY))?;
            command.uid(NOBODY).gid(NOBODY);
        }
        // A separate process group, so that Ctrl-C does not reach the shell.
        Ok(Supervised { shell: command.process_group(0).spawn()?, directory, orders })
    }

    /// Sends the server the signal of this name, and waits for its exit. Does not wait for the next one to listen.
    pub fn restart(&self, signal: &str) -> io::Result<()> {
        writeln!(&self.orders, "{signal}")?;
        (&self.orders).read_exact(&mut [0])
    }

    /// Stops the server as a drop does, but does not wait for the removal of its files, which can take seconds.
    pub fn stop(self) {
        // The shell closes its input once the server has exited. These fail only if it is gone.
        let _ = (self.orders.shutdown(Shutdown::Write), (&self.orders).read(&mut [0]));
        thread::spawn(move || drop(self));
    }

    /// The server's working directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }
}

impl Drop for Supervised {
    fn drop(&mut self) {
        // These fail only if the shell is gone.
        let _ = (self.orders.shutdown(Shutdown::Write), self.shell.wait());
    }
}
