//! The thread that measures the tables. `kv/src/hosted/sizes.rs` does the reading, whose amount for a table is limited.
//!
//! The thread works only while an admin looks at the sizes, and otherwise sleeps without a timer. After a first burst,
//! which makes a small database appear at once, it works for at most a twentieth of the time. A table is measured again
//! after a hundred times as long as its last measurement took, and not at all while nothing commits.
//!
//! A request for the metrics has only the tables of job queues measured. To find those, the thread reads the first keys of
//! each table.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use seriatim_core::CommitNumber;
use seriatim_kv::hosted::{Host, QueueSize, TableContent, TableSize};
use seriatim_kv::{Error, Table};

use crate::lock;

/// The thread works for this long after each request for the sizes.
const WATCHED_FOR: Duration = Duration::from_secs(15);
/// The thread measures the queues for this long after each request for them. Prometheus scrapes more often than that.
const QUEUES_WATCHED_FOR: Duration = Duration::from_secs(300);
/// The least time between two looks at the first keys of a table that has rows. Such a table hardly ever changes its use.
const RECOGNISE_AGAIN_AFTER: Duration = Duration::from_secs(60);
/// The thread rests for this many times as long as it has worked.
const REST_FACTOR: u32 = 19;
/// The rest that the thread may owe before it has to take any. It allows for 250 ms of work at once.
const REST_OWED_MAX: Duration = Duration::from_millis(250 * REST_FACTOR as u64);
/// Work is repeated after this many times as long as it took, but not sooner than [`REPEAT_AFTER_MIN`].
const REPEAT_FACTOR: u32 = 100;
const REPEAT_AFTER_MIN: Duration = Duration::from_secs(2);
/// The pause between two looks for work that is due.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The most tables that are listed: the first, by name. Of the others, only the tables of queues are measured.
const TABLES_MAX: usize = 1000;

/// The known sizes, and the signal for their thread.
#[derive(Default)]
pub(crate) struct Sizes {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    found: Findings,
    asked_at: Option<Instant>,
    queues_asked_at: Option<Instant>,
    /// The request that has last woken the thread.
    watched_since: Option<Instant>,
    /// The start of the last look that has found the list of tables current.
    listed_at: Option<Instant>,
    is_stopping: bool,
}

impl State {
    fn are_sizes_watched(&self) -> bool {
        self.asked_at.is_some_and(|at| at.elapsed() <= WATCHED_FOR)
    }

    fn is_watched(&self) -> bool {
        self.are_sizes_watched() || self.queues_asked_at.is_some_and(|at| at.elapsed() <= QUEUES_WATCHED_FOR)
    }

    /// Call it before the time of the request is stored.
    fn note_request(&mut self) {
        if !self.is_watched() {
            self.watched_since = Some(Instant::now());
        }
    }
}

/// All tables, for a caller that looks for the queues among them.
pub(crate) struct QueueFindings<'a> {
    pub tables: &'a BTreeMap<String, KnownTable>,
    /// The time since which the thread has kept the sizes of queues current.
    pub watched_since: Option<Instant>,
    /// Whether the list of tables has been current at some moment since then.
    pub is_listed: bool,
}

/// All that is known of the tables.
#[derive(Default)]
pub(crate) struct Findings {
    /// The number of tables, which may exceed the length of `tables`. `None` until the tables have been listed.
    pub count: Option<usize>,
    pub tables: BTreeMap<String, KnownTable>,
    /// The reason of the latest failure, until a table is measured or all failed work has been repeated.
    pub problem: Option<String>,
}

#[derive(Clone)]
pub(crate) struct KnownTable {
    pub table: Table,
    /// `None` until the table has been measured.
    pub size: Option<TableSize>,
    /// The last attempt to measure the table.
    attempt: Option<Attempt>,
    /// The time at which `size` was last known to be current.
    pub measured_at: Option<Instant>,
    /// `None` until the table's mark has been looked up.
    pub content: Option<TableContent>,
    /// The last attempt to look it up.
    recognition: Option<Attempt>,
    /// See [`QueueSize::unattended_from_ms`]. Always `None` for a table without jobs.
    pub unattended_from_ms: Option<u64>,
}

impl KnownTable {
    fn new(table: Table) -> KnownTable {
        KnownTable {
            table,
            size: None,
            attempt: None,
            measured_at: None,
            content: None,
            recognition: None,
            unattended_from_ms: None,
        }
    }

    fn has_jobs(&self) -> bool {
        self.content.is_some_and(TableContent::has_jobs)
    }

    /// `is_busy` says whether anything has committed since the last look. Without that condition, a database would be
    /// read a minute after its last commit.
    fn is_recognition_due(&self, last_commit: CommitNumber, is_busy: bool) -> bool {
        let is_settled = self.content.is_some_and(|content| content != TableContent::Nothing);
        let has_failed = self.recognition.is_some_and(|last| last.after_commit.is_none());
        let has_rested = self.recognition.is_none_or(|last| Instant::now() >= last.due_at + RECOGNISE_AGAIN_AFTER);
        Attempt::is_due(self.recognition, last_commit) && (!is_settled || has_failed || (is_busy && has_rested))
    }

