//! The work on a batch of jobs (client requests), which runs without the server's mutex and may wait for the sequencer
//! and the stores.
//!
//! A batch first does the waiting that its jobs share: their begins, or the reading of their missing rows. Each job then
//! goes on as `step.rs` describes. Afterwards the job either has its reply, or names the work queue (lane) in which it
//! goes on.

use std::time::{Duration, Instant};
use std::{mem, slice};

use seriatim_core::feed::FeedPosition;
use seriatim_core::{BeginError, CommitNumber, Full, Status, WritePointer};
use seriatim_kv::hosted::{Committed, Decided, Held, Host, Member, ReadContext, Run, SingleRead, Spares};
use seriatim_kv::{Error, Table};
use seriatim_wire::tables::replies::{Found, Reply, TableInfo};
use seriatim_wire::tables::store_calls::begin_answer;
use seriatim_wire::tables::{Action, Call, Failure, FailureKind, FollowAction, SpareKeys, Step, TableOp, Target};

use crate::failure::{self, again, lost};
use crate::job::{ClientRun, Job, Request, Spare, Work};
use crate::lanes::Lane;
use crate::rights::{Limited, RightsCheck};
use crate::step::{self, Progress, Stepper};
use crate::{consume, follow, waiting, workers};

/// A commit that has waited longer than this for its batch gets no spare.
const SPARE_WAIT_MAX: Duration = Duration::from_millis(200);

/// Works on the requests of one batch, which was taken from the work queue `lane`.
pub(crate) fn run<'h>(host: &'h Host, lane: Lane, jobs: &mut [Box<Job<'h>>], context: &mut ReadContext) {
    assert!(lane != Lane::Abort || jobs.is_empty(), "a request among the aborts would get no reply");
    match lane {
        Lane::Watch => waiting::run_round(host, jobs),
        // This queue has no requests, only transactions to abort, and the worker has already dropped those.
        Lane::Abort => {}
        Lane::Take => workers::take(host, jobs),
        Lane::Report => workers::report(host, jobs),
        Lane::Idle => unreachable!("the dispatcher keeps these requests"),
        Lane::Poll | Lane::Consume | Lane::WatchedKey | Lane::Other => {
            for job in jobs {
                answer_other(host, job);
            }
        }
        Lane::StoreCall => jobs.iter_mut().for_each(|job| call_store(host, job)),
        Lane::Commit => commit(host, jobs),
        Lane::Decide => decide(host, jobs),
        Lane::Fetch(store) => {
            fetch(host, store, jobs);
            go_on(host, lane, jobs, context);
        }
        Lane::Alone if jobs.iter().any(|job| job.work.postponed.is_some()) => {
            for job in jobs {
                commit_postponed(host, job);
            }
        }
        Lane::Begin | Lane::Queue | Lane::Alone | Lane::Store(_) | Lane::LargeScan => {
            prepare_spares(jobs);
            let shared_snapshot = begin(host, lane, jobs);
            give_snapshot(host, shared_snapshot, jobs);
            go_on(host, lane, jobs, context);
        }
    }
}

