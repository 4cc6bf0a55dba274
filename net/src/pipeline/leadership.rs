//! The steps of a turn that involve the cluster's [`Leadership`].

use seriatim_core::Published;
use seriatim_engine::{Clock, Failure, Options};
use seriatim_quorum::Term;
use seriatim_quorum::raft::{MemberId, Raft};
use seriatim_wal::Storage;
use seriatim_wire::{ErrorCode, ErrorReply, Members, MembersChange, MembersRefusal, Request, reply};

use super::Pipeline;
use crate::cluster::leadership::{
    Departure, Leadership, RoleChange, address_of, address_of_leader, hand_over_if_stalled,
};
use crate::cluster::monitor::members;
use crate::cluster::peers::Peers;
use crate::request_handler::{AnyRequest, NO_ROUND};
use crate::transport::connection::{Connection, Phase};
use crate::transport::network::Network;

/// Deciding this many commits takes about as long as a round to a member nearby.
const COMMITS_OF_A_ROUND: usize = 64;

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    /// Attaches the transport to the other members. Until then a cluster member takes no part in Raft.
    ///
    /// # Errors
    /// If the transport's descriptor cannot be registered.
    ///
    /// # Panics
    /// If `options` has no cluster settings.
    pub fn meet(&mut self, peers: Box<dyn Peers>, options: &Options) -> std::io::Result<()> {
        if let Some(fd) = peers.wake_fd() {
            self.network.watch(fd)?;
        }
        self.cluster = Some(Box::new(Leadership::new(peers, options)));
        Ok(())
    }

    /// This member's ID; `None` on a standalone server.
    pub fn member_id(&self) -> Option<MemberId> {
        self.handler.group_commit.raft().map(|member| member.id())
    }

    /// This member's Raft state, its published state and, if it serves as leader, its term. For simulations, which
    /// compare members.
    #[doc(hidden)]
    pub fn inspect_member(&self) -> Option<(&Raft<S>, &Published, Option<Term>)> {
        let group_commit = &self.handler.group_commit;
        Some((group_commit.raft()?, group_commit.published(), self.cluster.as_ref()?.term()))
    }

    /// Whether a group is in flight that other voters have to store.
    pub(super) fn awaits_members(&self) -> bool {
        let group_commit = &self.handler.group_commit;
        group_commit.is_in_flight() && group_commit.raft().is_some_and(|raft| raft.members().voters().count() > 1)
    }

    /// Processes the messages of other members, and takes over or steps down as Raft requires.
    pub(super) fn step_cluster(&mut self) -> Result<(), Failure> {
        let Some(cluster) = &mut self.cluster else { return Ok(()) };
        cluster.messenger.drive_raft(&mut self.handler.group_commit, &mut self.clock)?;
        if cluster.term().is_none() && self.handler.group_commit.member().owes_answer() {
            // The leader's clients wait for this answer, and applying a group takes a while.
            self.send_to_members();
        }
        self.step(|this| hand_over_if_stalled(this.handler.group_commit.member_mut()), Self::around_handover);
        self.step(Self::update_role, Self::around_role)?;
        self.handler.group_commit.offer_state();
        if let Some(cluster) = &mut self.cluster {
            cluster.changes.answer(
                self.handler.group_commit.member(),
                &mut self.connections,
                self.clock.now().monotonic,
            );
        }
        self.handler.confirmation.note_confirmed(self.handler.group_commit.member().confirmed_round());
        self.send_to_members();
        Ok(())
    }

    /// Has the requests decided whose rounds are confirmed. If other input waits, they are answered before it is read: they
    /// have waited for a round trip already, and their clients can then work while this turn decides.
    #[inline]
    pub(super) fn answer_confirmed(&mut self) {
        if !self.handler.confirmation.has_paused() {
            return;
        }
        let resumed = Vec::from_iter(self.handler.confirmation.take_resumed());
        for id in &resumed {
            if let Some(connection) = self.connections.get_mut(*id) {
                connection.reading.start_waiting(self.clock.now().monotonic);
            }
        }
        if resumed.is_empty() || (self.connections.ready().is_empty() && !self.buffers.has_backlog()) {
            return self.connections.schedule(resumed);
        }
        // The paused ones need no read, and keep their places in the order of scans.
        let mut unread = self.connections.take_ready();
        let is_paused = |id: &mut _| self.connections.get_mut(*id).is_some_and(|other| other.reading.is_paused());
        let paused = Vec::from_iter(unread.extract_if(.., is_paused));
        self.connections.schedule(paused.into_iter().chain(resumed));
        self.step(Self::decide, Self::around_decide);
        // Before the replies, which would schedule a connection again whose full output they drain.
        self.connections.schedule(unread);
        self.reply();
    }

    fn update_role(&mut self) -> Result<(), Failure> {
        let Some(cluster) = &mut self.cluster else { return Ok(()) };
        let change = cluster.update_role(&mut self.handler.group_commit, &mut self.clock)?;
        self.change_role(change)
    }

    pub(super) fn change_role(&mut self, change: Option<RoleChange>) -> Result<(), Failure> {
        match change {
            Some(RoleChange::TookOver) => {
                let member = self.handler.group_commit.member();
                self.begin_run(&address_of(member, member.id()));
            }
            Some(RoleChange::Deposed) => self.step_down()?,
            None => {}
        }
        Ok(())
    }

    fn step_down(&mut self) -> Result<(), Failure> {
        self.recall();
        let Some(cluster) = &mut self.cluster else { return Ok(()) };
        let (member, options) = (self.handler.group_commit.member(), cluster.options().clone());
        cluster.changes.answer(member, &mut self.connections, self.clock.now().monotonic);
        let leader = address_of_leader(member);
        let shown = seriatim_core::text::escape(&leader);
        tracing::warn!("no longer the leader; current leader: {}", if leader.is_empty() { "unknown" } else { &shown });
        self.end_sliced();
        self.handler.group_commit.step_down(&options, |core| self.reports.core.replace(core));
        self.begin_run(&leader);
        self.handler.group_commit.follow(&options)
    }

    /// Redirects every authenticated connection to `leader` and closes it. Unanswered commits are in doubt.
    fn begin_run(&mut self, leader: &str) {
        self.handler.begin_run();
        self.large = Default::default();
        self.reports.core.replace(self.handler.group_commit.core());
        let mut connections: Vec<_> = self.connections.values().map(|connection| connection.id).collect();
        // Sorted, so that the order does not depend on the hash map.
        connections.sort_unstable();
        for id in connections {
            let Some(mut connection) = self.connections.remove(id) else { continue };
            // Its held replies are gone, also if it was already closing.
            connection.waiting = 0;
            connection.reading.set_paused(false);
            match connection.phase {
                Phase::Open if connection.is_tephra => self.end(&mut connection),
                Phase::Open => self.deny_with(&mut connection, 0, not_leader(leader)),
                Phase::New | Phase::Ending => {}
            }
            self.connections.put_back(connection);
        }
        self.resume_sessions();
        if let Some(gateway) = &mut self.tephra {
            gateway.begin_run(&mut self.handler.group_commit, self.clock.now());
        }
    }

    /// Determines how this member proves its lead for the requests that were just read.
    #[inline]
    pub(super) fn note_reads(&mut self) {
        let Some(cluster) = self.cluster.as_ref().filter(|cluster| cluster.term().is_some()) else { return };
        let (member, core) = (self.handler.group_commit.member(), self.handler.group_commit.core());
        let is_certain = cluster.certain_until(member) > self.clock.monotonic();
        let round = if is_certain { NO_ROUND } else { member.next_round() };
        self.handler.confirmation.note_reads(round, core.next_ticket());
    }

    /// Before the collected commits are decided: asks for the round that requests wait for. If the commits are many, the round
    /// starts at once and travels meanwhile. Otherwise it can leave together with their group.
    #[inline]
    pub(super) fn request_round(&mut self) {
        if self.cluster.is_some() && self.want_round() && self.collected.commits_len() >= COMMITS_OF_A_ROUND {
            self.send_group_and_round();
        }
    }

    /// Passes the rounds that any thread waits for to Raft. Returns whether one is not confirmed yet.
    fn want_round(&mut self) -> bool {
        let of_workers = self.workers.as_ref().map_or(NO_ROUND, |workers| workers.wanted_round());
        let member = self.handler.group_commit.member_mut();
        member.want_round(self.handler.confirmation.wanted().max(of_workers));
        member.awaits_round()
    }

    /// Starts the round that requests wait for, and sends it together with any group that was just submitted.
    #[inline]
    pub(super) fn send_group_and_round(&mut self) {
        if self.cluster.is_none() {
            return;
        }
        if self.want_round() {
            self.handler.group_commit.member_mut().start_round(self.clock.monotonic());
        }
        self.send_to_members();
    }

    /// Passes Raft's outgoing messages to the transport.
    fn send_to_members(&mut self) {
        let Some(cluster) = &mut self.cluster else { return };
        let member = self.handler.group_commit.member();
        let next_round = member.next_round();
        // A message may start a round or hand leadership over, so the workers must know that first.
        if let Some(workers) = &self.workers {
            workers.share_lead(cluster.certain_until(member), next_round, member.confirmed_round());
        }
        cluster.messenger.send(&mut self.handler.group_commit);
        assert_eq!(self.handler.group_commit.member().next_round(), next_round, "workers missed a round");
    }

    pub(super) fn is_serving(&self) -> bool {
        self.cluster.as_deref().is_none_or(Leadership::is_serving)
    }

    /// Redirects a request that needs the leader if this member is not serving as leader. Returns true if it did.
    pub(super) fn redirect_to_leader(
        &mut self,
        connection: &mut Connection,
        id: u64,
        request: &AnyRequest<'_>,
    ) -> bool {
        if self.is_serving()
            || matches!(
                request,
                AnyRequest::Plain(Request::Hello(_) | Request::Ping(_) | Request::State | Request::Members)
            )
        {
            return false;
        }
        let leader = address_of_leader(self.handler.group_commit.member());
        self.deny_with(connection, id, not_leader(&leader));
        true
    }

    /// Why this member has not caught up. A standalone server always has.
    pub(super) fn obstacle_to_catching_up(&self) -> Option<String> {
        if self.cluster.as_ref()?.is_leaving() {
            return Some("this member is stopping".to_owned());
        }
        self.handler.group_commit.member().check_caught_up().err().map(|why| why.to_string())
    }

    pub(super) fn members(&self) -> Members {
        self.handler
            .group_commit
            .raft()
            .map_or_else(Members::default, |member| members(member, self.clock.now().monotonic))
    }

    pub(super) fn update_cluster_metrics(&mut self) {
        if let (Some(cluster), Some(member)) = (&mut self.cluster, self.handler.group_commit.raft()) {
            cluster.monitor.update(member, &self.handler.counts, self.clock.now().monotonic);
        }
    }

    pub(super) fn change_members(&mut self, connection: &mut Connection, id: u64, change: &MembersChange<'_>) {
        let Some(cluster) = &mut self.cluster else {
            return reply::change_members(
                &mut connection.output,
                id,
                change.check().and(Err(MembersRefusal::NoCluster)),
            );
        };
        cluster.changes.start(&mut self.handler.group_commit, connection, id, change, self.clock.now().monotonic);
    }

    /// Before a stop: runs turns until this member has left.
    pub(super) fn leave_cluster(&mut self) -> Result<(), Failure> {
        while !self.leave()? {}
        Ok(())
    }

    /// Runs one turn of a stopping member, and returns true once it may stop. For simulations, which run the other
    /// members in between.
    #[doc(hidden)]
    pub fn leave(&mut self) -> Result<bool, Failure> {
        self.recall();
        let (at, has_sliced) = (self.clock.monotonic(), self.has_sliced());
        let Some(cluster) = &mut self.cluster else { return Ok(true) };
        match cluster.leave(&mut self.handler.group_commit, has_sliced, self.clock.now(), at) {
            Departure::Turn => self.turn()?,
            Departure::NextStep => self.end_sliced(),
            Departure::Done => return Ok(true),
        }
        Ok(false)
    }
}

fn not_leader(leader: &str) -> ErrorReply<'_> {
    ErrorReply { closes: true, ..ErrorReply::new(ErrorCode::NotLeader, leader) }
}
