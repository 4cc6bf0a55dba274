//! The conversion of a direct database, with a stop, a rival or a program after each of its calls.

#[cfg(all(feature = "fjall", feature = "postgres", feature = "redis"))]
mod stores;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use seriatim_core::feed::{FeedReply, FeedRequest};
use seriatim_core::{BeginOptions, ChangeSet, StoreName, WritePointer};
use seriatim_kv::convert::{self, ConvertError, Converted, Options, Stage};
use seriatim_kv::logged::{add_row, row};
use seriatim_kv::testing::{
    CoordinatorInterceptor, HiddenFeatures, Intercepted, InterceptedCoordinator, Interceptor, PartitionCall, StoreCall,
};
use seriatim_kv::{
    AnyStore, Coordinator, Db, Error, FeedFailure, MemoryStore, Mismatch, PageLimits, RunOptions, Stock, Store,
    StoreError, Table, TransportError,
};
use seriatim_net::Embedded;
use seriatim_wire::{BatchAction, BatchReply, BatchRequest};

use crate::support::accounts::assert_mismatch;
use crate::support::serving::small;
use crate::support::{is_applier, name, once};

const OPTIONS: Options = Options { partitions: 2, wait: Duration::from_secs(30), force: false };

#[derive(Clone, Copy, PartialEq, Eq)]
enum Call {
    Read,
    Change,
    Confirm,
}

/// Runs after each call. If it breaks, that reply is lost and no further call arrives.
type Hook = Box<dyn FnMut(Call) -> ControlFlow<()> + Send>;

#[derive(Clone, Default)]
struct Trap(Arc<Mutex<(Option<Hook>, bool)>>);

impl Trap {
    fn new(hook: impl FnMut(Call) -> ControlFlow<()> + Send + 'static) -> Trap {
        Trap(Arc::new(Mutex::new((Some(Box::new(hook)), false))))
    }

    /// Runs `act` after the `nth` call, from 1. The flag tells whether that call was made.
    fn after(nth: usize, mut act: impl FnMut() -> ControlFlow<()> + Send + 'static) -> (Trap, impl Fn() -> bool) {
        let calls = Arc::new(Mutex::new(0));
        let counted = Arc::clone(&calls);
        let trap = Trap::new(move |_| {
            *counted.lock().unwrap() += 1;
            if *counted.lock().unwrap() == nth { act() } else { ControlFlow::Continue(()) }
        });
        (trap, move || *calls.lock().unwrap() >= nth)
    }

    fn call<T, E>(&self, kind: Call, call: impl FnOnce() -> Result<T, E>, lost: impl Fn() -> E) -> Result<T, E> {
        if self.0.lock().unwrap().1 {
            return Err(lost());
        }
        let answer = call();
        let (hook, is_dead) = &mut *self.0.lock().unwrap();
        *is_dead = hook.as_mut().filter(|_| !is_applier()).is_some_and(|hook| hook(kind).is_break());
        if *is_dead { Err(lost()) } else { answer }
    }
}

fn killed() -> StoreError {
    StoreError::Doubtful { action: "answer", source: "injected".into() }
}

impl Interceptor for Trap {
    const SPLITS_PUT_ALL: bool = false;

    fn intercept<T>(&self, _: StoreCall, forward: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        forward()
    }

    fn intercept_partitions<T>(
        &self,
        call: PartitionCall<'_>,
        forward: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let kind = match call {
            PartitionCall::Read(_) | PartitionCall::Scan(_) => Call::Read,
            PartitionCall::Confirm(_) => Call::Confirm,
            _ => Call::Change,
        };
        self.call(kind, forward, killed)
    }
}

/// The requests that change the sequencer's feeds, batches or bookmarks pass the trap too.
impl CoordinatorInterceptor for Trap {
    fn hides(&self) -> HiddenFeatures {
        HiddenFeatures { labels: true, queues: true, recording_batches: true, applying_batches: false }
    }

    fn feed(
        &self,
        request: FeedRequest,
        forward: impl FnOnce(FeedRequest) -> Result<FeedReply, FeedFailure>,
    ) -> Result<FeedReply, FeedFailure> {
        match request {
            FeedRequest::List(_) | FeedRequest::Follow(_) => forward(request),
            _ => self.report(|| forward(request)),
        }
    }

