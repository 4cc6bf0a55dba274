//! The partitions of a logged database in Redis. `keys.rs` names the keys.
//!
//! ```text
//!  manifest   hash         the manifest                                        as `rows`, its type makes direct calls fail
//!  newest     hash         row → its newest version; "" → header; FF → mark    these three for each partition
//!  older      sorted set   row · version, for all others; the mark
//!  index      sorted set   every row; the mark                                 scans
//! ```
//! A version is encoded as in a direct store: its place, its kind and its value. Most rows have only one, and cost a field and a
//! member. Further ones cost the logarithm of their number. The *mark*, at first empty, keeps the sets in existence, so a lost key shows.
//! A cluster moves keys one by one, and a migration that fails can leave keys of different times together. There each step that
//! changes rows sets a random mark, so such a partition counts as missing too.
//!
//! Each change of a partition is one run of `partitions.lua`. Redis logs and replicates the writes of a script as one transaction,
//! so a crash or a failover keeps a prefix of the steps. Every request can be repeated.

use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::sync::Arc;
use std::time::Instant;

use redis::{Cmd, RedisWrite, Value, cmd};

use super::create::{self, MANIFEST};
use super::read::{self, header};
use super::rounds::{Plan, Proof, Round};
use super::session::{Call, Session, is_fenced, probe};
use super::{RedisStore, TOMBSTONE, VALUE, place};
use crate::store::connections::Request;
use crate::store::partitions::convertible::Convertible;
use crate::store::partitions::{
    APPLY, AddressSource, Answer, CONFIRM, CREATE, Confirmation, Header, Partition, Partitions, Query, READ, REPLACE,
    Reach, Read, Step, Wait, check_steps,
};
use crate::store::{Store, StoreError};

/// As in `partitions.lua`. Its first byte is that script's `AFTER`.
const END: [u8; 9] = [0xff; 9];

impl RedisStore {
    /// A confirmation, and its [`Proof::next`].
    fn confirm_by(
        &self,
        partitions: &[Partition],
        plan: Plan<'_>,
    ) -> Result<(Confirmation, Option<Arc<Round>>), StoreError> {
        let calls: Vec<_> = partitions.iter().map(|partition| self.replacement(*partition, &[], &[])).collect();
        let Proof { replies, counts, next } = self.servers.confirm(CONFIRM, &calls, plan)?;
        self.why_unconfirmed.store(counts.why.map(Arc::new));
        Ok((Confirmation { headers: headers(&replies)?, replicas: counts.replicas, confirmed: counts.confirmed }, next))
    }

    /// A run of `partitions.lua`. `arguments` adds those of the operation.
    pub(super) fn script(&self, partition: Partition, operation: &str, arguments: impl FnOnce(&mut Cmd)) -> Call {
        let mut command = Cmd::with_capacity(16, 256);
        arguments(self.keys().add_all(command.arg(3), partition).arg(operation));
        Call::script(self.keys().slot(partition), command)
    }

    /// Writes the header, as `new` if it is `old`.
    fn replacement(&self, partition: Partition, old: &[u8], new: &[u8]) -> Call {
        self.script(partition, "replace", |command| {
            command.arg(old).arg(new);
        })
    }

    fn step(&self, step: &Step<'_>) -> Call {
        // A forked child would repeat its parent's random numbers, but not the time.
        let mark = self.keys().is_cluster.then(|| RandomState::new().hash_one(Instant::now()).to_be_bytes());
        self.script(step.partition, "step", |command| {
            // These never take a row's newest version, so their place among the removals makes no difference.
            let ranges = step.removals.iter().filter(|removal| removal.reach == Reach::Below);
            command.arg(step.terms()).arg(mark.as_slice().as_flattened());
            command.arg(step.puts.len()).arg(ranges.clone().count());
            for put in &step.puts {
                let kind = [if put.value.is_some() { VALUE } else { TOMBSTONE }];
                add_joined(command.arg(put.row), &[&place(put.version), &kind, put.value.unwrap_or_default()]);
            }
            for removal in ranges {
                add_joined(command, &[b"[", removal.row, &place(removal.version), &END[..1]]);
                add_joined(command, &[b"(", removal.row, &END]);
            }
            for removal in &step.removals {
                let reach = match removal.reach {
                    Reach::Only => "0",
                    Reach::Hidden => "1",
                    Reach::UpTo => "2",
                    Reach::Below => continue,
                };
                command.arg(removal.row).arg(&place(removal.version)[..]).arg(reach);
            }
        })
    }
}

