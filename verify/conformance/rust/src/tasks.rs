//! Runs the future of a step on the step's thread, until it is ready or stopped.

use std::pin::{Pin, pin};
use std::task::Poll;

use tokio::runtime::Runtime;
use tokio::sync::oneshot;

use crate::failure::Failed;

/// Ready once its sender is dropped.
pub type Stop = oneshot::Receiver<()>;

pub struct Tasks<'r> {
    pub runtime: &'r Runtime,
    pub stop: Option<Stop>,
}

impl Tasks<'_> {
    /// Drops the future if the step is stopped.
    pub fn run<F: Future>(mut self, future: F) -> Result<F::Output, Failed> {
        let mut future = pin!(future);
        self.runtime.block_on(std::future::poll_fn(|context| match (future.as_mut().poll(context), &mut self.stop) {
            (Poll::Pending, Some(stop)) => Pin::new(stop).poll(context).map(|_| Err(Failed::cancelled())),
            (polled, _) => polled.map(Ok),
        }))
    }
}
