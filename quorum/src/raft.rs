//! A quorum of several: a member of a cluster that agrees by Raft.
//!
//! The consensus core is the `raft` crate, which has neither disk nor network nor clock. This file gives it ours: its
//! entries are our groups, its log lies in our log, its messages are bytes that the caller carries.
//!
//! ```text
//!  receive ──▶ core ──▶ work ──▶ messages that need no disk ─────────────▶ messages
//!  tick ─────▶   ▲        └────▶ writes ──▶ log ┄┄▶ durable ──▶ the others ──▶ ▲
//!                └──────────────────────────────────────┘
//!                         committed entries ──▶ on_commit, commit_2phase ──▶ the caller publishes
//! ```
//!
//! What holds:
//! - What a member says about its log or its vote leaves when that is durable. A leader's own messages to others need not wait
//!   for its disk: they promise nothing.
//! - Entries are handed out when a majority *and* this member have them on disk, in order, each once.
//! - A leader serves only after an entry of its own epoch was committed: then all that was ever agreed is in what it has
//!   published.
//! - One group is under way at a time, and the next fills meanwhile.

mod bootstrap;
mod changes;
mod codec;
mod commit;
mod disk;
mod election;
mod entries;
mod handover;
mod injected_bugs;
mod lease;
mod members;
mod message;
mod persistent_state;
mod receive;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{Config, ProgressState, RawNode, SnapshotStatus, StateRole};
use seriatim_wal::{ImageFailed, Log, LooseGroup, Lsn, Poisoned, SequencerId, Storage};

pub use bootstrap::FoundError;
pub use changes::{ChangeRefusal, MemberStatus};
pub use injected_bugs::RaftBug;
// Its former name.
#[doc(hidden)]
pub use injected_bugs::RaftBug as RaftPlant;
pub use lease::{LEASE, PROMISE};
pub use members::{Change, Member, MemberId, Members};
pub use persistent_state::{
    Forgetful, KIND_ENTRY, KIND_VOTE, Malformed, MemberRecord, Memory, Reach, Standpoint, state_of,
};

use crate::stall::{Activity, StallDetector};
use crate::two_phase::{Prepared, Tail, Term};
use disk::CLOSE_AFTER;
use election::Election;
use handover::{Handover, UNLESS_STALLED};
use injected_bugs::After;
use lease::Lease;
use message::Said;
use persistent_state::{Ballot, Section, put_entry};

/// How often the core is told that time passes: 50 ms.
pub const TICK: Duration = Duration::from_millis(50);
/// Ticks without a leader after which the core helps another one to the lead; [`PROMISE`] is looked at besides, and is exact.
const FORGOTTEN_TICKS: usize = 10;
/// Ticks without a leader until a member stands for election, at least: two more, since others may have heard the leader a
/// moment later and count from another moment, and a member that is refused waits as long again.
const ELECTION_TICKS: usize = 12;
/// … and at most. Each draws anew, so that two do not get in each other's way for ever.
const ELECTION_TICKS_MAX: usize = 17;
/// Ticks between heartbeats.
const HEARTBEAT_TICKS: usize = 2;
/// Bytes of entries in one message, but for a single larger one.
const MESSAGE_BYTES: u64 = 1 << 20;
/// Messages with entries that may be under way to a member.
const MESSAGES_UNDER_WAY: usize = 64;
/// A member that was sent the state and says nothing for so long is sent it again: 10 s, and a second for each 10 MB.
const STATE_TAKES: Duration = Duration::from_secs(10);
const STATE_BYTES_A_SECOND: u64 = 10_000_000;

/// How a member takes part.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RaftOptions {
    /// A group counts only when members in two racks have it. While the other racks are away nothing is committed.
    /// Default false.
    pub two_racks: bool,
    /// A planted bug, for simulations that have to find it.
    #[doc(hidden)]
    pub plant: Option<RaftBug>,
}

/// What a member is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// It takes what this member says, or nobody leads that it knows of.
    Follows(Option<MemberId>),
    /// It was chosen, and what was agreed before is not all published yet.
    Elected,
    /// It leads and may serve.
    Leads(Term),
}

/// What [`QuorumMember::on_commit`] found besides groups.
enum Delivery {
    Entry(Entry),
    /// The state of another member took the place of the log up to here.
    State(Section, Bytes, Lsn),
}

/// A write to the local log that is still to be started.
enum Write {
    Record(u8, Vec<u8>),
    /// The state of another member, with the entry that it stands at.
    State(u64, Bytes),
}

