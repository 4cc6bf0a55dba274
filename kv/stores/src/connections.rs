//! Requests on the pooled connections of a store, and the rules for repeating them.
//!
//! A *put* is a write that must reach at most one primary, such as the replacement of a header. A put whose reply is
//! lost is never repeated, because its first copy may still be waiting in a proxy or for a lock. So stale connections
//! are detected before a put is sent. A late copy of any other request does no harm, so those may be repeated.
//!
//! If a pooled connection stays silent, a firewall may have dropped it although the server is healthy. So a read that
//! times out gets one more attempt, on a new connection.

use std::io;
use std::time::{Duration, Instant};

use seriatim_core::text::with_causes;

use super::partitions::Step;
use super::pool::Pool;
use super::socket::TIMEOUT;
use crate::{BoxError, StoreError};

/// A connection that was idle for longer than this is pinged before it carries a put. A firewall or a reboot may have
/// ended the connection silently, and a put cannot be repeated.
const IDLE_MAX: Duration = Duration::from_secs(1);
/// A put is refused if it cannot be sent within this time after the call, however long name lookups and connects took.
const SEND_WITHIN: Duration = Duration::from_secs(30);

/// A connection to a server.
pub(super) trait Connection: Sized {
    /// Returns false if the connection is known to be lost. A driver may return true without looking at the socket if
    /// `request` is a read, because a failed read can be repeated on a new connection.
    fn is_open(&mut self, request: Request) -> bool;

    /// Makes a round trip that changes nothing.
    fn ping(&mut self) -> Result<(), Failure>;

    /// True if this attempt to connect failed only because the server has reached its limit of connections.
    fn is_crowded(_: &Failure) -> bool {
        false
    }
}

/// The class of a request, which decides whether the request may be sent again after a failure.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Request {
    /// A request that changes nothing.
    Read,
    /// A removal, or any other write that does no harm if it runs twice or late.
    Remove,
    /// A write that must not be sent again once it may have reached the server. The time is when the store was called,
    /// from which [`SEND_WITHIN`] counts.
    Put(Instant),
}

impl Request {
    /// The class of the request that applies these steps.
    pub fn applying(steps: &[Step<'_>]) -> Request {
        if steps.iter().any(Step::is_mark) { Request::Put(Instant::now()) } else { Request::Remove }
    }
}

/// The effect of a failed request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    /// The server did nothing, and the connection is usable.
    Refused,
    /// The server did nothing. A new connection may reach a server that serves the request.
    Unavailable,
    /// The server may have executed the request, or may still execute it later.
    Lost,
    /// The server may have executed the request, or may still execute it, and another attempt is pointless. The
    /// exception is a read on a pooled connection, which is tried once more on a new connection.
    TimedOut,
}

/// A failed request.
#[derive(Debug)]
pub(super) struct Failure {
    pub fault: Fault,
    pub source: BoxError,
}

impl Failure {
    pub fn new(fault: Fault, source: impl Into<BoxError>) -> Failure {
        Failure { fault, source: source.into() }
    }

    pub fn unavailable(source: impl Into<BoxError>) -> Failure {
        Failure::new(Fault::Unavailable, source)
    }

    /// The failure to connect after all addresses of a store were tried. `unsuitable` is the last failure of a server
    /// that answered but cannot be used, and `unreachable` that of a server that did not answer. Either server could be
    /// the intended primary, so the message reports both.
    pub fn of_addresses(unsuitable: Option<Failure>, unreachable: Option<Failure>) -> Failure {
        match (unsuitable, unreachable) {
            (Some(unsuitable), Some(unreachable)) => Failure::unavailable(format!(
                "no address leads to a usable primary: one does not answer ({}), and another was refused ({})",
                with_causes(unreachable.source.as_ref()),
                with_causes(unsuitable.source.as_ref())
            )),
            (unsuitable, unreachable) => {
                unsuitable.or(unreachable).unwrap_or_else(|| Failure::unavailable("invalid address: it names no host"))
            }
        }
    }

    /// The failure of a caller that has waited in vain for a connection of the pool.
    pub fn no_turn() -> Failure {
        Failure::unavailable(format!("the server answered on none of the store's connections within {TIMEOUT:?}"))
    }

    pub fn timed_out() -> Failure {
        Failure::new(Fault::TimedOut, format!("the server did not answer within {TIMEOUT:?}"))
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => Failure::timed_out(),
            _ => Failure::new(Fault::Lost, error),
        }
    }
}

/// A pool of connections to one server, together with the function that opens a new connection.
pub(super) struct Connections<C: Connection> {
    connect: Box<dyn Fn() -> Result<C, Failure> + Send + Sync>,
    pool: Pool<C>,
}

impl<C: Connection> Connections<C> {
    /// Creates a pool that starts with the open connection `first`, and keeps at most `spare_max` idle connections.
    pub fn new(
        spare_max: usize,
        first: C,
        connect: impl Fn() -> Result<C, Failure> + Send + Sync + 'static,
    ) -> Connections<C> {
        let pool = Connections::unopened(spare_max, connect);
        pool.keep(first);
        pool
    }

    /// Limits the pool to `limit` connections, which stay open while they are needed. Further callers wait in order. A
    /// request must therefore not start a second request while it holds a connection, or it could wait for itself. Only
    /// [`Connections::ask`] observes the limit.
    pub fn limited(mut self, limit: usize) -> Connections<C> {
        self.pool.limit = Some(limit);
        self
    }

    /// A pool that connects at its first use.
    pub fn unopened(spare_max: usize, connect: impl Fn() -> Result<C, Failure> + Send + Sync + 'static) -> Self {
        Connections { connect: Box::new(connect), pool: Pool::new(spare_max) }
    }

