//! Decides whether a table server can serve with the stores that it reaches.
//!
//! If one store of several is down, it is down for every table server, and all must stay ready for the rows of the others. So a
//! server gives up only if it reaches no store, or if another process still reaches the one that it has lost. Table servers do not know
//! each other, but the sequencer shows that a store goes on releasing.

use std::collections::BTreeMap;

use seriatim_core::{CommitNumber, StoreName};

use super::Host;
use crate::db::backend::Mode;
use crate::error::Error;
use crate::identity::Mismatch;
use crate::identity::guard::Guarded;
use crate::logged::blocking::probe::Probed;

/// The releases of a lost store that prove another process at work. This process may have had one under way.
const RELEASES_OF_OTHERS: u32 = 2;

/// What a table server can do with its stores.
#[derive(Debug)]
pub enum Reach {
    /// It reads some, and for all it knows nobody can read the others.
    Enough,
    /// It reads none, or has lost one that another process reaches, or they do not fit the sequencer.
    Lost(Error),
}

/// The stores that the last look could not read.
#[derive(Default)]
pub struct StoreWatch(BTreeMap<StoreName, Outage>);

#[derive(Clone, Copy)]
struct Outage {
    released: Option<CommitNumber>,
    /// How often `released` has changed.
    releases: u32,
}

impl StoreWatch {
    /// Reads from each store.
    ///
    /// # Errors
    /// If the sequencer fails, which says nothing about the stores.
    pub fn look(&mut self, host: &Host) -> Result<Reach, Error> {
        let probed = match host.db.backend().known_mode() {
            Mode::Logged(driver) => driver.probe_stores(),
            Mode::Direct(shards) => Ok(shards.all().iter().map(|store| probe_direct(store)).collect()),
        };
        // A snapshot makes the checks that every begin makes.
        match (host.db.snapshot().map(drop), probed) {
            (Err(error @ Error::Transport(_)), _) | (_, Err(error @ Error::Transport(_))) => Err(error),
            (Err(error @ Error::Mismatch(_)), _) | (_, Err(error)) => Ok(Reach::Lost(error)),
            (_, Ok(probed)) => Ok(self.judge(probed)),
        }
    }

    fn judge(&mut self, probed: Vec<Probed>) -> Reach {
        let reads_any = probed.iter().any(|store| store.failure.is_none());
        let (before, mut reach) = (std::mem::take(&mut self.0), Reach::Enough);
        for Probed { store, failure, released } in probed {
            let Some(failure) = failure else { continue };
            let releases = before.get(&store).map_or(0, |it| it.releases + u32::from(it.released != released));
            self.0.insert(store, Outage { released, releases });
            if !reads_any || releases >= RELEASES_OF_OTHERS {
                reach = Reach::Lost(failure);
            }
        }
        reach
    }
}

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
