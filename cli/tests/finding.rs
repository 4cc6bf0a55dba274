//! Members, commands and the announcement in ZooKeeper, with host names that are missing, slow or have several addresses.

use std::fs::{self, File};
use std::net::TcpListener;
use std::process::Command;
use std::thread;

use seriatim_client::{Client, ClientOptions};
use seriatim_core::{BeginOptions, ChangeSet};
use seriatim_kit::{Process, until};
use seriatim_wire::MemberRole;

use crate::common::{BINARY, Ended, Served, command};

const MEMBER: [&str; 4] = ["--admin", "off", "--peers", "127.0.0.1:0"];

/// The name service of the conformance suite, for the processes of one test.
struct Names(tempfile::TempDir);

impl Names {
    fn new() -> Names {
        let (directory, source) = (tempfile::tempdir().unwrap(), "../verify/conformance/names.c");
        let library = directory.path().join("names.so");
        let built = Command::new("cc").args(["-shared", "-fPIC", source, "-ldl", "-o"]).arg(library).status();
        assert!(built.unwrap().success());
        Names(directory)
    }

    /// Sets the time that a lookup takes, and its answer. Without hosts it fails.
    fn set(&self, name: &str, ms: u32, hosts: &str) {
        fs::write(self.0.path().join("next"), format!("{ms} {hosts}")).unwrap();
        fs::rename(self.0.path().join("next"), self.0.path().join(name)).unwrap();
    }

    fn command(&self) -> Command {
        let (mut command, path) = (Command::new(BINARY), self.0.path());
        command.env("LD_PRELOAD", path.join("names.so")).env("SERIATIM_TEST_NAMES", path);
        command.stderr(File::options().create(true).append(true).open(path.join("log")).unwrap());
        command
    }

    fn serve(&self, arguments: &[&str]) -> Served {
        Served::start_by(self.command(), tempfile::tempdir().unwrap(), arguments)
    }

    fn member(&self, arguments: &[&str]) -> Served {
        self.serve(&[&MEMBER, arguments].concat())
    }

    /// Waits until one of the processes has logged this text.
    fn logs(&self, text: &str) {
        until(text, || fs::read_to_string(self.0.path().join("log")).ok()?.contains(text).then_some(()));
    }
}

fn port(address: &str) -> u16 {
    address.rsplit_once(':').unwrap().1.parse().unwrap()
}

/// Accepts connections at 127.0.0.2, and says nothing.
fn frozen_twin(address: &str) -> TcpListener {
    TcpListener::bind(("127.0.0.2", port(address))).unwrap()
}

fn wait_for_voters(member: &Served, count: usize) {
    let client = member.connect();
    until("all vote", || {
        let voters = client.members().ok()?.lines.into_iter().filter(|line| line.role == MemberRole::Voter);
        (voters.count() == count).then_some(())
    });
}

#[test]
fn first_join_waits_for_both_names_to_resolve() {
    let names = Names::new();
    let first = names.member(&["--cluster-init"]);
    let join = format!("first.test:{}", port(&first.address));
    let _second = thread::scope(|scope| {
        let second = scope.spawn(|| names.member(&["--join", &join, "--advertise", "second.test"]));
        names.logs("waiting for the cluster");
        names.set("first.test", 0, "127.0.0.1");
        second.join().unwrap()
    });
    names.logs("its host name did not resolve");
    names.set("second.test", 0, "127.0.0.1");
    wait_for_voters(&first, 2);
}

