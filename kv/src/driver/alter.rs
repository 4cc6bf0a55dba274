//! Changes the kind of a table while transactions go on.

use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::WritePointer;

use super::holds::HeldSnapshot;
use super::{Driver, Process};
use crate::commit::retry::RetryPolicy;
use crate::commit::touched::Touched;
use crate::driver::finish::Open;
use crate::error::Error;
use crate::replication::garbage::retired::retire_adds;
use crate::replication::generations::all_clearing_ids;
use crate::rows::counter::horizon::Horizon;
use crate::rows::counter::rows;
use crate::rows::counter::rows::{Kind, beside, key_row};
use crate::rows::row::Table;
use crate::rows::{Reader, Source, ready};
use crate::store::PageLimits;

/// The time after which every running client has noticed that a table's kind was changed. Clients cache a table kind
/// for one second.
const NOTICED_AFTER: Duration = Duration::from_millis(1100);
/// The longest time that a change of a table's kind waits for older transactions to end. It is longer than the default
/// timeout of a transaction.
const EARLIER_END_WITHIN: Duration = Duration::from_secs(40);

impl Driver {
    /// Replaces the stored kind of a table with that of `table`, and returns once no transaction uses the old table
    /// kind. The old kind is put back if the wait fails, or if the table has meanwhile got adds (increments of
    /// counters) that the new kind would hide.
    pub fn alter_kind(&self, table: &Table) -> Result<(), Error> {
        let old = self.kind_at(table, &*self.sequencer().snapshot()?)?;
        let is_resumed = old.is_some() && !table.is_counters() && self.is_change_unfinished(table)?;
        let ends_counters = is_resumed || old.as_ref().is_some_and(Table::is_counters) && !table.is_counters();
        // Makes sure that the adds from before this call never count again. `is_unfinished` says that further adds may
        // commit, because transactions may still use the old kind.
        let secure_adds = |is_unfinished: bool| {
            let earlier = ends_counters.then(|| self.sequencer().snapshot()).transpose()?;
            if !table.has_adds()? && self.has_unfolded_adds(table)? {
                return Err(Error::UnfoldedAdds { table: table.name().to_owned() });
            }
            let Process { core, io, .. } = self.process();
            earlier.map_or(Ok(()), |earlier| ready(retire_adds(core, io, table, &earlier, is_unfinished)))
        };
        secure_adds(true)?;
        self.replace_kind(table)?;
        let Some(old) = old.filter(|old| old != table || is_resumed) else { return Ok(()) };
        thread::sleep(NOTICED_AFTER);
        let outcome = self.wait_for_earlier(table).and_then(|()| secure_adds(false));
        // A call that has only resumed a change has nothing to put back. The call that began the change may still be
        // running, and may have put back the kind from before.
        if outcome.is_err() && old != *table {
            self.replace_kind(&old)?;
        }
        outcome
    }

    /// Waits until all transactions that began before this call have ended, for at most [`EARLIER_END_WITHIN`]. `table`
    /// is used only in the error.
    fn wait_for_earlier(&self, table: &Table) -> Result<(), Error> {
        let now = Open::begin(self.sequencer())?.0.tx();
        let give_up = Instant::now() + EARLIER_END_WITHIN;
        loop {
            let settled = self.sequencer().snapshot()?.settled();
            if settled >= now {
                return Ok(());
            } else if Instant::now() >= give_up {
                return Err(Error::TableInUse { table: table.name().to_owned(), tx: WritePointer(settled.0 + 1) });
            }
            thread::sleep(Duration::from_millis(10));
        }
    }

    fn replace_kind(&self, table: &Table) -> Result<(), Error> {
        let policy = RetryPolicy::default();
        let mut attempts = 0;
        loop {
            let (open, snapshot) = Open::begin(self.sequencer())?;
            attempts += 1;
            if self.generation(table.name(), &snapshot)? != table.generation() {
                return Err(Error::DropConflict { tx: open.tx(), table: table.name().to_owned() });
            }
            let touched = &mut Touched::default();
            // A new time to live can end values that an open transaction has read without noting their deadlines.
            if table.expires() {
                touched.marks.extend(all_clearing_ids(table));
            }
            let prepared = self.prepare(open.tx(), touched, std::slice::from_ref(table));
            match prepared.and_then(|prepared| self.send((open, &snapshot), touched, prepared, None, &policy)) {
                Err(error) if error.is_retryable() && attempts < policy.attempts_max => {
                    thread::sleep(error.retry_after().unwrap_or(policy.pause_first));
                }
                Err(error) => return Err(error),
                Ok(_) => return Ok(()),
            }
        }
    }

    /// Whether any counter of the table has an add that is not yet *folded*, which means summed into the value in the
    /// counter's main row. The row of an add stays for a while after its fold, so only an add that is newer than that
    /// value and than the table's horizon counts.
    fn has_unfolded_adds(&self, table: &Table) -> Result<bool, Error> {
        let HeldSnapshot { snapshot, hold: _hold } = self.held_snapshot()?;
        let (start, end) = table.rows(&..)?;
        let reader = Reader { source: self.view(&snapshot), snapshot: &snapshot };
        let top = snapshot.read_pointer;
        let horizon = ready(reader.source.horizon(table.prefix()))?;
        let mut next = Some(beside(&start));
        while let Some(start) = next {
            let page = ready(reader.source.scan(&start, &beside(&end), top, PageLimits::default()))?;
            for add in page.rows.iter().filter(|found| rows::kind(&found.row) == Kind::Add) {
                let Some(counter) = key_row(&add.row) else { continue };
                let Some(add) = add.versions.newest.first().filter(|add| add.pointer > horizon) else { continue };
                let plain = ready(reader.newest_version(&counter, top))?;
                if snapshot.is_visible(add.pointer) && plain.is_none_or(|plain| plain.pointer < add.pointer) {
                    return Ok(true);
                }
            }
            next = page.next;
        }
        Ok(false)
    }

    /// Whether a change that has ended the table's counters was interrupted before its last step.
    fn is_change_unfinished(&self, table: &Table) -> Result<bool, Error> {
        let HeldSnapshot { snapshot, hold: _hold } = self.held_snapshot()?;
        let reader = Reader { source: self.view(&snapshot), snapshot: &snapshot };
        Ok(ready(Horizon::read(reader, table.prefix()))?.is_change_unfinished)
    }
}
