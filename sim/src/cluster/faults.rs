//! Fault injection for a cluster: crashes, pauses, partitions, disk and clock faults.

use seriatim_wal::Stall;

use super::clients::Client;
use super::knobs::Mishap;
use super::lifecycle::REDUNDANT;
use super::{Cluster, Event};
use crate::disk::lock;
use crate::injected_bugs::{PlantName, is_planted};
use crate::knobs::pick;
use crate::probes::Probe;
use crate::violation::Judged;
use crate::world::Phase;

/// Clock reads in a turn before the member reads client requests: two at the start, one after receiving peer messages.
const LOOKS_BEFORE_READING: u64 = 3;

/// The current network partition.
#[derive(Default)]
pub(super) struct Paths {
    /// Blocked directions, as (sender, receiver).
    cut: Vec<(usize, usize)>,
    /// Pairs of a client and a node that it cannot reach.
    hidden: Vec<(usize, usize)>,
    parting: u64,
    /// A follower that receives nothing, and so will run for election as soon as the partition heals.
    ripe: Option<usize>,
}

impl Paths {
    pub fn carry(&self, from: usize, to: usize) -> bool {
        !self.cut.contains(&(from, to))
    }

    pub fn is_hidden(&self, client: usize, place: usize) -> bool {
        self.hidden.contains(&(client, place))
    }
}

impl Cluster {
    pub fn mishap(&mut self) -> Judged {
        if self.phase == Phase::Liveness {
            return Ok(());
        }
        let (now, at) = (self.now(), self.within(self.knobs.mishap_us));
        self.queue.push(at, Event::Mishap);
        self.empty_disks(now);
        let mishap = pick(&mut self.rng, &self.knobs.mishaps);
        // Most faults hit the leader.
        let place = match self.leader() {
            Some(leader) if !self.once_in(3) => leader,
            _ => self.rng.usize(..self.places.len()),
        };
        let leads = self.places[place].leads.is_some();
        self.note("fault", &[("kind", mishap as u64), ("place", place as u64)]);
        match mishap {
            Mishap::Crash => self.crash(place),
            Mishap::CrashMany => {
                let spared = if self.rng.bool() { None } else { Some(place) };
                (0..self.places.len()).filter(|other| Some(*other) != spared).for_each(|other| self.crash(other));
                self.probes.hit_if(spared.is_none(), Probe::AllCrashed);
            }
            Mishap::Kill => self.kill(place),
            Mishap::Stop => self.stop_member(place),
            Mishap::Part => self.part(place),
            Mishap::Freeze | Mishap::Sleep => {
                let to_us = self.within(self.knobs.still_us);
                let looks_max = if self.once_in(3) { 16 } else { 4 };
                let looks = if mishap == Mishap::Sleep { Some(self.rng.u64(1..looks_max)) } else { None };
                // Only one point in a turn exposes this bug, and a random pause would hit it one time in four.
                let looks =
                    looks.map(|looks| if is_planted(PlantName::OldLook) { LOOKS_BEFORE_READING } else { looks });
                if leads && looks.is_some() {
                    self.hide(place, Client::is_writer);
                    self.mend_at(to_us);
                    self.places[place].clock.lived().pass_to(now);
                    self.poke(place, to_us);
                }
                self.hold_still(place, looks, to_us);
                self.probes.hit_if(leads && looks.is_some(), Probe::LeaderSlept);
                self.probes.hit_if(leads && to_us - now > 1_000_000, Probe::LeaderSleptLong);
            }
            Mishap::Stall => {
                let longest_us = if self.once_in(4) { 5_000_000 } else { 500_000 };
                let to_us = self.within((1_000, longest_us));
                lock(&self.places[place].disk).manners.stalled_to_us = to_us;
                self.probes.hit_if(leads, Probe::LeaderStalled);
            }
            Mishap::Hang => {
                let part = if self.once_in(3) { Stall::Jobs } else { Stall::Writes };
                let to_us = self.within((800_000, 4_000_000));
                self.places[place].stalls.hang(part, to_us);
            }
            Mishap::Slow => self.places[place].stalls.slow_to_us = self.within((100_000, 5_000_000)),
            Mishap::Fill => {
                self.places[place].full_to_us = now + self.rng.u64(10_000..2_000_000);
                let mut disk = lock(&self.places[place].disk);
                disk.manners.capacity_bytes = disk.used_bytes();
                drop(disk);
                self.probes.hit_if(leads, Probe::LeaderFull);
            }
            Mishap::Fail => lock(&self.places[place].disk).manners.fails_next = true,
            Mishap::StepClock => {
                let ms = if self.rng.bool() { self.rng.i64(-9_000..9_000) } else { self.rng.i64(-600_000..600_000) };
                self.places[place].clock.lived().step_wall_ms(ms);
            }
            Mishap::Image => {
                if let Some(server) = &mut self.places[place].server {
                    server.pipeline.save_image_now();
                }
            }
            Mishap::Cut => {
                let client = self.rng.usize(..self.clients.len());
                if let Some(connection) = self.clients[client].connection() {
                    self.show_end_to_client(connection, now);
                    self.close_wire(connection);
                }
            }
            Mishap::Lose => {
                // One at a time: losing two directories may lose committed entries. With fewer than three voters each
                // directory is part of every majority, and only `cluster recover` or a backup helps.
                if self.lifecycle.size >= REDUNDANT && self.is_complete() && !self.is_removing {
                    self.wipe(place);
                    self.probes.hit(Probe::DirectoryLost);
                }
            }
        }
        Ok(())
    }

