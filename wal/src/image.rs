//! The image file format: a header, the caller's saved state, and a trailer that proves the file complete.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;

use xxhash_rust::xxh3::Xxh3;

use crate::field::{is_sealed, put_u16, put_u64, put_u128, seal, u64_at, u128_at};
use crate::identity::{FORMAT_VERSION, SequencerId, Unreadable, check_header};
use crate::lsn::Lsn;

const MAGIC: [u8; 8] = *b"SERIAIMG";
const HEADER_BYTES: usize = 64;
const TRAILER_MAGIC: [u8; 8] = *b"SERIAEND";
const TRAILER_BYTES: usize = 40;
/// Size limit for an image from a pipe, whose trailer cannot be checked first: 4 GiB.
const PIPED_BYTES_MAX: u64 = 4 << 30;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ImageHeader {
    pub store: SequencerId,
    /// The last record whose effect it holds.
    pub covers: Lsn,
    pub token: u64,
    /// Wall clock, informational.
    pub created_ms: u64,
}

impl ImageHeader {
    fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        put_u16(&mut bytes, 8, FORMAT_VERSION);
        put_u128(&mut bytes, 16, self.store.0);
        put_u64(&mut bytes, 32, self.covers.0);
        put_u64(&mut bytes, 40, self.token);
        put_u64(&mut bytes, 48, self.created_ms);
        seal(&mut bytes);
        bytes
    }

    /// Writes a whole image file: header, what `content` writes, trailer.
    pub(crate) fn write(
        &self,
        out: &mut dyn Write,
        content: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        let header = self.encode();
        out.write_all(&header)?;
        let mut digesting = Digesting { out, hasher: Xxh3::new(), bytes: 0 };
        digesting.hasher.update(&header);
        content(&mut digesting)?;
        let (hasher, bytes) = (digesting.hasher, digesting.bytes);
        let mut trailer = [0; TRAILER_BYTES];
        trailer[..8].copy_from_slice(&TRAILER_MAGIC);
        put_u64(&mut trailer, 8, bytes);
        put_u128(&mut trailer, 16, hasher.digest128());
        seal(&mut trailer);
        out.write_all(&trailer)
    }

    /// Reads an image file; its content is `file[image_content(file)]`.
    pub(crate) fn read(file: &[u8]) -> Result<ImageHeader, Unreadable> {
        let header = file.first_chunk::<HEADER_BYTES>().ok_or(Unreadable::Damaged)?;
        check_header(header, MAGIC)?;
        let rest = file.len() - HEADER_BYTES;
        let trailer = file[HEADER_BYTES..].last_chunk::<TRAILER_BYTES>().ok_or(Unreadable::Damaged)?;
        let mut hasher = Xxh3::new();
        hasher.update(&file[..file.len() - TRAILER_BYTES]);
        let whole = is_sealed(trailer)
            && trailer[..8] == TRAILER_MAGIC
            && u64_at(trailer, 8) == (rest - TRAILER_BYTES) as u64
            && u128_at(trailer, 16) == hasher.digest128();
        if !whole {
            return Err(Unreadable::Damaged);
        }
        Ok(ImageHeader {
            store: SequencerId(u128_at(header, 16)),
            covers: Lsn(u64_at(header, 32)),
            token: u64_at(header, 40),
            created_ms: u64_at(header, 48),
        })
    }
}

/// The range of the content in a verified image file.
pub(crate) fn image_content(file: &[u8]) -> std::ops::Range<usize> {
    HEADER_BYTES..file.len() - TRAILER_BYTES
}

/// The commit time in an image's header; `None` if the header is damaged.
pub(crate) fn image_created_ms(head: &[u8]) -> Option<u64> {
    let header = head.first_chunk::<HEADER_BYTES>()?;
    check_header(header, MAGIC).ok().map(|()| u64_at(header, 48))
}

/// A standalone image file, as [`crate::Log::write_image`] writes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ImageFile<'a> {
    /// The sequencer ID.
    pub store: SequencerId,
    /// The last record whose effect it holds.
    pub covers: Lsn,
    /// The writer's term.
    pub token: u64,
    /// When the last durable group before it was written, in ms since the Unix epoch.
    pub created_ms: u64,
    /// The saved state, as the log's owner wrote it.
    pub content: &'a [u8],
}

/// An error from reading an image file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ImageFileError {
    /// The magic number is wrong.
    #[error("this is not an image file")]
    NotAnImage,
    /// The file was truncated, extended or changed.
    #[error("the image file is truncated or damaged: a checksum does not match")]
    Damaged,
    /// The file is valid, but has another sequencer ID, or another LSN than its name.
    #[error("the image file belongs to another sequencer, or does not match the record number in its name")]
    Misplaced,
    /// Written by a newer version.
    #[error("the image file has format version {0}, and this version reads {FORMAT_VERSION}")]
    Version(u16),
}

