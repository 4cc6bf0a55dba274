//! Point-in-time restore: builds a data directory as of an earlier moment, without ever issuing a pointer twice.
//!
//! The log is replayed up to the restore point, and the result becomes the first image of a new directory. After that
//! point the original server issued more pointers and logged more commits, and stores hold versions under them. Those
//! versions must stay invisible, and those pointers must not be reused. Crash recovery solves the same problem
//! ([`seriatim_core::Published`] excludes unaccounted pointers), so the directory is made to look crashed:
//!
//! - [`Event::Start`] with the first free pointer of the restored state. It excludes earlier pointers whose begin was
//!   not logged yet. It also cancels a clean stop just before the restore point, after which no pointer would count as
//!   unaccounted.
//! - [`Event::Window`] from there to above every pointer that can have been issued until now. There is no gap between
//!   the two, so the next start excludes all of `[first, end)`: no snapshot includes writes under those pointers, a
//!   commit of one is answered `Invalid(Unaccounted)`, and new pointers start at `end` or above. The read pointer is
//!   unchanged until the first new commit moves it far up.
//! - [`Event::Invalidated`] for each open transaction. It may have committed since and its client may retry, but the
//!   data for its conflict check is gone. So its writes are excluded too.
//! - The [terms](seriatim_core::Terms) of that run, with the longest timeout that the log has ever seen. Stores may not
//!   clean the excluded pointers until it has passed.
//! - The bookmark `restored/END`, at the settled pointer of the restore point. A store that has seen pointers below `END`
//!   still fits this sequencer, unless it was cleaned beyond that bookmark.
//!
//! Atomic batches stay recorded: they were acknowledged before the restore point, and are applied and committed again.
//! Feeds keep their tails and holders as of that point. Later commit numbers are used again, so each starts a new timeline.
//!
//! From a cluster member only the state is restored, with all entries that it had by then, and not its vote: a member
//! that returned with an old vote could break Raft's guarantees. The result is a standalone directory, from which a new
//! cluster can be founded. Its terms start over, so members of the old cluster must not reach it.
//!
//! The first record of the new log deliberately fails to replay. If the image is lost, the directory is therefore
//! refused instead of being taken for an empty one.

use seriatim_core::event::{Event, PointerContext};
use seriatim_core::{FeedRecord, OUTCOMES_MAX_DEFAULT, Published, WritePointer};
use seriatim_wal::{Group, Log, Lsn, Options as LogOptions, Recovered, SEGMENT_BYTES_MIN, Stamp, Storage};
use seriatim_wire::SequencerId;

use super::exclusion::{abandon_future, excluded, start_timelines};
use super::from_image;
use super::saved_state::SavedState;
use crate::clock::Now;
use crate::failure::{Failure, ReplayError, StartError};
use crate::group_commit::window::RENEWAL_AT_REST_EVERY_MS;
use crate::replay::{apply_event, apply_group, enter_group, replay_error};
use crate::run::stamp;

/// Events that go into one group.
const EVENTS_MAX: usize = 1_000;

/// The point up to which a log is replayed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Until {
    /// To its end.
    End,
    /// Up to, but not including, the first group written after this time, in ms since the Unix epoch.
    Time(u64),
    /// To this commit exactly.
    Commit(u64),
}

impl Until {
    /// Whether replay continues after reaching this commit time and this number of commits.
    pub fn goes_on(self, time_ms: u64, commits: u64) -> bool {
        match self {
            Until::End => true,
            Until::Time(ms) => time_ms <= ms,
            Until::Commit(last) => commits < last,
        }
    }

    fn reaches(self, stamp: &Stamp) -> bool {
        match self {
            Until::End => true,
            Until::Time(ms) => stamp.commit_time_ms <= ms,
            Until::Commit(last) => stamp.first_csn <= last,
        }
    }

    /// Applies the part of a group that precedes the restore point.
    fn apply(self, published: &mut Published, group: &Group<'_>) -> Result<(), (Lsn, ReplayError)> {
        let Until::Commit(last) = self else { return apply_group(published, group, |_| {}) };
        let mut context = PointerContext::default();
        for record in enter_group(published, group) {
            // Every event leaves a state that a crash could have left.
            if published.csn().0 >= last {
                break;
            }
            let applied = match FeedRecord::decode(record.kind, record.payload) {
                // The restore point may lie among their commits.
                Ok(FeedRecord::Entries { feed, mut entries }) => {
                    entries.truncate(usize::try_from(last - published.csn().0).unwrap_or(usize::MAX));
                    published.apply_feed_record(&FeedRecord::Entries { feed, entries })
                }
                _ => apply_event(published, record.kind, record.payload, &mut context).map(drop),
            };
            applied.map_err(|error| (record.lsn, error))?;
        }
        Ok(())
    }
}

