//! The table servers. Each drives a production board as `kv/src/hosted/jobs/` and the table server's dispatcher do: it
//! batches takes and reports, keeps the takes that found no job, and wakes them only for the board's prospects.

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::Mutex;

use seriatim_core::CommitNumber;
use seriatim_kv::jobs::{Board, JobKey, Pass, Place, Policy, Report, Taker, WorkerAnswer};

use super::calls::{Attempt, Call, Reply, Request, TAKE_WAIT_MS};
use super::checker::{Change, Fact, Holder, job_of_payload};
use super::tables::Transaction;
use super::{QUEUE, QueueRun};
use crate::invariants;
use crate::mutex::lock;
use crate::probes::JobProbe;
use crate::violation::{CheckResult, ensure};

/// After a start or an outage, the workers have this long to renew their leases.
const GRACE_MS: u64 = 3_000;
/// After this many lost conflicts in a row, the workers get an error.
const TRIES_MAX: u32 = 8;
/// After a lost conflict, a server passes over some jobs for this long.
const CONTENDED_MS: u64 = 500;

pub(super) struct Server<'b> {
    board: &'b Mutex<Board>,
    pub starts: u64,
    pub crashes: u64,
    /// No lease may lapse before this time.
    pub grace_until_ms: u64,
    /// The last commit that the board has got, or `None` while the server does not follow the feed.
    position: Option<u64>,
    /// The deleted rows that scans have passed since the server has begun to follow the feed.
    passed_rows: BTreeSet<Vec<u8>>,
    contended_until_ms: u64,
    /// The calls that wait for a job, for a transaction of takes, and for one of reports.
    idle: Vec<u64>,
    takes: Lane,
    reports: Lane,
}

#[derive(Default)]
struct Lane {
    calls: Vec<u64>,
    running: usize,
}

impl Lane {
    fn next_batch(&mut self, batches_max: usize) -> Option<Vec<u64>> {
        if self.calls.is_empty() || self.running >= batches_max {
            return None;
        }
        self.running += 1;
        Some(take(&mut self.calls))
    }
}

impl<'b> Server<'b> {
    pub fn new(board: &'b Mutex<Board>) -> Server<'b> {
        Server {
            board,
            starts: 0,
            crashes: 0,
            grace_until_ms: 0,
            position: None,
            passed_rows: BTreeSet::new(),
            contended_until_ms: 0,
            idle: Vec::new(),
            takes: Lane::default(),
            reports: Lane::default(),
        }
    }

    fn is_up(&self) -> bool {
        self.starts > self.crashes
    }

    fn grant_grace(&mut self, from_ms: u64) {
        self.grace_until_ms = self.grace_until_ms.max(from_ms + GRACE_MS);
        lock(self.board).grace_until_ms = self.grace_until_ms;
    }
}

impl<'b> QueueRun<'b> {
    pub(super) fn start_server(&mut self, index: usize) {
        self.note("server starts", &[("server", index as u64)]);
        let mut board = Board::default();
        (board.fresh_max, board.injected_bug) = (self.knobs.fresh_max, self.tables.bug);
        let from_ms = self.now_ms().max(self.outage_until_ms);
        let server = &mut self.servers[index];
        *lock(server.board) = board;
        server.starts += 1;
        server.grant_grace(from_ms);
    }

    pub(super) fn crash_server(&mut self, index: usize) {
        let Server { board, starts, crashes, .. } = self.servers[index];
        if starts == crashes {
            return;
        }
        self.note("server crashes", &[("server", index as u64)]);
        self.servers[index] = Server { starts, crashes: starts, ..Server::new(board) };
        let calls = self.calls.iter().filter(|(_, call)| call.server == index).map(|(number, _)| *number);
        for call in Vec::from_iter(calls) {
            self.reply(call, Reply::Error);
        }
        self.after((10, 2_000), move |run| {
            run.start_server(index);
            Ok(())
        });
    }

    /// The sequencer has dropped entries that the server has not read.
    pub(super) fn lose_feed(&mut self, index: usize) {
        self.note("feed is lost", &[("server", index as u64)]);
        self.hit(JobProbe::FeedLost, self.servers[index].position.is_some());
        let server = &mut self.servers[index];
        server.position = None;
        server.passed_rows.clear();
        lock(server.board).retain(|_| false);
    }

