//! The sequencer's history in place of a backup. `kv/src/admin/history.rs` explains which values it proves.
//!
//! The history is read once, because a busy database drops its oldest entries all the time. The entries that the
//! selected rows need go into a temporary file, from which they are unpacked like those of a backup. The keys that the
//! entries settle or change are sorted in a second file, so the memory does not grow with the history.
//!
//! ```text
//! entry = commit u64 · transaction u64 · length u64 · bytes
//! ```

use std::error::Error;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::path::Path;

use serde::Serialize;
use seriatim_backup::Moment;
use seriatim_backup::lead::Lead;
use seriatim_core::feed::{FeedError, FeedPiece, FeedPosition};
use seriatim_core::text::quote;
use seriatim_core::{CommitNumber, WritePointer};
use seriatim_database::progress::Progress;
use seriatim_kv::backup::{BackupSource, EachEntry, EachRow, Extent};
use seriatim_kv::history::{Evidence, History, Reach, UnknownTimeToLive};
use seriatim_kv::store::Version;
use seriatim_kv::transfer::{self, Keys, Selection};
use seriatim_kv::{BoxError, Db, Table};
use seriatim_net::{Clock, SystemClock};
use seriatim_values::format::utc;

use crate::tables::import::report::Named;
use crate::tables::import::spool::{Item, Sorted, Spool};
use crate::tables::import::targets::name;
use crate::tables::restore::moment::DatedSource;

/// The way out of every refusal.
pub const USE_BACKUP: &str = "name a backup that has the moment with --backup";
/// The number of keys that one transaction looks up.
const LOOKUP_KEYS: usize = 256;

/// The origins of the sorted keys: a write that settles the key, and a write after the moment.
const SETTLED: u64 = 0;
const CHANGED: u64 = 1;

/// The part of the history that the selected rows need at one moment.
pub struct Excerpt {
    extent: Extent,
    at_ms: u64,
    first_rows: Vec<(Vec<u8>, Version)>,
    entries: File,
    entry_count: u64,
}

/// The keys for which an [`Excerpt`] has the right value. Tables are numbered in the order of their names.
pub struct Proof {
    reaches: Vec<Reach>,
    keys: Spool,
    /// The tables that may lack rows which the history cannot even name.
    pub incomplete_tables: Vec<IncompleteTable>,
}

#[derive(Serialize)]
pub struct IncompleteTable {
    pub table: String,
    pub reason: String,
}

/// Reads the history of `db`, with temporary files in `directory`.
pub fn read(
    db: &Db,
    moment: Moment,
    selection: &Selection,
    directory: &Path,
) -> Result<(Excerpt, Proof), Box<dyn Error>> {
    let (history, mut evidence) = History::open(db, selection)?;
    let last_commit = last_commit_of(&history, moment)?;
    let failed = |error: io::Error| {
        format!(
            "keep the history in {}: {error}: choose a directory with room for it with --temp-dir",
            directory.display()
        )
    };
    let mut entries = BufWriter::new(tempfile::tempfile_in(directory).map_err(failed)?);
    let mut keys = Spool::new(directory)?;
    let mut span = Span::new(history.start.csn);
    let mut entry_count = 0;
    let mut progress = Progress::new();
    let read = history.read(&mut |entry| {
        if progress.is_due() {
            progress.draw(&format!("reading the history: at commit {} of {}", entry.csn.0, history.last.0));
        }
        let is_in_time = !matches!(moment, Moment::Time(at_ms) if entry.at_ms > at_ms);
        if !span.takes(entry, is_in_time && last_commit.is_none_or(|last| entry.csn <= last)) {
            return evidence.note_later(entry, &mut |table, key| Ok(keys.push(table, key, &[], None, CHANGED)?));
        }
        if evidence.note_earlier(entry, &mut |table, key| Ok(keys.push(table, key, &[], None, SETTLED)?))? {
            write_entry(&mut entries, entry).map_err(failed)?;
            entry_count += 1;
        }
        Ok(())
    });
    read.map_err(explain_expiry)?;
    let at_ms = span.time_of(moment, history.start)?;
    if let Some(table) = evidence.unknown_table() {
        return Err(
            format!("the history has no write to table {}: check its name, or {USE_BACKUP}", quote(table)).into()
        );
    }
    let first_rows = evidence.first_rows().map_err(|UnknownTimeToLive { table }| {
        let table = quote(&table);
        format!("the history does not tell which time to live table {table} had at that moment: {USE_BACKUP}")
    })?;
    let extent = Extent {
        database: history.database(),
        partitions: history.partitions(),
        copied_at: history.start,
        end: FeedPosition { csn: last_commit.unwrap_or(span.commit), ..history.start },
        newest: span.newest,
    };
    let entries = entries.into_inner().map_err(|error| failed(error.into_error()))?;
    Ok((Excerpt { extent, at_ms, first_rows, entries, entry_count }, Proof::new(&evidence, &selection.keys, keys)?))
}

