//! Bulk decisions: up to 64 ordinary commits or aborts under one ticket.
//!
//! The steps are those of a single commit, each done for all before the next: hold, claim and check → take one slot and
//! consecutive commit numbers → set the states, store the IDs and release → fill the slot. A bulk is thus one commit of
//! the union of its IDs to every other thread, and needs no memory ordering of its own.
//!
//! A bulk ends before the first transaction that is not plainly open, or that fails a check or finds a bucket claimed.
//! That includes a bucket of the bulk itself, so its commits cannot conflict with each other. It never waits for a
//! transaction or a bucket, so it cannot deadlock, and it never refuses: the caller decides such a transaction singly.

use smallvec::SmallVec;

use super::Sequencer;
use crate::bulk::{BULK_ENDS_MAX, Decided};
use crate::commit_list::{BULK_IDS_MAX, CommitList};
use crate::conflict::{BulkClaims, Scratch};
use crate::pointer::{CommitNumber, SequencerTime, WritePointer};
use crate::ring::Ticket;
use crate::table::{Ending, Held};

/// Prefetch distance in the conflict index, in IDs: about the number of cache misses that a core can have in flight.
const IDS_AHEAD: usize = 24;
/// Prefetch distance in the table of open transactions.
const ENTRIES_AHEAD: usize = 6;

/// Commits that were decided together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub struct BulkCommitted {
    /// The number of the first commit; the others follow without gaps.
    pub first: CommitNumber,
    /// Number of commits, at least 1.
    pub count: usize,
    /// The events to wait for.
    pub ticket: Ticket,
}

impl BulkCommitted {
    /// The commit numbers, in order.
    #[inline]
    pub fn numbers(self) -> impl ExactSizeIterator<Item = CommitNumber> {
        (0..self.count).map(move |index| CommitNumber(self.first.0 + index as u64))
    }
}

impl Sequencer {
    /// Commits as many of a list's transactions from the index `from` on as can be decided together. The result is that
    /// of [`Sequencer::commit`] for each. `None`, and nothing has changed, if the first one needs that call.
    pub fn commit_bulk(
        &self,
        now: SequencerTime,
        list: &mut CommitList,
        from: usize,
        scratch: &mut Scratch,
    ) -> Option<BulkCommitted> {
        let commits = list.commits.get(from..).filter(|commits| !commits.is_empty() && !self.large.is_taken())?;
        // The caller warns of a large set when it decides it singly.
        let len_max = self.limits.change_ids_max.min(self.limits.change_ids_warn.saturating_sub(1));
        let mut holds = SmallVec::<[Held<'_>; BULK_ENDS_MAX]>::new();
        let mut claims = BulkClaims::new(&self.index, scratch);
        let mut ids_left = BULK_IDS_MAX;
        for (index, commit) in commits.iter().take(BULK_ENDS_MAX).enumerate() {
            let (len, writes, stored) = (usize::from(commit.len), commit.writes.into(), commit.stored.into());
            if len > ids_left.min(len_max) {
                break;
            }
            let ahead = list.ids.len().min(commit.start + len + IDS_AHEAD);
            if let Some(ids) = list.ids.get(list.prefetched.max(commit.start)..ahead) {
                self.index.prefetch(ids.iter().copied());
                list.prefetched = ahead;
            }
            if let Some(later) = commits.get(index + ENTRIES_AHEAD) {
                self.table.prefetch(later.tx);
            }
            let Some(held) = self.table.hold_plain(commit.tx).filter(|held| now < held.deadline()) else { break };
            let ids = &list.ids[commit.start..][..len];
            if !claims.add(index, held.snapshot(), ids, writes..stored)
                || self.held_ids.check_lists(&ids[..writes], &ids[writes..stored]).is_err()
                || self.check_reserved(commit.tx, &ids[..writes], &ids[writes..stored]).is_err()
            {
                claims.release_from(index);
                break;
            }
            holds.push(held);
            ids_left -= len;
        }
        // As `sliced_slot.rs` requires, the slot is read under the claims.
        if holds.is_empty() || self.large.is_taken() {
            return None;
        }
        let commits = &commits[..holds.len()];
        let (slot, first) = self.ring.reserve_commits(commits.len() as u32).ok()?;
        let committed = BulkCommitted { first, count: commits.len(), ticket: slot.ticket() };
        for ((held, commit), csn) in holds.drain(..).zip(commits).zip(committed.numbers()) {
            self.winners.put(csn, commit.tx, self.labels.of_committed(held.label()));
            held.end(Ending::Committing, committed.ticket);
        }
        claims.store(first);
        // Allocates, and so comes after the release.
        slot.fill_with(Decided::of_commits(list, commits));
        Some(committed)
    }

    /// Aborts as many of the first `transactions` as can be decided together, and returns their number and ticket.
    /// `None`, and nothing has changed, if the first one needs [`Sequencer::abort`].
    pub fn abort_bulk(&self, transactions: &[WritePointer]) -> Option<(usize, Ticket)> {
        let mut holds = SmallVec::<[Held<'_>; BULK_ENDS_MAX]>::new();
        holds.extend(transactions.iter().take(BULK_ENDS_MAX).map_while(|tx| self.table.hold_plain(*tx)));
        let count = Some(holds.len()).filter(|count| *count > 0)?;
        let slot = self.ring.reserve().ok()?;
        holds.drain(..).for_each(|held| held.end(Ending::Aborting, slot.ticket()));
        Some((count, slot.fill_with(Decided::aborts(&transactions[..count]))))
    }
}
