//! Client options.

use std::net::SocketAddr;
use std::time::Duration;

use seriatim_wire::{Hello, SequencerId};

#[cfg(feature = "tls")]
use crate::config::tls::Tls;
use crate::config::token::Token;
use crate::util::clock::finite;
use crate::util::random::random;

/// Timeouts, limits, identity and credentials of a client.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// Time limit for a connect to one server, including the handshake but not the name lookup. Default 5 s.
    pub connect_timeout: Duration,
    /// Time limit for one call, including reconnects. Default 30 s.
    pub request_timeout: Duration,
    /// The maximum number of lost connections and failed rounds of connects for one call; each further address allows one
    /// more. Default 20, which takes about 6 s if nothing listens. While a cluster has no leader or a name lookup is slow,
    /// and with `u32::MAX`, only the timeout applies.
    pub attempts_max: u32,
    /// With several servers: the first time limit for a connect, that for silence while a reply is due, and for the ping that
    /// follows such silence. Then the client tries the next server. While transactions are open, any sequencer is pinged after
    /// such silence, and the client reconnects to its only sequencer after 4 s without a reply. Default 1 s. With more, the client
    /// stays with that sequencer until a request times out, and a transaction that outlives its sequencer's run ends only by its
    /// timeout if this client has crashed.
    pub silence_max: Duration,
    /// The maximum number of calls in flight; more fail with [`Error::QueueFull`](crate::Error::QueueFull). Default 65
    /// 536. It also limits the queue of dropped transactions; those over the limit expire at their deadline.
    pub calls_max: usize,
    /// The session ID, which identifies the client across connections and owns its transactions. Default random. A
    /// forked process takes a new random ID.
    pub session: u64,
    /// The sequencer ID that the server must have. Default none: that of the first connection.
    pub store: Option<SequencerId>,
    /// A name for this client in transaction lists and conflict errors, cut to 64 bytes. Default empty.
    pub label: String,
    /// The authentication token. Default none.
    pub token: Option<Token>,
    /// Enables TLS on TCP connections, with these trusted certificates. Default none: no encryption.
    #[cfg(feature = "tls")]
    pub tls: Option<Tls>,
    /// Lets the client send its token without TLS to an address that is not loopback, where anyone on the path can read it.
    /// Default false: such an address is refused with [`Cause::TokenInPlainText`](crate::Cause::TokenInPlainText).
    pub trust_network: bool,
}

/// A client asks for a lasting session only if it pings after this much silence at most. It then gives a silent sequencer up
/// within the 6 s that the protocol allows.
pub(crate) const LASTING_SILENCE_MAX: Duration = Duration::from_secs(1);

impl Default for ClientOptions {
    fn default() -> ClientOptions {
        ClientOptions {
            connect_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(30),
            attempts_max: 20,
            silence_max: Duration::from_secs(1),
            calls_max: 1 << 16,
            session: random(),
            store: None,
            label: String::new(),
            token: None,
            #[cfg(feature = "tls")]
            tls: None,
            trust_network: false,
        }
    }
}

impl ClientOptions {
    /// Caps the timeouts so that deadlines cannot overflow.
    pub(crate) fn with_finite_times(mut self) -> ClientOptions {
        for time in [&mut self.connect_timeout, &mut self.request_timeout, &mut self.silence_max] {
            *time = finite(*time);
        }
        self
    }

    /// A copy with a new session ID.
    pub(crate) fn with_new_session(&self) -> ClientOptions {
        ClientOptions { session: random(), ..self.clone() }
    }

    /// Whether a connection to `socket` would carry the token in plain text beyond loopback, which the program has not
    /// allowed.
    pub(crate) fn would_expose_token(&self, socket: SocketAddr) -> bool {
        #[cfg(feature = "tls")]
        if self.tls.is_some() {
            return false;
        }
        self.token.is_some() && !self.trust_network && !socket.ip().to_canonical().is_loopback()
    }

    /// The hello of a connection with these options.
    pub(crate) fn hello(&self, store: Option<SequencerId>) -> Hello<'_> {
        let credentials = self.token.as_ref().map_or(&[][..], Token::bytes);
        Hello { store: self.store.or(store), label: &self.label, credentials, ..Hello::new(self.session) }
    }
}
