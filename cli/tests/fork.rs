//! Clients and embedded sequencers across a real `fork()`.
//!
//! One test in a binary of its own: a child would keep the sockets and directory locks of concurrent tests open.

mod common;

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use common::Served;
use common::fork::fork;
use seriatim_client::{
    Answer, Cause, Client, ClientOptions, Error, StartOptions, TransactionContext, TransactionState, Writes,
};
use seriatim_core::{BeginOptions, ChangeSet, Status};
use seriatim_kv::{Db, MemoryStore};
use seriatim_net::{Embedded, EmbeddedError, Failure, Options};

/// Wins and loses conflicts; returns every number that has to be unique across processes.
fn win_and_lose(client: &Client) -> Vec<u64> {
    let changes = ChangeSet::of_writes([&std::process::id().to_le_bytes()[..]]);
    let mut numbers = vec![ClientOptions::default().session, client.timestamp().unwrap().0];
    for _ in 0..20 {
        let [winner, loser] = [(); 2].map(|()| client.begin(BeginOptions::default()).unwrap());
        let csn = winner.commit(&changes).unwrap();
        assert!(loser.commit(&changes).unwrap_err().to_string().contains("conflicts"));
        assert_eq!(client.status(winner.id()).unwrap(), Status::Committed(csn));
        let lost = loser.id();
        drop(loser);
        assert!(client.flush(Duration::MAX));
        assert_eq!(client.status(lost).unwrap(), Status::Aborted);
        numbers.extend([winner.id().0, lost.0]);
    }
    numbers
}

fn each_process_gets_its_own_answers(client: &Client) {
    let mut numbers = win_and_lose(client);
    let (busy, stop) = (client.clone(), Arc::new(AtomicBool::new(false)));
    let (stopped, (running, has_started)) = (stop.clone(), std::sync::mpsc::channel());
    let pinger = std::thread::spawn(move || {
        running.send(()).unwrap();
        while !stopped.load(Ordering::Relaxed) {
            busy.ping().unwrap();
        }
    });
    has_started.recv().unwrap();
    let with_grandchild = &mut || [win_and_lose(client), fork(&mut || win_and_lose(client))()].concat();
    let children = [(); 4].map(|()| fork(with_grandchild));
    numbers.extend(win_and_lose(client));
    numbers.extend(children.into_iter().flat_map(|wait| wait()));
    stop.store(true, Ordering::Relaxed);
    pinger.join().unwrap();
    assert_eq!(numbers.iter().collect::<BTreeSet<_>>().len(), 10 * 42);
}

fn child_ends_no_inherited_transaction(client: &Client) {
    let mut context = TransactionContext::new(Arc::new(client.clone()), []);
    context.start(StartOptions::default()).unwrap();
    let mut open = Some((client.begin(BeginOptions::default()).unwrap(), context));
    fork(&mut || {
        open = None;
        assert!(client.flush(Duration::MAX));
        Vec::new()
    })();
    let (tx, mut context) = open.unwrap();
    fork(&mut || {
        assert!(matches!(tx.commit(&ChangeSet::default()), Err(Error::Forked { .. })));
        assert!(matches!(tx.commit_and_begin(&ChangeSet::default()), Err(Error::Forked { .. })));
        assert!(matches!(tx.commit_with(Writes::new().put("bern", b"a", b"x")), Err(Error::Forked { .. })));
        assert!(matches!((tx.abort(), tx.invalidate()), (Err(Error::Forked { .. }), Err(Error::Forked { .. }))));
        assert_eq!(context.abort().unwrap_err().state(), TransactionState::Unknown);
        Vec::new()
    })();
    tx.commit(&ChangeSet::default()).unwrap();
    context.finish().unwrap();
}

