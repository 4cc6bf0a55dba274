//! Keys, values and payloads in JSON and CSV: as text where they are text, and otherwise as hexadecimal digits.

use serde::ser::{Serialize, SerializeMap, Serializer};

/// A field with text under its name, or with hexadecimal digits under `NAME_hex`.
pub struct Bytes<'a> {
    pub name: &'static str,
    pub bytes: &'a [u8],
    pub always_hex: bool,
}

impl<'a> Bytes<'a> {
    /// `None` if the field is hexadecimal.
    pub fn text(&self) -> Option<&'a str> {
        as_text(self.bytes).filter(|_| !self.always_hex)
    }
}

impl Serialize for Bytes<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(1))?;
        match self.text() {
            Some(text) => map.serialize_entry(self.name, text)?,
            None => map.serialize_entry(&format!("{}_hex", self.name), &hex(self.bytes))?,
        }
        map.end()
    }
}

/// The bytes, if they are text. Shells and PostgreSQL cannot keep a NUL in a string.
pub fn as_text(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'))
}

pub fn hex(bytes: &[u8]) -> String {
    let digit = |half: u8| char::from(b"0123456789abcdef"[usize::from(half)]);
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

/// Also takes upper case, and the prefixes that SQL databases print.
pub fn from_hex(text: &[u8]) -> Option<Vec<u8>> {
    let digits = text.strip_prefix(b"0x").or_else(|| text.strip_prefix(b"\\x")).unwrap_or(text);
    let (pairs, []) = digits.as_chunks() else { return None };
    let half = |digit: u8| char::from(digit).to_digit(16);
    pairs.iter().map(|[high, low]| Some((half(*high)? << 4 | half(*low)?) as u8)).collect()
}
