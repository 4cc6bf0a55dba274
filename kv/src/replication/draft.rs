//! The one way to fill partitions that no client uses. A move, a rebuild and a restore each
//! have their own source of rows, and all write those rows through a [`Draft`].
//!
//! The header of a draft has a random *number* in place of a timeline. Clients therefore refuse the partition, and the
//! store refuses each step (atomic write) that names another number. The header's position counts the steps.
//!
//! | stage | what it does | what a crash leaves |
//! |---|---|---|
//! | seize | replaces the header that the caller has found by a new number | the old header, or a draft with old rows |
//! | empty | removes all rows under that number | a draft with some old rows |
//! | renumber | replaces the header of the last removal by a second number | a draft without rows |
//! | fill | writes the new rows under the second number | a draft with some new rows |
//! | publish | replaces the header of the last write by the caller's header | a draft, or the complete partition |
//!
//! [`Draft::take_over`] does the first three stages, and a `Draft` offers no removal that a write could follow.
//!
//! **A crash** or a failed call ends the attempt. The next attempt trusts no row of a draft, and begins with seizing. A
//! store that crashes or fails over goes back to an earlier header, together with that header's rows. Each request names
//! the header before it, so the next request fails, and a partition that lacks a step is never published. No stage waits
//! for a sync: the caller makes the partition durable before it gives up the source of the rows.
//!
//! **A late request** is one that arrives after its repetition, or after its sender has died.
//!
//! - A store makes the removals of a step whenever the step arrives under the current number. Before the renumbering, a
//!   late removal finds only rows that have to go. Afterwards the store refuses it. That is why there are two numbers.
//! - A store skips the puts of a step that it has counted already, so a late put replaces no newer row.
//! - A late renumbering or publication names a header that only its own attempt has had. It either does what that
//!   attempt has meant to do, or finds another header and does nothing.
//! - A late seizure succeeds only while the partition has the header that its sender has found. It changes no row. The
//!   caller has to make sure that the partition does not go into service with that header, as `moves.rs` explains.
//!
//! **A rival** seizes the partition in the same way, at any stage. The store then refuses all further requests of the
//! earlier attempt, which fails with [`DraftError::Lost`]. The rival removes what that attempt has written. If the
//! earlier attempt publishes first, the rival's seizure fails instead. Rivals list their partitions in the same order, so
//! the attempt that loses the first partition leaves the others alone. How long to wait for a rival is up to the caller.
//!
//! **Partitions without rows.** In fjall and PostgreSQL, a search for one partition's rows passes over the whole store.
//! So a partition that is known to be empty is only seized: no removal is sent, and none can be late. [`Draft::discard`]
//! records that knowledge in the header. That header has a number under which nobody writes, and replaces only the header
//! of the last removal. So it never stands beside rows, even after a failover.

use std::collections::BTreeMap;

use seriatim_core::feed::Timeline;
use seriatim_core::{CommitNumber, StoreName, WritePointer};

use super::io::Io;
use super::setup::manifest::Manifest;
use super::{Hooks, Settings};
use crate::error::Error;
use crate::error::Mismatch;
use crate::rows::catalog;
use crate::store::partitions::{
    Answer, Header, Order, Partition, Position, Put, Query, Reach, Read, Removal, Step, StoreScan,
};
use crate::store::{PAGE_BYTES_MAX, PageLimits, Row, StoreError};

/// A bound for ranges of rows that sorts after every row of a partition, reserved rows included.
pub(crate) const END: [u8; 9] = [0xff; 9];
/// How often a mover tries a call to a store whose outcome is in doubt. Giving up at once would waste all that was
/// copied of the partition so far.
pub(crate) const MOVE_CALLS_MAX: usize = 3;

/// The work that a draft is for. It decides the form of the draft's headers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Move,
    /// A restore or a rebuild.
    Recovery,
}

/// The first header under a new random number.
pub(crate) fn new_header(io: &impl Io) -> Header {
    Header::draft(Timeline(io.random()))
}

