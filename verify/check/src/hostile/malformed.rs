//! Malformed frames. The server must reply with the right error or close the connection, without affecting other
//! clients.

use std::io::{self, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fastrand::Rng;
use seriatim_client::ClientOptions;
use seriatim_core::{BeginOptions, ChangeId, ChangeSet, WritePointer};
use seriatim_wire::feed::{Call, FeedOp};
use seriatim_wire::{
    BODY_BYTES_MAX, BeginRequest, ErrorCode, Frames, HEADER_BYTES, HELLO_BYTES_MAX, Hello, ListKind, ListRequest, Op,
    Request, request,
};

use super::Context;
use super::report::Findings;
use super::well_behaved::{WellBehaved, on_threads};
use crate::error::{CheckError, doing};
use crate::harness::raw_connection::{hello, read_until_closed};
use crate::harness::server::{Server, ServerSetup};

/// Number of sending threads.
const ATTACKERS: u64 = 2;
/// How long an answer may take.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// Limit for the latency ratio of well-behaved clients.
const SLOWER_MAX: f64 = 2.0;
/// Limit for the server's memory growth: 64 MiB.
const GROWN_MAX: u64 = 64 << 20;

/// The bytes to send on one connection, and the expected errors.
struct Case {
    bytes: Vec<u8>,
    frames: u64,
    answers: Vec<ErrorCode>,
}

/// Results of all cases.
#[derive(Default)]
struct Tally {
    frames: AtomicU64,
    answered: AtomicU64,
    /// The connection closed before the expected error arrived.
    closed_early: AtomicU64,
    /// The reply was not the expected error.
    wrong: AtomicU64,
    /// The connection was still open at the timeout.
    hung: AtomicU64,
    example: OnceLock<String>,
}

pub fn run(context: &Context<'_>, findings: &mut Findings) -> Result<(), CheckError> {
    let server = Server::start(ServerSetup::within(&context.directory))?;
    let clients = WellBehaved::connect(context, &server, &ClientOptions::default())?;
    let tally = Tally::default();
    let (share, grown) = (context.args.frames.div_ceil(u64::from(context.args.rounds)), AtomicU64::new(0));
    let impact = clients.compare(|round, is_over| {
        let (before, until) = (server.resident_bytes()?, share * u64::from(round + 1));
        on_threads(ATTACKERS, |number| {
            let mut rng = Rng::with_seed(context.seed ^ (u64::from(round) << 32 | number));
            while !is_over.load(Ordering::Relaxed) || tally.frames.load(Ordering::Relaxed) < until {
                context.check_interrupted()?;
                send(server.address(), random_case(&mut rng), &tally, &mut rng).map_err(doing("attack the server"))?;
            }
            Ok(())
        })?;
        grown.fetch_max(server.resident_bytes()?.saturating_sub(before), Ordering::Relaxed);
        Ok(())
    })?;

    let count = |count: &AtomicU64| count.load(Ordering::Relaxed) as f64;
    findings.at_least("malformed frames", count(&tally.frames), context.args.frames as f64);
    findings.note("  error replies", count(&tally.answered));
    findings.note("  connections closed before the error arrived", count(&tally.closed_early));
    findings.at_most("  unexpected replies", count(&tally.wrong), 0.0);
    findings.at_most("  connections neither answered nor closed", count(&tally.hung), 0.0);
    if let Some(example) = tally.example.into_inner() {
        findings.remark(example);
    }
    clients.check_latency(&impact, SLOWER_MAX, findings);
    findings.memory_growth(grown.into_inner(), GROWN_MAX);
    findings.at_most("incorrect server counters", clients.wrong_counters()? as f64, 0.0);
    Ok(())
}

/// Sends a case on a new connection, in one or two writes, and compares the replies.
fn send(address: &str, case: Case, tally: &Tally, rng: &mut Rng) -> io::Result<()> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(ANSWER_WITHIN))?;
    let number = tally.frames.fetch_add(case.frames, Ordering::Relaxed);
    // One case in four is split, at a position that cycles through all bytes.
    let cut = if rng.u8(..4) == 0 { number as usize % case.bytes.len() } else { 0 };
    let (first, second) = case.bytes.split_at(cut);
    // The server may close as soon as it has seen enough.
    let sent = stream.write_all(first).and_then(|()| stream.write_all(second));
    if sent.is_ok() && !case.answers.last().is_some_and(|answer| answer.closes()) {
        // Otherwise the server would rightly wait for more input.
        let _ = stream.shutdown(Shutdown::Write);
    }
    let received = read_until_closed(&mut stream)?;
    tally.answered.fetch_add(received.errors.len() as u64, Ordering::Relaxed);
    let what = if !received.is_closed {
        &tally.hung
    } else if received.errors == case.answers && received.replies <= 1 {
        return Ok(());
    } else if case.answers.starts_with(&received.errors) && received.replies <= 1 {
        &tally.closed_early
    } else {
        &tally.wrong
    };
    what.fetch_add(1, Ordering::Relaxed);
    if !std::ptr::eq(what, &tally.closed_early) {
        tally
            .example
            .get_or_init(|| format!("expected {:?}, received {received:?}, for {:02x?}", case.answers, case.bytes));
    }
    Ok(())
}

