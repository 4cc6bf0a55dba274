//! The work for a batch of jobs. It runs without the server's lock, and leaves each job with a reply or another lane.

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

pub(crate) fn run<'h>(host: &'h Host, lane: Lane, jobs: &mut [Box<Job<'h>>]) {
    match lane {
        Lane::Watch => follow::watch(host, jobs),
        Lane::Abort => {}
        Lane::Poll | Lane::Other => jobs.iter_mut().for_each(|job| other(host, job)),
        Lane::Commit | Lane::Quick | Lane::Queue | Lane::Store => {
            begin(host, lane, jobs);
            let due =
                jobs.iter_mut().filter_map(|job| (job.work.held.is_some() && step(host, job)).then_some(&mut **job));
            commit(host, due.collect());
        }
    }
}

fn begin<'h>(host: &'h Host, lane: Lane, jobs: &mut [Box<Job<'h>>]) {
    let (starts, mut new): (Vec<_>, Vec<_>) =
        jobs.iter_mut().filter_map(|job| Some((job.work.start.take()?, job))).unzip();
    let begun = match new.first_mut().and_then(|job| job.work.run.as_mut()) {
        Some(run) if lane == Lane::Queue => vec![host.begin(&starts[0], &mut run.1)],
        _ => host.begin_all(&starts),
    };
    for (job, begun) in new.into_iter().zip(begun) {
        job.request.counts.begun.add(begun.is_ok().into());
        match begun {
            Ok(held) => job.work.held = Some(Box::new(held)),
            Err(error) => fail(host, &job.request, &mut job.work, &error),
        }
    }
}

/// How far a step has come.
enum Progress {
    Done(Found),
    /// It would keep the rest of its batch waiting.
    NeedsStore,
    ReadyToCommit,
}

/// Returns true if only the commit is left.
fn step(host: &Host, Job { request, work }: &mut Job<'_>) -> bool {
    let (Call::Transaction(step), Some(held)) = (request.call(), &mut work.held) else { return false };
    match advance(held, &step, &mut work.has_written, work.lane == Lane::Store) {
        Ok(Progress::ReadyToCommit) => return true,
        Ok(Progress::NeedsStore) => work.lane = Lane::Store,
        Ok(Progress::Done(found)) => {
            let has_more = match (&step.action, &found) {
                (Action::Get(asked), Found::Values(values)) => values.len() < asked.keys.len(),
                (Action::Count(asked), Found::Counters(counters)) => counters.len() < asked.keys.len(),
                (_, found) => matches!(found, Found::Page(_, true)),
            };
            work.stays_open = has_more || !matches!(step.target, Target::New(Begin { is_once: true, .. }));
            work.run.take_if(|_| !work.stays_open);
            request.answer(&Reply::Transaction(Ok((held.tx(), found))), &mut work.reply);
        }
        Err(error) => fail(host, request, work, &error),
    }
    false
}

fn advance(held: &mut Held<'_>, step: &Step<'_>, has_written: &mut bool, may_wait: bool) -> Result<Progress, Error> {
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

fn commit(host: &Host, mut jobs: Vec<&mut Job<'_>>) {
    let Some(counts) = jobs.first().map(|job| job.request.counts) else { return };
    counts.commit_batch.note(jobs.len() as u64);
    let all = jobs.iter_mut().map(|Job { work, .. }| {
        let (held, run) = work.held.take().zip(work.run.as_mut()).expect("a commit has its transaction");
        (held.tx(), (*held, &mut run.1))
    });
    let (pointers, all): (Vec<_>, Vec<_>) = all.unzip();
    let outcomes = host.commit_all(all);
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

fn fail(host: &Host, request: &Request<'_>, work: &mut Work<'_>, error: &Error) {
    let mut failure = failure::of_error(host, error);
    work.run.take_if(|_| !failure.is_retryable);
    host.note_error(error);
    work.store_failure = failure::for_another_server(host, error);
    failure.is_at_once = work.run.as_mut().is_some_and(|run| host.note_failure(&mut run.1, error));
    request.fail(failure, &mut work.reply);
}

fn other<'h>(host: &'h Host, Job { request, work }: &mut Job<'h>) {
    let reply = match request.call() {
        Call::Follow(asked) => return follow::answer(host, request, &asked, work),
        Call::Transaction(Step { target: Target::Open(tx), .. }) => Reply::Transaction(settle(host, tx, request.role)),
        Call::Transaction(_) => unreachable!("a begin takes another lane"),
        Call::Tables => {
            let info = |table: &Table| TableInfo {
                name: table.name().to_owned(),
                is_counters: table.is_counters(),
                time_to_live_ms: table.time_to_live().map(|time| time.as_millis().try_into().unwrap_or(u64::MAX)),
            };
            let tables = seriatim_kv::transfer::all_tables(host.db()).map_err(|error| {
                work.store_failure = failure::for_another_server(host, &error);
                failure::of_error(host, &error)
            });
            Reply::Tables(tables.map(|tables| tables.iter().map(info).collect()))
        }
    };
    request.answer(&reply, &mut work.reply);
}

/// The server cannot tell whose transaction it is, so only an admin may end it.
fn settle(host: &Host, tx: WritePointer, role: Role) -> Result<(WritePointer, Found), Failure> {
    match host.settle(tx, role == Role::Admin).map_err(again)? {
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
