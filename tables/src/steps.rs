//! The work on a batch of jobs (client requests), which runs without the server's mutex and may wait for the sequencer
//! and the stores.
//!
//! Most jobs are *steps*: requests of a transaction, each with some writes and then one action, such as a read or the
//! commit. Afterwards each job either has its reply, or names the work queue (lane) in which it goes on.

use seriatim_core::{Status, WritePointer};
use seriatim_kv::hosted::{Held, Host};
use seriatim_kv::{Error, Table};
use seriatim_wire::Role;
use seriatim_wire::tables::replies::{Found, Reply, TableInfo};
use seriatim_wire::tables::{Action, Begin, Call, Failure, FailureKind, Step, Target};

use crate::failure::{self, again, lost};
use crate::follow;
use crate::job::{Job, Request, Work};
use crate::lanes::Lane;

/// Works on the requests of one batch, which was taken from the work queue `lane`.
pub(crate) fn run<'h>(host: &'h Host, lane: Lane, jobs: &mut [Box<Job<'h>>]) {
    match lane {
        Lane::Watch => follow::watch(host, jobs),
        // This queue has no requests, only transactions to abort, and the worker has already dropped those.
        Lane::Abort => {}
        Lane::Poll | Lane::Other => {
            for job in jobs {
                answer_other(host, job);
            }
        }
        Lane::Commit | Lane::Quick | Lane::Queue | Lane::Store => {
            begin(host, lane, jobs);
            let mut ready_to_commit = Vec::new();
            for job in jobs {
                if job.work.held.is_some() && step(host, job) {
                    ready_to_commit.push(&mut **job);
                }
            }
            commit(host, ready_to_commit);
        }
    }
}

/// Begins the transactions of all requests that ask for a new transaction, in one round trip to the sequencer. A
/// request whose begin fails gets that failure as its reply.
fn begin<'h>(host: &'h Host, lane: Lane, jobs: &mut [Box<Job<'h>>]) {
    let mut starts = Vec::new();
    let mut beginning_jobs = Vec::new();
    for job in jobs {
        if let Some(start) = job.work.start.take() {
            starts.push(start);
            beginning_jobs.push(job);
        }
    }
    let results = match beginning_jobs.first_mut().and_then(|job| job.work.run.as_mut()) {
        // A batch from `Lane::Queue` has only one request, whose begin waits at the sequencer for its turn at a hot
        // key.
        Some(run) if lane == Lane::Queue => vec![host.begin(&starts[0], &mut run.attempts)],
        _ => host.begin_all(&starts),
    };
    for (job, result) in beginning_jobs.into_iter().zip(results) {
        match result {
            Ok(held) => {
                job.request.counts.begun.add(1);
                job.work.held = Some(Box::new(held));
            }
            Err(error) => fail(host, &job.request, &mut job.work, &error),
        }
    }
}

/// How far the work on one request of a transaction has come.
enum Progress {
    /// The request is done, with this result.
    Done(Found),
    /// The request has to wait for a store, which would delay the other requests of its batch. It goes on alone, in the
    /// work queue [`Lane::Store`].
    NeedsStore,
    /// The request is a commit, and its writes are in the transaction. The batch sends all its commits together.
    ReadyToCommit,
}

/// Works on one request of an open transaction. Returns true if the transaction is now ready to commit. Otherwise the
/// request has its reply, or has been assigned to [`Lane::Store`], the queue for work that may wait for a store.
fn step(host: &Host, Job { request, work }: &mut Job<'_>) -> bool {
    let Call::Transaction(step) = request.call() else { return false };
    let Some(held) = &mut work.held else { return false };
    match advance(held, &step, &mut work.has_written, work.lane) {
        Ok(Progress::ReadyToCommit) => return true,
        Ok(Progress::NeedsStore) => work.lane = Lane::Store,
        Ok(Progress::Done(found)) => {
            let has_more = match (&step.action, &found) {
                (Action::Get(asked), Found::Values(values)) => values.len() < asked.keys.len(),
                (Action::Count(asked), Found::Counters(counters)) => counters.len() < asked.keys.len(),
                (_, Found::Page(_, may_have_more)) => *may_have_more,
                _ => false,
            };
            // A transaction for a single read ends with its reply, unless the client has to ask for the rest of the
            // result.
            let is_single_read = matches!(step.target, Target::New(Begin { is_once: true, .. }));
            work.stays_open = has_more || !is_single_read;
            if !work.stays_open {
                work.run = None;
            }
            request.answer(&Reply::Transaction(Ok((held.tx(), found))), &mut work.reply);
        }
        Err(error) => fail(host, request, work, &error),
    }
    false
}

