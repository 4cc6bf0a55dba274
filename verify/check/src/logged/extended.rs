//! `check logged --extended-calls`: beside their transfers, the clients use ranges, drops, values that expire and
//! serializable scans. The history checker alone judges what they read.
//!
//! | file | job |
//! |---|---|
//! | `extended.rs` | counts the calls that have committed, and reads all tables at the end |
//! | `extended/work.rs` | the transactions of a client |
//! | `extended/recording.rs` | makes the calls, and writes them into a row of the history |

mod recording;
pub mod work;

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex};

use serde::Serialize;
use seriatim_history::{Outcome, Row};
use seriatim_kv::{Db, Error};

use self::recording::{Direction, Keys, Recording};
use self::work::label;
use crate::clients::{Message, OnMessage, record};
use crate::harness::report::write_counts;
use crate::harness::threads::lock;

/// The latest inserts that are searched for one that overlapped with a new insert.
const RECENT_INSERTS: usize = 64;
/// A run goes on until it has this many of each kind of call, so that even a short run meets the races between them.
const ENOUGH_OF_EACH: u64 = 3;

/// The calls in transactions that have committed. Field names are stable JSON keys.
#[derive(Clone, Copy, Default, Serialize)]
pub struct Calls {
    forward_scans: u64,
    reverse_scans: u64,
    scans_stopped_at_limit: u64,
    /// Those that have deleted a key.
    range_deletes: u64,
    tables_emptied: u64,
    tables_dropped: u64,
    expiring_puts: u64,
    leases_renewed: u64,
    /// Transactions that found a lease absent, and wrote something because of that.
    leases_found_free: u64,
    /// Serializable scans with an insert that committed although a serializable insert under another article of the
    /// same table had committed since their snapshot. Prefixes of fixed lengths would have made the two conflict.
    inserts_beside_other_text_prefix: u64,
    inserts_beside_other_tuple_prefix: u64,
}

impl Calls {
    fn named(self) -> [(&'static str, u64); 11] {
        [
            ("forward scans", self.forward_scans),
            ("reverse scans", self.reverse_scans),
            ("scans stopped at their limit", self.scans_stopped_at_limit),
            ("range deletes", self.range_deletes),
            ("tables emptied", self.tables_emptied),
            ("tables dropped", self.tables_dropped),
            ("puts with a time to live", self.expiring_puts),
            ("leases renewed", self.leases_renewed),
            ("leases found free", self.leases_found_free),
            ("scans beside inserts under other prefixes", self.inserts_beside_other_text_prefix),
            ("scans beside inserts under other tuples", self.inserts_beside_other_tuple_prefix),
        ]
    }

    pub fn has_each_kind(self) -> bool {
        self.named().iter().all(|(_, count)| *count > 0)
    }

    pub fn has_enough(self) -> bool {
        self.named().iter().all(|(_, count)| *count >= ENOUGH_OF_EACH)
    }
}

impl fmt::Display for Calls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_counts(f, self.named())
    }
}

/// A committed transaction that has scanned the comments of an article, and inserted a comment.
struct Insert {
    is_tuple: bool,
    /// The start of the scanned range.
    article: String,
    snapshot: u64,
    csn: u64,
}

impl Insert {
    fn is_beside(&self, other: &Insert) -> bool {
        let overlaps = self.snapshot < other.csn && other.snapshot < self.csn;
        overlaps && self.is_tuple == other.is_tuple && self.article != other.article
    }
}

/// Counts the calls that the clients report.
#[derive(Default)]
pub struct Tally {
    calls: Calls,
    recent_inserts: VecDeque<Insert>,
}

impl Tally {
    /// A callback that counts into `tally`, and passes every message on.
    pub fn listener(tally: Arc<Mutex<Tally>>, next: OnMessage) -> OnMessage {
        Arc::new(move |client, message| {
            if let Message::Closed(row) = message
                && row.outcome == Outcome::Committed
            {
                lock(&tally).count(row);
            }
            next(client, message);
        })
    }

    pub fn calls(&self) -> Calls {
        self.calls
    }

    fn count(&mut self, row: &Row) {
        let calls = &mut self.calls;
        for scan in &row.scans {
            calls.forward_scans += u64::from(!scan.reverse);
            calls.reverse_scans += u64::from(scan.reverse);
            calls.scans_stopped_at_limit += u64::from(scan.limited);
        }
        calls.range_deletes += row.range_deletes.iter().filter(|delete| delete.count > Some(0)).count() as u64;
        calls.expiring_puts += row.expiries.len() as u64;
        match row.label.as_deref().unwrap_or_default() {
            label::EMPTY => calls.tables_emptied += 1,
            label::DROP => calls.tables_dropped += 1,
            label::RENEW => calls.leases_renewed += 1,
            label::FOUND_FREE => calls.leases_found_free += 1,
            label::INSERT_TEXT => self.count_insert(row, false),
            label::INSERT_TUPLE => self.count_insert(row, true),
            _ => {}
        }
    }

    fn count_insert(&mut self, row: &Row, is_tuple: bool) {
        let snapshot = row.snapshot.and_then(|snapshot| snapshot.csn);
        let (Some(scan), Some(snapshot), Some(csn)) = (row.scans.first(), snapshot, row.csn) else { return };
        let insert = Insert { is_tuple, article: scan.range.from.clone(), snapshot, csn };
        if self.recent_inserts.iter().any(|other| insert.is_beside(other)) {
            self.calls.inserts_beside_other_text_prefix += u64::from(!is_tuple);
            self.calls.inserts_beside_other_tuple_prefix += u64::from(is_tuple);
        }
        self.recent_inserts.push_front(insert);
        self.recent_inserts.truncate(RECENT_INSERTS);
    }
}

/// Scans every table in both directions, and returns that transaction's row.
pub fn read_everything(db: &Db) -> Result<Row, Error> {
    db.run(|tx| {
        let (pointer, snapshot) = (Some(tx.write_pointer().0), Some(record::point(tx.snapshot())));
        let mut recording = Recording::new(tx, "last look");
        for table in work::TABLES {
            for direction in [Direction::Forward, Direction::Reverse] {
                recording.scan(&Keys::all(table), direction, usize::MAX)?;
            }
        }
        Ok(Row { tx: pointer, snapshot, outcome: Outcome::Committed, ..recording.into_row() })
    })
}
