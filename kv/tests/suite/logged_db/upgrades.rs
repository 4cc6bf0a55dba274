//! The layouts of new stores, and the upgrade to the second layout, with a kill or a rival at each of its calls.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_core::feed::FeedError;
use seriatim_kv::store::partitions::{
    Answer, Confirmation, Header, Layout, Partition, Partitions, Put, Query, Read, Step, Upgradable, UpgradeStage, Wait,
};
use seriatim_kv::upgrade::{self, Options};
use seriatim_kv::{
    Db, Error, Location, MemoryStore, Moved, Page, PageLimits, Row, Store, StoreChange, StoreError, StoreName, Table,
    UpgradeError, Versions,
};
use seriatim_net::Embedded;

use super::{accounts, set, sum};
use crate::support::serving::embedded;
use crate::support::{is_applier, last_error, name, once};

const PARTITIONS: u16 = 4;
const IMPATIENT: Options = Options { force: false, patience: Duration::ZERO };

/// The faults of one process. They strike only the calls that an upgrade makes.
#[derive(Default)]
struct Faults {
    calls: AtomicUsize,
    /// Runs after the call with this number, from 1. If it breaks, that reply is lost and no further call arrives.
    after_call: Mutex<Option<(usize, Hook)>>,
    is_dead: AtomicBool,
    /// The new side has a replica that confirms nothing.
    lacks_replica: AtomicBool,
    /// The new side writes another value for one version of each step.
    garbles: AtomicBool,
    /// A failover undoes the next step on the new side, after the store has answered.
    loses_step: AtomicBool,
}

type Hook = Box<dyn FnOnce() -> ControlFlow<()> + Send>;

impl Faults {
    fn after(call: usize, hook: impl FnOnce() -> ControlFlow<()> + Send + 'static) -> Arc<Faults> {
        Arc::new(Faults { after_call: Mutex::new(Some((call, Box::new(hook)))), ..Faults::default() })
    }

    fn has_struck(&self) -> bool {
        self.after_call.lock().unwrap().is_none()
    }

    fn call<T>(&self, call: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        if !self.is_dead.load(Ordering::SeqCst) {
            let answer = call();
            let number = self.calls.fetch_add(1, Ordering::SeqCst) + 1;
            let due = self.after_call.lock().unwrap().take_if(|(at, _)| *at == number);
            if due.is_none_or(|(_, hook)| hook().is_continue()) {
                return answer;
            }
            self.is_dead.store(true, Ordering::SeqCst);
        }
        Err(StoreError::Doubtful { action: "answer", source: "injected".into() })
    }
}

/// One process's handle of a store, or of one side of a fenced store. Background threads cannot write through it, so
/// the store changes only when a test says so.
#[derive(Clone)]
struct Handle {
    rows: Arc<MemoryStore>,
    side: Option<Layout>,
    faults: Arc<Faults>,
}

impl Handle {
    fn steps(&self) -> &dyn Upgradable {
        self.rows.upgradable().unwrap()
    }

    fn call<T>(&self, call: impl FnOnce(&dyn Partitions) -> Result<T, StoreError>) -> Result<T, StoreError> {
        match self.side {
            Some(layout) => self.faults.call(|| call(&*self.steps().side(layout))),
            None => call(&*self.rows),
        }
    }

    fn is_new_side_and(&self, fault: &AtomicBool) -> bool {
        self.side == Some(Layout::Two) && fault.load(Ordering::SeqCst)
    }
}

impl Store for Handle {
    const VERSIONED: bool = true;

    fn put(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        self.rows.put(row, version, value)
    }

    fn remove(&self, row: &[u8], version: WritePointer) -> Result<(), StoreError> {
        self.rows.remove(row, version)
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.rows.versions(row, at_most, limit)
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        self.rows.scan(start, end, at_most, limits)
    }

    fn flush(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn store_location(&self) -> Location {
        Location::At(format!("{:p}", self.rows))
    }

    fn partitions(&self) -> Option<&dyn Partitions> {
        Some(self)
    }
}

impl Partitions for Handle {
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.call(|rows| rows.manifest())
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        self.call(|rows| rows.check_creation())
    }

    fn create(
        &self,
        layout: Layout,
        manifest: &[u8],
        all: &[Partition],
        header: Header,
    ) -> Result<Vec<u8>, StoreError> {
        self.call(|rows| rows.create(layout, manifest, all, header))
    }

