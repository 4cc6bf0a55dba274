//! Recovery after a writing process is killed.
//!
//! The tests run this binary as a child process with a role; see [`child_process`].

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::common::{Random, Writer, payload, records, seed, small, stamp};
use seriatim_wal::{DiskOptions, DiskStorage, Engine, Log, Lsn, OpenError, Options, SyncMode};

const ROLE: &str = "SERIATIM_CHILD_ROLE";
const DIRECTORY: &str = "SERIATIM_CHILD_DIRECTORY";

fn storage(role: &str, directory: &Path) -> DiskStorage {
    let options = |engine| DiskOptions { engine, sync: SyncMode::Direct };
    match role {
        "lossy" | "lossy and early" => DiskStorage::lossy(directory, Duration::from_millis(1)),
        "lossy and stuck" => DiskStorage::lossy(directory, Duration::from_secs(3600)),
        "auto" => DiskStorage::new(directory, options(Engine::Auto)),
        "growing" => DiskStorage::growing(directory, DiskOptions::default()),
        "thread" => DiskStorage::new(directory, options(Engine::Thread)),
        _ => DiskStorage::new(directory, DiskOptions::default()),
    }
}

fn options(role: &str) -> Options {
    if role == "growing" { Options::default() } else { small() }
}

/// The expected payload for an LSN.
fn record(number: u64) -> Vec<u8> {
    payload(number, (number * 37 % 3000) as usize)
}

/// The work of a child process.
fn write_until_killed(role: &str) -> ! {
    let directory = std::env::var(DIRECTORY).unwrap();
    if role == "io_uring denied" {
        deny_io_uring();
    }
    let (mut log, recovered) = Log::open(storage(role, Path::new(&directory)), options(role)).unwrap();
    let mut last = recovered.durable.0;
    drop(recovered);
    report(&log.write_path());
    loop {
        // 400 records are more than the first segments of a growing log can hold.
        let records = if role == "growing" && log.stats().groups % 30 == 9 { 400 } else { 1 + last % 5 };
        for _ in 0..records {
            last += 1;
            log.append(1, &record(last)).unwrap();
        }
        let stamp = stamp(1, last);
        while log.submit(&stamp).unwrap().is_none() {
            log.wait().unwrap();
        }
        // Injected bug: acknowledge before the sync.
        if role.ends_with("early") || role.ends_with("stuck") {
            report(&last.to_string());
        }
        let group = log.wait().unwrap().unwrap();
        let durable = group.header().last().0;
        report(&durable.to_string());
        if last % 64 < 5 {
            // Fails if the previous image is still being written.
            let _ = log.save_image(Lsn(durable), Box::new(move |out| out.write_all(&record(durable))));
        }
    }
}

fn report(line: &str) {
    let mut out = std::io::stdout().lock();
    writeln!(out, "> {line}").and_then(|()| out.flush()).expect("a parent that listens");
}

struct Running {
    child: Child,
    lines: Box<dyn Iterator<Item = String>>,
}

impl Running {
    fn start(role: &str, directory: &Path) -> Running {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "crash::durable_records_survive_kill_with_a_log_thread", "--nocapture"])
            .env(ROLE, role)
            .env(DIRECTORY, directory)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let said = lines.map_while(Result::ok).filter_map(|line| {
            // The first one may share its line with the test runner's.
            line.split_once("> ").map(|(_, said)| said.to_owned())
        });
        Running { child, lines: Box::new(said) }
    }

    fn line(&mut self) -> String {
        self.lines.next().expect("a child that says something")
    }

    /// Kills the child after `lines` lines, and returns the last LSN that it acknowledged before dying.
    fn kill_after(mut self, lines: u64) -> u64 {
        let mut acknowledged = 0;
        for _ in 0..lines {
            acknowledged = self.line().parse().unwrap();
        }
        self.child.kill().unwrap();
        for line in self.lines.by_ref() {
            // A truncated line is not an acknowledgement.
            acknowledged = line.parse().unwrap_or(acknowledged).max(acknowledged);
        }
        self.child.wait().unwrap();
        acknowledged
    }
}

/// Recovers the directory, verifies its records, and returns the last durable LSN.
fn found(role: &str, directory: &Path) -> u64 {
    let (_, recovered) = Writer::open(storage(role, directory), options(role));
    let covered = recovered.image.as_ref().map_or(0, |image| image.covers.0);
    if let Some(image) = &recovered.image {
        assert_eq!(image.bytes(), record(covered));
    }
    let found = records(&recovered);
    for (number, (_, payload)) in (covered + 1..).zip(&found) {
        assert!(*payload == record(number), "record {number}");
    }
    recovered.durable.0
}

fn killed_again_and_again(role: &str) {
    let seed = seed();
    let mut random = Random(seed);
    let directory = tempfile::tempdir().unwrap();
    for cycle in 0..12 {
        let mut running = Running::start(role, directory.path());
        running.line();
        let acknowledged = running.kill_after(1 + random.below(60));
        let found = found(role, directory.path());
        assert!(found >= acknowledged, "seed {seed}, cycle {cycle}: {acknowledged} acknowledged, {found} found");
    }
}

