//! The holders of a feed, and the rules by which requests change them.
//!
//! A restore loses what consumers did after the restore point, their registrations included. So a consumer without a position of
//! its own is told of it, whether the feed knows its name or not, until it releases a position on the new timeline. The reply alone
//! does not end that, because it may be lost.

use std::collections::BTreeMap;

use super::{Feed, check_remap};
use crate::feed::{
    FeedError, FeedLimit, FeedPosition, FeedReply, HOLDERS_MAX, HistoryMode, HolderInfo, HolderKind, HolderLimits,
    Remap,
};
use crate::feed_record::HolderChange;
use crate::pointer::CommitNumber;
use crate::runs::is_same_timeline;
use crate::store::StoreName;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Holder {
    pub(super) kind: HolderKind,
    pub(super) released: CommitNumber,
    /// For a store, the number up to which all its replicas have confirmed. It is at most `released`.
    pub(super) replicated: CommitNumber,
    /// The offset of the first entry that it holds, or the end of the tail. It means nothing for a holder behind the tail.
    pub(super) offset: u64,
    /// The time of that entry; 0 if there is none.
    pub(super) oldest_ms: u64,
    /// Whether its consumer may be unaware of a restore. It means nothing once the holder is dropped.
    pub(super) is_restored: bool,
}

impl Holder {
    pub(super) fn holds(&self) -> bool {
        self.kind != HolderKind::Dropped
    }

    pub(super) fn is_store(&self) -> bool {
        matches!(self.kind, HolderKind::Store { .. })
    }

    /// Sets the number of a store's replicas, and stops waiting for any that are behind.
    pub(super) fn set_replicas(&mut self, replicas: u32) {
        self.kind = HolderKind::Store { replicas };
        self.replicated = self.released;
    }
}

/// Refuses a count or a size that is over its limit.
pub(crate) fn check_limit(what: FeedLimit, value: u64, max: u64) -> Result<(), FeedError> {
    if value > max { Err(FeedError::OverLimit { what, value, max }) } else { Ok(()) }
}

impl Feed {
    /// A holder of the entries after `released`.
    pub(super) fn holder_at(&self, kind: HolderKind, released: CommitNumber) -> Holder {
        let first = self.tail.pieces_after(released.max(self.tail.start)).next();
        let (offset, oldest_ms) = first.map_or((self.tail.end_offset, 0), |first| (first.offset, first.head.at_ms));
        Holder { kind, released, replicated: released, offset, oldest_ms, is_restored: false }
    }

    pub(super) fn holder_info(&self, name: &StoreName, holder: &Holder) -> HolderInfo {
        // For a consumer behind the tail, this counts the whole tail. The engine adds what the history has.
        let held = if self.is_behind_tail(holder) { self.holder_at(holder.kind, holder.released) } else { *holder };
        let (bytes, oldest_ms) =
            if holder.holds() { (self.tail.end_offset - held.offset, held.oldest_ms) } else { (0, 0) };
        HolderInfo {
            name: name.clone(),
            kind: holder.kind,
            released: holder.released,
            bytes,
            oldest_ms,
            absent_replicas: 0,
        }
    }

