//! The logged stores as their clients see them: requests that are delayed, lost and overtaken, and servers that fail.

use seriatim_kv::store::StoreError;
use seriatim_kv::store::partitions::{Answer, Confirmation, Header, Partition, Query, Read};

use crate::logged::knobs::StoreFault;
use crate::logged::partition::{Contents, SentStep};
use crate::logged::replicated::{Standing, State};
use crate::logged::tables::STORE_NAMES;
use crate::probes::LoggedProbe;
use crate::violation::CheckResult;
use crate::world::tasks::{Handle, Owner, Slot};
use crate::world::{Phase, World};

/// A client's connections to one store.
#[derive(Clone)]
pub(super) struct StoreLink {
    pub world: Handle,
    pub client: usize,
    pub store: usize,
}

/// A node of a store, while it keeps its connections.
#[derive(Clone, Copy)]
struct Target {
    store: usize,
    node: usize,
    incarnation: u64,
}

impl StoreLink {
    /// Sends a request, which then needs its sender no more. `serve` runs when it arrives at a primary.
    async fn request<T: 'static>(
        &self,
        serve: impl AsyncFnOnce(Handle, Target) -> Option<T> + 'static,
    ) -> Result<T, StoreError> {
        let (client, store, (reply, replied)) = (self.client, self.store, Slot::pair());
        let send = move |world: &mut World| {
            let gives_up = world.is_unlucky();
            let late_us = if gives_up && world.rng.bool() { world.stall_us() } else { 0 };
            let is_lost = gives_up && world.once_in(3);
            world.tasks.spawn(Owner::World, async move |world: Handle| {
                world.sleep(move |world| world.store_delay_us() + late_us).await;
                if let Some(target) = world.with(move |world| world.route(client, store)).await.filter(|_| !is_lost)
                    && let Some(answer) = serve(world.clone(), target).await
                {
                    world.sleep(World::store_delay_us).await;
                    reply.send(answer);
                }
                Ok(())
            });
            gives_up
        };
        if self.world.with(send).await {
            self.world.sleep(|world| world.rng.u64(100..20_000)).await;
        } else if let Some(answer) = replied.receive().await {
            return Ok(answer);
        }
        self.world.with(move |world| world.logged().routes.remove(&(client, store))).await;
        Err(StoreError::doubtful("answer", "the connection was lost"))
    }

    /// A request that the store serves at once.
    async fn call<T: 'static>(&self, serve: impl FnOnce(&mut World, Target) -> T + 'static) -> Result<T, StoreError> {
        self.request(async |world: Handle, target| Some(world.with(move |world| serve(world, target)).await)).await
    }

    pub async fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.call(|world, target| world.state_at(target).manifest.as_deref().map(<[u8]>::to_vec)).await
    }

    pub async fn create(
        &self,
        manifest: &[u8],
        partitions: &[Partition],
        header: Header,
    ) -> Result<Vec<u8>, StoreError> {
        let (manifest, partitions) = (manifest.into(), partitions.to_vec());
        self.call(move |world, target| {
            let store = &mut world.logged().stores[target.store];
            let write = store.write(target.node, |state| {
                if state.manifest.is_none() {
                    let empty = Contents { header, rows: Default::default() };
                    state.partitions = partitions.iter().map(|partition| (*partition, empty.clone())).collect();
                    state.manifest = Some(manifest);
                }
            });
            store.make_durable(target.node, write, |_| true);
            world.state_at(target).manifest.as_deref().expect("it was just written").to_vec()
        })
        .await
    }

    pub async fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.call(move |world, target| {
            world.logged().stores[target.store].write(target.node, |state| {
                state.partitions.entry(partition).or_insert(Contents { header, rows: Default::default() });
            });
            world.state_at(target).header(partition)
        })
        .await
    }

    pub async fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        let reads = reads.to_vec();
        self.call(move |world, mut target| {
            let count = world.logged().stores[target.store].nodes.len();
            let (other, logged) = (world.rng.usize(..count), world.logged());
            if logged.knobs.watches_folds && logged.stores[target.store].nodes[other].standing == Standing::Primary {
                target.node = other;
            }
            let is_deposed = world.logged().stores[target.store].primary != target.node;
            world.probes.hit_logged(LoggedProbe::DeposedRead, is_deposed);
            let is_draft = |read: &Read| world.state_at(target).header(read.partition).is_some_and(|it| it.is_draft());
            let is_draft = reads.iter().filter(|read| matches!(read.query, Query::Row { .. })).any(is_draft);
            world.probes.hit_logged(LoggedProbe::DraftRead, is_draft);
            let most = world.logged().knobs.page_max;
            let partitions = &world.state_at(target).partitions;
            let answer = |read: &Read| partitions.get(&read.partition).map(|contents| contents.read(&read.query, most));
            reads.iter().map(|read| answer(read).unwrap_or(Answer { header: None, page: Default::default() })).collect()
        })
        .await
    }

    pub async fn apply(&self, steps: Vec<SentStep>) -> Result<Vec<Option<Header>>, StoreError> {
        let serve = move |world: &mut World, target: Target| {
            let is_refused = world.is_full(target.store) && steps.iter().any(SentStep::needs_room);
            world.probes.hit_logged(LoggedProbe::StoreFull, is_refused);
            if is_refused {
                return Err(StoreError::refused("apply a step", "it is full"));
            }
            Ok(steps.iter().map(|step| world.apply_step(target, step)).collect())
        };
        self.call(serve).await?
    }

    pub async fn replace_header(
        &self,
        partition: Partition,
        old: Header,
        new: Header,
    ) -> Result<Option<Header>, StoreError> {
        self.call(move |world, target| {
            if world.state_at(target).header(partition) == Some(old) {
                world
                    .probes
                    .hit_logged(LoggedProbe::PositionRewound, new.undoing.is_some() && new.position < old.position);
                world.note_bound(new);
                world.logged().stores[target.store].write(target.node, |state| {
                    state.partitions.get_mut(&partition).expect("it has a header").header = new;
                });
            }
            world.state_at(target).header(partition)
        })
        .await
    }

    pub async fn confirm(&self, partitions: &[Partition]) -> Result<Confirmation, StoreError> {
        let partitions = partitions.to_vec();
        self.request(async move |world: Handle, target: Target| {
            let write = move |world: &mut World| {
                let headers = partitions.iter().map(|partition| world.state_at(target).header(*partition)).collect();
                (headers, world.logged().stores[target.store].write(target.node, |_| {}))
            };
            let (headers, write) = world.with(write).await;
            world.sleep(World::store_delay_us).await;
            let (replicas, confirmed) = world.with(move |world| world.await_replicas(target, write)).await?;
            Some(Confirmation { headers, replicas, confirmed })
        })
        .await
    }
}

