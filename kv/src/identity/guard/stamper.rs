//! The thread that raises a store's stamp after changes, so that no commit waits for that.
//!
//! A writer notes its change *after* the store has it, and the thread takes the note *before* it raises the stamp. Both are
//! `SeqCst`, so a writer that finds a note already there knows that the stamp to come is later than its change. Nothing else
//! depends on the thread: without it, an old copy is noticed only if it predates a cleaning pass.

use std::process;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use seriatim_core::WritePointer;

use super::Guarded;
use crate::sequencer::registry::briefly;

/// The interval between stamps. Each takes two syncs of the store and one of the sequencer.
const INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Stamper {
    /// The version of a change that has no stamp yet, or 0.
    unstamped: AtomicU64,
    is_closing: AtomicBool,
    /// The thread and its process. Never waited for: a forked child may have inherited it locked.
    thread: Mutex<Option<(u32, JoinHandle<()>)>>,
}

impl Stamper {
    #[inline]
    pub fn note(&self, version: WritePointer, store: &Weak<Guarded>) {
        if self.unstamped.load(Ordering::SeqCst) == 0 {
            self.unstamped.store(version.0.max(1), Ordering::SeqCst);
            self.resume(store);
        }
    }

    /// Starts the thread if this process needs one. After a failure, the next second brings another attempt.
    pub fn resume(&self, store: &Weak<Guarded>) {
        let Ok(mut thread) = self.thread.try_lock() else { return };
        let is_running = thread.as_ref().is_some_and(|(pid, _)| *pid == process::id());
        if let Some(store) = store.upgrade().filter(|_| !is_running && self.unstamped.load(Ordering::SeqCst) != 0) {
            let started = thread::Builder::new().name("seriatim-stamper".into()).spawn(move || run(&store));
            // The handle of another process's thread must not be dropped.
            std::mem::forget(std::mem::replace(&mut *thread, started.ok().map(|handle| (process::id(), handle))));
        }
    }

    /// Makes the thread stamp what is left, and end. The result is the thread, to wait for.
    pub fn close(&self) -> Option<JoinHandle<()>> {
        self.is_closing.store(true, Ordering::SeqCst);
        let (pid, thread) = self.thread.try_lock().ok()?.take()?;
        if pid != process::id() {
            std::mem::forget(thread);
            return None;
        }
        thread.thread().unpark();
        Some(thread)
    }
}

fn run(store: &Guarded) {
    let Stamper { unstamped, is_closing, .. } = &store.stamper;
    loop {
        if !is_closing.load(Ordering::SeqCst) {
            thread::park_timeout(INTERVAL);
        }
        let (is_last, version) = (is_closing.load(Ordering::SeqCst), unstamped.swap(0, Ordering::SeqCst));
        if version != 0
            && let Err(error) = briefly(&*store.sequencer, |sequencer| store.stamp(WritePointer(version), sequencer))
        {
            // The next transaction reports what is wrong.
            tracing::debug!("cannot stamp store {:?}: {error}", store.name.as_str());
            unstamped.fetch_max(version, Ordering::SeqCst);
        }
        if is_last {
            return;
        }
    }
}
