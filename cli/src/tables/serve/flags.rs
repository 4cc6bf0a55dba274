//! The flags of `tables serve`, and the settings that they make for its parts.

use std::error::Error;
use std::path::{Path, PathBuf};

use clap::{Arg, Args, value_parser};
use seriatim_console::logs::LogFormat;
use seriatim_console::open_files::{OTHER_FILES, connections_beside, raise_limit};
use seriatim_console::output::OutputArgs;
use seriatim_console::target::TargetArgs;
use seriatim_core::Limits;
use seriatim_kv::store::fjall::CACHE_BYTES_DEFAULT;
use seriatim_net::{Options, ServerOptions, StorageKind};
use seriatim_server::serve::conflict_index::ConflictIndexArgs;
use seriatim_server::serve::feeds::FeedArgs;
use seriatim_server::serve::listeners::ListenArgs;
use seriatim_server::serve::reload::Reload;
use seriatim_server::serve::warnings::Given;
use seriatim_tables::TableLimits;

use crate::tables::stores::{DurabilityArgs, Stores};

/// The default address of a table server.
pub const ADDRESS: &str = "127.0.0.1:7650";

/// Descriptors that clients leave to the files of the embedded store, or to the connections to other stores.
const STORE_FILES: u64 = 1024;
/// The built-in sequencer has room for this many times `--open-max` transactions. The transactions that were open at a
/// crash keep their places until their timeouts, so this allows for a full server after two such crashes.
const RUNS_WITH_OPEN_TRANSACTIONS: u32 = 3;
/// The built-in sequencer's further room, for the server's own transactions and for ends that are not durable yet.
const OTHER_TRANSACTIONS: u32 = 1 << 16;

#[derive(Args)]
#[command(args_override_self = true, mut_args = adapt)]
pub struct TableServerArgs {
    // First, because each later field removes its argument from the matches.
    #[command(flatten)]
    given: Given,
    /// Settings file (TOML); its keys are these flags without the leading dashes. `seriatim config tables default` prints a
    /// template
    #[arg(short = 'c', long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Directory of the embedded database, created if missing
    #[arg(long, value_name = "DIR", default_value = "seriatim-tables")]
    data: PathBuf,
    /// Keep all tables in memory, for development
    #[arg(long)]
    pub(super) dev: bool,
    /// Accept the wall clock even if it is more than 300 days ahead of the last time in the embedded database
    #[arg(long)]
    accept_clock: bool,
    /// Seconds for which the embedded database keeps overwritten values for snapshots outside a transaction. Unless
    /// this is set, it may overwrite a value after 1 s
    #[arg(long, value_name = "S", default_value_t = 60, value_parser = value_parser!(u32).range(..=86_400))]
    snapshot_age_secs: u32,
    /// Serve the stores in this TOML file, through the sequencer at --addr. Empty stores become a logged database
    #[arg(long, value_name = "FILE", conflicts_with_all = ["data", "dev"])]
    pub(super) stores: Option<PathBuf>,
    #[command(flatten)]
    pub(super) sequencer: TargetArgs,
    #[command(flatten)]
    durability: DurabilityArgs,
    #[command(flatten)]
    pub(super) listeners: ListenArgs,
    /// Maximum number of client connections, as far as the limit of open files allows
    #[arg(long, value_name = "N", default_value_t = 20_000, value_parser = value_parser!(u32).range(1..))]
    connections_max: u32,
    /// Maximum number of open transactions; one connection may have half of them. Further begins wait
    #[arg(long, value_name = "N", default_value_t = TableLimits::default().open_max as u32, value_parser = value_parser!(u32).range(1..))]
    open_max: u32,
    /// Megabytes for all open transactions and requests
    #[arg(long, value_name = "MB", default_value_t = (TableLimits::default().buffer_bytes_max >> 20) as u32, value_parser = value_parser!(u32).range(1..=1 << 20))]
    buffer_mb: u32,
    /// Megabytes for the rows that a logged database has read; 0 turns the cache off
    #[arg(long, value_name = "MB", default_value_t = 64, value_parser = value_parser!(u32).range(..=1 << 20))]
    pub(super) cache_mb: u32,
    /// Megabytes for the parts of its files that the embedded store has read
    #[arg(long, value_name = "MB", default_value_t = (CACHE_BYTES_DEFAULT >> 20) as u32)]
    #[arg(value_parser = value_parser!(u32).range(1..=1 << 20))]
    pub(super) store_cache_mb: u32,
    #[command(flatten)]
    conflict_index: ConflictIndexArgs,
    #[command(flatten)]
    feeds: FeedArgs,
    /// Do not busy-poll for the next request of a lone, quick client; saves CPU time, and adds a wake-up to each request
    #[arg(long)]
    pub(super) no_busy_poll: bool,
    /// Format of log messages on stderr. SERIATIM_LOG sets the filter
    #[arg(long, value_enum, default_value_t)]
    pub(super) log_format: LogFormat,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Fits the flags that other commands have too.
fn adapt(arg: Arg) -> Arg {
    // Ignoring one of these would serve another database than the operator means.
    let of_stores =
        |arg: Arg, help: &'static str| arg.help(help).requires("stores").conflicts_with_all(["data", "dev"]);
    match arg.get_id().as_str() {
        "listen" => arg.default_value(ADDRESS),
        "addr" => {
            of_stores(arg, "The sequencer of --stores: HOST:PORT or unix:PATH, or a cluster's members with commas")
        }
        "token_file" => of_stores(arg, "File with the token for the sequencer. Default: the value of SERIATIM_TOKEN"),
        "tls_ca" => of_stores(arg, "Connect to the sequencer over TLS, and verify it against this CA file (PEM)"),
        "conflict_index_mb" => arg.help("Size of the built-in sequencer's conflict index in megabytes"),
        "timeout_secs" => arg.help("Seconds to wait for the sequencer, at the start and in each call"),
        _ => arg,
    }
}

impl TableServerArgs {
    /// The directory of the database, if that is embedded and durable.
    pub(super) fn directory(&self) -> Option<&Path> {
        (!self.dev && self.stores.is_none()).then_some(&self.data)
    }

