//! The launcher of an S3 server, which is MinIO, and a bad link to it.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{env, fs, thread};

use crate::port::Port;
use crate::process::{Process, StartError, open_log};
use crate::proxy::{Link, Proxy, Unit, Way, connect};

const USER: &str = "tester";
const PASSWORD: &str = "not-a-secret";
const SLOW_DOWN: &str = "<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>";

/// An S3 server on loopback, with the bucket [`ObjectStore::BUCKET`].
pub struct ObjectStore {
    port: Port,
    bucket: PathBuf,
    _process: Process,
}

impl ObjectStore {
    /// The bucket that the server starts with.
    pub const BUCKET: &str = "backups";
    /// The environment variable that names the program.
    pub const VARIABLE: &str = "SERIATIM_S3_SERVER";

    /// Starts a server with its files in `directory`, and waits until it serves. Panics unless [`ObjectStore::VARIABLE`] is set.
    #[track_caller]
    pub fn start(directory: &Path) -> Result<ObjectStore, StartError> {
        let Some(program) = env::var_os(ObjectStore::VARIABLE) else {
            panic!("this test needs an S3 server: export {}=$(.ci/s3-server)", ObjectStore::VARIABLE)
        };
        let mut command = Command::new(program);
        let (port, objects) = (Port::reserve()?, directory.join("objects"));
        let bucket = objects.join(ObjectStore::BUCKET);
        fs::create_dir_all(&bucket)?;
        let log = open_log(&directory.join("s3.log"))?;
        command.args(["server", "--quiet", "--address", &port.address().to_string(), "--certs-dir"]);
        command.args([directory.join("certificates"), objects]).stdout(log.try_clone()?).stderr(log);
        command.envs([("MINIO_ROOT_USER", USER), ("MINIO_ROOT_PASSWORD", PASSWORD)]);
        // The server opens no further port, and asks no other host for a new release.
        command.envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off")]);
        let mut process = Process::spawn(&mut command)?;
        process.ready(|| is_ready(port.address()).unwrap_or(false).then_some(()))?;
        Ok(ObjectStore { port, bucket, _process: process })
    }

    /// The address at which it listens.
    pub fn address(&self) -> SocketAddr {
        self.port.address()
    }

    /// The variables with which a program reaches the server at `endpoint`, which is its address or that of a proxy.
    pub fn environment(endpoint: SocketAddr) -> Vec<(&'static str, String)> {
        let fixed = [("AWS_ACCESS_KEY_ID", USER), ("AWS_SECRET_ACCESS_KEY", PASSWORD), ("AWS_SESSION_TOKEN", "")];
        let fixed = fixed.into_iter().chain([("AWS_REGION", "us-east-1"), ("NO_PROXY", "127.0.0.1")]);
        let mut variables = Vec::from_iter(fixed.map(|(name, value)| (name, value.to_owned())));
        variables.push(("AWS_ENDPOINT_URL_S3", format!("http://{endpoint}")));
        variables
    }

    /// The names of the objects below a path of the bucket, in order.
    pub fn objects(&self, path: &str) -> Vec<String> {
        let entries = fs::read_dir(self.bucket.join(path)).into_iter().flatten().flatten();
        let mut names = Vec::from_iter(entries.filter_map(|entry| entry.file_name().into_string().ok()));
        names.sort();
        names
    }

    /// Loses an object, behind the back of the server's clients.
    pub fn lose(&self, key: &str) -> io::Result<()> {
        fs::remove_dir_all(self.bucket.join(key))
    }

    /// Gives a small object a second name, far faster than a client could.
    pub fn duplicate(&self, key: &str, to: &str) -> io::Result<()> {
        fs::create_dir(self.bucket.join(to))?;
        fs::copy(self.bucket.join(key).join("xl.meta"), self.bucket.join(to).join("xl.meta")).map(drop)
    }

    /// A proxy to the server. Of 13 requests it answers one with 503, cuts one off, delays one by 200 ms, and loses the
    /// reply to one.
    pub fn bad_link(&self) -> io::Result<Proxy> {
        let (server, requests) = (self.address().to_string(), Arc::new(AtomicU64::new(0)));
        Proxy::routing(Unit::Bytes, move || {
            // The number of the connection's present request.
            let (requests, present) = (Arc::clone(&requests), AtomicU64::new(0));
            let filter = move |link: &Link, way: Way, bytes: &[u8]| {
                let methods: [&[u8]; 3] = [b"GET /", b"PUT /", b"DELETE /"];
                let is_new = way == Way::Request && methods.iter().any(|method| bytes.starts_with(method));
                if is_new {
                    present.store(requests.fetch_add(1, Ordering::Relaxed) % 13, Ordering::Relaxed);
                }
                match (present.load(Ordering::Relaxed), way) {
                    (2, Way::Request) if is_new => return link.send(Way::Reply, slow_down().as_bytes()),
                    (2, Way::Request) => return Ok(()),
                    (5, Way::Request) => return link.send(way, &bytes[..bytes.len() / 2]).and(Err(cut())),
                    (8, Way::Request) if is_new => thread::sleep(Duration::from_millis(200)),
                    (11, Way::Reply) => return link.send(way, &bytes[..bytes.len() / 2]).and(Err(cut())),
                    _ => {}
                }
                link.send(way, bytes)
            };
            Ok((connect(&server)?, filter))
        })
    }
}

fn cut() -> io::Error {
    io::ErrorKind::ConnectionReset.into()
}

fn slow_down() -> String {
    format!("HTTP/1.1 503 Slow Down\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{SLOW_DOWN}", SLOW_DOWN.len())
}

fn is_ready(address: SocketAddr) -> io::Result<bool> {
    let mut connection = TcpStream::connect(address)?;
    connection.write_all(b"GET /minio/health/cluster HTTP/1.0\r\nhost: localhost\r\n\r\n")?;
    let mut reply = String::new();
    connection.read_to_string(&mut reply)?;
    Ok(reply.split(' ').nth(1) == Some("200"))
}
