//! The line protocol between a check and its client processes. Each line fits in one atomic pipe write.
//!
//! A line therefore arrives whole or not at all, even if its writer is killed.

use std::fmt;
use std::str::FromStr;

use seriatim_core::{CommitNumber, WritePointer};

/// From a client, on its standard output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// The client received this write pointer.
    Began(WritePointer),
    /// A transfer was acknowledged as committed.
    Acknowledged { sequence: u64, tx: WritePointer, csn: CommitNumber },
    /// An in-doubt commit was settled.
    Settled,
    /// The outcome of a transfer is unknown.
    Unknown { sequence: u64 },
    /// The client has halted between the two writes of a transfer, as ordered.
    Halted(WritePointer),
    /// A history row with the reads and intended writes of a transaction, and no outcome yet.
    Opened(String),
    /// The final history row of the current transaction.
    Closed(String),
    /// A fatal error.
    Failed(String),
}

/// To a client, on its standard input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Halt between the two writes of the next transfer.
    Halt,
    /// Exit after the current transfer.
    Quit,
}

/// Maximum length of an error text: pipe writes are atomic up to 4096 bytes, and a character has at most four.
const WHY_CHARS_MAX: usize = 1000;

/// A line that cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid message: {0:?}")]
pub struct InvalidMessage(pub String);

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Message::Began(tx) => write!(f, "began {tx}"),
            Message::Acknowledged { sequence, tx, csn } => write!(f, "acknowledged {sequence} {tx} {csn}"),
            Message::Settled => f.write_str("settled"),
            Message::Unknown { sequence } => write!(f, "unknown {sequence}"),
            Message::Halted(tx) => write!(f, "halted {tx}"),
            Message::Opened(row) => write!(f, "opened {row}"),
            Message::Closed(row) => write!(f, "closed {row}"),
            Message::Failed(why) => {
                let why: String = why.replace(['\n', '\r'], " ").chars().take(WHY_CHARS_MAX).collect();
                write!(f, "failed {why}")
            }
        }
    }
}

impl FromStr for Message {
    type Err = InvalidMessage;

    fn from_str(line: &str) -> Result<Message, InvalidMessage> {
        let invalid = || InvalidMessage(line.to_string());
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        let numbers: Option<Vec<u64>> = rest.split_terminator(' ').map(|number| number.parse().ok()).collect();
        match (word, numbers.as_deref()) {
            ("began", Some([tx])) => Ok(Message::Began(WritePointer(*tx))),
            ("acknowledged", Some([sequence, tx, csn])) => {
                Ok(Message::Acknowledged { sequence: *sequence, tx: WritePointer(*tx), csn: CommitNumber(*csn) })
            }
            ("settled", Some([])) => Ok(Message::Settled),
            ("unknown", Some([sequence])) => Ok(Message::Unknown { sequence: *sequence }),
            ("halted", Some([tx])) => Ok(Message::Halted(WritePointer(*tx))),
            ("opened", _) => Ok(Message::Opened(rest.to_string())),
            ("closed", _) => Ok(Message::Closed(rest.to_string())),
            ("failed", _) => Ok(Message::Failed(rest.to_string())),
            _ => Err(invalid()),
        }
    }
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Order::Halt => "halt",
            Order::Quit => "quit",
        })
    }
}

impl FromStr for Order {
    type Err = InvalidMessage;

    fn from_str(line: &str) -> Result<Order, InvalidMessage> {
        match line {
            "halt" => Ok(Order::Halt),
            "quit" => Ok(Order::Quit),
            _ => Err(InvalidMessage(line.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_and_orders_round_trip() {
        let tx = WritePointer(u64::MAX);
        let messages = [
            Message::Began(tx),
            Message::Acknowledged { sequence: 0, tx, csn: CommitNumber(3) },
            Message::Settled,
            Message::Unknown { sequence: 9 },
            Message::Halted(tx),
            Message::Opened("{\"tx\":1}".into()),
            Message::Closed("{\"tx\":1}".into()),
            Message::Failed("the disk is on fire".into()),
        ];
        for message in messages {
            let line = message.to_string();
            assert!(!line.contains('\n') && line.len() < 512, "{line}");
            assert_eq!(line.parse(), Ok(message));
        }
        for order in [Order::Halt, Order::Quit] {
            assert_eq!(order.to_string().parse(), Ok(order));
        }
        for line in ["", "began", "began x", "began 1 2", "acknowledged 1 2", "settled 1", "what 1"] {
            assert_eq!(line.parse::<Message>(), Err(InvalidMessage(line.into())));
        }
    }
}
