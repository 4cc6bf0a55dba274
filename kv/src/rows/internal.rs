//! The tables in which the database keeps its own records for applications. They are ordinary tables, so that
//! transactions, backups and moves treat them like any other. No consumer gets their changes, no remote client finds
//! them in the list of tables, and no limited token may read them.

use std::sync::LazyLock;

use seriatim_core::tuple;

use super::row::{self, Table};

/// The idempotency keys that transactions have claimed, with their results.
pub(crate) const IDEMPOTENCY: &str = "seriatim.idempotency";
/// The stored position of each consumer that takes its work in transactions.
pub(crate) const CONSUMERS: &str = "seriatim.consumers";
/// What a consumer has itself added to the counters that its first copy has not reached.
pub(crate) const CONSUMER_SUMS: &str = "seriatim.consumer_sums";
/// The marks of queues, and the records and renewals of their jobs. They share the table above, in which their keys start with `ff`.
pub(crate) const JOB_RECORDS: &str = CONSUMER_SUMS;
/// A counter for each table, from which its appends get their numbers.
pub const ORDER: &str = "seriatim.order";
/// The keys that have a time to live, by the time of their expiry.
pub const EXPIRY: &str = "seriatim.expiry";

/// Whether the feed and a remote client's list of tables leave this table out.
pub fn is_internal_table(name: &str) -> bool {
    matches!(name, IDEMPOTENCY | CONSUMERS | CONSUMER_SUMS | ORDER | EXPIRY)
}

/// The table [`ORDER`], with its kind.
pub(crate) static ORDER_TABLE: LazyLock<Table> = LazyLock::new(|| Table::new(ORDER).with_adds());

/// The first byte of the keys in [`RECORDS`]. They share their table with the rows of consumers, whose keys start with UTF-8.
pub(crate) const KEY_START: u8 = 0xff;

/// The table that has the marks, records and renewals of all queues.
pub(crate) static RECORDS: LazyLock<Table> = LazyLock::new(|| Table::new(JOB_RECORDS));

/// The value of the mark that makes a table a queue. A stored mark may be empty instead. That only says that a worker has once
/// leased a job from a table of that name, which may have other rows by now.
pub(crate) const DECLARED: &[u8] = &[1];

/// Whether the value under a [`mark_key`] makes the table a queue.
pub(crate) fn declares_queue(mark: Option<impl AsRef<[u8]>>) -> bool {
    mark.is_some_and(|mark| mark.as_ref() == DECLARED)
}

/// The key of a queue's mark in [`RECORDS`]. The sweep keeps it.
pub(crate) fn mark_key(queue: &str) -> Vec<u8> {
    [&[KEY_START], &tuple::pack((queue,))[..]].concat()
}

/// The queue whose mark has this row, which may be a row of any table.
pub(crate) fn queue_of_mark(row: &[u8]) -> Option<String> {
    // Only in a mark does the key end with a text, which spares the decoding of each job's record.
    static END: LazyLock<[u8; 3]> = LazyLock::new(|| {
        *RECORDS.row(&mark_key("")).expect("the key is short").last_chunk().expect("a row has a name and a key")
    });
    if !row.starts_with(RECORDS.prefix()) || row.last_chunk() != Some(&*END) {
        return None;
    }
    let (_, key) = row::split(row).ok()?;
    tuple::unpack(key.strip_prefix(&[KEY_START])?).ok().map(|(queue,)| queue)
}
