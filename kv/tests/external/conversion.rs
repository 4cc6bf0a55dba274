//! Conversions in Redis, PostgreSQL and fjall.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use seriatim_kv::convert::{self, ConvertError, Options, Stage};
use seriatim_kv::logged::row;
use seriatim_kv::{Db, Durability, FjallStore, Mismatch, RedisStore, VALUE_BYTES_MAX};

use crate::shared::conversion::{
    Call, OPTIONS, Opener, Site, Trap, contents, opener, run, shared, tables, visits, write,
};
use crate::support::accounts::assert_mismatch;
use crate::support::postgres::{self, Server};
use crate::support::redis::RedisServer;
use crate::support::{name, once};

fn redis_store(server: &RedisServer, database: u8) -> Opener {
    let address = format!("{}?db={database}", server.address());
    opener(move || RedisStore::connect(&address, Durability::Process).unwrap())
}

/// The number of keys that an earlier release could read a version from.
fn readable_keys(server: &RedisServer) -> u32 {
    let script = "local count = 0 for _, key in ipairs(redis.call('KEYS', 'v:*')) do \
        if redis.call('TYPE', key).ok == 'zset' then count = count + 1 end end return count";
    redis::cmd("EVAL").arg(script).arg(0).query(&mut server.connection().unwrap()).unwrap()
}

#[test]
fn mixed_stores_survive_deaths_and_cancellations() {
    let (redis, postgres) = (RedisServer::start(), postgres::store());
    let directory = tempfile::tempdir().unwrap();
    let fjall = FjallStore::open(&directory, Durability::Process).unwrap();
    let site = Site::new(vec![redis_store(&redis, 0), shared(postgres), shared(fjall)]);
    let program = site.open();
    // Every third call up to the seal, with cancellations in between; and then each of the others.
    for nth in (1..).step_by(3) {
        assert!(site.kill_after(nth));
        if site.stage() != Stage::Copying {
            break;
        } else if nth % 8 == 1 {
            assert_mismatch!(write(&program, 1, once()), Mismatch::Converting);
            assert!(convert::cancel(&site.open()).unwrap());
            assert_eq!(visits(&program), 3);
        }
    }
    assert!(matches!(convert::cancel(&site.open()), Err(ConvertError::Sealed)));
    assert!((1..).take_while(|nth| site.kill_after(*nth)).count() > 5);
    assert_eq!(program.run(|tx| tx.counter(&tables()[2], &[0])).unwrap(), 3);
    let twin = Site::in_memory();
    let values =
        |db: &Db| contents(db).into_iter().filter(|((_, key), _)| key.len() == 1).map(|(key, (value, _))| (key, value));
    assert!(values(&program).eq(values(&twin.open())));
    site.assert_converted(&contents(&program));
}

/// A failover takes both stores back to their last confirmation.
#[test]
fn failover_after_any_change_loses_nothing() {
    let redis = RedisServer::start();
    let script = "for db = 0, 1 do redis.call('SELECT', ARGV[2] + db) redis.call('FLUSHDB') redis.call('SELECT', ARGV[1] + db) \
        for _, key in ipairs(redis.call('KEYS', '*')) do redis.call('COPY', key, key, 'DB', ARGV[2] + db) end end";
    for nth in 1.. {
        redis.run("FLUSHALL");
        let site = Site::new(vec![redis_store(&redis, 0), redis_store(&redis, 1)]);
        let (expected, mut connection) = (contents(&site.open()), redis.connection().unwrap());
        redis::cmd("CLIENT").arg("SETNAME").arg("failover").exec(&mut connection).unwrap();
        let mut copy = move |from: u8, to: u8| {
            redis::cmd("EVAL").arg(script).arg(0).arg(from).arg(to).exec(&mut connection).unwrap()
        };
        copy(0, 2);
        copy(0, 4);
        let calls = Arc::new(Mutex::new(0));
        let counted = Arc::clone(&calls);
        let trap = Trap::new(move |call| {
            *counted.lock().unwrap() += usize::from(call == Call::Change);
            (call == Call::Confirm).then(|| copy(0, 2));
            (call == Call::Change && *counted.lock().unwrap() == nth).then(|| copy(2, 0));
            ControlFlow::Continue(())
        });
        if run(&site.open_with(&trap)).is_err() {
            site.assert_whole_or_refused(&expected);
            run(&site.open()).unwrap();
        }
        site.assert_converted(&expected);
        assert_eq!(readable_keys(&redis), 0, "{nth}");
        if *calls.lock().unwrap() < nth {
            let copies = Site { stores: vec![redis_store(&redis, 4), redis_store(&redis, 5)], ..site };
            assert_mismatch!(write(&copies.open(), 1, once()), Mismatch::StoreBehind { .. });
            break;
        }
    }
}

