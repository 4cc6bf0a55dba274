//! A chroot for each test, a client that inspects it, and announcers whose leadership the test controls.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread;
use std::time::Duration;

use futures::executor::block_on;
use serde_json::{Value, json};
use seriatim_discovery::{Announcer, Error, Settings};
use seriatim_kit::{Fault, Proxy, wait_until};
use zookeeper_client::{self as zk, Acls, Client, CreateMode};

use crate::zookeeper::ZooKeeper;

pub const REGISTRY: &str = "/discoverable/transaction";
pub const ELECTION: &str = "/tx.service/leader";
pub const SEQUENCER: &str = "0123456789abcdef0123456789abcdef";
pub const SEQUENCER_AS_UUID: &str = "01234567-89ab-cdef-0123-456789abcdef";

/// A proxy that starts with a fault.
pub fn faulty(server: SocketAddr, fault: Fault) -> Proxy {
    let proxy = Proxy::to(server).unwrap();
    proxy.fault(fault);
    proxy
}

pub fn connect(address: SocketAddr) -> Client {
    try_connect(address, Duration::from_secs(15)).unwrap()
}

/// Makes one attempt, which fails after `patience` without an answer.
pub fn try_connect(address: SocketAddr, patience: Duration) -> Result<Client, zk::Error> {
    struct Threads;
    impl spawns_core::Spawn for Threads {
        fn spawn(&self, task: spawns_core::Task) {
            thread::spawn(|| block_on(Box::into_pin(task.future)));
        }
    }
    let spawner = Threads;
    let _scope = spawns_core::enter(&spawner);
    let connector = Client::connector().with_session_timeout(Duration::from_secs(30)).with_fail_eagerly();
    block_on(connector.with_connection_timeout(patience).connect(&address.to_string()))
}

/// The data of an announcement.
pub fn record(host: &str) -> Value {
    json!({ "service": "transaction", "hostname": host, "port": 15165, "payload": [] })
}

/// One test's part of ZooKeeper. Paths are relative to it.
pub struct Chroot {
    pub address: SocketAddr,
    pub path: String,
    pub client: Client,
}

impl Chroot {
    pub fn new() -> Chroot {
        Chroot::on(ZooKeeper::shared())
    }

    pub fn on(server: &ZooKeeper) -> Chroot {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let path = format!("/test{}", NEXT.fetch_add(1, SeqCst));
        Chroot { address: server.address, path, client: connect(server.address) }
    }

    pub fn settings(&self, host: &str) -> Settings {
        self.settings_via(self.address, host)
    }

    pub fn settings_via(&self, address: SocketAddr, host: &str) -> Settings {
        let quorum = format!("{address}{}", self.path);
        Settings { quorum, service: "transaction".into(), host: host.into(), port: 15165, sequencer: SEQUENCER.into() }
    }

    /// The paths of a directory's children, sorted.
    pub fn children(&self, directory: &str) -> Vec<String> {
        let mut names = match block_on(self.client.list_children(&self.absolute(directory))) {
            Err(zk::Error::NoNode) => Vec::new(),
            names => names.unwrap(),
        };
        names.sort();
        names.iter().map(|name| format!("{directory}/{name}")).collect()
    }

    pub fn read(&self, path: &str) -> Option<(Vec<u8>, zk::Stat)> {
        match block_on(self.client.get_data(&self.absolute(path))) {
            Err(zk::Error::NoNode) => None,
            node => Some(node.unwrap()),
        }
    }

    /// The hosts that clients find.
    pub fn announced(&self) -> Vec<String> {
        let nodes = self.children(REGISTRY).into_iter().filter_map(|path| self.read(&path));
        let records = nodes.filter_map(|(data, _)| serde_json::from_slice::<Value>(&data).ok());
        records.map(|record| record["hostname"].as_str().unwrap().to_owned()).collect()
    }

    /// Creates a node and its parents, and returns its path.
    pub fn create(&self, path: &str, data: impl ToString, mode: CreateMode) -> String {
        let absolute = self.absolute(path);
        let (parent, _) = absolute.rsplit_once('/').unwrap();
        block_on(self.client.mkdir(parent, &CreateMode::Persistent.with_acls(Acls::anyone_all()))).unwrap();
        let options = mode.with_acls(Acls::anyone_all());
        let (_, number) = block_on(self.client.create(&absolute, data.to_string().as_bytes(), &options)).unwrap();
        if mode == CreateMode::EphemeralSequential { format!("{path}{number}") } else { path.to_owned() }
    }

    pub fn delete(&self, path: &str) {
        block_on(self.client.delete(&self.absolute(path), None)).unwrap();
    }

    pub fn absolute(&self, path: &str) -> String {
        format!("{}{path}", self.path)
    }
}

/// An announcer, and the answer that it gets from `is_leader`.
pub struct Member {
    pub announcer: Announcer,
    is_leader: Arc<AtomicBool>,
}

impl Member {
    pub fn start(settings: Settings, is_leader: bool) -> Result<Member, Error> {
        let is_leader = Arc::new(AtomicBool::new(is_leader));
        let shared = is_leader.clone();
        Ok(Member { announcer: Announcer::start(settings, move || shared.load(SeqCst))?, is_leader })
    }

    /// Starts a leader, and waits for its announcement.
    pub fn leader(settings: Settings) -> Member {
        let member = Member::start(settings, true).unwrap();
        member.wait_until_announced(true);
        member
    }

    pub fn set_leader(&self, is_leader: bool) {
        self.is_leader.store(is_leader, SeqCst);
    }

    pub fn wait_until_announced(&self, expected: bool) {
        wait_until(&format!("is_announced is {expected}"), || self.announcer.is_announced() == expected);
    }
}
