//! The reference model of the one feed: all entries that it ever had, its holders and its timelines.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rustc_hash::FxHashMap;
use seriatim_core::feed::{FeedId, FeedMap, FeedPiece, FeedPosition, HolderKind, Timeline};
use seriatim_core::{CommitNumber, WritePointer};

use super::{Reference, TxState};
use crate::invariants;
use crate::log_reader::feeds::{FeedRecord, LoggedWrites};
use crate::violation::{CheckResult, ensure, violation};

pub(crate) const FEED: FeedId = FeedId(0xfeed);

/// The durable state of the feed.
#[derive(Clone, Default)]
pub(crate) struct Feed {
    /// The current timeline, if the feed exists.
    pub timeline: Option<Timeline>,
    /// The earlier timelines, each with the last commit that the current one shares.
    pub forks: Vec<FeedPosition>,
    /// The pieces of all entries, released or not.
    pub pieces: Vec<FeedPiece>,
    /// The last entry that was dropped.
    pub start: CommitNumber,
    /// The same at the last restore, whose directory has no history.
    pub start_at_restore: CommitNumber,
    /// The number of the last record that has set the history's mode.
    history_mode: u64,
    /// Consumers that are behind the tail may be dropped, and replicas given up.
    pub may_pass_consumers: bool,
    pub may_pass_replicas: bool,
    pub has_given_up_replicas: bool,
    pub holders: BTreeMap<String, Holder>,
    pub were_dropped: BTreeSet<String>,
    /// Each state that a holder has had on the current timeline: its name, its position, and whether it was to be told of a restore.
    pub holder_states: BTreeSet<(String, CommitNumber, bool)>,
    pub bytes_max: u64,
    pub map: FeedMap,
    /// The highest release that a store has taken back. The entries up to it may take the tail over its limit.
    taken_back: CommitNumber,
    /// The pieces that each transaction has sent.
    sent: FxHashMap<WritePointer, BTreeMap<u32, Vec<u8>>>,
    staged: BTreeMap<WritePointer, Vec<Vec<u8>>>,
    /// Entries whose commits must be the next records.
    pub(super) awaited: VecDeque<Vec<FeedPiece>>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Holder {
    pub kind: HolderKind,
    pub released: CommitNumber,
    /// All replicas of its store have confirmed this entry.
    pub replicated: CommitNumber,
    /// Its consumer has released nothing since a restore, which it may be unaware of.
    pub is_restored: bool,
}

impl Holder {
    fn new(kind: HolderKind, released: CommitNumber) -> Holder {
        Holder { kind, released, replicated: released, is_restored: false }
    }
}

/// The history's modes in the log: none, and the one in which releases pass without replicas.
const HISTORY_OFF: u64 = 0;
const HISTORY_ON: u64 = 1;

/// What a piece counts in every limit.
fn piece_size(bytes: &[u8]) -> u64 {
    bytes.len() as u64 + 64
}

impl Feed {
    pub fn send(&mut self, tx: WritePointer, index: u32, piece: Vec<u8>) {
        self.sent.entry(tx).or_default().insert(index, piece);
    }

    /// True between an entries record and the last of its commits.
    pub fn awaits_commits(&self) -> bool {
        !self.awaited.is_empty()
    }

    pub fn after(&self, csn: CommitNumber) -> &[FeedPiece] {
        &self.pieces[self.pieces.partition_point(|piece| piece.csn <= csn)..]
    }

    /// The last entry up to a commit, or 0.
    pub fn last_up_to(&self, csn: CommitNumber) -> CommitNumber {
        self.pieces[..self.pieces.len() - self.after(csn).len()].last().map_or(CommitNumber(0), |piece| piece.csn)
    }

    pub fn last(&self) -> CommitNumber {
        self.last_up_to(CommitNumber(u64::MAX))
    }

    /// The last commit that a timeline shares with the current one. `None` if it is unknown.
    pub fn shared_with(&self, timeline: Timeline) -> Option<CommitNumber> {
        let fork = self.forks.iter().find(|fork| fork.timeline == timeline).map(|fork| fork.csn);
        fork.or((self.timeline == Some(timeline)).then_some(CommitNumber(u64::MAX)))
    }

    pub fn has(&self, position: FeedPosition) -> bool {
        self.shared_with(position.timeline).is_some_and(|shared| position.csn <= shared)
    }

    /// The recorded number of a store's replicas.
    pub fn replicas(&self, store: &str) -> Option<u32> {
        let HolderKind::Store { replicas } = self.holders.get(store)?.kind else { return None };
        Some(replicas)
    }

    fn size_after(&self, csn: CommitNumber) -> u64 {
        self.after(csn).iter().map(|piece| piece_size(&piece.bytes)).sum()
    }

    /// What counts against a consumer's limit: all its entries but the largest.
    fn lag_after(&self, csn: CommitNumber) -> u64 {
        let entries = self.after(csn).chunk_by(|a, b| a.csn == b.csn);
        let largest = entries.map(|entry| entry.iter().map(|piece| piece_size(&piece.bytes)).sum::<u64>()).max();
        self.size_after(csn) - largest.unwrap_or(0)
    }

