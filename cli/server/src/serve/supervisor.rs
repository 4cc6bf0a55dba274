//! Notifications to a service manager such as systemd: readiness, status and watchdog.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::{Duration, Instant};
use std::{io, thread};

use sd_notify::NotifyState;

/// Interval between status notifications.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(5);

/// A sample of a server's work.
pub struct Progress {
    /// A count that rises while the event loop runs.
    pub ticks: u64,
    /// The commits so far.
    pub commits: u64,
    /// The open transactions.
    pub open: u64,
    /// The first word of the status line.
    pub state: &'static str,
}

/// Reports readiness and starts periodic notifications. They cease while the event loop is stuck, so that a configured
/// watchdog restarts the server.
pub fn start(sample: impl Fn() -> Progress + Send + 'static) -> io::Result<()> {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return Ok(());
    }
    if let Err(error) = notify(&[NotifyState::Ready]) {
        tracing::warn!("cannot report readiness to NOTIFY_SOCKET: {error}");
        return Ok(());
    }
    // At least twice per watchdog timeout.
    let pause = sd_notify::watchdog_enabled().map_or(NOTIFY_INTERVAL, |within| NOTIFY_INTERVAL.min(within / 2));
    thread::Builder::new().name("supervisor".to_owned()).spawn(move || {
        let (mut turned, mut commits, mut looked) = (0, sample().commits, Instant::now());
        loop {
            thread::sleep(pause);
            let Progress { ticks: now_turned, commits: now_commits, open, state } = sample();
            if now_turned == turned {
                continue;
            }
            let rate = now_commits.saturating_sub(commits) as f64 / looked.elapsed().as_secs_f64();
            let status = format!("{state}, {rate:.0} commits/s, {open} open");
            // The server keeps running if the service manager is gone.
            let _ = notify(&[NotifyState::Watchdog, NotifyState::Status(&status)]);
            (turned, commits, looked) = (now_turned, now_commits, Instant::now());
        }
    })?;
    Ok(())
}

/// Reports a requested shutdown.
pub fn stopping() {
    let _ = notify(&[NotifyState::Stopping]);
}

/// Reports the start and the end of a reload.
pub fn reloading(read: impl FnOnce()) {
    let started = NotifyState::monotonic_usec_now().map(|now| [NotifyState::Reloading, now]);
    let _ = started.and_then(|started| notify(&started));
    read();
    let _ = notify(&[NotifyState::Ready]);
}

/// Sends one message. `sd_notify::notify` takes an abstract name for a path, and waits for ever if the receiver's queue is full.
fn notify(states: &[NotifyState<'_>]) -> io::Result<()> {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let address = match name.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(&name)?,
    };
    let message: String = states.iter().map(|state| format!("{state}\n")).collect();
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(Duration::from_secs(1)))?;
    socket.send_to_addr(message.as_bytes(), &address).map(drop)
}
