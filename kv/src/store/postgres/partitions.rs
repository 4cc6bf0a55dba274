//! The partitions of a logged database. They are stored in the same table that a direct database would use.
//!
//! ```text
//!  logged_key                version   value
//!  partition u16 · row       pointer   the value, or NULL for a tombstone
//!  partition u16             0         the header
//!  empty                     0         the manifest
//! ```
//!
//! A partition's header records how far the partition has applied the feed of commits. Headers and rows are in one
//! table, so a header cannot outlive its rows.
//!
//! `create` renames the column `key` to `logged_key`, so that every statement of a direct store fails, in any release.
//! It holds the table's exclusive lock, so a first direct put either ends before the creation or fails.
//!
//! A [`Step`] is one atomic change of a partition's rows and header. A request with steps is one transaction, which
//! does not wait for its sync. A crash or a failover keeps all such transactions up to some point, and loses the later
//! ones. The transaction first locks the headers of its partitions in the order of their keys, and touches only rows of
//! those partitions, so concurrent requests cannot deadlock. A read takes no lock. It gets the header and the rows from
//! one statement, and so from one snapshot.
//!
//! A query plan that was cached while the table was small must still be fast when the table is large. So no statement
//! lets the planner choose how to join with the table: each statement reaches the table through a lateral subquery with
//! a limit or an offset.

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
use crate::store::{Budget, PAGE_BYTES_MAX, PageLimits, Store, StoreError, Versions};

/// The maximum number of versions that a read of one row returns.
const VERSIONS_MAX: usize = 1024;

/// The bytes that each put or removal counts towards the size of a request, in addition to its row and value. This
/// keeps a request from holding a huge number of tiny changes.
const CHANGE_OVERHEAD_BYTES: usize = 64;

/// The length of the partition's number at the start of each key. A header's key has nothing else.
const PREFIX_BYTES: usize = size_of::<Partition>();

/// Returns a line if the table belongs to a logged database, which shows in the name of the column `logged_key`.
pub(super) const IS_LOGGED: &str =
    "SELECT FROM pg_attribute WHERE attrelid = to_regclass('seriatim_versions') AND attname = 'logged_key'";
/// Selects a text that identifies the table, and whether it is an ordinary table and not, for example, a view. The text
/// includes the server's start time, which tells the table from its copy on a cloned server.
const TABLE: &str = "SELECT concat_ws('/', extract(epoch FROM pg_postmaster_start_time()), current_database(), oid),
        relkind = 'r'
    FROM pg_class WHERE oid = 'seriatim_versions'::regclass";
const ANY_ROW: &str = "SELECT version FROM seriatim_versions LIMIT 1";
/// Selects the keys and values of the headers whose keys are in `$1`. The empty key selects the manifest.
const HEADERS: &str = "SELECT logged_key, value FROM seriatim_versions WHERE logged_key = ANY($1) AND version = 0";
/// Lets the current transaction commit without waiting for a sync or for a standby.
const UNSYNCED: &str = "SELECT set_config('synchronous_commit', 'off', true)";
const ADD_HEADER: &str =
    "INSERT INTO seriatim_versions (logged_key, version, value) VALUES ($1, 0, $2) ON CONFLICT DO NOTHING";
/// Locks the headers whose keys are in `$1`, in the order of their keys.
///
/// Like [`UNSYNCED`], it also lets the transaction commit without a sync. That setting is not made if no header is
/// found, but then the transaction writes nothing.
const LOCK: &str = "SELECT set_config('synchronous_commit', 'off', true) FROM seriatim_versions
    WHERE logged_key = ANY($1) AND version = 0 ORDER BY logged_key FOR UPDATE";
/// Replaces the header with the key `$1` by `$3`, if its value is `$2`.
const SWAP: &str = "UPDATE seriatim_versions SET value = $3 WHERE logged_key = $1 AND version = 0 AND value = $2";

/// Builds a statement that reads the newest versions of many rows and headers. The arrays `$1`, `$2` and `$3` give each
/// lookup's key, its newest acceptable version, and its maximum number of result lines.
///
/// Each result line has the number of its lookup, counted from 1, the version, the value, and whether the version has a
/// value. A value that is larger than an equal share of `$4` bytes among the lookup's lines is *withheld*, that is
/// replaced by NULL, unless the SQL `$condition` holds.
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