    pub(super) fn begin_outage(&mut self) {
        let time_ms = self.rng.u64(..4_000);
        self.note("outage", &[("ms", time_ms)]);
        self.outage_until_ms = self.outage_until_ms.max(self.now_ms() + time_ms);
        for server in &mut self.servers {
            server.grant_grace(self.outage_until_ms);
        }
    }

    /// Sends the last commit to the boards.
    pub(super) fn publish(&mut self) {
        let csn = self.tables.csn();
        for server in 0..self.servers.len() {
            self.after((0, self.knobs.feed_lag_ms), move |run| {
                run.follow(server, csn);
                run.wake_takes(server)
            });
        }
    }

    /// Gives a board the feed up to this commit.
    fn follow(&mut self, server: usize, until: u64) {
        let Server { board, position: Some(position), .. } = &mut self.servers[server] else { return };
        let mut board = lock(board);
        while *position < until {
            let entry = &self.tables.feed[*position as usize];
            *position += 1;
            if entry.empties {
                board.note_cleared(QUEUE);
            }
            for (key, value_bytes) in &entry.changes {
                match value_bytes {
                    Some(bytes) => board.note_put(QUEUE, key, *bytes, (CommitNumber(*position), entry.now_ms)),
                    None => board.note_delete(QUEUE, key),
                }
            }
        }
    }

    /// Sends a worker's request to the server of its process.
    pub(super) fn call(
        &mut self,
        worker: usize,
        request: Request,
        on_reply: impl FnOnce(&mut Self, Reply) -> CheckResult + 'b,
    ) {
        self.last_call += 1;
        let (call, server) = (self.last_call, self.process_of(worker).server);
        self.calls.insert(call, Call { server, worker, request, sent_ms: self.now_ms(), on_reply: Box::new(on_reply) });
        self.soon(move |run| {
            match run.calls.get(&call).map(|call| call.request.clone()) {
                None => {}
                Some(_) if !run.servers[server].is_up() => run.reply(call, Reply::Error),
                Some(Request::Take) => run.servers[server].takes.calls.push(call),
                Some(Request::Save(attempt)) => run.save(server, call, attempt),
                Some(_) => run.servers[server].reports.calls.push(call),
            }
            run.dispatch(server)
        });
    }

    fn reply(&mut self, call: u64, reply: Reply) {
        let Call { worker, on_reply, .. } = self.calls.remove(&call).expect("a call has one reply");
        let reply = if self.is_unlucky(60) { Reply::Error } else { reply };
        self.in_worker(worker, (0, self.knobs.latency_ms), move |run| on_reply(run, reply));
    }

    fn taker(&self, call: u64) -> Taker {
        let worker = self.calls[&call].worker;
        Taker { process: self.workers[worker].process as u64, policy: self.process_of(worker).policy }
    }

    fn is_wait_over(&self, call: u64) -> bool {
        self.calls[&call].sent_ms + TAKE_WAIT_MS <= self.now_ms()
    }

    /// Whether the worker of a take has left, or its connection has ended.
    fn is_unwanted(&self, call: u64) -> bool {
        !self.process_of(self.calls[&call].worker).wants_jobs()
    }

    /// Queues the idle takes for which the board may have a job, or which need an answer anyway.
    pub(super) fn wake_takes(&mut self, server: usize) -> CheckResult {
        let idle = take(&mut self.servers[server].idle);
        let processes = idle.iter().map(|call| self.taker(*call).process);
        let prospects = lock(self.servers[server].board).prospects(QUEUE, self.now_ms(), processes);
        for (index, call) in idle.into_iter().enumerate() {
            if self.is_unwanted(call) {
                self.reply(call, Reply::Nothing);
            } else if prospects.get(index) == Some(&true) || self.is_wait_over(call) {
                self.servers[server].takes.calls.push(call);
            } else {
                self.servers[server].idle.push(call);
            }
        }
        self.dispatch(server)
    }

    fn dispatch(&mut self, server: usize) -> CheckResult {
        if let Some(calls) = self.servers[server].takes.next_batch(self.knobs.batches_max) {
            self.take_jobs(server, calls, 1)?;
        }
        if let Some(calls) = self.servers[server].reports.next_batch(self.knobs.batches_max) {
            self.report(server, calls, 1);
        }
        Ok(())
    }

