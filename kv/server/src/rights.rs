//! What a limited token may ask of a table server, and what it is told. `net/src/transport/rights.rs` defines the rights.
//!
//! A request is checked by the names in it, before anything is looked up. A refusal is therefore the same whether the
//! table exists or not. Nothing is checked for a token that is not limited.
//!
//! **Concurrency.** Each request keeps the rights that its token had when the request arrived. The port closes a
//! connection whose token loses a right, which ends the connection's transactions and waiting polls. A commit therefore
//! never needs to check the writes of its transaction's earlier requests.

mod injected_bugs;

use seriatim_core::text::{conflict_winner, quote, quote_key};
use seriatim_kv::Error;
use seriatim_kv::hosted::{FeedRights, ORDER, is_internal_table};
use seriatim_net::{Grant, NamePattern, Right, Rights};
use seriatim_wire::tables::jobs::{JobAction, JobStep, Report, Take, WorkerAction, WorkerCall, failed_table};
use seriatim_wire::tables::{
    Action, Call, Conflict, Failure, FailureKind, Follow, FollowAction, Part, Selector, Step, Write,
};

pub use self::injected_bugs::RightsCheck;

/// What a limited token is told about a store's failure. The store's own message may quote a row of any table.
const STORE_FAILED: &str = "a store has failed: ask an operator to read the table server's log";
/// What it is told about a lost transaction. The sequencer's own message may have the label of another transaction.
const TRANSACTION_LOST: &str =
    "the transaction was refused, its timeout was over, or a connection was lost: run it again";

/// A token that has only the rights which its line in the tokens file lists.
#[derive(Clone, Copy)]
pub(crate) struct Limited<'g> {
    grant: &'g Grant,
    /// The check that a test has turned off.
    skipped: Option<RightsCheck>,
}

impl<'g> Limited<'g> {
    /// Returns `None` if there is no token, or if the token is not limited.
    #[inline]
    pub fn of(grant: Option<&'g Grant>, skipped: Option<RightsCheck>) -> Option<Limited<'g>> {
        grant.filter(|grant| grant.rights.is_some()).map(|grant| Limited { grant, skipped })
    }

    fn makes(self, check: RightsCheck) -> bool {
        self.skipped != Some(check)
    }

    fn allows(self, check: RightsCheck, right: Right, name: &str) -> bool {
        self.grant.allows(right, name) || !self.makes(check)
    }

    /// Fails if the request names a table, a topic or a consumer for which the token lacks the right.
    pub fn check(self, call: &Call<'_>) -> Result<(), Failure> {
        match call {
            Call::Transaction(step) => self.check_step(step),
            Call::Follow(follow) => self.check_follow(follow),
            Call::Tables => Ok(()),
        }
    }

    fn check_follow(self, follow: &Follow<'_>) -> Result<(), Failure> {
        // Without this check, a consumer would get nothing of a table or topic that it has named, and would not notice.
        for selector in follow.filter.iter().flat_map(|filter| &filter.selectors) {
            match *selector {
                Selector::Prefix(table, _) | Selector::Tuple(table, _) => {
                    self.require(RightsCheck::Selector, Right::Read, table)?
                }
                Selector::Topic(topic) => self.require(RightsCheck::Selector, Right::Topics, topic)?,
            }
        }
        match &follow.action {
            FollowAction::Watch(watch) => self.require(RightsCheck::Watch, Right::Read, watch.table)?,
            FollowAction::Consume(consume) => {
                consume.rebuilt.iter().try_for_each(|table| self.require(RightsCheck::Rebuild, Right::Write, table))?;
            }
            _ => {}
        }
        // A follower without a consumer's name changes nothing, and gets only what the token may read.
        if follow.holder.is_empty() {
            Ok(())
        } else {
            self.require(RightsCheck::Consumer, Right::Consumers, follow.holder)
        }
    }

    /// Fails if the token lacks a right for the request of a job queue's worker.
    pub fn check_worker(self, call: &WorkerCall<'_>) -> Result<(), Failure> {
        let may_give_up = match call.action {
            WorkerAction::Take(Take { policy, .. }) | WorkerAction::Report(_, Report::Fail(policy, _)) => {
                policy.attempts_max > 0
            }
            _ => false,
        };
        self.check_queue(call.queue, may_give_up)
    }

    fn check_queue(self, queue: &str, moves_failed_jobs: bool) -> Result<(), Failure> {
        self.require(RightsCheck::Lease, Right::Write, queue)?;
        if moves_failed_jobs { self.require(RightsCheck::Lease, Right::Write, &failed_table(queue)) } else { Ok(()) }
    }

    /// A claim touches only the token's own keys, but stores them. So the token must be one that may store something.
    fn check_claim(self) -> Result<(), Failure> {
        let has_effects = |rights: &Rights| rights.allow_any(Right::Insert) || rights.allow_any(Right::Emit);
        if self.grant.rights.as_ref().is_some_and(has_effects) || !self.makes(RightsCheck::Claim) {
            return Ok(());
        }
        let message = format!(
            "token {} may neither write nor emit, and so cannot store an idempotency key: leave the key out",
            quote(&*self.grant.name)
        );
        Err(Failure::new(FailureKind::Forbidden, message))
    }

    /// Whether the token gets the results of other clients' idempotency keys. That is only so with an injected bug.
    pub fn shares_idempotency_keys(self) -> bool {
        !self.makes(RightsCheck::IdempotencyOwner)
    }

    /// The name of the token whose commits are the only ones whose numbers this token may learn. `None` with an injected bug.
    pub fn owner_of_numbers(self) -> Option<&'g str> {
        self.makes(RightsCheck::Numbers).then_some(&self.grant.name)
    }

