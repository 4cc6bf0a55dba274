//! The blocking client: one connection, any number of callers.

use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_types::{
    BeginOptions, ChangeId, ChangeSet, Changes, CommitNumber, HotId, Priority, Status, Submission, WritePointer,
};
use seriatim_wire::{
    Block, Features, Fenced, HelloReply, ImageRequest, ListRequest, Members, MembersChange, Op, SequencerId, State,
    Truncated,
};

use crate::blocking::pipeline::Pipeline;
use crate::blocking::read_snapshot::ReadSnapshot;
use crate::blocking::tx::Tx;
use crate::config::address::{Address, Addresses};
use crate::config::options::ClientOptions;
use crate::connection::bulk_connection::BulkConnection;
use crate::connection::call::{Call, Done, Page};
use crate::connection::call_retry::error_of;
use crate::connection::handle::Handle;
use crate::connection::handshake::ServerKind;
use crate::connection::link::Link;
use crate::connection::relay::{RelayConnection, RelayedClient};
use crate::connection::route::Patience;
use crate::connection::shared::SharedConnection;
use crate::error::Error;
use crate::util::clock::{Clock, Deadline, SystemClock, deadline_after};

/// A blocking client of a sequencer. Clones share one connection. Use one client for all threads, because concurrent
/// calls share frames.
///
/// A call blocks for at most [`ClientOptions::request_timeout`]. After a lost connection the client reconnects, and
/// resends the calls in flight that are safe to repeat.
///
/// In a process made by `fork()` the client connects again by itself, with a session of its own.
#[derive(Clone, Debug)]
pub struct Client {
    connection: Handle,
}

impl Client {
    /// Connects and completes the handshake. Given several members of a cluster, it uses the first that answers, and
    /// follows the leader from then on.
    ///
    /// It fails as soon as every server has failed. Only a name lookup, or a server that may need more time, is waited
    /// for, until [`ClientOptions::request_timeout`]. To wait for a server that is down, use [`Client::connect_within`].
    ///
    /// # Errors
    /// [`Error::Connect`], with the server's reason if it refused the handshake.
    pub fn connect(addresses: impl Into<Addresses>, options: ClientOptions) -> Result<Client, Error> {
        Client::open(addresses.into(), options, Patience::of(None))
    }

    /// As [`Client::connect`], but keeps trying until `timeout`, unless every server refuses the client.
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub fn connect_within(
        addresses: impl Into<Addresses>,
        options: ClientOptions,
        timeout: Duration,
    ) -> Result<Client, Error> {
        Client::open(addresses.into(), options, Patience::of(Some(timeout)))
    }

    /// As [`Client::connect`], and also accepts the addresses of table servers. A table server then speaks for its
    /// sequencer, if the token is an admin's or the server asks for none. This is for tools that operate a database: a
    /// table server takes only 64 such clients, and its built-in sequencer offers them no queues for hot keys.
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub fn connect_via_tables(addresses: impl Into<Addresses>, options: ClientOptions) -> Result<Client, Error> {
        let kind = ServerKind::SequencerViaTables;
        let shared = SharedConnection::connect(addresses.into(), kind, options, Patience::of(None))?;
        Ok(Client { connection: Handle::new(shared) })
    }

    /// Whether the current server is a table server; see [`Client::connect_via_tables`].
    pub fn is_via_tables(&self) -> bool {
        self.link().lock().session.features().contains(Features::VIA_TABLES)
    }

    /// Opens a further connection to the leader, for another client's session and label. The connection has this
    /// client's token only if `lends_token` is true.
    #[doc(hidden)]
    pub fn open_relay(&self, session: u64, label: &str, lends_token: bool) -> Result<RelayConnection, Error> {
        RelayConnection::open(self.link(), RelayedClient { session, label, is_lasting: false }, lends_token)
    }

