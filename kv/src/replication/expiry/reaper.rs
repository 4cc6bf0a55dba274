//! The reaper: works through the reminders that are due, a batch in each transaction.
//!
//! **Safety.** The reaper deletes a value only if the value has expired at the time of the reaper's transaction. Every
//! reader that sees the delete began later, and so would not have read the value anyway. The delete conflicts with a
//! concurrent write of the key, and the transaction conflicts with a change of the table's kind. So a value that was
//! renewed is never deleted. Reapers of several processes conflict over the reminders, and only one commits a batch. A
//! reaper keeps nothing but hints in memory, so a kill loses no work.
//!
//! **Idle cost.** The reaper reads the first reminder only after a commit, usually from the cache of ranges, and
//! remembers when that reminder is due. Until then it asks only the sequencer.
//!
//! **Garbage collection** removes the expired values of a table with a time to live by itself, about a snapshot age
//! after their end. A reaper that comes even later, for example after a long stop, finds no version. It cannot tell
//! whether an application has deleted the key, and commits the delete in any case. The visibility bound starts low
//! in each run of the sequencer, so the reaper also allows for the bounds that earlier runs may have reached.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::time::Duration;

use seriatim_core::feed::FeedWrites;
use seriatim_core::{ChangeSet, CommitError, CommitNumber, Snapshot, WritePointer};

use super::{INDEX, Reminder, deadline_of, due_after, has_indexed_time_to_live, index_row};
use crate::error::Error;
use crate::replication;
use crate::replication::{Io, Merged, Replicator, kind_conflicts};
use crate::rows::expiry::expiry_time;
use crate::rows::internal::EXPIRY;
use crate::rows::range::Entries;
use crate::rows::row;
use crate::rows::row::{Table, change_id, pointers_in};
use crate::rows::{Buffer, NO_WRITES, Reader, Source};
use crate::sequencer::Begun;
use crate::store::Version;

/// The most reminders, or rows of a search, in one transaction.
const BATCH_ROWS_MAX: usize = 1_000;
/// A batch also ends once its rows and values have this many bytes.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// How long the reaper tells the sequencer's time from one reading and its own clock. The clocks may drift apart.
const READING_VALID_FOR: Duration = Duration::from_secs(30);

/// Deletes expired values. It holds what one process knows about the index of expiries, all of which only saves work.
pub struct Reaper {
    /// The sequencer's run and its last commit when `first_due` was read.
    read_at: Option<(u64, CommitNumber)>,
    /// The time at which the first reminder is due. `None` if the index is empty.
    first_due: Option<WritePointer>,
    reading: Option<ClockReading>,
    run: Option<SeenRun>,
    /// The size of the next batch. It shrinks after a conflict, so that busy keys cannot hold up the others for good.
    batch_rows: usize,
}

/// A write pointer, as a reading of the sequencer's clock.
#[derive(Clone, Copy)]
struct ClockReading {
    pointer: WritePointer,
    /// The sequencer's run. Pointers jump ahead between two runs.
    boot: u64,
    /// The time of the reading, by [`Io::now`].
    at: Duration,
}

/// The latest run of the sequencer that the reaper has seen.
#[derive(Clone, Copy)]
struct SeenRun {
    boot: u64,
    /// The settled pointer of the reaper's first snapshot of this run.
    first_settled: WritePointer,
}

impl Default for Reaper {
    fn default() -> Reaper {
        Reaper { read_at: None, first_due: None, reading: None, run: None, batch_rows: BATCH_ROWS_MAX }
    }
}

