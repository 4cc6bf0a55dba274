//! The history of a run: a file with a row for every transaction, for `seriatim check history`.
//!
//! Clients can be killed at any moment, so the parent writes the file. A client reports each transaction twice: its
//! reads and intended writes before it writes to the store, and then its outcome. If the client is killed in between,
//! the first report is written, with an unknown outcome.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::Mutex;

use rustix::time::{ClockId, clock_gettime};
use seriatim_core::Snapshot;
use seriatim_history::{Interval, Row, SnapshotPoint};

use crate::error::{CheckError, doing};
use crate::harness::threads::lock;

/// An open history file.
pub struct HistoryFile {
    written: Mutex<io::Result<BufWriter<File>>>,
}

impl HistoryFile {
    /// Creates or truncates the file.
    pub fn create(path: &Path) -> Result<HistoryFile, CheckError> {
        let file = File::create(path).map_err(doing("create the history file"))?;
        Ok(HistoryFile { written: Mutex::new(Ok(BufWriter::new(file))) })
    }

    /// Appends a row. After a write error nothing more is written, and [`HistoryFile::finish`] returns the error.
    pub fn add(&self, row: &Row) {
        let line = serde_json::to_string(row).expect("a row is numbers and text");
        let mut written = lock(&self.written);
        if let Ok(file) = written.as_mut()
            && let Err(error) = writeln!(file, "{line}")
        {
            *written = Err(error);
        }
    }

    /// Flushes and closes the file.
    pub fn finish(&self) -> Result<(), CheckError> {
        let mut written = lock(&self.written);
        let ended = std::mem::replace(&mut *written, Err(io::Error::other("the history has ended")));
        ended.and_then(|mut file| file.flush()).map_err(doing("write the history"))
    }
}

/// The monotonic clock in ns, comparable across processes.
pub fn now() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// The time from a request until now.
pub fn since(sent: u64) -> Option<Interval> {
    Some(Interval { sent, answered: Some(now()) })
}

/// A snapshot in the history format.
pub fn point(snapshot: &Snapshot) -> SnapshotPoint {
    SnapshotPoint { read_pointer: Some(snapshot.read_pointer.0), csn: Some(snapshot.csn.0) }
}
