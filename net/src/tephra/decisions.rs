//! Decides the calls of Tephra's clients. [`super`] explains where they differ from native requests.

mod admin;
mod replies;

use std::time::Duration;

use seriatim_core::{
    Advice, BeginError, BeginOptions, ChangeSet, Changes, CommitError, Decision, Full, Kind, Owner, Status, Submission,
    WritePointer, Writer,
};
use seriatim_engine::Now;
use seriatim_engine::driver::decide::{self, Answer, Due};
use seriatim_tephra::{Call, Envelope, Keys, REPLY_BYTES_MAX, Reply, Start, Transaction};
use seriatim_wal::Storage;

use super::Gateway;
use super::checks::key_named;
use super::lists::OwnedTransaction;
use crate::request_handler::{Cost, Origin, PendingReply, RequestHandler};
use crate::transport::connection::{Connection, SMALL_BYTES};
use crate::transport::network::ConnectionId;
use replies::{TephraReply, write_refusal};

/// The longest that a call waits for the clock on its connection: 10 s, a third of a client's timeout.
const CLOCK_WAIT_MAX: Duration = Duration::from_secs(10);
/// Bytes of lists that fit into a reply beside its other fields.
const LISTS_BYTES_MAX: usize = REPLY_BYTES_MAX - 256;
/// A digest under which no change set is kept, so that a commit with it ends as `NeedChanges`.
const NO_DIGEST: u64 = 0;

/// Why a call was not decided.
enum Undecided {
    /// The client is told, and repeats the call.
    Failed(String),
    /// The gateway repeats the call.
    Deferred,
}

impl From<Full> for Undecided {
    fn from(full: Full) -> Undecided {
        Undecided::Failed(format!("overloaded: {full}"))
    }
}

/// The reply to a call.
type Decided = Result<Due<PendingReply>, Undecided>;

/// Decides a call, and writes its reply or has the handler hold it. Returns false if the call has to be passed in
/// again later. `unsent` is the size of all replies that wait for their clients.
pub(super) fn decide<S: Storage>(
    gateway: &mut Gateway,
    handler: &mut RequestHandler<S>,
    connection: &mut Connection,
    (envelope, call): (Envelope, Call<'_>),
    unsent: usize,
    now: Now,
) -> bool {
    let mut context = CallContext { gateway, handler, envelope, now, unsent, reply_bytes: 0 };
    let due = match context.decide(connection.id, call) {
        Ok(due) => due,
        Err(Undecided::Failed(why)) => Due::now(context.ready(Reply::Failed(&why))),
        Err(Undecided::Deferred) => return false,
    };
    let received_at = matches!(call, Call::Commit(_)).then_some(now.monotonic);
    let cost = Cost { bytes: context.reply_bytes, received_at };
    handler.answer_with_cost(Origin::plain(connection, 0), due, cost);
    true
}

/// A call that is being decided.
struct CallContext<'a, S: Storage> {
    gateway: &'a mut Gateway,
    handler: &'a mut RequestHandler<S>,
    envelope: Envelope,
    now: Now,
    unsent: usize,
    /// Bytes of the lists in its reply.
    reply_bytes: usize,
}

