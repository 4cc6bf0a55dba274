//! Takes the commits for one transaction of a consumer from the feed, and moves the consumer's record past them.

mod split;

use std::time::{Duration, Instant};

use seriatim_core::CommitNumber;
use seriatim_core::feed::{FeedError, FeedPosition};
use seriatim_core::text::quote;
use seriatim_wire::tables::PAGE_BYTES;
use seriatim_wire::tables::replies::Piece;

pub(super) use self::split::SplitCommits;
use self::split::take_piece;
use super::WorkRequest;
use super::own_sums::UncopiedChange;
use super::pace::Allowance;
use super::record::Record;
use crate::error::Error;
use crate::follower::{Committed, Follower};
use crate::hosted::Held;

/// The longest time for which one request passes over commits that hold nothing for its consumer.
const SKIPPING_MAX: Duration = Duration::from_secs(1);

/// What one transaction of a consumer takes from the feed.
#[derive(Default)]
pub(super) struct Taken {
    /// The commits that the consumer gets.
    pub commits: Vec<Committed>,
    /// Set if `commits` has only a piece of one commit.
    pub piece: Option<Piece>,
    pub of_uncopied_counters: Vec<UncopiedChange>,
    bytes: usize,
}

impl Taken {
    /// Removes the changes from a commit that are part of the rows which the first copy has yet to deliver.
    pub fn leave_to_copy(&mut self, commit: &mut Committed, record: &Record, is_own: bool) {
        let writer = commit.tx;
        for change in
            commit.changes.extract_if(.., |change| !record.takes_from_feed(&change.table, &change.key, writer))
        {
            if record.has_uncopied_counters(&change.table) {
                self.bytes += change.table.len() + change.key.len();
                self.of_uncopied_counters.push(UncopiedChange { change, is_own });
            }
        }
    }
}

/// The position from which the feed goes on with the commit at `position`.
fn before(position: FeedPosition) -> FeedPosition {
    FeedPosition { csn: CommitNumber(position.csn.0 - 1), ..position }
}

/// Takes whole commits, none after the transaction's snapshot, or else one piece of a commit.
pub(super) fn take_commits(
    follower: &mut Follower,
    held: &Held<'_>,
    request: &WorkRequest<'_>,
    record: &mut Record,
    allowance: Allowance,
) -> Result<Taken, Error> {
    let began = Instant::now();
    // The transaction must have time left to commit the position that it has reached.
    let skipping_max = SKIPPING_MAX.min(held.deadline().saturating_duration_since(began) / 4);
    let (last, audience) = match record.earlier_messages_to {
        Some(end) => (end, request.audience.only_messages()),
        None => (held.csn(), request.audience),
    };
    let batch = request.batch().min(allowance.items);
    let split_commits = &held.host.consumers.split_commits;
    let mut taken = Taken::default();
    // Another process may have acknowledged the holder beyond this snapshot. The record must not go back either.
    let reached = |follower: &Follower, record: &Record| {
        let position = follower.position();
        FeedPosition { csn: position.csn.min(last).max(record.position.csn), ..position }
    };
    record.advance(reached(follower, record));
    let split = record.unfinished_commit().or(allowance.split);
    while record.position.csn < last && taken.commits.len() < batch && taken.bytes < PAGE_BYTES {
        let mut previous = follower.position();
        request.check_can_resume(record)?;
        if taken.commits.is_empty()
            && split.is_some_and(|split| split <= last)
            && let Some(commit) = split_commits.next_after(previous).filter(|it| Some(it.position.csn) == split)
        {
            take_piece(&commit, audience, record, allowance.of_piece, &mut taken);
            return Ok(taken);
        }
        let page = match follower.poll(Duration::ZERO) {
            Ok(page) => page,
            // The consumer gets these commits first, and its next request meets the error again.
            Err(_) if !taken.commits.is_empty() => break,
            // These commits are from before the consumer, and their messages have expired from the history.
            Err(Error::Feed(FeedError::BeforeTail { start })) if record.earlier_messages_to.is_some() => {
                follower.move_to(FeedPosition { csn: start.csn, ..previous });
                Vec::new()
            }
            Err(error) => return Err(error),
        };
        for mut commit in page {
            let position = commit.position;
            if position.csn > last {
                break;
            }
            assert!(position.csn > record.position.csn, "the consumer's record goes back");
            request.check_effects_kept(&commit, &held.tx)?;
            let is_own = commit.consumer.as_deref() == Some(request.name.as_bytes());
            if Some(position.csn) == split && taken.commits.is_empty() && !is_own && commit.cleared.is_none() {
                let commit = split_commits.keep(previous, commit);
                take_piece(&commit, audience, record, allowance.of_piece, &mut taken);
                return Ok(taken);
            }
            previous = position;
            if !audience.narrow(&mut commit) {
                continue;
            }
            if is_own {
                taken.leave_to_copy(&mut commit, record, true);
                continue;
            }
            let is_refused = audience.check_cleared(&commit);
            if taken.commits.len() >= batch || (is_refused.is_err() && !taken.commits.is_empty()) {
                record.advance(before(position));
                return Ok(taken);
            }
            is_refused?;
            if let Some(cleared) = &commit.cleared {
                // All that the table has from now on comes from the feed.
                record.finish_table(&cleared.table);
            }
            taken.leave_to_copy(&mut commit, record, false);
            if !commit.is_hidden() {
                taken.bytes += commit.bytes();
                taken.commits.push(commit);
            }
        }
        record.advance(reached(follower, record));
        if follower.is_at_end() || began.elapsed() >= skipping_max {
            break;
        }
    }
    Ok(taken)
}

impl WorkRequest<'_> {
    /// Fails if the next work is the rest of a commit, which the client's function would take for a whole commit.
    fn check_can_resume(&self, record: &Record) -> Result<(), Error> {
        if record.unfinished.is_none() || self.audience.filter.accepts_pieces {
            return Ok(());
        }
        Err(Error::argument(format!(
            "consumer {} has had the first pieces of a large commit: pass the option `pieces` to get the others",
            quote(self.name)
        )))
    }
}