impl Purpose {
    /// The position of a partition with this header after one more step.
    fn next_position(self, header: Header) -> Position {
        let Position { csn, writes } = header.position;
        match self {
            // Only an injected bug sends steps to a copy that it has not seized.
            Purpose::Move if !header.is_draft() => header.position,
            Purpose::Move => Position { csn: CommitNumber(csn.0 + 1), writes },
            Purpose::Recovery => Position { csn, writes: writes + 1 },
        }
    }

    /// Makes a call to a store. A move repeats the call while its outcome is in doubt.
    pub async fn call<T>(self, call: impl AsyncFn() -> Result<T, StoreError>) -> Result<T, StoreError> {
        let calls_max = if self == Purpose::Move { MOVE_CALLS_MAX } else { 1 };
        for _ in 1..calls_max {
            match call().await {
                Err(StoreError::Doubtful { .. }) => {}
                answered => return answered,
            }
        }
        call().await
    }
}

/// One store's copy of a partition, with the header that the copy is expected to have.
pub(crate) struct Target {
    /// The number by which [`Io`] knows the store.
    pub store: usize,
    /// The store's name, for errors.
    pub store_name: StoreName,
    pub partition: Partition,
    pub header: Header,
}

impl Target {
    fn check(&self, found: Option<Header>) -> Result<(), DraftError> {
        if found == Some(self.header) {
            return Ok(());
        }
        Err(DraftError::Lost { store: self.store_name.clone(), partition: self.partition })
    }

    async fn replace_header(&mut self, io: &impl Io, new: Header) -> Result<(), DraftError> {
        let after = io.replace_header(self.store, self.partition, self.header, new).await?;
        self.header = new;
        self.check(after)
    }
}

/// The partitions that an attempt wants to take over.
pub(crate) struct Takeover<'a> {
    pub purpose: Purpose,
    pub manifest: &'a Manifest,
    pub settings: &'a Settings,
    /// The partitions with the headers that the caller has found, in the order in which they are seized.
    pub targets: Vec<Target>,
    /// Whether those headers prove that the partitions have no rows.
    pub is_known_empty: bool,
}

/// The reason why a draft cannot go on.
pub(crate) enum DraftError {
    /// A rival has taken the partition over, or the store has lost a step.
    Lost {
        store: StoreName,
        partition: Partition,
    },
    Store(StoreError),
}

impl From<StoreError> for DraftError {
    fn from(error: StoreError) -> DraftError {
        DraftError::Store(error)
    }
}

impl From<DraftError> for Error {
    fn from(error: DraftError) -> Error {
        match error {
            DraftError::Lost { store, partition } => Mismatch::PartitionMissing { store, partition }.into(),
            DraftError::Store(error) => error.into(),
        }
    }
}

/// What one step writes to one partition. [`Step`] has the rules for overwrites.
pub(crate) struct Writes<'a> {
    pub partition: Partition,
    pub puts: Vec<Put<'a>>,
    pub overwrites: Vec<Put<'a>>,
}

/// Partitions that only one attempt can change, and that have no rows except those which this attempt has written.
pub(crate) struct Draft {
    purpose: Purpose,
    /// The limits of each page of rows that is removed.
    page: PageLimits,
    targets: Vec<Target>,
    /// The index of each partition in `targets`.
    indexes: BTreeMap<Partition, usize>,
    /// The index of a target whose last step has failed. That step may have been applied. The store would then take
    /// the next step for a repetition, and skip its puts.
    failed: Option<usize>,
}

/// A query for the rows from `start` to before `end`, with their newest versions.
pub(crate) fn range(start: &[u8], end: &[u8], limits: PageLimits) -> Query {
    Query::range(start..end, Order::Ascending, WritePointer::MAX, limits, None)
}

/// The removal of all versions of a row.
fn removal_of(found: &Row) -> Option<Removal<'_>> {
    Some(Removal { row: &found.row, version: found.versions.newest.first()?.pointer, reach: Reach::UpTo })
}

