//! Begins the transactions whose turn in a [queue](crate::queues) has come.

use std::time::Duration;

use seriatim_engine::Clock;
use seriatim_wal::Storage;

use super::Pipeline;
use crate::transport::network::Network;

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    /// See [`Server::set_reservation_max`](crate::Server::set_reservation_max).
    pub fn set_reservation_max(&mut self, lease_max: Duration) {
        self.handler.lease_max = lease_max;
    }

    /// Returns true if a transaction began.
    pub(super) fn advance_queues(&mut self) -> bool {
        if self.handler.queues.is_empty() {
            return false;
        }
        let (mut queues, counts) = (std::mem::take(&mut self.handler.queues), self.handler.queue_counts.clone());
        let core = self.handler.group_commit.core().clone();
        let (handler, mut has_begun) = (std::cell::RefCell::new(&mut self.handler), false);
        queues.advance(
            (&core, &counts, self.now.monotonic),
            |tx| handler.borrow().group_commit.status(tx),
            |begin, exit| {
                let connection = self.connections.get_mut(&begin.connection)?;
                self.touched.insert(begin.connection);
                handler.borrow_mut().dequeue(connection, begin, exit, self.now).inspect(|_| has_begun = true)
            },
        );
        self.handler.queues = queues;
        has_begun
    }
}
