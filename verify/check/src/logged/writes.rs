//! Makes the stores take balances in both ways, as overwrites and as versions, and counts each.
//!
//! Overwrites are the rule, because the run's sequencer has a short age. Now and then a reader keeps a view for longer
//! than entries wait for the short bound, so that the stores get versions. That view must not change meanwhile.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;
use seriatim_console::output::chain;
use seriatim_kv::store::partitions::{Put, Step};
use seriatim_kv::testing::ON_APPLIED;
use seriatim_kv::{Db, Error};

use super::PAUSE;
use super::client::is_outage;
use crate::bank::accounts::Bank;
use crate::clients::{Message, OnMessage};
use crate::harness::report::Violations;

/// How long a long view lasts: beyond the 2 s for which entries wait, and within the run's snapshot age.
const VIEW_LIFE: Duration = Duration::from_millis(2_700);
/// The time before the first long view, and between two of them.
const FIRST_VIEW_AFTER: Duration = Duration::from_secs(1);
const BETWEEN_VIEWS: Duration = Duration::from_secs(5);

// The counts of all processes of the run. Relaxed: they guard no other memory.
static OVERWRITES: AtomicU64 = AtomicU64::new(0);
static VERSIONS: AtomicU64 = AtomicU64::new(0);

/// The balances that stores have taken, repetitions after failovers included. Field names are stable JSON keys.
#[derive(Clone, Copy, Default, Serialize)]
pub struct Writes {
    pub overwrites: u64,
    pub versions: u64,
}

impl Writes {
    fn in_steps(steps: &[Step<'_>]) -> Writes {
        let balances = |puts: &[Put<'_>]| puts.iter().filter(|put| put.row.starts_with(b"accounts")).count() as u64;
        Writes {
            overwrites: steps.iter().map(|step| balances(&step.overwrites)).sum(),
            versions: steps.iter().map(|step| balances(&step.puts)).sum(),
        }
    }

    fn add_to_run(self) {
        OVERWRITES.fetch_add(self.overwrites, Ordering::Relaxed);
        VERSIONS.fetch_add(self.versions, Ordering::Relaxed);
    }

    /// The counts since [`Writes::restart`].
    pub fn so_far() -> Writes {
        Writes { overwrites: OVERWRITES.load(Ordering::Relaxed), versions: VERSIONS.load(Ordering::Relaxed) }
    }

    pub fn restart() {
        OVERWRITES.store(0, Ordering::Relaxed);
        VERSIONS.store(0, Ordering::Relaxed);
    }

    pub fn has_both(self) -> bool {
        self.overwrites > 0 && self.versions > 0
    }
}

/// Makes a client process report what it writes to the stores.
pub fn report_to_run() {
    fn report(steps: &[Step<'_>]) {
        let Writes { overwrites, versions } = Writes::in_steps(steps);
        Message::Applied { overwrites, versions }.send();
    }
    ON_APPLIED.get_or_init(|| report);
}

/// Counts what the check's own process writes to the stores. Returns a callback that counts what clients report, and
/// passes their other messages on.
pub fn count(on_other_message: OnMessage) -> OnMessage {
    fn add(steps: &[Step<'_>]) {
        Writes::in_steps(steps).add_to_run();
    }
    ON_APPLIED.get_or_init(|| add);
    Arc::new(move |client, message| match *message {
        Message::Applied { overwrites, versions } => Writes { overwrites, versions }.add_to_run(),
        _ => on_other_message(client, message),
    })
}

/// Keeps a long view now and then, until the run is over. `db` should have no cache, so that the stores are read.
pub fn keep_long_views(db: &Db, bank: &Bank, violations: &Violations, is_over: &AtomicBool) {
    let mut pause = FIRST_VIEW_AFTER;
    while lasts_until(Instant::now() + pause, is_over) {
        pause = BETWEEN_VIEWS;
        match is_view_stable(db, bank, is_over) {
            Ok(true) => {}
            Ok(false) => violations.add("the balances in a long view have changed"),
            Err(error) if is_outage(&error) => pause = FIRST_VIEW_AFTER,
            Err(error) => violations.add(format!("a read from a long view failed: {}", chain(&error))),
        }
    }
}

fn is_view_stable(db: &Db, bank: &Bank, is_over: &AtomicBool) -> Result<bool, Error> {
    let end = Instant::now() + VIEW_LIFE;
    let view = db.snapshot()?;
    let at_first = bank.balances(&view)?;
    lasts_until(end, is_over);
    Ok(bank.balances(&view)? == at_first)
}

/// Waits until that time or the end of the run, and returns whether the run goes on.
fn lasts_until(time: Instant, is_over: &AtomicBool) -> bool {
    while !is_over.load(Ordering::Relaxed) {
        if Instant::now() >= time {
            return true;
        }
        thread::sleep(PAUSE);
    }
    false
}