/// What the core asked for, until the disk has what belongs to it.
struct Work {
    number: u64,
    /// The last record of it.
    lsn: Lsn,
    /// The state that is part of it.
    state: Option<u64>,
    /// It changes epoch or vote.
    is_vote: bool,
    messages: Vec<Message>,
}

/// Whose image the log is saving.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Saving {
    Nothing,
    /// One that the caller asked for.
    Own,
    /// That of another member, up to this entry.
    State(u64),
}

/// A member; see the head of this file.
pub struct Raft<S: Storage> {
    id: MemberId,
    store: SequencerId,
    log: Log<S>,
    core: RawNode<entries::Entries>,
    options: RaftOptions,
    members: Members,
    /// The record that says that they were agreed on.
    members_at: Lsn,
    /// The entry that changed the members last.
    members_since: u64,
    voters: Vec<MemberId>,
    rng: fastrand::Rng,
    /// The open group, and the one that was committed last.
    open: LooseGroup,
    group: Option<Bytes>,
    /// The state of another member that the caller has to take over.
    state: Option<Bytes>,
    /// What was handed to the members, as which entry.
    prepared: Option<(u64, Prepared)>,
    /// Where the groups end that were handed out.
    tail: Tail,
    applied: (u64, u64),
    applied_lsn: Lsn,
    deliveries: VecDeque<Delivery>,
    /// The state of another member that is on disk, while something that came with it is not.
    arrived: Option<Delivery>,
    writes: VecDeque<Write>,
    /// Bytes of the records among them.
    unwritten_bytes: usize,
    works: VecDeque<Work>,
    /// The number that the next record of the local log gets.
    next_lsn: Lsn,
    /// The state up to this entry is in place.
    installed: u64,
    saving: Saving,
    saved: Option<Result<Lsn, ImageFailed>>,
    outbox: Vec<(MemberId, Said)>,
    /// Who was sent the state, and until when an answer is waited for.
    sent_states: Vec<(MemberId, Duration)>,
    /// Who leads and where it is reached, as it says itself.
    leader: Option<(MemberId, String)>,
    heard: Vec<(MemberId, Duration)>,
    lease: Lease,
    /// Until then nobody else is helped to the lead.
    promised_until: Duration,
    /// Epoch and vote as they were last written.
    ballot: (u64, u64),
    /// How much is agreed by the last vote that was written.
    written_commit: u64,
    /// Of the core as it was last looked at: epoch and role.
    seen: (u64, StateRole),
    election_ticks: usize,
    ticked: Duration,
    now: Duration,
    durable_at: Duration,
    /// Epoch of the last entry that was committed while this member led.
    served_term: u64,
    /// Times the writes to the local log.
    disk: StallDetector,
    election: Election,
    handover: Handover,
}

impl<S: Storage> Raft<S> {
    /// Takes part again, with what the log remembers. The caller has the state of the image, and is handed everything that
    /// was committed after it.
    ///
    /// # Errors
    /// If the directory is none of a member.
    pub fn start(mut log: Log<S>, memory: Memory, options: RaftOptions, now: Duration) -> Result<Raft<S>, Forgetful> {
        let id = memory.member()?.ok_or(Forgetful)?;
        let section = memory.section.clone().ok_or(Forgetful)?;
        let (hard, ballot) = (memory.hard_state(section.applied.0), (memory.ballot.term, memory.ballot.vote));
        let written_commit = memory.ballot.commit;
        let mut entries = memory.entries;
        entries.hard = hard;
        injected_bugs::tamper_with_entries(options, &mut entries);
        entries.conf = section.members.conf_state();
        let config = Config {
            id,
            election_tick: FORGOTTEN_TICKS,
            min_election_tick: ELECTION_TICKS,
            max_election_tick: ELECTION_TICKS_MAX,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied: section.applied.0,
            max_size_per_msg: MESSAGE_BYTES,
            max_inflight_msgs: MESSAGES_UNDER_WAY,
            check_quorum: true,
            pre_vote: true,
            // Members learn with the next group or heartbeat what was committed: nobody asks them before.
            skip_bcast_commit: true,
            ..Config::default()
        };
        let quiet = slog::Logger::root(slog::Discard, slog::o!());
        let core = RawNode::new(&config, entries, &quiet).expect("settings that agree with each other");
        let rng = fastrand::Rng::with_seed(log.random());
        let mut member = Raft {
            id,
            store: log.store(),
            next_lsn: log.appended().plus(1),
            applied_lsn: Lsn::ZERO,
            log,
            core,
            options,
            voters: section.members.voters().collect(),
            members: section.members,
            members_at: Lsn::ZERO,
            members_since: 0,
            rng,
            open: LooseGroup::default(),
            group: None,
            state: None,
            prepared: None,
            tail: section.tail,
            applied: section.applied,
            deliveries: VecDeque::new(),
            arrived: None,
            writes: VecDeque::new(),
            unwritten_bytes: 0,
            works: VecDeque::new(),
            installed: section.applied.0,
            saving: Saving::Nothing,
            saved: None,
            outbox: Vec::new(),
            sent_states: Vec::new(),
            leader: None,
            heard: Vec::new(),
            lease: Lease::default(),
            // What was promised before the start is not known any more.
            promised_until: now + PROMISE,
            ballot,
            written_commit,
            seen: (0, StateRole::Follower),
            election_ticks: ELECTION_TICKS,
            ticked: now,
            now,
            durable_at: now,
            served_term: 0,
            disk: StallDetector::default(),
            election: Election::default(),
            handover: Handover::default(),
        };
        member.assign_racks();
        if member.voters == [id] {
            let _ = member.core.campaign();
        }
        member.look();
        if member.seen.1 == StateRole::Leader {
            // There is nobody to whom it could have promised anything. An old image alone would not say so: where the log goes on
            // behind it others may have come, and the core stands for nothing before it knows.
            member.promised_until = now;
        }
        member.inject_bug(After::Start);
        Ok(member)
    }