    /// As [`Client::open_relay`], for a client that has asked for a lasting session.
    #[doc(hidden)]
    pub fn open_lasting_relay(&self, session: u64, label: &str, lends_token: bool) -> Result<RelayConnection, Error> {
        RelayConnection::open(self.link(), RelayedClient { session, label, is_lasting: true }, lends_token)
    }

    pub(crate) fn open(addresses: Addresses, options: ClientOptions, patience: Patience<'_>) -> Result<Client, Error> {
        let shared = SharedConnection::connect(addresses, ServerKind::Sequencer, options, patience)?;
        Ok(Client { connection: Handle::new(shared) })
    }

    /// A client on the same connection whose calls have this time limit instead of [`ClientOptions::request_timeout`]. So
    /// have those of the transactions that it begins. It is as cheap as a clone, so it can serve a single call.
    #[must_use]
    pub fn with_request_timeout(&self, timeout: Duration) -> Client {
        let client = self.clone();
        client.set_request_timeout(timeout);
        client
    }

    /// A client on the same connection whose transactions write only to stores that are registered by then, also if another
    /// client has registered them. The server forgets such an invalid transaction as soon as the registered stores have cleaned
    /// it. A client that has [registered](Client::register_store) a store makes that promise by itself.
    #[must_use]
    pub fn with_registered_stores(&self) -> Client {
        let mut client = self.clone();
        client.connection.is_registered = true;
        client
    }

    /// As [`Client::with_request_timeout`], in place: for a client that a [context](crate::TransactionContext) already holds.
    /// Existing clones and transactions keep their limits.
    pub fn set_request_timeout(&self, timeout: Duration) {
        self.connection.set_timeout(timeout);
    }

    /// Replaces the connection, and resends its calls, whenever the server sends nothing for this long while a reply is due.
    /// Replies to the client's own pings do not count. It also limits each reconnect, and applies to all clones.
    ///
    /// By default a single server may be silent for [`ClientOptions::request_timeout`], and then the call fails. Choose more
    /// than the slowest log sync and the longest [fence](Client::fence).
    pub fn set_reply_timeout(&self, timeout: Option<Duration>) {
        self.link().set_reply_timeout(timeout);
    }

    /// Makes the calls of all clones pause and retry while the server is overloaded, until their time limit. By default they
    /// fail at once, with an [`Error::retry_after`], so that the program can shed load.
    pub fn set_retry_overloads(&self, retry: bool) {
        self.link().set_retry_overloads(retry);
    }

    /// Closes the connection for all clones and transactions, after a [`flush`](Client::flush) of at most the request timeout.
    /// Dropping the last of them closes it too.
    ///
    /// Calls in flight and later ones fail with [`Cause::ClientClosed`](crate::Cause::ClientClosed); a commit in flight
    /// fails with [`Error::Unknown`]. The server ends open transactions as after any disconnect.
    pub fn close(&self) {
        self.flush(self.connection.timeout());
        self.link().close();
    }

    pub(crate) fn connection(&self) -> &Handle {
        &self.connection
    }

    pub(crate) fn link(&self) -> &Link {
        self.connection.link()
    }

    /// The server's reply to the latest handshake, with its sequencer ID and limits.
    pub fn hello(&self) -> HelloReply {
        self.link().hello()
    }

    /// The longest time for which the server keeps the versions of a snapshot. Unlike [`Client::hello`], it takes no lock.
    #[doc(hidden)]
    pub fn snapshot_age_max(&self) -> Duration {
        self.link().snapshot_age()
    }

    /// The address of the current server.
    pub fn address(&self) -> Address {
        self.link().address()
    }

    /// The one of its socket addresses that is in use. `None` for a Unix socket.
    pub fn socket_address(&self) -> Option<SocketAddr> {
        self.link().lock().route.current_socket()
    }

    /// The number of calls in flight.
    pub fn in_flight(&self) -> usize {
        self.link().in_flight()
    }

    /// Begins a transaction. Its snapshot includes every commit that was acknowledged to any client before this call.
    ///
    /// # Errors
    /// [`Error::Begin`] if it was refused.
    pub fn begin(&self, options: BeginOptions) -> Result<Tx, Error> {
        self.begin_by(options, None)
    }

