//! Reads the keys of many conditions with shared calls to the stores, and tests the values.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use rustc_hash::FxHashMap;
use seriatim_core::{Snapshot, WritePointer};
use seriatim_wire::tables::FailedCondition;
use smallvec::SmallVec;

use super::by_precedence;
use crate::commit::conditions::{KeyCondition, Test};
use crate::commit::expiry_marks::ExpiryMarks;
use crate::driver::Driver;
use crate::driver::source::Stores;
use crate::error::Error;
use crate::replication::Hooks;
use crate::rows::ahead::{Ahead, Planned};
use crate::rows::row::{ShortRow, Table};
use crate::rows::{Holder, Lifetime, NO_WRITES, Reader};
use crate::store::{StoreError, Version};

/// One read has at most this many keys that are no counters, because each may have a large value.
const VALUES_PER_READ: usize = 64;
/// A round reads no further keys ahead once it has values of this size.
const AHEAD_BYTES_MAX: usize = 8 << 20;

/// The version that a snapshot sees of each row that was read.
type Stored = FxHashMap<ShortRow, Option<Version>>;
type StoredList = Vec<(ShortRow, Option<Version>)>;

/// The transaction that will commit if its conditions hold.
#[derive(Clone, Copy)]
pub(super) struct Committer<'m> {
    pub tx: WritePointer,
    /// The values that can expire which its conditions have met.
    pub marks: &'m ExpiryMarks,
}

/// Tests conditions at one snapshot.
pub(super) struct Judge<'a> {
    driver: &'a Driver,
    pub snapshot: &'a Snapshot,
    /// That of the judge's transaction, by whose time values expire.
    lifetime: Lifetime<'a>,
    /// The tables that were found to have, at this snapshot, the generation and the kind with which they are used.
    checked_tables: RefCell<Vec<Table>>,
    /// The rows that were read ahead for all members of a round.
    ahead: Stored,
    /// The stores that have failed then, by their numbers.
    failed_stores: Vec<(usize, Arc<Error>)>,
}

impl<'a> Judge<'a> {
    pub fn new(driver: &'a Driver, snapshot: &'a Snapshot, lifetime: Lifetime<'a>) -> Judge<'a> {
        Judge {
            driver,
            snapshot,
            lifetime,
            checked_tables: RefCell::default(),
            ahead: Stored::default(),
            failed_stores: Vec::new(),
        }
    }

    pub fn hooks(&self) -> Hooks {
        self.driver.hooks()
    }

    /// The write pointer of the judge's transaction.
    pub fn pointer(&self) -> WritePointer {
        self.lifetime.holder.expect("a judge is a transaction").tx
    }

    /// The same judge at an earlier snapshot, whose transaction is still open and so keeps its versions.
    pub fn at(&self, snapshot: &'a Snapshot) -> Judge<'a> {
        Judge::new(self.driver, snapshot, self.lifetime)
    }

    /// Fails if a table of these conditions was emptied or dropped since the snapshot of their transaction `tx`, or has
    /// another kind by now. The rows of the conditions would then show an outdated state.
    pub fn check_tables(&self, tx: WritePointer, conditions: &[KeyCondition]) -> Result<(), Error> {
        let mut checked = self.checked_tables.borrow_mut();
        for KeyCondition { table, .. } in conditions {
            if checked.iter().any(|known| known.is_same_as(table)) {
                continue;
            }
            if self.driver.generation(table.name(), self.snapshot)? != table.generation() {
                return Err(Error::DropConflict { tx, table: table.name().to_owned() });
            }
            self.driver.check_kind(table, self.snapshot)?;
            checked.push(table.clone());
        }
        Ok(())
    }

    /// Reads the keys of many transactions' conditions together. A row that this leaves out is read when its turn comes.
    pub fn read_ahead<'c>(&mut self, conditions: impl Iterator<Item = &'c KeyCondition>) {
        let mut by_store = BTreeMap::<_, Vec<_>>::new();
        conditions.for_each(|it| by_store.entry(self.driver.store_of(&it.row)).or_default().push(it));
        let mut bytes = 0;
        for (store, conditions) in by_store {
            self.ahead.reserve(conditions.len());
            for some in in_reads(&conditions) {
                match self.read(some.iter().copied()) {
                    Ok(stored) => {
                        bytes += stored
                            .iter()
                            .filter_map(|(_, it)| it.as_ref()?.value.as_ref())
                            .map(Vec::len)
                            .sum::<usize>();
                        self.ahead.extend(stored);
                    }
                    // One bad row must fail only the transaction that needs it.
                    Err(Error::Store(StoreError::Corrupt { .. }) | Error::Damaged(_) | Error::NotACounter { .. }) => {}
                    Err(error) => {
                        self.failed_stores.push((store, Arc::new(error)));
                        break;
                    }
                }
                if bytes > AHEAD_BYTES_MAX {
                    return;
                }
            }
        }
    }

    /// The error of a store that these conditions need, if it has failed to read ahead. Each further try could take as long.
    pub fn failed_store(&self, conditions: &[KeyCondition]) -> Option<Arc<Error>> {
        let is_needed = |store: usize| conditions.iter().any(|it| self.driver.store_of(&it.row) == store);
        self.failed_stores.iter().find(|(store, _)| is_needed(*store)).map(|(_, error)| Arc::clone(error))
    }

    /// Reads the keys of these conditions, each once, as far as they were not read ahead.
    fn read<'c>(&self, conditions: impl Iterator<Item = &'c KeyCondition>) -> Result<StoredList, Error> {
        let is_unread = |it: &&KeyCondition| it.needs_value() && !self.ahead.contains_key(&it.row[..]);
        let mut by_table: Vec<(&Table, Vec<&[u8]>)> = Vec::new();
        // The key of an insert is new and hardly ever asked for again. It would only push other rows out of the cache.
        let mut keeps_absent_rows = false;
        for KeyCondition { table, row, test, .. } in conditions.filter(is_unread) {
            keeps_absent_rows |= matches!(test, Test::Absent);
            match by_table.iter_mut().find(|(known, _)| known.is_same_as(table)) {
                Some((_, rows)) => rows.push(row),
                None => by_table.push((table, vec![row])),
            }
        }
        let count = by_table.iter().map(|(_, rows)| rows.len()).sum();
        if count == 0 {
            return Ok(StoredList::new());
        }
        let planned = Vec::from_iter(by_table.into_iter().map(|(table, mut rows)| {
            rows.sort_unstable();
            rows.dedup();
            Planned::Rows(table.clone(), rows.into_iter().map(ShortRow::from).collect())
        }));
        let found = Stores::read_together(self.driver, self.snapshot, self.lifetime, &planned, keeps_absent_rows)?;
        let mut stored = StoredList::with_capacity(count);
        for read in planned.into_iter().zip(found) {
            let (Planned::Rows(_, rows), Ahead::Rows(versions)) = read else { unreachable!("no scan was planned") };
            assert_eq!(rows.len(), versions.len(), "each row needs its result");
            stored.extend(rows.into_iter().zip(versions));
        }
        Ok(stored)
    }

