//! Applies [`Step`]s, the atomic changes of one partition.
//!
//! All steps of a request share their statements, unless a partition has several steps. These are the statements, in
//! their order. Each but [`WRITE`] is left out if it has nothing to do, so steps that only overwrite need no other.
//!
//! | statement | job |
//! ---|---|
//! | [`SHIFT`] | writes each row's highest put, and moves the version that it displaces among the older ones |
//! | [`ERASE`] | removes all versions of the rows that are overwritten without a value |
//! | [`WRITE`] | writes the lines whose place is known without a lookup, and the headers |
//! | [`REMOVE`] | makes the removals |
//! | [`PROMOTE`] | gives a row that has lost its newest version the next older one |

use std::collections::{BTreeMap, HashSet};

use seriatim_core::WritePointer;
use tokio_postgres::types::{ToSql, Type};

use super::headers::{HEADERS, decode_headers};
use super::lines::{Record, head, heads, key_of_older, newest_key, older_key, partition_of_head, pointer_in};
use crate::connections::Request;
use crate::partitions::{APPLY, Header, Partition, Put, Reach, Removal, Step};
use crate::postgres::{PostgresStore, number};
use crate::{Budget, StoreError};

/// The bytes that each put or removal counts towards the size of a request, in addition to its row and value. This
/// keeps a request from holding a huge number of tiny changes.
const CHANGE_OVERHEAD_BYTES: usize = 64;

/// Locks the headers whose keys are in `$1`, in the order of their keys.
///
/// It also lets the transaction commit without a sync. That setting is not made if no header is found, but then the
/// transaction writes nothing.
const LOCK: &str = "SELECT set_config('synchronous_commit', 'off', true) FROM seriatim_versions
    WHERE logged_key = ANY($1) AND version = 0 ORDER BY logged_key FOR UPDATE";

/// The start of a statement, with the subquery `admitted`, which has the [`Step`]s (atomic changes of one partition)
/// that their partitions accept. A partition accepts a step if it is on the step's timeline, and has reached the step's
/// `from` position. `is_new` tells that the partition has not reached the step's `to` position yet, and `takes_puts`
/// that the step's puts are written.
///
/// `$1` has the keys of the headers, and `$2` each step's *terms*: its timeline, its positions in the feed, and its
/// bound, the write pointer below which snapshots may lose versions. `partitions/encoding.rs` defines the bytes
/// that `substr` picks:
///
/// ```text
/// header   timeline 1-8 · position 9-20 · bound 21-28
/// terms    timeline 1-8 · from 9-20 · to 21-32 · bound 33-40
/// ```
///
/// Running [`WRITE`] does not change which steps are accepted, so the removals can make the same test afterwards. It
/// does change `is_new` and `takes_puts`.
macro_rules! with_admitted {
    () => {
        "WITH admitted AS (
            SELECT head, terms, header, substr(header, 9, 12) < substr(terms, 21, 12) AS is_new,
                substr(terms, 21, 12) > substr(header, 9, 12) OR substr(terms, 21, 12) = substr(terms, 9, 12)
                    AS takes_puts
            FROM unnest((SELECT $1::bytea[]), (SELECT $2::bytea[])) AS step (head, terms),
            LATERAL (SELECT value FROM seriatim_versions
                WHERE logged_key = head AND version = 0 LIMIT 1) AS found (header)
            WHERE substr(header, 1, 8) = substr(terms, 1, 8) AND substr(header, 9, 12) >= substr(terms, 9, 12)
        ), "
    };
}

/// The start of a statement whose `$3` to `$6` are the arrays of [`Lines`]. The subquery `put` has the lines of the
/// steps whose puts are written. They are sorted across the partitions, so that new rows that a scan reads together
/// share the table's pages.
macro_rules! with_puts {
    () => {
        concat!(
            with_admitted!(),
            "put AS (
                SELECT * FROM unnest((SELECT $3::bytea[]), (SELECT $4::bytea[]), (SELECT $5::bigint[]),
                    (SELECT $6::bytea[])) AS line (head, key, number, written)
                WHERE head = ANY(ARRAY(SELECT head FROM admitted WHERE takes_puts)) ORDER BY key
            )"
        )
    };
}

