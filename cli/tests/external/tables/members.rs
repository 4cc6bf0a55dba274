//! `seriatim tables serve` with a built-in sequencer for external stores, alone and as a member of a cluster; and
//! `seriatim tables setup`.

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread;

use seriatim_client::tables::{FollowOptions, Tables};
use seriatim_client::{Client, ClientOptions, Tls};
use seriatim_kit::{Ports, Process, Signal, open_log, until, wait_until};

use super::Site;
use crate::common::{Ended, Served, command, http};

pub(super) const SMALL: &str = "--conflict-index-mb 4 --open-max 64 --no-busy-poll";

/// The files of `tables setup`, for members on loopback addresses that no other test has.
pub(super) struct Cluster {
    pub site: Site,
    pub hosts: Vec<String>,
    /// Further variables for the members.
    pub environment: Vec<(&'static str, String)>,
}

/// A member's process, which is killed when this is dropped.
pub(super) struct Member {
    process: Process,
    log: PathBuf,
    ports_file: PathBuf,
}

impl Cluster {
    pub fn set_up(site: Site, count: u8) -> Cluster {
        let network = format!("127.{}.{}", fastrand::u8(128..), fastrand::u8(..));
        let hosts = (1..=count).map(|number| format!("{network}.{number}")).collect();
        let cluster = Cluster { site, hosts, environment: Vec::new() };
        cluster.run_setup().ok();
        cluster
    }

    fn run_setup(&self) -> Ended {
        let (members, store) = (self.hosts.join(","), self.site.address("redis", 0));
        self.site.run(&format!("setup --members {members} --store main={store} --to keys --settings-dir keys/machine"))
    }

    /// Starts the member with this place in the list, on the data directory `data-PLACE`.
    fn start(&self, place: usize) -> Member {
        self.start_with(place, 0, SMALL)
    }

    /// The same with a port for its tables, and other flags.
    pub fn start_with(&self, place: usize, port: u16, flags: &str) -> Member {
        let (log, ports_file) = (self.site.path(&format!("{place}.log")), self.site.path(&format!("{place}.ports")));
        let _ = (fs::remove_file(&log), fs::remove_file(&ports_file));
        let own = format!("--listen {}:{port} --data data-{place} --ports-file {place}.ports", self.hosts[place]);
        let mut serve = command(&format!("tables serve -c keys/machine/tables.toml {own} {flags}"));
        serve.envs(self.environment.clone());
        serve.current_dir(&self.site.directory).stdout(Stdio::null()).stderr(open_log(&log).unwrap());
        Member { process: Process::spawn(&mut serve).unwrap(), log, ports_file }
    }

    /// Runs a command with the token `admin` or `app`.
    fn run(&self, token: &str, address: &str, line: &str) -> Ended {
        let target = format!("--addr {address} --tls-ca keys/ca.pem --token-file keys/{token}.token");
        Ended::after(command(&format!("{line} {target}")).current_dir(&self.site.directory))
    }

    /// The options of a client with the token `admin` or `app`.
    pub fn options(&self, token: &str) -> ClientOptions {
        let file = |name: &str| fs::read_to_string(self.site.path(name)).unwrap();
        let token = Some(file(&format!("keys/{token}.token")).as_str().into());
        ClientOptions {
            token,
            tls: Some(Tls::trusting(file("keys/ca.pem").as_bytes()).unwrap()),
            ..ClientOptions::default()
        }
    }

    /// The place of the member that leads.
    fn leader(&self) -> usize {
        let sequencers: Vec<_> = (0..self.hosts.len()).map(|place| self.sequencer(place)).collect();
        let client = Client::connect(sequencers.join(","), self.options("admin")).unwrap();
        client.snapshot().unwrap();
        sequencers.iter().position(|address| *address == client.address().to_string()).unwrap()
    }

    fn sequencer(&self, place: usize) -> String {
        format!("{}:7600", self.hosts[place])
    }

