//! The reads of a store in layout 1. Each answer has its header and its rows from one statement.

use std::collections::HashMap;

use seriatim_core::WritePointer;
use tokio_postgres::Row as SqlRow;
use tokio_postgres::types::Type;

use super::VERSIONS_MAX;
use super::lines::key;
use super::side::Side;
use crate::connections::Request;
use crate::partitions::{Answer, Order, Partition, Query, READ, Read, row_page, without_prefix};
use crate::postgres::session::{Parameters, Session};
use crate::postgres::{SCAN, Scan, number, one_more, version};
use crate::{Budget, PAGE_BYTES_MAX, PageLimits, StoreError, Versions};

/// The length of the partition's number at the start of each key. A header's key has nothing else.
const PREFIX_BYTES: usize = size_of::<Partition>();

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

/// Builds the statement that scans a partition. Its first result line is the header of the partition in which the scan
/// starts. The other lines are those of [`SCAN`], the scan of a direct store.
pub(in crate::postgres) fn scan_statement(order: Order) -> String {
    let scan = match order {
        Order::Ascending => SCAN.to_owned(),
        Order::Descending => SCAN
            .replace("ORDER BY key", "ORDER BY key DESC")
            .replace("key > keys[cardinality(keys)] AND key < $2", "key < keys[cardinality(keys)] AND key >= $1")
            .replace("page.key = $1", "page.key = substr($2, 1, octet_length(page.key))"),
    };
    format!(
        "SELECT logged_key, version, value, false AS is_withheld FROM seriatim_versions
        WHERE logged_key = substr($1::bytea, 1, 2) AND version = 0 UNION ALL ({})",
        scan.replace("key", "logged_key")
    )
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

/// A query of a range whose bounds are keys of the table, which start with the partition's number.
struct RangeRead {
    start: Vec<u8>,
    end: Vec<u8>,
    order: Order,
    at_most: WritePointer,
    limits: PageLimits,
    share: Option<usize>,
}

impl RangeRead {
    fn scan(&self) -> Scan<'_> {
        let budget = Budget::of_share(self.share);
        Scan { order: self.order, ..Scan::new(&self.start, &self.end, self.at_most, self.limits, budget) }
    }
}

impl Side<'_> {
    /// Decodes the result of [`scan_statement`]. If the first line is not a header, the partition is missing, and the
    /// answer is empty.
    fn range_answer(&self, scan: &Scan<'_>, lines: &[SqlRow]) -> Result<Answer, StoreError> {
        let Some((first, row_lines)) = lines.split_first() else { return Ok(Answer::default()) };
        let is_header = first.get::<_, &[u8]>(0).len() == PREFIX_BYTES;
        if !is_header {
            return Ok(Answer::default());
        }
        let Some(header) = self.header_in(READ, first, 2)? else { return Ok(Answer::default()) };
        let page = without_prefix(scan.page(row_lines)?, PREFIX_BYTES);
        Ok(Answer { header: Some(header), page })
    }

    pub(super) fn read_first_layout(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        // Each range gets a statement of its own. One further statement looks up all single rows, and the headers of
        // their partitions.
        let mut ranges = Vec::new();
        let mut lookups = Lookups::default();
        // The number of the lookup for each partition's header, and for each read's row. A read without a row keeps the
        // number 0, which has no result lines.
        let mut header_numbers = HashMap::new();
        let mut row_numbers = vec![0; reads.len()];
        for (Read { partition, query }, row_number) in reads.iter().zip(&mut row_numbers) {
            if let Query::Range { start, end, at_most, limits, share }
            | Query::ReverseRange { start, end, at_most, limits, share } = query
            {
                // The key of the empty row holds the partition's header, so a scan from the very start begins just
                // after that key.
                let start = key(*partition, if start.is_empty() { &[0] } else { start });
                let end = key(*partition, end);
                let order = query.order();
                ranges.push(RangeRead { start, end, order, at_most: *at_most, limits: *limits, share: *share });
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
        let text_of = |scan: &Scan<'_>| match scan.order {
            Order::Ascending => &*self.store.logged_scan,
            Order::Descending => &*self.store.logged_reverse_scan,
        };
        let mut statements =
            Vec::from_iter(scans.iter().map(text_of).zip(scan_parameters.iter().map(|with| &with[..])));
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
        let Some(results) = self.store.ask_logged(READ, Request::Read, ask)? else {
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
            if matches!(read.query, Query::Range { .. } | Query::ReverseRange { .. }) {
                let (scan, lines) = scanned.next().expect("each range has a result");
                return self.range_answer(scan, lines);
            }
            let header_lines = lines_by_number[header_numbers[&read.partition]];
            let Some(line) = header_lines.first() else { return Ok(Answer::default()) };
            let Some(header) = self.header_in(READ, line, 2)? else { return Ok(Answer::default()) };
            let mut answer = Answer { header: Some(header), ..Answer::default() };
            if let Query::Row { row, limit, .. } = &read.query {
                let versions = versions_within(row, lines_by_number[row_number], (*limit).clamp(1, VERSIONS_MAX))?;
                answer.page = row_page(row, versions);
            }
            Ok(answer)
        };
        reads.iter().zip(row_numbers).map(answer).collect()
    }
}
