//! The settings of the listener for Apache Tephra's clients, and its announcement in ZooKeeper.

use std::error::Error;
use std::net::SocketAddr;
use std::path::Path;

use clap::Args;
use seriatim_discovery::{Announcer, Settings};
use seriatim_net::{Server, TephraOptions};
use seriatim_wal::RESTORED_MARK;
use seriatim_wire::SequencerId;

use super::listen_address::ListenAddress;
use super::warnings::Given;

/// Settings that need `--tephra`.
const TEPHRA_ONLY: [&str; 3] = ["tephra-timeout-secs", "tephra-admin", "tephra-zookeeper"];
/// Settings that need `--tephra-zookeeper` as well.
const ZOOKEEPER_ONLY: [&str; 2] = ["tephra-host", "tephra-service"];

/// Refuses a restored directory. It hides later writes by a range of pointers, which Tephra's clients cannot be told.
///
/// # Errors
/// Until the operator has removed [`RESTORED_MARK`].
pub fn check_not_restored(directory: &Path) -> Result<(), String> {
    let mark = directory.join(RESTORED_MARK);
    if !mark.exists() {
        return Ok(());
    }
    Err(format!(
        "this directory was restored from a backup, so Tephra's clients would see every later write, committed or not: restore \
         their tables to the same point, then delete {}",
        mark.display()
    ))
}

#[derive(Args)]
#[command(next_help_heading = "Tephra")]
pub(super) struct TephraArgs {
    /// Also serve Apache Tephra's clients at this address, by convention at port 15165. Their protocol has no tokens and no TLS
    #[arg(long, value_name = "ADDR")]
    tephra: Option<ListenAddress>,
    /// Timeout of a SHORT transaction that a Tephra client starts without one, like Tephra's data.tx.timeout
    #[arg(long, value_name = "S", default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=86_400))]
    tephra_timeout_secs: u32,
    /// Let Tephra's clients reset the state and truncate the invalid list
    #[arg(long)]
    tephra_admin: bool,
    /// Announce this server to Tephra's clients in this ZooKeeper, while it leads. The list may end with a /chroot
    #[arg(long, value_name = "ADDR,ADDR")]
    tephra_zookeeper: Option<String>,
    /// Host name to announce. Default: the IP address of --tephra
    #[arg(long, value_name = "HOST")]
    tephra_host: Option<String>,
    /// Service name to announce, the clients' data.tx.discovery.service.name
    #[arg(long, value_name = "NAME", default_value = "transaction")]
    tephra_service: String,
}

impl TephraArgs {
    /// The listener's options, if there is one.
    pub fn options(&self) -> Result<Option<TephraOptions>, String> {
        let Some(address) = &self.tephra else { return Ok(None) };
        let mut options = TephraOptions::new(address.resolve()?);
        options.timeout_ms = u64::from(self.tephra_timeout_secs) * 1000;
        options.allow_admin = self.tephra_admin;
        Ok(Some(options))
    }

    /// Checks the settings without starting anything.
    pub fn check(&self, given: &Given, has_tokens: bool) -> Result<(), Box<dyn Error>> {
        let Some(options) = self.options()? else {
            let settings = [TEPHRA_ONLY.as_slice(), &ZOOKEEPER_ONLY].concat();
            return Ok(given.refuse_ignored(&settings, "leave that out, or add --tephra")?);
        };
        if has_tokens {
            tracing::warn!("--tokens does not protect {}: Tephra's clients cannot send a token", options.listen);
        }
        if self.tephra_zookeeper.is_some() && self.tephra_host.is_none() && options.listen.ip().is_unspecified() {
            return Err(
                format!("clients cannot connect to {}: name this machine with --tephra-host", options.listen).into()
            );
        }
        // The port and the ID are not known yet.
        match self.announcement(SocketAddr::new(options.listen.ip(), 1), SequencerId(0)) {
            Some(settings) => settings.check()?,
            None => given.refuse_ignored(&ZOOKEEPER_ONLY, "leave that out, or add --tephra-zookeeper")?,
        }
        Ok(())
    }

    /// Announces the server while it leads, until the result is dropped.
    pub fn announce(&self, server: &Server) -> Result<Option<Announcer>, seriatim_discovery::Error> {
        let (settings, counts) =
            (server.tephra_address().and_then(|at| self.announcement(at, server.store())), server.counts());
        settings.map(|settings| Announcer::start(settings, move || counts.leads.get() == 1)).transpose()
    }

    fn announcement(&self, address: SocketAddr, sequencer: SequencerId) -> Option<Settings> {
        Some(Settings {
            quorum: self.tephra_zookeeper.clone()?,
            service: self.tephra_service.clone(),
            host: self.tephra_host.clone().unwrap_or_else(|| address.ip().to_string()),
            port: address.port(),
            sequencer: format!("{:032x}", sequencer.0),
        })
    }
}
