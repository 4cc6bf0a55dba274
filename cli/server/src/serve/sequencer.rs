//! The settings of a sequencer, and the code that applies them. `serve` and `tables serve` both have all of them.
//!
//! A new setting of the sequencer belongs into [`SequencerArgs`]. If it is needed before the sequencer starts, apply it
//! in [`SequencerArgs::options`], and otherwise in [`SequencerArgs::adjust`].

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use clap::{Args, Command, ValueEnum};
use seriatim_core::LabelRetention;
use seriatim_discovery::Announcer;
use seriatim_net::{CleaningAlarms, Embedded, Failure, FeedSettings, Options, Server, ServerOptions, StorageKind};

use super::conflict_index::ConflictIndexArgs;
use super::disk_faults::DiskFaultArgs;
use super::feeds::FeedArgs;
use super::injected_bugs::{self, Bug};
use super::listeners::not_started;
use super::membership::{MemberArgs, refuse_unannounced};
use super::sizes::Sizes;
use super::tephra::{self, TephraArgs};
use super::trust::{ExposedPort, PortName};
use super::warnings::{self, Given, Ignored, MEMBER_ONLY};

/// The settings that only the event loop of a [`Server`] has, besides those of clusters and of Tephra.
const EVENT_LOOP_ONLY: [&str; 3] = ["threads", "always-use-workers", "inject-bug"];

