//! The pipeline of a cluster member: role changes, leader leases, redirects and membership changes.
//!
//! ```text
//! follower ──elected──▶ taking over ──start mark committed──▶ leader ──another member elected──▶ follower
//! ```
//! A member that becomes leader or steps down closes all client connections, like a server that stops. Unanswered
//! commits are then in doubt, and the new leader can settle them.
//!
//! A leader answers begins and queries only if no other member can be leader at some moment after the request was read.
//! Its lease proves that; without a lease it asks a majority.

mod injected_bugs;

use std::time::Duration;

use seriatim_core::Published;
use seriatim_engine::driver::{StallAlarm, StartMark};
use seriatim_engine::{Clock, ClusterStart, Failure, Options, START_AHEAD_MS_MAX};
use seriatim_quorum::Term;
use seriatim_quorum::raft::{
    Change, ChangeRefusal, Member, MemberId, MemberStatus, Members as Membership, Raft, Standing,
};
use seriatim_wal::Storage;
use seriatim_wire::{
    AlarmInfo, ErrorCode, ErrorReply, MemberInfo, MemberRole, Members, MembersChange, MembersRefusal, Op, Request,
    reply,
};

use super::Pipeline;
use crate::peers::Peers;
use crate::transport::connection::{Connection, Phase};
use crate::transport::network::{ConnectionId, Network};

/// Time after which a membership change is answered as timed out, with its outcome unknown: 5 s.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that a stopping leader waits in each step, for its decisions to commit and for a successor: 2 s.
const LEAVE_STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a leader without disk space tries to transfer leadership: 5 s.
const HANDOVER_RETRY_EVERY: Duration = Duration::from_secs(5);
/// A member counts as unreachable after 2 s without a message from it.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);

/// The state that a pipeline has only as a cluster member.
pub(super) struct ClusterState {
    peers: Box<dyn Peers>,
    options: Options,
    strict: bool,
    /// This server would found a second cluster if its directory were lost, and has not warned of that yet.
    would_found: bool,
    role: Role,
    /// While the server stops and accepts no new work: the current step, and when it began.
    leaving: Option<(Leaving, Duration)>,
    inbox: Vec<(MemberId, Vec<u8>)>,
    /// The membership last passed to `peers`.
    known: Membership,
    unknown_leader: Option<(MemberId, String)>,
    /// Since when no leader is known. While one is known, the time of the last sample.
    leaderless_since: Option<Duration>,
    /// Connections that wait for a majority to confirm this leader.
    unconfirmed: Vec<ConnectionId>,
    changes: Vec<PendingChange>,
    /// When a leader without disk space next tries to transfer leadership.
    next_handover_at: Duration,
    replication: StallAlarm,
}

enum Role {
    Follower,
    TakingOver(StartMark, Term),
    Leader(Term),
}

/// The steps of a leader's shutdown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Leaving {
    /// Committing and answering its decisions.
    Draining,
    /// Committing the stop event.
    LoggingStop,
    /// Transferring leadership.
    HandingOver,
}

/// A membership change whose reply is pending.
struct PendingChange {
    connection: ConnectionId,
    id: u64,
    change: Goal,
    until: Duration,
}

