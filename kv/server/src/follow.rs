//! The requests of consumers that follow the change feed.
//!
//! The server keeps nothing for a consumer: each request carries a *cursor*, from which the consumer's reader of the
//! feed (its `Follower`) is rebuilt. A *poll* asks for the commits after the cursor, and may wait if there are none.
//!
//! A limited token or a filter gets only some of the commits. If such a consumer acknowledged only those, other services' writes would
//! make it lag until it is dropped. So a consumer that lags gets an empty commit, the *stand-in* for those left out, and
//! acknowledges that like any other. The server must not acknowledge for the consumer: the feed would then drop the
//! entries after a position that the consumer has stored itself. So that a stand-in is not repeated, the cursor of such
//! a consumer also has the number of the last commit that was shown.

use std::time::{Duration, Instant};

use seriatim_core::feed::FeedPosition;
use seriatim_core::{CommitNumber, StoreName};
use seriatim_kv::hosted::{Audience, FeedRights, Host};
use seriatim_kv::{ChangeKind, Committed, Error, FollowOptions, Follower};
use seriatim_wire::tables::replies::{Commit, Effect, Followed, Reply};
use seriatim_wire::tables::{Failure, FailureKind, FeedReason, Filter, Follow, FollowAction, Write};

use crate::failure::{self, again, invalid};
use crate::job::{Request, Work};
use crate::rights::Limited;
use crate::waiting;

/// The longest time for which a poll passes over commits that its consumer does not get, before other polls get the thread.
const WITHHOLD_MAX: Duration = Duration::from_secs(1);
/// In the cursor of a consumer that gets only some commits, this separates the follower's own cursor from the last commit that was shown.
const SEPARATOR: char = ';';

/// A consumer's place in the feed, for the time of one request.
struct Consumer {
    follower: Follower,
    /// The last commit that a poll has returned, or else the one after which the consumer has started. `None`
    /// if the consumer gets every commit.
    last_shown: Option<CommitNumber>,
}

impl Consumer {
    /// Rebuilds the consumer from its cursor. Returns `None` if the bytes are no cursor.
    fn at(host: &Host, holder: Option<StoreName>, cursor: &[u8], is_partial: bool) -> Result<Option<Consumer>, Error> {
        let Ok(cursor) = str::from_utf8(cursor) else { return Ok(None) };
        let (own, last_shown) = cursor.split_once(SEPARATOR).unwrap_or((cursor, ""));
        let Some(follower) = host.follower(holder, own.as_bytes())? else { return Ok(None) };
        // A cursor from before the token was limited has no number, and every commit up to it was shown. A restore may
        // have set the follower back behind the number.
        let reached = follower.position().csn;
        let last_shown = last_shown.parse().map_or(reached, |number| reached.min(CommitNumber(number)));
        Ok(Some(Consumer { follower, last_shown: is_partial.then_some(last_shown) }))
    }

    fn cursor(&self) -> String {
        match self.last_shown {
            Some(CommitNumber(number)) => format!("{}{SEPARATOR}{number}", self.follower.cursor()),
            None => self.follower.cursor(),
        }
    }

    /// The next commits that have something for the consumer, without the rest of their changes and messages. If
    /// there are none, the result may be a stand-in.
    fn poll(&mut self, audience: Audience<'_>, limited: Option<Limited<'_>>) -> Result<Vec<Committed>, Error> {
        let began = Instant::now();
        loop {
            let mut commits = self.follower.poll(Duration::ZERO)?;
            commits.retain_mut(|commit| audience.narrow(commit) || limited.is_some_and(Limited::gets_empty_commits));
            self.stop_at_refused_drop(audience, &mut commits)?;
            if audience.gets_everything() {
                return Ok(commits);
            }
            if let Some(last) = commits.last() {
                self.last_shown = Some(last.position.csn);
                return Ok(commits);
            }
            if self.follower.is_at_end() || began.elapsed() >= WITHHOLD_MAX {
                break;
            }
        }
        let reached = Some(self.follower.position().csn);
        if self.last_shown != reached
            // After a failure, the next poll tries again.
            && let Ok(Some(stand_in)) = self.follower.stand_in_for_withheld()
        {
            self.last_shown = reached;
            return Ok(vec![stand_in]);
        }
        Ok(Vec::new())
    }

    /// Cuts `commits` off before the first one that empties or drops a table, unless the consumer handles such commits.
    /// Fails if that commit is the first.
    fn stop_at_refused_drop(&mut self, audience: Audience<'_>, commits: &mut Vec<Committed>) -> Result<(), Error> {
        let Some(place) = commits.iter().position(|commit| audience.check_cleared(commit).is_err()) else {
            return Ok(());
        };
        let position = commits[place].position;
        self.follower.move_to(FeedPosition { csn: CommitNumber(position.csn.0 - 1), ..position });
        if place == 0 {
            return audience.check_cleared(&commits[0]);
        }
        commits.truncate(place);
        Ok(())
    }
}

/// The part of the feed that a request with this filter and this token gets.
pub(crate) fn audience<'a>(filter: &'a Filter<'a>, limited: Option<&'a Limited<'a>>) -> Audience<'a> {
    Audience::new(filter, limited.map(|limited| limited as &dyn FeedRights))
}