impl SavedState {
    /// Replays an archive up to a restore point. For a cluster member this includes all its entries, except those that
    /// its log shows to have been overwritten.
    ///
    /// # Errors
    /// If the image or a record cannot be decoded, or is inconsistent with the state before it.
    pub fn replay_until(recovered: &Recovered, until: Until) -> Result<SavedState, StartError> {
        let mut published = from_image(recovered, OUTCOMES_MAX_DEFAULT)?;
        let mut written_ms = 0;
        let mut apply = |published: &mut Published, group: &Group<'_>| {
            written_ms = group.stamp().commit_time_ms;
            until.apply(published, group).map_err(replay_error)
        };
        #[cfg(feature = "cluster")]
        let (mut raft_state, is_member) = {
            let image = recovered.image.as_ref().map_or(&[][..], |image| image.bytes());
            let state = seriatim_quorum::raft::state_of(image)?;
            (super::member::raft_state_of_image(recovered)?, state.len() < image.len())
        };
        #[cfg(not(feature = "cluster"))]
        let is_member = false;
        for group in recovered.groups() {
            // A member's log is read to its end: later records show which entries were committed.
            if !is_member && !until.reaches(group.stamp()) {
                break;
            }
            #[cfg(feature = "cluster")]
            if raft_state.take(&group)? {
                continue;
            }
            apply(&mut published, &group)?;
        }
        #[cfg(feature = "cluster")]
        if raft_state.member()?.is_some() {
            let (is_doubtful, mut is_reached) = (super::member::doubtful_groups(&raft_state, recovered.store)?, false);
            raft_state.replay::<StartError>(recovered.store, seriatim_quorum::raft::Reach::Everything, |group| {
                is_reached |= !until.reaches(group.stamp());
                if is_doubtful(group) {
                    published.doubt_later_records();
                }
                if is_reached { Ok(()) } else { apply(&mut published, group) }
            })?;
        }
        let token = recovered.last_stamp.map_or(0, |stamp| stamp.token);
        Ok(SavedState { store: SequencerId(recovered.store.0), lsn: recovered.durable.0, written_ms, token, published })
    }

    /// Whether a log belongs to a cluster member.
    ///
    /// # Errors
    /// If its Raft state cannot be decoded.
    pub fn is_of_member(recovered: &Recovered) -> Result<bool, StartError> {
        #[cfg(feature = "cluster")]
        {
            let mut raft_state = super::member::raft_state_of_image(recovered)?;
            for group in recovered.groups() {
                raft_state.take(&group)?;
            }
            Ok(raft_state.member()?.is_some())
        }
        #[cfg(not(feature = "cluster"))]
        {
            let _ = recovered;
            Ok(false)
        }
    }

    /// The highest pointer that the clock of a sequencer can show while its log reserves only the pointers below
    /// `reserved`. A sequencer with a feed reserves no further pointers while it rests, and then jumps to its clock.
    pub fn end_of_rest(reserved: WritePointer) -> WritePointer {
        WritePointer::at_ms(reserved.ms_since_epoch() + RENEWAL_AT_REST_EVERY_MS)
    }

    /// Creates a data directory with this state, for a sequencer that kept running after it. `known` is the lowest
    /// pointer that, to the caller's knowledge, was never issued (see [`Self::end_of_rest`]); `now_ms` is the current time.
    /// Returns the half-open range of pointers that will never be visible or issued.
    ///
    /// # Errors
    /// If a write fails. The directory is then unusable.
    pub fn restore(
        &self,
        storage: impl Storage,
        known: WritePointer,
        now_ms: u64,
    ) -> Result<(WritePointer, WritePointer), StartError> {
        let state = &self.published;
        // Commit times do not go back, even if this machine's clock is behind.
        let (mut log, stamp) = create_log(storage, state, Some(self.store), now_ms, now_ms.max(self.written_ms))?;
        let (first, end) = excluded(state, known, now_ms);
        let events = abandon_future(state, known, log.random().max(1), now_ms);
        write_events(&mut log, &events, &stamp)?;
        close_log(&mut log, &stamp)?;
        Ok((first, end))
    }

    /// Creates a data directory with a state that no server has had, under a new sequencer ID, which it returns.
    ///
    /// # Errors
    /// If a write fails. The directory is then unusable.
    pub fn create(storage: impl Storage, state: &Published, now_ms: u64) -> Result<SequencerId, StartError> {
        SavedState::create_with_id(storage, state, None, now_ms)
    }

    /// As [`SavedState::create`], under the given sequencer ID if there is one. No server may have had that ID.
    ///
    /// # Errors
    /// If a write fails. The directory is then unusable.
    pub fn create_with_id(
        storage: impl Storage,
        state: &Published,
        id: Option<SequencerId>,
        now_ms: u64,
    ) -> Result<SequencerId, StartError> {
        let (mut log, stamp) = create_log(storage, state, id, now_ms, now_ms)?;
        close_log(&mut log, &stamp)?;
        Ok(SequencerId(log.store().0))
    }
}

