//! The cluster's checker: rebuilds the committed log from the entries that members apply, and compares replies with it.

use std::collections::BTreeMap;

use rustc_hash::{FxHashMap, FxHashSet};
use seriatim_core::event::{Event, IdBytes, PointerContext};
use seriatim_core::{ChangeId, Published, SliceAssembler, SliceRecord, Snapshot, Status, WritePointer};
use seriatim_net::MemberId;
use seriatim_wal::Group;
use xxhash_rust::xxh3::xxh3_64;

use super::knobs::SEQUENCER_ID;
use crate::invariants;
use crate::probes::{HotProbe, Probe, Probes};
use crate::store::{PLAIN, change_id};
use crate::violation::{CheckResult, ensure, violation};

/// Number of recent transactions that every snapshot is checked against.
const RECENT: usize = 60;

/// The committed log and the results that clients have received.
#[derive(Default)]
pub(super) struct Checker {
    /// Term and hash of every entry, by index.
    entries: BTreeMap<u64, (u64, u64)>,
    /// By index, the hash of the state after that entry and the first node that had it.
    states: FxHashMap<u64, (u64, usize)>,
    /// The leader of each term.
    leaders: FxHashMap<u64, MemberId>,
    /// The boot token in each term's mark (the start record of its leader).
    marks: FxHashMap<u64, u64>,
    /// The last commit number.
    pub csn: u64,
    commit_time_ms: u64,
    pub txs: BTreeMap<u64, TxRecord>,
    /// The last commit that wrote each change ID.
    writers: FxHashMap<u64, u64>,
    /// The highest commit number and the highest pointer that any client has received.
    pub acked_csn: u64,
    pub issued_pointer: u64,
    issued: FxHashSet<u64>,
    snapshots: u64,
    slices: SliceAssembler,
}

/// The checker's record of a transaction.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct TxRecord {
    /// Commit number of its snapshot, and the term in which its begin was logged.
    snapshot: u64,
    began: u64,
    state: LoggedState,
    pub reported: Reported,
    /// A client has received its pointer and may write.
    pub is_issued: bool,
}

/// A transaction's state according to the log.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum LoggedState {
    /// Not in the log.
    #[default]
    Unknown,
    Open,
    /// Commit number and term.
    Committed(u64, u64),
    Refused,
    Aborted,
    Invalid,
}

/// The outcome that a client has received.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) enum Reported {
    #[default]
    Nothing,
    Committed(u64),
    /// The transaction did not commit and never will.
    Failed,
}

impl Checker {
    /// At most one member may serve in a term.
    pub fn check_leader(&mut self, term: u64, member: MemberId) -> CheckResult {
        let leader = *self.leaders.entry(term).or_insert(member);
        ensure(leader == member, invariants::ONE_LEADER, || {
            format!("{leader:016x} and {member:016x} both lead in term {term}")
        })
    }

    /// A leader's published state must have the boot token of its term's mark.
    pub fn check_mark(&self, term: u64, boot: u64) -> CheckResult {
        ensure(self.marks.get(&term) == Some(&boot), invariants::MARKED, || {
            format!("the leader of term {term} serves before publishing its mark")
        })
    }

    /// An applied entry must equal the entry that other members applied at this index.
    pub fn check_entry(&mut self, node: usize, index: u64, term: u64, data: &[u8], probes: &mut Probes) -> CheckResult {
        let entry = (term, xxh3_64(data));
        if let Some(known) = self.entries.get(&index) {
            return ensure(*known == entry, invariants::SAME_LOG, || {
                format!("member {node} has entry {index} of term {term}, others have one of term {}", known.0)
            });
        }
        if let Some((last, _)) = self.entries.last_key_value() {
            ensure(index == last + 1, invariants::SAME_LOG, || format!("entry {index} came after entry {last}"))?;
        }
        self.entries.insert(index, entry);
        match Group::of_loose(data, SEQUENCER_ID) {
            Ok(group) => self.check_group(term, &group, probes),
            // An internal Raft entry.
            Err(_) => Ok(()),
        }
    }

