//! The async client: calls, timeouts, cancellation, and sharing a connection with blocking callers.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::Duration;

use crate::support::*;
use seriatim_client::{AsyncClient, AsyncTx, Cause, ClientOptions, Error, Outcome, Retries};
use seriatim_core::*;
use seriatim_kit::{ALWAYS, ScriptedServer, Verdict, wait_until};
use seriatim_wire::*;
use tokio::runtime::Runtime;

/// Polls a future at most `polls` times, then drops it. Returns its output if it finished.
fn cancel_after<F: Future>(future: F, polls: u32) -> Option<F::Output> {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let mut future = pin!(future);
    for _ in 0..polls {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(output);
        }
        std::thread::park();
    }
    None
}

#[test]
fn every_call_gets_its_own_answer() {
    for server in [ScriptedServer::tcp(), ScriptedServer::unix()] {
        Runtime::new().unwrap().block_on(async {
            let client = AsyncClient::connect(server.address(), ClientOptions::default()).await.unwrap();
            let one = client.begin(SHORT).await.unwrap();
            let two = client.begin_as(SHORT, "two").await.unwrap();
            assert!(one.id() < two.id());
            assert!(one.is_visible(one.id()) && !one.is_visible(two.id()) && !two.is_visible(one.id()));
            assert_eq!(client.status(one.id()).await.unwrap(), Status::Open);
            assert_eq!(one.commit(&changes()).await.unwrap(), CommitNumber(1));
            assert!(client.snapshot().await.unwrap().is_visible(one.id()).unwrap());
            assert_eq!(two.abort().await.unwrap(), Status::Aborted);
            let three = client.begin(SHORT).await.unwrap();
            assert!(three.invalidate().await.unwrap() && !client.invalidate(three.id()).await.unwrap());
            let four = client.begin(SHORT).await.unwrap().leave_open();
            assert_eq!(client.settle(four).await.unwrap(), Status::Invalid(InvalidCause::Settled));
            let block = client.timestamps(10).await.unwrap();
            assert!(block.count == 10 && block.first > four);
            let again = one.commit(&changes()).await.unwrap_err();
            assert_eq!(again.outcome(), Outcome::Committed(CommitNumber(1)));
        });
        assert_eq!(server.connections(), 1);
    }
}

#[test]
fn many_tasks_share_one_connection_and_its_frames() {
    const TASKS: usize = 200;
    let (server, client, runtime) = connected_async();
    let pointers: BTreeSet<WritePointer> = runtime.block_on(async {
        // Nothing is read until all have asked.
        server.pause();
        let tasks: Vec<_> = (0..TASKS)
            .map(|_| {
                let client = client.clone();
                tokio::spawn(async move {
                    let tx = client.begin(SHORT).await.unwrap();
                    tx.commit(&changes()).await.unwrap();
                    tx.id()
                })
            })
            .collect();
        wait_until("all have asked", || client.blocking().in_flight() == TASKS);
        server.resume();
        let mut pointers = BTreeSet::new();
        for task in tasks {
            pointers.insert(task.await.unwrap());
        }
        assert_eq!(client.blocking().in_flight(), 0);
        pointers
    });
    assert_eq!(pointers.len(), TASKS);
    assert!(pointers.iter().all(|tx| matches!(server.sequencer.status(*tx), Status::Committed(_))));
    assert_eq!(server.connections(), 1);
    let begins = server.count(Op::Begin);
    // The batch size depends on the machine's load.
    assert!(begins < TASKS, "{TASKS} begins came in {begins} frames");
}

#[test]
fn run_is_spawnable_and_retries_conflicts() {
    let (server, client, runtime) = connected_async();
    let (cloned, sequencer) = (client.clone(), Arc::clone(&server.sequencer));
    let task = runtime.spawn(async move {
        let lose_twice = async |tx: AsyncTx| {
            let changes = changes();
            if sequencer.begun().len() <= 2 {
                sequencer.another_commits(&changes, None);
            }
            Ok::<_, Error>((tx.write_pointer(), changes))
        };
        cloned.run(lose_twice).await
    });
    let (committed, attempts) = (runtime.block_on(task).unwrap().unwrap(), server.sequencer.begun());
    assert!(matches!(server.sequencer.status(committed), Status::Committed(_)));
    assert_eq!(attempts.len(), 3);
    // The losers reported no rollback, so they become invalid.
    wait_until("the losers have ended", || attempts[..2].iter().all(|tx| server.sequencer.status(*tx) == ASKED));
    runtime.block_on(async {
        let own = client.run(async |_| Err::<((), ChangeSet), _>(Error::QueueFull { max: 0 })).await;
        assert!(matches!(own, Err(Error::QueueFull { max: 0 })), "what the closure fails with is not run again");
        server.on(Op::Begin, ALWAYS, Verdict::Overloaded(Full::OpenTransactions));
        let retries = Retries::fixed(3, Duration::ZERO).on_retryable();
        let full = client.run_with(SHORT, retries, async |_| Ok::<_, Error>(((), changes()))).await;
        assert!(matches!(full, Err(Error::Begin(BeginError::Overloaded(_)))));
    });
    assert_eq!(server.count(Op::Begin), 3 + 1 + 4);
}

