//! The commands that go through a running table server, and `seriatim tables move-to-stores`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread;

use seriatim_client::ClientOptions;
use seriatim_client::tables::{ChangeKind, FollowOptions, Follower, Tables};
use seriatim_kit::wait_until;
use seriatim_net::{Embedded, Options};

use super::moves::last;
use super::*;
use crate::common::feed;

fn run_in(home: impl AsRef<Path>, line: &str) -> Ended {
    Ended::after(command(&format!("tables {line}")).current_dir(home))
}

/// Serves the directory `data`, always with the same command line.
fn serve(home: impl AsRef<Path>) -> Served {
    Served::tables(command("tables serve --data data --conflict-index-mb 4").current_dir(home))
}

fn client_of(served: &Served) -> Tables {
    Tables::open(&served.address, ClientOptions::default()).unwrap()
}

/// Commits the row with this number.
fn append(db: &Tables, number: u32) {
    db.run(|tx| tx.put("log", format!("{number:06}"), number.to_string())).unwrap();
}

/// What `tables scan log` prints after the first `count` rows were appended.
fn rows_up_to(count: u32) -> String {
    (0..count).map(|number| format!("{number:06}\t{number}\n")).collect()
}

fn mailer(db: &Tables) -> Follower {
    db.follow(FollowOptions { holder: StoreName::new("mailer").ok(), after: None }).unwrap()
}

/// Asserts that the consumer's next rows have exactly these numbers, and acknowledges them.
fn consume(follower: &mut Follower, numbers: std::ops::Range<u32>) {
    let mut seen = Vec::new();
    wait_until("the consumer has all rows", || {
        let commits = follower.poll(Duration::from_millis(100)).unwrap();
        seen.extend(commits.into_iter().flat_map(|commit| commit.changes).map(|change| change.kind));
        seen.len() >= numbers.len()
    });
    assert_eq!(seen, Vec::from_iter(numbers.map(|number| ChangeKind::Put(number.to_string().into_bytes()))));
    follower.acknowledge(follower.position()).unwrap();
}

#[test]
fn every_command_goes_through_an_embedded_server() {
    let home = tempfile::tempdir().unwrap();
    run_in(&home, "init --data data --partitions 2").prints(0, "created");
    let served = serve(&home);
    let rows = "{\"table\":\"accounts\",\"key\":\"alice\",\"value\":\"100\"}\n\
                {\"table\":\"visits\",\"kind\":\"counters\",\"key\":\"home\",\"value\":\"42\"}\n";
    // The server has cached that the row is absent.
    assert_eq!(served.run("tables get accounts alice").code, 3);
    feed(&format!("tables import - --addr {}", served.address), rows.as_bytes()).prints(0, "2 new");
    assert_eq!(served.run("tables get accounts alice").out(), "100\n");
    assert_eq!(served.run("tables export").out(), rows);
    served.run("tables status").prints(0, "belong together");
    served.run("tables verify").prints(0, "hold every commit");
    served.run("tables clean --once").prints(0, "obsolete versions");
    served.run("tables init").prints(0, "nothing was done");
    served.run("tables add-store oslo").fails(1, "move-to-stores");
    served.run("tables remove-store store").fails(1, "the only store");
    for line in ["status", "export", "init"] {
        run_in(&home, &format!("{line} --data data")).fails(1, "go through that server");
    }
}

#[test]
fn database_that_a_program_has_created_is_served_to_commands() {
    let home = tempfile::tempdir().unwrap();
    write(&Db::open(home.path().join("data")).unwrap(), 1);
    let served = serve(&home);
    let exported = served.run("tables export").prints(0, "accounts");
    served.stop();
    assert_eq!(run_in(&home, "export --data data").out(), exported);
}

