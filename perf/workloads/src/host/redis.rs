//! A Redis server, or the primaries of a Cluster.

use std::any::Any;
use std::collections::HashMap;
use std::slice;
use std::sync::Mutex;
use std::time::Duration;

use redis::{Cmd, FromRedisValue, cmd};
use seriatim_console::output::{chain, note};
use seriatim_kit::{GroupPlan, Port, Redis, RedisGroup, TIMEOUT};
use seriatim_kv::store::redis::plain::PlainConnection;
use seriatim_kv::{BoxError, Durability, RedisStore};

use super::Tenant;
use seriatim_check::error::{CheckError, asking, doing};
use seriatim_check::harness::run::Run;
use seriatim_check::harness::stores::{redis_command, redis_failed};
use seriatim_check::harness::threads::lock;

/// Keys that one command scans or removes.
const AT_ONCE: usize = 1_000;
/// More than a run with default sizes takes.
const ROOM_BYTES: f64 = (512 << 20) as f64;
/// The time in which a server with `appendfsync everysec` has synced a write.
const SYNCED_WITHIN: Duration = Duration::from_millis(1_100);

pub struct RedisHost {
    pub url: String,
    pub description: String,
    /// The start of the run's key names.
    pub prefix: String,
    syncs_later: bool,
    /// Only for opening connections.
    store: RedisStore,
    primaries: Vec<Mutex<PlainConnection>>,
    /// The servers, if the run has started them.
    started: Option<Box<dyn Any + Send + Sync>>,
}

/// The quickest settings under which a tenant is durable.
fn settings(tenant: Tenant) -> &'static str {
    if tenant == Tenant::Tables && Redis::has_waitaof() { Redis::EVERY_SECOND } else { Redis::SYNCED }
}

impl RedisHost {
    pub fn start(run: &Run, tenant: Tenant) -> Result<RedisHost, CheckError> {
        let port = Port::reserve().map_err(doing("reserve a port"))?;
        let settings = format!("{} --port {}", settings(tenant), port.address().port());
        let command = redis_command().map_err(doing("start redis-server"))?;
        let server = Redis::start(command, &run.directory, &settings).map_err(redis_failed)?;
        let mut host = RedisHost::at(&format!("redis://{}", port.address()))?;
        host.started = Some(Box::new((server, port)));
        Ok(host)
    }

    /// Starts a Cluster without replicas, like the single servers that it is compared with.
    pub fn start_cluster(run: &Run, tenant: Tenant, primaries: u8) -> Result<RedisHost, CheckError> {
        let (shards, settings) = (Some(primaries.into()), settings(tenant));
        let plan = GroupPlan { shards, replicas: 0, settings, down_after_ms: 15_000, tls: None };
        let group = RedisGroup::start(redis_command, &run.directory, plan).map_err(doing("start a Redis Cluster"))?;
        let mut host = RedisHost::at(&group.address_of(0))?;
        host.started = Some(Box::new(group));
        Ok(host)
    }

    pub fn at(url: &str) -> Result<RedisHost, CheckError> {
        let prefix = format!("bench-{:08x}:", fastrand::u32(..));
        let prefixed = super::with_option(url, &format!("key-prefix={prefix}"), &["keyprefix"]);
        let store = RedisStore::connect(&prefixed, Durability::Process).map_err(asking("connect to Redis"))?;
        let mut primaries = store.plain_connections().map_err(asking("connect to Redis"))?;
        let (count, first) = (primaries.len(), &mut primaries[0]);
        let (info, sync) = (Info::of(first, "default")?, setting(first, "appendfsync"));
        let mut description = match info.0.get("valkey_version") {
            Some(version) => format!("Valkey {version}"),
            None => format!("Redis {}", info.text("redis_version")),
        };
        description.extend(info.is_cluster().then(|| format!(", a Cluster of {count} primaries")));
        description.extend(sync.as_ref().map(|sync| format!(", appendfsync {sync}")));
        for primary in &mut primaries {
            let memory = Info::of(primary, "memory")?;
            if (1.0..memory.number("used_memory") + ROOM_BYTES).contains(&memory.number("maxmemory")) {
                let why = "Redis has less than 512 MiB left under maxmemory, and might drop keys: use another server";
                return Err(CheckError::Unsuitable(why.into()));
            }
        }
        Ok(RedisHost {
            url: prefixed,
            description,
            prefix,
            syncs_later: sync.is_none_or(|sync| sync != "always"),
            store,
            primaries: primaries.into_iter().map(Mutex::new).collect(),
            started: None,
        })
    }

    /// Connects to the first primary.
    pub fn connect(&self) -> Result<PlainConnection, CheckError> {
        Ok(self.store.plain_connections().map_err(asking("connect to Redis"))?.swap_remove(0))
    }

    /// Runs a command on the first primary.
    pub fn ask<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, CheckError> {
        ask(&mut lock(&self.primaries[0]), command).map_err(asking("run a command on Redis"))
    }

