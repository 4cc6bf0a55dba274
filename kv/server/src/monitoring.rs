//! What an operator learns of a table server beyond its counters: its transactions, contended keys, tables, stores,
//! consumers and backups. The live page and `seriatim top` show it.
//!
//! None of it is collected on the path of a request that succeeds. The server's periodic threads and the path of a
//! conflict each publish their part here, and the admin port only reads the parts. Each part has a mutex of its own,
//! under which nothing waits and no other lock is taken.
//!
//! | file | job |
//! |---|---|
//! | `transactions.rs` | the oldest open transactions, and the log's line for a slow one |
//! | `conflicts.rs` | the keys with the most conflicts |
//! | `database.rs` | the positions of stores and consumers, the last backup, and the alarms about them |
//! | `sizes.rs` | the thread that measures the tables while somebody looks |
//! | `queues.rs` | the length, age and failures of each job queue |

pub(crate) mod conflicts;
pub(crate) mod database;
pub(crate) mod queues;
pub(crate) mod sizes;
pub(crate) mod transactions;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use seriatim_core::WritePointer;
use seriatim_kv::backup::BackupState;
use seriatim_net::{Count, Counts, ProcessAlarms};

use self::conflicts::ContendedKeys;
use self::database::DatabaseState;
use self::sizes::Sizes;
use self::transactions::TransactionList;

/// The thresholds of a table server's warnings.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Thresholds {
    /// The age at which an open transaction gets a line in the log. Default 5 s. `None` turns the line off.
    pub slow_transaction: Option<Duration>,
    /// The age of the last backup at which an alarm is raised. Default 26 h, which suits a daily backup. `None` turns
    /// the alarm off.
    pub backup_age: Option<Duration>,
    /// Whether a database that has never had a backup raises that alarm too, once the server has run for `backup_age`.
    /// Default false, which suits development.
    pub expects_backup: bool,
}

impl Default for Thresholds {
    fn default() -> Thresholds {
        Thresholds {
            slow_transaction: Some(Duration::from_secs(5)),
            backup_age: Some(Duration::from_secs(26 * 3600)),
            expects_backup: false,
        }
    }
}

/// The findings of monitoring, for any thread.
#[derive(Default)]
pub(crate) struct Monitoring {
    /// Set before the server runs, if it is observed at all.
    pub setup: OnceLock<Setup>,
    pub transactions: Mutex<TransactionList>,
    /// Listed transactions that the sequencer has ended, until the dispatcher's next look takes them.
    pub ended_transactions: Mutex<Vec<WritePointer>>,
    /// The transactions that have been found slow since the start.
    pub slow_transactions: Count,
    pub contended_keys: Mutex<ContendedKeys>,
    pub database: Mutex<DatabaseState>,
    pub sizes: Sizes,
    /// Whether the metrics name the job queues to everybody. Set before the admin port is served.
    pub has_public_queue_names: AtomicBool,
    /// Set before the server runs, if its process keeps a backup.
    pub backup: OnceLock<Box<dyn Fn() -> BackupState + Send + Sync>>,
}

impl Monitoring {
    /// Tells a built-in sequencer, which has no port, the number of the table server's connections.
    pub fn note_connections(&self, connections: u64) {
        if let Some(Setup { built_in: Some(counts), .. }) = self.setup.get() {
            counts.connections.set(connections);
        }
    }

    /// Times the begins of one batch for a built-in sequencer, which reads no requests itself. `arrived` is the arrival
    /// of the batch's first request.
    pub fn note_begins(&self, arrived: Instant, begins: usize) {
        if let Some(Setup { built_in: Some(counts), .. }) = self.setup.get() {
            counts.begin_time.note_all(arrived.elapsed().as_micros() as u64, begins as u64);
        }
    }
}

/// The settings of a server that is observed.
pub(crate) struct Setup {
    pub thresholds: Thresholds,
    pub alarms: Arc<ProcessAlarms>,
    /// The metrics of the built-in sequencer, if the server has one.
    pub built_in: Option<Arc<Counts>>,
    /// Makes the reply to an admin's request for an overview.
    pub overview: Box<dyn Fn() -> Result<String, String> + Send + Sync>,
}
