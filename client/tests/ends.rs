//! What a transaction hands out and sees after its end.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Barrier};
use std::time::Duration;
use std::{io, thread};

use crate::double::{Harness, TestClock};
use crate::support::*;
use seriatim_client::{
    AsyncClient, AsyncTx, BoxError, ClientOptions, Error, Retries, StartOptions, TransactionContext, TransactionState,
};
use seriatim_core::*;
use seriatim_kit::{ScriptedServer, wait_until};

fn without_snapshot_age() -> ScriptedServer {
    let server = ScriptedServer::tcp();
    server.greeting().limits.snapshot_age_ms = 0;
    server
}

#[test]
fn withheld_pointer_fits_an_i64_and_names_its_transaction() {
    let (_server, client) = connected();
    let tx = client.begin(SHORT).unwrap();
    let csn = tx.commit(&ChangeSet::default()).unwrap();
    assert!((1 << 62..=WritePointer::MAX.0).contains(&tx.write_pointer().0));
    assert_eq!(client.status(tx.write_pointer()).unwrap(), Status::Committed(csn));
}

#[test]
fn abort_invalidates_wherever_a_write_can_be_left() {
    let (_server, client) = connected();
    let written = |options| {
        let tx = client.begin(options).unwrap();
        tx.write_pointer();
        tx
    };
    assert!(matches!(written(SHORT).abort().unwrap(), Status::Invalid(_)));
    assert!(matches!(client.abort(written(SHORT).leave_open()).unwrap(), Status::Invalid(_)));
    assert_eq!(written(BeginOptions { deferred: true, ..SHORT }).abort().unwrap(), Status::Aborted);
    assert_eq!(written(SHORT).abort_after_rollback().unwrap(), Status::Aborted);
    assert_eq!(client.abort_after_rollback(written(SHORT).leave_open()).unwrap(), Status::Aborted);
}

#[test]
fn abort_by_id_after_a_withheld_pointer_only_settles() {
    let (_server, client) = connected();
    let tx = client.begin(BeginOptions { timeout_ms: Some(1_000), ..SHORT }).unwrap();
    assert_eq!(tx.write_pointer(), tx.id());
    wait_until("its deadline passes", || tx.write_pointer() != tx.id());
    assert!(matches!(client.abort_after_rollback(tx.id()).unwrap(), Status::Invalid(_)));
}

#[test]
fn leaving_an_ended_transaction_open_withholds_its_pointer() {
    let (_server, client) = connected();
    let tx = client.begin(BeginOptions { timeout_ms: Some(1), ..SHORT }).unwrap();
    wait_until("its deadline passes", || tx.write_pointer() != tx.id());
    assert_eq!(tx.write_pointer(), tx.leave_open());
    let untouched = client.begin(BeginOptions { timeout_ms: Some(1), ..SHORT }).unwrap();
    let begun = std::time::Instant::now();
    wait_until("its deadline passes", || begun.elapsed().as_millis() > 1);
    assert_eq!(untouched.id(), untouched.leave_open(), "the caller names it by this from now on");
}

#[test]
fn greater_snapshot_age_revives_no_snapshot() {
    let server = without_snapshot_age();
    let client = connect(&server);
    let tx = client.begin(SHORT).unwrap();
    tx.abort().unwrap();
    let mut context = TransactionContext::new(Arc::new(client.clone()), []);
    client.invalidate(context.start(StartOptions::default()).unwrap().id()).unwrap();
    server.greeting().limits.snapshot_age_ms = 60_000;
    server.restart();
    wait_until("it has reconnected", || client.ping().is_ok() && client.hello().limits.snapshot_age_ms > 0);
    assert!(matches!(tx.sees(WritePointer(1)), Err(Error::SnapshotTooOld { .. })));
    assert!(format!("{:?}", context.abort()).contains("SnapshotTooOld"));
}

#[test]
fn check_reads_reports_an_end_by_somebody_else() {
    let server = without_snapshot_age();
    let client = connect(&server);
    let tx = client.begin(SHORT).unwrap();
    tx.check_reads().unwrap();
    client.invalidate(tx.id()).unwrap();
    assert!(matches!(tx.check_reads(), Err(Error::SnapshotTooOld { .. })));
}

fn panics(read: impl FnOnce() -> bool) -> bool {
    catch_unwind(AssertUnwindSafe(read)).is_err()
}

#[test]
fn is_visible_panics_where_sees_fails() {
    let server = without_snapshot_age();
    let tx = connect(&server).begin(SHORT).unwrap();
    assert!(tx.is_visible(tx.id()));
    tx.abort().unwrap();
    assert!(panics(|| tx.is_visible(tx.id())));
}

