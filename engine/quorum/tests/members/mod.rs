//! Test harness: members with in-memory logs and a simulated network.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use seriatim_quorum::raft::{Change, Member, MemberId, Members, Memory, Raft, RaftOptions};
use seriatim_quorum::{Outcome, Prepared, QuorumCommit, QuorumMember, ReplicatedLog};
use seriatim_wal::{Log, MemoryStorage, Options, Recovered, SequencerId, Stall, Stallable, Stamp};

pub const SEQUENCER_ID: SequencerId = SequencerId(1);
/// The sync time of a disk that hangs.
pub const HANGS: Duration = Duration::MAX;
pub const TWO_RACKS: RaftOptions = RaftOptions { two_racks: true, plant: None };

pub fn options() -> Options {
    Options { segment_bytes: 1 << 20, store: Some(SEQUENCER_ID), ..Options::default() }
}

pub fn member_with_id(id: MemberId) -> Member {
    Member { id, peers: format!("p{id}:1"), clients: format!("c{id}:1"), rack: format!("r{}", id % 2), votes: false }
}

/// A member with its disk and state machine. The state is the concatenation of all records.
pub struct Node {
    pub disk: MemoryStorage,
    pub raft: Option<Raft<Stallable<MemoryStorage>>>,
    pub state: Vec<u8>,
}

pub fn remembered(recovered: &Recovered) -> (Memory, Vec<u8>) {
    let (mut memory, state) = Memory::of_image(recovered.image.as_ref().unwrap().bytes()).unwrap();
    for group in recovered.groups() {
        assert!(memory.take(&group).unwrap());
    }
    (memory, state.to_vec())
}

/// The time as disks see it, and the duration of each member's syncs.
#[derive(Default)]
struct Timing {
    now: Duration,
    syncs: BTreeMap<MemberId, Duration>,
}

#[derive(Default)]
pub struct Cluster {
    timing: Arc<Mutex<Timing>>,
    pub now: Duration,
    pub nodes: BTreeMap<MemberId, Node>,
    /// Messages on their way.
    in_flight: VecDeque<(MemberId, MemberId, Vec<u8>)>,
    /// A member whose incoming messages are delayed, and the delay.
    pub slow: Option<(MemberId, Duration)>,
    late: VecDeque<(Duration, MemberId, MemberId, Vec<u8>)>,
    /// Sender and receiver pairs whose messages are dropped.
    pub cut: Vec<(MemberId, MemberId)>,
    pub options: RaftOptions,
    /// The test itself offers the state to members that need an image.
    pub offers_by_hand: bool,
    /// A member that stores entries and images, but takes none.
    pub not_applying: Option<MemberId>,
}

impl Cluster {
    pub fn of(count: u64) -> Cluster {
        Cluster::with(count, RaftOptions::default())
    }

    /// One founder, and the others join and are promoted.
    pub fn with(count: u64, options: RaftOptions) -> Cluster {
        let mut cluster = Cluster { options, ..Cluster::default() };
        cluster.found(1, Members::founder(member_with_id(1)));
        cluster.until("a founder leads", |cluster| cluster.leader() == Some(1));
        for id in 2..=count {
            cluster.join(id);
        }
        cluster
    }

    pub fn found(&mut self, id: MemberId, members: Members) {
        let disk = MemoryStorage::with_seed(id);
        let (mut log, _) = Log::open(self.timed(id, &disk), self::options()).unwrap();
        let memory = Raft::found(&mut log, id, members, b"").unwrap();
        let raft = Raft::start(log, memory, self.options, self.now).unwrap();
        self.nodes.insert(id, Node { disk, raft: Some(raft), state: Vec::new() });
    }

    pub fn set_sync_time(&self, id: MemberId, sync: Duration) {
        self.timing.lock().unwrap().syncs.insert(id, sync);
    }

    fn timed(&self, id: MemberId, disk: &MemoryStorage) -> Stallable<MemoryStorage> {
        let (timing, mut started) = (self.timing.clone(), None);
        Stallable::new(disk.clone(), move |part, _| {
            let Timing { now, syncs } = &*timing.lock().unwrap();
            let Some(sync) = syncs.get(&id).filter(|_| part == Stall::Writes) else { return false };
            started.get_or_insert(*now);
            started.take_if(|started| *now - *started >= *sync).is_none()
        })
    }

    pub fn join(&mut self, id: MemberId) {
        self.found(id, Members::default());
        let leader = self.leader().unwrap();
        self.raft(leader).change(&Change::Add(member_with_id(id))).unwrap();
        self.until("a learner may vote", |cluster| {
            let Some(leader) = cluster.leader() else { return false };
            matches!(cluster.raft(leader).change(&Change::Promote(id)), Ok(()))
        });
        self.until("it votes", |cluster| cluster.raft(id).members().voters().any(|voter| voter == id));
    }

    pub fn raft(&mut self, id: MemberId) -> &mut Raft<Stallable<MemoryStorage>> {
        self.nodes.get_mut(&id).unwrap().raft.as_mut().unwrap()
    }

