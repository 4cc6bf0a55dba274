//! Checks counters by commit numbers: adds pass only each other, and each read returns the sum that its snapshot holds.

use rustc_hash::{FxHashMap, FxHashSet};

use crate::anomaly::Kind;
use crate::findings::{Findings, member};
use crate::history::{Counted, History};
use crate::row::Outcome;

/// Most in-doubt adds of which every subset is tried. With more, a read only has to lie between the extremes.
const DOUBTS_TRIED_MAX: usize = 12;

/// Checks every counter.
pub fn check(history: &History, findings: &mut Findings<'_>) {
    for uses in sorted_uses(history).chunk_by(|one, other| one.key == other.key) {
        let counter = Counter::new(history, uses);
        counter.check_conflicts(findings);
        let mut explained = FxHashSet::default();
        for used in uses {
            counter.check_read(used, &mut explained, findings);
        }
    }
}

/// By key, the number of each commit that has changed a counter, with the value after it. `None` if a change is in doubt.
pub fn values(history: &History) -> FxHashMap<u32, Option<Vec<(u64, i64)>>> {
    let of_counter = |uses: &[&Counted]| {
        let Counter { commits, doubts, .. } = Counter::new(history, uses);
        (uses[0].key, doubts.is_empty().then(|| commits.iter().map(|commit| (commit.csn, commit.value)).collect()))
    };
    sorted_uses(history).chunk_by(|one, other| one.key == other.key).map(of_counter).collect()
}

/// By key, and then in commit order.
fn sorted_uses(history: &History) -> Vec<&Counted> {
    let mut uses = Vec::from_iter(history.counters());
    uses.sort_by_key(|used| (used.key, history.transaction(used.by).csn));
    uses
}

/// A change that has a commit number, and the counter's state after it.
struct Commit<'a> {
    used: &'a Counted,
    csn: u64,
    value: i64,
    /// The newest plain write so far.
    base: Option<u32>,
    /// The sum of all adds so far.
    added: i64,
}

struct Counter<'a> {
    history: &'a History,
    /// In commit order.
    commits: Vec<Commit<'a>>,
    /// Changes that may have committed, at an unknown point.
    doubts: Vec<&'a Counted>,
}

