//! What other threads ask of the worker, and what the worker reports to them. This file does no I/O.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use lsm_tree::TableId;

use super::scrub::FIRST_PAUSE;

/// The pause after a failed flush.
const FLUSH_REST: Duration = Duration::from_millis(500);
/// The pause after a damaged table could not be replaced.
const EXAMINATION_REST: Duration = Duration::from_secs(5);
/// The longest pause before the worker returns to such a table by itself.
const POSTPONEMENT_MAX: Duration = Duration::from_secs(120);
/// The first and the longest pause after a failed compaction, which may have written much before it failed.
const COMPACTION_REST_MIN: Duration = Duration::from_secs(1);
const COMPACTION_REST_MAX: Duration = Duration::from_secs(120);
/// The pause after a compaction has lacked room. Nothing tells the worker when another program frees space.
const NO_ROOM_REST: Duration = Duration::from_secs(1);
/// The longest time between two flushes under a light load. Each flush adds a table, which compactions have to merge.
const FLUSH_PAUSE_MAX: Duration = Duration::from_secs(300);
/// The time between two such flushes is also at most the time since the opening, divided by this. So a program that
/// runs briefly leaves little for its successor to apply again.
const UPTIME_PER_FLUSH_PAUSE: u32 = 4;

/// The next thing for the worker to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Job {
    Flush,
    /// Find out whether this table is damaged, and replace it if it is.
    Examine(TableId),
    Rewrite,
    Compact,
    Scrub,
    /// Wait for a change, but at most for this time.
    Wait(Duration),
    End,
}

/// What an attempt to compact has done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Compacted {
    Some,
    Nothing,
    /// A compaction is due, but does not fit on the volume.
    NoRoom,
}

/// The last attempt at a kind of job, if that has failed.
struct Failure {
    kind: ErrorKind,
    message: String,
    rest: Duration,
    retry_at: Instant,
}

impl Failure {
    fn new(error: &io::Error, rest: Duration) -> Failure {
        Failure { kind: error.kind(), message: error.to_string(), rest, retry_at: Instant::now() + rest }
    }
}

fn result_of(failure: Option<&Failure>) -> io::Result<()> {
    failure.map_or(Ok(()), |Failure { kind, message, .. }| Err(io::Error::new(*kind, message.clone())))
}

