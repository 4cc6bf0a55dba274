//! `seriatim tables jobs`, and the queues in a table server's metrics and details.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use seriatim_client::tables::{FollowOptions, Selection, Tables};
use seriatim_core::tuple;
use seriatim_kit::{TIMEOUT, until, wait_until};
use seriatim_net::Tokens;
use seriatim_wire::tables::TableOp;
use seriatim_wire::tables::jobs::{Fate, Policy, Report, Take, TakenJob, WorkerAction, WorkerAnswer, WorkerCall};
use seriatim_wire::{FrameBuffer, Hello, Role};

use crate::common::observed::{Observed, samples};
use crate::common::{Ended, command};

const HOUR_MS: u64 = 3_600_000;

/// A worker of the queue `mails`, which gives each job one attempt.
struct Worker {
    stream: TcpStream,
    input: FrameBuffer,
    policy: Policy,
}

impl Worker {
    fn connect(server: &Observed, lease_ms: u64) -> Worker {
        let stream = TcpStream::connect(&server.address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).and(stream.set_nodelay(true)).unwrap();
        let policy = Policy { lease_ms: NonZeroU64::new(lease_ms).unwrap(), attempts_max: 1, first_pause_ms: 0 };
        let (mut worker, mut hello) = (Worker { stream, input: FrameBuffer::new(1 << 20), policy }, Vec::new());
        Hello::new(1).encode(&mut hello, 1);
        worker.exchange(&hello);
        worker
    }

    fn exchange(&mut self, request: &[u8]) -> Vec<u8> {
        self.stream.write_all(request).unwrap();
        loop {
            match self.input.next_frame().unwrap() {
                Some(frame) => return frame.body.to_vec(),
                None => assert!(self.input.read_from(&mut self.stream).unwrap() > 0, "the server has closed"),
            }
        }
    }

    fn call(&mut self, action: WorkerAction<'_>) -> WorkerAnswer {
        let (call, mut request) = (WorkerCall { queue: "mails", action }, Vec::new());
        let mut frame = TableOp::Worker.request(&mut request, 2);
        call.put(frame.body());
        frame.finish();
        WorkerAnswer::decode_reply(&call, &self.exchange(&request)).unwrap().unwrap()
    }

    fn try_take(&mut self) -> Option<TakenJob> {
        match self.call(WorkerAction::Take(Take { worker: 1, process: 1, policy: self.policy, wait_ms: 50 })) {
            WorkerAnswer::Taken(job) => job,
            other => panic!("{other:?}"),
        }
    }

    fn take(&mut self) -> TakenJob {
        until("a job is due", || self.try_take())
    }

    fn give_up(&mut self, job: &TakenJob, error: &str) {
        let answer = self.call(WorkerAction::Report(&job.receipt, Report::Fail(self.policy, error)));
        assert_eq!(answer, WorkerAnswer::Failed(Fate::GivenUp));
    }
}

/// Enqueues a job and has it given up. Returns its ID.
fn give_up(server: &Observed, payload: &[u8], error: &str) -> String {
    server.open(None).enqueue("mails", payload).unwrap();
    let mut worker = Worker::connect(server, HOUR_MS);
    let job = worker.take();
    worker.give_up(&job, error);
    job.id
}

fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

/// Imports rows of this kind with these keys.
fn import(server: &Observed, table: &str, kind: &str, keys: impl IntoIterator<Item = Vec<u8>>) {
    let line = |key: Vec<u8>| {
        let key = String::from_iter(key.iter().map(|byte| format!("{byte:02x}")));
        format!("{}\n", json!({ "table": table, "kind": kind, "key_hex": key, "value": "payload" }))
    };
    let file = tempfile::Builder::new().suffix(".jsonl").tempfile().unwrap();
    fs::write(&file, String::from_iter(keys.into_iter().map(line))).unwrap();
    server.run(&format!("tables import {} --addr {}", file.path().display(), server.address)).prints(0, "");
}

fn job_keys(due_ms: u64, count: u64, attempts: u64) -> impl Iterator<Item = Vec<u8>> {
    (0..count).map(move |index| tuple::pack((due_ms + index, 1_000_000_000 + index, 0u32, attempts)))
}

/// Writes jobs that are given up as plain rows, so that they can have any time.
fn put_failed_jobs(db: &Tables, due_ms: u64, count: u64) {
    db.run(|tx| job_keys(due_ms, count, 1).try_for_each(|key| tx.put("mails.failed", key, "payload"))).unwrap();
}

