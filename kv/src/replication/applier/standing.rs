//! Examines a partition that looks wrong, and takes it onto the new timeline after a restore of the sequencer.
//!
//! Store and sequencer are never read at the same moment, so a healthy partition often seems to be behind the oldest
//! entry that the sequencer has, or ahead of the newest. A partition is therefore refused only if it is behind a start
//! of the feed that was read before the partition, or ahead of an end that was read after it, and only if that happens
//! several times.
//!
//! A restore of the sequencer undoes the commits after some entry, the *fork*, and begins a new *timeline* that uses
//! their commit numbers again. A partition then goes on at the lower of its position and the fork. First it removes the
//! undone versions, which its garbage records list with later commit numbers, and takes them out of those records. No
//! read uses the partition before that, so nothing depends on the sequencer's set of invalid transactions, which the
//! sequencer may forget at any time.
//!
//! No record lists an overwrite, and the version that it has replaced is gone. But the header's bound is at least the
//! pointer of each overwritten entry, and the partition's position includes that entry whole. So a partition is refused
//! if the restore has undone such an entry.
//!
//! During this removal the partition's header has a random number in place of a timeline, so the store refuses all
//! other writes, and the header's position counts the garbage records that are done, in their order. Only one primary
//! gets that number. So all nodes of the store that have the number began with the same records, and nodes with the
//! same count are equal. Any client can therefore go on with the work, whichever of these nodes each call reaches.

use std::time::Duration;

use seriatim_core::feed::{FeedError, FeedPosition, Follow, Timeline};
use seriatim_core::{CommitNumber, StoreName, WritePointer};

use super::PartitionCopy;
use super::unrecorded::{self, Search};
use crate::error::Error;
use crate::error::Mismatch;
use crate::replication::garbage;
use crate::replication::garbage::dependency;
use crate::replication::garbage::{Encoded, Listed, Record, RecordPage};
use crate::replication::io;
use crate::replication::io::Io;
use crate::replication::{ATTEMPTS_MAX, Replicator, unsteady};
use crate::store::PageLimits;
use crate::store::partitions::{Answer, Header, Position, Query, Reach, Read, Removal, Step};

/// How many times a partition must be found to disagree with the feed before it is refused.
const MISMATCHES_TO_REFUSE: usize = 3;
/// The pause before a partition that has disagreed with the feed is checked again.
const RECHECK_PAUSE: Duration = Duration::from_millis(10);

/// The headers of a partition from whose position the feed can continue. The two headers differ only if the sequencer
/// was restored and the partition has not yet removed the writes that the restore has undone.
pub(crate) struct Standing {
    /// The header that the partition has in its store.
    pub stored: Header,
    /// The header with which the partition can continue on the feed's current timeline.
    pub current: Header,
}

/// The point at which a restore of the sequencer has cut off the feed, undoing all later commits.
struct Fork {
    /// The last entry that the restore has kept.
    last: CommitNumber,
    /// All transactions up to this write pointer had ended at the point to which the sequencer was restored.
    settled: WritePointer,
}

impl Fork {
    /// The error for a partition that cannot be taken back to this point, because it has lost old versions or garbage
    /// records up to the pointer `collected`.
    fn refusal(&self, store: StoreName, collected: WritePointer) -> Error {
        Mismatch::CleanedBeyondRestore { store, collected, restored: self.settled }.into()
    }
}

/// Checks that the feed can continue from the position of one store's copy of a partition, and returns a mismatch error
/// if not. After a restore of the sequencer, it also removes the undone writes from the copy.
pub(crate) struct Examiner<'a, I> {
    db: &'a Replicator,
    io: &'a I,
    copy: PartitionCopy,
}

