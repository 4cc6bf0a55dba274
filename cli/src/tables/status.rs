//! `seriatim tables status`: what each store says about itself, beside what the sequencer says about it. It changes nothing.

use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, escape, quoted};
use seriatim_database::stores::{DatabaseArgs, History, Sequencer};
use seriatim_kv::{Db, Mismatch, StoreIdentity, StoreName};

#[derive(Args)]
pub struct StatusArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Status {
    ok: bool,
    /// The reason why clients refuse the stores.
    mismatch: Option<String>,
    sequencer_id: String,
    /// `None` if the stores are empty.
    feed: Option<String>,
    stores: Vec<Store>,
    tables: Vec<Table>,
}

#[derive(Serialize)]
struct Store {
    name: String,
    /// False for a listed store that is yet to be added to the database, or was removed.
    member: bool,
    record: Option<Record>,
}

#[derive(Serialize)]
struct Record {
    registration: String,
    sequencer_id: Option<String>,
    shard: String,
    shards: Vec<String>,
    /// Whether the sequencer has the registration.
    registered: bool,
}

#[derive(Serialize)]
struct Table {
    name: String,
    kind: String,
}

/// Runs the command.
pub fn run(args: &StatusArgs) -> Outcome {
    let (db, sequencer) = args.database.place()?.open_unchecked(History::ReadOnly)?;
    let status = Status::of(&db, &sequencer)?;
    args.output.print(&status, Status::text)?;
    Ok(if status.ok { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}

impl Status {
    fn of(db: &Db, sequencer: &Sequencer) -> Result<Status, Box<dyn Error>> {
        let (identity, mismatch) = match db.examine() {
            Ok(identity) => (identity, None),
            Err(seriatim_kv::Error::Mismatch(mismatch)) => (None, Some(*mismatch)),
            Err(error) => return Err(error.into()),
        };
        let entries = seriatim_kv::backup::registry(db)?;
        let is_unreadable = matches!(mismatch, Some(Mismatch::Format { .. } | Mismatch::OldFormat { .. }));
        let records = if is_unreadable { Vec::new() } else { db.identities()? };
        let feed = records.iter().find_map(|(_, record)| Some(record.as_ref()?.identity.feed.to_string()));
        let record = |StoreIdentity { identity, place, .. }: StoreIdentity| Record {
            registration: identity.registration.to_string(),
            sequencer_id: identity.sequencer.map(|id| id.to_string()),
            shard: identity.shards[place].to_string(),
            shards: identity.shards.iter().map(StoreName::to_string).collect(),
            registered: entries.iter().any(|(name, _)| *name == identity.registration),
        };
        let is_member = |found: &Option<StoreIdentity>| match identity.as_ref() {
            Some(identity) => found.as_ref().is_some_and(|it| identity.shards.contains(&it.identity.shards[it.place])),
            None => true,
        };
        let stores = records.into_iter().map(|(name, found)| Store {
            name: name.to_string(),
            member: is_member(&found),
            record: found.map(record),
        });
        let stores: Vec<Store> = stores.collect();
        let tables = if identity.is_some() { db.tables()? } else { Vec::new() };
        Ok(Status {
            ok: mismatch.is_none(),
            mismatch: mismatch.map(|mismatch| mismatch.to_string()),
            sequencer_id: sequencer.id(),
            feed,
            stores,
            tables: tables.iter().map(|table| Table { name: table.name().to_owned(), kind: table.kind() }).collect(),
        })
    }

    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "sequencer ID {}", self.sequencer_id)?;
        for Store { name, member, record } in &self.stores {
            if !member {
                writeln!(out, "store {}: not a part of the database", quoted(name))?;
                continue;
            }
            let Some(record) = record else {
                writeln!(out, "store {}: no identity record", quoted(name))?;
                continue;
            };
            let (shard, shards) = (escape(&record.shard), record.shards.join(", "));
            writeln!(out, "store {}: shard {shard} of {}", quoted(name), escape(&shards))?;
            let registered = if record.registered { "registered" } else { "not registered" };
            writeln!(out, "  database   {} ({registered})", escape(&record.registration))?;
            writeln!(out, "  sequencer  {}", record.sequencer_id.as_deref().unwrap_or("not recorded"))?;
            if let Some(feed) = &self.feed {
                writeln!(out, "  feed       {feed}; `seriatim tables verify` compares the store with it")?;
            }
        }
        self.tables.iter().try_for_each(|Table { name, kind }| writeln!(out, "table {}: {kind}", quoted(name)))?;
        match &self.mismatch {
            Some(mismatch) => writeln!(out, "MISMATCH: {}", escape(mismatch)),
            None if self.stores.iter().any(|store| store.member && store.record.is_none()) => {
                writeln!(out, "no mismatch found; the first transaction creates the database")
            }
            None => writeln!(out, "the stores and the sequencer belong together"),
        }
    }
}
