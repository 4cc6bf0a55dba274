//! Copies committed writes from the feed to the stores, and tells the sequencer which entries it may drop.
//!
//! A commit of a database is durable once the sequencer has added its writes to the feed, as one *entry*. The
//! stores do not have these writes yet. The sequencer keeps the entries that a store still needs in memory, in the
//! feed's *tail*, and refuses commits when the tail is full. So the entries must reach the stores and leave the tail:
//!
//! 1. An [`Applier`] reads the headers of a store's partitions, which say up to which entry each partition is complete.
//! 2. If a header looks wrong, an [`Examiner`] compares the partition with the feed. It accepts the partition, refuses
//!    it, or takes it back to the point to which the sequencer was restored.
//! 3. The applier writes the missing entries to each partition in *steps*. A step is one atomic write of limited size.
//!    It is not synced.
//! 4. Later a [`Releaser`](release::Releaser) has the store sync its partitions, and *releases* the entries that are
//!    now durable there. The sequencer drops an entry from the tail once all stores have released it.
//!
//! Change this folder for the contents and the size of a step, for the conditions of a release, for the reasons to
//! refuse a partition, and for stores that have lost data or have outlived a restore of the sequencer. `maintenance.rs`
//! decides *when* to apply and release, `blocking/` has the threads that do it, and `garbage/` removes old versions.
//!
//! | file | job |
//! |---|---|
//! | `applier.rs` | brings the partitions of a store up to date |
//! | `applier/steps.rs` | builds steps, and decides which writes become versions and which overwrite |
//! | `applier/folded.rs` | knows which adds to counters have a fold already, so that steps leave them out |
//! | `applier/release.rs` | makes a store's progress durable, waits for its replicas, and releases entries |
//! | `applier/standing.rs` | examines partitions that look wrong, and removes the writes that a restore has undone |
//! | `applier/unrecorded.rs` | searches a partition for versions that a restore could not undo |
//! | `applier/repair.rs` | notices that a store has lost released entries, and reports the progress of its repair |
//!
//! **Concurrency.** A step names the position that it follows and the position that it reaches, and the store checks
//! both. So any number of appliers may work on one partition without a lease. A step that starts below the partition's
//! position may write versions again that were already removed as garbage. That is harmless: the step also writes the
//! versions that hid them, and a garbage record for all of them.

pub(crate) mod folded;
pub(crate) mod release;
pub(crate) mod repair;
pub(crate) mod standing;
pub(crate) mod steps;
mod unrecorded;

use std::sync::OnceLock;

use seriatim_core::feed::FeedPosition;
use seriatim_core::{CommitNumber, WritePointer};

use self::repair::Repairs;
use self::standing::Examiner;
use self::steps::{NextStep, Terms, next_steps};
use super::feed::entry::Decoded;
use super::garbage::Encoded;
use super::io::Io;
use super::{ATTEMPTS_MAX, Replicator, unsteady};
use crate::error::Error;
use crate::lock;
use crate::store::partitions::{Header, Partition, Query, Read, Step};

/// For checks: a function that is called with the steps of each write of entries that a store has accepted whole.
pub static ON_APPLIED: OnceLock<fn(&[Step<'_>])> = OnceLock::new();

/// One store's copy of a partition. A partition has copies in two stores while it is moved from one to the other.
#[derive(Clone, Copy)]
pub(crate) struct PartitionCopy {
    /// The number by which [`Io`] knows the store.
    pub store: usize,
    pub partition: Partition,
}

/// The result of applying entries of the feed to a store.
pub(crate) struct Applied {
    /// The last entry that all the partitions of the store have.
    pub lowest: CommitNumber,
    /// The number of versions that were removed because a restore of the sequencer has undone their commits.
    pub undone: u64,
}

/// Writes the entries of the feed to the partitions in the stores. An applier is made for one call, and costs nothing
/// to make.
pub(crate) struct Applier<'a, I> {
    db: &'a Replicator,
    io: &'a I,
    /// The state that outlives the call: up to which entry each store was reported as durable, and which stores are
    /// being repaired.
    repairs: &'a Repairs,
    /// The entries up to this write pointer may be applied as overwrites. With `None`, every write becomes a version.
    short_bound: Option<WritePointer>,
    /// See [`Applier::stopping_at`].
    stop: Option<u64>,
}

/// The state of one call of [`Applier::apply_to`], which brings some partitions of one store up to date.
struct CatchUp<'a> {
    store: usize,
    partitions: &'a [Partition],
    /// For each of `partitions`, the header in the store's latest answer. `None` if the partition was missing.
    answered: Vec<Option<Header>>,
    /// Consecutive entries of the feed. They are kept between writes to the store, because a large entry takes many.
    entries: Vec<Decoded>,
    /// The commit number that the first of `entries` follows.
    entries_after: CommitNumber,
    /// The way in which `entries` are to be written.
    terms: Terms,
    /// The number of versions removed so far because a restore of the sequencer has undone their commits.
    undone: u64,
}

