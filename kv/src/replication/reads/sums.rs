//! The sums of one counter in the cache, which spare a read the search for the counter's adds.
//!
//! A read enters the sum that it has found at its snapshot. From then on, each entry of the feed that changes the counter
//! gives it a further sum. A hot counter changes many times between a snapshot and its read, so the latest sums are all kept.
//!
//! - **An add** always counts. It conflicts with every put and delete, and a fold covers only transactions that have ended. So no
//!   add commits below the counter's plain version.
//! - **A put or a delete** replaces the sum, because its transaction has seen all earlier adds.
//! - **A fold** changes nothing.
//!
//! **Folds from sums.** The adds to a quiet counter commit in the order of their pointers. One of its sums then has exactly the adds up to
//! a bound, and is the counter's [fold](Sums::fold) without a read of the store. So a few sums are kept until they are folded.
//!
//! A wrong first sum would stay wrong for every later snapshot. So it must not come from a read whose snapshot has lost adds to a
//! fold. A store that has applied such a fold refuses the read (`overwritten.rs`), and [`Sums::from_read`] looks for one in the mirror.

use seriatim_core::{CommitNumber, POINTERS_PER_MS, Snapshot, WritePointer};
use smallvec::SmallVec;

use crate::replication::feed::entry::{Kind, Write};
use crate::replication::feed::recent::Found;
use crate::replication::injected_bugs::Hooks;
use crate::rows::counter::{self, range, rows};
use crate::store::Version;

/// A sum is kept until the feed is this many commits beyond the change that has replaced it.
const KEPT_COMMITS: u64 = 8_192;
/// Older sums are kept for a prompt fold, if there are no more than these and they are no older than this.
const UNFOLDED_SUMS_MAX: usize = 16;
const UNFOLDED_POINTERS_MAX: u64 = 3_000 * POINTERS_PER_MS;
/// This many sums need no allocation, and so no further miss of the processor's cache.
const INLINE_SUMS: usize = 4;

/// The state of a counter from one commit on.
#[derive(Clone, Copy)]
struct Sum {
    since: CommitNumber,
    /// The greatest write pointer that has changed the counter, or [`ABSENT`].
    version: WritePointer,
    value: i64,
}

/// The version of a counter that does not exist. No transaction has this pointer.
const ABSENT: WritePointer = WritePointer(0);

impl Sum {
    /// The state that the value in a counter's own row stands for. `None` if the value is not a number of 64 bits.
    fn of_value(since: CommitNumber, version: WritePointer, value: &[u8]) -> Option<Sum> {
        match value {
            [] => Some(Sum { since, version: ABSENT, value: 0 }),
            _ if version == ABSENT => None,
            _ => Some(Sum { since, version, value: range::decode(value)?.try_into().ok()? }),
        }
    }

    fn to_version(self) -> Version {
        Version { pointer: self.version, value: Some(range::encode(self.value.into())) }
    }
}

/// The latest sums of a counter.
pub(crate) struct Sums {
    /// Oldest first. There is always one.
    list: SmallVec<Sum, INLINE_SUMS>,
    /// The counter's own row has no value with a higher version. So a sum above this version comes from an add that was followed.
    plain_max: WritePointer,
}

