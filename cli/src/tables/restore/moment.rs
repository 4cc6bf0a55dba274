//! Restores a database as of one moment, from a copy of its rows and the entries since.
//!
//! Such a backup has nothing of the original sequencer. The restore creates a new one, which counts every write pointer
//! up to the source's newest as committed, and hands out only greater pointers. Its log is dated now, so the age of the
//! backup is no jump of the clock. The database gets a new identity, so no store or sequencer of the original passes for a
//! part of the restored database, and both can run side by side. Clients refuse the restored database too, unless it is
//! to replace the original.
//!
//! The new feed continues the original's feed from the moment, on a new timeline. It has the holders, and the entries
//! that their readers had not processed. Only a replacement accepts the original's positions.

use std::error::Error;
use std::path::Path;
use std::{fmt, iter};

use rustix::rand::{GetRandomFlags, getrandom};
use serde::{Serialize, Serializer};
use seriatim_backup::lead::Lead;
use seriatim_backup::{SavedFeed, Source};
use seriatim_core::feed::{FeedId, FeedPosition};
use seriatim_core::{CommitNumber, OUTCOMES_MAX_DEFAULT, Published, WritePointer};
use seriatim_database::directory::storage_in;
use seriatim_database::progress::Progress;
use seriatim_kv::backup::{BackupSource, Loaded, Restoration, create_feed};
use seriatim_kv::transfer::Selection;
use seriatim_kv::{BoxError, Identity};
use seriatim_net::{Clock, SavedState, SystemClock};
use seriatim_values::format::utc;
use seriatim_wire::SequencerId;

use super::target::{Contents, Intended, Original, Target};

/// For how long a lost database may have served after the end of a backup that has kept its default lag.
const AFTER_BACKUP_MS: u64 = 5_000;
/// A replacement starts at most this far ahead of the clock. A backup that ends later has the dates of a wrong clock, and
/// going on from those dates would make values expire.
const AHEAD_MS_MAX: u64 = 300_000;

/// The rows and entries of one moment, with the time of that moment.
pub trait DatedSource: BackupSource {
    /// A time at which the database had this state, in ms since the Unix epoch.
    fn at_ms(&self) -> u64;
    /// How far the database's time was ahead of that time.
    fn lead(&self) -> Lead;
    /// How far that time was ahead of the clock of the machine that has kept the entries.
    fn date_lead(&self) -> Lead;
    /// The number of rows and entries.
    fn records(&self) -> u64;
}

impl DatedSource for Source {
    fn at_ms(&self) -> u64 {
        Source::at_ms(self)
    }

    fn lead(&self) -> Lead {
        Source::lead(self)
    }

    fn date_lead(&self) -> Lead {
        Source::date_lead(self)
    }

    fn records(&self) -> u64 {
        self.rows() + self.entries()
    }
}

/// The moment of a backup that a command has read.
#[derive(Clone, Copy, Serialize)]
pub struct AsOf {
    /// The position in the original's feed.
    #[serde(serialize_with = "as_text")]
    pub position: FeedPosition,
    #[serde(rename = "as_of_ms")]
    pub time_ms: u64,
}

fn as_text<S: Serializer>(position: &FeedPosition, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(position)
}

impl AsOf {
    pub fn of(source: &dyn DatedSource) -> AsOf {
        AsOf { position: source.extent().end, time_ms: source.at_ms() }
    }
}

impl fmt::Display for AsOf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, position {}", utc(self.time_ms), self.position)
    }
}

