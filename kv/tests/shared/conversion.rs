//! A direct database to convert, and traps that stop a conversion after any of its calls.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use seriatim_core::feed::{FeedReply, FeedRequest};
use seriatim_core::{StoreName, WritePointer};
use seriatim_kv::convert::{self, ConvertError, Converted, Options, Stage};
use seriatim_kv::testing::{
    CoordinatorInterceptor, HiddenFeatures, Intercepted, InterceptedCoordinator, Interceptor, PartitionCall, StoreCall,
};
use seriatim_kv::{
    AnyStore, Db, Error, FeedFailure, MemoryStore, Mismatch, RunOptions, Stock, Store, StoreError, Table,
    TransportError,
};
use seriatim_net::Embedded;
use seriatim_wire::{BatchAction, BatchReply, BatchRequest};

use crate::support::serving::small;
use crate::support::{is_applier, name, once};

pub const OPTIONS: Options = Options { partitions: 2, wait: Duration::from_secs(30), force: false };

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Call {
    Read,
    Change,
    Confirm,
}

/// Runs after each call. If it breaks, that reply is lost and no further call arrives.
pub type Hook = Box<dyn FnMut(Call) -> ControlFlow<()> + Send>;

#[derive(Clone, Default)]
pub struct Trap(pub Arc<Mutex<(Option<Hook>, bool)>>);

impl Trap {
    pub fn new(hook: impl FnMut(Call) -> ControlFlow<()> + Send + 'static) -> Trap {
        Trap(Arc::new(Mutex::new((Some(Box::new(hook)), false))))
    }

    /// Runs `act` after the `nth` call, from 1. The flag tells whether that call was made.
    pub fn after(nth: usize, mut act: impl FnMut() -> ControlFlow<()> + Send + 'static) -> (Trap, impl Fn() -> bool) {
        let calls = Arc::new(Mutex::new(0));
        let counted = Arc::clone(&calls);
        let trap = Trap::new(move |_| {
            *counted.lock().unwrap() += 1;
            if *counted.lock().unwrap() == nth { act() } else { ControlFlow::Continue(()) }
        });
        (trap, move || *calls.lock().unwrap() >= nth)
    }

    pub fn call<T, E>(&self, kind: Call, call: impl FnOnce() -> Result<T, E>, lost: impl Fn() -> E) -> Result<T, E> {
        if self.0.lock().unwrap().1 {
            return Err(lost());
        }
        let answer = call();
        let (hook, is_dead) = &mut *self.0.lock().unwrap();
        *is_dead = hook.as_mut().filter(|_| !is_applier()).is_some_and(|hook| hook(kind).is_break());
        if *is_dead { Err(lost()) } else { answer }
    }
}

