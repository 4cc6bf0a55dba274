//! `seriatim cluster recover`: forces a new cluster from the last surviving member.

use std::path::PathBuf;

use clap::Args;
use serde::Serialize;
use seriatim_net::{Options, RecoveredMember, force_new};
use seriatim_wal::{DiskOptions, DiskStorage};

use crate::confirm::ConfirmArgs;
use seriatim_console::output::{Outcome, OutputArgs};

/// The stores and the backup may be further than the survivor, and a table server takes the stores back to its sequencer.
const COMPARE_STORES: &str = "if you have tables, run `seriatim tables salvage --stores FILE --dry-run` and \
                              `seriatim tables backups DIR`, and continue from whichever has more commits than this member";

#[derive(Args)]
pub struct RecoverArgs {
    /// Data directory of the surviving member; its server must be stopped
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Make it the only member of a new cluster, keeping its whole log
    #[arg(long, required = true)]
    force_new: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Report {
    member: u64,
    left_members: usize,
    commits: u64,
    /// Commits that the member did not know to be replicated to a majority.
    doubtful_commits: u64,
}

pub fn run(args: &RecoverArgs) -> Outcome {
    let log = seriatim_backup::paths::log_in(&args.data);
    let storage = DiskStorage::new(&log, DiskOptions::default());
    let mut found = None;
    let recovered = force_new(storage, &Options::default(), |survivor| {
        found = Some(*survivor);
        args.confirm.yes
    })?;
    let Some(RecoveredMember { member, members, commits, doubtful }) = recovered else {
        let commits = found.map_or(0, |survivor| survivor.commits);
        let what = format!(
            "this member would form a new cluster with its {commits} commits; all later commits would be lost, also in the \
             stores, and the other members must never be restarted on their old data. First, {COMPARE_STORES}"
        );
        return args.confirm.unless_confirmed(&what, args.output).expect("with --yes the recovery has run");
    };
    let report = Report { member, left_members: members.saturating_sub(1), commits, doubtful_commits: doubtful };
    args.output.finish(&report, |report, out| {
        let Report { member, left_members, commits, doubtful_commits } = report;
        writeln!(
            out,
            "member {member} is now the only member, with {commits} commits; {left_members} others were removed"
        )?;
        if *doubtful_commits > 0 {
            writeln!(
                out,
                "{doubtful_commits} commits were not known to have reached a majority; they now count as committed"
            )?;
        }
        writeln!(out, "first: {COMPARE_STORES}")?;
        match log == args.data {
            true => writeln!(out, "next:  seriatim serve --data {}", args.data.display())?,
            false => writeln!(out, "next:  start the table server again, with its usual settings")?,
        }
        writeln!(out, "       empty the other members' data directories before you restart them")
    })
}
