//! Redis as teams run it: shared under prefixes, without `CONFIG`, with TLS, in a cluster, and under Sentinels.

use std::os::unix::net::UnixStream;
use std::time::Duration;
use std::{fs, thread};

use seriatim_kit::{Certificates, GroupPlan, Link, Port, Proxy, Redis, RedisGroup, Unit, Way, until, wait_until};
use seriatim_kv::Durability::{Process, Sync};
use seriatim_kv::core::WritePointer;
use seriatim_kv::store::partitions::{Query, Reach, Read, Store};
use seriatim_kv::{RedisStore, StoreError};

use super::{assert_refused, connect, created, put, read};
use crate::shared::partitions::{self, create, entry, header, header_of, pointers, removal, step};
use crate::support::redis::RedisServer;

crate::on_any_redis!(store_without_config_is_proved_by_waitaof);

const BRIEFLY: Duration = Duration::from_millis(20);
const PATIENTLY: Duration = Duration::from_secs(30);

/// The replicas, and those that confirm.
fn counts(store: &RedisStore, recorded: u32, wait: Duration) -> Result<(u32, u32), StoreError> {
    store.confirm(&[0, 1], recorded, &|| wait).map(|it| (it.replicas, it.confirmed))
}

/// The newest version in partition 0, as a transaction reads it.
fn newest(store: &RedisStore) -> u64 {
    let query = Query::Row { row: b"row".into(), at_most: WritePointer::MAX, limit: 1 };
    store.read(&[Read { partition: 0, query }]).unwrap()[0].page.rows[0].versions.newest[0].pointer.0
}

/// Each primary has one replica, and only a test starts a failover.
fn group(directory: &tempfile::TempDir, shards: Option<usize>, tls: Option<&Certificates>) -> RedisGroup {
    let plan = GroupPlan { shards, replicas: 1, settings: "--hz 100", down_after_ms: 60_000, tls };
    RedisGroup::start(|| Ok(Redis::command()), directory.path(), plan).unwrap()
}

fn with_prefix(address: &str, prefix: &str) -> RedisStore {
    RedisStore::connect(&format!("{address}&key-prefix={prefix}"), Process).unwrap()
}

/// The address without these options.
fn without(address: &str, names: &[&str]) -> String {
    let (server, options) = address.split_once('?').unwrap();
    let kept = options.split('&').filter(|option| !names.contains(&option.split_once('=').unwrap().0));
    format!("{server}?{}", Vec::from_iter(kept).join("&"))
}

/// `seriatim check` relies on this when a primary is replaced without the check's doing.
#[test]
fn migration_of_a_slot_outlasts_a_failover_of_its_source() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = group(&directory, Some(3), None);
    let store = created(with_prefix(&cluster.address(), "moved"));
    put(&store, 7).unwrap();
    let rows = read(&store).unwrap();
    let (from, slot) = place_of(&cluster, "moved", 0);
    let (to, mut successor) = ((from + 1) % 3, cluster.replicas_of(from).pop());
    let fail_over_once = |_| {
        if let Some(successor) = successor.take() {
            cluster.ask(successor, "CLUSTER FAILOVER").unwrap();
            wait_until("the source steps down", || cluster.replicas_of(successor) == [from]);
        }
    };
    cluster.migrate(slot, [from, to], fail_over_once).unwrap();
    cluster.settle().unwrap();
    assert_eq!(place_of(&cluster, "moved", 0), (to, slot));
    assert_eq!(read(&store).unwrap(), rows);
}

#[test]
fn prefixes_share_a_server_and_touch_no_other_key() {
    let server = RedisServer::start();
    put(&created(server.store()), 7).unwrap();
    let stores = ["a", "a:"].map(|prefix| {
        server.run(&format!("ACL SETUSER {prefix} on >secret ~{prefix}{{* +@all"));
        with_prefix(&format!("{}?user={prefix}&pass=secret", server.address()), prefix)
    });
    assert_ne!(stores[0].check_creation().unwrap(), stores[1].check_creation().unwrap());
    assert!(read(&stores[0]).unwrap().is_empty());
    create(&stores[0]).apply(&entry(1)).unwrap();
    assert_eq!(stores[1].manifest().unwrap(), None);
    create(&stores[1]).apply(&[entry(1), entry(2)].concat()).unwrap();
    assert_eq!(
        (pointers(&stores[0]), pointers(&stores[1]), read(&server.store()).unwrap()),
        (vec![1], vec![2, 1], vec![7])
    );
    assert_eq!(server.query::<Vec<redis::Value>>("ACL LOG").unwrap(), []);
}