    /// The time until the kernel next probes some idle client of a sequencer, in ms.
    fn next_keepalive_ms(&self) -> Option<u64> {
        let number = |host: &str| u32::from_ne_bytes(host.parse::<Ipv4Addr>().unwrap().octets());
        let sequencers: Vec<_> = self.hosts.iter().map(|host| format!("{:08X}:{:04X}", number(host), 7600)).collect();
        fs::read_to_string("/proc/net/tcp").unwrap().lines().find_map(|line| {
            let fields: Vec<_> = line.split_whitespace().collect();
            // State 01 is an established connection, and timer 02 its keepalive, in hundredths of a second.
            let [_, local, _, "01", _, timer, ..] = fields[..] else { return None };
            let left = u64::from_str_radix(timer.strip_prefix("02:")?, 16).unwrap();
            sequencers.iter().any(|sequencer| sequencer == local).then_some(10 * left)
        })
    }
}

impl Member {
    fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    fn wait_for_log(&self, words: &str) {
        wait_until(words, || self.log().contains(words));
    }

    /// Waits until it serves, and votes. Returns the address of its tables.
    pub fn caught_up(&mut self) -> String {
        let ports = self.process.ready(|| Ports::read(&self.ports_file));
        let Ports { client, admin, .. } = ports.unwrap_or_else(|error| panic!("{error}: {}", self.log()));
        wait_until("it has caught up", || http(admin.as_ref().unwrap(), "GET /caughtupz", &[]).1 == "ok\n");
        client
    }

    pub fn admin_address(&self) -> String {
        Ports::read(&self.ports_file).and_then(|ports| ports.admin).unwrap()
    }

    fn exit_code(&mut self) -> Option<i32> {
        until("it has ended", || self.process.try_wait().unwrap()).code()
    }