impl World {
    fn state_at(&mut self, target: Target) -> &State {
        self.logged().stores[target.store].nodes[target.node].state()
    }

    fn is_full(&mut self, store: usize) -> bool {
        self.phase == Phase::Safety && self.now() < self.logged().stores[store].full_to_us
    }

    /// Makes one store too full to take entries, for a while.
    fn fill_store(&mut self) {
        let (until_us, count) = (self.now() + 4 * self.stall_us(), self.logged().stores.len());
        let index = self.rng.usize(..count);
        let store = &mut self.logged().stores[index];
        store.full_to_us = store.full_to_us.max(until_us);
        self.note("store full", &[("store", index as u64)]);
    }

    fn store_delay_us(&mut self) -> u64 {
        self.net_delay() + self.think_us() / 16 + if self.is_unlucky() { self.stall_us() } else { 0 }
    }

    /// The node that a request reaches. A client keeps an address until it fails, but its pool also opens new connections.
    fn route(&mut self, client: usize, store: usize) -> Option<Target> {
        let one_in = self.logged().knobs.reconnect_one_in;
        let (is_new, forgets) = (self.once_in(one_in), self.once_in(100));
        let logged = self.logged();
        let primary = logged.stores[store].primary;
        let known = logged.routes.entry((client, store)).or_insert(primary);
        if forgets {
            *known = primary;
        }
        let node = if is_new { primary } else { *known };
        let server = &logged.stores[store].nodes[node];
        (server.standing == Standing::Primary).then_some(Target { store, node, incarnation: server.incarnation })
    }

