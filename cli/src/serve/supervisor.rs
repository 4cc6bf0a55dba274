//! What is told to the service manager that started a server, if one did: that it is ready, how it is, that it lives.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use sd_notify::NotifyState;
use seriatim_net::Counts;

/// How often it is told how the server is.
const TELL_EVERY: Duration = Duration::from_secs(5);

/// Tells that the server is ready, and from then on how it is. While its pipeline stands still the manager hears nothing, and
/// starts it again if it was told to watch.
pub fn start(counts: Arc<Counts>) -> io::Result<()> {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return Ok(());
    }
    if let Err(error) = notify(&[NotifyState::Ready]) {
        tracing::warn!("NOTIFY_SOCKET leads to nobody, who would be told that the server is ready: {error}");
        return Ok(());
    }
    // Twice in the time that it has.
    let pause = sd_notify::watchdog_enabled().map_or(TELL_EVERY, |within| TELL_EVERY.min(within / 2));
    thread::Builder::new().name("supervisor".to_owned()).spawn(move || {
        let (mut turned, mut commits, mut looked) = (0, counts.commits.get(), Instant::now());
        loop {
            thread::sleep(pause);
            let (now_turned, now_commits) = (counts.keeps.get(), counts.commits.get());
            if now_turned == turned {
                continue;
            }
            let rate = now_commits.saturating_sub(commits) as f64 / looked.elapsed().as_secs_f64();
            let role = if counts.leads.get() == 1 { "decides" } else { "follows another member" };
            let status = format!("{role}, {rate:.0} commits/s, {} open", counts.open.get());
            // Nobody there any more: nothing to be done about it here.
            let _ = notify(&[NotifyState::Watchdog, NotifyState::Status(&status)]);
            (turned, commits, looked) = (now_turned, now_commits, Instant::now());
        }
    })?;
    Ok(())
}

/// Tells that the server ends because it was asked to.
pub fn stopping() {
    let _ = notify(&[NotifyState::Stopping]);
}

/// Tells that it reads its files again, and that it has.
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
