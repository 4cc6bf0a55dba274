//! The stores' part of `seriatim tables backup` and `restore`: copies the versions that one snapshot sees, and loads
//! such a copy into stores.
//!
//! In the copy of a direct database, versions keep their write pointers, and tombstones and the adds to counters are
//! copied as they are. So times to live run on after a restore, and an atomic batch that is applied after the restore
//! finds its place among the versions. A logged database has no atomic batches, so its copy has only the values, with
//! each counter as its sum.

mod clearing;
pub(crate) mod copier;
mod tap;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::thread;

use seriatim_core::event::Event;
use seriatim_core::feed::FeedId;
use seriatim_core::{FeedChange, FeedRecord, Published, Snapshot, StoreName, WritePointer};
use seriatim_wire::SequencerId;

pub use self::clearing::{clear, mark_incomplete};
pub use self::copier::{CopiedRow, Copier, CopyEnd};
pub use self::tap::{Tap, database_id};
use crate::admin::selection::Selection;
use crate::counter::rows::{self, Kind, beside, key_row};
use crate::db::Db;
use crate::db::backend::Mode;
use crate::direct::recorded::readdress;
use crate::error::Error;
use crate::identity::shards::kinds;
use crate::identity::{Identity, records, served_id};
use crate::jobs::mark::queue_of_mark;
use crate::logged::blocking::bookmarks;
use crate::logged::blocking::io::Blocking;
use crate::logged::follower::find_feed;
pub use crate::logged::setup::loader::Loaded;
pub use crate::logged::setup::source::{BackupSource, EachEntry, EachRow, Extent, HOLDER_PREFIX, timeline_in_copy};
use crate::logged::{Manifest, Restore, owners};
use crate::read::catalog::{Found, all_tables};
use crate::read::source::Stores;
use crate::read::{Entry, Lifetime, NO_WRITES, Reader, Source, ready};
use crate::sequencer::registry::Entries;
use crate::store::{BoxError, DynStore, PageLimits, Row, StoreError, Version, Write};

const PAGE: PageLimits = PageLimits { rows: 256, versions: 2 };
/// The number of threads that load a backup into a direct database. One write request can carry only versions with the
/// same write pointer, and each request is synced. Concurrent requests share those syncs.
const LOADERS: usize = 8;

/// The file in which an unfinished restore notes what it has begun, such as the identity of each new database.
pub const RESTORE_JOURNAL: &str = "restoring";

/// Durably removes the journal from a directory whose restore is complete, if the journal is still there.
///
/// A restore that is killed just before its end leaves the journal, so each opening of an embedded database calls this
/// too. If the log were lost later, the journal would let another restore delete the store.
pub fn remove_restore_journal(directory: &Path) -> io::Result<()> {
    let journal = directory.join(RESTORE_JOURNAL);
    if !journal.exists() {
        return Ok(());
    }
    match fs::remove_file(journal) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::open(directory)?.sync_all(),
    }
}

/// Calls `each` with the newest version of every row that `snapshot` sees, and with the rows that store the kinds and
/// the owners of tables.
///
/// The caller must keep a transaction open that began before the snapshot, and check afterwards that it is still open.
/// Otherwise cleaning may have removed versions that the copy needs.
///
/// # Errors
/// If a store or `each` fails.
pub fn copy<E: From<Error>>(
    db: &Db,
    snapshot: &Snapshot,
    mut each: impl FnMut(&[u8], &Version) -> Result<(), E>,
) -> Result<(), E> {
    if let Mode::Logged(driver) = db.backend().mode()? {
        let reader = Reader { source: driver.view(snapshot), snapshot };
        let (tables, _) = ready(all_tables(reader, driver.tables(snapshot)?))?;
        for CopiedRow { row, version } in copier::read_reserved(reader, owners::TAG)? {
            each(&row, &version)?;
        }
        return copy_values(reader, &tables, |_, row, version| each(row, &version));
    }
    let reader = Reader { source: Stores::direct(db.direct("copy the rows")?, Lifetime::unlimited()), snapshot };
    let tables = db.tables()?;
    let (found_tables, _) = ready(all_tables(reader, tables.clone()))?;
    for found in found_tables {
        let (start, end) = found.table.rows(&..)?;
        // The adds to counters are copied before the rows of the counters' keys. If a cleaner removes an add meanwhile,
        // it has first summed that add into the key's row, which the second scan then finds.
        let has_adds = copy_range(reader, beside(&start)..beside(&end), false, &mut each)?;
        copy_range(reader, start..end, has_adds, &mut each)?;
    }
    for table in &tables {
        each(&kinds::row_of(table), &Version { pointer: WritePointer(0), value: Some(table.encode_kind()) })?;
    }
    Ok(())
}

