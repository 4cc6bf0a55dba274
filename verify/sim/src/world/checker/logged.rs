//! Checks of the logged database: reads, replies about the feed, errors, and what the stores hold.

use std::collections::BTreeMap;
use std::ops::Range;

use seriatim_core::feed::{
    FeedError, FeedLimit, FeedPage, FeedPiece, FeedPosition, FeedReply, FeedRequest, Follow, HolderKind, Release,
    Timeline,
};
use seriatim_core::{CommitError, CommitNumber, Snapshot, StoreName, StoreRefusal, WritePointer};
use seriatim_kv::replication::MOVE_HOLDER;
use seriatim_kv::store::partitions::{Header, Partition};
use seriatim_kv::transfer::expiry_time;
use seriatim_kv::{Entry, Error, Mismatch, MoveError, StoreError, Table};

use crate::call::CallContext;
use crate::invariants;
use crate::logged::partition::Contents;
use crate::logged::tables::*;
use crate::probes::LoggedProbe;
use crate::recorder::Observed;
use crate::reference::TxState;
use crate::store::{Key, Version};
use crate::violation::{CheckResult, Violation, ensure};
use crate::world::{Phase, World};

/// A reminder is due at most this many pointers after the deadline of its value.
const REAPER_DELAY_MAX: u64 = 1 << 29;

/// What the reads of one snapshot must return. It is taken with the snapshot, since a restore takes the model back.
pub(crate) struct Expected {
    pub tx: Option<WritePointer>,
    /// The number of restores before it.
    pub forks: usize,
    csn: CommitNumber,
    /// The oldest version that has not expired at the snapshot's settled pointer, and so may still be in a store.
    oldest: u64,
    /// The end of the snapshot age.
    until_us: u64,
    /// The keys that exist. The pointer of a counter is not compared.
    values: BTreeMap<Key, Version>,
}

impl Expected {
    pub fn has_any(&self, keys: Range<Key>) -> bool {
        self.values.range(keys).next().is_some()
    }

    pub fn value(&self, key: Key) -> i64 {
        self.values.get(&key).map_or(0, |version| version.value)
    }
}

impl World {
    pub fn expect(&self, snapshot: &Snapshot, tx: Option<WritePointer>, asked_us: u64) -> Expected {
        let settled_time = expiry_time(snapshot, snapshot.settled());
        let (csn, oldest) = (snapshot.csn, settled_time.0.saturating_sub(TIME_TO_LIVE.as_nanos() as u64));
        // A transaction judges expiry by its own pointer.
        let now = tx.map_or(settled_time, |tx| expiry_time(snapshot, tx));
        let version = |key: Key| match self.reference.expected(key, csn.0, false) {
            _ if COUNTERS.contains(&key) => {
                self.reference.counter(key, csn.0).map(|value| Version { pointer: WritePointer(0), value })
            }
            found => found.filter(|found| {
                found.value != DELETED && self.reference.deadline(key, *found).is_none_or(|deadline| now <= deadline)
            }),
        };
        let values = readable(ALL_KEYS).filter_map(|key| Some((key, version(key)?))).collect();
        let until_us = asked_us + self.knobs.reliable_us(self.knobs.options.snapshot_age_ms.into());
        Expected { tx, forks: self.reference.feed.forks.len(), csn, oldest, until_us, values }
    }

    pub fn is_still_open(&self, tx: Option<WritePointer>) -> bool {
        matches!(tx.and_then(|tx| self.reference.tx_state(tx)), Some(TxState::Issued | TxState::Open))
    }

    /// A read may be refused as too old only if no open transaction protects its snapshot.
    pub fn check_too_old(&mut self, expected: &Expected) -> CheckResult {
        self.probes.hit_logged(LoggedProbe::ReadOverwritten, true);
        let is_protected = self.is_still_open(expected.tx) && expected.forks == self.reference.feed.forks.len();
        ensure(!is_protected, invariants::UNREFUSED, || format!("the open transaction {:?} was too old", expected.tx))
    }