/// Reads many rows and headers, and leaves out every value that is larger than its share of a page.
const ROWS: &str = rows_unless!("false");
/// Like [`ROWS`], but always returns the newest value of each row, however large. The subquery for that adds a fifth to
/// the cost of a small read even if it never runs. So this statement is used only as a second attempt, after `ROWS` has
/// left out such a value.
const LARGE_ROWS: &str = rows_unless!(
    "version = (SELECT version FROM seriatim_versions WHERE logged_key = key AND version <= at_most \
     ORDER BY version DESC LIMIT 1)"
);
/// A cheaper form of [`ROWS`] for the read of a single row, which needs neither arrays nor a join. It returns the
/// partition's header as lookup 1, and the row's versions as lookup 2.
const ROW: &str = "SELECT 1 AS number, version, value, true AS has_value FROM seriatim_versions
    WHERE logged_key = substr($1::bytea, 1, 2) AND version = 0
    UNION ALL (SELECT 2, version, CASE WHEN octet_length(value) <= $4::integer / $3::bigint THEN value END, \
            value IS NOT NULL
        FROM seriatim_versions WHERE logged_key = $1 AND version <= $2::bigint ORDER BY version DESC LIMIT $3)";

/// Starts a statement with the subquery `admitted`, which has the [`Step`]s (atomic changes of one partition) that
/// their partitions accept. A partition accepts a step if it is on the step's timeline, and has reached the step's
/// `from` position. `is_new` tells that the partition has not reached the step's `to` position yet.
///
/// `$1` has the keys of the headers, and `$2` each step's *terms*: its timeline, its positions in the feed, and its
/// bound, the write pointer below which snapshots may lose versions. `store/partitions/encoding.rs` defines the bytes
/// that `substr` picks:
///
/// ```text
/// header   timeline 1-8 · position 9-20 · bound 21-28
/// terms    timeline 1-8 · from 9-20 · to 21-32 · bound 33-40
/// ```
///
/// Running [`PUT`] does not change which steps are accepted, so [`REMOVE`] can make the same test afterwards.
macro_rules! with_admitted {
    ($rest:literal) => {
        concat!(
            "WITH admitted AS (
                SELECT head, terms, header, substr(header, 9, 12) < substr(terms, 21, 12) AS is_new
                FROM unnest((SELECT $1::bytea[]), (SELECT $2::bytea[])) AS step (head, terms),
                LATERAL (SELECT value FROM seriatim_versions \
                    WHERE logged_key = head AND version = 0 LIMIT 1) AS found (header)
                WHERE substr(header, 1, 8) = substr(terms, 1, 8) AND substr(header, 9, 12) >= substr(terms, 9, 12)
            ), ",
            $rest
        )
    };
}

/// Writes the puts of each step (atomic change) whose partition is on its timeline and has reached its start. It also
/// advances the header's position in the feed, and its bound, below which snapshots may have lost versions. `$3`, `$4`
/// and `$5` are the arrays of [`Puts`]. The puts of a step are skipped if its partition has applied the step before.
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

/// Makes the removals of each step (atomic change) whose partition is on its timeline and has reached its start. `$3`
/// to `$6` are the arrays of [`Removals`].
///
/// Each removal deletes the versions of a row from `oldest` to `newest`. With `is_hidden`, it deletes nothing unless
/// the version `newest` exists, and deletes that version itself only if it is a tombstone.
const REMOVE: &str = with_admitted!(
    "gone AS (
        SELECT key, oldest, max(CASE WHEN NOT is_hidden THEN newest ELSE (
            SELECT version - (value IS NOT NULL)::integer FROM seriatim_versions \
                WHERE logged_key = key AND version = newest
        ) END) AS newest
        FROM unnest((SELECT $3::bytea[]), (SELECT $4::bigint[]), (SELECT $5::bigint[]), (SELECT $6::boolean[]))
            AS removal (key, oldest, newest, is_hidden)
        WHERE substr(key, 1, 2) = ANY(ARRAY(SELECT head FROM admitted)) GROUP BY key, oldest
    )
    DELETE FROM ONLY seriatim_versions WHERE ctid = ANY(ARRAY(SELECT found.ctid FROM gone, LATERAL (
        SELECT ctid FROM ONLY seriatim_versions WHERE logged_key = key AND version BETWEEN oldest AND newest OFFSET 0
    ) AS found))"
);