/// The commit that a moment names, unless the moment is a time. Fails if the history lacks that commit.
fn last_commit_of(history: &History, moment: Moment) -> Result<Option<CommitNumber>, Box<dyn Error>> {
    let position = match moment {
        Moment::Time(_) => return Ok(None),
        Moment::End => return Ok(Some(history.last)),
        Moment::Commit(commit) => FeedPosition { csn: CommitNumber(commit), ..history.start },
        Moment::Position(position) => position,
    };
    let (start, last) = (history.start, FeedPosition { csn: history.last, ..history.start });
    if seriatim_core::is_same_timeline(position.timeline, start.timeline) && position.csn > last.csn {
        return Err(format!("the history ends at {last}, before {position}: choose an earlier moment").into());
    }
    match history.check(position) {
        Ok(()) => Ok(Some(position.csn)),
        Err(seriatim_kv::Error::Feed(FeedError::BeforeTail { start })) => {
            Err(format!("the history begins at {start}, after {position}: choose a later moment, or {USE_BACKUP}")
                .into())
        }
        Err(seriatim_kv::Error::Feed(refusal)) => {
            Err(format!("the history lacks {position} ({refusal}): {USE_BACKUP}").into())
        }
        Err(error) => Err(error.into()),
    }
}

/// Explains the failure of a read whose next entries have expired, or were found damaged.
fn explain_expiry(error: BoxError) -> Box<dyn Error> {
    match error.downcast_ref() {
        Some(seriatim_kv::Error::Feed(FeedError::BeforeTail { start })) => format!(
            "the history has lost its commits up to {start} while it was read: repeat the command, or {USE_BACKUP}"
        )
        .into(),
        _ => error,
    }
}

/// The commits and times of the entries that were read.
struct Span {
    /// The last entry of the moment, or else the history's start.
    commit: CommitNumber,
    /// The greatest pointer up to the moment.
    newest: WritePointer,
    /// The times of the first entry, of the moment's last entry, of the entry after that, and of the latest entry.
    first_ms: Option<u64>,
    moment_ms: Option<u64>,
    next_ms: Option<u64>,
    latest_ms: u64,
}

impl Span {
    fn new(start: CommitNumber) -> Span {
        // The loader gets the first rows under the pointer 1.
        Span { commit: start, newest: WritePointer(1), first_ms: None, moment_ms: None, next_ms: None, latest_ms: 0 }
    }

    /// Notes the next entry, and returns whether the moment includes it. The moment ends before the first entry that is
    /// not `within_limit`.
    fn takes(&mut self, entry: &FeedPiece, within_limit: bool) -> bool {
        self.first_ms.get_or_insert(entry.at_ms);
        self.latest_ms = self.latest_ms.max(entry.at_ms);
        if !within_limit || self.next_ms.is_some() {
            self.next_ms.get_or_insert(entry.at_ms);
            return false;
        }
        self.commit = entry.csn;
        self.newest = self.newest.max(entry.tx);
        self.moment_ms = Some(self.latest_ms);
        true
    }

    /// A time at which the database had the moment's state. Fails if the moment is a time that the entries cannot place.
    fn time_of(&self, moment: Moment, start: FeedPosition) -> Result<u64, String> {
        let now_ms = SystemClock::default().wall_ms();
        let Moment::Time(at_ms) = moment else { return Ok(self.moment_ms.or(self.next_ms).unwrap_or(now_ms)) };
        let wanted = utc(at_ms);
        // After a run whose clock was ahead, all commits carry that run's last date until the clock has caught up.
        if Lead::over_this_machine(self.latest_ms) > Lead::default() {
            let latest = utc(self.latest_ms);
            return Err(format!(
                "the history has a commit that is dated {latest}, in the future, so its times cannot be trusted: name \
                 the moment by a position that `seriatim feed follow` shows, or {USE_BACKUP}"
            ));
        }
        if Lead::over_this_machine(at_ms) > Lead::default() {
            return Err(format!("{wanted} is in the future: choose an earlier moment"));
        }
        // The commits that the history has dropped may be later than the moment too.
        if self.moment_ms.is_none() && start.csn > CommitNumber(0) {
            return Err(match self.first_ms {
                Some(ms) => {
                    format!("the history begins at {}, after {wanted}: choose a later moment, or {USE_BACKUP}", utc(ms))
                }
                None => format!("the history has no commits: {USE_BACKUP}"),
            });
        }
        Ok(at_ms)
    }
}

fn write_entry(out: &mut impl Write, entry: &FeedPiece) -> io::Result<()> {
    out.write_all([entry.csn.0, entry.tx.0, entry.bytes.len() as u64].map(u64::to_ne_bytes).as_flattened())?;
    out.write_all(&entry.bytes)
}

/// Reads an entry with all that a loader needs of it.
fn read_entry(input: &mut impl Read) -> io::Result<FeedPiece> {
    let mut header = [[0; size_of::<u64>()]; 3];
    input.read_exact(header.as_flattened_mut())?;
    let [commit, tx, len] = header.map(u64::from_ne_bytes);
    let mut bytes = vec![0; len as usize];
    input.read_exact(&mut bytes)?;
    Ok(FeedPiece { csn: CommitNumber(commit), tx: WritePointer(tx), at_ms: 0, label: None, index: 0, count: 1, bytes })
}