    /// A read of `keys` must return those that exist in its snapshot, in that order. Returns the reads for the history, or
    /// `None` if the snapshot has expired: a `Db` then fails the read.
    pub fn check_entries(
        &mut self,
        expected: &Expected,
        keys: &[Key],
        found: &[Entry],
    ) -> Result<Option<Observed>, Violation> {
        // The headers alone tell whether plain values were overwritten or removed, whatever the snapshot's age. Only a
        // full store removes values ahead of its position.
        let knobs = &self.logged().knobs;
        let is_guarded_by_headers = knobs.mostly_overwrites && !knobs.stores_fill && keys[0] < ITEMS.end;
        if !is_guarded_by_headers && !self.is_still_open(expected.tx) && self.now() >= expected.until_us {
            return Ok(None);
        }
        let is_counter = COUNTERS.contains(&keys[0]);
        let entry = |key: &Key| {
            let Version { pointer, value } = *expected.values.get(key)?;
            Some((key_bytes(*key), value_bytes(*key, value)?, (!is_counter).then_some(pointer)))
        };
        let entries: Vec<_> = keys.iter().filter_map(entry).collect();
        let found: Vec<_> =
            found.iter().map(|one| (one.key.clone(), one.value.clone(), one.version.filter(|_| !is_counter))).collect();
        ensure(found == entries, if is_counter { invariants::COUNTER } else { invariants::READ }, || {
            let brief = |all: &[(Vec<u8>, Vec<u8>, Option<WritePointer>)]| {
                Vec::from_iter(all.iter().map(|(key, value, version)| {
                    (key_number(key), value.first_chunk().copied().map(i64::from_be_bytes), *version)
                }))
            };
            format!(
                "logged keys {keys:?} at commit {} read {:?} instead of {:?}",
                expected.csn,
                brief(&found),
                brief(&entries)
            )
        })?;
        let is_expired = |key: &Key| {
            entry(key).is_none()
                && self.reference.expected(*key, expected.csn.0, false).is_some_and(|last| last.value != DELETED)
        };
        self.probes.hit_logged(LoggedProbe::Expired, EXPIRING.contains(&keys[0]) && keys.iter().any(is_expired));
        self.probes
            .hit_logged(LoggedProbe::PastOwnDeadline, SESSIONS.contains(&keys[0]) && keys.iter().any(is_expired));
        let is_cleared_since = self.reference.clearings(keys[0]).last().is_some_and(|csn| *csn > expected.csn.0);
        self.probes.hit_logged(LoggedProbe::ReadEndedGeneration, is_cleared_since && !entries.is_empty());
        self.probes.hit_logged(LoggedProbe::ReadBeforeTail, expected.csn < self.reference.feed.start);
        let mut observed = Observed::default();
        for key in keys.iter().copied().filter(|key| *key < ITEMS.end || is_counter) {
            match is_counter {
                true => observed.sums.push((key, expected.value(key))),
                false => observed.reads.push((key, expected.values.get(&key).map(|version| version.pointer))),
            }
        }
        Ok(Some(observed))
    }

    /// Whether a restore has taken the sequencer back, and a store has removed versions by a later bound than `time`. A
    /// reader with that time may then miss expired values that it takes for alive, so a `Db` may refuse to read them.
    pub fn has_expired_beyond(&mut self, time: WritePointer) -> bool {
        !self.reference.feed.forks.is_empty() && self.logged().bounds.values().any(|bound| *bound > time)
    }

