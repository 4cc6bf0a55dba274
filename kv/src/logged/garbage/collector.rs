//! The entry to routine garbage collection, and the state that a process keeps between its turns.

use std::collections::BTreeMap;
use std::sync::Mutex;

use seriatim_core::WritePointer;

use super::basis::Basis;
use super::collect::{Collection, Extent};
use super::room::{Pass, RoomMaker};
use crate::db::cleaned::Cleaned;
use crate::error::Error;
use crate::lock;
use crate::logged::Logged;
use crate::logged::applier::Applied;
use crate::logged::io::Io;
use crate::logged::reads::overflow::Summaries;

/// One process's garbage collector. Its state only saves work: the list of what is left to remove is in the stores.
#[derive(Default)]
pub(crate) struct Collector {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The key is the number by which [`Io`] knows the store.
    stores: BTreeMap<usize, StoreState>,
    /// The write pointer up to which [`Collector::report_clean_bound`] has last told the sequencer that the database
    /// holds no versions of invalid (failed) transactions.
    reported: WritePointer,
}

#[derive(Default)]
struct StoreState {
    /// Whether the store has failed the last attempt to write entries to it. Such a store may be full, so the collector
    /// tries to make room in it.
    is_stuck: bool,
    /// The progress of the search for deleted rows that makes room in a full store. A call that works on the search
    /// takes this value, and puts it back at its end.
    pass: Option<Pass>,
}

impl Collector {
    /// Notes the result of an attempt to write entries to a store. After a failure of the store, which may be full,
    /// each turn of collection tries to make room there, until a later attempt has another result.
    pub fn note_applied(&self, store: usize, applied: &Result<Applied, Error>) {
        lock(&self.state).stores.entry(store).or_default().is_stuck = matches!(applied, Err(Error::Store(_)));
    }

    /// One routine turn for a store: makes room if the store refuses new entries, and then removes a limited number of
    /// old versions.
    pub async fn collect(&self, db: &Logged, io: &impl Io, store: usize) -> Result<Cleaned, Error> {
        let basis = Basis::read(db, io).await?;
        let is_stuck;
        let is_any_stuck;
        let pass;
        {
            let stores = &mut lock(&self.state).stores;
            is_any_stuck = stores.values().any(|state| state.is_stuck);
            let state = stores.entry(store).or_default();
            is_stuck = state.is_stuck;
            pass = state.pass.take();
        }
        if is_stuck {
            let pass = RoomMaker::new(db, io, &basis, store).take_turn(pass).await?;
            lock(&self.state).stores.entry(store).or_default().pass = Some(pass);
        } else if !is_any_stuck {
            // Only reads from a store that refuses entries use the summaries of the feed's pages, so their memory can
            // be freed.
            *lock(&db.summaries) = Summaries::default();
        }
        Collection::new(db, io, &basis, store).run(Extent::Routine).await
    }

    /// Tells the sequencer that the database holds no versions of invalid (failed) transactions up to the clean bound,
    /// the write pointer up to which no more writes can arrive, so that the sequencer can forget these transactions. No
    /// removal has to precede the report, because a partition that reads may use never has such a version.
    ///
    /// The report is skipped if there are no invalid transactions or the bound is unchanged. Otherwise an idle database
    /// would keep writing to the sequencer's log.
    pub async fn report_clean_bound(&self, db: &Logged, io: &impl Io) -> Result<(), Error> {
        let reported = lock(&self.state).reported;
        if io.snapshot().await?.invalid.is_empty() {
            return Ok(());
        }
        let clean = io.clean_bound().await?.clean;
        if clean != reported {
            io.report_cleaned(&db.manifest.identity.registration, clean).await?;
            lock(&self.state).reported = clean;
        }
        Ok(())
    }
}
