//! The primitives of `round_board.rs`, `embedded/hand_over.rs` and `embedded/wait_queue.rs`. The models of `engine/tests/loom.rs`
//! compile those files with loom's.

pub(crate) use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
pub(crate) use std::sync::{Mutex, MutexGuard};

// The token of `std::thread::park` belongs to the caller, who may be waiting for it elsewhere.
pub(crate) use crossbeam_utils::sync::{Parker, Unparker};