    fn report<T, E: From<TransportError>>(&self, forward: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        self.call(Call::Change, forward, || TransportError::new("injected", false).into())
    }
}

/// Opens a store, with this trap.
type Opener = Arc<dyn Fn(&Trap) -> AnyStore + Send + Sync>;

fn opener<S: Store>(open: impl Fn() -> S + Send + Sync + 'static) -> Opener {
    Arc::new(move |trap| Intercepted::<S, Trap>::new(open(), trap.clone()).into())
}

fn shared(store: impl Store) -> Opener {
    let store = Arc::new(store);
    opener(move || Arc::clone(&store))
}

/// Each value with its version, by table and key.
type Contents = BTreeMap<(String, Vec<u8>), (Vec<u8>, Option<WritePointer>)>;

/// A direct database in the stores `a`, `b` and so on.
#[derive(Clone)]
struct Site {
    sequencer: Embedded,
    stores: Vec<Opener>,
}

/// The name `r` is one letter, so that its rows would fall among those of fjall's partitions if these began with it.
fn tables() -> [Table; 3] {
    [
        Table::new("r"),
        Table::new("sessions").with_time_to_live(Duration::from_secs(86_400)),
        Table::new("visits").with_adds(),
    ]
}

fn bolts() -> Stock {
    Stock::new(&tables()[2], b"bolts", 2)
}

fn write(db: &Db, round: u8, options: RunOptions) -> Result<seriatim_kv::Done<()>, Error> {
    let [plain, sessions, visits] = &tables();
    db.run_with(options, |tx| {
        (0..4).try_for_each(|key| {
            if (key + round % 3).is_multiple_of(3) {
                tx.delete(plain, &[key])
            } else {
                tx.put(plain, &[key], &[round])
            }?;
            tx.put(sessions, &[key % 2], &[round])?;
            tx.add(visits, &[key], round.into())
        })
    })
}

fn contents_of(db: &Db, tables: &[Table]) -> Result<Contents, Error> {
    let (view, mut all) = (db.snapshot()?, Contents::new());
    for table in tables {
        for entry in view.scan(table, ..)? {
            let entry = entry?;
            assert_eq!(view.entry(table, &entry.key)?.as_ref(), Some(&entry));
            all.insert((table.name().to_owned(), entry.key), (entry.value, entry.version));
        }
    }
    Ok(all)
}

fn contents(db: &Db) -> Contents {
    contents_of(db, &tables()).unwrap()
}

fn visits(db: &Db) -> i64 {
    db.snapshot().unwrap().counter(&tables()[2], &[0]).unwrap()
}

fn run(db: &Db) -> Result<Converted, ConvertError> {
    convert::convert(db, &OPTIONS, &mut |_, _, _| ())
}

impl Site {
    fn empty(stores: Vec<Opener>) -> Site {
        let mut options = small();
        options.replay_bytes_s = u64::MAX;
        Site { sequencer: Embedded::in_memory(&options).unwrap(), stores }
    }

    /// It has overwritten and deleted keys, unfolded adds and a stock.
    fn new(stores: Vec<Opener>) -> Site {
        let site = Site::empty(stores);
        let db = site.open();
        (1..=2).for_each(|round| _ = write(&db, round, once()).unwrap());
        db.run(|tx| bolts().add(tx, 9)).unwrap();
        site
    }

    fn in_memory() -> Site {
        Site::new(vec![shared(MemoryStore::new()), shared(MemoryStore::new())])
    }

    fn named(&self, trap: &Trap) -> impl Iterator<Item = (StoreName, AnyStore)> {
        ["a", "b", "c"].map(name).into_iter().zip(self.stores.iter().map(|open| open(trap)))
    }

    /// As a new process opens it.
    fn open(&self) -> Db {
        Db::sharded(self.named(&Trap::default()), self.sequencer.clone())
    }