/// Fetches the commits of other processes that the snapshots of spares include.
fn prepare_spares(jobs: &mut [Box<Job<'_>>]) {
    let transactions = jobs.iter_mut().filter_map(|job| job.work.held.as_deref_mut());
    Held::prepare_reads(transactions.filter(|held| held.needs_preparation()));
}

/// Begins the transactions of all requests that ask for a new transaction, in one round trip to the sequencer. A
/// request whose begin fails gets that failure as its reply. Returns the snapshot of one of the transactions, if single
/// reads can share it.
fn begin<'h>(host: &'h Host, lane: Lane, jobs: &mut [Box<Job<'h>>]) -> Option<SingleRead<'h>> {
    let begins = jobs.iter().filter(|job| !job.work.is_single && job.work.start.is_some()).count();
    let mut starts = Vec::with_capacity(begins);
    let mut beginning_jobs = Vec::with_capacity(begins);
    for job in jobs.iter_mut().filter(|job| !job.work.is_single) {
        if let Some(start) = job.work.start.take() {
            // A single read that needs a transaction after all has no run (series of attempts) yet.
            let new_run = || ClientRun::without_retries(Run::default(), start.label.clone());
            job.work.run.get_or_insert_with(|| Box::new(new_run()));
            starts.push(start);
            beginning_jobs.push(job);
        }
    }
    let results = match beginning_jobs.first_mut().and_then(|job| job.work.run.as_mut()) {
        // The first begin of a batch from `Lane::Queue` waits at the sequencer for its turn at a hot key. Any further
        // requests are readers of that key, and begin in the same turn.
        Some(run) if lane == Lane::Queue => {
            let mut results = vec![host.begin(&starts[0], &mut run.attempts).map(Box::new)];
            results.extend(host.begin_all(&starts[1..]));
            for run in beginning_jobs[1..].iter_mut().filter_map(|job| job.work.run.as_mut()) {
                run.attempts.note_shared_begin();
            }
            results
        }
        _ => host.begin_all(&starts),
    };
    if let Some(first) = beginning_jobs.first() {
        first.request.counts.monitoring.note_begins(first.request.arrived, starts.len());
    }
    let shared_snapshot = results.iter().flatten().next().and_then(|held| held.share_snapshot());
    assert_eq!(results.len(), beginning_jobs.len(), "each begin needs its result");
    for (job, result) in beginning_jobs.into_iter().zip(results) {
        match result {
            Ok(held) => {
                job.request.counts.begun.add(1);
                job.work.held = Some(held);
            }
            // A saturated sequencer may refuse begins for long. The client repeats the request until its deadline, and
            // uses up none of its attempts.
            Err(error @ Error::Begin(BeginError::Overloaded(Full::OpenTransactions))) => {
                job.request.fail(again(error), &mut job.work.reply);
            }
            Err(error) => fail(host, &job.request, &mut job.work, &error),
        }
    }
    shared_snapshot
}

/// Gives one snapshot to all single reads that have none: `shared`, or else a new snapshot from the sequencer. Both
/// were requested after the batch was formed, so they include every commit that preceded any of the requests.
fn give_snapshot<'h>(host: &'h Host, shared: Option<SingleRead<'h>>, jobs: &mut [Box<Job<'h>>]) {
    let mut waiting = jobs.iter_mut().filter(|job| job.work.is_single && job.work.single.is_none()).peekable();
    if waiting.peek().is_none() {
        return;
    }
    let snapshot = if shared.is_some() { Ok(shared) } else { host.single_read() };
    for job in waiting {
        match &snapshot {
            Ok(Some(snapshot)) => job.work.single = Some(snapshot.clone()),
            // The job returns to its work queue, and begins a transaction with the next batch.
            Ok(None) => job.work.is_single = false,
            Err(error) => fail(host, &job.request, &mut job.work, error),
        }
    }
}