#[test]
fn waiting_join_ends_on_sigterm() {
    let names = Names::new();
    let arguments = ["serve", "--listen", "127.0.0.1:0", "--join", "first.test:1", "--data"];
    let mut child = names.command().args(arguments).arg(names.0.path().join("data")).spawn().unwrap();
    names.logs("first.test:1");
    crate::common::signal(child.id(), seriatim_kit::Signal::TERM).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

#[test]
fn first_join_ends_if_the_address_cannot_work() {
    let (names, standalone) = (Names::new(), Served::start(&["--dev"]));
    for (join, says) in [(standalone.address.as_str(), "not a cluster member"), ("no-port", "HOST:PORT")] {
        let arguments = ["serve", "--listen", "127.0.0.1:0", "--join", join, "--data"];
        let mut child = Process::spawn(names.command().args(arguments).arg(names.0.path().join("data"))).unwrap();
        assert_eq!(until("it ends", || child.try_wait().unwrap()).code(), Some(1), "--join {join}");
        names.logs(says);
    }
}

#[test]
fn emptied_member_names_the_id_to_remove() {
    let names = Names::new();
    let first = names.member(&["--cluster-init"]);
    let join = ["--join", &first.address, "--learner"];
    let second = names.member(&join);
    names.logs("joined the cluster");
    let (old, peers) = (second.connect().members().unwrap().me, second.peers.clone().unwrap());
    drop(second);
    let _emptied = names.serve(&[&join[..], &["--admin", "off", "--peers", &peers]].concat());
    names.logs(&format!("`seriatim cluster remove {old} --yes`"));
}

#[test]
fn join_passes_a_server_that_is_itself_still_joining() {
    let names = Names::new();
    let first = names.member(&["--cluster-init"]);
    let unreachable = names.member(&["--join", &first.address, "--advertise", "second.test"]);
    let _third = names.member(&["--join", &format!("{},{}", unreachable.address, first.address)]);
    wait_for_voters(&first, 2);
}

#[test]
fn member_passes_a_frozen_address_and_keeps_the_last_answer() {
    let names = Names::new();
    let first = names.member(&["--cluster-init"]);
    let second = names.member(&["--join", &first.address, "--advertise", "second.test"]);
    let (client, peers) = (second.address.clone(), second.peers.clone().unwrap());
    let _frozen = frozen_twin(&peers);
    names.set("second.test", 0, "127.0.0.2 127.0.0.1");
    wait_for_voters(&first, 2);

    names.set("second.test", 0, "");
    let _second = Served::start_in(second.kill(), &["--admin", "off", "--listen", &client, "--peers", &peers]);
    // The second may be elected, and its name does not resolve here.
    let client = Client::connect(format!("{},{client}", first.address).as_str(), ClientOptions::default()).unwrap();
    until("both have a commit", || {
        client.begin(BeginOptions::default()).ok()?.commit(&ChangeSet::of_writes([&b"k"[..]])).ok()
    });
}

#[test]
fn member_logs_a_lookup_that_hangs() {
    let names = Names::new();
    names.set("second.test", 3_600_000, "127.0.0.1");
    let first = names.member(&["--cluster-init"]);
    let second = names.member(&["--join", &first.address, "--advertise", "second.test"]);
    names.logs(&format!("at second.test:{}: its name has no answer yet", port(second.peers.as_ref().unwrap())));
}

#[test]
fn commands_pass_a_frozen_address() {
    // The certificate names the host, and none of its addresses.
    let (certificate, key) = ("tests/certificates/names.pem", "tests/certificates/key.pem");
    let (names, served) = (Names::new(), Served::start(&["--dev", "--tls-cert", certificate, "--tls-key", key]));
    let _frozen = frozen_twin(&served.address);
    names.set("db.test", 0, "127.0.0.2 127.0.0.1");
    let address = format!("db.test:{}", port(&served.address));
    for command in ["cluster status", "bench tso --count 10 --connections 1"] {
        let line = format!("{command} --addr {address} --tls-ca {certificate}");
        let output = names.command().args(line.split(' ')).output().unwrap();
        // A busy machine may make a run invalid, which is code 3.
        assert!(matches!(output.status.code(), Some(0 | 3)), "{command}: {output:?}");
    }
}

#[test]
fn zookeeper_is_reached_behind_a_slow_name_and_a_frozen_one() {
    let (names, zookeeper) = (Names::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let address = zookeeper.local_addr().unwrap().to_string();
    let _frozen = frozen_twin(&address);
    names.set("zk.test", 2100, "127.0.0.2 127.0.0.1");
    let quorum = format!("zk.test:{}", port(&address));
    let _served = names.serve(&["--dev", "--tephra", "127.0.0.1:0", "--tephra-zookeeper", &quorum]);
    zookeeper.set_nonblocking(true).unwrap();
    until("the second address has its turn", || zookeeper.accept().ok());
    names.logs(&format!("{quorum} ({address})"));
}

#[test]
fn password_in_place_of_an_address_is_not_printed() {
    let data = tempfile::tempdir().unwrap();
    let commands = [
        "status --addr http://user:secret@host:1,127.0.0.1:0",
        "status --addr user:secret@host:1,127.0.0.1:0",
        "tables status --addr 127.0.0.1:0 --stores redis://:secret@127.0.0.1:0",
        "config show --join http://user:secret@host:1",
        "serve --listen redis://:secret@127.0.0.1:0",
        "serve --advertise=postgres://user:secret@localhost/db",
        "config show --peers user:secret@127.0.0.1:0",
        "redis://:secret@127.0.0.1:0",
        "status redis://:secret@127.0.0.1:0",
        "parse status redis://:secret@127.0.0.1:0",
        "ts encode redis://:secret@127.0.0.1:0",
    ];
    for arguments in commands {
        let ended = Ended::after(command(arguments).current_dir(&data));
        let said = format!("{}{}", ended.out(), ended.errors);
        assert!(said.contains("…@") && !said.contains(":secret"), "{arguments}: {said}");
    }
}