/// Reads the rows with which a logged database can be filled. For each of `tables`, these are the row of its table
/// kind, if that is stored or follows from the table's rows, and then a row for each key with its value. `each` gets
/// the table's name, the row and the version.
pub(crate) fn copy_values<E: From<Error>>(
    reader: Reader<'_, impl Source>,
    tables: &[Found],
    mut each: impl FnMut(&str, &[u8], Version) -> Result<(), E>,
) -> Result<(), E> {
    for Found { table, has_kind, .. } in tables {
        // The new database has no old rows, so each table starts there in its first generation.
        let copied = table.without_generation();
        if *has_kind {
            each(
                table.name(),
                &kinds::row_of(&copied),
                Version { pointer: WritePointer(1), value: Some(table.encode_kind()) },
            )?;
        }
        let mut entries = reader.range(table, .., &NO_WRITES)?;
        while let Some(Entry { key, value, version }) = ready(entries.advance())? {
            let pointer = version.expect("no write is its own");
            each(table.name(), &copied.row(&key)?, Version { pointer, value: Some(value) })?;
        }
    }
    Ok(())
}

/// The number of partitions of a logged database; `None` for a direct one.
///
/// # Errors
/// If the stores belong to different databases, or do not match the sequencer.
pub fn partitions(db: &Db) -> Result<Option<usize>, Error> {
    Ok(if let Mode::Logged(driver) = db.backend().mode()? { Some(driver.partitions()) } else { None })
}

/// Calls `each` with the newest visible version of every row in `range`, and returns whether the range has any rows.
///
/// `may_fold` is set for a table with counters. A concurrent cleaner may then write the sum of a counter's adds as a
/// new version, above the versions that the scan has returned. So a row whose first versions are all invisible is read
/// again from the top.
fn copy_range<E: From<Error>>(
    reader: Reader<'_, Stores<'_>>,
    range: Range<Vec<u8>>,
    may_fold: bool,
    each: &mut impl FnMut(&[u8], &Version) -> Result<(), E>,
) -> Result<bool, E> {
    let snapshot = reader.snapshot;
    let mut has_rows = false;
    let mut next = Some(range.start);
    while let Some(start) = next {
        let page = ready(reader.source.scan(&start, &range.end, snapshot.read_pointer, PAGE))?;
        has_rows |= !page.rows.is_empty();
        // The running totals that readers leave among a counter's adds are not copied. Such a total is valid only until
        // the sequencer restarts or changes its leader.
        let is_total = |row: &[u8]| rows::kind(row) == Kind::Total && key_row(row).is_some();
        for Row { row, versions } in page.rows.into_iter().filter(|found| !is_total(&found.row)) {
            let has_visible = versions.newest.iter().any(|version| snapshot.is_visible(version.pointer));
            let visible = if may_fold && versions.more && !has_visible {
                ready(reader.newest_version(&row, snapshot.read_pointer))?
            } else {
                ready(reader.choose(&row, versions, WritePointer(0)))?
            };
            if let Some(version) = visible {
                each(&row, &version)?;
            }
        }
        next = page.next;
    }
    Ok(has_rows)
}

