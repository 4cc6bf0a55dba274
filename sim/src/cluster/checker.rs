//! The cluster's checker: rebuilds the committed log from the entries that members apply, and compares replies with it.

use std::collections::BTreeMap;

use rustc_hash::{FxHashMap, FxHashSet};
use seriatim_core::event::{Event, IdBytes, PointerContext};
use seriatim_core::{Published, SliceAssembler, SliceRecord, Snapshot, Status, WritePointer};
use seriatim_net::MemberId;
use seriatim_wal::Group;
use xxhash_rust::xxh3::xxh3_64;

use super::knobs::STORE;
use crate::invariants;
use crate::probes::{Probe, Probes};
use crate::violation::{Judged, broken, hold};

/// Number of recent transactions that every snapshot is checked against.
const RECENT: usize = 60;

/// The committed log and the results that clients have received.
#[derive(Default)]
pub(super) struct Ledger {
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
    pub txs: BTreeMap<u64, Known>,
    /// The last commit that wrote each change ID.
    writers: FxHashMap<u64, u64>,
    /// The highest commit number and the highest pointer that any client has received.
    pub told_csn: u64,
    pub told_pointer: u64,
    given: FxHashSet<u64>,
    snapshots: u64,
    slices: SliceAssembler,
}

/// The checker's record of a transaction.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Known {
    /// Commit number of its snapshot, and the term in which its begin was logged.
    snapshot: u64,
    began: u64,
    fate: Fate,
    pub told: Told,
    /// A client has received its pointer and may write.
    pub is_given: bool,
}

/// A transaction's state according to the log.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
enum Fate {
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
pub(super) enum Told {
    #[default]
    Nothing,
    Committed(u64),
    /// The transaction did not commit and never will.
    Not,
}

impl Ledger {
    /// At most one member may serve in a term.
    pub fn judge_leader(&mut self, token: u64, member: MemberId) -> Judged {
        let leader = *self.leaders.entry(token).or_insert(member);
        hold(leader == member, invariants::ONE_LEADER, || {
            format!("{leader:016x} and {member:016x} both lead in term {token}")
        })
    }

    /// A leader's published state must have the boot token of its term's mark.
    pub fn judge_mark(&self, term: u64, boot: u64) -> Judged {
        hold(self.marks.get(&term) == Some(&boot), invariants::MARKED, || {
            format!("the leader of term {term} serves before publishing its mark")
        })
    }

    /// An applied entry must equal the entry that other members applied at this index.
    pub fn judge_entry(&mut self, place: usize, index: u64, term: u64, data: &[u8], probes: &mut Probes) -> Judged {
        let entry = (term, xxh3_64(data));
        if let Some(known) = self.entries.get(&index) {
            return hold(*known == entry, invariants::SAME_LOG, || {
                format!("member {place} has entry {index} of term {term}, others have one of term {}", known.0)
            });
        }
        if let Some((last, _)) = self.entries.last_key_value() {
            hold(index == last + 1, invariants::SAME_LOG, || format!("entry {index} came after entry {last}"))?;
        }
        self.entries.insert(index, entry);
        match Group::of_loose(data, STORE) {
            Ok(group) => self.judge_group(term, &group, probes),
            // An internal Raft entry.
            Err(_) => Ok(()),
        }
    }

    fn judge_group(&mut self, term: u64, group: &Group<'_>, probes: &mut Probes) -> Judged {
        let stamp = group.stamp();
        hold(stamp.commit_time_ms >= self.commit_time_ms, invariants::TIMES, || {
            format!("a group with commit time {} follows one with {}", stamp.commit_time_ms, self.commit_time_ms)
        })?;
        self.commit_time_ms = stamp.commit_time_ms;
        let before = self.csn;
        hold(stamp.first_csn == before + 1, invariants::NUMBERS, || {
            format!("a group begins with commit {}, after commit {before}", stamp.first_csn)
        })?;
        let mut context = PointerContext::default();
        for record in group.records() {
            if let Ok(record) = SliceRecord::decode(record.kind, record.payload) {
                self.judge_sliced(term, record, probes)?;
                continue;
            }
            let event = Event::decode(record.kind, record.payload, &mut context);
            let Ok(event) = event else {
                return broken(invariants::SAME_LOG, "a committed record is not a valid event");
            };
            self.judge_event(term, &event, probes)?;
        }
        hold(stamp.commits == self.csn, invariants::NUMBERS, || {
            format!("a group ends with commit {}, and holds those from {before} to {}", stamp.commits, self.csn)
        })
    }

