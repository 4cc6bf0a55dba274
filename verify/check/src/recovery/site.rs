//! What the drill's operator has: the stores, a table server that keeps a backup, and the `tables` commands.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;
use seriatim_kit::{GroupPlan, Port, Process, Redis, RedisGroup, TIMEOUT, open_log, serve};

use super::model::Rows;
use crate::error::{CheckError, doing};
use crate::harness::child_process::{self, Restrictions};
use crate::harness::run::Run;
use crate::harness::stores::{Postgres, redis_command};

/// Flags with which counters are folded, and old versions removed, within seconds.
const SERVER_FLAGS: &str =
    "--data data --backup-to backup --admin off --conflict-index-mb 4 --snapshot-age-secs 1 --write-delay-secs 1";

/// Where the rows of the drill are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum StoreKind {
    /// In the table server's directory
    Embedded,
    /// In a Redis Cluster of three primaries
    Cluster,
    /// In PostgreSQL
    Postgres,
}

enum Store {
    Embedded,
    Cluster(RedisGroup),
    Postgres(Postgres),
}

pub struct Site {
    run: Run,
    store: Store,
    /// The server has the same address after a restart.
    _port: Port,
    address: String,
    server: Option<Process>,
}

impl Site {
    pub fn start(run: &Run, kind: StoreKind) -> Result<Site, CheckError> {
        let store = match kind {
            StoreKind::Embedded => Store::Embedded,
            StoreKind::Cluster => {
                let plan = GroupPlan {
                    shards: Some(3),
                    replicas: 0,
                    settings: Redis::SYNCED,
                    down_after_ms: 15_000,
                    tls: None,
                };
                let group = RedisGroup::start(redis_command, &run.directory.join("redis"), plan);
                Store::Cluster(group.map_err(doing("start a Redis Cluster"))?)
            }
            StoreKind::Postgres => Store::Postgres(Postgres::start(&run.directory.join("postgres.log"))?),
        };
        let store_address = match &store {
            Store::Embedded => None,
            Store::Cluster(group) => Some(group.address().trim_end_matches(['?', '&']).to_owned()),
            Store::Postgres(server) => Some(server.address()),
        };
        let port = Port::reserve().map_err(doing("reserve a port"))?;
        let mut site = Site { run: run.clone(), store, address: port.address().to_string(), _port: port, server: None };
        if let Some(address) = store_address {
            fs::write(site.path("stores.toml"), format!("main = {address:?}\n")).map_err(doing("write a file"))?;
        }
        site.start_server()?;
        Ok(site)
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    fn path(&self, name: &str) -> PathBuf {
        self.run.directory.join(name)
    }

    /// The flag by which a command finds the stores without a server.
    pub fn stores_flag(&self) -> &'static str {
        if matches!(self.store, Store::Embedded) { "--data data" } else { "--stores stores.toml" }
    }

    /// `seriatim tables`, in the run's directory. The word `ADDRESS` stands for the server's address.
    fn tables(&self, line: &str) -> Result<Command, CheckError> {
        let mut command = child_process::command(&Restrictions::default()).map_err(doing("find this program"))?;
        command.arg("tables").args(line.replace("ADDRESS", &self.address).split(' ')).current_dir(&self.run.directory);
        Ok(command)
    }

    fn start_server(&mut self) -> Result<(), CheckError> {
        let mut command = self.tables(&format!("serve {} {SERVER_FLAGS} --listen ADDRESS", self.stores_flag()))?;
        let log = self.path("server.log");
        command.stdout(Stdio::null()).stderr(open_log(&log).map_err(doing("open the server's log"))?);
        let (server, _) =
            serve(&mut command, &self.path("ports.json")).map_err(|_| CheckError::ServerSilent { log })?;
        self.server = Some(server);
        Ok(())
    }

    /// Runs a command that must succeed, and returns its standard output.
    fn output_of(&self, line: &str) -> Result<String, CheckError> {
        let Output { status, stdout, stderr } = self.tables(line)?.output().map_err(doing("run a command"))?;
        let [stdout, stderr] = [stdout, stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        match status.success() {
            true => Ok(stdout),
            false => Err(CheckError::Unsuitable(format!("`tables {line}` failed ({status}): {stderr}{stdout}"))),
        }
    }

    /// Runs a command that must succeed, and returns its last line of JSON.
    pub fn command(&self, line: &str) -> Result<Value, CheckError> {
        let output = self.output_of(&format!("{line} -o json"))?;
        serde_json::from_str(output.lines().next_back().unwrap_or_default())
            .map_err(|_| CheckError::Unsuitable(format!("`tables {line}` printed no JSON: {output}")))
    }

    /// All rows of the database that these flags name.
    pub fn export(&self, database: &str) -> Result<Rows, CheckError> {
        let mut rows = Rows::new();
        for line in self.output_of(&format!("export {database}"))?.lines() {
            let row: Value = serde_json::from_str(line).unwrap_or_default();
            match ["table", "key", "value"].map(|field| row[field].as_str().map(str::to_owned)) {
                [Some(table), Some(key), Some(value)] => drop(rows.insert((table, key), value)),
                _ if row["empty"] == true => {}
                _ => return Err(CheckError::Unsuitable(format!("an export has the line {line}"))),
            }
        }
        Ok(rows)
    }

    /// Restores a backup into a directory, and returns the command's result and the restored rows.
    pub fn restore(&self, backup: &str, moment: &str) -> Result<(Value, Rows), CheckError> {
        let result = self.command(&format!("restore {backup} --at {moment} --to restored"))?;
        let rows = self.export("--data restored")?;
        fs::remove_dir_all(self.path("restored")).map_err(doing("remove a restored database"))?;
        Ok((result, rows))
    }

    /// Waits until the server has made the backup's first copy.
    pub fn await_backup(&self) -> Result<(), CheckError> {
        let is_restorable = || Ok(self.output_of("restore backup --dry-run").is_ok());
        match self.run.holds_within(TIMEOUT, Duration::from_millis(200), is_restorable)? {
            true => Ok(()),
            false => Err(CheckError::Inconclusive("the server has made no backup")),
        }
    }

    /// Empties the store, or one primary of the cluster. An embedded store is lost in a crash of its server.
    pub fn wipe_store(&mut self) -> Result<(), CheckError> {
        let wiped = match &self.store {
            Store::Cluster(group) => group.ask(self.run.random().usize(..3), "FLUSHALL").map(drop),
            Store::Postgres(server) => server.execute("TRUNCATE seriatim_versions"),
            Store::Embedded => {
                self.kill_server();
                fs::remove_dir_all(self.path("data/store")).map_err(doing("wipe the store"))?;
                return self.start_server();
            }
        };
        wiped.map_err(doing("wipe the store"))
    }

    fn kill_server(&mut self) {
        if let Some(mut server) = self.server.take() {
            server.end();
        }
    }

    pub fn lose_sequencer(&mut self) -> Result<(), CheckError> {
        self.kill_server();
        fs::remove_dir_all(self.path("data/log")).map_err(doing("remove the sequencer's log"))
    }
}