/// Writes lines as they are. It also advances each header's position in the feed, and its bound, below which snapshots
/// may have lost versions.
const WRITE: &str = concat!(
    with_puts!(),
    " INSERT INTO seriatim_versions (logged_key, version, value)
    SELECT key, number, written FROM put
    UNION ALL
    SELECT head, 0, substr(header, 1, 8) || greatest(substr(header, 9, 12), substr(terms, 21, 12))
        || greatest(substr(header, 21, 8), substr(terms, 33, 8)) || substr(header, 29)
    FROM admitted WHERE is_new OR substr(header, 21, 8) < substr(terms, 33, 8)
    ON CONFLICT (logged_key, version) DO UPDATE SET value = excluded.value"
);

/// Writes at most one version of each row, given as the line that the version has if it is the row's newest. Of that
/// version and the stored newest version, the higher gets the newest's place, and the lower goes among the older ones.
const SHIFT: &str = concat!(
    with_puts!(),
    ", compared AS (
        SELECT put.*, stored, ",
    pointer_in!("written"),
    " AS written_pointer, ",
    pointer_in!("stored"),
    " AS stored_pointer
        FROM put LEFT JOIN LATERAL (SELECT value FROM seriatim_versions
            WHERE logged_key = key AND version = number LIMIT 1) AS found (stored) ON true
    )
    INSERT INTO seriatim_versions (logged_key, version, value)
    SELECT key, number, written FROM compared WHERE stored IS NULL OR stored_pointer <= written_pointer
    UNION ALL
    SELECT ",
    key_of_older!(),
    ", least(stored_pointer, written_pointer), CASE WHEN stored_pointer < written_pointer THEN stored ELSE written END
    FROM compared WHERE stored_pointer <> written_pointer
    ON CONFLICT (logged_key, version) DO UPDATE SET value = excluded.value"
);