    /// Takes an idle connection or opens a new connection, for a caller that talks to several servers at once.
    /// Afterwards the caller returns the connection with `keep`, or calls `clear` if the connection has failed.
    #[cfg(feature = "redis")]
    pub fn take(&self, request: Request) -> Result<C, Failure> {
        self.take_usable(request).map_or_else(&self.connect, Ok)
    }

    /// Runs `ask` on a pooled connection, or on a new connection if none is idle. If a pooled connection fails and the
    /// request is safe to repeat, runs `ask` once more on a new connection.
    pub fn ask<T>(
        &self,
        action: &'static str,
        request: Request,
        ask: impl Fn(&mut C) -> Result<T, Failure>,
    ) -> Result<T, StoreError> {
        let failed = |in_doubt, Failure { source, .. }| {
            if in_doubt { StoreError::doubtful(action, source) } else { StoreError::refused(action, source) }
        };
        let is_put = matches!(request, Request::Put(_));
        let wait = |in_doubt| self.pool.lease(TIMEOUT).ok_or_else(|| failed(in_doubt, Failure::no_turn()));
        // This becomes true once an attempt may have taken effect on the server.
        let mut in_doubt = false;
        let mut lease = wait(in_doubt)?;
        let mut pooled = self.take_usable(request);
        loop {
            let is_new = pooled.is_none();
            let mut connection = match pooled.take().map_or_else(&self.connect, Ok) {
                // The server accepts no more connections, so the caller queues for a connection that the pool has
                // already.
                Err(failure) if C::is_crowded(&failure) && lease.lower_limit() => {
                    drop(lease);
                    lease = wait(in_doubt)?;
                    pooled = self.take_usable(request);
                    continue;
                }
                connection => connection.map_err(|failure| failed(in_doubt, failure))?,
            };
            let answer = match request {
                Request::Put(called) if called.elapsed() >= SEND_WITHIN => {
                    Err(Failure::new(Fault::Refused, format!("the write could not be sent within {SEND_WITHIN:?}")))
                }
                _ => ask(&mut connection),
            };
            let failure = match answer {
                Err(failure) if failure.fault != Fault::Refused => failure,
                answer => {
                    self.keep(connection);
                    return answer.map_err(|failure| failed(in_doubt, failure));
                }
            };
            drop(connection);
            // The idle connections lead to the same server as the connection that failed, so they are closed too.
            self.clear();
            in_doubt |= failure.fault != Fault::Unavailable;
            let is_pointless = failure.fault == Fault::TimedOut && request != Request::Read;
            if is_new || is_pointless || (is_put && in_doubt) {
                return Err(failed(in_doubt, failure));
            }
        }
    }

    /// Takes an idle connection that is still open, and closes the dead connections that it meets. Before a put, a
    /// connection that was idle for long must also answer a ping.
    pub fn take_usable(&self, request: Request) -> Option<C> {
        let is_put = matches!(request, Request::Put(_));
        let mut idle = loop {
            let mut candidate = self.pool.take()?;
            if candidate.connection.is_open(request) {
                break candidate;
            }
        };
        if is_put && idle.since.elapsed() > IDLE_MAX && idle.connection.ping().is_err() {
            self.clear();
            return None;
        }
        Some(idle.connection)
    }

    pub fn clear(&self) {
        self.pool.clear();
    }

    pub fn keep(&self, connection: C) {
        self.pool.keep(connection);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;

    use super::*;

    /// A fake connection whose pings always fail. Only the pool's first connection holds `Some`, so a test can tell it
    /// from the connections that are opened later.
    struct Fake(Option<Arc<()>>);

    impl Connection for Fake {
        fn is_open(&mut self, _: Request) -> bool {
            true
        }

        fn ping(&mut self) -> Result<(), Failure> {
            Err(Failure::timed_out())
        }
    }

    fn pool(first: &Arc<()>) -> Connections<Fake> {
        Connections::new(2, Fake(Some(first.clone())), || Ok(Fake(None)))
    }

    fn puts_on_new_connection(pool: &Connections<Fake>) -> bool {
        pool.ask("put", Request::Put(Instant::now()), |fake| Ok(fake.0.is_none())).unwrap()
    }

    #[test]
    fn requests_are_repeated_only_where_that_is_safe() {
        let put = Request::Put(Instant::now());
        for (request, faults, is_definite) in [
            (put, &[Fault::Lost][..], false),
            (put, &[Fault::Refused], true),
            (put, &[Fault::Unavailable, Fault::Unavailable], true),
            (put, &[Fault::Unavailable, Fault::Lost], false),
            (Request::Put(Instant::now() - SEND_WITHIN), &[], true),
            (Request::Remove, &[Fault::Lost, Fault::Refused], false),
            (Request::Remove, &[Fault::TimedOut], false),
            (Request::Read, &[Fault::TimedOut, Fault::TimedOut], false),
        ] {
            let sent = Cell::new(0);
            let fail = |_: &mut Fake| Err::<(), _>(Failure::new(faults[sent.replace(sent.get() + 1)], "injected"));
            let error = pool(&Arc::default()).ask("test", request, fail).unwrap_err();
            assert_eq!((sent.get(), error.is_definite()), (faults.len(), is_definite), "{request:?} {faults:?}");
        }
    }

    #[test]
    fn idle_connection_is_pinged_before_a_put() {
        let pool = pool(&Arc::default());
        pool.pool.age(2 * IDLE_MAX);
        assert!(puts_on_new_connection(&pool));
    }
}
