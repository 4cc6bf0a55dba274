//! Connections that are dropped on the way, refused by a full server, locked out by a new password, or led to a foreign server.

use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::{fs, thread};

use seriatim_kit::{Certificates, Fault, GroupPlan, Link, Port, Proxy, Redis, RedisGroup, Unit, wait_until};
use seriatim_kv::Durability::Process;
use seriatim_kv::store::partitions::{Query, Read, Store};
use seriatim_kv::{Db, PostgresStore, RedisStore, StoreError};

use crate::shared::partitions::{create, header, pointers, put, step};
use crate::support::accounts::{set, sum};
use crate::support::postgres::Server;
use crate::support::redis::RedisServer;
use crate::support::serving::embedded;

const PARTITIONS: u16 = 8;

/// A load balancer in front of a port or a Unix socket.
struct Balancer {
    proxy: Proxy,
    target: Arc<Mutex<String>>,
    /// It passes nothing on the connections that were opened under a lower number.
    epoch: Arc<AtomicUsize>,
    /// It cuts the connection that next carries these bytes.
    trigger: Arc<Mutex<Option<&'static [u8]>>>,
}

impl Balancer {
    fn to(target: impl ToString) -> Balancer {
        let (target, epoch) = (Arc::new(Mutex::new(target.to_string())), Arc::<AtomicUsize>::default());
        let trigger = Arc::new(Mutex::new(None::<&[u8]>));
        let (current, now, armed) = (Arc::clone(&target), Arc::clone(&epoch), Arc::clone(&trigger));
        let route = move || {
            let (target, opened_in, now) = (current.lock().unwrap().clone(), now.load(SeqCst), Arc::clone(&now));
            let server: OwnedFd = match target.starts_with('/') {
                true => UnixStream::connect(target)?.into(),
                false => TcpStream::connect(target)?.into(),
            };
            let armed = Arc::clone(&armed);
            let pass = move |link: &Link, way, bytes: &[u8]| {
                let is_in_bytes = |trigger: &mut &[u8]| bytes.windows(trigger.len()).any(|part| part == *trigger);
                if armed.lock().unwrap().take_if(is_in_bytes).is_some() {
                    link.cut();
                } else if now.load(SeqCst) == opened_in {
                    link.send(way, bytes)?;
                }
                Ok(())
            };
            Ok((server, pass))
        };
        Balancer { proxy: Proxy::routing(Unit::Bytes, route).unwrap(), target, epoch, trigger }
    }

    fn forget_connections(&self) {
        self.epoch.fetch_add(1, SeqCst);
    }

    fn lead_to(&self, target: impl ToString) {
        *self.target.lock().unwrap() = target.to_string();
    }

    fn cut_connections(&self) {
        self.proxy.links().iter().for_each(|link| _ = link.cut());
    }
}

fn group(directory: &tempfile::TempDir, shards: Option<usize>) -> RedisGroup {
    let plan = GroupPlan { shards, replicas: 0, settings: "--hz 100", down_after_ms: 2_000, tls: None };
    RedisGroup::start(|| Ok(Redis::command()), directory.path(), plan).unwrap()
}

fn socket_of(group: &RedisGroup, node: usize) -> String {
    group.server(node).address().replace("redis+unix://", "")
}

/// Has the nodes of a cluster announce these ports; 0 is the node's own.
fn announce(cluster: &RedisGroup, ports: [u16; 2]) {
    for (node, port) in ports.into_iter().enumerate() {
        cluster.ask(node, &format!("CONFIG SET cluster-announce-port {port}")).unwrap();
    }
    let view = |node| cluster.ask(node, "CLUSTER SLOTS").unwrap();
    wait_until("the nodes know each other's ports", || view(0) == view(1));
}

fn behind_balancers(cluster: &RedisGroup) -> [Balancer; 2] {
    let balancers = [0, 1].map(|node| Balancer::to(socket_of(cluster, node)));
    announce(cluster, balancers.each_ref().map(|balancer| balancer.proxy.address().port()));
    balancers
}

fn filled<S: Store>(store: S) -> S {
    store.create(b"manifest", &Vec::from_iter(0..PARTITIONS), header(1)).unwrap();
    store
}