    fn open_with(&self, trap: &Trap) -> Db {
        Db::sharded(self.named(trap), InterceptedCoordinator::new(self.sequencer.clone(), trap.clone()))
    }

    fn stage(&self) -> Stage {
        convert::stage(&self.open()).unwrap()
    }

    /// Runs a conversion that dies after its `nth` call. Returns false if it ended before.
    fn kill_after(&self, nth: usize) -> bool {
        let (trap, was_reached) = Trap::after(nth, || ControlFlow::Break(()));
        let result = run(&self.open_with(&trap));
        assert!(was_reached() || result.is_ok(), "{result:?}");
        was_reached()
    }

    /// A new program gets all the data, or is told why it gets none.
    fn assert_whole_or_refused(&self, expected: &Contents) {
        let db = self.open();
        drop(db.init_logged());
        match contents_of(&db, &tables()) {
            Ok(found) => assert_eq!(found, *expected),
            Err(error) => {
                assert!(matches!(error.mismatch(), Some(Mismatch::Converting | Mismatch::NoFeed { .. })), "{error}")
            }
        }
    }

    fn assert_converted(&self, expected: &Contents) {
        let db = self.open();
        assert!(db.is_logged().unwrap());
        assert_eq!(contents(&db), *expected);
        assert_eq!(bolts().count_in(&db.snapshot().unwrap()).unwrap(), 9);
        assert!(tables().iter().all(|table| db.tables().unwrap().contains(table)));
    }

    fn batches(&self) -> Vec<WritePointer> {
        let listed = self.sequencer.batch(BatchRequest::List { after: WritePointer(0), max: 16, with_writes: false });
        let Ok(BatchReply::Listed(batches)) = listed else { panic!("{listed:?}") };
        batches.iter().map(|batch| batch.tx).collect()
    }

    /// Ends the leases of all batches early, as an operator can.
    fn release(&self) {
        for tx in self.batches() {
            self.sequencer.batch(BatchRequest::Manage { tx, act: BatchAction::Retry }).unwrap();
        }
    }
}

#[test]
fn conversion_that_dies_after_any_call_is_repeated() {
    let mut stages = Vec::new();
    for nth in 1.. {
        let site = Site::in_memory();
        let expected = contents(&site.open());
        if !site.kill_after(nth) {
            break;
        }
        stages.push(site.stage());
        site.assert_whole_or_refused(&expected);
        run(&site.open()).unwrap();
        site.assert_converted(&expected);
    }
    stages.dedup();
    assert_eq!(stages, [Stage::Copying, Stage::Sealed, Stage::Logged]);
}

#[test]
fn cancellation_that_dies_after_any_call_is_repeated() {
    let site = Site::in_memory();
    for nth in 1.. {
        let expected = contents(&site.open());
        site.kill_after(20);
        assert_eq!(site.stage(), Stage::Copying);
        let (trap, was_reached) = Trap::after(nth, || ControlFlow::Break(()));
        assert_eq!(convert::cancel(&site.open_with(&trap)).is_err(), was_reached());
        site.assert_whole_or_refused(&expected);
        convert::cancel(&site.open()).unwrap();
        assert_eq!((site.stage(), contents(&site.open())), (Stage::Direct, expected));
        write(&site.open(), nth as u8, once()).unwrap();
        if !was_reached() {
            break;
        }
    }
}

/// The first stalls while a rival runs to its end and a program commits, and then goes on.
#[test]
fn stalled_conversion_harms_no_later_one_or_cancellation() {
    for (first_cancels, rival_cancels) in [(false, false), (false, true), (true, false)] {
        for nth in 1.. {
            let site = Site::in_memory();
            let (rival, expected) = (site.clone(), Arc::new(Mutex::new(Contents::new())));
            let seen = Arc::clone(&expected);
            let (trap, was_reached) = Trap::after(nth, move || {
                if !rival_cancels || convert::cancel(&rival.open()).is_err() {
                    run(&rival.open()).unwrap();
                }
                write(&rival.open(), 3, once()).unwrap();
                *seen.lock().unwrap() = contents(&rival.open());
                ControlFlow::Continue(())
            });
            let result = match first_cancels && site.kill_after(20) {
                true => convert::cancel(&site.open_with(&trap)).map(drop),
                false => run(&site.open_with(&trap)).map(drop),
            };
            if !was_reached() {
                break;
            }
            assert!(
                matches!(result, Ok(()) | Err(ConvertError::Interrupted { .. } | ConvertError::Sealed)),
                "{nth}: {result:?}"
            );
            run(&site.open()).unwrap();
            site.assert_converted(&expected.lock().unwrap());
        }
    }
}

