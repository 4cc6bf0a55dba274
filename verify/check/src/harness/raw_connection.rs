//! Raw connections, for sending arbitrary bytes without the client library.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use seriatim_wire::{BODY_BYTES_MAX, ErrorCode, FrameBuffer, Hello, Op, Reply};

/// The bytes of a hello.
pub fn hello() -> Vec<u8> {
    let mut hello = Vec::new();
    Hello::new(0).encode(&mut hello, 1);
    hello
}

/// Opens `count` connections and completes their handshakes.
pub fn connect(address: &str, count: u32) -> io::Result<Vec<TcpStream>> {
    let hello = hello();
    let say_hello = |_| {
        let mut stream = TcpStream::connect(address)?;
        stream.write_all(&hello)?;
        Ok(stream)
    };
    let mut streams = (0..count).map(say_hello).collect::<io::Result<Vec<_>>>()?;
    streams.iter_mut().try_for_each(|stream| skip_replies(stream, 1))?;
    Ok(streams)
}

/// Waits for `count` replies, and discards them.
pub fn skip_replies(stream: &mut TcpStream, count: u32) -> io::Result<()> {
    let mut input = FrameBuffer::new(BODY_BYTES_MAX);
    for _ in 0..count {
        while input.next_frame().map_err(io::Error::other)?.is_none() {
            if input.read_from(stream)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
    Ok(())
}

/// The replies received before a connection closed.
#[derive(Debug, Default)]
pub struct Received {
    /// Errors, in order.
    pub errors: Vec<ErrorCode>,
    /// Number of other replies, including that to the hello.
    pub replies: u32,
    /// False if the read timed out first.
    pub is_closed: bool,
}

/// Reads until the server closes the connection or the read times out.
pub fn read_until_closed(stream: &mut impl Read) -> io::Result<Received> {
    let (mut received, mut input) = (Received::default(), FrameBuffer::new(BODY_BYTES_MAX));
    loop {
        match input.read_from(stream) {
            Ok(0) => break,
            Ok(_) => {}
            Err(error) if matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe) => break,
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                return Ok(received);
            }
            Err(error) => return Err(error),
        }
        while let Some(frame) = input.next_frame().map_err(io::Error::other)? {
            if frame.op != Op::ERROR {
                received.replies += 1;
            } else if let Reply::Error(error) = Reply::decode(&frame).map_err(io::Error::other)? {
                received.errors.push(error.code);
            }
        }
    }
    received.is_closed = true;
    Ok(received)
}
