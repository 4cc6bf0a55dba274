//! Decides the calls of Tephra's clients. [`crate::tephra`] explains where they differ from native requests.

mod admin;
mod replies;

pub(super) use replies::TephraReply;

use std::time::Duration;

use seriatim_core::{
    Advice, BeginError, BeginOptions, ChangeSet, Changes, Checkpointing, CommitError, Decision, Full, Kind, Owner,
    Status, Submission, WritePointer, Writer,
};
use seriatim_engine::Now;
use seriatim_tephra::{Call, Envelope, Keys, REPLY_BYTES_MAX, Reply, Start, Transaction};
use seriatim_wal::Storage;

use super::{Answer, LatestTicket, PendingReply, RequestHandler};
use crate::tephra::Gateway;
use crate::tephra::checks::key_named;
use crate::tephra::lists::OwnedTransaction;
use crate::transport::connection::{Connection, SMALL_BYTES};
use replies::write_refusal;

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

/// A call that is being decided, and the ticket that its reply waits for.
struct Context<'a> {
    gateway: &'a mut Gateway,
    envelope: Envelope,
    now: Now,
    latest: LatestTicket,
    unsent: usize,
    /// Bytes of the lists in its reply.
    reply_bytes: usize,
}

impl Context<'_> {
    fn ready(&self, reply: Reply<'_>) -> PendingReply {
        let mut bytes = Vec::new();
        self.envelope.reply(&mut bytes, reply);
        PendingReply::Ready(bytes)
    }

    fn later(&self, reply: TephraReply) -> PendingReply {
        PendingReply::Tephra(self.envelope, Box::new(reply))
    }

    fn refusal<'k>(&self, error: &CommitError, keys: impl Iterator<Item = &'k [u8]>) -> PendingReply {
        let key = match error {
            CommitError::Conflict { change_id, .. } | CommitError::Held { change_id, .. } => {
                key_named(keys, *change_id)
            }
            _ => None,
        };
        let mut bytes = Vec::new();
        write_refusal(self.envelope, error, key.as_deref(), &mut bytes);
        PendingReply::Ready(bytes)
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
}

