//! Makes the steps of a backup.
//!
//! **Durability.** A step's file is created last, after the copy, the merged file and the catalog that the step refers
//! to. Files are removed only after a step without them. So a kill or a power cut leaves the old state or the new one,
//! each with all its files. A copy of the backup may lack its newest steps, and would look like an older backup. So the
//! writer *marks* a confirmed step as the end, with an empty file.
//!
//! **Concurrency.** In a directory, a writer holds a lock. A bucket has no locks: there, a writer that finds a later
//! term has been displaced, and stops. `claim.rs` says why that is safe.
//!
//! **Merging.** The entries of up to [`STEPS_PER_FILE`] steps form one chain of blocks. When the chain ends and is small,
//! it is written again as one file, so that a restore needs few requests.

use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::json;
use seriatim_core::feed::FeedPiece;
use seriatim_kv::backup::{HOLDER_PREFIX, Tap};

use crate::blocks::{BlockReader, BlockWriter, FILE_BYTES};
use crate::catalog::{Blocks, Catalog, EntriesFile, FORMAT, Point, Stored, Stretch, encode_line};
use crate::claim::{Claim, Locked};
use crate::files::MANIFEST;
use crate::head::{CatalogFile, Changes, Head, Header, read_json};
use crate::holders::Holders;
use crate::location::{Location, LocationError, Names, WritersLock};
use crate::names::{CatalogId, FORMAT_FILE, FileName, OLD_SPARE_CATALOG, StepId, Term};
use crate::paths::{check_empty_except, data_directory_around};

/// A file of entries ends after this many steps. With a step every second, a week has about 2 000 such files.
pub const STEPS_PER_FILE: u64 = 300;
/// A writer that stays marks its steps at most this often, because each mark costs a bucket an upload.
const MARK_END_EVERY: Duration = Duration::from_secs(5);
/// The most characters of the location's name that go into the name of the backup's holder.
const NAME_CHARACTERS_MAX: usize = 32;

/// The writer of a backup. After any failure it must be dropped, because its catalog may be ahead of the files.
pub struct Writer {
    pub location: Location,
    lock: Option<WritersLock>,
    claim: Claim,
    /// The catalog that [`Writer::save`] writes.
    pub catalog: Catalog,
    /// The ID that the steps show. `None` tells other writers that they need not wait for this one.
    pub id: Option<u64>,
    /// The last step, which is of an earlier term until this writer has confirmed one.
    step: StepId,
    /// Whether a writer of format 3 could still add to the backup.
    needs_fence: bool,
    /// The catalog in the newest catalog's file, without its [`Changes`].
    saved: Option<(CatalogId, Catalog)>,
    open_file: Option<OpenFile>,
    has_format_file: bool,
    end_marked_at: Option<Instant>,
}

/// The last file of entries, while further entries may go into it.
struct OpenFile {
    blocks: BlockWriter,
    /// The blocks of all steps so far, unless an earlier writer has made some of the steps, or they are too many bytes.
    all_blocks: Option<Vec<u8>>,
}

/// Refuses a location inside a data directory, and one that has anything but a backup or the first files of one.
pub fn check_location(location: &Location) -> Result<(), Box<dyn Error>> {
    check_outside_data(location)?;
    let is_of_backup = |name: &str| [FORMAT_FILE, OLD_SPARE_CATALOG].contains(&name) || FileName::parse(name).is_some();
    let files = location.list_until(Names::default(), |files| files.iter().any(|file| is_of_backup(&file.name)))?;
    if files.iter().any(|file| is_of_backup(&file.name)) {
        return Ok(());
    }
    if files.iter().any(|file| file.name == MANIFEST) {
        let why = format!("{location} has a backup of the older kind, which cannot grow: choose a new directory");
        return Err(why.into());
    }
    match location.directory() {
        Some(directory) => check_empty_except(directory, WritersLock::may_leave),
        None if files.iter().all(|file| WritersLock::may_leave(&file.name)) => Ok(()),
        None => Err(format!("{location} is not empty: choose a new path in the bucket").into()),
    }
}

/// Refuses a directory that lies in the data directory of any server.
pub fn check_outside_data(location: &Location) -> Result<(), String> {
    let data = location.directory().and_then(data_directory_around);
    data.map_or(Ok(()), |data| Err(inside_data_directory(location, &data)))
}

pub fn inside_data_directory(location: &Location, data: &Path) -> String {
    format!(
        "{location} is inside the data directory {}, and would be lost with it: choose a directory on another disk or \
         a bucket, and move any backup that exists there",
        data.display()
    )
}

fn new_holder_name(location: &Location) -> String {
    let name = location.last_name();
    let plain = name.chars().filter(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(*letter));
    format!("{HOLDER_PREFIX}{}-{:08x}", String::from_iter(plain.take(NAME_CHARACTERS_MAX)), fastrand::u32(..))
}

