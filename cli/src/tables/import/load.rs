//! The passes of an import or a put-back over its sorted rows. Each pass looks the rows up in the tables, in batches on
//! a few threads.

use std::error::Error;
use std::ops::{Bound, ControlFlow};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use clap::ValueEnum;
use seriatim_console::output::{chain, escape};
use seriatim_database::progress::Progress;
use seriatim_kv::jobs::JobId;
use seriatim_kv::transfer::{self, JobTable, Keys, Life, LoadedJob};
use seriatim_kv::{BoxError, Db, Isolation, RetryPolicy, RunOptions, Table, Tx};

use super::report::{Found, Named};
use super::spool::{Item, Sorted, Spool};
use super::targets::name;

/// While one waits for a sync, the others read and encode.
const THREADS: usize = 4;
/// A batch ends at either size. Other clients of a store wait for at most one.
const BATCH_ROWS: usize = 1000;
const BATCH_BYTES: usize = 512 << 10;
/// A batch of a put-back that has lost a conflict is split into this many parts.
const PARTS: usize = 8;

#[derive(Clone, Copy, Default, PartialEq, ValueEnum)]
pub enum Duplicates {
    /// Fail before anything is written
    #[default]
    Refuse,
    /// Import the first row with that key
    First,
    /// Import the last one
    Last,
}

#[derive(Clone, Copy, Default, PartialEq, ValueEnum)]
pub enum Existing {
    /// Fail before anything is written
    #[default]
    Refuse,
    /// Keep the table's value
    Keep,
    /// Replace it with the source's
    Overwrite,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Step {
    Check,
    Write,
    /// With the time at which writing began.
    Compare(Instant),
}

/// The command that loads the rows.
#[derive(Clone, Copy, PartialEq)]
pub enum Command {
    /// It also writes the values without a deadline that a table with a time to live has already, so that their times
    /// count from the import.
    Import,
    PutBack,
}

impl Command {
    fn name(self) -> &'static str {
        match self {
            Command::Import => "import",
            Command::PutBack => "put-back",
        }
    }
}

type Chosen = (Item, Option<[u64; 2]>);

impl Duplicates {
    /// The row to import for the next key, and the origins of the first two if there are several.
    pub fn next(self, sorted: &mut Sorted<'_>) -> Result<Option<Chosen>, String> {
        let Some(mut chosen) = sorted.take()? else { return Ok(None) };
        let (first, mut origins) = (chosen.origin, None);
        while let Some(next) = sorted.take_same(&chosen)? {
            let is_again = |origin| sorted.spool.rereads && next.origin == origin;
            origins = origins.or((!is_again(first)).then_some([first, next.origin]));
            if self == Duplicates::Last || is_again(chosen.origin) {
                chosen = next;
            }
        }
        Ok(Some((chosen, origins)))
    }
}

pub fn refusal(different: &Named) -> String {
    format!("the database has other values for {different}: use --existing keep or --existing overwrite")
}

pub struct Load<'a> {
    pub db: &'a Db,
    pub command: Command,
    pub tables: &'a [Table],
    pub rows: &'a Spool,
    pub total: u64,
    pub duplicates: Duplicates,
    pub existing: Existing,
}

/// What the threads of a pass share.
struct Pass<'a> {
    sorted: Sorted<'a>,
    progress: Progress,
    done: u64,
    found: Found,
    failure: Option<BoxError>,
}

