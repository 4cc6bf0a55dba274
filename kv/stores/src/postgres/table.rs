//! The definition of the table `seriatim_versions`, its creation, and the SQL that an administrator has to run if the
//! store's role lacks a right.

use tokio_postgres::Row;

use super::syntax;
use crate::connections::{Failure, Fault};

/// The columns of a table that no database has taken yet. The creation of a database renames `key` to `logged_key`.
const COLUMNS: &str = "(key bytea NOT NULL, version bigint NOT NULL, value bytea, PRIMARY KEY (key, version))";
/// The table's autovacuum settings, which make it vacuum earlier and faster than by default.
///
/// Every version is deleted sooner or later, and reads step over its dead index entry until a vacuum. By default
/// autovacuum waits until a fifth of the table is dead, and then works more slowly than a busy database writes.
pub(super) const VACUUM: &str =
    "autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 5000, autovacuum_vacuum_cost_limit = 2000";

/// The table's fill factor. An update leaves the index alone only if the line's page has room for the new
/// line, so inserts leave a part of each page free.
pub(super) const FILL: &str = "fillfactor = 80";

/// Selects the facts for a message about a missing right. The columns are: the quoted role, the quoted database, the
/// search path, the schema that has the table or would get it, and the role without quotes.
pub(super) const WHO: &str =
    "SELECT quote_ident(current_user), quote_ident(current_database()), current_setting('search_path'),
    coalesce((SELECT nspname FROM pg_class JOIN pg_namespace AS schemas ON schemas.oid = relnamespace
        WHERE pg_class.oid = to_regclass('seriatim_versions')), current_schema())::text, current_user::text";
/// Selects the state of the schema `$1`, and works even if the role has no right to that schema. The columns are: the
/// schema's quoted name, whether it exists, whether the role may use it, whether the role may create tables in it, and
/// whether it has the table.
pub(super) const RIGHTS: &str =
    "SELECT quote_ident($1), schemas.oid IS NOT NULL, has_schema_privilege(schemas.oid, 'USAGE') IS TRUE,
        has_schema_privilege(schemas.oid, 'CREATE') IS TRUE, tables.oid IS NOT NULL
    FROM (SELECT) AS one LEFT JOIN pg_namespace AS schemas ON nspname::text = $1
    LEFT JOIN pg_class AS tables ON relnamespace = schemas.oid AND relname = 'seriatim_versions'";

/// The access to the table that a role needs. It decides which rights an error message asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// The role has to read and write the table.
    Use,
    /// The role has to own the table, because creating a database alters the table.
    Own,
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// The statement that sets the search path to `schemas`, with a leading `;` so that it can be appended to other
/// statements. `scope` is `LOCAL` or `SESSION`. The text is empty if there are no schemas.
pub(super) fn search_path(scope: &str, schemas: &[String]) -> String {
    let names = schemas.iter().map(|name| quoted(name)).collect::<Vec<_>>().join(", ");
    if schemas.is_empty() { names } else { format!("; SET {scope} search_path = {names}") }
}

/// The first schema of a search path other than the placeholder `$user`. That schema is created if no schema of the
/// path exists.
pub(super) fn first_named(schemas: &[String]) -> Option<&str> {
    schemas.iter().map(String::as_str).find(|name| *name != "$user")
}

/// The SQL that creates the table, and before it `missing_schema` if that is given. An advisory lock keeps two clients
/// from creating them at the same time.
pub(super) fn make(missing_schema: Option<&str>) -> String {
    let schema =
        missing_schema.map(|name| format!("CREATE SCHEMA IF NOT EXISTS {};", quoted(name))).unwrap_or_default();
    format!(
        "SELECT pg_advisory_xact_lock(hashtext('seriatim_versions')); {schema}
        CREATE TABLE IF NOT EXISTS seriatim_versions {COLUMNS} WITH ({VACUUM})"
    )
}

/// The schema that has the table or should get it, from the result of [`WHO`]. If no schema of the search path exists,
/// this is the first schema that the path names, or else the role's name.
pub(super) fn schema(who: &Row) -> Result<String, Failure> {
    let found: Option<&str> = who.try_get(3)?;
    let path = syntax::schemas(who.try_get(2)?);
    Ok(found.or(first_named(&path)).unwrap_or(who.try_get(4)?).into())
}

/// Builds the failure for a role that lacks a right, from the results of [`WHO`] and [`RIGHTS`]. Its message lists the
/// statements that an administrator has to run. `Err` means that the results could not be decoded.
///
/// The statements also work for the administrator of a managed server, who is no superuser. Such an administrator can
/// give a table to a role only as a member of that role, and only if the role may create tables.
pub(super) fn refusal(need: Need, who: &Row, rights: &Row) -> Result<Failure, Failure> {
    let role: &str = who.try_get(0)?;
    let database: &str = who.try_get(1)?;
    let schema: &str = rights.try_get(0)?;
    let has_schema: bool = rights.try_get(1)?;
    let may_use_schema: bool = rights.try_get(2)?;
    let may_create: bool = rights.try_get(3)?;
    let has_table: bool = rights.try_get(4)?;
    let table = format!("{schema}.seriatim_versions");
    let must_own = need == Need::Own;
    let statements = [
        (!has_schema, format!("CREATE SCHEMA {schema}")),
        (!may_use_schema, format!("GRANT USAGE ON SCHEMA {schema} TO {role}")),
        (!has_table, format!("CREATE TABLE {table} {COLUMNS} WITH ({VACUUM})")),
        (!must_own, format!("GRANT SELECT, INSERT, UPDATE, DELETE ON {table} TO {role}")),
        (must_own, format!("GRANT {role} TO CURRENT_USER")),
        (must_own && !may_create, format!("GRANT CREATE ON SCHEMA {schema} TO {role}")),
        (must_own, format!("ALTER TABLE {table} OWNER TO {role}")),
        (must_own && !may_create, format!("REVOKE CREATE ON SCHEMA {schema} FROM {role}")),
    ];
    let statements: Vec<_> = statements.into_iter().filter(|(is_needed, _)| *is_needed).map(|(_, text)| text).collect();
    let lacks = match (has_table, need) {
        (false, _) => "may not create",
        (true, Need::Use) => "may not use",
        (true, Need::Own) => "does not own",
    };
    let why = format!(
        "the role {role} {lacks} the table {table}: have an administrator run this in the database {database}: {};",
        statements.join("; ")
    );
    Ok(Failure::new(Fault::Refused, why))
}