fn redis(address: &str) -> RedisStore {
    filled(RedisStore::connect(address, Process).unwrap())
}

/// The partitions that a store has.
fn count(store: &impl Store) -> Result<u16, StoreError> {
    let reads = Vec::from_iter((0..PARTITIONS).map(|partition| Read { partition, query: Query::Header }));
    Ok(store.read(&reads)?.iter().map(|answer| u16::from(answer.header.is_some())).sum())
}

/// One test for all stores, so that their timeouts run at the same time.
#[test]
fn reads_outlast_connections_that_are_dropped_silently() {
    fn check(store: impl Store, balancers: &[Balancer]) {
        assert_eq!(count(&store).unwrap(), PARTITIONS);
        balancers.iter().for_each(Balancer::forget_connections);
        assert_eq!(count(&store).unwrap(), PARTITIONS);
    }
    thread::scope(|scope| {
        scope.spawn(|| {
            let server = RedisServer::start();
            let balancer = Balancer::to(server.path("redis").display());
            check(redis(&format!("redis://{}", balancer.proxy.address())), &[balancer]);
        });
        scope.spawn(|| {
            let server = Server::shared();
            let balancer = Balancer::to(server.directory().join(".s.PGSQL.5432").display());
            let address = format!("postgres://{}@{}/postgres", server.new_role(), balancer.proxy.address());
            check(filled(PostgresStore::connect(&address, Process).unwrap()), &[balancer]);
        });
        let directory = tempfile::tempdir().unwrap();
        let cluster = group(&directory, Some(2));
        let balancers = behind_balancers(&cluster);
        check(redis(&cluster.address()), &balancers);
    });
}

/// A repetition could reach another primary. A mover would then take two nodes with different steps for the same node.
#[test]
fn mark_is_not_sent_again_after_its_connection_is_lost() {
    fn check(store: impl Store, balancers: &[Balancer]) {
        let partitions = create(&store);
        let apply_with_cut = |to| {
            balancers.iter().for_each(|balancer| *balancer.trigger.lock().unwrap() = Some(b"witness"));
            partitions.apply(&[step(0, to, &[put(b"witness", 7, Some(b""))], &[])])
        };
        assert!(matches!(apply_with_cut(0), Err(StoreError::Doubtful { .. })));
        assert!(pointers(partitions).is_empty());
        assert_eq!((apply_with_cut(1).unwrap(), pointers(partitions)), (vec![Some(header(1))], vec![7]));
    }
    let server = RedisServer::start();
    let balancer = Balancer::to(server.path("redis").display());
    let address = format!("redis://{}", balancer.proxy.address());
    check(RedisStore::connect(&address, Process).unwrap(), &[balancer]);

    let server = Server::shared();
    let balancer = Balancer::to(server.directory().join(".s.PGSQL.5432").display());
    let address = format!("postgres://{}@{}/postgres", server.new_role(), balancer.proxy.address());
    check(PostgresStore::connect(&address, Process).unwrap(), &[balancer]);
    let directory = tempfile::tempdir().unwrap();
    let cluster = group(&directory, Some(2));
    let balancers = behind_balancers(&cluster);
    check(RedisStore::connect(&cluster.address(), Process).unwrap(), &balancers);
}

/// Forty callers read at once from servers that allow twelve clients. `run` sends a command to each of these servers.
fn callers_wait_for_a_full_server(address: &str, run: impl Fn(&str)) {
    let store = redis(address);
    run("CONFIG SET maxclients 12");
    // No call ends during the pause, so each needs a connection of its own.
    run("CLIENT PAUSE 300");
    thread::scope(|scope| (0..40).for_each(|_| drop(scope.spawn(|| assert_eq!(count(&store).unwrap(), PARTITIONS)))));
}

#[test]
fn callers_wait_for_a_full_redis_also_with_tls() {
    let server = RedisServer::start();
    callers_wait_for_a_full_server(&format!("redis://localhost:{}", server.listen()), |line| server.run(line));
    let (certificates, port) = (Certificates::new().unwrap(), Port::reserve().unwrap());
    let server = RedisServer::with(&Redis::tls_settings(&certificates, port.address().port()));
    let address = format!("rediss://{}?{}", port.address(), Redis::tls_options(&certificates));
    callers_wait_for_a_full_server(&address, |line| server.run(line));
}

