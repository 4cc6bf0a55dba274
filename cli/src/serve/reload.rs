//! What a server reads again when it is told to, by SIGHUP. What is broken is refused, and what there was stays.

use std::error::Error;
use std::path::{Path, PathBuf};

use seriatim_files::secret::printable;
use seriatim_files::tls::{explain, explain_pem};
use seriatim_net::{Authenticator, Identity, IdentityError, Tokens};

use seriatim_console::output::chain;
use seriatim_console::small_file;

/// The files that are read again, and what goes by them.
#[derive(Default)]
pub struct Reload {
    tokens: Option<(PathBuf, Authenticator)>,
    identity: Option<(PathBuf, PathBuf, Identity)>,
}

impl Reload {
    /// Reads the tokens that a server asks for.
    pub fn tokens(&mut self, file: &Path) -> Result<Authenticator, Box<dyn Error>> {
        let gate = Authenticator::new(read_tokens(file)?);
        self.tokens = Some((file.to_owned(), gate.clone()));
        Ok(gate)
    }

    /// Reads the certificate that a server shows, and its key.
    pub fn identity(&mut self, certificate: &Path, key: &Path) -> Result<Identity, String> {
        let identity = Identity::read(certificate, key).map_err(describe_identity)?;
        self.identity = Some((certificate.to_owned(), key.to_owned(), identity.clone()));
        Ok(identity)
    }

    /// False if there is nothing to read again: then the signal is that of a terminal that closes.
    pub fn has_files(&self) -> bool {
        self.tokens.is_some() || self.identity.is_some()
    }

    /// Reads everything again.
    pub fn run(&self) {
        if let Some((file, gate)) = &self.tokens {
            match read_tokens(file) {
                Ok(tokens) => {
                    tracing::info!("{}: {} tokens from now on", file.display(), tokens.len());
                    gate.replace(tokens);
                }
                Err(error) => tracing::error!("{}; the tokens stay as they were", chain(error.as_ref())),
            }
        }
        if let Some((certificate, key, identity)) = &self.identity {
            match identity.read_again(certificate, key) {
                Ok(()) => tracing::info!("{}: shown from now on", certificate.display()),
                Err(error) => tracing::error!("{}; the certificate stays as it was", describe_identity(error)),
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

fn read_tokens(file: &Path) -> Result<Tokens, Box<dyn Error>> {
    let text = small_file::read_text_lossy(file)
        .map_err(|error| format!("read the tokens in {}: {error}", printable(file).display()))?;
    Tokens::parse(&text).map_err(|error| format!("the tokens in {}: {error}", file.display()).into())
}
