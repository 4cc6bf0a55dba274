//! Copies one partition of a fenced store from the old layout to the new layout.
//!
//! The old side no longer changes, so the new copy must equal it exactly: every version, every garbage record, and the
//! header. The headers of the two sides say how far an upgrade has come:
//!
//! | old side | new side | next step |
//! |---|---|---|
//! | there | none | add an empty draft |
//! | there | a draft | take the draft over, copy, compare, and give the copy the old header |
//! | there | the old header | wait until all replicas have the copy, and drop the old side (`waiting.rs`) |
//! | no header | the old header | drop the rest of the old side |
//!
//! **Concurrency and durability.** `logged/draft.rs` explains how a draft withstands other commands and failovers. Only
//! a draft is ever taken over, so a command that wakes after the store is back in service cannot change the store.

use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::StoreName;
use seriatim_core::feed::FeedError;

use super::Phase;
use super::error::UpgradeError;
use super::walk::{Stored, Walk, size_of_partition};
use crate::error::Error;
use crate::identity::{Mismatch, records};
use crate::logged::draft::{Draft, DraftError, DraftIo, Purpose, Takeover, Target, UPGRADING};
use crate::logged::{Manifest, Settings};
use crate::read::ready;
use crate::store::StoreError;
use crate::store::partitions::convertible::Size;
use crate::store::partitions::{
    Answer, Confirmation, Header, Layout, Partition, Partitions, Put, Query, Read, Scanned, Step, StoreScan,
};

/// The pause between two looks at the draft of another command.
const WATCH_PAUSE: Duration = Duration::from_millis(50);

/// A store's name at the sequencer, with the number of replicas that the sequencer has recorded for the store.
pub(super) struct Member {
    pub name: StoreName,
    pub replicas: u32,
}

impl Member {
    /// Makes these partitions durable, and returns their headers. Fails unless all replicas of the store have them.
    pub fn confirm(&self, store: &dyn Partitions, partitions: &[Partition]) -> Result<Vec<Option<Header>>, Error> {
        let wait = || Settings::default().confirm_wait;
        let Confirmation { headers, replicas, confirmed } = store.confirm(partitions, self.replicas, &wait)?;
        let replicas = replicas.max(self.replicas);
        if confirmed < replicas {
            return Err(FeedError::ReplicasAbsent { holder: self.name.clone(), confirmed, replicas }.into());
        }
        Ok(headers)
    }
}

/// The state in which [`PartitionUpgrade::run`] leaves a partition.
pub(super) enum Outcome {
    /// Both sides have the partition, with the header `original`. The copy may not be durable yet.
    Copied { original: Header, size: Size },
    /// The partition is on the new side, and has lost its header on the old side.
    Replaced,
    /// The store does not have the partition.
    Absent,
}

/// The upgrade of one partition.
pub(super) struct PartitionUpgrade<'a> {
    pub member: &'a Member,
    pub manifest: &'a Manifest,
    pub old: &'a dyn Partitions,
    pub new: &'a dyn Partitions,
    pub partition: Partition,
    /// Whether the map assigns the partition to this store. If not, the store need not have the partition.
    pub is_assigned: bool,
    /// How long the draft of another command must stay unchanged before this command takes the draft over.
    pub patience: Duration,
    /// Is called with the current phase, and the number of versions that the phase has handled since the last call.
    pub progress: &'a mut dyn FnMut(Phase, u64),
}

/// The new side of a fenced store, as the only store of a draft.
struct NewSide<'a>(&'a dyn Partitions);

impl DraftIo for NewSide<'_> {
    async fn layout(&self, _: usize) -> Result<Option<Layout>, StoreError> {
        self.0.layout()
    }

    async fn read(&self, _: usize, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        self.0.read(reads)
    }

    async fn scan(&self, _: usize, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        self.0.scan_partitions(scan)
    }

    async fn apply(&self, _: usize, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        self.0.apply(steps)
    }

    async fn replace_header(&self, target: &Target, new: Header) -> Result<Option<Header>, StoreError> {
        self.0.replace_header(target.partition, target.header, new)
    }

    fn random(&self) -> u64 {
        records::random()
    }
}

/// Makes a call of a draft. The loss of the draft becomes the error after which an upgrade starts over.
fn run_draft<T>(call: impl Future<Output = Result<T, DraftError>>) -> Result<T, Error> {
    ready(call).map_err(|error| match error {
        DraftError::Lost { store, .. } => UpgradeError::Interrupted { store }.into(),
        DraftError::Store(error) => error.into(),
    })
}

fn is_unfinished(header: &Header) -> bool {
    header.is_draft() && header.position.writes == UPGRADING
}