    fn set_content(&mut self, content: TableContent) {
        if self.content == Some(content) {
            return;
        }
        self.content = Some(content);
        if self.has_jobs() {
            // An earlier measurement has not looked for the oldest job.
            (self.size, self.attempt, self.measured_at) = (None, None, None);
        }
    }
}

/// What the thread remembers from one look for work to the next.
#[derive(Default)]
struct LastLook {
    /// The last attempt to list the tables.
    listing: Option<Attempt>,
    last_commit: CommitNumber,
}

/// A piece of work that was done.
#[derive(Clone, Copy)]
struct Attempt {
    /// The time from which the work may be repeated.
    due_at: Instant,
    /// The database's last commit before the work. `None` if the work has failed.
    after_commit: Option<CommitNumber>,
}

impl Attempt {
    /// The record of work that has taken `took`, and ends now.
    fn new(took: Duration, after_commit: Option<CommitNumber>) -> Attempt {
        Attempt { due_at: Instant::now() + REPEAT_AFTER_MIN.max(REPEAT_FACTOR * took), after_commit }
    }

    fn is_due(attempt: Option<Attempt>, last_commit: CommitNumber) -> bool {
        attempt.is_none_or(|attempt| attempt.after_commit != Some(last_commit) && Instant::now() >= attempt.due_at)
    }
}

impl Sizes {
    /// The sizes as far as they are known. The thread keeps them current for a while from now on.
    pub fn ask(&self) -> Findings {
        let mut state = lock(&self.state);
        state.note_request();
        state.asked_at = Some(Instant::now());
        self.changed.notify_all();
        let Findings { count, tables, problem } = &state.found;
        let tables = tables.iter().take(TABLES_MAX).map(|(name, known)| (name.clone(), known.clone())).collect();
        Findings { count: *count, tables, problem: problem.clone() }
    }