    /// A `Db` may refuse a store that has fallen back to before the history. Otherwise only a restore may make it refuse its stores
    /// or a snapshot, and only one that went behind a removal does so for good.
    /// `forks` is the number of restores before the first snapshot of the work that failed, if it has one.
    pub fn check_error(&mut self, error: &Error, forks: Option<usize>) -> CheckResult {
        let is_healed = self.phase != Phase::Safety;
        let is_justified = match error {
            Error::Transport(_) | Error::Store(StoreError::Doubtful { .. }) | Error::Begin(_) => true,
            Error::Store(StoreError::Refused { .. }) => self.logged().knobs.stores_fill,
            Error::Refused(CommitError::Conflict { tx, csn, .. })
                if csn.0 > 0 && forks == Some(self.reference.feed.forks.len()) =>
            {
                return self.reference.check_loss(*tx, csn.0);
            }
            Error::Refused(_) | Error::RefusalLost { .. } | Error::StoreRefused(StoreRefusal::NotHandedOut { .. }) => {
                true
            }
            // These were checked as replies.
            Error::Feed(FeedError::TailFull { .. } | FeedError::ReplicasAbsent { .. } | FeedError::Overloaded(_)) => {
                true
            }
            Error::Feed(FeedError::OverLimit { .. } | FeedError::Forked { .. } | FeedError::StaleBasis { .. }) => true,
            // A collector's transaction may have timed out. The reads of callers are judged by `check_too_old`.
            Error::SnapshotTooOld { .. } => true,
            Error::SnapshotUndone => forks.is_some_and(|forks| forks < self.reference.feed.forks.len()),
            Error::Mismatch(mismatch) if matches!(**mismatch, Mismatch::CleanedBeyondRestore { .. }) => {
                let logged = self.logged();
                let is_beyond = |timeline, bound| logged.settled.get(&timeline).is_some_and(|settled| bound > *settled);
                let is_justified = logged.bounds.iter().any(|(timeline, bound)| is_beyond(*timeline, *bound));
                let primaries = logged.stores.iter().map(|store| store.nodes[store.primary].state());
                let mut headers = primaries.flat_map(|state| state.partitions.values().map(|contents| contents.header));
                let is_final = headers.any(|header| is_beyond(timeline_of(&header), header.bound));
                logged.is_refused |= is_healed && is_final;
                self.probes.hit_logged(LoggedProbe::RefusedAfterRestore, is_justified);
                is_justified
            }
            Error::Mismatch(mismatch) => match **mismatch {
                Mismatch::PartitionMissing { .. } => self.logged().is_map_undone,
                Mismatch::PartitionBehind { position, start, .. } => {
                    // The error may be from before a restore. Its start was checked with the reply that had it.
                    let was_restored = forks.is_some_and(|forks| forks < self.reference.feed.forks.len());
                    let start = if was_restored { start } else { self.latest_start() };
                    let is_justified = self.may_lose_released() && position < start;
                    self.probes.hit_logged(LoggedProbe::RefusedBeforeHistory, is_justified);
                    is_justified
                }
                _ => false,
            },
            Error::Move(refusal) => !matches!(**refusal, MoveError::Differs { .. }),
            _ => false,
        };
        ensure(is_justified, invariants::UNREFUSED, || format!("a Db failed with {error:?}"))
    }

    /// Whether a node of a store may lack what that store has released.
    fn may_lose_released(&self) -> bool {
        self.may_leave_replicas() || self.history_knobs().is_some_and(|history| history.confirmations_lie)
    }

