//! A client of the bank: it moves money until it is told to quit, or killed.

use seriatim_console::output::Outcome;
use seriatim_history::{Isolation, Row};
use seriatim_kv::{Error, Tx};

use super::accounts::{ACCOUNTS_MIN, Bank, Transfer, TransferId};
use super::rows;
use crate::clients::{ClientArgs, Message, Worker};

/// Arguments of a client process, which the check starts itself.
#[derive(Clone, Debug, clap::Args)]
pub struct BankClientArgs {
    #[command(flatten)]
    pub client: ClientArgs,
    /// Accounts in the bank.
    #[arg(long, value_parser = clap::value_parser!(u32).range(i64::from(ACCOUNTS_MIN)..))]
    pub accounts: u32,
}

/// Moves money until told to quit.
pub fn run(args: &BankClientArgs) -> Outcome {
    let bank = Bank::new(args.accounts);
    let mut random = fastrand::Rng::with_seed(args.client.seed);
    Worker::new(&args.client, "bank")?.run(|worker, sequence, halts| {
        let plan = if halts { bank.quiet_plan(&mut random) } else { bank.plan(&mut random) };
        transfer(worker, &bank, TransferId { client: args.client.number, sequence }, plan, |_, _| Ok(()))
    })
}

/// Makes a transfer, with whatever `more` adds to its transaction, and reports it.
pub fn transfer(
    worker: &Worker,
    bank: &Bank,
    id: TransferId,
    plan: Transfer,
    mut more: impl FnMut(&mut Tx<'_>, Transfer) -> Result<(), Error>,
) -> Result<(), Error> {
    let done = worker.db.run_with(worker.options, |tx| {
        let moved = bank.transfer(tx, id, plan)?;
        more(tx, moved.transfer)?;
        worker.recorder.moves(tx.write_pointer(), || Row {
            isolation: Isolation::Serializable,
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
            let (sequence, csn) = (id.sequence, done.csn.expect("a transfer writes").0);
            Message::Acknowledged { sequence, tx: done.tx.0, csn }.send();
        }
        Err(Error::Unknown { .. }) => Message::Unknown.send(),
        Err(error) => return Err(error),
    }
    Ok(())
}
