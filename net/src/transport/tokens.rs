//! Client authentication: token hashes, with their roles and rights.
//!
//! The server stores only the SHA-256 of each token, in its file and in memory. That is enough for random 256-bit
//! tokens. It would not protect a password.
//!
//! ```text
//! # role name sha256-of-the-token
//! client orders 5994471abb01112afcc18159f6cc74b4f511b99806da59b3caf5a9c173cacfc5
//! ```
//!
//! A line that starts with `limited` is that of a client with only the rights that follow its hash. `rights.rs` has
//! their syntax.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use seriatim_files::text::BOM;
use seriatim_wire::Role;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::transport::rights::{Grant, Rights, RightsError};

/// The first word on the line of a limited token.
const LIMITED: &str = "limited";
/// Maximum length of a token's name.
const NAME_BYTES_MAX: usize = 64;

/// The SHA-256 of a token.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct TokenHash([u8; 32]);

impl TokenHash {
    fn of(token: &[u8]) -> TokenHash {
        TokenHash(Sha256::digest(token).into())
    }

    fn to_hex(self) -> String {
        self.0.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn from_hex(text: &str) -> Option<TokenHash> {
        let digits: Option<Vec<u8>> = text.chars().map(|c| c.to_digit(16).map(|digit| digit as u8)).collect();
        let bytes: Vec<u8> = digits?.chunks(2).map(|pair| pair[0] << 4 | pair.get(1).unwrap_or(&0)).collect();
        let is_whole = text.len() == 64;
        bytes.try_into().ok().filter(|_| is_whole).map(TokenHash)
    }
}

impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenHash(…)")
    }
}

/// The tokens that a server accepts.
#[derive(Clone, Debug)]
pub struct Tokens(Vec<Entry>);

#[derive(Clone, Debug)]
struct Entry {
    role: Role,
    hash: TokenHash,
    grant: Arc<Grant>,
}

/// An error in a token file. It never quotes the file, which might contain a token by mistake.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("line {line}: {fault}")]
pub struct TokensError {
    /// Line number, from 1.
    pub line: usize,
    /// The error in that line.
    pub fault: TokenFault,
}

/// An error in a token file, which unlike a [`TokensError`] also says what is wrong with a token's rights.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LineError {
    /// An error in a role, a name or a hash, or in the file as a whole.
    #[error(transparent)]
    Token(#[from] TokensError),
    /// An error in the rights of a token.
    #[error("line {line}: {fault}")]
    Rights {
        /// Line number, from 1.
        line: usize,
        /// The error in that line.
        fault: RightsError,
    },
}

/// The kind of error in a token file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TokenFault {
    /// Not three words, or wrong rights after them.
    #[error("a line is a role, a name and the SHA-256 of a token, as `seriatim token new` prints it")]
    Shape,
    /// The first word is not a role.
    #[error("the first word must be a role: client, limited or admin")]
    Role,
    /// The second word is too long.
    #[error("the name is longer than {NAME_BYTES_MAX} bytes")]
    Name,
    /// The third word is not a hash.
    #[error("the third word must be a SHA-256 of 64 hexadecimal digits")]
    Hash,
    /// The same token is already on the given line.
    #[error("duplicate of the token on line {0}")]
    Twice(usize),
    /// The file lists no token.
    #[error("the file lists no token, so no client could connect")]
    Empty,
}

impl Tokens {
    /// No token, so every client is refused. Replacing a server's tokens with it revokes the last one.
    pub fn none() -> Tokens {
        Tokens(Vec::new())
    }

    /// Like [`Tokens::read`], but reports every error in a token's rights as [`TokenFault::Shape`].
    ///
    /// # Errors
    /// The first line that is wrong.
    pub fn parse(text: &str) -> Result<Tokens, TokensError> {
        Tokens::read(text).map_err(|error| match error {
            LineError::Token(error) => error,
            LineError::Rights { line, .. } => TokensError { line, fault: TokenFault::Shape },
        })
    }

    /// Parses lines of `role name hash` and of `limited name hash rights`, ignoring empty lines and `#` comments.
    ///
    /// # Errors
    /// The first line that is wrong.
    pub fn read(text: &str) -> Result<Tokens, LineError> {
        let mut entries: Vec<(usize, Entry)> = Vec::new();
        for (line, words) in (1..).zip(text.lines()) {
            let words = words_of(words.trim_start_matches(BOM));
            if words.is_empty() {
                continue;
            }
            let entry = Entry::read(line, &words)?;
            if let Some((first, _)) = entries.iter().find(|(_, other)| other.hash == entry.hash) {
                return Err(TokensError { line, fault: TokenFault::Twice(*first) }.into());
            }
            entries.push((line, entry));
        }
        match entries.is_empty() {
            true => Err(TokensError { line: text.lines().count().max(1), fault: TokenFault::Empty }.into()),
            false => Ok(Tokens(entries.into_iter().map(|(_, entry)| entry).collect())),
        }
    }

