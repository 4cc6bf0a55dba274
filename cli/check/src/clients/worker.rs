//! The main loop of a client process in a check. It runs transactions and reports them until it quits or is killed.

use std::io::{self, BufRead, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use seriatim_client::ClientOptions;
use seriatim_core::{BeginOptions, ChangeSet, CleanBound, CommitNumber, Snapshot, Status, StoreName, WritePointer};
use seriatim_history::Row;
use seriatim_kv::testing::{Intercepted, Interceptor, StoreCall};
use seriatim_kv::{
    BeginFailure, Begun, CommitFailure, Coordinator, Db, Error, RetryPolicy, RunOptions, StoreError, StoreFailure,
    TransportError,
};

use super::history_recorder::HistoryRecorder;
use super::messages::{Message, Order};
use super::record;
use crate::error::CheckError;
use crate::harness::server::connect;
use crate::harness::store_host::HostedStore;
use seriatim_console::output::chain;

/// Arguments of every client process.
#[derive(Clone, Debug, clap::Args)]
pub struct ClientArgs {
    /// Address of the server.
    #[arg(long)]
    pub server: String,
    /// Socket of the store host.
    #[arg(long)]
    pub store: PathBuf,
    /// Client number, unique within the run.
    #[arg(long)]
    pub number: u32,
    /// Seed for choosing transactions.
    #[arg(long)]
    pub seed: u64,
    /// Report the reads and writes of each transaction.
    #[arg(long)]
    pub record: bool,
}

/// The maximum number of attempts for one transaction. A client must survive a server outage of several seconds.
const ATTEMPTS_MAX: u32 = 10_000;
/// Longest pause between attempts.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// The state of a client process.
pub struct Worker {
    pub db: Db,
    /// Options for its transactions.
    pub options: RunOptions,
    recorder: Option<Arc<HistoryRecorder>>,
    orders: Arc<Orders>,
}

impl Worker {
    /// Connects to the server and the store.
    ///
    /// # Errors
    /// If the server is unreachable.
    pub fn new(args: &ClientArgs, label: &str) -> Result<Worker, CheckError> {
        // Odd clients leave lost connections to `Db`, even clients to the connection's retries. So both ways of
        // resolving an in-doubt commit are tested.
        let attempts_max = if args.number.is_multiple_of(2) { ClientOptions::default().attempts_max } else { 1 };
        let label = format!("{label}-{}", args.number);
        let coordinator = connect(&args.server, ClientOptions { attempts_max, label, ..ClientOptions::default() })?;
        let orders = Arc::new(Orders::default());
        let halting = Halting { orders: orders.clone(), last: AtomicU64::new(0) };
        let store = Intercepted::<_, Halting>::new(HostedStore::new(&args.store), halting);
        let recorder = args.record.then(|| Arc::new(HistoryRecorder::new(args.number)));
        let db = Db::new(store, Reporting { coordinator, recorder: recorder.clone() });
        let retry = RetryPolicy { attempts_max: ATTEMPTS_MAX, pause_max: PAUSE_MAX, ..RetryPolicy::default() };
        Ok(Worker { db, options: RunOptions { retry, ..RunOptions::default() }, recorder, orders })
    }

    /// Calls `work` repeatedly until the order to quit. `work` gets a sequence number, and whether to make two writes
    /// so that the process can halt between them.
    ///
    /// # Errors
    /// If the store or the sequencer failed in a way that no restart of the server explains.
    pub fn run(self, mut work: impl FnMut(&Worker, u64, bool) -> Result<(), Error>) -> Result<(), Error> {
        let listener = self.orders.clone();
        // Not joined: it sits in a read, and ends with the process.
        thread::spawn(move || listener.listen(io::stdin().lock()));
        for sequence in 0.. {
            let order = self.orders.now();
            if order == Some(Order::Quit) {
                break;
            }
            if order == Some(Order::Halt) {
                self.orders.halt_in_next_transaction();
            }
            if let Err(error) = work(&self, sequence, order == Some(Order::Halt)) {
                self.say(&Message::Failed(chain(&error)));
                return Err(error);
            }
        }
        Ok(())
    }

    /// Sends a message to the parent process.
    pub fn say(&self, message: &Message) {
        say(message);
    }

    /// Reports the current transaction's reads and intended writes for the history, if one is recorded.
    pub fn moves(&self, row: impl FnOnce() -> Row) {
        say_all(self.recorder.as_ref().and_then(|recorder| recorder.moves(row())));
    }
}

fn say_all(message: Option<Message>) {
    message.iter().for_each(say);
}

/// Writes one whole line. Exits if the parent process is gone.
fn say(message: &Message) {
    let line = format!("{message}\n");
    if io::stdout().lock().write_all(line.as_bytes()).is_err() {
        std::process::exit(1);
    }
}

/// The latest order from the parent process.
#[derive(Default)]
struct Orders {
    /// 0 before the first one.
    state: AtomicU8,
}

/// A halt was ordered, but the current transaction may have chosen its keys earlier.
const TO_HALT: u8 = 1;
/// The current transaction halts after its first write.
const HALTS_NOW: u8 = 2;
const TO_QUIT: u8 = 3;

impl Orders {
    fn listen(&self, input: impl BufRead) {
        for line in input.lines() {
            let state = match line.map(|line| line.parse()) {
                Ok(Ok(Order::Halt)) => TO_HALT,
                Ok(Ok(Order::Quit)) | Err(_) => TO_QUIT,
                Ok(Err(_)) => continue,
            };
            self.state.store(state, Ordering::SeqCst);
        }
        self.state.store(TO_QUIT, Ordering::SeqCst);
    }

    fn now(&self) -> Option<Order> {
        match self.state.load(Ordering::SeqCst) {
            TO_HALT => Some(Order::Halt),
            TO_QUIT => Some(Order::Quit),
            _ => None,
        }
    }

    fn halt_in_next_transaction(&self) {
        // Quit may have come in between, and wins.
        let _ = self.state.compare_exchange(TO_HALT, HALTS_NOW, Ordering::SeqCst, Ordering::SeqCst);
    }

    fn halts_now(&self) -> bool {
        self.state.load(Ordering::SeqCst) == HALTS_NOW
    }
}

/// After an order to halt, blocks for ever before a transaction's second write.
struct Halting {
    orders: Arc<Orders>,
    /// The version of the previous write.
    last: AtomicU64,
}

impl Interceptor for Halting {
    fn intercept<T>(&self, call: StoreCall, forward: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        if let StoreCall::Put(version) = call
            && self.last.swap(version.0, Ordering::Relaxed) == version.0
            && self.orders.halts_now()
        {
            say(&Message::Halted(version));
            loop {
                thread::park();
            }
        }
        forward()
    }
}

/// Wraps the sequencer to report each begin and each settled commit, and to record the history.
struct Reporting<C> {
    coordinator: C,
    recorder: Option<Arc<HistoryRecorder>>,
}

impl<C: Coordinator> Coordinator for Reporting<C> {
    fn begin(&self, options: BeginOptions) -> Result<Begun, BeginFailure> {
        let sent = record::now();
        let begun = self.coordinator.begin(options)?;
        if let Some(recorder) = &self.recorder {
            recorder.began(sent, &begun);
        }
        say(&Message::Began(begun.tx));
        Ok(begun)
    }

    fn commit(&self, tx: WritePointer, changes: ChangeSet) -> Result<CommitNumber, CommitFailure> {
        let sent = record::now();
        let answer = self.coordinator.commit(tx, changes);
        say_all(self.recorder.as_ref().and_then(|recorder| recorder.committed(sent, &answer)));
        answer
    }

    fn abort(&self, tx: WritePointer) -> Result<Status, TransportError> {
        self.coordinator.abort(tx)
    }

    fn invalidate(&self, tx: WritePointer) -> Result<bool, TransportError> {
        self.coordinator.invalidate(tx)
    }

    fn settle(&self, tx: WritePointer) -> Result<Status, TransportError> {
        let sent = record::now();
        let status = self.coordinator.settle(tx)?;
        say(&Message::Settled);
        say_all(self.recorder.as_ref().and_then(|recorder| recorder.settled(sent, status)));
        Ok(status)
    }

    fn registry_access(&self) -> Option<seriatim_kv::Registry<'_>> {
        self.coordinator.registry_access()
    }

    fn snapshot(&self) -> Result<Arc<Snapshot>, TransportError> {
        self.coordinator.snapshot()
    }

    fn snapshot_age_max(&self) -> Duration {
        self.coordinator.snapshot_age_max()
    }

    fn register_store(&self, name: &StoreName) -> Result<bool, StoreFailure> {
        self.coordinator.register_store(name)
    }

    fn clean_bound(&self) -> Result<CleanBound, TransportError> {
        self.coordinator.clean_bound()
    }

    fn store_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), StoreFailure> {
        self.coordinator.store_cleaned(name, bound)
    }
}
