//! Recovery: from a data directory to a sequencer that can serve.
//!
//! Recovery loads the newest image and applies the groups after it in order; it decides nothing. The new run then logs
//! its start mark: an [`Event::Start`], which excludes the pointers that the previous run left unaccounted, and the
//! first pointer window. Clients are served only after that group is durable.
//!
//! The original of a copied directory may have logged more commits, whose numbers the copy uses again. So the first start mark of a copy
//! also starts a timeline in each feed. The directory is marked as an original only after that, so a crash in between repeats it.

mod continuation;
mod cut_log;
mod exclusion;
pub(crate) mod injected_bugs;
pub(crate) mod loss;
#[cfg(feature = "cluster")]
pub(crate) mod member;
pub mod memory_check;
pub(crate) mod restoration;
pub(crate) mod saved_state;
mod start_time;

use std::error::Error;
use std::time::Duration;

use seriatim_core::event::Event;
use seriatim_core::{CommitNumber, Published, RecoveredConflicts, Runs, SliceRecord};
use seriatim_quorum::{Quorum, Solo};
use seriatim_wal::{Log, OpenError, Recovered, SequencerId, Storage};

use self::start_time::StartTime;
use crate::append_guard::AppendGuard;
use crate::clock::{Clock, Now, Times};
use crate::failure::{Failure, StartError};
use crate::history::History;
use crate::options::Options;
use crate::replay::{apply_group, index_commits, index_slices, oldest_checked_snapshot, replay_error};
use crate::run::{Run, StartMark, stamp};

/// Interval between progress reports of a long replay.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);
/// Larger tails than this may not fit into a small container.
pub(crate) const SMALL_TAILS_BYTES_MAX: u64 = 16 << 20;

/// The result of recovery.
pub struct Ready<S: Storage> {
    pub(crate) history: History,
    pub(crate) run: Run,
    pub(crate) published: Published,
    pub(crate) log: Quorum<S>,
    pub(crate) times: Option<Times>,
    pub(crate) store: SequencerId,
    pub(crate) shadow_replay: bool,
    /// See [`Replayed::had_large_tails`].
    pub(crate) had_large_tails: bool,
    pub(crate) report: RecoveryReport,
}

impl<S: Storage> Ready<S> {
    /// What stays with the owner of the group commit. Call it once.
    pub fn take_report_and_times(&mut self) -> (RecoveryReport, Times) {
        (std::mem::take(&mut self.report), self.times.take().expect("recovery sets the times"))
    }
}

/// A summary of recovery, for the operator.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RecoveryReport {
    /// The directory was empty: this is a new sequencer.
    pub new_store: bool,
    /// Commit number of the image that recovery started from.
    pub image: Option<u64>,
    /// Commits replayed after it.
    pub commits: u64,
    /// Transactions that were open and still are.
    pub open: u64,
    /// The previous process stopped cleanly.
    pub clean: bool,
    /// Notes for the operator, such as dropped incomplete groups and skipped damaged images.
    pub notes: Vec<String>,
    /// The address for members, the address for clients and the rack with which the log lists this member, if it has
    /// restarted without joining. Not a stable API.
    #[doc(hidden)]
    pub listed_as: Option<[String; 3]>,
}

/// A log that is open and replayed. This run has written no record yet.
struct Opened<S: Storage> {
    history: History,
    log: Log<S>,
    replayed: Replayed,
    store: SequencerId,
    boot: u64,
    start_time: StartTime,
    /// Whether the directory is a copy whose feeds have yet to start new timelines.
    must_fork: bool,
    /// Whether the append guard also replays each record on a second state.
    shadow_replay: bool,
}

/// Opens the log, replays it, and makes this run's start mark durable. A cluster member starts as a follower instead.
pub fn recover<S: Storage>(
    storage: S,
    options: &Options,
    clock: &impl Clock,
    shadow_replay: bool,
) -> Result<Ready<S>, StartError> {
    recover_if(storage, options, clock, shadow_replay, &|_, _| Ok(()))
}