    fn layout(&self) -> Result<Option<Layout>, StoreError> {
        self.call(|rows| rows.layout())
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.call(|rows| rows.add(partition, header))
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        self.call(|rows| rows.read(reads))
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        if is_applier() {
            return Err(StoreError::Refused { action: "write", source: "injected".into() });
        }
        if self.is_new_side_and(&self.faults.loses_step) {
            self.faults.loses_step.store(false, Ordering::SeqCst);
            let answers = self.read(&[Read { partition: steps[0].partition, query: Query::Header }])?;
            return Ok(vec![answers[0].header.map(|header| Header { position: steps[0].to, ..header })]);
        }
        let mut steps = steps.to_vec();
        if self.is_new_side_and(&self.faults.garbles)
            && let Some(put) = steps[0].puts.first_mut()
        {
            *put = Put { value: Some(b"garbled"), ..*put };
        }
        self.call(|rows| rows.apply(&steps))
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        self.call(|rows| rows.replace_header(partition, old, new))
    }

    fn confirm(&self, partitions: &[Partition], replicas: u32, wait: Wait<'_>) -> Result<Confirmation, StoreError> {
        let confirmation = self.call(|rows| rows.confirm(partitions, replicas, wait))?;
        Ok(Confirmation { replicas: self.is_new_side_and(&self.faults.lacks_replica).into(), ..confirmation })
    }

    fn upgradable(&self) -> Option<&dyn Upgradable> {
        Some(self)
    }
}

impl Upgradable for Handle {
    fn stage(&self) -> Result<UpgradeStage, StoreError> {
        self.faults.call(|| self.steps().stage())
    }

    fn fence(&self, partitions: &[Partition]) -> Result<(), StoreError> {
        self.faults.call(|| self.steps().fence(partitions))
    }

    fn side(&self, layout: Layout) -> Box<dyn Partitions + '_> {
        Box::new(Handle { side: Some(layout), ..self.clone() })
    }

    fn drop_old(&self, partition: Partition) -> Result<(), StoreError> {
        self.faults.call(|| self.steps().drop_old(partition))
    }

    fn finish(&self) -> Result<(), StoreError> {
        self.faults.call(|| self.steps().finish())
    }
}

/// A database in the stores `a` and `b`, and the spare store `c`.
#[derive(Clone)]
struct Site {
    sequencer: Embedded,
    stores: [Arc<MemoryStore>; 3],
}

/// A partition's header and all its rows.
type Contents = (Option<Header>, Vec<Row>);

fn contents_of(store: &dyn Partitions, partition: Partition) -> Contents {
    let limits = PageLimits { rows: 1 << 20, versions: 1 << 20 };
    let query = Query::Range { start: Vec::new(), end: vec![0xff; 9], at_most: WritePointer::MAX, limits, share: None };
    let Answer { header, page } = store.read(&[Read { partition, query }]).unwrap().remove(0);
    assert_eq!(page.next, None);
    (header, page.rows)
}

impl Site {
    /// A database of the first layout with old versions, a tombstone, a counter, and a row with many versions.
    fn filled() -> Site {
        let site = Site { sequencer: embedded(), stores: Default::default() };
        let db = site.open();
        db.init_logged_in_first_layout(PARTITIONS).unwrap();
        set(&db, 1).unwrap();
        set(&db, 2).unwrap();
        for round in 0..10 {
            db.run(|tx| {
                tx.put(&Table::new("hot"), b"often", &[round])?;
                tx.delete(&Table::new("hot"), b"gone")?;
                tx.add(&Table::new("visits").with_adds(), b"home", 1)
            })
            .unwrap();
        }
        db.catch_up().unwrap();
        site
    }

    fn open_with(&self, count: usize, faults: &Arc<Faults>) -> Db {
        let handles =
            self.stores.iter().map(|rows| Handle { rows: Arc::clone(rows), side: None, faults: Arc::clone(faults) });
        Db::sharded(["a", "b", "c"].map(name).into_iter().zip(handles).take(count), self.sequencer.clone())
    }

    fn open(&self) -> Db {
        self.open_with(2, &Arc::default())
    }

    fn upgrade(&self, faults: &Arc<Faults>) -> Result<Vec<StoreName>, Error> {
        upgrade::upgrade(&self.open_with(2, faults), &IMPATIENT, &mut |_| {})
    }

    fn layouts(&self) -> Vec<Layout> {
        self.stores.iter().filter_map(|store| store.layout().unwrap()).collect()
    }

    fn contents(&self) -> Vec<Contents> {
        let of_store =
            |store: usize| (0..PARTITIONS).map(move |partition| contents_of(&*self.stores[store], partition));
        (0..2).flat_map(of_store).collect()
    }

    /// Whether partition 0, the first that an upgrade takes, is still on the old side of its fenced store.
    fn keeps_first_original(&self, expected: &[Contents]) -> bool {
        contents_of(&*self.stores[0].upgradable().unwrap().side(Layout::One), 0) == expected[0]
    }
}