impl Writer {
    /// Begins a term in a backup, which the first step creates if the location is missing or empty. `newest` is the step
    /// that the caller has found there, and `process` the caller's random ID. Returns `None` if another process has the
    /// lock of a directory, or has overtaken this one.
    pub fn open(
        location: &Location,
        newest: Option<StepId>,
        tap: Option<Tap>,
        process: u64,
    ) -> Result<Option<Writer>, Box<dyn Error>> {
        if newest.is_none() {
            check_location(location)?;
        }
        let lock = match location.directory().map(WritersLock::take).transpose()? {
            Some(None) => return Ok(None),
            taken => taken.flatten(),
        };
        let mut claim = Claim::new(location, tap, process, newest.unwrap_or_default().term)?;
        match claim.announce() {
            // The lock keeps others out until pruning has made room, and the first step announces the claim.
            Err(error) if LocationError::is_lack_of_space(&*error) => {}
            announced => announced?,
        }
        let head = Head::load(location)?;
        let is_overtaken = head.as_ref().is_some_and(|head| head.step.term >= claim.term);
        Ok((!is_overtaken).then(|| Writer::after(location, lock, claim, head)))
    }

    fn after(location: &Location, lock: Option<WritersLock>, claim: Claim, head: Option<Head>) -> Writer {
        let mut writer = Writer {
            location: location.clone(),
            lock,
            claim,
            catalog: Catalog::new(new_holder_name(location)),
            id: None,
            step: StepId::default(),
            needs_fence: false,
            saved: None,
            open_file: None,
            has_format_file: false,
            end_marked_at: None,
        };
        let Some(head) = head else { return writer };
        writer.catalog = head.catalog;
        writer.step = head.step;
        writer.needs_fence = head.step.term.is_none() && !head.is_of_format_2;
        // After steps that cannot be read, the entries begin a new file, and the catalog is written anew.
        if let Some(id) = head.catalog_id.filter(|_| head.unreadable.is_empty()) {
            if head.has_open_file {
                let listed = writer.last_file().blocks.clone();
                writer.open_file = Some(OpenFile { blocks: BlockWriter::after(listed), all_blocks: None });
            }
            writer.saved = Some((id, writer.split_catalog().0));
        }
        // A catalog of format 3 then differs from the saved one, and so is written anew.
        writer.catalog.format = FORMAT;
        writer
    }

    pub fn step(&self) -> StepId {
        self.step
    }

    pub fn term(&self) -> Term {
        self.claim.term
    }

    /// Whether files that the state does not need may go now. In a bucket, the step of an earlier writer may yet land
    /// and need them, until this writer has made a step. In a directory, a process may be reading them.
    pub fn may_remove(&self) -> bool {
        self.lock.as_ref().map_or(self.step.term == self.term(), |lock| !lock.has_readers())
    }

    /// The files from which a reader finds the present state. There are none while the catalog has to be written.
    pub fn head_files(&self) -> Vec<FileName> {
        self.saved.iter().flat_map(|(id, _)| id.files().into_iter().chain([FileName::Step(self.step)])).collect()
    }

    pub fn has_saved_catalog(&self) -> bool {
        self.saved.is_some()
    }

    /// Whether a reader may need the file with this name to find the present state, or a coming one.
    pub fn may_have_in_head(&self, name: &str) -> bool {
        match FileName::parse(name) {
            Some(FileName::Step(step)) if self.may_need_step(step.number) => true,
            Some(file) => self.saved.is_none() || self.head_files().contains(&file),
            None => false,
        }
    }

    /// Whether later entries may continue a chain that has passed over this step.
    pub fn may_need_step(&self, step: u64) -> bool {
        self.open_file.as_ref().is_some_and(|open| step >= open.blocks.written.number)
    }

    /// Makes the next step write the catalog, as after damage to its file.
    pub fn forget_saved_catalog(&mut self) {
        self.saved = None;
        self.has_format_file = false;
    }

    /// Fails if the directory is no longer the one that was locked.
    pub fn check_lock(&self) -> Result<(), LocationError> {
        self.lock.as_ref().map_or(Ok(()), WritersLock::check)
    }

    pub fn stretch_mut(&mut self) -> &mut Stretch {
        self.catalog.stretches.last_mut().expect("a stretch was begun")
    }

    /// Takes the last stretch out of the catalog.
    pub fn remove_last_stretch(&mut self) -> Stretch {
        self.open_file = None;
        self.catalog.stretches.pop().expect("a stretch was begun")
    }

    fn last_file(&mut self) -> &mut EntriesFile {
        self.stretch_mut().entries.last_mut().expect("the open file is listed")
    }

