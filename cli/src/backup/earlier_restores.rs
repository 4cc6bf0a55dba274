//! The file `restores.jsonl` in an archive, with a line for each restore that was made from the archive.
//!
//! A restore begins a new timeline in each feed, and the stores then follow that timeline. If the operator finds that
//! the restore has not gone back far enough, the next restore must know that the stores' timeline descends from the
//! same archive, and from which commit. Otherwise its sequencer would take the stores for those of another database.
//!
//! A line is only ever a permission. If a line is lost or unreadable, the stores are refused, and nothing is changed.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use seriatim_core::feed::{FeedId, FeedInfo, Timeline};
use seriatim_core::{CommitNumber, Published, WritePointer};

const FILE: &str = "restores.jsonl";

/// The restores that were made from an archive.
pub struct EarlierRestores {
    file: PathBuf,
    all: Vec<Restore>,
}

#[derive(Serialize, Deserialize)]
struct Restore {
    /// The last commit that the restore has kept.
    commit: u64,
    /// The write pointer at which the restored sequencer has begun.
    first_pointer: u64,
    timelines: Vec<BegunTimeline>,
}

#[derive(Serialize, Deserialize)]
struct BegunTimeline {
    feed: u64,
    timeline: u64,
}

impl EarlierRestores {
    /// Reads the file, and adds a note for the operator if that fails.
    pub fn read(archive: &Path, notes: &mut Vec<String>) -> EarlierRestores {
        let file = archive.join(FILE);
        let bytes = fs::read(&file).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                let file = file.display();
                notes.push(format!("read {file}: {error}; stores that have served an earlier restore will be refused"));
            }
            Vec::new()
        });
        let lines = bytes.split(|byte| *byte == b'\n');
        EarlierRestores { all: lines.filter_map(|line| serde_json::from_slice(line).ok()).collect(), file }
    }

    /// Lets a restore to `state` take over the stores of the earlier restores that have kept all of its commits.
    pub fn supersede_in(&self, state: &mut Published) {
        let kept = state.csn().0;
        for begun in self.all.iter().filter(|restore| restore.commit >= kept).flat_map(|restore| &restore.timelines) {
            state.supersede_timeline(FeedId(begun.feed), Timeline(begun.timeline));
        }
    }

    /// The highest write pointer at which a restored sequencer has begun. The next restore must begin well above it.
    pub fn reach(&self) -> WritePointer {
        WritePointer(self.all.iter().map(|restore| restore.first_pointer).max().unwrap_or(0))
    }

    /// Adds a restore to the file. An archive may be read-only, so a failure only adds a note for the operator.
    pub fn record(&self, commit: CommitNumber, first: WritePointer, feeds: &[FeedInfo], notes: &mut Vec<String>) {
        let timelines = feeds.iter().map(|info| BegunTimeline { feed: info.feed.0, timeline: info.timeline.0 });
        let restore = Restore { commit: commit.0, first_pointer: first.0, timelines: timelines.collect() };
        if let Err(error) = self.append(&restore)
            && !feeds.is_empty()
        {
            notes.push(format!(
                "write {}: {error}; to keep the option of restoring to an earlier point later, restore from a \
                 writable copy of the archive",
                self.file.display()
            ));
        }
    }

    fn append(&self, restore: &Restore) -> io::Result<()> {
        let mut file = File::options().append(true).create(true).mode(0o600).open(&self.file)?;
        // The first line feed ends a line that a crash has cut off.
        file.write_all(format!("\n{}\n", serde_json::to_string(restore)?).as_bytes())?;
        file.sync_all()
    }
}