/// The flags of a sequencer, except for its directory, its size and its addresses.
#[derive(Args)]
pub struct SequencerArgs {
    /// Storage for the log
    #[arg(long, value_enum, default_value_t = Storage::Disk)]
    storage: Storage,
    /// Accept the wall clock even if it is more than 300 days ahead of the last time in the log
    #[arg(long)]
    accept_clock: bool,
    #[command(flatten)]
    conflict_index: ConflictIndexArgs,
    /// Seconds for which a client may read from a snapshot outside a transaction. Unless this is set, the stores of
    /// tables may overwrite a value after 1 s
    #[arg(long, value_name = "S", default_value_t = 60, value_parser = clap::value_parser!(u32).range(..=86_400))]
    snapshot_age_secs: u32,
    /// Let the stores of tables overwrite a value this soon, whatever the snapshot age, so that a check reaches both
    /// ways of writing
    #[arg(long, hide = true, value_name = "MS")]
    short_age_ms: Option<u32>,
    /// Seconds after an invalid transaction's deadline during which its writes may still reach a store
    #[arg(long, value_name = "S", default_value_t = 300, value_parser = clap::value_parser!(u32).range(..=86_400))]
    write_delay_secs: u32,
    /// Milliseconds for which a transaction that keeps losing may reserve its keys; 0 turns reservations off
    #[arg(long, value_name = "MS", default_value_t = 60_000)]
    reservation_max_ms: u32,
    /// Seconds after which a store that is not cleaned, or a bound that is held back, raises an alarm
    #[arg(long, value_name = "S", default_value_t = 3600, value_parser = clap::value_parser!(u32).range(1..))]
    cleaning_alarm_secs: u32,
    /// Invalid transactions that raise no alarm while no store is registered
    #[arg(long, value_name = "N", default_value_t = 1000)]
    invalid_alarm: u64,
    #[command(flatten)]
    feeds: FeedArgs,
    /// Threads that decide requests, up to 64. Those beyond the first work only while it is short of time. 0 means half of the
    /// cores, at most 8
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u8).range(..=64))]
    threads: u8,
    /// Use the further deciding threads whatever the load, so that a check reaches them
    #[arg(long, hide = true)]
    always_use_workers: bool,
    /// Do not busy-poll for fast syncs and quick clients; saves CPU time, and adds two wake-ups to each commit
    #[arg(long)]
    pub no_busy_poll: bool,
    /// Retention of transaction labels
    #[arg(long, value_enum, default_value_t = Labels::Committed)]
    labels: Labels,
    /// Inject a bug, to show that a check detects it
    #[arg(long, value_enum, hide = true)]
    inject_bug: Option<Bug>,
    #[command(flatten)]
    disk_faults: DiskFaultArgs,
    #[command(flatten)]
    member: MemberArgs,
    #[command(flatten)]
    tephra: TephraArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Storage {
    /// Files, synced before each acknowledgement
    Disk,
    /// Memory only; all state is lost at exit
    Memory,
    /// Files, for crash tests: killing the server loses unsynced writes, as a power failure would
    Lossy,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Labels {
    /// Keep no labels
    Off,
    /// Keep a label while its transaction is open
    Active,
    /// Also keep the labels of recent commits, so that a conflict names its winner
    Committed,
}

/// A sequencer that has started, and does not serve yet.
pub enum Adjustable<'a> {
    /// With an event loop and a port.
    Server(&'a mut Server),
    /// Without them.
    Embedded(&'a Embedded),
}

/// The names of the flags of `A`.
pub fn names_of<A: Args>() -> Vec<String> {
    let command = A::augment_args(Command::new("flags"));
    command.get_arguments().filter_map(|arg| arg.get_long().map(str::to_owned)).collect()
}

impl SequencerArgs {
    /// The settings of a cluster's member.
    pub fn member(&self) -> &MemberArgs {
        &self.member
    }

    /// Whether `--storage` asks for no disk.
    pub fn is_in_memory(&self) -> bool {
        self.storage == Storage::Memory
    }

    /// The storage that the flags choose for a log in `directory`.
    pub fn storage(&self, directory: &Path) -> StorageKind {
        match self.storage {
            Storage::Memory => StorageKind::Memory,
            Storage::Disk => StorageKind::Disk(directory.to_owned()),
            Storage::Lossy => StorageKind::Lossy(directory.to_owned()),
        }
    }

    /// The name of the bug that `--inject-bug` injects.
    pub fn injected_bug(&self) -> Option<&'static str> {
        self.inject_bug.map(Bug::name)
    }

    /// The options with which any sequencer starts.
    pub fn options(&self, sizes: Sizes<'_>, open_max: u32) -> Options {
        let mut options = Options {
            accept_clock: self.accept_clock,
            on_replay: |commits| tracing::info!(commits, "recovering: commits replayed so far"),
            snapshot_age_ms: self.snapshot_age_secs * 1000,
            write_delay_ms: u64::from(self.write_delay_secs) * 1000,
            lossy_log: self.storage == Storage::Lossy,
            ..Options::default()
        };
        options.limits.open_max = open_max;
        options.limits.conflict_index_bytes = self.conflict_index.bytes(sizes);
        sizes.machine.fit_recent_events(&mut options);
        options.limits.labels = match self.labels {
            Labels::Off => LabelRetention::Off,
            Labels::Active => LabelRetention::Active,
            Labels::Committed => LabelRetention::Committed,
        };
        options
    }

    /// Whether the feeds keep a history on disk.
    pub fn has_history(&self) -> bool {
        self.feeds.has_history()
    }

    /// The settings of the feeds.
    pub fn feed_settings(&self, sizes: Sizes<'_>) -> FeedSettings {
        let mut settings = self.feeds.settings(sizes);
        let chosen_age_ms = sizes.given.has("snapshot-age-secs").then_some(self.snapshot_age_secs * 1000);
        settings.short_age_ms = self.short_age_ms.or(chosen_age_ms);
        settings
    }

    /// Applies the settings that a sequencer takes after its start.
    ///
    /// # Errors
    /// If a limit of the feeds is out of range, or the log has failed.
    pub fn adjust(&self, sizes: Sizes<'_>, sequencer: Adjustable<'_>) -> Result<(), Box<dyn Error>> {
        let mut alarms = CleaningAlarms::default();
        alarms.after = Duration::from_secs(self.cleaning_alarm_secs.into());
        alarms.invalid_max = self.invalid_alarm;
        let reservation_max = Duration::from_millis(self.reservation_max_ms.into());
        match sequencer {
            Adjustable::Embedded(embedded) => {
                embedded.set_feed_settings(self.feed_settings(sizes))?;
                embedded.set_cleaning_alarms(alarms)?;
                embedded.set_reservation_max(reservation_max);
            }
            Adjustable::Server(server) => {
                server.set_feed_settings(self.feed_settings(sizes))?;
                server.set_cleaning_alarms(alarms);
                server.set_reservation_max(reservation_max);
                if self.threads > 0 {
                    server.set_threads(self.threads.into());
                }
                if self.no_busy_poll {
                    server.disable_busy_poll();
                }
                if self.always_use_workers {
                    server.always_use_workers();
                }
            }
        }
        Ok(())
    }

    /// Refuses a setting that another one leaves without effect, in any sequencer.
    ///
    /// # Errors
    /// If such a setting is given.
    pub fn refuse_ignored(&self, given: &Given) -> Result<(), Ignored> {
        if !self.has_history() {
            given.refuse_ignored(
                &["feed-history-secs"],
                "--feed-history-mb 0 keeps no history; leave out one of the two",
            )?;
        }
        if !given.has("rack") {
            given.refuse_ignored(&["two-racks"], "this server names no rack; leave that out, or add --rack")?;
        }
        Ok(())
    }

    /// Refuses the settings that an embedded sequencer cannot have.
    ///
    /// # Errors
    /// If one of them is given.
    pub fn refuse_ignored_by_embedded(given: &Given) -> Result<(), Ignored> {
        let why = "the sequencer of an embedded database has no event loop and no port; leave that out";
        given.refuse_ignored(&EVENT_LOOP_ONLY, why)?;
        given.refuse_ignored(&names_of::<DiskFaultArgs>(), why)?;
        given.refuse_ignored(&names_of::<TephraArgs>(), why)?;
        given.refuse_ignored(&MEMBER_ONLY, why)
    }

    /// The ports for members and for Tephra, as far as other machines could reach them without protection.
    ///
    /// # Errors
    /// If an address does not resolve.
    pub fn exposed_ports(&self, options: &ServerOptions) -> Result<Vec<ExposedPort>, String> {
        let members = options.peers.is_exposed().then_some((PortName::Members, options.peers.listen));
        let tephra = self.tephra.options()?.filter(|tephra| tephra.check(false).is_err());
        Ok(members.into_iter().chain(tephra.map(|tephra| (PortName::Tephra, tephra.listen))).collect())
    }

    /// Completes the options of a server, which must have its storage, its address and its credentials already. Reads
    /// the files of a cluster's member, but starts nothing.
    ///
    /// # Errors
    /// If a server would refuse the settings.
    pub fn describe(&self, sizes: Sizes<'_>, open_max: u32, options: &mut ServerOptions) -> Result<(), Box<dyn Error>> {
        let given = sizes.given;
        options.pipeline = self.options(sizes, open_max);
        // In-memory servers are for experiments and start often, so they skip huge pages.
        options.pipeline.limits.large_pages = matches!(options.storage, StorageKind::Disk(_));
        self.member.describe(options)?;
        self.inject_bug.inspect(|bug| bug.configure(options));
        self.tephra.check(given, options.gate.is_some())
    }

    /// Refuses a data directory that a server with these settings must not open.
    ///
    /// # Errors
    /// If the directory's marks of an injected bug or of a restore contradict the settings.
    pub fn check_marks(&self, directory: &Path) -> Result<(), Box<dyn Error>> {
        injected_bugs::check_mark(directory, self.inject_bug.is_some())?;
        if self.tephra.options()?.is_some() {
            tephra::check_not_restored(directory)?;
        }
        Ok(())
    }

    /// Starts a server with the options from [`SequencerArgs::describe`]. `address_flags` are the flags with which the
    /// operator chooses its TCP addresses.
    ///
    /// # Errors
    /// If the server cannot listen or recover.
    pub fn start(
        &self,
        sizes: Sizes<'_>,
        options: ServerOptions,
        address_flags: &str,
    ) -> Result<Server, Box<dyn Error>> {
        let directory = match &options.storage {
            StorageKind::Disk(directory) | StorageKind::Lossy(directory) => Some(directory.clone()),
            StorageKind::Memory => None,
        };
        let has_joined = options.pipeline.log.store.is_some();
        let cluster = options.pipeline.cluster.clone();
        let tephra = self.tephra.options()?;
        let wrap = |storage| self.disk_faults.wrap(storage);
        let mut server =
            Server::start_with(options, tephra.as_ref(), &wrap).map_err(|error| not_started(error, address_flags))?;
        if let (Some(cluster), Some(listed)) = (&cluster, &server.report().listed_as) {
            refuse_unannounced(cluster, listed)?;
        }
        self.adjust(sizes, Adjustable::Server(&mut server))?;
        if let Some(directory) = &directory {
            if self.inject_bug.is_some() {
                injected_bugs::write_mark(directory)?;
            }
            warnings::check_directory(directory);
        }
        if tephra.is_some() && directory.is_some() && server.report().new_store && !has_joined {
            tracing::warn!(
                "this data directory is new: if Tephra has served these tables, stop now and run `seriatim tephra import`, or its \
                 uncommitted writes become visible"
            );
        }
        if server.member().is_some() && directory.is_none() {
            tracing::warn!(
                "this member has no disk, but counts towards a majority: its cluster can lose acknowledged commits"
            );
        }
        Ok(server)
    }

    /// Announces the server in ZooKeeper until the result is dropped, if the settings ask for that.
    ///
    /// # Errors
    /// If the announcement cannot start.
    pub fn announce(&self, server: &Server) -> Result<Option<Announcer>, Box<dyn Error>> {
        Ok(self.tephra.announce(server)?)
    }

    /// Returns the call that runs the server until it is stopped. Any thread may make that call.
    pub fn runner(&self, mut server: Server) -> impl FnOnce() -> Result<(), Failure> + Send + use<> {
        self.inject_bug.inspect(|bug| bug.after_start(&mut server));
        move || server.run()
    }
}
