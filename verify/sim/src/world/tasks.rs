//! A deterministic executor, for production code that is `async` and for the simulated processes around it.
//!
//! Tasks run between the events of the one queue, in the order in which they were woken. A task reaches the world through
//! [`Handle::with`], which takes no virtual time and lets no other task run.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use crate::mutex::lock;
use crate::queue::Event;
use crate::violation::{CheckResult, Violation};
use crate::world::World;

/// The owner of a task. Its tasks end together, at whatever await they have reached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owner {
    /// The simulation: stores, their network, and the operator.
    World,
    /// The transactions, readers and consumers of a client.
    Callers(usize),
    /// The appliers, releasers and collectors of a client.
    Background(usize),
}

/// The tasks of a run.
#[derive(Default)]
pub(crate) struct Tasks {
    /// All but the one that is running.
    waiting: BTreeMap<u64, Task>,
    last: u64,
    woken: Arc<Mutex<VecDeque<u64>>>,
    handle: Handle,
}

struct Task {
    owner: Owner,
    waker: Waker,
    future: Pin<Box<dyn Future<Output = CheckResult>>>,
}

struct TaskWaker(u64, Arc<Mutex<VecDeque<u64>>>);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        lock(&self.1).push_back(self.0);
    }
}

/// What the running task asks of the world. It gets the task's number.
type Action = Box<dyn FnOnce(&mut World, u64)>;

/// A task's access to the world.
#[derive(Clone, Default)]
pub(crate) struct Handle(Rc<RefCell<Vec<Action>>>);

impl Handle {
    pub async fn with<T: 'static>(&self, act: impl FnOnce(&mut World) -> T + 'static) -> T {
        self.ask(|world, _| act(world)).await
    }

    async fn ask<T: 'static>(&self, act: impl FnOnce(&mut World, u64) -> T + 'static) -> T {
        let result = Rc::new(Cell::new(None));
        let sent = result.clone();
        self.0.borrow_mut().push(Box::new(move |world, task| sent.set(Some(act(world, task)))));
        poll_fn(|_| result.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Sleeps for the µs that `draw` returns.
    pub async fn sleep(&self, draw: impl FnOnce(&mut World) -> u64 + 'static) {
        let start = |world: &mut World, task| {
            let at = draw(world) + world.now();
            if at > world.now() {
                world.queue.push(at, Event::Resume { task });
            }
            (world.clock.clone(), at)
        };
        let (clock, at) = self.ask(start).await;
        poll_fn(|_| if clock.now_us() >= at { Poll::Ready(()) } else { Poll::Pending }).await;
    }
}

/// One end of a channel for one value.
pub(crate) struct Slot<T>(Rc<RefCell<(Option<T>, Option<Waker>)>>);

impl<T> Slot<T> {
    pub fn pair() -> (Slot<T>, Slot<T>) {
        let shared = Rc::new(RefCell::new((None, None)));
        (Slot(shared.clone()), Slot(shared))
    }

    pub fn send(self, value: T) {
        self.0.borrow_mut().0 = Some(value);
    }

    /// `None` if the other end was dropped without a value.
    pub async fn receive(self) -> Option<T> {
        poll_fn(|context| {
            if Rc::strong_count(&self.0) == 1 {
                return Poll::Ready(self.0.borrow_mut().0.take());
            }
            self.0.borrow_mut().1 = Some(context.waker().clone());
            Poll::Pending
        })
        .await
    }
}

impl<T> Drop for Slot<T> {
    fn drop(&mut self) {
        self.0.borrow_mut().1.take().into_iter().for_each(Waker::wake);
    }
}

impl Tasks {
    pub fn spawn<F: Future<Output = CheckResult> + 'static>(&mut self, owner: Owner, start: impl FnOnce(Handle) -> F) {
        self.last += 1;
        let waker = Waker::from(Arc::new(TaskWaker(self.last, self.woken.clone())));
        waker.wake_by_ref();
        self.waiting.insert(self.last, Task { owner, waker, future: Box::pin(start(self.handle.clone())) });
    }

    pub fn wake(&self, task: u64) {
        self.waiting.get(&task).into_iter().for_each(|task| task.waker.wake_by_ref());
    }

    /// Ends an owner's tasks, except the one that is running.
    pub fn end(&mut self, owner: Owner) {
        self.waiting.retain(|_, task| task.owner != owner);
    }

    pub fn has(&self, owner: Owner) -> bool {
        self.waiting.values().any(|task| task.owner == owner)
    }

    fn next_woken(&self) -> Option<u64> {
        lock(&self.woken).pop_front()
    }
}

impl World {
    /// Runs the woken tasks until all wait.
    pub fn run_tasks(&mut self) -> CheckResult {
        while let Some(number) = self.tasks.next_woken() {
            let Some(mut task) = self.tasks.waiting.remove(&number) else { continue };
            if !self.run_task(number, &mut task)? {
                self.tasks.waiting.insert(number, task);
            }
        }
        Ok(())
    }

    /// Returns true if the task has ended.
    fn run_task(&mut self, number: u64, task: &mut Task) -> Result<bool, Violation> {
        loop {
            if let Poll::Ready(checked) = task.future.as_mut().poll(&mut Context::from_waker(&task.waker)) {
                return checked.map(|()| true);
            }
            let actions = self.tasks.handle.0.take();
            if actions.is_empty() {
                return Ok(false);
            }
            actions.into_iter().for_each(|act| act(self, number));
        }
    }
}
