//! Stands between clients and a server, and loses and repeats what passes.
//!
//! ```text
//!  client ── request ─▶ ──────────────────────────▶ server      as it is
//!                        └─ the same again ───────▶ server      of the two answers the client is given one
//!                        └─ kept ─▶ much later, on a connection of its own, as a retry would come
//!  client ◀── reply ──── ◀─────────────────────────  server      as it is
//!                   ✕                                           swallowed, mostly with the connection
//! ```
//! Its threads live as long as the connections that they serve, or as long as the process.

use std::collections::HashMap;
use std::io::{self, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use seriatim_wire::{BODY_BYTES_MAX, ErrorCode, ErrorReply, Frame, FrameBuffer, Op, Reply};

use crate::raw::connect_to_other;

/// Of the replies that are lost, those that take their connection with them: the others cost their client its patience.
const LOST_WITH_CONNECTION: f64 = 0.75;
/// Requests that are kept to be sent again later.
const KEPT_MAX: usize = 500;
/// How long the answer to one of them is waited for.
const LATE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often something happens to a frame, from 0 to 1.
#[derive(Clone, Copy, Debug)]
pub struct Odds {
    pub reply_lost: f64,
    pub request_repeated: f64,
}

/// What has passed, and what was made of it.
#[derive(Debug, Default)]
pub struct Counts {
    pub replies: AtomicU64,
    pub replies_lost: AtomicU64,
    pub requests: AtomicU64,
    pub requests_repeated: AtomicU64,
}

/// The proxy; see the head of this file.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// The members of a cluster, or a server of its own.
    servers: Vec<String>,
    /// Which of them is thought to lead.
    at: AtomicUsize,
    odds: Odds,
    counts: Counts,
    random: Mutex<fastrand::Rng>,
    kept: Mutex<Vec<Kept>>,
}

/// A request that will come again, after the hello of its connection.
#[derive(Debug)]
struct Kept {
    hello: Vec<u8>,
    request: Vec<u8>,
}

impl Proxy {
    /// Listens on a free port of the loopback interface, for clients of these servers. They are led to the one that leads, and
    /// told of no other.
    pub fn start(servers: &str, odds: Odds, seed: u64) -> io::Result<Proxy> {
        let listener = TcpListener::bind(("127.0.0.1", 0))?;
        let address = listener.local_addr()?;
        let shared = Arc::new(Shared {
            servers: servers.split(',').map(str::to_owned).collect(),
            at: AtomicUsize::new(0),
            odds,
            counts: Counts::default(),
            random: Mutex::new(fastrand::Rng::with_seed(seed)),
            kept: Mutex::default(),
        });
        let proxy = Proxy { address, shared: shared.clone() };
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let shared = shared.clone();
                // Whatever ends a connection is what its client has to live with.
                thread::spawn(move || shared.serve(&client));
            }
        });
        Ok(proxy)
    }

    /// Where clients connect.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// What has passed so far.
    pub fn counts(&self) -> &Counts {
        &self.shared.counts
    }

    /// Sends every request that was kept, and waits for the answers.
    pub fn send_kept(&self) -> io::Result<()> {
        let kept = std::mem::take(&mut *lock(&self.shared.kept));
        kept.iter().try_for_each(|kept| self.shared.send_again(kept))
    }
}

impl Shared {
    fn serve(&self, client: &TcpStream) -> io::Result<()> {
        let (server, at) = self.connect()?;
        client.set_nodelay(true)?;
        // Of each request that was sent twice: whether the client is given the next answer, the next one last.
        let twice = Mutex::default();
        // Whichever way ends first takes the other with it. Who has ended already needs no end.
        let end = || [client, &server].into_iter().for_each(|stream| drop(stream.shutdown(Shutdown::Both)));
        thread::scope(|scope| {
            scope.spawn(|| {
                let ended = self.pass_replies((&server, at), client, &twice);
                end();
                ended
            });
            let ended = self.pass_requests(client, &server, &twice);
            end();
            ended
        })
    }

