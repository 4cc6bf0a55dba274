//! The reads of a store. Each answer has its headers and its rows from one statement.
//!
//! Nearly every reader needs only newest versions, and a statement costs time for each of its parts, even for a part
//! that never runs. So reads of rows and scans first try a plain statement that knows only the newest versions. If that
//! is not enough, a thorough statement answers the read afresh, with the headers of its own moment.
//!
//! | read | plain | thorough | is thorough if |
//! |---|---|---|---|
//! | rows and headers | [`NEWEST`] | [`RANGES`] | the newest version is too new, or many versions are wanted |
//! | a range of one partition | | [`RANGES`] | always |
//! | a scan of all partitions | [`PLAIN_SCAN`] | [`THOROUGH_SCAN`] | a newest version is too new, or is large |
//!
//! The statements of a scan exist once for each order, and the server walks its index in either direction.
//!
//! The scans of concurrent callers share [`PLAIN_SCANS`]. That saves the server about a third of a short scan's time,
//! which goes into starting a statement and reading the headers.

use std::collections::HashMap;

use seriatim_core::WritePointer;
use tokio_postgres::Row as SqlRow;
use tokio_postgres::types::Type;

use super::lines::{
    HEADER_TAG, NEWEST_TAG, Record, head, heads, key_of_older, newest_key, partition_of_head, pointer_in,
};
use super::page::Scan;
use crate::connections::Request;
use crate::partitions::{Answer, Header, Order, Partition, Query, READ, Read, Scanned, StoreScan, row_page};
use crate::postgres::session::Parameters;
use crate::postgres::{PostgresStore, number, one_more};
use crate::{Budget, PAGE_BYTES_MAX, Page, PageLimits, Row, StoreError, VERSIONS_FIRST, Versions};

/// The maximum number of versions that a read of one row returns.
const VERSIONS_MAX: usize = 1024;
/// The index entries that a range of one partition examines for each row that it asks for. The entries belong to all
/// partitions of the store, so this fills the page in a store with somewhat fewer partitions than this number.
const EXAMINED_PER_ROW: i64 = 32;
/// The fewest index entries that a range of one partition may examine.
const EXAMINED_MIN: i64 = 256;
/// The most index entries that a range of one partition examines, and the most rows in the page of a scan.
const EXAMINED_MAX: i64 = 16_384;
/// The most bytes in the page of a scan, apart from one larger version.
const SCAN_BYTES_MAX: usize = 16 * PAGE_BYTES_MAX;

/// Reads the headers and the newest versions whose keys are in `$1`. An answer may have one version of any size, so no
/// value is left out.
const NEWEST: &str = "SELECT logged_key, value FROM seriatim_versions WHERE logged_key = ANY($1::bytea[])";

