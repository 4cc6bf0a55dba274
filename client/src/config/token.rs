//! Authentication tokens.

use std::fmt;
use std::sync::Arc;

use seriatim_files::text::BOM;

/// The secret that authenticates a client and determines its role. `Debug` output omits it.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(Arc<str>);

impl Token {
    /// The credentials of a [`Hello`](seriatim_wire::Hello).
    pub fn bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

/// Strips a byte-order mark and surrounding whitespace, such as the newline at the end of a file.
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