fn jobs(server: &Observed, words: &str) -> Ended {
    server.run(&format!("tables jobs {words} --addr {}", server.address))
}

fn json_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| line.parse().unwrap()).collect()
}

/// A queue's length, age and failed jobs in the metrics, once all three are measured.
fn gauges(metrics: &BTreeMap<String, f64>, queue: &str) -> Option<[u64; 3]> {
    let gauge = |name| metrics.get(&format!("seriatim_tables_queue_{name}{{queue=\"{queue}\"}}")).map(|it| *it as u64);
    Some([gauge("jobs")?, gauge("oldest_due_seconds")?, gauge("failed_jobs")?])
}

#[test]
fn given_up_jobs_are_listed_retried_and_cancelled() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start(home.path(), "--data shop");
    server.open(None).put("users", "alice", "no job").unwrap();
    let began_ms = now_ms();
    let alice = give_up(&server, b"alice", "mailbox is full\u{1b}[2J\nin send");
    let bob = give_up(&server, b"\xffbob", "no such user");

    let failed = json_lines(&jobs(&server, "failed mails -o json").prints(0, &alice));
    let expected = json!([alice, 1, "mailbox is full\u{1b}[2J\nin send", "alice"]);
    assert_eq!(json!([failed[0]["id"], failed[0]["attempts"], failed[0]["error"], failed[0]["payload"]]), expected);
    assert_eq!(json!([failed.len(), failed[1]["payload_hex"]]), json!([2, "ff626f62"]));
    assert!(failed[0]["failed_at_ms"].as_u64().unwrap().abs_diff(began_ms) < HOUR_MS / 2, "{failed:?}");
    let first = jobs(&server, "failed mails --limit 1").prints(0, "\t\"mailbox is full\\u{1b}[2J\"\talice");
    assert_eq!(first.lines().count(), 1);

    let retried = jobs(&server, &format!("retry mails {alice} {alice} 1000000000-7 -o json")).prints(3, "");
    let expected = json!({ "changed": true, "queue": "mails", "retried": 1, "missing": ["1000000000-7"] });
    assert_eq!(json_lines(&retried), [expected]);
    let again = Worker::connect(&server, HOUR_MS).take();
    assert_eq!((again.id.as_str(), again.attempt), (alice.as_str(), 1));
    put_failed_jobs(&server.open(None), began_ms, 1);
    let unrecorded = tuple::pack((began_ms, 1_u64 << 62, 0, 1));
    server.open(None).put("mails.failed", unrecorded, "payload").unwrap();
    let waiting = tuple::pack((began_ms + HOUR_MS, 1_u64 << 62, 1, 1));
    import(&server, "mails", "plain", [waiting]);
    jobs(&server, &format!("cancel mails 1000000000-0 {0}-0 {0}-1", 1_u64 << 62)).prints(0, "cancelled 3 jobs");
    jobs(&server, "retry mails 17").fails(2, "two numbers joined by");
    jobs(&server, "retry mails").fails(2, "ID");

    drop(server);
    let stopped =
        |words: &str| Ended::after(command(&format!("tables jobs {words} --data shop")).current_dir(home.path()));
    let queues = &json_lines(&stopped("ls -o json").prints(0, ""))[0]["queues"];
    let mails = json!({
        "name": "mails", "jobs": 1, "jobs_accuracy": "counted", "oldest_due_ms": 0,
        "failed_jobs": 1, "failed_jobs_accuracy": "counted",
    });
    assert_eq!(*queues, json!([mails]));
    stopped(&format!("cancel mails {alice} {bob}")).prints(0, "cancelled 2 jobs");
    stopped(&format!("cancel mails {bob}")).prints(3, "cancelled 0 jobs");
}

