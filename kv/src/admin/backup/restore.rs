//! Fills the partitions of a new database from a backup, before the database is *registered*: entered in the
//! sequencer's registry of stores.
//!
//! The rows keep the versions that they have in the backup, and count as written before the feed's next entry.
//! `loader.rs` writes them, while each partition has the header of a *draft*, which no client accepts.
//!
//! No client opens an unregistered database, and [`create`] registers the database only when every partition durably
//! has the header of a new partition. So an interrupted restore leaves stores that clients refuse, and the next attempt
//! starts over.
//!
//! The restore sets that header after its last write to a partition. A replica that disconnected during the restore
//! therefore still has a draft, and is refused if it is ever promoted. That is necessary because the feed does not have
//! the rows that the replica lacks.
//!
//! The feed may exist already, on a new timeline, so that its consumers learn of the restore. The entries that it has
//! then are in the loaded rows. So the partitions start at the feed's end, and on that timeline.
//!
//! An attempt may seize a partition that the attempt before it has already published, and a copy of that seizure may
//! arrive after the restore has ended. So no two attempts may publish the same header. A new timeline is random, and
//! differs already. On the feed's first timeline, an attempt *marks* its headers with a random bound until it has ended.

use seriatim_core::WritePointer;
use seriatim_core::feed::FeedError;

use super::loader::{Follows, Loader};
use crate::error::Error;
use crate::error::Mismatch;
use crate::replication::Settings;
use crate::replication::draft::{Draft, Purpose, Takeover, Target, new_header};
use crate::replication::io::{Io, feed_info};
use crate::replication::setup::manifest::Manifest;
use crate::replication::setup::{MARK_MAX, create, create_store};
use crate::store::partitions::{Confirmation, Header, Partition, Query, Read};

/// An attempt to fill all partitions of a new database.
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

/// Makes all partitions durable on all replicas, and fails unless each partition has the header that `expected` returns
/// for it.
pub(super) async fn confirm_all(
    io: &impl Io,
    manifest: &Manifest,
    expected: impl Fn(Partition) -> Header,
) -> Result<(), Error> {
    for store in 0..manifest.stores().len() {
        let headers = confirm_store(io, manifest, store).await?.headers;
        for (partition, found) in manifest.partitions_in(store).into_iter().zip(headers) {
            if found != Some(expected(partition)) {
                return Err(lost(manifest, partition));
            }
        }
    }
    Ok(())
}

/// The error for a partition that is missing or lacks the expected header, as after a failover, or after another
/// attempt has taken the partition over.
pub(super) fn lost(manifest: &Manifest, partition: Partition) -> Error {
    let store = manifest.stores()[manifest.first_store_of(partition)].clone();
    Mismatch::PartitionMissing { store, partition }.into()
}

/// Takes over the partitions of a new database, which were found with these headers.
async fn take_over(io: &impl Io, manifest: &Manifest, headers: Vec<(Partition, Header)>) -> Result<Draft, Error> {
    let mut targets = Vec::new();
    for (partition, header) in headers {
        let store = manifest.first_store_of(partition);
        targets.push(Target { store, store_name: manifest.stores()[store].clone(), partition, header });
    }
    let settings = &Settings::default();
    Draft::take_over(
        io,
        Takeover { purpose: Purpose::Recovery, manifest, settings, targets, is_known_empty: false },
        async |_| Ok(()),
    )
    .await
}

/// A marked partition seems to have removed versions, which can make it refuse a restored sequencer.
async fn remove_marks(io: &impl Io, manifest: &Manifest, marked: Header) {
    for partition in 0..manifest.places.len() as Partition {
        // The database is in service. An error here would invite another attempt, which would empty the stores.
        let _ = io.replace_header(manifest.first_store_of(partition), partition, marked, manifest.first_header()).await;
    }
}

impl Restore {
    /// Begins a restore. It gives each empty store the manifest (the record of its database) and its partitions, and
    /// removes any rows that an earlier attempt has left.
    pub async fn start(io: &impl Io, manifest: Manifest) -> Result<Restore, Error> {
        let unfilled = new_header(io);
        for store in 0..manifest.stores().len() {
            create_store(io, &manifest, manifest.stores(), store, unfilled).await?;
        }
        // An earlier attempt may have left its draft or, if it nearly finished, the header of a new partition.
        let mut headers = Vec::new();
        for partition in 0..manifest.places.len() as Partition {
            let store = manifest.first_store_of(partition);
            let header = io.read(store, &[Read { partition, query: Query::Header }]).await?[0].header;
            headers.push((partition, header.ok_or_else(|| lost(&manifest, partition))?));
        }
        let draft = take_over(io, &manifest, headers).await?;
        Ok(Restore { loader: Loader::new(manifest, draft, Follows::NewFeed) })
    }

    /// Makes the loaded rows durable, gives the partitions valid headers, and completes the creation of the database.
    pub async fn finish(mut self, io: &impl Io) -> Result<(), Error> {
        let Loader { manifest, draft, .. } = &mut self.loader;
        // All partitions must be durable before any of them gets a header that clients accept.
        confirm_all(io, manifest, |partition| draft.header(partition)).await?;
        let mut first = manifest.first_header();
        if let Some(info) = feed_info(io, manifest.feed()).await? {
            first.timeline = info.timeline;
            first.position.csn = info.last;
        }
        let needs_mark = first == manifest.first_header();
        if needs_mark {
            first.bound = WritePointer(1 + io.random() % MARK_MAX);
        }
        for partition in 0..manifest.places.len() as Partition {
            draft.publish(io, partition, first).await?;
        }
        confirm_all(io, manifest, |_| first).await?;
        create(io, manifest).await?;
        if needs_mark {
            remove_marks(io, manifest, first).await;
        }
        Ok(())
    }
}
