//! Members of a cluster on the test's own thread, connected through memory.

use std::os::fd::RawFd;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use seriatim_core::{ChangeSet, CommitError, CommitNumber, WritePointer};
use seriatim_net::{BugHooks, ClusterOptions, ClusterStart, MemberId, Peers};
use seriatim_wal::{MemoryHistory, SequencerId};
use seriatim_wire::{MembersChange, request};

use super::SHORT;
use super::harness::{Harness, Machine};

/// The network between members.
#[derive(Default)]
pub struct Links {
    /// Sender, receiver and bytes.
    pub messages: Vec<(MemberId, MemberId, Vec<u8>)>,
    /// Messages from and to this member are lost.
    pub cut_off: Option<MemberId>,
    pub longest_message: usize,
}

impl Links {
    /// Isolates a member and drops the messages in flight to it.
    pub fn cut(&mut self, member: MemberId) {
        self.cut_off = Some(member);
        self.messages.retain(|(_, to, _)| *to != member);
    }
}

struct MemoryPeers(MemberId, Arc<Mutex<Links>>);

impl Peers for MemoryPeers {
    fn set_members(&mut self, _: &[(MemberId, String)]) {}

    fn send(&mut self, to: MemberId, message: Vec<u8>) -> bool {
        let mut links = self.1.lock().unwrap();
        links.longest_message = links.longest_message.max(message.len());
        let is_connected = links.cut_off.is_none_or(|member| member != to && member != self.0);
        links.messages.extend(is_connected.then_some((self.0, to, message)));
        is_connected
    }

    fn receive(&mut self, each: &mut dyn FnMut(MemberId, Vec<u8>)) {
        let mut links = self.1.lock().unwrap();
        links.messages.extract_if(.., |(_, to, _)| *to == self.0).for_each(|(from, _, message)| each(from, message));
    }

    fn wake_fd(&self) -> Option<RawFd> {
        None
    }

    fn is_connected(&self, _: MemberId) -> bool {
        true
    }
}

impl Machine {
    pub fn of_member(birth: ClusterStart) -> Machine {
        let mut machine = Machine::new();
        let (peers, clients, rack) = ("member:1".to_owned(), "member:2".to_owned(), String::new());
        machine.options.cluster =
            Some(ClusterOptions { birth, peers, clients, rack, two_racks: false, plant: None, leader_lease: false });
        machine
    }

    pub fn start_member<P: BugHooks>(&self, links: &Arc<Mutex<Links>>) -> Harness<P> {
        let mut member = self.try_start::<P>().unwrap_or_else(|error| panic!("{error}"));
        let peers = MemoryPeers(member.pipeline.member_id().unwrap(), links.clone());
        member.pipeline.meet(Box::new(peers), &self.options).unwrap();
        member
    }
}

impl<P: BugHooks> Harness<P> {
    pub fn leads(&self) -> bool {
        self.pipeline.inspect_member().is_some_and(|(_, _, term)| term.is_some())
    }
}

/// Three voters, of which the first leads at the beginning.
pub struct Cluster {
    pub members: Vec<Harness>,
    pub links: Arc<Mutex<Links>>,
}

impl Cluster {
    pub fn of_three() -> Cluster {
        Cluster::start(false, &[])
    }

    /// Its leader answers begins and queries within its own turn, as the calls of a single [`Harness`] expect.
    pub fn with_leader_lease() -> Cluster {
        Cluster::start(true, &[])
    }

    /// Members whose feeds keep their histories in these folders.
    pub fn with_histories(folders: &[MemoryHistory; 3]) -> Cluster {
        Cluster::start(false, folders)
    }

    fn start(leader_lease: bool, histories: &[MemoryHistory]) -> Cluster {
        let links = Arc::default();
        let start = |(place, birth): (usize, _)| {
            let mut machine = Machine::of_member(birth);
            machine.options.cluster.as_mut().unwrap().leader_lease = leader_lease;
            machine.options.log.store = Some(SequencerId(7));
            machine.options.limits.conflict_index_bytes = 16 << 20;
            // Member IDs come from the storage's random number generator, which must differ between members.
            (0..100 * place).for_each(|_| _ = seriatim_wal::Storage::random(&mut machine.disk));
            histories.get(place).into_iter().for_each(|history| machine.disk.set_history(history.clone()));
            machine.start_member(&links)
        };
        let members = [ClusterStart::Founder, ClusterStart::Joiner, ClusterStart::Joiner]
            .into_iter()
            .enumerate()
            .map(start)
            .collect();
        let mut cluster = Cluster { members, links };
        cluster.pass_ms(100);
        for place in 1..3 {
            let (id, address) = (cluster.id(place), format!("joiner:{place}"));
            cluster.change(MembersChange::Add { id, peer: &address, client: &address, rack: "" });
            cluster.change(MembersChange::Promote { id });
        }
        cluster
    }

    pub fn id(&self, place: usize) -> MemberId {
        self.members[place].pipeline.member_id().unwrap()
    }

    pub fn pass_ms(&mut self, ms: u64) {
        for _ in 0..ms / 2 {
            self.members.iter_mut().for_each(|member| member.clock_only(Duration::from_millis(2)));
        }
    }

    pub fn leader(&mut self) -> &mut Harness {
        self.members.iter_mut().find(|member| member.leads()).expect("a leader")
    }

    pub fn transfer_to(&mut self, place: usize) {
        self.change(MembersChange::Transfer { id: self.id(place) });
        assert!(self.members[place].leads());
    }

    pub fn change(&mut self, change: MembersChange<'_>) {
        let operator = self.leader().connect(0);
        self.leader().send(operator, |out, id| request::change_members(out, id, &change));
        self.pass_ms(600);
    }

    /// Begins a transaction at the leader and waits until all members know it.
    pub fn begin(&mut self) -> WritePointer {
        let client = self.leader().connect(1);
        let id = self.leader().send_begin(client, SHORT, 1);
        self.pass_ms(34);
        self.leader().begun(client, id).expect("it begins")
    }

    pub fn commit(&mut self, tx: WritePointer, changes: &ChangeSet) -> Result<CommitNumber, CommitError> {
        let client = self.leader().connect(1);
        let id = self.leader().send_submission(client, tx, changes);
        self.pass_ms(400);
        self.leader().outcome(client, id).expect("an outcome")
    }
}