/// Accepts or rejects the state that a log was replayed to.
pub(crate) type Check<'c> = dyn Fn(&Published, &RecoveryReport) -> Result<(), Box<dyn Error + Send + Sync>> + 'c;

/// As [`recover`], unless `check` fails. Nothing is written before it has passed.
pub(crate) fn recover_if<S: Storage>(
    storage: S,
    options: &Options,
    clock: &impl Clock,
    shadow_replay: bool,
    check: &Check<'_>,
) -> Result<Ready<S>, StartError> {
    let mut opened = open(storage, options, clock, shadow_replay, &|log, history| {
        let replayed = replay(log, history, options, clock, |_| ())?;
        cut_log::refuse_loss(log, history, &replayed)?;
        check(&replayed.published, &replayed.report).map_err(StartError::Rejected)?;
        Ok(replayed)
    })?;
    #[cfg(feature = "cluster")]
    if member::is_member(&opened.replayed, options)? {
        return member::start_as_follower(opened, options, clock);
    }
    let (mark, times) = opened.write_mark(options, clock)?;
    opened.into_ready(mark, times, options)
}

/// Rebuilds the state from a log, and records the entries that the history lacks.
type Replay<'r> = dyn Fn(&Recovered, &History) -> Result<Replayed, StartError> + 'r;

/// Opens the log and replays it, after checking the limits and the memory. Then compares the clock with the log.
fn open<S: Storage>(
    mut storage: S,
    options: &Options,
    clock: &impl Clock,
    shadow_replay: bool,
    replay: &Replay<'_>,
) -> Result<Opened<S>, StartError> {
    options.limits.check()?;
    memory_check::check_all(&options.limits, memory_check::log_bytes(&storage, &options.log))?;
    let boot = storage.random().max(1);
    let mut log_options = options.log.clone();
    log_options.created_ms = clock.wall_ms();
    // Only the replay shows whether the log is a member's, which may go on after a loss.
    log_options.allows_loss = true;
    let history_files = storage.history();
    let (log, recovered, (mut replayed, mut history)) = Log::try_open_with(storage, log_options, |recovered| {
        let history = History::open(history_files);
        replay(recovered, &history).map(|replayed| (replayed, history))
    })?;
    // The log repairs its identity file only after the replay.
    replayed.report.notes.splice(..0, recovered.notes());
    if options.read_only_history {
        history.make_read_only();
    }
    history.fit_to(&mut replayed.published);
    if options.limits.large_pages {
        // Before reading the clock, because this can take as long as the first pointer window lasts.
        replayed.conflicts.take_memory();
    }
    #[cfg(feature = "cluster")]
    let is_member = replayed.raft_state.member()?.is_some();
    #[cfg(not(feature = "cluster"))]
    let is_member = false;
    // A member's clock does not decide the time that is logged, and a member gets what a copy lacks from the others.
    let start_time = match is_member {
        true => StartTime::Clock,
        false => StartTime::choose(recovered.latest_time_ms(), clock.wall_ms(), options, &mut replayed.report.notes),
    };
    let must_fork = !is_member && is_copy_with_feeds(&log, &replayed)?;
    if must_fork {
        warn!("the data directory is a copy: its feeds start new timelines, and their consumers are told of a restore");
    }
    Ok(Opened { history, log, replayed, store: recovered.store, boot, start_time, must_fork, shadow_replay })
}

fn is_copy_with_feeds(log: &Log<impl Storage>, replayed: &Replayed) -> Result<bool, StartError> {
    let unreadable =
        |source| OpenError::Io { action: "read the file `origin` in", file: log.storage().directory(), source };
    Ok(!replayed.published.feeds().is_empty() && log.storage().is_copy().map_err(unreadable)?)
}

