//! Removes old versions as soon as the short bound allows, from a store whose volume has little room for them.
//!
//! The usual collection waits for the visibility bound, which takes a minute. But a value that the short bound has passed
//! could have been written as an overwrite (`applier/steps.rs`). So the versions below that value can go on the same terms:
//! the value is an ordinary put to a table's row, the partition has the whole entry, and the step raises the header's
//! bound, by which older snapshots and restores notice. A record that also lists other writes stays for the usual collection.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use seriatim_core::WritePointer;

use super::basis::{Basis, removals_max};
use super::{Item, Listed, Record, RecordPage};
use crate::error::Error;
use crate::replication::Replicator;
use crate::replication::io::Io;
use crate::store::partitions::{Partition, Position, Query, Reach, Read, Removal, Step};
use crate::store::{PageLimits, is_reserved};

/// A background thread goes on with its other work after this time.
pub(super) const TURN_MAX: Duration = Duration::from_secs(1);

/// For each partition, the row at which the reading of its records goes on.
pub(super) type Places = BTreeMap<Partition, Vec<u8>>;

/// Works through the records that are due, and advances `places` past them.
pub(super) async fn take_turn(db: &Replicator, io: &impl Io, store: usize, places: &mut Places) -> Result<(), Error> {
    let (began, earlier_timeline) = (io.now(), db.end(io).await?.timeline);
    let short_bound = io.short_bound().await?;
    let basis = Basis::read(db, io).await?;
    // If a restore has begun a new timeline, the bound may belong to the old one.
    if basis.timeline != earlier_timeline {
        return Ok(());
    }
    let end = super::range(None, WritePointer(short_bound.0 + 1)).end;
    let mut partitions = db.partitions_in(store);
    // A turn may end early, so the partition that is furthest behind comes first.
    partitions.sort_by_key(|partition| places.get(partition));
    for partition in partitions {
        let place = places.entry(partition).or_insert_with(|| super::range(None, WritePointer(0)).end);
        while *place < end {
            if io.now() >= began + TURN_MAX || io.is_ending() {
                return Ok(());
            }
            let limits = PageLimits { versions: 1, ..PageLimits::default() };
            let query = Query::Range {
                start: place.clone(),
                end: end.clone(),
                at_most: WritePointer::MAX,
                limits,
                share: None,
            };
            let answer = io.read(store, &[Read { partition, query }]).await?.remove(0);
            let Some(header) = answer.header.filter(|header| header.timeline == basis.timeline) else { break };
            let from = Position { writes: 0, ..header.position };
            let RecordPage { mut records, next } = super::decode(answer.page, removals_max(&db.settings))?;
            records.retain(|record| record.is_up_to(from.csn) && record.items.iter().any(is_ordinary_put));
            if !records.is_empty() {
                io.apply(store, &[step_of(&basis, partition, from, &records)]).await?;
            }
            *place = next.unwrap_or_else(|| end.clone());
        }
    }
    Ok(())
}

fn is_ordinary_put(item: &Item) -> bool {
    item.kind == Listed::Value && !is_reserved(&item.row)
}

fn step_of<'a>(basis: &Basis, partition: Partition, from: Position, records: &'a [Record]) -> Step<'a> {
    let puts = records.iter().flat_map(|record| &record.items).filter(|item| is_ordinary_put(item));
    let mut removals =
        Vec::from_iter(puts.map(|put| Removal { row: &put.row, version: put.version, reach: Reach::Below }));
    removals.sort_unstable_by_key(|removal| (removal.row, Reverse(removal.version)));
    removals.dedup_by_key(|removal| removal.row);
    removals.extend(records.iter().filter(|record| record.items.iter().all(is_ordinary_put)).map(Record::removal));
    let bound = records.iter().map(|record| record.due).max().unwrap_or_default();
    basis.removal_step(partition, from, removals, bound)
}