/// Reads a page from each of many ranges, each range within one partition. `$1` to `$9` are the arrays of [`Ranges`].
///
/// The first four columns are those that [`Scan::page`] decodes. They are
/// followed by the version's flags, and by the number of the range, counted from 1.
///
/// Each range starts with a line that has the partition's header as its value, or NULL. The row of that line is the
/// *edge*: the row at which the search has stopped, after `examined` index entries of any partition. It is NULL if the
/// search has reached the end of the range. Only then does the page go on with the reserved rows, which sort last.
const RANGES: &str = concat!(
    "SELECT found.*, number::integer FROM unnest($1::bytea[], $2::bytea[], $3::bytea[], $4::bigint[], $5::bigint[],
        $6::bigint[], $7::bigint[], $8::integer[], $9::integer[]) WITH ORDINALITY
        AS asked (head, first_row, end_row, examined, rows_max, at_most, versions_max, page_bytes, charge_max, number),
    LATERAL (SELECT (SELECT logged_key FROM seriatim_versions
        WHERE logged_key > 'n'::bytea || first_row AND logged_key < 'n'::bytea || end_row
        ORDER BY logged_key OFFSET examined LIMIT 1) AS edge OFFSET 0) AS search,
    LATERAL (
        SELECT substr(edge, 2) AS found_row, NULL::bigint AS version,
            (SELECT value FROM seriatim_versions WHERE logged_key = head AND version = 0) AS value,
            false AS is_withheld, NULL::bytea AS flags
        UNION ALL
        SELECT found_row, version,
            CASE WHEN total <= page_bytes AND substr(stored, 2, 1) = decode('01', 'hex') THEN substr(stored, 13) END,
            total > page_bytes, substr(stored, 1, 1)
        FROM (
            SELECT found_row, version, stored, size, sum(size) OVER (ROWS UNBOUNDED PRECEDING) AS total FROM (
                (SELECT substr(logged_key, 2) AS found_row, logged_key AS key, value AS newest FROM seriatim_versions
                    WHERE logged_key >= 'n'::bytea || first_row AND logged_key < coalesce(edge, 'n'::bytea || end_row)
                    AND version = ",
    partition_of_head!(),
    " ORDER BY logged_key LIMIT rows_max)
                UNION ALL
                (SELECT substr(logged_key, 4), logged_key, value FROM seriatim_versions
                    WHERE edge IS NULL AND logged_key >= 'r'::bytea || substr(head, 2) || first_row
                    AND logged_key < 'r'::bytea || substr(head, 2) || end_row ORDER BY logged_key LIMIT rows_max)
                LIMIT rows_max
            ) AS page
            LEFT JOIN LATERAL (
                SELECT pointer AS version, newest AS stored FROM (SELECT ",
    pointer_in!("newest"),
    " AS pointer OFFSET 0) AS decoded WHERE pointer <= at_most
                UNION ALL
                (SELECT version, value FROM seriatim_versions WHERE logged_key = ",
    key_of_older!(),
    " AND version <= at_most ORDER BY version DESC LIMIT versions_max)
                LIMIT versions_max
            ) AS versions ON true,
            LATERAL (SELECT least(octet_length(found_row) + 8 + coalesce(octet_length(stored) - 12, 0),
                CASE WHEN found_row = first_row THEN page_bytes ELSE charge_max END) AS size) AS line
        ) AS lines WHERE total - size <= page_bytes
    ) AS found"
);

/// The SQL for the keys and values of all headers.
macro_rules! all_headers {
    () => {
        "SELECT logged_key, value FROM seriatim_versions WHERE logged_key > 'h' AND logged_key < 'i'"
    };
}

/// The two texts of a statement that scans.
struct ByOrder {
    ascending: &'static str,
    descending: &'static str,
}

impl ByOrder {
    fn text(&self, order: Order) -> &'static str {
        match order {
            Order::Ascending => self.ascending,
            Order::Descending => self.descending,
        }
    }
}

/// Builds a [`ByOrder`] from a macro that takes the SQL keyword for the direction.
macro_rules! by_order {
    ($statement:ident) => {
        ByOrder { ascending: $statement!("ASC"), descending: $statement!("DESC") }
    };
}

/// The SQL for the first `$lines` newest versions with keys from `$start` up to `$end`, in the direction `$direction`.
/// A line of more than `$share` bytes is *withheld*: the result has NULL in both its columns.
macro_rules! newest_in_range {
    ($start:literal, $end:literal, $lines:literal, $share:literal, $direction:literal) => {
        concat!(
            "(SELECT CASE WHEN octet_length(logged_key) + octet_length(value) <= ",
            $share,
            " THEN logged_key END, CASE WHEN octet_length(logged_key) + octet_length(value) <= ",
            $share,
            " THEN value END FROM seriatim_versions WHERE logged_key >= ",
            $start,
            " AND logged_key < ",
            $end,
            " ORDER BY logged_key ",
            $direction,
            " LIMIT ",
            $lines,
            ")"
        )
    };
}

macro_rules! plain_scan {
    ($direction:literal) => {
        concat!(
            all_headers!(),
            " UNION ALL ",
            newest_in_range!("$1::bytea", "$2::bytea", "$3::bigint", "$4::integer", $direction)
        )
    };
}

/// Reads all headers, and then one range of newest versions. `$1` to `$4` are the arguments of [`newest_in_range`].
const PLAIN_SCAN: ByOrder = by_order!(plain_scan);

macro_rules! plain_scans {
    ($direction:literal) => {
        concat!(
            all_headers!(),
            " UNION ALL SELECT found.*
            FROM unnest((SELECT $1::bytea[]), (SELECT $2::bytea[]), (SELECT $3::bigint[]), (SELECT $4::integer[]))
                AS asked (first_key, end_key, lines_max, share),
            LATERAL (SELECT ''::bytea, ''::bytea UNION ALL ",
            newest_in_range!("first_key", "end_key", "lines_max", "share", $direction),
            ") AS found"
        )
    };
}

/// Like [`PLAIN_SCAN`], for many ranges. `$1` to `$4` are arrays. Each range starts with a line that has an empty key.
const PLAIN_SCANS: ByOrder = by_order!(plain_scans);

macro_rules! thorough_scan {
    ($direction:literal) => {
        concat!(
            all_headers!(),
            " UNION ALL SELECT key, CASE WHEN total <= $4::integer THEN stored END FROM (
                SELECT key, stored, size, sum(size) OVER (ROWS UNBOUNDED PRECEDING) AS total FROM (
                    SELECT logged_key AS key, CASE WHEN ",
            pointer_in!("value"),
            " <= $5::bigint THEN value ELSE coalesce((
                        SELECT value FROM seriatim_versions
                        WHERE logged_key = 'o'::bytea || substr(newest.value, 3, 2) || newest.logged_key
                        AND version <= $5 ORDER BY version DESC LIMIT 1
                    ), '') END AS stored
                    FROM seriatim_versions AS newest WHERE logged_key >= $1::bytea AND logged_key < $2::bytea
                    ORDER BY logged_key ",
            $direction,
            " LIMIT $3::bigint
                ) AS page, LATERAL (SELECT least(octet_length(key) + octet_length(stored), $4) AS size) AS line
            ) AS lines WHERE total - size <= $4"
        )
    };
}

