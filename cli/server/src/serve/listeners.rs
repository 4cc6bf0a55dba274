//! The addresses and credentials that every kind of server has.

use std::error::Error;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::Args;
use seriatim_console::logs;
use seriatim_console::output::chain;
use seriatim_net::{Admin, ServerOptions, StartError};

use super::listen_address::ListenAddress;
use super::reload::Reload;
use super::trust::{ExposedPort, PortName, TrustNetwork, Trusted};

/// The flags for them.
#[derive(Args)]
pub struct ListenArgs {
    /// Address to listen on for clients; port 0 picks a free port
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7600")]
    listen: ListenAddress,
    /// Also listen on this Unix socket
    #[arg(long, value_name = "PATH")]
    pub unix: Option<PathBuf>,
    /// HTTP address for the live page, metrics and health probes, or "off". Default: 127.0.0.1, at the port of --listen
    /// plus 1
    #[arg(long, value_name = "ADDR", value_parser = admin_from)]
    admin: Option<AdminAt>,
    /// Write the bound addresses to this file as JSON, atomically, once the server listens
    #[arg(long, value_name = "FILE")]
    ports_file: Option<PathBuf>,
    /// Let other machines reach these ports without TLS and authentication: clients, members, admin, tephra, and at a
    /// table server its sequencer. Without a name, or as "true", the only port that needs it
    #[arg(long, value_name = "PORT,PORT", num_args = 0..=1, default_value = "false", default_missing_value = "true")]
    trust_network: TrustNetwork,
    /// Require a token from every client. The file has lines of `role name sha256` from `seriatim token new`. Reloaded
    /// on SIGHUP
    #[arg(long, value_name = "FILE")]
    tokens: Option<PathBuf>,
    /// Enable TLS on TCP connections with this certificate chain, PEM or DER. Reloaded on SIGHUP
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The certificate's private key, PEM or DER, without a passphrase
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
}

/// The value of `--admin`.
#[derive(Clone)]
enum AdminAt {
    Off,
    Address(ListenAddress),
}

fn admin_from(text: &str) -> Result<AdminAt, String> {
    match text {
        "off" => Ok(AdminAt::Off),
        address => address.parse().map(AdminAt::Address).map_err(|error| format!("{error}; or use \"off\"")),
    }
}

impl ListenArgs {
    /// Sets the addresses, and loads the tokens and the TLS identity.
    pub fn describe(&self, options: &mut ServerOptions, reload: &mut Reload) -> Result<(), Box<dyn Error>> {
        options.listen = self.listen.resolve()?;
        options.unix = self.unix.clone();
        options.gate = self.tokens.as_deref().map(|file| reload.tokens(file)).transpose()?;
        if let (Some(certificate), Some(key)) = (&self.tls_cert, &self.tls_key) {
            options.identity = Some(reload.identity(certificate, key)?);
        }
        Ok(())
    }

    /// Whether the server has an admin port.
    pub fn has_admin(&self) -> bool {
        !matches!(self.admin, Some(AdminAt::Off))
    }

    /// The address of the admin port, unless it is off.
    fn admin(&self) -> Result<Option<SocketAddr>, String> {
        Ok(match &self.admin {
            Some(AdminAt::Off) => None,
            Some(AdminAt::Address(address)) => Some(address.resolve()?),
            None => {
                let port = match self.listen.port() {
                    0 => 0,
                    port => port.checked_add(1).unwrap_or_default(),
                };
                Some(SocketAddr::from(([127, 0, 0, 1], port)))
            }
        })
    }

    /// Holds the server's ports against `--trust-network`: the port for clients in `options`, the admin port, and `further`.
    ///
    /// # Errors
    /// If other machines could reach an unprotected port that the operator has not named.
    pub fn trusted(&self, options: &ServerOptions, further: Vec<ExposedPort>) -> Result<Trusted, String> {
        let clients = options.is_exposed().then_some((PortName::Clients, options.listen));
        let admin = self.admin()?.filter(|&address| Admin::check(address, false).is_err());
        let exposed = clients.into_iter().chain(further).chain(admin.map(|address| (PortName::Admin, address)));
        self.trust_network.resolve(&Vec::from_iter(exposed))
    }

    /// Binds the admin port, unless it is off.
    pub fn bind_admin(&self, trusted: &Trusted, directory: Option<&Path>) -> Result<Option<Admin>, String> {
        let Some(address) = self.admin()? else { return Ok(None) };
        let admin = Admin::listen(address, trusted.has(PortName::Admin)).map_err(|error| {
            format!(
                "{}: is another server running? Choose another address with --admin ADDR, or use --admin off. \
                 By default the admin port follows that of --listen",
                chain(&error)
            )
        })?;
        Ok(Some(admin.with_dropped_log_lines(logs::dropped_lines).with_data_directory(directory)))
    }

    /// Writes the ports file atomically, if there is one.
    pub fn write_ports(&self, ports: &[(&str, Option<SocketAddr>)]) -> Result<(), String> {
        let Some(file) = &self.ports_file else { return Ok(()) };
        let ports: serde_json::Value = ports.iter().filter_map(|&(name, at)| Some((name, at?.to_string()))).collect();
        let mut name = file.file_name().unwrap_or_default().to_owned();
        name.push(format!(".{}.tmp", std::process::id()));
        let temporary = file.with_file_name(name);
        let written = fs::write(&temporary, format!("{ports}\n")).and_then(|()| fs::rename(&temporary, file));
        written.map_err(|error| format!("write the ports file {}: {error}", file.display()))
    }
}

/// Adds the next step to start errors whose system message lacks one. `flags` are those with TCP addresses.
pub fn not_started(error: StartError, flags: &str) -> Box<dyn Error> {
    match &error {
        StartError::Listen { address, source } if source.kind() == io::ErrorKind::AddrInUse => {
            let flag = if address.starts_with("unix:") { "--unix" } else { flags };
            format!("listen on {address}: address in use: stop the process that uses it, or choose another with {flag}")
                .into()
        }
        StartError::Listen { address, source } if source.kind() == io::ErrorKind::AddrNotAvailable => {
            format!("listen on {address}: this machine does not have that address; use 0.0.0.0 for all interfaces")
                .into()
        }
        _ => error.into(),
    }
}
