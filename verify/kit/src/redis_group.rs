//! Redis servers that fail over by themselves: a cluster, or a primary and its replicas under Sentinels.
//!
//! The servers are *nodes*, numbered from 0. The first ones start as primaries. They find each other by their own addresses, so no
//! proxy can stand between them, as it does in [`Replicated`](crate::Replicated).

use std::path::Path;
use std::process::Command;
use std::{fs, io};

use crate::certificates::Certificates;
use crate::port::Port;
use crate::redis::Redis;
use crate::replicated::{REDIS_SETTINGS, redis_follows, wait_for, wait_until_redis_follows};

const SLOTS: usize = 16384;
const SENTINELS: usize = 3;
/// A replica is promoted however long it was cut off, and stays with its primary.
const CLUSTER_SETTINGS: &str =
    "--cluster-enabled yes --cluster-replica-validity-factor 0 --cluster-allow-replica-migration no";

/// What a group consists of.
#[derive(Clone, Copy)]
pub struct GroupPlan<'a> {
    /// The primaries of a cluster. `None` is one primary under three Sentinels.
    pub shards: Option<usize>,
    /// The replicas of each primary.
    pub replicas: usize,
    /// See [`Redis::start`].
    pub settings: &'a str,
    /// After how many ms of silence a primary is replaced.
    pub down_after_ms: u32,
    /// With these, all connections use TLS, and clients need a certificate.
    pub tls: Option<&'a Certificates>,
}

/// The running servers.
pub struct RedisGroup {
    nodes: Vec<Node>,
    sentinels: Vec<Node>,
    /// The options of TLS in an address.
    tls: Option<String>,
}

struct Node {
    server: Redis,
    port: Port,
    bus: Port,
}

impl Node {
    fn ask(&self, request: &str) -> io::Result<String> {
        self.server.ask(&request.split(' ').collect::<Vec<_>>())
    }

    fn port(&self) -> u16 {
        self.port.address().port()
    }

    /// A field of `INFO`. `None` if the node is down.
    fn info(&self, field: &str) -> Option<String> {
        self.ask("INFO").ok()?.lines().find_map(|line| Some(line.strip_prefix(field)?.strip_prefix(':')?.to_owned()))
    }
}

impl RedisGroup {
    /// The Sentinels' name for the primary.
    pub const SERVICE: &str = "main";
    /// The password of the Sentinels. The servers have none.
    pub const SENTINEL_PASSWORD: &str = "watchword";

    /// Starts the servers in subdirectories of `directory`, and waits until they are ready for a failover.
    pub fn start(
        command: impl Fn() -> io::Result<Command>,
        directory: &Path,
        plan: GroupPlan<'_>,
    ) -> io::Result<RedisGroup> {
        let start = |name: String, is_sentinel: bool| {
            let (directory, mut command, port, bus) =
                (directory.join(name), command()?, Port::reserve()?, Port::reserve()?);
            fs::create_dir_all(&directory)?;
            let mut settings = match plan.tls {
                Some(certificates) => Redis::tls_settings(certificates, port.address().port()),
                None => format!("--port {}", port.address().port()),
            };
            if is_sentinel {
                fs::write(directory.join("sentinel.conf"), "")?;
                command.arg(directory.join("sentinel.conf")).arg("--sentinel");
                settings += &format!(" --requirepass {}", RedisGroup::SENTINEL_PASSWORD);
            } else {
                settings += &format!(" {REDIS_SETTINGS} {}", plan.settings);
            }
            if plan.shards.is_some() {
                let (bus, timeout) = (bus.address().port(), plan.down_after_ms);
                settings += &format!(" {CLUSTER_SETTINGS} --cluster-port {bus} --cluster-node-timeout {timeout}");
            }
            Ok(Node { server: Redis::start(command, &directory, &settings).map_err(io::Error::other)?, port, bus })
        };
        let (primaries, sentinels) = plan.shards.map_or((1, SENTINELS), |shards| (shards, 0));
        let nodes = (0..primaries * (1 + plan.replicas)).map(|node| start(node.to_string(), false));
        let sentinels = (0..sentinels).map(|number| start(format!("sentinel-{number}"), true));
        let (nodes, sentinels) = (nodes.collect::<io::Result<_>>()?, sentinels.collect::<io::Result<_>>()?);
        let group = RedisGroup { nodes, sentinels, tls: plan.tls.map(Redis::tls_options) };
        match plan.shards {
            Some(shards) => group.form_cluster(shards)?,
            None => group.monitor(plan.down_after_ms)?,
        }
        group.settle().map(|()| group)
    }

    fn form_cluster(&self, shards: usize) -> io::Result<()> {
        for (at, node) in self.nodes.iter().enumerate() {
            node.ask(&format!("CLUSTER SET-CONFIG-EPOCH {}", at + 1))?;
            if at < shards {
                node.ask(&format!("CLUSTER ADDSLOTSRANGE {} {}", at * SLOTS / shards, (at + 1) * SLOTS / shards - 1))?;
            }
            for other in &self.nodes[..at] {
                node.ask(&format!("CLUSTER MEET 127.0.0.1 {} {}", other.port(), other.bus.address().port()))?;
            }
        }
        for (at, node) in self.nodes.iter().enumerate().skip(shards) {
            let follow = format!("CLUSTER REPLICATE {}", self.id(at % shards)?);
            wait_for("a node to meet its primary", || node.ask(&follow).is_ok())?;
        }
        Ok(())
    }

