//! The commands that can print a message.
//!
//! A file that is named after a command belongs to that command. Code that several commands share is listed here.

use super::help::Help;
use super::literals::Literal;

pub enum Printers {
    All(Vec<String>),
    /// The message is in a file with several commands.
    OneOf(Vec<String>),
    Unknown,
}

enum Readers {
    These(&'static [&'static str]),
    /// Every command with this flag, but for these.
    WithFlag(&'static str, &'static [&'static str]),
    /// Some command of these groups.
    Among(&'static [&'static str]),
}

use Readers::{Among, These, WithFlag};

const SEQUENCER: Readers = These(&["serve"]);
const SERVERS: Readers = These(&["serve", "tables serve"]);
/// The commands that start a sequencer on a directory of the operator's.
const OPENING_A_LOG: Readers = These(&[
    "serve",
    "tables serve",
    "tables init",
    "tables verify",
    "tables status",
    "tables clean",
    "tables restore",
    "tables import",
    "tables export",
    "feed follow",
]);

/// The start of a path, some words of a message, and the commands whose flags that message must name. The first match counts.
const SHARED: &[(&str, &str, Readers)] = &[
    ("engine/src/recovery/memory_check.rs", "may grow to", SEQUENCER),
    ("engine/", "", OPENING_A_LOG),
    ("wal/", "", OPENING_A_LOG),
    ("net/src/cluster", "", SEQUENCER),
    ("net/src/tephra", "", SEQUENCER),
    ("net/", "", SERVERS),
    ("kv/server/", "", These(&["tables serve"])),
    // An alarm speaks of the flags of the server that has raised it.
    ("formats/wire/src/alarm.rs", "", SERVERS),
    ("kv/src/admin/rebuild", "", These(&["tables rebuild"])),
    // These commands only read, and so demand no durability.
    ("kv/stores/", "", WithFlag("stores", &["tables backup", "tables salvage"])),
    ("cli/console/src/target.rs", "start a server with", SERVERS),
    ("cli/console/src/target.rs", "", WithFlag("token-file", &[])),
    ("cli/server/src/serve/listeners.rs", "", SERVERS),
    ("cli/server/src/serve/reload.rs", "", SERVERS),
    ("cli/server/src/serve/warnings.rs", "", SERVERS),
    ("cli/server/src/serve/", "", SERVERS),
    ("cli/server/src/serve", "", SEQUENCER),
    ("perf/workloads/", "", Among(&["bench"])),
    // The drill runs an operator's commands.
    ("verify/check/src/recovery", "", Among(&["tables"])),
    ("cli/src/config.rs", "", Among(&["config", "serve"])),
    ("cli/src/confirm.rs", "", WithFlag("yes", &[])),
    ("cli/src/conflicts.rs", "", These(&["tx conflicts"])),
    ("cli/src/uncleaned.rs", "", These(&["invalid truncate", "tx abort"])),
    ("cli/src/token.rs", "for the client", These(&["status", "tables get"])),
    ("cli/src/tables/entries.rs", "", Among(&["tables get", "tables put", "tables add", "tables scan"])),
    ("cli/src/tables/holder.rs", "", These(&["tables backup", "tables export"])),
    ("cli/src/tables/manage.rs", "", Among(&["tables create", "tables empty", "tables drop"])),
    ("cli/src/tables/moves.rs", "", These(&["tables add-store", "tables remove-store"])),
    ("cli/src/tables/put_back", "", These(&["tables put-back"])),
    ("cli/src/tables/restore/unpacked.rs", "", These(&["tables export", "tables put-back"])),
    ("cli/src/tables/rows", "", These(&["tables import"])),
    // These are added to the commands that the start message suggests.
    ("cli/table-server/src/serve/started.rs", " FILE", These(&["tables put", "tables scan", "tables ls"])),
    ("cli/table-server/src/stores.rs", "--store:", WithFlag("store", &[])),
    ("cli/table-server/src/stores.rs", "", WithFlag("stores", &["tables restore"])),
];

pub fn printers_of(Literal { file, text }: &Literal, help: &Help) -> Printers {
    let shared = SHARED.iter().find(|(path, words, _)| file.starts_with(path) && text.contains(words));
    match shared.map(|(.., readers)| readers) {
        Some(These(commands)) => Printers::All(commands.iter().map(ToString::to_string).collect()),
        Some(WithFlag(flag, others)) => {
            let commands = help.commands_with(flag).into_iter();
            Printers::All(commands.filter(|command| !others.contains(&command.as_str())).collect())
        }
        Some(Among(groups)) => Printers::OneOf(groups.iter().flat_map(|group| help.family(group)).collect()),
        None => match command_of(file, help) {
            Some(group) if help.is_group(&group) => Printers::OneOf(help.family(&group)),
            Some(command) => Printers::All(vec![command]),
            None => Printers::Unknown,
        },
    }
}

/// The command that a file, or its nearest folder, is named after.
fn command_of(file: &str, help: &Help) -> Option<String> {
    let path = file.replace("verify/check/src/", "cli/src/check/");
    let path = path.replace("cli/table-server/src/", "cli/src/tables/");
    let path = path.replace("kv/backup/src/", "cli/src/tables/backup/");
    let path = path.replace("cli/generator/src/", "cli/src/bench/");
    let words: Vec<&str> = path.strip_prefix("cli/src/")?.trim_end_matches(".rs").split('/').collect();
    (1..=words.len()).rev().map(|count| words[..count].join(" ")).find(|command| help.has_command(command))
}
