//! Decides whether a table server reaches enough of its stores to report itself as ready.
//!
//! If one of several stores is down, it is down for every table server, and all servers must stay ready for the rows in
//! the other stores. So a server gives up only if it reaches no store at all, or if another process still reaches a
//! store that this server has lost.
//!
//! Table servers do not know each other, but the sequencer shows whether some process reaches a store. Such a process
//! keeps *releasing* for the store: it reports up to which commit the store has all writes durably.
//!
//! Some providers bill each command, so the watch follows the server's use. It reads one row from each store after a
//! request or a readiness probe, and otherwise once in [`IDLE_READ_EVERY`]. It reads all partitions only at the start,
//! after a request has failed, and from a store that it has lost.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use seriatim_core::feed::FeedInfo;
use seriatim_core::{CommitNumber, StoreName};

use super::Host;
use crate::driver::probe::{Depth, Probed};
use crate::error::Error;

/// If the sequencer shows this many advances of a store that this server cannot read, another process must be writing
/// to that store. One advance proves nothing, because this process may have had a release (a report of the store's
/// progress) under way when it lost the store.
const RELEASES_OF_OTHERS: u32 = 2;
/// The pause between two reads from each store while the server is not used.
const IDLE_READ_EVERY: Duration = Duration::from_secs(60);

/// Counts of a table server's use since its start. Only their changes matter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Rises with the clients' transactions, and with each readiness probe.
    pub requests: u64,
    /// The requests that have failed in a way that a store may have caused.
    pub failures: u64,
}

/// Whether a table server reaches enough of its stores to serve clients.
#[derive(Debug)]
pub enum Reach {
    /// The server reads at least one store, and has no sign that another process can read the stores that it cannot.
    Enough,
    /// Clients should use another server. This server reads no store, or has lost a store that another process reaches,
    /// or its stores do not match the sequencer.
    Lost(Error),
}

/// The reason why a table server cannot use a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreTrouble {
    /// True if the store answers, but lacks the database's rows. False if the store cannot be read.
    pub has_lost_data: bool,
    /// The error's message.
    pub why: String,
}

/// Watches the stores of a table server over repeated calls of [`StoreWatch::look`].
#[derive(Default)]
pub struct StoreWatch {
    /// The stores that the last call could not read.
    outages: BTreeMap<StoreName, Outage>,
    /// The failure of each store whose last read has failed. Unlike `outages`, it is kept up while the sequencer refuses
    /// the stores.
    troubles: BTreeMap<StoreName, StoreTrouble>,
    last_read: Option<LastRead>,
}

/// The last call of [`StoreWatch::look`] that has read from the stores.
#[derive(Clone, Copy)]
struct LastRead {
    at: Instant,
    usage: Usage,
    /// The number of such calls before this one.
    turn: usize,
}

/// The progress that the sequencer has shown for a store while this server could not read that store.
#[derive(Clone, Copy)]
struct Outage {
    /// The commit up to which the store was last reported to have all writes.
    released: Option<CommitNumber>,
    /// How often `released` has changed since the outage began.
    releases: u32,
}

impl Host {
    /// The state of the database's feed, with the positions of its stores and consumers. Asks only the sequencer.
    ///
    /// # Errors
    /// If the sequencer does not answer, or does not know the feed.
    pub fn feed_info(&self) -> Result<FeedInfo, Error> {
        self.driver().feed_info()
    }
}

impl StoreWatch {
    /// The stores whose last read has failed.
    pub fn troubles(&self) -> &BTreeMap<StoreName, StoreTrouble> {
        &self.troubles
    }

    /// Reads from each store if that is due, and decides whether the server reaches enough of them.
    ///
    /// # Errors
    /// Fails if the sequencer does not answer. Such an error says nothing about the stores.
    pub fn look(&mut self, host: &Host, usage: Usage) -> Result<Reach, Error> {
        let depth = self.claim_read(usage, Instant::now());
        let depth_of =
            |store: &StoreName| if self.troubles.contains_key(store) { Some(Depth::Thorough) } else { depth };
        let probed = host.driver().probe_stores(depth_of);
        if let Ok(probed) = &probed {
            // Every store with a trouble was read again, unless it has left the database.
            self.troubles = probed.iter().filter_map(trouble_of).collect();
        }
        // Taking a snapshot fails if a store or the sequencer is the wrong one or an older copy, as every begin of a
        // transaction then would.
        let snapshot_error = host.db.check_snapshot().err();
        match (snapshot_error, probed) {
            (Some(error @ Error::Transport(_)), _) | (_, Err(error @ Error::Transport(_))) => Err(error),
            (Some(error @ Error::Mismatch(_)), _) | (_, Err(error)) => Ok(Reach::Lost(error)),
            (_, Ok(probed)) => Ok(self.judge(probed)),
        }
    }