impl Takeover<'_> {
    /// The state of a takeover before its first stage. It must not leave this module before the third stage has ended.
    fn begin(self) -> Draft {
        let Takeover { purpose, settings, targets, .. } = self;
        let indexes = BTreeMap::from_iter(targets.iter().enumerate().map(|(index, target)| (target.partition, index)));
        assert_eq!(indexes.len(), targets.len(), "a draft has a partition twice");
        Draft { purpose, page: PageLimits { rows: settings.step_rows, versions: 1 }, targets, indexes, failed: None }
    }
}

impl Draft {
    /// Seizes partitions, **removes all their rows**, and renumbers them. `notify` gets the number of rows in each removed page, and
    /// can end the takeover with an error.
    pub async fn take_over<E: From<DraftError>>(
        io: &impl Io,
        takeover: Takeover<'_>,
        mut notify: impl AsyncFnMut(usize) -> Result<(), E>,
    ) -> Result<Draft, E> {
        let Takeover { purpose, manifest, is_known_empty, .. } = takeover;
        let mut draft = takeover.begin();
        if !is_known_empty {
            draft.renumber(io).await?;
            // Only a recovery has several partitions in a store.
            if purpose == Purpose::Recovery {
                draft.empty_tables(io, manifest).await?;
            }
            draft.empty(io, &mut notify).await?;
        }
        draft.renumber(io).await?;
        Ok(draft)
    }

    /// Seizes partitions, **removes all their rows**, and records in their headers that they are empty. Returns false
    /// if a partition could not be seized, because its header has changed.
    pub async fn discard<E: From<DraftError>>(
        io: &impl Io,
        takeover: Takeover<'_>,
        mut notify: impl AsyncFnMut(usize) -> Result<(), E>,
    ) -> Result<bool, E> {
        let hooks = Hooks(takeover.settings.bug);
        let mut draft = takeover.begin();
        if hooks.empties_whole_copy() && draft.targets.iter().all(|target| !target.header.is_draft()) {
            draft.empty(io, &mut notify).await?;
        }
        match draft.renumber(io).await {
            Err(DraftError::Lost { .. }) => return Ok(false),
            seized => seized?,
        }
        draft.empty(io, &mut notify).await?;
        for target in &draft.targets {
            // If the header has changed meanwhile, nothing is recorded, and the partition will be searched again.
            let emptied = Header::empty_draft(Timeline(io.random()));
            io.replace_header(target.store, target.partition, target.header, emptied)
                .await
                .map_err(DraftError::Store)?;
        }
        Ok(true)
    }

    /// Gives up, and removes the rows that this attempt has written. The partitions stay drafts.
    pub async fn abandon<E: From<DraftError>>(
        mut self,
        io: &impl Io,
        mut notify: impl AsyncFnMut(usize) -> Result<(), E>,
    ) -> Result<(), E> {
        self.empty(io, &mut notify).await
    }

    pub fn targets(&self) -> &[Target] {
        &self.targets
    }

    /// The header that a partition has after this attempt's last successful request.
    pub fn header(&self, partition: Partition) -> Header {
        self.targets[self.indexes[&partition]].header
    }

    /// Makes one step in each of some partitions, with one call to each store.
    pub async fn write(&mut self, io: &impl Io, all: Vec<Writes<'_>>) -> Result<(), DraftError> {
        self.check_no_step_failed()?;
        let mut steps = Vec::with_capacity(all.len());
        for Writes { partition, puts, overwrites } in all {
            steps.push(Step { puts, overwrites, ..self.next_step(partition) });
        }
        self.apply(io, steps).await
    }

    /// Makes one step that adds versions to one partition.
    pub async fn put(&mut self, io: &impl Io, partition: Partition, puts: Vec<Put<'_>>) -> Result<(), DraftError> {
        self.write(io, vec![Writes { partition, puts, overwrites: Vec::new() }]).await
    }

    /// Gives a complete partition its final header. The partition then no longer belongs to the draft.
    pub async fn publish(&mut self, io: &impl Io, partition: Partition, header: Header) -> Result<(), DraftError> {
        self.check_no_step_failed()?;
        let index = self.indexes.remove(&partition).expect("a partition is published once");
        self.targets[index].replace_header(io, header).await
    }

    fn check_no_step_failed(&self) -> Result<(), DraftError> {
        self.failed.map_or(Ok(()), |index| self.targets[index].check(None))
    }

