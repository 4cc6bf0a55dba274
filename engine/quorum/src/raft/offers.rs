//! The image that a leader offers to members which lack compacted entries.
//!
//! Each copy of a large state, such as one with the tail of a feed, can take as long as the lease. So another thread encodes it,
//! from a view that the caller no longer changes, while the leader goes on and keeps the later entries. The threads share nothing
//! else. An image that no longer fits when it is ready is dropped, and the core asks for another.

use std::thread::{Builder, JoinHandle};

use bytes::Bytes;
use raft::StateRole;
use seriatim_wal::Storage;

use super::Raft;
use super::persistent_state::Section;

/// A state above this size, 16 MiB, is copied by another thread.
pub const LARGE_STATE_BYTES: usize = 16 << 20;

/// The thread that encodes an image, and returns it with its section.
pub(super) type Encoding = JoinHandle<(Section, Bytes)>;

/// Starts a thread that copies a state. `None` if the system has none to spare; the core then asks again.
pub(super) fn in_background<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> Option<JoinHandle<T>> {
    let started = Builder::new().name("seriatim-offer".to_owned()).spawn(job);
    started.inspect_err(|error| tracing::warn!("cannot start a thread that copies an image: {error}")).ok()
}

impl<S: Storage> Raft<S> {
    /// Whether a member needs an image: see [`Raft::offer_state`].
    pub fn wants_state(&self) -> bool {
        self.core.raft.state == StateRole::Leader && self.core.store().wants_offer() && self.encoding.is_none()
    }

    /// Provides the caller's state, as of the last delivered group, for members that need an image.
    pub fn offer_state(&mut self, state: &[u8]) {
        let section = self.section();
        self.offer(&section, section.image(state).into());
    }

    /// The same for a [large](LARGE_STATE_BYTES) state, which `encode` returns on another thread.
    pub fn offer_large_state(&mut self, encode: impl FnOnce() -> Vec<u8> + Send + 'static) {
        let section = self.section();
        self.encoding = in_background(move || {
            let image = section.image(&encode());
            (section, image.into())
        });
        self.core.mut_store().expect_offer(self.encoding.is_some());
    }

    /// Offers the image of that thread, if it is ready.
    pub(super) fn finish_offer(&mut self) {
        let Some(encoding) = self.encoding.take_if(|encoding| encoding.is_finished()) else { return };
        let (section, image) = encoding.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        self.core.mut_store().expect_offer(false);
        if self.core.raft.state == StateRole::Leader
            && section.members == *self.members()
            && section.applied.0 >= self.core.store().base.0
        {
            self.offer(&section, image);
        }
    }

    fn offer(&mut self, section: &Section, image: Bytes) {
        self.core.mut_store().offer(section.applied, section.members.conf_state(), image);
    }
}
