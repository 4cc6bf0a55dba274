//! Reads the manifest, recognises data in an older format, and creates a database in an empty table.
//!
//! A creation *takes* the table by renaming its column `key` to `logged_key`. A table has an older format if it has
//! lines without being taken, if it has the line `u`, or if it has rows or a manifest under other keys than today's.

use tokio_postgres::types::Type;

use super::headers::HEADERS;
use super::lines::{MANIFEST_KEY, NOTICE_KEY, head};
use crate::StoreError;
use crate::connections::{Failure, Fault, Request};
use crate::partitions::{CREATE, FORMAT_NOTICE, Header, OldFormat, Partition};
use crate::postgres::session::{IS_OWNER, Session, first};
use crate::postgres::table::{FILL, VACUUM};
use crate::postgres::{PostgresStore, confirm};

/// Returns a line if a database has taken the table.
const IS_TAKEN: &str =
    "SELECT FROM pg_attribute WHERE attrelid = to_regclass('seriatim_versions') AND attname = 'logged_key'";
/// Selects a text that identifies the table, and whether it is an ordinary table and not, for example, a view. The text
/// includes the server's start time, which tells the table from its copy on a cloned server.
const TABLE: &str = "SELECT concat_ws('/', extract(epoch FROM pg_postmaster_start_time()), current_database(), oid),
        relkind = 'r'
    FROM pg_class WHERE oid = 'seriatim_versions'::regclass";
const ANY_LINE: &str = "SELECT version FROM seriatim_versions LIMIT 1";
/// Returns a line if the table has a row under a key that starts with the number of a partition.
const ANY_OLD_ROW: &str =
    "SELECT version FROM seriatim_versions WHERE logged_key < 'h' AND octet_length(logged_key) > 2 LIMIT 1";
/// The key of the line that marks a table whose change from an older format has not ended.
const UNFINISHED_KEY: &[u8] = b"u";

fn has_lines(session: &mut Session, statement: &str) -> Result<bool, Failure> {
    Ok(!session.query(Request::Read, statement, &[])?.is_empty())
}

/// Reads the manifest. Fails if the table has an older format.
fn read(session: &mut Session) -> Result<Option<Vec<u8>>, Failure> {
    let old_format = || Err(Failure::new(Fault::Refused, OldFormat));
    if !has_lines(session, IS_TAKEN)? {
        if !session.has_table()? || !has_lines(session, ANY_LINE)? {
            return Ok(None);
        }
        // The lines may be those of a database that another process has just created.
        if !has_lines(session, IS_TAKEN)? {
            return old_format();
        }
    }
    session.avoid_table_scans()?;
    let keys = vec![NOTICE_KEY, MANIFEST_KEY, UNFINISHED_KEY];
    let lines = session.query(Request::Read, HEADERS, &[(&keys, Type::BYTEA_ARRAY)])?;
    let value_of = |key: &[u8]| {
        let line = lines.iter().find(|line| line.get::<_, &[u8]>(0) == key)?;
        Some(line.try_get::<_, Vec<u8>>(1).unwrap_or_default())
    };
    let manifest = value_of(MANIFEST_KEY);
    let is_old = match manifest {
        Some(_) => value_of(UNFINISHED_KEY).is_some(),
        None => value_of(NOTICE_KEY).is_some_and(|notice| notice != FORMAT_NOTICE) || has_lines(session, ANY_OLD_ROW)?,
    };
    if is_old { old_format() } else { Ok(manifest) }
}

/// The SQL for a string of bytes. A `DO` block takes no parameters, so its bytes are written out.
fn literal(bytes: &[u8]) -> String {
    format!("decode('{}', 'hex')", bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
}

/// The statement that takes an empty table, and gives it a manifest and headers. It is a `DO` block, because only there
/// can a statement be planned after the column `key` was renamed.
///
/// Only the table's owner may set the fill factor. That setting only makes overwrites faster, so another role that
/// fills a truncated table goes on without it.
fn creation(manifest: &[u8], partitions: &[Partition], header: Header) -> String {
    let line = |key: &[u8], value: &[u8]| format!("({}, 0, {})", literal(key), literal(value));
    let mut lines = Vec::from_iter(partitions.iter().map(|&partition| line(&head(partition), &header.encode())));
    lines.extend([line(NOTICE_KEY, FORMAT_NOTICE), line(MANIFEST_KEY, manifest)]);
    format!(
        "DO $$ BEGIN
            LOCK TABLE seriatim_versions;
            IF EXISTS (SELECT FROM seriatim_versions) THEN RETURN; END IF;
            IF NOT EXISTS ({IS_TAKEN}) THEN
                ALTER TABLE seriatim_versions RENAME key TO logged_key;
                ALTER TABLE seriatim_versions SET ({VACUUM});
            END IF;
            IF EXISTS ({IS_OWNER}) THEN ALTER TABLE seriatim_versions SET ({FILL}); END IF;
            INSERT INTO seriatim_versions (logged_key, version, value) VALUES {} ON CONFLICT DO NOTHING;
        END $$",
        lines.join(", ")
    )
}

impl PostgresStore {
    /// Reads the manifest. Fails if the store has an older format.
    pub(super) fn read_manifest(&self, action: &'static str) -> Result<Option<Vec<u8>>, StoreError> {
        self.connections.ask(action, Request::Read, read)
    }

    /// Creates the table if it is missing, and fails unless the role can create a database in it. Returns a text that
    /// identifies the table.
    pub(super) fn prepare_table(&self) -> Result<String, StoreError> {
        // Creating the table is sent as a read request: like a read, it can be repeated, and its failure leaves no row
        // in doubt.
        let create =
            |session: &mut Session| session.create_table().map_err(|failure| Failure::unavailable(failure.source));
        self.connections.ask(CREATE, Request::Read, create)?;
        self.connections.ask(CREATE, Request::Read, |session| {
            confirm::check(session)?;
            let lines = session.query(Request::Read, TABLE, &[])?;
            let table = first(&lines)?;
            if !has_lines(session, IS_TAKEN)? {
                let is_plain_table: bool = table.try_get(1)?;
                if !is_plain_table {
                    let why =
                        "seriatim_versions is not a plain table: rename it, or name another schema in the address";
                    return Err(Failure::new(Fault::Refused, why));
                }
                session.require_owner()?;
            }
            Ok(table.try_get(0)?)
        })
    }

    /// Creates a database unless the store has one, and returns the manifest that the store has afterwards.
    pub(super) fn create_database(
        &self,
        manifest: &[u8],
        partitions: &[Partition],
        header: Header,
    ) -> Result<Vec<u8>, StoreError> {
        // The creation takes the table's exclusive lock, which would stall a database that is in use.
        if let Some(earlier) = self.read_manifest(CREATE)? {
            return Ok(earlier);
        }
        self.prepare_table()?;
        let creation = creation(manifest, partitions, header);
        self.connections.ask(CREATE, Request::Remove, |session| session.query(Request::Remove, &creation, &[]))?;
        let why = "its table has rows but no manifest: name another schema in the address, or truncate the table \
                   seriatim_versions and run `seriatim tables rebuild`";
        self.read_manifest(CREATE)?.ok_or_else(|| StoreError::refused(CREATE, why))
    }
}
