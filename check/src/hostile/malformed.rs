//! Frames that are none: each is answered with the error that it deserves, or its connection closed, and nobody else notices.

use std::io::{self, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use fastrand::Rng;
use seriatim_client::ClientOptions;
use seriatim_core::{BeginOptions, ChangeId, ChangeSet, WritePointer};
use seriatim_wire::{
    BODY_BYTES_MAX, BeginRequest, ErrorCode, Frames, HEADER_BYTES, HELLO_BYTES_MAX, Hello, ListKind, ListRequest, Op,
    Request, request,
};

use super::Stage;
use super::beside::{Neighbours, on_threads};
use super::verdict::Findings;
use crate::error::{CheckError, doing};
use crate::process::resident_bytes;
use crate::raw::{hear_out, hello};
use crate::server::{Server, ServerSetup};

/// Threads that send them.
const ATTACKERS: u64 = 2;
/// How long an answer may take.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// How much longer the others may wait.
const SLOWER_MAX: f64 = 2.0;
/// What the server may grow by: 64 MiB.
const GROWN_MAX: u64 = 64 << 20;

/// What is said over one connection, and what there is to be heard.
struct Talk {
    bytes: Vec<u8>,
    frames: u64,
    answers: Vec<ErrorCode>,
}

/// What came of all talks.
#[derive(Default)]
struct Tally {
    frames: AtomicU64,
    answered: AtomicU64,
    /// The connection was closed, and the answer that belongs to it was not heard.
    unheard: AtomicU64,
    /// Something else was answered.
    wrong: AtomicU64,
    /// Nothing came, and no end.
    hung: AtomicU64,
    example: Mutex<Option<String>>,
}

pub fn play(stage: &Stage<'_>, findings: &mut Findings) -> Result<(), CheckError> {
    let server = Server::start(ServerSetup::within(&stage.directory))?;
    let pid = server.process_id().ok_or(CheckError::Gone)?;
    let memory = || resident_bytes(pid).map_err(doing("look at the server's memory"));
    let neighbours = Neighbours::connect(stage, &server, &ClientOptions::default())?;
    let tally = Tally::default();
    let (share, grown) = (stage.args.frames.div_ceil(u64::from(stage.args.rounds)), AtomicU64::new(0));
    let beside = neighbours.beside(|round, is_over| {
        let (before, until) = (memory()?, share * u64::from(round + 1));
        on_threads(ATTACKERS, |number| {
            let mut rng = Rng::with_seed(stage.seed ^ (u64::from(round) << 32 | number));
            while !is_over.load(Ordering::Relaxed) || tally.frames.load(Ordering::Relaxed) < until {
                stage.check_interrupted()?;
                say(server.address(), talk(&mut rng), &tally, &mut rng).map_err(doing("attack the server"))?;
            }
            Ok(())
        })?;
        grown.fetch_max(memory()?.saturating_sub(before), Ordering::Relaxed);
        Ok(())
    })?;

    let count = |count: &AtomicU64| count.load(Ordering::Relaxed) as f64;
    findings.at_least("frames that are none", count(&tally.frames), stage.args.frames as f64);
    findings.note("  errors that answered them", count(&tally.answered));
    findings.note("  connections closed before their error was heard", count(&tally.unheard));
    findings.at_most("  answers other than their error", count(&tally.wrong), 0.0);
    findings.at_most("  connections neither answered nor closed", count(&tally.hung), 0.0);
    if let Some(example) = tally.example.into_inner().unwrap_or_else(PoisonError::into_inner) {
        findings.say(example);
    }
    neighbours.judge(&beside, SLOWER_MAX, findings);
    findings.at_most("server's memory grew by, MiB", (grown.into_inner() >> 20) as f64, (GROWN_MAX >> 20) as f64);
    findings.at_most("counters of the server that are wrong", neighbours.counters_off()? as f64, 0.0);
    Ok(())
}

/// Says it over a connection of its own, in one piece or in two, and compares what comes back.
fn say(address: &str, talk: Talk, tally: &Tally, rng: &mut Rng) -> io::Result<()> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(ANSWER_WITHIN))?;
    let number = tally.frames.fetch_add(talk.frames, Ordering::Relaxed);
    // One in four is cut, at every byte in turn.
    let cut = if rng.u8(..4) == 0 { number as usize % talk.bytes.len() } else { 0 };
    let (first, second) = talk.bytes.split_at(cut);
    // The server may close as soon as it has seen enough.
    let sent = stream.write_all(first).and_then(|()| stream.write_all(second));
    if sent.is_ok() && !talk.answers.last().is_some_and(|answer| answer.closes()) {
        // It waits for the rest otherwise, which is right.
        let _ = stream.shutdown(Shutdown::Write);
    }
    let heard = hear_out(&mut stream)?;
    tally.answered.fetch_add(heard.errors.len() as u64, Ordering::Relaxed);
    let what = if !heard.is_closed {
        &tally.hung
    } else if heard.errors == talk.answers && heard.replies <= 1 {
        return Ok(());
    } else if talk.answers.starts_with(&heard.errors) && heard.replies <= 1 {
        &tally.unheard
    } else {
        &tally.wrong
    };
    what.fetch_add(1, Ordering::Relaxed);
    if !std::ptr::eq(what, &tally.unheard) {
        let mut example = tally.example.lock().unwrap_or_else(PoisonError::into_inner);
        example.get_or_insert_with(|| {
            format!("{:?} was due, and this came: {heard:?}, for {:02x?}", talk.answers, talk.bytes)
        });
    }
    Ok(())
}

