//! The client of tasks: the blocking one's calls as futures, on the same connection.

use std::io;
use std::time::{Duration, Instant};

use seriatim_core::{BeginOptions, ChangeSet, CommitNumber, Status, Submission, WritePointer};
use seriatim_wire::{Block, HelloReply, Op};

use crate::address::Addresses;
use crate::async_tx::AsyncTx;
use crate::call_retry::{self, Answer, Line};
use crate::client::Client;
use crate::error::{Error, Outcome};
use crate::io_threads::Asking;
use crate::link::{Call, Link};
use crate::options::ClientOptions;
use crate::pipeline::{Pipeline, Pipelined};
use crate::read_snapshot::ReadSnapshot;
use crate::retry::Retries;
use crate::tx::Tx;
use crate::waiters::Done;

/// Asks a sequencer, from tasks. Clones are the same client: share one among all tasks, for calls that come together share
/// frames.
///
/// Its promises are those of [`Client`]: every call has [`ClientOptions::request_timeout`], a lost connection is made again,
/// and a commit in doubt is repeated and settled before anybody hears of [`Error::Unknown`]. Futures need a tokio runtime
/// with its timers on. They may be dropped at any time: a call that was made may still be done, and a transaction that
/// begins for nobody is aborted. One whose begin was lost together with its connection is left to its deadline.
///
/// ```no_run
/// use seriatim_client::{AsyncClient, AsyncTx, ClientOptions, Error};
/// use seriatim_core::ChangeSet;
///
/// # async fn example() -> Result<(), Error> {
/// let client = AsyncClient::connect("127.0.0.1:7600", ClientOptions::default()).await?;
/// let coins = client
///     .run(async |tx: AsyncTx| {
///         // Read what `tx.is_visible(version)`, write under `tx.write_pointer()`, and say which keys.
///         println!("writes as {}", tx.write_pointer());
///         Ok::<_, Error>((70, ChangeSet::of_writes([b"accounts/7".as_slice()])))
///     })
///     .await?;
/// println!("committed, and {coins} coins are left");
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct AsyncClient {
    client: Client,
}

/// Tasks wait in the future of the call.
struct TaskLine<'l>(&'l Link);

impl Line for TaskLine<'_> {
    fn link(&self) -> &Link {
        self.0
    }

    async fn call(&self, call: Call<'_>, deadline: Instant) -> Answer {
        self.call_all(&[call], deadline).await.pop().expect("one call has one answer")
    }

    async fn call_all(&self, calls: &[Call<'_>], deadline: Instant) -> Vec<Answer> {
        let mut asking = Asking::new(self.0, calls);
        match tokio::time::timeout_at(deadline.into(), &mut asking).await {
            Ok(answers) => answers,
            Err(_) => asking.give_up(),
        }
    }
}

impl AsyncClient {
    /// As [`Client::connect`].
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub async fn connect(addresses: impl Into<Addresses>, options: ClientOptions) -> Result<AsyncClient, Error> {
        let addresses = addresses.into();
        let to = addresses.clone();
        match tokio::task::spawn_blocking(move || Client::connect(to, options)).await {
            Ok(client) => AsyncClient::sharing(client?),
            Err(ended) if ended.is_panic() => std::panic::resume_unwind(ended.into_panic()),
            Err(ended) => Err(Error::Connect { addresses, cause: io::Error::other(ended).into() }),
        }
    }

    /// The connection of a blocking client, for tasks as well. Its threads then seldom read for themselves: a lone one waits
    /// twice as long for an answer as without tasks.
    ///
    /// # Errors
    /// [`Error::Connect`] if the system has no two threads more.
    pub fn sharing(client: Client) -> Result<AsyncClient, Error> {
        let hired = client.serve_tasks();
        hired.map_err(|error| Error::Connect { addresses: client.link().addresses(), cause: error.into() })?;
        Ok(AsyncClient { client })
    }

    /// The same client for threads that may block, with everything that an operator can ask.
    pub fn blocking(&self) -> &Client {
        &self.client
    }

    /// What the server said when the newest connection was made: its store, its limits.
    pub fn hello(&self) -> HelloReply {
        self.client.hello()
    }

