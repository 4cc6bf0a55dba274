//! Reads a backup as of one moment.
//!
//! [`Backup::at`] chooses the newest copy before the moment, and verifies that copy and the entries up to the moment.
//! So a restore learns of damage before it has written anything. If the copy is damaged, an older copy and more entries
//! serve as well.
//!
//! **Beside a writer.** Readers take no lock. A writer never changes the bytes that a catalog has listed, but may prune
//! a file. A [`Source`] keeps its files open, and so is not affected. If a file goes before it is opened, the reader
//! starts over with the new catalog.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::{Path, PathBuf};

use seriatim_console::output::note;
use seriatim_core::WritePointer;
use seriatim_kv::BoxError;
use seriatim_kv::backup::{BackupSource, EachEntry, EachRow, Extent};
use seriatim_values::format::utc;

use super::blocks::BlockFile;
use super::catalog::{CATALOG, Catalog, CopyFile, Point, SPARE_CATALOG, Stretch, is_backup};
use super::moment::Moment;
use super::ranges::{self, Damage};
use crate::directory::require_directory;
use crate::files::{Damaged, MANIFEST};
use crate::lead::Lead;
use crate::progress::Progress;

/// The directory of a backup, with its catalog as of the time at which it was opened.
pub struct Backup {
    directory: PathBuf,
    catalog: Catalog,
}

/// A backup as of one moment.
pub struct Source {
    extent: Extent,
    at_ms: u64,
    lead: Lead,
    date_lead: Lead,
    rows: u64,
    entries: u64,
    copy: BlockFile,
    /// The entries up to this commit precede the copy.
    start_commit: u64,
    files: Vec<BlockFile>,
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

/// `?` cannot drop the bounds of a boxed error.
fn widen(error: BoxError) -> Box<dyn Error> {
    error
}

impl Backup {
    /// Whether a directory has a backup of this kind, and not one of the older kind with a single moment.
    pub fn is_in(directory: &Path) -> bool {
        is_backup(directory)
    }

    /// Whether a directory has a backup whose first copy is not finished.
    pub(crate) fn is_unfinished(directory: &Path) -> bool {
        is_backup(directory) && Catalog::read(directory).is_ok_and(|catalog| catalog.restorable().next().is_none())
    }

    /// Reads the catalog. The error is a [`Damaged`] if both the catalog and its spare are damaged.
    pub fn open(directory: &Path) -> Result<Backup, Box<dyn Error>> {
        require_directory(directory)?;
        let shown = directory.display();
        if !is_backup(directory) {
            let why = if directory.join(MANIFEST).exists() {
                format!(
                    "{shown} is a backup of the older kind, which has a single moment and no feed: restore it with \
                     `seriatim tables restore`, or take a new one with `seriatim tables backup --to DIR --keep 7d`"
                )
            } else {
                format!("{shown} has no {CATALOG}: name a directory that `seriatim tables backup` has written")
            };
            return Err(why.into());
        }
        let catalog = Catalog::read(directory)?;
        if catalog.restorable().next().is_none() {
            return Err(format!(
                "the first copy of the backup in {shown} is not finished: wait for it, or run `seriatim tables backup \
                 --to {shown}` again"
            )
            .into());
        }
        Ok(Backup { directory: directory.to_owned(), catalog })
    }

    /// The ID of the database.
    pub fn database(&self) -> u64 {
        self.catalog.database
    }