    fn stop(mut self) {
        self.process.signal(Signal::TERM).unwrap();
        assert_eq!(self.exit_code(), Some(0), "{}", self.log());
    }
}

#[test]
fn members_create_one_cluster_and_a_wiped_one_rejoins() {
    let site = Site::start();
    let cluster = Cluster::set_up(site, 3);
    let (mut third, mut first) = (cluster.start(2), cluster.start(0));
    first.wait_for_log(&format!("{} is not running", cluster.sequencer(1)));
    let mut second = cluster.start(1);
    let addresses = [&mut first, &mut second, &mut third].map(Member::caught_up);
    cluster.run("app", &addresses[2], "tables put accounts alice 100").prints(0, "committed");

    // The commits of a machine that has lost power stay in doubt until the leader gives up that machine's connection.
    let keepalive_ms = until("a member's connection is idle", || cluster.next_keepalive_ms());
    assert!(keepalive_ms <= 1_000, "{keepalive_ms} ms");

    // The sequencer's port has no rights for single tables, so it is for admins only, also after a reload.
    cluster.run("app", &cluster.sequencer(1), "cluster status").fails(1, "does not accept the token");
    cluster.run("admin", &cluster.sequencer(1), "cluster status").prints(0, "leader");
    let tokens = cluster.site.path("keys/machine/tokens");
    fs::write(&tokens, fs::read_to_string(&tokens).unwrap().replace("admin admin", "client admin")).unwrap();
    second.process.signal(Signal::HUP).unwrap();
    second.wait_for_log("reloaded 2 tokens");
    cluster.run("admin", &cluster.sequencer(1), "cluster status").fails(1, "does not accept the token");

    // Alone with an empty disk, the first of the list is in the same position as at the very first start.
    drop((first, second, third));
    fs::remove_dir_all(cluster.site.path("data-0")).unwrap();
    let mut first = cluster.start(0);
    first.wait_for_log("it finds no cluster");
    let (mut second, mut third) = (cluster.start(1), cluster.start(2));
    let addresses = [&mut first, &mut second, &mut third].map(Member::caught_up);
    assert!(first.log().contains("removed member") && !first.log().contains("created the cluster"));
    second.stop();
    assert_eq!(cluster.run("app", &addresses[0], "tables get accounts alice --timeout-secs 60").out(), "100\n");

    // Without a majority, the last member cannot tell the cluster that the store has this row.
    cluster.run("app", &addresses[0], "tables put accounts bob 1").prints(0, "committed");
    drop(third);
    first.stop();

    // The only voter of a cluster, after a recovery or a restart in its first seconds, would commit to one disk.
    let mut recover = command("cluster recover --data data-0 --force-new --yes -o json");
    Ended::after(recover.current_dir(&cluster.site.directory)).ok();
    let only_voter = cluster.start(0);
    only_voter.wait_for_log("most of the listed members have not joined");
    only_voter.stop();

    // With all disks gone, only the stores show that there was a cluster.
    (0..3).for_each(|place| fs::remove_dir_all(cluster.site.path(&format!("data-{place}"))).unwrap());
    let members = [0, 1, 2].map(|place| cluster.start(place));
    members[0].wait_for_log("the log of its sequencer is missing");
    members.into_iter().for_each(Member::stop);
    assert!(!cluster.site.path("data-0").exists());
}

/// The part `leader-kills` of the checks sets `SERIATIM_LEADER_KILLS`.
#[test]
fn no_caller_sees_an_error_when_the_leader_is_killed() {
    const PORT: u16 = 7650;
    let kills: u32 = std::env::var("SERIATIM_LEADER_KILLS").map_or(1, |kills| kills.parse().unwrap());
    let cluster = Cluster::set_up(Site::start(), 3);
    let start = |place| cluster.start_with(place, PORT, "--admin 127.0.0.1:0");
    let mut members = [0, 1, 2].map(start);
    let mut addresses = members.each_mut().map(Member::caught_up);
    addresses.swap(0, cluster.leader());
    let mut options = cluster.options("app");
    if kills > 1 {
        // The default of the other languages. It leaves only 3 s for an election, which the busy ordinary run may exceed.
        options.request_timeout = std::time::Duration::from_secs(10);
    }
    let db = Tables::open(addresses.join(","), options).unwrap();
    let (acknowledged, stops) = ([const { AtomicI64::new(0) }; 16], AtomicBool::new(false));
    let counts = || acknowledged.each_ref().map(|count| count.load(Ordering::SeqCst));
    let deposit = |caller: usize| {
        db.run(|tx| {
            let coins = tx.get_as::<i64>("accounts", caller.to_string())?.unwrap_or(0);
            tx.put("accounts", caller.to_string(), (coins + 1).to_string())
        })
    };
    thread::scope(|scope| {
        let repeat_deposits = |caller: usize| {
            while !stops.load(Ordering::SeqCst) {
                deposit(caller).inspect_err(|_| stops.store(true, Ordering::SeqCst)).unwrap();
                acknowledged[caller].fetch_add(1, Ordering::SeqCst);
            }
        };
        (0..acknowledged.len()).for_each(|caller| _ = scope.spawn(move || repeat_deposits(caller)));
        let wait_for_all_callers = || {
            let before = counts();
            let have_gone_on = || counts().iter().zip(before).all(|(now, before)| *now > before + 2);
            wait_until("all callers go on", || have_gone_on() || stops.load(Ordering::SeqCst));
        };
        let killed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for _ in (0..kills).take_while(|_| !stops.load(Ordering::SeqCst)) {
                wait_for_all_callers();
                let leader = cluster.leader();
                members[leader].process.end();
                wait_for_all_callers();
                members[leader] = start(leader);
                members[leader].caught_up();
            }
        }));
        // The scope waits for the callers, also after a panic.
        stops.store(true, Ordering::SeqCst);
        killed.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
    let stored = std::array::from_fn(|caller| db.get_as::<i64>("accounts", caller.to_string()).unwrap().unwrap());
    assert_eq!(counts(), stored);
}

fn serve(site: &Site, flags: &str) -> Served {
    Served::tables(command(&format!("tables serve {flags} {SMALL}")).current_dir(&site.directory))
}

