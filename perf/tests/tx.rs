//! Loads against a real server and an embedded sequencer: consistent counts, cleanup and errors.

use std::net::SocketAddr;
use std::num::NonZero;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use seriatim_client::{Address, Client, ClientOptions};
use seriatim_core::feed::{FeedReply, FeedRequest};
use seriatim_kit::{Fault, Port, Proxy};
use seriatim_net::{Failure, Options, Server, ServerOptions, Stop, StorageKind};
use seriatim_perf::{
    Arrival, Commits, EmbeddedTarget, Error, Kind, Load, LoadError, Moment, Report, Transport, drive_embedded,
    drive_server, drive_server_chained, drive_server_with,
};

/// Far longer than any of these runs: what ends them is their count, or a failure.
const LONG: Duration = Duration::from_secs(600);

fn counted(connections: u32, depth: u32, count: u64) -> Load {
    let seed = 7;
    println!("seed {seed}");
    Load { connections, depth, seed, warmup: Duration::ZERO, measured: LONG, count: Some(count), ..Load::default() }
}

/// Limits that tests can afford.
fn small() -> Options {
    let mut options = Options::default();
    options.limits.conflict_index_bytes = 1 << 20;
    options.limits.open_max = 1 << 12;
    options.limits.winners = 1 << 12;
    options.log.segment_bytes = 1 << 20;
    options.log.group_bytes_max = 256 << 10;
    options
}

/// A server on its own thread; stops on drop.
struct Running {
    address: SocketAddr,
    stop: Stop,
    thread: Option<JoinHandle<Result<(), Failure>>>,
}

impl Running {
    fn start(options: ServerOptions) -> Running {
        let server = Server::start(options).expect("starts");
        let (address, stop) = (server.address(), server.stop_handle());
        Running { address, stop, thread: Some(std::thread::spawn(move || server.run())) }
    }

    fn in_memory() -> Running {
        Running::start(ServerOptions { pipeline: small(), ..ServerOptions::new(StorageKind::Memory) })
    }

    fn address(&self) -> Address {
        Address::from(self.address)
    }

    /// Runs a load to its end, and asserts that its report adds up.
    fn drive(&self, load: &Load) -> Report {
        let report = drive_server(load, self.address(), &mut silent).expect("runs");
        assert_adds_up(&report);
        report
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop.stop();
        let served = self.thread.take().expect("joined once").join();
        if !std::thread::panicking() {
            served.expect("no panic").expect("no failure");
        }
    }
}

fn silent(_: &Moment) {}

/// Asserts the invariants of every report, complete or not.
fn assert_adds_up(report: &Report) {
    let whole = report.whole;
    assert_eq!(whole.begun, whole.commits + whole.conflicts + whole.begins + whole.errors, "{report:?}");
    assert!(report.commits <= whole.commits && report.conflicts <= whole.conflicts, "{report:?}");
}

#[test]
fn a_counted_load_on_a_server_adds_up() {
    let server = Running::in_memory();
    let report = server.drive(&counted(3, 16, 5_000));
    assert_eq!((report.whole.begun, report.whole.errors, report.complete), (5_000, 0, true));
    // Without a warm-up everything is measured.
    assert_eq!((report.commits, report.conflicts), (report.whole.commits, report.whole.conflicts));
    assert!(report.tx_per_s > 0.0 && report.measured_secs < LONG.as_secs_f64());
    let bytes = report.bytes_per_begin.expect("there were begins");
    assert!((0.5..=64.0).contains(&bytes), "{bytes} bytes a begin");
    for latency in [report.begin_us, report.commit_us].map(|latency| latency.expect("there were some")) {
        assert!(0.0 < latency.p50 && latency.p50 <= latency.p99 && latency.p99 <= latency.p999, "{latency:?}");
        assert!(latency.p999 <= latency.max, "{latency:?}");
    }
    assert_eq!((report.transport, report.threads, report.server.storage.is_empty()), (Transport::Tcp, 1, false));
}

