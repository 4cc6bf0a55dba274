//! The decided state of feeds: which exist, how full their tails are, and which pieces are staged.
//!
//! One mutex guards it, and every record of a feed takes its ticket under that mutex. So the ledger describes the log as it will be
//! at that ticket: no entry follows the removal of its feed, lacks a piece or exceeds a limit, whichever threads decide. Plain
//! commits never take the mutex. Lock order: the mutex, then a transaction, then buckets.
//!
//! Space is taken when an entry or a piece is decided. It comes back only when a release, or the end of a transaction with staged
//! pieces, is published, so a crash never leaves a tail over its limit. Holders are not here: replay judges their requests.
//!
//! A staged piece never changes. A client commits only after each of its pieces was accepted, so the entry is what it sent, whatever
//! arrives late from an earlier attempt. The removal of a feed drops its pieces, and so ends their transactions.
//!
//! An entry is a record of its own, which precedes an ordinary commit record. So plain commits, their replay and the
//! conflict index know nothing of feeds. The price is that commits with writes contend for the mutex.

use std::collections::BTreeMap;
use std::sync::PoisonError;

use super::ranges::Ranges;
use super::{Decision, End, Entry, Publisher, Sequencer};
use crate::InvalidCause;
use crate::bulk::Decided;
use crate::change_set::{Changes, Submission};
use crate::conflict::{Scratch, Verdict};
use crate::feed::{FeedError, FeedId, FeedLimit, FeedWrites, PIECE_BYTES_MAX, PIECES_MAX};
use crate::feed_record::{ENTRY_FIELDS_BYTES_MAX, EncodedRecord, FeedChange, FeedRecord, LoggedEntry};
use crate::feeds::{Feed, Usage, check_limit, check_new_feed, check_remap, piece_size};
use crate::history_record::HistoryRecord;
use crate::pointer::{SequencerTime, WritePointer};
use crate::published::Published;
use crate::ring::Ticket;
use crate::store::StoreName;
use crate::sync::MutexGuard;
use crate::transaction::{CommitError, Full, Kind};

#[derive(Default)]
pub(super) struct Ledger {
    accounts: BTreeMap<FeedId, Account>,
    /// The feed and the pieces of each transaction that has staged some.
    staged: BTreeMap<WritePointer, (FeedId, Vec<StagedPiece>)>,
    /// What all accounts use. It is kept, so that a commit need not visit every feed.
    used: u64,
    tail_bytes_max: u64,
    /// Counts only if it is greater than `tail_bytes_max`.
    entry_bytes_max: u64,
    /// The size of the records that one group is certain to take.
    group_bytes_max: usize,
    pub ranges: Ranges,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct StagedPiece {
    size: u64,
    /// Tells a repetition from other bytes.
    hash: u128,
}

impl StagedPiece {
    fn of(bytes: &[u8]) -> StagedPiece {
        StagedPiece { size: piece_size(bytes.len()), hash: xxhash_rust::xxh3::xxh3_128(bytes) }
    }
}

fn size_of_all(pieces: &[StagedPiece]) -> u64 {
    pieces.iter().map(|piece| piece.size).sum()
}

/// The size of one feed, in the offsets of its tail.
#[derive(Default)]
struct Account {
    /// Its creation, if that was in this run. Until that is published, a published feed with its ID is an earlier one.
    created: Option<Ticket>,
    /// The end of the decided entries.
    end: u64,
    /// The slowest store, and the published offset from which it holds.
    slowest: Option<StoreName>,
    held_from: u64,
    staged_size: u64,
}

impl Account {
    fn note_published(&mut self, feed: &Feed) {
        let (slowest, offset) = feed.slowest_store().unzip();
        self.held_from = offset.unwrap_or(feed.end_offset());
        if self.slowest.as_ref() != slowest {
            self.slowest = slowest.cloned();
        }
    }

    fn usage(&self, feed: FeedId) -> Usage<'_> {
        Usage { feed, slowest: self.slowest.as_ref(), held: self.end - self.held_from, staged: self.staged_size }
    }
}

