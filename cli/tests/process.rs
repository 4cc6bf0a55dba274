//! A server among log pipes, resource limits, service managers and health probes.

use std::fs::File;
use std::io::{self, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process::{Command, Stdio};
use std::time::Duration;

use seriatim_client::{Client, ClientOptions, Error};
use seriatim_core::{BeginOptions, ChangeSet};
use seriatim_kit::{Ports, Signal, until};

use crate::common::{BINARY, http};

struct Process {
    child: seriatim_kit::Process,
    directory: tempfile::TempDir,
}

impl Process {
    /// Starts a server after a shell command. Without `stderr` it logs to a file.
    fn start(before: &str, arguments: &str, stderr: Option<Stdio>) -> Process {
        let directory = tempfile::tempdir().unwrap();
        let stderr = stderr.unwrap_or_else(|| File::create(directory.path().join("log")).unwrap().into());
        let script = format!("{before}; exec \"$0\" serve --listen 127.0.0.1:0 --ports-file ports {arguments}");
        let mut command = Command::new("sh");
        command.args(["-c", &script, BINARY]).current_dir(directory.path());
        Process {
            child: seriatim_kit::Process::spawn(command.stdout(Stdio::null()).stderr(stderr)).unwrap(),
            directory,
        }
    }

    fn read(&self, name: &str) -> Option<String> {
        std::fs::read_to_string(self.directory.path().join(name)).ok()
    }

    fn address(&self, port: &str) -> String {
        let ports = until("the ports file", || Ports::read(&self.directory.path().join("ports")));
        if port == "admin" { ports.admin.unwrap() } else { ports.client }
    }

    fn connect(&self) -> Result<Client, Error> {
        Client::connect(self.address("client").as_str(), ClientOptions::default())
    }

    fn send(&self, port: &str, request: &str, host: &str) -> String {
        let (head, body) = http(&self.address(port), request, &[&format!("Host: {host}")]);
        head + &body
    }

    fn metrics(&self) -> String {
        self.send("admin", "GET /metrics", "localhost")
    }

    fn exit_code(&mut self) -> Option<i32> {
        until("the server's exit", || self.child.try_wait().unwrap()).code()
    }

    fn stop(&mut self) {
        self.child.signal(Signal::TERM).unwrap();
        assert_eq!(self.exit_code(), Some(0));
    }
}

fn full_pipe() -> (io::PipeReader, Stdio) {
    let (reader, mut writer) = io::pipe().unwrap();
    rustix::io::ioctl_fionbio(&writer, true).unwrap();
    while writer.write(&[b'\n'; 4096]).is_ok() {}
    rustix::io::ioctl_fionbio(&writer, false).unwrap();
    (reader, writer.into())
}

#[test]
fn blocked_or_broken_stderr_stops_no_commit_and_no_shutdown() {
    let ((_unread, full), (_, closed)) = (full_pipe(), io::pipe().unwrap());
    for (stderr, fails) in [(full, false), (closed.into(), true), (File::create("/dev/full").unwrap().into(), true)] {
        let mut server = Process::start("exec 1>&2", "--dev", Some(stderr));
        // The event loop's thread logs this rejection.
        server.send("client", "GET /", "localhost");
        server.connect().unwrap().begin(BeginOptions::default()).unwrap().commit(&ChangeSet::default()).unwrap();
        until("the metric", || (server.metrics().contains("dropped_log_lines_total 0") != fails).then_some(()));
        server.stop();
    }
}

#[test]
fn blocked_stderr_delays_no_exit_after_an_error_or_panic() {
    for (arguments, code) in
        [("--dev --tokens missing", 1), ("--dev --log-format text --inject-bug panic-in-a-thread", 101)]
    {
        let (_unread, full) = full_pipe();
        assert_eq!(Process::start(":", arguments, Some(full)).exit_code(), Some(code));
    }
}

#[test]
fn too_little_memory_is_an_error_that_names_the_settings() {
    for arguments in ["--conflict-index-mb 2048", "--open-max 100000000", "--cluster-init --open-max 100000000"] {
        let peers = if arguments.contains("cluster") { "--peers 127.0.0.1:0" } else { "" };
        let mut server = Process::start("ulimit -v 1500000", &format!("{arguments} {peers}"), None);
        assert_eq!(server.exit_code(), Some(1));
        let log = server.read("log").unwrap();
        assert!(log.contains("not enough memory") && log.contains("conflict-index-mb or open-max"), "{log}");
    }
}

/// The conflict index needs huge pages, and an option of the allocator can turn them off for the whole process.
#[test]
fn allocator_leaves_the_process_its_huge_pages() {
    let server = Process::start("true", "--dev", None);
    server.address("client");
    let setting = |process: u32| {
        let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap();
        status.lines().find(|line| line.starts_with("THP_enabled")).map(str::to_owned)
    };
    assert_eq!(setting(server.child.id()), setting(std::process::id()));
}

#[test]
fn service_manager_is_notified_by_path_and_by_abstract_name() {
    let directory = tempfile::tempdir().unwrap();
    let name = directory.path().join("notify").display().to_string();
    for (prefix, address) in [("@", SocketAddr::from_abstract_name(&name)), ("", SocketAddr::from_pathname(&name))] {
        let manager = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
        manager.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let mut messages = std::iter::repeat_with(|| {
            let mut message = [0; 256];
            let length = manager.recv(&mut message).unwrap();
            message[..length].to_vec()
        });
        let mut server = Process::start(&format!("export NOTIFY_SOCKET='{prefix}{name}'"), "--dev", None);
        assert_eq!(messages.next().unwrap(), b"READY=1\n");
        server.stop();
        assert!(messages.any(|message| message == b"STOPPING=1\n"));
    }
}

#[test]
fn head_is_answered_like_get_without_the_body() {
    let server = Process::start(":", "--dev", None);
    for path in ["/", "/healthz", "/readyz", "/metrics", "/status", "/transactions", "/conflicts", "/page.js"] {
        let reply = server.send("admin", &format!("HEAD {path}"), "localhost");
        assert!(reply.starts_with("HTTP/1.1 200 ") && reply.ends_with("\r\n\r\n"), "{path}: {reply}");
    }
    assert!(server.send("admin", "HEAD /transactions/7/abort", "localhost").starts_with("HTTP/1.1 405 "));
}

#[test]
fn foreign_host_header_is_refused_with_advice_for_proxies() {
    let reply = Process::start(":", "--dev", None).send("admin", "GET /status", "seriatim.example");
    assert!(reply.starts_with("HTTP/1.1 421 ") && reply.contains("Host: localhost"), "{reply}");
}

#[test]
fn clients_over_the_limit_are_counted_and_logged() {
    let mut server = Process::start("ulimit -n 40", "--dev", None);
    server.send("client", "GET /", "localhost");
    let clients: Vec<_> = (0..11).map(|_| server.connect()).collect();
    assert_eq!(clients.iter().flatten().count(), 8);
    let metrics = server.metrics();
    for sample in ["{reason=\"limit\"} 3", "{reason=\"protocol\"} 1"] {
        assert!(metrics.contains(&format!("seriatim_rejected_connections_total{sample}\n")), "{metrics}");
    }
    server.stop();
    let log = server.read("log").unwrap();
    assert!(log.contains("rejected a connection: 8 connections are open, which is the limit"), "{log}");
}

#[test]
fn plaintext_client_on_a_tls_port_is_counted_and_logged() {
    let files = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/certificates");
    let mut server =
        Process::start(":", &format!("--dev --tls-cert '{files}/first.pem' --tls-key '{files}/key.pem'"), None);
    server.connect().unwrap_err();
    assert!(server.metrics().contains("rejected_connections_total{reason=\"tls\"} 1\n"));
    server.stop();
    assert!(server.read("log").unwrap().contains("the client does not speak TLS"));
}
