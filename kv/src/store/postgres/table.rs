//! The definition of the table and its schema, and what an administrator has to run for a role that lacks a right.

use tokio_postgres::Row;

use super::syntax;
use crate::store::connections::{Failure, Fault};

const COLUMNS: &str = "(key bytea NOT NULL, version bigint NOT NULL, value bytea, PRIMARY KEY (key, version))";
/// Every version dies, and reads step over its index entry until a vacuum. By default that waits for a fifth of the table to be dead,
/// and then works more slowly than a busy database writes.
pub(super) const VACUUM: &str =
    "autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 5000, autovacuum_vacuum_cost_limit = 2000";

/// The role, the database, the search path, and the schema that has the table or would get it.
pub(super) const WHO: &str =
    "SELECT quote_ident(current_user), quote_ident(current_database()), current_setting('search_path'),
    coalesce((SELECT nspname FROM pg_class JOIN pg_namespace AS schemas ON schemas.oid = relnamespace
        WHERE pg_class.oid = to_regclass('seriatim_versions')), current_schema())::text, current_user::text";
/// What the schema `$1` has, and what the role may do there. It needs no right to that schema.
pub(super) const RIGHTS: &str =
    "SELECT quote_ident($1), schemas.oid IS NOT NULL, has_schema_privilege(schemas.oid, 'USAGE') IS TRUE,
        has_schema_privilege(schemas.oid, 'CREATE') IS TRUE, tables.oid IS NOT NULL
    FROM (SELECT) AS one LEFT JOIN pg_namespace AS schemas ON nspname::text = $1
    LEFT JOIN pg_class AS tables ON relnamespace = schemas.oid AND relname = 'seriatim_versions'";

/// What a role cannot do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// Read and write the table, which may be missing.
    Use,
    /// Alter it too.
    Own,
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A statement to append to others.
pub(super) fn search_path(scope: &str, schemas: &[String]) -> String {
    let names = schemas.iter().map(|name| quoted(name)).collect::<Vec<_>>().join(", ");
    if schemas.is_empty() { names } else { format!("; SET {scope} search_path = {names}") }
}

/// The schema to create, if none of a search path exists.
pub(super) fn first_named(schemas: &[String]) -> Option<&str> {
    schemas.iter().map(String::as_str).find(|name| *name != "$user")
}

/// Creates the table, and before it a schema that is missing. The lock keeps two clients from doing so at once.
pub(super) fn make(missing_schema: Option<&str>) -> String {
    let schema =
        missing_schema.map(|name| format!("CREATE SCHEMA IF NOT EXISTS {};", quoted(name))).unwrap_or_default();
    format!(
        "SELECT pg_advisory_xact_lock(hashtext('seriatim_versions')); {schema}
        CREATE TABLE IF NOT EXISTS seriatim_versions {COLUMNS} WITH ({VACUUM})"
    )
}

/// The schema of the table, from the result of [`WHO`].
pub(super) fn schema(who: &Row) -> Result<String, Failure> {
    let (found, path): (Option<&str>, _) = (who.try_get(3)?, syntax::schemas(who.try_get(2)?));
    Ok(found.or(first_named(&path)).unwrap_or(who.try_get(4)?).into())
}

/// The refusal, from the results of [`WHO`] and [`RIGHTS`]. Its statements also work for the administrator of a managed server, who is
/// no superuser: that one can give a table only to a role that it belongs to, and that may create tables.
pub(super) fn refusal(need: Need, who: &Row, rights: &Row) -> Result<Failure, Failure> {
    let (role, database, schema): (&str, &str, &str) = (who.try_get(0)?, who.try_get(1)?, rights.try_get(0)?);
    let (has_schema, may_look, may_create, has_table): (bool, bool, bool, bool) =
        (rights.try_get(1)?, rights.try_get(2)?, rights.try_get(3)?, rights.try_get(4)?);
    let (table, owns) = (format!("{schema}.seriatim_versions"), need == Need::Own);
    let statements = [
        (!has_schema, format!("CREATE SCHEMA {schema}")),
        (!may_look, format!("GRANT USAGE ON SCHEMA {schema} TO {role}")),
        (!has_table, format!("CREATE TABLE {table} {COLUMNS} WITH ({VACUUM})")),
        (!owns, format!("GRANT SELECT, INSERT, UPDATE, DELETE ON {table} TO {role}")),
        (owns, format!("GRANT {role} TO CURRENT_USER")),
        (owns && !may_create, format!("GRANT CREATE ON SCHEMA {schema} TO {role}")),
        (owns, format!("ALTER TABLE {table} OWNER TO {role}")),
        (owns && !may_create, format!("REVOKE CREATE ON SCHEMA {schema} FROM {role}")),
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
