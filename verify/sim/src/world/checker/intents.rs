//! Counts the rare states of drops, expiry and serializable scans. `reference/tables.rs` judges their commits.

use seriatim_core::WritePointer;

use crate::logged::partition::Contents;
use crate::logged::tables::{key_and_generation, twin_article_of};
use crate::probes::LoggedProbe;
use crate::world::World;

/// The numbers of values in a store that no new snapshot may read.
#[derive(Default)]
pub(crate) struct DeadRows {
    /// Values of tables that were emptied or dropped since.
    pub cleared: usize,
    /// Values that the reaper has deleted.
    pub reaped: usize,
}

impl World {
    /// Notes that a client has learned of the commit of `tx` as number `csn`.
    pub fn probe_commit(&mut self, tx: WritePointer, csn: u64) {
        let World { reference, probes, .. } = self;
        let Some((intent, known)) = reference.tables.intents.get(&tx).zip(reference.transactions.get(&tx)) else {
            return;
        };
        let is_across_runs = known.boots != reference.boots.len();
        let has_scanned = !intent.scanned.is_empty();
        probes.hit_logged(LoggedProbe::Cleared, intent.clearing.is_some());
        probes.hit_logged(LoggedProbe::ClearedAcrossRuns, intent.clearing.is_some() && is_across_runs);
        probes.hit_logged(LoggedProbe::Reaped, intent.is_reaper);
        probes.hit_logged(LoggedProbe::ReapedAcrossRuns, intent.is_reaper && is_across_runs);
        probes.hit_logged(LoggedProbe::ScannedAcrossRuns, has_scanned && is_across_runs);
        if has_scanned {
            let mut beside = reference.writes_after(twin_article_of(intent.scanned.start), known.snapshot);
            probes.hit_logged(LoggedProbe::InsertBesideScan, beside.any(|write| write.csn < csn));
            let mut asked = reference.writes_after(intent.asked.clone(), known.snapshot);
            let is_beyond_stop = asked.any(|write| write.csn < csn);
            probes.hit_logged(LoggedProbe::InsertBeyondStop, is_beyond_stop);
        }
    }

    /// Notes that `tx` has lost a conflict to the commit `csn`.
    pub fn probe_conflict(&mut self, tx: WritePointer, csn: u64) {
        let World { reference, probes, .. } = self;
        let intents = &reference.tables.intents;
        // The number is 0 for a reservation, and a restore may have undone the winner since.
        let winner = (csn as usize).checked_sub(1).and_then(|place| intents.get(reference.commits.get(place)?));
        let Some((loser, winner)) = intents.get(&tx).zip(winner) else { return };
        let is_phantom = reference.is_phantom(tx, csn);
        probes.hit_logged(LoggedProbe::LostToClearing, winner.clearing.is_some() && loser.clearing.is_none());
        probes.hit_logged(LoggedProbe::ReaperLostToWriter, loser.is_reaper && !winner.is_reaper);
        probes.hit_logged(LoggedProbe::PhantomOfAnyWriter, is_phantom && !winner.is_serializable);
    }

    /// Counts the dead values in the primary of a store.
    pub fn count_dead_rows(&self, store: usize) -> DeadRows {
        let mut dead = DeadRows::default();
        let Some(logged) = self.logged.as_ref().filter(|logged| logged.knobs.has_reaper) else { return dead };
        let store = &logged.stores[store];
        for (row, versions) in store.nodes[store.primary].state().partitions.values().flat_map(Contents::table_rows) {
            let has_value = versions.values().next_back().is_some_and(Option::is_some);
            let Some((key, generation)) = key_and_generation(row).filter(|_| has_value) else { continue };
            if generation < self.reference.clearings(key).len() {
                dead.cleared += 1;
            } else if self.reference.is_reaped(key) {
                dead.reaped += 1;
            }
        }
        dead
    }
}
