//! A consumer whose effects commit together with its position, and the wait for a change of one key.
//!
//! The server begins each transaction of a consumer, and moves the stored position in it. So the client keeps no state
//! between two transactions. Whether a commit succeeds, fails or stays in doubt, and whatever other processes of the
//! consumer do, the next request gets exactly the commits whose effects are missing.

use std::time::{Duration, Instant};

use seriatim_types::{StoreName, nesting};
use seriatim_wire::tables::replies::{Followed, Reply};
use seriatim_wire::tables::{Call, Consume, Filter, Follow, FollowAction, SELECTORS_MAX, Watch};

use crate::connection::table_calls::{self, other_reply};
use crate::error::Error;
use crate::tables::attempt::{CommitPlan, State, check_keys};
use crate::tables::budget::{BatchStart, Budget, Ticket};
use crate::tables::database::Tables;
use crate::tables::filter::FeedFilter;
use crate::tables::follower::{Committed, committed, name_opt_in, next_wait_ms};
use crate::tables::run::{RunOptions, site_of};
use crate::tables::tx::Tx;
use crate::util::clock::Deadline;

const BATCH_DEFAULT: u32 = 128;
/// The cursor with which a client says that it knows pieces and tickets, and has no ticket to return.
const NO_TICKET: &[u8] = b"-";

/// Options of [`Tables::consume`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct ConsumeOptions {
    skips_copy: bool,
    accepts_pieces: bool,
    idle: Option<Duration>,
    batch: u32,
    rebuilt: Vec<String>,
    run: RunOptions,
}

impl Default for ConsumeOptions {
    fn default() -> ConsumeOptions {
        ConsumeOptions {
            skips_copy: false,
            accepts_pieces: false,
            idle: None,
            batch: BATCH_DEFAULT,
            rebuilt: Vec::new(),
            run: RunOptions::default(),
        }
    }
}

impl ConsumeOptions {
    /// A new consumer starts at the end of the feed. By default it first gets the rows that exist already.
    pub fn without_copy(self) -> ConsumeOptions {
        ConsumeOptions { skips_copy: true, ..self }
    }

    /// The function handles a commit that is too much for one transaction, and then comes in [pieces](Committed::piece). By
    /// default the consumer fails at such a commit.
    pub fn pieces(self) -> ConsumeOptions {
        ConsumeOptions { accepts_pieces: true, ..self }
    }

    /// The consumer returns once nothing has come for this long. With zero, it returns as soon as it has caught up.
    pub fn until_idle(self, idle: Duration) -> ConsumeOptions {
        ConsumeOptions { idle: Some(idle), ..self }
    }

    /// The most commits, or rows of the first copy, in one transaction. Default 128. The server hands out fewer while
    /// the function is slow or its effects are large.
    pub fn batch(self, batch: u32) -> ConsumeOptions {
        ConsumeOptions { batch, ..self }
    }

    /// Names tables that hold nothing but this consumer's effects. If the feed cannot go on, the server empties them, and
    /// the consumer starts over with a first copy instead of failing. A new consumer is refused while they have rows.
    pub fn rebuilds(mut self, tables: impl IntoIterator<Item = impl Into<String>>) -> ConsumeOptions {
        self.rebuilt.extend(tables.into_iter().map(Into::into));
        self
    }

    /// The options of each transaction. `attempts_max` limits the failures in a row.
    pub fn transactions(self, run: RunOptions) -> ConsumeOptions {
        ConsumeOptions { run, ..self }
    }
}

