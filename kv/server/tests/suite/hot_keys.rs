//! The begins that wait for a hot key, and whose callers may have a deadline.

use seriatim_wire::tables::Action::Get;
use seriatim_wire::tables::Write::Put;
use seriatim_wire::tables::{Action, Begin, FailureKind, Target};

use crate::support::{Peer, Served, keys};

fn read() -> Action<'static> {
    Get(keys("stock", &["bolts"]))
}

fn attempt(run: u64, timeout_ms: u64) -> Target<'static> {
    Target::New(Begin { run, timeout_ms, ..Begin::default() })
}

#[test]
fn begin_that_outwaits_its_timeout_is_sent_back_only_once() {
    let served = Served::start();
    let (mut crowd, mut hasty) = (served.connect(), served.connect());
    let write = [Put("stock", b"bolts", b"1")];
    crowd.write(&write).unwrap();
    let begin = |peer: &mut Peer, run| peer.step(attempt(run, 0), &write, read()).unwrap().0;
    let of_crowd = Vec::from_iter((1..=200).map(|run| begin(&mut crowd, run)));
    let of_hasty = [1, 2].map(|run| begin(&mut hasty, run));
    crowd.write(&write).unwrap();
    let lose = |peer: &mut Peer, tx| assert!(peer.commit(tx, &[]).unwrap_err().is_at_once);
    of_crowd.into_iter().for_each(|tx| lose(&mut crowd, tx));
    of_hasty.into_iter().for_each(|tx| lose(&mut hasty, tx));

    // None of the crowd ends its transaction, so each keeps the key until its lease is over.
    (1..=200).for_each(|run| crowd.send_step(attempt(run, 0), &[], read()));
    crowd.answer(read()).unwrap();
    let is_sent_back = |peer: &mut Peer| peer.answer(read()).is_err_and(|failure| failure.kind == FailureKind::Again);
    hasty.send_step(attempt(1, 1), &[], read());
    assert!(is_sent_back(&mut hasty));
    [1, 2].into_iter().for_each(|run| hasty.send_step(attempt(run, 1), &[], read()));
    assert!(is_sent_back(&mut hasty), "the second run has waited for the first time");
    drop(crowd);
    assert!(!is_sent_back(&mut hasty), "the first run has shown that it has no deadline");
}