impl BackupSource for Excerpt {
    fn extent(&self) -> Extent {
        self.extent
    }

    fn read_rows(&mut self, each: EachRow<'_>) -> Result<(), BoxError> {
        self.first_rows.iter().try_for_each(|(row, version)| each(row, version))
    }

    fn read_entries(&mut self, each: EachEntry<'_>) -> Result<(), BoxError> {
        self.entries.rewind()?;
        let mut input = BufReader::new(&self.entries);
        (0..self.entry_count).try_for_each(|_| each(&read_entry(&mut input)?))
    }
}

impl DatedSource for Excerpt {
    fn at_ms(&self) -> u64 {
        self.at_ms
    }

    /// The least possible lead, because the history has no measurements.
    fn lead(&self) -> Lead {
        Lead::between(self.extent.newest, self.at_ms)
    }

    fn date_lead(&self) -> Lead {
        Lead::default()
    }

    fn records(&self) -> u64 {
        self.first_rows.len() as u64 + self.entry_count
    }
}

impl Proof {
    fn new(evidence: &Evidence, selected: &Keys, mut keys: Spool) -> Result<Proof, String> {
        let mut incomplete_tables = Vec::new();
        for (index, (table, reach)) in evidence.tables().enumerate() {
            let reason = match reach {
                Reach::Whole | Reach::Settled => continue,
                Reach::Cleared(commit) => format!("commit {} has emptied or dropped it", commit.0),
                Reach::Lost(commit) => format!("a rebuild has accepted a loss at commit {}", commit.0),
            };
            match selected {
                Keys::Listed(listed) => listed.iter().try_for_each(|key| keys.push(index, key, &[], None, CHANGED))?,
                _ => incomplete_tables.push(IncompleteTable { table: table.to_owned(), reason }),
            }
        }
        keys.finish()?;
        Ok(Proof { reaches: evidence.tables().map(|(_, reach)| reach).collect(), keys, incomplete_tables })
    }

    /// Whether the history has all rows of all selected tables.
    pub fn is_whole(&self) -> bool {
        self.reaches.iter().all(|reach| *reach == Reach::Whole)
    }

    /// Begins a pass over keys in ascending order.
    pub fn cursor(&self) -> Cursor<'_> {
        Cursor { reaches: &self.reaches, sorted: self.keys.sorted(), head: None }
    }

    /// The keys that have changed since the moment, and whose earlier value is unknown. A key that exists now counts only
    /// if the command `overwrites`, because it is kept otherwise.
    pub fn unknown_keys(&self, db: &Db, tables: &[Table], overwrites: bool) -> Result<Named, Box<dyn Error>> {
        let mut unknown = Named::default();
        let mut sorted = self.keys.sorted();
        loop {
            let mut batch = Vec::new();
            while batch.len() < LOOKUP_KEYS
                && let Some(first) = first_of_next_key(&mut sorted)?
            {
                batch.extend(Some(first).filter(|first| first.origin == CHANGED));
            }
            if batch.is_empty() {
                return Ok(unknown);
            }
            for items in batch.chunk_by(|one, next| one.table == next.table) {
                let table = &tables[items[0].table];
                let keys = Vec::from_iter(items.iter().map(|item| &item.key[..]));
                let are_kept = if overwrites {
                    vec![false; keys.len()]
                } else {
                    db.run(|tx| transfer::get_many(tx, table, &keys))?.iter().map(Option::is_some).collect()
                };
                for (key, _) in keys.iter().zip(are_kept).filter(|(_, is_kept)| !is_kept) {
                    unknown.add(|| name(table, key));
                }
            }
        }
    }
}

/// The earliest write of the next key. A write that settles a key precedes all that change it after the moment.
fn first_of_next_key(sorted: &mut Sorted<'_>) -> Result<Option<Item>, String> {
    let Some(first) = sorted.take()? else { return Ok(None) };
    while sorted.take_same(&first)?.is_some() {}
    Ok(Some(first))
}

/// A pass over a [`Proof`].
pub struct Cursor<'a> {
    reaches: &'a [Reach],
    sorted: Sorted<'a>,
    head: Option<Item>,
}

impl Cursor<'_> {
    /// Whether the history tells the value of a key, or its absence. The calls must ascend by table and key.
    pub fn proves(&mut self, table: usize, key: &[u8]) -> Result<bool, String> {
        if self.reaches[table] == Reach::Whole {
            return Ok(true);
        }
        while self.head.as_ref().is_none_or(|head| (head.table, &head.key[..]) < (table, key)) {
            self.head = first_of_next_key(&mut self.sorted)?;
            if self.head.is_none() {
                return Ok(false);
            }
        }
        Ok(self.head.as_ref().is_some_and(|head| head.table == table && head.key == key && head.origin == SETTLED))
    }
}
