//! From a data directory to a sequencer that may serve.
//!
//! Image, then groups, in order: events are applied and nothing is decided. Then this run leaves its mark: a
//! [`Event::Start`], which excludes whatever the run before left unaccounted, and the first window of pointers. Only
//! when that group is durable is anybody served.

pub(crate) mod memory_check;
pub(crate) mod replay;
pub(crate) mod restoration;
pub(crate) mod saved_state;

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::event::Event;
use seriatim_core::{
    CommitNumber, Kind, Limits, OUTCOMES_MAX_DEFAULT, Published, Publisher, RecoveredConflicts, Resume, SliceRecord,
    Snapshot, WritePointer, resume_with,
};
use seriatim_quorum::{Quorum, Solo};
use seriatim_wal::{Log, Options as LogOptions, Recovered, SequencerId, Stamp, Storage};

use crate::clock::{Clock, Now, START_AHEAD_MS_MAX, STEP_MS_MAX, Times};
use crate::failure::{Failure, StartError};
use crate::group_commit::append_guard::AppendGuard;
use crate::group_commit::batches::BatchBug;
use crate::group_commit::{WINDOW_MS, window_ms};
use crate::monitoring::counts::Count;
use crate::recovery::replay::{apply_group, remember, remember_slices, replay_error};
use crate::testing::BugHooks;

/// How often a long replay says how far it is.
const TELL_EVERY: Duration = Duration::from_secs(1);

/// How a pipeline is set up.
#[derive(Clone, Debug)]
pub struct Options {
    /// Bounds of the decided state.
    pub limits: Limits,
    /// Outcomes kept. Default 2^20.
    pub outcomes_max: usize,
    /// Transactions that may be invalid before LONG begins are refused. Default 10 million.
    pub invalid_max: u64,
    /// Maximum age of a snapshot that somebody reads through without a transaction, in ms. Default 60 s. Versions that
    /// such a reader may need are kept a second longer.
    pub snapshot_age_ms: u32,
    /// How long after its deadline a write of an invalid transaction may still reach a store, in ms. Default 300 s. Before
    /// that it is neither cleaned out of stores nor forgotten. A closed TCP connection retransmits for over 100 s.
    pub write_delay_ms: u64,
    /// How fast recorded batches are handed out to those who apply them for others, in bytes a second, each batch counted as
    /// 512 more. Default 4 MiB.
    pub replay_bytes_s: u64,
    /// A planted bug, for checks that have to find it.
    #[doc(hidden)]
    pub batch_plant: Option<BatchBug>,
    /// Settings of the log.
    pub log: LogOptions,
    /// Follow the wall clock at start however far it is ahead of the last durable time.
    pub accept_clock: bool,
    /// Take part in a cluster. Default: a single server.
    #[cfg(feature = "cluster")]
    pub cluster: Option<crate::cluster::ClusterOptions>,
    /// When the server's certificate expires, in s since the Unix epoch, written by who reads it; 0 without one.
    pub certificate_until_s: Arc<Count>,
    /// When a server of this directory last panicked, in ms since the Unix epoch. Default 0: none is known to have.
    pub panicked_ms: u64,
    /// Called about once a second while a long log is replayed, with the commits replayed so far. Default: nothing.
    pub on_replay: fn(u64),
}

impl Default for Options {
    fn default() -> Options {
        Options {
            limits: Limits::default(),
            outcomes_max: OUTCOMES_MAX_DEFAULT,
            invalid_max: 10_000_000,
            snapshot_age_ms: 60_000,
            write_delay_ms: 300_000,
            replay_bytes_s: 4 << 20,
            batch_plant: None,
            log: LogOptions::default(),
            accept_clock: false,
            #[cfg(feature = "cluster")]
            cluster: None,
            certificate_until_s: Arc::default(),
            panicked_ms: 0,
            on_replay: |_| (),
        }
    }
}

/// What recovery found and made.
pub struct Ready<S: Storage> {
    pub(crate) run: Run,
    pub(crate) published: Published,
    pub(crate) log: Quorum<S>,
    pub(crate) times: Option<Times>,
    pub(crate) store: SequencerId,
    /// For the operator: what was found.
    pub report: RecoveryReport,
}

