//! The connection that a client, its clones and its transactions share. Dropping the last reference closes it.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use once_cell::race::OnceBox;
use rustc_hash::FxHashMap;
use seriatim_types::{StoreName, WritePointer};
use seriatim_wire::Op;

use crate::config::address::Addresses;
use crate::config::options::ClientOptions;
use crate::connection::background::{Ending, Owner, Work};
use crate::connection::call::{Call, Done};
use crate::connection::call_retry::{self, poll_once};
use crate::connection::handshake::ServerKind;
use crate::connection::link::Link;
use crate::connection::route::Patience;
use crate::connection::table_calls;
use crate::connection::timestamp_cache::{self, TimestampCache};
use crate::connection::worker_stop::WorkerStop;
use crate::error::Error;
use crate::util::clock::Deadline;
use crate::util::hot_key::HotKey;
use crate::util::mutex::lock;
use crate::util::registrations::{Moment, Registrations};
use crate::util::withheld::{Unremoved, WITHHELD};

/// Owns a link, its threads and a timestamp cache. A forked process replaces all of them on first use.
#[derive(Debug)]
pub(crate) struct SharedConnection {
    link: Arc<Link>,
    timestamps: TimestampCache,
    registrations: Mutex<Registrations>,
    /// A copy of [`Registrations::has_named_store`], so that a begin needs no lock. It is written under the lock of
    /// `registrations`. Relaxed: it guards no other memory.
    has_named_store: AtomicBool,
    unremoved: Mutex<Unremoved>,
    /// For each type of closure that a run has seen lose a conflict.
    hot_keys: Mutex<FxHashMap<&'static str, HotKey>>,
    /// Async callers use the link. Relaxed: read only by a process that was forked later.
    serves_tasks: AtomicBool,
    worker_stop: WorkerStop,
    /// In a forked process: the connection that replaces this one.
    replacement: OnceBox<Arc<SharedConnection>>,
}

impl SharedConnection {
    pub fn connect(
        addresses: Addresses,
        kind: ServerKind,
        options: ClientOptions,
        patience: Patience<'_>,
    ) -> Result<Arc<Self>, Error> {
        let (connection, started) =
            Self::start(Link::connect(addresses, kind, options.with_finite_times(), patience)?, false);
        started.map_err(|error| Error::Connect { addresses: connection.link.addresses(), cause: error.into() })?;
        Ok(connection)
    }

    /// Returns the connection, and whether its threads have started.
    fn start(link: Link, serves_tasks: bool) -> (Arc<Self>, io::Result<()>) {
        let (link, timestamps) = (Arc::new(link), TimestampCache::default());
        let this = Arc::new(Self {
            link,
            timestamps,
            registrations: Mutex::default(),
            has_named_store: false.into(),
            unremoved: Mutex::default(),
            hot_keys: Mutex::default(),
            serves_tasks: serves_tasks.into(),
            worker_stop: WorkerStop::default(),
            replacement: OnceBox::new(),
        });
        let started = this.link.start_keeper().and_then(|()| this.link.background().start(Arc::downgrade(&this)));
        let started = started.and_then(|()| if serves_tasks { this.link.start_io_threads() } else { Ok(()) });
        (this, started)
    }

    /// The connection that belongs to this process.
    #[inline]
    fn local(&self) -> &Self {
        let mut connection = self;
        while connection.link.is_inherited() {
            connection = connection.replacement();
        }
        connection
    }

    #[cold]
    fn replacement(&self) -> &Self {
        // Without threads, its calls fail at their deadlines.
        let start = || {
            let child = Self::start(self.link.for_forked_process(), self.serves_tasks.load(Ordering::Relaxed)).0;
            // A thread of the parent may have held the lock at the fork.
            if let Ok(inherited) = self.registrations.try_lock() {
                child.change_registrations(|own| own.clone_from(&inherited));
            }
            child
        };
        self.replacement.get_or_init(|| Box::new(start()))
    }

    /// For a closed connection: a new one with the same settings, which connects on first use as that of a forked process does.
    pub fn reopened(&self) -> Arc<Self> {
        // Without threads, its calls fail at their deadlines.
        Self::start(self.link().for_forked_process(), false).0
    }

    pub fn worker_stop(&self) -> &WorkerStop {
        &self.local().worker_stop
    }

