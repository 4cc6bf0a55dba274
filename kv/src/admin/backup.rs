//! The stores' part of `seriatim tables backup` and `restore`: copies the versions that one snapshot sees, and loads them.
//!
//! Versions keep their pointers, and tombstones and adds are copied as they are. So times to live run on, and an atomic batch
//! that is applied after the restore finds its place among them. A logged database has no batches, so its copy has only the values,
//! and each counter as its sum.

use std::collections::BTreeMap;
use std::ops::Range;
use std::thread;

use seriatim_core::event::Event;
use seriatim_core::feed::FeedId;
use seriatim_core::{FeedChange, FeedRecord, Published, Snapshot, StoreName, WritePointer};
use seriatim_wire::SequencerId;

use crate::admin::catalog::{END, Found, all_tables};
use crate::counter::rows::{self, Kind, beside, key_row};
use crate::db::Db;
use crate::db::backend::Mode;
use crate::direct::recorded::readdress;
use crate::error::Error;
use crate::error::boxed::BoxError;
use crate::identity::shards::kinds;
use crate::identity::{Identity, records};
use crate::logged::blocking::io::Blocking;
use crate::logged::{Manifest, Restore};
use crate::read::source::Stores;
use crate::read::{Entry, Lifetime, NO_WRITES, Reader, Source, ready};
use crate::sequencer::registry::Entries;
use crate::store::{DynStore, PageLimits, Row, RowVersion, StoreError, Version, Write};

const PAGE: PageLimits = PageLimits { rows: 256, versions: 2 };
/// A store takes one pointer for each request, and syncs it. Concurrent requests share those syncs.
const LOADERS: usize = 8;

/// Calls `each` with the newest version of every row that `snapshot` sees, and with the kinds of the tables. The result is
/// right only if a transaction that began before the snapshot is still open afterwards.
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
        return copy_values(reader, &tables, |_, row, version| each(row, &version));
    }
    let reader = Reader { source: Stores::direct(db.direct("copy the rows")?, Lifetime::unlimited()), snapshot };
    let tables = db.tables()?;
    for found in ready(all_tables(reader, tables.clone()))?.0 {
        let (start, end) = found.table.rows(&..)?;
        // In the order of a counter's read: an add that a fold removes meanwhile is part of the plain version.
        let has_adds = copy_range(reader, beside(&start)..beside(&end), false, &mut each)?;
        copy_range(reader, start..end, has_adds, &mut each)?;
    }
    tables.iter().try_for_each(|table| {
        each(&kinds::row_of(table), &Version { pointer: WritePointer(0), value: Some(table.encode_kind()) })
    })
}

/// Calls `each` with what a logged database needs of these tables: the name, and the row of the kind and then of each value.
pub(crate) fn copy_values<E: From<Error>>(
    reader: Reader<'_, impl Source>,
    tables: &[Found],
    mut each: impl FnMut(&str, &[u8], Version) -> Result<(), E>,
) -> Result<(), E> {
    for Found { table, has_kind, .. } in tables {
        if *has_kind {
            each(
                table.name(),
                &kinds::row_of(table),
                Version { pointer: WritePointer(1), value: Some(table.encode_kind()) },
            )?;
        }
        let mut entries = reader.range(table, .., &NO_WRITES)?;
        while let Some(Entry { key, value, version }) = ready(entries.advance())? {
            let pointer = version.expect("no write is its own");
            each(table.name(), &table.row(&key)?, Version { pointer, value: Some(value) })?;
        }
    }
    Ok(())
}

/// The number of partitions of a logged database; `None` for a direct one.
///
/// # Errors
/// If the stores do not belong together.
pub fn partitions(db: &Db) -> Result<Option<usize>, Error> {
    Ok(if let Mode::Logged(driver) = db.backend().mode()? { Some(driver.partitions()) } else { None })
}

/// Returns whether the range has rows. `may_fold` says that a fold may put a version above the one that is being looked for.
fn copy_range<E: From<Error>>(
    reader: Reader<'_, Stores<'_>>,
    range: Range<Vec<u8>>,
    may_fold: bool,
    each: &mut impl FnMut(&[u8], &Version) -> Result<(), E>,
) -> Result<bool, E> {
    let (snapshot, mut next, mut has_rows) = (reader.snapshot, Some(range.start), false);
    while let Some(start) = next {
        let page = ready(reader.source.scan(&start, &range.end, snapshot.read_pointer, PAGE))?;
        has_rows |= !page.rows.is_empty();
        // A total holds only within one run of the sequencer.
        let is_total = |row: &[u8]| rows::kind(row) == Kind::Total && key_row(row).is_some();
        for Row { row, versions } in page.rows.into_iter().filter(|found| !is_total(&found.row)) {
            let has_visible = versions.newest.iter().any(|version| snapshot.is_visible(version.pointer));
            let visible = match may_fold && versions.more && !has_visible {
                true => ready(reader.newest_version(&row, snapshot.read_pointer))?,
                false => ready(reader.choose(&row, versions, WritePointer(0)))?,
            };
            visible.map(|version| each(&row, &version)).transpose()?;
        }
        next = page.next;
    }
    Ok(has_rows)
}

/// The identity for a restore into these stores. It is a new one, because the history of the original goes on differently: no
/// copy of the original stores or sequencer may pass for a part of the restored database.
pub fn new_identity(db: &Db, sequencer: SequencerId) -> Identity {
    let shards = db.shards();
    Identity::new(Some(sequencer), shards.names(), &shards.all()[0].unguarded().location())
}

