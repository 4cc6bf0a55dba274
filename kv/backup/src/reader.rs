//! Reads a backup as of one moment.
//!
//! [`Backup::at`] chooses the newest copy before the moment, and verifies that copy and the entries up to the moment.
//! So a restore learns of damage before it has written anything. If the copy is damaged, an older copy and more entries
//! serve as well.
//!
//! **Beside a writer.** A writer never changes a file, but may prune one. In a directory, a [`Source`] keeps the writer
//! from removing files. If a file goes before that, the reader starts over with the new catalog.

use std::collections::BTreeMap;
use std::error::Error;

use seriatim_core::WritePointer;
use seriatim_kv::BoxError;
use seriatim_kv::backup::{BackupSource, EachEntry, EachRow, Extent};
use seriatim_values::format::utc;

use crate::blocks::{BlockReader, Record};
use crate::catalog::{Blocks, Catalog, CopyFile, Damage, Origin, Point, Stretch};
use crate::files::{Damaged, MANIFEST};
use crate::head::Head;
use crate::holders::Holders;
use crate::lead::Lead;
use crate::location::{Location, Names, ReadersLock};
use crate::moment::Moment;
use crate::names::{FORMAT_FILE, FileName, OLD_SPARE_CATALOG};
use crate::observer::Observer;
use crate::paths::require_directory;
use crate::ranges;
use crate::saved_feed::SavedFeed;

/// A backup, with its catalog as of the time at which it was opened.
pub struct Backup {
    location: Location,
    head: Head,
}

/// A backup as of one moment.
pub struct Source {
    extent: Extent,
    at_ms: u64,
    lead: Lead,
    date_lead: Lead,
    entries: u64,
    location: Location,
    stretch: Stretch,
    copy: CopyFile,
    holders: Option<Holders>,
    _lock: Option<ReadersLock>,
}

/// Where the entries for a moment end.
#[derive(Clone, Copy)]
enum Limit {
    Commit(u64),
    Time(u64),
}

impl Limit {
    fn includes(self, point: Point) -> bool {
        match self {
            Limit::Commit(commit) => point.commit <= commit,
            Limit::Time(at_ms) => point.at_ms <= at_ms,
        }
    }

    fn is_after(self, point: Point) -> bool {
        match self {
            Limit::Commit(commit) => commit > point.commit,
            Limit::Time(at_ms) => at_ms > point.at_ms,
        }
    }

    fn is_in(self, stretch: &Stretch) -> bool {
        self.includes(stretch.copies[0].of) && !self.is_after(stretch.end)
    }
}

/// The result of a read. If the read has met a damaged file, the file is noted in `damage`, with the last intact entry.
fn unless_damaged<T>(
    read: Result<T, BoxError>,
    damage: &mut Damage,
    last_intact: Option<Point>,
) -> Result<Option<T>, Box<dyn Error>> {
    let error = match read {
        Ok(value) => return Ok(Some(value)),
        Err(error) => error,
    };
    let Some(damaged) = error.downcast_ref::<Damaged>() else { return Err(error) };
    damage.insert(damaged.name(), last_intact);
    Ok(None)
}

fn keep_newer(known: &mut Option<Holders>, other: Holders) {
    if known.as_ref().is_none_or(|known| known.commit <= other.commit) {
        *known = Some(other);
    }
}

impl Backup {
    /// Whether a location may have a backup of this kind, and not one of the older kind with a single moment.
    pub fn is_in(location: &Location) -> bool {
        let is_known = |name: &str| [FORMAT_FILE, OLD_SPARE_CATALOG].contains(&name) || FileName::parse(name).is_some();
        let has_known_file =
            || location.list(Names::default()).is_ok_and(|all| all.iter().any(|of| is_known(&of.name)));
        location.is_bucket() || has_known_file()
    }

    /// Whether a location has a backup whose first copy is not finished.
    pub fn is_unfinished(location: &Location) -> bool {
        Head::load(location).is_ok_and(|head| head.is_some_and(|head| head.catalog.restorable().next().is_none()))
    }

