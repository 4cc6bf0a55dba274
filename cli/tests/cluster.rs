//! A cluster of three processes: leader failure and rejoining members.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use crate::common::{Served, changes, commit, run};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketType};
use seriatim_client::{Client, ClientOptions, Error};
use seriatim_core::{BeginOptions, CommitError, Status};
use seriatim_kit::{Port, Signal, until};
use seriatim_wire::{MemberInfo, MemberRole, Members, MembersChange};

struct Member {
    /// `None` while it is down.
    served: Option<Served>,
    directory: Option<tempfile::TempDir>,
    client: String,
    peers: String,
}

impl Member {
    fn start(arguments: &[&str]) -> Member {
        let served = Served::start(&[&["--admin", "off", "--peers", "127.0.0.1:0"], arguments].concat());
        let (client, peers) = (served.address.clone(), served.peers.clone().unwrap());
        Member { served: Some(served), directory: None, client, peers }
    }

    fn kill(&mut self) {
        self.directory = self.served.take().map(Served::kill);
    }

    /// Restarts the member at the same addresses.
    fn start_again(&mut self, arguments: &[&str]) {
        let here = ["--admin", "off", "--peers", &self.peers, "--listen", &self.client];
        self.served = Some(Served::start_in(self.directory.take().unwrap(), &[&here, arguments].concat()));
    }

    /// This member's view of the cluster.
    fn members(&self) -> Option<Members> {
        let options = ClientOptions { request_timeout: Duration::from_secs(2), ..ClientOptions::default() };
        Client::connect(self.client.as_str(), options).ok()?.members().ok()
    }
}

/// Three voters; the first creates the cluster and is its leader.
fn three() -> [Member; 3] {
    three_around(Member::start(&["--cluster-init"]))
}

fn three_around(first: Member) -> [Member; 3] {
    let join = || Member::start(&["--join", &first.client]);
    let all = [join(), join()];
    until("three votes", || first.members().filter(|members| voters(members).count() == 3));
    let [second, third] = all;
    [first, second, third]
}

fn voters(members: &Members) -> impl Iterator<Item = &MemberInfo> {
    members.lines.iter().filter(|line| line.role == MemberRole::Voter)
}

#[test]
fn killed_member_keeps_its_ports_from_other_tests() {
    let mut member = Member::start(&["--cluster-init"]);
    member.kill();
    for address in [&member.client, &member.peers] {
        // As the kernel does when it looks for a free port, this bind avoids every port that is bound.
        let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
        assert_eq!(rustix::net::bind(socket, &address.parse::<SocketAddr>().unwrap()), Err(Errno::ADDRINUSE));
    }
    member.start_again(&[]);
}

#[test]
fn new_rack_or_host_needs_a_join() {
    let mut member = Member::start(&["--cluster-init", "--rack", "a"]);
    member.kill();
    let data = member.directory.as_ref().unwrap().path().join("data");
    let here = format!("--admin off --listen {} --peers {} --data {}", member.client, member.peers, data.display());
    let refused = |flags: &str, why: &str| run(&format!("serve --conflict-index-mb 16 {here} {flags}")).fails(1, why);
    refused("--rack b", "--rack would be ignored");
    refused("--cluster-init --advertise localhost", "--advertise would be ignored");
    member.start_again(&["--rack", "a", "--advertise", "127.0.0.1"]);
    member.kill();
    let own = member.client.clone();
    member.start_again(&["--rack", "b", "--join", &own]);
    until("it has its new rack", || member.members().filter(|members| voters(members).any(|line| line.rack == "b")));
}

#[test]
fn removal_says_whether_there_was_such_a_member() {
    let member = Member::start(&["--cluster-init"]);
    let run = |line: &str| member.served.as_ref().unwrap().run(line);
    let nowhere = Port::reserve().unwrap().keep();
    run(&format!("cluster add 123 --peer {nowhere} --client {nowhere}")).prints(0, "was added");
    run("cluster remove 123 --yes").prints(0, "member 123 was removed");
    run("cluster remove 123 --yes").prints(0, "member 123 was absent; nothing has changed");
}

#[test]
fn commit_lost_with_the_leader_stays_open_until_settled() {
    let [mut first, mut second, mut third] = three();
    let options = ClientOptions { request_timeout: Duration::from_secs(3), ..ClientOptions::default() };
    let client = Client::connect(first.client.as_str(), options).unwrap();
    let tx = client.begin(BeginOptions::default()).unwrap();
    let pointer = tx.write_pointer();
    // This commit also replicates the earlier begin.
    commit(&client, "k");
    second.kill();
    third.kill();
    let in_doubt = thread::scope(|scope| {
        let committed = scope.spawn(|| tx.commit(&changes("k")));
        // On a slow machine the leader may step down first; the commit is not replicated in that case either.
        until("the leader has decided", || (!matches!(client.status(pointer), Ok(Status::Open))).then_some(()));
        first.kill();
        // The followers never received the commit.
        let others = [second.client.clone(), third.client.clone()].join(",");
        second.start_again(&["--join", &others]);
        third.start_again(&["--join", &others]);
        let next = Client::connect(others.as_str(), ClientOptions::default()).unwrap();
        assert_eq!(next.status(pointer).unwrap(), Status::Open);
        assert!(matches!(next.settle(pointer).unwrap(), Status::Invalid(_)));
        committed.join().unwrap()
    });
    assert!(in_doubt.is_err(), "{in_doubt:?}");
    // The old leader discards the commit and agrees with the others.
    first.start_again(&["--join", &second.client]);
    let all = [&first, &second, &third].map(|member| member.client.as_str()).join(",");
    let client = Client::connect(all.as_str(), ClientOptions::default()).unwrap();
    assert!(matches!(client.status(pointer).unwrap(), Status::Invalid(_)));
    let refused = client.commit(pointer, &changes("k")).unwrap_err();
    assert!(
        matches!(refused, Error::Commit(CommitError::NotInProgress { ended: Status::Invalid(_), .. })),
        "{refused}"
    );
    commit(&client, "k");
}