#[test]
fn commits_with_writes_add_up_and_leave_an_empty_tail() {
    let (server, mut commits) = (Running::in_memory(), 0);
    let load = Load { keys: 5_000, ..counted(3, 16, 3_000) };
    for chained in [false, true] {
        let report =
            drive_server_with(&load, server.address(), Commits::new(chained, 1_000), &mut silent).expect("runs");
        assert_adds_up(&report);
        assert!(
            report.conflicts > 0 && report.errors.is_empty() && report.sent_bytes_per_tx > Some(1_000.0),
            "{report:?}"
        );
        commits += report.whole.commits;
    }
    let client = Client::connect(server.address(), ClientOptions::default()).expect("connects");
    let Ok(FeedReply::Feeds(feeds)) = client.feed(&FeedRequest::List(None)) else { panic!("no list of feeds") };
    assert_eq!(feeds.iter().map(|feed| (feed.last.0, feed.bytes)).collect::<Vec<_>>(), [(commits, 0)]);
    assert_eq!(open_and_invalid(&server), (0, 0));
    let too_large = drive_server_with(&load, server.address(), Commits::new(false, 2 << 20), &mut silent);
    assert!(matches!(
        too_large.expect_err("refused").error,
        Error::Load(LoadError::OutOfRange { name: "feed_bytes", .. })
    ));
}

#[test]
fn a_load_of_few_keys_conflicts_and_rolls_back() {
    let server = Running::in_memory();
    let load = Load { keys: 50, ..counted(4, 32, 4_000) };
    let report = server.drive(&load);
    assert!(report.conflicts > 0 && report.commits > 0, "{report:?}");
    assert_eq!(report.whole.errors, 0, "{report:?}");
    // Refused transactions were aborted.
    assert_eq!(open_and_invalid(&server), (0, 0));
}

#[test]
fn chained_load_adds_up_and_sees_its_own_commits() {
    let server = Running::in_memory();
    // Each transaction writes the one key, so it would conflict with a predecessor that it does not see.
    let alone =
        drive_server_chained(&Load { keys: 1, ..counted(1, 1, 500) }, server.address(), &mut silent).expect("runs");
    assert_eq!((alone.whole.begun, alone.whole.commits), (500, 500));
    let load = Load { keys: 50, ..counted(4, 32, 4_000) };
    let report = drive_server_chained(&load, server.address(), &mut silent).expect("runs");
    assert_adds_up(&report);
    assert!(report.conflicts > 0 && report.commits > 0, "{report:?}");
    assert_eq!((report.whole.begun, report.whole.errors, open_and_invalid(&server)), (4_000, 0, (0, 0)));
}

#[test]
fn begins_alone_leave_nothing_open() {
    let server = Running::in_memory();
    let load = Load { kind: Kind::Begin, ..counted(2, 32, 5_000) };
    let report = server.drive(&load);
    assert_eq!((report.begins, report.commits, report.whole.errors), (5_000, 0, 0));
    let (sent, received) = (report.sent_bytes_per_tx.expect("sent"), report.received_bytes_per_tx.expect("received"));
    assert!((1.0..=100.0).contains(&sent) && (1.0..=100.0).contains(&received), "{sent} and {received} bytes");
    assert_eq!(open_and_invalid(&server), (0, 0));
    let failed = drive_embedded(&load, &EmbeddedTarget::Memory, &small(), NonZero::new(1).expect("one"), &mut silent);
    assert!(matches!(failed.expect_err("refused").error, Error::Load(LoadError::ServerOnly { name: "kind" })));
}

/// The numbers of open and invalid transactions on a server.
fn open_and_invalid(server: &Running) -> (u64, u64) {
    let options = seriatim_client::ClientOptions::default();
    let state = seriatim_client::Client::connect(server.address, options).expect("connects").state().expect("answers");
    (state.open, state.invalid)
}

#[test]
fn blocks_of_timestamps_are_counted_one_by_one() {
    let server = Running::in_memory();
    let load = Load { kind: Kind::Tso, block: 100, ..counted(2, 16, 3_000) };
    let report = server.drive(&load);
    assert_eq!((report.begins, report.whole.errors, report.block), (3_000, 0, 100));
    assert_eq!(report.tx_us.expect("there were some").count, 3_000);
}

#[test]
fn open_loop_keeps_its_rate_and_measures_from_due_time() {
    let server = Running::in_memory();
    for (arrival, burst) in [(Arrival::Constant, 1), (Arrival::Poisson, 1), (Arrival::Constant, 8)] {
        let count = 400;
        // With fewer keys, two transactions share one and conflict if a slow machine makes them overlap.
        let load = Load { rate: Some(4_000.0), arrival, burst, keys: u64::MAX, ..counted(3, 1 << 10, count) };
        let started = Instant::now();
        let report = server.drive(&load);
        assert_eq!((report.whole.begun, report.whole.commits, report.not_started), (count, count, 0), "{report:?}");
        // The last transaction is due about 100 ms after the first.
        assert!(started.elapsed() >= Duration::from_millis(60), "{report:?}");
        let (whole, service) = (report.tx_us.expect("some"), report.service_us.expect("some"));
        assert_eq!((whole.count, service.count, report.late_us.expect("some").count), (count, count, count));
        assert!(whole.p50 >= service.p50, "{whole:?} {service:?}");
    }
}

