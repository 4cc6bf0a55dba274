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
//! - Entries are delivered to the caller once each, in order, when a majority *and* this member have them on disk.
//! - A leader serves only after an entry of its own term is committed. By then it has published every earlier commit.
//! - One group is in flight at a time, while the next one fills.

mod bootstrap;
mod catch_up;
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
use seriatim_wal::{DetachedGroup, ImageFailed, Log, Lsn, Poisoned, SequencerId, Storage};

pub use bootstrap::FoundError;
pub use catch_up::NotCaughtUp;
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
use catch_up::CatchUp;
use disk::CLOSE_AFTER;
use election::Election;
use handover::{Handover, UNLESS_STALLED};
use injected_bugs::After;
use lease::Lease;
use message::PeerMessage;
use persistent_state::{Ballot, Section, put_entry};

/// Interval of the core's logical clock: 50 ms.
pub const TICK: Duration = Duration::from_millis(50);
/// Ticks without a leader after which the core grants votes. The exact limit, [`PROMISE`], is checked as well.
const LEADER_TIMEOUT_TICKS: usize = 10;
/// Minimum election timeout. It is two ticks longer, because other members may have received the last heartbeat later
/// and tick at other moments, and a refused candidate waits for a whole timeout again.
const ELECTION_TICKS: usize = 12;
/// Upper bound of the election timeout. Each timeout is random, so that split votes do not repeat for ever.
const ELECTION_TICKS_MAX: usize = 17;
/// Ticks between heartbeats.
const HEARTBEAT_TICKS: usize = 2;
/// Maximum bytes of entries per message, unless a single entry is larger.
const MESSAGE_BYTES: u64 = 1 << 20;
/// Maximum number of append messages in flight to one member.
const MESSAGES_IN_FLIGHT: usize = 64;
/// Time after which an unacknowledged image is sent again: 10 s, plus a second per 10 MB.
const IMAGE_TIMEOUT: Duration = Duration::from_secs(10);
const IMAGE_BYTES_PER_SECOND: u64 = 10_000_000;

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

/// A committed item waiting for delivery to the caller.
enum Delivery {
    Entry(Entry),
    /// The leader's image, which replaces the local log up to this LSN.
    State(Section, Bytes, Lsn),
}

/// A write to the local log that is still to be started.
enum Write {
    Record(u8, Vec<u8>),
    /// The leader's image, with the index of its last entry.
    State(u64, Bytes),
}

/// A `Ready` of the core whose writes are not durable yet.
struct PendingReady {
    number: u64,
    /// Its last record.
    lsn: Lsn,
    /// Index of its image, if it has one.
    state: Option<u64>,
    /// Whether it changes term or vote.
    is_vote: bool,
    messages: Vec<Message>,
}

/// The image that the log is saving.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Saving {
    Nothing,
    /// One that the caller asked for.
    Own,
    /// The leader's, up to this entry.
    State(u64),
}

/// A cluster member; see [`crate::raft`].
pub struct Raft<S: Storage> {
    id: MemberId,
    store: SequencerId,
    log: Log<S>,
    core: RawNode<entries::Entries>,
    options: RaftOptions,
    members: Members,
    /// The local record that marks the last membership change as committed.
    members_at: Lsn,
    /// Index of the last membership change.
    members_since: u64,
    voters: Vec<MemberId>,
    rng: fastrand::Rng,
    /// The open group, and the one that was committed last.
    open: DetachedGroup,
    group: Option<Bytes>,
    /// A received image that the caller has yet to load.
    state: Option<Bytes>,
    /// The group in flight, with its entry index.
    prepared: Option<(u64, Prepared)>,
    /// The end of the delivered groups.
    tail: Tail,
    applied: (u64, u64),
    applied_lsn: Lsn,
    deliveries: VecDeque<Delivery>,
    /// A received image that is durable while other writes of its `Ready` are not.
    arrived: Option<Delivery>,
    writes: VecDeque<Write>,
    /// Bytes of the records in `writes`.
    unwritten_bytes: usize,
    pending_readies: VecDeque<PendingReady>,
    /// LSN of the next record of the local log.
    next_lsn: Lsn,
    /// Index of the last installed image.
    installed: u64,
    saving: Saving,
    saved: Option<Result<Lsn, ImageFailed>>,
    outbox: Vec<(MemberId, PeerMessage)>,
    /// Members that were sent an image, each with the deadline for its acknowledgement.
    sent_states: Vec<(MemberId, Duration)>,
    /// ID and peer address that the leader has announced.
    leader: Option<(MemberId, String)>,
    heard: Vec<(MemberId, Duration)>,
    lease: Lease,
    /// Vote requests are ignored until this time.
    promised_until: Duration,
    /// Term and vote as last written.
    ballot: (u64, u64),
    /// Commit index in the last vote record.
    written_commit: u64,
    /// Term and role of the core as last observed.
    seen: (u64, StateRole),
    election_ticks: usize,
    ticked: Duration,
    now: Duration,
    durable_at: Duration,
    /// Term of the last entry that was committed while this member was the leader.
    served_term: u64,
    /// Times the writes to the local log.
    disk: StallDetector,
    election: Election,
    handover: Handover,
    catch_up: CatchUp,
}

