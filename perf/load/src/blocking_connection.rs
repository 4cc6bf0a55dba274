//! A blocking connection, for the setup before a load and the cleanup after it.

use std::io::Write;
use std::time::Duration;

use seriatim_client::{Answer, AnswerPlace, AnyAnswer, Session, Token};
use seriatim_core::feed::{FeedError, FeedReply, FeedRequest};
use seriatim_core::{BeginOptions, WritePointer};
use seriatim_wire::{ErrorReply, Hello, State};

use crate::error::Error;
use crate::socket::Socket;
use crate::target::Target;

/// Connect and read timeout.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Transactions that are begun, or ended, in one go.
const AT_ONCE: usize = 4096;

/// Queues a request about one transaction.
type Ask = fn(&mut Session, WritePointer) -> AnswerPlace;

/// A connection and its session.
#[derive(Debug)]
pub struct BlockingConnection {
    pub socket: Socket,
    pub session: Session,
}

impl BlockingConnection {
    /// Connects and completes the handshake, which provides the server's limits.
    pub fn connect(target: &Target) -> Result<BlockingConnection, Error> {
        let socket = Socket::connect(target, TIMEOUT)
            .map_err(|source| Error::Connect { address: target.address.clone(), source })?;
        socket.set_read_timeout(Some(TIMEOUT)).map_err(io_error)?;
        let credentials = target.token.as_ref().map_or(&[][..], Token::bytes);
        let session = Session::new(&Hello { label: "bench", credentials, ..Hello::new(0) });
        let mut connection = BlockingConnection { socket, session };
        connection.round_trip(&mut |_| Ok(()))?;
        Ok(connection)
    }

    /// Sends the queued requests and calls `each` with every reply.
    pub fn round_trip(&mut self, each: &mut dyn FnMut(&Answer<'_>) -> Result<(), Error>) -> Result<(), Error> {
        self.exchange(&mut |answer| if let AnyAnswer::Plain(answer) = answer { each(&answer) } else { Ok(()) })
    }

    /// Sends a request about feeds, and returns its reply.
    pub fn feed(&mut self, request: &FeedRequest) -> Result<FeedReply, Error> {
        let (refused, mut reply) = (|error: FeedError| Error::Refused(error.to_string()), None);
        self.session.feed(request).map_err(refused)?;
        self.exchange(&mut |answer| {
            if let AnyAnswer::Feed(answer) = answer {
                reply = Some(answer);
            }
            Ok(())
        })?;
        reply.ok_or(Error::Closed)?.map_err(refused)
    }

    fn exchange(&mut self, each: &mut dyn FnMut(AnyAnswer<'_>) -> Result<(), Error>) -> Result<(), Error> {
        let mut output = Vec::new();
        self.session.take_output(&mut output);
        self.socket.write_all(&output).map_err(io_error)?;
        while self.session.in_flight() > 0 {
            match self.session.next_any_answer()? {
                Some((_, AnyAnswer::Plain(Answer::Error(reply)))) => return Err(server_error(&reply)),
                Some((_, answer)) => each(answer)?,
                None => {
                    if self.session.incoming().read_from(&mut self.socket).map_err(io_error)? == 0 {
                        return Err(Error::Closed);
                    }
                }
            }
        }
        Ok(())
    }

    /// The server's counters.
    pub fn state(&mut self) -> Result<State, Error> {
        self.session.state();
        let mut state = None;
        self.round_trip(&mut |answer| {
            if let Answer::State(answer) = answer {
                state = Some(answer.clone());
            }
            Ok(())
        })?;
        state.ok_or(Error::Closed)
    }

    /// Begins `count` transactions.
    pub fn begin(&mut self, options: BeginOptions, count: u32) -> Result<Vec<WritePointer>, Error> {
        let mut begun = Vec::with_capacity(count as usize);
        let mut left = count;
        while left > 0 {
            let block = left.min(self.session.limits().block.max(1)).min(AT_ONCE as u32);
            left -= block;
            self.session.set_stores_registered(true);
            self.session.begin(options, block);
            self.round_trip(&mut |answer| match answer {
                Answer::Begun(Ok(answer)) => {
                    begun.extend(answer.block.iter());
                    Ok(())
                }
                Answer::Begun(Err(error)) => Err(Error::Refused(error.to_string())),
                _ => Ok(()),
            })?;
        }
        Ok(begun)
    }

    /// Sends a request for each transaction, pipelined, and waits for the replies.
    pub fn each(&mut self, all: &[WritePointer], ask: Ask) -> Result<(), Error> {
        for some in all.chunks(AT_ONCE) {
            for tx in some {
                ask(&mut self.session, *tx);
            }
            self.round_trip(&mut |_| Ok(()))?;
        }
        Ok(())
    }
}

fn io_error(source: std::io::Error) -> Error {
    Error::Io { what: "talk to the server", source }
}

pub(crate) fn server_error(reply: &ErrorReply<'_>) -> Error {
    Error::Server { code: reply.code, message: reply.message.to_owned() }
}
