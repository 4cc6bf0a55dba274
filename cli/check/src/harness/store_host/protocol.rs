//! The wire protocol of the store host. A frame is the length of its body, as a little-endian `u32`, and then a [`Request`]
//! or a [`Reply`] in postcard's encoding.

use std::io::{self, Read, Write};

use serde::{Deserialize, Serialize};
use seriatim_core::WritePointer;
use seriatim_kv::{Page, Row, Version, Versions};

/// The longest body of a frame: 4 MiB, in both directions.
pub const FRAME_BYTES_MAX: usize = 4 << 20;
/// A page or a list of versions is ended early when it holds this much, so that its frame stays within the limit
/// whatever the size of one row.
pub const PAGE_BYTES_MAX: usize = FRAME_BYTES_MAX / 4;
/// Maximum size of a row key plus value, so that a page containing the row fits in a frame.
pub const WRITE_BYTES_MAX: usize = FRAME_BYTES_MAX / 4;

/// Write pointers travel as their numbers.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Request<'a> {
    Put { row: &'a [u8], version: u64, value: Option<&'a [u8]> },
    Remove { row: &'a [u8], version: u64 },
    Versions { row: &'a [u8], at_most: u64, limit: usize },
    Scan { start: &'a [u8], end: &'a [u8], at_most: u64, rows: usize, versions: usize },
    Flush,
    Recent { limit: u32 },
}

/// A result, a definite failure, or a failure with an unknown effect.
#[derive(Debug, Serialize, Deserialize)]
pub enum Reply<T> {
    Done(T),
    Refused(String),
    Doubtful(String),
}

/// [`Versions`] in a reply.
#[derive(Serialize, Deserialize)]
pub struct SentVersions(Vec<(u64, Option<Vec<u8>>)>, bool);

/// A [`Page`] in a reply.
#[derive(Serialize, Deserialize)]
pub struct SentPage(Vec<(Vec<u8>, SentVersions)>, Option<Vec<u8>>);

impl From<Versions> for SentVersions {
    fn from(Versions { newest, more }: Versions) -> SentVersions {
        SentVersions(newest.into_iter().map(|version| (version.pointer.0, version.value)).collect(), more)
    }
}

impl From<SentVersions> for Versions {
    fn from(SentVersions(newest, more): SentVersions) -> Versions {
        let version = |(pointer, value)| Version { pointer: WritePointer(pointer), value };
        Versions { newest: newest.into_iter().map(version).collect(), more }
    }
}

impl From<Page> for SentPage {
    fn from(Page { rows, next }: Page) -> SentPage {
        SentPage(rows.into_iter().map(|row| (row.row, row.versions.into())).collect(), next)
    }
}

impl From<SentPage> for Page {
    fn from(SentPage(rows, next): SentPage) -> Page {
        Page { rows: rows.into_iter().map(|(row, versions)| Row { row, versions: versions.into() }).collect(), next }
    }
}

/// Reads one frame's body into `body`; false at a clean end of the stream.
pub fn read_frame(stream: &mut impl Read, body: &mut Vec<u8>) -> io::Result<bool> {
    let mut length = [0; 4];
    match stream.read(&mut length[..1])? {
        0 => return Ok(false),
        _ => stream.read_exact(&mut length[1..])?,
    }
    let length = u32::from_le_bytes(length) as usize;
    if length > FRAME_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, format!("a frame of {length} bytes")));
    }
    body.resize(length, 0);
    stream.read_exact(body)?;
    Ok(true)
}

/// Writes one frame. False if the body is over the limit, and then nothing was written.
pub fn write_frame(stream: &mut impl Write, message: &impl Serialize) -> io::Result<bool> {
    let mut frame = postcard::to_extend(message, vec![0; 4]).map_err(io::Error::other)?;
    let length = frame.len() - 4;
    if length > FRAME_BYTES_MAX {
        return Ok(false);
    }
    frame[..4].copy_from_slice(&(length as u32).to_le_bytes());
    stream.write_all(&frame)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_bounded() {
        let mut stream = Vec::new();
        assert!(write_frame(&mut stream, b"body").unwrap());
        assert!(!write_frame(&mut stream, &"x".repeat(FRAME_BYTES_MAX)).unwrap());
        let (mut reader, mut body) = (stream.as_slice(), Vec::new());
        assert!(read_frame(&mut reader, &mut body).unwrap());
        assert_eq!(body, b"body");
        assert!(!read_frame(&mut reader, &mut body).unwrap());
        let too_long = (FRAME_BYTES_MAX as u32 + 1).to_le_bytes();
        assert_eq!(read_frame(&mut &too_long[..], &mut body).unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert_eq!(read_frame(&mut &stream[..6], &mut body).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