    fn apply_step(&mut self, target: Target, step: &SentStep) -> Option<Header> {
        assert!(!step.has_overwrites() || step.has_valid_overwrites(), "a store refuses {step:?}");
        let mut contents = self.state_at(target).partitions.get(&step.partition)?.clone();
        let before = contents.header;
        let is_foreign = before.timeline != step.timeline;
        self.probes.hit_logged(LoggedProbe::StepOfOtherTimeline, is_foreign);
        self.probes.hit_logged(LoggedProbe::StepAhead, !is_foreign && before.position < step.from);
        self.probes.hit_logged(LoggedProbe::StepRepeated, step.from < step.to && step.to < before.position);
        if !contents.apply(step) {
            return Some(before);
        }
        self.probes.hit_logged(LoggedProbe::StepWithinEntry, contents.header.position.writes > 0);
        self.probes.hit_logged(LoggedProbe::RemovedAhead, step.from == step.to && step.has_puts());
        self.probes.hit_logged(LoggedProbe::Overwritten, step.has_overwrites() && before.position < step.to);
        self.probes.hit_logged(LoggedProbe::AddsLeftOut, step.leaves_out_adds() && before.position < step.to);
        let header = contents.header;
        // The new primary never gets the entries that a deposed one takes.
        let logged = self.logged();
        logged.has_fallen_back |=
            header.position > before.position && target.node != logged.stores[target.store].primary;
        self.note_bound(Header { bound: step.bound, ..header });
        self.logged().stores[target.store]
            .write(target.node, |state| drop(state.partitions.insert(step.partition, contents)));
        let Target { store, node, .. } = target;
        let place = ("store and node", 10 * store as u64 + node as u64);
        let position = [("csn", header.position.csn.0), ("writes", header.position.writes.into())];
        self.note("step", &[place, ("partition", step.partition.into()), position[0], position[1]]);
        Some(header)
    }

    fn note_bound(&mut self, header: Header) {
        if !header.is_draft() {
            let bound = self.logged().bounds.entry(header.timeline).or_default();
            *bound = header.bound.max(*bound);
        }
    }

    /// Returns the replicas that a primary has, and those that have the write durably. `None` if the connection has broken.
    fn await_replicas(&mut self, target: Target, write: u64) -> Option<(u32, u32)> {
        let (now, recorded) = (self.now(), self.reference.feed.replicas(STORE_NAMES[target.store]));
        let lies = self.history_knobs().is_some_and(|history| history.confirmations_lie);
        let needs_count = self.needs_count_of_replicas();
        let store = &mut self.logged().stores[target.store];
        if store.nodes[target.node].incarnation != target.incarnation {
            return None;
        }
        // An operator adds only a store whose primary sees all its replicas. Nothing else could tell their number.
        let (seen, all) = (store.replicas_of(target.node).count() as u32, store.nodes.len() as u32 - 1);
        let replicas = if recorded == Some(all) || !needs_count { seen } else { all };
        if lies {
            return Some((replicas, seen));
        }
        Some((replicas, store.make_durable(target.node, write, |replica| replica.lags_to_us <= now)))
    }

    /// Whether safety rests on the recorded number of replicas. With a history only that of a move does.
    pub fn needs_count_of_replicas(&self) -> bool {
        !self.may_leave_replicas() || self.logged.as_ref().is_some_and(|logged| logged.knobs.movers > 0)
    }