impl Ledger {
    fn usages(&self) -> impl Iterator<Item = Usage<'_>> {
        self.accounts.iter().map(|(feed, account)| account.usage(*feed))
    }

    /// Call it after space has come back.
    fn recount(&mut self) {
        self.used = self.usages().map(|usage| usage.bytes()).sum();
    }

    /// Checks that a piece can be the one with this index, and fits the tail and, with `ids` change IDs, a group.
    /// Without `to_stage` it is the last one.
    fn admit(
        &self,
        tx: WritePointer,
        piece: &FeedWrites<'_>,
        ids: usize,
        to_stage: Option<StagedPiece>,
    ) -> Result<(), FeedError> {
        let is_last = to_stage.is_none();
        let usage = self.accounts.get(&piece.feed).ok_or(FeedError::UnknownFeed(piece.feed))?.usage(piece.feed);
        let fitting = self.group_bytes_max.saturating_sub(logged_bytes(0, ids));
        // An empty piece counts too, because its change IDs alone may be too many.
        let len = piece.bytes.len().max(1);
        check_limit(FeedLimit::PieceBytes, len as u64, fitting.min(PIECE_BYTES_MAX) as u64)?;
        let count = u64::from(piece.staged) + if is_last { 1 } else { 2 };
        check_limit(FeedLimit::Pieces, count, PIECES_MAX.into())?;
        let (feed, staged) = self.staged.get(&tx).map_or((piece.feed, &[][..]), |(feed, staged)| (*feed, staged));
        let index = piece.staged as usize;
        if feed != piece.feed || index > staged.len() || is_last && index < staged.len() {
            return Err(FeedError::Pieces { tx, staged: staged.len() as u32, named: piece.staged });
        }
        match staged.get(index) {
            Some(known) if to_stage == Some(*known) => return Ok(()),
            Some(_) => return Err(FeedError::OtherPiece { tx, index: piece.staged }),
            None => {}
        }
        let (size, own) = (piece_size(piece.bytes.len()), size_of_all(staged));
        check_limit(FeedLimit::EntryBytes, own + size, self.tail_bytes_max.max(self.entry_bytes_max))?;
        let bytes_max = usage.limit(self.used, self.tail_bytes_max);
        // A large entry may exceed a small tail, and then keeps the others out until the stores have it.
        let exempt =
            if self.entry_bytes_max > self.tail_bytes_max && bytes_max == self.tail_bytes_max { own } else { 0 };
        if usage.bytes() - exempt + size <= bytes_max {
            return Ok(());
        }
        // The transaction's own pieces are not in its way.
        match (Usage { staged: usage.staged - own, ..usage }).cause(self.usages(), bytes_max < self.tail_bytes_max) {
            Some(cause) => Err(FeedError::TailFull { cause, bytes_max }),
            // Without stores, only entries that are not durable yet take space.
            None => Err(Full::EventRing.into()),
        }
    }

    /// Checks the writes of a commit that logs this many change IDs in its own record.
    pub(super) fn admit_entry(&self, tx: WritePointer, writes: &FeedWrites<'_>, ids: usize) -> Result<(), FeedError> {
        self.admit(tx, writes, ids, None)
    }

    /// How many of these commits, each with its number of change IDs, can share an entries record.
    pub(super) fn admit_bulk<'w>(
        &self,
        feed: FeedId,
        commits: impl Iterator<Item = (WritePointer, FeedWrites<'w>, usize)>,
    ) -> usize {
        let Some(account) = self.accounts.get(&feed) else { return 0 };
        let usage = account.usage(feed);
        let (mut used, mut logged, bytes_max) = (usage.bytes(), 0, usage.limit(self.used, self.tail_bytes_max));
        let fits = |(tx, writes, ids): &(WritePointer, FeedWrites<'_>, usize)| {
            used += piece_size(writes.bytes.len());
            logged += logged_bytes(writes.bytes.len(), *ids);
            (writes.feed, writes.staged & !FeedWrites::IS_VALIDATING) == (feed, 0)
                && !(self.ranges.has_reservations() && self.is_in_reserved_range(*tx, writes))
                && !self.staged.contains_key(tx)
                && used <= bytes_max
                && logged <= self.group_bytes_max.min(PIECE_BYTES_MAX)
        };
        commits.take_while(fits).count()
    }

    #[cold]
    fn is_in_reserved_range(&self, tx: WritePointer, only_piece: &FeedWrites<'_>) -> bool {
        self.ranges.reserving(tx, &FeedWrites { staged: 0, ..*only_piece }).next().is_some()
    }

    /// Notes admitted last pieces of this size, which were committed.
    pub(super) fn add_entries(&mut self, feed: FeedId, size: u64) {
        self.account(feed).end += size;
        self.used += size;
    }

    /// Notes admitted writes, if their transaction has committed. Returns the answer to the commit.
    pub(super) fn note(
        &mut self,
        tx: WritePointer,
        writes: &FeedWrites<'_>,
        decision: Decision,
    ) -> Result<Decision, FeedError> {
        if let Decision::Committed { csn, .. } = decision {
            self.ranges.add_entry(tx, csn, writes);
            let staged = self.staged.remove(&tx).map_or(0, |(_, pieces)| size_of_all(&pieces));
            self.account(writes.feed).staged_size -= staged;
            self.used -= staged;
            self.add_entries(writes.feed, staged + piece_size(writes.bytes.len()));
        }
        match decision {
            Decision::Denied(CommitError::TooOld { .. }) => Err(FeedError::NeedsValidation { needs_ids: true }),
            decision => Ok(decision),
        }
    }

    /// Notes an admitted piece, unless it is a repetition.
    fn add_piece(&mut self, tx: WritePointer, feed: FeedId, index: usize, piece: StagedPiece) {
        let (_, pieces) = self.staged.entry(tx).or_insert((feed, Vec::new()));
        if index == pieces.len() {
            pieces.push(piece);
            self.account(feed).staged_size += piece.size;
            self.used += piece.size;
        }
    }

    fn account(&mut self, feed: FeedId) -> &mut Account {
        self.accounts.get_mut(&feed).expect("the feed was found under the same lock")
    }
}