    pub fn link(&self) -> &Link {
        self.shared_link()
    }

    /// The link, for a holder that must not keep the connection open.
    pub fn shared_link(&self) -> &Arc<Link> {
        &self.local().link
    }

    /// Starts the I/O threads, here and in processes that are forked later.
    #[cfg(feature = "tokio")]
    pub fn serve_tasks(&self) -> io::Result<()> {
        self.local().serves_tasks.store(true, Ordering::Relaxed);
        self.local().link.start_io_threads()
    }

    /// The blocking form of [`call_retry::ask`].
    pub fn ask_until(&self, call: Call<'_>, deadline: Deadline) -> Result<Done, Error> {
        poll_once(call_retry::ask(self.link(), call, deadline, None))
    }

    /// Takes a cached timestamp, and starts a prefetch if the cache runs low.
    pub fn cached_timestamp(&self) -> Option<WritePointer> {
        let taken = self.timestamp_cache().take(Instant::now())?;
        if taken.renew {
            self.link().background().prefetch_timestamps();
        }
        Some(taken.number)
    }

    /// Fetches a block into the cache.
    pub fn fetch_timestamps(&self, deadline: Deadline) -> Result<(), Error> {
        let count = self.timestamp_block_len();
        let block = self.ask_until(Call::Timestamps(count), deadline).and_then(|done| done.timestamps(count));
        self.timestamp_cache().put(block.as_ref().ok().copied(), Instant::now());
        block.map(drop)
    }

    pub fn timestamp_block_len(&self) -> u64 {
        u64::from(self.link().hello().limits.block.clamp(1, timestamp_cache::BLOCK))
    }

    /// See [`Registrations::missing`].
    pub fn missing_registrations(&self, store: Option<&StoreName>, now: Moment) -> Vec<StoreName> {
        lock(&self.local().registrations).missing(store, now)
    }

    pub fn change_registrations(&self, change: impl FnOnce(&mut Registrations)) {
        let local = self.local();
        let mut registrations = lock(&local.registrations);
        change(&mut registrations);
        local.has_named_store.store(registrations.has_named_store(), Ordering::Relaxed);
    }

    pub fn has_named_store(&self) -> bool {
        self.local().has_named_store.load(Ordering::Relaxed)
    }

    /// The request about a transaction that a program names by its ID, or by its withheld pointer. A program that has
    /// removed the writes under a withheld pointer has removed none, so its abort only settles.
    pub fn about(&self, op: Op, tx: WritePointer) -> (Op, [WritePointer; 1]) {
        let is_withheld = tx.0 & WITHHELD != 0 && self.link().recent_pointer().0 < WITHHELD;
        let settles = op == Op::Abort && (is_withheld || self.unremoved().contains(tx));
        (if settles { Op::Settle } else { op }, [if is_withheld { WritePointer(tx.0 & !WITHHELD) } else { tx }])
    }

    pub fn unremoved(&self) -> MutexGuard<'_, Unremoved> {
        lock(&self.local().unremoved)
    }

    pub fn hot_keys(&self) -> &Mutex<FxHashMap<&'static str, HotKey>> {
        &self.local().hot_keys
    }

    pub fn timestamp_cache(&self) -> &TimestampCache {
        &self.local().timestamps
    }
}

impl Owner for SharedConnection {
    fn send(&self, work: Work) {
        let link = self.link();
        if link.kind == ServerKind::Tables {
            return work.aborts.into_iter().for_each(|tx| table_calls::abort(link, tx));
        }
        let ends = [(Op::Abort, Ending::Abort, work.aborts), (Op::Invalidate, Ending::Invalidate, work.invalidates)];
        for (op, ending, transactions) in ends.into_iter().filter(|(.., transactions)| !transactions.is_empty()) {
            if !call_retry::may_succeed_later(&self.ask_until(Call::Name(op, &transactions), link.deadline())) {
                link.background().taken(&transactions, ending);
                let mut state = link.lock();
                transactions.iter().for_each(|tx| state.waiters.open.remove(*tx));
            }
        }
        if work.prefetch_timestamps {
            // A caller that finds the cache empty fetches again, and gets the error.
            let _ = self.fetch_timestamps(self.link().deadline());
        }
    }
}

impl Drop for SharedConnection {
    fn drop(&mut self) {
        if !self.link.is_inherited() {
            self.link.close();
        }
    }
}