    /// Its name.
    pub fn id(&self) -> MemberId {
        self.id
    }

    /// Who belongs to the cluster, as far as this member has applied it.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Whether this leader, and a majority of the members that it knows, would know them without it. Until then nobody may rely
    /// on a change: if this one were lost, the others would go by the members that there were before, and wait for those.
    pub fn has_saved_members(&self) -> bool {
        let knows = |voter: &&MemberId| {
            let others = self.core.raft.prs().get(**voter).map_or(0, |progress| progress.committed_index);
            **voter == self.id || others >= self.members_since
        };
        let leads = self.core.raft.state == StateRole::Leader;
        leads
            && self.log.durable() >= self.members_at
            && self.voters.iter().filter(knows).count() > self.voters.len() / 2
    }

    /// The local log.
    pub fn log(&self) -> &Log<S> {
        &self.log
    }

    /// The local log.
    pub fn log_mut(&mut self) -> &mut Log<S> {
        &mut self.log
    }

    /// What it is doing.
    pub fn standing(&self) -> Standing {
        let core = &self.core.raft;
        match core.state {
            StateRole::Leader if self.served_term == core.term => Standing::Leads(Term(core.term)),
            StateRole::Leader => Standing::Elected,
            _ => Standing::Follows(Some(core.leader_id).filter(|id| *id != raft::INVALID_ID)),
        }
    }

    /// The epoch it is in.
    pub fn epoch(&self) -> Term {
        Term(self.core.raft.term)
    }

    /// When the last group was committed that was handed out, ms since the Unix epoch; 0 if there was none.
    pub fn last_commit_time_ms(&self) -> u64 {
        self.tail.commit_time_ms
    }

    /// The last entry that is committed and the last that was handed out.
    pub fn positions(&self) -> (u64, u64) {
        (self.core.raft.raft_log.committed, self.applied.0)
    }

    /// Epoch and content of an entry that this member has in memory: for simulations, which compare members.
    #[doc(hidden)]
    pub fn entry(&self, index: u64) -> Option<(u64, &[u8])> {
        self.core.store().get(index).map(|entry| (entry.term, &entry.data[..]))
    }

    /// Who leads and where the members reach it, if this one lacks the entry that took it in: it has to be answered all the same.
    pub fn unknown_leader(&self) -> Option<&(MemberId, String)> {
        self.leader.as_ref().filter(|(leader, _)| self.members.get(*leader).is_none())
    }

    /// Time passes, and whatever can be done without waiting is done. To be called every turn, at least every [`TICK`]; `now` is
    /// a look at a clock that never goes back.
    ///
    /// # Errors
    /// If the log is poisoned.
    pub fn drive(&mut self, now: Duration) -> Result<(), Poisoned> {
        self.now = self.now.max(now);
        self.tick();
        self.send_states_again();
        self.work()
    }

    /// How long until [`Raft::drive`] has something to do, if nothing happens.
    pub fn due_in(&self, now: Duration) -> Duration {
        let tick = (self.ticked + TICK).saturating_sub(now);
        let closing = self.wants_closing().then(|| (self.durable_at + CLOSE_AFTER).saturating_sub(now));
        closing.map_or(tick, |closing| tick.min(closing))
    }

