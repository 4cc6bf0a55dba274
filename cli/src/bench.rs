//! `seriatim bench`: load generators. Those that need only a sequencer are in `cli/generator`, and most of the others in
//! `perf/workloads`.

mod report;
mod sweep;
mod tables;

use clap::Subcommand;
use seriatim_console::output::Outcome;
use seriatim_generator::GeneratorCommand;
use seriatim_workloads::{hot_readers, tpcc_full, transfer};

#[derive(Subcommand)]
pub enum BenchCommand {
    #[command(flatten)]
    Generator(GeneratorCommand),
    HotReaders(hot_readers::ReadersArgs),
    TpccFull(tpcc_full::TpccFullArgs),
    Transfer(transfer::TransferArgs),
    Tables(tables::TablesArgs),
    Sweep(sweep::SweepArgs),
    Report(report::ReportArgs),
}

/// Runs the command.
pub fn run(command: &BenchCommand) -> Outcome {
    match command {
        BenchCommand::Generator(command) => seriatim_generator::run(command),
        BenchCommand::HotReaders(args) => hot_readers::run(args),
        BenchCommand::TpccFull(args) => tpcc_full::run(args),
        BenchCommand::Transfer(args) => transfer::run(args),
        BenchCommand::Tables(args) => tables::run(args),
        BenchCommand::Sweep(args) => sweep::run(args),
        BenchCommand::Report(args) => report::run(args),
    }
}