/// Builds the statement that scans a partition. Its first result line is the header of the partition in which the scan
/// starts. The other lines are those of [`SCAN`], the scan of a direct store.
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

/// The keys under which the headers of these partitions are stored.
fn heads(partitions: impl IntoIterator<Item = Partition>) -> Vec<Vec<u8>> {
    partitions.into_iter().map(|partition| key(partition, &[])).collect()
}

/// The SQL `VALUES` for the first header of each partition, and for the manifest if it is given.
///
/// The bytes are written out as literals, because they are used in a `DO` block, which takes no parameters. A block is
/// needed because only there can a statement be planned after the column `key` was renamed.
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

/// Decodes the result of [`HEADERS`] into one header for each key in `heads`. A missing partition gives `None`.
fn headers(heads: &[Vec<u8>], lines: &[SqlRow]) -> Result<Vec<Option<Header>>, StoreError> {
    let lines: HashMap<&[u8], _> = lines.iter().map(|line| (line.get(0), line)).collect();
    heads.iter().map(|head| lines.get(&head[..]).map(|line| header_in(line, 1)).transpose()).collect()
}

/// Splits the result of [`ROWS`] into groups of lines, one group for each row or header that was found.
fn by_row(lines: &[SqlRow]) -> impl Iterator<Item = &[SqlRow]> {
    lines.chunk_by(|line, next| line.get::<_, i32>(0) == next.get::<_, i32>(0))
}

/// Whether a result line of [`ROWS`] lacks its value because the value is too large, and not because the version is a
/// tombstone.
fn is_withheld(line: &SqlRow) -> bool {
    let value: Option<&[u8]> = line.get(2);
    let has_value = || line.get::<_, bool>(3);
    value.is_none() && has_value()
}

/// Decodes at most `limit` versions from the lines that [`ROWS`] has returned for one row. It stops at a value that the
/// server has left out, or that does not fit in a page.
fn versions_within(row: &[u8], lines: &[SqlRow], limit: usize) -> Result<Versions, StoreError> {
    let mut newest = Vec::new();
    let mut budget = Budget::page();
    for line in lines.iter().take(limit) {
        let version = version(line, 1)?;
        if is_withheld(line) || !budget.take(row, version.value.as_ref().map_or(0, Vec::len)) {
            break;
        }
        newest.push(version);
    }
    Ok(Versions { more: lines.len() > newest.len(), newest })
}

/// Decodes the result of [`scan_statement`]. If the first line is not a header, the partition is missing, and the
/// answer is empty.
fn range_answer(scan: &Scan<'_>, lines: &[SqlRow]) -> Result<Answer, StoreError> {
    let Some((first, row_lines)) = lines.split_first() else { return Ok(Answer::default()) };
    let is_header = first.get::<_, &[u8]>(0).len() == PREFIX_BYTES;
    if !is_header {
        return Ok(Answer::default());
    }
    let header = header_in(first, 2)?;
    let page = without_prefix(scan.page(row_lines)?, PREFIX_BYTES);
    Ok(Answer { header: Some(header), page })
}

/// The versions to write, as the parallel arrays that [`PUT`] takes.
#[derive(Default)]
struct Puts<'a> {
    keys: Vec<Vec<u8>>,
    versions: Vec<i64>,
    values: Vec<Option<&'a [u8]>>,
}

/// The ranges of versions to remove, as the parallel arrays that [`REMOVE`] takes.
#[derive(Default)]
struct Removals {
    keys: Vec<Vec<u8>>,
    oldest: Vec<i64>,
    newest: Vec<i64>,
    /// Whether the removal has [`Reach::Hidden`], and so depends on the stored version `newest`.
    is_hidden: Vec<bool>,
}