/// Reads the rows that these requests need from one store. If the store fails, so do all the requests.
fn fetch(host: &Host, store: usize, jobs: &mut [Box<Job<'_>>]) {
    let mut misses: Vec<_> = jobs.iter_mut().map(|job| &mut job.work.misses).collect();
    if let Err(error) = host.fetch(store, &mut misses) {
        for job in jobs {
            fail(host, &job.request, &mut job.work, &error);
        }
    }
}

/// Goes on with each request that has its transaction or its snapshot, and has not failed.
fn go_on<'h>(host: &'h Host, lane: Lane, jobs: &mut [Box<Job<'h>>], context: &mut ReadContext) {
    let mut spare_keys = SpareKeys::default();
    for job in jobs {
        let Job { request, work } = &mut **job;
        if !work.reply.is_empty() || (work.held.is_none() && work.single.is_none()) {
            continue;
        }
        let call = request.call(&mut spare_keys);
        let Call::Transaction(step) = &call else { continue };
        let mut reply = mem::take(&mut work.reply);
        let stepper = Stepper { host, request, lane: Some(lane), context, out: &mut reply };
        let progress = stepper.advance(step, work);
        work.reply = reply;
        spare_keys.reclaim(call);
        if progress == Progress::MayCommit {
            commit(host, slice::from_mut(job));
        }
    }
}

/// Commits the transactions of these requests together, and gives each request its reply, unless its commit is
/// postponed. The same round trip begins their spares.
fn commit<'h>(host: &'h Host, jobs: &mut [Box<Job<'h>>]) {
    let Some(first) = jobs.first() else { return };
    first.request.counts.commit_batch.note(jobs.len() as u64);
    let mut spares = ask_for_spares(host, jobs);
    let mut pointers = Vec::with_capacity(jobs.len());
    let mut transactions = Vec::with_capacity(jobs.len());
    for job in jobs.iter_mut() {
        let Job { request, work } = &mut **job;
        let held = take_to_commit(request, work);
        let run = work.run.as_mut().expect("a commit has its transaction");
        pointers.push(held.tx());
        transactions.push((held, &mut run.attempts));
    }
    let Committed { outcomes, postponed } = host.commit_all(transactions, &mut spares);
    take_spares(host, spares, jobs);
    assert_eq!(outcomes.len(), jobs.len(), "each commit needs its outcome");
    for (index, commit) in postponed {
        jobs[index].work.postponed = Some(commit);
        jobs[index].work.lane = Lane::Alone;
    }
    for ((job, tx), outcome) in jobs.iter_mut().zip(pointers).zip(outcomes) {
        if job.work.postponed.is_none() {
            answer_commit(host, job, tx, outcome);
        }
    }
}

/// Collects the spares that these commits want. Commits that have waited for long show an overload, and get none.
fn ask_for_spares(host: &Host, jobs: &mut [Box<Job<'_>>]) -> Spares {
    let (mut spares, now) = (Spares::default(), Instant::now());
    for job in jobs {
        match &job.work.spare {
            Spare::Wanted(_) if now > job.request.arrived + SPARE_WAIT_MAX => job.work.spare = Spare::None,
            Spare::Wanted(start) => host.ask_for_spare(&mut spares, start),
            Spare::None | Spare::Begun(..) => {}
        }
    }
    spares
}

/// Gives each commit the spare that [`ask_for_spares`] has asked for, if that spare has begun.
fn take_spares<'h>(host: &'h Host, spares: Spares, jobs: &mut [Box<Job<'h>>]) {
    let starts =
        jobs.iter().filter_map(|job| if let Spare::Wanted(start) = &job.work.spare { Some(start) } else { None });
    let mut begun = host.take_spares(spares, starts).into_iter();
    for job in jobs {
        let Spare::Wanted(start) = &mut job.work.spare else { continue };
        job.work.spare = match begun.next().expect("each spare has its result") {
            Some(held) => {
                job.request.counts.begun.add(1);
                Spare::Begun(held, start.label.take())
            }
            None => Spare::None,
        };
    }
}

/// Takes the transaction out of the work on its commit request.
#[inline]
fn take_to_commit<'h>(request: &Request<'_>, work: &mut Work<'h>) -> Box<Held<'h>> {
    assert!(work.has_written, "a commit lacks the writes of its own request");
    let mut held = work.held.take().expect("a commit has its transaction");
    if let Some(grant) = &request.grant {
        held.record_token(&grant.name);
    }
    held
}

/// Decides the conditions of these commits in one round. A request gets its reply, unless it needs a further round or is
/// postponed.
fn decide<'h>(host: &'h Host, jobs: &mut [Box<Job<'h>>]) {
    let Some(first) = jobs.first() else { return };
    first.request.counts.commit_batch.note(jobs.len() as u64);
    let member_of = |Job { request, work }: &mut Job<'h>| match work.undecided.take() {
        Some(member) => *member,
        None => {
            let held = take_to_commit(request, work);
            work.run.as_mut().expect("a commit has its transaction").attempts.member(held)
        }
    };
    let members = Vec::from_iter(jobs.iter_mut().map(|job| member_of(job)));
    let pointers = Vec::from_iter(members.iter().map(Member::tx));
    let mut spares = ask_for_spares(host, jobs);
    let results = host.decide_all(members, &mut spares);
    take_spares(host, spares, jobs);
    for ((job, tx), decided) in jobs.iter_mut().zip(pointers).zip(results) {
        let work = &mut job.work;
        match decided {
            Decided::Committed(csn) => answer_commit(host, job, tx, Ok(csn)),
            Decided::Failed(error, lost) => {
                work.run.as_mut().expect("a commit has its transaction").attempts.note_lost(lost);
                fail(host, &job.request, &mut job.work, &error);
            }
            Decided::Undecided(member) => work.undecided = Some(member),
            Decided::Postponed(commit) => {
                work.postponed = Some(commit);
                work.lane = Lane::Alone;
            }
        }
    }
}

/// Finishes a commit that this server has to validate against the feed, and gives the request its reply.
fn commit_postponed<'h>(host: &'h Host, job: &mut Job<'h>) {
    let commit = job.work.postponed.take().expect("a batch of this work queue has one request");
    let run = job.work.run.as_mut().expect("a commit has its transaction");
    let tx = commit.tx();
    let outcome = host.commit_postponed(commit, &mut run.attempts);
    answer_commit(host, job, tx, outcome);
}

