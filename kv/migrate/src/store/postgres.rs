//! The lines of the table `seriatim_versions`, read in read-only transactions whose results stream.

use std::ops::Range;

use seriatim_core::{StoreName, WritePointer};
use seriatim_kv::Version;
use seriatim_kv::store::partitions::{Header, Partition};
use seriatim_kv::store::postgres::query_rows;

use super::{Content, EachVersion, OldStore, SECOND_FORMAT, Skipping, corrupt, decode_header};
use crate::error::{Error, in_store, interrupted_upgrade};

/// The name of the table's first column tells a direct database from a logged one. A missing table gives no line.
const KEY_COLUMN: &str = "SELECT attname::text FROM pg_attribute \
    WHERE attrelid = to_regclass('seriatim_versions') AND attname IN ('key', 'logged_key')";

/// The columns of a line of a result. `None` is NULL.
type Line = Vec<Option<Vec<u8>>>;

pub(super) struct Postgres {
    name: StoreName,
    address: String,
}

fn literal(bytes: &[u8]) -> String {
    format!("decode('{}', 'hex')", String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))))
}

impl Postgres {
    pub fn new(name: &StoreName, address: &str) -> Postgres {
        Postgres { name: name.clone(), address: address.to_owned() }
    }

    fn query(&self, sql: &str) -> Result<impl Iterator<Item = Result<Line, Error>> + use<'_>, Error> {
        let lines = query_rows(&self.address, sql).map_err(in_store(&self.name))?;
        Ok(lines.map(|line| line.map_err(in_store(&self.name))))
    }

    /// The only value of a result, if it has any.
    fn select(&self, sql: &str) -> Result<Option<Vec<u8>>, Error> {
        let lines: Vec<Line> = self.query(sql)?.collect::<Result<_, _>>()?;
        Ok(lines.into_iter().flatten().next().map(Option::unwrap_or_default))
    }

    /// The value of a logged store's line that is no version of a row.
    fn record(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.select(&format!("SELECT value FROM seriatim_versions WHERE logged_key = {}", literal(key)))
    }
}

impl OldStore for Postgres {
    fn name(&self) -> &StoreName {
        &self.name
    }

    fn content(&self) -> Result<Content, Error> {
        if self.select(KEY_COLUMN)?.as_deref() != Some(b"logged_key") {
            return Ok(Content::Direct);
        } else if self.record(b"u")?.is_some() {
            return Err(interrupted_upgrade(&self.name));
        }
        Ok(match (self.record(b"m")?, self.record(b"")?) {
            (Some(manifest), _) => Content::Current(manifest),
            (None, Some(manifest)) if !manifest.starts_with(SECOND_FORMAT) => Content::FirstLayout(manifest),
            // The table was truncated.
            (None, _) => Content::Direct,
        })
    }

    fn header(&self, partition: Partition) -> Result<Option<Header>, Error> {
        self.record(&partition.to_be_bytes())?.map(|bytes| decode_header(&self.name, &bytes)).transpose()
    }

    fn read(&self, partition: Option<Partition>, rows: Range<Vec<u8>>, each: EachVersion<'_>) -> Result<(), Error> {
        let (column, prefix) = match partition {
            Some(partition) => ("logged_key", partition.to_be_bytes().to_vec()),
            None if self.select(KEY_COLUMN)?.as_deref() == Some(b"key") => ("key", Vec::new()),
            None => return Ok(()),
        };
        let [start, end] = [rows.start, rows.end].map(|row| literal(&[&prefix[..], &row].concat()));
        let sql = format!(
            "SELECT {column}, version, value FROM seriatim_versions WHERE {column} >= {start} AND {column} < {end} \
             ORDER BY {column}, version DESC"
        );
        let mut versions = Skipping::new(each);
        for line in self.query(&sql)? {
            let Ok([Some(key), Some(number), value]) = <[_; 3]>::try_from(line?) else {
                return Err(corrupt(&self.name, "line", &[]));
            };
            let pointer = str::from_utf8(&number).ok().and_then(|number| number.parse().ok());
            let pointer = WritePointer(pointer.ok_or_else(|| corrupt(&self.name, "version", &number))?);
            versions.offer(&key[prefix.len()..], Version { pointer, value })?;
        }
        Ok(())
    }
}
