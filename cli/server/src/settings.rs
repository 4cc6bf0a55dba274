//! Server settings from four sources, highest priority first: flag, environment, file, default.
//!
//! The flags of a server define its settings. Values from the environment and the file are converted to flags
//! and parsed with the command line, so each setting has one name, one validation and one description:
//!
//! | | |
//! |---|---|
//! | flag | `--tls-cert cert.pem` |
//! | environment | `SERIATIM_TLS_CERT=cert.pem` |
//! | file | `tls-cert = "cert.pem"` |

pub mod arguments;
mod variables;

use std::collections::BTreeSet;
use std::error::Error;
use std::ffi::OsString;
use std::fmt::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command};
use seriatim_files::text::NOT_UTF8;

use crate::serve::ServeArgs;
use crate::serve::warnings::Ignored;
use arguments::{expanding_paths, refuse_key};
use seriatim_console::small_file;
use seriatim_files::path::local_path;

/// The flag that names the settings file; it is not a setting itself.
const FILE_FLAG: &str = "config";
/// The flag of a throw-away table server. That server takes no settings from the environment or a file, which may be
/// those of a real server. The flag is no setting itself, so that no variable can make a real server temporary.
const TEMPORARY_FLAG: &str = "temporary";
/// The setting that names a stores file. Under the header `[stores]`, the settings file lists the stores itself, and
/// so becomes the value of this setting.
const STORES: &str = "stores";
/// The setting that names a data directory.
const DATA: &str = "data";
/// The settings of a table server that only its built-in sequencer for external stores has.
const OF_OWN_PORT: [&str; 4] = ["members", "cluster-init", "join", "sequencer-listen"];
/// The setting that names a table server's separate sequencer.
const ADDR: &str = "addr";
/// The switch that keeps everything in memory, and the only setting that it overrides. A setting that names lasting data
/// conflicts with it even from a lower layer, so that a stray variable cannot make a real server forget its commits.
const DEV: &str = "dev";
const STORAGE: &str = "storage";
/// An unknown key of more than 30 bytes is not printed: it is no misspelt setting, and may be a secret.
const KEY_BYTES_MAX: usize = 30;
/// Similarity, from 0 to 1, above which a setting is suggested for an unknown name.
const SIMILARITY_MIN: f64 = 0.75;

/// The source of a setting.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The command line.
    Flag,
    /// This environment variable.
    Environment(String),
    /// This settings file.
    File(PathBuf),
    /// Not given.
    Default,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Flag => f.write_str("flag"),
            Origin::Environment(variable) => f.write_str(variable),
            Origin::File(file) => write!(f, "{}", file.display()),
            Origin::Default => f.write_str("default"),
        }
    }
}

/// The settings from the environment and the file.
#[derive(Default, Debug)]
pub struct Layers(Vec<Entry>);

/// The settings that layers of higher priority have set.
#[derive(Clone, Default)]
struct Overrides {
    /// Settings with a value, and switches set to true.
    on: BTreeSet<String>,
    /// Switches set to false. They do not override the settings that they conflict with.
    off: BTreeSet<String>,
}

impl Overrides {
    /// True if `arg`, or a setting that conflicts with it, is already set.
    fn overrides(&self, command: &Command, arg: &Arg) -> bool {
        let excludes = |one: &Arg, other: &Arg| {
            command.get_arg_conflicts_with(one).iter().any(|excluded| excluded.get_id() == other.get_id())
        };
        let is_overridden = |other: &Arg| {
            let may_displace = name(other) != DEV || name(arg) == STORAGE;
            other.get_id() == arg.get_id() || may_displace && (excludes(arg, other) || excludes(other, arg))
        };
        self.off.contains(name(arg)) || all(command).any(|other| self.on.contains(name(other)) && is_overridden(other))
    }

