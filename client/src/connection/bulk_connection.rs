//! A dedicated connection on which one thread keeps many requests in flight.

use std::time::Instant;

use seriatim_wire::HelloReply;

use crate::config::address::{Address, Addresses};
use crate::config::options::ClientOptions;
use crate::connection::handshake::ServerKind;
use crate::connection::route::{Patience, Route};
use crate::connection::stream::{READ_BYTES, Stream, is_timeout};
use crate::error::{Cause, Error};
use crate::protocol::session::feeds::AnyAnswer;
use crate::protocol::session::{Answer, Session};
use crate::util::fork::Creator;

/// A connection for bulk use. Queue requests on [`session`](BulkConnection::session), [`send`](BulkConnection::send)
/// them, and take the replies as they arrive.
///
/// It neither reconnects nor retries. After a lost connection every commit in flight is in doubt; resolve each with
/// [`Client::settle`](crate::Client::settle). Keep at most a few thousand requests in flight: a server that cannot send
/// its replies stops reading.
///
/// ```no_run
/// # use seriatim_client::{Answer, ClientOptions, BulkConnection};
/// # use seriatim_types::{BeginOptions, ChangeSet};
/// # fn main() -> Result<(), seriatim_client::Error> {
/// let mut bulk = BulkConnection::connect("127.0.0.1:7600", &ClientOptions::default())?;
/// let place = bulk.session().begin(BeginOptions::default(), 64);
/// while let (request, answer) = bulk.next_answer()? {
///     let Answer::Begun(Ok(begun)) = answer else { break };
///     assert_eq!(request, place.request);
///     println!("64 transactions from {} on", begun.block.first);
///     break;
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct BulkConnection {
    session: Session,
    stream: Stream,
    address: Address,
    hello: HelloReply,
    options: ClientOptions,
    output: Vec<u8>,
    input: Vec<u8>,
    creator: Creator,
    /// In a forked process: why there is no connection.
    failure: Option<Error>,
}

impl BulkConnection {
    /// Connects and completes the handshake. Given several members of a cluster, it connects to the leader.
    ///
    /// # Errors
    /// [`Error::Connect`].
    pub fn connect(addresses: impl Into<Addresses>, options: &ClientOptions) -> Result<BulkConnection, Error> {
        let options = &options.clone().with_finite_times();
        let (route, (session, stream, hello)) =
            Route::open(addresses.into(), ServerKind::Sequencer, options, Patience::of(None), true)?;
        stream
            .set_write_timeout(route.write_timeout(options))
            .and_then(|()| stream.set_read_timeout(options.connect_timeout.min(options.request_timeout)))
            .map_err(|error| route.error(error.into()))?;
        let (address, input) = (route.current().clone(), vec![0; READ_BYTES]);
        Ok(BulkConnection {
            session,
            stream,
            address,
            hello,
            options: options.clone(),
            output: Vec::new(),
            input,
            creator: Creator::default(),
            failure: None,
        })
    }

    /// In a forked process, replaces the parent's connection, unless it has requests in flight.
    fn check_process(&mut self) -> Result<(), Error> {
        if self.creator.is_other_process() && self.failure.is_none() {
            let options = ClientOptions { store: Some(self.hello.store), ..self.options.with_new_session() };
            let own = match self.session.in_flight() {
                0 => BulkConnection::connect(self.address.clone(), &options),
                _ => Err(Error::Lost(Cause::Forked)),
            };
            match own {
                Ok(own) => *self = own,
                Err(error) => self.failure = Some(error),
            }
        }
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// The server's address.
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// The server's handshake reply.
    pub fn hello(&self) -> HelloReply {
        self.hello
    }

    /// The session, for queueing requests.
    pub fn session(&mut self) -> &mut Session {
        // `send` reports a failure.
        let _ = self.check_process();
        &mut self.session
    }

    /// Sends the queued requests.
    ///
    /// # Errors
    /// [`Error::Lost`].
    pub fn send(&mut self) -> Result<(), Error> {
        self.check_process()?;
        if self.session.has_output() {
            self.session.take_output(&mut self.output);
            self.stream.write_all(&mut self.output).map_err(|error| Error::Lost(error.into()))?;
        }
        Ok(())
    }

    /// Sends the queued requests and waits for the next reply to any request.
    ///
    /// # Errors
    /// [`Error::Lost`], or [`Error::TimedOut`] after [`ClientOptions::request_timeout`].
    pub fn next_answer(&mut self) -> Result<(u64, Answer<'_>), Error> {
        self.send()?;
        self.wait()?;
        self.take_answer()?.ok_or(Error::Lost(Cause::Closed))
    }

    /// As [`BulkConnection::next_answer`], for a connection that also uses feeds.
    ///
    /// # Errors
    /// As [`BulkConnection::next_answer`].
    pub fn next_any_answer(&mut self) -> Result<(u64, AnyAnswer<'_>), Error> {
        self.send()?;
        self.wait()?;
        self.take_any_answer()?.ok_or(Error::Lost(Cause::Closed))
    }

    /// The next reply if it has been received. Neither sends nor waits.
    ///
    /// # Errors
    /// [`Error::Lost`].
    pub fn take_answer(&mut self) -> Result<Option<(u64, Answer<'_>)>, Error> {
        self.check_process()?;
        self.session.next_answer().map_err(|error| Error::Lost(error.into()))
    }

    /// As [`BulkConnection::take_answer`], for a connection that also uses feeds.
    ///
    /// # Errors
    /// [`Error::Lost`].
    pub fn take_any_answer(&mut self) -> Result<Option<(u64, AnyAnswer<'_>)>, Error> {
        self.check_process()?;
        self.session.next_any_answer().map_err(|error| Error::Lost(error.into()))
    }

    fn wait(&mut self) -> Result<(), Error> {
        let deadline = Instant::now() + self.options.request_timeout;
        while !self.session.has_answer() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(Error::TimedOut { after: self.options.request_timeout, sent: true });
            }
            match self.stream.read(&mut self.input) {
                Ok(0) => return Err(Error::Lost(Cause::Closed)),
                Ok(count) => self.session.receive(&self.input[..count]),
                Err(error) if is_timeout(&error) || error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(error) => return Err(Error::Lost(error.into())),
            }
        }
        Ok(())
    }
}