    /// Reads the catalog. The error is a [`Damaged`] if no catalog and no spare can be read.
    pub fn open(location: &Location) -> Result<Backup, Box<dyn Error>> {
        location.directory().map_or(Ok(()), require_directory)?;
        let Some(head) = Head::load(location)? else {
            let why = if location.read(MANIFEST, 0, 1)?.is_some() {
                format!(
                    "{location} is a backup of the older kind, which has a single moment and no feed: restore it from a \
                     directory with `seriatim tables restore`, or take a new one with `seriatim tables backup --to DIR \
                     --keep 7d`"
                )
            } else {
                format!("{location} has no {FORMAT_FILE}: name a place that `seriatim tables backup` has written")
            };
            return Err(why.into());
        };
        if head.catalog.restorable().next().is_none() {
            return Err(match head.unreadable.first() {
                Some(name) => location.damaged(name).into(),
                None => format!(
                    "the first copy of the backup in {location} is not finished: wait for it, or repeat the command that \
                     has begun it, such as `seriatim tables backup --to {location}`"
                )
                .into(),
            });
        }
        Ok(Backup { location: location.clone(), head })
    }

    fn newest(&self) -> &Stretch {
        self.catalog().restorable().next_back().expect("an open backup has a copy")
    }

    /// The ID of the database. Older moments may be of a database that this one has replaced.
    pub fn database(&self) -> u64 {
        self.newest().origin.database
    }

    /// The database that writes the backup now, even if its first copy is not finished.
    pub fn owner(&self) -> Origin {
        self.catalog().stretches.last().expect("an open backup has a stretch").origin
    }

    /// The time that the database's write pointers had reached at the end of the backup.
    pub fn last_pointer_ms(&self) -> u64 {
        let last = self.catalog().stretches.last().expect("an open backup has a stretch");
        last.leads.at(last.end.at_ms).database_time(last.end.at_ms)
    }

    /// The number of the database's partitions.
    pub fn partitions(&self) -> usize {
        self.newest().origin.partitions
    }

    pub fn catalog(&self) -> &Catalog {
        &self.head.catalog
    }

    fn lock(&self) -> Option<ReadersLock> {
        self.location.directory().and_then(ReadersLock::take)
    }

    /// Finds the files that are missing or too short, and with `reads_all` those that have any damage. Returns them with
    /// the backup that lists them, which is a newer one if a writer has pruned meanwhile.
    pub fn inspect(self, reads_all: bool, observer: &mut dyn Observer) -> Result<(Backup, Damage), Box<dyn Error>> {
        let _lock = self.lock();
        let listed = self.location.list(Names::default())?.into_iter();
        let sizes = BTreeMap::from_iter(listed.filter_map(|file| Some((FileName::parse(&file.name)?, file.bytes))));
        let is_suspect = |blocks: &Blocks| {
            reads_all || blocks.lacking_in(&sizes).is_some() || blocks.damage_in(&self.catalog().damage).is_some()
        };
        let mut damage = Damage::new();
        for stretch in self.catalog().restorable() {
            for copy in stretch.copies.iter().filter(|copy| is_suspect(&copy.blocks)) {
                unless_damaged(self.verify_copy(copy, observer), &mut damage, None)?;
            }
            for listed in stretch.entries.iter().filter(|file| is_suspect(&file.blocks)) {
                let mut last_intact = None;
                let read = BlockReader::new(&self.location, &listed.blocks).read_records(&mut |record| {
                    let Record::Entry(entry) = record else { return Ok(true) };
                    last_intact = Some(Point { commit: entry.csn.0, at_ms: entry.at_ms });
                    observer.commits("verifying", entry.csn.0, stretch.end.commit);
                    Ok(true)
                });
                unless_damaged(read, &mut damage, last_intact)?;
            }
        }
        let of_head = self.head.damaged_files(&self.location)?;
        damage.extend(of_head.into_iter().map(|name| (name, None)));
        // Reading all again might never end beside a writer, so the files that it has added since stay unread.
        let Some(newer) = self.after_pruning(&damage) else { return Ok((self, damage)) };
        damage.retain(|name, _| newer.catalog().lists(name));
        damage.extend(newer.head.damaged_files(&newer.location)?.into_iter().map(|name| (name, None)));
        Ok((newer, damage))
    }

