//! Transactions with conditions, which a caller decides in a round as a table server does.
//!
//! The members begin first, and then their *judge* reads the key. They commit one after the other, each with the basis that the round
//! has given it, whatever has become of the members before. So failovers and the commits of other callers fall between them.

use std::cell::RefCell;

use seriatim_core::CommitNumber;
use seriatim_kv::replication::{self, Objection, Replicator, Tally};

use super::commits::{Commit, Judged, Sent};
use super::io::SimIo;
use super::view::View;
use crate::invariants;
use crate::logged::tables::*;
use crate::logged::work::Work;
use crate::probes::LoggedProbe;
use crate::reference::Intent;
use crate::store::Key;
use crate::violation::{CheckResult, ensure};
use crate::world::World;

/// Decides and commits a few inserts of one item, or a few adds with the floor 0 to one counter.
pub(super) async fn run(io: &SimIo, db: &Replicator, rng: &mut fastrand::Rng) -> CheckResult {
    let mut members = Vec::new();
    for _ in 0..rng.usize(1..=3) {
        members.extend(View::take(io, db, Some("logged")).await?);
    }
    let key = if rng.u8(..4) == 0 { rng.usize(HOT_ITEMS) } else { some_counter(rng) };
    if let Some(mut judge) = View::take(io, db, Some("logged")).await? {
        if judge.get(vec![key], false).await?.is_some() {
            let stored = judge.expected.has_any(key..key + 1).then(|| judge.expected.value(key));
            let round = Round { io, db, key, stored, read_at: judge.snapshot.csn };
            round.commit_all(&members, rng).await?;
        }
        judge.end().await?;
    }
    for member in members {
        member.end().await?;
    }
    Ok(())
}

struct Round<'a> {
    io: &'a SimIo,
    db: &'a Replicator,
    key: Key,
    /// The key's value at the judge's snapshot, and that snapshot's commit number.
    stored: Option<i64>,
    read_at: CommitNumber,
}

impl Round<'_> {
    async fn commit_all(&self, members: &[View<'_>], rng: &mut fastrand::Rng) -> CheckResult {
        let Round { io, db, key, stored, read_at } = *self;
        let Some(first) = members.first() else { return Ok(()) };
        // The members may see different generations of the table, and each has its own row.
        let mut rows = Vec::new();
        for member in members {
            let table = db.resolve(io, &member.snapshot, &table_of(key)).await;
            let Some(table) = io.judge_since(Some(first.expected.forks), table).await? else { return Ok(()) };
            rows.push(replication::row(&table, &key_bytes(key)).expect("a short key"));
        }
        let tally = RefCell::new(Tally::new(rows.iter().map(Vec::as_slice)));
        for member in members {
            let (tx, forks) = (member.expected.tx.expect("it has a label"), member.expected.forks);
            // Two takes together often exceed the total.
            let write = match COUNTERS.contains(&key) {
                true => (key + 1, -rng.i64(0..=stored.unwrap_or(0).max(0) + 1)),
                false => (key, rng.i64(0..1 << 40)),
            };
            let judged = Some(Judged { tally: &tally, read_at, stored: stored.and_then(|it| value_bytes(key, it)) });
            let (snapshot, intent) = (&*member.snapshot, Intent::default());
            member.record().await;
            let commit = Commit { io, db, snapshot, tx, work: Work::Round, writes: &[write], intent, judged };
            match io.judge_since(Some(forks), commit.send().await).await? {
                Some(Sent::Committed(csn)) => {
                    io.world.with(move |world| world.check_condition(key, csn, forks)).await?
                }
                Some(Sent::Objected(Objection::Refused(failed))) => {
                    let holds =
                        if COUNTERS.contains(&key) { stored.unwrap_or(0) + write.1 >= 0 } else { stored.is_none() };
                    ensure(!holds, invariants::REFUSAL, || format!("{tx} writes {write:?} at {stored:?}: {failed:?}"))?;
                }
                _ => {}
            }
            io.world.sleep(World::think_us).await;
        }
        Ok(())
    }
}

impl World {
    /// The condition on `key` must have held at the commit `csn`, unless a restore has replaced the history since its begin.
    fn check_condition(&mut self, key: Key, csn: CommitNumber, forks: usize) -> CheckResult {
        if forks != self.reference.feed.forks.len() {
            return Ok(());
        }
        self.probes.hit_logged(LoggedProbe::ConditionHeld, true);
        if COUNTERS.contains(&key) {
            let total = self.reference.counter(key, csn.0);
            ensure(total >= Some(0), invariants::CONDITION, || format!("{csn} takes counter {key} to {total:?}"))
        } else {
            let before = self.reference.expected(key, csn.0 - 1, false).filter(|version| version.value != DELETED);
            ensure(before.is_none(), invariants::CONDITION, || format!("{csn} inserts key {key} over {before:?}"))
        }
    }
}
