//! The state of one transaction: its buffered writes, its requests and its first failure.

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use seriatim_types::feed::FeedPosition;
use seriatim_types::{CommitNumber, WritePointer};
use seriatim_wire::BODY_BYTES_MAX;
use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{
    self as wire, Action, Begin, Expected, Failure, FailureKind, Fingerprint, IDEMPOTENCY_KEY_BYTES_MAX, ITEMS_MAX,
    Keys, Manage, PAGE_BYTES, RESULT_BYTES_MAX, Step, Target, Write, Writes,
};

use crate::connection::handle::Handle;
use crate::connection::spares::{Plan, SpareOptions};
use crate::connection::table_calls::{self, other_reply};
use crate::error::{Cause, Error};
use crate::tables::budget::{Budget, Timing};
use crate::tables::pending_number::PendingNumber;
use crate::util::clock::{Deadline, finite};
use crate::util::fork::Creator;
use crate::util::mutex::lock;

const NAME_BYTES_MAX: usize = 255;
pub(super) const KEY_BYTES_MAX: usize = 16 << 10;
const WRITES_BYTES_MAX: usize = 64 << 20;
/// More than a request takes beside its keys and writes.
const OVERHEAD_BYTES: usize = 512;

/// A transaction. Dropping it aborts it.
pub(super) struct Attempt {
    creator: Creator,
    state: Mutex<State>,
}

pub(super) struct State {
    connection: Handle,
    begin: Begin<'static>,
    label: Option<Arc<str>>,
    /// Set while the server may have it.
    tx: Option<WritePointer>,
    failure: Option<Error>,
    /// The bytes that a request has for keys and writes.
    capacity: usize,
    /// All writes, encoded. Those that were sent stay, for the scans that have yet to look at them.
    pub writes: Vec<u8>,
    sent: usize,
    /// The ends of the unsent groups of writes that fill a request, and the number of writes after the last.
    full: VecDeque<usize>,
    count: usize,
    /// The end of the last claim or write with a timing, which only an extended request can carry.
    extended_end: usize,
    /// The numbers that the commit returns, in the order of their writes.
    numbers: Vec<PendingNumber>,
    /// The transaction has writes that the server has made, so it needs a commit even if `writes` is empty.
    has_writes_at_server: bool,
    /// The number of requests that may have deleted a range, or have removed or moved a job.
    pub range_deletes: u64,
    /// The queue of each request that may have moved a job back.
    pub retried_queues: Vec<String>,
    /// The commit that is under way is that of a spare.
    is_in_spare: bool,
    /// The spare that the commit is to ask for.
    next_spare: Option<SpareOptions>,
    /// The idempotency key that the transaction has claimed, and the request that the key stands for.
    claimed: Option<(Vec<u8>, Fingerprint)>,
    /// The limits of the run that this is an attempt of.
    budget: Option<Budget>,
    history: History,
}

/// What the limits of a run and the report of an attempt need to know about the attempt's past.
#[derive(Default)]
struct History {
    /// The own deadlines of the first and of the latest call. They also say when those calls have started.
    first_call: Option<Deadline>,
    latest_call: Option<Deadline>,
    /// The transaction, also after its end.
    tx: Option<WritePointer>,
    has_committed: bool,
    /// The time for which a consumer has waited for its work.
    waited: Duration,
    /// That wait has ended without work, so there has been no attempt to report.
    is_void: bool,
}

/// The facts for the report of an attempt.
pub(super) struct Summary<'a> {
    pub tx: Option<WritePointer>,
    pub has_committed: bool,
    pub failure: Option<&'a Error>,
    /// The time that has passed before the attempt really started.
    pub waited: Duration,
}

/// An idempotency key, and the request that it stands for.
#[derive(Clone, Copy)]
pub(super) struct Claim<'a> {
    pub key: &'a [u8],
    pub fingerprint: Fingerprint,
    /// The result until the function sets another.
    pub result: &'a [u8],
}