    /// Checks the reply to a request about the feed, or with `None` the refusal of a commit's writes.
    pub fn check_feed_reply(
        &mut self,
        request: Option<&FeedRequest>,
        reply: &Result<FeedReply, FeedError>,
        context: &CallContext,
    ) -> CheckResult {
        let start = match reply {
            Ok(FeedReply::Page(page)) => Some(page.start),
            Err(FeedError::BeforeTail { start }) if !matches!(request, Some(FeedRequest::Remap(..))) => Some(start.csn),
            _ => None,
        };
        if let Some(start) = start.filter(|_| self.history_knobs().is_some()) {
            ensure(start <= self.latest_start(), invariants::FEED_HISTORY, || {
                format!("{request:?} was told that the feed starts after {start}")
            })?;
            self.note_feed_start(start);
        }
        let feed = &self.reference.feed;
        let position = match request {
            Some(FeedRequest::Follow(Follow { after: position, .. }) | FeedRequest::Hold { from: position, .. }) => {
                *position
            }
            Some(FeedRequest::Release(release)) => Some(release.to),
            Some(FeedRequest::Repair { at, .. }) => Some(*at),
            Some(FeedRequest::Remap(_, remap)) => remap.gains.as_ref().map(|(_, from)| *from),
            _ => None,
        };
        let was_at = |holder: &StoreName, at: &FeedPosition, is_restored| {
            Some(at.timeline) == feed.timeline
                && feed.holder_states.contains(&(holder.to_string(), at.csn, is_restored))
        };
        let (fits, probe) = match (request, reply) {
            (Some(FeedRequest::Hold { holder, from, .. }), Ok(FeedReply::Held(at))) => {
                (was_at(holder, at, false) || (from.is_some() && was_at(holder, at, true)), None)
            }
            (Some(FeedRequest::Hold { holder, from: None, .. }), Err(FeedError::Restored { at, .. })) => {
                (was_at(holder, at, true), Some(LoggedProbe::ConsumerTold))
            }
            (Some(FeedRequest::Follow(follow)), Ok(FeedReply::Page(page))) => {
                return self.check_page(follow, page, context);
            }
            (_, Ok(FeedReply::ShortBound(bound))) => return self.check_short(*bound),
            (Some(FeedRequest::Release(release)), Ok(_)) => {
                let holder = feed.holders.get(release.holder.as_str());
                // A consumer may have been dropped, removed or registered again since, and a store may have gained a partition.
                let is_store = holder.is_some_and(|holder| matches!(holder.kind, HolderKind::Store { .. }))
                    && release.map == feed.map.id;
                let probe = (release.confirmed < release.replicas).then_some(LoggedProbe::ReplicasLeftBehind);
                (!is_store || holder.is_some_and(|holder| holder.released >= release.to.csn), probe)
            }
            (Some(FeedRequest::Repair { at, .. }), Ok(FeedReply::Held(goal))) => {
                (true, (at.csn >= goal.csn).then_some(LoggedProbe::RepairReported))
            }
            (Some(FeedRequest::Repair { holder, .. }), Err(FeedError::UnknownHolder(_))) => {
                (feed.map.id != 0 && STORE_NAMES.contains(&holder.as_str()), None)
            }
            (_, Ok(FeedReply::History(history))) if history.is_damaged => {
                (self.history_knobs().is_some_and(|history| !history.is_ample), Some(LoggedProbe::HistoryDamaged))
            }
            (_, Ok(FeedReply::History(history))) => {
                let has_given_up = history.stores.iter().any(|store| store.has_given_up_replicas);
                (true, has_given_up.then_some(LoggedProbe::ReplicasGivenUp))
            }
            (Some(FeedRequest::List(_)), Ok(FeedReply::Feeds(feeds)))
                if self.phase == Phase::Done && feed.start == feed.last() =>
            {
                (feeds.iter().all(|info| (info.start, info.last) == (feed.start, feed.start)), None)
            }
            (_, Ok(_) | Err(FeedError::Overloaded(_) | FeedError::Commit(_))) => (true, None),
            (_, Err(FeedError::BeforeTail { start })) => (
                position.is_some_and(|asked| asked.csn < start.csn) && start.csn <= feed.start,
                Some(LoggedProbe::BeforeTail),
            ),
            (_, Err(FeedError::Forked { at, .. })) => {
                let shared = position
                    .and_then(|asked| feed.shared_with(asked.timeline))
                    .filter(|_| position.map(|asked| asked.timeline) != feed.timeline);
                (shared.is_some_and(|shared| at.csn == feed.last_up_to(shared)), Some(LoggedProbe::Forked))
            }
            (_, Err(FeedError::Dropped { holder, .. })) => {
                (feed.were_dropped.contains(holder.as_str()), Some(LoggedProbe::ConsumerDropped))
            }
            (_, Err(FeedError::ReplicasAbsent { confirmed, replicas, .. })) => {
                let releases_nothing = position.is_some_and(|to| to.csn == CommitNumber(0));
                let needs_replicas = releases_nothing || !self.may_leave_replicas();
                (confirmed < replicas && needs_replicas, Some(LoggedProbe::ReplicasAbsent))
            }
            (None, Err(FeedError::NeedsValidation { needs_ids })) => {
                (true, Some(if *needs_ids { LoggedProbe::IdsForgotten } else { LoggedProbe::RowsForgotten }))
            }
            (None, Err(FeedError::StaleBasis { .. })) => (true, Some(LoggedProbe::StaleBasis)),
            (_, Err(FeedError::TailFull { bytes_max, .. })) => {
                (*bytes_max == feed.bytes_max && *bytes_max < 1 << 20, Some(LoggedProbe::TailFull))
            }
            (_, Err(FeedError::OverLimit { what: FeedLimit::EntryBytes, value, .. })) => {
                (*value > feed.bytes_max, None)
            }
            (Some(FeedRequest::Release(Release { map, .. })), Err(FeedError::MapChanged)) => {
                (*map != feed.map.id, Some(LoggedProbe::ReleaseFenced))
            }
            (Some(FeedRequest::Remap(_, remap)), Err(FeedError::MapChanged)) => (remap.replaces != feed.map.id, None),
            (Some(FeedRequest::Release(Release { holder, map, .. })), Err(FeedError::UnknownHolder(_)))
                if holder.as_str() == MOVE_HOLDER || *map != feed.map.id && STORE_NAMES.contains(&holder.as_str()) =>
            {
                (true, None)
            }
            // A restore may undo a consumer's registration.
            (_, Err(FeedError::UnknownHolder(holder))) => {
                (!feed.forks.is_empty() && feed.replicas(holder.as_str()).is_none(), None)
            }
            (_, Err(FeedError::UnknownFeed(_))) => (feed.last_up_to(CommitNumber(context.acked_csn)).0 == 0, None),
            _ => (false, None),
        };
        probe.into_iter().for_each(|probe| self.probes.hit_logged(probe, true));
        ensure(fits, invariants::FEED, || format!("{request:?} was answered with {reply:?}"))
    }

