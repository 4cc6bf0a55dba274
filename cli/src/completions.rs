//! `seriatim completions` and `seriatim man`: what shells and `man` know of the commands. And `parse`, for who writes about them.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Command};
use clap_complete::Shell;

use seriatim_console::output::{Outcome, stdout_result};

/// Print what a shell needs to complete the commands
#[derive(Args)]
pub struct CompletionsArgs {
    /// For bash: put it into /etc/bash_completion.d/seriatim
    #[arg(value_enum)]
    shell: Shell,
}

/// Write the manual pages
#[derive(Args)]
pub struct ManArgs {
    /// The directory, made if it is not there; /usr/local/share/man/man1 is where `man` looks
    #[arg(value_name = "DIR")]
    to: PathBuf,
}

/// Which arguments.
#[derive(Args)]
pub struct ParseArgs {
    /// As they would stand behind `seriatim`
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<OsString>,
}

/// Runs `completions`.
pub fn completions(args: &CompletionsArgs, mut command: Command) -> Outcome {
    // In memory first: nobody cares when a reader has seen enough.
    let mut script = Vec::new();
    // What is hidden is for tests: no values are offered for it.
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
        Err(error) => error.exit(),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    /// A command and all below it.
    fn all(command: &Command) -> Vec<&Command> {
        std::iter::once(command).chain(command.get_subcommands().flat_map(all)).collect()
    }

    #[test]
    fn every_example_of_the_help_is_understood() {
        let command = crate::Arguments::command();
        let helps = all(&command).into_iter().filter_map(Command::get_after_help).map(ToString::to_string);
        let mut examples = 0;
        for line in helps.flat_map(|help| help.lines().map(str::to_owned).collect::<Vec<_>>()) {
            let Some(example) = line.trim_start_matches("Example:").trim().strip_prefix("seriatim ") else { continue };
            // What it does stands behind a gap, and where its output goes behind a sign.
            let typed = example.split("  ").next().unwrap_or_default().split(" > ").next().unwrap_or_default();
            let words = std::iter::once("seriatim").chain(typed.split_whitespace());
            if let Err(error) = command.clone().try_get_matches_from(words) {
                panic!("{line}: {error}");
            }
            examples += 1;
        }
        assert!(examples > 40, "{examples}");
    }
}
