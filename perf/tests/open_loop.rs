//! In an open loop, a server pause adds to the latency of every transaction due during it.
//!
//! A closed loop sends nothing during the pause, so it records only one slow reply per transaction in flight. Gil Tene
//! calls this coordinated omission.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use seriatim_client::Address;
use seriatim_kit::{Fault, Proxy};
use seriatim_net::{Failure, Server, ServerOptions, Stop, StorageKind};
use seriatim_perf::{Load, Report, drive_server};

/// How long the server pauses.
const PAUSE: Duration = Duration::from_secs(1);

/// A server behind a proxy that holds back requests during a pause.
struct Pausing {
    proxy: Proxy,
    stop: Stop,
    thread: Option<JoinHandle<Result<(), Failure>>>,
}

impl Pausing {
    fn start() -> Pausing {
        let server = Server::start(ServerOptions::new(StorageKind::Memory)).expect("starts");
        let (proxy, stop) = (Proxy::to(server.address()).expect("a free port"), server.stop_handle());
        let thread = Some(std::thread::spawn(move || server.run()));
        Pausing { proxy, stop, thread }
    }

    /// Runs the load with one pause, which starts at the first progress report, after a second.
    fn drive(&self, load: &Load) -> Report {
        let mut moments = 0;
        let report = drive_server(load, Address::from(self.proxy.address()), &mut |_| {
            moments += 1;
            if moments == 1 {
                self.proxy.fault(Fault::PauseUntil(Instant::now() + PAUSE));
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
