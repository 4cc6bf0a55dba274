//! The parameters of a load, and their validation.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use seriatim_core::CHANGE_IDS_MAX;
use seriatim_core::feed::PIECE_BYTES_MAX;

/// A server's default connection limit.
const CONNECTIONS_MAX: u64 = 10_000;
/// A server's default limit of open transactions.
const DEPTH_MAX: u64 = 1 << 20;
/// A server's default limit of timestamps per block.
const BLOCK_MAX: u64 = 1 << 20;
/// The longest run: a week.
const DURATION_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// The default maximum lifetime of a transaction.
const THINK_MAX: Duration = Duration::from_secs(24 * 3600);
/// Maximum arrivals per second: more than one thread can generate.
const RATE_MAX: f64 = 1e8;
/// A server's default limit of invalid transactions.
const INVALIDATED_MAX: u64 = 10_000_000;

/// A server's default size limit for an atomic batch.
const RECORDED_MAX: u64 = 1 << 20;

/// The operation that a load repeats.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Begin, then commit with some random change IDs.
    #[default]
    Tx,
    /// Begin only. The transactions are then aborted, without waiting for the replies.
    Begin,
    /// A block of timestamps.
    Tso,
}

/// The arrival process of an open loop.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Arrival {
    /// Equal intervals.
    #[default]
    Constant,
    /// Exponentially distributed intervals, as with many independent callers.
    Poisson,
}

/// The parameters of a run.
///
/// Without a rate the loop is closed: each transaction that ends starts another. With a rate it is open: transactions
/// are due at predetermined times, whatever the server does, and latency is measured from those times. This avoids
/// coordinated omission: a server pause counts for every transaction due during it, not only those in flight.
#[derive(Clone, PartialEq, Debug)]
pub struct Load {
    /// The operation to repeat.
    pub kind: Kind,
    /// Connections, 1 to 10 000.
    pub connections: u32,
    /// Transactions in flight per connection, 1 to 2^20. In an open loop this is a maximum.
    pub depth: u32,
    /// Transactions that are due in a second, all connections together; at most 10^8. `None`: a closed loop.
    pub rate: Option<f64>,
    /// The arrival process of an open loop.
    pub arrival: Arrival,
    /// Transactions that arrive together on one connection, 1 to 2^20. Each counts towards the rate.
    pub burst: u32,
    /// Keys written per transaction, 0 to 2^20. They are drawn independently, so a key can repeat.
    pub writes: u32,
    /// How many keys there are to draw from. At least 1.
    pub keys: u64,
    /// Exponent of a Zipf distribution of keys, above 0 and at most 10; higher is more skewed. `None`: uniform.
    pub zipf: Option<f64>,
    /// The share of transactions that write nothing, 0 to 1.
    pub read_only: f64,
    /// Payload bytes for committing each transaction as an atomic batch, at most 1 MiB; 0 for ordinary commits. Batches
    /// are marked applied at once, without a store.
    pub recorded: u32,
    /// Think time between the reply to a begin and the commit; at most 24 h.
    pub think: Duration,
    /// Timestamps of a block, 1 to 2^20. For [`Kind::Tso`].
    pub block: u32,
    /// Transactions that are begun beforehand and stay open for the whole run; at most 2^20.
    pub held: u32,
    /// Size of a pool of open transactions that end in random order, at most 2^20. Each new transaction replaces a
    /// random one in the pool, which commits instead.
    pub rolling: u32,
    /// Transactions invalidated beforehand, chosen at random from about twice as many. At most 10 million.
    pub invalidated: u32,
    /// Random seed. The same load and seed draw the same keys, connection by connection.
    pub seed: u64,
    /// Time before the measurement starts.
    pub warmup: Duration,
    /// Time that is measured; at most 7 days with the warm-up. A closed loop on a server adds up to 10 s if it needs them to
    /// complete one operation.
    pub measured: Duration,
    /// Ends the run after this many transactions in total, including the warm-up. The time limit still applies.
    pub count: Option<u64>,
}

