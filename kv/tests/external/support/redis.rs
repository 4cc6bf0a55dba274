//! A real Redis server of a test's own, behind a socket in a directory of its own.

use std::path::PathBuf;

use redis::{Connection, FromRedisValue, RedisResult};
use seriatim_kit::{Port, Redis};
use seriatim_kv::{Durability, RedisStore};

use super::documented;

pub struct RedisServer {
    server: Redis,
    directory: tempfile::TempDir,
}

impl RedisServer {
    pub fn start() -> RedisServer {
        RedisServer::with("")
    }

    /// Starts a server with additional arguments, and waits until it listens.
    pub fn with(arguments: &str) -> RedisServer {
        let directory = tempfile::tempdir().unwrap();
        let server = Redis::start(Redis::command(), directory.path(), arguments).expect("redis-server exited");
        RedisServer { server, directory }
    }

    /// A server that syncs each write, and has a user `app` with the password `p@ss` and only the rights that the handbook
    /// lists.
    pub fn as_documented() -> RedisServer {
        let server = RedisServer::with(Redis::SYNCED);
        let right = |word: &str| match word {
            "WAITAOF" if !Redis::has_waitaof() => None,
            _ if word.starts_with(char::is_uppercase) => Some(format!("+{}", word.replace(' ', "|"))),
            _ => Some(format!("~{word}")),
        };
        let rights: Vec<_> = documented("The Redis user of a store needs").filter_map(right).collect();
        server.run(&format!("ACL SETUSER app on >p@ss {}", rights.join(" ")));
        server
    }

    /// The address for the user of [`RedisServer::as_documented`].
    pub fn address_of_app(&self) -> String {
        format!("{}?user=app&pass=p%40ss", self.address())
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn address(&self) -> String {
        self.server.address()
    }

    pub fn store(&self) -> RedisStore {
        RedisStore::connect(&self.address(), Durability::Process).unwrap()
    }

    pub fn connection(&self) -> RedisResult<Connection> {
        redis::Client::open(self.address())?.get_connection()
    }

    pub fn query<T: FromRedisValue>(&self, line: &str) -> RedisResult<T> {
        command(line).query(&mut self.connection()?)
    }

    pub fn run(&self, line: &str) {
        self.query::<()>(line).expect(line);
    }

    /// A field of `INFO`; empty if it is missing.
    pub fn info(&self, field: &str) -> String {
        let info: String = self.query("INFO").unwrap();
        info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')).unwrap_or_default().to_owned()
    }

    /// Listens on a free TCP port too. Redis cannot choose one itself.
    pub fn listen(&self) -> u16 {
        let port = Port::reserve().unwrap().keep().port();
        self.run(&format!("CONFIG SET port {port}"));
        port
    }
}

pub fn command(line: &str) -> redis::Cmd {
    redis::Cmd::new().arg(line.split(' ').collect::<Vec<_>>()).clone()
}