    fn check_group(&mut self, term: u64, group: &Group<'_>, probes: &mut Probes) -> CheckResult {
        let stamp = group.stamp();
        ensure(stamp.commit_time_ms >= self.commit_time_ms, invariants::TIMES, || {
            format!("a group with commit time {} follows one with {}", stamp.commit_time_ms, self.commit_time_ms)
        })?;
        self.commit_time_ms = stamp.commit_time_ms;
        let before = self.csn;
        ensure(stamp.first_csn == before + 1, invariants::NUMBERS, || {
            format!("a group begins with commit {}, after commit {before}", stamp.first_csn)
        })?;
        let mut context = PointerContext::default();
        for record in group.records() {
            if let Ok(record) = SliceRecord::decode(record.kind, record.payload) {
                self.check_sliced(term, record, probes)?;
                continue;
            }
            let event = Event::decode(record.kind, record.payload, &mut context);
            let Ok(event) = event else {
                return violation(invariants::SAME_LOG, "a committed record is not a valid event");
            };
            self.check_event(term, &event, probes)?;
        }
        ensure(stamp.commits == self.csn, invariants::NUMBERS, || {
            format!("a group ends with commit {}, and holds those from {before} to {}", stamp.commits, self.csn)
        })
    }

    fn check_sliced(&mut self, term: u64, record: SliceRecord<'_>, probes: &mut Probes) -> CheckResult {
        match (self.slices.take(record), record) {
            (_, SliceRecord::Slice { .. }) => Ok(()),
            (None, SliceRecord::Commit { tx, .. }) => {
                violation(invariants::SAME_LOG, format!("{tx} commits without its slices"))
            }
            (Some(ids), SliceRecord::Commit { tx, .. }) => {
                probes.hit(Probe::SlicedCommit);
                self.check_event(term, &Event::Commit { tx, stored: IdBytes::new(&ids) }, probes)
            }
        }
    }

    fn check_event(&mut self, term: u64, event: &Event<IdBytes<'_>>, probes: &mut Probes) -> CheckResult {
        let (tx, state) = match event {
            Event::Begin(begin) => {
                for tx in begin.first.0..begin.first.0 + u64::from(begin.count) {
                    let known = self.txs.entry(tx).or_default();
                    ensure(known.state == LoggedState::Unknown, invariants::POINTERS, || format!("{tx} began twice"))?;
                    *known = TxRecord { snapshot: begin.snapshot.0, began: term, state: LoggedState::Open, ..*known };
                }
                return Ok(());
            }
            Event::Commit { tx, stored } => {
                self.csn += 1;
                let (csn, known) = (self.csn, self.txs.entry(tx.0).or_default());
                ensure(known.state == LoggedState::Open, invariants::OUTCOME, || {
                    format!("{tx} commits from state {:?}", known.state)
                })?;
                ensure(known.reported != Reported::Failed, invariants::OUTCOME, || {
                    format!("{tx} commits after it was reported as failed")
                })?;
                let (counter, snapshot) = (change_id(PLAIN), known.snapshot);
                for id in stored.iter() {
                    let mut last = self.writers.insert(id.0, csn).unwrap_or_default();
                    let last_of = |id: ChangeId| self.writers.get(&id.0).copied().unwrap_or_default();
                    // Adds pass each other, and conflict with the writes of their counter.
                    if id == counter.adds() {
                        probes.hit_hot(HotProbe::AddsPassed, last > snapshot);
                        last = last_of(counter);
                    } else if id == counter {
                        last = last.max(last_of(counter.adds()));
                    }
                    ensure(last <= snapshot || last == csn, invariants::FIRST_COMMITTER, || {
                        format!("{tx} has a snapshot up to {snapshot} and commits over commit {last}")
                    })?;
                }
                probes.hit_if(known.began < term, Probe::CommittedUnderNext);
                (tx, LoggedState::Committed(csn, term))
            }
            Event::Refused { tx } => (tx, LoggedState::Refused),
            Event::Aborted { tx } => (tx, LoggedState::Aborted),
            Event::Invalidated { tx, .. } => (tx, LoggedState::Invalid),
            Event::Start { boot, .. } => {
                self.marks.insert(term, *boot);
                let survivors = self.txs.values().filter(|known| known.state == LoggedState::Open).count();
                probes.hit_if(survivors > 0, Probe::OpenAtTakeover);
                return Ok(());
            }
            _ => return Ok(()),
        };
        let known = self.txs.entry(tx.0).or_default();
        ensure(!matches!(known.state, LoggedState::Committed(..)), invariants::OUTCOME, || {
            format!("{tx} committed and is {state:?}")
        })?;
        known.state = state;
        Ok(())
    }

    /// All members must have the same state after the same entry.
    pub fn check_state(&mut self, node: usize, index: u64, hash: u64) -> CheckResult {
        let (known, other) = *self.states.entry(index).or_insert((hash, node));
        ensure(known == hash, invariants::SAME_STATE, || {
            format!("members {other} and {node} differ after entry {index}")
        })
    }

