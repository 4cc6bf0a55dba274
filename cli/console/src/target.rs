//! The flags that select a server, and advice for connection errors.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::{Once, OnceLock};
use std::time::{Duration, Instant};

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use seriatim_client::tables::Tables;
use seriatim_client::{Cause, Client, ClientOptions, Tls, TlsError, Token};
use seriatim_files::secret::printable;
use seriatim_files::secret::without_passwords;
use seriatim_files::tls::{explain, explain_io, explain_pem};

use crate::output::{chain, print_note};
use crate::small_file;

/// A token is never an argument, because all users of a machine can read the process list.
const TOKEN_VARIABLE: &str = "SERIATIM_TOKEN";

/// Time that a load generator waits for a cluster to elect a leader.
const LEADER_WITHIN: Duration = Duration::from_secs(5);

/// The command that starts a sequencer.
const SERVE: &str = "seriatim serve";
/// The command that starts a table server.
const SERVE_TABLES: &str = "seriatim tables serve";

/// Where `seriatim tables serve` listens by default.
pub const TABLE_SERVER_ADDRESS: &str = "127.0.0.1:7650";
/// The end of an address that most likely means a table server.
const TABLE_SERVER_PORT: &str = ":7650";

/// Pause between two attempts to reach a server that is starting.
const CONNECT_AGAIN: Duration = Duration::from_millis(100);

/// A server's address, and the credentials for it.
#[derive(Args, Debug)]
pub struct ServerArgs {
    /// Server address: HOST:PORT or unix:PATH. For a cluster, list the members separated by commas; the leader is found
    /// automatically
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7600")]
    pub addr: String,
    /// File with the authentication token [default: the value of SERIATIM_TOKEN]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Connect over TLS, and verify the server's certificate against this CA file (PEM). For public CAs:
    /// /etc/ssl/certs/ca-certificates.crt
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    #[command(flatten)]
    trust_network: TrustFlag,
    /// The content of both files. They may be pipes, which can be read only once.
    #[arg(skip)]
    credentials: OnceLock<Credentials>,
}

type Credentials = (Option<Token>, Option<Tls>);

/// The flag `--trust-network` of a command that sends a token. A table server has a setting of that name in its place.
#[derive(Clone, Copy, Default, Debug)]
pub struct TrustFlag(bool);

impl TrustFlag {
    const ID: &str = "trust_network";
}

impl FromArgMatches for TrustFlag {
    fn from_arg_matches(matches: &ArgMatches) -> Result<TrustFlag, clap::Error> {
        Ok(TrustFlag(matches!(matches.try_get_one(TrustFlag::ID), Ok(Some(true)))))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        TrustFlag::from_arg_matches(matches).map(|flag| *self = flag)
    }
}

impl Args for TrustFlag {
    fn augment_args(command: Command) -> Command {
        if command.get_arguments().any(|arg| arg.get_id() == TrustFlag::ID) {
            return command;
        }
        let help = "Send the token without TLS even to another machine, although anyone on the path can read it";
        command.arg(Arg::new(TrustFlag::ID).long("trust-network").action(ArgAction::SetTrue).help(help))
    }

    fn augment_args_for_update(command: Command) -> Command {
        TrustFlag::augment_args(command)
    }
}

/// The server to talk to.
#[derive(Args, Debug)]
pub struct TargetArgs {
    // First, because each later field removes its argument from the matches.
    #[command(flatten)]
    source: AddressSource,
    /// The address and the credentials.
    #[command(flatten)]
    pub server: ServerArgs,
    /// Seconds to wait for the server: in total, or for each answer if the command reads pages or keeps running
    #[arg(long, value_name = "S", default_value_t = 5.0, value_parser = seconds)]
    timeout_secs: f64,
}

/// Whether the command line has left `--addr` at its default.
#[derive(Debug)]
struct AddressSource {
    is_default: bool,
}

impl FromArgMatches for AddressSource {
    fn from_arg_matches(matches: &ArgMatches) -> Result<AddressSource, clap::Error> {
        Ok(AddressSource { is_default: matches.value_source("addr") == Some(ValueSource::DefaultValue) })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        AddressSource::from_arg_matches(matches).map(|source| *self = source)
    }
}

impl Args for AddressSource {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

/// A client whose calls share one deadline: each use of it gets the time that is left.
pub struct TimedClient {
    client: Client,
    deadline: Instant,
}

impl TimedClient {
    /// The time until the deadline, in whole milliseconds because errors print it.
    pub fn time_left(&self) -> Duration {
        Duration::from_millis(self.deadline.saturating_duration_since(Instant::now()).as_millis().max(1) as u64)
    }
}

impl Deref for TimedClient {
    type Target = Client;

