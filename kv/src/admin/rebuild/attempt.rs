//! One attempt at a rebuild: takes the lost partitions over as drafts, fills them, and puts them into service. The
//! header of `rebuild.rs` explains why that is safe.

use std::collections::BTreeMap;
use std::time::Duration;

use seriatim_core::feed::{FeedPosition, FeedRequest, Timeline};
use seriatim_core::{CommitNumber, WritePointer};
use seriatim_wire::StoreRefusal;

use super::coverage::{Coverage, first_writer_after};
use super::gap;
use super::report::{Base, Damage, Halt, Progress, RebuildError, Request, Stage, Stopped, Tracker};
use super::search::{Found, Lost};
use crate::admin::backup::loader::{Follows, Loaded, Loader};
use crate::driver::bookmarks;
use crate::error::Error;
use crate::replication::applier::PartitionCopy;
use crate::replication::applier::standing::Examiner;
use crate::replication::draft::{Draft, Purpose, Takeover, Target};
use crate::replication::feed::entry::Decoded;
use crate::replication::feed::loss;
use crate::replication::io::Io;
use crate::replication::setup::source::{BackupSource, EachEntry, EachRow, Extent};
use crate::rows::ready;
use crate::sequencer::StoreFailure;
use crate::sequencer::registry::raise;
use crate::store::BoxError;
use crate::store::partitions::{Header, Position};

/// The pause between two looks at another rebuild's drafts, or at the sequencer's bounds.
pub(super) const POLL: Duration = Duration::from_millis(100);
/// A draft whose header stays the same for this many looks counts as abandoned. After setbacks it takes up to five
/// times as many, so that two slow rebuilds do not keep taking the drafts from each other.
const LOOKS_AT_DRAFTS: u32 = 20;
/// The looks at the sequencer's bounds after which older snapshots are given up. By default the short bound needs fewer.
const LOOKS_AT_BOUNDS: u32 = 20;
/// The sequencer keeps its history for a minute after each request. The request is repeated this often.
const KEEP_HISTORY_EVERY: Duration = Duration::from_secs(2);
/// While the backup is only being checked, the progress is reported after this many rows or entries.
const CHECKS_PER_REPORT: u64 = 1 << 14;

/// The work on the partitions that one search has found lost.
pub(super) struct Attempt<'a, 't> {
    pub found: &'a Found,
    pub coverage: &'a Coverage,
    pub tracker: &'a mut Tracker<'t>,
}

/// Keeps the history after a position from expiring, through the request with which a store's repair does that. A
/// consumer's holder would not do, because the history passes consumers when it reaches its limits.
pub(super) struct HistoryKeeper<'a> {
    found: &'a Found,
    /// The stores in whose names the history is kept.
    stores: Vec<usize>,
    due: Duration,
}

impl HistoryKeeper<'_> {
    pub fn new(found: &Found, stores: Vec<usize>) -> HistoryKeeper<'_> {
        HistoryKeeper { found, stores, due: Duration::ZERO }
    }

    pub fn keep_if_due(&mut self, after: CommitNumber) {
        if self.found.io.now() >= self.due {
            self.keep(after);
        }
    }

    /// A failure is ignored. If the history expires, the rebuild notices that, and makes a new plan.
    pub fn keep(&mut self, after: CommitNumber) {
        let Found { db, io, end, .. } = self.found;
        self.due = io.now() + KEEP_HISTORY_EVERY;
        for &store in &self.stores {
            let at = FeedPosition { csn: after, ..*end };
            drop(ready(io.feed(FeedRequest::Repair { feed: db.manifest.feed(), holder: db.name_of(store), at })));
        }
    }
}

/// Sorts out an error that has come through the reader of a backup.
pub(super) fn halt_of(error: BoxError) -> Halt {
    match error.downcast::<Error>() {
        Ok(error) => Halt::from(*error),
        Err(error) if error.is::<Stopped>() => Halt::Stopped,
        Err(error) => Halt::Failed(RebuildError::Backup(error)),
    }
}

/// Whether an entry is the notice of a loss.
pub(super) fn is_notice(entry: &Decoded) -> bool {
    entry.writes().any(|write| loss::is_row(write.row))
}

