//! The partitions of a logged database in Redis. Each call goes to the code of the store's layout (`manifest.rs` finds
//! out which that is). `chunks.rs` describes the second layout. The first layout has these keys for each partition,
//! whose full names `keys.rs` builds:
//!
//! ```text
//!   newest     hash         row → its newest version; "" → the header; FF → the mark
//!   older      sorted set   row · version, for all other versions; the mark
//!   index      sorted set   every row, for scans; the mark
//! ```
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
use std::sync::Arc;
use std::time::Instant;

use redis::{Cmd, Value};

use super::read::{self, header};
use super::rounds::{Plan, Proof, Round};
use super::session::{Call, Script};
use super::{END, RedisStore, TOMBSTONE, UnprovedWrite, VALUE, add_joined, chunks, create, place, remains};
use crate::connections::Request;
use crate::partitions::convertible::Convertible;
use crate::partitions::{
    ADD, APPLY, AddressSource, Answer, CONFIRM, CREATE, Confirmation, Header, Layout, Partition, Partitions, Query,
    READ, REPLACE, Reach, Read, Scanned, Step, StoreScan, Upgradable, Wait, check_overwrites, check_steps,
    scan_each_partition,
};
use crate::{Store, StoreError};

impl RedisStore {
    pub(super) fn add_in(
        &self,
        layout: Layout,
        partition: Partition,
        header: Header,
    ) -> Result<Option<Header>, StoreError> {
        create::add(self, layout, partition, header)?;
        let read_header = || -> Result<Option<Header>, StoreError> {
            Ok(self.read_in(layout, &[Read { partition, query: Query::Header }])?.remove(0).header)
        };
        match read_header()? {
            None if header.is_replacement() => remains::replace(self, layout, partition, header, &read_header),
            found => Ok(found),
        }
    }

    pub(super) fn read_in(&self, layout: Layout, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        match layout {
            Layout::One => read::read(self, reads, header),
            Layout::Two => chunks::read(self, reads),
        }
    }

    pub(super) fn apply_in(&self, layout: Layout, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        check_steps(steps, Self::ROW_BYTES_MAX)?;
        check_overwrites(steps, layout)?;
        if layout == Layout::Two {
            return chunks::apply(self, steps);
        }
        let calls: Vec<_> = steps.iter().map(|step| self.step(step)).collect();
        headers(&self.servers.run(APPLY, Request::applying(steps), &calls)?)
    }

    pub(super) fn replace_header_in(
        &self,
        layout: Layout,
        partition: Partition,
        old: Header,
        new: Header,
    ) -> Result<Option<Header>, StoreError> {
        let is_damaged = self.damaged(layout, &[partition]).map_err(|error| match error {
            StoreError::Doubtful { source, .. } => StoreError::Refused { action: REPLACE, source },
            other => other,
        })?;
        if is_damaged[0] {
            return Ok(None);
        }
        let calls = [self.replacement(layout, partition, &old.encode(), &new.encode())];
        Ok(headers(&self.servers.run(REPLACE, Request::Put(Instant::now()), &calls)?)?.remove(0))
    }

    /// Rewrites the headers of the partitions unchanged, and waits until that write is durable. On a server that syncs
    /// only once a second, the proof takes a second write. That write is returned too, so that the next such proof can
    /// start from it (see [`Proof::next`]).
    pub(super) fn confirm_in(
        &self,
        layout: Layout,
        partitions: &[Partition],
        plan: Plan<'_>,
    ) -> Result<(Confirmation, Option<Arc<Round>>), StoreError> {
        let calls: Vec<_> = partitions.iter().map(|partition| self.replacement(layout, *partition, &[], &[])).collect();
        let Proof { replies, counts, next } = self.servers.confirm(CONFIRM, &calls, plan)?;
        self.why_unconfirmed.store(counts.why.map(Arc::new));
        let checked = headers(&replies)?.into_iter().zip(self.damaged(layout, partitions)?);
        let headers = checked.map(|(header, is_damaged)| header.filter(|_| !is_damaged)).collect();
        Ok((Confirmation { headers, replicas: counts.replicas, confirmed: counts.confirmed }, next))
    }

    /// For each partition, whether it has lost a key that [`RedisStore::replacement`] does not look at. In the second
    /// layout that call names only the key with the header, so that no split of a chunk can make it fail.
    fn damaged(&self, layout: Layout, partitions: &[Partition]) -> Result<Vec<bool>, StoreError> {
        if layout == Layout::One {
            return Ok(vec![false; partitions.len()]);
        }
        let reads: Vec<_> = partitions.iter().map(|&partition| Read { partition, query: Query::Header }).collect();
        Ok(chunks::read(self, &reads)?.iter().map(|answer| answer.header.is_none()).collect())
    }

    /// Builds a call of `partitions.lua` for one partition. `operation` is `read`, `step` or `replace`, and the closure
    /// `arguments` appends the arguments of that operation.
    pub(super) fn script(&self, partition: Partition, operation: &str, arguments: impl FnOnce(&mut Cmd)) -> Call {
        let mut command = Cmd::with_capacity(16, 256);
        self.keys().add_all(command.arg(3), Layout::One, partition).arg(operation);
        arguments(&mut command);
        Call::script(Script::Whole, self.keys().slot(partition), command)
    }

