//! The async client and its callers' runtimes: shared wake-ups and timers, and runtimes that stall or end.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, ThreadId};
use std::time::Duration;

use crate::support::*;
use seriatim_client::{AsyncClient, AsyncTx, ClientOptions, Error};
use seriatim_core::{Status, WritePointer};
use seriatim_kit::{ALWAYS, ScriptedServer, Verdict, wait_until};
use seriatim_wire::Op;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

const TASKS: usize = 16;

/// It has one thread, and no I/O driver.
fn small_runtime() -> Runtime {
    Builder::new_current_thread().enable_time().build().unwrap()
}

/// A server, a client whose calls never time out, and a runtime on which the client's waking task waits.
fn started() -> (ScriptedServer, AsyncClient, Runtime) {
    let (server, client) = connected_with(ClientOptions { request_timeout: Duration::MAX, ..Default::default() });
    let (client, runtime) = (AsyncClient::sharing(client).unwrap(), small_runtime());
    let tasks = spawn_unanswered(&server, &client, &runtime, |client| async move { client.snapshot().await.is_ok() });
    server.resume();
    assert_eq!(join(&runtime, tasks), [true; TASKS]);
    runtime.block_on(tokio::task::yield_now());
    (server, client, runtime)
}

/// Pauses the server, and runs new tasks until each has made a call. They are then answered together.
fn spawn_unanswered<F: Future<Output: Send> + Send + 'static>(
    server: &ScriptedServer,
    client: &AsyncClient,
    runtime: &Runtime,
    work: impl Fn(AsyncClient) -> F,
) -> Vec<JoinHandle<F::Output>> {
    server.pause();
    let before = client.blocking().in_flight();
    let tasks = (0..TASKS).map(|_| runtime.spawn(work(client.clone()))).collect();
    run_until(runtime, "all have asked", || client.blocking().in_flight() == before + TASKS);
    tasks
}

fn run_until(runtime: &Runtime, what: &str, is_reached: impl Fn() -> bool) {
    wait_until(what, || {
        runtime.block_on(tokio::task::yield_now());
        is_reached()
    });
}

fn join<T>(runtime: &Runtime, tasks: Vec<JoinHandle<T>>) -> Vec<T> {
    run_until(runtime, "all have finished", || tasks.iter().all(JoinHandle::is_finished));
    tasks.into_iter().map(|task| runtime.block_on(task).unwrap()).collect()
}

/// A waker that records the thread that calls it, and passes the call on.
struct Recorder {
    thread: Mutex<Option<ThreadId>>,
    task: Waker,
}

impl Recorder {
    fn new(task: &Waker) -> Arc<Recorder> {
        Arc::new(Recorder { thread: Mutex::default(), task: task.clone() })
    }

    fn poll<F: Future + ?Sized>(self: &Arc<Self>, future: Pin<&mut F>) -> Poll<F::Output> {
        future.poll(&mut Context::from_waker(&Arc::clone(self).into()))
    }

    fn woken_by(&self) -> Option<ThreadId> {
        *self.thread.lock().unwrap()
    }
}

impl Wake for Recorder {
    fn wake(self: Arc<Self>) {
        *self.thread.lock().unwrap() = Some(thread::current().id());
        self.task.wake_by_ref();
    }
}

async fn commit_one(client: AsyncClient) -> WritePointer {
    client.run(async |tx: AsyncTx| Ok::<_, Error>((tx.id(), changes()))).await.unwrap()
}

fn assert_committed(server: &ScriptedServer, transactions: Vec<WritePointer>) {
    assert!(transactions.into_iter().all(|tx| matches!(server.sequencer.status(tx), Status::Committed(_))));
}

/// A busy machine can make the client bypass the runtime, so the test waits for one good round.
#[test]
fn tasks_of_one_reply_are_woken_inside_their_runtime() {
    let (server, client, runtime) = started();
    wait_until("the runtime's thread wakes all tasks", || {
        let tasks = spawn_unanswered(&server, &client, &runtime, |client| async move {
            let recorder = poll_fn(|context| Poll::Ready(Recorder::new(context.waker()))).await;
            let mut call = pin!(client.snapshot());
            poll_fn(|_| recorder.poll(call.as_mut())).await.unwrap();
            recorder.woken_by()
        });
        server.resume();
        join(&runtime, tasks) == [Some(thread::current().id()); TASKS]
    });
}