impl Default for Load {
    /// A closed loop of 16 connections × 64 transactions of 4 keys out of 10 million, for ten seconds after one of warm-up.
    fn default() -> Load {
        Load {
            kind: Kind::Tx,
            connections: 16,
            depth: 64,
            rate: None,
            arrival: Arrival::Constant,
            burst: 1,
            writes: 4,
            keys: 10_000_000,
            zipf: None,
            read_only: 0.0,
            recorded: 0,
            think: Duration::ZERO,
            block: 1,
            held: 0,
            rolling: 0,
            invalidated: 0,
            seed: 0,
            warmup: Duration::from_secs(1),
            measured: Duration::from_secs(10),
            count: None,
        }
    }
}

/// How a load on a server sends its commits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Commits {
    /// A closed loop sends each together with a chained begin of the next transaction. That begin is answered with the commit,
    /// so its own latency counts as zero.
    pub chained: bool,
    /// The bytes of writes that each carries to a feed, at most 1 MiB; 0 for plain commits. The entries are released unread.
    pub feed_bytes: u32,
}

impl Commits {
    /// Commits that are chained or not, with this many bytes of writes.
    pub const fn new(chained: bool, feed_bytes: u32) -> Commits {
        Commits { chained, feed_bytes }
    }

    pub(crate) fn check(self, load: &Load) -> Result<(), LoadError> {
        let (name, value) = ("feed_bytes", u64::from(self.feed_bytes));
        // An atomic batch carries its writes already.
        let max = if load.recorded > 0 { 0 } else { PIECE_BYTES_MAX as u64 };
        if value > max {
            return Err(LoadError::OutOfRange { name, value, min: 0, max });
        }
        if value > 0 && load.kind != Kind::Tx { Err(LoadError::TxOnly { name, kind: load.kind }) } else { Ok(()) }
    }
}

/// The reason why a load is invalid.
#[derive(Clone, Copy, PartialEq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LoadError {
    /// A number outside its bounds.
    #[error("{name} = {value} is not between {min} and {max}")]
    OutOfRange {
        /// The field of [`Load`].
        name: &'static str,
        /// The given value.
        value: u64,
        /// The minimum.
        min: u64,
        /// The maximum.
        max: u64,
    },
    /// A floating-point number outside its bounds, or NaN.
    #[error("{name} = {value} is not between {min} and {max}")]
    FractionOutOfRange {
        /// The field of [`Load`].
        name: &'static str,
        /// The given value.
        value: f64,
        /// The minimum.
        min: f64,
        /// The maximum.
        max: f64,
    },
    /// The setting needs a server: the embedded driver only runs a closed loop of whole transactions.
    #[error("{name} requires a server; an embedded sequencer does not support it")]
    ServerOnly {
        /// The field of [`Load`].
        name: &'static str,
    },
    /// The setting needs [`Kind::Tx`].
    #[error("{name} requires a load of whole transactions, not {kind:?}")]
    TxOnly {
        /// The field of [`Load`].
        name: &'static str,
        /// The load's kind.
        kind: Kind,
    },
    /// The duration is too short or too long.
    #[error("a run of {asked:?} is not between 1 ms and 7 days")]
    Duration {
        /// Warm-up and measured time together, or the measured time alone if that is 0.
        asked: Duration,
    },
}