#[test]
fn full_redis_is_refused_and_can_be_cancelled() {
    let redis = RedisServer::start();
    let site = Site::new(vec![redis_store(&redis, 0)]);
    let (program, large) = (site.open(), vec![7; 100_000]);
    program.run(|tx| (10..40).try_for_each(|key| tx.put(&tables()[0], &[key], &large))).unwrap();
    let expected = contents(&program);
    redis.run(&format!("CONFIG SET maxmemory {}", redis.info("used_memory").parse::<u64>().unwrap() + 1_000_000));
    assert!(matches!(run(&site.open()), Err(ConvertError::Refused(why)) if why[0].contains("make room")));
    let forced = convert::convert(&site.open(), &Options { force: true, ..OPTIONS }, &mut |_, _, _| ());
    assert!(forced.as_ref().is_err_and(|error| error.to_string().contains("OOM")), "{forced:?}");
    // The put fails at the index, and leaves its version where no cleaner would look.
    let mut connection = redis.connection().unwrap();
    let orphan = [b"v:", &row(&tables()[0], b"new").unwrap()[..]].concat();
    redis.run("CONFIG SET maxmemory 0");
    redis::cmd("ZADD").arg(&orphan).arg(0).arg(&[0; 9]).exec(&mut connection).unwrap();
    redis.run("CONFIG SET maxmemory 1");
    assert!(convert::cancel(&site.open()).unwrap());
    assert_eq!(contents(&program), expected);
    assert_eq!(redis.query::<u32>("ZCARD rows").unwrap(), readable_keys(&redis));
    redis.run("CONFIG SET maxmemory 0");
    run(&site.open()).unwrap();
    site.assert_converted(&expected);
}

#[test]
fn reader_of_an_earlier_release_is_noticed_and_then_fails() {
    let redis = RedisServer::start();
    let site = Site::new(vec![redis_store(&redis, 0)]);
    let (program, key) = (site.open(), [b"v:", &row(&tables()[0], &[0]).unwrap()[..]].concat());
    let read =
        |on: &mut redis::Connection| redis::cmd("ZRANGEBYLEX").arg(&key).arg("-").arg("+").query::<Vec<Vec<u8>>>(on);
    let mut earlier = redis.connection().unwrap();
    assert_eq!((read(&mut earlier).unwrap().len(), visits(&program)), (2, 3));
    assert!(matches!(run(&site.open()), Err(ConvertError::Refused(why)) if why[0].contains("earlier release")));
    redis::cmd("PING").exec(&mut earlier).unwrap();
    assert_eq!(run(&site.open()).unwrap().marked, [name("a")]);
    assert_eq!(read(&mut earlier).unwrap_err().code(), Some("WRONGTYPE"));
    assert_eq!(program.run(|tx| tx.get(&tables()[0], &[0])).unwrap(), Some(vec![2]));
    let remove = |force| convert::remove_markers(&program, force, false, &mut |_, _, _| ());
    assert!(matches!(remove(false), Err(ConvertError::Refused(_))));
    redis.run("SET v:own converted");
    redis.run("ACL SETUSER default resetkeys ~rows ~seriatim:*");
    assert!(remove(true).is_err(), "it may not see the markers");
    redis.run("ACL SETUSER default allkeys");
    assert!(remove(true).unwrap() > 10);
    assert_eq!(redis.query::<Vec<String>>("KEYS v:*").unwrap(), ["v:own"]);
}

#[test]
fn postgres_table_keeps_its_rights_and_names_obstacles() {
    let server = Server::shared();
    let (owner, reader) = (server.new_role(), server.new_role());
    let site = Site::new(vec![shared(server.store(&owner))]);
    let expected = contents(&site.open());
    server.run(&format!("GRANT SELECT ON {owner}.seriatim_versions TO {reader}"));
    server.run(&format!("ALTER DEFAULT PRIVILEGES FOR ROLE {owner} GRANT DELETE ON TABLES TO {reader}, PUBLIC"));
    server.run(&format!("ALTER TABLE {owner}.seriatim_versions ENABLE ROW LEVEL SECURITY"));
    server.run(&format!("CREATE VIEW {owner}.report AS SELECT key FROM {owner}.seriatim_versions"));
    assert!(matches!(run(&site.open()), Err(ConvertError::Refused(why)) if why[0].contains("view report")));
    server.run(&format!("DROP VIEW {owner}.report"));
    server.run(&format!("CREATE POLICY all_rows ON {owner}.seriatim_versions USING (true)"));
    assert!(matches!(run(&site.open()), Err(ConvertError::Refused(why)) if why[0].contains("policy")));
    server.run(&format!("DROP POLICY all_rows ON {owner}.seriatim_versions"));
    run(&site.open()).unwrap();
    site.assert_converted(&expected);
    let state = format!(
        "SELECT concat(has_table_privilege('{reader}', oid, 'SELECT'), has_table_privilege('{reader}', oid, 'DELETE'), \
            relrowsecurity, reloptions::text LIKE '%autovacuum%', to_regclass('{owner}.seriatim_direct')) \
        FROM pg_class WHERE oid = '{owner}.seriatim_versions'::regclass"
    );
    assert_eq!(server.run(&state), "tftt");
}

#[test]
fn largest_value_comes_over_in_each_store() {
    let (redis, postgres) = (RedisServer::start(), postgres::store());
    let (directory, value) = (tempfile::tempdir().unwrap(), vec![7; VALUE_BYTES_MAX]);
    for store in
        [redis_store(&redis, 0), shared(postgres), shared(FjallStore::open(&directory, Durability::Process).unwrap())]
    {
        let site = Site::empty(vec![store]);
        site.open().run(|tx| tx.put(&tables()[0], b"large", &value)).unwrap();
        assert_eq!(run(&site.open()).unwrap().rows, 1);
        assert!(site.open().snapshot().unwrap().get(&tables()[0], b"large").unwrap().as_ref() == Some(&value));
    }
}
