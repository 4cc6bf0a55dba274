//! The entry to routine garbage collection, and the state that a process keeps between its turns.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use seriatim_core::WritePointer;

use super::basis::Basis;
use super::collect::{Collected, Collection, Extent, SweepRequest};
use super::early;
use super::leftovers::LeftoverSearch;
use super::outlook::{Mark, Outlook};
use super::room::{Pass, RoomMaker};
use super::sweep::CounterSweep;
use crate::error::Error;
use crate::lock;
use crate::replication::Replicator;
use crate::replication::applier::Applied;
use crate::replication::garbage::cleaned::Cleaned;
use crate::replication::io::Io;
use crate::replication::reads::overflow::Summaries;

/// The pause between two reports of the clean bound while no transaction is invalid.
const SIGN_OF_LIFE_EVERY: Duration = Duration::from_secs(60);

/// The pause between two early removals. The short bound advances about as often.
const EARLY_PAUSE: Duration = Duration::from_millis(250);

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
    /// The time of that report.
    reported_at: Duration,
    /// The latest sweep of the counters. It passes over all stores, and so serves the sweep requests of all of them.
    counter_sweep: Option<CounterSweep>,
}

#[derive(Default)]
struct StoreState {
    /// Whether the store has failed the last attempt to write entries to it. Such a store may be full, so the collector
    /// tries to make room in it.
    is_stuck: bool,
    /// The progress of the search for deleted rows that makes room in a full store. A call that works on the search
    /// takes this value, and puts it back at its end.
    pass: Option<Pass>,
    /// The result of the last turn that looked ahead. A turn takes this value, and puts it back unless it fails.
    foresight: Option<Foresight>,
    /// A turn that works on the search takes this value, and puts it back at its end.
    leftover_search: Option<LeftoverSearch>,
    early_places: early::Places,
    /// The time before which no further early removal begins.
    early_due: Duration,
}

/// The prediction of a store's next work, with the conditions under which it holds.
struct Foresight {
    outlook: Outlook,
    /// The end of the feed at the last turn. A busy store has not reached the current end, but usually this one.
    mark: Option<Mark>,
    /// The result of [`Replicator::routing`] before the outlook was begun. A partition that moves in brings its records.
    routing: u64,
    valid_until: Duration,
}

impl Collector {
    /// Notes the result of an attempt to write entries to a store. After a failure of the store, which may be full,
    /// each turn of collection tries to make room there, until a later attempt has another result.
    pub fn note_applied(&self, store: usize, applied: &Result<Applied, Error>) {
        self.with_state_of(store, |state| {
            state.is_stuck = matches!(applied, Err(Error::Store(_)));
            if applied.is_err() {
                // The failure may be a failover, which brings back records that were removed.
                state.foresight = None;
            }
        });
    }

    fn with_state_of<T>(&self, store: usize, act: impl FnOnce(&mut StoreState) -> T) -> T {
        act(lock(&self.state).stores.entry(store).or_default())
    }

    /// One turn for a store: makes room if the store refuses new entries, and then removes a limited number of old
    /// versions.
    pub async fn collect(&self, db: &Replicator, io: &impl Io, store: usize, extent: Extent) -> Result<Cleaned, Error> {
        let basis = Basis::read(db, io).await?;
        let pass = self.with_state_of(store, |state| state.pass.take());
        if self.with_state_of(store, |state| state.is_stuck) {
            let pass = RoomMaker::new(db, io, &basis, store).take_turn(pass).await?;
            self.with_state_of(store, |state| state.pass = Some(pass));
        }
        self.free_summaries(db);
        self.collect_routinely(db, io, &basis, store, extent).await
    }

    /// Does the work of [`Collector::collect`], but reads only the garbage records that may be due according to earlier
    /// turns. If there are none, the call asks only the sequencer.
    pub async fn collect_if_due(
        &self,
        db: &Replicator,
        io: &impl Io,
        store: usize,
        extent: Extent,
    ) -> Result<Cleaned, Error> {
        if self.with_state_of(store, |state| state.is_stuck) {
            return self.collect(db, io, store, extent).await;
        }
        self.free_summaries(db);
        let now = io.now();
        let routing = db.routing();
        let earlier = self.with_state_of(store, |state| {
            state.pass = None;
            state.foresight.take()
        });
        let valid = earlier.filter(|earlier| earlier.routing == routing && now < earlier.valid_until);
        let mut foresight = valid.unwrap_or_else(|| {
            let valid_until = now + super::recheck_pause(&db.settings);
            Foresight { outlook: Outlook::default(), mark: None, routing, valid_until }
        });

        let mark = Mark::take(db, io).await?;
        let previous_mark = foresight.mark.replace(mark);
        let bounds = io.clean_bound().await?;
        let mut cleaned = Cleaned { bounds, ..Cleaned::default() };
        if foresight.outlook.has_work(bounds.visible, mark) {
            let mut basis = Basis::read(db, io).await?;
            foresight.outlook.retain_due(&mut basis.kinds, basis.bounds.visible, mark);
            cleaned = self.collect_routinely(db, io, &basis, store, extent).await?;
            let marks = Vec::from_iter([mark].into_iter().chain(previous_mark));
            foresight.outlook.renew(db, io, store, &basis.kinds, &marks).await?;
        }
        self.with_state_of(store, |state| state.foresight = Some(foresight));
        Ok(cleaned)
    }

