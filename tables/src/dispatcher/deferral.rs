//! Decides which queued requests have to wait for memory before a thread may work on them.

use seriatim_net::port::Port;

use super::Dispatcher;
use crate::job::Job;
use crate::lanes::Lane;

/// No further large job is leased while the uncommitted leases of such jobs exceed one in this many bytes of the buffer.
const LEASED_ONE_IN: usize = 4;

impl Dispatcher<'_> {
    #[inline]
    pub(super) fn must_wait(&self, job: &Job<'_>, port: &Port) -> bool {
        awaits_readers(job, port) || self.awaits_leases(job)
    }

    /// A transaction that has a large lease already does not wait, because it would wait for its own commit.
    fn awaits_leases(&self, job: &Job<'_>) -> bool {
        job.work.lane == Lane::LargeLease
            && self.leased_bytes > self.limits.buffer_bytes_max / LEASED_ONE_IN
            && job.work.held.as_ref().is_some_and(|held| held.leased_bytes() == 0)
    }
}

/// Whether a request has to wait until clients have read earlier replies, so that unread replies do not fill the memory.
///
/// Any request waits while its own connection has too many unread replies. A poll of the change feed, a large read and a
/// call to a store also wait while all connections together have too many, because their replies can be very long.
fn awaits_readers(job: &Job<'_>, port: &Port) -> bool {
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