    /// As [`Client::begin`].
    ///
    /// # Errors
    /// As [`Client::begin`].
    pub async fn begin(&self, options: BeginOptions) -> Result<AsyncTx, Error> {
        // No await stands between the answer and the guard.
        self.ask(Call::Begin(options, None)).await?.begun(&self.client, options).map(|tx| self.guard(tx))
    }

    /// As [`Client::begin_as`].
    ///
    /// # Errors
    /// As [`Client::begin`].
    pub async fn begin_as(&self, options: BeginOptions, label: &str) -> Result<AsyncTx, Error> {
        let label = label.into();
        self.ask(Call::Begin(options, Some(&label))).await?.begun(&self.client, options).map(|tx| self.guard(tx))
    }

    /// Runs a closure in a transaction and commits the changes that it returns beside its value, again while it loses races or
    /// meets what passes: up to 20 times more, with pauses of 5 to 500 ms. See [`AsyncClient::run_with`].
    ///
    /// # Errors
    /// As [`AsyncClient::run_with`].
    pub async fn run<T, E, F, Fut>(&self, closure: F) -> Result<T, E>
    where
        F: FnMut(AsyncTx) -> Fut,
        Fut: Future<Output = Result<(T, ChangeSet), E>>,
        E: From<Error>,
    {
        let retries = Retries::exponential(20, Duration::from_millis(5), Duration::from_millis(500)).on_retryable();
        self.run_with(BeginOptions::default(), retries, closure).await
    }