#[test]
fn stores_change_through_a_server_that_has_their_addresses() {
    let site = Site::start();
    site.list("bank.toml", "redis", &BANK[..1]);
    let sequencer = Served::start(&STEADY);
    let at = format!("--stores bank.toml --addr {}", sequencer.address);
    site.run(&format!("init {at} --partitions 2")).ok();
    let served = Served::tables(command(&format!("tables serve {at}")).current_dir(&site.directory));
    append(&client_of(&served), 0);
    served.run("tables add-store rome").fails(1, "add it to the stores file of every table server");
    site.list("bank.toml", "redis", BANK);
    site.run(&format!("move-to-stores --stores bank.toml --addr {}", served.address)).fails(1, "add-store");
    assert_eq!(last(served.run("tables add-store rome -o json"))["moved"], 1);
    assert_eq!(last(served.run("tables remove-store bern -o json"))["moved"], 1);
    assert_eq!(served.run("tables scan log").out(), rows_up_to(1));
    site.redis.run(&["FLUSHALL"]).unwrap();
    assert_eq!(served.run("tables verify").code, 3);
}

#[test]
fn database_moves_to_stores_under_a_writer_and_a_consumer() {
    let site = Site::start();
    site.run("init --data data --partitions 4").ok();
    let served = serve(&site.directory);
    let move_with =
        |flags: &str| site.run(&format!("move-to-stores --stores bank.toml --addr {}{flags}", served.address));
    let kept_file = site.path("data/stores.toml");
    write(&Db::new(site.store(3), Embedded::in_memory(&Options::default()).unwrap()), 1);
    for (stores, words) in [
        (&[("store", 0)][..], "another name"),
        (&[("bern", 0), ("rome", 0)], "rome"),
        (&[("bern", 3)], "holds another database"),
    ] {
        site.list("bank.toml", "redis", stores);
        move_with("").fails(1, words);
    }
    site.list("bank.toml", "redis", BANK);
    assert_eq!(move_with(" --dry-run").ok()["moves"].as_array().unwrap().len(), 4);
    assert!(!kept_file.exists() && site.is_empty(0));

    let db = client_of(&served);
    let mut follower = mailer(&db);
    append(&db, 0);
    consume(&mut follower, 0..1);
    let has_moved = AtomicBool::new(false);
    let count = thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut count = 1;
            while !has_moved.load(Ordering::SeqCst) {
                append(&db, count);
                consume(&mut follower, count..count + 1);
                count += 1;
            }
            count
        });
        let ended = move_with("");
        has_moved.store(true, Ordering::SeqCst);
        assert_eq!(last(ended)["moved"], 4);
        writer.join().unwrap()
    });
    assert_eq!(fs::metadata(&kept_file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(last(move_with(""))["moved"], 0);
    site.list("bank.toml", "redis", &[("bern", 2)]);
    move_with("").fails(1, "at another address");
    append(&db, count);
    served.kill();

    let served = serve(&site.directory);
    consume(&mut mailer(&client_of(&served)), count..count + 1);
    assert_eq!(served.run("tables scan log").out(), rows_up_to(count + 1));
    served.stop();
    site.run("verify --data data").ok();
    let last_key = format!("{count:06}");
    let read_last = || Db::open(site.path("data"))?.run(|tx| tx.get(&Table::new("log"), last_key.as_bytes()));
    assert_eq!(read_last().unwrap(), Some(count.to_string().into_bytes()));
    fs::remove_file(&kept_file).unwrap();
    assert!(read_last().unwrap_err().to_string().contains("which is not listed"));
}

#[test]
fn copy_of_a_moved_directory_leaves_the_stores_alone() {
    let site = Site::start();
    site.run("init --data data --partitions 1").ok();
    site.list("bank.toml", "redis", &BANK[..1]);
    let served = serve(&site.directory);
    append(&client_of(&served), 0);
    last(site.run(&format!("move-to-stores --stores bank.toml --addr {}", served.address)));
    served.stop();
    let copied = std::process::Command::new("cp").args(["-a", "data", "copy"]).current_dir(&site.directory).status();
    assert!(copied.unwrap().success());
    for line in ["export", "status", "init"] {
        run_in(&site.directory, &format!("{line} --data copy")).fails(1, "truncate -s 0 copy/log/origin");
    }
    // Merely opening the log would erase the sign of a copy.
    fs::rename(site.path("copy/store"), site.path("aside")).unwrap();
    site.run("rebuild --data copy --dry-run").fails(1, "truncate -s 0 copy/log/origin");
    fs::rename(site.path("aside"), site.path("copy/store")).unwrap();
    refused_start(&site, "--data copy --stores bank.toml").fails(1, "truncate -s 0 copy/log/origin");
    let row = "{\"table\":\"log\",\"key\":\"000000\",\"value\":\"0\"}\n";
    assert_eq!(run_in(&site.directory, "export --data data").out(), row);
    fs::write(site.path("copy/log/origin"), "").unwrap();
    assert_eq!(run_in(&site.directory, "export --data copy").out(), row);
}

/// Runs a table server that must end by itself.
fn refused_start(site: &Site, flags: &str) -> Ended {
    let mut server = site.spawn(&format!("serve {flags} --listen 127.0.0.1:0 --conflict-index-mb 4"));
    let has_started = std::io::Read::read(server.stdout.as_mut().unwrap(), &mut [0]).unwrap() > 0;
    if has_started {
        server.kill().unwrap();
    }
    Ended::of(server)
}

#[test]
fn copy_of_a_built_in_sequencer_serves_only_once_declared() {
    let site = Site::start();
    site.list("bank.toml", "redis", &BANK[..1]);
    let serve = |data| {
        let line = format!("tables serve --data {data} --stores bank.toml --conflict-index-mb 4");
        Served::tables(command(&line).current_dir(&site.directory))
    };
    let served = serve("data");
    served.run("tables put t key value").prints(0, "committed");
    served.stop();
    let copied = std::process::Command::new("cp").args(["-a", "data", "copy"]).current_dir(&site.directory).status();
    assert!(copied.unwrap().success());
    refused_start(&site, "--data copy --stores bank.toml").fails(1, "truncate -s 0 copy/log/origin");
    fs::write(site.path("copy/log/origin"), "").unwrap();
    serve("copy").run("tables get t key").prints(0, "value");
}

#[test]
fn killed_move_to_stores_leaves_a_directory_that_serves() {
    let site = Site::start();
    site.run("init --data data --partitions 2").ok();
    site.list("bank.toml", "proxy", BANK);
    // The requests that the server may still send to Redis before all of them hang.
    let left = Arc::new(AtomicI64::new(i64::MAX));
    let counted = Arc::clone(&left);
    site.proxy(move || {
        if counted.fetch_sub(1, Ordering::SeqCst) <= 0 {
            wait_until("the kill", || counted.load(Ordering::SeqCst) > 0);
        }
    });
    let mut served = serve(&site.directory);
    let start_move =
        |served: &Served| site.spawn(&format!("move-to-stores --stores bank.toml --addr {}", served.address));
    let mut count = 0;
    for requests in [5, 50, 90] {
        let db = client_of(&served);
        (count..count + 4).for_each(|number| append(&db, number));
        count += 4;
        left.store(requests, Ordering::SeqCst);
        let mut mover = start_move(&served);
        wait_until("the last request", || left.load(Ordering::SeqCst) < 0 || mover.try_wait().unwrap().is_some());
        served.kill();
        mover.kill().and_then(|()| mover.wait()).unwrap();
        left.store(i64::MAX, Ordering::SeqCst);
        served = serve(&site.directory);
        assert_eq!(served.run("tables scan log").out(), rows_up_to(count));
    }
    last(Ended::of(start_move(&served)));
    // Going back half of the way leaves a partition in the embedded store, as an unfinished move does.
    last(served.run("tables remove-store rome -o json"));
    last(served.run("tables add-store store -o json"));
    served.stop();
    site.run("serve --data data --stores bank.toml --listen 127.0.0.1:0 --admin off --conflict-index-mb 4")
        .fails(3, "move-to-stores");
    let served = serve(&site.directory);
    last(Ended::of(start_move(&served)));
    let stores = served.run("tables verify -o json").ok()["stores"].clone();
    let names = Vec::from_iter(stores.as_array().unwrap().iter().map(|store| store["name"].as_str().unwrap()));
    assert_eq!(names, ["bern", "rome"]);
    assert_eq!(served.run("tables scan log").out(), rows_up_to(count));
}
