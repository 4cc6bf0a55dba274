//! The values of the hidden flag `--inject-bug`. The crate that implements a bug describes it.

use std::error::Error;
use std::fs;
use std::io::{self, Write};
use std::path::Path;

use clap::ValueEnum;
use clap::builder::PossibleValue;
use seriatim_net::{BatchBug, InjectedBug, Server, ServerOptions};
use seriatim_quorum::raft::RaftBug;

/// The file that marks a data directory written by a server with an injected bug.
const INJECTED_BUG_MARK: &str = "planted";

const BUGS: &[Bug] = &[
    Bug("lost-update", Site::Pipeline(InjectedBug::LostUpdate)),
    Bug("early-visible", Site::Pipeline(InjectedBug::EarlyVisible)),
    Bug("abort-on-disconnect", Site::Pipeline(InjectedBug::AbortOnDisconnect)),
    Bug("ack-before-sync", Site::Pipeline(InjectedBug::AckBeforeSync)),
    Bug("repeat-denied", Site::Pipeline(InjectedBug::RepeatDenied)),
    Bug("clock-timestamps", Site::Pipeline(InjectedBug::ClockTimestamps)),
    Bug("stuck-disk", Site::Pipeline(InjectedBug::StopHangs)),
    Bug("answer-before-sync", Site::Raft(RaftBug::AnswerBeforeSync)),
    Bug("last-entry-forgotten", Site::Raft(RaftBug::LastEntryForgotten)),
    Bug("half-batch", Site::Batches(BatchBug::HalfBatch)),
    Bug("replay-older", Site::Batches(BatchBug::ReplayOlder)),
    Bug("late-applier", Site::Batches(BatchBug::LateApplier)),
    Bug("lease-outlives-holder", Site::Queues),
    Bug("panic-in-a-thread", Site::Thread),
];

/// A bug's name on the command line, and the component that it breaks.
#[derive(Clone, Copy)]
pub struct Bug(&'static str, Site);

#[derive(Clone, Copy)]
enum Site {
    Pipeline(InjectedBug),
    Raft(RaftBug),
    Batches(BatchBug),
    /// The queues of hot keys.
    Queues,
    /// An extra thread that panics.
    Thread,
}

impl ValueEnum for Bug {
    fn value_variants<'a>() -> &'a [Bug] {
        BUGS
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(PossibleValue::new(self.name()))
    }
}

impl Bug {
    pub fn name(self) -> &'static str {
        self.0
    }

    /// Adds the bug to `options`, whose cluster settings must be set already.
    pub fn configure(self, options: &mut ServerOptions) {
        match self.1 {
            Site::Pipeline(bug) => options.plant = bug,
            Site::Raft(bug) => options.pipeline.cluster.as_mut().expect("cluster settings are set").plant = Some(bug),
            Site::Batches(bug) => options.pipeline.batch_plant = Some(bug),
            Site::Queues | Site::Thread => {}
        }
    }

    /// Triggers the bug if it needs a running server.
    pub fn after_start(self, server: &mut Server) {
        match self.1 {
            Site::Queues => server.inject_lease_outlives_holder(),
            Site::Thread => _ = std::thread::spawn(|| panic!("injected bug")),
            Site::Pipeline(_) | Site::Raft(_) | Site::Batches(_) => {}
        }
    }
}

/// Keeps servers with an injected bug and normal servers out of each other's data directories.
pub fn check_mark(directory: &Path, has_bug: bool) -> Result<(), Box<dyn Error>> {
    let is_marked = directory.join(INJECTED_BUG_MARK).exists();
    let is_new = fs::read_dir(directory).map_or(true, |mut entries| entries.next().is_none());
    let directory = directory.display();
    match (has_bug, is_marked) {
        (true, false) if !is_new => {
            Err(format!("{directory} was not created with --inject-bug: choose a new directory").into())
        }
        (false, true) => {
            Err(format!("{directory} was written by a server with an injected bug: choose another directory").into())
        }
        _ => Ok(()),
    }
}

/// Marks a data directory for [`check_mark`].
pub fn write_mark(directory: &Path) -> io::Result<()> {
    seriatim_wal::create_private_file(&directory.join(INJECTED_BUG_MARK))?
        .write_all(b"The log in this directory was written by a server with an injected bug.\n")
}