impl PartitionUpgrade<'_> {
    /// Takes the steps that are left before the old side can be dropped.
    pub fn run(&mut self) -> Result<Outcome, Error> {
        // The old side is read first. It loses its header only after the new side is complete.
        if let Some(original) = self.header_in(self.old)? {
            let size = self.complete_copy(original)?;
            return Ok(Outcome::Copied { original, size });
        }
        if self.header_in(self.new)?.is_some_and(|header| !is_unfinished(&header)) {
            return Ok(Outcome::Replaced);
        }
        if self.is_assigned {
            let store = self.member.name.clone();
            return Err(Mismatch::PartitionMissing { store, partition: self.partition }.into());
        }
        Ok(Outcome::Absent)
    }

    /// Returns the partition's size once the new side has a copy with the header `original`, whichever command has made
    /// that copy.
    fn complete_copy(&mut self, original: Header) -> Result<Size, Error> {
        let io = &NewSide(self.new);
        let added = Purpose::Upgrade.new_header(io);
        let mut found = self.new.add(self.partition, added)?.ok_or_else(|| self.interrupted())?;
        if found != added {
            found = self.watch(found)?;
            if found == original {
                return Ok(size_of_partition(self.old, self.partition)?);
            } else if !is_unfinished(&found) {
                return Err(self.differs());
            }
        }
        let target =
            Target { store: 0, store_name: self.member.name.clone(), partition: self.partition, header: found };
        let takeover = Takeover {
            purpose: Purpose::Upgrade,
            manifest: self.manifest,
            settings: &Settings::default(),
            targets: vec![target],
            is_known_empty: found == added,
        };
        let mut draft = run_draft(Draft::take_over(io, takeover, async |_| Ok(())))?;
        let size = self.fill(original, &mut draft)?;
        self.compare(original, &mut draft)?;
        run_draft(draft.publish(io, self.partition, original))?;
        Ok(size)
    }

    /// Waits while another command works on the new side, and returns the header that the new side has then. Two
    /// commands that kept taking a draft from each other would never finish.
    fn watch(&mut self, mut found: Header) -> Result<Header, Error> {
        let mut changed_at = Instant::now();
        while is_unfinished(&found) && changed_at.elapsed() < self.patience {
            (self.progress)(Phase::Waiting, 0);
            thread::sleep(WATCH_PAUSE);
            let current = self.header_in(self.new)?.ok_or_else(|| self.interrupted())?;
            if current != found {
                changed_at = Instant::now();
                found = current;
            }
        }
        Ok(found)
    }

    /// Copies all versions of the old side into an empty draft, and returns their size.
    fn fill(&mut self, original: Header, draft: &mut Draft) -> Result<Size, Error> {
        let mut size = Size::default();
        let mut walk = Walk::new(self.old, self.partition);
        loop {
            let batch = self.next_batch(&mut walk, original)?;
            if batch.is_empty() {
                return Ok(size);
            }
            for stored in &batch {
                size += stored.size();
            }
            let puts = batch.iter().map(|Stored { row, version }| Put {
                row,
                version: version.pointer,
                value: version.value.as_deref(),
            });
            run_draft(draft.put(&NewSide(self.new), self.partition, puts.collect()))?;
            (self.progress)(Phase::Copying, batch.len() as u64);
        }
    }

    /// Reads both sides again, and fails unless they have the same versions with the same values.
    fn compare(&mut self, original: Header, draft: &mut Draft) -> Result<(), Error> {
        let mut old = Walk::new(self.old, self.partition);
        let mut new = Walk::new(self.new, self.partition);
        loop {
            let batch = self.next_batch(&mut old, original)?;
            if batch != self.next_batch(&mut new, draft.header(self.partition))? {
                return Err(self.differs());
            }
            (self.progress)(Phase::Comparing, batch.len() as u64);
            if batch.is_empty() {
                return Ok(());
            }
            // An empty write changes the header, which shows another command that this command is still at work.
            run_draft(draft.put(&NewSide(self.new), self.partition, Vec::new()))?;
        }
    }

    /// The next versions of a walk, as many as one step may write, and none at the end. Fails if a read finds another
    /// header than `expected`.
    fn next_batch(&self, walk: &mut Walk<'_>, expected: Header) -> Result<Vec<Stored>, Error> {
        let Settings { step_rows, step_bytes, .. } = Settings::default();
        let mut batch = Vec::new();
        let mut bytes = 0;
        walk.expected = Some(expected);
        while batch.len() < step_rows
            && bytes < step_bytes
            && let Some(stored) = walk.advance()?
        {
            bytes += stored.row.len() + stored.version.value.as_ref().map_or(0, Vec::len);
            batch.push(stored);
        }
        if walk.is_cut { Err(self.interrupted()) } else { Ok(batch) }
    }

    fn header_in(&self, side: &dyn Partitions) -> Result<Option<Header>, Error> {
        Ok(side.read(&[Read { partition: self.partition, query: Query::Header }])?.remove(0).header)
    }

    fn interrupted(&self) -> Error {
        UpgradeError::Interrupted { store: self.member.name.clone() }.into()
    }

    fn differs(&self) -> Error {
        UpgradeError::Differs { store: self.member.name.clone(), partition: self.partition }.into()
    }
}
