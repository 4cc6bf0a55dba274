//! Peers that are slow: some ask and never read the answers, others send a byte a second. What the server keeps for them is
//! bounded, and so is its patience.

use std::io::{self, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rustix::net::sockopt::set_socket_recv_buffer_size;
use seriatim_client::ClientOptions;
use seriatim_wire::{BODY_BYTES_MAX, FrameWriter, Op, request};

use super::Stage;
use super::beside::{Neighbours, while_attacked};
use super::verdict::Findings;
use crate::error::{CheckError, doing};
use crate::process::resident_bytes;
use crate::raw::{connect, hello};
use crate::server::{Server, ServerSetup};

/// How much longer the others may wait.
const SLOWER_MAX: f64 = 1.5;
/// What the server may grow by, whatever the number of peers: 512 MiB. Without a bound each that does not read takes 4.6 MiB.
const GROWN_MAX: u64 = 512 << 20;
/// Bytes of a request whose answer is not read.
const PING_BYTES: usize = 64 << 10;
/// So much of a hello is not all of it.
const HELLO_IN_PART: usize = 30;
/// By then who does not read has sent all that is taken of it.
const FILLED_AFTER: Duration = Duration::from_secs(4);
/// Who sends a byte does it so often.
const BYTE_EVERY: Duration = Duration::from_secs(1);
/// Pause between two looks at who takes more.
const PAUSE: Duration = Duration::from_millis(10);
/// By then whoever has not said hello was sent away, and has noticed: the server gives them 10 s.
const HELLO_WITHIN: Duration = Duration::from_secs(14);

/// One of them.
struct Peer {
    stream: TcpStream,
    /// What it says, over and over.
    says: Vec<u8>,
    said: usize,
    /// It sends as much as is taken, and reads nothing.
    is_deaf: bool,
    /// It never gets to the end of its hello.
    is_stranger: bool,
    is_closed: bool,
}

pub fn play(stage: &Stage<'_>, findings: &mut Findings) -> Result<(), CheckError> {
    let server = Server::start(ServerSetup::within(&stage.directory))?;
    let pid = server.process_id().ok_or(CheckError::Gone)?;
    let memory = || resident_bytes(pid).map_err(doing("look at the server's memory"));
    let mut neighbours = Neighbours::connect(stage, &server, &ClientOptions::default())?;
    neighbours.settled_after = FILLED_AFTER;
    let grown = AtomicU64::new(0);
    let hold = |is_over: &AtomicBool| -> Result<Vec<Peer>, CheckError> {
        let before = memory()?;
        let mut peers = peers(server.address(), stage.args.peers).map_err(doing("connect slow peers"))?;
        let mut byte_at = Instant::now();
        while !is_over.load(Ordering::Relaxed) {
            let is_time = byte_at <= Instant::now();
            peers.iter_mut().filter(|peer| peer.is_deaf || is_time).for_each(Peer::speak);
            byte_at += if is_time { BYTE_EVERY } else { Duration::ZERO };
            grown.fetch_max(memory()?.saturating_sub(before), Ordering::Relaxed);
            std::thread::sleep(PAUSE);
        }
        Ok(peers)
    };
    let beside = neighbours.beside(|_, is_over| hold(is_over).map(drop))?;
    findings.note("slow peers", f64::from(stage.args.peers));
    neighbours.judge(&beside, SLOWER_MAX, findings);
    if !stage.args.quick {
        let mut strangers = 0;
        let stay = |is_over: &AtomicBool| {
            strangers = hold(is_over)?.iter().filter(|peer| peer.is_stranger && !peer.is_closed).count();
            Ok(())
        };
        while_attacked(stay, || stage.wait(HELLO_WITHIN))?;
        findings.at_most("peers that never finished their hello, and are there", strangers as f64, 0.0);
    }
    let [grown, limit] = [grown.into_inner(), GROWN_MAX].map(|bytes| (bytes >> 20) as f64);
    findings.at_most("server's memory grew by, MiB", grown, limit);
    findings.at_most("counters of the server that are wrong", neighbours.counters_off()? as f64, 0.0);
    Ok(())
}

/// Half of them do not read. A quarter has not finished its hello, and a quarter a frame that is as large as one may be.
fn peers(address: &str, count: u32) -> io::Result<Vec<Peer>> {
    let mut ping = Vec::new();
    request::ping(&mut ping, 2, &[7; PING_BYTES]);
    let mut huge = Vec::new();
    FrameWriter::request(&mut huge, Op::Commit, 2).finish();
    huge[..4].copy_from_slice(&BODY_BYTES_MAX.to_le_bytes());
    let peer = |stream: TcpStream, says: &[u8], is_deaf: bool, is_stranger: bool| {
        stream.set_nonblocking(true)?;
        if is_deaf {
            // Its own system has no room for what it does not read: the server keeps it.
            set_socket_recv_buffer_size(&stream, 4096)?;
        }
        io::Result::Ok(Peer { stream, says: says.to_vec(), said: 0, is_deaf, is_stranger, is_closed: false })
    };
    let strangers = count / 4;
    let mut peers = Vec::new();
    for (number, stream) in connect(address, count - strangers)?.into_iter().enumerate() {
        // Two of the three quarters.
        let is_deaf = number % 3 != 0;
        peers.push(peer(stream, if is_deaf { &ping } else { &huge }, is_deaf, false)?);
    }
    for _ in 0..strangers {
        peers.push(peer(TcpStream::connect(address)?, &hello()[..HELLO_IN_PART], false, true)?);
    }
    Ok(peers)
}

impl Peer {
    /// Sends as much as is taken, or a single byte.
    fn speak(&mut self) {
        while !self.is_closed {
            let rest = &self.says[self.said..];
            match self.stream.write(if self.is_deaf { rest } else { &rest[..1] }) {
                Ok(count) => self.said = (self.said + count) % self.says.len(),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => self.is_closed = true,
            }
            if !self.is_deaf {
                return;
            }
        }
    }
}
