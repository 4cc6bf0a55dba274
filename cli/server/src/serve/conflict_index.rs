//! The flag for the conflict index, which `serve` and the built-in sequencer of `tables serve` share.

use clap::{Args, value_parser};

use super::sizes::Sizes;

/// The size of the conflict index.
#[derive(Args)]
pub struct ConflictIndexArgs {
    /// Size of the conflict index in megabytes. The default shrinks on a small machine
    #[arg(long, value_name = "MB", default_value_t = 256, value_parser = value_parser!(u32).range(1..=256 << 10))]
    conflict_index_mb: u32,
}

impl ConflictIndexArgs {
    /// The size in bytes.
    pub fn bytes(&self, sizes: Sizes<'_>) -> usize {
        sizes.bytes("conflict-index-mb", self.conflict_index_mb, sizes.index) as usize
    }
}
