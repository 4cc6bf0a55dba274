//! Tells a process whether it has forked a child that may still use the views of that time.
//!
//! A child inherits its parent's file descriptors, and closes them when it ends or runs another program. So the parent
//! keeps a pair of connected sockets. To ask, it closes its copy of one end. If the other end then reads no end of
//! file, a child still has a copy.

use std::io::{self, Read};
use std::mem;
use std::os::unix::net::UnixStream;

struct Pair {
    inherited: UnixStream,
    watching: UnixStream,
}

impl Pair {
    fn new() -> io::Result<Pair> {
        let (inherited, watching) = UnixStream::pair()?;
        watching.set_nonblocking(true)?;
        Ok(Pair { inherited, watching })
    }
}

/// Watches for forks from its creation on.
pub(super) struct ForkWitness {
    /// `None` if the process was out of file descriptors.
    pair: Option<Pair>,
}

impl ForkWitness {
    pub fn start() -> ForkWitness {
        ForkWitness { pair: Pair::new().ok() }
    }

    /// Whether a child that was forked since the previous call may still run this program.
    pub fn has_new_child(&mut self) -> bool {
        // The next pair exists before this pair closes, so no fork goes unnoticed.
        let ForkWitness { pair } = mem::replace(self, ForkWitness::start());
        let Some(Pair { inherited, mut watching }) = pair else { return true };
        drop(inherited);
        !matches!(watching.read(&mut [0]), Ok(0))
    }
}