    /// Decides how much to read now from the stores that have answered so far. `None` if no read is due.
    fn claim_read(&mut self, usage: Usage, now: Instant) -> Option<Depth> {
        let turn = self.last_read.map_or(0, |last| last.turn.wrapping_add(1));
        let depth = match self.last_read {
            None => Depth::Thorough,
            Some(last) if last.usage.failures != usage.failures => Depth::Thorough,
            // While one store is lost, the verdict depends on whether the others answer.
            Some(_) if !self.outages.is_empty() || !self.troubles.is_empty() => Depth::Light { turn },
            Some(last) if last.usage != usage || now >= last.at + IDLE_READ_EVERY => Depth::Light { turn },
            Some(_) => return None,
        };
        self.last_read = Some(LastRead { at: now, usage, turn });
        Some(depth)
    }

    /// Updates the outages with the result of one read from each store, and decides whether the server should give up.
    fn judge(&mut self, probed: Vec<Probed>) -> Reach {
        let reads_any = probed.iter().any(|store| store.failure.is_none() || store.has_intact_partition);
        let previous_outages = std::mem::take(&mut self.outages);
        let mut reach = Reach::Enough;
        for Probed { store, failure, has_intact_partition, released } in probed {
            // Every table server lacks the same lost partitions, so no other server would do better.
            let Some(failure) = failure.filter(|_| !has_intact_partition) else { continue };
            let releases = match previous_outages.get(&store) {
                Some(outage) if outage.released != released => outage.releases + 1,
                Some(outage) => outage.releases,
                None => 0,
            };
            self.outages.insert(store, Outage { released, releases });
            if !reads_any || releases >= RELEASES_OF_OTHERS {
                reach = Reach::Lost(failure);
            }
        }
        reach
    }
}

fn trouble_of(probed: &Probed) -> Option<(StoreName, StoreTrouble)> {
    let failure = probed.failure.as_ref()?;
    Some((probed.store.clone(), StoreTrouble { has_lost_data: failure.mismatch().is_some(), why: failure.to_string() }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Mismatch;

    #[test]
    fn reads_follow_the_use_of_the_server() {
        let mut watch = StoreWatch::default();
        let start = Instant::now();
        let mut read_at = |second, requests, failures| {
            watch.claim_read(Usage { requests, failures }, start + Duration::from_secs(second))
        };
        assert_eq!(read_at(0, 0, 0), Some(Depth::Thorough));
        assert_eq!((1..=600).filter_map(|second| read_at(second, 0, 0)).count(), 10);
        assert_eq!(read_at(601, 1, 0), Some(Depth::Light { turn: 11 }));
        assert_eq!(read_at(602, 1, 0), None);
        assert_eq!(read_at(603, 2, 1), Some(Depth::Thorough));

        let store = StoreName::new("a").unwrap();
        watch.judge(vec![Probed {
            store,
            failure: Some(Error::NoCheckpoint),
            has_intact_partition: false,
            released: None,
        }]);
        assert!(watch.claim_read(Usage { requests: 2, failures: 1 }, start + Duration::from_secs(604)).is_some());
    }

    #[test]
    fn lost_partition_of_the_only_store_leaves_the_server_ready() {
        let store = StoreName::new("a").unwrap();
        let failure = Some(Mismatch::PartitionMissing { store: store.clone(), partition: 3 }.into());
        let probed = Probed { store, failure, has_intact_partition: true, released: None };
        assert!(matches!(StoreWatch::default().judge(vec![probed]), Reach::Enough));
    }

    #[test]
    fn server_gives_up_on_a_store_only_if_others_may_do_better() {
        let mut watch = StoreWatch::default();
        let mut look = |answers: [bool; 2], released| {
            let probed = ["a", "b"].into_iter().zip(answers).map(|(name, answers)| Probed {
                store: StoreName::new(name).unwrap(),
                failure: (!answers).then_some(Error::NoCheckpoint),
                has_intact_partition: false,
                released: Some(CommitNumber(released)),
            });
            watch.judge(probed.collect())
        };
        assert!(matches!(look([false, false], 1), Reach::Lost(_)));
        assert!(matches!(look([true, true], 2), Reach::Enough));
        assert!([3, 3, 4, 4].into_iter().all(|released| matches!(look([true, false], released), Reach::Enough)));
        assert!(matches!(look([true, false], 5), Reach::Lost(_)));
        assert!(matches!(look([false, true], 6), Reach::Enough));
    }
}
