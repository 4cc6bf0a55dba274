//! `seriatim check`. Further checks go here, since `seriatim_check::CheckCommand` is public and exhaustive.

use clap::Subcommand;
use seriatim_check::{CheckCommand, hot, recovery};
use seriatim_console::output::Outcome;

#[derive(Subcommand)]
pub enum Check {
    #[command(flatten)]
    Library(CheckCommand),
    /// Add to shared counters while the server is killed, and verify every sum and the queue of a hot key
    ///
    /// Starts its own server and store. Exits with 0 if every read equals the commits in its snapshot, and a queue moves
    /// on when its first transaction hangs or dies, and with 3 otherwise.
    Hot(hot::HotArgs),
    /// Undo a wrong delete, rebuild a wiped store and lose the sequencer under load, and restore to random moments
    ///
    /// Starts its own table server and stores. Exits with 0 if every result equals a model of the acknowledged commits
    /// as of its moment, and with 3 otherwise.
    Recovery(recovery::RecoveryArgs),
}

pub fn run(command: &Check) -> Outcome {
    match command {
        Check::Library(command) => seriatim_check::run(command),
        Check::Hot(args) => hot::run(args),
        Check::Recovery(args) => recovery::run(args),
    }
}
