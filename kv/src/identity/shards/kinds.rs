//! The kind of each table: plain, with adds, or with a time to live.
//!
//! The first commit that writes to a table stores its kind: the first store decides it, and the others get copies, so that no
//! transaction depends on one store. A use as another kind is refused. Tables of earlier releases have no stored kind until their
//! next write; only their adds give them away.
//!
//! A logged database stores kinds in its own way, and shares the cache and the steps of a change.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::{Snapshot, WritePointer};

use super::Shards;
use crate::counter::rows::beside;
use crate::error::Error;
use crate::identity::{Mismatch, records};
use crate::read::row::Table;
use crate::store::{DynStore, PageLimits};

pub(crate) const TAG: u8 = b't';
const SLOTS: usize = 1024;
/// The slots in which a table is looked for.
const PROBES: usize = 8;
/// A slot has a table's fingerprint in its upper bits, then its state, then the second in which that was read.
const STATE_SHIFT: u32 = 16;
const FINGERPRINT_SHIFT: u32 = 18;
/// The time after which running clients have read a changed kind.
const NOTICED_AFTER: Duration = Duration::from_millis(1100);
/// The time for which a change of kind waits for older transactions: more than their default timeout.
const EARLIER_END_WITHIN: Duration = Duration::from_secs(40);

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The stored kind is the one in use.
    Stored = 1,
    /// The table has rows of an earlier release, and no stored kind.
    Inherited = 2,
    /// The table has no rows. Any commit may give it some, and a kind.
    Empty = 3,
}

/// The tables that have passed the check within this second. Each slot is complete in itself, so all accesses are relaxed, and a
/// lost update costs one more read.
pub(crate) struct Kinds {
    slots: Box<[AtomicU64; SLOTS]>,
    /// For an empty table, its fingerprint combined with the commit number at which it had no kind.
    empty_at: [AtomicU64; 64],
}

/// The stored kinds of a database.
pub(crate) trait KindStore {
    /// The table as it is stored now.
    fn stored_kind(&self, table: &Table) -> Result<Option<Table>, Error>;

    /// Stores the table's kind, whatever it was.
    fn replace_kind(&self, table: &Table) -> Result<(), Error>;

    fn has_unfolded_adds(&self, table: &Table) -> Result<bool, Error>;
}

impl Default for Kinds {
    fn default() -> Kinds {
        Kinds { slots: Box::new([const { AtomicU64::new(0) }; SLOTS]), empty_at: [const { AtomicU64::new(0) }; 64] }
    }
}

impl Kinds {
    pub fn clear(&self) {
        self.slots.iter().for_each(|slot| slot.store(0, Ordering::Relaxed));
    }

    /// The slot that has the table, or else one to replace.
    #[inline]
    fn slot(&self, table: &Table) -> &AtomicU64 {
        let (id, at) = (table.fingerprint(), |probe| &self.slots[(table.fingerprint() as usize + probe) % SLOTS]);
        let fits = |word: u64| word == 0 || (word ^ id) >> FINGERPRINT_SHIFT == 0;
        let found = (0..PROBES).map(at).find(|slot| fits(slot.load(Ordering::Relaxed)));
        found.unwrap_or_else(|| at(fastrand::usize(..PROBES)))
    }

    #[inline]
    fn knows(&self, table: &Table, second: u64) -> bool {
        self.slot(table).load(Ordering::Relaxed) == word(table, State::Stored, second)
    }

    /// As [`Shards::check_kind`], for a logged database: only a conversion leaves a table with rows and no stored kind, and none with adds.
    pub fn check(
        &self,
        table: &Table,
        snapshot: &Snapshot,
        second: u64,
        stored: impl FnOnce() -> Result<Option<Table>, Error>,
    ) -> Result<bool, Error> {
        let read = |_, _| stored()?.map_or(Ok(State::Empty), |kind| compare(kind, table).map(|()| State::Stored));
        if self.knows(table, second) { Ok(true) } else { self.refresh(table, snapshot, second, read) }
    }

