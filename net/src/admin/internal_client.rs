//! An in-process protocol client through which the admin port queries the pipeline.
//!
//! An HTTP request therefore gets the same replies and authorization as a client with the same token, and the pipeline
//! has a single entry point.

use std::io;
use std::time::Duration;

use hyper::StatusCode;
use seriatim_wire::{BODY_BYTES_MAX, ErrorCode, FLAG_MORE, FrameBuffer, Hello, Op, Reply, request};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::{Mutex, MutexGuard};

use crate::pipeline::InternalAccess;

/// Timeout for a reply from the pipeline: 5 s.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// A failed request: HTTP status and message.
#[derive(Debug)]
pub(super) struct Refused(pub StatusCode, pub String);

impl From<io::Error> for Refused {
    fn from(error: io::Error) -> Refused {
        Refused(StatusCode::SERVICE_UNAVAILABLE, format!("query the pipeline: {error}"))
    }
}

/// A connection that has completed the hello.
pub(super) struct InternalClient<'t> {
    /// Allows one internal connection at a time: each uses two descriptors that clients may need.
    _turn: MutexGuard<'t, ()>,
    stream: UnixStream,
    input: FrameBuffer,
    asked: u64,
}

impl<'t> InternalClient<'t> {
    /// Connects with `token`, or without one as the process itself, which has the role admin.
    pub async fn connect(
        internal: &InternalAccess,
        turn: &'t Mutex<()>,
        token: Option<&str>,
    ) -> Result<InternalClient<'t>, Refused> {
        let turn = turn.lock().await;
        let stream = internal.connector.enter()?;
        stream.set_nonblocking(true)?;
        let input = FrameBuffer::new(BODY_BYTES_MAX);
        let mut client = InternalClient { _turn: turn, stream: UnixStream::from_std(stream)?, input, asked: 0 };
        let credentials = token.map_or(internal.secret.as_slice(), str::as_bytes);
        let hello = Hello { credentials, label: "admin port", ..Hello::new(0) };
        client.ask(|out, id| hello.encode(out, id), |_| ()).await?;
        Ok(client)
    }

    /// Sends a request and reads its answer.
    pub async fn ask<T>(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>, u64),
        read: impl FnOnce(Reply<'_>) -> T,
    ) -> Result<T, Refused> {
        self.asked += 1;
        let mut out = Vec::new();
        write(&mut out, self.asked);
        let answered = tokio::time::timeout(ANSWER_WITHIN, async {
            self.stream.write_all(&out).await?;
            self.answer().await
        });
        let late =
            |_| Refused(StatusCode::GATEWAY_TIMEOUT, format!("the pipeline did not answer within {ANSWER_WITHIN:?}"));
        let (op, body) = answered.await.map_err(late)??;
        match Reply::decode_body(op, &body) {
            Ok(Reply::Error(error)) => Err(Refused(status_of(error.code), error.message.to_owned())),
            Ok(reply) => Ok(read(reply)),
            Err(error) => Err(Refused(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())),
        }
    }

    /// The next reply, put together from its frames.
    async fn answer(&mut self) -> io::Result<(u8, Vec<u8>)> {
        let mut body = Vec::new();
        loop {
            while let Some(frame) = self.input.next_frame().map_err(io::Error::other)? {
                body.extend_from_slice(frame.body);
                if frame.flags & FLAG_MORE == 0 {
                    return Ok((frame.op, body));
                }
            }
            match self.stream.read(self.input.room()).await? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => self.input.filled(count),
            }
        }
    }

    /// Begins and commits an empty transaction, which meets the same obstacles as a client's.
    pub async fn commit_empty(&mut self) -> Result<(), Refused> {
        // A deferred transaction leaves nothing behind if the probe is interrupted.
        let options = seriatim_core::BeginOptions { deferred: true, ..Default::default() };
        let begin = request::BeginRequest { options, count: 1, base: None, label: None };
        let begun = self.ask(
            |out, id| request::begin(out, id, &begin),
            |reply| match reply {
                Reply::Begin(Ok((block, _))) => Ok(block.first),
                Reply::Begin(Err(error)) => Err(error.to_string()),
                other => Err(unexpected(&other)),
            },
        );
        let tx = begun.await?.map_err(unavailable)?;
        let nothing = seriatim_core::ChangeSet::default();
        let committed = self.ask(
            |out, id| request::commit(out, id, [(tx, &nothing)]),
            |reply| match reply {
                Reply::Commit(mut outcomes) => {
                    outcomes.next().map_or(Ok(()), |outcome| outcome.map(drop).map_err(|error| error.to_string()))
                }
                other => Err(unexpected(&other)),
            },
        );
        committed.await?.map_err(unavailable)
    }

    /// Invalidates a transaction and returns its resulting status.
    pub async fn invalidate(&mut self, tx: seriatim_core::WritePointer) -> Result<seriatim_core::Status, Refused> {
        self.ask(|out, id| request::pointers(out, Op::Invalidate, id, [tx]), |_| ()).await?;
        let status = self.ask(
            |out, id| request::pointers(out, Op::Status, id, [tx]),
            |reply| match reply {
                Reply::Status(mut statuses) => statuses.next().ok_or_else(|| "the reply contains no status".to_owned()),
                other => Err(unexpected(&other)),
            },
        );
        status.await?.map_err(unavailable)
    }
}

pub(super) fn unexpected(reply: &Reply<'_>) -> String {
    format!("unexpected reply from the pipeline: {reply:?}")
}

pub(super) fn unavailable(why: String) -> Refused {
    Refused(StatusCode::SERVICE_UNAVAILABLE, why)
}

fn status_of(code: ErrorCode) -> StatusCode {
    match code {
        ErrorCode::Unauthorized => StatusCode::UNAUTHORIZED,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}
