//! `seriatim tables serve`, and the commands that go through it.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use serde_json::json;
use seriatim_client::ClientOptions;
use seriatim_client::tables::{FollowOptions, Tables};
use seriatim_core::WritePointer;
use seriatim_kit::{Port, Signal, TIMEOUT, until, wait_until};
use seriatim_kv::{Db, StoreName};
use seriatim_net::{Embedded, Options, Tokens};
use seriatim_wire::Role;

use crate::common::{Ended, Served, command, feed, run};

fn serve(directory: impl AsRef<Path>, flags: &str) -> Served {
    Served::tables(command(&format!("tables serve {flags}")).current_dir(directory))
}

#[test]
fn embedded_tables_outlast_a_kill_and_a_stop() {
    let home = tempfile::tempdir().unwrap();
    serve(&home, "").run("tables put accounts alice -5").prints(0, "committed");
    let served = serve(&home, "--unix socket");
    run(&format!("tables put accounts bob 5 --addr unix:{}/socket", home.path().display())).prints(0, "committed");
    served.stop();
    assert!(!home.path().join("socket").exists());
    Ended::after(command("serve --data seriatim-tables --listen 127.0.0.1:0").current_dir(&home))
        .fails(1, "tables serve");
    assert_eq!(serve(&home, "").run("tables scan accounts").out(), "alice\t-5\nbob\t5\n");
}

#[test]
fn client_token_settles_at_once_after_a_kill() {
    let home = tempfile::tempdir().unwrap();
    let served = serve(&home, "");
    let db = Tables::open(&served.address, ClientOptions::default()).unwrap();
    // A begin with so long a timeout is durable.
    let _open = db.snapshot_for(Duration::from_secs(3600)).unwrap();
    let tx = until("the transaction is listed", || {
        let details: serde_json::Value = served.http("GET /details", &[]).1.parse().unwrap();
        details["open_transactions"][0]["tx"].as_str().map(|tx| WritePointer(tx.parse().unwrap()))
    });
    drop(served);

    fs::write(home.path().join("tokens"), Tokens::line(Role::Client, "shop", "secret")).unwrap();
    let served = serve(&home, "--tokens tokens");
    let options = ClientOptions { token: Some("secret".into()), ..ClientOptions::default() };
    assert_eq!(Tables::open(&served.address, options).unwrap().settle(tx).unwrap(), None);
}

#[test]
fn consumer_of_embedded_tables_may_be_away_for_days() {
    for (flags, days) in [("", 3u64), ("--feed-history-secs 432000 --feed-consumer-secs 345600", 4)] {
        let home = tempfile::tempdir().unwrap();
        let served = serve(&home, &format!("--data . {flags}"));
        let db = Tables::open(&served.address, ClientOptions::default()).unwrap();
        db.follow(FollowOptions { holder: StoreName::new("mailer").ok(), after: None }).unwrap();
        drop(db);
        served.stop();
        let list = run(&format!("feed ls --data {} -o json", home.path().display())).ok();
        let holders = list["feeds"][0]["holders"].as_array().unwrap();
        let mailer = holders.iter().find(|holder| holder["name"] == "mailer").unwrap();
        assert_eq!(mailer["age_ms_max"].as_u64(), Some(days * 24 * 3_600_000), "{flags}");
    }
}

#[test]
fn embedded_store_that_cannot_write_keeps_serving() {
    let home = tempfile::tempdir().unwrap();
    let mut shell = std::process::Command::new("sh");
    shell.current_dir(&home).args(["-c", "exec \"$0\" tables serve \"$@\" 2>log", crate::common::BINARY]);
    let served = Served::tables(&mut shell);
    let data = fs::read_dir(&home).unwrap().map(|entry| entry.unwrap().path()).find(|path| path.join("store").exists());
    let keyspace = data.unwrap().join("store/keyspaces/1");
    // Each flush fails while a folder has the name of its list of tables.
    let lists = (0..20).map(|version| keyspace.join(format!("v{version}")));
    let obstacles = Vec::from_iter(lists.filter(|list| fs::create_dir(list).is_ok()));
    served.run("tables put t a kept").prints(0, "committed");
    let log = || fs::read_to_string(home.path().join("log")).unwrap();
    wait_until("a flush has failed", || log().contains("the store keeps trying"));
    served.run("tables put t b later").prints(0, "committed");
    assert_eq!(served.run("tables get t a").out(), "kept\n");

    let current = || fs::read(keyspace.join("current")).unwrap();
    let before = current();
    obstacles.iter().for_each(|obstacle| fs::remove_dir(obstacle).unwrap());
    wait_until("a flush has succeeded", || current() != before);
    assert_eq!(served.run("tables get t b").out(), "later\n");
}