    fn deref(&self) -> &Client {
        self.client.set_request_timeout(self.time_left());
        &self.client
    }
}

impl TargetArgs {
    /// As [`TargetArgs::find`], for a command that makes a few calls. The timeout covers all of it.
    pub fn connect_timed(&self) -> Result<TimedClient, Box<dyn Error>> {
        // A pipe may take its time to deliver them.
        self.server.credentials()?;
        let deadline = Instant::now() + Duration::from_secs_f64(self.timeout_secs);
        Ok(TimedClient { client: self.find()?, deadline })
    }

    /// As [`TargetArgs::connect`]. Without `--addr`, it turns to the default table server if no sequencer listens at the
    /// default address. A command that names stores must not do that: they belong to one particular sequencer.
    pub fn find(&self) -> Result<Client, Box<dyn Error>> {
        self.connect_or_turn_to(TABLE_SERVER_ADDRESS)
    }

    fn connect_or_turn_to(&self, table_server: &str) -> Result<Client, Box<dyn Error>> {
        static SAID: Once = Once::new();
        let options = self.server.lasting_options(Duration::from_secs_f64(self.timeout_secs))?;
        let addr = &self.server.addr;
        match Client::connect_via_tables(addr.as_str(), options.clone()) {
            Err(error) if self.source.is_default && is_not_listening(&error) => {}
            connected => return connected.map_err(|error| self.server.with_advice_for_admin(addr, error)),
        }
        let connected = Client::connect_via_tables(table_server, options);
        if connected.as_ref().is_err_and(is_not_listening) {
            return Err(format!(
                "no server is listening at {addr} or {table_server}: start a server with `{SERVE_TABLES}` or \
                 `{SERVE}`, or give the address of one that runs"
            )
            .into());
        }
        SAID.call_once(|| print_note(&format!("note: using the table server at {table_server}")));
        connected.map_err(|error| self.server.with_advice_for_admin(table_server, error))
    }

    /// Connects to a sequencer, or to a table server that speaks for one, for a command whose calls grow with the data
    /// or go on. Each gets the whole timeout.
    pub fn connect(&self) -> Result<Client, Box<dyn Error>> {
        self.connect_to(&self.server.addr)
    }

    /// Connects to the sequencer of a table server, which must not be another table server. Waits up to the timeout for
    /// a sequencer that is still starting.
    pub fn connect_patiently(&self, trust_network: bool) -> Result<Client, Box<dyn Error>> {
        let (started, timeout) = (Instant::now(), Duration::from_secs_f64(self.timeout_secs));
        loop {
            let options = ClientOptions { trust_network, ..self.server.lasting_options(timeout)? };
            match Client::connect(&self.server.addr, options) {
                Err(seriatim_client::Error::Connect { cause: Cause::TokenInPlainText, .. }) => {
                    return Err(self.server.token_in_plain_text("add `sequencer` to --trust-network").into());
                }
                Err(error) if error.is_retryable() && started.elapsed() < timeout => std::thread::sleep(CONNECT_AGAIN),
                connected => return connected.map_err(|error| self.server.with_advice(error, SERVE)),
            }
        }
    }

    /// As [`TargetArgs::connect`], to a table server.
    pub fn open_tables(&self) -> Result<Tables, Box<dyn Error>> {
        let options = self.server.lasting_options(Duration::from_secs_f64(self.timeout_secs))?;
        Tables::open(&self.server.addr, options).map_err(|error| self.server.with_advice(error, SERVE_TABLES))
    }

    /// The options with which [`TargetArgs::connect`] connects.
    pub fn client_options(&self) -> Result<ClientOptions, Box<dyn Error>> {
        self.server.lasting_options(Duration::from_secs_f64(self.timeout_secs))
    }

    /// Connects to another server in the same way.
    pub fn connect_to(&self, addresses: &str) -> Result<Client, Box<dyn Error>> {
        self.server.connect(addresses, Duration::from_secs_f64(self.timeout_secs))
    }
}

impl ServerArgs {
    /// Connects to any server with these credentials. `timeout` covers that and all later calls.
    pub fn connect_timed(&self, addresses: &str, timeout: Duration) -> Result<TimedClient, Box<dyn Error>> {
        // A pipe may take its time to deliver them.
        self.credentials()?;
        let deadline = Instant::now() + timeout;
        Ok(TimedClient { client: self.connect(addresses, timeout)?, deadline })
    }

    /// Fails as soon as every candidate has failed. Later calls outlast a restart or an election, each for `timeout`.
    fn connect(&self, addresses: &str, timeout: Duration) -> Result<Client, Box<dyn Error>> {
        Client::connect_via_tables(addresses, self.lasting_options(timeout)?)
            .map_err(|error| self.with_advice_for_admin(addresses, error))
    }