    /// Starts a timeline after the commit `csn`.
    pub(super) fn fork(&mut self, timeline: Timeline, csn: CommitNumber) {
        self.awaited.clear();
        self.start_at_restore = self.start;
        self.forks.extend(self.timeline.replace(timeline).map(|timeline| FeedPosition { timeline, csn }));
        self.holders.values_mut().for_each(|holder| holder.is_restored = true);
        self.holder_states.clear();
        self.note_holders();
    }

    fn note_holders(&mut self) {
        let consumers = self.holders.iter().filter(|(_, holder)| matches!(holder.kind, HolderKind::Consumer(_)));
        self.holder_states.extend(consumers.map(|(name, holder)| (name.clone(), holder.released, holder.is_restored)));
    }

    fn trim(&mut self) {
        let held = self.holders.values().filter(|it| it.kind != HolderKind::Dropped && it.released >= self.start);
        self.start = held.map(|holder| self.last_up_to(holder.released)).min().unwrap_or_default();
    }

    fn drop_late_consumers(&mut self, at_ms: u64) {
        let mut holders = std::mem::take(&mut self.holders);
        for (name, holder) in &mut holders {
            if let (HolderKind::Consumer(limits), Some(oldest)) = (holder.kind, self.after(holder.released).first())
                && holder.released >= self.start
                && (self.lag_after(holder.released) > limits.bytes
                    || at_ms > oldest.at_ms.saturating_add(limits.age_ms))
            {
                holder.kind = HolderKind::Dropped;
                self.were_dropped.insert(name.clone());
            }
        }
        self.holders = holders;
        self.trim();
    }

    fn entry(&mut self, logged: &LoggedWrites<'_>, csn: CommitNumber, at_ms: u64) -> CheckResult {
        let LoggedWrites { tx, staged, label, bytes } = *logged;
        let mut pieces = self.staged.remove(&tx).unwrap_or_default();
        pieces.push(bytes.to_vec());
        let is_whole =
            pieces.len() as u64 == staged + 1 && self.sent.get(&tx).is_some_and(|sent| sent.values().eq(&pieces));
        ensure(is_whole, invariants::FEED, || format!("{tx} is logged with other writes than it sent"))?;
        let (count, label) = (pieces.len() as u32, (!label.is_empty()).then(|| label.into()));
        let piece = |(bytes, index)| FeedPiece { csn, tx, at_ms, label: Option::clone(&label), index, count, bytes };
        self.awaited.push_back(pieces.into_iter().zip(0..).map(piece).collect());
        Ok(())
    }

