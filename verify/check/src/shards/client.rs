//! The child processes of `check shards`. Each repeats its work until it is killed, and ignores the errors that the kills cause.
//!
//! A client prints `SEQUENCE TRANSACTION.` for each acknowledged transfer. The full stop shows that no kill has cut the line.

use std::borrow::Cow;
use std::io::Write;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use seriatim_client::{
    BeginOptions, BoxError, Client, ClientOptions, CommitForm, KeyedChanges, Participant, Rollback, StartOptions,
    TransactionContext, TransactionView, WritePointer,
};
use seriatim_console::output::Outcome;
use seriatim_redis_store::{Store, Transaction};

use super::PAUSE;
use super::bank::{ShardedBank, UNCOMMITTED};
use crate::bank::accounts::TransferId;
use crate::harness::server::connect;

/// Transaction timeout. It is short because the transaction of a killed client blocks garbage collection.
const TIMEOUT_MS: Option<u64> = Some(5_000);
/// Long enough for the applier to take over the batch (after 4 s), and for its versions to be overwritten and cleaned if the
/// server allows that.
const DELAY: Duration = Duration::from_secs(12);
const DELAY_ONE_IN: u32 = 4;

/// What a process does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Role {
    /// Commits ordinary transactions.
    Ordinary,
    /// Commits ordinary transactions and atomic batches.
    Mixed,
    /// Commits atomic batches, and writes some of them late, like a paused client or a slow network.
    Late,
    /// Stores the writes of one transaction, and exits before its commit.
    Dying,
    /// Finishes abandoned batches.
    Applier,
}

/// Arguments of a child process, which the check starts itself.
#[derive(Clone, Debug, clap::Args)]
pub struct ShardsClientArgs {
    /// The sequencer.
    #[arg(long)]
    addr: String,
    /// The shards, each as NAME=URL.
    #[arg(long)]
    shard: Vec<String>,
    /// Process number, unique within a run.
    #[arg(long)]
    number: u32,
    /// Accounts in the bank.
    #[arg(long)]
    accounts: u32,
    /// Random seed.
    #[arg(long)]
    seed: u64,
    /// What the process does.
    #[arg(long, value_enum)]
    role: Role,
}

/// Opens the store on shards that are given as `NAME=URL`.
pub fn open(client: Client, shards: &[String]) -> Result<Store, BoxError> {
    Store::open(client, shards.iter().map(|shard| shard.split_once('=').expect("the check passes NAME=URL")))
}

/// Works until it is killed.
pub fn run(args: &ShardsClientArgs) -> Outcome {
    let mut process = loop {
        match Process::connect(args) {
            Ok(process) => break process,
            Err(_) => thread::sleep(PAUSE),
        }
    };
    let mut id = TransferId { client: args.number, sequence: 0 };
    loop {
        let committed = match args.role {
            Role::Applier => process.store.apply_abandoned_batches().map(|_| None),
            Role::Late => process.commit_batch(id).map(Some),
            Role::Mixed if process.random.bool() => process.commit_batch(id).map(Some),
            Role::Ordinary | Role::Mixed | Role::Dying => process.commit_ordinarily(id).map(Some),
        };
        match committed {
            Ok(Some(tx)) => writeln!(std::io::stdout(), "{} {}.", id.sequence, tx.0)?,
            Ok(None) | Err(_) => thread::sleep(PAUSE),
        }
        id.sequence += 1;
    }
}

struct Process {
    role: Role,
    client: Client,
    store: Store,
    bank: ShardedBank,
    random: fastrand::Rng,
}

impl Process {
    fn connect(args: &ShardsClientArgs) -> Result<Process, BoxError> {
        let client = connect(&args.addr, ClientOptions::default())?;
        let (store, random) = (open(client.clone(), &args.shard)?, fastrand::Rng::with_seed(args.seed));
        Ok(Process { role: args.role, client, store, bank: ShardedBank::new(args.accounts), random })
    }

    fn commit_batch(&mut self, id: TransferId) -> Result<WritePointer, BoxError> {
        let batch = self.store.batch(BeginOptions { timeout_ms: TIMEOUT_MS, ..BeginOptions::default() })?;
        self.bank.transfer(&batch, id, &mut self.random)?;
        let pending = batch.record()?;
        if self.role == Role::Late && self.random.u32(..DELAY_ONE_IN) == 0 {
            thread::sleep(DELAY);
        }
        let tx = pending.tx;
        // The batch is committed even if this fails.
        let _ = pending.apply();
        Ok(tx)
    }

    fn commit_ordinarily(&mut self, id: TransferId) -> Result<WritePointer, BoxError> {
        let tx = self.store.transaction();
        let mut context = TransactionContext::new(Arc::new(self.client.clone()), tx.participants());
        // In one step, a transaction that loses a conflict has writes to roll back.
        context.start(StartOptions { timeout_ms: TIMEOUT_MS, form: CommitForm::OneStep, ..StartOptions::default() })?;
        if self.role == Role::Dying {
            tx.set(&format!("{UNCOMMITTED}{}", id.client), Some(String::new()));
            context.add(Arc::new(ExitsAtFlush))?;
        }
        self.bank.transfer(&tx, id, &mut self.random).map_err(|error| context.abort_because(error))?;
        Ok(context.finish()?.tx)
    }
}

/// As the last participant, it ends the process once all shards have the writes.
struct ExitsAtFlush;

impl Participant for ExitsAtFlush {
    fn name(&self) -> Cow<'_, str> {
        "exit".into()
    }

    fn start(&self, _: &TransactionView) -> Result<(), BoxError> {
        Ok(())
    }

    fn update(&self, _: &TransactionView) -> Result<(), BoxError> {
        Ok(())
    }

    fn changes(&self, _: &mut KeyedChanges) -> Result<(), BoxError> {
        Ok(())
    }

    fn flush(&self) -> Result<(), BoxError> {
        std::process::exit(0)
    }

    fn rollback(&self) -> Result<Rollback, BoxError> {
        Ok(Rollback::Clean)
    }
}