#[test]
fn two_exports_give_a_job_once_with_or_without_their_kind() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start(home.path(), "--dev");
    let export = || server.run(&format!("tables export --table mails --addr {}", server.address)).prints(0, "");
    server.open(None).enqueue("mails", "pay 25").unwrap();
    let night = export();
    let job = Worker::connect(&server, 1).take();
    let morning = export();
    assert!(night != morning && night.contains(r#""kind":"queue","#), "{night}");

    for kind in [r#""kind":"queue","#, ""] {
        let target = Observed::start(home.path(), "--dev");
        for rows in [&night, &morning] {
            fs::write(home.path().join("rows.jsonl"), rows.replace(r#""kind":"queue","#, kind)).unwrap();
            target.run(&format!("tables import rows.jsonl --existing keep --addr {}", target.address)).prints(0, "");
        }
        assert_eq!(Worker::connect(&target, HOUR_MS).take().id, job.id);
        assert_eq!(target.open(None).count(&Selection::table("mails")).unwrap(), 1, "{kind}");
    }
}

#[test]
fn import_keeps_jobs_and_rows_apart() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start(home.path(), "--dev");
    let db = server.open(None);
    db.enqueue("mails", "job").unwrap();
    db.put("users", "alice", "no job").unwrap();
    let run = |words: &str| server.run(&format!("tables {words} --addr {}", server.address));
    for (table, other) in [("mails", "users"), ("users", "mails")] {
        run(&format!("export --table {table} --to {table}.jsonl")).prints(0, "");
        run(&format!("import {table}.jsonl --table {other}")).fails(1, "is no job");
        assert_eq!(db.count(&Selection::table(other)).unwrap(), 1);
    }
    let job = json_lines(&fs::read_to_string(home.path().join("mails.jsonl")).unwrap()).remove(0);
    let expiring =
        json!({ "table": "mails", "key_hex": job["key_hex"], "value": "job", "expires_ms": now_ms() + HOUR_MS });
    fs::write(home.path().join("expiring.jsonl"), format!("{expiring}\n")).unwrap();
    run("import expiring.jsonl --existing overwrite").fails(1, "must not expire");
    run("empty mails --yes").prints(0, "");
    run("export --table mails").prints(0, r#"{"table":"mails","kind":"queue","empty":true}"#);
}

#[test]
fn export_of_a_queue_with_a_stray_row_can_be_imported() {
    let home = tempfile::tempdir().unwrap();
    Observed::start(home.path(), "--data shop").open(None).enqueue("mails", "job").unwrap();
    let db = seriatim_kv::Db::open(home.path().join("shop")).unwrap();
    db.run(|tx| tx.put(&db.table("mails"), b"17", b"no job")).unwrap();
    drop(db);
    let run = |words: &str| Ended::after(command(&format!("tables {words}")).current_dir(home.path())).prints(0, "");
    run("export --data shop --to rows.jsonl");
    run("init --data copy");
    run("import rows.jsonl --data copy");
    assert_eq!(json_lines(&run("export --data copy")).len(), 2);
}

#[test]
fn dropped_queue_is_put_back_and_keeps_its_kind_in_a_backup() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start(home.path(), "--data shop");
    let db = server.open(None);
    let run = |words: &str| server.run(&format!("tables {words} --addr {}", server.address));
    db.enqueue("mails", "job").unwrap();
    let moment = db.follow(FollowOptions::default()).unwrap().position();
    run("drop mails --yes").prints(0, "");
    run("backup --to backup").prints(0, "");
    run(&format!("put-back --table mails --at {moment}")).prints(0, "put back 1 of 1 rows");
    assert_eq!(Worker::connect(&server, HOUR_MS).take().payload, b"job");
    run("backup --to backup").prints(0, "");
    server.run("tables export --backup backup --table mails").prints(0, r#""kind":"queue""#);
}

#[test]
fn put_back_does_not_double_a_job_that_has_moved() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start(home.path(), "--data shop");
    let db = server.open(None);
    db.enqueue("mails", "given up").unwrap();
    db.enqueue("mails", "running").unwrap();
    let moment = db.follow(FollowOptions::default()).unwrap().position();
    let mut worker = Worker::connect(&server, HOUR_MS);
    let job = worker.take();
    worker.give_up(&job, "no such user");
    worker.take();
    let counts_after = |flags: &str| {
        server
            .run(&format!("tables put-back --table mails --at {moment} --addr {} {flags}", server.address))
            .prints(0, "");
        ["mails", "mails.failed"].map(|table| db.count(&Selection::table(table)).unwrap())
    };
    assert_eq!(counts_after(""), [1, 1]);
    assert_eq!(counts_after("--overwrite"), [2, 0]);
    assert_eq!([worker.take(), worker.take()].map(|job| job.attempt), [1, 1]);
}

#[test]
fn second_put_back_does_not_double_a_finished_job() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start(home.path(), "--data shop");
    let db = server.open(None);
    let position = || db.follow(FollowOptions::default()).unwrap().position();
    db.enqueue("mails", "finished").unwrap();
    let (waiting, mut worker) = (position(), Worker::connect(&server, HOUR_MS));
    let job = worker.take();
    let running = position();
    worker.call(WorkerAction::Report(&job.receipt, Report::Complete));
    for moment in [running, waiting] {
        server.run(&format!("tables put-back --table mails --at {moment} --addr {}", server.address)).prints(0, "");
        assert_eq!(db.count(&Selection::table("mails")).unwrap(), 1);
    }
}

#[test]
fn put_back_beside_a_worker_deletes_only_newer_jobs() {
    const JOBS: u64 = 200;
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start(home.path(), "--data shop");
    let db = server.open(None);
    db.run(|tx| (0..JOBS).try_for_each(|_| tx.enqueue("mails", "of the moment"))).unwrap();
    let moment = db.follow(FollowOptions::default()).unwrap().position();
    db.enqueue_after("mails", "newer", Duration::from_secs(3600)).unwrap();
    let mut worker = Worker::connect(&server, HOUR_MS);
    worker.take();
    let put_back = |flags: &str| {
        let words = format!("tables put-back --table mails --at {moment} --overwrite --delete-newer -o json");
        server.run(&format!("{words} --addr {} {flags}", server.address))
    };
    let (planned, is_over) = (put_back("--dry-run"), AtomicBool::new(false));
    (1..JOBS).for_each(|_| drop(worker.take()));
    let done = thread::scope(|scope| {
        // The worker moves each job again as soon as the job is put back.
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                worker.try_take();
            }
        });
        let done = put_back("");
        is_over.store(true, Ordering::Relaxed);
        done
    });
    assert_eq!([planned, done].map(|ended| json_lines(&ended.prints(0, ""))[0]["deleted"]["count"].clone()), [1, 1]);
    assert_eq!(db.count(&Selection::table("mails")).unwrap(), JOBS);
}

