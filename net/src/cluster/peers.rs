//! Transport of opaque messages between the members of a cluster.
//!
//! ```text
//!  send ──▶ outbox ──▶ outgoing ── handshake, then frames ──▶ incoming ──▶ receive
//!           (queue)    (this member)                          (the other member)
//! ```
//!
//! Each member connects to every other member. It writes only to outgoing connections and reads only from incoming
//! ones, so two members never have to agree on which connection to keep. Everything except DNS lookups runs on the
//! caller's thread, without blocking.
//!
//! [`Peers::wake_fd`] may be polled edge-triggered without losing wake-ups: `receive` drains all events, so a later
//! event makes a new edge, and it wakes itself when it stops at a connection's per-turn limit.

mod channel;
mod fault;
mod frame;
mod handshake;
mod incoming;
mod options;
mod outbox;
mod outgoing;
#[cfg(feature = "tls")]
mod tls;

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::time::{Duration, Instant};

use mio::net::TcpListener;
use mio::{Events, Interest, Poll, Token, Waker};

use channel::Channel;
pub use fault::{PeerFault, PeerRefusal};
use handshake::MemberIdentity;
pub use handshake::{MemberId, PeerSecret};
use incoming::{Incoming, IncomingFault, Unauthenticated};
pub use options::PeerOptions;
use outgoing::Outgoing;
#[cfg(feature = "tls")]
pub use tls::PeerTls;

const LISTENER: Token = Token(0);
const WOKEN: Token = Token(1);
/// First mio token for connections.
const FIRST: usize = 16;
/// Maximum events per poll.
const EVENTS: usize = 128;
/// Maximum number of unauthenticated connections. One more evicts the oldest.
const UNAUTHENTICATED_MAX: usize = 64;
/// Maximum number of authenticated incoming connections: enough for any cluster, even during membership changes.
const INCOMING_MAX: usize = 64;

/// Transport between members. Messages may be lost, duplicated or delayed, but are never corrupted.
pub trait Peers: Send {
    /// Sets the other members and their peer addresses, as `host:port`. Outgoing connections and messages to unlisted
    /// members are dropped. Unlisted members may still connect, which is how a new member learns of them.
    fn set_members(&mut self, members: &[(MemberId, String)]);

    /// Sends a message, or drops it if there is no connection or the queue is full. Returns false if it is certainly
    /// lost. A message over 16 MiB may be overtaken by others, and only one such message may be queued.
    fn send(&mut self, to: MemberId, message: Vec<u8>) -> bool;

    /// Passes the received messages to `each`, in order per sender, and connects and flushes as needed. Never blocks.
    fn receive(&mut self, each: &mut dyn FnMut(MemberId, Vec<u8>));

    /// A descriptor that is readable when `receive` has work. Timers and lookups do not trigger it, so call `receive` every
    /// 50 ms as well. With `None`, call it every turn.
    fn wake_fd(&self) -> Option<RawFd>;

    /// Whether the outgoing connection to this member is established.
    fn is_connected(&self, member: MemberId) -> bool;
}

/// [`Peers`] over TCP. No connection is established before [`introduce`](PeerSockets::introduce).
pub struct PeerSockets {
    poll: Poll,
    events: Events,
    waker: Waker,
    listener: TcpListener,
    /// Accept in the next turn, even without an event from the listener.
    accept_is_due: bool,
    options: PeerOptions,
    here: Option<MemberIdentity>,
    outgoing: Vec<Outgoing>,
    unauthenticated: VecDeque<Unauthenticated>,
    incoming: Vec<Incoming>,
    /// Number of mio tokens assigned.
    tokens: usize,
}

