//! A ZooKeeper server in a child process.

use std::fs;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;

use seriatim_kit::{Port, Script, Supervised, installed, wait_until};

use crate::support::try_connect;

const JAR: &str = "/usr/share/java/zookeeper.jar";
const SERVE: &str = "java -Xmx128m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData \
    -Dzookeeper.jmx.log4j.disable=true -cp $1 org.apache.zookeeper.server.ZooKeeperServerMain zoo.cfg";

pub struct ZooKeeper {
    pub address: SocketAddr,
    process: Supervised,
}

impl ZooKeeper {
    /// The server of all tests that do not restart it.
    pub fn shared() -> &'static ZooKeeper {
        static SERVER: OnceLock<ZooKeeper> = OnceLock::new();
        SERVER.get_or_init(ZooKeeper::start)
    }

    pub fn start() -> ZooKeeper {
        let jar = installed(JAR, "libzookeeper-java");
        installed("java", "default-jre-headless");
        let (address, settings) = configure();
        let prepare = &format!("echo '{settings}' >zoo.cfg");
        let script = Script { prepare, serve: SERVE, stop: "KILL", arguments: &[&jar], refuses_root: false };
        let server = ZooKeeper { address, process: Supervised::start(&script, None).unwrap() };
        server.wait_for_a_session();
        server
    }

    /// Kills the server, and starts it with the same data on a new port.
    pub fn restart(&mut self) {
        let (address, settings) = configure();
        fs::write(self.process.directory().join("zoo.cfg"), settings).unwrap();
        self.address = address;
        self.process.restart("KILL").unwrap();
        self.wait_for_a_session();
    }

    fn wait_for_a_session(&self) {
        // A starting ZooKeeper may accept a connection and never answer on it.
        wait_until("ZooKeeper grants a session", || try_connect(self.address, Duration::from_millis(300)).is_ok());
    }
}

/// A free address, and the settings for it. ZooKeeper itself does not accept port 0.
fn configure() -> (SocketAddr, String) {
    let port = Port::reserve().unwrap().keep().port();
    let settings = format!(
        "dataDir=./data\nclientPortAddress=127.0.0.1\nclientPort={port}\nadmin.enableServer=false\nmaxClientCnxns=0\n\
         forceSync=no\npreAllocSize=64\n"
    );
    (SocketAddr::from(([127, 0, 0, 1], port)), settings)
}
