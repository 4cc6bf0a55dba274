//! Reads the replies of RESP2, the protocol that a connection speaks unless it asks for another.
//!
//! The general parser of the `redis` crate would take more than a third of a transaction's instructions. So this file
//! parses the replies itself, and passes only error replies to that parser.
//!
//! A [`Value`] takes an allocation for each string, and a scan receives hundreds of short strings. So a caller that
//! expects a list of strings can ask for a [`List`], which has them all in one buffer.

use std::io::{self, BufRead, Read};

use redis::Value;

use crate::connections::{Failure, Fault};

const LINE_BYTES_MAX: u64 = 64 << 10;
/// The deepest nesting of arrays that a reply may have. No command of this driver gets a deeper reply, and the limit
/// protects the stack from a faulty server.
const DEPTH_MAX: usize = 8;
/// The most bytes that are reserved for a string or an array before its content has arrived. A faulty server could
/// announce a huge length.
const RESERVED_MAX: usize = 64 << 10;
/// In the buffer of a [`List`], each string follows its length. This length stands for nil.
const NIL: usize = usize::MAX;
/// The room that a [`List`] first reserves for each string. It is enough for a header, a record or a usual row.
const STRING_BYTES_GUESS: usize = 48;

/// The form in which a caller wants a reply.
#[derive(Clone, Copy)]
pub(super) enum Form {
    Value,
    /// The reply must be an error, or a list of strings and nils. Such a list passes through the driver as one
    /// [`Value::BulkString`], which only [`List::unpack`] understands.
    List,
}

/// A list of strings and nils in one buffer.
pub(super) struct List(Vec<u8>);

impl List {
    /// Takes a reply that was read in [`Form::List`]. Returns `None` for an error reply.
    pub fn unpack(reply: Value) -> Option<List> {
        if let Value::BulkString(packed) = reply { Some(List(packed)) } else { None }
    }

    pub fn strings(&self) -> Strings<'_> {
        Strings(&self.0)
    }
}

/// The elements of a [`List`], with `None` for nil.
#[derive(Clone)]
pub(super) struct Strings<'l>(&'l [u8]);

impl<'l> Iterator for Strings<'l> {
    type Item = Option<&'l [u8]>;

    fn next(&mut self) -> Option<Option<&'l [u8]>> {
        let (len, rest) = self.0.split_first_chunk::<{ size_of::<usize>() }>()?;
        let len = usize::from_ne_bytes(*len);
        let (string, rest) = rest.split_at_checked(if len == NIL { 0 } else { len })?;
        self.0 = rest;
        Some((len != NIL).then_some(string))
    }
}

/// Reads one reply. `line` is scratch space.
pub(super) fn read(from: &mut impl BufRead, line: &mut Vec<u8>, form: Form) -> Result<Value, Failure> {
    match form {
        Form::Value => read_nested(from, line, 0),
        Form::List => read_list(from, line),
    }
}

fn read_nested(from: &mut impl BufRead, line: &mut Vec<u8>, depth: usize) -> Result<Value, Failure> {
    let Line { kind, text } = read_line(from, line)?;
    match kind {
        b'+' if text == b"OK" => Ok(Value::Okay),
        b'+' => Ok(Value::SimpleString(String::from_utf8_lossy(text).into_owned())),
        b'-' => Ok(redis::parse_redis_value(line)?),
        b':' => number(text).map(Value::Int),
        b'$' => {
            let Ok(len) = usize::try_from(number(text)?) else { return Ok(Value::Nil) };
            let mut bytes = Vec::new();
            append_string(from, len, &mut bytes)?;
            Ok(Value::BulkString(bytes))
        }
        b'*' if depth < DEPTH_MAX => {
            let Ok(len) = usize::try_from(number(text)?) else { return Ok(Value::Nil) };
            let mut items = Vec::with_capacity(len.min(RESERVED_MAX / size_of::<Value>()));
            for _ in 0..len {
                items.push(read_nested(from, line, depth + 1)?);
            }
            Ok(Value::Array(items))
        }
        _ => Err(malformed()),
    }
}

fn read_list(from: &mut impl BufRead, line: &mut Vec<u8>) -> Result<Value, Failure> {
    let Line { kind, text } = read_line(from, line)?;
    let count = match kind {
        b'-' => return Ok(redis::parse_redis_value(line)?),
        b'*' => usize::try_from(number(text)?).map_err(|_| malformed())?,
        _ => return Err(malformed()),
    };
    let mut packed: Vec<u8> = Vec::with_capacity(count.saturating_mul(STRING_BYTES_GUESS).min(RESERVED_MAX));
    for strings_left in (1..=count).rev() {
        let Line { kind: b'$', text } = read_line(from, line)? else { return Err(malformed()) };
        let Ok(len) = usize::try_from(number(text)?) else {
            packed.extend_from_slice(&NIL.to_ne_bytes());
            continue;
        };
        let needed = len.saturating_add(size_of::<usize>());
        if needed > packed.capacity() - packed.len() {
            // The values of a table tend to be equally long, so the buffer seldom has to grow again.
            packed.reserve(needed.saturating_mul(strings_left).min(RESERVED_MAX));
        }
        packed.extend_from_slice(&len.to_ne_bytes());
        append_string(from, len, &mut packed)?;
    }
    Ok(Value::BulkString(packed))
}