/// Adds a request's writes to its transaction, and then does its action. In any work queue other than [`Lane::Store`]
/// it stops before anything that would probably wait for a store; `has_written` lets a later call go on from there.
fn advance(held: &mut Held<'_>, step: &Step<'_>, has_written: &mut bool, lane: Lane) -> Result<Progress, Error> {
    let may_wait = lane == Lane::Store;
    if !*has_written {
        if !may_wait && !held.knows_tables(step.writes) {
            return Ok(Progress::NeedsStore);
        }
        *has_written = true;
        held.write(step.writes)?;
    }
    match &step.action {
        Action::Commit if may_wait || held.can_share_commit() => Ok(Progress::ReadyToCommit),
        Action::Get(keys) if may_wait || held.has_cached(keys)? => held.get(keys).map(Progress::Done),
        Action::Count(keys) if may_wait => held.count(keys).map(Progress::Done),
        Action::Scan(range) if may_wait => held.scan(range).map(Progress::Done),
        Action::Write => Ok(Progress::Done(Found::Nothing)),
        _ => Ok(Progress::NeedsStore),
    }
}

/// Commits the transactions of these requests together, and gives each request its reply.
fn commit(host: &Host, mut jobs: Vec<&mut Job<'_>>) {
    let Some(counts) = jobs.first().map(|job| job.request.counts) else { return };
    counts.commit_batch.note(jobs.len() as u64);
    let mut pointers = Vec::with_capacity(jobs.len());
    let mut transactions = Vec::with_capacity(jobs.len());
    for Job { work, .. } in &mut jobs {
        let held = work.held.take().expect("a commit has its transaction");
        let run = work.run.as_mut().expect("a commit has its transaction");
        pointers.push(held.tx());
        transactions.push((*held, &mut run.attempts));
    }
    let outcomes = host.commit_all(transactions);
    for ((Job { request, work }, tx), outcome) in jobs.into_iter().zip(pointers).zip(outcomes) {
        match outcome {
            Ok(csn) => {
                counts.committed.add(1);
                work.run = None;
                request.answer(&Reply::Transaction(Ok((tx, Found::Committed(csn)))), &mut work.reply);
            }
            Err(error) => fail(host, request, work, &error),
        }
    }
}

/// Answers a request of a transaction with an error. If the client may retry, the failure is added to the transaction's
/// history of conflicts, for the next attempt, and the reply says whether that attempt should start without a pause.
fn fail(host: &Host, request: &Request<'_>, work: &mut Work<'_>, error: &Error) {
    let mut failure = failure::of_error(host, error);
    if !failure.is_retryable {
        work.run = None;
    }
    host.note_error(error);
    work.store_failure = failure::for_another_server(host, error);
    failure.is_at_once = match &mut work.run {
        Some(run) => host.note_failure(&mut run.attempts, error),
        None => false,
    };
    request.fail(failure, &mut work.reply);
}

/// Works on a request that has no open transaction here: a request of a consumer of the change feed, a question for the
/// outcome of a commit, or a request for the list of tables.
fn answer_other<'h>(host: &'h Host, Job { request, work }: &mut Job<'h>) {
    let reply = match request.call() {
        Call::Follow(asked) => return follow::answer(host, request, &asked, work),
        Call::Transaction(Step { target: Target::Open(tx), .. }) => Reply::Transaction(settle(host, tx, request.role)),
        Call::Transaction(_) => unreachable!("a begin takes another lane"),
        Call::Tables => match seriatim_kv::transfer::all_tables(host.db()) {
            Ok(tables) => Reply::Tables(Ok(tables.iter().map(table_info).collect())),
            Err(error) => {
                work.store_failure = failure::for_another_server(host, &error);
                Reply::Tables(Err(failure::of_error(host, &error)))
            }
        },
    };
    request.answer(&reply, &mut work.reply);
}

fn table_info(table: &Table) -> TableInfo {
    TableInfo {
        name: table.name().to_owned(),
        is_counters: table.is_counters(),
        time_to_live_ms: table.time_to_live().map(|time| time.as_millis().try_into().unwrap_or(u64::MAX)),
    }
}

/// Asks the sequencer for the outcome of a transaction whose commit is in doubt.
///
/// If the transaction is still open, only a client with the admin role may end it, because this server cannot tell
/// which client the transaction belongs to. Other clients are told to ask again.
fn settle(host: &Host, tx: WritePointer, role: Role) -> Result<(WritePointer, Found), Failure> {
    let may_end = role == Role::Admin;
    match host.settle(tx, may_end).map_err(again)? {
        Status::Committed(csn) => Ok((tx, Found::Committed(csn))),
        Status::Refused | Status::Aborted | Status::Invalid(_) => Err(lost(format!(
            "transaction {tx} has not committed: it was refused, its timeout was over, or a connection was lost"
        ))),
        Status::Open | Status::Deciding | Status::Recorded => Err(again(format!("transaction {tx} has not ended yet"))),
        Status::Forgotten => Err(Failure::new(
            FailureKind::Unknown,
            format!("the sequencer no longer has the outcome of transaction {tx}"),
        )),
    }
}
