//! Calls that a task makes through a client's session. Each takes a worker for its duration, and so is sent, timed and checked
//! like any other.

use seriatim_core::feed::{FeedId, FeedRequest};

use super::Worker;
use crate::call::CallResult;
use crate::job::Job;
use crate::world::World;
use crate::world::tasks::Slot;

/// What a call carries beyond its job.
pub(crate) enum Payload {
    Nothing,
    Request(FeedRequest),
    /// The last piece of a commit's writes, and the number of staged pieces.
    Writes(FeedId, u32, Vec<u8>),
}

impl Payload {
    pub fn request(&self) -> Option<&FeedRequest> {
        if let Payload::Request(request) = self { Some(request) } else { None }
    }
}

/// A call whose result goes to a task.
pub(crate) struct TaskCall {
    pub payload: Payload,
    result: Slot<CallResult>,
}

impl World {
    /// Sends the first call of a job. There is no result after a timeout or a lost connection.
    pub fn call_for_task(&mut self, client: usize, job: Job, payload: Payload) -> Slot<CallResult> {
        let workers = &mut self.clients[client].workers;
        let worker = workers.iter().position(Worker::is_idle).unwrap_or_else(|| {
            workers.push(Worker::default());
            workers.len() - 1
        });
        let ((result, receiver), call) = (Slot::pair(), job.first_call);
        self.next_step(client, worker);
        let state = self.worker(client, worker);
        (state.job, state.task) = (Some(job), Some(TaskCall { payload, result }));
        self.start_call(client, worker, call);
        receiver
    }

    /// Frees the worker of a task's call.
    pub(super) fn end_task_call(&mut self, client: usize, worker: usize, result: Option<CallResult>) {
        if let Some((call, result)) = self.worker(client, worker).task.take().zip(result) {
            call.result.send(result);
        }
        self.next_step(client, worker);
        self.worker(client, worker).job = None;
    }
}
