//! `seriatim serve`: a server in the foreground.

pub mod conflict_index;
mod disk_faults;
pub mod feeds;
mod injected_bugs;
mod listen_address;
pub mod listeners;
mod membership;
pub mod panics;
pub mod process;
pub mod reload;
pub mod supervisor;
pub mod tephra;
pub mod warnings;

use std::error::Error;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use serde::Serialize;
use seriatim_core::LabelRetention;
use seriatim_discovery::Announcer;
use seriatim_net::{Admin, AdminThread, FeedSettings, Server, ServerOptions, StorageKind};

use conflict_index::ConflictIndexArgs;
use disk_faults::DiskFaultArgs;
use feeds::FeedArgs;
use injected_bugs::Bug;
use listeners::{ListenArgs, not_started};
use membership::MemberArgs;
use process::{handle_signals, print_started};
use reload::Reload;
use seriatim_console::logs::LogFormat;
use seriatim_console::open_files::{OTHER_FILES, connections_beside};
use seriatim_console::output::{Outcome, OutputArgs};
use supervisor::Progress;
use tephra::TephraArgs;
use warnings::{DISK_ONLY, Given, MEMBER_ONLY};

/// The end of the help of `serve`.
pub const EXAMPLES: &str = "Examples:
  seriatim serve --dev                              run an in-memory server for experiments
  seriatim serve --data /var/lib/seriatim --listen 10.0.0.5:7600 --tokens tokens --tls-cert cert.pem --tls-key key.pem
  seriatim serve -c /etc/seriatim/seriatim.toml";

/// Run a server in the foreground
#[derive(Args)]
#[command(args_override_self = true)]
pub struct ServeArgs {
    // First, because each later field removes its argument from the matches.
    #[command(flatten)]
    given: Given,
    /// Settings file (TOML); its keys are these flags without the leading dashes. `seriatim config default` prints a
    /// template
    #[arg(short = 'c', long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory for the log and images, created if missing
    #[arg(long, value_name = "DIR", default_value = "seriatim-data")]
    data: PathBuf,
    #[command(flatten)]
    listeners: ListenArgs,
    /// Storage for the log
    #[arg(long, value_enum, default_value_t = Storage::Disk)]
    storage: Storage,
    /// Keep all state in memory, for development (same as --storage memory)
    #[arg(long, conflicts_with = "storage")]
    dev: bool,
    /// Accept the wall clock even if it is more than 300 days ahead of the last time in the log
    #[arg(long)]
    accept_clock: bool,
    /// Maximum number of open transactions
    #[arg(long, value_name = "N", default_value_t = 1 << 20, value_parser = clap::value_parser!(u32).range(1..=1 << 28))]
    open_max: u32,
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
    no_busy_poll: bool,
    /// Microseconds to busy-poll before every sleep. Not needed: the server polls by itself when that pays
    #[arg(long, hide = true, value_name = "US", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=100_000))]
    spin_us: u32,
    /// Unless 0, the deciding threads beyond the first. Use --threads
    #[arg(long, hide = true, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u8).range(..=64))]
    io_threads: u8,
    /// Retention of transaction labels
    #[arg(long, value_enum, default_value_t = Labels::Committed)]
    labels: Labels,
    /// Format of log messages on stderr. SERIATIM_LOG sets the filter, such as `debug` or `info,seriatim_net=debug`
    #[arg(long, value_enum, default_value_t)]
    log_format: LogFormat,
    #[command(flatten)]
    member: MemberArgs,
    #[command(flatten)]
    tephra: TephraArgs,
    #[command(flatten)]
    output: OutputArgs,
    /// Inject a bug, to show that a check detects it
    #[arg(long, alias = "plant", value_enum, hide = true)]
    inject_bug: Option<Bug>,
    #[command(flatten)]
    disk_faults: DiskFaultArgs,
}

impl ServeArgs {
    pub(crate) fn log_format(&self) -> LogFormat {
        self.log_format
    }

    /// The format of the result.
    pub fn output(&self) -> OutputArgs {
        self.output
    }

    fn storage(&self) -> StorageKind {
        match (self.dev, self.storage) {
            (true, _) | (_, Storage::Memory) => StorageKind::Memory,
            (_, Storage::Disk) => StorageKind::Disk(self.data.clone()),
            (_, Storage::Lossy) => StorageKind::Lossy(self.data.clone()),
        }
    }

    fn feed_settings(&self) -> FeedSettings {
        let mut settings = self.feeds.settings();
        let chosen_age_ms = self.given.has("snapshot-age-secs").then_some(self.snapshot_age_secs * 1000);
        settings.short_age_ms = self.short_age_ms.or(chosen_age_ms);
        settings
    }