    fn judge_sliced(&mut self, term: u64, record: SliceRecord<'_>, probes: &mut Probes) -> Judged {
        match (self.slices.take(record), record) {
            (_, SliceRecord::Slice { .. }) => Ok(()),
            (None, SliceRecord::Commit { tx, .. }) => {
                broken(invariants::SAME_LOG, format!("{tx} commits without its slices"))
            }
            (Some(ids), SliceRecord::Commit { tx, .. }) => {
                probes.hit(Probe::SlicedCommit);
                self.judge_event(term, &Event::Commit { tx, stored: IdBytes::new(&ids) }, probes)
            }
        }
    }

    fn judge_event(&mut self, term: u64, event: &Event<IdBytes<'_>>, probes: &mut Probes) -> Judged {
        let (tx, fate) = match event {
            Event::Begin(begin) => {
                for tx in begin.first.0..begin.first.0 + u64::from(begin.count) {
                    let known = self.txs.entry(tx).or_default();
                    hold(known.fate == Fate::Unknown, invariants::POINTERS, || format!("{tx} began twice"))?;
                    *known = Known { snapshot: begin.snapshot.0, began: term, fate: Fate::Open, ..*known };
                }
                return Ok(());
            }
            Event::Commit { tx, stored } => {
                self.csn += 1;
                let (csn, known) = (self.csn, self.txs.entry(tx.0).or_default());
                hold(known.fate == Fate::Open, invariants::OUTCOME, || {
                    format!("{tx} commits from state {:?}", known.fate)
                })?;
                hold(known.told != Told::Not, invariants::OUTCOME, || {
                    format!("{tx} commits after it was reported as failed")
                })?;
                for id in stored.iter() {
                    let last = self.writers.insert(id.0, csn).unwrap_or_default();
                    let snapshot = known.snapshot;
                    hold(last <= snapshot || last == csn, invariants::FIRST, || {
                        format!("{tx} has a snapshot up to {snapshot} and commits over commit {last}")
                    })?;
                }
                probes.hit_if(known.began < term, Probe::CommittedUnderNext);
                (tx, Fate::Committed(csn, term))
            }
            Event::Refused { tx } => (tx, Fate::Refused),
            Event::Aborted { tx } => (tx, Fate::Aborted),
            Event::Invalidated { tx, .. } => (tx, Fate::Invalid),
            Event::Start { boot, .. } => {
                self.marks.insert(term, *boot);
                let survivors = self.txs.values().filter(|known| known.fate == Fate::Open).count();
                probes.hit_if(survivors > 0, Probe::OpenAtTakeover);
                return Ok(());
            }
            _ => return Ok(()),
        };
        let known = self.txs.entry(tx.0).or_default();
        hold(!matches!(known.fate, Fate::Committed(..)), invariants::OUTCOME, || {
            format!("{tx} committed and is {fate:?}")
        })?;
        known.fate = fate;
        Ok(())
    }

    /// All members must have the same state after the same entry.
    pub fn judge_state(&mut self, place: usize, index: u64, hash: u64) -> Judged {
        let (known, other) = *self.states.entry(index).or_insert((hash, place));
        hold(known == hash, invariants::SAME_STATE, || {
            format!("members {other} and {place} differ after entry {index}")
        })
    }

    /// An acknowledged commit must be in the log and agree with earlier replies.
    pub fn judge_committed(&mut self, tx: u64, csn: u64) -> Judged {
        let known = self.txs.entry(tx).or_default();
        let is_so = matches!(known.fate, Fate::Committed(number, _) if number == csn);
        hold(is_so, invariants::DURABLE, || {
            format!("{tx} was reported as commit {csn}, but the log says {:?}", known.fate)
        })?;
        hold(known.told != Told::Not, invariants::OUTCOME, || {
            format!("{tx} was reported as failed, then as commit {csn}")
        })?;
        known.told = Told::Committed(csn);
        self.told_csn = self.told_csn.max(csn);
        Ok(())
    }