/// Prepares a sequencer's state for `restored`, which takes the place of the database `original`.
pub fn replace_database(state: &mut Published, original: u64, restored: &Identity) {
    // A copy has no version of a pending batch, not even of the parts that the original stores had.
    state.reopen_batches(|part| readdress(part, original, restored.database));
    if !state.feeds().list(Some(FeedId(original)), 0).is_empty() {
        // The copy has all that the old feed holds. The restore forks the new one, which then tells every consumer.
        for (feed, change) in
            [(original, FeedChange::Remove), (restored.database, FeedChange::Create(restored.shards.clone()))]
        {
            let record = FeedRecord::Change { feed: FeedId(feed), change };
            state.apply_feed_record::<BoxError>(&record).expect("a change can follow any event");
        }
    }
    let prefix = format!("tables/{original:016x}/");
    let entries = state.stores().iter().chain(state.stores().bookmarks()).map(|(name, _)| name.clone());
    let own: Vec<_> =
        entries.filter(|name| name.bookmark_text().unwrap_or(name.as_str()).starts_with(&prefix)).collect();
    for name in own {
        state.apply(&Event::StoreRemoved { name }).expect("a removal can follow any event");
    }
}

/// The bound of each registered store, and the value of each bookmark.
///
/// # Errors
/// If the sequencer does not answer.
pub fn registry(db: &Db) -> Result<Vec<(StoreName, WritePointer)>, Error> {
    let entries = Entries::of(db.shards().sequencer()).map_err(Error::Transport)?;
    Ok(entries.iter().flat_map(|all| all.names().filter_map(|name| Some((name.clone(), all.get(name)?)))).collect())
}

/// Makes the stores incomplete parts of `identity`, and then **removes all their rows**.
///
/// # Errors
/// If a store fails.
pub fn clear(db: &Db, identity: Identity) -> Result<(), Error> {
    db.direct("clear the stores")?.detach(Some(identity))?;
    for store in db.shards().all().iter().map(|shard| shard.unguarded()) {
        remove_range(store, Vec::new(), &END)?;
        remove_range(store, records::row(kinds::TAG, &[]), &records::row(kinds::TAG + 1, &[]))?;
    }
    Ok(())
}

fn remove_range(store: &dyn DynStore, start: Vec<u8>, end: &[u8]) -> Result<(), StoreError> {
    let mut next = Some(start);
    while let Some(start) = next {
        let page = store.scan(&start, end, WritePointer::MAX, PAGE)?;
        let versions = page.rows.iter().flat_map(|it| it.versions.newest.iter().map(|one| (&it.row[..], one.pointer)));
        store.remove_all(&versions.collect::<Vec<RowVersion<'_>>>())?;
        next = if page.rows.iter().any(|row| row.versions.more) { Some(start) } else { page.next };
    }
    store.flush()
}

/// For a logged database, what [`clear`], [`load`] and [`Db::attach`] are for a direct one.
pub struct LoggedRestore(Restore, Blocking);

impl LoggedRestore {
    /// Makes the stores the parts of an unregistered logged database. If they are that already, it **removes all their rows**.
    ///
    /// # Errors
    /// If a store fails, or belongs to another database.
    pub fn start(db: &Db, identity: Identity, partitions: usize) -> Result<LoggedRestore, Error> {
        db.shards().check_creation()?;
        let io = Blocking::new(db.shards().all(), &db.backend().coordinator);
        Ok(LoggedRestore(ready(Restore::start(&io, Manifest::of(identity, partitions)?))?, io))
    }

    /// Writes the next part of what [`copy`] gave.
    ///
    /// # Errors
    /// If a store fails, or has lost an earlier part.
    pub fn load(&mut self, versions: &[(Vec<u8>, Version)]) -> Result<(), Error> {
        ready(self.0.load(&self.1, versions))
    }

    /// Makes the rows durable, and completes the database, with the feed from [`replace_database`] or else a new one.
    ///
    /// # Errors
    /// As for [`LoggedRestore::load`], or if the sequencer fails.
    pub fn finish(self) -> Result<(), Error> {
        ready(self.0.finish(&self.1)).map_err(|error| self.1.explain(error))
    }
}

/// Durably writes a part of what [`copy`] gave, between [`clear`] and [`Db::attach`].
///
/// # Errors
/// If a store fails.
pub fn load(db: &Db, versions: &[(Vec<u8>, Version)]) -> Result<(), Error> {
    let shards = db.shards();
    let mut requests: BTreeMap<(WritePointer, usize), Vec<Write<'_>>> = BTreeMap::new();
    for (row, Version { pointer, value }) in versions {
        match value.as_deref().filter(|_| crate::store::is_reserved(row)) {
            Some(kind) => shards.all().iter().try_for_each(|shard| records::overrule(shard.unguarded(), row, kind))?,
            None => requests.entry((*pointer, shards.place(row))).or_default().push((row, value.as_deref())),
        }
    }
    let put_share = |first: usize| {
        let mut share = requests.iter().skip(first).step_by(LOADERS);
        share.try_for_each(|((pointer, place), writes)| shards.all()[*place].unguarded().put_all(*pointer, writes))
    };
    thread::scope(|scope| {
        let loaders: Vec<_> = (0..LOADERS).map(|first| scope.spawn(move || put_share(first))).collect();
        loaders
            .into_iter()
            .try_for_each(|loader| loader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })?;
    Ok(shards.flush()?)
}