/// How a transaction is to commit.
#[derive(Clone, Copy, Default)]
pub(super) struct CommitPlan {
    /// An earlier attempt of the run has failed.
    pub is_retry: bool,
    /// The caller needs the position, which only an extended request returns.
    pub wants_position: bool,
}

/// A commit with writes.
#[derive(Clone, Copy)]
pub(super) struct Commit {
    pub tx: WritePointer,
    pub csn: CommitNumber,
    /// Known if the request was an extended one.
    pub position: Option<FeedPosition>,
}

impl Attempt {
    /// It begins with its first request, unless it has `tx` already.
    pub fn new(
        connection: &Handle,
        begin: Begin<'static>,
        label: Option<Arc<str>>,
        tx: Option<WritePointer>,
        budget: Option<Budget>,
    ) -> Self {
        let body_bytes = connection.link().hello().limits.body_bytes.min(BODY_BYTES_MAX) as usize;
        let state = State {
            connection: connection.clone(),
            begin,
            label,
            tx,
            failure: None,
            capacity: body_bytes.saturating_sub(OVERHEAD_BYTES),
            writes: Vec::new(),
            sent: 0,
            full: VecDeque::new(),
            count: 0,
            extended_end: 0,
            numbers: Vec::new(),
            has_writes_at_server: false,
            range_deletes: 0,
            retried_queues: Vec::new(),
            is_in_spare: false,
            next_spare: None,
            claimed: None,
            budget,
            history: History::default(),
        };
        Attempt { creator: Creator::default(), state: Mutex::new(state) }
    }

    fn state_mut(&mut self) -> &mut State {
        self.state.get_mut().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this process is a fork of the process that has made the attempt.
    pub fn is_inherited(&self) -> bool {
        self.creator.is_other_process()
    }

    /// Takes back the budget that the attempt was made with.
    pub fn take_budget(&mut self) -> Budget {
        self.state_mut().budget.take().expect("an attempt of a run has a budget")
    }

    /// `None` if there is nothing to report.
    pub fn summary(&mut self) -> Option<Summary<'_>> {
        let State { history, failure, .. } = self.state_mut();
        let History { tx, has_committed, waited, is_void, .. } = *history;
        (!is_void).then_some(Summary { tx, has_committed, failure: failure.as_ref(), waited })
    }

    /// Ends the transaction at the server, if it is still open.
    pub fn abort(&mut self) {
        if !self.is_inherited() {
            self.state_mut().abort();
        }
    }

    /// Fails if an earlier transaction has committed the idempotency key, after the function of a run with that key has failed.
    /// The function may have failed for just that reason, and its caller must not conclude that the request has had no effect.
    pub fn check_claim(&self) -> Result<(), Error> {
        match self.lock() {
            Ok(mut state) if state.sent == 0 => state.send_only_claim(),
            Err(error @ Error::Table(Failure { kind: FailureKind::Repeated(_) | FailureKind::KeyReused, .. })) => {
                Err(error)
            }
            _ => Ok(()),
        }
    }

    /// Starts a call, unless the transaction has failed.
    pub fn lock(&self) -> Result<MutexGuard<'_, State>, Error> {
        if self.creator.is_other_process() {
            let tx = self.state.try_lock().ok().and_then(|state| state.tx);
            return Err(Error::Forked { tx: tx.unwrap_or_default() });
        }
        // The caller's code never runs under this lock.
        let state = lock(&self.state);
        state.failure.clone().map_or(Ok(state), Err)
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        self.abort();
    }
}

impl State {
    pub fn budget(&mut self) -> &mut Budget {
        self.budget.as_mut().expect("an attempt of a run has a budget")
    }