#[test]
fn refusal_of_an_option_names_the_address_of_the_rows() {
    let server = RedisServer::start();
    put(&created(server.store()), 1).unwrap();
    let address = format!("valkey://127.0.0.1:{}?prefix=app", server.listen());
    let refusal = seriatim_core::text::with_causes(&connect(&address, Process).unwrap_err());
    assert!(refusal.contains("just remove it"), "{refusal}");
    let (reached, _) = address.split_once('?').unwrap();
    assert_eq!(read(&RedisStore::connect(reached, Process).unwrap()).unwrap(), [1]);
}

fn store_without_config_is_proved_by_waitaof() {
    let settings = format!("{} --maxmemory-policy volatile-lru --rename-command CONFIG hidden", Redis::EVERY_SECOND);
    let server = RedisServer::with(&settings);
    if !Redis::has_waitaof() {
        return assert_refused(connect(&server.address(), Sync), "From Redis 7.2 on");
    }
    let store = RedisStore::connect(&server.address(), Sync).unwrap();
    create(&store).apply(&entry(1)).unwrap();
    assert!(store.syncs_slowly());
    for (setting, bad, good) in [("maxmemory-policy", "allkeys-lru", "noeviction"), ("appendonly", "no", "yes")] {
        server.run(&format!("hidden SET {setting} {bad}"));
        assert_refused(counts(&store, 0, BRIEFLY), setting);
        assert_refused(connect(&server.address(), Sync), setting);
        server.run(&format!("hidden SET {setting} {good}"));
    }
}

#[test]
fn single_word_before_the_host_is_the_password() {
    let port = Port::reserve().unwrap();
    let server = RedisServer::with(&format!("--port {}", port.address().port()));
    let with = |word: &str| connect(&format!("redis://{word}@{}", port.address()), Process);
    with("anybody").unwrap();
    server.run("CONFIG SET requirepass hunter2");
    with("hunter2").unwrap();
    assert_refused(with("anybody"), "authentication failed");
}

#[test]
fn single_word_suits_redis_5_without_a_password() {
    fn answer_as_redis_5(link: &Link, way: Way, bytes: &[u8]) -> std::io::Result<()> {
        if bytes.starts_with(b"*3\r\n$4\r\nAUTH\r\n") {
            link.send(Way::Reply, b"-ERR wrong number of arguments for 'auth' command\r\n")
        } else if bytes.starts_with(b"*2\r\n$4\r\nAUTH\r\n") {
            link.send(Way::Reply, b"-ERR Client sent AUTH, but no password is set\r\n")
        } else {
            link.send(way, bytes)
        }
    }
    let server = RedisServer::start();
    let socket = server.path("redis");
    let proxy = Proxy::routing(Unit::Bytes, move || Ok((UnixStream::connect(&socket)?, answer_as_redis_5))).unwrap();
    connect(&format!("redis://anybody@{}", proxy.address()), Process).unwrap();
    assert_refused(connect(&format!("redis://app:hunter2@{}", proxy.address()), Process), "authentication failed");
}

/// OpenSSL 1.0.2 has this preference by default.
#[test]
fn tls_1_2_server_may_prefer_sha_512() {
    let (certificates, port) = (Certificates::new().unwrap(), Port::reserve().unwrap());
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("openssl.cnf");
    let sections = "openssl_conf=init\n[init]\nssl_conf=ssl\n[ssl]\nsystem_default=own\n[own]\n";
    fs::write(&config, format!("{sections}SignatureAlgorithms=ECDSA+SHA512:ECDSA+SHA384\n")).unwrap();
    let mut command = Redis::command();
    command.env("OPENSSL_CONF", config);
    let settings = Redis::tls_settings(&certificates, port.address().port());
    let settings = format!("{settings} --tls-protocols TLSv1.2 --tls-prefer-server-ciphers yes");
    let _server = Redis::start(command, directory.path(), &settings).unwrap();
    connect(&format!("rediss://{}?{}", port.address(), Redis::tls_options(&certificates)), Process).unwrap();
}

