//! Authentication tokens.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use seriatim_files::text::{BOM, decode};

/// The secret that authenticates a client and determines its role. `Debug` output omits it.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    secret: Arc<str>,
    /// The file that may have a newer one.
    file: Option<Arc<Path>>,
}

impl Token {
    /// The credentials of a [`Hello`](seriatim_wire::Hello).
    pub fn bytes(&self) -> &[u8] {
        self.secret.as_bytes()
    }

    /// Has each new connection read the token from this file again, so that it can be rotated while the program runs. While the
    /// file is unreadable or does not have exactly one line, this token is sent. So it is if the file is a pipe.
    #[must_use]
    pub fn renewed_from(self, file: impl AsRef<Path>) -> Token {
        // The program may change its directory.
        Token { file: std::path::absolute(file).ok().map(Arc::from), ..self }
    }

    /// The token that its file has now.
    pub(crate) fn renewed(&self) -> Option<Token> {
        let file = self.file.as_deref().filter(|file| file.is_file())?;
        let text = decode(&seriatim_files::read(file).ok()?).ok()?;
        Some(Token::from(&*text)).filter(|token| token.secret.lines().count() == 1)
    }
}

/// Strips a byte-order mark and surrounding whitespace, such as the newline at the end of a file.
impl From<&str> for Token {
    fn from(text: &str) -> Token {
        Token { secret: text.trim_start_matches(BOM).trim().into(), file: None }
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
