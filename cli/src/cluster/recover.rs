//! `seriatim cluster recover`: what is left of a cluster goes on, on an operator's word.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use seriatim_net::{Options, RecoveredMember, force_new};
use seriatim_wal::{DiskOptions, DiskStorage};

use crate::confirm::ConsentArgs;
use seriatim_console::output::{Outcome, OutputArgs};

/// Which directory.
#[derive(Args)]
pub struct RecoverArgs {
    /// The data directory of the member that is left; its server is stopped
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Make it the only member of a new cluster, with all that it has
    #[arg(long, required = true)]
    force_new: bool,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Report {
    member: u64,
    left_members: usize,
    commits: u64,
    /// How many of them it did not know to be agreed.
    doubtful_commits: u64,
}

pub fn run(args: &RecoverArgs) -> Outcome {
    let storage = DiskStorage::new(args.data.clone(), DiskOptions::default());
    let mut found = None;
    let recovered = force_new(storage, &Options::default(), |survivor| {
        found = Some(*survivor);
        args.consent.yes
    })?;
    let Some(RecoveredMember { member, members, commits, doubtful }) = recovered else {
        let commits = found.map_or(0, |survivor| survivor.commits);
        let what = format!(
            "the member here goes on alone with its {commits} commits, what only others had is lost, and none of them may ever be \
             started again"
        );
        return args.consent.withheld(&what, args.output).expect("it would have been done");
    };
    let report = Report { member, left_members: members.saturating_sub(1), commits, doubtful_commits: doubtful };
    args.output.print(&report, |report, out| {
        let Report { member, left_members, commits, doubtful_commits } = report;
        writeln!(out, "member {member} goes on alone, without {left_members} others, with {commits} commits")?;
        if *doubtful_commits > 0 {
            writeln!(out, "{doubtful_commits} of them it did not know to be agreed; they count from now on")?;
        }
        writeln!(out, "next:  seriatim serve --data {}", args.data.display())?;
        writeln!(out, "       empty the directories of the others before any of them is started again")
    })?;
    Ok(ExitCode::SUCCESS)
}
