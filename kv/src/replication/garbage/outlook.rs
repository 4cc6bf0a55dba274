//! Predicts when a store next has garbage that is due, so that a collection need not ask the store before then.
//!
//! A partition has one range of ordinary garbage records, and one for each table with a time to live. Each range sorts
//! by the write pointer at which its records are due. So after a collection, the first record that is left tells when
//! the range next has work. Records that any process writes later belong to later entries of the feed, and a [`Mark`]
//! gives a lower limit for their pointers. As long as the feed has no such entry, there are no such records.
//!
//! A prediction only saves work: a wrong one delays a removal, and never causes one. A failover can bring back removed
//! records without any other sign, so the collector starts over with an empty outlook now and then.

use std::collections::BTreeMap;

use seriatim_core::WritePointer;
use seriatim_core::feed::FeedPosition;

use super::basis::may_expire_at;
use crate::error::Error;
use crate::replication::Replicator;
use crate::replication::io::Io;
use crate::replication::reads::merged::StoredKind;
use crate::rows::row::Table;
use crate::store::partitions::{Answer, Query, Read};

/// A position in the feed, with a lower limit for the write pointers of all later entries.
#[derive(Clone, Copy)]
pub(super) struct Mark {
    end: FeedPosition,
    /// Every entry after `end` was written by a transaction above this pointer.
    settled: WritePointer,
}

impl Mark {
    /// Marks the current end of the feed. The snapshot comes first, so the transactions that it shows as ended have
    /// their entries before that end.
    pub async fn take(db: &Replicator, io: &impl Io) -> Result<Mark, Error> {
        let settled = io.snapshot().await?.settled();
        let page = db.end(io).await?;
        Ok(Mark { end: FeedPosition { timeline: page.timeline, csn: page.last }, settled })
    }

    /// Whether the partition that gave this answer had applied all entries up to the mark.
    fn is_reached_in(&self, answer: &Answer) -> bool {
        answer.header.is_some_and(|header| header.timeline == self.end.timeline && header.position.csn >= self.end.csn)
    }
}

/// The result of a look at one range of garbage records in all partitions of a store.
#[derive(Clone, Copy)]
struct Forecast {
    /// The pointer at which the first record is due. `None` if the range was empty.
    first_due: Option<WritePointer>,
    /// The partitions had the records of all entries up to this mark.
    complete_to: Mark,
}

impl Forecast {
    /// Whether the range may have a record whose pointer is less than `below`, now that the feed has reached `now`.
    fn has_record_below(&self, below: WritePointer, now: Mark) -> bool {
        let Mark { end, settled } = self.complete_to;
        let is_restored = now.end.timeline != end.timeline;
        let may_have_new_record = now.end != end && WritePointer(settled.0 + 1) < below;
        is_restored || may_have_new_record || self.first_due.is_some_and(|due| due < below)
    }
}

/// A table with a time to live, and the forecast for its records. Without a forecast, the records count as due.
struct Expiring {
    table: Table,
    /// The version of the row that records the time to live.
    kind_version: WritePointer,
    forecast: Option<Forecast>,
}

impl Expiring {
    fn is_due(&self, visible: WritePointer, now: Mark) -> bool {
        let below = self.table.oldest_unexpired(visible);
        may_expire_at(self.kind_version, visible)
            && self.forecast.is_none_or(|forecast| forecast.has_record_below(below, now))
    }
}

/// The forecasts for all garbage records of one store. In the default outlook, everything counts as due.
#[derive(Default)]
pub(super) struct Outlook {
    ordinary: Option<Forecast>,
    /// The key is the table's prefix. A table that has got its time to live since the last collection is missing. The
    /// commit of that change has an ordinary record, which is due as soon as any value may expire by the change.
    expiring: BTreeMap<Vec<u8>, Expiring>,
}

impl Outlook {
    /// Whether a collection with the visibility bound `visible` may find work, now that the feed has reached `now`.
    pub fn has_work(&self, visible: WritePointer, now: Mark) -> bool {
        let below = WritePointer(visible.0 + 1);
        self.ordinary.is_none_or(|forecast| forecast.has_record_below(below, now))
            || self.expiring.values().any(|expiring| expiring.is_due(visible, now))
    }

    /// Takes over the current times to live from `kinds`, and removes from `kinds` the tables in which no value can
    /// have expired. A collection by the remaining kinds reads nothing of these tables.
    pub fn retain_due(&mut self, kinds: &mut Vec<StoredKind>, visible: WritePointer, now: Mark) {
        let earlier = std::mem::take(&mut self.expiring);
        kinds.retain(|StoredKind { table, version }| {
            if !table.expires() {
                return true;
            }
            let forecast = earlier.get(table.prefix()).and_then(|expiring| expiring.forecast);
            let expiring = Expiring { table: table.clone(), kind_version: *version, forecast };
            let is_due = expiring.is_due(visible, now);
            self.expiring.insert(table.prefix().to_vec(), expiring);
            is_due
        });
    }

    /// Renews the forecasts for the ordinary records and for the tables in `collected`, with one call to the store.
    /// `marks` were taken before the kinds were read, and the newest comes first.
    pub async fn renew(
        &mut self,
        db: &Replicator,
        io: &impl Io,
        store: usize,
        collected: &[StoredKind],
        marks: &[Mark],
    ) -> Result<(), Error> {
        let partitions = db.partitions_in(store);
        if partitions.is_empty() {
            return Ok(());
        }
        let expiring = collected.iter().filter(|kind| kind.table.expires());
        let prefixes = Vec::from_iter(expiring.map(|kind| Some(kind.table.prefix())).chain([None]));
        let mut reads = Vec::new();
        for &prefix in &prefixes {
            let query = Query::first_row_in(super::range(prefix, WritePointer::MAX));
            reads.extend(partitions.iter().map(|&partition| Read { partition, query: query.clone() }));
        }
        let answers = io.read(store, &reads).await?;
        for (prefix, answers) in prefixes.into_iter().zip(answers.chunks(partitions.len())) {
            let first_due = answers.iter().filter_map(|answer| first_due(prefix, answer)).min();
            let reached = marks.iter().find(|mark| answers.iter().all(|answer| mark.is_reached_in(answer)));
            let forecast = reached.map(|&complete_to| Forecast { first_due, complete_to });
            match prefix {
                None => self.ordinary = forecast,
                Some(prefix) => self.expiring.get_mut(prefix).expect("`retain_due` has listed it").forecast = forecast,
            }
        }
        Ok(())
    }
}

/// The pointer at which the first record in the answer to a read of a whole range is due. A row that is too short for a
/// record counts as due at once, so that a collection gets to report it.
fn first_due(table_prefix: Option<&[u8]>, answer: &Answer) -> Option<WritePointer> {
    let row = answer.first_row()?;
    let range_start = super::range(table_prefix, WritePointer(0)).start;
    let due = row.strip_prefix(&range_start[..]).and_then(|rest| rest.first_chunk());
    Some(WritePointer(due.map_or(0, |due| u64::from_be_bytes(*due))))
}