    fn pass_requests(&self, client: &TcpStream, server: &TcpStream, twice: &Twice) -> io::Result<()> {
        let mut buffer = FrameBuffer::new(BODY_BYTES_MAX);
        let mut hello: Option<Vec<u8>> = None;
        while buffer.read_from(&mut &*client)? > 0 {
            let (mut out, mut again) = (Vec::new(), Vec::new());
            while let Some(frame) = buffer.next_frame().map_err(io::Error::other)? {
                let request = bytes_of(&frame);
                out.extend_from_slice(&request);
                self.counts.requests.fetch_add(1, Ordering::Relaxed);
                let Some(hello) = &hello else {
                    // Said once on each connection.
                    hello = Some(request);
                    continue;
                };
                if self.happens(self.odds.request_repeated) {
                    self.counts.requests_repeated.fetch_add(1, Ordering::Relaxed);
                    let takes_first = self.happens(0.5);
                    lock(twice).insert(frame.id, vec![!takes_first, takes_first]);
                    out.extend_from_slice(&request);
                    again.push(Kept { hello: hello.clone(), request });
                }
            }
            (&*server).write_all(&out)?;
            for kept in again {
                if let Some(due) = self.keep(kept) {
                    // The server may be away: then it was lost, as requests are.
                    let _ = self.send_again(&due);
                }
            }
        }
        Ok(())
    }

    fn pass_replies(&self, (server, at): (&TcpStream, usize), client: &TcpStream, twice: &Twice) -> io::Result<()> {
        let mut buffer = FrameBuffer::new(BODY_BYTES_MAX);
        while buffer.read_from(&mut &*server)? > 0 {
            let (mut out, mut is_cut) = (Vec::new(), false);
            // Snapshots are small here, so every reply is one frame.
            while let Some(frame) = buffer.next_frame().map_err(io::Error::other)?.filter(|_| !is_cut) {
                let is_for_client = lock(twice).get_mut(&frame.id).and_then(Vec::pop).unwrap_or(true);
                if !is_for_client {
                    continue;
                }
                if self.servers.len() > 1 && is_not_leader(&frame) {
                    self.go_on_from(at);
                    is_cut = true;
                    continue;
                }
                self.counts.replies.fetch_add(1, Ordering::Relaxed);
                if self.happens(self.odds.reply_lost) {
                    self.counts.replies_lost.fetch_add(1, Ordering::Relaxed);
                    is_cut = self.happens(LOST_WITH_CONNECTION);
                } else {
                    out.extend_from_slice(&bytes_of(&frame));
                }
            }
            (&*client).write_all(&out)?;
            if is_cut {
                break;
            }
        }
        Ok(())
    }

    /// Keeps a request; hands out one of the others if there are too many.
    fn keep(&self, request: Kept) -> Option<Kept> {
        let mut kept = lock(&self.kept);
        kept.push(request);
        let place = lock(&self.random).usize(..kept.len());
        (kept.len() > KEPT_MAX).then(|| kept.swap_remove(place))
    }

    /// Sends a request on a connection of its own, and waits until it is answered.
    fn send_again(&self, kept: &Kept) -> io::Result<()> {
        let (mut server, _) = self.connect()?;
        server.set_read_timeout(Some(LATE_TIMEOUT))?;
        server.write_all(&[&kept.hello[..], &kept.request].concat())?;
        let mut buffer = FrameBuffer::new(BODY_BYTES_MAX);
        for _answer in ["to the hello", "to the request"] {
            while buffer.next_frame().map_err(io::Error::other)?.is_none() {
                if buffer.read_from(&mut server)? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
        }
        Ok(())
    }

    /// To the server that is thought to lead, and which that is.
    fn connect(&self) -> io::Result<(TcpStream, usize)> {
        let at = self.at.load(Ordering::Relaxed);
        let server = connect_to_other(&self.servers[at % self.servers.len()]);
        server.inspect_err(|_| self.go_on_from(at)).map(|server| (server, at))
    }

    /// This one does not lead, or is away: the next one may.
    fn go_on_from(&self, at: usize) {
        // Somebody else may have said so already.
        let _ = self.at.compare_exchange(at, at + 1, Ordering::Relaxed, Ordering::Relaxed);
    }

    fn happens(&self, odds: f64) -> bool {
        lock(&self.random).f64() < odds
    }
}

/// By request id, what becomes of the answers to come.
type Twice = Mutex<HashMap<u64, Vec<bool>>>;

fn lock<T>(what: &Mutex<T>) -> MutexGuard<'_, T> {
    what.lock().unwrap_or_else(PoisonError::into_inner)
}

fn is_not_leader(frame: &Frame<'_>) -> bool {
    frame.op == Op::ERROR
        && matches!(Reply::decode(frame), Ok(Reply::Error(ErrorReply { code: ErrorCode::NotLeader, .. })))
}

/// A frame as it came.
fn bytes_of(frame: &Frame<'_>) -> Vec<u8> {
    let Frame { op, flags, id, body } = *frame;
    [&(body.len() as u32).to_le_bytes()[..], &[op, flags, 0, 0], &id.to_le_bytes(), body].concat()
}
