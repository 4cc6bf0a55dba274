//! `tables rebuild`, and table servers that go on while a store or a partition is lost.

use std::io::{BufRead, BufReader};

use seriatim_client::tables::{Committed, ConsumeOptions, FeedFilter, Tables, Tx};
use seriatim_kit::Process;

use super::*;

fn tables_in(home: &std::path::Path, line: &str) -> Command {
    let mut command = command(&format!("tables {line}"));
    command.current_dir(home);
    command
}

#[test]
fn server_outlasts_a_wiped_store_and_heals_a_partition() {
    let site = Site::start();
    let sequencer = Served::start(&STEADY);
    let (db, at) = logged::bank(&site, &sequencer);
    write(&db, 1);
    db.catch_up().unwrap();
    let before = contents(&db);
    drop(db);
    site.redis.run(&["FLUSHDB"]).unwrap();

    let served = Served::tables(&mut tables_in(site.directory.path(), &format!("serve {at} --cache-mb 0")));
    served.run("tables put other key value").prints(0, "committed");
    served.run("tables scan accounts").fails(1, "tables rebuild");
    assert_eq!(site.redis.ask(&["DBSIZE"]).unwrap().trim(), "0");
    served.run("tables rebuild --dry-run").prints(0, "8 of 16 partitions");
    served.run("tables rebuild -o json").prints(0, r#""done":true"#);
    assert_eq!(contents(&site.db(BANK, &sequencer)), before);
    served.run("tables get other key").prints(0, "value");

    site.redis.run(&["DEL", "seriatim:{2}:head"]).unwrap();
    until("the server has rebuilt the partition", || (served.run("tables scan accounts").code == 0).then_some(()));
    assert_eq!(contents(&site.db(BANK, &sequencer)), before);
    site.run(&format!("rebuild {at}")).prints(0, "nothing_lost");
}

#[test]
fn only_store_at_a_new_address_is_no_new_database() {
    let site = Site::start();
    let serve_at = |number| {
        site.list("only.toml", "redis", &[("only", number)]);
        let line = "serve --data data --stores only.toml --conflict-index-mb 4";
        Served::tables(&mut tables_in(site.directory.path(), line))
    };
    let served = serve_at(0);
    served.run("tables put t key value").prints(0, "committed");
    served.stop();

    let served = serve_at(1);
    served.run("tables get t key").fails(1, "tables rebuild");
    // Once the store has its manifest, the server may fill the partitions before the command does.
    served.run("tables rebuild -o json").prints(0, r#""result":"rebuilt""#);
    served.run("tables get t key").prints(0, "value");
}

#[test]
fn database_that_a_new_address_has_created_is_taken_back() {
    let site = Site::start();
    let sequencer = Served::start(&STEADY);
    let at = format!("--stores only.toml --addr {}", sequencer.address);
    site.list("only.toml", "redis", &[("only", 1)]);
    let old = site.run(&format!("init {at}")).ok();
    let db = site.db(&[("only", 1)], &sequencer);
    write(&db, 1);
    let before = contents(&db);
    drop(db);

    site.list("only.toml", "redis", &[("only", 0)]);
    let line = format!("serve {at} --listen 127.0.0.1:0");
    let mut server = Process::spawn(&mut tables_in(site.directory.path(), &line)).unwrap();
    assert!(BufReader::new(server.stdout.as_mut().unwrap()).lines().any(|line| line.unwrap().contains("a new")));
    server.signal(Signal::TERM).unwrap();
    let log = std::io::read_to_string(server.stderr.as_mut().unwrap()).unwrap();
    let new = site.run(&format!("init {at}")).ok();
    let removal = format!("feed remove {} --yes", new["feed"].as_str().unwrap());
    assert!(log.contains(&removal) && log.contains(old["feed"].as_str().unwrap()), "{log}");
    site.run(&format!("rebuild {at}")).fails(0, &removal);

    sequencer.run(&removal).prints(0, "removed");
    site.list("only.toml", "redis", &[("only", 2)]);
    site.run(&format!("rebuild {at}")).prints(0, r#""result":"rebuilt""#);
    assert_eq!(contents(&site.db(&[("only", 2)], &sequencer)), before);
}

#[test]
fn embedded_store_is_rebuilt_from_a_backup_or_with_a_loss() {
    let home = tempfile::tempdir().unwrap();
    let run = |line: &str| Ended::after(&mut tables_in(home.path(), line));
    let serve =
        || Served::tables(&mut tables_in(home.path(), "serve --data data --conflict-index-mb 4 --feed-history-mb 0"));
    let wipe = || std::fs::remove_dir_all(home.path().join("data/store")).unwrap();
    let served = serve();
    served.run("tables put t kept first").prints(0, "committed");
    served.stop();
    run("backup --data data --to backup --keep 1d").prints(0, "");
    wipe();
    run("rebuild --data data --dry-run").prints(3, "commits 1 to 1, from the creation");
    assert!(!home.path().join("data/store").exists());

    let served = serve();
    served.run("tables get t kept").fails(1, "tables rebuild");
    let backup = home.path().join("backup");
    served.run(&format!("tables rebuild --backup {}", backup.display())).prints(0, "no commit was lost");
    served.run("tables get t kept").prints(0, "first");
    served.run("tables put t lost second").prints(0, "committed");
    served.stop();

    run("rebuild --data nowhere").fails(1, "correct --data");
    wipe();
    std::fs::write(home.path().join("data/identity"), "").unwrap();
    run("rebuild --data data").fails(1, "data directory of a sequencer");
    std::fs::remove_file(home.path().join("data/identity")).unwrap();
    run("rebuild --data data").prints(3, "--accept-loss");
    run("export --data data").fails(1, "tables rebuild");
    run("rebuild --data data --accept-loss").prints(0, "consumers of the feed are told");
    run("verify --data data").prints(0, "");
}

#[test]
fn consumer_whose_position_was_lost_is_told() {
    let home = tempfile::tempdir().unwrap();
    let serve =
        || Served::tables(&mut tables_in(home.path(), "serve --data data --conflict-index-mb 4 --feed-history-mb 0"));
    let consume = |served: &Served| {
        let tables = Tables::open(served.address.as_str(), Default::default()).unwrap();
        let options = ConsumeOptions::default().until_idle(Duration::ZERO);
        let count = |tx: &Tx, _: &Committed| tx.add("counts", "commits", 1);
        tables.consume(&StoreName::new("counter").unwrap(), &FeedFilter::new().table("t"), options, count)
    };
    let served = serve();
    served.run("tables put t k v").prints(0, "committed");
    consume(&served).unwrap();
    served.stop();
    // The rebuild could take the consumer's position from any commits that its holder keeps.
    let end = Db::open(home.path().join("data")).unwrap().follow(Default::default()).unwrap().position();
    let served = serve();
    let acknowledged = served.run(&format!("feed ack counter@consumer {end} -o json"));
    acknowledged.ok();
    assert!(acknowledged.errors.contains("empty the tables of its effects"), "{}", acknowledged.errors);
    served.stop();
    std::fs::remove_dir_all(home.path().join("data/store")).unwrap();
    Ended::after(&mut tables_in(home.path(), "rebuild --data data --accept-loss")).prints(0, "are told");

    for line in ["backup --data data --to backup", "restore backup --to restored"] {
        Ended::after(&mut tables_in(home.path(), line)).prints(0, "");
    }
    // The consumer has only its holder, as if the rebuild had been killed before it could write the lost record.
    let db = Db::open(home.path().join("data")).unwrap();
    db.run(|tx| tx.delete(&Table::new("seriatim.consumers"), b"counter")).unwrap();
    drop(db);
    let restored = Served::tables(&mut tables_in(home.path(), "serve --data restored --conflict-index-mb 4"));
    for served in [serve(), restored] {
        served.run("tables put t k v").prints(0, "committed");
        for _ in 0..2 {
            let refusal = consume(&served).unwrap_err().to_string();
            assert!(refusal.contains("remove_holder"), "{refusal}");
        }
        served.run("tables remove-consumer counter --yes").prints(0, "removed");
        consume(&served).unwrap();
        assert_eq!(served.run("tables get counts commits").out().trim(), "1");
    }
}

#[test]
fn running_server_gets_back_a_postgres_without_its_table() {
    let site = Site::start();
    let server = start_postgres("");
    let ask = |statement: &str| postgres::query(&server, statement).unwrap();
    ask("CREATE DATABASE shop");
    let shop = format!("postgres://{}@{}/shop", postgres::USER, postgres::host(&server));
    let in_schema = format!("{}?schema=bank", postgres::address(&server, postgres::USER));
    std::fs::write(site.path("two.toml"), format!("bank = {in_schema:?}\nshop = {shop:?}\n")).unwrap();
    let line = "serve --data data --stores two.toml --conflict-index-mb 4 --cache-mb 0";
    let served = Served::tables(&mut tables_in(site.directory.path(), line));
    for key in 0..8 {
        served.run(&format!("tables put t {key} value")).prints(0, "committed");
    }
    let before = served.run("tables scan t").prints(0, "value");

    let losses: [&[&str]; 3] = [
        &["DROP TABLE bank.seriatim_versions"],
        &["DROP DATABASE shop WITH (FORCE)", "CREATE DATABASE shop"],
        &["DROP SCHEMA bank CASCADE", "DROP DATABASE shop WITH (FORCE)", "CREATE DATABASE shop"],
    ];
    for statements in losses {
        for statement in statements {
            ask(statement);
        }
        let tables_before = ask("SELECT to_regclass('bank.seriatim_versions')");
        served.run("tables rebuild --dry-run").prints(0, "of 16 partitions");
        assert_eq!(
            ask("SELECT to_regclass('bank.seriatim_versions')"),
            tables_before,
            "only a rebuild creates the table"
        );
        served.run("tables rebuild --retry-secs 0 -o json").prints(0, r#""result":"rebuilt""#);
        assert_eq!(served.run("tables scan t").prints(0, "value"), before);
    }
}
