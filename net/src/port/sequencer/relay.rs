//! Passes the sequencer's protocol on to a sequencer that is a server or a cluster.
//!
//! Each client gets a connection of its own to the leader, its *upstream*, with the table server's credentials and the
//! client's session. The two connections end together. The sequencer therefore sees what it would see of a direct client,
//! and the client handles a lost leader as it handles any lost connection: it connects again, and settles its commits.
//!
//! The frames are passed on unchanged, except for two errors: a redirect loses its address, which the client may be
//! unable to reach and has no token for, and a refusal of the table server's token says whose token that is.
//!
//! An upstream is a blocking socket, with one thread that connects and writes and another that reads. Both exchange
//! whole frames with the loop through short queues, so a slow side holds the other back.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SyncSender, TryRecvError, TrySendError};
use std::thread;
use std::time::Duration;

use mio::Waker;
use rustc_hash::FxHashMap;
use seriatim_wire::{BODY_BYTES_MAX, ErrorCode, ErrorReply, Features, Frame, FrameBuffer, HelloReply, Op, Reply};

use super::responder::{Greeting, Responder, deny_malformed, end_with};
use crate::transport::connection::{Connection, Phase};
use crate::transport::network::ConnectionId;
use crate::transport::table::ConnectionTable;

/// The pieces that may wait in each direction. A piece has the frames of one read, or one large frame.
const QUEUED_MAX: usize = 2;
/// The size of a read from an upstream.
const READ_BYTES: usize = 64 << 10;

/// A connection to the sequencer whose hello is answered. One thread may read while another writes.
pub trait Upstream: Send + Sync {
    /// The sequencer's reply to the hello.
    fn hello(&self) -> (HelloReply, Features);

    /// Waits for bytes. Returns 0 at the end of the connection.
    fn read(&self, into: &mut [u8]) -> io::Result<usize>;

    /// Sends whole frames.
    fn write(&self, frames: Vec<u8>) -> io::Result<()>;

    /// Ends the connection, and wakes a thread that waits in [`Upstream::read`].
    fn shut_down(&self);
}

/// Connects to the sequencer for a client's session and label, or says why that has failed. The third argument is the client's
/// wish for a lasting session.
pub type ConnectUpstream = Arc<dyn Fn(u64, &str, bool) -> Result<Box<dyn Upstream>, String> + Send + Sync>;

/// The relayed connections.
pub(super) struct Relay {
    connect: ConnectUpstream,
    waker: Arc<Waker>,
    body_bytes_max: u32,
    tunnels: FxHashMap<ConnectionId, Tunnel>,
}

/// The loop's end of one relayed connection. Dropping it ends the upstream.
struct Tunnel {
    requests: SyncSender<Vec<u8>>,
    /// Requests that have found their queue full.
    unqueued: Option<Vec<u8>>,
    replies: Receiver<Vec<u8>>,
}

/// The other end, which belongs to the threads of the upstream.
struct FarEnd {
    requests: Receiver<Vec<u8>>,
    replies: SyncSender<Vec<u8>>,
    waker: Arc<Waker>,
    body_bytes_max: u32,
}

impl Relay {
    pub fn new(connect: ConnectUpstream, waker: Arc<Waker>, body_bytes_max: u32) -> Relay {
        Relay { connect, waker, body_bytes_max, tunnels: FxHashMap::default() }
    }
}

impl Responder for Relay {
    fn open(&mut self, connection: &mut Connection, greeting: Greeting) {
        let (request_sender, request_receiver) = mpsc::sync_channel(QUEUED_MAX);
        let (reply_sender, reply_receiver) = mpsc::sync_channel(QUEUED_MAX);
        let far_end = FarEnd {
            requests: request_receiver,
            replies: reply_sender,
            waker: Arc::clone(&self.waker),
            body_bytes_max: self.body_bytes_max,
        };
        let (connect, waker, hello) = (Arc::clone(&self.connect), Arc::clone(&self.waker), greeting.request);
        let relay = move || {
            far_end.relay(&connect, &greeting);
            drop(waker.wake());
        };
        match thread::Builder::new().name("relay-write".to_owned()).spawn(relay) {
            Ok(_) => {
                let tunnel = Tunnel { requests: request_sender, unqueued: None, replies: reply_receiver };
                self.tunnels.insert(connection.id, tunnel);
            }
            Err(error) => {
                let message = format!("the table server cannot start a thread: {error}; connect again");
                end_with(connection, hello, ErrorReply::new(ErrorCode::ShuttingDown, &message));
            }
        }
    }

    fn respond(&mut self, connections: &mut ConnectionTable) -> Option<Duration> {
        for connection in connections.values_mut() {
            let Some(tunnel) = self.tunnels.get_mut(&connection.id) else { continue };
            tunnel.take_replies(connection);
            tunnel.pass_requests(connection);
            if connection.phase == Phase::Ending {
                self.tunnels.remove(&connection.id);
            }
        }
        // The threads of the upstreams wake the loop.
        None
    }
}

