//! The processes of `check shards`, and the way in which each is killed.

use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use seriatim_client::{Client, ReadSnapshot, WritePointer};
use seriatim_kit::{Process, Redis};
use seriatim_redis_store::{Entry, Store};

use super::bank::{ACCOUNTS, without_expiry};
use super::client::Role;
use super::{PAUSE, ShardsArgs, TIMEOUT};
use crate::bank::accounts::TransferId;
use crate::bank::fault_schedule::{KILL_TIMEOUT, is_fresh};
use crate::error::{CheckError, asking, doing};
use crate::harness::args::value_name;
use crate::harness::server::open_log;
use crate::harness::stores::{redis_failed, start_redis};
use crate::harness::{Harness, child_process};

pub struct Processes<'a> {
    args: &'a ShardsArgs,
    harness: &'a Harness,
    shards: Vec<Redis>,
    applier: Option<Process>,
    clients: Vec<(Role, Process)>,
    /// The number of children that were ever started.
    started: u32,
    random: fastrand::Rng,
}

impl<'a> Processes<'a> {
    pub fn with_shards(args: &'a ShardsArgs, harness: &'a Harness) -> Result<Processes<'a>, CheckError> {
        let shards = (0..args.shards).map(|number| start_redis(&harness.directory.join(format!("shard-{number}"))));
        let (shards, random) = (shards.collect::<Result<_, _>>()?, harness.random());
        Ok(Processes { args, harness, shards, applier: None, clients: Vec::new(), started: 0, random })
    }

    /// Each shard as `NAME=URL`.
    pub fn named_shards(&self) -> Vec<String> {
        self.shards.iter().enumerate().map(|(number, shard)| format!("shard-{number}={}", shard.address())).collect()
    }

    pub fn start_applier_and_clients(&mut self) -> Result<(), CheckError> {
        self.restart_applier()?;
        for index in 0..self.args.clients {
            let role = match self.args.no_batches {
                true => Role::Ordinary,
                false if index < self.args.clients / 2 => Role::Late,
                false => Role::Mixed,
            };
            let client = self.start(role)?;
            self.clients.push((role, client));
        }
        Ok(())
    }

    pub fn restart_a_shard(&mut self) -> Result<(), CheckError> {
        let victim = self.random.usize(..self.shards.len());
        self.shards[victim].restart().map_err(redis_failed)
    }

    pub fn restart_applier(&mut self) -> Result<(), CheckError> {
        self.applier = None;
        self.applier = Some(self.start(Role::Applier)?);
        Ok(())
    }

    /// Kills the second half of the clients, and returns their number. The late clients are spared, or their delayed writes would
    /// never happen. Few kills fall between a client's writes and its commit, so a further client dies exactly there.
    pub fn restart_prompt_clients(&mut self) -> Result<u64, CheckError> {
        let victims = self.clients.len() / 2..self.clients.len();
        for index in victims.clone() {
            self.clients[index].1.end();
            self.clients[index].1 = self.start(self.clients[index].0)?;
        }
        let mut dying = self.start(Role::Dying)?;
        let has_died = || Ok(dying.try_wait().map_err(doing("wait for a client"))?.is_some());
        if !self.harness.holds_within(TIMEOUT, PAUSE, has_died)? {
            return Err(CheckError::Inconclusive("a client never stored its writes"));
        }
        Ok(victims.len() as u64 + 1)
    }

    /// Kills the sequencer right after a snapshot has shown a new commit. What that snapshot shows must survive.
    pub fn restart_sequencer(&self, store: &Store) -> Result<(), CheckError> {
        let (servers, violations) = (&self.harness.servers, &self.harness.violations);
        let leader = &servers.all()[servers.leader()?];
        let before = snapshot_with_fresh_commit(&self.harness.connect()?)?;
        leader.kill();
        let read = store.scan(&before, ACCOUNTS).map_err(asking("read the accounts"))?;
        leader.restart()?;
        let after = without_expiry(&self.harness.connect()?.snapshot()?)?;
        if after.csn() < before.csn() {
            violations.add(format!("commit {} was read, and is taken back after a restart", before.csn()));
        }
        for Entry { key, version, .. } in read {
            if !after.is_visible(version)? {
                violations.add(format!("{key} by {version} was read, and is taken back after a restart"));
            }
        }
        Ok(())
    }

    /// Kills all clients, and returns the transfers that were acknowledged to any client of the run.
    pub fn end_clients(&mut self) -> Result<Vec<(TransferId, WritePointer)>, CheckError> {
        self.clients.clear();
        let mut acknowledged = Vec::new();
        for client in 1..=self.started {
            let text = fs::read_to_string(self.output_of(client)).map_err(doing("read a client's acknowledgements"))?;
            acknowledged.extend(text.lines().filter_map(|line| {
                let (sequence, tx) = line.strip_suffix('.')?.split_once(' ')?;
                Some((TransferId { client, sequence: sequence.parse().ok()? }, WritePointer(tx.parse().ok()?)))
            }));
        }
        Ok(acknowledged)
    }

    fn output_of(&self, child: u32) -> PathBuf {
        self.harness.directory.join(format!("child-{child}"))
    }

    fn start(&mut self, role: Role) -> Result<Process, CheckError> {
        self.started += 1;
        let flags = [
            format!("--role={}", value_name(role)),
            format!("--number={}", self.started),
            format!("--seed={}", self.random.u64(..)),
            format!("--accounts={}", self.args.accounts),
            format!("--addr={}", self.harness.servers.addresses()),
        ];
        let shards = self.named_shards().into_iter().map(|shard| format!("--shard={shard}"));
        let output = open_log(&self.output_of(self.started))?;
        let errors = open_log(&self.harness.directory.join("children.log"))?;
        let started = child_process::start(|command| {
            command.args(["check", "shards-client"]).args(flags).args(shards).stdout(output).stderr(errors)
        });
        started.map_err(doing("start a child"))
    }
}

/// Takes snapshots until one shows a commit that has only just become visible, or until the time for that is over.
fn snapshot_with_fresh_commit(client: &Client) -> Result<ReadSnapshot, CheckError> {
    let started = Instant::now();
    let (mut previous, mut previously_asked) = (client.snapshot()?.csn(), started);
    loop {
        let asked = Instant::now();
        let snapshot = client.snapshot()?;
        let (age_max, waited) = (previously_asked.elapsed(), started.elapsed());
        if snapshot.csn() > previous && is_fresh(age_max, waited) || waited >= KILL_TIMEOUT {
            return Ok(without_expiry(&snapshot)?);
        }
        (previous, previously_asked) = (snapshot.csn(), asked);
    }
}
