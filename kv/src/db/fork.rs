//! The ID of this process, by which a value notices that it was inherited through `fork()`.

use std::cell::RefCell;
use std::process;

thread_local! {
    static KNOWN: RefCell<(forkguard::Guard, u32)> = RefCell::new((forkguard::Guard::default(), process::id()));
}

/// As [`process::id`], without its system call.
#[inline]
pub(crate) fn process_id() -> u32 {
    KNOWN.with_borrow_mut(|(guard, id)| {
        if guard.detected_fork() {
            *id = process::id();
        }
        *id
    })
}
