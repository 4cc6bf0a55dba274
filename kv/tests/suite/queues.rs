//! Callers that change one key take turns, with every client and both sequencers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

use seriatim_client::{
    AsyncClient, AsyncTx, BoxError, KeyedChanges, Participant, Rollback, TransactionExecutor, TransactionService,
};
use seriatim_kit::wait_until;
use seriatim_kv::core::{BeginOptions, ChangeSet, Status, TransactionView};
use seriatim_kv::{Coordinator, Db, EmbeddedService, Error, MemoryStore, RunOptions, StoreName, Table, Tx};

use crate::support::once;
use crate::support::serving::{Serving, embedded};

const CALLERS: u32 = 16;
const ROUNDS: u32 = 100;

/// Each caller may lose a few times before it knows the key, and once a second afterwards.
fn assert_few(attempts: u32) {
    assert!((CALLERS * ROUNDS..CALLERS * ROUNDS * 6 / 5).contains(&attempts), "{attempts}");
}

fn in_threads(caller: impl Fn() -> u32 + Sync) -> u32 {
    thread::scope(|scope| {
        let callers: Vec<_> = (0..CALLERS).map(|_| scope.spawn(&caller)).collect();
        callers.into_iter().map(|caller| caller.join().unwrap()).sum()
    })
}

fn increment(tx: &mut Tx<'_>, key: &[u8]) -> Result<(), Error> {
    let table = Table::new("t");
    let count = tx.get(&table, key)?.map_or(0, |value| u32::from_be_bytes(value.try_into().unwrap()));
    // Without a queue, the others would read the same value now.
    thread::yield_now();
    tx.put(&table, key, &(count + 1).to_be_bytes())
}

fn updates_take_turns(coordinator: impl Coordinator) {
    let db = Db::sharded([(StoreName::new("a").unwrap(), MemoryStore::new())], coordinator).independent();
    let options = RunOptions::default();
    assert_few(in_threads(|| {
        (0..ROUNDS).map(|_| db.run_with(options, |tx| increment(tx, b"n")).unwrap().attempts).sum()
    }));
    let count = db.snapshot().unwrap().get(&Table::new("t"), b"n").unwrap();
    assert_eq!(count, Some((CALLERS * ROUNDS).to_be_bytes().to_vec()));
}

#[test]
fn database_updates_take_turns() {
    let (server, sequencer) = (Serving::start(), embedded());
    updates_take_turns(sequencer.clone());
    updates_take_turns(server.client());
    let client = server.client();
    wait_until("the unused transactions are aborted", || client.state().unwrap().open == 0);
    assert_eq!((client.state().unwrap().invalid, sequencer.snapshot().invalid.len()), (0, 0));
}

#[test]
fn adds_never_conflict() {
    let server = Serving::start();
    let shards = ["a", "b"].map(|name| (StoreName::new(name).unwrap(), MemoryStore::new()));
    let (db, table) = (Db::sharded(shards, server.client()).independent(), Table::new("t").with_adds());
    let add = || db.run_with(once(), |tx| tx.add(&table, b"n", 1));
    let commits = in_threads(|| (0..ROUNDS).map(|_| add().unwrap().attempts).sum());
    assert_eq!(db.snapshot().unwrap().counter(&table, b"n").unwrap(), i64::from(commits));
}

