//! The history of a run: a file with a row for every transaction, for `seriatim check history`.
//!
//! Clients can be killed at any moment, so the parent writes the file. A client reports each transaction twice: its
//! reads and intended writes before it writes to the store, and then its outcome. If the client is killed in between,
//! the first report is written, with an unknown outcome.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use rustix::time::{ClockId, clock_gettime};
use seriatim_core::{Snapshot, Status, WritePointer};
use seriatim_history::{Conflicts, History, Interval, Outcome, Report, Row, SnapshotPoint};

use crate::error::{CheckError, doing};
use crate::harness::threads::lock;

/// Anomalies of each kind that are shown.
const EXAMPLES: u64 = 2;

/// An open history file.
pub struct HistoryFile {
    path: PathBuf,
    written: Mutex<io::Result<BufWriter<File>>>,
}

impl HistoryFile {
    /// Creates or truncates the file.
    pub fn create(path: &Path) -> Result<HistoryFile, CheckError> {
        let file = File::create(path).map_err(doing("create the history file"))?;
        Ok(HistoryFile { path: path.into(), written: Mutex::new(Ok(BufWriter::new(file))) })
    }

    /// Appends a row. After a write error nothing more is written, and [`HistoryFile::finish`] returns the error.
    pub fn add(&self, row: Row) {
        let line = serde_json::to_string(&row).expect("a row is numbers and text");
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

    /// Closes the file, and runs the history checker on it.
    pub fn check(&self) -> Result<Report, CheckError> {
        Ok(self.read()?.check(EXAMPLES))
    }

    fn read(&self) -> Result<History, CheckError> {
        self.finish()?;
        let file = File::open(&self.path).map_err(doing("read the history"))?;
        History::read(BufReader::with_capacity(1 << 20, file), |_| ()).map_err(CheckError::History)
    }

    /// As [`HistoryFile::check`], after replacing each unknown outcome by the status that `settle` returns. The checker
    /// concludes nothing from the absence of a key that a transaction with an unknown outcome may have deleted. The second
    /// result says whether transactions have lost exactly to real conflicts.
    pub fn check_settled(
        &self,
        mut settle: impl FnMut(WritePointer) -> Result<Status, CheckError>,
    ) -> Result<(Report, Conflicts), CheckError> {
        self.finish()?;
        let unsettled = File::open(&self.path).map_err(doing("read the history"))?;
        fs::remove_file(&self.path).map_err(doing("replace the history"))?;
        let settled = HistoryFile::create(&self.path)?;
        for line in BufReader::new(unsettled).lines() {
            let line = line.map_err(doing("read the history"))?;
            let mut row: Row = serde_json::from_str(&line).expect("`add` has written the line");
            if let (Outcome::Unknown, Some(tx)) = (row.outcome, row.tx) {
                (row.outcome, row.csn) = outcome_of(settle(WritePointer(tx))?);
            }
            settled.add(row);
        }
        let history = settled.read()?;
        Ok((history.check(EXAMPLES), history.check_conflicts(EXAMPLES as usize)))
    }
}

/// The outcome and the commit number that a status stands for.
pub fn outcome_of(status: Status) -> (Outcome, Option<u64>) {
    match status {
        Status::Committed(csn) => (Outcome::Committed, Some(csn.0)),
        Status::Aborted => (Outcome::Aborted, None),
        Status::Invalid(_) => (Outcome::Invalid, None),
        Status::Refused => (Outcome::Refused, None),
        Status::Open | Status::Deciding | Status::Forgotten | Status::Recorded => (Outcome::Unknown, None),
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
