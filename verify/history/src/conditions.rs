//! Checks conditions and appends against the order of commits.
//!
//! A commit has a place in that order, and its conditions must hold there. A refusal has no place. It is true if its condition
//! fails after any commit that can have been the latest while its call was under way.

use std::ops::RangeInclusive;

use rustc_hash::FxHashMap;

use crate::anomaly::Kind;
use crate::counters;
use crate::findings::{Findings, member};
use crate::history::{History, Tested, Transaction};
use crate::row::Outcome;

/// By key, the number of each commit that has changed it, with its state after that commit. The state before the first is 0.
/// `None` if a change is in doubt.
type States = FxHashMap<u32, Option<Vec<(u64, i64)>>>;

/// The states of a key that is no counter.
const ABSENT: i64 = 0;
const PRESENT: i64 = 1;

pub fn check(history: &History, findings: &mut Findings<'_>) {
    check_appends(history, findings);
    if history.conditions().is_empty() {
        return;
    }
    let (values, presences, times) = (counters::values(history), presences(history), CommitTimes::new(history));
    for tested in history.conditions() {
        // Range deletes, clears and expiry remove keys that no row names.
        if tested.absent.is_some() && history.has_ranges_or_expiries() {
            continue;
        }
        let changes = match if tested.absent.is_some() { &presences } else { &values }.get(&tested.key) {
            Some(Some(changes)) => &changes[..],
            Some(None) => continue,
            None => &[],
        };
        let (tx, key) = (history.transaction(tested.by), history.key(tested.key));
        let who = || member(history, tested.by);
        if let Some(csn) = tx.csn {
            let before = csn.saturating_sub(1);
            let state = states_after(changes, before..=before).next().expect("a key has a state");
            if verdict(history, tested, state) != Some(true) {
                findings.add(Kind::BrokenCondition, &[tested.by], &[tested.key], || {
                    let (wanted, found) = (describe(tested), describe_state(tested, state));
                    format!("{} committed as {csn} with {wanted} on {key:?}, which was {found} before", who())
                });
            }
        } else if tested.failed {
            let latest = times.latest_during(tx);
            if !states_after(changes, latest.clone()).any(|state| verdict(history, tested, state) == Some(false)) {
                findings.add(Kind::UntrueRefusal, &[tested.by], &[tested.key], || {
                    let (wanted, first) = (describe(tested), latest.start());
                    format!(
                        "{} was refused with {wanted} on {key:?}, but no state from commit {first} to the reply fits",
                        who()
                    )
                });
            }
        }
    }
}

/// Whether a condition holds for a key in this state. `None` if the state contradicts the total that the store has reported.
fn verdict(history: &History, tested: &Tested, state: i64) -> Option<bool> {
    if let Some(absent) = tested.absent {
        return Some(absent == (state == ABSENT));
    }
    let used = history.counters_of(tested.by).iter().find(|used| used.key == tested.key);
    let (set, add) = used.map_or((None, None), |used| (used.set, used.add));
    let total = i128::from(set.unwrap_or(state)) + i128::from(add.unwrap_or(0));
    let bounds = i128::from(tested.floor.unwrap_or(i64::MIN))..=i128::from(tested.ceiling.unwrap_or(i64::MAX));
    tested.total.is_none_or(|reported| total == reported.into()).then(|| bounds.contains(&total))
}

/// The states that a key has after the commits with these numbers.
fn states_after(changes: &[(u64, i64)], commits: RangeInclusive<u64>) -> impl Iterator<Item = i64> {
    let (earlier, later) = changes.split_at(changes.partition_point(|(csn, _)| csn <= commits.start()));
    let first = earlier.last().map_or(0, |(_, state)| *state);
    let later = later.iter().take_while(move |(csn, _)| csn <= commits.end());
    std::iter::once(first).chain(later.map(|(_, state)| *state))
}