#[test]
fn running_program_loses_no_commit_and_goes_on() {
    let site = Site::in_memory();
    let (program, added) = (site.open(), Arc::new(Mutex::new((3, 0))));
    let before = program.snapshot().unwrap();
    let (db, counts) = (program.clone(), Arc::clone(&added));
    let trap = Trap::new(move |_| {
        match write(&db, 1, once()) {
            Ok(_) => counts.lock().unwrap().0 += 1,
            refused => {
                assert_mismatch!(refused, Mismatch::Converting);
                counts.lock().unwrap().1 += 1;
            }
        }
        ControlFlow::Continue(())
    });
    run(&site.open_with(&trap)).unwrap();
    let (added, refused) = *added.lock().unwrap();
    assert!(added > 3 && refused > 0, "{added} {refused}");
    assert_eq!((visits(&program), program.is_logged().unwrap()), (added, true));
    // The copy has no version for an earlier snapshot.
    assert_mismatch!(before.get(&tables()[0], &[0]), Mismatch::Converting);
}

#[test]
fn idle_program_goes_on_without_an_error() {
    let site = Site::in_memory();
    let program = site.open();
    write(&program, 1, once()).unwrap();
    run(&site.open()).unwrap();
    write(&program, 1, RunOptions::default()).unwrap();
    assert_eq!((visits(&site.open()), program.is_logged().unwrap()), (5, true));
}

/// A client that has put its versions before the fence may still commit.
#[test]
fn commit_after_the_fence_is_waited_for_and_copied() {
    let (store, late) = (Arc::new(MemoryStore::new()), Table::new("late"));
    let site = Site::new(vec![shared(Arc::clone(&store))]);
    let (sequencer, row, mut open) = (site.sequencer.clone(), row(&late, b"key").unwrap(), None);
    let earlier = sequencer.begin(&BeginOptions::default()).unwrap().first;
    let impatient = Options { wait: Duration::ZERO, ..OPTIONS };
    let refused = convert::convert(&site.open(), &impatient, &mut |_, _, _| ());
    assert!(matches!(refused, Err(ConvertError::StillOpen { tx, .. }) if tx == earlier), "{refused:?}");
    assert_eq!(site.stage(), Stage::Direct);
    let at_each_wait = &mut |phase, _, _| match open {
        _ if phase != convert::Phase::Waiting => {}
        Some(tx) => drop(Coordinator::commit(&sequencer, tx, ChangeSet::default()).unwrap()),
        None => {
            let tx = *open.insert(sequencer.begin(&BeginOptions::default()).unwrap().first);
            store.put(&row, tx, Some(b"value")).unwrap();
            sequencer.abort(earlier).unwrap();
        }
    };
    convert::convert(&site.open(), &OPTIONS, at_each_wait).unwrap();
    assert_eq!(site.open().snapshot().unwrap().get(&late, b"key").unwrap().as_deref(), Some(&b"value"[..]));
}

/// A blind write is recorded without a call to a store, as long as the program has not noticed the conversion.
#[test]
fn batch_that_is_recorded_after_any_call_is_applied_once() {
    let mut pending = 0;
    for nth in 1.. {
        let site = Site::in_memory();
        let (program, releaser, done) = (site.open(), site.clone(), Arc::new(Mutex::new(None)));
        write(&program, 1, once()).unwrap();
        let result = Arc::clone(&done);
        let (trap, was_reached) = Trap::after(nth, move || {
            *result.lock().unwrap() = write(&program, 10, RunOptions { recorded: true, ..once() }).ok();
            releaser.release();
            ControlFlow::Continue(())
        });
        convert::convert(&site.open_with(&trap), &OPTIONS, &mut |_, _, _| site.release()).unwrap();
        if !was_reached() {
            break;
        }
        let (db, done) = (site.open(), done.lock().unwrap().take());
        site.release();
        db.replay().unwrap();
        pending += usize::from(done.is_some_and(|done| done.pending));
        let (sum, round) = if done.is_some() { (14, 10) } else { (4, 1) };
        assert_eq!(
            (visits(&db), db.snapshot().unwrap().get(&tables()[0], &[0]).unwrap()),
            (sum, Some(vec![round])),
            "{nth}"
        );
        assert_eq!(site.batches(), []);
    }
    assert!(pending > 20, "{pending}");
}

