//! The work on the requests of job queues' workers. The requests of a batch that name the same queue share a transaction.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use seriatim_kv::Error;
use seriatim_kv::hosted::Host;
use seriatim_kv::jobs::{JobKey, Taker};
use seriatim_wire::tables::jobs::{Report, Take, WorkerAction, WorkerAnswer};

use crate::job::{Job, Request, Work};
use crate::lanes::Lane;
use crate::waiting::WAIT_MAX;
use crate::{consume, failure};

/// A request with the work on it.
type Item<'a, 'h> = (&'a Request<'h>, &'a mut Work<'h>);

/// The time at which a take is answered even without a job.
pub(crate) fn end_of_wait(request: &Request<'_>, take: &Take) -> Instant {
    request.arrived + WAIT_MAX.min(Duration::from_millis(take.wait_ms))
}

/// Groups requests by their queue and by the name of their token, which a commit records.
fn groups<'a, 'h>(jobs: &'a mut [Box<Job<'h>>]) -> BTreeMap<(&'a str, Option<&'a str>), Vec<Item<'a, 'h>>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for job in jobs {
        let Job { request, work } = &mut **job;
        let request = &*request;
        let token = request.grant.as_ref().map(|grant| &*grant.name);
        groups.entry((request.worker_call().queue, token)).or_default().push((request, work));
    }
    groups
}

fn take_of(request: &Request<'_>) -> Take {
    let WorkerAction::Take(take) = request.worker_call().action else { unreachable!("only takes are in this lane") };
    take
}

/// Leases jobs to these takes. A take that gets none goes on waiting, unless its time is over.
pub(crate) fn take(host: &Host, jobs: &mut [Box<Job<'_>>]) {
    let now = Instant::now();
    for ((queue, token), items) in groups(jobs) {
        let takes = Vec::from_iter(items.iter().map(|(request, _)| take_of(request)));
        let takers = Vec::from_iter(takes.iter().map(|take| Taker { process: take.process, policy: take.policy }));
        let is_over = Vec::from_iter(items.iter().zip(&takes).map(|(item, take)| end_of_wait(item.0, take) <= now));
        let taken = match host.take_jobs(queue, &takers, token, is_over.contains(&true)) {
            Ok(taken) => taken,
            Err(error) => {
                fail_all(host, items, &error);
                continue;
            }
        };
        for (index, ((request, work), job)) in items.into_iter().zip(taken).enumerate() {
            let has_prospect = || host.job_prospects(queue, [takes[index].process].into_iter()).contains(&true);
            if job.is_some() || (is_over[index] && !has_prospect()) {
                work.leased = job.as_ref().and_then(|job| JobKey::unpack(&job.receipt)).map(Box::new);
                request.answer_worker(WorkerAnswer::Taken(job), &mut work.reply);
            } else {
                work.lane = Lane::Idle;
            }
        }
    }
}

/// Carries out these reports. A take is among them if its connection has ended before it could get its job.
pub(crate) fn report(host: &Host, jobs: &mut [Box<Job<'_>>]) {
    for ((queue, token), items) in groups(jobs) {
        let mut reports = Vec::with_capacity(items.len());
        for (request, work) in &items {
            reports.push(match (request.worker_call().action, &work.leased) {
                (WorkerAction::Report(receipt, report), _) => {
                    (JobKey::unpack(receipt).expect("it was checked on arrival"), report)
                }
                (_, leased) => (**leased.as_ref().expect("only a take with a job is in this lane"), Report::Release),
            });
        }
        match host.report_on_jobs(queue, &reports, token) {
            // The reports without an answer stay in this lane, for its next batch.
            Ok(answers) => {
                for ((request, work), answer) in items.into_iter().zip(answers) {
                    let answer = if work.leased.take().is_some() { WorkerAnswer::Taken(None) } else { answer };
                    request.answer_worker(answer, &mut work.reply);
                }
            }
            Err(error) => fail_all(host, items, &error),
        }
    }
}

fn fail_all(host: &Host, items: Vec<Item<'_, '_>>, error: &Error) {
    for (request, work) in items {
        work.leased = None;
        consume::fail(host, request, work, error, failure::of_error(host, error));
    }
}
