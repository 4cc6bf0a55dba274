//! The server side of the store host, with one thread per connection.

use std::io;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;

use serde::Serialize;
use seriatim_console::output::chain;
use seriatim_core::WritePointer;
use seriatim_kv::{Page, PageLimits, Store, StoreError, Versions};

use super::protocol::{
    PAGE_BYTES_MAX, Reply, Request, SentPage, SentVersions, WRITE_BYTES_MAX, read_frame, write_frame,
};
use super::recent::Recent;

/// Connections that are served at a time; more wait in the listener's queue until one ends.
pub const CONNECTIONS_MAX: usize = 256;

/// A store and its listening socket.
pub struct StoreHost<S> {
    listener: UnixListener,
    shared: Arc<Shared<S>>,
}

struct Shared<S> {
    store: S,
    recent: Recent,
    connections: Mutex<usize>,
    one_ended: Condvar,
}

impl<S: Store> StoreHost<S> {
    /// Listens on a socket that is made at `path`.
    ///
    /// # Errors
    /// If the path is in use, too long for a socket, or cannot be written.
    pub fn bind(path: &Path, store: S) -> io::Result<StoreHost<S>> {
        let listener = UnixListener::bind(path)?;
        let shared =
            Shared { store, recent: Recent::default(), connections: Mutex::default(), one_ended: Condvar::new() };
        Ok(StoreHost { listener, shared: Arc::new(shared) })
    }

    /// Serves until the listener fails.
    ///
    /// # Errors
    /// If no further connection can be taken.
    pub fn serve(self) -> io::Result<()> {
        loop {
            let slot = Slot::take(self.shared.clone());
            let (stream, _) = self.listener.accept()?;
            let builder = thread::Builder::new().name("store-connection".into());
            // A broken connection affects only its client, which sees the error itself.
            builder.spawn(move || drop(serve_connection(stream, &slot.0)))?;
        }
    }
}

/// One of the [`CONNECTIONS_MAX`] connection slots.
struct Slot<S>(Arc<Shared<S>>);

impl<S> Slot<S> {
    /// Waits for a free slot.
    fn take(shared: Arc<Shared<S>>) -> Slot<S> {
        let mut taken = shared.connections.lock().unwrap_or_else(PoisonError::into_inner);
        while *taken >= CONNECTIONS_MAX {
            taken = shared.one_ended.wait(taken).unwrap_or_else(PoisonError::into_inner);
        }
        *taken += 1;
        drop(taken);
        Slot(shared)
    }
}

impl<S> Drop for Slot<S> {
    fn drop(&mut self) {
        *self.0.connections.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        self.0.one_ended.notify_one();
    }
}

fn serve_connection<S: Store>(mut stream: UnixStream, shared: &Shared<S>) -> io::Result<()> {
    let mut body = Vec::new();
    while read_frame(&mut stream, &mut body)? {
        let sent = match postcard::from_bytes(&body) {
            Ok(request) => shared.reply(request, &mut stream)?,
            Err(error) => write_frame(&mut stream, &Reply::<()>::Refused(error.to_string()))?,
        };
        if !sent {
            return Err(io::Error::other("a reply exceeds the frame limit"));
        }
    }
    Ok(())
}

impl<S: Store> Shared<S> {
    fn reply(&self, request: Request<'_>, out: &mut UnixStream) -> io::Result<bool> {
        match request {
            Request::Put { row, value, .. } if row.len() + value.map_or(0, <[u8]>::len) > WRITE_BYTES_MAX => {
                write_frame(
                    out,
                    &Reply::<()>::Refused(format!("the host takes rows with values up to {WRITE_BYTES_MAX} bytes")),
                )
            }
            Request::Put { row, version, value } => {
                let result = self.store.put(row, WritePointer(version), value);
                if result.is_ok() {
                    self.recent.put(row, WritePointer(version));
                }
                finish(result, out)
            }
            Request::Remove { row, version } => {
                self.recent.remove(row, WritePointer(version));
                finish(self.store.remove(row, WritePointer(version)), out)
            }
            Request::Versions { row, at_most, limit } => finish(
                self.store.versions(row, WritePointer(at_most), limit).map(cut_versions).map(SentVersions::from),
                out,
            ),
            Request::Scan { start, end, at_most, rows, versions } => {
                let limits = PageLimits { rows, versions };
                finish(
                    self.store.scan(start, end, WritePointer(at_most), limits).map(cut_page).map(SentPage::from),
                    out,
                )
            }
            Request::Flush => finish(self.store.flush(), out),
            Request::Recent { limit } => {
                let newest = self.recent.newest(limit as usize).into_iter();
                finish(Ok(Vec::from_iter(newest.map(|(row, version)| (row, version.0)))), out)
            }
        }
    }
}

fn finish<T: Serialize>(result: Result<T, StoreError>, out: &mut UnixStream) -> io::Result<bool> {
    let reply = match result {
        Ok(result) => Reply::Done(result),
        Err(error) if error.is_definite() => Reply::Refused(chain(&error)),
        Err(error) => Reply::Doubtful(chain(&error)),
    };
    write_frame(out, &reply)
}

/// As many of the versions as fit a frame, at least one.
fn cut_versions(mut versions: Versions) -> Versions {
    let mut bytes = 0;
    let fits = versions.newest.iter().take_while(|version| {
        bytes += 16 + version.value.as_ref().map_or(0, Vec::len);
        bytes <= PAGE_BYTES_MAX
    });
    let keep = fits.count().max(1);
    if versions.newest.len() > keep {
        versions.newest.truncate(keep);
        versions.more = true;
    }
    versions
}

/// As many of the rows as fit a frame, at least one.
fn cut_page(mut page: Page) -> Page {
    let mut bytes = 0;
    for (index, row) in page.rows.iter_mut().enumerate() {
        row.versions = cut_versions(std::mem::take(&mut row.versions));
        let values = row.versions.newest.iter().map(|version| 16 + version.value.as_ref().map_or(0, Vec::len));
        bytes += 16 + row.row.len() + values.sum::<usize>();
        if bytes > PAGE_BYTES_MAX && index > 0 {
            page.next = Some(std::mem::take(&mut row.row));
            page.rows.truncate(index);
            break;
        }
    }
    page
}
