//! What a writer that stays does between its rounds: it lists the backup's files, removes those that are no longer
//! needed, and reads all others again and again to find damage before a restore does.
//!
//! A bucket charges for requests and for the bytes that leave it, and verifies its objects itself. So a bucket is listed
//! and read far less often than a directory. Neither is listed again before the next step.

use std::error::Error;
use std::time::{Duration, Instant};

use crate::appender::Appender;
use crate::blocks::BlockReader;
use crate::catalog::Blocks;
use crate::files::Damaged;
use crate::location::Location;
use crate::names::{FORMAT_FILE, FileName, StepId};

/// The time that each kind of work may take between two rounds. The last request may take longer.
const SLICE: Duration = Duration::from_millis(100);
/// A slice removes at least this many files, which is more than a round adds.
const REMOVALS_MIN: u32 = 2;
/// After a list, the next one waits for at least this many times as long as the list has taken.
const PAUSE_PER_LIST: u32 = 50;

/// How often a location is looked at.
struct Pace {
    list_every: Duration,
    /// The least time between the starts of two passes that read all files.
    read_every: Duration,
    /// The average rate of those reads.
    read_bytes_per_second: u64,
}

const OF_DIRECTORY: Pace =
    Pace { list_every: Duration::from_secs(5), read_every: Duration::from_secs(5), read_bytes_per_second: 1_000_000 };
const OF_BUCKET: Pace = Pace {
    list_every: Duration::from_secs(60),
    read_every: Duration::from_secs(6 * 3600),
    read_bytes_per_second: 10_000,
};

pub struct Maintenance {
    pace: &'static Pace,
    list_from: Instant,
    /// The writer's step at the last list, and the time that the present list has taken so far.
    listed_step: Option<StepId>,
    listing_time: Duration,
    /// No pass begins before this time.
    read_from: Instant,
    /// The chains that the present pass has yet to read, with the newest last, and the reader of that last chain.
    unread: Vec<Blocks>,
    reader: Option<BlockReader>,
}

impl Maintenance {
    pub fn new(location: &Location) -> Maintenance {
        let pace = if location.is_bucket() { &OF_BUCKET } else { &OF_DIRECTORY };
        Maintenance {
            pace,
            list_from: Instant::now(),
            listed_step: None,
            listing_time: Duration::ZERO,
            read_from: Instant::now() + pace.read_every,
            unread: Vec::new(),
            reader: None,
        }
    }

    /// Does one slice of each kind of work that is due. The appender's last step must have succeeded.
    pub fn work(&mut self, appender: &mut Appender) -> Result<(), Box<dyn Error>> {
        self.list(appender)?;
        let (began, mut removals) = (Instant::now(), 0);
        // A location that refuses every removal must still be searched for damage.
        let removed = appender.sweeper.remove(&appender.writer, || {
            removals += 1;
            removals <= REMOVALS_MIN || began.elapsed() < SLICE
        });
        if self.unread.is_empty() && Instant::now() >= self.read_from {
            self.begin_pass(appender)?;
        }
        self.read(appender).and(removed)
    }

    fn list(&mut self, appender: &mut Appender) -> Result<(), Box<dyn Error>> {
        let began = Instant::now();
        let is_due = began >= self.list_from && self.listed_step != Some(appender.writer.step());
        if !is_due && !appender.sweeper.is_listing() {
            return Ok(());
        }
        self.list_from = began + self.pace.list_every;
        let lacking = appender.sweeper.list_page(&appender.writer)?;
        self.listing_time += began.elapsed();
        if let Some(lacking) = lacking {
            appender.note_damage(lacking.iter().map(FileName::to_string));
            self.listed_step = Some(appender.writer.step());
            let pause = PAUSE_PER_LIST * std::mem::take(&mut self.listing_time);
            self.list_from = Instant::now() + pause.max(self.pace.list_every);
        }
        Ok(())
    }

    /// Begins a pass that reads all files.
    pub fn begin_pass(&mut self, appender: &mut Appender) -> Result<(), Box<dyn Error>> {
        let pause = Duration::from_secs(appender.writer.catalog.bytes() / self.pace.read_bytes_per_second);
        self.read_from = Instant::now() + pause.max(self.pace.read_every);
        self.unread = appender.writer.catalog.chains().cloned().collect();
        self.unread.sort_unstable_by_key(|blocks| blocks.number);
        appender.check_head()
    }

    fn read(&mut self, appender: &mut Appender) -> Result<(), Box<dyn Error>> {
        let began = Instant::now();
        while began.elapsed() < SLICE
            && let Some(chain) = self.unread.last()
        {
            // After an error the reader is of no further use.
            let mut reader = self.reader.take().unwrap_or_else(|| BlockReader::new(&appender.writer.location, chain));
            match reader.next_block().map(|block| block.is_some()) {
                Ok(true) => {
                    self.reader = Some(reader);
                    continue;
                }
                // An operator may have put an intact file back.
                Ok(false) => {
                    let is_of_chain = |name: &str| FileName::parse(name).is_some_and(|file| chain.has(file));
                    appender.writer.catalog.damage.retain(|name, _| !is_of_chain(name));
                }
                Err(error) => match error.downcast_ref::<Damaged>() {
                    Some(damaged) => appender.note_damage([damaged.name()]),
                    None => {
                        self.unread.pop();
                        let (location, name) = (&appender.writer.location, reader.file().to_string());
                        // If only this file is refused, as an archived object is, a restore would fail too.
                        if location.read(FORMAT_FILE, 0, 1).is_ok() && location.read(&name, 0, 1).is_err() {
                            appender.note_damage([name]);
                        }
                        return Err(error);
                    }
                },
            }
            self.unread.pop();
        }
        Ok(())
    }
}