    /// Brings a head so far that this many jobs can be taken.
    fn prepare_head(&mut self, index: usize, jobs: usize, must_be_current: bool) -> CheckResult {
        let csn = self.tables.csn();
        if must_be_current {
            self.follow(index, csn);
        }
        let board = self.servers[index].board;
        let Some(gap) = lock(board).gap_to_scan(QUEUE, self.now_ms(), jobs) else { return Ok(()) };
        let position = self.servers[index].position;
        self.hit(JobProbe::GapScanned, position.is_some() && self.knobs.fresh_max.is_some());
        self.hit(JobProbe::ScanAheadOfFeed, position.is_some_and(|position| position < csn));
        self.servers[index].position.get_or_insert(csn);
        let mut tx = self.tables.begin(self.now_ms());
        let scanned = self.tables.with_queue(&mut tx, |queue| queue.scan_gap(&gap));
        lock(board).fill_gap(QUEUE, &scanned, CommitNumber(csn));
        self.note("scan", &[("server", index as u64), ("deleted", tx.deleted_rows.len() as u64)]);
        self.reads_of_takes += tx.reads;
        // A head that overflows opens gaps again, which may include rows that it has passed.
        let is_new = tx.deleted_rows.into_iter().all(|(key, _)| self.servers[index].passed_rows.insert(key));
        ensure(is_new || self.knobs.fresh_max.is_some(), invariants::FINISHED_READS, || {
            format!("server {index} scans a deleted row again")
        })
    }

    fn begin_pass(&mut self, server: usize, tx: &Transaction) -> Pass<'b> {
        let is_contended = self.now_ms() < self.servers[server].contended_until_ms;
        let skipped = if is_contended { self.rng.usize(..32) } else { 0 };
        Pass::new(self.servers[server].board, CommitNumber(tx.snapshot), skipped)
    }

    /// A take may look for a job that has gone only if the board has not heard of that yet.
    fn check_reads_of_take(&mut self, server: usize, tx: &Transaction) -> CheckResult {
        self.reads_of_takes += tx.reads;
        let position = self.servers[server].position.unwrap_or(0);
        tx.deleted_rows.iter().try_for_each(|(key, csn)| {
            let is_back = self.tables.written_at(Place::Queue, key) > *csn;
            ensure(*csn > position || is_back, invariants::FINISHED_READS, || {
                format!("server {server} has got commit {position}, and reads a job that commit {csn} has deleted")
            })
        })
    }

    fn leased(&self, call: u64, key: &[u8], payload: &[u8], policies: &[Policy]) -> (Fact, Reply) {
        let Call { server, worker, .. } = self.calls[&call];
        let attempt = Attempt { job: job_of_payload(payload), receipt: JobKey::unpack(key).expect("it is a receipt") };
        let change = Change::Leased {
            holder: Holder { worker, receipt: attempt.receipt },
            policies: policies.to_vec(),
            grace_until_ms: self.servers[server].grace_until_ms,
        };
        (Fact::Job(attempt.job, change), Reply::Taken(attempt))
    }

    fn given_up(&self, server: usize, key: JobKey, policies: &[Policy]) -> Fact {
        let grace_until_ms = self.servers[server].grace_until_ms;
        Fact::Job(key.id.index as usize, Change::GivenUp { policies: policies.to_vec(), grace_until_ms })
    }

    fn take_jobs(&mut self, server: usize, calls: Vec<u64>, tries: u32) -> CheckResult {
        let must_be_current = tries > 1 || calls.iter().any(|call| self.is_wait_over(*call));
        self.prepare_head(server, calls.len(), must_be_current)?;
        self.transact(
            Some(server),
            move |run, tx| {
                let takers = Vec::from_iter(calls.iter().map(|call| run.taker(*call)));
                let policies = Vec::from_iter(takers.iter().map(|taker| taker.policy));
                let mut pass = run.begin_pass(server, tx);
                let (taken, failures) =
                    run.tables.with_queue(tx, |queue| Ok((pass.take(queue, &takers)?, take(&mut queue.failures))));
                run.check_reads_of_take(server, tx)?;
                let given_up = failures.iter().filter(|failure| failure.final_error.is_some());
                let mut facts = Vec::from_iter(given_up.map(|failure| run.given_up(server, failure.key, &policies)));
                let mut replies = Vec::new();
                for (call, job) in calls.iter().zip(taken) {
                    let leased = job.map(|job| run.leased(*call, &job.receipt, &job.payload, &policies));
                    let (fact, reply) = leased.unzip();
                    facts.extend(fact);
                    replies.push(reply);
                }
                Ok((facts, (pass, calls, replies)))
            },
            move |run, has_committed, (mut pass, calls, replies)| {
                if !has_committed {
                    run.note("take fails", &[("server", server as u64), ("tries", tries.into())]);
                    pass.withdraw(QUEUE);
                    run.servers[server].contended_until_ms = run.now_ms() + CONTENDED_MS;
                    if run.may_try_again(tries) {
                        return run.take_jobs(server, calls, tries + 1);
                    }
                }
                for (call, reply) in calls.into_iter().zip(replies) {
                    match reply {
                        _ if !has_committed => run.reply(call, Reply::Error),
                        Some(reply) => run.reply(call, reply),
                        None if run.is_wait_over(call) => run.reply(call, Reply::Nothing),
                        None => run.servers[server].idle.push(call),
                    }
                }
                run.servers[server].takes.running -= 1;
                run.wake_takes(server)
            },
        );
        Ok(())
    }

