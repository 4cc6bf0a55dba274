//! Decides whether a table server reaches enough of its stores to report itself as ready.
//!
//! If one of several stores is down, it is down for every table server, and all servers must stay ready for the rows in
//! the other stores. So a server gives up only if it reaches no store at all, or if another process still reaches a
//! store that this server has lost.
//!
//! Table servers do not know each other, but the sequencer shows whether some process reaches a store. Such a process
//! keeps *releasing* for the store: it reports up to which commit the store has all writes durably.

use std::collections::BTreeMap;

use seriatim_core::{CommitNumber, StoreName};

use super::Host;
use crate::db::backend::Mode;
use crate::error::Error;
use crate::identity::Mismatch;
use crate::identity::guard::Guarded;
use crate::logged::blocking::probe::Probed;

/// If the sequencer shows this many advances of a store that this server cannot read, another process must be writing
/// to that store. One advance proves nothing, because this process may have had a release (a report of the store's
/// progress) under way when it lost the store.
const RELEASES_OF_OTHERS: u32 = 2;

/// Whether a table server reaches enough of its stores to serve clients.
#[derive(Debug)]
pub enum Reach {
    /// The server reads at least one store, and has no sign that another process can read the stores that it cannot.
    Enough,
    /// Clients should use another server. This server reads no store, or has lost a store that another process reaches,
    /// or its stores do not match the sequencer.
    Lost(Error),
}

/// Watches the stores of a table server over repeated calls of [`StoreWatch::look`].
#[derive(Default)]
pub struct StoreWatch {
    /// The stores that the last call could not read.
    outages: BTreeMap<StoreName, Outage>,
}

/// The progress that the sequencer has shown for a store while this server could not read that store.
#[derive(Clone, Copy)]
struct Outage {
    /// The commit up to which the store was last reported to have all writes. `None` in a direct database.
    released: Option<CommitNumber>,
    /// How often `released` has changed since the outage began.
    releases: u32,
}

impl StoreWatch {
    /// Reads from each store, and decides whether the server reaches enough of them.
    ///
    /// # Errors
    /// Fails if the sequencer does not answer. Such an error says nothing about the stores.
    pub fn look(&mut self, host: &Host) -> Result<Reach, Error> {
        let probed = match host.db.backend().known_mode() {
            Mode::Logged(driver) => driver.probe_stores(),
            Mode::Direct(shards) => Ok(shards.all().iter().map(|store| probe_direct(store)).collect()),
        };
        // Taking a snapshot fails if a store or the sequencer is the wrong one or an older copy, as every begin of a
        // transaction then would.
        let snapshot_error = host.db.snapshot().err();
        match (snapshot_error, probed) {
            (Some(error @ Error::Transport(_)), _) | (_, Err(error @ Error::Transport(_))) => Err(error),
            (Some(error @ Error::Mismatch(_)), _) | (_, Err(error)) => Ok(Reach::Lost(error)),
            (_, Ok(probed)) => Ok(self.judge(probed)),
        }
    }

    /// Updates the outages with the result of one read from each store, and decides whether the server should give up.
    fn judge(&mut self, probed: Vec<Probed>) -> Reach {
        let reads_any = probed.iter().any(|store| store.failure.is_none());
        let previous_outages = std::mem::take(&mut self.outages);
        let mut reach = Reach::Enough;
        for Probed { store, failure, released } in probed {
            let Some(failure) = failure else { continue };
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

/// Probes a store of a direct database by reading the record that identifies the store. If the record is missing, the
/// store was wiped or its address leads to another server, so the next call connects again.
fn probe_direct(store: &Guarded) -> Probed {
    let failure = match store.record() {
        Ok(Some(_)) => None,
        Ok(None) => {
            store.reconnect();
            Some(Mismatch::Wiped { store: store.name.clone() }.into())
        }
        Err(error) => Some(error),
    };
    Probed { store: store.name.clone(), failure, released: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_gives_up_on_a_store_only_if_others_may_do_better() {
        let mut watch = StoreWatch::default();
        let mut look = |answers: [bool; 2], released| {
            let probed = ["a", "b"].into_iter().zip(answers).map(|(name, answers)| Probed {
                store: StoreName::new(name).unwrap(),
                failure: (!answers).then_some(Error::Unnamed),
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
