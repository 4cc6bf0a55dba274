//! Decides which commits the backup and the sequencer's history have between them, and describes the plan.
//!
//! The sources are complete if the backup reaches the start of the history. Without a backup, the history must start at
//! the feed's first entry, and the sequencer must have recorded that the database had no rows before that entry. The
//! history alone cannot prove that, because the rows of a restore or a migration are in no entry. So every database
//! without the bookmark `began-empty` needs a backup.

use seriatim_core::feed::{FeedError, FeedPosition, Follow, HolderKind};
use seriatim_core::{CommitNumber, WritePointer};

use super::report::{Base, Damage, Gap, LostPartition, Plan, RebuildError, Request};
use super::search::{Found, Lost};
use crate::driver::bookmarks;
use crate::error::Error;
use crate::replication::applier::PartitionCopy;
use crate::replication::applier::standing::Examiner;
use crate::replication::io;
use crate::replication::setup::source::{Extent, HOLDER_PREFIX};
use crate::rows::kinds;
use crate::rows::lost::LostKeys;
use crate::rows::ready;
use crate::rows::reserved;
use crate::rows::row::Table;

/// What the sources of a rebuild have.
pub(super) struct Coverage {
    pub backup: Option<UsableBackup>,
    began_empty: bool,
    pub is_complete: bool,
}

/// The part of a backup that fits the feed.
#[derive(Clone, Copy)]
pub(super) struct UsableBackup {
    /// The last commit in the copy.
    pub copied_at: CommitNumber,
    /// The backup's entries up to this commit are entries of the feed. A restore of the sequencer has undone any others.
    pub reach: CommitNumber,
    newest: WritePointer,
}

impl Coverage {
    pub fn of(found: &Found, request: &Request<'_>) -> Result<Coverage, RebuildError> {
        let backup = request.backup.as_ref().map(|backup| UsableBackup::of(found, backup.extent())).transpose()?;
        let began_empty = bookmarks::is_set(&*found.io.sequencer, &bookmarks::began_empty(found.db.manifest.feed()))?;
        let is_complete = match backup {
            Some(backup) => backup.reach >= found.history_start,
            None => began_empty && found.history_start == CommitNumber(0),
        };
        if !is_complete
            && !found.lost.is_empty()
            && request.accepts_loss
            && let Some((store, _)) = found.unreachable.first()
        {
            return Err(RebuildError::StoreDown(found.db.name_of(*store)));
        }
        Ok(Coverage { backup, began_empty, is_complete })
    }

    /// The best rows to start from. An older copy is used only if commits are missing anyway, and it lacks the fewest.
    pub fn base_of(&self, lost: &Lost) -> Base {
        let reach = self.backup.map(|backup| backup.reach);
        match lost.damage {
            Damage::Behind(csn) if !self.is_complete && Some(csn) >= reach => Base::OlderCopy(csn),
            _ => reach.map_or(Base::Empty, Base::Backup),
        }
    }

    pub fn plan(&self, found: &Found) -> Result<Plan, RebuildError> {
        let db = &found.db;
        let describe = |lost: &Lost| LostPartition {
            partition: lost.copy.partition,
            store: db.name_of(lost.copy.store),
            damage: lost.damage,
            base: self.base_of(lost),
        };
        let lost = Vec::from_iter(found.lost.iter().map(describe));
        let gap = if self.is_complete || lost.is_empty() { None } else { Some(self.gap(found, &lost)?) };
        let unreachable = found.unreachable.iter().map(|(store, error)| (db.name_of(*store), error.to_string()));
        let damaged = Vec::from_iter(found.damaged.iter().flat_map(|(_, ranges)| ranges).map(LostKeys::of));
        Ok(Plan {
            may_lack_damaged_rows: !self.is_complete && damaged.iter().any(|keys| keys.has_current_values),
            damaged,
            database: db.manifest.identity.database,
            partitions: db.manifest.places.len(),
            last: found.end.csn,
            empty_stores: found.empty_stores.iter().map(|store| db.name_of(*store)).collect(),
            unreachable: unreachable.collect(),
            lost,
            gap,
        })
    }

