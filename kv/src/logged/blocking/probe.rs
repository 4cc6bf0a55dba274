//! Finds out which stores this process can read.

use seriatim_core::{CommitNumber, StoreName};

use super::{Driver, Process};
use crate::error::Error;
use crate::identity::Mismatch;
use crate::logged::Io;
use crate::read::ready;
use crate::store::partitions::{Query, Read};

/// The result of a look at one store.
pub(crate) struct Probed {
    pub store: StoreName,
    pub failure: Option<Error>,
    /// How far the store has released, whichever process has seen to that. A direct store has no such number.
    pub released: Option<CommitNumber>,
}

impl Driver {
    /// Reads the headers of each store that has partitions. Fails if the sequencer does.
    pub fn probe_stores(&self) -> Result<Vec<Probed>, Error> {
        let Process { core, io, .. } = self.process();
        let ((info, map), mut all) = (ready(core.learn_map(io))?, Vec::new());
        for (store, number) in map.stores.iter().zip(core.members()) {
            let header_of = |partition| Read { partition, query: Query::Header };
            let reads = Vec::from_iter(core.partitions_in(number).into_iter().map(header_of));
            if reads.is_empty() {
                continue;
            }
            let failure = match ready(io.read(number, &reads)) {
                Ok(answers) => {
                    reads.iter().zip(answers).find(|(_, answer)| answer.header.is_none()).map(|(read, _)| {
                        io.reconnect(number);
                        Mismatch::PartitionMissing { store: store.clone(), partition: read.partition }.into()
                    })
                }
                Err(error) => Some(error.into()),
            };
            let released = info.holders.iter().find(|holder| holder.name == *store).map(|holder| holder.released);
            all.push(Probed { store: store.clone(), failure, released });
        }
        Ok(all)
    }
}
