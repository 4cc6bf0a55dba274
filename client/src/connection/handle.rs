//! A reference to the shared connection, with the time limit for the calls that are made through it.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use seriatim_types::{BeginOptions, ChangeId, ChangeSet, CommitNumber, Submission, WritePointer};
use seriatim_wire::Queue;

use crate::connection::call::{Call, Declared, Done};
use crate::connection::call_retry::{self, poll_once};
use crate::connection::shared::SharedConnection;
use crate::error::Error;
use crate::util::clock::{Deadline, finite};

/// What a client, a transaction or a pipeline holds of its connection. A clone has a time limit of its own.
#[derive(Debug)]
pub(crate) struct Handle {
    shared: Arc<SharedConnection>,
    /// Relaxed: it guards no other memory.
    timeout_ns: AtomicU64,
    /// The stores of its transactions are registered.
    pub is_registered: bool,
}

impl Handle {
    /// A handle with the request timeout of the connection's options.
    pub fn new(shared: Arc<SharedConnection>) -> Handle {
        let handle = Handle { shared, timeout_ns: 0.into(), is_registered: false };
        handle.set_timeout(handle.link().options().request_timeout);
        handle
    }

    pub fn timeout(&self) -> Duration {
        Duration::from_nanos(self.timeout_ns.load(Ordering::Relaxed))
    }

    pub fn set_timeout(&self, timeout: Duration) {
        self.timeout_ns.store(finite(timeout).as_nanos() as u64, Ordering::Relaxed);
    }

    /// The deadline of a call that starts now.
    pub fn deadline(&self) -> Deadline {
        Deadline::after(self.timeout())
    }

    pub fn declare(&self, options: BeginOptions) -> Declared {
        Declared(options, self.is_registered || self.has_named_store())
    }

    /// The queue for a begin with these options, which ends well before the call or its connection times out.
    pub fn queue(&self, id: ChangeId, options: &BeginOptions) -> Queue {
        Queue { id, wait_ms: u128::from(options.queue_wait_ms()).min(self.wait_max().as_millis()) as u32 }
    }

    /// The longest time for which a request may ask the server to keep its reply back.
    pub fn wait_max(&self) -> Duration {
        self.timeout().min(self.link().reply_timeout().unwrap_or(Duration::MAX)) / 2
    }

    /// The blocking form of [`call_retry::ask`].
    pub fn ask(&self, call: Call<'_>) -> Result<Done, Error> {
        self.ask_until(call, self.deadline())
    }

    /// The blocking form of [`call_retry::commit`].
    pub fn commit<'c>(
        &self,
        tx: WritePointer,
        submission: Submission<'c>,
        changes: Option<&'c ChangeSet>,
    ) -> Result<CommitNumber, Error> {
        poll_once(call_retry::commit(self.link(), tx, submission, None, changes, self.deadline(), None))
    }
}

impl Clone for Handle {
    fn clone(&self) -> Handle {
        Handle {
            shared: Arc::clone(&self.shared),
            timeout_ns: self.timeout_ns.load(Ordering::Relaxed).into(),
            is_registered: self.is_registered,
        }
    }
}

impl Deref for Handle {
    type Target = SharedConnection;

    fn deref(&self) -> &SharedConnection {
        &self.shared
    }
}
