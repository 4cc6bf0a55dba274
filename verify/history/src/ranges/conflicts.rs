//! Checks the rule of Seriatim's tables in both directions: a transaction loses exactly if a concurrent commit has changed what
//! it wrote or, if it is serializable, what it read. Other stores may be serializable without keeping this rule, so the check
//! is separate from the search for anomalies.

use std::ops::Range;

use serde::Serialize;

use super::Reduced;
use crate::findings::{Findings, member};
use crate::history::History;
use crate::row::{Isolation, Outcome};

/// The result of [`History::check_conflicts`]. The field names are stable JSON keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Conflicts {
    /// Transactions that have lost to a commit which has a row.
    pub losses: u64,
    /// Those of them whose winner has changed nothing that they wrote or read.
    pub needless: u64,
    /// Serializable transactions that have committed although a concurrent commit had changed what they read.
    pub missed: u64,
    /// A sentence about each of the first needless losses and missed conflicts.
    pub examples: Vec<String>,
}

impl History {
    /// Checks that each transaction has lost only to a real conflict, and that no serializable transaction has committed past
    /// one. Up to `kept_max` violations are described; all are counted.
    pub fn check_conflicts(&self, kept_max: usize) -> Conflicts {
        let reduced = super::check(self, &mut Findings::new(self, 0));
        let commits = Commits::new(self, &reduced);
        let mut found = Conflicts::default();
        for &(loser, csn) in self.losses() {
            let Some(winner) = commits.between(csn.saturating_sub(1), csn.saturating_add(1)).next() else { continue };
            found.losses += 1;
            let is_concurrent = self.transaction(loser).snapshot.csn.is_none_or(|snapshot| snapshot < csn);
            if !(is_concurrent && commits.may_conflict(loser, winner)) {
                found.needless += 1;
                let [loser, winner] = [loser, winner].map(|tx| member(self, tx));
                found.examples.push(format!("{loser} lost to {winner}, which has changed nothing that it used"));
            }
        }
        for (reader, tx) in self.transactions().filter(|(_, tx)| tx.isolation == Isolation::Serializable) {
            let (Some(snapshot), Some(csn)) = (tx.snapshot.csn, tx.csn) else { continue };
            let read = commits.read_by(reader);
            let changed_by = |writer| {
                let mut writes = reduced.history.writes_of(writer).iter();
                Some((writer, writes.find(|write| contains(&read, reduced.order.rank(write.key)))?.key))
            };
            if let Some((writer, key)) = commits.between(snapshot, csn).find_map(changed_by) {
                found.missed += 1;
                let ([reader, writer], key) = ([reader, writer].map(|tx| member(self, tx)), self.key(key));
                found.examples.push(format!("{reader} read {key:?}, and committed after {writer} had changed it"));
            }
        }
        found.examples.truncate(kept_max);
        found
    }
}

/// A set of keys, as ranges of their ranks.
type Ranks = Vec<Range<u32>>;

fn contains(ranks: &Ranks, rank: u32) -> bool {
    ranks.iter().any(|range| range.contains(&rank))
}

fn overlap(first: &Ranks, second: &Ranks) -> bool {
    first.iter().any(|one| second.iter().any(|other| one.start.max(other.start) < one.end.min(other.end)))
}

/// A written value that can expire.
struct Expiring {
    key: u32,
    deadline: u64,
    writer: u64,
}

/// The commits of a history, and the keys that its transactions have used.
struct Commits<'a> {
    history: &'a History,
    reduced: &'a Reduced,
    /// Each commit number with its transaction, in order.
    numbered: Vec<(u64, u32)>,
    /// The values of the transactions that may have committed.
    expiring: Vec<Expiring>,
}

