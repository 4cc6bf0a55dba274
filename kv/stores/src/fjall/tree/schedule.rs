//! Chooses the next compaction, and delays writers while flushes or compactions are behind.
//!
//! Each flush adds a table to level 0. `lsm-tree`'s leveled strategy merges these tables into the *base*, which is the
//! next level with tables, and moves the excess of each further level down, a few tables at a time. The strategy has
//! fixed sizes for its levels. This file sets them anew for each compaction, from the size of the last level.

use std::sync::Arc;
use std::time::Duration;

use lsm_tree::compaction::{CompactionStrategy, Leveled, PullDown};

use super::super::memory::Sizes;
use super::requests::Requests;
use super::view::{Tables, View};
use crate::partitions::Volume;

/// The number of tables in level 0 at which they are merged. A large store waits for up to twice as many.
const FLUSHED_TABLES: usize = 4;
/// The base has about one in this many bytes of the last level, but the size of 4 to 16 full memtables. A larger base
/// costs more in each merge of level 0, and a smaller base soon needs a further level.
const BASE_ONE_IN: u64 = 5;
const BASE_MEMTABLES_MAX: u64 = 16;
/// The greatest ratio of the sizes of two neighbouring levels. A larger tree gets a further level.
const RATIO_MAX: f64 = 8.0;
/// The numbers of tables in level 0 from which writers are delayed, and at which they are stopped.
const DELAYING_TABLES: usize = 10;
const STOPPING_TABLES: usize = 26;
/// The number of tables in level 0 from which new rows are refused, unless the volume has room to merge that level. The
/// remaining places are for the flushes of deletes, because a purge sees no delete in a memtable.
pub(super) const REFUSING_TABLES: usize = 200;
/// The number of tables in level 0 at which flushes fail. A manifest can list at most 255 runs in a level.
pub(super) const FLUSHED_TABLES_MAX: usize = 250;
/// The delay for each byte at the least pressure, in ns. This lets 400 MB a second through.
const DELAY_NS_MIN: f64 = 2.5;
/// How often the delay doubles between the least and the greatest pressure.
const DOUBLINGS: f64 = 7.0;
const DELAY_MAX: Duration = Duration::from_millis(200);

pub(super) struct Compaction {
    pub strategy: Arc<dyn CompactionStrategy>,
    /// Whether the result goes to level 0. No flush may run meanwhile, because its table would count as the older one.
    pub stays_in_level_0: bool,
}

impl Compaction {
    fn into_lower_level(strategy: impl CompactionStrategy + 'static) -> Compaction {
        Compaction { strategy: Arc::new(strategy), stays_in_level_0: false }
    }
}

/// The compactions to try, in order, until one of them has changed the tables.
pub(super) fn compactions(tables: &Tables, sizes: Sizes) -> Vec<Compaction> {
    let level_bytes = tables.level_bytes();
    let last = level_bytes.len() - 1;
    let base = level_bytes.len() - tables.lower_levels();
    // A light load flushes small tables. Merging these into the base would rewrite the base for next to nothing.
    let is_level_0_small = level_bytes[0] < sizes.memtable_bytes.min(level_bytes[base] / FLUSHED_TABLES as u64);
    if tables.flushed_count() >= FLUSHED_TABLES && is_level_0_small {
        return vec![Compaction { strategy: Arc::new(PullDown(0, 0)), stays_in_level_0: true }];
    }
    let base_memtables =
        (level_bytes[last] / BASE_ONE_IN / sizes.memtable_bytes).clamp(FLUSHED_TABLES as u64, BASE_MEMTABLES_MAX);
    let base_bytes = base_memtables * sizes.memtable_bytes;
    let ratios = ratios(level_bytes[last] as f64 / base_bytes as f64, last - base);
    // The strategy takes the product of these two numbers for the size of the base.
    let merging_level_0_at = |flushed_tables: u64, base_bytes: u64| {
        let leveled = Leveled::default()
            .with_l0_threshold(flushed_tables as u8)
            .with_table_target_size(base_bytes / flushed_tables)
            .with_level_ratio_policy(ratios.clone());
        Compaction::into_lower_level(leveled)
    };
    // The base's tables so get at most twice the size of a memtable, which the volume's reserve has room to copy.
    let due_tables = base_memtables.div_ceil(2).max(FLUSHED_TABLES as u64);
    let mut compactions = Vec::new();
    // The strategy adds a base as soon as a sole level exceeds the base's size. A base above a level of less than twice
    // its size would save no writes, and each scan would have to search both levels.
    if base == last && (base_bytes..2 * base_bytes).contains(&level_bytes[last]) {
        compactions.push(merging_level_0_at(due_tables, 2 * base_bytes));
    }
    // Moving the excess down comes first. Under a heavy load, level 0 so collects more tables for one merge.
    compactions.extend([merging_level_0_at(base_memtables, base_bytes), merging_level_0_at(due_tables, base_bytes)]);
    // The leveled strategy does nothing if it finds no small merge for its fullest level, even if level 0 is due.
    if tables.flushed_count() as u64 >= due_tables {
        compactions.push(Compaction::into_lower_level(PullDown(0, base as u8)));
    }
    compactions
}

