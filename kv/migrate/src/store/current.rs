//! A store that has today's format, in a database whose upgrade has ended before it reached all stores.

use std::ops::Range;

use seriatim_core::{StoreName, WritePointer};
use seriatim_kv::store::partitions::{Answer, Header, Partition, Query, Read};
use seriatim_kv::{AnyStore, Durability, PageLimits};

use super::{Content, EachVersion, OldStore};
use crate::error::{Error, in_store};

pub(super) struct Current {
    name: StoreName,
    store: AnyStore,
    manifest: Vec<u8>,
}

impl Current {
    pub fn connect(name: &StoreName, address: &str, manifest: Vec<u8>) -> Result<Current, Error> {
        let store = AnyStore::connect(address, Durability::Process).map_err(in_store(name))?;
        Ok(Current { name: name.clone(), store, manifest })
    }

    fn ask(&self, partition: Partition, query: Query) -> Result<Answer, Error> {
        Ok(self.store.0.read(&[Read { partition, query }]).map_err(in_store(&self.name))?.remove(0))
    }
}

impl OldStore for Current {
    fn name(&self) -> &StoreName {
        &self.name
    }

    fn content(&self) -> Result<Content, Error> {
        Ok(Content::Current(self.manifest.clone()))
    }

    fn header(&self, partition: Partition) -> Result<Option<Header>, Error> {
        Ok(self.ask(partition, Query::Header)?.header)
    }

    fn read(&self, partition: Option<Partition>, rows: Range<Vec<u8>>, each: EachVersion<'_>) -> Result<(), Error> {
        let partition = partition.expect("a store with a manifest is not read as a direct one");
        let limits = PageLimits { versions: 1, ..PageLimits::default() };
        let mut next = Some(rows.start);
        while let Some(start) = next {
            let query = Query::Range { start, end: rows.end.clone(), at_most: WritePointer::MAX, limits, share: None };
            let Answer { header: Some(_), page } = self.ask(partition, query)? else { return Err(Error::Changed) };
            for found in page.rows {
                if let Some(newest) = found.versions.newest.into_iter().next() {
                    each(&found.row, newest)?;
                }
            }
            next = page.next;
        }
        Ok(())
    }
}