#[test]
fn is_visible_panics_only_after_an_async_run() {
    let server = without_snapshot_age();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let client = runtime.block_on(AsyncClient::connect(server.address(), ClientOptions::default())).unwrap();
    let kept = std::sync::OnceLock::new();
    let read = async |tx: AsyncTx| {
        wait_until("its deadline passes", || tx.sees(tx.id()).is_err());
        client.invalidate(tx.id()).await?;
        assert!(kept.get_or_init(|| tx.clone()).is_visible(tx.id()));
        Err::<((), ChangeSet), _>(Error::OtherWrites { tx: tx.id() })
    };
    let options = BeginOptions { timeout_ms: Some(1), ..SHORT };
    let error = runtime.block_on(client.run_with(options, Retries::default(), read)).unwrap_err();
    assert!(matches!(error, Error::SnapshotTooOld { .. }), "{error}");
    assert!(panics(|| kept.get().unwrap().is_visible(WritePointer(1))));
}

const ENDS: [fn(TransactionContext); 3] =
    [|mut context| _ = context.finish().unwrap(), |mut context| _ = context.abort().unwrap(), drop];

#[test]
fn kept_view_has_no_usable_pointer_after_any_end() {
    for end in ENDS {
        let harness = Harness::new();
        let mut context = harness.context();
        let first = context.start(StartOptions::default()).unwrap().clone();
        context.checkpoint().unwrap();
        end(context);
        for view in [first, harness.d1.view()] {
            let all = view.pointers().chain([view.write_pointer()]).chain(view.checkpoints().iter().copied());
            assert_eq!(all.filter(|pointer| pointer.0 < 1 << 62).count(), 0);
        }
    }
}

#[test]
fn kept_view_expires_after_any_end() {
    for end in ENDS {
        let harness = Harness::new();
        let mut context = harness.context();
        let view = context.start(StartOptions::default()).unwrap().clone();
        end(context);
        assert!(view.is_visible(view.id()));
        harness.clock.pass(Duration::from_secs(61));
        assert!(panics(|| view.is_visible(view.id())));
    }
}

#[test]
fn pointer_withheld_by_a_view_allows_no_commit() {
    let harness = Harness::new();
    let mut context = TransactionContext::new(harness.service.clone(), []).with_clock(harness.clock.clone());
    let view = context.start(StartOptions::default()).unwrap().clone();
    harness.clock.pass(Duration::from_secs(30));
    assert_ne!(view.write_pointer(), view.id());
    assert_eq!(context.finish().unwrap_err().state(), TransactionState::Invalidated);
}

#[test]
fn pointer_withheld_by_a_view_allows_no_abort_by_id() {
    let (server, clock) = (ScriptedServer::tcp(), TestClock::new());
    let client = Arc::new(connect(&server));
    let mut context = TransactionContext::new(client.clone(), []).with_clock(clock.clone());
    let view = context.start(StartOptions::default()).unwrap().clone();
    view.write_pointer();
    clock.pass(Duration::from_secs(30));
    view.write_pointer();
    assert!(matches!(client.abort_after_rollback(view.id()).unwrap(), Status::Invalid(_)));
}

#[test]
fn taken_pointer_without_participants_invalidates() {
    let ends: [fn(TransactionContext); 2] = [|mut context| _ = context.abort_because("no funds"), drop];
    for end in ends {
        let harness = Harness::new();
        let mut context = TransactionContext::new(harness.service.clone(), []);
        context.start(StartOptions::default()).unwrap().write_pointer();
        end(context);
        assert!(matches!(harness.sequencer.last_status(), Status::Invalid(_)));
    }
}

#[test]
fn thread_that_outlasts_a_failed_closure_invalidates() {
    for (is_joined, state) in [(false, TransactionState::Invalidated), (true, TransactionState::Aborted)] {
        let harness = Harness::new();
        let (step, mut writer) = (Arc::new(Barrier::new(2)), None);
        let join = |writer: thread::JoinHandle<()>| {
            step.wait();
            writer.join().unwrap();
        };
        let failed = harness.executor().execute::<()>(|_| {
            let (view, own_step) = (harness.d1.view(), Arc::clone(&step));
            writer = Some(thread::spawn(move || {
                view.write_pointer();
                own_step.wait();
                own_step.wait();
            }));
            step.wait();
            writer.take_if(|_| is_joined).map(join);
            Err("no funds".into())
        });
        writer.map(join);
        assert_eq!(failed.unwrap_err().last.state(), state);
    }
}

#[test]
fn drivers_timeout_or_lost_connection_invalidates() {
    let errors: [fn() -> BoxError; 3] = [
        || std::sync::mpsc::RecvTimeoutError::Timeout.into(),
        || "deadline has elapsed".into(),
        || io::Error::from(io::ErrorKind::ConnectionReset).into(),
    ];
    for error in errors {
        let failed = Harness::new().executor().execute::<()>(|_| Err(error()));
        assert_eq!(failed.unwrap_err().last.state(), TransactionState::Invalidated, "{}", error());
    }
}
