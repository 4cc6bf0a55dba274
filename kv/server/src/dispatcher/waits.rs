//! Counts the unanswered requests, and keeps those that wait on purpose from using up what other requests need.
//!
//! A process may wait for one key for each of its users. Such requests do not count against its connection's limit of
//! unanswered requests. They have a share of the server's memory instead, and so have the takes of workers.

use seriatim_wire::tables::Failure;

use super::{Dispatcher, PENDING_MAX};
use crate::failure::again;
use crate::job::{Request, Wait, Work};

/// Each kind of wait may take one in this many bytes of the server's buffer.
const WAITS_ONE_IN: usize = 4;
/// The pause of a request that may not wait. Its share is usually full for long, and by thousands of requests.
const REFUSED_PAUSE_MS: u64 = 1_000;

/// The requests that may wait, and have no reply yet.
#[derive(Default)]
pub(super) struct Waits {
    pub requests: usize,
    /// Their memory, for each kind of [`Wait`].
    bytes: [usize; 2],
}

impl Dispatcher<'_> {
    /// Fails if the request's connection has too many unanswered requests.
    #[inline(always)]
    pub(super) fn check_pending(&self, request: &Request<'_>) -> Result<(), Failure> {
        if self.clients[&request.connection].pending < PENDING_MAX {
            return Ok(());
        }
        Err(too_many_pending())
    }

    /// Lets a request wait, unless the requests of its kind have used up their share of the memory.
    pub(super) fn admit_wait(&self, wait: Wait, work: &mut Work<'_>) -> Result<(), Failure> {
        let share = self.limits.buffer_bytes_max / WAITS_ONE_IN;
        if self.waits.bytes[wait as usize] >= share {
            let what = if wait == Wait::Key { "watches" } else { "workers" };
            let why =
                format!("waiting {what} take all of their {share} bytes: raise the table server's setting buffer-mb");
            return Err(again(why).retry_after(REFUSED_PAUSE_MS));
        }
        work.wait = Some(wait);
        Ok(())
    }

    /// Counts a request that is queued, until [`Dispatcher::count_answered`].
    #[inline(always)]
    pub(super) fn count_pending(&mut self, request: &Request<'_>, work: &Work<'_>) {
        let client = self.client(request.connection);
        client.bytes += request.bytes;
        client.pending += usize::from(work.wait.is_none());
        self.bytes += request.bytes;
        match work.wait {
            None => self.pending += 1,
            Some(wait) => {
                self.waits.requests += 1;
                self.waits.bytes[wait as usize] += request.bytes;
            }
        }
    }

    #[inline(always)]
    pub(super) fn count_answered(&mut self, request: &Request<'_>, work: &Work<'_>) {
        if let Some(client) = self.clients.get_mut(&request.connection) {
            client.bytes -= request.bytes;
            client.pending -= usize::from(work.wait.is_none());
        }
        self.bytes -= request.bytes;
        match work.wait {
            None => self.pending -= 1,
            Some(wait) => {
                self.waits.requests -= 1;
                self.waits.bytes[wait as usize] -= request.bytes;
            }
        }
    }
}

#[cold]
fn too_many_pending() -> Failure {
    again(format!("the connection has {PENDING_MAX} requests without a reply, which is the limit"))
}
