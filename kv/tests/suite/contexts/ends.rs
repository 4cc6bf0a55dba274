//! How transactions of the Rust client end, and what contexts register, in the cases that the conformance suite lacks.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use seriatim_client::{
    AsyncClient, AsyncTx, ClientOptions, Error, Failure, StartOptions, TransactionService, TransactionState,
};
use seriatim_kit::wait_until;
use seriatim_kv::EmbeddedService;
use seriatim_kv::core::{BeginOptions, ChangeSet, CommitError, InvalidCause, Status, UNREGISTERED_PARTICIPANTS};
use seriatim_net::{Embedded, Options};

use super::harness::{Harness, context};
use super::table::TestTable;
use crate::support::name;
use crate::support::serving::{Serving, embedded, small};

crate::on_every_service!(closure_cut_off_in_a_write_is_invalid);

fn without_snapshot_age() -> Options {
    Options { snapshot_age_ms: 0, ..small() }
}

fn closure_cut_off_in_a_write_is_invalid(harness: &Harness) {
    let state = |kind: io::ErrorKind| {
        harness.executor().execute::<()>(|_| Err(io::Error::from(kind).into())).unwrap_err().last.state()
    };
    assert_eq!(state(io::ErrorKind::TimedOut), TransactionState::Invalidated);
    assert_eq!(state(io::ErrorKind::NotFound), TransactionState::Aborted);
}

#[test]
fn only_a_store_of_the_program_replaces_the_placeholder() {
    let alias = name("bank");
    for (registered, is_needed) in
        [(vec![], true), (vec![name("tables/1"), alias.alias_bookmark(), alias], true), (vec![name("bern")], false)]
    {
        let (sequencer, serving) = (embedded(), Serving::start());
        let client = serving.client();
        for store in &registered {
            match is_needed {
                true => seriatim_kv::Coordinator::register_store(&sequencer, store).unwrap(),
                false => sequencer.register_store(store).unwrap(),
            };
            client.register_store(store).unwrap();
        }
        let services: [Arc<dyn TransactionService>; 2] =
            [Arc::new(EmbeddedService::new(sequencer.clone())), Arc::new(client.clone())];
        for service in &services {
            context(service, [&TestTable::new("left")]).start(StartOptions::default()).unwrap();
        }
        for report in [sequencer.pruning().unwrap(), client.pruning().unwrap()] {
            let is_there = report.stores.iter().any(|(store, _)| store.as_str() == UNREGISTERED_PARTICIPANTS);
            assert_eq!(is_there, is_needed, "beside {registered:?}");
        }
    }
}

#[test]
fn embedded_service_registers_a_named_store() {
    let service = EmbeddedService::new(embedded());
    service.register_participant(Some(&name("bern"))).unwrap();
    service.register_participant(None).unwrap();
    let stores = service.sequencer().pruning().unwrap().stores.into_iter().map(|(store, _)| store);
    assert_eq!(Vec::from_iter(stores), [name("bern"), name(UNREGISTERED_PARTICIPANTS)]);
}

#[test]
fn embedded_service_registers_a_removed_store_again() {
    let service = EmbeddedService::new(embedded());
    for _ in 0..2 {
        wait_until("it is registered", || {
            service.register_participant(None).unwrap();
            service.sequencer().remove_store(&name(UNREGISTERED_PARTICIPANTS)).unwrap()
        });
    }
}

#[test]
fn embedded_context_reports_stale_reads() {
    let sequencer = Embedded::in_memory(&without_snapshot_age()).unwrap();
    let service: Arc<dyn TransactionService> = Arc::new(EmbeddedService::new(sequencer));
    let mut context = context(&service, [&TestTable::new("left")]);
    context.start(StartOptions::default()).unwrap();
    assert!(matches!(context.abort_because("no funds").failure(), Failure::Caller(_)));
    service.invalidate(context.start(StartOptions::default()).unwrap().id()).unwrap();
    let error = context.abort_because("no such account");
    assert!(matches!(error.failure(), Failure::Sequencer { source: Error::SnapshotTooOld { .. }, .. }), "{error}");
}

#[test]
fn async_run_hides_the_error_of_a_stale_read() {
    let serving = Serving::with(without_snapshot_age());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let client = runtime.block_on(AsyncClient::connect(serving.address(), ClientOptions::default())).unwrap();
    for (invalidated, aborts) in [(false, false), (false, true), (true, false), (true, true)] {
        let report = async |tx: AsyncTx| {
            if invalidated {
                client.invalidate(tx.id()).await?;
            }
            if aborts {
                tx.abort().await?;
            }
            Err::<((), ChangeSet), _>(Error::OtherWrites { tx: tx.id() })
        };
        let error = runtime.block_on(client.run(report)).unwrap_err();
        assert_eq!(matches!(error, Error::SnapshotTooOld { .. }), invalidated, "{error}");
    }
}

#[test]
fn withheld_pointer_allows_neither_commit_nor_abort() {
    let serving = Serving::start();
    let client = serving.client().with_request_timeout(Duration::from_secs(60));
    let tx = client.begin(BeginOptions { timeout_ms: Some(300), ..BeginOptions::default() }).unwrap();
    let wrote = tx.write_pointer() == tx.id();
    wait_until("it expires", || client.status(tx.id()).unwrap() == Status::Invalid(InvalidCause::Expired));
    assert!(!client.snapshot().unwrap().is_visible(tx.write_pointer()).unwrap() && tx.write_pointer() != tx.id());
    assert!(matches!(tx.commit(&ChangeSet::default()), Err(Error::Commit(CommitError::Expired { .. }))));
    assert_eq!(client.abort_after_rollback(tx.write_pointer()).unwrap(), Status::Invalid(InvalidCause::Expired));
    assert_eq!(tx.abort_after_rollback().unwrap() == Status::Aborted, !wrote);
}
