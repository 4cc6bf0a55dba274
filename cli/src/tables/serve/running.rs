//! A table server whose database is open: it starts the parts that run beside the tables, and serves until it is
//! stopped.

use std::error::Error;
use std::path::Path;

use seriatim_net::table_admin::About;
use seriatim_net::{Admin, ServerOptions};
use seriatim_server::REVISION;
use seriatim_server::serve::process::{handle_signals, print_started};
use seriatim_server::serve::reload::Reload;
use seriatim_server::serve::supervisor::{self, Progress};
use seriatim_tables::TableServer;

use super::database::Database;
use super::flags::TableServerArgs;
use super::started::{Started, write_started};
use crate::tables::stores::Stores;

/// Everything that a table server has once its database is open.
pub struct Running<'a> {
    pub args: &'a TableServerArgs,
    /// The address, the credentials and the limits of the tables' port.
    pub options: ServerOptions,
    /// The external stores, unless the database has its own.
    pub stores: Option<Stores>,
    pub database: Database,
    pub admin: Option<Admin>,
    pub reload: Reload,
}

impl Running<'_> {
    /// Serves until a signal or a failure. The database is closed when this call returns.
    pub fn serve(self) -> Result<(), Box<dyn Error>> {
        let Running { args, options, stores, database, admin, reload } = self;
        let Database { db, sequencer, is_logged, is_new } = database;
        db.set_cache_bytes((args.cache_mb as usize) << 20);
        let mut server = TableServer::start(db.clone(), &options, args.limits())?;
        if args.no_busy_poll {
            server.disable_busy_poll();
        }
        let stop = server.stop_handle();
        handle_signals(stop.clone(), reload)?;

        let (address, database, counts) = (server.address(), server.database_id(), server.counts());
        let started = Started {
            version: env!("CARGO_PKG_VERSION"),
            address,
            unix: options.unix.clone(),
            admin: admin.as_ref().map(Admin::address),
            data: args.directory().map(Path::to_owned),
            stores: stores.iter().flat_map(Stores::names).map(ToString::to_string).collect(),
            database_id: database.to_string(),
            kind: if is_logged { "logged" } else { "direct" },
            created: is_new,
            connections_max: options.limits.connections_max,
            tls: options.identity.is_some(),
            tokens: options.gate.is_some(),
        };
        let place = match (&stores, args.directory()) {
            (Some(_), _) => "external stores",
            (None, Some(_)) => "an embedded store",
            (None, None) => "memory",
        };
        let storage = format!("{} database in {place}", started.kind);
        let about = About { revision: REVISION, address, database, storage, durable: !args.dev };
        let _admin = admin.map(|admin| admin.serve_tables(counts.clone(), about, &options)).transpose()?;
        args.listeners.write_ports(&[("client", Some(address)), ("admin", started.admin)])?;
        print_started(args.output, address, started, write_started)?;
        supervisor::start(move || Progress {
            ticks: counts.ticks.get(),
            commits: counts.committed.get(),
            open: counts.open.get(),
            state: if counts.obstacle().is_none() { "serving" } else { "not ready" },
        })?;
        server.run()?;
        // The database stops its threads first, because they still call the sequencer.
        drop(db);
        drop(sequencer);
        Ok(())
    }
}
