//! `seriatim token`: creates authentication tokens.

use clap::{Args, Subcommand, ValueEnum};
use serde::Serialize;
use seriatim_console::output::{Outcome, OutputArgs, restrict_output_file};
use seriatim_console::token::random_token;
use seriatim_net::{NamePattern, Right, Rights, Tokens};
use seriatim_wire::Role;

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
    /// Name of the token's owner, for operators. A table server records it in each commit
    #[arg(long, value_parser = name)]
    name: String,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    rights: RightsArgs,
}

#[derive(Args)]
#[command(next_help_heading = "Rights (with any of these, the token may do nothing else, and only at a table server)")]
struct RightsArgs {
    /// Tables that it may read, and whose changes it gets from the feed. Separate names with commas. 'shop.*' is a
    /// prefix, and '*' is every name. In a name, write %2C for a comma, %2A for a * and %25 for a %
    #[arg(long, value_name = "TABLES", value_delimiter = ',')]
    read: Vec<NamePattern>,
    /// Tables that it may write, and also read
    #[arg(long, value_name = "TABLES", value_delimiter = ',')]
    write: Vec<NamePattern>,
    /// Tables in which it may insert new keys, but neither change nor read a value
    #[arg(long, value_name = "TABLES", value_delimiter = ',')]
    insert: Vec<NamePattern>,
    /// Topics whose messages it gets from the feed
    #[arg(long, value_name = "TOPICS", value_delimiter = ',')]
    topics: Vec<NamePattern>,
    /// Topics to which it may emit messages
    #[arg(long, value_name = "TOPICS", value_delimiter = ',')]
    emit: Vec<NamePattern>,
    /// Consumers (holders) as which it may follow the feed, and which it may remove
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    consumers: Vec<NamePattern>,
}

impl RightsArgs {
    /// `None` if no flag limits the token.
    fn rights(&self) -> Option<Rights> {
        let mut rights = Rights::default();
        rights.add(Right::Read, self.read.iter().cloned());
        rights.add(Right::Write, self.write.iter().cloned());
        rights.add(Right::Insert, self.insert.iter().cloned());
        rights.add(Right::Topics, self.topics.iter().cloned());
        rights.add(Right::Emit, self.emit.iter().cloned());
        rights.add(Right::Consumers, self.consumers.iter().cloned());
        (!rights.is_empty()).then_some(rights)
    }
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
    let rights = args.rights.rights();
    if role == Role::Admin && rights.is_some() {
        return Err("an admin's token cannot be limited: leave out --role admin, or the rights".into());
    }
    let token = random_token()?;
    let (line, flag) = match &rights {
        Some(rights) => (Tokens::limited_line(&args.name, &token, rights), "`tables serve --tokens`"),
        None => (Tokens::line(role, &args.name, &token), "`serve --tokens`"),
    };
    let made = NewToken { line, token };
    restrict_output_file();
    args.output.finish(&made, |made, out| {
        writeln!(out, "for the client, in SERIATIM_TOKEN or a file for --token-file:\n{}", made.token)?;
        writeln!(out, "for the server, in the file of {flag}, which it reloads on SIGHUP:\n{}", made.line)
    })
}

fn name(text: &str) -> Result<String, String> {
    let is_word = !text.is_empty() && text.len() <= 64 && text.chars().all(|c| c.is_ascii_graphic() && c != '#');
    is_word
        .then(|| text.to_owned())
        .ok_or_else(|| "expected 1 to 64 printable ASCII characters, without spaces or #".to_owned())
}
