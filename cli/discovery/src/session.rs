//! A ZooKeeper session, with the few operations that the announcer needs.
//!
//! It uses only requests that ZooKeeper 3.4 knows, since HBase 1 ships with that version.

use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use async_io::Timer;
use futures::future::{Either, select};
use zookeeper_client::{Acls, Client, CreateMode, Error, SessionInfo, SessionState};

/// The time for which the nodes of a dead server linger. ZooKeeper may impose another.
pub(crate) const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
/// The silence after which the client tries the next of ZooKeeper's servers.
pub(crate) const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// A child of a directory in ZooKeeper.
pub(crate) struct Node {
    pub path: String,
    pub data: Vec<u8>,
    /// The position of the node's creation in ZooKeeper's log.
    pub created: i64,
    /// Whether the node is an ephemeral one of this session.
    pub is_own: bool,
}

/// A session with one server.
pub(crate) struct Session(Client);

impl Session {
    /// Tries once to open a new session, or to resume a lost one.
    pub async fn open(server: SocketAddr, lost: Option<SessionInfo>) -> Result<Session, Error> {
        let connector = lost
            .into_iter()
            .fold(Client::connector(), |connector, lost| connector.with_session(lost))
            .with_session_timeout(SESSION_TIMEOUT)
            .with_connection_timeout(CONNECTION_TIMEOUT)
            .with_server_version(3, 4, 0)
            .with_fail_eagerly();
        connector.connect(&server.to_string()).await.map(Session)
    }

    pub fn is_connected(&self) -> bool {
        self.0.state() == SessionState::SyncConnected
    }

    pub fn info(&self) -> SessionInfo {
        self.0.session().clone()
    }

    /// Ends the session, which deletes its ephemeral nodes, and waits for ZooKeeper's answer.
    pub async fn close(self) {
        let mut watcher = self.0.state_watcher();
        drop(self);
        while !watcher.state().is_terminated() {
            watcher.changed().await;
        }
    }

    /// Reads the children of a directory. A missing directory has none.
    pub async fn children(&self, directory: &str) -> Result<Vec<Node>, Error> {
        let names = tolerate(Error::NoNode, self.0.list_children(directory).await)?.unwrap_or_default();
        let paths = names.iter().map(|name| format!("{directory}/{name}"));
        // The client sends a request when its future is made, so these reads share one round trip.
        let reads: Vec<_> = paths.map(|path| (self.0.get_data(&path), path)).collect();
        let mut nodes = Vec::new();
        for (read, path) in reads {
            if let Some((data, stat)) = tolerate(Error::NoNode, read.await)? {
                let is_own = stat.ephemeral_owner == self.0.session_id().0;
                nodes.push(Node { path, data, created: stat.czxid, is_own });
            }
        }
        Ok(nodes)
    }

    /// Creates a node with open rights unless it exists, and its missing parents as persistent nodes.
    pub async fn create(&self, path: &str, data: &[u8], mode: CreateMode) -> Result<(), Error> {
        let options = mode.with_acls(Acls::anyone_all());
        let mut result = self.0.create(path, data, &options).await;
        if let (Err(Error::NoNode), Some((parent, _))) = (&result, path.rsplit_once('/')) {
            self.0.mkdir(parent, &CreateMode::Persistent.with_acls(Acls::anyone_all())).await?;
            result = self.0.create(path, data, &options).await;
        }
        tolerate(Error::NodeExists, result).map(drop)
    }

    /// Deletes a node unless it is gone.
    pub async fn delete(&self, path: &str) -> Result<(), Error> {
        tolerate(Error::NoNode, self.0.delete(path, None).await).map(drop)
    }
}

/// Turns one expected error into `None`. Other members change the same directories at any time.
fn tolerate<T>(expected: Error, result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error == expected => Ok(None),
        result => result.map(Some),
    }
}

pub(crate) async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    match select(pin!(work), Timer::after(limit)).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}
