//! P13: begin latency while a sync stalls.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::event::epoll;
use seriatim_wal::{
    Buffer, DiskOptions, DiskStorage, FileBytes, FileName, Files, Finished, Job, Listing, LockError, SegmentWrite,
    Storage, Wait,
};

use super::{Pair, Sizes};
use crate::error::Error;
use crate::load::Load;
use crate::local_server::LocalServer;
use crate::timer::Timer;
use crate::watch::Phase;

/// Duration of the stall.
const STALL: Duration = Duration::from_millis(900);
/// Transactions a second: few enough that nothing else makes a begin wait.
const RATE: f64 = 20_000.0;
/// Minimum measured time: the stall, plus time to drain its backlog.
const MEASURED_MIN: Duration = Duration::from_secs(2);

/// Disk storage whose next sync can be delayed.
struct StallingStorage {
    files: DiskStorage,
    /// The next write is to stall.
    stall_next: Arc<AtomicBool>,
    /// The earliest time at which the current write is reported complete.
    until: Option<Instant>,
    /// Readable when the storage has a completion or a stall ends.
    wake: OwnedFd,
    timer: Timer,
}

impl StallingStorage {
    fn new(directory: PathBuf, stall_next: Arc<AtomicBool>) -> io::Result<StallingStorage> {
        let wake = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let timer = Timer::new()?;
        watch(&wake, &timer)?;
        let files = DiskStorage::new(directory, DiskOptions::default());
        Ok(StallingStorage { files, stall_next, until: None, wake, timer })
    }
}

/// Registers edge-triggered, so that events need not be cleared.
fn watch(wake: &OwnedFd, what: impl AsFd) -> io::Result<()> {
    let flags = epoll::EventFlags::IN | epoll::EventFlags::ET;
    Ok(epoll::add(wake, what, epoll::EventData::new_u64(0), flags)?)
}

impl Files for StallingStorage {
    fn display(&self, file: FileName) -> String {
        self.files.display(file)
    }

    fn directory(&self) -> String {
        self.files.directory()
    }

    fn list(&mut self) -> io::Result<Listing> {
        self.files.list()
    }

    fn load(&mut self, file: FileName, bytes_max: u64) -> io::Result<FileBytes> {
        self.files.load(file, bytes_max)
    }

    fn head(&mut self, file: FileName, bytes: usize) -> io::Result<Vec<u8>> {
        self.files.head(file, bytes)
    }

    fn sync(&mut self, file: FileName) -> io::Result<()> {
        self.files.sync(file)
    }
}

impl Storage for StallingStorage {
    fn lock(&mut self) -> Result<(), LockError> {
        self.files.lock()
    }

    fn create(&mut self, file: FileName, content: &[u8]) -> io::Result<()> {
        self.files.create(file, content)
    }

    fn random(&mut self) -> u64 {
        self.files.random()
    }

    fn open_writer(&mut self, count: usize, bytes: usize) -> io::Result<Vec<Buffer>> {
        let buffers = self.files.open_writer(count, bytes)?;
        if let Some(news) = self.files.wake_fd() {
            watch(&self.wake, news)?;
        }
        Ok(buffers)
    }

    fn is_durable(&self) -> bool {
        self.files.is_durable()
    }

    fn write_path(&self) -> String {
        self.files.write_path()
    }

    fn write(&mut self, write: SegmentWrite) {
        if self.stall_next.swap(false, Ordering::Relaxed) {
            let now = Instant::now();
            // Without the timer a stall might never end.
            self.until = self.timer.set(now, now + STALL).is_ok().then_some(now + STALL);
        }
        self.files.write(write);
    }

    fn written(&mut self, wait: Wait) -> Option<io::Result<Buffer>> {
        if let Some(left) = self.until.and_then(|until| until.checked_duration_since(Instant::now())) {
            if wait == Wait::No {
                return None;
            }
            std::thread::sleep(left);
        }
        let written = self.files.written(wait);
        if written.is_some() {
            self.until = None;
        }
        written
    }

    fn start(&mut self, job: Job) {
        self.files.start(job);
    }

    fn finished(&mut self, wait: Wait) -> Option<Finished> {
        self.files.finished(wait)
    }

    fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        Some(self.wake.as_fd())
    }

    fn clear_wake(&mut self) {
        self.files.clear_wake();
        let mut seen = [const { std::mem::MaybeUninit::uninit() }; 8];
        let _ = epoll::wait(&self.wake, &mut seen, Some(&rustix::event::Timespec { tv_sec: 0, tv_nsec: 0 }));
    }
}

struct Stall {
    server: LocalServer,
    stall_next: Arc<AtomicBool>,
    load: Load,
    /// Maximum commit latency in the last round, with and without the stall. The first proves that the stall happened.
    commit_ms: [f64; 2],
}

/// P13.
pub(super) fn stall(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    let stall_next = Arc::new(AtomicBool::new(false));
    let making = |source| Error::Io { what: "make storage that stalls", source };
    let server =
        LocalServer::over(|directory| StallingStorage::new(directory, Arc::clone(&stall_next)).map_err(making))?;
    let measured = sizes.side.max(MEASURED_MIN);
    let warmup = Duration::from_millis(200);
    let load = Load {
        rate: Some(RATE),
        connections: 4,
        depth: 1 << 14,
        warmup,
        measured,
        seed: sizes.seed,
        ..Load::default()
    };
    Ok(Box::new(Stall { server, stall_next, load, commit_ms: [0.0; 2] }))
}

impl Stall {
    /// The p99 of begins, in µs.
    fn begins(&mut self, with_stall: bool) -> Result<f64, Error> {
        self.load.seed += 1;
        let mut ask = with_stall;
        let report = self.server.drive_watched(&self.load, &mut |moment| {
            // Stall at the first progress report of the measured phase, so that the whole stall is measured.
            if ask && moment.phase == Phase::Measured {
                self.stall_next.store(true, Ordering::Relaxed);
                ask = false;
            }
        })?;
        let missing = || Error::Refused("nothing was begun".to_owned());
        self.commit_ms[usize::from(!with_stall)] = report.commit_us.ok_or_else(missing)?.max / 1e3;
        report.begin_us.map(|latency| latency.p99).ok_or_else(missing)
    }
}

impl Pair for Stall {
    fn baseline(&mut self) -> Result<f64, Error> {
        self.begins(false)
    }

    fn product(&mut self) -> Result<f64, Error> {
        let p99 = self.begins(true)?;
        if self.commit_ms[0] < STALL.as_secs_f64() * 1e3 {
            return Err(Error::Refused("no sync stalled".to_owned()));
        }
        Ok(p99)
    }

    fn note(&self) -> Option<String> {
        let [with, without] = self.commit_ms;
        Some(format!("{RATE:.0} tx/s; the longest commit took {with:.0} ms with the stall, {without:.1} without"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The benchmark rejects a round without a stall, so success shows that the sync stalled. That begins do not wait
    /// for the disk is tested elsewhere, without timing, on a disk that the test pauses.
    #[test]
    fn commits_wait_for_a_sync_that_stalls() {
        let mut pair = stall(&Sizes::default()).expect("prepared");
        pair.product().expect("a sync stalled");
    }
}