    /// Formats the line of a token file for `token`.
    pub fn line(role: Role, name: &str, token: &str) -> String {
        format!("{role} {name} {}", TokenHash::of(token.as_bytes()).to_hex())
    }

    /// Formats the line of a token file for a `token` that has only these rights.
    pub fn limited_line(name: &str, token: &str, rights: &Rights) -> String {
        format!("{LIMITED} {name} {} {rights}", TokenHash::of(token.as_bytes()).to_hex())
    }

    /// The tokens that have the role admin, together with all of `others`. Not a stable API.
    #[doc(hidden)]
    #[must_use]
    pub fn admins_and(&self, others: &Tokens) -> Tokens {
        let admins = self.0.iter().filter(|entry| entry.role == Role::Admin);
        Tokens(admins.chain(&others.0).cloned().collect())
    }

    /// The number of tokens.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// True only for [`Tokens::none`].
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// What a token grants. Compares every entry, each in constant time.
    fn credentials(&self, hash: TokenHash) -> Option<Credentials> {
        let is_it = |entry: &Entry| bool::from(entry.hash.0.ct_eq(&hash.0));
        let entry = self.0.iter().fold(None, |found, entry| if is_it(entry) { Some(entry) } else { found })?;
        Some(Credentials { role: entry.role, grant: Some(Arc::clone(&entry.grant)), token: Some(hash) })
    }
}

/// The words of a line before its comment. On the line of a limited token, only a `#` at the start of a word begins the
/// comment. Otherwise `read=a#1` would grant the table `a`.
fn words_of(line: &str) -> Vec<&str> {
    if line.split_whitespace().next() == Some(LIMITED) {
        return line.split_whitespace().take_while(|word| !word.starts_with('#')).collect();
    }
    line.split('#').next().unwrap_or_default().split_whitespace().collect()
}

impl Entry {
    fn read(line: usize, words: &[&str]) -> Result<Entry, LineError> {
        let wrong = |fault| LineError::Token(TokensError { line, fault });
        let wrong_rights = |fault| LineError::Rights { line, fault };
        let [role, name, hash, rights @ ..] = words else { return Err(wrong(TokenFault::Shape)) };
        let is_limited = *role == LIMITED;
        if !is_limited && let Some(fourth) = rights.first() {
            let is_right = fourth.contains('=');
            return Err(if is_right { wrong_rights(RightsError::NotLimited) } else { wrong(TokenFault::Shape) });
        }
        let role = match Role::ALL.into_iter().find(|known| known.name() == *role) {
            Some(role) => role,
            None if is_limited => Role::Client,
            None => return Err(wrong(TokenFault::Role)),
        };
        if name.len() > NAME_BYTES_MAX {
            return Err(wrong(TokenFault::Name));
        }
        let hash = TokenHash::from_hex(hash).ok_or(wrong(TokenFault::Hash))?;
        let rights = is_limited.then(|| Rights::parse(rights)).transpose().map_err(wrong_rights)?;
        Ok(Entry { role, hash, grant: Arc::new(Grant { name: Arc::from(*name), rights }) })
    }
}

/// Authenticates connections by token. Clones share their tokens, so any clone can reload them.
#[derive(Clone, Debug)]
pub struct Authenticator(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    tokens: ArcSwap<Tokens>,
    /// Grows with every replacement.
    version: AtomicU64,
}

/// A connection's role, and the token that granted it, if one was required.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    pub role: Role,
    /// The name and the rights of the token.
    pub grant: Option<Arc<Grant>>,
    token: Option<TokenHash>,
}

impl Credentials {
    /// Full access: for every client of a server without tokens, and for the internal client.
    pub const TRUSTED: Credentials = Credentials { role: Role::Admin, grant: None, token: None };

    /// Whether the token has only the rights that its line lists.
    pub fn is_limited(&self) -> bool {
        self.grant.as_ref().is_some_and(|grant| grant.rights.is_some())
    }

    /// Whether these credentials lack a right for a table, a topic or a consumer that `earlier` had.
    pub fn is_narrower_than(&self, earlier: &Credentials) -> bool {
        matches!((&self.grant, &earlier.grant), (Some(grant), Some(earlier)) if !grant.includes(earlier))
    }
}

impl Authenticator {
    /// Accepts these tokens.
    pub fn new(tokens: Tokens) -> Authenticator {
        Authenticator(Arc::new(Shared { tokens: ArcSwap::from_pointee(tokens), version: AtomicU64::new(0) }))
    }

