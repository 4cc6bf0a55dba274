//! The calls that convert the PostgreSQL store of a direct database into the store of a logged database.
//!
//! One transaction sets the direct rows *aside*: it renames their table to `seriatim_direct`, and puts a table for the
//! logged database in its place, with the same owner and rights. The transaction holds the table's exclusive lock, so a
//! statement of a direct store either ends before it or fails. The new table has layout 1.

use std::time::Instant;

use seriatim_core::WritePointer;
use tokio_postgres::Row as SqlRow;
use tokio_postgres::types::Type;

use super::partitions::{IS_LOGGED, first_lines};
use super::session::{Parameters, first};
use super::table::VACUUM;
use super::{CHUNK_LEN, PUT, PostgresStore, SCAN, Scan, number};
use crate::connections::{Request, put_in_chunks};
use crate::partitions::convertible::action::{DROP_ASIDE, PUT_ASIDE, PUT_BACK, SCAN_ASIDE, SET_ASIDE};
use crate::partitions::convertible::{Convertible, INSPECT, Room, Size};
use crate::partitions::{Header, Layout, Partition};
use crate::{Budget, Page, PageLimits, StoreError, Write};

/// An estimate of the bytes that one version takes in the table and its index, in addition to its key and its value.
const LINE_BYTES: u64 = 80;

/// Selects a message for the operator if something would make the conversion fail, such as a missing right or a view on
/// the table. Selects NULL if nothing would.
const OBSTACLE: &str = "SELECT CASE
        WHEN to_regclass('seriatim_direct') IS NOT NULL \
            THEN 'there is a table seriatim_direct already: rename or drop it'
        WHEN NOT pg_has_role(relowner, 'USAGE') THEN
            format('only the owner of seriatim_versions can convert it: connect as %s', relowner::regrole)
        WHEN NOT has_schema_privilege(relowner, relnamespace, 'CREATE') THEN
            format('the role may not create a table: run GRANT CREATE ON SCHEMA %s TO %s', \
                relnamespace::regnamespace, relowner::regrole)
        WHEN EXISTS (SELECT FROM pg_policy WHERE polrelid = pg_class.oid) THEN
            'seriatim_versions has a row security policy, and is replaced: protect it with GRANT and REVOKE instead'
        ELSE (SELECT format('%s depends on seriatim_versions, which is replaced: drop it first', \
            pg_describe_object(classid, objid, 0))
            FROM pg_depend WHERE refclassid = 'pg_class'::regclass AND refobjid = pg_class.oid AND deptype = 'n'
                AND classid IN ('pg_rewrite'::regclass, 'pg_constraint'::regclass, 'pg_policy'::regclass, \
                    'pg_proc'::regclass)
            LIMIT 1)
    END FROM pg_class WHERE oid = 'seriatim_versions'::regclass";

/// The PL/pgSQL that renames the direct table, and creates the logged table in its image. The enclosing block has to
/// declare the record variables `direct` and `granted`.
///
/// A new table gets the database's default privileges, which the old table may lack. So all grants to others are
/// revoked first, and then the old table's grants are copied.
const REPLACE_TABLE: &str = "SELECT * INTO direct FROM pg_class WHERE oid = 'seriatim_versions'::regclass;
    ALTER TABLE seriatim_versions RENAME TO seriatim_direct;
    EXECUTE format('CREATE TABLE %s.seriatim_versions (LIKE seriatim_direct INCLUDING ALL) %s', \
        direct.relnamespace::regnamespace,
        (SELECT 'TABLESPACE ' || quote_ident(spcname) FROM pg_tablespace WHERE oid = direct.reltablespace));
    ALTER TABLE seriatim_versions RENAME key TO logged_key;
    EXECUTE format('ALTER TABLE seriatim_versions OWNER TO %s', direct.relowner::regrole);
    IF direct.relrowsecurity THEN ALTER TABLE seriatim_versions ENABLE ROW LEVEL SECURITY; END IF;
    IF direct.relforcerowsecurity THEN ALTER TABLE seriatim_versions FORCE ROW LEVEL SECURITY; END IF;
    FOR granted IN SELECT DISTINCT grantee FROM pg_class, aclexplode(relacl)
        WHERE oid = 'seriatim_versions'::regclass AND grantee <> relowner LOOP
        EXECUTE format('REVOKE ALL ON seriatim_versions FROM %s',
            CASE granted.grantee WHEN 0 THEN 'PUBLIC' ELSE granted.grantee::regrole::text END);
    END LOOP;
    FOR granted IN SELECT * FROM aclexplode(direct.relacl) LOOP
        EXECUTE format('GRANT %s ON seriatim_versions TO %s %s', granted.privilege_type,
            CASE granted.grantee WHEN 0 THEN 'PUBLIC' ELSE granted.grantee::regrole::text END,
            CASE WHEN granted.is_grantable THEN 'WITH GRANT OPTION' END);
    END LOOP";