impl Tunnel {
    fn take_replies(&mut self, connection: &mut Connection) {
        while connection.may_read() {
            match self.replies.try_recv() {
                Ok(frames) => connection.output.extend_from_slice(&frames),
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Disconnected) => connection.phase = Phase::Ending,
            }
        }
    }

    fn pass_requests(&mut self, connection: &mut Connection) {
        while connection.may_read()
            && let Some(frames) = self.unqueued.take().or_else(|| take_frames(connection))
        {
            // If the upstream has ended, its last replies are still to come, and then the connection ends.
            if let Err(TrySendError::Full(frames)) = self.requests.try_send(frames) {
                self.unqueued = Some(frames);
                return;
            }
        }
    }
}

/// Removes the complete frames from the input of a connection. An invalid header ends the connection.
fn take_frames(connection: &mut Connection) -> Option<Vec<u8>> {
    let mut frames = connection.input.frames();
    let invalid = loop {
        match frames.next() {
            Ok(Some(_)) => {}
            Ok(None) => break None,
            Err(error) => break Some(error),
        }
    };
    let length = frames.taken();
    if length == 0 {
        deny_malformed(connection, 0, &invalid?);
        return None;
    }
    let taken = connection.input.bytes()[..length].to_vec();
    connection.input.consume(length);
    connection.input.release();
    Some(taken)
}

impl FarEnd {
    /// Connects, answers the hello, and then passes frames in both directions until either side ends.
    fn relay(self, connect: &ConnectUpstream, greeting: &Greeting) {
        let FarEnd { requests, replies, waker, body_bytes_max } = self;
        let mut answer = Vec::new();
        let upstream = match connect(greeting.session, &greeting.label, greeting.is_lasting) {
            Ok(upstream) => upstream,
            Err(why) => {
                let message = format!("the table server cannot reach its sequencer: {why}");
                ErrorReply::new(ErrorCode::ShuttingDown, &message).encode(&mut answer, greeting.request);
                return drop(replies.send(answer));
            }
        };
        let (mut hello, features) = upstream.hello();
        hello.limits.body_bytes = hello.limits.body_bytes.min(body_bytes_max);
        hello.encode_with(&mut answer, greeting.request, Features(features.0 | Features::VIA_TABLES.0));
        drop(replies.send(answer));
        drop(waker.wake());
        let (upstream, waker) = (&*upstream, &*waker);
        thread::scope(|scope| {
            let read = move || {
                pass_replies(upstream, &replies, waker);
                // The loop learns of the end from the closed queue, so the queue closes before the wake-up.
                drop(replies);
                drop(waker.wake());
            };
            if thread::Builder::new().name("relay-read".to_owned()).spawn_scoped(scope, read).is_ok() {
                for frames in requests {
                    // The queue has room again.
                    drop(waker.wake());
                    if upstream.write(frames).is_err() {
                        break;
                    }
                }
            }
            upstream.shut_down();
        });
    }
}

/// Queues the frames that the sequencer sends, until either side ends.
fn pass_replies(upstream: &dyn Upstream, replies: &SyncSender<Vec<u8>>, waker: &Waker) {
    let mut input = FrameBuffer::new(BODY_BYTES_MAX);
    let mut bytes = vec![0; READ_BYTES];
    loop {
        match upstream.read(&mut bytes) {
            Ok(count @ 1..) => input.extend(&bytes[..count]),
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Ok(_) | Err(_) => return,
        }
        let mut output = Vec::new();
        let mut frames = input.frames();
        let mut length = 0;
        loop {
            let Ok(next) = frames.next() else { return };
            let Some(frame) = next else { break };
            if !rewrite_error(&frame, &mut output) {
                output.extend_from_slice(&input.bytes()[length..frames.taken()]);
            }
            length = frames.taken();
        }
        input.consume(length);
        if length > 0 && (replies.send(output).is_err() || waker.wake().is_err()) {
            return;
        }
    }
}

/// If a frame is an error that would mislead the client of a table server, appends another instead and returns true.
fn rewrite_error(frame: &Frame<'_>, output: &mut Vec<u8>) -> bool {
    if frame.op != Op::ERROR {
        return false;
    }
    let Ok(Reply::Error(error)) = Reply::decode(frame) else { return false };
    let message = match error.code {
        ErrorCode::NotLeader => "",
        ErrorCode::Unauthorized => {
            "the table server's own token for its sequencer is not an admin's: give `seriatim tables serve` one with \
             --token-file, or give this command the sequencer's address"
        }
        _ => return false,
    };
    ErrorReply { message, ..error }.encode(output, frame.id);
    true
}
