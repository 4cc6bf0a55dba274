//! `seriatim token`: what clients show to a server that asks who they are.

use std::process::ExitCode;

use clap::{Args, Subcommand, ValueEnum};
use rustix::rand::{GetRandomFlags, getrandom};
use serde::Serialize;
use seriatim_net::Tokens;
use seriatim_wire::Role;

use seriatim_console::output::{Outcome, OutputArgs, restrict_output_file};

/// Tokens, by which a server knows its clients
#[derive(Subcommand)]
pub enum TokenCommand {
    /// Make a random token, and the line by which a server knows it
    New(NewArgs),
}

/// What it is for.
#[derive(Args)]
pub struct NewArgs {
    /// What it allows
    #[arg(long, value_enum, default_value_t = RoleName::Client)]
    role: RoleName,
    /// Whose it is, for people
    #[arg(long, value_parser = name)]
    name: String,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Copy, ValueEnum)]
enum RoleName {
    /// To run transactions
    Client,
    /// And to see and end those of others, to forget and to reset
    Admin,
}

/// The two halves of a token.
#[derive(Serialize)]
struct Made {
    token: String,
    line: String,
}

/// Runs the command.
pub fn run(command: &TokenCommand) -> Outcome {
    let TokenCommand::New(args) = command;
    let role = match args.role {
        RoleName::Client => Role::Client,
        RoleName::Admin => Role::Admin,
    };
    let mut bytes = [0; 32];
    // So few come at once, or not at all.
    let count = getrandom(&mut bytes, GetRandomFlags::empty())?;
    assert_eq!(count, bytes.len(), "the system gave {count} random bytes");
    let token: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let made = Made { line: Tokens::line(role, &args.name, &token), token };
    restrict_output_file();
    args.output.print(&made, |made, out| {
        writeln!(out, "for the client, in SERIATIM_TOKEN or a file for --token-file:\n{}", made.token)?;
        writeln!(out, "for the server, in the file of `serve --tokens`, which it reads again on SIGHUP:\n{}", made.line)
    })?;
    Ok(ExitCode::SUCCESS)
}

fn name(text: &str) -> Result<String, String> {
    let is_word = !text.is_empty() && text.len() <= 64 && text.chars().all(|c| c.is_ascii_graphic() && c != '#');
    is_word.then(|| text.to_owned()).ok_or_else(|| "one word of up to 64 letters, digits and signs".to_owned())
}
