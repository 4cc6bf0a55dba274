//! The server, and not the client, cuts a page to size.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use seriatim_kit::{Proxy, Way};
use seriatim_kv::store::partitions::Store;
use seriatim_kv::{Db, Durability, PostgresStore, RedisStore, Table};

use crate::support::Sequencer;
use crate::support::postgres::Server;
use crate::support::redis::RedisServer;

/// Forwards connections, and counts the bytes from the server before the client gets them.
fn forward(from: PathBuf, to: &Path) -> Arc<AtomicUsize> {
    let count = Arc::new(AtomicUsize::new(0));
    let result = count.clone();
    let proxy = Proxy::unix(from, to, move |link, way, bytes| {
        count.fetch_add(if way == Way::Reply { bytes.len() } else { 0 }, Ordering::SeqCst);
        link.send(way, bytes)
    });
    proxy.unwrap();
    result
}

fn sends_one_page(store: impl Store, sent: &AtomicUsize) {
    let (db, table) = (Db::new(store, Arc::new(Sequencer::default())), Table::new("t"));
    let value = vec![7; 400_000];
    for _ in 0..4 {
        db.run(|tx| (0..4).try_for_each(|key| tx.put(&table, &[key], &value))).unwrap();
    }
    db.catch_up().unwrap();
    db.set_cache_bytes(0);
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
    let (server, directory) = (Server::shared(), tempfile::tempdir().unwrap());
    let sent = forward(directory.path().join(".s.PGSQL.5432"), &server.directory().join(".s.PGSQL.5432"));
    let address = format!("host={} user={} dbname=postgres", directory.path().display(), server.new_role());
    sends_one_page(PostgresStore::connect(&address, Durability::Process).unwrap(), &sent);
}

#[test]
fn redis_sends_one_page() {
    let server = RedisServer::start();
    let sent = forward(server.path("proxy"), &server.path("redis"));
    let address = format!("redis+unix://{}", server.path("proxy").display());
    sends_one_page(RedisStore::connect(&address, Durability::Process).unwrap(), &sent);
}
