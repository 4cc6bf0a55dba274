//! The requests that both read the tables and wait for the feed: a consumer's request for work, and the watch of a key.
//! Each time that such a request looks for news, it does so in a new transaction.

use seriatim_kv::Error;
use seriatim_kv::hosted::{ConsumerWork, Host, WorkRequest, has_lost_position};
use seriatim_wire::tables::replies::{Effect, Followed, Reply};
use seriatim_wire::tables::{Consume, Failure, FailureKind, FeedReason, Follow, Watch};

use crate::follow::{audience, commit_for_reply, effect_of};
use crate::job::{ClientRun, Request, Work};
use crate::{failure, waiting};

/// Puts a consumer's next work into the reply, or makes the request wait for a new entry of the feed.
pub(crate) fn answer_consume<'h>(
    host: &'h Host,
    request: &Request<'_>,
    asked: &Follow<'_>,
    consume: &Consume<'_>,
    work: &mut Work<'h>,
) {
    let limited = request.limited();
    let start = work.start.as_ref().expect("a consumer's request has a begin");
    let idle_at = work.awaits.take().map(|awaited| awaited.after);
    let Follow { holder: name, cursor, .. } = *asked;
    let filter = asked.filter.as_ref().expect("only a follow with a filter is decoded as a consume");
    let audience = audience(filter, limited.as_ref());
    let Consume { wait_ms, batch, ref rebuilt, .. } = *consume;
    let run = work.run.as_mut().expect("a consumer's request has a begin");
    let found =
        host.consume(&WorkRequest { name, audience, start, batch, rebuilt, idle_at, cursor }, &mut run.attempts);
    let ConsumerWork { held, mut commits, piece, copied, position, ticket } = match found {
        Ok(found) => found,
        Err(error) => {
            let failure = failure_of_consumer(host, &error);
            return fail(host, request, work, &error, failure);
        }
    };
    if held.is_none() && waiting::wait(request, work, wait_ms, position, None) {
        return;
    }
    for commit in &mut commits {
        commit.position = host.marked(commit.position);
    }
    let mut delivered = Vec::with_capacity(commits.len() + 1);
    for commit in &commits {
        let effect = piece.map_or_else(|| effect_of(commit), Effect::Piece);
        delivered.push(commit_for_reply(commit, Some(effect), work.wants_token_names));
    }
    if let Some(rows) = &copied {
        delivered.push(commit_for_reply(rows, Some(Effect::Copy), false));
    }
    let answer = Followed::Work(held.as_ref().map(|held| held.tx()), delivered);
    let ticket = ticket.unwrap_or_default();
    request
        .answer(&Reply::Follow(ticket.as_bytes(), Ok((&host.marked(position).to_string(), answer))), &mut work.reply);
    match held {
        Some(held) => {
            request.counts.begun.add(1);
            work.held = Some(Box::new(held));
            work.stays_open = true;
        }
        None => work.run = None,
    }
}

/// The failure of a transaction that `error` has ended. A consumer goes on if its work was only too large.
pub(crate) fn failure_after_error(host: &Host, run: Option<&ClientRun>, error: &Error) -> Failure {
    if run.is_some_and(|run| run.attempts.shrinks_after(error)) { too_large() } else { failure::of_error(host, error) }
}

/// The same for a transaction to which the server has refused more memory.
pub(crate) fn failure_without_memory(run: Option<&ClientRun>, refusal: Failure) -> Failure {
    let is_final = !refusal.is_retryable;
    if is_final && run.is_some_and(|run| run.attempts.shrinks_as_too_large()) { too_large() } else { refusal }
}

fn too_large() -> Failure {
    failure::lost("the consumer's effects are too large for one transaction: its next attempt gets less work")
}

/// Puts a key's value into the reply if the client has not seen that value, or else makes the request wait.
pub(crate) fn answer_watch(host: &Host, request: &Request<'_>, watch: &Watch<'_>, work: &mut Work<'_>) {
    let (value, position) = match host.value_and_position(watch.table, watch.key) {
        Ok(found) => found,
        Err(error) => return fail(host, request, work, &error, failure::of_error(host, &error)),
    };
    let is_unchanged = value.as_deref() == watch.seen;
    if is_unchanged && waiting::wait(request, work, watch.wait_ms, position, Some((watch.table, watch.key))) {
        return;
    }
    let answer = Followed::Value(value.as_deref());
    request.answer(&Reply::Follow(&[], Ok(("", answer))), &mut work.reply);
}

/// Both kinds of request can safely be repeated, so after a transient failure the client is told to send them again.
/// That includes every failure of the sequencer, such as a failed log, and an unreachable store, because a consumer has to
/// outlast the restart.
pub(crate) fn fail(host: &Host, request: &Request<'_>, work: &mut Work<'_>, error: &Error, failure: Failure) {
    host.note_error(error);
    work.run = None;
    work.store_failure = failure::for_another_server(host, error);
    let told = if failure::is_store_unreachable(error) {
        failure::again(failure).retry_after(failure::STORE_PAUSE_MS)
    } else if failure.is_retryable || matches!(error, Error::Transport(_)) {
        failure::again(failure)
    } else {
        failure
    };
    request.fail(told, &mut work.reply);
}

/// A consumer that stores its position in the tables has another way out than a plain follower.
fn failure_of_consumer(host: &Host, error: &Error) -> Failure {
    let mut failure = failure::of_error(host, error);
    if has_lost_position(error) {
        failure.message = format!(
            "the feed cannot go on from the consumer's stored position: {error}. Call remove_holder with the \
             consumer's name and clear its effects; it then starts over with the history's messages and a first \
             copy. If it starts with the option `rebuilds`, the server does that by itself next time"
        );
        if let FailureKind::Feed(reason @ FeedReason::Other, _) = &mut failure.kind {
            *reason = FeedReason::Restored;
        }
    }
    failure
}