enum Goal {
    Change(Change),
    Leader(MemberId),
}

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    /// Attaches the transport to the other members. Until then a cluster member takes no part in Raft.
    ///
    /// # Errors
    /// If the transport's descriptor cannot be registered.
    ///
    /// # Panics
    /// If `options` has no cluster settings.
    pub fn meet(&mut self, peers: Box<dyn Peers>, options: &Options) -> std::io::Result<()> {
        let cluster = options.cluster.as_ref().expect("options of a member");
        let (strict, would_found) = (cluster.strict, cluster.birth == ClusterStart::Founder);
        if let Some(fd) = peers.wake_fd() {
            self.network.watch(fd)?;
        }
        self.cluster = Some(Box::new(ClusterState {
            peers,
            options: options.clone(),
            strict,
            would_found,
            role: Role::Follower,
            leaving: None,
            inbox: Vec::new(),
            known: Membership::default(),
            unknown_leader: None,
            leaderless_since: None,
            unconfirmed: Vec::new(),
            changes: Vec::new(),
            next_handover_at: Duration::ZERO,
            replication: StallAlarm::new(AlarmInfo::REPLICATION_STALLED),
        }));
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
        let term = match self.cluster.as_deref()?.role {
            Role::Leader(term) => Some(term),
            _ => None,
        };
        Some((group_commit.raft()?, group_commit.published(), term))
    }

    /// Processes the messages of other members, and takes over or steps down as Raft requires.
    pub(super) fn step_cluster(&mut self) -> Result<(), Failure> {
        if self.cluster.is_none() {
            return Ok(());
        }
        self.with_cluster(Self::drive_raft)?;
        self.step(Self::hand_over_if_stalled, Self::around_handover);
        self.step(|this| this.with_cluster(Self::update_role), Self::around_role)
    }

    fn with_cluster<T>(&mut self, act: impl FnOnce(&mut Self, &mut ClusterState) -> T) -> T {
        let mut cluster = self.cluster.take().expect("a member stays a member");
        let outcome = act(self, &mut cluster);
        self.cluster = Some(cluster);
        outcome
    }

    fn drive_raft(&mut self, cluster: &mut ClusterState) -> Result<(), Failure> {
        let ClusterState { peers, inbox, .. } = cluster;
        peers.receive(&mut |from, message| inbox.push((from, message)));
        // Read the clock after the messages: this member's lease promises count from now.
        let now = self.times.monotonic(&self.clock);
        let member = self.handler.group_commit.member_mut();
        if self.times.leapt() {
            member.doubt_clock();
        }
        for (from, message) in inbox.drain(..) {
            member.receive(from, &message, now);
        }
        member.drive(now)?;
        Ok(())
    }

    fn hand_over_if_stalled(&mut self) {
        let member = self.handler.group_commit.member_mut();
        let waited = member.write_pending_for();
        if let Some(to) = member.hand_over_if_stalled() {
            tracing::warn!(ms = waited.as_millis() as u64, "the leader's disk is stalled: handing over to member {to}");
        }
    }

    /// Brings the pipeline's role in line with Raft's, resumes requests that waited for Raft, and sends its messages.
    fn update_role(&mut self, cluster: &mut ClusterState) -> Result<(), Failure> {
        match (&cluster.role, self.handler.group_commit.member().standing()) {
            (Role::Leader(term), Standing::Leads(same)) if *term == same => self.hand_over_if_full(cluster),
            (Role::Leader(_), _) => self.step_down(cluster)?,
            (Role::Follower | Role::TakingOver(..), _) => {
                self.handler.group_commit.follow(&cluster.options, self.now)?;
                self.take_over(cluster)?;
            }
        }
        self.handler.group_commit.offer_state();
        self.answer_changes(cluster);
        let member = self.handler.group_commit.member();
        if !cluster.unconfirmed.is_empty() && !matches!(member.standing(), Standing::Elected) {
            self.ready.append(&mut cluster.unconfirmed);
        }
        self.send_messages(cluster);
        Ok(())
    }

    /// Transfers leadership if the disk is full. If every member's disk is full, leadership rotates.
    fn hand_over_if_full(&mut self, cluster: &mut ClusterState) {
        let now = self.now.monotonic;
        if self.handler.group_commit.is_out_of_space() && now >= cluster.next_handover_at {
            cluster.next_handover_at = now + HANDOVER_RETRY_EVERY;
            if let Ok(to) = self.handler.group_commit.member_mut().hand_over(None) {
                tracing::warn!("the disk is full or failing: handing over to member {to}");
            }
        }
    }

    /// Logs the start mark once this member is elected, and starts serving once that mark is committed.
    fn take_over(&mut self, cluster: &mut ClusterState) -> Result<(), Failure> {
        let group_commit = &mut self.handler.group_commit;
        let Standing::Leads(term) = group_commit.member().standing() else {
            if matches!(cluster.role, Role::TakingOver(..)) {
                cluster.role = Role::Follower;
                group_commit.forget_proposal();
            }
            return Ok(());
        };
        match &mut cluster.role {
            Role::TakingOver(mark, marked) if *marked == term => {
                if !group_commit.has_no_proposal() {
                    return Ok(());
                }
                self.now = self.times.look(&self.clock);
                if mark.is_short(self.now) {
                    let longer = mark.with_longer_window(self.now);
                    if group_commit.prepare_events(&[longer.window()], self.now)? {
                        *mark = longer;
                    }
                    return Ok(());
                }
                seriatim_engine::driver::check_tables(&cluster.options.limits)
                    .map_err(|error| Failure::Memory(error.to_string()))?;
                group_commit.start_leading(mark, &cluster.options);
                tracing::info!("serving as leader, term {term}");
                cluster.role = Role::Leader(term);
                let here = self.address_of(self.handler.group_commit.member().id());
                self.begin_run(&here);
            }
            _ => {
                // Deadlines continue from the last committed sequencer time.
                self.times.go_on_from(group_commit.published().time());
                self.now = self.times.look(&self.clock);
                let committed_ms = group_commit.member().last_commit_time_ms();
                let is_ahead = committed_ms != 0 && self.now.wall_ms.saturating_sub(committed_ms) > START_AHEAD_MS_MAX;
                if is_ahead && !cluster.options.accept_clock {
                    tracing::error!(
                        "this member's clock is more than 7 days ahead of the last committed time: handing over leadership"
                    );
                    let _ = group_commit.member_mut().hand_over(None);
                    return Ok(());
                }
                match group_commit.propose_mark(&cluster.options, self.now)? {
                    Some(mark) => cluster.role = Role::TakingOver(mark, term),
                    // A member without disk space must not lead.
                    None => drop(group_commit.member_mut().hand_over(None).is_ok()),
                }
            }
        }
        Ok(())
    }

    fn step_down(&mut self, cluster: &mut ClusterState) -> Result<(), Failure> {
        cluster.role = Role::Follower;
        self.recall();
        self.answer_changes(cluster);
        let leader = self.address_of_leader();
        let shown = seriatim_core::text::escape(&leader);
        tracing::warn!("no longer the leader; current leader: {}", if leader.is_empty() { "unknown" } else { &shown });
        self.end_sliced();
        self.handler.group_commit.step_down(&cluster.options, |core| self.current_core.replace(core));
        self.begin_run(&leader);
        self.handler.group_commit.follow(&cluster.options, self.now)
    }

    /// Redirects every authenticated connection to `leader` and closes it. Unanswered commits are in doubt.
    fn begin_run(&mut self, leader: &str) {
        self.handler.begin_run();
        self.large = Default::default();
        self.current_core.replace(self.handler.group_commit.core());
        let mut connections: Vec<_> = self.connections.keys().copied().collect();
        // Sorted, so that the order does not depend on the hash map.
        connections.sort_unstable();
        for id in connections {
            let Some(mut connection) = self.connections.remove(&id) else { continue };
            // Its held replies are gone, also if it was already closing.
            (connection.waiting, connection.is_paused) = (0, false);
            match connection.phase {
                Phase::Open if connection.is_tephra => self.end(&mut connection),
                Phase::Open => self.deny_with(&mut connection, 0, not_leader(leader)),
                Phase::New | Phase::Ending => {}
            }
            self.touched.insert(id);
            self.connections.insert(id, connection);
        }
        self.sessions = Default::default();
        self.begin_tephra_run();
    }

    fn address_of_leader(&self) -> String {
        let member = self.handler.group_commit.member();
        let Standing::Follows(Some(leader)) = member.standing() else { return String::new() };
        self.address_of(leader)
    }

    fn address_of(&self, member: MemberId) -> String {
        let member = self.handler.group_commit.member().members().get(member);
        member.map_or_else(String::new, |member| member.clients.clone())
    }

    /// Passes Raft's outgoing messages to the transport.
    pub(super) fn send_to_members(&mut self) {
        if let Some(mut cluster) = self.cluster.take() {
            self.send_messages(&mut cluster);
            self.cluster = Some(cluster);
        }
    }

    fn send_messages(&mut self, cluster: &mut ClusterState) {
        let member = self.handler.group_commit.member_mut();
        if cluster.known != *member.members() || cluster.unknown_leader.as_ref() != member.unknown_leader() {
            cluster.known = member.members().clone();
            cluster.unknown_leader = member.unknown_leader().cloned();
            let others = cluster.known.iter().filter(|other| other.id != member.id());
            let others = others.map(|other| (other.id, other.peers.clone()));
            let others: Vec<_> = others.chain(cluster.unknown_leader.clone()).collect();
            // A new member knows no others yet, and keeps the contacts that it was started with.
            if !others.is_empty() {
                if std::mem::take(&mut cluster.would_found) {
                    tracing::warn!(
                        "this cluster now has other members: start this server with --join ADDR,ADDR from now on, and not with \
                         --cluster-init; if its directory were lost, it would create a second cluster"
                    );
                }
                cluster.peers.set_members(&others);
            }
        }
        // A message may hand leadership over, so the workers must know first that the lease is given up.
        self.workers.iter().for_each(|workers| workers.set_lease(member.lease_until()));
        member.send(|to, message| cluster.peers.send(to, message));
        self.handler.group_commit.allow_slices(cluster.peers.all_read_slices());
    }

    /// Whether a request must wait until a majority confirms that this member is still the leader.
    pub(super) fn needs_confirmation(&mut self, connection: &mut Connection, op: u8) -> bool {
        let Some(cluster) = &mut self.cluster else { return false };
        if connection.phase != Phase::Open || !matches!(cluster.role, Role::Leader(_)) || needs_no_lease(op) {
            return false;
        }
        let now = self.times.monotonic(&self.clock);
        let member = self.handler.group_commit.member_mut();
        let is_sure = member.holds_lease(now) && (!cluster.strict || waits_for_members(op));
        if is_sure {
            return false;
        }
        match connection.round {
            // The connection was not read meanwhile, so all its frames arrived before the round began.
            Some(round) if member.confirmed() >= round => false,
            Some(_) => true,
            None => {
                connection.round = Some(member.ask_who_leads());
                member.confirmed() < connection.round.unwrap_or_default()
            }
        }
    }

    /// Whether this server decides requests: it is standalone, or the leader and not stopping.
    pub(super) fn is_serving(&self) -> bool {
        self.cluster
            .as_deref()
            .is_none_or(|cluster| matches!(cluster.role, Role::Leader(_)) && cluster.leaving.is_none())
    }

    /// Whether workers may answer requests for as long as the lease holds.
    pub(super) fn may_share_lease(&self) -> bool {
        self.is_serving() && self.cluster.as_deref().is_none_or(|cluster| !cluster.strict)
    }

    /// Parks a connection until the next Raft step.
    pub(super) fn await_confirmation(&mut self, id: ConnectionId) {
        if let Some(cluster) = &mut self.cluster {
            cluster.unconfirmed.push(id);
        }
    }

    /// Redirects a request that needs the leader if this member is not serving as leader. Returns true if it did.
    pub(super) fn redirect_to_leader(&mut self, connection: &mut Connection, id: u64, request: &Request<'_>) -> bool {
        if self.is_serving()
            || matches!(request, Request::Hello(_) | Request::Ping(_) | Request::State | Request::Members)
        {
            return false;
        }
        let leader = self.address_of_leader();
        self.deny_with(connection, id, not_leader(&leader));
        true
    }

    /// This member's view of the cluster.
    pub(super) fn members(&mut self) -> Members {
        let Some(member) = self.handler.group_commit.raft() else { return Members::default() };
        let leader = match member.standing() {
            Standing::Follows(leader) => leader.unwrap_or_default(),
            Standing::Elected | Standing::Leads(_) => member.id(),
        };
        let (committed, applied) = member.positions();
        let now = self.now.monotonic;
        let lines = member.statuses().into_iter().map(|status| MemberInfo {
            id: status.member.id,
            peer: status.member.peers,
            client: status.member.clients,
            rack: status.member.rack,
            role: if status.member.votes { MemberRole::Voter } else { MemberRole::Learner },
            matched: status.matched,
            heard_ms: match status.member.id == member.id() {
                true => Some(0),
                false => status.heard.map(|at| now.saturating_sub(at).as_millis() as u64),
            },
        });
        Members { me: member.id(), leader, token: member.term().0, committed, applied, lines: lines.collect() }
    }

    /// Why this member has not caught up. A standalone server always has.
    pub(super) fn obstacle_to_catching_up(&self) -> Option<String> {
        if self.cluster.as_ref()?.leaving.is_some() {
            return Some("this member is stopping".to_owned());
        }
        self.handler.group_commit.member().check_caught_up().err().map(|why| why.to_string())
    }

    /// Updates the cluster metrics from this member's view.
    pub(super) fn update_cluster_metrics(&mut self) {
        let Some(member) = self.handler.group_commit.raft() else { return };
        let Some(cluster) = self.cluster.as_mut() else { return };
        let (counts, now) = (&self.handler.counts, self.now.monotonic);
        let voters: Vec<_> = member.statuses().into_iter().filter(|status| status.member.votes).collect();
        let is_heard = |status: &&MemberStatus| {
            let heard = status.heard.is_some_and(|at| now.saturating_sub(at) < UNREACHABLE_AFTER);
            heard || status.member.id == member.id()
        };
        let has_leader = !matches!(member.standing(), Standing::Follows(None));
        let since = cluster.leaderless_since.filter(|_| !has_leader).unwrap_or(now);
        cluster.leaderless_since = Some(since);
        counts.leaderless_ms.set(now.saturating_sub(since).as_millis() as u64);
        cluster.replication.report(member.replication(), now, counts);
        counts.token.set(member.term().0);
        counts.voters.set(voters.len() as u64);
        counts.voters_heard.set(voters.iter().filter(is_heard).count() as u64);
    }

    /// Starts a membership change. The reply waits until the change has taken effect.
    pub(super) fn change_members(&mut self, connection: &mut Connection, id: u64, change: &MembersChange<'_>) {
        let asked = match self.start_change(change) {
            Ok(change) => change,
            Err(refusal) => return reply::change_members(&mut connection.output, id, Err(refusal)),
        };
        let until = self.now.monotonic + CHANGE_TIMEOUT;
        if let Some(cluster) = &mut self.cluster {
            connection.waiting += 1;
            cluster.changes.push(PendingChange { connection: connection.id, id, change: asked, until });
        }
    }

    fn start_change(&mut self, change: &MembersChange<'_>) -> Result<Goal, MembersRefusal> {
        change.check()?;
        if self.cluster.is_none() {
            return Err(MembersRefusal::NoCluster);
        }
        let now = self.now.monotonic;
        let member = self.handler.group_commit.member_mut();
        let change = match *change {
            MembersChange::Transfer { id } => {
                let voter = member.members().get(id).ok_or(MembersRefusal::NotFound)?.votes;
                if !voter {
                    return Err(MembersRefusal::NotVoter);
                }
                return member.hand_over(Some(id)).map(Goal::Leader).map_err(refusal);
            }
            MembersChange::Add { id, peer, client, rack } => Change::Add(Member {
                id,
                peers: peer.to_owned(),
                clients: client.to_owned(),
                rack: rack.to_owned(),
                votes: false,
            }),
            MembersChange::Promote { id } => Change::Promote(id),
            MembersChange::Remove { id } => {
                let is_alive = |other: &MemberId| {
                    let heard = member.statuses().into_iter().find(|status| status.member.id == *other);
                    let heard = heard.and_then(|status| status.heard);
                    *other == member.id() || heard.is_some_and(|at| now.saturating_sub(at) < UNREACHABLE_AFTER)
                };
                let left: Vec<_> = member.members().voters().filter(|voter| *voter != id).collect();
                let heard = left.iter().filter(|voter| is_alive(voter)).count();
                if !left.is_empty() && heard <= left.len() / 2 {
                    return Err(MembersRefusal::NoMajority { voters: left.len() as u64, heard: heard as u64 });
                }
                if id == member.id() {
                    // The client loses its connection now, and repeats the request to the next leader.
                    member.hand_over(None).map_err(refusal)?;
                    return Ok(Goal::Change(Change::Remove(id)));
                }
                Change::Remove(id)
            }
        };
        if !is_done(&change, member.members()) {
            member.change(&change).map_err(refusal)?;
        }
        Ok(Goal::Change(change))
    }

    fn answer_changes(&mut self, cluster: &mut ClusterState) {
        if cluster.changes.is_empty() {
            return;
        }
        let (member, now) = (self.handler.group_commit.member(), self.now.monotonic);
        let connections = &mut self.connections;
        let touched = &mut self.touched;
        cluster.changes.retain(|asked| {
            let is_done = match &asked.change {
                Goal::Change(change) => member.has_saved_members() && is_done(change, member.members()),
                Goal::Leader(leader) => match member.standing() {
                    Standing::Follows(known) => known == Some(*leader),
                    _ => *leader == member.id(),
                },
            };
            if !is_done && now < asked.until {
                return true;
            }
            if let Some(connection) = connections.get_mut(&asked.connection) {
                connection.waiting = connection.waiting.saturating_sub(1);
                let answer = if is_done { Ok(()) } else { Err(MembersRefusal::TimedOut) };
                reply::change_members(&mut connection.output, asked.id, answer);
                touched.insert(asked.connection);
            }
            false
        });
    }

    /// Before a stop: commits and answers all decisions, then transfers leadership. Each step has a timeout.
    pub(super) fn leave_cluster(&mut self) -> Result<(), Failure> {
        while !self.leave()? {}
        Ok(())
    }

    /// Runs one turn of a stopping member, and returns true once it may stop. For simulations, which run the other
    /// members in between.
    #[doc(hidden)]
    pub fn leave(&mut self) -> Result<bool, Failure> {
        self.recall();
        let now = self.times.monotonic(&self.clock);
        let (leads, has_sliced, group_commit) = (self.leads(), self.has_sliced(), &mut self.handler.group_commit);
        let Some(cluster) = &mut self.cluster else { return Ok(true) };
        let (step, since) = *cluster.leaving.get_or_insert((Leaving::Draining, now));
        if !leads {
            return Ok(true);
        }
        if now - since < LEAVE_STEP_TIMEOUT
            && (step == Leaving::HandingOver || group_commit.has_unsynced() || has_sliced)
        {
            self.turn()?;
            return Ok(false);
        }
        let next = match step {
            Leaving::Draining if group_commit.queue_stop(self.now) => Leaving::LoggingStop,
            Leaving::HandingOver => return Ok(true),
            _ if group_commit.member_mut().hand_over(None).is_ok() => Leaving::HandingOver,
            _ => return Ok(true),
        };
        cluster.leaving = Some((next, now));
        self.end_sliced();
        Ok(false)
    }

    fn leads(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| matches!(cluster.role, Role::Leader(_)))
    }
}