#[test]
fn unstarted_transactions_count_with_their_waiting_time() {
    let server = Running::in_memory();
    // One at a time, and far more due than that.
    let load = Load {
        connections: 1,
        depth: 1,
        rate: Some(3e5),
        warmup: Duration::ZERO,
        measured: Duration::from_millis(200),
        ..Load::default()
    };
    // If the machine stalls and hardly any transaction is served, the median time of service is that of the stall.
    let report = seriatim_kit::until("enough transactions are served", || {
        Some(server.drive(&load)).filter(|report| report.service_us.is_some_and(|service| service.count >= 10))
    });
    let (latency, service) = (report.tx_us.expect("some"), report.service_us.expect("some"));
    assert!(report.not_started > 0 && latency.count >= report.not_started, "{report:?}");
    assert!(latency.p50 > 20_000.0, "half of them waited for long: {latency:?}");
    assert!(service.p50 < latency.p50 / 2.0, "and were soon served: {service:?} {latency:?}");
}

#[test]
fn preload_exists_during_the_run_and_is_removed_after() {
    let server = Running::in_memory();
    let load = Load {
        held: 30,
        rolling: 101,
        invalidated: 1_500,
        read_only: 0.5,
        zipf: Some(0.8),
        think: Duration::from_millis(1),
        measured: Duration::from_millis(2500),
        count: None,
        ..counted(3, 8, 1)
    };
    let mut seen = Vec::new();
    let report = drive_server(&load, server.address(), &mut |_| seen.push(open_and_invalid(&server))).expect("runs");
    assert_adds_up(&report);
    assert_eq!(report.whole.errors, 0, "{report:?}");
    assert!(report.commits > 0 && !report.series.is_empty(), "{report:?}");
    // Deferred aborts are written with the next group, so their replacements are open at the same time.
    let at_most = 131 + 3 * u64::from(load.connections * load.depth);
    assert!(!seen.is_empty());
    assert!(seen.iter().all(|(open, invalid)| (131..=at_most).contains(open) && *invalid == 1_500), "{seen:?}");
    assert_eq!(open_and_invalid(&server), (0, 0));
}

#[test]
fn report_round_trips_through_json() {
    let server = Running::in_memory();
    let report = server.drive(&counted(1, 4, 50));
    let text = serde_json::to_string(&report).expect("written");
    let mut again: Report = serde_json::from_str(&text).expect("read");
    again.server.durable = report.server.durable;
    assert_eq!(again.run, report.run);
    assert_eq!((again.commits, again.tx_us, again.tx_us_curve.len()), (50, report.tx_us, report.tx_us_curve.len()));
}

#[test]
fn timed_load_excludes_its_warm_up() {
    let server = Running::in_memory();
    let load = Load {
        connections: 2,
        depth: 8,
        warmup: Duration::from_millis(50),
        measured: Duration::from_millis(100),
        ..Load::default()
    };
    let report = server.drive(&load);
    assert!(0 < report.commits && report.commits < report.whole.commits, "{report:?}");
    assert!(report.measured_secs >= 0.1, "{report:?}");
}

#[test]
fn closed_loop_measures_past_a_pause_that_covers_its_time() {
    let server = Running::in_memory();
    let proxy = Proxy::to(server.address).expect("a free port");
    // The pause starts at the first progress report, after a second.
    let (warmup, measured) = (Duration::from_millis(1200), Duration::from_millis(10));
    let mut pause = Some(Duration::from_millis(500));
    let load = Load { connections: 1, depth: 1, warmup, measured, ..Load::default() };
    let report = drive_server(&load, Address::from(proxy.address()), &mut |_| {
        if let Some(pause) = pause.take() {
            proxy.fault(Fault::PauseUntil(Instant::now() + pause));
        }
    });
    let report = report.expect("runs");
    assert!(report.commits > 0 && report.tx_us.is_some(), "{report:?}");
}

#[test]
fn a_unix_socket_takes_the_same_load() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("socket");
    let options =
        ServerOptions { pipeline: small(), unix: Some(path.clone()), ..ServerOptions::new(StorageKind::Memory) };
    let _server = Running::start(options);
    let report = drive_server(&counted(2, 4, 500), Address::from(path), &mut silent).expect("runs");
    assert_adds_up(&report);
    assert_eq!((report.whole.begun, report.transport), (500, Transport::Unix));
}

