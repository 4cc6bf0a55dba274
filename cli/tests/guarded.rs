//! Authentication tokens and TLS, as an operator sets them up.

mod inputs;
mod ports;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::thread::JoinHandleExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::common::{Ended, Served, command, run};
use seriatim_client::{Answer, BulkConnection, Cause, Client, ClientOptions, Error, Tls};
use seriatim_core::{BeginOptions, ChangeSet, CommitError};
use seriatim_kit::{Signal, until};
use seriatim_wire::{ErrorCode, Role};

/// A new token, and its line for the tokens file.
fn token(role: &str) -> (String, String) {
    let made = run(&format!("token new --role {role} --name test -o json")).ok();
    let [token, line] = ["token", "line"].map(|part| made[part].as_str().unwrap().to_owned());
    assert!(token.len() == 64 && !line.contains(&token) && line.starts_with(role), "{made}");
    (token, line)
}

/// Runs a server that is expected to exit.
fn serve(arguments: &[&str]) -> Ended {
    Ended::after(command("serve --dev").args(arguments))
}

fn connect(served: &Served, token: &str) -> Result<Client, Error> {
    let token = (!token.is_empty()).then(|| token.into());
    Client::connect(served.address.as_str(), ClientOptions { token, attempts_max: 1, ..ClientOptions::default() })
}

/// The role that was missing when a connection was refused.
fn missing(connected: Result<Client, Error>) -> Option<Role> {
    match connected {
        Err(Error::Connect { cause: Cause::Server(error), .. }) => error.missing_role(),
        other => panic!("{other:?}"),
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn tokens_grant_roles_and_are_revoked_on_reload() {
    let directory = tempfile::tempdir().unwrap();
    let (file, secret) = (directory.path().join("tokens"), directory.path().join("token"));
    let ((client, client_line), (admin, admin_line)) = (token("client"), token("admin"));
    std::fs::write(&file, format!("# mine\n{client_line}\n{admin_line}\n")).unwrap();
    let served = Served::start(&["--dev", "--tokens", text(&file)]);

    assert_eq!(missing(connect(&served, "")), Some(Role::Client));
    assert_eq!(missing(connect(&served, &client_line)), Some(Role::Client));
    let worker = connect(&served, &client).unwrap();
    worker.begin(BeginOptions::default()).unwrap().commit(&ChangeSet::default()).unwrap();

    for (token, expected) in [("", 1), (client.as_str(), 1), (admin.as_str(), 0)] {
        std::fs::write(&secret, format!("{token}\n")).unwrap();
        let ended = served.ask(&["tx", "ls", "--token-file", text(&secret)]);
        let said = ended.fails(expected, if expected == 0 { "" } else { "Unauthorized" });
        assert!(token.is_empty() || !said.contains(token), "{said}");
    }

    // Reloading an invalid file has no effect.
    std::fs::write(&file, format!("{admin_line}\nclient me {client}0\n")).unwrap();
    served.signal(Signal::HUP);
    std::fs::write(&file, &admin_line).unwrap();
    served.signal(Signal::HUP);
    until("it is refused", || connect(&served, &client).err());
    assert_eq!(missing(connect(&served, &client)), Some(Role::Client));
    until("it is cut off", || worker.state().err());
    let error = worker.state().unwrap_err();
    let refused =
        matches!(&error, Error::Connect { cause: Cause::Server(said), .. } if said.code == ErrorCode::Unauthorized);
    assert!(refused, "{error:?}");
    connect(&served, &admin).unwrap();
}

#[test]
fn last_token_is_revoked_by_both_kinds_of_server() {
    let directory = tempfile::tempdir().unwrap();
    let (file, secret) = (directory.path().join("tokens"), directory.path().join("token"));
    let (client, line) = token("client");
    std::fs::write(&secret, client).unwrap();
    std::fs::write(&file, &line).unwrap();
    let sequencer = Served::start(&["--dev", "--tokens", text(&file)]);
    let tables = Served::tables(command("tables serve --dev --tokens").arg(&file));
    for (served, request, emptied) in [(sequencer, "status", "# revoked\n"), (tables, "tables ls", "")] {
        let ask = || served.run(&format!("{request} --token-file {}", text(&secret)));
        ask().prints(0, "");
        std::fs::write(&file, emptied).unwrap();
        served.signal(Signal::HUP);
        until("it is refused", || ask().errors.contains("Unauthorized").then_some(()));
        std::fs::write(&file, &line).unwrap();
        served.signal(Signal::HUP);
        until("it is admitted again", || (!ask().errors.contains("Unauthorized")).then_some(()));
    }
}

#[test]
fn invalid_tokens_file_is_refused_with_the_line_number() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("tokens");
    std::fs::write(&file, "# role name hash\nclient me s3cret\n").unwrap();
    assert!(!serve(&["--listen", "127.0.0.1:0", "--tokens", text(&file)]).fails(1, "line 2").contains("s3cret"));
}

#[test]
fn refused_join_names_the_flag_to_correct() {
    let directory = tempfile::tempdir().unwrap();
    let (tokens, wrong) = (directory.path().join("tokens"), directory.path().join("wrong"));
    std::fs::write(&tokens, token("admin").1).unwrap();
    std::fs::write(&wrong, token("admin").0).unwrap();
    let guarded = Served::start(&["--dev", "--tokens", text(&tokens)]);
    let (certificate, key) = ("tests/certificates/names.pem", "tests/certificates/key.pem");
    let encrypted = Served::start(&["--dev", "--tls-cert", certificate, "--tls-key", key]);
    for (served, flag, file) in
        [(guarded, "--join-token-file", text(&wrong)), (encrypted, "--join-tls-ca", certificate)]
    {
        let said = serve(&["--listen", "127.0.0.1:0", "--join", &served.address, flag, file]).fails(1, flag);
        assert!(!said.contains("--listen address"), "{said}");
    }
}

#[test]
fn failed_logins_leak_no_memory() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("tokens");
    std::fs::write(&file, token("client").1).unwrap();
    // Little else of the server can grow meanwhile: the index is small, and the log, which grows with time, is on disk.
    let served = Served::start(&["--conflict-index-mb", "1", "--tokens", text(&file)]);
    let fail =
        |times: usize| (0..times).for_each(|_| assert_eq!(missing(connect(&served, "wrong")), Some(Role::Client)));
    fail(500);
    // The allocator takes its first pages in large steps. A leak would show in every series.
    let mut growths = Vec::new();
    while growths.last().is_none_or(|grown| *grown >= 256 << 10) {
        assert!(growths.len() < 3, "{growths:?} bytes more after each 2000 failed logins");
        let before = served.resident_bytes();
        fail(2_000);
        growths.push(served.resident_bytes().saturating_sub(before));
    }
}