    /// Renews a table's slot. `read` is told whether the table was empty within this second, and whether it is inherited.
    #[cold]
    fn refresh(
        &self,
        table: &Table,
        snapshot: &Snapshot,
        second: u64,
        read: impl FnOnce(bool, bool) -> Result<State, Error>,
    ) -> Result<bool, Error> {
        table.has_adds()?;
        let slot = self.slot(table);
        let known = slot.load(Ordering::Relaxed);
        let (is, was) =
            (|state| known == word(table, state, second), |state| (known ^ word(table, state, 0)) >> STATE_SHIFT == 0);
        let empty_at = &self.empty_at[table.fingerprint() as usize % self.empty_at.len()];
        let now = table.fingerprint() ^ snapshot.csn.0;
        if is(State::Inherited) || is(State::Empty) && empty_at.load(Ordering::Relaxed) == now {
            return Ok(false);
        }
        let state = match read(is(State::Empty), was(State::Inherited)) {
            Err(Error::Store(_)) if was(State::Stored) => State::Stored,
            Err(Error::Store(_)) if was(State::Inherited) => State::Inherited,
            state => state?,
        };
        if state == State::Empty {
            empty_at.store(now, Ordering::Relaxed);
        }
        slot.store(word(table, state, second), Ordering::Relaxed);
        Ok(state == State::Stored)
    }
}

fn word(table: &Table, state: State, second: u64) -> u64 {
    table.fingerprint() >> FINGERPRINT_SHIFT << FINGERPRINT_SHIFT
        | (state as u64) << STATE_SHIFT
        | u64::from(second as u16)
}

pub(crate) fn row_of(table: &Table) -> Vec<u8> {
    records::row(TAG, table.prefix())
}

fn has_rows(store: &dyn DynStore, start: &[u8], end: &[u8]) -> Result<bool, Error> {
    let page = store.scan(start, end, WritePointer::MAX, PageLimits { rows: 1, versions: 1 })?;
    Ok(!page.rows.is_empty() || page.next.is_some())
}

fn compare(stored: Table, used: &Table) -> Result<(), Error> {
    if stored == *used {
        Ok(())
    } else {
        Mismatch::TableKind { stored, used: used.clone() }.refuse().map_err(Error::from)
    }
}

impl KindStore for Shards {
    fn stored_kind(&self, table: &Table) -> Result<Option<Table>, Error> {
        let mut shards: Vec<_> = self.all().iter().enumerate().collect();
        shards.sort_by_key(|(_, shard)| shard.has_failed());
        let mut failure = None;
        for (place, shard) in shards {
            match records::agreed(&**shard, &row_of(table)) {
                Ok(Some(kind)) => return Ok(Some(table.with_stored_kind(&kind)?)),
                Ok(None) if place == 0 => return Ok(None),
                Ok(None) => {}
                Err(error) => failure = Some(error),
            }
        }
        Err(failure.expect("the first store has failed").into())
    }

    fn replace_kind(&self, table: &Table) -> Result<(), Error> {
        Ok(self.all().iter().try_for_each(|shard| records::overrule(&**shard, &row_of(table), &table.encode_kind()))?)
    }

    fn has_unfolded_adds(&self, table: &Table) -> Result<bool, Error> {
        let (start, end) = table.rows(&..)?;
        has_rows(self, &beside(&start), &beside(&end))
    }
}

impl Shards {
    /// Whether the table has passed the check within this second, and its kind is stored.
    #[inline]
    pub fn knows_kind(&self, table: &Table) -> bool {
        self.kinds.knows(table, self.binding.second())
    }

    /// Checks the kind of a table that is used at `snapshot`. Returns false if none is stored yet.
    #[inline]
    pub fn check_kind(&self, table: &Table, snapshot: &Snapshot) -> Result<bool, Error> {
        if self.knows_kind(table) { Ok(true) } else { self.read_kind(table, snapshot) }
    }

    #[cold]
    fn read_kind(&self, table: &Table, snapshot: &Snapshot) -> Result<bool, Error> {
        self.kinds.refresh(table, snapshot, self.binding.second(), |is_empty, is_inherited| {
            // A store that is down must neither stop nor delay transactions on the others.
            if is_inherited && self.all()[0].has_failed() {
                return Ok(State::Inherited);
            }
            match self.stored_kind(table)? {
                Some(stored) => compare(stored, table).map(|()| State::Stored),
                None if is_empty => Ok(State::Empty),
                None => self.inspect_rows(table),
            }
        })
    }

