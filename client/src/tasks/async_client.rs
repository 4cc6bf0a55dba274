//! The async client: the calls of the blocking client as futures, on the same connection.

use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_types::feed::{FeedId, FeedReply, FeedRequest};
use seriatim_types::{BeginOptions, ChangeId, ChangeSet, CommitNumber, Priority, Status, Submission, WritePointer};
use seriatim_wire::{Block, HelloReply, Op};

use crate::blocking::client::Client;
use crate::blocking::pipeline::{Pipeline, Pipelined};
use crate::blocking::read_snapshot::ReadSnapshot;
use crate::blocking::tx::Tx;
use crate::config::address::Addresses;
use crate::config::options::ClientOptions;
use crate::connection::call::{Call, Done};
use crate::connection::feed_calls;
use crate::connection::route::Patience;
use crate::context::retry::Retries;
use crate::context::run::Run;
use crate::error::Error;
use crate::tasks::async_caller::AsyncCaller;
use crate::tasks::async_tx::AsyncTx;
use crate::tasks::on_thread::on_thread;

/// An async client of a sequencer. Clones share one connection. Use one client for all tasks, because concurrent calls
/// share frames.
///
/// It gives the guarantees of [`Client`]: each call is limited by [`ClientOptions::request_timeout`], the client
/// reconnects by itself, and it resends and settles an in-doubt commit before it returns [`Error::Unknown`].
///
/// Futures need a tokio runtime with timers enabled, and may be dropped at any time. The server may still execute a
/// cancelled call. The transaction of a cancelled begin is aborted; if the reply is lost with the connection, it
/// expires at its deadline.
///
/// ```no_run
/// use seriatim_client::{AsyncClient, ClientOptions, Error, Outcome};
/// use seriatim_types::{BeginOptions, ChangeSet};
///
/// # async fn example() -> Result<(), Error> {
/// let client = AsyncClient::connect("127.0.0.1:7600", ClientOptions::default()).await?;
/// let tx = client.begin(BeginOptions::default()).await?;
/// // Read what `tx.sees(version)?`, and write under `tx.write_pointer()` to a store that is registered.
/// match tx.commit(&ChangeSet::of_writes([b"accounts/7".as_slice()])).await {
///     Ok(csn) => println!("committed as number {csn}"),
///     Err(error) if error.outcome() == Outcome::NotCommitted => { /* remove the writes, then */ tx.abort_after_rollback().await?; }
///     Err(error) => return Err(error),
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct AsyncClient {
    client: Client,
}

impl AsyncClient {
    /// As [`Client::connect`].
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub async fn connect(addresses: impl Into<Addresses>, options: ClientOptions) -> Result<AsyncClient, Error> {
        AsyncClient::open(addresses.into(), options, None).await
    }

    /// As [`Client::connect_within`].
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub async fn connect_within(
        addresses: impl Into<Addresses>,
        options: ClientOptions,
        timeout: Duration,
    ) -> Result<AsyncClient, Error> {
        AsyncClient::open(addresses.into(), options, Some(timeout)).await
    }

    async fn open(
        addresses: Addresses,
        options: ClientOptions,
        timeout: Option<Duration>,
    ) -> Result<AsyncClient, Error> {
        let to = addresses.clone();
        let connected = on_thread(move |is_wanted| Client::open(to, options, Patience { timeout, is_wanted })).await;
        AsyncClient::sharing(connected.map_err(|error| Error::Connect { addresses, cause: error.into() })??)
    }

    /// Shares the connection of a blocking client. Blocking callers then seldom read the socket themselves, which
    /// doubles the latency of a single caller.
    ///
    /// # Errors
    /// [`Error::Connect`] if the I/O threads cannot be started.
    pub fn sharing(client: Client) -> Result<AsyncClient, Error> {
        let started = client.connection().serve_tasks();
        started.map_err(|error| Error::Connect { addresses: client.link().addresses(), cause: error.into() })?;
        Ok(AsyncClient { client })
    }

    /// The blocking client on the same connection. It also has the admin operations.
    pub fn blocking(&self) -> &Client {
        &self.client
    }

    /// As [`Client::with_request_timeout`].
    #[must_use]
    pub fn with_request_timeout(&self, timeout: Duration) -> AsyncClient {
        AsyncClient { client: self.client.with_request_timeout(timeout) }
    }

    /// As [`Client::close`].
    pub async fn close(&self) {
        let client = self.client.clone();
        if on_thread(move |_| client.close()).await.is_err() {
            // The flush would block this task.
            self.client.link().close();
        }
    }

    /// As [`Client::hello`].
    pub fn hello(&self) -> HelloReply {
        self.client.hello()
    }

