//! The disk probe: measures whether direct or buffered synced writes are faster.
//!
//! The result depends on the device, file system and kernel, and on a busy host single writes are late by whole
//! scheduler ticks. So the probe alternates between the methods and compares their medians.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::field::BLOCK_BYTES;
use crate::file_name::TEMPORARY_SUFFIX;
use crate::storage::file_system::disable_copy_on_write;
use crate::storage::sync::Sync;
use crate::storage::wake::Wake;
use crate::storage::writer::Writer;
use crate::storage::{Buffer, SegmentWrite, Wait, is_out_of_space};

/// The file that is written to, without [`TEMPORARY_SUFFIX`].
pub(crate) const NAME: &str = "probe";

const DISK_FULL: &str = "not probed: the disk is full";

const ROUNDS: usize = 3;
const WRITES_PER_ROUND: usize = 8;

/// The write of the log that starts a deferred probe. A shorter run would gain less than the probe costs.
const DEFERRED_UNTIL_WRITE: u64 = 32;
/// After such a pause, the count of writes starts again. The probe writes as much as an idle log does in three hours.
const IDLE_PAUSE: Duration = Duration::from_secs(30);

/// A deferred probe shares the disk with the log, so it needs more samples.
const DEFERRED_ROUNDS: usize = 12;

/// Opens a writer with the given sync method.
pub(crate) type OpenWriter = fn(Sync, &[Buffer], Wake) -> io::Result<Writer>;

/// The result of a probe.
pub(crate) struct Probed {
    pub sync: Sync,
    /// A description of the measurement.
    pub reason: String,
    /// Direct and buffered writes both succeeded.
    pub both_work: bool,
}

impl Probed {
    /// A method without a proven alternative.
    pub(crate) fn only(sync: Sync, reason: impl Into<String>) -> Probed {
        Probed { sync, reason: reason.into(), both_work: false }
    }
}

/// Finds the faster sync method in `directory`.
///
/// # Errors
/// If neither works.
pub(crate) fn faster_sync(directory: &Path, open: OpenWriter) -> io::Result<Probed> {
    probe(directory, open, ROUNDS, &AtomicBool::new(false))
}

/// A probe that runs on its own thread once the log is in use. Dropping it waits only for its current write.
pub(crate) struct DeferredProbe {
    open: OpenWriter,
    writes: u64,
    last_write_at: Option<Instant>,
    /// Relaxed: guards no other memory.
    is_cancelled: Arc<AtomicBool>,
    thread: Option<JoinHandle<io::Result<Probed>>>,
}

impl DeferredProbe {
    pub(crate) fn new(open: OpenWriter) -> DeferredProbe {
        DeferredProbe { open, writes: 0, last_write_at: None, is_cancelled: Arc::default(), thread: None }
    }

    /// Counts a write of the log, and starts the probe when it is due. Returns its result once. Never waits for it.
    pub(crate) fn on_write(&mut self, directory: &Path, now: Instant) -> Option<io::Result<Probed>> {
        let is_in_use = self.last_write_at.replace(now).is_none_or(|last| now < last + IDLE_PAUSE);
        self.writes = if is_in_use { self.writes + 1 } else { 1 };
        if self.writes == DEFERRED_UNTIL_WRITE && self.thread.is_none() {
            let (directory, open, is_cancelled) = (directory.to_owned(), self.open, Arc::clone(&self.is_cancelled));
            let run = move || probe(&directory, open, DEFERRED_ROUNDS, &is_cancelled);
            match std::thread::Builder::new().name("seriatim-probe".into()).spawn(run) {
                Ok(thread) => self.thread = Some(thread),
                Err(error) => return Some(Err(error)),
            }
        }
        let thread = self.thread.take_if(|thread| thread.is_finished())?;
        Some(thread.join().unwrap_or_else(|_| Err(io::Error::other("the probe panicked"))))
    }
}

