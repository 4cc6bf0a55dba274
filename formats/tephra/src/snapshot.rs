//! Tephra's snapshot files: its manager starts from one, and HBase's region servers read them to clean tables.
//!
//! Numbers are zigzag varints. A list is blocks of a count and that many items, and ends with a count of 0.

mod convert;

use seriatim_core::WritePointer;

/// The version that is written, and the first with checkpoints.
const VERSION: i64 = 4;

/// The content of a snapshot file, without its change sets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotFile {
    /// When it was taken, in ms since the Unix epoch.
    pub time_ms: i64,
    /// The greatest finished pointer.
    pub read_pointer: WritePointer,
    /// No greater pointer was issued.
    pub write_pointer: WritePointer,
    /// The invalid pointers, ascending.
    pub invalid: Vec<WritePointer>,
    /// The pointers in progress, ascending.
    pub in_progress: Vec<InProgress>,
}

/// A pointer in progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InProgress {
    /// The pointer.
    pub pointer: WritePointer,
    /// When it expires, in ms since the Unix epoch.
    pub expires_ms: i64,
    /// The greatest version that is settled in its snapshot.
    pub settled: i64,
    /// What it is the pointer of.
    pub kind: InProgressKind,
    /// The further pointers of a transaction. Each also has an entry of its own.
    pub checkpoints: Vec<WritePointer>,
}

/// The kinds of pointer in progress, with their numbers in a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InProgressKind {
    /// A SHORT transaction.
    Short = 0,
    /// A LONG transaction.
    Long = 1,
    /// A checkpoint of either.
    Checkpoint = 2,
}

/// Why bytes are not a snapshot file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The file ends early.
    #[error("the Tephra snapshot is empty or cut off")]
    Truncated,
    /// The first number is not a known version.
    #[error("not a Tephra snapshot: it starts with version {0}, and versions 1 to {VERSION} are known")]
    Version(i64),
    /// A value is out of range.
    #[error("the Tephra snapshot is damaged: {0}")]
    Damaged(&'static str),
}

impl SnapshotFile {
    /// Decodes a file of any version. The format has no checksum, so all of it is read and checked for consistency.
    ///
    /// # Errors
    /// See [`SnapshotError`].
    pub fn decode(bytes: &[u8]) -> Result<SnapshotFile, SnapshotError> {
        let mut reader = Varints(bytes);
        let version = reader.number()?;
        if !(1..=VERSION).contains(&version) {
            return Err(SnapshotError::Version(version));
        }
        let file = SnapshotFile {
            time_ms: reader.number()?,
            read_pointer: reader.pointer()?,
            write_pointer: reader.pointer()?,
            invalid: reader.list(Varints::pointer)?,
            in_progress: reader.list(|reader| reader.in_progress(version))?,
        };
        // The change sets of committing and of committed transactions.
        for _ in 0..2 {
            reader.list(|reader| reader.number().and_then(|_| reader.list(Varints::skip_key)).map(drop))?;
        }
        if !reader.0.is_empty() {
            return Err(SnapshotError::Damaged("bytes follow its end"));
        }
        if file.excluded().chain([file.read_pointer]).any(|pointer| pointer > file.write_pointer) {
            return Err(SnapshotError::Damaged("it names a pointer above its last write pointer"));
        }
        Ok(file)
    }

    /// Every pointer whose writes are not committed, in no order and possibly repeated.
    pub fn excluded(&self) -> impl Iterator<Item = WritePointer> {
        let open = self.in_progress.iter().flat_map(|open| open.checkpoints.iter().chain([&open.pointer]));
        self.invalid.iter().chain(open).copied()
    }

    /// Encodes a file of version 4, with empty change sets.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_number(&mut out, VERSION);
        put_number(&mut out, self.time_ms);
        put_pointer(&mut out, &self.read_pointer);
        put_pointer(&mut out, &self.write_pointer);
        put_list(&mut out, &self.invalid, put_pointer);
        put_list(&mut out, &self.in_progress, |out, open| {
            put_pointer(out, &open.pointer);
            [open.expires_ms, open.settled, open.kind as i64].into_iter().for_each(|number| put_number(out, number));
            put_list(out, &open.checkpoints, put_pointer);
        });
        out.extend_from_slice(&[0, 0]);
        out
    }
}

struct Varints<'a>(&'a [u8]);

impl Varints<'_> {
    fn number(&mut self) -> Result<i64, SnapshotError> {
        let mut zigzag = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = *self.0.split_off_first().ok_or(SnapshotError::Truncated)?;
            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
            }
        }
        Err(SnapshotError::Damaged("a number has more than 64 bits"))
    }

    fn natural(&mut self) -> Result<u64, SnapshotError> {
        u64::try_from(self.number()?).map_err(|_| SnapshotError::Damaged("a pointer or a count is negative"))
    }

    fn pointer(&mut self) -> Result<WritePointer, SnapshotError> {
        self.natural().map(WritePointer)
    }

    fn skip_key(&mut self) -> Result<(), SnapshotError> {
        let bytes = usize::try_from(self.natural()?).unwrap_or(usize::MAX);
        self.0.split_off(..bytes).map(drop).ok_or(SnapshotError::Truncated)
    }

    fn list<T>(&mut self, item: impl Fn(&mut Self) -> Result<T, SnapshotError>) -> Result<Vec<T>, SnapshotError> {
        let mut items = Vec::new();
        while let count @ 1.. = self.natural()? {
            for _ in 0..count {
                items.push(item(self)?);
            }
        }
        Ok(items)
    }

    fn in_progress(&mut self, version: i64) -> Result<InProgress, SnapshotError> {
        let (pointer, expires_ms, settled) = (self.pointer()?, self.number()?, self.number()?);
        // Version 1 marks a LONG transaction by a negative expiry.
        let kind = match if version == 1 { (expires_ms < 0).into() } else { self.number()? } {
            0 => InProgressKind::Short,
            1 => InProgressKind::Long,
            2 => InProgressKind::Checkpoint,
            _ => return Err(SnapshotError::Damaged("a transaction has an unknown type")),
        };
        let checkpoints = if version == VERSION { self.list(Varints::pointer)? } else { Vec::new() };
        Ok(InProgress { pointer, expires_ms, settled, kind, checkpoints })
    }
}

fn put_number(out: &mut Vec<u8>, number: i64) {
    let mut zigzag = ((number << 1) ^ (number >> 63)).cast_unsigned();
    while zigzag >= 0x80 {
        out.push(zigzag as u8 | 0x80);
        zigzag >>= 7;
    }
    out.push(zigzag as u8);
}

fn put_pointer(out: &mut Vec<u8>, pointer: &WritePointer) {
    put_number(out, pointer.0.cast_signed());
}

fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    if !items.is_empty() {
        put_number(out, items.len() as i64);
        items.iter().for_each(|item| put(out, item));
    }
    put_number(out, 0);
}
