//! Atomic batches over several stores, and their replay by other clients.

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::{BeginOptions, ChangeSet, CommitError, Status, StoreName, WritePointer};
use seriatim_kv::{Db, Error, MemoryStore, Replayed, RunOptions, StoreError, Table};
use seriatim_net::{Embedded, Options};
use seriatim_wire::{BatchAction, BatchReply, BatchRequest, RecordRequest, put_write};

use crate::support::versions_after_catch_up;
use crate::support::{HookedStore, Op, Sequencer, hooked, last_error, name, of_this_kind, once};

// The others are about pending batches, which a logged database does not have.
crate::also_logged!(rows_are_sharded_and_scanned_as_one_store, conflicting_batch_writes_nothing);

type Shard = Arc<HookedStore<MemoryStore>>;

struct Harness {
    db: Db,
    shards: Vec<Shard>,
    sequencer: Embedded,
}

fn harness() -> Harness {
    // No rate limit on replay.
    let options = Options { replay_bytes_s: u64::MAX, ..Options::default() };
    let sequencer = Embedded::in_memory(&options).unwrap();
    let shards: Vec<Shard> = (0..3).map(|_| Arc::new(hooked(MemoryStore::new()))).collect();
    let named = ["a", "b", "c"].map(name).into_iter().zip(shards.iter().cloned());
    Harness { db: of_this_kind(Db::sharded(named, sequencer.clone())), shards, sequencer }
}

fn recorded() -> RunOptions {
    RunOptions { recorded: true, ..once() }
}

fn set_all(harness: &Harness, table: &Table, value: &[u8]) -> seriatim_kv::Done<()> {
    let write = |tx: &mut seriatim_kv::Tx<'_>| (0..20u8).try_for_each(|key| tx.put(table, &[key], value));
    harness.db.run_with(recorded(), write).unwrap()
}

fn all(harness: &Harness, table: &Table) -> Vec<Option<Vec<u8>>> {
    let view = harness.db.snapshot().unwrap();
    (0..20u8).map(|key| view.get(table, &[key]).unwrap()).collect()
}

/// Ends the recording client's lease early, as an operator can.
fn release(harness: &Harness, tx: WritePointer) {
    let released = harness.sequencer.batch(BatchRequest::Manage { tx, act: BatchAction::Retry }).unwrap();
    assert_eq!(released, BatchReply::Managed(Status::Recorded));
}

#[test]
fn rows_are_sharded_and_scanned_as_one_store() {
    let (harness, table) = (harness(), Table::new("purses"));
    let done = set_all(&harness, &table, b"1");
    assert!(done.csn.is_some() && !done.pending);
    let view = harness.db.snapshot().unwrap();
    let keys: Vec<_> = view.scan(&table, ..).unwrap().map(|entry| entry.unwrap().key).collect();
    assert_eq!(keys, (0..20u8).map(|key| vec![key]).collect::<Vec<_>>());
    let rows: Vec<usize> = harness.shards.iter().map(|shard| versions_after_catch_up(&harness.db, shard)).collect();
    assert!(rows.iter().sum::<usize>() == 20 && !rows.contains(&0), "{rows:?}");
}

/// The failure matrix of atomic batches: a store that is down when the batch is applied.
#[test]
fn partly_applied_batch_is_invisible_until_replayed() {
    let (harness, table) = (harness(), Table::new("purses"));
    set_all(&harness, &table, b"1");
    harness.shards[1].fail_from(Op::Put, 1, false);
    let done = set_all(&harness, &table, b"2");
    assert!(done.pending && done.csn.is_none());
    assert_eq!(all(&harness, &table), vec![Some(b"1".to_vec()); 20], "no half of it");
    let held = last_error(harness.db.run_with(once(), |tx| tx.put(&table, &[7], b"3")));
    assert!(matches!(held, Error::Refused(CommitError::Held { batch, .. }) if batch == done.tx), "{held:?}");
    assert_eq!(harness.db.replay().unwrap(), Replayed::default(), "its client may be about to apply it");
    release(&harness, done.tx);
    assert_eq!(harness.db.replay().unwrap(), Replayed { failed: 1, ..Replayed::default() });
    assert_eq!(all(&harness, &table), vec![Some(b"1".to_vec()); 20]);
    harness.shards[1].unhook();
    release(&harness, done.tx);
    assert_eq!(harness.db.replay().unwrap(), Replayed { committed: 1, ..Replayed::default() });
    assert_eq!(all(&harness, &table), vec![Some(b"2".to_vec()); 20]);
}

