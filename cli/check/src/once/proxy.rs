//! A proxy that drops replies and duplicates requests.
//!
//! ```text
//!  client ── request ─▶ ──────────────────────────▶ server      unchanged
//!                        └─ the same again ───────▶ server      the client receives one of the two replies
//!                        └─ kept ─▶ much later, on a new connection, like a retry
//!  client ◀── reply ──── ◀─────────────────────────  server      unchanged
//!                   ✕                                           dropped, usually with the connection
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

use crate::harness::raw_connection::connect_to_other;

/// Share of dropped replies that also close the connection. The rest make the client time out.
const LOST_WITH_CONNECTION: f64 = 0.75;
/// Requests that are kept to be sent again later.
const DELAYED_MAX: usize = 500;
/// Timeout for the reply to a delayed duplicate.
const LATE_TIMEOUT: Duration = Duration::from_secs(10);

/// Fault probabilities per frame, from 0 to 1.
#[derive(Clone, Copy, Debug)]
pub struct FaultRates {
    pub reply_lost: f64,
    pub request_repeated: f64,
}

/// Frame counters.
#[derive(Debug, Default)]
pub struct Counts {
    pub replies: AtomicU64,
    pub replies_lost: AtomicU64,
    pub requests: AtomicU64,
    pub requests_repeated: AtomicU64,
}

/// A running proxy.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    /// Addresses of the cluster members, or of a standalone server.
    servers: Vec<String>,
    /// Index of the presumed leader.
    at: AtomicUsize,
    rates: FaultRates,
    counts: Counts,
    random: Mutex<fastrand::Rng>,
    delayed: Mutex<Vec<Delayed>>,
}

/// A request to send again later, with the hello of its connection.
#[derive(Debug)]
struct Delayed {
    hello: Vec<u8>,
    request: Vec<u8>,
}

impl Proxy {
    /// Listens on a free loopback port. Forwards clients to the leader among `servers`, and hides redirects from them.
    pub fn start(servers: &str, rates: FaultRates, seed: u64) -> io::Result<Proxy> {
        let listener = TcpListener::bind(("127.0.0.1", 0))?;
        let address = listener.local_addr()?;
        let shared = Arc::new(Shared {
            servers: servers.split(',').map(str::to_owned).collect(),
            at: AtomicUsize::new(0),
            rates,
            counts: Counts::default(),
            random: Mutex::new(fastrand::Rng::with_seed(seed)),
            delayed: Mutex::default(),
        });
        let proxy = Proxy { address, shared: shared.clone() };
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let shared = shared.clone();
                // Errors only close the connection, which clients must tolerate.
                thread::spawn(move || shared.serve(&client));
            }
        });
        Ok(proxy)
    }

    /// The address for clients.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    pub fn counts(&self) -> &Counts {
        &self.shared.counts
    }

    /// Sends every request that was kept, and waits for the answers.
    pub fn send_delayed(&self) -> io::Result<()> {
        let delayed = std::mem::take(&mut *lock(&self.shared.delayed));
        delayed.iter().try_for_each(|delayed| self.shared.send_again(delayed))
    }
}

impl Shared {
    fn serve(&self, client: &TcpStream) -> io::Result<()> {
        let (server, at) = self.connect()?;
        client.set_nodelay(true)?;
        // For each duplicated request, a stack of flags: whether to forward the next reply.
        let duplicates = Mutex::default();
        // When one direction ends, close both. A socket may be closed already.
        let end = || [client, &server].into_iter().for_each(|stream| drop(stream.shutdown(Shutdown::Both)));
        thread::scope(|scope| {
            scope.spawn(|| {
                let ended = self.pass_replies((&server, at), client, &duplicates);
                end();
                ended
            });
            let ended = self.pass_requests(client, &server, &duplicates);
            end();
            ended
        })
    }

