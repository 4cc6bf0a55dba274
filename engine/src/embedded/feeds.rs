//! Feeds of an embedded sequencer.
//!
//! The log writer keeps its lock while it waits for the disk, so follows do not take it. They read a [`View`], a clone of the
//! published feeds that the writer replaces after each group, before it releases that group's tickets. A follow checks and sleeps
//! under the view's mutex, so it misses no wake-up, and copies its entries outside it. The history has got all entries before a
//! view's tails by the time that view is shared.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use seriatim_core::feed::{FeedError, FeedReply, FeedRequest, FeedWrites, Follow};
use seriatim_core::{CommitNumber, Feeds, LimitsError, Published, Scratch, Submission, WritePointer};

use super::{Embedded, EmbeddedError, SLEEP_MAX, Shared};
use crate::decide::not_in_progress;
use crate::failure::Failure;
use crate::history::{SharedHistory, locate};
use crate::machine::{Machine, Part};
use crate::options::FeedSettings;

/// The feeds as of a commit.
#[derive(Clone, Default)]
struct View {
    feeds: Feeds,
    csn: CommitNumber,
}

/// The newest view, and the follows that wait for the next.
pub(super) struct SharedFeeds {
    /// With the number of sleeping follows.
    newest: Mutex<(View, usize)>,
    replaced: Condvar,
    history: Option<Arc<SharedHistory>>,
}

impl SharedFeeds {
    pub(super) fn new(history: Option<Arc<SharedHistory>>) -> SharedFeeds {
        SharedFeeds { newest: Mutex::default(), replaced: Condvar::new(), history }
    }

    /// Takes a new view, unless there has never been a feed. That copies nothing.
    #[inline]
    pub(super) fn update(&self, published: &Published) {
        if !published.has_used_feeds() {
            return;
        }
        let view = View { feeds: published.feeds().clone(), csn: published.csn() };
        let mut newest = self.lock();
        // The old view is freed outside the lock.
        let (_old, has_sleepers) = (std::mem::replace(&mut newest.0, view), newest.1 > 0);
        drop(newest);
        if has_sleepers {
            self.replaced.notify_all();
        }
    }

    /// The number of follows that wait for a view.
    pub(super) fn waiting_follows(&self) -> usize {
        self.lock().1
    }

    /// The first view that is wanted; `None` if there is none within the time.
    fn wait(&self, within: Duration, is_wanted: impl Fn(&View) -> bool) -> Option<View> {
        let mut newest = self.lock();
        newest.1 += 1;
        let waited = self.replaced.wait_timeout_while(newest, within, |(view, _)| !is_wanted(view));
        let (mut newest, waited) = waited.unwrap_or_else(PoisonError::into_inner);
        newest.1 -= 1;
        (!waited.timed_out()).then(|| newest.0.clone())
    }

    fn lock(&self) -> MutexGuard<'_, (View, usize)> {
        self.newest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shared {
    fn follow(&self, follow: &Follow) -> Result<FeedReply, EmbeddedError<FeedError>> {
        let deadline = Instant::now() + Duration::from_millis(follow.wait_ms.into());
        // A snapshot is replaced a moment before the view, and the caller may know its number.
        let known = self.core.snapshot().csn;
        let is_current = |view: &View| view.csn >= known || view.feeds.is_empty();
        loop {
            let view = match deadline.saturating_duration_since(Instant::now()) {
                Duration::ZERO => self.feeds.wait(SLEEP_MAX, is_current),
                left => {
                    self.feeds.wait(left.min(SLEEP_MAX), |view| is_current(view) && view.feeds.is_due(follow, view.csn))
                }
            };
            if let Some(view) = view {
                let located = locate(self.feeds.history.as_ref(), &view.feeds, follow, view.csn);
                return located.answer().map(FeedReply::Page).map_err(EmbeddedError::Refused);
            }
            // After a failure of the log no view will come.
            self.try_lock_writer().map_or(Ok(()), |writer| writer.check())?;
        }
    }
}

impl Embedded {
    /// As [`Embedded::commit`]. The writes become an entry of their feed, in the same sync.
    ///
    /// # Errors
    /// A refusal of the commit, as [`FeedError::Commit`]; one of the writes, after which the transaction is still open; or the
    /// failure of the log.
    pub fn commit_with_writes<'c>(
        &self,
        tx: WritePointer,
        submission: impl Into<Submission<'c>>,
        writes: &FeedWrites<'_>,
    ) -> Result<CommitNumber, EmbeddedError<FeedError>> {
        let mut outcome = self.commit_many_with_writes([(tx, submission, *writes)], &mut Scratch::default())?;
        outcome.pop().expect("one outcome for one commit").map_err(EmbeddedError::Refused)
    }

    /// As [`Embedded::commit_many`], for commits with writes.
    ///
    /// # Errors
    /// If the log failed. The outcomes are then unknown.
    pub fn commit_many_with_writes<'c, 'w, C: Into<Submission<'c>>>(
        &self,
        commits: impl IntoIterator<Item = (WritePointer, C, FeedWrites<'w>)>,
        scratch: &mut Scratch,
    ) -> Result<Vec<Result<CommitNumber, FeedError>>, Failure> {
        let (commits, writes): (Vec<_>, Vec<_>) =
            commits.into_iter().map(|(tx, submission, writes)| ((tx, submission.into()), writes)).unzip();
        self.inner.shared.check_process()?.commit_all(&commits, &writes, scratch, |refusal| refusal)
    }

    /// Answers a request about feeds, as a server does. Waits until a change is durable, or a follow is due.
    ///
    /// # Errors
    /// See [`FeedError`].
    pub fn feed(&self, request: FeedRequest) -> Result<FeedReply, EmbeddedError<FeedError>> {
        let shared = self.inner.shared.check_process()?;
        if let FeedRequest::Follow(follow) = &request {
            return shared.follow(follow);
        }
        if let FeedRequest::HoldShortBound { hold, at } = request {
            // The readers end with this sequencer, so the log need not tell a later run of their holds.
            let mut writer = shared.lock_writer()?;
            let now = writer.now();
            return Ok(FeedReply::ShortBound(writer.group_commit.hold_short_bound(hold, at, now)));
        }
        match self.decide_as_writer(|log, now| Ok(log.feed(request, now)))?.try_resolve() {
            Ok(reply) => reply,
            Err(tx) => not_in_progress(shared.lock_writer()?.group_commit.published(), tx).map_err(FeedError::from),
        }
        .map_err(EmbeddedError::Refused)
    }

    /// Sets the limits of feeds. Only those of the history are stored; a consumer keeps those that it was registered with.
    ///
    /// # Errors
    /// If a size is out of range, or the log failed.
    pub fn set_feed_settings(&self, settings: FeedSettings) -> Result<(), EmbeddedError<LimitsError>> {
        self.inner.shared.lock_writer()?.group_commit.set_feed_settings(settings).map_err(EmbeddedError::Refused)
    }

    /// Lowers the default size of a feed's tail to what this machine allows. Not a stable API.
    #[doc(hidden)]
    pub fn fit_tails(&self, machine: Machine) -> Result<(), Failure> {
        let bytes = machine.fit(Part::Tail, FeedSettings::default().tail_bytes_max);
        self.inner.shared.lock_writer()?.group_commit.limit_tails(bytes);
        Ok(())
    }
}