    /// Refuses a server that replies before it has synced, or that has no transactions over any two keys.
    pub fn require_transactions(&self) -> Result<(), CheckError> {
        let connection = &mut lock(&self.primaries[0]);
        let refused = |why| Err(CheckError::Unsuitable(format!("{why}, or give another server with --baseline-url")));
        if Info::of(connection, "cluster")?.is_cluster() {
            return refused("a Redis Cluster has no transactions across slots: omit --baseline".into());
        }
        for (name, due) in [("appendonly", "yes"), ("appendfsync", "always"), ("no-appendfsync-on-rewrite", "no")] {
            match setting(connection, name) {
                Some(value) if value == due => {}
                Some(value) => {
                    return refused(format!("the baseline is not durable with {name} {value}: set it to {due}"));
                }
                None => return refused("cannot check that the baseline is durable: allow CONFIG GET".into()),
            }
        }
        Ok(())
    }

    fn infos(&self, section: &str) -> Result<Vec<Info>, CheckError> {
        self.primaries.iter().map(|primary| Info::of(&mut lock(primary), section)).collect()
    }

    /// The children rewrite the append-only file.
    pub fn cpu(&self) -> Result<Vec<(String, f64)>, CheckError> {
        let parts = ["used_cpu_sys", "used_cpu_user", "used_cpu_sys_children", "used_cpu_user_children"];
        let of = |info: &Info| (info.text("run_id").into(), parts.iter().map(|part| info.number(part)).sum());
        Ok(self.infos("default")?.iter().map(of).collect())
    }

    /// Without the buffers of clients and of the append-only file.
    pub fn bytes(&self) -> Result<u64, CheckError> {
        let buffers = |info: &Info| info.number("mem_clients_normal") + info.number("mem_not_counted_for_evict");
        Ok(self.infos("memory")?.iter().map(|info| (info.number("used_memory") - buffers(info)) as u64).sum())
    }

    /// Waits until it has written and synced its files.
    pub fn await_files(&self, run: &Run) -> Result<(), CheckError> {
        if self.syncs_later {
            run.wait(SYNCED_WITHIN)?;
        }
        let is_busy =
            |info: &Info| info.number("aof_rewrite_in_progress") + info.number("rdb_bgsave_in_progress") > 0.0;
        let is_done = || Ok(!self.infos("persistence")?.iter().any(is_busy));
        let has_ended = run.holds_within(10 * TIMEOUT, Duration::from_millis(50), is_done)?;
        has_ended.then_some(()).ok_or(CheckError::Inconclusive("Redis does not finish rewriting its files"))
    }

    fn remove_keys(&self) -> Result<(), BoxError> {
        // The server may have closed an idle connection.
        self.store.plain_connections()?.iter_mut().try_for_each(|primary| remove_prefixed(primary, &self.prefix))
    }
}

impl Drop for RedisHost {
    fn drop(&mut self) {
        if self.started.is_none()
            && let Err(error) = self.remove_keys()
        {
            note!("cannot remove the benchmark's keys from Redis ({}): {}", self.prefix, chain(&*error));
        }
    }
}

fn remove_prefixed(connection: &mut PlainConnection, prefix: &str) -> Result<(), BoxError> {
    let (mut cursor, pattern) = (0, format!("{prefix}*"));
    loop {
        let keys: Vec<Vec<u8>>;
        (cursor, keys) =
            ask(connection, cmd("SCAN").arg::<u64>(cursor).arg("MATCH").arg(&pattern).arg("COUNT").arg(AT_ONCE))?;
        // One by one, since a Cluster takes no keys of different slots.
        connection.run(&keys.iter().map(|key| cmd("UNLINK").arg(key).take()).collect::<Vec<_>>())?;
        if cursor == 0 {
            return Ok(());
        }
    }
}

fn ask<T: FromRedisValue>(connection: &mut PlainConnection, command: &Cmd) -> Result<T, BoxError> {
    Ok(T::from_redis_value(connection.run(slice::from_ref(command))?)?)
}

fn setting(connection: &mut PlainConnection, name: &str) -> Option<String> {
    ask::<HashMap<String, String>>(connection, cmd("CONFIG").arg("GET").arg(name)).ok()?.remove(name)
}

/// The fields of a section of `INFO`.
struct Info(HashMap<String, String>);

impl Info {
    fn of(connection: &mut PlainConnection, section: &str) -> Result<Info, CheckError> {
        let text: String = ask(connection, cmd("INFO").arg(section)).map_err(asking("read INFO of Redis"))?;
        let fields = text.lines().filter_map(|line| line.split_once(':'));
        Ok(Info(fields.map(|(name, value)| (name.into(), value.into())).collect()))
    }

    fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    fn is_cluster(&self) -> bool {
        self.text("cluster_enabled") == "1"
    }

    fn number(&self, name: &str) -> f64 {
        self.text(name).parse().unwrap_or(0.0)
    }
}