#[test]
fn tls_refuses_a_wrong_authority_name_or_client() {
    let (certificates, port) = (Certificates::new().unwrap(), Port::reserve().unwrap());
    let server = RedisServer::with(&Redis::tls_settings(&certificates, port.address().port()));
    let right = format!("rediss://{}/1?{}", port.address(), Redis::tls_options(&certificates));
    let (store, large) = (created(RedisStore::connect(&right, Process).unwrap()), vec![7; 1 << 20]);
    store.apply(&[step(0, 1, &[partitions::put(b"large", 1, Some(&large))], &[])]).unwrap();
    server.run("CLIENT KILL TYPE normal");
    put(&store, 1).unwrap();
    assert!(partitions::newest_versions(&store, partitions::whole_scan(&[0]))[0].2 == Some(large));
    partitions::random_steps_match_the_model(RedisStore::connect(&right.replace("/1?", "/2?"), Process).unwrap());

    let (with_system_roots, with_other_ca) =
        (without(&right, &["ssl_ca_certs"]), right.replace("/ca.pem", "/other-ca.pem"));
    for (wrong, why) in [
        (&with_system_roots, "TLS"),
        (&with_other_ca, "TLS failed"),
        (&right.replace("/ca.pem", "/missing.pem"), "cannot use the TLS CA file"),
        (&without(&right, &["ssl_certfile", "ssl_keyfile"]), "client certificate"),
        (&format!("redis://{}", port.address()), "use rediss://"),
    ] {
        assert_refused(connect(wrong, Process), why);
    }
    connect(&format!("{with_system_roots}#insecure"), Process).unwrap();
    server.run(&format!("CONFIG SET tls-cert-file {}", certificates.wrong_name().0.display()));
    assert_refused(connect(&right, Process), "TLS failed");
    assert_refused(connect(&format!("{with_other_ca}&ssl_check_hostname=false"), Process), "TLS failed");
    connect(&format!("{right}&ssl_check_hostname=false"), Process).unwrap();
}

/// A cluster takes seconds to form, so one serves all cases, each under its own prefix.
#[test]
fn cluster_keeps_partitions_through_moves_and_failovers() {
    let (directory, certificates) = (tempfile::tempdir().unwrap(), Certificates::new().unwrap());
    let mut cluster = group(&directory, Some(3), Some(&certificates));
    partitions_spread_over_all_primaries(&cluster);
    migration_is_followed_and_not_confirmed(&cluster);
    super::redis_chunks::rows_are_read_while_their_chunks_move(&cluster);
    partitions_conform(&cluster);
    creation_goes_on_after_any_step(&cluster);
    keys_of_different_times_are_missing(&cluster);
    each_shard_needs_its_own_replicas(&mut cluster);
}

fn partitions_conform(cluster: &RedisGroup) {
    for (at, (name, case)) in partitions::cases().into_iter().enumerate() {
        println!("{name}");
        // Primaries and replicas serve as the address.
        case(with_prefix(&cluster.address_of(at % 6), name));
    }
}

fn partitions_spread_over_all_primaries(cluster: &RedisGroup) {
    let store = RedisStore::connect(&cluster.address(), Process).unwrap();
    assert_eq!(
        store.check_creation().unwrap(),
        with_prefix(&cluster.address_of(4), "seriatim:").check_creation().unwrap()
    );
    store.create(b"manifest", &Vec::from_iter(0..16), header(0)).unwrap();
    for node in 0..3 {
        assert!((5..=6).contains(&cluster.slots_on(node, "seriatim:*:head").unwrap().len()));
        assert_eq!(cluster.ask(node, "KEYS rows").unwrap(), "");
    }
}

/// The primary with a partition, and its slot.
fn place_of(cluster: &RedisGroup, prefix: &str, partition: u16) -> (usize, u16) {
    let slot_on = |node| cluster.slots_on(node, &format!("{prefix}*:{partition}:head")).unwrap().pop();
    cluster.primaries().into_iter().find_map(|node| Some((node, slot_on(node)?))).unwrap()
}

