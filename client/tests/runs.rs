//! The retrying loop of the blocking client.

use crate::support::{SHORT, connected};
use seriatim_client::{BoxError, Client, Error, Retries};
use seriatim_core::{ChangeSet, CommitError, CommitNumber, Status};
use seriatim_kit::{ScriptedServer, Verdict, wait_until};
use seriatim_wire::{Op, reply};

/// A client of a server that refuses the first commits.
fn refused(times: u32) -> (ScriptedServer, Client) {
    let (server, client) = connected();
    server.script(Op::Commit, times, |call| {
        let too_old =
            CommitError::TooOld { tx: call.sequencer.last(), snapshot: CommitNumber(1), mark: CommitNumber(2) };
        reply::commit(call.out, call.id, [Err(too_old)]);
        Verdict::Done
    });
    (server, client)
}

#[test]
fn run_repeats_its_closure_until_it_commits() {
    let ((server, client), mut attempts) = (refused(2), 0);
    let last = client.run(|tx| {
        attempts += 1;
        Ok::<_, Error>((tx.id(), ChangeSet::default()))
    });
    assert_eq!((server.sequencer.status(last.unwrap()), attempts), (Status::Committed(CommitNumber(1)), 3));
    wait_until("the others have ended", || server.sequencer.unended().is_empty());
}

#[test]
fn run_stops_at_its_limit_and_at_the_closures_error() {
    let ((server, client), mut attempts) = (refused(1), 0);
    let lost = client.run_with(SHORT, Retries::none(), |_| Ok(((), ChangeSet::default())));
    assert!(matches!(lost, Err(Error::Commit(CommitError::TooOld { .. }))), "{lost:?}");
    let own = client.run(|_| {
        attempts += 1;
        Err::<((), _), BoxError>("no funds".into())
    });
    assert_eq!((own.unwrap_err().to_string(), attempts), ("no funds".to_owned(), 1));
    wait_until("both have ended", || server.sequencer.unended().is_empty());
}