#[test]
fn moved_database_becomes_a_cluster_and_keeps_its_consumers() {
    let site = Site::start();
    let cluster = Cluster::set_up(site, 2);
    let follow = |address: &str, options| {
        let holder = seriatim_kv::StoreName::new("mailer").ok();
        Tables::open(address, options).unwrap().follow(FollowOptions { holder, after: None }).unwrap()
    };
    let embedded = serve(&cluster.site, "--data data-1");
    let mut follower = follow(&embedded.address, ClientOptions::default());
    embedded.run("tables put orders read 1").prints(0, "committed");
    let read = follower.commits().next().unwrap().unwrap();
    follower.acknowledge(read.position).unwrap();
    drop(follower);
    embedded.run("tables put orders unread 2").prints(0, "committed");
    embedded.stop();

    let mut first = cluster.start(0);
    let mut too_early = cluster.start(1);
    assert_eq!(too_early.exit_code(), Some(1));
    assert!(too_early.log().contains("move-to-stores"), "{}", too_early.log());
    let embedded = serve(&cluster.site, "--data data-1");
    cluster
        .site
        .run(&format!("move-to-stores --stores keys/machine/tables.toml --addr {}", embedded.address))
        .prints(0, "{");
    embedded.stop();

    let mut second = cluster.start(1);
    let [address, _] = [&mut first, &mut second].map(Member::caught_up);
    assert_eq!(cluster.run("app", &address, "tables scan orders").out(), "read\t1\nunread\t2\n");
    let next = follow(&address, cluster.options("app")).commits().next();
    assert_eq!(next.unwrap().unwrap().changes[0].key, b"unread");
}

#[test]
fn single_process_is_backed_up_and_restored_as_a_cluster() {
    let site = Site::start();
    site.list("single.toml", "redis", &[("old", 1)]);
    serve(&site, "--stores single.toml --data single").run("tables put accounts alice 100").prints(0, "committed");
    let without_log = "serve --listen 127.0.0.1:0 --stores single.toml --data other";
    site.run(without_log).fails(1, "the log of its sequencer is missing");
    site.run("serve --listen 127.0.0.1:0 --data single").fails(1, "--stores");
    let single = serve(&site, "--stores single.toml --data single");
    site.run(&format!("backup --to backup --addr {}", single.address)).prints(0, "{");
    single.stop();

    let cluster = Cluster::set_up(site, 2);
    cluster.site.run("restore backup --stores keys/machine/tables.toml --to data-1").prints(0, "{");
    let (mut first, mut second) = (cluster.start(0), cluster.start(1));
    let [address, _] = [&mut first, &mut second].map(Member::caught_up);
    assert_eq!(cluster.run("app", &address, "tables get accounts alice").out(), "100\n");

    // The restore has made a new database, so the log from before it does not belong to this cluster.
    drop(first);
    fs::remove_dir_all(cluster.site.path("data-0")).unwrap();
    fs::rename(cluster.site.path("single"), cluster.site.path("data-0")).unwrap();
    let mut outdated = cluster.start(0);
    assert_eq!(outdated.exit_code(), Some(1));
    assert!(outdated.log().contains("holds another database than the cluster"), "{}", outdated.log());
}

#[test]
fn repeated_setup_renews_only_the_certificate() {
    let site = Site::start();
    let cluster = Cluster::set_up(site, 1);
    let member_file = || fs::read_to_string(cluster.site.path("keys/machine/member.pem")).unwrap();
    let before = member_file();
    assert_eq!(cluster.run_setup().ok()["written"], serde_json::json!(["machine/member.pem"]));
    let secret = |file: &str| file.split("CLUSTER SECRET").nth(1).unwrap().to_owned();
    assert!(member_file() != before && secret(&member_file()) == secret(&before));
    let mut member = cluster.start(0);
    cluster.run("app", &member.caught_up(), "tables put accounts alice 1").prints(0, "committed");

    let (hosts, kept, renewed) = (cluster.hosts.join(","), "--stores keys/machine/tables.toml", member_file());
    for (flags, ignored) in [
        (format!("--members {hosts} --store main=redis://127.0.0.1:0"), "the stores"),
        (format!("--members other {kept}"), "--members"),
        (format!("--members {hosts} {kept} --data other"), "--data"),
    ] {
        cluster.site.run(&format!("setup {flags} --to keys")).fails(1, &format!("{ignored} would be ignored"));
    }
    assert_eq!(member_file(), renewed);
    cluster.site.run(&format!("setup --members {hosts} {kept} --to keys")).ok();

    fs::remove_file(cluster.site.path("keys/ca.key")).unwrap();
    cluster.run_setup().fails(1, "put the file back");
    cluster.site.run("setup --members a --store main=redis://a --to .").fails(1, "is not empty");
}
