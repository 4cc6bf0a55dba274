//! The server, and not the client, cuts a page to size.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use seriatim_kv::{Db, Durability, PostgresStore, RedisStore, Store, Table};

use crate::support::Sequencer;
use crate::support::postgres::Server;
use crate::support::redis::RedisServer;

/// Forwards connections, and counts the bytes from the server before the client gets them.
fn forward(from: &Path, to: PathBuf) -> Arc<AtomicUsize> {
    let (listener, count) = (UnixListener::bind(from).unwrap(), Arc::new(AtomicUsize::new(0)));
    let result = count.clone();
    thread::spawn(move || {
        for mut client in listener.incoming().map(Result::unwrap) {
            let (mut server, count) = (UnixStream::connect(&to).unwrap(), count.clone());
            let (mut requests, mut sink) = (client.try_clone().unwrap(), server.try_clone().unwrap());
            thread::spawn(move || (io::copy(&mut requests, &mut sink), sink.shutdown(Shutdown::Both)));
            thread::spawn(move || {
                let mut bytes = vec![0; 1 << 16];
                while let Ok(len @ 1..) = server.read(&mut bytes) {
                    count.fetch_add(len, Ordering::SeqCst);
                    client.write_all(&bytes[..len]).ok();
                }
            });
        }
    });
    result
}

fn sends_one_page(store: impl Store, sent: &AtomicUsize) {
    let (db, table) = (Db::new(store, Arc::new(Sequencer::default())), Table::new("t"));
    let value = vec![7; 400_000];
    for _ in 0..4 {
        db.run(|tx| (0..4).try_for_each(|key| tx.put(&table, &[key], &value))).unwrap();
    }
    let view = db.snapshot().unwrap();
    let scan = || view.scan(&table, ..).unwrap().next().unwrap().unwrap().value;
    for read in [&scan as &dyn Fn() -> Vec<u8>, &|| view.get(&table, &[1]).unwrap().unwrap()] {
        sent.store(0, Ordering::SeqCst);
        assert!(read() == value);
        let sent = sent.load(Ordering::SeqCst);
        assert!((value.len()..1 << 20).contains(&sent), "{sent} bytes");
    }
}

#[test]
fn postgres_sends_one_page() {
    let (Some(server), directory) = (Server::shared(), tempfile::tempdir().unwrap()) else { return };
    let sent = forward(&directory.path().join(".s.PGSQL.5432"), server.directory().join(".s.PGSQL.5432"));
    let address = format!("host={} user={} dbname=postgres", directory.path().display(), server.new_role());
    sends_one_page(PostgresStore::connect(&address, Durability::Process).unwrap(), &sent);
}

#[test]
fn redis_sends_one_page() {
    let Some(server) = RedisServer::start() else { return };
    let sent = forward(&server.path("proxy"), server.path("socket"));
    let address = format!("redis+unix://{}", server.path("proxy").display());
    sends_one_page(RedisStore::connect(&address, Durability::Process).unwrap(), &sent);
}