impl Reaper {
    /// Commits one batch if reminders are due. Returns the time until there is work again, or `None` if the index is
    /// empty. Later commits may bring earlier work.
    pub async fn take_turn(&mut self, db: &Replicator, io: &impl Io) -> Result<Option<Duration>, Error> {
        let snapshot = io.snapshot().await?;
        self.note_run(&snapshot);
        let state = (snapshot.id.boot, snapshot.csn);
        if self.read_at != Some(state) {
            self.first_due = read_first_due(db, io, &snapshot).await?;
            self.read_at = Some(state);
        }
        let Some(first_due) = self.first_due else { return Ok(None) };
        if let Some(wait) = self.time_until(first_due, &snapshot, io.now()) {
            return Ok(Some(wait));
        }
        let begun = io.begin_labeled(EXPIRY).await?;
        let now = time_of(&begun);
        self.reading = Some(ClockReading { pointer: now, boot: begun.snapshot.id.boot, at: io.now() });
        if now < first_due {
            io.abort(begun.tx).await?;
            return Ok(Some(Duration::from_nanos(first_due.0 - now.0)));
        }
        let run = self.note_run(&begun.snapshot);
        let committed = Batch::new(db, io, &begun, run).commit(self.batch_rows).await;
        if !matches!(committed, Ok(true)) {
            io.abandon(begun.tx).await;
        }
        self.read_at = None;
        match committed {
            Ok(_) => self.batch_rows = BATCH_ROWS_MAX.min(2 * self.batch_rows),
            Err(Error::Refused(CommitError::Conflict { .. } | CommitError::Held { .. })) => {
                self.batch_rows = self.batch_rows.div_ceil(2);
                // The pause lets the reaper of another process get ahead, or an application finish with its key.
                return Ok(Some(Duration::from_millis(1 + io.random() % 20)));
            }
            Err(error) => return Err(error),
        }
        db.relieve(io).await?;
        Ok(Some(Duration::ZERO))
    }

    /// Returns the run to which the snapshot belongs.
    fn note_run(&mut self, snapshot: &Snapshot) -> SeenRun {
        let boot = snapshot.id.boot;
        self.run.take_if(|run| run.boot != boot);
        *self.run.get_or_insert(SeenRun { boot, first_settled: snapshot.settled() })
    }

    /// Works through all reminders that are due now.
    pub(crate) async fn catch_up(db: &Replicator, io: &impl Io) -> Result<(), Error> {
        let mut reaper = Reaper::default();
        let mut began = None;
        while let Some(wait) = reaper.take_turn(db, io).await? {
            began = began.or(reaper.reading.map(|reading| reading.pointer));
            if reaper.first_due > began {
                break;
            }
            io.pause(wait).await;
        }
        Ok(())
    }

    /// The time until the sequencer's clock reaches `due`. `None` if it has, or if the sequencer has to be asked.
    fn time_until(&self, due: WritePointer, snapshot: &Snapshot, own_time: Duration) -> Option<Duration> {
        let reading = self.reading.filter(|reading| reading.boot == snapshot.id.boot)?;
        let age = own_time.saturating_sub(reading.at);
        let now = snapshot.read_pointer.0.max(reading.pointer.0.saturating_add(pointers_in(age)));
        (age < READING_VALID_FOR && now < due.0).then(|| Duration::from_nanos(due.0 - now))
    }
}

/// The time by which values expire, and reminders are due, for this transaction.
fn time_of(begun: &Begun) -> WritePointer {
    expiry_time(&begun.snapshot, begun.tx)
}

async fn read_first_due(db: &Replicator, io: &impl Io, snapshot: &Snapshot) -> Result<Option<WritePointer>, Error> {
    // The cache has the kind, so a database without an index makes no call to a store here.
    if db.kind(io, snapshot, &INDEX).await?.is_none() {
        return Ok(None);
    }
    let mut reminders = db.reader(io, snapshot).range(&INDEX, .., &NO_WRITES)?;
    reminders.expect(1);
    let first = reminders.advance().await?;
    // A key that is too short counts as due, so that a batch gets to deal with it.
    Ok(first.map(|entry| WritePointer(entry.key.first_chunk().map_or(0, |due| u64::from_be_bytes(*due)))))
}

/// The table as one whose values never expire. Its reads return expired values too, and bypass the cache.
fn with_expired_values(table: &Table) -> Table {
    table.clone().with_time_to_live(Duration::MAX)
}

/// A row that a reminder names, with the version for which the reminder was set.
struct Reminded {
    row: Vec<u8>,
    version: WritePointer,
}