fn random_case(rng: &mut Rng) -> Case {
    let one = |bytes: Vec<u8>, answers: Vec<ErrorCode>| Case { bytes, frames: 1, answers };
    let after_hello = |frame: &[u8]| [&hello()[..], frame].concat();
    match rng.u8(..7) {
        // Truncated frame.
        0 => {
            let frame = frame(rng, 2);
            one(after_hello(&frame[..rng.usize(1..frame.len())]), vec![])
        }
        // Oversized frame.
        1 => {
            let mut frame = frame(rng, 2);
            frame[..4].copy_from_slice(&rng.u32(BODY_BYTES_MAX + 1..).to_le_bytes());
            one(after_hello(&frame), vec![ErrorCode::FrameTooLarge])
        }
        // Unsupported protocol version.
        2 => {
            let (mut bytes, version) = (Vec::new(), rng.u16(seriatim_wire::VERSION + 1..));
            Hello { version_min: version, version_max: version, ..Hello::new(0) }.encode(&mut bytes, 1);
            one(bytes, vec![ErrorCode::BadVersion])
        }
        // Unknown op codes. They do not close the connection, so send several.
        3 => {
            let frames = rng.u64(1..8);
            let mut bytes = hello();
            for id in 0..frames {
                let mut frame = frame(rng, id + 2);
                frame[4] = std::iter::repeat_with(|| rng.u8(..))
                    .find(|op| Op::from_u8(*op).is_none() && FeedOp::from_u8(*op).is_none())
                    .expect("most op codes are unused");
                bytes.extend(frame);
            }
            Case { bytes, frames, answers: vec![ErrorCode::UnknownOp; frames as usize] }
        }
        // Random bytes, with or without a plausible length.
        4 => {
            let mut bytes = vec![0; rng.usize(HEADER_BYTES..200)];
            rng.fill(&mut bytes);
            if rng.bool() {
                let body = (bytes.len() - HEADER_BYTES) as u32;
                bytes[..4].copy_from_slice(&body.to_le_bytes());
                bytes[6..8].fill(0);
            }
            let answer = match Frames::new(&bytes, HELLO_BYTES_MAX).next() {
                Ok(Some(_)) => vec![ErrorCode::NotHello],
                Ok(None) => vec![],
                Err(error) => vec![error.code()],
            };
            one(bytes, answer)
        }
        // A body of the wrong length, or corrupted bytes.
        kind => loop {
            let mut frame = frame(rng, 2);
            if kind == 5 {
                let body = rng.usize(..frame.len() - HEADER_BYTES + 9);
                frame.resize(HEADER_BYTES + body, rng.u8(..));
                frame[..4].copy_from_slice(&(body as u32).to_le_bytes());
            } else {
                (0..rng.u8(1..5)).for_each(|_| *rng.choice(&mut frame).expect("a frame has bytes") = rng.u8(..));
            }
            if let Some(fault) = fault(&frame) {
                break one(after_hello(&frame), vec![fault]);
            }
        },
    }
}

/// The error that a complete frame should cause, if any.
fn fault(bytes: &[u8]) -> Option<ErrorCode> {
    let mut frames = Frames::new(bytes, BODY_BYTES_MAX);
    let frame = match frames.next() {
        Ok(frame) => frame?,
        Err(error) => return Some(error.code()),
    };
    let is_whole = frames.taken() == bytes.len();
    let error = match FeedOp::from_u8(frame.op) {
        Some(_) => Call::decode(&frame).err(),
        None => Request::decode(&frame).err(),
    };
    let code = error.filter(|_| is_whole)?.code();
    // A begin of too many transactions is well-formed: it gets an ordinary refusal, not an error frame.
    (code != ErrorCode::LimitExceeded || frame.op != Op::Begin as u8).then_some(code)
}

/// A random well-formed frame.
fn frame(rng: &mut Rng, id: u64) -> Vec<u8> {
    let mut out = Vec::new();
    let pointers: Vec<_> = (0..rng.u64(1..9)).map(|_| WritePointer(rng.u64(..))).collect();
    match rng.u8(..6) {
        0 => {
            let writes = (0..rng.u64(1..20)).map(|_| ChangeId(rng.u64(..))).collect();
            let reads = (0..rng.u64(..4)).map(|_| ChangeId(rng.u64(..))).collect();
            let changes = ChangeSet { writes, reads, ..ChangeSet::default() };
            request::commit(&mut out, id, pointers.iter().map(|tx| (*tx, &changes)));
        }
        1 => request::pointers(&mut out, Op::Status, id, pointers),
        2 => request::checkpoint(&mut out, id, pointers.iter().map(|tx| (*tx, 1))),
        3 => {
            let options = BeginOptions { timeout_ms: Some(rng.u64(..)), ..BeginOptions::default() };
            request::begin(
                &mut out,
                id,
                &BeginRequest { options, count: rng.u32(..), base: None, label: Some("random") },
            );
        }
        4 => {
            let list = ListRequest { kind: ListKind::Open, after: pointers[0], max: rng.u32(..) };
            request::list(&mut out, id, &list);
        }
        _ => request::timestamps(&mut out, id, rng.u64(..)),
    }
    out
}
