//! The two halves of a table server's process, the tables and a built-in sequencer with a thread of its own: how they
//! stop, and how a service manager learns that both are alive.
//!
//! The tables stop first, because their last commits need the sequencer. The main thread then stops the sequencer,
//! which hands over its leadership. A signal that arrives before the tables serve finds the main thread in some wait.
//! Another thread then stops the sequencer and ends the process. It holds the lock until then, so the main thread can
//! neither begin to serve nor report the stopped sequencer as a failure.
//!
//! The tables may be unable to finish, because the cluster has lost its majority or a store hangs. The other thread
//! then stops the sequencer and ends the process after a while. What the stores still lack is in the log.
//!
//! If the sequencer fails, the process exits at once. That is a crash, which loses no acknowledged commit.

use std::cell::Cell;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use seriatim_console::logs;
use seriatim_console::output::print_error;
use seriatim_net::{Counts, Failure, Stop};
use seriatim_server::serve::supervisor::{self, Progress};
use seriatim_tables::TableCounts;

/// How long a built-in sequencer waits for the tables to stop. It needs the rest of a shutdown's 8 s itself.
const TABLES_STOP_WITHIN: Duration = Duration::from_secs(4);

/// The halves that run. Clones share them.
#[derive(Clone, Default)]
pub struct Lifecycle(Arc<Shared>);

#[derive(Default)]
struct Shared {
    halves: Mutex<Halves>,
    sequencer_counts: OnceLock<Arc<Counts>>,
    table_counts: OnceLock<Arc<TableCounts>>,
    is_supervised: AtomicBool,
}

#[derive(Default)]
struct Halves {
    tables: Option<Stop>,
    sequencer: Option<SequencerThread>,
}

struct SequencerThread {
    stop: Stop,
    thread: JoinHandle<()>,
}

impl Halves {
    fn stop_sequencer(&mut self) {
        if let Some(SequencerThread { stop, thread }) = self.sequencer.take() {
            stop.stop();
            // A panic of that thread has ended the process.
            let _ = thread.join();
        }
    }
}

impl Lifecycle {
    fn halves(&self) -> MutexGuard<'_, Halves> {
        self.0.halves.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a sequencer on a new thread.
    pub fn run_sequencer(
        &self,
        stop: Stop,
        counts: Arc<Counts>,
        run: impl FnOnce() -> Result<(), Failure> + Send + 'static,
    ) -> io::Result<()> {
        let mut halves = self.halves();
        let thread = thread::Builder::new().name("sequencer".to_owned()).spawn(move || {
            if let Err(failure) = run() {
                print_error(&failure);
                exit(1);
            }
        })?;
        halves.sequencer = Some(SequencerThread { stop, thread });
        self.0.sequencer_counts.get_or_init(|| counts);
        Ok(())
    }

    /// Notes that the tables are about to serve. From now on a signal stops them, and leaves the rest to the caller.
    pub fn add_tables(&self, stop: Stop, counts: Arc<TableCounts>) {
        self.halves().tables = Some(stop);
        self.0.table_counts.get_or_init(|| counts);
    }

    /// Stops the sequencer, if there is one, and waits for its end.
    pub fn stop_sequencer(&self) {
        self.halves().stop_sequencer();
    }

    /// Begins the shutdown that a signal asks for. It does not wait.
    pub fn begin_shutdown(&self) {
        let lifecycle = self.clone();
        thread::spawn(move || {
            let mut halves = lifecycle.halves();
            if let Some(tables) = &halves.tables {
                tables.stop();
                drop(halves);
                thread::sleep(TABLES_STOP_WITHIN);
                halves = lifecycle.halves();
                if halves.sequencer.is_none() {
                    return;
                }
                tracing::info!("the tables still wait for the cluster or for a store, so the sequencer stops first");
            }
            halves.stop_sequencer();
            tracing::info!("stopped; everything acknowledged is kept");
            exit(0);
        });
    }

    /// Stops the tables as soon as they serve, and never ends the process, so that the main thread can clean up. It does
    /// not wait. It is only for a server whose start waits for no other process.
    pub fn stop_tables_once_started(&self) {
        let lifecycle = self.clone();
        thread::spawn(move || {
            // `add_tables` sets the counts last.
            lifecycle.0.table_counts.wait();
            if let Some(tables) = &lifecycle.halves().tables {
                tables.stop();
            }
        });
    }

    /// Tells a service manager that the server has started, and from then on that it is alive. Only the first call has
    /// an effect.
    pub fn report_to_supervisor(&self) -> io::Result<()> {
        if self.0.is_supervised.swap(true, Ordering::Relaxed) {
            return Ok(());
        }
        let shared = Arc::clone(&self.0);
        let last_ticks = Cell::new([None; 2]);
        let beats = Cell::new(0_u64);
        supervisor::start(move || {
            let tables = shared.table_counts.get();
            let sequencer = shared.sequencer_counts.get();
            let ticks = [tables.map(|counts| counts.ticks.get()), sequencer.map(|counts| counts.keeps.get())];
            // The watchdog must notice if either half is stuck. A half that has not started is not.
            let is_stuck = ticks.iter().zip(last_ticks.replace(ticks)).any(|(now, last)| now.is_some() && *now == last);
            beats.set(beats.get() + u64::from(!is_stuck));
            Progress {
                ticks: beats.get(),
                commits: tables.map_or(0, |counts| counts.committed.get()),
                open: tables.map_or(0, |counts| counts.open.get()),
                state: match tables {
                    None => "waiting",
                    Some(counts) if counts.obstacle().is_some() => "not ready",
                    Some(_) => "serving",
                },
            }
        })
    }
}

fn exit(code: i32) -> ! {
    logs::drain();
    std::process::exit(code)
}
