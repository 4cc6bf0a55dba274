//! The main loop of a client process in a check. It runs transactions and reports them until it quits or is killed.

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, TryRecvError};
use std::thread;
use std::time::Duration;

use seriatim_client::ClientOptions;
use seriatim_core::{ChangeSet, CommitNumber, Status, WritePointer};
use seriatim_kv::testing::{CoordinatorInterceptor, InterceptedCoordinator};
use seriatim_kv::{
    BeginFailure, Begun, CommitFailure, Db, Error, Isolation, RetryPolicy, RunOptions, TransportError, WritesFailure,
};

use super::history_recorder::HistoryRecorder;
use super::messages::Message;
use super::record;
use crate::error::CheckError;
use crate::harness::args::InjectedBug;
use crate::harness::server::connect;
use crate::harness::store_host;
use crate::harness::stores::open_shards;
use seriatim_console::output::{Outcome, chain};

/// Arguments of every client process.
#[derive(Clone, Debug, clap::Args)]
pub struct ClientArgs {
    /// Address of the server.
    #[arg(long)]
    pub server: String,
    /// Socket of the store host.
    #[arg(long)]
    pub store: PathBuf,
    /// The stores, each as NAME=URL, in place of the store host.
    #[arg(long)]
    pub shard: Vec<String>,
    /// The check's injected bug. The client ignores the bugs of servers.
    #[arg(long, value_enum)]
    inject_bug: Option<InjectedBug>,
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

/// Maximum length of an error text: pipe writes are atomic up to 4096 bytes, and JSON takes at most six for a
/// character.
const WHY_CHARS_MAX: usize = 650;

/// The state of a client process.
pub struct Worker {
    pub db: Db,
    /// Options for its transactions.
    pub options: RunOptions,
    pub recorder: Arc<HistoryRecorder>,
    halts: Arc<AtomicBool>,
}

impl Worker {
    /// The options of a transaction that the history records with this isolation level. A serializable transaction asks
    /// for nothing, so that the check holds the library's default to that level.
    pub fn options_for(&self, isolation: Isolation) -> RunOptions {
        match isolation {
            Isolation::Serializable => self.options,
            Isolation::Snapshot => RunOptions { isolation, ..self.options },
        }
    }

    /// Connects to the server and the store.
    ///
    /// # Errors
    /// If the server is unreachable.
    pub fn new(args: &ClientArgs, label: &str) -> Result<Worker, CheckError> {
        if let Some(bug) = args.inject_bug {
            bug.inject_into_databases();
        }
        // Odd clients leave lost connections to `Db`, even clients to the connection's retries. So both ways of
        // resolving an in-doubt commit are tested.
        let attempts_max = if args.number.is_multiple_of(2) { ClientOptions::default().attempts_max } else { 1 };
        let label = format!("{label}-{}", args.number);
        let coordinator = connect(&args.server, ClientOptions { attempts_max, label, ..ClientOptions::default() })?;
        let halts = Arc::new(AtomicBool::new(false));
        let recorder = Arc::new(HistoryRecorder::new(args.record.then_some(args.number.into())));
        let reporting = Reporting { recorder: recorder.clone(), halts: halts.clone() };
        let coordinator = InterceptedCoordinator::new(coordinator, reporting);
        let db = if !args.shard.is_empty() {
            open_shards(&args.shard, coordinator)?
        } else {
            let db = store_host::open(&args.store, coordinator)?;
            if args.number.is_multiple_of(3) {
                // The tables are small, so a client with a cache soon stops reading the store.
                db.set_cache_bytes(0);
            }
            db
        };
        let retry = RetryPolicy { attempts_max: ATTEMPTS_MAX, pause_max: PAUSE_MAX, ..RetryPolicy::default() };
        Ok(Worker { db, options: RunOptions { retry, ..RunOptions::default() }, recorder, halts })
    }

    /// Calls `work` repeatedly until standard input ends. A line there is the order to halt. `work` gets a sequence
    /// number, and whether the process will halt after the commit.
    ///
    /// # Errors
    /// If the store or the sequencer failed in a way that no restart of the server explains.
    pub fn run(self, mut work: impl FnMut(&Worker, u64, bool) -> Result<(), Error>) -> Outcome {
        let (sender, orders) = mpsc::channel();
        // Not joined: it sits in a read, and ends with the process.
        thread::spawn(move || io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        for sequence in 0.. {
            let order = orders.try_recv();
            if order == Err(TryRecvError::Disconnected) {
                break;
            }
            self.halts.fetch_or(order.is_ok(), Ordering::Relaxed);
            if let Err(error) = work(&self, sequence, order.is_ok()) {
                Message::Failed(chain(&error).chars().take(WHY_CHARS_MAX).collect()).send();
                return Err(error.into());
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn halt() -> ! {
    Message::Halted.send();
    loop {
        thread::park();
    }
}

/// Intercepts the calls to the sequencer, to report each begin and each settled commit, and to record the history.
struct Reporting {
    recorder: Arc<HistoryRecorder>,
    /// A client halts between a commit and its return. The stores then have none of the writes, and the history lacks the
    /// outcome.
    halts: Arc<AtomicBool>,
}

impl Reporting {
    fn committed(&self, tx: WritePointer, sent: u64, answer: Result<&CommitNumber, &CommitFailure>) {
        if answer.is_ok() && self.halts.load(Ordering::Relaxed) {
            halt();
        }
        self.recorder.committed(tx, sent, answer);
    }
}

impl CoordinatorInterceptor for Reporting {
    /// A begin that waits in a queue would not be recorded.
    fn allows_queues(&self) -> bool {
        false
    }

    fn begin(&self, forward: impl FnOnce() -> Result<Begun, BeginFailure>) -> Result<Begun, BeginFailure> {
        let sent = record::now();
        let begun = forward()?;
        self.recorder.began(sent, &begun);
        Message::Began(begun.tx.0).send();
        Ok(begun)
    }

    fn commit(
        &self,
        tx: WritePointer,
        changes: ChangeSet,
        forward: impl FnOnce(ChangeSet) -> Result<CommitNumber, WritesFailure>,
    ) -> Result<CommitNumber, WritesFailure> {
        // A fold declares no writes.
        if !changes.writes.is_empty() {
            self.recorder.commits(tx);
        }
        let sent = record::now();
        let answer = forward(changes);
        match &answer {
            Ok(csn) => self.committed(tx, sent, Ok(csn)),
            Err(WritesFailure::Commit(failure)) => self.committed(tx, sent, Err(failure)),
            // Nothing was decided, and the commit may be sent again.
            Err(_) => {}
        }
        answer
    }

    fn settle(
        &self,
        tx: WritePointer,
        forward: impl FnOnce() -> Result<Status, TransportError>,
    ) -> Result<Status, TransportError> {
        let sent = record::now();
        let status = forward()?;
        Message::Settled.send();
        self.recorder.settled(tx, sent, status);
        Ok(status)
    }
}