    /// Applies a request about a holder. One that is refused has no effect.
    fn change_holder(&mut self, record: &FeedRecord<'_>, csn: CommitNumber) {
        match *record {
            FeedRecord::Hold { holder: name, from, limits } => {
                let start = if self.history_mode == HISTORY_OFF { self.start } else { CommitNumber(0) };
                let kept_from = from.filter(|from| self.has(*from) && (start..=csn).contains(&from.csn));
                let state = match self.holders.get(name) {
                    Some(live) if live.kind != HolderKind::Dropped => Some((live.released, live.is_restored)),
                    None if from.is_none() => Some((self.last(), !self.forks.is_empty())),
                    _ => kept_from.map(|from| (from.csn, false)),
                };
                let holder = |(released, is_restored)| Holder {
                    is_restored,
                    ..Holder::new(HolderKind::Consumer(limits), released)
                };
                self.holders.extend(state.map(|state| (name.to_owned(), holder(state))));
            }
            FeedRecord::Release { holder, to, replicas: seen, confirmed, map } if self.has(to) && to.csn <= csn => {
                let Some(holder) = self.holders.get_mut(holder) else { return };
                let passes = match &mut holder.kind {
                    HolderKind::Store { .. } if map != self.map.id => false,
                    HolderKind::Store { replicas } => {
                        *replicas = (*replicas).max(seen as u32);
                        if confirmed >= u64::from(*replicas) {
                            holder.replicated = holder.replicated.max(to.csn);
                        }
                        confirmed >= u64::from(*replicas) || self.history_mode == HISTORY_ON
                    }
                    kind => *kind != HolderKind::Dropped,
                };
                holder.released = holder.released.max(if passes { to.csn } else { CommitNumber(0) });
                holder.is_restored &= Some(to.timeline) != self.timeline;
            }
            FeedRecord::RemoveHolder(holder) => drop(self.holders.remove(holder)),
            FeedRecord::SetReplicas(holder, replicas) => {
                if let Some(store) = self.holders.get_mut(holder) {
                    *store = Holder::new(HolderKind::Store { replicas: replicas as u32 }, store.released);
                }
            }
            // The runs have the same settings throughout, so no mode takes a history away, and no consumer has the default limits.
            FeedRecord::HistoryMode(mode) => self.history_mode = mode,
            FeedRecord::DropConsumer { holder: name, released } => {
                if let Some(holder) = self.holders.get_mut(name).filter(|holder| holder.released.0 == released) {
                    holder.kind = HolderKind::Dropped;
                    self.were_dropped.insert(name.to_owned());
                }
            }
            FeedRecord::GiveUpReplicas { holder, replicated, replicas } => {
                if let Some(store) = self.holders.get_mut(holder).filter(|store| store.replicated.0 == replicated) {
                    *store = Holder::new(HolderKind::Store { replicas: replicas as u32 }, store.released);
                    self.has_given_up_replicas = true;
                }
            }
            FeedRecord::Remap { replaces, id, bytes, gains, ref stores }
                if replaces == self.map.id
                    && gains.is_none_or(|(_, from)| self.has(from) && (self.start..=csn).contains(&from.csn)) =>
            {
                let is_store = |holder: &Holder| matches!(holder.kind, HolderKind::Store { .. });
                let furthest = self.holders.values().filter(|it| is_store(it)).map(|store| store.released).max();
                let released = furthest.expect("a feed has a store");
                self.holders.retain(|name, holder| !is_store(holder) || stores.contains(&&name[..]));
                for &name in stores {
                    let new = Holder::new(HolderKind::Store { replicas: 0 }, released);
                    let store = self.holders.entry(name.to_owned()).or_insert(new);
                    if let Some((_, from)) = gains.filter(|(gains, from)| *gains == name && from.csn < store.released) {
                        (self.taken_back, store.released) = (self.taken_back.max(store.released), from.csn);
                        store.replicated = store.replicated.min(from.csn);
                    }
                }
                self.map = FeedMap { id, bytes: bytes.to_vec() };
            }
            _ => {}
        }
        self.note_holders();
        self.trim();
    }
}

impl Reference {
    /// Validates and applies a record of a feed, from a group with this commit time.
    pub(super) fn feed_record(&mut self, id: FeedId, record: &FeedRecord<'_>, at_ms: u64) -> CheckResult {
        let (csn, feed) = (self.csn(), &mut self.feed);
        match record {
            _ if id != FEED => return violation(invariants::FEED, format!("feed {id} is in the log")),
            FeedRecord::Create(stores) if feed.timeline.is_none() => {
                let store = Holder::new(HolderKind::Store { replicas: 0 }, CommitNumber(0));
                feed.holders = stores.iter().map(|name| (name.to_string(), store)).collect();
                feed.timeline = Some(Timeline(id.0));
            }
            FeedRecord::Entries(entries) => {
                let mut numbered = entries.iter().zip(csn + 1..);
                numbered.try_for_each(|(logged, csn)| feed.entry(logged, CommitNumber(csn), at_ms))?;
            }
            FeedRecord::Piece { tx, index, bytes } => {
                let staged = feed.staged.entry(*tx).or_default();
                ensure(*index <= staged.len() as u64, invariants::FEED, || {
                    format!("{tx} skips a piece before {index}")
                })?;
                if *index == staged.len() as u64 {
                    staged.push(bytes.to_vec());
                }
                ensure(staged[*index as usize] == *bytes, invariants::FEED, || format!("{tx} changes piece {index}"))?;
                return self.check_tail();
            }
            // Only its age takes an entry from a consumer while the tail has it, and an ample history has no such entry.
            FeedRecord::DropConsumer { holder, released }
                if !feed.may_pass_consumers || (*released >= feed.start.0 && !feed.may_pass_replicas) =>
            {
                return violation(invariants::FEED_HISTORY, format!("{holder} is dropped at {released}"));
            }
            FeedRecord::GiveUpReplicas { holder, .. } if !feed.may_pass_replicas => {
                return violation(invariants::FEED_HISTORY, format!("the replicas of {holder} are given up"));
            }
            _ => feed.change_holder(record, CommitNumber(csn)),
        }
        Ok(())
    }

    /// Adds the entry of a commit. It has one if and only if its request had writes.
    pub(super) fn commit_entry(&mut self, tx: WritePointer) -> CheckResult {
        let entry = self.feed.awaited.pop_front();
        let logged = entry.as_ref().map(|pieces| pieces[0].tx);
        ensure(logged == self.feed.sent.contains_key(&tx).then_some(tx), invariants::FEED, || {
            format!("{tx} commits with the entry of {logged:?}")
        })?;
        let Some(entry) = entry else { return Ok(()) };
        let at_ms = entry[0].at_ms;
        self.feed.pieces.extend(entry);
        self.feed.drop_late_consumers(at_ms);
        self.check_tail()
    }

    /// What the slowest store holds, with the pieces of open transactions, must be within the limit.
    fn check_tail(&mut self) -> CheckResult {
        let Reference { feed, transactions, .. } = self;
        feed.staged.retain(|tx, _| transactions.get(tx).is_some_and(|known| known.tx_state == TxState::Open));
        let stores = feed.holders.values().filter(|holder| matches!(holder.kind, HolderKind::Store { .. }));
        let held = stores.map(|store| feed.size_after(store.released.max(feed.taken_back))).max().unwrap_or(0);
        let staged: u64 = feed.staged.values().flatten().map(|bytes| piece_size(bytes)).sum();
        ensure(held + staged <= feed.bytes_max, invariants::TAIL, || {
            format!("a store holds {held} bytes and {staged} are staged, but the limit is {}", feed.bytes_max)
        })
    }
}
