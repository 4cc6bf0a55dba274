//! Lists of pointers and of change keys, kept in their encoded form.

use std::fmt::Write;

use seriatim_core::WritePointer;

use crate::thrift::{BINARY, DecodeError, I64, Reader};

/// A borrowed list of write pointers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Pointers<'a>(pub(crate) &'a [u8]);

impl<'a> Pointers<'a> {
    pub(crate) fn read(reader: &mut Reader<'a>) -> Result<Pointers<'a>, DecodeError> {
        reader.list(I64).map(|(_, bytes)| Pointers(bytes))
    }

    /// The pointers, in the order sent. A negative number becomes a pointer that is never issued.
    pub fn iter(self) -> impl ExactSizeIterator<Item = WritePointer> + 'a {
        self.0.as_chunks().0.iter().map(|bytes| WritePointer(u64::from_be_bytes(*bytes)))
    }

    /// An owned copy.
    pub fn to_list(self) -> PointerList {
        PointerList(self.0.to_vec())
    }
}

/// An owned list of write pointers, which a reply copies without encoding it again.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PointerList(Vec<u8>);

impl PointerList {
    /// Borrows the list.
    pub fn as_pointers(&self) -> Pointers<'_> {
        Pointers(&self.0)
    }
}

impl FromIterator<WritePointer> for PointerList {
    fn from_iter<I: IntoIterator<Item = WritePointer>>(pointers: I) -> PointerList {
        let mut bytes = Vec::new();
        pointers.into_iter().for_each(|pointer| bytes.extend_from_slice(&pointer.0.to_be_bytes()));
        PointerList(bytes)
    }
}

/// A borrowed set of change keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Keys<'a> {
    len: usize,
    bytes: &'a [u8],
}

impl<'a> Keys<'a> {
    pub(crate) fn read(reader: &mut Reader<'a>) -> Result<Keys<'a>, DecodeError> {
        reader.list(BINARY).map(|(len, bytes)| Keys { len, bytes })
    }

    /// The number of keys.
    pub fn len(self) -> usize {
        self.len
    }

    /// True if there are no keys.
    pub fn is_empty(self) -> bool {
        self.len == 0
    }

    /// The keys, in the order sent.
    pub fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        Keys::of_prefix(self.bytes)
    }

    /// The first `max` bytes of the encoded keys, for [`Keys::of_prefix`].
    pub fn prefix(self, max: usize) -> &'a [u8] {
        &self.bytes[..max.min(self.bytes.len())]
    }

    /// The keys that lie wholly in a prefix.
    pub fn of_prefix(prefix: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let mut reader = Reader(prefix);
        std::iter::from_fn(move || reader.binary().ok())
    }
}

/// A key as Tephra shows it in a conflict: printable ASCII as it is, the backslash and all other bytes as `\xHH`.
pub fn printable(key: &[u8]) -> String {
    key.iter().fold(String::new(), |mut text, byte| {
        match byte {
            b' '..=b'~' if *byte != b'\\' => text.push(char::from(*byte)),
            _ => write!(text, "\\x{byte:02X}").expect("writing to a String cannot fail"),
        }
        text
    })
}
