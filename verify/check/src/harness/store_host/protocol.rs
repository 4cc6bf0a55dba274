//! The wire protocol of the store host. A frame is the length of its body, as a little-endian `u32`, and then a [`Request`]
//! or a [`Reply`] in postcard's encoding. Frames have no limit: the rows of the checks are a few bytes long.

use std::io::{self, Read, Write};

use serde::{Deserialize, Serialize};
use seriatim_core::WritePointer;
use seriatim_kv::{Page, Row, Version, Versions};

/// Write pointers travel as their numbers. The calls of a logged database have the bytes that `seriatim_kv` gives them.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Request<'a> {
    Put { row: &'a [u8], version: u64, value: Option<&'a [u8]> },
    Remove { row: &'a [u8], version: u64 },
    Versions { row: &'a [u8], at_most: u64, limit: usize },
    Scan { start: &'a [u8], end: &'a [u8], at_most: u64, rows: usize, versions: usize },
    Flush,
    Recent { limit: u32 },
    Logged { call: &'a [u8] },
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

pub fn read_frame(stream: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut body = vec![0; u32::from_le_bytes(length) as usize];
    stream.read_exact(&mut body).map(|()| body)
}

pub fn write_frame(stream: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    let mut frame = vec![0; 4];
    postcard::to_extend(message, &mut frame).map_err(io::Error::other)?;
    let length = frame.len() as u32 - 4;
    frame[..4].copy_from_slice(&length.to_le_bytes());
    stream.write_all(&frame)
}
