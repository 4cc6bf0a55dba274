//! A table server whose database is open: it starts the parts that run beside the tables, and serves until it is
//! stopped.

use std::error::Error;
use std::path::Path;

use seriatim_net::table_admin::About;
use seriatim_net::{Admin, ServerOptions};
use seriatim_server::REVISION;
use seriatim_server::serve::process::print_started;
use seriatim_tables::TableServer;

use super::built_in::OwnSequencer;
use super::database::Database;
use super::flags::TableServerArgs;
use super::lifecycle::Lifecycle;
use super::started::{Started, write_started};
use super::temporary::write_address;
use crate::rebuild::healer::Healer;
use crate::stores::Stores;

/// Everything that a table server has once its database is open.
pub struct Running<'a> {
    pub args: &'a TableServerArgs,
    /// The address, the credentials and the limits of the tables' port.
    pub options: ServerOptions,
    /// The external stores, unless the database has its own.
    pub stores: Option<Stores>,
    pub database: Database,
    /// The built-in sequencer of external stores.
    pub own_sequencer: Option<OwnSequencer>,
    pub admin: Option<Admin>,
    pub lifecycle: &'a Lifecycle,
}

impl Running<'_> {
    /// Serves until a signal or a failure. The database is closed when this call returns.
    pub fn serve(self) -> Result<(), Box<dyn Error>> {
        let Running { args, options, stores, database, mut own_sequencer, admin, lifecycle } = self;
        let Database { db, is_new } = database;
        db.fit_to(args.sizes().machine);
        db.set_cache_bytes(args.cache_bytes());
        let backup = args.backup.start(&db)?;
        let healer = Healer::start(&db, args.backup.location())?;
        let mut server = TableServer::start(db.clone(), &options, args.limits())?;
        if args.built_in.no_busy_poll {
            server.disable_busy_poll();
        }
        if let Some(backup) = &backup {
            server.watch_backup(backup.watcher());
        }
        let stop = server.stop_handle();
        lifecycle.add_tables(stop.clone(), server.counts());

        let (address, database) = (server.address(), server.database_id());
        let started = Started {
            version: env!("CARGO_PKG_VERSION"),
            address,
            unix: options.unix.clone(),
            admin: admin.as_ref().map(Admin::address),
            data: args.directory().map(Path::to_owned),
            stores: stores.iter().flat_map(Stores::names).map(ToString::to_string).collect(),
            database_id: database.to_string(),
            created: is_new,
            connections_max: options.limits.connections_max,
            tls: options.identity.is_some(),
            tokens: options.gate.is_some(),
            sequencer: own_sequencer.as_ref().map(|own| own.address),
            member: own_sequencer.as_ref().and_then(|own| own.member),
            peers: own_sequencer.as_ref().and_then(|own| own.peers),
            tephra: own_sequencer.as_ref().and_then(|own| own.tephra),
        };
        let place = match (&stores, args.directory()) {
            (Some(_), _) => "external stores",
            (None, Some(_)) => "an embedded store",
            (None, None) => "memory",
        };
        let storage = format!("database in {place}");
        let about = About { revision: REVISION, address, database, storage, durable: args.is_durable() };
        let member = own_sequencer.as_mut().and_then(|own| own.observed.take());
        if args.monitoring.public_queue_names {
            server.publish_queue_names();
        }
        let reporter = server.observe(about, &options, member, args.monitoring.thresholds(backup.is_some()))?;
        let _admin = admin.map(|admin| admin.serve_tables(reporter.clone())).transpose()?;
        args.listeners.write_ports(&[
            ("client", Some(address)),
            ("admin", started.admin),
            ("sequencer", started.sequencer),
            ("peers", started.peers),
            ("tephra", started.tephra),
        ])?;
        if args.temporary {
            print_started(args.output, address, started, write_address)?;
        } else {
            print_started(args.output, address, started, write_started)?;
            lifecycle.report_to_supervisor()?;
        }
        server.run()?;
        drop(healer);
        // After the last commit, so that the backup has it.
        drop(backup);
        Ok(())
    }
}
