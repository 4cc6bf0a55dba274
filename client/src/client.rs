//! The blocking client: one connection, any number of callers.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use once_cell::race::OnceBox;
use seriatim_core::{BeginOptions, ChangeSet, Changes, CommitNumber, HotId, Status, Submission, WritePointer};
use seriatim_wire::{
    Block, Fenced, HelloReply, ImageRequest, ListRequest, Members, MembersChange, Op, SequencerId, State,
    TransactionInfo, Truncated,
};

use crate::address::{Address, Addresses};
use crate::background::BackgroundQueue;
use crate::bulk_connection::BulkConnection;
use crate::call_retry::{self, at_once, error_of};
use crate::clock::{Clock, SystemClock, deadline_after};
use crate::error::Error;
use crate::link::{Call, Link};
use crate::options::ClientOptions;
use crate::pipeline::Pipeline;
use crate::read_snapshot::ReadSnapshot;
use crate::timestamp_cache::{self, TimestampCache};
use crate::tx::Tx;
use crate::waiters::Done;

/// Asks a sequencer. Clones are the same client: share one among all threads, for callers that come together share
/// frames.
///
/// A call blocks until its answer is there, for at most [`ClientOptions::request_timeout`]. A lost connection is made
/// again by the next call, and by the calls that were under way, as far as asking twice does no harm.
///
/// In a process made by `fork()` the client connects again by itself, with a session of its own.
#[derive(Clone, Debug)]
pub struct Client {
    inner: Arc<Inner>,
}

#[derive(Debug)]
pub(crate) struct Inner {
    link: Arc<Link>,
    numbers: TimestampCache,
    /// Tasks share the link. Relaxed: read only by a process that was forked later.
    serves_tasks: AtomicBool,
    /// In a forked process: the state that replaces this one.
    replacement: OnceBox<Arc<Inner>>,
}

impl Inner {
    /// The state of one process, and whether its background threads have started.
    fn start(link: Link, serves_tasks: bool) -> (Arc<Inner>, io::Result<()>) {
        let (link, numbers) = (Arc::new(link), TimestampCache::default());
        let inner = Arc::new(Inner { link, numbers, serves_tasks: serves_tasks.into(), replacement: OnceBox::new() });
        let started = inner.link.endings().start(Arc::downgrade(&inner));
        let started = started.and_then(|()| if serves_tasks { inner.link.start_io_threads() } else { Ok(()) });
        (inner, started)
    }

    #[cold]
    fn replacement(&self) -> &Inner {
        // Without threads, blocking calls still work, and dropped transactions are left to their deadlines.
        let start = || Inner::start(self.link.for_forked_process(), self.serves_tasks.load(Ordering::Relaxed)).0;
        self.replacement.get_or_init(|| Box::new(start()))
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if !self.link.is_inherited() {
            self.link.close();
        }
    }
}

/// One page of a list of transactions, in the order of their pointers.
#[derive(Clone, Debug)]
pub struct Page {
    /// True if there is at least one more page, after the last entry of this one.
    pub more: bool,
    /// The transactions.
    pub entries: Vec<TransactionInfo>,
}

impl Client {
    /// Connects and says hello, once; if that fails nothing is tried again. Given several addresses, those of the members of a
    /// cluster, it takes the first that answers, and follows whoever leads from then on.
    ///
    /// # Errors
    /// [`Error::Connect`], with the server's words if it refused the hello.
    pub fn connect(addresses: impl Into<Addresses>, options: ClientOptions) -> Result<Client, Error> {
        let addresses = addresses.into();
        let failed = |cause| Error::Connect { addresses: addresses.clone(), cause };
        let link = Link::connect(addresses.clone(), options.with_finite_times()).map_err(failed)?;
        let (inner, started) = Inner::start(link, false);
        started.map_err(|error| failed(error.into()))?;
        Ok(Client { inner })
    }

    /// The client that owns its connection, unless it has gone.
    pub(crate) fn of(inner: &Weak<Inner>) -> Option<Client> {
        inner.upgrade().map(|inner| Client { inner })
    }

    pub(crate) fn link(&self) -> &Arc<Link> {
        &self.local().link
    }

    /// The state that belongs to this process.
    #[inline]
    fn local(&self) -> &Inner {
        let mut inner = &*self.inner;
        while inner.link.is_inherited() {
            inner = inner.replacement();
        }
        inner
    }

    /// Starts the threads that read and write for tasks, here and in processes forked from here on.
    #[cfg(feature = "tokio")]
    pub(crate) fn serve_tasks(&self) -> io::Result<()> {
        self.local().serves_tasks.store(true, Ordering::Relaxed);
        self.link().start_io_threads()
    }