#[inline]
fn answer_commit(
    host: &Host,
    Job { request, work }: &mut Job<'_>,
    tx: WritePointer,
    outcome: Result<CommitNumber, Error>,
) {
    match outcome {
        Ok(csn) => {
            request.counts.committed.add(1);
            if request.op.is_extended() {
                let numbers = work.run.as_ref().expect("a commit has its transaction").attempts.numbers();
                answer_with_position(request, tx, host.position_of(csn), numbers, &mut work.reply);
            } else {
                request.answer(&Reply::Transaction(Ok((tx, Found::Committed(csn)))), &mut work.reply);
            }
            work.run = None;
        }
        Err(error) => fail(host, request, work, &error),
    }
}

/// Answers an extended commit or settle. A transaction without writes has the commit number 0, and no position.
fn answer_with_position(
    request: &Request<'_>,
    tx: WritePointer,
    position: FeedPosition,
    numbers: Vec<i64>,
    out: &mut Vec<u8>,
) {
    let text = if position.csn.0 > 0 { position.to_string() } else { String::new() };
    request.answer(&Reply::Transaction(Ok((tx, Found::CommittedAt(position.csn, text, numbers)))), out);
}

/// The numbers for a repeated commit. A limited token gets only those of its own commits.
///
/// Most commits have none, and must not stay in doubt because their entry cannot be read. So the result is then empty, and a
/// client that expects numbers reports the outcome as unknown.
fn recorded_numbers(host: &Host, request: &Request<'_>, tx: WritePointer, position: FeedPosition) -> Vec<i64> {
    let token_name = request.limited().and_then(Limited::owner_of_numbers);
    host.numbers_of(tx, position, token_name).unwrap_or_default()
}

/// Gives a job the reply for an error. See [`step::fail`].
fn fail(host: &Host, request: &Request<'_>, work: &mut Work<'_>, error: &Error) {
    let mut reply = mem::take(&mut work.reply);
    step::fail(host, request, work, error, &mut reply);
    work.reply = reply;
}

