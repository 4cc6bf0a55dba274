//! Writes to a member's local log, and the messages that wait for them to be durable.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use raft::Ready;
use raft::eraftpb::{EntryType, Message, MessageType};
use seriatim_wal::{AppendError, ImageFailed, Log, Lsn, Poisoned, SaveError, Stamp, Storage, SubmitError};

use super::deliveries::Delivery;
use super::entries::Entries;
use super::persistent_state::{Ballot, KIND_ENTRY, KIND_VOTE, Memory, put_entry};
use crate::stall::{Activity, StallDetector};

/// Idle time after which a closing group is written, as on a standalone server: 10 ms.
const CLOSE_AFTER: Duration = Duration::from_millis(10);
/// The pause after a received image could not be saved.
const SAVE_AGAIN_AFTER: Duration = Duration::from_secs(1);

fn any_poison<T>(submitted: Result<T, SubmitError>) -> Result<T, Poisoned> {
    submitted.map_err(|error| match error {
        SubmitError::Poisoned(poisoned) => poisoned,
        error => panic!("the log refused a group of the current term: {error}"),
    })
}

/// A write to the local log that is still to be started.
enum Write {
    Record(u8, Vec<u8>),
    /// The leader's image, with the index of its last entry.
    State(u64, Bytes),
}

/// A `Ready` of the core whose writes are not durable yet.
struct PendingReady {
    number: u64,
    /// Its last record.
    lsn: Lsn,
    /// Index of its image, if it has one.
    state: Option<u64>,
    /// Whether it changes term or vote.
    is_vote: bool,
    messages: Vec<Message>,
}

/// The image that the log is saving.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Saving {
    Nothing,
    /// One that the caller asked for.
    Own,
    /// The leader's, up to this entry.
    State(u64),
    /// Nothing until this time, since the leader's could not be saved.
    Paused(Duration),
}

/// A `Ready` of the core whose writes have become durable.
pub(super) struct DurableReady {
    pub number: u64,
    pub image: Option<Delivery>,
    /// The messages that waited for it.
    pub messages: Vec<Message>,
}

/// A member's local log, and the writes that wait for it.
pub(super) struct Disk<S: Storage> {
    log: Log<S>,
    writes: VecDeque<Write>,
    /// Bytes of the records in `writes`.
    unwritten_bytes: usize,
    pending_readies: VecDeque<PendingReady>,
    /// LSN of the next record.
    next_lsn: Lsn,
    /// Term and vote as last written.
    ballot: (u64, u64),
    /// Commit index in the last vote record.
    written_commit: u64,
    /// Index of the last installed image.
    installed: u64,
    /// A received image that is durable while other writes of its `Ready` are not.
    arrived: Option<Delivery>,
    saving: Saving,
    saved: Option<Result<Lsn, ImageFailed>>,
    durable_at: Duration,
    stalls: StallDetector,
}

impl<S: Storage> Disk<S> {
    /// For a log that was recovered with this ballot, from an image up to entry `installed`.
    pub fn new(log: Log<S>, ballot: Ballot, installed: u64, now: Duration) -> Disk<S> {
        Disk {
            next_lsn: log.appended().plus(1),
            log,
            writes: VecDeque::new(),
            unwritten_bytes: 0,
            pending_readies: VecDeque::new(),
            ballot: (ballot.term, ballot.vote),
            written_commit: ballot.commit,
            installed,
            arrived: None,
            saving: Saving::Nothing,
            saved: None,
            durable_at: now,
            stalls: StallDetector::default(),
        }
    }

    pub fn log(&self) -> &Log<S> {
        &self.log
    }

    pub fn log_mut(&mut self) -> &mut Log<S> {
        &mut self.log
    }

    /// The times of the writes, as of the last [`Disk::sample`].
    pub fn stalls(&self) -> &StallDetector {
        &self.stalls
    }

    pub fn sample(&mut self, now: Duration) {
        self.stalls.sample(Activity::of_log(&self.log), now);
    }

    pub fn unwritten_bytes(&self) -> usize {
        self.unwritten_bytes
    }

    pub fn pending_readies(&self) -> usize {
        self.pending_readies.len()
    }

    /// Whether a received image waits for the disk.
    pub fn has_unsaved_state(&self) -> bool {
        self.writes.iter().any(|write| matches!(write, Write::State(..)))
    }

