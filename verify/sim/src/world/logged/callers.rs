//! The callers of a `Db`: the transactions and views that they run.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use seriatim_core::feed::FeedRequest;
use seriatim_core::{ChangeId, ChangeSet, POINTERS_PER_MS, StoreName, WritePointer};
use seriatim_kv::replication::{self, Buffer, Clearing, Io, Reaper, Replicator};
use seriatim_kv::store::partitions::Order;
use seriatim_kv::{Begun, Error, transfer};

use super::commits::{Commit, Sent};
use super::consumer::holder_name;
use super::io::SimIo;
use super::view::View;
use super::{reaper, rounds};
use crate::invariants;
use crate::knobs::pick;
use crate::logged::tables::*;
use crate::logged::work::Work;
use crate::probes::LoggedProbe;
use crate::reference::{FEED, Intent};
use crate::store::Key;
use crate::violation::{CheckResult, Violation, ensure};
use crate::world::tasks::Handle;
use crate::world::{LIVENESS_US, Phase, World};

/// Runs random work, or `only` one kind, until the faults end.
pub(super) async fn call(world: Handle, client: usize, db: Rc<Replicator>, only: Option<Work>) -> CheckResult {
    let io = SimIo::new(world, client).await;
    let draw = |world: &mut World| {
        let mut rng = world.rng.fork();
        (world.phase == Phase::Safety).then(|| (pick(&mut rng, &world.logged().knobs.work), rng))
    };
    while let Some((work, mut rng)) = io.world.with(draw).await {
        match only.unwrap_or(work) {
            Work::View => view(&io, &db, &mut rng).await?,
            Work::Watch => watch(&io, &db, &mut rng).await?,
            Work::Round => rounds::run(&io, &db, &mut rng).await?,
            work => drop(transact(&io, &db, work, &mut rng).await?),
        }
        io.rest().await;
    }
    Ok(())
}

async fn view(io: &SimIo, db: &Replicator, rng: &mut fastrand::Rng) -> CheckResult {
    let may_be_overwritten = io.world.with(|world| world.logged().knobs.mostly_overwrites).await;
    let has_transaction = may_be_overwritten && rng.u8(..8) == 0;
    let Some(mut view) = View::take(io, db, has_transaction.then_some("logged")).await? else { return Ok(()) };
    if may_be_overwritten && rng.u8(..3) == 0 {
        // The short bound passes the snapshot meanwhile, unless its transaction stays open.
        io.world.sleep(|world| world.rng.u64(1_000_000..3_500_000)).await;
    }
    let mut tables = vec![ACCOUNTS, ITEMS, HOT_ITEMS, EXPIRING, COUNTERS, COUNTERS];
    if io.world.with(|world| world.logged().knobs.has_reaper).await {
        tables.extend([COMMENTS, COMMENTS, SESSIONS, SESSIONS]);
    }
    for _ in 0..rng.usize(1..6) {
        let table = tables[rng.usize(..tables.len())].clone();
        let mut keys: Vec<Key> = readable(table.clone()).collect();
        rng.shuffle(&mut keys);
        keys.truncate(rng.usize(1..4));
        match rng.u8(..4) {
            0 => drop(view.scan(table).await?),
            1 => drop(view.scan(keys[0]..table.end).await?),
            way => drop(view.get(keys, way == 2).await?),
        }
        if rng.u8(..4) == 0 {
            io.world.sleep(|world| world.stall_us() / 2).await;
        }
    }
    if has_transaction {
        return view.end().await;
    }
    view.record().await;
    Ok(())
}

async fn watch(io: &SimIo, db: &Replicator, rng: &mut fastrand::Rng) -> CheckResult {
    let Some(mut view) = View::take(io, db, Some("logged")).await? else { return Ok(()) };
    for _ in 0..rng.usize(10..60) {
        view.get(vec![some_counter(rng)], false).await?;
        io.world.sleep(World::think_us).await;
    }
    view.end().await
}

/// Returns true if the transaction has committed.
async fn transact(io: &SimIo, db: &Replicator, work: Work, rng: &mut fastrand::Rng) -> Result<bool, Violation> {
    let Some(mut view) = View::take(io, db, Some("logged")).await? else { return Ok(false) };
    let tx = view.expected.tx.expect("it has a label");
    let mut intent = Intent::default();
    let writes = choose_writes(&mut view, work, &mut intent, rng).await?;
    view.record().await;
    // Transactions commit in another order than they begin.
    io.world.sleep(|world| world.think_us() << world.rng.u32(..3)).await;
    io.stall().await;
    if let Some(writes) = writes {
        let commit = Commit { io, db, snapshot: &view.snapshot, tx, work, writes: &writes, intent, judged: None };
        match io.judge_since(Some(view.expected.forks), commit.send().await).await? {
            Some(Sent::Committed(_)) => {
                if work == Work::DeleteRange && writes.len() > 1 {
                    io.world.with(|world| world.probes.hit_logged(LoggedProbe::RangeDeleted, true)).await;
                }
                return io.judge_work(db.relieve(io)).await.map(|_| true);
            }
            Some(Sent::NoSuchTable) => {
                let table = keys_beside(writes[0].0);
                let is_open = io.world.with(move |world| world.is_still_open(Some(tx))).await;
                ensure(!is_open || !view.expected.has_any(table.clone()), invariants::READ, || {
                    format!("{tx} finds no table to clear, but sees some of the keys {table:?}")
                })?;
            }
            Some(Sent::Objected(_)) => unreachable!("it has no condition"),
            None => {}
        }
    }
    io.judge(io.abort(tx).await).await.map(|_| false)
}

