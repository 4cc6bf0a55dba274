//! The flags of `tables serve`, and the settings that they make for its parts.

use std::path::{Path, PathBuf};

use clap::{Arg, Args, value_parser};
use seriatim_console::logs::LogFormat;
use seriatim_console::open_files::{OTHER_FILES, connections_beside, raise_limit};
use seriatim_console::output::OutputArgs;
use seriatim_console::target::{TABLE_SERVER_ADDRESS, TargetArgs};
use seriatim_core::Limits;
use seriatim_kv::store::fjall::CACHE_BYTES_DEFAULT;
use seriatim_net::Options;
use seriatim_net::machine::{OPEN_TRANSACTION_BYTES, Part};
use seriatim_server::serve::listen_address::ListenAddress;
use seriatim_server::serve::listeners::ListenArgs;
use seriatim_server::serve::sequencer::{SequencerArgs, names_of};
use seriatim_server::serve::sizes::Sizes;
use seriatim_server::serve::warnings::{Given, Ignored};
use seriatim_tables::TableLimits;

use super::backup::BackgroundArgs;
use super::member_list::MemberList;
use super::monitoring::MonitoringArgs;
use crate::stores::DurabilityArgs;

/// The default address of a table server.
pub const ADDRESS: &str = TABLE_SERVER_ADDRESS;

/// Descriptors that clients leave to the files of the embedded store, or to the connections to other stores.
const STORE_FILES: u64 = 1024;
/// The built-in sequencer has room for this many times `--open-max` transactions. The transactions that were open at a
/// crash keep their places until their timeouts, so this allows for a full server after two such crashes.
const RUNS_WITH_OPEN_TRANSACTIONS: u32 = 3;
/// The built-in sequencer's further room, for the server's own transactions and for ends that are not durable yet.
const OTHER_TRANSACTIONS: u32 = 1 << 16;
/// The memory that the built-in sequencer reserves for each transaction of `--open-max`, with its share of that room.
const BYTES_PER_OPEN_TRANSACTION: u64 = (RUNS_WITH_OPEN_TRANSACTIONS as u64 + 1) * OPEN_TRANSACTION_BYTES;
/// The flags that make sense only for a built-in sequencer with `--stores`, by their IDs.
const OF_OWN_PORT: [&str; 4] = ["members", "cluster_init", "join", "sequencer_listen"];
/// The flags that name lasting data, or another place for the data than a temporary directory, by their IDs.
const NOT_TEMPORARY: [&str; 6] = ["config", "data", "stores", "dev", "storage", "backup_to"];

/// Where the rows and the sequencer of the served database are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Both are in this process's memory.
    InMemory,
    /// Both are in the data directory.
    Embedded,
    /// The rows are in external stores. The sequencer runs in this process, alone or as a member of a cluster.
    BuiltInSequencer,
    /// The rows are in external stores, and the sequencer is at `--addr`.
    SeparateSequencer,
}