    /// As [`Client::begin`], with `label` instead of [`ClientOptions::label`]. A label is cut to 64 bytes.
    ///
    /// # Errors
    /// As [`Client::begin`].
    pub fn begin_as(&self, options: BeginOptions, label: &str) -> Result<Tx, Error> {
        self.begin_by(options, Some(&label.into()))
    }

    /// Begins a transaction once the one queued before it for this change ID has ended, on a snapshot that includes it. Use it
    /// for a key that many transactions change, instead of losing conflicts over it. `None` takes the client's label.
    ///
    /// It waits at most 250 ms for each open predecessor, and in all at most [`BeginOptions::queue_wait_ms`] and half of
    /// [`ClientOptions::request_timeout`]. The commit is checked as always. Without [`Client::has_queues`] it does not wait.
    ///
    /// # Errors
    /// As [`Client::begin`].
    pub fn begin_queued(&self, options: BeginOptions, label: Option<&str>, id: ChangeId) -> Result<Tx, Error> {
        self.begin_queued_instead_of(None, options, label, id)
    }

    /// As [`Client::begin_queued`], and aborts a transaction that has written nothing, in the same round trip.
    #[doc(hidden)]
    pub fn begin_queued_instead_of(
        &self,
        unused: Option<WritePointer>,
        options: BeginOptions,
        label: Option<&str>,
        id: ChangeId,
    ) -> Result<Tx, Error> {
        let (label, asked) = (label.map(Arc::from), Instant::now());
        let (declared, queue) = (self.connection.declare(options), self.connection.queue(id, &options));
        let reply = self.ask(Call::QueuedBegin(declared, label.as_ref(), queue, None, unused))?;
        Tx::from_reply(reply, &self.connection, options, label.as_ref(), asked)
    }

    /// As [`Client::begin_queued_instead_of`], for an attempt of a run. `None` if it is still queued, and has to ask again.
    #[doc(hidden)]
    pub fn begin_with_priority(
        &self,
        unused: Option<WritePointer>,
        options: BeginOptions,
        label: Option<&str>,
        priority: &Priority,
    ) -> Result<Option<Tx>, Error> {
        let (label, asked) = (label.map(Arc::from), Instant::now());
        let (declared, queue) = (self.connection.declare(options), self.connection.queue(priority.queue, &options));
        let reply = self.ask(Call::QueuedBegin(declared, label.as_ref(), queue, Some(priority), unused))?;
        let begun = |reply| Tx::from_reply(reply, &self.connection, options, label.as_ref(), asked);
        reply.unless_still_queued().map(begun).transpose()
    }

    /// Whether the server has queues for hot keys.
    pub fn has_queues(&self) -> bool {
        self.link().has_queues()
    }

    fn begin_by(&self, options: BeginOptions, label: Option<&Arc<str>>) -> Result<Tx, Error> {
        let asked = Instant::now();
        Tx::from_reply(
            self.ask(Call::Begin(self.connection.declare(options), label))?,
            &self.connection,
            options,
            label,
            asked,
        )
    }

    /// The newest snapshot, for reading without a transaction.
    ///
    /// # Errors
    /// Connection errors.
    pub fn snapshot(&self) -> Result<ReadSnapshot, Error> {
        let asked = SystemClock.now();
        ReadSnapshot::from_reply(self.ask(Call::Snapshot)?, asked, &self.hello())
    }

    /// Allocates `count` consecutive unique timestamps, greater than all issued before. Do not use them as versions in
    /// transactional tables.
    ///
    /// # Errors
    /// [`Error::Begin`] if they were refused.
    pub fn timestamps(&self, count: u64) -> Result<Block, Error> {
        self.ask(Call::Timestamps(count))?.timestamps(count)
    }

