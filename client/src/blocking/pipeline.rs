//! Pipelines: many begins and commits in one round trip.

use std::sync::Arc;
use std::time::Instant;

use seriatim_types::{BeginOptions, ChangeSet, CommitNumber};

use crate::blocking::tx::Tx;
use crate::connection::call::{Call, Done};
use crate::connection::call_retry::{self, Answer, Caller};
use crate::connection::handle::Handle;
use crate::error::Error;

/// Begins and commits that share one round trip.
///
/// The requests are unordered: a begin need not see the commits of its own pipeline. Requests over
/// [`ClientOptions::calls_max`](crate::ClientOptions::calls_max) fail with [`Error::QueueFull`].
///
/// ```no_run
/// use seriatim_client::{Client, ClientOptions};
/// use seriatim_types::{BeginOptions, ChangeSet};
///
/// # fn main() -> Result<(), seriatim_client::Error> {
/// let client = Client::connect("127.0.0.1:7600", ClientOptions::default())?;
/// let mut begins = client.pipeline();
/// (0..100).for_each(|_| begins.begin(BeginOptions::default()));
/// let transactions = begins.send().begun.into_iter().collect::<Result<Vec<_>, _>>()?;
/// let changes = ChangeSet::of_writes([b"k".as_slice()]);
/// let mut commits = client.pipeline();
/// transactions.iter().for_each(|tx| commits.commit(tx, &changes));
/// let committed = commits.send().committed.iter().filter(|outcome| outcome.is_ok()).count();
/// println!("{committed} of 100 won the key");
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a pipeline does nothing until `send` is called"]
pub struct Pipeline<'p> {
    connection: Handle,
    begins: Vec<(BeginOptions, Option<Arc<str>>)>,
    commits: Vec<(&'p Tx, &'p ChangeSet)>,
}

/// The results of a pipeline, in request order.
#[derive(Debug)]
pub struct Pipelined<T> {
    /// The results of the begins.
    pub begun: Vec<Result<T, Error>>,
    /// The outcomes of commits, as [`Client::commit`](crate::Client::commit) gives them.
    pub committed: Vec<Result<CommitNumber, Error>>,
}

impl<'p> Pipeline<'p> {
    pub(crate) fn new(connection: Handle) -> Pipeline<'p> {
        Pipeline { connection, begins: Vec::new(), commits: Vec::new() }
    }

    /// Begins a transaction, as [`Client::begin`](crate::Client::begin).
    pub fn begin(&mut self, options: BeginOptions) {
        self.begins.push((options, None));
    }

    /// Begins a transaction, as [`Client::begin_as`](crate::Client::begin_as).
    pub fn begin_as(&mut self, options: BeginOptions, label: impl Into<Arc<str>>) {
        self.begins.push((options, Some(label.into())));
    }

    /// Commits a transaction, as [`Tx::commit`].
    pub fn commit(&mut self, tx: &'p Tx, changes: &'p ChangeSet) {
        self.commits.push((tx, changes));
    }

    /// Sends everything, and waits for all answers.
    pub fn send(self) -> Pipelined<Tx> {
        let connection = self.connection.clone();
        call_retry::poll_once(self.send_by(connection.link()))
    }

    /// Sends the first attempts together, then retries each unanswered request as a single call.
    pub(crate) async fn send_by(self, caller: &impl Caller) -> Pipelined<Tx> {
        let Pipeline { connection, begins, commits } = self;
        let (deadline, asked) = (connection.deadline(), Instant::now());
        let submissions: Vec<_> = commits.iter().map(|(tx, changes)| tx.submission(changes)).collect();
        let begin_calls =
            begins.iter().map(|(options, label)| Call::Begin(connection.declare(*options), label.as_ref()));
        let commit_calls = commits.iter().zip(&submissions).filter_map(|((tx, _), submission)| {
            let submission = submission.as_ref().ok()?;
            Some(Call::Commit(tx.id(), *submission))
        });
        let calls: Vec<_> = begin_calls.chain(commit_calls).collect();
        let mut answers = caller.call_all(&calls, deadline).await.into_iter();
        // Guard every new transaction before the next await, so that cancellation leaks none.
        let guarded = begins.iter().zip(answers.by_ref()).map(|((options, label), answer)| match answer {
            Ok(done @ Done::Begun { .. }) => Ok(Tx::from_reply(done, &connection, *options, label.as_ref(), asked)),
            other => Err(other),
        });
        let guarded: Vec<Result<_, Answer>> = guarded.collect();
        let mut pipelined = Pipelined { begun: Vec::with_capacity(guarded.len()), committed: Vec::new() };
        for (((options, label), call), begun) in begins.iter().zip(calls).zip(guarded) {
            pipelined.begun.push(match begun {
                Ok(tx) => tx,
                Err(first) => call_retry::ask(caller, call, deadline, Some(first))
                    .await
                    .and_then(|done| Tx::from_reply(done, &connection, *options, label.as_ref(), asked)),
            });
        }
        for ((tx, _), submission) in commits.into_iter().zip(submissions) {
            let outcome = match submission {
                Ok(submission) => {
                    call_retry::commit(caller, tx.id(), submission, None, None, deadline, answers.next()).await
                }
                Err(error) => Err(error),
            };
            tx.learn_outcome(&outcome);
            pipelined.committed.push(outcome);
        }
        pipelined
    }
}