/// Tables with their reminded rows, by the tables' prefixes. The order is fixed, so that a simulation repeats itself.
type RemindedByTable = BTreeMap<Vec<u8>, (Table, Vec<Reminded>)>;

/// One transaction of the reaper.
struct Batch<'a, I> {
    db: &'a Replicator,
    io: &'a I,
    begun: &'a Begun,
    /// The run in which the transaction has begun.
    run: SeenRun,
    reader: Reader<'a, Merged<'a, I>>,
    /// The stored kinds of the tables that were looked up, by their prefixes. An emptied or dropped generation of a
    /// table has no kind.
    tables: HashMap<Vec<u8>, Option<Table>>,
    writes: Buffer,
    changes: ChangeSet,
}

impl<'a, I: Io> Batch<'a, I> {
    fn new(db: &'a Replicator, io: &'a I, begun: &'a Begun, run: SeenRun) -> Self {
        let snapshot = &*begun.snapshot;
        let reader = Reader { source: db.view(io, snapshot).held_by(Some(begun.tx)), snapshot };
        Batch {
            db,
            io,
            begun,
            run,
            reader,
            tables: HashMap::new(),
            writes: Buffer::new(),
            changes: ChangeSet::default(),
        }
    }

    /// Does the work of at most `rows_max` reminders, and commits it. Returns false, and leaves the transaction open, if
    /// no reminder is due.
    async fn commit(mut self, rows_max: usize) -> Result<bool, Error> {
        for (table, reminded) in self.take_reminders(rows_max).await?.into_values() {
            self.look_at(&table, &reminded).await?;
        }
        if self.writes.is_empty() {
            return Ok(false);
        }
        let Batch { db, io, begun, writes, mut changes, .. } = self;
        let declared = writes.rows().filter(|row| INDEX.holds(row) || db.hooks().reaper_declares_deletes());
        changes.writes.extend(declared.map(change_id));
        let bytes = replication::encode(&writes, &[], &[]);
        let feed = db.manifest().feed();
        let csn = io.commit_changes(begun.tx, changes, FeedWrites { feed, staged: 0, bytes: &bytes }).await?;
        db.note_commit(&begun.snapshot, begun.tx, csn, &bytes);
        Ok(true)
    }

    /// Deletes the first reminders that are due, and returns their rows by table. A search is carried out at once, and
    /// ends the batch.
    async fn take_reminders(&mut self, rows_max: usize) -> Result<RemindedByTable, Error> {
        let not_due = (time_of(self.begun).0 + 1).to_be_bytes().to_vec();
        let mut due = self.reader.range(&INDEX, ..not_due, &NO_WRITES)?;
        due.expect(rows_max);
        let mut by_table = RemindedByTable::new();
        let mut bytes = 0;
        for _ in 0..rows_max {
            let Some(entry) = due.advance().await? else { break };
            let own_row = INDEX.row(&entry.key)?;
            let reminder = Reminder::decode(&entry.value)?;
            self.writes.insert(&own_row, None);
            self.changes.check_adds(change_id(&own_row));
            let Some(table) = self.table_of(reminder.first_row()).await? else { continue };
            match reminder {
                Reminder::Row { row, version, value_bytes } => {
                    bytes += row.len() + value_bytes;
                    let (_, reminded) = by_table.entry(table.prefix().to_vec()).or_insert((table, Vec::new()));
                    reminded.push(Reminded { row, version });
                }
                Reminder::Search(rows) => {
                    if let Some(rest) = self.search(&table, rows, rows_max).await? {
                        // The rest goes behind the reminders that are due by now, so that a long search delays no delete.
                        let (row, value) = super::search(&table, rest, self.begun.tx)?;
                        self.writes.insert(&row, Some(&value));
                    }
                    break;
                }
            }
            if bytes >= BATCH_BYTES_MAX {
                break;
            }
        }
        Ok(by_table)
    }

