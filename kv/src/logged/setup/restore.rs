//! Fills the partitions of a new database from a backup, before the database is *registered*: entered in the
//! sequencer's registry of stores.
//!
//! The rows keep the versions that they have in the backup, and count as written before the feed's first entry.
//! `loader.rs` writes them, while each partition has the header of a *draft*, which no client accepts.
//!
//! No client opens an unregistered database, and [`create`] registers the database only when every partition durably
//! has the header of a new partition. So an interrupted restore leaves stores that clients refuse, and the next attempt
//! starts over.
//!
//! Setting that header is the restore's last change to a partition. A replica that disconnected during the restore
//! therefore still has a draft, and is refused if it is ever promoted. That is necessary because the feed does not have
//! the rows that the replica lacks.
//!
//! The feed may exist already, without entries and on a new timeline, so that its consumers learn of the restore. The
//! partitions then start on that timeline, because they have no versions to undo.

use seriatim_core::feed::{FeedError, Timeline};

use super::loader::{Follows, Loader, Target};
use super::manifest::Manifest;
use super::{create, create_store};
use crate::error::Error;
use crate::logged::Settings;
use crate::logged::io::{Io, feed_info};
use crate::store::partitions::{Confirmation, Header, Layout, Partition, Query, Read};

/// An attempt to fill all partitions of a new database. Restores and conversions both use it.
pub(crate) struct Restore {
    pub(crate) loader: Loader,
}

/// Makes the partitions of a store durable, and returns their headers. Fails unless all replicas of the store confirm
/// that they have the partitions durably too.
pub(crate) async fn confirm_store(io: &impl Io, manifest: &Manifest, store: usize) -> Result<Confirmation, Error> {
    let found = io.confirm(store, &manifest.partitions_in(store), 0, Settings::default().confirm_wait).await?;
    let Confirmation { replicas, confirmed, .. } = found;
    if confirmed < replicas {
        return Err(FeedError::ReplicasAbsent { holder: manifest.stores()[store].clone(), confirmed, replicas }.into());
    }
    Ok(found)
}

impl Restore {
    /// Begins a restore. It gives each empty store the manifest (the record of its database) and its partitions, and
    /// removes any rows that an earlier attempt has left.
    pub async fn start(io: &impl Io, manifest: Manifest) -> Result<Restore, Error> {
        let draft = Header::draft(Timeline(io.random()));
        for store in 0..manifest.stores().len() {
            create_store(io, Layout::Two, &manifest, manifest.stores(), store, draft).await?;
        }
        let mut restore = Restore::over(manifest.clone(), Layout::Two, draft);
        for partition in 0..manifest.places.len() as Partition {
            let store = manifest.first_store_of(partition);
            let Some(header) = io.read(store, &[Read { partition, query: Query::Header }]).await?[0].header else {
                continue;
            };
            // A draft is the header of a partition that is still being filled. If the header differs from this
            // attempt's draft, an earlier attempt has left it: either that attempt's draft or, if it nearly finished,
            // the header of a new partition. This attempt takes the partition over.
            if header != draft {
                let after = io.replace_header(store, partition, header, draft).await?;
                restore.loader.check(partition, after, draft)?;
            }
        }
        restore.loader.empty(io).await?;
        Ok(restore)
    }

    /// Creates the state for filling partitions that exist already and all have this header.
    pub(crate) fn over(manifest: Manifest, layout: Layout, header: Header) -> Restore {
        let target = |&store: &usize| Target { store, store_name: manifest.stores()[store].clone(), layout, header };
        let targets = (0..).zip(manifest.places.iter().map(target)).collect();
        Restore { loader: Loader::new(manifest, targets, Follows::NewFeed) }
    }

    /// Makes the loaded rows durable, gives the partitions valid headers, and completes the creation of the database.
    pub async fn finish(self, io: &impl Io) -> Result<(), Error> {
        let loader = &self.loader;
        let manifest = &loader.manifest;
        // All partitions must be durable before any of them gets a header that clients accept.
        self.confirm(io, |partition| loader.header(partition)).await?;
        let mut first = manifest.first_header();
        if let Some(info) = feed_info(io, manifest.feed()).await? {
            first.timeline = info.timeline;
        }
        for partition in 0..manifest.places.len() as Partition {
            let store = manifest.first_store_of(partition);
            let after = io.replace_header(store, partition, loader.header(partition), first).await?;
            loader.check(partition, after, first)?;
        }
        self.confirm(io, |_| first).await?;
        create(io, Layout::Two, manifest).await?;
        Ok(())
    }

    /// Makes all partitions durable on all replicas, and fails unless each partition has the header that `expected`
    /// returns for it.
    pub(crate) async fn confirm(&self, io: &impl Io, expected: impl Fn(Partition) -> Header) -> Result<(), Error> {
        let manifest = &self.loader.manifest;
        for store in 0..manifest.stores().len() {
            let headers = confirm_store(io, manifest, store).await?.headers;
            for (partition, found) in manifest.partitions_in(store).into_iter().zip(headers) {
                self.loader.check(partition, found, expected(partition))?;
            }
        }
        Ok(())
    }
}