/// Works on a request that has no open transaction here: a request of a consumer of the change feed, a question for the
/// outcome of a commit, or a request for the list of tables.
fn answer_other<'h>(host: &'h Host, Job { request, work }: &mut Job<'h>) {
    if request.op == TableOp::Overview {
        return answer_overview(request, &mut work.reply);
    }
    let reply = match request.call(&mut SpareKeys::default()) {
        Call::Follow(asked) => {
            return match &asked.action {
                FollowAction::Consume(options) => consume::answer_consume(host, request, &asked, options, work),
                FollowAction::Watch(watch) => consume::answer_watch(host, request, watch, work),
                _ => follow::answer(host, request, &asked, work),
            };
        }
        Call::Transaction(Step { target: Target::Open(tx), action, .. }) => match settle(host, tx, request) {
            Ok(csn) if request.op.is_extended() => match host.position_of_settled(csn) {
                Ok(position) => {
                    let is_commit = action == Action::Commit;
                    let numbers = if is_commit { recorded_numbers(host, request, tx, position) } else { Vec::new() };
                    return answer_with_position(request, tx, position, numbers, &mut work.reply);
                }
                Err(error) => Reply::Transaction(Err(again(error))),
            },
            settled => Reply::Transaction(settled.map(|csn| (tx, Found::Committed(csn)))),
        },
        Call::Transaction(_) => unreachable!("a begin takes another lane"),
        Call::Tables => match host.tables() {
            Ok(mut tables) => {
                if let Some(limited) = request.limited() {
                    tables.retain(|table| limited.may_list(table.name()));
                }
                Reply::Tables(Ok(tables.iter().map(table_info).collect()))
            }
            Err(error) => {
                work.store_failure = failure::for_another_server(host, &error);
                Reply::Tables(Err(failure::of_error(host, &error)))
            }
        },
    };
    request.answer(&reply, &mut work.reply);
}

/// Gives an admin the reports of the admin port.
fn answer_overview(request: &Request<'_>, out: &mut Vec<u8>) {
    let Some(setup) = request.counts.monitoring.setup.get() else {
        let why = "this table server makes no reports: use one that `seriatim tables serve` has started";
        return request.fail(failure::invalid(why), out);
    };
    match (setup.overview)() {
        Ok(overview) => {
            let mut frame = request.op.reply(out, request.id);
            begin_answer(frame.body());
            frame.body().extend_from_slice(overview.as_bytes());
            frame.finish();
            request.note_latency();
        }
        Err(why) => request.fail(again(why), out),
    }
}

/// Makes the call of an operator's command to a store.
fn call_store(host: &Host, Job { request, work }: &mut Job<'_>) {
    let mut frame = request.op.reply(&mut work.reply, request.id);
    begin_answer(frame.body());
    let token_name = request.grant.as_ref().map(|grant| &*grant.name);
    let answered = host.call_store(&request.body, token_name, &|| request.counts.is_refusing(), frame.body());
    frame.finish();
    match answered {
        Ok(()) => request.note_latency(),
        Err(unreadable) => {
            work.reply.clear();
            request.fail(failure::invalid(unreadable), &mut work.reply);
        }
    }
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
fn settle(host: &Host, tx: WritePointer, request: &Request<'_>) -> Result<CommitNumber, Failure> {
    let may_end = request.is_admin(RightsCheck::Settle);
    match host.settle(tx, may_end).map_err(again)? {
        Status::Committed(csn) => Ok(csn),
        Status::Refused | Status::Aborted | Status::Invalid(_) => Err(lost(format!(
            "transaction {tx} has not committed: it was refused, its timeout was over, or a connection was lost"
        ))),
        // Its writes were in the memory of the process that had the sequencer before, so nothing can commit it.
        Status::Open if host.embedded_sequencer().is_some_and(|embedded| embedded.is_from_earlier_run(tx)) => {
            Err(lost(format!("transaction {tx} has not committed: the table server was restarted")))
        }
        Status::Open | Status::Deciding | Status::Recorded => Err(again(format!("transaction {tx} has not ended yet"))),
        Status::Forgotten => Err(Failure::new(
            FailureKind::Unknown,
            format!("the sequencer no longer has the outcome of transaction {tx}"),
        )),
    }
}
