//! A ZooKeeper server in a child process.

use std::fs;
use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use crate::support::{try_connect, wait_until};

const JAR: &str = "/usr/share/java/zookeeper.jar";

/// Runs the server until the pipe is closed, however this process ends. A line on the pipe kills and restarts it.
const SUPERVISOR: &str = r#"
    while java -Xmx128m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -Dzookeeper.jmx.log4j.disable=true \
        -cp "$1" org.apache.zookeeper.server.ZooKeeperServerMain "$0/zoo.cfg" >>"$0/log" 2>&1 & read -r line
    do kill -KILL $!; wait; done
    kill -KILL $!; wait; rm -rf "$0""#;

pub struct ZooKeeper {
    pub address: SocketAddr,
    directory: PathBuf,
    supervisor: Child,
}

impl ZooKeeper {
    /// The server of all tests that do not restart it.
    pub fn shared() -> Option<&'static ZooKeeper> {
        static SERVER: OnceLock<Option<ZooKeeper>> = OnceLock::new();
        SERVER.get_or_init(ZooKeeper::start).as_ref()
    }

    /// `None` where ZooKeeper is not installed.
    pub fn start() -> Option<ZooKeeper> {
        if !Path::new(JAR).exists() || Command::new("java").arg("-version").output().is_err() {
            println!("skipped: ZooKeeper is not installed (Debian packages libzookeeper-java, default-jre-headless)");
            return None;
        }
        let directory = tempfile::tempdir().unwrap().keep();
        let address = configure(&directory);
        let mut command = Command::new("sh");
        command.args(["-c", SUPERVISOR]).arg(&directory).arg(JAR).stdin(Stdio::piped());
        // A separate process group keeps signals for the tests away from the supervisor.
        let server = ZooKeeper { address, directory, supervisor: command.process_group(0).spawn().unwrap() };
        server.wait_for_a_session();
        Some(server)
    }

    /// Kills the server, and starts it with the same data on a new port.
    pub fn restart(&mut self) {
        self.address = configure(&self.directory);
        writeln!(self.supervisor.stdin.as_ref().unwrap()).unwrap();
        self.wait_for_a_session();
    }

    fn wait_for_a_session(&self) {
        // A starting ZooKeeper may accept a connection and never answer on it.
        wait_until("ZooKeeper grants a session", || try_connect(self.address, Duration::from_millis(300)).is_ok());
    }
}

impl Drop for ZooKeeper {
    fn drop(&mut self) {
        // This closes the pipe first.
        self.supervisor.wait().unwrap();
    }
}

/// Writes the settings file with a free port. ZooKeeper itself does not accept port 0.
fn configure(directory: &Path) -> SocketAddr {
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let settings = format!(
        "dataDir={}\nclientPortAddress=127.0.0.1\nclientPort={}\nadmin.enableServer=false\nmaxClientCnxns=0\n\
         forceSync=no\npreAllocSize=64\n",
        directory.display(),
        address.port()
    );
    fs::write(directory.join("zoo.cfg"), settings).unwrap();
    address
}
