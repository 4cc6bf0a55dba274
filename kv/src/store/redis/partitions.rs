//! The partitions of a logged database in Redis. `keys.rs` builds the full names of these keys:
//!
//! ```text
//!   once for the store:
//!     manifest   hash         the description of the database
//!   for each partition:
//!     newest     hash         row → its newest version; "" → the header; FF → the mark
//!     older      sorted set   row · version, for all other versions; the mark
//!     index      sorted set   every row, for scans; the mark
//! ```
//! Where a direct database is possible, the manifest has the key `rows`, and its type makes direct calls fail.
//!
//! A version is encoded as in a direct store: the inverted write pointer, a tombstone flag and the value. Most rows
//! have only one version, and cost one field in `newest` and one member in `index`. Access to further versions takes
//! time logarithmic in their number.
//!
//! The *mark* is a member of both sorted sets that is not a row. At first it is the empty string. Redis deletes empty
//! sets, so the mark keeps the sets in existence, and a missing set proves that a key was lost. A cluster moves keys
//! one by one, and a migration that fails can leave keys from different times together. So in a cluster, each script
//! run that changes rows writes a new random mark to all three keys. A partition whose marks differ counts as missing
//! too.
//!
//! Each change of a partition is one run of `partitions.lua`. Redis logs and replicates the writes of a script as one
//! transaction, so a crash or a failover loses only the latest changes, and never part of a change. Every request can
//! be repeated.

use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::sync::Arc;
use std::time::Instant;

use redis::{Cmd, RedisWrite, Value, cmd};

use super::create::{self, MANIFEST};
use super::read::{self, header};
use super::rounds::{Plan, Proof, Round};
use super::session::{Call, Checks, Session, is_fenced, probe};
use super::{RedisStore, TOMBSTONE, UnprovedWrite, VALUE, place};
use crate::store::connections::Request;
use crate::store::partitions::convertible::Convertible;
use crate::store::partitions::{
    APPLY, AddressSource, Answer, CONFIRM, CREATE, Confirmation, Header, Partition, Partitions, Query, READ, REPLACE,
    Reach, Read, Step, Wait, check_steps,
};
use crate::store::{Store, StoreError};

/// Appended to a row, these bytes sort behind all versions of the row. Appended to a row and an inverted write pointer,
/// the first byte alone sorts behind that version. `partitions.lua` calls the two suffixes `END` and `AFTER`.
const END: [u8; 9] = [0xff; 9];

impl RedisStore {
    /// Rewrites the headers of the partitions unchanged, and waits until that write is durable. On a server that syncs
    /// only once a second, the proof takes a second write. That write is returned too, so that the next such proof can
    /// start from it (see [`Proof::next`]).
    fn confirm_by(
        &self,
        partitions: &[Partition],
        plan: Plan<'_>,
    ) -> Result<(Confirmation, Option<Arc<Round>>), StoreError> {
        let calls: Vec<_> = partitions.iter().map(|partition| self.replacement(*partition, &[], &[])).collect();
        let Proof { replies, counts, next } = self.servers.confirm(CONFIRM, &calls, plan)?;
        self.why_unconfirmed.store(counts.why.map(Arc::new));
        let headers = headers(&replies)?;
        Ok((Confirmation { headers, replicas: counts.replicas, confirmed: counts.confirmed }, next))
    }

    /// Builds a call of `partitions.lua` for one partition. `operation` is `read`, `step` or `replace`, and the closure
    /// `arguments` appends the arguments of that operation.
    pub(super) fn script(&self, partition: Partition, operation: &str, arguments: impl FnOnce(&mut Cmd)) -> Call {
        let mut command = Cmd::with_capacity(16, 256);
        self.keys().add_all(command.arg(3), partition).arg(operation);
        arguments(&mut command);
        Call::script(self.keys().slot(partition), command)
    }

    /// Builds the call that replaces a partition's header with `new` if the header equals `old`. Otherwise the call
    /// writes the header back unchanged, so that a caller that checks durability always has a write to wait for.
    fn replacement(&self, partition: Partition, old: &[u8], new: &[u8]) -> Call {
        self.script(partition, "replace", |command| {
            command.arg(old).arg(new);
        })
    }

    fn step(&self, step: &Step<'_>) -> Call {
        // In a cluster, each change writes the same random value, `mark`, to the partition's three keys, to detect keys
        // that a failed migration has left from different times. The time goes into the mark because a forked child
        // would repeat its parent's random numbers.
        let mark = self.keys().is_cluster.then(|| RandomState::new().hash_one(Instant::now()).to_be_bytes());
        self.script(step.partition, "step", |command| {
            // Removals with `Reach::Below` are sent separately, as ranges to delete from the set `older`. They never
            // remove a row's newest version, so their order among the other removals makes no difference.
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

/// Adds the concatenation of `parts` to a command as one argument, without a temporary buffer.
fn add_joined(command: &mut Cmd, parts: &[&[u8]]) {
    let mut argument = command.writer_for_next_arg();
    for part in parts {
        argument.write_all(part).expect("it writes to memory");
    }
}

fn headers(replies: &[Vec<Value>]) -> Result<Vec<Option<Header>>, StoreError> {
    replies.iter().map(|reply| header(reply)).collect()
}

impl Partitions for RedisStore {
    /// First tests with a command of a direct database whether the store is logged at all. The Redis user of a direct
    /// database may lack the right to run `HGET`, which reads the manifest.
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        let is_direct_or_empty = |session: &mut Session| {
            let replies = session.exchange(Request::Read, Checks::Role, &[probe()])?;
            if is_fenced(&replies[0]) {
                return Ok(false);
            }
            Session::answers::<Value>(Request::Read, replies)?;
            Ok(true)
        };
        if let Some(direct) = self.servers.direct()
            && direct.ask(READ, Request::Read, is_direct_or_empty)?
        {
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
        let last_write = self.unproved.swap(None).filter(|last| last.partitions == partitions);
        let earlier = last_write.map(|last| Arc::clone(&last.round));
        let (confirmation, next) = self.confirm_by(partitions, Plan { replicas, wait, earlier, is_closing })?;
        self.unproved.store(next.map(|round| Arc::new(UnprovedWrite { partitions: partitions.to_vec(), round })));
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