    /// The table that has this row, with its stored kind. `None` if no value in the row can expire any more, because the
    /// table is gone or holds counters now.
    async fn table_of(&mut self, row: &[u8]) -> Result<Option<Table>, Error> {
        let named = Table::of_prefix(row)?;
        if !self.tables.contains_key(named.prefix()) {
            let stored = self.db.kind(self.io, &self.begun.snapshot, &named).await?;
            self.changes.reads.extend(stored.iter().flat_map(kind_conflicts::reads));
            self.tables.insert(named.prefix().to_vec(), stored);
        }
        Ok(self.tables[named.prefix()].clone().filter(|table| !table.is_counters()))
    }

    /// Deletes the expired values among these rows of a table, and sets new reminders for those that live on.
    async fn look_at(&mut self, table: &Table, reminded: &[Reminded]) -> Result<(), Error> {
        let rows = Vec::from_iter(reminded.iter().map(|reminded| &reminded.row[..]));
        let found = self.reader.source.visible(&with_expired_values(table), &rows).await;
        let found = found.expect("the merged view reads many rows at once")?;
        let mut collected_below = WritePointer(0);
        if has_indexed_time_to_live(table) && found.contains(&None) {
            // The bound is asked for after the reads, so it covers every removal that the reads can have met.
            collected_below = table.oldest_unexpired(self.highest_bound().await?);
        }
        for (Reminded { row, version }, found) in reminded.iter().zip(found) {
            match found {
                Some(Version { pointer, value: Some(stored) }) if pointer == *version => {
                    self.delete_or_remind(table, row, pointer, &stored)?;
                }
                None if *version < collected_below => self.writes.insert(row, None),
                // The key is deleted, or a later write has brought its own reminder.
                _ => {}
            }
        }
        Ok(())
    }

    /// A pointer that no visibility bound so far has exceeded, in this run of the sequencer or an earlier run. A bound
    /// never exceeds the settled pointer of a later snapshot, or of an open transaction.
    async fn highest_bound(&self) -> Result<WritePointer, Error> {
        let visible = self.io.clean_bound().await?.visible;
        let is_same_run = self.io.snapshot().await?.id.boot == self.run.boot;
        let of_earlier_runs = if is_same_run { self.run.first_settled } else { self.begun.snapshot.settled() };
        Ok(visible.max(of_earlier_runs))
    }

    /// Treats the first values in a range of rows as if their reminders were due. Returns the rest of the range.
    async fn search(
        &mut self,
        table: &Table,
        rows: Range<Vec<u8>>,
        rows_max: usize,
    ) -> Result<Option<Range<Vec<u8>>>, Error> {
        let mut entries = Entries::new(self.reader, &with_expired_values(table), &NO_WRITES, rows.clone())?;
        entries.expect(rows_max);
        let mut count = 0;
        let mut bytes = 0;
        while let Some(entry) = entries.advance().await? {
            let row = table.row(&entry.key)?;
            self.delete_or_remind(table, &row, entry.version.expect("the scan has no own writes"), &entry.value)?;
            count += 1;
            bytes += row.len() + entry.value.len();
            if count >= rows_max || bytes >= BATCH_BYTES_MAX {
                return Ok(Some(row::after(&row)..rows.end));
            }
        }
        Ok(None)
    }

    /// Deletes a value if it has expired, and otherwise sets a reminder for its deadline, if it has one.
    fn delete_or_remind(
        &mut self,
        table: &Table,
        row: &[u8],
        version: WritePointer,
        stored: &[u8],
    ) -> Result<(), Error> {
        match deadline_of(table, version, stored) {
            Some(deadline) if deadline < self.db.hooks().reaper_time(time_of(self.begun)) => {
                self.writes.insert(row, None)
            }
            Some(deadline) if self.db.hooks().renews_reminders() => {
                let reminder = Reminder::Row { row: row.to_vec(), version, value_bytes: stored.len() };
                let own_row = index_row(due_after(deadline), row, &version.0.to_be_bytes())?;
                self.writes.insert(&own_row, Some(&reminder.encode()));
            }
            _ => {}
        }
        Ok(())
    }
}