/// Makes the identity for a database that is to be restored into the stores of `db`. The identity is new, because the
/// original database went on differently after the backup. No copy of the original stores or sequencer may pass for a
/// part of the restored database.
pub fn new_identity(db: &Db, sequencer: SequencerId) -> Identity {
    let shards = db.shards();
    Identity::new(Some(sequencer), shards.names(), &shards.all()[0].unguarded().location())
}

/// The sequencer ID with which the clients of a table server know the new database `restored` by the ID `served`, and so
/// take it for the database that it replaces. Stores still tell the two apart, and their sequencers. Not a stable API.
#[doc(hidden)]
pub fn sequencer_id_to_serve_as(served: SequencerId, restored: &Identity) -> SequencerId {
    // The function is its own inverse.
    served_id(served, restored.database)
}

/// Changes the state of a restored sequencer so that the database `restored` takes the place of the database with the
/// number `original`. Pending atomic batches and the feed pass to `restored`, and the original's entries are removed
/// from the registry.
pub fn replace_database(state: &mut Published, original: u64, restored: &Identity) {
    // A backup has no version of a pending atomic batch, not even of the parts that were already applied to the
    // original stores. So all parts must be applied again, to the restored database.
    state.reopen_batches(|part| readdress(part, original, restored.database));
    if !state.feeds().list(Some(FeedId(original)), 0).is_empty() {
        // The backup already contains every write in the old feed, so an empty feed replaces it. The restore later
        // starts a new timeline in that feed, which tells every consumer that a restore has happened.
        let remove_old = FeedRecord::Change { feed: FeedId(original), change: FeedChange::Remove };
        state.apply_feed_record::<BoxError>(&remove_old).expect("a change can follow any event");
        create_feed(state, restored);
    }
    let prefix = format!("tables/{original:016x}/");
    let entries = state.stores().iter().chain(state.stores().bookmarks()).map(|(name, _)| name.clone());
    let own: Vec<_> =
        entries.filter(|name| name.bookmark_text().unwrap_or(name.as_str()).starts_with(&prefix)).collect();
    for name in own {
        state.apply(&Event::StoreRemoved { name }).expect("a removal can follow any event");
    }
}

/// Gives the state of a sequencer that is being restored an empty feed for the database `restored`. The feed gets a new
/// timeline when the state is written to a data directory, so that every consumer is told of the restore.
pub fn create_feed(state: &mut Published, restored: &Identity) {
    let change = FeedChange::Create(restored.shards.clone());
    let record = FeedRecord::Change { feed: FeedId(restored.database), change };
    state.apply_feed_record::<BoxError>(&record).expect("a change can follow any event");
}

/// The name under which the sequencer knows the store of an embedded database.
pub fn embedded_store_name() -> StoreName {
    StoreName::new(crate::identity::guard::UNNAMED).expect("a name")
}

/// Lists the sequencer's registry: each store that has promised to remove the writes of failed transactions, with the
/// write pointer up to which it has been cleaned, and each bookmark (a named write pointer that clients can only raise)
/// with its value. The list is empty if the sequencer cannot list its registry.
///
/// # Errors
/// If the sequencer does not answer.
pub fn registry(db: &Db) -> Result<Vec<(StoreName, WritePointer)>, Error> {
    let Some(entries) = Entries::of(db.shards().sequencer()).map_err(Error::Transport)? else { return Ok(Vec::new()) };
    Ok(entries.names().filter_map(|name| Some((name.clone(), entries.get(name)?))).collect())
}

/// A restore of a logged database that is in progress. Its methods `start`, `load` and `finish` do the jobs that
/// [`mark_incomplete`], [`load`] and [`Db::attach`] do for a direct database.
pub struct LoggedRestore {
    restore: Restore,
    io: Blocking,
}