/// An upper bound of the bytes that a commit with writes adds to a group.
fn logged_bytes(piece: usize, ids: usize) -> usize {
    ENTRY_FIELDS_BYTES_MAX + piece + ids * size_of::<u64>()
}

impl Sequencer {
    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.feeds.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this feed exists once all decisions are published.
    pub fn has_feed(&self, feed: FeedId) -> bool {
        self.ledger().accounts.contains_key(&feed)
    }

    /// Decides a commit as [`Sequencer::commit`] does. If it commits, its writes become an entry of their feed.
    ///
    /// # Errors
    /// If the feed does not take the writes, or a validating commit needs its validation or a new basis. Nothing has changed, and the
    /// transaction is open.
    pub fn commit_with_writes<'c>(
        &self,
        now: SequencerTime,
        tx: WritePointer,
        submission: impl Into<Submission<'c>>,
        writes: &FeedWrites<'_>,
        scratch: &mut Scratch,
    ) -> Result<Decision, FeedError> {
        let (submission, checked) = (submission.into(), &mut None);
        let changes = match submission.changes {
            Changes::Given(changes) => Some(changes),
            Changes::Checked(digest) => {
                *checked = self.pending.get(tx, digest);
                checked.as_deref()
            }
        };
        if let Some(Err(error)) = changes.map(|changes| self.check_len(changes)) {
            return Ok(Decision::Denied(error));
        }
        let (writes, validation) = &writes.split_validation()?;
        let ids_validated_to = validation.as_ref().map(|validation| validation.ids_validated_to);
        let entry = Entry { record: self.entry_record(tx, writes), ids_validated_to };
        let mut ledger = self.ledger();
        let held = match self.hold_to_commit(now, tx, submission.checkpoints) {
            Ok(held) => held,
            Err(decision) => return Ok(decision),
        };
        let Some(changes) = changes else { return Ok(Decision::Denied(CommitError::NeedChanges { tx })) };
        if held.kind() == Kind::Long && !changes.is_empty() {
            return Ok(Decision::Denied(CommitError::LongWithChanges { tx }));
        }
        ledger.admit_entry(tx, writes, changes.writes.len() + changes.marks.len())?;
        if let Some(Err(stale)) = validation.as_ref().map(|validation| self.check_basis(&validation.basis, scratch)) {
            // A commit that would lose with any basis loses now. Otherwise each such commit would cost those after it a round.
            let snapshot = held.snapshot().max(ids_validated_to.unwrap_or_default());
            return match self.claim_and_check(tx, snapshot, changes, scratch) {
                Ok(()) | Err(Verdict::TooOld { .. }) => Err(stale),
                Err(verdict) => {
                    self.drop_pending(tx, &held);
                    Ok(self.refuse(tx, held, verdict))
                }
            };
        }
        let ranges = &mut ledger.ranges;
        if let Some(verdict) =
            self.check_ranges(ranges, (tx, held.snapshot()), (changes, writes), validation.as_ref())?
        {
            self.drop_pending(tx, &held);
            return Ok(self.refuse(tx, held, verdict));
        }
        let decision = self.decide(tx, held, changes, scratch, Some(entry));
        ledger.note(tx, writes, decision)
    }

    /// The entries record of one commit. It copies the piece, and so is made before the mutex is taken.
    pub(super) fn entry_record(&self, tx: WritePointer, writes: &FeedWrites<'_>) -> Box<EncodedRecord> {
        let label = self.view(tx).and_then(|open| self.labels.text(open.label));
        let entry = LoggedEntry { tx, label: label.as_deref(), staged: writes.staged, bytes: writes.bytes };
        Box::new(FeedRecord::Entries { feed: writes.feed, entries: vec![entry] }.encode())
    }

    /// Logs a piece for an open transaction's commit. `piece.staged` is its index. A repetition is logged too, because
    /// the first may not be durable yet.
    /// Returns the event to wait for or, if the transaction cannot commit, the decision that a commit would get.
    ///
    /// # Errors
    /// If the feed does not take the piece. Nothing has changed.
    pub fn stage(
        &self,
        now: SequencerTime,
        tx: WritePointer,
        piece: &FeedWrites<'_>,
    ) -> Result<Result<Ticket, Decision>, FeedError> {
        let FeedWrites { feed, staged: index, bytes } = *piece;
        let record = Box::new(FeedRecord::Piece { feed, tx, index, bytes }.encode());
        let to_stage = StagedPiece::of(bytes);
        let mut ledger = self.ledger();
        // Holding puts the record before that of any end.
        let _held = match self.hold_open(now, tx) {
            Ok(held) => held,
            Err(not_open) => return Ok(Err(not_open.into())),
        };
        ledger.admit(tx, piece, 0, Some(to_stage))?;
        let ticket = self.ring.reserve()?.fill_with(Decided::of_feed(record));
        ledger.add_piece(tx, feed, index as usize, to_stage);
        ledger.ranges.add_piece(tx, piece);
        Ok(Ok(ticket))
    }
}

