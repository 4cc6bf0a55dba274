//! Refuses an environment variable that is meant as a setting, and that the server would not read.
//!
//! Applications, commands and test suites also have variables that start with `SERIATIM_`. Such a variable therefore
//! counts as meant for the server only if it resembles a setting or ends with a unit, as settings do.
//! All that starts with `SERIATIM_TABLES_` is the table server's.

use clap::Command;

use super::{FILE_FLAG, SEQUENCER, Settings, TABLES_PREFIX, all, name, nearest};

/// Variables that resemble a setting, and that commands and applications use.
const OF_CLIENTS: [&str; 6] = ["log", "token", "token-file", "tls-ca", "addr", "timeout-secs"];
/// Settings of a sequencer that may stay in the environment of a table server, because they decide on neither data nor access.
const TUNING: [&str; 5] = ["conflict-index-mb", "open-max", "threads", "no-busy-poll", "log-format"];
/// The first words of the settings that say where a table server keeps its data. A sequencer has none of them.
const OF_TABLE_SERVER: [&str; 2] = ["stores", "backup"];
/// The last words of the settings that are a time or a size.
const UNITS: [&str; 4] = ["us", "ms", "secs", "mb"];

/// Checks the environment of this process. `is_set` tells whether the server has got a setting in a form that it reads.
pub(super) fn refuse_unread(
    settings: &Settings,
    command: &Command,
    is_set: impl Fn(&str) -> bool,
) -> Result<(), String> {
    // An empty variable of the server's own says that the operator wants the default.
    let is_set = |setting: &str| is_set(setting) || std::env::var_os(settings.variable(setting)).is_some();
    for (variable, _) in std::env::vars_os().filter(|(_, value)| !value.is_empty()) {
        if let Some(variable) = variable.to_str()
            && let Some(remedy) = remedy(settings, command, variable, is_set)
        {
            return Err(format!("`seriatim {}` would ignore {variable}: {remedy}", settings.serve));
        }
    }
    Ok(())
}

/// What to write in place of `variable`. `None` if the server reads it, or if it is meant for another program.
fn remedy(settings: &Settings, command: &Command, variable: &str, is_set: impl Fn(&str) -> bool) -> Option<String> {
    let key_after = |prefix: &str| Some(variable.strip_prefix(prefix)?.to_lowercase().replace('_', "-"));
    let key = key_after(SEQUENCER.prefix)?;
    // Kubernetes sets variables for each service in every container: SERIATIM_SERVICE_HOST, SERIATIM_PORT_7600_TCP and
    // others.
    if key.contains("service-") || format!("-{key}-").contains("-port-") {
        return None;
    }
    let names = || all(command).map(name).chain([FILE_FLAG]);
    if names().any(|setting| settings.variable(setting) == variable) {
        return None;
    }
    let is_table_server = settings.prefix == TABLES_PREFIX;
    let misspelt = |meant: &str| format!("did you mean {}? Otherwise unset it", settings.variable(meant));
    let unknown = || format!("there is no such setting; `seriatim {} default` lists them all", settings.config);
    if let Some(key) = key_after(TABLES_PREFIX) {
        return is_table_server.then(|| nearest(command, &key).map_or_else(unknown, misspelt));
    }
    if OF_CLIENTS.contains(&key.as_str()) || (is_table_server && TUNING.contains(&key.as_str())) {
        return None;
    }
    if is_table_server && names().any(|setting| setting == key) {
        let own = settings.variable(&key);
        let remedy = format!("write {own}. If the variable is meant for a sequencer, set {own} to an empty value");
        return (!is_set(&key)).then_some(remedy);
    }
    if !is_table_server && OF_TABLE_SERVER.iter().any(|word| starts_with_words(&key, word)) {
        return Some("only `seriatim tables serve` has such a setting, so unset the variable".to_owned());
    }
    // A table server may share its environment with a sequencer, whose further settings look like these two cases.
    let has_words_in_front = |setting: &str| !is_table_server && ends_with_words(&key, setting);
    // An application's variable with a unit is usually a timeout.
    let has_unit = !is_table_server && !key.contains("timeout") && UNITS.iter().any(|unit| ends_with_words(&key, unit));
    let alike = names()
        .filter(|setting| !OF_CLIENTS.contains(setting) && (resembles(&key, setting) || has_words_in_front(setting)));
    let meant = alike.min_by_key(|setting| strsim::damerau_levenshtein(&key, setting));
    meant.map(misspelt).or_else(|| has_unit.then(unknown))
}

/// Whether `key` is `setting` with a slip of the finger, or with words missing or added at its end.
fn resembles(key: &str, setting: &str) -> bool {
    let slips_max = if setting.len() > 5 { 2 } else { 1 };
    strsim::damerau_levenshtein(key, setting) <= slips_max
        || starts_with_words(key, setting)
        || starts_with_words(setting, key)
}

fn starts_with_words(text: &str, words: &str) -> bool {
    text.strip_prefix(words).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}

fn ends_with_words(text: &str, words: &str) -> bool {
    text.strip_suffix(words).is_some_and(|rest| rest.ends_with('-'))
}
