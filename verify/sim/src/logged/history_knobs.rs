//! Parameters of the feed's history in a run, and of the store faults that only a history can repair.

use seriatim_net::HistorySettings;

use super::bugs::LoggedBug;

/// A run either has an *ample* history, which must never lose an entry, or a short one on a disk that fails.
pub(crate) struct HistoryKnobs {
    pub settings: HistorySettings,
    pub is_ample: bool,
    /// Stores confirm writes that they have not synced.
    pub confirmations_lie: bool,
    /// Replicas are replaced by new ones, and operators put old copies of a store back.
    pub stores_are_replaced: bool,
    /// Consumers have no limits of their own.
    pub consumers_are_unlimited: bool,
}

impl HistoryKnobs {
    /// Half of the runs have a history. It would hide the bugs of the rules that hold without one. A move drops rows that no history
    /// has, so with `has_moves` stores keep their word.
    pub fn draw(seed: u64, has_moves: bool) -> Option<HistoryKnobs> {
        let (rng, bug) = (&mut fastrand::Rng::with_seed(seed ^ 0x0068_6973_746f_7279), LoggedBug::injected());
        if !bug.map_or(rng.bool(), LoggedBug::needs_history) {
            return None;
        }
        let (is_ample, mut settings) = (bug.is_some() || rng.bool(), HistorySettings::default());
        // Files are a fixed share of the limits, so these still make several.
        settings.bytes_max = if is_ample { 1 << 30 } else { 4_000 << rng.u32(..5) };
        settings.age_ms_max = if is_ample { 1 << 40 } else { 1_000 << rng.u32(..6) };
        settings.strict_replicas = bug.is_none() && rng.u8(..8) == 0;
        Some(HistoryKnobs {
            settings,
            is_ample,
            confirmations_lie: !has_moves && rng.bool(),
            stores_are_replaced: !has_moves && !settings.strict_replicas && (bug.is_some() || rng.bool()),
            consumers_are_unlimited: rng.u8(..3) == 0,
        })
    }
}