/// A group of [`Step`]s (atomic changes of one partition) that one [`PUT`] and one [`REMOVE`] statement apply together.
/// It has at most one step for each partition, because a statement does not see its own changes to a header.
#[derive(Default)]
struct Round<'a> {
    /// The key of the header of each step's partition.
    heads: Vec<Vec<u8>>,
    /// For each step, in encoded form: its timeline, its positions in the feed, and the write pointer below which
    /// snapshots may lose versions.
    terms: Vec<Vec<u8>>,
    puts: Puts<'a>,
    removals: Removals,
}

impl<'a> Round<'a> {
    /// Splits steps, in order, into rounds that can each be applied together. A new round starts at each step whose
    /// partition is already in the current round.
    fn all(steps: &[Step<'a>]) -> Vec<Round<'a>> {
        let mut rounds: Vec<Round<'a>> = Vec::new();
        let mut partitions_in_round = HashSet::new();
        for step in steps {
            let is_repeated = !partitions_in_round.insert(step.partition);
            if is_repeated || rounds.is_empty() {
                partitions_in_round.retain(|partition| *partition == step.partition);
                rounds.push(Round::default());
            }
            rounds.last_mut().expect("pushed for the first step").add(step);
        }
        rounds
    }

    fn add(&mut self, step: &Step<'a>) {
        self.heads.push(key(step.partition, &[]));
        self.terms.push(step.terms());
        // One SQL statement may write each version only once. If the step puts a version several times, the map keeps
        // the last value.
        let mut puts = BTreeMap::new();
        for put in &step.puts {
            puts.insert((put.row, put.version), put.value);
        }
        for ((row, version), value) in puts {
            self.puts.keys.push(key(step.partition, row));
            self.puts.versions.push(number(version));
            self.puts.values.push(value);
        }
        // A step's removals must act in order, but one SQL statement does not see its own deletions. That matters only
        // if a `Reach::Only` removal deletes the version that a later `Reach::Hidden` removal looks for. The later
        // removal would find nothing, so it is left out here.
        let mut removed = HashSet::new();
        for removal in &step.removals {
            let reach = removal.reach;
            let newest = number(removal.version) - i64::from(reach == Reach::Below);
            if reach == Reach::Only {
                removed.insert((removal.row, newest));
            }
            if reach != Reach::Hidden || !removed.contains(&(removal.row, newest)) {
                self.removals.keys.push(key(step.partition, removal.row));
                self.removals.oldest.push(if reach == Reach::Only { newest } else { 0 });
                self.removals.newest.push(newest);
                self.removals.is_hidden.push(reach == Reach::Hidden);
            }
        }
    }
}

/// The single rows and headers that a read looks up, as the parallel arrays that [`ROWS`] takes.
#[derive(Default)]
struct Lookups {
    keys: Vec<Vec<u8>>,
    at_most: Vec<i64>,
    line_limits: Vec<i64>,
}

impl Lookups {
    /// Adds a lookup, and returns the number that its result lines will have. Numbers start at 1.
    fn add(&mut self, key: Vec<u8>, at_most: WritePointer, line_limit: i64) -> usize {
        self.keys.push(key);
        self.at_most.push(number(at_most));
        self.line_limits.push(line_limit);
        self.keys.len()
    }
}

/// A [`Query::Range`] whose bounds are keys of the table, which start with the partition's number.
struct RangeRead {
    start: Vec<u8>,
    end: Vec<u8>,
    at_most: WritePointer,
    limits: PageLimits,
    share: Option<usize>,
}

impl RangeRead {
    fn scan(&self) -> Scan<'_> {
        Scan::new(&self.start, &self.end, self.at_most, self.limits, Budget::of_share(self.share))
    }
}

/// The bytes that one atomic change of a partition counts towards the size of a request.
fn size(step: &Step<'_>) -> usize {
    let puts = step.puts.iter().map(|put| put.row.len() + put.value.map_or(0, <[u8]>::len));
    puts.chain(step.removals.iter().map(|removal| removal.row.len())).map(|len| len + CHANGE_OVERHEAD_BYTES).sum()
}

impl PostgresStore {
    /// Applies steps, each an atomic change of one partition, in one transaction and one round trip. Returns the header
    /// of each step's partition after that step.
    fn apply_at_once(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        let all_heads = heads(steps.iter().map(|step| step.partition));
        let rounds = Round::all(steps);
        let mut statements: Vec<(&str, Vec<_>)> = vec![(LOCK, vec![(&all_heads as _, Type::BYTEA_ARRAY)])];
        // For each round, the index of the statement that reads the headers after that round.
        let mut headers_at = Vec::new();
        for Round { heads, terms, puts, removals } in &rounds {
            let steps: &Parameters<'_> = &[(heads, Type::BYTEA_ARRAY), (terms, Type::BYTEA_ARRAY)];
            let puts: &Parameters<'_> = &[
                (&puts.keys, Type::BYTEA_ARRAY),
                (&puts.versions, Type::INT8_ARRAY),
                (&puts.values, Type::BYTEA_ARRAY),
            ];
            statements.push((PUT, [steps, puts].concat()));
            if !removals.keys.is_empty() {
                let removals: &Parameters<'_> = &[
                    (&removals.keys, Type::BYTEA_ARRAY),
                    (&removals.oldest, Type::INT8_ARRAY),
                    (&removals.newest, Type::INT8_ARRAY),
                    (&removals.is_hidden, Type::BOOL_ARRAY),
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

    /// Runs `ask` on a pooled connection, with the planner settings for a logged database. Returns `None` if the table
    /// is missing or belongs to a direct database, in which case the store has no partitions.
    fn ask_logged<T>(
        &self,
        action: &'static str,
        request: Request,
        ask: impl Fn(&mut Session) -> Result<T, Failure>,
    ) -> Result<Option<T>, StoreError> {
        let answer = self.connections.ask(action, request, |session| {
            session.avoid_table_scans()?;
            ask(session)
        });
        match answer {
            Err(error) if has_code(&error, &SqlState::UNDEFINED_COLUMN) => Ok(None),
            Err(error) if has_code(&error, &SqlState::UNDEFINED_TABLE) => Ok(None),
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
                let is_plain_table: bool = table.try_get(1)?;
                if !is_plain_table {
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
        // The creation takes the table's exclusive lock, which would stall a database that is in use. So first look
        // without the lock, and skip the creation if the table has any row.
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
        confirm_creation(self, partitions)?;
        Ok(stored)
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        let heads = heads([partition]);
        let header = header.encode();
        let statements: [(&str, &Parameters<'_>); 3] = [
            (UNSYNCED, &[]),
            (ADD_HEADER, &[(&heads[0], Type::BYTEA), (&header, Type::BYTEA)]),
            (HEADERS, &[(&heads, Type::BYTEA_ARRAY)]),
        ];
        let results =
            self.ask_logged(ADD, Request::Remove, |session| session.query_all(Request::Remove, &statements))?;
        let Some(results) = results else { return Ok(None) };
        Ok(headers(&heads, &results[2])?[0])
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        // Each range gets a statement of its own. One further statement looks up all single rows, and the headers of
        // their partitions.
        let mut ranges = Vec::new();
        let mut lookups = Lookups::default();
        // The number of the lookup for each partition's header, and for each read's row. A read without a row keeps the
        // number 0, which has no result lines.
        let mut header_numbers = HashMap::new();
        let mut row_numbers = vec![0; reads.len()];
        for (Read { partition, query }, row_number) in reads.iter().zip(&mut row_numbers) {
            if let Query::Range { start, end, at_most, limits, share } = query {
                // The key of the empty row holds the partition's header, so a scan from the very start begins just
                // after that key.
                let start = key(*partition, if start.is_empty() { &[0] } else { start });
                let end = key(*partition, end);
                ranges.push(RangeRead { start, end, at_most: *at_most, limits: *limits, share: *share });
                continue;
            }
            header_numbers.entry(*partition).or_insert_with(|| lookups.add(key(*partition, &[]), WritePointer(0), 1));
            if let Query::Row { row, at_most, limit } = query
                && !row.is_empty()
            {
                let line_limit = one_more((*limit).clamp(1, VERSIONS_MAX));
                *row_number = lookups.add(key(*partition, row), *at_most, line_limit);
            }
        }

        let scans: Vec<_> = ranges.iter().map(RangeRead::scan).collect();
        let scan_parameters: Vec<_> = scans.iter().map(Scan::parameters).collect();
        let page_bytes = (&(PAGE_BYTES_MAX as i32) as _, Type::INT4);
        let Lookups { keys, at_most, line_limits } = &lookups;
        let lookup_parameters: &Parameters<'_> = &[
            (keys, Type::BYTEA_ARRAY),
            (at_most, Type::INT8_ARRAY),
            (line_limits, Type::INT8_ARRAY),
            page_bytes.clone(),
        ];
        // With one header and one row, the header is the first lookup and the row is the second.
        let is_single_row = header_numbers.len() == 1 && keys.len() == 2;
        let lookup_statement: (&str, &Parameters<'_>) = if is_single_row {
            (ROW, &[(&keys[1], Type::BYTEA), (&at_most[1], Type::INT8), (&line_limits[1], Type::INT8), page_bytes])
        } else {
            (ROWS, lookup_parameters)
        };
        let mut statements: Vec<_> = scan_parameters.iter().map(|with| (&*self.logged_scan, &with[..])).collect();
        if !header_numbers.is_empty() {
            statements.push(lookup_statement);
        }

        let ask = |session: &mut Session| {
            let mut results = session.read_partitions(&statements)?;
            // If the newest value of some row was too large for its share of a page, repeat the lookups with the
            // statement that always returns that value.
            if let Some(lines) = results.get_mut(scans.len())
                && by_row(lines).any(|lines| is_withheld(&lines[0]))
            {
                *lines = session.query(Request::Read, LARGE_ROWS, lookup_parameters, None)?;
            }
            Ok(results)
        };
        let Some(results) = self.ask_logged(READ, Request::Read, ask)? else {
            return Ok(vec![Answer::default(); reads.len()]);
        };

        let mut lines_by_number = vec![&[][..]; keys.len() + 1];
        if let Some(lookup_lines) = results.get(scans.len()) {
            for lines in by_row(lookup_lines) {
                let lookup_number: i32 = lines[0].get(0);
                lines_by_number[lookup_number as usize] = lines;
            }
        }
        let mut scanned = scans.iter().zip(&results);
        let answer = |(read, row_number): (&Read, usize)| {
            if matches!(read.query, Query::Range { .. }) {
                let (scan, lines) = scanned.next().expect("each range has a result");
                return range_answer(scan, lines);
            }
            let header_lines = lines_by_number[header_numbers[&read.partition]];
            let Some(header) = header_lines.first() else { return Ok(Answer::default()) };
            let mut answer = Answer { header: Some(header_in(header, 2)?), ..Answer::default() };
            if let Query::Row { row, limit, .. } = &read.query {
                let versions = versions_within(row, lines_by_number[row_number], (*limit).clamp(1, VERSIONS_MAX))?;
                answer.page = row_page(row, versions);
            }
            Ok(answer)
        };
        reads.iter().zip(row_numbers).map(answer).collect()
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        check_steps(steps, Self::ROW_BYTES_MAX)?;
        // Split the steps (atomic changes of one partition) into requests of about one page, 1 MiB. A request that is
        // too large to end within its time limit would fail at every attempt, and no later commit would ever be
        // applied.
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
        let heads = heads([partition]);
        let old = old.encode();
        let new = new.encode();
        let statements: [(&str, &Parameters<'_>); 3] = [
            (UNSYNCED, &[]),
            (SWAP, &[(&heads[0], Type::BYTEA), (&old, Type::BYTEA), (&new, Type::BYTEA)]),
            (HEADERS, &[(&heads, Type::BYTEA_ARRAY)]),
        ];
        // The pool never repeats a `Request::Put` that may have taken effect. So one call changes at most one primary,
        // even during a failover.
        let results = self.ask_logged(REPLACE, Request::Put(Instant::now()), |session| {
            session.query_all(Request::Remove, &statements)
        })?;
        let Some(results) = results else { return Ok(None) };
        Ok(headers(&heads, &results[2])?[0])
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