    /// Reads all files and checks all settings, but starts nothing.
    pub(super) fn read(&self, reload: &mut Reload) -> Result<(ServerOptions, Option<Stores>), Box<dyn Error>> {
        if self.dev {
            self.given.warn_ignored(
                &["data", "feed-history-secs", "feed-history-mb"],
                "with --dev nothing is written to disk",
            );
        }
        if self.directory().is_none() {
            self.given.warn_ignored(
                &["accept-clock", "snapshot-age-secs"],
                "with --dev or --stores there is no embedded log",
            );
            self.given.warn_ignored(&["store-cache-mb"], "with --dev or --stores there is no embedded store");
        }
        if self.stores.is_none() {
            self.given.warn_ignored(&["timeout-secs", "accept-volatile"], "there is no --stores");
        } else {
            self.given.warn_ignored(&FeedArgs::NAMES, "the sequencer at --addr keeps the feed; set it there");
            self.given.warn_ignored(&[ConflictIndexArgs::NAME], "the sequencer at --addr has the index; set it there");
        }
        let mut options = ServerOptions::new(StorageKind::Memory);
        self.listeners.describe(&mut options, reload)?;
        options.check()?;
        self.listeners.check_admin()?;
        self.sequencer.server.credentials()?;
        Ok((options, self.stores.as_deref().map(|file| Stores::in_file(file, self.durability)).transpose()?))
    }

    /// Checks the settings and the files that they name.
    pub fn check(&self) -> Result<(), Box<dyn Error>> {
        self.read(&mut Reload::default()).map(drop)
    }

    pub(super) fn connections_max(&self) -> usize {
        let asked = self.connections_max as usize;
        let possible = connections_beside(OTHER_FILES + STORE_FILES.min(raise_limit() / 2));
        if possible < asked {
            let why = format!("the limit of open files allows {possible} connections; raise it with `ulimit -n`");
            self.given.warn_ignored(&["connections-max"], &why);
        }
        asked.min(possible)
    }

    /// The limits of the built-in sequencer, with `--data` or `--dev`.
    pub(super) fn sequencer_limits(&self) -> Limits {
        let defaults = Limits::default();
        let wanted = self.open_max.saturating_mul(RUNS_WITH_OPEN_TRANSACTIONS).saturating_add(OTHER_TRANSACTIONS);
        // The whole table is used in turn. Without the upper limit, a huge `--open-max` that is meant as "no limit"
        // would take gigabytes. The table's size is a power of two, so rounding up costs nothing.
        let open_max = wanted.min(defaults.open_max).next_power_of_two();
        Limits { open_max, conflict_index_bytes: self.conflict_index.bytes(), ..defaults }
    }

    /// The settings of an embedded database's sequencer.
    pub(super) fn embedded_options(&self) -> Options {
        Options {
            limits: self.sequencer_limits(),
            accept_clock: self.accept_clock,
            snapshot_age_ms: self.snapshot_age_secs * 1000,
            ..Options::default()
        }
    }

    /// The settings of an embedded database's feed.
    pub(super) fn feed_settings(&self) -> seriatim_net::FeedSettings {
        let has_chosen_age = self.directory().is_some() && self.given.has("snapshot-age-secs");
        let mut settings = self.feeds.settings();
        settings.short_age_ms = has_chosen_age.then_some(self.snapshot_age_secs * 1000);
        settings
    }

    pub(super) fn limits(&self) -> TableLimits {
        let mut limits = TableLimits::default();
        (limits.open_max, limits.buffer_bytes_max) = (self.open_max as usize, (self.buffer_mb as usize) << 20);
        limits
    }
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches};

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
        assert_eq!(parse(&[]).feed_settings().short_age_ms, None);
        assert_eq!(parse(&["--snapshot-age-secs", "60"]).feed_settings().short_age_ms, Some(60_000));
    }

    #[test]
    fn snapshot_age_reaches_the_embedded_sequencer() {
        assert_eq!(snapshot_age_ms(&[]), Options::default().snapshot_age_ms);
        assert_eq!(snapshot_age_ms(&["--snapshot-age-secs", "86400"]), 86_400_000);
    }

    /// The figures are those of the table of memory in `docs/table-server.md`.
    #[test]
    fn settings_size_the_embedded_sequencer() {
        let limits = |flags: &[&str]| parse(flags).embedded_options().limits;
        assert_eq!(limits(&[]).index_bytes(), Limits::default().index_bytes());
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
