//! Async calls on a link.

use std::slice::from_ref;
use std::time::{Duration, Instant};

use seriatim_types::{CommitNumber, Submission, WritePointer};

use crate::connection::call::{Call, Done};
use crate::connection::call_retry::{self, Answer, Caller};
use crate::connection::handle::Handle;
use crate::connection::link::Link;
use crate::error::Error;
use crate::tasks::pending_calls::{Answers, PendingCalls};
use crate::util::clock::Deadline;

/// An async caller: it awaits the reply while the I/O threads use the socket.
pub(crate) struct AsyncCaller<'l>(pub &'l Handle);

/// These make the first attempt themselves, and box the retries. That keeps their futures small, which matters
/// because a thousand tasks spend most of their time on cache misses.
impl AsyncCaller<'_> {
    pub fn ask(self, call: Call<'_>) -> impl Future<Output = Result<Done, Error>> {
        let deadline = self.0.deadline();
        self.ask_until(call, deadline)
    }

    pub async fn ask_until(self, call: Call<'_>, deadline: Deadline) -> Result<Done, Error> {
        let retries =
            match only(PendingCalls::new(self.0.shared_link(), from_ref(&call), deadline.started(), deadline).await) {
                Ok(done) if call_retry::is_final(&done) => return Ok(done),
                first => Box::pin(call_retry::ask(&self, call, deadline, Some(first))),
            };
        retries.await
    }

    pub async fn commit(self, tx: WritePointer, submission: Submission<'_>) -> Result<CommitNumber, Error> {
        let (calls, deadline) = ([Call::Commit(tx, submission)], self.0.deadline());
        let retries = match only(PendingCalls::new(self.0.shared_link(), &calls, deadline.started(), deadline).await) {
            Ok(Done::Outcome(Ok(csn))) => return Ok(csn),
            first => Box::pin(call_retry::commit(&self, tx, submission, None, None, deadline, Some(first))),
        };
        retries.await
    }
}

fn only(mut answers: Answers) -> Answer {
    answers.pop().expect("one call has one answer")
}

impl Caller for AsyncCaller<'_> {
    fn link(&self) -> &Link {
        self.0.link()
    }

    async fn call(&self, call: Call<'_>, deadline: Deadline) -> Answer {
        only(PendingCalls::new(self.0.shared_link(), &[call], Instant::now(), deadline).await)
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    async fn call_all(&self, calls: &[Call<'_>], deadline: Deadline) -> Vec<Answer> {
        PendingCalls::new(self.0.shared_link(), calls, Instant::now(), deadline).await.into_vec()
    }
}
