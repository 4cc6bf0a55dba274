//! Compressed files, ZIP archives and workbooks, which are told from text by their first bytes.

use std::io::{self, BufRead, BufReader, Cursor, Read, Seek};
use std::path::Path;

use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};
use seriatim_core::text::quote;
use zip::ZipArchive;

/// A file can be made to unpack to itself.
const LAYERS_MAX: usize = 4;
/// A workbook is held in memory. A full sheet of a million rows has a tenth of this.
const WORKBOOK_BYTES_MAX: u64 = 1 << 30;
/// The memory that an xz file may ask for. `xz -9` needs 65 MiB.
const XZ_KIB_MAX: u32 = 1 << 20;
/// Files that are often taken for text: the place of their mark, the mark, and what to do with them.
const NOT_TEXT: [(usize, &[u8], &str); 6] = [
    (0, b"REDIS00", "a dump of Redis: start a server on it, and import from that"),
    (0, b"PGDMP\x01", "a dump of PostgreSQL: restore it, and import from that server with --query"),
    (0, b"PAR1\x15", "Parquet: convert it to CSV or JSON"),
    (0, b"SQLite format 3\0", "a database of SQLite: write its rows as CSV, with sqlite3 -csv -header"),
    (0, b"7z\xbc\xaf", "a 7-Zip archive: unpack it"),
    (257, b"ustar\0", TAR),
];
const TAR: &str = "a tar archive: unpack it";
/// ZIP archives with one of these are workbooks.
const WORKBOOK_PARTS: [&str; 3] = ["xl/workbook.xml", "xl/workbook.bin", "content.xml"];

/// What a file holds when it is unpacked.
pub enum Content<'a> {
    /// The extension of `name` may give the format.
    Text {
        name: &'a Path,
        input: &'a mut dyn Read,
    },
    Workbook(&'a [u8]),
}

pub struct Unpacker<'a> {
    /// A ZIP archive is copied there, because it is read from its end and the input may be a pipe.
    pub temp_dir: &'a Path,
    pub consume: &'a mut dyn FnMut(Content<'_>) -> Result<(), String>,
}

impl Unpacker<'_> {
    /// Passes the content of a file to `consume`. `layers` have been removed from it so far.
    pub fn unpack(&mut self, name: &Path, input: &mut dyn Read, layers: usize) -> Result<(), String> {
        if layers > LAYERS_MAX {
            return Err(format!("the file is packed more than {LAYERS_MAX} times: unpack it"));
        }
        let mut head = Vec::new();
        input.take(512).read_to_end(&mut head).map_err(|error| error.to_string())?;
        let has = |at: usize, mark: &[u8]| head.get(at..).is_some_and(|rest| rest.starts_with(mark));
        let known = NOT_TEXT.iter().find(|(at, mark, _)| has(*at, mark)).map(|(.., what)| *what);
        if let Some(what) = known.or(has(257, b"ustar  \0").then_some(TAR)) {
            return Err(format!("the file is {what}"));
        }
        let mut input = BufReader::new(Cursor::new(&head).chain(input));
        let decoder: Box<dyn Read> = match head[..] {
            [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(input)),
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => {
                Box::new(lzma_rust2::XzReader::new_mem_limit(input, true, XZ_KIB_MAX))
            }
            [b'B', b'Z', b'h', ..] if has(4, b"1AY&SY") || has(4, b"\x17rE8P") => {
                Box::new(bzip2::bufread::MultiBzDecoder::new(input))
            }
            // The second mark is that of a frame without data, with which `pzstd` starts.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                Box::new(Zstandard { input, frame: FrameDecoder::new(), is_in_frame: false })
            }
            [b'P', b'K', 3, 4, ..] => return self.unzip(&mut input, layers),
            [0xd0, 0xcf, 0x11, 0xe0, ..] => return self.pass_workbook(input),
            _ => return (self.consume)(Content::Text { name, input: &mut input }),
        };
        self.unpack(&name.with_extension(""), &mut Explained(decoder), layers + 1)
    }

    fn pass_workbook(&mut self, input: impl Read) -> Result<(), String> {
        let bytes = seriatim_files::read_at_most(input, WORKBOOK_BYTES_MAX).map_err(|error| error.to_string())?;
        (self.consume)(Content::Workbook(&bytes))
    }

    fn unzip(&mut self, input: &mut dyn Read, layers: usize) -> Result<(), String> {
        let directory = self.temp_dir.display();
        let not_copied = |error| {
            format!("copy the archive to {directory}: {error}: choose a directory with room for it with --temp-dir")
        };
        let damaged = |error| format!("cannot read the ZIP archive or workbook ({error}): copy it again, or unpack it");
        let mut copy = tempfile::tempfile_in(self.temp_dir).map_err(not_copied)?;
        io::copy(input, &mut copy).map_err(not_copied)?;
        let mut archive = ZipArchive::new(BufReader::new(&copy)).map_err(damaged)?;
        let names = archive.file_names().map(|name| name.map(String::from)).collect::<Result<Vec<_>, _>>();
        let names = names.map_err(damaged)?;
        if names.iter().any(|name| WORKBOOK_PARTS.contains(&name.as_str())) {
            (&copy).rewind().map_err(not_copied)?;
            return self.pass_workbook(&copy);
        }
        // The Finder adds files of its own.
        let is_data =
            |name: &str| !name.ends_with('/') && !name.starts_with("__MACOSX/") && !name.ends_with(".DS_Store");
        let files: Vec<_> = names.iter().enumerate().filter(|(_, name)| is_data(name)).collect();
        let [(index, name)] = files[..] else {
            return Err(format!("the ZIP archive has {} files: unpack it, and import each", files.len()));
        };
        let file = archive.by_index(index).map_err(damaged)?;
        self.unpack(Path::new(name), &mut Explained(file), layers + 1).map_err(|why| format!("{}: {why}", quote(name)))
    }
}

/// A decoder whose errors have a remedy.
struct Explained<R>(R);

impl<R: Read> Read for Explained<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.0.read(into).map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("cannot unpack the file ({error}): check that it is complete and intact"),
            )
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
                decoded.map_err(io::Error::other)?;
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