#[test]
fn founder_that_has_lost_its_disk_creates_no_second_cluster() {
    let [mut first, _second, _third] = three();
    first.kill();
    let empty = tempfile::tempdir().unwrap();
    let data = empty.path().join("data");
    let here = format!("--admin off --listen {} --peers {} --data {}", first.client, first.peers, data.display());
    run(&format!("serve --cluster-init {here}")).fails(1, "would create a second cluster");
    assert!(!data.join("identity").exists());
    // With its disk, the flag does no harm.
    first.start_again(&["--cluster-init"]);
    until("it knows the others", || first.members().filter(|members| voters(members).count() == 3));
}

#[test]
fn founder_rejoins_with_a_new_rack_or_an_empty_directory() {
    let [mut first, second, third] = three();
    let others = [second.client.as_str(), &third.client].join(",");
    let client = Client::connect(others.as_str(), ClientOptions::default()).unwrap();
    let tx = client.begin(BeginOptions::default()).unwrap();
    tx.commit(&changes("k")).unwrap();
    let arguments = ["--join", &others, "--rack", "a"];

    let old = first.members().unwrap().me;
    first.kill();
    first.start_again(&arguments);
    until("the others know its rack", || {
        let members = second.members()?;
        voters(&members).any(|line| line.id == old && line.rack == "a").then_some(())
    });

    first.kill();
    std::fs::remove_dir_all(first.directory.as_ref().unwrap().path().join("data")).unwrap();
    first.start_again(&arguments);
    assert_ne!(first.members().unwrap().me, old);
    // The new member cannot join until the old one with the same address is removed.
    until("the old one is out", || client.change_members(MembersChange::Remove { id: old }).ok());
    let is_new = |members: &Members| voters(members).count() == 3 && voters(members).all(|line| line.id != old);
    until("the new one votes", || second.members().filter(is_new));
    assert!(matches!(client.status(tx.write_pointer()).unwrap(), Status::Committed(_)));
}

#[test]
fn commit_completes_while_the_leaders_disk_hangs() {
    let directory = tempfile::tempdir().unwrap();
    let hang = directory.path().join("hang");
    let all = three_around(Member::start(&["--cluster-init", "--hang-file", hang.to_str().unwrap()]));
    let addresses = all.each_ref().map(|member| member.client.as_str()).join(",");
    let client = Client::connect(addresses.as_str(), ClientOptions::default()).unwrap();
    let tx = client.begin(BeginOptions::default()).unwrap();
    // Makes that begin durable, so that the next leader knows it.
    client.begin(BeginOptions::default()).unwrap().abort().unwrap();
    std::fs::write(&hang, "").unwrap();
    tx.commit(&changes("k")).unwrap();
    commit(&client, "k");
    let hung = all[0].members().unwrap();
    assert_ne!(hung.leader, hung.me);
}

#[test]
fn follower_reports_the_state_of_its_log() {
    let [leader, follower, _third] = three();
    let connect = |member: &Member| Client::connect(member.client.as_str(), ClientOptions::default()).unwrap();
    let client = connect(&leader);
    let open = client.begin(BeginOptions::default()).unwrap();
    let csn = client.begin(BeginOptions::default()).unwrap().commit(&changes("k")).unwrap();
    let state = until("it has the commit", || connect(&follower).state().ok().filter(|state| state.csn >= csn));
    assert!(state.open == 1 && state.next_pointer > open.id().max(state.read_pointer), "{state:?}");
}

#[test]
fn status_keeps_its_deadline_beside_frozen_members() {
    let member = Member::start(&["--cluster-init"]);
    // It names a leader that never answers, or none. Either way the commands go on to the other addresses.
    let follower = Member::start(&["--join", &member.client, "--learner"]);
    until("it has joined", || follower.members().filter(|members| members.lines.len() == 2));
    member.served.as_ref().unwrap().signal(Signal::STOP);
    let frozen = [(); 8].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let frozen = frozen.each_ref().map(|listener| listener.local_addr().unwrap().to_string()).join(",");
    for command in ["cluster status", "status"] {
        let (started, ended) =
            (Instant::now(), run(&format!("{command} --timeout-secs 2 --addr {},{frozen}", follower.client)));
        // A timeout for each address would add up to 18 s.
        assert!(started.elapsed() < Duration::from_secs(5), "{command:?} took {:?}", started.elapsed());
        assert!(ended.out().to_lowercase().contains("leader"), "{ended:?}");
    }
}
