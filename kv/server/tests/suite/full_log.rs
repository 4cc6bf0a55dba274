//! A table server whose sequencer has no space for its log.

use std::time::{Duration, Instant};

use seriatim_client::tables::{RunOptions, Selection, TableKind, Tables};
use seriatim_client::{Client, ClientOptions, Error};
use seriatim_kit::wait_until;
use seriatim_kv::MemoryStore;
use seriatim_net::{Embedded, Server, ServerOptions};
use seriatim_wal::MemoryStorage;
use seriatim_wire::tables::Action::{self, Get, Settle};
use seriatim_wire::tables::Write::Put;
use seriatim_wire::tables::{FailureKind, Target};

use crate::support::{Running, Served, keys, logged, new, options, values};

fn with_short_segments() -> ServerOptions {
    let mut options = options();
    options.pipeline.log.segment_bytes = 1 << 20;
    options.pipeline.log.group_bytes_max = 256 << 10;
    options
}

fn embedded_on(disk: &MemoryStorage) -> Embedded {
    Embedded::over(Box::new(disk.clone()), &with_short_segments().pipeline).unwrap().0
}

/// Runs a test with an embedded sequencer, and with a separate sequencer.
fn with_each_sequencer(test: impl Fn(&MemoryStorage, &Served, Tables)) {
    let run = |disk, db| {
        let served = Served::of(db);
        test(disk, &served, Tables::open(served.address, ClientOptions::default()).unwrap());
    };
    let [own, remote] = [1, 2].map(MemoryStorage::with_seed);
    run(&own, logged(MemoryStore::new(), embedded_on(&own)));
    let sequencer = Server::start_over(Box::new(remote.clone()), with_short_segments()).unwrap();
    let address = sequencer.address();
    let _running = Running::new(sequencer.stop_handle(), move || sequencer.run().unwrap());
    run(&remote, logged(MemoryStore::new(), Client::connect(address, ClientOptions::default()).unwrap()));
}

fn fill(disk: &MemoryStorage, served: &Served) {
    let mut peer = served.connect();
    disk.set_capacity_bytes(disk.used_bytes());
    while let Ok((tx, _)) = peer.step(new(), &[], Action::Write)
        && peer.commit(tx, &[Put("filling", b"a", &[1; 50_000])]).is_ok()
    {}
    wait_until("the server is not ready", || served.counts.obstacle().is_some());
}

fn make_room(disk: &MemoryStorage, served: &Served) {
    disk.set_capacity_bytes(u64::MAX);
    wait_until("the server is ready again", || served.counts.obstacle().is_none());
}

#[test]
fn every_kind_of_read_goes_on() {
    with_each_sequencer(|disk, served, tables| {
        tables.put("t", "a", "1").unwrap();
        tables.add("views", "a", 3).unwrap();
        tables.put_expiring("sessions", "lasting", "1", Duration::from_secs(3600)).unwrap();
        tables.put_expiring("sessions", "brief", "1", Duration::from_secs(2)).unwrap();
        fill(disk, served);

        assert_eq!(served.connect().read(Get(keys("t", &["a"]))), values(&[Some("1")]));
        assert_eq!(tables.snapshot().unwrap().counter("views", "a").unwrap(), 3);
        assert_eq!(tables.run(|tx| tx.count(&Selection::table("t"))).unwrap(), 1);
        assert_eq!(tables.wait_for_change("t", "a", None, Duration::ZERO).unwrap(), Some(b"1".into()));
        assert!(!tables.create_table("t", TableKind::Plain).unwrap());
        let mut own_write = None;
        let refused = tables.run_with(RunOptions { attempts_max: 1, ..RunOptions::default() }, |tx| {
            tx.put_expiring("t", "own", "1", Duration::from_secs(3600))?;
            own_write = tx.get("t", "own")?;
            Ok::<_, Error>(())
        });
        assert_eq!((refused.is_err(), own_write), (true, Some(b"1".into())));
        wait_until("a value expires", || tables.get("sessions", "brief").unwrap().is_none());
        assert_eq!(tables.keys(&Selection::table("sessions")).unwrap(), [b"lasting"]);
    });
}

#[test]
fn transaction_that_began_without_space_never_commits() {
    with_each_sequencer(|disk, served, tables| {
        tables.put("t", "a", "old").unwrap();
        fill(disk, served);
        let mut peer = served.connect();
        let tx = peer.begin(&[Put("t", b"a", b"new")]);

        make_room(disk, served);
        let refusal = peer.commit(tx, &[]).unwrap_err();
        assert!(refusal.kind == FailureKind::Unavailable && refusal.is_retryable, "{refusal:?}");
        assert_eq!(peer.step(Target::Open(tx), &[], Settle).unwrap_err().kind, FailureKind::Lost);
        assert_eq!(tables.get("t", "a").unwrap(), Some(b"old".into()));
        tables.put("t", "a", "new").unwrap();
    });
}

#[test]
fn snapshot_keeps_its_values_when_commits_resume() {
    with_each_sequencer(|disk, served, tables| {
        tables.put("t", "a", "old").unwrap();
        fill(disk, served);
        let snapshot = tables.snapshot().unwrap();
        make_room(disk, served);
        let resumed = Instant::now();
        wait_until("the store would have overwritten the value", || {
            tables.put("t", "a", "new").unwrap();
            resumed.elapsed() > Duration::from_secs(3)
        });
        assert_eq!(snapshot.get("t", "a").unwrap(), Some(b"old".into()));
    });
}