impl CatchUp<'_> {
    /// Whether the entries that were fetched earlier include the entry after `csn`.
    fn has_entry_after(&self, csn: CommitNumber) -> bool {
        self.entries_after <= csn && self.entries.last().is_some_and(|last| last.csn > csn)
    }

    /// The number and the written bytes of each fetched entry up to `csn`, newest first.
    fn entries_up_to(&self, csn: CommitNumber) -> impl Iterator<Item = (CommitNumber, usize)> {
        let end = self.entries.partition_point(|entry| entry.csn <= csn);
        self.entries[..end].iter().rev().map(|entry| (entry.csn, entry.written_bytes()))
    }
}

impl<'a, I: Io> Applier<'a, I> {
    pub fn new(db: &'a Replicator, io: &'a I) -> Applier<'a, I> {
        Applier { db, io, repairs: &db.repairs, short_bound: None, stop: None }
    }

    /// Lets this applier overwrite with the entries up to the sequencer's short bound. The caller must have asked for
    /// the bound before it learned the timeline of the entries, because the bound of a later timeline passes commits
    /// that a restore has undone.
    pub fn overwriting_up_to(self, short_bound: Option<WritePointer>) -> Applier<'a, I> {
        Applier { short_bound, ..self }
    }

    /// Makes this applier stop early, once all threads of the process together have applied a total of `stop` bytes to the store.
    pub fn stopping_at(self, stop: Option<u64>) -> Applier<'a, I> {
        Applier { stop, ..self }
    }

    /// Brings all partitions of a store up to the position `end`. If the call fails because a partition has moved to
    /// another store, it starts over with the new map.
    ///
    /// `last_seen` is the store's position at the caller's previous visit. If it is given and the store has advanced
    /// since, another applier is at work there, and this call writes nothing.
    pub async fn apply_store(
        &self,
        store: usize,
        end: FeedPosition,
        last_seen: Option<CommitNumber>,
    ) -> Result<Applied, Error> {
        for _ in 0..ATTEMPTS_MAX {
            let routing = self.db.routing();
            let partitions = self.db.partitions_in(store);
            if partitions.is_empty() {
                return Ok(Applied { lowest: end.csn, undone: 0 });
            }
            match self.apply_to(store, &partitions, end, last_seen).await {
                Ok(applied) => return Ok(applied),
                Err(error) => match self.db.reroute(self.io, routing, error).await {
                    Err(loss) if self.io.outlasts(&loss) => {
                        // The box keeps this rare future out of the futures of all callers.
                        Box::pin(self.apply_intact(store, end)).await?;
                        return Err(loss);
                    }
                    rerouted => rerouted?,
                },
            }
        }
        Err(unsteady())
    }

    /// Brings the intact partitions of a store up to the position `end`. Otherwise each read of them would have to
    /// merge more and more entries for as long as another partition of the store is lost.
    async fn apply_intact(&self, store: usize, end: FeedPosition) -> Result<(), Error> {
        let intact = self.db.intact_partitions(self.io, store).await?;
        if !intact.is_empty() {
            self.apply_to(store, &intact, end, None).await?;
        }
        Ok(())
    }

    /// Brings a store's copies of the given partitions up to the position `end`, whether or not the map assigns these
    /// partitions to that store. [`Applier::apply_store`] explains `last_seen`.
    pub async fn apply_to(
        &self,
        store: usize,
        partitions: &[Partition],
        end: FeedPosition,
        mut last_seen: Option<CommitNumber>,
    ) -> Result<Applied, Error> {
        let released = self.expected_position(store, partitions);
        let mut catch_up = self.begin_catch_up(store, partitions).await?;
        let mut failed_rounds = 0;
        while failed_rounds < ATTEMPTS_MAX {
            let headers = self.check_headers(&mut catch_up).await?;
            let lowest = headers.iter().map(|header| header.position.csn).min().expect("a store has a partition");
            if headers.iter().any(|header| header.timeline != end.timeline) {
                break;
            }
            let applied_bytes = self.db.maintenance.note_progress(store, end.timeline, catch_up.entries_up_to(lowest));
            let reached = FeedPosition { csn: lowest, ..end };
            self.repairs.watch(self.db, self.io, store, released, reached).await;
            // A process that is ending does not finish the repair of a store, which can take minutes. The store keeps
            // what was written so far, and the next process goes on from there.
            let leaves_repair = self.io.is_ending() && self.repairs.is_under_way(store);
            let has_other_applier = last_seen.take().is_some_and(|seen| lowest > seen);
            let has_done_enough = self.stop.is_some_and(|stop| applied_bytes >= stop);
            if lowest >= end.csn || leaves_repair || has_other_applier || has_done_enough {
                return Ok(Applied { lowest, undone: catch_up.undone });
            }
            let furthest_behind = headers.iter().position(|header| header.position.csn == lowest).expect("it is one");
            let copy = PartitionCopy { store, partition: partitions[furthest_behind] };
            if !catch_up.has_entry_after(lowest) {
                self.fetch_entries(&mut catch_up, reached, end.csn).await?;
            }
            if catch_up.entries.is_empty() {
                // The feed does not continue from the position of the partition that is furthest behind. Either that
                // partition's header is out of date, or the examination fails because the sequencer no longer has the
                // entries that the partition lacks.
                let examiner = Examiner::new(self.db, self.io, copy);
                catch_up.answered[furthest_behind] = Some(examiner.examine(&mut catch_up.undone).await?);
                failed_rounds += 1;
                continue;
            }
            let are_all_accepted = self.write_steps(&mut catch_up, &headers).await?;
            if !are_all_accepted {
                failed_rounds += 1;
            }
        }
        Err(unsteady())
    }

    /// Gives `catch_up` the next entries after `reached`, the lowest position of its partitions, and the terms for
    /// writing them.
    async fn fetch_entries(
        &self,
        catch_up: &mut CatchUp<'_>,
        reached: FeedPosition,
        end: CommitNumber,
    ) -> Result<(), Error> {
        let mut entries = self.entries_after(reached).await?;
        catch_up.terms = match self.short_bound {
            Some(bound) => {
                // The entries after `end` are held back, or have come since. They can be overwrites in a later call.
                entries.truncate(entries.partition_point(|entry| entry.csn < end) + 1);
                let mut terms =
                    Terms::overwriting(self.io, catch_up.store, catch_up.partitions, reached, &entries, bound).await?;
                if self.io.folds_promptly(catch_up.store) {
                    terms.folded = lock(&self.db.fold_rounds).passed(reached, self.db.hooks().bound_of_folds(bound));
                }
                terms
            }
            None => Terms::versions_only(),
        };
        catch_up.entries = entries;
        catch_up.entries_after = reached.csn;
        Ok(())
    }

    /// The position below which these partitions must have lost data, because the sequencer was told that their store
    /// has the entries up to there durably. `None` if that position is unknown, or if the map has one of the partitions
    /// in another store: a copy that a move is still making is behind without having lost anything.
    fn expected_position(&self, store: usize, partitions: &[Partition]) -> Option<FeedPosition> {
        let released = self.repairs.released_by(store)?;
        let are_in_service = partitions.iter().all(|partition| self.db.store_of(*partition) == store);
        are_in_service.then_some(released)
    }

    /// Reads the headers of the partitions, to learn where each partition needs entries from.
    async fn begin_catch_up<'p>(&self, store: usize, partitions: &'p [Partition]) -> Result<CatchUp<'p>, Error> {
        let reads: Vec<_> = partitions.iter().map(|&partition| Read { partition, query: Query::Header }).collect();
        let answers = self.io.read(store, &reads).await?;
        let answered = answers.into_iter().map(|answer| answer.header).collect();
        let terms = Terms::versions_only();
        Ok(CatchUp {
            store,
            partitions,
            answered,
            entries: Vec::new(),
            entries_after: CommitNumber(0),
            terms,
            undone: 0,
        })
    }

    /// Returns a trustworthy header for each partition. The header in the store's latest answer is used if it is on the
    /// feed's timeline and not ahead of the feed. Otherwise the partition is compared with the feed at the sequencer,
    /// and the call fails if the feed cannot continue from the partition's position.
    async fn check_headers(&self, catch_up: &mut CatchUp<'_>) -> Result<Vec<Header>, Error> {
        let mut headers = Vec::with_capacity(catch_up.partitions.len());
        for (&partition, answered) in catch_up.partitions.iter().zip(&mut catch_up.answered) {
            let plausible = self.db.mirror().hear(partition, *answered);
            let header = match plausible {
                Some(header) => header,
                None => {
                    let copy = PartitionCopy { store: catch_up.store, partition };
                    Examiner::new(self.db, self.io, copy).examine(&mut catch_up.undone).await?
                }
            };
            *answered = Some(header);
            headers.push(header);
        }
        Ok(headers)
    }

    /// Sends the store one atomic write for each partition that lacks some of the fetched entries, all in one call, and
    /// notes the headers in the answer. Returns whether the store has accepted all these writes.
    async fn write_steps(&self, catch_up: &mut CatchUp<'_>, headers: &[Header]) -> Result<bool, Error> {
        // For each step, the index of its partition in `catch_up.partitions`.
        let mut indexes = Vec::new();
        let mut steps = Vec::new();
        let mut records = Vec::new();
        let built = next_steps(self.db, &catch_up.terms, catch_up.partitions, headers, &catch_up.entries);
        for (index, NextStep { step, garbage }) in built.into_iter().enumerate() {
            if step.to > step.from {
                indexes.push(index);
                steps.push(step);
                records.push(garbage);
            }
        }
        for (step, records) in steps.iter_mut().zip(&records) {
            step.puts.extend(records.iter().map(Encoded::put));
        }
        let sent = self.io.now();
        let headers_after = self.io.apply(catch_up.store, &steps).await?;
        self.db.maintenance.note_write(catch_up.store, sent, self.io.now());
        let mut are_all_accepted = true;
        for ((index, step), header) in indexes.into_iter().zip(&steps).zip(headers_after) {
            if header.is_none_or(|header| header.position < step.to) {
                are_all_accepted = false;
            }
            catch_up.answered[index] = header;
        }
        if are_all_accepted && let Some(on_applied) = ON_APPLIED.get() {
            on_applied(&steps);
        }
        Ok(are_all_accepted)
    }

    /// The next entries of the feed after a position: from this process's in-memory mirror if it has them, or else from
    /// the sequencer. The result is empty if neither continues from that position.
    pub async fn entries_after(&self, after: FeedPosition) -> Result<Vec<Decoded>, Error> {
        let bytes = self.db.settings.step_bytes.saturating_mul(self.db.manifest.places.len());
        let mirrored = self.db.mirror().entries_after(after, bytes);
        if !mirrored.is_empty() {
            return Ok(mirrored);
        }
        let fetched = self.db.fetch(self.io, after, None).await?;
        Ok(fetched.map(|(entries, _)| entries).unwrap_or_default())
    }

    /// Runs [`Examiner::examine`] on a partition in the store that the map assigns it to: fails if the feed cannot
    /// continue from the partition, removes any writes that a restore has undone, and returns the header. If the
    /// partition moves to another store meanwhile, the examination starts over there.
    pub async fn examine(&self, partition: Partition, undone: &mut u64) -> Result<Header, Error> {
        for _ in 0..ATTEMPTS_MAX {
            let routing = self.db.routing();
            let copy = PartitionCopy { store: self.db.store_of(partition), partition };
            match Examiner::new(self.db, self.io, copy).examine(undone).await {
                Ok(header) => return Ok(header),
                Err(error) => self.db.reroute(self.io, routing, error).await?,
            }
        }
        Err(unsteady())
    }
}
