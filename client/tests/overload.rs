//! Begins that an overloaded server refuses, or answers late.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::support::*;
use seriatim_client::{AsyncTx, Chained, Error};
use seriatim_core::{CommitNumber, Full, Status};
use seriatim_kit::{ScriptedServer, Verdict, wait_until};
use seriatim_wire::Op;

const FULL: Full = Full::Window;

/// Decides the next begin at once, but sends its reply after that to the next ping.
fn answer_next_begin_late(server: &ScriptedServer) {
    let withheld = Arc::new(Mutex::new(Vec::new()));
    let reply = Arc::clone(&withheld);
    server.script(Op::Begin, 1, move |call| {
        let start = call.out.len();
        call.serve();
        *reply.lock().unwrap() = call.out.split_off(start);
        Verdict::Done
    });
    server.script(Op::Ping, 1, move |call| {
        call.serve();
        call.out.append(&mut withheld.lock().unwrap());
        Verdict::Done
    });
}

#[test]
fn run_pauses_and_repeats_a_refused_begin() {
    let (server, client, runtime) = connected_async();
    for is_async in [false, true] {
        let (started, before) = (Instant::now(), server.count(Op::Begin));
        server.on(Op::Begin, 3, Verdict::Overloaded(FULL));
        match is_async {
            true => runtime.block_on(client.run(async |_: AsyncTx| Ok::<_, Error>(((), changes())))).unwrap(),
            false => client.blocking().run(|_| Ok::<_, Error>(((), changes()))).unwrap(),
        }
        assert_eq!(server.count(Op::Begin) - before, 4);
        assert!(started.elapsed() >= 3 * FULL.retry_after());
    }
}

#[test]
fn refused_chained_begin_is_repeated_without_its_commit() {
    // A plain begin always follows once. Further ones need the setting.
    for (refusals, retries_overloads) in [(1, false), (3, true)] {
        let (server, client, runtime) = connected_async();
        client.blocking().set_retry_overloads(retries_overloads);
        let tx = runtime.block_on(client.begin(SHORT)).unwrap();
        server.on(Op::Begin, refusals, Verdict::Overloaded(FULL));
        let Chained { next, .. } = runtime.block_on(tx.commit_and_begin(&changes())).unwrap();
        assert!(next.unwrap().is_visible(tx.id()));
        assert_eq!((server.count(Op::Commit), server.count(Op::Begin)), (1, 2 + refusals as usize));
    }
}

#[test]
fn task_repeats_refused_calls_on_request() {
    let (server, client, runtime) = connected_async();
    client.blocking().set_retry_overloads(true);
    server.on(Op::Begin, 1, Verdict::Overloaded(FULL));
    server.on(Op::Commit, 1, Verdict::Overloaded(FULL));
    let tx = runtime.block_on(client.begin(SHORT)).unwrap();
    assert_eq!(runtime.block_on(tx.commit(&changes())).unwrap(), CommitNumber(1));
}

/// The late reply has a smaller pointer and an older snapshot than the replies before it.
#[test]
fn begin_may_be_answered_after_later_requests() {
    for is_chained in [false, true] {
        let (server, client, runtime) = connected_async();
        let (first, task_client) = (runtime.block_on(client.begin(SHORT)).unwrap(), client.clone());
        answer_next_begin_late(&server);
        let late = runtime.spawn(async move {
            if is_chained {
                return first.commit_and_begin(&changes()).await?.next;
            }
            first.commit(&changes()).await?;
            task_client.begin(SHORT).await
        });
        wait_until("it has begun", || server.sequencer.begun().len() == 2);
        let later = [(); 2].map(|()| client.blocking().run(|tx| Ok::<_, Error>((tx.id(), changes()))).unwrap());
        assert!(!late.is_finished());
        client.blocking().ping().unwrap();
        let late = runtime.block_on(late).unwrap().unwrap();
        assert!(late.id() < later[0] && !late.is_visible(later[0]));
        runtime.block_on(late.commit(&changes())).unwrap();
        assert!(runtime.block_on(client.snapshot()).unwrap().is_visible(later[1]).unwrap());
        assert_eq!(server.connections(), 1);
    }
}

#[test]
fn begin_that_is_answered_after_its_deadline_is_aborted() {
    let (server, client, runtime) = connected_async();
    answer_next_begin_late(&server);
    let hasty = client.with_request_timeout(Duration::from_millis(20));
    assert!(matches!(runtime.block_on(hasty.begin(SHORT)), Err(Error::TimedOut { .. })));
    wait_until("it has begun", || server.sequencer.begun().len() == 1);
    client.blocking().ping().unwrap();
    wait_until("it is aborted", || server.sequencer.last_status() == Status::Aborted);
}