    /// As [`ServerArgs::with_advice`], for a client of these addresses that accepts a table server too.
    fn with_advice_for_admin(&self, addresses: &str, error: seriatim_client::Error) -> Box<dyn Error> {
        let serve = if addresses.ends_with(TABLE_SERVER_PORT) { SERVE_TABLES } else { SERVE };
        ServerArgs::new(addresses, None, self.tls_ca.clone()).with_advice(error, serve)
    }

    fn lasting_options(&self, timeout: Duration) -> Result<ClientOptions, Box<dyn Error>> {
        Ok(ClientOptions { attempts_max: u32::MAX, ..self.options(timeout)? })
    }

    fn with_advice(&self, error: seriatim_client::Error, serve: &str) -> Box<dyn Error> {
        let addr = without_passwords(&self.addr);
        let advice = match &error {
            seriatim_client::Error::Connect { cause: Cause::NotSequencer, .. } => Some(format!(
                "{addr} is a table server: give a sequencer's address, by default with port 7600, or use `seriatim tables ls`"
            )),
            seriatim_client::Error::Connect { cause: Cause::NotTableServer, .. } => Some(format!(
                "{addr} is a sequencer: give the address of `seriatim tables serve`, by default with port 7650"
            )),
            seriatim_client::Error::Connect { cause: Cause::TokenInPlainText, .. } => {
                return self.token_in_plain_text("pass --trust-network").into();
            }
            seriatim_client::Error::Connect { cause: Cause::Io(io), .. } => self.advice_for(serve, Some(io)),
            seriatim_client::Error::Connect { cause: Cause::Closed, .. } => self.advice_for(serve, None),
            seriatim_client::Error::Connect { cause: Cause::Silent, .. } => {
                self.advice_for(serve, Some(&ErrorKind::TimedOut.into()))
            }
            seriatim_client::Error::Connect { cause: Cause::Server(refusal), .. }
                if refusal.to_string().contains("none was given") =>
            {
                return format!("{error}: pass --token-file, or set {TOKEN_VARIABLE}").into();
            }
            _ => None,
        };
        // The advice fits only one of several candidates, which the error separates with semicolons.
        let is_list = error.to_string().contains("; ") && !error.is_invalid_address();
        let advice = advice.map(|advice| if is_list { format!("{advice} ({error})") } else { advice });
        advice.map_or_else(|| error.into(), Into::into)
    }

    fn token_in_plain_text(&self, how_to_trust: &str) -> String {
        format!(
            "the token would cross the network to {} in plain text: connect over TLS with --tls-ca, or {how_to_trust} if \
             nobody can read this network's traffic",
            without_passwords(&self.addr)
        )
    }

    /// The servers at `addr`.
    pub fn new(addr: &str, token_file: Option<PathBuf>, tls_ca: Option<PathBuf>) -> ServerArgs {
        let (trust_network, credentials) = (TrustFlag::default(), OnceLock::new());
        ServerArgs { addr: addr.to_owned(), token_file, tls_ca, trust_network, credentials }
    }

    /// The same servers, with this value of `--trust-network`.
    #[must_use]
    pub fn with_trust(self, trust_network: TrustFlag) -> ServerArgs {
        ServerArgs { trust_network, ..self }
    }

    /// The client options, with `timeout` for connecting and for each request.
    pub fn options(&self, timeout: Duration) -> Result<ClientOptions, Box<dyn Error>> {
        let (token, tls) = self.credentials()?;
        Ok(ClientOptions {
            connect_timeout: timeout,
            request_timeout: timeout,
            token,
            tls,
            trust_network: self.trust_network.0,
            ..ClientOptions::default()
        })
    }

    /// A message with the next step for a failed connection. The argument is `None` if the server closed it
    /// immediately.
    pub fn advice(&self, failure: Option<&io::Error>) -> Option<String> {
        self.advice_for(SERVE, failure)
    }

    fn advice_for(&self, serve: &str, failure: Option<&io::Error>) -> Option<String> {
        let (addr, tls_ca) = (without_passwords(&self.addr), &self.tls_ca);
        let why = failure.map(|error| chain(error)).unwrap_or_default();
        let is_unix = addr.contains("unix:") || addr.contains('/');
        match (failure.map(io::Error::kind), tls_ca) {
            (Some(ErrorKind::ConnectionRefused), _) => {
                Some(format!("no server is listening at {addr}: start a server with `{serve}`"))
            }
            (Some(ErrorKind::InvalidData), Some(_)) => {
                Some(format!("TLS connection to {addr} failed: {}", failure.and_then(explain_io).unwrap_or(why)))
            }
            (Some(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset), Some(_)) => Some(format!(
                "TLS connection to {addr} failed: the server closed it; it may have no TLS, or too many connections"
            )),
            (Some(ErrorKind::InvalidInput), _) => {
                Some("the address is not valid: give HOST:PORT with a port up to 65535, and not a URL".to_owned())
            }
            (Some(ErrorKind::TimedOut | ErrorKind::WouldBlock), _) => {
                Some(format!("{addr} did not answer in time: is that machine up, and does a firewall let you through?"))
            }
            (Some(ErrorKind::NotFound), _) if is_unix => {
                Some(format!("there is no socket at {addr}: start a server with `{serve} --unix PATH`"))
            }
            (Some(ErrorKind::PermissionDenied), _) if is_unix => Some(format!(
                "you may not use the socket at {addr}: join the group that it belongs to, `seriatim` for the packaged service, \
                 and log in again"
            )),
            // A failed lookup has no `ErrorKind`.
            (Some(_), _) if why.contains("lookup address") => {
                Some(format!("cannot resolve {addr}: check the host name, or give its IP address ({why})"))
            }
            (None, None) => {
                Some(format!("{addr} closed the connection immediately: if the server uses TLS, pass --tls-ca"))
            }
            _ => None,
        }
    }

