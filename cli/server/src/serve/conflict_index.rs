//! The flag for the conflict index, which `serve` and the built-in sequencer of `tables serve` share.

use clap::{Args, value_parser};

/// The size of the conflict index.
#[derive(Args)]
pub struct ConflictIndexArgs {
    /// Size of the conflict index in megabytes
    #[arg(long, value_name = "MB", default_value_t = 256, value_parser = value_parser!(u32).range(1..=256 << 10))]
    conflict_index_mb: u32,
}

impl ConflictIndexArgs {
    /// The size in bytes.
    pub fn bytes(&self) -> usize {
        (self.conflict_index_mb as usize) << 20
    }
}
