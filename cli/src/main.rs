//! The `seriatim` binary: the server and the operator commands.
//!
//! Exit codes: 0 done, 1 error, 2 wrong usage, 3 a check failed, 101 a panic, 130 a check was interrupted.
#![deny(unsafe_code)]
// These macros panic on a closed or full stream; `output` has the replacements.
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod args;
mod backup;
mod batch;
#[cfg(feature = "lab")]
mod bench;
mod cluster;
mod completions;
mod config;
mod confirm;
mod conflicts;
mod event;
mod feed;
mod fence;
mod image;
mod invalid;
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
#[allow(unsafe_code)]
mod name_service;
mod status;
mod store;
mod tables;
mod tephra;
mod token;
mod top;
mod ts;
mod tx;
mod uncleaned;
mod wal;

use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

use seriatim_console::logs::{self, LogFormat};
use seriatim_console::output::Outcome;
use seriatim_server::{VERSION, entry, serve, settings};

/// The end of the top-level help.
const GUIDE: &str = "Examples:
  seriatim tables serve               serve tables from the directory seriatim-tables
  seriatim serve --dev                run an in-memory server for experiments
  seriatim status                     show the status of either
  seriatim bench tx                   measure the throughput and latency of `serve`

Exit codes: 0 done, 1 error, 2 wrong usage, 3 a check failed, 101 a panic, 130 a check was interrupted";

/// A transaction sequencer: write pointers, snapshots, conflict detection, durable decisions.
#[derive(Parser)]
#[command(name = "seriatim", version = VERSION, propagate_version = true, max_term_width = 100, after_help = GUIDE)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a server
    #[command(after_help = serve::EXAMPLES)]
    Serve(Box<serve::ServeArgs>),
    /// Show the status of a server
    #[command(
        after_help = "Examples:\n  seriatim status\n  seriatim status --addr db.example:7600 --tls-ca ca.pem -o json"
    )]
    Status(args::CommonArgs),
    #[command(
        after_help = "Examples:\n  seriatim top\n  seriatim top --addr db.example:7600 --tls-ca ca.pem\n  seriatim top --admin 127.0.0.1:7601 --samples 10 > readings"
    )]
    Top(top::TopArgs),
    /// Benchmark a server or an embedded sequencer
    #[command(
        subcommand,
        after_help = "Examples:\n  seriatim bench tx\n  seriatim bench tx --rate 100000 --secs 30 -o json\n  seriatim bench tx --embedded\n  seriatim bench transfer --store postgres --baseline"
    )]
    #[cfg(feature = "lab")]
    Bench(bench::BenchCommand),
    /// List, inspect, abort and invalidate transactions
    #[command(
        subcommand,
        after_help = "Examples:\n  seriatim tx ls\n  seriatim tx ls -o json  | jq -r '.transactions[].tx_str'\n  seriatim tx show 1797628749706000000\n  seriatim tx invalidate 1797628749706000000 --dry-run\n  seriatim tx conflicts --key alice"
    )]
    Tx(tx::TxCommand),
    /// Get, decode and encode timestamps
    #[command(
        subcommand,
        after_help = "Examples:\n  seriatim ts get -n 10\n  seriatim ts decode 1797628749706000000\n  seriatim ts encode now-1h"
    )]
    Ts(ts::TsCommand),
    /// List and forget invalid transactions, whose writes snapshots exclude
    #[command(
        subcommand,
        after_help = "Examples:\n  seriatim invalid blocked\n  seriatim invalid truncate --before now-7d --dry-run"
    )]
    Invalid(invalid::InvalidCommand),
    /// Register stores (the clients' databases) and track their cleanup
    #[command(subcommand, after_help = "Examples:\n  seriatim store ls\n  seriatim store remove old-cache --dry-run")]
    Store(store::StoreCommand),
    /// Serve, read, write, import, export, back up, restore and check tables
    #[command(
        subcommand,
        after_help = "Examples:\n  seriatim tables serve\n  seriatim tables put accounts alice 100\n  seriatim tables scan accounts\n  seriatim tables init --stores bank.toml\n  seriatim tables status --stores bank.toml\n  seriatim tables clean --stores bank.toml\n  seriatim tables backup --stores bank.toml --to /backup/monday"
    )]
    Tables(tables::TablesCommand),
    /// Follow and manage the feeds of databases: their committed writes, in order
    #[command(
        subcommand,
        after_help = "Examples:\n  seriatim feed ls\n  seriatim feed follow --stores bank.toml --holder search"
    )]
    Feed(feed::FeedCommand),
    /// Inspect, retry and discard pending atomic batches
    #[command(
        subcommand,
        after_help = "Examples:\n  seriatim batch ls --quarantined\n  seriatim batch show 1797628749706000000\n  seriatim batch retry --store bern"
    )]
    Batch(batch::BatchCommand),
    /// Show and change the members and the leader of a cluster
    #[command(
        subcommand,
        after_help = "Examples:\n  seriatim cluster status --addr a:7600,b:7600,c:7600\n  seriatim cluster transfer 3 --addr a:7600"
    )]
    Cluster(cluster::ClusterCommand),
    /// Wait until every transaction that is open now has ended
    #[command(
        after_help = "Examples:\n  seriatim fence                    exit code 1 if a transaction is still open after 60 s\n  seriatim fence --wait-secs 0      count the open transactions without waiting"
    )]
    Fence(fence::FenceArgs),
    /// List, save and verify images (saved copies of the sequencer's state)
    #[command(
        subcommand,
        after_help = "Examples:\n  seriatim image ls seriatim-data\n  seriatim image dump state.img\n  seriatim image show state.img"
    )]
    Image(image::ImageCommand),
    /// Create authentication tokens
    #[command(subcommand, after_help = "Examples:\n  seriatim token new --role client --name orders")]
    Token(token::TokenCommand),
    /// Inspect and verify the log of an offline data directory
    #[command(
        subcommand,
        after_help = "Examples:\n  seriatim wal verify seriatim-data\n  seriatim wal tail seriatim-data -n 5\n  seriatim wal inspect seriatim-data --records --limit 3"
    )]
    Wal(wal::WalCommand),
    /// Print and validate server settings
    #[command(
        subcommand,
        after_help = "Examples:\n  seriatim config default > seriatim.toml\n  seriatim config check seriatim.toml\n  seriatim config show -c seriatim.toml --origin\n  seriatim config tables check tables.toml"
    )]
    Config(config::ConfigCommand),
    /// Back up and restore a data directory
    #[command(
        subcommand,
        after_help = "Examples:\n  seriatim backup create --data seriatim-data --to /backup/seriatim\n  seriatim backup restore /backup/seriatim --to restored --until now-2h --dry-run"
    )]
    Backup(backup::BackupCommand),
    /// Import and write the snapshot files of Apache Tephra
    #[command(
        subcommand,
        after_help = "Examples:\n  seriatim tephra import tx.snapshot/snapshot.1797628749706 --data seriatim-data\n  seriatim tephra snapshot --dir tx.snapshot"
    )]
    Tephra(tephra::TephraCommand),
    /// Run a fault-injection test, or check a machine or a recorded history
    #[command(
        subcommand,
        after_help = "Examples:\n  seriatim check perf --data seriatim-data\n  seriatim check bank --kill-every 3\n  seriatim check history h.jsonl"
    )]
    #[cfg(feature = "lab")]
    Check(seriatim_check::CheckCommand),
    /// Run a command with an injected bug of the tables, for a check
    #[command(hide = true)]
    #[cfg(feature = "lab")]
    WithBug(seriatim_check::WithBugArgs),
    /// Print a shell completion script
    Completions(completions::CompletionsArgs),
    /// Write the manual pages
    Man(completions::ManArgs),
    /// Parse a command line without running it; exit code 2 if it is invalid
    #[command(hide = true)]
    Parse(completions::ParseArgs),
}

fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    name_service::use_built_in_services();
    entry::main(&[settings::SEQUENCER, seriatim_database::serve::SETTINGS], run)
}

fn run(Arguments { command }: Arguments) -> Outcome {
    if matches!(command, Command::Tables(tables::TablesCommand::Clean(_))) {
        entry::log_in_background()?;
    }
    // A server logs its activity; other commands log only problems.
    match command {
        Command::Serve(_) | Command::Tables(tables::TablesCommand::Serve(_)) => {}
        #[cfg(feature = "lab")]
        Command::WithBug(_) => {}
        _ => logs::start("warn", LogFormat::Text),
    }
    match command {
        Command::Serve(args) => entry::run_server(&args),
        Command::Status(args) => status::run(&args),
        Command::Top(args) => top::run(&args),
        #[cfg(feature = "lab")]
        Command::Bench(command) => bench::run(&command),
        Command::Tx(command) => tx::run(&command),
        Command::Ts(command) => ts::run(&command),
        Command::Invalid(command) => invalid::run(&command),
        Command::Store(command) => store::run(&command),
        Command::Tables(mut command) => tables::run(&mut command),
        Command::Feed(command) => feed::run(&command),
        Command::Batch(command) => batch::run(&command),
        Command::Cluster(command) => cluster::run(&command),
        Command::Fence(args) => fence::run(&args),
        Command::Image(command) => image::run(&command),
        Command::Token(command) => token::run(&command),
        Command::Wal(command) => wal::run(&command),
        Command::Config(command) => config::run(&command),
        Command::Backup(command) => backup::run(&command),
        Command::Tephra(command) => tephra::run(&command),
        #[cfg(feature = "lab")]
        Command::Check(command) => seriatim_check::run(&command),
        #[cfg(feature = "lab")]
        Command::WithBug(args) => run(Arguments::try_parse_from(args.inject()?)?),
        Command::Completions(args) => completions::completions(&args, Arguments::command()),
        Command::Man(args) => completions::man(&args, Arguments::command()),
        Command::Parse(args) => completions::parse(&args, Arguments::command()),
    }
}
