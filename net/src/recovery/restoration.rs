//! A data directory as of an earlier moment, in which no pointer is handed out twice.
//!
//! The log is replayed up to the moment, and what comes out becomes the image that a new directory begins with. But the world has
//! gone on: a server handed out pointers after that moment, wrote commits down, and stores hold versions under them. None of that
//! may be seen in the restored store, and none of those pointers may come again. That is what a start after a crash deals with
//! all the time ([`seriatim_core::Published`] excludes what was left unaccounted), so the directory is left as a crash would
//! leave it:
//!
//! - [`Event::Start`] with the first pointer that the state at the moment calls free. It excludes what was handed out before the
//!   moment and had no begin yet, and it ends a clean stop, should the moment lie behind one: after a stop nothing counts as
//!   unaccounted.
//! - [`Event::Window`] from there to an end above every pointer that can have been handed out until now. There is no hole between
//!   the two, so the next start excludes all of `[first, end)`: whatever was written under those pointers is in no snapshot, a
//!   commit among them is answered `Invalid(Unaccounted)`, and new pointers begin at `end` or above. The read pointer stands
//!   where it stood, and moves with the first commit of the restored store, far above.
//! - [`Event::Invalidated`] for each transaction that was open. It may have committed since, and its client may ask again; what
//!   commits would have to be checked against is not known any more. So its writes are excluded too.
//!
//! Recorded batches stay recorded: they were promised to happen before the moment, and are applied and committed once more.
//!
//! Of a cluster's member the state alone is taken, with everything that the member had by then, and no vote. What comes out is
//! the directory of a single server, from which a new cluster may be founded: a member that came back with an old vote could
//! break a promise. Its groups then have the lowest token again, so members of the old cluster must not meet it.
//!
//! The first record of the log cannot be replayed by itself: should the image be lost, the directory is refused and not taken for
//! that of an empty store.

use seriatim_core::event::{Event, PointerContext};
use seriatim_core::{InvalidCause, OUTCOMES_MAX_DEFAULT, Published, WritePointer};
use seriatim_wal::{Group, Log, Lsn, Options as LogOptions, Recovered, SEGMENT_BYTES_MIN, Stamp, Storage};
use seriatim_wire::SequencerId;

use super::from_image;
use super::saved_state::SavedState;
use crate::clock::Now;
use crate::failure::{Failure, ReplayError, StartError};
use crate::replay::{apply_event, apply_group, enter_group, replay_error};
use crate::run::stamp;

/// So far above the clock no pointer was handed out yet, should that of the server have been ahead of ours: 1 min.
const CLOCKS_APART_MS: u64 = 60_000;

/// Events that go into one group.
const EVENTS_MAX: usize = 1_000;

/// Up to where a log is replayed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Until {
    /// To its end.
    End,
    /// To the last group before the first one that was written later, in ms since the Unix epoch.
    Time(u64),
    /// To this commit exactly.
    Commit(u64),
}

impl Until {
    /// Whether more is wanted of a log that has come to this commit time and so many commits.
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

    /// Applies a group as far as it goes.
    fn apply(self, published: &mut Published, group: &Group<'_>) -> Result<(), (Lsn, ReplayError)> {
        let Until::Commit(last) = self else { return apply_group(published, group, |_| {}) };
        let mut context = PointerContext::default();
        for record in enter_group(published, group) {
            // Every event leaves a state that a crash could have left.
            if published.csn().0 >= last {
                break;
            }
            let applied = apply_event(published, record.kind, record.payload, &mut context);
            applied.map_err(|error| (record.lsn, error))?;
        }
        Ok(())
    }
}

