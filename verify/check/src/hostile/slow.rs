//! Slow clients: some never read their replies, others send one byte per second. The server must bound their buffers
//! and time out incomplete handshakes.

use std::io::{self, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rustix::net::sockopt::set_socket_recv_buffer_size;
use seriatim_client::ClientOptions;
use seriatim_wire::{BODY_BYTES_MAX, FrameWriter, Op, request};

use super::Context;
use super::report::Findings;
use super::well_behaved::{WellBehaved, while_attacked};
use crate::error::{CheckError, doing};
use crate::harness::raw_connection::{connect, hello};
use crate::harness::server::{Server, ServerSetup};

/// Limit for the latency ratio of well-behaved clients.
const SLOWER_MAX: f64 = 1.5;
/// Limit for the server's memory growth, for any number of clients. Without a bound, each client that does not read
/// costs 4.6 MiB.
const GROWN_MAX: u64 = 512 << 20;
/// Bytes of a request whose answer is not read.
const PING_BYTES: usize = 64 << 10;
/// Length of an incomplete hello.
const HELLO_IN_PART: usize = 30;
/// Time after which clients that do not read have filled all buffers.
const FILLED_AFTER: Duration = Duration::from_secs(4);
const BYTE_EVERY: Duration = Duration::from_secs(1);
/// Pause between attempts to write more.
const PAUSE: Duration = Duration::from_millis(10);
/// Time by which clients without a complete hello have noticed their disconnection. The server allows them 10 s.
const HELLO_WITHIN: Duration = Duration::from_secs(14);

/// A slow client.
struct Peer {
    stream: TcpStream,
    /// The bytes that the client sends repeatedly.
    bytes: Vec<u8>,
    sent: usize,
    /// The client writes as much as it can and never reads.
    never_reads: bool,
    /// The client never completes its hello.
    is_unauthenticated: bool,
    is_closed: bool,
}

pub fn run(context: &Context<'_>, findings: &mut Findings) -> Result<(), CheckError> {
    let server = Server::start(ServerSetup::within(&context.directory))?;
    let mut clients = WellBehaved::connect(context, &server, &ClientOptions::default())?;
    clients.settled_after = FILLED_AFTER;
    let grown = AtomicU64::new(0);
    let hold = |is_over: &AtomicBool| -> Result<Vec<Peer>, CheckError> {
        let before = server.resident_bytes()?;
        let mut peers = peers(server.address(), context.args.peers).map_err(doing("connect slow clients"))?;
        let mut byte_at = Instant::now();
        while !is_over.load(Ordering::Relaxed) {
            let is_time = byte_at <= Instant::now();
            peers.iter_mut().filter(|peer| peer.never_reads || is_time).for_each(Peer::send);
            byte_at += if is_time { BYTE_EVERY } else { Duration::ZERO };
            grown.fetch_max(server.resident_bytes()?.saturating_sub(before), Ordering::Relaxed);
            std::thread::sleep(PAUSE);
        }
        Ok(peers)
    };
    let impact = clients.compare(|_, is_over| hold(is_over).map(drop))?;
    findings.note("slow clients", f64::from(context.args.peers));
    clients.check_latency(&impact, SLOWER_MAX, findings);
    if !context.args.quick {
        let mut unauthenticated = 0;
        let stay = |is_over: &AtomicBool| {
            unauthenticated = hold(is_over)?.iter().filter(|peer| peer.is_unauthenticated && !peer.is_closed).count();
            Ok(())
        };
        while_attacked(stay, || context.wait(HELLO_WITHIN))?;
        findings.at_most("clients still connected without a complete hello", unauthenticated as f64, 0.0);
    }
    findings.memory_growth(grown.into_inner(), GROWN_MAX);
    findings.at_most("incorrect server counters", clients.wrong_counters()? as f64, 0.0);
    Ok(())
}

/// Connects the clients: half never read, a quarter trickle a hello, and a quarter trickle a maximum-size frame.
fn peers(address: &str, count: u32) -> io::Result<Vec<Peer>> {
    let mut ping = Vec::new();
    request::ping(&mut ping, 2, &[7; PING_BYTES]);
    let mut huge = Vec::new();
    FrameWriter::request(&mut huge, Op::Commit, 2).finish();
    huge[..4].copy_from_slice(&BODY_BYTES_MAX.to_le_bytes());
    let peer = |stream: TcpStream, bytes: &[u8], never_reads: bool, is_unauthenticated: bool| {
        stream.set_nonblocking(true)?;
        if never_reads {
            // A small receive buffer forces the server to hold the unread replies.
            set_socket_recv_buffer_size(&stream, 4096)?;
        }
        io::Result::Ok(Peer {
            stream,
            bytes: bytes.to_vec(),
            sent: 0,
            never_reads,
            is_unauthenticated,
            is_closed: false,
        })
    };
    let unauthenticated = count / 4;
    let mut peers = Vec::new();
    for (number, stream) in connect(address, count - unauthenticated)?.into_iter().enumerate() {
        // Two of the three quarters.
        let never_reads = number % 3 != 0;
        peers.push(peer(stream, if never_reads { &ping } else { &huge }, never_reads, false)?);
    }
    for _ in 0..unauthenticated {
        peers.push(peer(TcpStream::connect(address)?, &hello()[..HELLO_IN_PART], false, true)?);
    }
    Ok(peers)
}

impl Peer {
    /// Writes until the socket blocks, or a single byte for a trickling client.
    fn send(&mut self) {
        while !self.is_closed {
            let rest = &self.bytes[self.sent..];
            match self.stream.write(if self.never_reads { rest } else { &rest[..1] }) {
                Ok(count) => self.sent = (self.sent + count) % self.bytes.len(),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => self.is_closed = true,
            }
            if !self.never_reads {
                return;
            }
        }
    }
}
