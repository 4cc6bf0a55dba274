//! The transaction that keeps a snapshot readable during an export.
//!
//! While it is open, no cleaner removes a version that its snapshot or a later one reads. So a copy is right if this transaction
//! began before the copy's snapshot, and is still open at the end, however long that took.

use std::error::Error;

use clap::Args;
use seriatim_client::{Client, Tx};
use seriatim_core::{BeginOptions, Status, WritePointer};

#[derive(Args, Clone, Copy)]
pub struct DeadlineArgs {
    /// Seconds after which the command fails. No cleaning advances during an export
    #[arg(long, value_name = "S", default_value_t = 86_400, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    deadline_secs: u64,
}

impl DeadlineArgs {
    pub fn timeout_ms(self) -> u64 {
        self.deadline_secs * 1000
    }
}

pub struct Holder {
    client: Client,
    tx: Tx,
    command: &'static str,
}

impl Holder {
    pub fn begin(client: &Client, deadline: DeadlineArgs, command: &'static str) -> Result<Holder, Box<dyn Error>> {
        let timeout_ms = Some(deadline.timeout_ms());
        let options = BeginOptions { timeout_ms, deferred: true, ..Default::default() };
        let tx = client.begin_as(options, &format!("seriatim tables {command}"))?;
        Ok(Holder { client: client.clone(), tx, command })
    }

    pub fn id(&self) -> WritePointer {
        self.tx.id()
    }

    pub fn is_open(&self) -> Result<bool, seriatim_client::Error> {
        Ok(self.client.status(self.id())? == Status::Open)
    }

    /// Succeeds if all reads so far were right.
    pub fn check(&self) -> Result<(), Box<dyn Error>> {
        if self.is_open()? { Ok(()) } else { Err(self.ended()) }
    }

    /// Fails if it is known to have ended. Without an answer, the check at the end decides.
    pub fn check_early(&self) -> Result<(), Box<dyn Error>> {
        if self.is_open().unwrap_or(true) { Ok(()) } else { Err(self.ended()) }
    }

    pub fn ended(&self) -> Box<dyn Error> {
        let (tx, command) = (self.id(), self.command);
        format!(
            "transaction {tx}, which holds back cleaning, has ended before the {command}: it passed --deadline-secs, lost its \
             connection, or was ended by an operator. Run the {command} again"
        )
        .into()
    }

    /// Otherwise the server ends it, some seconds after this process.
    pub fn end(self) {
        let _ = self.tx.abort();
    }
}
