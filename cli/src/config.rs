//! `seriatim config`: prints and validates server settings without starting a server.

use std::error::Error;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Arg, Args, FromArgMatches, Subcommand};
use serde::Serialize;
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, print_error};
use seriatim_database::serve::{self as tables, TableServerArgs};
use seriatim_files::secret::{printable, without_passwords};
use seriatim_server::serve::ServeArgs;
use seriatim_server::settings::{self, Layers, SEQUENCER, Settings, all, is_switch, name};

/// Settings whose value may be, by mistake, the secret instead of the name of its file.
const SECRET_FILES: [&str; 5] = ["token-file", "tls-key", "tokens", "cluster-secret", "join-token-file"];

#[derive(Subcommand)]
pub enum ConfigCommand {
    #[command(flatten)]
    Sequencer(Action<ServeArgs>),
    /// The same for the settings of `seriatim tables serve`
    #[command(subcommand)]
    Tables(Action<TableServerArgs>),
    /// Print the handbook page that lists the settings
    #[command(hide = true)]
    Page,
}

#[derive(Subcommand)]
pub enum Action<A: Args> {
    /// Print a settings file with every setting, its description and its default
    Default,
    /// Validate a settings file and the files that it names; exit code 3 if a server would refuse it
    Check(CheckArgs),
    /// Print the effective settings for the given flags, environment and file
    Show(Box<ShowArgs<A>>),
}