#[derive(Args)]
#[command(args_override_self = true, mut_args = adapt)]
pub struct TableServerArgs {
    // First, because each later field removes its argument from the matches.
    #[command(flatten)]
    pub(super) given: Given,
    /// Settings file (TOML); its keys are these flags without the leading dashes. `seriatim config tables default` prints a
    /// template
    #[arg(short = 'c', long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Directory of the embedded database, or with --stores of the built-in sequencer's log; created if missing
    #[arg(long, value_name = "DIR", default_value = "seriatim-tables")]
    pub(super) data: PathBuf,
    /// Keep all tables in memory, for development
    #[arg(long, conflicts_with = "storage")]
    dev: bool,
    /// For tests: serve a new database in a temporary directory, at a free port and without an admin port, and print only
    /// the address. Stop and remove the database when standard input ends. Settings in the environment are ignored
    #[arg(long, conflicts_with_all = NOT_TEMPORARY)]
    pub(super) temporary: bool,
    /// Serve the stores in this TOML file; empty stores become a new database. The sequencer is built in if there is
    /// --data or --members, and otherwise at --addr. A settings file may list the stores itself, under `[stores]`
    #[arg(long, value_name = "FILE", conflicts_with = "dev")]
    pub(super) stores: Option<PathBuf>,
    // Before the sequencer's flags, which would add a `--trust-network` of their own.
    #[command(flatten)]
    pub(super) listeners: ListenArgs,
    #[command(flatten)]
    pub(super) sequencer: TargetArgs,
    #[command(flatten)]
    pub(super) durability: DurabilityArgs,
    /// Maximum number of client connections. The default shrinks to what the limit of open files allows
    #[arg(long, value_name = "N", default_value_t = 20_000, value_parser = value_parser!(u32).range(1..))]
    connections_max: u32,
    /// Maximum number of open transactions; one connection may have half of them. Further begins wait. The default
    /// shrinks on a small machine
    #[arg(long, value_name = "N", default_value_t = TableLimits::default().open_max as u32, value_parser = value_parser!(u32).range(1..))]
    open_max: u32,
    /// Megabytes for all open transactions and requests. The default shrinks on a small machine
    #[arg(long, value_name = "MB", default_value_t = (TableLimits::default().buffer_bytes_max >> 20) as u32, value_parser = value_parser!(u32).range(1..=1 << 20))]
    buffer_mb: u32,
    /// Megabytes for the rows that the server has read; 0 turns the cache off. The default shrinks on a small machine
    #[arg(long, value_name = "MB", default_value_t = 64, value_parser = value_parser!(u32).range(..=1 << 20))]
    cache_mb: u32,
    /// Megabytes for the parts of its files that the embedded store has read. The default shrinks on a small machine
    #[arg(long, value_name = "MB", default_value_t = (CACHE_BYTES_DEFAULT >> 20) as u32)]
    #[arg(value_parser = value_parser!(u32).range(1..=1 << 20))]
    store_cache_mb: u32,
    #[command(flatten)]
    pub(super) backup: BackgroundArgs,
    #[command(flatten)]
    pub(super) monitoring: MonitoringArgs,
    /// Format of log messages on stderr. SERIATIM_LOG sets the filter
    #[arg(long, value_enum, default_value_t)]
    pub(super) log_format: LogFormat,
    #[command(flatten)]
    pub output: OutputArgs,
    /// All machines of the cluster, the same on each, as HOST or HOST:PORT with the sequencer's port (7600). This server
    /// finds its own entry. The cluster is created once, when all of them run
    #[arg(long, value_name = "HOST,HOST,HOST", conflicts_with_all = ["cluster_init", "join"], help_heading = "Cluster")]
    pub(super) members: Option<MemberList>,
    /// Address of the built-in sequencer for the other members, and for admins. Default: with --members the IP address
    /// of --listen at this member's port, for other members 127.0.0.1:7600, and otherwise a free port on loopback
    #[arg(long, value_name = "ADDR", help_heading = "Cluster")]
    pub(super) sequencer_listen: Option<ListenAddress>,
    // Last, because its headings in the help would cover later flags.
    #[command(flatten)]
    pub(super) built_in: SequencerArgs,
}

/// Fits the flags that other commands have too.
fn adapt(arg: Arg) -> Arg {
    // Ignoring one of these would serve another database than the operator means.
    let of_stores = |arg: Arg, help: &'static str| {
        arg.help(help)
            .requires("stores")
            .conflicts_with_all(["data", "dev", "temporary"])
            .conflicts_with_all(OF_OWN_PORT)
    };
    match arg.get_id().as_str() {
        "listen" => arg.default_value(ADDRESS).default_value_if("temporary", "true", "127.0.0.1:0"),
        "admin" => arg.default_value_if("temporary", "true", "off"),
        "addr" => {
            of_stores(arg, "The sequencer of --stores: HOST:PORT or unix:PATH, or a cluster's members with commas")
        }
        "token_file" => of_stores(arg, "File with the token for the sequencer. Default: the value of SERIATIM_TOKEN"),
        "tls_ca" => of_stores(arg, "Connect to the sequencer over TLS, and verify it against this CA file (PEM)"),
        "conflict_index_mb" => arg.help(
            "Size of the built-in sequencer's conflict index in megabytes. The default shrinks on a small machine, and is \
             at most 32 for an embedded database with a history",
        ),
        "no_busy_poll" => arg.help(
            "Do not busy-poll for fast syncs, or for the next request of a lone, quick client; saves CPU time, and adds \
             a wake-up to each request",
        ),
        "peers" => arg.help(
            "Address to listen on for other members. With --members the default is the sequencer's address, at its port \
             plus 2",
        ),
        "advertise" => arg.help(
            "Host name or IP address under which the other members reach this one. With --members it picks this server's \
             entry, and is needed only if the server cannot tell by its addresses",
        ),
        "join_token_file" => arg.help(
            "File with an admin token, to join a cluster that requires tokens. Default: a token that the members \
             derive from --cluster-secret",
        ),
        id if OF_OWN_PORT.contains(&id) => arg.requires("stores").conflicts_with_all(["dev", "temporary"]),
        "timeout_secs" => arg.help("Seconds to wait for the sequencer, at the start and in each call"),
        _ => arg,
    }
}