#[test]
fn begins_are_retried_at_the_open_transaction_limit() {
    let mut pipeline = small();
    pipeline.limits.open_max = 64;
    let server = Running::start(ServerOptions { pipeline, ..ServerOptions::new(StorageKind::Memory) });
    // Twice as many in flight as may be open: some begins are refused, and none is lost.
    let report = server.drive(&counted(8, 16, 2_000));
    assert_eq!(report.whole.begun, 2_000);
    let kinds: Vec<&str> = report.errors.keys().map(String::as_str).collect();
    assert!(kinds.iter().all(|kind| *kind == "begin_overloaded_open"), "{report:?}");
    assert!(report.commits > 0, "{report:?}");
}

#[test]
fn a_closed_port_is_an_error_without_a_report() {
    let address = Port::reserve().expect("a free port").keep();
    let failed = drive_server(&Load::default(), Address::from(address), &mut silent).expect_err("the port is closed");
    assert!(matches!(failed.error, Error::Connect { .. }), "{failed:?}");
    assert!(failed.partial.is_none());
}

#[test]
fn server_stop_ends_the_run_with_a_partial_report() {
    let server = Running::in_memory();
    let load = Load { count: None, ..counted(4, 16, 1) };
    let mut stopped = false;
    // The first moment comes while transactions are in flight.
    let failed = drive_server(&load, server.address(), &mut |moment| {
        if !std::mem::replace(&mut stopped, true) {
            assert!(moment.commits > 0);
            server.stop.stop();
        }
    });
    let failed = failed.expect_err("the server has stopped");
    assert!(matches!(failed.error, Error::Server { .. } | Error::Closed | Error::Io { .. }), "{failed:?}");
    let report = failed.partial.expect("it had started");
    assert_adds_up(&report);
    assert!(report.commits > 0 && !report.complete, "{report:?}");
}

#[test]
fn invalid_load_fails_before_connecting() {
    let load = Load { depth: 0, ..Load::default() };
    let failed = drive_server(&load, Address::from("127.0.0.1:1"), &mut silent).expect_err("refused");
    assert!(matches!(failed.error, Error::Load(_)), "{failed:?}");
}

#[test]
fn an_embedded_load_adds_up_on_one_thread_and_on_two() {
    for threads in [1, 2] {
        let threads = NonZero::new(threads).expect("not zero");
        let preload = Load { held: 100, invalidated: 300, read_only: 0.1, zipf: Some(0.5), ..counted(3, 16, 5_001) };
        let load = Load { keys: 20_000, ..preload };
        let report = drive_embedded(&load, &EmbeddedTarget::Memory, &small(), threads, &mut silent).expect("runs");
        assert_adds_up(&report);
        assert_eq!((report.whole.begun, report.whole.errors, report.complete), (5_001, 0, true));
        assert!(report.commits > 0 && report.tx_per_s > 0.0, "{report:?}");
        assert_eq!((report.transport, report.threads, report.durable), (Transport::Embedded, threads.get(), false));
        assert_eq!((report.bytes_per_begin, report.server_cpu_us_per_tx), (None, None));
    }
}

#[test]
fn an_embedded_load_on_disk_says_that_it_is_durable() {
    let directory = tempfile::tempdir().expect("a directory");
    let target = EmbeddedTarget::Disk(directory.path().join("data"));
    let one = NonZero::new(1).expect("not zero");
    let report = drive_embedded(&counted(2, 8, 200), &target, &small(), one, &mut silent).expect("runs");
    assert_adds_up(&report);
    assert_eq!((report.whole.begun, report.durable), (200, true));
}

/// A closed loop sends nothing during the pause, so it records only one slow reply per transaction in flight. Gil Tene
/// calls this coordinated omission.
#[test]
fn only_an_open_loop_shows_a_server_pause_in_p99() {
    let server = Running::start(ServerOptions::new(StorageKind::Memory));
    let proxy = Proxy::to(server.address).expect("a free port");
    // One pause of a second, which starts at the first progress report, after a second.
    let drive = |load: &Load| {
        let mut pause = Some(Duration::from_secs(1));
        let report = drive_server(load, Address::from(proxy.address()), &mut |_| {
            if let Some(pause) = pause.take() {
                proxy.fault(Fault::PauseUntil(Instant::now() + pause));
            }
        });
        report.expect("runs")
    };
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
    let open = drive(&load);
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
    let closed = drive(&Load { depth: 1, rate: None, ..load });
    let latency = closed.tx_us.expect("there were some");
    assert!(latency.max > 0.9 * due_us, "{latency:?}");
    assert!(latency.p99 < 0.5 * due_us, "a closed loop does not see the pause: {latency:?}");
}