    /// Whether a moment is later than the last moment that the backup has.
    pub fn ends_before(&self, moment: &Moment) -> bool {
        let newest = self.newest();
        match *moment {
            Moment::End => false,
            Moment::Time(at_ms) => Limit::Time(at_ms).is_after(newest.end),
            Moment::Commit(commit) => Limit::Commit(commit).is_after(newest.end),
            Moment::Position(position) => {
                newest.is_on(position.timeline) && Limit::Commit(position.csn.0).is_after(newest.end)
            }
        }
    }

    /// The backup as of a moment. The error is a [`Damaged`] if the moment needs a damaged file.
    pub fn at(&self, moment: &Moment, observer: &mut dyn Observer) -> Result<Source, Box<dyn Error>> {
        let lock = self.lock();
        let mut damage = Damage::new();
        if *moment == Moment::End || self.ends_before(moment) {
            // The backup has gone further than the state that can be read.
            damage.extend(self.head.unreadable.iter().map(|name| (name.clone(), None)));
        }
        let found = if damage.is_empty() { self.find(moment, &mut damage, observer)? } else { None };
        if let Some(newer) = self.after_pruning(&damage) {
            return newer.at(moment, observer);
        }
        let Some(source) = found else { return Err(self.damaged(&damage).into()) };
        for name in damage.keys() {
            let file = self.location.damaged(name).file;
            observer.note(&format!("{} is damaged, so an older copy is used", file.display()));
        }
        Ok(Source { _lock: lock, ..source })
    }

    /// The backup as it is now, if a writer has given up a file that seemed damaged.
    fn after_pruning(&self, damage: &Damage) -> Option<Backup> {
        damage.first_key_value()?;
        let newer = Backup::open(&self.location).ok().filter(|newer| newer.head.step != self.head.step)?;
        let is_needed = |name: &String| newer.catalog().lists(name) || newer.head.unreadable.contains(name);
        (!damage.keys().all(is_needed)).then_some(newer)
    }

    /// The error for damaged files, which tells the moments that do not need them.
    fn damaged(&self, damage: &Damage) -> Damaged {
        let (name, _) = damage.last_key_value().expect("a file is damaged");
        let advice = match ranges::describe(self.catalog(), damage) {
            Some(ranges) => format!("use an intact copy of it, or choose a moment that does not need it: {ranges}"),
            None => "every moment needs it, so use an intact copy of it, or another backup".into(),
        };
        Damaged { advice, ..self.location.damaged(name) }
    }

    /// Returns `None` if the files in `damage` leave no way to the moment.
    fn find(
        &self,
        moment: &Moment,
        damage: &mut Damage,
        observer: &mut dyn Observer,
    ) -> Result<Option<Source>, Box<dyn Error>> {
        let (stretch, limit) = self.locate(moment)?;
        for copy in stretch.copies.iter().rev().filter(|copy| limit.includes(copy.of)) {
            if unless_damaged(self.verify_copy(copy, observer), damage, None)?.is_some() {
                return self.add_entries(stretch, copy, limit, damage);
            }
        }
        Ok(None)
    }

    /// Verifies all checksums of a copy, without decompressing anything.
    fn verify_copy(&self, copy: &CopyFile, observer: &mut dyn Observer) -> Result<(), BoxError> {
        let (&Blocks { records, bytes, .. }, step) = (&copy.blocks, format!("verifying {}", copy.name()));
        let mut reader = BlockReader::new(&self.location, &copy.blocks);
        while reader.next_block()?.is_some() {
            let rows = (u128::from(records) * u128::from(reader.offset()) / u128::from(bytes)) as u64;
            observer.rows(&step, rows, Some((reader.offset(), bytes)));
        }
        Ok(())
    }