fn presences(history: &History) -> States {
    let mut states = States::default();
    let may_have_committed =
        |(_, tx): &(u32, &Transaction)| matches!(tx.outcome, Outcome::Committed | Outcome::Unknown);
    for (number, tx) in history.transactions().filter(may_have_committed) {
        for write in history.writes_of(number) {
            match (states.entry(write.key).or_insert(Some(Vec::new())), tx.csn) {
                (Some(changes), Some(csn)) => changes.push((csn, if write.deleted { ABSENT } else { PRESENT })),
                (changes, _) => *changes = None,
            }
        }
    }
    states.values_mut().flatten().for_each(|changes| changes.sort_unstable());
    states
}

/// Which commits had certainly happened at a time, and which certainly had not.
struct CommitTimes {
    /// By the time of each acknowledgement, the greatest number that was acknowledged up to then.
    acknowledged: Vec<(u64, u64)>,
    /// By the time of each request, the least number that was requested from then on.
    requested: Vec<(u64, u64)>,
}

impl CommitTimes {
    fn new(history: &History) -> CommitTimes {
        let sorted = |time: fn(&Transaction) -> Option<u64>| {
            let mut commits = Vec::from_iter(history.transactions().filter_map(|(_, tx)| time(tx).zip(tx.csn)));
            commits.sort_unstable();
            commits
        };
        let (mut acknowledged, mut requested) = (sorted(|tx| tx.end?.answered), sorted(|tx| Some(tx.end?.sent)));
        let (mut greatest, mut least) = (0, u64::MAX);
        for (_, csn) in &mut acknowledged {
            greatest = greatest.max(*csn);
            *csn = greatest;
        }
        for (_, csn) in requested.iter_mut().rev() {
            least = least.min(*csn);
            *csn = least;
        }
        CommitTimes { acknowledged, requested }
    }

    /// The numbers of the commits that may have been the latest between a transaction's last request and its reply.
    fn latest_during(&self, tx: &Transaction) -> RangeInclusive<u64> {
        let (sent, answered) = tx.end.map_or((0, u64::MAX), |end| (end.sent, end.answered.unwrap_or(u64::MAX)));
        let before = self.acknowledged[..self.acknowledged.partition_point(|(time, _)| *time < sent)].last();
        let after = self.requested.get(self.requested.partition_point(|(time, _)| *time <= answered));
        before.map_or(0, |(_, csn)| *csn)..=after.map_or(u64::MAX, |(_, csn)| csn.saturating_sub(1))
    }
}

fn describe(tested: &Tested) -> String {
    if let Some(absent) = tested.absent {
        return format!("the condition {}", if absent { "absent" } else { "present" });
    }
    let numbers = [("floor", tested.floor), ("ceiling", tested.ceiling), ("total", tested.total)];
    Vec::from_iter(numbers.iter().filter_map(|(name, number)| Some(format!("the {name} {}", (*number)?)))).join(" and ")
}

fn describe_state(tested: &Tested, state: i64) -> String {
    match (tested.absent, state) {
        (None, value) => value.to_string(),
        (Some(_), ABSENT) => "absent".to_owned(),
        (Some(_), _) => "present".to_owned(),
    }
}

fn check_appends(history: &History, findings: &mut Findings<'_>) {
    let committed = history.appends().iter().filter_map(|append| Some((history.transaction(append.by).csn?, append)));
    let mut appends = Vec::from_iter(committed);
    // The stable sort keeps the order within a transaction.
    appends.sort_by_key(|(csn, append)| (append.sequence, *csn));
    for [(_, earlier), (csn, later)] in appends.array_windows() {
        if earlier.sequence == later.sequence && earlier.number >= later.number {
            findings.add(Kind::AppendOrder, &[earlier.by, later.by], &[later.sequence], || {
                let ([one, other], name) =
                    ([earlier.by, later.by].map(|tx| member(history, tx)), history.key(later.sequence));
                format!(
                    "{other} appended {} to {name:?} in commit {csn}, after {one} had appended {}",
                    later.number, earlier.number
                )
            });
        }
    }
}