fn not_leader(leader: &str) -> ErrorReply<'_> {
    ErrorReply { closes: true, ..ErrorReply::new(ErrorCode::NotLeader, leader) }
}

/// Requests that every member answers.
fn needs_no_lease(op: u8) -> bool {
    [Op::Ping, Op::State, Op::Members, Op::ChangeMembers].iter().any(|known| *known as u8 == op)
}

/// Requests whose replies mostly wait for a majority anyway. The exception is a transaction unknown to this server,
/// which another leader may have begun meanwhile.
fn waits_for_members(op: u8) -> bool {
    [Op::Commit, Op::Abort, Op::Invalidate, Op::Settle].iter().any(|known| *known as u8 == op)
}

fn is_done(change: &Change, members: &Membership) -> bool {
    match change {
        Change::Add(member) => members.get(member.id).is_some_and(|known| {
            (&known.peers, &known.clients, &known.rack) == (&member.peers, &member.clients, &member.rack)
        }),
        Change::Promote(id) => members.get(*id).is_some_and(|known| known.votes),
        Change::Remove(id) => members.get(*id).is_none(),
    }
}

fn refusal(refusal: ChangeRefusal) -> MembersRefusal {
    match refusal {
        ChangeRefusal::NotFound(_) => MembersRefusal::NotFound,
        ChangeRefusal::NotCaughtUp(_, behind) => MembersRefusal::NotCaughtUp { behind },
        ChangeRefusal::LastVoter(_) => MembersRefusal::LastVoter,
        ChangeRefusal::AddressTaken(_) => MembersRefusal::AlreadyThere,
        _ => MembersRefusal::ChangeUnderWay,
    }
}
