//! Access to the direct rows of a database that is being converted. A store that the conversion has reached keeps those
//! rows *aside*, where ordinary calls do not reach them. The other stores still have them in place. This module hides
//! the difference.

use std::sync::Arc;

use seriatim_core::{Snapshot, WritePointer};

use crate::admin::backup::copy_values;
use crate::db::Db;
use crate::error::Error;
use crate::identity::Mismatch;
use crate::identity::guard::Guarded;
use crate::identity::shards::Shards;
use crate::logged::setup::conversion::Parts;
use crate::read::catalog::all_tables;
use crate::read::source::Stores;
use crate::read::{Lifetime, Reader, ready};
use crate::store::partitions::{Partition, Unconfirmable};
use crate::store::{
    AnyStore, DynStore, Page, PageLimits, RowVersion, StoreError, Version, Versions, Write, is_reserved,
};

pub(super) struct DirectRows {
    /// A view of the stores for applying pending atomic batches. It accepts their puts, and no other write.
    pub shards: Shards,
    /// A view of the stores that refuses all writes. Reads use it, because reading a counter could otherwise write a
    /// running total.
    read_only: Shards,
}

/// The direct rows of one store, behind the interface of an ordinary store.
struct Direct {
    store: Arc<Guarded>,
    /// One of the store's new partitions, if the conversion has already put the store's direct rows out of the reach of
    /// ordinary calls. Waiting until any partition is durable also makes the writes to those rows durable.
    partition: Option<Partition>,
    takes_puts: bool,
}

impl DirectRows {
    /// Opens the direct rows of all stores. If a store already has a manifest (the record that names the new logged
    /// database), the call fails if the rows are an old copy, were written with another sequencer, or are not of the
    /// database that the manifest names.
    pub fn open(db: &Db, parts: &Parts) -> Result<DirectRows, Error> {
        let view = |takes_puts| {
            let all = db.shards().all().iter().zip(&parts.0).map(|(store, part)| {
                let partition = part.as_ref().and_then(|part| part.manifest.partitions_in(part.place).first().copied());
                (store.name.clone(), AnyStore(Box::new(Direct { store: Arc::clone(store), partition, takes_puts })))
            });
            Shards::new(all.collect(), Arc::clone(&db.backend().coordinator))
        };
        let shards = view(true);
        let read_only = view(false);
        if let Some(manifest) = parts.manifest()
            && shards.examine()?.is_none_or(|found| found.database != manifest.identity.database)
        {
            let store = shards.all()[0].name.clone();
            let registration = manifest.identity.registration.clone();
            return Err(Mismatch::Missing { store, registration }.into());
        }
        Ok(DirectRows { shards, read_only })
    }

    /// Reads the rows that the logged database must get: the table kinds, and every value that `snapshot` sees. `each`
    /// gets the table's name, the row and the version. Returns the number of rows that belong to no table and are
    /// skipped.
    pub fn read(
        &self,
        snapshot: &Snapshot,
        each: impl FnMut(&str, &[u8], Version) -> Result<(), Error>,
    ) -> Result<u64, Error> {
        let reader = Reader { source: Stores::direct(&self.read_only, Lifetime::unlimited()), snapshot };
        let (tables, foreign) = ready(all_tables(reader, self.read_only.tables()?))?;
        // Refuse a table that has rows of adds although its table kind has none. Programs of earlier releases count
        // such adds and programs of this release do not, so it is unclear which value to copy.
        if let Some(found) =
            tables.iter().find(|found| found.has_add_rows && !matches!(found.table.has_adds(), Ok(true)))
        {
            return Err(Error::UnfoldedAdds { table: found.table.name().to_owned() });
        }
        copy_values(reader, &tables, each)?;
        Ok(foreign)
    }
}

fn refused(action: &'static str) -> StoreError {
    StoreError::Refused { action, source: "it is being converted".into() }
}

impl DynStore for Direct {
    fn row_bytes_max(&self) -> usize {
        self.store.row_bytes_max()
    }

    /// Writes the versions of an atomic batch to the direct rows, which the conversion has put out of the reach of
    /// ordinary calls. Reserved rows, in which a store keeps facts about itself, are refused, because such a row could
    /// be left behind when the direct rows are dropped.
    fn put_all(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        if !self.takes_puts || self.partition.is_none() || writes.iter().any(|(row, _)| is_reserved(row)) {
            return Err(refused("put a version"));
        }
        self.store.convertible()?.put_aside(version, writes).map_err(|error| self.store.named(error))
    }

    fn remove_all(&self, _: &[RowVersion<'_>]) -> Result<(), StoreError> {
        Err(refused("remove a version"))
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        let mut page = self.scan(row, &[row, &[0xff; 9]].concat(), at_most, PageLimits { rows: 1, versions: limit })?;
        Ok(page.rows.pop().filter(|found| found.row == row).map(|found| found.versions).unwrap_or_default())
    }

    fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.versions(row, at_most, limit)
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        let page = match self.partition {
            Some(_) => self.store.convertible()?.scan_aside(start, end, at_most, limits),
            None => self.store.unguarded().scan(start, end, at_most, limits),
        };
        page.map_err(|error| self.store.named(error))
    }

    fn flush(&self) -> Result<(), StoreError> {
        let Some(partition) = self.partition else { return Ok(()) };
        let wait = crate::logged::Settings::default().confirm_wait;
        let found = self.store.call_logged(|store| store.confirm(&[partition], 0, &|| wait))?;
        let absent = || {
            let why = self.store.unguarded().partitions().and_then(|store| store.why_unconfirmed());
            Unconfirmable(why.unwrap_or_else(|| "a replica has not confirmed it: repeat the conversion".into())).into()
        };
        if found.confirmed < found.replicas {
            return Err(StoreError::Doubtful { action: "sync", source: absent() });
        }
        Ok(())
    }

    /// Returns true, so that the caller need not watch for lost rows. A store that loses rows during a conversion also
    /// loses the headers that reserve its partitions for this attempt, and the conversion then fails.
    fn require_version(&self, _: &[u8], _: WritePointer) -> bool {
        true
    }
}