    /// Calls `read` under the lock. The thread keeps the sizes of queues current for a while from now on.
    pub fn ask_for_queues<T>(&self, read: impl FnOnce(&QueueFindings<'_>) -> T) -> T {
        let mut state = lock(&self.state);
        state.note_request();
        state.queues_asked_at = Some(Instant::now());
        self.changed.notify_all();
        let State { found, watched_since, listed_at, .. } = &*state;
        read(&QueueFindings {
            tables: &found.tables,
            watched_since: *watched_since,
            is_listed: listed_at >= watched_since,
        })
    }

    /// Ends [`Sizes::run`], as soon as its current read has returned.
    pub fn stop(&self) {
        lock(&self.state).is_stopping = true;
        self.changed.notify_all();
    }

    /// The life of the thread.
    pub fn run(&self, host: &Host) {
        let mut pace = Pace::new(self);
        let mut last_look = LastLook::default();
        while self.rest(Duration::ZERO).is_continue() {
            if let Err(error) = self.update(host, &mut last_look, &mut pace) {
                lock(&self.state).found.problem = Some(error.to_string());
            }
            if self.rest(LOOK_EVERY).is_break() {
                return;
            }
        }
    }

    /// Sleeps for `time`, and then until somebody looks at the sizes. Breaks if the server stops.
    fn rest(&self, time: Duration) -> ControlFlow<()> {
        let rested = self.changed.wait_timeout_while(lock(&self.state), time, |state| !state.is_stopping);
        let (state, _) = rested.unwrap_or_else(PoisonError::into_inner);
        let is_unwatched = |state: &mut State| !state.is_stopping && !state.is_watched();
        let state = self.changed.wait_while(state, is_unwatched).unwrap_or_else(PoisonError::into_inner);
        if state.is_stopping { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    /// Lists the tables, recognises the queues and measures each table, as far as that is due.
    fn update(&self, host: &Host, last_look: &mut LastLook, pace: &mut Pace<'_>) -> Result<(), Error> {
        let looked_at = Instant::now();
        let last_commit = host.last_commit()?;
        let is_busy = std::mem::replace(&mut last_look.last_commit, last_commit) != last_commit;
        let listing = &mut last_look.listing;
        if Attempt::is_due(*listing, last_commit) {
            pace.start();
            let listed = host.tables_to_measure();
            if lock(&self.state).found.count.is_none() {
                // Only the first list searches between all tables for rows without a kind. Resting for that search
                // would keep the page of a database with many tables empty.
                pace.start();
            }
            *listing = Some(pace.finish(listed.is_ok().then_some(last_commit)));
            self.set_tables(listed?);
        }
        if self.recognise_queues(host, last_commit, is_busy, pace)?.is_break() {
            return Ok(());
        }
        if listing.is_some_and(|listing| listing.after_commit == Some(last_commit)) {
            lock(&self.state).listed_at = Some(looked_at);
        }
        for (table, has_jobs) in self.due_tables(last_commit, looked_at) {
            if !has_jobs && !lock(&self.state).are_sizes_watched() {
                continue;
            }
            let began = Instant::now();
            pace.start();
            let measured = match has_jobs {
                true => host.measure_queue(&table, &mut || pace.pause()),
                false => host
                    .measure(&table, &mut || pace.pause())
                    .map(|size| size.map(|size| QueueSize { size, unattended_from_ms: None })),
            };
            let attempt = pace.finish(measured.is_ok().then_some(last_commit));
            let mut state = lock(&self.state);
            let Some(known) = state.found.tables.get_mut(table.name()) else { continue };
            known.attempt = Some(attempt);
            let Some(QueueSize { size, unattended_from_ms }) = measured? else { return Ok(()) };
            known.size = Some(size);
            known.unattended_from_ms = unattended_from_ms;
            known.measured_at = Some(began);
            state.found.problem = None;
        }
        let found = &mut lock(&self.state).found;
        let mut attempts =
            found.tables.values().flat_map(|known| [known.attempt, known.recognition]).flatten().chain(*listing);
        if attempts.all(|attempt| attempt.after_commit.is_some()) {
            found.problem = None;
        }
        Ok(())
    }

    /// Reads the first keys of the tables for which that is due. Breaks if the server stops.
    fn recognise_queues(
        &self,
        host: &Host,
        last_commit: CommitNumber,
        is_busy: bool,
        pace: &mut Pace<'_>,
    ) -> Result<ControlFlow<()>, Error> {
        let state = lock(&self.state);
        let due = state.found.tables.values().filter(|known| known.is_recognition_due(last_commit, is_busy));
        let due = Vec::from_iter(due.map(|known| known.table.clone()));
        drop(state);
        for table in due {
            pace.start();
            if pace.pause().is_break() {
                return Ok(ControlFlow::Break(()));
            }
            let content = host.content_of(&table);
            let attempt = pace.finish(content.is_ok().then_some(last_commit));
            let mut state = lock(&self.state);
            let Some(known) = state.found.tables.get_mut(table.name()) else { continue };
            known.recognition = Some(attempt);
            known.set_content(content?);
        }
        Ok(ControlFlow::Continue(()))
    }

    fn set_tables(&self, tables: Vec<Table>) {
        let found = &mut lock(&self.state).found;
        let mut before = std::mem::take(&mut found.tables);
        found.count = Some(tables.len());
        for table in tables {
            let name = table.name().to_owned();
            let known = before.remove(&name).filter(|known| known.table == table);
            found.tables.insert(name, known.unwrap_or_else(|| KnownTable::new(table)));
        }
    }

    /// The tables to measure, each with whether it has jobs. Those without a size come first. A size from after
    /// `last_commit` is still current at `now`.
    fn due_tables(&self, last_commit: CommitNumber, now: Instant) -> Vec<(Table, bool)> {
        let tables = &mut lock(&self.state).found.tables;
        let is_current = |attempt: Attempt| attempt.after_commit == Some(last_commit);
        for known in tables.values_mut().filter(|known| known.attempt.is_some_and(is_current)) {
            known.measured_at = known.size.map(|_| now);
        }
        let wanted = tables.values().enumerate().filter(|(index, known)| *index < TABLES_MAX || known.has_jobs());
        let mut due = Vec::from_iter(wanted.map(|(_, known)| known));
        due.retain(|known| Attempt::is_due(known.attempt, last_commit));
        due.sort_by_key(|known| known.attempt.map(|attempt| attempt.due_at));
        due.into_iter().map(|known| (known.table.clone(), known.has_jobs())).collect()
    }
}

/// Limits the share of the time in which the thread works.
struct Pace<'a> {
    sizes: &'a Sizes,
    /// The start of the work that is not accounted for yet.
    working_since: Instant,
    /// The time that the current piece of work has taken, without its rests.
    worked: Duration,
    /// The time at which all work so far will have had its rest.
    rested_at: Instant,
}

impl<'a> Pace<'a> {
    fn new(sizes: &'a Sizes) -> Pace<'a> {
        Pace { sizes, working_since: Instant::now(), worked: Duration::ZERO, rested_at: Instant::now() }
    }

    fn start(&mut self) {
        self.working_since = Instant::now();
        self.worked = Duration::ZERO;
    }

    /// Rests if too much rest is owed, and while nobody looks. Breaks if the server stops.
    fn pause(&mut self) -> ControlFlow<()> {
        self.account();
        let owed = self.rested_at.saturating_duration_since(Instant::now());
        let flow = self.sizes.rest(owed.saturating_sub(REST_OWED_MAX));
        self.working_since = Instant::now();
        flow
    }

    /// Ends the work since [`Pace::start`]. `after_commit` is `None` if its last read has failed.
    ///
    /// A failed read may have waited for a store's timeout. If that wait counted as work, the page would show the failure
    /// for minutes after the store is back.
    fn finish(&mut self, after_commit: Option<CommitNumber>) -> Attempt {
        if after_commit.is_none() {
            return Attempt::new(Duration::ZERO, None);
        }
        self.account();
        Attempt::new(self.worked, after_commit)
    }

    fn account(&mut self) {
        let now = Instant::now();
        let took = now - std::mem::replace(&mut self.working_since, now);
        self.worked += took;
        self.rested_at = self.rested_at.max(now) + REST_FACTOR * took;
    }
}