impl PeerSockets {
    /// Listens for other members; port 0 takes a free one.
    ///
    /// # Errors
    /// If the address cannot be bound.
    pub fn listen(address: SocketAddr, options: PeerOptions) -> io::Result<PeerSockets> {
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), WOKEN)?;
        let mut listener = TcpListener::bind(address)?;
        poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
        Ok(PeerSockets {
            poll,
            events: Events::with_capacity(EVENTS),
            waker,
            listener,
            accept_is_due: false,
            options,
            here: None,
            outgoing: Vec::new(),
            unauthenticated: VecDeque::new(),
            incoming: Vec::new(),
            tokens: 0,
        })
    }

    /// The bound address.
    ///
    /// # Errors
    /// If the system call fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Sets this member's sequencer ID and member ID. A change of either closes all connections.
    pub fn introduce(&mut self, sequencer_id: u128, member: MemberId) {
        let here = Some(MemberIdentity { sequencer_id, member });
        if self.here == here {
            return;
        }
        self.here = here;
        self.incoming.clear();
        self.outgoing.retain(|link| link.member != member);
        self.outgoing.iter_mut().for_each(|link| *link = Outgoing::new(link.member, &link.address));
        self.wake();
    }

    /// Why there is no connection to this member; `None` if there is one, or it is not known yet.
    pub fn fault(&self, member: MemberId) -> Option<PeerFault> {
        self.outgoing.iter().find(|link| link.member == member)?.fault.clone()
    }

    /// Requests another call of `receive`.
    fn wake(&self) {
        if let Err(error) = self.waker.wake() {
            tracing::error!("cannot wake the sockets between members: {error}");
        }
    }

    fn next_token(&mut self) -> Token {
        self.tokens += 1;
        Token(FIRST + self.tokens)
    }

    /// [`Peers::receive`] at this time.
    fn turn(&mut self, now: Instant, each: &mut dyn FnMut(MemberId, Vec<u8>)) {
        while self.take_events() {}
        self.accept(now);
        // Before reading, so that a reconnect discards the unread rest of that member's old connection.
        self.authenticate(now);
        self.incoming.retain_mut(|caller| match caller.read(each) {
            Ok(()) => true,
            Err(IncomingFault::Socket(error)) => {
                // If the member is down, the outgoing connection logs why.
                tracing::debug!("member {} closed its connection: {error}", caller.member);
                false
            }
            Err(fault) => {
                tracing::warn!("closed the connection from member {}: {fault}", caller.member);
                false
            }
        });
        for link in &mut self.outgoing {
            link.drive(self.options.secret.as_ref(), now);
        }
        // Afterwards, so that the next address follows a failed one at once.
        self.dial(now);
        let is_ready = |channel: Option<&mut Channel>| channel.is_some_and(|channel| channel.is_ready);
        if self.incoming.iter().any(|caller| caller.channel.is_ready)
            || self.outgoing.iter_mut().any(|link| is_ready(link.channel()))
        {
            self.wake();
        }
    }

    /// Marks ready sockets. Returns true if more events may be pending.
    fn take_events(&mut self) -> bool {
        if let Err(error) = self.poll.poll(&mut self.events, Some(Duration::ZERO)) {
            let is_interrupted = error.kind() == io::ErrorKind::Interrupted;
            if !is_interrupted {
                tracing::error!("cannot poll the sockets between members: {error}");
            }
            return is_interrupted;
        }
        let mut count = 0;
        for event in &self.events {
            count += 1;
            match event.token() {
                WOKEN => {}
                LISTENER => self.accept_is_due = true,
                token => {
                    let outgoing = self.outgoing.iter_mut().filter_map(Outgoing::channel);
                    let unauthenticated = self.unauthenticated.iter_mut().map(|pending| &mut pending.channel);
                    let incoming = self.incoming.iter_mut().map(|caller| &mut caller.channel);
                    if let Some(channel) =
                        outgoing.chain(incoming).chain(unauthenticated).find(|channel| channel.token == token)
                    {
                        channel.wake();
                    }
                }
            }
        }
        count == EVENTS
    }

    fn accept(&mut self, now: Instant) {
        if !std::mem::take(&mut self.accept_is_due) {
            return;
        }
        for _ in 0..UNAUTHENTICATED_MAX {
            let token = self.next_token();
            let accepted = self.listener.accept();
            let wrap = |socket| self.options.accepted(socket);
            match accepted.and_then(|(socket, _)| Channel::open(socket, token, self.poll.registry(), wrap)) {
                Ok(channel) => {
                    if self.unauthenticated.len() == UNAUTHENTICATED_MAX {
                        self.unauthenticated.pop_front();
                    }
                    self.unauthenticated.push_back(Unauthenticated::new(channel, now));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) => {
                    // Probably out of descriptors. Retry in the next regular turn, without a wake-up.
                    tracing::warn!("cannot accept a member: {error}");
                    self.accept_is_due = true;
                    return;
                }
            }
        }
        self.accept_is_due = true;
        self.wake();
    }

    /// Advances the handshakes of unauthenticated connections.
    fn authenticate(&mut self, now: Instant) {
        for mut pending in std::mem::take(&mut self.unauthenticated) {
            let incoming = &mut self.incoming;
            let has_capacity =
                |member| incoming.len() < INCOMING_MAX || incoming.iter().any(|caller| caller.member == member);
            match pending.authenticate(self.here, self.options.secret.as_ref(), has_capacity) {
                Ok(Some(member)) => {
                    incoming.retain(|caller| caller.member != member);
                    incoming.push(Incoming::new(member, pending.channel));
                }
                Ok(None) if pending.is_late(now) => tracing::debug!("a peer handshake timed out"),
                Ok(None) => self.unauthenticated.push_back(pending),
                Err(fault) => tracing::debug!("rejected a peer connection: {fault}"),
            }
        }
    }

    /// Starts the connection attempts that are due.
    fn dial(&mut self, now: Instant) {
        let Some(here) = self.here else { return };
        for place in 0..self.outgoing.len() {
            let token = self.next_token();
            self.outgoing[place].dial(here, &self.options, (token, self.poll.registry()), now);
        }
    }
}