impl PostgresStore {
    /// Runs one statement of a conversion on a pooled connection, and returns its result.
    fn ask_aside(
        &self,
        action: &'static str,
        request: Request,
        statement: &str,
        with: &Parameters<'_>,
    ) -> Result<Vec<SqlRow>, StoreError> {
        self.connections.ask(action, request, |session| session.query(request, statement, with, None))
    }
}

/// Rewrites a statement of a direct store for the table `seriatim_direct`, which has the direct rows during a
/// conversion.
fn aside(statement: &str) -> String {
    statement.replace("seriatim_versions", "seriatim_direct")
}

impl Convertible for PostgresStore {
    fn inspect(&self, Size { rows, key_bytes, value_bytes }: Size) -> Result<Room, StoreError> {
        let obstacle: Option<String> = self.connections.ask(INSPECT, Request::Read, |session| {
            let is_logged = !session.query(Request::Read, IS_LOGGED, &[], None)?.is_empty();
            if is_logged {
                return Ok(None);
            }
            let lines = session.query(Request::Read, OBSTACLE, &[], None)?;
            Ok(first(&lines)?.try_get(0)?)
        })?;
        // Each key is stored twice: in the table and in its index.
        let room = Room { needed_bytes: rows * LINE_BYTES + 2 * key_bytes + value_bytes, free_bytes: None };
        obstacle.map_or(Ok(room), |why| Err(StoreError::Refused { action: INSPECT, source: why.into() }))
    }

    fn set_aside(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<(), StoreError> {
        let block = format!(
            "DO $$ DECLARE direct record; granted record; BEGIN
                LOCK TABLE seriatim_versions;
                IF EXISTS ({IS_LOGGED}) THEN RETURN; END IF;
                {REPLACE_TABLE};
                ALTER TABLE seriatim_versions SET ({VACUUM});
                INSERT INTO seriatim_versions (logged_key, version, value) VALUES {};
            END $$",
            first_lines(Layout::One, Some(manifest), partitions, header)
        );
        self.ask_aside(SET_ASIDE, Request::Put(Instant::now()), &block, &[])?;
        Ok(())
    }

    fn put_back(&self, partitions: &[Partition], header: Header) -> Result<(), StoreError> {
        let block = format!(
            "DO $$ BEGIN
                LOCK TABLE seriatim_versions;
                IF NOT EXISTS ({IS_LOGGED}) THEN RETURN; END IF;
                IF NOT EXISTS (SELECT FROM seriatim_versions WHERE (logged_key, version, value) = {}) \
                    THEN RETURN; END IF;
                DROP TABLE seriatim_versions;
                ALTER TABLE seriatim_direct RENAME TO seriatim_versions;
            END $$",
            first_lines(Layout::One, None, &partitions[..1], header)
        );
        self.ask_aside(PUT_BACK, Request::Remove, &block, &[])?;
        self.remember(None);
        Ok(())
    }

    fn scan_aside(
        &self,
        start: &[u8],
        end: &[u8],
        at_most: WritePointer,
        limits: PageLimits,
    ) -> Result<Page, StoreError> {
        let scan = Scan::new(start, end, at_most, limits, Budget::page());
        scan.page(&self.ask_aside(SCAN_ASIDE, Request::Read, &aside(SCAN), &scan.parameters())?)
    }

    fn put_aside(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        put_in_chunks(writes, CHUNK_LEN, |request, writes| {
            let (rows, values): (Vec<&[u8]>, Vec<Option<&[u8]>>) = writes.iter().copied().unzip();
            let with: &Parameters<'_> =
                &[(&number(version), Type::INT8), (&rows, Type::BYTEA_ARRAY), (&values, Type::BYTEA_ARRAY)];
            self.ask_aside(PUT_ASIDE, request, &aside(PUT), with)?;
            Ok(())
        })
    }

    /// Drops the table `seriatim_direct`, but only in the schema of the logged table. Another schema of the search path
    /// may have a table of the same name, which belongs to another store.
    fn drop_aside(&self, _: &mut dyn FnMut(u64)) -> Result<(), StoreError> {
        let block = format!(
            "DO $$ BEGIN IF EXISTS ({IS_LOGGED}) THEN
                EXECUTE (SELECT format('DROP TABLE IF EXISTS %s.seriatim_direct', relnamespace::regnamespace)
                    FROM pg_class WHERE oid = 'seriatim_versions'::regclass);
            END IF; END $$"
        );
        self.ask_aside(DROP_ASIDE, Request::Remove, &block, &[])?;
        Ok(())
    }
}
