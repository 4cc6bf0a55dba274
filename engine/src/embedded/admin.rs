//! Admin operations, the store registry and atomic batches of an embedded sequencer.

use std::error::Error;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use seriatim_core::{Full, HotId, RegisteredStore, Scratch, StoreName, Ticket, WritePointer};
use seriatim_wal::Storage;
use seriatim_wire::{BatchReply, BatchRequest, CleanBound, Fenced, PruneReport, SequencerId, StoreRefusal, Truncated};

use super::log_writer::Step;
use super::statistics::{EmbeddedStatistics, statistics};
use super::tracked::Tracked;
use super::{Embedded, EmbeddedError, MAINTENANCE_EVERY};
use crate::clock::Now;
use crate::decide::{Due, Progress};
use crate::failure::Failure;
use crate::group_commit::GroupCommit;

/// The error of a request to register or remove a store, or of a store's cleaning report.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StoreReportError {
    /// The request was refused.
    #[error(transparent)]
    Refused(#[from] StoreRefusal),
    /// The sequencer is temporarily overloaded; nothing was done.
    #[error("overloaded: {0}")]
    Overloaded(#[from] Full),
}

fn store_refused(refusal: StoreRefusal) -> EmbeddedError<StoreReportError> {
    EmbeddedError::Refused(refusal.into())
}

impl Embedded {
    /// Decides a request as the log writer, and waits until its answer is due.
    pub(super) fn decide_as_writer<T, E: Error + From<Full>>(
        &self,
        decide: impl FnOnce(&mut GroupCommit<Box<dyn Storage>>, Now) -> Result<Due<T>, Full>,
    ) -> Result<T, EmbeddedError<E>> {
        let mut writer = self.inner.shared.lock_writer()?;
        let now = writer.now();
        let due = decide(&mut writer.group_commit, now).map_err(|full| EmbeddedError::Refused(full.into()))?;
        drop(writer);
        self.inner.shared.wait_for(due.ticket)?;
        Ok(due.answer)
    }

    /// The same for a change that does not end a transaction. Refused while the disk is full.
    fn decide_change<T, E: Error + From<Full>>(
        &self,
        decide: impl FnOnce(&mut GroupCommit<Box<dyn Storage>>, Now) -> Result<Due<T>, Full>,
    ) -> Result<T, EmbeddedError<E>> {
        match self.inner.shared.has_run_out_of_space() {
            true => Err(EmbeddedError::Refused(Full::Disk.into())),
            false => self.decide_as_writer(decide),
        }
    }

    /// Forgets an invalid transaction with all its pointers, so that it is no longer excluded. The caller guarantees
    /// that none of its writes remains in any store. Returns false if it was not invalid, or if a crash left it
    /// [unaccounted](seriatim_core::InvalidCause::Unaccounted): those are forgotten by [`Embedded::truncate_before`],
    /// or once every registered store has cleaned them. Waits until that is durable.
    ///
    /// This overrides the registered stores, with a warning in the log: writes that one has not cleaned become visible.
    /// [`Embedded::pruning`] lists the stores.
    ///
    /// # Errors
    /// If the log failed or is full.
    pub fn truncate(&self, tx: WritePointer) -> Result<bool, EmbeddedError<Full>> {
        self.decide_change(|log, _| log.truncate(tx))
    }

    /// Forgets every invalid transaction below a pointer, as [`Embedded::truncate`] does; refused while one that began
    /// below it is open. Waits until that is durable.
    ///
    /// # Errors
    /// If the log failed or is full.
    pub fn truncate_before(&self, bound: WritePointer) -> Result<Truncated, EmbeddedError<Full>> {
        self.decide_change(|log, _| log.truncate_before(bound))
    }

    /// Registers a store, which then reports how far it has cleaned. While it is registered, no invalid transaction
    /// that it may still hold is forgotten. Returns false if it was already registered. Waits until that is durable.
    ///
    /// Register every store that the program writes to, at each start. The invalid transactions of a program that has
    /// registered none are [held](seriatim_core::Unregistered::Plain).
    ///
    /// # Errors
    /// See [`StoreReportError`].
    pub fn register_store(&self, name: &StoreName) -> Result<bool, EmbeddedError<StoreReportError>> {
        let is_new = self.register_for_tables(name)?;
        self.inner.own_stores.set_registered(name, true);
        Ok(is_new)
    }

    /// As [`Embedded::register_store`], for a name of a database, which says nothing about the program's own stores. Not a
    /// stable API.
    #[doc(hidden)]
    pub fn register_for_tables(&self, name: &StoreName) -> Result<bool, EmbeddedError<StoreReportError>> {
        self.decide_change(|log, now| log.register_store(name.clone(), now))?.map_err(store_refused)
    }

    /// Unregisters a store whose data is gone or is no longer read in transactions. The name of a
    /// [hold](seriatim_core::Unregistered::name) releases that. Returns false if there was neither. Waits until that is durable.
    ///
    /// # Errors
    /// See [`StoreReportError`].
    pub fn remove_store(&self, name: &StoreName) -> Result<bool, EmbeddedError<StoreReportError>> {
        self.inner.own_stores.set_registered(name, false);
        self.decide_change(|log, now| log.remove_store(name.clone(), now))
    }

    /// How far a store may clean now. Take a snapshot after this call, and clean by that.
    ///
    /// # Errors
    /// If the log failed.
    pub fn clean_bound(&self) -> Result<CleanBound, Failure> {
        let mut writer = self.inner.shared.lock_writer()?;
        let now = writer.now();
        Ok(writer.group_commit.clean_bounds(now))
    }

    /// The short bound, up to which the stores of feeds may overwrite rows. Every open transaction, and every snapshot
    /// that was taken in the last second, sees all commits up to this bound. See [`FeedSettings::short_age_ms`].
    ///
    /// # Errors
    /// If the log failed.
    ///
    /// [`FeedSettings::short_age_ms`]: crate::FeedSettings::short_age_ms
    pub fn short_bound(&self) -> Result<WritePointer, Failure> {
        let mut writer = self.inner.shared.lock_writer()?;
        let now = writer.now();
        Ok(writer.group_commit.short_bound(now))
    }

    /// Reports that a registered store has durably removed all versions of invalid transactions at or below `bound`.
    /// Transactions that every registered store has cleaned are forgotten. A lower bound than before changes nothing.
    /// Waits until that is durable.
    ///
    /// # Errors
    /// See [`StoreReportError`].
    pub fn store_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), EmbeddedError<StoreReportError>> {
        self.decide_change(|log, now| log.store_cleaned(name.clone(), bound, now))?.map_err(store_refused)
    }

    /// Records, leases, reports on, lists or manages atomic batches, as a server does. Waits until the result is
    /// durable.
    ///
    /// # Errors
    /// If the log failed or is full.
    pub fn batch(&self, request: BatchRequest<'_>) -> Result<BatchReply, EmbeddedError<Full>> {
        let shared = &self.inner.shared;
        request.check().map_err(Failure::InvalidArgument)?;
        // On a full disk, batches that are already recorded can still be applied and committed.
        if matches!(request, BatchRequest::Manage { .. }) && shared.has_run_out_of_space() {
            return Err(EmbeddedError::Refused(Full::Disk));
        }
        let answer = self.decide_as_writer(|log, now| match shared.batch_bug {
            None => log.batch(request, now, &mut Scratch::default()),
            Some(bug) => log.batch_with_bug(request, now, &mut Scratch::default(), bug),
        })?;
        Ok(answer.resolve(shared.lock_writer()?.group_commit.published()))
    }

    /// Reports why the invalid set does not shrink.
    ///
    /// # Errors
    /// If the log failed.
    pub fn pruning(&self) -> Result<PruneReport, Failure> {
        let mut writer = self.inner.shared.lock_writer()?;
        let now = writer.now();
        Ok(writer.group_commit.prune_report(now))
    }

    /// The [bookmarks](StoreName::bookmark) and the registered stores, in the order of their names.
    ///
    /// # Errors
    /// If the log failed.
    pub fn registry(&self) -> Result<Vec<(StoreName, RegisteredStore)>, Failure> {
        Ok(self.inner.shared.lock_writer()?.group_commit.registry())
    }

    /// The sequencer ID, which was created with the log and never changes.
    pub fn sequencer_id(&self) -> SequencerId {
        self.inner.shared.sequencer_id
    }

    /// Creates a [bookmark](StoreName::bookmark) if it is missing, and keeps raising it to a counter without extra syncs. What a
    /// thread stores in the counter before it commits is logged in the commit's group, or in the next if that one is full.
    /// The log writer repeats its work for each rise, so the counter should rise no faster than a disk syncs.
    ///
    /// # Errors
    /// If the log failed.
    ///
    /// # Panics
    /// If the name is not a bookmark's.
    pub fn track_bookmark(&self, name: StoreName, counter: Arc<AtomicU64>) -> Result<(), Failure> {
        assert!(name.bookmark_text().is_some(), "{name} is a store, whose bound only a cleaner may raise");
        let mut writer = self.inner.shared.lock_writer()?;
        let tracked = Tracked::new(name, counter, &writer.group_commit);
        writer.tracked.push(tracked);
        Ok(())
    }

    /// Maximum age of a snapshot that is read without a transaction.
    pub fn snapshot_age_max(&self) -> Duration {
        self.inner.shared.snapshot_age
    }

    /// Waits until every transaction that was open at this call has ended. All remaining transactions then see the
    /// commits made before the call. Waits at most `timeout`, capped at 24 h.
    ///
    /// # Errors
    /// If the log failed, or too many fences are waited for.
    pub fn fence(&self, timeout: Duration) -> Result<Fenced, EmbeddedError<Full>> {
        let shared = &self.inner.shared;
        let timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        let fence = self.decide_as_writer(|log, now| log.raise_fence(now, timeout_ms).map(Due::now))?;
        loop {
            let mut writer = shared.lock_writer()?;
            shared.write_group_as(&mut writer, Step::Append)?;
            let now = writer.now();
            if let Some(fenced) = writer.group_commit.fence_outcome(fence, now) {
                return Ok(fenced);
            }
            drop(writer);
            shared.wait_queue.sleep(Ticket(0), MAINTENANCE_EVERY, || true);
        }
    }

    /// Writes an image of the published state to `out`, byte for byte as the log's image files are.
    ///
    /// # Errors
    /// If writing to `out` fails, or the log failed.
    pub fn dump_image(&self, out: &mut dyn Write) -> io::Result<()> {
        let encode = self.inner.shared.lock_writer().map_err(io::Error::other)?.group_commit.image_builder();
        out.write_all(&encode())
    }

    /// Current statistics, which cost begins and commits nothing. Waits for the log writer, so for at most one or two
    /// syncs. Events that are not appended to the log yet are not counted.
    ///
    /// # Errors
    /// If the log failed.
    pub fn statistics(&self) -> Result<EmbeddedStatistics, Failure> {
        Ok(statistics(&*self.inner.shared.lock_writer()?))
    }

    /// The change IDs with the most conflicts, the most certain first; see [`HotId`]. Does not block.
    pub fn hot_ids(&self) -> Vec<HotId> {
        self.inner.shared.core.current_hot_ids()
    }

    /// A description of the I/O method that writes the log.
    pub fn storage(&self) -> Result<String, Failure> {
        Ok(self.inner.shared.lock_writer()?.group_commit.log().write_path())
    }
}
