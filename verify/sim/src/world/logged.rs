//! A logged database beside the clients with stores of their own: the production core of `seriatim-kv`, on simulated stores.
//!
//! Each `Db` is a client whose tasks share one mirror. Its callers run transactions, views and consumers (`callers.rs`). They
//! read in `view.rs`, decide conditions in `rounds.rs`, and build their commits in `commits.rs`. Its background tasks apply, release,
//! collect, and delete expired values (`reaper.rs`). All reach the sequencer and the stores through `io.rs`, where any await may
//! stall. The stores fail by themselves (`stores.rs`), and a standalone sequencer is restored (`restore.rs`).
//! In half of the runs, operators add and remove stores (`moves.rs`). In half, the feed has a history, and the stores also
//! lose what they have confirmed (`history.rs`).

mod callers;
mod commits;
mod consumer;
mod history;
mod io;
mod moves;
mod reaper;
mod restore;
mod rounds;
mod stores;
mod view;

use std::collections::BTreeMap;
use std::rc::Rc;

use rustc_hash::FxHashMap;
use seriatim_core::feed::{FeedPosition, Timeline};
use seriatim_core::{StoreName, WritePointer};
use seriatim_kv::replication::{self, Change, Io, Manifest, Map, Replicator};

use self::io::SimIo;
use crate::invariants;
use crate::job::Role;
use crate::logged::knobs::LoggedKnobs;
use crate::logged::replicated::Replicated;
use crate::logged::tables::STORE_NAMES;
use crate::logged::work::Work;
use crate::probes::LoggedProbe;
use crate::reference::FEED;
use crate::store::STORES;
use crate::violation::{CheckResult, Violation};
use crate::world::tasks::{Handle, Owner};
use crate::world::{LIVENESS_US, Phase, World};

/// The logged database of a run.
pub(crate) struct LoggedWorld {
    pub knobs: LoggedKnobs,
    pub stores: Vec<Replicated>,
    /// By client and store, the node that the client takes for the primary.
    routes: BTreeMap<(usize, usize), usize>,
    /// By client, the state of its process, once it has opened the database.
    dbs: BTreeMap<usize, Option<Rc<Replicator>>>,
    is_created: bool,
    /// What consumers must get of each transaction.
    changes: FxHashMap<WritePointer, Vec<Change>>,
    append_bases: rounds::AppendBases,
    /// By holder, the last entry that its consumer has acted on since it was told of a gap or a restore. A restore leaves this.
    consumed: BTreeMap<StoreName, FeedPosition>,
    backup: Option<restore::Backup>,
    /// The number of events at which the next backup or restore is due.
    restore_due: u64,
    /// The highest bound that any step has relied on, and the settled pointer of each timeline that a restore has ended.
    pub bounds: FxHashMap<Timeline, WritePointer>,
    pub settled: FxHashMap<Timeline, WritePointer>,
    /// A partition is rightly refused for good, and so the database needs a restore of its stores.
    pub is_refused: bool,
    /// A store has lost some of its writes, or a deposed primary has taken them.
    has_fallen_back: bool,
    /// A restore has taken the map back, so a partition may be in another store than it says.
    pub is_map_undone: bool,
}

impl LoggedWorld {
    pub fn new(knobs: LoggedKnobs) -> LoggedWorld {
        LoggedWorld {
            stores: knobs.replicas.iter().map(|replicas| Replicated::new(*replicas)).collect(),
            knobs,
            routes: BTreeMap::new(),
            dbs: BTreeMap::new(),
            is_created: false,
            changes: FxHashMap::default(),
            append_bases: rounds::AppendBases::new(),
            consumed: BTreeMap::new(),
            backup: None,
            restore_due: restore::EVENTS_BETWEEN,
            bounds: FxHashMap::default(),
            settled: FxHashMap::default(),
            is_refused: false,
            has_fallen_back: false,
            is_map_undone: false,
        }
    }

    fn store_names(&self) -> Vec<StoreName> {
        STORE_NAMES[..self.stores.len()].iter().map(|name| StoreName::new(name).expect("a valid name")).collect()
    }