#[test]
fn conflict_index_beyond_the_memory_names_its_setting() {
    let home = tempfile::tempdir().unwrap();
    for flags in ["--dev", "--data tables"] {
        let script = format!("ulimit -v 4000000; exec \"$0\" tables serve --listen 127.0.0.1:0 {flags}");
        let mut shell = std::process::Command::new("sh");
        shell.current_dir(&home).args(["-c", &script, crate::common::BINARY]).stderr(std::process::Stdio::piped());
        let ended = Ended::after(shell.env("SERIATIM_TABLES_CONFLICT_INDEX_MB", "8192"));
        assert!(ended.fails(1, "a conflict index of 8192 MiB").contains("lower conflict-index-mb"), "{flags}");
    }
}

#[test]
fn embedded_creation_that_was_cut_off_is_completed() {
    let home = tempfile::tempdir().unwrap();
    // The registration is its last step.
    let identity = Db::open(&home).unwrap().init_logged().unwrap();
    Embedded::open(home.path().join("log"), &Options::default()).unwrap().remove_store(&identity.registration).unwrap();
    serve(&home, "--data .").run("tables put t k v").prints(0, "committed");
}

#[test]
fn mistakes_are_named_and_create_nothing() {
    let (home, sequencer, served) =
        (tempfile::tempdir().unwrap(), Served::start(&["--conflict-index-mb", "4"]), serve(".", "--dev"));
    let closed = Port::reserve().unwrap();
    fs::write(home.path().join("s.toml"), format!("a = 'redis://{}'", closed.address())).unwrap();
    for (flags, code, words) in [
        (&*format!("--addr {}", sequencer.address), 2, "--stores"),
        (&format!("--dev --addr {}", sequencer.address), 2, "cannot be used with"),
        (&format!("--data d --stores s.toml --addr {}", sequencer.address), 2, "cannot be used with"),
        ("--data d --stores s.toml", 1, "store a"),
        ("--data d --stores s.toml --storage memory", 1, "would outlive"),
        ("--members 127.0.0.1", 2, "--stores"),
        ("--stores s.toml --members 127.0.0.1,127.0.0.1", 2, "listed twice"),
        ("--stores s.toml --members 127.0.0.2,127.0.0.3", 1, "no entry of --members"),
        ("--data .", 1, "is not empty"),
        (&format!("--data {}", sequencer.data().display()), 1, "data directory of a sequencer"),
        (&format!("--listen {} --admin off", served.address), 1, "address in use"),
        ("--listen 0.0.0.0:0", 1, "trust-network"),
        ("-c s.toml", 2, "there is no setting a"),
        (&format!("--stores s.toml --addr {} --timeout-secs 0.2", closed.address()), 1, "no server is listening"),
        (&format!("--stores s.toml --addr {}", served.address), 1, "is a table server: give"),
        (&format!("--stores s.toml --addr {}", sequencer.address), 1, "store a"),
    ] {
        Ended::after(command(&format!("tables serve --listen 127.0.0.1:0 {flags}")).current_dir(&home))
            .fails(code, words);
    }
    assert_eq!(fs::read_dir(&home).unwrap().count(), 1);
    sequencer.run("tables ls").fails(1, "is a sequencer: give");
    run(&format!("tables ls --addr {}", closed.address())).fails(1, "`seriatim tables serve`");
}

#[test]
fn settings_are_apart_from_those_of_the_sequencer() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "cache-mb = 1\nbuffer-mb = 1\nopen-max = 1").unwrap();
    let mut show = command("config tables show --open-max 3");
    show.envs([("SERIATIM_CONFIG", "absent"), ("SERIATIM_LISTEN", "127.0.0.1:1"), ("SERIATIM_TABLES_LISTEN", "")]);
    show.env("SERIATIM_TABLES_BUFFER_MB", "2");
    let shown = Ended::after(show.env("SERIATIM_TABLES_CONFIG", file.path()));
    shown.prints(0, "open-max = 3\nbuffer-mb = 2\ncache-mb = 1\n");
    shown.prints(0, "listen = \"127.0.0.1:7650\"");
    feed("config tables check /dev/stdin", b"stores = 'absent.toml'").fails(3, "absent.toml");
    feed("config tables check /dev/stdin", &run("config tables default").stdout).prints(0, "valid");
}