/// The ratio of the size of each level below the base to the size of the level above. `growth` is the ratio of the last
/// level to the base, and `steps` is the number of levels below the base.
///
/// The ratios are equal, which writes least and keeps most rows in the last level. Only the last level's ratio is
/// greater, because the strategy adds a level once the last level exceeds its size.
fn ratios(growth: f64, steps: usize) -> Vec<f32> {
    let steps = steps.max(1) as i32;
    let ratio = growth.max(1.0).powf(1.0 / f64::from(steps)).min(RATIO_MAX);
    let last = RATIO_MAX.powi(steps) / ratio.powi(steps - 1);
    (1..steps).map(|_| ratio).chain([last]).map(|ratio| ratio as f32).collect()
}

/// Whether writers are about to be delayed for compactions.
pub(super) fn is_behind(tables: &Tables) -> bool {
    tables.flushed_count() >= DELAYING_TABLES
}

/// Decides when a store that is written to needs a [purge](super::purge).
#[derive(Default)]
pub(super) struct PurgeClock {
    /// The flushes since the last purge began, and their bytes.
    flushes: usize,
    flushed_bytes: u64,
    /// Whether the last purge has ended before all tables had their turn.
    is_unfinished: bool,
    /// Whether a flush has found no room since the last flush or purge.
    is_flush_blocked: bool,
}

impl PurgeClock {
    pub fn note_flush(&mut self, bytes: u64) {
        self.flushes += 1;
        self.flushed_bytes += bytes;
        self.is_flush_blocked = false;
    }

    /// A new process has counted no flush, although its predecessor may have left much that is obsolete.
    pub fn note_blocked_flush(&mut self) {
        self.is_flush_blocked = true;
    }

    /// Notes that a purge begins. The next purge is due at once, unless this one gets [finished](Self::note_finished).
    pub fn restart(&mut self) {
        *self = PurgeClock { is_unfinished: true, ..PurgeClock::default() };
    }

    pub fn note_finished(&mut self) {
        self.is_unfinished = false;
    }

    /// A purge reads the whole store. So it is due only if compactions seem to lack room, and much may be obsolete.
    pub fn is_due(&self, tables: &Tables, volume: Option<Volume>) -> bool {
        let may_free_much = |volume: Volume| self.flushed_bytes >= (volume.reserve_bytes() / 4).max(tables.bytes / 64);
        let is_level_0_filling = tables.flushed_count() > 2 * STOPPING_TABLES && self.flushes >= STOPPING_TABLES;
        let is_level_0_full = tables.flushed_count() >= FLUSHED_TABLES_MAX;
        volume.is_some_and(|volume| volume.is_nearly_full() && may_free_much(volume))
            || is_level_0_filling
            || is_level_0_full
            || self.is_unfinished
            || self.is_flush_blocked
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Admission {
    After(Duration),
    /// The writer has to wait for a flush or a compaction.
    Stopped,
}

/// When a write of this many bytes may go on.
pub(super) fn admission(view: &View, sizes: Sizes, requests: &Requests, is_purging: bool, bytes: u64) -> Admission {
    let memtable_bytes: u64 = view.memtables().map(|memtable| memtable.size()).sum();
    let of_memtables = pressure(memtable_bytes as f64 / sizes.memtable_bytes as f64, 1.5, 2.0);
    let flushed_count = if !requests.can_compact() {
        // A tree that cannot compact is not worth waiting for.
        0
    } else if is_purging {
        // If no compaction fits during a purge, a stop would last until the whole store has been read.
        view.tables.flushed_count().min(STOPPING_TABLES - 1)
    } else {
        view.tables.flushed_count()
    };
    let of_tables = pressure(flushed_count as f64, DELAYING_TABLES as f64, STOPPING_TABLES as f64);
    match of_memtables.max(of_tables) {
        ..=0.0 => Admission::After(Duration::ZERO),
        1.0.. => Admission::Stopped,
        pressure => {
            let delay_ns = bytes as f64 * DELAY_NS_MIN * (DOUBLINGS * pressure).exp2();
            Admission::After(Duration::from_nanos(delay_ns as u64).min(DELAY_MAX))
        }
    }
}

/// Maps `delaying` to 0 and `stopping` to 1.
fn pressure(value: f64, delaying: f64, stopping: f64) -> f64 {
    (value - delaying) / (stopping - delaying)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_grow_evenly_until_a_further_level_is_due() {
        assert_eq!(ratios(0.5, 0), [8.0]);
        assert_eq!(ratios(7.0, 1), [8.0]);
        assert_eq!(ratios(16.0, 2), [4.0, 16.0]);
        assert_eq!(ratios(125.0, 3), [5.0, 5.0, 20.48]);
    }
}