    fn gap(&self, found: &Found, lost: &[LostPartition]) -> Result<Gap, RebuildError> {
        refuse_if_elsewhere(found)?;
        let tables = found.intact.first().map(|copy| tables_in(found, *copy)).transpose()?;
        let (info, _) = ready(found.db.learn_map(&found.io))?;
        let consumers = info.holders.into_iter().filter(|holder| matches!(holder.kind, HolderKind::Consumer(_)));
        let backups = consumers.map(|holder| holder.name).filter(|name| name.as_str().starts_with(HOLDER_PREFIX));
        Ok(Gap {
            following_backups: backups.collect(),
            up_to: found.history_start,
            backup_until_ms: self.backup.map(|backup| backup.newest.ms_since_epoch()),
            history_from_ms: first_writer_after(found, found.history_start)?.map(WritePointer::ms_since_epoch),
            may_lack_first_rows: !self.began_empty && lost.iter().any(|lost| lost.base == Base::Empty),
            tables,
        })
    }
}

impl UsableBackup {
    fn of(found: &Found, extent: Extent) -> Result<UsableBackup, RebuildError> {
        let database = found.db.manifest.identity.database;
        if extent.database != database {
            return Err(RebuildError::OtherDatabase { backup: extent.database, database });
        }
        if shared_up_to(found, extent.copied_at)? != Some(extent.copied_at.csn) {
            return Err(RebuildError::OtherTimeline(extent.copied_at));
        }
        let reach = shared_up_to(found, extent.end)?.unwrap_or_default().max(extent.copied_at.csn);
        // A position may name a commit without an entry, after the feed's last entry. No header may be beyond that entry.
        let last = found.end.csn;
        Ok(UsableBackup { copied_at: extent.copied_at.csn.min(last), reach: reach.min(last), newest: extent.newest })
    }
}

/// The commit up to which the feed has the same entries as the timeline of `position`, but at most `position` itself.
/// `None` if the sequencer has never been on that timeline, or has not come that far.
fn shared_up_to(found: &Found, position: FeedPosition) -> Result<Option<CommitNumber>, Error> {
    let follow = Follow { after: Some(position), bytes_max: 1, ..found.db.follow_request() };
    match ready(io::follow(&found.io, follow)) {
        Ok(_) | Err(Error::Feed(FeedError::BeforeTail { .. })) => Ok(Some(position.csn)),
        Err(Error::Feed(FeedError::Forked { at, .. })) => Ok(Some(at.csn)),
        Err(Error::Feed(FeedError::Ahead { end })) if end.timeline != position.timeline => Ok(Some(end.csn)),
        Err(Error::Feed(FeedError::Ahead { .. } | FeedError::UnknownTimeline(_))) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The transaction of the first entry after `csn`, if the sequencer has such an entry.
pub(super) fn first_writer_after(found: &Found, csn: CommitNumber) -> Result<Option<WritePointer>, Error> {
    let follow = Follow { after: Some(FeedPosition { csn, ..found.end }), bytes_max: 1, ..found.db.follow_request() };
    match ready(io::follow(&found.io, follow)) {
        Ok(page) => Ok(page.pieces.first().map(|piece| piece.tx)),
        Err(Error::Feed(FeedError::BeforeTail { .. })) => Ok(None),
        Err(error) => Err(error),
    }
}

/// The tables whose kinds a partition has.
fn tables_in(found: &Found, copy: PartitionCopy) -> Result<Vec<Table>, Error> {
    let first = reserved::row(kinds::TAG, &[]);
    let mut tables = Vec::new();
    for stored in found.rows_in(copy, first.clone()..reserved::row(kinds::TAG + 1, &[]))? {
        if let Some(kind) = stored.versions.newest.first().and_then(|newest| newest.value.as_deref()) {
            tables.push(Table::of_prefix(&stored.row[first.len()..])?.with_stored_kind(kind)?);
        }
    }
    Ok(tables)
}

/// Fails if another store has a whole copy of a lost partition, as after a restore of the sequencer to a point before a
/// move. Repeating the move then puts that copy into service, provided that every store has its manifest.
fn refuse_if_elsewhere(found: &Found) -> Result<(), RebuildError> {
    let is_missing = |lost: &&Lost| !matches!(lost.damage, Damage::Behind(_));
    for &store in found.own_stores.iter().filter(|_| found.empty_stores.is_empty()) {
        let of_others = found.lost.iter().filter(is_missing).filter(|lost| lost.copy.store != store);
        let partitions = Vec::from_iter(of_others.map(|lost| lost.copy.partition));
        // A store without partitions of its own may be gone for good.
        let Ok(headers) = found.headers(store, &partitions) else { continue };
        for (partition, header) in partitions.into_iter().zip(headers) {
            let examiner = Examiner::new(&found.db, &found.io, PartitionCopy { store, partition });
            if header.is_some_and(|header| !header.is_draft()) && ready(examiner.check()).is_ok() {
                return Err(RebuildError::Elsewhere { store: found.db.name_of(store), partition });
            }
        }
    }
    Ok(())
}
