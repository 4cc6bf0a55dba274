//! Finds out which stores this process can read.

use seriatim_core::{CommitNumber, StoreName};

use super::{Driver, Process};
use crate::error::Error;
use crate::identity::Mismatch;
use crate::logged::Io;
use crate::read::ready;
use crate::store::partitions::{Query, Read};

/// The result of a test read from one store.
pub(crate) struct Probed {
    pub store: StoreName,
    /// The reason why this process cannot use the store. `None` if the read has succeeded.
    pub failure: Option<Error>,
    /// The commit up to which some process has told the sequencer that the store has all writes durably. `None` for a
    /// store of a direct database, which has no such number.
    pub released: Option<CommitNumber>,
}

impl Driver {
    /// Tests each store that has partitions, by reading the headers of its partitions. The failure of a store is part
    /// of the result; the call itself fails only if the request to the sequencer fails.
    pub fn probe_stores(&self) -> Result<Vec<Probed>, Error> {
        let Process { core, io, .. } = self.process();
        let (info, map) = ready(core.learn_map(io))?;
        let mut all = Vec::new();
        for (store, number) in map.stores.iter().zip(core.members()) {
            let header_of = |partition| Read { partition, query: Query::Header };
            let reads = Vec::from_iter(core.partitions_in(number).into_iter().map(header_of));
            if reads.is_empty() {
                continue;
            }
            let failure = match ready(io.read(number, &reads)) {
                Ok(answers) => match reads.iter().zip(answers).find(|(_, answer)| answer.header.is_none()) {
                    Some((read, _)) => {
                        // The partition may only seem to be missing, because the store's address has led to another
                        // server.
                        io.reconnect(number);
                        Some(Mismatch::PartitionMissing { store: store.clone(), partition: read.partition }.into())
                    }
                    None => None,
                },
                Err(error) => Some(error.into()),
            };
            let released = info.holders.iter().find(|holder| holder.name == *store).map(|holder| holder.released);
            all.push(Probed { store: store.clone(), failure, released });
        }
        Ok(all)
    }
}
