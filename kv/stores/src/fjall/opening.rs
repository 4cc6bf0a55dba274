//! What both engines need to open a store.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use super::intake::IntakeGauge;
use super::memory::Sizes;
use super::recovery::Verified;
use super::space::Space;
use crate::{BoxError, Durability};

/// The settings and the state that outlast a change of the engine.
pub(super) struct Opening {
    /// An absolute path.
    pub directory: PathBuf,
    pub durability: Durability,
    pub sizes: Sizes,
    pub space: Arc<Space>,
    pub intake: Arc<IntakeGauge>,
    /// The position up to which the store is durable. An embedded sequencer writes it to its log with each commit.
    pub synced_position: Arc<AtomicU64>,
    /// Whether there is such a sequencer.
    pub has_log: bool,
}

impl Opening {
    pub fn new(directory: PathBuf, durability: Durability, sizes: Sizes) -> Opening {
        let space = Arc::new(Space::new(directory.clone()));
        Opening {
            directory,
            durability,
            sizes,
            space,
            intake: Arc::default(),
            synced_position: Arc::default(),
            has_log: false,
        }
    }

    pub fn verify(&self) -> Result<Verified, BoxError> {
        Ok(Verified::new(&self.directory)?.locked()?)
    }
}