    fn manifest(&self) -> Manifest {
        let founders = self.store_names()[..self.knobs.founders].to_vec();
        Manifest::new(FEED, None, founders, self.knobs.partitions).expect("few partitions")
    }
}

impl World {
    pub fn logged(&mut self) -> &mut LoggedWorld {
        self.logged.as_mut().expect("the run has a logged database")
    }

    /// The durable map.
    pub fn logged_map(&self) -> Map {
        let manifest = self.logged.as_ref().expect("the run has a logged database").manifest();
        Map::of(&manifest, &self.reference.feed.map).expect("a mover has written it")
    }

    /// Whether the next await or request stalls or fails.
    fn is_unlucky(&mut self) -> bool {
        let one_in = self.logged().knobs.unlucky_one_in;
        self.phase == Phase::Safety && self.once_in(one_in)
    }

    fn think_us(&mut self) -> u64 {
        let longest_us = self.logged().knobs.think_us;
        self.rng.u64(1..=longest_us)
    }

    /// Some stalls outlast the snapshot age, and several releases.
    fn stall_us(&mut self) -> u64 {
        self.think_us() << self.rng.u32(..8)
    }

    pub fn start_logged(&mut self) {
        let Some(logged) = &self.logged else { return };
        self.reference.feed.bytes_max = logged.knobs.tail_bytes_max;
        if let Some(history) = &logged.knobs.history {
            self.reference.feed.may_pass_replicas = !history.is_ample;
            self.reference.feed.may_pass_consumers = !history.is_ample || !history.consumers_are_unlimited;
        }
        for _ in 0..logged.knobs.dbs {
            self.add_client(Role::Db);
        }
        self.tasks.spawn(Owner::World, stores::run_stores);
    }

    /// Starts the process of a `Db`, in place of the one that the client had.
    pub fn start_db(&mut self, client: usize) {
        self.tasks.end(Owner::Callers(client));
        self.tasks.end(Owner::Background(client));
        let had_opened = self.logged().dbs.insert(client, None).flatten().is_some();
        self.probes.hit_logged(LoggedProbe::DbDied, had_opened);
        self.tasks.spawn(Owner::Callers(client), async move |world| {
            let io = SimIo::new(world, client).await;
            let db = Rc::new(open(&io).await?);
            io.world.with(move |world| world.run_db(client, db)).await;
            Ok(())
        });
    }

    fn run_db(&mut self, client: usize, db: Rc<Replicator>) {
        let logged = self.logged();
        logged.dbs.insert(client, Some(db.clone()));
        let place = logged.dbs.range(..client).count();
        let logged = self.logged.as_ref().expect("the run has a logged database");
        if place < logged.knobs.movers {
            self.tasks.spawn(Owner::Callers(client), |world| moves::operate(world, client));
        }
        if logged.knobs.history.is_some() && place == 0 {
            self.tasks.spawn(Owner::Callers(client), |world| history::read_old_entries(world, client));
        }
        if logged.knobs.watches_folds && place + 1 == logged.knobs.dbs {
            return self
                .tasks
                .spawn(Owner::Callers(client), |world| callers::call(world, client, db, Some(Work::Watch)));
        }
        let callers_max = if logged.knobs.watches_folds { 2 } else { 3 };
        if place < logged.knobs.consumers {
            self.tasks.spawn(Owner::Callers(client), |world| consumer::consume(world, client, place));
        }
        for _ in 0..self.rng.usize(1..=callers_max) {
            self.tasks.spawn(Owner::Callers(client), |world| callers::call(world, client, db.clone(), None));
        }
        // Nothing may depend on a background thread, and any number of them may run.
        // The other processes would store most adds before the first has folded them, so they seldom have such a thread.
        let is_guest = place > 0 && self.logged().knobs.folds_promptly && !self.once_in(8);
        for _ in 0..self.rng.usize(usize::from(place == 0)..=if is_guest { 0 } else { 2 }) {
            self.tasks.spawn(Owner::Background(client), |world| maintain(world, client, db.clone()));
        }
        if self.logged().knobs.has_reaper && !self.logged().knobs.watches_folds {
            self.tasks.spawn(Owner::Background(client), |world| reaper::reap(world, client, db));
        }
    }