    pub fn leader(&self) -> Option<MemberId> {
        let terms = self.nodes.iter().filter_map(|(id, node)| Some((node.raft.as_ref()?.leader_term()?, *id)));
        terms.max().map(|(_, id)| id)
    }

    pub fn has_lease(&self, id: MemberId) -> bool {
        self.nodes[&id].raft.as_ref().unwrap().holds_lease(self.now)
    }

    /// Drops the messages between two sets of members.
    pub fn partition(&mut self, some: &[MemberId], others: &[MemberId]) {
        self.cut.extend(some.iter().flat_map(|one| others.iter().flat_map(|other| [(*one, *other), (*other, *one)])));
    }

    pub fn kill(&mut self, id: MemberId) {
        self.nodes.get_mut(&id).unwrap().raft = None;
        self.in_flight.retain(|(from, to, _)| *from != id && *to != id);
    }

    pub fn restart(&mut self, id: MemberId) {
        let storage = self.timed(id, &self.nodes[&id].disk);
        let node = self.nodes.get_mut(&id).unwrap();
        node.raft = None;
        let (log, recovered) = Log::open(storage, Options { allows_loss: true, ..self::options() }).unwrap();
        let (memory, state) = remembered(&recovered);
        node.state = state;
        drop(recovered);
        node.raft = Some(Raft::start(log, memory, self.options, self.now).unwrap());
    }

    /// Advances time by 5 ms, delivers messages and drives all members.
    pub fn step(&mut self) {
        self.now += Duration::from_millis(5);
        self.timing.lock().unwrap().now = self.now;
        let (now, cut) = (self.now, self.cut.clone());
        let mut arrived = std::mem::take(&mut self.in_flight);
        if let Some((to, takes)) = self.slow {
            let (slow, quick) = arrived.into_iter().partition(|(_, receiver, _)| *receiver == to);
            arrived = quick;
            self.late.extend(slow.into_iter().map(|(from, to, message): (_, _, _)| (now + takes, from, to, message)));
        }
        while self.late.front().is_some_and(|(due, ..)| *due <= now) {
            arrived.extend(self.late.pop_front().map(|(_, from, to, message)| (from, to, message)));
        }
        for (from, to, message) in arrived {
            if let Some(raft) = self.nodes.get_mut(&to).and_then(|node| node.raft.as_mut())
                && !cut.contains(&(from, to))
            {
                raft.receive(from, &message, now);
            }
        }
        for (id, node) in &mut self.nodes {
            let Some(raft) = &mut node.raft else { continue };
            raft.drive(now).unwrap();
            raft.hand_over_if_stalled();
            // The test itself commits a leader's prepared group.
            while self.not_applying != Some(*id) && !raft.is_prepared() && raft.on_commit().unwrap() {
                match raft.take_state() {
                    Some(image) => node.state = Memory::of_image(&image).unwrap().1.to_vec(),
                    None => {
                        raft.group().unwrap().records().for_each(|record| node.state.extend_from_slice(record.payload));
                    }
                }
            }
            if raft.wants_state() && !self.offers_by_hand {
                raft.offer_state(&node.state);
            }
            raft.drive(now).unwrap();
            raft.send(|to, message| {
                self.in_flight.push_back((*id, to, message));
                true
            });
        }
    }

    pub fn run(&mut self, ms: u64) {
        let end = self.now + Duration::from_millis(ms);
        while self.now < end {
            self.step();
        }
    }

    pub fn until(&mut self, what: &str, mut done: impl FnMut(&mut Cluster) -> bool) {
        for _ in 0..4_000 {
            if done(self) {
                return;
            }
            self.step();
        }
        panic!("never: {what}");
    }

    pub fn prepare(&mut self, leader: MemberId, record: &[u8]) -> Prepared {
        let stamp = Stamp { commit_time_ms: self.now.as_millis() as u64, ..Stamp::default() };
        let raft = self.raft(leader);
        raft.append(1, record).unwrap();
        raft.prepare_2phase(&stamp).unwrap().unwrap()
    }

    /// Commits a record on the current leader.
    pub fn commit(&mut self, record: &[u8]) {
        self.until("there is a leader", |cluster| cluster.leader().is_some());
        let leader = self.leader().unwrap();
        let prepared = self.prepare(leader, record);
        self.until_committed(leader, &prepared);
        self.nodes.get_mut(&leader).unwrap().state.extend_from_slice(record);
    }

    pub fn until_committed(&mut self, leader: MemberId, prepared: &Prepared) {
        self.until("a majority has it", |cluster| cluster.outcome(leader, prepared) == Outcome::Committed);
    }

    /// Commits the prepared group if a majority has it.
    pub fn outcome(&mut self, leader: MemberId, prepared: &Prepared) -> Outcome {
        self.raft(leader).commit_2phase(prepared).unwrap()
    }

    pub fn until_all_have(&mut self, state: &[u8]) {
        self.until("all have the same", |cluster| cluster.nodes.values().all(|node| node.state == state));
    }
}