    /// What the server said when the newest connection was made: its store, its limits.
    pub fn hello(&self) -> HelloReply {
        self.link().hello()
    }

    /// Where the server listens that it asks at this moment.
    pub fn address(&self) -> Address {
        self.link().address()
    }

    /// Calls under way at this moment.
    pub fn in_flight(&self) -> usize {
        self.link().in_flight()
    }

    /// Begins a transaction, on a snapshot that holds every commit that was acknowledged to anybody before this call.
    ///
    /// # Errors
    /// [`Error::Begin`] if it was refused.
    pub fn begin(&self, options: BeginOptions) -> Result<Tx, Error> {
        self.begin_by(options, None)
    }

    /// As [`Client::begin`], with a label of its own instead of [`ClientOptions::label`]. 64 bytes count.
    ///
    /// # Errors
    /// As [`Client::begin`].
    pub fn begin_as(&self, options: BeginOptions, label: &str) -> Result<Tx, Error> {
        self.begin_by(options, Some(&label.into()))
    }

    fn begin_by(&self, options: BeginOptions, label: Option<&Arc<str>>) -> Result<Tx, Error> {
        self.ask(Call::Begin(options, label))?.begun(self, options)
    }

    /// The newest snapshot, to read through without a transaction.
    ///
    /// # Errors
    /// Those of the connection.
    pub fn snapshot(&self) -> Result<ReadSnapshot, Error> {
        let asked = SystemClock.now();
        self.ask(Call::Snapshot)?.snapshot(asked, &self.hello())
    }

    /// `count` numbers, neighbours, that nobody else ever gets and that are greater than all handed out before. They
    /// are no versions of transactional tables.
    ///
    /// # Errors
    /// [`Error::Begin`] if they were refused.
    pub fn timestamps(&self, count: u64) -> Result<Block, Error> {
        self.ask(Call::Timestamps(count))?.timestamps(count)
    }

    /// One number that nobody else ever gets and that is greater than all that this client had from here before. It mostly
    /// costs no way to the server: blocks are fetched ahead.
    ///
    /// So it says less than [`Client::timestamps`]: it may be below what others were given up to a second ago. And it is a
    /// number, no version: nothing is read or written under it.
    ///
    /// # Errors
    /// As [`Client::timestamps`], if there is no block and none can be had.
    pub fn timestamp(&self) -> Result<WritePointer, Error> {
        loop {
            match self.next_number() {
                Some(number) => return Ok(number),
                None => self.fetch_numbers()?,
            }
        }
    }

    /// The next number of a block that is there.
    pub(crate) fn next_number(&self) -> Option<WritePointer> {
        let taken = self.numbers().take(Instant::now())?;
        if taken.renew {
            self.endings().fetch_numbers(self);
        }
        Some(taken.number)
    }

    pub(crate) fn fetch_numbers(&self) -> Result<(), Error> {
        let block = self.timestamps(self.numbers_wanted());
        self.numbers().put(block.as_ref().ok().copied(), Instant::now());
        block.map(drop)
    }

    /// How many numbers to fetch at once.
    pub(crate) fn numbers_wanted(&self) -> u64 {
        u64::from(self.hello().limits.block.clamp(1, timestamp_cache::BLOCK))
    }

    pub(crate) fn numbers(&self) -> &TimestampCache {
        &self.local().numbers
    }

