//! The flag `--clock`, and measuring a database's [`Lead`] over the clock that it names.

use std::error::Error;

use clap::{Args, ValueEnum};
use seriatim_backup::lead::Lead;
use seriatim_client::Client;
use seriatim_kv::{Db, RunOptions};
use seriatim_net::{Clock, SystemClock};

#[derive(Args, Clone, Copy)]
pub struct ClockArgs {
    /// Whose clock is right for `expires_ms`. Needed only if this machine, or the machine that took a backup, is
    /// minutes behind the sequencer or ahead of it
    #[arg(long, value_name = "WHOSE")]
    clock: Option<RightClock>,
}

#[derive(ValueEnum, Clone, Copy)]
enum RightClock {
    Machine,
    Sequencer,
}

/// The lead of a database, or the refusal for a command that needs the lead although the clocks disagree.
pub type MeasuredLead = Result<Lead, &'static str>;

impl ClockArgs {
    /// The lead over the right clock. `sequencer_ahead` is the lead of the sequencer's time over the machine's clock.
    ///
    /// A sequencer's time does not follow a step of its own machine's clock, so either of the two times may be wrong.
    pub fn choose_lead(self, over_sequencer: Lead, sequencer_ahead: Lead) -> MeasuredLead {
        match self.clock {
            Some(RightClock::Machine) => Ok(over_sequencer.plus(sequencer_ahead)),
            None if sequencer_ahead != Lead::default() => Err(
                "the sequencer's clock differs by minutes from that of this machine, or of the machine that took the \
                 backup, so `expires_ms` could be wrong: name the right clock with `--clock machine` or `--clock \
                 sequencer`",
            ),
            Some(RightClock::Sequencer) | None => Ok(over_sequencer),
        }
    }

    /// Measures the lead of a running database. `client` is `None` for an embedded sequencer.
    pub fn measure_lead(self, db: &Db, client: Option<&Client>) -> Result<MeasuredLead, Box<dyn Error>> {
        let pointer = db.run_with(RunOptions::default(), |_| Ok(()))?.tx;
        let state = client.map(Client::state).transpose()?;
        // An embedded sequencer goes by this machine's clock, unless it distrusts that clock after a very long pause.
        let embedded_ms = || SystemClock::default().wall_ms().min(pointer.ms_since_epoch());
        let sequencer_ms = state.map_or_else(embedded_ms, |state| state.server_time_ms);
        Ok(self.choose_lead(Lead::between(pointer, sequencer_ms), Lead::over_this_machine(sequencer_ms)))
    }
}
