//! Decides which queued requests have to wait for memory before a thread may work on them.

use seriatim_net::port::Port;

use crate::job::Job;
use crate::lanes::Lane;

/// Whether a request has to wait until clients have read earlier replies, so that unread replies do not fill the memory.
///
/// Any request waits while its own connection has too many unread replies. A poll of the change feed, a large read and a
/// call to a store also wait while all connections together have too many, because their replies can be very long.
#[inline]
pub(super) fn awaits_readers(job: &Job<'_>, port: &Port) -> bool {
    let may_be_long = matches!(
        job.work.lane,
        Lane::Poll
            | Lane::Consume
            | Lane::WatchedKey
            | Lane::Take
            | Lane::Store(Some(_))
            | Lane::LargeScan
            | Lane::StoreCall
    );
    port.is_full(job.request.connection) || (may_be_long && port.is_over_limit())
}