/// Makes `n` hot for one call site, then runs `work` there. Returns whether its transaction was replaced.
fn is_replaced(work: fn(&mut Tx<'_>) -> Result<(), Error>) -> bool {
    let server = Serving::start();
    let (db, admin) = (Db::new(MemoryStore::new(), server.client()).independent(), server.client());
    let run = |work: &dyn Fn(&mut Tx<'_>) -> Result<(), Error>| db.run_with(once(), work);
    run(&|tx| increment(tx, b"n").and_then(|()| db.run(|other| increment(other, b"n")))).unwrap_err();
    wait_until("the loser is aborted", || admin.state().unwrap().open == 0);
    let ended_before = admin.state().unwrap().outcomes;
    run(&work).unwrap();
    let state = admin.state().unwrap();
    assert_eq!(state.open, 0);
    state.outcomes == ended_before + 2
}

#[test]
fn only_an_unused_transaction_moves_into_a_queue() {
    assert!(is_replaced(|tx| increment(tx, b"n")));
    assert!(!is_replaced(|tx| increment(tx, b"cold").and_then(|()| increment(tx, b"n"))));
    assert!(!is_replaced(|tx| {
        let pointer = tx.write_pointer();
        increment(tx, b"n").inspect(|()| assert_eq!(tx.write_pointer(), pointer))
    }));
}

#[test]
fn function_that_only_reads_a_key_never_queues_for_it() {
    let server = Serving::start();
    let (db, admin) = (Db::new(MemoryStore::new(), server.client()).independent(), server.client());
    let serializable = RunOptions { isolation: seriatim_kv::core::Isolation::Serializable, ..once() };
    let read_and = |meanwhile: &dyn Fn()| {
        db.run_with(serializable, |tx| {
            tx.get(&Table::new("t"), b"n").map(|_| meanwhile())?;
            increment(tx, b"own")
        })
    };
    read_and(&|| db.run(|other| increment(other, b"n")).unwrap()).unwrap_err();
    wait_until("the loser is aborted", || admin.state().unwrap().open == 0);
    let ended_before = admin.state().unwrap().outcomes;
    read_and(&|| ()).unwrap();
    assert_eq!(admin.state().unwrap().outcomes, ended_before + 1, "the transaction was replaced");
}

/// Writes one key, or adds to it, and stores nothing.
struct OneKey(fn(&mut KeyedChanges));

impl Participant for OneKey {
    fn name(&self) -> std::borrow::Cow<'_, str> {
        "one key".into()
    }

    fn start(&self, _: &TransactionView) -> Result<(), BoxError> {
        Ok(())
    }

    fn update(&self, _: &TransactionView) -> Result<(), BoxError> {
        Ok(())
    }

    fn changes(&self, changes: &mut KeyedChanges) -> Result<(), BoxError> {
        thread::yield_now();
        self.0(changes);
        Ok(())
    }

    fn flush(&self) -> Result<(), BoxError> {
        Ok(())
    }

    fn rollback(&self) -> Result<Rollback, BoxError> {
        Ok(Rollback::Clean)
    }
}

#[test]
fn executors_take_turns_and_their_adds_need_none() {
    let server = Serving::start();
    let services: [Arc<dyn TransactionService>; 2] =
        [Arc::new(server.client()), Arc::new(EmbeddedService::new(embedded()))];
    for service in services {
        let attempts = |report| {
            in_threads(|| {
                let mut executor =
                    TransactionExecutor::new(service.clone(), [Arc::new(OneKey(report)) as Arc<dyn Participant>]);
                (0..ROUNDS).map(|_| executor.execute(|_| Ok(())).unwrap().attempts).sum()
            })
        };
        assert_few(attempts(|changes| changes.write(b"n")));
        assert_eq!(attempts(|changes| changes.add(b"n")), CALLERS * ROUNDS);
    }
}

#[test]
fn tasks_take_turns() {
    let (server, attempts) = (Serving::start(), Arc::new(AtomicU32::new(0)));
    let client = AsyncClient::sharing(server.client()).unwrap();
    let caller = || {
        let (client, attempts) = (client.clone(), attempts.clone());
        async move {
            for _ in 0..ROUNDS {
                let write = |_: AsyncTx| {
                    attempts.fetch_add(1, Ordering::Relaxed);
                    async { Ok::<_, seriatim_client::Error>(((), ChangeSet::of_writes([b"n".as_slice()]))) }
                };
                client.run(write).await.unwrap();
            }
        }
    };
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
        for task in (0..CALLERS).map(|_| tokio::spawn(caller())).collect::<Vec<_>>() {
            task.await.unwrap();
        }
    });
    assert_few(attempts.load(Ordering::Relaxed));
}

#[test]
fn embedded_queue_passes_a_holder_that_never_ends() {
    let (sequencer, id) = (embedded(), seriatim_kv::core::ChangeId::of(b"n"));
    let [dead, next] = [(); 2].map(|()| sequencer.begin_queued(&BeginOptions::default(), None, id).unwrap().first);
    assert_eq!(sequencer.status(dead), Status::Open);
    assert!(next.ms_since_epoch() >= dead.ms_since_epoch() + 200);
}

/// Each attempt of the slow transaction has a quick writer of one of its keys beside it, which never queues.
fn slow_update_gets_its_turn(coordinator: impl Coordinator) {
    let db = Db::sharded([(StoreName::new("a").unwrap(), MemoryStore::new())], coordinator).independent();
    let (keys, mut quick) = ([b"a", b"b", b"c"], Vec::new());
    let done = db.run_with(RunOptions::default(), |tx| {
        keys.iter().try_for_each(|key| increment(tx, *key))?;
        quick.push(db.run_with(once(), |tx| tx.put(&Table::new("t"), keys[quick.len() % 3], &[0; 4])).map(drop));
        Ok(())
    });
    let done = done.unwrap();
    let Some(Err(Error::RetriesExhausted { last, .. })) = quick.pop() else { panic!("{quick:?}") };
    assert!(matches!(*last, Error::Conflict { winner, csn, .. } if winner == Some(done.tx) && csn.0 == 0), "{last}");
    assert!(last.to_string().contains("with a reservation (transaction "), "{last}");
    assert!(quick.iter().all(Result::is_ok), "{quick:?}");
}

#[test]
fn slow_update_commits_beside_quick_writers() {
    slow_update_gets_its_turn(embedded());
    let server = Serving::start();
    slow_update_gets_its_turn(server.client());
}