#[test]
fn put_back_takes_no_rows_of_an_application_for_one_job() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start(home.path(), "--data shop");
    let db = server.open(None);
    let key = |day: u64| tuple::pack((1_790_000_000_000 + day * 24 * HOUR_MS, 1_790_000_000_123_456_789_u64, 1, 0));
    db.run(|tx| (0..3).try_for_each(|day| tx.put("logins", key(day), "of one user"))).unwrap();
    let moment = db.follow(FollowOptions::default()).unwrap().position();
    for (day, flags) in [(0, ""), (1, ""), (2, "--overwrite")] {
        db.delete("logins", key(day)).unwrap();
        let words = format!("tables put-back --table logins --at {moment} --addr {} {flags}", server.address);
        server.run(&words).prints(0, "put back 1 of 3 rows");
        assert_eq!(db.count(&Selection::table("logins")).unwrap(), 3);
    }
}

#[test]
fn queue_without_workers_may_have_the_name_of_a_failed_table() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start(home.path(), "--dev");
    server.open(None).enqueue("payment.failed", "tell the customer").unwrap();
    let queues = &json_lines(&jobs(&server, "ls -o json").prints(0, ""))[0]["queues"];
    let listed = |queue: &Value| json!([queue["name"], queue["jobs"], queue["failed_jobs"]]);
    assert_eq!(Vec::from_iter(queues.as_array().unwrap().iter().map(listed)), [json!(["payment.failed", 1, 0])]);
    let [length, _, failed] = until("the queue is measured", || gauges(&server.metrics(), "payment.failed"));
    assert_eq!((length, failed, gauges(&server.metrics(), "payment")), (1, 0, None));
}

#[test]
fn commands_tell_a_queue_from_a_table_with_rows() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start(home.path(), "--dev");
    let db = server.open(None);
    db.enqueue("mails", "hello").unwrap();
    db.put("orders", "17", "2 apples").unwrap();
    let run = |command: String| server.run(&format!("tables {command} --addr {}", server.address));
    run("create mails".into()).prints(0, "there is already table \"mails\" (queue)");
    let file = home.path().join("mails.jsonl");
    run(format!("export --table mails --to {}", file.display())).prints(0, "");
    run(format!("import {} --table orders --dry-run", file.display())).fails(1, "has a row that is no job");
}

#[test]
fn retry_of_all_takes_each_job_once_beside_a_worker() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start(home.path(), "--dev");
    server.run(&format!("tables create mails --kind queue --addr {}", server.address)).prints(0, "(queue)");
    // The keys of jobs that are given up again lie between these two groups, and so ahead of the command.
    put_failed_jobs(&server.open(None), now_ms() - HOUR_MS, 600);
    let last = tuple::pack((now_ms() + 2 * HOUR_MS, 2_000_000_000u64, 0u32, 1u64));
    server.open(None).put("mails.failed", last, "payload").unwrap();
    let is_over = AtomicBool::new(false);
    let retried = thread::scope(|scope| {
        let mut worker = Worker::connect(&server, HOUR_MS);
        let is_over = &is_over;
        scope.spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                if let Some(job) = worker.try_take() {
                    worker.give_up(&job, "still broken");
                }
            }
        });
        let retried = jobs(&server, "retry mails --all");
        is_over.store(true, Ordering::Relaxed);
        retried
    });
    retried.prints(0, "retried 601 jobs");
}