    fn monitor(&self, down_after_ms: u32) -> io::Result<()> {
        let (name, port) = (RedisGroup::SERVICE, self.nodes[0].port());
        for node in &self.nodes[1..] {
            node.ask(&format!("REPLICAOF 127.0.0.1 {port}"))?;
            wait_until_redis_follows(&node.server)?;
        }
        self.sentinels.iter().try_for_each(|sentinel| {
            sentinel.ask(&format!("SENTINEL MONITOR {name} 127.0.0.1 {port} 2"))?;
            let timeouts = format!("down-after-milliseconds {down_after_ms} failover-timeout {}", 2 * down_after_ms);
            sentinel.ask(&format!("SENTINEL SET {name} {timeouts}")).map(drop)
        })
    }

    /// Waits until all nodes follow a primary and have its writes so far, and the nodes or the Sentinels agree on who is what.
    pub fn settle(&self) -> io::Result<()> {
        // On a busy machine, a primary can be silent for long enough to be replaced at any moment of this wait.
        loop {
            let primaries = self.primaries();
            (0..self.nodes.len()).try_for_each(|node| self.await_writes(node))?;
            self.await_agreement()?;
            if self.primaries() == primaries {
                return Ok(());
            }
        }
    }

    /// Waits until a replica has its primary's writes so far, or has stopped being a replica of that primary.
    fn await_writes(&self, node: usize) -> io::Result<()> {
        let Some(primary) = self.primary_of(node) else { return Ok(()) };
        let has_other_role = || self.primary_of(node) != Some(primary);
        wait_for("a replica to follow", || has_other_role() || redis_follows(self.server(node)))?;
        let offset = |node: usize| self.nodes[node].info("master_repl_offset")?.parse::<u64>().ok();
        let goal = offset(primary);
        wait_for("a replica to catch up", || has_other_role() || offset(node) >= goal)
    }

    /// Waits until the nodes or the Sentinels agree on who is what.
    fn await_agreement(&self) -> io::Result<()> {
        if self.sentinels.is_empty() {
            return wait_for("the nodes to agree", || {
                let view = |node: &Node| {
                    node.ask("CLUSTER INFO").ok().filter(|info| info.contains("cluster_state:ok"))?;
                    let text = node.ask("CLUSTER NODES").ok().filter(|text| !text.contains("fail"))?;
                    let lines = text.lines().map(|line| line.split(' ').collect::<Vec<_>>());
                    let mut roles: Vec<_> =
                        lines.map(|it| [&it[..1], &it[3..4], &it[8..]].concat().join(" ")).collect();
                    roles.sort();
                    Some(roles)
                };
                let first = view(&self.nodes[0]);
                first.is_some() && self.nodes[1..].iter().all(|node| view(node) == first)
            });
        }
        let replicas = self.nodes.len() - 1;
        wait_for("the Sentinels to know all servers", || {
            let [primary] = self.primaries()[..] else { return false };
            let wanted = format!(
                "status=ok,address={},slaves={replicas},sentinels={SENTINELS}",
                self.nodes[primary].port.address()
            );
            self.sentinels.iter().all(|sentinel| {
                let listed = sentinel.ask(&format!("SENTINEL REPLICAS {}", RedisGroup::SERVICE)).unwrap_or_default();
                sentinel.info("master0").is_some_and(|line| line.contains(&wanted))
                    && listed.matches("\nflags\nslave\n").count() == replicas
            })
        })
    }

    /// The URL for clients, with its options. It ends where another option can follow after a `&`.
    pub fn address(&self) -> String {
        let hosts = if self.sentinels.is_empty() { &self.nodes } else { &self.sentinels };
        let hosts = hosts.iter().map(|node| node.port.address().to_string()).collect::<Vec<_>>().join(",");
        match self.sentinels.is_empty() {
            true => self.url("", &hosts, ""),
            false => {
                let password = format!("sentinel_password={}&", RedisGroup::SENTINEL_PASSWORD);
                self.url("+sentinel", &format!("{hosts}/{}", RedisGroup::SERVICE), &password)
            }
        }
    }

    /// The same for one node.
    pub fn address_of(&self, node: usize) -> String {
        self.url("", &self.nodes[node].port.address().to_string(), "")
    }

    fn url(&self, kind: &str, place: &str, options: &str) -> String {
        let (scheme, tls) = self.tls.as_deref().map_or(("redis", ""), |options| ("rediss", options));
        format!("{scheme}{kind}://{place}?{options}{tls}")
    }

    /// Whether it is a cluster.
    pub fn is_cluster(&self) -> bool {
        self.sentinels.is_empty()
    }

    /// A node's server.
    pub fn server(&self, node: usize) -> &Redis {
        &self.nodes[node].server
    }