    fn may_try_again(&self, tries: u32) -> bool {
        tries < TRIES_MAX && self.now_ms() >= self.outage_until_ms
    }

    /// The attempt and the report of a call.
    fn report_of(&self, call: u64) -> (Attempt, Report<'_>) {
        let policy = self.taker(call).policy;
        match &self.calls[&call].request {
            Request::Renew(attempt) => (*attempt, Report::Renew(policy.lease_ms)),
            Request::Fail(attempt, error) => (*attempt, Report::Fail(policy, error)),
            Request::Release(attempt) => (*attempt, Report::Release),
            Request::Complete(attempt) => (*attempt, Report::Complete),
            _ => unreachable!("only reports are in this lane"),
        }
    }

    fn report(&mut self, server: usize, calls: Vec<u64>, tries: u32) {
        self.transact(
            Some(server),
            move |run, tx| {
                let reports = Vec::from_iter(calls.iter().map(|call| run.report_of(*call)));
                let by_receipt = Vec::from_iter(reports.iter().map(|(attempt, report)| (attempt.receipt, *report)));
                let answers = run.tables.with_queue(tx, |queue| queue.report(&by_receipt));
                let facts = reports.iter().zip(&answers).map(|(report, answer)| fact_of_report(*report, answer));
                Ok((facts.collect(), (calls, answers, tx.now_ms)))
            },
            move |run, has_committed, (mut calls, answers, now_ms)| {
                if !has_committed && run.may_try_again(tries) {
                    run.report(server, calls, tries + 1);
                    return Ok(());
                }
                let postponed = calls.split_off(answers.len());
                run.hit(JobProbe::ReportsPostponed, !postponed.is_empty());
                run.servers[server].reports.calls.extend(postponed);
                for (call, answer) in calls.into_iter().zip(answers) {
                    if !has_committed {
                        run.reply(call, Reply::Error);
                        continue;
                    }
                    let board = run.servers[server].board;
                    match run.report_of(call) {
                        (attempt, Report::Renew(ms)) => lock(board).note_renewed(attempt.receipt, now_ms + ms.get()),
                        (attempt, _) => lock(board).note_ended(attempt.receipt),
                    }
                    let is_gone = matches!(answer, WorkerAnswer::Found(false));
                    run.reply(call, if is_gone { Reply::Nothing } else { Reply::Done });
                }
                run.servers[server].reports.running -= 1;
                run.wake_takes(server)
            },
        );
    }

    fn save(&mut self, server: usize, call: u64, Attempt { job, receipt }: Attempt) {
        self.transact(
            Some(server),
            move |run, tx| {
                let found = run.tables.with_queue(tx, |queue| queue.finish(receipt));
                Ok((vec![Fact::Job(job, Change::Finished { receipt, found })], ()))
            },
            move |run, has_committed, ()| {
                run.reply(call, if has_committed { Reply::Done } else { Reply::Error });
                Ok(())
            },
        );
    }
}

fn fact_of_report((Attempt { job, receipt }, report): (Attempt, Report<'_>), answer: &WorkerAnswer) -> Fact {
    let change = match (report, answer) {
        (Report::Renew(lease_ms), &WorkerAnswer::Found(found)) => {
            Change::Renewed { receipt, lease_ms: lease_ms.get(), found }
        }
        (Report::Fail(policy, error), &WorkerAnswer::Failed(fate)) => {
            Change::Failed { receipt, policy, error: error.to_owned(), fate }
        }
        (Report::Release, &WorkerAnswer::Found(found)) => Change::Released { receipt, found },
        (Report::Complete, &WorkerAnswer::Found(found)) => Change::Finished { receipt, found },
        _ => panic!("{report:?} has got the answer {answer:?}"),
    };
    Fact::Job(job, change)
}
