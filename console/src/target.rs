//! Which server a command talks to.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use clap::Args;
use seriatim_client::{Cause, Client, ClientOptions, Tls, TlsError, Token};
use seriatim_files::secret::printable;
use seriatim_files::tls::{explain, explain_io, explain_pem};
use seriatim_perf::Target;

use crate::output::chain;
use crate::small_file;

/// No argument holds a token, for everybody on a machine sees everybody's arguments.
const TOKEN_VARIABLE: &str = "SERIATIM_TOKEN";

/// How long a load waits for a cluster to have a leader.
const LEADER_WITHIN: Duration = Duration::from_secs(5);

/// A server, and what it asks of those who come.
#[derive(Args, Debug)]
pub struct ServerArgs {
    /// The server: HOST:PORT, or unix:PATH. The members of a cluster with commas between them: whoever leads is found
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7600")]
    pub addr: String,
    /// The file that holds the token for a server that asks for one. Without it: what SERIATIM_TOKEN holds
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Connect under TLS, to a server whose certificate is signed by one in this file (PEM). For those that browsers trust:
    /// /etc/ssl/certs/ca-certificates.crt
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// The content of both files. They may be pipes, which can be read only once.
    #[arg(skip)]
    credentials: OnceLock<Credentials>,
}

type Credentials = (Option<Token>, Option<Tls>);

/// The server to talk to.
#[derive(Args, Debug)]
pub struct TargetArgs {
    #[command(flatten)]
    pub server: ServerArgs,
    /// Seconds to wait for an answer
    #[arg(long, value_name = "S", default_value_t = 5.0, value_parser = seconds)]
    timeout_secs: f64,
}

impl TargetArgs {
    /// Connects.
    pub fn connect(&self) -> Result<Client, Box<dyn Error>> {
        self.connect_to(&self.server.addr)
    }

    /// Connects to another server in the same way.
    pub fn connect_to(&self, addresses: &str) -> Result<Client, Box<dyn Error>> {
        let options = ClientOptions {
            // Somebody waits at a terminal: say at once that nobody answers.
            attempts_max: 1,
            ..self.server.options(Duration::from_secs_f64(self.timeout_secs))?
        };
        Client::connect(addresses, options).map_err(|error| {
            let advice = match &error {
                seriatim_client::Error::Connect { cause: Cause::Io(io), .. } => self.server.advice(Some(io)),
                seriatim_client::Error::Connect { cause: Cause::Closed, .. } => self.server.advice(None),
                seriatim_client::Error::Connect { cause: Cause::Silent, .. } => {
                    self.server.advice(Some(&ErrorKind::TimedOut.into()))
                }
                _ => None,
            };
            advice.map_or_else(|| error.into(), Into::into)
        })
    }
}

impl ServerArgs {
    /// The servers at `addr`.
    pub fn new(addr: &str, token_file: Option<PathBuf>, tls_ca: Option<PathBuf>) -> ServerArgs {
        ServerArgs { addr: addr.to_owned(), token_file, tls_ca, credentials: OnceLock::new() }
    }

    /// How to connect there, with so much time for each step.
    pub fn options(&self, timeout: Duration) -> Result<ClientOptions, Box<dyn Error>> {
        let (token, tls) = self.credentials()?;
        Ok(ClientOptions { connect_timeout: timeout, request_timeout: timeout, token, tls, ..ClientOptions::default() })
    }

    /// What to do where nobody answers, for this reason, or where the connection was closed at once.
    pub fn advice(&self, unheard: Option<&io::Error>) -> Option<String> {
        let ServerArgs { addr, tls_ca, .. } = self;
        let why = unheard.map(|error| chain(error)).unwrap_or_default();
        match (unheard.map(io::Error::kind), tls_ca) {
            (Some(ErrorKind::ConnectionRefused), _) => {
                Some(format!("nobody listens at {addr}: start a server with `seriatim serve`"))
            }
            (Some(ErrorKind::InvalidData), Some(_)) => {
                Some(format!("TLS connection to {addr} failed: {}", unheard.and_then(explain_io).unwrap_or(why)))
            }
            (Some(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset), Some(_)) => Some(format!(
                "TLS connection to {addr} failed: the server closed it; it may have no TLS, or too many connections"
            )),
            (Some(ErrorKind::InvalidInput), _) => Some(format!("{addr} is no address of a server: give HOST:PORT")),
            (Some(ErrorKind::TimedOut | ErrorKind::WouldBlock), _) => {
                Some(format!("{addr} did not answer in time: is that machine up, and does a firewall let you through?"))
            }
            (Some(ErrorKind::NotFound), _) if addr.contains("unix:") => {
                Some(format!("there is no socket at {addr}: start a server with `seriatim serve --unix PATH`"))
            }
            (Some(ErrorKind::PermissionDenied), _) if addr.contains("unix:") => Some(format!(
                "you may not use the socket at {addr}: join the group that it belongs to, `seriatim` for the packaged service, \
                 and log in again"
            )),
            // The system has no kind for it.
            (Some(_), _) if why.contains("lookup address") => {
                Some(format!("no machine has the name in {addr}: look for a slip, or give its IP address ({why})"))
            }
            (None, None) => {
                Some(format!("{addr} closed the connection at once: if it speaks TLS, say whom to trust with --tls-ca"))
            }
            _ => None,
        }
    }