    /// Commits a transaction; durable when it returns. See [`Tx::commit`], which is the same for one begun here.
    ///
    /// If the connection is lost meanwhile, the same commit is sent again over a new one: it is decided once, so the
    /// second answer tells how the first went. If that leaves a doubt the transaction is settled.
    ///
    /// # Errors
    /// [`Error::Commit`] if it was refused, [`Error::NotCommitted`] if that was found out after a lost connection,
    /// [`Error::Unknown`] if nothing could be found out within the time. Others tell that nothing was decided.
    pub fn commit<'c>(&self, tx: WritePointer, submission: impl Into<Submission<'c>>) -> Result<CommitNumber, Error> {
        self.commit_by(tx, submission.into(), None)
    }

    /// The second step of a commit in two: as [`Client::commit`] of the changes that [`Client::can_commit`] was given, but
    /// names them where the server still has them, and brings them along where it has not.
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
        self.commit_by(tx, submission, Some(changes))
    }

    /// `changes` are those that the submission names, if it does.
    fn commit_by<'c>(
        &self,
        tx: WritePointer,
        submission: Submission<'c>,
        changes: Option<&'c ChangeSet>,
    ) -> Result<CommitNumber, Error> {
        at_once(call_retry::commit(&**self.link(), tx, submission, changes, self.link().deadline(), None))
    }

    /// Checks what a commit of these changes would come to now. Advice: it reserves nothing, and the commit is checked
    /// again. The server keeps the set for [`Client::commit_checked`].
    ///
    /// # Errors
    /// [`Error::Commit`] if it would be refused; the transaction stays as it is.
    pub fn can_commit(&self, tx: WritePointer, changes: &ChangeSet) -> Result<(), Error> {
        self.ask(Call::CanCommit(tx, changes))?.checked()
    }

    /// A further pointer for a transaction to write under, the one with this number, counted from 1. Durable when it
    /// returns. To ask again for the same number gives the same pointer. See [`Tx::checkpoint`].
    ///
    /// # Errors
    /// [`Error::Commit`] if the transaction is not open, or has fewer than `number - 1` or too many.
    pub fn checkpoint(&self, tx: WritePointer, number: u32) -> Result<WritePointer, Error> {
        self.ask(Call::Checkpoint(tx, number))?.checkpoint()
    }

    /// Forgets an invalid transaction with all of its pointers: it is excluded no more. Whoever asks says that nothing of it
    /// stands in any store. False if it was not invalid, or if a crash left it
    /// [unaccounted](seriatim_core::InvalidCause::Unaccounted): that goes by [`Client::truncate_before`], or when every
    /// registered store is clean of it. Durable when it returns.
    ///
    /// This overrides the registered stores, with a warning in the server's log: writes that one has not cleaned become visible.
    /// [`Client::pruning`] lists the stores.
    ///
    /// # Errors
    /// Those of the connection, and the server's.
    pub fn truncate(&self, tx: WritePointer) -> Result<bool, Error> {
        self.ask(Call::Name(Op::Truncate, &[tx]))?.ended()
    }

    /// Forgets every invalid transaction below a pointer, as [`Client::truncate`] does; refused while one that began below
    /// it is open. [`WritePointer::at_ms`] makes a pointer of a time.
    ///
    /// # Errors
    /// Those of the connection, and the server's.
    pub fn truncate_before(&self, bound: WritePointer) -> Result<Truncated, Error> {
        match self.ask(Call::TruncateBefore(bound))? {
            Done::TruncatedBefore(truncated) => Ok(truncated),
            other => Err(other.unexpected()),
        }
    }

    /// Waits until every transaction that was open at this call has ended: what was committed before it has then been
    /// seen by everybody who goes on. At most for `timeout`, which the server cuts to 24 h.
    ///
    /// # Errors
    /// Those of the connection, and the server's.
    pub fn fence(&self, timeout: Duration) -> Result<Fenced, Error> {
        let deadline = deadline_after(self.link().deadline(), timeout);
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        match self.ask_until(Call::Fence(timeout_ms), deadline)? {
            Done::Fenced(fenced) => Ok(fenced),
            other => Err(other.unexpected()),
        }
    }

    /// Writes an image of the published state to `out`, byte for byte as the log's image files are; how many bytes.
    ///
    /// # Errors
    /// Those of the connection, the server's, and [`Error::Write`] for what `out` says.
    pub fn dump_image(&self, out: &mut dyn Write) -> Result<u64, Error> {
        let mut image = ImageRequest { number: 0, offset: 0 };
        loop {
            match self.ask(Call::Image(image))? {
                Done::Image { number, total, bytes } => {
                    // The server has forgotten the image, or is another run, and sends another one.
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

    /// Ends a transaction of which no write stands in any store, and says how it ended: `Aborted`, or as it had before.
    /// An invalid SHORT is `Aborted` by it and no longer invalid; a LONG becomes invalid. Durable when it returns.
    ///
    /// # Errors
    /// Those of the connection, and the server's.
    pub fn abort(&self, tx: WritePointer) -> Result<Status, Error> {
        self.status_of(Op::Abort, tx)
    }

    /// Ends a transaction whose writes may stand somewhere: it stays excluded from every snapshot. False if it had
    /// ended. Durable when it returns.
    ///
    /// If the connection is lost meanwhile it is asked again, and false may then mean that the first time did it.
    ///
    /// # Errors
    /// Those of the connection, and the server's.
    pub fn invalidate(&self, tx: WritePointer) -> Result<bool, Error> {
        self.ask(Call::Name(Op::Invalidate, &[tx]))?.ended()
    }

    /// Where a transaction stands. Changes nothing, so `Open` may have become anything meanwhile; see
    /// [`Client::settle`].
    ///
    /// # Errors
    /// Those of the connection, and the server's.
    pub fn status(&self, tx: WritePointer) -> Result<Status, Error> {
        self.status_of(Op::Status, tx)
    }

    /// Ends the doubt about a transaction, durably: a decision under way is waited for, an open one becomes invalid, so
    /// that a commit that is still on its way will be refused.
    ///
    /// # Errors
    /// Those of the connection, and the server's.
    pub fn settle(&self, tx: WritePointer) -> Result<Status, Error> {
        self.status_of(Op::Settle, tx)
    }

    /// The server's counters.
    ///
    /// # Errors
    /// Those of the connection, and the server's.
    pub fn state(&self) -> Result<State, Error> {
        match self.ask(Call::State)? {
            Done::State(state) => Ok(*state),
            other => Err(other.unexpected()),
        }
    }

    /// The change ids that most conflicts are about, the surest first: see [`HotId`].
    ///
    /// # Errors
    /// Those of the connection, and the server's.
    pub fn hot_ids(&self) -> Result<Vec<HotId>, Error> {
        match self.ask(Call::HotIds)? {
            Done::HotIds(hot) => Ok(hot),
            other => Err(other.unexpected()),
        }
    }

    /// What the member of a cluster that this client is connected to knows of it; a server of its own has the id 0.
    ///
    /// # Errors
    /// Those of the connection, and the server's.
    pub fn members(&self) -> Result<Members, Error> {
        match self.ask(Call::Members)? {
            Done::Members(members) => Ok(members),
            other => Err(other.unexpected()),
        }
    }

    /// Changes who the members of a cluster are, or who leads them. The members have agreed on it when it returns.
    ///
    /// If the connection is lost meanwhile it is asked again, and a member may not be found then because the first time has
    /// removed it.
    ///
    /// # Errors
    /// [`Error::Members`] if it was refused. Those of the connection, and the server's.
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
    /// Those of the connection, and the server's.
    pub fn list(&self, list: ListRequest) -> Result<Page, Error> {
        match self.ask(Call::List(list))? {
            Done::Page(page) => Ok(page),
            other => Err(other.unexpected()),
        }
    }

    /// Drops everything that is open and invalid in this store, whose name has to be given; the pointer below which
    /// transactions are refused from here on. Writes of dropped transactions become visible: for operators only. Not
    /// asked again if the connection is lost.
    ///
    /// # Errors
    /// [`Error::Server`] if another store is served or the client may not.
    pub fn reset(&self, store: SequencerId) -> Result<WritePointer, Error> {
        let link = self.link();
        let deadline = link.deadline();
        loop {
            match link.call(Call::Reset(store), deadline).map_err(|failure| error_of(link, failure))? {
                Done::Reset { floor } => return Ok(floor),
                // Who does not lead has done nothing.
                Done::Server(error) if error.leader().is_some() => {}
                other => return Err(other.unexpected()),
            }
        }
    }

    /// Goes to the server and back.
    ///
    /// # Errors
    /// Those of the connection.
    pub fn ping(&self) -> Result<(), Error> {
        match self.ask(Call::Ping)? {
            Done::Pong => Ok(()),
            other => Err(other.unexpected()),
        }
    }

    /// Begins and commits that are sent in one go and awaited together.
    pub fn pipeline<'p>(&self) -> Pipeline<'p> {
        Pipeline::new(self.clone())
    }

    /// A connection of its own to the same server, for many requests under way at once from one thread.
    ///
    /// # Errors
    /// [`Error::Connect`].
    pub fn bulk_connection(&self) -> Result<BulkConnection, Error> {
        let own = self.link().options().with_new_session();
        BulkConnection::connect(self.link().addresses(), &own)
    }

    /// Waits until the ends of all transactions dropped so far have been sent and answered; false if they were not
    /// within the time. Worth a call before a process ends.
    pub fn flush(&self, time: Duration) -> bool {
        self.link().endings().flush(deadline_after(Instant::now(), time))
    }

    pub(crate) fn endings(&self) -> &BackgroundQueue {
        self.link().endings()
    }

    /// Aborts or invalidates many at once, for the ends of dropped transactions.
    pub(crate) fn end_many(&self, op: Op, transactions: &[WritePointer]) -> Result<(), Error> {
        if !transactions.is_empty() {
            self.ask(Call::Name(op, transactions))?;
        }
        Ok(())
    }

    fn status_of(&self, op: Op, tx: WritePointer) -> Result<Status, Error> {
        self.ask(Call::Name(op, &[tx]))?.status()
    }

    /// Makes a call that may be made twice without harm, and makes it again if the connection is lost.
    pub(crate) fn ask(&self, call: Call<'_>) -> Result<Done, Error> {
        self.ask_until(call, self.link().deadline())
    }

    fn ask_until(&self, call: Call<'_>, deadline: Instant) -> Result<Done, Error> {
        at_once(call_retry::ask(&**self.link(), call, deadline, None))
    }
}