    /// Answers a request when the last commit is `csn`, and changes `holder`, a copy of the named one, accordingly.
    pub(super) fn judge(
        &self,
        name: &StoreName,
        holder: &mut Option<Holder>,
        change: HolderChange,
        csn: CommitNumber,
    ) -> Result<FeedReply, FeedError> {
        let is_store = holder.map(|holder| matches!(holder.kind, HolderKind::Store { .. }));
        let dropped = || FeedError::Dropped { holder: name.clone(), start: self.position(self.tail.start) };
        let held = |holder: &Holder, from: Option<FeedPosition>| match self.position(holder.released) {
            at if holder.is_restored && from.is_none() => Err(FeedError::Restored { holder: name.clone(), at }),
            at => Ok(FeedReply::Held(at)),
        };
        match (change, holder.as_mut()) {
            (HolderChange::Hold { .. } | HolderChange::Remove, _) if is_store == Some(true) => {
                Err(FeedError::WrongKind(name.clone()))
            }
            (HolderChange::Remove, _) => {
                *holder = None;
                Ok(FeedReply::Done)
            }
            (HolderChange::Hold { from, limits }, Some(live)) if live.holds() => {
                live.kind = HolderKind::Consumer(limits);
                held(live, from)
            }
            (HolderChange::Hold { from: None, .. }, Some(_)) => Err(dropped()),
            (HolderChange::Hold { from, limits }, before) => {
                let count = self.holders.len() + usize::from(before.is_none());
                check_limit(FeedLimit::Holders, count as u64, HOLDERS_MAX as u64)?;
                let released = match from {
                    None => self.tail.last,
                    // The leader has checked the position against its history.
                    Some(from) if self.relies_on_history() => self.resolve(from, csn)?,
                    Some(from) => self.resolve_in_tail(from, csn)?,
                };
                let is_restored = from.is_none() && !self.forks.is_empty();
                held(
                    holder.insert(Holder { is_restored, ..self.holder_at(HolderKind::Consumer(limits), released) }),
                    from,
                )
            }
            (_, None) => Err(FeedError::UnknownHolder(name.clone())),
            (HolderChange::SetReplicas(replicas), Some(store)) if is_store == Some(true) => {
                store.set_replicas(replicas);
                Ok(FeedReply::Done)
            }
            (HolderChange::SetReplicas(_), Some(_)) => Err(FeedError::WrongKind(name.clone())),
            // The store may have gained rows that the request does not speak for.
            (HolderChange::Release { map, .. }, _) if is_store == Some(true) && map != self.map.id => {
                Err(FeedError::MapChanged)
            }
            (HolderChange::Release { to, replicas: seen, confirmed, .. }, Some(holder)) => {
                // With a release of nothing, a move asks whether its copy is safe. The history lacks the rows that it drops then.
                let needs_replicas = self.history != HistoryMode::On || to.csn == CommitNumber(0);
                let (is_current, to) = (is_same_timeline(to.timeline, self.timeline), self.resolve(to, csn)?);
                match &mut holder.kind {
                    HolderKind::Dropped => return Err(dropped()),
                    HolderKind::Store { replicas } => {
                        *replicas = seen.max(*replicas);
                        if confirmed >= *replicas {
                            holder.replicated = holder.replicated.max(to);
                        } else if needs_replicas {
                            let (holder, replicas) = (name.clone(), *replicas);
                            return Err(FeedError::ReplicasAbsent { holder, confirmed, replicas });
                        }
                    }
                    HolderKind::Consumer(_) => holder.is_restored &= !is_current,
                }
                if to > holder.released {
                    let Holder { kind, replicated, is_restored, .. } = *holder;
                    *holder = Holder { replicated, is_restored, ..self.holder_at(kind, to) };
                }
                Ok(FeedReply::Done)
            }
        }
    }

    /// The holders after a remap, when the last commit is `csn`.
    pub(super) fn holders_after(
        &self,
        remap: &Remap,
        csn: CommitNumber,
    ) -> Result<BTreeMap<StoreName, Holder>, FeedError> {
        check_remap(remap)?;
        if remap.replaces != self.map.id || remap.map.id == self.map.id {
            return Err(FeedError::MapChanged);
        }
        let is_store = Holder::is_store;
        // A fork relies on a store never to have released more than was published.
        let furthest = self.holders.values().filter(|holder| is_store(holder)).map(|store| store.released).max();
        let new = self.holder_at(HolderKind::Store { replicas: 0 }, furthest.unwrap_or(self.tail.start));
        let mut holders = self.holders.clone();
        holders.retain(|name, holder| !is_store(holder) || remap.stores.contains(name));
        for name in &remap.stores {
            if !is_store(holders.entry(name.clone()).or_insert(new)) {
                return Err(FeedError::WrongKind(name.clone()));
            }
        }
        if let Some((name, position)) = &remap.gains {
            let store = holders.get_mut(name).filter(|holder| is_store(holder));
            let store = store.ok_or_else(|| FeedError::UnknownHolder(name.clone()))?;
            let released = self.resolve_in_tail(*position, csn)?.min(store.released);
            *store = Holder { replicated: store.replicated.min(released), ..self.holder_at(store.kind, released) };
        }
        check_limit(FeedLimit::Holders, holders.len() as u64, HOLDERS_MAX as u64).map(|()| holders)
    }