impl<S: Storage> RequestHandler<S> {
    /// Decides a call, and writes its reply or holds it. Returns false if the call has to be passed in again later.
    /// `unsent` is the size of all replies that wait for their clients.
    pub fn decide_tephra(
        &mut self,
        gateway: &mut Gateway,
        connection: &mut Connection,
        (envelope, call): (Envelope, Call<'_>),
        unsent: usize,
        now: Now,
    ) -> bool {
        let mut context = Context { gateway, envelope, now, latest: LatestTicket::default(), unsent, reply_bytes: 0 };
        let reply = match self.decide_call(&mut context, connection, call) {
            Ok(reply) => reply,
            Err(Undecided::Failed(why)) => context.ready(Reply::Failed(&why)),
            Err(Undecided::Deferred) => return false,
        };
        let cost = (context.reply_bytes, matches!(call, Call::Commit(_)).then_some(now.monotonic));
        self.set_flags(0);
        self.answer_with_cost(connection, context.latest, reply, cost);
        true
    }

    fn decide_call(
        &mut self,
        context: &mut Context<'_>,
        connection: &Connection,
        call: Call<'_>,
    ) -> Result<PendingReply, Undecided> {
        let changes = match call {
            Call::Status | Call::Snapshot | Call::InvalidSize | Call::Prune => false,
            // A client that cannot learn of its commit rolls it back.
            Call::Commit(tx) => self.group_commit.core().look(tx) == Some(Status::Open),
            _ => true,
        };
        if changes && self.group_commit.is_out_of_space() {
            return Err(Full::Disk.into());
        }
        Ok(match call {
            Call::Start(start) => self.tephra_start(context, start)?,
            Call::CanCommit(tx, keys) => self.tephra_check(context, tx, keys),
            Call::Commit(tx) => self.tephra_commit(context, connection, tx),
            Call::Abort(tx) => {
                self.abort(tx, &mut context.latest)?;
                context.gateway.checks.remove(tx);
                context.ready(Reply::Done)
            }
            Call::Invalidate(tx) => {
                let has_ended = self.invalidate(tx, &mut context.latest)?;
                context.gateway.checks.remove(tx);
                context.ready(Reply::Changed(has_ended))
            }
            Call::Checkpoint(transaction) => self.tephra_checkpoint(context, &transaction)?,
            Call::Status => context.ready(Reply::Status(true)),
            Call::InvalidSize => context.ready(Reply::Count(self.group_commit.published().invalid().pointers.len())),
            Call::Snapshot => self.tephra_snapshot(context),
            Call::Reset => self.tephra_reset(context)?,
            Call::Truncate(all) => self.tephra_truncate(context, all)?,
            Call::TruncateBefore(ms) => self.tephra_truncate_before(context, ms)?,
            Call::Prune => admin::prune(context),
        })
    }

    /// Admits a call whose reply lists this many pointers. Replies are released in bursts, and each is a copy.
    fn admit_lists(&self, context: &mut Context<'_>, pointers: u64) -> Result<(), Undecided> {
        let bytes = size_of::<WritePointer>() * pointers as usize;
        if bytes > LISTS_BYTES_MAX {
            let next = "truncate invalid transactions, or end open ones";
            return Err(Undecided::Failed(format!(
                "Tephra's clients cannot read a list of {pointers} pointers: {next}"
            )));
        }
        // Those that were deferred go first.
        let must_wait =
            self.waiting_bytes + context.unsent > self.waiting_bytes_max || !context.gateway.deferred.is_empty();
        if bytes > SMALL_BYTES && must_wait {
            return Err(Undecided::Deferred);
        }
        context.reply_bytes = bytes;
        Ok(())
    }

    fn tephra_start(&mut self, context: &mut Context<'_>, start: Start<'_>) -> Result<PendingReply, Undecided> {
        let Some(client) = start.client else {
            return Ok(context.ready(Reply::IllegalArgument("the client ID must not be null")));
        };
        context.wait_for_clock()?;
        let snapshot = self.group_commit.snapshot();
        let in_progress = snapshot.in_progress.len().max(self.group_commit.core().open_len());
        self.admit_lists(context, snapshot.invalid.pointers.len() + in_progress)?;
        let timeout_ms = start.timeout_s.map(|seconds| u64::try_from(seconds).unwrap_or(0) * 1000);
        let timeout_ms = timeout_ms.or((start.kind == Kind::Short).then_some(context.gateway.options.timeout_ms));
        // A transaction moves between the connections of a pool, so it must outlive each.
        let options = BeginOptions { kind: start.kind, timeout_ms, deferred: false, detached: true };
        let core = self.group_commit.core();
        let owner = Owner { session: 0, label: core.label_id(&String::from_utf8_lossy(client)) };
        let begun = match core.admit(context.now.sequencer, &options, Writer::Tephra, &[(1, owner)]) {
            Ok(admitted) => admitted.begun,
            Err(error) => {
                self.counts.begins_refused.add(1);
                return match error {
                    BeginError::Overloaded(full) => Err(full.into()),
                    error => Ok(context.ready(Reply::IllegalArgument(&error.to_string()))),
                };
            }
        };
        let newer = |from| self.issued_from(from);
        let transaction = context.gateway.lists.transaction(core, (begun.first, start.kind), &begun.snapshot, newer);
        self.note_begun(&begun);
        context.latest.note(begun.ticket);
        Ok(context.later(TephraReply::Started(transaction)))
    }

    fn tephra_check(&mut self, context: &mut Context<'_>, tx: WritePointer, keys: Keys<'_>) -> PendingReply {
        let (core, now) = (self.group_commit.core(), context.now);
        let is_long = core.view(tx).is_some_and(|open| open.kind == Kind::Long);
        if is_long && !keys.is_empty() {
            context.gateway.counts.ignored_checks.add(1);
            if let Some(others) = context.gateway.ignored_checks.happened(now.monotonic) {
                tracing::warn!(others, "transaction {tx} is LONG, so its changes are not checked for conflicts");
            }
        }
        let changes = if is_long { ChangeSet::default() } else { ChangeSet::of_writes(keys.iter()) };
        self.large_sets.note(core.limits(), now.monotonic, tx, changes.len());
        let advice = core.can_commit(now.sequencer, tx, &changes, &mut self.scratch);
        match &advice {
            Advice::Passes { digest } => context.gateway.checks.insert(tx, Some(*digest), keys),
            Advice::Fails(error) => {
                // A client that fails here sends no commit, so this is where its refusal is counted.
                self.counts.refuse(error);
                context.gateway.checks.insert(tx, None, keys);
            }
            _ => {}
        }
        match self.check_answer(tx, advice, &mut context.latest) {
            Answer::Known(Ok(())) => context.ready(Reply::Done),
            Answer::Known(Err(error)) => context.refusal(&error, keys.iter()),
            Answer::Lookup(tx) => context.later(TephraReply::Ended { tx, is_repeat: false }),
        }
    }

    fn tephra_commit(&mut self, context: &mut Context<'_>, connection: &Connection, tx: WritePointer) -> PendingReply {
        let (core, gateway) = (self.group_commit.core(), &mut *context.gateway);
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
        let decision = core.commit(context.now.sequencer, tx, submission, &mut self.scratch);
        if matches!(decision, Decision::Denied(CommitError::NeedChanges { .. })) && check != Some(None) {
            gateway.counts.lost_checks.add(1);
        }
        let (is_denied, has_committed) =
            (matches!(decision, Decision::Denied(_)), matches!(decision, Decision::Committed { .. }));
        let is_repeat = !is_denied && !gateway.repeats.note(connection.id, tx, has_committed);
        let reply = match self.commit_answer(tx, decision, &mut context.latest) {
            Answer::Known(Ok(_)) => context.ready(Reply::Done),
            Answer::Known(Err(CommitError::NotInProgress { ended: Status::Forgotten, .. }))
                if is_repeat && context.gateway.repeats.has_committed(tx) =>
            {
                context.gateway.counts.repeated_commits.add(1);
                context.ready(Reply::Done)
            }
            Answer::Known(Err(CommitError::NotInProgress { ended: Status::Committed(_), .. })) | Answer::Lookup(_) => {
                context.gateway.counts.repeated_commits.add(is_repeat.into());
                context.later(TephraReply::Ended { tx, is_repeat })
            }
            Answer::Known(Err(error)) => {
                context.refusal(&error, context.gateway.checks.get(tx).into_iter().flat_map(|check| check.keys()))
            }
        };
        if !is_denied {
            context.gateway.checks.remove(tx);
        }
        reply
    }

    fn tephra_checkpoint(
        &mut self,
        context: &mut Context<'_>,
        transaction: &Transaction<'_>,
    ) -> Result<PendingReply, Undecided> {
        context.wait_for_clock()?;
        self.admit_lists(context, (transaction.invalid.iter().len() + transaction.in_progress[0].iter().len()) as u64)?;
        let (core, tx) = (self.group_commit.core(), transaction.id);
        let number = core.view(tx).map_or(0, |open| open.checkpoints) + 1;
        Ok(match core.checkpoint(context.now.sequencer, tx, number) {
            Checkpointing::Taken { ticket, .. } => {
                context.latest.note(ticket);
                context.later(TephraReply::Checkpointed(OwnedTransaction::of(transaction), number))
            }
            Checkpointing::Refused { error, ticket } => {
                context.latest.note(ticket);
                context.refusal(&error, std::iter::empty())
            }
            Checkpointing::Denied(error) => context.refusal(&error, std::iter::empty()),
            Checkpointing::Repeated => unreachable!("only the event loop takes checkpoints, and this one is the next"),
            Checkpointing::Ending { .. } | Checkpointing::Unknown => {
                self.wait_for_all(&mut context.latest);
                context.later(TephraReply::Ended { tx, is_repeat: false })
            }
        })
    }
}
