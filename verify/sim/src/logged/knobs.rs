//! Parameters of a run's logged database. They have their own random numbers, so that other runs do not depend on them.

use std::ops::Range;
use std::time::Duration;

use seriatim_core::feed::HolderLimits;
use seriatim_kv::replication::Settings;
use seriatim_net::FeedSettings;

use super::bugs::{self, LoggedBug};
use super::history_knobs::HistoryKnobs;
use super::tables::{COMMENTS, COUNTERS, EXPIRING, SESSIONS};
use super::work::Work;
use crate::hot_keys::HotKeyBug;
use crate::knobs::{Fault, JobKind, Knobs, weigh};
use crate::run_options::RunOptions;
use crate::store::Key;

/// The parameters of a logged database. Times are in µs.
pub(crate) struct LoggedKnobs {
    pub dbs: usize,
    pub consumers: usize,
    /// The number of replicas of each store.
    pub replicas: Vec<usize>,
    /// The number of stores that the database is created in.
    pub founders: usize,
    /// The number of `Db`s that also add and remove stores.
    pub movers: usize,
    pub partitions: usize,
    pub settings: Settings,
    pub tail_bytes_max: u64,
    pub consumer_limits: HolderLimits,
    pub history: Option<HistoryKnobs>,
    /// The most rows, and versions of each, that a store puts into a page.
    pub page_max: usize,
    /// The longest delay between two steps of a task.
    pub think_us: u64,
    /// One await or request in this many stalls or fails.
    pub unlucky_one_in: u32,
    /// One request in this many takes a new connection, and so finds the newest primary.
    pub reconnect_one_in: u32,
    pub work: Vec<(Work, u32)>,
    pub faults: Vec<(StoreFault, u32)>,
    /// At each step of the stores, the odds of a fault, and of an absent node's return.
    pub fault_one_in: u32,
    pub rejoin_one_in: u32,
    /// The last `Db` only watches a counter, and reads go to any node that takes itself for a primary.
    pub watches_folds: bool,
    /// The number of restores of the sequencer that are still to come.
    pub restores: u32,
    /// Each waits until a store has removed versions that its backup needs.
    pub restores_late: bool,
    /// Stores are sometimes too full to take entries, and always from a backup until its restore.
    pub stores_fill: bool,
    /// The programs also drop tables, give keys deadlines and scan serializably, and they run the reaper.
    pub has_reaper: bool,
    /// Entries can usually wait for the short bound, and some views outlast it.
    pub mostly_overwrites: bool,
    /// The stores count as embedded, so the `Db`s fold counters promptly. Unlike real embedded stores, they still fail over.
    pub folds_promptly: bool,
    /// Old versions are removed at the short bound, as on a small volume.
    pub collects_early: bool,
    /// The programs scan in reverse and delete ranges, and the product builds their commits. In the other runs the simulator builds
    /// entries without generations and reminders, as a feed's history may have them.
    pub has_extended_calls: bool,
    /// The tables that are emptied and dropped.
    pub cleared_tables: Vec<Range<Key>>,
}

/// A fault of a store's node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum StoreFault {
    /// It restarts without some of its unsynced writes.
    Crash,
    /// It replaces a primary that has crashed.
    Failover,
    /// It replaces a primary that goes on.
    Depose,
    /// It stays connected, and receives nothing for a while.
    Lag,
    /// It loses its primary.
    Leave,
}