    /// Replaces the tokens. Shortly afterwards, connections whose token was removed or has lost a right are closed, and
    /// the others have their token's new role and rights.
    pub fn replace(&self, tokens: Tokens) {
        self.0.tokens.store(Arc::new(tokens));
        // Release, paired with the acquire in `version`: a reader of the new version also loads the new tokens. A
        // reader that admits a connection on the old tokens has not seen the new version yet, so it checks the
        // connection again.
        self.0.version.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn version(&self) -> u64 {
        self.0.version.load(Ordering::Acquire)
    }

    pub(crate) fn admit(&self, credentials: &[u8]) -> Option<Credentials> {
        self.0.tokens.load().credentials(TokenHash::of(credentials))
    }

    /// Checks a pass against the current tokens. A pass without a token is the internal client's and stays valid.
    pub(crate) fn admit_again(&self, pass: &Credentials) -> Option<Credentials> {
        let Some(token) = pass.token else { return Some(pass.clone()) };
        self.0.tokens.load().credentials(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_grants_its_role_until_revoked() {
        let (client, admin) = (Tokens::line(Role::Client, "orders", "one"), Tokens::line(Role::Admin, "me", "two"));
        let authenticator =
            Authenticator::new(Tokens::parse(&format!("# who\n\n{client} # since May\n{admin}\n")).unwrap());
        let role = |token: &str| authenticator.admit(token.as_bytes()).map(|pass| pass.role);
        assert_eq!([role("one"), role("two")], [Some(Role::Client), Some(Role::Admin)]);
        assert_eq!([role(""), role("on"), role("one "), role(&client)], [None; 4]);
        let (pass, before) = (authenticator.admit(b"one").unwrap(), authenticator.version());
        authenticator.replace(Tokens::parse(&admin).unwrap());
        assert_ne!(authenticator.version(), before);
        assert!(authenticator.admit_again(&pass).is_none());
    }

    #[test]
    fn parse_error_names_the_line_without_quoting_it() {
        let good = Tokens::line(Role::Client, "a", "secret");
        let fault = |text: &str| {
            let error = Tokens::parse(text).unwrap_err();
            assert!(!error.to_string().contains("secret"), "{error}");
            (error.line, error.fault)
        };
        assert_eq!(fault("secret"), (1, TokenFault::Shape));
        assert_eq!(fault(&format!("{good}\n\nsecret a b")), (3, TokenFault::Role));
        assert_eq!(fault("client a secret"), (1, TokenFault::Hash));
        assert_eq!(fault(&good[..good.len() - 1]), (1, TokenFault::Hash));
        assert_eq!(fault(&format!("{good}0")), (1, TokenFault::Hash));
        assert_eq!(fault(&format!("client {} 0", "n".repeat(65))), (1, TokenFault::Name));
        assert_eq!(fault(&format!("#\n{good}\n{good}")), (3, TokenFault::Twice(2)));
        assert_eq!(fault("# empty\n"), (1, TokenFault::Empty));
    }

    #[test]
    fn mistake_in_a_limited_line_never_grants_more() {
        let hash = TokenHash::of(b"secret").to_hex();
        let read = |role: &str, rest: &str| Tokens::read(&format!("# first\n{role} a {hash}{rest}"));
        let in_rights = |fault| Some(LineError::Rights { line: 2, fault });
        assert_eq!(read("limited", "").err(), in_rights(RightsError::Missing));
        assert_eq!(read("limited", " #read=a").err(), in_rights(RightsError::Missing));
        assert_eq!(read("limited", " read=a#1").err(), in_rights(RightsError::Unencoded));
        assert_eq!(read("client", " read=a").err(), in_rights(RightsError::NotLimited));
        assert_eq!(read("admin", " read=a").err(), in_rights(RightsError::NotLimited));
        assert_eq!(Tokens::parse(&format!("limited a {hash}")).unwrap_err().fault, TokenFault::Shape);
        let admitted = |tokens| Authenticator::new(tokens).admit(b"secret").unwrap();
        let limited = admitted(read("limited", " read=a # since May").unwrap());
        let unlimited = admitted(read("client", "#read=a").unwrap());
        assert_eq!((limited.role, limited.is_limited(), unlimited.is_limited()), (Role::Client, true, false));
        assert!(limited.is_narrower_than(&unlimited) && !unlimited.is_narrower_than(&limited));
    }

    #[test]
    fn hash_matches_sha256sum_and_is_hidden_from_debug() {
        let line = Tokens::line(Role::Client, "a", "abc");
        assert!(line.ends_with(" ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"), "{line}");
        let shown = format!("{:?}", Authenticator::new(Tokens::parse(&line).unwrap()));
        assert!(shown.contains("TokenHash(…)") && !shown.contains("ba78"), "{shown}");
    }

    #[test]
    fn reload_through_a_clone_changes_roles() {
        fn has_auto_traits(_: &(impl Send + Sync + Unpin + std::panic::UnwindSafe + std::panic::RefUnwindSafe)) {}
        let tokens = |role| Tokens::parse(&Tokens::line(role, "orders", "one")).unwrap();
        let authenticator = Authenticator::new(tokens(Role::Admin));
        has_auto_traits(&authenticator);
        let (pass, before) = (authenticator.admit(b"one").unwrap(), authenticator.version());
        let clone = authenticator.clone();
        std::thread::spawn(move || clone.replace(tokens(Role::Client))).join().unwrap();
        assert_ne!(authenticator.version(), before);
        assert_eq!(authenticator.admit_again(&pass).unwrap().role, Role::Client);
    }
}
