//! A cluster member that replicates the log with Raft.
//!
//! The consensus *core* is the `raft` crate, which has no disk, network or clock. This module connects it: a Raft entry
//! holds one group, entries are stored in the local log, a Raft snapshot is an image, and the caller transports
//! messages as bytes.
//!
//! ```text
//!  receive ──▶ core ──▶ work ──▶ messages that need no disk ─────────────▶ messages
//!  tick ─────▶   ▲        └────▶ writes ──▶ log ┄┄▶ durable ──▶ the others ──▶ ▲
//!                └──────────────────────────────────────┘
//!                         committed entries ──▶ on_commit, commit_2phase ──▶ the caller publishes
//! ```
//!
//! Invariants:
//! - A member sends an acknowledgement or a vote only when it is durable. A leader's messages promise nothing, so they
//!   need not wait for its disk.
//! - Entries are delivered to the caller once each, in order, when a majority *and* this member have them on disk. A received
//!   image replaces those that still wait.
//! - A leader serves only after an entry of its own term is committed. By then it has published every earlier commit.
//! - One group is in flight while the next one fills, or a few groups if the leader's volume is slow and takes several writes.

mod bootstrap;
mod catch_up;
mod changes;
mod clocks;
mod codec;
mod commit;
mod deliveries;
mod disk;
mod election;
mod entries;
mod handover;
mod injected_bugs;
mod lease;
mod members;
mod membership;
mod message;
mod offers;
mod peers;
mod persistent_state;
mod readmission;
mod receive;
mod rounds;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{Config, ProgressState, RawNode, StateRole};
use seriatim_wal::{DetachedGroup, GroupHeader, Log, Poisoned, SequencerId, Stamp, Storage};

pub use bootstrap::FoundError;
pub use catch_up::NotCaughtUp;
pub use changes::{ChangeRefusal, MemberStatus};
pub use deliveries::SharedGroup;
pub use injected_bugs::RaftBug;
pub use lease::{LEASE, PROMISE};
pub use members::{Change, Member, MemberId, Members};
pub use offers::LARGE_STATE_BYTES;
pub use persistent_state::{
    Forgetful, KIND_ENTRY, KIND_VOTE, Malformed, MemberRecord, Memory, Reach, Standpoint, state_of,
};

use crate::two_phase::Term;
use catch_up::CatchUp;
use clocks::Clocks;
use deliveries::{Deliveries, Delivery};
use disk::Disk;
use election::{ELECTION_TICKS, ELECTION_TICKS_MAX, Election};
use handover::{Handover, UNLESS_STALLED};
use injected_bugs::After;
use lease::Lease;
use membership::Membership;
use message::PeerMessage;
use peers::Peers;
use persistent_state::{Ballot, Section};
use rounds::Rounds;

/// Interval of the core's logical clock: 50 ms.
pub const TICK: Duration = Duration::from_millis(50);
/// Ticks without a leader after which the core grants votes. The exact limit, [`PROMISE`], is checked as well.
const LEADER_TIMEOUT_TICKS: usize = 10;
/// Ticks between heartbeats.
const HEARTBEAT_TICKS: usize = 2;
/// Maximum bytes of entries per message, unless a single entry is larger.
const MESSAGE_BYTES: u64 = 1 << 20;
/// Maximum number of append messages in flight to one member.
const MESSAGES_IN_FLIGHT: usize = 64;

/// Settings of a member.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RaftOptions {
    /// Commit a group only when members in two racks have it. Nothing commits while only one rack is reachable. Default
    /// false.
    pub two_racks: bool,
    /// An injected bug, for tests and simulations.
    #[doc(hidden)]
    pub plant: Option<RaftBug>,
}

/// The current role of a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// Not the leader. Holds the leader's ID, if it is known.
    Follows(Option<MemberId>),
    /// Elected, but entries of earlier terms are not all published yet.
    Elected,
    /// The leader, ready to serve.
    Leads(Term),
}

/// A cluster member; see [`crate::raft`].
pub struct Raft<S: Storage> {
    id: MemberId,
    store: SequencerId,
    core: RawNode<entries::Entries>,
    now: Duration,
    ticked: Duration,
    /// Term and role of the core as last observed.
    seen: (u64, StateRole),
    /// Term of the last entry that was committed while this member was the leader.
    served_term: u64,
    open: DetachedGroup,
    /// The groups in flight, the oldest first.
    prepared: VecDeque<commit::Proposal>,
    /// Vote requests are ignored until this time.
    promised_until: Duration,
    disk: Disk<S>,
    deliveries: Deliveries,
    membership: Membership,
    peers: Peers,
    rounds: Rounds,
    lease: Lease,
    election: Election,
    handover: Handover,
    catch_up: CatchUp,
    clocks: Clocks,
    readmission: readmission::Readmission,
    encoding: Option<offers::Encoding>,
    bug: Option<RaftBug>,
}