    fn check_step(self, step: &Step<'_>) -> Result<(), Failure> {
        for write in step.writes.iter() {
            match write {
                Write::Put(table, ..) => self.require(RightsCheck::Put, Right::Write, table)?,
                Write::Delete(table, _) => self.require(RightsCheck::Delete, Right::Write, table)?,
                Write::Add(table, ..) => self.require(RightsCheck::Add, Right::Write, table)?,
                Write::Set(table, ..) => self.require(RightsCheck::Set, Right::Write, table)?,
                Write::Emit(topic, _) => self.require(RightsCheck::Emit, Right::Emit, topic)?,
                Write::Insert(table, ..) => self.require(RightsCheck::Insert, Right::Insert, table)?,
                Write::Expect(table, ..) => self.require(RightsCheck::Expect, Right::Read, table)?,
                Write::AddWithin(table, ..) | Write::AddAndGet(table, ..) => {
                    self.require(RightsCheck::Add, Right::Write, table)?
                }
                Write::Append(table, ..) => self.require(RightsCheck::Insert, Right::Insert, table)?,
                Write::Claim(..) => self.check_claim()?,
            }
        }
        match &step.action {
            Action::Get(keys) => self.require(RightsCheck::Get, Right::Read, keys.table),
            Action::Count(keys) => self.require(RightsCheck::Count, Right::Read, keys.table),
            Action::Scan(range) => self.require(RightsCheck::Scan, Right::Read, range.table),
            Action::Query(parts) => parts.iter().try_for_each(|part| match part {
                Part::Delete(_) => self.require(RightsCheck::DeleteRange, Right::Write, part.table()),
                _ => self.require(RightsCheck::Query, Right::Read, part.table()),
            }),
            Action::Claim(_) => self.check_claim(),
            Action::Manage(manage) => self.require(RightsCheck::Manage, Right::Write, manage.table),
            Action::Job(JobStep { queue, action: JobAction::Failed { .. } }) => {
                self.require(RightsCheck::Lease, Right::Read, &failed_table(queue))
            }
            Action::Job(JobStep { queue, action }) => self.check_queue(queue, matches!(action, JobAction::Retry(_))),
            Action::Write | Action::Commit | Action::Abort | Action::Settle => Ok(()),
        }
    }

    fn require(self, check: RightsCheck, right: Right, name: &str) -> Result<(), Failure> {
        // These tables have the keys and results of all other clients.
        if right == Right::Read && is_internal_table(name) && self.makes(RightsCheck::InternalTable) {
            let message = format!("no limited token may read the server's table {}: use a full token", quote(name));
            return Err(Failure::new(FailureKind::Forbidden, message));
        }
        if self.allows(check, right, name) { Ok(()) } else { Err(refusal(&self.grant.name, right, name)) }
    }

