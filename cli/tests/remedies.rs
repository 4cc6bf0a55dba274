//! Every command and flag that a message names exists, according to the help of the binary.
//!
//! A flag belongs to the command line in which it stands, or to a command that the message has named before it. Any other flag is a
//! remedy for the reader of the message, so every command that can print the message must have it.

mod help;
mod literals;
mod printers;

use self::help::Help;
use self::literals::{Literal, literals_of};
use self::printers::{Printers, printers_of};
use crate::tidy::sources;

/// Other programs whose command lines appear in messages.
const OTHER_PROGRAMS: [&str; 5] = ["cargo", "jq", "openssl", "psql", "redis-cli"];
/// The endings of settings, which messages also name without dashes.
const SETTING_ENDINGS: [&str; 3] = ["-max", "-mb", "-secs"];

/// The name of the flag or the setting that a word is.
fn flag_in(word: &str) -> Option<&str> {
    let word = word.trim_start_matches(['(', '[']);
    let is_name = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '-';
    let name = word.split(|letter| !is_name(letter)).next()?;
    match name.strip_prefix("--") {
        Some(flag) => Some(flag).filter(|flag| flag.starts_with(char::is_alphabetic)),
        None => Some(name).filter(|name| SETTING_ENDINGS.iter().any(|ending| name.ends_with(ending))),
    }
}

/// Checks the messages of the product against its help.
struct Checker {
    help: Help,
    problems: Vec<String>,
    /// The commands and flags that were looked up.
    checked: usize,
}

impl Checker {
    fn check(&mut self, literal: &Literal) {
        let mut named = Vec::new();
        for (place, part) in literal.text.split('`').enumerate() {
            for line in part.lines() {
                let words: Vec<&str> = line.split_whitespace().collect();
                let is_quoted = place % 2 == 1;
                let (prose, command_line) = self.split(&words, is_quoted);
                let prose = prose.iter().take_while(|word| !OTHER_PROGRAMS.contains(word));
                prose.filter_map(|word| flag_in(word)).for_each(|flag| self.check_remedy(literal, &named, flag));
                named.extend(command_line.and_then(|words| self.check_command_line(literal, words)));
            }
        }
    }

    /// The words before a command line of `seriatim`, and those after the program's name. In backticks, that name may be left out.
    fn split<'w>(&self, words: &'w [&'w str], is_quoted: bool) -> (&'w [&'w str], Option<&'w [&'w str]>) {
        let is_command = |word: &&str| self.help.has_command(word);
        let starts_line = |pair: &[&str]| pair[0] == "seriatim" && (is_quoted || is_command(&pair[1]));
        match words.windows(2).position(starts_line) {
            Some(at) => (&words[..at], Some(&words[at + 1..])),
            None if is_quoted && words.len() > 1 && is_command(&words[0]) => (&[], Some(words)),
            None => (words, None),
        }
    }

    /// Returns the command, unless a placeholder stands for a part of its name.
    fn check_command_line(&mut self, literal: &Literal, words: &[&str]) -> Option<String> {
        self.checked += 1;
        let mut command = String::new();
        for word in words.iter().take_while(|word| !word.starts_with('-')) {
            if !self.help.is_group(&command) {
                break;
            }
            if word.starts_with('{') {
                return None;
            }
            command =
                format!("{command} {}", word.split([',', '.', ':', '{']).next().unwrap_or(word)).trim().to_owned();
            if !self.help.has_command(&command) {
                self.report(literal, &format!("there is no command `{command}`"));
                return None;
            }
        }
        for flag in words.iter().take_while(|word| **word != "|").filter_map(|word| flag_in(word)) {
            self.require(literal, &command, flag);
        }
        Some(command)
    }

    fn check_remedy(&mut self, literal: &Literal, named: &[String], flag: &str) {
        if named.iter().any(|command| self.help.has_flag(command, flag)) {
            return;
        }
        match printers_of(literal, &self.help) {
            Printers::All(commands) => commands.iter().for_each(|command| self.require(literal, command, flag)),
            Printers::OneOf(commands) if commands.iter().any(|command| self.help.has_flag(command, flag)) => {
                self.checked += 1;
            }
            Printers::OneOf(commands) => self.report(literal, &format!("none of {commands:?} has --{flag}")),
            Printers::Unknown => {
                self.report(literal, &format!("list the commands that print --{flag} in remedies/printers.rs"));
            }
        }
    }

    fn require(&mut self, literal: &Literal, command: &str, flag: &str) {
        self.checked += 1;
        if !self.help.has_flag(command, flag) {
            self.report(literal, &format!("`{command}` has no --{flag}"));
        }
    }

    fn report(&mut self, literal: &Literal, problem: &str) {
        self.problems.push(format!("{}: {problem}: {}", literal.file, literal.text));
    }
}

#[test]
fn messages_name_only_commands_and_flags_that_exist() {
    let mut checker = Checker { help: Help::read(), problems: Vec::new(), checked: 0 };
    for (file, source) in sources() {
        literals_of(&file, &source).iter().for_each(|literal| checker.check(literal));
    }
    assert!(checker.problems.is_empty(), "{}", checker.problems.join("\n"));
    assert!(checker.checked > 500, "only {} commands and flags were found", checker.checked);

    for (file, text, problem) in [
        ("engine/src/failure.rs", "accept it with --accept-clock", "`tables export` has no --accept-clock"),
        ("engine/src/failure.rs", "lower conflict-index-mb", "`tables export` has no --conflict-index-mb"),
        ("cli/src/tables/export.rs", "choose one with --query", "`tables export` has no --query"),
        ("kv/src/error.rs", "run `seriatim tables mend`", "there is no command `tables mend`"),
        ("kv/src/error.rs", "run `feed ls --once`", "`feed ls` has no --once"),
        ("kv/src/error.rs", "pass --yes", "list the commands that print --yes"),
    ] {
        checker.check(&Literal { file: file.to_owned(), text: text.to_owned() });
        assert!(checker.problems.drain(..).any(|found| found.contains(problem)), "{text}");
    }
}

/// A data directory or a store may hold the last copy of some commits, so an operator moves it aside or leaves it alone.
#[test]
fn no_message_advises_to_empty_a_directory_or_a_store() {
    const ADVICE: [&str; 8] = [
        "empty it,",
        "empty its data",
        "empty their data",
        "empty this directory",
        "empty the other directories",
        "empty these stores",
        "manifest: delete them",
        ": drop it,",
    ];
    let literals = sources().into_iter().flat_map(|(file, source)| literals_of(&file, &source));
    let destructive = literals.filter(|literal| ADVICE.iter().any(|advice| literal.text.contains(advice)));
    let found = Vec::from_iter(destructive.map(|Literal { file, text }| format!("{file}: {text}")));
    assert!(found.is_empty(), "{}", found.join("\n"));
}
