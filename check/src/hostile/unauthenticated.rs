//! Strangers at a server with TLS and tokens: they are refused, whatever they try, keep nobody out, and no secret is in what
//! the server says. Meanwhile tokens and certificates are replaced, which those who are in do not notice.

use std::io::{self, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use rustix::process::Signal;
use seriatim_client::{Cause, Client, ClientOptions, Error, Tls};
use seriatim_net::Tokens;
use seriatim_wire::{ErrorCode, Role};

use super::Stage;
use super::beside::{Neighbours, on_threads};
use super::verdict::Findings;
use crate::error::{CheckError, doing};
use crate::process::resident_bytes;
use crate::raw::{hear_out, hello};
use crate::server::{Server, ServerSetup, StorageKind};
use seriatim_console::open_files::raise_limit;

/// Certificates of two authorities and one that has expired, all for the same key.
const CERTIFICATE: &str = include_str!("../../../cli/tests/certificates/first.pem");
const OTHER: &str = include_str!("../../../cli/tests/certificates/second.pem");
const EXPIRED: &str = include_str!("../../../cli/tests/certificates/expired.pem");
const KEY: &str = include_str!("../../../cli/tests/certificates/key.pem");

/// Threads that try tokens.
const ATTACKERS: u64 = 2;
/// How many times as many transactions the others may make without them.
const FEWER_MAX: f64 = 2.0;
/// What the server may grow by: 64 MiB.
const GROWN_MAX: u64 = 64 << 20;
/// Connections that a server takes.
const PLACES: usize = 10_000;
/// How long it may take to connect when strangers have all of them.
const LET_IN_WITHIN: Duration = Duration::from_secs(1);
/// How long a server may take to read its files again, and to close a connection that says nothing of use.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);

/// The files that a server reads again.
struct Files {
    tokens: PathBuf,
    certificate: PathBuf,
}

pub fn play(stage: &Stage<'_>, findings: &mut Findings) -> Result<(), CheckError> {
    let mut rng = Rng::with_seed(stage.seed);
    let secret: String = std::iter::repeat_with(|| format!("{:016x}", rng.u64(..))).take(4).collect();
    let path = |name: &str| stage.directory.join(name);
    let (files, key) = (Files { tokens: path("tokens"), certificate: path("certificate.pem") }, path("key.pem"));
    write(&files.tokens, &Tokens::line(Role::Client, "friend", &secret))?;
    write(&files.certificate, CERTIFICATE)?;
    write(&key, KEY)?;
    let arguments = [("--tokens", &files.tokens), ("--tls-cert", &files.certificate), ("--tls-key", &key)];
    let arguments = arguments.iter().flat_map(|(name, path)| [(*name).into(), path.to_string_lossy().into()]);
    // Hands are shaken beside the thread that decides.
    let arguments = arguments.chain(["--io-threads".into(), "1".into()]).collect();
    let server = Server::start(ServerSetup { arguments, ..ServerSetup::within(&stage.directory) })?;
    let friend = options(CERTIFICATE, &secret)?;

    logins(stage, &server, &files, &friend, findings)?;
    stage.check_interrupted()?;
    places(&server, &friend, findings)?;
    let wrong_ways = wrong_ways(stage, &server, &files, &secret)?;
    for way in &wrong_ways {
        findings.say(format!("not refused: {way}"));
    }
    findings.at_most("wrong ways to connect that were not refused", wrong_ways.len() as f64, 0.0);

    let words = server.words()?;
    let key = KEY.lines().filter(|line| !line.starts_with('-') && !line.is_empty());
    let said = key.chain([secret.as_str(), WRONG_TOKEN]).filter(|secret| words.contains(secret)).count();
    findings.at_most("secrets in what the server said", said as f64, 0.0);
    Ok(())
}

/// How every wrong token begins.
const WRONG_TOKEN: &str = "5ecre7";

fn write(file: &Path, text: &str) -> Result<(), CheckError> {
    std::fs::write(file, text).map_err(doing("write a file for the server"))
}

/// How somebody connects who trusts this authority and has this token.
fn options(authority: &str, token: &str) -> Result<ClientOptions, CheckError> {
    let tls = Tls::trusting(authority.as_bytes()).map_err(|error| CheckError::Connect(error.into()))?;
    Ok(ClientOptions { tls: Some(tls), token: Some(token.into()), attempts_max: 1, ..ClientOptions::default() })
}

fn is_unauthorized(connected: &Result<Client, Error>) -> bool {
    matches!(connected, Err(Error::Connect { cause: Cause::Server(said), .. }) if said.code == ErrorCode::Unauthorized)
}

/// Wrong tokens without end, while the files are read again and again.
fn logins(
    stage: &Stage<'_>,
    server: &Server,
    files: &Files,
    friend: &ClientOptions,
    findings: &mut Findings,
) -> Result<(), CheckError> {
    let pid = server.process_id().ok_or(CheckError::Gone)?;
    let memory = || resident_bytes(pid).map_err(doing("look at the server's memory"));
    let tokens = std::fs::read_to_string(&files.tokens).map_err(doing("read the tokens"))?;
    let neighbours = Neighbours::connect(stage, server, friend)?;
    let (tried, let_in, grown) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
    let share = stage.args.logins.div_ceil(u64::from(stage.args.rounds));
    let beside = neighbours.beside(|round, is_over| {
        let (before, until) = (memory()?, share * u64::from(round + 1));
        // One more token, and the others stay.
        let more = Tokens::line(Role::Client, "newcomer", &format!("{round}"));
        write(&files.tokens, &format!("{tokens}\n{more}\n"))?;
        server.signal(Signal::HUP)?;
        on_threads(ATTACKERS, |_| {
            while !is_over.load(Ordering::Relaxed) || tried.load(Ordering::Relaxed) < until {
                stage.check_interrupted()?;
                let token = format!("{WRONG_TOKEN}{}", tried.fetch_add(1, Ordering::Relaxed));
                let options = ClientOptions { token: Some(token.as_str().into()), ..friend.clone() };
                let is_refused = is_unauthorized(&Client::connect(server.address(), options));
                let_in.fetch_add(u64::from(!is_refused), Ordering::Relaxed);
            }
            Ok(())
        })?;
        grown.fetch_max(memory()?.saturating_sub(before), Ordering::Relaxed);
        Ok(())
    })?;
    findings.at_least("logins with a wrong token", tried.into_inner() as f64, stage.args.logins as f64);
    findings.at_most("  not refused as such", let_in.into_inner() as f64, 0.0);
    neighbours.judge_rate(&beside, FEWER_MAX, findings);
    let [grown, limit] = [grown.into_inner(), GROWN_MAX].map(|bytes| (bytes >> 20) as f64);
    findings.at_most("server's memory grew by, MiB", grown, limit);
    findings.at_most("counters of the server that are wrong", neighbours.counters_off()? as f64, 0.0);
    Ok(())
}

/// Silent connections in every place that there is, and then somebody who may come in.
fn places(server: &Server, friend: &ClientOptions, findings: &mut Findings) -> Result<(), CheckError> {
    let wanted = PLACES + PLACES / 100;
    if raise_limit() < wanted as u64 + 100 {
        findings.say(format!("strangers did not take all places: it takes {wanted} open files (ulimit -Hn)"));
        return Ok(());
    }
    let connect = |number: usize| {
        // Who comes faster than the server accepts is left standing by the system, for a second each time.
        if number.is_multiple_of(100) {
            thread::sleep(Duration::from_millis(5));
        }
        TcpStream::connect(server.address())
    };
    let silent = (0..wanted).map(connect).collect::<io::Result<Vec<_>>>().map_err(doing("connect strangers"))?;
    let started = Instant::now();
    let connected = Client::connect(server.address(), friend.clone());
    let took = if connected.is_ok() { started.elapsed().as_secs_f64() } else { f64::INFINITY };
    findings.note("silent strangers who came at once", silent.len() as f64);
    // It fails without a time if nobody gets in at all.
    findings.at_most("  friends who were kept out by them", f64::from(u8::from(connected.is_err())), 0.0);
    findings.time_at_most("  seconds until a friend was in", took, LET_IN_WITHIN.as_secs_f64());
    Ok(())
}

/// Tries everything that has to be refused, and says what was not.
fn wrong_ways(
    stage: &Stage<'_>,
    server: &Server,
    files: &Files,
    secret: &str,
) -> Result<Vec<&'static str>, CheckError> {
    let mut open = Vec::new();
    let mut expect = |is_refused: bool, way: &'static str| {
        if !is_refused {
            open.push(way);
        }
    };
    let none = ClientOptions { token: None, ..options(CERTIFICATE, secret)? };
    expect(is_unauthorized(&Client::connect(server.address(), none)), "no token");
    expect(Client::connect(server.address(), options(OTHER, secret)?).is_err(), "another authority's certificate");
    expect(closes(server, &hello()).map_err(doing("speak without TLS"))?, "no TLS where it is asked for");
    expect(closes(server, b"GET / HTTP/1.1\r\n\r\n").map_err(doing("speak HTTP"))?, "HTTP");

    let directory = stage.directory.join("plain");
    std::fs::create_dir(&directory).map_err(doing("make a directory"))?;
    let plain = Server::start(ServerSetup { storage: StorageKind::Memory, ..ServerSetup::within(&directory) })?;
    expect(Client::connect(plain.address(), options(CERTIFICATE, secret)?).is_err(), "TLS where there is none");

    // A certificate that nobody should take, and the one before again.
    let trusts =
        |authority| Ok::<_, CheckError>(Client::connect(server.address(), options(authority, secret)?).is_ok());
    write(&files.certificate, EXPIRED)?;
    server.signal(Signal::HUP)?;
    expect(eventually(|| Ok(!trusts(CERTIFICATE)?))? && !trusts(EXPIRED)?, "an expired certificate");
    write(&files.certificate, CERTIFICATE)?;
    server.signal(Signal::HUP)?;
    expect(eventually(|| trusts(CERTIFICATE))?, "(a friend was, after the certificate was replaced)");
    Ok(open)
}

/// True if the server closes a connection on which somebody says this.
fn closes(server: &Server, words: &[u8]) -> io::Result<bool> {
    let mut stream = TcpStream::connect(server.address())?;
    stream.set_read_timeout(Some(ANSWER_WITHIN))?;
    stream.write_all(words)?;
    let heard = hear_out(&mut stream)?;
    Ok(heard.is_closed && heard.replies == 0)
}

/// Looks until it is so; what is waited for happens in the server.
fn eventually(mut is_so: impl FnMut() -> Result<bool, CheckError>) -> Result<bool, CheckError> {
    let give_up = Instant::now() + ANSWER_WITHIN;
    while Instant::now() < give_up {
        if is_so()? {
            return Ok(true);
        }
        thread::sleep(Duration::from_millis(5));
    }
    Ok(false)
}