/// Each primary in turn denies a command, which stops the creation as a kill would.
fn creation_goes_on_after_any_step(cluster: &RedisGroup) {
    for node in 0..3 {
        let (store, all) = (with_prefix(&cluster.address(), &format!("cut{node}")), Vec::from_iter(0..8));
        cluster.ask(node, "ACL SETUSER default -zadd").unwrap();
        store.create(b"first", &all, header(1)).unwrap_err();
        cluster.ask(node, "ACL SETUSER default +zadd").unwrap();
        assert_eq!(store.manifest().unwrap(), None);
        assert_eq!(store.create(b"second", &[9], header(2)).unwrap(), b"first");
        assert!(all.iter().all(|partition| header_of(&store, *partition) == Some(header(1))));
        assert_eq!(header_of(&store, 9), None);
    }
    let store = with_prefix(&cluster.address(), "cut0");
    let delete = |pattern: &str| {
        for node in cluster.primaries() {
            let keys = cluster.ask(node, &format!("KEYS {pattern}")).unwrap();
            keys.lines().for_each(|key| drop(cluster.ask(node, &format!("DEL {key}")).unwrap()));
        }
    };
    delete("cut0*:3:*");
    assert_eq!((store.create(b"first", &[3], header(1)).unwrap(), header_of(&store, 3)), (b"first".to_vec(), None));
    delete("cut0{manifest}");
    assert_refused(store.create(b"third", &[0, 3], header(1)), "has no manifest");
}

fn migration_is_followed_and_not_confirmed(cluster: &RedisGroup) {
    let [store, stale] = [(); 2].map(|()| with_prefix(&cluster.address(), "moved"));
    create(&store).apply(&entry(1)).unwrap();
    let (from, slot) = place_of(cluster, "moved", 0);
    let (to, mut csn) = ((from + 1) % 3, 1);
    let left_at_source = || cluster.ask(from, "KEYS moved*:0:*").unwrap().lines().count();
    let retries = || {
        cluster.ask(from, "INFO errorstats").unwrap().lines().find(|line| line.contains("TRYAGAIN")).map(String::from)
    };
    thread::scope(|scope| {
        let mut waiting = None;
        let between = |left| {
            match left_at_source() {
                1..=3 if waiting.is_none() => {
                    let (before, store, next) = (retries(), &store, csn + 1);
                    waiting = Some(scope.spawn(move || store.apply(&entry(next)).unwrap()));
                    wait_until("the step is told to try again", || retries() != before);
                }
                1..=3 => {}
                _ => {
                    csn += waiting.take().map_or(0, |step| step.join().map(|_| 1).unwrap()) + 1;
                    cluster.ask(to, "SCRIPT FLUSH").unwrap();
                    assert_eq!(store.apply(&entry(csn)).unwrap(), [Some(header(csn))]);
                }
            }
            assert!(waiting.is_some() || newest(&store) == csn);
            if left == 0 || csn == 2 {
                assert!(counts(&store, 0, BRIEFLY).unwrap_err().to_string().contains("is being migrated"));
            }
        };
        cluster.migrate(slot, [from, to], between).unwrap();
    });
    assert_eq!((counts(&stale, 1, PATIENTLY).unwrap(), pointers(&stale)), ((1, 1), Vec::from_iter((1..=csn).rev())));
}

fn keys_of_different_times_are_missing(cluster: &RedisGroup) {
    let store = with_prefix(&cluster.address(), "mixed");
    create(&store).apply(&[entry(1), entry(2)].concat()).unwrap();
    let node = place_of(cluster, "mixed", 0).0;
    let older = cluster.ask(node, "KEYS mixed*:0:older.0").unwrap();
    cluster.ask(node, &format!("COPY {older} {older}-copy")).unwrap();
    store.apply(&[step(2, 2, &[], &[removal(b"row", 2, Reach::Hidden)])]).unwrap();
    cluster.ask(node, &format!("RENAME {older}-copy {older}")).unwrap();
    assert_eq!((header_of(&store, 0), store.apply(&entry(3)).unwrap()), (None, vec![None]));
}

fn each_shard_needs_its_own_replicas(cluster: &mut RedisGroup) {
    cluster.settle().unwrap();
    let store = with_prefix(&cluster.address(), "failed");
    create(&store).apply(&entry(1)).unwrap();
    assert_eq!(counts(&store, 1, PATIENTLY).unwrap(), (1, 1));
    let old = place_of(cluster, "failed", 0).0;
    let new = cluster.replicas_of(old)[0];
    cluster.cut_off(new, true).unwrap();
    store.apply(&entry(2)).unwrap();
    assert_eq!(counts(&store, 1, BRIEFLY).unwrap().1, 0);
    wait_until("the primary misses its replica", || cluster.ask(old, "INFO").unwrap().contains("connected_slaves:0"));
    for recorded in [0, 1] {
        assert_eq!(counts(&store, recorded, BRIEFLY).unwrap(), (1, 0));
        assert!(store.why_unconfirmed().unwrap().contains("CLUSTER FORGET"));
    }

    cluster.kill(old);
    assert!(store.replace_header(0, header(2), header(9)).unwrap_err().is_definite());
    cluster.ask(new, "CLUSTER FAILOVER TAKEOVER").unwrap();
    cluster.await_successor(&[new]).unwrap();
    assert_eq!(until("the store finds the new primary", || store.apply(&entry(3)).ok()), [Some(header(1))]);
    store.apply(&[entry(2), entry(3)].concat()).unwrap();
    assert_eq!(until("the primaries agree", || counts(&store, 1, BRIEFLY).ok()).1, 0);
    cluster.rejoin(old, new).unwrap();
    assert_eq!((counts(&store, 1, PATIENTLY).unwrap(), pointers(&store)), ((1, 1), vec![3, 2, 1]));
}