impl<S: Storage> Raft<S> {
    /// Starts a member from its recovered state. The caller has loaded the image, and is delivered every later commit.
    ///
    /// # Errors
    /// If the directory does not belong to a member.
    pub fn start(mut log: Log<S>, memory: Memory, options: RaftOptions, now: Duration) -> Result<Raft<S>, Forgetful> {
        let id = memory.member()?.ok_or(Forgetful)?;
        let section = memory.section.clone().ok_or(Forgetful)?;
        let hard = memory.hard_state(section.applied.0);
        let mut entries = memory.entries;
        entries.hard = hard;
        injected_bugs::tamper_with_entries(options.plant, &mut entries);
        entries.conf = section.members.conf_state();
        let config = Config {
            id,
            election_tick: LEADER_TIMEOUT_TICKS,
            min_election_tick: ELECTION_TICKS,
            max_election_tick: ELECTION_TICKS_MAX,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied: section.applied.0,
            max_size_per_msg: MESSAGE_BYTES,
            max_inflight_msgs: MESSAGES_IN_FLIGHT,
            check_quorum: true,
            pre_vote: true,
            // The next append or heartbeat carries the commit index. Followers serve no reads, so that is soon enough.
            skip_bcast_commit: true,
            ..Config::default()
        };
        let quiet = slog::Logger::root(slog::Discard, slog::o!());
        let core = RawNode::new(&config, entries, &quiet).expect("the Raft configuration is valid");
        let mut member = Raft {
            id,
            store: log.store(),
            core,
            now,
            ticked: now,
            seen: (0, StateRole::Follower),
            served_term: 0,
            open: DetachedGroup::default(),
            prepared: VecDeque::new(),
            encoding: None,
            // Promises are not persisted: assume that one was made just before the restart.
            promised_until: now + PROMISE,
            election: Election::new(log.random()),
            disk: Disk::new(log, memory.ballot, section.applied.0, now),
            deliveries: Deliveries::new(&section),
            membership: Membership::new(section.members, options.two_racks),
            peers: Peers::default(),
            rounds: Rounds::default(),
            lease: Lease::default(),
            handover: Handover::default(),
            catch_up: CatchUp::default(),
            clocks: Clocks::default(),
            readmission: readmission::Readmission::default(),
            bug: options.plant,
        };
        member.membership.assign_racks(&mut member.core);
        member.begin_readmission();
        if member.membership.is_sole_voter(id) && !member.readmission.is_under_way() {
            let _ = member.core.campaign();
        }
        member.observe_role();
        if member.seen.1 == StateRole::Leader {
            // A sole voter has promised nothing. The image alone does not prove that it is the sole voter: later
            // entries may add members, and the core does not campaign before it has applied them.
            member.promised_until = now;
        }
        member.inject_bug(After::Start);
        Ok(member)
    }

    /// This member's ID.
    pub fn id(&self) -> MemberId {
        self.id
    }

    /// The membership, as far as this member has applied it.
    pub fn members(&self) -> &Members {
        self.membership.members()
    }

    /// Whether this leader has persisted, and a majority of the voters knows, that the current membership is committed.
    /// Do not rely on a change before that: if the leader failed, the others would wait for a majority of the old
    /// membership.
    pub fn has_saved_members(&self) -> bool {
        self.core.raft.state == StateRole::Leader && self.membership.is_saved(&self.core, self.log().durable())
    }

    /// The local log.
    pub fn log(&self) -> &Log<S> {
        self.disk.log()
    }

    /// The local log.
    pub fn log_mut(&mut self) -> &mut Log<S> {
        self.disk.log_mut()
    }

    /// The current role.
    pub fn standing(&self) -> Standing {
        let core = &self.core.raft;
        match core.state {
            StateRole::Leader if self.served_term == core.term => Standing::Leads(Term(core.term)),
            StateRole::Leader => Standing::Elected,
            _ => Standing::Follows(Some(core.leader_id).filter(|id| *id != raft::INVALID_ID)),
        }
    }

    /// The current term.
    pub fn term(&self) -> Term {
        Term(self.core.raft.term)
    }

