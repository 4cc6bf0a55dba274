//! Commits in doubt, and stores and sequencers that do not answer.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::{Duration, Instant};

use seriatim_client::tables::{Committed, ConsumeOptions, FeedFilter, Tables, Tx};
use seriatim_client::{Client, ClientOptions, Error};
use seriatim_kit::{Fault, Link, Proxy, Unit, Way, connect, frames, until, wait_until};
use seriatim_kv::store::partitions::Query;
use seriatim_kv::testing::{Intercepted, Interceptor, PartitionCall};
use seriatim_kv::{MemoryStore, StoreError};
use seriatim_net::{Authenticator, Server, ServerOptions, Tokens};
use seriatim_wire::feed::FeedOp;
use seriatim_wire::tables::Action::{Abort, Commit, Count, Get, Settle};
use seriatim_wire::tables::Write::{Add, Put};
use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{FailureKind, Target};
use seriatim_wire::{ErrorCode, FLAG_CHAINED, Frame, Hello, Op, Role};

use crate::support::{Running, Served, keys, logged, new, options, sequencer, values, with_log_that_can_hang};

#[test]
fn commit_that_is_sent_to_two_servers_has_one_outcome() {
    let (store, sequencer) = (Arc::new(MemoryStore::new()), sequencer());
    let servers = [(); 2].map(|()| Served::of(logged(Arc::clone(&store), sequencer.clone())));
    let ([mut first, mut second], add) = (servers.each_ref().map(Served::connect), [Add("views", b"a", 1)]);
    let committed = first.write(&add).unwrap();
    assert_eq!(
        [&mut first, &mut second].map(|peer| peer.commit(committed.0, &add).unwrap()),
        [committed.clone(), committed]
    );
    let late = first.begin(&[]);
    assert_eq!(
        [&mut second, &mut first].map(|peer| peer.commit(late, &add).unwrap_err().kind),
        [FailureKind::Lost, FailureKind::Lost]
    );
    assert_eq!(second.read(Count(keys("views", &["a"]))), Found::Counters(vec![1]));
}

#[test]
fn role_client_cannot_end_the_transaction_of_another() {
    let gate = Authenticator::new(Tokens::parse(&Tokens::line(Role::Client, "app", "secret")).unwrap());
    let options = ServerOptions { gate: Some(gate.clone()), ..options() };
    let served = Served::with(logged(MemoryStore::new(), sequencer()), &options, Default::default());
    assert_eq!(served.greet(Hello::new(1)).err(), Some(ErrorCode::Unauthorized));
    let [mut owner, mut other] =
        [1, 2].map(|session| served.greet(Hello { credentials: b"secret", ..Hello::new(session) }).unwrap());
    let tx = owner.begin(&[Put("t", b"a", b"1")]);
    assert_eq!(other.commit(tx, &[]).unwrap_err().kind, FailureKind::Again);
    assert_eq!(owner.commit(tx, &[]).unwrap(), other.step(Target::Open(tx), &[], Settle).unwrap());
    owner.begin(&[]);
    gate.replace(Tokens::parse(&Tokens::line(Role::Client, "app", "new")).unwrap());
    wait_until("the revoked token has lost its transaction", || served.counts.abandoned.get() == 1);
}

#[test]
fn server_without_its_sequencer_sends_clients_away() {
    let sequencer = Server::start(options()).unwrap();
    let proxy = Proxy::to(sequencer.address()).unwrap();
    let _running = Running::new(sequencer.stop_handle(), move || sequencer.run().unwrap());
    let client =
        Client::connect(proxy.address(), ClientOptions { attempts_max: 2, ..ClientOptions::default() }).unwrap();
    let served = Served::of(logged(MemoryStore::new(), client));
    proxy.fault(Fault::Cut);
    assert_eq!(until("a refusal", || served.greet(Hello::new(1)).err()), ErrorCode::ShuttingDown);
    assert!(served.counts.obstacle().unwrap().contains("sequencer"));
    proxy.fault(Fault::None);
    until("it is ready again", || served.greet(Hello::new(1)).ok()).write(&[Put("t", b"a", b"1")]).unwrap();
}

