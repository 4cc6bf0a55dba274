//! Commands that only read, on any key of a store, for `seriatim-migrate`. Not a stable API.

use redis::{Value, cmd};

use super::RedisStore;
use super::session::Call;
use crate::StoreError;
use crate::connections::Request;
use crate::partitions::Partition;

/// A key. The store knows its prefix, and in a cluster its node.
#[derive(Clone)]
pub enum Key {
    /// The key of the store's manifest.
    Manifest,
    /// The key of a partition whose name ends with this word.
    OfPartition(Partition, &'static str),
    /// A key with exactly this name, on a server that is no cluster.
    Named(Vec<u8>),
}

/// A command whose first argument is its only key.
pub struct Command {
    /// Its name, such as `HGET`.
    pub name: &'static str,
    /// Its key.
    pub key: Key,
    /// The arguments after the key.
    pub arguments: Vec<Vec<u8>>,
}

/// The strings of a reply: those of a list, a single one, or none for nil.
pub type Reply = Vec<Vec<u8>>;

/// Runs the commands in one round trip to each primary. They may be sent more than once.
///
/// # Errors
/// If a server fails, or replies with anything but strings.
pub fn read(store: &RedisStore, commands: &[Command]) -> Result<Vec<Reply>, StoreError> {
    let keys = store.keys();
    let call = |Command { name, key, arguments }: &Command| {
        let (slot, key) = match key {
            Key::Manifest => (keys.manifest_slot(), keys.manifest()),
            Key::OfPartition(partition, name) => (keys.slot(*partition), (keys.start_of(*partition) + name).into()),
            Key::Named(name) => (0, name.clone()),
        };
        let mut command = cmd(name);
        command.arg(key).arg(arguments);
        Call::command(slot, command)
    };
    let replies = store.servers.run("read its keys", Request::Read, &Vec::from_iter(commands.iter().map(call)))?;
    replies.into_iter().map(strings_of).collect()
}

fn strings_of(reply: Value) -> Result<Reply, StoreError> {
    let string = |value| match value {
        Value::BulkString(bytes) => Ok(bytes),
        Value::SimpleString(text) => Ok(text.into()),
        _ => Err(StoreError::Corrupt { what: "reply", bytes: Vec::new() }),
    };
    match reply {
        Value::Nil => Ok(Vec::new()),
        Value::Array(values) => values.into_iter().map(string).collect(),
        value => Ok(vec![string(value)?]),
    }
}