    /// The setting, `data` or `stores`, of a lower layer with the settings `layer`, if the other one is set above it.
    ///
    /// Each of the two names a database by itself, and together they ask for a built-in sequencer. The operator may mean
    /// to replace the lower one or to combine the two, and a wrong guess would serve another database.
    fn rival_database(&self, layer: &[&str]) -> Option<&'static str> {
        let has_own_port = OF_OWN_PORT.iter().any(|setting| layer.contains(setting) || self.on.contains(*setting));
        if has_own_port || (layer.contains(&DATA) && layer.contains(&STORES)) {
            return None;
        }
        match (self.on.contains(DATA), self.on.contains(STORES)) {
            (true, false) => Some(STORES),
            (false, true) => Some(DATA),
            _ => None,
        }
    }
}

#[derive(Debug)]
struct Entry {
    setting: String,
    /// The equivalent flag: `--listen=127.0.0.1:7600` or `--dev`. `None` for a switch set to false.
    flag: Option<String>,
    origin: Origin,
}

/// A setting and its value, as the environment or a file has them.
type Unparsed<'c> = (&'c Arg, String, Origin);

/// The start of a table server's variables. They differ from a sequencer's, because both may run in one environment.
pub const TABLES_PREFIX: &str = "SERIATIM_TABLES_";

/// The settings of one kind of server.
pub struct Settings {
    /// The words of the command that runs it.
    pub serve: &'static str,
    /// The words before `default`, `check` and `show`.
    pub config: &'static str,
    /// The start of its variables.
    pub prefix: &'static str,
    /// Adds its flags to a parser.
    pub flags: fn(Command) -> Command,
}

/// The settings of `seriatim serve`.
pub const SEQUENCER: Settings =
    Settings { serve: "serve", config: "config", prefix: "SERIATIM_", flags: ServeArgs::augment_args };

impl Settings {
    /// A parser for these flags only.
    pub fn command(&self) -> Command {
        let mut command = expanding_paths((self.flags)(Command::new("serve")));
        command.build();
        command
    }

    /// The variable that holds a setting.
    pub fn variable(&self, setting: &str) -> String {
        format!("{}{}", self.prefix, setting.to_uppercase().replace('-', "_"))
    }

    /// The place of the first flag in a command line that takes these settings.
    pub fn first_flag(&self, given: &[OsString]) -> Option<usize> {
        let after =
            |words: &str| words.split(' ').try_fold(1, |place, word| (given.get(place)? == word).then_some(place + 1));
        after(self.serve).or_else(|| after(&format!("{} show", self.config)))
    }
}

/// Every setting: all flags except those hidden for tests, `--config`, `--temporary`, `--help`, `--version` and `--output`.
pub fn all(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| {
        let name = arg.get_long().unwrap_or("help");
        let is_setting = ![FILE_FLAG, TEMPORARY_FLAG, "help", "version", "output"].contains(&name);
        is_setting && !arg.is_hide_set()
    })
}

/// The name of a setting.
pub fn name(arg: &Arg) -> &str {
    arg.get_long().expect("settings have long names")
}

/// True if a setting is on or off, and takes no value.
pub fn is_switch(arg: &Arg) -> bool {
    !arg.get_action().takes_values()
}

