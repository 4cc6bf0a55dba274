//! Reads the replies of RESP2, the protocol that a connection speaks unless it asks for another.
//!
//! The general parser of the `redis` crate would take more than a third of a transaction's instructions. So this file
//! parses the replies itself, and passes only error replies to that parser.

use std::io::{self, BufRead, Read};

use redis::Value;

use crate::store::connections::{Failure, Fault};

const LINE_BYTES_MAX: u64 = 64 << 10;
/// The deepest nesting of arrays that a reply may have. No command of this driver gets a deeper reply, and the limit
/// protects the stack from a faulty server.
const DEPTH_MAX: usize = 8;
/// The most bytes that are reserved for a string or an array before its content has arrived. A faulty server could
/// announce a huge length.
const RESERVED_MAX: usize = 64 << 10;

/// Reads one reply. `line` is scratch space.
pub(super) fn read(from: &mut impl BufRead, line: &mut Vec<u8>) -> Result<Value, Failure> {
    read_nested(from, line, 0)
}

fn read_nested(from: &mut impl BufRead, line: &mut Vec<u8>, depth: usize) -> Result<Value, Failure> {
    let malformed = || Failure::new(Fault::Lost, "the server's reply is not in the Redis protocol");
    let closed = || Failure::from(io::Error::from(io::ErrorKind::UnexpectedEof));
    line.clear();
    from.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', line)?;
    let [kind, text @ .., b'\r', b'\n'] = &line[..] else {
        return Err(if line.ends_with(b"\n") || line.len() as u64 == LINE_BYTES_MAX { malformed() } else { closed() });
    };
    let number = || str::from_utf8(text).ok().and_then(|text| text.parse::<i64>().ok()).ok_or_else(malformed);
    match kind {
        b'+' if text == b"OK" => Ok(Value::Okay),
        b'+' => Ok(Value::SimpleString(String::from_utf8_lossy(text).into_owned())),
        b'-' => Ok(redis::parse_redis_value(line)?),
        b':' => number().map(Value::Int),
        b'$' => {
            let Ok(len) = usize::try_from(number()?) else { return Ok(Value::Nil) };
            if let Some((bytes, b"\r\n")) = from.fill_buf()?.get(..len + 2).map(|all| all.split_at(len)) {
                let bytes = bytes.to_vec();
                from.consume(len + 2);
                return Ok(Value::BulkString(bytes));
            }
            let mut bytes = Vec::with_capacity(len.min(RESERVED_MAX) + 2);
            if from.by_ref().take(len as u64 + 2).read_to_end(&mut bytes)? < len + 2 {
                return Err(closed());
            }
            let is_ended = bytes.drain(len..).eq(*b"\r\n");
            if is_ended { Ok(Value::BulkString(bytes)) } else { Err(malformed()) }
        }
        b'*' if depth < DEPTH_MAX => {
            let Ok(len) = usize::try_from(number()?) else { return Ok(Value::Nil) };
            let mut items = Vec::with_capacity(len.min(RESERVED_MAX / size_of::<Value>()));
            for _ in 0..len {
                items.push(read_nested(from, line, depth + 1)?);
            }
            Ok(Value::Array(items))
        }
        _ => Err(malformed()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_read_as_by_the_redis_crate() {
        let replies = "*9|+OK|+QUEUED|-OOM full|:-7|$4|a|b|$0||$-1|*-1|*2|*0|$6|master|";
        let bytes = replies.replace('|', "\r\n").into_bytes();
        let mut trickle = io::BufReader::with_capacity(1, &bytes[..]);
        assert_eq!(read(&mut trickle, &mut Vec::new()).unwrap(), redis::parse_redis_value(&bytes).unwrap());
        for len in 0..bytes.len() {
            assert_eq!(read(&mut &bytes[..len], &mut Vec::new()).unwrap_err().fault, Fault::Lost, "{len}");
        }
    }

    #[test]
    fn other_protocols_and_huge_lengths_are_errors() {
        let deep = "*1\r\n".repeat(100_000);
        for reply in [
            "HTTP/1.1 400\r\n",
            "\n",
            ":x\r\n",
            "$1\r\nabc\r\n",
            "$9223372036854775807\r\n",
            "*999999999999\r\n",
            &deep,
        ] {
            assert!(read(&mut reply.as_bytes(), &mut Vec::new()).is_err(), "{:?}", &reply[..1]);
        }
    }
}
