//! Finds out which stores this process can read, and whether a store needs repair.

use seriatim_core::feed::FeedInfo;
use seriatim_core::{CommitNumber, StoreName};

use super::{Driver, Process};
use crate::error::Error;
use crate::error::Mismatch;
use crate::replication::Io;
use crate::rows::ready;
use crate::store::RESERVED;
use crate::store::partitions::{Answer, Partition, Query, Read};

/// How much of a store a probe reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    /// An empty range of one partition, for the header that comes with it. That is one command on Redis.
    /// Consecutive turns read different partitions.
    Light { turn: usize },
    /// The headers of all partitions. Redis then also checks that it is a primary, and has all keys of each partition.
    Thorough,
}

impl Depth {
    fn reads(self, partitions: &[Partition]) -> Vec<Read> {
        match self {
            Depth::Light { turn } => {
                let query = Query::first_row_in(RESERVED.to_vec()..RESERVED.to_vec());
                vec![Read { partition: partitions[turn % partitions.len()], query }]
            }
            Depth::Thorough => partitions.iter().map(|&partition| Read { partition, query: Query::Header }).collect(),
        }
    }
}

/// The result of a test read from one store.
pub(crate) struct Probed {
    pub store: StoreName,
    /// The reason why this process cannot use the store. `None` if the read has succeeded.
    pub failure: Option<Error>,
    /// Whether this process serves some of the store's rows in spite of `failure`, which then concerns other partitions.
    pub has_intact_partition: bool,
    /// The commit up to which some process has told the sequencer that the store has all writes durably. `None` if the
    /// sequencer has no such record.
    pub released: Option<CommitNumber>,
}

impl Driver {
    /// The state of the feed at the sequencer.
    pub fn feed_info(&self) -> Result<FeedInfo, Error> {
        let Process { core, io, .. } = self.process();
        let (info, _) = ready(core.learn_map(io))?;
        Ok(info)
    }

    /// Tests each store that has partitions, and for which `depth_of` returns a depth. The failure of a store is part
    /// of the result; the call itself fails only if the request to the sequencer fails. If a store has failed or has
    /// fallen back, the background threads look at it in their next round.
    pub fn probe_stores(&self, depth_of: impl Fn(&StoreName) -> Option<Depth>) -> Result<Vec<Probed>, Error> {
        let Process { core, io, .. } = self.process();
        let (info, map) = ready(core.learn_map(io))?;
        let mut all = Vec::new();
        for (store, number) in map.stores.iter().zip(core.members()) {
            let partitions = core.partitions_in(number);
            let Some(depth) = depth_of(store).filter(|_| !partitions.is_empty()) else { continue };
            let mut reads = depth.reads(&partitions);
            let released = info.holders.iter().find(|holder| holder.name == *store).map(|holder| holder.released);
            let has_released_entries = |answer: &Answer| {
                let header = answer.header.filter(|header| header.timeline == info.timeline);
                header.is_some_and(|header| Some(header.position.csn) >= released)
            };
            let mut answers = ready(io.read(number, &reads));
            if !answers.as_ref().is_ok_and(|answers| answers.iter().all(has_released_entries)) {
                core.maintenance.suspect(number, io.now());
            }
            let outlasts_losses = io.losses.are_outlasted();
            // A draft is what an unfinished rebuild has made of a lost partition.
            let is_lost = |answer: &Answer| answer.header.is_none_or(|header| outlasts_losses && header.is_draft());
            if outlasts_losses && depth != Depth::Thorough && answers.iter().flatten().any(is_lost) {
                reads = Depth::Thorough.reads(&partitions);
                answers = ready(io.read(number, &reads));
            }
            let has_intact_partition = outlasts_losses && answers.iter().flatten().any(|answer| !is_lost(answer));
            let failure = match answers {
                Ok(answers) => match reads.iter().zip(answers).find(|(_, answer)| is_lost(answer)) {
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
            failure.iter().for_each(|failure| io.losses.note(failure));
            all.push(Probed { store: store.clone(), failure, has_intact_partition, released });
        }
        Ok(all)
    }
}
