//! Every case of `on_every_store!` on servers under faults. No case may notice: the harness repeats no call and hides no error.

use std::os::unix::fs::symlink;
use std::sync::{Arc, Mutex, mpsc};
use std::thread;

use seriatim_kit::wait_until;
use seriatim_kv::store::partitions::Step;
use seriatim_kv::store::partitions::Store;
use seriatim_kv::testing::{Intercepted, Interceptor, PartitionCall};
use seriatim_kv::{Durability, RedisStore, StoreError};

use crate::shared::{cleaning, conditions, counters, endings, isolation, model, stress};
use crate::support::postgres::Server;
use crate::support::redis::{RedisServer, command};
use crate::support::{Case, SHORTEN_BY};

/// Each case meets a fault before its store calls with these numbers.
const FAULT_BEFORE: [usize; 8] = [1, 2, 3, 5, 8, 16, 32, 64];

fn cases<S: Store>() -> Vec<Case<S>> {
    [
        cleaning::cases(),
        conditions::cases(),
        counters::cases(),
        endings::cases(),
        isolation::cases(),
        model::cases(),
        stress::cases(),
    ]
    .concat()
}

/// The long cases run at a tenth of their length here, unless `KV_TESTS_FULL_LENGTH` is set.
fn shorten() {
    SHORTEN_BY.set(if std::env::var_os("KV_TESTS_FULL_LENGTH").is_some() { 1 } else { 10 });
}

/// Receives whether the next call may need room in the store.
type Hook = Box<dyn FnMut(bool) + Send>;

/// Runs a hook before each call to a partition. No other call is in progress meanwhile.
struct Exclusive(Mutex<Hook>);

impl Interceptor for Exclusive {
    fn intercept_partitions<T>(
        &self,
        call: PartitionCall<'_>,
        forward: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut hook = self.0.lock().unwrap();
        let writes = |step: &Step<'_>| !step.puts.is_empty() || !step.overwrites.is_empty();
        hook(matches!(call, PartitionCall::Apply(steps) if steps.iter().any(writes)));
        forward()
    }

    fn intercept_metadata<T>(&self, forward: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        let mut hook = self.0.lock().unwrap();
        hook(true);
        forward()
    }
}

fn with_hook<S>(store: S, hook: impl FnMut(bool) + Send + 'static) -> Intercepted<S, Exclusive> {
    Intercepted::new(store, Exclusive(Mutex::new(Box::new(hook))))
}

/// Runs all cases so that they share each fault: each runs up to its next call in [`FAULT_BEFORE`] and waits there.
fn run_with_faults<S: Store>(store: impl Fn(usize) -> S, mut fault: impl FnMut(usize)) {
    // `Some` carries the sender that resumes a waiting case; `None` is the end of a case.
    let (events, received) = mpsc::channel::<Option<mpsc::Sender<()>>>();
    let (mut waiting, mut threads) = (Vec::new(), Vec::new());
    let stores: Vec<S> = (0..cases::<S>().len()).map(store).collect();
    for ((name, case), store) in cases().into_iter().zip(stores) {
        let (paused, ended, mut calls) = (events.clone(), events.clone(), 0);
        let store = with_hook(store, move |_| {
            calls += 1;
            if FAULT_BEFORE.contains(&calls) {
                let (resume, resumed) = mpsc::channel();
                paused.send(Some(resume)).unwrap();
                resumed.recv().unwrap();
            }
        });
        let run = move || {
            shorten();
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| case(store)));
            ended.send(None).unwrap();
            result.err().map(|_| name)
        };
        threads.push(thread::Builder::new().name(name.into()).spawn(run).unwrap());
        waiting.extend(received.recv().unwrap());
    }
    for round in 0..FAULT_BEFORE.len() {
        assert!(!waiting.is_empty(), "no case meets fault {round}");
        fault(round);
        println!("fault {round} hit {} of {} cases", waiting.len(), threads.len());
        waiting.iter().for_each(|resume| resume.send(()).unwrap());
        waiting = received.iter().take(waiting.len()).flatten().collect();
    }
    let failed: Vec<&str> = threads.into_iter().filter_map(|thread| thread.join().unwrap()).collect();
    assert!(failed.is_empty(), "{failed:?}");
}