    /// A transaction reported as failed must not be committed.
    pub fn judge_ended(&mut self, tx: u64, how: &dyn std::fmt::Debug) -> Judged {
        let known = self.txs.entry(tx).or_default();
        hold(!matches!(known.fate, Fate::Committed(..)), invariants::OUTCOME, || {
            format!("{tx} was reported as {how:?}, but the log says {:?}", known.fate)
        })?;
        known.told = Told::Not;
        Ok(())
    }

    /// Checks a reported status. `was_told` is the outcome that any client had received before the request.
    pub fn judge_status(&mut self, tx: u64, status: Status, was_told: Told) -> Judged {
        match (status, was_told) {
            (Status::Committed(csn), _) => self.judge_committed(tx, csn.0),
            (status, Told::Committed(csn)) => {
                broken(invariants::LOST, format!("{tx} was reported as commit {csn}, then as {status:?}"))
            }
            (Status::Open, Told::Not) => {
                broken(invariants::OUTCOME, format!("{tx} was reported as ended, then as open"))
            }
            (Status::Refused | Status::Aborted | Status::Invalid(_), _) => self.judge_ended(tx, &status),
            _ => Ok(()),
        }
    }

    /// Pointers must be unique and above `told`, the highest that any client had received before the request.
    pub fn judge_pointers(&mut self, first: WritePointer, count: u64, told: u64) -> Judged {
        hold(first.0 > told, invariants::POINTERS, || format!("{first} was issued after {told}"))?;
        for pointer in first.0..first.0 + count {
            hold(self.given.insert(pointer), invariants::POINTERS, || format!("{pointer} was issued twice"))?;
        }
        self.told_pointer = self.told_pointer.max(first.0 + count - 1);
        Ok(())
    }

    /// Checks a snapshot. `told` is the highest commit number that any client had received before the request.
    pub fn judge_snapshot(&mut self, snapshot: &Snapshot, told: u64) -> Judged {
        let csn = snapshot.csn.0;
        hold(csn >= told, invariants::ACKNOWLEDGED, || {
            format!("a snapshot ends with commit {csn}, after {told} was known")
        })?;
        hold(csn <= self.csn, invariants::DURABLE, || {
            format!("a snapshot ends with commit {csn}, the log with {}", self.csn)
        })?;
        self.told_csn = self.told_csn.max(csn);
        self.snapshots += 1;
        // Usually only the recent transactions, sometimes all.
        let judged = if self.snapshots.is_multiple_of(32) { usize::MAX } else { RECENT };
        for (tx, known) in self.txs.iter().rev().take(judged) {
            let is_held = match known.fate {
                Fate::Committed(number, _) => number <= csn,
                // Its writes are rolled back, so visibility does not matter.
                Fate::Aborted => continue,
                _ if !known.is_given => continue,
                _ => false,
            };
            let is_visible = snapshot.is_visible(WritePointer(*tx));
            hold(is_visible == is_held, invariants::SNAPSHOT, || {
                format!("{tx} is {:?}, and visible in a snapshot up to {csn}: {is_visible}", known.fate)
            })?;
        }
        Ok(())
    }

    /// True if the transaction committed in a later term than it began in.
    pub fn is_of_later_epoch(&self, tx: u64) -> bool {
        self.txs.get(&tx).is_some_and(|known| matches!(known.fate, Fate::Committed(_, term) if term > known.began))
    }

    /// The outcome that any client has received so far.
    pub fn told(&self, tx: u64) -> Told {
        self.txs.get(&tx).map_or(Told::Nothing, |known| known.told)
    }

    /// The member must know the outcome of every acknowledged commit.
    pub fn judge_end(&self, place: usize, published: &Published) -> Judged {
        for (tx, known) in &self.txs {
            let Told::Committed(csn) = known.told else { continue };
            let status = published.status(WritePointer(*tx));
            hold(matches!(status, Status::Committed(number) if number.0 == csn), invariants::LOST, || {
                format!("{tx} was reported as commit {csn}, but member {place} has it as {status:?}")
            })?;
        }
        Ok(())
    }
}