    /// Queues the writes of a `Ready` and puts its entries into `store`. Returns those of its persisted messages that
    /// need not wait for the disk.
    pub fn queue_ready(&mut self, ready: &mut Ready, ballot: Ballot, store: &mut Entries) -> Vec<Message> {
        let mut work =
            PendingReady { number: ready.number(), lsn: Lsn::ZERO, state: None, is_vote: false, messages: Vec::new() };
        work.is_vote = (ballot.term, ballot.vote) != self.ballot;
        self.ballot = (ballot.term, ballot.vote);
        if !ready.snapshot().is_empty() {
            let metadata = ready.snapshot().get_metadata();
            let index = metadata.index;
            // The persisted commit index must not cover the image before the image is durable.
            let ballot = Ballot { commit: self.written_commit, ..ballot };
            store.restart_at((index, metadata.term));
            // Two vote records: the image covers the first, and the second remains in the log after it.
            for _ in 0..2 {
                work.lsn = self.write_later(KIND_VOTE, ballot.encode());
            }
            self.writes.push_back(Write::State(index, ready.snapshot().data.clone()));
            work.state = Some(index);
        }
        let entries = ready.take_entries();
        for entry in &entries {
            if entry.entry_type == EntryType::EntryConfChange {
                // A crash may keep this change without the last vote record. The change before it must then count as committed,
                // or this member would campaign with voters that are two changes old.
                self.written_commit = self.written_commit.max(ballot.commit.min(entry.index - 1));
                self.write_later(KIND_VOTE, Ballot { commit: self.written_commit, ..ballot }.encode());
            }
            let lsn = self.write_later(KIND_ENTRY, put_entry(entry));
            let follows = store.put(entry.clone(), lsn);
            assert!(follows, "entry {} does not follow {}", entry.index, store.last());
        }
        if !entries.is_empty() || work.is_vote {
            let ballot = if work.state.is_some() { Ballot { commit: self.written_commit, ..ballot } } else { ballot };
            self.written_commit = ballot.commit;
            work.lsn = self.write_later(KIND_VOTE, ballot.encode());
        }
        // A heartbeat response promises nothing about the log, so it need not wait for entries to be written.
        let awaits_vote = work.is_vote || self.pending_readies.iter().any(|work| work.is_vote);
        let is_unconditional =
            |message: &Message| !awaits_vote && message.msg_type == MessageType::MsgHeartbeatResponse;
        let (unconditional, messages) = ready.take_persisted_messages().into_iter().partition(is_unconditional);
        self.pending_readies.push_back(PendingReady { messages, ..work });
        unconditional
    }

    /// Queues a record, and returns the LSN that it will get.
    pub fn write_later(&mut self, kind: u8, payload: Vec<u8>) -> Lsn {
        self.unwritten_bytes += payload.len();
        self.writes.push_back(Write::Record(kind, payload));
        let lsn = self.next_lsn;
        self.next_lsn = lsn.plus(1);
        lsn
    }

    /// Passes the first queued write to the log. False if it stays queued, like the messages that depend on it.
    pub fn write_next(&mut self) -> Result<bool, Poisoned> {
        match self.writes.front() {
            None => return Ok(false),
            Some(Write::Record(kind, payload)) => match self.log.append(*kind, payload) {
                Ok(_) => self.unwritten_bytes -= payload.len(),
                Err(AppendError::Poisoned(poisoned)) => return Err(poisoned),
                Err(AppendError::TooLarge { .. }) => {
                    panic!("a replicated entry exceeds this log's maximum record size")
                }
                Err(_) => return Ok(false),
            },
            Some(Write::State(index, _)) if self.installed >= *index => {}
            Some(Write::State(..)) => {
                self.save_state();
                return Ok(false);
            }
        }
        self.writes.pop_front();
        Ok(true)
    }

    /// Starts writing the open group, and returns true, or else a closing group if one is due. `stamp` turns the stamp of
    /// the last group into that of the next.
    pub fn submit(&mut self, now: Duration, stamp: impl FnOnce(Stamp) -> Stamp) -> Result<bool, Poisoned> {
        let stamp = |log: &Log<S>| stamp(log.last_stamp().unwrap_or_default());
        if self.log.open_len() > 0 && self.log_takes(self.log.open_bytes()) {
            return any_poison(self.log.submit_overlapping(&stamp(&self.log))).map(|submitted| submitted.is_some());
        }
        if self.closing_at().is_some_and(|at| now >= at) {
            // Delays the next attempt if the disk is full.
            self.durable_at = now;
            any_poison(self.log.close_group(&stamp(&self.log)))?;
        }
        Ok(false)
    }