impl LoggedKnobs {
    /// One run in 32 has a logged database, which takes as long as many others, unless it has another injected bug. `knobs` are adapted to it.
    pub fn draw(seed: u64, run: &RunOptions, knobs: &mut Knobs) -> Option<LoggedKnobs> {
        if !bugs::is_forced() && (seed % 32 != 7 || run.plant.is_some() || HotKeyBug::any_is_injected()) {
            return None;
        }
        let (rng, bug) = (&mut fastrand::Rng::with_seed(seed.rotate_left(32)), LoggedBug::injected());
        // The visibility bound lags by more than a second, so a run must last several for anything to be collected.
        let think_us =
            if knobs.is_cluster() { 25_000 } else { 15_000 } << rng.u32(..2 + u32::from(!knobs.is_cluster()));
        let mut work =
            weigh(rng, [(Work::Transfer, 4), (Work::Put, 4), (Work::PutAll, 1), (Work::Expire, 1), (Work::Add, 4)]);
        work.extend([(Work::Set, rng.u32(..2)), (Work::Put, 1), (Work::View, 2 << rng.u32(..3))]);
        let is_restored = !knobs.is_cluster() && bug.map_or(rng.u8(..3) == 0, LoggedBug::needs_restore);
        let mut logged = LoggedKnobs {
            dbs: rng.usize(2..=3),
            consumers: rng.usize(..=2),
            replicas: (0..rng.usize(1..=3)).map(|_| rng.usize(..=2)).collect(),
            founders: 0,
            movers: 0,
            partitions: rng.usize(1..=4),
            settings: draw_settings(rng, think_us, bug),
            tail_bytes_max: if rng.u8(..3) == 0 { rng.u64(2_500..8_000) } else { 1 << 20 },
            consumer_limits: HolderLimits { age_ms: 200 << rng.u32(..6), bytes: 1_000 << rng.u32(..6) },
            history: None,
            page_max: [1, 3, usize::MAX][rng.usize(..3)],
            think_us,
            unlucky_one_in: [15, 40, 200][rng.usize(..3)],
            reconnect_one_in: [2, 6, 50][rng.usize(..3)],
            work,
            faults: draw_faults(rng),
            fault_one_in: [4, 12, 50][rng.usize(..3)],
            rejoin_one_in: [3, 10, 60][rng.usize(..3)],
            watches_folds: false,
            restores: if is_restored { 1 + rng.u32(..3) / 2 } else { 0 },
            restores_late: bug.map_or(rng.u8(..4) == 0, |bug| {
                matches!(
                    bug,
                    LoggedBug::BoundUnrecorded | LoggedBug::DependencyUnrecorded | LoggedBug::LeftOutUnrecorded
                )
            }),
            stores_fill: bug.map_or(seed % 5 == 2, |bug| bug == LoggedBug::DependencyUnrecorded),
            has_reaper: false,
            mostly_overwrites: false,
            folds_promptly: false,
            collects_early: bug.is_none() && seed % 7 < 3,
            // The second condition selects half of the runs that have a logged database without being forced to.
            has_extended_calls: bug.map_or(seed.is_multiple_of(2) || seed % 64 == 39, LoggedBug::needs_extended_calls),
            cleared_tables: vec![EXPIRING, COUNTERS, COMMENTS, COMMENTS, SESSIONS],
        };
        logged.has_reaper = logged.has_extended_calls && bug.is_none_or(|bug| bug.focus().is_some());
        if needs_versions(seed, bug) {
            logged.settings.hold_back_max = Duration::ZERO;
        }
        if bug.map_or(rng.u8(..4) == 0, |bug| matches!(bug, LoggedBug::AddsRemovedEarly | LoggedBug::FoldReadsStore)) {
            logged.focus_on_counters(rng);
        } else if bug.map_or(seed % 9 == 4, |bug| bug == LoggedBug::DeletionRemovedEarly) {
            logged.focus_on_deleted_counters();
        } else if bug.map_or(seed % 11 < 3, LoggedBug::needs_prompt_folds) {
            logged.focus_on_prompt_folds(rng);
        } else if bug.map_or(!seed.is_multiple_of(3), LoggedBug::needs_overwrites) {
            logged.focus_on_overwrites();
        }
        if logged.has_extended_calls && !logged.watches_folds {
            logged.work.extend([(Work::DeleteRange, 2), (Work::PutAll, 1)]);
        }
        if logged.has_reaper {
            logged.add_extended_work(seed, bug);
        }
        logged.adapt(knobs, rng);
        logged.founders = logged.replicas.len();
        if bug.map_or(rng.bool(), LoggedBug::needs_moves) {
            (logged.movers, logged.partitions) = (rng.usize(1..=2), logged.partitions.max(logged.founders + 1));
            logged.replicas.push(rng.usize(..=2));
            // A move takes a hundred calls.
            logged.unlucky_one_in *= 4;
        }
        logged.history = HistoryKnobs::draw(seed, logged.movers > 0);
        if logged.history.as_ref().is_some_and(|history| history.consumers_are_unlimited) {
            logged.consumer_limits = HolderLimits::NONE;
        }
        Some(logged)
    }