/// Does the reads of a transaction, and returns its writes to one table, in the order of their keys. `None` if a read
/// has failed, or if there is nothing to write.
async fn choose_writes(
    view: &mut View<'_>,
    work: Work,
    intent: &mut Intent,
    rng: &mut fastrand::Rng,
) -> Result<Option<Vec<(Key, i64)>>, Violation> {
    let counter = some_counter(rng);
    let item = |key, rng: &mut fastrand::Rng| (key, if rng.u8(..3) == 0 { DELETED } else { rng.i64(0..1 << 40) });
    let deletes = |keys: Vec<Key>| (!keys.is_empty()).then(|| keys.into_iter().map(|key| (key, DELETED)).collect());
    Ok(match work {
        Work::Transfer => {
            let (from, amount) = (rng.usize(..ACCOUNTS.len()), rng.i64(1..20));
            let [from, to] = [from, from + rng.usize(1..ACCOUNTS.len())].map(|at| ACCOUNTS.start + at % ACCOUNTS.len());
            let read = view.get(vec![from, to], rng.bool()).await?;
            read.map(|values| Vec::from_iter(BTreeMap::from([(from, values[0] - amount), (to, values[1] + amount)])))
        }
        Work::Put => Some(vec![item(rng.usize(HOT_ITEMS), rng)]),
        Work::PutAll => Some(ITEMS.skip(rng.usize(..=HOT_ITEMS.len())).map(|key| item(key, rng)).collect()),
        Work::DeleteRange => {
            let start = rng.usize(HOT_ITEMS);
            view.scan(start..rng.usize(start + 1..=ITEMS.end)).await?.and_then(deletes)
        }
        Work::Expire => Some(vec![item(rng.usize(EXPIRING), rng)]),
        Work::Renew => {
            let tx = view.expected.tx.expect("it has a label");
            intent.deadline = draw_time_to_live(rng).map(|time| WritePointer(tx.0 + time.as_nanos() as u64));
            let session = rng.usize(SESSIONS);
            let value = if rng.u8(..8) == 0 { DELETED } else { rng.i64(0..1 << 40) };
            let may_write = match rng.u8(..3) {
                0 => view.get(vec![session], false).await?.is_some(),
                1 => view.scan(SESSIONS).await?.is_some(),
                _ => true,
            };
            may_write.then(|| vec![(session, value)])
        }
        Work::Clear => {
            intent.clearing = Some(if rng.bool() { Clearing::Drop } else { Clearing::Empty });
            let tables = view.io.world.with(|world| world.logged().knobs.cleared_tables.clone()).await;
            rng.choice(tables).and_then(|table| deletes(readable(table).collect()))
        }
        Work::Comment => {
            let mut found = Vec::new();
            intent.is_serializable = rng.u8(..5) > 0;
            if intent.is_serializable && rng.u8(..6) > 0 {
                intent.asked = if rng.u8(..4) == 0 { COMMENTS } else { article_of(rng.usize(COMMENTS)) };
                let Some(keys) = view.scan(intent.asked.clone()).await? else { return Ok(None) };
                found = keys;
                let order = if rng.bool() { Order::Ascending } else { Order::Descending };
                intent.stop = rng.choice(&found).filter(|_| rng.bool()).map(|last| (*last, order));
                intent.scanned = match intent.stop {
                    Some((last, Order::Ascending)) => intent.asked.start..last + 1,
                    Some((last, Order::Descending)) => last..intent.asked.end,
                    None => intent.asked.clone(),
                };
            }
            match rng.u8(..8) {
                0 => deletes(found),
                // Only its scan ties this transaction to the table of comments.
                1 => Some(vec![item(rng.usize(ITEMS), rng)]),
                _ => Some(vec![(rng.usize(COMMENTS), rng.i64(0..1 << 40))]),
            }
        }
        Work::Add => Some(vec![(counter + 1, rng.i64(1..1 << 20))]),
        Work::Set => {
            let value = rng.i64(0..1 << 40);
            Some(vec![(counter, if value % 3 == 0 { value } else { DELETED })])
        }
        Work::View | Work::Watch | Work::Round => unreachable!("it is no single transaction with writes"),
    })
}