    /// The commit of the first entry in the file that further entries go into, if there is such a file.
    pub fn open_since(&mut self) -> Option<u64> {
        self.open_file.is_some().then(|| self.last_file().first.commit)
    }

    /// Whether the entries since the last step are enough for a step.
    pub fn is_full(&self) -> bool {
        self.open_file.as_ref().is_some_and(|open| open.blocks.is_full())
    }

    /// Adds an entry to the last stretch, after the holders if there are any.
    pub fn append(&mut self, holders: Option<&Holders>, entry: &FeedPiece) {
        let point = Point { commit: entry.csn.0, at_ms: entry.at_ms };
        if self.open_file.is_none() {
            let blocks = Blocks::empty(self.step.number + 1, Stored::Steps(0), self.term());
            self.open_file =
                Some(OpenFile { blocks: BlockWriter::after(blocks.clone()), all_blocks: Some(Vec::new()) });
            self.stretch_mut().entries.push(EntriesFile { blocks, first: point, last: point });
        }
        let blocks = &mut self.open_file.as_mut().expect("it was opened above").blocks;
        if let Some(holders) = holders {
            blocks.put_holders(holders);
        }
        blocks.put_entry(entry);
        self.last_file().last = point;
        let stretch = self.stretch_mut();
        stretch.last_entry = Some((entry.csn.0, entry.tx.0));
        // The next entry may have the same time.
        stretch.end = Point { commit: point.commit, at_ms: stretch.end.at_ms.max(point.at_ms.saturating_sub(1)) };
    }

    /// Ends the open file without merging it, which would take space. No entry may wait for a step.
    pub fn end_file_as_it_is(&mut self) {
        self.open_file = None;
        self.saved = None;
    }

    /// Makes a step that ends the open file of entries, if there is one.
    pub fn close_file(&mut self) -> Result<(), Box<dyn Error>> {
        if self.open_file.is_none() {
            return Ok(());
        }
        self.saved = None;
        self.save()
    }

    /// Makes a step, and with it the appended entries and the catalog durable. The error may be [`Locked`].
    pub fn save(&mut self) -> Result<(), Box<dyn Error>> {
        self.check_lock()?;
        self.claim.announce()?;
        self.fence_format_3()?;
        let (step, term) = (self.step.number + 1, self.term());
        let mut blocks = self.take_blocks(step);
        let is_file_due =
            self.open_file.as_ref().is_some_and(|open| step + 1 >= open.blocks.written.number + STEPS_PER_FILE);
        let (lasting, mut changes) = self.split_catalog();
        let catalog = match &self.saved {
            Some((id, saved)) if *saved == lasting && !is_file_due => *id,
            _ => {
                if self.merge_open_file(&blocks) {
                    blocks.clear();
                }
                changes.open_file = None;
                self.write_catalog(step)?
            }
        };
        let header = Header { step, term, is_fence: false, bytes: blocks.len(), catalog, writer: self.id, changes };
        self.create(FileName::Step(header.id()), &[encode_line(&header).as_bytes(), &blocks].concat())?;
        // The success of a last step is reported to an operator, and a new catalog lets files go.
        self.claim.confirm(self.id.is_none() || catalog.step == step)?;
        self.step = header.id();
        self.write_format_file()?;
        self.mark_end()
    }