fn certificate(name: &str) -> String {
    format!("{}/tests/certificates/{name}.pem", env!("CARGO_MANIFEST_DIR"))
}

/// Connects over TLS, trusting only this certificate.
fn connect_trusting(served: &Served, name: &str) -> Result<Client, Error> {
    let tls = Some(Tls::trusting(&std::fs::read(certificate(name)).unwrap()).unwrap());
    Client::connect(served.address.as_str(), ClientOptions { tls, attempts_max: 1, ..ClientOptions::default() })
}

#[track_caller]
fn is_refused_for(connected: Result<Client, Error>, reason: &str) {
    let error = connected.expect_err("no connection");
    if reason == "UnknownIssuer" {
        assert!(error.is_untrusted() && !error.is_retryable(), "{error:?}");
    }
    let error = format!("{error:?}");
    assert!(error.contains(reason), "{error}");
}

/// A profiler's timer sends such signals, and a stopped process that continues sees the same.
#[test]
fn tls_handshake_survives_signals() {
    let served = Served::start(&["--dev", "--tls-cert", &certificate("first"), "--tls-key", &certificate("key")]);
    let handled = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register(libc::SIGURG, handled.clone()).unwrap();
    let tls = Some(Tls::trusting(&std::fs::read(certificate("first")).unwrap()).unwrap());
    let connect_timeout = Duration::from_secs(60);
    let options = ClientOptions { tls, attempts_max: 1, connect_timeout, ..ClientOptions::default() };
    served.signal(Signal::STOP);
    let address = served.address.clone();
    let connecting = std::thread::spawn(move || Client::connect(address.as_str(), options).map(drop));
    for _ in 0..100 {
        // SAFETY: the thread has not been joined, so its ID is valid.
        unsafe { libc::pthread_kill(connecting.as_pthread_t(), libc::SIGURG) };
        until("it is handled", || (handled.swap(false, Ordering::Relaxed) || connecting.is_finished()).then_some(()));
    }
    served.signal(Signal::CONT);
    connecting.join().unwrap().unwrap();
}

#[test]
fn concurrent_large_commits_work_over_tls() {
    let served = Served::start(&["--dev", "--tls-cert", &certificate("first"), "--tls-key", &certificate("key")]);
    let client = connect_trusting(&served, "first").unwrap();
    // Concurrent commits whose frames exceed one TLS record.
    std::thread::scope(|scope| {
        for caller in 0..8u64 {
            let client = client.clone();
            scope.spawn(move || {
                for round in 0..20u64 {
                    let keys: Vec<_> = (0..4_000u64).map(|n| (caller << 40 | round << 20 | n).to_le_bytes()).collect();
                    let changes = ChangeSet::of_writes(keys.iter().map(|key| &key[..]));
                    // On a busy machine, the other callers can push a waiting caller's snapshot out of the conflict index.
                    while let Err(error) = client.begin(BeginOptions::default()).unwrap().commit(&changes) {
                        assert!(matches!(error, Error::Commit(CommitError::TooOld { .. })), "{error}");
                    }
                }
            });
        }
    });
    assert_eq!(client.state().unwrap().csn.0, 160);
    served.ask(&["status", "--tls-ca", &certificate("first")]).prints(0, "");
}

