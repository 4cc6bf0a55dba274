//! Shrinks the cluster to its founder, restarts the founder while clients connect, and grows the cluster again.

use std::io::{self, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use rustix::process::Signal;
use seriatim_wire::MembersChange;

use crate::error::CheckError;
use crate::harness::Harness;
use crate::harness::server::Server;
use crate::harness::threads::alongside;

/// Restarts of the lone founder. Every second one follows a clean stop.
const RESTARTS: u32 = 3;
/// Threads that keep opening connections, so that the founder has one to read in each turn of its election.
const CONNECTORS: usize = 4;
/// Bytes that each of those connections sends, one at a time, and the pause after each. They make up a frame header,
/// which the founder rejects.
const BYTES: usize = 16;
const PAUSE: Duration = Duration::from_micros(200);
/// Limit for the founder to close such a connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Limit for a clean stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the whole sequence. A standalone server is only restarted.
pub fn resize(harness: &Harness) -> Result<(), CheckError> {
    let servers = &harness.servers;
    let (founder, others) = servers.all().split_first().expect("there is a server");
    for other in others {
        let id = servers.member_id(other)?;
        harness.wait_until_ok("a member cannot be removed", || servers.change(MembersChange::Remove { id }))?;
        other.wipe()?;
    }
    let restart_repeatedly = || (0..RESTARTS).try_for_each(|number| restart(harness, founder, number));
    alongside([founder.address(); CONNECTORS], keep_connecting, restart_repeatedly)?;
    others.iter().try_for_each(Server::restart)?;
    servers.wait_for_votes()
}

fn restart(harness: &Harness, founder: &Server, number: u32) -> Result<(), CheckError> {
    if number % 2 == 1 {
        founder.signal(Signal::TERM)?;
        founder.ended_within(STOP_TIMEOUT)?;
    }
    founder.kill();
    // Without `--blocking-writes` a write hardly ever completes within one turn of an election. The last restart omits
    // the flag, because that process keeps running.
    founder.restart_with(if number + 1 < RESTARTS { &["--blocking-writes"] } else { &[] })?;
    let commit_unless_down = || if founder.is_down().unwrap_or(true) { Ok(()) } else { founder.try_commit() };
    harness.wait_until_ok("the founder does not serve", commit_unless_down)?;
    founder.check_running()
}

/// Each connection waits until the founder closes it. Otherwise the connections could queue up in front of the probe at a
/// slow founder, and each would keep a local port for a minute, until no client could connect.
fn keep_connecting(address: &str, is_over: &AtomicBool) {
    while !is_over.load(Ordering::Relaxed) {
        let mut stream = TcpStream::connect(address).and_then(|stream| stream.set_nodelay(true).map(|()| stream)).ok();
        for _ in 0..BYTES {
            stream.take_if(|stream| stream.write_all(&[0]).is_err());
            thread::sleep(PAUSE);
        }
        if let Some(mut stream) = stream {
            // The founder may be killed meanwhile.
            let _ = stream.set_read_timeout(Some(CLOSE_TIMEOUT)).and_then(|()| io::copy(&mut stream, &mut io::sink()));
        }
    }
}
