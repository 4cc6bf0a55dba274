//! The primitives of `hand_over.rs` and `wait_queue.rs`. The models of `engine/tests/loom.rs` compile those files with loom's.

pub(super) use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
pub(super) use std::sync::{Mutex, MutexGuard};

// The token of `std::thread::park` belongs to the caller, who may be waiting for it elsewhere.
pub(super) use crossbeam_utils::sync::{Parker, Unparker};
