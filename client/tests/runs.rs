//! The retrying loop of the blocking client.

use crate::fake::{Fake, Verdict};
use seriatim_client::{BoxError, Client, ClientOptions, Error, Retries};
use seriatim_core::{BeginOptions, ChangeSet, CommitError, CommitNumber, Status};
use seriatim_kit::wait_until;
use seriatim_wire::{Request, reply};

/// A client of a server that refuses the first commits.
fn refused(mut times: u32) -> (Fake, Client) {
    let fake = Fake::with(move |_, request, id, out| match request {
        Request::Commit(items) if times > 0 => {
            times -= 1;
            let too_old = |tx| Err(CommitError::TooOld { tx, snapshot: CommitNumber(1), mark: CommitNumber(2) });
            reply::commit(out, id, items.clone().map(|item| too_old(item.tx)).collect::<Vec<_>>());
            Verdict::Done
        }
        _ => Verdict::Serve,
    });
    let client = Client::connect(fake.address(), ClientOptions::default()).unwrap();
    (fake, client)
}

#[test]
fn run_repeats_its_closure_until_it_commits() {
    let ((fake, client), mut attempts) = (refused(2), 0);
    let last = client.run(|tx| {
        attempts += 1;
        Ok::<_, Error>((tx.id(), ChangeSet::default()))
    });
    assert_eq!((fake.status_of(last.unwrap()), attempts), (Status::Committed(CommitNumber(1)), 3));
    wait_until("the others have ended", || fake.open_transactions() == 0);
}

#[test]
fn run_stops_at_its_limit_and_at_the_closures_error() {
    let ((fake, client), mut attempts) = (refused(1), 0);
    let lost = client.run_with(BeginOptions::default(), Retries::none(), |_| Ok(((), ChangeSet::default())));
    assert!(matches!(lost, Err(Error::Commit(CommitError::TooOld { .. }))), "{lost:?}");
    let own = client.run(|_| {
        attempts += 1;
        Err::<((), _), BoxError>("no funds".into())
    });
    assert_eq!((own.unwrap_err().to_string(), attempts), ("no funds".to_owned(), 1));
    wait_until("both have ended", || fake.open_transactions() == 0);
}
