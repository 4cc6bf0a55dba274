//! `seriatim token`: creates authentication tokens.

use clap::{Args, Subcommand, ValueEnum};
use rustix::rand::{GetRandomFlags, getrandom};
use serde::Serialize;
use seriatim_net::Tokens;
use seriatim_wire::Role;

use seriatim_console::output::{Outcome, OutputArgs, restrict_output_file};

#[derive(Subcommand)]
pub enum TokenCommand {
    /// Generate a random token, and its line for the server's tokens file
    New(NewArgs),
}

#[derive(Args)]
pub struct NewArgs {
    /// Role that the token grants
    #[arg(long, value_enum, default_value_t = RoleName::Client)]
    role: RoleName,
    /// Name of the token's owner, for operators
    #[arg(long, value_parser = name)]
    name: String,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Copy, ValueEnum)]
enum RoleName {
    /// May run transactions
    Client,
    /// May also list and end other clients' transactions, and run admin operations such as truncate and reset
    Admin,
}

/// A token, and the line with its hash.
#[derive(Serialize)]
struct NewToken {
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
    // `getrandom` never returns a short count for 32 bytes.
    let count = getrandom(&mut bytes, GetRandomFlags::empty())?;
    assert_eq!(count, bytes.len(), "the system gave {count} random bytes");
    let token: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let made = NewToken { line: Tokens::line(role, &args.name, &token), token };
    restrict_output_file();
    args.output.finish(&made, |made, out| {
        writeln!(out, "for the client, in SERIATIM_TOKEN or a file for --token-file:\n{}", made.token)?;
        writeln!(out, "for the server, in the file of `serve --tokens`, which it reloads on SIGHUP:\n{}", made.line)
    })
}

fn name(text: &str) -> Result<String, String> {
    let is_word = !text.is_empty() && text.len() <= 64 && text.chars().all(|c| c.is_ascii_graphic() && c != '#');
    is_word
        .then(|| text.to_owned())
        .ok_or_else(|| "expected 1 to 64 printable ASCII characters, without spaces or #".to_owned())
}
