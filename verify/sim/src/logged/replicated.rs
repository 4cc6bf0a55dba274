//! A store that may lose its tail: a primary, and replicas that follow it asynchronously.
//!
//! Each node has the states that it has not synced yet, and a crash takes it back to any of them. A replica that has lost its
//! primary keeps its state, can be promoted with it, and is given a full copy when it joins again. A deposed primary goes on
//! serving the clients that still know its address.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use seriatim_kv::store::partitions::{Header, Partition};

use super::partition::Contents;

/// The data of a node after some write.
#[derive(Clone, Default)]
pub(crate) struct State {
    /// The number of that write. Numbers are never reused in a store.
    write: u64,
    pub manifest: Option<Rc<[u8]>>,
    pub partitions: BTreeMap<Partition, Contents>,
}

impl State {
    pub fn header(&self, partition: Partition) -> Option<Header> {
        self.partitions.get(&partition).map(|contents| contents.header)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Standing {
    /// It takes requests, whether or not it is the newest primary.
    Primary,
    Follows(usize),
    /// A replica without a primary.
    Absent,
}

/// One server of a store.
pub(crate) struct StoreNode {
    pub standing: Standing,
    /// The synced state, and all later ones.
    states: VecDeque<State>,
    /// States that its primary has sent.
    incoming: VecDeque<State>,
    /// It takes nothing from its primary until this time.
    pub lags_to_us: u64,
    /// Changes whenever its clients lose their connections.
    pub incarnation: u64,
    /// Another node has replaced it, and it never comes back.
    pub is_retired: bool,
}

impl StoreNode {
    fn new(standing: Standing, state: State) -> StoreNode {
        let (states, incoming) = ([state].into(), VecDeque::new());
        StoreNode { standing, states, incoming, lags_to_us: 0, incarnation: 0, is_retired: false }
    }

    pub fn state(&self) -> &State {
        self.states.back().expect("there is a synced state")
    }

    /// The states that a crash may leave, from the oldest.
    pub fn states(&self) -> impl Iterator<Item = &State> {
        self.states.iter()
    }

    fn sync(&mut self, write: u64) {
        while self.states.get(1).is_some_and(|next| next.write <= write) {
            self.states.pop_front();
        }
    }

    fn receive(&mut self, write: u64) {
        while let Some(state) = self.incoming.pop_front_if(|state| state.write <= write) {
            self.states.push_back(state);
        }
    }
}

/// The nodes of a store.
pub(crate) struct Replicated {
    pub nodes: Vec<StoreNode>,
    /// The node that a client finds when it looks the primary up.
    pub primary: usize,
    /// Until this time it refuses the steps that apply entries.
    pub full_to_us: u64,
    writes: u64,
    /// An operator's copy of an earlier state.
    copy: Option<State>,
}

/// The most nodes that a store ever has, with the retired ones.
const NODES_MAX: usize = 6;

impl Replicated {
    pub fn new(replicas: usize) -> Replicated {
        let standing = |index| if index == 0 { Standing::Primary } else { Standing::Follows(0) };
        let nodes = (0..=replicas).map(|index| StoreNode::new(standing(index), State::default())).collect();
        Replicated { nodes, primary: 0, full_to_us: 0, writes: 0, copy: None }
    }

    /// Starts a new replica and retires an old one, as providers do in their maintenance. Returns false if there is none.
    pub fn replace_replica(&mut self, rng: &mut fastrand::Rng) -> bool {
        let old = rng.usize(..self.nodes.len());
        if old == self.primary || self.nodes[old].is_retired || self.nodes.len() == NODES_MAX {
            return false;
        }
        let copy = self.nodes[self.primary].state().clone();
        self.nodes.push(StoreNode::new(Standing::Follows(self.primary), copy));
        self.change_standing(old, Standing::Absent);
        self.nodes[old].is_retired = true;
        true
    }

    /// Puts the copy in the place of the primary, and returns true. If there is no copy, makes one.
    pub fn copy_or_put_back(&mut self) -> bool {
        let Some(copy) = self.copy.take() else {
            self.copy = Some(self.nodes[self.primary].state().clone());
            return false;
        };
        self.nodes[self.primary].states = [copy].into();
        self.change_standing(self.primary, Standing::Primary);
        true
    }

    pub fn replicas_of(&mut self, node: usize) -> impl Iterator<Item = &mut StoreNode> {
        self.nodes.iter_mut().filter(move |other| other.standing == Standing::Follows(node))
    }

    /// Makes one atomic write at a primary. Returns its number.
    pub fn write(&mut self, node: usize, change: impl FnOnce(&mut State)) -> u64 {
        self.writes += 1;
        let mut state = State { write: self.writes, ..self.nodes[node].state().clone() };
        change(&mut state);
        self.replicas_of(node).for_each(|replica| replica.incoming.push_back(state.clone()));
        self.nodes[node].states.push_back(state);
        self.writes
    }

    /// Makes a write durable at a primary, and at those of its replicas that `answers` selects. Returns their number.
    pub fn make_durable(&mut self, node: usize, write: u64, answers: impl Fn(&StoreNode) -> bool) -> u32 {
        self.nodes[node].sync(write);
        let confirm = |replica: &mut StoreNode| {
            replica.receive(write);
            // One that has joined since has the write in its copy.
            let own = replica.states().map(|state| state.write).find(|own| *own >= write);
            replica.sync(own.unwrap_or(write));
            1
        };
        self.replicas_of(node).filter(|replica| answers(replica)).map(confirm).sum()
    }

    /// Lets each node receive and sync some of what it has not.
    pub fn advance(&mut self, rng: &mut fastrand::Rng, now_us: u64) {
        for node in &mut self.nodes {
            if now_us >= node.lags_to_us {
                let count = rng.usize(..=2 * node.incoming.len()).min(node.incoming.len());
                node.states.extend(node.incoming.drain(..count));
            }
            if rng.u8(..8) == 0 {
                node.states.drain(..rng.usize(..node.states.len()));
            }
        }
    }

    /// Restarts a node without a part of what it had not synced.
    pub fn crash(&mut self, index: usize, rng: &mut fastrand::Rng) {
        let node = &mut self.nodes[index];
        let kept = rng.usize(..node.states.len());
        node.states = [node.states[kept].clone()].into();
        self.change_standing(index, if index == self.primary { Standing::Primary } else { Standing::Absent });
    }

    /// Makes any other node the primary. The old one does not notice.
    pub fn promote(&mut self, node: usize) {
        self.change_standing(node, Standing::Primary);
        self.primary = node;
    }

    /// Makes a node a replica of the primary, with a copy that is not synced yet.
    pub fn join(&mut self, node: usize) {
        self.change_standing(node, Standing::Follows(self.primary));
        let copy = self.nodes[self.primary].state().clone();
        // Numbers must ascend, so its own states count as older than every write.
        self.nodes[node].states.iter_mut().for_each(|state| state.write = 0);
        self.nodes[node].states.push_back(copy);
    }

    /// Breaks a node's connections: to clients, to its primary and to its replicas.
    pub fn change_standing(&mut self, index: usize, standing: Standing) {
        for replica in self.replicas_of(index) {
            (replica.standing, replica.incoming) = (Standing::Absent, VecDeque::new());
        }
        let node = &mut self.nodes[index];
        (node.standing, node.incoming) = (standing, VecDeque::new());
        node.incarnation += 1;
    }
}