    /// Builds the server options: reads all files and checks all limits, but starts nothing.
    ///
    /// # Errors
    /// If a server would refuse the settings.
    pub fn options(&self, reload: &mut Reload) -> Result<ServerOptions, Box<dyn Error>> {
        let mut options = ServerOptions::new(self.storage());
        if options.storage == StorageKind::Memory {
            self.given.warn_ignored(&DISK_ONLY, "with --dev or --storage memory nothing is written to disk");
        }
        options.pipeline.accept_clock = self.accept_clock;
        options.pipeline.on_replay = |commits| tracing::info!(commits, "recovering: commits replayed so far");
        options.pipeline.snapshot_age_ms = self.snapshot_age_secs * 1000;
        options.pipeline.write_delay_ms = u64::from(self.write_delay_secs) * 1000;
        options.spin = Duration::from_micros(self.spin_us.into());
        options.io_threads = self.io_threads.into();
        if self.io_threads > 0 && self.threads > 0 {
            self.given.warn_ignored(&["io-threads"], "--threads sets the number of threads");
        }
        options.pipeline.limits.open_max = self.open_max;
        options.pipeline.limits.conflict_index_bytes = self.conflict_index.bytes();
        // In-memory servers are for experiments and start often, so they skip huge pages.
        options.pipeline.limits.large_pages = matches!(options.storage, StorageKind::Disk(_));
        options.pipeline.limits.labels = match self.labels {
            Labels::Off => LabelRetention::Off,
            Labels::Active => LabelRetention::Active,
            Labels::Committed => LabelRetention::Committed,
        };
        self.listeners.describe(&mut options, reload)?;
        self.member.describe(&mut options)?;
        self.inject_bug.inspect(|bug| bug.configure(&mut options));
        options.check()?;
        self.tephra.check(&self.given, options.trust_network, options.gate.is_some())?;
        self.listeners.check_admin()?;
        Ok(options)
    }