    /// The safety phase of a standalone server has this many times the usual events, since a read now takes several. An add that is
    /// left out waits twice as long as an overwrite.
    pub fn events_factor(&self) -> u64 {
        if self.folds_promptly { 12 } else { 6 }
    }

    /// The settings of every sequencer.
    pub fn feed_settings(&self) -> FeedSettings {
        let mut settings = FeedSettings::default();
        settings.tail_bytes_max = self.tail_bytes_max;
        settings.consumer = self.consumer_limits;
        if let Some(history) = &self.history {
            settings.history = history.settings;
            settings.history.strict_replicas |= LoggedBug::ReplicaStopsReleases.is_injected();
        }
        settings
    }

    /// Adds drops, deadlines, serializable scans and conditions. A run has few commits, so one of the four gets most of them.
    fn add_extended_work(&mut self, seed: u64, bug: Option<LoggedBug>) {
        if self.watches_folds {
            self.work = vec![(Work::Add, 12), (Work::Clear, 1)];
            self.cleared_tables = vec![COUNTERS];
            return;
        }
        let by_seed = [Work::Clear, Work::Renew, Work::Comment][(seed / 6 % 3) as usize];
        if bug.is_some() {
            self.work = vec![(Work::View, 4)];
            self.cleared_tables = vec![COMMENTS];
            // The removal of a dropped table reads pages of this many rows.
            self.settings.step_rows = 2;
        } else {
            self.work.extend([(Work::Clear, 1), (Work::Renew, 2), (Work::Comment, 2)]);
        }
        let focus = if seed % 20 == 6 { Work::Round } else { by_seed };
        match bug.and_then(LoggedBug::focus).unwrap_or(focus) {
            Work::Round => self.work.extend([(Work::Round, 12), (Work::Add, 4), (Work::Put, 2)]),
            Work::Clear => self.work.extend([(Work::Clear, 3), (Work::Comment, 8)]),
            Work::Renew => self.work.extend([(Work::Renew, 12), (Work::Expire, 3)]),
            _ => self.work.push((Work::Comment, 24)),
        }
    }

    /// An entry is overwritten only if it has waited for over a second, which a small mirror or tail does not allow.
    fn focus_on_overwrites(&mut self) {
        self.mostly_overwrites = true;
        self.think_us = self.think_us.max(30_000);
        self.tail_bytes_max = 1 << 20;
        self.settings.mirror_bytes <<= 7;
        self.settings.hold_back_max = Duration::from_secs(4);
        self.settings.idle_after = Duration::from_secs(4);
        // Versions have to stay for a while, so that overwrites meet them.
        self.settings.collect_every = (8 * self.settings.collect_every).min(Duration::from_secs(2));
        if LoggedBug::injected().is_some() {
            self.work = vec![(Work::Put, 6), (Work::PutAll, 1), (Work::Transfer, 2), (Work::View, 3)];
            self.settings.step_rows = self.settings.step_rows.min(4);
        }
    }