fn talk(rng: &mut Rng) -> Talk {
    let one = |bytes: Vec<u8>, answers: Vec<ErrorCode>| Talk { bytes, frames: 1, answers };
    let after_hello = |frame: &[u8]| [&hello()[..], frame].concat();
    match rng.u8(..7) {
        // Cut off.
        0 => {
            let frame = frame(rng, 2);
            one(after_hello(&frame[..rng.usize(1..frame.len())]), vec![])
        }
        // Larger than any may be.
        1 => {
            let mut frame = frame(rng, 2);
            frame[..4].copy_from_slice(&rng.u32(BODY_BYTES_MAX + 1..).to_le_bytes());
            one(after_hello(&frame), vec![ErrorCode::FrameTooLarge])
        }
        // Of another version.
        2 => {
            let (mut bytes, version) = (Vec::new(), rng.u16(seriatim_wire::VERSION + 1..));
            Hello { version_min: version, version_max: version, ..Hello::new(0) }.encode(&mut bytes, 1);
            one(bytes, vec![ErrorCode::BadVersion])
        }
        // Operations that there are not: the connection stays, so there are some of them.
        3 => {
            let frames = rng.u64(1..8);
            let mut bytes = hello();
            for id in 0..frames {
                let mut frame = frame(rng, id + 2);
                frame[4] =
                    std::iter::repeat_with(|| rng.u8(..)).find(|op| Op::from_u8(*op).is_none()).expect("most are none");
                bytes.extend(frame);
            }
            Talk { bytes, frames, answers: vec![ErrorCode::UnknownOp; frames as usize] }
        }
        // Something else than this protocol, with and without a length that could be one.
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
        // Counts that say more or less than there is, and bytes that are not what they were.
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

/// What is wrong with a frame that has come whole, if anything is.
fn fault(bytes: &[u8]) -> Option<ErrorCode> {
    let mut frames = Frames::new(bytes, BODY_BYTES_MAX);
    let frame = match frames.next() {
        Ok(frame) => frame?,
        Err(error) => return Some(error.code()),
    };
    let is_whole = frames.taken() == bytes.len();
    let code = Request::decode(&frame).err().filter(|_| is_whole)?.code();
    // A begin of too many transactions is well-formed: it gets an ordinary refusal, not an error frame.
    (code != ErrorCode::LimitExceeded || frame.op != Op::Begin as u8).then_some(code)
}

/// A frame as it should be.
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
                &BeginRequest { options, count: rng.u32(..), base: None, label: Some("nobody") },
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
