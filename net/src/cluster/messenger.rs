//! Passes messages between Raft and the transport, and keeps the transport's list of members up to date.

use seriatim_engine::driver::GroupCommit;
use seriatim_engine::{Clock, Failure};
use seriatim_quorum::raft::{MemberId, Members as Membership};
use seriatim_wal::Storage;

use super::peers::Peers;
use crate::loop_clock::LoopClock;

pub(crate) struct Messenger {
    peers: Box<dyn Peers>,
    inbox: Vec<(MemberId, Vec<u8>)>,
    /// The membership last passed to `peers`.
    known: Membership,
    unknown_leader: Option<(MemberId, String)>,
    /// This server would found a second cluster if its directory were lost, and has not warned of that yet.
    would_found: bool,
}

impl Messenger {
    pub(super) fn new(peers: Box<dyn Peers>, would_found: bool) -> Messenger {
        Messenger { peers, inbox: Vec::new(), known: Membership::default(), unknown_leader: None, would_found }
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
        for (to, message) in group_commit.history_messages(|id| peers.is_connected(id), now) {
            peers.send(to, message);
        }
        group_commit.member_mut().drive(now)?;
        Ok(())
    }

    /// Passes Raft's outgoing messages to the transport.
    pub fn send<S: Storage>(&mut self, group_commit: &mut GroupCommit<S>) {
        let member = group_commit.member_mut();
        if self.known != *member.members() || self.unknown_leader.as_ref() != member.unknown_leader() {
            self.known = member.members().clone();
            self.unknown_leader = member.unknown_leader().cloned();
            let others = self.known.iter().filter(|other| other.id != member.id());
            let others = others.map(|other| (other.id, other.peers.clone()));
            let others: Vec<_> = others.chain(self.unknown_leader.clone()).collect();
            // A new member knows no others yet, and keeps the contacts that it was started with.
            if !others.is_empty() {
                if std::mem::take(&mut self.would_found) {
                    tracing::warn!(
                        "this cluster now has other members: start this server with --join ADDR,ADDR from now on, and not with \
                         --cluster-init; if its directory were lost, it would create a second cluster"
                    );
                }
                self.peers.set_members(&others);
            }
        }
        member.send(|to, message| self.peers.send(to, message));
    }
}