impl Tables {
    /// Calls `function` for each selected commit, so that its writes to `tx` take effect exactly once.
    ///
    /// The position of the consumer `name` commits together with those writes. A new consumer first gets the existing
    /// rows, in commits with [`is_copy`](Committed::is_copy), and no consumer gets its own commits. As in
    /// [`Tables::run`], the function may run again, so it should have no effects outside `tx`. Several processes may
    /// consume under one name. [`Tables::remove_holder`] makes a consumer start over.
    ///
    /// The call outlasts the failures of servers. It returns `Ok` when the consumer is
    /// [idle](ConsumeOptions::until_idle), or when another thread [closes](Tables::close) the client.
    ///
    /// # Errors
    /// The function's error, a failure that is not retryable, or the last of too many failures in a row. The next call
    /// goes on after the last transaction that has committed.
    #[track_caller]
    pub fn consume<E: From<Error>>(
        &self,
        name: &StoreName,
        filter: &FeedFilter,
        options: ConsumeOptions,
        mut function: impl FnMut(&Tx, &Committed) -> Result<(), E>,
    ) -> Result<(), E> {
        self.check_consumer(&options)?;
        let filter =
            Filter { skips_copy: options.skips_copy, accepts_pieces: options.accepts_pieces, ..filter.checked()? };
        let (site, idle) = (site_of(&function), options.idle.unwrap_or(Duration::MAX));
        let mut last_commit = Instant::now();
        loop {
            let mut is_stopped = false;
            let batch = |tx: &Tx| -> Result<bool, E> {
                let wait_ms = next_wait_ms(idle, last_commit);
                let work = tx.attempt().lock()?.consume(name, &filter, &options, wait_ms);
                let result = work.map_err(E::from).and_then(|work| {
                    let Some(commits) = work else { return Ok(false) };
                    nesting::inside(self.database, || -> Result<(), E> {
                        for commit in &commits {
                            tx.attempt().lock()?.check_work(false)?;
                            function(tx, commit)?;
                        }
                        Ok(())
                    })?;
                    tx.attempt().lock()?.commit(CommitPlan::default())?;
                    if !commits.is_empty() {
                        last_commit = Instant::now();
                    }
                    Ok(true)
                });
                is_stopped = tx.attempt().lock().is_err() && self.connection.link().lock().is_closed;
                result
            };
            let budget = Budget::of_consumer(options.run.attempts_max);
            match self.retry(options.run.begin(site), budget, self.tracer.as_ref(), batch) {
                Ok((false, _)) if last_commit.elapsed() >= idle => return Ok(()),
                Ok(_) => {}
                Err(_) if is_stopped => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    fn check_consumer(&self, options: &ConsumeOptions) -> Result<(), Error> {
        let problem = if options.batch == 0 {
            "a consumer's batch cannot be empty: choose a size of at least 1"
        } else if options.rebuilt.len() > SELECTORS_MAX {
            "a consumer can rebuild at most 256 tables: use several consumers"
        } else if self.has_options_of_one_run() {
            "a consumer has no idempotency key, fingerprint or deadline: use a client without them"
        } else {
            return self.refuse_nesting();
        };
        Err(Error::InvalidCall(problem))
    }

    /// Waits until the value of a key differs from `seen`, and returns the new value. `None` stands for an absent key.
    ///
    /// When `timeout` is over, the call returns the unchanged value. `Duration::MAX` waits for ever. A value that changes
    /// and changes back may go unnoticed.
    pub fn wait_for_change(
        &self,
        table: &str,
        key: impl AsRef<[u8]>,
        seen: Option<&[u8]>,
        timeout: Duration,
    ) -> Result<Option<Vec<u8>>, Error> {
        self.refuse_nesting()?;
        check_keys(table, &[&key])?;
        let began = Instant::now();
        loop {
            let wait_ms = next_wait_ms(timeout, began);
            let action = FollowAction::Watch(Watch { table, key: key.as_ref(), seen, wait_ms });
            let call = Call::Follow(Follow { holder: "", cursor: &[], filter: Some(Filter::default()), action });
            let deadline = Deadline::after(self.connection.timeout() + Duration::from_millis(wait_ms));
            let value = table_calls::ask(self.connection.link(), &call, deadline, |reply| {
                let Reply::Follow(_, result) = reply else { other_reply() };
                Ok(result.map(|(_, answer)| match answer {
                    Followed::Value(value) => value.map(<[u8]>::to_vec),
                    _ => other_reply(),
                }))
            })?;
            if value.as_deref() != seen || began.elapsed() >= timeout {
                return Ok(value);
            }
        }
    }
}

impl State {
    /// Asks for a consumer's next commits, with which the server begins this transaction. `None` if there is no work.
    fn consume(
        &mut self,
        name: &StoreName,
        filter: &Filter<'_>,
        options: &ConsumeOptions,
        wait_ms: u64,
    ) -> Result<Option<Vec<Committed>>, Error> {
        let returned = self.budget().take_ticket_to_return();
        let cursor = returned.as_deref().unwrap_or(NO_TICKET);
        let mut ticket = None;
        let work = self.begin_elsewhere(|connection, begin| {
            let rebuilt = options.rebuilt.iter().map(String::as_str).collect();
            let action = FollowAction::Consume(Consume { begin, wait_ms, batch: options.batch.into(), rebuilt });
            let call = Call::Follow(Follow { holder: name.as_str(), cursor, filter: Some(filter.clone()), action });
            let deadline = Deadline::after(connection.timeout() + Duration::from_millis(wait_ms));
            let work = table_calls::ask(connection.link(), &call, deadline, |reply| match reply {
                Reply::Follow(cursor, Ok((_, Followed::Work(tx, commits)))) => {
                    ticket = Ticket::of(cursor);
                    let mut commits = commits.iter().map(committed).collect::<Result<Vec<_>, _>>()?;
                    // An empty commit only moves the position past commits that the filter has left out.
                    commits.retain(|commit| !commit.is_empty());
                    Ok(Ok(tx.map(|tx| (tx, commits))))
                }
                Reply::Follow(_, Err(failure)) => Ok(Err(failure)),
                _ => other_reply(),
            });
            work.map_err(name_opt_in)
        })?;
        self.budget().note_ticket(ticket);
        if let Some(first) = work.iter().flatten().next() {
            self.budget().note_batch_start(start_of(first));
        }
        Ok(work)
    }
}

/// The start of the batch whose first commit this is.
fn start_of(first: &Committed) -> BatchStart {
    match first.changes.first().filter(|_| first.is_copy) {
        Some(row) => BatchStart::Row(row.table.clone(), row.key.clone()),
        None => BatchStart::Commit(first.position, first.piece.map(|piece| piece.number)),
    }
}
