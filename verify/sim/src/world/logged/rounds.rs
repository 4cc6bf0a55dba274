//! Transactions with conditions, which a caller decides in a round as a table server does.
//!
//! The members begin first, and then their *judge* reads the key. They commit one after the other, each with the basis that the round
//! has given it, whatever has become of the members before. So failovers and the commits of other callers fall between them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use seriatim_core::{CommitNumber, WritePointer};
use seriatim_kv::replication::{self, Asked, Judgement, Objection, Passed, Replicator, Tally};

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

/// The pointer from which each commit with a bound would count an append, by the number of restores, the counter and the commit.
pub(super) type AppendBases = BTreeMap<(usize, Key, CommitNumber), WritePointer>;

/// Decides and commits a few inserts or expects of one item, or a few adds with the floor 0 to one counter.
pub(super) async fn run(io: &SimIo, db: &Replicator, rng: &mut fastrand::Rng) -> CheckResult {
    let mut members = Vec::new();
    for _ in 0..rng.usize(1..=3) {
        members.extend(View::take(io, db, Some("logged")).await?);
    }
    // A member may be a spare, which has begun long before its round.
    if rng.bool() {
        io.world.sleep(|world| world.think_us() << world.rng.u32(..4)).await;
    }
    let key = if rng.u8(..3) == 0 { rng.usize(HOT_ITEMS) } else { some_counter(rng) };
    if let Some(mut judge) = View::take(io, db, Some("logged")).await? {
        if judge.get(vec![key], false).await?.is_some() {
            let stored = judge.expected.has_any(key..key + 1).then(|| judge.expected.value(key));
            let (judge, read_at) = (judge.expected.tx.expect("it has a label"), judge.snapshot.csn);
            let round = Round { io, db, key, stored, read_at, judge };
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
    judge: WritePointer,
}

/// What one member asks of the round's key.
#[derive(Clone, Copy, Debug)]
enum Condition {
    Insert,
    Expect(Option<i64>),
    AtLeastZero { amount: i64 },
}

impl Round<'_> {
    async fn commit_all(&self, members: &[View<'_>], rng: &mut fastrand::Rng) -> CheckResult {
        let Round { io, db, key, stored, read_at, judge } = *self;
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
            let (condition, write) = self.choose(rng);
            let [stored_bytes, expected_bytes] =
                [stored, if let Condition::Expect(value) = condition { value } else { None }]
                    .map(|value| value.and_then(|value| value_bytes(key, value)));
            let (asked, expected) = match condition {
                Condition::Insert => (Asked::Insert, None),
                Condition::Expect(_) => (Asked::Expect(expected_bytes.as_deref()), Some(key)),
                Condition::AtLeastZero { amount } => (Asked::AtLeastZero { amount }, None),
            };
            let (judgement, passed) = (Judgement { judge, read_at, stored: stored_bytes.as_deref() }, Cell::new(None));
            let judged = Some(Judged { tally: &tally, key, asked, judgement, passed: &passed });
            let (snapshot, intent) = (&*member.snapshot, Intent { expected, ..Intent::default() });
            member.record().await;
            let commit = Commit { io, db, snapshot, tx, work: Work::Round, writes: &[write], intent, judged };
            match io.judge_since(Some(forks), commit.send().await).await? {
                Some(Sent::Committed(csn)) => {
                    let passed = passed.get().expect("it was sent");
                    io.world
                        .with(move |world| world.check_commit_of_round((key, condition), passed, csn, forks))
                        .await?
                }
                Some(Sent::Objected(Objection::Refused(failed))) => {
                    let why = || format!("{tx} asks {condition:?} of {stored:?}: {failed:?}");
                    ensure(!condition.holds_for(stored), invariants::REFUSAL, why)?;
                }
                _ => {}
            }
            io.world.sleep(World::think_us).await;
        }
        Ok(())
    }

    /// The condition and the write of the next member.
    fn choose(&self, rng: &mut fastrand::Rng) -> (Condition, (Key, i64)) {
        let Round { key, stored, .. } = *self;
        if COUNTERS.contains(&key) {
            // Two takes together often exceed the total.
            let amount = -rng.i64(0..=stored.unwrap_or(0).max(0) + 1);
            return (Condition::AtLeastZero { amount }, (key + 1, amount));
        }
        let value = rng.i64(0..1 << 40);
        match rng.u8(..6) {
            0 | 1 => (Condition::Insert, (key, value)),
            2 => (Condition::Expect(rng.bool().then_some(value)), (key, value)),
            // A compare-and-set, or the guard of a write to another item.
            _ => (Condition::Expect(stored), (rng.usize(HOT_ITEMS), value)),
        }
    }
}

impl Condition {
    fn holds_for(self, value: Option<i64>) -> bool {
        match self {
            Condition::Insert => value.is_none(),
            Condition::Expect(expected) => value == expected,
            Condition::AtLeastZero { amount } => value.unwrap_or(0) + amount >= 0,
        }
    }
}

impl World {
    /// The condition on `key` must have held at the commit `csn`, with the numbers that its round has found. Nothing is checked if a
    /// restore has replaced the history since the transaction's begin.
    fn check_commit_of_round(
        &mut self,
        (key, condition): (Key, Condition),
        passed: Passed,
        csn: CommitNumber,
        forks: usize,
    ) -> CheckResult {
        if forks != self.reference.feed.forks.len() {
            return Ok(());
        }
        self.probes.hit_logged(LoggedProbe::ConditionHeld, true);
        let before = match condition {
            Condition::AtLeastZero { .. } => self.reference.counter(key, csn.0 - 1),
            _ => self.reference.expected(key, csn.0 - 1, false).map(|it| it.value).filter(|value| *value != DELETED),
        };
        ensure(condition.holds_for(before), invariants::CONDITION, || {
            format!("{csn} asks {condition:?} of key {key}, which is {before:?}")
        })?;
        let Some(total) = passed.total else { return Ok(()) };
        let after = self.reference.sum(key, csn.0);
        ensure(total == after, invariants::TOTAL, || {
            format!("{csn} takes counter {key} to {after}, and returns {total}")
        })?;
        let bases = &mut self.logged().append_bases;
        bases.insert((forks, key, csn), passed.append_base);
        let of_counter = bases.range((forks, key, CommitNumber(0))..(forks, key + 1, CommitNumber(0)));
        ensure(of_counter.map(|(_, base)| base).is_sorted(), invariants::APPEND_ORDER, || {
            format!("{csn} counts from {}, out of the order of counter {key}", passed.append_base)
        })
    }
}