impl SavedState {
    /// Replays what an archive remembers up to a moment. Of a cluster's member it holds all that the member had, but for what its
    /// log shows to have been replaced.
    ///
    /// # Errors
    /// If the image or a record does not read, or does not follow from what was before.
    pub fn replay_until(recovered: &Recovered, until: Until) -> Result<SavedState, StartError> {
        let mut published = from_image(recovered, OUTCOMES_MAX_DEFAULT)?;
        let mut written_ms = 0;
        let mut apply = |published: &mut Published, group: &Group<'_>| {
            written_ms = group.stamp().commit_time_ms;
            until.apply(published, group).map_err(replay_error)
        };
        #[cfg(feature = "cluster")]
        let (mut memory, is_member) = {
            let image = recovered.image.as_ref().map_or(&[][..], |image| image.bytes());
            let state = seriatim_quorum::raft::state_of(image)?;
            (super::member::memory_of_image(recovered)?, state.len() < image.len())
        };
        #[cfg(not(feature = "cluster"))]
        let is_member = false;
        for group in recovered.groups() {
            // What a member wrote later tells which of its entries were agreed on.
            if !is_member && !until.reaches(group.stamp()) {
                break;
            }
            #[cfg(feature = "cluster")]
            if memory.take(&group)? {
                continue;
            }
            apply(&mut published, &group)?;
        }
        #[cfg(feature = "cluster")]
        if memory.member()?.is_some() {
            let mut is_reached = false;
            memory.replay::<StartError>(recovered.store, seriatim_quorum::raft::Reach::Everything, |group| {
                is_reached |= !until.reaches(group.stamp());
                if is_reached { Ok(()) } else { apply(&mut published, group) }
            })?;
        }
        let token = recovered.last_stamp.map_or(0, |stamp| stamp.token);
        Ok(SavedState { store: SequencerId(recovered.store.0), lsn: recovered.durable.0, written_ms, token, published })
    }

    /// Whether a log is that of a cluster's member.
    ///
    /// # Errors
    /// If what it remembers as one does not read.
    pub fn is_of_member(recovered: &Recovered) -> Result<bool, StartError> {
        #[cfg(feature = "cluster")]
        {
            let mut memory = super::member::memory_of_image(recovered)?;
            for group in recovered.groups() {
                memory.take(&group)?;
            }
            Ok(memory.member()?.is_some())
        }
        #[cfg(not(feature = "cluster"))]
        {
            let _ = recovered;
            Ok(false)
        }
    }

    /// Makes a new data directory with this state, for a store that went on after it; see the head of `restoration.rs`. `known`
    /// is the least pointer that nobody can have been given as far as the caller knows, `now_ms` what time it is. Says which
    /// pointers are never seen nor handed out: from the first up to the second.
    ///
    /// # Errors
    /// If it cannot be written. Then the directory is of no use.
    pub fn restore(
        &self,
        storage: impl Storage,
        known: WritePointer,
        now_ms: u64,
    ) -> Result<(WritePointer, WritePointer), StartError> {
        let state = &self.published;
        let options = LogOptions {
            // A handful of records goes there; the server makes longer ones.
            segment_bytes: SEGMENT_BYTES_MIN,
            segments_ahead: 1,
            store: Some(seriatim_wal::SequencerId(self.store.0)),
            created_ms: now_ms,
            ..LogOptions::default()
        };
        let (mut log, recovered) = Log::open(storage, options)?;
        drop(recovered);
        // Commit times do not go back, even if this machine's clock is behind.
        let now =
            Now { wall_ms: now_ms.max(self.written_ms), sequencer: state.time(), monotonic: std::time::Duration::ZERO };
        let stamp = stamp(state.csn(), 0, now);
        // Nobody has this pointer.
        write(&mut log, &[Event::Refused { tx: WritePointer(1) }], &stamp)?;
        let image = state.save_image();
        let covers = log.durable();
        log.save_image(covers, Box::new(move |out| out.write_all(&image))).map_err(StartError::RestoreImage)?;
        log.wait_for_image().map_err(StartError::RestoredImage)?;

        let (first, end) = excluded(state, known, now_ms);
        let boot = log.random().max(1);
        let mut events = vec![Event::Start { boot, first, time: state.time() }, Event::Window { end }];
        events.extend(state.open().map(|open| Event::Invalidated { tx: open.tx, cause: InvalidCause::Asked }));
        events.chunks(EVENTS_MAX).try_for_each(|events| write(&mut log, events, &stamp))?;
        // So that damage to the last group would be noticed.
        log.close_group(&stamp).map_err(StartError::FirstSubmit)?;
        while log.is_in_flight() {
            log.wait().map_err(Failure::from)?;
        }
        Ok((first, end))
    }
}

/// The pointers that may have been handed out after a state.
fn excluded(state: &Published, known: WritePointer, now_ms: u64) -> (WritePointer, WritePointer) {
    let first = state.first_free().max(WritePointer(1));
    let margin = WritePointer::at_ms(known.ms_since_epoch().max(now_ms) + CLOCKS_APART_MS);
    (first, margin.max(first))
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
        log.wait().map_err(Failure::from)?;
    }
    while log.is_in_flight() {
        log.wait().map_err(Failure::from)?;
    }
    Ok(())
}
