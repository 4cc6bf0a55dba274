//! Stores that have removed rows, with a sequencer that has gone back to before the reason for those removals.

use std::sync::atomic::Ordering;
use std::time::Duration;

use seriatim_core::{BeginOptions, Kind};
use seriatim_kit::wait_until;
use seriatim_kv::{Db, Error, Mismatch, Table};
use seriatim_net::{Embedded, SavedState};
use tempfile::TempDir;

use super::copies::copy;
use super::failures::image_of;
use super::programs::forgetful;
use super::restores::restore;
use crate::shared::bank::{Bank, Node};
use crate::support::accounts::{accounts, assert_mismatch, in_time, set, sum};
use crate::support::serving::Serving;
use crate::support::{name, version_count};

const HOUR: Duration = Duration::from_secs(3_600);

/// A database, with a copy and an image of its sequencer from when the stores had applied everything.
struct Saved {
    bank: Bank,
    image: SavedState,
    /// Has the directories `data` and `copy`.
    home: TempDir,
}

impl Saved {
    fn after(fill: impl FnOnce(&Db) -> Result<(), Error>) -> Saved {
        Saved::after_both(|db, _| fill(db))
    }

    fn after_both(fill: impl FnOnce(&Db, &Embedded) -> Result<(), Error>) -> Saved {
        let home = tempfile::tempdir().unwrap();
        let open = || Embedded::open(home.path().join("data"), &forgetful(50)).unwrap();
        let bank = Bank::on(open());
        bank.stop_appliers();
        let db = bank.open();
        fill(&db, &bank.sequencer).and_then(|()| db.catch_up()).unwrap();
        drop(db);
        let (image, Bank { sequencer, a, b }) = (image_of(&bank.sequencer), bank);
        drop(sequencer);
        copy(&home.path().join("data"), &home.path().join("copy"));
        Saved { bank: Bank { sequencer: open(), a, b }, image, home }
    }

    fn set_full(&self, is_full: bool) {
        [&self.bank.a, &self.bank.b].iter().for_each(|store| store.0.is_full.store(is_full, Ordering::SeqCst));
    }

    /// Cleans until the stores have no version of any table.
    fn await_removal(&self) {
        self.await_removal_in(&[&self.bank.a, &self.bank.b]);
    }

    fn await_removal_in(&self, stores: &[&Node]) {
        let db = self.bank.open();
        wait_until("the rows are removed", || {
            // The visibility bound moves only while transactions end. A full store makes room once it has refused a step.
            let tx = self.bank.sequencer.begin(&BeginOptions::default()).unwrap().first;
            self.bank.sequencer.abort_after_rollback(tx).unwrap();
            drop(db.catch_up());
            drop(db.collect_due());
            stores.iter().all(|store| version_count(*store) == 0)
        });
    }

    fn on_copy(&self) -> Bank {
        let sequencer = Embedded::open(self.home.path().join("copy"), &forgetful(50)).unwrap();
        Bank { sequencer, a: self.bank.a.clone(), b: self.bank.b.clone() }
    }

    /// The copy and the restored image both lack the commit for which the rows were removed. The current directory is the way out.
    fn assert_only_current_directory_serves(self, count: impl Fn(&Db) -> Result<u32, Error>) {
        self.set_full(false);
        assert_mismatch!(count(&self.on_copy().open()), Mismatch::PartitionAhead { .. });
        let current = Bank { sequencer: self.bank.sequencer.clone(), a: self.bank.a.clone(), b: self.bank.b.clone() };
        let (restored, _directory) = restore(self.bank, &self.image);
        assert_mismatch!(count(&restored.open()), Mismatch::CleanedBeyondRestore { .. });
        assert_eq!(count(&current.open()).unwrap(), 0);
    }
}

fn sessions(time_to_live: Duration) -> Table {
    Table::new("sessions").with_time_to_live(time_to_live)
}

fn add_sessions(db: &Db, table: &Table) -> Result<(), Error> {
    db.run(|tx| (0..60).try_for_each(|key| tx.put(table, &[key], b"")))
}

fn count_sessions(db: &Db) -> Result<u32, Error> {
    in_time(|| {
        let table = db.tables()?.remove(0);
        db.snapshot()?.scan(&table, ..)?.map(|entry| entry.map(|_| 1)).sum()
    })
}

#[test]
fn full_store_that_made_room_for_a_lost_delete_is_refused() {
    let saved = Saved::after(|db| set(db, 1));
    saved.set_full(true);
    saved.bank.open().run(|tx| (0..60).try_for_each(|key| tx.delete(&accounts(), &[key]))).unwrap();
    saved.await_removal();
    saved.assert_only_current_directory_serves(sum);
}

#[test]
fn full_store_that_made_room_for_a_lost_drop_is_refused() {
    let saved = Saved::after(|db| set(db, 1));
    saved.set_full(true);
    assert!(saved.bank.open().drop_table("accounts").unwrap());
    saved.await_removal();
    saved.assert_only_current_directory_serves(sum);
}

