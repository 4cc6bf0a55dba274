//! `seriatim-server`: a binary with `serve` as its only command. It is what `cargo run` starts, because it builds much sooner
//! than `seriatim`. Under `cargo run` it hands every other command to the smallest binary that has the command,
//! which cargo then builds.
#![forbid(unsafe_code)]

use std::env;
use std::io::{self, IsTerminal};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

use clap::Parser;
use seriatim_console::output::note;
use seriatim_server::{VERSION, entry, serve, settings};

/// The Seriatim server. All other commands are in the binary `seriatim`.
#[derive(Parser)]
#[command(name = "seriatim", version = VERSION, propagate_version = true, max_term_width = 100)]
enum Arguments {
    /// Run a server
    #[command(after_help = serve::EXAMPLES)]
    Serve(serve::ServeArgs),
}

fn main() -> ExitCode {
    if let Some(binary) = binary_for_command()
        && let Some(mut cargo) = cargo_run(binary)
    {
        let error = cargo.args(env::args_os().skip(1)).exec();
        note!("seriatim: cannot run cargo: {error}; use `cargo run --bin seriatim`");
        return ExitCode::FAILURE;
    }
    entry::main(&[settings::SEQUENCER], |Arguments::Serve(args)| entry::run_server(&args))
}

/// The smallest binary that has this process's command, or `None` if that is this binary.
fn binary_for_command() -> Option<&'static str> {
    let word = |place| env::args_os().nth(place).unwrap_or_default();
    match (word(1).to_str(), word(2).to_str()) {
        (Some("serve"), _) => None,
        (Some("bench"), Some("tx" | "begin" | "tso")) => Some("seriatim-generator"),
        (Some("tables"), Some("serve")) => Some("seriatim-table-server"),
        _ => Some("seriatim"),
    }
}

/// The command that runs `other` with this binary's profile, target and target directory. `None` unless cargo started
/// this process.
fn cargo_run(other: &str) -> Option<Command> {
    env::var_os("CARGO_PKG_NAME").filter(|name| name == env!("CARGO_PKG_NAME"))?;
    let mut cargo = Command::new(env::var_os("CARGO")?);
    // Build scripts watch the variables that `cargo run` has set, so inheriting them would rebuild their crates on every call.
    for name in env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") || name == "OUT_DIR" {
            cargo.env_remove(name);
        }
    }
    // The workspace's manifest selects the same features as the first build, so that its crates are reused.
    let manifest = Path::new(&env::var_os("CARGO_MANIFEST_DIR")?).parent()?.with_file_name("Cargo.toml");
    cargo.args(["run", "--bin", other, "--manifest-path"]).arg(manifest);

    // The path is TARGET_DIR[/TARGET]/PROFILE/seriatim-server.
    let binary = env::current_exe().ok()?;
    let profile = binary.parent()?.file_name()?;
    if profile != "debug" {
        cargo.arg("--profile").arg(profile);
    }
    let mut directory = binary.parent()?.parent()?;
    if directory.ends_with(env!("BUILT_FOR_TARGET")) {
        cargo.args(["--target", env!("BUILT_FOR_TARGET")]);
        directory = directory.parent()?;
    }
    cargo.arg("--target-dir").arg(directory);
    // The first `cargo run` may have been quiet, and a script does not expect more output.
    if !io::stderr().is_terminal() {
        cargo.arg("--quiet");
    }
    cargo.arg("--");
    Some(cargo)
}