impl<'a> ImageFile<'a> {
    /// Loads the bytes for [`ImageFile::read`]. If the file does not start and end like an image, only its header is loaded,
    /// which is enough for `read` to report the cause.
    ///
    /// # Errors
    /// If the file cannot be read, or is a pipe with more than 4 GiB.
    pub fn load(file: &File) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        file.take(HEADER_BYTES as u64).read_to_end(&mut bytes)?;
        if image_created_ms(&bytes).is_none() {
            return Ok(bytes);
        }
        let found = file.metadata()?;
        if found.is_file() {
            let mut magic = [0; TRAILER_MAGIC.len()];
            file.read_exact_at(&mut magic, found.len().saturating_sub(TRAILER_BYTES as u64))?;
            if magic == TRAILER_MAGIC {
                file.take(found.len()).read_to_end(&mut bytes)?;
            }
        } else if file.take(PIPED_BYTES_MAX).read_to_end(&mut bytes)? as u64 == PIPED_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, "the pipe has more than 4 GiB: save it in a file"));
        }
        Ok(bytes)
    }

    /// Reads a whole image file; every byte of it is checked.
    ///
    /// # Errors
    /// See [`ImageFileError`].
    pub fn read(file: &'a [u8]) -> Result<ImageFile<'a>, ImageFileError> {
        let ImageHeader { store, covers, token, created_ms } =
            ImageHeader::read(file).map_err(|unreadable| match unreadable {
                Unreadable::NotOurs => ImageFileError::NotAnImage,
                Unreadable::Version(version) => ImageFileError::Version(version),
                // A file shorter than a header counts as truncated only if it starts with the magic number.
                Unreadable::Damaged if !file.starts_with(&MAGIC) => ImageFileError::NotAnImage,
                Unreadable::Damaged => ImageFileError::Damaged,
            })?;
        Ok(ImageFile { store, covers, token, created_ms, content: &file[image_content(file)] })
    }

    /// Writes it as an image file.
    ///
    /// # Errors
    /// Any error of `out`.
    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let ImageFile { store, covers, token, created_ms, content } = *self;
        ImageHeader { store, covers, token, created_ms }.write(out, |out| out.write_all(content))
    }
}

struct Digesting<'a> {
    out: &'a mut dyn Write,
    hasher: Xxh3,
    bytes: u64,
}

impl Write for Digesting<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.hasher.update(&bytes[..written]);
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example(content: &[u8]) -> (ImageHeader, Vec<u8>) {
        let header = ImageHeader { store: SequencerId(1), covers: Lsn(2), token: 3, created_ms: 4 };
        let mut file = Vec::new();
        header.write(&mut file, |out| out.write_all(content)).unwrap();
        (header, file)
    }

    #[test]
    fn image_round_trips() {
        for content in [&b""[..], b"the state"] {
            let (header, file) = example(content);
            assert_eq!(ImageHeader::read(&file), Ok(header));
            assert_eq!(&file[image_content(&file)], content);
            assert_eq!(ImageFile::read(&file).unwrap().content, content);
        }
    }

    #[test]
    fn truncated_extended_or_changed_image_is_rejected() {
        let (_, mut file) = example(b"the state");
        for cut in 0..file.len() {
            assert!(ImageHeader::read(&file[..cut]).is_err(), "cut at {cut}");
        }
        for bit in 0..file.len() * 8 {
            file[bit / 8] ^= 1 << (bit % 8);
            assert!(ImageHeader::read(&file).is_err(), "bit {bit}");
            file[bit / 8] ^= 1 << (bit % 8);
        }
        file.push(0);
        assert!(ImageHeader::read(&file).is_err());
    }

    #[test]
    fn other_file_and_damaged_image_give_different_errors() {
        let (_, mut file) = example(b"the state");
        assert_eq!(ImageFile::read(b""), Err(ImageFileError::NotAnImage));
        assert_eq!(ImageFile::read(&[b'x'; 500]), Err(ImageFileError::NotAnImage));
        assert_eq!(ImageFile::read(&file[..file.len() - 1]), Err(ImageFileError::Damaged));
        assert_eq!(ImageFile::read(&file[..20]), Err(ImageFileError::Damaged));
        file[70] ^= 1;
        assert_eq!(ImageFile::read(&file), Err(ImageFileError::Damaged));
    }

    #[test]
    fn content_error_fails_the_image() {
        let header = ImageHeader { store: SequencerId(1), covers: Lsn(2), token: 3, created_ms: 4 };
        let result = header.write(&mut Vec::new(), |_| Err(io::Error::other("no")));
        assert_eq!(result.unwrap_err().to_string(), "no");
    }
}