    /// Removes old versions early (`early.rs`), if the store has little room for them.
    pub async fn collect_early(&self, db: &Replicator, io: &impl Io, store: usize) -> Result<(), Error> {
        if !io.is_short_of_room_for_versions(store) {
            return Ok(());
        }
        let now = io.now();
        let claim = |state: &mut StoreState| {
            let places = (state.early_due <= now).then(|| state.early_places.clone())?;
            state.early_due = now + early::TURN_MAX + EARLY_PAUSE;
            Some(places)
        };
        let Some(mut places) = self.with_state_of(store, claim) else { return Ok(()) };
        // The box keeps this large and rare future out of the futures of all callers.
        Box::pin(early::take_turn(db, io, store, &mut places)).await?;
        self.with_state_of(store, |state| (state.early_places, state.early_due) = (places, io.now() + EARLY_PAUSE));
        Ok(())
    }

    /// Advances the search for obsolete rows that no garbage record lists (`leftovers.rs`), if that search is due.
    pub async fn search_if_due(&self, db: &Replicator, io: &impl Io, store: usize) -> Result<(), Error> {
        let now = io.now();
        let earlier = self.with_state_of(store, |state| state.leftover_search.take());
        let mut search = earlier.unwrap_or_else(|| LeftoverSearch::new(now, &db.settings));
        let mut searched = Ok(());
        if search.is_due(now) && db.hooks().purges_all_pages() {
            // The box keeps this large and rare future out of the futures of all callers.
            searched = Box::pin(search.take_turn(db, io, store)).await;
        }
        self.with_state_of(store, |state| state.leftover_search = Some(search));
        searched
    }

    /// Works through a limited number of a store's garbage records. If a record asks for a sweep of the counters, the
    /// call also advances that sweep, and deletes the request once the sweep is complete.
    async fn collect_routinely(
        &self,
        db: &Replicator,
        io: &impl Io,
        basis: &Basis,
        store: usize,
        extent: Extent,
    ) -> Result<Cleaned, Error> {
        let Collected { cleaned, sweep_requests } = Collection::new(db, io, basis, store).run(extent).await?;
        let Some(due) = sweep_requests.iter().map(|request| request.record.due).max() else { return Ok(cleaned) };
        let earlier = lock(&self.state).counter_sweep.clone();
        let serving = earlier.filter(|earlier| earlier.serves(basis.timeline, due));
        let mut sweep = serving.unwrap_or_else(|| CounterSweep::new(basis));
        // The box keeps this large and rare future out of the futures of all callers.
        let swept = Box::pin(sweep.take_turn(db, io)).await;
        let is_complete = sweep.is_complete();
        lock(&self.state).counter_sweep = Some(sweep);
        swept?;
        if is_complete {
            let mut steps = Vec::new();
            for SweepRequest { partition, from, record } in &sweep_requests {
                steps.push(basis.removal_step(*partition, *from, vec![record.removal()], WritePointer(0)));
            }
            io.apply(store, &steps).await?;
        }
        Ok(cleaned)
    }

    /// Frees the summaries of the feed's pages unless a store refuses entries. Only reads from such a store use them.
    fn free_summaries(&self, db: &Replicator) {
        let is_any_stuck = lock(&self.state).stores.values().any(|state| state.is_stuck);
        if !is_any_stuck {
            *lock(&db.summaries) = Summaries::default();
        }
    }

    /// Tells the sequencer that the database holds no versions of invalid (failed) transactions up to the clean bound,
    /// the write pointer up to which no more writes can arrive, so that the sequencer can forget these transactions. No
    /// removal has to precede the report, because a partition that reads may use never has such a version.
    ///
    /// The report is skipped if the bound is unchanged, because an idle database would otherwise keep writing to the
    /// sequencer's log. Without invalid transactions, a report only keeps the sequencer from raising the alarm
    /// `store_not_cleaned`, so it is made rarely, unless `is_requested` by the program.
    pub async fn report_clean_bound(&self, db: &Replicator, io: &impl Io, is_requested: bool) -> Result<(), Error> {
        let now = io.now();
        let (reported, reported_at) = {
            let state = lock(&self.state);
            (state.reported, state.reported_at)
        };
        let is_due = is_requested || now >= reported_at + SIGN_OF_LIFE_EVERY;
        if !is_due && io.snapshot().await?.invalid.is_empty() {
            return Ok(());
        }
        let clean = io.clean_bound().await?.clean;
        if clean != reported {
            io.report_cleaned(&db.manifest.identity.registration, clean).await?;
            let mut state = lock(&self.state);
            state.reported = clean;
            state.reported_at = now;
        }
        Ok(())
    }
}
