//! `seriatim-generator`: the part of `seriatim` that `cargo run -- bench tx` builds and starts.
#![forbid(unsafe_code)]

use std::process::ExitCode;

use clap::Parser;
use seriatim_console::logs::{self, LogFormat};
use seriatim_generator::GeneratorCommand;
use seriatim_server::{VERSION, entry};

/// The load generator of Seriatim. All other commands are in the binary `seriatim`.
#[derive(Parser)]
#[command(name = "seriatim", bin_name = "seriatim", version = VERSION, propagate_version = true, max_term_width = 100)]
enum Arguments {
    /// Benchmark a server or an embedded sequencer
    #[command(subcommand)]
    Bench(GeneratorCommand),
}

fn main() -> ExitCode {
    entry::main(&[], |Arguments::Bench(command)| {
        logs::start("warn", LogFormat::Text);
        seriatim_generator::run(&command)
    })
}
