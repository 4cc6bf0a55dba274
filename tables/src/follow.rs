//! The requests of a feed's consumers. All polls that wait share one thread and one request to the sequencer.

use std::time::{Duration, Instant};

use seriatim_core::StoreName;
use seriatim_kv::hosted::Host;
use seriatim_kv::{ChangeKind, Committed, FollowOptions, Follower};
use seriatim_wire::tables::replies::{Commit, Followed, Reply};
use seriatim_wire::tables::{Failure, FailureKind, Follow, FollowAction, Write};

use crate::failure::{self, again, invalid};
use crate::job::{Job, Request, Work};
use crate::lanes::Lane;

const POLL_WAIT_MAX: Duration = Duration::from_secs(10);
/// After this time the waiting polls are joined by new ones, whose waits may be shorter.
const ROUND: Duration = Duration::from_millis(50);

pub(crate) fn answer<'h>(host: &'h Host, request: &Request<'_>, asked: &Follow<'_>, work: &mut Work<'h>) {
    let mut follower = None;
    let result = act(host, asked, &mut follower, work);
    if let (FollowAction::Poll(wait_ms), Ok([]), Some(follower)) = (asked.action, result.as_deref(), &follower)
        && let until = request.arrived + POLL_WAIT_MAX.min(Duration::from_millis(wait_ms))
        && Instant::now() < until
    {
        (work.lane, work.awaits) = (Lane::Watch, Some((follower.position(), until)));
        // The feed may drop what this look has passed.
        work.cursor = Some(follower.cursor());
        return;
    }
    let (cursor, position) = follower.map(|it| (it.cursor(), it.position().to_string())).unwrap_or_default();
    let result = match (&result, &work.held) {
        // Each action can be repeated.
        (Err(failure @ Failure { kind: FailureKind::Unavailable, is_retryable: true, .. }), _) => Err(again(failure)),
        (Err(failure), _) => Err(failure.clone()),
        (Ok(_), Some(held)) => Ok(Followed::Copy(held.tx())),
        (Ok(commits), None) => Ok(Followed::Commits(commits.iter().map(commit).collect())),
    };
    request
        .answer(&Reply::Follow(cursor.as_bytes(), result.map(|followed| (&position[..], followed))), &mut work.reply);
}

fn act<'h>(
    host: &'h Host,
    asked: &Follow<'_>,
    follower: &mut Option<Follower>,
    work: &mut Work<'h>,
) -> Result<Vec<Committed>, Failure> {
    let failed = |error| failure::of_error(host, &error);
    let holder = (!asked.holder.is_empty()).then(|| StoreName::new(asked.holder)).transpose();
    let holder = holder.map_err(|error| invalid(format!("a holder is named like a store: {error}")))?;
    let cursor = work.cursor.as_ref().map_or(asked.cursor, String::as_bytes);
    let follower = follower.insert(match asked.action {
        FollowAction::Remove => {
            return holder
                .iter()
                .try_for_each(|name| host.db().remove_holder(name))
                .map(|()| Vec::new())
                .map_err(failed);
        }
        FollowAction::Open(after) => {
            let after = (!after.is_empty()).then(|| after.parse()).transpose().map_err(invalid)?;
            host.db().follow(FollowOptions { holder, after, limits: None }).map_err(failed)?
        }
        _ => host
            .follower(holder, cursor)
            .map_err(failed)?
            .ok_or_else(|| invalid("the cursor is not a table server's"))?,
    });
    match (asked.action, work.start.take()) {
        (FollowAction::Poll(_), _) => return follower.poll(Duration::ZERO).map_err(failed),
        (FollowAction::Acknowledge(to), _) => follower.acknowledge(to.parse().map_err(invalid)?).map_err(failed)?,
        (_, Some(start)) => {
            (work.held, work.stays_open) = (Some(Box::new(host.first_copy(follower, &start).map_err(failed)?)), true)
        }
        _ => {}
    }
    Ok(Vec::new())
}

fn commit(committed: &Committed) -> Commit<'_> {
    let changes = committed.changes.iter().map(|change| match &change.kind {
        ChangeKind::Put(value) => Write::Put(&change.table, &change.key, value),
        ChangeKind::Delete => Write::Delete(&change.table, &change.key),
        ChangeKind::Add(amount) => Write::Add(&change.table, &change.key, *amount),
    });
    let writes = changes.chain(committed.messages.iter().map(|it| Write::Emit(&it.topic, &it.payload))).collect();
    let (position, label) = (committed.position.to_string(), committed.label.as_deref().unwrap_or_default());
    Commit { position, tx: committed.tx, at_ms: committed.at_ms, label, writes }
}

/// Waits for one round, and lets the polls look again that may have entries or are due.
pub(crate) fn watch(host: &Host, jobs: &mut [Box<Job<'_>>]) {
    let awaited = jobs.iter().filter_map(|job| job.work.awaits);
    let Some((lowest, _)) = awaited.clone().min_by_key(|(position, _)| position.csn) else { return };
    let wait = awaited.map(|(_, until)| until.saturating_duration_since(Instant::now())).fold(ROUND, Duration::min);
    let (has_entry, now) = (host.await_entry(lowest, wait + Duration::from_millis(1)), Instant::now());
    for job in jobs.iter_mut().filter(|job| has_entry || job.work.awaits.is_some_and(|(_, until)| until <= now)) {
        job.work.lane = Lane::Poll;
    }
}