    /// The address of the standalone server that answers, or of the leader if the cluster has one within
    /// 5 s.
    pub fn leader(&self) -> Option<String> {
        self.connect_to_leader().ok().map(|client| client.address().to_string())
    }

    /// A client of that server.
    pub fn connect_to_leader(&self) -> Result<Client, Box<dyn Error>> {
        // Its callers open further connections of their own, which a table server would refuse.
        let client = Client::connect(&self.addr, self.lasting_options(LEADER_WITHIN)?)
            .map_err(|error| self.with_advice(error, SERVE))?;
        if client.members().is_ok_and(|members| members.me != 0) {
            // Only the leader answers this request, and the client retries until there is one.
            client.snapshot()?;
        }
        Ok(client)
    }

    /// The token and the TLS configuration.
    pub fn credentials(&self) -> Result<Credentials, Box<dyn Error>> {
        if let Some(read) = self.credentials.get() {
            return Ok(read.clone());
        }
        let read = (self.token()?, self.tls()?);
        Ok(self.credentials.get_or_init(|| read).clone())
    }

    fn token(&self) -> Result<Option<Token>, Box<dyn Error>> {
        let Some(file) = &self.token_file else {
            return Ok(std::env::var(TOKEN_VARIABLE)
                .ok()
                .filter(|token| !token.is_empty())
                .map(|token| token.as_str().into()));
        };
        let token = small_file::read_text(file)
            .map_err(|error| format!("read the token in {}: {error}", printable(file).display()))?;
        if token.trim().lines().count() > 1 {
            return Err(
                format!("read the token in {}: it has several lines; keep only the token", file.display()).into()
            );
        }
        Ok(Some(Token::from(token.as_str()).renewed_from(file)))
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

fn is_not_listening(error: &seriatim_client::Error) -> bool {
    let seriatim_client::Error::Connect { cause: Cause::Io(io), .. } = error else { return false };
    io.kind() == ErrorKind::ConnectionRefused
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
        _ => Err("expected a number of seconds above 0 and up to 86400".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn only_a_default_address_gives_way_to_the_table_server() {
        // Nothing can listen on port 0.
        let unused = "127.0.0.1:0";
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let table_server = silent.local_addr().unwrap().to_string();
        let error = |flags: &[&str], table_server: &str| {
            let command = TargetArgs::augment_args(Command::new("status").no_binary_name(true));
            let command = command.mut_arg("addr", |addr| addr.default_value(unused));
            let matches = command.get_matches_from([flags, &["--timeout-secs", "0.05"]].concat());
            TargetArgs::from_arg_matches(&matches).unwrap().connect_or_turn_to(table_server).unwrap_err().to_string()
        };
        assert!(error(&[], &table_server).starts_with(&format!("{table_server} did not answer")));
        assert!(error(&[], unused).starts_with(&format!("no server is listening at {unused} or {unused}:")));
        assert!(error(&["--addr", unused], &table_server).starts_with(&format!("no server is listening at {unused}:")));
    }

    #[test]
    fn connection_errors_name_the_next_step() {
        let advice = |addr: &str, failure: io::Error| ServerArgs::new(addr, None, None).advice(Some(&failure));
        let lookup = io::Error::other("failed to lookup address information: Name or service not known");
        for (addr, failure, says) in [
            ("db:7600", ErrorKind::ConnectionRefused.into(), "seriatim serve"),
            ("db:7600", ErrorKind::TimedOut.into(), "firewall"),
            ("db:7600", lookup, "IP address"),
            ("unix:/run/seriatim/socket", ErrorKind::NotFound.into(), "--unix PATH"),
            ("unix:/run/seriatim/socket", ErrorKind::PermissionDenied.into(), "join the group"),
        ] {
            let advice = advice(addr, failure).unwrap_or_default();
            assert!(advice.contains(addr) && advice.contains(says), "{advice}");
        }
        assert_eq!(advice("db:7600", ErrorKind::BrokenPipe.into()), None);
    }
}