#[test]
fn durable_records_survive_kill_with_the_default_engine() {
    killed_again_and_again("auto");
}

/// This test is also the entry point of all child processes.
#[test]
fn durable_records_survive_kill_with_a_log_thread() {
    if let Ok(role) = std::env::var(ROLE) {
        write_until_killed(&role);
    }
    killed_again_and_again("thread");
}

#[test]
fn durable_records_survive_kill_while_the_log_grows() {
    killed_again_and_again("growing");
}

#[test]
fn durable_records_survive_kill_on_lossy_storage() {
    killed_again_and_again("lossy");
}

#[test]
fn lossy_storage_exposes_acknowledgement_before_sync() {
    let directory = tempfile::tempdir().unwrap();
    let mut running = Running::start("lossy and stuck", directory.path());
    running.line();
    let acknowledged = running.kill_after(1);
    assert!(acknowledged > 0);
    assert_eq!(found("lossy and stuck", directory.path()), 0, "nothing reached the file");

    // With a normal delay a few kills expose the injected bug: each acknowledgement is 1 ms early.
    let mut kills = 0;
    loop {
        let directory = tempfile::tempdir().unwrap();
        let mut running = Running::start("lossy and early", directory.path());
        running.line();
        let acknowledged = running.kill_after(3);
        if found("lossy and early", directory.path()) < acknowledged {
            break;
        }
        kills += 1;
        assert!(kills < 200, "the fault was not found");
    }
}

#[test]
fn dropped_lossy_storage_loses_unsynced_writes() {
    let directory = tempfile::tempdir().unwrap();
    let (mut writer, _) = Writer::open(storage("lossy", directory.path()), small());
    writer.commit(1, b"synced");
    let durable = writer.end();
    let stuck = storage("lossy and stuck", directory.path());
    let mut writer = Writer::reopen(stuck, small(), &durable);
    writer.append(1, b"never synced").unwrap();
    writer.log.submit(&writer.stamp()).unwrap().unwrap();
    assert_eq!(writer.log.poll().unwrap().map(|group| *group.header()), None);
    drop(writer);
    Writer::reopen(storage("lossy", directory.path()), small(), &durable);
}

#[test]
fn locked_directory_refuses_a_second_process() {
    let directory = tempfile::tempdir().unwrap();
    let mut running = Running::start("auto", directory.path());
    running.line();
    let refused = Log::open(storage("auto", directory.path()), small()).err().unwrap();
    let OpenError::Locked { directory: named } = &refused else { panic!("{refused}") };
    assert_eq!(*named, directory.path().display().to_string());
    let acknowledged = running.kill_after(1);
    assert!(found("auto", directory.path()) >= acknowledged);
}

#[test]
fn a_log_dropped_in_flight_writes_its_own_bytes() {
    for engine in [Engine::Auto, Engine::Thread] {
        for sync in [SyncMode::Direct, SyncMode::Buffered] {
            let directory = tempfile::tempdir().unwrap();
            let open = || DiskStorage::new(directory.path(), DiskOptions { engine, sync });
            let options = Options { segment_bytes: 4 << 20, segments_ahead: 1, ..Options::default() };
            let mut taken = Vec::new();
            for round in 0..10 {
                let mut writer = Writer::reopen(open(), options.clone(), &taken);
                // One that fits the registered part of a buffer, and one that does not.
                writer.append(1, &payload(round, if round % 2 == 0 { 100_000 } else { 2_000_000 })).unwrap();
                let stamp = writer.stamp();
                while writer.log.submit(&stamp).unwrap().is_none() {
                    writer.settle();
                }
                taken = writer.end();
                // Overwrite any memory that was just freed.
                let garbage: Vec<Vec<u8>> = (0..8).map(|_| vec![0xee; 2_200_000]).collect();
                assert!(std::hint::black_box(garbage).len() == 8);
            }
            Writer::reopen(open(), options, &taken);
        }
    }
}

#[test]
fn denied_io_uring_falls_back_to_a_thread() {
    let directory = tempfile::tempdir().unwrap();
    let mut running = Running::start("io_uring denied", directory.path());
    let write_path = running.line();
    assert!(write_path.starts_with("a log thread, since io_uring is denied (Operation not permitted"), "{write_path}");
    let acknowledged = running.kill_after(20);
    assert!(found("", directory.path()) >= acknowledged);
}

/// Makes `io_uring_setup` fail with `EPERM` on this thread, as it does in many containers.
fn deny_io_uring() {
    let statement = |code: u32, jump_true: u8, jump_false: u8, k: u32| libc::sock_filter {
        code: code as u16,
        jt: jump_true,
        jf: jump_false,
        k,
    };
    let mut program = [
        // The number of the call is the first word.
        statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0),
        statement(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 1, libc::SYS_io_uring_setup as u32),
        statement(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32),
        statement(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let filter = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
    // SAFETY: both calls only read their arguments, and `filter` points to a program that lives until they return.
    let answers = unsafe {
        [
            libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0),
            libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const filter),
        ]
    };
    assert_eq!(answers, [0, 0], "{}", std::io::Error::last_os_error());
}