    /// The number of the database's partitions.
    pub fn partitions(&self) -> usize {
        self.catalog.partitions
    }

    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Finds the files that are missing or too short, and with `reads_all` those that have any damage. Returns them with
    /// the backup that lists them, which is a newer one if a writer has pruned meanwhile.
    pub fn inspect(self, reads_all: bool) -> Result<(Backup, Damage), Box<dyn Error>> {
        let mut damage = Damage::new();
        let mut progress = Progress::new();
        for stretch in self.catalog.restorable() {
            for copy in stretch.copies.iter().filter(|copy| reads_all || !copy.is_whole(&self.directory)) {
                match self.verify_copy(copy, &mut progress) {
                    Ok(_) => {}
                    Err(error) if error.is::<Damaged>() => drop(damage.insert(copy.name(), None)),
                    Err(error) => return Err(widen(error)),
                }
            }
            for listed in stretch.entries.iter().filter(|file| reads_all || !file.is_whole(&self.directory)) {
                let mut last_intact = None;
                let read = BlockFile::open(self.directory.join(listed.name()), listed.blocks).and_then(|file| {
                    file.read_entries(&mut |entry| {
                        last_intact = Some(Point { commit: entry.csn.0, at_ms: entry.at_ms });
                        if progress.is_due() {
                            progress.draw(&format!("verifying commit {} of {}", entry.csn.0, stretch.end.commit));
                        }
                        Ok(true)
                    })
                });
                match read {
                    Ok(_) => {}
                    Err(error) if error.is::<Damaged>() => drop(damage.insert(listed.name(), last_intact)),
                    Err(error) => return Err(widen(error)),
                }
            }
        }
        // Reading all again might never end beside a writer, so the files that it has added since stay unread.
        let backup = self.after_pruning(&damage).unwrap_or(self);
        let files = backup.catalog.stretches.iter().flat_map(Stretch::files);
        let listed = BTreeSet::from_iter(files.map(|(name, _)| name));
        damage.retain(|name, _| listed.contains(name));
        for name in [CATALOG, SPARE_CATALOG] {
            if Catalog::read_file(&backup.directory, name).is_err() {
                damage.insert(name.to_owned(), None);
            }
        }
        Ok((backup, damage))
    }

    /// Whether a moment is later than the last moment that the backup has.
    pub fn ends_before(&self, moment: &Moment) -> bool {
        let newest = self.catalog.restorable().next_back().expect("an open backup has a copy");
        match *moment {
            Moment::End => false,
            Moment::Time(at_ms) => Limit::Time(at_ms).is_after(newest.end),
            Moment::Commit(commit) => Limit::Commit(commit).is_after(newest.end),
            Moment::Position(position) => {
                position.timeline.0 == newest.timeline && Limit::Commit(position.csn.0).is_after(newest.end)
            }
        }
    }

    /// The backup as of a moment. The error is a [`Damaged`] if the moment needs a damaged file.
    pub fn at(&self, moment: &Moment) -> Result<Source, Box<dyn Error>> {
        let mut damage = Damage::new();
        let found = self.find(moment, &mut damage)?;
        if !damage.is_empty()
            && let Some(newer) = self.after_pruning(&damage)
        {
            return newer.at(moment);
        }
        let Some(source) = found else { return Err(self.damaged(&damage).into()) };
        for name in damage.keys() {
            note!("seriatim: {} is damaged, so an older copy is used", self.directory.join(name).display());
        }
        Ok(source)
    }

    /// The backup as it is now, if a writer has pruned a file that seemed damaged.
    fn after_pruning(&self, damage: &Damage) -> Option<Backup> {
        let newer = Backup::open(&self.directory).ok()?;
        let listed = newer.catalog.stretches.iter().flat_map(Stretch::files);
        let still_listed = listed.filter(|(name, _)| damage.contains_key(name)).count();
        (still_listed < damage.len()).then_some(newer)
    }

    /// The error for damaged files, which tells the moments that do not need them.
    fn damaged(&self, damage: &Damage) -> Damaged {
        let (name, _) = damage.last_key_value().expect("a file is damaged");
        let advice = match ranges::describe(&self.catalog, damage) {
            Some(ranges) => format!("use an intact copy of it, or choose a moment that does not need it: {ranges}"),
            None => "every moment needs it, so use an intact copy of it, or another backup".into(),
        };
        Damaged { file: self.directory.join(name), advice }
    }

    /// Returns `None` if the files in `damage` leave no way to the moment.
    fn find(&self, moment: &Moment, damage: &mut Damage) -> Result<Option<Source>, Box<dyn Error>> {
        let (stretch, limit) = self.locate(moment)?;
        let mut progress = Progress::new();
        for copy in stretch.copies.iter().rev().filter(|copy| limit.includes(copy.of)) {
            match self.verify_copy(copy, &mut progress) {
                Ok(file) => return self.add_entries(stretch, copy, file, limit, damage).map_err(widen),
                Err(error) if error.is::<Damaged>() => drop(damage.insert(copy.name(), None)),
                Err(error) => return Err(widen(error)),
            }
        }
        Ok(None)
    }