#[test]
fn drop_aborts_only_if_nothing_was_written() {
    let (server, client, runtime) = connected_async();
    runtime.block_on(async {
        for (options, dirty, ended) in
            [(SHORT, false, Status::Aborted), (SHORT, true, ASKED), (DEFERRED, true, Status::Aborted)]
        {
            let tx = client.begin(options).await.unwrap();
            let (id, clone) = (tx.id(), tx.clone());
            if dirty {
                tx.write_pointer();
            }
            drop(tx);
            assert_eq!(client.status(id).await.unwrap(), Status::Open, "a clone is left");
            drop(clone);
            assert!(client.blocking().flush(Duration::from_secs(30)));
            assert_eq!(server.sequencer.status(id), ended);
        }
    });
}

#[test]
fn cancellation_at_any_await_leaves_nothing_open() {
    let (server, client, runtime) = connected_async();
    let _entered = runtime.enter();
    let mut polls = 0;
    loop {
        let work = async {
            let tx = client.begin(SHORT).await?;
            tx.checkpoint().await.ok();
            tx.can_commit(&changes()).await.ok();
            client.run(async |_: AsyncTx| Ok::<_, Error>(((), changes()))).await?;
            tx.commit(&changes()).await
        };
        let done = cancel_after(work, polls);
        // The ping's reply follows all earlier replies.
        client.blocking().ping().unwrap();
        wait_until("all have ended", || client.blocking().in_flight() == 0 && server.sequencer.unended().is_empty());
        if let Some(done) = done {
            done.unwrap();
            break;
        }
        polls += 1;
    }
    assert!(polls >= 6, "only {polls} awaits");
}

#[test]
fn cancelled_begin_is_aborted() {
    let (server, client, runtime) = connected_async();
    let _entered = runtime.enter();
    server.pause();
    let mut context = Context::from_waker(Waker::noop());
    for _ in 0..10 {
        assert!(pin!(client.begin(SHORT)).poll(&mut context).is_pending());
    }
    assert_eq!(client.blocking().in_flight(), 0);
    server.resume();
    let is_aborted = |tx: &WritePointer| server.sequencer.status(*tx) == Status::Aborted;
    wait_until("ten have ended", || server.sequencer.begun().into_iter().filter(is_aborted).count() == 10);
    // Cancel after the reply has arrived.
    let mut begin = Box::pin(client.begin(SHORT));
    assert!(begin.as_mut().poll(&mut context).is_pending());
    wait_until("it has begun", || server.sequencer.unended().len() == 1);
    runtime.block_on(client.status(WritePointer(1))).unwrap();
    drop(begin);
    wait_until("it has ended", || server.sequencer.unended().is_empty());
}

#[test]
fn commits_happen_once_under_loss_and_duplication() {
    const TASKS: u64 = 16;
    const EACH: u64 = 25;
    for seed in 1..=4u64 {
        let server = lossy(seed, 10, 2);
        Runtime::new().unwrap().block_on(async {
            let options = ClientOptions { attempts_max: 1_000, ..ClientOptions::default() };
            let client = AsyncClient::connect(server.address(), options).await.unwrap();
            let tasks: Vec<_> = (0..TASKS)
                .map(|_| {
                    let client = client.clone();
                    tokio::spawn(async move {
                        let mut committed = Vec::new();
                        for round in 0..EACH {
                            if round % 2 == 0 {
                                // `run` reports a duplicate commit as success.
                                let tx = client.run(async |tx| Ok::<_, Error>((tx.id(), changes()))).await.unwrap();
                                committed.push((tx, None));
                                continue;
                            }
                            let tx = client.begin(SHORT).await.unwrap();
                            let csn = match tx.commit(&changes()).await {
                                Ok(csn) => csn,
                                Err(error) => match error.outcome() {
                                    Outcome::Committed(csn) => csn,
                                    other => panic!("seed {seed}: {other:?}: {error:?}"),
                                },
                            };
                            committed.push((tx.id(), Some(csn)));
                        }
                        committed
                    })
                })
                .collect();
            for task in tasks {
                for (tx, csn) in task.await.unwrap() {
                    match server.sequencer.status(tx) {
                        Status::Committed(decided) => assert_eq!(csn.unwrap_or(decided), decided, "seed {seed}"),
                        other => panic!("seed {seed}: {tx} is said to have committed, and is {other:?}"),
                    }
                }
            }
        });
        let csn = server.sequencer.snapshot().csn;
        assert_eq!(csn, CommitNumber(TASKS * EACH), "seed {seed}: one commit each");
    }
}