#[test]
fn pool_size_limits_the_connections_to_redis() {
    let server = RedisServer::start();
    let balancer = Balancer::to(server.path("redis").display());
    let store = redis(&format!("redis://{}?pool_size=3", balancer.proxy.address()));
    server.run("CLIENT PAUSE 100");
    thread::scope(|scope| (0..20).for_each(|_| drop(scope.spawn(|| count(&store).unwrap()))));
    assert!(balancer.proxy.connections() <= 3, "{}", balancer.proxy.connections());
}

/// The file changes before the server, and then after it. `address` has the password `first`, which `rotate` replaces. `cut` ends
/// the connections.
fn password_follows_the_stores_file(address: &str, rotate: impl Fn(&str), cut: impl Fn()) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let list = |password| fs::write(&file, format!("main = {:?}", address.replace("first", password))).unwrap();
    rotate("first");
    list("first");
    let db = Db::from_stores_file(&file, Process, embedded()).unwrap();
    db.init_logged().and_then(|_| set(&db, 1)).unwrap();
    let reconnects = || {
        cut();
        wait_until("the store is read", || sum(&db).is_ok_and(|sum| sum == 60));
    };
    list("second");
    reconnects();
    rotate("second");
    reconnects();
    rotate("third");
    cut();
    wait_until("the old password fails", || sum(&db).is_err_and(|error| error.to_string().contains("authentication")));
    list("third");
    reconnects();
}

/// `run` sends a command to each server.
fn redis_password_follows(address: &str, run: impl Fn(&str)) {
    let rotate = |password: &str| run(&format!("ACL SETUSER app on resetpass >{password} ~* +@all"));
    let address = address.replacen("://", "://app:first@", 1);
    password_follows_the_stores_file(&address, rotate, || run("CLIENT KILL USER app"));
}

#[test]
fn new_password_of_a_server_needs_no_restart() {
    let server = RedisServer::start();
    redis_password_follows(&format!("redis://127.0.0.1:{}", server.listen()), |line| server.run(line));
    let (port, certificates) = (Port::reserve().unwrap(), Certificates::new().unwrap());
    let rules = "host all all all scram-sha-256";
    let server = Server::with_tls(port.address().port(), &certificates, rules);
    let role = server.new_role();
    let cut = format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{role}'");
    password_follows_the_stores_file(
        &format!("postgres://{role}:first@{}/postgres?sslmode=disable", port.address()),
        |password| drop(server.run(&format!("ALTER ROLE {role} PASSWORD '{password}'"))),
        || drop(server.run(&cut)),
    );
}

#[test]
fn groups_take_new_passwords_and_a_limit_of_clients() {
    let check = |shards: Option<usize>| {
        let directory = tempfile::tempdir().unwrap();
        let group = group(&directory, shards);
        let run = |line: &str| (0..shards.unwrap_or(1)).for_each(|node| drop(group.ask(node, line).unwrap()));
        redis_password_follows(&group.address(), run);
        callers_wait_for_a_full_server(&format!("{}key-prefix=full", group.address()), run);
    };
    thread::scope(|scope| {
        scope.spawn(|| check(None));
        check(Some(2));
    });
}

/// Gives a store each address in turn, as its stores file would.
/// After each change the store has to read on a new connection.
fn reads_after_each_change(store: &impl Store, addresses: &[String]) {
    let listed = Arc::new(Mutex::new(None::<String>));
    let source = Arc::clone(&listed);
    store.follow_login(Box::new(move || source.lock().unwrap().clone()));
    for address in addresses {
        *listed.lock().unwrap() = Some(address.clone());
        store.reconnect();
        assert_eq!(count(store).expect(address), PARTITIONS);
    }
}

