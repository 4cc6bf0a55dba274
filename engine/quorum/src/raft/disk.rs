//! Writes to a member's local log, and the steps that wait for them to be durable.

use std::time::Duration;

use seriatim_wal::{AppendError, GroupHeader, Lsn, Poisoned, Stamp, Storage, SubmitError};

use super::injected_bugs::After;
use super::persistent_state::Memory;
use super::{Delivery, Raft, Saving, Write, is_group};

/// Idle time after which a closing group is written, as on a standalone server: 10 ms.
pub(super) const CLOSE_AFTER: Duration = Duration::from_millis(10);

fn any_poison<T>(submitted: Result<T, SubmitError>) -> Result<T, Poisoned> {
    submitted.map_err(|error| match error {
        SubmitError::Poisoned(poisoned) => poisoned,
        error => panic!("the log refused a group of the current term: {error}"),
    })
}

impl<S: Storage> Raft<S> {
    pub(super) fn write_later(&mut self, kind: u8, payload: Vec<u8>) -> Lsn {
        self.unwritten_bytes += payload.len();
        self.writes.push_back(Write::Record(kind, payload));
        let lsn = self.next_lsn;
        self.next_lsn = lsn.plus(1);
        lsn
    }

    /// Starts as many queued writes as the log accepts. The others stay queued, and so do the messages that depend on
    /// them.
    pub(super) fn write(&mut self) -> Result<bool, Poisoned> {
        let mut any = false;
        while let Some(write) = self.writes.front() {
            match write {
                Write::Record(kind, payload) => match self.log.append(*kind, payload) {
                    Ok(_) => self.unwritten_bytes -= payload.len(),
                    Err(AppendError::Poisoned(poisoned)) => return Err(poisoned),
                    Err(AppendError::TooLarge { .. }) => {
                        panic!("a replicated entry exceeds this log's maximum record size")
                    }
                    Err(_) => break,
                },
                Write::State(index, _) if self.installed >= *index => {}
                Write::State(..) => {
                    self.save_state();
                    break;
                }
            }
            self.writes.pop_front();
            self.inject_bug(After::Write);
            any = true;
        }
        if self.log.open_len() > 0 && !self.log.is_in_flight() {
            let submitted = self.log.submit(&self.stamp());
            return any_poison(submitted).map(|submitted| any | submitted.is_some());
        }
        if self.wants_closing() && self.now >= self.durable_at + CLOSE_AFTER {
            // Delays the next attempt if the disk is full.
            self.durable_at = self.now;
            any_poison(self.log.close_group(&self.stamp()))?;
        }
        Ok(any)
    }

    pub(super) fn wants_closing(&self) -> bool {
        self.log.wants_closing() && !self.log.is_in_flight() && self.log.open_len() == 0
    }

    /// The stamp for the next group of the local log.
    fn stamp(&self) -> Stamp {
        let term = self.core.raft.term;
        let last = self.log.last_stamp().unwrap_or_default();
        let newest = self.core.store().get(self.core.store().last()).filter(|entry| is_group(entry));
        let newest = newest.and_then(|entry| GroupHeader::of_loose(&entry.data, self.store).ok());
        Stamp { token: term.max(last.token), ..newest.map_or(last, |header| header.stamp) }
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

    pub(super) fn take_durable(&mut self) -> Result<bool, Poisoned> {
        let mut any = false;
        while self.log.poll()?.is_some() {
            self.durable_at = self.now;
            any = true;
        }
        if let Some(result) = self.log.image_saved() {
            any = true;
            match (std::mem::replace(&mut self.saving, Saving::Nothing), result) {
                (Saving::State(index), Ok(covers)) => self.install(index, covers),
                (Saving::State(_), Err(error)) => tracing::warn!("{error}: {}", error.source),
                (_, result) => self.saved = Some(result),
            }
        }
        let durable = self.log.durable();
        while let Some(work) = self.pending_readies.front() {
            if work.lsn > durable || work.state.is_some_and(|index| index > self.installed) {
                break;
            }
            let Some(work) = self.pending_readies.pop_front() else { break };
            self.core.on_persist_ready(work.number);
            if work.state.is_some() {
                self.deliveries.extend(self.arrived.take());
            }
            self.enqueue(work.messages, self.now);
            any = true;
        }
        Ok(any)
    }

    /// Marks a received image as durable and readies it for delivery.
    pub(super) fn install(&mut self, index: u64, covers: Lsn) {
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