#[test]
fn redis_as_documented() {
    shorten();
    let server = RedisServer::as_documented();
    let address = server.address_of_app();
    for (name, case) in cases() {
        println!("{name}");
        server.run("FLUSHALL");
        case(RedisStore::connect(&address, Durability::Sync).unwrap());
    }
}

/// The server is over `maxmemory` during every read, scan and removal. The limit is lifted only for puts.
#[test]
fn full_redis() {
    shorten();
    let server = RedisServer::start();
    let admin = Arc::new(Mutex::new(server.connection().unwrap()));
    for (name, case) in cases() {
        println!("{name}");
        server.run("FLUSHALL");
        server.run("CONFIG SET maxmemory 1");
        let (store, admin, mut is_full) = (server.store(), admin.clone(), true);
        case(with_hook(store, move |is_put| {
            if is_full == is_put {
                is_full = !is_put;
                let admin = &mut *admin.lock().unwrap();
                command("CONFIG SET maxmemory").arg(u8::from(is_full)).exec(admin).unwrap();
                assert!(!is_full || command("SET probe 1").exec(admin).unwrap_err().code() == Some("OOM"));
            }
        }));
    }
    println!("OOM replies: {}", server.info("errorstat_OOM"));
}

/// Primary and replica swap roles, and the address moves. Pooled connections stay open to the old primary.
#[test]
fn redis_failover() {
    let start = || RedisServer::with("--databases 256 --repl-diskless-sync no --hz 100");
    let (one, other) = (start(), start());
    let (servers, link) = ([(&one, one.listen()), (&other, other.listen())], one.path("primary"));
    let lead = |number: usize| {
        let ((primary, port), (replica, _)) = (servers[number % 2], servers[(number + 1) % 2]);
        replica.run(&format!("REPLICAOF 127.0.0.1 {port}"));
        wait_until("the replica follows", || replica.info("master_link_status") == "up");
        assert_eq!(replica.query::<()>("SET probe 1").unwrap_err().code(), Some("READONLY"));
        symlink(primary.path("redis"), one.path("next")).unwrap();
        std::fs::rename(one.path("next"), &link).unwrap();
    };
    lead(0);
    let store =
        |db| RedisStore::connect(&format!("redis+unix://{}?db={db}", link.display()), Durability::Process).unwrap();
    run_with_faults(store, |round| {
        let (old, new) = (servers[round % 2].0, servers[(round + 1) % 2].0);
        wait_until("the replica has caught up", || old.info("master_repl_offset") == new.info("master_repl_offset"));
        new.run("REPLICAOF NO ONE");
        lead(round + 1);
        let clients: String = old.query("CLIENT LIST TYPE normal").unwrap();
        assert!(clients.lines().any(|client| !client.contains(" db=0 ")), "no store is connected to the old primary");
    });
}

/// A constraint proves that every put runs with the store's settings, which are not the server's.
#[test]
fn pgbouncer_transaction_mode() {
    shorten();
    let server = Server::shared();
    let role = server.new_role();
    let pooler = server.pooler(&role);
    assert_eq!(pooler.run("SET synchronous_commit = on\nSHOW synchronous_commit"), "off");
    assert!(pooler.query("PREPARE named AS SELECT 1\nEXECUTE named").is_err());
    server.run(&format!("ALTER ROLE {role} SET default_transaction_isolation = serializable"));
    pooler.store(&role).check_creation().unwrap();
    let table = format!("{role}.seriatim_versions");
    server.run(&format!(
        "ALTER TABLE {table} ADD CHECK (current_setting('statement_timeout') = '5s' \
         AND current_setting('transaction_isolation') = 'read committed')"
    ));
    for (name, case) in cases() {
        println!("{name}");
        case(pooler.store(&role));
        server.run(&format!("TRUNCATE {table}"));
    }
}

/// Clean shutdowns and crashes alternate.
#[test]
fn postgres_restart() {
    let server = Server::start();
    run_with_faults(|_| server.store(&server.new_role()), |round| server.restart(["INT", "QUIT"][round % 2]));
    assert_eq!(server.log().matches("automatic recovery in progress").count(), FAULT_BEFORE.len() / 2);
}