/// Like [`PLAIN_SCAN`], but returns each row's newest version at or below `$5`, or an empty record if there is none.
///
/// The result ends with the first line that takes the total size above `$4` bytes. That line has its key, and NULL for
/// its record. A line counts for at most `$4` bytes, so the first line always fits.
const THOROUGH_SCAN: ByOrder = by_order!(thorough_scan);

/// The ranges to read, as the parallel arrays that [`RANGES`] takes. [`Scan`] explains the limits.
#[derive(Default)]
struct Ranges<'a> {
    /// The key of the header of each range's partition.
    heads: Vec<Vec<u8>>,
    starts: Vec<&'a [u8]>,
    ends: Vec<&'a [u8]>,
    /// The number of index entries after which the search stops.
    examined: Vec<i64>,
    rows_asked: Vec<i64>,
    at_most: Vec<i64>,
    versions_asked: Vec<i64>,
    page_bytes: Vec<i32>,
    charge_max: Vec<i32>,
}

impl<'a> Ranges<'a> {
    fn add(&mut self, partition: Partition, scan: &Scan<'a>) {
        self.heads.push(head(partition));
        self.starts.push(scan.start);
        self.ends.push(scan.end);
        self.examined.push(scan.rows_asked.saturating_mul(EXAMINED_PER_ROW).clamp(EXAMINED_MIN, EXAMINED_MAX));
        self.rows_asked.push(scan.rows_asked);
        self.at_most.push(scan.at_most);
        self.versions_asked.push(scan.versions_asked);
        self.page_bytes.push(scan.page_bytes);
        self.charge_max.push(scan.charge_max);
    }
}

/// A scan of all partitions, in the terms of its statements.
struct KeyScan {
    start: Vec<u8>,
    end: Vec<u8>,
    /// The most lines to read. One line more than the page's rows shows where the next page starts.
    lines_max: i64,
    page_bytes: i32,
    /// The most bytes in one line of a plain statement.
    share: i32,
}

impl KeyScan {
    fn of(scan: &StoreScan<'_>) -> KeyScan {
        let lines_max = one_more(rows_in_page(scan));
        let page_bytes = scan.bytes.clamp(1, SCAN_BYTES_MAX) as i32;
        KeyScan {
            start: [&[NEWEST_TAG][..], scan.start].concat(),
            end: [&[NEWEST_TAG][..], scan.end].concat(),
            lines_max,
            page_bytes,
            share: page_bytes / lines_max as i32,
        }
    }
}

/// The most rows in the page that answers a scan.
fn rows_in_page(scan: &StoreScan<'_>) -> usize {
    scan.limits.rows.clamp(1, EXAMINED_MAX as usize)
}

/// The first row beyond those that a query reads.
fn end_of(query: &Query) -> Vec<u8> {
    match query {
        Query::Header => Vec::new(),
        Query::Row { row, .. } => [&row[..], &[0]].concat(),
        Query::Range { end, .. } | Query::ReverseRange { end, .. } => end.clone(),
    }
}