/// A backup without its last entries, where those are undone or too recent.
struct Shortened<'a> {
    backup: &'a mut dyn BackupSource,
    /// No entry after this one is passed on.
    reach: CommitNumber,
    /// All entries up to this one are passed on, because the history lacks them.
    needed_up_to: CommitNumber,
    /// The other entries end before the first whose transaction is above this pointer.
    bound: WritePointer,
    has_notice_of_loss: bool,
}

impl BackupSource for Shortened<'_> {
    fn extent(&self) -> Extent {
        self.backup.extent()
    }

    fn read_rows(&mut self, each: EachRow<'_>) -> Result<(), BoxError> {
        self.backup.read_rows(each)
    }

    fn read_entries(&mut self, each: EachEntry<'_>) -> Result<(), BoxError> {
        let Shortened { backup, reach, needed_up_to, bound, has_notice_of_loss } = self;
        let mut has_ended = false;
        backup.read_entries(&mut |entry| {
            has_ended |= entry.csn > *reach || (entry.csn > *needed_up_to && entry.tx > *bound);
            if has_ended {
                return Ok(());
            }
            *has_notice_of_loss |= entry.bytes == loss::notice();
            each(entry)
        })
    }
}

impl Attempt<'_, '_> {
    /// Makes the empty stores parts of the database again. Their partitions are still lost afterwards.
    pub fn give_manifests(&mut self) -> Result<(), Halt> {
        let Found { db, io, empty_stores, .. } = self.found;
        let mut identities = BTreeMap::new();
        for &store in empty_stores {
            let identity = io.store(store)?.call(|store| store.check_creation())?;
            if let Some(other) = identities.insert(identity, db.name_of(store)) {
                return Err(Error::from(crate::Mismatch::ListedTwice { store: db.name_of(store), other }).into());
            }
        }
        io.sequencer.register_store(&bookmarks::partitions(&db.manifest)).map_err(Error::from)?;
        for &store in empty_stores {
            // By its address, the store will be recognised if it is wiped again.
            if let Some(address) = db.manifest.identity.location_bookmark(&io.store(store)?.driver().location()) {
                io.sequencer.register_store(&address).map_err(Error::from)?;
            }
            let name = db.name_of(store);
            let header = Header::replacement(Timeline(io.random()));
            ready(io.create(store, &db.manifest.encode_for(&name), &db.partitions_in(store), header))?;
            self.tracker.rebuilt.joined.push(name);
        }
        Ok(())
    }

