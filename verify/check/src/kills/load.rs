//! Threads that begin and commit until the server is gone.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use seriatim_client::{Client, ClientOptions, Error};
use seriatim_core::{BeginOptions, ChangeSet};
use seriatim_wire::ErrorCode;

use super::ledger::Seen;
use crate::error::CheckError;
use crate::harness::calls::went_back;
use crate::harness::threads::{alongside, lock};
use seriatim_console::output::chain;

/// Request timeout. A kill does not incur it, because it closes the connections at once.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause of a thread that was refused for a full disk.
const PAUSE_WHEN_FULL: Duration = Duration::from_millis(1);
/// Keys of each transaction under heavy load: 32 KB of log.
const HEAVY_KEYS: u64 = 4_000;

/// State shared between the load threads and the check.
#[derive(Debug, Default)]
pub struct Progress {
    acknowledged: AtomicU64,
    disk_full: AtomicU64,
    is_heavy: AtomicBool,
}

impl Progress {
    /// Switches to large transactions, which use up a segment quickly even if syncs are slow, or back.
    pub fn set_heavy(&self, is_heavy: bool) {
        self.is_heavy.store(is_heavy, Ordering::Relaxed);
    }

    /// Commits that were acknowledged.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Requests that were refused because the disk is full.
    pub fn disk_full(&self) -> u64 {
        self.disk_full.load(Ordering::Relaxed)
    }
}

/// Applies load while `control` runs, which must end by killing the server. Returns the threads' observations.
pub fn run(
    address: &str,
    threads: u32,
    control: impl FnOnce(&Progress) -> Result<(), CheckError>,
) -> Result<Seen, CheckError> {
    let options = ClientOptions { attempts_max: 1, request_timeout: ANSWER_TIMEOUT, ..ClientOptions::default() };
    let client = Client::connect(address, options)?;
    let (progress, seen) = (Progress::default(), Mutex::default());
    let work = |number, is_over: &AtomicBool| work(&client, number, &progress, &seen, is_over);
    let (ends, ()) = alongside(0..threads, work, || control(&progress))?;
    ends.into_iter().try_for_each(|end| end).map(|()| std::mem::take(&mut *lock(&seen)))
}

/// Transactions use distinct keys, so that none conflicts. Their sizes vary, and so do those of the log groups.
/// Fails if the client library sees a snapshot or pointer regress.
fn work(
    client: &Client,
    number: u32,
    progress: &Progress,
    seen: &Mutex<Seen>,
    is_over: &AtomicBool,
) -> Result<(), CheckError> {
    for turn in (0u64..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let tx = match client.begin(BeginOptions::default()) {
            Ok(tx) => tx,
            Err(error) if is_full(&error, progress) => continue,
            // The window of pointers runs out while the disk is full, and is renewed a moment after it has space again.
            Err(error) if error.retry_after().is_some() => {
                thread::sleep(PAUSE_WHEN_FULL);
                continue;
            }
            Err(error) if went_back(&error) => return Err(CheckError::Client { number, why: chain(&error) }),
            Err(_) => break,
        };
        let pointer = tx.write_pointer();
        lock(seen).begun.push(pointer);
        let key = |key: u64| [u64::from(number).to_le_bytes(), turn.to_le_bytes(), key.to_le_bytes()].concat();
        let count = if progress.is_heavy.load(Ordering::Relaxed) { HEAVY_KEYS } else { 1 + turn % 7 };
        let keys: Vec<_> = (0..count).map(key).collect();
        match tx.commit(&ChangeSet::of_writes(keys.iter().map(Vec::as_slice))) {
            Ok(csn) => {
                progress.acknowledged.fetch_add(1, Ordering::Relaxed);
                lock(seen).committed.push((pointer, csn));
            }
            Err(error) if is_full(&error, progress) => lock(seen).refused.push(pointer),
            Err(error) => {
                lock(seen).in_doubt.push(pointer);
                if !matches!(error, Error::Commit(_)) {
                    break;
                }
            }
        }
    }
    Ok(())
}

/// Whether a request was refused for a full disk; counts it, and waits a little if so.
fn is_full(error: &Error, progress: &Progress) -> bool {
    let full = matches!(error, Error::Server(error) if error.code == ErrorCode::DiskFull);
    if full {
        progress.disk_full.fetch_add(1, Ordering::Relaxed);
        thread::sleep(PAUSE_WHEN_FULL);
    }
    full
}