    /// Injects one fault into a store whose replicas the sequencer knows. Until then, nothing could wait for them.
    fn fail_store(&mut self) {
        let (mut rng, until_us) = (self.rng.fork(), self.now() + self.stall_us());
        let index = rng.usize(..self.logged().stores.len());
        let recorded = self.reference.feed.replicas(STORE_NAMES[index]);
        let needs_count = self.needs_count_of_replicas();
        let dead_before = self.count_dead_rows(index);
        let logged = self.logged();
        let (fault, store) = (crate::knobs::pick(&mut rng, &logged.knobs.faults), &mut logged.stores[index]);
        let (count, primary) = (store.nodes.len(), store.primary);
        let node = (primary + rng.usize(usize::from(fault != StoreFault::Crash)..count.max(2))) % count;
        // A store that falls back to before its creation is not repaired by any history.
        let is_covered = if needs_count { recorded == Some(count as u32 - 1) } else { logged.is_created };
        if !is_covered || store.nodes[node].is_retired {
            return;
        }
        let partitions = &store.nodes[primary].state().partitions;
        let before =
            Vec::from_iter(partitions.iter().map(|(partition, contents)| (*partition, contents.header.position)));
        match fault {
            StoreFault::Crash => store.crash(node, &mut rng),
            _ if node == primary => {}
            StoreFault::Failover => {
                store.promote(node);
                store.crash(primary, &mut rng);
            }
            StoreFault::Depose => store.promote(node),
            StoreFault::Lag => store.nodes[node].lags_to_us = until_us,
            StoreFault::Leave => store.change_standing(node, Standing::Absent),
        }
        let after = &store.nodes[store.primary].state().partitions;
        let fell_back = before.iter().any(|(partition, position)| {
            after.get(partition).is_none_or(|contents| contents.header.position < *position)
        });
        logged.has_fallen_back |= fell_back;
        let is_crash = fault == StoreFault::Crash;
        self.probes
            .hit_logged(if is_crash { LoggedProbe::CrashFellBack } else { LoggedProbe::FailoverFellBack }, fell_back);
        let dead_after = self.count_dead_rows(index);
        self.probes.hit_logged(LoggedProbe::ClearedRowsBack, dead_after.cleared > dead_before.cleared);
        self.probes.hit_logged(LoggedProbe::ReapedRowsBack, dead_after.reaped > dead_before.reaped);
        self.note("store fault", &[("kind", fault as u64), ("store", index as u64), ("node", node as u64)]);
    }

    /// Lets the nodes of all stores replicate and sync, and brings some of the absent and deposed ones back as replicas.
    pub(super) fn advance_stores(&mut self) {
        let (mut rng, now, has_faults) = (self.rng.fork(), self.now(), self.phase == Phase::Safety);
        let logged = self.logged();
        for store in &mut logged.stores {
            store.advance(&mut rng, now);
            for node in 0..store.nodes.len() {
                let is_away = node != store.primary && store.nodes[node].standing != Standing::Follows(store.primary);
                if is_away
                    && !store.nodes[node].is_retired
                    && (!has_faults || rng.u32(..logged.knobs.rejoin_one_in) == 0)
                {
                    store.join(node);
                }
            }
        }
    }
}

/// Runs the stores through the safety phase, with their faults and deaths of `Db`s, and leaves them whole.
pub(super) async fn run_stores(world: Handle) -> CheckResult {
    let tick = |world: &mut World| {
        world.advance_stores();
        let (one_in, has_faults) = (world.logged().knobs.fault_one_in, world.phase == Phase::Safety);
        if has_faults && world.once_in(one_in) {
            world.fail_store();
        }
        if has_faults && world.history_knobs().is_some() && world.once_in(20) {
            if world.rng.bool() { world.fail_history() } else { world.replace_in_store() }
        }
        if has_faults && world.logged().knobs.stores_fill && world.once_in(100) {
            world.fill_store();
        }
        if has_faults && world.once_in(30 * one_in) {
            let dbs: Vec<usize> = world.logged().dbs.keys().copied().collect();
            let client = dbs[world.rng.usize(..dbs.len())];
            world.replace_client(client);
        }
        world.check_released().map(|()| has_faults)
    };
    while world.with(tick).await? {
        world.sleep(World::think_us).await;
    }
    Ok(())
}
