//! The partitions of a logged database, in the table that a direct one would use.
//!
//! ```text
//!  logged_key                version   value
//!  partition u16 · row       pointer   the value, or NULL for a tombstone
//!  partition u16             0         the header
//!  empty                     0         the manifest
//! ```
//! `create` renames the column `key`, so every statement of a direct store fails, in any release. It holds the table's exclusive
//! lock, so a first put comes wholly before it or fails. With one table, headers cannot outlive their rows.
//!
//! A request with steps is one transaction, which does not wait for its sync: a crash or a failover keeps a prefix of such transactions.
//! It first locks its headers in the order of their keys, and touches only rows of those partitions, so appliers cannot deadlock. A
//! read takes no lock. It gets header and rows from one statement, and so from one snapshot.
//!
//! A plan that was cached while the table was small must still be fast when it is large. So no statement leaves the planner a join
//! with the table: each reaches it through a lateral subquery with a limit or an offset.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Instant;

use seriatim_core::WritePointer;
use tokio_postgres::Row as SqlRow;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::session::{Parameters, Session, first};
use super::table::VACUUM;
use super::{PostgresStore, SCAN, Scan, confirm, has_code, number, one_more, version};
use crate::store::connections::{Failure, Fault, Request, chunks};
use crate::store::partitions::convertible::Convertible;
use crate::store::partitions::{
    ADD, APPLY, AddressSource, Answer, CONFIRM, CREATE, Confirmation, Header, Partition, Partitions, Query, READ,
    REPLACE, Reach, Read, Step, StoreIsDirect, Wait, check_steps, confirm_creation, row_page, without_prefix,
};
use crate::store::{Budget, PAGE_BYTES_MAX, Store, StoreError, Versions};

/// The maximum number of versions in the answer for one row.
const VERSIONS_MAX: usize = 1024;

/// What a put or a removal counts towards the size of a request, besides its bytes. That limits their number.
const CHANGE_OVERHEAD_BYTES: usize = 64;

pub(super) const IS_LOGGED: &str =
    "SELECT FROM pg_attribute WHERE attrelid = to_regclass('seriatim_versions') AND attname = 'logged_key'";
/// The table in this run of the server, whose copies have another start time; and whether it is a plain table.
const TABLE: &str = "SELECT concat_ws('/', extract(epoch FROM pg_postmaster_start_time()), current_database(), oid),
        relkind = 'r'
    FROM pg_class WHERE oid = 'seriatim_versions'::regclass";
const ANY_ROW: &str = "SELECT version FROM seriatim_versions LIMIT 1";
const HEADERS: &str = "SELECT logged_key, value FROM seriatim_versions WHERE logged_key = ANY($1) AND version = 0";
const UNSYNCED: &str = "SELECT set_config('synchronous_commit', 'off', true)";
const ADD_HEADER: &str =
    "INSERT INTO seriatim_versions (logged_key, version, value) VALUES ($1, 0, $2) ON CONFLICT DO NOTHING";
/// It also does what [`UNSYNCED`] does, unless it finds no header, and then nothing is written.
const LOCK: &str = "SELECT set_config('synchronous_commit', 'off', true) FROM seriatim_versions
    WHERE logged_key = ANY($1) AND version = 0 ORDER BY logged_key FOR UPDATE";
const SWAP: &str = "UPDATE seriatim_versions SET value = $3 WHERE logged_key = $1 AND version = 0 AND value = $2";

/// The versions of many rows and headers, newest first: the row's number in the arrays, the version, its value, and whether it has one.
/// A value is withheld if it exceeds its share of `$4` bytes, unless the given condition holds.
macro_rules! rows_unless {
    ($condition:literal) => {
        concat!(
            "SELECT number, version, CASE WHEN octet_length(value) <= $4::integer / lines OR ",
            $condition,
            " THEN value END AS value, value IS NOT NULL AS has_value
            FROM (SELECT unnest($1::bytea[]) AS key, unnest($2::bigint[]) AS at_most, unnest($3::bigint[]) AS lines,
                generate_series(1, cardinality($1)) AS number) AS asked,
            LATERAL (SELECT version, value FROM seriatim_versions
                WHERE logged_key = key AND version <= at_most ORDER BY version DESC LIMIT lines) AS newest"
        )
    };
}