    /// Reads the entries after a verified copy, to find the last one within the limit.
    fn add_entries(
        &self,
        stretch: &Stretch,
        copy: &CopyFile,
        limit: Limit,
        damage: &mut Damage,
    ) -> Result<Option<Source>, Box<dyn Error>> {
        let mut last = copy.of;
        let mut newest = WritePointer(copy.newest);
        let mut entries = 0;
        let mut holders = copy.holders.clone();
        // The copy needs the entries up to its end, even if a clock that went back has dated them after the limit.
        let is_needed = |entry: Point| entry.commit <= copy.of.commit || limit.includes(entry);
        for listed in stretch.entries_after(copy).iter().take_while(|listed| is_needed(listed.first)) {
            let mut last_intact = None;
            let read = BlockReader::new(&self.location, &listed.blocks).read_records(&mut |record| {
                let entry = match record {
                    Record::Entry(entry) => entry,
                    Record::Holders(later) => {
                        keep_newer(&mut holders, later);
                        return Ok(true);
                    }
                };
                let point = Point { commit: entry.csn.0, at_ms: entry.at_ms };
                last_intact = Some(point);
                if point.commit <= copy.start_commit {
                    return Ok(true);
                }
                if !is_needed(point) {
                    return Ok(false);
                }
                last = Point { commit: point.commit.max(last.commit), at_ms: point.at_ms.max(last.at_ms) };
                newest = newest.max(entry.tx);
                entries += 1;
                Ok(!matches!(limit, Limit::Commit(commit) if commit == point.commit))
            });
            match unless_damaged(read, damage, last_intact)? {
                Some(true) => {}
                Some(false) => break,
                None => return Ok(None),
            }
        }
        let end = match limit {
            Limit::Commit(commit) if commit == stretch.end.commit => stretch.end,
            Limit::Commit(commit) => Point { commit, ..last },
            Limit::Time(at_ms) => Point { at_ms, ..last },
        };
        if let Some(at_end) = stretch.holders.clone().filter(|at_end| at_end.commit <= end.commit) {
            keep_newer(&mut holders, at_end);
        }
        let extent = Extent {
            database: stretch.origin.database,
            partitions: stretch.origin.partitions,
            copied_at: stretch.position(copy.of.commit),
            end: stretch.position(end.commit),
            newest,
        };
        Ok(Some(Source {
            extent,
            at_ms: end.at_ms,
            // A salvaged backup has no measurements, but its newest pointer shows the least possible lead.
            lead: stretch.leads.at(end.at_ms).max(Lead::between(newest, end.at_ms)),
            date_lead: stretch.date_leads.at(end.at_ms),
            entries,
            location: self.location.clone(),
            stretch: stretch.clone(),
            copy: copy.clone(),
            holders,
            _lock: None,
        }))
    }

    /// Finds the stretch that has a moment.
    fn locate(&self, moment: &Moment) -> Result<(&Stretch, Limit), String> {
        let mut stretches = Vec::from_iter(self.catalog().restorable());
        let newest = *stretches.last().expect("an open backup has a copy");
        let (limit, wanted) = match *moment {
            Moment::End => return Ok((newest, Limit::Commit(newest.end.commit))),
            Moment::Time(at_ms) => {
                if self.ends_before(moment) {
                    // An older stretch can have such a time only by a clock that was wrong.
                    stretches = vec![newest];
                }
                (Limit::Time(at_ms), utc(at_ms))
            }
            Moment::Commit(commit) => (Limit::Commit(commit), format!("commit {commit}")),
            Moment::Position(position) => {
                stretches.retain(|stretch| stretch.is_on(position.timeline));
                (Limit::Commit(position.csn.0), format!("position {position}"))
            }
        };
        let having = Vec::from_iter(stretches.iter().copied().filter(|stretch| limit.is_in(stretch)));
        match (&having[..], limit) {
            ([], _) => Err(self.explain_absence(&stretches, limit, &wanted)),
            ([older, .., newer], Limit::Commit(commit)) if older.timeline != newer.timeline => Err(format!(
                "the database was restored, so the backup has {wanted} more than once: name the position {} from \
                 before the restore, or {} from after it",
                older.position(commit),
                newer.position(commit)
            )),
            ([.., newest], Limit::Time(at_ms)) => {
                Ok((having.iter().rfind(|stretch| !stretch.has_skipped(at_ms)).unwrap_or(newest), limit))
            }
            ([.., newest], Limit::Commit(_)) => Ok((newest, limit)),
        }
    }