    /// An add is left out only after it has waited for the short bound twice.
    fn focus_on_prompt_folds(&mut self, rng: &mut fastrand::Rng) {
        self.focus_on_overwrites();
        self.folds_promptly = true;
        self.think_us = 30_000 << rng.u32(..2);
        // A committing process would store the adds that another process is about to fold.
        self.settings.backlog_bytes = 1 << 20;
        self.settings.fold_every = Duration::from_micros(self.think_us << rng.u32(..3));
        self.settings.fold_adds_min = rng.usize(1..=2);
        // The clients read one counter at a time.
        let shares_scans = |bug| bug == LoggedBug::SharedScanIgnoresLeftOut;
        if LoggedBug::injected().map_or(self.settings.fold_adds_min == 1, shares_scans) {
            self.settings.scan_counters_min = 1;
        }
        // Few calls fail, or most adds would be stored after all.
        self.unlucky_one_in = self.unlucky_one_in.max(40) * 4;
        if LoggedBug::injected().is_some() {
            self.work.clear();
        }
        self.work.extend([(Work::Add, 24), (Work::Set, 1 << rng.u32(..3)), (Work::View, 6)]);
        if LoggedBug::FoldOverwritesPut.is_injected() {
            // A step that has both the put and the fold writes them as versions.
            self.settings.step_rows = 1;
            self.work.push((Work::Set, 8));
        } else if LoggedBug::SharedScanIgnoresLeftOut.is_injected() {
            // The mirror must have dropped the adds before the partition passes the old snapshot.
            self.settings.trim_after = Duration::ZERO;
            self.work.push((Work::View, 8));
        } else if LoggedBug::FoldLacksLateAdd.is_injected() {
            // A put would hide the wrong sum.
            self.work.retain(|(work, _)| *work != Work::Set);
        }
    }

    /// A fold can go wrong only if nodes that are far apart answer in turn, which few runs of mixed work would reach.
    fn focus_on_counters(&mut self, rng: &mut fastrand::Rng) {
        (self.watches_folds, self.work) = (true, vec![(Work::Add, 1)]);
        self.faults = vec![(StoreFault::Depose, 6), (StoreFault::Failover, 1)];
        (self.dbs, self.consumers, self.replicas, self.partitions) = (3, 0, vec![rng.usize(1..=2)], 1);
        (self.unlucky_one_in, self.reconnect_one_in, self.fault_one_in, self.rejoin_one_in) = (300, 1, 60, 300);
        // With more than a few unfolded adds, a reader would use its running total.
        (self.think_us, self.settings.mirror_bytes) = (60_000 << rng.u32(..2), 1 << 20);
        (self.tail_bytes_max, self.page_max) = (1 << 20, usize::MAX);
        self.settings.collect_every = Duration::from_micros(self.think_us);
        self.settings.step_rows = self.settings.step_rows.max(16);
        self.settings.step_bytes = self.settings.step_bytes.max(2_000);
    }

    /// A deleted counter can come back only if a reader stalls while the deletion is collected, and has dropped the
    /// delete from its mirror by then.
    fn focus_on_deleted_counters(&mut self) {
        self.work = vec![(Work::Add, 3), (Work::Set, 3), (Work::Watch, 2), (Work::View, 1)];
        self.think_us = 60_000;
        self.unlucky_one_in = 15;
        self.settings.hold_back_max = Duration::ZERO;
        self.settings.mirror_bytes = self.settings.mirror_bytes.min(1_200);
        self.settings.collect_every = Duration::from_micros(self.think_us);
    }