#[test]
fn slow_reader_commits_beside_adds_and_inserts() {
    let db = Db::in_memory().unwrap().independent();
    let (counters, rows) = (db.table("counters").with_adds(), db.table("rows"));
    let serializable = |options| RunOptions { isolation: seriatim_kv::core::Isolation::Serializable, ..options };
    for adds in [true, false] {
        let mut refusal = None;
        let done = db.run_with(serializable(RunOptions::default()), |tx| {
            tx.counter(&counters, b"n")?;
            tx.scan(&rows, ..)?.try_for_each(|row| row.map(drop))?;
            let quick = |tx: &mut Tx<'_>| if adds { tx.add(&counters, b"n", 1) } else { tx.put(&rows, b"new", b"") };
            refusal = db.run_with(serializable(once()), quick).err();
            tx.put(&Table::new("sums"), b"sum", b"")
        });
        done.unwrap();
        match refusal {
            // A reserved range names the writer's key.
            Some(Error::RetriesExhausted { last, .. }) => {
                assert!(matches!(*last, Error::Conflict { csn, .. } if csn.0 == 0), "{last}");
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn reserved_range_refuses_only_the_writers_inside_it() {
    let db = Db::in_memory().unwrap().independent();
    db.init_logged().unwrap();
    let (rows, mut passed) = (db.table("rows"), [true; 2]);
    let serializable = RunOptions { isolation: seriatim_kv::core::Isolation::Serializable, ..RunOptions::default() };
    let done = db.run_with(serializable, |tx| {
        tx.count(&rows, b"b".to_vec()..b"c".to_vec())?;
        passed = [b"b", b"c"].map(|key| db.run_with(once(), |other| other.put(&rows, key, b"")).is_ok());
        tx.put(&Table::new("sums"), b"sum", b"")
    });
    assert_eq!((done.unwrap().attempts, passed), (4, [false, true]));
}

#[test]
fn waiting_in_a_queue_uses_no_attempt() {
    let (sequencer, table) = (embedded(), Table::new("t"));
    let db = Db::new(MemoryStore::new(), sequencer.clone()).independent();
    let mut priority = seriatim_kv::core::Priority::new(table.change_id(b"n").unwrap());
    (priority.lease_ms, priority.reserved) = (1_500, vec![priority.queue]);
    let options = BeginOptions::default();
    Coordinator::begin_with_priority(&sequencer, options, None, &priority, None).unwrap().unwrap();
    // Each wait ends after 500 ms.
    let done = db.run_with(RunOptions { timeout_ms: Some(1_000), ..RunOptions::default() }, |tx| increment(tx, b"n"));
    assert!(done.unwrap().attempts <= 2);
}

#[test]
fn embedded_sequencer_can_turn_reservations_off() {
    for is_off in [false, true] {
        let (sequencer, changes) = (embedded(), ChangeSet::of_writes([b"n".as_slice()]));
        if is_off {
            sequencer.set_reservation_max(std::time::Duration::ZERO);
        }
        let mut priority = seriatim_kv::core::Priority::new(seriatim_kv::core::ChangeId::of(b"n"));
        (priority.lease_ms, priority.reserved) = (60_000, vec![priority.queue]);
        let options = BeginOptions::default();
        Coordinator::begin_with_priority(&sequencer, options, None, &priority, None).unwrap().unwrap();
        let other = sequencer.begin(&options).unwrap().first;
        assert_eq!(sequencer.commit(other, &changes).is_ok(), is_off);
    }
}

/// Commits a write of `n` outside its queue, and returns whether that passed.
fn writes_beside(service: &dyn TransactionService) -> bool {
    let tx = service.begin(BeginOptions::default(), None).unwrap().id();
    service.commit(tx, &ChangeSet::of_writes([b"n".as_slice()]), 0).is_ok()
}

/// What each attempt calls.
type Beside<'a> = &'a mut dyn FnMut(&dyn TransactionService);

#[test]
fn runs_and_executors_commit_beside_quick_writers() {
    let server = Serving::start();
    let (client, mut passed) = (server.client(), Vec::new());
    let mut check = |run: &dyn Fn(Beside<'_>)| {
        run(&mut |service| passed.push(writes_beside(service)));
        assert!(passed.ends_with(&[true, false]) && passed.len() >= 3, "{passed:?}");
        passed.clear();
    };
    let changes = || Ok::<_, seriatim_client::Error>(((), ChangeSet::of_writes([b"n".as_slice()])));
    check(&|beside| client.run(|_| changes().inspect(|_| beside(&client))).unwrap());
    check(&|beside| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let tasks = AsyncClient::sharing(client.clone()).unwrap();
        runtime.block_on(tasks.run(|_| std::future::ready(changes().inspect(|_| beside(&client))))).unwrap();
    });
    let services: [Arc<dyn TransactionService>; 2] =
        [Arc::new(client.clone()), Arc::new(EmbeddedService::new(embedded()))];
    for service in services {
        check(&|beside| {
            let participant = Arc::new(OneKey(|changes| changes.write(b"n"))) as Arc<dyn Participant>;
            let mut executor = TransactionExecutor::new(service.clone(), [participant]);
            let done = executor.execute(|_| {
                beside(&*service);
                Ok(())
            });
            done.unwrap();
        });
    }
}
