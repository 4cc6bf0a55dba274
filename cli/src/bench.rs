//! `seriatim bench`: load generators. Those that need only a sequencer are in `cli/generator`.

mod report;
mod sweep;
mod tables;

use clap::Subcommand;
use seriatim_check::workload::{self, WorkloadCommand};
use seriatim_console::output::Outcome;
use seriatim_generator::GeneratorCommand;

#[derive(Subcommand)]
pub enum BenchCommand {
    #[command(flatten)]
    Generator(GeneratorCommand),
    #[command(flatten)]
    Workload(WorkloadCommand),
    Hot(workload::hot::HotArgs),
    HotReaders(workload::hot::readers::ReadersArgs),
    TpccFull(workload::tpcc_full::TpccFullArgs),
    Transfer(workload::transfer::TransferArgs),
    Tables(tables::TablesArgs),
    Workloads(workload::all::AllArgs),
    Soak(workload::soak::SoakArgs),
    Sweep(sweep::SweepArgs),
    Report(report::ReportArgs),
}

/// Runs the command.
pub fn run(command: &BenchCommand) -> Outcome {
    match command {
        BenchCommand::Generator(command) => seriatim_generator::run(command),
        BenchCommand::Workload(command) => workload::run(command),
        BenchCommand::Hot(args) => workload::hot::run(args),
        BenchCommand::HotReaders(args) => workload::hot::readers::run(args),
        BenchCommand::TpccFull(args) => workload::tpcc_full::run(args),
        BenchCommand::Transfer(args) => workload::transfer::run(args),
        BenchCommand::Tables(args) => tables::run(args),
        BenchCommand::Workloads(args) => workload::all::run(args),
        BenchCommand::Soak(args) => workload::soak::run(args),
        BenchCommand::Sweep(args) => sweep::run(args),
        BenchCommand::Report(args) => report::run(args),
    }
}