    /// Leaves most events to the database, and lets the visibility bound follow closely, so that there is garbage to collect.
    fn adapt(&self, knobs: &mut Knobs, rng: &mut fastrand::Rng) {
        // The tiny slices of a test would take thousands of turns for the marks of one drop.
        knobs.slices_commits &= !self.has_reaper;
        let Knobs { options, limits, work, faults, behavior, net, .. } = knobs;
        let short_ms = self.think_us / 80;
        options.snapshot_age_ms = 100 << rng.u32(..4);
        if self.folds_promptly && rng.u8(..4) > 0 {
            // Views then outlast the short bound, and the collector folds long after a round.
            options.snapshot_age_ms = 4_000;
        }
        limits.connections_max += self.dbs;
        (work.clients, work.workers) = (work.clients.min(2), work.workers.min(2));
        work.think_us.1 = work.think_us.1.max(self.think_us);
        if self.has_reaper {
            // A drop marks about a thousand change IDs. A small index then makes nearly all open transactions validate.
            options.limits.change_ids_max *= 2;
            if !self
                .settings
                .bug
                .map_or(rng.u8(..3) == 0, |_| LoggedBug::injected().is_some_and(LoggedBug::needs_small_index))
            {
                options.limits.conflict_index_bytes <<= 8;
            }
        }
        if self.restores > 0 {
            // A restored directory has an image from the start, and is refused in another way without it.
            faults.weights.retain(|(fault, _)| *fault != Fault::Damage);
            // The sequencer may forget the undone transactions while stores still have their versions.
            work.jobs.extend(rng.bool().then_some((JobKind::Reset, 3)));
        }
        if LoggedBug::injected().is_some() {
            // Faults of the sequencer and the work of others would only make it take longer to find.
            (work.clients, work.workers, work.jobs) = (1, 1, vec![(JobKind::Read, 1)]);
            faults.weights = vec![(Fault::Image, 1)];
            faults.weights.extend(LoggedBug::HistoryUnsynced.is_injected().then_some((Fault::Crash, 1)));
        }
        // In the other runs the sequencer fails as often as ever, and its open transactions hold the bound back.
        if LoggedBug::injected().is_some() || self.folds_promptly || rng.u8(..3) > 0 {
            work.jobs.retain(|(kind, _)| !matches!(kind, JobKind::Batch | JobKind::Bulk));
            (work.timeout_ms, options.limits.short_timeout_ms) = ((short_ms, 2 * short_ms), 4 * short_ms);
            limits.grace_ms = limits.grace_ms.min(short_ms);
            behavior.write_us.1 = behavior.write_us.1.min(self.think_us);
            behavior.write_us.0 = behavior.write_us.0.min(behavior.write_us.1);
            net.delay_us.1 = net.delay_us.1.min(self.think_us / 2);
            faults.every_us.1 = faults.every_us.1.max(if options.cluster.is_some() { 3_000_000 } else { 8_000_000 });
        }
    }
}

/// Whether entries go to the stores at once, and so mostly become versions. Most injected bugs need those.
fn needs_versions(seed: u64, bug: Option<LoggedBug>) -> bool {
    bug.map_or(seed % 7 < 2, |bug| !bug.needs_overwrites() && bug.focus().is_none())
}

fn draw_settings(rng: &mut fastrand::Rng, think_us: u64, bug: Option<LoggedBug>) -> Settings {
    let mut time = |shifts| Duration::from_micros(think_us << rng.u32(..shifts));
    let (trim_after, idle_after, release_every, collect_every) = (time(6), time(5), time(5), time(5));
    Settings {
        mirror_bytes: 300 << rng.u32(..8),
        step_bytes: 200 << rng.u32(..6),
        step_rows: 2 << rng.u32(..5),
        page_bytes: 200 << rng.u32(..7),
        piece_bytes: 100 << rng.u32(..3),
        backlog_bytes: 500 << rng.u32(..8),
        // Half the runs have no cache, which hides faults of the stores. The smallest one takes some rows.
        cache_bytes: if bug.map_or(rng.bool(), LoggedBug::needs_cache) { 3000 << rng.u32(..4) } else { 0 },
        trim_after,
        idle_after,
        release_every,
        collect_every,
        // Short enough that a run which drains still finds what a late failover has undone.
        idle_pause_max: Duration::from_secs(2),
        bug: bug.and_then(LoggedBug::in_core),
        ..Settings::default()
    }
}

fn draw_faults(rng: &mut fastrand::Rng) -> Vec<(StoreFault, u32)> {
    use StoreFault::*;
    weigh(rng, [(Crash, 3), (Failover, 3), (Depose, 3), (Lag, 3), (Leave, 1)])
}
