//! Checks that all members apply the same log and reach the same state, and passes that log to the reference model.
//!
//! An entry counts as durable when the first member applies it. A member that applies too early is found out when the
//! others put another entry in its place.

use std::collections::BTreeMap;

use rustc_hash::FxHashMap;
use seriatim_net::MemberId;
use xxhash_rust::xxh3::xxh3_64;

use crate::invariants;
use crate::log_reader::WrittenGroup;
use crate::probes::Probe;
use crate::violation::{CheckResult, Violation, ensure};
use crate::world::World;

/// Entries between state comparisons, before and after index `LATER`.
const STATE_EVERY: u64 = 3;
const STATE_EVERY_LATER: u64 = 24;
const LATER: u64 = 300;

/// What the members have agreed on so far.
#[derive(Default)]
pub(super) struct Agreement {
    /// Term and hash of every entry, by index.
    entries: BTreeMap<u64, (u64, u64)>,
    /// By index, the hash of the state after that entry and the first node that had it.
    states: FxHashMap<u64, (u64, usize)>,
    /// The leader of each term.
    leaders: FxHashMap<u64, MemberId>,
    /// The boot token in each term's mark (the start record of its leader).
    marks: FxHashMap<u64, u64>,
    /// The last time at which a leader was observed.
    led_us: u64,
}

impl Agreement {
    /// At most one member may serve in a term.
    fn check_leader(&mut self, term: u64, member: MemberId) -> CheckResult {
        let leader = *self.leaders.entry(term).or_insert(member);
        ensure(leader == member, invariants::ONE_LEADER, || {
            format!("{leader:016x} and {member:016x} both lead in term {term}")
        })
    }

    /// A leader's published state must have the boot token of its term's mark.
    fn check_mark(&self, term: u64, boot: u64) -> CheckResult {
        ensure(self.marks.get(&term) == Some(&boot), invariants::MARKED, || {
            format!("the leader of term {term} serves before publishing its mark")
        })
    }

    /// All members must have the same state after the same entry.
    fn check_state(&mut self, node: usize, index: u64, hash: u64) -> CheckResult {
        let (known, other) = *self.states.entry(index).or_insert((hash, node));
        ensure(known == hash, invariants::SAME_STATE, || {
            format!("members {other} and {node} differ after entry {index}")
        })
    }

    /// An applied entry must equal the entry that other members applied at this index. Returns true if it is new.
    fn check_entry(&mut self, node: usize, index: u64, term: u64, data: &[u8]) -> Result<bool, Violation> {
        let (entry, last) = ((term, xxh3_64(data)), self.entries.last_key_value().map_or(index - 1, |(last, _)| *last));
        ensure(index <= last + 1, invariants::SAME_LOG, || format!("entry {index} came after entry {last}"))?;
        let known = *self.entries.entry(index).or_insert(entry);
        ensure(known == entry, invariants::SAME_LOG, || {
            format!("member {node} has entry {index} of term {term}, others have one of term {}", known.0)
        })?;
        Ok(index > last)
    }
}

impl World {
    /// Checks a member's newly applied entries and its leadership.
    pub fn check_member(&mut self, node: usize) -> CheckResult {
        let (member, agreement) = (&self.nodes[node], &mut self.cluster.agreement);
        let Some((raft, published, serving_term)) = member.inspect() else { return Ok(()) };
        let (applied, boot, mut groups) = (raft.positions().1, published.boot(), Vec::new());
        for index in member.seen + 1..=applied {
            // A member that received a state transfer lacks the earlier entries. Raft's own entries are not groups.
            if let Some((term, data)) = raft.entry(index)
                && agreement.check_entry(node, index, term, data)?
                && WrittenGroup::read(data).is_some()
            {
                groups.push((term, data.to_vec()));
            }
        }
        let state_every = if applied < LATER { STATE_EVERY } else { STATE_EVERY_LATER };
        if applied > member.seen && applied.is_multiple_of(state_every) {
            agreement.check_state(node, applied, xxh3_64(&published.save_image()))?;
        }
        let (known_at, known) = &self.cluster.members;
        if applied > *known_at {
            self.cluster.is_change_unsaved |= *known_at > 0 && raft.members() != known;
            self.cluster.members = (applied, raft.members().clone());
        }
        self.cluster.is_change_unsaved &= !(raft.has_saved_members() && *raft.members() == self.cluster.members.1);
        let has_mark = agreement.marks.get(&raft.term().0) == Some(&boot);
        self.watch_time_of(node, has_mark);
        for (term, group) in groups {
            let runs = self.reference.boots.len();
            self.check_group(&group)?;
            self.cluster.agreement.marks.extend(self.reference.boots[runs..].iter().map(|boot| (term, *boot)));
        }
        let (now, member) = (self.clock.now_us(), &mut self.nodes[node]);
        member.seen = applied.max(member.seen);
        let (id, before) = (member.id, std::mem::replace(&mut member.leads, serving_term));
        if before != serving_term {
            self.disturbances.extend_to(now);
            self.note("leads", &[("node", node as u64), ("term", serving_term.map_or(0, |term| term.0))]);
            self.probes.hit_if(before.is_some(), Probe::Deposed);
            let leaders = self.nodes.iter().filter(|other| other.leads.is_some()).count();
            self.probes.hit_if(serving_term.is_some() && leaders > 1, Probe::TwoLead);
        }
        let (Some(term), agreement) = (serving_term, &mut self.cluster.agreement) else { return Ok(()) };
        self.probes.hit_if(now - std::mem::replace(&mut agreement.led_us, now) > 5_000_000, Probe::LongWithoutLeader);
        agreement.check_leader(term.0, id)?;
        agreement.check_mark(term.0, boot)
    }
}