    fn verify_copy(&self, copy: &CopyFile, progress: &mut Progress) -> Result<BlockFile, BoxError> {
        let file = BlockFile::open(self.directory.join(copy.name()), copy.blocks)?;
        let step = format!("verifying {}", copy.name());
        file.verify(&mut |bytes| {
            let rows = (u128::from(copy.blocks.records) * u128::from(bytes) / u128::from(copy.blocks.bytes)) as u64;
            progress.bar(&step, rows, || Some((bytes, copy.blocks.bytes)));
        })?;
        Ok(file)
    }

    /// Reads the entries after a verified copy, to find the last one within the limit.
    fn add_entries(
        &self,
        stretch: &Stretch,
        copy: &CopyFile,
        copy_file: BlockFile,
        limit: Limit,
        damage: &mut Damage,
    ) -> Result<Option<Source>, BoxError> {
        let mut last = copy.of;
        let mut newest = WritePointer(copy.newest);
        let mut entries = 0;
        let mut files = Vec::new();
        // The copy needs the entries up to its end, even if a clock that went back has dated them after the limit.
        let is_needed = |entry: Point| entry.commit <= copy.of.commit || limit.includes(entry);
        for listed in stretch.entries_after(copy).iter().take_while(|listed| is_needed(listed.first)) {
            let mut last_intact = None;
            let read = BlockFile::open(self.directory.join(listed.name()), listed.blocks).and_then(|file| {
                let wants_more = file.read_entries(&mut |entry| {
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
                })?;
                files.push(file);
                Ok(wants_more)
            });
            match read {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) if error.is::<Damaged>() => {
                    damage.insert(listed.name(), last_intact);
                    return Ok(None);
                }
                Err(error) => return Err(error),
            }
        }
        let end = match limit {
            Limit::Commit(commit) if commit == stretch.end.commit => stretch.end,
            Limit::Commit(commit) => Point { commit, ..last },
            Limit::Time(at_ms) => Point { at_ms, ..last },
        };
        let extent = Extent {
            database: self.catalog.database,
            partitions: self.catalog.partitions,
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
            rows: copy.blocks.records,
            entries,
            copy: copy_file,
            start_commit: copy.start_commit,
            files,
        }))
    }

    /// Finds the stretch that has a moment.
    fn locate(&self, moment: &Moment) -> Result<(&Stretch, Limit), String> {
        let mut stretches = Vec::from_iter(self.catalog.restorable());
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
                stretches.retain(|stretch| stretch.timeline == position.timeline.0);
                (Limit::Commit(position.csn.0), format!("position {position}"))
            }
        };
        let having = Vec::from_iter(stretches.iter().copied().filter(|stretch| limit.is_in(stretch)));
        match (&having[..], limit) {
            ([], _) => Err(self.explain_absence(&stretches, limit, &wanted)),
            ([older, .., newer], Limit::Commit(commit)) if older.timeline != newer.timeline => Err(format!(
                "the sequencer was restored, so the backup has {wanted} more than once: name the position {} from \
                 before the restore, or {} from after it",
                older.position(commit),
                newer.position(commit)
            )),
            ([.., stretch], _) => Ok((*stretch, limit)),
        }
    }

    /// Says why none of `stretches` has a moment, and names the nearest moments.
    fn explain_absence(&self, stretches: &[&Stretch], limit: Limit, wanted: &str) -> String {
        let shown = self.directory.display();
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
        self.rows
    }

    /// The number of entries between the copy's start and the moment.
    pub fn entries(&self) -> u64 {
        self.entries
    }
}

impl BackupSource for Source {
    fn extent(&self) -> Extent {
        self.extent
    }

    fn read_rows(&mut self, each: EachRow<'_>) -> Result<(), BoxError> {
        self.copy.read_rows(each)
    }

    fn read_entries(&mut self, each: EachEntry<'_>) -> Result<(), BoxError> {
        // The count stops the read before a later block, which may be damaged.
        let mut left = self.entries;
        for file in &self.files {
            if left == 0 {
                break;
            }
            file.read_entries(&mut |entry| {
                if entry.csn.0 > self.start_commit {
                    each(entry)?;
                    left -= 1;
                }
                Ok(left > 0)
            })?;
        }
        Ok(())
    }
}