/// Adds one argument.
fn add_joined(command: &mut Cmd, parts: &[&[u8]]) {
    let mut argument = command.writer_for_next_arg();
    parts.iter().for_each(|part| argument.write_all(part).expect("it writes to memory"));
}

fn headers(replies: &[Vec<Value>]) -> Result<Vec<Option<Header>>, StoreError> {
    replies.iter().map(|reply| header(reply)).collect()
}

impl Partitions for RedisStore {
    /// A direct store is asked only what its user is allowed to ask.
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        let is_unfenced = |session: &mut Session| match session.exchange(Request::Read, false, &[probe()])? {
            found if is_fenced(&found[0]) => Ok(false),
            found => Session::answers::<Value>(Request::Read, found).map(|_| true),
        };
        if self.servers.direct().map_or(Ok(false), |direct| direct.ask(READ, Request::Read, is_unfenced))? {
            return Ok(None);
        }
        let get = cmd("HGET").arg(self.keys().manifest()).arg(MANIFEST).clone();
        Ok(self.servers.run(READ, Request::Read, &[Call::command(self.keys().manifest_slot(), get)])?.remove(0))
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        let database = self.servers.terms.dialer.address.database;
        Ok(format!("{}/{database}/{}", self.servers.check(CREATE)?, self.keys().own_prefix()))
    }

    fn create(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<Vec<u8>, StoreError> {
        create::create(self, manifest, partitions, header)
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        create::add(self, partition, header)?;
        Ok(self.read(&[Read { partition, query: Query::Header }])?.remove(0).header)
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        read::read(self, reads)
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        check_steps(steps, Self::ROW_BYTES_MAX)?;
        let calls: Vec<_> = steps.iter().map(|step| self.step(step)).collect();
        headers(&self.servers.run(APPLY, Request::Remove, &calls)?)
    }

    fn follow_login(&self, source: AddressSource) {
        self.servers.terms.dialer.logins.follow(source);
    }

    fn reconnect(&self) {
        self.servers.reconnect();
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        let calls = [self.replacement(partition, &old.encode(), &new.encode())];
        Ok(headers(&self.servers.run(REPLACE, Request::Put(Instant::now()), &calls)?)?.remove(0))
    }

    fn confirm(&self, partitions: &[Partition], replicas: u32, wait: Wait<'_>) -> Result<Confirmation, StoreError> {
        self.confirm_by(partitions, Plan::fresh(replicas, wait)).map(|(confirmation, _)| confirmation)
    }

    fn confirm_routinely(
        &self,
        partitions: &[Partition],
        replicas: u32,
        wait: Wait<'_>,
        is_closing: &dyn Fn() -> bool,
    ) -> Result<Confirmation, StoreError> {
        let earlier = self.unproved.swap(None).filter(|last| last.0 == partitions).map(|last| Arc::clone(&last.1));
        let (confirmation, next) = self.confirm_by(partitions, Plan { replicas, wait, earlier, is_closing })?;
        self.unproved.store(next.map(|round| Arc::new((partitions.to_vec(), round))));
        Ok(confirmation)
    }

    fn why_unconfirmed(&self) -> Option<String> {
        self.why_unconfirmed.load().as_deref().cloned()
    }

    fn risk(&self) -> Option<String> {
        self.servers.risk()
    }

    fn syncs_slowly(&self) -> bool {
        self.servers.syncs_slowly
    }

    fn convertible(&self) -> Option<&dyn Convertible> {
        self.keys().has_rows().then_some(self)
    }
}