impl<S: Storage> Raft<S> {
    /// Starts a member from its recovered state. The caller has loaded the image, and is delivered every later commit.
    ///
    /// # Errors
    /// If the directory does not belong to a member.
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
            open: DetachedGroup::default(),
            group: None,
            state: None,
            prepared: None,
            tail: section.tail,
            applied: section.applied,
            deliveries: VecDeque::new(),
            arrived: None,
            writes: VecDeque::new(),
            unwritten_bytes: 0,
            pending_readies: VecDeque::new(),
            installed: section.applied.0,
            saving: Saving::Nothing,
            saved: None,
            outbox: Vec::new(),
            sent_states: Vec::new(),
            leader: None,
            heard: Vec::new(),
            lease: Lease::default(),
            // Promises are not persisted: assume that one was made just before the restart.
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
            catch_up: CatchUp::default(),
        };
        member.assign_racks();
        if member.voters == [id] {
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
        &self.members
    }

    /// Whether this leader has persisted, and a majority of the voters knows, that the current membership is committed.
    /// Do not rely on a change before that: if the leader failed, the others would wait for a majority of the old
    /// membership.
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

    /// Former name of [`Raft::term`].
    #[deprecated(note = "renamed to `term`")]
    pub fn epoch(&self) -> Term {
        self.term()
    }

    /// Commit time of the last delivered group, in ms since the Unix epoch; 0 if there was none.
    pub fn last_commit_time_ms(&self) -> u64 {
        self.tail.commit_time_ms
    }

    /// The commit index and the applied index.
    pub fn positions(&self) -> (u64, u64) {
        (self.core.raft.raft_log.committed, self.applied.0)
    }

    /// Term and data of an entry in memory, for simulations that compare members.
    #[doc(hidden)]
    pub fn entry(&self, index: u64) -> Option<(u64, &[u8])> {
        self.core.store().get(index).map(|entry| (entry.term, &entry.data[..]))
    }

    /// The leader's ID and peer address, if this member lacks the entry that added the leader. Replies must still reach
    /// it.
    pub fn unknown_leader(&self) -> Option<&(MemberId, String)> {
        self.leader.as_ref().filter(|(leader, _)| self.members.get(*leader).is_none())
    }

    /// Advances time and does all work that needs no waiting. Call it every turn, and at least every [`TICK`]. `now` is
    /// monotonic time.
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

    /// Passes the outgoing messages to `send`, which returns false if a message is certainly lost.
    pub fn send(&mut self, mut send: impl FnMut(MemberId, Vec<u8>) -> bool) {
        for (to, peer_message) in std::mem::take(&mut self.outbox) {
            let state = match &peer_message {
                PeerMessage::Core { message, .. } if message.msg_type == MessageType::MsgSnapshot => {
                    Some(message.get_snapshot().data.len() as u64)
                }
                _ => None,
            };
            let Some(bytes) = peer_message.encode() else { continue };
            let is_sent = send(to, bytes);
            match state {
                // The core sends a member nothing else while an image is outstanding.
                Some(_) if !is_sent => self.core.report_snapshot(to, SnapshotStatus::Failure),
                Some(bytes) => {
                    let takes = IMAGE_TIMEOUT + Duration::from_secs(bytes / IMAGE_BYTES_PER_SECOND);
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
        // Missed ticks are skipped: no messages could be received during the pause either.
        self.ticked = (self.ticked + TICK).max(self.now.saturating_sub(TICK / 2));
        if self.defers_campaign() {
            return;
        }
        self.core.tick();
        self.observe_role();
    }

    /// Handles a change of the core's term or role.
    fn observe_role(&mut self) {
        let core = &self.core.raft;
        let seen = (core.term, core.state);
        if seen != self.seen {
            self.election_ticks = self.rng.usize(ELECTION_TICKS..ELECTION_TICKS_MAX);
            // The next leader decides the fate of the group in flight. The open group was never sent, and is dropped.
            (self.prepared, self.open) = (None, DetachedGroup::default());
            (self.handover, self.catch_up) = Default::default();
            if seen.1 == StateRole::Candidate {
                self.election.campaign = (seen.0, self.now);
            }
            if seen.1 == StateRole::Leader {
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
        self.core.raft.set_randomized_election_timeout(self.election_ticks);
    }

    /// Whether no other member can be the leader at `now`. If so, requests read before `now` may be answered locally.
    pub fn holds_lease(&self, now: Duration) -> bool {
        now < self.lease_until()
    }

    /// The time at which [`Raft::holds_lease`] stops being true, unless the lease is renewed or given up.
    pub fn lease_until(&self) -> Duration {
        match self.core.raft.state {
            // A sole voter needs no lease.
            StateRole::Leader if self.voters == [self.id] => Duration::MAX,
            StateRole::Leader => self.lease.until(),
            _ => Duration::ZERO,
        }
    }

    /// Suspends the lease until a majority answers a new heartbeat. Call it when the clock may have been stopped.
    pub fn doubt_clock(&mut self) {
        self.lease.interrupt();
    }

    /// Starts a round of leadership confirmation and returns its number. [`Raft::confirmed`] reaches that number when a
    /// majority has answered.
    pub fn ask_who_leads(&mut self) -> u64 {
        let is_under_way = self.lease.confirmed() < self.lease.last_round();
        if is_under_way
            && self.outbox.iter().any(|(_, peer_message)| matches!(peer_message, PeerMessage::ConfirmLeader { .. }))
        {
            return self.lease.last_round();
        }
        let round = self.lease.send(self.now, false);
        let term = self.core.raft.term;
        for voter in self.voters.iter().filter(|voter| **voter != self.id) {
            self.outbox.push((*voter, PeerMessage::ConfirmLeader { term, round }));
        }
        self.lease.count(&self.voters, self.id);
        round
    }

    /// The last round that a majority has answered.
    pub fn confirmed(&self) -> u64 {
        if self.core.raft.state == StateRole::Leader { self.lease.confirmed() } else { 0 }
    }

    /// Takes the core's `Ready`, starts writes and handles completed ones, until there is no more progress.
    fn work(&mut self) -> Result<(), Poisoned> {
        loop {
            let any = self.take_ready() | self.write()? | self.take_durable()?;
            self.disk.sample(Activity::of_log(&self.log), self.now);
            if !any {
                self.time_followers();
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
        let mut work =
            PendingReady { number: ready.number(), lsn: Lsn::ZERO, state: None, is_vote: false, messages: Vec::new() };
        let ballot = self.ballot_now();
        work.is_vote = (ballot.term, ballot.vote) != self.ballot;
        self.ballot = (ballot.term, ballot.vote);
        if !ready.snapshot().is_empty() {
            let metadata = ready.snapshot().get_metadata();
            let index = metadata.index;
            // The persisted commit index must not cover the image before the image is durable.
            let ballot = Ballot { commit: self.written_commit, ..ballot };
            self.core.mut_store().restart_at((index, metadata.term));
            // Two vote records: the image covers the first, and the second remains in the log after it.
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
        // A heartbeat response promises nothing about the log, so it need not wait for entries to be written.
        if !work.is_vote && !self.pending_readies.iter().any(|work| work.is_vote) {
            let (heard, others) = std::mem::take(&mut work.messages)
                .into_iter()
                .partition(|message| message.msg_type == MessageType::MsgHeartbeatResponse);
            work.messages = others;
            self.enqueue(heard, now);
        }
        self.core.advance_append_async(ready);
        self.pending_readies.push_back(work);
        self.deliveries.extend(committed.into_iter().map(Delivery::Entry));
        self.inject_bug(After::Ready);
        true
    }

    fn ballot_now(&self) -> Ballot {
        let core = &self.core.raft;
        let ballot = Ballot { member: self.id, term: core.term, vote: core.vote, commit: core.raft_log.committed };
        injected_bugs::tamper_with_ballot(self.options, ballot)
    }

    fn enqueue(&mut self, messages: Vec<Message>, now: Duration) {
        let mut round = 0;
        for mut message in messages {
            if message.msg_type == MessageType::MsgTimeoutNow && self.handover.is_optional {
                message.context = Bytes::from_static(UNLESS_STALLED);
            }
            let is_heartbeat = message.msg_type == MessageType::MsgHeartbeat;
            if is_heartbeat && round == 0 {
                round = self.lease.send(now, true);
            }
            if is_heartbeat {
                // For the follower's measurement of its lag: see `catch_up`.
                (message.index, message.reject) = (self.core.raft.raft_log.committed, !self.is_heard(message.to));
            }
            let round = if is_heartbeat { round } else { 0 };
            let (to, term) = (message.to, message.term);
            self.outbox.push((to, PeerMessage::Core { message: Box::new(message), round }));
            let lags = |to| self.core.raft.prs().get(to).is_some_and(|other| other.state != ProgressState::Replicate);
            if is_heartbeat
                && lags(to)
                && let Some(myself) = self.members.get(self.id)
            {
                self.outbox.push((to, PeerMessage::LeaderAddress { term, peers: myself.peers.clone() }));
            }
        }
    }

    /// Whether a member needs an image: see [`Raft::offer_state`].
    pub fn wants_state(&self) -> bool {
        self.core.raft.state == StateRole::Leader && self.core.store().wants_offer()
    }

    /// Supplies the state as of the last delivered group, for members that lack compacted entries.
    pub fn offer_state(&mut self, state: &[u8]) {
        let image = self.section().image(state);
        let (applied, conf) = (self.applied, self.members.conf_state());
        self.core.mut_store().offer(applied, conf, image.into());
    }

    /// Takes an image received from the leader. It replaces the caller's state.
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