    /// A page must have the next pieces of the model, and be right about what it leaves out.
    fn check_page(&mut self, follow: &Follow, page: &FeedPage, context: &CallContext) -> CheckResult {
        let (feed, acked) = (&self.reference.feed, CommitNumber(context.acked_csn));
        let is_entry = |csn| feed.last_up_to(csn) == csn;
        let has_right_numbers = Some(page.timeline) == feed.timeline
            && page.complete_to.0 <= self.reference.csn()
            && (is_entry(page.start) && page.start <= feed.start.min(page.last))
            && (is_entry(page.last) && page.last >= feed.last_up_to(page.complete_to.max(acked)));
        let has_right_pieces = match follow.after {
            Some(after @ FeedPosition { csn, .. }) => {
                let next = feed.after(csn).get(follow.skip as usize..).unwrap_or_default();
                let left_out = next.get(page.pieces.len()).map(|piece| piece.csn);
                (feed.has(after) && page.start <= csn && next.starts_with(&page.pieces))
                    && left_out.is_none_or(|csn| csn > page.complete_to && (csn > page.last || !page.pieces.is_empty()))
            }
            None => page.pieces.is_empty(),
        };
        let is_old = page.pieces.first().is_some_and(|first| first.csn <= feed.start);
        self.probes.hit_logged(LoggedProbe::ReadFromHistory, is_old && self.history_knobs().is_some());
        self.probes.hit_logged(LoggedProbe::PageWithinEntry, follow.skip > 0);
        ensure(has_right_numbers && has_right_pieces, invariants::FOLLOW, || {
            format!(
                "{follow:?} was answered with {page:?}; the tail is {} to {}, and {acked} was acknowledged",
                feed.start,
                feed.last()
            )
        })
    }

    /// No state that a crash or a promotion can bring back may lack an entry that all replicas of its store have confirmed. Once a
    /// restore has taken the map back, it is enough if the entries that the sequencer must keep reach back to another store's copy.
    pub fn check_released(&self) -> CheckResult {
        let (feed, Some(logged)) = (&self.reference.feed, &self.logged) else { return Ok(()) };
        let are_stores_unreliable = self.history_knobs().is_some_and(|history| history.confirmations_lie);
        if are_stores_unreliable || !self.needs_count_of_replicas() || feed.has_given_up_replicas {
            return Ok(());
        }
        // A node whose copy may fall back before a commit, and the header that it would have.
        let lacking = |store: usize, partition: Partition, csn| {
            let nodes = logged.stores[store].nodes.iter().enumerate();
            let mut headers =
                nodes.flat_map(|(at, node)| node.states().map(move |state| (at, state.header(partition))));
            let reached = |it: Header| Some(it.position.csn.min(feed.shared_with(timeline_of(&it))?));
            headers.find(|(_, header)| header.and_then(reached) < Some(csn))
        };
        for (partition, name) in (0..).zip(&self.logged_map().places) {
            let Some(holder) = feed.holders.get(name.as_str()) else { continue };
            let released = feed.last_up_to(holder.replicated);
            let Some((node, header)) = lacking(store_named(name), partition, released) else { continue };
            // The history keeps the entries that have left the tail until all replicas have confirmed them.
            let kept_after = feed.start.min(released);
            let is_elsewhere = (0..logged.stores.len()).any(|other| lacking(other, partition, kept_after).is_none());
            ensure(logged.is_map_undone && is_elsewhere, invariants::RELEASED, || {
                format!(
                    "store {name} has released {released}, but partition {partition} of node {node} may fall back to {header:?}"
                )
            })?;
        }
        Ok(())
    }

