//! `seriatim completions`, `seriatim man`, and the hidden `parse`, which validates the command lines in the
//! documentation.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Command};
use clap_complete::Shell;

use seriatim_console::output::{Outcome, exit_with_usage, stdout_result};

#[derive(Args)]
pub struct CompletionsArgs {
    /// Shell to generate the script for. For bash, save it as /etc/bash_completion.d/seriatim
    #[arg(value_enum)]
    shell: Shell,
}

#[derive(Args)]
pub struct ManArgs {
    /// Output directory, created if missing, such as /usr/local/share/man/man1
    #[arg(value_name = "DIR")]
    to: PathBuf,
}

#[derive(Args)]
pub struct ParseArgs {
    /// The arguments that would follow `seriatim`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<OsString>,
}

/// Runs `completions`.
pub fn completions(args: &CompletionsArgs, mut command: Command) -> Outcome {
    // Generate into memory, so that a closed pipe is not an error.
    let mut script = Vec::new();
    // Hidden flags are for tests: offer no values for them.
    let hide = |arg: clap::Arg| if arg.is_hide_set() { arg.value_parser(clap::value_parser!(String)) } else { arg };
    command = command.mut_subcommand("serve", |serve| serve.mut_args(hide));
    clap_complete::generate(args.shell, &mut command, "seriatim", &mut script);
    stdout_result(io::Write::write_all(&mut io::stdout(), &script))?;
    Ok(ExitCode::SUCCESS)
}

/// Runs `man`.
pub fn man(args: &ManArgs, command: Command) -> Outcome {
    let failed = |error: io::Error| format!("write the manual pages to {}: {error}", args.to.display());
    fs::create_dir_all(&args.to).map_err(failed)?;
    clap_mangen::generate_to(command, &args.to).map_err(failed)?;
    Ok(ExitCode::SUCCESS)
}

/// Runs `parse`.
pub fn parse(args: &ParseArgs, command: Command) -> Outcome {
    let words = std::iter::once(OsString::from("seriatim")).chain(args.words.iter().cloned());
    match command.try_get_matches_from(words) {
        Ok(_) => Ok(ExitCode::SUCCESS),
        Err(error) => exit_with_usage(&error, ""),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    /// A command and its subcommands, recursively.
    fn all(command: &Command) -> Vec<&Command> {
        std::iter::once(command).chain(command.get_subcommands().flat_map(all)).collect()
    }

    #[test]
    fn every_help_example_parses() {
        let command = crate::Arguments::command();
        let helps = all(&command).into_iter().filter_map(Command::get_after_help).map(ToString::to_string);
        let mut examples = 0;
        for line in helps.flat_map(|help| help.lines().map(str::to_owned).collect::<Vec<_>>()) {
            let Some(example) = line.trim_start_matches("Example:").trim().strip_prefix("seriatim ") else { continue };
            // Cut off the description, which follows two spaces, and any redirection.
            let typed = example.split("  ").next().unwrap_or_default().split(" >").next().unwrap_or_default();
            let mut words = vec!["seriatim"];
            for (place, part) in typed.split('\'').enumerate() {
                let is_quoted = place % 2 == 1;
                if is_quoted { words.push(part) } else { words.extend(part.split_whitespace()) }
            }
            if let Err(error) = command.clone().try_get_matches_from(words) {
                panic!("{line}: {error}");
            }
            examples += 1;
        }
        assert!(examples > 40, "{examples}");
    }
}