impl Sums {
    /// The sums of a counter that a read at `snapshot` has found as `version`. `later` must be the counter's writes after the snapshot, in
    /// the order of their commits. Returns `None` if the counter cannot be cached.
    pub fn from_read<'e>(
        snapshot: &Snapshot,
        version: Option<&Version>,
        later: impl IntoIterator<Item = Found<'e>>,
        bytes_max: usize,
        hooks: Hooks,
    ) -> Option<Sums> {
        let value = version.and_then(|version| version.value.as_deref()).unwrap_or_default();
        let pointer = version.map_or(ABSENT, |version| version.pointer);
        let mut sums = Sums { list: [Sum::of_value(snapshot.csn, pointer, value)?].into(), plain_max: pointer };
        for Found { csn, write } in later {
            let hides_adds = matches!(write.kind, Kind::Fold(newest) if newest > snapshot.settled());
            if hides_adds || !sums.follow(csn, write, bytes_max, hooks) {
                return None;
            }
        }
        Some(sums)
    }

    /// The counter at the snapshot with this commit number, as a version whose value is the sum. `Some(None)` is an absent counter,
    /// and `None` says that the snapshot is too old for the cache.
    pub fn at(&self, csn: CommitNumber) -> Option<Option<Version>> {
        let sum = self.list[self.list.partition_point(|sum| sum.since <= csn).checked_sub(1)?];
        Some((sum.version != ABSENT).then(|| sum.to_version()))
    }

    /// The version with all adds up to the pointer `up_to`, whose transactions must all have ended within the followed entries. `None` if the sums
    /// do not show that version, or the counter's own row may have it or a later one.
    pub fn fold(&self, up_to: WritePointer, hooks: Hooks) -> Option<Version> {
        let place = self.list.iter().rposition(|sum| sum.version <= up_to)?;
        let sum = self.list[place];
        // An add that has not raised the version has committed after one with a higher pointer, and may belong to the fold.
        let is_in_order = self.list[place..].is_sorted_by(|earlier, later| earlier.version < later.version);
        ((is_in_order || !hooks.sums_mind_late_adds()) && sum.version > self.plain_max).then(|| sum.to_version())
    }

    /// Takes a write of the commit `csn` to the counter's own row, or an add to the counter. Returns false if the sums are no longer known.
    pub fn follow(&mut self, csn: CommitNumber, write: Write<'_>, bytes_max: usize, hooks: Hooks) -> bool {
        if write.kind != Kind::Plain {
            self.plain_max = self.plain_max.max(write.version);
        }
        if let Kind::Fold(_) = write.kind {
            return true;
        }
        let newest = *self.list.last().expect("a counter has a sum");
        let next = match write.kind {
            Kind::Counter if !hooks.sums_take_puts() => return true,
            Kind::Counter if write.version > newest.version => {
                write.value.and_then(|value| Sum::of_value(csn, write.version, value))
            }
            // After a put in the same entry, the stores would hide the add.
            Kind::Plain if rows::counter_prefix(write.row).is_some() && newest.since < csn => {
                let value = counter::amount(write.value).ok().and_then(|amount| newest.value.checked_add(amount));
                value.map(|value| Sum { since: csn, version: newest.version.max(write.version), value })
            }
            _ => None,
        };
        let Some(next) = next else { return false };
        assert!(newest.since <= csn, "a counter gets its changes out of order");
        self.forget_old(csn, write.version, bytes_max);
        self.list.push(Sum { since: hooks.sum_since(csn, newest.since), ..next });
        true
    }

    /// Makes room for the sum of the commit `csn`, which the transaction `tx` has made.
    fn forget_old(&mut self, csn: CommitNumber, tx: WritePointer, bytes_max: usize) {
        // The list may have twice the sums that it needs, and room for twice as many again.
        let (len, len_max) = (self.list.len(), bytes_max / 4 / size_of::<Sum>());
        let is_needed = |place: &usize| {
            let Some(next) = self.list.get(place + 1) else { return true };
            let awaits_fold = self.list[*place].version > self.plain_max
                && len - place < UNFOLDED_SUMS_MAX
                && tx.0.saturating_sub(next.version.0) < UNFOLDED_POINTERS_MAX;
            len - place < len_max.max(INLINE_SUMS) && (csn.0 <= next.since.0 + KEPT_COMMITS || awaits_fold)
        };
        // Forgetting moves the remaining sums, so a long list waits until half of it can go.
        if len < INLINE_SUMS && !self.list.spilled() || len > UNFOLDED_SUMS_MAX && is_needed(&(len / 2)) {
            return;
        }
        let first_needed = (0..len).find(is_needed).expect("the last sum is needed");
        self.list.drain(..first_needed);
        if self.list.len() < INLINE_SUMS - 1 || self.list.capacity() > 4 * self.list.len() {
            self.list.shrink_to(2 * self.list.len());
        }
    }

    /// The memory that the sums take outside this value.
    pub fn heap_bytes(&self) -> usize {
        if self.list.spilled() { self.list.capacity() * size_of::<Sum>() } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::row::Table;

    const AMPLE: usize = 1 << 20;

    fn row() -> Vec<u8> {
        Table::new("t").row(b"n").unwrap()
    }

    /// A counter that was absent at the commit 1.
    fn absent() -> Sums {
        let snapshot = Snapshot { csn: CommitNumber(1), ..Snapshot::default() };
        Sums::from_read(&snapshot, None, [], AMPLE, Hooks::default()).unwrap()
    }

    fn follow(sums: &mut Sums, csn: u64, (kind, pointer): (Kind, u64), (row, value): (&[u8], &[u8])) -> bool {
        let write = Write { kind, row, version: WritePointer(pointer), value: Some(value), partition: Some(0) };
        sums.follow(CommitNumber(csn), write, AMPLE, Hooks::default())
    }

    fn add(sums: &mut Sums, csn: u64, pointer: u64, amount: i64) {
        let row = rows::of(&row(), WritePointer(pointer), rows::Kind::Add);
        assert!(follow(sums, csn, (Kind::Plain, pointer), (&row, &amount.to_be_bytes())));
    }

    /// The version and the value at a commit.
    fn at(sums: &Sums, csn: u64) -> Option<Option<(u64, i128)>> {
        let decode = |version: Version| (version.pointer.0, range::decode(&version.value.unwrap()).unwrap());
        sums.at(CommitNumber(csn)).map(|version| version.map(decode))
    }

    #[test]
    fn each_snapshot_gets_the_sum_of_its_commits() {
        let mut sums = absent();
        add(&mut sums, 2, 30, 5);
        add(&mut sums, 4, 20, 1);
        assert!(follow(&mut sums, 5, (Kind::Fold(WritePointer(20)), 20), (&row(), &1_i64.to_be_bytes())));
        assert!(follow(&mut sums, 6, (Kind::Counter, 40), (&row(), &7_i64.to_be_bytes())));
        assert!(follow(&mut sums, 7, (Kind::Counter, 50), (&row(), b"")));
        add(&mut sums, 8, 60, 0);
        let (one_add, both) = (Some((30, 5)), Some((30, 6)));
        let expected = [None, one_add, one_add, both, both, Some((40, 7)), None, Some((60, 0))];
        assert_eq!(Vec::from_iter((1..=8).map(|csn| at(&sums, csn).unwrap())), expected);
        assert_eq!(at(&sums, 0), None);
        assert!(!follow(&mut sums, 9, (Kind::Plain, 70), (&row(), b"no counter")));
    }

    #[test]
    fn sum_beyond_64_bits_is_not_kept() {
        let mut sums = absent();
        add(&mut sums, 2, 30, i64::MAX);
        let next = rows::of_add(&row(), WritePointer(40));
        assert!(!follow(&mut sums, 3, (Kind::Plain, 40), (&next, &1_i64.to_be_bytes())));
    }

    /// The version and the value of the fold up to a pointer.
    fn fold(sums: &Sums, up_to: u64) -> Option<(u64, i128)> {
        let version = sums.fold(WritePointer(up_to), Hooks::default())?;
        Some((version.pointer.0, range::decode(&version.value.unwrap()).unwrap()))
    }

    #[test]
    fn sum_is_a_fold_only_with_all_adds_up_to_the_bound() {
        let mut sums = absent();
        add(&mut sums, 2, 10, 1);
        add(&mut sums, 20_000, 30, 2);
        add(&mut sums, 40_000, 50, 4);
        assert_eq!(
            [5, 20, 40, 60].map(|up_to| fold(&sums, up_to)),
            [None, Some((10, 1)), Some((30, 3)), Some((50, 7))]
        );
        add(&mut sums, 40_001, 35, 8);
        assert_eq!([40, 60].map(|up_to| fold(&sums, up_to)), [None, Some((50, 15))]);
        assert!(follow(&mut sums, 40_002, (Kind::Fold(WritePointer(50)), 50), (&row(), &15_i64.to_be_bytes())));
        assert_eq!(fold(&sums, 60), None, "it is folded");
        add(&mut sums, 40_003, 70, 1);
        assert!(follow(&mut sums, 40_004, (Kind::Counter, 90), (&row(), b"")));
        add(&mut sums, 40_005, 95, 3);
        assert_eq!([80, 92, 99].map(|up_to| fold(&sums, up_to)), [None, None, Some((95, 3))]);
    }

    #[test]
    fn counter_that_cools_down_frees_its_old_sums() {
        let mut sums = absent();
        (2..20_000).for_each(|csn| add(&mut sums, csn, csn, 1));
        assert_eq!([at(&sums, 3_000), at(&sums, 12_000)], [None, Some(Some((12_000, 11_999)))]);
        add(&mut sums, 50_000, 50_000 + UNFOLDED_POINTERS_MAX, 1);
        assert_eq!((at(&sums, 49_999), sums.heap_bytes()), (Some(Some((19_999, 19_998))), 0));
    }

    #[test]
    fn read_that_a_later_fold_may_have_misled_is_not_cached() {
        let in_progress = [WritePointer(20)].into_iter().collect();
        let snapshot = Snapshot { read_pointer: WritePointer(30), in_progress, ..Snapshot::default() };
        let is_cached = |newest| {
            let version = WritePointer(newest);
            let write = Write { kind: Kind::Fold(version), row: b"", version, value: None, partition: Some(0) };
            Sums::from_read(&snapshot, None, [Found { csn: CommitNumber(9), write }], AMPLE, Hooks::default()).is_some()
        };
        assert_eq!([10, 25].map(is_cached), [true, false]);
    }
}