    fn opened_dbs(&self) -> Vec<(usize, Rc<Replicator>)> {
        let dbs = self.logged.iter().flat_map(|logged| &logged.dbs);
        dbs.filter_map(|(client, db)| Some((*client, db.clone()?))).collect()
    }

    fn await_callers(&mut self, failure: &str) -> CheckResult {
        self.run_tasks()?;
        self.run_until(invariants::LIVE, failure, LIVENESS_US, |world| {
            !(0..world.clients.len()).any(|client| world.tasks.has(Owner::Callers(client)))
        })
    }

    /// Each `Db` must commit and read all tables, with whatever the faults have left in its memory. Then they all rest.
    pub fn commit_from_every_db(&mut self) -> CheckResult {
        self.await_callers("a caller of a Db does not end")?;
        if let Some((client, _)) = self.opened_dbs().pop().filter(|_| self.logged().knobs.movers > 0) {
            self.tasks.spawn(Owner::Callers(client), |world| moves::finish(world, client));
            self.await_callers("a change of the stores does not end")?;
        }
        for (client, db) in self.opened_dbs() {
            self.tasks.spawn(Owner::Callers(client), |world| callers::commit_and_read(world, client, db));
        }
        self.await_callers("a Db does not commit")?;
        (0..self.clients.len()).for_each(|client| self.tasks.end(Owner::Background(client)));
        Ok(())
    }

    /// With nothing else going on, one `Db`'s background work must empty the tail and leave only what the model has.
    pub fn drain_logged(&mut self) -> CheckResult {
        let Some((client, db)) = self.opened_dbs().pop() else { return Ok(()) };
        self.tasks.spawn(Owner::Callers(client), |world| callers::drain(world, client, db));
        self.await_callers("the database does not come to rest")
    }
}

/// Creates the database unless that is done, possibly together with other `Db`s, and opens it.
async fn open(io: &SimIo) -> Result<Replicator, Violation> {
    let plan = |world: &mut World| {
        // A program may have been deployed with a store that is yet to be added, or else connects when it needs it.
        let (lists_all, logged) = (world.logged().knobs.movers > 0 && world.rng.bool(), world.logged());
        let names = if lists_all { logged.store_names() } else { logged.manifest().identity.shards };
        (names, logged.manifest(), logged.knobs.settings, logged.is_created)
    };
    loop {
        let (names, manifest, settings, is_created) = io.world.with(plan).await;
        let attempt = async {
            if !is_created {
                // Every store with data must be registered before one reports.
                for (name, _) in STORES {
                    io.register(&StoreName::new(name).expect("a valid name")).await?;
                }
                replication::create(io, &manifest).await?;
            }
            let db = Replicator::open(io, &names, None, settings).await?.expect("the database was created");
            // The product's commit stores the kind of a table with its first write.
            if !is_created && !io.world.with(|world| world.logged().knobs.has_extended_calls).await {
                callers::declare_tables(io, &db).await?;
            }
            Ok(db)
        };
        if let Some(db) = io.judge_work(attempt).await? {
            io.world.with(|world| world.logged().is_created = true).await;
            return Ok(db);
        }
        io.rest().await;
    }
}

/// The background work of a `Db`: as its thread does it, or one part at a time as committers and operators do.
async fn maintain(world: Handle, client: usize, db: Rc<Replicator>) -> CheckResult {
    let io = SimIo::new(world, client).await;
    loop {
        let work = async {
            // Applying on request holds no entry back, so it has to be rare if entries are to be overwritten.
            let draw = |world: &mut World| {
                let choices = if world.logged().knobs.mostly_overwrites { 255 } else { 16 };
                if world.logged().knobs.folds_promptly && !world.once_in(8) { u8::MAX } else { world.rng.u8(..choices) }
            };
            match io.world.with(draw).await {
                0..=3 => db.apply(&io).await,
                4..=5 => db.release(&io).await,
                6..=8 => db.collect(&io).await.map(drop),
                9 if io.world.with(|world| world.once_in(4)).await => {
                    db.sweep(&io, &mut |_| std::ops::ControlFlow::Continue(())).await.map(drop)
                }
                _ => db.maintain(&io).await.map(drop),
            }
        };
        io.judge_work(work).await?;
        io.rest().await;
    }
}