impl<S: Storage> CallContext<'_, S> {
    fn decide(&mut self, connection: ConnectionId, call: Call<'_>) -> Decided {
        let log = &self.handler.group_commit;
        let changes = match call {
            Call::Status | Call::Snapshot | Call::InvalidSize | Call::Prune => false,
            // A client that cannot learn of its commit rolls it back.
            Call::Commit(tx) => log.core().look(tx) == Some(Status::Open),
            _ => true,
        };
        if changes && log.is_out_of_space() {
            return Err(Full::Disk.into());
        }
        Ok(match call {
            Call::Start(start) => self.start(start)?,
            Call::CanCommit(tx, keys) => self.check(tx, keys),
            Call::Commit(tx) => self.commit(connection, tx),
            Call::Abort(tx) => {
                let due = self.handler.abort(tx)?;
                self.gateway.checks.remove(tx);
                due.map(|_| self.ready(Reply::Done))
            }
            Call::Invalidate(tx) => {
                let due = decide::invalidate(log.core(), tx)?;
                self.gateway.checks.remove(tx);
                due.map(|has_ended| self.ready(Reply::Changed(has_ended)))
            }
            Call::Checkpoint(transaction) => self.checkpoint(&transaction)?,
            Call::Status => Due::now(self.ready(Reply::Status(true))),
            Call::InvalidSize => Due::now(self.ready(Reply::Count(log.published().invalid().pointers.len()))),
            Call::Snapshot => Due::now(self.snapshot()),
            Call::Reset => self.reset()?,
            Call::Truncate(all) => self.truncate(all)?,
            Call::TruncateBefore(ms) => self.truncate_before(ms)?,
            Call::Prune => Due::now(self.prune()),
        })
    }

    fn ready(&self, reply: Reply<'_>) -> PendingReply {
        PendingReply::ready(|output| self.envelope.reply(output, reply))
    }

    fn later(&self, reply: TephraReply) -> PendingReply {
        let envelope = self.envelope;
        PendingReply::Later(Box::new(move |published, output| reply.write(envelope, published, output)))
    }

    fn refusal<'k>(&self, error: &CommitError, keys: impl Iterator<Item = &'k [u8]>) -> PendingReply {
        let key = match error {
            CommitError::Conflict { change_id, .. } | CommitError::Held { change_id, .. } => {
                key_named(keys, *change_id)
            }
            _ => None,
        };
        PendingReply::ready(|output| write_refusal(self.envelope, error, key.as_deref(), output))
    }

    /// Keeps a call from taking a pointer that is ahead of the clock.
    fn wait_for_clock(&self) -> Result<(), Undecided> {
        match self.gateway.starts_from.saturating_sub(self.now.monotonic) {
            Duration::ZERO => Ok(()),
            left if left <= CLOCK_WAIT_MAX => Err(Undecided::Deferred),
            left => Err(Undecided::Failed(format!(
                "after a crash or a restore, transactions start in {} s, when the clock reaches the next pointer",
                left.as_secs()
            ))),
        }
    }

    /// Admits a call whose reply lists this many pointers. Replies are released in bursts, and each is a copy.
    fn admit_lists(&mut self, pointers: u64) -> Result<(), Undecided> {
        let bytes = size_of::<WritePointer>() * pointers as usize;
        if bytes > LISTS_BYTES_MAX {
            let next = "truncate invalid transactions, or end open ones";
            return Err(Undecided::Failed(format!(
                "Tephra's clients cannot read a list of {pointers} pointers: {next}"
            )));
        }
        // Those that were deferred go first.
        let must_wait = self.handler.is_over_limit(self.unsent) || !self.gateway.deferred.is_empty();
        if bytes > SMALL_BYTES && must_wait {
            return Err(Undecided::Deferred);
        }
        self.reply_bytes = bytes;
        Ok(())
    }

    fn start(&mut self, start: Start<'_>) -> Decided {
        let Some(client) = start.client else {
            return Ok(Due::now(self.ready(Reply::IllegalArgument("the client ID must not be null"))));
        };
        self.wait_for_clock()?;
        let snapshot = self.handler.group_commit.snapshot();
        let in_progress = snapshot.in_progress.len().max(self.handler.group_commit.core().open_len());
        self.admit_lists(snapshot.invalid.pointers.len() + in_progress)?;
        let timeout_ms = start.timeout_s.map(|seconds| u64::try_from(seconds).unwrap_or(0) * 1000);
        let timeout_ms = timeout_ms.or((start.kind == Kind::Short).then_some(self.gateway.options.timeout_ms));
        // A transaction moves between the connections of a pool, so it must outlive each.
        let options = BeginOptions { kind: start.kind, timeout_ms, deferred: false, detached: true };
        let core = self.handler.group_commit.core();
        let owner = Owner { session: 0, label: core.label_id(&String::from_utf8_lossy(client)) };
        let begun = match core.admit(self.now.sequencer, &options, Writer::Tephra, &[(1, owner)]) {
            Ok(admitted) => admitted.begun,
            Err(error) => {
                self.handler.counts.begins_refused.add(1);
                return match error {
                    BeginError::Overloaded(full) => Err(full.into()),
                    error => Ok(Due::now(self.ready(Reply::IllegalArgument(&error.to_string())))),
                };
            }
        };
        let newer = |from| self.handler.issued_from(from);
        let transaction = self.gateway.lists.transaction(core, (begun.first, start.kind), &begun.snapshot, newer);
        self.handler.note_begun(&begun);
        Ok(Due::after(begun.ticket, self.later(TephraReply::Started(transaction))))
    }

    fn check(&mut self, tx: WritePointer, keys: Keys<'_>) -> Due<PendingReply> {
        let (core, now) = (self.handler.group_commit.core(), self.now);
        let is_long = core.view(tx).is_some_and(|open| open.kind == Kind::Long);
        if is_long && !keys.is_empty() {
            self.gateway.counts.ignored_checks.add(1);
            if let Some(others) = self.gateway.ignored_checks.happened(now.monotonic) {
                tracing::warn!(others, "transaction {tx} is LONG, so its changes are not checked for conflicts");
            }
        }
        let changes = if is_long { ChangeSet::default() } else { ChangeSet::of_writes(keys.iter()) };
        let advice = self.handler.decider.check(core, now, tx, &changes);
        match &advice {
            Advice::Passes { digest } => self.gateway.checks.insert(tx, Some(*digest), keys),
            Advice::Fails(error) => {
                // A client that fails here sends no commit, so this is where its refusal is counted.
                self.handler.counts.refuse(error);
                self.gateway.checks.insert(tx, None, keys);
            }
            _ => {}
        }
        decide::checked(&self.handler.group_commit, tx, advice).map(|answer| match answer {
            Answer::Known(Ok(())) => self.ready(Reply::Done),
            Answer::Known(Err(error)) => self.refusal(&error, keys.iter()),
            Answer::Lookup(tx) => self.later(TephraReply::Ended { tx, is_repeat: false }),
        })
    }

    fn commit(&mut self, connection: ConnectionId, tx: WritePointer) -> Due<PendingReply> {
        let (core, gateway) = (self.handler.group_commit.core(), &mut *self.gateway);
        let (open, nothing) = (core.view(tx), ChangeSet::default());
        let check = gateway.checks.get(tx).map(|check| check.digest);
        let changes = match check {
            _ if open.is_some_and(|open| open.kind == Kind::Long) => Changes::Given(&nothing),
            Some(digest) => Changes::Checked(digest.unwrap_or(NO_DIGEST)),
            // An earlier run may have checked it.
            None if tx < gateway.first_pointer => Changes::Checked(NO_DIGEST),
            None => Changes::Given(&nothing),
        };
        // A checkpoint whose reply was lost has no writes, so the server's count is right.
        let submission = Submission { changes, checkpoints: open.map_or(0, |open| open.checkpoints) };
        let decision = core.commit(self.now.sequencer, tx, submission, self.handler.decider.scratch());
        self.handler.counts.note_decision(&decision);
        if matches!(decision, Decision::Denied(CommitError::NeedChanges { .. })) && check != Some(None) {
            gateway.counts.lost_checks.add(1);
        }
        let (is_denied, has_committed) =
            (matches!(decision, Decision::Denied(_)), matches!(decision, Decision::Committed { .. }));
        let is_repeat = !is_denied && !gateway.repeats.note(connection, tx, has_committed);
        let reply = decide::committed(&self.handler.group_commit, tx, decision).map(|answer| match answer {
            Answer::Known(Ok(_)) => self.ready(Reply::Done),
            Answer::Known(Err(CommitError::NotInProgress { ended: Status::Forgotten, .. }))
                if is_repeat && self.gateway.repeats.has_committed(tx) =>
            {
                self.gateway.counts.repeated_commits.add(1);
                self.ready(Reply::Done)
            }
            Answer::Known(Err(CommitError::NotInProgress { ended: Status::Committed(_), .. })) | Answer::Lookup(_) => {
                self.gateway.counts.repeated_commits.add(is_repeat.into());
                self.later(TephraReply::Ended { tx, is_repeat })
            }
            Answer::Known(Err(error)) => {
                self.refusal(&error, self.gateway.checks.get(tx).into_iter().flat_map(|check| check.keys()))
            }
        });
        if !is_denied {
            self.gateway.checks.remove(tx);
        }
        reply
    }

    fn checkpoint(&mut self, transaction: &Transaction<'_>) -> Decided {
        self.wait_for_clock()?;
        self.admit_lists((transaction.invalid.iter().len() + transaction.in_progress[0].iter().len()) as u64)?;
        let (log, tx) = (&self.handler.group_commit, transaction.id);
        let number = log.core().view(tx).map_or(0, |open| open.checkpoints) + 1;
        Ok(decide::checkpoint(log, self.now.sequencer, tx, number).map(|answer| match answer {
            Answer::Known(Ok(_)) => self.later(TephraReply::Checkpointed(OwnedTransaction::of(transaction), number)),
            Answer::Known(Err(error)) => self.refusal(&error, std::iter::empty()),
            // It is no repeat: only the event loop takes checkpoints, and this one is the next.
            Answer::Lookup(tx) => self.later(TephraReply::Ended { tx, is_repeat: false }),
        }))
    }
}