#[test]
fn flag_replaces_the_database_of_a_settings_file() {
    for (settings, flags, is_combined) in [
        ("data = 'd'", "--stores s --addr db:7600", false),
        ("stores = 's'\naddr = 'db:7600'", "--data d", false),
        ("stores = 's'\ndata = 'other'", "--data d", true),
        ("stores = 's'\nmembers = 'db'", "--data d", true),
    ] {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, settings).unwrap();
        let mut show = command(&format!("config tables show {flags}"));
        let shown = Ended::after(show.env("SERIATIM_TABLES_CONFIG", file.path()));
        let has = |line: &str| shown.out().lines().any(|shown| shown == line);
        let found = [has("data = \"d\""), has("stores = \"s\"")];
        let expected = [is_combined || flags == "--data d", is_combined || flags.starts_with("--stores s")];
        assert_eq!(found, expected, "{settings} {flags}");
    }
    for (settings, flags) in [("data = 'd'", "--stores s"), ("stores = 's'", "--data d")] {
        feed(&format!("config tables show -c /dev/stdin {flags}"), settings.as_bytes()).fails(2, "would be ignored");
    }
}

#[test]
fn tokens_are_reloaded_and_systemd_is_notified() {
    let home = tempfile::tempdir().unwrap();
    let (systemd, mut message) = (UnixDatagram::bind(home.path().join("notify")).unwrap(), [0; 256]);
    systemd.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut expect = |word| {
        wait_until(word, || {
            let length = systemd.recv(&mut message).unwrap();
            message[..length].starts_with(word.as_bytes())
        })
    };
    let issue = || {
        let new = run("token new --role client --name app -o json").ok();
        fs::write(home.path().join("tokens"), new["line"].as_str().unwrap()).unwrap();
        new["token"].as_str().unwrap().to_owned()
    };
    let (old, mut start) = (issue(), command("tables serve --dev --tokens tokens"));
    let served = Served::tables(start.current_dir(&home).env("NOTIFY_SOCKET", home.path().join("notify")));
    let list = |token| Ended::after(command("tables ls --addr").arg(&served.address).env("SERIATIM_TOKEN", token)).code;
    expect("READY=1");
    let new = issue();
    assert_eq!([&old, &new].map(list), [0, 1]);
    served.signal(Signal::HUP);
    expect("READY=1");
    assert_eq!([&old, &new].map(list), [1, 0]);
    served.stop();
    expect("STOPPING=1");
}

#[test]
fn refused_token_gets_its_right_as_the_message_says() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("tokens");
    run("token new --name boss --role admin --read t").fails(1, "cannot be limited");
    run("token new --name app --read a*b").fails(2, "%2A");
    let made = run("token new --name app --read shop.*,größe#1 -o json").ok();
    let line = made["line"].as_str().unwrap();
    assert!(line.starts_with("limited app ") && line.ends_with(" read=shop.*,größe%231"), "{line}");
    fs::write(&file, format!("\n{line} write")).unwrap();
    Ended::after(command("tables serve --dev --tokens tokens").current_dir(&home))
        .fails(1, "line 2: a word is no right");

    fs::write(&file, line).unwrap();
    let served = serve(&home, "--dev --tokens tokens --admin 127.0.0.1:0");
    let token = made["token"].as_str().unwrap();
    let put =
        || Ended::after(command("tables put größe#1 k v --addr").arg(&served.address).env("SERIATIM_TOKEN", token));
    put().fails(1, "token \"app\" may not write to table \"größe#1\": add `write=größe%231` to its line");
    let (head, _) = served.http("GET /details", &["Host: localhost", &format!("Authorization: Bearer {token}")]);
    assert!(head.starts_with("HTTP/1.1 401 "), "{head}");
    fs::write(&file, format!("{line} write=größe%231")).unwrap();
    served.signal(Signal::HUP);
    wait_until("the token has the right", || put().code == 0);

    fs::write(home.path().join("app.token"), token).unwrap();
    let as_app = |line: &str| served.run(&format!("{line} --token-file {}/app.token", home.path().display()));
    for line in ["tables export", "feed follow"] {
        served.run(line).fails(1, "--token-file");
        as_app(line).fails(1, "`seriatim tables scan`");
    }
    served.run("tables scan größe#1").fails(1, "--token-file");
    as_app("tables scan größe#1").prints(0, "k\tv");
}