    fn empty_disks(&mut self, now: u64) {
        for place in &mut self.places {
            if place.full_to_us > 0 && now >= place.full_to_us {
                place.full_to_us = 0;
                lock(&place.disk).manners.capacity_bytes = u64::MAX;
            }
        }
    }

    /// Partitions the network in a random shape.
    fn part(&mut self, place: usize) {
        let count = self.places.len();
        let all = || (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let (shape, sides) = (self.rng.u8(..6), self.rng.u64(..));
        let (other, is_left) = (self.rng.usize(..count), |place: usize| sides >> place & 1 == 0);
        if self.places[place].leads.is_some() && self.rng.bool() {
            return self.usurp(place);
        }
        self.paths.hidden.clear();
        self.paths.ripe = Some(place).filter(|_| self.places[place].leads.is_none() && (shape == 0 || shape == 3));
        self.paths.cut = match shape {
            0 => {
                self.probes.hit(Probe::OneAway);
                all().filter(|(from, to)| *from == place || *to == place).collect()
            }
            1 => {
                self.probes.hit(Probe::Halves);
                all().filter(|(from, to)| is_left(*from) != is_left(*to)).collect()
            }
            2 => {
                self.probes.hit(Probe::OneIsNotHeard);
                all().filter(|(from, _)| *from == place).collect()
            }
            3 => {
                self.probes.hit(Probe::OneHearsNobody);
                all().filter(|(_, to)| *to == place).collect()
            }
            4 => {
                self.probes.hit(Probe::TwoApart);
                vec![(place, other), (other, place)]
            }
            _ => {
                self.probes.hit(Probe::Hidden);
                self.hide(place, |_| true);
                Vec::new()
            }
        };
        let at = self.within(self.knobs.parted_us);
        self.mend_at(at);
    }

    fn mend_at(&mut self, at: u64) {
        self.paths.parting += 1;
        self.queue.push(at, Event::Mend { parting: self.paths.parting });
    }

    /// Cuts a leader off from the other members and from writers. Readers still reach it while the others find a new
    /// leader.
    pub fn usurp(&mut self, leader: usize) {
        self.note("leader isolated", &[("place", leader as u64)]);
        self.probes.hit(Probe::Usurped);
        let others = (0..self.places.len()).filter(|other| *other != leader);
        self.paths.cut = others.flat_map(|other| [(leader, other), (other, leader)]).collect();
        self.hide(leader, Client::is_writer);
        let at = self.within((600_000, 2_500_000));
        self.mend_at(at);
    }

    /// Makes a node unreachable for the selected clients.
    fn hide(&mut self, place: usize, whom: impl Fn(&Client) -> bool) {
        let hidden: Vec<usize> = (0..self.clients.len()).filter(|client| whom(&self.clients[*client])).collect();
        self.paths.hidden = hidden.iter().map(|client| (*client, place)).collect();
        for client in hidden {
            self.cut_from(client, place);
        }
    }

    pub fn mend(&mut self, parting: u64) {
        if self.paths.parting != parting {
            return;
        }
        self.paths.cut.clear();
        self.paths.hidden.clear();
        let (ripe, leader) = (self.paths.ripe.take(), self.leader());
        if let (Some(ripe), Some(leader), Phase::Safety) = (ripe, leader, self.phase) {
            self.usurp(leader);
            let others: Vec<_> = (0..self.places.len()).filter(|other| ![ripe, leader].contains(other)).collect();
            if self.rng.bool() {
                others.into_iter().for_each(|other| self.crash_shortly(other));
            }
        }
    }

    /// Ends all faults and starts the liveness phase.
    pub fn heal(&mut self) {
        self.note("healed", &[]);
        self.phase = Phase::Liveness;
        self.disturbed_to_us = self.now();
        self.paths = Default::default();
        self.knobs.wanders_in = 1_000;
        (self.knobs.lost, self.knobs.slow, self.knobs.doubled) = (0, 0, 0);
        (self.knobs.net_us, self.knobs.think_us, self.knobs.manage_us) = ((20, 500), (100, 50_000), (1_000, 200_000));
        self.knobs.call_us = self.knobs.call_us.max(2_000_000);
        self.empty_disks(u64::MAX);
        for place in &mut self.places {
            place.stalls.end();
            let mut disk = lock(&place.disk);
            self.disturbed_to_us = self.disturbed_to_us.max(disk.next_us().unwrap_or(0)).max(place.busy_to_us);
            disk.manners.fails_next = false;
            disk.manners.stalled_to_us = 0;
            disk.manners.write_us = (50, 500);
        }
        self.knobs.manners = lock(&self.places[0].disk).manners;
        for client in 0..self.clients.len() {
            if self.clients[client].is_resting() {
                self.rest(client);
            }
        }
    }
}