    /// Gives all partitions the first header under a new number, and returns that header.
    async fn renumber(&mut self, io: &impl Io) -> Result<(), DraftError> {
        let header = new_header(io);
        for target in &mut self.targets {
            target.replace_header(io, header).await?;
        }
        Ok(())
    }

    /// Removes all rows, a page at a time, so that each store goes on serving its other partitions.
    async fn empty<E: From<DraftError>>(
        &mut self,
        io: &impl Io,
        notify: &mut impl AsyncFnMut(usize) -> Result<(), E>,
    ) -> Result<(), E> {
        for index in 0..self.targets.len() {
            let Target { store, partition, .. } = self.targets[index];
            let mut next = Some(Vec::new());
            while let Some(start) = next {
                let reads = [Read { partition, query: range(&start, &END, self.page) }];
                let answers = self.purpose.call(async || io.read(store, &reads).await).await;
                let Answer { header, page } = answers.map_err(DraftError::Store)?.remove(0);
                // A page with another header, as from a deposed primary, may lack rows that the draft has.
                self.targets[index].check(header)?;
                let removals = page.rows.iter().filter_map(removal_of).collect();
                let step = Step { removals, ..self.next_step(partition) };
                self.apply(io, vec![step]).await?;
                notify(page.rows.len()).await?;
                next = page.next;
            }
        }
        Ok(())
    }

    /// Removes the rows of tables in one pass over each store. A store keeps
    /// the rows of all partitions in one order, so [`Draft::empty`] would pass over each row many times.
    async fn empty_tables(&mut self, io: &impl Io, manifest: &Manifest) -> Result<(), DraftError> {
        let mut by_store = BTreeMap::<usize, Vec<Partition>>::new();
        for (&partition, &index) in &self.indexes {
            by_store.entry(self.targets[index].store).or_default().push(partition);
        }
        for (&store, partitions) in &by_store {
            let mut next = Some(Vec::new());
            while let Some(start) = &next {
                let scan = StoreScan {
                    partitions,
                    start,
                    end: &catalog::END,
                    order: Order::Ascending,
                    at_most: WritePointer::MAX,
                    limits: self.page,
                    bytes: PAGE_BYTES_MAX,
                };
                let page = io.scan(store, &scan).await?.page;
                let mut steps = BTreeMap::new();
                for removal in page.rows.iter().filter_map(removal_of) {
                    let partition = manifest.partition_of(removal.row);
                    // A damaged store may have a row in the wrong partition. `empty` removes such a row.
                    if partitions.contains(&partition) {
                        steps.entry(partition).or_insert_with(|| self.next_step(partition)).removals.push(removal);
                    }
                }
                self.apply(io, steps.into_values().collect()).await?;
                next = page.next;
            }
        }
        Ok(())
    }

    /// The next step of a partition, without any changes yet.
    fn next_step<'a>(&self, partition: Partition) -> Step<'a> {
        let header = self.header(partition);
        Step {
            partition,
            timeline: header.timeline,
            from: header.position,
            to: self.purpose.next_position(header),
            puts: Vec::new(),
            overwrites: Vec::new(),
            removals: Vec::new(),
            bound: header.bound,
        }
    }

    /// Sends steps, of which each partition has at most one.
    async fn apply(&mut self, io: &impl Io, steps: Vec<Step<'_>>) -> Result<(), DraftError> {
        let mut by_store = BTreeMap::<usize, Vec<Step<'_>>>::new();
        for step in steps {
            by_store.entry(self.targets[self.indexes[&step.partition]].store).or_default().push(step);
        }
        for (store, steps) in by_store {
            self.failed = Some(self.indexes[&steps[0].partition]);
            let headers = self.purpose.call(async || io.apply(store, &steps).await).await?;
            for (step, found) in steps.iter().zip(headers) {
                let target = &mut self.targets[self.indexes[&step.partition]];
                assert_eq!(target.header.position, step.from, "a partition got two steps at once");
                target.header.position = step.to;
                target.check(found)?;
            }
            self.failed = None;
        }
        Ok(())
    }
}