#[test]
fn previous_password_is_tried_beside_a_silent_standby() {
    let (port, certificates) = (Port::reserve().unwrap(), Certificates::new().unwrap());
    let rules = "host all all all scram-sha-256";
    let server = Server::with_tls(port.address().port(), &certificates, rules);
    let role = server.new_role();
    server.run(&format!("ALTER ROLE {role} PASSWORD 'first'"));
    // A listener with a full backlog drops further connections, so the short `connect_timeout` applies.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    socket2::SockRef::from(&listener).listen(0).unwrap();
    let standby = listener.local_addr().unwrap();
    let _queued = TcpStream::connect(standby).unwrap();
    let address = format!("postgres://{role}:first@{},{standby}/postgres?connect_timeout=1", port.address());
    let store = filled(PostgresStore::connect(&address, Process).unwrap());
    reads_after_each_change(&store, &[address.replace("first", "second")]);
}

#[test]
fn typo_does_not_displace_a_working_password_under_sentinels() {
    let directory = tempfile::tempdir().unwrap();
    let group = group(&directory, None);
    group.ask(0, "ACL SETUSER app on >first ~* +@all").unwrap();
    let address = group.address().replacen("://", "://app:first@", 1);
    for (number, password) in ["first", RedisGroup::SENTINEL_PASSWORD].into_iter().enumerate() {
        let address = format!("{address}key-prefix=case{number}");
        reads_after_each_change(&redis(&address), &["typo", "second"].map(|new| address.replace(password, new)));
    }
}

#[test]
fn password_may_leave_the_stores_file_first() {
    let server = RedisServer::start();
    let address = format!("redis://:first@127.0.0.1:{}", server.listen());
    server.run("CONFIG SET requirepass first");
    reads_after_each_change(&redis(&address), &[address.replace(":first@", "")]);
}

#[test]
fn dead_node_behind_a_proxy_does_not_throttle_other_shards() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = group(&directory, Some(2));
    let [healthy, dead] = behind_balancers(&cluster);
    let store = redis(&cluster.address());
    let is_read = |partition: u16| store.read(&[Read { partition, query: Query::Header }]).is_ok();
    dead.proxy.fault(Fault::Cut);
    dead.cut_connections();
    let (served, lost): (Vec<u16>, Vec<u16>) = (0..PARTITIONS).partition(|partition| is_read(*partition));

    // The slow read keeps its turn until its connection is cut.
    // A store with only one turn would make the other reads wait.
    healthy.forget_connections();
    let requests = healthy.proxy.requests();
    thread::scope(|scope| {
        let slow = scope.spawn(|| is_read(served[0]));
        wait_until("the slow read is sent", || healthy.proxy.requests() > requests);
        assert!(!is_read(lost[0]));
        assert!(is_read(served[0]));
        assert!(!slow.is_finished(), "the other reads have waited for the slow read");
        healthy.cut_connections();
    });
}

#[test]
fn cluster_is_found_again_behind_a_foreign_node() {
    let [home, abroad] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (own, foreign) = thread::scope(|scope| {
        let foreign = scope.spawn(|| group(&abroad, Some(1)));
        (group(&home, Some(2)), foreign.join().unwrap())
    });
    let (old_addresses, service) = (behind_balancers(&own), Balancer::to(socket_of(&own, 0)));
    let store = redis(&format!("redis://{}", service.proxy.address()));
    announce(&own, [0, 0]);
    for balancer in &old_addresses {
        balancer.lead_to(socket_of(&foreign, 0));
        balancer.cut_connections();
    }
    assert_eq!(count(&store).unwrap(), PARTITIONS);

    // The address itself has the last word.
    for (cluster, partitions) in [(&foreign, 0), (&own, PARTITIONS)] {
        service.lead_to(socket_of(cluster, 0));
        store.reconnect();
        assert_eq!(count(&store).unwrap(), partitions);
    }
}

#[test]
fn database_leaves_a_foreign_server_that_its_name_led_to() {
    let (own, foreign) = (RedisServer::start(), RedisServer::start());
    let name = Balancer::to(own.path("redis").display());
    let db = Db::new(RedisStore::connect(&format!("redis://{}", name.proxy.address()), Process).unwrap(), embedded());
    db.init_logged().and_then(|_| set(&db, 1)).unwrap();
    name.lead_to(foreign.path("redis").display());
    name.cut_connections();
    wait_until("the foreign server is refused", || sum(&db).is_err_and(|error| error.mismatch().is_some()));
    name.lead_to(own.path("redis").display());
    wait_until("the own server is read", || sum(&db).is_ok_and(|sum| sum == 60));
}