    /// Fails the transaction if it is a consumer's, has outlasted its lifetime or `is_too_large`, and can get less work.
    #[inline]
    pub fn check_work(&mut self, is_too_large: bool) -> Result<(), Error> {
        if !self.budget.as_mut().is_some_and(|budget| budget.needs_less_work(is_too_large)) {
            return Ok(());
        }
        let why = "the consumer's work is too much for one transaction: its next attempt gets less work";
        Err(self.give_up(Failure::new(FailureKind::Lost, why).retry_after(0)))
    }

    /// Ends the transaction with a failure that the client has found, and returns the error that all further calls get.
    #[cold]
    pub fn give_up(&mut self, failure: Failure) -> Error {
        // A failure from the server would have ended the transaction there.
        self.abort();
        self.fail(Error::Table(failure))
    }

    /// Buffers a write. Only a put can have a timing.
    pub fn write(&mut self, write: Write<'_>, timing: Option<wire::Timing>) -> Result<(), Error> {
        let (name, key, value) = match write {
            Write::Put(table, key, value) | Write::Insert(table, key, value) | Write::Append(table, key, value) => {
                (table, key, value)
            }
            Write::Expect(table, key, Expected::Value(value)) => (table, key, value),
            Write::Delete(table, key) | Write::Add(table, key, _) | Write::Set(table, key, _) => (table, key, &[][..]),
            Write::Expect(table, key, _) | Write::AddWithin(table, key, ..) | Write::AddAndGet(table, key, ..) => {
                (table, key, &[][..])
            }
            Write::Claim(key, _, result) => ("", key, result),
            Write::Emit(topic, payload) => (topic, &[][..], payload),
        };
        check_keys(name, &[key])?;
        let (start, bytes) = (self.writes.len(), name.len() + key.len() + value.len());
        check_size("a write", bytes, self.capacity)?;
        self.check_work(start + bytes > WRITES_BYTES_MAX)?;
        check_size("a transaction", start + bytes, WRITES_BYTES_MAX)?;
        self.writes.reserve(bytes + OVERHEAD_BYTES);
        if let Some(timing) = timing {
            Write::put_timed(name, key, value, timing, &mut self.writes);
            self.extended_end = self.writes.len();
        } else {
            write.put(&mut self.writes);
        }
        if self.count == ITEMS_MAX || (self.count > 0 && self.is_last_group_too_large()) {
            self.end_group(start);
        }
        self.count += 1;
        Ok(())
    }

    /// Buffers a write whose number the commit returns.
    pub fn write_for_number(&mut self, write: Write<'_>) -> Result<PendingNumber, Error> {
        self.write(write, None)?;
        Ok(self.numbers.push_mut(PendingNumber::new()).clone())
    }

    /// The most bytes of several writes in a request, and also of several keys.
    pub fn page_bytes(&self) -> usize {
        PAGE_BYTES.min(self.capacity / 2)
    }

    fn is_last_group_too_large(&self) -> bool {
        self.writes.len() - self.full.back().unwrap_or(&self.sent) > self.page_bytes()
    }

    fn end_group(&mut self, end: usize) {
        self.full.push_back(end);
        self.count = 0;
    }

