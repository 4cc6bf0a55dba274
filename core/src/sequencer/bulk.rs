//! Bulk decisions: up to 64 ordinary commits or aborts under one ticket.
//!
//! The steps are those of a single commit, each done for all before the next: hold, claim and check → take one slot and
//! consecutive commit numbers → set the states, store the IDs and release → fill the slot. A bulk is thus one commit of
//! the union of its IDs to every other thread, and needs no memory ordering of its own.
//!
//! A bulk ends before the first transaction that is not plainly open, or that fails a check or finds a bucket claimed.
//! That includes a bucket of the bulk itself, so its commits cannot conflict with each other. It never waits for a
//! transaction or a bucket, so it cannot deadlock, and it never refuses: the caller decides such a transaction singly.
//!
//! Either no commit of a bulk has writes, or all have one piece for the same feed, and no ranges. Those first wait for the
//! mutex of the feeds.

use smallvec::SmallVec;

use super::Sequencer;
use crate::bulk::{BULK_ENDS_MAX, Decided};
use crate::change_set::ChangeSet;
use crate::commit_list::{BULK_IDS_MAX, CommitList};
use crate::conflict::{AT_ONCE_MAX, BulkClaims, Scratch};
use crate::feed::{FeedId, FeedWrites};
use crate::feed_record::{EncodedRecord, FeedRecord, LoggedEntry};
use crate::feeds::piece_size;
use crate::label_id::LabelId;
use crate::pointer::{CommitNumber, SequencerTime, WritePointer};
use crate::ring::{Reserved, Ticket};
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
        if let Some(writes) = list.writes(from) {
            return self.commit_bulk_with_writes(now, writes.feed, list, from, scratch);
        }
        let (slot, committed) =
            self.decide_bulk(now, list, (from, list.plain_len(from, BULK_ENDS_MAX)), scratch, drop)?;
        // Allocates, and so comes after the release.
        slot.fill_with(Decided::of_commits(list, &list.commits[from..][..committed.count], None));
        Some(committed)
    }

    /// As [`Sequencer::commit_bulk`] for one transaction without checkpoints or writes, which then needs no list.
    pub fn commit_plain(
        &self,
        now: SequencerTime,
        tx: WritePointer,
        changes: &ChangeSet,
        scratch: &mut Scratch,
    ) -> Option<(Ticket, CommitNumber)> {
        if changes.len() > self.bulk_len_max().min(AT_ONCE_MAX) {
            return None;
        }
        // Claims are atomic operations, which would wait for one bucket after the other.
        for ids in [&changes.writes, &changes.reads, &changes.marks] {
            self.index.prefetch(ids.iter().copied());
        }
        let mut stored = changes.stored();
        let held = self.table.hold_plain(tx).filter(|held| now < held.deadline())?;
        let (label, mut claims) = (self.labels.of_committed(held.label()), BulkClaims::new(&self.index, scratch));
        if !claims.add_set(held.snapshot(), changes) || self.check_taken(tx, changes).is_err() || self.large.is_taken()
        {
            return None;
        }
        self.push_commit(tx, held, label, &mut stored, None).ok().inspect(|(_, csn)| claims.store(*csn))
    }

    /// The caller warns of a larger set when it decides it singly.
    #[inline]
    fn bulk_len_max(&self) -> usize {
        self.limits.change_ids_max.min(self.limits.change_ids_warn.saturating_sub(1))
    }

    #[inline(never)]
    fn commit_bulk_with_writes(
        &self,
        now: SequencerTime,
        feed: FeedId,
        list: &mut CommitList,
        from: usize,
        scratch: &mut Scratch,
    ) -> Option<BulkCommitted> {
        let mut labels = SmallVec::<LabelId, BULK_ENDS_MAX>::new();
        let mut ledger = self.ledger();
        let candidates = list.commits[from..].iter().take(BULK_ENDS_MAX).zip(from..);
        let candidates = candidates.map_while(|(commit, at)| Some((commit.tx, list.writes(at)?, commit.stored.into())));
        let admitted = ledger.admit_bulk(feed, candidates);
        let (slot, committed) = self.decide_bulk(now, list, (from, admitted), scratch, |label| labels.push(label))?;
        let all_writes = (from..from + committed.count).filter_map(|at| list.writes(at));
        ledger.add_entries(feed, all_writes.map(|writes| piece_size(writes.bytes.len())).sum());
        if ledger.ranges.is_used() {
            for (at, csn) in (from..).zip(committed.numbers()) {
                let writes = list.writes(at).expect("each commit of the bulk has writes");
                ledger.ranges.add_entry(list.commits[at].tx, csn, &FeedWrites { staged: 0, ..writes });
            }
        }
        drop(ledger);
        let record = self.entries_record(feed, list, from, &labels);
        slot.fill_with(Decided::of_commits(list, &list.commits[from..][..committed.count], Some(record)));
        Some(committed)
    }

    /// The record of the writes from the index `from` on, one for each label.
    fn entries_record(&self, feed: FeedId, list: &CommitList, from: usize, labels: &[LabelId]) -> Box<EncodedRecord> {
        // Neighbours mostly share their label, whose text takes a lock.
        let runs: Vec<_> = labels.chunk_by(PartialEq::eq).map(|run| (self.labels.text(run[0]), run.len())).collect();
        let texts = runs.iter().flat_map(|(text, len)| std::iter::repeat_n(text.as_deref(), *len));
        let mut entries = Vec::with_capacity(labels.len());
        entries.extend(texts.zip(from..).filter_map(|(label, at)| {
            Some(LoggedEntry { tx: list.commits[at].tx, label, staged: 0, bytes: list.writes(at)?.bytes })
        }));
        Box::new(FeedRecord::Entries { feed, entries }.encode())
    }

    /// Commits at most `count_max` transactions, and passes the label of each to `note`. The caller must fill their slot.
    #[inline(always)]
    fn decide_bulk(
        &self,
        now: SequencerTime,
        list: &mut CommitList,
        (from, count_max): (usize, usize),
        scratch: &mut Scratch,
        mut note: impl FnMut(LabelId),
    ) -> Option<(Reserved<'_>, BulkCommitted)> {
        let commits = list.commits.get(from..).filter(|commits| !commits.is_empty() && !self.large.is_taken())?;
        let len_max = self.bulk_len_max();
        let mut holds = SmallVec::<Held<'_>, BULK_ENDS_MAX>::new();
        let mut claims = BulkClaims::new(&self.index, scratch);
        let mut ids_left = BULK_IDS_MAX;
        for (index, commit) in commits.iter().take(count_max).enumerate() {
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
            note(held.label());
            held.end(Ending::Committing, committed.ticket);
        }
        claims.store(first);
        Some((slot, committed))
    }

    /// Aborts as many of the first `transactions` as can be decided together, and returns their number and ticket.
    /// `None`, and nothing has changed, if the first one needs [`Sequencer::abort`].
    pub fn abort_bulk(&self, transactions: &[WritePointer]) -> Option<(usize, Ticket)> {
        let mut holds = SmallVec::<Held<'_>, BULK_ENDS_MAX>::new();
        holds.extend(transactions.iter().take(BULK_ENDS_MAX).map_while(|tx| self.table.hold_plain(*tx)));
        let count = Some(holds.len()).filter(|count| *count > 0)?;
        let slot = self.ring.reserve().ok()?;
        holds.drain(..).for_each(|held| held.end(Ending::Aborting, slot.ticket()));
        Some((count, slot.fill_with(Decided::aborts(&transactions[..count]))))
    }
}