    /// Runs a command, whose words are separated by spaces, on a node.
    pub fn ask(&self, node: usize, request: &str) -> io::Result<String> {
        self.nodes[node].ask(request)
    }

    /// Runs a command on a Sentinel.
    pub fn ask_sentinel(&self, number: usize, request: &str) -> io::Result<String> {
        self.sentinels[number].ask(request)
    }

    /// The running nodes that take themselves for primaries. None may be stopped by a signal.
    pub fn primaries(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.is_primary(*node)).collect()
    }

    fn is_primary(&self, node: usize) -> bool {
        self.nodes[node].info("role").is_some_and(|role| role == "master")
    }

    fn primary_of(&self, replica: usize) -> Option<usize> {
        let port = self.nodes[replica].info("master_port")?;
        self.nodes.iter().position(|node| node.port().to_string() == port)
    }

    /// The running replicas of a node.
    pub fn replicas_of(&self, primary: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.primary_of(*node) == Some(primary)).collect()
    }

    /// Ends a replica's stream, while it stays a candidate for promotion, or lets it connect again.
    pub fn cut_off(&self, replica: usize, is_cut_off: bool) -> io::Result<()> {
        let wrong = if is_cut_off { "nobody" } else { "" };
        self.server(replica).run(&["CONFIG", "SET", "masteruser", wrong, "masterauth", wrong])?;
        if is_cut_off { self.ask(replica, "CLIENT KILL TYPE master").map(drop) } else { Ok(()) }
    }

    /// Crashes a node.
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].server.kill();
    }

    /// Crashes a Sentinel for good.
    pub fn kill_sentinel(&mut self, number: usize) {
        self.sentinels[number].server.kill();
    }

    /// Waits until one of these replicas is promoted, lets them all connect again, and returns it.
    pub fn await_successor(&self, replicas: &[usize]) -> io::Result<usize> {
        let promoted = || replicas.iter().copied().find(|node| self.is_primary(*node));
        wait_for("a replica to be promoted", || promoted().is_some())?;
        replicas.iter().try_for_each(|node| self.cut_off(*node, false))?;
        promoted().ok_or_else(|| io::Error::other("the promotion was undone"))
    }

    /// Kills a former primary, if it runs, starts it again on its data, and waits until it follows its successor.
    pub fn rejoin(&mut self, node: usize, successor: usize) -> io::Result<()> {
        self.nodes[node].server.restart().map_err(io::Error::other)?;
        if self.is_cluster() {
            wait_for("a former primary to step down", || self.primary_of(node).is_some())?;
        } else {
            // The Sentinels would do that after ten seconds. They may also promote the node again at once.
            self.ask(node, &format!("REPLICAOF 127.0.0.1 {}", self.nodes[successor].port()))?;
        }
        self.settle()
    }

    /// A node's ID in the cluster.
    pub fn id(&self, node: usize) -> io::Result<String> {
        self.ask(node, "CLUSTER MYID")
    }

    /// The slots of the keys that match a pattern on a node.
    pub fn slots_on(&self, node: usize, pattern: &str) -> io::Result<Vec<u16>> {
        let slot = |key| self.ask(node, &format!("CLUSTER KEYSLOT {key}"))?.parse().map_err(io::Error::other);
        self.ask(node, &format!("KEYS {pattern}"))?.lines().map(slot).collect()
    }

    /// Migrates a slot as `redis-cli` does, but key by key. Before each key, and after the last, `between` gets the number of those left.
    ///
    /// On a busy machine, either node can be silent for long enough to be replaced. Its successor then goes on.
    pub fn migrate(&self, slot: u16, ends: [usize; 2], mut between: impl FnMut(usize)) -> io::Result<()> {
        let primaries = || ends.map(|node| self.primary_of(node).unwrap_or(node));
        let mut moved = self.move_keys(slot, ends, &mut between);
        if moved.is_err() && primaries() != ends {
            // The other nodes refuse the successor until they have heard of it. After a timeout, the last error says more.
            drop(wait_for("a migration to go on", || {
                moved = self.move_keys(slot, primaries(), &mut between);
                moved.is_ok()
            }));
        }
        moved
    }

    fn move_keys(&self, slot: u16, [from, to]: [usize; 2], mut between: impl FnMut(usize)) -> io::Result<()> {
        let (source, target) = (self.id(from)?, self.id(to)?);
        self.ask(to, &format!("CLUSTER SETSLOT {slot} IMPORTING {source}"))?;
        self.ask(from, &format!("CLUSTER SETSLOT {slot} MIGRATING {target}"))?;
        loop {
            let keys = self.ask(from, &format!("CLUSTER GETKEYSINSLOT {slot} 1000"))?;
            between(keys.lines().count());
            let Some(key) = keys.lines().next() else { break };
            self.ask(from, &format!("MIGRATE 127.0.0.1 {} {key} 0 60000", self.nodes[to].port()))?;
        }
        let others = self.primaries().into_iter().filter(|node| ![from, to].contains(node));
        [to, from]
            .into_iter()
            .chain(others)
            .try_for_each(|node| self.ask(node, &format!("CLUSTER SETSLOT {slot} NODE {target}")).map(drop))
    }
}