impl Load {
    /// Validates the load.
    ///
    /// # Errors
    /// If a number is out of its bounds.
    pub fn check(&self) -> Result<(), LoadError> {
        let within = [
            ("connections", u64::from(self.connections), 1, CONNECTIONS_MAX),
            ("depth", u64::from(self.depth), 1, DEPTH_MAX),
            ("writes", u64::from(self.writes), 0, CHANGE_IDS_MAX as u64),
            ("keys", self.keys, 1, u64::MAX),
            ("burst", u64::from(self.burst), 1, DEPTH_MAX),
            ("block", u64::from(self.block), 1, BLOCK_MAX),
            ("held", u64::from(self.held), 0, DEPTH_MAX),
            ("rolling", u64::from(self.rolling), 0, DEPTH_MAX),
            ("invalidated", u64::from(self.invalidated), 0, INVALIDATED_MAX),
            ("recorded", u64::from(self.recorded), 0, RECORDED_MAX),
            ("count", self.count.unwrap_or(1), 1, u64::MAX),
        ];
        for (name, value, min, max) in within {
            if !(min..=max).contains(&value) {
                return Err(LoadError::OutOfRange { name, value, min, max });
            }
        }
        let least = 0.001;
        let fractions = [
            ("rate", self.rate, least, RATE_MAX),
            ("zipf", self.zipf, least, 10.0),
            ("read_only", Some(self.read_only), 0.0, 1.0),
        ];
        for (name, value, min, max) in fractions {
            if let Some(value) = value.filter(|value| !(min..=max).contains(value)) {
                return Err(LoadError::FractionOutOfRange { name, value, min, max });
            }
        }
        if self.think > THINK_MAX {
            let [value, max] = [self.think, THINK_MAX].map(|time| time.as_secs_f64());
            return Err(LoadError::FractionOutOfRange { name: "think", value, min: 0.0, max });
        }
        let of_commits = [
            ("rolling", self.rolling > 0),
            ("think", !self.think.is_zero()),
            ("zipf", self.zipf.is_some()),
            ("read_only", self.read_only > 0.0),
            ("recorded", self.recorded > 0),
        ];
        if let Some((name, _)) = of_commits.into_iter().find(|(_, is_asked)| *is_asked && self.kind != Kind::Tx) {
            return Err(LoadError::TxOnly { name, kind: self.kind });
        }
        if self.measured < Duration::from_millis(1) {
            return Err(LoadError::Duration { asked: self.measured });
        }
        match self.warmup.checked_add(self.measured) {
            Some(whole) if whole <= DURATION_MAX => Ok(()),
            _ => Err(LoadError::Duration { asked: self.measured.max(self.warmup) }),
        }
    }

    /// Validates the load for an embedded sequencer.
    ///
    /// # Errors
    /// If the load is invalid or needs a server.
    pub fn check_embedded(&self) -> Result<(), LoadError> {
        self.check()?;
        let of_servers = [
            ("kind", self.kind != Kind::Tx),
            ("rate", self.rate.is_some()),
            ("rolling", self.rolling > 0),
            ("recorded", self.recorded > 0),
            ("think", !self.think.is_zero()),
        ];
        match of_servers.into_iter().find(|(_, is_asked)| *is_asked) {
            Some((name, _)) => Err(LoadError::ServerOnly { name }),
            None => Ok(()),
        }
    }

    /// Moves on to the next seed, so that a round does not repeat the keys of the one before.
    #[doc(hidden)]
    pub fn reseeded(&mut self) -> &Load {
        self.seed += 1;
        self
    }

    /// A generous bound on the run's duration, as the timeout of transactions that stay open throughout.
    #[doc(hidden)]
    pub fn at_most(&self) -> Duration {
        self.warmup + self.measured + self.think + Duration::from_secs(60)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_load_error_names_the_field() {
        assert_eq!(Load::default().check(), Ok(()));
        let wrong = Load { depth: 0, ..Load::default() };
        assert_eq!(wrong.check(), Err(LoadError::OutOfRange { name: "depth", value: 0, min: 1, max: DEPTH_MAX }));
        let wrong = Load { keys: 0, ..Load::default() };
        assert!(matches!(wrong.check(), Err(LoadError::OutOfRange { name: "keys", .. })));
        let wrong = [
            ("rate", Load { rate: Some(0.0), ..Load::default() }),
            ("rate", Load { rate: Some(f64::NAN), ..Load::default() }),
            ("zipf", Load { zipf: Some(-1.0), ..Load::default() }),
            ("read_only", Load { read_only: 1.5, ..Load::default() }),
            ("think", Load { think: Duration::MAX, ..Load::default() }),
        ];
        for (expected, load) in wrong {
            assert!(
                matches!(load.check(), Err(LoadError::FractionOutOfRange { name, .. }) if name == expected),
                "{load:?}"
            );
        }
        let wrong = Load { kind: Kind::Begin, rolling: 1, ..Load::default() };
        assert_eq!(wrong.check(), Err(LoadError::TxOnly { name: "rolling", kind: Kind::Begin }));
        let wrong = Load { rate: Some(1.0), ..Load::default() };
        assert_eq!((wrong.check(), wrong.check_embedded()), (Ok(()), Err(LoadError::ServerOnly { name: "rate" })));
        let wrong = Load { measured: Duration::ZERO, ..Load::default() };
        assert!(matches!(wrong.check(), Err(LoadError::Duration { .. })));
        let wrong = Load { warmup: Duration::MAX, ..Load::default() };
        assert!(matches!(wrong.check(), Err(LoadError::Duration { .. })));
    }
}
