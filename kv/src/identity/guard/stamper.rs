//! The thread that raises a store's stamp after changes, so that no commit has to wait for that. The stamp is the
//! number by which an old copy of the store is recognised.
//!
//! A writer notes its change in `unstamped` *after* the store has the change. The thread clears that note *before* it
//! raises the stamp. Both accesses are `SeqCst`. So a writer that finds a note already there need not add its own: the
//! next stamp will be written after its change.
//!
//! Nothing else depends on the thread. Without it, an old copy is noticed only if the copy predates a cleaning pass.
//!
//! The thread stamps twice a second, so a copy that is younger than the last stamp goes unnoticed. The stamp and the
//! identity are reserved rows, so that every `Store` keeps them without a further call.

use std::process;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use seriatim_core::WritePointer;

use super::Guarded;
use crate::sequencer::registry::briefly;

/// The pause between two raises of a store's stamp. Each raise takes two syncs of the store and one of the sequencer.
const INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Stamper {
    /// The write pointer of a change that the store's stamp does not cover yet, or 0 if there is no such change.
    unstamped: AtomicU64,
    is_closing: AtomicBool,
    /// The stamping thread, once it has been started. Use only `try_lock` on this mutex: a forked child process may
    /// have inherited it locked, and would wait for ever.
    thread: Mutex<Option<StampingThread>>,
}

struct StampingThread {
    /// The process that started the thread. A forked child inherits the handle, but not the thread.
    pid: u32,
    handle: JoinHandle<()>,
}

impl Stamper {
    /// Notes that `store` has changed, so that its stamp (the number by which old copies are recognised) must rise.
    /// Call it after the store has the change.
    #[inline]
    pub fn note(&self, version: WritePointer, store: &Weak<Guarded>) {
        if self.unstamped.load(Ordering::SeqCst) == 0 {
            self.unstamped.store(version.0.max(1), Ordering::SeqCst);
            self.resume(store);
        }
    }

    /// Starts the stamping thread, if a change needs a stamp and this process has no such thread. A failure to start is
    /// ignored, because the guard calls this function again every second.
    pub fn resume(&self, store: &Weak<Guarded>) {
        let Ok(mut thread) = self.thread.try_lock() else { return };
        let is_running = thread.as_ref().is_some_and(|thread| thread.pid == process::id());
        if let Some(store) = store.upgrade()
            && !is_running
            && self.unstamped.load(Ordering::SeqCst) != 0
        {
            let spawned = thread::Builder::new().name("seriatim-stamper".into()).spawn(move || run(&store));
            let started = spawned.ok().map(|handle| StampingThread { pid: process::id(), handle });
            // Any earlier handle was inherited through a fork. It must not be dropped, because its thread exists only
            // in the parent process.
            let inherited = std::mem::replace(&mut *thread, started);
            std::mem::forget(inherited);
        }
    }

    /// Tells the stamping thread to stamp the last changes and then to end. Returns the thread's handle for the caller
    /// to join, or `None` if this process has no such thread.
    pub fn close(&self) -> Option<JoinHandle<()>> {
        self.is_closing.store(true, Ordering::SeqCst);
        let StampingThread { pid, handle } = self.thread.try_lock().ok()?.take()?;
        if pid != process::id() {
            std::mem::forget(handle);
            return None;
        }
        handle.thread().unpark();
        Some(handle)
    }
}

fn run(store: &Guarded) {
    let Stamper { unstamped, is_closing, .. } = &store.stamper;
    loop {
        if !is_closing.load(Ordering::SeqCst) {
            thread::park_timeout(INTERVAL);
        }
        let is_last = is_closing.load(Ordering::SeqCst);
        let version = unstamped.swap(0, Ordering::SeqCst);
        if version != 0
            && let Err(error) = briefly(&*store.sequencer, |sequencer| store.stamp(WritePointer(version), sequencer))
        {
            // This thread has no caller to report to, and the next transaction will meet the same problem. Put the note
            // back, so that the stamp is tried again.
            tracing::debug!("cannot stamp store {:?}: {error}", store.name.as_str());
            unstamped.fetch_max(version, Ordering::SeqCst);
        }
        if is_last {
            return;
        }
    }
}
