//! Where a table server with `--stores` keeps the log of its built-in sequencer, and what that log holds.

use std::error::Error;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_quorum::raft::Memory;
use seriatim_wal::{Inspection, OpenError, Recovered, SequencerId, create_private_file};

use crate::stores::EXTERNAL_STORES_MARK;
use seriatim_backup::paths::{check_empty_except, log_in, refuse_unfinished_restore};

/// A server that was just killed holds its directory until its last write has finished.
const PREDECESSOR_GONE_AFTER: Duration = Duration::from_secs(1);
const RETRY_EVERY: Duration = Duration::from_millis(20);

/// The log of a built-in sequencer.
pub struct LogDirectory {
    /// The value of `--data`.
    data: PathBuf,
    pub path: PathBuf,
    pub content: Content,
    /// The ID in the log, if there is a log.
    pub sequencer: Option<SequencerId>,
    /// Whether an embedded store lies beside the log. Its rows may have moved to other stores since.
    pub was_embedded: bool,
}

/// What a log holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Content {
    /// There is no log yet.
    Nothing,
    /// The data of a sequencer that belongs to no cluster, for example after a restore.
    Standalone,
    /// The data of a cluster's member.
    Member,
}

impl LogDirectory {
    /// The log that a new directory `data` gets.
    pub fn new_in(data: &Path) -> LogDirectory {
        LogDirectory {
            data: data.to_owned(),
            path: data.join("log"),
            content: Content::Nothing,
            sequencer: None,
            was_embedded: false,
        }
    }

    /// Finds the log in `data`, which is either a sequencer's own directory or has one named `log`. Changes nothing.
    pub fn inspect(data: &Path) -> Result<LogDirectory, Box<dyn Error>> {
        refuse_unfinished_restore(data)?;
        let path = log_in(data);
        if !path.join("identity").exists() {
            check_empty_except(data, |name| ["log", "panicked", EXTERNAL_STORES_MARK].contains(&name))?;
            return Ok(LogDirectory::new_in(data));
        }
        let recovered = open_when_free(&path)?.recover()?;
        let (content, sequencer) = (content_of(&recovered)?, Some(recovered.store));
        // The copy of a member's log starts no new timeline, and so leaves the stores as they are.
        if content == Content::Standalone {
            seriatim_kv::refuse_copied_log(&path).map_err(|error| error as Box<dyn Error>)?;
        }
        Ok(LogDirectory { data: data.to_owned(), path, content, sequencer, was_embedded: data.join("store").is_dir() })
    }

    /// Creates the data directory, and marks it so that a start without `--stores` creates no embedded database there.
    /// The mark is on disk before the log is.
    pub fn mark(&self) -> Result<(), String> {
        let mark = self.data.join(EXTERNAL_STORES_MARK);
        if self.path == self.data || self.was_embedded || mark.exists() {
            return Ok(());
        }
        let create = || -> io::Result<()> {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.data)?;
            create_private_file(&mark)?;
            File::open(&self.data)?.sync_all()
        };
        create().map_err(|error| format!("create {}: {error}", mark.display()))
    }
}

/// Reads the log as a start does, without replaying it.
fn content_of(recovered: &Recovered) -> Result<Content, Box<dyn Error>> {
    let mut raft_state = match &recovered.image {
        Some(image) => Memory::of_image(image.bytes())?.0,
        None => Memory::default(),
    };
    for group in recovered.groups() {
        raft_state.take(&group)?;
    }
    Ok(if raft_state.member()?.is_some() { Content::Member } else { Content::Standalone })
}

fn open_when_free(log: &Path) -> Result<Inspection, OpenError> {
    let started = Instant::now();
    loop {
        match Inspection::open(log) {
            Err(OpenError::Locked { .. }) if started.elapsed() < PREDECESSOR_GONE_AFTER => thread::sleep(RETRY_EVERY),
            opened => return opened,
        }
    }
}