    /// Watches the drafts that the search has found, and returns whether another rebuild changes them.
    pub fn is_another_at_work(&mut self) -> Result<bool, Halt> {
        let found = self.found;
        let may_be_in_use = |header: Header| header.is_draft() && !header.is_replacement() && !header.is_empty_draft();
        if !found.lost.iter().any(|lost| lost.header.is_some_and(may_be_in_use)) {
            return Ok(false);
        }
        for _ in 0..LOOKS_AT_DRAFTS * (1 + self.tracker.setbacks.min(4)) {
            self.tracker.report(Stage::Watching)?;
            ready(found.io.pause(POLL));
            if self.have_headers_changed()? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a lost partition has got another header since the search.
    fn have_headers_changed(&self) -> Result<bool, Halt> {
        let mut headers = Vec::new();
        for (store, partitions) in self.found.lost_by_store() {
            headers.extend(self.found.headers(store, &partitions)?);
        }
        Ok(!headers.into_iter().eq(self.found.lost.iter().map(|lost| lost.header)))
    }

    /// Rebuilds all lost partitions. Their stores must have the manifest.
    pub fn rebuild(&mut self, request: &mut Request<'_>) -> Result<(), Halt> {
        assert!(self.found.empty_stores.is_empty(), "a store lacks the manifest");
        let (found, coverage) = (self.found, self.coverage);
        let keeps_rows = |lost: &&Lost| matches!(coverage.base_of(lost), Base::OlderCopy(_));
        let (kept, emptied): (Vec<&Lost>, Vec<&Lost>) = found.lost.iter().partition(keeps_rows);
        if self.remove_undone_commits(&kept)? {
            return Err(Halt::Setback);
        }
        // The history starts here or earlier, and so does the part of the backup that could be left out.
        let based_at = found.history_start.max(coverage.backup.map(|backup| backup.copied_at).unwrap_or_default());
        self.tracker.rebuilt.progress = Progress { goal: found.end.csn, ..Progress::default() };
        let mut history =
            HistoryKeeper::new(found, found.lost_by_store().into_iter().map(|(store, _)| store).collect());
        history.keep(based_at);
        if let Some(backup) = &mut request.backup
            && emptied.iter().any(|lost| matches!(lost.damage, Damage::Behind(_)))
        {
            self.check_backup(&mut **backup, &mut history, based_at)?;
        }
        let witness = self.await_readers(&mut history, based_at)?;

        let mut loader = self.take_over(&emptied)?;
        let mut has_changed_rows = !coverage.is_complete;
        let mut position = based_at;
        if let (Some(backup), Some(usable), false) = (&mut request.backup, coverage.backup, emptied.is_empty()) {
            let mut shortened = Shortened {
                backup: &mut **backup,
                reach: usable.reach,
                needed_up_to: based_at,
                bound: self.short_bound()?,
                has_notice_of_loss: false,
            };
            let loaded = self.load_backup(&mut loader, &mut shortened, &mut history, based_at)?;
            position = position.max(loaded.min(found.end.csn));
            // A base from before a notice brings rows back that the database has since done without.
            has_changed_rows |= shortened.has_notice_of_loss;
        }
        if !coverage.is_complete {
            let copies = Vec::from_iter(kept.iter().chain(emptied.first()).map(|lost| lost.copy));
            let rows = gap::reserved_rows(found, &copies, self.tracker)?;
            ready(loader.load_rows(&found.io, &rows))?;
            for lost in &kept {
                gap::add_rows(found, lost, &rows)?;
            }
        }
        if !emptied.is_empty() {
            position = self.load_history(&mut loader, &mut history, position, &mut has_changed_rows)?;
        }
        has_changed_rows = has_changed_rows || self.has_notice_after(position)?;

        if !found.is_current()? {
            return Err(Halt::Setback);
        }
        if has_changed_rows {
            gap::note_loss(found, &mut self.tracker.rebuilt)?;
        }
        for lost in &emptied {
            self.put_into_service(
                lost.copy,
                loader.draft.header(lost.copy.partition),
                position,
                witness.max(loader.newest()),
            )?;
        }
        for lost in &kept {
            let header = lost.header.expect("an older copy has a header");
            self.put_into_service(lost.copy, header, found.history_start, witness.max(header.bound))?;
        }
        self.tracker.rebuilt.has_filled = true;
        self.finish(&mut history)
    }

    /// Takes the commits that a restore of the sequencer has undone out of these older copies. Returns whether any copy
    /// had such commits. The headers that the search has found are then out of date.
    fn remove_undone_commits(&self, older_copies: &[&Lost]) -> Result<bool, Error> {
        let Found { db, io, end, .. } = self.found;
        let mut had_undone_commits = false;
        for lost in older_copies {
            let (Damage::Behind(csn), Some(stored)) = (lost.damage, lost.header) else { continue };
            let position = Position { csn, writes: 0 };
            if stored.undoing.is_some() || (stored.timeline != end.timeline && stored.position != position) {
                let goal = Header { timeline: end.timeline, position, undoing: None, ..stored };
                ready(Examiner::new(db, io, lost.copy).undo(stored, goal, &mut 0))?;
                had_undone_commits = true;
            }
        }
        Ok(had_undone_commits)
    }

    /// Reads the whole backup, so that an older copy is not given up for a backup that turns out to be damaged.
    fn check_backup(
        &mut self,
        backup: &mut dyn BackupSource,
        history: &mut HistoryKeeper<'_>,
        based_at: CommitNumber,
    ) -> Result<(), Halt> {
        let mut count = 0_u64;
        let mut note = || -> Result<(), BoxError> {
            count += 1;
            if count.is_multiple_of(CHECKS_PER_REPORT) {
                history.keep_if_due(based_at);
                self.tracker.report_in_backup(Stage::Checking)?;
            }
            Ok(())
        };
        backup.read_rows(&mut |_, _| note()).map_err(halt_of)?;
        backup.read_entries(&mut |_| note()).map_err(halt_of)
    }

    /// The write pointer up to which every open transaction and every view sees all commits.
    fn short_bound(&self) -> Result<WritePointer, Error> {
        ready(self.found.io.short_bound())
    }

    /// Waits until every open transaction and every view sees the commits up to `based_at`, or will fail to read the
    /// rebuilt partitions. Returns a *witness* for the header's bound: a write pointer above the settled pointer of each
    /// snapshot that lacks one of these commits.
    ///
    /// A snapshot that sees a later entry sees these commits too, so the transaction of the next entry is a witness.
    /// So is the read pointer of a new snapshot, which serves if no entry follows.
    pub fn await_readers(
        &mut self,
        history: &mut HistoryKeeper<'_>,
        based_at: CommitNumber,
    ) -> Result<WritePointer, Halt> {
        let found = self.found;
        let io = &found.io;
        if based_at == CommitNumber(0) {
            return Ok(WritePointer(0));
        }
        let read_pointer = ready(io.snapshot())?.read_pointer;
        let mut looks = 0;
        loop {
            let witness = first_writer_after(found, based_at)?.map_or(read_pointer, |next| next.min(read_pointer));
            if self.short_bound()? >= witness {
                return Ok(witness);
            }
            if self.have_headers_changed()? {
                return Err(Halt::Setback);
            }
            if looks >= LOOKS_AT_BOUNDS && self.shut_out_readers(based_at, witness)? {
                return Ok(witness);
            }
            looks += 1;
            history.keep_if_due(based_at);
            self.tracker.report(Stage::Waiting)?;
            ready(io.pause(POLL));
        }
    }

    /// Makes the snapshots before `based_at` fail on the rebuilt partitions. Returns false, and does nothing, while a
    /// transaction up to `witness` is open, because the header's bound would then make new snapshots suspect too.
    fn shut_out_readers(&self, based_at: CommitNumber, witness: WritePointer) -> Result<bool, Halt> {
        let Found { db, io, .. } = self.found;
        let snapshot = ready(io.snapshot())?;
        if !self.found.is_current()? {
            return Err(Halt::Setback);
        } else if snapshot.settled() < witness {
            return Ok(false);
        }
        let bookmark = bookmarks::rebuilt_from(db.manifest.feed());
        match raise(&*io.sequencer, snapshot.id.boot, &bookmark, WritePointer(based_at.0)) {
            Ok(()) => Ok(true),
            // The sequencer has restarted since the snapshot, perhaps on another timeline.
            Err(StoreFailure::Refused(StoreRefusal::NotHandedOut { .. })) => Ok(false),
            Err(failure) => Err(Error::from(failure).into()),
        }
    }

    /// Makes these partitions empty drafts that only this attempt can write.
    fn take_over(&self, lost: &[&Lost]) -> Result<Loader, Halt> {
        let Found { db, io, .. } = self.found;
        let mut targets = Vec::new();
        for Lost { copy, header, damage } in lost {
            let header = match header.filter(|_| *damage != Damage::Missing) {
                Some(header) => header,
                // Any other header is that of a rebuild which has come in between.
                None => ready(io.add(copy.store, copy.partition, Header::replacement(Timeline(io.random()))))?
                    .filter(Header::is_replacement)
                    .ok_or(Halt::Setback)?,
            };
            let PartitionCopy { store, partition } = *copy;
            targets.push(Target { store, store_name: db.name_of(store), partition, header });
        }
        let takeover = Takeover {
            purpose: Purpose::Recovery,
            manifest: &db.manifest,
            settings: &db.settings,
            targets,
            is_known_empty: false,
        };
        let draft = ready(Draft::take_over::<Error>(io, takeover, async |_| Ok(())))?;
        Ok(Loader::new(db.manifest.clone(), draft, Follows::SameFeed))
    }

    /// Returns the last commit that was loaded.
    fn load_backup(
        &mut self,
        loader: &mut Loader,
        backup: &mut Shortened<'_>,
        history: &mut HistoryKeeper<'_>,
        based_at: CommitNumber,
    ) -> Result<CommitNumber, Halt> {
        let io = &self.found.io;
        let tracker = &mut *self.tracker;
        let mut note = |loaded: &Loaded| -> Result<(), BoxError> {
            let Loaded { rows, entries, position, .. } = *loaded;
            tracker.rebuilt.progress = Progress { rows, entries, position, ..tracker.rebuilt.progress };
            history.keep_if_due(based_at);
            tracker.report_in_backup(Stage::Backup)
        };
        let loaded = loader.load_source(io, backup, &|_| true, &mut note).map_err(halt_of)?;
        note(&loaded).map_err(halt_of)?;
        Ok(loaded.position)
    }

    /// Loads the entries after `position`, as far as every open transaction sees them. Returns the last of them.
    /// Sets `has_changed_rows` if it meets the notice of a loss.
    fn load_history(
        &mut self,
        loader: &mut Loader,
        history: &mut HistoryKeeper<'_>,
        mut position: CommitNumber,
        has_changed_rows: &mut bool,
    ) -> Result<CommitNumber, Halt> {
        let Found { db, io, end, .. } = self.found;
        loop {
            let bound = self.short_bound()?;
            let (mut entries, page) =
                ready(db.fetch(io, FeedPosition { csn: position, ..*end }, None))?.ok_or(Halt::Setback)?;
            *has_changed_rows |= entries.iter().any(is_notice);
            let fetched_count = entries.len();
            entries.truncate(entries.iter().take_while(|entry| entry.tx <= bound).count());
            ready(loader.load_entries(io, &entries, &|_| true))?;
            position = entries.last().map_or(position, |last| last.csn);
            let progress = &mut self.tracker.rebuilt.progress;
            progress.entries += entries.len() as u64;
            progress.position = position;
            progress.goal = page.last;
            history.keep_if_due(position);
            self.tracker.report(Stage::History)?;
            if entries.is_empty() || entries.len() < fetched_count || position >= page.last {
                return Ok(position);
            }
        }
    }

    /// Whether the notice of a loss is among the entries after `position`, which were too recent to be loaded.
    fn has_notice_after(&self, position: CommitNumber) -> Result<bool, Halt> {
        let Found { db, io, end, .. } = self.found;
        let mut after = FeedPosition { csn: position, ..*end };
        while after.csn < end.csn {
            let (entries, _) = ready(db.fetch(io, after, None))?.ok_or(Halt::Setback)?;
            if entries.iter().any(is_notice) {
                return Ok(true);
            }
            after.csn = entries.last().map_or(end.csn, |last| last.csn);
        }
        Ok(false)
    }

    /// Gives a partition a header that clients accept. From there, any applier brings the partition up to date.
    fn put_into_service(
        &self,
        copy: PartitionCopy,
        old: Header,
        csn: CommitNumber,
        bound: WritePointer,
    ) -> Result<(), Halt> {
        let Found { io, end, .. } = self.found;
        let header = Header { timeline: end.timeline, position: Position { csn, writes: 0 }, bound, undoing: None };
        // An applier may have advanced the partition before the store has read the header back.
        let after = ready(io.replace_header(copy.store, copy.partition, old, header))?;
        let is_in_service = after.is_some_and(|after| after.timeline == end.timeline && after.position.csn >= csn);
        if is_in_service { Ok(()) } else { Err(Halt::Setback) }
    }

    /// Applies the remaining entries, makes the partitions durable, and lets the sequencer shorten its tail.
    fn finish(&mut self, history: &mut HistoryKeeper<'_>) -> Result<(), Halt> {
        let Found { db, io, .. } = self.found;
        let end = ready(db.refresh(io))?;
        for (store, partitions) in self.found.lost_by_store() {
            ready(db.apply_store(io, store, end, None))?;
            let confirmation = ready(io.confirm(store, &partitions, 0, db.settings.confirm_wait))?;
            if confirmation.confirmed < confirmation.replicas {
                self.tracker.rebuilt.unconfirmed.push(db.name_of(store));
            }
        }
        history.keep(end.csn);
        // The background work of the running programs does the same a little later, and reports any failure.
        drop(ready(db.shorten_tail(io)));
        Ok(())
    }
}
