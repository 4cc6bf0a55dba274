//! Keeps the intact partitions of a store in service while others of that store are lost.
//!
//! Appliers and the readers of reserved rows give a store up at its first failure. That is right for a store that is
//! down, but a store may also lose single partitions. A process that [outlasts](Io::outlasts) such a loss then goes on
//! with the partitions that this file finds.

use super::Replicator;
use super::io::Io;
use crate::error::Error;
use crate::store::partitions::{Header, Partition, Query, Read};

impl Replicator {
    /// The partitions of a store from whose positions the feed continues. It takes one call to the store, whereas
    /// examining each partition would pause for each lost one.
    pub(crate) async fn intact_partitions(&self, io: &impl Io, store: usize) -> Result<Vec<Partition>, Error> {
        let feed = self.end(io).await?;
        let partitions = self.partitions_in(store);
        let reads = Vec::from_iter(partitions.iter().map(|&partition| Read { partition, query: Query::Header }));
        let answers = io.read(store, &reads).await?;
        let is_intact = |header: Header| header.timeline == feed.timeline && header.position.csn >= feed.start;
        let intact = partitions.into_iter().zip(answers).filter(|(_, answer)| answer.header.is_some_and(is_intact));
        Ok(intact.map(|(partition, _)| partition).collect())
    }
}