/// Any query as the scan of a range that ends at `end`. The range of a header is empty.
fn as_scan<'a>(query: &'a Query, end: &'a [u8]) -> Scan<'a> {
    match query {
        Query::Header => Scan::new(end, end, WritePointer(0), PageLimits::default(), Budget::page()),
        Query::Row { row, at_most, limit } => {
            let limits = PageLimits { rows: 1, versions: (*limit).min(VERSIONS_MAX) };
            Scan::new(row, end, *at_most, limits, Budget::page())
        }
        Query::Range { start, at_most, limits, share, .. } => {
            Scan::new(start, end, *at_most, *limits, Budget::of_share(*share))
        }
        Query::ReverseRange { .. } => unreachable!("a reverse range is read as a scan"),
    }
}

/// Whether a row's newest version usually answers the query.
fn is_plain(query: &Query) -> bool {
    match query {
        Query::Header => true,
        Query::Row { limit, .. } => *limit <= VERSIONS_FIRST,
        Query::Range { .. } | Query::ReverseRange { .. } => false,
    }
}

/// The versions of a row of which only one version was read.
fn as_versions(record: &Record<'_>) -> Versions {
    Versions { newest: vec![record.version()], more: record.pointer > WritePointer(0) }
}

/// The partition, if a result line with a key and a value is a header.
fn partition_if_header(line: &SqlRow) -> Option<Partition> {
    match line.get::<_, Option<&[u8]>>(0)? {
        &[HEADER_TAG, high, low] => Some(Partition::from_be_bytes([high, low])),
        _ => None,
    }
}

/// Decodes the headers among result lines that each have a key and a value.
fn headers_among(lines: &[SqlRow]) -> Result<HashMap<Partition, Header>, StoreError> {
    let mut headers = HashMap::new();
    for line in lines {
        if let Some(partition) = partition_if_header(line) {
            headers.insert(partition, Header::decode(line.try_get(1).unwrap_or_default())?);
        }
    }
    Ok(headers)
}

/// Decodes the lines that [`RANGES`] has returned for one range.
fn range_answer(query: &Query, scan: &Scan<'_>, lines: &[SqlRow]) -> Result<Answer, StoreError> {
    const EDGE: usize = 0;
    const HEADER: usize = 2;
    const FLAGS: usize = 4;
    let Some((first, row_lines)) = lines.split_first() else { return Ok(Answer::default()) };
    let Some(header) = first.get::<_, Option<&[u8]>>(HEADER) else { return Ok(Answer::default()) };
    let mut all_flags = row_lines.iter().filter_map(|line| line.get::<_, Option<&[u8]>>(FLAGS));
    if let Some(flags) = all_flags.find(|flags| !matches!(flags, [0])) {
        return Err(StoreError::Corrupt { what: "version", bytes: flags.to_vec() });
    }
    let Page { rows, next } = scan.page(row_lines)?;
    let next = match query {
        Query::Range { .. } | Query::ReverseRange { .. } => next.or_else(|| first.get::<_, Option<Vec<u8>>>(EDGE)),
        Query::Header | Query::Row { .. } => None,
    };
    Ok(Answer { header: Some(Header::decode(header)?), page: Page { rows, next } })
}

/// Decodes the result of [`PLAIN_SCAN`] or [`THOROUGH_SCAN`]. See [`decode_range`].
fn scanned(scan: &StoreScan<'_>, lines: &[SqlRow]) -> Result<Option<Scanned>, StoreError> {
    let header_count = lines.iter().take_while(|line| partition_if_header(line).is_some()).count();
    let (header_lines, row_lines) = lines.split_at(header_count);
    decode_range(scan, &headers_among(header_lines)?, row_lines)
}

/// Decodes the lines of one scan's range. Returns `None` if a plain statement has withheld a line, or has returned a
/// version that is too new.
fn decode_range(
    scan: &StoreScan<'_>,
    stored_headers: &HashMap<Partition, Header>,
    row_lines: &[SqlRow],
) -> Result<Option<Scanned>, StoreError> {
    let headers = scan.partitions.iter().map(|partition| stored_headers.get(partition).copied()).collect();
    let rows_max = rows_in_page(scan);
    let mut page = Page { rows: Vec::with_capacity(row_lines.len()), next: None };
    for (rows_seen, line) in row_lines.iter().enumerate() {
        let Some(key) = line.get::<_, Option<&[u8]>>(0) else { return Ok(None) };
        let row = key[1..].to_vec();
        let Some(stored) = line.get::<_, Option<&[u8]>>(1).filter(|_| rows_seen < rows_max) else {
            page.next = Some(scan.order.bound_before(row));
            break;
        };
        if stored.is_empty() {
            continue;
        }
        let record = Record::decode(stored)?;
        if !scan.partitions.contains(&record.partition) {
            continue;
        }
        if record.pointer > scan.at_most {
            return Ok(None);
        }
        page.rows.push(Row { row, versions: as_versions(&record) });
    }
    Ok(Some(Scanned { headers, page }))
}

