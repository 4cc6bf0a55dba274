//! Ports that other machines can reach, and tokens that would travel to them. `0.0.0.0` is not a loopback address, and
//! still leads to this machine.

use std::fs;

use seriatim_kit::until;
use tempfile::TempDir;

use super::{certificate, text, token};
use crate::common::{Ended, Served, command, feed};

/// A directory with the files `tokens`, `admin.token`, `secret` and `stores.toml`.
fn credentials() -> TempDir {
    let (directory, (token, line)) = (tempfile::tempdir().unwrap(), token("admin"));
    let stores = "a = 'redis://127.0.0.1:0'";
    for (name, content) in [("tokens", &*line), ("admin.token", &token), ("secret", &token), ("stores.toml", stores)] {
        fs::write(directory.path().join(name), content).unwrap();
    }
    directory
}

fn beyond_loopback(served: &Served) -> String {
    served.address.replace("127.0.0.1", "0.0.0.0")
}

#[test]
fn each_unprotected_port_needs_its_own_name() {
    let home = credentials();
    let file = |key: &str, name: &str| format!("{key} = {:?}\n", home.path().join(name));
    let tls = format!("tls-cert = {:?}\ntls-key = {:?}\n", certificate("first"), certificate("key"));
    let (tokens, secret) = (file("tokens", "tokens"), file("cluster-secret", "secret"));
    let (listen, admin) = ("listen = '0.0.0.0:7600'\n", "admin = '0.0.0.0:7601'\n");
    let peers = "cluster-init = true\npeers = '0.0.0.0:7602'\n";
    let authority = format!("cluster-ca = {:?}\n", certificate("first"));
    let members = file("stores", "stores.toml") + "members = '127.0.0.1'\nlisten = '0.0.0.0:7650'\n";
    for (config, settings, needed) in [
        ("config", [listen].concat(), "clients"),
        ("config", [listen, admin, &tls].concat(), "clients,admin"),
        ("config", [listen, admin, &tls, &tokens].concat(), "admin"),
        ("config", [peers, &tls, &secret].concat(), "members"),
        ("config", [peers, &tls, &authority].concat(), "members"),
        ("config", [peers, &tls, &authority, &secret].concat(), ""),
        ("config", [peers, admin, &secret].concat(), "members,admin"),
        ("config", [listen, "tephra = '0.0.0.0:15165'\n"].concat(), "clients,tephra"),
        ("config tables", members.clone(), "clients,sequencer,members"),
        ("config tables", [&members, admin, &tls, &tokens, &authority, &secret].concat(), "admin"),
    ] {
        let check = |trust: &str| {
            feed(&format!("{config} check /dev/stdin"), format!("{settings}trust-network = '{trust}'").as_bytes())
        };
        let remedy = format!("pass --trust-network {needed}\n");
        let ports = Vec::from_iter(needed.split_terminator(','));
        match ports[..] {
            [] => check("true").fails(3, "no port needs it"),
            [_] => check("true").prints(0, "valid"),
            _ => check("true").fails(3, &remedy),
        };
        for lacking in &ports {
            let others = Vec::from_iter(ports.iter().copied().filter(|port| port != lacking)).join(",");
            check(if others.is_empty() { "false" } else { &others }).fails(3, &remedy);
        }
        check(if needed.is_empty() { "false" } else { needed }).prints(0, "valid");
    }
}

#[test]
fn commands_and_servers_send_a_plain_token_only_if_told() {
    let home = credentials();
    let tokens = home.path().join("tokens");
    let first = Served::start(&["--dev", "--tokens", text(&tokens), "--cluster-init", "--peers", "127.0.0.1:0"]);
    let address = beyond_loopback(&first);
    let run = |line: &str| Ended::after(command(line).current_dir(&home));

    for line in ["status", "bench tx --connections 1 --count 1"] {
        let line = format!("{line} --addr {address} --token-file admin.token");
        run(&line).fails(1, "or pass --trust-network");
        run(&format!("{line} --trust-network")).prints(0, "");
    }

    let tables =
        format!("tables serve --listen 127.0.0.1:0 --stores stores.toml --addr {address} --token-file admin.token");
    run(&tables).fails(1, "add `sequencer` to --trust-network");
    run(&format!("{tables} --trust-network admin")).fails(1, "add `sequencer` to --trust-network");
    // It gets past the sequencer, and as far as its store.
    run(&format!("{tables} --trust-network sequencer")).fails(1, "store a");

    let token = home.path().join("admin.token");
    let join = ["--dev", "--peers", "127.0.0.1:0", "--join", &address, "--join-token-file", text(&token)];
    Ended::after(command("serve --listen 127.0.0.1:0").args(join)).fails(1, "add `clients` to --trust-network");
    Served::start(&[&join[..], &["--trust-network", "clients"]].concat());
}

#[test]
fn member_with_tls_joins_one_that_trusts_its_network() {
    let (own, key) = (certificate("ca-ip"), certificate("key"));
    let member =
        ["--dev", "--peers", "127.0.0.1:0", "--tls-cert", &own, "--tls-key", &key, "--trust-network", "members"];
    let plain = Served::start(&[&member[..], &["--cluster-init"]].concat());
    let join = ["--cluster-ca", &own, "--join", &plain.address, "--join-tls-ca", &own];
    let _encrypting = Served::start(&[&member[..], &join].concat());
    until("both vote", || {
        let status = plain.ask(&["cluster", "status", "--tls-ca", &own, "-o", "json"]);
        (status.out().matches("\"voter\"").count() == 2).then_some(())
    });
}