    /// As [`Client::begin`].
    ///
    /// # Errors
    /// As [`Client::begin`].
    pub async fn begin(&self, options: BeginOptions) -> Result<AsyncTx, Error> {
        // There is no await between the reply and the guard, so cancellation cannot leak the transaction.
        let (connection, deadline) = (self.client.connection(), self.client.connection().deadline());
        let reply = self.caller().ask_until(Call::Begin(connection.declare(options), None), deadline).await?;
        Tx::from_reply(reply, connection, options, None, deadline.started()).map(AsyncTx::new)
    }

    /// As [`Client::begin_as`].
    ///
    /// # Errors
    /// As [`Client::begin`].
    pub async fn begin_as(&self, options: BeginOptions, label: &str) -> Result<AsyncTx, Error> {
        let (label, asked) = (label.into(), Instant::now());
        let reply = self.ask(Call::Begin(self.client.connection().declare(options), Some(&label))).await?;
        Tx::from_reply(reply, self.client.connection(), options, Some(&label), asked).map(AsyncTx::new)
    }

    /// As [`Client::begin_queued`].
    ///
    /// # Errors
    /// As [`Client::begin`].
    pub async fn begin_queued(
        &self,
        options: BeginOptions,
        label: Option<&str>,
        id: ChangeId,
    ) -> Result<AsyncTx, Error> {
        let (label, queue) = (label.map(Arc::from), self.client.connection().queue(id, &options));
        let asked = Instant::now();
        let reply = self
            .ask(Call::QueuedBegin(self.client.connection().declare(options), label.as_ref(), queue, None, None))
            .await?;
        Tx::from_reply(reply, self.client.connection(), options, label.as_ref(), asked).map(AsyncTx::new)
    }

    /// As [`Client::begin_with_priority`].
    async fn begin_with_priority(&self, options: BeginOptions, priority: &Priority) -> Result<Option<AsyncTx>, Error> {
        let (connection, asked) = (self.client.connection(), Instant::now());
        let (declared, queue) = (connection.declare(options), connection.queue(priority.queue, &options));
        let reply = self.ask(Call::QueuedBegin(declared, None, queue, Some(priority), None)).await?;
        let begun = |reply| Tx::from_reply(reply, connection, options, None, asked).map(AsyncTx::new);
        reply.unless_still_queued().map(begun).transpose()
    }

    /// Runs a closure in a transaction and commits the change set that it returns with its value. Conflicts and
    /// transient errors are retried at most 20 times, with pauses of 5 to 500 ms. A begin that is refused for an
    /// overload is retried beyond that, for as long as the request timeout. See [`AsyncClient::run_with`].
    ///
    /// # Errors
    /// As [`AsyncClient::run_with`].
    pub async fn run<T, E, F, Fut>(&self, closure: F) -> Result<T, E>
    where
        F: FnMut(AsyncTx) -> Fut,
        Fut: Future<Output = Result<(T, ChangeSet), E>>,
        E: From<Error>,
    {
        self.run_attempts(BeginOptions::default(), None, closure).await
    }

    /// As [`AsyncClient::run`], with begin options and a retry policy. `Ok` means that the commit is durable.
    ///
    /// Each attempt is a new transaction. A failed attempt is dropped like a [`Tx`], so it becomes invalid
    /// if it took the write pointer: to undo writes instead, use [`begin`](AsyncClient::begin). The closure is either `async |tx: AsyncTx| …`, which borrows, or `|tx| { let mine
    /// = mine.clone(); async move { … } }`. It may run several times, so it should return its results and have no side
    /// effects.
    ///
    /// After a conflict, the next attempt waits in the [key's queue](Client::begin_queued) instead of pausing. So does every
    /// first attempt while the transactions of this closure keep changing that key.
    ///
    /// # Errors
    /// The closure's error, without a retry; [`Error::SnapshotTooOld`] replaces it if it may rest on a wrong read. An
    /// error of begin or commit that is permanent or outlasts the retries. If
    /// [`Error::outcome`] is unknown, the transaction is not retried.
    pub async fn run_with<T, E, F, Fut>(&self, options: BeginOptions, retries: Retries, closure: F) -> Result<T, E>
    where
        F: FnMut(AsyncTx) -> Fut,
        Fut: Future<Output = Result<(T, ChangeSet), E>>,
        E: From<Error>,
    {
        self.run_attempts(options, Some(retries), closure).await
    }

