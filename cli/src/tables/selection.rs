//! The flags that limit `tables export` and `tables put-back` to some keys, and the scan of those keys.

use std::collections::BTreeSet;
use std::error::Error;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use seriatim_core::text::quote;
use seriatim_core::tuple::{self, Tuple};
use seriatim_kv::transfer::{self, Keys, Life, Selection};
use seriatim_kv::{Entry, Table, View};
use seriatim_values::bytes::from_hex;

/// A refusal lists at most this many of the tables that exist.
const KNOWN_TABLES_MAX: usize = 20;

#[derive(Args)]
pub struct KeysArgs {
    /// Only keys that start with this
    #[arg(long, conflicts_with_all = ["prefix_hex", "prefix_tuple", "keys", "keys_hex", "keys_tuple"])]
    prefix: Option<OsString>,
    /// The same, in hexadecimal digits
    #[arg(long, value_name = "HEX", value_parser = hex_key, conflicts_with_all = ["keys", "keys_hex", "keys_tuple"])]
    prefix_hex: Option<HexKey>,
    /// Only tuples that start with these elements, such as '("comments", 12345)'
    #[arg(long, value_name = "TUPLE", conflicts_with_all = ["prefix_hex", "keys", "keys_hex", "keys_tuple"])]
    prefix_tuple: Option<Tuple>,
    /// Only this key; may be repeated
    #[arg(long = "key", value_name = "KEY", allow_negative_numbers = true)]
    keys: Vec<OsString>,
    /// The same, in hexadecimal digits
    #[arg(long = "key-hex", value_name = "HEX", value_parser = hex_key)]
    keys_hex: Vec<HexKey>,
    /// The same, as a tuple
    #[arg(long = "key-tuple", value_name = "TUPLE")]
    keys_tuple: Vec<Tuple>,
}

#[derive(Clone)]
struct HexKey(Vec<u8>);

fn hex_key(text: &str) -> Result<HexKey, String> {
    from_hex(text.as_bytes()).map(HexKey).ok_or_else(|| "write two hexadecimal digits for each byte".to_owned())
}

impl KeysArgs {
    /// Whether a prefix is given that every key has, as from an empty variable of a script.
    pub fn has_empty_prefix(&self) -> bool {
        self.prefix.as_ref().is_some_and(|prefix| prefix.is_empty())
            || self.prefix_hex.as_ref().is_some_and(|prefix| prefix.0.is_empty())
            || self.prefix_tuple.as_ref().is_some_and(|prefix| tuple::pack(prefix).is_empty())
    }

    /// These keys in the named tables, or in all tables if none is named.
    pub fn in_tables(&self, tables: &[String]) -> Selection {
        let given = |text: &OsString| text.as_bytes().to_vec();
        let decoded = |key: &HexKey| key.0.clone();
        let prefix = self.prefix.as_ref().map(given).or_else(|| self.prefix_hex.as_ref().map(decoded));
        let mut listed: BTreeSet<Vec<u8>> = self.keys.iter().map(given).collect();
        listed.extend(self.keys_hex.iter().map(decoded));
        listed.extend(self.keys_tuple.iter().map(tuple::pack));
        let keys = match (prefix, &self.prefix_tuple) {
            (Some(prefix), _) => Keys::Prefix(prefix),
            (None, Some(prefix)) => Keys::Range(tuple::range(prefix)),
            (None, None) if listed.is_empty() => Keys::All,
            (None, None) => Keys::Listed(listed),
        };
        Selection { tables: tables.to_vec(), keys }
    }
}

/// The selected tables among `all`, which are the tables that `owner` has. Fails if a named table is not among them.
pub fn choose_tables(all: Vec<Table>, selection: &Selection, owner: &str) -> Result<Vec<Table>, String> {
    if let Some(missing) = selection.tables.iter().find(|name| !all.iter().any(|table| table.name() == *name)) {
        let known: Vec<_> = all.iter().take(KNOWN_TABLES_MAX).map(|table| quote(table.name())).collect();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        return Err(format!("there is no table {}: choose one that {owner} has ({known})", quote(missing)));
    }
    Ok(all.into_iter().filter(|table| selection.has_table(table.name())).collect())
}

/// Passes the selected entries of a table to `each`, in the order of their keys.
pub fn scan_keys(
    view: &View,
    table: &Table,
    keys: &Keys,
    mut each: impl FnMut(Entry, Life) -> Result<(), Box<dyn Error>>,
) -> Result<(), Box<dyn Error>> {
    for range in keys.ranges() {
        transfer::scan(view, table, range, &mut each)?;
    }
    Ok(())
}
