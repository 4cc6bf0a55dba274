//! The event loop's connections, and which of them have work.

use rustc_hash::FxHashSet;

use crate::transport::connection::{Connection, Connections};
use crate::transport::network::ConnectionId;

/// Connections by ID. A *ready* one has something to read or decide, and a *touched* one something to send. Either may
/// have closed since.
#[derive(Default)]
pub(crate) struct ConnectionTable {
    all: Connections,
    ready: Vec<ConnectionId>,
    touched: FxHashSet<ConnectionId>,
}

impl ConnectionTable {
    pub fn len(&self) -> usize {
        self.all.len()
    }

    pub fn get(&self, id: ConnectionId) -> Option<&Connection> {
        self.all.get(&id).map(Box::as_ref)
    }

    pub fn get_mut(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.all.get_mut(&id).map(Box::as_mut)
    }

    pub fn values(&self) -> impl Iterator<Item = &Connection> {
        self.all.values().map(Box::as_ref)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Connection> {
        self.all.values_mut().map(Box::as_mut)
    }

    pub fn insert(&mut self, connection: Box<Connection>) {
        let replaced = self.all.insert(connection.id, connection);
        assert!(replaced.is_none(), "two connections share an ID, so one would get the other's replies");
    }

    pub fn remove(&mut self, id: ConnectionId) -> Option<Box<Connection>> {
        self.all.remove(&id)
    }

    /// Inserts a connection that was taken out to be served.
    pub fn put_back(&mut self, connection: Box<Connection>) {
        self.touch(connection.id);
        self.insert(connection);
    }

    pub fn touch(&mut self, id: ConnectionId) {
        self.touched.insert(id);
    }

    /// A connection whose output is sent in this turn.
    pub fn for_reply(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        let connection = self.all.get_mut(&id)?;
        self.touched.insert(id);
        Some(connection)
    }

    /// All connections, and a function that touches one of them.
    pub fn for_replies(&mut self) -> (&mut Connections, impl FnMut(ConnectionId)) {
        let touched = &mut self.touched;
        (&mut self.all, move |id| _ = touched.insert(id))
    }

    /// All connections. The caller must touch those to which it replies.
    pub fn all_mut(&mut self) -> &mut Connections {
        &mut self.all
    }

    /// Has the connections for which `must_close` holds closed in this turn, without their replies.
    pub fn break_off_if(&mut self, mut must_close: impl FnMut(&mut Connection) -> bool) {
        for connection in self.all.values_mut() {
            if must_close(connection) {
                connection.mark_broken();
                self.touched.insert(connection.id);
            }
        }
    }

    pub fn take_touched(&mut self) -> FxHashSet<ConnectionId> {
        let next = FxHashSet::with_capacity_and_hasher(self.touched.len(), Default::default());
        std::mem::replace(&mut self.touched, next)
    }

    /// Makes connections ready, behind those that are already.
    pub fn schedule(&mut self, ids: impl IntoIterator<Item = ConnectionId>) {
        self.ready.extend(ids);
    }

    pub fn ready(&self) -> &[ConnectionId] {
        &self.ready
    }

    pub fn take_ready(&mut self) -> Vec<ConnectionId> {
        let next = Vec::with_capacity(self.ready.len());
        std::mem::replace(&mut self.ready, next)
    }
}
