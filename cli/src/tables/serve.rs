//! `seriatim tables serve`: a table server in the foreground.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use seriatim_console::open_files::raise_limit;
use seriatim_console::output::Outcome;
use seriatim_console::target::TargetArgs;
use seriatim_kv::Db;
use seriatim_net::{ServerOptions, StorageKind};
use seriatim_server::serve::reload::Reload;
use seriatim_tables::{TableLimits, TableServer};

use super::stores::{DurabilityArgs, Stores};

#[derive(Args)]
pub struct ServeArgs {
    /// Directory of the embedded database, created if missing
    #[arg(long, value_name = "DIR", default_value = "seriatim-tables")]
    data: PathBuf,
    /// Keep all tables in memory, for development
    #[arg(long)]
    dev: bool,
    /// Serve the stores in this TOML file, through the sequencer at --addr
    #[arg(long, value_name = "FILE")]
    stores: Option<PathBuf>,
    /// Address to listen on for clients; port 0 picks a free port
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7650")]
    listen: SocketAddr,
    /// Write the bound addresses to this file as JSON
    #[arg(long, value_name = "FILE")]
    ports_file: Option<PathBuf>,
    /// Require a token from every client
    #[arg(long, value_name = "FILE")]
    tokens: Option<PathBuf>,
    /// Enable TLS with this certificate chain
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The certificate's private key
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    #[command(flatten)]
    durability: DurabilityArgs,
    #[command(flatten)]
    target: TargetArgs,
}

/// Runs the command.
pub fn run(args: &ServeArgs) -> Outcome {
    raise_limit();
    let db = match &args.stores {
        Some(file) => Stores::in_file(file, args.durability)?.open(args.target.connect()?)?,
        None if args.dev => Db::in_memory()?,
        None => Db::open(&args.data)?,
    };
    if !db.is_logged()? && db.examine()?.is_none() {
        db.init_logged()?;
    }
    let (mut options, mut reload) = (ServerOptions::new(StorageKind::Memory), Reload::default());
    (options.listen, options.limits.connections_max) = (args.listen, 20_000);
    options.gate = args.tokens.as_deref().map(|file| reload.tokens(file)).transpose()?;
    options.identity = args
        .tls_cert
        .as_ref()
        .zip(args.tls_key.as_ref())
        .map(|(chain, key)| reload.identity(chain, key))
        .transpose()?;
    let server = TableServer::start(db, &options, TableLimits::default())?;
    if let Some(file) = &args.ports_file {
        let temporary = file.with_extension("tmp");
        std::fs::write(&temporary, format!("{{\"client\":\"{}\"}}\n", server.address()))?;
        std::fs::rename(temporary, file)?;
    }
    server.run()?;
    Ok(ExitCode::SUCCESS)
}
