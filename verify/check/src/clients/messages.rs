//! What a client process tells its check: a line of JSON for each message, on standard output.
//!
//! A row with long scans does not fit in one atomic pipe write. So the last line of a killed client may be cut off, and the
//! check takes such a line for one that was never sent.

use std::io::{self, Write};

use serde::{Deserialize, Serialize};
use seriatim_history::Row;

/// Write pointers and commit numbers travel as plain numbers.
#[derive(Debug, Serialize, Deserialize)]
pub enum Message {
    /// The client received this write pointer.
    Began(u64),
    /// A transfer was acknowledged as committed.
    Acknowledged { sequence: u64, tx: u64, csn: u64 },
    /// An in-doubt commit was settled.
    Settled,
    /// A store has taken this many balances as overwrites, and this many as versions.
    Applied { overwrites: u64, versions: u64 },
    /// The outcome of a transfer is unknown.
    Unknown,
    /// The client has halted between a commit and the writes to the stores, as ordered.
    Halted,
    /// A history row with the reads and intended writes of a transaction, and no outcome yet.
    Opened(Box<Row>),
    /// The final history row of the current transaction.
    Closed(Box<Row>),
    /// A fatal error.
    Failed(String),
}

impl Message {
    /// Writes one whole line. Exits if the parent process is gone.
    pub fn send(&self) {
        let line = serde_json::to_string(self).expect("a message is numbers and text") + "\n";
        if io::stdout().write_all(line.as_bytes()).is_err() {
            std::process::exit(1);
        }
    }
}
