//! Applies durable groups to the published state and to the conflict history: for publishing, following and recovery alike.

use seriatim_core::event::{Event, EventKind, IdBytes, PointerContext};
use seriatim_core::{Applied, CommitNumber, History, Published, SequencerTime, WritePointer};
use seriatim_wal::{Group, Lsn, Record};

use crate::failure::{ReplayError, StartError};

/// Events that are decoded before the first of them is applied, so that what they need is asked for at once.
const EVENTS_AHEAD: usize = 64;

/// Takes a group's time into the published state, and returns the records to apply.
pub(crate) fn enter_group<'g>(
    published: &mut Published,
    group: &Group<'g>,
) -> impl Iterator<Item = Record<'g>> + use<'g> {
    // Its events were decided at this time or before.
    published.set_time(SequencerTime(group.stamp().sequencer_time_ms));
    let stray = match group.stamp().token {
        // A standalone server has no idle sequencer.
        0 => 0,
        _ => published.skip_stray_ticks(group.records().map(|record| (record.kind, record.payload))),
    };
    if stray > 0 {
        tracing::warn!(
            record = group.header().first.0,
            "skipped a stray tick that an earlier release logged; no commit is lost"
        );
    }
    group.records().skip(stray)
}

/// Applies a durable group to the published state and tells `each` what came of every event.
pub(crate) fn apply_group(
    published: &mut Published,
    group: &Group<'_>,
    mut each: impl FnMut(Applied),
) -> Result<(), (Lsn, ReplayError)> {
    let mut context = PointerContext::default();
    let mut records = enter_group(published, group);
    let mut events = Vec::with_capacity(EVENTS_AHEAD);
    loop {
        for record in records.by_ref().take(EVENTS_AHEAD) {
            let event = Event::decode(record.kind, record.payload, &mut context);
            events.push((record.lsn, event.map_err(|error| (record.lsn, error.into()))?));
        }
        if events.is_empty() {
            return Ok(());
        }
        published.prefetch(events.iter().map(|(_, event)| event));
        for (lsn, event) in events.drain(..) {
            each(published.apply(&event).map_err(|error| (lsn, error.into()))?);
        }
    }
}

/// Reads one record and applies it.
pub(crate) fn apply_event(
    published: &mut Published,
    kind: u8,
    payload: &[u8],
    context: &mut PointerContext,
) -> Result<Applied, ReplayError> {
    Ok(published.apply(&Event::decode(kind, payload, context)?)?)
}

/// Adds the commits of a group to what later ones are checked against.
pub(crate) fn remember(history: &mut History, group: &Group<'_>) -> Result<(), (Lsn, ReplayError)> {
    let mut commits = 0;
    for_each_commit(group, |_, stored| {
        commits += 1;
        history.prefetch(stored.iter());
    })?;
    let mut csn = CommitNumber(group.stamp().commits - commits);
    for_each_commit(group, |tx, stored| {
        csn.0 += 1;
        history.remember(csn, tx, stored.iter());
    })
}

fn for_each_commit(
    group: &Group<'_>,
    mut each: impl FnMut(WritePointer, IdBytes<'_>),
) -> Result<(), (Lsn, ReplayError)> {
    let mut context = PointerContext::default();
    // A directory that was to become a member's and did not has votes in its log.
    for record in group.records().filter(|record| record.kind != EventKind::RaftVote as u8) {
        let event = Event::decode(record.kind, record.payload, &mut context);
        if let Event::Commit { tx, stored } = event.map_err(|error| (record.lsn, error.into()))? {
            each(tx, stored);
        }
    }
    Ok(())
}

pub(crate) fn replay_error((lsn, source): (Lsn, ReplayError)) -> StartError {
    StartError::Replay { lsn: lsn.0, source }
}
