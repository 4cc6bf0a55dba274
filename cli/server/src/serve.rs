//! `seriatim serve`: a server in the foreground.

mod conflict_index;
mod disk_faults;
mod feeds;
mod injected_bugs;
pub mod listen_address;
pub mod listeners;
pub mod membership;
pub mod panics;
pub mod process;
pub mod reload;
pub mod sequencer;
pub mod sizes;
pub mod supervisor;
pub mod tephra;
pub mod trust;
pub mod warnings;

use std::error::Error;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use seriatim_discovery::Announcer;
use seriatim_net::machine::{OPEN_TRANSACTION_BYTES, Part};
use seriatim_net::{Admin, AdminThread, Server, ServerOptions, StorageKind};

use listeners::ListenArgs;
use process::{handle_signals, print_started};
use reload::Reload;
use sequencer::SequencerArgs;
use seriatim_console::logs::LogFormat;
use seriatim_console::open_files::{OTHER_FILES, connections_beside};
use seriatim_console::output::{Outcome, OutputArgs};
use sizes::{SEQUENCER_VOLUME_MIB_MIN, Sizes};
use supervisor::Progress;
use trust::{PortName, Trusted};
use warnings::{Given, may_have_log};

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
    /// Keep all state in memory, for development (same as --storage memory)
    #[arg(long, conflicts_with = "storage")]
    dev: bool,
    /// Maximum number of open transactions. The default shrinks on a small machine
    #[arg(long, value_name = "N", default_value_t = 1 << 20, value_parser = clap::value_parser!(u32).range(1..=1 << 28))]
    open_max: u32,
    /// Format of log messages on stderr. SERIATIM_LOG sets the filter, such as `debug` or `info,seriatim_net=debug`
    #[arg(long, value_enum, default_value_t)]
    log_format: LogFormat,
    #[command(flatten)]
    output: OutputArgs,
    // Last, because its headings in the help would cover later flags.
    #[command(flatten)]
    sequencer: SequencerArgs,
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
        if self.dev { StorageKind::Memory } else { self.sequencer.storage(&self.data) }
    }

    /// The data directory, unless the server keeps everything in memory.
    fn directory(&self) -> Option<&Path> {
        (self.storage() != StorageKind::Memory).then_some(&self.data)
    }

    fn sizes(&self) -> Sizes<'_> {
        Sizes::new(&self.given, self.directory(), Part::IndexAlone)
    }

    /// Builds the server options: reads all files and checks all limits, but starts nothing.
    ///
    /// # Errors
    /// If a server would refuse the settings.
    fn options(&self, reload: &mut Reload) -> Result<(ServerOptions, Trusted), Box<dyn Error>> {
        let mut options = ServerOptions::new(self.storage());
        if options.storage == StorageKind::Memory {
            self.given.refuse_of_disk()?;
        }
        self.sequencer.refuse_ignored(&self.given)?;
        self.listeners.describe(&mut options, reload)?;
        let open_max = self.sizes().items("open-max", self.open_max, Part::OpenAlone, OPEN_TRANSACTION_BYTES);
        self.sequencer.describe(self.sizes(), open_max, &mut options)?;
        // Otherwise a member that has lost its disk would come back as a sequencer of its own.
        if !self.sequencer.member().asks_for_cluster() && !self.directory().is_some_and(may_have_log) {
            self.given.refuse_of_member(&[])?;
        }
        let trusted = self.listeners.trusted(&options, self.sequencer.exposed_ports(&options)?)?;
        options.trust_network = trusted.ports(PortName::Clients);
        options.check()?;
        Ok((options, trusted))
    }

    /// Checks the settings and the files that they name, without starting a server.
    pub fn check(&self) -> Result<(), Box<dyn Error>> {
        self.options(&mut Reload::default())?;
        self.sequencer.member().check_join_files()
    }
}

/// Runs the command.
pub fn run(args: &ServeArgs) -> Outcome {
    let directory = args.directory();
    if directory.is_some_and(|data| data.join("log/identity").exists() && !data.join("identity").exists()) {
        return Err(
            format!("{} is a table server's directory: use `seriatim tables serve`", args.data.display()).into()
        );
    }
    args.sizes().check(directory, SEQUENCER_VOLUME_MIB_MIN)?;
    panics::exit_on_panic(directory.map(Path::to_owned));
    let mut reload = Reload::default();
    let (mut options, trusted) = args.options(&mut reload)?;
    options.pipeline.panicked_ms = directory.map_or(0, panics::last_panic_ms);
    directory.map_or(Ok(()), |directory| args.sequencer.check_marks(directory))?;
    args.sequencer.member().refuse_second_cluster(options.peers.listen, directory)?;
    let joining = args.sequencer.member().join(&mut options, directory)?;
    let admin = args.listeners.bind_admin(&trusted, directory)?;
    let admin_address = admin.as_ref().map(Admin::address);
    options.limits.connections_max = options.limits.connections_max.min(connections_beside(OTHER_FILES));
    args.sizes().fit_waiting_bytes(&mut options.limits);
    let server = args.sequencer.start(args.sizes(), options, "--listen, --peers or --tephra")?;
    let stop = server.stop_handle();
    handle_signals(move || stop.stop(), reload)?;
    joining.iter().for_each(membership::Joining::release_signals);
    // Only the log tells whether a directory is a member's.
    let fits = if server.member().is_some() { Ok(()) } else { args.given.refuse_of_member(&[]) };
    let announced = match fits.map_err(Into::into).and_then(|()| announce(args, &server, admin)) {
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
    args.sequencer.runner(server)()?;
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
    let announcer = args.sequencer.announce(server)?;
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
            planted: args.sequencer.injected_bug().map(str::to_owned),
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