#[test]
fn late_batch_whose_report_is_lost_is_not_applied_twice() {
    let site = Site::in_memory();
    let program = site.open();
    write(&program, 1, once()).unwrap();
    run(&site.open()).unwrap();
    // A slow machine lets the program notice the conversion first.
    let done = write(&program, 10, RunOptions { recorded: true, ..RunOptions::default() }).unwrap();
    let trap = Trap::default();
    trap.0.lock().unwrap().1 = true;
    let applier = Db::sharded(site.named(&Trap::default()), InterceptedCoordinator::new(site.sequencer.clone(), trap));
    site.release();
    assert_eq!((applier.replay().is_err(), visits(&site.open())), (done.pending, 14));
    site.release();
    assert_eq!((site.open().replay().unwrap().committed, visits(&site.open())), (done.pending.into(), 14));
}

/// The rows of an earlier release: no identity, no kinds, and versions that never committed.
#[test]
fn tables_without_a_kind_come_over_with_committed_rows_only() {
    let store = Arc::new(MemoryStore::new());
    let site = Site::empty(vec![shared(Arc::clone(&store))]);
    assert!(matches!(run(&site.open()), Err(ConvertError::Empty)));
    let [plain, sessions, visits] = &tables();
    let folded = Table::new("folded").with_adds();
    for (value, commits) in [(1_i64, true), (2, true), (4, false)] {
        let tx = site.sequencer.begin(&BeginOptions::default()).unwrap().first;
        let rows = [plain, sessions, &folded].map(|table| row(table, &[0]).unwrap());
        for row in rows.into_iter().chain([add_row(visits, &[0], tx).unwrap()]) {
            store.put(&row, tx, Some(&value.to_be_bytes())).unwrap();
        }
        match commits {
            true => drop(Coordinator::commit(&site.sequencer, tx, ChangeSet::default()).unwrap()),
            false => assert!(site.sequencer.invalidate(tx).unwrap()),
        }
    }
    let plan = convert::plan(&site.open(), &OPTIONS, &mut |_, _, _| ()).unwrap();
    assert_eq!(plan.tables.iter().map(|(_, size)| size.rows).collect::<Vec<_>>(), [1; 4]);
    assert_eq!(site.open().identities().unwrap()[0].1, None, "a dry run adopts nothing");
    let all = [plain.clone(), sessions.clone(), visits.clone(), folded.clone()];
    let expected = contents_of(&site.open(), &all).unwrap();

    store.put(b"own", WritePointer(1), Some(b"no table has it")).unwrap();
    assert!(matches!(run(&site.open()), Err(ConvertError::Refused(why)) if why[0].contains("no table")));
    let registration = convert::convert(&site.open(), &Options { force: true, ..OPTIONS }, &mut |_, _, _| ())
        .unwrap()
        .identity
        .registration;
    let db = site.open();
    assert_eq!((contents_of(&db, &all).unwrap(), store.version_count()), (expected, 4));
    let mut copied = 0;
    let count = |row: &[u8], _: &_| {
        copied += usize::from(row[0] != 0xff);
        Ok::<(), Error>(())
    };
    seriatim_kv::backup::copy(&db, db.snapshot().unwrap().snapshot(), count).unwrap();
    assert_eq!(copied, 4, "a backup has the tables without a kind");
    db.run(|tx| tx.add(&folded, &[0], 5).and_then(|()| tx.put(sessions, &[1], b""))).unwrap();
    assert_eq!(db.snapshot().unwrap().counter(&folded, &[0]).unwrap(), 7);
    let registered =
        site.sequencer.registry().unwrap().into_iter().filter(|(name, _)| name.as_str().starts_with("tables/"));
    assert_eq!(registered.map(|(name, _)| name).collect::<Vec<_>>(), [registration]);
}

