//! A bank with accounts on three Redis servers. A transfer survives their outage, and no reader sees half of it.
//!
//! `cargo run --release -p seriatim-kv --example redis_shards`, with `redis-server` in the path

use std::error::Error;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use seriatim_kv::{Db, Durability, RedisStore, StoreName};

const ACCOUNTS: [&str; 6] = ["Ada", "Ben", "Cleo", "Dora", "Emil", "Finn"];

fn main() -> Result<(), Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    let mut servers = ["one", "two", "three"].map(|name| Redis(directory.path().join(name), None));
    let mut stores = Vec::new();
    for server in &mut servers {
        stores.push((StoreName::new(&server.0.file_name().unwrap().to_string_lossy())?, server.start()?));
    }
    let sequencer = seriatim_net::Embedded::open(directory.path().join("log"), &seriatim_net::Options::default())?;
    let db = Db::sharded(stores, sequencer);

    let accounts = db.table("accounts");
    db.run(|tx| ACCOUNTS.iter().try_for_each(|name| tx.put(&accounts, name.as_bytes(), &[100])))?;

    let collect = |coins: u8| {
        db.run(|tx| {
            let mut collected = 0;
            for name in &ACCOUNTS[1..] {
                let balance = tx.get(&accounts, name.as_bytes())?.map_or(0, |value| value[0]);
                tx.put(&accounts, name.as_bytes(), &[balance - coins])?;
                collected += coins;
            }
            let balance = tx.get(&accounts, ACCOUNTS[0].as_bytes())?.map_or(0, |value| value[0]);
            tx.put(&accounts, ACCOUNTS[0].as_bytes(), &[balance + collected])
        })
    };
    let show = |when: &str| -> Result<(), Box<dyn Error>> {
        let view = db.snapshot()?;
        let balances = view.scan(&accounts, ..)?.map(|entry| Ok(entry?.value[0]));
        let balances = balances.collect::<Result<Vec<u8>, seriatim_kv::Error>>()?;
        println!("{when}: {balances:?}, together {}", balances.iter().map(|coins| u32::from(*coins)).sum::<u32>());
        Ok(())
    };

    collect(10)?;
    show("Ada has collected 10 from each")?;

    // Reads need the servers, so they stop after the reads. The commit needs only the sequencer's log.
    db.run(|tx| {
        for (name, coins) in [("Ada", 100), ("Ben", 140)] {
            tx.get(&accounts, name.as_bytes())?;
            tx.put(&accounts, name.as_bytes(), &[coins])?;
        }
        servers.iter_mut().for_each(Redis::stop);
        Ok(())
    })?;
    println!("Ada has given 50 to Ben while the servers were down");
    for server in &mut servers {
        server.start()?;
    }
    show("the servers are back")
}

/// A Redis child process and its directory.
struct Redis(PathBuf, Option<Child>);

impl Redis {
    fn start(&mut self) -> Result<RedisStore, Box<dyn Error>> {
        std::fs::create_dir_all(&self.0)?;
        // A Unix socket, and an fsync before every reply.
        let settings = "--port 0 --unixsocket socket --appendonly yes --appendfsync always --dir";
        let mut command = Command::new("redis-server");
        self.1 = Some(command.args(settings.split(' ')).arg(&self.0).stdout(Stdio::null()).spawn()?);
        let address = format!("redis+unix://{}", self.0.join("socket").display());
        for _ in 0..100 {
            if let Ok(store) = RedisStore::connect(&address, Durability::Sync) {
                return Ok(store);
            }
            sleep(Duration::from_millis(50));
        }
        Err("redis-server does not answer".into())
    }

    fn stop(&mut self) {
        if let Some(mut server) = self.1.take() {
            let _ = server.kill().and_then(|()| server.wait());
        }
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        self.stop();
    }
}
