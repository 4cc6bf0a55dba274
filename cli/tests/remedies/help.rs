//! The commands and flags that `--help` shows.

use std::collections::{BTreeMap, BTreeSet};

use crate::common::run;

/// A hidden command, which only the page that it writes names.
const GENERATOR: &str = "config page";

/// The flags of each command, without their dashes. The program itself has the empty name.
pub struct Help(BTreeMap<String, BTreeSet<String>>);

impl Help {
    pub fn read() -> Help {
        let (mut commands, mut unread) = (BTreeMap::new(), vec![String::new(), GENERATOR.to_owned()]);
        while let Some(command) = unread.pop() {
            let text = run(format!("{command} --help").trim()).prints(0, "Usage:");
            let listed =
                text.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
            let names = listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
            let names = names.filter(|name| !["", "help"].contains(name));
            unread.extend(names.map(|name| format!("{command} {name}").trim().to_owned()));
            commands.insert(command, text.lines().filter_map(defined_flag).map(str::to_owned).collect());
        }
        Help(commands)
    }

    pub fn has_command(&self, command: &str) -> bool {
        self.0.contains_key(command)
    }

    pub fn has_flag(&self, command: &str, flag: &str) -> bool {
        self.0.get(command).unwrap_or_else(|| panic!("there is no command `{command}`")).contains(flag)
    }

    /// Whether it has subcommands.
    pub fn is_group(&self, command: &str) -> bool {
        command.is_empty() || self.0.keys().any(|other| is_below(other, command))
    }

    /// The command itself and all below it.
    pub fn family(&self, command: &str) -> Vec<String> {
        self.0.keys().filter(|other| *other == command || is_below(other, command)).cloned().collect()
    }

    pub fn commands_with(&self, flag: &str) -> Vec<String> {
        self.0.keys().filter(|command| self.has_flag(command, flag)).cloned().collect()
    }
}

fn is_below(command: &str, group: &str) -> bool {
    command.strip_prefix(group).is_some_and(|rest| rest.starts_with(' '))
}

/// The flag of a line such as `  -o, --output <FORMAT>`. Descriptions are indented further, and may mention other flags.
fn defined_flag(line: &str) -> Option<&str> {
    let (short, rest) = line.split_at_checked("  -o, ".len())?;
    let is_definition = short.trim().is_empty() || short.starts_with("  -");
    rest.strip_prefix("--").filter(|_| is_definition)?.split([' ', '[']).next()
}