    /// An acknowledged commit must be in the log and agree with earlier replies.
    pub fn check_committed(&mut self, tx: u64, csn: u64) -> CheckResult {
        let known = self.txs.entry(tx).or_default();
        let is_so = matches!(known.state, LoggedState::Committed(number, _) if number == csn);
        ensure(is_so, invariants::DURABLE, || {
            format!("{tx} was reported as commit {csn}, but the log says {:?}", known.state)
        })?;
        ensure(known.reported != Reported::Failed, invariants::OUTCOME, || {
            format!("{tx} was reported as failed, then as commit {csn}")
        })?;
        known.reported = Reported::Committed(csn);
        self.acked_csn = self.acked_csn.max(csn);
        Ok(())
    }

    /// A transaction reported as failed must not be committed.
    pub fn check_ended(&mut self, tx: u64, how: &dyn std::fmt::Debug) -> CheckResult {
        let known = self.txs.entry(tx).or_default();
        ensure(!matches!(known.state, LoggedState::Committed(..)), invariants::OUTCOME, || {
            format!("{tx} was reported as {how:?}, but the log says {:?}", known.state)
        })?;
        known.reported = Reported::Failed;
        Ok(())
    }

    /// Checks a reported status. `reported_before` is the outcome that any client had received before the request.
    pub fn check_status(&mut self, tx: u64, status: Status, reported_before: Reported) -> CheckResult {
        match (status, reported_before) {
            (Status::Committed(csn), _) => self.check_committed(tx, csn.0),
            (status, Reported::Committed(csn)) => {
                violation(invariants::LOST, format!("{tx} was reported as commit {csn}, then as {status:?}"))
            }
            (Status::Open, Reported::Failed) => {
                violation(invariants::OUTCOME, format!("{tx} was reported as ended, then as open"))
            }
            (Status::Refused | Status::Aborted | Status::Invalid(_), _) => self.check_ended(tx, &status),
            _ => Ok(()),
        }
    }

    /// Pointers must be unique and above `reported`, the highest that any client had received before the request.
    pub fn check_pointers(&mut self, first: WritePointer, count: u64, reported: u64) -> CheckResult {
        ensure(first.0 > reported, invariants::POINTERS, || format!("{first} was issued after {reported}"))?;
        for pointer in first.0..first.0 + count {
            ensure(self.issued.insert(pointer), invariants::POINTERS, || format!("{pointer} was issued twice"))?;
        }
        self.issued_pointer = self.issued_pointer.max(first.0 + count - 1);
        Ok(())
    }

    /// Checks a snapshot. `reported` is the highest commit number that any client had received before the request.
    pub fn check_snapshot(&mut self, snapshot: &Snapshot, reported: u64) -> CheckResult {
        let csn = snapshot.csn.0;
        ensure(csn >= reported, invariants::ACKNOWLEDGED, || {
            format!("a snapshot ends with commit {csn}, after {reported} was known")
        })?;
        ensure(csn <= self.csn, invariants::DURABLE, || {
            format!("a snapshot ends with commit {csn}, the log with {}", self.csn)
        })?;
        self.acked_csn = self.acked_csn.max(csn);
        self.snapshots += 1;
        // Usually only the recent transactions, sometimes all.
        let checked = if self.snapshots.is_multiple_of(32) { usize::MAX } else { RECENT };
        for (tx, known) in self.txs.iter().rev().take(checked) {
            let is_held = match known.state {
                LoggedState::Committed(number, _) => number <= csn,
                // Its writes are rolled back, so visibility does not matter.
                LoggedState::Aborted => continue,
                _ if !known.is_issued => continue,
                _ => false,
            };
            let is_visible = snapshot.is_visible(WritePointer(*tx));
            ensure(is_visible == is_held, invariants::SNAPSHOT, || {
                format!("{tx} is {:?}, and visible in a snapshot up to {csn}: {is_visible}", known.state)
            })?;
        }
        Ok(())
    }

    /// True if the transaction committed in a later term than it began in.
    pub fn committed_in_later_term(&self, tx: u64) -> bool {
        self.txs
            .get(&tx)
            .is_some_and(|known| matches!(known.state, LoggedState::Committed(_, term) if term > known.began))
    }

    /// The outcome that any client has received so far.
    pub fn reported(&self, tx: u64) -> Reported {
        self.txs.get(&tx).map_or(Reported::Nothing, |known| known.reported)
    }

    /// The member must know the outcome of every acknowledged commit.
    pub fn check_end(&self, node: usize, published: &Published) -> CheckResult {
        for (tx, known) in &self.txs {
            let Reported::Committed(csn) = known.reported else { continue };
            let status = published.status(WritePointer(*tx));
            ensure(matches!(status, Status::Committed(number) if number.0 == csn), invariants::LOST, || {
                format!("{tx} was reported as commit {csn}, but member {node} has it as {status:?}")
            })?;
        }
        Ok(())
    }
}
