//! Plain Redis strings and hashes as rows.

use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use clap::{Args, ValueEnum};
use seriatim_core::text::quote;
use seriatim_database::progress::Progress;
use seriatim_kv::VALUE_BYTES_MAX;
use seriatim_kv::store::redis::{Content, Field, PlainKey, plain_keys};

use super::report::Skipped;
use super::spool::Spool;
use crate::tables::rows::columns::{Each, Row};

const EXPIRING: &str = "time to live";
const OWN: &str = "a store's own";
/// Set in the origin of a row that has a time to live.
pub const EXPIRES: u64 = 1 << 63;

#[derive(Args, Default, PartialEq)]
#[command(next_help_heading = "Redis")]
pub struct RedisArgs {
    /// Keys to import, as for SCAN MATCH [default: all that start with --strip-prefix]
    #[arg(long = "match", value_name = "PATTERN")]
    pattern: Option<OsString>,
    /// Text to remove from the start of each key
    #[arg(long, value_name = "TEXT")]
    strip_prefix: Option<OsString>,
    /// Make a row of each field of a hash, with this text between key and field [default: a hash is one JSON object]
    #[arg(long, value_name = "TEXT", conflicts_with = "value")]
    field_separator: Option<String>,
    /// Leave out keys that are neither strings nor hashes, instead of failing
    #[arg(long)]
    skip_other_types: bool,
    /// What to do with keys, and fields of hashes, that have a time to live [default: fail before anything is written]
    #[arg(long, value_name = "WHAT", value_enum)]
    expiring_keys: Option<Expiring>,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Expiring {
    /// Leave them out
    Skip,
    /// Import them. They get the table's time to live, if it has one
    Import,
}

/// The fields of a hash that have arrived.
#[derive(Default)]
struct Hash {
    fields: BTreeMap<Vec<u8>, Vec<u8>>,
    bytes: usize,
    /// Whether a field had a time to live of its own, even one that was left out.
    has_expiring: bool,
    /// Whether one has none, and so keeps the hash in existence.
    has_lasting: bool,
}

impl RedisArgs {
    fn prefix(&self) -> &[u8] {
        self.strip_prefix.as_deref().unwrap_or_default().as_bytes()
    }

    fn pattern(&self) -> Vec<u8> {
        let literal = self.prefix().iter().flat_map(|byte| [b'\\', *byte]);
        self.pattern.as_ref().map_or_else(|| literal.chain(*b"*").collect(), |pattern| pattern.as_bytes().to_vec())
    }

    /// The Redis key of a row. A row's origin is the length of that key without the prefix.
    pub fn origin(&self, key: &[u8], origin: u64) -> String {
        quote([self.prefix(), &key[..(origin & !EXPIRES) as usize]].concat())
    }

    /// Fails unless the flags allow each reason to leave keys out.
    pub fn refuse(&self, skipped: &Skipped) -> Result<(), String> {
        let refusal = |(reason, keys): (&String, _)| match reason.as_str() {
            OWN => None,
            EXPIRING => self.expiring_keys.is_none().then(|| {
                format!("Redis has a time to live for {keys}: use --expiring-keys skip or --expiring-keys import")
            }),
            _ => (!self.skip_other_types).then(|| format!("Redis has the {reason} for {keys}: use --skip-other-types")),
        };
        match skipped.iter().filter_map(refusal).collect::<Vec<_>>().join("\n") {
            none if none.is_empty() => Ok(()),
            all => Err(format!("{all}\nOr choose other keys with --match. Nothing was written")),
        }
    }