    /// Whether the list of tables shows this table.
    pub fn may_list(self, table: &str) -> bool {
        self.allows(RightsCheck::TableList, Right::Read, table)
    }

    /// Whether the token gets a commit in which it may read nothing. That is only so with an injected bug.
    pub fn gets_empty_commits(self) -> bool {
        !self.makes(RightsCheck::EmptyCommits)
    }

    /// Whether a transaction may take a turn in the queue of a hot key of this table. The key's writers wait during
    /// that turn, so a token that may only read the table gets none.
    pub fn may_queue(self, table: &str) -> bool {
        self.allows(RightsCheck::Queue, Right::Write, table)
    }

    /// Whether the attempt after this error may take a turn in the queue of the key that it has lost.
    pub fn may_queue_after(self, error: &Error) -> bool {
        match error {
            // Only a transaction that appends uses this table, and the token may then append.
            Error::Conflict { table, .. } if table == ORDER => true,
            Error::Conflict { table, .. } | Error::RangeConflict { table, .. } => self.may_queue(table),
            // The table of any other contended key is not known.
            _ => false,
        }
    }

    /// Whether a transaction that keeps losing may reserve all the keys that it has read. A reservation refuses the
    /// commits of the key's writers, and the token may be only a reader of these keys.
    pub fn may_reserve_reads(self) -> bool {
        !self.makes(RightsCheck::Reservation)
    }

    /// The failure as the token may see it, without anything that comes from another client's transaction or table.
    pub fn redact(self, failure: &Failure) -> Failure {
        let mut told = failure.clone();
        match &mut told.kind {
            // The table and the key are those of the token's own read or write.
            FailureKind::Conflict(conflict) if self.makes(RightsCheck::ConflictLabel) => {
                conflict.label.clear();
                told.message = describe(conflict);
            }
            // The message can stay. The only value in it is the total that a bound has found, and a token that may add may
            // also read.
            FailureKind::ConditionFailed(failed)
                if !self.allows(RightsCheck::FoundValue, Right::Read, &failed.table) =>
            {
                failed.found = None;
            }
            FailureKind::Lost => told.message = TRANSACTION_LOST.to_owned(),
            FailureKind::Store => told.message = self.redact_store_failure(&failure.message).to_owned(),
            _ => {}
        }
        told
    }

    /// The message of a store's failure as the token may see it.
    pub fn redact_store_failure(self, message: &str) -> &str {
        if self.makes(RightsCheck::StoreMessage) { STORE_FAILED } else { message }
    }
}

impl FeedRights for Limited<'_> {
    fn may_read(&self, table: &str) -> bool {
        self.allows(RightsCheck::FeedChanges, Right::Read, table)
    }

    fn may_read_topic(&self, topic: &str) -> bool {
        self.allows(RightsCheck::FeedMessages, Right::Topics, topic)
    }
}

fn describe(conflict: &Conflict) -> String {
    let what = if conflict.is_range { "a scan with the key prefix" } else { "key" };
    format!(
        "the transaction conflicts on {what} {} of table {} with {}",
        quote_key(&conflict.key),
        quote(&conflict.table),
        conflict_winner(conflict.csn, conflict.winner, None)
    )
}

/// The failure for a request that needs a right for this name, which the token lacks.
#[cold]
fn refusal(token: &str, right: Right, name: &str) -> Failure {
    /// No table, topic or consumer has a longer name, but a request may.
    const NAME_BYTES_MAX: usize = 255;
    let action = match right {
        Right::Read => "read table",
        Right::Write => "write to table",
        Right::Insert => "insert into table",
        Right::Emit => "emit to topic",
        Right::Topics => "get the messages of topic",
        _ => "act as consumer",
    };
    let pattern = match name {
        // Only the empty prefix matches the empty name.
        "" => "*".to_owned(),
        _ => NamePattern::exactly(&name[..name.floor_char_boundary(NAME_BYTES_MAX)]).to_string(),
    };
    let message = format!(
        "token {} may not {action} {}: add `{}={pattern}` to its line in the table server's tokens file, and send the \
         server SIGHUP",
        quote(token),
        quote(name),
        right.word()
    );
    Failure::new(FailureKind::Forbidden, message)
}
