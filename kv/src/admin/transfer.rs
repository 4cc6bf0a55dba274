//! The database's part of `seriatim tables import` and `export`. Not a stable API.

use seriatim_core::tuple::{self, Element, Tuple};
use seriatim_core::{POINTERS_PER_MS, WritePointer};

pub use crate::admin::selection::{Bounds, Keys, Selection};
use crate::commit::numbers::Append;
use crate::db::Db;
use crate::error::Error;
pub use crate::jobs::loading::{JobTable, LoadedJob, check_job};
use crate::replication::expiry::INDEX;
use crate::replication::owners;
use crate::rows::counter::range;
pub use crate::rows::expiry::expiry_time;
use crate::rows::internal::{ORDER_TABLE, RECORDS, declares_queue, is_internal_table, mark_key};
use crate::rows::row::{GENERATION_BYTES_MAX, Table};
use crate::rows::{Entry, envelope};
use crate::tx::Tx;
use crate::tx::view::View;

/// The times that decide when a value expires, by the sequencer's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Life {
    /// The time from which a time to live of the value's table counts. `None` for a write that has not committed.
    start: Option<WritePointer>,
    own_end: Option<WritePointer>,
}

impl Life {
    /// The end of the value's own time to live, in ms since the Unix epoch.
    pub fn own_end_ms(self) -> Option<u64> {
        self.own_end.map(WritePointer::ms_since_epoch)
    }

    /// The time at which the value expires in this table, for either reason, in ms since the Unix epoch.
    pub fn end_ms(self, table: &Table) -> Option<u64> {
        let end = self.start.map_or(self.own_end, |start| table.deadline_of(start, self.own_end));
        end.filter(|end| *end < WritePointer::MAX).map(WritePointer::ms_since_epoch)
    }

    /// Whether the time to live of this table is over for a transaction with the ID `now`.
    pub fn has_outlived(self, table: &Table, now: WritePointer) -> bool {
        self.start.is_some_and(|start| start < table.oldest_unexpired(now))
    }
}

/// Takes apart an entry that was read with its envelope.
fn open(mut entry: Entry) -> (Entry, Life) {
    if !envelope::is_envelope(&entry.value) {
        let life = Life { start: entry.version, own_end: None };
        return (entry, life);
    }
    let start = entry.version.map(|version| envelope::start_of_life(version, Some(&entry.value)));
    let life = Life { start, own_end: envelope::open(&entry.value).deadline };
    entry.value.drain(..envelope::HEADER_BYTES);
    (entry, life)
}

/// Calls `each` with the entries of a range of keys. A counter may be beyond 64 bits, and so needs [`sum_of`].
///
/// # Errors
/// As for [`View::scan`], or the error of `each`.
pub fn scan<E: From<Error>>(
    view: &View,
    table: &Table,
    range: Bounds,
    each: &mut impl FnMut(Entry, Life) -> Result<(), E>,
) -> Result<(), E> {
    let with_envelopes = view.keeping_envelopes();
    for entry in with_envelopes.scan(table, range)?.with_wide_sums() {
        let (entry, life) = open(entry?);
        each(entry, life)?;
    }
    Ok(())
}

/// The exact sum in the value of a counter from [`scan`]. `None` if the value is not a number.
pub fn sum_of(value: &[u8]) -> Option<i128> {
    range::decode(value)
}

/// Fails if a value from [`scan`] is a counter beyond 64 bits, which no put can write.
///
/// # Errors
/// [`Error::CounterOutOfRange`].
pub fn check_value(table: &Table, key: &[u8], value: &[u8]) -> Result<(), Error> {
    range::check(table, key, value)
}

/// The first `limit` keys of a range.
///
/// # Errors
/// As for [`Tx::scan`].
pub fn keys(tx: &Tx<'_>, table: &Table, range: Bounds, limit: usize) -> Result<Vec<Vec<u8>>, Error> {
    tx.scan(table, range)?.with_wide_sums().take(limit).map(|entry| Ok(entry?.key)).collect()
}

/// Whether a table has no key.
///
/// # Errors
/// As for [`View::scan`].
pub fn is_empty(view: &View, table: &Table) -> Result<bool, Error> {
    Ok(view.scan(table, ..)?.with_wide_sums().next().transpose()?.is_none())
}

/// Reads keys as [`Tx::get_many`] does, with values as [`scan`] returns them.
///
/// # Errors
/// As for [`Tx::get_many`].
pub fn get_many(tx: &Tx<'_>, table: &Table, keys: &[&[u8]]) -> Result<Vec<Option<(Entry, Life)>>, Error> {
    let entries = tx.get_many_in_envelopes(table, keys)?;
    Ok(entries.into_iter().map(|entry| entry.map(open)).collect())
}

/// Sets a value that expires at `expires_ms`, or a value without a time to live of its own for `None`.
///
/// # Errors
/// As for [`Tx::put_expiring`].
pub fn put(tx: &mut Tx<'_>, table: &Table, key: &[u8], value: &[u8], expires_ms: Option<u64>) -> Result<(), Error> {
    match expires_ms {
        Some(ms) => tx.put_until(table, key, value, WritePointer(ms.saturating_mul(POINTERS_PER_MS))),
        None => tx.put(table, key, value),
    }
}