/// The time until a job may be tried again. `None` if the job may be tried now.
fn rest_after(failure: Option<&Failure>) -> Option<Duration> {
    failure?.retry_at.checked_duration_since(Instant::now())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Life {
    Open,
    Closing,
    /// The store is closing, and the worker has begun its last flush.
    LastFlush,
    Ended,
}

pub(super) struct Requests {
    life: Life,
    opened_at: Instant,
    /// Until its first write, a process changes no file, unless it asks for a flush or a rewrite.
    has_written: bool,
    written_bytes: u64,
    wanted_position: u64,
    flushed_position: u64,
    flushed_at: Instant,
    failed_flushes: u64,
    flush_failure: Option<Failure>,
    /// Whether the tables have changed since the worker last found nothing to compact.
    may_need_compaction: bool,
    compaction_failure: Option<Failure>,
    lacks_room_to_compact: bool,
    /// When to try a compaction again that has lacked room, unless a flush comes first.
    look_for_room_at: Option<Instant>,
    is_rewrite_wanted: bool,
    is_rewrite_running: bool,
    /// Whether the last rewrite has failed, or has only purged the tables.
    has_rewrite_failed: bool,
    /// The tables that are yet to be examined. The first stays here while it is examined.
    suspects: VecDeque<TableId>,
    examination_failure: Option<Failure>,
    /// The suspects for which no caller is waiting: those of the scrub, and those whose examination has failed.
    postponed: VecDeque<TableId>,
    /// The pause after the last failed examination. It grows until a table is replaced.
    postponement: Duration,
    pub postponed_until: Instant,
    /// Whether the files of the current view may be gone.
    pub is_replacing: bool,
    /// Whether a flush is due in the middle of another job, and waits for the room that this job may free.
    pub does_flush_lack_room: bool,
    pub damage_found_at: Option<Instant>,
    pub scrub_at: Instant,
}

impl Requests {
    pub fn new(flushed_position: u64) -> Requests {
        Requests {
            life: Life::Open,
            opened_at: Instant::now(),
            has_written: false,
            written_bytes: 0,
            wanted_position: 0,
            flushed_position,
            flushed_at: Instant::now(),
            failed_flushes: 0,
            flush_failure: None,
            may_need_compaction: false,
            compaction_failure: None,
            lacks_room_to_compact: false,
            look_for_room_at: None,
            is_rewrite_wanted: false,
            is_rewrite_running: false,
            has_rewrite_failed: false,
            suspects: VecDeque::new(),
            examination_failure: None,
            postponed: VecDeque::new(),
            postponement: Duration::ZERO,
            postponed_until: Instant::now(),
            is_replacing: false,
            does_flush_lack_room: false,
            damage_found_at: None,
            scrub_at: Instant::now() + FIRST_PAUSE,
        }
    }

    /// Returns whether this is the first write, which the worker has to learn of.
    pub fn note_write(&mut self, bytes: u64) -> bool {
        self.written_bytes += bytes;
        let is_first = !std::mem::replace(&mut self.has_written, true);
        self.may_need_compaction |= is_first;
        is_first
    }

    /// The bytes of all writes since the opening.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Returns whether the request is new to the worker.
    pub fn ask_for_flush(&mut self, position: u64) -> bool {
        let is_new = position > self.wanted_position.max(self.flushed_position);
        self.wanted_position = self.wanted_position.max(position);
        is_new
    }

    pub fn ask_for_rewrite(&mut self) {
        self.is_rewrite_wanted = true;
    }

    /// Asks the worker to examine these tables. Returns false if there are none, or if an examination has just failed.
    pub fn suspect(&mut self, tables: &[TableId]) -> bool {
        if tables.is_empty() || rest_after(self.examination_failure.as_ref()).is_some() {
            return false;
        }
        let new = Vec::from_iter(tables.iter().filter(|id| !self.suspects.contains(id)));
        self.suspects.extend(new);
        true
    }

    /// Asks the worker to examine a table between two jobs, and again after each failure.
    pub fn postpone(&mut self, table: TableId) {
        if !self.postponed.contains(&table) {
            self.postponed.push_back(table);
        }
    }

    /// Call this when the first suspect has proved damaged, before it is replaced. The other tables were suspected of the
    /// same damage. The replacement wakes each waiting call, which names its suspects again if it needs to.
    pub fn clear_other_suspects(&mut self) {
        self.suspects.truncate(1);
    }

    /// Whether a table may be about to be replaced.
    pub fn is_examining(&self) -> bool {
        (self.is_replacing || !self.suspects.is_empty()) && !self.is_closing()
    }

    /// The result of the last examination.
    pub fn examination_result(&self) -> io::Result<()> {
        result_of(self.examination_failure.as_ref())
    }

    /// Whether a long job must give up, because the store is closing or a reader may be waiting for an examination.
    pub fn must_interrupt(&self) -> bool {
        self.is_closing() || !self.suspects.is_empty()
    }

    /// Asks the worker to end. `position` is that of the last write.
    pub fn close(&mut self, position: u64) {
        if self.has_written {
            self.ask_for_flush(position);
        }
        if self.life == Life::Open {
            self.life = Life::Closing;
        }
    }

    pub fn is_closing(&self) -> bool {
        self.life != Life::Open
    }

    pub fn has_worker_ended(&self) -> bool {
        self.life == Life::Ended
    }

    pub fn is_flushed_to(&self, position: u64) -> bool {
        self.flushed_position >= position
    }

    pub fn is_flush_overdue(&self) -> bool {
        self.flushed_at.elapsed() >= FLUSH_PAUSE_MAX.min(self.opened_at.elapsed() / UPTIME_PER_FLUSH_PAUSE)
    }

    pub fn failed_flushes(&self) -> u64 {
        self.failed_flushes
    }

    /// The result of the last attempt to flush.
    pub fn flush_result(&self) -> io::Result<()> {
        result_of(self.flush_failure.as_ref())
    }

    /// Whether the last attempt to compact has succeeded, so that a writer gains by waiting for compactions.
    pub fn can_compact(&self) -> bool {
        !self.has_compaction_failed() && !self.lacks_room_to_compact
    }

    pub fn has_compaction_failed(&self) -> bool {
        self.compaction_failure.is_some()
    }

    pub fn is_rewriting(&self) -> bool {
        (self.is_rewrite_wanted || self.is_rewrite_running) && !self.has_worker_ended()
    }

    pub fn has_rewrite_failed(&self) -> bool {
        self.has_rewrite_failed
    }

    /// Whether the worker should flush now. `is_memtable_due` says whether a memtable is sealed or full.
    pub fn is_flush_due(&self, is_memtable_due: bool) -> bool {
        self.needs_flush(is_memtable_due) && rest_after(self.flush_failure.as_ref()).is_none()
    }

    fn needs_flush(&self, is_memtable_due: bool) -> bool {
        let has_failed = self.flush_failure.is_some();
        (is_memtable_due && self.has_written) || !self.is_flushed_to(self.wanted_position) || has_failed
    }

    /// Chooses the worker's next job, and counts that job as begun.
    pub fn take_job(&mut self, is_memtable_due: bool) -> Job {
        let needs_flush = self.needs_flush(is_memtable_due);
        if self.is_closing() {
            let has_failed = self.life == Life::LastFlush && self.flush_failure.is_some();
            self.life = Life::LastFlush;
            return if needs_flush && !has_failed { Job::Flush } else { Job::End };
        }
        if self.is_flush_due(is_memtable_due) {
            return Job::Flush;
        }
        let now = Instant::now();
        if self.suspects.is_empty() && self.postponed_until <= now {
            self.suspects.extend(self.postponed.pop_front());
        }
        if let Some(suspect) = self.suspects.front() {
            return Job::Examine(*suspect);
        }
        if std::mem::take(&mut self.is_rewrite_wanted) {
            self.is_rewrite_running = true;
            return Job::Rewrite;
        }
        self.may_need_compaction |= self.look_for_room_at.take_if(|at| *at <= now).is_some();
        let room_rest = self.look_for_room_at.map(|at| at - now);
        let compaction_rest = rest_after(self.compaction_failure.as_ref());
        if self.may_need_compaction && compaction_rest.is_none() {
            self.may_need_compaction = false;
            return Job::Compact;
        }
        let flush_rest = needs_flush.then(|| rest_after(self.flush_failure.as_ref()).unwrap_or_default());
        let Some(scrub_rest) = self.scrub_at.checked_duration_since(Instant::now()) else { return Job::Scrub };
        let examination_rest = self.postponed.front().map(|_| self.postponed_until - now);
        let rests = [flush_rest, compaction_rest, room_rest, examination_rest];
        Job::Wait(rests.into_iter().flatten().fold(scrub_rest, Duration::min))
    }

    /// Notes the position that a flush has reached, or the flush's failure.
    pub fn note_flush(&mut self, result: &io::Result<u64>) {
        self.flush_failure = result.as_ref().err().map(|error| Failure::new(error, FLUSH_REST));
        match result {
            Ok(position) => {
                self.flushed_position = *position;
                self.flushed_at = Instant::now();
                self.may_need_compaction = true;
            }
            Err(error) => {
                self.failed_flushes += 1;
                self.may_need_compaction |= error.kind() == ErrorKind::StorageFull;
            }
        }
    }

    /// Notes whether the first suspect was damaged and is replaced, or why the examination has failed.
    pub fn note_examination(&mut self, result: &io::Result<bool>) {
        self.examination_failure = result.as_ref().err().map(|error| Failure::new(error, EXAMINATION_REST));
        let examined = self.suspects.pop_front();
        if let (Some(table), Err(_)) = (examined, result) {
            self.suspects.clear();
            self.postpone(table);
            self.postponement = (2 * self.postponement).clamp(EXAMINATION_REST, POSTPONEMENT_MAX);
            self.postponed_until = Instant::now() + self.postponement;
        }
        if matches!(result, Ok(true)) {
            self.postponement = Duration::ZERO;
            self.compaction_failure = None;
            self.is_rewrite_wanted |= std::mem::take(&mut self.has_rewrite_failed);
        }
    }

    pub fn note_compaction(&mut self, result: &io::Result<Compacted>) {
        let last_rest = self.compaction_failure.take().map_or(Duration::ZERO, |failure| failure.rest);
        let rest = (2 * last_rest).clamp(COMPACTION_REST_MIN, COMPACTION_REST_MAX);
        let failure = result.as_ref().err().filter(|error| error.kind() != ErrorKind::Interrupted);
        self.compaction_failure = failure.map(|error| Failure::new(error, rest));
        self.lacks_room_to_compact = matches!(result, Ok(Compacted::NoRoom));
        let must_retry = self.lacks_room_to_compact && self.has_written;
        self.look_for_room_at = must_retry.then(|| Instant::now() + NO_ROOM_REST);
        self.may_need_compaction |= matches!(result, Ok(Compacted::Some) | Err(_));
    }

    /// Notes whether a rewrite has merged all tables, or its failure.
    pub fn note_rewrite(&mut self, result: &io::Result<bool>) {
        let has_given_way = result.as_ref().is_err_and(|error| error.kind() == ErrorKind::Interrupted);
        self.is_rewrite_running = false;
        self.is_rewrite_wanted |= has_given_way && !self.suspects.is_empty();
        self.has_rewrite_failed = !has_given_way && !matches!(result, Ok(true));
        self.may_need_compaction |= self.has_written;
    }

    /// Notes that the worker has ended, as it also does by a panic. No thread must wait for the worker afterwards.
    pub fn note_end(&mut self) {
        self.life = Life::Ended;
        self.note_flush(&Err(io::Error::other("the store's background thread has ended: restart the process")));
    }
}