    /// The server, for a load: of a cluster the member that leads.
    pub fn target(&self) -> Result<Target, Box<dyn Error>> {
        let (token, tls) = self.credentials()?;
        let address = self.leader().unwrap_or_else(|| self.addr.clone());
        Ok(Target { address: address.as_str().into(), token, tls })
    }

    /// Where the member listens that leads, if this is a cluster that has one within some seconds; else the server that answers.
    fn leader(&self) -> Option<String> {
        let client = Client::connect(self.addr.as_str(), self.options(LEADER_WITHIN).ok()?).ok()?;
        if client.members().ok()?.me == 0 {
            return Some(client.address().to_string());
        }
        // Only who leads answers this, and the client goes on until somebody does.
        client.snapshot().ok()?;
        client.members().ok()?.leading().map(|leader| leader.client.clone())
    }

    fn credentials(&self) -> Result<Credentials, Box<dyn Error>> {
        if let Some(read) = self.credentials.get() {
            return Ok(read.clone());
        }
        let read = (self.token()?, self.tls()?);
        Ok(self.credentials.get_or_init(|| read).clone())
    }

    fn token(&self) -> Result<Option<Token>, Box<dyn Error>> {
        let Some(file) = &self.token_file else {
            return Ok(std::env::var(TOKEN_VARIABLE).ok().map(|token| token.as_str().into()));
        };
        let token = small_file::read_text(file)
            .map_err(|error| format!("read the token in {}: {error}", printable(file).display()))?;
        if token.trim().lines().count() > 1 {
            return Err(
                format!("read the token in {}: it has several lines; keep only the token", file.display()).into()
            );
        }
        Ok(Some(token.as_str().into()))
    }

    fn tls(&self) -> Result<Option<Tls>, Box<dyn Error>> {
        let Some(file) = &self.tls_ca else { return Ok(None) };
        let failed = |why: String| format!("read certificates in {}: {why}", file.display());
        let certificates = seriatim_files::read(file).map_err(|error| failed(error.to_string()))?;
        let tls = Tls::trusting(&certificates).map_err(|error| match error {
            TlsError::Pem(error) => explain_pem(&error),
            TlsError::Certificate(error) => explain(&error),
            other => chain(&other),
        });
        Ok(Some(tls.map_err(failed)?))
    }
}

/// A client error with its causes; a TLS failure is explained.
pub fn describe(error: &seriatim_client::Error) -> String {
    let tls = match error {
        seriatim_client::Error::Connect { cause: Cause::Io(io), .. } => explain_io(io),
        _ => None,
    };
    tls.map_or_else(|| chain(error), |why| format!("TLS: {why}"))
}

fn seconds(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(seconds) if seconds > 0.0 && seconds <= 86_400.0 => Ok(seconds),
        _ => Err("a number of seconds above 0 and up to 86400".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_is_not_answered_is_told_what_to_do() {
        let advice = |addr: &str, unheard: io::Error| ServerArgs::new(addr, None, None).advice(Some(&unheard));
        let lookup = io::Error::other("failed to lookup address information: Name or service not known");
        for (addr, unheard, says) in [
            ("db:7600", ErrorKind::ConnectionRefused.into(), "seriatim serve"),
            ("db:7600", ErrorKind::TimedOut.into(), "firewall"),
            ("db:7600", lookup, "IP address"),
            ("unix:/run/seriatim/socket", ErrorKind::NotFound.into(), "--unix PATH"),
            ("unix:/run/seriatim/socket", ErrorKind::PermissionDenied.into(), "join the group"),
        ] {
            let advice = advice(addr, unheard).unwrap_or_default();
            assert!(advice.contains(addr) && advice.contains(says), "{advice}");
        }
        assert_eq!(advice("db:7600", ErrorKind::BrokenPipe.into()), None);
    }
}