    /// A unique timestamp, greater than all that this method has returned for this client. Blocks are prefetched, so
    /// most calls need no round trip.
    ///
    /// The guarantee is weaker than that of [`Client::timestamps`]: the result may be below timestamps that other
    /// clients received up to a second ago. Do not read or write under it as a version.
    ///
    /// # Errors
    /// As [`Client::timestamps`], if the cache is empty and cannot be refilled.
    pub fn timestamp(&self) -> Result<WritePointer, Error> {
        loop {
            match self.connection.cached_timestamp() {
                Some(number) => return Ok(number),
                None => self.connection.fetch_timestamps(self.connection.deadline())?,
            }
        }
    }

    /// Commits a transaction by its write pointer; durable when it returns. For a [`Tx`], use [`Tx::commit`].
    ///
    /// If the connection is lost, the client resends the commit. A transaction is decided only once, so the second
    /// reply shows the outcome of the first attempt. If doubt remains, the client settles the transaction.
    ///
    /// # Errors
    /// [`Error::Commit`] if the commit was refused, [`Error::NotCommitted`] if that emerged after a lost connection,
    /// and [`Error::Unknown`] if the outcome was not resolved in time. After any other error nothing was decided.
    pub fn commit<'c>(&self, tx: WritePointer, submission: impl Into<Submission<'c>>) -> Result<CommitNumber, Error> {
        self.connection.commit(tx, submission.into(), None)
    }

    /// The second step of a two-step commit, after [`Client::can_commit`] of the same changes. Sends only their digest,
    /// and the full set if the server no longer has it.
    ///
    /// # Errors
    /// As [`Client::commit`].
    pub fn commit_checked(
        &self,
        tx: WritePointer,
        changes: &ChangeSet,
        checkpoints: u32,
    ) -> Result<CommitNumber, Error> {
        let submission = Submission { changes: Changes::Checked(changes.digest()), checkpoints };
        self.connection.commit(tx, submission, Some(changes))
    }

    /// Checks whether these changes could commit now. The check reserves nothing, and the commit checks again. The
    /// server keeps the set for [`Client::commit_checked`].
    ///
    /// # Errors
    /// [`Error::Commit`] if it would be refused; the transaction stays as it is.
    pub fn can_commit(&self, tx: WritePointer, changes: &ChangeSet) -> Result<(), Error> {
        self.ask(Call::CanCommit(tx, changes))?.checked()
    }

    /// Takes checkpoint `number` of a transaction, counted from 1, and returns its new write pointer. Durable when it
    /// returns. The same number always returns the same pointer. See [`Tx::checkpoint`].
    ///
    /// # Errors
    /// [`Error::Commit`] if the transaction is not open, or has fewer than `number - 1` checkpoints, or too many.
    pub fn checkpoint(&self, tx: WritePointer, number: u32) -> Result<WritePointer, Error> {
        self.ask(Call::Checkpoint(tx, number))?.checkpoint()
    }

    /// Removes a transaction and all its pointers from the invalid set. Call it only if no store holds any of its
    /// writes. Durable when it returns.
    ///
    /// Returns false if the transaction was not invalid, or is [unaccounted](seriatim_types::InvalidCause::Unaccounted)
    /// after a crash. Unaccounted pointers are removed by [`Client::truncate_before`], or once every registered store
    /// has cleaned them.
    ///
    /// This overrides the registered stores, with a warning in the server's log: writes that one has not cleaned become visible.
    /// [`Client::pruning`] lists the stores.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn truncate(&self, tx: WritePointer) -> Result<bool, Error> {
        self.ask(Call::Name(Op::Truncate, &[tx]))?.ended()
    }

    /// As [`Client::truncate`], for every invalid transaction below `bound`. Refused while a transaction below `bound`
    /// is open. [`WritePointer::at_ms`] converts a time to a pointer.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn truncate_before(&self, bound: WritePointer) -> Result<Truncated, Error> {
        match self.ask(Call::TruncateBefore(bound))? {
            Done::TruncatedBefore(truncated) => Ok(truncated),
            other => Err(other.unexpected()),
        }
    }

    /// Waits until every transaction that is open now has ended. All remaining transactions then see what was committed
    /// before this call. Waits for at most `timeout`, which the server limits to 24 h.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn fence(&self, timeout: Duration) -> Result<Fenced, Error> {
        let deadline = Deadline::after(self.connection.timeout().saturating_add(timeout));
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        match self.connection.ask_until(Call::Fence(timeout_ms), deadline)? {
            Done::Fenced(fenced) => Ok(fenced),
            other => Err(other.unexpected()),
        }
    }

    /// Writes an image of the published state to `out`, in the format of the log's image files. Returns its size in
    /// bytes.
    ///
    /// # Errors
    /// Connection and server errors. [`Error::Write`] if `out` fails.
    pub fn dump_image(&self, out: &mut dyn Write) -> Result<u64, Error> {
        let mut image = ImageRequest { number: 0, offset: 0 };
        loop {
            match self.ask(Call::Image(image))? {
                Done::Image { number, total, bytes } => {
                    // The server has dropped the image or restarted, and is sending a different image.
                    let is_another = image.offset > 0 && number != image.number;
                    if is_another || (bytes.is_empty() && image.offset < total) {
                        return Err(Error::ImageGone { read: image.offset });
                    }
                    out.write_all(&bytes).map_err(|error| Error::Write(Arc::new(error)))?;
                    image = ImageRequest { number, offset: image.offset + bytes.len() as u64 };
                    if image.offset >= total {
                        return Ok(image.offset);
                    }
                }
                other => return Err(other.unexpected()),
            }
        }
    }

    /// Ends a transaction, and returns its final status. The client cannot tell whether a write is left, so the transaction
    /// is [invalidated](Client::invalidate).
    ///
    /// # Errors
    /// As [`Client::invalidate`].
    pub fn abort(&self, tx: WritePointer) -> Result<Status, Error> {
        self.invalidate(tx)?;
        self.status(tx)
    }

    /// Aborts a transaction. You promise that no store holds any of its writes. Returns `Aborted`, or the status with
    /// which it ended earlier. An invalid SHORT transaction becomes `Aborted`; a LONG one becomes invalid. Durable when
    /// it returns. If [`Tx::write_pointer`] has withheld its pointer, the caller may have missed writes, and it is
    /// [settled](Client::settle) instead.
    ///
    /// # Errors
    /// Connection and server errors. After a retryable one the client repeats the request in the background, so write
    /// nothing more for the transaction.
    pub fn abort_after_rollback(&self, tx: WritePointer) -> Result<Status, Error> {
        self.status_of(Op::Abort, tx)
    }

    /// Aborts a transaction that has written nothing, in the background and within about 10 ms.
    #[doc(hidden)]
    pub fn abort_later(&self, tx: WritePointer) {
        if !self.link().background().push_lingering(tx) {
            drop(self.abort_after_rollback(tx));
        }
    }

    /// Ends a transaction whose writes may remain in a store: every snapshot keeps excluding it. Returns false if it
    /// had already ended. Durable when it returns.
    ///
    /// The request is resent after a lost connection, so false can also mean that the first attempt succeeded.
    ///
    /// # Errors
    /// Connection and server errors. After a retryable one the client repeats the request in the background.
    pub fn invalidate(&self, tx: WritePointer) -> Result<bool, Error> {
        let (op, tx) = self.connection.about(Op::Invalidate, tx);
        self.ask(Call::Name(op, &tx))?.ended()
    }

    /// The status of a transaction. This changes nothing, so `Open` may be out of date on return; see
    /// [`Client::settle`].
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn status(&self, tx: WritePointer) -> Result<Status, Error> {
        self.status_of(Op::Status, tx)
    }

    /// Resolves an in-doubt commit, durably. The server waits for a decision in progress. If the transaction is still
    /// open, it becomes invalid, so that a delayed commit is refused.
    ///
    /// # Errors
    /// Connection and server errors. The doubt remains after any of them: repeat this call, not the transaction.
    pub fn settle(&self, tx: WritePointer) -> Result<Status, Error> {
        self.status_of(Op::Settle, tx)
    }

    /// The server's counters.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn state(&self) -> Result<State, Error> {
        match self.ask(Call::State)? {
            Done::State(state) => Ok(*state),
            other => Err(other.unexpected()),
        }
    }

    /// The change IDs with the most conflicts, the most certain first. See [`HotId`].
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn hot_ids(&self) -> Result<Vec<HotId>, Error> {
        match self.ask(Call::HotIds)? {
            Done::HotIds(hot) => Ok(hot),
            other => Err(other.unexpected()),
        }
    }

    /// The cluster as the connected member sees it. A standalone server has the ID 0.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn members(&self) -> Result<Members, Error> {
        match self.ask(Call::Members)? {
            Done::Members(members) => Ok(members),
            other => Err(other.unexpected()),
        }
    }

    /// Changes the membership or the leader of a cluster. Returns after the members have agreed.
    ///
    /// The request is resent after a lost connection, so a removal may fail to find a member that the first attempt
    /// removed.
    ///
    /// # Errors
    /// [`Error::Members`] if it was refused. Connection and server errors.
    pub fn change_members(&self, change: MembersChange<'_>) -> Result<(), Error> {
        change.check()?;
        match self.ask(Call::ChangeMembers(change))? {
            Done::MembersChanged(changed) => Ok(changed?),
            other => Err(other.unexpected()),
        }
    }

    /// One page of the transactions that are open or invalid.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn list(&self, list: ListRequest) -> Result<Page, Error> {
        match self.ask(Call::List(list))? {
            Done::Page(page) => Ok(page),
            other => Err(other.unexpected()),
        }
    }

    /// Discards all open and invalid transactions, which makes their writes visible. For operators only. `store` must
    /// be the server's sequencer ID. Returns the pointer below which transactions are refused from now on. The request
    /// is not resent after a lost connection.
    ///
    /// # Errors
    /// [`Error::Server`] if the sequencer ID differs or the client lacks the role.
    pub fn reset(&self, store: SequencerId) -> Result<WritePointer, Error> {
        let link = self.link();
        let deadline = self.connection.deadline();
        loop {
            match link.call(Call::Reset(store), deadline).map_err(|failure| error_of(link, failure, deadline))? {
                Done::Reset { floor } => return Ok(floor),
                // A member that is not the leader did nothing.
                Done::Server(error) if error.leader().is_some() => {}
                other => return Err(other.unexpected()),
            }
        }
    }

    /// Makes a round trip to the server.
    ///
    /// # Errors
    /// Connection errors.
    pub fn ping(&self) -> Result<(), Error> {
        match self.ask(Call::Ping)? {
            Done::Pong => Ok(()),
            other => Err(other.unexpected()),
        }
    }

    /// Starts a pipeline: begins and commits that are sent and awaited together.
    pub fn pipeline<'p>(&self) -> Pipeline<'p> {
        Pipeline::new(self.connection.clone())
    }

    /// Opens a [`BulkConnection`] to the same sequencer.
    ///
    /// # Errors
    /// [`Error::Connect`].
    pub fn bulk_connection(&self) -> Result<BulkConnection, Error> {
        let own = self.link().options().with_new_session();
        BulkConnection::connect(self.link().addresses(), &own)
    }

    /// Waits until the aborts and invalidations of all dropped transactions have been answered or have failed once.
    /// Returns false on timeout. Call it before the process exits.
    pub fn flush(&self, time: Duration) -> bool {
        self.link().background().flush(deadline_after(Instant::now(), time))
    }

    fn status_of(&self, op: Op, tx: WritePointer) -> Result<Status, Error> {
        let (op, tx) = self.connection.about(op, tx);
        self.ask(Call::Name(op, &tx))?.status()
    }

    pub(crate) fn ask(&self, call: Call<'_>) -> Result<Done, Error> {
        self.connection.ask(call)
    }
}
