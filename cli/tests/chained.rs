//! `commit_and_begin` against a real server.

use std::time::Duration;

use seriatim_client::{Chained, Outcome};
use seriatim_core::{BeginOptions, ChangeSet, Status};

use crate::common::Served;

#[test]
fn chained_transactions_see_their_predecessors() {
    let served = Served::start(&[]);
    let client = served.connect();
    std::thread::scope(|scope| {
        for key in 0..4u8 {
            let client = &client;
            scope.spawn(move || {
                // A snapshot without the previous commit would make this key conflict.
                let changes = ChangeSet::of_writes([&[key][..]]);
                let mut tx = client.begin(BeginOptions::default()).unwrap();
                for _ in 0..25 {
                    let Chained { csn, next } = tx.commit_and_begin(&changes).unwrap();
                    let next = next.unwrap();
                    assert!(next.is_visible(tx.id()) && next.snapshot().csn >= csn);
                    tx = next;
                }
            });
        }
    });
    assert!(client.flush(Duration::MAX));
    let state = client.state().unwrap();
    assert_eq!((state.csn.0, state.open, state.invalid), (100, 0, 0));
    assert_eq!(state.outcomes, 104, "no begin was replaced, and only the last of each thread was aborted");
}

#[test]
fn conflict_leaves_no_chained_transaction_open() {
    let served = Served::start(&[]);
    let client = served.connect();
    let changes = ChangeSet::of_writes([b"alice".as_slice()]);
    let [winner, loser] = [(); 2].map(|()| client.begin(BeginOptions::default()).unwrap());
    winner.commit(&changes).unwrap();
    assert_eq!(loser.commit_and_begin(&changes).unwrap_err().outcome(), Outcome::NotCommitted);
    assert_eq!(loser.abort().unwrap(), Status::Aborted);
    assert!(client.flush(Duration::MAX));
    let state = client.state().unwrap();
    assert_eq!((state.open, state.invalid, state.outcomes), (0, 0, 3));
}