#[test]
fn calls_and_open_transactions_survive_restarts() {
    let (server, client, runtime) = connected_async();
    runtime.block_on(async {
        let open = client.begin(SHORT).await.unwrap();
        for round in 0..20 {
            server.pause();
            let tasks: Vec<_> = (0..8)
                .map(|_| {
                    let client = client.clone();
                    tokio::spawn(async move { client.run(async |tx| Ok::<_, Error>((tx.id(), changes()))).await })
                })
                .collect();
            wait_until("all have asked", || client.blocking().in_flight() == 8);
            server.restart();
            server.resume();
            for task in tasks {
                let tx = task.await.unwrap().unwrap();
                assert!(matches!(server.sequencer.status(tx), Status::Committed(_)), "round {round}");
            }
        }
        open.commit(&changes()).await.unwrap();
    });
}

#[test]
fn dead_and_silent_servers_give_typed_errors() {
    let server = ScriptedServer::tcp();
    let options = ClientOptions { request_timeout: Duration::from_millis(100), attempts_max: 3, ..Default::default() };
    Runtime::new().unwrap().block_on(async {
        let client = AsyncClient::connect(server.address(), options).await.unwrap();
        let tx = client.begin(SHORT).await.unwrap();
        server.script_all(|call| if call.op == Op::Hello { Verdict::Serve } else { Verdict::Done });
        let silent = client.status(tx.id()).await.unwrap_err();
        assert!(matches!(silent, Error::TimedOut { sent: true, .. }), "{silent:?}");
        let unknown = tx.commit(&changes()).await.unwrap_err();
        assert!(matches!(unknown, Error::Unknown { cause: Cause::Silent, .. }), "{unknown:?}");
        server.stop();
        let gone = client.begin(SHORT).await.unwrap_err();
        assert!(matches!(gone, Error::Connect { .. } | Error::Lost(_)) && gone.is_retryable(), "{gone:?}");
        let refused = AsyncClient::connect(server.address(), ClientOptions::default()).await.unwrap_err();
        assert!(matches!(refused, Error::Connect { .. }));
    });
}

/// Roles pass between blocking callers and I/O threads. A missed handover would show as a timeout.
#[test]
fn threads_and_tasks_never_miss_a_role_handover() {
    let server = ScriptedServer::unix();
    let runtime = Runtime::new().unwrap();
    let options = ClientOptions { request_timeout: Duration::from_secs(10), ..ClientOptions::default() };
    let client = runtime.block_on(AsyncClient::connect(server.address(), options)).unwrap();
    std::thread::scope(|scope| {
        for _ in 0..2 {
            let blocking = client.blocking();
            scope.spawn(move || {
                for _ in 0..500 {
                    blocking.begin(SHORT).unwrap().commit(&changes()).unwrap();
                    blocking.ping().unwrap();
                }
            });
        }
        let tasks: Vec<_> = (0..3)
            .map(|_| {
                let client = client.clone();
                runtime.spawn(async move {
                    for _ in 0..500 {
                        client.begin(SHORT).await.unwrap().commit(&changes()).await.unwrap();
                        drop(client.begin(SHORT).await.unwrap());
                    }
                })
            })
            .collect();
        tasks.into_iter().for_each(|task| runtime.block_on(task).unwrap());
    });
    assert!(client.blocking().flush(Duration::from_secs(10)));
    assert_eq!(server.sequencer.unended().len(), 0);
    assert_eq!(server.connections(), 1);
}

#[test]
fn pipeline_shares_frames_and_resends_lost_commits() {
    let (server, client, runtime) = connected_async();
    server.on(Op::Commit, 1, Verdict::ServeAndClose);
    runtime.block_on(async {
        let mut begins = client.pipeline();
        (0..50).for_each(|_| begins.begin(SHORT));
        let begun: Vec<AsyncTx> = begins.send().await.begun.into_iter().map(Result::unwrap).collect();
        let (changes, mut commits) = ([(); 50].map(|()| changes()), client.pipeline());
        begun.iter().zip(&changes).for_each(|(tx, changes)| commits.commit(tx, changes));
        for (tx, outcome) in begun.iter().zip(commits.send().await.committed) {
            assert_eq!(server.sequencer.status(tx.id()), Status::Committed(outcome.unwrap()));
        }
    });
    assert_eq!(server.sequencer.snapshot().csn, CommitNumber(50));
    assert!(begin_sizes(&server).contains(&50) && commit_sizes(&server).contains(&50), "fifty share a frame");
}

