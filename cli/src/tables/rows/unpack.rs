//! Compressed files and workbooks, which are told from text by their first bytes.
//!
//! `niffler` would choose the decoder too, but it builds two C libraries, and reads only the first stream of an xz file.

use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::{Path, PathBuf};

use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};
use zip::ZipArchive;

/// A workbook is held in memory. A full sheet of a million rows has a tenth of this.
const WORKBOOK_BYTES_MAX: u64 = 1 << 30;
/// The memory that an xz file may ask for. `xz -9` needs 65 MiB.
const XZ_KIB_MAX: u32 = 1 << 20;
/// Files that are often taken for text: the place of their mark, the mark, and what to do with them.
const NOT_TEXT: [(usize, &[u8], &str); 7] = [
    (0, b"REDIS00", "a dump of Redis: start a server on it, and import from that"),
    (0, b"PGDMP\x01", "a dump of PostgreSQL: restore it, and import from that server with --query"),
    (0, b"PAR1\x15", "Parquet: convert it to CSV or JSON"),
    (0, b"SQLite format 3\0", "a database of SQLite: write its rows as CSV, with sqlite3 -csv -header"),
    (0, b"7z\xbc\xaf", "a 7-Zip archive: unpack it"),
    (257, b"ustar\0", "a tar archive: unpack it"),
    (257, b"ustar  \0", "a tar archive: unpack it"),
];
/// ZIP archives with one of these are workbooks.
const WORKBOOK_PARTS: [&str; 3] = ["xl/workbook.xml", "xl/workbook.bin", "content.xml"];

/// What a file holds when it is unpacked.
pub enum Content<'a> {
    /// The extension of `name` may give the format.
    Text {
        name: PathBuf,
        input: Box<dyn Read + 'a>,
    },
    Workbook(Vec<u8>),
}

type Decoder = for<'a> fn(Box<dyn BufRead + 'a>) -> Box<dyn Read + 'a>;

/// The decoder for a file with these first bytes. Each reads all streams of a file, because tools such as `pigz` write several.
fn decoder(head: &[u8]) -> Option<Decoder> {
    Some(match head {
        [0x1f, 0x8b, ..] => |input| Box::new(flate2::bufread::MultiGzDecoder::new(input)),
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => {
            |input| Box::new(lzma_rust2::XzReader::new_mem_limit(input, true, XZ_KIB_MAX))
        }
        [b'B', b'Z', b'h', _, rest @ ..] if rest.starts_with(b"1AY&SY") || rest.starts_with(b"\x17rE8P") => {
            |input| Box::new(bzip2::bufread::MultiBzDecoder::new(input))
        }
        // The second mark is that of a frame without data, with which `pzstd` starts.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            |input| Box::new(Zstandard { input, frame: FrameDecoder::new(), is_in_frame: false })
        }
        _ => return None,
    })
}

/// Opens a file, which may be compressed once.
pub fn open<'a>(path: &Path, input: impl Read + 'a) -> Result<Content<'a>, String> {
    let ((mut head, mut input), mut name) = (peek(input)?, path.to_owned());
    if let Some(decode) = decoder(&head) {
        (head, input) = peek(Explained(decode(input)))?;
        name.set_extension("");
    }
    let has = |at: usize, mark: &[u8]| head.get(at..).is_some_and(|rest| rest.starts_with(mark));
    if let Some((.., what)) = NOT_TEXT.iter().find(|(at, mark, _)| has(*at, mark)) {
        return Err(format!("the file is {what}"));
    }
    match head[..] {
        _ if decoder(&head).is_some() => Err("the file is compressed more than once: unpack it".to_owned()),
        [b'P', b'K', 3, 4, ..] => read_workbook(input).and_then(refuse_archive).map(Content::Workbook),
        [0xd0, 0xcf, 0x11, 0xe0, ..] => read_workbook(input).map(Content::Workbook),
        _ => Ok(Content::Text { name, input }),
    }
}

/// The first bytes of the input, and the whole input.
fn peek<'a>(mut input: impl Read + 'a) -> Result<(Vec<u8>, Box<dyn BufRead + 'a>), String> {
    let mut head = Vec::new();
    input.by_ref().take(512).read_to_end(&mut head).map_err(|error| error.to_string())?;
    Ok((head.clone(), Box::new(BufReader::new(Cursor::new(head).chain(input)))))
}

fn read_workbook(input: impl Read) -> Result<Vec<u8>, String> {
    seriatim_files::read_at_most(input, WORKBOOK_BYTES_MAX)
        .map_err(|error| format!("{error}. Save a large workbook as CSV, and unpack a ZIP archive"))
}

/// Most workbooks are ZIP archives. Any other archive is refused.
fn refuse_archive(bytes: Vec<u8>) -> Result<Vec<u8>, String> {
    let archive = ZipArchive::new(Cursor::new(&bytes))
        .map_err(|error| format!("cannot read the ZIP archive or workbook ({error}): copy it again"))?;
    if !WORKBOOK_PARTS.iter().any(|part| archive.index_for_name(part).is_some()) {
        return Err("the file is a ZIP archive: unpack it, and import each of its files".to_owned());
    }
    Ok(bytes)
}

/// A decoder whose errors have a remedy.
struct Explained<R>(R);

impl<R: Read> Read for Explained<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.0.read(into).map_err(|error| {
            let advice = match error.kind() {
                io::ErrorKind::OutOfMemory => "it was packed with a very large window, so unpack it first",
                _ => "check that it is complete and intact",
            };
            io::Error::new(error.kind(), format!("cannot unpack the file ({error}): {advice}"))
        })
    }
}

/// All frames of a Zstandard file. The library's own reader stops after the first, and compares no checksum.
struct Zstandard<R> {
    input: R,
    frame: FrameDecoder,
    is_in_frame: bool,
}

impl<R: BufRead> Zstandard<R> {
    fn start_frame(&mut self) -> io::Result<()> {
        match self.frame.reset(&mut self.input) {
            Ok(()) => self.is_in_frame = true,
            Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame { length, .. })) => {
                let length = u64::from(length);
                if io::copy(&mut self.input.by_ref().take(length), &mut io::sink())? < length {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            Err(FrameDecoderError::WindowSizeTooBig { .. }) => return Err(io::ErrorKind::OutOfMemory.into()),
            Err(error) => return Err(io::Error::other(error)),
        }
        Ok(())
    }
}

impl<R: BufRead> Read for Zstandard<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            if !self.is_in_frame {
                if self.input.fill_buf()?.is_empty() {
                    return Ok(0);
                }
                self.start_frame()?;
            } else if self.frame.can_collect() > 0 {
                return self.frame.read(into);
            } else if !self.frame.is_finished() {
                let decoded = self.frame.decode_blocks(&mut self.input, BlockDecodingStrategy::UptoBlocks(1));
                // The library's text for this error is a dump of its types.
                decoded.map_err(|_| io::Error::other("a block is cut short or damaged"))?;
            } else if self
                .frame
                .get_checksum_from_data()
                .is_some_and(|sum| Some(sum) != self.frame.get_calculated_checksum())
            {
                return Err(io::Error::other("its checksum is wrong"));
            } else {
                self.is_in_frame = false;
            }
        }
    }
}
