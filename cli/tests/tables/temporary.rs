//! `seriatim tables serve --temporary`.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::common::{Ended, command, run};

/// A throw-away server that makes its directory in `parent`.
fn temporary(parent: &Path) -> Command {
    let mut command = command("tables serve --temporary");
    command.env("TMPDIR", parent).current_dir(parent).stdin(Stdio::piped());
    command
}

fn address_of(server: &mut Child) -> String {
    BufReader::new(server.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap()
}

fn entries_in(directory: &Path) -> usize {
    directory.read_dir().unwrap().count()
}

#[test]
fn end_of_input_or_a_signal_leaves_nothing() {
    for signal in [None, Some(Signal::TERM), Some(Signal::INT)] {
        let parent = tempfile::tempdir().unwrap();
        let mut server = temporary(parent.path()).spawn().unwrap();
        let address = address_of(&mut server);
        run(&format!("tables put accounts alice 1 --addr {address}")).prints(0, "committed");
        assert_eq!(entries_in(parent.path()), 1);

        let input = server.stdin.take();
        match signal {
            Some(signal) => kill_process(Pid::from_child(&server), signal).unwrap(),
            None => drop(input),
        }
        let ended = Ended::of(server);
        assert_eq!((ended.code, ended.out()), (0, ""), "{signal:?}");
        assert!(!ended.errors.contains("INFO"), "{}", ended.errors);
        assert_eq!(entries_in(parent.path()), 0, "{signal:?}");
    }
}

#[test]
fn input_that_ends_during_the_start_leaves_nothing() {
    let parent = tempfile::tempdir().unwrap();
    Ended::after(temporary(parent.path()).stdin(Stdio::null())).prints(0, "127.0.0.1:");
    assert_eq!(entries_in(parent.path()), 0);
}

#[test]
fn admin_port_is_the_second_line() {
    let parent = tempfile::tempdir().unwrap();
    let mut server = temporary(parent.path()).args(["--admin", "127.0.0.1:0"]).spawn().unwrap();
    let admin = BufReader::new(server.stdout.as_mut().unwrap()).lines().nth(1).unwrap().unwrap();
    let mut connection = TcpStream::connect(admin).unwrap();
    connection.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    assert!(std::io::read_to_string(connection).unwrap().contains("seriatim_tables_"));
    drop(server.stdin.take());
    assert_eq!(Ended::of(server).code, 0);
}

#[test]
fn settings_in_the_environment_are_ignored() {
    let (parent, real) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut command = temporary(parent.path());
    for setting in ["DATA", "STORES", "CONFIG", "TOKENS", "BACKUP_TO", "PORTS_FILE", "UNIX"] {
        command.env(format!("SERIATIM_TABLES_{setting}"), real.path().join(setting));
    }
    let mut server = command.spawn().unwrap();
    let address = address_of(&mut server);
    run(&format!("tables put accounts alice 1 --addr {address}")).prints(0, "committed");
    assert_eq!(entries_in(real.path()), 0);
    assert_eq!(Ended::of(server).code, 0);
    assert_eq!(entries_in(real.path()), 0);
}

#[test]
fn flags_that_name_lasting_data_are_refused() {
    let parent = tempfile::tempdir().unwrap();
    for flag in ["--data", "--stores", "--config", "--backup-to"] {
        Ended::after(temporary(parent.path()).args([flag, "real"])).fails(2, "cannot be used with");
    }
    assert_eq!(entries_in(parent.path()), 0);
}

#[test]
fn missing_parent_directory_names_the_variable() {
    let parent = tempfile::tempdir().unwrap();
    Ended::after(temporary(parent.path()).env("TMPDIR", parent.path().join("missing"))).fails(1, "set TMPDIR");
}
