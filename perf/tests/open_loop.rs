//! In an open loop, a server pause adds to the latency of every transaction due during it.
//!
//! A closed loop sends nothing during the pause, so it records only one slow reply per transaction in flight. Gil Tene
//! calls this coordinated omission.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use seriatim_client::Address;
use seriatim_net::{Failure, Server, ServerOptions, Stop, StorageKind};
use seriatim_perf::{Load, Report, drive_server};

/// How long the server pauses.
const PAUSE: Duration = Duration::from_secs(1);

/// Closed while the server pauses.
#[derive(Clone, Default)]
struct Gate(Arc<(Mutex<bool>, Condvar)>);

impl Gate {
    fn set(&self, is_closed: bool) {
        *self.0.0.lock().expect("not poisoned") = is_closed;
        self.0.1.notify_all();
    }

    fn pass(&self) {
        let closed = self.0.0.lock().expect("not poisoned");
        drop(self.0.1.wait_while(closed, |is_closed| *is_closed).expect("not poisoned"));
    }
}

/// A server behind a proxy that holds back requests while the gate is closed.
struct Pausing {
    address: SocketAddr,
    gate: Gate,
    stop: Stop,
    thread: Option<JoinHandle<Result<(), Failure>>>,
}

impl Pausing {
    fn start() -> Pausing {
        let server = Server::start(ServerOptions::new(StorageKind::Memory)).expect("starts");
        let (behind, stop) = (server.address(), server.stop_handle());
        let thread = Some(std::thread::spawn(move || server.run()));
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("bound");
        let gate = Gate::default();
        let passed = gate.clone();
        // Its threads end with the connections, and the one that accepts with the process.
        std::thread::spawn(move || {
            while let Ok((from, _)) = listener.accept() {
                let to = TcpStream::connect(behind).expect("the server listens");
                forward(from.try_clone().expect("cloned"), to.try_clone().expect("cloned"), Some(passed.clone()));
                forward(to, from, None);
            }
        });
        Pausing { address, gate, stop, thread }
    }

    /// Runs the load with one pause, which starts at the first progress report, after a second.
    fn drive(&self, load: &Load) -> Report {
        let mut moments = 0;
        let report = drive_server(load, Address::from(self.address), &mut |_| {
            moments += 1;
            if moments == 1 {
                self.gate.set(true);
                let gate = self.gate.clone();
                // This sleep is the fault under test, so it needs real time.
                std::thread::spawn(move || {
                    std::thread::sleep(PAUSE);
                    gate.set(false);
                });
            }
        });
        report.expect("runs")
    }
}

impl Drop for Pausing {
    fn drop(&mut self) {
        self.stop.stop();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream, gate: Option<Gate>) {
    std::thread::spawn(move || -> io::Result<()> {
        to.set_nodelay(true)?;
        let mut bytes = [0; 16 << 10];
        loop {
            let count = from.read(&mut bytes)?;
            if let Some(gate) = &gate {
                gate.pass();
            }
            if count == 0 {
                return to.shutdown(std::net::Shutdown::Write);
            }
            to.write_all(&bytes[..count])?;
        }
    });
}

#[test]
fn only_an_open_loop_shows_a_server_pause_in_p99() {
    let server = Pausing::start();
    let load = Load {
        connections: 2,
        depth: 1 << 12,
        rate: Some(500.0),
        warmup: Duration::ZERO,
        measured: Duration::from_secs(3),
        seed: 1,
        ..Load::default()
    };
    println!("seed {}", load.seed);
    let open = server.drive(&load);
    let due_us = 1e6;
    let latency = open.tx_us.expect("there were some");
    // Everything that was due within the second waited for the rest of it: a third of all, from 0 to 1 s.
    assert!((1_400..1_600).contains(&latency.count), "{latency:?}");
    assert!(latency.max > 0.95 * due_us && latency.p99 > 0.9 * due_us, "{latency:?}");
    assert!(latency.p90 > 0.5 * due_us, "a tenth of all waited for 0.7 s and more: {latency:?}");
    // Upper bounds are loose, for busy machines.
    assert!(latency.p50 < 0.5 * due_us, "two thirds of all did not wait: {latency:?}");
    let slowest = open.series.iter().filter_map(|second| second.max_us).fold(0.0, f64::max);
    assert!(slowest > 0.95 * due_us, "the series shows when it was: {:?}", open.series);

    // The same server and the same pause, in a closed loop: one slow transaction of thousands.
    let closed = server.drive(&Load { depth: 1, rate: None, ..load });
    let latency = closed.tx_us.expect("there were some");
    assert!(latency.max > 0.9 * due_us, "{latency:?}");
    assert!(latency.p99 < 0.5 * due_us, "a closed loop does not see the pause: {latency:?}");
}