#[test]
fn store_that_removed_the_rows_of_a_lost_drop_is_refused() {
    let saved = Saved::after(|db| set(db, 1));
    assert!(saved.bank.open().empty_table("accounts").unwrap());
    saved.await_removal();
    saved.assert_only_current_directory_serves(sum);
}

#[test]
fn full_store_that_used_a_lost_time_to_live_is_refused() {
    let saved = Saved::after(|db| add_sessions(db, &sessions(HOUR)));
    saved.set_full(true);
    saved.bank.open().alter_table(&sessions(Duration::from_millis(1))).unwrap();
    saved.await_removal();
    saved.assert_only_current_directory_serves(count_sessions);
}

/// Values that expire while nobody writes would have expired under the earlier sequencer too. Only one store has removed its share,
/// so a snapshot that took them for alive would see half of a transaction.
#[test]
fn mere_expiry_lets_a_store_go_on_with_an_earlier_sequencer() {
    for is_copy in [true, false] {
        let saved = Saved::after(|db| add_sessions(db, &sessions(Duration::from_millis(1))));
        saved.bank.b.0.refuses_steps.store(true, Ordering::SeqCst);
        saved.await_removal_in(&[&saved.bank.a]);
        saved.bank.b.0.refuses_steps.store(false, Ordering::SeqCst);
        let (bank, _directory) = match is_copy {
            true => (saved.on_copy(), saved.home),
            false => restore(saved.bank, &saved.image),
        };
        let db = bank.open();
        assert_eq!(count_sessions(&db).unwrap(), 0);
        assert_eq!(set(&db, 1).and_then(|()| sum(&db)).unwrap(), 60);
    }
}

/// The same for a program that stays open while the copy is put back. Its first snapshot of the copy is from before the expiry.
#[test]
fn running_program_never_sees_half_of_an_expired_commit() {
    for scans in [true, false] {
        let table = sessions(Duration::from_millis(1));
        let saved = Saved::after(|db| add_sessions(db, &table));
        saved.bank.b.0.refuses_steps.store(true, Ordering::SeqCst);
        saved.await_removal_in(&[&saved.bank.a]);
        let Saved { bank: Bank { sequencer, a, b }, home, .. } = saved;
        drop(sequencer);
        let mut serving = Serving::start();
        serving.replace(&home.path().join("data"));
        let db = Db::sharded([(name("a"), a), (name("b"), b.clone())], serving.client());
        let count = || match scans {
            true => count_sessions(&db),
            false => {
                let keys: Vec<_> = (0..60).map(|key| [key]).collect();
                Ok(in_time(|| db.snapshot()?.get_many(&table, &keys))?.iter().flatten().count() as u32)
            }
        };
        assert_eq!(count().unwrap(), 0);
        serving.replace(&home.path().join("copy"));
        b.0.refuses_steps.store(false, Ordering::SeqCst);
        let first = count();
        assert!(matches!(first, Err(Error::SnapshotUndone)), "{first:?}");
        assert_eq!(count().unwrap(), 0);
    }
}

/// The copy brings back a transaction that had ended. That transaction may stay open for a day.
#[test]
fn old_transaction_of_a_copy_blocks_no_expiring_table() {
    let table = sessions(Duration::from_millis(1));
    let mut old = None;
    let saved = Saved::after_both(|db, sequencer| {
        add_sessions(db, &table)?;
        old = Some(sequencer.begin(&BeginOptions { kind: Kind::Long, ..BeginOptions::default() }).unwrap().first);
        Ok(())
    });
    saved.bank.sequencer.abort_after_rollback(old.unwrap()).unwrap();
    saved.bank.b.0.refuses_steps.store(true, Ordering::SeqCst);
    saved.await_removal_in(&[&saved.bank.a]);
    saved.bank.b.0.refuses_steps.store(false, Ordering::SeqCst);
    let bank = saved.on_copy();
    let db = bank.open();
    assert!(bank.sequencer.snapshot().in_progress.contains(old.unwrap()));
    assert_eq!(count_sessions(&db).unwrap(), 0);
    let keys: Vec<_> = (0..60).map(|key| [key]).collect();
    assert_eq!(db.run(|tx| tx.get_many(&table, &keys)).unwrap(), vec![None; 60]);
}

/// An idle database cannot tell a copy that was started by mistake from one that replaces the original.
#[test]
fn stores_that_a_copy_has_taken_over_stay_with_that_copy() {
    let saved = Saved::after(|db| set(db, 1));
    let copied = saved.on_copy();
    assert_eq!(sum(&copied.open()).unwrap(), 60);
    assert_mismatch!(sum(&saved.bank.open()), Mismatch::PartitionTimeline { .. });
    assert_mismatch!(set(&saved.bank.open(), 2), Mismatch::PartitionTimeline { .. });
    let refusal = sum(&saved.bank.open()).unwrap_err().to_string();
    assert!(refusal.contains("go on with that copy"), "{refusal}");
    assert_eq!(set(&copied.open(), 3).and_then(|()| sum(&copied.open())).unwrap(), 180);
}
