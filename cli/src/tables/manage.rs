//! `seriatim tables create`, `empty`, `drop` and `remove-consumer`: changes of whole tables, and of their owners.

use std::error::Error;

use clap::{Args, Subcommand};
use serde_json::json;
use seriatim_console::output::{Outcome, OutputArgs};
use seriatim_core::text::quote;
use seriatim_database::stores::{DatabaseArgs, History, fail_on_mismatch, require_database};
use seriatim_kv::{Db, StoreName, transfer};

use super::jobs::declare_queues;
use super::rows::kind::{Kind, nonempty_name};
use crate::confirm::ConfirmArgs;

#[derive(Subcommand)]
pub enum ManageCommand {
    /// Create a table with its kind. It can be repeated
    #[command(after_help = "Examples:\n  seriatim tables create visits --kind counters\n  \
        seriatim tables create sessions --kind ttl=30m")]
    Create(CreateArgs),
    /// Remove all rows of a table at once, and keep the table with its kind
    #[command(after_help = "Example: seriatim tables empty sessions --yes")]
    Empty(ClearArgs),
    /// Remove a table with all its rows at once
    #[command(after_help = "Example: seriatim tables drop sessions --yes")]
    Drop(ClearArgs),
    /// Remove a consumer with its position, so that other programs may write to the tables that it rebuilds
    #[command(after_help = "Example: seriatim tables remove-consumer search --yes")]
    RemoveConsumer(RemoveConsumerArgs),
}

#[derive(Args)]
struct TableArgs {
    /// Name of the table
    #[arg(value_name = "TABLE", value_parser = nonempty_name)]
    name: String,
    #[command(flatten)]
    database: DatabaseArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Args)]
pub struct CreateArgs {
    #[command(flatten)]
    table: TableArgs,
    /// Kind of the table: plain, counters, queue, or a time to live such as ttl=30m
    #[arg(long, value_name = "KIND", default_value = "plain")]
    kind: Kind,
}

#[derive(Args)]
pub struct ClearArgs {
    #[command(flatten)]
    table: TableArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

#[derive(Args)]
pub struct RemoveConsumerArgs {
    /// Name of the consumer, as its program passes it to `consume`, or as `feed ls` shows it
    #[arg(value_name = "NAME", value_parser = consumer_name)]
    name: StoreName,
    #[command(flatten)]
    database: DatabaseArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
}

fn open(database: &DatabaseArgs, history: History) -> Result<Db, Box<dyn Error>> {
    let db = database.place()?.open(history)?;
    require_database(&db)?;
    Ok(db.with_label("seriatim tables"))
}

fn consumer_name(name: &str) -> Result<StoreName, String> {
    StoreName::new(name.strip_suffix(seriatim_kv::hosted::HOLDER_SUFFIX).unwrap_or(name))
        .map_err(|error| error.to_string())
}

impl TableArgs {
    fn report(&self, is_changed: bool, text: &str) -> Outcome {
        self.output.finish(&json!({ "changed": is_changed, "table": self.name }), |_, out| writeln!(out, "{text}"))
    }

    fn report_absent(&self) -> Outcome {
        let name = quote(&self.name);
        self.report(false, &format!("nothing was done: there is no table {name}. `seriatim tables ls` lists them"))
    }
}

/// Runs a command.
pub fn run(command: &ManageCommand) -> Outcome {
    fail_on_mismatch(match command {
        ManageCommand::Create(args) => create(args),
        ManageCommand::Empty(args) => clear(args, Db::empty_table, "emptied"),
        ManageCommand::Drop(args) => clear(args, Db::drop_table, "dropped"),
        ManageCommand::RemoveConsumer(args) => remove_consumer(args),
    })
}

fn create(CreateArgs { table, kind }: &CreateArgs) -> Outcome {
    let (db, new) = (open(&table.database, History::Maintained)?, kind.table(&table.name));
    let is_created = if *kind == Kind::Queue { declare_queues(&db, [(&new, *kind)])? } else { db.create_table(&new)? };
    let done = if is_created { "created" } else { "nothing was done: there is already" };
    // A queue is a plain table with a mark, so the program that has created it as plain can repeat that.
    let kind = if is_created || *kind != Kind::Plain { *kind } else { Kind::at(&db.snapshot()?, &new)? };
    table.report(is_created, &format!("{done} table {} ({kind})", quote(&table.name)))
}

/// Empties or drops a table with `act`. `participle` is the word for what `act` does to the table.
fn clear(
    ClearArgs { table, confirm }: &ClearArgs,
    act: fn(&Db, &str) -> Result<bool, seriatim_kv::Error>,
    participle: &str,
) -> Outcome {
    let name = quote(&table.name);
    let db = open(&table.database, History::unless_dry_run(!confirm.yes))?;
    if confirm.dry_run && transfer::all_tables(&db)?.iter().all(|listed| listed.name() != table.name) {
        return table.report_absent();
    }
    let what = format!("table {name} would be {participle}, and only a backup could bring its rows back");
    if let Some(outcome) = confirm.unless_confirmed(&what, table.output) {
        return outcome;
    }
    if !act(&db, &table.name)? {
        return table.report_absent();
    }
    table.report(true, &format!("{participle} table {name}. Its space comes back in the background"))
}

fn remove_consumer(RemoveConsumerArgs { name, database, confirm, output }: &RemoveConsumerArgs) -> Outcome {
    let db = open(database, History::unless_dry_run(!confirm.yes))?;
    let quoted = quote(name.as_str());
    let report = |is_changed: bool, text: String| {
        output.finish(&json!({ "changed": is_changed, "consumer": name.as_str() }), |_, out| writeln!(out, "{text}"))
    };
    if !db.has_consumer(name)? {
        return report(
            false,
            format!(
                "nothing was done: there is no consumer {quoted}. `seriatim feed ls` lists them, and \
                 `seriatim feed remove-consumer` removes the holder of a plain follower"
            ),
        );
    }
    let what = format!("consumer {quoted} would lose its position, and begin with a first copy if it runs again");
    if let Some(outcome) = confirm.unless_confirmed(&what, *output) {
        return outcome;
    }
    db.remove_consumer(name)?;
    report(true, format!("removed consumer {quoted}"))
}