/// The decided state of one run, and what it begins with.
pub(crate) struct Run {
    pub(crate) publisher: Publisher,
    pub(crate) snapshot: Arc<Snapshot>,
    /// The first pointer that its mark names; `None` if it left no mark.
    pub(crate) first: Option<WritePointer>,
    /// Nobody decides here: this is what commits will be checked against when somebody does.
    pub(crate) following: Option<RecoveredConflicts>,
}

/// What was found in a data directory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RecoveryReport {
    /// The directory was empty: this is a new store.
    pub new_store: bool,
    /// Commit number of the image that recovery started from.
    pub image: Option<u64>,
    /// Commits replayed after it.
    pub commits: u64,
    /// Transactions that were open and still are.
    pub open: u64,
    /// The process before stopped cleanly.
    pub clean: bool,
    /// Things the operator should know: unfinished groups left out, damaged images passed over.
    pub notes: Vec<String>,
}

/// Opens the log, replays it, and makes this run's first group durable.
pub(crate) fn recover<S: Storage, B: BugHooks>(
    mut storage: S,
    options: &Options,
    clock: &impl Clock,
) -> Result<Ready<S>, StartError> {
    options.limits.check()?;
    memory_check::check_all(&options.limits, memory_check::log_bytes(&storage, &options.log))?;
    let boot = storage.random().max(1);
    let mut log_options = options.log.clone();
    log_options.created_ms = clock.wall_ms();
    let (mut log, recovered, replayed) =
        Log::open_with(storage, log_options, |recovered| replay::<B>(recovered, options, clock, |_| ()))?;
    let mut replayed = replayed?;
    if options.limits.large_pages {
        // Before the clock is looked at: the first window of pointers lasts no longer than this may take.
        replayed.history.take_memory();
    }
    // A member that has joined and was sent nothing yet knows no time.
    let last_ms = Some(recovered.latest_time_ms()).filter(|last_ms| *last_ms > 0);
    let behind_ms = last_ms.map_or(0, |last_ms| last_ms.saturating_sub(clock.wall_ms()));
    if behind_ms > STEP_MS_MAX {
        let seconds = behind_ms / 1_000;
        replayed
            .report
            .notes
            .push(format!("the clock is {seconds} s behind the last durable time; pointers wait for it there"));
    }
    let ahead_ms = last_ms.map_or(0, |last_ms| clock.wall_ms().saturating_sub(last_ms));
    if ahead_ms > START_AHEAD_MS_MAX && !options.accept_clock {
        return Err(StartError::ClockAhead { ahead_days: ahead_ms / (24 * 3_600_000) });
    }
    let store = recovered.store;
    drop(recovered);
    #[cfg(feature = "cluster")]
    if crate::cluster::is_member(&replayed, options)? {
        memory_check::check_tables(&options.limits)?;
        return crate::cluster::take_part(log, replayed, store, options, clock);
    }
    let Replayed { mut published, history, report, .. } = replayed;

    let mut times = Times::start(clock, published.time());
    let now = times.look(clock);
    let mark = Mark::new(&published, boot, now);
    let mut events = mark.events(now);
    if B::unaccounted_visible() && !published.stopped_cleanly() {
        events.insert(0, Event::Stop { next: mark.first });
    }
    first_group::<S, B>(&mut log, &mut published, &events, now, options.log.segment_bytes)?;
    let now = times.look(clock);
    let mark = match mark.is_short(now) {
        true => {
            let longer = mark.with_longer_window(now);
            first_group::<S, B>(&mut log, &mut published, &[longer.window()], now, options.log.segment_bytes)?;
            longer
        }
        false => mark,
    };

    let next = if B::window_reused() { WritePointer::at_ms(now.wall_ms) } else { mark.first };
    memory_check::check_tables(&options.limits)?;
    let run = mark.serve(&mut published, next, options.limits.clone(), history);
    Ok(Ready { run, published, log: Quorum::Solo(Solo::new(log)), times: Some(times), store, report })
}

