//! Members of a cluster on the test's own thread, connected through memory.

use std::os::fd::RawFd;
use std::sync::{Arc, Mutex};

use seriatim_net::{Birth, ClusterOptions, MemberId, Peers, Plant};

use super::house::{House, Machine};

/// The network between members.
#[derive(Default)]
pub struct Links {
    /// Sender, receiver and bytes.
    messages: Vec<(MemberId, MemberId, Vec<u8>)>,
    /// Messages from and to this member are lost.
    pub cut_off: Option<MemberId>,
}

struct MemoryPeers(MemberId, Arc<Mutex<Links>>);

impl Peers for MemoryPeers {
    fn set_members(&mut self, _: &[(MemberId, String)]) {}

    fn send(&mut self, to: MemberId, message: Vec<u8>) -> bool {
        let mut links = self.1.lock().unwrap();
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
}

impl Machine {
    pub fn of_member(birth: Birth) -> Machine {
        let mut machine = Machine::new();
        let (peers, clients, rack) = ("member:1".to_owned(), "member:2".to_owned(), String::new());
        machine.options.cluster =
            Some(ClusterOptions { birth, peers, clients, rack, two_racks: false, plant: None, strict: false });
        machine
    }

    pub fn start_member<P: Plant>(&self, links: &Arc<Mutex<Links>>) -> House<P> {
        let mut member = self.try_start::<P>().unwrap_or_else(|error| panic!("{error}"));
        let peers = MemoryPeers(member.pipeline.member_id().unwrap(), links.clone());
        member.pipeline.meet(Box::new(peers), &self.options).unwrap();
        member
    }
}

impl<P: Plant> House<P> {
    pub fn leads(&self) -> bool {
        self.pipeline.inspect_member().is_some_and(|(_, _, term)| term.is_some())
    }
}
