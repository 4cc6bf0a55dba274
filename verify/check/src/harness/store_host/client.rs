//! The client of the store host: [`seriatim_kv::Store`] over a Unix socket.

use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use serde::de::DeserializeOwned;
use seriatim_core::WritePointer;
use seriatim_kv::logged::rebuild::outlast_losses;
use seriatim_kv::testing::relay;
use seriatim_kv::{Coordinator, Db, Page, PageLimits, Store, StoreError, Versions};

use super::protocol::{Reply, Request, SentPage, SentVersions, read_frame, write_frame};
use crate::error::{CheckError, asking};
use crate::harness::args::DatabaseKind;
use crate::harness::threads::lock;

/// A store that lives in another process. Any number of threads may use it; each call in progress has a connection of
/// its own, and idle ones are kept for the next.
pub struct HostedStore {
    path: PathBuf,
    idle: Mutex<Vec<UnixStream>>,
}

impl HostedStore {
    /// The store behind the socket at `path`. Connects with the first call.
    pub fn new(path: &Path) -> HostedStore {
        HostedStore { path: path.to_path_buf(), idle: Mutex::default() }
    }

    /// Opens the database in this store. A logged database is opened as by `tables serve`.
    pub fn open(self, kind: DatabaseKind, sequencer: impl Coordinator) -> Result<Db, CheckError> {
        if !kind.is_logged() {
            return Ok(Db::new(self, sequencer));
        }
        let store = relay::connect(move |call| Ok(self.call("pass a call on", Request::Logged { call })?));
        let db = Db::new(store.map_err(asking("reach the store host"))?, sequencer);
        outlast_losses(&db);
        Ok(db)
    }

    /// Rows and versions that a direct database has put last and not removed since, newest first.
    ///
    /// # Errors
    /// If the host does not answer.
    pub fn recent(&self, limit: u32) -> Result<Vec<(Vec<u8>, WritePointer)>, StoreError> {
        let recent: Vec<_> = self.call("list the newest versions", Request::Recent { limit })?;
        Ok(recent.into_iter().map(|(row, version)| (row, WritePointer(version))).collect())
    }

    fn call<T: DeserializeOwned>(&self, action: &'static str, request: Request<'_>) -> Result<T, StoreError> {
        let refused = |error: io::Error| StoreError::Refused { action, source: error.into() };
        let doubtful = |error: io::Error| StoreError::Doubtful { action, source: error.into() };
        let idle = lock(&self.idle).pop();
        let mut stream = idle.map_or_else(|| UnixStream::connect(&self.path), Ok).map_err(refused)?;
        // Every early return drops the connection. After an I/O error the request is in doubt.
        let body = write_frame(&mut stream, &request).and_then(|()| read_frame(&mut stream)).map_err(doubtful)?;
        let reply = postcard::from_bytes(&body).map_err(|error| doubtful(io::Error::other(error)))?;
        lock(&self.idle).push(stream);
        match reply {
            Reply::Done(result) => Ok(result),
            Reply::Refused(why) => Err(refused(io::Error::other(why))),
            Reply::Doubtful(why) => Err(doubtful(io::Error::other(why))),
        }
    }
}

impl Store for HostedStore {
    const VERSIONED: bool = true;

    fn put(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        self.call("put a version", Request::Put { row, version: version.0, value })
    }

    fn remove(&self, row: &[u8], version: WritePointer) -> Result<(), StoreError> {
        self.call("remove a version", Request::Remove { row, version: version.0 })
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.call("read the versions of a row", Request::Versions { row, at_most: at_most.0, limit })
            .map(SentVersions::into)
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        let PageLimits { rows, versions } = limits;
        self.call("scan rows", Request::Scan { start, end, at_most: at_most.0, rows, versions }).map(SentPage::into)
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.call("flush", Request::Flush)
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use seriatim_kv::MemoryStore;

    use super::super::{UnixListener, server::serve};
    use super::*;

    /// A host that ends with the test's process.
    fn host(directory: &tempfile::TempDir) -> HostedStore {
        let path = directory.path().join("store");
        let listener = UnixListener::bind(&path).unwrap();
        thread::spawn(move || serve(&listener, MemoryStore::new()));
        HostedStore::new(&path)
    }

    #[test]
    fn hosted_store_matches_a_local_store() {
        let directory = tempfile::tempdir().unwrap();
        let hosted = host(&directory);
        let plain = MemoryStore::new();
        let seed = fastrand::u64(..);
        println!("seed {seed}");
        let mut random = fastrand::Rng::with_seed(seed);
        for _ in 0..500 {
            let (row, version) = (vec![random.u8(0..9)], WritePointer(random.u64(1..50)));
            let value = random.bool().then(|| vec![random.u8(..)]);
            if random.u8(0..4) == 0 {
                hosted.remove(&row, version).unwrap();
                plain.remove(&row, version).unwrap();
            } else {
                hosted.put(&row, version, value.as_deref()).unwrap();
                plain.put(&row, version, value.as_deref()).unwrap();
            }
            let at_most = WritePointer(random.u64(..60));
            let limits = PageLimits { rows: random.usize(1..4), versions: random.usize(1..4) };
            let (mine, theirs) =
                (hosted.versions(&row, at_most, 3).unwrap(), plain.versions(&row, at_most, 3).unwrap());
            assert_eq!(mine, theirs);
            let end = [random.u8(0..12)];
            let (mine, theirs) = (hosted.scan(&row, &end, at_most, limits), plain.scan(&row, &end, at_most, limits));
            assert_eq!(mine.unwrap(), theirs.unwrap());
        }
    }

    #[test]
    fn recent_lists_newest_versions_first() {
        let directory = tempfile::tempdir().unwrap();
        let store = host(&directory);
        for version in 1..=5 {
            store.put(b"row", WritePointer(version), None).unwrap();
        }
        store.remove(b"row", WritePointer(4)).unwrap();
        let newest: Vec<u64> = store.recent(3).unwrap().into_iter().map(|(_, version)| version.0).collect();
        assert_eq!(newest, [5, 3, 2]);
    }

    #[test]
    fn put_without_a_host_fails_definitely() {
        let directory = tempfile::tempdir().unwrap();
        let store = HostedStore::new(&directory.path().join("missing"));
        assert!(store.put(b"row", WritePointer(1), None).unwrap_err().is_definite());
    }
}
