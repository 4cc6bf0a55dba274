//! P13: begin latency while a sync stalls.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use seriatim_load::error::Error;
use seriatim_load::load::Load;
use seriatim_load::watch::Phase;
use seriatim_wal::{DiskOptions, DiskStorage, Stallable};

use super::{Pass, Round};
use crate::local_server::LocalServer;

/// Duration of the stall.
const STALL: Duration = Duration::from_millis(900);
/// Transactions a second: few enough that nothing else makes a begin wait.
const RATE: f64 = 20_000.0;
/// Minimum measured time: the stall, plus time to drain its backlog.
const MEASURED_MIN: Duration = Duration::from_secs(2);

/// Disk storage that withholds the completion of a write once `stall_next` is set. No signal marks the end of the stall:
/// under the load, the server polls for it many times a millisecond.
fn stalling(directory: &Path, stall_next: Arc<AtomicBool>) -> Stallable<DiskStorage> {
    let mut until = None;
    Stallable::new(DiskStorage::new(directory, DiskOptions::default()), |_, _| false).on_poll(move |poll| {
        if stall_next.swap(false, Ordering::Relaxed) {
            until = Some(Instant::now() + STALL);
        }
        until.take_if(|until| *until <= Instant::now());
        if until.is_some() { None } else { poll() }
    })
}

/// P13.
pub(super) fn stall(pass: &mut Pass<'_>) -> Result<(), Error> {
    let stall_next = Arc::new(AtomicBool::new(false));
    let server = LocalServer::over(|directory| stalling(directory, Arc::clone(&stall_next)))?;
    let measured = pass.sizes.side.max(MEASURED_MIN);
    let mut load = Load { rate: Some(RATE), connections: 4, depth: 1 << 14, measured, ..pass.load() };
    // Returns the p99 of begins in µs, and the longest commit in ms.
    let mut drive = |mut stalls: bool| {
        let report = server.drive_watched(load.reseeded(), &mut |moment| {
            // Stall at the first progress report of the measured phase, so that the whole stall is measured.
            if moment.phase == Phase::Measured && std::mem::take(&mut stalls) {
                stall_next.store(true, Ordering::Relaxed);
            }
        })?;
        let latencies = report.begin_us.zip(report.commit_us).map(|(begin, commit)| (begin.p99, commit.max / 1e3));
        latencies.ok_or_else(|| Error::Refused("nothing was begun".to_owned()))
    };
    let mut note = String::new();
    pass.rounds(|| {
        let ((baseline, without), (product, with)) = (drive(false)?, drive(true)?);
        if with < STALL.as_secs_f64() * 1e3 {
            return Err(Error::Refused("no sync stalled".to_owned()));
        }
        note = format!("{RATE:.0} tx/s; the longest commit took {with:.0} ms with the stall, {without:.1} without");
        Ok(Round { baseline, product })
    })?;
    pass.note(note);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::benchmarks::{Measured, Sizes};

    /// The benchmark rejects a round without a stall, so success shows that the sync stalled. That begins do not wait
    /// for the disk is tested elsewhere, without timing, on a disk that the test pauses.
    #[test]
    fn commits_wait_for_a_sync_that_stalls() {
        let (measured, progress) = (&mut Measured::default(), &mut |_, _| {});
        stall(&mut Pass { sizes: Sizes::default(), until: 1, measured, progress }).expect("a sync stalled");
    }
}