/// A proxy to a sequencer. While `withheld` has a buffer, the requests that `is_held` accepts go there and not on.
fn withholding_proxy(
    sequencer: SocketAddr,
    withheld: Arc<Mutex<Option<Vec<u8>>>>,
    is_held: fn(&Frame<'_>) -> bool,
) -> Proxy {
    let route = move || {
        let withheld = Arc::clone(&withheld);
        let filter = move |link: &Link, way: Way, bytes: &[u8]| {
            let mut withheld = withheld.lock().unwrap();
            let mut passed = Vec::new();
            for (frame, encoded) in frames(bytes) {
                match withheld.as_mut() {
                    Some(buffer) if is_held(&frame) => buffer.extend_from_slice(encoded),
                    _ => passed.extend_from_slice(encoded),
                }
            }
            link.send(way, &passed)
        };
        Ok((connect(sequencer)?, filter))
    };
    Proxy::routing(Unit::Frames, route).unwrap()
}

#[test]
fn commit_does_not_wait_for_the_feed_of_its_spare() {
    let sequencer = Server::start(options()).unwrap();
    let address = sequencer.address();
    let _running = Running::new(sequencer.stop_handle(), move || sequencer.run().unwrap());
    let withheld = Arc::new(Mutex::new(None));
    let proxy = withholding_proxy(address, Arc::clone(&withheld), |frame| frame.op == FeedOp::Request as u8);
    let store = Arc::new(MemoryStore::new());
    let servers = [proxy.address(), address].map(|address| {
        let client = Client::connect(address, ClientOptions::default()).unwrap();
        Served::of(logged(Arc::clone(&store), client))
    });
    let [mut peer, mut other] = servers.each_ref().map(Served::connect);
    peer.write(&[Put("t", b"a", b"0")]).unwrap();
    let tx = peer.begin(&[Put("t", b"a", b"1")]);

    // The spare's snapshot includes the other server's commit, which this server cannot fetch for now.
    *withheld.lock().unwrap() = Some(Vec::new());
    other.write(&[Put("t", b"b", b"2")]).unwrap();
    let (answer, spare) = peer.commit_for_spare(tx, &[]);
    assert_eq!(answer.unwrap().0, tx);

    let mut buffer = withheld.lock().unwrap();
    proxy.links()[0].send(Way::Request, &buffer.take().unwrap()).unwrap();
    drop(buffer);
    let spare = spare.expect("the spare has begun with the commit");
    let (_, found) = peer.step(Target::Open(spare), &[], Get(keys("t", &["a", "b"]))).unwrap();
    assert_eq!(found, values(&[Some("1"), Some("2")]));
}

/// A saturated sequencer keeps begins back for up to two seconds.
#[test]
fn commit_does_not_wait_for_the_begin_of_its_spare() {
    let sequencer = Server::start(options()).unwrap();
    let withheld = Arc::new(Mutex::new(Some(Vec::new())));
    let is_chained_begin = |frame: &Frame<'_>| frame.op == Op::Begin as u8 && frame.flags & FLAG_CHAINED != 0;
    let proxy = withholding_proxy(sequencer.address(), Arc::clone(&withheld), is_chained_begin);
    let _running = Running::new(sequencer.stop_handle(), move || sequencer.run().unwrap());
    let for_ever = ClientOptions { request_timeout: Duration::from_secs(3600), ..ClientOptions::default() };
    let served = Served::of(logged(MemoryStore::new(), Client::connect(proxy.address(), for_ever).unwrap()));
    let mut peer = served.connect();
    until("a commit has asked the sequencer for a spare", || {
        let tx = peer.begin(&[]);
        let (answer, spare) = peer.commit_for_spare(tx, &[Put("t", b"a", b"1")]);
        assert_eq!((answer.unwrap().0, spare), (tx, None));
        withheld.lock().unwrap().as_ref().is_some_and(|begins| !begins.is_empty()).then_some(())
    });
}

/// Reads of a row wait while the lock is held.
struct Gate(Arc<RwLock<()>>);

impl Interceptor for Gate {
    fn intercept_partitions<T>(
        &self,
        call: PartitionCall<'_>,
        forward: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        if matches!(call, PartitionCall::Read([read, ..]) if matches!(&read.query, Query::Row { .. })) {
            drop(self.0.read());
        }
        forward()
    }
}

#[test]
fn store_that_hangs_delays_no_cached_read_or_commit() {
    let lock = Arc::new(RwLock::new(()));
    let served =
        Served::of(logged(Intercepted::<_, Gate>::new(MemoryStore::new(), Gate(Arc::clone(&lock))), sequencer()));
    let (mut stuck, mut other, cached) = (served.connect(), served.connect(), Get(keys("t", &["a"])));
    other.write(&[Put("t", b"a", b"1")]).unwrap();
    other.read(cached.clone());
    let hanging = lock.write();
    (0..200).for_each(|_| stuck.send_step(new(), &[], Get(keys("t", &["b"]))));
    wait_until("all reads wait", || served.counts.pending.get() == 200);
    // A program without the catalog of tables would check the table's kind again each second.
    let hung_at = Instant::now();
    wait_until("a check was due", || {
        let was_due = hung_at.elapsed() > Duration::from_secs(1);
        other.write(&[Put("t", b"a", b"2")]).unwrap();
        assert_eq!(other.read(cached.clone()), values(&[Some("2")]));
        was_due
    });
    drop(hanging);
    (0..200).for_each(|_| assert_eq!(stuck.answer(cached.clone()).unwrap().1, values(&[None])));
}

#[test]
fn commit_under_way_is_not_reported_as_ended() {
    let (served, hangs) = with_log_that_can_hang();
    let mut peer = served.connect();
    let tx = Target::Open(peer.begin(&[Put("t", b"a", b"1")]));
    hangs.store(true, Ordering::SeqCst);
    peer.send_step(tx, &[], Commit);
    for action in [Abort, Get(keys("t", &["a"])), Settle] {
        assert_eq!(peer.step(tx, &[], action).unwrap_err().kind, FailureKind::Again);
    }
    hangs.store(false, Ordering::SeqCst);
    peer.answer(Commit).unwrap();
}

/// Every call fails while the flag is set.
struct Cable(Arc<AtomicBool>);

impl Cable {
    fn check(&self) -> Result<(), StoreError> {
        match self.0.load(Ordering::SeqCst) {
            true => Err(StoreError::refused("answer", "the cable is cut")),
            false => Ok(()),
        }
    }
}

impl Interceptor for Cable {
    fn intercept_partitions<T>(
        &self,
        _: PartitionCall<'_>,
        forward: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.check().and_then(|()| forward())
    }
}

#[test]
fn server_without_its_store_is_left_for_one_that_has_it() {
    let (store, sequencer, is_cut) = (Arc::new(MemoryStore::new()), sequencer(), Arc::<AtomicBool>::default());
    let behind_cable = Intercepted::<_, Cable>::new(Arc::clone(&store), Cable(Arc::clone(&is_cut)));
    let (cut_off, healthy) =
        (Served::of(logged(behind_cable, sequencer.clone())), Served::of(logged(store, sequencer)));
    let open = |addresses: String| Tables::open(&addresses, ClientOptions::default()).unwrap();
    let (both, lone) = (open(format!("{},{}", cut_off.address, healthy.address)), open(cut_off.address.to_string()));
    // The second commit finds the table's kind, and caches it.
    (0..2).for_each(|_| lone.run(|tx| tx.put("t", "a", "1")).unwrap());
    is_cut.store(true, Ordering::SeqCst);
    assert_eq!(both.get("t", "a").unwrap().unwrap(), b"1");
    assert_eq!((cut_off.counts.begun.get(), healthy.counts.begun.get()), (3, 1));
    assert!(until("it is not ready", || cut_off.counts.obstacle()).contains("the cable is cut"));

    // A client that has no other server learns the cause, and still commits.
    let failed = lone.get("t", "a");
    assert!(matches!(&failed, Err(Error::Table(failure)) if failure.kind == FailureKind::Store), "{failed:?}");
    lone.run(|tx| tx.put("t", "b", "2")).unwrap();
    is_cut.store(false, Ordering::SeqCst);
    wait_until("it is ready again", || cut_off.counts.obstacle().is_none());
}

#[test]
fn consumer_outlasts_a_store_that_is_away() {
    let is_cut = Arc::<AtomicBool>::default();
    let store = Intercepted::<_, Cable>::new(MemoryStore::new(), Cable(Arc::clone(&is_cut)));
    let served = Served::of(logged(store, sequencer()));
    let tables = Tables::open(served.address.to_string(), ClientOptions::default()).unwrap();
    tables.run(|tx| tx.put("source", "a", "")).unwrap();
    let mut calls = 0;
    let look_up = |tx: &Tx, _: &Committed| {
        calls += 1;
        is_cut.store(calls == 1, Ordering::SeqCst);
        let read = tx.get("uncached", "k");
        is_cut.store(false, Ordering::SeqCst);
        read.and_then(|_| tx.add("counts", "rows", 1))
    };
    is_cut.store(true, Ordering::SeqCst);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            wait_until("the consumer is told to wait", || served.counts.failures.iter().any(|count| count.get() > 1));
            is_cut.store(false, Ordering::SeqCst);
        });
        let name = seriatim_kv::StoreName::new("counter").unwrap();
        let options = ConsumeOptions::default().until_idle(Duration::ZERO);
        tables.consume(&name, &FeedFilter::new().table("source"), options, look_up).unwrap();
    });
    assert_eq!((calls, tables.counter("counts", "rows").unwrap()), (2, 1));
}
