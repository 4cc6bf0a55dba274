//! `seriatim wal accept-loss`: lets a standalone server go on with a log that has lost its end.

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;
use seriatim_backup::paths::log_in;
use seriatim_console::output::{Outcome, OutputArgs, escape};
use seriatim_database::directory::{open_directory, storage_in};
use seriatim_net::{LogEnd, Options, StartError, accept_loss};

use crate::backup::is_archive;
use crate::backup::restore::mark_restored;
use crate::confirm::ConfirmArgs;

#[derive(Args)]
pub struct AcceptLossArgs {
    /// Data directory of a stopped server or table server
    #[arg(value_name = "DIR")]
    data: PathBuf,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Report {
    /// The commits that the log still has.
    commits: u64,
    /// What has shown the loss; `None` if the log is whole.
    loss: Option<String>,
}

pub fn run(args: &AcceptLossArgs) -> Outcome {
    // Opening the log would create one in a wrong directory.
    drop(open_directory(&args.data)?);
    let (log, shown) = (log_in(&args.data), args.data.display());
    if is_archive(&log) {
        return Err(format!("{shown} is an archive, and no server starts on it: use `seriatim backup restore`").into());
    }
    let mut marked = Ok(());
    let confirm = |_: &LogEnd| {
        if args.confirm.yes {
            marked = mark_restored(&log);
        }
        args.confirm.yes && marked.is_ok()
    };
    let LogEnd { loss, commits } = match accept_loss(storage_in(&log), &Options::default(), confirm) {
        Err(StartError::IsMember) => {
            return Err(format!(
                "{shown} belongs to a member, which copies the lost commits from its leader: start it. If no majority has \
                 a whole log, use `seriatim cluster recover`"
            )
            .into());
        }
        found => found?,
    };
    marked.map_err(|error| format!("write {}: {error}", log.display()))?;
    if let Some(loss) = &loss {
        let what = format!(
            "every commit after commit {commits} would be lost, because {loss}. If you have tables, first run `seriatim \
             tables salvage --dry-run` and `seriatim tables backups`, which may show later commits"
        );
        if let Some(outcome) = args.confirm.unless_confirmed(&what, args.output) {
            return outcome;
        }
    }
    let report = Report { commits, loss: loss.map(|loss| loss.to_string()) };
    args.output.finish(&report, |Report { commits, loss }, out| match loss {
        Some(loss) => {
            writeln!(out, "{}", escape(loss))?;
            writeln!(out, "the log ends with commit {commits}, and all later commits are given up")?;
            writeln!(out, "next:  start the server, and take a new backup")
        }
        None => writeln!(out, "nothing was done: the log shows no loss, and ends with commit {commits}"),
    })
}