impl<S: Storage> Opened<S> {
    /// Makes the start mark durable, and a longer pointer window too if that write used up the first one.
    fn write_mark(&mut self, options: &Options, clock: &impl Clock) -> Result<(StartMark, Times), StartError> {
        let mut times = self.start_time.times(clock, self.replayed.published.time());
        let now = times.look(clock);
        let mut mark = StartMark::new(&self.replayed.published, self.boot, now);
        if self.must_fork {
            mark = mark.on_new_timelines(self.boot);
        }
        let mut events = mark.events(&self.replayed.published, options, now);
        events.extend(self.must_fork.then(Published::copy_event));
        let published = &self.replayed.published;
        // A new database gets its feed during the first run.
        if options.marks_runs && (!published.feeds().is_empty() || published.csn().0 == 0) {
            let runs = Runs::of(published.stores().bookmarks().map(|(name, _)| name));
            events.extend(runs.start_events(published.csn(), self.boot as u32, now.wall_ms));
        }
        self.write_group(&events, now, options)?;
        // A full disk must not prevent the start. With the earlier mark, a copy only forks once more.
        if let Err(error) = self.log.storage().mark_as_original() {
            warn!("cannot mark {} as the original directory: {error}", self.log.storage().directory());
        }
        let now = times.look(clock);
        if mark.is_short(now) {
            mark = mark.with_longer_window(now);
            self.write_group(&[mark.window()], now, options)?;
        }
        Ok((mark, times))
    }

    /// Writes events as one group, waits until it is durable, and applies it.
    fn write_group(&mut self, events: &[Event], now: Now, options: &Options) -> Result<(), StartError> {
        let (log, published) = (&mut self.log, &mut self.replayed.published);
        let needed_bytes = log.storage().initial_segment_bytes().unwrap_or(options.log.segment_bytes);
        for (kind, payload) in AppendGuard::encode_group(published, events, self.shadow_replay)? {
            log.append(kind, &payload).map_err(|source| StartError::FirstGroup { needed_bytes, source })?;
        }
        let stamp = stamp(published.csn(), 0, now);
        while log.submit(&stamp).map_err(StartError::FirstSubmit)?.is_none() {
            // A shortage may show only after the append, and may never end.
            log.check_room(log.open_bytes()).map_err(|source| StartError::FirstGroup { needed_bytes, source })?;
            log.wait().map_err(Failure::from)?;
        }
        while log.is_in_flight() {
            if let Some(group) = log.wait().map_err(Failure::from)? {
                apply_group(published, &group, |_| {}).map_err(|(_, error)| Failure::Replay(error))?;
            }
        }
        Ok(())
    }

    /// Builds the decided state of a standalone server whose start mark is durable.
    fn into_ready(self, mark: StartMark, times: Times, options: &Options) -> Result<Ready<S>, StartError> {
        let Opened { history, log, replayed, store, shadow_replay, .. } = self;
        let Replayed { mut published, conflicts, had_large_tails, report, .. } = replayed;
        memory_check::check_tables(&options.limits)?;
        let run = mark.serve(&mut published, options.limits.clone(), conflicts);
        let log = Quorum::Solo(Solo::new(log));
        Ok(Ready { history, run, published, log, times: Some(times), store, shadow_replay, had_large_tails, report })
    }
}

/// The state rebuilt from the log.
pub(crate) struct Replayed {
    pub published: Published,
    pub conflicts: RecoveredConflicts,
    /// Whether the tails have exceeded [`SMALL_TAILS_BYTES_MAX`] at some point of the replay.
    pub had_large_tails: bool,
    pub report: RecoveryReport,
    /// Raft's persistent state.
    #[cfg(feature = "cluster")]
    pub raft_state: seriatim_quorum::raft::Memory,
}