    /// Hands out what is to be sent. `send` says false if a message is lost for certain.
    pub fn send(&mut self, mut send: impl FnMut(MemberId, Vec<u8>) -> bool) {
        for (to, said) in std::mem::take(&mut self.outbox) {
            let state = match &said {
                Said::Core { message, .. } if message.msg_type == MessageType::MsgSnapshot => {
                    Some(message.get_snapshot().data.len() as u64)
                }
                _ => None,
            };
            let Some(bytes) = said.encode() else { continue };
            let is_sent = send(to, bytes);
            match state {
                // Who waits for a state that does not come is sent nothing else.
                Some(_) if !is_sent => self.core.report_snapshot(to, SnapshotStatus::Failure),
                Some(bytes) => {
                    let takes = STATE_TAKES + Duration::from_secs(bytes / STATE_BYTES_A_SECOND);
                    self.sent_states.retain(|(member, _)| *member != to);
                    self.sent_states.push((to, self.now + takes));
                }
                None if !is_sent => self.core.report_unreachable(to),
                None => {}
            }
        }
    }

    fn send_states_again(&mut self) {
        if self.sent_states.is_empty() {
            return;
        }
        let (now, core) = (self.now, &mut self.core);
        self.sent_states.retain(|(member, until)| {
            let waits = core.raft.prs().get(*member).is_some_and(|progress| progress.state == ProgressState::Snapshot);
            if waits && now >= *until {
                core.report_snapshot(*member, SnapshotStatus::Failure);
            }
            waits && now < *until
        });
        if self.sent_states.is_empty() {
            self.core.mut_store().withdraw_offer();
        }
    }

    fn tick(&mut self) {
        if self.now < self.ticked + TICK {
            return;
        }
        // Time that passed while nobody looked is not made up for: others had no chance to be heard in it.
        self.ticked = (self.ticked + TICK).max(self.now.saturating_sub(TICK / 2));
        if self.defers_campaign() {
            return;
        }
        self.core.tick();
        self.look();
    }

    /// Notes what became of epoch and role.
    fn look(&mut self) {
        let core = &self.core.raft;
        let seen = (core.term, core.state);
        if seen != self.seen {
            self.election_ticks = self.rng.usize(ELECTION_TICKS..ELECTION_TICKS_MAX);
            // What was prepared under another token is the log's to decide, and what was not handed out is nobody's.
            (self.prepared, self.open) = (None, LooseGroup::default());
            self.handover = Handover::default();
            if seen.1 == StateRole::Candidate {
                self.election.campaign = (seen.0, self.now);
            }
            if seen.1 == StateRole::Leader {
                self.lease.begin();
                self.inject_bug(After::Election);
                tracing::info!("member {} was chosen to lead, token {}", self.id, seen.0);
            } else if self.seen.1 == StateRole::Leader {
                self.lease.end();
                tracing::info!("member {} leads no more; its token was {}", self.id, self.seen.0);
            }
            self.seen = seen;
        }
        // The core has drawn its own, by dice that no seed knows.
        self.core.raft.set_randomized_election_timeout(self.election_ticks);
    }

    /// Whether nobody else can lead at this moment: what was asked for before `now` may be answered from here.
    pub fn holds_lease(&self, now: Duration) -> bool {
        // Who votes alone has nobody to ask.
        self.core.raft.state == StateRole::Leader && (self.voters == [self.id] || self.lease.holds(now))
    }

    /// The clock may have stood still for a while: nothing rests on what it says until members have answered anew.
    pub fn doubt_clock(&mut self) {
        self.lease.interrupt();
    }

    /// Asks the members whether this one still leads. [`Raft::confirmed`] reaches the number when a majority has said so.
    pub fn ask_who_leads(&mut self) -> u64 {
        let is_under_way = self.lease.confirmed() < self.lease.last_round();
        if is_under_way && self.outbox.iter().any(|(_, said)| matches!(said, Said::Hear { .. })) {
            return self.lease.last_round();
        }
        let round = self.lease.send(self.now, false);
        let term = self.core.raft.term;
        for voter in self.voters.iter().filter(|voter| **voter != self.id) {
            self.outbox.push((*voter, Said::Hear { term, round }));
        }
        self.lease.count(&self.voters, self.id);
        round
    }

    /// The last round that a majority has answered.
    pub fn confirmed(&self) -> u64 {
        if self.core.raft.state == StateRole::Leader { self.lease.confirmed() } else { 0 }
    }

    /// Does what can be done: asks the core for work, starts writes, takes what is durable.
    fn work(&mut self) -> Result<(), Poisoned> {
        loop {
            let any = self.take_work() | self.write()? | self.take_durable()?;
            self.disk.sample(Activity::of_log(&self.log), self.now);
            if !any {
                self.time_followers();
                return Ok(());
            }
        }
    }