const ROWS: &str = rows_unless!("false");
/// Always sends a row's first value. Its subquery costs a fifth of a small read even if it never runs, so it is the second attempt.
const LARGE_ROWS: &str = rows_unless!(
    "version = (SELECT version FROM seriatim_versions WHERE logged_key = key AND version <= at_most ORDER BY version DESC LIMIT 1)"
);
/// [`ROWS`] for one row after its header, without arrays and a join.
const ROW: &str = "SELECT 1 AS number, version, value, true AS has_value FROM seriatim_versions
    WHERE logged_key = substr($1::bytea, 1, 2) AND version = 0
    UNION ALL (SELECT 2, version, CASE WHEN octet_length(value) <= $4::integer / $3::bigint THEN value END, value IS NOT NULL
        FROM seriatim_versions WHERE logged_key = $1 AND version <= $2::bigint ORDER BY version DESC LIMIT $3)";

/// The steps that are not refused, with their terms (`partitions/encoding.rs`). The puts do not change that set.
macro_rules! with_admitted {
    ($rest:literal) => {
        concat!(
            "WITH admitted AS (
                SELECT head, terms, header, substr(header, 9, 12) < substr(terms, 21, 12) AS is_new
                FROM unnest((SELECT $1::bytea[]), (SELECT $2::bytea[])) AS step (head, terms),
                LATERAL (SELECT value FROM seriatim_versions WHERE logged_key = head AND version = 0 LIMIT 1) AS found (header)
                WHERE substr(header, 1, 8) = substr(terms, 1, 8) AND substr(header, 9, 12) >= substr(terms, 9, 12)
            ), ",
            $rest
        )
    };
}

/// Writes the puts and the headers.
const PUT: &str = with_admitted!(
    "put (key, version, value) AS (
        SELECT * FROM unnest((SELECT $3::bytea[]), (SELECT $4::bigint[]), (SELECT $5::bytea[]))
    )
    INSERT INTO seriatim_versions (logged_key, version, value)
    SELECT * FROM put WHERE substr(key, 1, 2) = ANY(ARRAY(
        SELECT head FROM admitted WHERE is_new OR substr(terms, 9, 12) = substr(terms, 21, 12)
    ))
    UNION ALL
    SELECT head, 0, substr(header, 1, 8) || greatest(substr(header, 9, 12), substr(terms, 21, 12))
        || greatest(substr(header, 21, 8), substr(terms, 33, 8)) || substr(header, 29)
    FROM admitted WHERE is_new OR substr(header, 21, 8) < substr(terms, 33, 8)
    ON CONFLICT (logged_key, version) DO UPDATE SET value = excluded.value"
);

/// Each removal takes the versions from `oldest` to `newest`. With `is_hidden`, the version `newest` decides.
const REMOVE: &str = with_admitted!(
    "gone AS (
        SELECT key, oldest, max(CASE WHEN NOT is_hidden THEN newest ELSE (
            SELECT version - (value IS NOT NULL)::integer FROM seriatim_versions WHERE logged_key = key AND version = newest
        ) END) AS newest
        FROM unnest((SELECT $3::bytea[]), (SELECT $4::bigint[]), (SELECT $5::bigint[]), (SELECT $6::boolean[]))
            AS removal (key, oldest, newest, is_hidden)
        WHERE substr(key, 1, 2) = ANY(ARRAY(SELECT head FROM admitted)) GROUP BY key, oldest
    )
    DELETE FROM ONLY seriatim_versions WHERE ctid = ANY(ARRAY(SELECT found.ctid FROM gone, LATERAL (
        SELECT ctid FROM ONLY seriatim_versions WHERE logged_key = key AND version BETWEEN oldest AND newest OFFSET 0
    ) AS found))"
);

/// The scan of a direct store, after a line with the header of the partition in which it starts.
pub(super) fn scan_statement() -> String {
    format!(
        "SELECT logged_key, version, value, false AS is_withheld FROM seriatim_versions
        WHERE logged_key = substr($1::bytea, 1, 2) AND version = 0 UNION ALL ({})",
        SCAN.replace("key", "logged_key")
    )
}