    /// Runs a closure in a transaction that begins like this, again by these rules, and commits the changes that it returns
    /// beside its value. `Ok` means committed, durably.
    ///
    /// Each attempt has a transaction of its own. One that came to nothing is dropped as [`Tx`](crate::Tx) says: what it
    /// wrote into a store stays excluded from every snapshot. The closure is an `async |tx: AsyncTx| …` that borrows what it
    /// needs, or an `|tx| { let mine = mine.clone(); async move { … } }`; it returns what it found out instead of changing what
    /// is outside, for it may run several times.
    ///
    /// # Errors
    /// The closure's own, at once. Those of begin and commit when they do not pass, or not soon enough; where
    /// [`Error::outcome`] is unknown the transaction is not run again.
    pub async fn run_with<T, E, F, Fut>(&self, options: BeginOptions, retries: Retries, mut closure: F) -> Result<T, E>
    where
        F: FnMut(AsyncTx) -> Fut,
        Fut: Future<Output = Result<(T, ChangeSet), E>>,
        E: From<Error>,
    {
        for failures in 1.. {
            let error = match self.begin(options).await {
                Ok(tx) => {
                    let (value, changes) = closure(tx.clone()).await?;
                    match tx.commit(&changes).await {
                        Ok(_) => return Ok(value),
                        // An earlier word of the same commit had arrived already.
                        Err(error) if matches!(error.outcome(), Outcome::Committed(_)) => return Ok(value),
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };
            match retries.pause_after((&error).into(), failures) {
                Some(pause) => tokio::time::sleep(pause).await,
                None => return Err(error.into()),
            }
        }
        unreachable!("retries are bounded")
    }

    /// As [`Client::commit`].
    ///
    /// # Errors
    /// As [`Client::commit`].
    pub async fn commit<'c>(
        &self,
        tx: WritePointer,
        submission: impl Into<Submission<'c>>,
    ) -> Result<CommitNumber, Error> {
        let line = self.line();
        call_retry::commit(&line, tx, submission.into(), None, line.link().deadline(), None).await
    }

    /// As [`Client::can_commit`].
    ///
    /// # Errors
    /// As [`Client::can_commit`].
    pub async fn can_commit(&self, tx: WritePointer, changes: &ChangeSet) -> Result<(), Error> {
        self.ask(Call::CanCommit(tx, changes)).await?.checked()
    }

    /// As [`Client::checkpoint`].
    ///
    /// # Errors
    /// As [`Client::checkpoint`].
    pub async fn checkpoint(&self, tx: WritePointer, number: u32) -> Result<WritePointer, Error> {
        self.ask(Call::Checkpoint(tx, number)).await?.checkpoint()
    }

    /// As [`Client::abort`].
    ///
    /// # Errors
    /// As [`Client::abort`].
    pub async fn abort(&self, tx: WritePointer) -> Result<Status, Error> {
        self.ask(Call::Name(Op::Abort, &[tx])).await?.status()
    }

    /// As [`Client::invalidate`].
    ///
    /// # Errors
    /// As [`Client::invalidate`].
    pub async fn invalidate(&self, tx: WritePointer) -> Result<bool, Error> {
        self.ask(Call::Name(Op::Invalidate, &[tx])).await?.ended()
    }

    /// As [`Client::status`].
    ///
    /// # Errors
    /// As [`Client::status`].
    pub async fn status(&self, tx: WritePointer) -> Result<Status, Error> {
        self.ask(Call::Name(Op::Status, &[tx])).await?.status()
    }

    /// As [`Client::settle`].
    ///
    /// # Errors
    /// As [`Client::settle`].
    pub async fn settle(&self, tx: WritePointer) -> Result<Status, Error> {
        self.ask(Call::Name(Op::Settle, &[tx])).await?.status()
    }

    /// As [`Client::snapshot`].
    ///
    /// # Errors
    /// As [`Client::snapshot`].
    pub async fn snapshot(&self) -> Result<ReadSnapshot, Error> {
        let asked = Instant::now();
        self.ask(Call::Snapshot).await?.snapshot(asked, &self.hello())
    }

    /// As [`Client::timestamps`].
    ///
    /// # Errors
    /// As [`Client::timestamps`].
    pub async fn timestamps(&self, count: u64) -> Result<Block, Error> {
        self.ask(Call::Timestamps(count)).await?.timestamps(count)
    }

    /// As [`Client::timestamp`].
    ///
    /// # Errors
    /// As [`Client::timestamp`].
    pub async fn timestamp(&self) -> Result<WritePointer, Error> {
        loop {
            if let Some(number) = self.client.next_number() {
                return Ok(number);
            }
            let block = self.timestamps(self.client.numbers_wanted()).await?;
            self.client.numbers().put(Some(block), Instant::now());
        }
    }

    /// As [`Client::pipeline`].
    pub fn pipeline<'p>(&self) -> AsyncPipeline<'p> {
        AsyncPipeline { client: self.clone(), pipeline: self.client.pipeline(), committing: Vec::new() }
    }

    async fn ask(&self, call: Call<'_>) -> Result<Done, Error> {
        let line = self.line();
        call_retry::ask(&line, call, line.link().deadline(), None).await
    }

    fn line(&self) -> TaskLine<'_> {
        TaskLine(self.client.link())
    }

    fn guard(&self, tx: Tx) -> AsyncTx {
        AsyncTx::new(self.clone(), tx)
    }
}

/// As [`Pipeline`], for tasks.
#[derive(Debug)]
#[must_use = "nothing leaves before it is sent"]
pub struct AsyncPipeline<'p> {
    client: AsyncClient,
    pipeline: Pipeline<'p>,
    committing: Vec<&'p AsyncTx>,
}

impl<'p> AsyncPipeline<'p> {
    /// Begins a transaction, as [`AsyncClient::begin`].
    pub fn begin(&mut self, options: BeginOptions) {
        self.pipeline.begin(options);
    }

    /// Commits a transaction, as [`AsyncTx::commit`].
    pub fn commit(&mut self, tx: &'p AsyncTx, changes: &'p ChangeSet) {
        self.committing.push(tx);
        self.pipeline.commit(tx.inner(), changes);
    }

    /// Sends everything, and waits for all answers. Dropped before they are there, it leaves no transaction open that began
    /// for it.
    pub async fn send(self) -> Pipelined<AsyncTx> {
        for tx in self.committing {
            tx.finish_checkpoint().await;
        }
        let Pipelined { begun, committed } = self.pipeline.send_by(&self.client.line()).await;
        let begun = begun.into_iter().map(|tx| tx.map(|tx| self.client.guard(tx))).collect();
        Pipelined { begun, committed }
    }
}