#[test]
fn only_a_due_job_without_a_live_worker_has_an_age() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start(home.path(), "--dev");
    let db = server.open(None);
    let age_ms =
        || json_lines(&jobs(&server, "ls -o json").prints(0, "mails"))[0]["queues"][0]["oldest_due_ms"].clone();
    db.enqueue_after("mails", "later", Duration::from_secs(3600)).unwrap();
    db.enqueue("mails", "long").unwrap();
    assert!(age_ms().as_u64() > Some(0));

    let mut worker = Worker::connect(&server, 1);
    let job = worker.take();
    let mut report = |report| worker.call(WorkerAction::Report(&job.receipt, report));
    report(Report::Renew(NonZeroU64::new(HOUR_MS).unwrap()));
    assert_eq!(age_ms(), 0, "the job's key is due, and its lease is renewed");
    report(Report::Release);
    wait_until("the released job ages, although its renewal lasts", || age_ms().as_u64() > Some(0));
}

#[test]
fn queues_without_workers_are_in_the_metrics_after_a_restart() {
    let home = tempfile::tempdir().unwrap();
    let server = Observed::start(home.path(), "--data shop");
    give_up(&server, b"alice", "mailbox is full");
    wait_until("the failure is counted", || {
        let metrics = server.metrics();
        let counter = |name| metrics.get(&format!("seriatim_tables_queue_{name}_total{{queue=\"mails\"}}"));
        ["failed_attempts", "given_up_jobs"].map(counter) == [Some(&1.0); 2]
    });
    import(&server, "reports", "queue", job_keys(now_ms() - HOUR_MS, 3, 0));
    server.open(None).put("users", "alice", "no job").unwrap();
    drop(server);

    let server = Observed::start(home.path(), "--data shop");
    let [length, age, failed] = until("the backlog is measured", || gauges(&server.metrics(), "reports"));
    assert!((length, failed) == (3, 0) && (3599..4000).contains(&age), "{length} {age} {failed}");
    assert_eq!(until("the failed job is measured", || gauges(&server.metrics(), "mails")), [0, 0, 1]);
    wait_until("the age grows without a commit", || gauges(&server.metrics(), "reports").unwrap()[1] > age);
    let details = server.json("/details", None);
    let listed = |queue: &Value| json!([queue["name"], queue["jobs"], queue["failed_jobs"]]);
    let listed = Vec::from_iter(details["queues"].as_array().unwrap().iter().map(listed));
    assert_eq!(listed, [json!(["mails", 0, 1]), json!(["reports", 3, 0])]);
    assert!(
        details["tables"][3]["name"] == "users" && details["tables"][3]["rows"].is_null(),
        "a scrape has measured it"
    );
    server.run(&format!("top --samples 1 --every-secs 0.1 --admin {}", server.admin)).prints(0, "given up 1");
}

#[test]
fn names_of_queues_are_limited_and_for_admins() {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("tokens"), Tokens::line(Role::Admin, "boss", "boss-secret")).unwrap();
    let boss = Some("boss-secret");
    let server = Observed::start(home.path(), "--dev --tokens tokens");
    let fill = |tx: &seriatim_client::tables::Tx| {
        tx.enqueue("a\"\n\u{1b}", "job")?;
        (0..102).try_for_each(|index| tx.enqueue(&format!("tenant{index:03}"), "job"))
    };
    server.open(boss).run(fill).unwrap();
    wait_until("all queues are measured", || gauges(&server.metrics(), "").is_some_and(|[length, ..]| length == 103));
    assert!(!server.ask("GET /metrics", None).1.contains("tenant"));
    let metrics = samples(&server.ask("GET /metrics", boss).1);
    assert_eq!(metrics.keys().filter(|name| name.starts_with("seriatim_tables_queue_jobs{")).count(), 101);
    let lengths = [r#"a\"\\n\\u{1b}"#, "tenant098", ""].map(|queue| gauges(&metrics, queue).map(|[length, ..]| length));
    assert_eq!(lengths, [Some(1), Some(1), Some(3)]);
    drop(server);

    let server = Observed::start(home.path(), "--dev --tokens tokens --public-queue-names");
    server.open(boss).enqueue("mails", "job").unwrap();
    until("everybody gets the name", || gauges(&server.metrics(), "mails"));
}
