//! The wait of requests for a new entry in the change feed.
//!
//! A poll, a consumer's request for work and the watch of a key may all find nothing yet. They then wait in
//! [`Lane::Watch`], where they share one thread and one request to the sequencer.

use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use seriatim_core::CommitNumber;
use seriatim_core::feed::FeedPosition;
use seriatim_kv::hosted::Host;

use crate::job::{Awaited, Job, Request, Work};
use crate::lanes::Lane;

/// The longest time that a request waits for a new entry, whatever time its client asks for.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(10);
/// The longest time that the waiting requests spend in one request to the sequencer. Requests that arrive meanwhile can
/// join only the next round, and their time limits may be short.
const ROUND: Duration = Duration::from_millis(50);
/// A round takes at least this time for each of its requests. Every round passes them all through the server's mutex, so
/// with thousands of watches, a round for each commit would delay all other requests.
const ROUND_PER_REQUEST: Duration = Duration::from_micros(5);

/// Makes a request that has found nothing up to `after` wait. Returns false if its time to wait is over.
pub(crate) fn wait(
    request: &Request<'_>,
    work: &mut Work<'_>,
    wait_ms: u64,
    after: FeedPosition,
    key: Option<(&str, &[u8])>,
) -> bool {
    let until = request.arrived + WAIT_MAX.min(Duration::from_millis(wait_ms));
    if Instant::now() >= until {
        return false;
    }
    let key = key.map(|(table, key)| (table.to_owned(), key.to_vec()));
    work.awaits = Some(Box::new(Awaited { after, until, lane: work.lane, key }));
    work.lane = Lane::Watch;
    true
}

/// Waits for a new entry of the feed on behalf of all waiting requests, for at most one [`ROUND`].
///
/// A request returns to its own work queue if the feed may have something for it, or if its time is over. The others
/// wait for another round.
pub(crate) fn run_round(host: &Host, jobs: &mut [Box<Job<'_>>]) {
    let pause = ROUND_PER_REQUEST * jobs.len() as u32;
    if pause >= Duration::from_millis(1) {
        std::thread::sleep(pause);
    }
    let waits = jobs.iter().filter_map(|job| job.work.awaits.as_deref());
    let Some(furthest_behind) = waits.clone().min_by_key(|wait| wait.after.csn) else { return };
    let time =
        waits.clone().map(|wait| wait.until.saturating_duration_since(Instant::now())).fold(ROUND, Duration::min);
    // The time is rounded down to whole milliseconds. Without the extra millisecond it could end just before a request
    // is due.
    let may_have_entry = host.await_entry(furthest_behind.after, time + Duration::from_millis(1));
    let first_of_keys = waits.filter(|wait| wait.key.is_some()).map(|wait| wait.after).min_by_key(|after| after.csn);
    let changes = first_of_keys.filter(|_| may_have_entry).and_then(|after| KeyChanges::after(host, after));
    let now = Instant::now();
    for job in jobs {
        let Some(wait) = &mut job.work.awaits else { continue };
        let may_have_news = match (&wait.key, &changes) {
            (Some((table, key)), Some(changes)) if changes.reached.timeline == wait.after.timeline => {
                let is_changed = changes.last_change(table, key) > wait.after.csn;
                wait.after.csn = wait.after.csn.max(changes.reached.csn);
                is_changed
            }
            _ => may_have_entry,
        };
        if may_have_news || wait.until <= now {
            job.work.lane = wait.lane;
        }
    }
}

/// The keys that the next page of the feed changes. One page serves all watches, so that a commit of other keys costs
/// a watch no read.
struct KeyChanges {
    tables: FxHashMap<String, TableChanges>,
    /// The end of the page.
    reached: FeedPosition,
}

#[derive(Default)]
struct TableChanges {
    /// The last commit that has changed each key.
    keys: FxHashMap<Vec<u8>, CommitNumber>,
    /// The last commit that has emptied or dropped the table, or 0.
    cleared: CommitNumber,
}

impl KeyChanges {
    /// Returns `None` after a failure. Every watch then reads its key again.
    fn after(host: &Host, position: FeedPosition) -> Option<KeyChanges> {
        let mut follower = host.follower_after(position).ok()?;
        let mut tables = FxHashMap::<String, TableChanges>::default();
        for commit in follower.poll(Duration::ZERO).ok()? {
            for change in commit.changes {
                tables.entry(change.table).or_default().keys.insert(change.key, commit.position.csn);
            }
            if let Some(cleared) = commit.cleared {
                tables.entry(cleared.table).or_default().cleared = commit.position.csn;
            }
        }
        Some(KeyChanges { tables, reached: follower.position() })
    }

    /// The last commit in the page that has changed the key, or 0.
    fn last_change(&self, table: &str, key: &[u8]) -> CommitNumber {
        let Some(table) = self.tables.get(table) else { return CommitNumber(0) };
        table.keys.get(key).copied().unwrap_or_default().max(table.cleared)
    }
}
