//! The feed of a load whose commits carry writes. No store is involved: a thread releases the entries unread.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use seriatim_core::StoreName;
use seriatim_core::feed::{FeedId, FeedPosition, FeedReply, FeedRequest, Release};

use crate::blocking_connection::BlockingConnection;
use crate::connection::recorded::STORE;
use crate::error::Error;
use crate::target::Target;

/// All loads share one feed, which stays behind empty: only an admin could remove one.
pub(crate) const FEED: FeedId = FeedId(u64::from_be_bytes(*b"\0\0\0bench"));
/// The interval between two looks at the tail.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// The size from which the tail is released. A release is logged, so a light load should see few.
const RELEASE_BYTES: u64 = 1 << 20;

/// Creates the feed, and keeps its tail short while `load` runs. Returns the load's result, and that of the releases.
pub(crate) fn with_releases<T>(target: &Target, load: impl FnOnce() -> T) -> Result<(T, Result<(), Error>), Error> {
    let mut connection = BlockingConnection::connect(target)?;
    connection.feed(&FeedRequest::Create { feed: FEED, stores: vec![holder()] })?;
    let (running, ended) = mpsc::channel::<()>();
    Ok(thread::scope(|scope| {
        let releases = scope.spawn(move || {
            while ended.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
                release(&mut connection, RELEASE_BYTES)?;
            }
            release(&mut connection, 1)
        });
        let result = load();
        drop(running);
        (result, releases.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    }))
}

/// Releases the whole tail, if it has at least this size.
fn release(connection: &mut BlockingConnection, bytes_min: u64) -> Result<(), Error> {
    let FeedReply::Feeds(feeds) = connection.feed(&FeedRequest::List(Some(FEED)))? else { return Err(Error::Closed) };
    for feed in feeds.iter().filter(|feed| feed.bytes >= bytes_min) {
        let to = FeedPosition { timeline: feed.timeline, csn: feed.last };
        connection.feed(&FeedRequest::Release(Release {
            feed: FEED,
            holder: holder(),
            to,
            replicas: 0,
            confirmed: 0,
            map: 0,
        }))?;
    }
    Ok(())
}

fn holder() -> StoreName {
    StoreName::new(STORE).expect("a short name")
}
