//! `seriatim tables` while a cluster has no leader.

use std::sync::Mutex;

use seriatim_wire::MemberRole;

use super::*;

const MEMBER: [&str; 4] = ["--admin", "off", "--conflict-index-mb", "4"];

/// Runs a command on a cluster whose leader, the only address that it is given, is killed at its first request to a store.
fn through_a_restart_of_the_leader(command: &str) -> Ended {
    let site = Site::start();
    let start = |arguments: &[&str]| Served::start(&[&MEMBER, arguments, &["--peers", "127.0.0.1:0"]].concat());
    let leader = start(&["--cluster-init"]);
    let (address, peers) = (leader.address.clone(), leader.peers.clone().unwrap());
    let (followers, client) = ([(); 2].map(|()| start(&["--join", &address])), leader.connect());
    until("three vote", || {
        (client.members().ok()?.lines.iter().filter(|line| line.role == MemberRole::Voter).count() == 3).then_some(())
    });
    write(&site.db(BANK, &leader), 1);
    let (leader, (killed, directory)) = (Mutex::new(Some(leader)), std::sync::mpsc::channel());
    site.proxy(move || leader.lock().unwrap().take().into_iter().for_each(|it| killed.send(it.kill()).unwrap()));
    site.list("bank.toml", "proxy", BANK);
    let child = site.spawn(&format!("{command} --stores bank.toml --timeout-secs 60 --addr {address}"));
    let here = ["--listen", &address, "--peers", &peers, "--join", &followers[0].address];
    let _restarted = Served::start_in(directory.recv().unwrap(), &[&MEMBER[..], &here].concat());
    Ended::of(child)
}

#[test]
fn single_pass_of_cleaning_outlasts_an_election() {
    through_a_restart_of_the_leader("clean --once").prints(0, r#""done":true"#);
}

#[test]
fn backup_outlasts_an_election() {
    let backup = through_a_restart_of_the_leader("backup --to backup").ok();
    assert!(backup["copy"]["rows"].as_u64().unwrap() >= 12, "{backup}");
}
