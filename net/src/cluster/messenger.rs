//! Passes messages between Raft and the transport, and keeps the transport's list of members up to date.

use seriatim_core::{FeedRecord, HistoryRecord};
use seriatim_engine::driver::GroupCommit;
use seriatim_engine::{Clock, Failure};
use seriatim_quorum::Term;
use seriatim_quorum::raft::{MemberId, Members as Membership, Raft, Standing};
use seriatim_wal::Storage;

use super::peers::Peers;
use crate::loop_clock::LoopClock;

pub(crate) struct Messenger {
    peers: Box<dyn Peers>,
    inbox: Vec<(MemberId, Vec<u8>)>,
    /// The membership last passed to `peers`.
    known: Membership,
    unknown_leader: Option<(MemberId, String)>,
    /// Servers that are not members yet, and are dialled to learn their release.
    candidates: Vec<(MemberId, String)>,
    feeds: Requirement,
    history: Requirement,
    /// This server would found a second cluster if its directory were lost, and has not warned of that yet.
    would_found: bool,
}

/// Kinds of records that members of earlier releases cannot replay.
#[derive(Default)]
struct Requirement {
    /// The log has such records, so only members that replay them are connected.
    is_in_force: bool,
    /// The last term whose inherited entries were searched for them.
    searched: Option<Term>,
}

impl Requirement {
    /// Whether it comes into force now: the state `is_using` such records, or this new leader would send one, which it has not
    /// applied yet, to a member that cannot replay it.
    fn begins<S: Storage>(
        &mut self,
        is_using: bool,
        member: &Raft<S>,
        replays: impl Fn(MemberId) -> Option<bool>,
        has_kind: fn(u8) -> bool,
    ) -> bool {
        if self.is_in_force {
            return false;
        }
        self.is_in_force = is_using
            || (member.standing() == Standing::Elected
                && member.members().iter().any(|other| replays(other.id) == Some(false))
                && self.searched.replace(member.term()) != Some(member.term())
                && member.has_undelivered(has_kind));
        self.is_in_force
    }
}

impl Messenger {
    pub(super) fn new(peers: Box<dyn Peers>, would_found: bool) -> Messenger {
        Messenger {
            peers,
            inbox: Vec::new(),
            known: Membership::default(),
            unknown_leader: None,
            candidates: Vec::new(),
            feeds: Requirement::default(),
            history: Requirement::default(),
            would_found,
        }
    }

    /// See [`Peers::replays_feeds`].
    pub fn replays_feeds(&self, member: MemberId) -> Option<bool> {
        self.peers.replays_feeds(member)
    }

    /// See [`Peers::replays_history`].
    pub fn replays_history(&self, member: MemberId) -> Option<bool> {
        self.peers.replays_history(member)
    }

    /// Whether a server that is to become a member can replay this cluster's feeds.
    pub fn replays_log(&self, member: MemberId) -> Option<bool> {
        if self.history.is_in_force { self.replays_history(member) } else { self.replays_feeds(member) }
    }

    /// Gives Raft the messages that have arrived, and the time.
    pub fn drive_raft<S: Storage>(
        &mut self,
        group_commit: &mut GroupCommit<S>,
        clock: &mut LoopClock<impl Clock>,
    ) -> Result<(), Failure> {
        let Messenger { peers, inbox, .. } = self;
        peers.receive(&mut |from, message| inbox.push((from, message)));
        // Read the clock after the messages: this member's lease promises count from now.
        let now = clock.monotonic();
        let member = group_commit.member_mut();
        if clock.leapt() {
            member.doubt_clock();
        }
        let times = clock.times();
        member.note_clock(times.clock_ms(), times.suspended());
        for (from, message) in inbox.drain(..) {
            group_commit.receive(from, &message, now);
        }
        for (to, message) in group_commit.history_messages(|id| peers.replays_history(id) == Some(true), now) {
            peers.send(to, message);
        }
        group_commit.member_mut().drive(now)?;
        Ok(())
    }

    /// Passes Raft's outgoing messages to the transport.
    pub fn send<S: Storage>(&mut self, group_commit: &mut GroupCommit<S>, candidates: Vec<(MemberId, String)>) {
        // Before the messages, which may hold a feed's first record.
        let (member, peers) = (group_commit.member(), &mut self.peers);
        if self.feeds.begins(group_commit.has_feeds(), member, |id| peers.replays_feeds(id), FeedRecord::has_kind) {
            peers.require_feeds();
        }
        if self.history.begins(
            group_commit.has_history(),
            member,
            |id| peers.replays_history(id),
            HistoryRecord::has_kind,
        ) {
            peers.require_history();
        }
        let member = group_commit.member_mut();
        let has_other_candidates = self.candidates != candidates;
        if has_other_candidates
            || self.known != *member.members()
            || self.unknown_leader.as_ref() != member.unknown_leader()
        {
            self.candidates = candidates;
            self.known = member.members().clone();
            self.unknown_leader = member.unknown_leader().cloned();
            let others = self.known.iter().filter(|other| other.id != member.id());
            let others = others.map(|other| (other.id, other.peers.clone()));
            let others: Vec<_> = others.chain(self.unknown_leader.clone()).collect();
            // A new member knows no others yet, and keeps the contacts that it was started with.
            if !others.is_empty() || has_other_candidates {
                if !others.is_empty() && std::mem::take(&mut self.would_found) {
                    tracing::warn!(
                        "this cluster now has other members: start this server with --join ADDR,ADDR from now on, and not with \
                         --cluster-init; if its directory were lost, it would create a second cluster"
                    );
                }
                self.peers.set_members(&[others, self.candidates.clone()].concat());
            }
        }
        member.send(|to, message| self.peers.send(to, message));
        group_commit.allow_slices(self.peers.all_read_slices());
    }
}