    pub fn read(
        &self,
        address: &str,
        field: Option<&str>,
        step: &str,
        temp_dir: &Path,
        each: Each,
    ) -> Result<Skipped, Box<dyn Error>> {
        // They are sorted too, so that a key that comes twice counts once.
        let mut left_out = Spool::new(temp_dir)?;
        let (mut hash, mut progress, mut rows) = (Hash::default(), Progress::new(), 0);
        let takes_expiring = self.expiring_keys == Some(Expiring::Import);
        let mut take = |PlainKey { key, expires, content }: PlainKey<'_>| {
            progress.bar(step, rows, || None);
            let name = key.strip_prefix(self.prefix());
            let mut pass = |suffix: &[u8], value: &[u8], is_expiring: bool| {
                let name = name.ok_or("it does not start with --strip-prefix: correct that, or --match")?;
                rows += 1;
                let origin = name.len() as u64 | if expires || is_expiring { EXPIRES } else { 0 };
                let key = [name, suffix].concat().into();
                each(Row { key, value: value.into(), origin, ..Row::default() }).map_err(|(_, why)| why)
            };
            match content {
                Content::Own => left_out.push(0, key, OWN.as_bytes(), None, 0),
                Content::Other(kind) => left_out.push(0, key, format!("type {kind}").as_bytes(), None, 0),
                _ if expires && !takes_expiring => left_out.push(0, key, EXPIRING.as_bytes(), None, 0),
                Content::TooLong(len) => Err(format!(
                    "a value of {len} bytes is over the limit of {VALUE_BYTES_MAX}: leave it out with --match"
                )),
                Content::String(value) => pass(b"", &value, false),
                Content::Fields { mut fields, is_last } => {
                    fields.retain(|it| field.is_none_or(|wanted| wanted.as_bytes() == it.name));
                    let has_expiring = fields.iter().any(|it| it.expires);
                    if has_expiring && !takes_expiring {
                        left_out.push(0, key, EXPIRING.as_bytes(), None, 0)?;
                        fields.retain(|it| !it.expires);
                    }
                    if let Some(separator) = &self.field_separator {
                        let suffix = |name: &[u8]| [separator.as_bytes(), name].concat();
                        return fields.iter().try_for_each(|it| pass(&suffix(&it.name), &it.value, it.expires));
                    }
                    hash.has_expiring |= has_expiring;
                    hash.has_lasting |= fields.iter().any(|it| !it.expires);
                    hash.add(fields)?;
                    match is_last.then(|| std::mem::take(&mut hash)) {
                        Some(whole @ Hash { has_lasting, .. }) if !(whole.has_expiring && whole.fields.is_empty()) => {
                            pass(b"", &whole.value(field)?, !has_lasting)
                        }
                        _ => Ok(()),
                    }
                }
            }
        };
        let named = |found: PlainKey<'_>| {
            let key = found.key;
            take(found).map_err(|why| format!("Redis, key {}: {why}", quote(key)))
        };
        plain_keys(address, &self.pattern(), named).map_err(super::source_failed)??;
        left_out.finish()?;
        let (mut sorted, mut skipped) = (left_out.sorted(), Skipped::new());
        while let Some(item) = sorted.take()? {
            while sorted.take_same(&item)?.is_some() {}
            skipped.entry(String::from_utf8_lossy(&item.value).into_owned()).or_default().add(|| quote(&item.key));
        }
        Ok(skipped)
    }
}

impl Hash {
    fn add(&mut self, fields: Vec<Field>) -> Result<(), String> {
        for Field { name, value, .. } in fields {
            let bytes = name.len() + value.len();
            self.bytes += if self.fields.insert(name, value).is_none() { bytes } else { 0 };
        }
        match self.bytes > VALUE_BYTES_MAX {
            true => Err("the hash is too large for one value: make a row of each field with --field-separator".into()),
            false => Ok(()),
        }
    }

    /// The one wanted field, or a JSON object with the fields in the order of their names.
    fn value(mut self, field: Option<&str>) -> Result<Vec<u8>, String> {
        if let Some(field) = field {
            let lacking = || format!("the hash has no field {}: correct --value or --match", quote(field));
            return self.fields.remove(field.as_bytes()).ok_or_else(lacking);
        }
        let as_text = self.fields.iter().map(|(name, value)| match (str::from_utf8(name), str::from_utf8(value)) {
            (Ok(name), Ok(value)) => Ok((name, value)),
            _ => Err(format!("field {} is binary, and cannot be JSON: use --field-separator or --value", quote(name))),
        });
        serde_json::to_vec(&as_text.collect::<Result<BTreeMap<_, _>, _>>()?).map_err(|error| error.to_string())
    }
}