fn key(partition: Partition, row: &[u8]) -> Vec<u8> {
    [&partition.to_be_bytes()[..], row].concat()
}

fn heads(partitions: impl IntoIterator<Item = Partition>) -> Vec<Vec<u8>> {
    partitions.into_iter().map(|partition| key(partition, &[])).collect()
}

/// The lines of headers and of a manifest, as SQL. A block takes no parameters, but only a block can plan a statement after it has renamed
/// the column.
pub(super) fn first_lines(manifest: Option<&[u8]>, partitions: &[Partition], header: Header) -> String {
    let text = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let line =
        |key: &[u8], value: &[u8]| format!("(decode('{}', 'hex'), 0, decode('{}', 'hex'))", text(key), text(value));
    let lines = heads(partitions.iter().copied()).into_iter().map(|head| line(&head, &header.encode()));
    lines.chain(manifest.map(|manifest| line(&[], manifest))).collect::<Vec<_>>().join(", ")
}

fn header_in(line: &SqlRow, at: usize) -> Result<Header, StoreError> {
    Header::decode(line.try_get(at).unwrap_or_default())
}

/// The header of each key, from the result of [`HEADERS`].
fn headers(heads: &[Vec<u8>], lines: &[SqlRow]) -> Result<Vec<Option<Header>>, StoreError> {
    let lines: HashMap<&[u8], _> = lines.iter().map(|line| (line.get(0), line)).collect();
    heads.iter().map(|head| lines.get(&head[..]).map(|line| header_in(line, 1)).transpose()).collect()
}

/// The lines of each row in a result of [`ROWS`].
fn by_row(lines: &[SqlRow]) -> impl Iterator<Item = &[SqlRow]> {
    lines.chunk_by(|one, other| one.get::<_, i32>(0) == other.get::<_, i32>(0))
}

fn is_withheld(line: &SqlRow) -> bool {
    line.get::<_, Option<&[u8]>>(2).is_none() && line.get(3)
}

/// The versions in the lines of one row of [`ROWS`], as far as they fit a page.
fn versions_within(row: &[u8], lines: &[SqlRow], limit: usize) -> Result<Versions, StoreError> {
    let (mut newest, mut budget) = (Vec::new(), Budget::page());
    for line in lines.iter().take(limit) {
        let version = version(line, 1)?;
        if is_withheld(line) || !budget.take(row, version.value.as_ref().map_or(0, Vec::len)) {
            break;
        }
        newest.push(version);
    }
    Ok(Versions { more: lines.len() > newest.len(), newest })
}

/// Keys, versions and values.
type Puts<'a> = (Vec<Vec<u8>>, Vec<i64>, Vec<Option<&'a [u8]>>);

/// Steps of different partitions, as the arrays of [`PUT`] and [`REMOVE`].
#[derive(Default)]
struct Round<'a> {
    heads: Vec<Vec<u8>>,
    terms: Vec<Vec<u8>>,
    puts: Puts<'a>,
    removals: (Vec<Vec<u8>>, Vec<i64>, Vec<i64>, Vec<bool>),
}