impl Publisher {
    /// Takes over the feeds of the published state that this sequencer starts from.
    pub fn resume_feeds(&mut self, published: &Published) {
        let mut ledger = self.sequencer().ledger();
        for (id, feed) in published.feeds().iter() {
            let mut account = Account { end: feed.end_offset(), staged_size: feed.staged_size, ..Account::default() };
            account.note_published(feed);
            ledger.accounts.insert(id, account);
        }
        for (tx, staged) in &published.feeds.staged {
            let pieces = staged.pieces.iter().map(|piece| StagedPiece::of(piece)).collect();
            ledger.staged.insert(*tx, (staged.feed, pieces));
        }
        ledger.recount();
    }

    /// Sets the limit of each feed's tail, and the size of the records that the log is certain to take in one group. Until then
    /// both are 0.
    pub fn set_feed_limits(&mut self, tail_bytes_max: u64, group_bytes_max: usize) {
        let mut ledger = self.sequencer().ledger();
        (ledger.tail_bytes_max, ledger.group_bytes_max) = (tail_bytes_max, group_bytes_max);
    }

    /// Lets one entry have this size even if the limit of a tail is lower. Not a stable API.
    #[doc(hidden)]
    pub fn allow_entries_up_to(&mut self, bytes: u64) {
        self.sequencer().ledger().entry_bytes_max = bytes;
    }