impl Layers {
    /// Loads the settings that are not overridden by `given`, the arguments after `serve`.
    ///
    /// # Errors
    /// If the file cannot be read or has an unknown key, or if a variable would be ignored.
    pub fn load(settings: &Settings, given: &[OsString]) -> Result<Layers, Box<dyn Error>> {
        let command = settings.command();
        // Errors in the flags are reported later, when all layers are parsed together.
        let flags = std::iter::once(OsString::from("serve")).chain(given.iter().cloned());
        let Ok(given) = command.clone().ignore_errors(true).try_get_matches_from(flags) else {
            return Ok(Layers::default());
        };
        if matches!(given.try_get_one(TEMPORARY_FLAG), Ok(Some(true))) {
            return Ok(Layers::default());
        }
        let file = match given.get_one::<PathBuf>(FILE_FLAG) {
            Some(file) => Some(file.clone()),
            None => file_from_environment(settings)?,
        };
        let mut layers = Layers::default();
        let mut above = Overrides::default();
        for arg in all(&command) {
            if given.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine) {
                above.on.insert(name(arg).to_owned());
            }
        }
        let mut environment = Vec::new();
        for arg in all(&command) {
            let variable = settings.variable(name(arg));
            let Some(value) = std::env::var_os(&variable).filter(|value| !value.is_empty()) else { continue };
            let value = value.into_string().map_err(|_| format!("{variable} is not valid UTF-8"))?;
            environment.push((arg, value, Origin::Environment(variable)));
        }
        layers.add(&command, &mut above, environment)?;
        if let Some(file) = &file {
            layers.add(&command, &mut above, file_entries(settings, &command, file)?)?;
        }
        variables::refuse_unread(settings, &command, |setting| {
            above.on.contains(setting) || above.off.contains(setting) || (setting == FILE_FLAG && file.is_some())
        })?;
        Ok(layers)
    }

    /// Adds one layer, except for overridden settings. Conflicts within the layer are left for the flag parser to
    /// report.
    fn add(
        &mut self,
        command: &Command,
        above: &mut Overrides,
        entries: Vec<Unparsed<'_>>,
    ) -> Result<(), Box<dyn Error>> {
        let mut here = above.clone();
        let names: Vec<&str> = entries.iter().map(|(arg, ..)| name(arg)).collect();
        let rival = above.rival_database(&names);
        for (arg, value, origin) in entries {
            let setting = name(arg).to_owned();
            // Stores with a separate sequencer cannot be meant for a built-in one, so they are replaced.
            if above.overrides(command, arg) || (rival == Some(name(arg)) && names.contains(&ADDR)) {
                continue;
            }
            if rival == Some(name(arg)) {
                return Err(format!(
                    "{origin}: {setting} would be ignored: for a built-in sequencer give `data` and `stores` in the same \
                     way, both as flags, as variables or in the file; otherwise remove one of them"
                )
                .into());
            }
            refuse_key(&format!("{origin}: {setting}"), &value)?;
            let flag = match (is_switch(arg), value.as_str()) {
                (false, _) => Some(format!("--{setting}={value}")),
                (true, "true") => Some(format!("--{setting}")),
                (true, "false") => None,
                (true, _) => return Err(format!("{origin}: {setting} must be true or false, not {value:?}").into()),
            };
            let place = if flag.is_some() { &mut here.on } else { &mut here.off };
            place.insert(setting.clone());
            self.0.push(Entry { setting, flag, origin });
        }
        *above = here;
        Ok(())
    }

    /// As flags.
    pub fn flags(&self) -> impl Iterator<Item = OsString> {
        self.0.iter().filter_map(|entry| entry.flag.clone().map(Into::into))
    }

    /// Notes with the source of each setting that `error` mentions; the operator would not find them on the command
    /// line.
    pub fn origin_notes(&self, error: &str) -> String {
        let mut origin_notes = String::new();
        for Entry { setting, origin, .. } in &self.0 {
            let flag = format!("--{setting}");
            let is_named = error.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').any(|word| word == flag);
            if is_named {
                writeln!(origin_notes, "note: {setting} is from {origin}").expect("writing to a String cannot fail");
            }
        }
        origin_notes
    }

    /// Adds the sources to an error about ignored settings, unless they are flags.
    pub fn with_origins(&self, error: Box<dyn Error>) -> Box<dyn Error> {
        let Some(ignored) = error.downcast_ref::<Ignored>() else { return error };
        let named = self.0.iter().filter(|entry| ignored.flags.contains(&format!("--{}", entry.setting)));
        let origins =
            Vec::from_iter(named.map(|Entry { setting, origin, .. }| format!(" ({setting} is from {origin})")));
        format!("{ignored}{}", origins.concat()).into()
    }

    /// Where a setting comes from.
    pub fn origin(&self, setting: &str, id: &str, matches: &ArgMatches) -> Origin {
        let entry = self.0.iter().find(|entry| entry.setting == setting);
        match (entry, matches.value_source(id)) {
            (Some(entry), _) => entry.origin.clone(),
            (None, Some(ValueSource::CommandLine)) => Origin::Flag,
            _ => Origin::Default,
        }
    }
}

