//! Applies durable groups to the published state and the conflict index. Publishing, following and recovery share this
//! code.

use seriatim_core::event::{Event, EventError, EventKind, IdBytes, PointerContext};
use seriatim_core::{
    Applied, CommitNumber, Effect, FeedRecord, HistoryRecord, Kind, OwnerNote, Published, RecoveredConflicts,
    SequencerTime, SliceRecord, WritePointer,
};
use seriatim_wal::{Group, Lsn, Records};

use crate::failure::{ReplayError, StartError};

/// Prefetch distance in the conflict index. A processor drops the prefetches that it has no room for.
const IDS_AHEAD: usize = 16;

/// Takes a group's time into the published state, and returns the records to apply.
pub(crate) fn enter_group<'g>(published: &mut Published, group: &Group<'g>) -> Records<'g> {
    // Its events were decided at this time or before.
    published.set_time(SequencerTime(group.stamp().sequencer_time_ms));
    published.set_commit_time(group.stamp().commit_time_ms);
    let stray = match group.stamp().token {
        // A standalone server has no idle sequencer.
        0 => 0,
        _ => published.skip_stray_ticks(group.records().map(|record| (record.kind, record.payload))),
    };
    if stray > 0 {
        warn!(record = group.header().first.0, "skipped a stray tick in the log; no commit is lost");
    }
    let mut records = group.records();
    records.by_ref().take(stray).for_each(drop);
    records
}

/// Applies a durable group to the published state, and passes the effects to `each`.
pub(crate) fn apply_group(
    published: &mut Published,
    group: &Group<'_>,
    mut each: impl FnMut(Effect),
) -> Result<(), (Lsn, ReplayError)> {
    let records = enter_group(published, group);
    apply_records(published, records, &mut each)
}

/// Not generic, so that the loop is compiled once, with this crate's optimisation level.
fn apply_records(
    published: &mut Published,
    records: Records<'_>,
    each: &mut dyn FnMut(Effect),
) -> Result<(), (Lsn, ReplayError)> {
    let Some(first) = records.clone().next() else { return Ok(()) };
    let applied = published.apply_records(records.map(|record| (record.kind, record.payload)), each);
    applied.map_err(|(index, error)| (Lsn(first.lsn.0 + index), error))
}

/// Reads one record and applies it.
pub(crate) fn apply_event(
    published: &mut Published,
    kind: u8,
    payload: &[u8],
    context: &mut PointerContext,
) -> Result<Applied, ReplayError> {
    published.apply_record(kind, payload, context)
}

/// The oldest snapshot of the open transactions whose commits may still be checked for conflicts.
pub(crate) fn oldest_checked_snapshot(published: &Published) -> Option<CommitNumber> {
    published.iter_open().filter(|open| open.kind == Kind::Short && !open.refused).map(|open| open.snapshot).min()
}

/// Adds the commits of a group to the conflict index.
pub(crate) fn index_commits(conflicts: &mut RecoveredConflicts, group: &Group<'_>) -> Result<(), (Lsn, ReplayError)> {
    let all = stored_in(group)?;
    let mut csn = CommitNumber(group.stamp().commits - all.iter().map(Stored::commits).sum::<u64>());
    let (mut ahead, mut prefetched_ids, mut due_ids) = (all.iter(), 0, IDS_AHEAD);
    for stored in &all {
        due_ids += stored.ids().iter().len();
        while prefetched_ids < due_ids
            && let Some(later) = ahead.next()
        {
            conflicts.prefetch(later.ids().iter());
            prefetched_ids += later.ids().iter().len();
        }
        csn.0 += stored.commits();
        match *stored {
            Stored::Whole(tx, ids) => conflicts.remember(csn, tx, ids.iter()),
            Stored::Sliced(record) => conflicts.remember_sliced(csn, record),
        }
    }
    Ok(())
}

/// Adds only the slices of a group, for a commit in a later group.
pub(crate) fn index_slices(conflicts: &mut RecoveredConflicts, group: &Group<'_>) -> Result<(), (Lsn, ReplayError)> {
    for record in group.records().filter(|record| record.kind == SliceRecord::KIND_SLICE) {
        let slice = SliceRecord::decode(record.kind, record.payload).map_err(|error| (record.lsn, error.into()))?;
        conflicts.remember_sliced(CommitNumber(group.stamp().commits), slice);
    }
    Ok(())
}

/// A record that concerns the conflict index.
enum Stored<'g> {
    Whole(WritePointer, IdBytes<'g>),
    Sliced(SliceRecord<'g>),
}

impl Stored<'_> {
    /// The IDs that enter the index at once.
    fn ids(&self) -> IdBytes<'_> {
        if let Stored::Whole(_, ids) = self { *ids } else { IdBytes::new(&[]) }
    }

    fn commits(&self) -> u64 {
        u64::from(!matches!(self, Stored::Sliced(SliceRecord::Slice { .. })))
    }
}

fn stored_in<'g>(group: &Group<'g>) -> Result<Vec<Stored<'g>>, (Lsn, ReplayError)> {
    let (mut context, mut all) = (PointerContext::default(), Vec::with_capacity(group.header().records as usize));
    // A standalone log can hold Raft votes from an unfinished conversion to a cluster member.
    let is_skipped = |kind| kind == EventKind::RaftVote as u8 || kind == OwnerNote::KIND;
    let may_store = |kind| !is_skipped(kind) && !FeedRecord::has_kind(kind) && !HistoryRecord::has_kind(kind);
    for record in group.records().filter(|record| may_store(record.kind)) {
        let unreadable = |error: EventError| (record.lsn, error.into());
        if SliceRecord::has_kind(record.kind) {
            all.push(Stored::Sliced(SliceRecord::decode(record.kind, record.payload).map_err(unreadable)?));
        } else if let Event::Commit { tx, stored } =
            Event::decode(record.kind, record.payload, &mut context).map_err(unreadable)?
        {
            all.push(Stored::Whole(tx, stored));
        }
    }
    Ok(all)
}

pub(crate) fn replay_error((lsn, source): (Lsn, ReplayError)) -> StartError {
    StartError::Replay { lsn: lsn.0, source }
}
