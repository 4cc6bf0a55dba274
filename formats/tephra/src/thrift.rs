//! Values in Thrift's binary protocol. All numbers are big-endian.

pub(crate) const STOP: u8 = 0;
pub(crate) const BOOL: u8 = 2;
const BYTE: u8 = 3;
const DOUBLE: u8 = 4;
const I16: u8 = 6;
pub(crate) const I32: u8 = 8;
pub(crate) const I64: u8 = 10;
pub(crate) const BINARY: u8 = 11;
pub(crate) const STRUCT: u8 = 12;
const MAP: u8 = 13;
pub(crate) const SET: u8 = 14;
pub(crate) const LIST: u8 = 15;
const UUID: u8 = 16;

/// The first two bytes of a message with a strict header.
pub(crate) const VERSION_1: [u8; 2] = [0x80, 0x01];

/// Maximum nesting of an unknown field, which bounds the recursion that skips it.
const DEPTH_MAX: u32 = 32;

/// Why a message is not a valid call.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The message ends inside a value.
    #[error("the Thrift message ends inside a value")]
    Truncated,
    /// The header is not that of a call in the binary protocol.
    #[error("the message is not a call in Thrift's binary protocol")]
    NotACall,
    /// A length or count is negative.
    #[error("the Thrift message has a negative length")]
    NegativeLength,
    /// A type code is unknown, or is not the element type that a list must have.
    #[error("the Thrift message has a value of the unexpected type {0}")]
    Type(u8),
    /// Values are nested too deeply.
    #[error("the Thrift message nests more than {DEPTH_MAX} values")]
    TooDeep,
    /// The service has no method of that name.
    #[error("Tephra's service has no such method")]
    UnknownMethod,
    /// A required argument is missing or has the wrong type.
    #[error("the call lacks its {0}")]
    Missing(&'static str),
}

/// A cursor over a message.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        self.0.split_off(..count).ok_or(DecodeError::Truncated)
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (first, rest) = self.0.split_first_chunk().ok_or(DecodeError::Truncated)?;
        self.0 = rest;
        Ok(*first)
    }

    pub fn byte(&mut self) -> Result<u8, DecodeError> {
        self.array().map(|[byte]| byte)
    }

    pub fn i32(&mut self) -> Result<i32, DecodeError> {
        self.array().map(i32::from_be_bytes)
    }

    pub fn i64(&mut self) -> Result<i64, DecodeError> {
        self.array().map(i64::from_be_bytes)
    }

    fn length(&mut self) -> Result<usize, DecodeError> {
        usize::try_from(self.i32()?).map_err(|_| DecodeError::NegativeLength)
    }

    pub fn binary(&mut self) -> Result<&'a [u8], DecodeError> {
        let bytes = self.length()?;
        self.take(bytes)
    }

    /// Reads a list or set of `element`, and returns its count and the bytes of its elements.
    pub fn list(&mut self, element: u8) -> Result<(usize, &'a [u8]), DecodeError> {
        let (found, count) = (self.byte()?, self.length()?);
        if found != element && count > 0 {
            return Err(DecodeError::Type(found));
        }
        let start = self.0;
        self.skip_all(&[element], count, 0)?;
        Ok((count, &start[..start.len() - self.0.len()]))
    }

    /// Reads a struct. `field` gets each field's ID and type, and returns false to have its value skipped.
    pub fn fields(
        &mut self,
        mut field: impl FnMut(&mut Self, i16, u8) -> Result<bool, DecodeError>,
    ) -> Result<(), DecodeError> {
        while let kind @ 1.. = self.byte()? {
            let id = i16::from_be_bytes(self.array()?);
            if !field(self, id, kind)? {
                self.skip(kind, 0)?;
            }
        }
        Ok(())
    }

    fn skip(&mut self, kind: u8, depth: u32) -> Result<(), DecodeError> {
        if depth > DEPTH_MAX {
            return Err(DecodeError::TooDeep);
        }
        match kind {
            BINARY => self.binary().map(drop),
            STRUCT => {
                while let kind @ 1.. = self.byte()? {
                    self.take(2)?;
                    self.skip(kind, depth + 1)?;
                }
                Ok(())
            }
            LIST | SET | MAP => {
                let (kinds, count) = (self.take(if kind == MAP { 2 } else { 1 })?, self.length()?);
                self.skip_all(kinds, count, depth + 1)
            }
            kind => self.take(width(kind).ok_or(DecodeError::Type(kind))?).map(drop),
        }
    }

    /// Skips `count` times one value of each of `kinds`. Every value takes input, which bounds the time.
    fn skip_all(&mut self, kinds: &[u8], count: usize, depth: u32) -> Result<(), DecodeError> {
        match kinds.iter().map(|kind| width(*kind)).sum::<Option<usize>>() {
            Some(width) => self.take(count.saturating_mul(width)).map(drop),
            None => (0..count).try_for_each(|_| kinds.iter().try_for_each(|kind| self.skip(*kind, depth))),
        }
    }
}

/// The size of a value, if its type has a fixed one.
fn width(kind: u8) -> Option<usize> {
    match kind {
        BOOL | BYTE => Some(1),
        I16 => Some(2),
        I32 => Some(4),
        I64 | DOUBLE => Some(8),
        UUID => Some(16),
        _ => None,
    }
}

/// Appends the fields of a struct.
pub(crate) struct Fields<'a>(&'a mut Vec<u8>);

impl Fields<'_> {
    /// Appends a whole struct.
    pub fn put(out: &mut Vec<u8>, write: impl FnOnce(&mut Fields<'_>)) {
        write(&mut Fields(out));
        out.push(STOP);
    }

    pub fn reserve(&mut self, bytes: usize) {
        self.0.reserve(bytes);
    }

    fn field(&mut self, id: u8, kind: u8, value: &[u8]) {
        self.0.extend_from_slice(&[kind, 0, id]);
        self.0.extend_from_slice(value);
    }

    pub fn bool(&mut self, id: u8, value: bool) {
        self.field(id, BOOL, &[value.into()]);
    }

    pub fn i32(&mut self, id: u8, value: i32) {
        self.field(id, I32, &value.to_be_bytes());
    }

    pub fn i64(&mut self, id: u8, value: i64) {
        self.field(id, I64, &value.to_be_bytes());
    }

    pub fn binary(&mut self, id: u8, value: &[u8]) {
        self.field(id, BINARY, &[]);
        put_binary(self.0, value);
    }

    /// One list of i64 from consecutive parts that are encoded already.
    pub fn i64_list(&mut self, id: u8, parts: &[&[u8]]) {
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        self.field(id, LIST, &[I64]);
        self.0.extend_from_slice(&((bytes / 8) as i32).to_be_bytes());
        parts.iter().for_each(|part| self.0.extend_from_slice(part));
    }

    pub fn nested(&mut self, id: u8, write: impl FnOnce(&mut Fields<'_>)) {
        self.field(id, STRUCT, &[]);
        Fields::put(self.0, write);
    }
}

pub(crate) fn put_binary(out: &mut Vec<u8>, value: &[u8]) {
    out.extend_from_slice(&(value.len() as i32).to_be_bytes());
    out.extend_from_slice(value);
}