    pub fn get_many(&mut self, table: &str, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, Error> {
        let values_of = |found| if let Found::Values(values) = found { values } else { other_reply() };
        self.read_keys(table, keys, Action::Get, values_of)
    }

    pub fn counters(&mut self, table: &str, keys: &[&[u8]]) -> Result<Vec<i64>, Error> {
        let numbers_of = |found| if let Found::Counters(numbers) = found { numbers } else { other_reply() };
        self.read_keys(table, keys, Action::Count, numbers_of)
    }

    /// Reads one item for each key, with as many requests as that takes.
    fn read_keys<'k, T>(
        &mut self,
        table: &'k str,
        keys: &[&'k [u8]],
        action: impl Fn(Keys<'k>) -> Action<'k>,
        items_of: impl Fn(Found) -> Vec<T>,
    ) -> Result<Vec<T>, Error> {
        check_keys(table, keys)?;
        let (mut items, deadline) = (Vec::new(), self.start_call());
        while items.len() < keys.len() {
            let (rest, mut bytes) = (&keys[items.len()..], 0);
            let fitting = rest.iter().take(ITEMS_MAX).take_while(|key| {
                bytes += key.len() + 3;
                bytes <= self.page_bytes()
            });
            let count = fitting.count().max(1);
            if count < keys.len() {
                self.keep_open();
            }
            let request = action(Keys { table, keys: rest[..count].to_vec() });
            match items_of(self.act_until(request, false, deadline)?) {
                first if items.is_empty() => items = first,
                more => items.extend(more),
            }
            // A reply that leaves keys to read has not ended the transaction, and no later reply will.
            if items.len() < keys.len() {
                self.keep_open();
            }
        }
        self.forget_if_once();
        Ok(items)
    }

    /// Keeps the transaction from ending with its first reply, because further requests must read the same snapshot.
    pub fn keep_open(&mut self) {
        self.begin.is_once = false;
    }

    /// Notes that a read is complete, which has ended a transaction with *once*.
    pub fn forget_if_once(&mut self) {
        self.tx.take_if(|_| self.begin.is_once);
    }

    /// Claims the run's idempotency key, with the first request that the transaction makes.
    pub fn claim(&mut self, Claim { key, fingerprint, result }: Claim<'_>) -> Result<(), Error> {
        if key.is_empty() {
            return Err(Error::InvalidCall("an idempotency key cannot be empty: give each request a key of its own"));
        }
        check_size("an idempotency key", key.len(), IDEMPOTENCY_KEY_BYTES_MAX)?;
        self.claimed = Some((key.to_vec(), fingerprint));
        self.set_result(result)
    }

    /// Sends the claim of a transaction that has made no request and will not commit, without its other writes.
    fn send_only_claim(&mut self) -> Result<(), Error> {
        self.writes.clear();
        self.full.clear();
        self.count = 0;
        self.set_result(&[])?;
        self.act(Action::Write).map(drop)
    }

    pub fn set_result(&mut self, result: &[u8]) -> Result<(), Error> {
        let (key, fingerprint) = self.claimed.clone().ok_or(Error::InvalidCall(
            "only a run with an idempotency key can store a result: use Tables::with_idempotency_key",
        ))?;
        check_size("a result", result.len(), RESULT_BYTES_MAX)?;
        self.write(Write::Claim(&key, fingerprint, result), None)?;
        self.extended_end = self.writes.len();
        Ok(())
    }

    /// Returns whether the table was created, or was found.
    pub fn manage(&mut self, manage: Manage<'_>) -> Result<bool, Error> {
        check_keys(manage.table, &[""])?;
        let Found::Managed(has_changed) = self.act(Action::Manage(manage))? else { other_reply() };
        Ok(has_changed)
    }

    /// Lets a consumer's request begin the transaction. `ask` returns the transaction with its work, if there is any.
    pub fn begin_elsewhere<T>(
        &mut self,
        ask: impl FnOnce(&Handle, Begin<'_>) -> Result<Option<(WritePointer, T)>, Error>,
    ) -> Result<Option<T>, Error> {
        let asked = Instant::now();
        let result = ask(&self.connection, self.labelled_begin());
        self.history.waited = asked.elapsed();
        // The transaction's time starts only now.
        self.start_call();
        let (tx, work) = result.map_err(|error| self.fail(error))?.unzip();
        self.tx = tx;
        self.history.tx = tx;
        self.history.is_void = tx.is_none();
        self.has_writes_at_server = tx.is_some();
        Ok(work)
    }

    /// `None`, and nothing is sent, if it has no writes.
    pub fn commit(&mut self, plan: CommitPlan) -> Result<Option<Commit>, Error> {
        if self.writes.is_empty() && !self.has_writes_at_server {
            return Ok(None);
        }
        let deadline = self.start_call();
        let wants_position = plan.wants_position || !self.numbers.is_empty();
        let is_one_request = self.tx.is_none() && self.full.is_empty() && !self.is_last_group_too_large();
        match SpareOptions::of(&self.begin, self.label.as_ref()) {
            // A retry needs a begin of its own, which the server puts into the queue of a hot key.
            Some(options) if is_one_request && !plan.is_retry => {
                self.commit_only_writes(options, wants_position, deadline)
            }
            _ => self.send_commit(None, wants_position, deadline),
        }
    }

    /// Commits a transaction that has made no request, in a spare if there is one.
    fn commit_only_writes(
        &mut self,
        options: SpareOptions,
        wants_position: bool,
        deadline: Deadline,
    ) -> Result<Option<Commit>, Error> {
        let Plan { spare, wants_next } = self.connection.link().lock().waiters.spares.take(&options, Instant::now());
        self.tx = spare;
        self.is_in_spare = spare.is_some();
        let mut result = self.send_commit(wants_next.then_some(&options), wants_position, deadline);
        let has_missed = result.as_ref().is_err_and(|error| self.is_miss(error));
        self.is_in_spare = false;
        if has_missed {
            self.connection.link().lock().waiters.spares.note_miss();
            result = self.send_commit(None, wants_position, deadline);
        }
        if result.as_ref().err().is_none_or(|error| error.failed_condition().is_some()) {
            let used_spare = spare.is_some() && !has_missed;
            self.connection.link().lock().waiters.spares.note_commit(options, used_spare, Instant::now());
        }
        result
    }

    /// Whether the commit of a spare has failed, perhaps only because of the spare's age. A commit in doubt is
    /// `Error::Unknown`, so after a miss the spare has certainly not committed. A condition is decided against the newest state.
    fn is_miss(&self, error: &Error) -> bool {
        self.is_in_spare && matches!(error, Error::Table(_)) && error.failed_condition().is_none()
    }

    /// Sends the remaining writes and the commit, which asks for a spare with the options `next`.
    fn send_commit(
        &mut self,
        next: Option<&SpareOptions>,
        wants_position: bool,
        deadline: Deadline,
    ) -> Result<Option<Commit>, Error> {
        if self.tx.is_none() {
            self.act_until(Action::Write, false, deadline)?;
        }
        self.next_spare = next.cloned();
        let (csn, position, numbers) = match self.act_until(Action::Commit, wants_position, deadline)? {
            Found::Committed(csn) => (csn, None, Vec::new()),
            Found::CommittedAt(csn, position, numbers) => (csn, position.parse().ok(), numbers),
            _ => other_reply(),
        };
        // The first reply was lost, and the server no longer has the numbers.
        if numbers.len() != self.numbers.len() {
            let tx = self.tx.take().expect("a commit has its transaction");
            return Err(self.fail(Error::Unknown { tx, cause: Cause::Forgotten }));
        }
        self.numbers.drain(..).zip(numbers).for_each(|(pending, number)| pending.set(number));
        self.history.has_committed = csn.0 != 0;
        Ok(self.tx.take().map(|tx| Commit { tx, csn, position }).filter(|_| csn.0 != 0))
    }

    /// Notes the start of a call, and returns its deadline.
    fn start_call(&mut self) -> Deadline {
        let own = self.connection.deadline();
        self.history.first_call.get_or_insert(own);
        self.history.latest_call = Some(own);
        self.budget.as_ref().map_or(own, |budget| budget.lower_deadline(own))
    }

    /// Does an action, after the writes so far.
    pub fn act(&mut self, action: Action<'_>) -> Result<Found, Error> {
        if action.writes() {
            self.has_writes_at_server = true;
            self.range_deletes += u64::from(matches!(action, Action::Query(_) | Action::Job(_)));
        }
        let deadline = self.start_call();
        self.act_until(action, false, deadline)
    }

    fn act_until(&mut self, action: Action<'_>, wants_position: bool, deadline: Deadline) -> Result<Found, Error> {
        // One large write may leave no space for keys.
        let has_only_writes = matches!(action, Action::Commit | Action::Write);
        if self.is_last_group_too_large() && !has_only_writes {
            self.end_group(self.writes.len());
        }
        while let Some(end) = self.full.pop_front() {
            self.step(end, Action::Write, false, deadline)?;
        }
        self.count = 0;
        self.step(self.writes.len(), action, wants_position, deadline)
    }

    fn labelled_begin(&self) -> Begin<'_> {
        Begin { label: self.label.as_deref().unwrap_or_default(), ..self.begin }
    }

    /// Makes one request, with the writes up to `end`. It is an extended request only if it has to be.
    fn step(
        &mut self,
        end: usize,
        action: Action<'_>,
        wants_position: bool,
        deadline: Deadline,
    ) -> Result<Found, Error> {
        if let Some(Err(error)) = self.budget.as_ref().map(Budget::check_deadline) {
            return Err(self.fail(error));
        }
        let spare = self.next_spare.take_if(|_| matches!(action, Action::Commit));
        let target = self.tx.map_or(Target::New(self.labelled_begin()), Target::Open);
        let mut step = Step::new(target, Writes(&self.writes[self.sent..end]), action);
        step.is_extended |= wants_position || self.sent < self.extended_end;
        let (tx, found) = table_calls::step(self.connection.link(), step, spare.as_ref(), deadline)
            .map_err(|error| self.fail(error))?;
        (self.tx, self.sent) = (Some(tx), end);
        self.history.tx = Some(tx);
        Ok(found)
    }

    /// Ends the transaction after a failed request, and returns the error that all its further calls get.
    #[cold]
    fn fail(&mut self, mut error: Error) -> Error {
        self.history.tx = self.tx.or(self.history.tx);
        let has_ended = matches!(&error, Error::Table(failure) if failure.kind != FailureKind::Again);
        self.tx.take_if(|_| has_ended);
        self.abort();
        if self.is_miss(&error) {
            self.history.tx = None;
            return error;
        }
        if let (Some(budget), Some(first), Some(latest)) =
            (&mut self.budget, self.history.first_call, self.history.latest_call)
        {
            let timing = Timing {
                call_started: latest.at - latest.timeout,
                request_timeout: latest.timeout,
                function_time: latest.at.saturating_duration_since(first.at),
                timeout_ms: self.begin.timeout_ms,
            };
            error = budget.judge(error, &timing);
        }
        self.failure = Some(error.clone());
        error
    }

    fn abort(&mut self) {
        if let Some(tx) = self.tx.take() {
            table_calls::abort(self.connection.link(), tx);
        }
    }
}

pub(super) fn check_keys(name: &str, keys: &[impl AsRef<[u8]>]) -> Result<(), Error> {
    check_size("a table name or topic", name.len(), NAME_BYTES_MAX)?;
    keys.iter().try_for_each(|key| check_size("a key", key.as_ref().len(), KEY_BYTES_MAX))
}

pub(super) fn check_size(what: &'static str, bytes: usize, max: usize) -> Result<(), Error> {
    if bytes <= max { Ok(()) } else { Err(Error::TooLarge { what, bytes, max }) }
}

/// A timeout on the wire, where 0 stands for the default.
pub(super) fn timeout_ms(timeout: Option<Duration>) -> u64 {
    timeout.map_or(0, |time| finite(time).as_millis().max(1) as u64)
}

/// A time on the wire, rounded up.
pub(super) fn whole_ms(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// A time to live on the wire.
pub(super) fn time_to_live_ms(time: Duration) -> Result<NonZeroU64, Error> {
    NonZeroU64::new(whole_ms(time))
        .ok_or(Error::InvalidCall("a time to live cannot be zero: give a positive time, or delete the key"))
}
