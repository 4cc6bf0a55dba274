//! Fork detection.
//!
//! A child of `fork()` has its parent's sockets and none of its threads, and any lock may be held for ever. So the child
//! never waits for an inherited lock, uses an inherited socket, or ends an inherited transaction by dropping it.

/// The process in which a value was created.
#[derive(Clone, Debug, Default)]
pub(crate) struct Creator(forkguard::Guard);

impl Creator {
    /// True in every descendant of that process.
    #[inline]
    pub fn is_other_process(&self) -> bool {
        // A guard reports a fork once, so a copy is asked.
        self.0.clone().detected_fork()
    }
}
