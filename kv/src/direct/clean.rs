//! Garbage collection in a direct database: removes the versions of invalid transactions, and old versions that no
//! reader needs.
//!
//! The sequencer provides two bounds. No client can still write under a pointer up to the *clean bound*. Of a row's
//! committed versions up to the *visibility bound*, readers need only the newest. The order of a pass matters:
//!
//! 1. Read the bounds, then take a snapshot. The snapshot lists every invalid transaction up to the clean bound.
//! 2. Note the visibility bound in each store, so that the store is refused if the sequencer is restored to an earlier
//!    point, whose snapshots would need removed versions.
//! 3. Remove versions. Remove a tombstone only after the removal of the versions below it is durable. Remove a
//!    counter's add only after its fold, the version that holds the sum, is durable.
//! 4. Flush, and note the clean bound in each store, so that an older copy of the store, which still has the invalid
//!    versions, is refused.
//! 5. Report to the sequencer. Snapshots stop excluding the invalid transactions that every store in the sequencer's
//!    registry has cleaned, so a version that came back after a power failure would look committed.
//!
//! A pass may be interrupted, repeated, or run by several clients at once: it removes nothing that a reader needs, and
//! removals are idempotent.

use std::ops::ControlFlow;
use std::time::Instant;

use seriatim_core::{CleanBound, Snapshot, StoreName, Unregistered, WritePointer};

use crate::counter::rows::key_row;
use crate::db::cleaned::{Cleaned, register_alias};
use crate::error::Error;
use crate::identity::records::Field;
use crate::identity::shards::Shards;
use crate::read::row::Table;
use crate::read::source::Stores;
use crate::read::{Lifetime, Reader, ready};
use crate::store::{DynStore, PageLimits, RowVersion, StoreError, Version};

/// The size of the pages in which a cleaning pass reads the stores: the number of rows, and of versions of each row.
const PAGE: PageLimits = PageLimits { rows: 256, versions: 16 };
/// Once a pass has found this many versions to remove, it sends the removals to the stores without waiting for the end
/// of the page.
const CHUNK_LEN: usize = 1024;
/// The end of the range that a pass scans. It sorts after every row of a table, because those rows start with a name in
/// UTF-8, which never has the byte `0xff`.
const END: [u8; 1] = [0xff];

/// Makes one cleaning pass over all stores of a direct database; see [`Db::clean_pass`](crate::Db::clean_pass). Expired
/// values are removed from the tables in `expiring`. The finished pass is reported to the sequencer under the
/// database's name in the sequencer's registry, and also under `alias` if one is given.
pub(crate) fn clean(
    store: &Shards,
    alias: Option<&StoreName>,
    expiring: &[Table],
    progress: &mut dyn FnMut(&Cleaned) -> ControlFlow<()>,
) -> Result<Cleaned, Error> {
    let coordinator = store.sequencer();
    let registration = &store.establish()?.registration;
    for shard in store.all() {
        shard.verify()?;
    }
    if let Some(alias) = alias {
        register_alias(coordinator, alias)?;
    }
    // The bounds up to which the sequencer allows cleaning never pass the newest transaction that has ended.
    // `new_pointer` begins and ends a transaction, which lets the bounds move past the latest invalid transactions.
    let newest = store.new_pointer()?;
    let bounds = coordinator.clean_bound().map_err(Error::Transport)?;
    let taken = Instant::now();
    let snapshot = coordinator.snapshot().map_err(Error::Transport)?;
    store.admit(&snapshot, taken)?;
    for table in expiring {
        store.check_kind(table, &snapshot)?;
    }
    for shard in store.all() {
        shard.stamp(newest, coordinator)?;
        shard.note(Field::Collected, bounds.visible)?;
    }

    let cleaned = Cleaned { bounds, ..Cleaned::default() };
    let mut pass = Pass { store, snapshot: &snapshot, expiring, cleaned, folded: None, must_flush: false };
    let mut next = Some(Vec::new());
    while let Some(start) = next {
        store.keep_following()?;
        next = pass.clean_page(&start)?;
        if progress(&pass.cleaned).is_break() && next.is_some() {
            return Ok(Cleaned { bounds: CleanBound::default(), ..pass.cleaned });
        }
    }
    store.flush()?;
    for shard in store.all() {
        shard.note(Field::Cleaned, bounds.clean)?;
        shard.stamp(newest, coordinator)?;
    }
    if let Some(built_in) = coordinator.built_in().filter(|_| store.owns_sequencer) {
        // After an earlier release or an early crash, the sequencer may wait for writers that never told it their
        // stores to clean up their invalid transactions. This sequencer belongs to this database alone, so no other
        // store can hold versions of those transactions, and the wait can end.
        built_in.try_remove(&StoreName::new(Unregistered::Plain.name()).expect("a short name"));
    }
    if let Some(alias) = alias {
        coordinator.store_cleaned(alias, bounds.clean)?;
    }
    coordinator.store_cleaned(registration, bounds.clean)?;
    Ok(pass.cleaned)
}