impl Drop for DeferredProbe {
    fn drop(&mut self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
        // The probe's file must be gone before the directory is unlocked.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn probe(directory: &Path, open: OpenWriter, rounds: usize, is_cancelled: &AtomicBool) -> io::Result<Probed> {
    let path = directory.join(format!("{NAME}{TEMPORARY_SUFFIX}"));
    if let Err(error) = make_probe_file(&path) {
        // If this fails, the next start removes the file.
        let _ = std::fs::remove_file(&path);
        if is_out_of_space(&error) {
            return Ok(Probed::only(Sync::Buffered, DISK_FULL));
        }
        return Err(error);
    }
    let direct = Candidate::open(Sync::Direct, &path, open);
    let buffered = Candidate::open(Sync::Buffered, &path, open);
    let choice = race([direct, buffered], rounds, is_cancelled);
    let _ = std::fs::remove_file(&path);
    choice
}

fn race(mut candidates: [io::Result<Candidate>; 2], rounds: usize, is_cancelled: &AtomicBool) -> io::Result<Probed> {
    for _ in 0..rounds {
        for candidate in &mut candidates {
            if let Ok(entrant) = candidate
                && let Err(error) = entrant.round(is_cancelled)
            {
                *candidate = Err(error);
            }
        }
    }
    let has_queue = matches!(candidates[0], Ok(Candidate { writer: Writer::Uring(_), .. }));
    let [direct, buffered] = candidates.map(|candidate| candidate.map(Candidate::median));
    match (direct, buffered) {
        (Ok(direct), Ok(buffered)) if direct <= Sync::Buffered.cost(buffered, has_queue) => Ok(Probed {
            sync: Sync::Direct,
            reason: format!("probed: {direct:.0?} against {buffered:.0?} buffered"),
            both_work: true,
        }),
        (Ok(direct), Ok(buffered)) => Ok(Probed {
            sync: Sync::Buffered,
            reason: format!("probed: {buffered:.0?} against {direct:.0?} direct"),
            both_work: true,
        }),
        (Ok(direct), Err(error)) => {
            Ok(Probed::only(Sync::Direct, format!("probed: {direct:.0?}; buffered failed: {error}")))
        }
        (Err(error), Ok(buffered)) => {
            Ok(Probed::only(Sync::Buffered, format!("probed: {buffered:.0?}; direct failed: {error}")))
        }
        (Err(_), Err(error)) if is_out_of_space(&error) => Ok(Probed::only(Sync::Buffered, DISK_FULL)),
        (Err(error), Err(_)) => Err(error),
    }
}

struct Candidate {
    writer: Writer,
    file: Arc<File>,
    /// `None` while it is being written.
    buffer: Option<Buffer>,
    times: Vec<Duration>,
}

impl Candidate {
    fn open(sync: Sync, path: &Path, open: OpenWriter) -> io::Result<Candidate> {
        let file = OpenOptions::new().write(true).custom_flags(sync.open_flags()).open(path)?;
        let buffer = Buffer::new(0, BLOCK_BYTES)?;
        let writer = open(sync, std::slice::from_ref(&buffer), Wake::new()?)?;
        Ok(Candidate { writer, file: Arc::new(file), buffer: Some(buffer), times: Vec::new() })
    }

    fn round(&mut self, is_cancelled: &AtomicBool) -> io::Result<()> {
        for place in 0..WRITES_PER_ROUND {
            if is_cancelled.load(Ordering::Relaxed) {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let buffer = self.buffer.take().expect("a candidate that did not fail");
            let offset = (place * BLOCK_BYTES) as u64;
            let started = Instant::now();
            self.writer
                .write(Arc::clone(&self.file), SegmentWrite { segment: 0, offset, buffer, range: 0..BLOCK_BYTES });
            self.buffer = Some(self.writer.written(Wait::Yes).expect("a write that was started")?);
            self.times.push(started.elapsed());
        }
        Ok(())
    }

    fn median(mut self) -> Duration {
        self.times.sort_unstable();
        self.times[self.times.len() / 2]
    }
}

/// Creates a zeroed and synced file, like a prepared segment.
fn make_probe_file(path: &Path) -> io::Result<()> {
    let file = super::permissions::create_private_file(path)?;
    disable_copy_on_write(&file);
    file.write_all_at(&[0; WRITES_PER_ROUND * BLOCK_BYTES], 0)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_of_an_idle_log_start_no_probe() {
        let directory = tempfile::tempdir().unwrap();
        let mut probe = DeferredProbe::new(|sync, _, wake| Writer::thread(sync, wake));
        let mut now = Instant::now();
        let mut starts_after = |pause| {
            now += pause;
            probe.on_write(directory.path(), now).is_some() || probe.thread.is_some()
        };
        // An idle log follows each group with a second write.
        let mut idle_pauses = [Duration::from_secs(180), Duration::from_millis(100)].into_iter().cycle().take(200);
        assert!(!idle_pauses.any(&mut starts_after));
        assert!((0..DEFERRED_UNTIL_WRITE).any(|_| starts_after(Duration::from_secs(1))));
    }
}