impl<'a> Round<'a> {
    fn all(steps: &[Step<'a>]) -> Vec<Round<'a>> {
        let (mut rounds, mut partitions) = (Vec::<Round<'a>>::new(), HashSet::new());
        for step in steps {
            if !partitions.insert(step.partition) || rounds.is_empty() {
                partitions.retain(|partition| *partition == step.partition);
                rounds.push(Round::default());
            }
            rounds.last_mut().expect("pushed for the first step").add(step);
        }
        rounds
    }

    fn add(&mut self, step: &Step<'a>) {
        self.heads.push(key(step.partition, &[]));
        self.terms.push(step.terms());
        // A statement can change a version only once.
        let mut puts = BTreeMap::new();
        puts.extend(step.puts.iter().map(|put| ((put.row, put.version), put.value)));
        self.puts.extend(puts.into_iter().map(|((row, at), value)| (key(step.partition, row), number(at), value)));
        // A statement does not see its own removals. That matters only where one takes the version that a later one looks for.
        let mut taken = HashSet::new();
        for removal in &step.removals {
            let (version, reach) = (number(removal.version) - i64::from(removal.reach == Reach::Below), removal.reach);
            if reach == Reach::Only {
                taken.insert((removal.row, version));
            }
            if reach != Reach::Hidden || !taken.contains(&(removal.row, version)) {
                let oldest = if reach == Reach::Only { version } else { 0 };
                self.removals.extend([(key(step.partition, removal.row), oldest, version, reach == Reach::Hidden)]);
            }
        }
    }
}

fn size(step: &Step<'_>) -> usize {
    let puts = step.puts.iter().map(|put| put.row.len() + put.value.map_or(0, <[u8]>::len));
    puts.chain(step.removals.iter().map(|removal| removal.row.len())).map(|len| len + CHANGE_OVERHEAD_BYTES).sum()
}

impl PostgresStore {
    fn apply_at_once(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        let (all, rounds) = (heads(steps.iter().map(|step| step.partition)), Round::all(steps));
        let mut statements: Vec<(&str, Vec<_>)> = vec![(LOCK, vec![(&all as _, Type::BYTEA_ARRAY)])];
        let mut headers_at = Vec::new();
        for Round { heads, terms, puts, removals } in &rounds {
            let steps: &Parameters<'_> = &[(heads, Type::BYTEA_ARRAY), (terms, Type::BYTEA_ARRAY)];
            let puts: &Parameters<'_> =
                &[(&puts.0, Type::BYTEA_ARRAY), (&puts.1, Type::INT8_ARRAY), (&puts.2, Type::BYTEA_ARRAY)];
            statements.push((PUT, [steps, puts].concat()));
            if !removals.0.is_empty() {
                let removals: &Parameters<'_> = &[
                    (&removals.0, Type::BYTEA_ARRAY),
                    (&removals.1, Type::INT8_ARRAY),
                    (&removals.2, Type::INT8_ARRAY),
                    (&removals.3, Type::BOOL_ARRAY),
                ];
                statements.push((REMOVE, [steps, removals].concat()));
            }
            headers_at.push(statements.len());
            statements.push((HEADERS, steps[..1].to_vec()));
        }
        let statements: Vec<_> = statements.iter().map(|(text, with)| (*text, &with[..])).collect();
        let results =
            self.ask_logged(APPLY, Request::Remove, |session| session.query_all(Request::Remove, &statements))?;
        let Some(results) = results else { return Ok(vec![None; steps.len()]) };
        let after = rounds.iter().zip(headers_at).map(|(round, at)| headers(&round.heads, &results[at]));
        Ok(after.collect::<Result<Vec<_>, _>>()?.concat())
    }

    /// `None` if the table is missing or not logged: it has no partitions then.
    fn ask_logged<T>(
        &self,
        action: &'static str,
        request: Request,
        ask: impl Fn(&mut Session) -> Result<T, Failure>,
    ) -> Result<Option<T>, StoreError> {
        match self.connections.ask(action, request, |session| session.avoid_table_scans().and_then(|()| ask(session))) {
            Err(error)
                if [SqlState::UNDEFINED_COLUMN, SqlState::UNDEFINED_TABLE]
                    .iter()
                    .any(|code| has_code(&error, code)) =>
            {
                Ok(None)
            }
            answer => answer.map(Some),
        }
    }
}

impl Partitions for PostgresStore {
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.connections.ask(READ, Request::Read, |session| {
            if session.query(Request::Read, IS_LOGGED, &[], None)?.is_empty() {
                return Ok(None);
            }
            let lines = session.query(Request::Read, HEADERS, &[(&vec![&b""[..]], Type::BYTEA_ARRAY)], None)?;
            Ok(lines.first().map(|line| line.try_get(1)).transpose()?)
        })
    }

    fn check_creation(&self) -> Result<String, StoreError> {
        self.create_table(CREATE)?;
        self.connections.ask(CREATE, Request::Read, |session| {
            confirm::check(session)?;
            let lines = session.query(Request::Read, TABLE, &[], None)?;
            let table = first(&lines)?;
            if session.query(Request::Read, IS_LOGGED, &[], None)?.is_empty() {
                if !table.try_get::<_, bool>(1)? {
                    let why = "seriatim_versions is not a plain table: drop it, and connect again";
                    return Err(Failure::new(Fault::Refused, why));
                }
                session.require_owner()?;
            }
            Ok(table.try_get(0)?)
        })
    }

    fn create(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<Vec<u8>, StoreError> {
        self.create_table(CREATE)?;
        // The lock would stall a database that is in use.
        let any_row = |session: &mut Session| session.query(Request::Read, ANY_ROW, &[], None);
        if self.connections.ask(CREATE, Request::Read, any_row)?.is_empty() {
            let make = format!(
                "DO $$ BEGIN
                    LOCK TABLE seriatim_versions;
                    IF EXISTS (SELECT FROM seriatim_versions) THEN RETURN; END IF;
                    IF NOT EXISTS ({IS_LOGGED}) THEN
                        ALTER TABLE seriatim_versions RENAME key TO logged_key;
                        ALTER TABLE seriatim_versions SET ({VACUUM});
                    END IF;
                    INSERT INTO seriatim_versions (logged_key, version, value) VALUES {} ON CONFLICT DO NOTHING;
                END $$",
                first_lines(Some(manifest), partitions, header)
            );
            self.check_creation()?;
            self.connections
                .ask(CREATE, Request::Remove, |session| session.query(Request::Remove, &make, &[], None))?;
        }
        let stored = self.manifest()?.ok_or_else(StoreIsDirect::refusal)?;
        confirm_creation(self, partitions).map(|()| stored)
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        let (heads, header) = (heads([partition]), header.encode());
        let statements: [(&str, &Parameters<'_>); 3] = [
            (UNSYNCED, &[]),
            (ADD_HEADER, &[(&heads[0], Type::BYTEA), (&header, Type::BYTEA)]),
            (HEADERS, &[(&heads, Type::BYTEA_ARRAY)]),
        ];
        let results =
            self.ask_logged(ADD, Request::Remove, |session| session.query_all(Request::Remove, &statements))?;
        results.map_or(Ok(None), |results| Ok(headers(&heads, &results[2])?[0]))
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        // The first statement has the rows, and the headers as rows. Each range has a statement of its own.
        let (mut rows, mut header_at, mut ranges) = (<(Vec<_>, Vec<_>, Vec<_>)>::default(), HashMap::new(), Vec::new());
        let mut ask_for = |partition, row: &[u8], at_most, lines| {
            rows.extend([(key(partition, row), number(at_most), lines)]);
            rows.0.len()
        };
        let mut row_at = vec![0; reads.len()];
        for (Read { partition, query }, at) in reads.iter().zip(&mut row_at) {
            if let Query::Range { start, end, at_most, limits, share } = query {
                // The empty row is the header.
                let start = key(*partition, if start.is_empty() { &[0] } else { start });
                ranges.push((start, key(*partition, end), *at_most, *limits, *share));
                continue;
            }
            header_at.entry(*partition).or_insert_with(|| ask_for(*partition, &[], WritePointer(0), 1));
            if let Query::Row { row, at_most, limit } = query
                && !row.is_empty()
            {
                *at = ask_for(*partition, row, *at_most, one_more((*limit).clamp(1, VERSIONS_MAX)));
            }
        }
        let scans = ranges.iter().map(|(start, end, at_most, limits, share)| {
            Scan::new(start, end, *at_most, *limits, Budget::of_share(*share))
        });
        let scans: Vec<_> = scans.collect();
        let of_scans: Vec<_> = scans.iter().map(Scan::parameters).collect();
        let bytes = (&(PAGE_BYTES_MAX as i32) as _, Type::INT4);
        let all: &Parameters<'_> =
            &[(&rows.0, Type::BYTEA_ARRAY), (&rows.1, Type::INT8_ARRAY), (&rows.2, Type::INT8_ARRAY), bytes.clone()];
        let of_rows: (&str, &Parameters<'_>) = match (header_at.len(), rows.0.len()) {
            (1, 2) => (ROW, &[(&rows.0[1], Type::BYTEA), (&rows.1[1], Type::INT8), (&rows.2[1], Type::INT8), bytes]),
            _ => (ROWS, all),
        };
        let mut statements: Vec<_> = of_scans.iter().map(|with| (&*self.logged_scan, &with[..])).collect();
        statements.extend((!header_at.is_empty()).then_some(of_rows));
        let ask = |session: &mut Session| {
            let mut results = session.read_partitions(&statements)?;
            if let Some(lines) = results.get_mut(scans.len())
                && by_row(lines).any(|lines| is_withheld(&lines[0]))
            {
                *lines = session.query(Request::Read, LARGE_ROWS, all, None)?;
            }
            Ok(results)
        };
        let Some(results) = self.ask_logged(READ, Request::Read, ask)? else {
            return Ok(vec![Answer::default(); reads.len()]);
        };
        let mut found = vec![&[][..]; rows.0.len() + 1];
        for lines in by_row(results.get(scans.len()).map_or(&[], |lines| lines)) {
            found[lines[0].get::<_, i32>(0) as usize] = lines;
        }
        let mut scanned = scans.iter().zip(&results);
        let answer = |(read, at): (&Read, usize)| {
            if matches!(read.query, Query::Range { .. }) {
                let (scan, lines) = scanned.next().expect("each range has a result");
                let header = lines.split_first().filter(|(first, _)| first.get::<_, &[u8]>(0).len() == 2);
                let Some((header, lines)) = header else { return Ok(Answer::default()) };
                return Ok(Answer { header: Some(header_in(header, 2)?), page: without_prefix(scan.page(lines)?, 2) });
            }
            let Some(header) = found[header_at[&read.partition]].first() else { return Ok(Answer::default()) };
            let mut answer = Answer { header: Some(header_in(header, 2)?), ..Answer::default() };
            if let Query::Row { row, limit, .. } = &read.query {
                answer.page = row_page(row, versions_within(row, found[at], (*limit).clamp(1, VERSIONS_MAX))?);
            }
            Ok(answer)
        };
        reads.iter().zip(row_at).map(answer).collect()
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        check_steps(steps, Self::ROW_BYTES_MAX)?;
        // A request that cannot end within its time limit would fail at every attempt, and hold up the feed for good.
        let requests = chunks(steps, usize::MAX, |budget, step| budget.take(&[], size(step)));
        Ok(requests.map(|steps| self.apply_at_once(steps)).collect::<Result<Vec<_>, _>>()?.concat())
    }

    fn follow_login(&self, source: AddressSource) {
        self.logins.follow(source);
    }

    fn reconnect(&self) {
        self.connections.clear();
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        let (heads, old, new) = (heads([partition]), old.encode(), new.encode());
        let statements: [(&str, &Parameters<'_>); 3] = [
            (UNSYNCED, &[]),
            (SWAP, &[(&heads[0], Type::BYTEA), (&old, Type::BYTEA), (&new, Type::BYTEA)]),
            (HEADERS, &[(&heads, Type::BYTEA_ARRAY)]),
        ];
        let results = self.ask_logged(REPLACE, Request::Put(Instant::now()), |session| {
            session.query_all(Request::Remove, &statements)
        })?;
        results.map_or(Ok(None), |results| Ok(headers(&heads, &results[2])?[0]))
    }

    fn confirm(&self, partitions: &[Partition], replicas: u32, wait: Wait<'_>) -> Result<Confirmation, StoreError> {
        let heads = heads(partitions.iter().copied());
        let read: (&str, &Parameters<'_>) = (HEADERS, &[(&heads, Type::BYTEA_ARRAY)]);
        let confirmed =
            self.ask_logged(CONFIRM, Request::Remove, |session| confirm::run(session, read, replicas, wait))?;
        let (lines, counts) = confirmed.unwrap_or_default();
        self.why_unconfirmed.store(counts.why.map(Into::into));
        Ok(Confirmation { headers: headers(&heads, &lines)?, replicas: counts.replicas, confirmed: counts.confirmed })
    }

    fn why_unconfirmed(&self) -> Option<String> {
        self.why_unconfirmed.load().as_deref().cloned()
    }

    fn convertible(&self) -> Option<&dyn Convertible> {
        Some(self)
    }
}
