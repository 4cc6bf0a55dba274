//! The table servers of the check, each behind a proxy, and the faults that hit them.

use std::fs;

use seriatim_client::ClientOptions;
use seriatim_client::tables::Tables;
use seriatim_kit::{Proxy, Redis};

use super::SEQUENCER_FLAGS;
use crate::error::{CheckError, doing};
use crate::harness::Harness;
use crate::harness::server::{Server, ServerSetup, StorageKind};
use crate::harness::stores::start_redis;

const TABLE_SERVERS: usize = 3;

#[derive(Clone, Copy)]
pub enum Fault {
    LostReply,
    KilledTableServer,
    PowerCutOfSequencer,
}

/// The faults take turns in this order.
pub const FAULTS: [Fault; 4] =
    [Fault::LostReply, Fault::KilledTableServer, Fault::LostReply, Fault::PowerCutOfSequencer];

pub struct Site<'a> {
    harness: &'a Harness,
    servers: Vec<(Server, Proxy)>,
    /// `None` if the only table server has its own store and sequencer.
    store: Option<Redis>,
}

impl<'a> Site<'a> {
    pub fn start(harness: &'a Harness, is_embedded: bool) -> Result<Site<'a>, CheckError> {
        let store = (!is_embedded).then(|| start_redis(&harness.directory.join("store"))).transpose()?;
        let (count, arguments) = match &store {
            None => (1, Vec::from_iter(SEQUENCER_FLAGS.iter().map(ToString::to_string))),
            Some(store) => {
                let file = harness.directory.join("stores.toml");
                fs::write(&file, format!("main = {:?}\n", store.address())).map_err(doing("write a file"))?;
                let words = ["--stores", &file.to_string_lossy(), "--addr", harness.servers.addresses()];
                (TABLE_SERVERS, words.map(String::from).into())
            }
        };
        let mut site = Site { harness, servers: Vec::new(), store };
        for number in 1..=count {
            let server = Server::start(ServerSetup {
                serves_tables: true,
                storage: StorageKind::Lossy,
                bug: harness.bug.filter(|bug| !bug.is_in_server()),
                arguments: arguments.clone(),
                ..ServerSetup::within(&harness.part(&format!("tables-{number}"))?.directory)
            })?;
            let proxy = Proxy::to(server.address()).map_err(doing("start a proxy"))?;
            site.servers.push((server, proxy));
        }
        Ok(site)
    }

    /// A client that uses the table server with this index, counted round, for as long as that server answers.
    pub fn connect(&self, first: usize) -> Result<Tables, CheckError> {
        let in_turn = self.servers.iter().cycle().skip(first % self.servers.len()).take(self.servers.len());
        let addresses = Vec::from_iter(in_turn.map(|(_, proxy)| proxy.address().to_string()));
        Ok(Tables::open(addresses.join(",").as_str(), ClientOptions::default())?)
    }

    pub fn inject(&self, fault: Fault, random: &mut fastrand::Rng) -> Result<(), CheckError> {
        let (server, proxy) = &self.servers[random.usize(..self.servers.len())];
        match fault {
            Fault::LostReply => proxy.fault(seriatim_kit::Fault::LoseReply),
            Fault::PowerCutOfSequencer if self.store.is_some() => self.harness.kill_and_restart()?,
            Fault::KilledTableServer | Fault::PowerCutOfSequencer => {
                server.kill();
                server.restart()?;
            }
        }
        Ok(())
    }

    pub fn restart_table_servers(&self) -> Result<(), CheckError> {
        for (server, proxy) in &self.servers {
            proxy.fault(seriatim_kit::Fault::None);
            server.kill();
            server.restart()?;
        }
        Ok(())
    }
}