impl PostgresStore {
    /// Runs one reading statement. The result has no lines if the store has no partitions.
    fn lines_of(&self, statement: &str, with: &Parameters<'_>) -> Result<Vec<SqlRow>, StoreError> {
        let results = self.ask(READ, Request::Read, |session| session.read_partitions(&[(statement, with)]))?;
        Ok(results.unwrap_or_default().pop().unwrap_or_default())
    }

    pub(super) fn answer_reads(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        if reads.iter().any(|read| read.query.order() == Order::Descending) {
            let mut answers = Vec::with_capacity(reads.len());
            for read in reads {
                match read.as_reverse_scan() {
                    Some(scan) => answers.push(self.answer_scan(&scan)?.into_answer()),
                    None => answers.extend(self.answer_reads(std::slice::from_ref(read))?),
                }
            }
            return Ok(answers);
        }
        if !reads.iter().all(|read| is_plain(&read.query)) {
            return self.read_thoroughly(&Vec::from_iter(reads));
        }
        let plain = self.read_newest(reads)?;
        let unanswered = reads.iter().zip(&plain).filter(|(_, answer)| answer.is_none()).map(|(read, _)| read);
        let mut thorough = self.read_thoroughly(&Vec::from_iter(unanswered))?.into_iter();
        Ok(plain.into_iter().filter_map(|answer| answer.or_else(|| thorough.next())).collect())
    }

    /// Answers reads of headers and single rows with [`NEWEST`]. A read gets `None` if the row's newest version is
    /// too new for it.
    fn read_newest(&self, reads: &[Read]) -> Result<Vec<Option<Answer>>, StoreError> {
        let mut partitions = Vec::from_iter(reads.iter().map(|read| read.partition));
        partitions.sort_unstable();
        partitions.dedup();
        let mut keys = heads(partitions);
        let head_count = keys.len();
        for Read { partition, query } in reads {
            if let Query::Row { row, .. } = query {
                keys.push(newest_key(*partition, row));
            }
        }
        let lines = self.lines_of(NEWEST, &[(&keys, Type::BYTEA_ARRAY)])?;

        let headers = headers_among(&lines)?;
        let mut records = HashMap::with_capacity(lines.len());
        for line in lines.iter().filter(|line| partition_if_header(line).is_none()) {
            let record = Record::decode(line.try_get(1).unwrap_or_default())?;
            records.insert((record.partition, line.get::<_, &[u8]>(0)), record);
        }
        let mut answers = Vec::with_capacity(reads.len());
        let mut row_keys = keys[head_count..].iter();
        for Read { partition, query } in reads {
            let header = headers.get(partition).copied();
            let mut answer = Some(Answer { header, ..Answer::default() });
            if let Query::Row { row, at_most, .. } = query
                && let Some(key) = row_keys.next()
                && let Some(record) = records.get(&(*partition, &key[..]))
                && header.is_some()
            {
                let is_too_new = record.pointer > *at_most;
                answer = (!is_too_new).then(|| Answer { header, page: row_page(row, as_versions(record)) });
            }
            answers.push(answer);
        }
        Ok(answers)
    }

