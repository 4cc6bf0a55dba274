//! File descriptor exhaustion. Connected clients must keep working, the log must still open files, the server must not
//! spin, and new clients must be accepted once the excess clients leave.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_client::{Client, ClientOptions};
use seriatim_core::{BeginOptions, ChangeId, ChangeSet};

use super::Context;
use super::report::Findings;
use super::well_behaved::{WellBehaved, while_attacked};
use crate::error::{CheckError, doing};
use crate::harness::child_process::Restrictions;
use crate::harness::raw_connection::hello;
use crate::harness::server::{Server, ServerSetup};

/// Files that the server may have open.
const FILES: u64 = 64;
/// Number of excess clients.
const CROWD: usize = 200;
/// Delay before a rejected client reconnects.
const AGAIN_AFTER: Duration = Duration::from_millis(100);
/// Limit for the server's share of one CPU while idle.
const CPU_MAX: f64 = 0.2;
/// Length of the idle period.
const QUIET: Duration = Duration::from_secs(2);
/// Limit for the latency ratio of connected clients.
const SLOWER_MAX: f64 = 1.5;
/// Change IDs of a large commit, and how many of them fill two segments of the log, 64 MiB each.
const LARGE_IDS: u64 = 1 << 18;
const LARGE_COMMITS: u32 = 64;
/// Limit for the time until new clients are accepted again.
const RECOVERS_WITHIN: Duration = Duration::from_secs(1);

pub fn run(context: &Context<'_>, findings: &mut Findings) -> Result<(), CheckError> {
    let restrictions = Restrictions { files: Some(FILES), ..Restrictions::default() };
    let server = Server::start(ServerSetup { restrictions, ..ServerSetup::within(&context.directory) })?;
    let connect = || Client::connect(server.address(), ClientOptions { attempts_max: 1, ..ClientOptions::default() });
    let clients = WellBehaved::connect(context, &server, &ClientOptions::default())?;
    let writer = connect()?;
    let crowd = |is_over: &AtomicBool| crowd(server.address(), is_over).map_err(doing("open the excess connections"));

    let impact = clients.compare(|_, is_over| crowd(is_over))?;
    let (share, failed) = while_attacked(crowd, || {
        let share = server.cpu_share(QUIET)?;
        let mut failed = 0;
        for _ in 0..LARGE_COMMITS {
            context.check_interrupted()?;
            let writes = (0..LARGE_IDS).map(|_| ChangeId(fastrand::u64(..))).collect();
            let changes = ChangeSet { writes, ..ChangeSet::default() };
            let committed = writer.begin(BeginOptions::default()).and_then(|tx| tx.commit(&changes));
            if let Err(error) = committed {
                findings.remark(seriatim_console::output::chain(&error));
                failed += 1;
            }
        }
        Ok((share, failed))
    })?;
    let gone = Instant::now();
    let is_in = context.holds_within(10 * RECOVERS_WITHIN, Duration::from_millis(5), || Ok(connect().is_ok()))?;
    let recovered = gone.elapsed().as_secs_f64();

    findings.note("server's limit of open files", FILES as f64);
    findings.note("  excess clients", CROWD as f64);
    findings.time_at_most("  share of one CPU while idle", share, CPU_MAX);
    clients.check_latency(&impact, SLOWER_MAX, findings);
    findings.at_most("  large commits that failed, of 64 over two segments", f64::from(failed), 0.0);
    // The log loses to such an accept only if it needs a file at that moment.
    let exhausted = server.output()?.matches("cannot accept a connection").count();
    findings.at_most("  accepts that found no descriptor left", exhausted as f64, 0.0);
    findings.at_most("  new clients never accepted afterwards", f64::from(u8::from(!is_in)), 0.0);
    findings.time_at_most("  seconds until a new client was accepted", recovered, RECOVERS_WITHIN.as_secs_f64());
    Ok(())
}

/// Keeps [`CROWD`] clients connected, reconnecting those that are rejected.
fn crowd(address: &str, is_over: &AtomicBool) -> io::Result<()> {
    let mut crowd: Vec<Option<TcpStream>> = (0..CROWD).map(|_| None).collect();
    while !is_over.load(Ordering::Relaxed) {
        for place in &mut crowd {
            let is_there = place.as_mut().is_some_and(|stream| match stream.read(&mut [0; 1024]) {
                Ok(count) => count > 0,
                Err(error) => error.kind() == io::ErrorKind::WouldBlock,
            });
            if !is_there {
                let mut stream = TcpStream::connect(address)?;
                // It may have been closed already.
                let _ = stream.write_all(&hello());
                stream.set_nonblocking(true)?;
                *place = Some(stream);
            }
        }
        thread::sleep(AGAIN_AFTER);
    }
    Ok(())
}
