//! Confirmation of irreversible commands: `--yes` and `--dry-run`.

use clap::Args;
use serde_json::json;

use seriatim_console::output::{Outcome, OutputArgs};

#[derive(Clone, Copy, Args)]
pub struct ConfirmArgs {
    /// Confirm the operation; it cannot be undone
    #[arg(long)]
    pub yes: bool,
    /// Show the effect without changing anything
    #[arg(long, conflicts_with = "yes")]
    pub dry_run: bool,
}

impl ConfirmArgs {
    /// Returns `None` with `--yes`. Otherwise reports the effect `what` and returns the outcome of the command.
    pub fn unless_confirmed(self, what: &str, output: OutputArgs) -> Option<Outcome> {
        match self {
            ConfirmArgs { yes: true, .. } => None,
            ConfirmArgs { dry_run: true, .. } => {
                let report = json!({ "done": false, "would": what });
                Some(output.finish(&report, |_, out| writeln!(out, "with --yes: {what}")))
            }
            _ => Some(Err(format!("nothing was done: {what}. Confirm with --yes").into())),
        }
    }
}