/// The line with which a reply or an element of an array starts, without its line ending.
struct Line<'l> {
    kind: u8,
    text: &'l [u8],
}

fn read_line<'l>(from: &mut impl BufRead, line: &'l mut Vec<u8>) -> Result<Line<'l>, Failure> {
    line.clear();
    from.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', line)?;
    let line: &'l [u8] = line;
    let [kind, text @ .., b'\r', b'\n'] = line else {
        return Err(if line.ends_with(b"\n") || line.len() as u64 == LINE_BYTES_MAX { malformed() } else { closed() });
    };
    Ok(Line { kind: *kind, text })
}

/// Reads the `len` bytes of a string and the line ending behind them, and appends the string to `bytes`.
fn append_string(from: &mut impl BufRead, len: usize, bytes: &mut Vec<u8>) -> Result<(), Failure> {
    if let Some((string, b"\r\n")) = from.fill_buf()?.get(..len + 2).map(|all| all.split_at(len)) {
        bytes.extend_from_slice(string);
        from.consume(len + 2);
        return Ok(());
    }
    let start = bytes.len();
    bytes.reserve(len.min(RESERVED_MAX) + 2);
    if from.by_ref().take(len as u64 + 2).read_to_end(bytes)? < len + 2 {
        return Err(closed());
    }
    let is_ended = bytes.drain(start + len..).eq(*b"\r\n");
    if is_ended { Ok(()) } else { Err(malformed()) }
}

fn number(text: &[u8]) -> Result<i64, Failure> {
    str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or_else(malformed)
}

fn malformed() -> Failure {
    Failure::new(Fault::Lost, "the server's reply is not in the Redis protocol")
}

fn closed() -> Failure {
    Failure::from(io::Error::from(io::ErrorKind::UnexpectedEof))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_read_as_by_the_redis_crate() {
        let replies = "*9|+OK|+QUEUED|-OOM full|:-7|$4|a|b|$0||$-1|*-1|*2|*0|$6|master|";
        let bytes = replies.replace('|', "\r\n").into_bytes();
        let mut trickle = io::BufReader::with_capacity(1, &bytes[..]);
        assert_eq!(
            read(&mut trickle, &mut Vec::new(), Form::Value).unwrap(),
            redis::parse_redis_value(&bytes).unwrap()
        );
        for len in 0..bytes.len() {
            assert_eq!(read(&mut &bytes[..len], &mut Vec::new(), Form::Value).unwrap_err().fault, Fault::Lost, "{len}");
        }
    }

    #[test]
    fn list_has_its_strings_and_nils_and_nothing_else() {
        let long = "x".repeat(1_000);
        let bytes = format!("*5|$4|a|b|$-1|$0||$1000|{long}|$-1|").replace('|', "\r\n").into_bytes();
        let expected: [Option<&[u8]>; 5] = [Some(b"a\r\nb"), None, Some(b""), Some(long.as_bytes()), None];
        for capacity in [1, 7, 2_000] {
            let mut from = io::BufReader::with_capacity(capacity, &bytes[..]);
            let list = List::unpack(read(&mut from, &mut Vec::new(), Form::List).unwrap()).unwrap();
            assert_eq!(Vec::from_iter(list.strings()), expected);
        }
        let read_all = |mut bytes: &[u8]| read(&mut bytes, &mut Vec::new(), Form::List);
        for len in 0..bytes.len() {
            assert_eq!(read_all(&bytes[..len]).unwrap_err().fault, Fault::Lost, "{len}");
        }
        for other in ["$1\r\na\r\n", "*1\r\n:1\r\n", "*-1\r\n"] {
            assert!(read_all(other.as_bytes()).is_err(), "{other}");
        }
        assert!(matches!(read_all(b"-ASK 1 host:1\r\n"), Ok(Value::ServerError(_))));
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
            "*999999999999\r\n$9223372036854775807\r\n",
            &deep,
        ] {
            for form in [Form::Value, Form::List] {
                assert!(read(&mut reply.as_bytes(), &mut Vec::new(), form).is_err(), "{:?}", &reply[..1]);
            }
        }
    }
}
