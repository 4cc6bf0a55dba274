//! Writes the rows of a copy into its files.
//!
//! A thread creates each file while the next one fills, so a slow upload does not keep the feed from being appended.

use std::error::Error;
use std::thread::{self, JoinHandle};

use seriatim_kv::Version;
use seriatim_kv::backup::Extent;
use seriatim_net::{Clock, SystemClock};
use seriatim_wire::SequencerId;

use crate::blocks::BlockWriter;
use crate::catalog::{Blocks, Catalog, Cause, CopyFile, Origin, Point, Stored, Stretch};
use crate::claim::Locked;
use crate::head::Head;
use crate::location::{Location, LocationError};
use crate::sweep::Sweeper;
use crate::writer::Writer;

/// The files of a copy that is under way.
pub struct CopyFiles {
    location: Location,
    blocks: BlockWriter,
    /// The thread that creates the last file. It returns false if the name is taken.
    creating: Option<JoinHandle<Result<bool, LocationError>>>,
}

impl CopyFiles {
    /// Makes the step that announces a copy. No sweep of this writer then removes its files.
    pub fn begin(writer: &mut Writer) -> Result<CopyFiles, Box<dyn Error>> {
        let number = writer.step().number + 1;
        writer.catalog.copying = Some(number);
        writer.save()?;
        let blocks = BlockWriter::after(Blocks::empty(number, Stored::Copy(0), writer.term()));
        Ok(CopyFiles { location: writer.location.clone(), blocks, creating: None })
    }

    pub fn rows(&self) -> u64 {
        self.blocks.written.records
    }

    /// Whether the rows that are in no file yet fill one.
    pub fn is_full(&self) -> bool {
        self.blocks.is_full()
    }

    /// Whether a file is being created, for which the next call that writes would wait.
    pub fn is_busy(&self) -> bool {
        self.creating.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    pub fn put_row(&mut self, row: &[u8], version: &Version) -> Result<(), String> {
        self.blocks.put_row(row, version)
    }

    /// Begins to create a file with the rows so far.
    pub fn write_file(&mut self) -> Result<(), Box<dyn Error>> {
        self.wait()?;
        let (content, part) = (self.blocks.take(), self.blocks.written.file_count());
        if content.is_empty() && part > 0 {
            return Ok(());
        }
        self.blocks.written.stored = Stored::Copy(part + 1);
        let (location, name) = (self.location.clone(), self.blocks.written.file(part).to_string());
        let create = move || location.create(&name, &content);
        self.creating = Some(thread::Builder::new().name("backup-copy".into()).spawn(create)?);
        Ok(())
    }

    fn wait(&mut self) -> Result<(), Box<dyn Error>> {
        let Some(thread) = self.creating.take() else { return Ok(()) };
        let is_created = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        if is_created { Ok(()) } else { Err(Locked::of(&self.location).into()) }
    }

    /// Makes all rows durable, and returns what the catalog may now list.
    pub fn finish(&mut self) -> Result<Blocks, Box<dyn Error>> {
        self.write_file()?;
        self.wait()?;
        Ok(self.blocks.written.clone())
    }

    /// Removes the files of a copy that has failed, because they may have filled the disk. A later sweep removes any
    /// that this call leaves.
    pub fn discard(mut self) {
        let _ = self.wait();
        let _ = self.blocks.written.files().try_for_each(|file| self.location.remove(&file.to_string()));
    }
}

/// Writes a new backup that has one copy and no entries. Until [`CopyWriter::finish`], the location has no moment that
/// could be restored, and a further `CopyWriter` starts over in it.
pub struct CopyWriter {
    writer: Writer,
    files: CopyFiles,
    newest: u64,
}

impl CopyWriter {
    /// The location must be missing or empty, or have only an unfinished copy.
    pub fn create(location: &Location) -> Result<CopyWriter, Box<dyn Error>> {
        let check_is_new = |catalog: &Catalog| match catalog.restorable().next() {
            Some(_) => Err(format!("{location} has a backup already: choose a new directory")),
            None => Ok(()),
        };
        // Opening the writer displaces the writer of a bucket, so the check also comes before.
        let head = Head::load(location)?;
        head.iter().try_for_each(|head| check_is_new(&head.catalog))?;
        let opened = Writer::open(location, head.map(|head| head.step), None, fastrand::u64(..))?;
        let mut writer = opened.ok_or_else(|| Locked::of(location))?;
        check_is_new(&writer.catalog)?;
        if !writer.catalog.stretches.is_empty() {
            writer.remove_last_stretch();
        }
        let files = CopyFiles::begin(&mut writer)?;
        Sweeper::default().sweep_all(&writer)?;
        Ok(CopyWriter { writer, files, newest: 0 })
    }

    /// Adds a row. The reserved rows must come first.
    pub fn push(&mut self, row: &[u8], version: &Version) -> Result<(), String> {
        self.newest = self.newest.max(version.pointer.0);
        self.files.put_row(row, version)?;
        if self.files.is_full() {
            self.files.write_file().map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Makes the backup durable. Its only moment is `extent.copied_at`, which gets the present time. `served_id` is the
    /// ID by which clients knew the database.
    pub fn finish(mut self, extent: Extent, served_id: Option<SequencerId>) -> Result<(), Box<dyn Error>> {
        let of = Point { commit: extent.copied_at.csn.0, at_ms: SystemClock::default().wall_ms() };
        let newest = self.newest.max(extent.newest.0);
        let copy = CopyFile { blocks: self.files.finish()?, start_commit: of.commit, of, newest, holders: None };
        let origin = Origin::new(extent.database, extent.partitions, served_id);
        let stretch = Stretch::new(Cause::First, origin, extent.copied_at.timeline.0, of);
        self.writer.catalog.stretches.push(Stretch { copies: vec![copy], ..stretch });
        self.writer.catalog.copying = None;
        self.writer.save()
    }
}