#[test]
fn cancelled_pipeline_leaves_nothing_open() {
    let (server, client, runtime) = connected_async();
    let _entered = runtime.enter();
    for polls in 0.. {
        let mut pipeline = client.pipeline();
        (0..20).for_each(|_| pipeline.begin(SHORT));
        let done = cancel_after(pipeline.send(), polls).is_some();
        client.blocking().ping().unwrap();
        wait_until("all have ended", || client.blocking().in_flight() == 0 && server.sequencer.unended().is_empty());
        if done {
            break;
        }
    }
}

#[test]
fn cached_timestamps_increase_with_few_requests() {
    const EACH: usize = 5_000;
    let (server, client, runtime) = connected_async();
    let ascending = |numbers: Vec<WritePointer>| {
        assert!(numbers.windows(2).all(|pair| pair[0] < pair[1]));
        numbers
    };
    let tasks: Vec<_> = (0..4)
        .map(|_| {
            let client = client.clone();
            runtime.spawn(async move {
                let mut numbers = Vec::new();
                for _ in 0..EACH {
                    numbers.push(client.timestamp().await.unwrap());
                }
                numbers
            })
        })
        .collect();
    let numbers = (0..EACH).map(|at| {
        if at % 1_000 == 0 {
            server.restart();
        }
        client.blocking().timestamp().unwrap()
    });
    let mut all = ascending(numbers.collect());
    for task in tasks {
        all.extend(ascending(runtime.block_on(task).unwrap()));
    }
    all.sort();
    all.dedup();
    assert_eq!(all.len(), 5 * EACH, "none was handed out twice");
    let asked = server.count(Op::Timestamps);
    assert!(asked < EACH / 10, "{asked} questions for {} numbers", 5 * EACH);
}

#[test]
fn last_drop_ends_transactions_then_disconnects() {
    let (server, client, runtime) = connected_async();
    let tx = runtime.block_on(client.begin(SHORT)).unwrap();
    let id = tx.write_pointer();
    drop(client);
    assert_eq!(server.disconnects(), 0, "a transaction holds its client");
    drop(tx);
    wait_until("the connection has ended", || server.disconnects() == 1);
    assert_eq!(server.sequencer.status(id), ASKED);
}

#[test]
fn cancelled_calls_still_time_out_a_dead_connection() {
    let server = ScriptedServer::tcp();
    server.script(Op::Snapshot, ALWAYS, |call| if call.connection == 1 { Verdict::Done } else { Verdict::Serve });
    let runtime = Runtime::new().unwrap();
    let options = ClientOptions { request_timeout: Duration::from_millis(200), ..ClientOptions::default() };
    let client = runtime.block_on(AsyncClient::connect(server.address(), options)).unwrap();
    let impatient = async || tokio::time::timeout(Duration::from_millis(20), client.snapshot()).await;
    wait_until("a call gets through", || matches!(runtime.block_on(impatient()), Ok(Ok(_))));
}

#[test]
fn commit_counts_a_checkpoint_whose_future_was_dropped() {
    let (_server, client, runtime) = connected_async();
    runtime.block_on(async {
        let tx = client.begin(SHORT).await.unwrap();
        assert!(pin!(tx.checkpoint()).poll(&mut Context::from_waker(Waker::noop())).is_pending());
        tx.commit(&changes()).await.unwrap();
        assert_eq!(tx.checkpoint_pointers(), [WritePointer((tx.id().0 + 1) | 1 << 62)], "one, withheld");
    });
}

#[test]
fn panic_in_a_waker_or_a_closure_leaves_the_client_usable() {
    struct Panics;
    impl Wake for Panics {
        fn wake(self: Arc<Self>) {
            panic!("in a waker");
        }
    }
    let (server, client, runtime) = connected_async();
    runtime.block_on(async {
        let mut call = pin!(client.snapshot());
        assert!(call.as_mut().poll(&mut Context::from_waker(&Arc::new(Panics).into())).is_pending());
        let spawned = client.clone();
        let panics = async |_: AsyncTx| -> Result<((), ChangeSet), Error> { panic!("in a closure") };
        assert!(tokio::spawn(async move { spawned.run(panics).await }).await.unwrap_err().is_panic());
        client.begin(SHORT).await.unwrap().commit(&changes()).await.unwrap();
        wait_until("all have ended", || server.sequencer.unended().is_empty());
    });
}

#[test]
fn client_outlives_its_runtime_and_takes_endless_timeouts() {
    let (server, endless) = (ScriptedServer::tcp(), Duration::MAX);
    let options = ClientOptions {
        request_timeout: endless,
        connect_timeout: endless,
        silence_max: endless,
        ..Default::default()
    };
    let client = Runtime::new().unwrap().block_on(AsyncClient::connect(server.address(), options)).unwrap();
    for _ in 0..2 {
        Runtime::new().unwrap().block_on(client.run(async |_: AsyncTx| Ok::<_, Error>(((), changes())))).unwrap();
    }
    assert!(client.blocking().flush(endless));
}