impl LoggedRestore {
    /// Sets up the stores as a logged database with `identity`, which is not entered in the sequencer's list of
    /// databases until [`LoggedRestore::finish`]. If an earlier attempt has already set them up, the call **removes all
    /// their rows**.
    ///
    /// # Errors
    /// If a store fails, or belongs to another database.
    pub fn start(db: &Db, identity: Identity, partitions: usize) -> Result<LoggedRestore, Error> {
        db.shards().check_creation()?;
        let io = Blocking::new(db.shards().all(), &db.backend().coordinator);
        let restore = ready(Restore::start(&io, Manifest::of(identity, partitions)?))?;
        Ok(LoggedRestore { restore, io })
    }

    /// Writes the next part of a backup to the stores. `versions` are rows as [`copy`] produced them.
    ///
    /// # Errors
    /// If a store fails, or has lost an earlier part.
    pub fn load(&mut self, versions: &[(Vec<u8>, Version)]) -> Result<(), Error> {
        ready(self.restore.loader.load_rows(&self.io, versions))
    }

    /// Writes the selected rows of a backup to the stores, as of the source's moment. The kinds of all tables and the
    /// marks of queues are written too. `progress` is called after each batch, and can end the loading with an error.
    ///
    /// # Errors
    /// As for [`LoggedRestore::load`]. The errors of `source` and of `progress` are returned unchanged.
    pub fn load_source(
        &mut self,
        source: &mut dyn BackupSource,
        selection: &Selection,
        progress: &mut dyn FnMut(&Loaded) -> Result<(), BoxError>,
    ) -> Result<Loaded, BoxError> {
        self.restore.loader.load_source(
            &self.io,
            source,
            &|row| selection.has_row(row) || queue_of_mark(row).is_some(),
            progress,
        )
    }

    /// Makes the loaded rows durable, and enters the database in the sequencer's list of databases, so that programs
    /// can open it. The database uses the feed that [`replace_database`] has created, or else gets a new feed.
    ///
    /// # Errors
    /// As for [`LoggedRestore::load`], or if the sequencer fails.
    pub fn finish(self) -> Result<(), Error> {
        let (sequencer, feed) = (&*self.io.sequencer, self.restore.loader.manifest.feed());
        if find_feed(sequencer, feed)?.is_some_and(|continued| continued.last.0 > 0) {
            sequencer.register_store(&bookmarks::continued(feed))?;
        }
        ready(self.restore.finish(&self.io)).map_err(|error| self.io.explain(error))
    }
}

/// Durably writes a part of a backup to the stores of a direct database. `versions` are rows as [`copy`] produced them.
/// Call it after [`mark_incomplete`] and before [`Db::attach`].
///
/// # Errors
/// If a store fails.
pub fn load(db: &Db, versions: &[(Vec<u8>, Version)]) -> Result<(), Error> {
    let shards = db.shards();
    let mut requests: BTreeMap<(WritePointer, usize), Vec<Write<'_>>> = BTreeMap::new();
    for (row, Version { pointer, value }) in versions {
        if let Some(table_kind) = value
            && crate::store::is_reserved(row)
        {
            // The only reserved rows in a backup are table kinds, and every store keeps a copy of those.
            for shard in shards.all() {
                records::overrule(shard.unguarded(), row, table_kind)?;
            }
        } else {
            requests.entry((*pointer, shards.place(row))).or_default().push((row, value.as_deref()));
        }
    }
    let put_share = |loader: usize| -> Result<(), StoreError> {
        for ((pointer, place), writes) in requests.iter().skip(loader).step_by(LOADERS) {
            shards.all()[*place].unguarded().put_all(*pointer, writes)?;
        }
        Ok(())
    };
    thread::scope(|scope| -> Result<(), StoreError> {
        let loaders: Vec<_> = (0..LOADERS).map(|loader| scope.spawn(move || put_share(loader))).collect();
        for loader in loaders {
            loader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        Ok(())
    })?;
    Ok(shards.flush()?)
}