    async fn run_attempts<T, E, F, Fut>(
        &self,
        options: BeginOptions,
        retries: Option<Retries>,
        mut closure: F,
    ) -> Result<T, E>
    where
        F: FnMut(AsyncTx) -> Fut,
        Fut: Future<Output = Result<(T, ChangeSet), E>>,
        E: From<Error>,
    {
        let mut run = Run::new::<F>(&self.client, retries);
        loop {
            // A thousand tasks spend most of their time on cache misses. So rare futures are boxed, and large values are not moved.
            let begun = match run.attempts.contender.priority(Instant::now) {
                None => self.begin(options).await.map(Some),
                Some(priority) => Box::pin(self.begin_with_priority(options, priority)).await,
            };
            let pause = match begun {
                Ok(None) => continue,
                Ok(Some(tx)) => {
                    run.attempts.contender.begun(Instant::now);
                    match tx.run(&mut closure).await {
                        Ok((value, ref changes)) => match run.committed(tx.commit(changes).await, changes) {
                            Ok(()) => return Ok(value),
                            Err(error) => run.failed(error, changes)?,
                        },
                        Err(own) => return Err(Box::pin(tx.check_reads_at_end()).await.map_or_else(E::from, |()| own)),
                    }
                }
                Err(error) => run.failed(error, &ChangeSet::default())?,
            };
            if let Some(pause) = pause {
                Box::pin(tokio::time::sleep(pause)).await;
            }
        }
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
        self.caller().commit(tx, submission.into()).await
    }

    /// As [`Client::commit_with_writes`].
    ///
    /// # Errors
    /// As [`Client::commit_with_writes`].
    pub async fn commit_with_writes<'c>(
        &self,
        tx: WritePointer,
        submission: impl Into<Submission<'c>>,
        feed: FeedId,
        writes: &[u8],
    ) -> Result<CommitNumber, Error> {
        let deadline = self.client.connection().deadline();
        feed_calls::commit(&self.caller(), tx, submission.into(), feed, writes, None, deadline).await
    }

    /// As [`Client::feed`].
    ///
    /// # Errors
    /// As [`Client::feed`].
    pub async fn feed(&self, request: &FeedRequest) -> Result<FeedReply, Error> {
        feed_calls::ask(&self.caller(), self.client.connection(), request).await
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
        self.invalidate(tx).await?;
        self.status(tx).await
    }

    /// As [`Client::abort_after_rollback`].
    ///
    /// # Errors
    /// As [`Client::abort_after_rollback`].
    pub async fn abort_after_rollback(&self, tx: WritePointer) -> Result<Status, Error> {
        self.ask_about(Op::Abort, tx).await?.status()
    }

    /// As [`Client::invalidate`].
    ///
    /// # Errors
    /// As [`Client::invalidate`].
    pub async fn invalidate(&self, tx: WritePointer) -> Result<bool, Error> {
        self.ask_about(Op::Invalidate, tx).await?.ended()
    }

    /// As [`Client::status`].
    ///
    /// # Errors
    /// As [`Client::status`].
    pub async fn status(&self, tx: WritePointer) -> Result<Status, Error> {
        self.ask_about(Op::Status, tx).await?.status()
    }

    /// As [`Client::settle`].
    ///
    /// # Errors
    /// As [`Client::settle`].
    pub async fn settle(&self, tx: WritePointer) -> Result<Status, Error> {
        self.ask_about(Op::Settle, tx).await?.status()
    }

    /// As [`Client::snapshot`].
    ///
    /// # Errors
    /// As [`Client::snapshot`].
    pub async fn snapshot(&self) -> Result<ReadSnapshot, Error> {
        let asked = Instant::now();
        ReadSnapshot::from_reply(self.ask(Call::Snapshot).await?, asked, &self.hello())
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
            if let Some(number) = self.client.connection().cached_timestamp() {
                return Ok(number);
            }
            let block = self.timestamps(self.client.connection().timestamp_block_len()).await?;
            self.client.connection().timestamp_cache().put(Some(block), Instant::now());
        }
    }

    /// As [`Client::pipeline`].
    pub fn pipeline<'p>(&self) -> AsyncPipeline<'p> {
        AsyncPipeline { client: self.clone(), pipeline: self.client.pipeline(), committing: Vec::new() }
    }

    async fn ask_about(&self, op: Op, tx: WritePointer) -> Result<Done, Error> {
        let (op, tx) = self.client.connection().about(op, tx);
        self.ask(Call::Name(op, &tx)).await
    }

    fn ask(&self, call: Call<'_>) -> impl Future<Output = Result<Done, Error>> {
        self.caller().ask(call)
    }

    fn caller(&self) -> AsyncCaller<'_> {
        AsyncCaller(self.client.connection())
    }
}

/// As [`Pipeline`], for tasks.
#[derive(Debug)]
#[must_use = "a pipeline does nothing until `send` is called"]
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

    /// Sends all requests and waits for their replies. If the future is dropped, the transactions that it began are
    /// aborted.
    pub async fn send(self) -> Pipelined<AsyncTx> {
        for tx in self.committing {
            tx.finish_checkpoint().await;
        }
        let Pipelined { begun, committed } = self.pipeline.send_by(&self.client.caller()).await;
        let begun = begun.into_iter().map(|tx| tx.map(AsyncTx::new)).collect();
        Pipelined { begun, committed }
    }
}