pub fn killed() -> StoreError {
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
pub type Opener = Arc<dyn Fn(&Trap) -> AnyStore + Send + Sync>;

pub fn opener<S: Store>(open: impl Fn() -> S + Send + Sync + 'static) -> Opener {
    Arc::new(move |trap| Intercepted::<S, Trap>::new(open(), trap.clone()).into())
}

pub fn shared(store: impl Store) -> Opener {
    let store = Arc::new(store);
    opener(move || Arc::clone(&store))
}

/// Each value with its version, by table and key.
pub type Contents = BTreeMap<(String, Vec<u8>), (Vec<u8>, Option<WritePointer>)>;

/// A direct database in the stores `a`, `b` and so on.
#[derive(Clone)]
pub struct Site {
    pub sequencer: Embedded,
    pub stores: Vec<Opener>,
}

/// The name `r` is one letter, so that its rows would fall among those of fjall's partitions if these began with it.
pub fn tables() -> [Table; 3] {
    [
        Table::new("r"),
        Table::new("sessions").with_time_to_live(Duration::from_secs(86_400)),
        Table::new("visits").with_adds(),
    ]
}

pub fn bolts() -> Stock {
    Stock::new(&tables()[2], b"bolts", 2)
}

pub fn write(db: &Db, round: u8, options: RunOptions) -> Result<seriatim_kv::Done<()>, Error> {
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

pub fn contents_of(db: &Db, tables: &[Table]) -> Result<Contents, Error> {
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

pub fn contents(db: &Db) -> Contents {
    contents_of(db, &tables()).unwrap()
}

pub fn visits(db: &Db) -> i64 {
    db.snapshot().unwrap().counter(&tables()[2], &[0]).unwrap()
}

pub fn run(db: &Db) -> Result<Converted, ConvertError> {
    convert::convert(db, &OPTIONS, &mut |_, _, _| ())
}

impl Site {
    pub fn empty(stores: Vec<Opener>) -> Site {
        let mut options = small();
        options.replay_bytes_s = u64::MAX;
        Site { sequencer: Embedded::in_memory(&options).unwrap(), stores }
    }

    /// It has overwritten and deleted keys, unfolded adds and a stock.
    pub fn new(stores: Vec<Opener>) -> Site {
        let site = Site::empty(stores);
        let db = site.open();
        (1..=2).for_each(|round| _ = write(&db, round, once()).unwrap());
        db.run(|tx| bolts().add(tx, 9)).unwrap();
        site
    }

    pub fn in_memory() -> Site {
        Site::new(vec![shared(MemoryStore::new()), shared(MemoryStore::new())])
    }

    pub fn named(&self, trap: &Trap) -> impl Iterator<Item = (StoreName, AnyStore)> {
        ["a", "b", "c"].map(name).into_iter().zip(self.stores.iter().map(|open| open(trap)))
    }

    /// As a new process opens it.
    pub fn open(&self) -> Db {
        Db::sharded(self.named(&Trap::default()), self.sequencer.clone())
    }

    pub fn open_with(&self, trap: &Trap) -> Db {
        Db::sharded(self.named(trap), InterceptedCoordinator::new(self.sequencer.clone(), trap.clone()))
    }

    pub fn stage(&self) -> Stage {
        convert::stage(&self.open()).unwrap()
    }

    /// Runs a conversion that dies after its `nth` call. Returns false if it ended before.
    pub fn kill_after(&self, nth: usize) -> bool {
        let (trap, was_reached) = Trap::after(nth, || ControlFlow::Break(()));
        let result = run(&self.open_with(&trap));
        assert!(was_reached() || result.is_ok(), "{result:?}");
        was_reached()
    }

    /// A new program gets all the data, or is told why it gets none.
    pub fn assert_whole_or_refused(&self, expected: &Contents) {
        let db = self.open();
        drop(db.init_logged());
        match contents_of(&db, &tables()) {
            Ok(found) => assert_eq!(found, *expected),
            Err(error) => {
                assert!(matches!(error.mismatch(), Some(Mismatch::Converting | Mismatch::NoFeed { .. })), "{error}")
            }
        }
    }

    pub fn assert_converted(&self, expected: &Contents) {
        let db = self.open();
        assert!(db.is_logged().unwrap());
        assert_eq!(contents(&db), *expected);
        assert_eq!(bolts().count_in(&db.snapshot().unwrap()).unwrap(), 9);
        assert!(tables().iter().all(|table| db.tables().unwrap().contains(table)));
    }

    pub fn batches(&self) -> Vec<WritePointer> {
        let listed = self.sequencer.batch(BatchRequest::List { after: WritePointer(0), max: 16, with_writes: false });
        let Ok(BatchReply::Listed(batches)) = listed else { panic!("{listed:?}") };
        batches.iter().map(|batch| batch.tx).collect()
    }

    /// Ends the leases of all batches early, as an operator can.
    pub fn release(&self) {
        for tx in self.batches() {
            self.sequencer.batch(BatchRequest::Manage { tx, act: BatchAction::Retry }).unwrap();
        }
    }
}
