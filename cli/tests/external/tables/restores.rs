//! Databases whose cluster goes back to an earlier point, or whose store is wiped.

use seriatim_client::{Client, ClientOptions};
use seriatim_core::feed::{FeedId, FeedRequest};
use seriatim_kv::FeedPosition;
use seriatim_wire::MemberRole;

use super::logged::bank;
use super::*;
use crate::common::{changes, run};

/// The stores keep the values that a restore goes back to, however slowly a test runs.
const MEMBER: [&str; 6] = ["--admin", "off", "--conflict-index-mb", "4", "--snapshot-age-secs", "60"];

fn member(directory: tempfile::TempDir, arguments: &[&str]) -> Served {
    Served::start_in(directory, &[&MEMBER, arguments].concat())
}

fn founder(directory: tempfile::TempDir) -> Served {
    member(directory, &["--cluster-init", "--peers", "127.0.0.1:0"])
}

/// Two more voters.
fn followers(leader: &Served) -> [Served; 2] {
    let join = |()| member(tempfile::tempdir().unwrap(), &["--join", &leader.address, "--peers", "127.0.0.1:0"]);
    let (followers, client) = ([(); 2].map(join), leader.connect());
    until("three vote", || {
        (client.members().ok()?.lines.iter().filter(|line| line.role == MemberRole::Voter).count() == 3).then_some(())
    });
    followers
}

/// Starts a killed member at the addresses that it had.
fn restarter(served: Served) -> impl FnOnce() -> Served {
    let (address, peers, directory) = (served.address.clone(), served.peers.clone().unwrap(), served.kill());
    move || member(directory, &["--listen", &address, "--peers", &peers, "--join", &address])
}

/// Follows the feed to its end as the consumer `audit`, which has no position of its own.
fn audit(site: &Site, served: &Served, more: &str) -> Ended {
    let line = format!("feed follow --stores bank.toml --holder audit --once --addr {}{more}", served.address);
    let lines = std::fs::File::create(site.path("lines")).unwrap();
    Ended::after(command(&line).current_dir(&site.directory).stdout(lines))
}

/// Commits a round, which the stores and the consumer then have.
fn commit_round(site: &Site, served: &Served, round: u8) {
    let db = site.db(BANK, served);
    write(&db, round);
    db.catch_up().unwrap();
    audit(site, served, "").prints(0, "");
}

/// The tables must have gone back to `before` although a reset comes first, and the consumer must be told.
fn assert_goes_on(site: &Site, served: &Served, before: &BTreeMap<(String, Vec<u8>), Vec<u8>>) {
    let client = served.connect();
    until("a leader takes the reset", || client.reset(client.hello().store).ok());
    crate::common::commit(&client, "later");
    assert_eq!(contents(&site.db(BANK, served)), *before);
    let told = audit(site, served, "").fails(3, "the feed was restored");
    let at =
        told.split_whitespace().find_map(|word| word.trim_end_matches([':', ',', '.']).parse::<FeedPosition>().ok());
    audit(site, served, &format!(" --from {}", at.unwrap())).prints(0, "");
    commit_round(site, served, 3);
    site.run(&format!("verify --stores bank.toml --addr {}", served.address)).ok();
}

#[test]
fn restored_cluster_takes_its_stores_and_consumers_back() {
    let site = Site::start();
    let leader = founder(tempfile::tempdir().unwrap());
    let (others, (db, _)) = (followers(&leader), bank(&site, &leader));
    commit_round(&site, &leader, 1);
    let (before, archive, directory) = (contents(&db), site.path("archive"), tempfile::tempdir().unwrap());
    run(&format!("backup create --data {} --to {} -o json", leader.data().display(), archive.display())).ok();
    commit_round(&site, &leader, 2);
    drop((db, leader, others));
    run(&format!("backup restore {} --to {}/data -o json", archive.display(), directory.path().display())).ok();
    let leader = founder(directory);
    let _others = followers(&leader);
    assert_goes_on(&site, &leader, &before);
}