#[test]
fn tls_replies_larger_than_the_socket_buffer_arrive_intact() {
    let served = Served::start(&["--dev", "--tls-cert", &certificate("first"), "--tls-key", &certificate("key")]);
    let tls = Some(Tls::trusting(&std::fs::read(certificate("first")).unwrap()).unwrap());
    let mut bulk =
        BulkConnection::connect(served.address.as_str(), &ClientOptions { tls, ..ClientOptions::default() }).unwrap();
    let bytes: Vec<u8> = (0..1 << 20).map(|n: u32| (n % 251) as u8).collect();
    // More than the socket buffers hold, but below the server's backpressure limit.
    for _ in 0..3 {
        bulk.session().ping(&bytes);
        bulk.send().unwrap();
    }
    for _ in 0..3 {
        let (_, answer) = bulk.next_answer().unwrap();
        assert!(matches!(answer, Answer::Pong(echoed) if echoed == bytes));
    }
}

#[test]
fn certificate_is_verified_and_reloaded_on_sighup() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("certificate");
    std::fs::copy(certificate("first"), &file).unwrap();
    let served = Served::start(&["--dev", "--tls-cert", text(&file), "--tls-key", &certificate("key")]);
    let client = connect_trusting(&served, "first").unwrap();
    is_refused_for(connect_trusting(&served, "second"), "UnknownIssuer");

    std::fs::write(&file, "no certificate").unwrap();
    served.signal(Signal::HUP);
    std::fs::copy(certificate("second"), &file).unwrap();
    served.signal(Signal::HUP);
    until("the second one is trusted", || connect_trusting(&served, "second").ok());
    is_refused_for(connect_trusting(&served, "first"), "UnknownIssuer");
    client.state().expect("existing connections survive the reload");

    std::fs::copy(certificate("expired"), &file).unwrap();
    served.signal(Signal::HUP);
    until("the second one is refused", || connect_trusting(&served, "second").err());
    is_refused_for(connect_trusting(&served, "expired"), "Expired");
}

#[test]
fn mismatch_of_tls_and_plaintext_is_rejected() {
    let plain = Served::start(&["--dev"]);
    is_refused_for(connect_trusting(&plain, "first"), "InvalidMessage");
    plain.connect().state().unwrap();

    let encrypted = Served::start(&["--dev", "--tls-cert", &certificate("first"), "--tls-key", &certificate("key")]);
    is_refused_for(connect(&encrypted, ""), "");
    let mut stream = TcpStream::connect(&encrypted.address).unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
    let mut said = Vec::new();
    let _ = stream.read_to_end(&mut said);
    assert!(said.len() < 16, "an alert at most: {said:?}");
    connect_trusting(&encrypted, "first").unwrap();
}

#[test]
fn non_loopback_address_requires_tls_and_tokens() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("tokens");
    std::fs::write(&file, token("client").1).unwrap();
    let (certificate, key) = (certificate("first"), certificate("key"));
    let (tokens, tls) = (["--tokens", text(&file)], ["--tls-cert", &certificate, "--tls-key", &key]);
    let everywhere = ["--dev", "--listen", "0.0.0.0:0"];
    for guard in [&[][..], &tokens, &tls] {
        let said = serve(&[&everywhere[1..], guard].concat()).fails(1, "--trust-network");
        assert!(said.contains("--tls-cert") && said.contains("--tokens"), "{said}");
    }
    Served::start(&[&everywhere[..], &tokens, &tls].concat());
    Served::start(&[&everywhere[..], &["--trust-network"]].concat());
}

#[test]
fn server_survives_sighup_with_nothing_to_reload() {
    let served = Served::start(&["--dev"]);
    served.signal(Signal::HUP);
    let client = served.connect();
    client.begin(BeginOptions::default()).unwrap().abort().unwrap();
}

#[test]
fn a_panic_in_any_thread_ends_the_server() {
    let panicked = serve(&["--listen", "127.0.0.1:0", "--inject-bug", "panic-in-a-thread"]);
    assert!(panicked.fails(101, "injected bug").contains("the server exits"));
}

#[test]
fn bench_works_with_a_token_and_tls() {
    let directory = tempfile::tempdir().unwrap();
    let (tokens, secret) = (directory.path().join("tokens"), directory.path().join("token"));
    let (token, line) = token("client");
    std::fs::write(&tokens, line).unwrap();
    std::fs::write(&secret, token).unwrap();
    let (first, key) = (certificate("first"), certificate("key"));
    let served = Served::start(&["--dev", "--tokens", text(&tokens), "--tls-cert", &first, "--tls-key", &key]);
    let load = ["bench", "tx", "--connections", "2", "--depth", "8", "--count", "400", "-o", "json"];
    let report = served.ask(&[&load[..], &["--tls-ca", &first, "--token-file", text(&secret)]].concat()).ok();
    assert_eq!(report["commits"].as_u64().unwrap() + report["conflicts"].as_u64().unwrap(), 400, "{report}");
    assert_eq!(served.ask(&[&load[..], &["--tls-ca", &first]].concat()).code, 1, "a token is required");
}
