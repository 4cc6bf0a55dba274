//! What a client shows a server that asks who it is.

use std::fmt;
use std::sync::Arc;

use seriatim_files::text::BOM;

/// A secret by which a server knows a client and its role. It is not in its `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(Arc<str>);

impl Token {
    /// The credentials of a [`Hello`](seriatim_wire::Hello).
    pub fn bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

/// Space around it, as at the end of a file, does not count, nor does a byte-order mark.
impl From<&str> for Token {
    fn from(text: &str) -> Token {
        Token(text.trim_start_matches(BOM).trim().into())
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(…)")
    }
}

#[cfg(test)]
mod tests {
    use crate::ClientOptions;

    #[test]
    fn debug_output_does_not_hold_the_token() {
        let options = ClientOptions { token: Some("\u{feff}s3cret\r\n".into()), ..ClientOptions::default() };
        assert_eq!(options.hello(None).credentials, b"s3cret");
        let shown = format!("{options:?} {:?}", options.hello(None));
        assert!(shown.contains("Token(…)") && !shown.contains("s3cret"), "{shown}");
    }
}