/// What a run leaves in the log before it serves anybody: that it began, and how far its first pointers may go.
#[derive(Clone, Copy)]
pub(crate) struct Mark {
    boot: u64,
    pub(crate) first: WritePointer,
    window_end: WritePointer,
    /// When `window_end` was chosen, in monotonic time.
    made_at: Duration,
}

impl Mark {
    pub(crate) fn new(published: &Published, boot: u64, now: Now) -> Mark {
        let first = WritePointer(published.first_free().0.max(WritePointer::at_ms(now.wall_ms).0).max(1));
        let window_end = WritePointer::at_ms(now.wall_ms.max(first.ms_since_epoch()) + WINDOW_MS);
        Mark { boot, first, window_end, made_at: now.monotonic }
    }

    pub(crate) fn events(&self, now: Now) -> Vec<Event> {
        vec![Event::Start { boot: self.boot, first: self.first, time: now.sequencer }, self.window()]
    }

    pub(crate) fn window(&self) -> Event {
        Event::Window { end: self.window_end }
    }

    /// The disk took as long over this as the window lasts.
    pub(crate) fn is_short(&self, now: Now) -> bool {
        self.window_end < WritePointer::at_ms(now.wall_ms + WINDOW_MS / 2)
    }

    /// The same with a window that is open for whoever comes first; once that is in the log.
    pub(crate) fn with_longer_window(&self, now: Now) -> Mark {
        let ahead_ms = window_ms(now.monotonic.saturating_sub(self.made_at));
        Mark { window_end: WritePointer::at_ms(now.wall_ms + ahead_ms), made_at: now.monotonic, ..*self }
    }

    /// The mark is durable: from `next` on pointers are handed out.
    pub(crate) fn serve(
        &self,
        published: &mut Published,
        next: WritePointer,
        limits: Limits,
        history: RecoveredConflicts,
    ) -> Run {
        let snapshot = published.next_snapshot();
        let resume = Resume {
            next,
            window_end: self.window_end,
            csn: published.csn(),
            index_floor: CommitNumber(0),
            snapshot: snapshot.clone(),
            open: published.open().copied().collect(),
            batches: published.batches_after(WritePointer(0)).map(|(tx, kept)| (tx, kept.batch.clone())).collect(),
        };
        let (_, publisher) = resume_with(limits, resume, history);
        Run { publisher, snapshot, first: Some(self.first), following: None }
    }
}

/// What the log remembers, as state.
pub(crate) struct Replayed {
    pub published: Published,
    pub history: RecoveredConflicts,
    pub report: RecoveryReport,
    /// What it remembers of a cluster.
    #[cfg(feature = "cluster")]
    pub memory: seriatim_quorum::raft::Memory,
}

/// Replays image and groups; `each` gets the number of commits after every group.
pub(crate) fn replay<B: BugHooks>(
    recovered: &Recovered,
    options: &Options,
    clock: &impl Clock,
    mut each: impl FnMut(u64),
) -> Result<Replayed, StartError> {
    let mut report = RecoveryReport { new_store: recovered.last_stamp.is_none(), ..RecoveryReport::default() };
    report.notes.extend(recovered.bad_images.iter().map(ToString::to_string));
    report.notes.extend(recovered.cut.iter().map(ToString::to_string));

    let mut published = from_image(recovered, options.outcomes_max)?;
    #[cfg(feature = "cluster")]
    let mut memory = crate::cluster::memory_of_image(recovered)?;
    report.image = recovered.image.as_ref().map(|_| published.csn().0);
    let image = published.csn();
    let mut told_at = clock.monotonic();
    for group in recovered.groups() {
        #[cfg(feature = "cluster")]
        if memory.take(&group)? {
            continue;
        }
        apply_group(&mut published, &group, |_| {}).map_err(replay_error)?;
        each(published.csn().0);
        let now = clock.monotonic();
        if now.saturating_sub(told_at) >= TELL_EVERY {
            told_at = now;
            (options.on_replay)(published.csn().0 - image.0);
        }
    }
    #[cfg(feature = "cluster")]
    let is_member = memory.member()?.is_some();
    #[cfg(not(feature = "cluster"))]
    let is_member = false;
    // The state and the mapped log have taken their share now.
    memory_check::check_all(&options.limits, 0)?;
    let history = match is_member {
        // What was agreed after the image is still to come.
        true => RecoveredConflicts::new(
            &options.limits,
            if B::image_without_floor() { CommitNumber(0) } else { published.csn() },
        ),
        false => recall::<B>(recovered, &published, &options.limits, image)?,
    };
    report.commits = published.csn().0 - image.0;
    report.open = published.open_len() as u64;
    report.clean = published.stopped_cleanly();
    Ok(Replayed {
        published,
        history,
        report,
        #[cfg(feature = "cluster")]
        memory,
    })
}

