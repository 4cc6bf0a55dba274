//! `seriatim config`: a server's settings, before one is started.

use std::error::Error;
use std::ffi::OsString;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Arg, Args, FromArgMatches, Subcommand};
use serde::Serialize;
use seriatim_files::secret::printable;

use crate::serve::ServeArgs;
use crate::settings::{self, Layers, all, is_switch, name};
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, print_error};

/// Settings whose value may be, by mistake, the secret instead of the name of its file.
const SECRET_FILES: [&str; 4] = ["tls-key", "tokens", "cluster-secret", "join-token-file"];

/// The settings of a server
#[derive(Subcommand)]
pub enum ConfigCommand {
    /// Print a file with every setting, what it is for, and its default
    Default,
    /// Read a file of settings, and the files that it names, as a start would; exit code 3 if it would be refused
    Check(CheckArgs),
    /// Print what a server would go by that was started with the same flags, environment and file
    Show(Box<ShowArgs>),
    /// Print the page of the book that lists the settings
    #[command(hide = true)]
    Page,
}

/// Which file.
#[derive(Args)]
pub struct CheckArgs {
    /// The file
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// What to show.
#[derive(Args)]
pub struct ShowArgs {
    /// Say where each setting comes from
    #[arg(long)]
    origin: bool,
    #[command(flatten)]
    serve: ServeArgs,
}

/// Runs a command.
pub fn run(command: &ConfigCommand) -> Outcome {
    match command {
        ConfigCommand::Default => print(&default_file()),
        ConfigCommand::Check(args) => check(args),
        ConfigCommand::Show(args) => show(args),
        ConfigCommand::Page => print(&page()),
    }
}

fn print(text: &str) -> Outcome {
    OutputArgs::default().print(&(), |(), out| out.write_all(text.as_bytes()))?;
    Ok(ExitCode::SUCCESS)
}

/// What a setting says about itself, in one line.
fn description(arg: &Arg) -> String {
    let help = arg.get_long_help().or_else(|| arg.get_help()).map(ToString::to_string).unwrap_or_default();
    help.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn default_of(arg: &Arg) -> Option<String> {
    match is_switch(arg) {
        true => Some("false".to_owned()),
        false => arg.get_default_values().first().map(|value| value.to_string_lossy().into_owned()),
    }
}

/// As TOML writes it.
fn quoted(arg: &Arg, value: &str) -> String {
    match is_switch(arg) || value.parse::<f64>().is_ok() {
        true => value.to_owned(),
        false => toml::Value::from(value).to_string(),
    }
}

fn choices(arg: &Arg) -> Vec<String> {
    match is_switch(arg) {
        true => Vec::new(),
        false => arg.get_possible_values().iter().map(|choice| choice.get_name().to_owned()).collect(),
    }
}

fn default_file() -> String {
    let mut file = "# The settings of `seriatim serve -c FILE`, with their defaults. A flag wins over a variable of the environment,\n\
                    # and that over this file. Relative paths are those of whoever starts the server.\n"
        .to_owned();
    for arg in all(&settings::command()) {
        write!(file, "\n# {}", description(arg)).expect("text takes all that is written");
        let choices = choices(arg);
        if !choices.is_empty() {
            write!(file, " ({})", choices.join(", ")).expect("text takes all that is written");
        }
        let value = match default_of(arg) {
            Some(value) => quoted(arg, &value),
            None => format!(
                "\"{}\"",
                arg.get_value_names().and_then(|names| names.first()).map_or("", |name| name.as_str())
            ),
        };
        writeln!(file, "\n#{} = {value}", name(arg)).expect("text takes all that is written");
    }
    file
}

fn page() -> String {
    let mut page = "# Settings of a server\n\n\
                    Every setting of `seriatim serve` is a flag (`--listen ADDR`), a variable of the environment\n\
                    (`SERIATIM_LISTEN=ADDR`) and a key of the file that `-c FILE` or `SERIATIM_CONFIG` names (`listen = \"ADDR\"`). A flag\n\
                    wins over a variable, that over the file, and that over the default. What the file calls a setting and is none ends\n\
                    the start. `seriatim config default` prints a file to begin with, `seriatim config check FILE` reads one as a start\n\
                    would, and `seriatim config show --origin` tells what is in force and where it comes from. Switches are `true` or\n\
                    `false`.\n\n\
                    This page is written by `seriatim config page`.\n\n\
                    | setting | default | what |\n|---|---|---|\n"
        .to_owned();
    for arg in all(&settings::command()) {
        let default =
            default_of(arg).filter(|value| !value.is_empty()).map_or(String::new(), |value| format!("`{value}`"));
        let choices: Vec<_> = choices(arg).iter().map(|choice| format!("`{choice}`")).collect();
        let choices = if choices.is_empty() { String::new() } else { format!(": {}", choices.join(", ")) };
        let what = description(arg).replace('|', "\\|").replace('<', "&lt;");
        writeln!(page, "| `{}` | {default} | {what}{choices} |", name(arg)).expect("text takes all that is written");
    }
    page + "\n" + include_str!("settings/inputs.md")
}

/// What `show` was given for the server alone.
pub fn without_origin(flags: &[OsString]) -> Vec<OsString> {
    flags.iter().filter(|flag| *flag != "--origin").cloned().collect()
}

/// Reads flags as a start would.
fn read(flags: &[OsString], layers: &Layers) -> Result<clap::ArgMatches, Box<dyn Error>> {
    let flags = std::iter::once(OsString::from("serve")).chain(layers.flags()).chain(flags.iter().cloned());
    settings::command().try_get_matches_from(flags).map_err(|error| {
        // What is wrong, without how `serve` is called.
        let text = error.render().to_string();
        let parts = text.split("\n\n").take_while(|part| !part.starts_with("Usage:") && !part.starts_with("For more"));
        let what = parts.collect::<Vec<_>>().join("\n");
        format!("{}\n{}", what.trim_start_matches("error: "), layers.blamed(&text)).trim_end().into()
    })
}

fn check(args: &CheckArgs) -> Outcome {
    let flags = [OsString::from("--config"), args.file.clone().into()];
    let accepted = Layers::beside(&flags).and_then(|layers| {
        let matches = read(&flags, &layers)?;
        ServeArgs::from_arg_matches(&matches)?.check()
    });
    match accepted {
        Ok(()) => print(&format!("{}: a server would start with it\n", args.file.display())),
        Err(error) => {
            print_error(error.as_ref());
            Ok(ExitCode::from(EXIT_FAILED))
        }
    }
}

#[derive(Serialize)]
struct Setting {
    name: String,
    value: Option<String>,
    origin: String,
}

fn show(args: &ShowArgs) -> Outcome {
    // What follows `config show` was read with the layers already; this tells them apart.
    let given = without_origin(&std::env::args_os().skip(3).collect::<Vec<_>>());
    let layers = Layers::beside(&given)?;
    let matches = read(&given, &layers)?;
    let command = settings::command();
    let settings: Vec<_> = all(&command)
        .map(|arg| {
            let id = arg.get_id().as_str();
            let value = match is_switch(arg) {
                true => Some(matches.get_flag(id).to_string()),
                false if let Ok(Some(path)) = matches.try_get_one::<PathBuf>(id) => {
                    let path: &Path = if SECRET_FILES.contains(&name(arg)) { printable(path) } else { path };
                    Some(path.display().to_string())
                }
                false => matches.get_raw(id).and_then(|mut values| Some(values.next()?.to_string_lossy().into_owned())),
            };
            let origin = layers.origin(name(arg), id, &matches).to_string();
            Setting { name: name(arg).to_owned(), value: value.map(|value| quoted(arg, &value)), origin }
        })
        .collect();
    args.serve.output().print(&settings, |settings, out| {
        for Setting { name, value, origin } in settings {
            let line = match value {
                Some(value) => format!("{name} = {value}"),
                None => format!("# {name} is not set"),
            };
            match args.origin {
                true => writeln!(out, "{line:<50} # {origin}")?,
                false => writeln!(out, "{line}")?,
            }
        }
        Ok(())
    })?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::variable;

    #[test]
    fn the_default_file_is_accepted_with_everything_in_it_that_has_a_default() {
        let file = default_file();
        let spoken: String = file
            .lines()
            .filter(|line| line.starts_with('#') && !line.starts_with("# "))
            .map(|line| format!("{}\n", &line[1..]))
            .collect();
        let table: toml::Table = spoken.parse().unwrap();
        assert!(table.len() > 20, "{file}");
        assert_eq!(variable("tls-cert"), "SERIATIM_TLS_CERT");
    }
}
