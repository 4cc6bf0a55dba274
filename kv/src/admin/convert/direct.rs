//! The direct rows of a database that is being converted, wherever each store has them.

use std::sync::Arc;

use seriatim_core::{Snapshot, WritePointer};

use crate::admin::backup::copy_values;
use crate::admin::catalog::all_tables;
use crate::db::Db;
use crate::error::Error;
use crate::identity::Mismatch;
use crate::identity::guard::Guarded;
use crate::identity::shards::Shards;
use crate::logged::setup::conversion::Parts;
use crate::read::source::Stores;
use crate::read::{Lifetime, Reader, ready};
use crate::store::partitions::{Partition, Unconfirmable};
use crate::store::{
    AnyStore, DynStore, Page, PageLimits, RowVersion, StoreError, Version, Versions, Write, is_reserved,
};

pub(super) struct DirectRows {
    /// Stores that take the puts of batches, and no other write.
    pub shards: Shards,
    /// The same without those puts, so that reads leave no running totals.
    read_only: Shards,
}

struct Direct {
    store: Arc<Guarded>,
    /// One of its partitions, if its direct rows lie aside.
    partition: Option<Partition>,
    takes_puts: bool,
}

impl DirectRows {
    /// Checks the rows as a program would, against the sequencer and against the manifest.
    pub fn open(db: &Db, parts: &Parts) -> Result<DirectRows, Error> {
        let [shards, read_only] = [true, false].map(|takes_puts| {
            let all = db.shards().all().iter().zip(&parts.0).map(|(store, part)| {
                let partition = part.as_ref().and_then(|part| part.manifest.partitions_in(part.place).first().copied());
                (store.name.clone(), AnyStore(Box::new(Direct { store: Arc::clone(store), partition, takes_puts })))
            });
            Shards::new(all.collect(), Arc::clone(&db.backend().coordinator))
        });
        if let Some(manifest) = parts.manifest()
            && shards.examine()?.is_none_or(|found| found.database != manifest.identity.database)
        {
            let (store, registration) = (shards.all()[0].name.clone(), manifest.identity.registration.clone());
            return Err(Mismatch::Missing { store, registration }.into());
        }
        Ok(DirectRows { shards, read_only })
    }

    /// Calls `each` with the table, the row and the version of all that a logged database needs of the snapshot. Returns the number of
    /// rows that belong to no table.
    pub fn read(
        &self,
        snapshot: &Snapshot,
        each: impl FnMut(&str, &[u8], Version) -> Result<(), Error>,
    ) -> Result<u64, Error> {
        let reader = Reader { source: Stores::direct(&self.read_only, Lifetime::unlimited()), snapshot };
        let (tables, foreign) = ready(all_tables(reader, self.read_only.tables()?))?;
        // Programs of earlier releases count such adds, and those of this one do not.
        if let Some(found) =
            tables.iter().find(|found| found.has_add_rows && !matches!(found.table.has_adds(), Ok(true)))
        {
            return Err(Error::UnfoldedAdds { table: found.table.name().to_owned() });
        }
        copy_values(reader, &tables, each).map(|()| foreign)
    }
}

fn refused(action: &'static str) -> StoreError {
    StoreError::Refused { action, source: "it is being converted".into() }
}

impl DynStore for Direct {
    fn row_bytes_max(&self) -> usize {
        self.store.row_bytes_max()
    }

    /// A stamp is refused, since its row could outlast the others.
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
        (found.confirmed >= found.replicas)
            .then_some(())
            .ok_or_else(|| StoreError::Doubtful { action: "sync", source: absent() })
    }

    /// A store that loses rows loses the claim on its partitions too.
    fn require_version(&self, _: &[u8], _: WritePointer) -> bool {
        true
    }
}
