//! The mistakes of `check mistakes`. Each is undone afterwards, so that the bank goes on with all its commits.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::WritePointer;
use seriatim_kit::Redis;
use seriatim_kv::store::partitions::{Query, Read, Store};
use seriatim_kv::{Db, Error, Mismatch, Table};

use super::bank::{Bank, Site, transfers};
use super::{Mistake, SERVER_FLAGS, Trials};
use crate::error::{CheckError, doing, running};
use crate::harness::Harness;
use crate::harness::args::value_name;
use crate::harness::server::{Server, ServerSetup};
use crate::harness::stores::redis_store;
use seriatim_console::output::chain;

/// Copies database 0 of a Redis server to database 1, atomically.
const COPY: &str = "for _, key in ipairs(redis.call('KEYS', '*')) do redis.call('COPY', key, key, 'DB', 1) end";
const EMPTY_SPARE: &str = "redis.call('SELECT', 1) redis.call('FLUSHDB')";
/// Attempts of a new client, which a busy machine can make fail for other reasons.
const ATTEMPTS: usize = 5;
/// On a busy machine, audit after audit may outlast its snapshot of one second. For this long, those count as no attempt.
const SLOW_AUDITS_FOR: Duration = Duration::from_secs(120);
/// The partitions of a new database.
const PARTITIONS: u16 = 16;

pub struct Operator<'a> {
    harness: &'a Harness,
    stores: &'a [Redis],
    bank: &'a Bank<'a>,
    shop: &'a Bank<'a>,
    random: fastrand::Rng,
}

impl<'a> Operator<'a> {
    pub fn new(harness: &'a Harness, stores: &'a [Redis], bank: &'a Bank<'a>, shop: &'a Bank<'a>) -> Operator<'a> {
        Operator { harness, stores, bank, shop, random: fastrand::Rng::with_seed(!harness.seed) }
    }

    pub fn make(&mut self, mistake: Mistake, trials: &mut Trials) -> Result<(), CheckError> {
        let (bank, scratch) =
            (self.bank, tempfile::tempdir_in(&self.harness.directory).map_err(doing("create a directory"))?);
        let mut try_with = |bank: &Bank<'_>, site: &Site, transfers: &Table| {
            try_new_client(bank, Opener::Program, site, transfers, mistake, trials);
            try_new_client(bank, Opener::TableServer, site, transfers, mistake, trials);
        };
        let mut try_at = |site: &Site| try_with(bank, site, &transfers());
        bank.wait_for_recovery(self.harness)?;
        match mistake {
            Mistake::WrongSequencer => try_at(&self.at(&other_server(scratch.path())?)),
            Mistake::WrongShards => self.wrong_lists().iter().for_each(try_at),
            Mistake::WipedStore | Mistake::OldStore => {
                let first = self.random.usize(..=self.stores.len());
                let stores = self.stores.get(first..=first).unwrap_or(self.stores);
                run_on(stores, &["EVAL", EMPTY_SPARE, "0"])?;
                if mistake == Mistake::OldStore {
                    run_on(stores, &["EVAL", COPY, "0"])?;
                    self.wait_until_stores_advance()?;
                    bank.wait_for_attempts(self.harness)?;
                }
                let swap = || run_on(stores, &["SWAPDB", "0", "1"]);
                swap()?;
                try_at(&bank.site);
                bank.wait_for_attempts(self.harness).and_then(|()| bank.wait_for_attempts(self.harness))?;
                swap()?;
            }
            Mistake::OldSequencer => {
                let (data, copy) = (self.data(), scratch.path().join("copy"));
                self.while_down(|| copy_directory(&data, &copy))?;
                self.wait_until_stores_advance()?;
                let spare = scratch.path().join("spare");
                let swap = || fs::rename(&data, &spare).and(fs::rename(&copy, &data)).and(fs::rename(&spare, &copy));
                self.while_down(swap)?;
                try_at(&bank.site);
                bank.wait_for_attempts(self.harness).and_then(|()| bank.wait_for_attempts(self.harness))?;
                self.while_down(swap)?;
            }
            Mistake::EarlyRestore => {
                let (archive, restored) = (scratch.path().join("archive"), scratch.path().join("data"));
                seriatim(&["backup", "create", "--data"], &self.data(), &archive)?;
                self.wait_until_stores_advance()?;
                self.wait_until_versions_are_gone()?;
                seriatim(&["backup", "restore"], &archive, &restored)?;
                try_at(&self.at(&other_server(scratch.path())?));
            }
            Mistake::RemovedRegistration => {
                let (shop, client) = (self.shop, self.harness.connect()?);
                client.remove_store(&shop.registration)?;
                try_with(shop, &shop.site, &transfers());
                client.register_store(&shop.registration)?;
            }
            Mistake::WrongTableKind => try_with(bank, &bank.site, &Table::new(transfers().name())),
        }
        Ok(())
    }

    fn wrong_lists(&mut self) -> Vec<Site> {
        let mut lists = vec![self.bank.site.shards.clone(); 6];
        let (one, other) = (self.random.usize(..2), 2);
        self.random.shuffle(&mut lists[0]);
        (lists[1][one].1, lists[1][other].1) = (lists[1][other].1.clone(), lists[1][one].1.clone());
        lists[2].pop();
        lists[3].push(("shard-9".into(), format!("{}?db=3", self.stores[one].address())));
        lists[4][one].0 = "renamed".into();
        lists[5][0].1.clone_from(&self.shop.site.shards[0].1);
        lists.into_iter().map(|shards| Site { shards, ..self.bank.site.clone() }).collect()
    }

    fn at(&self, server: &Server) -> Site {
        Site { sequencer: server.address().into(), ..self.bank.site.clone() }
    }

    fn data(&self) -> PathBuf {
        ServerSetup::within(&self.harness.directory).data
    }

    fn while_down(&self, change: impl FnOnce() -> std::io::Result<()>) -> Result<(), CheckError> {
        let server = &self.harness.servers.all()[0];
        server.kill();
        change().map_err(doing("change the data directory"))?;
        server.restart()
    }

    /// Repeats `probe` until it returns true. An error counts as false.
    fn poll(&self, probe: impl Fn() -> Result<bool, Error>) -> Result<(), CheckError> {
        self.harness.wait_until("the stores make no progress", || {
            thread::sleep(Duration::from_millis(50));
            probe().unwrap_or(false)
        })
    }

    /// Waits until the stores have removed or overwritten versions that are current now.
    fn wait_until_versions_are_gone(&self) -> Result<(), CheckError> {
        let view = self.bank.site.open().and_then(|db| db.snapshot()).map_err(running("take a snapshot"))?;
        let now = view.snapshot().read_pointer;
        drop(view);
        self.poll(|| Ok(self.highest_bound()? > now))
    }

    /// The pointer below which some partition in the first store of the bank may lack versions.
    fn highest_bound(&self) -> Result<WritePointer, Error> {
        let store = redis_store(&self.stores[0])?;
        let reads = Vec::from_iter((0..PARTITIONS).map(|partition| Read { partition, query: Query::Header }));
        let headers = store.read(&reads)?.into_iter().filter_map(|answer| answer.header);
        Ok(headers.map(|header| header.bound).max().unwrap_or(WritePointer(0)))
    }

    /// Waits for further commits, and until the sequencer knows that the stores have these commits.
    fn wait_until_stores_advance(&self) -> Result<(), CheckError> {
        self.bank.wait_for_recovery(self.harness).and_then(|()| self.bank.wait_for_recovery(self.harness))?;
        self.harness.wait_until_ok("the stores do not catch up", || self.bank.site.open()?.catch_up())
    }
}

