//! Adds a store in mid-run, while clients go on and servers fail.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Instant;

use seriatim_console::output::{chain, note};
use seriatim_core::feed::FeedError;
use seriatim_kv::{Db, Error, Moved, StoreChange, StoreName};

use super::PAUSE;
use super::client::is_outage;

/// The addition of one store. Its flags are relaxed: they guard no other memory.
pub struct Growth {
    name: StoreName,
    start: Instant,
    /// The store has a partition, so the number of its replicas is recorded.
    has_partition: AtomicBool,
    /// A failover has come since then. Until it has, the move does not end.
    has_met_failover: AtomicBool,
    has_ended: AtomicBool,
}

impl Growth {
    /// For the store given as `NAME=URL`.
    pub fn new(store: &str, start: Instant) -> Growth {
        let name = store.split_once('=').and_then(|(name, _)| StoreName::new(name).ok());
        let [has_partition, has_met_failover, has_ended] = Default::default();
        Growth { name: name.expect("the check passes NAME=URL"), start, has_partition, has_met_failover, has_ended }
    }

    pub fn has_partition(&self) -> bool {
        self.has_partition.load(Ordering::Relaxed)
    }

    pub fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }

    /// Notes that a failover has ended, which began while the store had a partition. Returns whether the move is still under way.
    pub fn note_failover(&self) -> bool {
        let is_under_way = !self.has_ended();
        self.has_met_failover.store(true, Ordering::Relaxed);
        is_under_way
    }

    /// Adds the store, unless the run is over first. The error says what went wrong.
    pub fn add(&self, db: &Db, is_over: &AtomicBool) -> Result<(), String> {
        let added = self.keep_adding(db, is_over);
        self.has_ended.store(true, Ordering::Relaxed);
        let name = &self.name;
        added.map_err(|why| format!("{name} could not be added: {why}"))
    }

    fn keep_adding(&self, db: &Db, is_over: &AtomicBool) -> Result<(), String> {
        let (change, mut why) = (StoreChange::Add(self.name.clone()), "it took too long".to_owned());
        let mut progress = |moved: &Moved| {
            self.has_partition.fetch_or(moved.partitions > 0, Ordering::Relaxed);
            let is_slowed = || self.has_partition() && !self.has_met_failover.load(Ordering::Relaxed);
            // The last partition waits, and the others race with the failover.
            while moved.partitions + 1 >= moved.plan.len() && is_slowed() && !is_over.load(Ordering::Relaxed) {
                thread::sleep(PAUSE);
            }
            if is_over.load(Ordering::Relaxed) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        while !is_over.load(Ordering::Relaxed) {
            thread::sleep(PAUSE);
            match (Instant::now() >= self.start).then(|| db.change_stores(&change, &mut progress)) {
                Some(Ok(moved)) if moved.is_done => {
                    note!("{} is added", self.name);
                    return Ok(());
                }
                Some(Err(error)) if is_outage(&error) || is_replica_down(&error) => why = chain(&error),
                Some(Err(error)) => return Err(chain(&error)),
                _ => {}
            }
        }
        Err(why)
    }

    /// The number of partitions that the store has.
    pub fn partitions(&self, db: &Db) -> Result<u64, Error> {
        let stores = db.feed_report()?.stores;
        Ok(stores.iter().filter(|store| store.name == self.name).map(|store| store.partitions.len() as u64).sum())
    }
}

fn is_replica_down(error: &Error) -> bool {
    matches!(error, Error::Feed(FeedError::ReplicasAbsent { .. }))
}