/// Most sessions expire within a few transactions. From about 9 s on, a value's first reminder is due before its deadline.
fn draw_time_to_live(rng: &mut fastrand::Rng) -> Option<Duration> {
    match rng.u8(..8) {
        0 => None,
        1 | 2 => Some(Duration::from_millis(rng.u64(9_000..11_000))),
        _ => Some(Duration::from_millis(10 << rng.u32(..7))),
    }
}

/// Stores the kinds of the tables.
pub(super) async fn declare_tables(io: &SimIo, db: &Replicator) -> Result<(), Error> {
    let buffer: Buffer = FIRST_TABLES.iter().map(|keys| replication::kind_write(&table_of(keys.start))).collect();
    let changes = ChangeSet { writes: buffer.rows().map(ChangeId::of).collect(), ..ChangeSet::default() };
    let (Begun { tx, .. }, bytes) = (io.begin().await?, replication::encode(&buffer, &[], &[]));
    let committed = async { io.commit_as(tx, &changes, Vec::new(), db.stage(io, tx, &bytes).await?).await }.await;
    if committed.is_err() {
        io.abort(tx).await?;
    }
    committed.map(drop)
}

/// Returns false if a read failed.
async fn read_all(io: &SimIo, db: &Replicator) -> Result<bool, Violation> {
    // A transaction keeps its snapshot beyond the snapshot age.
    let Some(mut view) = View::take(io, db, Some("logged")).await? else { return Ok(false) };
    let mut is_read = true;
    let has_all_tables = io.world.with(|world| world.logged().knobs.has_reaper).await;
    for table in if has_all_tables { TABLES.to_vec() } else { FIRST_TABLES.to_vec() } {
        is_read &= view.scan(table).await?.is_some();
    }
    view.end().await.map(|()| is_read)
}

async fn is_refused(io: &SimIo) -> bool {
    io.world.with(|world| world.logged().is_refused).await
}

/// Commits once and reads everything, unless a restore has made that impossible.
pub(super) async fn commit_and_read(world: Handle, client: usize, db: Rc<Replicator>) -> CheckResult {
    let (mut rng, io) = (world.with(|world| world.rng.fork()).await, SimIo::new(world, client).await);
    while !is_refused(&io).await {
        if transact(&io, &db, Work::Put, &mut rng).await? && read_all(&io, &db).await? {
            break;
        }
        io.rest().await;
    }
    Ok(())
}

/// Does the background work until the tail is empty and the stores have only the model's values.
pub(super) async fn drain(world: Handle, client: usize, db: Rc<Replicator>) -> CheckResult {
    let io = SimIo::new(world, client).await;
    let (until, mut newest) = (io.now().as_micros() as u64 + LIVENESS_US * 3 / 4, None);
    let mut reaper = io.world.with(|world| world.logged().knobs.has_extended_calls.then(Reaper::default)).await;
    let mut last_pointer = WritePointer(0);
    let mut horizon = WritePointer::MAX;
    for round in 0.. {
        // The visibility bound moves only as transactions end.
        if let Some(view) = View::take(&io, &db, Some("logged")).await? {
            view.end().await?;
            // Pointers stand nearly still while the sequencer's clock is behind them, and later deadlines then do not pass.
            let pointer = view.expected.tx.expect("it has a label");
            let time = transfer::expiry_time(&view.snapshot, pointer);
            let is_time_running = pointer.0 - last_pointer.0 >= 10 * POINTERS_PER_MS;
            horizon = if is_time_running && time == pointer { WritePointer::MAX } else { time };
            last_pointer = pointer;
            newest = Some(view.expected);
        }
        if let Some(reaper) = &mut reaper {
            reaper::take_turn(&io, &db, reaper).await?;
        }
        let holders = [holder_name(0), holder_name(1), StoreName::new(replication::MOVE_HOLDER).expect("a valid name")];
        for holder in holders.into_iter().filter(|_| round % 8 == 0) {
            io.judge(io.feed(FeedRequest::RemoveHolder { feed: FEED, holder }).await).await?;
        }
        io.judge_work(db.maintain(&io)).await?;
        let Some(expected) = newest.clone() else { continue };
        let Some(left) = io.world.with(move |world| world.find_leftover(&expected, horizon)).await else { break };
        if is_refused(&io).await {
            return Ok(());
        }
        ensure((io.now().as_micros() as u64) < until, invariants::DRAINED, || left)?;
        io.world.sleep(move |_| 100_000 << (round / 16).min(4)).await;
    }
    // The model judges the reply, and so the sequencer's tail is empty too.
    io.judge(io.feed(FeedRequest::List(None)).await).await?;
    let is_read = read_all(&io, &db).await?;
    io.world
        .with(move |world| {
            world.probes.hit_logged(LoggedProbe::WentOn, is_read && !world.reference.feed.forks.is_empty())
        })
        .await;
    Ok(())
}
