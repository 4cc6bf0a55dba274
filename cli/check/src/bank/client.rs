//! A client of the bank: it moves money until it is told to quit, or killed.

use seriatim_console::output::Outcome;
use seriatim_history::Row;
use seriatim_kv::Error;

use super::accounts::{ACCOUNTS_MIN, Bank, TransferId};
use super::rows;
use crate::clients::{ClientArgs, Message, Worker};

/// Arguments of a client process, which the check starts itself.
#[derive(Clone, Debug, clap::Args)]
pub struct BankClientArgs {
    #[command(flatten)]
    client: ClientArgs,
    /// Accounts in the bank.
    #[arg(long, value_parser = clap::value_parser!(u32).range(i64::from(ACCOUNTS_MIN)..))]
    accounts: u32,
}

/// Moves money until told to quit.
pub fn run(args: &BankClientArgs) -> Outcome {
    let bank = Bank::new(args.accounts);
    let mut random = fastrand::Rng::with_seed(args.client.seed);
    let transfer = |worker: &Worker, sequence, halts| {
        let plan = if halts { bank.quiet_plan(&mut random) } else { bank.plan(&mut random) };
        let id = TransferId { client: args.client.number, sequence };
        let done = worker.db.run_with(worker.options, |tx| {
            let moved = bank.transfer(tx, id, plan)?;
            worker.recorder.moves(|| Row {
                reads: moved.read.iter().map(|(account, version)| rows::read(*account, *version)).collect(),
                writes: vec![
                    rows::account_key(moved.transfer.from),
                    rows::account_key(moved.transfer.to),
                    rows::ledger_key(id),
                ],
                ..Row::default()
            });
            Ok(())
        });
        match done {
            Ok(done) => {
                Message::Acknowledged { sequence, tx: done.tx.0, csn: done.csn.expect("a transfer writes").0 }.send()
            }
            Err(Error::Unknown { .. }) => Message::Unknown.send(),
            Err(error) => return Err(error),
        }
        Ok(())
    };
    Worker::new(&args.client, "bank")?.run(transfer)
}