    /// Commit time of the last delivered group, in ms since the Unix epoch; 0 if there was none.
    pub fn last_commit_time_ms(&self) -> u64 {
        self.deliveries.tail().commit_time_ms
    }

    /// The commit index and the applied index.
    pub fn positions(&self) -> (u64, u64) {
        (self.core.raft.raft_log.committed, self.deliveries.applied().0)
    }

    /// Term and data of an entry in memory, for simulations that compare members.
    #[doc(hidden)]
    pub fn entry(&self, index: u64) -> Option<(u64, &[u8])> {
        self.core.store().get(index).map(|entry| (entry.term, &entry.data[..]))
    }

    /// The leader's ID and peer address, if this member lacks the entry that added the leader. Replies must still reach
    /// it.
    pub fn unknown_leader(&self) -> Option<&(MemberId, String)> {
        self.peers.announced_leader().filter(|(leader, _)| self.members().get(*leader).is_none())
    }

    /// Advances time and does all work that needs no waiting. Call it every turn, and at least every [`TICK`]. `now` is
    /// monotonic time.
    ///
    /// # Errors
    /// If the log is poisoned.
    pub fn drive(&mut self, now: Duration) -> Result<(), Poisoned> {
        self.now = self.now.max(now);
        self.tick();
        self.peers.send_states_again(&mut self.core, self.now);
        self.work()
    }

    /// How long until [`Raft::drive`] or [`Raft::start_round`] has something to do, if nothing happens.
    pub fn due_in(&self, now: Duration) -> Duration {
        let timers = [self.disk.closing_at(), self.rounds.due_at().filter(|_| self.awaits_round())];
        timers.into_iter().flatten().fold(self.ticked + TICK, Duration::min).saturating_sub(now)
    }

    /// Passes the outgoing messages to `send`, which returns false if a message is certainly lost.
    pub fn send(&mut self, send: impl FnMut(MemberId, Vec<u8>) -> bool) {
        self.finish_offer();
        self.peers.send(&mut self.core, self.now, send);
    }

    fn tick(&mut self) {
        if self.now < self.ticked + TICK {
            return;
        }
        // Missed ticks are skipped: no messages could be received during the pause either.
        self.ticked = (self.ticked + TICK).max(self.now.saturating_sub(TICK / 2));
        let is_bound = self.now < self.promised_until || self.disk.pending_readies() > 0 || self.awaits_image();
        self.end_readmission();
        let is_bound = is_bound || self.readmission.is_under_way();
        let is_sole_voter = self.membership.is_sole_voter(self.id);
        if self.election.defers_campaign(&mut self.core, self.disk.stalls(), is_bound, is_sole_voter, self.now) {
            return;
        }
        self.core.tick();
        self.observe_role();
    }

    /// Whether a received image is not delivered yet. A campaign would read the entries that it has replaced.
    fn awaits_image(&self) -> bool {
        self.deliveries.applied().0 < self.core.store().base.0
    }

    /// Handles a change of the core's term or role.
    fn observe_role(&mut self) {
        let core = &self.core.raft;
        let seen = (core.term, core.state);
        if seen != self.seen {
            self.election.restart(seen.0, seen.1, self.now);
            // The next leader decides the fate of the groups in flight. The open group was never sent, and is dropped.
            (self.prepared, self.open) = Default::default();
            (self.handover, self.catch_up) = Default::default();
            if seen.1 == StateRole::Leader {
                self.rounds.begin();
                self.lease.begin();
                self.inject_bug(After::Election);
                tracing::info!("member {} was elected leader, term {}", self.id, seen.0);
            } else if self.seen.1 == StateRole::Leader {
                self.lease.end();
                tracing::info!("member {} is no longer the leader; its term was {}", self.id, self.seen.0);
            }
            self.seen = seen;
        }
        // Overrides the core's own random timeout, which cannot be seeded.
        self.core.raft.set_randomized_election_timeout(self.election.ticks());
    }

    /// Whether no other member can be the leader at `now`, provided that the clocks run at about the same rate.
    pub fn holds_lease(&self, now: Duration) -> bool {
        now < self.lease_until()
    }

    /// The time at which [`Raft::holds_lease`] stops being true, unless the lease is renewed or given up.
    pub fn lease_until(&self) -> Duration {
        match self.core.raft.state {
            // A sole voter needs no lease.
            StateRole::Leader if self.is_sole_voter() => Duration::MAX,
            StateRole::Leader => self.lease.until(),
            _ => Duration::ZERO,
        }
    }

