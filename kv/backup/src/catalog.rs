//! The *catalog* of a backup, which lists its copies and its files of entries with their lengths and checksums.
//!
//! Only what the catalog lists belongs to the backup. So a missing file and a cut file are noticed, wherever the cut
//! is, and what a killed writer leaves is ignored. `head.rs` says how the catalog is stored.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use seriatim_core::CommitNumber;
use seriatim_core::feed::{FeedPosition, Timeline};
use seriatim_wire::SequencerId;

use crate::holders::Holders;
use crate::lead::Leads;
use crate::names::{FileName, StepId, Term};
use crate::pauses::Pauses;

/// `seriatim-migrate` reads format 1.
pub const FORMAT: u64 = 4;

/// The files that are known to be damaged, by name. A file of entries has its last intact entry, if that is known.
pub type Damage = BTreeMap<String, Option<Point>>;

#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub struct Catalog {
    pub format: u64,
    /// The name under which the sequencer keeps the backup's place in the feed.
    pub holder: String,
    /// The databases from which another database has taken this backup over.
    #[serde(default)]
    pub replaced: Vec<u64>,
    /// The number of the copy that is under way, or was when its writer died.
    #[serde(default)]
    pub copying: Option<u64>,
    /// The last request for a new copy that a finished copy has served.
    #[serde(default)]
    pub copies_asked: u64,
    /// The listed files that a writer has found damaged.
    #[serde(default)]
    pub damage: Damage,
    #[serde(default)]
    pub pauses: Pauses,
    /// In the order in which they were begun.
    pub stretches: Vec<Stretch>,
}

/// A part of one timeline of the feed that the backup has without a gap. Each moment from its first copy to its end can
/// be restored. While that first copy is under way, a stretch has entries and no copy.
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub struct Stretch {
    pub cause: Cause,
    pub origin: Origin,
    pub timeline: u64,
    /// The stretch has every entry after this commit. The start precedes the first copy if a reader of the feed lagged.
    pub start: u64,
    /// The stretch has every entry up to this commit, and lacks no entry that is dated before this time.
    pub end: Point,
    /// The commit number and the transaction of the newest entry.
    #[serde(default)]
    pub last_entry: Option<(u64, u64)>,
    /// The feed's readers near the end. `None` in a stretch of format 2, and in a salvaged one.
    #[serde(default)]
    pub holders: Option<Holders>,
    /// From the oldest to the newest, as are the entries.
    pub copies: Vec<CopyFile>,
    pub entries: Vec<EntriesFile>,
    /// How far the write pointers were ahead of the stretch's dates.
    #[serde(default, skip_serializing_if = "Leads::is_empty")]
    pub leads: Leads,
    /// How far the stretch's dates were ahead of the clock of the backup's machine.
    #[serde(default, skip_serializing_if = "Leads::is_empty")]
    pub date_leads: Leads,
    /// The times that the sequencer's clock has jumped over, if an earlier stretch ends in them. Each has its first and last ms.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped_times: Vec<(u64, u64)>,
}

/// The database that a stretch was taken from.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct Origin {
    pub database: u64,
    pub partitions: usize,
    /// The high and the low half of [`Origin::served_id`].
    #[serde(default)]
    served_as: Option<(u64, u64)>,
}

/// Why a stretch does not continue the stretch before it.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// There was none.
    First,
    /// The sequencer's history no longer reached back to the end of the backup, or its clock had gone back, or
    /// the entries for a reader of the feed had to be fetched again.
    Gap,
    /// The sequencer or the whole database was restored, and is on another timeline.
    Branch,
}

/// A state of the database: the last commit that it includes, and a time at which the database had that state.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Point {
    pub commit: u64,
    /// In ms since the Unix epoch, by the sequencer's clock.
    pub at_ms: u64,
}

/// A chain of blocks, which may lie in several files.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Blocks {
    /// The number in the name of the first file.
    pub number: u64,
    pub stored: Stored,
    /// The terms of the files, each with the number from which it holds. Only steps can be of several terms.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub terms: Vec<(u64, Term)>,
    /// The random start of the chain of checksums.
    pub seed: u32,
    /// The checksum of the last block.
    pub crc32c: u32,
    pub bytes: u64,
    /// The size of the records before compression.
    pub raw_bytes: u64,
    /// The number of rows or entries.
    pub records: u64,
}

