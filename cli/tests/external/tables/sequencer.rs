//! The sequencer's commands with the address of a table server, and with the directory of an embedded database.

use seriatim_client::tables::{FollowOptions, Tables};
use seriatim_client::{Client, ClientOptions};
use seriatim_core::{BeginOptions, ChangeSet, Status, WritePointer};
use seriatim_wire::MemberRole;

use super::*;
use crate::common::run;

/// Uses each command of the sequencer through a table server.
fn operate(served: &Served) {
    served.run("tables put t k v").prints(0, "committed");
    let tables = Tables::open(served.address.as_str(), ClientOptions::default()).unwrap();
    tables.follow(FollowOptions { holder: StoreName::new("mailer").ok(), after: None }).unwrap();
    let stuck = tables.with_label("stuck report").snapshot().unwrap();
    assert_eq!(stuck.get("t", "k").unwrap().as_deref(), Some(&b"v"[..]));

    served.run("status").prints(0, "behind the table server at");
    let listed = served.run("tx ls -o json").ok();
    let open = listed["transactions"].as_array().unwrap();
    let tx = open.iter().find(|tx| tx["label"] == "stuck report").unwrap()["tx_str"].as_str().unwrap();
    served.run("fence --wait-secs 0").prints(1, "still open");
    served.run(&format!("tx invalidate {tx} --yes")).prints(0, "invalid");
    served.run("invalid ls").prints(0, tx);
    served.run("feed ls").prints(0, "mailer");
    served.run("feed follow --once").prints(0, "progress");
    served.run("feed remove-consumer mailer --yes").prints(0, "mailer");
    served.run("store ls").prints(0, "tables/");
    for line in ["tx conflicts", "invalid blocked", "ts get", "batch ls", "cluster status", "image dump /dev/null"] {
        served.run(line).prints(0, "");
    }
}

#[test]
fn commands_reach_the_sequencer_of_an_embedded_database() {
    let home = tempfile::tempdir().unwrap();
    let in_home = |line: &str| Ended::after(command(line).current_dir(&home));
    let served = Served::tables(command("tables serve --data db --conflict-index-mb 4").current_dir(&home));
    operate(&served);
    served.run("cluster transfer 2").fails(1, "cluster");
    for data in ["db", "db/log"] {
        in_home(&format!("backup create --data {data} --to archive")).fails(1, "`seriatim tables backup");
        in_home(&format!("backup create --data {data} --to archive --log-only")).prints(0, "NO TABLES");
    }
    for line in ["backup verify archive", "backup restore archive --to restored"] {
        in_home(line).fails(1, "--log-only");
        in_home(&format!("{line} --log-only")).prints(0, "sequencer ID");
    }
    in_home("wal verify db").fails(1, "is in use");
    served.stop();
    in_home("wal verify db").prints(0, "sequencer ID");
    in_home("image dump image --data db").prints(0, "");
    run(&format!("image show {}/image", home.path().display())).prints(0, "sequencer ID");
}

/// An open transaction keeps the stores from overwriting and removing old versions, for up to a day.
#[test]
fn only_an_operators_transaction_survives_a_kill() {
    let home = tempfile::tempdir().unwrap();
    let start = || Served::tables(command("tables serve --data db --conflict-index-mb 4").current_dir(&home));
    let brief = || ClientOptions { attempts_max: 1, ..ClientOptions::default() };
    let admin_of = |served: &Served| Client::connect_via_tables(served.address.as_str(), brief()).unwrap();
    // A begin with so long a timeout is durable when it is answered.
    let timeout = Duration::from_secs(3600);

    let served = start();
    let tables = Tables::open(served.address.as_str(), brief()).unwrap();
    let view = tables.snapshot_for(timeout).unwrap();
    view.get("t", "k").unwrap();
    let listed = served.run("tx ls -o json").ok();
    let own = WritePointer(listed["transactions"][0]["tx_str"].as_str().unwrap().parse().unwrap());
    served.kill();
    let served = start();
    let admin = admin_of(&served);
    let decided = until("a durable status", || admin.status(own).ok().filter(|status| *status != Status::Deciding));
    assert_eq!(decided, Status::Aborted);

    let timeout_ms = Some(timeout.as_millis() as u64);
    let export = admin.begin(BeginOptions { timeout_ms, deferred: true, ..BeginOptions::default() }).unwrap();
    served.kill();
    assert_eq!(admin_of(&start()).status(export.id()).unwrap(), Status::Open);
}

#[test]
fn built_in_sequencer_gets_no_second_database() {
    let site = Site::start();
    site.list("bank.toml", "redis", BANK);
    let served = Served::tables(&mut command("tables serve --dev --conflict-index-mb 4"));
    site.run(&format!("init --stores bank.toml --addr {}", served.address))
        .fails(1, "belongs to its embedded database");
    assert_eq!(served.run("feed ls -o json").ok()["feeds"].as_array().unwrap().len(), 1);
}

#[test]
fn commands_follow_the_leader_through_a_table_server() {
    let site = Site::start();
    let member = ["--admin", "off", "--conflict-index-mb", "4", "--peers", "127.0.0.1:0"];
    let first = Served::start(&[&member[..], &["--cluster-init"]].concat());
    let second = Served::start(&[&member[..], &["--join", &first.address]].concat());
    let successor = until("both vote", || {
        let members = first.connect().members().ok()?;
        members.lines.iter().find(|line| line.id != members.me && line.role == MemberRole::Voter).map(|line| line.id)
    });
    site.list("bank.toml", "redis", BANK);
    let line = format!("tables serve --stores bank.toml --addr {},{}", second.address, first.address);
    let served = Served::tables(command(&line).current_dir(&site.directory));
    operate(&served);

    let admin = Client::connect_via_tables(served.address.as_str(), ClientOptions::default()).unwrap();
    admin.snapshot().unwrap();
    served.run(&format!("cluster transfer {successor}")).prints(0, "made leader");
    until("the successor leads", || second.connect().members().ok().filter(|members| members.leader == successor));
    until("a commit", || admin.begin(BeginOptions::default()).and_then(|tx| tx.commit(&ChangeSet::default())).ok());
    assert_eq!(admin.address().to_string(), served.address, "no redirect leads past the table server");
    assert_eq!(served.run("cluster status -o json").ok()["told_by"], successor);
}