#[test]
fn futures_are_woken_although_their_runtime_never_runs() {
    for is_shut_down in [false, true] {
        let (server, client, runtime) = started();
        server.pause();
        let mut calls = [(); TASKS].map(|()| (Box::pin(client.snapshot()), Recorder::new(Waker::noop())));
        let entered = runtime.enter();
        assert!(calls.iter_mut().all(|(call, recorder)| recorder.poll(call.as_mut()).is_pending()));
        drop(entered);
        server.resume();
        client.blocking().ping().unwrap();
        let _kept = (!is_shut_down).then_some(runtime);
        wait_until("all are woken", || calls.iter().all(|(_, recorder)| recorder.woken_by().is_some()));
        assert!(calls.iter_mut().all(|(call, recorder)| matches!(recorder.poll(call.as_mut()), Poll::Ready(Ok(_)))));
    }
}

#[test]
fn call_is_sent_although_its_task_then_blocks_the_runtime() {
    let (server, client, runtime) = started();
    let tasks = spawn_unanswered(&server, &client, &runtime, |client| {
        let sequencer = Arc::clone(&server.sequencer);
        async move {
            let (tx, changes) = (client.begin(SHORT).await.unwrap(), changes());
            assert!(pin!(tx.commit(&changes)).poll(&mut Context::from_waker(Waker::noop())).is_pending());
            wait_until("it has committed", || matches!(sequencer.status(tx.id()), Status::Committed(_)));
            client.blocking().ping().unwrap();
        }
    });
    server.resume();
    join(&runtime, tasks);
}

#[test]
fn runtime_that_stalls_or_ends_holds_up_no_other() {
    let (server, client, stalled) = started();
    let (ended, running) = (small_runtime(), small_runtime());
    let [late, _cancelled, tasks] =
        [&stalled, &ended, &running].map(|runtime| spawn_unanswered(&server, &client, runtime, commit_one));
    drop(ended);
    server.resume();
    assert_committed(&server, join(&running, tasks));
    assert_committed(&server, join(&stalled, late));
    wait_until("all have ended", || server.sequencer.unended().is_empty());
    assert_eq!(server.connections(), 1);
}

#[test]
fn cancelled_tasks_leave_the_others_of_their_reply_alone() {
    let (server, client, runtime) = started();
    let mut tasks = spawn_unanswered(&server, &client, &runtime, commit_one);
    server.resume();
    // The begins are answered before the ping, and no task has run since.
    client.blocking().ping().unwrap();
    tasks.drain(..TASKS / 2).for_each(|task| task.abort());
    assert_committed(&server, join(&runtime, tasks));
    run_until(&runtime, "all have ended", || server.sequencer.unended().is_empty());
}

#[test]
fn each_call_times_out_at_its_own_deadline() {
    let (server, client, runtime) = started();
    let patient = spawn_unanswered(&server, &client, &runtime, commit_one);
    let hasty = [40, 20].map(|ms| {
        let (timeout, client) = (Duration::from_millis(ms), client.clone());
        runtime.spawn(async move {
            let asked = std::time::Instant::now();
            let error = client.with_request_timeout(timeout).snapshot().await.unwrap_err();
            matches!(error, Error::TimedOut { after, sent: true } if after == timeout) && asked.elapsed() >= timeout
        })
    });
    assert_eq!(join(&runtime, hasty.into()), [true; 2]);
    server.resume();
    assert_committed(&server, join(&runtime, patient));
}

#[test]
fn call_times_out_while_it_waits_for_a_connection() {
    let (server, client) = connected_with(ClientOptions { connect_timeout: Duration::MAX, ..Default::default() });
    server.on(Op::Hello, ALWAYS, Verdict::Done);
    server.restart();
    let (client, runtime) = (AsyncClient::sharing(client).unwrap(), small_runtime());
    let hasty = client.with_request_timeout(Duration::from_millis(20));
    let call = runtime.spawn(async move { hasty.snapshot().await.is_err() });
    assert_eq!(join(&runtime, vec![call]), [true]);
}

#[test]
fn dropped_client_leaves_no_task_on_the_runtime() {
    let (server, client, runtime) = started();
    assert_eq!(runtime.metrics().num_alive_tasks(), 1);
    drop(client);
    run_until(&runtime, "the waking task has ended", || runtime.metrics().num_alive_tasks() == 0);
    wait_until("the connection has ended", || server.disconnects() == 1);
}