/// The state of one cleaning pass, which goes through all rows in order.
struct Pass<'a> {
    store: &'a dyn DynStore,
    snapshot: &'a Snapshot,
    /// The tables whose expired values the pass removes.
    expiring: &'a [Table],
    cleaned: Cleaned,
    /// The counter whose old adds were last *folded*: summed into one version. The adds of a counter are adjacent rows,
    /// so one fold serves all of them.
    folded: Option<Folded>,
    /// True if the stores must be flushed before the next removal. A version that waits for removal is hidden by a
    /// newer version that may be another pass's fold of a counter. Unlike a committed version, such a fold may not be
    /// durable yet.
    must_flush: bool,
}

/// A counter whose old adds have been summed into a version in the row of the counter's key.
struct Folded {
    /// The row of the counter's key.
    counter: Vec<u8>,
    /// The pointer up to which the counter's adds are obsolete, once the stores are flushed.
    up_to: WritePointer,
}

/// A version of a row that the pass has decided to remove.
struct Removal {
    row: Vec<u8>,
    pointer: WritePointer,
}

impl Pass<'_> {
    /// Cleans one page of rows, beginning at the row `start`. Returns the start of the next page, or `None` after the
    /// last page.
    fn clean_page(&mut self, start: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let CleanBound { clean, visible } = self.cleaned.bounds;
        let at_most = clean.max(visible);
        let page = self.store.scan(start, &END, at_most, PAGE)?;
        let mut removals = Vec::new();
        // Tombstones, and adds that were summed into their counter's row, are removed last, after a flush. Otherwise a
        // power failure could bring back a version that a tombstone hid, or lose a sum whose adds are gone.
        let mut tombstones = Vec::new();
        let mut adds = Vec::new();
        let mut has_folded = false;
        for row in page.rows {
            self.cleaned.rows += 1;
            if let (Some(counter), [add]) = (key_row(&row.row), &row.versions.newest[..])
                && add.pointer <= visible
                && self.snapshot.is_visible(add.pointer)
            {
                has_folded |= self.fold(counter)?;
                if self.folded.as_ref().is_some_and(|folded| add.pointer <= folded.up_to) {
                    self.cleaned.outdated += 1;
                    adds.push(Removal { row: row.row, pointer: add.pointer });
                }
                continue;
            }
            let mut versions = row.versions;
            let mut is_covered = false;
            // True if the last version that was kept has the size of a counter, and so may be a cleaner's sum of adds.
            let mut may_be_folded = false;
            let table = self.expiring.iter().find(|table| table.holds(&row.row));
            let oldest_unexpired = table.map_or(WritePointer(0), |table| table.oldest_unexpired(visible));
            loop {
                for version in &versions.newest {
                    let removal = || Removal { row: row.row.clone(), pointer: version.pointer };
                    match self.classify(version, oldest_unexpired, &mut is_covered) {
                        Verdict::Keep => {
                            may_be_folded = version.value.as_ref().is_some_and(|value| value.len() == size_of::<i64>())
                        }
                        Verdict::Remove => {
                            self.must_flush |= is_covered && may_be_folded;
                            removals.push(removal());
                        }
                        Verdict::RemoveLast => tombstones.push(removal()),
                    }
                }
                let oldest = versions.newest.last().map_or(0, |version| version.pointer.0);
                if removals.len() >= CHUNK_LEN {
                    self.remove(&mut removals)?;
                }
                if !versions.more || oldest == 0 {
                    break;
                }
                versions = self.store.versions_page(&row.row, WritePointer(oldest - 1), PAGE.versions)?;
            }
        }
        self.remove(&mut removals)?;
        if !tombstones.is_empty() || has_folded {
            self.store.flush()?;
        }
        tombstones.append(&mut adds);
        if !tombstones.is_empty() {
            self.remove(&mut tombstones)?;
        }
        Ok(page.next)
    }

    /// Sums the old adds of a counter, and writes the sum into the counter's row without flushing. Returns true, unless
    /// the previous call has already folded the same counter and nothing was done.
    fn fold(&mut self, counter: Vec<u8>) -> Result<bool, Error> {
        if self.folded.as_ref().is_some_and(|folded| folded.counter == counter) {
            return Ok(false);
        }
        let source = Stores::direct(self.store, Lifetime::unlimited());
        let folded = ready(Reader { source, snapshot: self.snapshot }.fold(&counter, self.cleaned.bounds.visible))?;
        if let Some(value) = &folded.value {
            self.store.put_all(folded.pointer, &[(&counter, Some(value))])?;
        }
        self.folded = Some(Folded { counter, up_to: folded.pointer });
        Ok(true)
    }

    /// Removes the listed versions from the stores, and empties the list. It flushes the stores first if `must_flush`
    /// is set.
    fn remove(&mut self, removals: &mut Vec<Removal>) -> Result<(), StoreError> {
        if std::mem::take(&mut self.must_flush) {
            self.store.flush()?;
        }
        let versions: Vec<RowVersion<'_>> =
            removals.iter().map(|removal| (&removal.row[..], removal.pointer)).collect();
        self.store.remove_all(&versions)?;
        removals.clear();
        Ok(())
    }

    /// Decides whether to keep a version, and counts the version if it is to be removed. Call it for the versions of
    /// one row, newest first. The function sets `is_covered` at the row's newest committed version at or below
    /// `bounds.visible`, the pointer up to which all readers see the same commits, because that version hides all older
    /// versions from all readers.
    fn classify(&mut self, version: &Version, oldest_unexpired: WritePointer, is_covered: &mut bool) -> Verdict {
        let CleanBound { clean, visible } = self.cleaned.bounds;
        if self.snapshot.invalid.contains(version.pointer) {
            if version.pointer > clean {
                return Verdict::Keep;
            }
            self.cleaned.invalid += 1;
            return Verdict::Remove;
        }
        if version.pointer > visible {
            return Verdict::Keep;
        }
        let is_hidden = *is_covered;
        *is_covered = true;
        // All versions below an expired version have expired too, so removing the expired version uncovers no value.
        if is_hidden || version.pointer < oldest_unexpired {
            self.cleaned.outdated += 1;
            return Verdict::Remove;
        }
        if version.value.is_some() {
            return Verdict::Keep;
        }
        self.cleaned.outdated += 1;
        Verdict::RemoveLast
    }
}

/// The decision of a cleaning pass about one version.
enum Verdict {
    Keep,
    Remove,
    /// The version is a tombstone. It is removed only after the removal of the older versions that it hides is durable.
    RemoveLast,
}