    /// Says why none of `stretches` has a moment, and names the nearest moments.
    fn explain_absence(&self, stretches: &[&Stretch], limit: Limit, wanted: &str) -> String {
        let shown = &self.location;
        let name =
            |stretch: &Stretch, point: Point| format!("{} ({})", utc(point.at_ms), stretch.position(point.commit));
        let before = stretches.iter().rev().find(|stretch| limit.is_after(stretch.end));
        let after = stretches.iter().find(|stretch| !limit.includes(stretch.copies[0].of));
        let before = before.map(|stretch| name(stretch, stretch.end));
        let after = after.map(|stretch| name(stretch, stretch.copies[0].of));
        match (before, after) {
            (Some(before), Some(after)) => format!(
                "the backup in {shown} has a gap at {wanted}: choose one of the nearest moments, {before} and {after}"
            ),
            (Some(before), None) => format!(
                "the backup in {shown} ends at {before}, before {wanted}: choose an earlier moment, or bring the backup \
                 up to date with `seriatim tables backup --to {shown}`"
            ),
            (None, Some(after)) => {
                format!("the backup in {shown} begins at {after}, after {wanted}: choose a later moment")
            }
            (None, None) => format!(
                "the backup in {shown} lacks the timeline of {wanted}: `seriatim tables backups {shown}` lists its \
                 positions"
            ),
        }
    }
}

impl Source {
    /// A time at which the database had this state, in ms since the Unix epoch.
    pub fn at_ms(&self) -> u64 {
        self.at_ms
    }

    /// How far the database's time was ahead of [`Source::at_ms`].
    pub fn lead(&self) -> Lead {
        self.lead
    }

    /// How far [`Source::at_ms`] was ahead of the clock of the machine that took the backup.
    pub fn date_lead(&self) -> Lead {
        self.date_lead
    }

    /// The number of rows in the copy.
    pub fn rows(&self) -> u64 {
        self.copy.blocks.records
    }

    /// The number of entries between the copy's start and the moment.
    pub fn entries(&self) -> u64 {
        self.entries
    }

    /// The feed's readers at the moment, with their entries. The call verifies the entries from before the copy.
    pub fn feed(&self) -> Result<SavedFeed, Box<dyn Error>> {
        let commits = (self.copy.start_commit, self.extent.end.csn.0);
        SavedFeed::verify(&self.location, &self.stretch, self.holders.clone(), commits).map_err(|error| error as _)
    }
}

impl BackupSource for Source {
    fn extent(&self) -> Extent {
        self.extent
    }

    fn read_rows(&mut self, each: EachRow<'_>) -> Result<(), BoxError> {
        BlockReader::new(&self.location, &self.copy.blocks).read_rows(each)
    }

    fn read_entries(&mut self, each: EachEntry<'_>) -> Result<(), BoxError> {
        // The count stops the read before a later block, which may be damaged.
        let mut left = self.entries;
        for file in self.stretch.entries_after(&self.copy) {
            if left == 0 {
                break;
            }
            BlockReader::new(&self.location, &file.blocks).read_records(&mut |record| {
                if let Record::Entry(entry) = record
                    && entry.csn.0 > self.copy.start_commit
                {
                    each(&entry)?;
                    left -= 1;
                }
                Ok(left > 0)
            })?;
        }
        Ok(())
    }
}