/// Creates a log whose first image is `state`. Returns it with the stamp for further groups.
fn create_log<S: Storage>(
    storage: S,
    state: &Published,
    id: Option<SequencerId>,
    created_ms: u64,
    wall_ms: u64,
) -> Result<(Log<S>, Stamp), StartError> {
    let (mut log, stamp) = open_new_log(storage, state, id, created_ms, wall_ms)?;
    save_first_image(&mut log, state, created_ms)?;
    Ok((log, stamp))
}

/// Creates a log that is refused until [`save_first_image`] has returned. Returns it with the stamp for further groups.
pub(super) fn open_new_log<S: Storage>(
    storage: S,
    state: &Published,
    id: Option<SequencerId>,
    created_ms: u64,
    wall_ms: u64,
) -> Result<(Log<S>, Stamp), StartError> {
    let options = LogOptions {
        // Only a few records go here; the server creates larger segments.
        segment_bytes: SEGMENT_BYTES_MIN,
        segments_ahead: 1,
        store: id.map(|id| seriatim_wal::SequencerId(id.0)),
        created_ms,
        ..LogOptions::default()
    };
    let (mut log, recovered) = Log::open(storage, options)?;
    drop(recovered);
    let stamp = stamp(state.csn(), 0, Now { wall_ms, sequencer: state.time(), monotonic: std::time::Duration::ZERO });
    // No transaction has this pointer, so the record fails to replay.
    write(&mut log, &[Event::Refused { tx: WritePointer(1) }], &stamp)?;
    Ok((log, stamp))
}

/// Saves `state` as the image of a new log, with a new timeline in each feed.
pub(super) fn save_first_image<S: Storage>(
    log: &mut Log<S>,
    state: &Published,
    created_ms: u64,
) -> Result<(), StartError> {
    let mut state = state.clone();
    start_timelines(&mut state, log, created_ms);
    let image = state.save_image();
    let covers = log.durable();
    log.save_image(covers, Box::new(move |out| out.write_all(&image))).map_err(StartError::RestoreImage)?;
    log.wait_for_image().map_err(StartError::RestoredImage)?;
    Ok(())
}

/// Writes a closing group, so that damage to the last one would be noticed.
pub(super) fn close_log<S: Storage>(log: &mut Log<S>, stamp: &Stamp) -> Result<(), StartError> {
    log.close_group(stamp).map_err(StartError::FirstSubmit)?;
    while log.is_in_flight() {
        log.wait().map_err(Failure::from)?;
    }
    Ok(())
}

/// Makes events durable, in as many groups as they need.
pub(super) fn write_events<S: Storage>(log: &mut Log<S>, events: &[Event], stamp: &Stamp) -> Result<(), StartError> {
    events.chunks(EVENTS_MAX).try_for_each(|events| write(log, events, stamp))
}

fn write<S: Storage>(log: &mut Log<S>, events: &[Event], stamp: &Stamp) -> Result<(), StartError> {
    let needed_bytes = SEGMENT_BYTES_MIN;
    let mut context = PointerContext::default();
    for event in events {
        let mut payload = Vec::new();
        event.encode(&mut context, &mut payload);
        log.append(event.kind() as u8, &payload).map_err(|source| StartError::FirstGroup { needed_bytes, source })?;
    }
    while log.submit(stamp).map_err(StartError::FirstSubmit)?.is_none() {
        // A shortage may show only after the append, and may never end.
        log.check_room(log.open_bytes()).map_err(|source| StartError::FirstGroup { needed_bytes, source })?;
        log.wait().map_err(Failure::from)?;
    }
    while log.is_in_flight() {
        log.wait().map_err(Failure::from)?;
    }
    Ok(())
}