impl TableServerArgs {
    pub(super) fn mode(&self) -> Mode {
        let has_own_port =
            self.members.is_some() || self.sequencer_listen.is_some() || self.built_in.member().asks_for_cluster();
        match &self.stores {
            Some(_) if has_own_port || self.given.has("data") => Mode::BuiltInSequencer,
            Some(_) => Mode::SeparateSequencer,
            None if self.dev || self.built_in.is_in_memory() => Mode::InMemory,
            None => Mode::Embedded,
        }
    }

    /// The data directory, if the server has one.
    pub(super) fn directory(&self) -> Option<&Path> {
        matches!(self.mode(), Mode::Embedded | Mode::BuiltInSequencer).then_some(&self.data)
    }

    pub(super) fn sizes(&self) -> Sizes<'_> {
        let has_history = self.mode() == Mode::Embedded && self.built_in.has_history();
        let index = if has_history { Part::IndexBesideHistory } else { Part::IndexBesideTables };
        Sizes::new(&self.given, self.directory(), index)
    }

    pub(super) fn cache_bytes(&self) -> usize {
        self.sizes().bytes("cache-mb", self.cache_mb, Part::Cache) as usize
    }

    pub(super) fn store_cache_bytes(&self) -> u64 {
        self.sizes().bytes("store-cache-mb", self.store_cache_mb, Part::Cache)
    }

    fn open_max(&self) -> u32 {
        self.sizes().items("open-max", self.open_max, Part::OpenBesideTables, BYTES_PER_OPEN_TRANSACTION)
    }

    /// Whether acknowledged commits outlast the process.
    pub(super) fn is_durable(&self) -> bool {
        self.mode() != Mode::InMemory && !self.temporary
    }

    /// Refuses the given settings that would have no effect in this mode.
    pub(super) fn refuse_ignored(&self) -> Result<(), Ignored> {
        let (given, mode) = (&self.given, self.mode());
        if mode == Mode::InMemory {
            given.refuse_of_disk()?;
        }
        if mode != Mode::Embedded {
            let why = "with --dev, --storage memory or --stores there is no embedded store; leave that size out";
            given.refuse_ignored(&["store-cache-mb"], why)?;
        }
        if self.backup.location().is_none() {
            given.refuse_ignored(
                &["backup-keep", "backup-lag"],
                "no backup is kept; leave that out, or add --backup-to",
            )?;
        }
        if !self.listeners.has_admin() {
            given.refuse_ignored(
                &["public-queue-names"],
                "there are no metrics; leave that out, or give --admin an address",
            )?;
        }
        self.built_in.refuse_ignored(given)?;
        match mode {
            Mode::InMemory | Mode::Embedded => {
                let of_stores = ["timeout-secs", "accept-volatile", "feed-strict-replicas"];
                given.refuse_ignored(&of_stores, "leave that out, or add --stores")?;
                SequencerArgs::refuse_ignored_by_embedded(given)
            }
            Mode::BuiltInSequencer => Ok(()),
            Mode::SeparateSequencer => {
                let mut of_sequencer = names_of::<SequencerArgs>();
                // The tables have a loop of their own.
                of_sequencer.retain(|name| name != "no-busy-poll");
                given.refuse_ignored(&of_sequencer, "the sequencer is at --addr; set that there, and leave it out here")
            }
        }
    }

    pub(super) fn connections_max(&self) -> Result<usize, Ignored> {
        let asked = self.connections_max as usize;
        let possible = connections_beside(OTHER_FILES + STORE_FILES.min(raise_limit() / 2));
        if possible < asked {
            let why = format!(
                "the limit of open files allows {possible} connections; ask for no more, or raise the limit with `ulimit -n`"
            );
            self.given.refuse_ignored(&["connections-max"], &why)?;
        }
        Ok(asked.min(possible))
    }

    /// The open transactions for which the built-in sequencer has room. A cluster's leader has those of all members.
    pub(super) fn sequencer_open_max(&self) -> u32 {
        let (most, machine) = (Limits::default().open_max, self.sizes().machine);
        let servers = match &self.members {
            Some(members) => members.all().len() as u32,
            // The number of table servers is unknown.
            None if self.sequencer_listen.is_some() || self.built_in.member().asks_for_cluster() => {
                return self.sizes().items("open-max", most, Part::OpenAlone, OPEN_TRANSACTION_BYTES);
            }
            None => 1,
        };
        let wanted = self.open_max().saturating_mul(servers * RUNS_WITH_OPEN_TRANSACTIONS);
        let others = machine.fit_items(Part::OpenBesideTables, OTHER_TRANSACTIONS, BYTES_PER_OPEN_TRANSACTION);
        // The whole table is used in turn. Without the upper limit, a huge `--open-max` that is meant as "no limit"
        // would take gigabytes. The table's size is a power of two, so rounding up costs nothing.
        wanted.saturating_add(others).min(most).next_power_of_two()
    }

    /// The options of an embedded database's sequencer.
    pub(super) fn embedded_options(&self) -> Options {
        self.built_in.options(self.sizes(), self.sequencer_open_max())
    }

    pub(super) fn limits(&self) -> TableLimits {
        let mut limits = TableLimits::default();
        limits.open_max = self.open_max() as usize;
        limits.buffer_bytes_max = self.sizes().bytes("buffer-mb", self.buffer_mb, Part::Buffers) as usize;
        limits
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};
    use seriatim_core::LabelRetention;
    use seriatim_server::serve::ServeArgs;

    use super::*;

    fn parse(flags: &[&str]) -> TableServerArgs {
        let command = TableServerArgs::augment_args(Command::new("serve").no_binary_name(true));
        let matches = command.try_get_matches_from(flags).unwrap();
        TableServerArgs::from_arg_matches(&matches).unwrap()
    }

    fn snapshot_age_ms(flags: &[&str]) -> u32 {
        parse(flags).embedded_options().snapshot_age_ms
    }

    #[test]
    fn snapshot_age_that_is_set_to_its_default_keeps_versions() {
        let short_age_ms = |args: TableServerArgs| args.built_in.feed_settings(args.sizes()).short_age_ms;
        assert_eq!(short_age_ms(parse(&[])), None);
        assert_eq!(short_age_ms(parse(&["--snapshot-age-secs", "60"])), Some(60_000));
    }

    #[test]
    fn every_flag_of_serve_is_one_of_tables_serve() {
        let own = names_of::<TableServerArgs>();
        let missing: Vec<_> = names_of::<ServeArgs>().into_iter().filter(|name| !own.contains(name)).collect();
        assert!(missing.is_empty(), "move these flags into `SequencerArgs`: {missing:?}");
    }

    #[test]
    fn settings_of_serve_reach_the_embedded_sequencer() {
        let options = parse(&["--labels", "off", "--write-delay-secs", "7", "--storage", "lossy"]).embedded_options();
        assert_eq!(options.limits.labels, LabelRetention::Off);
        assert_eq!(options.write_delay_ms, 7000);
        assert!(options.lossy_log);
    }

    #[test]
    fn snapshot_age_reaches_the_embedded_sequencer() {
        assert_eq!(snapshot_age_ms(&[]), Options::default().snapshot_age_ms);
        assert_eq!(snapshot_age_ms(&["--snapshot-age-secs", "86400"]), 86_400_000);
    }

    /// The figures are those of the table of memory in `docs/server.md`.
    #[test]
    fn settings_size_the_embedded_sequencer() {
        let limits = |flags: &[&str]| parse(flags).embedded_options().limits;
        assert_eq!(limits(&[]).index_bytes(), 32 << 20);
        assert_eq!(limits(&["--conflict-index-mb", "16"]).index_bytes(), 16 << 20);
        assert_eq!(limits(&[]).table_bytes() >> 20, 42);
        assert_eq!(limits(&["--open-max", "20000"]).table_bytes() >> 20, 31);
        assert_eq!(limits(&["--open-max", "4000000000"]).table_bytes() >> 20, 109);
    }

    #[test]
    fn embedded_sequencer_has_more_room_than_the_clients_get() {
        for open_max in [1, 1 << 16, 500_000_u32] {
            let limits = parse(&["--open-max", &open_max.to_string()]).embedded_options().limits;
            assert_eq!(limits.check(), Ok(()));
            assert!(limits.open_max >= open_max + OTHER_TRANSACTIONS, "{open_max}");
        }
    }
}