/// Upgrades a new database once for each call of an upgrade, with the faults that `faults_at` gives for that call.
/// `then` gets the result of the upgrade.
fn at_every_call(faults_at: impl Fn(usize, &Site) -> Arc<Faults>, then: impl Fn(&Site, Result<Vec<StoreName>, Error>)) {
    for call in 1.. {
        let site = Site::filled();
        let expected = site.contents();
        let faults = faults_at(call, &site);
        let result = site.upgrade(&faults);
        if !faults.has_struck() {
            assert!(call > 50, "an upgrade makes only {call} calls");
            return;
        }
        then(&site, result);
        assert_eq!(site.layouts(), [Layout::Two; 2], "after call {call}");
        assert!(site.contents() == expected, "after call {call}");
    }
}

#[test]
fn upgrade_that_is_killed_at_any_call_can_be_repeated() {
    at_every_call(
        |call, _| Faults::after(call, || ControlFlow::Break(())),
        |site, result| {
            result.unwrap_err();
            site.upgrade(&Arc::default()).unwrap();
        },
    );
}

#[test]
fn upgrade_that_stalls_at_any_call_does_no_harm_to_a_rival() {
    let with_rival = |call, site: &Site| {
        let site = site.clone();
        Faults::after(call, move || {
            site.upgrade(&Arc::default()).unwrap();
            ControlFlow::Continue(())
        })
    };
    at_every_call(with_rival, |_, result| drop(result.unwrap()));
}

#[test]
fn original_stays_until_the_copy_is_equal_and_replicated() {
    let site = Site::filled();
    let expected = site.contents();
    let garbling = Arc::new(Faults { garbles: true.into(), ..Faults::default() });
    let error = site.upgrade(&garbling).unwrap_err();
    assert!(
        matches!(&error, Error::Upgrade(why) if matches!(**why, UpgradeError::Differs { partition: 0, .. })),
        "{error}"
    );
    assert!(site.keeps_first_original(&expected));

    let unreplicated = Arc::new(Faults { lacks_replica: true.into(), ..Faults::default() });
    let error = site.upgrade(&unreplicated).unwrap_err();
    assert!(matches!(error, Error::Feed(FeedError::ReplicasAbsent { .. })), "{error}");
    assert!(site.keeps_first_original(&expected));

    let failing_over = Arc::new(Faults { loses_step: true.into(), ..Faults::default() });
    assert_eq!(site.upgrade(&failing_over).unwrap(), ["a", "b"].map(name));
    assert!(site.contents() == expected);
    assert!(site.open().upgrade_stores().unwrap().is_empty());
}

#[test]
fn fenced_store_takes_commits_and_refuses_reads_and_moves() {
    let site = Site::filled();
    let db = site.open_with(3, &Arc::default());
    site.stores[0].upgradable().unwrap().fence(&[0, 1, 2, 3]).unwrap();
    assert_eq!(upgrade::fenced(&db), [name("a")]);

    set(&db, 3).unwrap();
    let error = last_error(db.run_with(once(), |tx| tx.scan(&accounts(), ..)?.next().transpose()));
    assert!(error.is_retryable() && error.to_string().contains("seriatim tables upgrade"), "{error}");
    let error = db.add_store(&name("c")).unwrap_err();
    assert!(matches!(&error, Error::Store(cause) if cause.is_upgrading()), "{error}");

    site.open().upgrade_stores().unwrap();
    db.catch_up().unwrap();
    assert_eq!([sum(&db).unwrap(), sum(&site.open()).unwrap()], [180; 2]);
}

#[test]
fn upgrade_waits_for_a_move_whose_store_gets_the_old_layout() {
    let site = Site::filled();
    let db = site.open_with(3, &Arc::default());
    let change = StoreChange::Add(name("c"));
    let mut until_copying =
        |moved: &Moved| if moved.copied > 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
    assert!(!db.change_stores(&change, &mut until_copying).unwrap().is_done);
    let error = db.upgrade_stores().unwrap_err();
    assert!(matches!(&error, Error::Upgrade(why) if **why == UpgradeError::Moving(change.clone())), "{error}");
    assert_eq!(site.layouts(), [Layout::One; 3]);
}

#[test]
fn upgrade_keeps_the_remains_of_a_move() {
    let site = Site::filled();
    let db = site.open_with(3, &Arc::default());
    db.add_store(&name("c")).unwrap();
    db.catch_up().unwrap();
    let expected = site.contents();
    assert!(expected.iter().any(|(header, _)| header.is_some_and(|header| header.is_draft())));
    db.upgrade_stores().unwrap();
    assert_eq!(site.layouts(), [Layout::Two; 3]);
    assert!(site.contents() == expected);
    assert_eq!(sum(&site.open_with(3, &Arc::default())).unwrap(), 120);
}

#[test]
fn new_database_and_its_added_store_get_the_second_layout() {
    let site = Site { sequencer: embedded(), stores: Default::default() };
    site.open().init_logged_with(PARTITIONS).unwrap();
    site.open().init_logged_in_first_layout(PARTITIONS).unwrap();
    site.open_with(3, &Arc::default()).add_store(&name("c")).unwrap();
    assert_eq!(site.layouts(), [Layout::Two; 3]);
}
