//! The tests of this room in one program: each of its own would build the room once more.

mod archive;
mod common;
mod conformance;
mod crash;
mod damage;
mod directory;
mod faults;
mod growth;
mod page_cache;
mod restarts;
mod torn;