#[test]
fn late_batch_is_whole_although_a_store_was_removed() {
    let site = Site::in_memory();
    let program = site.open();
    write(&program, 1, once()).unwrap();
    run(&site.open()).unwrap();
    write(&program, 10, RunOptions { recorded: true, ..RunOptions::default() }).unwrap();
    site.open().remove_store(&name("b")).unwrap();
    let db = Db::sharded(site.named(&Trap::default()).take(1), site.sequencer.clone());
    site.release();
    db.replay().unwrap();
    let view = db.snapshot().unwrap();
    assert_eq!([0, 1, 2, 3].map(|key| view.counter(&tables()[2], &[key]).unwrap()), [14; 4]);
    assert_eq!(site.batches(), []);
}

#[test]
fn drafts_of_a_move_are_no_conversion() {
    let site = Site::in_memory();
    let expected = contents(&site.open());
    run(&site.open()).unwrap();
    site.open().remove_store(&name("b")).unwrap();
    assert_eq!(site.stage(), Stage::Logged);
    run(&site.open()).unwrap();
    site.assert_converted(&expected);
}

#[test]
fn move_compares_tables_without_a_kind() {
    let store = Arc::new(MemoryStore::new());
    let mut site = Site::empty(vec![shared(Arc::clone(&store))]);
    let tx = site.sequencer.begin(&BeginOptions::default()).unwrap().first;
    (0..9).for_each(|key| store.put(&row(&tables()[0], &[key]).unwrap(), tx, Some(b"old")).unwrap());
    Coordinator::commit(&site.sequencer, tx, ChangeSet::default()).unwrap();
    run(&site.open()).unwrap();
    site.stores.push(shared(MemoryStore::new()));
    let added = site.open().add_store(&name("b")).unwrap();
    assert_eq!(added.compared + site.open().remove_store(&name("a")).unwrap().compared, 9);
}

#[test]
fn copy_from_before_a_conversion_is_attached_as_a_new_database() {
    let (store, copy) = (Arc::new(MemoryStore::new()), MemoryStore::new());
    let mut site = Site::new(vec![shared(Arc::clone(&store))]);
    let expected = contents(&site.open());
    let limits = PageLimits { rows: 1 << 10, versions: 1 << 10 };
    for found in store.scan(b"", &[0xff; 16], WritePointer::MAX, limits).unwrap().rows {
        found.versions.newest.iter().for_each(|it| copy.put(&found.row, it.pointer, it.value.as_deref()).unwrap());
    }
    let converted = run(&site.open()).unwrap().identity;
    site.stores = vec![shared(copy)];
    assert_ne!(site.open().attach().unwrap().database, converted.database, "that number has a used feed");
    assert_eq!(contents(&site.open()), expected);
}

#[test]
fn copy_that_differs_is_not_sealed() {
    let store = Arc::new(MemoryStore::new());
    let site = Site::new(vec![shared(Arc::clone(&store))]);
    let (expected, mut is_changed) = (contents(&site.open()), false);
    let (value, version) = expected[&("r".to_owned(), vec![0])].clone();
    let put = |value: &[u8]| {
        let aside = store.partitions().unwrap().convertible().unwrap();
        aside.put_aside(version.unwrap(), &[(&row(&tables()[0], &[0]).unwrap(), Some(value))]).unwrap();
    };
    let change = &mut |phase, _, _| {
        if phase == convert::Phase::Rereading && !std::mem::replace(&mut is_changed, true) {
            put(b"other");
        }
    };
    assert!(matches!(convert::convert(&site.open(), &OPTIONS, change), Err(ConvertError::Differs { .. })));
    put(&value);
    assert!(convert::cancel(&site.open()).unwrap());
    assert_eq!(contents(&site.open()), expected);
}