/// The settings file that the environment names.
fn file_from_environment(settings: &Settings) -> Result<Option<PathBuf>, String> {
    let variable = settings.variable(FILE_FLAG);
    let Some(file) = std::env::var_os(&variable).filter(|file| !file.is_empty()) else { return Ok(None) };
    refuse_key(&variable, &file.to_string_lossy())?;
    local_path(file.into()).map(Some).map_err(|why| format!("{variable}: {why}"))
}

/// The settings in a file.
fn file_entries<'c>(
    settings: &Settings,
    command: &'c Command,
    file: &Path,
) -> Result<Vec<Unparsed<'c>>, Box<dyn Error>> {
    let mut entries = Vec::new();
    for (key, value) in read(file)? {
        let arg = setting(settings, command, &key).map_err(|error| format!("{}: {error}", file.display()))?;
        let value = match key == STORES && value.is_table() {
            true => Some(file.display().to_string()),
            false => text(&value),
        };
        let value = value.ok_or_else(|| format!("{}: {key} takes one value", file.display()))?;
        if value.contains(char::REPLACEMENT_CHARACTER) {
            return Err(format!("{}: the value of {key} is {NOT_UTF8}", file.display()).into());
        }
        entries.push((arg, value, Origin::File(file.to_owned())));
    }
    Ok(entries)
}

/// Parses a settings file.
fn read(file: &Path) -> Result<toml::Table, Box<dyn Error>> {
    // `config show` asks twice, and a pipe can be read only once.
    static FIRST: OnceLock<(PathBuf, toml::Table)> = OnceLock::new();
    if let Some((_, table)) = FIRST.get().filter(|(first, _)| first == file) {
        return Ok(table.clone());
    }
    let text = small_file::read_text_lossy(file)
        .map_err(|error| format!("read the settings in {}: {error}", file.display()))?;
    // The parser's own report quotes the line, which may hold a secret.
    let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = before.split('\n').count();
        let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
        format!("the settings in {}: invalid TOML at line {line}, column {column}: {}", file.display(), error.message())
    })?;
    FIRST.get_or_init(|| (file.to_owned(), table.clone()));
    Ok(table)
}

/// The setting with this name.
fn setting<'c>(settings: &Settings, command: &'c Command, key: &str) -> Result<&'c Arg, String> {
    if let Some(arg) = all(command).find(|arg| name(arg) == key) {
        return Ok(arg);
    }
    let nearest = nearest(command, key);
    let key = if key.len() > KEY_BYTES_MAX { "with so long a name" } else { key }.escape_debug();
    Err(match nearest {
        Some(nearest) => format!("there is no setting {key}; did you mean {nearest}?"),
        None => format!("there is no setting {key}: `seriatim {} default` lists them all", settings.config),
    })
}

fn nearest<'c>(command: &'c Command, key: &str) -> Option<&'c str> {
    let alike = all(command).map(|arg| (strsim::jaro_winkler(key, name(arg)), name(arg)));
    let nearest = alike.max_by(|one, other| one.0.total_cmp(&other.0));
    nearest.filter(|(alike, _)| *alike > SIMILARITY_MIN).map(|(_, nearest)| nearest)
}

fn text(value: &toml::Value) -> Option<String> {
    match value {
        toml::Value::String(text) => Some(text.clone()),
        toml::Value::Integer(number) => Some(number.to_string()),
        toml::Value::Float(number) => Some(number.to_string()),
        toml::Value::Boolean(is_so) => Some(is_so.to_string()),
        toml::Value::Datetime(_) | toml::Value::Array(_) | toml::Value::Table(_) => None,
    }
}

/// The flags of `config show` that are server settings.
pub fn without_origin(flags: &[OsString]) -> Vec<OsString> {
    flags.iter().filter(|flag| *flag != "--origin").cloned().collect()
}
