//! The server side of the store host, with one thread per connection.

use std::io;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::thread;

use serde::Serialize;
use seriatim_console::output::chain;
use seriatim_core::WritePointer;
use seriatim_kv::testing::relay;
use seriatim_kv::{PageLimits, Store, StoreError};

use super::protocol::{Reply, Request, SentPage, SentVersions, read_frame, write_frame};
use super::recent::Recent;

/// Serves until no further connection can be taken.
pub fn serve(listener: &UnixListener, store: impl Store) -> io::Error {
    let shared = Arc::new((store, Recent::default()));
    loop {
        let shared = shared.clone();
        // A broken connection affects only its client, which sees the error itself.
        let serve = |(mut stream, _)| {
            thread::Builder::new().spawn(move || while reply(&shared.0, &shared.1, &mut stream).is_ok() {})
        };
        if let Err(error) = listener.accept().and_then(serve) {
            return error;
        }
    }
}

/// Answers the next request.
fn reply(store: &impl Store, recent: &Recent, stream: &mut UnixStream) -> io::Result<()> {
    match postcard::from_bytes(&read_frame(stream)?).map_err(io::Error::other)? {
        Request::Put { row, version, value } => {
            let version = WritePointer(version);
            send(store.put(row, version, value).inspect(|()| recent.put(row, version)), stream)
        }
        Request::Remove { row, version } => {
            recent.remove(row, WritePointer(version));
            send(store.remove(row, WritePointer(version)), stream)
        }
        Request::Versions { row, at_most, limit } => {
            send(store.versions(row, WritePointer(at_most), limit).map(SentVersions::from), stream)
        }
        Request::Scan { start, end, at_most, rows, versions } => {
            let page = store.scan(start, end, WritePointer(at_most), PageLimits { rows, versions });
            send(page.map(SentPage::from), stream)
        }
        Request::Logged { call } => send(Ok(relay::answer(store, call).map_err(io::Error::other)?), stream),
        Request::Flush => send(store.flush(), stream),
        Request::Recent { limit } => {
            let newest = recent.newest(limit as usize).into_iter();
            send(Ok(Vec::from_iter(newest.map(|(row, version)| (row, version.0)))), stream)
        }
    }
}

fn send<T: Serialize>(result: Result<T, StoreError>, stream: &mut UnixStream) -> io::Result<()> {
    let reply = match result {
        Ok(result) => Reply::Done(result),
        Err(error) if error.is_definite() => Reply::Refused(chain(&error)),
        Err(error) => Reply::Doubtful(chain(&error)),
    };
    write_frame(stream, &reply)
}