impl Peers for PeerSockets {
    fn set_members(&mut self, members: &[(MemberId, String)]) {
        let is_here = |member| self.here.is_some_and(|here| here.member == member);
        let others: Vec<_> = members.iter().filter(|(member, _)| !is_here(*member)).collect();
        let is_kept =
            |link: &Outgoing| others.iter().any(|(member, address)| (*member, address) == (link.member, &link.address));
        self.outgoing.retain(is_kept);
        for (member, address) in others {
            if self.outgoing.iter().all(|link| link.member != *member) {
                self.outgoing.push(Outgoing::new(*member, address));
                self.wake();
            }
        }
    }

    fn send(&mut self, to: MemberId, message: Vec<u8>) -> bool {
        let Some(link) = self.outgoing.iter_mut().find(|link| link.member == to) else { return false };
        let is_sent = link.send(message);
        // Output remains after the write limit, and the socket will raise no event for it.
        if link.channel().is_some_and(|channel| channel.is_ready) {
            self.wake();
        }
        is_sent
    }

    fn receive(&mut self, each: &mut dyn FnMut(MemberId, Vec<u8>)) {
        self.turn(Instant::now(), each);
    }

    fn wake_fd(&self) -> Option<RawFd> {
        Some(self.poll.as_raw_fd())
    }

    fn is_connected(&self, member: MemberId) -> bool {
        self.outgoing.iter().any(|link| link.member == member && link.is_connected())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn silent_connection_is_closed_after_five_seconds() {
        let mut sockets = PeerSockets::listen(SocketAddr::from(([127, 0, 0, 1], 0)), PeerOptions::default()).unwrap();
        let mut silent = TcpStream::connect(sockets.local_addr().unwrap()).unwrap();
        let now = Instant::now();
        while sockets.unauthenticated.is_empty() {
            sockets.turn(now, &mut |_, _| {});
        }
        sockets.turn(now + Duration::from_millis(4_999), &mut |_, _| {});
        assert_eq!(sockets.unauthenticated.len(), 1);
        sockets.turn(now + Duration::from_secs(5), &mut |_, _| {});
        assert_eq!((sockets.unauthenticated.len(), silent.read(&mut [0]).unwrap()), (0, 0));
    }
}