    fn mark_end(&mut self) -> Result<(), Box<dyn Error>> {
        if self.id.is_some() && self.end_marked_at.is_some_and(|at| at.elapsed() < MARK_END_EVERY) {
            return Ok(());
        }
        match self.create(FileName::End(self.step), &[]) {
            Ok(()) => self.end_marked_at = Some(Instant::now()),
            // This step may be the one after which pruning makes room.
            Err(error) if LocationError::is_lack_of_space(&*error) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Takes the name of the next step of format 3, and refers there to a catalog of the present format. Writers of
    /// format 3 know no terms, and stop only at that. The bytes depend on nothing but the number, so a late upload of
    /// them does no harm.
    fn fence_format_3(&mut self) -> Result<(), Box<dyn Error>> {
        if !self.needs_fence {
            return Ok(());
        }
        let (step, term) = (self.step.number + 1, Term::NONE);
        let catalog = CatalogId { step, random: 0, term };
        let line = encode_line(&json!({ "format": FORMAT, "id": catalog }));
        self.location.create(&catalog.files()[0].to_string(), line.as_bytes())?;
        let header =
            Header { step, term, is_fence: true, bytes: 0, catalog, writer: None, changes: Changes::default() };
        let (name, line) = (FileName::Step(header.id()).to_string(), encode_line(&header).into_bytes());
        match self.location.read(&name, 0, line.len() + 1)? {
            Some(present) if present == line => {}
            Some(_) => return Err(Locked::of(&self.location).into()),
            None => self.create(FileName::Step(header.id()), &line)?,
        }
        self.needs_fence = false;
        Ok(())
    }

    /// Takes the blocks for a step, and lists them in the catalog.
    fn take_blocks(&mut self, step: u64) -> Vec<u8> {
        let Some(open) = &mut self.open_file else { return Vec::new() };
        let blocks = open.blocks.take();
        if !blocks.is_empty() {
            open.blocks.written.stored = Stored::Steps(step + 1 - open.blocks.written.number);
        }
        let terms = &mut open.blocks.written.terms;
        if terms.last().is_none_or(|(_, term)| *term != self.claim.term) {
            terms.push((step, self.claim.term));
        }
        let written = open.blocks.written.clone();
        open.all_blocks.take_if(|_| written.bytes > FILE_BYTES as u64);
        if let Some(all_blocks) = &mut open.all_blocks {
            all_blocks.extend_from_slice(&blocks);
        }
        self.last_file().blocks = written;
        blocks
    }

    /// The part of the catalog that only a catalog's file has, and the part that a step's header has.
    fn split_catalog(&self) -> (Catalog, Changes) {
        let mut lasting = self.catalog.clone();
        let mut changes = Changes::take_from(&mut lasting);
        if self.open_file.is_some() {
            changes.open_file = lasting.stretches.last_mut().and_then(|stretch| stretch.entries.pop());
        }
        (lasting, changes)
    }

    /// Ends the open file. Returns whether its blocks, up to `last_blocks` of the coming step, are in a merged file now.
    fn merge_open_file(&mut self, last_blocks: &[u8]) -> bool {
        let Some(OpenFile { blocks, all_blocks }) = self.open_file.take() else { return false };
        let listed = blocks.written;
        if listed.file_count() == 1 || listed.bytes > FILE_BYTES as u64 {
            return false;
        }
        // Hundreds of requests would hold up a writer that others wait for.
        let may_read_back = self.id.is_none() || !self.location.is_bucket();
        let all_blocks = all_blocks.or_else(|| may_read_back.then(|| self.read_back(&listed, last_blocks))?);
        // The steps stay as they are if the disk is nearly full.
        let merged = listed.merged_in(self.term());
        let name = merged.file(0).to_string();
        let is_merged = all_blocks.is_some_and(|all| self.location.create(&name, &all).unwrap_or(false));
        if is_merged {
            self.last_file().blocks = merged;
        }
        is_merged
    }

    /// The blocks of a chain, of which `last_blocks` are in no step yet. `None` if they cannot be read.
    fn read_back(&self, listed: &Blocks, last_blocks: &[u8]) -> Option<Vec<u8>> {
        let (mut reader, mut blocks) = (BlockReader::new(&self.location, listed), Vec::new());
        while ((blocks.len() + last_blocks.len()) as u64) < listed.bytes {
            blocks.extend_from_slice(reader.next_block().ok()??);
        }
        blocks.extend_from_slice(last_blocks);
        Some(blocks)
    }

    fn write_catalog(&mut self, step: u64) -> Result<CatalogId, Box<dyn Error>> {
        let mut damage = std::mem::take(&mut self.catalog.damage);
        damage.retain(|name, _| self.catalog.lists(name));
        self.catalog.damage = damage;
        // Terms that have only made steps without entries have added nothing to the chain that ends here.
        if let Some(file) = self.catalog.stretches.last_mut().and_then(|stretch| stretch.entries.last_mut()) {
            let end = file.blocks.number + file.blocks.file_count();
            file.blocks.terms.retain(|(from, _)| *from < end);
        }
        let id = CatalogId { step, random: fastrand::u32(..), term: self.term() };
        let line = encode_line(&CatalogFile { id, catalog: &self.catalog });
        for file in id.files() {
            self.create(file, line.as_bytes())?;
        }
        self.saved = Some((id, self.split_catalog().0));
        Ok(id)
    }

    fn create(&self, file: FileName, content: &[u8]) -> Result<(), Box<dyn Error>> {
        let is_created = self.location.create(&file.to_string(), content)?;
        if is_created { Ok(()) } else { Err(Locked::of(&self.location).into()) }
    }

    /// Puts the file that names the format in the place of the catalogs of format 2. A writer of that format would
    /// remove every file that those catalogs do not list.
    fn write_format_file(&mut self) -> Result<(), Box<dyn Error>> {
        let format = json!({ "format": FORMAT });
        if !self.has_format_file && read_json(&self.location, FORMAT_FILE)?.as_ref() != Some(&format) {
            self.location.remove(OLD_SPARE_CATALOG)?;
            self.location.remove(FORMAT_FILE)?;
            self.location.create(FORMAT_FILE, encode_line(&format).as_bytes())?;
        }
        self.has_format_file = true;
        Ok(())
    }
}