    fn pass_requests(&self, client: &TcpStream, server: &TcpStream, duplicates: &Duplicates) -> io::Result<()> {
        let mut buffer = FrameBuffer::new(BODY_BYTES_MAX);
        let mut hello: Option<Vec<u8>> = None;
        while buffer.read_from(&mut &*client)? > 0 {
            let (mut out, mut again) = (Vec::new(), Vec::new());
            while let Some(frame) = buffer.next_frame().map_err(io::Error::other)? {
                let request = bytes_of(&frame);
                out.extend_from_slice(&request);
                self.counts.requests.fetch_add(1, Ordering::Relaxed);
                let Some(hello) = &hello else {
                    // The hello is never duplicated.
                    hello = Some(request);
                    continue;
                };
                if self.happens(self.rates.request_repeated) {
                    self.counts.requests_repeated.fetch_add(1, Ordering::Relaxed);
                    let takes_first = self.happens(0.5);
                    lock(duplicates).insert(frame.id, vec![!takes_first, takes_first]);
                    out.extend_from_slice(&request);
                    again.push(Delayed { hello: hello.clone(), request });
                }
            }
            (&*server).write_all(&out)?;
            for delayed in again {
                if let Some(due) = self.keep(delayed) {
                    // If the server is down, the duplicate is simply lost.
                    let _ = self.send_again(&due);
                }
            }
        }
        Ok(())
    }

    fn pass_replies(
        &self,
        (server, at): (&TcpStream, usize),
        client: &TcpStream,
        duplicates: &Duplicates,
    ) -> io::Result<()> {
        let mut buffer = FrameBuffer::new(BODY_BYTES_MAX);
        while buffer.read_from(&mut &*server)? > 0 {
            let (mut out, mut is_cut) = (Vec::new(), false);
            // Snapshots are small here, so every reply is one frame.
            while let Some(frame) = buffer.next_frame().map_err(io::Error::other)?.filter(|_| !is_cut) {
                let is_for_client = lock(duplicates).get_mut(&frame.id).and_then(Vec::pop).unwrap_or(true);
                if !is_for_client {
                    continue;
                }
                if self.servers.len() > 1 && is_not_leader(&frame) {
                    self.skip_server(at);
                    is_cut = true;
                    continue;
                }
                self.counts.replies.fetch_add(1, Ordering::Relaxed);
                if self.happens(self.rates.reply_lost) {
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

    /// Stores a request. If there are too many, removes and returns a random one.
    fn keep(&self, request: Delayed) -> Option<Delayed> {
        let mut delayed = lock(&self.delayed);
        delayed.push(request);
        let place = lock(&self.random).usize(..delayed.len());
        (delayed.len() > DELAYED_MAX).then(|| delayed.swap_remove(place))
    }

    /// Sends a request on a connection of its own, and waits until it is answered.
    fn send_again(&self, delayed: &Delayed) -> io::Result<()> {
        let (mut server, _) = self.connect()?;
        server.set_read_timeout(Some(LATE_TIMEOUT))?;
        server.write_all(&[&delayed.hello[..], &delayed.request].concat())?;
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

    /// Connects to the presumed leader, and also returns its index.
    fn connect(&self) -> io::Result<(TcpStream, usize)> {
        let at = self.at.load(Ordering::Relaxed);
        let server = connect_to_other(&self.servers[at % self.servers.len()]);
        server.inspect_err(|_| self.skip_server(at)).map(|server| (server, at))
    }

    /// Moves on to the next server, because server `at` is down or not the leader.
    fn skip_server(&self, at: usize) {
        // Another thread may have moved on already.
        let _ = self.at.compare_exchange(at, at + 1, Ordering::Relaxed, Ordering::Relaxed);
    }

    fn happens(&self, rates: f64) -> bool {
        lock(&self.random).f64() < rates
    }
}

/// By request ID, which of the outstanding replies to forward.
type Duplicates = Mutex<HashMap<u64, Vec<bool>>>;

fn lock<T>(what: &Mutex<T>) -> MutexGuard<'_, T> {
    what.lock().unwrap_or_else(PoisonError::into_inner)
}

fn is_not_leader(frame: &Frame<'_>) -> bool {
    frame.op == Op::ERROR
        && matches!(Reply::decode(frame), Ok(Reply::Error(ErrorReply { code: ErrorCode::NotLeader, .. })))
}

/// Re-encodes a frame.
fn bytes_of(frame: &Frame<'_>) -> Vec<u8> {
    let Frame { op, flags, id, body } = *frame;
    [&(body.len() as u32).to_le_bytes()[..], &[op, flags, 0, 0], &id.to_le_bytes(), body].concat()
}
