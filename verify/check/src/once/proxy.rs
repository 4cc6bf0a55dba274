//! A proxy that drops replies and duplicates requests.
//!
//! ```text
//!  client ── request ─▶ ──────────────────────────▶ server      unchanged
//!                        └─ the same again ───────▶ server      the client receives one of the two replies
//!                        └─ kept ─▶ much later, on a new connection, like a retry
//!  client ◀── reply ──── ◀─────────────────────────  server      unchanged
//!                   ✕                                           dropped, usually with the connection
//! ```

use std::collections::HashMap;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use serde::Serialize;
use seriatim_kit::{Link, Unit, Way, connect, frames};
use seriatim_wire::{ErrorCode, ErrorReply, Frame, Op, Reply};

use crate::harness::raw_connection::skip_replies;
use crate::harness::threads::lock;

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

/// Frame counters. Field names are stable JSON keys.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Counts {
    pub replies: u64,
    pub replies_lost: u64,
    pub requests: u64,
    pub requests_repeated: u64,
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
    counts: Mutex<Counts>,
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
        let shared = Arc::new(Shared {
            servers: servers.split(',').map(str::to_owned).collect(),
            at: AtomicUsize::new(0),
            rates,
            counts: Mutex::default(),
            random: Mutex::new(fastrand::Rng::with_seed(seed)),
            delayed: Mutex::default(),
        });
        let routed = shared.clone();
        let proxy = seriatim_kit::Proxy::routing(Unit::Frames, move || {
            let (server, at) = routed.connect()?;
            let (shared, hello, duplicates) = (routed.clone(), OnceLock::new(), Duplicates::default());
            Ok((server, move |link: &Link, way, bytes: &[u8]| match way {
                Way::Request => shared.pass_requests(link, bytes, &hello, &duplicates),
                Way::Reply => shared.pass_replies(link, bytes, at, &duplicates),
            }))
        })?;
        Ok(Proxy { address: proxy.address(), shared })
    }

    /// The address for clients.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    pub fn counts(&self) -> Counts {
        *lock(&self.shared.counts)
    }

    /// Sends every request that was kept, and waits for the answers.
    pub fn send_delayed(&self) -> io::Result<()> {
        let delayed = std::mem::take(&mut *lock(&self.shared.delayed));
        delayed.iter().try_for_each(|delayed| self.shared.send_again(delayed))
    }
}

impl Shared {
    fn pass_requests(
        &self,
        link: &Link,
        bytes: &[u8],
        hello: &OnceLock<Vec<u8>>,
        duplicates: &Duplicates,
    ) -> io::Result<()> {
        let (mut out, mut again) = (Vec::new(), Vec::new());
        for (frame, request) in frames(bytes) {
            out.extend_from_slice(request);
            lock(&self.counts).requests += 1;
            let Some(hello) = hello.get() else {
                // The hello is never duplicated.
                hello.get_or_init(|| request.to_vec());
                continue;
            };
            if self.happens(self.rates.request_repeated) {
                lock(&self.counts).requests_repeated += 1;
                let takes_first = self.happens(0.5);
                lock(duplicates).insert(frame.id, vec![!takes_first, takes_first]);
                out.extend_from_slice(request);
                again.push(Delayed { hello: hello.clone(), request: request.to_vec() });
            }
        }
        link.send(Way::Request, &out)?;
        for due in again.into_iter().filter_map(|delayed| self.keep(delayed)) {
            // If the server is down, the duplicate is simply lost.
            let _ = self.send_again(&due);
        }
        Ok(())
    }

    fn pass_replies(&self, link: &Link, bytes: &[u8], at: usize, duplicates: &Duplicates) -> io::Result<()> {
        let (mut out, mut is_cut) = (Vec::new(), false);
        // Snapshots are small here, so every reply is one frame.
        for (frame, reply) in frames(bytes) {
            let is_for_client = lock(duplicates).get_mut(&frame.id).and_then(Vec::pop).unwrap_or(true);
            if is_cut || !is_for_client {
                continue;
            }
            if self.servers.len() > 1 && is_not_leader(&frame) {
                self.skip_server(at);
                is_cut = true;
                continue;
            }
            lock(&self.counts).replies += 1;
            if self.happens(self.rates.reply_lost) {
                lock(&self.counts).replies_lost += 1;
                is_cut = self.happens(LOST_WITH_CONNECTION);
            } else {
                out.extend_from_slice(reply);
            }
        }
        link.send(Way::Reply, &out)?;
        if is_cut { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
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
        // One to the hello, and one to the request.
        skip_replies(&mut server, 2)
    }

    /// Connects to the presumed leader, and also returns its index.
    fn connect(&self) -> io::Result<(TcpStream, usize)> {
        let at = self.at.load(Ordering::Relaxed);
        let server = connect(&self.servers[at % self.servers.len()]);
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

fn is_not_leader(frame: &Frame<'_>) -> bool {
    frame.op == Op::ERROR
        && matches!(Reply::decode(frame), Ok(Reply::Error(ErrorReply { code: ErrorCode::NotLeader, .. })))
}