impl<'a> Commits<'a> {
    fn new(history: &'a History, reduced: &'a Reduced) -> Commits<'a> {
        let mut numbered = Vec::from_iter(history.transactions().filter_map(|(number, tx)| Some((tx.csn?, number))));
        numbered.sort_unstable();
        let mut expiring = Vec::new();
        for (number, tx) in history.transactions() {
            let (Outcome::Committed | Outcome::Unknown, Some(writer)) = (tx.outcome, tx.pointer) else { continue };
            for key in history.writes_of(number).iter().map(|write| write.key) {
                expiring.extend(history.deadline(number, key).map(|deadline| Expiring { key, deadline, writer }));
            }
        }
        Commits { history, reduced, numbered, expiring }
    }

    /// The transactions whose commit numbers lie between these two.
    fn between(&self, after: u64, before: u64) -> impl Iterator<Item = u32> {
        let later = &self.numbered[self.numbered.partition_point(|(csn, _)| *csn <= after)..];
        later.iter().take_while(move |(csn, _)| *csn < before).map(|(_, tx)| *tx)
    }

    fn only(&self, key: u32) -> Range<u32> {
        let rank = self.reduced.order.rank(key);
        rank..rank + 1
    }

    fn deleted_ranges(&self, tx: u32) -> impl Iterator<Item = Range<u32>> {
        let deletes = self.history.range_deletes_of(tx).iter();
        deletes.map(|(_, delete)| self.reduced.order.ranks(self.history, &delete.range))
    }

    /// The keys whose change makes a transaction lose because it has read them.
    fn read_by(&self, tx: u32) -> Ranks {
        let history = self.history;
        if history.transaction(tx).isolation != Isolation::Serializable {
            return Ranks::new();
        }
        let keys = history.reads()[history.read_range(tx)].iter().map(|read| self.only(read.key));
        let scanned = history.scans_of(tx).iter().map(|scan| self.reduced.order.covered(history, scan));
        keys.chain(scanned).chain(self.deleted_ranges(tx)).collect()
    }

    /// The keys that a transaction may have written. A row does not say which keys its range deletes have found.
    fn written_by(&self, tx: u32) -> Ranks {
        let keys = self.history.writes_of(tx).iter().map(|write| self.only(write.key));
        keys.chain(self.deleted_ranges(tx)).collect()
    }

    /// Whether the commit of `winner` can be a real reason for refusing `loser`.
    fn may_conflict(&self, loser: u32, winner: u32) -> bool {
        let history = self.history;
        let used = [self.written_by(loser), self.read_by(loser)].concat();
        // A clear ends a whole table, and so also an empty range of that table.
        let is_cleared = history.is_clear(loser) || self.has_cleared_for(winner, loser, &used);
        is_cleared
            || overlap(&used, &self.written_by(winner))
            || self.has_changed_counter_of(winner, loser)
            || self.has_expired_for(winner, loser, &used)
    }

    fn has_cleared_for(&self, winner: u32, loser: u32, used: &Ranks) -> bool {
        let history = self.history;
        let scanned = history.scans_of(loser).iter().map(|scan| &scan.range);
        let asked = scanned.chain(history.range_deletes_of(loser).iter().map(|(_, delete)| &delete.range));
        history.clears_of(winner).iter().any(|(_, cleared)| {
            let is_inside = |key: &String| cleared.from <= *key && cleared.to.as_ref().is_none_or(|to| key < to);
            overlap(used, &vec![self.reduced.order.ranks(history, cleared)])
                || asked.clone().any(|range| is_inside(&range.from))
        })
    }

    /// Whether the winner has changed a counter of the loser in another way than by an add beside a blind add.
    fn has_changed_counter_of(&self, winner: u32, loser: u32) -> bool {
        let mut changes = self.history.counters_of(winner).iter().filter(|used| used.set.or(used.add).is_some());
        changes.any(|change| {
            let mut uses = self.history.counters_of(loser).iter().filter(|used| used.key == change.key);
            uses.any(|used| change.set.or(used.set).or(used.read).is_some())
        })
    }

    /// Whether a value that the loser has used had expired for the winner. An expiry counts like a delete.
    fn has_expired_for(&self, winner: u32, loser: u32, used: &Ranks) -> bool {
        let (history, now) = (self.history, self.history.transaction(winner).time().unwrap_or(u64::MAX));
        let loser_reads = &history.reads()[history.read_range(loser)];
        let read_by_winner = self.read_by(winner);
        self.expiring.iter().filter(|value| value.deadline < now).any(|value| {
            let rank = self.reduced.order.rank(value.key);
            let was_read_alive =
                loser_reads.iter().any(|read| (read.key, read.writer) == (value.key, Some(value.writer)));
            contains(used, rank) && (was_read_alive || contains(&read_by_winner, rank) && self.is_newest(value, winner))
        })
    }

    /// Whether no commit in the snapshot of `reader` has replaced this value.
    fn is_newest(&self, value: &Expiring, reader: u32) -> bool {
        let history = &self.reduced.history;
        let Some(snapshot) = history.transaction(reader).snapshot.csn else { return true };
        let written = history.with_pointer(value.writer).and_then(|writer| history.transaction(writer).csn);
        written.is_none_or(|written| {
            written <= snapshot
                && self.between(written, snapshot + 1).all(|tx| history.write_of(tx, value.key).is_none())
        })
    }
}