    /// Checks a table without a stored kind against its rows.
    fn inspect_rows(&self, table: &Table) -> Result<State, Error> {
        let (start, end) = table.rows(&..)?;
        if self.has_answering_rows(&beside(&start), &beside(&end))? {
            return compare(Table::new(table.name()).with_adds(), table).map(|()| State::Inherited);
        }
        // The rows may be those of a client that has stored the kind since it was read.
        match self.has_answering_rows(&start, &end)? {
            true => self
                .stored_kind(table)?
                .map_or(Ok(State::Inherited), |kind| compare(kind, table).map(|()| State::Stored)),
            false => Ok(State::Empty),
        }
    }

    /// Stores the kind of a table, unless it has one. Call it before the first write to the table.
    pub fn store_kind(&self, table: &Table) -> Result<(), Error> {
        let _turn = self.binding.take_turn();
        let (row, slot) = (row_of(table), self.kinds.slot(table));
        if (slot.load(Ordering::Relaxed) ^ word(table, State::Stored, 0)) >> STATE_SHIFT == 0 {
            return Ok(());
        }
        let kind = records::agree(&*self.all()[0], &row, &table.encode_kind())?;
        compare(table.with_stored_kind(&kind)?, table)?;
        for shard in self.all()[1..].iter().filter(|shard| !shard.has_failed()) {
            // A reader that finds no copy asks the first store.
            drop(records::agree(&**shard, &row, &kind));
        }
        slot.store(word(table, State::Stored, self.binding.second()), Ordering::Relaxed);
        Ok(())
    }

    /// Replaces the kind of a table, and returns when no transaction uses the old one. After a failure the old one is put back.
    pub fn alter_kind(&self, kinds: &dyn KindStore, table: &Table) -> Result<(), Error> {
        let keeps_adds = || match !table.has_adds()? && kinds.has_unfolded_adds(table)? {
            true => Err(Error::UnfoldedAdds { table: table.name().to_owned() }),
            false => Ok(()),
        };
        keeps_adds()?;
        let old = kinds.stored_kind(table)?;
        kinds.replace_kind(table)?;
        let Some(old) = old.filter(|old| old != table) else { return Ok(()) };
        thread::sleep(NOTICED_AFTER);
        self.wait_for_earlier(table)
            .and_then(|()| keeps_adds())
            .or_else(|error| kinds.replace_kind(&old).and(Err(error)))
    }

    /// Waits until all transactions that have begun have ended.
    fn wait_for_earlier(&self, table: &Table) -> Result<(), Error> {
        let (now, give_up) = (self.new_pointer()?, Instant::now() + EARLIER_END_WITHIN);
        loop {
            let settled = self.sequencer().snapshot().map_err(Error::Transport)?.settled();
            if settled >= now {
                return Ok(());
            } else if Instant::now() >= give_up {
                return Err(Error::TableInUse { table: table.name().to_owned(), tx: WritePointer(settled.0 + 1) });
            }
            thread::sleep(Duration::from_millis(10));
        }
    }

    /// Whether one of the stores that answer has rows in the range. The rows of the others cannot be used anyway.
    fn has_answering_rows(&self, start: &[u8], end: &[u8]) -> Result<bool, Error> {
        for shard in self.all().iter().filter(|shard| self.all().len() == 1 || !shard.has_failed()) {
            match has_rows(&**shard, start, end) {
                Ok(false) => {}
                Err(Error::Store(_)) if self.all().len() > 1 => {}
                found => return found,
            }
        }
        Ok(false)
    }

    /// The tables whose kind is stored.
    pub fn tables(&self) -> Result<Vec<Table>, Error> {
        let first = &*self.all()[0];
        let mut tables = Vec::new();
        for row in records::rows(first, TAG)? {
            let table = Table::of_prefix(&row[records::row(TAG, &[]).len()..])?;
            tables.extend(records::agreed(first, &row)?.map(|kind| table.with_stored_kind(&kind)).transpose()?);
        }
        Ok(tables)
    }
}
