//! The *catalog* of a backup: the file `backup.json`, which lists all other files with their lengths and checksums.
//!
//! Only what the catalog lists belongs to the backup. So a missing file and a cut file are noticed, wherever the cut
//! is, and the unfinished end that a killed writer leaves is ignored. No other file can be read without the catalog, so
//! a backup has the catalog twice.

use std::error::Error;
use std::path::Path;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use seriatim_core::CommitNumber;
use seriatim_core::feed::{FeedPosition, Timeline};

use crate::files::Damaged;
use crate::lead::Leads;

pub const CATALOG: &str = "backup.json";
pub const SPARE_CATALOG: &str = "backup-spare.json";
pub const COPY_PREFIX: &str = "copy-";
pub const ENTRIES_PREFIX: &str = "entries-";
/// The older format of `files.rs` has the number 1.
const FORMAT: u32 = 2;

#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub struct Catalog {
    format: u32,
    /// The name under which the sequencer keeps the backup's place in the feed.
    pub holder: String,
    /// The ID of the database. It means nothing while there is no stretch.
    pub database: u64,
    pub partitions: usize,
    /// The number of the next new file. No name is used twice, so a reader never takes a new file for a pruned one.
    pub next_file: u64,
    /// Whether a copy is under way, or was when its writer died.
    pub is_copying: bool,
    /// In the order in which they were begun.
    pub stretches: Vec<Stretch>,
}

/// A part of one timeline of the feed that the backup has without a gap. Each moment from its first copy to its end can
/// be restored. While that first copy is under way, a stretch has entries and no copy.
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub struct Stretch {
    pub cause: Cause,
    pub timeline: u64,
    /// The stretch has every entry up to this commit, and lacks no entry that is dated before this time.
    pub end: Point,
    /// From the oldest to the newest, as are the entries.
    pub copies: Vec<CopyFile>,
    pub entries: Vec<EntriesFile>,
    /// How far the write pointers were ahead of the stretch's dates.
    #[serde(default, skip_serializing_if = "Leads::is_empty")]
    pub leads: Leads,
    /// How far the stretch's dates were ahead of the clock of the backup's machine.
    #[serde(default, skip_serializing_if = "Leads::is_empty")]
    pub date_leads: Leads,
}

/// Why a stretch does not continue the stretch before it.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// There was none.
    First,
    /// The sequencer's history no longer reached back to the end of the backup, or its clock had gone back.
    Gap,
    /// The sequencer was restored, and is on another timeline.
    Branch,
}

/// A state of the database: the last commit that it includes, and a time at which the database had that state.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct Point {
    pub commit: u64,
    /// In ms since the Unix epoch, by the sequencer's clock.
    pub at_ms: u64,
}

/// The part of a file of blocks that belongs to the backup.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct Blocks {
    /// The number in the file's name.
    pub number: u64,
    /// The random start of the file's chain of checksums.
    pub seed: u32,
    /// The checksum of the last block.
    pub crc32c: u32,
    pub bytes: u64,
    /// The size of the records before compression.
    pub raw_bytes: u64,
    /// The number of rows or entries.
    pub records: u64,
}

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Debug)]
pub struct CopyFile {
    pub blocks: Blocks,
    /// The last commit before the copy began. The copy may lack the rows that later commits have written.
    pub start_commit: u64,
    /// The end of the copy: the first moment that the copy restores, together with the entries after its start.
    pub of: Point,
    /// No version in the copy has a greater write pointer.
    pub newest: u64,
}

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Debug)]
pub struct EntriesFile {
    pub blocks: Blocks,
    pub first: Point,
    pub last: Point,
}

impl Blocks {
    /// Whether the file exists, and has at least the listed length.
    fn is_whole(&self, path: &Path) -> bool {
        fs::metadata(path).is_ok_and(|file| file.len() >= self.bytes)
    }
}

impl CopyFile {
    pub fn name(&self) -> String {
        file_name(COPY_PREFIX, self.blocks.number)
    }

    pub fn is_whole(&self, directory: &Path) -> bool {
        self.blocks.is_whole(&directory.join(self.name()))
    }
}

impl EntriesFile {
    pub fn name(&self) -> String {
        file_name(ENTRIES_PREFIX, self.blocks.number)
    }

    pub fn is_whole(&self, directory: &Path) -> bool {
        self.blocks.is_whole(&directory.join(self.name()))
    }
}

pub fn file_name(prefix: &str, number: u64) -> String {
    format!("{prefix}{number:08}")
}