    fn take_work(&mut self) -> bool {
        if !self.core.has_ready() {
            return false;
        }
        let mut ready = self.core.ready();
        let now = self.now;
        let messages = ready.take_messages();
        self.post(messages, now);
        let mut work =
            Work { number: ready.number(), lsn: Lsn::ZERO, state: None, is_vote: false, messages: Vec::new() };
        let ballot = self.ballot_now();
        work.is_vote = (ballot.term, ballot.vote) != self.ballot;
        self.ballot = (ballot.term, ballot.vote);
        if !ready.snapshot().is_empty() {
            let metadata = ready.snapshot().get_metadata();
            let index = metadata.index;
            // Until the state is on disk nothing of it is agreed as far as this directory knows.
            let ballot = Ballot { commit: self.written_commit, ..ballot };
            self.core.mut_store().restart_at((index, metadata.term));
            // One that the image covers; the one behind it follows with what is written next.
            for _ in 0..2 {
                work.lsn = self.write_later(KIND_VOTE, ballot.encode());
            }
            self.writes.push_back(Write::State(index, ready.snapshot().data.clone()));
            work.state = Some(index);
        }
        let entries = ready.take_entries();
        for entry in &entries {
            let lsn = self.write_later(KIND_ENTRY, put_entry(entry));
            let follows = self.core.mut_store().put(entry.clone(), lsn);
            assert!(follows, "entry {} does not follow {}", entry.index, self.core.store().last());
        }
        if !entries.is_empty() || work.is_vote {
            let ballot = if work.state.is_some() { Ballot { commit: self.written_commit, ..ballot } } else { ballot };
            self.written_commit = ballot.commit;
            work.lsn = self.write_later(KIND_VOTE, ballot.encode());
        }
        let committed = ready.take_committed_entries();
        work.messages = ready.take_persisted_messages();
        // That a member hears its leader is true whatever its disk does.
        if !work.is_vote && !self.works.iter().any(|work| work.is_vote) {
            let (heard, others) = std::mem::take(&mut work.messages)
                .into_iter()
                .partition(|message| message.msg_type == MessageType::MsgHeartbeatResponse);
            work.messages = others;
            self.post(heard, now);
        }
        self.core.advance_append_async(ready);
        self.works.push_back(work);
        self.deliveries.extend(committed.into_iter().map(Delivery::Entry));
        self.inject_bug(After::Ready);
        true
    }

    fn ballot_now(&self) -> Ballot {
        let core = &self.core.raft;
        let ballot = Ballot { member: self.id, term: core.term, vote: core.vote, commit: core.raft_log.committed };
        injected_bugs::tamper_with_ballot(self.options, ballot)
    }

    fn post(&mut self, messages: Vec<Message>, now: Duration) {
        let mut round = 0;
        for mut message in messages {
            if message.msg_type == MessageType::MsgTimeoutNow && self.handover.is_optional {
                message.context = Bytes::from_static(UNLESS_STALLED);
            }
            let is_heartbeat = message.msg_type == MessageType::MsgHeartbeat;
            if is_heartbeat && round == 0 {
                round = self.lease.send(now, true);
            }
            let round = if is_heartbeat { round } else { 0 };
            let (to, term) = (message.to, message.term);
            self.outbox.push((to, Said::Core { message: Box::new(message), round }));
            let lags = |to| self.core.raft.prs().get(to).is_some_and(|other| other.state != ProgressState::Replicate);
            if is_heartbeat
                && lags(to)
                && let Some(myself) = self.members.get(self.id)
            {
                self.outbox.push((to, Said::Here { term, peers: myself.peers.clone() }));
            }
        }
    }

    /// Somebody has to be sent the whole state: see [`Raft::offer_state`].
    pub fn wants_state(&self) -> bool {
        self.core.raft.state == StateRole::Leader && self.core.store().wants_offer()
    }

    /// The state up to and with the last group that was handed out, for members that lack entries which are gone.
    pub fn offer_state(&mut self, state: &[u8]) {
        let image = self.section().image(state);
        let (applied, conf) = (self.applied, self.members.conf_state());
        self.core.mut_store().offer(applied, conf, image.into());
    }

    /// The state of another member that takes the place of the caller's, with all that was agreed up to there.
    pub fn take_state(&mut self) -> Option<Bytes> {
        self.state.take()
    }

    fn section(&self) -> Section {
        Section { applied: self.applied, tail: self.tail, members: self.members.clone() }
    }
}

fn is_group(entry: &Entry) -> bool {
    entry.entry_type == EntryType::EntryNormal && !entry.data.is_empty()
}