impl<'a> Counter<'a> {
    fn new(history: &'a History, uses: &[&'a Counted]) -> Counter<'a> {
        let (mut commits, mut doubts) = (Vec::new(), Vec::new());
        let (mut value, mut base, mut added) = (0, None, 0_i64);
        for &used in uses.iter().filter(|used| used.set.is_some() || used.add.is_some()) {
            let tx = history.transaction(used.by);
            if let Some(csn) = tx.csn {
                let amount = used.add.unwrap_or(0);
                (value, added) = (used.set.unwrap_or(value).wrapping_add(amount), added.wrapping_add(amount));
                base = used.set.map(|_| used.by).or(base);
                commits.push(Commit { used, csn, value, base, added });
            } else if matches!(tx.outcome, Outcome::Committed | Outcome::Unknown) {
                doubts.push(used);
            }
        }
        Counter { history, commits, doubts }
    }

    /// A blind add must have seen the last plain write. Every other change must have seen the last change of any kind.
    fn check_conflicts(&self, findings: &mut Findings<'_>) {
        for (before, Commit { used, .. }) in self.commits.iter().zip(self.commits.iter().skip(1)) {
            let is_blind = used.set.is_none() && used.read.is_none();
            let Some(rival) = (if is_blind { before.base } else { Some(before.used.by) }) else { continue };
            let Some(begun) = self.history.transaction(used.by).snapshot.csn else { continue };
            let Some(csn) = self.history.transaction(rival).csn.filter(|csn| *csn > begun) else { continue };
            findings.add(Kind::BothCommitted, &[rival, used.by], &[used.key], || {
                let ours = match (used.set, used.read) {
                    (Some(_), _) => "wrote",
                    (None, Some(_)) => "read and added to",
                    (None, None) => "added to",
                };
                let theirs = if before.base == Some(rival) { "write" } else { "add" };
                let (key, [tx, rival]) = (self.history.key(used.key), [used.by, rival].map(|tx| member(self.history, tx)));
                format!("{tx} (snapshot {begun}) {ours} {key:?} and committed, although it missed the {theirs} of {rival} (commit {csn})")
            });
        }
    }

    /// `explained` remembers which surplus over which plain write the in-doubt adds account for.
    fn check_read(&self, used: &Counted, explained: &mut FxHashSet<(Option<u32>, i64)>, findings: &mut Findings<'_>) {
        let (Some(read), Some(csn)) = (used.read, self.history.transaction(used.by).snapshot.csn) else { return };
        let held = &self.commits[..self.commits.partition_point(|commit| commit.csn <= csn)];
        let (value, base) = held.last().map_or((0, None), |commit| (commit.value, commit.base));
        let mut explains = |base: Option<u32>, value: i64| {
            let surplus = read.wrapping_sub(value);
            let adds = self.doubts_between(base, used.by).filter(|doubt| doubt.set.is_none());
            surplus == 0
                || explained.contains(&(base, surplus))
                || is_subset_sum(surplus, &adds.filter_map(|doubt| doubt.add).collect::<Vec<_>>())
                    && explained.insert((base, surplus))
        };
        if explains(base, value) {
            return;
        }
        let added = |commits: &[Commit<'_>]| commits.last().map_or(0, |commit| commit.added);
        for doubt in self.doubts_between(base, used.by) {
            let Some(set) = doubt.set else { continue };
            // If that write committed, no add overlapped it, so the pointers show which adds followed it.
            let before = held.partition_point(|commit| self.pointer(commit.used.by) < self.pointer(doubt.by));
            let since = added(held).wrapping_sub(added(&held[..before]));
            if explains(Some(doubt.by), set.wrapping_add(doubt.add.unwrap_or(0)).wrapping_add(since)) {
                return;
            }
        }
        let members: Vec<u32> = base.into_iter().chain([used.by]).collect();
        findings.add(Kind::UnwrittenRead, &members, &[used.key], || {
            let (reader, key) = (member(self.history, used.by), self.history.key(used.key));
            let start = base.map_or(String::new(), |base| format!("the write of {} and ", member(self.history, base)));
            format!("{reader} read {key:?} and got {read}, but in snapshot {csn} {start}the adds give {value}")
        });
    }

    /// The in-doubt changes that may have followed the plain write `base`, and may be in the snapshot of `reader`.
    fn doubts_between(&self, base: Option<u32>, reader: u32) -> impl Iterator<Item = &'a Counted> {
        let (floor, snapshot) = (base.and_then(|base| self.pointer(base)), self.history.transaction(reader).snapshot);
        self.doubts.iter().copied().filter(move |doubt| {
            let tx = self.history.transaction(doubt.by);
            doubt.by != reader
                && tx.pointer > floor
                && tx.snapshot.csn < snapshot.csn
                && snapshot.read_pointer.is_none_or(|bound| tx.pointer <= Some(bound))
        })
    }

    fn pointer(&self, tx: u32) -> Option<u64> {
        self.history.transaction(tx).pointer
    }
}

/// False only if no subset of `amounts` has this sum.
fn is_subset_sum(sum: i64, amounts: &[i64]) -> bool {
    if amounts.len() > DOUBTS_TRIED_MAX {
        let extreme = |part: fn(i64, i64) -> i64| {
            amounts.iter().try_fold(0_i64, |extreme, amount| extreme.checked_add(part(*amount, 0)))
        };
        return extreme(i64::min).zip(extreme(i64::max)).is_none_or(|(least, most)| (least..=most).contains(&sum));
    }
    match amounts {
        [] => sum == 0,
        [first, rest @ ..] => is_subset_sum(sum, rest) || is_subset_sum(sum.wrapping_sub(*first), rest),
    }
}
