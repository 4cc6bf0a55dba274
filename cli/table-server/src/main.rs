//! `seriatim-table-server`: the part of `seriatim` that `cargo run -- tables serve` builds and starts.
#![forbid(unsafe_code)]

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use seriatim_database::serve;
use seriatim_server::{VERSION, entry};

/// The table server of Seriatim. All other commands are in the binary `seriatim`.
#[derive(Parser)]
#[command(name = "seriatim", bin_name = "seriatim", version = VERSION, propagate_version = true, max_term_width = 100)]
enum Arguments {
    /// Serve tables
    #[command(subcommand)]
    Tables(TablesCommand),
}

#[derive(Subcommand)]
enum TablesCommand {
    /// Serve tables to programs in Python, Java, Go, Node and Rust
    #[command(after_help = serve::EXAMPLES)]
    Serve(serve::TableServerArgs),
}

fn main() -> ExitCode {
    entry::main(&[serve::SETTINGS], |Arguments::Tables(TablesCommand::Serve(mut args))| serve::run(&mut args))
}
