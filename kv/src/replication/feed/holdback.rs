//! Decides which entries of the mirror are *held back* from the stores, and which are *due*.
//!
//! An entry can be applied as overwrites once the sequencer's short bound has reached its transaction, which normally
//! takes a little over a second. Until then the entry waits in the mirror, where reads find it. Stores take entries in
//! their order, so the entries behind it wait too. Adds to counters wait another second, for their prompt folds
//! (`garbage/prompt_fold.rs`).
//!
//! A long transaction stops the bound, and so does a sequencer that is set to keep old versions. While the bound has
//! not reached an entry that arrived too long ago, waiting is futile, and all entries are due at once. The oldest
//! entries are also due when the waiting entries take too much memory. Such entries are applied as versions. Holding
//! back only saves work: no choice made here can make a read wrong.

use std::collections::VecDeque;
use std::time::Duration;

use seriatim_core::{CommitNumber, WritePointer};

use super::entry::Decoded;
use super::recent::Recent;

/// The conditions under which an entry stops waiting.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// The short bound. An entry whose transaction is above it waits.
    pub bound: WritePointer,
    /// An entry whose transaction is above this pointer waits, even if the bound has reached it, for the folds of adds.
    pub folded_to: WritePointer,
    /// No entry waits while the bound is further behind than this.
    pub time_max: Duration,
    /// The most memory of all waiting entries together.
    pub bytes_max: usize,
}

/// The newest entry that the mirror had at some time.
#[derive(Default)]
struct Sighting {
    at: Duration,
    csn: CommitNumber,
    /// The highest transaction of the entries up to this one.
    highest_tx: WritePointer,
}

/// The waiting entries, which are all entries of the mirror after `due`.
#[derive(Default)]
pub(super) struct Holdback {
    /// The last entry that is due. Entries from before the mirror's start never wait, as reads would not find them.
    due: CommitNumber,
    /// The end of the feed when the mirror began to follow it.
    followed_from: CommitNumber,
    /// The memory of the waiting entries.
    bytes: usize,
    /// The highest transaction of all entries so far.
    highest_tx: WritePointer,
    /// The sightings within the longest wait, oldest first.
    sightings: VecDeque<Sighting>,
    /// The last sighting before these.
    overdue: Sighting,
}

impl Holdback {
    /// The state of a mirror that is empty, and starts after the entry `start`.
    pub fn after(start: CommitNumber) -> Holdback {
        Holdback { due: start, followed_from: start, ..Holdback::default() }
    }

    /// The last entry that is due.
    pub fn due(&self) -> CommitNumber {
        self.due
    }

    /// Makes an entry wait that is new in the mirror.
    pub fn add(&mut self, entry: &Decoded) {
        self.bytes += entry.bytes();
        self.highest_tx = self.highest_tx.max(entry.tx);
    }

    /// Makes the entries wait that the mirror has put before all its others, which has moved its start from `old_start`
    /// to `start`. A new process gets the entries that other processes are holding back in this way.
    ///
    /// Once there is a sighting, the older entries stay due. No sighting would cover them, so nothing would limit their
    /// wait. They also stay due if a later entry is due, because stores take entries in their order.
    pub fn add_older(&mut self, old_start: CommitNumber, start: CommitNumber, entries: &[Decoded]) {
        let has_sighting = !self.sightings.is_empty() || self.overdue.csn > CommitNumber(0);
        let is_any_entry_due = self.due > old_start;
        if !has_sighting && !is_any_entry_due {
            self.due = self.due.min(start);
            entries.iter().for_each(|entry| self.add(entry));
        }
    }

    /// Makes the entries due that [`Holdback::add_older`] has made wait.
    pub fn let_older_go(&mut self, recent: &Recent) {
        let followed_from = self.followed_from;
        for entry in recent.after(self.due).take_while(|entry| entry.csn <= followed_from) {
            self.let_go(entry);
        }
    }

    /// Makes an entry due, unless it is due already. No earlier entry may be waiting.
    pub fn let_go(&mut self, entry: &Decoded) {
        if entry.csn > self.due {
            self.due = entry.csn;
            self.bytes -= entry.bytes();
        }
    }

    /// Ends the waits that are over, and returns the last entry that is due.
    pub fn advance(&mut self, recent: &Recent, limits: Limits, now: Duration) -> CommitNumber {
        let sighted = self.sightings.back().unwrap_or(&self.overdue).csn;
        if let Some(newest) = recent.entries().back().filter(|newest| newest.csn > sighted) {
            self.sightings.push_back(Sighting { at: now, csn: newest.csn, highest_tx: self.highest_tx });
        }
        while let Some(sighting) = self.sightings.pop_front_if(|sighting| sighting.at + limits.time_max <= now) {
            self.overdue = sighting;
        }
        let is_bound_near = self.overdue.highest_tx <= limits.bound;
        for entry in recent.after(self.due) {
            if is_bound_near && entry.tx > limits.bound.min(limits.folded_to) && self.bytes <= limits.bytes_max {
                break;
            }
            self.let_go(entry);
        }
        debug_assert!(self.bytes == 0 || recent.after(self.due).next().is_some(), "an entry waits outside the mirror");
        self.due
    }
}