    /// Suspends the lease until a majority answers a new heartbeat. Call it when the clock may have been stopped.
    pub fn doubt_clock(&mut self) {
        self.lease.interrupt();
    }

    /// Whether no other member votes, so that no other member can become the leader without this one.
    pub fn is_sole_voter(&self) -> bool {
        self.membership.is_sole_voter(self.id)
    }

    /// Takes the core's `Ready`, starts writes and handles completed ones, until there is no more progress.
    fn work(&mut self) -> Result<(), Poisoned> {
        loop {
            let any = self.take_ready() | self.write()? | self.take_durable()?;
            self.disk.sample(self.now);
            if !any {
                self.handover.time_followers(&self.core, self.membership.voters(), self.now);
                return Ok(());
            }
        }
    }

    fn take_ready(&mut self) -> bool {
        if !self.core.has_ready() {
            return false;
        }
        let mut ready = self.core.ready();
        let now = self.now;
        let messages = ready.take_messages();
        self.enqueue(messages, now);
        let ballot = self.ballot_now();
        let unconditional = self.disk.queue_ready(&mut ready, ballot, self.core.mut_store());
        self.enqueue(unconditional, now);
        self.deliveries.extend(ready.take_committed_entries().into_iter().map(Delivery::Entry));
        self.core.advance_append_async(ready);
        self.inject_bug(After::Ready);
        true
    }

    /// Starts as many queued writes as the log accepts.
    fn write(&mut self) -> Result<bool, Poisoned> {
        let mut any = false;
        while self.disk.write_next()? {
            self.inject_bug(After::Write);
            any = true;
        }
        let stamp = |last: Stamp| {
            let newest = self.core.store().get(self.core.store().last()).filter(|entry| is_group(entry));
            let newest = newest.and_then(|entry| GroupHeader::of_loose(&entry.data, self.store).ok());
            Stamp { token: self.core.raft.term.max(last.token), ..newest.map_or(last, |header| header.stamp) }
        };
        Ok(any | self.disk.submit(self.now, stamp)?)
    }

    /// Takes the steps that waited for writes which are durable now.
    fn take_durable(&mut self) -> Result<bool, Poisoned> {
        let mut any = self.disk.poll(self.now)?;
        while let Some(ready) = self.disk.pop_durable() {
            self.core.on_persist_ready(ready.number);
            self.deliveries.extend(ready.image);
            self.enqueue(ready.messages, self.now);
            any = true;
        }
        Ok(any)
    }

    fn ballot_now(&self) -> Ballot {
        let core = &self.core.raft;
        let ballot = Ballot { member: self.id, term: core.term, vote: core.vote, commit: core.raft_log.committed };
        injected_bugs::tamper_with_ballot(self.bug, ballot)
    }

    fn enqueue(&mut self, messages: Vec<Message>, now: Duration) {
        let mut round = 0;
        for mut message in messages {
            if message.msg_type == MessageType::MsgTimeoutNow && self.handover.is_optional() {
                message.context = Bytes::from_static(UNLESS_STALLED);
            }
            let is_heartbeat = message.msg_type == MessageType::MsgHeartbeat;
            if is_heartbeat && round == 0 {
                round = self.rounds.start();
                self.lease.send(round, now);
            }
            if is_heartbeat {
                // For the follower's measurement of its lag: see `catch_up`.
                (message.index, message.reject) = (self.core.raft.raft_log.committed, !self.is_heard(message.to));
            }
            self.clocks.stamp(&mut message, now);
            let round = if is_heartbeat { round } else { 0 };
            let (to, term) = (message.to, message.term);
            self.peers.push(to, PeerMessage::Core { message: Box::new(message), round });
            let lags = |to| self.core.raft.prs().get(to).is_some_and(|other| other.state != ProgressState::Replicate);
            if is_heartbeat
                && lags(to)
                && let Some(myself) = self.members().get(self.id)
            {
                self.peers.push(to, PeerMessage::LeaderAddress { term, peers: myself.peers.clone() });
            }
        }
    }

    /// Takes an image received from the leader. It replaces the caller's state.
    pub fn take_state(&mut self) -> Option<Bytes> {
        self.deliveries.take_state()
    }

    fn section(&self) -> Section {
        Section { applied: self.deliveries.applied(), tail: self.deliveries.tail(), members: self.members().clone() }
    }
}

fn is_group(entry: &Entry) -> bool {
    entry.entry_type == EntryType::EntryNormal && !entry.data.is_empty()
}
