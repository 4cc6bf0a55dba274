//! An operator who takes members in and out and hands the lead over, under load and whatever goes wrong.
//!
//! Of each directory that is lost, or of a member that was taken out, a new member comes, as the manual says.

use seriatim_client::{AnswerPlace, Session};
use seriatim_net::MemberId;
use seriatim_wire::{MembersChange, MembersRefusal};

use super::Cluster;
use super::node::Node;
use crate::probes::Probe;
use crate::world::Phase;

/// One change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Order {
    /// The member that runs at a place.
    Add(MemberId, usize),
    Promote(MemberId),
    Remove(MemberId),
    Transfer(MemberId),
}

impl Order {
    pub fn put(self, session: &mut Session) -> AnswerPlace {
        match self {
            Order::Add(id, place) => {
                let (client, peer) = Node::addresses(place);
                session.change_members(&MembersChange::Add { id, peer: &peer, client: &client, rack: "" })
            }
            Order::Promote(id) => session.change_members(&MembersChange::Promote { id }),
            Order::Remove(id) => session.change_members(&MembersChange::Remove { id }),
            Order::Transfer(id) => session.change_members(&MembersChange::Transfer { id }),
        }
    }
}

impl Cluster {
    /// Whether the cluster has the planned size, and all its members vote and have their directories.
    pub fn is_complete(&self) -> bool {
        let (_, members) = &self.members;
        let votes = |place: &&Node| members.get(place.id).is_some_and(|member| member.votes);
        members.iter().count() == self.lifecycle.size && self.places.iter().filter(votes).count() == self.lifecycle.size
    }

    /// What is to be done next, if anything.
    pub fn next_order(&mut self) -> Option<Order> {
        let leader = self.leader()?;
        let known = self.members.1.clone();
        // What a member knows of that was taken out itself, others may not know yet.
        let is_out = |id: MemberId| {
            self.places[leader]
                .inspect()
                .is_some_and(|(led, ..)| led.has_saved_members() && led.members().get(id).is_none())
        };
        let out: Vec<bool> = self.places.iter().map(|place| place.name != leader && is_out(place.id)).collect();
        for (place, is_out) in out.into_iter().enumerate() {
            let Node { id, was_member, .. } = self.places[place];
            let is_member = known.get(id).is_some();
            self.places[place].was_member |= is_member;
            if was_member && !is_member && is_out {
                // It was taken out, and may not know.
                self.wipe(place);
            }
        }
        let is_here = |id: MemberId| self.places.iter().any(|place| place.id == id);
        let lost = known.iter().find(|member| !is_here(member.id)).map(|member| Order::Remove(member.id));
        let learner = known.iter().find(|member| !member.votes).map(|member| Order::Promote(member.id));
        let stranger = self.places.iter().find(|place| place.id != 0 && known.get(place.id).is_none());
        let present = self.member_places().count();
        let added = stranger.filter(|_| present < self.lifecycle.size).map(|place| Order::Add(place.id, place.name));
        let is_hasty = self.rng.u8(..6) == 0;
        // Who is hasty takes in the new member before the old one of the same address is out.
        let needed = if is_hasty { added.or(lost).or(learner) } else { lost.or(learner).or(added) };
        let shrinks = present > self.lifecycle.size;
        if needed.is_some() || (self.phase == Phase::Liveness && !shrinks) {
            return needed;
        }
        let voters: Vec<_> = known.voters().collect();
        let id = voters[self.rng.usize(..voters.len())];
        match if shrinks { 0 } else { self.rng.u8(..8) } {
            0..=1 => {
                self.probes.hit_if(id == self.places[leader].id, Probe::LeaderRemoved);
                self.is_removing = true;
                Some(Order::Remove(id))
            }
            2..=3 => Some(Order::Transfer(id)),
            _ => None,
        }
    }

    /// The cluster has done it, or not.
    pub fn carried_out(&mut self, order: Order, changed: Result<(), MembersRefusal>) {
        // Whatever was asked for before has come to pass by now, or never will.
        self.is_removing &= changed.is_err() || matches!(order, Order::Transfer(_));
        self.probes.hit(match (order, changed) {
            (Order::Add(..), Ok(())) => Probe::Added,
            (Order::Promote(_), Ok(())) => Probe::Promoted,
            (Order::Remove(_), Ok(())) => Probe::Removed,
            (Order::Transfer(_), Ok(())) => Probe::Transferred,
            (_, Err(MembersRefusal::NotCaughtUp { .. })) => Probe::NotCaughtUp,
            (_, Err(MembersRefusal::NoMajority { .. })) => Probe::NoMajority,
            (_, Err(MembersRefusal::TimedOut)) => Probe::ChangeTimedOut,
            (_, Err(_)) => Probe::ChangeRefused,
        });
        self.note("order", &[("ok", changed.is_ok().into())]);
    }
}
