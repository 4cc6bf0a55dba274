//! Passes messages between Raft and the transport, and keeps the transport's list of members up to date.

use seriatim_core::FeedRecord;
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
    requires_feeds: bool,
    /// The last term whose inherited entries were searched for records of feeds.
    searched: Option<Term>,
    /// This server would found a second cluster if its directory were lost, and has not warned of that yet.
    would_found: bool,
}

impl Messenger {
    pub(super) fn new(peers: Box<dyn Peers>, would_found: bool) -> Messenger {
        Messenger {
            peers,
            inbox: Vec::new(),
            known: Membership::default(),
            unknown_leader: None,
            candidates: Vec::new(),
            requires_feeds: false,
            searched: None,
            would_found,
        }
    }

    /// See [`Peers::replays_feeds`].
    pub fn replays_feeds(&self, member: MemberId) -> Option<bool> {
        self.peers.replays_feeds(member)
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
            member.receive(from, &message, now);
        }
        member.drive(now)?;
        Ok(())
    }

    /// Whether this new leader would send a feed's record, which it has not applied yet, to a member that cannot replay it.
    fn inherits_feeds<S: Storage>(&mut self, member: &Raft<S>) -> bool {
        member.standing() == Standing::Elected
            && member.members().iter().any(|other| self.peers.replays_feeds(other.id) == Some(false))
            && self.searched.replace(member.term()) != Some(member.term())
            && member.has_undelivered(FeedRecord::has_kind)
    }

    /// Passes Raft's outgoing messages to the transport.
    pub fn send<S: Storage>(&mut self, group_commit: &mut GroupCommit<S>, candidates: Vec<(MemberId, String)>) {
        // Before the messages, which may hold a feed's first record.
        if !self.requires_feeds && (group_commit.has_feeds() || self.inherits_feeds(group_commit.member())) {
            self.requires_feeds = true;
            self.peers.require_feeds();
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
