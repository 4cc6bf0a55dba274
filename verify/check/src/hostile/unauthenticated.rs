//! Unauthenticated connections to a server with TLS and tokens. They must be rejected and must not lock out valid
//! clients, and the server must log no secret. Reloading tokens and certificates must not affect connected clients.

use std::io::{self, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use rustix::process::Signal;
use seriatim_client::{Cause, Client, ClientOptions, Error, Tls};
use seriatim_kit::Certificates;
use seriatim_net::Tokens;
use seriatim_wire::{ErrorCode, Role};

use super::Context;
use super::report::Findings;
use super::well_behaved::{WellBehaved, on_threads};
use crate::error::{CheckError, doing};
use crate::harness::raw_connection::{hello, read_until_closed};
use crate::harness::server::{Server, ServerSetup, StorageKind};
use seriatim_console::open_files::raise_limit;

/// Threads that try tokens.
const ATTACKERS: u64 = 2;
/// Limit for the factor by which the throughput of valid clients drops.
const FEWER_MAX: f64 = 2.0;
/// Limit for the server's memory growth: 64 MiB.
const GROWN_MAX: u64 = 64 << 20;
/// The server's connection limit.
const SLOTS: usize = 10_000;
/// Limit for the time to connect while unauthenticated connections fill every slot.
const CONNECT_WITHIN: Duration = Duration::from_secs(1);
/// Timeout for reloading files, and for closing a connection that sends invalid data.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);

/// The files that the server reloads on SIGHUP.
struct Files {
    tokens: PathBuf,
    certificate: PathBuf,
}

/// The text of the PEM files. Both certificates of the server are for the same key.
struct Pems {
    authority: String,
    other_authority: String,
    certificate: String,
    expired: String,
    key: String,
}

impl Pems {
    fn generate() -> io::Result<Pems> {
        let files = Certificates::new()?;
        let (certificate, key) = files.server();
        Ok(Pems {
            authority: std::fs::read_to_string(files.ca())?,
            other_authority: std::fs::read_to_string(files.other_ca())?,
            certificate: std::fs::read_to_string(certificate)?,
            expired: std::fs::read_to_string(files.expired().0)?,
            key: std::fs::read_to_string(key)?,
        })
    }
}

pub fn run(context: &Context<'_>, findings: &mut Findings) -> Result<(), CheckError> {
    let mut rng = Rng::with_seed(context.seed);
    let secret: String = std::iter::repeat_with(|| format!("{:016x}", rng.u64(..))).take(4).collect();
    let path = |name: &str| context.directory.join(name);
    let (files, key) = (Files { tokens: path("tokens"), certificate: path("certificate.pem") }, path("key.pem"));
    write(&files.tokens, &Tokens::line(Role::Client, "friend", &secret))?;
    let pems = Pems::generate().map_err(doing("generate certificates"))?;
    write(&files.certificate, &pems.certificate)?;
    write(&key, &pems.key)?;
    let arguments = [("--tokens", &files.tokens), ("--tls-cert", &files.certificate), ("--tls-key", &key)];
    let arguments = arguments.iter().flat_map(|(name, path)| [(*name).into(), path.to_string_lossy().into()]).collect();
    let server = Server::start(ServerSetup { arguments, ..ServerSetup::within(&context.directory) })?;
    let valid = options(&pems.authority, &secret)?;

    logins(context, &server, &files, &valid, findings)?;
    context.check_interrupted()?;
    fill_slots(&server, &valid, findings)?;
    let invalid_attempts = invalid_attempts(context, &server, &files, &pems, &secret)?;
    for way in &invalid_attempts {
        findings.remark(format!("not refused: {way}"));
    }
    findings.at_most("invalid connection attempts that were accepted", invalid_attempts.len() as f64, 0.0);

    let text = server.output()?;
    let key = pems.key.lines().filter(|line| !line.starts_with('-') && !line.is_empty());
    let said = key.chain([secret.as_str(), WRONG_TOKEN]).filter(|secret| text.contains(secret)).count();
    findings.at_most("secrets in the server's log", said as f64, 0.0);
    Ok(())
}

/// The prefix of every wrong token.
const WRONG_TOKEN: &str = "5ecre7";

fn write(file: &Path, text: &str) -> Result<(), CheckError> {
    std::fs::write(file, text).map_err(doing("write a file for the server"))
}

/// Options of a client that trusts `authority` and presents `token`.
fn options(authority: &str, token: &str) -> Result<ClientOptions, CheckError> {
    let tls = Tls::trusting(authority.as_bytes()).map_err(|error| CheckError::Connect(error.into()))?;
    Ok(ClientOptions { tls: Some(tls), token: Some(token.into()), attempts_max: 1, ..ClientOptions::default() })
}

fn is_unauthorized(connected: &Result<Client, Error>) -> bool {
    matches!(connected, Err(Error::Connect { cause: Cause::Server(said), .. }) if said.code == ErrorCode::Unauthorized)
}

/// Tries wrong tokens continuously, with a reload of the token file in each round.
fn logins(
    context: &Context<'_>,
    server: &Server,
    files: &Files,
    valid: &ClientOptions,
    findings: &mut Findings,
) -> Result<(), CheckError> {
    let tokens = std::fs::read_to_string(&files.tokens).map_err(doing("read the tokens"))?;
    let clients = WellBehaved::connect(context, server, valid)?;
    let (tried, not_rejected, grown) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
    let example = OnceLock::new();
    let share = context.args.logins.div_ceil(u64::from(context.args.rounds));
    let impact = clients.compare(|round, is_over| {
        let (before, until) = (server.resident_bytes()?, share * u64::from(round + 1));
        // Add a token and keep the existing ones.
        let more = Tokens::line(Role::Client, "newcomer", &format!("{round}"));
        write(&files.tokens, &format!("{tokens}\n{more}\n"))?;
        server.signal(Signal::HUP)?;
        on_threads(ATTACKERS, |_| {
            while !is_over.load(Ordering::Relaxed) || tried.load(Ordering::Relaxed) < until {
                context.check_interrupted()?;
                let token = format!("{WRONG_TOKEN}{}", tried.fetch_add(1, Ordering::Relaxed));
                let token = Some(token.as_str().into());
                // On a busy machine, the default limit can pass before the rejection is read.
                let options = ClientOptions { token, connect_timeout: valid.request_timeout, ..valid.clone() };
                let connected = Client::connect(server.address(), options);
                if !is_unauthorized(&connected) {
                    not_rejected.fetch_add(1, Ordering::Relaxed);
                    example.get_or_init(|| connected.map_or_else(|error| error.to_string(), |_| "accepted".to_owned()));
                }
            }
            Ok(())
        })?;
        grown.fetch_max(server.resident_bytes()?.saturating_sub(before), Ordering::Relaxed);
        Ok(())
    })?;
    findings.at_least("logins with a wrong token", tried.into_inner() as f64, context.args.logins as f64);
    findings.at_most("  not rejected as unauthorized", not_rejected.into_inner() as f64, 0.0);
    if let Some(example) = example.get() {
        findings.remark(format!("a login with a wrong token: {example}"));
    }
    clients.check_throughput(&impact, FEWER_MAX, findings);
    findings.memory_growth(grown.into_inner(), GROWN_MAX);
    findings.at_most("incorrect server counters", clients.wrong_counters()? as f64, 0.0);
    Ok(())
}

/// Fills every connection slot with silent connections, then connects a valid client.
fn fill_slots(server: &Server, valid: &ClientOptions, findings: &mut Findings) -> Result<(), CheckError> {
    let wanted = SLOTS + SLOTS / 100;
    if raise_limit() < wanted as u64 + 100 {
        findings.remark(format!("skipped filling all connection slots: it needs {wanted} open files (ulimit -Hn)"));
        return Ok(());
    }
    let connect = |number: usize| {
        // Overflowing the accept queue would delay a connection by a second each time.
        if number.is_multiple_of(100) {
            thread::sleep(Duration::from_millis(5));
        }
        TcpStream::connect(server.address())
    };
    let silent =
        (0..wanted).map(connect).collect::<io::Result<Vec<_>>>().map_err(doing("open unauthenticated connections"))?;
    let started = Instant::now();
    let connected = Client::connect(server.address(), valid.clone());
    let took = if connected.is_ok() { started.elapsed().as_secs_f64() } else { f64::INFINITY };
    findings.note("silent unauthenticated connections", silent.len() as f64);
    // Unlike the time limit, this also applies with `--untimed`.
    findings.at_most("  valid clients locked out", f64::from(u8::from(connected.is_err())), 0.0);
    findings.time_at_most("  seconds for a valid client to connect", took, CONNECT_WITHIN.as_secs_f64());
    Ok(())
}

/// Makes each kind of invalid connection attempt. Returns those that were not rejected.
fn invalid_attempts(
    context: &Context<'_>,
    server: &Server,
    files: &Files,
    pems: &Pems,
    secret: &str,
) -> Result<Vec<&'static str>, CheckError> {
    let mut open = Vec::new();
    let mut expect = |is_refused: bool, way: &'static str| {
        if !is_refused {
            open.push(way);
        }
    };
    let none = ClientOptions { token: None, ..options(&pems.authority, secret)? };
    expect(is_unauthorized(&Client::connect(server.address(), none)), "no token");
    expect(
        Client::connect(server.address(), options(&pems.other_authority, secret)?).is_err(),
        "another authority's certificate",
    );
    expect(closes(server, &hello()).map_err(doing("send a plaintext hello"))?, "plaintext to a TLS server");
    expect(closes(server, b"GET / HTTP/1.1\r\n\r\n").map_err(doing("send an HTTP request"))?, "HTTP");

    let directory = context.directory.join("plain");
    std::fs::create_dir(&directory).map_err(doing("create a directory"))?;
    let plain = Server::start(ServerSetup { storage: StorageKind::Memory, ..ServerSetup::within(&directory) })?;
    expect(Client::connect(plain.address(), options(&pems.authority, secret)?).is_err(), "TLS to a plaintext server");

    // Load an expired certificate, then the valid one again.
    let trusts =
        |authority| Ok::<_, CheckError>(Client::connect(server.address(), options(authority, secret)?).is_ok());
    write(&files.certificate, &pems.expired)?;
    server.signal(Signal::HUP)?;
    expect(eventually(|| Ok(!trusts(&pems.authority)?))?, "an expired certificate");
    write(&files.certificate, &pems.certificate)?;
    server.signal(Signal::HUP)?;
    expect(eventually(|| trusts(&pems.authority))?, "(a valid client was refused after the certificate was restored)");
    Ok(open)
}

/// Whether the server closes a connection that sends these bytes, without a successful reply.
fn closes(server: &Server, text: &[u8]) -> io::Result<bool> {
    let mut stream = TcpStream::connect(server.address())?;
    stream.set_read_timeout(Some(ANSWER_WITHIN))?;
    stream.write_all(text)?;
    let received = read_until_closed(&mut stream)?;
    Ok(received.is_closed && received.replies == 0)
}

/// Polls `condition` until it holds; false on timeout.
fn eventually(mut condition: impl FnMut() -> Result<bool, CheckError>) -> Result<bool, CheckError> {
    let probe = || Some(condition()).filter(|holds| !matches!(holds, Ok(false)));
    seriatim_kit::poll(ANSWER_WITHIN, Duration::from_millis(5), probe).unwrap_or(Ok(false))
}