    /// Answers any reads but reverse ranges with [`RANGES`].
    fn read_thoroughly(&self, reads: &[&Read]) -> Result<Vec<Answer>, StoreError> {
        const NUMBER: usize = 5;
        if reads.is_empty() {
            return Ok(Vec::new());
        }
        let ends = Vec::from_iter(reads.iter().map(|read| end_of(&read.query)));
        let scans = Vec::from_iter(reads.iter().zip(&ends).map(|(read, end)| as_scan(&read.query, end)));
        let mut ranges = Ranges::default();
        for (read, scan) in reads.iter().zip(&scans) {
            ranges.add(read.partition, scan);
        }
        let with: &Parameters<'_> = &[
            (&ranges.heads, Type::BYTEA_ARRAY),
            (&ranges.starts, Type::BYTEA_ARRAY),
            (&ranges.ends, Type::BYTEA_ARRAY),
            (&ranges.examined, Type::INT8_ARRAY),
            (&ranges.rows_asked, Type::INT8_ARRAY),
            (&ranges.at_most, Type::INT8_ARRAY),
            (&ranges.versions_asked, Type::INT8_ARRAY),
            (&ranges.page_bytes, Type::INT4_ARRAY),
            (&ranges.charge_max, Type::INT4_ARRAY),
        ];
        let lines = self.lines_of(RANGES, with)?;
        let mut answers = vec![Answer::default(); reads.len()];
        for lines in lines.chunk_by(|line, next| line.get::<_, i32>(NUMBER) == next.get::<_, i32>(NUMBER)) {
            let at = lines[0].get::<_, i32>(NUMBER) as usize - 1;
            answers[at] = range_answer(&reads[at].query, &scans[at], lines)?;
        }
        Ok(answers)
    }

    pub(super) fn answer_scan(&self, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        let KeyScan { start, end, lines_max, page_bytes, share } = KeyScan::of(scan);
        let at_most = number(scan.at_most);

        let plain: &Parameters<'_> =
            &[(&start, Type::BYTEA), (&end, Type::BYTEA), (&lines_max, Type::INT8), (&share, Type::INT4)];
        if let Some(answer) = scanned(scan, &self.lines_of(PLAIN_SCAN.text(scan.order), plain)?)? {
            return Ok(answer);
        }
        let thorough: &Parameters<'_> = &[
            (&start, Type::BYTEA),
            (&end, Type::BYTEA),
            (&lines_max, Type::INT8),
            (&page_bytes, Type::INT4),
            (&at_most, Type::INT8),
        ];
        // The thorough statement returns a version that is too new only if the version's line contradicts its record.
        let corrupt = || StoreError::Corrupt { what: "version in the range from", bytes: scan.start.to_vec() };
        scanned(scan, &self.lines_of(THOROUGH_SCAN.text(scan.order), thorough)?)?.ok_or_else(corrupt)
    }

    /// Answers scans with one [`PLAIN_SCANS`] for each order. A scan gets `None` if it needs the thorough statement.
    pub(super) fn answer_scans(&self, scans: &[StoreScan<'_>]) -> Result<Vec<Option<Scanned>>, StoreError> {
        let mut answers = vec![None; scans.len()];
        for order in [Order::Ascending, Order::Descending] {
            let places = Vec::from_iter((0..scans.len()).filter(|at| scans[*at].order == order));
            if !places.is_empty() {
                let alike = Vec::from_iter(places.iter().map(|at| scans[*at]));
                for (at, answer) in places.into_iter().zip(self.scan_in_one_order(&alike, order)?) {
                    answers[at] = answer;
                }
            }
        }
        Ok(answers)
    }

    fn scan_in_one_order(&self, scans: &[StoreScan<'_>], order: Order) -> Result<Vec<Option<Scanned>>, StoreError> {
        let asked = Vec::from_iter(scans.iter().map(KeyScan::of));
        let starts = Vec::from_iter(asked.iter().map(|scan| &scan.start[..]));
        let ends = Vec::from_iter(asked.iter().map(|scan| &scan.end[..]));
        let lines_max = Vec::from_iter(asked.iter().map(|scan| scan.lines_max));
        let shares = Vec::from_iter(asked.iter().map(|scan| scan.share));
        let with: &Parameters<'_> = &[
            (&starts, Type::BYTEA_ARRAY),
            (&ends, Type::BYTEA_ARRAY),
            (&lines_max, Type::INT8_ARRAY),
            (&shares, Type::INT4_ARRAY),
        ];
        let lines = self.lines_of(PLAIN_SCANS.text(order), with)?;

        let mut parts = lines.split(|line| line.get::<_, Option<&[u8]>>(0).is_some_and(|key| key.is_empty()));
        let headers = headers_among(parts.next().unwrap_or_default())?;
        let mut answers = Vec::with_capacity(scans.len());
        for scan in scans {
            // The result has no ranges if the store has no partitions.
            answers.push(match parts.next() {
                Some(row_lines) => decode_range(scan, &headers, row_lines)?,
                None => None,
            });
        }
        Ok(answers)
    }
}
