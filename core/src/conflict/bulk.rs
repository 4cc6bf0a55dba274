//! The claims of a bulk decision.
//!
//! Each claimed bucket serves one ID. One visit therefore checks the ID and chooses its slot, while the buckets of later
//! IDs are still on their way from memory, and storing is left with three writes.

use std::ops::Range;

use super::{BASE, Bucket, Cells, ConflictIndex, IDS, SLOTS, Scratch};
use crate::change_set::{ChangeId, ChangeSet};
use crate::commit_list::BULK_IDS_MAX;
use crate::pointer::CommitNumber;
use crate::sync::{Ordering, select_unpredictable};

/// The claimed bucket of an ID, and what storing the ID will do to it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    id: ChangeId,
    /// The bucket's mark afterwards.
    mark: u64,
    /// The index of the ID's commit in the bulk.
    commit: u32,
    /// [`SLOTS`] for an ID that is only read.
    slot: u32,
}

/// The claimed buckets of several commits; dropping it releases them.
pub(crate) struct BulkClaims<'i> {
    index: &'i ConflictIndex,
    claims: &'i mut Vec<Claim>,
}

impl<'i> BulkClaims<'i> {
    #[inline]
    pub(crate) fn new(index: &'i ConflictIndex, scratch: &'i mut Scratch) -> BulkClaims<'i> {
        debug_assert!(scratch.claims.is_empty(), "an earlier bulk has kept its buckets");
        // Nothing is allocated under a claim.
        scratch.claims.reserve(BULK_IDS_MAX);
        BulkClaims { index, claims: &mut scratch.claims }
    }

    /// Claims and checks the IDs of the next commit: writes, then the range `marks`, then reads. If the result is false,
    /// [`BulkClaims::release_from`] must follow.
    #[inline(always)]
    pub(crate) fn add(&mut self, commit: usize, snapshot: CommitNumber, ids: &[ChangeId], marks: Range<usize>) -> bool {
        debug_assert!(self.claims.last().is_none_or(|last| (last.commit as usize) < commit), "claims are out of order");
        let (commit, writes) = (commit as u32, &ids[..marks.start]);
        self.index.floor <= snapshot
            && self.add_list::<true>(commit, snapshot.0, writes, |at| &writes[..at])
            && (writes.len() == ids.len()
                || self.add_list::<true>(commit, u64::MAX, &ids[marks.clone()], |at| &ids[..marks.start + at])
                    && self.add_list::<false>(commit, snapshot.0, &ids[marks.end..], |_| writes))
    }

    /// As [`BulkClaims::add`], for the only commit.
    #[inline(always)]
    pub(crate) fn add_set(&mut self, snapshot: CommitNumber, ChangeSet { writes, reads, marks }: &ChangeSet) -> bool {
        debug_assert!(self.claims.is_empty(), "the commit is not the only one");
        let writes = &writes[..];
        self.index.floor <= snapshot
            && self.add_list::<true>(0, snapshot.0, writes, |at| &writes[..at])
            && self.add_list::<true>(0, u64::MAX, marks, |_| writes)
            && self.add_list::<false>(0, snapshot.0, reads, |_| writes)
    }

    /// An ID needs no claim of its own if it is among `covered` of its index.
    #[inline(always)]
    fn add_list<'c, const IS_STORED: bool>(
        &mut self,
        commit: u32,
        snapshot: u64,
        ids: &[ChangeId],
        covered: impl Fn(usize) -> &'c [ChangeId],
    ) -> bool {
        let buckets = &*self.index.buckets;
        for (at, &id) in ids.iter().enumerate() {
            let cells = cells(buckets, id);
            let Some(mark) = cells.try_claim() else {
                if is_among(covered(at), id) {
                    continue;
                }
                return false;
            };
            let probe = cells.probe(id);
            let after = select_unpredictable(probe.is_there, mark, mark.max(probe.csn));
            let (after, slot) = if IS_STORED { (after, probe.slot) } else { (mark, SLOTS) };
            self.claims.push(Claim { id, mark: after, commit, slot: slot as u32 });
            if select_unpredictable(probe.is_there, probe.csn, mark) > snapshot {
                return false;
            }
        }
        true
    }

    /// Releases the buckets of this commit and later ones, unchanged.
    #[inline]
    pub(crate) fn release_from(&mut self, commit: usize) {
        while let Some(claim) = self.claims.pop_if(|claim| claim.commit as usize >= commit) {
            self.index.release(&[self.index.place(claim.id)]);
        }
    }

    /// Stores the IDs and releases their buckets. The commits have the numbers from `first` on, taken under the claims.
    #[inline(always)]
    pub(crate) fn store(self, first: CommitNumber) {
        let buckets = &*self.index.buckets;
        for Claim { id, mut mark, commit, slot } in self.claims.drain(..) {
            let (cells, slot, csn) = (cells(buckets, id), slot as usize, first.0 + u64::from(commit));
            if slot < SLOTS {
                match u32::try_from(csn - cells.word(BASE)) {
                    Ok(distance) => {
                        cells.set_word(IDS + slot, id.0);
                        cells.set_distance(slot, distance);
                    }
                    Err(_) => mark = store_beyond_base(Cells(cells.0), id, CommitNumber(csn)),
                }
            }
            // Release: the next holder sees our stores.
            cells.0[0].store(mark << 1, Ordering::Release);
        }
    }
}

impl Drop for BulkClaims<'_> {
    fn drop(&mut self) {
        self.release_from(0);
    }
}

/// As [`ConflictIndex::cells`], on a slice that stays in registers across the atomic operations.
#[inline(always)]
fn cells(buckets: &[Bucket], id: ChangeId) -> Cells<'_> {
    Cells(&buckets[id.0 as usize & (buckets.len() - 1)])
}

#[cold]
fn is_among(ids: &[ChangeId], id: ChangeId) -> bool {
    ids.contains(&id)
}

/// Stores an ID in a bucket whose base has to move first, and returns the bucket's mark.
#[cold]
fn store_beyond_base(cells: Cells<'_>, id: ChangeId, csn: CommitNumber) -> u64 {
    cells.store(id, csn);
    cells.mark().0
}