    /// The versions of tables that a logged store has on the current timeline, or that a crash or a promotion can bring back.
    pub(super) fn logged_versions(&self) -> impl Iterator<Item = WritePointer> {
        let nodes = self.logged.iter().flat_map(|logged| &logged.stores).flat_map(|store| &store.nodes);
        let partitions = nodes.flat_map(|node| node.states()).flat_map(|state| state.partitions.values());
        let current = partitions.filter(|contents| Some(contents.header.timeline) == self.reference.feed.timeline);
        current.flat_map(Contents::table_rows).flat_map(|(_, versions)| versions.keys().copied())
    }

    /// Describes something that keeps the database from being at rest, with just the values of the model.
    /// Any row of a deleted key or counter is such a leftover.
    /// So is any row of a table's ended generation, and all work of the reaper that is due before `horizon`.
    pub fn find_leftover(&self, expected: &Expected, horizon: WritePointer) -> Option<String> {
        let feed = &self.reference.feed;
        if feed.start != feed.last() {
            return Some(format!("the tail goes from {} to {}: {:?}", feed.start, feed.last(), feed.holders));
        }
        let is_overdue = |key: &Key| {
            self.reference.current_deadline(*key).is_some_and(|deadline| deadline.0 + REAPER_DELAY_MAX < horizon.0)
        };
        if self.logged.as_ref()?.knobs.has_reaper
            && let Some(key) = EXPIRING.chain(SESSIONS).find(is_overdue)
        {
            return Some(format!("no commit has deleted {:?} of key {key}", self.reference.history[key].last()));
        }
        // A store that has left may keep a copy that a failover has brought back. In a member it would show as a second row.
        let (stores, members) = (&self.logged.as_ref()?.stores, self.logged_map().stores);
        let primaries =
            members.iter().map(|name| &stores[store_named(name)]).map(|store| store.nodes[store.primary].state());
        let rows = primaries.flat_map(|state| state.partitions.values()).flat_map(Contents::table_rows);
        let mut missing = expected.values.clone();
        // Expired values are removed with the others of their step, and pointers do not advance while the clock is behind them.
        let may_linger =
            self.reference.history[EXPIRING].iter().flatten().any(|write| write.version.pointer.0 >= expected.oldest);
        for (row, versions) in rows {
            let due = Table::new(INDEX_OF_EXPIRIES).key_of(row).and_then(|key| key.first_chunk().copied());
            if due.is_some_and(|due| u64::from_be_bytes(due) >= horizon.0) {
                continue;
            }
            let is_current = |(key, generation): &(Key, usize)| *generation == self.reference.clearings(*key).len();
            let key = key_and_generation(row).filter(is_current).map(|(key, _)| key);
            // The value is in an envelope, and its deadline is not before the horizon.
            if let Some(key) =
                key.filter(|key| SESSIONS.contains(key) && self.reference.current_deadline(*key).is_some())
            {
                missing.remove(&key);
                continue;
            }
            if may_linger && key.is_some_and(|key| EXPIRING.contains(&key) && !missing.contains_key(&key)) {
                continue;
            }
            let value = key.and_then(|key| value_bytes(key, missing.remove(&key)?.value));
            if value.is_none() || !versions.values().map(Option::as_deref).eq([value.as_deref()]) {
                let has_row = |piece: &&FeedPiece| piece.bytes.windows(row.len()).any(|bytes| *bytes == **row);
                let entries = Vec::from_iter(feed.pieces.iter().filter(has_row).map(|piece| piece.csn.0));
                let clearings = key_and_generation(row).map(|(key, _)| self.reference.clearings(key));
                return Some(format!(
                    "row {} has {versions:?} instead of {value:?}; the entries {entries:?} mention the row, and the \
                     commits {clearings:?} have cleared its table",
                    row.escape_ascii()
                ));
            }
        }
        // These may have expired since.
        missing.retain(|key, _| !EXPIRING.contains(key));
        (!missing.is_empty()).then(|| format!("no store has {missing:?}"))
    }
}

/// The timeline of a partition's rows.
fn timeline_of(header: &Header) -> Timeline {
    header.undoing.unwrap_or(header.timeline)
}

fn store_named(name: &StoreName) -> usize {
    STORE_NAMES.iter().position(|known| *known == name.as_str()).expect("a store of the run")
}