/// The state of the newest image, or that of a new store.
pub(crate) fn from_image(recovered: &Recovered, outcomes_max: usize) -> Result<Published, StartError> {
    let Some(image) = &recovered.image else { return Ok(Published::new(outcomes_max)) };
    #[cfg(feature = "cluster")]
    let state = seriatim_quorum::raft::state_of(image.bytes())?;
    #[cfg(not(feature = "cluster"))]
    let state = image.bytes();
    Published::load_image(state, outcomes_max).map_err(|source| StartError::Image { covers: image.covers.0, source })
}

/// Makes this run's mark durable, and waits for it.
fn first_group<S: Storage, B: BugHooks>(
    log: &mut Log<S>,
    published: &mut Published,
    mark: &[Event],
    now: Now,
    needed_bytes: u64,
) -> Result<(), StartError> {
    for (kind, payload) in AppendGuard::encode_group(published, mark, B::shadow_replay())? {
        log.append(kind, &payload).map_err(|source| StartError::FirstGroup { needed_bytes, source })?;
    }
    let stamp = stamp(published.csn(), 0, now);
    while log.submit(&stamp).map_err(StartError::FirstSubmit)?.is_none() {
        log.wait().map_err(Failure::from)?;
    }
    while log.is_in_flight() {
        if let Some(group) = log.wait().map_err(Failure::from)? {
            apply_group(published, &group, |_| {}).map_err(|(_, error)| Failure::Replay(error))?;
        }
    }
    Ok(())
}

/// What the commits of survivors are checked against: all that was committed after the oldest snapshot that one of them has.
/// Mostly that is next to nothing, as who survives a crash began shortly before it; so the log is gone over for it again,
/// when it is known who did. Nobody else can be older: a LONG is not checked, and who begins from here on has a new snapshot.
/// What only the image up to `image` holds is not known, and who needs it is too old.
fn recall<B: BugHooks>(
    recovered: &Recovered,
    published: &Published,
    limits: &Limits,
    image: CommitNumber,
) -> Result<RecoveredConflicts, StartError> {
    let survivors = published.open().filter(|open| open.kind == Kind::Short && !open.refused);
    let oldest = survivors.map(|open| open.snapshot).min().unwrap_or(published.csn());
    let floor = oldest.max(image);
    let mut history = RecoveredConflicts::new(limits, if B::image_without_floor() { CommitNumber(0) } else { floor });
    if B::history_forgotten() {
        return Ok(history);
    }
    let needed = || recovered.groups().filter(|group| group.stamp().commits > floor.0);
    if needed().any(|group| group.records().any(|record| record.kind == SliceRecord::KIND_COMMIT)) {
        for group in recovered.groups().take_while(|group| group.stamp().commits <= floor.0) {
            remember_slices(&mut history, &group).map_err(replay_error)?;
        }
    }
    for group in needed() {
        remember(&mut history, &group).map_err(replay_error)?;
    }
    Ok(history)
}

/// What a group says about itself.
pub(crate) fn stamp(csn_before: CommitNumber, commits: u64, now: Now) -> Stamp {
    Stamp {
        token: 0,
        first_csn: csn_before.0 + 1,
        commits: csn_before.0 + commits,
        commit_time_ms: now.wall_ms,
        sequencer_time_ms: now.sequencer.0,
    }
}