/// Builds a statement that makes the removals of the accepted steps for which the SQL `$condition` holds. `$3` to `$7`
/// are the arrays of [`Removals`].
///
/// Each removal deletes the versions of a row from `oldest` to `newest`. With `is_hidden`, it deletes nothing unless
/// the version `newest` exists, and deletes that version itself only if it is a tombstone. A version is either the
/// row's newest or among the older ones, so each lookup has two parts.
macro_rules! remove {
    ($condition:literal) => {
        concat!(
            with_admitted!(),
            "gone AS (
                SELECT head, key, oldest, max(CASE WHEN NOT is_hidden THEN newest ELSE newest - (
                    SELECT get_byte(substr(value, 2, 1), 0) FROM seriatim_versions
                    WHERE logged_key = key AND version = ",
            partition_of_head!(),
            " AND substr(value, 5, 8) = int8send(newest)
                    UNION ALL SELECT get_byte(substr(value, 2, 1), 0) FROM seriatim_versions WHERE logged_key = ",
            key_of_older!(),
            " AND version = newest LIMIT 1
                ) END) AS newest
                FROM unnest((SELECT $3::bytea[]), (SELECT $4::bytea[]), (SELECT $5::bigint[]), (SELECT $6::bigint[]),
                    (SELECT $7::boolean[])) AS removal (head, key, oldest, newest, is_hidden)
                WHERE head = ANY(ARRAY(SELECT head FROM admitted WHERE ",
            $condition,
            ")) GROUP BY head, key, oldest
            )
            DELETE FROM ONLY seriatim_versions WHERE ctid = ANY(ARRAY(SELECT found.ctid FROM gone, LATERAL (
                SELECT ctid FROM ONLY seriatim_versions WHERE logged_key = key AND version = ",
            partition_of_head!(),
            " AND newest >= 0 AND substr(value, 5, 8) BETWEEN int8send(oldest) AND int8send(newest)
                UNION ALL SELECT ctid FROM ONLY seriatim_versions WHERE logged_key = ",
            key_of_older!(),
            " AND version BETWEEN oldest AND newest OFFSET 0) AS found))"
        )
    };
}

/// Makes the removals.
const REMOVE: &str = remove!("true");
/// Like [`REMOVE`], but skips a step that its partition has applied before. The row may have been written since.
const ERASE: &str = remove!("is_new");

/// Moves the highest older version of a row to the place of the newest version, if that place is empty. `$1` has the
/// keys of the rows' headers, and `$2` the keys of their newest versions.
const PROMOTE: &str = concat!(
    "WITH promoted AS (
        SELECT head, key, place, stored
        FROM (SELECT DISTINCT * FROM unnest((SELECT $1::bytea[]), (SELECT $2::bytea[])) AS asked (head, key)) AS asked,
        LATERAL (SELECT ctid, value FROM ONLY seriatim_versions WHERE logged_key = ",
    key_of_older!(),
    " ORDER BY version DESC LIMIT 1) AS older (place, stored)
        WHERE (SELECT true FROM seriatim_versions WHERE logged_key = key AND version = ",
    partition_of_head!(),
    ") IS NULL
    ), gone AS (DELETE FROM ONLY seriatim_versions WHERE ctid = ANY(ARRAY(SELECT place FROM promoted)))
    INSERT INTO seriatim_versions (logged_key, version, value) SELECT key, ",
    partition_of_head!(),
    ", stored FROM promoted"
);

/// A parameter of a statement, with its type.
type Parameter<'p> = (&'p (dyn ToSql + Sync), Type);

/// Lines of the table, as the parallel arrays that [`WRITE`] and [`SHIFT`] take.
#[derive(Default)]
struct Lines {
    /// The key of the header of each line's partition.
    heads: Vec<Vec<u8>>,
    keys: Vec<Vec<u8>>,
    /// The contents of the column `version`.
    numbers: Vec<i64>,
    values: Vec<Vec<u8>>,
}

impl Lines {
    /// Adds the line of a row's newest version.
    fn add_newest(&mut self, partition: Partition, put: &Put<'_>) {
        self.heads.push(head(partition));
        self.keys.push(newest_key(partition, put.row));
        self.numbers.push(i64::from(partition));
        self.values.push(Record::encode(partition, put));
    }

    /// Adds the line of an older version.
    fn add_older(&mut self, partition: Partition, put: &Put<'_>) {
        self.heads.push(head(partition));
        self.keys.push(older_key(partition, put.row));
        self.numbers.push(number(put.version));
        self.values.push(Record::encode(partition, put));
    }

    fn parameters(&self) -> [Parameter<'_>; 4] {
        [
            (&self.heads, Type::BYTEA_ARRAY),
            (&self.keys, Type::BYTEA_ARRAY),
            (&self.numbers, Type::INT8_ARRAY),
            (&self.values, Type::BYTEA_ARRAY),
        ]
    }
}

/// The ranges of versions to remove, as the parallel arrays that the statements of [`remove`] take.
#[derive(Default)]
struct Removals {
    /// The key of the header of each row's partition.
    heads: Vec<Vec<u8>>,
    /// The key of each row's newest version.
    keys: Vec<Vec<u8>>,
    oldest: Vec<i64>,
    newest: Vec<i64>,
    /// Whether the removal has [`Reach::Hidden`], and so depends on the stored version `newest`.
    is_hidden: Vec<bool>,
}

impl Removals {
    fn add(&mut self, partition: Partition, &Removal { row, version, reach }: &Removal<'_>) {
        let newest = number(version) - i64::from(reach == Reach::Below);
        self.heads.push(head(partition));
        self.keys.push(newest_key(partition, row));
        self.oldest.push(if reach == Reach::Only { newest } else { 0 });
        self.newest.push(newest);
        self.is_hidden.push(reach == Reach::Hidden);
    }

    fn parameters(&self) -> [Parameter<'_>; 5] {
        [
            (&self.heads, Type::BYTEA_ARRAY),
            (&self.keys, Type::BYTEA_ARRAY),
            (&self.oldest, Type::INT8_ARRAY),
            (&self.newest, Type::INT8_ARRAY),
            (&self.is_hidden, Type::BOOL_ARRAY),
        ]
    }
}

/// A group of [`Step`]s (atomic changes of one partition) that share their statements. It has at most one step for each
/// partition, because a statement does not see its own changes to a header.
#[derive(Default)]
struct Round {
    /// The key of the header of each step's partition.
    heads: Vec<Vec<u8>>,
    /// For each step, in encoded form: its timeline, its positions in the feed, and the write pointer below which
    /// snapshots may lose versions.
    terms: Vec<Vec<u8>>,
    shifted: Lines,
    erased: Removals,
    written: Lines,
    removed: Removals,
    /// The keys of the headers of the rows in `promoted_keys`.
    promoted_heads: Vec<Vec<u8>>,
    /// The keys of the newest versions that a removal may take away while it leaves older versions.
    promoted_keys: Vec<Vec<u8>>,
}

impl Round {
    /// Splits steps, in order, into rounds that can each be applied together. A new round starts at each step whose
    /// partition is already in the current round.
    fn all(steps: &[Step<'_>]) -> Vec<Round> {
        let mut rounds: Vec<Round> = Vec::new();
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

    fn add(&mut self, step: &Step<'_>) {
        self.heads.push(head(step.partition));
        self.terms.push(step.terms());
        debug_assert!(
            !self.heads[..self.heads.len() - 1].contains(&head(step.partition)),
            "one step for each partition"
        );
        self.add_puts(step);
        for overwrite in &step.overwrites {
            if overwrite.value.is_some() {
                self.written.add_newest(step.partition, overwrite);
            } else {
                let all_versions = Removal { row: overwrite.row, version: WritePointer::MAX, reach: Reach::UpTo };
                self.erased.add(step.partition, &all_versions);
            }
        }
        self.add_removals(step);
    }

    fn add_puts(&mut self, step: &Step<'_>) {
        // One SQL statement may write each version only once. If the step puts a version several times, the map keeps
        // the last value.
        let mut puts = BTreeMap::new();
        for put in &step.puts {
            puts.insert((put.row, put.version), put);
        }
        let mut puts = puts.into_values().peekable();
        while let Some(put) = puts.next() {
            let is_highest_of_row = puts.peek().is_none_or(|next| next.row != put.row);
            if is_highest_of_row {
                self.shifted.add_newest(step.partition, put);
            } else {
                self.written.add_older(step.partition, put);
            }
        }
    }

    fn add_removals(&mut self, step: &Step<'_>) {
        // A step's removals must act in order, but one SQL statement does not see its own deletions. That matters only
        // if a `Reach::Only` removal deletes the version that a later `Reach::Hidden` removal looks for. The later
        // removal would find nothing, so it is left out here.
        let mut removed_singly = HashSet::new();
        for removal in &step.removals {
            if removal.reach == Reach::Only {
                removed_singly.insert((removal.row, removal.version));
            }
            if removal.reach != Reach::Hidden || !removed_singly.contains(&(removal.row, removal.version)) {
                self.removed.add(step.partition, removal);
            }
            // Any other reach removes the newest version only together with all older ones.
            if removal.reach == Reach::Only {
                self.promoted_heads.push(head(step.partition));
                self.promoted_keys.push(newest_key(step.partition, removal.row));
            }
        }
    }

    /// The round's statements with their parameters. The last statement reads the headers.
    fn statements(&self) -> Vec<(&'static str, Vec<Parameter<'_>>)> {
        let steps: [Parameter<'_>; 2] = [(&self.heads, Type::BYTEA_ARRAY), (&self.terms, Type::BYTEA_ARRAY)];
        let mut statements = Vec::new();
        if !self.shifted.keys.is_empty() {
            statements.push((SHIFT, [&steps[..], &self.shifted.parameters()[..]].concat()));
        }
        if !self.erased.keys.is_empty() {
            statements.push((ERASE, [&steps[..], &self.erased.parameters()[..]].concat()));
        }
        statements.push((WRITE, [&steps[..], &self.written.parameters()[..]].concat()));
        if !self.removed.keys.is_empty() {
            statements.push((REMOVE, [&steps[..], &self.removed.parameters()[..]].concat()));
        }
        if !self.promoted_keys.is_empty() {
            let rows: [Parameter<'_>; 2] =
                [(&self.promoted_heads, Type::BYTEA_ARRAY), (&self.promoted_keys, Type::BYTEA_ARRAY)];
            statements.push((PROMOTE, rows.to_vec()));
        }
        statements.push((HEADERS, steps[..1].to_vec()));
        statements
    }
}

/// The bytes that one atomic change of a partition counts towards the size of a request.
fn size(step: &Step<'_>) -> usize {
    let puts = step.puts.iter().chain(&step.overwrites).map(|put| put.row.len() + put.value.map_or(0, <[u8]>::len));
    puts.chain(step.removals.iter().map(|removal| removal.row.len())).map(|len| len + CHANGE_OVERHEAD_BYTES).sum()
}

/// Splits steps into requests of at most one page, 1 MiB. A larger step gets a request to itself.
fn requests<'a, 's>(mut steps: &'a [Step<'s>]) -> impl Iterator<Item = &'a [Step<'s>]> {
    std::iter::from_fn(move || {
        let mut budget = Budget::page();
        let len = steps.iter().take_while(|step| budget.take(&[], size(step))).count();
        steps.split_off(..len).filter(|request| !request.is_empty())
    })
}

impl PostgresStore {
    /// Applies steps that have been checked, and returns the header of each step's partition after that step.
    pub(super) fn apply_checked(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        // A request that is too large to end within its time limit would fail at every attempt, and no later commit
        // would ever be applied.
        Ok(requests(steps).map(|steps| self.apply_at_once(steps)).collect::<Result<Vec<_>, _>>()?.concat())
    }

    /// Applies steps in one transaction and one round trip.
    fn apply_at_once(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        let all_heads = heads(steps.iter().map(|step| step.partition));
        let rounds = Round::all(steps);
        let lock: Parameter<'_> = (&all_heads, Type::BYTEA_ARRAY);
        let mut statements = vec![(LOCK, vec![lock])];
        // For each round, the index of the statement that reads the headers after that round.
        let mut headers_at = Vec::new();
        for round in &rounds {
            statements.extend(round.statements());
            headers_at.push(statements.len() - 1);
        }
        let statements: Vec<_> = statements.iter().map(|(text, with)| (*text, &with[..])).collect();
        let results =
            self.ask(APPLY, Request::applying(steps), |session| session.query_all(Request::Remove, &statements))?;
        let Some(results) = results else { return Ok(vec![None; steps.len()]) };
        let after = rounds.iter().zip(headers_at).map(|(round, at)| decode_headers(&round.heads, &results[at]));
        Ok(after.collect::<Result<Vec<_>, _>>()?.concat())
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::feed::Timeline;

    use super::*;
    use crate::partitions::Position;

    #[test]
    fn requests_are_bounded_in_bytes() {
        let bytes = vec![0; 2 << 20];
        let steps = [1, 1, 2 << 20, 500_000, 500_000, 500_000].map(|len| Step {
            partition: 0,
            timeline: Timeline(1),
            from: Position::default(),
            to: Position::default(),
            puts: vec![Put { row: b"row", version: WritePointer(1), value: Some(&bytes[..len]) }],
            overwrites: Vec::new(),
            removals: Vec::new(),
            bound: WritePointer(0),
        });
        assert_eq!(Vec::from_iter(requests(&steps).map(<[_]>::len)), [2, 1, 2, 1]);
    }
}