fn bulk_connection_reconnects_unless_it_has_requests(client: &Client) {
    let [mut idle, mut waiting] = [(); 2].map(|()| client.bulk_connection().unwrap());
    waiting.session().ping(b"parent");
    waiting.send().unwrap();
    fork(&mut || {
        assert!(matches!(waiting.next_answer(), Err(Error::Lost(Cause::Forked))));
        idle.session().ping(b"child");
        assert!(matches!(idle.next_answer(), Ok((_, Answer::Pong(b"child")))));
        idle.session().ping(b"never read");
        idle.send().unwrap();
        Vec::new()
    })();
    idle.session().ping(b"parent");
    for bulk in [&mut idle, &mut waiting] {
        assert!(matches!(bulk.next_answer(), Ok((_, Answer::Pong(b"parent")))));
    }
}

fn embedded_sequencer_refuses_the_child() {
    let directory = tempfile::tempdir().unwrap();
    let open = || Embedded::open(directory.path().join("log"), &Options::default()).unwrap();
    let mut embedded = Some(open());
    let tx = embedded.as_ref().unwrap().begin(&BeginOptions::default()).unwrap().first;
    fork(&mut || {
        let embedded = embedded.take().unwrap();
        assert!(Db::new(MemoryStore::new(), embedded.clone()).snapshot().is_err());
        assert!(matches!(embedded.timestamps(1), Err(EmbeddedError::Failed(Failure::Forked))));
        assert!(matches!(embedded.begin(&BeginOptions::default()), Err(EmbeddedError::Failed(Failure::Forked))));
        assert!(matches!(embedded.commit(tx, &ChangeSet::default()), Err(EmbeddedError::Failed(Failure::Forked))));
        Vec::new()
    })();
    let csn = embedded.unwrap().commit(tx, &ChangeSet::default()).unwrap();
    assert_eq!(open().status(tx), Status::Committed(csn));
}

fn child_needs_no_cleaner_of_the_parent(client: &Client) {
    let mut db = Some(Db::new(MemoryStore::new(), client.clone()));
    let registration = db.as_ref().unwrap().verify().unwrap().registration;
    let cleaned_to = || client.pruning().unwrap().stores.iter().find(|store| store.0 == registration).unwrap().1.bound;
    let clean = |db: &Db| {
        let now = client.timestamp().unwrap();
        db.clean_in_background().unwrap();
        seriatim_kit::until("a pass has ended", || (cleaned_to() > now).then_some(()));
    };
    clean(db.as_ref().unwrap());
    for starts_its_own in [false, true] {
        fork(&mut || {
            db.take().filter(|_| starts_its_own).inspect(clean);
            Vec::new()
        })();
    }
}

/// The parent drops its view and closes its database while the child still has that view.
fn view_of_a_child_outlasts_that_of_its_parent(client: &Client) {
    let db = Db::new(MemoryStore::new(), client.clone());
    db.init_logged().unwrap();
    let commit = || client.begin(BeginOptions::default()).unwrap().commit(&ChangeSet::default()).unwrap();
    commit();
    let view = db.snapshot().unwrap();
    let seen = view.snapshot().settled();
    commit();
    let (mut may_end, mut allow_end) = std::io::pipe().unwrap();
    let child = fork(&mut || {
        may_end.read_exact(&mut [0]).unwrap();
        Vec::new()
    });
    drop((view, db));
    let reached = || Some(client.short_bound().unwrap()).filter(|bound| *bound >= seen);
    let bound = seriatim_kit::until("the short bound has reached the view", reached);
    allow_end.write_all(&[0]).unwrap();
    child();
    assert_eq!(bound, seen);
}

#[test]
fn forked_process_shares_nothing_with_its_parent() {
    let served = Served::start(&[]);
    let client = served.connect();
    view_of_a_child_outlasts_that_of_its_parent(&client);
    each_process_gets_its_own_answers(&client);
    child_ends_no_inherited_transaction(&client);
    bulk_connection_reconnects_unless_it_has_requests(&client);
    embedded_sequencer_refuses_the_child();
    child_needs_no_cleaner_of_the_parent(&client);
}