#[derive(Args)]
pub struct CheckArgs {
    /// Settings file (TOML)
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

#[derive(Args)]
pub struct ShowArgs<A: Args> {
    /// Show the source of each setting
    #[arg(long)]
    origin: bool,
    #[command(flatten)]
    serve: A,
}

/// Runs a command.
pub fn run(command: &ConfigCommand) -> Outcome {
    match command {
        ConfigCommand::Sequencer(action) => action.run(&SEQUENCER, ServeArgs::check, ServeArgs::output),
        ConfigCommand::Tables(action) => action.run(&tables::SETTINGS, TableServerArgs::check, |args| args.output),
        ConfigCommand::Page => print(&page()),
    }
}

type Validate<A> = fn(&A) -> Result<(), Box<dyn Error>>;

impl<A: Args> Action<A> {
    fn run(&self, server: &Settings, validate: Validate<A>, output: fn(&A) -> OutputArgs) -> Outcome {
        match self {
            Action::Default => print(&default_file(server)),
            Action::Check(args) => check(server, args, validate),
            Action::Show(args) => show(server, args.origin, output(&args.serve)),
        }
    }
}

fn print(text: &str) -> Outcome {
    OutputArgs::default().finish(&(), |(), out| out.write_all(text.as_bytes()))
}

/// The help text of a setting, on one line.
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

/// A value in TOML syntax.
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

fn default_file(server: &Settings) -> String {
    let mut file = format!(
        "# The settings of `seriatim {} -c FILE`, with their defaults. Flags and environment variables override this file.\n\
         # Relative paths are resolved against the server's working directory.\n",
        server.serve
    );
    for arg in all(&server.command()) {
        file += &format!("\n# {}", description(arg));
        let choices = choices(arg);
        if !choices.is_empty() {
            file += &format!(" ({})", choices.join(", "));
        }
        let value = match default_of(arg) {
            Some(value) => quoted(arg, &value),
            None => format!(
                "\"{}\"",
                arg.get_value_names().and_then(|names| names.first()).map_or("", |name| name.as_str())
            ),
        };
        file += &format!("\n#{} = {value}\n", name(arg));
    }
    file
}

fn page() -> String {
    let sequencer = "# Settings of a server\n\n\
                    Every setting of `seriatim serve` is a flag (`--listen ADDR`), an environment variable\n\
                    (`SERIATIM_LISTEN=ADDR`) and a key of the file that `-c FILE` or `SERIATIM_CONFIG` names (`listen = \"ADDR\"`). A flag\n\
                    has the highest priority, then the variable, the file and the default. A setting that would be ignored\n\
                    [prevents the start](server.md#settings). `seriatim config default` prints a template, `seriatim config check FILE` validates a file,\n\
                    and `seriatim config show --origin` prints the effective settings and their sources. Switches are `true` or\n\
                    `false`.\n\n\
                    This page is generated by `seriatim config page`.";
    let table_server = "## Settings of a table server\n\n\
                    [`seriatim tables serve`](server.md) takes each setting from a flag, an environment variable, a file or the\n\
                    default, in that order of priority. The table server has a file and variables of its own: `SERIATIM_TABLES_LISTEN`,\n\
                    `SERIATIM_TABLES_CONFIG` and so on. The commands for a table server's settings are\n\
                    `seriatim config tables default`, `check` and `show`.";
    let (first, second, inputs) = (table(&SEQUENCER), table(&tables::SETTINGS), include_str!("config/inputs.md"));
    format!("{sequencer}\n\n{first}\n{table_server}\n\n{second}\n{inputs}")
}

fn table(server: &Settings) -> String {
    let mut page = "| setting | default | description |\n|---|---|---|\n".to_owned();
    for arg in all(&server.command()) {
        let default =
            default_of(arg).filter(|value| !value.is_empty()).map_or(String::new(), |value| format!("`{value}`"));
        let choices: Vec<_> = choices(arg).iter().map(|choice| format!("`{choice}`")).collect();
        let choices = if choices.is_empty() { String::new() } else { format!(": {}", choices.join(", ")) };
        let what = description(arg).replace('|', "\\|").replace('<', "&lt;");
        page += &format!("| `{}` | {default} | {what}{choices} |\n", name(arg));
    }
    page
}

/// Parses flags as `serve` does.
fn read(server: &Settings, flags: &[OsString], layers: &Layers) -> Result<clap::ArgMatches, Box<dyn Error>> {
    let flags = std::iter::once(OsString::from("serve")).chain(layers.flags()).chain(flags.iter().cloned());
    server.command().try_get_matches_from(flags).map_err(|error| {
        // Keep the error and drop the usage text of `serve`.
        let text = error.render().to_string();
        let parts = text.split("\n\n").take_while(|part| !part.starts_with("Usage:") && !part.starts_with("For more"));
        let what = parts.collect::<Vec<_>>().join("\n");
        format!("{}\n{}", what.trim_start_matches("error: "), layers.origin_notes(&text)).trim_end().into()
    })
}

fn check<A: FromArgMatches>(server: &Settings, args: &CheckArgs, validate: Validate<A>) -> Outcome {
    let flags = [OsString::from("--config"), args.file.clone().into()];
    let accepted = Layers::load(server, &flags).and_then(|layers| {
        let matches = read(server, &flags, &layers)?;
        validate(&A::from_arg_matches(&matches)?).map_err(|error| layers.with_origins(error))
    });
    match accepted {
        Ok(()) => print(&format!("{}: the settings are valid\n", args.file.display())),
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

fn show(server: &Settings, with_origin: bool, output: OutputArgs) -> Outcome {
    // The parsed arguments have the layers already merged. Parse again to find the source of each setting.
    let given = Vec::from_iter(std::env::args_os());
    let given = settings::without_origin(&given[server.first_flag(&given).unwrap_or(given.len())..]);
    let layers = Layers::load(server, &given)?;
    let matches = read(server, &given, &layers)?;
    let command = server.command();
    let settings: Vec<_> = all(&command)
        .map(|arg| {
            let id = arg.get_id().as_str();
            let value = match is_switch(arg) {
                true => Some(matches.get_flag(id).to_string()),
                false if let Ok(Some(path)) = matches.try_get_one::<PathBuf>(id) => {
                    let path: &Path = if SECRET_FILES.contains(&name(arg)) { printable(path) } else { path };
                    Some(path.display().to_string())
                }
                false => matches
                    .get_raw(id)
                    .and_then(|mut values| Some(without_passwords(&values.next()?.to_string_lossy()))),
            };
            let origin = layers.origin(name(arg), id, &matches).to_string();
            Setting { name: name(arg).to_owned(), value: value.map(|value| quoted(arg, &value)), origin }
        })
        .collect();
    output.finish(&settings, |settings, out| {
        for Setting { name, value, origin } in settings {
            let line = match value {
                Some(value) => format!("{name} = {value}"),
                None => format!("# {name} is not set"),
            };
            match with_origin {
                true => writeln!(out, "{line:<50} # {origin}")?,
                false => writeln!(out, "{line}")?,
            }
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_file_is_valid_toml_when_uncommented() {
        let file = default_file(&SEQUENCER);
        let spoken: String = file
            .lines()
            .filter(|line| line.starts_with('#') && !line.starts_with("# "))
            .map(|line| format!("{}\n", &line[1..]))
            .collect();
        let table: toml::Table = spoken.parse().unwrap();
        assert!(table.len() > 20, "{file}");
        assert_eq!(SEQUENCER.variable("tls-cert"), "SERIATIM_TLS_CERT");
    }
}