/// Works on a consumer's request, and puts the reply into `work`. A poll that has found nothing and still has time to
/// wait gets no reply yet, and waits for a new entry.
pub(crate) fn answer<'h>(host: &'h Host, request: &Request<'_>, asked: &Follow<'_>, work: &mut Work<'h>) {
    let filter = asked.filter.as_ref();
    let mut consumer = None;
    let result = act(host, asked, filter.unwrap_or(&Filter::default()), request.limited(), &mut consumer, work);
    if let FollowAction::Poll(wait_ms) = asked.action
        && result.as_ref().is_ok_and(Vec::is_empty)
        && let Some(consumer) = &consumer
        && waiting::wait(request, work, wait_ms, consumer.follower.position(), None)
    {
        // The follower may have passed entries that hold nothing for the consumer. The feed may drop those entries
        // during the wait, so the poll must not start again from the request's older cursor.
        work.cursor = Some(consumer.cursor());
        return;
    }
    let cursor = consumer.as_ref().map(Consumer::cursor).unwrap_or_default();
    let position = consumer.map(|consumer| consumer.follower.position().to_string()).unwrap_or_default();
    let for_reply = |commit| commit_for_reply(commit, filter.map(|_| effect_of(commit)), work.wants_token_names);
    let followed = match (&result, &work.held) {
        // Every request of a consumer can safely be repeated, so after a transient failure the client is told to send
        // it again.
        (Err(failure @ Failure { kind: FailureKind::Unavailable, is_retryable: true, .. }), _) => Err(again(failure)),
        // A follower without a filter cannot ask for such a commit, so its only way on is a first copy.
        (Err(Failure { kind: FailureKind::Feed(FeedReason::Cleared, at), message, .. }), _) if filter.is_none() => {
            Err(Failure::new(FailureKind::Feed(FeedReason::Gone, at.clone()), message))
        }
        (Err(failure), _) => Err(failure.clone()),
        (Ok(_), Some(held)) => Ok(Followed::Copy(held.tx())),
        (Ok(commits), None) => Ok(Followed::Commits(commits.iter().map(for_reply).collect())),
    };
    let reply = Reply::Follow(cursor.as_bytes(), followed.map(|followed| (position.as_str(), followed)));
    request.answer(&reply, &mut work.reply);
}

/// Does the action that a consumer asks for, and returns the commits that a poll has found. The consumer's place is
/// left in `consumer` even if the action fails, because every reply carries the cursor.
fn act<'h>(
    host: &'h Host,
    asked: &Follow<'_>,
    filter: &Filter<'_>,
    limited: Option<Limited<'_>>,
    consumer: &mut Option<Consumer>,
    work: &mut Work<'h>,
) -> Result<Vec<Committed>, Failure> {
    let failed = |error| failure::of_error(host, &error);
    let audience = audience(filter, limited.as_ref());
    let is_partial = !audience.gets_everything();
    // A holder is the name under which the sequencer keeps entries of the feed until the consumer acknowledges them.
    let holder = (!asked.holder.is_empty()).then(|| StoreName::new(asked.holder)).transpose();
    let holder = holder.map_err(|error| invalid(format!("a holder is named like a store: {error}")))?;
    let cursor = work.cursor.as_ref().map_or(asked.cursor, String::as_bytes);
    let opened = match asked.action {
        FollowAction::Remove => {
            if let Some(holder) = &holder {
                host.db().remove_holder(holder).map_err(failed)?;
                host.db().remove_consumer(holder).map_err(failed)?;
            }
            return Ok(Vec::new());
        }
        FollowAction::Open(after) => {
            let after = (!after.is_empty()).then(|| after.parse()).transpose().map_err(invalid)?;
            let follower = host.db().follow(FollowOptions { holder, after, limits: None }).map_err(failed)?;
            Consumer { last_shown: is_partial.then(|| follower.position().csn), follower }
        }
        _ => {
            let rebuilt = Consumer::at(host, holder, cursor, is_partial).map_err(failed)?;
            rebuilt.ok_or_else(|| invalid("the cursor is not a table server's"))?
        }
    };
    let consumer = consumer.insert(opened);
    match (&asked.action, work.start.take()) {
        (FollowAction::Poll(_), _) => return consumer.poll(audience, limited).map_err(failed),
        (FollowAction::Acknowledge(position), _) => {
            let position = position.parse().map_err(invalid)?;
            consumer.follower.acknowledge(position).map_err(failed)?;
        }
        // Only a request for a first copy of the tables begins a transaction. The consumer reads the tables in it.
        (_, Some(start)) => {
            let held = host.first_copy(&mut consumer.follower, &start).map_err(failed)?;
            work.held = Some(Box::new(held));
            work.stays_open = true;
        }
        _ => {}
    }
    Ok(Vec::new())
}

/// What a commit has done, in the protocol's form.
pub(crate) fn effect_of(committed: &Committed) -> Effect<'_> {
    match &committed.cleared {
        None => Effect::Writes,
        Some(cleared) if cleared.is_dropped => Effect::Dropped(&cleared.table),
        Some(cleared) => Effect::Emptied(&cleared.table),
    }
}

/// Converts a commit from the feed into the protocol's form, which lists its changes and then its messages as writes.
pub(crate) fn commit_for_reply<'c>(
    committed: &'c Committed,
    effect: Option<Effect<'c>>,
    with_token_name: bool,
) -> Commit<'c> {
    let changes = committed.changes.iter().map(|change| match &change.kind {
        ChangeKind::Put(value) => Write::Put(&change.table, &change.key, value),
        ChangeKind::Delete => Write::Delete(&change.table, &change.key),
        ChangeKind::Add(amount) => Write::Add(&change.table, &change.key, *amount),
    });
    let messages = committed.messages.iter().map(|message| Write::Emit(&message.topic, &message.payload));
    let mut commit = Commit {
        position: committed.position.to_string(),
        tx: committed.tx,
        at_ms: committed.at_ms,
        label: committed.label.as_deref().unwrap_or_default(),
        writes: changes.chain(messages).collect(),
        effect,
    };
    if with_token_name && let Some(name) = &committed.token_name {
        commit.add_token(name);
    }
    commit
}