/// The files that hold a chain of blocks.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "snake_case")]
pub enum Stored {
    /// This many parts of a copy.
    Copy(u64),
    /// This many consecutive steps, each after its header.
    Steps(u64),
    Merged,
    /// A file of entries of format 2, which may be longer than the chain.
    OldEntries,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub struct CopyFile {
    pub blocks: Blocks,
    /// The last commit before the copy began. The copy may lack the rows that later commits have written.
    pub start_commit: u64,
    /// The end of the copy: the first moment that the copy restores, together with the entries after its start.
    pub of: Point,
    /// No version in the copy has a greater write pointer.
    pub newest: u64,
    /// The feed's readers before the copy began.
    #[serde(default)]
    pub holders: Option<Holders>,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub struct EntriesFile {
    pub blocks: Blocks,
    pub first: Point,
    pub last: Point,
}

impl Origin {
    pub fn new(database: u64, partitions: usize, served_id: Option<SequencerId>) -> Origin {
        let mut origin = Origin { database, partitions, served_as: None };
        origin.set_served_id(served_id);
        origin
    }

    pub fn set_served_id(&mut self, id: Option<SequencerId>) {
        self.served_as = id.map(|id| ((id.0 >> 64) as u64, id.0 as u64));
    }

    /// The ID by which the clients of a table server know the database. Format 2 did not record it.
    pub fn served_id(&self) -> Option<SequencerId> {
        self.served_as.map(|(high, low)| SequencerId(u128::from(high) << 64 | u128::from(low)))
    }
}

impl Blocks {
    /// A chain without blocks.
    pub fn empty(number: u64, stored: Stored, term: Term) -> Blocks {
        let seed = fastrand::u32(..);
        Blocks { number, stored, terms: vec![(number, term)], seed, crc32c: seed, bytes: 0, raw_bytes: 0, records: 0 }
    }

    pub fn file_count(&self) -> u64 {
        match self.stored {
            Stored::Copy(count) | Stored::Steps(count) => count,
            Stored::Merged | Stored::OldEntries => 1,
        }
    }

    pub fn file(&self, index: u64) -> FileName {
        let number = if let Stored::Steps(_) = self.stored { self.number + index } else { self.number };
        let term = self.terms.iter().rfind(|(from, _)| *from <= number).map_or(Term::NONE, |(_, term)| *term);
        match self.stored {
            Stored::Copy(_) => FileName::Copy { number, term, part: index },
            Stored::Steps(_) => FileName::Step(StepId { term, number }),
            Stored::Merged => FileName::Merged { number, term },
            Stored::OldEntries => FileName::OldEntries(number),
        }
    }

    pub fn files(&self) -> impl Iterator<Item = FileName> {
        (0..self.file_count()).map(|index| self.file(index))
    }

    /// The same blocks in one file, which a writer of this term has merged.
    pub fn merged_in(&self, term: Term) -> Blocks {
        Blocks { stored: Stored::Merged, terms: vec![(self.number, term)], ..*self }
    }

    pub fn has(&self, file: FileName) -> bool {
        let index = match file {
            FileName::Copy { part, .. } => part,
            file => file.number().wrapping_sub(self.number),
        };
        index < self.file_count() && self.file(index) == file
    }

    /// What is known of a damaged file of this chain. `None` if no file is known to be damaged.
    pub fn damage_in(&self, damage: &Damage) -> Option<Option<Point>> {
        let is_own = |name: &str| FileName::parse(name).is_some_and(|file| self.has(file));
        damage.iter().find(|(name, _)| is_own(name)).map(|(_, last_intact)| *last_intact)
    }

    /// A file that is missing or too short, if a list of the files with their sizes shows one.
    pub fn lacking_in(&self, sizes: &BTreeMap<FileName, u64>) -> Option<FileName> {
        let mut bytes = 0;
        for file in self.files() {
            let Some(size) = sizes.get(&file) else { return Some(file) };
            bytes += size;
        }
        self.files().last().filter(|_| bytes < self.bytes)
    }
}

impl CopyFile {
    /// The name of the copy's first file.
    pub fn name(&self) -> String {
        self.blocks.file(0).to_string()
    }

    /// The commit after which a restore from this copy needs the entries: for the rows, and for the feed's readers.
    pub fn needs_after(&self) -> u64 {
        self.holders.iter().map(Holders::needed_after).fold(self.start_commit, u64::min)
    }
}

impl Stretch {
    /// A stretch that has no file yet.
    pub fn new(cause: Cause, origin: Origin, timeline: u64, start: Point) -> Stretch {
        Stretch {
            cause,
            origin,
            timeline,
            start: start.commit,
            end: start,
            last_entry: None,
            holders: None,
            copies: vec![],
            entries: vec![],
            leads: Leads::default(),
            date_leads: Leads::default(),
            skipped_times: vec![],
        }
    }

    pub fn has_skipped(&self, at_ms: u64) -> bool {
        self.skipped_times.iter().any(|(first_ms, last_ms)| (*first_ms..=*last_ms).contains(&at_ms))
    }

    /// Whether this is the stretch's timeline, which may have the mark of a run.
    pub fn is_on(&self, timeline: Timeline) -> bool {
        seriatim_core::is_same_timeline(Timeline(self.timeline), timeline)
    }

    pub fn position(&self, commit: u64) -> FeedPosition {
        FeedPosition { timeline: Timeline(self.timeline), csn: CommitNumber(commit) }
    }

    /// The files with entries that a copy lacks.
    pub fn entries_after(&self, copy: &CopyFile) -> &[EntriesFile] {
        &self.entries[self.entries.partition_point(|file| file.last.commit <= copy.start_commit)..]
    }

    /// Whether a copy, and the entries up to its end, are free of known damage.
    pub fn has_whole(&self, copy: &CopyFile, damage: &Damage) -> bool {
        let completing = self.entries_after(copy).iter().take_while(|file| file.first.commit <= copy.of.commit);
        let mut chains = completing.map(|file| &file.blocks).chain([&copy.blocks]);
        chains.all(|blocks| blocks.damage_in(damage).is_none())
    }

    /// Whether the newest copy, or a file of the entries since, is known to be damaged.
    pub fn lacks_file(&self, damage: &Damage) -> bool {
        let Some(copy) = self.copies.last() else { return false };
        let mut chains = self.entries_after(copy).iter().map(|file| &file.blocks).chain([&copy.blocks]);
        chains.any(|blocks| blocks.damage_in(damage).is_some())
    }

    /// Whether a file with entries that a reader of the feed has not processed is known to be damaged.
    pub fn lacks_unprocessed(&self, damage: &Damage) -> bool {
        let needed_after = self.holders.as_ref().map_or(u64::MAX, Holders::needed_after);
        self.entries.iter().any(|file| file.last.commit > needed_after && file.blocks.damage_in(damage).is_some())
    }

    /// The blocks of the copies and of the entries.
    pub fn chains(&self) -> impl Iterator<Item = &Blocks> {
        self.copies.iter().map(|copy| &copy.blocks).chain(self.entries.iter().map(|file| &file.blocks))
    }
}

impl Catalog {
    pub fn new(holder: String) -> Catalog {
        Catalog {
            format: FORMAT,
            holder,
            replaced: vec![],
            copying: None,
            copies_asked: 0,
            damage: Damage::new(),
            pauses: Pauses::default(),
            stretches: vec![],
        }
    }

    /// The stretches that have a copy.
    pub fn restorable(&self) -> impl DoubleEndedIterator<Item = &Stretch> {
        self.stretches.iter().filter(|stretch| !stretch.copies.is_empty())
    }

    /// Whether the last moment can be restored, as far as the writers know.
    pub fn is_whole(&self) -> bool {
        self.stretches.last().is_some_and(|last| !last.copies.is_empty() && !last.lacks_file(&self.damage))
    }

    pub fn chains(&self) -> impl Iterator<Item = &Blocks> {
        self.stretches.iter().flat_map(Stretch::chains)
    }

    /// Whether the file with this name holds listed blocks.
    pub fn lists(&self, name: &str) -> bool {
        FileName::parse(name).is_some_and(|file| self.chains().any(|blocks| blocks.has(file)))
    }

    /// The size of all listed blocks.
    pub fn bytes(&self) -> u64 {
        self.chains().map(|blocks| blocks.bytes).sum()
    }
}

/// One line of JSON, in which a checksum precedes the value.
pub fn encode_line(value: &impl Serialize) -> String {
    with_checksum(&serde_json::to_string(value).expect("a catalog has only numbers and texts"))
}

/// Decodes the line at the start of `bytes`, and returns its length too. `None` if the line is damaged.
pub fn decode_line<T: DeserializeOwned>(bytes: &[u8]) -> Option<(T, usize)> {
    let length = bytes.iter().position(|byte| *byte == b'\n')? + 1;
    let line = str::from_utf8(&bytes[..length]).ok()?;
    let body = line.split_once("\"backup\":")?.1.strip_suffix("}\n").filter(|body| with_checksum(body) == line)?;
    Some((serde_json::from_str(body).ok()?, length))
}

fn with_checksum(body: &str) -> String {
    format!("{{\"crc32c\":\"{:08x}\",\"backup\":{body}}}\n", crc32c::crc32c(body.as_bytes()))
}
