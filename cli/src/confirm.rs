//! What cannot be taken back is done on an operator's word, and told before.

use std::process::ExitCode;

use clap::Args;
use serde_json::json;

use seriatim_console::output::{Outcome, OutputArgs};

/// An operator's word.
#[derive(Clone, Copy, Args)]
pub struct ConsentArgs {
    /// Do it: it cannot be taken back
    #[arg(long)]
    pub yes: bool,
    /// Only say what would be done
    #[arg(long, conflicts_with = "yes")]
    pub dry_run: bool,
}

impl ConsentArgs {
    /// What the command ends with where the word was not given; `None` where it was.
    pub fn withheld(self, what: &str, output: OutputArgs) -> Option<Outcome> {
        match self {
            ConsentArgs { yes: true, .. } => None,
            ConsentArgs { dry_run: true, .. } => {
                let told = json!({ "done": false, "would": what });
                let told = output.print(&told, |_, out| writeln!(out, "with --yes: {what}"));
                Some(told.map(|()| ExitCode::SUCCESS))
            }
            _ => Some(Err(format!("nothing was done: {what}. Say so with --yes").into())),
        }
    }
}