#[test]
fn put_and_add_write_only_if_their_conditions_hold() {
    let served = serve(".", "--dev");
    let refused = |command: &str| served.run(&format!("tables {command} -o json")).json()["failed_condition"].clone();
    for command in ["put t k 1 --if-absent", "put t k 2 --if-value 1", "add n k 5", "add n k -5 --at-least 0"] {
        served.run(&format!("tables {command}")).prints(0, "committed");
    }
    assert_eq!(refused("put t k 3 --if-absent"), "insert");
    assert_eq!(refused("put t k 3 --if-value 1"), "value");
    assert_eq!(refused("put t other 3 --if-present"), "present");
    assert_eq!(refused("put n k 3 --if-absent"), "absent");
    assert_eq!(refused("add n k 1 --at-most 0"), "ceiling");
    served.run("tables add n k -1 --at-least 0").fails(3, "is 0, and would be below its floor");
    served.run("tables add n k 1 --at-least 1 --at-most 0").fails(2, "swap");
    served.run("tables put n k 9 --if-value 1").fails(3, "has another value than expected");
    served.run("tables put n k 9 --if-value 0").prints(0, "committed");
    assert_eq!(["t k", "n k"].map(|at| served.run(&format!("tables get {at}")).out().to_owned()), ["2\n", "9\n"]);
    served.run("tables add n k 3").prints(0, "the total is 12");
    assert_eq!(served.run("tables add n k -20 --at-most 0 -o json").json()["total"], -8);
}

#[test]
fn bytes_and_counters_come_back_whole_and_escaped() {
    let (served, all) = (serve(".", "--dev"), Vec::from_iter(0..=255));
    feed(&format!("tables put files 00ff --hex --value-file - --addr {}", served.address), &all).prints(0, "committed");
    assert_eq!(served.run("tables get files 00ff --hex --raw").stdout, all);
    assert_eq!(served.run("tables scan files -o json").ok()["key_hex"], "00ff");
    served.run("tables get files 0 --hex").fails(2, "hexadecimal");
    for (key, value) in [("a\n", "ü\x1b[2J"), ("b", ""), ("c", "Zürich")] {
        served.ask(&["tables", "put", "t\x07", key, value]).prints(0, "committed");
    }
    assert_eq!(served.run("tables scan t\x07").out(), "\"a\\n\"\t\"ü\\u{1b}[2J\"\nb\t\"\"\nc\tZürich\n");
    for range in ["--prefix b", "--start b --end c", "--start b -n 1"] {
        let entry = served.run(&format!("tables scan t\x07 {range} -o json")).ok();
        assert_eq!(entry, json!({ "table": "t\x07", "key": "b", "value": "" }));
    }
    served.run("tables put visits home 1 --counter").prints(0, "committed");
    served.run("tables put visits home -7").prints(0, "committed");
    served.run("tables put visits home many").fails(1, "whole number");
    assert_eq!(served.run("tables scan visits").out(), "home\t-7\n");
    assert_eq!(served.run("tables get visits home -o json").ok()["value"], -7);
    assert_eq!(served.run("tables delete visits home -o json").ok()["changed"], true);
    assert_eq!(served.run("tables delete visist home -o json").ok()["changed"], false);
    served.run("tables get visits home -o json").prints(3, "\"value\":null");
    assert_eq!(served.run("tables ls").prints(0, "\"t\\u{7}\"").lines().count(), 3);
    assert!(served.http("GET /metrics", &[]).1.contains("\nseriatim_tables_committed_transactions_total 7\n"));
}

#[test]
fn part_of_a_database_is_refused_with_its_directory() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().canonicalize().unwrap().join("data");
    drop(Db::open(&data).unwrap());
    for part in ["log", "store"] {
        let line = format!("tables serve --data data/{part} --listen 127.0.0.1:0 --admin off");
        Ended::after(command(&line).current_dir(&home)).fails(1, &format!("give its directory, {}", data.display()));
    }
    serve(&home, "--data data").run("tables put t k v").prints(0, "committed");
}
