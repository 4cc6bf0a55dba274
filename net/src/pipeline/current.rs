//! The current sequencer, for threads other than the pipeline's. A cluster member replaces it whenever its role changes.
//!
//! Readers take no lock. They only borrow the value, because a leader that steps down needs the last reference to its
//! sequencer in order to keep the conflict index. The swapped `Arc` therefore wraps the shared one: its count is that of
//! the readers alone, and a replacement can wait for exactly those.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use arc_swap::ArcSwap;

/// A shared value that is replaced as a whole, so a panic cannot leave it half changed.
pub(crate) struct Current<T>(Arc<AssertUnwindSafe<ArcSwap<Arc<T>>>>);

impl<T> Current<T> {
    pub(super) fn new(value: &Arc<T>) -> Current<T> {
        Current(Arc::new(AssertUnwindSafe(ArcSwap::from_pointee(value.clone()))))
    }

    /// Lends the value to `read`, which must be brief: a replacement waits for it.
    pub(crate) fn read<R>(&self, read: impl FnOnce(&T) -> R) -> R {
        read(&self.0.load())
    }

    /// Installs `value`, and returns when no reader holds the previous one.
    #[cfg(any(test, feature = "cluster"))]
    pub(super) fn replace(&self, value: &Arc<T>) {
        let mut previous = self.0.swap(Arc::new(value.clone()));
        while let Err(borrowed) = Arc::try_unwrap(previous) {
            previous = borrowed;
            std::thread::yield_now();
        }
    }
}

impl<T> Clone for Current<T> {
    fn clone(&self) -> Current<T> {
        Current(self.0.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::thread::{scope, yield_now};

    use super::*;

    #[test]
    fn replace_waits_for_readers_of_the_previous_value() {
        let previous = Arc::new(1);
        let (current, is_reading) = (Current::new(&previous), Barrier::new(2));
        scope(|scope| {
            scope.spawn(|| {
                current.read(|_| {
                    is_reading.wait();
                    while current.read(|value| *value == 1) {
                        yield_now();
                    }
                    (0..100).for_each(|_| yield_now());
                })
            });
            is_reading.wait();
            current.replace(&Arc::new(2));
            assert_eq!(Arc::into_inner(previous), Some(1));
        });
    }
}