    /// The value of a condition's key, which was read ahead or into `stored`.
    fn value<'s>(
        &'s self,
        condition @ KeyCondition { table, row, test, .. }: &KeyCondition,
        stored: &'s Stored,
        committer: Option<Committer<'_>>,
    ) -> Result<Option<Cow<'s, [u8]>>, Error> {
        if !condition.needs_value() {
            return Ok(None);
        }
        let Some(version) = self.ahead.get(&row[..]).or_else(|| stored.get(&row[..])).expect("the row was read") else {
            return Ok(None);
        };
        if table.is_counters() {
            // A counter has no envelope and no time to live. A deleted one has an empty value.
            return Ok(version.value.as_deref().filter(|sum| !sum.is_empty()).map(Cow::Borrowed));
        }
        let key = table.key(row)?;
        let alive_value = |lifetime: Lifetime<'_>, marks: Option<&ExpiryMarks>| {
            let source = Stores::new(self.driver, self.snapshot, lifetime).marking_expiries(marks);
            let reader = Reader { source, snapshot: self.snapshot };
            let entry = reader.entry_from(table, &key, row, &NO_WRITES, Some(version.clone()));
            entry.map(|entry| entry.map(|entry| entry.value))
        };
        let value = alive_value(self.lifetime, committer.map(|it| it.marks))?;
        // The feed shows no marks. Its validation relies on this: only a transaction that has begun after a value's deadline
        // takes the value for expired without writing its key.
        if let (None, Test::Absent, Some(Committer { tx, .. })) = (&value, test, committer) {
            let judge = self.lifetime.holder.expect("a judge is a transaction");
            let at_begin = Holder { time: tx, has_doubtful_read: false.into(), ..*judge };
            if alive_value(Lifetime { holder: Some(&at_begin), ..self.lifetime }, None)?.is_some() {
                return Err(self.conflict(tx, table.name().to_owned(), key));
            }
        }
        Ok(value.map(Cow::Owned))
    }

    /// Passes each condition of one transaction to `test`, with the value of its key, until that breaks.
    pub fn test_each<B>(
        &self,
        conditions: &[KeyCondition],
        committer: Option<Committer<'_>>,
        mut test: impl FnMut(&KeyCondition, Option<&[u8]>) -> Result<ControlFlow<B>, Error>,
    ) -> Result<Option<B>, Error> {
        for some in in_reads(&SmallVec::<_, 4>::from_iter(by_precedence(conditions))) {
            let stored = Stored::from_iter(self.read(some.iter().copied())?);
            for condition in some {
                let value = self.value(condition, &stored, committer)?;
                if let ControlFlow::Break(result) = test(condition, value.as_deref())? {
                    return Ok(Some(result));
                }
            }
        }
        Ok(None)
    }

    /// The failure that the caller of a transaction with these conditions is to get, if no other adds come before it.
    pub fn first_failure(
        &self,
        conditions: &[KeyCondition],
        committer: Option<Committer<'_>>,
    ) -> Result<Option<Box<FailedCondition>>, Error> {
        self.test_each(conditions, committer, |condition, value| {
            Ok(condition.failure(value, 0)?.map_or(ControlFlow::Continue(()), ControlFlow::Break))
        })
    }
}

/// Cuts conditions into the groups whose keys are read together.
fn in_reads<'l, 'c>(conditions: &'l [&'c KeyCondition]) -> impl Iterator<Item = &'l [&'c KeyCondition]> {
    let mut values = 0;
    conditions.split_inclusive(move |condition| {
        values += usize::from(!condition.table.is_counters());
        let is_full = values == VALUES_PER_READ;
        values %= VALUES_PER_READ;
        is_full
    })
}
