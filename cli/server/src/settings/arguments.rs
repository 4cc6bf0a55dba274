//! Rules for the arguments of every command: `~` in paths is expanded, an address is refused in place of a path, and a
//! pasted key is refused before a message can quote it.

use std::any::TypeId;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Arg, Command, Parser};
use seriatim_files::path::{expand_home, local_path};
use seriatim_files::secret::is_key_material;

/// The ID of an argument that takes either a path or the address of a server.
pub const PATH_OR_ADDRESS: &str = "path_or_address";

/// Parses a command line and expands its paths.
pub fn parse<P: Parser>(given: Vec<OsString>) -> Result<P, clap::Error> {
    P::from_arg_matches_mut(&mut expanding_paths(P::command()).try_get_matches_from(given)?)
}

/// Applies [`expand_home`] to every path argument of a command and its subcommands. Such an argument refuses an
/// address, unless its ID is [`PATH_OR_ADDRESS`].
pub fn expanding_paths(command: Command) -> Command {
    let expanding = |arg: Arg| match (arg.get_value_parser().type_id(), arg.get_long()) {
        _ if arg.get_id() == PATH_OR_ADDRESS => arg.value_parser(PathBufValueParser::new().try_map(expand_home)),
        (id, _) if id == TypeId::of::<PathBuf>() => arg.value_parser(PathBufValueParser::new().try_map(local_path)),
        (id, Some("addr" | "join")) if id == TypeId::of::<String>() => arg.value_parser(expand_sockets),
        _ => arg,
    };
    command.mut_args(expanding).mut_subcommands(expanding_paths)
}

/// Expands the paths of Unix sockets in a list of addresses.
fn expand_sockets(addresses: &str) -> Result<String, &'static str> {
    let expand = |address: &str| match address.trim().strip_prefix("unix:") {
        Some(path) => expand_home(path.into()).map(|path| format!("unix:{}", path.display())),
        None => Ok(address.to_owned()),
    };
    Ok(addresses.split(',').map(expand).collect::<Result<Vec<_>, _>>()?.join(","))
}

/// Refuses a command line that contains a key.
pub fn refuse_keys(given: &[OsString]) -> Result<(), String> {
    let mut flag = None;
    for word in given.iter().map(|word| word.to_string_lossy()) {
        let (name, value) = word.split_once('=').unwrap_or((&word, ""));
        refuse_key(flag.as_deref().unwrap_or("an argument"), name)?;
        flag = name.starts_with('-').then(|| name.to_owned());
        refuse_key(flag.as_deref().unwrap_or("an argument"), value)?;
    }
    Ok(())
}

/// Refuses a value that is a key; `name` says where it was given.
pub fn refuse_key(name: &str, value: &str) -> Result<(), String> {
    match is_key_material(value) {
        true => Err(format!("{name} holds the text of a key or certificate: save it in a file and give the path")),
        false => Ok(()),
    }
}
