//! Statistics and warnings in a sequencer's log output. The logger is global, so the tests run one at a time.

mod common;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use common::harness::{Harness, Machine};
use seriatim_core::{BeginOptions, LABELS_MAX};
use seriatim_net::Embedded;
use seriatim_wal::{MemoryStorage, Stallable};
use seriatim_wire::{AlarmInfo, Alarms, BeginRequest, request};

static LOGGED: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct Listener;

impl log::Log for Listener {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }
    fn log(&self, record: &log::Record<'_>) {
        LOGGED.lock().unwrap().push(record.args().to_string());
    }
    fn flush(&self) {}
}

fn logged(word: &str) -> Vec<String> {
    LOGGED.lock().unwrap().extract_if(.., |line| line.contains(word)).collect()
}

/// Starts to record the log. Tests run one at a time while they hold the guard.
fn listen() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let _ = log::set_logger(&Listener);
    log::set_max_level(log::LevelFilter::Info);
    LOGGED.lock().unwrap().clear();
    turn
}

/// The committing thread holds the log while it waits, so the warning has to come from another one.
#[test]
fn embedded_sequencer_warns_while_its_disk_hangs() {
    static HANGS: AtomicBool = AtomicBool::new(false);
    let _turn = listen();
    let is_logged = |word| {
        (0..6_000).any(|_| {
            thread::sleep(Duration::from_millis(10));
            !logged(word).is_empty()
        })
    };
    let storage = Stallable::new(MemoryStorage::new(), |_, _| {
        thread::yield_now();
        HANGS.load(Ordering::Relaxed)
    });
    let (sequencer, _) = Embedded::over(Box::new(storage), &common::small()).unwrap();
    let counts = sequencer.reports().unwrap().counts;
    let has_alarm = || Alarms(counts.alarms.get()).contains(AlarmInfo::DISK_STALLED);
    let tx = sequencer.begin(&BeginOptions::default()).unwrap().first;
    HANGS.store(true, Ordering::Relaxed);
    thread::scope(|scope| {
        scope.spawn(|| sequencer.commit(tx, &common::change_set(&["k"])).unwrap());
        let has_warned = is_logged("the disk hangs or is slow");
        let was_alarm = has_warned && has_alarm();
        HANGS.store(false, Ordering::Relaxed);
        assert!(was_alarm);
    });
    assert!(is_logged("the stall is over") && !has_alarm());
}

#[test]
fn busy_server_logs_statistics_and_limited_warnings() {
    let _turn = listen();
    let mut machine = Machine::new();
    (machine.options.limits.change_ids_warn, machine.options.limits.change_ids_max) = (3, 5);
    let (mut harness, client) = machine.start_connected();
    for _ in 0..35 {
        let (tx, _) = harness.begin(client);
        harness.commit(client, tx, &["k"]).unwrap();
        harness.pass(Duration::from_secs(1));
    }
    let lines = logged("statistics: ");
    assert_eq!(lines.len(), 3, "{lines:?}");
    assert!(lines[1].contains(" 1/s; open 0, invalid 0"), "{lines:?}");
    harness.pass(Duration::from_secs(60));
    assert!(logged("statistics: ").len() <= 1, "nothing happens");
    for keys in [&["a", "b"][..], &["a", "b", "c"], &["a", "b", "c", "d"]] {
        let (tx, _) = harness.begin(client);
        harness.commit(client, tx, keys).unwrap();
    }
    let warnings = logged("more large sets");
    assert!(matches!(&warnings[..], [one] if one.contains("has 3 change IDs of 5 allowed")), "{warnings:?}");
    use_all_labels(&mut harness);
    harness.pass(Duration::from_secs(30));
    let warnings = logged("65535 different labels");
    assert_eq!(warnings.len(), 1, "once is enough: {warnings:?}");
}

fn use_all_labels(server: &mut Harness) {
    let (client, options) = (server.connect(7), BeginOptions::default());
    for label in (0..LABELS_MAX).map(|label| label.to_string()) {
        let begin = BeginRequest { options, count: 0, base: None, label: Some(&label) };
        server.send(client, |out, id| request::begin(out, id, &begin));
    }
}

#[cfg(feature = "cluster")]
#[test]
fn each_run_of_a_leader_warns_of_its_labels() {
    let (_turn, mut cluster) = (listen(), common::cluster::Cluster::of_three());
    for run in 0..2 {
        use_all_labels(cluster.leader());
        let has_warned = (0..110).any(|_| {
            cluster.pass_ms(100);
            !logged("65535 different labels").is_empty()
        });
        assert!(has_warned, "run {run}");
        cluster.transfer_to(1);
        cluster.transfer_to(0);
    }
}
