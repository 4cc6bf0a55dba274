//! Loads of callers that each have a thread and a blocking client, as an application has.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use seriatim_client::tables::Tables;
use seriatim_client::{Client, ClientOptions};
use seriatim_core::{BeginOptions, ChangeSet};
use seriatim_load::error::Error;
use seriatim_load::tally::{histogram, record};

use super::servers::{Processor, Servers, Setup, bind};
use crate::baseline::echo::{EchoCaller, EchoServer};

const WARM_UP: Duration = Duration::from_millis(100);

/// What callers talk to.
#[derive(Clone, Copy)]
pub(super) enum Callee<'s> {
    Seriatim(&'s Servers),
    /// The minimal durable server.
    Echo(&'s EchoServer),
}

/// A load in which each caller begins, works, commits one new key, and pauses.
#[derive(Clone, Copy)]
pub(super) struct Callers {
    pub count: u32,
    /// The mean times. Each varies by half either way.
    pub work: Duration,
    pub pause: Duration,
    /// The callers share the generator's processor, and run ahead of the generator where the system allows that.
    pub is_beside_generator: bool,
}

/// The times of the transactions after the warm-up, in nanoseconds.
pub(super) struct Latencies {
    pub begin: Histogram<u64>,
    pub commit: Histogram<u64>,
}

impl Callers {
    /// One caller that never rests.
    pub const LONE: Callers =
        Callers { count: 1, work: Duration::ZERO, pause: Duration::ZERO, is_beside_generator: false };

    pub fn run(&self, callee: Callee<'_>, measured: Duration) -> Result<Latencies, Error> {
        let from = Instant::now() + WARM_UP;
        let mut all = Latencies { begin: histogram(), commit: histogram() };
        thread::scope(|scope| {
            let callers: Vec<_> =
                (0..self.count).map(|_| scope.spawn(|| self.repeat(callee, from, from + measured))).collect();
            for caller in callers {
                let latencies = caller.join().expect("a caller does not panic")?;
                all.begin += latencies.begin;
                all.commit += latencies.commit;
            }
            Ok(all)
        })
    }

    fn repeat(&self, callee: Callee<'_>, from: Instant, until: Instant) -> Result<Latencies, Error> {
        let mut connection = Connection::open(callee)?;
        if self.is_beside_generator {
            bind(None, Processor::Clients)?;
            run_ahead_of_other_threads();
        }
        let mut latencies = Latencies { begin: histogram(), commit: histogram() };
        while Instant::now() < until || latencies.commit.is_empty() {
            let started = Instant::now();
            let (mut begun, mut worked) = (started, started);
            connection.transact(&mut || {
                begun = Instant::now();
                sleep_about(self.work);
                worked = Instant::now();
            })?;
            if started >= from {
                record(&mut latencies.commit, worked.elapsed(), 1);
                record(&mut latencies.begin, begun - started, 1);
            }
            sleep_about(self.pause);
        }
        Ok(latencies)
    }
}

fn sleep_about(mean: Duration) {
    thread::sleep(mean.mul_f64(0.5 + fastrand::f64()));
}

/// Keeps the caller's own wait for its processor out of the latencies. Only root may do that; others measure the wait too.
fn run_ahead_of_other_threads() {
    let thread = rustix::thread::gettid().as_raw_nonzero().to_string();
    let _ = Command::new("chrt").args(["--fifo", "--pid", "1", &thread]).output();
}

enum Connection {
    Sequencer(Client),
    Tables(Tables),
    Echo(EchoCaller),
}

impl Connection {
    fn open(callee: Callee<'_>) -> Result<Connection, Error> {
        match callee {
            Callee::Echo(server) => EchoCaller::connect(server.address()).map(Connection::Echo).map_err(refused),
            Callee::Seriatim(Servers { setup: Setup::TableServer, address, .. }) => {
                Tables::open(address, ClientOptions::default()).map(Connection::Tables).map_err(refused)
            }
            Callee::Seriatim(Servers { address, .. }) => {
                let client = Client::connect(address, ClientOptions::default()).map_err(refused)?;
                // A refusal then counts as latency, and does not end the measurement of all releases.
                client.set_retry_overloads(true);
                Ok(Connection::Sequencer(client))
            }
        }
    }

    /// Runs one transaction, and calls `work` between its begin and its commit.
    fn transact(&mut self, work: &mut dyn FnMut()) -> Result<(), Error> {
        let key = fastrand::u64(..).to_le_bytes();
        match self {
            Connection::Sequencer(client) => {
                let tx = client.begin(BeginOptions::default()).map_err(refused)?;
                work();
                tx.commit(&ChangeSet::of_writes([key.as_slice()])).map(drop).map_err(refused)
            }
            Connection::Tables(tables) => {
                let written = tables.run(|tx| {
                    tx.get("bench", key)?;
                    work();
                    tx.put("bench", key, "value")
                });
                written.map_err(refused::<seriatim_client::Error>)
            }
            Connection::Echo(caller) => {
                caller.call(false).map_err(refused)?;
                work();
                caller.call(true).map_err(refused)
            }
        }
    }
}

fn refused<E: std::error::Error>(error: E) -> Error {
    Error::Refused(error.to_string())
}