    /// Builds the call that replaces a partition's header with `new` if the header equals `old`. Otherwise the call
    /// writes the header back unchanged, so that a caller that checks durability always has a write to wait for.
    fn replacement(&self, layout: Layout, partition: Partition, old: &[u8], new: &[u8]) -> Call {
        if layout == Layout::Two {
            return chunks::replacement(self, partition, old, new);
        }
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

fn headers(replies: &[Vec<Value>]) -> Result<Vec<Option<Header>>, StoreError> {
    replies.iter().map(|reply| header(reply)).collect()
}

fn missing_among(headers: &[Option<Header>]) -> usize {
    headers.iter().filter(|header| header.is_none()).count()
}

fn missing_in(confirmation: &Confirmation) -> usize {
    missing_among(&confirmation.headers)
}

impl Partitions for RedisStore {
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.read_manifest()?.map(|stored| stored.manifest))
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        let database = self.servers.terms.dialer.address.database;
        Ok(format!("{}/{database}/{}", self.servers.check(CREATE)?, self.keys().own_prefix()))
    }

    fn create(
        &self,
        layout: Layout,
        manifest: &[u8],
        partitions: &[Partition],
        header: Header,
    ) -> Result<Vec<u8>, StoreError> {
        if header.is_replacement() {
            return remains::restore_manifest(self, layout, manifest, partitions);
        }
        create::create(self, layout, manifest, partitions, header)
    }

    fn layout(&self) -> Result<Option<Layout>, StoreError> {
        self.known_layout(READ)
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        // This call would succeed in an outdated layout too, so it does not trust the layout that the store remembers.
        self.forget_layout();
        self.add_in(self.known_layout(ADD)?.unwrap_or(Layout::One), partition, header)
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        if reads.iter().any(|read| read.query == Query::Header) {
            self.servers.look_again();
        }
        let count_missing = |answers: &Vec<Answer>| answers.iter().filter(|answer| answer.header.is_none()).count();
        self.in_layout(READ, count_missing, |layout| self.read_in(layout, reads))
    }

    fn scan_partitions(&self, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        let count_missing = |scanned: &Scanned| missing_among(&scanned.headers);
        self.in_layout(READ, count_missing, |layout| match layout {
            Layout::One => scan_each_partition(scan, |reads| self.read_in(layout, reads)),
            Layout::Two => chunks::scan(self, scan),
        })
    }

    fn shares_scans(&self) -> bool {
        self.remembered_layout() == Some(Layout::Two)
    }

    /// A scan that meets a missing partition gets no answer. Made alone, that scan finds out whether the remembered
    /// layout is outdated.
    fn scan_together(&self, scans: &[StoreScan<'_>]) -> Result<Vec<Option<Scanned>>, StoreError> {
        if self.shares_scans() { chunks::scan_together(self, scans) } else { Ok(vec![None; scans.len()]) }
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        // Only the second layout takes overwrites, so their sender may know of an upgrade that this store has missed.
        if steps.iter().any(|step| !step.overwrites.is_empty()) && self.known_layout(APPLY)? == Some(Layout::One) {
            self.forget_layout();
        }
        let count_missing = |headers: &Vec<Option<Header>>| missing_among(headers);
        self.in_layout(APPLY, count_missing, |layout| self.apply_in(layout, steps))
    }

    fn follow_login(&self, source: AddressSource) {
        self.servers.terms.dialer.logins.follow(source);
    }

    fn reconnect(&self) {
        self.servers.reconnect();
        self.forget_layout();
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        let count_missing = |header: &Option<Header>| missing_among(&[*header]);
        self.in_layout(REPLACE, count_missing, |layout| self.replace_header_in(layout, partition, old, new))
    }

    fn confirm(&self, partitions: &[Partition], replicas: u32, wait: Wait<'_>) -> Result<Confirmation, StoreError> {
        self.in_layout(CONFIRM, missing_in, |layout| {
            Ok(self.confirm_in(layout, partitions, Plan::fresh(replicas, wait))?.0)
        })
    }

    fn confirm_routinely(
        &self,
        partitions: &[Partition],
        replicas: u32,
        wait: Wait<'_>,
        is_closing: &dyn Fn() -> bool,
    ) -> Result<Confirmation, StoreError> {
        self.in_layout(CONFIRM, missing_in, |layout| {
            let last_write =
                self.unproved.swap(None).filter(|last| last.layout == layout && last.partitions == partitions);
            let earlier = last_write.map(|last| Arc::clone(&last.round));
            let (confirmation, next) =
                self.confirm_in(layout, partitions, Plan { replicas, wait, earlier, is_closing })?;
            let unproved = next.map(|round| UnprovedWrite { layout, partitions: partitions.to_vec(), round });
            self.unproved.store(unproved.map(Arc::new));
            Ok(confirmation)
        })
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

    fn upgradable(&self) -> Option<&dyn Upgradable> {
        Some(self)
    }
}
