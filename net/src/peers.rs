//! The sockets between the members of a cluster. They carry messages and do not know what those mean.
//!
//! ```text
//!  send ──▶ outbox ──▶ link ───── hello, then frames ─────▶ caller ──▶ receive
//!           (what waits)  (dialled here, written to)           (accepted there, read from)
//! ```
//!
//! Each member dials every other one and writes on that connection alone; it reads on those that it has accepted. So
//! there are two between any two members, and nobody has to agree which of them counts. Everything runs on the caller's
//! thread and never blocks; only names of hosts are looked up elsewhere.
//!
//! No wake-up is lost although the descriptor of [`Peers::wake_fd`] may be watched for edges: `receive` takes every
//! event there is, so a later one makes a new edge; and where it stops at somebody's share, it wakes itself.

mod channel;
mod fault;
mod frame;
mod handshake;
mod incoming;
mod options;
mod outbox;
mod outgoing;
mod resolver;
#[cfg(feature = "tls")]
mod tls;

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mio::net::TcpListener;
use mio::{Events, Interest, Poll, Token, Waker};

use channel::Channel;
pub use fault::{PeerFault, PeerRefusal};
use handshake::Place;
pub(crate) use handshake::random;
pub use handshake::{MemberId, PeerSecret};
use incoming::{Caller, CallerFault, Stranger};
pub use options::PeerOptions;
use outgoing::Link;
use resolver::Names;
#[cfg(feature = "tls")]
pub use tls::PeerTls;

const LISTENER: Token = Token(0);
const WOKEN: Token = Token(1);
/// Tokens of connections start here.
const FIRST: usize = 16;
/// Events that are taken at once.
const EVENTS: usize = 128;
/// Connections whose hello is awaited. One more ends the oldest of them.
const STRANGERS_MAX: usize = 64;
/// Members that are listened to: more than any cluster has, with those that come and go.
const CALLERS_MAX: usize = 64;

/// Messages between members: any may be lost, come twice or late; none is changed on its way.
pub trait Peers: Send {
    /// Who there is beside this member, and where its peer port is, as `host:port`. Connections to others end; messages
    /// for them are dropped. Others may still call: a member that is new hears of the rest from them.
    fn set_members(&mut self, members: &[(MemberId, String)]);

    /// Sends a message, or loses it: while there is no connection, or too much waits for that member. False if it is
    /// lost for certain. Messages of more than 16 MiB are overtaken by others, and only one of them may wait.
    fn send(&mut self, to: MemberId, message: Vec<u8>) -> bool;

    /// Takes what has arrived since the last call, in order for each sender, and does whatever the sockets need
    /// (connect, flush). Never blocks.
    fn receive(&mut self, each: &mut dyn FnMut(MemberId, Vec<u8>));

    /// Readable when `receive` has something to do; time that passes does not show, so it wants a call every 50 ms as
    /// well. None: call it every turn.
    fn wake_fd(&self) -> Option<RawFd>;

    /// Whether every other member is known to read commits that are logged in slices. Until then large commits are logged whole.
    fn all_read_slices(&self) -> bool {
        false
    }
}

/// [`Peers`] over TCP. Nobody is dialled or listened to before [`introduce`](PeerSockets::introduce).
pub struct PeerSockets {
    poll: Poll,
    events: Events,
    waker: Arc<Waker>,
    listener: TcpListener,
    /// More are to be accepted, whether or not the listener says so.
    accept_is_due: bool,
    options: PeerOptions,
    here: Option<Place>,
    links: Vec<Link>,
    strangers: VecDeque<Stranger>,
    callers: Vec<Caller>,
    names: Names,
    /// Tokens given so far.
    tokens: usize,
}

