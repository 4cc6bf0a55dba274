//! Keeps the versions of keys in one Redis server.
//!
//! All versions are members of one sorted set, which orders them by key and then from the newest to the oldest. A member is the
//! JSON array `[key, inverted version, value]`. Writing a version again therefore changes nothing.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use redis::{Cmd, Connection, FromRedisValue, cmd};
use seriatim_client::{BoxError, StoreName, WritePointer};

const SET: &str = "versions";
/// The members that one request reads at first, and at most. Most reads need only a key's newest versions.
const FIRST_PAGE: usize = 4;
const PAGE_MAX: usize = 1_024;
const TIMEOUT: Duration = Duration::from_secs(5);

/// The new value of each key, or `None` for a deletion.
pub type Changes = BTreeMap<String, Option<String>>;

/// What one transaction wrote to one key. A deletion has no value, and hides the key's older versions.
pub struct Version {
    pub key: String,
    pub pointer: WritePointer,
    pub value: Option<String>,
}

pub struct Shard {
    pub name: StoreName,
    server: redis::Client,
    idle_connections: Mutex<Vec<Connection>>,
}

fn encode(key: &str, pointer: WritePointer, value: Option<&str>) -> String {
    serde_json::json!([key, format!("{:016x}", !pointer.0), value]).to_string()
}

fn decode(member: &str) -> Result<Version, BoxError> {
    let (key, inverted, value): (String, String, Option<String>) = serde_json::from_str(member)?;
    Ok(Version { key, pointer: WritePointer(!u64::from_str_radix(&inverted, 16)?), value })
}

impl Shard {
    pub fn new(name: &str, url: &str) -> Result<Shard, BoxError> {
        Ok(Shard { name: StoreName::new(name)?, server: redis::Client::open(url)?, idle_connections: Mutex::default() })
    }

    /// The value in the newest version of a key that the reader may see.
    pub fn get(
        &self,
        key: &str,
        is_visible: impl Fn(WritePointer) -> Result<bool, BoxError>,
    ) -> Result<Option<String>, BoxError> {
        for version in self.members_starting_with(format!("[{},", serde_json::json!(key))) {
            let version = version?;
            if is_visible(version.pointer)? {
                return Ok(version.value);
            }
        }
        Ok(None)
    }

    /// All versions of the keys with this prefix. Those of one key follow each other, from the newest to the oldest.
    pub fn versions_with_prefix(&self, prefix: &str) -> impl Iterator<Item = Result<Version, BoxError>> {
        let mut start = format!("[{}", serde_json::json!(prefix));
        // Without the closing quote, longer keys match too.
        start.pop();
        self.members_starting_with(start)
    }

    /// Stores all changes under one version. They are durable on return, since Redis syncs before it replies.
    pub fn write(&self, pointer: WritePointer, changes: &Changes) -> Result<(), BoxError> {
        let members = changes.iter().map(|(key, value)| (0, encode(key, pointer, value.as_deref())));
        let members = Vec::from_iter(members);
        if members.is_empty() { Ok(()) } else { self.ask(cmd("ZADD").arg(SET).arg(members)) }
    }

    /// Removes these versions in the given order.
    pub fn remove(&self, versions: &[Version]) -> Result<(), BoxError> {
        for page in versions.chunks(PAGE_MAX) {
            let members = page.iter().map(|version| encode(&version.key, version.pointer, version.value.as_deref()));
            self.ask::<()>(cmd("ZREM").arg(SET).arg(Vec::from_iter(members)))?;
        }
        Ok(())
    }

    fn members_starting_with(&self, start: String) -> impl Iterator<Item = Result<Version, BoxError>> {
        // Redis takes `(` for an exclusive bound. No text has the byte 0xff.
        let end = [b"(", start.as_bytes(), b"\xff"].concat();
        let (mut after, mut page, mut page_size) = (Some(start), Vec::new().into_iter(), FIRST_PAGE);
        std::iter::from_fn(move || {
            if page.len() == 0 {
                let mut range = cmd("ZRANGEBYLEX");
                range.arg(SET).arg(format!("({}", after.take()?)).arg(&end).arg("LIMIT").arg(0).arg(page_size);
                let members: Vec<String> = match self.ask(&range) {
                    Ok(members) => members,
                    Err(error) => return Some(Err(error)),
                };
                after = members.get(page_size - 1).cloned();
                (page, page_size) = (members.into_iter(), PAGE_MAX.min(4 * page_size));
            }
            page.next().map(|member| decode(&member))
        })
    }

    /// After an error the connection is dropped, so that no later request gets a late reply.
    fn ask<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, BoxError> {
        let idle = self.idle_connections.lock().expect("no holder panics").pop();
        let mut connection = idle.map_or_else(|| self.connect(), Ok)?;
        let reply = command.query(&mut connection)?;
        self.idle_connections.lock().expect("no holder panics").push(connection);
        Ok(reply)
    }

    fn connect(&self) -> Result<Connection, BoxError> {
        let connection = self.server.get_connection_with_timeout(TIMEOUT)?;
        connection.set_read_timeout(Some(TIMEOUT))?;
        connection.set_write_timeout(Some(TIMEOUT))?;
        Ok(connection)
    }
}
