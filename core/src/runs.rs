//! The marks of runs, by which a reader's position shows which run has made its commit.
//!
//! A snapshot of a volume passes for the original. After the data directory has gone back to one, the next run uses commit numbers
//! again, on the same timeline. So each run of an embedded database draws a random *mark*, and logs it with its start as the bookmark
//! `runs/LAST/MARK`, where `LAST` is the last commit before that run. A reader gets positions whose timeline has the mark in its
//! upper half. The directory that has gone back has another mark for the same commit number, and so recognises an undone position.
//!
//! A position without a mark is always accepted. Only readers get marks: stores, backups and the feed keep the plain timeline.

use crate::event::Event;
use crate::feed::{FeedError, FeedPosition, Timeline};
use crate::pointer::{CommitNumber, WritePointer};
use crate::store::StoreName;

const PREFIX: &str = "runs/";
/// The runs with commits that are remembered. The position of an earlier commit is accepted with any mark.
const RUNS_MAX: usize = 256;
const MARK_SHIFT: u32 = 32;

/// Whether two timelines are equal but for their marks. Not a stable API.
#[doc(hidden)]
pub fn is_same_timeline(one: Timeline, other: Timeline) -> bool {
    one.0 as u32 == other.0 as u32
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Run {
    /// The last commit before the run.
    after: CommitNumber,
    mark: u32,
}

impl Run {
    fn parse(name: &StoreName) -> Option<Run> {
        let (after, mark) = name.bookmark_text()?.strip_prefix(PREFIX)?.split_once('/')?;
        Some(Run { after: CommitNumber(after.parse().ok()?), mark: u32::from_str_radix(mark, 16).ok()? })
    }

    fn bookmark(self) -> StoreName {
        StoreName::bookmark(&format!("{PREFIX}{}/{:08x}", self.after.0, self.mark)).expect("a short name")
    }

    fn marked(self, Timeline(timeline): Timeline) -> Timeline {
        Timeline(u64::from(self.mark) << MARK_SHIFT | u64::from(timeline as u32))
    }
}

/// The runs that a sequencer remembers, oldest first. Not a stable API.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Runs(Vec<Run>);

impl Runs {
    /// The runs among a sequencer's bookmarks.
    pub fn of<'n>(bookmarks: impl IntoIterator<Item = &'n StoreName>) -> Runs {
        let mut runs = Vec::from_iter(bookmarks.into_iter().filter_map(Run::parse));
        runs.sort_unstable();
        Runs(runs)
    }

    /// Whether no position gets a mark.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The events that record a run which starts after the commit `after`. They also forget the oldest runs, and a run without commits.
    pub fn start_events<Ids>(&self, after: CommitNumber, mark: u32, at_ms: u64) -> Vec<Event<Ids>> {
        let (with_commits, without) = self.0.split_at(self.0.partition_point(|run| run.after < after));
        let oldest = &with_commits[..with_commits.len().saturating_sub(RUNS_MAX)];
        let forgotten = oldest.iter().chain(without).map(|run| Event::StoreRemoved { name: run.bookmark() });
        forgotten.chain([Event::StoreRegistered { name: Run { after, mark }.bookmark(), at_ms }]).collect()
    }

    /// The position with the mark of the run that has made its commit. It is unchanged if that run is unknown.
    pub fn marked(&self, position: FeedPosition) -> FeedPosition {
        let earlier = &self.0[..self.0.partition_point(|run| run.after < position.csn)];
        earlier.last().map_or(position, |run| FeedPosition { timeline: run.marked(position.timeline), ..position })
    }

    /// Checks a reader's position on a feed that is on the timeline `current`.
    ///
    /// # Errors
    /// If the position has the mark of another run than the one that has its commit number here.
    pub fn check(&self, position: FeedPosition, current: Timeline) -> Result<(), FeedError> {
        let has_mark = position.timeline != current && is_same_timeline(position.timeline, current);
        if !has_mark || self.marked(position) == position {
            return Ok(());
        }
        let has_its_mark = |pair: &&[Run]| pair[0].marked(current) == position.timeline;
        match self.0.windows(2).find(has_its_mark).map(|pair| pair[1].after) {
            Some(last) if last < position.csn => {
                Err(FeedError::Forked { at: FeedPosition { csn: last, ..position }, settled: WritePointer(0) })
            }
            // The mark of a later run names the same commits before that run.
            Some(_) => Ok(()),
            None if self.0.last().is_some_and(|newest| newest.marked(current) == position.timeline) => Ok(()),
            // The whole run was undone, so nothing tells where that run began.
            None => Err(FeedError::UnknownTimeline(position.timeline)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMELINE: Timeline = Timeline(0xaaaa_aaaa_0000_0007);

    fn at(timeline: u64, csn: u64) -> FeedPosition {
        FeedPosition { timeline: Timeline(timeline), csn: CommitNumber(csn) }
    }

    /// The runs after starts at these commits, with the marks 1, 2 and so on.
    fn after_starts(starts: impl IntoIterator<Item = u64>) -> Runs {
        let mut names = Vec::new();
        for (after, mark) in starts.into_iter().zip(1..) {
            let events: Vec<Event> = Runs::of(&names).start_events(CommitNumber(after), mark, 0);
            for event in events {
                match event {
                    Event::StoreRegistered { name, .. } => names.push(name),
                    Event::StoreRemoved { name } => names.retain(|kept| *kept != name),
                    other => panic!("{other:?}"),
                }
            }
        }
        Runs::of(&names)
    }

    #[test]
    fn position_has_the_mark_of_the_run_of_its_commit() {
        let runs = after_starts([3, 9, 9, 12]);
        let marks = [3, 4, 9, 10, 12, 13].map(|csn| runs.marked(at(TIMELINE.0, csn)).timeline.0 >> MARK_SHIFT);
        assert_eq!(marks, [0xaaaa_aaaa, 1, 1, 3, 3, 4]);
    }

    #[test]
    fn only_an_undone_position_is_refused() {
        let check = |timeline, csn| after_starts([3, 9]).check(at(timeline, csn), TIMELINE);
        let [first, second, undone] = [1, 2, 5].map(|mark: u64| mark << MARK_SHIFT | 7);
        for (timeline, csn) in [(first, 9), (second, 10), (second, 5), (TIMELINE.0, 10), (undone, 3), (8, 10)] {
            assert_eq!(check(timeline, csn), Ok(()), "{}", at(timeline, csn));
        }
        assert_eq!(check(first, 10), Err(FeedError::Forked { at: at(first, 9), settled: WritePointer(0) }));
        assert_eq!(check(undone, 10), Err(FeedError::UnknownTimeline(Timeline(undone))));
    }

    #[test]
    fn position_of_a_forgotten_run_stays_valid() {
        let runs = after_starts(0..RUNS_MAX as u64 + 10);
        assert_eq!(runs.0.len(), RUNS_MAX + 1);
        assert_eq!(runs.check(at(1 << MARK_SHIFT | 7, 1), TIMELINE), Ok(()));
    }
}