    /// Checks the settings and the files that they name, without starting a server.
    pub fn check(&self) -> Result<(), Box<dyn Error>> {
        self.options(&mut Reload::default())?;
        if !self.member.asks_for_cluster() {
            let why = "there is no --cluster-init or --join (unless the data directory is a member's already)";
            self.given.warn_ignored(&MEMBER_ONLY, why);
        }
        self.member.check_join_files()
    }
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

/// Runs the command.
pub fn run(args: &ServeArgs) -> Outcome {
    let directory = (args.storage() != StorageKind::Memory).then_some(args.data.as_path());
    if directory.is_some_and(|data| {
        data.join("log/identity").exists() && data.join("store").is_dir() && !data.join("identity").exists()
    }) {
        return Err(format!("{} holds an embedded database: use `seriatim tables serve`", args.data.display()).into());
    }
    panics::exit_on_panic(directory.map(Path::to_owned));
    let mut reload = Reload::default();
    let mut options = args.options(&mut reload)?;
    options.pipeline.panicked_ms = directory.map_or(0, panics::last_panic_ms);
    if let Some(directory) = directory {
        injected_bugs::check_mark(directory, args.inject_bug.is_some())?;
    }
    let tephra = args.tephra.options()?;
    directory.filter(|_| tephra.is_some()).map_or(Ok(()), tephra::check_not_restored)?;
    let joining = args.member.join(&mut options, directory)?;
    let admin = args.listeners.bind_admin()?;
    let admin_address = admin.as_ref().map(Admin::address);
    options.limits.connections_max = options.limits.connections_max.min(connections_beside(OTHER_FILES));
    let wrap = |storage| args.disk_faults.wrap(storage);
    let mut server = Server::start_with(options, tephra.as_ref(), &wrap)
        .map_err(|error| not_started(error, "--listen, --peers or --tephra"))?;
    let mut alarms = seriatim_net::CleaningAlarms::default();
    (alarms.after, alarms.invalid_max) =
        (std::time::Duration::from_secs(args.cleaning_alarm_secs.into()), args.invalid_alarm);
    server.set_cleaning_alarms(alarms);
    server.set_feed_settings(args.feed_settings())?;
    if args.threads > 0 {
        server.set_threads(args.threads.into());
    }
    server.set_reservation_max(Duration::from_millis(args.reservation_max_ms.into()));
    if args.no_busy_poll {
        server.disable_busy_poll();
    }
    if args.always_use_workers {
        server.always_use_workers();
    }
    if let Some(directory) = directory.filter(|_| args.inject_bug.is_some()) {
        injected_bugs::write_mark(directory)?;
    }
    if let Some(directory) = directory {
        warnings::check_directory(directory);
    }
    if tephra.is_some() && directory.is_some() && server.report().new_store && joining.is_none() {
        tracing::warn!(
            "this data directory is new: if Tephra has served these tables, stop now and run `seriatim tephra import`, or its \
             uncommitted writes become visible"
        );
    }
    if server.member().is_none() {
        args.given.warn_ignored(&MEMBER_ONLY, "this is a standalone server; add --cluster-init or --join");
    } else if args.storage() == StorageKind::Memory {
        tracing::warn!(
            "this member has no disk, but counts towards a majority: its cluster can lose acknowledged commits"
        );
    }
    handle_signals(server.stop_handle(), reload)?;
    joining.iter().for_each(membership::Joining::release_signals);
    let announced = match announce(args, &server, admin) {
        Ok(announced) => announced,
        Err(error) => {
            // No client was served, but the log is open: shut it down cleanly.
            server.stop_handle().stop();
            server.run()?;
            return Err(error);
        }
    };
    print_started(args.output, server.address(), Started::of(&server, args, directory, admin_address), write_started)?;
    joining.map_or(Ok(()), |joining| joining.start(&server))?;
    let counts = server.counts();
    supervisor::start(move || Progress {
        ticks: counts.keeps.get(),
        commits: counts.commits.get(),
        open: counts.open.get(),
        state: if counts.leads.get() == 1 { "serving" } else { "follower" },
    })?;
    args.inject_bug.inspect(|bug| bug.after_start(&mut server));
    server.run()?;
    drop(announced);
    tracing::info!("stopped; everything acknowledged is {}", if directory.is_some() { "on disk" } else { "discarded" });
    Ok(ExitCode::SUCCESS)
}

/// Starts the announcement in ZooKeeper and the admin port, and writes the ports file.
fn announce(
    args: &ServeArgs,
    server: &Server,
    admin: Option<Admin>,
) -> Result<(Option<Announcer>, Option<AdminThread>), Box<dyn Error>> {
    let announcer = args.tephra.announce(server)?;
    let address = admin.as_ref().map(Admin::address);
    let admin = admin.map(|admin| admin.serve(server, crate::REVISION)).transpose()?;
    args.listeners.write_ports(&[
        ("client", Some(server.address())),
        ("peers", server.member().map(|(_, peers)| peers)),
        ("tephra", server.tephra_address()),
        ("admin", address),
    ])?;
    Ok((announcer, admin))
}

/// The start message.
#[derive(Serialize)]
struct Started {
    version: &'static str,
    address: String,
    unix: Option<PathBuf>,
    /// Address of the admin port.
    admin: Option<String>,
    data: Option<PathBuf>,
    /// Member ID and peer address, in a cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    peers: Option<String>,
    /// Address for Tephra's clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    tephra: Option<String>,
    durable: bool,
    storage: String,
    /// Deciding threads.
    threads: usize,
    new_store: bool,
    clean: bool,
    replayed_commits: u64,
    open: u64,
    notes: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    planted: Option<String>,
}

impl Started {
    fn of(server: &Server, args: &ServeArgs, directory: Option<&Path>, admin: Option<SocketAddr>) -> Started {
        let report = server.report();
        Started {
            version: env!("CARGO_PKG_VERSION"),
            address: server.address().to_string(),
            unix: args.listeners.unix.clone(),
            admin: admin.map(|address| address.to_string()),
            data: directory.map(Path::to_owned),
            member: server.member().map(|(id, _)| id),
            peers: server.member().map(|(_, address)| address.to_string()),
            tephra: server.tephra_address().map(|address| address.to_string()),
            durable: server.is_durable(),
            storage: server.write_path().to_owned(),
            threads: server.threads(),
            new_store: report.new_store,
            clean: report.clean,
            replayed_commits: report.commits,
            open: report.open,
            notes: report.notes.clone(),
            planted: args.inject_bug.map(|bug| bug.name().to_owned()),
        }
    }
}

fn write_started(started: &Started, out: &mut dyn Write) -> io::Result<()> {
    let Started { version, address, storage, .. } = started;
    match &started.data {
        Some(directory) => {
            writeln!(out, "seriatim {version} serves {}, {storage}", directory.display())?;
            match started.new_store {
                true => writeln!(out, "initialized a new data directory")?,
                // It replays its entries afterwards, and its own stop leaves no record.
                false if started.member.is_some() => writeln!(out, "recovered this member's log")?,
                false => writeln!(
                    out,
                    "recovered after a {}: {} commits replayed, {} transactions open",
                    if started.clean { "clean stop" } else { "crash" },
                    started.replayed_commits,
                    started.open
                )?,
            }
        }
        None => writeln!(out, "seriatim {version} serves from memory: all state is lost at exit")?,
    }
    for note in &started.notes {
        writeln!(out, "note: {note}")?;
    }
    if started.threads > 1 {
        writeln!(out, "up to {} threads decide requests", started.threads)?;
    }
    if let Some(bug) = &started.planted {
        writeln!(out, "INJECTED BUG: this server is broken on purpose ({bug})")?;
    }
    writeln!(out, "listening on {address}")?;
    if let (Some(member), Some(peers)) = (&started.member, &started.peers) {
        writeln!(out, "member {member} of a cluster, peer address {peers}")?;
    }
    if let Some(path) = &started.unix {
        writeln!(out, "         and unix:{}", path.display())?;
    }
    if let Some(tephra) = &started.tephra {
        writeln!(out, "listening for Tephra's clients on {tephra}")?;
    }
    if let Some(admin) = &started.admin {
        writeln!(out, "live page at http://{admin}/, metrics at /metrics")?;
    }
    writeln!(out, "next:  seriatim status --addr {address}")?;
    writeln!(out, "       seriatim bench tx --addr {address}")
}