/// What a restored database is for.
#[derive(Clone, Copy)]
pub enum Purpose<'a> {
    /// A server will serve all rows, and go on with the feed. Values expire by today's time.
    Serving { feed: &'a SavedFeed, original: Original },
    /// A server will serve all rows, with a new feed. If the original had one, its consumers are told of a restore.
    Migrating { had_feed: bool },
    /// This process will read the selected rows. Values expire as of the moment, until a transaction ends.
    Reading(&'a Selection),
}

/// Creates a database with the rows of `source`.
pub fn restore_source(
    source: &mut dyn DatedSource,
    purpose: Purpose<'_>,
    target: &Target<'_>,
) -> Result<(), Box<dyn Error>> {
    let mut id = [0; size_of::<u128>()];
    getrandom(&mut id, GetRandomFlags::empty())?;
    // After a wrong clock, the original's pointers may be ahead of today's clock. If the new pointers went on from the
    // last commit, the keys that have expired since that commit would come back.
    let until_ms = match purpose {
        Purpose::Serving { .. } if source.lead() != Lead::default() => {
            source.at_ms().max(SystemClock::default().wall_ms())
        }
        Purpose::Serving { .. } | Purpose::Migrating { .. } | Purpose::Reading(_) => source.at_ms(),
    };
    let newest = source.extent().newest.max(source.lead().pointer_reached_at(until_ms));
    let (commits, original) = match purpose {
        Purpose::Serving { original, .. } => (source.extent().end.csn, Some(original)),
        Purpose::Migrating { .. } | Purpose::Reading(_) => (CommitNumber(0), None),
    };
    let newest = newest.max(original.and_then(last_pointer_in_doubt).unwrap_or_default());
    let partitions = source.extent().partitions;
    let intended = Intended { id: SequencerId(u128::from_ne_bytes(id)), partitions, commits, newest, original };
    target.fill(&mut SourceContents { source, purpose, intended })
}

/// A pointer above those of the commits that the original's clients may still have in doubt, unless the new sequencer is
/// too far from that pointer to reach it while they ask.
///
/// The original has handed out pointers after the end of its backup. If this machine's clock is behind, the replacement
/// would hand them out again, and would tell such a client the outcome of another transaction. For a backup that was
/// further behind, the replacement's [pointer offset](seriatim_core::Feeds::pointer_offset) keeps the pointers apart.
fn last_pointer_in_doubt(original: Original) -> Option<WritePointer> {
    let in_doubt_ms = original.last_pointer_ms + AFTER_BACKUP_MS;
    let is_near = in_doubt_ms <= SystemClock::default().wall_ms() + AHEAD_MS_MAX;
    (original.is_replaced && is_near).then(|| WritePointer::at_ms(in_doubt_ms))
}

struct SourceContents<'a> {
    source: &'a mut dyn DatedSource,
    purpose: Purpose<'a>,
    intended: Intended,
}

impl Contents for SourceContents<'_> {
    fn intended(&self) -> Intended {
        self.intended
    }

    fn write_sequencer(&mut self, directory: &Path, identity: &Identity) -> Result<(), Box<dyn Error>> {
        let mut state = Published::continuing(self.intended.newest, iter::empty(), OUTCOMES_MAX_DEFAULT);
        if let Purpose::Migrating { had_feed: true } = self.purpose {
            create_feed(&mut state, identity);
        }
        // The stores that an interrupted attempt has left name that attempt's sequencer, which has never served.
        let id = identity.sequencer;
        let (storage, now_ms) = (storage_in(directory), SystemClock::default().wall_ms());
        // A feed that exists in the state starts on a new timeline. Opening a database with such a feed ends a
        // transaction, which would move the time by which values expire to the present.
        let Purpose::Serving { feed, .. } = self.purpose else {
            return Ok(SavedState::create_with_id(storage, &state, id, now_ms).map(drop)?);
        };
        let continued = feed.continued_as(FeedId(identity.database), identity.shards.clone());
        SavedState::create_with_feed(
            storage,
            (state, id),
            (&continued, feed.held_bytes()),
            |each| feed.read(each),
            now_ms,
        )
        .map_err(|error| error as Box<dyn Error>)
    }

    fn load(&mut self, restore: &mut Restoration) -> Result<(), Box<dyn Error>> {
        let everything = Selection::default();
        let (step, selection) = match self.purpose {
            Purpose::Serving { .. } | Purpose::Migrating { .. } => ("restoring", &everything),
            Purpose::Reading(selection) => ("unpacking", selection),
        };
        let total = self.source.records();
        let mut progress = Progress::new();
        let mut draw = |loaded: &Loaded| {
            let done = loaded.rows + loaded.entries;
            progress.bar(step, done, || Some((done, total)));
            Ok::<(), BoxError>(())
        };
        let loaded =
            restore.load_source(&mut *self.source, selection, &mut draw).map_err(|error| error as Box<dyn Error>)?;
        if loaded.newest > self.intended.newest {
            // The new sequencer would hide such a version at first, and could later hand out its pointer again.
            let pointer = loaded.newest;
            return Err(format!("the backup has the version {pointer}, above its newest: report this as a bug").into());
        }
        Ok(())
    }
}