#[test]
fn second_restore_from_one_archive_goes_back_further() {
    let site = Site::start();
    let mut served = member(tempfile::tempdir().unwrap(), &[]);
    let (db, _) = bank(&site, &served);
    let mut points = Vec::new();
    for round in 1..=3 {
        commit_round(&site, &served, round);
        points.push((db.snapshot().unwrap().snapshot().csn, contents(&db)));
    }
    drop(db);
    let archive = site.path("archive").display().to_string();
    run(&format!("backup create --data {} --to {archive} -o json", served.data().display())).ok();
    let restore = |commit| {
        let directory = tempfile::tempdir().unwrap();
        let to = directory.path().display();
        run(&format!("backup restore {archive} --to {to}/data --until commit:{commit} -o json")).ok();
        member(directory, &[])
    };
    for (commit, expected) in points[..2].iter().rev() {
        drop(served);
        served = restore(*commit);
        assert_eq!(contents(&site.db(BANK, &served)), *expected);
        // The next restore must also undo the commits of this one.
        let db = site.db(BANK, &served);
        write(&db, 7);
        db.catch_up().unwrap();
    }
    drop(served);
    // The stores have undone the later rounds for good, and their numbers mean other commits there.
    let later = restore(points[2].0);
    site.run(&format!("verify --stores bank.toml --addr {}", later.address)).prints(3, "timeline");
}

/// The survivor has a commit that no other member got, and they gave its number to an entry.
#[test]
fn forced_cluster_forks_before_its_doubtful_commits() {
    let site = Site::start();
    let leader = founder(tempfile::tempdir().unwrap());
    let (others, (db, _)) = (followers(&leader), bank(&site, &leader));
    commit_round(&site, &leader, 1);
    let (before, options) =
        (contents(&db), ClientOptions { request_timeout: Duration::from_secs(1), ..Default::default() });
    drop(db);
    let client = Client::connect(leader.address.as_str(), options).unwrap();
    let transactions = [(); 2].map(|()| client.begin(Default::default()).unwrap());
    // Only one group can be in flight, so the begins must not be it.
    crate::common::commit(&client, "begun");
    let restarters = others.map(restarter);
    std::thread::scope(|scope| {
        for (key, tx) in transactions.into_iter().enumerate() {
            scope.spawn(move || assert!(tx.commit(&changes([key as u8])).is_err()));
        }
    });
    drop(client);
    let (survivor, others) = (leader.kill(), restarters.map(|restart| restart()));
    commit_round(&site, &others[0], 2);
    drop(others);
    let recover = format!("cluster recover --data {}/data --force-new", survivor.path().display());
    run(&recover).fails(1, "seriatim tables salvage");
    run(&format!("{recover} --yes -o json")).ok();
    assert_goes_on(&site, &founder(survivor), &before);
}

#[test]
fn wiped_store_gives_errors_and_no_empty_rows() {
    let site = Site::start();
    let served = Served::start(&STEADY);
    let (db, at) = bank(&site, &served);
    commit_round(&site, &served, 1);
    let read = |db: &Db, key| db.snapshot()?.get(&tables()[0], &[key]);
    db.set_cache_bytes(0);
    let before: Vec<_> = (0..12).map(|key| read(&db, key).unwrap()).collect();
    site.redis.run(&["FLUSHDB"]).unwrap();
    site.run(&format!("init {at}")).fails(3, "bern");
    for db in [db, site.db(BANK, &served)] {
        let (right, refused): (Vec<_>, Vec<_>) = (0..12).map(|key| (key, read(&db, key))).partition(|it| it.1.is_ok());
        assert!(!refused.is_empty() && refused.iter().all(|(_, read)| read.as_ref().unwrap_err().mismatch().is_some()));
        assert!(right.into_iter().all(|(key, read)| read.unwrap() == before[usize::from(key)]));
    }
}

#[test]
fn server_or_founder_on_a_copy_starts_a_new_timeline() {
    let start_of_tail =
        |served: &Served| served.run("feed ls -o json").ok()["feeds"][0]["start"].as_str().unwrap().to_owned();
    let original = Served::start(&STEADY);
    original
        .connect()
        .feed(&FeedRequest::Create { feed: FeedId(7), stores: vec![StoreName::new("bern").unwrap()] })
        .unwrap();
    let (before, directory) = (start_of_tail(&original), original.kill());
    for flags in [&[][..], &["--cluster-init", "--peers", "127.0.0.1:0"]] {
        let (copy, flags) = (tempfile::tempdir().unwrap(), [flags, &STEADY].concat());
        let copied = Command::new("cp").arg("-aT").args([directory.path(), copy.path()]).status();
        assert!(copied.unwrap().success());
        let served = Served::start_in(copy, &flags);
        let forked = start_of_tail(&served);
        assert_ne!(forked, before);
        crate::common::commit(&served.connect(), "key");
        assert_eq!(start_of_tail(&Served::start_in(served.kill(), &flags)), forked);
    }
    assert_eq!(start_of_tail(&Served::start_in(directory, &STEADY)), before);
}