    /// Logs a change of a feed. Its answer is known when its record is [applied](Published::keep_feed_answers).
    ///
    /// # Errors
    /// If the feed does not exist or cannot be created once all decisions are published, or the ring is full.
    pub fn change_feed(&mut self, feed: FeedId, change: FeedChange) -> Result<Ticket, FeedError> {
        let sequencer = self.sequencer();
        let mut ledger = sequencer.ledger();
        let exists = ledger.accounts.contains_key(&feed);
        let change = match change {
            // The stores are ignored, and there may be too many for a record.
            FeedChange::Create(_) if exists => FeedChange::Create(Vec::new()),
            FeedChange::Create(ref stores) => check_new_feed(ledger.accounts.len(), stores).map(|()| change.clone())?,
            FeedChange::Remap(ref remap) if exists => check_remap(remap).map(|()| change.clone())?,
            _ if exists => change,
            _ => return Err(FeedError::UnknownFeed(feed)),
        };
        if change == FeedChange::Remove {
            for (tx, _) in ledger.staged.iter().filter(|(_, (staged_for, _))| *staged_for == feed) {
                if let End::Denied(CommitError::Overloaded(full)) = sequencer.invalidate(*tx, InvalidCause::Asked) {
                    return Err(full.into());
                }
            }
        }
        let slot = sequencer.ring.reserve()?;
        match &change {
            FeedChange::Create(stores) if !exists => {
                let (created, slowest) = (Some(slot.ticket()), stores.iter().min().cloned());
                ledger.accounts.insert(feed, Account { created, slowest, ..Account::default() });
            }
            FeedChange::Remove => {
                ledger.accounts.remove(&feed);
                ledger.staged.retain(|_, (staged_for, _)| *staged_for != feed);
                ledger.recount();
            }
            _ => {}
        }
        Ok(slot.fill_with(Decided::of_feed(Box::new(FeedRecord::Change { feed, change }.encode()))))
    }

    /// Logs a decision about the history of a feed. Nothing answers it.
    ///
    /// # Errors
    /// If the ring is full.
    pub fn change_history(&mut self, record: &HistoryRecord) -> Result<Ticket, Full> {
        let sequencer = self.sequencer();
        let _in_order = sequencer.ledger();
        Ok(sequencer.ring.reserve()?.fill_with(Decided::of_feed(Box::new(record.encode()))))
    }

    /// Gives back the space that the events below the ticket `published_to` have freed. Their ends must be forgotten.
    pub fn free_feed_space(&mut self, published: &Published, published_to: Ticket) {
        if published.feeds().is_empty() {
            return;
        }
        let sequencer = self.sequencer();
        let mut ledger = sequencer.ledger();
        let Ledger { accounts, staged, ranges, .. } = &mut *ledger;
        if ranges.is_used() {
            ranges.trim(published.csn(), |feed| accounts.contains_key(feed), sequencer);
        }
        for (id, feed) in published.feeds().iter() {
            if let Some(account) = accounts.get_mut(&id).filter(|account| account.created < Some(published_to)) {
                account.note_published(feed);
            }
        }
        for (_, (feed, pieces)) in staged.extract_if(.., |tx, _| sequencer.look(*tx).is_none()) {
            accounts.entry(feed).and_modify(|account| account.staged_size -= size_of_all(&pieces));
        }
        ledger.recount();
    }
}
