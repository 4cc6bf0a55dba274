//! The start and end of a process, shared by `seriatim` and `seriatim-server`.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser;
use seriatim_console::logs::{self, LogFormat};
use seriatim_console::output::{self, Outcome};

use crate::serve::{self, ServeArgs};
use crate::settings::{self, Layers, Settings};

/// Parses the process's arguments, runs `command` and prints its error. `servers` are those that the binary has.
pub fn main<P: Parser>(servers: &[Settings], command: impl FnOnce(P) -> Outcome) -> ExitCode {
    let fail = |error: Box<dyn std::error::Error>, code: u8| {
        output::print_error(error.as_ref());
        ExitCode::from(code)
    };
    let code = match read_arguments(servers, std::env::args_os().collect()) {
        Ok((arguments, layers)) => command(arguments).unwrap_or_else(|error| fail(layers.with_origins(error), 1)),
        Err(error) => fail(error, 2),
    };
    logs::drain();
    code
}

/// Starts logging, and runs a server until it stops.
pub fn run_server(args: &ServeArgs) -> Outcome {
    start_server_log(args.log_format())?;
    serve::run(args)
}

/// Starts the log of a server.
pub fn start_server_log(format: LogFormat) -> Result<(), String> {
    log_in_background()?;
    logs::start("info", format);
    Ok(())
}

/// Keeps a command that clients depend on from blocking on a log collector.
pub fn log_in_background() -> Result<(), String> {
    logs::write_in_background().map_err(|error| format!("cannot start a thread: {error}"))
}

/// Parses the command line. For a server, settings from the environment and the file are inserted before the flags. A
/// usage error exits the process.
fn read_arguments<P: Parser>(
    servers: &[Settings],
    mut given: Vec<OsString>,
) -> Result<(P, Layers), Box<dyn std::error::Error>> {
    settings::arguments::refuse_keys(&given)?;
    let Some((server, settings_from)) = servers.iter().find_map(|it| Some((it, it.first_flag(&given)?))) else {
        let arguments = settings::arguments::parse(given).unwrap_or_else(|error| output::exit_with_usage(&error, ""));
        return Ok((arguments, Layers::default()));
    };
    let layers = Layers::load(server, &settings::without_origin(&given[settings_from..]))?;
    given.splice(settings_from..settings_from, layers.flags());
    let arguments = settings::arguments::parse(given)
        .unwrap_or_else(|error| output::exit_with_usage(&error, &layers.origin_notes(&error.render().to_string())));
    Ok((arguments, layers))
}
