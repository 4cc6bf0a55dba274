//! Adds a store in mid-run, while clients go on and servers fail.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_console::output::{chain, note};
use seriatim_kit::TIMEOUT;
use seriatim_kv::{Db, Error, StoreChange, StoreName};

use super::PAUSE;
use crate::clients::ClientPool;
use crate::error::CheckError;
use crate::harness::report::Violations;

/// Runs `faults`, and from `after` on adds the store given as `NAME=URL`. Then the clients go on until that is done. Returns the number
/// of partitions that the store has.
pub fn add_store(
    (db, store, after): (&Db, &str, Duration),
    violations: &Violations,
    pool: &mut ClientPool,
    faults: impl FnOnce(&mut ClientPool) -> Result<(), CheckError>,
) -> Result<u64, CheckError> {
    let name =
        store.split_once('=').and_then(|(name, _)| StoreName::new(name).ok()).expect("the check passes NAME=URL");
    let (change, start, is_over) = (StoreChange::Add(name.clone()), Instant::now() + after, AtomicBool::new(false));
    let goes_on = || if is_over.load(Ordering::Relaxed) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
    let add = || {
        let mut why = "it took too long".to_owned();
        while goes_on().is_continue() {
            thread::sleep(PAUSE);
            match (Instant::now() >= start).then(|| db.change_stores(&change, &mut |_| goes_on())) {
                Some(Ok(moved)) if moved.is_done => return Ok(()),
                Some(Err(error @ (Error::Move(_) | Error::Mismatch(_)))) => return Err(chain(&error)),
                // A server or a replica is down.
                Some(Err(error)) => why = chain(&error),
                _ => {}
            }
        }
        Err(why)
    };
    let added = thread::scope(|scope| {
        let adder = scope.spawn(|| add().inspect(|()| note!("{name} is added")));
        let ran = faults(pool).and_then(|()| {
            let give_up = Instant::now() + 3 * TIMEOUT;
            while !adder.is_finished() && Instant::now() < give_up {
                pool.poll()?;
            }
            Ok(())
        });
        is_over.store(true, Ordering::Relaxed);
        ran.map(|()| adder.join().expect("it does not panic"))
    })?;
    let report = added.and_then(|()| db.feed_report().map_err(|error| chain(&error)));
    match report.map(|report| report.stores.iter().filter(|it| it.name == name).map(|it| it.partitions.len()).sum()) {
        Ok(count @ 1_usize..) => return Ok(count as u64),
        Ok(_) => violations.add(format!("{name} was added, but has no partition")),
        Err(why) => violations.add(format!("{name} could not be added: {why}")),
    }
    Ok(0)
}
