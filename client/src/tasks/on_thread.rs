//! Blocking work for a task, on a thread of its own.
//!
//! The runtime's blocking pool may be full of the program's own work, and would then hold a call beyond its deadline.

use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};

use crate::util::mutex::lock;

/// Fails if no thread can be started. The work goes on if the future is dropped, and can ask whether it is still wanted.
pub(crate) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce(&dyn Fn() -> bool) -> T + Send + 'static,
) -> io::Result<T> {
    let slot = Arc::new(Mutex::new((None, Waker::noop().clone())));
    let filled = Arc::clone(&slot);
    std::thread::Builder::new().name("seriatim-waits".into()).spawn(move || {
        let result = catch_unwind(AssertUnwindSafe(|| work(&|| Arc::strong_count(&filled) > 1)));
        let mut slot = lock(&filled);
        slot.0 = Some(result);
        let task = slot.1.clone();
        drop(slot);
        task.wake();
    })?;
    let result = poll_fn(|context| {
        let mut slot = lock(&slot);
        slot.1.clone_from(context.waker());
        slot.0.take().map_or(Poll::Pending, Poll::Ready)
    });
    Ok(result.await.unwrap_or_else(|panic| resume_unwind(panic)))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::task::Context;

    use super::*;

    #[test]
    fn work_learns_that_its_future_was_dropped() {
        let ((answer, answers), (go_on, asked)) = (mpsc::channel(), mpsc::channel());
        let mut future = Box::pin(on_thread(move |is_wanted| asked.iter().try_for_each(|()| answer.send(is_wanted()))));
        assert!(future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        let is_wanted = || go_on.send(()).is_ok() && answers.recv().unwrap();
        assert!(is_wanted());
        drop(future);
        assert!(!is_wanted());
    }
}