impl<'a, I: Io> Examiner<'a, I> {
    pub fn new(db: &'a Replicator, io: &'a I, copy: PartitionCopy) -> Examiner<'a, I> {
        Examiner { db, io, copy }
    }

    /// Makes the partition fit for use, and returns its header. Fails with `Error::Mismatch` if the partition is
    /// missing, too far behind for the feed to continue from it, or holds commits that the sequencer lacks. After a
    /// restore of the sequencer this removes the versions of the undone commits, and adds their number to `undone`.
    pub async fn examine(&self, undone: &mut u64) -> Result<Header, Error> {
        for _ in 0..ATTEMPTS_MAX {
            let Standing { stored, current } = self.check().await?;
            if stored == current || self.undo(stored, current, undone).await? == Some(current) {
                self.db.mirror().vouch(self.copy.partition, &current);
                return Ok(current);
            }
        }
        Err(unsteady())
    }

    /// Checks that the feed can continue from the partition's position, and changes nothing in the store. Fails with
    /// [`Error::Mismatch`] if the partition is missing, too far behind, or holds commits that the sequencer lacks.
    pub async fn check(&self) -> Result<Standing, Error> {
        let mut mismatches = 0;
        for _ in 0..ATTEMPTS_MAX {
            match self.check_once().await {
                Ok(Some(standing)) => return Ok(standing),
                Ok(None) => {}
                // The partition is in another store now. The caller will retry there, and a reader should not have to
                // wait for further checks of the old copy first.
                Err(error) if self.has_moved(&error).await => return Err(error),
                Err(Error::Mismatch(_)) if mismatches + 1 < MISMATCHES_TO_REFUSE => {
                    mismatches += 1;
                    self.io.pause(RECHECK_PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        }
        Err(unsteady())
    }

    /// Fails, like [`Examiner::check`], if the feed cannot continue from the partition's position. It also reads all
    /// entries that the partition lacks, because the sequencer notices damage to its history on disk only when the
    /// history is read.
    ///
    /// The entries after `checked_from` were read for an earlier partition, and are skipped. The call lowers
    /// `checked_from` to this partition's position.
    pub async fn check_with_history(&self, checked_from: &mut Option<CommitNumber>) -> Result<Standing, Error> {
        let standing = self.check().await?;
        let position = standing.current.position.csn;
        let end = self.db.end(self.io).await?;
        let until = checked_from.unwrap_or(end.last);
        let mut after = FeedPosition { timeline: standing.current.timeline, csn: position };
        while after.csn < until {
            match self.db.fetch(self.io, after, None).await? {
                Some((_, page)) if page.complete_to > after.csn => after.csn = page.complete_to,
                _ => return self.check().await,
            }
        }
        *checked_from = Some(until.min(position));
        Ok(standing)
    }

    /// Whether `error` is a mismatch between store and feed, and the newest map has the partition in another store.
    async fn has_moved(&self, error: &Error) -> bool {
        error.mismatch().is_some()
            && self.db.learn_map(self.io).await.is_ok()
            && self.db.store_of(self.copy.partition) != self.copy.store
    }

    /// One attempt at [`Examiner::check`]: fails if the partition is missing, before the feed's start or beyond its
    /// end, or has removed versions that a restored sequencer needs. Returns `None` if the sequencer was restored
    /// during the attempt, or if the partition has changed during a search.
    async fn check_once(&self) -> Result<Option<Standing>, Error> {
        let partition = self.copy.partition;
        let store = self.db.name_of(self.copy.store);
        let feed_before = self.db.end(self.io).await?;
        // A query for the header alone makes the store's driver check that it still talks to the primary.
        let (header, dependency) = self.read_dependency([Query::Header]).await?;
        let Some(stored) = header.filter(|header| !header.is_draft()) else {
            return Err(Mismatch::PartitionMissing { store, partition }.into());
        };
        let mut current = stored;
        if stored.timeline != feed_before.timeline {
            self.check_dependency(&stored, dependency).await?;
            let csn = match self.fork_before(&stored, stored.position.csn).await? {
                None => stored.position.csn,
                Some(fork) if self.db.hooks().bound(&stored) > fork.settled => {
                    return Err(fork.refusal(store, stored.bound));
                }
                // The box keeps this large and rare future out of the futures of all callers.
                Some(fork) => match Box::pin(unrecorded::search(self.io, self.copy, stored, fork.settled)).await? {
                    Search::AllRecorded => fork.last,
                    Search::Unrecorded(version) => return Err(fork.refusal(store, version)),
                    Search::Disturbed => return Ok(None),
                },
            };
            let position = Position { csn, writes: 0 };
            current = Header { timeline: feed_before.timeline, position, undoing: None, ..stored };
        }
        let feed_after = self.db.end(self.io).await?;
        let position = current.position.csn;
        let relied_on = position.max(dependency.unwrap_or_default());
        if feed_after.timeline != feed_before.timeline {
            Ok(None)
        } else if position < feed_before.start {
            Err(Mismatch::PartitionBehind { store, partition, position, start: feed_before.start }.into())
        } else if relied_on > feed_after.last {
            Err(Mismatch::PartitionAhead { store, partition, position: relied_on, last: feed_after.last }.into())
        } else {
            Ok(Some(Standing { stored, current }))
        }
    }

    /// Asks the sequencer whether a restore has undone `entry`, a commit number on the timeline of the header `stored`.
    /// Returns the point of that restore, or `None` if the entry is still a part of the feed.
    async fn fork_before(&self, stored: &Header, entry: CommitNumber) -> Result<Option<Fork>, Error> {
        let partition = self.copy.partition;
        let store = self.db.name_of(self.copy.store);
        let timeline = stored.undoing.unwrap_or(stored.timeline);
        let after = Some(FeedPosition { timeline, csn: entry });
        match io::follow(self.io, Follow { after, bytes_max: 1, ..self.db.follow_request() }).await {
            Ok(_) | Err(Error::Feed(FeedError::BeforeTail { .. })) => Ok(None),
            Err(Error::Feed(FeedError::Forked { at, settled })) => Ok(Some(Fork { last: at.csn, settled })),
            // The sequencer runs on an older copy of its data directory. It may have given the partition's commit
            // numbers to other commits by now, so the partition is refused.
            Err(Error::Feed(FeedError::Ahead { end })) => {
                Err(Mismatch::PartitionAhead { store, partition, position: entry, last: end.csn }.into())
            }
            Err(Error::Feed(FeedError::UnknownTimeline(_))) => {
                Err(Mismatch::PartitionTimeline { store, partition, timeline }.into())
            }
            Err(error) => Err(error),
        }
    }

    /// Refuses a partition that has removed rows because of an entry which a restore of the sequencer has since undone.
    /// `dependency` is the newest entry for which the partition has removed rows without having applied that entry.
    async fn check_dependency(&self, stored: &Header, dependency: Option<CommitNumber>) -> Result<(), Error> {
        let Some(entry) = dependency else { return Ok(()) };
        match self.fork_before(stored, entry).await? {
            Some(fork) => Err(fork.refusal(self.db.name_of(self.copy.store), stored.bound)),
            None => Ok(()),
        }
    }

    /// Removes the versions that a restore of the sequencer has undone, and then gives the partition the header `goal`.
    /// Returns the last header that the store has sent. That header differs from `goal` if another client or a failover
    /// has changed the partition meanwhile.
    pub async fn undo(&self, stored: Header, goal: Header, undone: &mut u64) -> Result<Option<Header>, Error> {
        let PartitionCopy { store, partition } = self.copy;
        let mut header = stored;
        let has_begun = stored.undoing.is_some() && stored.position.csn == goal.position.csn;
        if !has_begun {
            let undoing = stored.undoing.or(Some(stored.timeline));
            let fenced = Header { timeline: Timeline(self.io.random()), undoing, ..goal };
            header = self.db.hooks().forked(stored, fenced, goal);
            let after = self.io.replace_header(store, partition, stored, header).await?;
            if after != Some(header) || header.undoing.is_none() {
                return Ok(after);
            }
        }
        // A delayed write from before the restore may have removed rows because of an entry that is now undone. It
        // records that entry in a row (the dependency), and leaves no trace of it in the header. The header's random
        // timeline now keeps such writes out, so the row is read once more, and the call fails if its entry was undone.
        let (found, dependency) = self.read_dependency([]).await?;
        if !found.is_some_and(|found| has_reached(&found, header.timeline, header.position)) {
            return Ok(found);
        }
        self.check_dependency(&header, dependency).await?;
        self.remove_undone(header, goal, undone).await
    }

    /// The second half of [`Examiner::undo`]: goes through all garbage records of the partition, a page at a time, and
    /// removes the versions that they list for entries after the position of `goal`.
    async fn remove_undone(&self, mut header: Header, goal: Header, undone: &mut u64) -> Result<Option<Header>, Error> {
        let PartitionCopy { store, partition } = self.copy;
        let timeline = header.timeline;
        let last_kept = goal.position.csn;
        let all_records = garbage::range(None, WritePointer::MAX);
        let limits = PageLimits { versions: 1, ..PageLimits::default() };
        let mut next_start = Some(all_records.start);
        while let Some(start) = next_start {
            let end = all_records.end.clone();
            let answer =
                self.read(Query::Range { start, end, at_most: WritePointer::MAX, limits, share: None }).await?;
            header = match answer.header {
                Some(found) if has_reached(&found, timeline, header.position) => found,
                other => return Ok(other),
            };
            let RecordPage { mut records, next } = garbage::decode(answer.page, self.db.settings.step_rows)?;
            next_start = next;
            records.retain(|record| record.items.iter().any(|item| item.is_undone_after(last_kept)));
            if records.is_empty() {
                continue;
            }
            let mut removals = undone_versions(&records, last_kept);
            let undone_count = removals.len() as u64;
            let mut shortened_records = Vec::new();
            for record in &records {
                match record.cut_after(last_kept) {
                    Some(shortened) => shortened_records.push(shortened),
                    None => removals.push(record.removal()),
                }
            }
            let puts = shortened_records.iter().map(Encoded::put).collect();
            let from = header.position;
            let to = Position { writes: from.writes + records.len() as u32, ..from };
            let step =
                Step { partition, timeline, from, to, puts, overwrites: Vec::new(), removals, bound: WritePointer(0) };
            header = match self.io.apply(store, &[step]).await?.pop().flatten() {
                Some(found) if has_reached(&found, timeline, to) => found,
                other => return Ok(other),
            };
            *undone += undone_count;
        }
        self.request_sweep(&header, &goal).await?;
        Ok(self.io.replace_header(store, partition, header, goal).await?)
    }

    /// Gives the partition a sweep request (`garbage.rs`), unless no garbage was ever collected there. The write leaves
    /// the position in `fenced` as it is, so that a full store accepts it too.
    async fn request_sweep(&self, fenced: &Header, goal: &Header) -> Result<(), Error> {
        if goal.bound == WritePointer(0) {
            return Ok(());
        }
        let request = Encoded::sweep_request(goal);
        let step = Step {
            partition: self.copy.partition,
            timeline: fenced.timeline,
            from: fenced.position,
            to: fenced.position,
            puts: vec![request.put()],
            overwrites: Vec::new(),
            removals: Vec::new(),
            bound: WritePointer(0),
        };
        self.io.apply(self.copy.store, &[step]).await?;
        Ok(())
    }

    /// Reads the partition's header and its dependency, in one call that begins with the queries `before`.
    async fn read_dependency<const N: usize>(
        &self,
        before: [Query; N],
    ) -> Result<(Option<Header>, Option<CommitNumber>), Error> {
        let PartitionCopy { store, partition } = self.copy;
        let reads =
            Vec::from_iter(before.into_iter().chain(dependency::queries()).map(|query| Read { partition, query }));
        let answers = self.io.read(store, &reads).await?;
        let last = answers.last_chunk().expect("an answer for each read");
        Ok((last[0].header, dependency::in_answers(last)))
    }

    async fn read(&self, query: Query) -> Result<Answer, Error> {
        let mut answers = self.io.read(self.copy.store, &[Read { partition: self.copy.partition, query }]).await?;
        Ok(answers.pop().expect("an answer for each read"))
    }
}

fn has_reached(header: &Header, timeline: Timeline, position: Position) -> bool {
    header.timeline == timeline && header.position >= position
}

/// The removals of all versions that these garbage records list for entries after `last_kept`.
///
/// A fold, which stores the sum of a counter's adds, is kept even if its entry was undone. Its value is still right,
/// because it sums only adds up to the write pointer `bound` in the partition's header, and the partition is refused
/// unless the restore has kept those. And a fold that was not undone may have written the same version.
fn undone_versions(records: &[Record], last_kept: CommitNumber) -> Vec<Removal<'_>> {
    let items = records.iter().flat_map(|record| &record.items);
    let undone = items.filter(|item| item.is_undone_after(last_kept) && item.kind != Listed::Fold);
    undone.map(|item| Removal { row: &item.row, version: item.version, reach: Reach::Only }).collect()
}
