//! The settings of the listener for Apache Tephra's clients.

use std::error::Error;

use clap::Args;
use seriatim_net::TephraOptions;

use super::listen_address::ListenAddress;
use super::warnings::Given;

/// Settings that need `--tephra`.
const TEPHRA_ONLY: [&str; 2] = ["tephra-timeout-secs", "tephra-admin"];

#[derive(Args)]
#[command(next_help_heading = "Tephra")]
pub struct TephraArgs {
    /// Also serve Apache Tephra's clients at this address, by convention at port 15165. Their protocol has no tokens and no TLS
    #[arg(long, value_name = "ADDR")]
    tephra: Option<ListenAddress>,
    /// Timeout of a SHORT transaction that a Tephra client starts without one, like Tephra's data.tx.timeout
    #[arg(long, value_name = "S", default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=86_400))]
    tephra_timeout_secs: u32,
    /// Let Tephra's clients reset the state and truncate the invalid list
    #[arg(long)]
    tephra_admin: bool,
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
    pub fn check(&self, given: &Given, trust_network: bool, has_tokens: bool) -> Result<(), Box<dyn Error>> {
        let Some(options) = self.options()? else {
            given.warn_ignored(&TEPHRA_ONLY, "there is no --tephra");
            return Ok(());
        };
        options.check(trust_network)?;
        if has_tokens {
            tracing::warn!("--tokens does not protect {}: Tephra's clients cannot send a token", options.listen);
        }
        Ok(())
    }
}
