//! `seriatim tables serve` with its stores in Redis.

use std::path::Path;
use std::{fs, thread};

use seriatim_kit::{Redis, Signal, wait_until};
use seriatim_net::Tokens;
use seriatim_wire::Role;

use super::{BANK, STEADY, Site, write};
use crate::common::{Ended, Served, command, run};

fn serve(directory: impl AsRef<Path>, flags: &str) -> Served {
    Served::tables(command(&format!("tables serve {flags}")).current_dir(directory))
}

#[test]
fn servers_share_one_creation_and_outlast_their_sequencer() {
    let site = Site::start();
    let sequencer = Served::start(&["--conflict-index-mb", "4", "--admin", "off"]);
    let address = sequencer.address.clone();
    site.list("bank.toml", "redis", BANK);
    let start = || serve(&site.directory, &format!("--stores bank.toml --addr {address} --timeout-secs 2"));
    let [one, other] = thread::scope(|scope| [scope.spawn(start), scope.spawn(start)].map(|it| it.join().unwrap()));
    one.run("tables put accounts alice 1").prints(0, "committed");

    let (directory, is_ok) = (sequencer.kill(), |request| other.http(request, &[]).1 == "ok\n");
    wait_until("it is not ready", || !is_ok("GET /readyz"));
    assert!(is_ok("GET /healthz") && other.http("GET /status", &[]).1.contains("not_ready"));
    let _sequencer = Served::start_in(directory, &["--conflict-index-mb", "4", "--admin", "off", "--listen", &address]);
    wait_until("it is ready", || is_ok("GET /readyz"));
    assert_eq!(other.run("tables get accounts alice").prints(0, ""), "1\n");
}

#[test]
fn server_ends_for_a_restart_when_its_sequencer_is_restored() {
    let site = Site::start();
    // The stores must keep the value that the restore goes back to, however slowly the test runs.
    let sequencer = Served::start(&["--conflict-index-mb", "4", "--admin", "off", "--snapshot-age-secs", "60"]);
    let (address, archive, restored) = (sequencer.address.clone(), site.path("archive"), tempfile::tempdir().unwrap());
    site.list("bank.toml", "redis", BANK);
    let start = || serve(&site.directory, &format!("--stores bank.toml --addr {address}"));
    let served = start();
    served.run("tables put accounts alice kept").prints(0, "committed");
    run(&format!("backup create --data {} --to {} -o json", sequencer.data().display(), archive.display())).ok();
    (0..3).for_each(|_| drop(served.run("tables put accounts alice undone").prints(0, "committed")));
    sequencer.kill();
    run(&format!("backup restore {} --to {}/data -o json", archive.display(), restored.path().display())).ok();
    let _sequencer = Served::start_in(restored, &["--conflict-index-mb", "4", "--admin", "off", "--listen", &address]);
    assert_eq!(served.exit_code(), Some(1));
    assert_eq!(start().run("tables get accounts alice").prints(0, ""), "kept\n");
}

#[test]
fn server_takes_a_new_token_for_its_sequencer() {
    let site = Site::start();
    let tokens = site.path("tokens");
    let allow = |secret| fs::write(&tokens, Tokens::line(Role::Admin, "tables", secret)).unwrap();
    allow("first");
    fs::write(site.path("token"), "first").unwrap();
    let sequencer = Served::start(&["--conflict-index-mb", "4", "--tokens", tokens.to_str().unwrap()]);
    site.list("bank.toml", "redis", BANK);
    let served = serve(&site.directory, &format!("--stores bank.toml --addr {} --token-file token", sequencer.address));
    let is_ready = || served.http("GET /readyz", &[]).1 == "ok\n";
    allow("second");
    sequencer.signal(Signal::HUP);
    wait_until("its token is revoked", || !is_ready());
    fs::write(site.path("token"), "second\n").unwrap();
    wait_until("it has the new token", is_ready);
    served.run("tables put accounts alice 1").prints(0, "committed");
}

#[test]
fn only_an_existing_database_opens_without_one_store() {
    let site = Site::start();
    let sequencer = Served::start(&STEADY);
    let flags = format!("--stores bank.toml --addr {}", sequencer.address);
    let stores = format!("bern = {:?}\nrome = {:?}", site.address("redis", 0), site.address("proxy", 1));
    fs::write(site.path("bank.toml"), stores).unwrap();
    site.run(&format!("serve --listen 127.0.0.1:0 {flags}")).fails(1, "needs all of its stores");
    let db = site.db(BANK, &sequencer);
    db.init_logged().unwrap();
    write(&db, 1);
    let served = serve(&site.directory, &flags);
    served.run("tables scan visits").fails(1, "rome");
    site.proxy(|| ());
    wait_until("the store is read", || served.run("tables scan visits").out().lines().count() == 12);
}

#[test]
fn database_of_a_program_is_served_only_with_its_sequencer() {
    let site = Site::start();
    let sequencer = Served::start(&STEADY);
    site.list("bank.toml", "redis", BANK);
    write(&site.db(BANK, &sequencer), 1);
    let served = serve(&site.directory, &format!("--stores bank.toml --addr {}", sequencer.address));
    served.run("tables get visits 00 --hex").prints(0, "1\n");
    served.run("tables put accounts alice 1").prints(0, "committed");
    served.stop();
    let other = Served::start(&STEADY);
    site.run(&format!("serve --listen 127.0.0.1:0 --stores bank.toml --addr {}", other.address)).fails(3, "sequencer");
}

#[test]
fn volatile_store_is_served_with_the_flag_of_its_refusal() {
    let (home, sequencer) = (tempfile::tempdir().unwrap(), Served::start(&STEADY));
    let settings = "--appendonly yes --appendfsync no --maxmemory-policy allkeys-lru --rename-command CONFIG hidden";
    let redis = Redis::start(Redis::command(), home.path(), settings).unwrap();
    fs::write(home.path().join("s.toml"), format!("a = {:?}", redis.address())).unwrap();
    let flags = format!("--stores s.toml --addr {}", sequencer.address);
    let refused = Ended::after(command(&format!("tables serve --listen 127.0.0.1:0 {flags}")).current_dir(&home));
    assert!(!refused.fails(1, "--accept-volatile").contains("tables init"));
    serve(&home, &format!("{flags} --accept-volatile")).run("tables put t k v").prints(0, "committed");
}
