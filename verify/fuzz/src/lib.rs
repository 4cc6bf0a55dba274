//! Shared code of the protocol fuzz targets: a memory limit, the seed corpus and a re-encoding check.

use std::alloc::System;
use std::fs;
use std::path::Path;

use cap::Cap;
use seriatim_wire::{BODY_BYTES_MAX, Frame, Frames, HEADER_BYTES};

#[global_allocator]
static MEMORY: Cap<System> = Cap::new(System, usize::MAX);

/// Runs `work` with at most `bytes` of additional memory. Exceeding the limit aborts the process.
pub fn within<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    MEMORY.set_limit(MEMORY.allocated() + bytes).expect("nothing else runs");
    let done = work();
    MEMORY.set_limit(usize::MAX).expect("there is no limit beyond");
    done
}

/// Writes valid frames to the target's seed corpus.
pub fn begin_with(target: &str, frames: &[Vec<u8>]) {
    let corpus = Path::new("corpus").join(target);
    fs::create_dir_all(&corpus).expect("the corpus has a folder");
    for (number, frame) in frames.iter().enumerate() {
        fs::write(corpus.join(format!("good-{number:02}")), frame).expect("a file in the corpus");
    }
}

/// Checks that re-encoding a frame gives its shortest form and is idempotent. A frame that is in that form already must
/// come back byte for byte.
pub fn check_written(read: &Frame<'_>, write: impl Fn(&Frame<'_>) -> Vec<u8>) {
    let written = write(read);
    let again = Frames::new(&written, BODY_BYTES_MAX).next().expect("a header").expect("a whole frame");
    assert_eq!((again.op, again.id), (read.op, read.id));
    assert!(write(&again) == written, "written {written:02x?}, and then something else");
    let length = written.len() - HEADER_BYTES;
    assert!(length <= read.body.len(), "{:02x?} became {written:02x?}, which is longer", read.body);
    assert!(length < read.body.len() || again.body == read.body, "{:02x?} became {written:02x?}", read.body);
}
