//! A commit brings the transaction for the client's next commit.

use seriatim_client::{Client, ClientOptions};
use seriatim_kv::MemoryStore;
use seriatim_net::Server;
use seriatim_wire::ErrorCode;
use seriatim_wire::tables::Write::{AddWithin, Put};
use seriatim_wire::tables::{Action, Bounds, FailureKind};

use crate::support::*;

/// Runs a test with a sequencer behind a socket, and with an embedded one.
fn with_each_sequencer(test: impl Fn(&mut Peer)) {
    let server = Server::start(options()).unwrap();
    let address = server.address();
    let _running = Running::new(server.stop_handle(), move || server.run().unwrap());
    let remote = Client::connect(address, ClientOptions::default()).unwrap();
    for db in [logged(MemoryStore::new(), remote), logged(MemoryStore::new(), sequencer())] {
        test(&mut Served::of(db).connect());
    }
}

/// A spare that began before its commit would lose the conflict over the key.
#[test]
fn spare_sees_the_commit_that_has_asked_for_it() {
    with_each_sequencer(|peer| {
        peer.write(&[Put("t", b"a", b"0")]).unwrap();
        let (mut tx, mut spares) = (peer.begin(&[]), 0);
        // A server declines while it has not read the new table's kind, and for a commit that a busy machine has delayed.
        while spares < 5 {
            let (answer, spare) = peer.commit_for_spare(tx, &[Put("t", b"a", b"1")]);
            assert_eq!(answer.unwrap().0, tx);
            spares += usize::from(spare.is_some());
            tx = spare.unwrap_or_else(|| peer.begin(&[]));
        }
    });
}

#[test]
fn refused_condition_brings_a_spare_too() {
    with_each_sequencer(|peer| {
        let add = |amount| [AddWithin("balances", b"alice", amount, Bounds { floor: 0, ceiling: 9 })];
        peer.write(&add(1)).unwrap();
        let spare = (0..100).find_map(|_| {
            let tx = peer.begin(&[]);
            let (answer, spare) = peer.commit_for_spare(tx, &add(-2));
            assert!(matches!(answer.unwrap_err().kind, FailureKind::ConditionFailed(_)));
            spare
        });
        peer.commit(spare.expect("a refusal has brought a spare"), &add(-1)).unwrap();
    });
}

#[test]
fn repeated_commit_brings_no_spare() {
    let served = Served::start();
    let mut peer = served.connect();
    let (tx, committed) = peer.write(&[Put("t", b"a", b"0")]).unwrap();
    assert_eq!(peer.commit_for_spare(tx, &[]), (Ok((tx, committed)), None));
}

#[test]
fn only_a_commit_may_ask_for_a_spare() {
    let served = Served::start();
    let mut peer = served.connect();
    let tx = peer.begin(&[]);
    peer.send_for_spare(tx, &[], Action::Write);
    assert_eq!(peer.receive(), Err(ErrorCode::Malformed));
}
