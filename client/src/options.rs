//! What can be set about a client.

use std::time::Duration;

use seriatim_wire::{Hello, SequencerId};

use crate::backoff::random;
use crate::clock::finite;
#[cfg(feature = "tls")]
use crate::tls::Tls;
use crate::token::Token;

/// How a client connects, waits and comes back.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// Time for one attempt to connect and say hello. Default 5 s.
    pub connect_timeout: Duration,
    /// Time for one call in all, with every attempt to connect again that it takes. Default 30 s.
    pub request_timeout: Duration,
    /// Connections that one call may lose or fail to make before it gives up, within its time. Default 16, which with
    /// the pauses between them takes some 5 s if the server refuses at once. Of a cluster each member has as many; while
    /// they have no leader nothing but the time counts.
    pub attempts_max: u32,
    /// Where several servers are known: so long one may take a connection to be made, and so long it may owe an answer and say
    /// nothing before it is asked whether it is there, and again to answer that. Then the next is tried. Default 1 s.
    pub silence_max: Duration,
    /// Calls under way at once; more are answered [`Error::QueueFull`](crate::Error::QueueFull). Default 65 536. As
    /// many ends of dropped transactions may wait besides; further ones are left to the server's deadline.
    pub calls_max: usize,
    /// Names this client to the server over all its connections, and owns its transactions. Default random. A forked
    /// process takes a random one.
    pub session: u64,
    /// The store to insist on; a server of another one is an error. Default none: the first one's is kept.
    pub store: Option<SequencerId>,
    /// Name for people, shown by the server where it lists transactions. 64 bytes count. Default empty.
    pub label: String,
    /// Shown to a server that asks for one. Default none.
    pub token: Option<Token>,
    /// Connect over TCP under TLS, to a server that these certificates vouch for. Default none: nothing is encrypted.
    #[cfg(feature = "tls")]
    pub tls: Option<Tls>,
}

impl Default for ClientOptions {
    fn default() -> ClientOptions {
        ClientOptions {
            connect_timeout: Duration::from_secs(5),
            request_timeout: Duration::from_secs(30),
            attempts_max: 16,
            silence_max: Duration::from_secs(1),
            calls_max: 1 << 16,
            session: random(),
            store: None,
            label: String::new(),
            token: None,
            #[cfg(feature = "tls")]
            tls: None,
        }
    }
}

impl ClientOptions {
    /// The same options with times that no deadline overflows with.
    pub(crate) fn with_finite_times(mut self) -> ClientOptions {
        for time in [&mut self.connect_timeout, &mut self.request_timeout, &mut self.silence_max] {
            *time = finite(*time);
        }
        self
    }

    /// The same options for a connection that owns its transactions by itself.
    pub(crate) fn with_new_session(&self) -> ClientOptions {
        ClientOptions { session: random(), ..self.clone() }
    }

    /// The hello of a connection with these options.
    pub(crate) fn hello(&self, store: Option<SequencerId>) -> Hello<'_> {
        let credentials = self.token.as_ref().map_or(&[][..], Token::bytes);
        Hello { store: self.store.or(store), label: &self.label, credentials, ..Hello::new(self.session) }
    }
}