impl Load<'_> {
    /// What the tables had before the step.
    pub fn run(&self, step: Step) -> Result<Found, Box<dyn Error>> {
        let label = match step {
            Step::Check => "checking",
            Step::Write => "writing",
            Step::Compare(_) => "comparing",
        };
        if step == Step::Write {
            self.move_appends_above_rows()?;
        }
        let look_up = |tx: &mut Tx<'_>, part: &[Item]| self.look_up(tx, step, part);
        let (sorted, progress) = (self.rows.sorted(), Progress::new());
        let pass = Mutex::new(Pass { sorted, progress, done: 0, found: Found::default(), failure: None });
        let (lock, has_warned) = (|| pass.lock().unwrap_or_else(PoisonError::into_inner), AtomicBool::new(false));
        let work = || -> Result<(), BoxError> {
            loop {
                let batch = self.next_batch(&mut lock())?;
                if batch.is_empty() {
                    return Ok(());
                }
                let found = self.transact_in_parts(&batch, &has_warned, &look_up)?;
                let pass = &mut *lock();
                pass.found.merge(found);
                pass.done += batch.len() as u64;
                pass.progress.bar(label, pass.done, || Some((pass.done, self.total)));
            }
        };
        thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| work().unwrap_or_else(|error| _ = lock().failure.get_or_insert(error)));
            }
        });
        let Pass { found, failure, .. } = pass.into_inner().unwrap_or_else(PoisonError::into_inner);
        failure.map_or(Ok(found), |error| Err(error as _))
    }

    /// Comes before the first row, so that no append gets a key below a row, even if this command is killed.
    fn move_appends_above_rows(&self) -> Result<(), Box<dyn Error>> {
        let has_warned = AtomicBool::new(false);
        for (at, number) in &self.rows.greatest_numbers {
            let work = |tx: &mut Tx<'_>| transfer::append_above(tx, &self.tables[*at], *number);
            self.transact(Isolation::Serializable, RetryPolicy::default(), &has_warned, work)
                .map_err(|error| error as Box<dyn Error>)?;
        }
        Ok(())
    }

    /// The first keys that these tables have and the rows lack.
    pub fn only_in(&self, is_wanted: impl Fn(&Table) -> bool) -> Result<Named, Box<dyn Error>> {
        let mut found = Named::default();
        self.find_other_keys(is_wanted, &Keys::All, |at, keys| {
            for key in keys {
                if !found.is_full() {
                    found.add(|| name(&self.tables[at], key));
                }
            }
            Ok(if found.is_full() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(found)
    }

    /// All keys among `selected` that the tables have and the rows lack, if they are known to have been absent.
    /// [`Step::Write`] deletes them. `was_absent` gets the index of a table and a key, in ascending order.
    pub fn other_keys(
        &self,
        step: Step,
        selected: &Keys,
        mut was_absent: impl FnMut(usize, &[u8]) -> Result<bool, String>,
    ) -> Result<Named, Box<dyn Error>> {
        let mut found = Named::default();
        let has_warned = AtomicBool::new(false);
        let each = |at: usize, others: &[Vec<u8>]| {
            let table = &self.tables[at];
            let mut keys = Vec::new();
            for key in others {
                if was_absent(at, key)? {
                    keys.push(key);
                }
            }
            keys.iter().for_each(|key| found.add(|| name(table, key)));
            if step == Step::Write && !keys.is_empty() {
                self.transact_in_parts(&keys, &has_warned, &|tx, part| {
                    part.iter().try_for_each(|key| tx.delete(table, key))?;
                    Ok(Found::default())
                })?;
            }
            Ok(ControlFlow::Continue(()))
        };
        self.find_other_keys(|_| true, selected, each)?;
        Ok(found)
    }

    /// Passes the keys among `selected` that the wanted tables have and the rows lack to `each`, a page at a time,
    /// with the index of their table. A job of the rows is left out under any key, because each attempt moves the job.
    fn find_other_keys(
        &self,
        is_wanted: impl Fn(&Table) -> bool,
        selected: &Keys,
        mut each: impl FnMut(usize, &[Vec<u8>]) -> Result<ControlFlow<()>, BoxError>,
    ) -> Result<(), Box<dyn Error>> {
        let (mut sorted, mut progress, mut done) = (self.rows.sorted(), Progress::new(), 0);
        let mut head = sorted.take()?;
        let mut job_ids = None;
        for (at, table) in self.tables.iter().enumerate().filter(|(_, table)| is_wanted(table)) {
            for (mut start, end) in selected.ranges() {
                loop {
                    // A snapshot for each page, so that none gets too old.
                    let (page, jobs) = self.db.run(|tx| {
                        Ok((
                            transfer::keys(tx, table, (start.clone(), end.clone()), BATCH_ROWS)?,
                            JobTable::of(tx, table)?,
                        ))
                    })?;
                    let last_of_full_page = page.get(BATCH_ROWS - 1).cloned();
                    let mut others = Vec::new();
                    for key in page {
                        while head.as_ref().is_some_and(|row| (row.table, &row.key) < (at, &key)) {
                            (head, done) = (sorted.take()?, done + 1);
                        }
                        let is_row = head.as_ref().is_some_and(|row| (row.table, &row.key) == (at, &key));
                        let is_among_rows =
                            is_row || self.has_job(jobs.and_then(|jobs| jobs.id_of(&key)), &mut job_ids)?;
                        if !is_among_rows {
                            others.push(key);
                        }
                    }
                    if each(at, &others).map_err(|error| error as Box<dyn Error>)?.is_break() {
                        return Ok(());
                    }
                    progress.bar("looking for other keys", done, || Some((done, self.total)));
                    let Some(last) = last_of_full_page else { break };
                    start = Bound::Excluded(last);
                }
            }
        }
        Ok(())
    }

    /// Whether the rows have the job with this ID. The first such search collects the sorted IDs of all their jobs in `ids`.
    fn has_job(&self, id: Option<JobId>, ids: &mut Option<Vec<JobId>>) -> Result<bool, Box<dyn Error>> {
        let Some(id) = id else { return Ok(false) };
        let ids = match ids {
            Some(ids) => ids,
            None => {
                let tables: Vec<_> =
                    self.db.run(|tx| self.tables.iter().map(|table| JobTable::of(tx, table)).collect())?;
                let (mut sorted, ids) = (self.rows.sorted(), ids.insert(Vec::new()));
                while let Some(row) = sorted.take()? {
                    ids.extend(tables[row.table].and_then(|jobs| jobs.id_of(&row.key)));
                }
                ids.sort_unstable();
                ids
            }
        };
        Ok(ids.binary_search(&id).is_ok())
    }

    fn next_batch(&self, pass: &mut Pass<'_>) -> Result<Vec<Item>, String> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while pass.failure.is_none()
            && batch.len() < BATCH_ROWS
            && bytes < BATCH_BYTES
            && let Some((row, _)) = self.duplicates.next(&mut pass.sorted)?
        {
            bytes += row.key.len() + row.value.len();
            batch.push(row);
        }
        Ok(batch)
    }

    /// Runs `work` on a batch. A put-back writes keys that applications are writing too, so a large batch could lose
    /// every attempt. Such a batch is split until its parts commit, and only a single row is tried again.
    fn transact_in_parts<T>(
        &self,
        batch: &[T],
        has_warned: &AtomicBool,
        work: &impl Fn(&mut Tx<'_>, &[T]) -> Result<Found, seriatim_kv::Error>,
    ) -> Result<Found, BoxError> {
        // Each row is decided by its own key, so a batch need not lose to a write of a key that it leaves alone.
        let isolation = Isolation::Snapshot;
        if self.command == Command::Import || batch.len() == 1 {
            return self.transact(isolation, RetryPolicy::default(), has_warned, |tx| work(tx, batch));
        }
        match self.transact(isolation, RetryPolicy::once(), has_warned, |tx| work(tx, batch)) {
            Err(error) if matches!(error.downcast_ref(), Some(seriatim_kv::Error::RetriesExhausted { .. })) => {}
            result => return result,
        }
        let mut found = Found::default();
        for part in batch.chunks(batch.len().div_ceil(PARTS)) {
            found.merge(self.transact_in_parts(part, has_warned, work)?);
        }
        Ok(found)
    }

    /// Runs a transaction, and retries it by `policy`. It waits for as long as the feed's tail is full, or the
    /// sequencer overloaded.
    fn transact<T>(
        &self,
        isolation: Isolation,
        policy: RetryPolicy,
        has_warned: &AtomicBool,
        work: impl Fn(&mut Tx<'_>) -> Result<T, seriatim_kv::Error>,
    ) -> Result<T, BoxError> {
        use seriatim_kv::Error::{Closure, RetriesExhausted};
        let command = self.command.name();
        let db = self.db.with_label(format!("seriatim tables {command}"));
        // The first attempt is alone, so that a wait is reported at once.
        let mut retry = RetryPolicy::once();
        loop {
            match db.run_with(RunOptions { isolation, retry, ..RunOptions::default() }, &work) {
                Err(RetriesExhausted { last, .. }) if let Some(pause) = last.retry_after() => {
                    if !has_warned.swap(true, Ordering::Relaxed) {
                        let why = chain(&last);
                        tracing::warn!("the {command} is held up: {}; let it wait, or repeat it later", escape(&why));
                    }
                    thread::sleep(pause);
                }
                Err(RetriesExhausted { .. }) if retry != policy => retry = policy,
                Err(Closure(reason)) => return Err(reason),
                result => return Ok(result?.value),
            }
        }
    }

    fn look_up(&self, tx: &mut Tx<'_>, step: Step, batch: &[Item]) -> Result<Found, seriatim_kv::Error> {
        let mut found = Found::default();
        for rows in batch.chunk_by(|one, next| one.table == next.table) {
            let table = &self.tables[rows[0].table];
            let keys = Vec::from_iter(rows.iter().map(|row| &row.key[..]));
            let values = transfer::get_many(tx, table, &keys)?;
            let job_table = JobTable::of(tx, table)?;
            let is_queue = job_table.is_some_and(JobTable::is_queue);
            let mut jobs = job_table.map(|it| it.jobs(tx, &keys)).transpose()?.unwrap_or_default().into_iter();
            let is_over = |time| matches!(step, Step::Compare(since) if since.elapsed() >= time);
            let may_have_expired = table.time_to_live().is_some_and(is_over);
            for (row, value) in rows.iter().zip(values) {
                let job = jobs.next().flatten();
                let has_expired = row.expires_ms.is_some_and(|ms| transfer::is_past(ms, tx.write_pointer()));
                let can_expire = table.time_to_live().is_some() || row.expires_ms.is_some();
                let expires_ms = row.expires_ms;
                // An export does not say whether a deadline is the key's own or follows from its table.
                let has_same_end = |life: Life| life.own_end_ms() == expires_ms || life.end_ms(table) == row.expires_ms;
                let is_to_write = match value {
                    // A row whose own time is over is left out, and does not replace what the table has.
                    _ if has_expired => {
                        found.expired += 1;
                        false
                    }
                    // A worker takes a job as soon as it is written. A repetition of the command would run the job again.
                    None if matches!(step, Step::Compare(_)) && is_queue => {
                        found.equal += 1;
                        false
                    }
                    None if job.as_ref().is_some_and(LoadedJob::has_moved) => {
                        found.different.add(|| name(table, &row.key));
                        self.existing == Existing::Overwrite
                    }
                    None if may_have_expired => {
                        found.expired += 1;
                        false
                    }
                    None => {
                        found.missing.add(|| name(table, &row.key));
                        found.missing_expiring += u64::from(can_expire);
                        true
                    }
                    Some((present, life)) if present.value == row.value && has_same_end(life) => {
                        found.equal += 1;
                        found.equal_expiring += u64::from(can_expire);
                        self.command == Command::Import && table.time_to_live().is_some() && row.expires_ms.is_none()
                    }
                    Some((_, life)) => {
                        found.different.add(|| name(table, &row.key));
                        found.different_expiring += u64::from(can_expire || life.own_end_ms().is_some());
                        self.existing == Existing::Overwrite
                    }
                };
                if is_to_write && is_queue {
                    transfer::check_job(table.name(), &row.key, can_expire)?;
                }
                if is_to_write && step == Step::Write {
                    transfer::put(tx, table, &row.key, &row.value, expires_ms)?;
                    job.iter().try_for_each(|job| job.record(tx))?;
                }
            }
        }
        match step == Step::Write && self.existing == Existing::Refuse && found.different.count > 0 {
            true => Err(seriatim_kv::Error::abort(refusal(&found.different))),
            false => Ok(found),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn put_back_gets_past_a_key_that_an_application_writes() {
        const BUSY: u8 = 37;
        let db = Db::in_memory().unwrap();
        let orders = Table::new("orders");
        db.run(|tx| tx.put(&orders, &[BUSY], b"new")).unwrap();
        let load = Load {
            db: &db,
            command: Command::PutBack,
            tables: &[],
            rows: &Spool::new(&std::env::temp_dir()).unwrap(),
            total: 0,
            duplicates: Duplicates::Refuse,
            existing: Existing::Overwrite,
        };
        let keys = Vec::from_iter(0..100);
        let found = load.transact_in_parts(&keys, &AtomicBool::new(false), &|tx, part: &[u8]| {
            part.iter().try_for_each(|key| tx.put(&orders, &[*key], b"old"))?;
            // The application is faster than any transaction with several rows.
            if part.len() > 1 && part.contains(&BUSY) {
                db.independent().run(|application| application.put(&orders, &[BUSY], b"new"))?;
            }
            Ok(Found { equal: part.len() as u64, ..Found::default() })
        });
        assert_eq!(found.unwrap().equal, 100, "only the parts that have committed are counted");
        for key in keys {
            assert_eq!(db.run(|tx| tx.get(&orders, &[key])).unwrap().as_deref(), Some(&b"old"[..]));
        }
    }
}
