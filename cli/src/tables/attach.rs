//! `seriatim tables attach`: the operator's override of a mismatch.

use clap::Args;
use serde::Serialize;
use seriatim_console::output::{Outcome, OutputArgs, chain, escape, quoted};
use seriatim_database::stores::{DatabaseArgs, History, Place, open_halves};

use super::status::Status;
use crate::confirm::ConfirmArgs;

#[derive(Args)]
pub struct AttachArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    /// Also remove the registration that the stores had, if they get another. Nothing would clean under it, and the
    /// sequencer would keep invalid transactions for good. Leave it if other stores still belong to that database
    #[arg(long)]
    remove_replaced: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Report {
    /// False if the stores needed no override.
    changed: bool,
    overridden: Option<String>,
    sequencer_id: String,
    registration: Option<String>,
    /// The registrations that the stores no longer belong to, and whether they were removed.
    replaced: Vec<String>,
    removed: bool,
}

/// Runs the command.
pub fn run(args: &AttachArgs) -> Outcome {
    let place = args.database.place()?;
    // A missing log is created last, so that a refusal leaves room for the original.
    let ((mut db, mut sequencer), without_log) = match (place.open_unchecked(History::ReadOnly), &place) {
        (Err(why), Place::Embedded(data)) if !data.join("log").exists() => {
            (open_halves(data, false, History::ReadOnly)?, Some((*data, chain(why.as_ref()))))
        }
        (opened, _) => (opened?, None),
    };
    let Status { mismatch, feed, mut registrations, .. } = Status::of(&db, &sequencer)?;
    let mismatch = without_log.as_ref().map(|(_, why)| why.clone()).or(mismatch);
    let mut registration = None;
    if let Some(mismatch) = &mismatch {
        if feed.is_some() {
            return Err(format!(
                "a logged database cannot be attached, because its feed has part of its rows: {mismatch}"
            )
            .into());
        }
        let to = if without_log.is_some() { "a new log".to_owned() } else { format!("sequencer {}", sequencer.id()) };
        let mut what = format!(
            "the stores would be attached to {to} as they are. Committed rows may then be absent or old, and writes that \
             never committed may be visible. This overrides: {mismatch}"
        );
        if args.remove_replaced && !registrations.is_empty() {
            let names: Vec<String> = registrations.iter().map(|name| quoted(name.as_str())).collect();
            what += &format!(". Unless the stores keep it, this registration would be removed: {}", names.join(", "));
        }
        if let Some(outcome) = args.confirm.unless_confirmed(&what, args.output) {
            return outcome;
        }
        if let Some((data, _)) = without_log {
            // Nothing overrides a record of a later format.
            db.identities()?;
            drop(db);
            (db, sequencer) = open_halves(data, true, History::ReadOnly)?;
        }
        registration = Some(db.attach()?.registration);
    }
    registrations.retain(|name| registration.as_ref().is_some_and(|kept| kept != name));
    if args.remove_replaced {
        registrations.iter().try_for_each(|name| sequencer.remove(name))?;
    }
    let report = Report {
        changed: mismatch.is_some(),
        overridden: mismatch,
        sequencer_id: sequencer.id(),
        registration: registration.map(|name| name.to_string()),
        removed: args.remove_replaced && !registrations.is_empty(),
        replaced: registrations.iter().map(ToString::to_string).collect(),
    };
    args.output.finish(&report, |report, out| {
        let Some((mismatch, name)) = report.overridden.as_ref().zip(report.registration.as_ref()) else {
            return writeln!(out, "nothing was done: clients accept these stores with this sequencer");
        };
        writeln!(out, "attached the stores to sequencer ID {} as {}", report.sequencer_id, quoted(name))?;
        writeln!(out, "overridden: {}", escape(mismatch))?;
        report.replaced.iter().map(|name| quoted(name)).try_for_each(|name| match report.removed {
            true => writeln!(out, "removed {name}"),
            false => writeln!(out, "next:  if no store belongs to it any more: seriatim store remove {name} --yes"),
        })
    })
}