    /// Notes the entries from this offset on, which were added at `at_ms`. Drops the consumers that are now beyond their limits,
    /// and returns their number. The largest entry that one holds does not count: one transaction must not drop a consumer
    /// that keeps up. The limits of a consumer behind the tail are the leader's business.
    pub(crate) fn note_entries(&mut self, offset: u64, at_ms: u64) -> u64 {
        let mut dropped = 0;
        for holder in self.holders.values_mut().filter(|holder| holder.released >= self.tail.start) {
            if holder.offset == offset && offset < self.tail.end_offset {
                holder.oldest_ms = at_ms;
            }
            if let HolderKind::Consumer(limits) = holder.kind
                && let bytes @ 1.. = self.tail.end_offset - holder.offset
                && (bytes > limits.bytes && bytes - self.tail.largest_from(holder.offset) > limits.bytes
                    || at_ms.saturating_sub(holder.oldest_ms) > limits.age_ms)
            {
                holder.kind = HolderKind::Dropped;
                dropped += 1;
            }
        }
        self.trim();
        dropped
    }

    /// Frees the first entry, which no store may hold, and returns the number of consumers that are dropped for that. With a
    /// history none is: all fall behind the tail.
    pub(super) fn drop_slowest_consumers(&mut self) -> u64 {
        if self.relies_on_history() {
            self.tail.drop_before(self.slowest_store().map_or(self.tail.end_offset, |(_, offset)| offset));
            return 0;
        }
        let (first, mut dropped) = (self.held_from(), 0);
        for holder in self.holders.values_mut().filter(|holder| holder.holds() && holder.offset == first) {
            holder.kind = HolderKind::Dropped;
            dropped += 1;
        }
        self.trim();
        dropped
    }

    /// Drops the entries that have no holder.
    pub(super) fn trim(&mut self) {
        self.tail.drop_before(self.held_from());
    }

    /// Drops the entries that only consumers hold which are more than `lag_bytes_max` behind the end.
    ///
    /// A consumer with limits of its own keeps its entries. A replay would find that consumer in the tail, where its limits
    /// are applied more strictly, and could drop it although it has caught up since. Returns whether an entry was dropped.
    pub(super) fn trim_laggards(&mut self, lag_bytes_max: u64) -> bool {
        let (start, end_offset) = (self.tail.start, self.tail.end_offset);
        let is_laggard = |holder: &Holder| {
            holder.kind == HolderKind::Consumer(HolderLimits::NONE) && end_offset - holder.offset > lag_bytes_max
        };
        let staying = self.holders.values().filter(|holder| self.keeps_for(holder) && !is_laggard(holder));
        self.tail.drop_before(staying.map(|holder| holder.offset).min().unwrap_or(end_offset));
        self.tail.start != start
    }

    fn held_from(&self) -> u64 {
        let offsets = self.holders.values().filter(|holder| self.keeps_for(holder)).map(|holder| holder.offset);
        offsets.min().unwrap_or(self.tail.end_offset)
    }

    /// The store that holds most, and the offset from which it holds.
    pub(crate) fn slowest_store(&self) -> Option<(&StoreName, u64)> {
        let stores = self.holders.iter().filter(|(_, holder)| matches!(holder.kind, HolderKind::Store { .. }));
        stores.map(|(name, holder)| (name, holder.offset)).min_by_key(|(_, offset)| *offset)
    }
}
