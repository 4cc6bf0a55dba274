//! Async calls on a link, with tokio timers for their deadlines.

use std::time::Duration;

use seriatim_types::{CommitNumber, Submission, WritePointer};

use crate::connection::call::{Call, Done};
use crate::connection::call_retry::{self, Answer, Caller};
use crate::connection::handle::Handle;
use crate::connection::io_threads::PendingCalls;
use crate::connection::link::Link;
use crate::error::Error;
use crate::util::clock::Deadline;

/// An async caller: it awaits the reply while the I/O threads use the socket.
pub(crate) struct AsyncCaller<'l>(pub &'l Handle);

impl AsyncCaller<'_> {
    pub async fn ask(self, call: Call<'_>) -> Result<Done, Error> {
        call_retry::ask(&self, call, self.0.deadline(), None).await
    }

    pub async fn commit(self, tx: WritePointer, submission: Submission<'_>) -> Result<CommitNumber, Error> {
        call_retry::commit(&self, tx, submission, None, None, self.0.deadline(), None).await
    }
}

impl Caller for AsyncCaller<'_> {
    fn link(&self) -> &Link {
        self.0.link()
    }

    async fn call(&self, call: Call<'_>, deadline: Deadline) -> Answer {
        self.call_all(&[call], deadline).await.pop().expect("one call has one answer")
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    async fn call_all(&self, calls: &[Call<'_>], deadline: Deadline) -> Vec<Answer> {
        let mut pending = PendingCalls::new(self.link(), calls);
        match tokio::time::timeout_at(deadline.at.into(), &mut pending).await {
            Ok(answers) => answers,
            Err(_) => pending.give_up(deadline),
        }
    }
}