impl PeerSockets {
    /// Listens for other members; port 0 takes a free one.
    ///
    /// # Errors
    /// If the address cannot be bound.
    pub fn listen(address: SocketAddr, options: PeerOptions) -> io::Result<PeerSockets> {
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), WOKEN)?);
        let mut listener = TcpListener::bind(address)?;
        poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
        Ok(PeerSockets {
            poll,
            events: Events::with_capacity(EVENTS),
            names: Names::new(waker.clone()),
            waker,
            listener,
            accept_is_due: false,
            options,
            here: None,
            links: Vec::new(),
            strangers: VecDeque::new(),
            callers: Vec::new(),
            tokens: 0,
        })
    }

    /// The address that is listened on.
    ///
    /// # Errors
    /// Those of the system.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Says which store this member belongs to and how it is called there. If it was said otherwise before, all
    /// connections end.
    pub fn introduce(&mut self, store: u128, member: MemberId) {
        let here = Some(Place { store, member });
        if self.here == here {
            return;
        }
        self.here = here;
        self.callers.clear();
        self.links.retain(|link| link.member != member);
        self.links.iter_mut().for_each(|link| *link = Link::new(link.member, &link.address));
        self.wake();
    }

    /// True while messages for this member have a way to go.
    pub fn is_connected(&self, member: MemberId) -> bool {
        self.links.iter().any(|link| link.member == member && link.is_connected())
    }

    /// Why there is no connection to this member; `None` if there is one, or it is not known yet.
    pub fn fault(&self, member: MemberId) -> Option<PeerFault> {
        self.links.iter().find(|link| link.member == member)?.fault.clone()
    }

    /// Has the next `receive` come soon.
    fn wake(&self) {
        if let Err(error) = self.waker.wake() {
            tracing::error!("wake the sockets between members: {error}");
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
        // Before any message: what is left of a member's former connection goes when it calls again.
        self.greet(now);
        self.callers.retain_mut(|caller| match caller.read(each) {
            Ok(()) => true,
            Err(CallerFault::Socket(error)) => {
                // The link to it says why it is gone, if it is.
                tracing::debug!("member {} has hung up: {error}", caller.member);
                false
            }
            Err(fault) => {
                tracing::warn!("member {} is not heard any longer: {fault}", caller.member);
                false
            }
        });
        self.dial(now);
        for link in &mut self.links {
            link.tend(self.options.secret.as_ref(), now);
        }
        let is_ready = |channel: Option<&mut Channel>| channel.is_some_and(|channel| channel.is_ready);
        if self.callers.iter().any(|caller| caller.channel.is_ready)
            || self.links.iter_mut().any(|link| is_ready(link.channel()))
        {
            self.wake();
        }
    }

    /// Notes whose sockets are ready; true if there may be more to note.
    fn take_events(&mut self) -> bool {
        if let Err(error) = self.poll.poll(&mut self.events, Some(Duration::ZERO)) {
            let is_interrupted = error.kind() == io::ErrorKind::Interrupted;
            if !is_interrupted {
                tracing::error!("look at the sockets between members: {error}");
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
                    let links = self.links.iter_mut().filter_map(Link::channel);
                    let strangers = self.strangers.iter_mut().map(|stranger| &mut stranger.channel);
                    let callers = self.callers.iter_mut().map(|caller| &mut caller.channel);
                    if let Some(channel) = links.chain(callers).chain(strangers).find(|channel| channel.token == token)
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
        for _ in 0..STRANGERS_MAX {
            let token = self.next_token();
            let accepted = self.listener.accept();
            let wrap = |socket| self.options.accepted(socket);
            match accepted.and_then(|(socket, _)| Channel::open(socket, token, self.poll.registry(), wrap)) {
                Ok(channel) => {
                    if self.strangers.len() == STRANGERS_MAX {
                        self.strangers.pop_front();
                    }
                    self.strangers.push_back(Stranger::new(channel, now));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) => {
                    // Out of descriptors, most likely: the next turn tries again, and is not hurried.
                    tracing::warn!("accept a member: {error}");
                    self.accept_is_due = true;
                    return;
                }
            }
        }
        self.accept_is_due = true;
        self.wake();
    }

    /// Hears what strangers say, and makes callers of those who are members.
    fn greet(&mut self, now: Instant) {
        for mut stranger in std::mem::take(&mut self.strangers) {
            let callers = &mut self.callers;
            let has_room = |member| callers.len() < CALLERS_MAX || callers.iter().any(|caller| caller.member == member);
            match stranger.greet(self.here, self.options.secret.as_ref(), has_room) {
                Ok(Some(member)) => {
                    callers.retain(|caller| caller.member != member);
                    callers.push(Caller::new(member, stranger.channel));
                }
                Ok(None) if stranger.is_late(now) => tracing::debug!("a stranger said no hello in time"),
                Ok(None) => self.strangers.push_back(stranger),
                Err(fault) => tracing::debug!("a stranger was sent away: {fault}"),
            }
        }
    }

    /// Calls those who are due.
    fn dial(&mut self, now: Instant) {
        let Some(here) = self.here else { return };
        while let Some((name, addresses)) = self.names.answer() {
            let token = self.next_token();
            if let Some(link) = self.links.iter_mut().find(|link| link.is_resolving() && link.address == name) {
                link.dial(&addresses, here, &self.options, (token, self.poll.registry()), now);
            }
        }
        for place in 0..self.links.len() {
            let token = self.next_token();
            let link = &mut self.links[place];
            if !link.is_due(now) {
                continue;
            }
            if let Ok(address) = link.address.parse() {
                link.dial(&[address], here, &self.options, (token, self.poll.registry()), now);
            } else if self.names.ask(&link.address) {
                link.resolve();
            }
        }
    }
}

impl Peers for PeerSockets {
    fn set_members(&mut self, members: &[(MemberId, String)]) {
        let is_here = |member| self.here.is_some_and(|here| here.member == member);
        let others: Vec<_> = members.iter().filter(|(member, _)| !is_here(*member)).collect();
        let is_kept =
            |link: &Link| others.iter().any(|(member, address)| (*member, address) == (link.member, &link.address));
        self.links.retain(is_kept);
        for (member, address) in others {
            if self.links.iter().all(|link| link.member != *member) {
                self.links.push(Link::new(*member, address));
                self.wake();
            }
        }
    }

    fn send(&mut self, to: MemberId, message: Vec<u8>) -> bool {
        let Some(link) = self.links.iter_mut().find(|link| link.member == to) else { return false };
        let is_sent = link.send(message);
        // It had its share and there is more, which the socket will not say.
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

    fn all_read_slices(&self) -> bool {
        self.links.iter().all(|link| link.version >= handshake::VERSION_WITH_SLICES)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn who_says_no_hello_is_not_waited_for() {
        let mut sockets = PeerSockets::listen(SocketAddr::from(([127, 0, 0, 1], 0)), PeerOptions::default()).unwrap();
        let mut silent = TcpStream::connect(sockets.local_addr().unwrap()).unwrap();
        let now = Instant::now();
        while sockets.strangers.is_empty() {
            sockets.turn(now, &mut |_, _| {});
        }
        sockets.turn(now + Duration::from_millis(4_999), &mut |_, _| {});
        assert_eq!(sockets.strangers.len(), 1);
        sockets.turn(now + Duration::from_secs(5), &mut |_, _| {});
        assert_eq!((sockets.strangers.len(), silent.read(&mut [0]).unwrap()), (0, 0));
    }
}
