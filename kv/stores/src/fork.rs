//! The ID of this process, by which a value notices that it was inherited through `fork()`.

use std::cell::RefCell;
use std::process;

/// A cached process ID, with the guard that tells when a `fork()` has made the ID stale.
struct CachedId {
    guard: forkguard::Guard,
    id: u32,
}

thread_local! {
    static CACHED: RefCell<CachedId> = RefCell::new(CachedId { guard: forkguard::Guard::default(), id: process::id() });
}

/// Returns the same ID as [`process::id`], but makes the system call only at a thread's first call and after a
/// `fork()`.
#[inline]
pub fn process_id() -> u32 {
    CACHED.with_borrow_mut(|CachedId { guard, id }| {
        if guard.detected_fork() {
            *id = process::id();
        }
        *id
    })
}
