//! Operators who add and remove stores, with the code of `seriatim tables add-store`. Several run at once, and most are killed.

use std::future::poll_fn;
use std::ops::ControlFlow;
use std::pin::pin;
use std::task::Poll;

use seriatim_kv::StoreChange;
use seriatim_kv::replication::{CheckedChange, Io};

use super::io::SimIo;
use crate::probes::LoggedProbe;
use crate::violation::{CheckResult, Violation};
use crate::world::tasks::Handle;
use crate::world::{Phase, World};

/// Runs a change with all stores listed. Returns whether it has ended.
async fn run(io: &SimIo, change: &StoreChange) -> Result<bool, Violation> {
    let (names, settings) = io.world.with(|world| (world.logged().store_names(), world.logged().knobs.settings)).await;
    let work = async {
        let checked = CheckedChange::new(io, &names, None, settings, change).await?.expect("the database was created");
        checked.run(io, &mut |_| ControlFlow::Continue(())).await
    };
    let Some(moved) = io.judge_work(work).await? else { return Ok(false) };
    let note = move |world: &mut World| {
        world.probes.hit_logged(LoggedProbe::StoresChanged, moved.partitions > 0);
        world.probes.hit_logged(LoggedProbe::CopyAdopted, !moved.found.is_empty());
    };
    io.world.with(note).await;
    Ok(true)
}

impl World {
    /// The unfinished change, or now and then another in its place.
    fn draw_change(&mut self) -> StoreChange {
        let (map, names) = (self.logged_map(), self.logged().store_names());
        if let Some(change) = map.change.filter(|_| !self.once_in(12)) {
            return change;
        }
        let store = names[self.rng.usize(..names.len())].clone();
        if map.stores.contains(&store) { StoreChange::Remove(store) } else { StoreChange::Add(store) }
    }
}

/// Changes the stores until the faults end.
pub(super) async fn operate(world: Handle, client: usize) -> CheckResult {
    let io = SimIo::new(world, client).await;
    let draw = |world: &mut World| {
        let lives_us = world.think_us() << world.rng.u32(4..12);
        (world.phase == Phase::Safety).then(|| (world.draw_change(), world.now() + lives_us))
    };
    while let Some((change, killed_us)) = io.world.with(draw).await {
        let mut work = pin!(run(&io, &change));
        let is_killed = poll_fn(|context| match io.now().as_micros() as u64 >= killed_us {
            true => Poll::Ready(Ok(true)),
            false => work.as_mut().poll(context).map_ok(|_| false),
        });
        let is_killed = is_killed.await?;
        let note = move |world: &mut World| {
            let was_moving = world.logged_map().moving.is_some();
            world.probes.hit_logged(LoggedProbe::MoverKilled, is_killed && was_moving);
        };
        io.world.with(note).await;
        io.rest().await;
    }
    Ok(())
}

/// Repeats the unfinished change, or one that is made already. That must also find what a restore has misplaced.
pub(super) async fn finish(world: Handle, client: usize) -> CheckResult {
    let io = SimIo::new(world, client).await;
    let next = |world: &mut World| {
        let map = world.logged_map();
        (!world.logged().is_refused).then(|| map.change.unwrap_or_else(|| StoreChange::Add(map.places[0].clone())))
    };
    while let Some(change) = io.world.with(next).await {
        if run(&io, &change).await? {
            break;
        }
        io.rest().await;
    }
    Ok(())
}
