//! Creating a database on servers, and recognising their wiped stores.

use std::sync::Barrier;
use std::thread;

use seriatim_kv::{Db, Mismatch};

use crate::support::accounts::{accounts, assert_refused, set, sum};
use crate::support::postgres::Server;
use crate::support::redis::RedisServer;
use crate::support::serving::embedded;

#[test]
fn wiped_store_is_recognised_by_its_address() {
    let (server, sequencer) = (RedisServer::start(), embedded());
    set(&Db::new(server.store(), sequencer.clone()), 1).unwrap();
    server.run("FLUSHALL");
    assert_refused!(Db::new(server.store(), sequencer), Mismatch::Missing { .. });
    assert_eq!(server.query::<u32>("DBSIZE").unwrap(), 0);
}

#[test]
fn racing_first_transactions_create_one_database_on_servers() {
    let (redis, postgres) = (RedisServer::start(), Server::shared());
    for order in [["a", "b"], ["b", "a"]].repeat(3) {
        redis.run("FLUSHALL");
        let (role, sequencer, start) = (postgres.new_role(), embedded(), Barrier::new(6));
        let open = || {
            let stores: [seriatim_kv::AnyStore; 2] = [redis.store().into(), postgres.store(&role).into()];
            Db::sharded(order.map(crate::support::name).into_iter().zip(stores), sequencer.clone())
        };
        thread::scope(|scope| {
            for key in 0..6 {
                let (db, start) = (open(), &start);
                scope.spawn(move || {
                    start.wait();
                    db.run(|tx| tx.put(&accounts(), &[key], &[1])).unwrap();
                });
            }
        });
        assert_eq!((sum(&open()).unwrap(), sequencer.pruning().unwrap().stores.len()), (6, 1));
    }
}
