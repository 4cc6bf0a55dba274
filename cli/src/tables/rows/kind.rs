//! The kind of a table as text.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use jiff::fmt::friendly::{SpanParser, SpanPrinter};
use jiff::{Span, SpanRelativeTo};
use serde::Serialize;
use seriatim_core::text::quote;
use seriatim_kv::{Error, TABLE_BYTES_MAX, Table, View, transfer};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    Plain,
    Counters,
    Expiring(Duration),
    /// A plain table that has the mark of a queue.
    Queue,
}

impl Kind {
    /// The kind that a table has in this view.
    pub fn at(view: &View, table: &Table) -> Result<Kind, Error> {
        Ok(match Kind::of(table) {
            Kind::Plain if transfer::is_queue(view, table)? => Kind::Queue,
            kind => kind,
        })
    }

    /// The kind of a table's values, which for a queue is plain.
    pub fn of(table: &Table) -> Kind {
        match table.time_to_live() {
            Some(time) => Kind::Expiring(time),
            None if table.is_counters() => Kind::Counters,
            None => Kind::Plain,
        }
    }

    /// `name` must have passed [`table_name`].
    pub fn table(self, name: &str) -> Table {
        match self {
            Kind::Plain | Kind::Queue => Table::new(name),
            Kind::Counters => Table::new(name).with_adds(),
            Kind::Expiring(time) => Table::new(name).with_time_to_live(time),
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Kind::Plain => f.write_str("plain"),
            Kind::Queue => f.write_str("queue"),
            Kind::Counters => f.write_str("counters"),
            Kind::Expiring(time) => {
                write!(f, "ttl={}", SpanPrinter::new().unsigned_duration_to_string(time).replace(' ', ""))
            }
        }
    }
}

impl FromStr for Kind {
    type Err = String;

    fn from_str(text: &str) -> Result<Kind, String> {
        let with_days = |time: &str| {
            let span: Span = time.parse().ok()?;
            span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
        };
        let duration = |time: &str| SpanParser::new().parse_unsigned_duration(time).ok().or_else(|| with_days(time));
        match text {
            "plain" => Ok(Kind::Plain),
            "queue" => Ok(Kind::Queue),
            "counters" => Ok(Kind::Counters),
            _ if let Some(time) = text.strip_prefix("ttl=").and_then(duration) => Ok(Kind::Expiring(time)),
            _ => Err(format!(
                "{} is no kind of table: write plain, counters, queue, or a time to live such as ttl=30m",
                quote(text)
            )),
        }
    }
}

/// A table in a report.
#[derive(Serialize)]
pub struct TableRows {
    pub name: String,
    pub kind: String,
    pub rows: u64,
}

impl TableRows {
    pub fn of(table: &Table, kind: Kind, rows: u64) -> TableRows {
        TableRows { name: table.name().to_owned(), kind: kind.to_string(), rows }
    }
}

impl fmt::Display for TableRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "table {} ({}): {} rows", quote(&self.name), self.kind, self.rows)
    }
}

/// Checks the name of a table.
pub fn table_name(name: &str) -> Result<String, String> {
    match name.len() {
        ..=TABLE_BYTES_MAX => Ok(name.to_owned()),
        len => Err(format!("a table name of {len} bytes is over the limit of {TABLE_BYTES_MAX}: use a shorter one")),
    }
}

/// Checks the name of a table that a command is about.
pub fn nonempty_name(name: &str) -> Result<String, String> {
    if name.is_empty() { Err("a table needs a name".to_owned()) } else { table_name(name) }
}