/// Replays image and groups; `each` gets the number of commits after every group.
pub(crate) fn replay(
    recovered: &Recovered,
    history: &History,
    options: &Options,
    clock: &impl Clock,
    mut each: impl FnMut(u64),
) -> Result<Replayed, StartError> {
    let mut report = RecoveryReport { new_store: recovered.last_stamp.is_none(), ..RecoveryReport::default() };

    let mut tails = memory_check::RecoveredTails::new();
    // Only tails make an image large.
    tails.check(recovered.image.as_ref().map_or(0, |image| image.bytes().len() as u64));
    let mut published = from_image(recovered, options.outcomes_max)?;
    history.attach(&mut published);
    #[cfg(feature = "cluster")]
    let mut raft_state = member::raft_state_of_image(recovered)?;
    report.image = recovered.image.as_ref().map(|_| published.csn().0);
    let image = published.csn();
    let mut had_large_tails = published.feeds().size() > SMALL_TAILS_BYTES_MAX;
    let mut recording_limit = memory_check::RecordingLimit::new();
    let mut reported_at = clock.monotonic();
    for group in recovered.groups() {
        #[cfg(feature = "cluster")]
        if raft_state.take(&group)? {
            continue;
        }
        apply_group(&mut published, &group, |_| {}).map_err(replay_error)?;
        recording_limit.check(&mut published, group.header().payload_bytes.into());
        let tail_bytes = published.feeds().size();
        tails.check(tail_bytes);
        had_large_tails |= tail_bytes > SMALL_TAILS_BYTES_MAX;
        each(published.csn().0);
        let now = clock.monotonic();
        if now.saturating_sub(reported_at) >= PROGRESS_EVERY {
            reported_at = now;
            (options.on_replay)(published.csn().0 - image.0);
        }
    }
    #[cfg(feature = "cluster")]
    let is_member = raft_state.member()?.is_some();
    #[cfg(not(feature = "cluster"))]
    let is_member = false;
    // Check again, now that the state and the mapped log occupy memory.
    memory_check::check_all(&options.limits, 0)?;
    // A member has yet to apply the entries after its image, which fills the index.
    let floor = if is_member { published.csn() } else { conflict_floor(&published, image) };
    let mut conflicts = RecoveredConflicts::new(&options.limits, floor);
    if !is_member {
        index_commits_after(floor, recovered, &mut conflicts)?;
    }
    report.commits = published.csn().0 - image.0;
    report.open = published.open_len() as u64;
    report.clean = published.stopped_cleanly();
    Ok(Replayed {
        published,
        conflicts,
        had_large_tails,
        report,
        #[cfg(feature = "cluster")]
        raft_state,
    })
}

/// The state in the newest image, or an empty state.
pub(crate) fn from_image(recovered: &Recovered, outcomes_max: usize) -> Result<Published, StartError> {
    let Some(image) = &recovered.image else { return Ok(Published::new(outcomes_max)) };
    #[cfg(feature = "cluster")]
    let state = seriatim_quorum::raft::state_of(image.bytes())?;
    #[cfg(not(feature = "cluster"))]
    let state = image.bytes();
    Published::load_image(state, outcomes_max).map_err(|source| StartError::Image { covers: image.covers.0, source })
}

/// The commit after which the conflict index must be rebuilt: the oldest snapshot of a transaction that is still open.
///
/// That is usually close to the end of the log, since such a transaction began shortly before the crash. No other can
/// need more: LONG transactions are not checked, and new ones get a new snapshot. The change IDs of commits up to
/// `image` are lost, so a transaction that needs them is refused as too old.
fn conflict_floor(published: &Published, image: CommitNumber) -> CommitNumber {
    oldest_checked_snapshot(published).unwrap_or(published.csn()).max(image)
}

/// Adds the commits after `floor` to the conflict index, in a second pass over the log.
fn index_commits_after(
    floor: CommitNumber,
    recovered: &Recovered,
    conflicts: &mut RecoveredConflicts,
) -> Result<(), StartError> {
    let needed = || recovered.groups().filter(|group| group.stamp().commits > floor.0);
    if needed().any(|group| group.records().any(|record| record.kind == SliceRecord::KIND_COMMIT)) {
        for group in recovered.groups().take_while(|group| group.stamp().commits <= floor.0) {
            index_slices(conflicts, &group).map_err(replay_error)?;
        }
    }
    for group in needed() {
        index_commits(conflicts, &group).map_err(replay_error)?;
    }
    Ok(())
}
