//! Excludes the pointers of a lost future, after a restore or a forced new cluster. `restoration.rs` explains each event.

use seriatim_core::event::Event;
use seriatim_core::{InvalidCause, Published, StoreName, WritePointer};
use seriatim_wal::{Log, Storage};

/// Margin in case the original server's clock was ahead of this machine's: 1 min.
const CLOCK_SKEW_MS: u64 = 60_000;

/// The events that let a sequencer continue from `state`, although it has run beyond it.
pub(super) fn abandon_future<Ids>(state: &Published, known: WritePointer, boot: u64, now_ms: u64) -> Vec<Event<Ids>> {
    let (first, end) = excluded(state, known, now_ms);
    let (name, settled) = (StoreName::restore_bookmark(end), state.clone().next_snapshot().settled());
    let mut events = state.abandoning_events(now_ms);
    events.extend([Event::Start { boot, first, time: state.time() }, Event::Window { end }]);
    events.extend(state.abandoned_terms_events(boot, now_ms));
    events.push(Event::StoreRegistered { name: name.clone(), at_ms: now_ms });
    events.push(Event::StoreCleaned { name, bound: settled, at_ms: now_ms });
    events.extend(state.iter_open().map(|open| Event::Invalidated { tx: open.tx, cause: InvalidCause::Asked }));
    events
}

/// Starts a timeline in each feed, because commit numbers will be used again. Call it before those events are applied: they end
/// transactions that may have committed since.
pub(super) fn start_timelines(state: &mut Published, log: &mut Log<impl Storage>, now_ms: u64) {
    if !state.feeds().is_empty() {
        // The time tells restores apart on a storage whose random numbers are seeded.
        state.fork_feeds(log.random() ^ now_ms);
    }
}

/// The pointers that may have been handed out after a state.
pub(super) fn excluded(state: &Published, known: WritePointer, now_ms: u64) -> (WritePointer, WritePointer) {
    let first = state.first_free().max(WritePointer(1));
    let margin = WritePointer::at_ms(known.ms_since_epoch().max(now_ms) + CLOCK_SKEW_MS);
    (first, margin.max(first))
}