/// The last element of a key, if an append of any database could have given it that number.
pub fn appended_number(key: &[u8]) -> Option<i64> {
    /// The pointer of the year 2255. A greater number is a program's mark for "last", and would leave no room for appends.
    const NUMBER_MAX: i64 = 9_000_000_000_000_000_000;
    const EIGHT_BYTES: u8 = 0x1c;
    // Few other keys pass this test, and so need decoding.
    let [EIGHT_BYTES, number @ ..] = *key.last_chunk::<9>()? else { return None };
    let number = i64::from_be_bytes(number);
    let is_last = || tuple::unpack::<Tuple>(key).is_ok_and(|it| it.last() == Some(&Element::Int(number.into())));
    ((Append::SET_TOTAL_MIN..=NUMBER_MAX).contains(&number) && is_last()).then_some(number)
}

/// Makes all later appends to a table get numbers above this result of [`appended_number`]. The transaction must be serializable: an
/// append that commits meanwhile may pass that number.
///
/// # Errors
/// As for [`Tx::counter`].
pub fn append_above(tx: &mut Tx<'_>, table: &Table, number: i64) -> Result<(), Error> {
    assert!(number >= Append::SET_TOTAL_MIN, "a smaller total would be taken for a count");
    let counter = table.name().as_bytes();
    let reached = Append::number(tx.counter(&ORDER_TABLE, counter)?, tx.write_pointer());
    if reached.is_some_and(|reached| reached < number) {
        tx.put(&ORDER_TABLE, counter, &number.to_be_bytes())?;
    }
    Ok(())
}

/// Whether a table is a queue.
///
/// # Errors
/// As for [`View::get`].
pub fn is_queue(view: &View, table: &Table) -> Result<bool, Error> {
    Ok(declares_queue(view.get(&RECORDS, &mark_key(table.name()))?))
}

/// Whether an import would accept each row of this table as a job. A queue may have stray rows.
///
/// # Errors
/// As for [`View::scan`].
pub fn has_only_jobs(view: &View, queue: &Table) -> Result<bool, Error> {
    let with_envelopes = view.keeping_envelopes();
    for entry in with_envelopes.scan(queue, ..)? {
        let (entry, life) = open(entry?);
        if check_job(queue.name(), &entry.key, life.own_end.is_some()).is_err() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The time from which the times to live of the transaction's calls of [`Tx::put_expiring`] count so far.
pub fn expiry_start(tx: &Tx<'_>) -> WritePointer {
    tx.expiry_start()
}

/// Whether a value that expires at `expires_ms` has expired for a transaction with the ID `now`.
pub fn is_past(expires_ms: u64, now: WritePointer) -> bool {
    expires_ms.saturating_mul(POINTERS_PER_MS) < now.0
}

/// Fails if a consumer owns the table with this name, so that an import could not write there.
///
/// # Errors
/// The error that a write would get, or if a store does not answer.
pub fn check_unowned(db: &Db, table: &str) -> Result<(), Error> {
    let Some(driver) = db.backend().find()? else { return Ok(()) };
    let owner = driver.owner(table, db.snapshot()?.snapshot())?;
    owner.map_or(Ok(()), |owner| Err(owners::refusal(table, &owner)))
}

/// False if no key in this view can have a time to live of its own.
///
/// # Errors
/// If a store does not answer.
pub fn may_have_expiring_keys(view: &View) -> Result<bool, Error> {
    view.driver().map_or(Ok(false), |driver| driver.check_kind(&INDEX, view.snapshot()))
}

/// Takes a snapshot whose view never expires, for an export that may take long.
///
/// Cleaning could remove versions that the view needs. So its reads are right only if a transaction that began before
/// this call is still open after the reads, or if nothing cleans the database.
///
/// # Errors
/// As for [`Db::snapshot`].
pub fn lasting_view(db: &Db) -> Result<View, Error> {
    db.snapshot().map(View::unlimited)
}

/// As [`lasting_view`], for a database that holds an earlier moment. The view has the values that had not expired when
/// the database's last transaction began.
///
/// # Errors
/// As for [`Db::snapshot`].
pub fn view_of_moment(db: &Db) -> Result<View, Error> {
    lasting_view(db).map(View::at_time_of_snapshot)
}

/// Lists all tables in the order of their names. Unlike [`Db::tables`], the list includes tables that only earlier
/// releases have written to. Such a table has no stored table kind, and is returned as a table of ordinary values
/// unless it has adds to counters.
///
/// # Errors
/// If a store fails.
pub fn all_tables(db: &Db) -> Result<Vec<Table>, Error> {
    let view = db.snapshot()?;
    let Some(driver) = view.driver() else { return Ok(Vec::new()) };
    let mut tables = driver.all_tables(view.snapshot())?;
    tables.retain(|table| !is_internal_table(table.name()));
    Ok(tables.iter().map(Table::without_generation).collect())
}

/// Checks that a key is short enough for the table and the database's stores, as a write would, but writes nothing.
///
/// # Errors
/// [`Error::KeyTooLong`], or if the sequencer or a store does not answer.
pub fn check_key(db: &Db, table: &Table, key: &[u8]) -> Result<(), Error> {
    let row_bytes_max = db.stores().row_bytes_max();
    let mut row = table.row(key)?;
    // The rows of a table that was emptied or dropped are longer, which matters only this close to the limit.
    if row.len() + GENERATION_BYTES_MAX > row_bytes_max
        && let Some(driver) = db.backend().find()?
    {
        let generation = driver.generation(table.name(), db.snapshot()?.snapshot())?;
        row = table.in_generation(generation).row(key)?;
    }
    table.check_row(key, &row, row_bytes_max)
}
