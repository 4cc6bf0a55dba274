//! The start message and the signals of a server's process.

use std::io::{self, IsTerminal, Write};
use std::net::SocketAddr;
use std::sync::mpsc;
use std::time::Duration;

use serde::Serialize;
use seriatim_console::output::OutputArgs;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::reload::Reload;
use super::supervisor;

/// Time limit for a shutdown. Acknowledged commits are already on disk, and many supervisors kill a process after 10 s.
const STOP_WITHIN: Duration = Duration::from_secs(8);
/// How long a start waits for standard output to take the start message.
const PRINT_WITHIN: Duration = Duration::from_millis(250);
/// Exit code if a hung disk prevents a clean shutdown.
const NOT_STOPPED: i32 = 1;

/// Prints the start message on a separate thread, so that a full, closed or unread standard output cannot stop the server.
pub fn print_started<T: Serialize + Send + 'static>(
    output: OutputArgs,
    address: SocketAddr,
    started: T,
    text: fn(&T, &mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let (done, printed) = mpsc::channel::<()>();
    std::thread::Builder::new().name("stdout".to_owned()).spawn(move || {
        if let Err(error) = output.print(&started, text) {
            tracing::warn!("cannot print the start message to standard output: {error}; listening on {address}");
        }
        drop(done);
    })?;
    let _ = printed.recv_timeout(PRINT_WITHIN);
    Ok(())
}

/// Calls `stop` on SIGTERM and SIGINT, and reloads the server's files on SIGHUP. `stop` must not wait.
pub fn handle_signals(stop: impl Fn() + Send + 'static, reload: Reload) -> io::Result<()> {
    let mut signals = Signals::new([SIGTERM, SIGINT, SIGHUP])?;
    // Reading may block, on a pipe or a network mount, and must not delay SIGTERM. One queued request covers all later ones.
    let (request_reload, requests) = mpsc::sync_channel(1);
    let has_files = reload.has_files();
    if has_files {
        let run = move || requests.iter().for_each(|()| supervisor::reloading(|| reload.run()));
        std::thread::Builder::new().name("reload".to_owned()).spawn(run)?;
    }
    std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
        for signal in signals.forever() {
            match signal {
                SIGHUP if has_files => _ = request_reload.try_send(()),
                // SIGHUP from a closing terminal means stop; from a service manager it means reload.
                SIGHUP if !io::stderr().is_terminal() => {
                    supervisor::reloading(|| {
                        tracing::info!("SIGHUP: there are no tokens and no certificate to reload")
                    });
                }
                _ => {
                    supervisor::stopping();
                    stop();
                    // The process exits during this sleep, unless the disk hangs.
                    std::thread::sleep(STOP_WITHIN);
                    tracing::error!(
                        "the server did not stop within {STOP_WITHIN:?} and exits now; acknowledged commits are safe"
                    );
                    seriatim_console::logs::drain();
                    std::process::exit(NOT_STOPPED);
                }
            }
        }
    })?;
    Ok(())
}
