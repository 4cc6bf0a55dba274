//! Reloads tokens and the TLS certificate on SIGHUP. If a file is invalid, the previous contents stay in effect.

use std::error::Error;
use std::path::{Path, PathBuf};

use seriatim_files::secret::printable;
use seriatim_files::tls::{explain, explain_pem};
use seriatim_net::{Authenticator, Identity, IdentityError, LineError, TokenFault, Tokens, TokensError};

use seriatim_console::output::chain;
use seriatim_console::small_file;

/// The reloadable files, each with the handle that it updates.
#[derive(Default)]
pub struct Reload {
    tokens: Option<(PathBuf, Authenticator)>,
    /// The tokens that the file had at the start.
    first_tokens: Option<Tokens>,
    admins: Option<Admins>,
    identity: Option<(PathBuf, PathBuf, Identity)>,
}

/// A second port, which accepts only the file's admin tokens, and tokens of its own.
struct Admins {
    own: Tokens,
    authenticator: Authenticator,
}

impl Reload {
    /// Loads the tokens and registers their file for reloading.
    pub fn tokens(&mut self, file: &Path) -> Result<Authenticator, Box<dyn Error>> {
        let tokens = read_tokens(file, false)?;
        self.first_tokens = Some(tokens.clone());
        let authenticator = Authenticator::new(tokens);
        self.tokens = Some((file.to_owned(), authenticator.clone()));
        Ok(authenticator)
    }

    /// An authenticator for a second port. It accepts the admin tokens of the tokens file, also after a reload, and the
    /// tokens in `own`. `None` if there is no tokens file.
    pub fn admins_and(&mut self, own: Tokens) -> Option<Authenticator> {
        let authenticator = Authenticator::new(self.first_tokens.as_ref()?.admins_and(&own));
        self.admins = Some(Admins { own, authenticator: authenticator.clone() });
        Some(authenticator)
    }

    /// Loads the certificate and key and registers their files for reloading.
    pub fn identity(&mut self, certificate: &Path, key: &Path) -> Result<Identity, String> {
        let identity = Identity::read(certificate, key).map_err(describe_identity)?;
        self.identity = Some((certificate.to_owned(), key.to_owned(), identity.clone()));
        Ok(identity)
    }

    /// False if there is nothing to reload; SIGHUP may then come from a closing terminal.
    pub fn has_files(&self) -> bool {
        self.tokens.is_some() || self.identity.is_some()
    }

    /// Reloads all files.
    pub fn run(&self) {
        if let Some((file, authenticator)) = &self.tokens {
            // A pipe is empty whenever it is read again, which does not mean that its tokens are revoked.
            let tokens = read_tokens(file, file.is_file());
            if let (Ok(tokens), Some(admins)) = (&tokens, &self.admins) {
                admins.authenticator.replace(tokens.admins_and(&admins.own));
            }
            match tokens {
                Ok(tokens) if tokens.is_empty() => {
                    authenticator.replace(tokens);
                    tracing::warn!(
                        "{} lists no token, so every client is refused: put a line from `seriatim token new` there, and \
                         send SIGHUP",
                        file.display()
                    );
                }
                Ok(tokens) => {
                    tracing::info!("{}: reloaded {} tokens", file.display(), tokens.len());
                    authenticator.replace(tokens);
                }
                Err(error) => tracing::error!("{}; keeping the previous tokens", chain(error.as_ref())),
            }
        }
        if let Some((certificate, key, identity)) = &self.identity {
            match identity.read_again(certificate, key) {
                Ok(()) => tracing::info!("{}: reloaded the certificate", certificate.display()),
                Err(error) => tracing::error!("{}; keeping the previous certificate", describe_identity(error)),
            }
        }
    }
}

/// The file, the cause and the remedy.
pub fn describe_identity(error: IdentityError) -> String {
    match &error {
        IdentityError::Pem { source, .. } => format!("{error}: {}", explain_pem(source)),
        IdentityError::Pair { source, .. } => format!("{error}: {}", explain(source)),
    }
}

fn read_tokens(file: &Path, may_be_empty: bool) -> Result<Tokens, Box<dyn Error>> {
    let text = small_file::read_text_lossy(file)
        .map_err(|error| format!("read the tokens in {}: {error}", printable(file).display()))?;
    match Tokens::read(&text) {
        Err(LineError::Token(TokensError { fault: TokenFault::Empty, .. })) if may_be_empty => Ok(Tokens::none()),
        parsed => parsed.map_err(|error| format!("the tokens in {}: {error}", file.display()).into()),
    }
}
