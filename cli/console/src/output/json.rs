//! JSON output in which every 64-bit id is repeated as a string: `"tx":17,"tx_str":"17"`.
//!
//! `jq` and JavaScript round numbers above 2^53, and a rounded id names another transaction. The strings are added by key while
//! the value is written, so reports of other crates get them too, fields keep their order, and a long list is not copied.

use std::io::{self, Write};

use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};
use seriatim_core::text::needs_escape;

/// Keys under which a number is an id in every output.
const ID_KEYS: &[&str] = &[
    "before",
    "boot",
    "bound",
    "clean_bound",
    "commit",
    "commit_number",
    "first",
    "first_csn",
    "id",
    "last",
    "leader",
    "member",
    "next_pointer",
    "read_pointer",
    "seed",
    "session",
    "snapshot",
    "timestamp",
    "told_by",
    "tx",
    "version",
    "visibility_bound",
    "window_end",
];

/// Writes a value as one line. `id_keys` are further keys that hold ids in this output, and may be counts in others.
pub fn write_line(out: &mut dyn Write, value: &impl Serialize, id_keys: &[&str]) -> io::Result<()> {
    let formatter = IdStrings { id_keys, key: String::new(), in_key: false, copy: None };
    value.serialize(&mut Serializer::with_formatter(&mut *out, formatter))?;
    writeln!(out)
}

struct IdStrings<'k> {
    id_keys: &'k [&'k str],
    /// The most recent key.
    key: String,
    in_key: bool,
    /// The current value with its numbers quoted, as long as it is an id, null or a list of ids.
    copy: Option<String>,
}

impl IdStrings<'_> {
    fn write_and_copy<W: ?Sized + Write>(&mut self, out: &mut W, text: &str) -> io::Result<()> {
        if let Some(copy) = &mut self.copy {
            copy.push_str(text);
        }
        out.write_all(text.as_bytes())
    }
}

impl Formatter for IdStrings<'_> {
    fn begin_object<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.copy = None;
        out.write_all(b"{")
    }

    fn begin_object_key<W: ?Sized + Write>(&mut self, out: &mut W, first: bool) -> io::Result<()> {
        self.key.clear();
        self.in_key = true;
        if first { Ok(()) } else { out.write_all(b",") }
    }

    fn end_object_key<W: ?Sized + Write>(&mut self, _: &mut W) -> io::Result<()> {
        self.in_key = false;
        self.copy = ID_KEYS.iter().chain(self.id_keys).any(|key| *key == self.key).then(String::new);
        Ok(())
    }

    fn end_object_value<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        // Values of other types are not copied: for them this is empty, or a list with gaps.
        let is_whole = |copy: &String| serde_json::from_str::<serde::de::IgnoredAny>(copy).is_ok();
        self.copy.take().filter(is_whole).map_or(Ok(()), |copy| write!(out, ",\"{}_str\":{copy}", self.key))
    }

    fn write_u64<W: ?Sized + Write>(&mut self, out: &mut W, value: u64) -> io::Result<()> {
        if let Some(copy) = &mut self.copy {
            copy.push_str(&format!("\"{value}\""));
        }
        write!(out, "{value}")
    }

    fn write_null<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.write_and_copy(out, "null")
    }

    fn begin_array<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.write_and_copy(out, "[")
    }

    fn begin_array_value<W: ?Sized + Write>(&mut self, out: &mut W, first: bool) -> io::Result<()> {
        self.write_and_copy(out, if first { "" } else { "," })
    }

    fn end_array<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.write_and_copy(out, "]")
    }

    fn begin_string<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.copy = None;
        out.write_all(b"\"")
    }

    /// JSON allows C1 controls and bidi overrides unescaped, but this output is read in terminals too.
    fn write_string_fragment<W: ?Sized + Write>(&mut self, out: &mut W, mut text: &str) -> io::Result<()> {
        if self.in_key {
            self.key.push_str(text);
        }
        while let Some((at, character)) = text.match_indices(needs_escape).next() {
            out.write_all(&text.as_bytes()[..at])?;
            character.encode_utf16().try_for_each(|unit| write!(out, "\\u{unit:04x}"))?;
            text = &text[at + character.len()..];
        }
        out.write_all(text.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn written(value: &Value) -> String {
        let mut out = Vec::new();
        write_line(&mut out, value, &["left"]).unwrap();
        String::from_utf8(out).unwrap().trim_end().to_owned()
    }

    #[test]
    fn ids_get_strings_whatever_their_value() {
        assert_eq!(written(&json!([{ "tx": 0 }])), r#"[{"tx":0,"tx_str":"0"}]"#);
        assert_eq!(written(&json!({ "id": { "tx": null } })), r#"{"id":{"tx":null,"tx_str":null}}"#);
        assert_eq!(written(&json!({ "left": [1, 2] })), r#"{"left":[1,2],"left_str":["1","2"]}"#);
        assert_eq!(written(&json!({ "left": [] })), r#"{"left":[],"left_str":[]}"#);
        let others = json!({ "version": "0.1", "open": 3, "first": true, "last": [0.5, 1], "left": ["a"], "id": {} });
        assert_eq!(written(&others), others.to_string());
    }

    #[test]
    fn escaped_strings_keep_their_value() {
        let value = json!("ü\u{9b}\n\u{202e}\u{e0041}x");
        assert_eq!(written(&value), r#""ü\u009b\n\u202e\udb40\udc41x""#);
        assert_eq!(serde_json::from_str::<Value>(&written(&value)).unwrap(), value);
    }
}