/// The ways in which a new client opens the database.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Opener {
    Program,
    TableServer,
}

impl Opener {
    fn open(self, site: &Site) -> Result<Db, Error> {
        match self {
            Opener::Program => site.open(),
            Opener::TableServer => site.open_as_server(),
        }
    }

    /// A table server goes on committing while a store is lost, because the feed keeps the writes for the rebuild.
    fn may_write_despite(self, mismatch: &Mismatch) -> bool {
        self == Opener::TableServer && matches!(mismatch, Mismatch::Missing { .. } | Mismatch::PartitionMissing { .. })
    }
}

/// A new client must be refused, reading and writing alike, or read right values.
fn try_new_client(
    bank: &Bank<'_>,
    opener: Opener,
    site: &Site,
    transfers: &Table,
    mistake: Mistake,
    trials: &mut Trials,
) {
    let (client, mut unclear) = (format!("after {}, a new client", value_name(mistake)), String::new());
    let (began, mut attempts) = (Instant::now(), 0);
    while attempts < ATTEMPTS {
        let is_right = opener.open(site).and_then(|db| {
            bank.audit(&db, transfers, &client).or_else(|refusal| match refusal.mismatch() {
                Some(mismatch) if opener.may_write_despite(mismatch) => Err(refusal),
                Some(_) => db.run(|tx| (0..32).try_for_each(|key| tx.delete(transfers, &[key]))).map(|()| {
                    bank.violations.add(format!("{client} could write, but not read: {refusal}"));
                    false
                }),
                None => Err(refusal),
            })
        });
        match is_right {
            Ok(is_right) => return trials.right += u64::from(is_right),
            Err(error) if error.mismatch().is_some() => return trials.refused += 1,
            Err(Error::SnapshotTooOld { .. }) if began.elapsed() < SLOW_AUDITS_FOR => {}
            Err(error) => (unclear, attempts) = (chain(&error), attempts + 1),
        }
    }
    bank.violations.add(format!("{client} failed without a clear refusal: {unclear}"));
}

/// A server on the data directory in `directory`.
fn other_server(directory: &Path) -> Result<Server, CheckError> {
    Server::start(ServerSetup {
        arguments: SERVER_FLAGS.iter().map(ToString::to_string).collect(),
        ..ServerSetup::within(directory)
    })
}

fn seriatim(command: &[&str], from: &Path, to: &Path) -> Result<(), CheckError> {
    let run = || {
        let output = Command::new(std::env::current_exe()?).args(command).arg(from).arg("--to").arg(to).output()?;
        if output.status.success() {
            Ok(())
        } else {
            Err(std::io::Error::other(String::from_utf8_lossy(&output.stderr)))
        }
    };
    run().map_err(doing("back up and restore the log"))
}

fn copy_directory(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir(to)?;
    for entry in from.read_dir()? {
        let entry = entry?;
        let copy = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_directory(&entry.path(), &copy)?;
        } else {
            fs::copy(entry.path(), copy)?;
        }
    }
    Ok(())
}

fn run_on(stores: &[Redis], words: &[&str]) -> Result<(), CheckError> {
    stores.iter().try_for_each(|store| store.run(words)).map_err(doing("run a Redis command"))
}
