//! Test helpers: a log writer that tracks the expected records, and a seeded random number generator.

use std::path::Path;

use seriatim_wal::{AppendError, DiskOptions, DiskStorage, Log, Lsn, Options, Recovered, Stamp, Storage};

/// Kinds and payloads.
pub type Records = Vec<(u8, Vec<u8>)>;

/// A log and its expected content.
pub struct Writer {
    pub log: Log<Box<dyn Storage>>,
    /// Every appended record, from LSN 1 on.
    pub taken: Records,
    pub token: u64,
    /// Groups that this writer made durable.
    pub groups: u64,
}

pub fn small() -> Options {
    Options { segment_bytes: 64 << 10, group_bytes_max: 16 << 10, ..Options::default() }
}

pub fn disk(directory: &Path) -> DiskStorage {
    DiskStorage::new(directory, DiskOptions::default())
}

/// The names in a directory, in order.
pub fn names(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

pub fn stamp(token: u64, commits: u64) -> Stamp {
    Stamp {
        token,
        first_csn: commits + 1,
        commits,
        commit_time_ms: 1_700_000_000_000 + commits,
        sequencer_time_ms: commits,
    }
}

impl Writer {
    pub fn open(storage: impl Storage + 'static, options: Options) -> (Writer, Recovered) {
        let storage: Box<dyn Storage> = Box::new(storage);
        let (log, recovered) = Log::open(storage, options).unwrap_or_else(|error| panic!("{error}: {error:?}"));
        (Writer { log, taken: Vec::new(), token: 1, groups: 0 }, recovered)
    }

    /// Opens the log and checks that the records after the image match `taken`.
    pub fn reopen(storage: impl Storage + 'static, options: Options, taken: &[(u8, Vec<u8>)]) -> Writer {
        let (mut writer, recovered) = Writer::open(storage, options);
        let covered = recovered.image.as_ref().map_or(0, |image| image.covers.0 as usize);
        assert_eq!(records(&recovered), taken[covered..], "records recovered after record {covered}");
        assert_eq!(recovered.durable, Lsn(taken.len() as u64));
        writer.taken = taken.to_vec();
        writer
    }

    /// Drops the log, as a crash would, and returns the appended records.
    pub fn end(self) -> Records {
        self.taken
    }

    /// Drops the log, opens it again and checks that every appended record is there.
    pub fn restart(self, storage: impl Storage + 'static, options: Options) -> Writer {
        Writer::reopen(storage, options, &self.end())
    }

    /// Appends a record and makes it durable.
    pub fn commit(&mut self, kind: u8, payload: &[u8]) {
        self.append(kind, payload).unwrap();
        self.flush();
    }

    /// Commits `groups` records of `bytes` each, all different, one to a group.
    pub fn fill(&mut self, groups: u64, bytes: usize) {
        for _ in 0..groups {
            self.commit(1, &payload(self.taken.len() as u64, bytes));
        }
    }

    pub fn append(&mut self, kind: u8, payload: &[u8]) -> Result<Lsn, AppendError> {
        let lsn = self.log.append(kind, payload)?;
        self.taken.push((kind, payload.to_vec()));
        assert_eq!(lsn, Lsn(self.taken.len() as u64));
        assert_eq!(self.log.appended(), lsn);
        Ok(lsn)
    }

    pub fn stamp(&self) -> Stamp {
        stamp(self.token, self.taken.len() as u64)
    }

    /// Writes the open group and checks the durable group against the appended records.
    pub fn flush(&mut self) {
        let stamp = self.stamp();
        while self.log.open_len() > 0 || self.log.is_in_flight() {
            self.log.submit(&stamp).unwrap();
            self.settle();
        }
        assert_eq!(self.log.durable(), self.log.appended());
    }

    /// Waits for the group in flight.
    pub fn settle(&mut self) {
        let before = self.log.durable();
        if let Some(group) = self.log.wait().unwrap() {
            assert_eq!(group.header().first, before.plus(1));
            let seen: Vec<_> = group.records().map(|record| (record.kind, record.payload.to_vec())).collect();
            assert_eq!(seen, self.taken[before.0 as usize..][..seen.len()]);
            assert_eq!(group.header().last(), before.plus(seen.len() as u64));
            self.groups += 1;
        }
    }

    pub fn close(&mut self) {
        self.flush();
        self.log.close_group(&self.stamp()).unwrap();
        self.settle();
        assert!(!self.log.wants_closing());
    }

    /// Saves an image up to the last durable record and waits until it is there.
    pub fn save_image(&mut self, bytes: Vec<u8>) {
        self.log.save_image(self.log.durable(), Box::new(move |out| out.write_all(&bytes))).unwrap();
        loop {
            if let Some(saved) = self.log.image_saved() {
                saved.unwrap();
                return;
            }
            std::thread::yield_now();
        }
    }
}

pub fn records(recovered: &Recovered) -> Records {
    recovered.groups().flat_map(|group| group.records()).map(|record| (record.kind, record.payload.to_vec())).collect()
}

/// A payload whose every byte depends on its number.
pub fn payload(number: u64, bytes: usize) -> Vec<u8> {
    let mut random = Random(number);
    (0..bytes).map(|_| random.next() as u8).collect()
}

/// Random numbers by seed (splitmix64).
pub struct Random(pub u64);

impl Random {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, limit: u64) -> u64 {
        self.next() % limit
    }
}

/// `SERIATIM_SEED`, or a random seed. It is printed so that a failure can be reproduced.
pub fn seed() -> u64 {
    let asked = std::env::var("SERIATIM_SEED").ok().map(|seed| seed.parse().expect("SERIATIM_SEED is a number"));
    let seed = asked.unwrap_or_else(|| fastrand::u64(..));
    println!("SERIATIM_SEED={seed}");
    seed
}