/// Whether a writer gives this name to a copy or to a file of entries.
pub fn is_file_of_blocks(name: &str) -> bool {
    let number = name.strip_prefix(COPY_PREFIX).or_else(|| name.strip_prefix(ENTRIES_PREFIX));
    number.is_some_and(|number| number.len() >= 8 && number.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Whether a directory has a backup in this format, which may be damaged or lack its first copy.
pub fn is_backup(directory: &Path) -> bool {
    let is_known = |entry: fs::DirEntry| entry.file_name().to_str().is_some_and(is_file_of_blocks);
    directory.join(CATALOG).exists()
        || directory.join(SPARE_CATALOG).exists()
        || fs::read_dir(directory).is_ok_and(|all| all.flatten().any(is_known))
}

impl Stretch {
    /// A stretch that has no file yet.
    pub fn new(cause: Cause, timeline: u64, end: Point) -> Stretch {
        Stretch {
            cause,
            timeline,
            end,
            copies: vec![],
            entries: vec![],
            leads: Leads::default(),
            date_leads: Leads::default(),
        }
    }

    pub fn position(&self, commit: u64) -> FeedPosition {
        FeedPosition { timeline: Timeline(self.timeline), csn: CommitNumber(commit) }
    }

    /// The files with entries that a copy lacks.
    pub fn entries_after(&self, copy: &CopyFile) -> &[EntriesFile] {
        &self.entries[self.entries.partition_point(|file| file.last.commit <= copy.start_commit)..]
    }

    /// Whether a copy, and the entries up to its end, have their listed lengths.
    pub fn has_whole(&self, copy: &CopyFile, directory: &Path) -> bool {
        let mut completing = self.entries_after(copy).iter().take_while(|file| file.first.commit <= copy.of.commit);
        copy.is_whole(directory) && completing.all(|file| file.is_whole(directory))
    }

    /// Whether a file that the last moment needs is missing or too short.
    pub fn lacks_file(&self, directory: &Path) -> bool {
        let are_entries_whole = |copy: &CopyFile| self.entries_after(copy).iter().all(|file| file.is_whole(directory));
        self.copies.last().is_some_and(|copy| !copy.is_whole(directory) || !are_entries_whole(copy))
    }

    /// The name and the listed part of each file.
    pub fn files(&self) -> impl Iterator<Item = (String, Blocks)> {
        let copies = self.copies.iter().map(|copy| (copy.name(), copy.blocks));
        copies.chain(self.entries.iter().map(|file| (file.name(), file.blocks)))
    }
}

impl Catalog {
    pub fn new(holder: String) -> Catalog {
        Catalog {
            format: FORMAT,
            holder,
            database: 0,
            partitions: 0,
            next_file: 1,
            is_copying: false,
            stretches: vec![],
        }
    }

    /// The stretches that have a copy.
    pub fn restorable(&self) -> impl DoubleEndedIterator<Item = &Stretch> {
        self.stretches.iter().filter(|stretch| !stretch.copies.is_empty())
    }

    /// The size of all listed files.
    pub fn bytes(&self) -> u64 {
        self.stretches.iter().flat_map(Stretch::files).map(|(_, blocks)| blocks.bytes).sum()
    }

    /// The text of the file: JSON in which a checksum precedes the catalog.
    pub fn encode(&self) -> String {
        with_checksum(&serde_json::to_string(self).expect("a catalog has only numbers and texts"))
    }

    /// Reads the catalog of a directory for which [`is_backup`] is true. The spare stands in for a catalog that is
    /// missing, damaged or unreadable.
    pub fn read(directory: &Path) -> Result<Catalog, Box<dyn Error>> {
        Catalog::read_file(directory, CATALOG)
            .or_else(|error| Catalog::read_file(directory, SPARE_CATALOG).or(Err(error)))
    }

    /// Reads either [`CATALOG`] or [`SPARE_CATALOG`].
    pub fn read_file(directory: &Path, name: &str) -> Result<Catalog, Box<dyn Error>> {
        let path = directory.join(name);
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(Damaged::file(&path).into()),
            Err(error) => return Err(format!("read {}: {error}", path.display()).into()),
        };
        let text = String::from_utf8(bytes).map_err(|_| Damaged::file(&path))?;
        let body = text.split_once("\"backup\":").and_then(|(_, rest)| rest.strip_suffix("}\n"));
        let body = body.filter(|body| with_checksum(body) == text).ok_or_else(|| Damaged::file(&path))?;
        let json: serde_json::Value = serde_json::from_str(body).map_err(|_| Damaged::file(&path))?;
        if let Some(format) = json["format"].as_u64().filter(|format| *format > u64::from(FORMAT)) {
            let shown = directory.display();
            let why = format!("{shown} has format {format}, but this release reads up to {FORMAT}: upgrade it");
            return Err(why.into());
        }
        Ok(serde_json::from_value(json).map_err(|_| Damaged::file(&path))?)
    }
}

fn with_checksum(body: &str) -> String {
    format!("{{\"crc32c\":\"{:08x}\",\"backup\":{body}}}\n", crc32c::crc32c(body.as_bytes()))
}