#[test]
fn sentinels_lead_to_the_primary_of_the_moment() {
    let (directory, certificates) = (tempfile::tempdir().unwrap(), Certificates::new().unwrap());
    let mut group = group(&directory, None, Some(&certificates));
    let address = group.address();
    assert_refused(connect(&address.replace("/main", "/other"), Process), "knows no primary named \"other\"");
    assert_refused(connect(&without(&address, &["sentinel_password"]), Process), "sentinel_password");
    assert_refused(connect(&address.replace("watchword", "wrong"), Process), "authentication failed");
    let plain =
        without(&address, &["sentinel_password"]).replace("+sentinel://", "://:watchword@").replace("/main", "");
    assert_refused(connect(&plain, Process), "use redis+sentinel://");

    let [store, idle] = [(); 2].map(|()| RedisStore::connect(&address, Process).unwrap());
    create(&store).apply(&entry(1)).unwrap();
    assert_eq!(counts(&store, 1, PATIENTLY).unwrap(), (1, 1));
    group.cut_off(1, true).unwrap();
    store.apply(&entry(2)).unwrap();
    assert_eq!(newest(&idle), 2);

    // The Sentinels turn to the replica, and never tell the old primary, which goes on without an error.
    group.kill_sentinel(0);
    group.ask(1, "REPLICAOF NO ONE").unwrap();
    let port = group.address_of(1).split([':', '?']).nth(2).unwrap().to_owned();
    for sentinel in [1, 2] {
        group.ask_sentinel(sentinel, "SENTINEL REMOVE main").unwrap();
        group.ask_sentinel(sentinel, &format!("SENTINEL MONITOR main 127.0.0.1 {port} 2")).unwrap();
    }
    assert_eq!(counts(&store, 1, BRIEFLY).unwrap().1, 0);
    wait_until("the store leaves the deposed primary", || header_of(&store, 0) == Some(header(1)));
    group.kill(0);
    assert_eq!(newest(&idle), 1);
}

/// A Sentinel that knows no other one, and names this server as the primary.
fn lone_sentinel(primary: &RedisServer, directory: &tempfile::TempDir, port: &Port) -> Redis {
    let config = directory.path().join("sentinel.conf");
    fs::write(&config, "").unwrap();
    let mut command = Redis::command();
    command.arg(config).arg("--sentinel");
    let sentinel = Redis::start(command, directory.path(), &format!("--port {}", port.address().port())).unwrap();
    sentinel.ask(&["SENTINEL", "MONITOR", "main", "127.0.0.1", &primary.listen().to_string(), "2"]).unwrap();
    sentinel
}

/// The first Sentinel is cut off together with the deposed primary. With a history, a release asks for no replica.
#[test]
fn primary_without_a_replica_leads_to_the_next_sentinel() {
    let (deposed, promoted) = (RedisServer::start(), RedisServer::start());
    create(&deposed.store()).apply(&[entry(1), entry(2)].concat()).unwrap();
    create(&promoted.store()).apply(&entry(1)).unwrap();
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let ports = [(); 2].map(|()| Port::reserve().unwrap());
    let _cut_off = lone_sentinel(&deposed, &directories[0], &ports[0]);
    let _informed = lone_sentinel(&promoted, &directories[1], &ports[1]);
    let address = format!("redis+sentinel://{},{}/main", ports[0].address(), ports[1].address());
    let store = RedisStore::connect(&address, Process).unwrap();
    assert_eq!(header_of(&store, 0), Some(header(2)));

    assert_eq!(counts(&store, 0, BRIEFLY).unwrap(), (0, 0));
    wait_until("the store leaves the deposed primary", || header_of(&store, 0) == Some(header(1)));
}