/// Each batch for a hanging store would cost a full timeout, and the leases of all other batches would expire.
#[test]
fn hanging_store_does_not_delay_other_stores() {
    let (harness, table) = (harness(), Table::new("purses"));
    let mut left = Vec::new();
    for key in 0..8u8 {
        for (name, shard) in ["a", "b"].into_iter().zip(&harness.shards) {
            let alone = Db::sharded([(StoreName::new(name).unwrap(), shard.clone())], harness.sequencer.clone());
            shard.fail_from(Op::Put, 1, true);
            let key = [name.as_bytes(), &[key]].concat();
            left.push(alone.run_with(recorded(), |tx| tx.put(&table, &key, b"1")).unwrap().tx);
            shard.unhook();
        }
    }
    harness.shards[0].before(|_| {
        std::thread::sleep(Duration::from_secs(1));
        Err(StoreError::Doubtful { action: "answer", source: "injected".into() })
    });
    harness.shards.iter().for_each(|shard| drop(shard.take_ops()));
    left.iter().for_each(|tx| release(&harness, *tx));
    assert_eq!(harness.db.replay().unwrap(), Replayed { committed: 8, failed: 1, ..Replayed::default() });
    assert_eq!(harness.shards[0].take_ops(), [Op::Put], "asked once");
    assert_eq!(harness.db.replay().unwrap(), Replayed::default(), "it is left alone for a while");
    // Another applier gets the untried batches at once. Only one batch counts as failed.
    harness.shards[0].unhook();
    let other = Db::sharded([(name("a"), harness.shards[0].clone())], harness.sequencer.clone());
    assert_eq!(other.replay().unwrap(), Replayed { committed: 7, ..Replayed::default() });
}

/// The undecodable part is not written. The other part is applied.
#[test]
fn undecodable_batch_is_set_aside() {
    let harness = harness();
    let tx = harness.sequencer.begin(&BeginOptions { deferred: true, ..BeginOptions::default() }).unwrap().first;
    let mut writes = Vec::new();
    put_write(&mut writes, b"t\0\x01key\0\x01", Some(b"value"));
    let changes = ChangeSet::of_writes([b"key".as_slice()]);
    let parts = vec![("a", &writes[..]), ("b", &writes[..writes.len() - 1])];
    let request = RecordRequest { tx, blind: false, checkpoints: 0, changes, parts };
    harness.sequencer.batch(BatchRequest::Record(Box::new(request))).unwrap();
    release(&harness, tx);
    assert_eq!(harness.db.replay().unwrap(), Replayed { failed: 1, ..Replayed::default() });
    let all = BatchRequest::List { after: WritePointer(0), max: 9, with_writes: false };
    let BatchReply::Listed(lines) = harness.sequencer.batch(all).unwrap() else { panic!() };
    assert!(lines[0].is_aside && lines[0].applied == 0b01, "an operator has to look: {lines:?}");
    assert_eq!(harness.shards[1].take_ops(), []);
}

#[test]
fn if_available_records_nothing_when_a_store_is_down() {
    let (harness, table) = (harness(), Table::new("purses"));
    harness.shards[1].fail_reads(true);
    let options = RunOptions { if_available: true, ..recorded() };
    let write = |tx: &mut seriatim_kv::Tx<'_>| (0..20u8).try_for_each(|key| tx.put(&table, &[key], b"1"));
    let refused = harness.db.run_with(options, write);
    assert!(matches!(&refused, Err(Error::StoresDown { stores }) if stores == &["b"]), "{refused:?}");
    let all = BatchRequest::List { after: WritePointer(0), max: 9, with_writes: false };
    assert_eq!(harness.sequencer.batch(all).unwrap(), BatchReply::Listed(Vec::new()));
    harness.shards[1].fail_reads(false);
    assert!(harness.db.run_with(options, write).unwrap().csn.is_some());
}

#[test]
fn a_store_without_a_name_gets_no_batches() {
    let db = Db::in_memory().unwrap();
    let refused = db.run_with(recorded(), |tx| tx.put(&Table::new("purses"), b"a", b"1"));
    assert!(matches!(refused, Err(Error::Unnamed)), "{refused:?}");
}

#[test]
fn conflicting_batch_writes_nothing() {
    let (harness, table) = (harness(), Table::new("purses"));
    let lost = harness.db.run_with(recorded(), |tx| {
        let before = tx.get(&table, b"x")?;
        harness.db.run(|other| other.put(&table, b"x", b"other"))?;
        assert_eq!(before, None);
        tx.put(&table, b"x", b"mine")
    });
    assert!(matches!(lost, Err(Error::Conflict { .. }) | Err(Error::RetriesExhausted { .. })), "{lost:?}");
    assert_eq!(harness.shards.iter().map(|shard| versions_after_catch_up(&harness.db, shard)).sum::<usize>(), 1);
}

#[test]
fn record_after_other_writes_fails_and_writes_nothing() {
    let (store, sequencer) = (Arc::new(hooked(MemoryStore::new())), Arc::new(Sequencer::default()));
    let db = Db::sharded([(name("a"), store.clone())], sequencer.clone());
    let options = RunOptions { recorded: true, ..RunOptions::default() };
    let error = db.run_with(options, |tx| tx.put(&Table::new("t"), b"key", b"mine")).unwrap_err();
    assert!(matches!(error, Error::Refused(CommitError::NotInProgress { ended: Status::Recorded, .. })), "{error:?}");
    assert_eq!(store.take_ops(), []);
    assert_eq!((sequencer.begun().len(), sequencer.unended().len()), (1, 1), "neither retried nor aborted");
}
