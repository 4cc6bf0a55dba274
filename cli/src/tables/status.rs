//! `seriatim tables status`: what each store says about itself, beside what the sequencer says about it. It changes nothing.

use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, escape, quoted};
use seriatim_database::stores::{DatabaseArgs, History, Sequencer};
use seriatim_kv::{Db, Mismatch, StoreIdentity, StoreName, upgrade};
use seriatim_values::format::utc;

use super::upgrade::StoreLayout;

#[derive(Args)]
pub struct StatusArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
pub struct Status {
    pub ok: bool,
    /// The reason why clients refuse the stores.
    pub mismatch: Option<String>,
    pub sequencer_id: String,
    /// `None` for a direct database.
    pub feed: Option<String>,
    stores: Vec<Store>,
    tables: Vec<Table>,
    /// The sequencer's registrations that these stores have, or had before they lost their record.
    #[serde(skip)]
    pub registrations: Vec<StoreName>,
}

#[derive(Serialize)]
struct Store {
    name: String,
    /// False for a listed store that is yet to be added to a logged database, or was removed.
    member: bool,
    #[serde(flatten)]
    layout: StoreLayout,
    record: Option<Record>,
}

#[derive(Serialize)]
struct Record {
    registration: String,
    sequencer_id: Option<String>,
    shard: String,
    shards: Vec<String>,
    complete: bool,
    stamp: u64,
    cleaned: u64,
    /// The last two according to the sequencer; `None` if it does not know them.
    expected_stamp: Option<u64>,
    expected_cleaned: Option<u64>,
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
    args.output.print_with_ids(&status, &["stamp", "cleaned", "expected_stamp", "expected_cleaned"], Status::text)?;
    Ok(if status.ok { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}

impl Status {
    pub fn of(db: &Db, sequencer: &Sequencer) -> Result<Status, Box<dyn Error>> {
        let (identity, mismatch) = match db.examine() {
            Ok(identity) => (identity, None),
            Err(seriatim_kv::Error::Mismatch(mismatch)) => (None, Some(*mismatch)),
            Err(seriatim_kv::Error::Store(error)) if error.is_upgrading() => (None, None),
            Err(error) => return Err(error.into()),
        };
        let entries = seriatim_kv::backup::registry(db)?;
        let known = |name: &StoreName| entries.iter().find(|(known, _)| known == name).map(|(_, pointer)| pointer.0);
        let records = if matches!(mismatch, Some(Mismatch::Format { .. })) { Vec::new() } else { db.identities()? };
        let mut registrations: Vec<StoreName> =
            records.iter().filter_map(|(_, record)| Some(record.as_ref()?.identity.registration.clone())).collect();
        if let Some(Mismatch::Missing { registration, .. }) = &mismatch {
            registrations.push(registration.clone());
        }
        registrations.sort();
        registrations.dedup();
        registrations.retain(|name| known(name).is_some());
        let feed = records.iter().find_map(|(_, record)| record.as_ref()?.identity.feed).map(|feed| feed.to_string());
        let record = |StoreIdentity { identity, place, is_complete, progress, .. }: StoreIdentity| Record {
            registration: identity.registration.to_string(),
            sequencer_id: identity.sequencer.map(|id| id.to_string()),
            shard: identity.shards[place].to_string(),
            shards: identity.shards.iter().map(StoreName::to_string).collect(),
            complete: is_complete,
            stamp: progress.stamp.0,
            cleaned: progress.cleaned.0,
            expected_stamp: known(&identity.bookmark(place)),
            expected_cleaned: known(&identity.registration),
        };
        let is_member = |found: &Option<StoreIdentity>| match identity.as_ref().filter(|it| it.feed.is_some()) {
            Some(identity) => found.as_ref().is_some_and(|it| identity.shards.contains(&it.identity.shards[it.place])),
            None => true,
        };
        let stores = records.into_iter().map(|(name, found)| Store {
            name: name.to_string(),
            member: is_member(&found),
            layout: upgrade::stage(db, &name).ok().flatten().map(StoreLayout::at).unwrap_or_default(),
            record: found.map(record),
        });
        let stores: Vec<Store> = stores.collect();
        let tables = if identity.is_some() { db.tables()? } else { Vec::new() };
        Ok(Status {
            ok: mismatch.is_none() && !stores.iter().any(|store| store.layout.upgrading),
            mismatch: mismatch.map(|mismatch| mismatch.to_string()),
            sequencer_id: sequencer.id(),
            feed,
            stores,
            tables: tables.iter().map(|table| Table { name: table.name().to_owned(), kind: table.kind() }).collect(),
            registrations,
        })
    }

    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "sequencer ID {}", self.sequencer_id)?;
        for Store { name, member, layout, record } in &self.stores {
            if !member {
                writeln!(out, "store {}: not a part of the database", quoted(name))?;
                continue;
            }
            let Some(record) = record else {
                writeln!(out, "store {}: no identity record", quoted(name))?;
                continue;
            };
            let incomplete = if record.complete { "" } else { ", incomplete" };
            let (shard, shards) = (escape(&record.shard), record.shards.join(", "));
            writeln!(out, "store {}: shard {shard} of {}{incomplete}", quoted(name), escape(&shards))?;
            let registered = if record.expected_cleaned.is_some() { "registered" } else { "not registered" };
            writeln!(out, "  database   {} ({registered})", escape(&record.registration))?;
            writeln!(out, "  sequencer  {}", record.sequencer_id.as_deref().unwrap_or("not recorded"))?;
            if let Some(feed) = &self.feed {
                writeln!(out, "  feed       {feed}; `seriatim tables verify` compares the store with it")?;
                match layout.layout {
                    Some(_) if layout.upgrading => writeln!(out, "  layout     being upgraded, and out of service")?,
                    Some(number) => writeln!(out, "  layout     {number}")?,
                    None => {}
                }
                continue;
            }
            for (what, stored, expected) in
                [("stamp  ", record.stamp, record.expected_stamp), ("cleaned", record.cleaned, record.expected_cleaned)]
            {
                writeln!(out, "  {what}    {}; in the sequencer: {}", time(stored), time(expected.unwrap_or(0)))?;
            }
        }
        self.tables.iter().try_for_each(|Table { name, kind }| writeln!(out, "table {}: {kind}", quoted(name)))?;
        match &self.mismatch {
            Some(mismatch) => writeln!(out, "MISMATCH: {}", escape(mismatch)),
            None if !self.ok => {
                writeln!(out, "`seriatim tables upgrade` has not ended: repeat it unless it is running")
            }
            None if self.stores.iter().any(|store| store.member && store.record.is_none()) => {
                writeln!(out, "no mismatch found; the first client that uses the stores writes their records")
            }
            None => writeln!(out, "the stores and the sequencer belong together"),
        }
    }
}

/// A pointer with its time. A new store's are too small to have one.
fn time(pointer: u64) -> String {
    match seriatim_core::WritePointer(pointer).ms_since_epoch() {
        0 => pointer.to_string(),
        ms => format!("{pointer} ({})", utc(ms)),
    }
}
