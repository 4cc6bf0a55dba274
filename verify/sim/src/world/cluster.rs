//! What only a cluster has: messages between members, partitions, an operator, and checks that the members agree.
//!
//! Messages are lost, duplicated, delayed and reordered (`peer_network.rs`), or cut off (`partition.rs`). An operator
//! adds and removes members and transfers leadership through the real protocol (`operator.rs`). Every run bootstraps,
//! grows and shrinks its cluster (`lifecycle.rs`) and ends with a hung or slow disk (`stalls.rs`). A leader may be paused
//! together with its clocks (`freeze.rs`). After each turn of a member, `agreement.rs` compares it with the others.

mod agreement;
mod freeze;
mod lifecycle;
mod operator;
mod partition;
mod peer_network;
mod stalls;

use seriatim_quorum::raft::Members;

use crate::knobs::Knobs;
use crate::world::World;
use crate::world::node::Node;
use agreement::Agreement;
use freeze::Freeze;
use lifecycle::Lifecycle;
use partition::Partition;

/// The smallest number of voters that tolerates the loss of one.
pub(crate) const REDUNDANT: usize = 3;

/// The relations between the nodes of a run. A standalone server has none.
#[derive(Default)]
pub(crate) struct Cluster {
    pub partition: Partition,
    agreement: Agreement,
    freeze: Freeze,
    lifecycle: Lifecycle,
    /// The removal of a healthy member may be in progress.
    is_removing: bool,
    /// No leader could report the last change of the members as done yet.
    is_change_unsaved: bool,
    /// The highest log index that any member has applied, and the membership at that index.
    members: (u64, Members),
}

impl Cluster {
    pub fn draw(rng: &mut fastrand::Rng, knobs: &Knobs, nodes: usize, now_us: u64) -> Cluster {
        let lifecycle = knobs.is_cluster().then(|| Lifecycle::draw(rng, knobs, nodes, now_us));
        Cluster { lifecycle: lifecycle.unwrap_or_default(), ..Cluster::default() }
    }
}

impl World {
    /// False for a node that waits to be added.
    pub fn is_member(&self, node: &Node) -> bool {
        self.cluster.members.1.get(node.id).is_some()
    }

    /// True if all members have applied the same entries.
    pub fn has_converged(&self) -> bool {
        self.nodes.iter().all(|node| !self.is_member(node) || node.seen == self.cluster.members.0)
    }
}