    /// Whether the write of a further entry of about `bytes` would start at once.
    pub fn could_write(&self, bytes: usize) -> bool {
        self.writes.is_empty() && self.log.open_len() == 0 && self.log_takes(bytes)
    }

    fn log_takes(&self, bytes: usize) -> bool {
        !self.log.is_in_flight() || self.log.may_overlap(bytes)
    }

    /// When a closing group is due, if the log needs one.
    pub fn closing_at(&self) -> Option<Duration> {
        let wants_closing = self.log.wants_closing() && !self.log.is_in_flight() && self.log.open_len() == 0;
        wants_closing.then(|| self.durable_at + CLOSE_AFTER)
    }

    /// Starts saving an image of this member's own state, unless another image is being saved or waits for it.
    pub fn save_image(
        &mut self,
        covers: Lsn,
        image: impl FnOnce() -> Vec<u8> + Send + 'static,
    ) -> Result<(), SaveError> {
        if self.saving != Saving::Nothing || self.has_unsaved_state() {
            return Err(SaveError::Busy);
        }
        self.log.save_image(covers, Box::new(move |out| out.write_all(&image())))?;
        self.saving = Saving::Own;
        Ok(())
    }

    /// The result of [`Disk::save_image`], once.
    pub fn image_saved(&mut self) -> Option<Result<Lsn, ImageFailed>> {
        self.saved.take()
    }

    /// Starts saving a received image, once all earlier records are durable.
    fn save_state(&mut self) {
        let Some(Write::State(index, state)) = self.writes.front() else { return };
        if self.saving != Saving::Nothing || self.log.is_in_flight() || self.log.open_len() > 0 {
            return;
        }
        let (index, state) = (*index, state.clone());
        let covers = Lsn(self.log.durable().0 - 1);
        match self.log.save_image(covers, Box::new(move |out| out.write_all(&state))) {
            Ok(()) => self.saving = Saving::State(index),
            Err(error) => tracing::warn!("cannot save the image received from the leader: {error}"),
        }
    }

    /// Collects the completed writes and images. Returns whether there were any.
    pub fn poll(&mut self, now: Duration) -> Result<bool, Poisoned> {
        let mut any = false;
        while self.log.poll()?.is_some() {
            self.durable_at = now;
            any = true;
        }
        if matches!(self.saving, Saving::Paused(until) if now >= until) {
            (self.saving, any) = (Saving::Nothing, true);
        }
        if let Some(result) = self.log.image_saved() {
            any = true;
            match (std::mem::replace(&mut self.saving, Saving::Nothing), result) {
                (Saving::State(index), Ok(covers)) => self.install(index, covers),
                (Saving::State(_), Err(error)) => {
                    tracing::warn!("{error}: {}", error.source);
                    self.saving = Saving::Paused(now + SAVE_AGAIN_AFTER);
                }
                (_, result) => self.saved = Some(result),
            }
        }
        Ok(any)
    }

    /// Takes the oldest `Ready`, if all its writes are durable.
    pub fn pop_durable(&mut self) -> Option<DurableReady> {
        let work = self.pending_readies.front()?;
        if work.lsn > self.log.durable() || work.state.is_some_and(|index| index > self.installed) {
            return None;
        }
        let PendingReady { number, state, messages, .. } = self.pending_readies.pop_front()?;
        Some(DurableReady { number, image: self.arrived.take_if(|_| state.is_some()), messages })
    }

    /// For an injected bug: the messages of the last `Ready`, before it is durable.
    pub fn take_messages_early(&mut self) -> Vec<Message> {
        self.pending_readies.back_mut().map(|work| std::mem::take(&mut work.messages)).unwrap_or_default()
    }

    /// For an injected bug: installs an image that is the next write, without saving it.
    pub fn install_unsaved(&mut self) {
        if let Some(&Write::State(index, _)) = self.writes.front()
            && self.installed < index
        {
            self.install(index, self.log.durable());
        }
    }

    /// Marks a received image as durable and readies it for delivery.
    fn install(&mut self, index: u64, covers: Lsn) {
        let Some(Write::State(_, state)) = self.writes.front() else { return };
        self.installed = index;
        let state = state.clone();
        let Ok((Memory { section: Some(section), .. }, _)) = Memory::of_image(&state) else {
            unreachable!("the image was validated on receipt");
        };
        // Delivered once the core has been notified that the image's whole `Ready` is durable.
        self.arrived = Some(Delivery::State(section, state, covers));
    }
}
